//! Text and binary I/O of `numeric`.

use num_bigint::{BigInt, Sign};
use num_traits::{Signed, Zero};

use super::super::text::BLANKS;
use super::Numeric::{self, Finite, Infinity, NaN, NegInfinity};
use super::literal::to_plain_decimal;
use super::{MAX_SCALE, MAX_WHOLE_DIGITS, overflow, pow10};
use crate::{Result, SqlError, SqlState};

const SIGN_NEGATIVE: u16 = 0x4000;
const SIGN_NAN: u16 = 0xc000;
const SIGN_INFINITY: u16 = 0xd000;
const SIGN_NEG_INFINITY: u16 = 0xf000;

/// Parses the text form. Returns `None` for invalid syntax, and an error on overflow.
pub fn parse(input: &str) -> Result<Option<Numeric>> {
    if let Some((digits, scale)) = parse_short(input.as_bytes()) {
        return Ok(Some(Numeric::from_scaled(digits, scale)));
    }
    let text = input.trim_matches(BLANKS);
    match parse_plain(text)? {
        None => to_plain_decimal(text)?.map_or(Ok(None), |plain| parse_plain(&plain)),
        value => Ok(value),
    }
}

/// Parses the most common form in one pass: an optional minus sign and at most 18 digits, possibly
/// with a decimal point among them. Returns the unscaled digits and the scale.
fn parse_short(text: &[u8]) -> Option<(i64, u32)> {
    let (sign, unsigned) = text.strip_prefix(b"-").map_or((1, text), |rest| (-1, rest));
    if unsigned.len() > 18 || !unsigned.last()?.is_ascii_digit() {
        return None;
    }
    let (mut digits, mut scale) = (0, None);
    for (position, byte) in unsigned.iter().enumerate() {
        match byte {
            b'0'..=b'9' => digits = digits * 10 + i64::from(byte - b'0'),
            b'.' if scale.is_none() => scale = Some((unsigned.len() - position - 1) as u32),
            _ => return None,
        }
    }
    Some((sign * digits, scale.unwrap_or(0)))
}

