//! Types that fit in 64 bits but have their own text format: `money`, `pg_lsn`, `xid8`, `macaddr8`
//! and `tid`.
//!
//! Their values are held as `Datum::Int8`. The unsigned types have their top bit flipped, so that
//! signed comparison gives the type's sort order.

use crate::text::{BLANKS, invalid_syntax, write_i64};
use crate::{Result, SqlError, SqlState, TypeKind, builtin, interrupt};

const SIGN_BIT: u64 = 1 << 63;

/// Converts an unsigned value to its order-preserving `Datum::Int8` representation.
pub fn from_unsigned(value: u64) -> i64 {
    (value ^ SIGN_BIT) as i64
}

/// The inverse of [`from_unsigned`].
pub fn to_unsigned(value: i64) -> u64 {
    value as u64 ^ SIGN_BIT
}

/// Appends the text form.
pub fn write(value: i64, kind: TypeKind, out: &mut Vec<u8>) {
    let unsigned = to_unsigned(value);
    match kind {
        builtin::Money => write_money(value, out),
        builtin::PgLsn => {
            out.extend_from_slice(format!("{:X}/{:X}", unsigned >> 32, unsigned as u32).as_bytes())
        }
        builtin::Xid8 => out.extend_from_slice(unsigned.to_string().as_bytes()),
        builtin::MacAddr8 => {
            let parts = unsigned.to_be_bytes().map(|byte| format!("{byte:02x}"));
            out.extend_from_slice(parts.join(":").as_bytes());
        }
        builtin::Tid => {
            out.extend_from_slice(format!("({},{})", unsigned >> 16, unsigned as u16).as_bytes());
        }
        _ => write_i64(value, out),
    }
}

/// Parses the text form.
pub fn parse(input: &str, kind: TypeKind) -> Result<i64> {
    let unsigned = match kind {
        builtin::Money => return parse_money(input),
        builtin::PgLsn => parse_lsn(input),
        builtin::Xid8 => return Ok(from_unsigned(parse_xid(input))),
        builtin::MacAddr8 => parse_macaddr8(input).map(u64::from_be_bytes),
        _ => parse_tid(input),
    };
    unsigned.map(from_unsigned).ok_or_else(|| invalid_syntax(kind.name(), input))
}

/// Appends the binary form: 6 bytes for `tid`, and 8 bytes for the other types.
pub fn write_binary(value: i64, kind: TypeKind, out: &mut Vec<u8>) {
    let unsigned = to_unsigned(value);
    match kind {
        builtin::Money => out.extend_from_slice(&value.to_be_bytes()),
        builtin::Tid => out.extend_from_slice(&unsigned.to_be_bytes()[2..]),
        _ => out.extend_from_slice(&unsigned.to_be_bytes()),
    }
}

/// Parses the binary form. Returns `None` if it has the wrong length.
pub fn read_binary(input: &[u8], kind: TypeKind) -> Option<i64> {
    let length = if kind == builtin::Tid { 6 } else { 8 };
    if input.len() != length {
        return None;
    }
    let value = input.iter().fold(0, |value, byte| value << 8 | u64::from(*byte));
    Some(if kind == builtin::Money { value as i64 } else { from_unsigned(value) })
}

/// Appends an amount in the format of the C locale: `$1,234.56`.
fn write_money(cents: i64, out: &mut Vec<u8>) {
    if cents < 0 {
        out.push(b'-');
    }
    let cents = cents.unsigned_abs();
    let whole = (cents / 100).to_string();
    out.push(b'$');
    for (i, digit) in whole.bytes().enumerate() {
        if i > 0 && (whole.len() - i).is_multiple_of(3) {
            out.push(b',');
        }
        out.push(digit);
    }
    out.extend_from_slice(format!(".{:02}", cents % 100).as_bytes());
}

