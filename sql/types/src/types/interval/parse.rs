//! Input of intervals: with units (`1 day 02:00`), as SQL has them (`1-2 3 4:5:6`), and ISO 8601 (`P1DT2H`).

use super::super::datetime::{Failure, Look, MICROS_PER_DAY, MICROS_PER_SECOND, Piece, cut};
use super::{Interval, field, out_of_range};
use crate::interrupt;
use crate::types::context::{IntervalStyle, TextContext};
use crate::{Result, SqlError, SqlState};

type Parsed<T> = std::result::Result<T, Failure>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    /// So many years.
    Years(i32),
}

/// Longer words are known by so many letters.
const SIGNIFICANT: usize = 10;

impl Unit {
    fn named(word: &str) -> Option<Unit> {
        Some(match &word[..word.len().min(SIGNIFICANT)] {
            "us" | "usec" | "usecs" | "usecond" | "useconds" | "microsecon" => Unit::Microsecond,
            "ms" | "msec" | "msecs" | "mseconds" | "millisecon" => Unit::Millisecond,
            "s" | "sec" | "secs" | "second" | "seconds" => Unit::Second,
            "m" | "min" | "mins" | "minute" | "minutes" => Unit::Minute,
            "h" | "hr" | "hrs" | "hour" | "hours" => Unit::Hour,
            "d" | "day" | "days" => Unit::Day,
            "w" | "week" | "weeks" => Unit::Week,
            "mon" | "mons" | "month" | "months" => Unit::Month,
            "y" | "yr" | "yrs" | "year" | "years" => Unit::Years(1),
            "dec" | "decs" | "decade" | "decades" => Unit::Years(10),
            "c" | "cent" | "century" | "centuries" => Unit::Years(100),
            "mil" | "mils" | "millennia" | "millennium" => Unit::Years(1000),
            _ => return None,
        })
    }

    /// What the last number of an interval is, by the fields that its type has.
    fn of_range(range: i32) -> Unit {
        if range == field::ALL {
            return Unit::Second;
        }
        let units = [
            (field::SECOND, Unit::Second),
            (field::MINUTE, Unit::Minute),
            (field::HOUR, Unit::Hour),
            (field::DAY, Unit::Day),
            (field::MONTH, Unit::Month),
            (field::YEAR, Unit::Years(1)),
        ];
        units.into_iter().find(|(field, _)| range & field != 0).map_or(Unit::Second, |(_, unit)| unit)
    }

    /// The bits of the fields that a number of this unit fills: none may come twice.
    fn bits(self, has_fraction: bool) -> u32 {
        match self {
            Unit::Microsecond => 1,
            Unit::Millisecond => 2,
            Unit::Second => {
                if has_fraction {
                    7
                } else {
                    4
                }
            }
            Unit::Minute => 8,
            Unit::Hour => 16,
            Unit::Day => 32,
            Unit::Week => 64,
            Unit::Month => 128,
            Unit::Years(1) => 256,
            Unit::Years(10) => 512,
            Unit::Years(100) => 1024,
            Unit::Years(_) => 2048,
        }
    }
}

/// Hours, minutes and seconds with all that is smaller.
const CLOCK: u32 = 7 | 8 | 16;

/// What the fields add up to.
#[derive(Default)]
struct Sum {
    years: i32,
    months: i32,
    days: i32,
    micros: i64,
}

fn add<T>(sum: Option<T>) -> Parsed<T> {
    sum.ok_or(Failure::Field)
}

impl Sum {
    fn micros(&mut self, count: i64) -> Parsed<()> {
        self.micros = add(self.micros.checked_add(count))?;
        Ok(())
    }

    /// A fraction of so many microseconds, rounded.
    fn part(&mut self, fraction: f64, micros: i64) -> Parsed<()> {
        let exact = fraction * micros as f64;
        let whole = exact as i64;
        let rest = exact - whole as f64;
        self.micros(whole + i64::from(rest > 0.5) - i64::from(rest < -0.5))
    }

