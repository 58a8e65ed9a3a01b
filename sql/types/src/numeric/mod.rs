//! The `numeric` type: arbitrary-precision decimals with a display scale, NaN and infinities.
//!
//! Results have the same scale as in PostgreSQL's `numeric.c`. Exact operations keep all digits.
//! Division and the transcendental functions choose a scale that gives at least 16 significant
//! digits.

mod arithmetic;
mod format;
pub(crate) mod literal;
mod transcendental;

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use bigdecimal::BigDecimal;
use num_bigint::{BigInt, Sign};
use num_traits::{Signed, ToPrimitive, Zero};

use crate::batch::Decimals;
use crate::interrupt;
use crate::{Result, SqlError, SqlState};

pub use format::{parse, read_binary, write_binary, write_text};

/// Maximum number of digits after the decimal point.
pub const MAX_SCALE: i64 = 16_383;
/// Maximum number of digits before the decimal point.
pub const MAX_WHOLE_DIGITS: i64 = 131_072;
/// Maximum scale that division and the transcendental functions choose for a result.
pub(crate) const MAX_RESULT_SCALE: i64 = 1_000;

/// A numeric value.
#[derive(Clone, Debug)]
pub enum Numeric {
    /// NaN, which equals itself and sorts after all other values.
    NaN,
    Infinity,
    NegInfinity,
    /// A finite value; the scale of `BigDecimal` (never negative) is PostgreSQL's display scale.
    Finite(BigDecimal),
}

use Numeric::{Finite, Infinity, NaN, NegInfinity};

pub fn overflow() -> SqlError {
    SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "value overflows numeric format")
}

/// Returns 10^`exponent`, or 1 for a negative exponent.
pub(crate) fn pow10(exponent: i64) -> BigInt {
    match u32::try_from(exponent) {
        Ok(e) if e <= 38 => BigInt::from(10u128.pow(e)),
        Ok(e) => {
            interrupt::checkpoint();
            BigInt::from(10u8).pow(e)
        }
        Err(_) => BigInt::from(1),
    }
}

/// Returns the number of decimal digits in the magnitude of `value`, or 0 for zero.
pub(crate) fn digit_count(value: &BigInt) -> i64 {
    if value.is_zero() {
        return 0;
    }
    let bits = value.bits();
    if bits <= 64 {
        let small = value.magnitude().to_u64().expect("64 bits");
        return i64::from(small.ilog10()) + 1;
    }
    // log10(2^(bits-1)) ≤ log10(value) < log10(2^bits), so the estimate needs only a small
    // correction.
    let estimate = ((bits - 1) as f64 * std::f64::consts::LOG10_2).floor() as i64;
    let mut digits = estimate.max(1);
    while *value.magnitude() >= *pow10(digits).magnitude() {
        digits += 1;
    }
    digits
}

/// Returns `value / 10^digits`, rounded half away from zero.
pub(crate) fn drop_digits(value: &BigInt, digits: i64) -> BigInt {
    divide_rounded(value, &pow10(digits))
}

/// Divides and rounds half away from zero.
pub(crate) fn divide_rounded(dividend: &BigInt, divisor: &BigInt) -> BigInt {
    let negative = dividend.is_negative() != divisor.is_negative();
    let (quotient, rest) =
        (dividend.magnitude() / divisor.magnitude(), dividend.magnitude() % divisor.magnitude());
    let rounded = if rest * 2u8 >= *divisor.magnitude() { quotient + 1u8 } else { quotient };
    BigInt::from_biguint(
        if rounded.is_zero() {
            Sign::NoSign
        } else if negative {
            Sign::Minus
        } else {
            Sign::Plus
        },
        rounded,
    )
}

impl From<i64> for Numeric {
    fn from(value: i64) -> Numeric {
        Finite(BigDecimal::new(value.into(), 0))
    }
}

impl From<i128> for Numeric {
    fn from(value: i128) -> Numeric {
        Finite(BigDecimal::new(value.into(), 0))
    }
}

impl Numeric {
    /// Creates `digits × 10^-scale`, rounded to at most [`MAX_SCALE`] fractional digits. Fails on
    /// overflow.
    pub fn new(digits: BigInt, scale: i64) -> Result<Numeric> {
        let (digits, scale) = if scale > MAX_SCALE {
            (drop_digits(&digits, scale - MAX_SCALE), MAX_SCALE)
        } else if scale < 0 {
            (digits * pow10(-scale), 0)
        } else {
            (digits, scale)
        };
        // Cheap bound first: most values are far from the limit.
        if digits.bits() > 400_000 && digit_count(&digits) - scale > MAX_WHOLE_DIGITS {
            return Err(overflow());
        }
        Ok(Finite(BigDecimal::new(digits, scale)))
    }

    /// Applies the limits of [`Numeric::new`] to an intermediate result, which may have any number
    /// of digits.
    #[inline]
    pub fn bounded(self) -> Result<Numeric> {
        let Finite(value) = self else { return Ok(self) };
        let (digits, scale) = value.into_bigint_and_exponent();
        Numeric::new(digits, scale)
    }

