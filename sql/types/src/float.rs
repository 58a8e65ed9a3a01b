//! Text input and output for float4 and float8, matching PostgreSQL digit for digit.

use std::fmt::LowerExp;
use std::io::Write;
use std::str::FromStr;

use num_bigint::BigInt;

use crate::text::BLANKS;
use crate::{Result, SqlError, SqlState};

/// A small buffer on the stack, long enough for any float's digits.
struct Scratch {
    bytes: [u8; 40],
    len: usize,
}

impl Write for Scratch {
    fn write(&mut self, buf: &[u8]) -> std::io::Result<usize> {
        let n = buf.len().min(self.bytes.len() - self.len);
        self.bytes[self.len..self.len + n].copy_from_slice(&buf[..n]);
        self.len += n;
        Ok(n)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Scratch {
    fn new() -> Scratch {
        Scratch { bytes: [0; 40], len: 0 }
    }

    fn as_bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// Appends NaN, an infinity or a zero. Returns false for any other value.
fn write_special(value: f64, out: &mut Vec<u8>) -> bool {
    let text: &[u8] = if value.is_nan() {
        b"NaN"
    } else if value == f64::INFINITY {
        b"Infinity"
    } else if value == f64::NEG_INFINITY {
        b"-Infinity"
    } else if value == 0.0 {
        if value.is_sign_negative() { b"-0" } else { b"0" }
    } else {
        return false;
    };
    out.extend_from_slice(text);
    true
}

/// Appends a float8. If `extra_digits` is positive, writes the shortest text that round-trips.
/// Otherwise rounds to 15 + `extra_digits` significant digits.
pub fn write_f64(value: f64, extra_digits: i32, out: &mut Vec<u8>) {
    write_float(value, parts_f64(value), (15, 17), extra_digits, out);
}

/// Appends a float4.
pub fn write_f32(value: f32, extra_digits: i32, out: &mut Vec<u8>) {
    write_float(value, parts_f32(value), (6, 9), extra_digits, out);
}

/// Appends `value`, whose magnitude is `mantissa` × 2^`power`. Its type preserves `precision`
/// significant digits, and needs up to `max_digits` to round-trip.
fn write_float<F: Copy + PartialEq + LowerExp + FromStr + Into<f64>>(
    value: F,
    (mantissa, power): (u64, i64),
    (precision, max_digits): (i32, usize),
    extra_digits: i32,
    out: &mut Vec<u8>,
) {
    if write_special(value.into(), out) {
        return;
    }
    let mut scratch = Scratch::new();
    if extra_digits <= 0 {
        let digits = (precision - 1 + extra_digits).max(0) as usize;
        write!(scratch, "{value:.digits$e}").expect("float fits in the buffer");
        return write_formatted(scratch.as_bytes(), digits as i32 + 1, true, out);
    }
    write!(scratch, "{value:e}").expect("float fits in the buffer");
    if is_halfway(mantissa, power, scratch.as_bytes()) {
        // PostgreSQL prints more digits rather than a decimal that is halfway between two floats.
        for digits in 1..max_digits {
            let mut longer = Scratch::new();
            write!(longer, "{value:.digits$e}").expect("float fits in the buffer");
            let text = std::str::from_utf8(longer.as_bytes()).expect("ASCII");
            if text.parse::<F>().ok() == Some(value) && !is_halfway(mantissa, power, longer.as_bytes()) {
                scratch = longer;
                break;
            }
        }
    }
    write_formatted(scratch.as_bytes(), precision, false, out);
}

/// Returns true if the decimal text lies exactly halfway between the float `mantissa` × 2^`power`
/// and an adjacent float. This happens only for large values with an even mantissa.
fn is_halfway(mantissa: u64, power: i64, decimal_text: &[u8]) -> bool {
    if !(1..=110).contains(&power) || mantissa & 1 == 1 {
        return false;
    }
    let text = std::str::from_utf8(decimal_text).expect("ASCII").trim_start_matches('-');
    let (digits, exponent) = text.split_once('e').expect("scientific format has an exponent");
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let exponent: i64 = exponent.parse().expect("an exponent is an integer");
    let shift = exponent - fraction.len() as i64;
    if shift < 0 {
        return false;
    }
    let digits: BigInt = [whole, fraction].concat().parse().expect("digits of a float");
    let decimal = digits * crate::numeric::pow10(shift);
    let exact = BigInt::from(mantissa) << power as usize;
    let half = BigInt::from(1) << (power - 1) as usize;
    decimal == &exact + &half || decimal == exact - half
}

fn parts_f64(value: f64) -> (u64, i64) {
    let bits = value.abs().to_bits();
    ((bits & ((1 << 52) - 1)) | 1 << 52, (bits >> 52) as i64 - 1075)
}

fn parts_f32(value: f32) -> (u64, i64) {
    let bits = value.abs().to_bits();
    (u64::from(bits & ((1 << 23) - 1)) | 1 << 23, i64::from(bits >> 23) - 150)
}

/// Reformats `d.ddde±x`. Uses fixed notation from 1e-4 up to 10^`limit`, and otherwise scientific
/// notation with an exponent of at least 2 digits.
fn write_formatted(scientific: &[u8], limit: i32, trim: bool, out: &mut Vec<u8>) {
    let at = scientific.iter().position(|b| *b == b'e').expect("scientific format has an exponent");
    let exponent: i32 = std::str::from_utf8(&scientific[at + 1..])
        .expect("ASCII")
        .parse()
        .expect("an exponent is an integer");
    let mut mantissa = &scientific[..at];
    if let [b'-', rest @ ..] = mantissa {
        out.push(b'-');
        mantissa = rest;
    }
    let mut digits = [0u8; 40];
    let mut count = 0;
    for b in mantissa.iter().filter(|b| **b != b'.') {
        digits[count] = *b;
        count += 1;
    }
    while trim && count > 1 && digits[count - 1] == b'0' {
        count -= 1;
    }
    let digits = &digits[..count];
    if exponent < -4 || exponent >= limit {
        out.push(digits[0]);
        if count > 1 {
            out.push(b'.');
            out.extend_from_slice(&digits[1..]);
        }
        write!(out, "e{}{:02}", if exponent < 0 { '-' } else { '+' }, exponent.abs())
            .expect("writing to a Vec cannot fail");
    } else if exponent < 0 {
        out.extend_from_slice(b"0.");
        out.extend(std::iter::repeat_n(b'0', (-exponent - 1) as usize));
        out.extend_from_slice(digits);
    } else {
        let whole = exponent as usize + 1;
        if count <= whole {
            out.extend_from_slice(digits);
            out.extend(std::iter::repeat_n(b'0', whole - count));
        } else {
            out.extend_from_slice(&digits[..whole]);
            out.push(b'.');
            out.extend_from_slice(&digits[whole..]);
        }
    }
}

/// Parses the syntax that `strtod` accepts, except hexadecimal. The returned flag is true if the
/// input spells out NaN or infinity.
fn parse<F: FromStr + Copy>(input: &str, type_name: &str) -> Result<(F, bool)> {
    let text = input.trim_matches(BLANKS);
    let invalid = || {
        SqlError::new(
            SqlState::INVALID_TEXT,
            format!("invalid input syntax for type {type_name}: \"{input}\""),
        )
    };
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let is_special = unsigned.bytes().next().is_some_and(|b| b.is_ascii_alphabetic());
    if is_special && !["nan", "inf", "infinity"].iter().any(|name| unsigned.eq_ignore_ascii_case(name)) {
        return Err(invalid());
    }
    Ok((text.parse().map_err(|_| invalid())?, is_special))
}

/// Whether the digits before the exponent are all zero.
fn is_zero(text: &str) -> bool {
    !text.bytes().take_while(|b| !matches!(b, b'e' | b'E')).any(|b| matches!(b, b'1'..=b'9'))
}

fn out_of_range(input: &str, type_name: &str) -> SqlError {
    SqlError::new(
        SqlState::NUMERIC_OUT_OF_RANGE,
        format!("\"{}\" is out of range for type {type_name}", input.trim_matches(BLANKS)),
    )
}

/// Parses a float8.
pub fn parse_f64(input: &str) -> Result<f64> {
    let (value, is_special): (f64, bool) = parse(input, "double precision")?;
    if !is_special && (value.is_infinite() || (value == 0.0 && !is_zero(input))) {
        return Err(out_of_range(input, "double precision"));
    }
    Ok(value)
}

/// Parses a float4.
pub fn parse_f32(input: &str) -> Result<f32> {
    let (value, is_special): (f32, bool) = parse(input, "real")?;
    if !is_special && (value.is_infinite() || (value == 0.0 && !is_zero(input))) {
        return Err(out_of_range(input, "real"));
    }
    Ok(value)
}
