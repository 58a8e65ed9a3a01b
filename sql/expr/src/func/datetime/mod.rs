//! Date/time functions and operators (PostgreSQL manual, "Date/Time Functions and Operators").
//!
//! Dates are days, and timestamps microseconds, since 2000-01-01. The minimum and maximum integers
//! represent `-infinity` and `infinity`. An *instant* is a `timestamptz` value in UTC; a *local
//! time* is a wall-clock time in some zone.

mod extract;
mod make;
pub(super) mod template;
mod time_zone;

pub(super) use time_zone::{CASTS, find_rules};

use cairn_sql_types::builtin::{Bool, Date, Float8, Int4, Text, Time, Timestamp, TimestampTz};
use cairn_sql_types::datetime::{
    MICROS_PER_DAY, MICROS_PER_SECOND, check_timestamp, days_from_civil, days_in_month, from_local,
    timestamp_out_of_range, to_local,
};
use cairn_sql_types::interval::{add_months_days, add_to_timestamp, age};
use cairn_sql_types::timezone::ZoneSpec;
use cairn_sql_types::{Datum, Interval as Span, Result, SqlError, SqlState, TypeKind};
use cairn_txn_types::FOLLOWER_READ_LAG;
use jiff::tz::TimeZone;

use super::args::*;
use super::{Body, Builtin};
use crate::EvalContext;

const INTERVAL: TypeKind = TypeKind::Interval;

fn is_finite(micros: i64) -> bool {
    micros != i64::MAX && micros != i64::MIN
}

/// Returns the microseconds by which adding or subtracting an interval moves a time of day.
fn time_shift(span: &Datum, subtracts: bool) -> Result<i64> {
    let span = interval(span);
    if !span.is_finite() {
        let (verb, preposition) = if subtracts { ("subtract", "from") } else { ("add", "to") };
        let message = format!("cannot {verb} infinite interval {preposition} time");
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, message));
    }
    Ok(span.micros % MICROS_PER_DAY * if subtracts { -1 } else { 1 })
}

/// Adds microseconds to a time of day, wrapping around midnight.
fn add_to_time(time: i64, micros: i64) -> Datum {
    Datum::Time((time + micros % MICROS_PER_DAY).rem_euclid(MICROS_PER_DAY))
}

/// Converts a local time in `zone` to UTC. Infinities are unchanged.
pub(crate) fn local_to_utc(local: i64, zone: &TimeZone) -> Result<i64> {
    if is_finite(local) { check_timestamp(from_local(local, zone).into()) } else { Ok(local) }
}

/// Converts an instant to local time in `zone`. Infinities are unchanged.
pub(crate) fn utc_to_local(instant: i64, zone: &TimeZone) -> i64 {
    if is_finite(instant) { to_local(instant, zone) } else { instant }
}

fn date_out_of_range() -> SqlError {
    SqlError::new(SqlState::DATETIME_OVERFLOW, "date out of range")
}

fn add_days(days: i32, n: i64) -> Result<Datum> {
    if days == i32::MAX || days == i32::MIN {
        return Ok(Datum::Date(days));
    }
    let sum = i64::from(days) + n;
    let range =
        i64::from(cairn_sql_types::datetime::MIN_DATE)..i64::from(cairn_sql_types::datetime::END_DATE);
    if range.contains(&sum) { Ok(Datum::Date(sum as i32)) } else { Err(date_out_of_range()) }
}

fn timestamp_add(local: i64, span: Span) -> Result<Datum> {
    add_to_timestamp(local, span).map(Datum::Timestamp)
}

/// Adds an interval to a `timestamptz`. Months and days are added in local time, and the time part
/// in UTC.
pub(super) fn timestamptz_add(instant: i64, span: Span, zone: &TimeZone) -> Result<i64> {
    if !is_finite(instant) || !span.is_finite() {
        return add_to_timestamp(instant, span);
    }
    let shifted = if span.months == 0 && span.days == 0 {
        instant
    } else {
        from_local(add_months_days(to_local(instant, zone), span)?, zone)
    };
    check_timestamp(i128::from(shifted) + i128::from(span.micros))
}

