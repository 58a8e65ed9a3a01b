//! String functions and operators for `text` and `bytea` (PostgreSQL manual, "String Functions and
//! Operators"), and a few general ones such as `pg_typeof` and `pg_size_pretty`. Pattern matching,
//! digests and Unicode functions are in submodules.

mod bytes;
pub(super) mod digest;
mod pattern;
pub(super) mod regexp;
mod unicode;

use crate::func::CollationDependence;
use std::sync::Arc;

use cairn_sql_types::builtin::{Any, AnyElement, AnyNonArray, Bool, Bpchar, Bytea, Int4, Int8, Name, Text};
use cairn_sql_types::encoding::{ConversionDirection, Encoding};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::numeric::{Numeric, write_text};
use cairn_sql_types::regexp::regex_engine;
use cairn_sql_types::text::{MAX_TEXT_BYTES, check_length, too_large};
use cairn_sql_types::{
    Datum, Result, SqlError, SqlState, TextContext, Type, TypeKind, case_mapping, text_of,
};

use super::args::*;
use super::{Body, Builtin};
use crate::EvalContext;

/// Checks the length of a string that is about to be built, and reserves memory for it and for its
/// copy in a datum.
fn reserve_text(bytes: usize) -> Result<()> {
    check_length(bytes)?;
    interrupt::reserve(2 * bytes);
    Ok(())
}

/// `concat` and `concat_ws`.
fn concat_with_separator(parts: impl Iterator<Item = Arc<str>>, separator: &str) -> Result<Datum> {
    let parts: Vec<_> = parts.collect();
    let bytes: usize = parts.iter().map(|part| part.len()).sum();
    reserve_text(bytes + separator.len() * parts.len().saturating_sub(1))?;
    text_datum(parts.join(separator))
}

fn text_datum(value: impl Into<String>) -> Result<Datum> {
    Ok(Datum::text(value.into()))
}

/// `||`. The length is checked first, so that a loop that doubles a string cannot exhaust memory.
fn textcat(left: &str, right: &str) -> Result<Datum> {
    reserve_text(left.len() + right.len())?;
    text_datum([left, right].concat())
}

fn count_datum(n: usize) -> Result<Datum> {
    let out_of_range = |_| SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "integer out of range");
    i32::try_from(n).map(Datum::Int4).map_err(out_of_range)
}

/// Returns the byte offset of the character with index `n`, or the length of `s` if it is shorter.
fn byte_offset(s: &str, n: usize) -> usize {
    if s.is_ascii() { n.min(s.len()) } else { s.char_indices().nth(n).map_or(s.len(), |(at, _)| at) }
}

fn char_count(s: &str) -> usize {
    if s.is_ascii() { s.len() } else { s.chars().count() }
}

fn substring_body(args: &[Datum]) -> Result<Datum> {
    substring(text(&args[0]), int4(&args[1]), args.get(2).map(int4)).map(Datum::text)
}

/// `substring(s from start for length)`. Positions before 1 count toward the length.
pub(crate) fn substring(s: &str, start: i32, length: Option<i32>) -> Result<&str> {
    let end = match length {
        Some(n) if n < 0 => {
            return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
        }
        Some(n) => Some(i64::from(start) + i64::from(n)),
        None => None,
    };
    let first = i64::from(start).max(1) - 1;
    let from = byte_offset(s, first as usize);
    let to = match end {
        None => s.len(),
        Some(end) if end <= first + 1 => from,
        Some(end) => from + byte_offset(&s[from..], (end - 1 - first) as usize),
    };
    Ok(&s[from..to])
}

pub(super) fn position(haystack: &str, needle: &str) -> i32 {
    haystack.find(needle).map_or(0, |at| char_count(&haystack[..at]) as i32 + 1)
}

/// Returns the first `n` characters, or all but the last `-n` if `n` is negative.
fn left(s: &str, n: i32) -> &str {
    let keep = if n >= 0 { n as usize } else { char_count(s).saturating_sub(n.unsigned_abs() as usize) };
    &s[..byte_offset(s, keep)]
}

