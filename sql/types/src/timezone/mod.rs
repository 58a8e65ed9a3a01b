//! Time zone lookup and offset calculation.
//!
//! The tz database is compiled into the binary instead of being read from the host, so that all
//! nodes agree. Instants are microseconds since 2000-01-01 UTC, and offsets are seconds east of
//! Greenwich.

mod abbreviations;

use std::sync::LazyLock;

use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, civil};

use crate::datetime::{EPOCH_UNIX_MICROS, MICROS_PER_SECOND, civil_from_days};

pub use abbreviations::{Abbreviation, all as abbreviations};

static DATABASE: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

/// A time zone as specified in SQL input.
#[derive(Clone, Debug)]
pub enum ZoneSpec {
    /// A zone with transition rules.
    Rules(TimeZone),
    /// A fixed offset in seconds east of Greenwich.
    Fixed(i32),
    /// An abbreviation whose offset depends on the history of the given zone.
    Abbreviation(&'static str, TimeZone),
}

impl ZoneSpec {
    /// Looks up an abbreviation, or else any name that [`by_name`] accepts.
    pub fn find(name: &str) -> Option<ZoneSpec> {
        ZoneSpec::from_abbreviation(name).or_else(|| by_name(name).map(ZoneSpec::Rules))
    }

    /// Looks up an abbreviation.
    pub fn from_abbreviation(name: &str) -> Option<ZoneSpec> {
        Some(match abbreviations::find(name)? {
            Abbreviation::Fixed(seconds, _) => ZoneSpec::Fixed(seconds),
            Abbreviation::ByRules(zone) => {
                let (name, _) = abbreviations::all()
                    .into_iter()
                    .find(|(candidate, _)| candidate.eq_ignore_ascii_case(name))?;
                ZoneSpec::Abbreviation(name, DATABASE.get(zone).ok()?)
            }
        })
    }

    /// Returns the local mean time of `zone` if `name` is `LMT` and the zone has one. The output
    /// styles other than ISO print that name for times before the zone's first standard time.
    pub fn local_mean_time(name: &str, zone: &TimeZone) -> Option<ZoneSpec> {
        let earliest = name.eq_ignore_ascii_case("lmt").then(|| zone.to_offset_info(Timestamp::MIN))?;
        (earliest.abbreviation() == "LMT").then(|| ZoneSpec::Fixed(earliest.offset().seconds()))
    }

    /// Finds the longest abbreviation at the start of `text`. Returns it with the rest of the text.
    pub fn from_abbreviation_prefix(text: &str) -> Option<(ZoneSpec, &str)> {
        let letters = text.bytes().take(10).take_while(u8::is_ascii_alphabetic).count();
        (1..=letters).rev().find_map(|end| Some((ZoneSpec::from_abbreviation(&text[..end])?, &text[end..])))
    }

    /// Returns the offset at an instant.
    pub fn offset_at(&self, instant: i64) -> i32 {
        match self {
            ZoneSpec::Rules(zone) => offset_at(zone, instant),
            ZoneSpec::Fixed(seconds) => *seconds,
            ZoneSpec::Abbreviation(name, zone) => {
                abbreviation_offset(zone, name, instant).unwrap_or_else(|| offset_at(zone, instant))
            }
        }
    }

