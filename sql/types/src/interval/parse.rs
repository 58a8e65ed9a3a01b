//! Interval input in PostgreSQL format (`1 day 02:00`), SQL standard format (`1-2 3 4:5:6`) and ISO
//! 8601 format (`P1DT2H`). Follows PostgreSQL's `DecodeInterval` and `DecodeISO8601Interval`.

use super::super::datetime::{
    DateTimeError, DateToken, DateTokenKind, MICROS_PER_DAY, MICROS_PER_SECOND, tokenize,
};
use super::{Interval, field, out_of_range};
use crate::context::{IntervalStyle, TextContext};
use crate::{Result, SqlError, SqlState, interrupt};

type ParseResult<T> = std::result::Result<T, DateTimeError>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum IntervalUnit {
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    /// A multiple of a year: year, decade, century or millennium.
    Years(i32),
}

/// Only this many characters of a unit name are compared.
const MAX_KEYWORD_LEN: usize = 10;

impl IntervalUnit {
    fn from_name(word: &str) -> Option<IntervalUnit> {
        Some(match &word[..word.len().min(MAX_KEYWORD_LEN)] {
            "us" | "usec" | "usecs" | "usecond" | "useconds" | "microsecon" => IntervalUnit::Microsecond,
            "ms" | "msec" | "msecs" | "mseconds" | "millisecon" => IntervalUnit::Millisecond,
            "s" | "sec" | "secs" | "second" | "seconds" => IntervalUnit::Second,
            "m" | "min" | "mins" | "minute" | "minutes" => IntervalUnit::Minute,
            "h" | "hr" | "hrs" | "hour" | "hours" => IntervalUnit::Hour,
            "d" | "day" | "days" => IntervalUnit::Day,
            "w" | "week" | "weeks" => IntervalUnit::Week,
            "mon" | "mons" | "month" | "months" => IntervalUnit::Month,
            "y" | "yr" | "yrs" | "year" | "years" => IntervalUnit::Years(1),
            "dec" | "decs" | "decade" | "decades" => IntervalUnit::Years(10),
            "c" | "cent" | "century" | "centuries" => IntervalUnit::Years(100),
            "mil" | "mils" | "millennia" | "millennium" => IntervalUnit::Years(1000),
            _ => return None,
        })
    }

    /// Returns the unit of a trailing number without a unit: the smallest field in the typmod's
    /// field mask.
    fn default_for_fields(range: i32) -> IntervalUnit {
        if range == field::ALL {
            return IntervalUnit::Second;
        }
        let units = [
            (field::SECOND, IntervalUnit::Second),
            (field::MINUTE, IntervalUnit::Minute),
            (field::HOUR, IntervalUnit::Hour),
            (field::DAY, IntervalUnit::Day),
            (field::MONTH, IntervalUnit::Month),
            (field::YEAR, IntervalUnit::Years(1)),
        ];
        units.into_iter().find(|(field, _)| range & field != 0).map_or(IntervalUnit::Second, |(_, unit)| unit)
    }

    /// Returns the mask of the fields that a number in this unit sets. No field may be set twice.
    fn field_mask(self, has_fraction: bool) -> u32 {
        match self {
            IntervalUnit::Microsecond => 1,
            IntervalUnit::Millisecond => 2,
            IntervalUnit::Second => {
                if has_fraction {
                    7
                } else {
                    4
                }
            }
            IntervalUnit::Minute => 8,
            IntervalUnit::Hour => 16,
            IntervalUnit::Day => 32,
            IntervalUnit::Week => 64,
            IntervalUnit::Month => 128,
            IntervalUnit::Years(1) => 256,
            IntervalUnit::Years(10) => 512,
            IntervalUnit::Years(100) => 1024,
            IntervalUnit::Years(_) => 2048,
        }
    }
}

/// Field mask of `HH:MM:SS.f`: hours and all smaller units.
const TIME_MASK: u32 = 7 | 8 | 16;

/// Accumulates the parsed fields with overflow checks.
#[derive(Default)]
struct IntervalBuilder {
    years: i32,
    months: i32,
    days: i32,
    micros: i64,
}

fn or_overflow<T>(sum: Option<T>) -> ParseResult<T> {
    sum.ok_or(DateTimeError::FieldOverflow)
}

impl IntervalBuilder {
    fn add_micros(&mut self, count: i64) -> ParseResult<()> {
        self.micros = or_overflow(self.micros.checked_add(count))?;
        Ok(())
    }