fn right(s: &str, n: i32) -> &str {
    let total = char_count(s);
    let skip = if n >= 0 { total.saturating_sub(n as usize) } else { n.unsigned_abs() as usize };
    &s[byte_offset(s, skip)..]
}

fn pad(s: &str, length: i32, fill: &str, is_left: bool) -> Result<Datum> {
    let length = length.max(0) as usize;
    if length > MAX_TEXT_BYTES / 4 {
        return Err(too_large());
    }
    let current_len = char_count(s);
    if current_len >= length || fill.is_empty() {
        return text_datum(&s[..byte_offset(s, length)]);
    }
    reserve_text(length)?;
    let padding: String = fill.chars().cycle().take(length - current_len).interruptible().collect();
    text_datum(if is_left { padding + s } else { [s, &padding].concat() })
}

fn trim<'a>(s: &'a str, set: &str, left: bool, right: bool) -> &'a str {
    let is_trimmed = |c: char| {
        interrupt::checkpoint();
        set.contains(c)
    };
    let mut s = s;
    if left {
        s = s.trim_start_matches(is_trimmed);
    }
    if right {
        s = s.trim_end_matches(is_trimmed);
    }
    s
}

fn split_part(s: &str, separator: &str, n: i32) -> Result<Datum> {
    if n == 0 {
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "field position must not be zero"));
    }
    if separator.is_empty() {
        return text_datum(if n == 1 || n == -1 { s } else { "" });
    }
    let index = n.unsigned_abs() as usize - 1;
    let part = if n > 0 {
        s.split(separator).interruptible().nth(index)
    } else {
        s.rsplit(separator).interruptible().nth(index)
    };
    text_datum(part.unwrap_or(""))
}

pub(super) fn translate(s: &str, from: &str, to: &str) -> String {
    let from: Vec<char> = from.chars().interruptible().collect();
    let to: Vec<char> = to.chars().interruptible().collect();
    s.chars()
        .interruptible()
        .filter_map(|c| match from.iter().position(|f| *f == c) {
            None => Some(c),
            Some(i) => to.get(i).copied(),
        })
        .collect()
}

/// Quotes `s` as a SQL string literal.
pub fn quote_literal(s: &str) -> String {
    let quoted = s.replace('\'', "''");
    if s.contains('\\') { format!("E'{}'", quoted.replace('\\', "\\\\")) } else { format!("'{quoted}'") }
}

fn chr(code: i32) -> Result<Datum> {
    let fail = |message: String| Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    match u32::try_from(code) {
        Ok(0) => fail("null character not permitted".into()),
        Err(_) => Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "character number must be positive")),
        Ok(code) => match char::from_u32(code) {
            Some(c) => text_datum(c.to_string()),
            None => fail(format!("requested character too large for encoding: {code}")),
        },
    }
}

fn repeat(s: &str, n: i32) -> Result<Datum> {
    let n = n.max(0) as usize;
    reserve_text(s.len().saturating_mul(n))?;
    text_datum(s.repeat(n))
}

/// Returns the text form of each non-NULL argument.
fn non_null_texts<'a>(
    context: &'a crate::EvalContext,
    types: &'a [Type],
    args: &'a [Datum],
) -> impl Iterator<Item = std::sync::Arc<str>> + 'a {
    args.iter().zip(types).filter_map(|(value, ty)| text_of(value, *ty, &context.text))
}