fn timestamp_diff(a: i64, b: i64) -> Result<Datum> {
    if !is_finite(a) || !is_finite(b) {
        return infinite_difference(a, b).map(Datum::Interval);
    }
    let micros = a.checked_sub(b).ok_or_else(timestamp_out_of_range)?;
    // Convert multiples of 24 hours to days, as PostgreSQL does for this operator.
    Ok(Datum::Interval(Span { micros, ..Span::default() }.justify(true, false)?))
}

/// Subtracts timestamps of which at least one is infinite.
fn infinite_difference(a: i64, b: i64) -> Result<Span> {
    if a == b {
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "interval out of range"));
    }
    Ok(Span::infinite(a > b))
}

fn make_date(year: i32, month: i32, day: i32) -> Result<i64> {
    let invalid = || {
        SqlError::new(
            SqlState::DATETIME_OVERFLOW,
            format!("date field value out of range: {year}-{month:02}-{day:02}"),
        )
    };
    let astronomical = if year < 0 { year + 1 } else { year };
    let valid = year != 0
        && (1..=12).contains(&month)
        && (-4714..6_000_000).contains(&astronomical)
        && (1..=days_in_month(astronomical, month as u32) as i32).contains(&day);
    if !valid {
        return Err(invalid());
    }
    Ok(days_from_civil(astronomical, month as u32, day as u32))
}

fn make_time(hour: i32, minute: i32, second: f64) -> Result<i64> {
    let valid = (0..=24).contains(&hour) && (0..60).contains(&minute) && (0.0..=60.0).contains(&second);
    let micros = ((i64::from(hour) * 3600 + i64::from(minute) * 60) * MICROS_PER_SECOND)
        .saturating_add((second * 1e6).round_ties_even() as i64);
    if !valid || micros > MICROS_PER_DAY {
        return Err(SqlError::new(
            SqlState::DATETIME_OVERFLOW,
            format!("time field value out of range: {hour}:{minute:02}:{second}"),
        ));
    }
    Ok(micros)
}

fn from_epoch(seconds: f64) -> Result<i64> {
    let fail = || {
        let mut formatted = Vec::new();
        cairn_sql_types::float::write_f64(seconds, 1, &mut formatted);
        SqlError::new(
            SqlState::DATETIME_OVERFLOW,
            format!("timestamp out of range: \"{}\"", String::from_utf8_lossy(&formatted)),
        )
    };
    if seconds.is_nan() {
        return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "timestamp cannot be NaN"));
    }
    if seconds.is_infinite() {
        return Ok(if seconds > 0.0 { i64::MAX } else { i64::MIN });
    }
    let since_2000 = seconds - cairn_sql_types::datetime::EPOCH_UNIX_MICROS as f64 / 1e6;
    let micros = (since_2000 * 1e6).round_ties_even();
    if micros.abs() > 9.3e18 {
        return Err(fail());
    }
    check_timestamp(micros as i128).map_err(|_| fail())
}

fn today(c: &EvalContext) -> i64 {
    to_local(c.transaction_time(), &c.text.time_zone).div_euclid(MICROS_PER_DAY)
}

fn negate_interval(span: Span) -> Result<Span> {
    span.negate()
}

fn divide_interval(span: Span, by: f64) -> Result<Datum> {
    if by == 0.0 {
        return Err(super::math::division_by_zero());
    }
    span.divide(by).map(Datum::Interval)
}

fn round_to_precision(local: i64, digits: i32) -> i64 {
    let unit = 10i64.pow(6 - digits.clamp(0, 6) as u32);
    local.div_euclid(unit) * unit + if local.rem_euclid(unit) * 2 >= unit { unit } else { 0 }
}

macro_rules! tz {
    ($name:literal, |$c:ident| $body:expr) => {
        Builtin::new($name, &[], TimestampTz, Body::Context(|$c, _| Ok(Datum::Timestamp($body)))).stable()
    };
}

