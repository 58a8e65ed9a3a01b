//! The `money` type: a signed number of cents.

use crate::text::{BLANKS, invalid_syntax};
use crate::{Result, SqlError, SqlState};

/// Appends an amount in the format of the C locale: `$1,234.56`.
pub(super) fn write(cents: i64, out: &mut Vec<u8>) {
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

/// Parses a plain number or the output of [`write()`]. Parentheses denote a negative amount.
pub(super) fn parse(input: &str) -> Result<i64> {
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
