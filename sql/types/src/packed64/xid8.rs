//! The `xid8` type: a 64-bit transaction ID. `xid` and `cid` share its input syntax.

use crate::text::{BLANKS, invalid_syntax};
use crate::{Result, SqlError, SqlState, TypeKind};

pub(super) fn write(xid: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(xid.to_string().as_bytes());
}

/// Parses a value of `kind` like C's `strtoul`, which accepts `0xff`, `010` and `-1`. The result of
/// a 32-bit type is in the low bits.
pub(crate) fn parse(input: &str, kind: TypeKind) -> Result<u64> {
    let text = input.trim_matches(BLANKS);
    let (is_negative, digits) = match text.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let (digits, radix) = match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        Some(digits) => (digits, 16),
        None if digits.starts_with('0') => (digits, 8),
        None => (digits, 10),
    };
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(radix)) {
        return Err(invalid_syntax(kind.name(), input));
    }
    let max = match (kind, is_negative) {
        (TypeKind::Xid8, _) => u64::MAX,
        (_, true) => 1 << 31,
        (_, false) => u32::MAX.into(),
    };
    let value = u64::from_str_radix(digits, radix).ok().filter(|value| *value <= max).ok_or_else(|| {
        let message = format!("value \"{input}\" is out of range for type {}", kind.name());
        SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message)
    })?;
    Ok(if is_negative { value.wrapping_neg() } else { value })
}
