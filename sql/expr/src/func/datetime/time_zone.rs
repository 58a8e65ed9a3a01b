//! `AT TIME ZONE`, and the functions and casts of `time with time zone`.
//!
//! A `timetz` value is a time of day and an offset in seconds *west* of UTC, as in PostgreSQL.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::builtin::{Date, Int4, Text, Time, TimeTz, Timestamp, TimestampTz};
use cairn_sql_types::datetime::{MICROS_PER_DAY, MICROS_PER_SECOND, check_timestamp};
use cairn_sql_types::timezone::{ZoneSpec, offset_at, offset_of_local};
use cairn_sql_types::{Datum, Interval as Span, Result, SqlError, SqlState, Type, text_of};

use super::super::args::*;
use super::super::cast::date_to_timestamp;
use super::super::{Body, Builtin};
use super::{INTERVAL, is_finite, round_to_precision, time_shift};
use crate::EvalContext;

/// Resolves a time zone argument: a name, an abbreviation or a POSIX specification.
pub(super) fn find_zone(name: &str) -> Result<ZoneSpec> {
    ZoneSpec::find(name).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("time zone \"{name}\" not recognized"))
    })
}

fn session_zone(c: &EvalContext) -> ZoneSpec {
    ZoneSpec::Rules(c.text.time_zone.clone())
}

/// Resolves a time zone argument to its rules.
pub(in crate::func) fn find_rules(name: &str) -> Result<jiff::tz::TimeZone> {
    match find_zone(name)? {
        ZoneSpec::Rules(rules) | ZoneSpec::Abbreviation(_, rules) => Ok(rules),
        other => cairn_sql_types::timezone::fixed(other.offset_at(0))
            .ok_or_else(|| SqlError::unsupported(format!("time zone \"{name}\" here"))),
    }
}

/// Returns the zone with a fixed UTC offset given as an interval.
fn zone_from_interval(span: Span) -> Result<ZoneSpec> {
    if span.months != 0 || span.days != 0 {
        let formatted =
            text_of(&Datum::Interval(span), Type::new(INTERVAL), &Default::default()).unwrap_or_default();
        let rule = if span.is_finite() { "not include months or days" } else { "be finite" };
        let message = format!("interval time zone \"{formatted}\" must {rule}");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    }
    Ok(ZoneSpec::Fixed((span.micros / MICROS_PER_SECOND) as i32))
}

/// `timestamptz AT TIME ZONE`: returns the local time of an instant in `zone`.
fn timestamptz_at_zone(instant: i64, zone: &ZoneSpec) -> Result<Datum> {
    if !is_finite(instant) {
        return Ok(Datum::Timestamp(instant));
    }
    let offset = i128::from(zone.offset_at(instant)) * i128::from(MICROS_PER_SECOND);
    check_timestamp(i128::from(instant) + offset).map(Datum::Timestamp)
}

/// `timestamp AT TIME ZONE`: interprets a local time in `zone`.
fn timestamp_at_zone(local: i64, zone: &ZoneSpec) -> Result<Datum> {
    if !is_finite(local) {
        return Ok(Datum::Timestamp(local));
    }
    let offset = i128::from(zone.offset_of_local(local)) * i128::from(MICROS_PER_SECOND);
    check_timestamp(i128::from(local) - offset).map(Datum::Timestamp)
}

fn timetz(value: &Datum) -> (i64, i32) {
    match value {
        Datum::TimeTz(time, west) => (*time, *west),
        other => unreachable!("expected a timetz argument, found {other:?}"),
    }
}

/// Converts a `timetz` to the offset `west`, in seconds west of UTC.
fn timetz_with_offset(value: &Datum, west: i32) -> Datum {
    let (time, old_west) = timetz(value);
    let shift = i64::from(old_west - west) * MICROS_PER_SECOND;
    Datum::TimeTz((time + shift).rem_euclid(MICROS_PER_DAY), west)
}

/// `timetz AT TIME ZONE`. The zone's offset is taken at the transaction's start time, since it may
/// vary with daylight saving time.
fn timetz_at_zone(c: &EvalContext, value: &Datum, zone: &ZoneSpec) -> Datum {
    timetz_with_offset(value, -zone.offset_at(c.transaction_time()))
}

fn timetz_add(value: &Datum, micros: i64) -> Datum {
    let (time, west) = timetz(value);
    Datum::TimeTz((time + micros % MICROS_PER_DAY).rem_euclid(MICROS_PER_DAY), west)
}

/// Combines a date and a `timetz` into a `timestamptz`.
fn date_plus_timetz(days: i32, value: &Datum) -> Result<Datum> {
    let midnight = date_to_timestamp(days)?;
    if !is_finite(midnight) {
        return Ok(Datum::Timestamp(midnight));
    }
    let (time, west) = timetz(value);
    let instant = i128::from(midnight) + i128::from(time) + i128::from(west) * i128::from(MICROS_PER_SECOND);
    check_timestamp(instant).map(Datum::Timestamp)
}

/// Combines a date and a time in the session's time zone into a `timestamptz`.
fn date_plus_local_time(c: &EvalContext, days: i32, time: i64) -> Result<Datum> {
    let midnight = date_to_timestamp(days)?;
    if !is_finite(midnight) {
        return Ok(Datum::Timestamp(midnight));
    }
    timestamp_at_zone(midnight + time, &session_zone(c))
}

fn current_time(c: &EvalContext) -> Datum {
    timestamptz_to_timetz(c, c.transaction_time())
}