    /// Adds `fraction` of a unit that is `micros` microseconds long, rounded to a microsecond.
    fn add_fractional_micros(&mut self, fraction: f64, micros: i64) -> ParseResult<()> {
        let exact = fraction * micros as f64;
        let whole = exact as i64;
        let rest = exact - whole as f64;
        self.add_micros(whole + i64::from(rest > 0.5) - i64::from(rest < -0.5))
    }

    fn add_days(&mut self, count: i64, times: i32) -> ParseResult<()> {
        let days = i32::try_from(count).ok().and_then(|count| count.checked_mul(times));
        self.days = or_overflow(days.and_then(|days| self.days.checked_add(days)))?;
        Ok(())
    }

    fn add_fractional_days(&mut self, fraction: f64, days: i32) -> ParseResult<()> {
        let exact = fraction * f64::from(days);
        self.add_days(exact as i64, 1)?;
        self.add_fractional_micros(exact - exact.trunc(), MICROS_PER_DAY)
    }

    /// Adds `whole` and `fraction`, which have the same sign.
    fn add(&mut self, whole: i64, fraction: f64, unit: IntervalUnit) -> ParseResult<()> {
        let micros = match unit {
            IntervalUnit::Microsecond => 1,
            IntervalUnit::Millisecond => 1000,
            IntervalUnit::Second => MICROS_PER_SECOND,
            IntervalUnit::Minute => 60 * MICROS_PER_SECOND,
            IntervalUnit::Hour => 3600 * MICROS_PER_SECOND,
            IntervalUnit::Day => {
                self.add_days(whole, 1)?;
                return self.add_fractional_micros(fraction, MICROS_PER_DAY);
            }
            IntervalUnit::Week => {
                self.add_days(whole, 7)?;
                return self.add_fractional_days(fraction, 7);
            }
            IntervalUnit::Month => {
                let months = i32::try_from(whole).ok().and_then(|whole| self.months.checked_add(whole));
                self.months = or_overflow(months)?;
                return self.add_fractional_days(fraction, 30);
            }
            IntervalUnit::Years(n) => {
                let years = i32::try_from(whole).ok().and_then(|whole| whole.checked_mul(n));
                self.years = or_overflow(years.and_then(|years| self.years.checked_add(years)))?;
                let months = (fraction * f64::from(n) * 12.0).round_ties_even() as i32;
                self.months = or_overflow(self.months.checked_add(months))?;
                return Ok(());
            }
        };
        self.add_micros(or_overflow(whole.checked_mul(micros))?)?;
        self.add_fractional_micros(fraction, micros)
    }

    fn negate(&mut self) -> ParseResult<()> {
        self.years = or_overflow(self.years.checked_neg())?;
        self.months = or_overflow(self.months.checked_neg())?;
        self.days = or_overflow(self.days.checked_neg())?;
        self.micros = or_overflow(self.micros.checked_neg())?;
        Ok(())
    }

    fn build(&self) -> Option<Interval> {
        let months = self.years.checked_mul(12)?.checked_add(self.months)?;
        Some(Interval { months, days: self.days, micros: self.micros })
    }
}

/// Parses an interval. `range` is the field mask of the typmod, which determines the unit of a bare
/// number.
pub fn parse(input: &str, range: i32, context: &TextContext) -> Result<Interval> {
    let word = input.trim();
    if word.strip_prefix(['+', '-']).unwrap_or(word).eq_ignore_ascii_case("infinity") {
        return Ok(Interval::infinite(!word.starts_with('-')));
    }
    let sum = match tokenize(input).and_then(|tokens| decode_interval(&tokens, range, context)) {
        Err(DateTimeError::Syntax) => decode_iso8601(input),
        found => found,
    };
    let sum = sum.map_err(|error| match error {
        DateTimeError::FieldOverflow => SqlError::new(
            SqlState::INTERVAL_FIELD_OVERFLOW,
            format!("interval field value out of range: \"{input}\""),
        ),
        other => other.into_sql_error("interval", input),
    })?;
    sum.build().ok_or_else(out_of_range)
}

