//! The forms of numbers that SQL:2023 added: underscores between digits, and the prefixes `0x`,
//! `0o` and `0b`. The input functions try them only after the plain form has failed.

use num_bigint::BigInt;

use super::{MAX_WHOLE_DIGITS, overflow};
use crate::Result;

/// Returns the radix that `text` starts with, and the text after that prefix.
pub(crate) fn split_radix(text: &str) -> Option<(u32, &str)> {
    let radix = match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => 16,
        [b'0', b'o' | b'O', ..] => 8,
        [b'0', b'b' | b'B', ..] => 2,
        _ => return None,
    };
    Some((radix, &text[2..]))
}

/// Rewrites a signed number that has underscores or a prefix in plain decimal form, which the
/// caller must still check. Returns `None` if it has neither or misplaces one.
pub(crate) fn to_plain_decimal(text: &str) -> Result<Option<String>> {
    let (sign, unsigned) = text.split_at(usize::from(text.starts_with(['+', '-'])));
    let prefixed = split_radix(unsigned);
    let (radix, digits) = prefixed.unwrap_or((10, unsigned));
    let is_digit =
        |at: usize| digits.as_bytes().get(at).is_some_and(|byte| char::from(*byte).is_digit(radix));
    let is_separator = |at: usize| is_digit(at + 1) && at.checked_sub(1).map_or(prefixed.is_some(), is_digit);
    if !digits.match_indices('_').all(|(at, _)| is_separator(at)) {
        return Ok(None);
    }
    let plain = digits.replace('_', "");
    if prefixed.is_none() {
        return Ok((plain.len() < digits.len()).then(|| format!("{sign}{plain}")));
    }
    if plain.is_empty() || !plain.chars().all(|digit| digit.is_digit(radix)) {
        return Ok(None);
    }
    // A decimal digit holds fewer than 4 bits.
    if plain.trim_start_matches('0').len() as i64 * i64::from(radix.ilog2()) > 4 * MAX_WHOLE_DIGITS {
        return Err(overflow());
    }
    Ok(BigInt::parse_bytes(plain.as_bytes(), radix).map(|value| format!("{sign}{value}")))
}
