//! Case-insensitive overloads of the string search functions, for the `citext` extension. Without
//! them, a call would resolve to the case-sensitive `text` version.

use crate::func::CollationDependence;
use std::cmp::Ordering;

use cairn_sql_types::builtin::{Citext, Int4, Text, TextArray};
use cairn_sql_types::case_mapping::{to_lower, to_upper};
use cairn_sql_types::{Datum, Result, compare, interrupt};

use super::super::args::*;
use super::super::table::TableFunction;
use super::super::{Body, Builtin};
use crate::EvalContext;
use crate::func::string::regexp::{
    regexp_match, regexp_matches, replace_by_flags, split_to_array, split_to_table,
};
use crate::func::string::{position, translate};

/// Returns `args` with `i` added to the flags at index `flags_at`, unless the flags contain `c`
/// (case-sensitive).
fn with_ignore_case(args: &[Datum], flags_at: usize) -> Vec<Datum> {
    let mut args = args.to_vec();
    let flags = args.get(flags_at).map_or("", text);
    if !flags.contains('c') {
        let flags = Datum::text(format!("{flags}i"));
        args.truncate(flags_at);
        args.push(flags);
    }
    args
}

/// Escapes a string so that, as a regular expression, it matches only itself.
fn escape_regex(value: &Datum) -> Datum {
    let mut pattern = String::new();
    for c in text(value).chars() {
        interrupt::checkpoint();
        if !c.is_alphanumeric() && c != '_' {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    Datum::text(pattern)
}

fn replace(c: &EvalContext, a: &[Datum]) -> Result<Datum> {
    replace_by_flags(c, &[a[0].clone(), escape_regex(&a[1]), a[2].clone(), Datum::text("gi")])
}

fn split_part(c: &EvalContext, a: &[Datum]) -> Result<Datum> {
    let parts = split_to_array(c, &[a[0].clone(), escape_regex(&a[1]), Datum::text("i")])?;
    let part = usize::try_from(int4(&a[2])).ok().and_then(|n| array(&parts).items.get(n.checked_sub(1)?));
    Ok(part.cloned().unwrap_or(Datum::Null))
}

fn citext_cmp(a: &[Datum]) -> Ordering {
    compare(&a[0], &a[1], Citext)
}

pub(crate) static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "citext_cmp",
        &[Citext, Citext],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(citext_cmp(a) as i32))),
    ),
    Builtin::new(
        "citext_smaller",
        &[Citext, Citext],
        Citext,
        Body::Plain(|a| Ok(a[usize::from(citext_cmp(a).is_ge())].clone())),
    ),
    Builtin::new(
        "citext_larger",
        &[Citext, Citext],
        Citext,
        Body::Plain(|a| Ok(a[usize::from(citext_cmp(a).is_le())].clone())),
    ),
    Builtin::new(
        "regexp_match",
        &[Citext, Citext],
        TextArray,
        Body::Context(|c, a| regexp_match(c, &with_ignore_case(a, 2))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "regexp_match",
        &[Citext, Citext, Text],
        TextArray,
        Body::Context(|c, a| regexp_match(c, &with_ignore_case(a, 2))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "regexp_replace",
        &[Citext, Citext, Text],
        Text,
        Body::Context(|c, a| replace_by_flags(c, &with_ignore_case(a, 3))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "regexp_replace",
        &[Citext, Citext, Text, Text],
        Text,
        Body::Context(|c, a| replace_by_flags(c, &with_ignore_case(a, 3))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "regexp_split_to_array",
        &[Citext, Citext],
        TextArray,
        Body::Context(|c, a| split_to_array(c, &with_ignore_case(a, 2))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "regexp_split_to_array",
        &[Citext, Citext, Text],
        TextArray,
        Body::Context(|c, a| split_to_array(c, &with_ignore_case(a, 2))),
    )
    .collated(CollationDependence::REGEXP),
    Builtin::new(
        "strpos",
        &[Citext, Citext],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(position(&to_lower(text(&a[0])), &to_lower(text(&a[1])))))),
    )
    .collated(CollationDependence::SUBSTRING),
    Builtin::new("replace", &[Citext, Citext, Citext], Text, Body::Context(replace))
        .collated(CollationDependence::SUBSTRING),
    Builtin::new("split_part", &[Citext, Citext, Int4], Text, Body::Context(split_part))
        .collated(CollationDependence::SUBSTRING),
    Builtin::new(
        "translate",
        &[Citext, Citext, Text],
        Text,
        Body::Plain(|a| {
            let (from, to) = (text(&a[1]), text(&a[2]));
            let lower = translate(text(&a[0]), &to_lower(from), to);
            Ok(Datum::text(translate(&lower, &to_upper(from), to)))
        }),
    ),
];

pub(in crate::func) static SETS: &[TableFunction] = &[
    TableFunction::new("regexp_matches", &[Citext, Citext], &[("regexp_matches", TextArray)], |c, a| {
        regexp_matches(c, &with_ignore_case(a, 2))
    })
    .collated(CollationDependence::REGEXP),
    TableFunction::new(
        "regexp_matches",
        &[Citext, Citext, Text],
        &[("regexp_matches", TextArray)],
        |c, a| regexp_matches(c, &with_ignore_case(a, 2)),
    )
    .collated(CollationDependence::REGEXP),
    TableFunction::new(
        "regexp_split_to_table",
        &[Citext, Citext],
        &[("regexp_split_to_table", Text)],
        |c, a| split_to_table(c, &with_ignore_case(a, 2)),
    )
    .collated(CollationDependence::REGEXP),
    TableFunction::new(
        "regexp_split_to_table",
        &[Citext, Citext, Text],
        &[("regexp_split_to_table", Text)],
        |c, a| split_to_table(c, &with_ignore_case(a, 2)),
    )
    .collated(CollationDependence::REGEXP),
];