static CLOCKS: &[Builtin] = &[
    tz!("now", |c| c.transaction_time()).infallible(),
    tz!("transaction_timestamp", |c| c.transaction_time()),
    tz!("current_timestamp", |c| c.transaction_time()),
    tz!("statement_timestamp", |c| c.statement_time),
    tz!("clock_timestamp", |c| c.clock()).volatile(),
    // For `AS OF SYSTEM TIME`: a timestamp old enough that any node can normally serve the read
    // locally.
    tz!("follower_read_timestamp", |c| c.transaction_time() - FOLLOWER_READ_LAG.as_micros() as i64),
    Builtin::new(
        "current_timestamp",
        &[Int4],
        TimestampTz,
        Body::Context(|c, a| Ok(Datum::Timestamp(round_to_precision(c.transaction_time(), int4(&a[0]))))),
    )
    .stable(),
    Builtin::new(
        "localtimestamp",
        &[Int4],
        Timestamp,
        Body::Context(|c, a| {
            let now = to_local(c.transaction_time(), &c.text.time_zone);
            Ok(Datum::Timestamp(round_to_precision(now, int4(&a[0]))))
        }),
    )
    .stable(),
    Builtin::new(
        "localtime",
        &[Int4],
        Time,
        Body::Context(|c, a| {
            let now = to_local(c.transaction_time(), &c.text.time_zone).rem_euclid(MICROS_PER_DAY);
            Ok(Datum::Time(round_to_precision(now, int4(&a[0]))))
        }),
    )
    .stable(),
    Builtin::new("current_date", &[], Date, Body::Context(|c, _| Ok(Datum::Date(today(c) as i32)))).stable(),
    Builtin::new(
        "localtimestamp",
        &[],
        Timestamp,
        Body::Context(|c, _| Ok(Datum::Timestamp(to_local(c.transaction_time(), &c.text.time_zone)))),
    )
    .stable(),
    Builtin::new(
        "localtime",
        &[],
        Time,
        Body::Context(|c, _| {
            Ok(Datum::Time(to_local(c.transaction_time(), &c.text.time_zone).rem_euclid(MICROS_PER_DAY)))
        }),
    )
    .stable(),
    Builtin::new(
        "timeofday",
        &[],
        Text,
        Body::Context(|c, _| {
            let now = template::DateTimeParts::from_timestamptz(c.clock(), &c.text.time_zone);
            template::to_char(&now, "Dy Mon DD HH24:MI:SS.US YYYY TZ").map(Datum::text)
        }),
    )
    .volatile(),
];

/// Returns whether the result of `function` depends on the current time.
pub fn reads_clock(function: &Builtin) -> bool {
    CLOCKS.iter().any(|clock| clock.name == function.name)
        || function.name == "age" && function.args.len() == 1
}

