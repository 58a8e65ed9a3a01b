//! Functions and operators that ask a document by a `jsonpath`.

use super::path::Question;
use super::{Body, Builtin};
use crate::Result;
use crate::expr::EvalContext;
use crate::func::args::{boolean, text};
use crate::types::builtin::{Bool, JsonPath, Jsonb};
use crate::types::jsonb::Builder;
use crate::types::{self, Datum};

fn document(value: &Datum) -> &types::jsonb::Jsonb {
    match value {
        Datum::Jsonb(value) => value,
        other => unreachable!("an argument of jsonb is {other:?}"),
    }
}

/// The question of a function's arguments: document, path, variables, whether faults are silent.
fn question(args: &[Datum], is_zoned: bool) -> Question<'_> {
    let variables = args.get(2).map(document);
    let is_silent = args.get(3).is_some_and(boolean);
    Question { path: text(&args[1]), variables, is_operator: false, is_silent, is_zoned }
}

fn truth(value: Option<bool>) -> Datum {
    value.map_or(Datum::Null, Datum::Bool)
}

fn exists(context: &EvalContext, args: &[Datum], is_zoned: bool) -> Result<Datum> {
    question(args, is_zoned).any(context, document(&args[0])).map(truth)
}

fn matches(context: &EvalContext, args: &[Datum], is_zoned: bool) -> Result<Datum> {
    question(args, is_zoned).truth(context, document(&args[0])).map(truth)
}

fn first(context: &EvalContext, args: &[Datum], is_zoned: bool) -> Result<Datum> {
    let found = question(args, is_zoned).all(context, document(&args[0]))?;
    Ok(found.into_iter().next().map_or(Datum::Null, Datum::Jsonb))
}

fn array(context: &EvalContext, args: &[Datum], is_zoned: bool) -> Result<Datum> {
    let found = question(args, is_zoned).all(context, document(&args[0]))?;
    let mut builder = Builder::default();
    builder.begin_array();
    found.iter().for_each(|value| builder.put_node(value.root()));
    builder.close()?;
    Ok(Datum::Jsonb(builder.finish()))
}

/// With the last arguments left out, too, which have defaults.
macro_rules! asked {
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
                silent(a).any(c, document(&a[0])).map(truth)
            }))
            .operator("@?"),
            Builtin::new("jsonb_path_match_opr", &[Jsonb, JsonPath], Bool, Body::Context(|c, a| {
                silent(a).truth(c, document(&a[0])).map(truth)
            }))
            .operator("@@"),
        ];
    };
}

/// The question of an operator, which has no faults.
fn silent(args: &[Datum]) -> Question<'_> {
    Question { path: text(&args[1]), variables: None, is_operator: true, is_silent: true, is_zoned: false }
}

asked! {
    "jsonb_path_exists" Bool exists false;
    "jsonb_path_match" Bool matches false;
    "jsonb_path_query_first" Jsonb first false;
    "jsonb_path_query_array" Jsonb array false;
    "jsonb_path_exists_tz" Bool exists true stable;
    "jsonb_path_match_tz" Bool matches true stable;
    "jsonb_path_query_first_tz" Jsonb first true stable;
    "jsonb_path_query_array_tz" Jsonb array true stable;
}