/// `format(pattern, ...)`. Supports `%s`, `%I`, `%L` and `%%`, with argument positions and widths.
fn format(context: &crate::EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let invalid = |m: String| SqlError::new(SqlState::INVALID_PARAMETER_VALUE, m);
    let Datum::Text(pattern) = &args[0] else { return Ok(Datum::Null) };
    let mut out = String::new();
    let mut next = 1;
    let mut rest = pattern.chars().peekable();
    while let Some(c) = rest.next() {
        interrupt::checkpoint();
        if c != '%' {
            out.push(c);
            continue;
        }
        if rest.next_if_eq(&'%').is_some() {
            out.push('%');
            continue;
        }
        let number = |rest: &mut std::iter::Peekable<std::str::Chars<'_>>| {
            let mut n = None;
            while let Some(d) = rest.next_if(char::is_ascii_digit) {
                let d = d.to_digit(10).expect("a digit") as usize;
                n = Some(n.unwrap_or(0usize).saturating_mul(10).saturating_add(d));
            }
            n
        };
        let mut width = number(&mut rest);
        let mut position = None;
        let mut is_left = false;
        if let Some(n) = width
            && rest.next_if_eq(&'$').is_some()
        {
            if n == 0 {
                return Err(invalid("format specifies argument 0, but arguments are numbered from 1".into()));
            }
            position = Some(n);
            width = None;
        }
        if rest.next_if_eq(&'-').is_some() {
            is_left = true;
        }
        // `*` takes the width from an argument. A negative width means left-justified.
        if rest.next_if_eq(&'*').is_some() {
            let explicit_index = number(&mut rest);
            if explicit_index.is_some() && rest.next_if_eq(&'$').is_none() {
                return Err(invalid("width argument position must be ended by \"$\"".into()));
            }
            if explicit_index == Some(0) {
                return Err(invalid("format specifies argument 0, but arguments are numbered from 1".into()));
            }
            let index = explicit_index.unwrap_or(next);
            next = index.saturating_add(1);
            let value = args.get(index).ok_or_else(|| invalid("too few arguments for format()".into()))?;
            let formatted = text_of(value, types[index], &context.text);
            let length = formatted.map_or(Ok(0), |text| text.trim().parse::<i32>());
            let length = length.map_err(|_| cairn_sql_types::text::invalid_syntax("integer", "width"))?;
            is_left |= length < 0;
            width = Some(length.unsigned_abs() as usize);
        }
        if width.is_none() {
            width = number(&mut rest);
        }
        let Some(kind) = rest.next() else {
            return Err(
                invalid("unterminated format() type specifier".into()).hint("For a single \"%\" use \"%%\".")
            );
        };
        if !matches!(kind, 's' | 'I' | 'L') {
            return Err(invalid(format!("unrecognized format() type specifier \"{kind}\""))
                .hint("For a single \"%\" use \"%%\"."));
        }
        let index = position.unwrap_or(next);
        next = index.saturating_add(1);
        let Some(value) = args.get(index) else {
            return Err(invalid("too few arguments for format()".into()));
        };
        let formatted = text_of(value, types[index], &context.text);
        let formatted = match (kind, formatted) {
            ('s', formatted) => formatted.map_or(String::new(), |s| s.to_string()),
            ('L', None) => "NULL".to_owned(),
            ('L', Some(s)) => quote_literal(&s),
            (_, Some(s)) => quote_identifier(&s),
            (_, None) => {
                return Err(SqlError::new(
                    SqlState::NULL_NOT_ALLOWED,
                    "null values cannot be formatted as an SQL identifier",
                ));
            }
        };
        let width = width.unwrap_or(0);
        if width > MAX_TEXT_BYTES / 4 {
            return Err(too_large());
        }
        interrupt::reserve(width);
        let fill = width.saturating_sub(formatted.chars().count());
        if !is_left {
            out.extend(std::iter::repeat_n(' ', fill));
        }
        out.push_str(&formatted);
        if is_left {
            out.extend(std::iter::repeat_n(' ', fill));
        }
        check_length(out.len())?;
    }
    text_datum(out)
}

