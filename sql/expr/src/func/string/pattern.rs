//! Pattern matching operators: `LIKE`, `ILIKE`, `SIMILAR TO`, the POSIX operators (`~`, `~*`) and
//! the pattern forms of `substring`.

use std::borrow::Cow;

use crate::func::CollationDependence;
use cairn_sql_types::builtin::{Bool, Bpchar, Bytea, Citext, Name, Text};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::regexp::regex_engine::prepare_search;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, case_mapping};

use super::super::args::*;
use super::super::{Body, Builtin, Kernel};
use crate::EvalContext;

enum LikeToken {
    /// `%`
    Any,
    /// `_`
    One,
    Literal(char),
    /// An escape character at the end of the pattern. It is an error only if matching reaches it
    /// with text left.
    TrailingEscape,
}

/// Splits a `LIKE` pattern into tokens.
fn tokenize_like(pattern: &str, escape: Option<char>) -> Vec<LikeToken> {
    interrupt::reserve(pattern.len() * size_of::<LikeToken>());
    let mut out = Vec::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(c) = characters.next() {
        interrupt::checkpoint();
        out.push(if Some(c) == escape {
            characters.next().map_or(LikeToken::TrailingEscape, LikeToken::Literal)
        } else {
            match c {
                '%' => LikeToken::Any,
                '_' => LikeToken::One,
                c => LikeToken::Literal(c),
            }
        });
    }
    out
}

/// Matches a text against a `LIKE` pattern. Only the most recent `%` is a backtracking point, so
/// the running time is linear in typical cases.
fn match_like(text: &str, tokens: &[LikeToken], ignore_case: bool) -> Result<bool> {
    let same = |a: char, b: char| a == b || (ignore_case && case_mapping::lower(a) == case_mapping::lower(b));
    let mut rest = text.chars();
    let mut at = 0;
    // The token after the last `%`, and the text that this `%` has not consumed.
    let mut retry: Option<(usize, std::str::Chars<'_>)> = None;
    loop {
        interrupt::checkpoint();
        match tokens.get(at) {
            Some(LikeToken::Any) => {
                at += 1;
                retry = Some((at, rest.clone()));
                continue;
            }
            Some(token) => {
                let mut peek = rest.clone();
                let matched = match (peek.next(), token) {
                    (None, _) => return Ok(false),
                    (Some(_), LikeToken::TrailingEscape) => {
                        return Err(SqlError::new(
                            SqlState::INVALID_ESCAPE,
                            "LIKE pattern must not end with escape character",
                        ));
                    }
                    (Some(_), LikeToken::One) => true,
                    (Some(c), LikeToken::Literal(l)) => same(c, *l),
                    (Some(_), LikeToken::Any) => unreachable!("handled above"),
                };
                if matched {
                    rest = peek;
                    at += 1;
                    continue;
                }
            }
            None if rest.as_str().is_empty() => return Ok(true),
            None => {}
        }
        // Backtrack: let the last `%` consume one more character.
        let Some((after, from)) = &mut retry else { return Ok(false) };
        if from.next().is_none() {
            return Ok(false);
        }
        at = *after;
        rest = from.clone();
    }
}

fn like(text: &str, pattern: &str, escape: Option<char>, ignore_case: bool) -> Result<bool> {
    if escape == Some('\\') && !pattern.bytes().any(|b| matches!(b, b'_' | b'\\')) {
        if !ignore_case {
            return Ok(match_substrings(text, pattern).is_some());
        }
        // Some other letters fold to ASCII ones, such as the Kelvin sign.
        if text.is_ascii() && pattern.is_ascii() {
            return Ok(match_substrings(&ascii_lowercase(text), &ascii_lowercase(pattern)).is_some());
        }
    }
    match_like(text, &tokenize_like(pattern, escape), ignore_case)
}

fn ascii_lowercase(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Cow::Borrowed(text);
    }
    interrupt::reserve(text.len());
    Cow::Owned(text.to_ascii_lowercase())
}

/// Matches a pattern whose only special character is `%`. The leftmost occurrence of each part
/// leaves the most text for the following parts, so no backtracking is needed.
fn match_substrings(text: &str, pattern: &str) -> Option<()> {
    let mut parts = pattern.split(['%']);
    let rest = text.strip_prefix(parts.next()?)?;
    let Some(last) = parts.next_back() else { return rest.is_empty().then_some(()) };
    let mut rest = rest.strip_suffix(last)?;
    for part in parts {
        interrupt::checkpoint();
        // Most rows do not match, and `contains` finds that out several times faster.
        rest = rest.contains(part).then(|| rest.split_once(part))??.1;
    }
    Some(())
}

