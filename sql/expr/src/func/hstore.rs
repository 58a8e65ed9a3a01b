//! Functions and operators of `hstore`, texts by key.

use std::sync::Arc;

use super::args::*;
use super::json::field_names;
use super::table::{Rows, TableFunction};
use super::{Body, Builtin};
use crate::ast::CastContext;
use crate::expr::EvalContext;
use crate::interrupt;
use crate::types::array::Dimension;
use crate::types::builtin::{AnyElement, Bool, Hstore, Json, Jsonb, Record, Text, TextArray};
use crate::types::hstore::{Hstore as Pairs, Pair};
use crate::types::jsonb::Jsonb as Document;
use crate::types::{Array, Datum, Field, Repr, Type, json, parse_text, text_of};
use crate::{Result, SqlError, SqlState};

fn pairs(value: &Datum) -> Result<Pairs> {
    Pairs::parse(text(value))
}

fn shown(pairs: Vec<Pair>) -> Result<Datum> {
    Ok(Datum::text(Pairs::new(pairs).to_string()))
}

fn text_or_null(text: Option<&String>) -> Datum {
    text.map_or(Datum::Null, |text| Datum::text(text.as_str()))
}

/// The texts of an array without its NULLs.
fn keys(value: &Datum) -> impl Iterator<Item = &str> {
    array(value).items.iter().filter_map(Datum::as_str)
}

fn fetch(of: &Pairs, key: &str) -> Datum {
    text_or_null(of.get(key).and_then(|(_, text)| text.as_ref()))
}

fn value(a: &[Datum]) -> Result<Datum> {
    Ok(fetch(&pairs(&a[0])?, text(&a[1])))
}

fn values(a: &[Datum]) -> Result<Datum> {
    let (of, keys) = (pairs(&a[0])?, array(&a[1]));
    let values = keys.items.iter().map(|key| key.as_str().map_or(Datum::Null, |key| fetch(&of, key)));
    Ok(keys.with_items(Text, values.collect()))
}

fn exists(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bool(pairs(&a[0])?.get(text(&a[1])).is_some()))
}

fn is_defined(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::Bool(!value(a)?.is_null()))
}

fn exists_any(a: &[Datum]) -> Result<Datum> {
    let of = pairs(&a[0])?;
    Ok(Datum::Bool(keys(&a[1]).any(|key| of.get(key).is_some())))
}

fn exists_all(a: &[Datum]) -> Result<Datum> {
    let of = pairs(&a[0])?;
    Ok(Datum::Bool(keys(&a[1]).all(|key| of.get(key).is_some())))
}

fn without(of: &Datum, is_dropped: impl Fn(&Pair) -> bool) -> Result<Datum> {
    let mut of = pairs(of)?;
    of.pairs.retain(|pair| {
        interrupt::checkpoint();
        !is_dropped(pair)
    });
    Ok(Datum::text(of.to_string()))
}

fn without_key(a: &[Datum]) -> Result<Datum> {
    without(&a[0], |(key, _)| key == text(&a[1]))
}

fn without_keys(a: &[Datum]) -> Result<Datum> {
    without(&a[0], |(own, _)| keys(&a[1]).any(|key| key == own))
}

fn without_pairs(a: &[Datum]) -> Result<Datum> {
    let others = pairs(&a[1])?;
    without(&a[0], |pair| others.get(&pair.0) == Some(pair))
}

fn slice(a: &[Datum]) -> Result<Datum> {
    without(&a[0], |(own, _)| !keys(&a[1]).any(|key| key == own))
}

/// The pairs of both; those of the right side count where both have a key.
fn joined(a: &[Datum]) -> Result<Datum> {
    let (left, mut all) = (pairs(&a[0])?, pairs(&a[1])?.pairs);
    all.extend(left.pairs);
    shown(all)
}

fn contains(whole: &Datum, part: &Datum) -> Result<Datum> {
    let (whole, part) = (pairs(whole)?, pairs(part)?);
    Ok(Datum::Bool(part.pairs.iter().all(|pair| whole.get(&pair.0) == Some(pair))))
}

fn no_key() -> SqlError {
    SqlError::new(SqlState::NULL_NOT_ALLOWED, "null value not allowed for hstore key")
}

fn wrong_array(message: &'static str) -> SqlError {
    SqlError::new(SqlState::ARRAY_SUBSCRIPT, message)
}

fn pair(key: &Datum, value: &Datum) -> Result<Pair> {
    Ok((key.as_str().ok_or_else(no_key)?.to_owned(), value.as_str().map(str::to_owned)))
}

/// `hstore('a', '1')`
fn single(a: &[Datum]) -> Result<Datum> {
    if a[0].is_null() { Ok(Datum::Null) } else { shown(vec![pair(&a[0], &a[1])?]) }
}

