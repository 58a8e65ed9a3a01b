//! Set-returning JSON functions: `json[b]_each`, `json[b]_array_elements`, `json[b]_object_keys`
//! and `jsonb_path_query`.

use cairn_sql_types::builtin::{Bool, Json, JsonPath, Jsonb, Text};
use cairn_sql_types::{Datum, Result, TypeKind};

use super::access::invalid_parameter;
use super::document::JsonView;
use super::path::PathQuery;
use crate::EvalContext;
use crate::func::args::{boolean, text};
use crate::func::table::{Rows, TableFunction};

fn rows(values: Vec<Vec<Datum>>) -> Result<Rows> {
    Ok(Box::new(values.into_iter().map(Ok)))
}

fn single_column(values: impl Iterator<Item = Result<Datum>>) -> Result<Rows> {
    rows(values.map(|value| Ok(vec![value?])).collect::<Result<_>>()?)
}

/// `json_each`: keys and values.
fn each(value: &Datum, is_text: bool) -> Result<Rows> {
    let document = JsonView::from_datum(value);
    if !document.is_object() {
        let text = if is_text { "_text" } else { "" };
        return Err(invalid_parameter(match (document.kind(), document.is_array()) {
            (TypeKind::Jsonb, _) => format!("cannot call jsonb_each{text} on a non-object"),
            (_, true) => "cannot deconstruct an array as an object".into(),
            (_, false) => "cannot deconstruct a scalar".into(),
        }));
    }
    let pairs = document.members()?.into_iter().map(|(key, value)| {
        Ok(vec![Datum::text(&*key), if is_text { value.to_unquoted()? } else { value.to_datum() }])
    });
    rows(pairs.collect::<Result<_>>()?)
}

fn elements(value: &Datum, is_text: bool) -> Result<Rows> {
    let document = JsonView::from_datum(value);
    if !document.is_array() {
        let text = if is_text { "_text" } else { "" };
        return Err(invalid_parameter(match (document.kind(), document.is_object()) {
            (TypeKind::Jsonb, true) => "cannot extract elements from an object".into(),
            (TypeKind::Jsonb, false) => "cannot extract elements from a scalar".into(),
            (_, true) => format!("cannot call json_array_elements{text} on a non-array"),
            (_, false) => format!("cannot call json_array_elements{text} on a scalar"),
        }));
    }
    let elements = document.elements().into_iter();
    single_column(
        elements.map(|element| if is_text { element.to_unquoted() } else { Ok(element.to_datum()) }),
    )
}

fn keys(value: &Datum) -> Result<Rows> {
    let document = JsonView::from_datum(value);
    if !document.is_object() {
        let what = if document.is_array() { "an array" } else { "a scalar" };
        return Err(invalid_parameter(format!(
            "cannot call {}_object_keys on {what}",
            document.kind().name()
        )));
    }
    single_column(document.members()?.into_iter().map(|(key, _)| Ok(Datum::text(&*key))))
}

fn query(context: &EvalContext, args: &[Datum], use_tz: bool) -> Result<Rows> {
    let Datum::Jsonb(document) = &args[0] else { unreachable!("the first argument is jsonb") };
    let variables = match args.get(2) {
        Some(Datum::Jsonb(variables)) => Some(variables),
        _ => None,
    };
    let is_silent = args.get(3).is_some_and(boolean);
    let items = PathQuery { path: text(&args[1]), variables, is_silent, use_tz }.items(context, document)?;
    single_column(items.into_iter().map(|value| Ok(Datum::Jsonb(value))))
}

macro_rules! sets {
    ($kind:ident $prefix:literal) => {
        [
            TableFunction::new(
                concat!($prefix, "_each"),
                &[$kind],
                &[("key", Text), ("value", $kind)],
                |_, a| each(&a[0], false),
            ),
            TableFunction::new(
                concat!($prefix, "_each_text"),
                &[$kind],
                &[("key", Text), ("value", Text)],
                |_, a| each(&a[0], true),
            ),
            TableFunction::new(concat!($prefix, "_array_elements"), &[$kind], &[("value", $kind)], |_, a| {
                elements(&a[0], false)
            }),
            TableFunction::new(
                concat!($prefix, "_array_elements_text"),
                &[$kind],
                &[("value", Text)],
                |_, a| elements(&a[0], true),
            ),
            TableFunction::new(
                concat!($prefix, "_object_keys"),
                &[$kind],
                &[(concat!($prefix, "_object_keys"), Text)],
                |_, a| keys(&a[0]),
            ),
        ]
    };
}

macro_rules! queries {
    ($name:literal $is_zoned:literal) => {
        [
            TableFunction::new($name, &[Jsonb, JsonPath], &[($name, Jsonb)], |c, a| query(c, a, $is_zoned)),
            TableFunction::new($name, &[Jsonb, JsonPath, Jsonb], &[($name, Jsonb)], |c, a| {
                query(c, a, $is_zoned)
            }),
            TableFunction::new($name, &[Jsonb, JsonPath, Jsonb, Bool], &[($name, Jsonb)], |c, a| {
                query(c, a, $is_zoned)
            }),
        ]
    };
}

static JSON_FUNCTIONS: [TableFunction; 5] = sets!(Json "json");
static JSONB_FUNCTIONS: [TableFunction; 5] = sets!(Jsonb "jsonb");
static QUERIES: [TableFunction; 3] = queries!("jsonb_path_query" false);
static TZ_QUERIES: [TableFunction; 3] = queries!("jsonb_path_query_tz" true);

pub static SETS: &[&[TableFunction]] = &[&JSON_FUNCTIONS, &JSONB_FUNCTIONS, &QUERIES, &TZ_QUERIES];
