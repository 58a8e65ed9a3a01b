//! The `fuzzystrmatch` extension: Soundex codes and Levenshtein distance.

use cairn_sql_types::builtin::{Int4, Text};
use cairn_sql_types::interrupt::Interruptible;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use crate::func::args::*;
use crate::func::{Body, Builtin};

/// Maximum length of a `levenshtein` argument, in characters.
const MAX_LEVENSHTEIN_LEN: usize = 255;

/// Returns the Soundex digit of an ASCII letter, or `0` for letters that Soundex ignores. Other
/// bytes are returned unchanged.
fn soundex_digit(letter: u8) -> u8 {
    const SOUNDS: &[u8; 26] = b"01230120022455012623010202";
    match letter.to_ascii_uppercase() {
        letter @ b'A'..=b'Z' => SOUNDS[usize::from(letter - b'A')],
        other => other,
    }
}

/// Returns the Soundex code: the first letter followed by three digits. Returns an empty string if
/// the text has no letter.
fn soundex(text: &str) -> String {
    let bytes = text.as_bytes();
    let Some(start) = bytes.iter().position(u8::is_ascii_alphabetic) else { return String::new() };
    let mut code = String::from(char::from(bytes[start].to_ascii_uppercase()));
    for pair in bytes[start..].windows(2).interruptible() {
        let digit = soundex_digit(pair[1]);
        if pair[1].is_ascii_alphabetic() && digit != soundex_digit(pair[0]) && digit != b'0' && code.len() < 4
        {
            code.push(char::from(digit));
        }
    }
    while code.len() < 4 {
        code.push('0');
    }
    code
}

/// Returns the number of positions, from 0 to 4, in which the Soundex codes of two strings match.
fn difference(args: &[Datum]) -> i32 {
    let codes = [&args[0], &args[1]].map(|arg| format!("{:\0<4}", soundex(text(arg))));
    codes[0].bytes().zip(codes[1].bytes()).filter(|(a, b)| a == b).count() as i32
}

/// Computes the Levenshtein distance. `costs` holds the costs of an insertion, a deletion and a
/// substitution, each 1 by default.
fn levenshtein(args: &[Datum], costs: &[Datum]) -> Result<i32> {
    let [from, to] = [&args[0], &args[1]]
        .map(|arg| text(arg).chars().take(MAX_LEVENSHTEIN_LEN + 1).collect::<Vec<char>>());
    if from.len() > MAX_LEVENSHTEIN_LEN || to.len() > MAX_LEVENSHTEIN_LEN {
        let message =
            format!("levenshtein argument exceeds maximum length of {MAX_LEVENSHTEIN_LEN} characters");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
    }
    let cost = |j: usize| costs.get(j).map_or(1, |cost| i64::from(int4(cost)));
    let (insert, delete, replace) = (cost(0), cost(1), cost(2));
    // `row[j]` is the cost of turning the prefix of `from` processed so far into the first `j`
    // characters of `to`.
    let mut row: Vec<i64> = (0..=to.len() as i64).map(|count| count * insert).collect();
    for (i, a) in from.iter().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], (i as i64 + 1) * delete);
        for (j, b) in to.iter().enumerate() {
            let substitution = diagonal + if a == b { 0 } else { replace };
            diagonal = row[j + 1];
            row[j + 1] = substitution.min(diagonal + delete).min(row[j] + insert);
        }
    }
    Ok(row[to.len()].clamp(i32::MIN.into(), i32::MAX.into()) as i32)
}

/// Returns the Levenshtein distance, or `max_distance + 1` if it is greater than `max_distance`. A
/// negative bound means no bound.
fn levenshtein_less_equal(args: &[Datum], costs: &[Datum], max_distance: &Datum) -> Result<Datum> {
    let (actual, max_distance) = (levenshtein(args, costs)?, int4(max_distance));
    Ok(Datum::Int4(if max_distance >= 0 && actual > max_distance {
        max_distance.saturating_add(1)
    } else {
        actual
    }))
}

pub(crate) static LISTS: &[&[Builtin]] = &[&[
    Builtin::new("soundex", &[Text], Text, Body::Plain(|a| Ok(Datum::text(soundex(text(&a[0])))))),
    Builtin::new("text_soundex", &[Text], Text, Body::Plain(|a| Ok(Datum::text(soundex(text(&a[0])))))),
    Builtin::new("difference", &[Text, Text], Int4, Body::Plain(|a| Ok(Datum::Int4(difference(a))))),
    Builtin::new("levenshtein", &[Text, Text], Int4, Body::Plain(|a| levenshtein(a, &[]).map(Datum::Int4))),
    Builtin::new(
        "levenshtein",
        &[Text, Text, Int4, Int4, Int4],
        Int4,
        Body::Plain(|a| levenshtein(a, &a[2..]).map(Datum::Int4)),
    ),
    Builtin::new(
        "levenshtein_less_equal",
        &[Text, Text, Int4],
        Int4,
        Body::Plain(|a| levenshtein_less_equal(a, &[], &a[2])),
    ),
    Builtin::new(
        "levenshtein_less_equal",
        &[Text, Text, Int4, Int4, Int4, Int4],
        Int4,
        Body::Plain(|a| levenshtein_less_equal(a, &a[2..5], &a[5])),
    ),
]];
