//! Dates and times in documents: `.datetime()` of `jsonpath`, and how JSON writes them.

use std::cmp::Ordering;
use std::fmt;

use crate::func::datetime::template;
use crate::types::TextContext;
use crate::types::datetime::{
    MICROS_PER_DAY, MICROS_PER_SECOND, days_from_civil, days_in_month, from_local, write_date, write_time,
    write_timestamp,
};
use crate::types::timezone::offset_at;
use crate::{Result, SqlError, SqlState};

/// invalid_argument_for_sql_json_datetime_function
pub const INVALID: SqlState = SqlState(*b"22031");

/// A moment, of the type that its text has. Offsets are seconds east of Greenwich.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Days since 2000.
    Date(i32),
    /// Microseconds of a day.
    Time(i64),
    /// Local time and its offset.
    TimeTz(i64, i32),
    /// Microseconds since 2000.
    Timestamp(i64),
    /// Local time and its offset.
    TimestampTz(i64, i32),
}

impl Moment {
    /// Reads a text by a template, or as ISO 8601 has it.
    pub fn parse(text: &str, pattern: Option<&str>) -> Result<Moment> {
        let Some(pattern) = pattern else {
            return iso(text).ok_or_else(|| {
                SqlError::new(INVALID, format!("datetime format is not recognized: \"{text}\""))
                    .hint("Use a datetime template argument to specify the input data format.")
            });
        };
        let read = template::parse(text, pattern, true)?;
        let local = read.days * MICROS_PER_DAY + read.micros;
        let refused = |message| Err(SqlError::new(SqlState::INVALID_DATETIME_FORMAT, message));
        match (read.is_dated, read.is_timed, read.offset) {
            (true, true, Some(offset)) => Ok(Moment::TimestampTz(local, offset)),
            (true, true, None) => Ok(Moment::Timestamp(local)),
            (false, true, Some(offset)) => Ok(Moment::TimeTz(read.micros, offset)),
            (false, true, None) => Ok(Moment::Time(read.micros)),
            (true, false, None) => Ok(Moment::Date(read.days as i32)),
            (true, false, Some(_)) => refused("datetime format is zoned but not timed"),
            (false, false, _) => refused("datetime format is not dated and not timed"),
        }
    }

    /// The type's name.
    pub fn type_name(self) -> &'static str {
        match self {
            Moment::Date(_) => "date",
            Moment::Time(_) => "time without time zone",
            Moment::TimeTz(..) => "time with time zone",
            Moment::Timestamp(_) => "timestamp without time zone",
            Moment::TimestampTz(..) => "timestamp with time zone",
        }
    }

    /// The order of two moments, where they have one. Only `zone` makes local times comparable with others.
    pub fn compare(self, other: Moment, zone: Option<&TextContext>) -> Result<Option<Ordering>> {
        let known = |name: &str, to: &str| {
            zone.ok_or_else(|| {
                let message = format!("cannot convert value from {name} to {to} without time zone usage");
                SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .hint("Use *_tz() function for time zone support.")
            })
        };
        let local = |moment: Moment| match moment {
            Moment::Date(days) => Some((i64::from(days) * MICROS_PER_DAY, "date")),
            Moment::Timestamp(micros) => Some((micros, "timestamp")),
            _ => None,
        };
        let instant = |micros: i64, offset: i32| micros - i64::from(offset) * MICROS_PER_SECOND;
        Ok(match (self, other) {
            (Moment::Time(a), Moment::Time(b)) => Some(a.cmp(&b)),
            // Of two at the same instant the one further west is greater.
            (Moment::TimeTz(a, x), Moment::TimeTz(b, y)) => {
                Some((instant(a, x), -x).cmp(&(instant(b, y), -y)))
            }
            (Moment::Time(time), Moment::TimeTz(..)) => {
                let context = known("time", "timetz")?;
                let offset = offset_at(&context.time_zone, context.transaction_time);
                Moment::TimeTz(time, offset).compare(other, zone)?
            }
            (Moment::TimestampTz(a, x), Moment::TimestampTz(b, y)) => Some(instant(a, x).cmp(&instant(b, y))),
            (Moment::TimeTz(..), Moment::Time(_))
            | (Moment::TimestampTz(..), Moment::Date(_) | Moment::Timestamp(_)) => {
                other.compare(self, zone)?.map(Ordering::reverse)
            }
            (_, Moment::TimestampTz(b, y)) => match local(self) {
                None => None,
                Some((micros, name)) => {
                    let context = known(name, "timestamptz")?;
                    Some(from_local(micros, &context.time_zone).cmp(&instant(b, y)))
                }
            },
            _ => local(self).zip(local(other)).map(|((a, _), (b, _))| a.cmp(&b)),
        })
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = Vec::new();
        let offset = match *self {
            Moment::Date(days) => {
                write_date(days, &mut out);
                None
            }
            Moment::Time(micros) => {
                write_time(micros, &mut out);
                None
            }
            Moment::TimeTz(micros, offset) => {
                write_time(micros, &mut out);
                Some(offset)
            }
            Moment::Timestamp(micros) => {
                write_timestamp(micros, None, &mut out);
                None
            }
            Moment::TimestampTz(micros, offset) => {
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

/// `2017-03-10`, `12:34:56.789+03:10`, or both with a blank or `T` between them.
fn iso(text: &str) -> Option<Moment> {
    let mut rest = text.trim_start();
    let mut date = None;
    if rest.find('-').is_some_and(|dash| rest.find(':').is_none_or(|colon| dash < colon)) {
        let year = take_number(&mut rest, 6)?;
        let month = take_separated(&mut rest, '-', 2)?;
        let day = take_separated(&mut rest, '-', 2)?;
        let is_valid =
            year > 0 && (1..=12).contains(&month) && (1..=days_in_month(year as i32, month)).contains(&day);
        date = Some(is_valid.then(|| days_from_civil(year as i32, month, day))?);
        if rest.trim_start().is_empty() {
            return date.map(|days| Moment::Date(days as i32));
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
    if !rest.trim_start().is_empty() {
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
    let local = date.map(|days| days * MICROS_PER_DAY + micros);
    Some(match (local, offset) {
        (Some(local), Some(offset)) => Moment::TimestampTz(local, offset),
        (Some(local), None) => Moment::Timestamp(local),
        (None, Some(offset)) => Moment::TimeTz(micros, offset),
        (None, None) => Moment::Time(micros),
    })
}

fn take_separated(rest: &mut &str, separator: char, width: usize) -> Option<u32> {
    *rest = rest.strip_prefix(separator)?;
    take_number(rest, width)
}

/// A number of at most `width` digits.
fn take_number(rest: &mut &str, width: usize) -> Option<u32> {
    let length = rest.bytes().take(width).take_while(u8::is_ascii_digit).count();
    let (digits, after) = rest.split_at(length);
    *rest = after;
    digits.parse().ok()
}
