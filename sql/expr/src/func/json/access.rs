//! Read access to JSON values: field, element and path extraction (`->`, `->>`, `#>`, `#>>`),
//! subscripts, containment and key existence.

use cairn_sql_types::builtin::{Bool, Int4, Json, Jsonb, Text, TextArray};
use cairn_sql_types::jsonb::{JsonbRef, JsonbValue, contains};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind, interrupt};

use super::document::JsonView;
use super::{Body, Builtin};
use crate::func::args::{array, int4, text};

pub(super) fn invalid_parameter(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.into())
}

fn json_or_null(document: Option<JsonView<'_>>) -> Result<Datum> {
    Ok(document.map_or(Datum::Null, JsonView::to_datum))
}

fn unquoted_or_null(document: Option<JsonView<'_>>) -> Result<Datum> {
    document.map_or(Ok(Datum::Null), JsonView::to_unquoted)
}

/// Returns an array element by index. A `jsonb` scalar is treated as a one-element array.
fn array_element(value: &Datum, current: i32) -> Option<JsonView<'_>> {
    match JsonView::from_datum(value) {
        JsonView::Jsonb(node) if node.is_scalar() => {
            matches!(current, 0 | -1).then_some(JsonView::Jsonb(node))
        }
        document => document.element(current.into()),
    }
}

/// Follows a path of object keys and array indexes. Returns `None` if a step is missing or NULL.
fn extract_path<'a>(
    value: &'a Datum,
    steps: impl Iterator<Item = &'a Datum>,
) -> Result<Option<JsonView<'a>>> {
    let mut current = JsonView::from_datum(value);
    for step in steps {
        interrupt::checkpoint();
        let Datum::Text(step) = step else { return Ok(None) };
        match current.step(step)? {
            Some(next) => current = next,
            None => return Ok(None),
        }
    }
    Ok(Some(current))
}

fn array_length(value: &Datum) -> Result<Datum> {
    let document = JsonView::from_datum(value);
    match document.type_name() {
        "array" => Ok(Datum::Int4(document.elements().len() as i32)),
        "object" => Err(invalid_parameter("cannot get array length of a non-array")),
        _ => Err(invalid_parameter("cannot get array length of a scalar")),
    }
}

/// The `?` operator: returns whether `key` is an object key, a string element of an array, or the
/// string value itself.
fn has_key(document: JsonbRef<'_>, key: &str) -> bool {
    match document.value() {
        JsonbValue::Object(object) => object.get(key).is_some(),
        JsonbValue::Array(array) => array.iter().any(|element| element.as_str() == Some(key)),
        JsonbValue::String(text) => text == key,
        _ => false,
    }
}

pub(super) fn jsonb_root(value: &Datum) -> JsonbRef<'_> {
    match value {
        Datum::Jsonb(value) => value.root(),
        other => unreachable!("expected a jsonb argument, found {other:?}"),
    }
}