/// Of keys and values that take turns.
fn of_array(a: &[Datum]) -> Result<Datum> {
    let given = array(&a[0]);
    match given.dimensions()[..] {
        [] => {}
        [all] if all.length % 2 != 0 => return Err(wrong_array("array must have even number of elements")),
        [_] => {}
        [_, each] if each.length != 2 => return Err(wrong_array("array must have two columns")),
        [_, _] => {}
        _ => return Err(wrong_array("wrong number of array subscripts")),
    }
    shown(given.items.chunks_exact(2).map(|two| pair(&two[0], &two[1])).collect::<Result<_>>()?)
}

/// Of keys, and values in the same order, of which there may be none.
fn of_arrays(a: &[Datum]) -> Result<Datum> {
    if a[0].is_null() {
        return Ok(Datum::Null);
    }
    let keys = array(&a[0]);
    if keys.dimensions().len() > 1 {
        return Err(wrong_array("wrong number of array subscripts"));
    }
    if a[1].is_null() {
        return shown(keys.items.iter().map(|key| pair(key, &Datum::Null)).collect::<Result<_>>()?);
    }
    let values = array(&a[1]);
    if keys.dimensions() != values.dimensions() {
        return Err(wrong_array("arrays must have same bounds"));
    }
    shown(keys.items.iter().zip(&values.items).map(|(key, value)| pair(key, value)).collect::<Result<_>>()?)
}

fn of_record(context: &EvalContext, types: &[Type], a: &[Datum]) -> Result<Datum> {
    let Datum::Record(record) = &a[0] else {
        // A NULL row has the keys of its type, with NULL values.
        let anonymous = types[0].record_fields();
        let Some(fields) = context.text.fields(types[0].kind).or(anonymous.as_deref()) else {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "record type has not been registered"));
        };
        return shown(fields.iter().map(|field| (field.name.clone(), None)).collect());
    };
    let texts = record.fields.iter().map(|(kind, value)| text_of(value, Type::new(*kind), &context.text));
    let names = field_names(record, types[0], context);
    shown(
        names.iter().zip(texts).map(|(name, text)| (name.to_string(), text.map(|t| t.to_string()))).collect(),
    )
}

/// A row, where the pairs have no text for a column, and else what that is.
fn populate(context: &EvalContext, types: &[Type], a: &[Datum]) -> Result<Datum> {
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
        (Some(fields), _) => fields.to_vec(),
        (None, Some(base)) => {
            let names = field_names(base, types[0], context);
            let kinds = base.fields.iter().map(|(kind, _)| Type::new(*kind));
            names.iter().zip(kinds).map(|(name, ty)| Field::new(&**name, ty)).collect()
        }
        (None, None) => return Err(SqlError::unsupported("a record of unknown type made of hstore")),
    };
    let of = pairs(&a[1])?;
    let mut values = Vec::with_capacity(fields.len());
    for (i, Field { name, ty, domain }) in fields.iter().enumerate() {
        let value = match of.get(name) {
            Some((_, Some(text))) => parse_text(text, *ty, settings)?,
            Some((_, None)) => Datum::Null,
            None => base.map_or(Datum::Null, |base| base.fields[i].1.clone()),
        };
        values.push((ty.kind, settings.belonging(value, *domain)?));
    }
    Ok(Datum::record(values))
}

fn all_keys(a: &[Datum]) -> Result<Vec<Datum>> {
    Ok(pairs(&a[0])?.pairs.iter().map(|(key, _)| Datum::text(key.as_str())).collect())
}

fn all_values(a: &[Datum]) -> Result<Vec<Datum>> {
    Ok(pairs(&a[0])?.pairs.iter().map(|(_, text)| text_or_null(text.as_ref())).collect())
}

/// Keys and values that take turns.
fn turns(a: &[Datum]) -> Result<Vec<Datum>> {
    Ok(all_keys(a)?.into_iter().zip(all_values(a)?).flat_map(|(key, value)| [key, value]).collect())
}

fn matrix(a: &[Datum]) -> Result<Datum> {
    let items = turns(a)?;
    if items.is_empty() {
        return Ok(Datum::array(Text, items));
    }
    let shape = [Dimension::new(items.len() / 2), Dimension::new(2)];
    Ok(Datum::Array(Arc::new(Array::shaped(Text, items, &shape))))
}

fn is_number(text: &str) -> bool {
    text.starts_with(|c: char| c == '-' || c.is_ascii_digit())
        && text.ends_with(|c: char| c.is_ascii_digit())
        && json::validate(text).is_ok()
}

/// A document of the pairs. `guesses`: what looks like a number or a truth value becomes one.
fn document(of: &Datum, guesses: bool) -> Result<String> {
    let mut out = vec![b'{'];
    for (i, (key, text)) in pairs(of)?.pairs.iter().enumerate() {
        interrupt::checkpoint();
        out.extend_from_slice(if i > 0 { b", " } else { b"" });
        json::write_string(key, &mut out);
        out.extend_from_slice(b": ");
        match text.as_deref() {
            None => out.extend_from_slice(b"null"),
            Some("t") if guesses => out.extend_from_slice(b"true"),
            Some("f") if guesses => out.extend_from_slice(b"false"),
            Some(text) if guesses && is_number(text) => out.extend_from_slice(text.as_bytes()),
            Some(text) => json::write_string(text, &mut out),
        }
    }
    out.push(b'}');
    Ok(String::from_utf8(out).expect("made of texts"))
}

