//! Time zones: names, offsets and abbreviations, from the tables compiled into the program (so that
//! every node agrees and nothing is read from the machine).

mod abbreviations;

use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::civil;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};

pub use abbreviations::{Abbreviation, all as abbreviations};

use super::datetime::{EPOCH_UNIX_MICROS, MICROS_PER_SECOND, civil_from_days};

static DATABASE: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// What a text that names a time zone means.
#[derive(Clone, Debug)]
pub enum Named {
    /// A zone with its rules.
    Rules(TimeZone),
    /// Seconds east of Greenwich, always.
    Fixed(i32),
    /// Whatever this abbreviation meant in a zone at that time.
    Abbreviation(&'static str, TimeZone),
}

impl Named {
    /// By a name as SQL takes it: an abbreviation, or what [`by_name`] knows.
    pub fn find(name: &str) -> Option<Named> {
        Named::abbreviation(name).or_else(|| by_name(name).map(Named::Rules))
    }

    /// By an abbreviation.
    pub fn abbreviation(name: &str) -> Option<Named> {
        Some(match abbreviations::find(name)? {
            Abbreviation::Fixed(seconds, _) => Named::Fixed(seconds),
            Abbreviation::ByRules(zone) => {
                let (name, _) =
                    abbreviations::all().into_iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
                Named::Abbreviation(name, DATABASE.get(zone).ok()?)
            }
        })
    }

    /// Seconds east of Greenwich at an instant (microseconds since 2000).
    pub fn offset_at(&self, instant: i64) -> i32 {
        match self {
            Named::Rules(zone) => offset_at(zone, instant),
            Named::Fixed(seconds) => *seconds,
            Named::Abbreviation(name, zone) => {
                meaning(zone, name, instant).unwrap_or_else(|| offset_at(zone, instant))
            }
        }
    }

