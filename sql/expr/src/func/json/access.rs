//! Functions and operators that look into documents.

use super::document::Document;
use super::{Body, Builtin};
use crate::func::args::{array, int4, text};
use crate::interrupt;
use crate::types::builtin::{Bool, Int4, Json, Jsonb, Text, TextArray};
use crate::types::jsonb::{Node, Value, contains};
use crate::types::{Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

pub(super) fn refused(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message.into())
}

fn found(document: Option<Document<'_>>) -> Result<Datum> {
    Ok(document.map_or(Datum::Null, Document::to_datum))
}

fn plain(document: Option<Document<'_>>) -> Result<Datum> {
    document.map_or(Ok(Datum::Null), Document::to_plain)
}

/// An element by number; a scalar of jsonb counts for an array of itself.
fn element(value: &Datum, at: i32) -> Option<Document<'_>> {
    match Document::of(value) {
        Document::Node(node) if node.is_scalar() => matches!(at, 0 | -1).then_some(Document::Node(node)),
        document => document.element(at.into()),
    }
}

/// Follows a path of keys and numbers.
fn follow<'a>(value: &'a Datum, steps: impl Iterator<Item = &'a Datum>) -> Result<Option<Document<'a>>> {
    let mut at = Document::of(value);
    for step in steps {
        interrupt::checkpoint();
        let Datum::Text(step) = step else { return Ok(None) };
        match at.step(step)? {
            Some(next) => at = next,
            None => return Ok(None),
        }
    }
    Ok(Some(at))
}

fn array_length(value: &Datum) -> Result<Datum> {
    let document = Document::of(value);
    match document.type_name() {
        "array" => Ok(Datum::Int4(document.elements().len() as i32)),
        "object" => Err(refused("cannot get array length of a non-array")),
        _ => Err(refused("cannot get array length of a scalar")),
    }
}

/// Whether a text is a key of an object, or a string in an array or by itself.
fn has(document: Node<'_>, key: &str) -> bool {
    match document.value() {
        Value::Object(object) => object.get(key).is_some(),
        Value::Array(array) => array.iter().any(|element| element.as_str() == Some(key)),
        Value::String(text) => text == key,
        _ => false,
    }
}

pub(super) fn node(value: &Datum) -> Node<'_> {
    match value {
        Datum::Jsonb(value) => value.root(),
        other => unreachable!("an argument of jsonb is {other:?}"),
    }
}

/// The functions of both types: the names differ, the types of the documents, and of parts of them.
macro_rules! access {
    ($kind:ident $prefix:literal) => {
        [
            Builtin::new(
                concat!($prefix, "_object_field"),
                &[$kind, Text],
                $kind,
                Body::Plain(|a| found(Document::of(&a[0]).member(text(&a[1]))?)),
            )
            .operator("->"),
            Builtin::new(
                concat!($prefix, "_object_field_text"),
                &[$kind, Text],
                Text,
                Body::Plain(|a| plain(Document::of(&a[0]).member(text(&a[1]))?)),
            )
            .operator("->>"),
            Builtin::new(
                concat!($prefix, "_array_element"),
                &[$kind, Int4],
                $kind,
                Body::Plain(|a| found(element(&a[0], int4(&a[1])))),
            )
            .operator("->"),
            Builtin::new(
                concat!($prefix, "_array_element_text"),
                &[$kind, Int4],
                Text,
                Body::Plain(|a| plain(element(&a[0], int4(&a[1])))),
            )
            .operator("->>"),
            Builtin::new(
                concat!($prefix, "_extract_path_op"),
                &[$kind, TextArray],
                $kind,
                Body::Plain(|a| found(follow(&a[0], array(&a[1]).items.iter())?)),
            )
            .operator("#>"),
            Builtin::new(
                concat!($prefix, "_extract_path_text_op"),
                &[$kind, TextArray],
                Text,
                Body::Plain(|a| plain(follow(&a[0], array(&a[1]).items.iter())?)),
            )
            .operator("#>>"),
            Builtin::new(
                concat!($prefix, "_extract_path"),
                &[$kind, TextArray],
                $kind,
                Body::Plain(|a| found(follow(&a[0], a[1..].iter())?)),
            )
            .variadic(),
            Builtin::new(
                concat!($prefix, "_extract_path_text"),
                &[$kind, TextArray],
                Text,
                Body::Plain(|a| plain(follow(&a[0], a[1..].iter())?)),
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
                Body::Plain(|a| Ok(Datum::text(Document::of(&a[0]).type_name()))),
            ),
        ]
    };
}

pub(super) static OF_JSON: [Builtin; 10] = access!(Json "json");
pub(super) static OF_JSONB: [Builtin; 10] = access!(Jsonb "jsonb");

fn exists(args: &[Datum], all: bool) -> Result<Datum> {
    let document = node(&args[0]);
    let mut keys = array(&args[1]).items.iter().filter_map(Datum::as_str);
    Ok(Datum::Bool(if all { keys.all(|key| has(document, key)) } else { keys.any(|key| has(document, key)) }))
}

pub(super) static OPERATORS: &[Builtin] = &[
    Builtin::new(
        "jsonb_contains",
        &[Jsonb, Jsonb],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(contains(node(&a[0]), node(&a[1]))))),
    )
    .operator("@>"),
    Builtin::new(
        "jsonb_contained",
        &[Jsonb, Jsonb],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(contains(node(&a[1]), node(&a[0]))))),
    )
    .operator("<@"),
    Builtin::new(
        "jsonb_exists",
        &[Jsonb, Text],
        Bool,
        Body::Plain(|a| Ok(Datum::Bool(has(node(&a[0]), text(&a[1]))))),
    )
    .operator("?"),
    Builtin::new("jsonb_exists_any", &[Jsonb, TextArray], Bool, Body::Plain(|a| exists(a, false)))
        .operator("?|"),
    Builtin::new("jsonb_exists_all", &[Jsonb, TextArray], Bool, Body::Plain(|a| exists(a, true)))
        .operator("?&"),
    // What `value['key']` and `value[1]` call.
    Builtin::new(
        SUBSCRIPT,
        &[Jsonb, Text],
        TypeKind::Jsonb,
        Body::Plain(|a| found(Document::of(&a[0]).step(text(&a[1]))?)),
    )
    .operator("[]"),
    Builtin::new(
        SUBSCRIPT,
        &[Jsonb, Int4],
        TypeKind::Jsonb,
        Body::Plain(|a| found(Document::of(&a[0]).step(&int4(&a[1]).to_string())?)),
    )
    .operator("[]"),
];

/// The functions behind subscripts of jsonb.
pub const SUBSCRIPT: &str = "jsonb_subscript";