fn bytes_like(value: &[u8], pattern: &[u8]) -> Result<bool> {
    let latin = |b: &[u8]| b.iter().interruptible().map(|b| char::from(*b)).collect::<String>();
    like(&latin(value), &latin(pattern), Some('\\'), false)
}

/// Returns the fixed prefix of a `LIKE` pattern, from which the planner can derive an index range.
pub fn like_prefix(pattern: &str) -> String {
    let literal = |token: &LikeToken| match token {
        LikeToken::Literal(c) => Some(*c),
        _ => None,
    };
    tokenize_like(pattern, Some('\\')).iter().map_while(literal).collect()
}

fn escape_character(escape: &str) -> Result<Option<char>> {
    let mut characters = escape.chars();
    match (characters.next(), characters.next()) {
        (first, None) => Ok(first),
        _ => Err(SqlError::new(SqlState::INVALID_ESCAPE, "invalid escape string")
            .hint("Escape string must be empty or one character.")),
    }
}

/// Translates a `SIMILAR TO` pattern to an anchored regular expression.
///
/// Two separators (the escape character followed by `"`) divide it into three parts. The middle
/// part becomes the capturing group. The first part is non-greedy, and the others are greedy.
fn similar_to_regex(pattern: &str, escape: Option<char>) -> Result<String> {
    let mut out = String::from("^(?:");
    let mut in_class = false;
    let mut separators = 0;
    let mut characters = pattern.chars();
    while let Some(c) = characters.next() {
        interrupt::checkpoint();
        match c {
            c if Some(c) == escape => match characters.next() {
                Some('"') => {
                    separators += 1;
                    match separators {
                        1 => {
                            out.insert_str(4, "(?:");
                            out.push_str("){1,1}?(");
                        }
                        2 => out.push_str("){1,1}(?:"),
                        _ => {
                            let message = "SQL regular expression may not contain more than two escape-double-quote separators";
                            return Err(SqlError::new(SqlState(*b"2200C"), message));
                        }
                    }
                }
                Some(c) if c.is_alphanumeric() => out.push(c),
                Some(c) => out.extend(['\\', c]),
                None => {}
            },
            ']' if in_class => {
                in_class = false;
                out.push(c);
            }
            '\\' => out.push_str("\\\\"),
            c if in_class => out.push(c),
            '[' => {
                in_class = true;
                out.push(c);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            '.' | '^' | '$' => out.extend(['\\', c]),
            c => out.push(c),
        }
    }
    Ok(out
        + if separators == 1 {
            "){1,1})$"
        } else if separators == 2 {
            "))$"
        } else {
            ")$"
        })
}

/// Returns the first group of the first match, or the whole match if the pattern has no groups.
fn regexp_substring(c: &EvalContext, source: &str, regex_text: &str) -> Result<Datum> {
    let Some(groups) = prepare_search(c, regex_text, "")?.captures(source, 0)? else {
        return Ok(Datum::Null);
    };
    Ok(group_datum(source, &groups[usize::from(groups.len() > 1)]))
}

fn group_datum(source: &str, span: &Option<std::ops::Range<usize>>) -> Datum {
    span.clone().map_or(Datum::Null, |span| Datum::text(&source[span]))
}

fn is_match(c: &EvalContext, args: &[Datum], flags: &str) -> Result<bool> {
    prepare_search(c, text(&args[1]), flags)?.is_match(text(&args[0]))
}

macro_rules! patterns {
    ($($left:ident $right:ident $prefix:literal $fold:literal $flags:literal;)*) => {
        static PER_TYPE: &[Builtin] = &[$(
            Builtin::new(concat!($prefix, "like"), &[$left, $right], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(like(text(&a[0]), text(&a[1]), Some('\\'), $fold)?))
            })).operator("~~").kernel(if $fold { Kernel::None } else { Kernel::Like { is_negated: false } }),
            Builtin::new(concat!($prefix, "nlike"), &[$left, $right], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(!like(text(&a[0]), text(&a[1]), Some('\\'), $fold)?))
            })).operator("!~~").kernel(if $fold { Kernel::None } else { Kernel::Like { is_negated: true } }),
            Builtin::new(concat!($prefix, "iclike"), &[$left, $right], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(like(text(&a[0]), text(&a[1]), Some('\\'), true)?))
            })).operator("~~*"),
            Builtin::new(concat!($prefix, "icnlike"), &[$left, $right], Bool, Body::Plain(|a| {
                Ok(Datum::Bool(!like(text(&a[0]), text(&a[1]), Some('\\'), true)?))
            })).operator("!~~*"),
            Builtin::new(concat!($prefix, "regexeq"), &[$left, $right], Bool, Body::Context(|c, a| {
                Ok(Datum::Bool(is_match(c, a, $flags)?))
            })).operator("~"),
            Builtin::new(concat!($prefix, "regexne"), &[$left, $right], Bool, Body::Context(|c, a| {
                Ok(Datum::Bool(!is_match(c, a, $flags)?))
            })).operator("!~"),
            Builtin::new(concat!($prefix, "icregexeq"), &[$left, $right], Bool, Body::Context(|c, a| {
                Ok(Datum::Bool(is_match(c, a, "i")?))
            })).operator("~*"),
            Builtin::new(concat!($prefix, "icregexne"), &[$left, $right], Bool, Body::Context(|c, a| {
                Ok(Datum::Bool(!is_match(c, a, "i")?))
            })).operator("!~*"),
        )*];
    };
}