/// Defines the accessors that exist for both `json` and `jsonb`.
macro_rules! access {
    ($kind:ident $prefix:literal) => {
        [
            Builtin::new(
                concat!($prefix, "_object_field"),
                &[$kind, Text],
                $kind,
                Body::Plain(|a| json_or_null(JsonView::from_datum(&a[0]).member(text(&a[1]))?)),
            )
            .operator("->"),
            Builtin::new(
                concat!($prefix, "_object_field_text"),
                &[$kind, Text],
                Text,
                Body::Plain(|a| unquoted_or_null(JsonView::from_datum(&a[0]).member(text(&a[1]))?)),
            )
            .operator("->>"),
            Builtin::new(
                concat!($prefix, "_array_element"),
                &[$kind, Int4],
                $kind,
                Body::Plain(|a| json_or_null(array_element(&a[0], int4(&a[1])))),
            )
            .operator("->"),
            Builtin::new(
                concat!($prefix, "_array_element_text"),
                &[$kind, Int4],
                Text,
                Body::Plain(|a| unquoted_or_null(array_element(&a[0], int4(&a[1])))),
            )
            .operator("->>"),
            Builtin::new(
                concat!($prefix, "_extract_path_op"),
                &[$kind, TextArray],
                $kind,
                Body::Plain(|a| json_or_null(extract_path(&a[0], array(&a[1]).items.iter())?)),
            )
            .operator("#>"),
            Builtin::new(
                concat!($prefix, "_extract_path_text_op"),
                &[$kind, TextArray],
                Text,
                Body::Plain(|a| unquoted_or_null(extract_path(&a[0], array(&a[1]).items.iter())?)),
            )
            .operator("#>>"),
            Builtin::new(
                concat!($prefix, "_extract_path"),
                &[$kind, TextArray],
                $kind,
                Body::Plain(|a| json_or_null(extract_path(&a[0], a[1..].iter())?)),
            )
            .variadic(),
            Builtin::new(
                concat!($prefix, "_extract_path_text"),
                &[$kind, TextArray],
                Text,
                Body::Plain(|a| unquoted_or_null(extract_path(&a[0], a[1..].iter())?)),
            )
            .variadic(),
            Builtin::new(
                concat!($prefix, "_array_length"),
                &[$kind],
                Int4,
                Body::Plain(|a| array_length(&a[0])),
            ),
            Builtin::new(
                concat!($prefix, "_typeof"),
                &[$kind],
                Text,
                Body::Plain(|a| Ok(Datum::text(JsonView::from_datum(&a[0]).type_name()))),
            ),
        ]
    };
}

pub(super) static JSON_ACCESSORS: [Builtin; 10] = access!(Json "json");
pub(super) static JSONB_ACCESSORS: [Builtin; 10] = access!(Jsonb "jsonb");

fn exists(args: &[Datum], all: bool) -> Result<Datum> {
    let document = jsonb_root(&args[0]);
    let mut keys = array(&args[1]).items.iter().filter_map(Datum::as_str);
    Ok(Datum::Bool(if all {
        keys.all(|key| has_key(document, key))
    } else {
        keys.any(|key| has_key(document, key))
    }))
}

pub(super) static OPERATORS: &[Builtin] = &[
    Builtin::new(
        "jsonb_contains",
        &[Jsonb, Jsonb],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(contains(jsonb_root(&a[0]), jsonb_root(&a[1]))))),
    )
    .operator("@>"),
    Builtin::new(
        "jsonb_contained",
        &[Jsonb, Jsonb],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(contains(jsonb_root(&a[1]), jsonb_root(&a[0]))))),
    )
    .operator("<@"),
    Builtin::new(
        "jsonb_exists",
        &[Jsonb, Text],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(has_key(jsonb_root(&a[0]), text(&a[1]))))),
    )
    .operator("?"),
    Builtin::new("jsonb_exists_any", &[Jsonb, TextArray], Bool, Body::Plain(|a| exists(a, false)))
        .operator("?|"),
    Builtin::new("jsonb_exists_all", &[Jsonb, TextArray], Bool, Body::Plain(|a| exists(a, true)))
        .operator("?&"),
    // Subscripting: `value['key']` and `value[1]`.
    Builtin::new(
        JSONB_SUBSCRIPT,
        &[Jsonb, Text],
        TypeKind::Jsonb,
        Body::Plain(|a| json_or_null(JsonView::from_datum(&a[0]).step(text(&a[1]))?)),
    )
    .operator("[]"),
    Builtin::new(
        JSONB_SUBSCRIPT,
        &[Jsonb, Int4],
        TypeKind::Jsonb,
        Body::Plain(|a| json_or_null(JsonView::from_datum(&a[0]).step(&int4(&a[1]).to_string())?)),
    )
    .operator("[]"),
];

/// Name of the builtins that implement `jsonb` subscripting.
pub const JSONB_SUBSCRIPT: &str = "jsonb_subscript";
