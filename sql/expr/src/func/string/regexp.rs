//! The `regexp_*` functions (PostgreSQL manual, "POSIX Regular Expressions").

use crate::func::CollationDependence;
use cairn_sql_types::builtin::{Bool, Int4, Text, TextArray};
use cairn_sql_types::regexp::regex_engine::{CaptureGroups, RegexSearch, prepare_search};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::super::args::*;
use super::super::table::{Rows, TableFunction};
use super::super::{Body, Builtin};
use super::byte_offset;
use crate::EvalContext;

fn invalid_parameter(name: &str, value: i32) -> SqlError {
    SqlError::new(
        SqlState::INVALID_PARAMETER_VALUE,
        format!("invalid value for parameter \"{name}\": {value}"),
    )
}

/// Returns the integer argument at index `at`, or `default` if it is omitted. Fails if it is below
/// `min`.
fn int_arg(args: &[Datum], at: usize, name: &str, min: i32, default: i32) -> Result<usize> {
    let value = args.get(at).map_or(default, int4);
    if value < min { Err(invalid_parameter(name, value)) } else { Ok(value as usize) }
}

/// Compiles the pattern `args[1]` with the flags at index `flags_at`, for a function that rejects
/// the flag `g`.
fn compile_non_global<'c>(
    c: &'c EvalContext,
    args: &[Datum],
    flags_at: usize,
    function: &str,
) -> Result<RegexSearch<'c>> {
    let flags = args.get(flags_at).map_or("", text);
    if flags.contains('g') {
        let message = format!("{function}() does not support the \"global\" option");
        let error = SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message);
        return Err(match function {
            "regexp_match" => error.hint("Use the regexp_matches function instead."),
            _ => error,
        });
    }
    prepare_search(c, text(&args[1]), flags)
}

fn group_datum(source: &str, span: &Option<std::ops::Range<usize>>) -> Datum {
    span.clone().map_or(Datum::Null, |span| Datum::text(&source[span]))
}

/// Returns the groups of a match as an array, or the whole match if the pattern has no groups.
fn groups_array(source: &str, groups: &CaptureGroups) -> Datum {
    let items = &groups[usize::from(groups.len() > 1)..];
    Datum::array(Text, items.iter().map(|span| group_datum(source, span)).collect())
}

/// Replaces the `n`th match, or all if `n` is 0, searching from the 1-based character position
/// `start`.
fn replace_matches(c: &EvalContext, args: &[Datum], flags: &str, start: usize, n: usize) -> Result<Datum> {
    let source = text(&args[0]);
    let from = byte_offset(source, start - 1);
    prepare_search(c, text(&args[1]), flags)?.replace(source, text(&args[2]), from, n).map(Datum::text)
}

pub(crate) fn replace_by_flags(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let flags = text(&args[3]);
    if let Some(digit) = flags.chars().next().filter(char::is_ascii_digit) {
        let message = format!("invalid regular expression option: \"{digit}\"");
        return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message).hint(
            "If you meant to use regexp_replace() with a start parameter, cast the fourth argument to integer explicitly.",
        ));
    }
    replace_matches(c, args, flags, 1, usize::from(!flags.contains('g')))
}

fn replace_from(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = int_arg(args, 3, "start", 1, 1)?;
    let n = int_arg(args, 4, "n", 0, 1)?;
    replace_matches(c, args, args.get(5).map_or("", text), start, n)
}

/// Returns the `n`th match, searching from the 1-based character position `start`.
fn nth_match(
    source: &str,
    search: &RegexSearch<'_>,
    start: usize,
    n: usize,
) -> Result<Option<CaptureGroups>> {
    let first = search.matches(source, byte_offset(source, start - 1)).take(n).collect::<Result<Vec<_>>>();
    first.map(|mut first| if first.len() == n { first.pop() } else { None })
}

fn regexp_count(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = int_arg(args, 2, "start", 1, 1)?;
    let source = text(&args[0]);
    let pattern = compile_non_global(c, args, 3, "regexp_count")?;
    let mut found = pattern.matches(source, byte_offset(source, start - 1));
    found.try_fold(0, |count, groups| groups.map(|_| count + 1)).map(Datum::Int4)
}

fn regexp_instr(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = int_arg(args, 2, "start", 1, 1)?;
    let n = int_arg(args, 3, "n", 1, 1)?;
    let end = int_arg(args, 4, "endoption", 0, 0)?;
    if end > 1 {
        return Err(invalid_parameter("endoption", end as i32));
    }
    let group = int_arg(args, 6, "subexpr", 0, 0)?;
    let source = text(&args[0]);
    let found = nth_match(source, &compile_non_global(c, args, 5, "regexp_instr")?, start, n)?;
    let span = found.and_then(|groups| groups.get(group).cloned().flatten());
    let characters = |at: usize| source[..at].chars().count() as i32 + 1;
    Ok(Datum::Int4(span.map_or(0, |span| characters(if end == 1 { span.end } else { span.start }))))
}