patterns! {
    Text Text "text" false "";
    Bpchar Text "bpchar" false "";
    Name Text "name" false "";
    Citext Citext "citext" true "i";
    Citext Text "citext" true "i";
}

static OTHERS: &[Builtin] = &[
    // `LIKE ... ESCAPE`: rewrites the pattern to use a backslash as its escape character.
    Builtin::new(
        "like_escape",
        &[Text, Text],
        Text,
        Body::Plain(|a| {
            let escape = escape_character(text(&a[1]))?;
            let mut out = String::new();
            let mut characters = text(&a[0]).chars();
            while let Some(c) = characters.next() {
                interrupt::checkpoint();
                if Some(c) == escape {
                    out.push('\\');
                    out.extend(characters.next());
                } else if c == '\\' {
                    out.push_str("\\\\");
                } else {
                    out.push(c);
                }
            }
            Ok(Datum::text(out))
        }),
    ),
    Builtin::new(
        "similar_to_escape",
        &[Text],
        Text,
        Body::Plain(|a| similar_to_regex(text(&a[0]), Some('\\')).map(Datum::text)),
    ),
    Builtin::new(
        "similar_to_escape",
        &[Text, Text],
        Text,
        Body::Plain(|a| similar_to_regex(text(&a[0]), escape_character(text(&a[1]))?).map(Datum::text)),
    ),
    Builtin::new(
        "bytealike",
        &[Bytea, Bytea],
        Bool,
        Body::Plain(|a| bytes_like(bytea(&a[0]), bytea(&a[1])).map(Datum::Bool)),
    )
    .operator("~~"),
    Builtin::new(
        "byteanlike",
        &[Bytea, Bytea],
        Bool,
        Body::Plain(|a| bytes_like(bytea(&a[0]), bytea(&a[1])).map(|found| Datum::Bool(!found))),
    )
    .operator("!~~"),
    Builtin::new(
        "substring",
        &[Text, Text],
        Text,
        Body::Context(|c, a| regexp_substring(c, text(&a[0]), text(&a[1]))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "substring",
        &[Text, Text, Text],
        Text,
        Body::Context(|c, a| {
            let regex_text = similar_to_regex(text(&a[1]), escape_character(text(&a[2]))?)?;
            regexp_substring(c, text(&a[0]), &regex_text)
        }),
    )
    .collated(CollationDependence::REGEXP),
];

/// Dumps of PostgreSQL 12 and earlier spell `SIMILAR TO` with this function. A null escape string
/// selects the default.
pub(in crate::func) static SIMILAR_ESCAPE: &[Builtin] = &[Builtin::new(
    "similar_escape",
    &[Text, Text],
    Text,
    Body::Plain(|a| {
        let Some(pattern) = a[0].as_str() else { return Ok(Datum::Null) };
        similar_to_regex(pattern, escape_character(a[1].as_str().unwrap_or("\\"))?).map(Datum::text)
    }),
)
.non_strict()];

pub(super) static FUNCTIONS: &[Builtin] = PER_TYPE;
pub(super) static MORE: &[Builtin] = OTHERS;