    /// Seconds east of Greenwich that apply to a local time.
    pub fn offset_of_local(&self, local: i64) -> i32 {
        match self {
            Named::Rules(zone) => offset_of_local(zone, local),
            Named::Fixed(seconds) => *seconds,
            Named::Abbreviation(name, zone) => {
                let offset = offset_of_local(zone, local);
                meaning(zone, name, local - i64::from(offset) * MICROS_PER_SECOND).unwrap_or(offset)
            }
        }
    }
}

/// What an abbreviation meant in a zone when it was last in use there, as of an instant; else when it came up first.
fn meaning(zone: &TimeZone, name: &str, instant: i64) -> Option<i32> {
    let at = instant_of(instant);
    let now = zone.to_offset_info(at);
    if now.abbreviation() == name {
        return Some(now.offset().seconds());
    }
    let before =
        zone.preceding(at).find(|change| change.abbreviation() == name).map(|change| change.offset());
    let found = before.or_else(|| {
        // Those to come go on for ever.
        let mut behind = zone.following(at).take(500);
        behind.find(|change| change.abbreviation() == name).map(|change| change.offset())
    });
    found.map(Offset::seconds)
}

/// A zone by its full name (`Europe/Berlin`, any case), or as POSIX writes them, with offsets west of Greenwich:
/// `EST5EDT`, `UTC-5`, `<-03>3`, `+02`.
pub fn by_name(name: &str) -> Option<TimeZone> {
    if name.eq_ignore_ascii_case("utc") {
        return Some(TimeZone::UTC);
    }
    DATABASE.get(name).ok().or_else(|| offset_named(name)).or_else(|| posix(name))
}

/// `<-01:30>+01:30`: an offset as SHOW names it, which counts to the west behind the name.
fn offset_named(name: &str) -> Option<TimeZone> {
    let (_, west) = name.strip_prefix('<')?.split_once('>')?;
    let (is_west, west) = match west.strip_prefix('-') {
        Some(east) => (false, east),
        None => (true, west.strip_prefix('+').unwrap_or(west)),
    };
    let mut parts = west.split(':').map(|part| part.parse::<i32>().ok().filter(|part| *part >= 0));
    let seconds = parts.next()?? * 3600 + parts.next().unwrap_or(Some(0))? * 60;
    if parts.next().is_some() { None } else { fixed(if is_west { -seconds } else { seconds }) }
}

fn posix(name: &str) -> Option<TimeZone> {
    let letters = name.find(|c: char| !c.is_ascii_alphabetic())?;
    if !name[letters..].starts_with(['+', '-', '<'])
        && !name[letters..].starts_with(|c: char| c.is_ascii_digit())
    {
        return None;
    }
    // A zone needs a name there, of three letters and more.
    let name = match letters {
        0 if !name.starts_with('<') => format!("<zone>{name}"),
        1..=2 => return None,
        _ => name.to_ascii_uppercase(),
    };
    TimeZone::posix(&name).ok()
}

/// A zone with a fixed offset, in seconds east.
pub fn fixed(seconds: i32) -> Option<TimeZone> {
    Some(TimeZone::fixed(Offset::from_seconds(seconds).ok()?))
}

/// The offset of a zone that has never had another one.
pub fn fixed_offset(zone: &TimeZone) -> Option<i32> {
    let is_fixed = zone.preceding(Timestamp::MAX).next().is_none();
    is_fixed.then(|| offset_at(zone, 0))
}

/// Seconds east of UTC at an instant (microseconds since 2000).
pub fn offset_at(zone: &TimeZone, micros: i64) -> i32 {
    if *zone == TimeZone::UTC {
        return 0;
    }
    zone.to_offset(instant_of(micros)).seconds()
}

/// Abbreviation of a zone's time at an instant.
pub fn abbreviation_at(zone: &TimeZone, micros: i64) -> String {
    zone.to_offset_info(instant_of(micros)).abbreviation().to_owned()
}

/// Whether a zone has daylight saving time at an instant.
pub fn is_dst_at(zone: &TimeZone, micros: i64) -> bool {
    zone.to_offset_info(instant_of(micros)).dst().is_dst()
}

/// The instant, moved into the years that jiff knows: the calendar repeats itself after 400.
fn instant_of(micros: i64) -> Timestamp {
    const CYCLE: i64 = 146_097 * 86_400;
    let seconds = micros.div_euclid(MICROS_PER_SECOND) + EPOCH_UNIX_MICROS / MICROS_PER_SECOND;
    let last = Timestamp::MAX.as_second() - 86_400;
    let cycles = if seconds > last { (seconds - last).div_euclid(CYCLE) + 1 } else { 0 };
    let seconds = (seconds - cycles * CYCLE).max(Timestamp::MIN.as_second() + 86_400);
    Timestamp::from_second(seconds).expect("clamped to the supported years")
}

/// Seconds east of UTC that apply to a local time (microseconds since 2000, local). In a gap the
/// offset before it applies; in a repeated hour the later one, as in PostgreSQL.
pub fn offset_of_local(zone: &TimeZone, local: i64) -> i32 {
    if *zone == TimeZone::UTC {
        return 0;
    }
    let days = local.div_euclid(super::datetime::MICROS_PER_DAY);
    let second = local.rem_euclid(super::datetime::MICROS_PER_DAY) / MICROS_PER_SECOND;
    let (year, month, day) = civil_from_days(days);
    let year = year.clamp(-9998, 9998) as i16;
    // A leap day of a year outside jiff's range falls back to the day before.
    let date = civil::Date::new(year, month as i8, day as i8)
        .or_else(|_| civil::Date::new(year, month as i8, day as i8 - 1))
        .expect("a day of the calendar");
    let time = civil::time((second / 3600) as i8, (second / 60 % 60) as i8, (second % 60) as i8, 0);
    let ambiguous = zone.to_ambiguous_timestamp(date.to_datetime(time));
    match ambiguous.offset() {
        jiff::tz::AmbiguousOffset::Unambiguous { offset } => offset.seconds(),
        jiff::tz::AmbiguousOffset::Gap { before, .. } => before.seconds(),
        jiff::tz::AmbiguousOffset::Fold { after, .. } => after.seconds(),
    }
}

/// Names of the zones, sorted.
pub fn names() -> Vec<String> {
    let mut names: Vec<String> = DATABASE.available().map(|n| n.as_str().to_owned()).collect();
    names.sort();
    names
}