static OPERATORS: &[Builtin] = &[
    Builtin::new("date_pli", &[Date, Int4], Date, Body::Plain(|a| add_days(date(&a[0]), int4(&a[1]).into())))
        .operator("+"),
    Builtin::new(
        "integer_pl_date",
        &[Int4, Date],
        Date,
        Body::Plain(|a| add_days(date(&a[1]), int4(&a[0]).into())),
    )
    .operator("+"),
    Builtin::new(
        "date_mii",
        &[Date, Int4],
        Date,
        Body::Plain(|a| add_days(date(&a[0]), -i64::from(int4(&a[1])))),
    )
    .operator("-"),
    Builtin::new(
        "date_mi",
        &[Date, Date],
        Int4,
        Body::Plain(|a| {
            let (x, y) = (date(&a[0]), date(&a[1]));
            if [x, y].iter().any(|d| *d == i32::MAX || *d == i32::MIN) {
                return Err(SqlError::new(SqlState::DATETIME_OVERFLOW, "cannot subtract infinite dates"));
            }
            Ok(Datum::Int4(x.wrapping_sub(y)))
        }),
    )
    .operator("-"),
    Builtin::new(
        "date_pl_interval",
        &[Date, INTERVAL],
        Timestamp,
        Body::Plain(|a| timestamp_add(super::cast::date_to_timestamp(date(&a[0]))?, interval(&a[1]))),
    )
    .operator("+"),
    Builtin::new(
        "interval_pl_date",
        &[INTERVAL, Date],
        Timestamp,
        Body::Plain(|a| timestamp_add(super::cast::date_to_timestamp(date(&a[1]))?, interval(&a[0]))),
    )
    .operator("+"),
    Builtin::new(
        "date_mi_interval",
        &[Date, INTERVAL],
        Timestamp,
        Body::Plain(|a| {
            timestamp_add(super::cast::date_to_timestamp(date(&a[0]))?, negate_interval(interval(&a[1]))?)
        }),
    )
    .operator("-"),
    Builtin::new(
        "datetime_pl",
        &[Date, Time],
        Timestamp,
        Body::Plain(|a| {
            let midnight = super::cast::date_to_timestamp(date(&a[0]))?;
            Ok(Datum::Timestamp(if is_finite(midnight) { midnight + time(&a[1]) } else { midnight }))
        }),
    )
    .operator("+"),
    Builtin::new(
        "timedate_pl",
        &[Time, Date],
        Timestamp,
        Body::Plain(|a| {
            let midnight = super::cast::date_to_timestamp(date(&a[1]))?;
            Ok(Datum::Timestamp(if is_finite(midnight) { midnight + time(&a[0]) } else { midnight }))
        }),
    )
    .operator("+"),
    Builtin::new(
        "timestamp_pl_interval",
        &[Timestamp, INTERVAL],
        Timestamp,
        Body::Plain(|a| timestamp_add(timestamp(&a[0]), interval(&a[1]))),
    )
    .operator("+"),
    Builtin::new(
        "interval_pl_timestamp",
        &[INTERVAL, Timestamp],
        Timestamp,
        Body::Plain(|a| timestamp_add(timestamp(&a[1]), interval(&a[0]))),
    )
    .operator("+"),
    Builtin::new(
        "timestamp_mi_interval",
        &[Timestamp, INTERVAL],
        Timestamp,
        Body::Plain(|a| timestamp_add(timestamp(&a[0]), negate_interval(interval(&a[1]))?)),
    )
    .operator("-"),
    Builtin::new(
        "timestamptz_pl_interval",
        &[TimestampTz, INTERVAL],
        TimestampTz,
        Body::Context(|c, a| {
            timestamptz_add(timestamp(&a[0]), interval(&a[1]), &c.text.time_zone).map(Datum::Timestamp)
        }),
    )
    .stable()
    .operator("+"),
    Builtin::new(
        "interval_pl_timestamptz",
        &[INTERVAL, TimestampTz],
        TimestampTz,
        Body::Context(|c, a| {
            timestamptz_add(timestamp(&a[1]), interval(&a[0]), &c.text.time_zone).map(Datum::Timestamp)
        }),
    )
    .stable()
    .operator("+"),
    Builtin::new(
        "timestamptz_mi_interval",
        &[TimestampTz, INTERVAL],
        TimestampTz,
        Body::Context(|c, a| {
            timestamptz_add(timestamp(&a[0]), negate_interval(interval(&a[1]))?, &c.text.time_zone)
                .map(Datum::Timestamp)
        }),
    )
    .stable()
    .operator("-"),
    Builtin::new(
        "timestamp_mi",
        &[Timestamp, Timestamp],
        INTERVAL,
        Body::Plain(|a| timestamp_diff(timestamp(&a[0]), timestamp(&a[1]))),
    )
    .operator("-"),
    Builtin::new(
        "timestamptz_mi",
        &[TimestampTz, TimestampTz],
        INTERVAL,
        Body::Plain(|a| timestamp_diff(timestamp(&a[0]), timestamp(&a[1]))),
    )
    .operator("-"),
    Builtin::new(
        "interval_pl",
        &[INTERVAL, INTERVAL],
        INTERVAL,
        Body::Plain(|a| interval(&a[0]).plus(interval(&a[1])).map(Datum::Interval)),
    )
    .operator("+"),
    Builtin::new(
        "interval_mi",
        &[INTERVAL, INTERVAL],
        INTERVAL,
        Body::Plain(|a| interval(&a[0]).minus(interval(&a[1])).map(Datum::Interval)),
    )
    .operator("-"),
    Builtin::new(
        "interval_um",
        &[INTERVAL],
        INTERVAL,
        Body::Plain(|a| negate_interval(interval(&a[0])).map(Datum::Interval)),
    )
    .operator("-"),
    Builtin::new(
        "interval_mul",
        &[INTERVAL, Float8],
        INTERVAL,
        Body::Plain(|a| interval(&a[0]).multiply(float8(&a[1])).map(Datum::Interval)),
    )
    .operator("*"),
    Builtin::new(
        "mul_d_interval",
        &[Float8, INTERVAL],
        INTERVAL,
        Body::Plain(|a| interval(&a[1]).multiply(float8(&a[0])).map(Datum::Interval)),
    )
    .operator("*"),
    Builtin::new(
        "interval_div",
        &[INTERVAL, Float8],
        INTERVAL,
        Body::Plain(|a| divide_interval(interval(&a[0]), float8(&a[1]))),
    )
    .operator("/"),
    Builtin::new(
        "time_pl_interval",
        &[Time, INTERVAL],
        Time,
        Body::Plain(|a| Ok(add_to_time(time(&a[0]), time_shift(&a[1], false)?))),
    )
    .operator("+"),
    Builtin::new(
        "interval_pl_time",
        &[INTERVAL, Time],
        Time,
        Body::Plain(|a| Ok(add_to_time(time(&a[1]), time_shift(&a[0], false)?))),
    )
    .operator("+"),
    Builtin::new(
        "time_mi_interval",
        &[Time, INTERVAL],
        Time,
        Body::Plain(|a| Ok(add_to_time(time(&a[0]), time_shift(&a[1], true)?))),
    )
    .operator("-"),
    Builtin::new(
        "time_mi_time",
        &[Time, Time],
        INTERVAL,
        Body::Plain(|a| Ok(Datum::Interval(Span { micros: time(&a[0]) - time(&a[1]), ..Span::default() }))),
    )
    .operator("-"),
];

