//! The schedules of `pg_cron`: the five fields of a POSIX crontab in UTC, or a number of seconds.
//!
//! The available libraries number the weekdays differently, or combine them differently with the
//! day of the month.

use cairn_sql_types::builtin::{Text, TimestampTz};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};
use jiff::ToSpan;

use crate::func::args::{text, timestamp};
use crate::func::{Body, Builtin};

pub(crate) static LISTS: &[&[Builtin]] = &[&[Builtin::new(
    "cairn_cron_next_run",
    &[Text, TimestampTz],
    TimestampTz,
    Body::Plain(|a| Ok(next_run(text(&a[0]), timestamp(&a[1]))?.map_or(Datum::Null, Datum::Timestamp))),
)]];

const SECOND_MICROS: i64 = 1_000_000;
const MINUTE_MICROS: i64 = 60 * SECOND_MICROS;
const DAY_MINUTES: i64 = 24 * 60;

/// February 29 falls on each weekday at least once in this many days.
const MAX_SEARCHED_DAYS: i64 = 41 * 366;

/// Times must be within this many days of 2000-01-01, because the calendar ends in 9999.
const MAX_DAYS: i64 = 2_900_000;

const MAX_SCHEDULE_BYTES: usize = 1000;

const MONTHS: &[&str] = &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
const WEEKDAYS: &[&str] = &["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

/// Returns the first time of `schedule` after `after`, or `None` if it never matches. Times are
/// microseconds since 2000-01-01. Fails with 22023 if the schedule is invalid.
fn next_run(schedule: &str, after: i64) -> Result<Option<i64>> {
    let shown = &schedule[..schedule.floor_char_boundary(MAX_SCHEDULE_BYTES)];
    let invalid = || {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("invalid schedule: {shown}"))
            .hint("Use five fields, such as \"30 4 * * 1\", or an interval of 1 to 59 seconds.")
    };
    let first_minute = after.div_euclid(MINUTE_MICROS) + 1;
    let first_day = first_minute.div_euclid(DAY_MINUTES);
    if first_day.abs() > MAX_DAYS {
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "timestamp out of range"));
    }
    let lowercase = shown.to_ascii_lowercase();
    let words: Vec<&str> = lowercase.split_whitespace().collect();
    let fields = match words[..] {
        _ if shown.len() < schedule.len() => return Err(invalid()),
        [count, "second" | "seconds"] => {
            let seconds =
                count.parse::<i64>().ok().filter(|count| (1..60).contains(count)).ok_or_else(invalid)?;
            return Ok(Some(after + seconds * SECOND_MICROS));
        }
        ["@reboot" | "@restart"] => return Err(SqlError::unsupported(format!("schedule {shown}"))),
        ["@yearly" | "@annually"] => ["0", "0", "1", "1", "*"],
        ["@monthly"] => ["0", "0", "1", "*", "*"],
        ["@weekly"] => ["0", "0", "*", "*", "0"],
        ["@daily" | "@midnight"] => ["0", "0", "*", "*", "*"],
        ["@hourly"] => ["0", "*", "*", "*", "*"],
        _ => <[&str; 5]>::try_from(&words[..]).map_err(|_| invalid())?,
    };
    let minutes = parse_field(fields[0], 0, 59, &[]).ok_or_else(invalid)?;
    let hours = parse_field(fields[1], 0, 23, &[]).ok_or_else(invalid)?;
    let is_last_day = fields[2] == "$";
    let days = if is_last_day { 0 } else { parse_field(fields[2], 1, 31, &[]).ok_or_else(invalid)? };
    let months = parse_field(fields[3], 1, 12, MONTHS).ok_or_else(invalid)?;
    let weekdays = parse_field(fields[4], 0, 7, WEEKDAYS).ok_or_else(invalid)?;
    let needs_both = fields[2].starts_with('*') || fields[4].starts_with('*');

    let has = |set: u64, value: i64| (set >> value) & 1 == 1;
    let mut date = jiff::civil::date(2000, 1, 1).saturating_add(first_day.days());
    for day in first_day..first_day + MAX_SEARCHED_DAYS {
        let is_day = has(days, date.day().into()) || is_last_day && date == date.last_of_month();
        let is_weekday = has(weekdays, date.weekday().to_sunday_zero_offset().into());
        let is_match = if needs_both { is_day && is_weekday } else { is_day || is_weekday };
        if is_match && has(months, date.month().into()) {
            let mut candidates = (first_minute - day * DAY_MINUTES).max(0)..DAY_MINUTES;
            if let Some(minute) = candidates.find(|at| has(hours, at / 60) && has(minutes, at % 60)) {
                return Ok(Some((day * DAY_MINUTES + minute) * MINUTE_MICROS));
            }
        }
        date = date.tomorrow().expect("MAX_DAYS leaves room for the search");
    }
    Ok(None)
}

/// Returns the values of a field as a bit set. `names` starts with that of `min`.
fn parse_field(field: &str, min: usize, max: usize, names: &[&str]) -> Option<u64> {
    let value = |word: &str| {
        let named = names.iter().position(|name| *name == word).map(|position| position + min);
        named.or_else(|| word.parse().ok()).filter(|value| (min..=max).contains(value))
    };
    // Sunday is both 0 and 7.
    let period = if names.is_empty() { max + 1 - min } else { names.len() };
    let mut set = 0_u64;
    for item in field.split(',') {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let (first, last) = match range.split_once('-') {
            Some((first, last)) => (value(first)?, value(last)?),
            None if range == "*" => (min, max),
            None => (value(item)?, value(item)?),
        };
        let last = if last < first { last + period } else { last };
        for value in (first..=last).step_by(step.parse::<usize>().ok().filter(|step| *step > 0)?) {
            set |= 1 << (min + (value - min) % period);
        }
    }
    Some(set)
}
