//! `to_date` and `to_timestamp`: texts read by a template, also strictly, as SQL/JSON wants it.

use super::show::{DAYS, MONTHS, ROMAN};
use super::{Field, Piece, pieces};
use crate::func::datetime::field::weekday;
use crate::interrupt;
use crate::types::datetime::{MICROS_PER_SECOND, civil_from_days, days_from_civil, days_in_month};
use crate::{Result, SqlError, SqlState};

/// What a template has found in a text.
#[derive(Debug)]
pub(in crate::func) struct Reading {
    /// Days since 2000.
    pub days: i64,
    /// Microseconds of the day.
    pub micros: i64,
    /// The template has parts of a date.
    pub is_dated: bool,
    /// The template has parts of a time.
    pub is_timed: bool,
    /// Seconds east of Greenwich, where the template has them.
    pub offset: Option<i32>,
}

const NO_MODIFIER: &str = "If your source string is not fixed-width, try using the \"FM\" modifier.";

fn refused(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_DATETIME_FORMAT, message.into())
}

/// The calendar that a template goes by.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Calendar {
    Gregorian,
    IsoWeeks,
}

/// The calendar of a pattern, if it has one.
fn calendar(name: &str) -> Option<Calendar> {
    match name {
        "IDDD" | "ID" | "IW" | "IYYY" | "IYY" | "IY" | "I" => Some(Calendar::IsoWeeks),
        "DDD" | "DD" | "D" | "MM" | "MONTH" | "MON" | "RM" | "WW" | "W" | "Y,YYY" | "YYYY" | "YYY" | "YY"
        | "Y" => Some(Calendar::Gregorian),
        _ => None,
    }
}

/// Whether a pattern's text consists of digits.
fn is_digits(name: &str) -> bool {
    !matches!(
        name,
        "A.D."
            | "AD"
            | "B.C."
            | "BC"
            | "A.M."
            | "AM"
            | "P.M."
            | "PM"
            | "DAY"
            | "DY"
            | "MONTH"
            | "MON"
            | "RM"
            | "FX"
            | "TZ"
            | "TZH"
            | "OF"
    )
}

/// Values by the names of their fields; 0 is none. Two patterns may give the same.
#[derive(Default)]
struct Values {
    calendar: Option<Calendar>,
    hour: i64,
    minute: i64,
    second: i64,
    millis: i64,
    micros: i64,
    seconds_of_day: i64,
    is_afternoon: i64,
    has_half: bool,
    weekday: i64,
    day: i64,
    day_of_year: i64,
    week_of_month: i64,
    week: i64,
    month: i64,
    year: i64,
    /// How many digits the year's pattern has.
    year_digits: usize,
    /// How many digits of seconds count.
    precision: Option<u32>,
    century: i64,
    julian: i64,
    is_bc: i64,
    /// -1: west of Greenwich.
    zone_sign: i32,
    zone_hour: i64,
    zone_minute: i64,
}

fn set(slot: &mut i64, value: i64, field: &Field) -> Result<()> {
    if *slot != 0 && *slot != value {
        let message = format!("conflicting values for \"{}\" field in formatting string", field.written());
        return Err(
            refused(message).detail("This value contradicts a previous setting for the same field type.")
        );
    }
    *slot = value;
    Ok(())
}

struct Reader<'a> {
    rest: &'a str,
    pieces: &'a [Piece],
    /// The piece that is read.
    at: usize,
}

