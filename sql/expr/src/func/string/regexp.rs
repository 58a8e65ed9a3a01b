//! The functions named `regexp_…`.

use super::super::args::*;
use super::super::table::{Rows, TableFunction};
use super::super::{Body, Builtin};
use super::byte_of;
use crate::expr::EvalContext;
use crate::types::Datum;
use crate::types::builtin::{Bool, Int4, Text, TextArray};
use crate::types::regexp::posix::{Groups, Search, pattern};
use crate::{Result, SqlError, SqlState};

fn invalid(name: &str, value: i32) -> SqlError {
    SqlError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("invalid value for parameter \"{name}\": {value}"),
    )
}

/// An integer argument, which has a least value, or its default.
fn number(args: &[Datum], at: usize, name: &str, least: i32, default: i32) -> Result<usize> {
    let value = args.get(at).map_or(default, int4);
    if value < least { Err(invalid(name, value)) } else { Ok(value as usize) }
}

/// The pattern with the flags at a place of the arguments. Functions that look for one match take no `g`.
fn compiled<'c>(c: &'c EvalContext, args: &[Datum], flags_at: usize, function: &str) -> Result<Search<'c>> {
    let flags = args.get(flags_at).map_or("", text);
    if flags.contains('g') {
        let message = format!("{function}() does not support the \"global\" option");
        let error = SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        return Err(match function {
            "regexp_match" => error.hint("Use the regexp_matches function instead."),
            _ => error,
        });
    }
    pattern(c, text(&args[1]), flags)
}

fn item(source: &str, place: &Option<std::ops::Range<usize>>) -> Datum {
    place.clone().map_or(Datum::Null, |place| Datum::text(&source[place]))
}

/// The groups of a match, or all of it where there are none.
fn items(source: &str, groups: &Groups) -> Datum {
    let items = &groups[usize::from(groups.len() > 1)..];
    Datum::array(Text, items.iter().map(|place| item(source, place)).collect())
}

/// `regexp_replace` from a character on: the `n`th match, or all of them (0).
fn replaced(c: &EvalContext, args: &[Datum], flags: &str, start: usize, n: usize) -> Result<Datum> {
    let source = text(&args[0]);
    let from = byte_of(source, start - 1);
    pattern(c, text(&args[1]), flags)?.replace(source, text(&args[2]), from, n).map(Datum::text)
}

pub(super) fn replace_by_flags(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let flags = text(&args[3]);
    if let Some(digit) = flags.chars().next().filter(char::is_ascii_digit) {
        let message = format!("invalid regular expression option: \"{digit}\"");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message).hint(
            "If you meant to use regexp_replace() with a start parameter, cast the fourth argument to integer explicitly.",
        ));
    }
    replaced(c, args, flags, 1, usize::from(!flags.contains('g')))
}

fn replace_from(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = number(args, 3, "start", 1, 1)?;
    let n = number(args, 4, "n", 0, 1)?;
    replaced(c, args, args.get(5).map_or("", text), start, n)
}

/// The `n`th match from a character on.
fn nth(source: &str, of: &Search<'_>, start: usize, n: usize) -> Result<Option<Groups>> {
    let first = of.matches(source, byte_of(source, start - 1)).take(n).collect::<Result<Vec<_>>>();
    first.map(|mut first| if first.len() == n { first.pop() } else { None })
}

fn count(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = number(args, 2, "start", 1, 1)?;
    let source = text(&args[0]);
    let pattern = compiled(c, args, 3, "regexp_count")?;
    let mut found = pattern.matches(source, byte_of(source, start - 1));
    found.try_fold(0, |count, groups| groups.map(|_| count + 1)).map(Datum::Int4)
}

fn instr(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = number(args, 2, "start", 1, 1)?;
    let n = number(args, 3, "n", 1, 1)?;
    let end = number(args, 4, "endoption", 0, 0)?;
    if end > 1 {
        return Err(invalid("endoption", end as i32));
    }
    let group = number(args, 6, "subexpr", 0, 0)?;
    let source = text(&args[0]);
    let found = nth(source, &compiled(c, args, 5, "regexp_instr")?, start, n)?;
    let place = found.and_then(|groups| groups.get(group).cloned().flatten());
    let characters = |at: usize| source[..at].chars().count() as i32 + 1;
    Ok(Datum::Int4(place.map_or(0, |place| characters(if end == 1 { place.end } else { place.start }))))
}