    fn days(&mut self, count: i64, times: i32) -> Parsed<()> {
        let days = i32::try_from(count).ok().and_then(|count| count.checked_mul(times));
        self.days = add(days.and_then(|days| self.days.checked_add(days)))?;
        Ok(())
    }

    fn part_of_days(&mut self, fraction: f64, days: i32) -> Parsed<()> {
        let exact = fraction * f64::from(days);
        self.days(exact as i64, 1)?;
        self.part(exact - exact.trunc(), MICROS_PER_DAY)
    }

    /// Adds `whole` and `fraction`, which have the same sign.
    fn add(&mut self, whole: i64, fraction: f64, unit: Unit) -> Parsed<()> {
        let micros = match unit {
            Unit::Microsecond => 1,
            Unit::Millisecond => 1000,
            Unit::Second => MICROS_PER_SECOND,
            Unit::Minute => 60 * MICROS_PER_SECOND,
            Unit::Hour => 3600 * MICROS_PER_SECOND,
            Unit::Day => {
                self.days(whole, 1)?;
                return self.part(fraction, MICROS_PER_DAY);
            }
            Unit::Week => {
                self.days(whole, 7)?;
                return self.part_of_days(fraction, 7);
            }
            Unit::Month => {
                let months = i32::try_from(whole).ok().and_then(|whole| self.months.checked_add(whole));
                self.months = add(months)?;
                return self.part_of_days(fraction, 30);
            }
            Unit::Years(n) => {
                let years = i32::try_from(whole).ok().and_then(|whole| whole.checked_mul(n));
                self.years = add(years.and_then(|years| self.years.checked_add(years)))?;
                let months = (fraction * f64::from(n) * 12.0).round_ties_even() as i32;
                self.months = add(self.months.checked_add(months))?;
                return Ok(());
            }
        };
        self.micros(add(whole.checked_mul(micros))?)?;
        self.part(fraction, micros)
    }

    fn negate(&mut self) -> Parsed<()> {
        self.years = add(self.years.checked_neg())?;
        self.months = add(self.months.checked_neg())?;
        self.days = add(self.days.checked_neg())?;
        self.micros = add(self.micros.checked_neg())?;
        Ok(())
    }

    fn interval(&self) -> Option<Interval> {
        let months = self.years.checked_mul(12)?.checked_add(self.months)?;
        Some(Interval { months, days: self.days, micros: self.micros })
    }
}

/// Parses an interval. `range`: the fields that its type has, which say what a number without unit is.
pub fn parse(input: &str, range: i32, context: &TextContext) -> Result<Interval> {
    let sum = match cut(input).and_then(|pieces| with_units(&pieces, range, context)) {
        Err(Failure::Syntax) => iso(input),
        found => found,
    };
    let sum = sum.map_err(|failure| match failure {
        Failure::Field => SqlError::new(
            SqlState::INTERVAL_FIELD_OVERFLOW,
            format!("interval field value out of range: \"{input}\""),
        ),
        other => other.error("interval", input),
    })?;
    sum.interval().ok_or_else(out_of_range)
}

