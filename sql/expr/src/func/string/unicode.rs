//! `parse_ident`, `unistr`, and Unicode normalization (`normalize`, `IS NORMALIZED`).

use cairn_sql_parser::parse::lex::{UnicodeEscapeError, decode_unicode_escapes};
use cairn_sql_types::builtin::{Bool, Text, TextArray};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};
use unicode_normalization::UnicodeNormalization;

use super::super::args::*;
use super::super::{Body, Builtin};

fn invalid_parameter(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// Splits a qualified name into its identifiers. With `is_strict`, trailing characters are an
/// error.
fn parse_ident(name: &str, is_strict: bool) -> Result<Datum> {
    let invalid = || invalid_parameter(format!("string is not a valid identifier: \"{name}\""));
    let blank = |c: char| c.is_ascii_whitespace();
    let mut parts = Vec::new();
    let mut rest = name.trim_start_matches(blank);
    let mut after_dot = false;
    loop {
        let (part, after) = if let Some(quoted) = rest.strip_prefix('"') {
            let mut part = String::new();
            let mut from = quoted;
            loop {
                interrupt::checkpoint();
                let end =
                    from.find('"').ok_or_else(|| invalid().detail("String has unclosed double quotes."))?;
                part.push_str(&from[..end]);
                from = &from[end + 1..];
                match from.strip_prefix('"') {
                    Some(more) => {
                        part.push('"');
                        from = more;
                    }
                    None => break,
                }
            }
            if part.is_empty() {
                return Err(invalid().detail("Quoted identifier must not be empty."));
            }
            (part, from)
        } else {
            let is_ident_start = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
            let is_ident_char = |c: char| is_ident_start(c) || c.is_ascii_digit() || c == '$';
            if !rest.starts_with(is_ident_start) {
                return Err(if rest.starts_with('.') {
                    invalid().detail("No valid identifier before \".\".")
                } else if after_dot {
                    invalid().detail("No valid identifier after \".\".")
                } else {
                    invalid()
                });
            }
            let (part, after) = rest.split_at(rest.find(|c: char| !is_ident_char(c)).unwrap_or(rest.len()));
            (part.to_ascii_lowercase(), after)
        };
        parts.push(Datum::text(part));
        rest = after.trim_start_matches(blank);
        match rest.strip_prefix('.') {
            Some(after) => {
                after_dot = true;
                rest = after.trim_start_matches(blank);
            }
            None if rest.is_empty() || !is_strict => return Ok(Datum::array(Text, parts)),
            None => return Err(invalid()),
        }
    }
}

fn unistr(text: &str) -> Result<Datum> {
    let syntax = |message: &str| SqlError::new(SqlState::SYNTAX_ERROR, message.to_owned());
    decode_unicode_escapes(text, '\\', true).map(Datum::text).map_err(|error| match error {
        UnicodeEscapeError::Malformed => syntax("invalid Unicode escape")
            .hint("Unicode escapes must be \\XXXX, \\+XXXXXX, \\uXXXX, or \\UXXXXXXXX."),
        UnicodeEscapeError::InvalidSurrogate => syntax("invalid Unicode surrogate pair"),
        UnicodeEscapeError::InvalidCodePoint(code) => {
            invalid_parameter(format!("invalid Unicode code point: {code:04X}"))
        }
    })
}

fn normalize(text: &str, form: &str) -> Result<String> {
    Ok(match form.to_ascii_uppercase().as_str() {
        "NFC" => text.chars().interruptible().nfc().collect(),
        "NFD" => text.chars().interruptible().nfd().collect(),
        "NFKC" => text.chars().interruptible().nfkc().collect(),
        "NFKD" => text.chars().interruptible().nfkd().collect(),
        _ => return Err(invalid_parameter(format!("invalid normalization form: {form}"))),
    })
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("parse_ident", &[Text], TextArray, Body::Plain(|a| parse_ident(text(&a[0]), true))),
    Builtin::new(
        "parse_ident",
        &[Text, Bool],
        TextArray,
        Body::Plain(|a| parse_ident(text(&a[0]), boolean(&a[1]))),
    ),
    Builtin::new("unistr", &[Text], Text, Body::Plain(|a| unistr(text(&a[0])))),
    Builtin::new("normalize", &[Text], Text, Body::Plain(|a| normalize(text(&a[0]), "NFC").map(Datum::text))),
    Builtin::new(
        "normalize",
        &[Text, Text],
        Text,
        Body::Plain(|a| normalize(text(&a[0]), text(&a[1])).map(Datum::text)),
    ),
    Builtin::new(
        "is_normalized",
        &[Text],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(normalize(text(&a[0]), "NFC")? == text(&a[0])))),
    ),
    Builtin::new(
        "is_normalized",
        &[Text, Text],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(normalize(text(&a[0]), text(&a[1]))? == text(&a[0])))),
    ),
];
