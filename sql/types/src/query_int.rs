//! The `query_int` type of the `intarray` extension: a Boolean expression over integers, such as
//! `1 & ( 2 | 3 )`. Follows the section "intarray" of the PostgreSQL manual.

use crate::boolean_query::{BooleanQuery, syntax_error};
use crate::text_type::{BinaryStrings, TextType, compare_bytes, receive_versioned, send_versioned, unfolded};
use crate::{Datum, Result};

pub(crate) const FUNCTIONS: TextType = TextType {
    input: |text, _| Ok(Datum::text(parse(text)?.to_string())),
    receive: receive_versioned,
    send: send_versioned,
    binary_strings: BinaryStrings::None,
    compare: compare_bytes,
    fold: unfolded,
};

/// Parses the text form. Fails with 42601.
pub fn parse(text: &str) -> Result<BooleanQuery<i32>> {
    BooleanQuery::parse(text, |c| c == ' ', take_integer)
}

/// As in PostgreSQL, a leading zero denotes an octal number.
fn take_integer(rest: &mut &str) -> Result<i32> {
    let text = *rest;
    let digits = text.strip_prefix('-').unwrap_or(text);
    *rest = digits.trim_start_matches(|c: char| c.is_ascii_digit());
    let radix = if digits.starts_with('0') { 8 } else { 10 };
    i32::from_str_radix(&text[..text.len() - rest.len()], radix).map_err(|_| syntax_error())
}