    /// Creates `digits × 10^-scale`.
    pub fn from_scaled(digits: i64, scale: u32) -> Numeric {
        Finite(BigDecimal::new(digits.into(), scale.into()))
    }

    /// Like [`Numeric::from_scaled`], for 128-bit digits.
    pub fn from_scaled_wide(digits: i128, scale: u32) -> Numeric {
        Finite(BigDecimal::new(digits.into(), scale.into()))
    }

    /// Returns the unscaled digits and the scale, if both the digits and 10^scale fit in 64 bits.
    #[inline]
    pub fn to_scaled(&self) -> Option<(i64, u32)> {
        let Finite(d) = self else { return None };
        let (digits, scale) = d.as_bigint_and_scale();
        let scale = u32::try_from(scale).ok().filter(|s| *s <= Decimals::MAX_SCALE)?;
        Some((digits.to_i64()?, scale))
    }

    pub fn zero() -> Numeric {
        Numeric::from(0i64)
    }

    pub fn is_zero(&self) -> bool {
        matches!(self, Finite(d) if d.sign() == Sign::NoSign)
    }

    /// Returns -1, 0 or 1. NaN counts as positive.
    pub fn signum(&self) -> i32 {
        match self {
            NaN | Infinity => 1,
            NegInfinity => -1,
            Finite(d) => match d.sign() {
                Sign::Minus => -1,
                Sign::NoSign => 0,
                Sign::Plus => 1,
            },
        }
    }

    /// Returns the display scale, or `None` for NaN and infinities.
    pub fn scale(&self) -> Option<i64> {
        match self {
            Finite(d) => Some(d.as_bigint_and_scale().1),
            _ => None,
        }
    }

    /// Returns the approximate heap size in bytes.
    pub fn heap_size(&self) -> usize {
        match self {
            Finite(d) => (d.as_bigint_and_scale().0.bits() / 8 + 8) as usize,
            _ => 0,
        }
    }

    /// Converts a float8 with 15 significant digits, as PostgreSQL does.
    pub fn from_f64(value: f64) -> Numeric {
        Numeric::from_float(value, 14)
    }

    /// Converts a float4 with 6 significant digits, as PostgreSQL does.
    pub fn from_f32(value: f32) -> Numeric {
        Numeric::from_float(value.into(), 5)
    }

    fn from_float(value: f64, digits: usize) -> Numeric {
        if value.is_nan() {
            return NaN;
        }
        if value.is_infinite() {
            return if value > 0.0 { Infinity } else { NegInfinity };
        }
        let text = format!("{value:.digits$e}");
        let (mantissa, exponent) = text.split_once('e').expect("scientific format has an exponent");
        let exponent: i64 = exponent.parse().expect("an exponent is an integer");
        let mut digits = mantissa.replace('.', "");
        let significant_len = digits.trim_end_matches('0').len();
        let mut scale =
            significant_len.saturating_sub(usize::from(digits.starts_with('-'))) as i64 - 1 - exponent;
        digits.truncate(significant_len);
        if digits.is_empty() || digits == "-" {
            return Numeric::zero();
        }
        let mut number: BigInt = digits.parse().expect("digits of a float");
        if scale < 0 {
            number *= pow10(-scale);
            scale = 0;
        }
        Finite(BigDecimal::new(number, scale))
    }

    /// Converts to the nearest float8.
    pub fn to_f64(&self) -> f64 {
        match self {
            NaN => f64::NAN,
            Infinity => f64::INFINITY,
            NegInfinity => f64::NEG_INFINITY,
            Finite(d) => {
                let (digits, scale) = d.as_bigint_and_scale();
                if digits.bits() <= 53 && scale <= 22 {
                    // Both are exact in a float, so one division rounds correctly.
                    return digits.to_f64().expect("53 bits") / 10f64.powi(scale as i32);
                }
                format!("{digits}e-{scale}").parse().expect("a decimal number")
            }
        }
    }

