//! Simple (one-to-one) Unicode case mapping, matching PostgreSQL under the C.UTF-8 locale.

use crate::interrupt::Interruptible;

#[inline]
pub fn lower(c: char) -> char {
    if c.is_ascii() {
        return c.to_ascii_lowercase();
    }
    // If the full mapping has several characters (İ becomes i and a combining dot), the first one
    // is the letter.
    c.to_lowercase().next().unwrap_or(c)
}

pub fn upper(c: char) -> char {
    let mut mapped = c.to_uppercase();
    match (mapped.next(), mapped.next()) {
        (Some(one), None) => one,
        // The full mapping has several characters. Either there is no simple mapping (ß), or this
        // is a Greek letter with iota subscript, whose simple mapping is 8 or 9 code points higher.
        _ => (8..=9).filter_map(|n| char::from_u32(c as u32 + n)).find(|u| lower(*u) == c).unwrap_or(c),
    }
}

pub fn to_lower(s: &str) -> String {
    if s.is_ascii() { s.to_ascii_lowercase() } else { s.chars().interruptible().map(lower).collect() }
}

pub fn to_upper(s: &str) -> String {
    if s.is_ascii() { s.to_ascii_uppercase() } else { s.chars().interruptible().map(upper).collect() }
}

/// Converts the first character of each alphanumeric word to upper case and the rest to lower case.
pub fn initcap(s: &str) -> String {
    let mut in_word = false;
    let convert = |c: char| {
        let converted = if in_word { lower(c) } else { upper(c) };
        in_word = c.is_alphanumeric();
        converted
    };
    s.chars().interruptible().map(convert).collect()
}
