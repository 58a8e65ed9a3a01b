//! The builtins behind the SQL/JSON constructors and IS JSON. Only the binder calls them.

use std::borrow::Cow;
use std::collections::BTreeSet;

use cairn_sql_types::binary::validate_utf8;
use cairn_sql_types::builtin::{Any, AnyElement, Bool, Bytea, Json, Text};
use cairn_sql_types::json::{self, JsonVisitor, RawJson};
use cairn_sql_types::{Datum, Result, SqlError, SqlState, Type};

use super::build::{
    json_build_array, json_build_object, jsonb_build_array, jsonb_build_object, to_json, to_object_key,
};
use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::{boolean, bytea, text};

/// JSON_OBJECT and JSON_ARRAY. Four flags precede the contents: whether the result is an object,
/// whether it is `jsonb`, ABSENT ON NULL, and WITH UNIQUE KEYS.
pub static JSON_CONTAINER: Builtin =
    Builtin::new("json_container", &[Bool, Bool, Bool, Bool, Any], AnyElement, Body::Typed(container))
        .stable()
        .non_strict()
        .variadic();

/// JSON_SCALAR.
pub static JSON_SCALAR: Builtin = Builtin::new("json_scalar", &[Any], Json, Body::Typed(to_json)).stable();

/// Returns its argument, or fails with 22030 if an object in it repeats a key.
pub static JSON_UNIQUE: Builtin = Builtin::new(
    "json_unique",
    &[Json],
    Json,
    Body::Plain(|a| check_unique(text(&a[0])).map(|()| a[0].clone())),
);

/// IS JSON over text or `jsonb`, with the item type and WITH UNIQUE KEYS.
pub static IS_JSON: Builtin = Builtin::new("is_json", &[Any, Text, Bool], Bool, Body::Plain(is_json));

/// Decodes JSON that is given as `bytea`.
pub static FROM_UTF8: Builtin =
    Builtin::new("from_utf8", &[Bytea], Text, Body::Plain(|a| validate_utf8(bytea(&a[0])).map(Datum::text)));

/// Encodes JSON for RETURNING `bytea`.
pub static TO_UTF8: Builtin =
    Builtin::new("to_utf8", &[Text], Bytea, Body::Plain(|a| Ok(Datum::Bytea(text(&a[0]).as_bytes().into()))));

/// Builds the error for a repeated key. PostgreSQL names the key only while it builds `json`.
pub(super) fn duplicate_key(key: Option<&str>) -> SqlError {
    let shown = key.map(|key| format!(": \"{key}\"")).unwrap_or_default();
    SqlError::new(SqlState(*b"22030"), format!("duplicate JSON object key value{shown}"))
}

fn container(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let [is_object, is_jsonb, absent_on_null, unique_keys] = std::array::from_fn(|n| boolean(&args[n]));
    let width = if is_object { 2 } else { 1 };
    let (mut kept, mut kept_types, mut keys) = (Vec::new(), Vec::new(), BTreeSet::new());
    for (entry, types) in args[4..].chunks(width).zip(types[4..].chunks(width)) {
        if is_object {
            let Some(key) = to_object_key(&entry[0], types[0], context)? else {
                return Err(SqlError::new(
                    SqlState::NULL_NOT_ALLOWED,
                    "null value not allowed for object key",
                ));
            };
            if unique_keys && !keys.insert(key.clone()) {
                return Err(duplicate_key((!is_jsonb).then_some(&*key)));
            }
        }
        if !(absent_on_null && entry[width - 1].is_null()) {
            kept.extend_from_slice(entry);
            kept_types.extend_from_slice(types);
        }
    }
    let build = match (is_object, is_jsonb) {
        (true, true) => jsonb_build_object,
        (true, false) => json_build_object,
        (false, true) => jsonb_build_array,
        (false, false) => json_build_array,
    };
    build(context, &kept_types, &kept)
}

fn is_json(args: &[Datum]) -> Result<Datum> {
    let found = if let Datum::Jsonb(value) = &args[0] {
        value.root().type_name()
    } else {
        let input = text(&args[0]);
        let check = if boolean(&args[2]) { check_unique } else { json::validate };
        match check(input) {
            Ok(()) => RawJson::new(input).type_name(),
            Err(error) if error.is_input_error() => return Ok(Datum::Bool(false)),
            Err(error) => return Err(error),
        }
    };
    Ok(Datum::Bool(match text(&args[1]) {
        "value" => true,
        "scalar" => !matches!(found, "array" | "object"),
        item => item == found,
    }))
}

fn check_unique(input: &str) -> Result<()> {
    json::parse(input, &mut OpenKeys(Vec::new()))
}

/// The keys seen so far in each open container.
struct OpenKeys(Vec<BTreeSet<String>>);

impl JsonVisitor for OpenKeys {
    const UNESCAPES_STRINGS: bool = true;

    fn start(&mut self, _: bool) -> Result<()> {
        self.0.push(BTreeSet::new());
        Ok(())
    }

    fn end(&mut self, _: bool) -> Result<()> {
        self.0.pop();
        Ok(())
    }

    fn key(&mut self, key: Cow<'_, str>) -> Result<()> {
        let keys = self.0.last_mut().expect("a key is inside an object");
        if keys.insert(key.into_owned()) { Ok(()) } else { Err(duplicate_key(None)) }
    }

    fn string(&mut self, _: Cow<'_, str>) -> Result<()> {
        Ok(())
    }

    fn number(&mut self, _: &str) -> Result<()> {
        Ok(())
    }

    fn literal(&mut self, _: Option<bool>) -> Result<()> {
        Ok(())
    }
}
