//! Date/time items of the SQL/JSON path language: parsing for `.datetime()`, comparison, and ISO
//! 8601 output.

use std::cmp::Ordering;
use std::fmt;

use cairn_sql_types::datetime::{
    MICROS_PER_DAY, MICROS_PER_SECOND, check_timestamp, days_from_civil, days_in_month, from_local,
    write_date, write_time, write_timestamp,
};
use cairn_sql_types::jsonpath::PathMethod;
use cairn_sql_types::timezone::{ZoneSpec, offset_at, offset_of_local};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TextContext, TypeKind, text_of};

use crate::EvalContext;
use crate::func::datetime::template;

/// `invalid_argument_for_sql_json_datetime_function`
pub const INVALID_DATETIME_ARG: SqlState = SqlState(*b"22031");

/// A date/time item, whose type is determined by the fields present in the input. Offsets are in
/// seconds east of UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonDateTime {
    /// Days since 2000-01-01.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Local time of day and UTC offset.
    TimeTz(i64, i32),
    /// Microseconds since 2000-01-01.
    Timestamp(i64),
    /// Local timestamp and UTC offset.
    TimestampTz(i64, i32),
}

impl JsonDateTime {
    /// Parses `text` with a template, or as ISO 8601 if there is none.
    pub fn parse(text: &str, pattern: Option<&str>) -> Result<JsonDateTime> {
        let Some(pattern) = pattern else {
            return parse_iso(text).ok_or_else(|| {
                SqlError::new(INVALID_DATETIME_ARG, format!("datetime format is not recognized: \"{text}\""))
                    .hint("Use a datetime template argument to specify the input data format.")
            });
        };
        let parsed = template::parse_datetime(text, pattern, true)?;
        let local = parsed.days * MICROS_PER_DAY + parsed.micros;
        let format_error = |message| Err(SqlError::new(SqlState::INVALID_DATETIME_FORMAT, message));
        match (parsed.has_date, parsed.has_time, parsed.offset) {
            (true, true, Some(offset)) => Ok(JsonDateTime::TimestampTz(local, offset)),
            (true, true, None) => Ok(JsonDateTime::Timestamp(local)),
            (false, true, Some(offset)) => Ok(JsonDateTime::TimeTz(parsed.micros, offset)),
            (false, true, None) => Ok(JsonDateTime::Time(parsed.micros)),
            (true, false, None) => Ok(JsonDateTime::Date(parsed.days as i32)),
            (true, false, Some(_)) => format_error("datetime format is zoned but not timed"),
            (false, false, _) => format_error("datetime format is not dated and not timed"),
        }
    }

    /// Parses ISO 8601 text for `.date()`, `.time()` or a similar method, and rounds it to
    /// `precision` fractional digits. The inner error is one that a path can suppress. Fails if the
    /// conversion needs the session's time zone and `use_tz` is false.
    pub fn convert(
        text: &str,
        method: PathMethod,
        precision: Option<i64>,
        context: &EvalContext,
        use_tz: bool,
    ) -> Result<Result<JsonDateTime>> {
        use JsonDateTime::{Date, Time, TimeTz, Timestamp, TimestampTz};
        use PathMethod as To;
        let name = method.name();
        let invalid = |message: String| Ok(Err(SqlError::new(INVALID_DATETIME_ARG, message)));
        let unrecognized = || invalid(format!("{name} format is not recognized: \"{text}\""));
        if precision.is_some_and(|digits| i32::try_from(digits).is_err()) {
            return invalid(format!(
                "time precision of jsonpath item method .{name}() is out of range for type integer"
            ));
        }
        let Some(value) = parse_iso(text) else { return unrecognized() };
        let zone = &context.text.time_zone;
        let from = match (value, method) {
            (Date(_), To::Time | To::TimeTz) | (Timestamp(_), To::TimeTz) => return unrecognized(),
            (Time(_) | TimeTz(..), To::Date | To::Timestamp | To::TimestampTz) => return unrecognized(),
            (Date(_), To::TimestampTz) => Some("date"),
            (Timestamp(_), To::TimestampTz) => Some("timestamp"),
            (Time(_), To::TimeTz) => Some("time"),
            (TimeTz(..), To::Time) => Some("timetz"),
            (TimestampTz(..), To::Date | To::Time | To::Timestamp) => Some("timestamptz"),
            _ => None,
        };
        if let Some(from) = from.filter(|_| !use_tz) {
            return Err(needs_time_zone(from, &name.replace('_', "")));
        }
        let (local, offset) = match value {
            Date(days) => (i64::from(days).saturating_mul(MICROS_PER_DAY), None),
            Time(micros) => (micros, Some(offset_at(zone, context.transaction_time()))),
            Timestamp(micros) => (micros, None),
            TimestampTz(micros, offset) if method != To::TimestampTz => {
                let instant = micros - i64::from(offset) * MICROS_PER_SECOND;
                let offset = offset_at(zone, instant);
                (instant + i64::from(offset) * MICROS_PER_SECOND, Some(offset))
            }
            TimeTz(micros, offset) | TimestampTz(micros, offset) => (micros, Some(offset)),
        };
        let unit = 10_i64.pow(6 - precision.map_or(6, |digits| digits.min(6) as u32));
        let round = |micros: i64| (micros + unit / 2).div_euclid(unit) * unit;
        let offset = || offset.unwrap_or_else(|| offset_of_local(zone, local));
        Ok(match (value, method) {
            (Date(_), To::Date) => Ok(value),
            (_, To::Date) => Ok(Date(local.div_euclid(MICROS_PER_DAY) as i32)),
            (_, To::Time) => Ok(Time(round(local.rem_euclid(MICROS_PER_DAY)))),
            (_, To::TimeTz) => Ok(TimeTz(round(local.rem_euclid(MICROS_PER_DAY)), offset())),
            (_, To::Timestamp) => check_timestamp(local.into()).map(|local| Timestamp(round(local))),
            _ => check_timestamp(local.into()).map(|local| TimestampTz(round(local), offset())),
        })
    }

