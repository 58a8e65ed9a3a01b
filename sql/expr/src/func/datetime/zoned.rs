//! Times of day with their offset from Greenwich, and `AT TIME ZONE`.

use super::super::args::*;
use super::super::cast::date_to_timestamp;
use super::super::{Body, Builtin};
use super::{INTERVAL, is_finite, precision};
use crate::ast::CastContext;
use crate::expr::EvalContext;
use crate::types::builtin::{Date, Int4, Text, Time, TimeTz, Timestamp, TimestampTz};
use crate::types::datetime::{MICROS_PER_DAY, MICROS_PER_SECOND, check_timestamp};
use crate::types::timezone::{Named, offset_at, offset_of_local};
use crate::types::{Datum, Interval as Span, Type, text_of};
use crate::{Result, SqlError, SqlState};

/// A zone as functions take it: by name, abbreviation or POSIX's rules.
pub(super) fn find(name: &str) -> Result<Named> {
    Named::find(name).ok_or_else(|| {
        SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("time zone \"{name}\" not recognized"))
    })
}

/// A zone given as its distance from Greenwich.
fn by_interval(span: Span) -> Result<Named> {
    if span.months != 0 || span.days != 0 {
        let shown =
            text_of(&Datum::Interval(span), Type::new(INTERVAL), &Default::default()).unwrap_or_default();
        let message = format!("interval time zone \"{shown}\" must not include months or days");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    }
    Ok(Named::Fixed((span.micros / MICROS_PER_SECOND) as i32))
}

/// The local time of an instant in a zone.
fn shown_in(instant: i64, zone: &Named) -> Result<Datum> {
    if !is_finite(instant) {
        return Ok(Datum::Timestamp(instant));
    }
    let offset = i128::from(zone.offset_at(instant)) * i128::from(MICROS_PER_SECOND);
    check_timestamp(i128::from(instant) + offset).map(Datum::Timestamp)
}

/// The instant of a local time in a zone.
fn taken_in(local: i64, zone: &Named) -> Result<Datum> {
    if !is_finite(local) {
        return Ok(Datum::Timestamp(local));
    }
    let offset = i128::from(zone.offset_of_local(local)) * i128::from(MICROS_PER_SECOND);
    check_timestamp(i128::from(local) - offset).map(Datum::Timestamp)
}

fn timetz(value: &Datum) -> (i64, i32) {
    match value {
        Datum::TimeTz(time, west) => (*time, *west),
        other => unreachable!("an argument of timetz is {other:?}"),
    }
}

/// The same moment by a clock so many seconds west of Greenwich.
fn moved(value: &Datum, west: i32) -> Datum {
    let (time, before) = timetz(value);
    let shift = i64::from(before - west) * MICROS_PER_SECOND;
    Datum::TimeTz((time + shift).rem_euclid(MICROS_PER_DAY), west)
}

/// As of now, where the zone has summer time.
fn turned(c: &EvalContext, value: &Datum, zone: &Named) -> Datum {
    moved(value, -zone.offset_at(c.transaction_time()))
}

fn plus(value: &Datum, micros: i64) -> Datum {
    let (time, west) = timetz(value);
    Datum::TimeTz((time + micros % MICROS_PER_DAY).rem_euclid(MICROS_PER_DAY), west)
}

/// A date with a time of day there.
fn dated(days: i32, value: &Datum) -> Result<Datum> {
    let midnight = date_to_timestamp(days)?;
    if !is_finite(midnight) {
        return Ok(Datum::Timestamp(midnight));
    }
    let (time, west) = timetz(value);
    let instant = i128::from(midnight) + i128::from(time) + i128::from(west) * i128::from(MICROS_PER_SECOND);
    check_timestamp(instant).map(Datum::Timestamp)
}

/// A date with a time of day in the session's zone.
fn local_instant(c: &EvalContext, days: i32, time: i64) -> Result<Datum> {
    let midnight = date_to_timestamp(days)?;
    if !is_finite(midnight) {
        return Ok(Datum::Timestamp(midnight));
    }
    taken_in(midnight + time, &Named::Rules(c.text.time_zone.clone()))
}

fn now(c: &EvalContext) -> Datum {
    of_instant(c, c.transaction_time())
}

/// An instant's time of day in the session's zone.
fn of_instant(c: &EvalContext, instant: i64) -> Datum {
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
            Body::Context(|c, a| Ok(of_instant(c, timestamp(&a[0])))),
        )
        .stable(),
    ),
];

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("current_time", &[], TimeTz, Body::Context(|c, _| Ok(now(c)))).stable(),
    Builtin::new(
        "current_time",
        &[Int4],
        TimeTz,
        Body::Context(|c, a| {
            let (time, west) = timetz(&now(c));
            Ok(Datum::TimeTz(precision(time, int4(&a[0])), west))
        }),
    )
    .stable(),
    Builtin::new(
        "timetz_pl_interval",
        &[TimeTz, INTERVAL],
        TimeTz,
        Body::Plain(|a| Ok(plus(&a[0], interval(&a[1]).micros))),
    )
    .operator("+"),
    Builtin::new(
        "interval_pl_timetz",
        &[INTERVAL, TimeTz],
        TimeTz,
        Body::Plain(|a| Ok(plus(&a[1], interval(&a[0]).micros))),
    )
    .operator("+"),
    Builtin::new(
        "timetz_mi_interval",
        &[TimeTz, INTERVAL],
        TimeTz,
        Body::Plain(|a| Ok(plus(&a[0], -(interval(&a[1]).micros % MICROS_PER_DAY)))),
    )
    .operator("-"),
    Builtin::new("datetimetz_pl", &[Date, TimeTz], TimestampTz, Body::Plain(|a| dated(date(&a[0]), &a[1])))
        .operator("+"),
    Builtin::new("timetzdate_pl", &[TimeTz, Date], TimestampTz, Body::Plain(|a| dated(date(&a[1]), &a[0])))
        .operator("+"),
    Builtin::new("timestamptz", &[Date, TimeTz], TimestampTz, Body::Plain(|a| dated(date(&a[0]), &a[1]))),
    Builtin::new(
        "timestamptz",
        &[Date, Time],
        TimestampTz,
        Body::Context(|c, a| local_instant(c, date(&a[0]), time(&a[1]))),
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

/// What `AT TIME ZONE` calls.
pub(super) static ZONES: &[Builtin] = &[
    Builtin::new(
        "timezone",
        &[Text, TimestampTz],
        Timestamp,
        Body::Plain(|a| shown_in(timestamp(&a[1]), &find(text(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[Text, Timestamp],
        TimestampTz,
        Body::Plain(|a| taken_in(timestamp(&a[1]), &find(text(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[Text, TimeTz],
        TimeTz,
        Body::Context(|c, a| Ok(turned(c, &a[1], &find(text(&a[0]))?))),
    )
    .volatile(),
    Builtin::new(
        "timezone",
        &[INTERVAL, TimestampTz],
        Timestamp,
        Body::Plain(|a| shown_in(timestamp(&a[1]), &by_interval(interval(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[INTERVAL, Timestamp],
        TimestampTz,
        Body::Plain(|a| taken_in(timestamp(&a[1]), &by_interval(interval(&a[0]))?)),
    ),
    Builtin::new(
        "timezone",
        &[INTERVAL, TimeTz],
        TimeTz,
        Body::Context(|c, a| Ok(turned(c, &a[1], &by_interval(interval(&a[0]))?))),
    ),
];