/// Computes `age(a, b)`.
fn checked_age(a: i64, b: i64) -> Result<Span> {
    if is_finite(a) && is_finite(b) { Ok(age(a, b)) } else { infinite_difference(a, b) }
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "date_add",
        &[TimestampTz, INTERVAL],
        TimestampTz,
        Body::Context(|c, a| {
            timestamptz_add(timestamp(&a[0]), interval(&a[1]), &c.text.time_zone).map(Datum::Timestamp)
        }),
    )
    .stable(),
    Builtin::new(
        "date_add",
        &[TimestampTz, INTERVAL, Text],
        TimestampTz,
        Body::Plain(|a| {
            timestamptz_add(timestamp(&a[0]), interval(&a[1]), &find_rules(text(&a[2]))?)
                .map(Datum::Timestamp)
        }),
    ),
    Builtin::new(
        "date_subtract",
        &[TimestampTz, INTERVAL],
        TimestampTz,
        Body::Context(|c, a| {
            timestamptz_add(timestamp(&a[0]), interval(&a[1]).negate()?, &c.text.time_zone)
                .map(Datum::Timestamp)
        }),
    )
    .stable(),
    Builtin::new(
        "date_subtract",
        &[TimestampTz, INTERVAL, Text],
        TimestampTz,
        Body::Plain(|a| {
            timestamptz_add(timestamp(&a[0]), interval(&a[1]).negate()?, &find_rules(text(&a[2]))?)
                .map(Datum::Timestamp)
        }),
    ),
    Builtin::new(
        "age",
        &[Timestamp, Timestamp],
        INTERVAL,
        Body::Plain(|a| Ok(Datum::Interval(checked_age(timestamp(&a[0]), timestamp(&a[1]))?))),
    ),
    Builtin::new(
        "age",
        &[TimestampTz, TimestampTz],
        INTERVAL,
        Body::Context(|c, a| {
            let zone = &c.text.time_zone;
            Ok(Datum::Interval(checked_age(
                utc_to_local(timestamp(&a[0]), zone),
                utc_to_local(timestamp(&a[1]), zone),
            )?))
        }),
    )
    .stable(),
    Builtin::new(
        "age",
        &[Timestamp],
        INTERVAL,
        Body::Context(|c, a| Ok(Datum::Interval(checked_age(today(c) * MICROS_PER_DAY, timestamp(&a[0]))?))),
    )
    .stable(),
    Builtin::new(
        "age",
        &[TimestampTz],
        INTERVAL,
        Body::Context(|c, a| {
            Ok(Datum::Interval(checked_age(
                today(c) * MICROS_PER_DAY,
                utc_to_local(timestamp(&a[0]), &c.text.time_zone),
            )?))
        }),
    )
    .stable(),
    Builtin::new(
        "isfinite",
        &[Date],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(date(&a[0]) != i32::MAX && date(&a[0]) != i32::MIN))),
    ),
    Builtin::new(
        "isfinite",
        &[Timestamp],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(is_finite(timestamp(&a[0]))))),
    ),
    Builtin::new(
        "isfinite",
        &[TimestampTz],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(is_finite(timestamp(&a[0]))))),
    ),
    Builtin::new(
        "isfinite",
        &[INTERVAL],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(interval(&a[0]).is_finite()))),
    ),
    Builtin::new(
        "justify_hours",
        &[INTERVAL],
        INTERVAL,
        Body::Plain(|a| interval(&a[0]).justify(true, false).map(Datum::Interval)),
    ),
    Builtin::new(
        "justify_days",
        &[INTERVAL],
        INTERVAL,
        Body::Plain(|a| interval(&a[0]).justify(false, true).map(Datum::Interval)),
    ),
    Builtin::new(
        "justify_interval",
        &[INTERVAL],
        INTERVAL,
        Body::Plain(|a| interval(&a[0]).justify(true, true).map(Datum::Interval)),
    ),
    Builtin::new(
        "make_date",
        &[Int4, Int4, Int4],
        Date,
        Body::Plain(|a| Ok(Datum::Date(make_date(int4(&a[0]), int4(&a[1]), int4(&a[2]))? as i32))),
    ),
    Builtin::new(
        "make_time",
        &[Int4, Int4, Float8],
        Time,
        Body::Plain(|a| make_time(int4(&a[0]), int4(&a[1]), float8(&a[2])).map(Datum::Time)),
    ),
    Builtin::new(
        "make_timestamp",
        &[Int4, Int4, Int4, Int4, Int4, Float8],
        Timestamp,
        Body::Plain(|a| {
            let days = make_date(int4(&a[0]), int4(&a[1]), int4(&a[2]))?;
            let time = make_time(int4(&a[3]), int4(&a[4]), float8(&a[5]))?;
            check_timestamp(i128::from(days) * i128::from(MICROS_PER_DAY) + i128::from(time))
                .map(Datum::Timestamp)
        }),
    ),
    Builtin::new(
        "to_timestamp",
        &[Float8],
        TimestampTz,
        Body::Plain(|a| from_epoch(float8(&a[0])).map(Datum::Timestamp)),
    ),
    Builtin::new(
        "date_trunc",
        &[Text, Timestamp],
        Timestamp,
        Body::Plain(|a| {
            extract::truncate(text(&a[0]), timestamp(&a[1]), "timestamp without time zone")
                .map(Datum::Timestamp)
        }),
    ),
    Builtin::new(
        "date_trunc",
        &[Text, TimestampTz],
        TimestampTz,
        Body::Context(|c, a| {
            let zone = ZoneSpec::Rules(c.text.time_zone.clone());
            extract::truncate_zoned(text(&a[0]), timestamp(&a[1]), &zone).map(Datum::Timestamp)
        }),
    )
    .stable(),
    Builtin::new(
        "date_trunc",
        &[Text, TimestampTz, Text],
        TimestampTz,
        Body::Plain(|a| {
            let zone = time_zone::find_zone(text(&a[2]))?;
            extract::truncate_zoned(text(&a[0]), timestamp(&a[1]), &zone).map(Datum::Timestamp)
        }),
    ),
    Builtin::new(
        "date_trunc",
        &[Text, INTERVAL],
        INTERVAL,
        Body::Plain(|a| extract::truncate_interval(text(&a[0]), interval(&a[1])).map(Datum::Interval)),
    ),
];