    /// Rounds half away from zero to an integer. Fails if the result is out of range or the value
    /// is not finite. `name` is the target type's name for error messages.
    pub fn to_i64(&self, name: &str) -> Result<i64> {
        match self {
            NaN => {
                Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, format!("cannot convert NaN to {name}")))
            }
            Infinity | NegInfinity => Err(SqlError::new(
                SqlState::FEATURE_NOT_SUPPORTED,
                format!("cannot convert infinity to {name}"),
            )),
            Finite(d) => {
                let (digits, scale) = d.as_bigint_and_scale();
                let whole = if scale == 0 { digits.into_owned() } else { drop_digits(&digits, scale) };
                whole.to_i64().ok_or_else(|| {
                    SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, format!("{name} out of range"))
                })
            }
        }
    }

    /// Compares by value, ignoring the scale. NaN is greater than all other values.
    pub fn compare(&self, other: &Numeric) -> Ordering {
        let rank = |n: &Numeric| match n {
            NegInfinity => 0,
            Finite(_) => 1,
            Infinity => 2,
            NaN => 3,
        };
        let (Finite(a), Finite(b)) = (self, other) else { return rank(self).cmp(&rank(other)) };
        let ((x, s), (y, t)) = (a.as_bigint_and_scale(), b.as_bigint_and_scale());
        match s.cmp(&t) {
            Ordering::Equal => x.cmp(&y),
            _ if x.sign() != y.sign() => x.sign().cmp(&y.sign()),
            Ordering::Less => (x.as_ref() * pow10(t - s)).cmp(&y),
            Ordering::Greater => x.as_ref().cmp(&(y.as_ref() * pow10(s - t))),
        }
    }

    /// Feeds the value to a hasher. Equal values with different scales produce the same hash.
    pub fn hash_into<H: Hasher>(&self, state: &mut H) {
        match self {
            NaN => state.write_u8(1),
            Infinity => state.write_u8(2),
            NegInfinity => state.write_u8(3),
            Finite(d) => {
                let (mut digits, mut scale) = d.as_bigint_and_scale();
                if digits.is_zero() {
                    return state.write_u8(0);
                }
                if let Some(small) = digits.to_i64() {
                    return hash_scaled(small, scale, state);
                }
                // Strip trailing zeros by dividing by 10, 100, 10^4 and so on, then by the same
                // powers in reverse. There may be 100,000 zeros, too many to remove one at a time.
                let mut powers = vec![BigInt::from(10u8)];
                while (digits.as_ref() % &powers[powers.len() - 1]).is_zero() {
                    let power = &powers[powers.len() - 1];
                    let square = power * power;
                    digits = std::borrow::Cow::Owned(digits.as_ref() / power);
                    scale -= 1i64 << (powers.len() - 1);
                    powers.push(square);
                }
                for (n, power) in powers.iter().enumerate().rev().skip(1) {
                    if (digits.as_ref() % power).is_zero() {
                        digits = std::borrow::Cow::Owned(digits.as_ref() / power);
                        scale -= 1i64 << n;
                    }
                }
                match digits.to_i64() {
                    Some(small) => small.hash(state),
                    None => digits.hash(state),
                }
                scale.hash(state);
            }
        }
    }

    /// Converts to the decimal form used by the key encoding.
    pub fn to_decimal(&self) -> cairn_kv::encoding::Decimal {
        use cairn_kv::encoding::Decimal;
        match self {
            NaN => Decimal::NaN,
            Infinity => Decimal::Infinity { negative: false },
            NegInfinity => Decimal::Infinity { negative: true },
            Finite(d) => {
                let (number, scale) = d.as_bigint_and_scale();
                if number.is_zero() {
                    return Decimal::Finite { negative: false, exponent: 0, digits: Vec::new() };
                }
                let mut digits = match number.magnitude().to_u64() {
                    Some(mut rest) => {
                        let mut digits = vec![0; rest.ilog10() as usize + 1];
                        for digit in digits.iter_mut().rev() {
                            (rest, *digit) = (rest / 10, (rest % 10) as u8);
                        }
                        digits
                    }
                    None => number.magnitude().to_radix_be(10),
                };
                let exponent = (digits.len() as i64 - scale) as i32;
                while digits.last() == Some(&0) {
                    digits.pop();
                }
                Decimal::Finite { negative: number.is_negative(), exponent, digits }
            }
        }
    }
}

/// Hashes `digits × 10^-scale` exactly as [`Numeric::hash_into`] would.
#[inline]
pub(crate) fn hash_scaled<H: Hasher>(mut digits: i64, mut scale: i64, state: &mut H) {
    if digits == 0 {
        return state.write_u8(0);
    }
    while digits % 10 == 0 {
        digits /= 10;
        scale -= 1;
    }
    digits.hash(state);
    scale.hash(state);
}

/// Rounds to the scale of `numeric(precision, scale)`. Fails if the result exceeds the precision.
pub fn apply_typmod(value: &Numeric, precision: i32, scale: i32) -> Result<Numeric> {
    let detail =
        |limit: String| SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "numeric field overflow").detail(limit);
    let Finite(d) = value else {
        return match value {
            NaN => Ok(NaN),
            _ => Err(detail(format!(
                "A field with precision {precision}, scale {scale} cannot hold an infinite value."
            ))),
        };
    };
    let (digits, from) = d.as_bigint_and_scale();
    let to = i64::from(scale);
    let rounded = match from.cmp(&to) {
        Ordering::Equal => digits.into_owned(),
        Ordering::Less => digits.as_ref() * pow10(to - from),
        Ordering::Greater => drop_digits(&digits, from - to),
    };
    if digit_count(&rounded) > i64::from(precision) {
        let whole = precision - scale;
        let bound = if whole == 0 { "1".to_owned() } else { format!("10^{whole}") };
        return Err(detail(format!(
            "A field with precision {precision}, scale {scale} must round to an absolute value less than {bound}."
        )));
    }
    Numeric::new(rounded, to)
}