fn encode(bytes: &[u8], encoding: &str) -> Result<Datum> {
    let mut out = Vec::new();
    match encoding.to_ascii_lowercase().as_str() {
        "hex" => {
            cairn_sql_types::write_text(
                &Datum::Bytea(bytes.into()),
                Type::new(Bytea),
                &Default::default(),
                &mut out,
            );
            out.drain(..2);
        }
        "base64" => {
            const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
            let mut line = 0;
            for chunk in bytes.chunks(3) {
                interrupt::checkpoint();
                let n = chunk.iter().fold(0u32, |n, b| n << 8 | u32::from(*b)) << (8 * (3 - chunk.len()));
                for i in 0..4 {
                    out.push(if i <= chunk.len() {
                        ALPHABET[(n >> (18 - 6 * i)) as usize & 63]
                    } else {
                        b'='
                    });
                }
                line += 4;
                if line >= 76 {
                    out.push(b'\n');
                    line = 0;
                }
            }
        }
        "escape" => {
            for b in bytes {
                interrupt::checkpoint();
                match b {
                    b'\\' => out.extend_from_slice(b"\\\\"),
                    0 | 0x80.. => out.extend_from_slice(format!("\\{b:03o}").as_bytes()),
                    _ => out.push(*b),
                }
            }
        }
        _ => return Err(unknown_encoding(encoding)),
    }
    text_datum(String::from_utf8(out).expect("these encodings are ASCII"))
}

fn unknown_encoding(name: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("unrecognized encoding: \"{name}\""))
}

fn decode(s: &str, encoding: &str) -> Result<Datum> {
    let bytes = match encoding.to_ascii_lowercase().as_str() {
        "hex" => cairn_sql_types::text::parse_bytea(&format!("\\x{s}"))?,
        "escape" => cairn_sql_types::text::parse_bytea(s)?,
        "base64" => {
            let mut out = Vec::new();
            let (mut bits, mut count, mut padding) = (0u32, 0, 0);
            for c in s.bytes().filter(|b| !b.is_ascii_whitespace()) {
                interrupt::checkpoint();
                let v = match c {
                    b'A'..=b'Z' => c - b'A',
                    b'a'..=b'z' => c - b'a' + 26,
                    b'0'..=b'9' => c - b'0' + 52,
                    b'+' => 62,
                    b'/' => 63,
                    b'=' if padding > 0 => 0,
                    b'=' if count >= 2 => {
                        padding = 4 - count;
                        0
                    }
                    _ => {
                        return Err(SqlError::new(
                            SqlState::INVALID_PARAMETER_VALUE,
                            format!(
                                "invalid symbol \"{}\" found while decoding base64 sequence",
                                char::from(c)
                            ),
                        ));
                    }
                };
                bits = bits << 6 | u32::from(v);
                count += 1;
                if count == 4 {
                    out.extend_from_slice(&bits.to_be_bytes()[1..4 - padding]);
                    (bits, count) = (0, 0);
                }
            }
            if count != 0 {
                return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "invalid base64 end sequence")
                    .hint("Input data is missing padding, is truncated, or is otherwise corrupted."));
            }
            out
        }
        _ => return Err(unknown_encoding(encoding)),
    };
    Ok(Datum::Bytea(bytes.into()))
}

macro_rules! t1 {
    ($name:literal, $result:ident, |$s:ident| $body:expr) => {
        Builtin::new(
            $name,
            &[Text],
            $result,
            Body::Plain(|a| {
                let $s = text(&a[0]);
                $body
            }),
        )
    };
}

macro_rules! t2 {
    ($name:literal, $result:ident, |$s:ident, $t:ident| $body:expr) => {
        Builtin::new(
            $name,
            &[Text, Text],
            $result,
            Body::Plain(|a| {
                let ($s, $t) = (text(&a[0]), text(&a[1]));
                $body
            }),
        )
    };
}

/// Returns the result of `value::text`. This is the output form, except that booleans are spelled
/// out.
fn cast_to_text(value: &Datum, ty: Type, context: &TextContext) -> Arc<str> {
    match value {
        Datum::Bool(true) => "true".into(),
        Datum::Bool(false) => "false".into(),
        _ => text_of(value, ty, context).expect("strict functions are not called with NULL"),
    }
}