/// Parses a plain number or the output of [`write_money`]. Parentheses denote a negative amount.
fn parse_money(input: &str) -> Result<i64> {
    let out_of_range = || {
        let message = format!("value \"{input}\" is out of range for type money");
        SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
    };
    let skip = |text: &'_ str| text.len() - text.trim_start_matches(BLANKS).len();
    let mut at = skip(input);
    let mut take = |sign: &[char]| {
        let found = input[at..].strip_prefix(sign).map(|rest| input.len() - rest.len());
        at = found.unwrap_or(at);
        at += skip(&input[at..]);
        found.is_some()
    };
    take(&['$']);
    let mut is_negative = take(&['-', '(']);
    if !is_negative {
        take(&['+']);
    }
    take(&['$']);
    let bytes = input.as_bytes();
    // Accumulate as a negative number, because the minimum value has no positive counterpart.
    let mut cents = 0i64;
    let mut decimals = None;
    let put = |cents: i64, digit: i64| cents.checked_mul(10).and_then(|c| c.checked_sub(digit));
    while let Some(byte) = bytes.get(at) {
        match byte {
            b'0'..=b'9' if decimals != Some(2) => {
                cents = put(cents, i64::from(byte - b'0')).ok_or_else(out_of_range)?;
                decimals = decimals.map(|count| count + 1);
            }
            b'.' if decimals.is_none() => decimals = Some(0),
            b',' => {}
            _ => break,
        }
        at += 1;
    }
    if bytes.get(at).is_some_and(|digit| (b'5'..=b'9').contains(digit)) {
        cents = cents.checked_sub(1).ok_or_else(out_of_range)?;
    }
    for _ in decimals.unwrap_or(0)..2 {
        cents = put(cents, 0).ok_or_else(out_of_range)?;
    }
    let rest = input[at..].trim_start_matches(|c: char| c.is_ascii_digit());
    for c in rest.chars() {
        match c {
            '-' => is_negative = true,
            ')' | '+' | '$' => {}
            c if BLANKS.contains(&c) => {}
            _ => return Err(invalid_syntax("money", input)),
        }
    }
    if is_negative { Ok(cents) } else { cents.checked_neg().ok_or_else(out_of_range) }
}

fn parse_lsn(input: &str) -> Option<u64> {
    let (high, low) = input.split_once('/')?;
    let part = |text: &str| {
        let fits = (1..=8).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_hexdigit());
        fits.then(|| u64::from_str_radix(text, 16).ok()).flatten()
    };
    Some(part(high)? << 32 | part(low)?)
}

/// Parses a transaction ID like C's `strtoul`: accepts `0xff`, `010` and `-1`, and ignores any text
/// after the digits.
pub fn parse_xid(input: &str) -> u64 {
    let text = input.trim_start_matches(BLANKS);
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (digits, radix) = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(digits) => (digits, 16),
        None if digits.starts_with('0') => (digits, 8),
        None => (digits, 10),
    };
    let value = digits
        .chars()
        .map_while(|c| c.to_digit(radix))
        .fold(0u64, |value, digit| value.saturating_mul(radix.into()).saturating_add(digit.into()));
    if is_negative { value.wrapping_neg() } else { value }
}

/// Parses 8 pairs of hex digits, optionally with one consistent separator. A 6-byte address is
/// extended by inserting `ff:fe` in the middle.
fn parse_macaddr8(input: &str) -> Option<[u8; 8]> {
    let text = input.trim_matches(BLANKS);
    let mut bytes = Vec::with_capacity(8);
    let mut separator = None;
    let mut rest = text.as_bytes();
    while !rest.is_empty() {
        interrupt::checkpoint();
        let [high, low, after @ ..] = rest else { return None };
        let digit = |byte: &u8| char::from(*byte).to_digit(16);
        bytes.push((digit(high)? << 4 | digit(low)?) as u8);
        rest = after;
        if let [sign @ (b':' | b'-' | b'.'), after @ ..] = rest {
            if *separator.get_or_insert(*sign) != *sign || after.is_empty() {
                return None;
            }
            rest = after;
        }
    }
    if let [a, b, c, d, e, f] = bytes[..] {
        return Some([a, b, c, 0xff, 0xfe, d, e, f]);
    }
    bytes.try_into().ok()
}

fn parse_tid(input: &str) -> Option<u64> {
    let (block, offset) = input.trim_matches(BLANKS).strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    let block = block.parse::<i64>().ok().filter(|block| (-0x8000_0000..=0xffff_ffff).contains(block))?;
    Some(u64::from(block as u32) << 16 | u64::from(offset.parse::<u16>().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_and_binary_forms_round_trip() {
        let cases = [
            (builtin::Money, "-$92,233,720,368,547,758.08"),
            (builtin::Money, "$0.05"),
            (builtin::PgLsn, "FFFFFFFF/FFFFFFFF"),
            (builtin::PgLsn, "0/16AE7F8"),
            (builtin::Xid8, "18446744073709551615"),
            (builtin::MacAddr8, "08:00:2b:ff:fe:01:02:03"),
            (builtin::Tid, "(4294967295,65535)"),
        ];
        for (kind, text) in cases {
            let value = parse(text, kind).unwrap();
            let (mut output, mut binary) = (Vec::new(), Vec::new());
            write(value, kind, &mut output);
            write_binary(value, kind, &mut binary);
            assert_eq!(String::from_utf8(output).unwrap(), text);
            assert_eq!(read_binary(&binary, kind), Some(value));
        }
    }
}
