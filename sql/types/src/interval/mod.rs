//! Interval arithmetic and ordering, after PostgreSQL's `timestamp.c`. Input and output are in the
//! submodules.

mod format;
mod parse;

use crate::context::IntervalStyle;
use crate::datetime::{
    self, MICROS_PER_DAY, check_timestamp, civil_from_days, days_from_civil, days_in_month,
};
use crate::{Interval, Result, SqlError, SqlState, TextContext};

pub use parse::parse;

/// Bits of the field mask in an interval typmod, with PostgreSQL's values.
pub mod field {
    #![expect(missing_docs, reason = "self-explanatory")]
    pub const MONTH: i32 = 1 << 1;
    pub const YEAR: i32 = 1 << 2;
    pub const DAY: i32 = 1 << 3;
    pub const HOUR: i32 = 1 << 10;
    pub const MINUTE: i32 = 1 << 11;
    pub const SECOND: i32 = 1 << 12;
    /// No field restriction.
    pub const ALL: i32 = 0x7fff;
}

/// Appends the text form, in the session's style.
pub fn write(interval: &Interval, context: &TextContext, out: &mut Vec<u8>) {
    match context.interval_style {
        _ if !interval.is_finite() => {
            out.extend_from_slice(if interval.months > 0 { "infinity" } else { "-infinity" }.as_bytes());
        }
        IntervalStyle::Postgres => format::write_text(interval, out),
        IntervalStyle::Verbose => format::write_verbose(interval, out),
        IntervalStyle::Iso => format::write_iso(interval, out),
        IntervalStyle::Sql => format::write_sql(interval, out),
    }
}

fn out_of_range() -> SqlError {
    SqlError::new(SqlState::DATETIME_OVERFLOW, "interval out of range")
}

impl Interval {
    /// Returns `infinity` or `-infinity`, in which every field has its greatest or its least value.
    pub const fn infinite(is_positive: bool) -> Interval {
        match is_positive {
            true => Interval { months: i32::MAX, days: i32::MAX, micros: i64::MAX },
            false => Interval { months: i32::MIN, days: i32::MIN, micros: i64::MIN },
        }
    }

    pub fn is_finite(&self) -> bool {
        *self != Interval::infinite(self.months > 0)
    }

    /// Fails if arithmetic on finite intervals has reached the representation of an infinite one.
    fn check_finite(self) -> Result<Interval> {
        if self.is_finite() { Ok(self) } else { Err(out_of_range()) }
    }

    /// Returns the length in microseconds by which intervals are compared. A month counts as 30
    /// days and a day as 24 hours.
    pub fn span(&self) -> i128 {
        (i128::from(self.months) * 30 + i128::from(self.days)) * i128::from(MICROS_PER_DAY)
            + i128::from(self.micros)
    }

    pub fn negate(self) -> Result<Interval> {
        if !self.is_finite() {
            return Ok(Interval::infinite(self.months < 0));
        }
        let fields = (self.months.checked_neg(), self.days.checked_neg(), self.micros.checked_neg());
        let (Some(months), Some(days), Some(micros)) = fields else { return Err(out_of_range()) };
        Interval { months, days, micros }.check_finite()
    }

    pub fn plus(self, other: Interval) -> Result<Interval> {
        match (self.is_finite(), other.is_finite()) {
            (true, true) => {}
            (false, false) if self != other => return Err(out_of_range()),
            (false, _) => return Ok(self),
            (true, false) => return Ok(other),
        }
        let fields = (
            self.months.checked_add(other.months),
            self.days.checked_add(other.days),
            self.micros.checked_add(other.micros),
        );
        let (Some(months), Some(days), Some(micros)) = fields else { return Err(out_of_range()) };
        Interval { months, days, micros }.check_finite()
    }

    pub fn minus(self, other: Interval) -> Result<Interval> {
        if !self.is_finite() || !other.is_finite() {
            return self.plus(if other.is_finite() { other } else { other.negate()? });
        }
        let fields = (
            self.months.checked_sub(other.months),
            self.days.checked_sub(other.days),
            self.micros.checked_sub(other.micros),
        );
        let (Some(months), Some(days), Some(micros)) = fields else { return Err(out_of_range()) };
        Interval { months, days, micros }.check_finite()
    }

    /// Multiplies by `factor`. Fractional months and days carry into the smaller units.
    pub fn multiply(self, factor: f64) -> Result<Interval> {
        self.scale(|v| v * factor)
    }

    fn scale(self, scaled: impl Fn(f64) -> f64) -> Result<Interval> {
        if !self.is_finite() || scaled(1.0).is_infinite() && scaled(0.0).is_nan() {
            // Floating-point arithmetic has the same rules for infinite operands.
            let sign = self.span().signum() as f64;
            let result = scaled(if self.is_finite() { sign } else { sign * f64::INFINITY });
            return if result.is_nan() { Err(out_of_range()) } else { Ok(Interval::infinite(result > 0.0)) };
        }
        let whole = |v: f64| -> Result<i32> {
            if v.is_nan() || v > f64::from(i32::MAX) || v < f64::from(i32::MIN) {
                return Err(out_of_range());
            }
            Ok(v as i32)
        };
        let exact_months = scaled(f64::from(self.months));
        let months = whole(exact_months)?;
        let exact_days = scaled(f64::from(self.days));
        let mut days = whole(exact_days)?;
        // Convert fractional months to days and fractional days to seconds, at microsecond
        // precision.
        let month_days = (exact_months - f64::from(months)) * 30.0;
        let month_days = round_micro(month_days);
        let mut seconds =
            round_micro((exact_days - f64::from(days) + (month_days - month_days.trunc())) * 86_400.0);
        if seconds.abs() >= 86_400.0 {
            days = days.checked_add((seconds / 86_400.0) as i32).ok_or_else(out_of_range)?;
            seconds %= 86_400.0;
        }
        days = days.checked_add(month_days as i32).ok_or_else(out_of_range)?;
        let micros = (scaled(self.micros as f64) + seconds * 1e6).round_ties_even();
        if micros.is_nan() || micros >= i64::MAX as f64 || micros < i64::MIN as f64 {
            return Err(out_of_range());
        }
        Interval { months, days, micros: micros as i64 }.check_finite()
    }