static TEXTS: &[Builtin] = &[
    t2!("textcat", Text, |s, t| textcat(s, t)).operator("||"),
    Builtin::new(
        "textanycat",
        &[Text, AnyNonArray],
        Text,
        Body::Typed(|c, types, a| {
            let right = cast_to_text(&a[1], types[1], &c.text);
            textcat(text(&a[0]), &right)
        }),
    )
    .stable()
    .operator("||"),
    Builtin::new(
        "anytextcat",
        &[AnyNonArray, Text],
        Text,
        Body::Typed(|c, types, a| {
            let left = cast_to_text(&a[0], types[0], &c.text);
            textcat(&left, text(&a[1]))
        }),
    )
    .stable()
    .operator("||"),
    Builtin::new(
        "byteacat",
        &[Bytea, Bytea],
        Bytea,
        Body::Plain(|a| {
            let (left, right) = (bytea(&a[0]), bytea(&a[1]));
            reserve_text(left.len() + right.len())?;
            Ok(Datum::Bytea([left, right].concat().into()))
        }),
    )
    .operator("||"),
    t1!("length", Int4, |s| count_datum(char_count(s))),
    t1!("char_length", Int4, |s| count_datum(char_count(s))),
    t1!("character_length", Int4, |s| count_datum(char_count(s))),
    Builtin::new(
        "length",
        &[Bpchar],
        Int4,
        Body::Plain(|a| count_datum(char_count(cairn_sql_types::order::trim_blanks(text(&a[0]))))),
    ),
    Builtin::new(
        "char_length",
        &[Bpchar],
        Int4,
        Body::Plain(|a| count_datum(char_count(cairn_sql_types::order::trim_blanks(text(&a[0]))))),
    ),
    Builtin::new("length", &[Bytea], Int4, Body::Plain(|a| count_datum(bytea(&a[0]).len()))),
    t1!("octet_length", Int4, |s| count_datum(s.len())),
    Builtin::new("octet_length", &[Bpchar], Int4, Body::Plain(|a| count_datum(text(&a[0]).len()))),
    Builtin::new("octet_length", &[Bytea], Int4, Body::Plain(|a| count_datum(bytea(&a[0]).len()))),
    t1!("bit_length", Int4, |s| count_datum(s.len() * 8)),
    t1!("lower", Text, |s| text_datum(case_mapping::to_lower(s)))
        .infallible()
        .collated(CollationDependence::ConvertsCase),
    t1!("upper", Text, |s| text_datum(case_mapping::to_upper(s)))
        .infallible()
        .collated(CollationDependence::ConvertsCase),
    // As in PostgreSQL's collations from the C library, simple folding is lower-casing.
    t1!("casefold", Text, |s| text_datum(case_mapping::to_lower(s)))
        .collated(CollationDependence::ConvertsCase),
    t1!("initcap", Text, |s| text_datum(case_mapping::initcap(s)))
        .collated(CollationDependence::ConvertsCase),
    t1!("reverse", Text, |s| text_datum(s.chars().rev().interruptible().collect::<String>())),
    t1!("ascii", Int4, |s| Ok(Datum::Int4(s.chars().next().map_or(0, |c| c as i32)))),
    Builtin::new("chr", &[Int4], Text, Body::Plain(|a| chr(int4(&a[0])))),
    Builtin::new("substring", &[Text, Int4], Text, Body::Plain(substring_body))
        .kernel(super::Kernel::Substring),
    Builtin::new("substring", &[Text, Int4, Int4], Text, Body::Plain(substring_body))
        .kernel(super::Kernel::Substring),
    Builtin::new("substr", &[Text, Int4], Text, Body::Plain(substring_body)).kernel(super::Kernel::Substring),
    Builtin::new("substr", &[Text, Int4, Int4], Text, Body::Plain(substring_body))
        .kernel(super::Kernel::Substring),
    t2!("position", Int4, |s, t| Ok(Datum::Int4(position(s, t)))).collated(CollationDependence::SUBSTRING),
    t2!("strpos", Int4, |s, t| Ok(Datum::Int4(position(s, t)))).collated(CollationDependence::SUBSTRING),
    Builtin::new("left", &[Text, Int4], Text, Body::Plain(|a| text_datum(left(text(&a[0]), int4(&a[1]))))),
    Builtin::new("right", &[Text, Int4], Text, Body::Plain(|a| text_datum(right(text(&a[0]), int4(&a[1]))))),
    Builtin::new("lpad", &[Text, Int4], Text, Body::Plain(|a| pad(text(&a[0]), int4(&a[1]), " ", true))),
    Builtin::new(
        "lpad",
        &[Text, Int4, Text],
        Text,
        Body::Plain(|a| pad(text(&a[0]), int4(&a[1]), text(&a[2]), true)),
    ),
    Builtin::new("rpad", &[Text, Int4], Text, Body::Plain(|a| pad(text(&a[0]), int4(&a[1]), " ", false))),
    Builtin::new(
        "rpad",
        &[Text, Int4, Text],
        Text,
        Body::Plain(|a| pad(text(&a[0]), int4(&a[1]), text(&a[2]), false)),
    ),
    t1!("btrim", Text, |s| text_datum(trim(s, " ", true, true))),
    t1!("ltrim", Text, |s| text_datum(trim(s, " ", true, false))),
    t1!("rtrim", Text, |s| text_datum(trim(s, " ", false, true))),
    t2!("btrim", Text, |s, t| text_datum(trim(s, t, true, true))),
    t2!("ltrim", Text, |s, t| text_datum(trim(s, t, true, false))),
    t2!("rtrim", Text, |s, t| text_datum(trim(s, t, false, true))),
    Builtin::new(
        "replace",
        &[Text, Text, Text],
        Text,
        Body::Plain(|a| {
            let (s, from, to) = (text(&a[0]), text(&a[1]), text(&a[2]));
            if from.is_empty() {
                return text_datum(s);
            }
            if to.len() > from.len() {
                let grown = s.matches(from).interruptible().count().saturating_mul(to.len() - from.len());
                reserve_text(s.len().saturating_add(grown))?;
            }
            let (mut out, mut copied) = (String::with_capacity(s.len()), 0);
            for (at, _) in s.match_indices(from).interruptible() {
                out.extend([&s[copied..at], to]);
                copied = at + from.len();
            }
            text_datum(out + &s[copied..])
        }),
    )
    .collated(CollationDependence::SUBSTRING),
    Builtin::new(
        "translate",
        &[Text, Text, Text],
        Text,
        Body::Plain(|a| text_datum(translate(text(&a[0]), text(&a[1]), text(&a[2])))),
    ),
    Builtin::new(
        "overlay",
        &[Text, Text, Int4, Int4],
        Text,
        Body::Plain(|a| overlay(text(&a[0]), text(&a[1]), int4(&a[2]), int4(&a[3]))),
    ),
    Builtin::new(
        "overlay",
        &[Text, Text, Int4],
        Text,
        Body::Plain(|a| overlay(text(&a[0]), text(&a[1]), int4(&a[2]), char_count(text(&a[1])) as i32)),
    ),
    Builtin::new("repeat", &[Text, Int4], Text, Body::Plain(|a| repeat(text(&a[0]), int4(&a[1])))),
    Builtin::new(
        "split_part",
        &[Text, Text, Int4],
        Text,
        Body::Plain(|a| split_part(text(&a[0]), text(&a[1]), int4(&a[2]))),
    )
    .collated(CollationDependence::SUBSTRING),
    t2!("starts_with", Bool, |s, t| Ok(Datum::Bool(s.starts_with(t))))
        .collated(CollationDependence::SUBSTRING)
        .operator("^@"),
    Builtin::new(
        "concat",
        &[Any],
        Text,
        Body::Typed(|c, types, a| concat_with_separator(non_null_texts(c, types, a), "")),
    )
    .stable()
    .non_strict()
    .variadic(),
    Builtin::new(
        "concat_ws",
        &[Text, Any],
        Text,
        Body::Typed(|c, types, a| {
            let Datum::Text(separator) = &a[0] else { return Ok(Datum::Null) };
            concat_with_separator(non_null_texts(c, &types[1..], &a[1..]), separator)
        }),
    )
    .stable()
    .non_strict()
    .variadic(),
    Builtin::new("format", &[Text], Text, Body::Typed(format)).stable().non_strict(),
    Builtin::new("format", &[Text, Any], Text, Body::Typed(format)).stable().non_strict().variadic(),
    t1!("quote_ident", Text, |s| text_datum(quote_identifier(s))),
    t1!("quote_literal", Text, |s| text_datum(quote_literal(s))),
    Builtin::new(
        "quote_literal",
        &[AnyElement],
        Text,
        Body::Typed(|c, types, a| text_datum(quote_literal(&cast_to_text(&a[0], types[0], &c.text)))),
    )
    .stable(),
    Builtin::new(
        "quote_nullable",
        &[Text],
        Text,
        Body::Plain(|a| match &a[0] {
            Datum::Text(s) => text_datum(quote_literal(s)),
            _ => text_datum("NULL"),
        }),
    )
    .non_strict(),
    Builtin::new(
        "quote_nullable",
        &[AnyElement],
        Text,
        Body::Typed(|c, types, a| match &a[0] {
            Datum::Null => text_datum("NULL"),
            value => text_datum(quote_literal(&cast_to_text(value, types[0], &c.text))),
        }),
    )
    .stable()
    .non_strict(),
    Builtin::new("encode", &[Bytea, Text], Text, Body::Plain(|a| encode(bytea(&a[0]), text(&a[1])))),
    Builtin::new("decode", &[Text, Text], Bytea, Body::Plain(|a| decode(text(&a[0]), text(&a[1])))),
    Builtin::new(
        "convert_from",
        &[Bytea, Name],
        Text,
        Body::Plain(|a| {
            text_datum(cairn_sql_types::binary::validate_utf8(
                &lookup_encoding(&a[1])?.convert_text(bytea(&a[0]), ConversionDirection::FromClient)?,
            )?)
        }),
    ),
    Builtin::new(
        "convert_to",
        &[Text, Name],
        Bytea,
        Body::Plain(|a| {
            Ok(Datum::Bytea(
                lookup_encoding(&a[1])?
                    .convert_text(text(&a[0]).as_bytes(), ConversionDirection::ToClient)?
                    .into(),
            ))
        }),
    ),
];