fn substr(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = number(args, 2, "start", 1, 1)?;
    let n = number(args, 3, "n", 1, 1)?;
    let group = number(args, 5, "subexpr", 0, 0)?;
    let source = text(&args[0]);
    let found = nth(source, &compiled(c, args, 4, "regexp_substr")?, start, n)?;
    Ok(found.and_then(|groups| groups.get(group).map(|place| item(source, place))).unwrap_or(Datum::Null))
}

pub(super) fn first(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let found = compiled(c, args, 2, "regexp_match")?.groups(text(&args[0]), 0)?;
    Ok(found.map_or(Datum::Null, |groups| items(text(&args[0]), &groups)))
}

fn like(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    compiled(c, args, 2, "regexp_like")?.is_match(text(&args[0])).map(Datum::Bool)
}

fn split(c: &EvalContext, args: &[Datum], function: &str) -> Result<Vec<Datum>> {
    let pieces = compiled(c, args, 2, function)?;
    Ok(pieces.split(text(&args[0]))?.into_iter().map(Datum::text).collect())
}

pub(super) fn split_to_array(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::array(Text, split(c, args, "regexp_split_to_array")?))
}

/// The functions that take from two to all of their arguments.
macro_rules! regexps {
    ($($name:literal $result:ident $body:ident [$($args:tt)*];)*) => {
        pub(super) static FUNCTIONS: &[&[Builtin]] = &[$(&[$(regexps!(@one $name $result $body $args)),*]),*];
    };
    (@one $name:literal $result:ident $body:ident [$($kind:ident)*]) => {
        Builtin::new($name, &[$($kind),*], $result, Body::Context($body))
    };
}

regexps! {
    "regexp_replace" Text replace_by_flags [[Text Text Text Text]];
    "regexp_replace" Text replace_from
        [[Text Text Text] [Text Text Text Int4] [Text Text Text Int4 Int4] [Text Text Text Int4 Int4 Text]];
    "regexp_count" Int4 count [[Text Text] [Text Text Int4] [Text Text Int4 Text]];
    "regexp_instr" Int4 instr
        [[Text Text] [Text Text Int4] [Text Text Int4 Int4] [Text Text Int4 Int4 Int4] [Text Text Int4 Int4 Int4 Text]
            [Text Text Int4 Int4 Int4 Text Int4]];
    "regexp_substr" Text substr
        [[Text Text] [Text Text Int4] [Text Text Int4 Int4] [Text Text Int4 Int4 Text] [Text Text Int4 Int4 Text Int4]];
    "regexp_match" TextArray first [[Text Text] [Text Text Text]];
    "regexp_like" Bool like [[Text Text] [Text Text Text]];
    "regexp_split_to_array" TextArray split_to_array [[Text Text] [Text Text Text]];
}

pub(super) fn all(c: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let source = text(&args[0]);
    let flags = args.get(2).map_or("", text);
    let most = if flags.contains('g') { usize::MAX } else { 1 };
    let found = pattern(c, text(&args[1]), flags)?;
    let rows = found.matches(source, 0).take(most).map(|groups| Ok(items(source, &groups?)));
    let rows = rows.collect::<Result<Vec<Datum>>>()?;
    Ok(Box::new(rows.into_iter().map(|row| Ok(vec![row]))))
}

pub(super) fn pieces(c: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let rows = split(c, args, "regexp_split_to_table")?;
    Ok(Box::new(rows.into_iter().map(|row| Ok(vec![row]))))
}

pub(in crate::func) static SETS: &[TableFunction] = &[
    TableFunction::new("regexp_matches", &[Text, Text], &[("regexp_matches", TextArray)], all),
    TableFunction::new("regexp_matches", &[Text, Text, Text], &[("regexp_matches", TextArray)], all),
    TableFunction::new("regexp_split_to_table", &[Text, Text], &[("regexp_split_to_table", Text)], pieces),
    TableFunction::new(
        "regexp_split_to_table",
        &[Text, Text, Text],
        &[("regexp_split_to_table", Text)],
        pieces,
    ),
];
