//! Date/time format templates for `to_char`, `to_date` and `to_timestamp` (PostgreSQL's
//! `formatting.c`).
//!
//! This file tokenizes templates and declares the functions. Its submodules parse and format
//! values.

mod input;
mod output;

pub(in crate::func) use input::parse_datetime;
pub(super) use output::{DateTimeParts, to_char};

use cairn_sql_types::builtin::{Date, Text, Timestamp, TimestampTz};
use cairn_sql_types::datetime::{END_DATE, MICROS_PER_DAY, MICROS_PER_SECOND, MIN_DATE, check_timestamp};
use cairn_sql_types::{Datum, SqlError, SqlState, interrupt};

use super::super::args::*;
use super::super::{Body, Builtin};
use super::{INTERVAL, is_finite, local_to_utc};

/// Template patterns, longest first so that the longest match wins. A template may spell them in
/// upper or lower case.
const PATTERNS: &[&str] = &[
    "Y,YYY", "SSSSS", "MONTH", "A.D.", "A.M.", "B.C.", "P.M.", "HH24", "HH12", "IDDD", "IYYY", "SSSS",
    "YYYY", "DAY", "DDD", "FF1", "FF2", "FF3", "FF4", "FF5", "FF6", "IYY", "MON", "TZH", "TZM", "YYY", "AD",
    "AM", "BC", "CC", "DD", "DY", "FX", "HH", "ID", "IW", "IY", "MI", "MM", "MS", "OF", "PM", "RM", "SS",
    "TZ", "US", "WW", "YY", "D", "I", "J", "Q", "W", "Y",
];

/// The letter case in which a pattern is spelled, which determines the case of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LetterCase {
    Upper,
    /// Only for month and day names.
    Title,
    Lower,
}

impl LetterCase {
    /// Converts a capitalized word to this case.
    fn apply(self, word: &str) -> String {
        match self {
            LetterCase::Upper => word.to_uppercase(),
            LetterCase::Title => word.to_owned(),
            LetterCase::Lower => word.to_lowercase(),
        }
    }
}

/// One pattern in a template, with its modifiers.
#[derive(Clone, Copy, Debug)]
pub(super) struct TemplateField {
    /// The pattern in upper case.
    name: &'static str,
    case: LetterCase,
    /// `FM` prefix: suppresses padding blanks and leading zeros.
    fill_mode: bool,
    /// `TH` or `th` suffix: appends an ordinal suffix in this case.
    ordinal: Option<LetterCase>,
}

