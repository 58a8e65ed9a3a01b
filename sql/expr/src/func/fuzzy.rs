//! How alike texts are by sound and by letters, as fuzzystrmatch has it.

use super::args::*;
use super::{Body, Builtin};
use crate::interrupt::Interruptible;
use crate::types::Datum;
use crate::types::builtin::{Int4, Text};
use crate::{Result, SqlError, SqlState};

/// Most characters of a text whose distance is asked for.
const MOST: usize = 255;

/// The digit of an English letter's sound, `0` for those that are hardly heard; other characters stand for themselves.
fn sound(letter: u8) -> u8 {
    const SOUNDS: &[u8; 26] = b"01230120022455012623010202";
    match letter.to_ascii_uppercase() {
        letter @ b'A'..=b'Z' => SOUNDS[usize::from(letter - b'A')],
        other => other,
    }
}

/// The first letter, and three digits for what follows it: Soundex, by R. C. Russell. Empty where there is no letter.
fn soundex(text: &str) -> String {
    let bytes = text.as_bytes();
    let Some(start) = bytes.iter().position(u8::is_ascii_alphabetic) else { return String::new() };
    let mut code = String::from(char::from(bytes[start].to_ascii_uppercase()));
    for pair in bytes[start..].windows(2).interruptible() {
        let digit = sound(pair[1]);
        if pair[1].is_ascii_alphabetic() && digit != sound(pair[0]) && digit != b'0' && code.len() < 4 {
            code.push(char::from(digit));
        }
    }
    while code.len() < 4 {
        code.push('0');
    }
    code
}

/// In how many of four places two texts sound alike.
fn difference(args: &[Datum]) -> i32 {
    let codes = [&args[0], &args[1]].map(|arg| format!("{:\0<4}", soundex(text(arg))));
    codes[0].bytes().zip(codes[1].bytes()).filter(|(a, b)| a == b).count() as i32
}

/// The least cost of making one text the other by inserting, deleting and replacing characters.
fn distance(args: &[Datum], costs: &[Datum]) -> Result<i32> {
    let [from, to] = [&args[0], &args[1]].map(|arg| text(arg).chars().take(MOST + 1).collect::<Vec<char>>());
    if from.len() > MOST || to.len() > MOST {
        let message = format!("levenshtein argument exceeds maximum length of {MOST} characters");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    }
    let cost = |place: usize| costs.get(place).map_or(1, |cost| i64::from(int4(cost)));
    let (insert, delete, replace) = (cost(0), cost(1), cost(2));
    // What it costs to make each beginning of `to` of the part of `from` that was looked at.
    let mut row: Vec<i64> = (0..=to.len() as i64).map(|count| count * insert).collect();
    for (done, a) in from.iter().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], (done as i64 + 1) * delete);
        for (place, b) in to.iter().enumerate() {
            let kept = diagonal + if a == b { 0 } else { replace };
            diagonal = row[place + 1];
            row[place + 1] = kept.min(diagonal + delete).min(row[place] + insert);
        }
    }
    Ok(row[to.len()].clamp(i32::MIN.into(), i32::MAX.into()) as i32)
}

/// The same up to a bound; above it, one more than that.
fn bounded(args: &[Datum], costs: &[Datum], most: &Datum) -> Result<Datum> {
    let (found, most) = (distance(args, costs)?, int4(most));
    Ok(Datum::Int4(if most >= 0 && found > most { most.saturating_add(1) } else { found }))
}

pub(super) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("soundex", &[Text], Text, Body::Plain(|a| Ok(Datum::text(soundex(text(&a[0])))))),
    Builtin::new("text_soundex", &[Text], Text, Body::Plain(|a| Ok(Datum::text(soundex(text(&a[0])))))),
    Builtin::new("difference", &[Text, Text], Int4, Body::Plain(|a| Ok(Datum::Int4(difference(a))))),
    Builtin::new("levenshtein", &[Text, Text], Int4, Body::Plain(|a| distance(a, &[]).map(Datum::Int4))),
    Builtin::new(
        "levenshtein",
        &[Text, Text, Int4, Int4, Int4],
        Int4,
        Body::Plain(|a| distance(a, &a[2..]).map(Datum::Int4)),
    ),
    Builtin::new(
        "levenshtein_less_equal",
        &[Text, Text, Int4],
        Int4,
        Body::Plain(|a| bounded(a, &[], &a[2])),
    ),
    Builtin::new(
        "levenshtein_less_equal",
        &[Text, Text, Int4, Int4, Int4, Int4],
        Int4,
        Body::Plain(|a| bounded(a, &a[2..5], &a[5])),
    ),
]];