fn lookup_encoding(name: &Datum) -> Result<Encoding> {
    let name = text(name);
    Encoding::from_name(name).ok_or_else(|| SqlError::unsupported(format!("encoding \"{name}\"")))
}

fn overlay(s: &str, replacement: &str, start: i32, length: i32) -> Result<Datum> {
    if start <= 0 {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let head = substring(s, 1, Some(start - 1))?;
    let tail = substring(s, start.saturating_add(length), None)?;
    text_datum([head, replacement, tail].concat())
}

static OTHERS: &[Builtin] = &[
    Builtin::new(
        "pg_typeof",
        &[Any],
        TypeKind::Regtype,
        Body::Typed(|_, types, _| Ok(Datum::Oid(types[0].oid()))),
    )
    .non_strict(),
    Builtin::new(
        "pg_column_size",
        &[Any],
        Int4,
        Body::Typed(|c, types, a| {
            let mut out = Vec::new();
            cairn_sql_types::write_binary(&a[0], types[0], &c.text, &mut out);
            count_datum(out.len() + if types[0].kind.info().length < 0 { 4 } else { 0 })
        }),
    ),
    Builtin::new(
        "num_nulls",
        &[Any],
        Int4,
        Body::Plain(|a| count_datum(a.iter().filter(|d| d.is_null()).count())),
    )
    .non_strict()
    .variadic(),
    Builtin::new(
        "num_nonnulls",
        &[Any],
        Int4,
        Body::Plain(|a| count_datum(a.iter().filter(|d| !d.is_null()).count())),
    )
    .non_strict()
    .variadic(),
    Builtin::new("pg_size_pretty", &[Int8], Text, Body::Plain(|a| text_datum(size_pretty(int8(&a[0]))))),
    Builtin::new(
        "pg_size_pretty",
        &[TypeKind::Numeric],
        Text,
        Body::Plain(|a| size_pretty_numeric(numeric(&a[0]))),
    ),
    Builtin::new("pg_size_bytes", &[Text], Int8, Body::Plain(|a| size_bytes(text(&a[0])))),
];

/// `pg_size_bytes`: converts a size such as `1.5 GB` to bytes.
fn size_bytes(size: &str) -> Result<Datum> {
    const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];
    let invalid = || SqlError::new(SqlState::INVALID_PARAMETER_VALUE, format!("invalid size: \"{size}\""));
    let is_number = |c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.');
    let trimmed = size.trim();
    let (number, unit) = trimmed.split_at(trimmed.find(|c| !is_number(c)).unwrap_or(trimmed.len()));
    let unit = unit.trim_start();
    let number = cairn_sql_types::numeric::parse(number).ok().flatten().ok_or_else(invalid)?;
    let power = match UNITS.iter().position(|candidate| candidate.eq_ignore_ascii_case(unit)) {
        _ if unit.is_empty() || unit.eq_ignore_ascii_case("b") => 0,
        Some(power) => power,
        None => {
            return Err(invalid()
                .detail(format!("Invalid size unit: \"{unit}\"."))
                .hint("Valid units are \"bytes\", \"B\", \"kB\", \"MB\", \"GB\", \"TB\", and \"PB\"."));
        }
    };
    let bytes = number.mul(&Numeric::from(1i64 << (10 * power)))?;
    Ok(Datum::Int8(bytes.round(0)?.to_i64("bigint")?))
}

