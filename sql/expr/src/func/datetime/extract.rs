//! `extract`, `date_part` and `date_trunc`.
//!
//! A field is computed exactly, and then converted to `numeric` for `extract` or to `float8` for
//! `date_part`.

use cairn_sql_types::builtin::{Date, Float8, Text, Time, TimeTz, Timestamp, TimestampTz};
use cairn_sql_types::datetime::{
    EPOCH_UNIX_MICROS, MICROS_PER_DAY, MICROS_PER_SECOND, civil_from_days, days_from_civil,
};
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::timezone::{self, ZoneSpec};
use cairn_sql_types::{Datum, Interval, Result, SqlError, SqlState, TypeKind};
use jiff::tz::TimeZone;
use num_bigint::BigInt;

use super::super::args::*;
use super::super::{Body, Builtin};
use super::{INTERVAL, is_finite};

/// An exact decimal value `(digits, scale)`, meaning `digits × 10^-scale`.
struct ExactField(i128, i64);

impl ExactField {
    fn integer(v: impl Into<i128>) -> ExactField {
        ExactField(v.into(), 0)
    }

    fn to_f64(&self) -> f64 {
        self.0 as f64 / 10f64.powi(self.1 as i32)
    }

    fn to_numeric(&self) -> Result<Numeric> {
        Numeric::new(BigInt::from(self.0), self.1)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DateUnit {
    Microseconds,
    Milliseconds,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
    Epoch,
    Dow,
    IsoDow,
    Doy,
    IsoYear,
    Julian,
    Timezone,
    TimezoneHour,
    TimezoneMinute,
}

fn parse_unit(name: &str) -> Option<DateUnit> {
    use DateUnit::*;
    Some(match name.to_ascii_lowercase().as_str() {
        "microseconds" | "microsecond" | "us" | "usec" | "usecs" | "useconds" => Microseconds,
        "milliseconds" | "millisecond" | "ms" | "msec" | "msecs" => Milliseconds,
        "second" | "seconds" | "s" | "sec" | "secs" => Second,
        "minute" | "minutes" | "m" | "min" | "mins" => Minute,
        "hour" | "hours" | "h" | "hr" | "hrs" => Hour,
        "day" | "days" | "d" => Day,
        "week" | "weeks" | "w" => Week,
        "month" | "months" | "mon" | "mons" => Month,
        "quarter" | "qtr" => Quarter,
        "year" | "years" | "y" | "yr" | "yrs" => Year,
        "decade" | "decades" | "dec" | "decs" => Decade,
        "century" | "centuries" | "c" | "cent" => Century,
        "millennium" | "millennia" | "mil" | "mils" => Millennium,
        "epoch" => Epoch,
        "dow" => Dow,
        "isodow" => IsoDow,
        "doy" => Doy,
        "isoyear" => IsoYear,
        "julian" | "jd" | "j" => Julian,
        "timezone" => Timezone,
        "timezone_hour" | "timezone_h" => TimezoneHour,
        "timezone_minute" | "timezone_m" => TimezoneMinute,
        _ => return None,
    })
}

fn unknown_unit(name: &str, type_name: &str) -> SqlError {
    SqlError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("unit \"{}\" not recognized for type {type_name}", name.to_ascii_lowercase()),
    )
}

fn unsupported_unit(name: &str, type_name: &str) -> SqlError {
    SqlError::new(
        SqlState::FEATURE_NOT_SUPPORTED,
        format!("unit \"{}\" not supported for type {type_name}", name.to_ascii_lowercase()),
    )
}

/// Returns the day of the week, with Sunday as 0.
pub(super) fn weekday(days: i64) -> i64 {
    (days + 6).rem_euclid(7)
}

/// Returns the ISO 8601 year and week number of a day.
pub(super) fn iso_week(days: i64) -> (i32, i64) {
    let thursday = days - (weekday(days) + 6) % 7 + 3;
    let (year, _, _) = civil_from_days(thursday);
    (year, (thursday - days_from_civil(year, 1, 1)) / 7 + 1)
}

/// Converts an astronomical year to the displayed one. There is no year 0: 1 BC is -1.
fn display_year(year: i32) -> i32 {
    if year > 0 { year } else { year - 1 }
}

fn century(year: i32) -> i32 {
    if year > 0 { (year + 99) / 100 } else { -((99 - (year - 1)) / 100) }
}

fn millennium(year: i32) -> i32 {
    if year > 0 { (year + 999) / 1000 } else { -((999 - (year - 1)) / 1000) }
}

fn time_field(unit: DateUnit, micros: i64) -> Option<ExactField> {
    Some(match unit {
        DateUnit::Microseconds => ExactField::integer(micros % (60 * MICROS_PER_SECOND)),
        DateUnit::Milliseconds => ExactField((micros % (60 * MICROS_PER_SECOND)).into(), 3),
        DateUnit::Second => ExactField((micros % (60 * MICROS_PER_SECOND)).into(), 6),
        DateUnit::Minute => ExactField::integer(micros / (60 * MICROS_PER_SECOND) % 60),
        DateUnit::Hour => ExactField::integer(micros / (3600 * MICROS_PER_SECOND)),
        _ => return None,
    })
}

fn date_field(unit: DateUnit, days: i64) -> Option<ExactField> {
    let (year, month, day) = civil_from_days(days);
    Some(match unit {
        DateUnit::Day => ExactField::integer(day),
        DateUnit::Week => ExactField::integer(iso_week(days).1),
        DateUnit::Month => ExactField::integer(month),
        DateUnit::Quarter => ExactField::integer((month - 1) / 3 + 1),
        DateUnit::Year => ExactField::integer(display_year(year)),
        DateUnit::Decade => ExactField::integer(if year >= 0 { year / 10 } else { -((8 - (year - 1)) / 10) }),
        DateUnit::Century => ExactField::integer(century(year)),
        DateUnit::Millennium => ExactField::integer(millennium(year)),
        DateUnit::Dow => ExactField::integer(weekday(days)),
        DateUnit::IsoDow => ExactField::integer((weekday(days) + 6) % 7 + 1),
        DateUnit::Doy => ExactField::integer(days - days_from_civil(year, 1, 1) + 1),
        DateUnit::IsoYear => ExactField::integer(display_year(iso_week(days).0)),
        _ => return None,
    })
}

/// Extracts a field from a `timestamp`, or from a `timestamptz` if `zone` is given. Returns `None`
/// (NULL) for a field that is undefined for infinite values.
fn extract_timestamp(name: &str, micros: i64, zone: Option<&TimeZone>) -> Result<Option<ExtractedValue>> {
    let type_name = if zone.is_some() { "timestamp with time zone" } else { "timestamp without time zone" };
    let unit = parse_unit(name).ok_or_else(|| unknown_unit(name, type_name))?;
    if !is_finite(micros) {
        return Ok(infinite_field(unit, micros > 0).unwrap_or(None));
    }
    let offset = zone.map(|zone| i64::from(timezone::offset_at(zone, micros)));
    let local = micros + offset.unwrap_or(0) * MICROS_PER_SECOND;
    let (days, time) = (local.div_euclid(MICROS_PER_DAY), local.rem_euclid(MICROS_PER_DAY));
    let field = match (unit, offset) {
        (DateUnit::Epoch, _) => ExactField(i128::from(micros) + i128::from(EPOCH_UNIX_MICROS), 6),
        (DateUnit::Julian, _) => return Ok(Some(ExtractedValue::Julian(days, time))),
        (DateUnit::Timezone, Some(o)) => ExactField::integer(o),
        (DateUnit::TimezoneHour, Some(o)) => ExactField::integer(o / 3600),
        (DateUnit::TimezoneMinute, Some(o)) => ExactField::integer(o / 60 % 60),
        _ => time_field(unit, time)
            .or_else(|| date_field(unit, days))
            .ok_or_else(|| unsupported_unit(name, type_name))?,
    };
    Ok(Some(ExtractedValue::Exact(field)))
}

fn infinite_field(unit: DateUnit, positive: bool) -> Result<Option<ExtractedValue>, ()> {
    use DateUnit::*;
    match unit {
        Year | Decade | Century | Millennium | Julian | IsoYear | Epoch => {
            Ok(Some(ExtractedValue::Infinite(positive)))
        }
        Timezone | TimezoneHour | TimezoneMinute => Err(()),
        _ => Ok(None),
    }
}

fn extract_date(name: &str, days: i32) -> Result<Option<ExtractedValue>> {
    let unit = parse_unit(name).ok_or_else(|| unknown_unit(name, "date"))?;
    if days == i32::MAX || days == i32::MIN {
        if matches!(
            unit,
            DateUnit::Microseconds
                | DateUnit::Milliseconds
                | DateUnit::Second
                | DateUnit::Minute
                | DateUnit::Hour
        ) {
            return Err(unsupported_unit(name, "date"));
        }
        return infinite_field(unit, days > 0).map_err(|()| unsupported_unit(name, "date"));
    }
    let field = match unit {
        DateUnit::Epoch => {
            ExactField::integer((i64::from(days) + EPOCH_UNIX_MICROS / MICROS_PER_DAY) * 86_400)
        }
        DateUnit::Julian => ExactField::integer(i64::from(days) + 2_451_545),
        _ => date_field(unit, days.into()).ok_or_else(|| unsupported_unit(name, "date"))?,
    };
    Ok(Some(ExtractedValue::Exact(field)))
}

fn extract_time(name: &str, micros: i64) -> Result<Option<ExtractedValue>> {
    const TYPE: &str = "time without time zone";
    let unit = parse_unit(name).ok_or_else(|| unknown_unit(name, TYPE))?;
    let field = match unit {
        DateUnit::Epoch => ExactField(micros.into(), 6),
        _ => time_field(unit, micros).ok_or_else(|| unsupported_unit(name, TYPE))?,
    };
    Ok(Some(ExtractedValue::Exact(field)))
}

fn extract_timetz(name: &str, value: &Datum) -> Result<Option<ExtractedValue>> {
    const TYPE: &str = "time with time zone";
    let Datum::TimeTz(micros, west) = *value else { unreachable!("the function is declared over timetz") };
    let unit = parse_unit(name).ok_or_else(|| unknown_unit(name, TYPE))?;
    let field = match unit {
        DateUnit::Epoch => ExactField((micros + i64::from(west) * MICROS_PER_SECOND).into(), 6),
        DateUnit::Timezone => ExactField::integer(-west),
        DateUnit::TimezoneHour => ExactField::integer(-west / 3600),
        DateUnit::TimezoneMinute => ExactField::integer(-west / 60 % 60),
        _ => time_field(unit, micros).ok_or_else(|| unsupported_unit(name, TYPE))?,
    };
    Ok(Some(ExtractedValue::Exact(field)))
}

fn extract_interval(name: &str, span: Interval) -> Result<Option<ExtractedValue>> {
    let unit = parse_unit(name).ok_or_else(|| unknown_unit(name, "interval"))?;
    if !span.is_finite() {
        // Only the fields that grow with the interval are infinite.
        extract_interval(name, Interval::default())?;
        let unit = if matches!(unit, DateUnit::Hour | DateUnit::Day) { DateUnit::Year } else { unit };
        return infinite_field(unit, span.months > 0).map_err(|()| unsupported_unit(name, "interval"));
    }
    let years = span.months / 12;
    let field = match unit {
        DateUnit::Day => ExactField::integer(span.days),
        DateUnit::Month => ExactField::integer(span.months % 12),
        DateUnit::Week => ExactField::integer(span.days / 7),
        DateUnit::Quarter => ExactField::integer(span.months % 12 / 3 + if span.months < 0 { -1 } else { 1 }),
        DateUnit::Year => ExactField::integer(years),
        DateUnit::Decade => ExactField::integer(years / 10),
        DateUnit::Century => ExactField::integer(years / 100),
        DateUnit::Millennium => ExactField::integer(years / 1000),
        DateUnit::Epoch => {
            // A year counts as 365.25 days, and each remaining month as 30 days.
            let days = i128::from(years) * 1461 * 6
                + i128::from(span.months % 12) * 30 * 24
                + i128::from(span.days) * 24;
            ExactField(days * 3600 * 1_000_000 + i128::from(span.micros), 6)
        }
        _ => time_field(unit, span.micros).ok_or_else(|| unsupported_unit(name, "interval"))?,
    };
    Ok(Some(ExtractedValue::Exact(field)))
}

enum ExtractedValue {
    Exact(ExactField),
    Infinite(bool),
    /// Days since 2000-01-01 and microseconds of the day, to be converted to a Julian date.
    Julian(i64, i64),
}

fn as_float(part: Option<ExtractedValue>) -> Result<Datum> {
    Ok(match part {
        None => Datum::Null,
        Some(ExtractedValue::Exact(f)) => Datum::Float8(f.to_f64()),
        Some(ExtractedValue::Infinite(positive)) => {
            Datum::Float8(if positive { f64::INFINITY } else { f64::NEG_INFINITY })
        }
        Some(ExtractedValue::Julian(days, time)) => {
            Datum::Float8((days + 2_451_545) as f64 + time as f64 / MICROS_PER_DAY as f64)
        }
    })
}

fn as_numeric(part: Option<ExtractedValue>) -> Result<Datum> {
    Ok(Datum::numeric(match part {
        None => return Ok(Datum::Null),
        Some(ExtractedValue::Exact(f)) => f.to_numeric()?,
        Some(ExtractedValue::Infinite(true)) => Numeric::Infinity,
        Some(ExtractedValue::Infinite(false)) => Numeric::NegInfinity,
        Some(ExtractedValue::Julian(days, time)) => {
            Numeric::from(days + 2_451_545).add(&Numeric::from(time).div(&Numeric::from(MICROS_PER_DAY))?)?
        }
    }))
}

fn truncate_days(unit: DateUnit, days: i64) -> Option<i64> {
    let (year, month, _) = civil_from_days(days);
    Some(match unit {
        DateUnit::Day => days,
        DateUnit::Week => days - (weekday(days) + 6) % 7,
        DateUnit::Month => days_from_civil(year, month, 1),
        DateUnit::Quarter => days_from_civil(year, (month - 1) / 3 * 3 + 1, 1),
        DateUnit::Year => days_from_civil(year, 1, 1),
        DateUnit::Decade => days_from_civil(year.div_euclid(10) * 10, 1, 1),
        DateUnit::Century => {
            let first = if year > 0 { (year + 99) / 100 * 100 - 99 } else { -((99 - year) / 100) * 100 + 1 };
            days_from_civil(first, 1, 1)
        }
        DateUnit::Millennium => {
            let first =
                if year > 0 { (year + 999) / 1000 * 1000 - 999 } else { -((999 - year) / 1000) * 1000 + 1 };
            days_from_civil(first, 1, 1)
        }
        _ => return None,
    })
}

fn unit_micros(unit: DateUnit) -> Option<i64> {
    Some(match unit {
        DateUnit::Microseconds => 1,
        DateUnit::Milliseconds => 1000,
        DateUnit::Second => MICROS_PER_SECOND,
        DateUnit::Minute => 60 * MICROS_PER_SECOND,
        DateUnit::Hour => 3600 * MICROS_PER_SECOND,
        _ => return None,
    })
}

/// Parses the unit of `date_trunc`. Units that are not a length of time are reported as
/// unrecognized rather than unsupported.
fn truncation_unit(name: &str, type_name: &str) -> Result<DateUnit> {
    match parse_unit(name) {
        None
        | Some(
            DateUnit::Epoch
            | DateUnit::Dow
            | DateUnit::IsoDow
            | DateUnit::Doy
            | DateUnit::IsoYear
            | DateUnit::Julian,
        ) => Err(unknown_unit(name, type_name)),
        Some(unit) => Ok(unit),
    }
}

/// `date_trunc` of a local time.
pub(super) fn truncate(name: &str, local: i64, type_name: &str) -> Result<i64> {
    let unit = truncation_unit(name, type_name)?;
    if !is_finite(local) {
        return Ok(local);
    }
    if let Some(step) = unit_micros(unit) {
        return Ok(local.div_euclid(step) * step);
    }
    truncate_days(unit, local.div_euclid(MICROS_PER_DAY))
        .map(|days| days * MICROS_PER_DAY)
        .ok_or_else(|| unsupported_unit(name, type_name))
}

/// `date_trunc` of an instant in a zone.
pub(super) fn truncate_zoned(name: &str, instant: i64, zone: &ZoneSpec) -> Result<i64> {
    const TYPE: &str = "timestamp with time zone";
    let unit = truncation_unit(name, TYPE)?;
    if !is_finite(instant) {
        return Ok(instant);
    }
    let offset = i64::from(zone.offset_at(instant)) * MICROS_PER_SECOND;
    let local = truncate(name, instant + offset, TYPE)?;
    if unit < DateUnit::Day {
        // For units below a day, keep the input's UTC offset. This matters in the hour that repeats
        // when daylight saving time ends.
        return Ok(local - offset);
    }
    Ok(local - i64::from(zone.offset_of_local(local)) * MICROS_PER_SECOND)
}

/// `date_trunc` of an interval.
pub(super) fn truncate_interval(name: &str, span: Interval) -> Result<Interval> {
    let unit = truncation_unit(name, "interval")?;
    if !span.is_finite() {
        return truncate_interval(name, Interval::default()).map(|_| span);
    }
    let months = |n: i32| Interval { months: span.months / n * n, ..Interval::default() };
    Ok(match unit {
        DateUnit::Day => Interval { micros: 0, ..span },
        DateUnit::Month => months(1),
        DateUnit::Quarter => months(3),
        DateUnit::Year => months(12),
        DateUnit::Decade => months(120),
        DateUnit::Century => months(1200),
        DateUnit::Millennium => months(12_000),
        _ => match unit_micros(unit) {
            Some(step) => Interval { micros: span.micros / step * step, ..span },
            None if unit == DateUnit::Week => {
                return Err(
                    unsupported_unit(name, "interval").detail("Months usually have fractional weeks.")
                );
            }
            None => return Err(unsupported_unit(name, "interval")),
        },
    })
}

const NUMERIC: TypeKind = TypeKind::Numeric;

macro_rules! parts {
    ($($kind:ident $plain:ident |$c:ident, $a:ident| $body:expr;)*) => {
        pub(super) static FUNCTIONS: &[Builtin] = &[$(
            Builtin::new("date_part", &[Text, $kind], Float8, Body::Context(|$c, $a| as_float($body))).$plain(),
            Builtin::new("extract", &[Text, $kind], NUMERIC, Body::Context(|$c, $a| as_numeric($body))).$plain(),
        )*];
    };
}

impl Builtin {
    const fn immutable(self) -> Builtin {
        self
    }
}

parts! {
    Date immutable |_c, a| extract_date(text(&a[0]), date(&a[1]))?;
    Time immutable |_c, a| extract_time(text(&a[0]), time(&a[1]))?;
    TimeTz immutable |_c, a| extract_timetz(text(&a[0]), &a[1])?;
    Timestamp immutable |_c, a| extract_timestamp(text(&a[0]), timestamp(&a[1]), None)?;
    TimestampTz stable |c, a| extract_timestamp(text(&a[0]), timestamp(&a[1]), Some(&c.text.time_zone))?;
    INTERVAL immutable |_c, a| extract_interval(text(&a[0]), interval(&a[1]))?;
}