impl Reader<'_> {
    /// Whether no digit can follow the current field, so that all that are there belong to it.
    fn ends_here(&self) -> bool {
        if matches!(self.pieces[self.at], Piece::Field(Field { ordinal: Some(_), .. })) {
            return true;
        }
        match self.pieces.get(self.at + 1) {
            None => true,
            Some(Piece::Field(next)) => !is_digits(next.name),
            Some(Piece::Text(c)) => !c.is_ascii_digit(),
            Some(_) => true,
        }
    }

    /// A number of `length` digits, or as many as there are where nothing else can follow: its value and its length.
    fn number(&mut self, field: &Field, length: usize) -> Result<(i64, usize)> {
        let before = self.rest;
        let text = before.trim_start();
        let copy: String = text.chars().take(length).collect();
        let is_free = field.is_bare || self.ends_here();
        let source = if is_free { text } else { &text[..copy.len()] };
        let signed = usize::from(source.starts_with(['+', '-']));
        let digits = source[signed..].bytes().take_while(u8::is_ascii_digit).count();
        let used = if digits == 0 { 0 } else { signed + digits };
        let name = field.written();
        let invalid = || refused(format!("invalid value \"{copy}\" for \"{name}\""));
        if !is_free {
            let remain = text.len();
            if remain < length {
                return Err(refused(format!("source string too short for \"{name}\" formatting field"))
                    .detail(format!("Field requires {length} characters, but only {remain} remain."))
                    .hint(NO_MODIFIER));
            }
            if used > 0 && used < length {
                return Err(invalid()
                    .detail(format!("Field requires {length} characters, but only {used} could be parsed."))
                    .hint(NO_MODIFIER));
            }
        }
        if used == 0 {
            return Err(invalid().detail("Value must be an integer."));
        }
        let value = source[..used].parse::<i32>().map_err(|_| {
            let message = format!("value for \"{name}\" in source string is out of range");
            SqlError::new(SqlState::DATETIME_OVERFLOW, message).detail(format!(
                "Value must be in the range {} to {}.",
                i32::MIN,
                i32::MAX
            ))
        })?;
        self.rest = &text[used..];
        Ok((value.into(), before.len() - self.rest.len()))
    }

    /// The place of the word that comes next among some.
    fn word(&mut self, field: &Field, words: &[&str]) -> Result<i64> {
        let is_next =
            |word: &&str| self.rest.get(..word.len()).is_some_and(|next| next.eq_ignore_ascii_case(word));
        match words.iter().position(is_next) {
            Some(place) => {
                self.rest = &self.rest[words[place].len()..];
                Ok(place as i64)
            }
            None => {
                let shown = self.rest.split(|c: char| c.is_ascii_whitespace()).next().unwrap_or("");
                Err(refused(format!("invalid value \"{shown}\" for \"{}\"", field.written()))
                    .detail("The given value did not match any of the allowed values for this field."))
            }
        }
    }

    fn skip_character(&mut self) {
        let mut characters = self.rest.chars();
        characters.next();
        self.rest = characters.as_str();
    }
}

/// Years of few digits are near 2020.
fn near_2020(year: i64) -> i64 {
    match year {
        ..70 => year + 2000,
        70..100 => year + 1900,
        100..520 => year + 2000,
        520..1000 => year + 1000,
        _ => year,
    }
}

/// Reads a date and time by a template. `is_strict`: the text has just what the template says, as SQL/JSON wants it.
pub(in crate::func) fn parse(input: &str, template: &str, is_strict: bool) -> Result<Reading> {
    let pieces = pieces(template);
    if is_strict {
        check_separators(&pieces)?;
    }
    let mut values = Values::default();
    let mut is_fixed = is_strict;
    // Blanks and separators passed beyond what the template has: a minus among them may be a sign.
    let mut extra = 0i32;
    let mut reader = Reader { rest: input, pieces: &pieces, at: 0 };
    for (at, piece) in pieces.iter().enumerate() {
        interrupt::checkpoint();
        reader.at = at;
        if reader.rest.is_empty() {
            if is_strict {
                return Err(refused("input string is too short for datetime format"));
            }
            break;
        }
        let blanks = |reader: &mut Reader<'_>| {
            let trimmed = reader.rest.trim_start_matches(|c: char| c.is_ascii_whitespace());
            let count = reader.rest.len() - trimmed.len();
            reader.rest = trimmed;
            count as i32
        };
        let is_field = matches!(piece, Piece::Field(field) if field.name != "FX");
        if !is_fixed && (is_field || at == 0 && !matches!(piece, Piece::Field(_))) {
            extra += blanks(&mut reader);
        }
        match piece {
            Piece::Separator(_) | Piece::Space(_) if !is_fixed => {
                extra -= 1;
                if reader.rest.starts_with(|c: char| c.is_ascii_whitespace() || c.is_ascii_punctuation()) {
                    reader.skip_character();
                    extra += 1;
                }
            }
            Piece::Text(_) if !is_fixed => {
                if extra > 0 {
                    extra -= 1;
                } else {
                    reader.skip_character();
                }
            }
            Piece::Separator(c) | Piece::Space(c) | Piece::Text(c) => {
                if is_strict && !reader.rest.starts_with(*c) {
                    let what = if matches!(piece, Piece::Text(_)) { "character" } else { "separator" };
                    return Err(refused(format!("unmatched format {what} \"{c}\"")));
                }
                reader.skip_character();
            }
            Piece::Field(field) if field.name == "FX" => is_fixed = true,
            Piece::Field(field) => {
                if let Some(new) = calendar(field.name)
                    && *values.calendar.get_or_insert(new) != new
                {
                    let hint = "Do not mix Gregorian and ISO week date conventions in a formatting template.";
                    return Err(refused("invalid combination of date conventions").hint(hint));
                }
                let before = input[..input.len() - reader.rest.len()].ends_with('-');
                take(&mut reader, field, &mut values, extra > 0 && before)?;
                if field.ordinal.is_some() {
                    reader.skip_character();
                    reader.skip_character();
                }
                if !is_fixed {
                    extra = blanks(&mut reader);
                }
            }
        }
    }
    if is_strict && !reader.rest.trim_start().is_empty() {
        return Err(refused("trailing characters remain in input string after datetime format"));
    }
    finish(input, &pieces, values)
}