fn regexp_substr(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let start = int_arg(args, 2, "start", 1, 1)?;
    let n = int_arg(args, 3, "n", 1, 1)?;
    let group = int_arg(args, 5, "subexpr", 0, 0)?;
    let source = text(&args[0]);
    let found = nth_match(source, &compile_non_global(c, args, 4, "regexp_substr")?, start, n)?;
    Ok(found
        .and_then(|groups| groups.get(group).map(|span| group_datum(source, span)))
        .unwrap_or(Datum::Null))
}

pub(crate) fn regexp_match(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    let found = compile_non_global(c, args, 2, "regexp_match")?.captures(text(&args[0]), 0)?;
    Ok(found.map_or(Datum::Null, |groups| groups_array(text(&args[0]), &groups)))
}

fn regexp_like(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    compile_non_global(c, args, 2, "regexp_like")?.is_match(text(&args[0])).map(Datum::Bool)
}

fn split(c: &EvalContext, args: &[Datum], function: &str) -> Result<Vec<Datum>> {
    let pieces = compile_non_global(c, args, 2, function)?;
    Ok(pieces.split(text(&args[0]))?.into_iter().map(Datum::text).collect())
}

pub(crate) fn split_to_array(c: &EvalContext, args: &[Datum]) -> Result<Datum> {
    Ok(Datum::array(Text, split(c, args, "regexp_split_to_array")?))
}

/// Defines one overload per argument list, to cover the optional arguments.
macro_rules! regexps {
    ($($name:literal $result:ident $body:ident [$($args:tt)*];)*) => {
        pub(super) static FUNCTIONS: &[&[Builtin]] = &[$(&[$(regexps!(@one $name $result $body $args)),*]),*];
    };
    (@one $name:literal $result:ident $body:ident [$($kind:ident)*]) => {
        Builtin::new($name, &[$($kind),*], $result, Body::Context($body)).collated(CollationDependence::REGEXP)
    };
}

regexps! {
    "regexp_replace" Text replace_by_flags [[Text Text Text Text]];
    "regexp_replace" Text replace_from
        [[Text Text Text] [Text Text Text Int4] [Text Text Text Int4 Int4] [Text Text Text Int4 Int4 Text]];
    "regexp_count" Int4 regexp_count [[Text Text] [Text Text Int4] [Text Text Int4 Text]];
    "regexp_instr" Int4 regexp_instr
        [[Text Text] [Text Text Int4] [Text Text Int4 Int4] [Text Text Int4 Int4 Int4] [Text Text Int4 Int4 Int4 Text]
            [Text Text Int4 Int4 Int4 Text Int4]];
    "regexp_substr" Text regexp_substr
        [[Text Text] [Text Text Int4] [Text Text Int4 Int4] [Text Text Int4 Int4 Text] [Text Text Int4 Int4 Text Int4]];
    "regexp_match" TextArray regexp_match [[Text Text] [Text Text Text]];
    "regexp_like" Bool regexp_like [[Text Text] [Text Text Text]];
    "regexp_split_to_array" TextArray split_to_array [[Text Text] [Text Text Text]];
}

pub(crate) fn regexp_matches(c: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let source = text(&args[0]);
    let flags = args.get(2).map_or("", text);
    let limit = if flags.contains('g') { usize::MAX } else { 1 };
    let found = prepare_search(c, text(&args[1]), flags)?;
    let rows = found.matches(source, 0).take(limit).map(|groups| Ok(groups_array(source, &groups?)));
    let rows = rows.collect::<Result<Vec<Datum>>>()?;
    Ok(Box::new(rows.into_iter().map(|row| Ok(vec![row]))))
}

pub(crate) fn split_to_table(c: &EvalContext, args: &[Datum]) -> Result<Rows> {
    let rows = split(c, args, "regexp_split_to_table")?;
    Ok(Box::new(rows.into_iter().map(|row| Ok(vec![row]))))
}

pub(in crate::func) static SETS: &[TableFunction] = &[
    TableFunction::new("regexp_matches", &[Text, Text], &[("regexp_matches", TextArray)], regexp_matches)
        .collated(CollationDependence::REGEXP),
    TableFunction::new(
        "regexp_matches",
        &[Text, Text, Text],
        &[("regexp_matches", TextArray)],
        regexp_matches,
    )
    .collated(CollationDependence::REGEXP),
    TableFunction::new(
        "regexp_split_to_table",
        &[Text, Text],
        &[("regexp_split_to_table", Text)],
        split_to_table,
    )
    .collated(CollationDependence::REGEXP),
    TableFunction::new(
        "regexp_split_to_table",
        &[Text, Text, Text],
        &[("regexp_split_to_table", Text)],
        split_to_table,
    )
    .collated(CollationDependence::REGEXP),
];
