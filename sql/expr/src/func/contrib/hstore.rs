//! Functions, operators and casts of the `hstore` extension, a map from text keys to nullable text
//! values.
//!
//! A value is held in its text form. A single key is looked up in that text. The other functions
//! parse it into [`Pairs`] and format the result again.

use std::sync::Arc;

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::array::Dimension;
use cairn_sql_types::builtin::{AnyElement, Bool, Hstore, Json, Jsonb, Record, Text, TextArray};
use cairn_sql_types::hstore::{Hstore as Pairs, Pair};
use cairn_sql_types::jsonb::Jsonb as Document;
use cairn_sql_types::{
    Array, Datum, Field, Repr, Result, SqlError, SqlState, Type, interrupt, json, parse_text, text_of,
};

use crate::EvalContext;
use crate::func::args::*;
use crate::func::table::{Rows, TableFunction};
use crate::func::{Body, Builtin};

fn parse_hstore(value: &Datum) -> Result<Pairs> {
    Pairs::parse(text(value))
}

fn hstore_datum(pairs: Vec<Pair>) -> Result<Datum> {
    Ok(Datum::text(Pairs::new(pairs).to_string()))
}

fn text_or_null(text: Option<&String>) -> Datum {
    text.map_or(Datum::Null, |text| Datum::text(text.as_str()))
}

/// Returns the non-NULL elements of a text array.
fn non_null_keys(value: &Datum) -> impl Iterator<Item = &str> {
    array(value).items.iter().filter_map(Datum::as_str)
}

fn fetch(hstore: &Pairs, key: &str) -> Datum {
    text_or_null(hstore.get(key).and_then(|(_, text)| text.as_ref()))
}

fn fetchval(a: &[Datum]) -> Result<Datum> {
    Ok(Pairs::find_canonical(text(&a[0]), text(&a[1])).flatten().map_or(Datum::Null, Datum::text))
}

fn slice_array(a: &[Datum]) -> Result<Datum> {
    let (hstore, keys) = (parse_hstore(&a[0])?, array(&a[1]));
    let values = keys.items.iter().map(|key| key.as_str().map_or(Datum::Null, |key| fetch(&hstore, key)));
    Ok(keys.with_items(Text, values.collect()))
}

fn exists(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bool(Pairs::find_canonical(text(&a[0]), text(&a[1])).is_some()))
}

fn is_defined(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bool(!fetchval(a)?.is_null()))
}

fn exists_any(a: &[Datum]) -> Result<Datum> {
    let hstore = parse_hstore(&a[0])?;
    Ok(Datum::Bool(non_null_keys(&a[1]).any(|key| hstore.get(key).is_some())))
}

fn exists_all(a: &[Datum]) -> Result<Datum> {
    let hstore = parse_hstore(&a[0])?;
    Ok(Datum::Bool(non_null_keys(&a[1]).all(|key| hstore.get(key).is_some())))
}

fn delete_where(hstore: &Datum, is_dropped: impl Fn(&Pair) -> bool) -> Result<Datum> {
    let mut hstore = parse_hstore(hstore)?;
    hstore.pairs.retain(|pair| {
        interrupt::checkpoint();
        !is_dropped(pair)
    });
    Ok(Datum::text(hstore.to_string()))
}

fn delete_key(a: &[Datum]) -> Result<Datum> {
    delete_where(&a[0], |(key, _)| key == text(&a[1]))
}

fn delete_keys(a: &[Datum]) -> Result<Datum> {
    delete_where(&a[0], |(existing, _)| non_null_keys(&a[1]).any(|key| key == existing))
}

fn delete_pairs(a: &[Datum]) -> Result<Datum> {
    let others = parse_hstore(&a[1])?;
    delete_where(&a[0], |pair| others.get(&pair.0) == Some(pair))
}

fn slice(a: &[Datum]) -> Result<Datum> {
    delete_where(&a[0], |(existing, _)| !non_null_keys(&a[1]).any(|key| key == existing))
}

/// `||`: returns the pairs of both operands. For a key in both, the right operand wins.
fn hs_concat(a: &[Datum]) -> Result<Datum> {
    let (left, mut all) = (parse_hstore(&a[0])?, parse_hstore(&a[1])?.pairs);
    all.extend(left.pairs);
    hstore_datum(all)
}