/// SQL/JSON has few signs between patterns.
fn check_separators(pieces: &[Piece]) -> Result<()> {
    for piece in pieces {
        interrupt::checkpoint();
        let separator = match piece {
            Piece::Separator(c) if !"-./,':;".contains(*c) => c,
            Piece::Text(c) => c,
            _ => continue,
        };
        return Err(refused(format!("invalid datetime format separator: \"{separator}\"")));
    }
    Ok(())
}

/// Takes what a pattern stands for. `is_behind_minus`: a minus was passed that the template does not have.
fn take(reader: &mut Reader<'_>, field: &Field, values: &mut Values, is_behind_minus: bool) -> Result<()> {
    let name = field.name;
    let length = name.len();
    match name {
        "A.M." | "P.M." => {
            let half = reader.word(field, &["a.m.", "p.m."])?;
            (values.is_afternoon, values.has_half) = (half, true);
        }
        "AM" | "PM" => {
            let half = reader.word(field, &["am", "pm"])?;
            (values.is_afternoon, values.has_half) = (half, true);
        }
        "HH" | "HH12" => {
            let hour = reader.number(field, 2)?.0;
            set(&mut values.hour, hour, field)?;
            values.has_half = true;
        }
        "HH24" => set(&mut values.hour, reader.number(field, 2)?.0, field)?,
        "MI" => set(&mut values.minute, reader.number(field, 2)?.0, field)?,
        "SS" => set(&mut values.second, reader.number(field, 2)?.0, field)?,
        "MS" => {
            // .25 are 250 thousandths.
            let (value, length) = reader.number(field, 3)?;
            set(&mut values.millis, value * 10i64.pow(3 - length.clamp(1, 3) as u32), field)?;
        }
        "US" | "FF1" | "FF2" | "FF3" | "FF4" | "FF5" | "FF6" => {
            let most = if name == "US" { 6 } else { usize::from(name.as_bytes()[2] - b'0') };
            let (value, length) = reader.number(field, most)?;
            values.precision = if name == "US" { values.precision } else { Some(most as u32) };
            set(&mut values.micros, value * 10i64.pow(6 - length.clamp(1, 6) as u32), field)?;
        }
        "SSSS" | "SSSSS" => set(&mut values.seconds_of_day, reader.number(field, length)?.0, field)?,
        "TZ" | "OF" => {
            let message = format!("formatting field \"{}\" is only supported in to_char", field.written());
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        "TZH" => {
            let is_signed = reader.rest.starts_with(['+', '-', ' ']);
            let is_west = if is_signed { reader.rest.starts_with('-') } else { is_behind_minus };
            if is_signed {
                reader.skip_character();
            }
            values.zone_sign = if is_west { -1 } else { 1 };
            set(&mut values.zone_hour, reader.number(field, 2)?.0, field)?;
        }
        "TZM" => {
            if values.zone_sign == 0 {
                values.zone_sign = 1;
            }
            set(&mut values.zone_minute, reader.number(field, 2)?.0, field)?;
        }
        "A.D." | "B.C." => set(&mut values.is_bc, reader.word(field, &["a.d.", "b.c."])?, field)?,
        "AD" | "BC" => set(&mut values.is_bc, reader.word(field, &["ad", "bc"])?, field)?,
        "MONTH" => set(&mut values.month, reader.word(field, &MONTHS)? + 1, field)?,
        "MON" => set(&mut values.month, reader.word(field, &MONTHS.map(|month| &month[..3]))? + 1, field)?,
        // Longer ones first: VIII begins with V.
        "RM" => {
            let mut roman = ROMAN;
            roman.reverse();
            set(&mut values.month, 12 - reader.word(field, &roman)?, field)?;
        }
        "DAY" => set(&mut values.weekday, reader.word(field, &DAYS)? + 1, field)?,
        "DY" => set(&mut values.weekday, reader.word(field, &DAYS.map(|day| &day[..3]))? + 1, field)?,
        "MM" => set(&mut values.month, reader.number(field, length)?.0, field)?,
        "DDD" => set(&mut values.day_of_year, reader.number(field, length)?.0, field)?,
        "IDDD" => set(&mut values.day_of_year, reader.number(field, 3)?.0, field)?,
        "DD" => set(&mut values.day, reader.number(field, length)?.0, field)?,
        "D" => set(&mut values.weekday, reader.number(field, length)?.0, field)?,
        // Weeks begin with Sunday there.
        "ID" => {
            let day = reader.number(field, 1)?.0 + 1;
            set(&mut values.weekday, if day > 7 { 1 } else { day }, field)?;
        }
        "WW" | "IW" => set(&mut values.week, reader.number(field, length)?.0, field)?,
        // No date follows from a quarter.
        "Q" => {
            reader.number(field, length)?;
        }
        "CC" => set(&mut values.century, reader.number(field, length)?.0, field)?,
        "Y,YYY" => {
            let invalid = || refused("invalid input string for \"Y,YYY\"");
            let (thousands, rest) = reader.rest.split_once(',').ok_or_else(invalid)?;
            let digits = rest.bytes().take(3).take_while(u8::is_ascii_digit).count();
            let thousands: i64 = thousands.trim_start().parse::<i32>().map_err(|_| invalid())?.into();
            let rest_of_year: i64 = rest[..digits].parse().map_err(|_| invalid())?;
            reader.rest = &rest[digits..];
            set(&mut values.year, thousands * 1000 + rest_of_year, field)?;
            values.year_digits = 4;
        }
        "YYYY" | "IYYY" => {
            set(&mut values.year, reader.number(field, length)?.0, field)?;
            values.year_digits = 4;
        }
        "YYY" | "IYY" | "YY" | "IY" | "Y" | "I" => {
            let (year, taken) = reader.number(field, length)?;
            set(&mut values.year, if taken < 4 { near_2020(year) } else { year }, field)?;
            values.year_digits = length;
        }
        "W" => set(&mut values.week_of_month, reader.number(field, length)?.0, field)?,
        _ => set(&mut values.julian, reader.number(field, length)?.0, field)?,
    }
    Ok(())
}

/// Monday of an ISO week.
fn monday(year: i64, week: i64) -> i64 {
    let fourth = days_from_civil(year as i32, 1, 4);
    fourth - (weekday(fourth) + 6) % 7 + (week - 1) * 7
}

/// The year as it counts, with 0 for 1 BC; `None`: there is none.
fn year_of(values: &mut Values) -> Option<i64> {
    let is_bc = values.is_bc != 0;
    if values.century != 0 && is_bc {
        values.century = -values.century;
    }
    let century = values.century;
    match values.year {
        0 if century == 0 => None,
        0 if century > 0 => Some((century - 1) * 100 + 1),
        0 => Some(century * 100 + 1),
        // The century's years end with the one that it is named after.
        year if century != 0 && values.year_digits <= 2 => Some(match (year % 100, century > 0) {
            (0, true) => century * 100,
            (0, false) => century * 100 + 1,
            (rest, true) => (century - 1) * 100 + rest,
            (rest, false) => (century + 1) * 100 - rest + 1,
        }),
        year => {
            let year = if is_bc { -year } else { year };
            Some(if year < 0 { year + 1 } else { year })
        }
    }
}

fn finish(input: &str, pieces: &[Piece], mut values: Values) -> Result<Reading> {
    let out_of_range = || {
        SqlError::new(SqlState::DATETIME_OVERFLOW, format!("date/time field value out of range: \"{input}\""))
    };
    let seconds = values.seconds_of_day;
    let or = |value: i64, other: i64| if value == 0 { other } else { value };
    let mut hour = or(values.hour, seconds / 3600);
    let (minute, second) = (or(values.minute, seconds / 60 % 60), or(values.second, seconds % 60));
    if values.has_half {
        if !(1..=12).contains(&hour) {
            return Err(refused(format!("hour \"{hour}\" is invalid for the 12-hour clock"))
                .hint("Use the 24-hour clock, or give an hour between 1 and 12."));
        }
        hour = hour % 12 + if values.is_afternoon != 0 { 12 } else { 0 };
    }
    let given_year = year_of(&mut values);
    let (mut year, mut month, mut day) = (given_year.unwrap_or(0), 1i64, 1i64);
    let mut set_date = |days: i64| {
        let (y, m, d) = civil_from_days(days);
        (year, month, day) = (y.into(), m.into(), d.into());
    };
    if values.julian != 0 {
        set_date(values.julian - 2_451_545);
    }
    let is_iso = values.calendar == Some(Calendar::IsoWeeks);
    if values.week != 0 {
        if is_iso {
            let distance = if values.weekday == 0 { 0 } else { (values.weekday + 5) % 7 };
            set_date(monday(given_year.unwrap_or(0), values.week) + distance);
        } else {
            values.day_of_year = (values.week - 1) * 7 + 1;
        }
    }
    if values.week_of_month != 0 {
        values.day = (values.week_of_month - 1) * 7 + 1;
    }
    (day, month) = (or(values.day, day), or(values.month, month));
    if values.day_of_year != 0 && (month <= 1 || day <= 1) {
        if year == 0 && values.is_bc == 0 {
            return Err(refused("cannot calculate day of year without year information"));
        }
        if is_iso {
            let (y, m, d) = civil_from_days(monday(year, 1) + values.day_of_year - 1);
            (year, month, day) = (y.into(), m.into(), d.into());
        } else {
            let first = days_from_civil(year as i32, 1, 1);
            let (in_year, m, d) = civil_from_days(first + values.day_of_year - 1);
            if i64::from(in_year) != year {
                return Err(out_of_range());
            }
            (month, day) = (if month <= 1 { m.into() } else { month }, if day <= 1 { d.into() } else { day });
        }
    }
    let micros = values.millis * 1000 + values.micros;
    let is_date = (1..=12).contains(&month)
        && (1..=31).contains(&day)
        && i32::try_from(year).is_ok_and(|year| day <= days_in_month(year, month as u32).into());
    let is_time = (0..24).contains(&hour)
        && (0..60).contains(&minute)
        && (0..60).contains(&second)
        && (0..MICROS_PER_SECOND).contains(&micros);
    if !is_date || !is_time {
        return Err(out_of_range());
    }
    if values.zone_hour > 15 || values.zone_minute > 59 || values.zone_hour < 0 || values.zone_minute < 0 {
        let message = format!("time zone displacement out of range: \"{input}\"");
        return Err(SqlError::new(SqlState::INVALID_TIME_ZONE_DISPLACEMENT, message));
    }
    let east = (values.zone_hour * 60 + values.zone_minute) as i32 * 60 * values.zone_sign;
    let (mut is_dated, mut is_timed) = (false, false);
    for piece in pieces {
        match piece {
            Piece::Field(Field { name: "FX" | "TZ" | "TZH" | "TZM" | "OF", .. }) => {}
            Piece::Field(Field { name, .. }) => match *name {
                "A.M." | "AM" | "P.M." | "PM" | "HH" | "HH12" | "HH24" | "MI" | "SS" | "MS" | "US"
                | "SSSS" | "SSSSS" => is_timed = true,
                name if name.starts_with("FF") => is_timed = true,
                _ => is_dated = true,
            },
            _ => {}
        }
    }
    let unit = values.precision.map_or(1, |digits| 10i64.pow(6 - digits));
    let micros = (micros + unit / 2) / unit * unit;
    Ok(Reading {
        days: days_from_civil(year as i32, month as u32, day as u32),
        micros: ((hour * 60 + minute) * 60 + second) * MICROS_PER_SECOND + micros,
        is_dated,
        is_timed,
        offset: (values.zone_sign != 0).then_some(east),
    })
}

/// Patterns in capitals only, as texts say them.
#[cfg(test)]
mod tests {
    use super::super::Case;
    use super::*;

    #[test]
    fn names_are_written_as_they_came() {
        let written = |template: &str| match pieces(template)[0] {
            Piece::Field(field) => (field.written(), field.case),
            _ => panic!("{template} is a field"),
        };
        assert_eq!(written("Month"), ("Month".to_owned(), Case::Title));
        assert_eq!(written("yyyy"), ("yyyy".to_owned(), Case::Lower));
    }
}
