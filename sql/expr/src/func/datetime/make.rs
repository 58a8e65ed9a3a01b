//! `make_interval`, `make_timestamptz`, `date_bin` and `OVERLAPS`.

use cairn_sql_types::builtin::{Bool, Float8, Int4, Text, Time, TimeTz, Timestamp, TimestampTz};
use cairn_sql_types::datetime::{
    MICROS_PER_DAY, MICROS_PER_SECOND, check_timestamp, parse_offset, timestamp_out_of_range,
};
use cairn_sql_types::interval::add_to_timestamp;
use cairn_sql_types::timezone::ZoneSpec;
use cairn_sql_types::{Datum, Interval as Span, Result, SqlError, SqlState, compare};

use super::super::args::*;
use super::super::{Body, Builtin};
use super::{INTERVAL, is_finite, make_date, make_time, time_zone};

fn interval_out_of_range() -> SqlError {
    SqlError::new(SqlState::DATETIME_OVERFLOW, "interval out of range")
}

/// The arguments are years, months, weeks, days, hours, minutes and seconds.
fn make_interval(a: &[Datum]) -> Result<Datum> {
    let part = |i: usize| int4(&a[i]);
    let seconds = float8(&a[6]);
    let micros = (seconds * 1e6).round_ties_even();
    // The microseconds must fit in an `i64`.
    if !seconds.is_finite() || micros.abs() >= 9.2e18 {
        return Err(interval_out_of_range());
    }
    let minutes = i64::from(part(4)) * 60 + i64::from(part(5));
    let span = || {
        Some(Span {
            months: part(0).checked_mul(12)?.checked_add(part(1))?,
            days: part(2).checked_mul(7)?.checked_add(part(3))?,
            micros: (minutes * 60 * MICROS_PER_SECOND).checked_add(micros as i64)?,
        })
    };
    span().map(Datum::Interval).ok_or_else(interval_out_of_range)
}

/// Builds a local timestamp from year, month, day, hour, minute and second.
fn make_local_timestamp(a: &[Datum]) -> Result<i64> {
    let days = make_date(int4(&a[0]), int4(&a[1]), int4(&a[2]))?;
    let time = make_time(int4(&a[3]), int4(&a[4]), float8(&a[5]))?;
    check_timestamp(i128::from(days) * i128::from(MICROS_PER_DAY) + i128::from(time))
}

fn to_timestamptz(local: i64, zone: &ZoneSpec) -> Result<Datum> {
    let offset = i128::from(zone.offset_of_local(local)) * i128::from(MICROS_PER_SECOND);
    check_timestamp(i128::from(local) - offset).map(Datum::Timestamp)
}

/// Parses a time zone name or a signed numeric offset.
fn parse_zone(name: &str) -> Result<ZoneSpec> {
    let fail = |message: String| Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        let error = fail(format!("invalid input syntax for type numeric time zone: \"{name}\""));
        return error.map_err(|e| e.hint("Numeric time zones must have \"-\" or \"+\" as first character."));
    }
    match parse_offset(name) {
        Some(Ok(offset)) => Ok(ZoneSpec::Fixed(offset)),
        Some(Err(_)) => fail(format!("numeric time zone \"{name}\" out of range")),
        None => time_zone::find_zone(name),
    }
}

/// Returns the start of the bin that contains `at`. Bins have length `stride` and are aligned with
/// `origin`.
fn date_bin(stride: Span, at: i64, origin: i64) -> Result<Datum> {
    if !is_finite(at) {
        return Ok(Datum::Timestamp(at));
    }
    let invalid = |message: &str| SqlError::new(SqlState::DATETIME_OVERFLOW, message.to_owned());
    if !is_finite(origin) {
        return Err(invalid("origin out of range"));
    }
    if !stride.is_finite() {
        return Err(invalid("timestamps cannot be binned into infinite intervals"));
    }
    if stride.months != 0 {
        let message = "timestamps cannot be binned into intervals containing months or years";
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    let days = i64::from(stride.days).checked_mul(MICROS_PER_DAY);
    let length = days.and_then(|days| days.checked_add(stride.micros)).ok_or_else(interval_out_of_range)?;
    if length <= 0 {
        return Err(invalid("stride must be greater than zero"));
    }
    let distance = at.checked_sub(origin).ok_or_else(interval_out_of_range)?;
    let start = i128::from(origin) + i128::from(distance.div_euclid(length)) * i128::from(length);
    check_timestamp(start).map(Datum::Timestamp).map_err(|_| timestamp_out_of_range())
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "make_interval",
        &[Int4, Int4, Int4, Int4, Int4, Int4, Float8],
        INTERVAL,
        Body::Plain(make_interval),
    ),
    Builtin::new(
        "make_timestamptz",
        &[Int4, Int4, Int4, Int4, Int4, Float8],
        TimestampTz,
        Body::Context(|c, a| {
            to_timestamptz(make_local_timestamp(a)?, &ZoneSpec::Rules(c.text.time_zone.clone()))
        }),
    )
    .stable(),
    Builtin::new(
        "make_timestamptz",
        &[Int4, Int4, Int4, Int4, Int4, Float8, Text],
        TimestampTz,
        Body::Plain(|a| to_timestamptz(make_local_timestamp(a)?, &parse_zone(text(&a[6]))?)),
    )
    .stable(),
    Builtin::new(
        "date_bin",
        &[INTERVAL, Timestamp, Timestamp],
        Timestamp,
        Body::Plain(|a| date_bin(interval(&a[0]), timestamp(&a[1]), timestamp(&a[2]))),
    ),
    Builtin::new(
        "date_bin",
        &[INTERVAL, TimestampTz, TimestampTz],
        TimestampTz,
        Body::Plain(|a| date_bin(interval(&a[0]), timestamp(&a[1]), timestamp(&a[2]))),
    ),
];

