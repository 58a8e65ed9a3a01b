//! Removes passwords and other credentials from the texts that are logged or traced.
//!
//! The rules work on text rather than on syntax trees, so that they also cover statements that do
//! not parse, and statements within function bodies. They prefer hiding too much.

use std::borrow::Cow;

use cairn_sql_parser::parse::lex::{self, TokenKind};

/// A text that contains one of these, in any case, may contain a credential.
const MARKERS: [&str; 12] = [
    "password",
    "passphrase",
    "secret",
    "credential",
    "crypt",
    "://",
    "backup",
    "restore",
    "create role",
    "create user",
    "alter role",
    "alter user",
];

/// A longer text is not searched to its end, and counts as sensitive.
const MAX_SEARCHED_BYTES: usize = 1 << 20;

const MAX_SHORTENED_BYTES: usize = 8 << 10;

const REDACTED: &str = "<redacted>";

/// Returns whether `text` may contain a credential.
pub fn is_sensitive(text: &str) -> bool {
    text.len() > MAX_SEARCHED_BYTES || first_marker_end(text).is_some()
}

/// Redacts a statement that is known to parse.
pub fn statement(sql: &str) -> Cow<'_, str> {
    if is_sensitive(sql) { mask_strings(sql).into() } else { sql.into() }
}

/// Redacts and shortens a statement that may not parse. A credential in it may lack its quotes, so
/// this drops everything after the first marker, and masks the strings before it.
pub fn unparsed(sql: &str) -> String {
    let sql = shorten(sql);
    let Some(end) = first_marker_end(sql) else { return mask_strings(sql) };
    format!("{} {REDACTED}", mask_strings(&sql[..end]).trim_end_matches(REDACTED).trim_end())
}

/// Cuts an error message where it may begin to quote its input.
pub fn message(message: &str) -> Cow<'_, str> {
    match message.find(['"', '\'', '`', ':']) {
        Some(end) => format!("{} {REDACTED}", message[..end].trim_end()).into(),
        None => message.into(),
    }
}

/// Replaces all string constants, and everything from the first lexical error on. Drops comments.
pub fn mask_strings(sql: &str) -> String {
    let (mut masked, mut position) = (String::new(), 0);
    loop {
        let Ok(token) = lex::scan(sql, position) else { return format!("{masked} {REDACTED}") };
        if token.kind == TokenKind::End {
            return masked;
        }
        if token.start > position && position > 0 {
            masked.push(' ');
        }
        let text = &sql[token.start..token.end];
        masked += match token.kind {
            TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::DollarString => REDACTED,
            // A URL in the wrong kind of quotes.
            _ if text.contains("://") => REDACTED,
            _ => text,
        };
        position = token.end;
    }
}

/// Returns at most the first 8 KiB of `text`.
pub fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_SHORTENED_BYTES)]
}

fn first_marker_end(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    MARKERS.into_iter().filter_map(|marker| Some(text.find(marker)? + marker.len())).min()
}