/// Decodes the PostgreSQL and SQL standard formats. Reads the tokens in reverse, because a unit
/// follows its number.
fn decode_interval(tokens: &[DateToken], range: i32, context: &TextContext) -> ParseResult<IntervalBuilder> {
    let is_signed = |token: &DateToken| token.text.starts_with(['+', '-']);
    // In the SQL standard style, a leading minus sign applies to all fields unless another field
    // has a sign.
    let all_negative = context.interval_style == IntervalStyle::Sql
        && tokens.first().is_some_and(|first| first.text.starts_with('-'))
        && !tokens.iter().skip(1).any(is_signed);
    let mut sum = IntervalBuilder::default();
    let mut seen = 0;
    let mut unit = None;
    let (mut is_ago, mut lacks_number) = (false, false);
    for token in tokens.iter().rev() {
        let text = token.text.as_str();
        let is_unit = matches!(token.kind, DateTokenKind::Word | DateTokenKind::SignedWord) && text != "ago";
        if std::mem::replace(&mut lacks_number, is_unit) && is_unit {
            return Err(DateTimeError::Syntax);
        }
        let found = match token.kind {
            DateTokenKind::Time => {
                let micros = parse_time(text, range)?;
                sum.add_micros(if all_negative { -micros } else { micros })?;
                unit = Some(IntervalUnit::Day);
                TIME_MASK
            }
            DateTokenKind::Offset if text.contains(':') => {
                let micros = parse_time(&text[1..], range)?;
                sum.add_micros(if text.starts_with('-') { -micros } else { micros })?;
                unit = Some(IntervalUnit::Day);
                TIME_MASK
            }
            DateTokenKind::Offset | DateTokenKind::Date | DateTokenKind::Number => {
                let (whole, fraction, is_months) = parse_number(text)?;
                let current_unit = if is_months {
                    IntervalUnit::Month
                } else {
                    unit.unwrap_or_else(|| IntervalUnit::default_for_fields(range))
                };
                let sign = if all_negative && whole >= 0 && fraction >= 0.0 { -1 } else { 1 };
                sum.add(whole * sign, fraction * sign as f64, current_unit)?;
                // A bare number before the hours is a number of days.
                unit =
                    Some(if current_unit == IntervalUnit::Hour { IntervalUnit::Day } else { current_unit });
                current_unit.field_mask(fraction != 0.0)
            }
            DateTokenKind::Word if text == "ago" => {
                if !tokens.last().is_some_and(|last| std::ptr::eq(last, token)) {
                    return Err(DateTimeError::Syntax);
                }
                is_ago = true;
                0
            }
            DateTokenKind::Word | DateTokenKind::SignedWord => {
                unit = Some(IntervalUnit::from_name(text).ok_or(DateTimeError::Syntax)?);
                0
            }
        };
        if seen & found != 0 {
            return Err(DateTimeError::Syntax);
        }
        seen |= found;
    }
    if seen == 0 || lacks_number {
        return Err(DateTimeError::Syntax);
    }
    if is_ago {
        sum.negate()?;
    }
    Ok(sum)
}

/// Parses a number into its integer part and a fraction with the same sign. The year-month form
/// `1-2` is returned as months, with the flag set.
fn parse_number(text: &str) -> ParseResult<(i64, f64, bool)> {
    let is_negative = text.starts_with('-');
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    let (whole, rest) = text.split_at(text.len() - unsigned.len() + digits);
    let whole: i64 = match digits {
        0 if rest.starts_with('.') => 0,
        0 => return Err(DateTimeError::Syntax),
        _ => whole.parse().map_err(|_| DateTimeError::FieldOverflow)?,
    };
    if let Some(months) = rest.strip_prefix('-') {
        if months.is_empty() || !months.bytes().all(|b| b.is_ascii_digit()) {
            return Err(DateTimeError::Syntax);
        }
        let months: i64 =
            months.parse().ok().filter(|months| *months < 12).ok_or(DateTimeError::FieldOverflow)?;
        let all =
            whole.checked_mul(12).and_then(|all| all.checked_add(if is_negative { -months } else { months }));
        return Ok((or_overflow(all)?, 0.0, true));
    }
    let fraction = match rest.strip_prefix('.') {
        None if rest.is_empty() => 0.0,
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => {
            format!("0.{digits}0").parse::<f64>().map_err(|_| DateTimeError::Syntax)?
        }
        _ => return Err(DateTimeError::Syntax),
    };
    Ok((whole, if is_negative { -fraction } else { fraction }, false))
}

/// Parses `HH:MM[:SS[.f]]` into microseconds. Two fields mean `MM:SS` if the type is MINUTE TO
/// SECOND or the second field has a fraction.
fn parse_time(text: &str, range: i32) -> ParseResult<i64> {
    let (whole, fraction) =
        text.split_once('.').map_or((text, None), |(whole, digits)| (whole, Some(digits)));
    let integer = |text: &str| {
        if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
            return Err(DateTimeError::Syntax);
        }
        text.parse::<i64>().map_err(|_| DateTimeError::FieldOverflow)
    };
    let parts = whole.split(':').map(integer).collect::<ParseResult<Vec<i64>>>()?;
    let fraction = match fraction {
        Some(digits) if !digits.bytes().all(|b| b.is_ascii_digit()) => return Err(DateTimeError::Syntax),
        Some(digits) => {
            let value: f64 = format!("0.{digits}0").parse().map_err(|_| DateTimeError::Syntax)?;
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
        _ => return Err(DateTimeError::Syntax),
    };
    if minutes > 59 || seconds > 60 {
        return Err(DateTimeError::FieldOverflow);
    }
    let rest = (minutes * 60 + seconds) * MICROS_PER_SECOND + fraction.unwrap_or(0);
    or_overflow(hours.checked_mul(3600 * MICROS_PER_SECOND).and_then(|hours| hours.checked_add(rest)))
}

