//! Parameter names and defaults of built-in functions, for named notation and omitted arguments,
//! and the expansion of `VARIADIC` array arguments.

use cairn_sql_types::builtin::{Any, Oid};
use cairn_sql_types::{Datum, SqlError, SqlState, Type};

use super::{Body, Builtin, function_by_oid};

/// The name of a parameter, and its default value in text form.
pub type Parameter = (&'static str, Option<&'static str>);

const TIMESTAMP_FIELDS: &[Parameter] =
    &[("year", None), ("month", None), ("mday", None), ("hour", None), ("min", None), ("sec", None)];
const PATH: &[Parameter] =
    &[("target", None), ("path", None), ("vars", Some("{}")), ("silent", Some("false"))];

const STRIPPED: &[Parameter] = &[("target", None), ("strip_in_arrays", Some("false"))];
const REGEXP: &[Parameter] = &[("string", None), ("pattern", None), ("flags", None)];
const DOCUMENT: &[Parameter] = &[("from_json", None)];
const FIELD: &[Parameter] = &[("from_json", None), ("field_name", None)];
const ELEMENT: &[Parameter] = &[("from_json", None), ("element_index", None)];
const POPULATED: &[Parameter] = &[("base", None), ("from_json", None), ("use_json_as_text", None)];

const SLOT_CHANGES: &[Parameter] =
    &[("slot_name", None), ("upto_lsn", None), ("upto_nchanges", None), ("options", None)];

/// The functions whose parameters have names in PostgreSQL.
static PARAMETERS: &[(&str, &[Parameter])] = &[
    ("uuidv7", &[("shift", None)]),
    ("random", &[("min", None), ("max", None)]),
    ("random_normal", &[("mean", Some("0")), ("stddev", Some("1"))]),
    ("array_sort", &[("array", None), ("descending", None), ("nulls_first", None)]),
    ("pg_input_error_info", &[("value", None), ("type_name", None)]),
    ("st_point", &[("", None), ("", None), ("srid", None)]),
    ("st_asgeojson", &[("geom", None), ("maxdecimaldigits", None), ("options", None)]),
    ("st_distance", &[("geog1", None), ("geog2", None), ("use_spheroid", None)]),
    ("st_dwithin", &[("geog1", None), ("geog2", None), ("tolerance", None), ("use_spheroid", None)]),
    ("json_strip_nulls", STRIPPED),
    ("jsonb_strip_nulls", STRIPPED),
    ("regexp_like", REGEXP),
    ("regexp_match", REGEXP),
    ("regexp_matches", REGEXP),
    ("regexp_split_to_array", REGEXP),
    ("regexp_split_to_table", REGEXP),
    ("regexp_count", &[("string", None), ("pattern", None), ("start", None), ("flags", None)]),
    (
        "regexp_instr",
        &[
            ("string", None),
            ("pattern", None),
            ("start", None),
            ("N", None),
            ("endoption", None),
            ("flags", None),
            ("subexpr", None),
        ],
    ),
    (
        "regexp_substr",
        &[
            ("string", None),
            ("pattern", None),
            ("start", None),
            ("N", None),
            ("flags", None),
            ("subexpr", None),
        ],
    ),
    ("regexp_replace", &[("string", None), ("pattern", None), ("replacement", None), ("flags", None)]),
    (
        "regexp_replace",
        &[
            ("string", None),
            ("pattern", None),
            ("replacement", None),
            ("start", None),
            ("N", None),
            ("flags", None),
        ],
    ),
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
    ("make_timestamp", TIMESTAMP_FIELDS),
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
    (
        "pg_logical_emit_message",
        &[("transactional", None), ("prefix", None), ("message", None), ("flush", Some("false"))],
    ),
    ("pg_terminate_backend", &[("pid", None), ("timeout", None)]),
    (
        "pg_create_logical_replication_slot",
        &[
            ("slot_name", None),
            ("plugin", None),
            ("temporary", Some("false")),
            ("twophase", Some("false")),
            ("failover", Some("false")),
        ],
    ),
    ("pg_replication_slot_advance", &[("slot_name", None), ("upto_lsn", None)]),
    ("pg_logical_slot_get_changes", SLOT_CHANGES),
    ("pg_logical_slot_get_binary_changes", SLOT_CHANGES),
    ("pg_logical_slot_peek_changes", SLOT_CHANGES),
    ("pg_logical_slot_peek_binary_changes", SLOT_CHANGES),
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

/// Returns the parameters of the functions with this name, or `None` if they are unnamed. If the
/// overloads have different lists, returns the first that suits a call with `positional` leading
/// arguments and the `named` ones.
pub fn parameters(function: &str, positional: usize, named: &[&str]) -> Option<&'static [Parameter]> {
    let lists = PARAMETERS.iter().filter(|(name, _)| *name == function).map(|(_, parameters)| *parameters);
    lists.min_by_key(|parameters| {
        let rest = parameters.get(positional..).unwrap_or_default();
        !named.iter().all(|given| rest.iter().any(|(name, _)| name == given))
    })
}

/// Implements a call with an explicit `VARIADIC` argument, such as `concat(VARIADIC list)`.
///
/// The first argument is the OID of the function to call. The others are passed to it, with the
/// last one, an array, expanded into its elements.
pub static CALL_VARIADIC: Builtin = Builtin::new(
    "spread",
    &[Oid, Any],
    Any,
    Body::Typed(|context, types, args| {
        let callee = args[0].as_i64().and_then(|oid| function_by_oid(oid.try_into().ok()?));
        let Some(function) = callee else {
            return Err(SqlError::new(SqlState::INTERNAL, "unknown function OID in VARIADIC call"));
        };
        let last = args.len() - 1;
        let (mut args, mut kinds) = (args[1..].to_vec(), types[1..=last].to_vec());
        let (array, kind) = (args.pop(), kinds.pop());
        match array {
            Some(Datum::Array(array)) => {
                kinds.resize(kinds.len() + array.items.len(), Type::new(array.element));
                args.extend(array.items.iter().cloned());
            }
            // `format()` treats a NULL array as having no elements. All other functions return
            // NULL.
            _ if function.name != "format" => return Ok(Datum::Null),
            _ => {}
        }
        kinds.push(types.last().copied().or(kind).unwrap_or(Type::new(function.result)));
        function.call(context, &kinds, &args)
    }),
)
.stable()
.non_strict();
