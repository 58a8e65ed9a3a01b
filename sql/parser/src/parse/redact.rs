//! Removes credentials from the texts that reach system views, the log, traces and errors.
//!
//! Redaction works on tokens and not on the syntax tree, because a mistyped statement contains the
//! same secrets as a valid one. It prefers hiding too much. If a text [is sensitive](is_sensitive),
//! it hides:
//!
//! - all string constants, which include the bodies of functions, and all comments;
//! - in a statement that takes a storage URL, everything after INTO, FROM, IN or WITH, or from the
//!   first constant if that comes earlier;
//! - everything from the first lexical error on.

use std::borrow::Cow;
use std::ops::Range;

use cairn_sql_types::error::SqlError;

use super::lex::{self, TokenKind};

const REPLACEMENT: &str = "***";

/// A text that contains one of these, in any case, may contain a credential for backups.
const STORAGE_MARKERS: [&str; 5] = ["backup", "restore", "passphrase", "secret_access_key", "session_token"];

/// The same for other credentials.
const OTHER_MARKERS: [&str; 11] = [
    "password",
    "secret",
    "credential",
    "crypt",
    "://",
    "create role",
    "create user",
    "alter role",
    "alter user",
    "create subscription",
    "alter subscription",
];

/// A longer text is not searched, and counts as sensitive.
const MAX_SEARCHED_BYTES: usize = 1 << 20;

const MAX_SHORTENED_BYTES: usize = 8 << 10;

/// Returns whether `text` may contain a credential.
pub fn is_sensitive(text: &str) -> bool {
    text.len() > MAX_SEARCHED_BYTES || first_marker_end(text).is_some()
}

/// Redacts `sql` if it is sensitive. It may have several statements and need not be valid. Truncate
/// it only afterwards.
pub fn statement(sql: &str) -> Cow<'_, str> {
    // A single word, such as the BEGIN or COMMIT of every transaction, has nothing to mask.
    let is_word = sql.bytes().all(|byte| byte.is_ascii_alphabetic());
    if !is_word && is_sensitive(sql) { mask(sql).into() } else { sql.into() }
}

/// Redacts and shortens a statement that may not parse. A credential in it may lack its quotes, so
/// this also drops everything after the first sensitive word.
pub fn unparsed(sql: &str) -> String {
    let sql = shorten(sql);
    let Some(end) = first_marker_end(sql) else { return mask(sql) };
    format!("{} {REPLACEMENT}", mask(&sql[..end]).trim_end_matches(REPLACEMENT).trim_end())
}

/// Redacts `sql` whether or not it is sensitive.
pub fn mask(sql: &str) -> String {
    let (mut masked, mut copied) = (String::new(), 0);
    for secret in find_secrets(sql) {
        masked += &sql[copied..secret.start];
        masked += REPLACEMENT;
        copied = secret.end;
    }
    masked + &sql[copied..]
}

/// Cuts an error message where it may begin to quote its input.
pub fn message(message: &str) -> Cow<'_, str> {
    match message.find(['"', '\'', '`', ':']) {
        Some(end) => format!("{} {REPLACEMENT}", message[..end].trim_end()).into(),
        None => message.into(),
    }
}

/// Returns at most the first 8 KiB of `text`.
pub fn shorten(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_SHORTENED_BYTES)]
}

/// Removes the quoted token from a syntax error in `sql` if it may be a URL or a passphrase. Other
/// errors keep PostgreSQL's message.
pub fn syntax_error(sql: &str, mut error: SqlError) -> SqlError {
    if let Some(position) = error.fields().position
        && let Some((problem, _)) = error.message().split_once(" at or near ")
        && let lowercase = sql.to_ascii_lowercase()
        && STORAGE_MARKERS.iter().any(|marker| lowercase.contains(marker))
        && find_secrets(sql).iter().any(|secret| secret.contains(&position))
    {
        error.fields_mut().message = problem.to_owned().into();
    }
    error
}

/// Returns the text with which `error` may quote a routine's statement to the client. If that
/// differs from `sql`, removes the error's position.
pub fn quoted_statement<'a>(sql: &'a str, error: &mut SqlError) -> Cow<'a, str> {
    if !takes_url(sql) {
        return sql.into();
    }
    error.fields_mut().position = None;
    mask(sql).into()
}

/// Returns the byte ranges to hide, ascending and disjoint.
fn find_secrets(sql: &str) -> Vec<Range<usize>> {
    let mut secrets: Vec<Range<usize>> = Vec::new();
    let (mut position, mut previous, mut has_url, mut hides_rest) = (0, "", takes_url(sql), false);
    loop {
        let start = sql.len() - sql[position..].trim_ascii_start().len();
        let Ok(token) = lex::scan(sql, position) else {
            // Token boundaries are unknown from here on.
            match secrets.last_mut().filter(|_| hides_rest) {
                Some(secret) => secret.end = sql.len(),
                None => secrets.push(start..sql.len()),
            }
            return secrets;
        };
        let text = &sql[token.start..token.end];
        position = token.end;
        if text == ";" || token.kind == TokenKind::End {
            (has_url, hides_rest) = (takes_url(&sql[position..]), false);
        } else if let Some(secret) = secrets.last_mut().filter(|_| hides_rest) {
            secret.end = token.end;
            continue;
        } else {
            let is_name = matches!(token.kind, TokenKind::Word | TokenKind::Quoted) || text == ".";
            hides_rest = has_url && (!is_name || is_any(previous, &["into", "from", "in", "with"]));
        }
        if start < token.start {
            // A comment precedes the token.
            secrets.push(start..sql[..token.start].trim_ascii_end().len());
        }
        let is_secret = match token.kind {
            TokenKind::End => return secrets,
            TokenKind::String
            | TokenKind::EscapeString
            | TokenKind::UnicodeString
            | TokenKind::DollarString => true,
            // A URL in the wrong kind of quotes.
            TokenKind::Quoted => text.contains("://") || text.contains('=') && is_sensitive(text),
            _ => false,
        };
        if is_secret || hides_rest {
            secrets.push(token.start..token.end);
        }
        previous = text;
    }
}

/// Returns whether `sql` starts with a statement that takes a storage URL.
fn takes_url(sql: &str) -> bool {
    let word_at = |position| {
        lex::scan(sql, position).map_or(("", 0), |token| (&sql[token.start..token.end], token.end))
    };
    let (first, end) = word_at(0);
    is_any(first, &["backup", "restore"])
        || is_any(first, &["show", "create"]) && is_any(word_at(end).0, &["backups", "schedule"])
}

fn is_any(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| token.eq_ignore_ascii_case(word))
}

fn first_marker_end(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    let markers = STORAGE_MARKERS.into_iter().chain(OTHER_MARKERS);
    // `find` first preprocesses its pattern, which costs far more than searching a short statement.
    let present = markers.filter(|marker| text.contains(*marker));
    present.filter_map(|marker| Some(text.find(marker)? + marker.len())).min()
}