/// Goes from the end to the beginning, since units stand behind their numbers.
fn with_units(pieces: &[Piece], range: i32, context: &TextContext) -> Parsed<Sum> {
    let is_signed = |piece: &Piece| piece.text.starts_with(['+', '-']);
    // In SQL's style one sign at the beginning counts for all, unless there are others.
    let all_negative = context.interval_style == IntervalStyle::Sql
        && pieces.first().is_some_and(|first| first.text.starts_with('-'))
        && !pieces.iter().skip(1).any(is_signed);
    let mut sum = Sum::default();
    let mut seen = 0;
    let mut unit = None;
    let mut is_ago = false;
    for piece in pieces.iter().rev() {
        let text = piece.text.as_str();
        let found = match piece.look {
            Look::Time => {
                let micros = clock(text, range)?;
                sum.micros(if all_negative { -micros } else { micros })?;
                unit = Some(Unit::Day);
                CLOCK
            }
            Look::Offset if text.contains(':') => {
                let micros = clock(&text[1..], range)?;
                sum.micros(if text.starts_with('-') { -micros } else { micros })?;
                unit = Some(Unit::Day);
                CLOCK
            }
            Look::Offset | Look::Date | Look::Number => {
                let (whole, fraction, is_months) = number(text)?;
                let this =
                    if is_months { Unit::Month } else { unit.unwrap_or_else(|| Unit::of_range(range)) };
                let sign = if all_negative && whole >= 0 && fraction >= 0.0 { -1 } else { 1 };
                sum.add(whole * sign, fraction * sign as f64, this)?;
                // What stands before hours without a unit are days.
                unit = Some(if this == Unit::Hour { Unit::Day } else { this });
                this.bits(fraction != 0.0)
            }
            Look::Word if text == "ago" => {
                is_ago = true;
                0
            }
            Look::Word | Look::Signed => {
                unit = Some(Unit::named(text).ok_or(Failure::Syntax)?);
                0
            }
        };
        if seen & found != 0 {
            return Err(Failure::Syntax);
        }
        seen |= found;
    }
    if seen == 0 {
        return Err(Failure::Syntax);
    }
    if is_ago {
        sum.negate()?;
    }
    Ok(sum)
}

/// A whole number with a fraction of the same sign, or years and months (`1-2`) as months.
fn number(text: &str) -> Parsed<(i64, f64, bool)> {
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = text.split_at(text.len() - unsigned.len() + digits);
    let whole: i64 = match digits {
        0 if rest.starts_with('.') => 0,
        0 => return Err(Failure::Syntax),
        _ => whole.parse().map_err(|_| Failure::Field)?,
    };
    if let Some(months) = rest.strip_prefix('-') {
        if months.is_empty() || !months.bytes().all(|b| b.is_ascii_digit()) {
            return Err(Failure::Syntax);
        }
        let months: i64 = months.parse().ok().filter(|months| *months < 12).ok_or(Failure::Field)?;
        let all =
            whole.checked_mul(12).and_then(|all| all.checked_add(if is_negative { -months } else { months }));
        return Ok((add(all)?, 0.0, true));
    }
    let fraction = match rest.strip_prefix('.') {
        None if rest.is_empty() => 0.0,
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => {
            format!("0.{digits}0").parse::<f64>().map_err(|_| Failure::Syntax)?
        }
        _ => return Err(Failure::Syntax),
    };
    Ok((whole, if is_negative { -fraction } else { fraction }, false))
}

/// `HH:MM[:SS[.f]]`; `MM:SS` where the type has just these, or where the second part has a fraction.
fn clock(text: &str, range: i32) -> Parsed<i64> {
    let (whole, fraction) =
        text.split_once('.').map_or((text, None), |(whole, digits)| (whole, Some(digits)));
    let integer = |text: &str| {
        if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
            return Err(Failure::Syntax);
        }
        text.parse::<i64>().map_err(|_| Failure::Field)
    };
    let parts = whole.split(':').map(integer).collect::<Parsed<Vec<i64>>>()?;
    let fraction = match fraction {
        Some(digits) if !digits.bytes().all(|b| b.is_ascii_digit()) => return Err(Failure::Syntax),
        Some(digits) => {
            let value: f64 = format!("0.{digits}0").parse().map_err(|_| Failure::Syntax)?;
            Some((value * 1e6).round_ties_even() as i64)
        }
        None => None,
    };
    let (hours, minutes, seconds) = match parts[..] {
        [minutes, seconds] if fraction.is_some() || range == field::MINUTE | field::SECOND => {
            (0, minutes, seconds)
        }
        [hours, minutes] => (hours, minutes, 0),
        [hours, minutes, seconds] => (hours, minutes, seconds),
        _ => return Err(Failure::Syntax),
    };
    if minutes > 59 || seconds > 60 {
        return Err(Failure::Field);
    }
    let rest = (minutes * 60 + seconds) * MICROS_PER_SECOND + fraction.unwrap_or(0);
    add(hours.checked_mul(3600 * MICROS_PER_SECOND).and_then(|hours| hours.checked_add(rest)))
}