fn parse_plain(text: &str) -> Result<Option<Numeric>> {
    let (negative, unsigned) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if unsigned.bytes().next().is_some_and(|b| b.is_ascii_alphabetic()) {
        return Ok(if text.eq_ignore_ascii_case("nan") {
            Some(NaN)
        } else if unsigned.eq_ignore_ascii_case("infinity") || unsigned.eq_ignore_ascii_case("inf") {
            Some(if negative { NegInfinity } else { Infinity })
        } else {
            None
        });
    }
    let (mantissa, exponent) = match unsigned.find(['e', 'E']) {
        Some(at) => (&unsigned[..at], Some(&unsigned[at + 1..])),
        None => (unsigned, None),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    if whole.len() + fraction.len() == 0 || !digits(whole) || !digits(fraction) {
        return Ok(None);
    }
    let exponent: i64 = match exponent {
        None => 0,
        Some(e) => {
            let unsigned = e.strip_prefix(['+', '-']).unwrap_or(e);
            if unsigned.is_empty() || !digits(unsigned) {
                return Ok(None);
            }
            match e.parse::<i64>() {
                Ok(e) if e.unsigned_abs() < i32::MAX as u64 / 2 => e,
                _ => return Err(overflow()),
            }
        }
    };
    let scale = fraction.len() as i64 - exponent;
    if whole.len() + fraction.len() <= 18 {
        let mut small = 0i64;
        for b in whole.bytes().chain(fraction.bytes()) {
            small = small * 10 + i64::from(b - b'0');
        }
        return finish(BigInt::from(if negative { -small } else { small }), scale).map(Some);
    }
    let joined = [whole, fraction].concat();
    let mut significant = joined.trim_start_matches('0');
    if !significant.is_empty() && significant.len() as i64 - scale > MAX_WHOLE_DIGITS {
        return Err(overflow());
    }
    // Parsing is quadratic in the number of digits. Skip the digits beyond the maximum scale,
    // except the one needed for rounding.
    let excess = (scale - MAX_SCALE - 1).max(0);
    significant = &significant[..significant.len().saturating_sub(excess as usize)];
    let number = BigInt::parse_bytes(significant.as_bytes(), 10).unwrap_or_default();
    finish(if negative { -number } else { number }, scale - excess).map(Some)
}

fn finish(digits: BigInt, scale: i64) -> Result<Numeric> {
    if digits.is_zero() {
        return Numeric::new(digits, scale.clamp(0, MAX_SCALE));
    }
    if scale < -MAX_WHOLE_DIGITS {
        return Err(overflow());
    }
    if scale > MAX_SCALE + super::digit_count(&digits) {
        return Numeric::new(BigInt::from(0), MAX_SCALE);
    }
    Numeric::new(digits, scale)
}

/// Appends the text form.
pub fn write_text(value: &Numeric, out: &mut Vec<u8>) {
    let d = match value {
        NaN => return out.extend_from_slice(b"NaN"),
        Infinity => return out.extend_from_slice(b"Infinity"),
        NegInfinity => return out.extend_from_slice(b"-Infinity"),
        Finite(d) => d,
    };
    let (digits, scale) = d.as_bigint_and_scale();
    if digits.sign() == Sign::Minus {
        out.push(b'-');
    }
    let mut buffer = [0u8; 20];
    let long;
    let digit_text: &[u8] = match u64::try_from(digits.magnitude()) {
        Ok(mut small) => {
            let mut at = buffer.len();
            loop {
                at -= 1;
                buffer[at] = b'0' + (small % 10) as u8;
                small /= 10;
                if small == 0 {
                    break;
                }
            }
            &buffer[at..]
        }
        Err(_) => {
            long = digits.magnitude().to_str_radix(10);
            long.as_bytes()
        }
    };
    let scale = scale as usize;
    if scale == 0 {
        out.extend_from_slice(digit_text);
    } else if digit_text.len() > scale {
        let (whole, fraction) = digit_text.split_at(digit_text.len() - scale);
        out.extend_from_slice(whole);
        out.push(b'.');
        out.extend_from_slice(fraction);
    } else {
        out.extend_from_slice(b"0.");
        out.extend(std::iter::repeat_n(b'0', scale - digit_text.len()));
        out.extend_from_slice(digit_text);
    }
}

/// Appends the binary form: base-10,000 digits.
pub fn write_binary(value: &Numeric, out: &mut Vec<u8>) {
    let mut header = |digits: u16, weight: i16, sign: u16, scale: u16| {
        for field in [digits, weight as u16, sign, scale] {
            out.extend_from_slice(&field.to_be_bytes());
        }
    };
    let d = match value {
        NaN => return header(0, 0, SIGN_NAN, 0),
        Infinity => return header(0, 0, SIGN_INFINITY, 0),
        NegInfinity => return header(0, 0, SIGN_NEG_INFINITY, 0),
        Finite(d) => d,
    };
    let (number, scale) = d.as_bigint_and_scale();
    // Align the point to a boundary of four digits.
    let fraction_groups = (scale as usize).div_ceil(4);
    let aligned = number.as_ref() * pow10(fraction_groups as i64 * 4 - scale);
    let mut groups: Vec<u16> = Vec::new();
    let decimal = aligned.magnitude().to_radix_be(10);
    if !aligned.is_zero() {
        let lead = decimal.len() % 4;
        let value = |d: &[u8]| d.iter().fold(0u16, |n, digit| n * 10 + u16::from(*digit));
        if lead > 0 {
            groups.push(value(&decimal[..lead]));
        }
        groups.extend(decimal[lead..].chunks(4).map(value));
    }
    let weight = groups.len() as i64 - fraction_groups as i64 - 1;
    while groups.last() == Some(&0) {
        groups.pop();
    }
    let sign = if number.is_negative() { SIGN_NEGATIVE } else { 0 };
    header(groups.len() as u16, if groups.is_empty() { 0 } else { weight as i16 }, sign, scale as u16);
    for group in groups {
        out.extend_from_slice(&group.to_be_bytes());
    }
}

/// Parses the binary form.
pub fn read_binary(input: &[u8]) -> Result<Numeric> {
    let invalid = |what: &str| {
        SqlError::new(SqlState::INVALID_BINARY, format!("invalid {what} in external \"numeric\" value"))
    };
    let field = |i: usize| input.get(i * 2..i * 2 + 2).map(|b| u16::from_be_bytes([b[0], b[1]]));
    let short = || SqlError::new(SqlState::PROTOCOL_VIOLATION, "insufficient data left in message");
    let (Some(count), Some(weight), Some(sign), Some(scale)) = (field(0), field(1), field(2), field(3))
    else {
        return Err(short());
    };
    if input.len() < 8 + usize::from(count) * 2 {
        return Err(short());
    }
    if input.len() > 8 + usize::from(count) * 2 {
        return Err(SqlError::new(SqlState::INVALID_BINARY, "incorrect binary data format"));
    }
    match sign {
        0 | SIGN_NEGATIVE => {}
        SIGN_NAN => return Ok(NaN),
        SIGN_INFINITY => return Ok(Infinity),
        SIGN_NEG_INFINITY => return Ok(NegInfinity),
        _ => return Err(invalid("sign")),
    }
    if i64::from(scale) > MAX_SCALE {
        return Err(invalid("scale"));
    }
    let mut decimal = Vec::with_capacity(usize::from(count) * 4);
    for i in 0..usize::from(count) {
        let group = field(4 + i).expect("length was checked");
        if group >= 10_000 {
            return Err(invalid("digit"));
        }
        for unit in [1000, 100, 10, 1] {
            decimal.push((group / unit % 10) as u8);
        }
    }
    let number = if decimal.is_empty() {
        BigInt::from(0)
    } else {
        let sign = if sign == SIGN_NEGATIVE { Sign::Minus } else { Sign::Plus };
        BigInt::from_radix_be(sign, &decimal, 10).expect("digits are 0 to 9")
    };
    // value = number × 10000^(weight + 1 - count)
    let from = -4 * (i64::from(weight as i16) + 1 - i64::from(count));
    let to = i64::from(scale);
    if from > to {
        // Digits beyond the scale are truncated, as in PostgreSQL.
        let cut = number / pow10(from - to);
        return Numeric::new(cut, to);
    }
    Numeric::new(number * pow10(to - from), to)
}
