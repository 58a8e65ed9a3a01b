//! The `xid8` type: a 64-bit transaction ID. `xid` and `cid` share its input syntax.

use crate::text::BLANKS;

pub(super) fn write(xid: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(xid.to_string().as_bytes());
}

/// Parses a transaction ID like C's `strtoul`: accepts `0xff`, `010` and `-1`, and ignores any text
/// after the digits.
pub(crate) fn parse(input: &str) -> u64 {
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