fn contains(whole: &Datum, part: &Datum) -> Result<Datum> {
    Ok(Datum::Bool(Pairs::contains_canonical(text(whole), text(part))))
}

fn null_key_error() -> SqlError {
    SqlError::new(SqlState::NULL_NOT_ALLOWED, "null value not allowed for hstore key")
}

fn array_shape_error(message: &'static str) -> SqlError {
    SqlError::new(SqlState::ARRAY_SUBSCRIPT, message)
}

fn pair(key: &Datum, value: &Datum) -> Result<Pair> {
    Ok((key.as_str().ok_or_else(null_key_error)?.to_owned(), value.as_str().map(str::to_owned)))
}

/// `hstore('a', '1')`
fn from_key_value(a: &[Datum]) -> Result<Datum> {
    if a[0].is_null() { Ok(Datum::Null) } else { hstore_datum(vec![pair(&a[0], &a[1])?]) }
}

/// Builds an `hstore` from an array of alternating keys and values, or from a two-column array.
fn from_array(a: &[Datum]) -> Result<Datum> {
    let input = array(&a[0]);
    match input.dimensions()[..] {
        [] => {}
        [all] if all.length % 2 != 0 => {
            return Err(array_shape_error("array must have even number of elements"));
        }
        [_] => {}
        [_, each] if each.length != 2 => return Err(array_shape_error("array must have two columns")),
        [_, _] => {}
        _ => return Err(array_shape_error("wrong number of array subscripts")),
    }
    hstore_datum(input.items.chunks_exact(2).map(|chunk| pair(&chunk[0], &chunk[1])).collect::<Result<_>>()?)
}

/// Builds an `hstore` from parallel arrays of keys and values. If the value array is NULL, all
/// values are NULL.
fn from_arrays(a: &[Datum]) -> Result<Datum> {
    if a[0].is_null() {
        return Ok(Datum::Null);
    }
    let keys = array(&a[0]);
    if keys.dimensions().len() > 1 {
        return Err(array_shape_error("wrong number of array subscripts"));
    }
    if a[1].is_null() {
        return hstore_datum(keys.items.iter().map(|key| pair(key, &Datum::Null)).collect::<Result<_>>()?);
    }
    let values = array(&a[1]);
    if keys.dimensions() != values.dimensions() {
        return Err(array_shape_error("arrays must have same bounds"));
    }
    hstore_datum(
        keys.items.iter().zip(&values.items).map(|(key, value)| pair(key, value)).collect::<Result<_>>()?,
    )
}

fn from_record(context: &EvalContext, types: &[Type], a: &[Datum]) -> Result<Datum> {
    let Datum::Record(record) = &a[0] else {
        // A NULL row has the keys of its type, with NULL values.
        let Some(fields) = context.text.fields(types[0].kind) else {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "record type has not been registered"));
        };
        return hstore_datum(fields.iter().map(|field| (field.name.clone(), None)).collect());
    };
    let texts = record.fields.iter().map(|(kind, value)| text_of(value, Type::new(*kind), &context.text));
    let names = record.field_names(types[0].kind, &context.text);
    hstore_datum(
        names.zip(texts).map(|(name, text)| (name.into_owned(), text.map(|t| t.to_string()))).collect(),
    )
}

/// `populate_record`: returns the row `a[0]` with each field replaced by the value of the key of
/// the same name, if there is one.
fn populate_record(context: &EvalContext, types: &[Type], a: &[Datum]) -> Result<Datum> {
    let (kind, settings) = (types[0].kind, &context.text);
    if kind.repr() != Repr::Record {
        return Err(SqlError::new(SqlState::DATATYPE_MISMATCH, "first argument must be a rowtype"));
    }
    if a[1].is_null() {
        return Ok(a[0].clone());
    }
    let base = match &a[0] {
        Datum::Record(base) => Some(&**base),
        _ => None,
    };
    let fields = match (settings.fields(kind), base) {
        (_, Some(base)) => base.describe(kind, settings),
        (Some(fields), None) => fields.into(),
        (None, None) => return Err(SqlError::unsupported("populating a record of unknown type from hstore")),
    };
    let hstore = parse_hstore(&a[1])?;
    let mut values = Vec::with_capacity(fields.len());
    for (i, Field { name, ty }) in fields.iter().enumerate() {
        let value = match hstore.get(name) {
            Some((_, Some(text))) => parse_text(text, *ty, settings)?,
            Some((_, None)) => Datum::Null,
            None => base.map_or(Ok(Datum::Null), |base| base.field(i, ty.kind, settings))?,
        };
        values.push(settings.check_domain(value, *ty)?);
    }
    settings.check_domain(Datum::row(kind, &fields, values)?, types[0])
}

