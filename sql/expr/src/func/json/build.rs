//! Functions that build JSON from SQL values: `to_json[b]`, `json[b]_build_object`,
//! `json[b]_build_array`, `json[b]_object`, `array_to_json` and `row_to_json`.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_sql_types::array::Dimension;
use cairn_sql_types::builtin::{Any, AnyArray, Bool, Json, Record, TextArray};
use cairn_sql_types::json::write_string;
use cairn_sql_types::jsonb::{Jsonb, JsonbBuilder};
use cairn_sql_types::{
    Datum, Repr, Result, SqlError, SqlState, Type, TypeKind, datetime, interrupt, numeric, text_of,
};

use super::{Body, Builtin};
use crate::EvalContext;
use crate::func::args::{array, boolean, text};
use crate::func::contrib::{hstore, postgis};

/// A SQL value classified by its JSON representation (PostgreSQL's `JsonTypeCategory`).
enum JsonCategory<'a> {
    Null,
    Bool(bool),
    Number(Arc<str>),
    String(Arc<str>),
    Json(Cow<'a, str>),
    Jsonb(&'a Jsonb),
    Array(&'a cairn_sql_types::Array),
    Record(&'a cairn_sql_types::Record),
}

fn categorize<'a>(value: &'a Datum, ty: Type, context: &EvalContext) -> JsonCategory<'a> {
    match value {
        Datum::Null => return JsonCategory::Null,
        Datum::Bool(value) => return JsonCategory::Bool(*value),
        Datum::Array(list) => return JsonCategory::Array(list),
        Datum::Record(record) => return JsonCategory::Record(record),
        Datum::Jsonb(value) => return JsonCategory::Jsonb(value),
        Datum::Text(text) if ty.kind.repr() == Repr::Json => return JsonCategory::Json(Cow::Borrowed(text)),
        // PostgreSQL applies the cast to `json` of any type that is not built in.
        Datum::Text(_) if ty.kind == TypeKind::Geometry => {
            return JsonCategory::Json(Cow::Owned(postgis::formats::to_json(value)));
        }
        Datum::Text(_) if ty.kind == TypeKind::Hstore => {
            let object = hstore::format_json(value, false).expect("an hstore value is in canonical form");
            return JsonCategory::Json(Cow::Owned(object));
        }
        _ => {}
    }
    if let Some(formatted) = format_iso_datetime(value, ty, context) {
        return JsonCategory::String(formatted.into());
    }
    let text = text_of(value, ty, &context.text).expect("the value is not NULL");
    match ty.kind.repr() {
        Repr::Int2 | Repr::Int4 | Repr::Int8 | Repr::Float4 | Repr::Float8 | Repr::Numeric
            if text.ends_with(|c: char| c.is_ascii_digit()) =>
        {
            JsonCategory::Number(text)
        }
        _ => JsonCategory::String(text),
    }
}

/// Formats a date or timestamp in ISO 8601, regardless of `DateStyle`. Returns `None` for other
/// types.
fn format_iso_datetime(value: &Datum, ty: Type, context: &EvalContext) -> Option<String> {
    let mut out = Vec::new();
    match value {
        Datum::Date(days) => datetime::write_date(*days, &mut out),
        Datum::Timestamp(micros) => {
            let zone = (ty.kind.repr() == Repr::TimestampTz).then_some(&context.text.time_zone);
            datetime::write_timestamp(*micros, zone, &mut out);
        }
        _ => return None,
    }
    let text = String::from_utf8(out).expect("dates are ASCII");
    let (text, era) = text.strip_suffix(" BC").map_or((text.as_str(), ""), |rest| (rest, " BC"));
    let mut text = text.replacen(' ', "T", 1);
    // The UTC offset always includes minutes.
    if ty.kind.repr() == Repr::TimestampTz
        && text.len().checked_sub(3).is_some_and(|at| matches!(text.as_bytes()[at], b'+' | b'-'))
    {
        text.push_str(":00");
    }
    Some(text + era)
}

/// Appends a value as `json` text. With `pretty`, the items of the outermost container are
/// separated by line breaks.
pub(crate) fn write_json(value: &Datum, ty: Type, pretty: bool, context: &EvalContext, out: &mut Vec<u8>) {
    interrupt::checkpoint();
    let comma: &[u8] = if pretty { b",\n " } else { b"," };
    match categorize(value, ty, context) {
        JsonCategory::Null => out.extend_from_slice(b"null"),
        JsonCategory::Bool(value) => out.extend_from_slice(if value { b"true" } else { b"false" }),
        JsonCategory::Number(text) => out.extend_from_slice(text.as_bytes()),
        JsonCategory::String(text) => write_string(&text, out),
        JsonCategory::Json(text) => out.extend_from_slice(text.as_bytes()),
        JsonCategory::Jsonb(value) => value.root().write(out),
        JsonCategory::Array(list) => {
            out.push(b'[');
            for (i, item) in list.outer_items().iter().enumerate() {
                out.extend_from_slice(if i > 0 { comma } else { b"" });
                write_json(item, Type::new(list.element), false, context, out);
            }
            out.push(b']');
        }
        JsonCategory::Record(record) => {
            out.push(b'{');
            for (i, (name, (kind, field))) in
                record.field_names(ty.kind, &context.text).zip(&record.fields).enumerate()
            {
                out.extend_from_slice(if i > 0 { comma } else { b"" });
                write_string(&name, out);
                out.push(b':');
                write_json(field, Type::new(*kind), false, context, out);
            }
            out.push(b'}');
        }
    }
}

/// Appends a value to a `jsonb` builder.
pub(super) fn append_jsonb(
    value: &Datum,
    ty: Type,
    context: &EvalContext,
    builder: &mut JsonbBuilder,
) -> Result<()> {
    match categorize(value, ty, context) {
        JsonCategory::Null => builder.put_null(),
        JsonCategory::Bool(value) => builder.put_bool(value),
        JsonCategory::Number(text) => {
            builder
                .put_number(&numeric::parse(&text)?.expect("the text form of a number is a valid numeric"));
        }
        JsonCategory::String(text) => builder.put_string(&text),
        JsonCategory::Json(text) => builder.put_node(Jsonb::parse(&text)?.root()),
        JsonCategory::Jsonb(value) => builder.put_node(value.root()),
        JsonCategory::Array(list) => {
            builder.begin_array();
            for item in list.outer_items().iter() {
                append_jsonb(item, Type::new(list.element), context, builder)?;
            }
            builder.close()?;
        }
        JsonCategory::Record(record) => {
            builder.begin_object();
            for (name, (kind, field)) in record.field_names(ty.kind, &context.text).zip(&record.fields) {
                builder.put_key(&name);
                append_jsonb(field, Type::new(*kind), context, builder)?;
            }
            builder.close()?;
        }
    }
    Ok(())
}

fn json_datum(out: Vec<u8>) -> Datum {
    Datum::text(String::from_utf8(out).expect("JSON is UTF-8"))
}

/// Converts a scalar to an object key. Returns `None` for NULL.
pub(super) fn to_object_key(value: &Datum, ty: Type, context: &EvalContext) -> Result<Option<Arc<str>>> {
    match categorize(value, ty, context) {
        JsonCategory::Array(_) | JsonCategory::Record(_) | JsonCategory::Json(_) | JsonCategory::Jsonb(_) => {
            let message = "key value must be scalar, not array, composite, or json";
            Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message))
        }
        JsonCategory::Null => Ok(None),
        JsonCategory::Bool(value) => Ok(Some(if value { "true" } else { "false" }.into())),
        JsonCategory::Number(text) | JsonCategory::String(text) => Ok(Some(text)),
    }
}

