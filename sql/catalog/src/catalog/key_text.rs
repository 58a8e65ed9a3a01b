//! Index and partition key columns as SQL text.

use super::{IndexColumn, TableDesc};
use crate::types::keyword::quote_identifier;

/// A part of an index's key in messages: a column's name, a call, or anything else in parentheses. `pretty`: as psql shows it.
pub fn part_of_key(table: &TableDesc, part: &IndexColumn, pretty: bool) -> String {
    let Some(expression) = part.expression() else {
        return part.column().map_or_else(String::new, |at| quote_identifier(&table.columns[at].name));
    };
    let text = expression.shown(table);
    let text = match pretty {
        true => pretty_text(&text),
        false => text,
    };
    if is_call(&text) { text } else { format!("({text})") }
}

/// Whether a text is the call of a function and nothing else.
fn is_call(text: &str) -> bool {
    let Some(open) = text.find('(').filter(|open| *open > 0) else { return false };
    let is_name = text[..open].bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'"' | b'.'));
    is_name && strip_parentheses(&text[open..]).is_some()
}

/// An expression as psql shows it.
fn pretty_text(text: &str) -> String {
    pretty_casts(strip_parentheses(text).unwrap_or(text))
}

/// `(a)::text` as `a::text`.
fn pretty_casts(text: &str) -> String {
    let mut pretty = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(open) = rest.find('(') {
        let (before, inner) = (&rest[..open], &rest[open + 1..]);
        pretty.push_str(before);
        let word = inner.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '"')).unwrap_or(0);
        let is_call = before.ends_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '"'));
        match inner[word..].strip_prefix(")::").filter(|_| word > 0 && !is_call) {
            Some(behind) => {
                pretty.extend([&inner[..word], "::"]);
                rest = behind;
            }
            None => {
                pretty.push('(');
                rest = inner;
            }
        }
    }
    pretty + rest
}

/// What stands between parentheses that belong together and enclose all.
fn strip_parentheses(text: &str) -> Option<&str> {
    let inner = text.strip_prefix('(')?.strip_suffix(')')?;
    let (mut depth, mut quote) = (0_i32, None);
    for byte in inner.bytes() {
        match (quote, byte) {
            (Some(open), _) if open == byte => quote = None,
            (Some(_), _) => {}
            (None, b'\'' | b'"') => quote = Some(byte),
            (None, b'(') => depth += 1,
            (None, b')') => depth -= 1,
            _ => {}
        }
        if depth < 0 {
            return None;
        }
    }
    Some(inner)
}
