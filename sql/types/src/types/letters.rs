//! Upper and lower case: Unicode's, one character for one, as PostgreSQL has them under C.UTF-8.

use crate::interrupt::Interruptible;

/// A character in lower case.
pub fn lower(c: char) -> char {
    // Where Unicode has several (İ is i with a dot above it), the first is the letter.
    c.to_lowercase().next().unwrap_or(c)
}

/// A character in upper case.
pub fn upper(c: char) -> char {
    let mut mapped = c.to_uppercase();
    match (mapped.next(), mapped.next()) {
        (Some(one), None) => one,
        // Several for one: none (ß), or a Greek letter with its iota, which stands a little further on.
        _ => (8..=9).filter_map(|n| char::from_u32(c as u32 + n)).find(|u| lower(*u) == c).unwrap_or(c),
    }
}

/// A text in lower case.
pub fn to_lower(s: &str) -> String {
    if s.is_ascii() { s.to_ascii_lowercase() } else { s.chars().interruptible().map(lower).collect() }
}

/// A text in upper case.
pub fn to_upper(s: &str) -> String {
    if s.is_ascii() { s.to_ascii_uppercase() } else { s.chars().interruptible().map(upper).collect() }
}

/// Upper case at the start of each word of letters and digits, lower case in it.
pub fn capitalized(s: &str) -> String {
    let mut in_word = false;
    let turn = |c: char| {
        let turned = if in_word { lower(c) } else { upper(c) };
        in_word = c.is_alphanumeric();
        turned
    };
    s.chars().interruptible().map(turn).collect()
}
