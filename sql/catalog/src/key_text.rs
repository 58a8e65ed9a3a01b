//! Index and partition key columns as SQL text.

use cairn_sql_types::keyword::quote_identifier;

use crate::{IndexColumn, TableDesc};

/// Formats a key column for messages: a column name, a function call, or any other expression in
/// parentheses.
pub fn format_key_column(table: &TableDesc, part: &IndexColumn, pretty: bool) -> String {
    let Some(expression) = part.expression() else {
        return part
            .column()
            .map_or_else(String::new, |position| quote_identifier(&table.columns[position].name));
    };
    let text = expression.deparse(table);
    let text = match pretty {
        true => pretty_text(&text),
        false => text,
    };
    if is_call(&text) { text } else { format!("({text})") }
}

/// Returns whether `text` is exactly one function call.
fn is_call(text: &str) -> bool {
    let Some(open) = text.find('(').filter(|open| *open > 0) else { return false };
    let is_name = text[..open].bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'"' | b'.'));
    is_name && strip_parentheses(&text[open..]).is_some()
}

/// Removes the outer parentheses and those around the operands of simple casts.
fn pretty_text(text: &str) -> String {
    pretty_casts(strip_parentheses(text).unwrap_or(text))
}

/// Rewrites `(a)::text` as `a::text`.
fn pretty_casts(text: &str) -> String {
    let mut pretty = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(open) = rest.find('(') {
        let (before, inner) = (&rest[..open], &rest[open + 1..]);
        pretty.push_str(before);
        let word = inner.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '"')).unwrap_or(0);
        let is_call = before.ends_with(|c: char| c.is_alphanumeric() || matches!(c, '_' | '"'));
        match inner[word..].strip_prefix(")::").filter(|_| word > 0 && !is_call) {
            Some(trailing) => {
                pretty.extend([&inner[..word], "::"]);
                rest = trailing;
            }
            None => {
                pretty.push('(');
                rest = inner;
            }
        }
    }
    pretty + rest
}

/// Removes a matching pair of parentheses that encloses the whole text. Returns `None` if there is
/// no such pair.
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