fn all_keys(a: &[Datum]) -> Result<Vec<Datum>> {
    Ok(parse_hstore(&a[0])?.pairs.iter().map(|(key, _)| Datum::text(key.as_str())).collect())
}

fn all_values(a: &[Datum]) -> Result<Vec<Datum>> {
    Ok(parse_hstore(&a[0])?.pairs.iter().map(|(_, text)| text_or_null(text.as_ref())).collect())
}

/// Returns the keys and values, alternating.
fn flatten_pairs(a: &[Datum]) -> Result<Vec<Datum>> {
    Ok(all_keys(a)?.into_iter().zip(all_values(a)?).flat_map(|(key, value)| [key, value]).collect())
}

fn to_matrix(a: &[Datum]) -> Result<Datum> {
    let items = flatten_pairs(a)?;
    if items.is_empty() {
        return Ok(Datum::array(Text, items));
    }
    let shape = [Dimension::new(items.len() / 2), Dimension::new(2)];
    Ok(Datum::Array(Arc::new(Array::with_shape(Text, items, &shape))))
}

fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && text.ends_with(|c: char| c.is_ascii_digit())
        && json::validate(text).is_ok()
}

/// Formats an `hstore` as a JSON object. If `loose` is set, values that look like numbers or
/// booleans are written unquoted.
pub(crate) fn format_json(hstore: &Datum, loose: bool) -> Result<String> {
    let mut out = vec![b'{'];
    for (i, (key, text)) in parse_hstore(hstore)?.pairs.iter().enumerate() {
        interrupt::checkpoint();
        out.extend_from_slice(if i > 0 { b", " } else { b"" });
        json::write_string(key, &mut out);
        out.extend_from_slice(b": ");
        match text.as_deref() {
            None => out.extend_from_slice(b"null"),
            Some("t") if loose => out.extend_from_slice(b"true"),
            Some("f") if loose => out.extend_from_slice(b"false"),
            Some(text) if loose && is_number(text) => out.extend_from_slice(text.as_bytes()),
            Some(text) => json::write_string(text, &mut out),
        }
    }
    out.push(b'}');
    Ok(String::from_utf8(out).expect("the output is built from UTF-8 strings"))
}

fn to_json(a: &[Datum]) -> Result<Datum> {
    format_json(&a[0], false).map(Datum::text)
}

fn to_jsonb(a: &[Datum]) -> Result<Datum> {
    Document::parse(&format_json(&a[0], false)?).map(Datum::Jsonb)
}

pub(crate) static CASTS: &[(CastContext, Builtin)] = &[
    (CastContext::Explicit, Builtin::new("hstore_to_json", &[Hstore], Json, Body::Plain(to_json))),
    (CastContext::Explicit, Builtin::new("hstore_to_jsonb", &[Hstore], Jsonb, Body::Plain(to_jsonb))),
    (CastContext::Explicit, Builtin::new("hstore", &[TextArray], Hstore, Body::Plain(from_array))),
];

/// Implements the subscripted assignment `column['key'] = 'text'`.
pub static ASSIGN_HSTORE_KEY: Builtin = Builtin::new(
    "hstore_assign",
    &[Hstore, Text, Text],
    Hstore,
    Body::Plain(|a| {
        if a[1].is_null() {
            let message = "hstore subscript in assignment must not be null";
            return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
        }
        let mut all = vec![pair(&a[1], &a[2])?];
        if !a[0].is_null() {
            all.extend(parse_hstore(&a[0])?.pairs);
        }
        hstore_datum(all)
    }),
)
.non_strict();