/// Largest magnitude of a number in the ISO 8601 formats.
const MAX_ISO_NUMBER: f64 = 1e15;

/// Consumes a number. Returns its integer part, its fraction and the number of leading digits.
fn take_iso_number(rest: &mut &str) -> ParseResult<(i64, f64, usize)> {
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
    let value: f64 = rest[..end].parse().map_err(|_| DateTimeError::Syntax)?;
    if value.abs() > MAX_ISO_NUMBER {
        return Err(DateTimeError::FieldOverflow);
    }
    *rest = &rest[end..];
    Ok((value.trunc() as i64, value - value.trunc(), width))
}

/// Decodes the ISO 8601 formats: `P1Y2M3DT4H5M6S`, `P0001-02-03T04:05:06` and `P00010203T040506`.
fn decode_iso8601(input: &str) -> ParseResult<IntervalBuilder> {
    let mut rest = input.strip_prefix('P').filter(|rest| !rest.is_empty()).ok_or(DateTimeError::Syntax)?;
    let mut sum = IntervalBuilder::default();
    let (mut in_time, mut is_first) = (false, true);
    while !rest.is_empty() {
        interrupt::checkpoint();
        if let Some(time) = rest.strip_prefix('T') {
            (in_time, is_first, rest) = (true, true, time);
            continue;
        }
        let (whole, fraction, width) = take_iso_number(&mut rest)?;
        let unit = match (rest.as_bytes().first(), in_time) {
            (Some(b'Y'), false) => IntervalUnit::Years(1),
            (Some(b'M'), false) => IntervalUnit::Month,
            (Some(b'W'), false) => IntervalUnit::Week,
            (Some(b'D'), false) => IntervalUnit::Day,
            (Some(b'H'), true) => IntervalUnit::Hour,
            (Some(b'M'), true) => IntervalUnit::Minute,
            (Some(b'S'), true) => IntervalUnit::Second,
            (None | Some(b'T'), false) if width == 8 && is_first => {
                sum.add(whole / 10_000, 0.0, IntervalUnit::Years(1))?;
                sum.add(whole / 100 % 100, 0.0, IntervalUnit::Month)?;
                sum.add(whole % 100, fraction, IntervalUnit::Day)?;
                continue;
            }
            (None, true) if width == 6 && is_first => {
                sum.add(whole / 10_000, 0.0, IntervalUnit::Hour)?;
                sum.add(whole / 100 % 100, 0.0, IntervalUnit::Minute)?;
                sum.add(whole % 100, fraction, IntervalUnit::Second)?;
                continue;
            }
            (None | Some(b'T' | b'-'), false) if is_first => {
                decode_separated(
                    &mut sum,
                    (whole, fraction),
                    &mut rest,
                    '-',
                    [IntervalUnit::Years(1), IntervalUnit::Month, IntervalUnit::Day],
                )?;
                continue;
            }
            (None | Some(b':'), true) if is_first => {
                decode_separated(
                    &mut sum,
                    (whole, fraction),
                    &mut rest,
                    ':',
                    [IntervalUnit::Hour, IntervalUnit::Minute, IntervalUnit::Second],
                )?;
                return if rest.is_empty() { Ok(sum) } else { Err(DateTimeError::Syntax) };
            }
            _ => return Err(DateTimeError::Syntax),
        };
        sum.add(whole, fraction, unit)?;
        rest = &rest[1..];
        is_first = false;
    }
    Ok(sum)
}

/// Decodes up to three numbers separated by `separator`. The caller has already consumed the first.
fn decode_separated(
    sum: &mut IntervalBuilder,
    first: (i64, f64),
    rest: &mut &str,
    separator: char,
    units: [IntervalUnit; 3],
) -> ParseResult<()> {
    sum.add(first.0, first.1, units[0])?;
    for unit in &units[1..] {
        let Some(tail) = rest.strip_prefix(separator) else { break };
        *rest = tail;
        let (whole, fraction, _) = take_iso_number(rest)?;
        sum.add(whole, fraction, *unit)?;
    }
    if rest.is_empty() || rest.starts_with('T') { Ok(()) } else { Err(DateTimeError::Syntax) }
}