fn check_pairs(args: &[Datum], name: &str) -> Result<()> {
    if args.len().is_multiple_of(2) {
        return Ok(());
    }
    let message = "argument list must have even number of elements";
    Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message)
        .hint(format!("The arguments of {name}() must consist of alternating keys and values.")))
}

pub(super) fn json_build_object(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    check_pairs(args, "json_build_object")?;
    let mut out = vec![b'{'];
    for i in (0..args.len()).step_by(2) {
        out.extend_from_slice(if i > 0 { b", " } else { b"" });
        let Some(key) = to_object_key(&args[i], types[i], context)? else {
            return Err(SqlError::new(SqlState(*b"22004"), "null value not allowed for object key"));
        };
        write_string(&key, &mut out);
        out.extend_from_slice(b" : ");
        write_json(&args[i + 1], types[i + 1], false, context, &mut out);
    }
    out.push(b'}');
    Ok(json_datum(out))
}

pub(super) fn jsonb_build_object(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    check_pairs(args, "jsonb_build_object")?;
    let mut builder = JsonbBuilder::default();
    builder.begin_object();
    for i in (0..args.len()).step_by(2) {
        let Some(key) = to_object_key(&args[i], types[i], context)? else {
            let message = format!("argument {}: key must not be null", i + 1);
            return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message));
        };
        builder.put_key(&key);
        append_jsonb(&args[i + 1], types[i + 1], context, &mut builder)?;
    }
    builder.close()?;
    Ok(Datum::Jsonb(builder.finish()))
}

pub(super) fn json_build_array(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let mut out = vec![b'['];
    for (i, (value, ty)) in args.iter().zip(types).enumerate() {
        out.extend_from_slice(if i > 0 { b", " } else { b"" });
        write_json(value, *ty, false, context, &mut out);
    }
    out.push(b']');
    Ok(json_datum(out))
}

pub(super) fn jsonb_build_array(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let mut builder = JsonbBuilder::default();
    builder.begin_array();
    for (value, ty) in args.iter().zip(types) {
        append_jsonb(value, *ty, context, &mut builder)?;
    }
    builder.close()?;
    Ok(Datum::Jsonb(builder.finish()))
}

pub(super) fn to_json(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let mut out = Vec::new();
    let pretty = args.get(1).is_some_and(boolean);
    write_json(&args[0], types[0], pretty, context, &mut out);
    Ok(json_datum(out))
}