macro_rules! functions {
    ($($name:literal ($($arg:ident)*) -> $result:ident $body:expr $(, $symbol:literal)?;)*) => {
        static FUNCTIONS: &[Builtin] = &[
            $(Builtin::new($name, &[$($arg),*], $result, Body::Plain($body))$(.operator($symbol))?,)*
        ];
    };
}

functions! {
    "fetchval"(Hstore Text) -> Text fetchval, "->";
    "slice_array"(Hstore TextArray) -> TextArray slice_array, "->";
    "exist"(Hstore Text) -> Bool exists, "?";
    "isexists"(Hstore Text) -> Bool exists;
    "defined"(Hstore Text) -> Bool is_defined;
    "isdefined"(Hstore Text) -> Bool is_defined;
    "exists_any"(Hstore TextArray) -> Bool exists_any, "?|";
    "exists_all"(Hstore TextArray) -> Bool exists_all, "?&";
    "delete"(Hstore Text) -> Hstore delete_key, "-";
    "delete"(Hstore TextArray) -> Hstore delete_keys, "-";
    "delete"(Hstore Hstore) -> Hstore delete_pairs, "-";
    "slice"(Hstore TextArray) -> Hstore slice;
    "hs_concat"(Hstore Hstore) -> Hstore hs_concat, "||";
    "hs_contains"(Hstore Hstore) -> Bool |a| contains(&a[0], &a[1]), "@>";
    "hs_contained"(Hstore Hstore) -> Bool |a| contains(&a[1], &a[0]), "<@";
    "hstore"(TextArray) -> Hstore from_array;
    "akeys"(Hstore) -> TextArray |a| Ok(Datum::array(Text, all_keys(a)?));
    "avals"(Hstore) -> TextArray |a| Ok(Datum::array(Text, all_values(a)?));
    "hstore_to_array"(Hstore) -> TextArray |a| Ok(Datum::array(Text, flatten_pairs(a)?)), "%%";
    "hstore_to_matrix"(Hstore) -> TextArray to_matrix, "%#";
    "hstore_to_json"(Hstore) -> Json to_json;
    "hstore_to_jsonb"(Hstore) -> Jsonb to_jsonb;
    "hstore_to_json_loose"(Hstore) -> Json |a| format_json(&a[0], true).map(Datum::text);
    "hstore_to_jsonb_loose"(Hstore) -> Jsonb |a| Document::parse(&format_json(&a[0], true)?).map(Datum::Jsonb);
}

static NON_STRICT: &[Builtin] = &[
    Builtin::new("hstore", &[Text, Text], Hstore, Body::Plain(from_key_value)).non_strict(),
    Builtin::new("tconvert", &[Text, Text], Hstore, Body::Plain(from_key_value)).non_strict(),
    Builtin::new("hstore", &[TextArray, TextArray], Hstore, Body::Plain(from_arrays)).non_strict(),
    Builtin::new("hstore", &[Record], Hstore, Body::Typed(from_record)).stable().non_strict(),
    Builtin::new("populate_record", &[AnyElement, Hstore], AnyElement, Body::Typed(populate_record))
        .operator("#=")
        .stable()
        .non_strict(),
];

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS, NON_STRICT];

fn into_rows(rows: Vec<Vec<Datum>>) -> Result<Rows> {
    Ok(Box::new(rows.into_iter().map(Ok)))
}

pub(crate) static SETS: &[TableFunction] = &[
    TableFunction::new("skeys", &[Hstore], &[("skeys", Text)], |_, a| {
        into_rows(all_keys(a)?.into_iter().map(|key| vec![key]).collect())
    }),
    TableFunction::new("svals", &[Hstore], &[("svals", Text)], |_, a| {
        into_rows(all_values(a)?.into_iter().map(|value| vec![value]).collect())
    }),
    TableFunction::new("each", &[Hstore], &[("key", Text), ("value", Text)], |_, a| {
        into_rows(flatten_pairs(a)?.chunks_exact(2).map(<[Datum]>::to_vec).collect())
    }),
];
