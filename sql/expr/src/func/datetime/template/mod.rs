//! Templates of `to_char`, `to_date` and `to_timestamp`: how they are cut, and the functions.

mod read;
mod show;

pub(in crate::func) use read::parse;
pub(super) use show::{Shown, to_char};

use super::super::args::*;
use super::super::{Body, Builtin};
use super::{INTERVAL, is_finite, to_instant};
use crate::interrupt;
use crate::types::Datum;
use crate::types::builtin::{Date, Text, Timestamp, TimestampTz};
use crate::types::datetime::{END_DATE, MICROS_PER_DAY, MICROS_PER_SECOND, MIN_DATE, check_timestamp};
use crate::{SqlError, SqlState};

/// Patterns, longer ones first. They are written in capitals or in small letters.
const NAMES: &[&str] = &[
    "Y,YYY", "SSSSS", "MONTH", "A.D.", "A.M.", "B.C.", "P.M.", "HH24", "HH12", "IDDD", "IYYY", "SSSS",
    "YYYY", "DAY", "DDD", "FF1", "FF2", "FF3", "FF4", "FF5", "FF6", "IYY", "MON", "TZH", "TZM", "YYY", "AD",
    "AM", "BC", "CC", "DD", "DY", "FX", "HH", "ID", "IW", "IY", "MI", "MM", "MS", "OF", "PM", "RM", "SS",
    "TZ", "US", "WW", "YY", "D", "I", "J", "Q", "W", "Y",
];

/// How a pattern is written, which says how words are shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Case {
    Upper,
    /// Only words are.
    Title,
    Lower,
}

impl Case {
    /// A word in this case, which is given with one capital.
    fn apply(self, word: &str) -> String {
        match self {
            Case::Upper => word.to_uppercase(),
            Case::Title => word.to_owned(),
            Case::Lower => word.to_lowercase(),
        }
    }
}

/// A pattern of a template.
#[derive(Clone, Copy, Debug)]
pub(super) struct Field {
    /// In capitals.
    name: &'static str,
    case: Case,
    /// `FM`: without blanks and zeroes that only fill.
    is_bare: bool,
    /// `TH` or `th` follows.
    ordinal: Option<Case>,
}

impl Field {
    /// As it is written.
    fn written(&self) -> String {
        let mut name = self.name.to_lowercase();
        match self.case {
            Case::Upper => self.name.to_owned(),
            Case::Title => self.name[..1].to_owned() + &name.split_off(1),
            Case::Lower => name,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Piece {
    Field(Field),
    /// A sign that is neither letter nor digit.
    Separator(char),
    Space(char),
    Text(char),
}

/// The pattern that a text begins with.
fn field_at(text: &str) -> Option<(&'static str, Case)> {
    let found = |name: &&'static str| {
        let given = text.get(..name.len())?;
        if given == *name {
            return Some((*name, Case::Upper));
        }
        if given == name.to_lowercase() {
            return Some((*name, Case::Lower));
        }
        let is_word = matches!(*name, "MONTH" | "MON" | "DAY" | "DY");
        (is_word && given.starts_with(&name[..1]) && given[1..] == name[1..].to_lowercase())
            .then_some((*name, Case::Title))
    };
    NAMES.iter().find_map(found)
}

/// Cuts a template into pieces.
pub(super) fn pieces(template: &str) -> Vec<Piece> {
    let mut out = Vec::new();
    let mut rest = template;
    while !rest.is_empty() {
        interrupt::checkpoint();
        // FM and TM may stand before a pattern, of which the second one asks for names that have none but these here.
        let prefix = rest.get(..2).filter(|two| matches!(*two, "FM" | "fm" | "TM" | "tm"));
        let behind = if prefix.is_some() { &rest[2..] } else { rest };
        if let Some((name, case)) = field_at(behind) {
            rest = &behind[name.len()..];
            let ordinal = match rest.get(..2) {
                Some("TH") => Some(Case::Upper),
                Some("th") => Some(Case::Lower),
                _ => None,
            };
            rest = &rest[ordinal.map_or(0, |_| 2)..];
            let is_bare = prefix.is_some_and(|prefix| prefix.eq_ignore_ascii_case("fm"));
            out.push(Piece::Field(Field { name, case, is_bare, ordinal }));
            continue;
        }
        rest = behind;
        let mut characters = rest.chars();
        match characters.next() {
            Some('"') => {
                while let Some(c) = characters.next().filter(|c| *c != '"') {
                    interrupt::checkpoint();
                    let escaped = if c == '\\' { characters.clone().next() } else { None };
                    out.push(Piece::Text(escaped.unwrap_or(c)));
                    if escaped.is_some() {
                        characters.next();
                    }
                }
            }
            // Outside of quotes a backslash is one, but before a quote.
            Some('\\') if characters.as_str().starts_with('"') => {
                characters.next();
                out.push(Piece::Separator('"'));
            }
            Some(c) if c.is_ascii_punctuation() => out.push(Piece::Separator(c)),
            Some(c) if c.is_ascii_whitespace() => out.push(Piece::Space(c)),
            Some(c) => out.push(Piece::Text(c)),
            None => {}
        }
        rest = characters.as_str();
    }
    out
}

/// `st`, `nd`, `rd` or `th` for a number.
pub(in crate::func) fn ordinal(number: &str, is_upper: bool) -> &'static str {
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
            at if is_finite(at) => to_char(&Shown::local(at), text(&a[1])).map(Datum::text),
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
                to_char(&Shown::zoned(at, &c.text.time_zone), text(&a[1])).map(Datum::text)
            }
            _ => Ok(Datum::Null),
        }),
    )
    .stable(),
    Builtin::new(
        "to_char",
        &[INTERVAL, Text],
        Text,
        Body::Plain(|a| to_char(&Shown::span(interval(&a[0])), text(&a[1])).map(Datum::text)),
    )
    .stable(),
    Builtin::new(
        "to_date",
        &[Text, Text],
        Date,
        Body::Plain(|a| {
            let days = parse(text(&a[0]), text(&a[1]), false)?.days;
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
            let read = parse(text(&a[0]), text(&a[1]), false)?;
            let local = i128::from(read.days) * i128::from(MICROS_PER_DAY) + i128::from(read.micros);
            match read.offset {
                Some(offset) => check_timestamp(local - i128::from(offset) * i128::from(MICROS_PER_SECOND)),
                None => to_instant(check_timestamp(local)?, &c.text.time_zone),
            }
            .map(Datum::Timestamp)
        }),
    )
    .stable(),
];