impl TemplateField {
    /// Returns the pattern as it is spelled in the template.
    fn spelling(&self) -> String {
        let mut name = self.name.to_lowercase();
        match self.case {
            LetterCase::Upper => self.name.to_owned(),
            LetterCase::Title => self.name[..1].to_owned() + &name.split_off(1),
            LetterCase::Lower => name,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum TemplateToken {
    Field(TemplateField),
    /// An ASCII punctuation character.
    Separator(char),
    Space(char),
    Text(char),
}

/// Returns the pattern at the start of `text`, if any.
fn match_pattern(text: &str) -> Option<(&'static str, LetterCase)> {
    let try_match = |name: &&'static str| {
        let candidate = text.get(..name.len())?;
        if candidate == *name {
            return Some((*name, LetterCase::Upper));
        }
        if candidate == name.to_lowercase() {
            return Some((*name, LetterCase::Lower));
        }
        let is_word = matches!(*name, "MONTH" | "MON" | "DAY" | "DY");
        (is_word && candidate.starts_with(&name[..1]) && candidate[1..] == name[1..].to_lowercase())
            .then_some((*name, LetterCase::Title))
    };
    PATTERNS.iter().find_map(try_match)
}

/// Splits a template into tokens.
pub(super) fn tokenize(template: &str) -> Vec<TemplateToken> {
    let mut out = Vec::new();
    let mut rest = template;
    while !rest.is_empty() {
        interrupt::checkpoint();
        // A pattern may have the prefix `FM` or `TM`. `TM` requests localized names and has no
        // effect, because only English names exist.
        let prefix = rest.get(..2).filter(|two| matches!(*two, "FM" | "fm" | "TM" | "tm"));
        let after_prefix = if prefix.is_some() { &rest[2..] } else { rest };
        if let Some((name, case)) = match_pattern(after_prefix) {
            rest = &after_prefix[name.len()..];
            let ordinal = match rest.get(..2) {
                Some("TH") => Some(LetterCase::Upper),
                Some("th") => Some(LetterCase::Lower),
                _ => None,
            };
            rest = &rest[ordinal.map_or(0, |_| 2)..];
            let fill_mode = prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case("fm"));
            out.push(TemplateToken::Field(TemplateField { name, case, fill_mode, ordinal }));
            continue;
        }
        rest = after_prefix;
        let mut characters = rest.chars();
        match characters.next() {
            Some('"') => {
                while let Some(c) = characters.next().filter(|c| *c != '"') {
                    interrupt::checkpoint();
                    let escaped = if c == '\\' { characters.clone().next() } else { None };
                    out.push(TemplateToken::Text(escaped.unwrap_or(c)));
                    if escaped.is_some() {
                        characters.next();
                    }
                }
            }
            // Outside quotes, a backslash is literal unless it precedes a double quote.
            Some('\\') if characters.as_str().starts_with('"') => {
                characters.next();
                out.push(TemplateToken::Separator('"'));
            }
            Some(c) if c.is_ascii_punctuation() => out.push(TemplateToken::Separator(c)),
            Some(c) if c.is_ascii_whitespace() => out.push(TemplateToken::Space(c)),
            Some(c) => out.push(TemplateToken::Text(c)),
            None => {}
        }
        rest = characters.as_str();
    }
    out
}

/// Returns the ordinal suffix of a number: `st`, `nd`, `rd` or `th`.
pub(in crate::func) fn ordinal_suffix(number: &str, is_upper: bool) -> &'static str {
    let digits: Vec<u8> = number.bytes().filter(u8::is_ascii_digit).collect();
    let [.., last] = digits[..] else { return "" };
    let is_teen = digits.len() > 1 && digits[digits.len() - 2] == b'1';
    match (last, is_teen, is_upper) {
        (b'1', false, true) => "ST",
        (b'1', false, false) => "st",
        (b'2', false, true) => "ND",
        (b'2', false, false) => "nd",
        (b'3', false, true) => "RD",
        (b'3', false, false) => "rd",
        (_, _, true) => "TH",
        _ => "th",
    }
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "to_char",
        &[Timestamp, Text],
        Text,
        Body::Plain(|a| match timestamp(&a[0]) {
            at if is_finite(at) => to_char(&DateTimeParts::from_timestamp(at), text(&a[1])).map(Datum::text),
            _ => Ok(Datum::Null),
        }),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[TimestampTz, Text],
        Text,
        Body::Context(|c, a| match timestamp(&a[0]) {
            at if is_finite(at) => {
                to_char(&DateTimeParts::from_timestamptz(at, &c.text.time_zone), text(&a[1])).map(Datum::text)
            }
            _ => Ok(Datum::Null),
        }),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[INTERVAL, Text],
        Text,
        Body::Plain(|a| match interval(&a[0]) {
            span if span.is_finite() => {
                to_char(&DateTimeParts::from_interval(span), text(&a[1])).map(Datum::text)
            }
            _ => Ok(Datum::Null),
        }),
    )
    .stable(),
    Builtin::new(
        "to_date",
        &[Text, Text],
        Date,
        Body::Plain(|a| {
            let days = parse_datetime(text(&a[0]), text(&a[1]), false)?.days;
            if (i64::from(MIN_DATE)..i64::from(END_DATE)).contains(&days) {
                return Ok(Datum::Date(days as i32));
            }
            let message = format!("date out of range: \"{}\"", text(&a[0]));
            Err(SqlError::new(SqlState::DATETIME_OVERFLOW, message))
        }),
    )
    .stable(),
    Builtin::new(
        "to_timestamp",
        &[Text, Text],
        TimestampTz,
        Body::Context(|c, a| {
            let parsed = parse_datetime(text(&a[0]), text(&a[1]), false)?;
            let local = i128::from(parsed.days) * i128::from(MICROS_PER_DAY) + i128::from(parsed.micros);
            match parsed.offset {
                Some(offset) => check_timestamp(local - i128::from(offset) * i128::from(MICROS_PER_SECOND)),
                None => local_to_utc(check_timestamp(local)?, &c.text.time_zone),
            }
            .map(Datum::Timestamp)
        }),
    )
    .stable(),
];