/// `pg_size_pretty(numeric)`. A fractional part is shown only if the unit is bytes.
fn size_pretty_numeric(size: &Numeric) -> Result<Datum> {
    let whole = size.trunc(0)?.to_i64("bigint")?;
    if whole.unsigned_abs() >= 10 * 1024 {
        return text_datum(size_pretty(whole));
    }
    let mut text = Vec::new();
    write_text(size, &mut text);
    text_datum(format!("{} bytes", String::from_utf8_lossy(&text)))
}

/// `pg_size_pretty`: formats a size in the smallest unit in which it is below 10,240.
pub fn size_pretty(size: i64) -> String {
    let mut value = size;
    let mut last = "bytes";
    for (i, unit) in ["bytes", "kB", "MB", "GB", "TB", "PB"].into_iter().enumerate() {
        last = unit;
        let limit = if i == 0 { 10 * 1024 } else { 20 * 1024 - 1 };
        if value.unsigned_abs() < limit as u64 || unit == "PB" {
            break;
        }
        // Keep one extra bit of precision for the final rounding.
        value = if i == 0 { value / 512 } else { value / 1024 };
    }
    if last != "bytes" {
        value = (value + value.signum()) / 2;
    }
    format!("{value} {last}")
}

pub(super) static LISTS: &[&[Builtin]] = &[
    TEXTS,
    OTHERS,
    pattern::FUNCTIONS,
    pattern::MORE,
    bytes::FUNCTIONS,
    digest::FUNCTIONS,
    unicode::FUNCTIONS,
    super::contrib::citext::FUNCTIONS,
    regexp::FUNCTIONS[0],
    regexp::FUNCTIONS[1],
    regexp::FUNCTIONS[2],
    regexp::FUNCTIONS[3],
    regexp::FUNCTIONS[4],
    regexp::FUNCTIONS[5],
    regexp::FUNCTIONS[6],
    regexp::FUNCTIONS[7],
];

pub(super) use pattern::SIMILAR_ESCAPE;
pub(super) use regexp::SETS;

pub use pattern::like_prefix;

/// Whether a text has a match of a regular expression.
pub(super) fn matches_regex(context: &EvalContext, text: &str, pattern: &str, flags: &str) -> Result<bool> {
    regex_engine::prepare_search(context, pattern, flags)?.is_match(text)
}