    /// Returns the offset that applies to a local time.
    pub fn offset_of_local(&self, local: i64) -> i32 {
        match self {
            ZoneSpec::Rules(zone) => offset_of_local(zone, local),
            ZoneSpec::Fixed(seconds) => *seconds,
            ZoneSpec::Abbreviation(name, zone) => {
                let offset = offset_of_local(zone, local);
                abbreviation_offset(zone, name, local - i64::from(offset) * MICROS_PER_SECOND)
                    .unwrap_or(offset)
            }
        }
    }
}

/// Returns the offset of an abbreviation at its most recent use in `zone` as of `instant`. If it
/// had not been used by then, returns the offset at its first later use.
fn abbreviation_offset(zone: &TimeZone, name: &str, instant: i64) -> Option<i32> {
    let at = to_jiff_timestamp(instant);
    let now = zone.to_offset_info(at);
    if now.abbreviation() == name {
        return Some(now.offset().seconds());
    }
    let before = zone
        .preceding(at)
        .find(|transition| transition.abbreviation() == name)
        .map(|transition| transition.offset());
    let found = before.or_else(|| {
        // Limit the search, because future transitions never end.
        let mut later = zone.following(at).take(500);
        later.find(|transition| transition.abbreviation() == name).map(|transition| transition.offset())
    });
    found.map(Offset::seconds)
}

/// Looks up a zone by its case-insensitive name (`Europe/Berlin`) or by a POSIX specification
/// (`EST5EDT`, `UTC-5`, `<-03>3`, `+02`). POSIX offsets are positive west of Greenwich.
pub fn by_name(name: &str) -> Option<TimeZone> {
    if name.eq_ignore_ascii_case("utc") {
        return Some(TimeZone::UTC);
    }
    DATABASE.get(name).ok().or_else(|| parse_shown_offset(name)).or_else(|| parse_posix(name))
}

/// Parses a fixed offset as SHOW prints it: `<-01:30>+01:30`. The part after `>` is positive west
/// of Greenwich.
fn parse_shown_offset(name: &str) -> Option<TimeZone> {
    let (_, west) = name.strip_prefix('<')?.split_once('>')?;
    let (is_west, west) = match west.strip_prefix('-') {
        Some(east) => (false, east),
        None => (true, west.strip_prefix('+').unwrap_or(west)),
    };
    let mut parts = west.split(':').map(|part| part.parse::<i32>().ok().filter(|part| *part >= 0));
    let seconds = parts.next()?? * 3600 + parts.next().unwrap_or(Some(0))? * 60;
    if parts.next().is_some() { None } else { fixed(if is_west { -seconds } else { seconds }) }
}

fn parse_posix(name: &str) -> Option<TimeZone> {
    let letters = name.find(|c: char| !c.is_ascii_alphabetic())?;
    if !name[letters..].starts_with(['+', '-', '<'])
        && !name[letters..].starts_with(|c: char| c.is_ascii_digit())
    {
        return None;
    }
    // A POSIX specification must start with a name of at least three letters.
    let name = match letters {
        0 if !name.starts_with('<') => format!("<zone>{name}"),
        1..=2 => return None,
        _ => name.to_ascii_uppercase(),
    };
    TimeZone::posix(&name).ok()
}

/// Returns a zone with a fixed offset, or `None` if the offset is out of range.
pub fn fixed(seconds: i32) -> Option<TimeZone> {
    Some(TimeZone::fixed(Offset::from_seconds(seconds).ok()?))
}

/// Returns the zone's offset if the zone has no transitions.
pub fn fixed_offset(zone: &TimeZone) -> Option<i32> {
    let is_fixed = zone.preceding(Timestamp::MAX).next().is_none();
    is_fixed.then(|| offset_at(zone, 0))
}

/// Returns the zone's offset at an instant.
pub fn offset_at(zone: &TimeZone, micros: i64) -> i32 {
    if *zone == TimeZone::UTC {
        return 0;
    }
    zone.to_offset(to_jiff_timestamp(micros)).seconds()
}

/// Returns the zone's abbreviation at an instant.
pub fn abbreviation_at(zone: &TimeZone, micros: i64) -> String {
    zone.to_offset_info(to_jiff_timestamp(micros)).abbreviation().to_owned()
}

/// Returns true if the zone observes daylight saving time at an instant.
pub fn is_dst_at(zone: &TimeZone, micros: i64) -> bool {
    zone.to_offset_info(to_jiff_timestamp(micros)).dst().is_dst()
}

/// Converts an instant to a jiff timestamp. Instants after jiff's range are moved back by whole
/// 400-year Gregorian cycles, and those before it are clamped.
fn to_jiff_timestamp(micros: i64) -> Timestamp {
    const CYCLE: i64 = 146_097 * 86_400;
    let seconds = micros.div_euclid(MICROS_PER_SECOND) + EPOCH_UNIX_MICROS / MICROS_PER_SECOND;
    let last = Timestamp::MAX.as_second() - 86_400;
    let cycles = if seconds > last { (seconds - last).div_euclid(CYCLE) + 1 } else { 0 };
    let seconds = (seconds - cycles * CYCLE).max(Timestamp::MIN.as_second() + 86_400);
    Timestamp::from_second(seconds).expect("clamped to the supported years")
}

/// Returns the offset that applies to a local time. As in PostgreSQL, a time in a gap uses the
/// offset before the transition, and a repeated time uses the offset after it.
pub fn offset_of_local(zone: &TimeZone, local: i64) -> i32 {
    if *zone == TimeZone::UTC {
        return 0;
    }
    let days = local.div_euclid(crate::datetime::MICROS_PER_DAY);
    let second = local.rem_euclid(crate::datetime::MICROS_PER_DAY) / MICROS_PER_SECOND;
    let (year, month, day) = civil_from_days(days);
    let year = year.clamp(-9998, 9998) as i16;
    // A leap day of a year outside jiff's range falls back to the day before.
    let date = civil::Date::new(year, month as i8, day as i8)
        .or_else(|_| civil::Date::new(year, month as i8, day as i8 - 1))
        .expect("valid calendar date");
    let time = civil::time((second / 3600) as i8, (second / 60 % 60) as i8, (second % 60) as i8, 0);
    let ambiguous = zone.to_ambiguous_timestamp(date.to_datetime(time));
    match ambiguous.offset() {
        jiff::tz::AmbiguousOffset::Unambiguous { offset } => offset.seconds(),
        jiff::tz::AmbiguousOffset::Gap { before, .. } => before.seconds(),
        jiff::tz::AmbiguousOffset::Fold { after, .. } => after.seconds(),
    }
}

/// Returns the names of all zones in sorted order.
pub fn names() -> Vec<String> {
    let mut names: Vec<String> = DATABASE.available().map(|n| n.as_str().to_owned()).collect();
    names.sort();
    names
}