/// The largest number that ISO's forms take.
const MOST: f64 = 1e15;

/// Takes a number from the front: its whole part, its fraction, and how many digits it began with.
fn take(rest: &mut &str) -> Parsed<(i64, f64, usize)> {
    let bytes = rest.as_bytes();
    let digits = |from: usize| from + bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
    let start = usize::from(matches!(bytes.first(), Some(b'-')));
    let mut end = digits(start);
    let width = end - start;
    if bytes.get(end) == Some(&b'.') {
        end = digits(end + 1);
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits(end + 1 + sign);
        if exponent > end + 1 + sign {
            end = exponent;
        }
    }
    let value: f64 = rest[..end].parse().map_err(|_| Failure::Syntax)?;
    if value.abs() > MOST {
        return Err(Failure::Field);
    }
    *rest = &rest[end..];
    Ok((value.trunc() as i64, value - value.trunc(), width))
}

/// ISO 8601's forms: `P1Y2M3DT4H5M6S`, `P0001-02-03T04:05:06`, `P00010203T040506`.
fn iso(input: &str) -> Parsed<Sum> {
    let mut rest = input.strip_prefix('P').filter(|rest| !rest.is_empty()).ok_or(Failure::Syntax)?;
    let mut sum = Sum::default();
    let (mut in_time, mut is_first) = (false, true);
    while !rest.is_empty() {
        interrupt::checkpoint();
        if let Some(time) = rest.strip_prefix('T') {
            (in_time, is_first, rest) = (true, true, time);
            continue;
        }
        let (whole, fraction, width) = take(&mut rest)?;
        let unit = match (rest.as_bytes().first(), in_time) {
            (Some(b'Y'), false) => Unit::Years(1),
            (Some(b'M'), false) => Unit::Month,
            (Some(b'W'), false) => Unit::Week,
            (Some(b'D'), false) => Unit::Day,
            (Some(b'H'), true) => Unit::Hour,
            (Some(b'M'), true) => Unit::Minute,
            (Some(b'S'), true) => Unit::Second,
            (None | Some(b'T'), false) if width == 8 && is_first => {
                sum.add(whole / 10_000, 0.0, Unit::Years(1))?;
                sum.add(whole / 100 % 100, 0.0, Unit::Month)?;
                sum.add(whole % 100, fraction, Unit::Day)?;
                continue;
            }
            (None, true) if width == 6 && is_first => {
                sum.add(whole / 10_000, 0.0, Unit::Hour)?;
                sum.add(whole / 100 % 100, 0.0, Unit::Minute)?;
                sum.add(whole % 100, fraction, Unit::Second)?;
                continue;
            }
            (None | Some(b'T' | b'-'), false) if is_first => {
                separated(
                    &mut sum,
                    (whole, fraction),
                    &mut rest,
                    '-',
                    [Unit::Years(1), Unit::Month, Unit::Day],
                )?;
                continue;
            }
            (None | Some(b':'), true) if is_first => {
                separated(
                    &mut sum,
                    (whole, fraction),
                    &mut rest,
                    ':',
                    [Unit::Hour, Unit::Minute, Unit::Second],
                )?;
                return if rest.is_empty() { Ok(sum) } else { Err(Failure::Syntax) };
            }
            _ => return Err(Failure::Syntax),
        };
        sum.add(whole, fraction, unit)?;
        rest = &rest[1..];
        is_first = false;
    }
    Ok(sum)
}

/// Numbers with a sign between them, the first of which has been taken.
fn separated(
    sum: &mut Sum,
    first: (i64, f64),
    rest: &mut &str,
    separator: char,
    units: [Unit; 3],
) -> Parsed<()> {
    sum.add(first.0, first.1, units[0])?;
    for unit in &units[1..] {
        let Some(behind) = rest.strip_prefix(separator) else { break };
        *rest = behind;
        let (whole, fraction, _) = take(rest)?;
        sum.add(whole, fraction, *unit)?;
    }
    if rest.is_empty() || rest.starts_with('T') { Ok(()) } else { Err(Failure::Syntax) }
}