    /// Formats the item like a value of the corresponding SQL type.
    pub fn to_sql_text(self, context: &TextContext) -> std::sync::Arc<str> {
        let (value, kind) = match self {
            JsonDateTime::Date(days) => (Datum::Date(days), TypeKind::Date),
            JsonDateTime::Time(micros) => (Datum::Time(micros), TypeKind::Time),
            JsonDateTime::TimeTz(micros, offset) => (Datum::TimeTz(micros, -offset), TypeKind::TimeTz),
            JsonDateTime::Timestamp(micros) => (Datum::Timestamp(micros), TypeKind::Timestamp),
            JsonDateTime::TimestampTz(micros, offset) => {
                (Datum::Timestamp(micros - i64::from(offset) * MICROS_PER_SECOND), TypeKind::TimestampTz)
            }
        };
        text_of(&value, kind.into(), context).expect("the value is not NULL")
    }

    /// Returns the SQL type name, as reported by `.type()`.
    pub fn type_name(self) -> &'static str {
        match self {
            JsonDateTime::Date(_) => "date",
            JsonDateTime::Time(_) => "time without time zone",
            JsonDateTime::TimeTz(..) => "time with time zone",
            JsonDateTime::Timestamp(_) => "timestamp without time zone",
            JsonDateTime::TimestampTz(..) => "timestamp with time zone",
        }
    }

    /// Compares two items, or returns `None` if their types are not comparable. Comparing a value
    /// without a time zone to one with a time zone is an error unless `zone` is given.
    pub fn compare(self, other: JsonDateTime, zone: Option<&TextContext>) -> Result<Option<Ordering>> {
        let require_zone = |from: &str, to: &str| zone.ok_or_else(|| needs_time_zone(from, to));
        let local = |value: JsonDateTime| match value {
            JsonDateTime::Date(days) => Some((i64::from(days).saturating_mul(MICROS_PER_DAY), "date")),
            JsonDateTime::Timestamp(micros) => Some((micros, "timestamp")),
            _ => None,
        };
        let instant = |micros: i64, offset: i32| micros - i64::from(offset) * MICROS_PER_SECOND;
        Ok(match (self, other) {
            (JsonDateTime::Date(a), JsonDateTime::Date(b)) => Some(a.cmp(&b)),
            (JsonDateTime::Time(a), JsonDateTime::Time(b)) => Some(a.cmp(&b)),
            // If the UTC times are equal, the value with the more westerly offset is greater.
            (JsonDateTime::TimeTz(a, x), JsonDateTime::TimeTz(b, y)) => {
                Some((instant(a, x), -x).cmp(&(instant(b, y), -y)))
            }
            (JsonDateTime::Time(time), JsonDateTime::TimeTz(..)) => {
                let context = require_zone("time", "timetz")?;
                let offset = offset_at(&context.time_zone, context.transaction_time);
                JsonDateTime::TimeTz(time, offset).compare(other, zone)?
            }
            (JsonDateTime::TimestampTz(a, x), JsonDateTime::TimestampTz(b, y)) => {
                Some(instant(a, x).cmp(&instant(b, y)))
            }
            (JsonDateTime::TimeTz(..), JsonDateTime::Time(_))
            | (JsonDateTime::TimestampTz(..), JsonDateTime::Date(_) | JsonDateTime::Timestamp(_)) => {
                other.compare(self, zone)?.map(Ordering::reverse)
            }
            (_, JsonDateTime::TimestampTz(b, y)) => match local(self) {
                None => None,
                Some((micros, name)) => {
                    let context = require_zone(name, "timestamptz")?;
                    // A date can lie beyond all timestamps.
                    let own =
                        if micros == i64::MAX { micros } else { from_local(micros, &context.time_zone) };
                    Some(own.cmp(&instant(b, y)))
                }
            },
            _ => local(self).zip(local(other)).map(|((a, _), (b, _))| a.cmp(&b)),
        })
    }
}