    /// Divides by a nonzero `divisor`.
    pub fn divide(self, divisor: f64) -> Result<Interval> {
        self.scale(|v| v / divisor)
    }

    /// Implements `justify_hours` (`hours`), `justify_days` (`days`) and `justify_interval` (both):
    /// carries 24-hour periods into days and 30-day periods into months.
    pub fn justify(self, hours: bool, days: bool) -> Result<Interval> {
        if !self.is_finite() {
            return Ok(self);
        }
        let mut i = self;
        // Carry the days first if adding the hours to them could overflow.
        if hours && days && i64::from(i.days.signum()) == i.micros.signum() {
            i.months = i.months.checked_add(i.days / 30).ok_or_else(out_of_range)?;
            i.days %= 30;
        }
        if hours {
            let carry = i.micros / MICROS_PER_DAY;
            i.micros %= MICROS_PER_DAY;
            i.days = i32::try_from(i64::from(i.days) + carry).map_err(|_| out_of_range())?;
        }
        if days {
            i.months = i.months.checked_add(i.days / 30).ok_or_else(out_of_range)?;
            i.days %= 30;
            // Give the days the same sign as the months. If hours are justified too and there are
            // no days, the sign of the time decides.
            let rest = if i.days != 0 || !hours { i64::from(i.days) } else { i.micros };
            if i.months > 0 && rest < 0 {
                i.days += 30;
                i.months -= 1;
            } else if i.months < 0 && rest > 0 {
                i.days -= 30;
                i.months += 1;
            }
        }
        if hours && i.days > 0 && i.micros < 0 {
            i.micros += MICROS_PER_DAY;
            i.days -= 1;
        } else if hours && i.days < 0 && i.micros > 0 {
            i.micros -= MICROS_PER_DAY;
            i.days += 1;
        }
        Ok(i)
    }
}

fn round_micro(v: f64) -> f64 {
    (v * 1e6).round_ties_even() / 1e6
}

/// Adds an interval to a local timestamp. Adding months clamps the day to the end of the resulting
/// month. Either operand may be infinite.
pub fn add_to_timestamp(local: i64, interval: Interval) -> Result<i64> {
    let is_infinite = local == i64::MAX || local == i64::MIN;
    match interval.is_finite() {
        true if is_infinite => return Ok(local),
        true => {}
        false if is_infinite && local != interval.micros => return Err(datetime::timestamp_out_of_range()),
        false => return Ok(interval.micros),
    }
    let shifted = add_months_days(local, interval)?;
    check_timestamp(i128::from(shifted) + i128::from(interval.micros))
}

/// Adds only the months and days of an interval, keeping the local time of day. For timestamptz,
/// the caller converts the result to UTC and then adds the time part.
pub fn add_months_days(local: i64, interval: Interval) -> Result<i64> {
    let mut days = local.div_euclid(MICROS_PER_DAY);
    let time = local.rem_euclid(MICROS_PER_DAY);
    if interval.months != 0 {
        let (year, month, day) = civil_from_days(days);
        let months = i64::from(year) * 12 + i64::from(month) - 1 + i64::from(interval.months);
        let year = i32::try_from(months.div_euclid(12)).map_err(|_| datetime::timestamp_out_of_range())?;
        let month = months.rem_euclid(12) as u32 + 1;
        days = days_from_civil(year, month, day.min(days_in_month(year, month)));
    }
    days += i64::from(interval.days);
    check_timestamp(i128::from(days) * i128::from(MICROS_PER_DAY) + i128::from(time))
}

/// Computes `age(a, b)`: the calendar difference in years, months, days and time.
pub fn age(a: i64, b: i64) -> Interval {
    let (negative, later, earlier) = if a >= b { (false, a, b) } else { (true, b, a) };
    let (y1, m1, d1) = civil_from_days(later.div_euclid(MICROS_PER_DAY));
    let (y2, m2, d2) = civil_from_days(earlier.div_euclid(MICROS_PER_DAY));
    let mut micros = later.rem_euclid(MICROS_PER_DAY) - earlier.rem_euclid(MICROS_PER_DAY);
    let mut days = i64::from(d1) - i64::from(d2);
    let mut months = (i64::from(y1) - i64::from(y2)) * 12 + i64::from(m1) - i64::from(m2);
    if micros < 0 {
        micros += MICROS_PER_DAY;
        days -= 1;
    }
    if days < 0 {
        // Borrow the days of the earlier date's month.
        days += i64::from(days_in_month(y2, m2));
        months -= 1;
    }
    let sign = if negative { -1 } else { 1 };
    Interval { months: (months * sign) as i32, days: (days * sign) as i32, micros: micros * sign }
}