fn to_json(a: &[Datum]) -> Result<Datum> {
    document(&a[0], false).map(Datum::text)
}

fn to_jsonb(a: &[Datum]) -> Result<Datum> {
    Document::parse(&document(&a[0], false)?).map(Datum::Jsonb)
}

pub(super) static CASTS: &[(CastContext, Builtin)] = &[
    (CastContext::Explicit, Builtin::new("hstore_to_json", &[Hstore], Json, Body::Plain(to_json))),
    (CastContext::Explicit, Builtin::new("hstore_to_jsonb", &[Hstore], Jsonb, Body::Plain(to_jsonb))),
    (CastContext::Explicit, Builtin::new("hstore", &[TextArray], Hstore, Body::Plain(of_array))),
];

/// `column['key'] = 'text'`
pub static ASSIGN_TEXT: Builtin = Builtin::new(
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
            all.extend(pairs(&a[0])?.pairs);
        }
        shown(all)
    }),
)
.sees_null();

macro_rules! functions {
    ($($name:literal ($($arg:ident)*) -> $result:ident $body:expr $(, $symbol:literal)?;)*) => {
        static FUNCTIONS: &[Builtin] = &[
            $(Builtin::new($name, &[$($arg),*], $result, Body::Plain($body))$(.operator($symbol))?,)*
        ];
    };
}

functions! {
    "fetchval"(Hstore Text) -> Text value, "->";
    "slice_array"(Hstore TextArray) -> TextArray values, "->";
    "exist"(Hstore Text) -> Bool exists, "?";
    "isexists"(Hstore Text) -> Bool exists;
    "defined"(Hstore Text) -> Bool is_defined;
    "isdefined"(Hstore Text) -> Bool is_defined;
    "exists_any"(Hstore TextArray) -> Bool exists_any, "?|";
    "exists_all"(Hstore TextArray) -> Bool exists_all, "?&";
    "delete"(Hstore Text) -> Hstore without_key, "-";
    "delete"(Hstore TextArray) -> Hstore without_keys, "-";
    "delete"(Hstore Hstore) -> Hstore without_pairs, "-";
    "slice"(Hstore TextArray) -> Hstore slice;
    "hs_concat"(Hstore Hstore) -> Hstore joined, "||";
    "hs_contains"(Hstore Hstore) -> Bool |a| contains(&a[0], &a[1]), "@>";
    "hs_contained"(Hstore Hstore) -> Bool |a| contains(&a[1], &a[0]), "<@";
    "hstore"(TextArray) -> Hstore of_array;
    "akeys"(Hstore) -> TextArray |a| Ok(Datum::array(Text, all_keys(a)?));
    "avals"(Hstore) -> TextArray |a| Ok(Datum::array(Text, all_values(a)?));
    "hstore_to_array"(Hstore) -> TextArray |a| Ok(Datum::array(Text, turns(a)?)), "%%";
    "hstore_to_matrix"(Hstore) -> TextArray matrix, "%#";
    "hstore_to_json"(Hstore) -> Json to_json;
    "hstore_to_jsonb"(Hstore) -> Jsonb to_jsonb;
    "hstore_to_json_loose"(Hstore) -> Json |a| document(&a[0], true).map(Datum::text);
    "hstore_to_jsonb_loose"(Hstore) -> Jsonb |a| Document::parse(&document(&a[0], true)?).map(Datum::Jsonb);
}

static OF_NULL: &[Builtin] = &[
    Builtin::new("hstore", &[Text, Text], Hstore, Body::Plain(single)).sees_null(),
    Builtin::new("tconvert", &[Text, Text], Hstore, Body::Plain(single)).sees_null(),
    Builtin::new("hstore", &[TextArray, TextArray], Hstore, Body::Plain(of_arrays)).sees_null(),
    Builtin::new("hstore", &[Record], Hstore, Body::Typed(of_record)).stable().sees_null(),
    Builtin::new("populate_record", &[AnyElement, Hstore], AnyElement, Body::Typed(populate))
        .operator("#=")
        .stable()
        .sees_null(),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS, OF_NULL];

fn each(rows: Vec<Vec<Datum>>) -> Result<Rows> {
    Ok(Box::new(rows.into_iter().map(Ok)))
}

pub(super) static SETS: &[TableFunction] = &[
    TableFunction::new("skeys", &[Hstore], &[("skeys", Text)], |_, a| {
        each(all_keys(a)?.into_iter().map(|key| vec![key]).collect())
    }),
    TableFunction::new("svals", &[Hstore], &[("svals", Text)], |_, a| {
        each(all_values(a)?.into_iter().map(|value| vec![value]).collect())
    }),
    TableFunction::new("each", &[Hstore], &[("key", Text), ("value", Text)], |_, a| {
        each(turns(a)?.chunks_exact(2).map(<[Datum]>::to_vec).collect())
    }),
];