fn needs_time_zone(from: &str, to: &str) -> SqlError {
    let message = format!("cannot convert value from {from} to {to} without time zone usage");
    SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).hint("Use *_tz() function for time zone support.")
}

impl fmt::Display for JsonDateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Vec::new();
        let offset = match *self {
            JsonDateTime::Date(days) => {
                write_date(days, &mut out);
                None
            }
            JsonDateTime::Time(micros) => {
                write_time(micros, &mut out);
                None
            }
            JsonDateTime::TimeTz(micros, offset) => {
                write_time(micros, &mut out);
                Some(offset)
            }
            JsonDateTime::Timestamp(micros) => {
                write_timestamp(micros, None, &mut out);
                None
            }
            JsonDateTime::TimestampTz(micros, offset) => {
                write_timestamp(micros, None, &mut out);
                Some(offset)
            }
        };
        f.write_str(&String::from_utf8(out).expect("digits and signs").replacen(' ', "T", 1))?;
        match offset {
            None => Ok(()),
            Some(offset) => {
                let (sign, seconds) = (if offset < 0 { '-' } else { '+' }, offset.abs());
                write!(f, "{sign}{:02}:{:02}", seconds / 3_600, seconds / 60 % 60)
            }
        }
    }
}

/// Parses `2017-03-10`, `12:34:56.789+03:10`, or both separated by a space or `T`. The zone can
/// also be an abbreviation, such as `Z`.
fn parse_iso(text: &str) -> Option<JsonDateTime> {
    let mut rest = text.trim_start();
    let mut date = None;
    if rest.find('-').is_some_and(|dash| rest.find(':').is_none_or(|colon| dash < colon)) {
        let year = take_number(&mut rest, 7).filter(|year| *year <= 5_874_897)?;
        let month = take_separated(&mut rest, '-', 2)?;
        let day = take_separated(&mut rest, '-', 2)?;
        let is_valid =
            year > 0 && (1..=12).contains(&month) && (1..=days_in_month(year as i32, month)).contains(&day);
        date = Some(is_valid.then(|| days_from_civil(year as i32, month, day))?);
        if rest.trim_start().is_empty() {
            return date.map(|days| JsonDateTime::Date(days as i32));
        }
        rest = rest.strip_prefix('T').or_else(|| rest.strip_prefix(' '))?.trim_start();
    }
    let hour = take_number(&mut rest, 2).filter(|hour| *hour < 24)?;
    let minute = take_separated(&mut rest, ':', 2).filter(|minute| *minute < 60)?;
    let second = take_separated(&mut rest, ':', 2).filter(|second| *second < 60)?;
    let mut micros = i64::from((hour * 60 + minute) * 60 + second) * MICROS_PER_SECOND;
    if rest.starts_with('.') {
        let before = rest.len() - 1;
        let fraction = take_separated(&mut rest, '.', 6)?;
        micros += i64::from(fraction) * 10i64.pow(6 - (before - rest.len()) as u32);
    }
    let mut offset = None;
    if let Some((zone, after)) = ZoneSpec::from_abbreviation_prefix(rest) {
        let local = date.unwrap_or(0).min(100_000_000) * MICROS_PER_DAY + micros;
        (offset, rest) = (Some(zone.offset_of_local(local)), after);
    } else if !rest.trim_start().is_empty() {
        let is_west = rest.starts_with('-');
        rest = rest.strip_prefix(['+', '-', ' '])?;
        rest = rest.strip_prefix('+').unwrap_or(rest);
        let hours = take_number(&mut rest, 2).filter(|hours| *hours < 16)?;
        let minutes =
            if rest.starts_with(':') { take_separated(&mut rest, ':', 2).filter(|m| *m < 60)? } else { 0 };
        let seconds = (hours * 60 + minutes) as i32 * 60;
        offset = Some(if is_west { -seconds } else { seconds });
    }
    if !rest.trim_start().is_empty() {
        return None;
    }
    let local = match date {
        Some(days) => Some(days.checked_mul(MICROS_PER_DAY)?.checked_add(micros)?),
        None => None,
    };
    Some(match (local, offset) {
        (Some(local), Some(offset)) => JsonDateTime::TimestampTz(local, offset),
        (Some(local), None) => JsonDateTime::Timestamp(local),
        (None, Some(offset)) => JsonDateTime::TimeTz(micros, offset),
        (None, None) => JsonDateTime::Time(micros),
    })
}

fn take_separated(rest: &mut &str, separator: char, width: usize) -> Option<u32> {
    *rest = rest.strip_prefix(separator)?;
    take_number(rest, width)
}

/// Consumes a number of at most `width` digits.
fn take_number(rest: &mut &str, width: usize) -> Option<u32> {
    let length = rest.bytes().take(width).take_while(u8::is_ascii_digit).count();
    let (digits, after) = rest.split_at(length);
    *rest = after;
    digits.parse().ok()
}