/// Evaluates `(a, b) OVERLAPS (c, d)` by the SQL standard's rules. A NULL endpoint is unknown, so
/// the result is NULL if it depends on that endpoint.
fn overlap([a, b]: [&Datum; 2], [c, d]: [&Datum; 2]) -> Datum {
    // Order each pair so that the earlier endpoint comes first, and NULL last.
    let ordered = |a, b| if compare(a, b, Time).is_gt() { (b, a) } else { (a, b) };
    let ((a, b), (c, d)) = (ordered(a, b), ordered(c, d));
    if a.is_null() || c.is_null() {
        return Datum::Null;
    }
    let (first, second, other) = match compare(a, c, Time) {
        std::cmp::Ordering::Equal if b.is_null() || d.is_null() => return Datum::Null,
        std::cmp::Ordering::Equal => return Datum::Bool(true),
        std::cmp::Ordering::Greater => (a, d, b),
        std::cmp::Ordering::Less => (c, b, d),
    };
    if second.is_null() {
        Datum::Null
    } else if compare(first, second, Time).is_lt() {
        Datum::Bool(true)
    } else if other.is_null() {
        Datum::Null
    } else {
        Datum::Bool(false)
    }
}

/// Returns the end of a period given by its start and length.
fn period_end(start: &Datum, length: &Datum) -> Result<Datum> {
    let Datum::Interval(span) = length else { return Ok(Datum::Null) };
    match start {
        Datum::Timestamp(at) => add_to_timestamp(*at, *span).map(Datum::Timestamp),
        Datum::Time(at) => Ok(super::add_to_time(*at, super::time_shift(length, false)?)),
        other => Ok(other.clone()),
    }
}

/// Defines `OVERLAPS` for periods given by two endpoints, or by a start and a length.
macro_rules! overlaps {
    ($($kind:ident)*) => {
        pub(super) static OVERLAPS: &[Builtin] = &[
            Builtin::new("overlaps", &[TimeTz, TimeTz, TimeTz, TimeTz], Bool,
                Body::Plain(|a| Ok(overlap([&a[0], &a[1]], [&a[2], &a[3]])))).non_strict(),
            $(
                Builtin::new("overlaps", &[$kind, $kind, $kind, $kind], Bool,
                    Body::Plain(|a| Ok(overlap([&a[0], &a[1]], [&a[2], &a[3]])))).non_strict(),
                Builtin::new("overlaps", &[$kind, INTERVAL, $kind, $kind], Bool,
                    Body::Plain(|a| Ok(overlap([&a[0], &period_end(&a[0], &a[1])?], [&a[2], &a[3]])))).non_strict(),
                Builtin::new("overlaps", &[$kind, $kind, $kind, INTERVAL], Bool,
                    Body::Plain(|a| Ok(overlap([&a[0], &a[1]], [&a[2], &period_end(&a[2], &a[3])?])))).non_strict(),
                Builtin::new("overlaps", &[$kind, INTERVAL, $kind, INTERVAL], Bool, Body::Plain(|a| {
                    Ok(overlap([&a[0], &period_end(&a[0], &a[1])?], [&a[2], &period_end(&a[2], &a[3])?]))
                })).non_strict(),
            )*
        ];
    };
}

overlaps! { Time Timestamp TimestampTz }
