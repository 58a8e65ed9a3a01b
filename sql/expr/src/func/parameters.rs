//! Names and defaults of the parameters of built-in functions, and calls that spread an array over the last one.

use super::{Body, Builtin, all_functions};
use crate::types::builtin::{Any, Oid};
use crate::types::{Datum, Type};
use crate::{SqlError, SqlState};

/// A parameter's name, and its default as SQL's text.
pub type Parameter = (&'static str, Option<&'static str>);

const MOMENT: &[Parameter] =
    &[("year", None), ("month", None), ("mday", None), ("hour", None), ("min", None), ("sec", None)];
const PATH: &[Parameter] =
    &[("target", None), ("path", None), ("vars", Some("{}")), ("silent", Some("false"))];

const DOCUMENT: &[Parameter] = &[("from_json", None)];
const FIELD: &[Parameter] = &[("from_json", None), ("field_name", None)];
const ELEMENT: &[Parameter] = &[("from_json", None), ("element_index", None)];
const POPULATED: &[Parameter] = &[("base", None), ("from_json", None), ("use_json_as_text", None)];

/// Those of functions that PostgreSQL gives names; other parameters have none.
static PARAMETERS: &[(&str, &[Parameter])] = &[
    (
        "make_interval",
        &[
            ("years", Some("0")),
            ("months", Some("0")),
            ("weeks", Some("0")),
            ("days", Some("0")),
            ("hours", Some("0")),
            ("mins", Some("0")),
            ("secs", Some("0.0")),
        ],
    ),
    ("make_date", &[("year", None), ("month", None), ("day", None)]),
    ("make_time", &[("hour", None), ("min", None), ("sec", None)]),
    ("make_timestamp", MOMENT),
    (
        "make_timestamptz",
        &[
            ("year", None),
            ("month", None),
            ("mday", None),
            ("hour", None),
            ("min", None),
            ("sec", None),
            ("timezone", None),
        ],
    ),
    ("pg_terminate_backend", &[("pid", None), ("timeout", None)]),
    ("json_each", DOCUMENT),
    ("json_each_text", DOCUMENT),
    ("jsonb_each", DOCUMENT),
    ("jsonb_each_text", DOCUMENT),
    ("json_array_elements", DOCUMENT),
    ("json_array_elements_text", DOCUMENT),
    ("jsonb_array_elements", DOCUMENT),
    ("jsonb_array_elements_text", DOCUMENT),
    ("json_object_field", FIELD),
    ("json_object_field_text", FIELD),
    ("jsonb_object_field", FIELD),
    ("jsonb_object_field_text", FIELD),
    ("json_array_element", ELEMENT),
    ("json_array_element_text", ELEMENT),
    ("jsonb_array_element", ELEMENT),
    ("jsonb_array_element_text", ELEMENT),
    ("json_populate_record", POPULATED),
    ("json_populate_recordset", POPULATED),
    ("parse_ident", &[("str", None), ("strict", Some("true"))]),
    (
        "jsonb_set",
        &[("jsonb_in", None), ("path", None), ("replacement", None), ("create_if_missing", Some("true"))],
    ),
    (
        "jsonb_set_lax",
        &[
            ("jsonb_in", None),
            ("path", None),
            ("replacement", None),
            ("create_if_missing", Some("true")),
            ("null_value_treatment", Some("use_json_null")),
        ],
    ),
    (
        "jsonb_insert",
        &[("jsonb_in", None), ("path", None), ("replacement", None), ("insert_after", Some("false"))],
    ),
    ("jsonb_path_exists", PATH),
    ("jsonb_path_exists_tz", PATH),
    ("jsonb_path_match", PATH),
    ("jsonb_path_match_tz", PATH),
    ("jsonb_path_query", PATH),
    ("jsonb_path_query_tz", PATH),
    ("jsonb_path_query_array", PATH),
    ("jsonb_path_query_array_tz", PATH),
    ("jsonb_path_query_first", PATH),
    ("jsonb_path_query_first_tz", PATH),
];

/// The parameters of the functions of a name, where they have names.
pub fn parameters(function: &str) -> Option<&'static [Parameter]> {
    PARAMETERS.iter().find(|(name, _)| *name == function).map(|(_, parameters)| *parameters)
}

/// Calls the function of an OID, the first argument, with the others, of which the last is an array whose elements are its last
/// arguments: `concat(VARIADIC list)`.
pub static SPREAD: Builtin = Builtin::new(
    "spread",
    &[Oid, Any],
    Any,
    Body::Typed(|context, types, args| {
        let called =
            args[0].as_i64().and_then(|oid| all_functions().find(|(known, _)| i64::from(*known) == oid));
        let Some((_, function)) = called else {
            return Err(SqlError::new(SqlState::INTERNAL, "there is no function to spread an array over"));
        };
        let last = args.len() - 1;
        let (mut args, mut kinds) = (args[1..].to_vec(), types[1..=last].to_vec());
        let (array, kind) = (args.pop(), kinds.pop());
        match array {
            Some(Datum::Array(array)) => {
                kinds.resize(kinds.len() + array.items.len(), Type::new(array.element));
                args.extend(array.items.iter().cloned());
            }
            // Without any array, format() has no arguments, and nothing is known of the others.
            _ if function.name != "format" => return Ok(Datum::Null),
            _ => {}
        }
        kinds.push(types.last().copied().or(kind).unwrap_or(Type::new(function.result)));
        function.call(context, &kinds, &args)
    }),
)
.stable()
.sees_null();
