//! The `jsonb_path_*` functions that return a single value, and the `@?` and `@@` operators.

use cairn_sql_types::builtin::{Bool, JsonPath, Jsonb};
use cairn_sql_types::jsonb::JsonbBuilder;
use cairn_sql_types::{Datum, Result};

use super::path::PathQuery;
use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::{boolean, text};

pub(super) fn jsonb_arg(value: &Datum) -> &cairn_sql_types::jsonb::Jsonb {
    match value {
        Datum::Jsonb(value) => value,
        other => unreachable!("expected a jsonb argument, found {other:?}"),
    }
}

/// Builds the query from a function's arguments: `target`, `path`, `vars` and `operator_query`.
fn function_query(args: &[Datum], use_tz: bool) -> PathQuery<'_> {
    let variables = args.get(2).map(jsonb_arg);
    let is_silent = args.get(3).is_some_and(boolean);
    PathQuery { path: text(&args[1]), variables, is_silent, use_tz }
}

fn bool_or_null(value: Option<bool>) -> Datum {
    value.map_or(Datum::Null, Datum::Bool)
}

fn path_exists(context: &EvalContext, args: &[Datum], use_tz: bool) -> Result<Datum> {
    function_query(args, use_tz).exists(context, jsonb_arg(&args[0])).map(bool_or_null)
}

fn path_match(context: &EvalContext, args: &[Datum], use_tz: bool) -> Result<Datum> {
    function_query(args, use_tz).matches(context, jsonb_arg(&args[0])).map(bool_or_null)
}

fn query_first(context: &EvalContext, args: &[Datum], use_tz: bool) -> Result<Datum> {
    let items = function_query(args, use_tz).items(context, jsonb_arg(&args[0]))?;
    Ok(items.into_iter().next().map_or(Datum::Null, Datum::Jsonb))
}

fn query_array(context: &EvalContext, args: &[Datum], use_tz: bool) -> Result<Datum> {
    let items = function_query(args, use_tz).items(context, jsonb_arg(&args[0]))?;
    let mut builder = JsonbBuilder::default();
    builder.begin_array();
    items.iter().for_each(|value| builder.put_node(value.root()));
    builder.close()?;
    Ok(Datum::Jsonb(builder.finish()))
}

/// Defines each function with and without its optional `vars` and `operator_query` arguments, and
/// the two operators.
macro_rules! path_functions {
    ($($name:literal $result:ident $body:ident $is_zoned:literal $($stable:ident)?;)*) => {
        pub(super) static FUNCTIONS: &[Builtin] = &[
            $(
                Builtin::new($name, &[Jsonb, JsonPath], $result, Body::Context(|c, a| $body(c, a, $is_zoned)))
                $(.$stable())?,
                Builtin::new($name, &[Jsonb, JsonPath, Jsonb], $result, Body::Context(|c, a| $body(c, a, $is_zoned)))
                $(.$stable())?,
                Builtin::new(
                    $name,
                    &[Jsonb, JsonPath, Jsonb, Bool],
                    $result,
                    Body::Context(|c, a| $body(c, a, $is_zoned)),
                )
                $(.$stable())?,
            )*
            Builtin::new("jsonb_path_exists_opr", &[Jsonb, JsonPath], Bool, Body::Context(|c, a| {
                operator_query(a).exists(c, jsonb_arg(&a[0])).map(bool_or_null)
            }))
            .operator("@?"),
            Builtin::new("jsonb_path_match_opr", &[Jsonb, JsonPath], Bool, Body::Context(|c, a| {
                operator_query(a).matches(c, jsonb_arg(&a[0])).map(bool_or_null)
            }))
            .operator("@@"),
        ];
    };
}

/// Builds the query for an operator, which always suppresses errors.
fn operator_query(args: &[Datum]) -> PathQuery<'_> {
    PathQuery { path: text(&args[1]), variables: None, is_silent: true, use_tz: false }
}

path_functions! {
    "jsonb_path_exists" Bool path_exists false;
    "jsonb_path_match" Bool path_match false;
    "jsonb_path_query_first" Jsonb query_first false;
    "jsonb_path_query_array" Jsonb query_array false;
    "jsonb_path_exists_tz" Bool path_exists true stable;
    "jsonb_path_match_tz" Bool path_match true stable;
    "jsonb_path_query_first_tz" Jsonb query_first true stable;
    "jsonb_path_query_array_tz" Jsonb query_array true stable;
}