pub(super) static LISTS: &[&[Builtin]] = &[
    CLOCKS,
    OPERATORS,
    FUNCTIONS,
    extract::FUNCTIONS,
    template::FUNCTIONS,
    make::FUNCTIONS,
    make::OVERLAPS,
    time_zone::FUNCTIONS,
    time_zone::ZONES,
];

/// `generate_series` over timestamps. `zone` is given for `timestamptz`.
pub(super) fn timestamp_series(
    start: i64,
    stop: i64,
    step: Span,
    zone: Option<TimeZone>,
) -> Result<Box<dyn Iterator<Item = Result<Vec<Datum>>> + Send>> {
    let ascending = step.span() > 0;
    if step.span() == 0 {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "step size cannot equal zero"));
    }
    if !step.is_finite() {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "step size cannot be infinite"));
    }
    let mut next = Some(start);
    Ok(Box::new(std::iter::from_fn(move || {
        let at = next?;
        if if ascending { at > stop } else { at < stop } {
            next = None;
            return None;
        }
        let following = match &zone {
            Some(zone) => timestamptz_add(at, step, zone),
            None => add_to_timestamp(at, step),
        };
        match following {
            Ok(t) => next = Some(t),
            Err(error) => {
                next = None;
                return Some(Err(error));
            }
        }
        Some(Ok(vec![Datum::Timestamp(at)]))
    })))
}