fn to_jsonb(context: &EvalContext, types: &[Type], args: &[Datum]) -> Result<Datum> {
    let mut builder = JsonbBuilder::default();
    append_jsonb(&args[0], types[0], context, &mut builder)?;
    Ok(Datum::Jsonb(builder.finish()))
}

/// Returns the key/value pairs for `json_object`, from one array of alternating keys and values or
/// from two parallel arrays.
fn key_value_pairs(args: &[Datum]) -> Result<Vec<(&str, Option<&str>)>> {
    let shape_error = |message| SqlError::new(SqlState::ARRAY_SUBSCRIPT, message);
    match (args, array(&args[0]).dimensions().as_slice()) {
        (_, [] | [_]) => {}
        ([_], [_, Dimension { length: 2, .. }]) => {}
        ([_], [_, _]) => return Err(shape_error("array must have two columns")),
        _ => return Err(shape_error("wrong number of array subscripts")),
    }
    let pairs: Vec<(&Datum, &Datum)> = match args {
        [both] => {
            let (items, rest) = array(both).items.as_chunks::<2>();
            if !rest.is_empty() {
                return Err(shape_error("array must have even number of elements"));
            }
            items.iter().map(|[key, value]| (key, value)).collect()
        }
        _ => {
            let (keys, values) = (&array(&args[0]).items, &array(&args[1]).items);
            if keys.len() != values.len() {
                return Err(shape_error("mismatched array dimensions"));
            }
            keys.iter().zip(values).collect()
        }
    };
    let pairs = pairs.into_iter().map(|(key, value)| match key {
        Datum::Null => {
            Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, "null value not allowed for object key"))
        }
        key => Ok((text(key), value.as_str())),
    });
    pairs.collect()
}

fn json_object(args: &[Datum]) -> Result<Datum> {
    let mut out = vec![b'{'];
    for (i, (key, value)) in key_value_pairs(args)?.into_iter().enumerate() {
        interrupt::checkpoint();
        out.extend_from_slice(if i > 0 { b", " } else { b"" });
        write_string(key, &mut out);
        out.extend_from_slice(b" : ");
        match value {
            Some(value) => write_string(value, &mut out),
            None => out.extend_from_slice(b"null"),
        }
    }
    out.push(b'}');
    Ok(json_datum(out))
}

fn jsonb_object(args: &[Datum]) -> Result<Datum> {
    let mut builder = JsonbBuilder::default();
    builder.begin_object();
    for (key, value) in key_value_pairs(args)? {
        builder.put_key(key);
        match value {
            Some(value) => builder.put_string(value),
            None => builder.put_null(),
        }
    }
    builder.close()?;
    Ok(Datum::Jsonb(builder.finish()))
}

const JSONB: TypeKind = TypeKind::Jsonb;

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("json_build_object", &[], Json, Body::Plain(|_| Ok(Datum::text("{}")))).stable(),
    Builtin::new("json_build_object", &[Any], Json, Body::Typed(json_build_object))
        .stable()
        .non_strict()
        .variadic(),
    Builtin::new("json_build_array", &[], Json, Body::Plain(|_| Ok(Datum::text("[]")))).stable(),
    Builtin::new("json_build_array", &[Any], Json, Body::Typed(json_build_array))
        .stable()
        .non_strict()
        .variadic(),
    Builtin::new("jsonb_build_object", &[], JSONB, Body::Typed(jsonb_build_object)).stable(),
    Builtin::new("jsonb_build_object", &[Any], JSONB, Body::Typed(jsonb_build_object))
        .stable()
        .non_strict()
        .variadic(),
    Builtin::new("jsonb_build_array", &[], JSONB, Body::Typed(jsonb_build_array)).stable(),
    Builtin::new("jsonb_build_array", &[Any], JSONB, Body::Typed(jsonb_build_array))
        .stable()
        .non_strict()
        .variadic(),
    Builtin::new("to_json", &[Any], Json, Body::Typed(to_json)).stable(),
    Builtin::new("to_jsonb", &[Any], JSONB, Body::Typed(to_jsonb)).stable(),
    Builtin::new("array_to_json", &[AnyArray], Json, Body::Typed(to_json)).stable(),
    Builtin::new("array_to_json", &[AnyArray, Bool], Json, Body::Typed(to_json)).stable(),
    Builtin::new("row_to_json", &[Record], Json, Body::Typed(to_json)).stable(),
    Builtin::new("row_to_json", &[Record, Bool], Json, Body::Typed(to_json)).stable(),
    Builtin::new("json_object", &[TextArray], Json, Body::Plain(json_object)),
    Builtin::new("json_object", &[TextArray, TextArray], Json, Body::Plain(json_object)),
    Builtin::new("jsonb_object", &[TextArray], JSONB, Body::Plain(jsonb_object)),
    Builtin::new("jsonb_object", &[TextArray, TextArray], JSONB, Body::Plain(jsonb_object)),
];
