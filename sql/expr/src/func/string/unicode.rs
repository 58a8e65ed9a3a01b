//! Names, characters and normal forms: `parse_ident`, `unistr`, `normalize`.

use unicode_normalization::UnicodeNormalization;

use super::super::args::*;
use super::super::{Body, Builtin};
use crate::interrupt::{self, Interruptible};
use crate::parse::lex::{BadEscape, unescaped};
use crate::types::Datum;
use crate::types::builtin::{Bool, Text, TextArray};
use crate::{Result, SqlError, SqlState};

fn refused(message: String) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
}

/// The parts of a qualified name. `is_strict`: nothing may follow it.
fn parse_ident(name: &str, is_strict: bool) -> Result<Datum> {
    let invalid = || refused(format!("string is not a valid identifier: \"{name}\""));
    let blank = |c: char| c.is_ascii_whitespace();
    let mut parts = Vec::new();
    let mut rest = name.trim_start_matches(blank);
    let mut is_behind_dot = false;
    loop {
        let (part, behind) = if let Some(quoted) = rest.strip_prefix('"') {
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
            let starts = |c: char| c.is_ascii_alphabetic() || c == '_' || !c.is_ascii();
            let belongs = |c: char| starts(c) || c.is_ascii_digit() || c == '$';
            if !rest.starts_with(starts) {
                return Err(if rest.starts_with('.') {
                    invalid().detail("No valid identifier before \".\".")
                } else if is_behind_dot {
                    invalid().detail("No valid identifier after \".\".")
                } else {
                    invalid()
                });
            }
            let (part, behind) = rest.split_at(rest.find(|c: char| !belongs(c)).unwrap_or(rest.len()));
            (part.to_ascii_lowercase(), behind)
        };
        parts.push(Datum::text(part));
        rest = behind.trim_start_matches(blank);
        match rest.strip_prefix('.') {
            Some(behind) => {
                is_behind_dot = true;
                rest = behind.trim_start_matches(blank);
            }
            None if rest.is_empty() || !is_strict => return Ok(Datum::array(Text, parts)),
            None => return Err(invalid()),
        }
    }
}

fn unistr(text: &str) -> Result<Datum> {
    let syntax = |message: &str| SqlError::new(SqlState::SYNTAX_ERROR, message.to_owned());
    unescaped(text, '\\', true).map(Datum::text).map_err(|wrong| match wrong {
        BadEscape::Form => syntax("invalid Unicode escape")
            .hint("Unicode escapes must be \\XXXX, \\+XXXXXX, \\uXXXX, or \\UXXXXXXXX."),
        BadEscape::Pair => syntax("invalid Unicode surrogate pair"),
        BadEscape::Code(code) => refused(format!("invalid Unicode code point: {code:04X}")),
    })
}

fn normalized(text: &str, form: &str) -> Result<String> {
    Ok(match form.to_ascii_uppercase().as_str() {
        "NFC" => text.chars().interruptible().nfc().collect(),
        "NFD" => text.chars().interruptible().nfd().collect(),
        "NFKC" => text.chars().interruptible().nfkc().collect(),
        "NFKD" => text.chars().interruptible().nfkd().collect(),
        _ => return Err(refused(format!("invalid normalization form: {form}"))),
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
    Builtin::new(
        "normalize",
        &[Text],
        Text,
        Body::Plain(|a| normalized(text(&a[0]), "NFC").map(Datum::text)),
    ),
    Builtin::new(
        "normalize",
        &[Text, Text],
        Text,
        Body::Plain(|a| normalized(text(&a[0]), text(&a[1])).map(Datum::text)),
    ),
    Builtin::new(
        "is_normalized",
        &[Text],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(normalized(text(&a[0]), "NFC")? == text(&a[0])))),
    ),
    Builtin::new(
        "is_normalized",
        &[Text, Text],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(normalized(text(&a[0]), text(&a[1]))? == text(&a[0])))),
    ),
];