/// Returns the time of day of an instant in the session's time zone, or NULL if the instant is
/// infinite.
fn timestamptz_to_timetz(c: &EvalContext, instant: i64) -> Datum {
    if !is_finite(instant) {
        return Datum::Null;
    }
    let offset = offset_at(&c.text.time_zone, instant);
    let local = instant + i64::from(offset) * MICROS_PER_SECOND;
    Datum::TimeTz(local.rem_euclid(MICROS_PER_DAY), -offset)
}

pub(in crate::func) static CASTS: &[(CastContext, Builtin)] = &[
    (
        CastContext::Implicit,
        Builtin::new(
            "time_to_timetz",
            &[Time],
            TimeTz,
            Body::Context(|c, a| {
                let today = super::today(c) * MICROS_PER_DAY;
                let offset = offset_of_local(&c.text.time_zone, today + time(&a[0]));
                Ok(Datum::TimeTz(time(&a[0]), -offset))
            }),
        )
        .stable(),
    ),
    (
        CastContext::Assignment,
        Builtin::new("timetz_to_time", &[TimeTz], Time, Body::Plain(|a| Ok(Datum::Time(timetz(&a[0]).0)))),
    ),
    (
        CastContext::Assignment,
        Builtin::new(
            "timestamptz_to_timetz",
            &[TimestampTz],
            TimeTz,
            Body::Context(|c, a| Ok(timestamptz_to_timetz(c, timestamp(&a[0])))),
        )
        .stable(),
    ),
];

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("current_time", &[], TimeTz, Body::Context(|c, _| Ok(current_time(c)))).stable(),
    Builtin::new(
        "current_time",
        &[Int4],
        TimeTz,
        Body::Context(|c, a| {
            let (time, west) = timetz(&current_time(c));
            Ok(Datum::TimeTz(round_to_precision(time, int4(&a[0])), west))
        }),
    )
    .stable(),
    Builtin::new(
        "timetz_pl_interval",
        &[TimeTz, INTERVAL],
        TimeTz,
        Body::Plain(|a| Ok(timetz_add(&a[0], time_shift(&a[1], false)?))),
    )
    .operator("+"),
    Builtin::new(
        "interval_pl_timetz",
        &[INTERVAL, TimeTz],
        TimeTz,
        Body::Plain(|a| Ok(timetz_add(&a[1], time_shift(&a[0], false)?))),
    )
    .operator("+"),
    Builtin::new(
        "timetz_mi_interval",
        &[TimeTz, INTERVAL],
        TimeTz,
        Body::Plain(|a| Ok(timetz_add(&a[0], time_shift(&a[1], true)?))),
    )
    .operator("-"),
    Builtin::new(
        "datetimetz_pl",
        &[Date, TimeTz],
        TimestampTz,
        Body::Plain(|a| date_plus_timetz(date(&a[0]), &a[1])),
    )
    .operator("+"),
    Builtin::new(
        "timetzdate_pl",
        &[TimeTz, Date],
        TimestampTz,
        Body::Plain(|a| date_plus_timetz(date(&a[1]), &a[0])),
    )
    .operator("+"),
    Builtin::new(
        "timestamptz",
        &[Date, TimeTz],
        TimestampTz,
        Body::Plain(|a| date_plus_timetz(date(&a[0]), &a[1])),
    ),
    Builtin::new(
        "timestamptz",
        &[Date, Time],
        TimestampTz,
        Body::Context(|c, a| date_plus_local_time(c, date(&a[0]), time(&a[1]))),
    )
    .stable(),
    Builtin::new(
        "timestamp",
        &[Date, Time],
        Timestamp,
        Body::Plain(|a| {
            let midnight = date_to_timestamp(date(&a[0]))?;
            Ok(Datum::Timestamp(if is_finite(midnight) { midnight + time(&a[1]) } else { midnight }))
        }),
    ),
];

/// The `timezone` functions, which implement `AT TIME ZONE` and `AT LOCAL`.
pub(super) static ZONES: &[Builtin] = &[
    Builtin::new(
        "timezone",
        &[TimestampTz],
        Timestamp,
        Body::Context(|c, a| timestamptz_at_zone(timestamp(&a[0]), &session_zone(c))),
    )
    .stable(),
    Builtin::new(
        "timezone",
        &[Timestamp],
        TimestampTz,
        Body::Context(|c, a| timestamp_at_zone(timestamp(&a[0]), &session_zone(c))),
    )
    .stable(),
    Builtin::new(
        "timezone",
        &[TimeTz],
        TimeTz,
        Body::Context(|c, a| Ok(timetz_at_zone(c, &a[0], &session_zone(c)))),
    )
    .stable(),
    Builtin::new(
        "timezone",
        &[Text, TimestampTz],
        Timestamp,
        Body::Plain(|a| timestamptz_at_zone(timestamp(&a[1]), &find_zone(text(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[Text, Timestamp],
        TimestampTz,
        Body::Plain(|a| timestamp_at_zone(timestamp(&a[1]), &find_zone(text(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[Text, TimeTz],
        TimeTz,
        Body::Context(|c, a| Ok(timetz_at_zone(c, &a[1], &find_zone(text(&a[0]))?))),
    )
    .volatile(),
    Builtin::new(
        "timezone",
        &[INTERVAL, TimestampTz],
        Timestamp,
        Body::Plain(|a| timestamptz_at_zone(timestamp(&a[1]), &zone_from_interval(interval(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[INTERVAL, Timestamp],
        TimestampTz,
        Body::Plain(|a| timestamp_at_zone(timestamp(&a[1]), &zone_from_interval(interval(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[INTERVAL, TimeTz],
        TimeTz,
        Body::Context(|c, a| Ok(timetz_at_zone(c, &a[1], &zone_from_interval(interval(&a[0]))?))),
    ),
];
