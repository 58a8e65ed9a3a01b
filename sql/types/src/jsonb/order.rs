//! Ordering, hashing and index keys of jsonb.
//!
//! The order is PostgreSQL's: null < string < number < boolean < array < object. Of two containers
//! of the same kind, the one with more entries is greater. A top-level empty array sorts before
//! everything else.

use std::cmp::Ordering;
use std::hash::Hasher;

use cairn_kv::encoding::{self, Direction, Element};

use super::{Jsonb, JsonbBuilder, JsonbRef, JsonbValue};
use crate::key::decimal_to_numeric;
use crate::{Result, SqlError, SqlState};

const EMPTY: u8 = 0;
const NULL: u8 = 1;
const STRING: u8 = 2;
const NUMBER: u8 = 3;
const BOOL: u8 = 4;
const ARRAY: u8 = 5;
const OBJECT: u8 = 6;

fn rank(value: &JsonbValue<'_>) -> u8 {
    match value {
        JsonbValue::Null => NULL,
        JsonbValue::String(_) => STRING,
        JsonbValue::Number(_) => NUMBER,
        JsonbValue::Bool(_) => BOOL,
        JsonbValue::Array(_) => ARRAY,
        JsonbValue::Object(_) => OBJECT,
    }
}

fn is_empty_array(node: JsonbRef<'_>) -> bool {
    node.as_array().is_some_and(|array| array.is_empty())
}

/// Compares two top-level documents.
pub fn compare(a: JsonbRef<'_>, b: JsonbRef<'_>) -> Ordering {
    is_empty_array(b).cmp(&is_empty_array(a)).then_with(|| compare_values(a, b))
}

fn compare_values(a: JsonbRef<'_>, b: JsonbRef<'_>) -> Ordering {
    match (a.value(), b.value()) {
        (JsonbValue::Array(a), JsonbValue::Array(b)) => a.len().cmp(&b.len()).then_with(|| {
            a.iter()
                .zip(b.iter())
                .map(|(a, b)| compare_values(a, b))
                .find(|order| order.is_ne())
                .unwrap_or(Ordering::Equal)
        }),
        (JsonbValue::Object(a), JsonbValue::Object(b)) => a.len().cmp(&b.len()).then_with(|| {
            let members = a.iter().zip(b.iter());
            let mut orders = members.map(|((k, a), (l, b))| k.cmp(l).then_with(|| compare_values(a, b)));
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        }),
        (left, right) => compare_scalars(a, b).unwrap_or_else(|| rank(&left).cmp(&rank(&right))),
    }
}

/// Compares two scalars of the same JSON type. Returns `None` for any other pair.
pub fn compare_scalars(a: JsonbRef<'_>, b: JsonbRef<'_>) -> Option<Ordering> {
    Some(match (a.value(), b.value()) {
        (JsonbValue::Null, JsonbValue::Null) => Ordering::Equal,
        (JsonbValue::String(a), JsonbValue::String(b)) => a.cmp(b),
        (JsonbValue::Number(x), JsonbValue::Number(y)) => {
            if a == b {
                return Some(Ordering::Equal);
            }
            x.to_numeric().compare(&y.to_numeric())
        }
        (JsonbValue::Bool(a), JsonbValue::Bool(b)) => a.cmp(&b),
        _ => return None,
    })
}

/// Feeds a document to a hasher. Documents that compare equal produce the same hash.
pub fn hash_into<H: Hasher>(node: JsonbRef<'_>, state: &mut H) {
    let value = node.value();
    state.write_u8(rank(&value));
    let text = |text: &str, state: &mut H| {
        state.write(text.as_bytes());
        state.write_u8(0);
    };
    match value {
        JsonbValue::Null => {}
        JsonbValue::String(value) => text(value, state),
        JsonbValue::Number(number) => number.to_numeric().hash_into(state),
        JsonbValue::Bool(value) => state.write_u8(value.into()),
        JsonbValue::Array(array) => {
            state.write_usize(array.len());
            array.iter().for_each(|element| hash_into(element, state));
        }
        JsonbValue::Object(object) => {
            state.write_usize(object.len());
            for (key, value) in object.iter() {
                text(key, state);
                hash_into(value, state);
            }
        }
    }
}

/// Appends a prefix-free key encoding that sorts in the order of [`compare`].
pub fn put_key(node: JsonbRef<'_>, out: &mut Vec<u8>) {
    if is_empty_array(node) {
        return out.push(EMPTY);
    }
    put_value(node, out);
}

fn put_value(node: JsonbRef<'_>, out: &mut Vec<u8>) {
    let value = node.value();
    out.push(rank(&value));
    let count = |count: usize, out: &mut Vec<u8>| out.extend_from_slice(&(count as u32).to_be_bytes());
    match value {
        JsonbValue::Null => {}
        JsonbValue::String(text) => encoding::put_bytes(out, text.as_bytes(), Direction::Asc),
        JsonbValue::Number(number) => {
            encoding::put_decimal(out, &number.to_numeric().to_decimal(), Direction::Asc)
        }
        JsonbValue::Bool(value) => out.push(value.into()),
        JsonbValue::Array(array) => {
            count(array.len(), out);
            array.iter().for_each(|element| put_value(element, out));
        }
        JsonbValue::Object(object) => {
            count(object.len(), out);
            for (key, value) in object.iter() {
                encoding::put_bytes(out, key.as_bytes(), Direction::Asc);
                put_value(value, out);
            }
        }
    }
}

/// Decodes the output of [`put_key`] into a document that compares equal to the original.
pub fn take_key(mut bytes: &[u8]) -> Result<Jsonb> {
    let mut builder = JsonbBuilder::default();
    if bytes == [EMPTY] {
        builder.begin_array();
        builder.close()?;
        return Ok(builder.finish());
    }
    take_value(&mut bytes, &mut builder)?;
    if bytes.is_empty() { Ok(builder.finish()) } else { Err(corrupt()) }
}

fn corrupt() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "key element does not decode as jsonb")
}

fn take_value(bytes: &mut &[u8], builder: &mut JsonbBuilder) -> Result<()> {
    // For each open container: the number of entries left, and whether it is an object, whose
    // entries start with a key.
    let mut open: Vec<(u32, bool)> = Vec::new();
    loop {
        if let Some((left, is_object)) = open.last_mut() {
            *left -= 1;
            if *is_object {
                builder.put_key(&take_text(bytes)?);
            }
        }
        match take_byte(bytes)? {
            NULL => builder.put_null(),
            STRING => builder.put_string(&take_text(bytes)?),
            NUMBER => match encoding::take(bytes).map_err(|_| corrupt())? {
                Element::Decimal(decimal) => {
                    builder.put_number(&decimal_to_numeric(decimal).ok_or_else(corrupt)?)
                }
                _ => return Err(corrupt()),
            },
            BOOL => builder.put_bool(take_byte(bytes)? != 0),
            kind @ (ARRAY | OBJECT) => {
                let (count, rest) = bytes.split_first_chunk().ok_or_else(corrupt)?;
                *bytes = rest;
                if kind == OBJECT {
                    builder.begin_object()
                } else {
                    builder.begin_array()
                }
                open.push((u32::from_be_bytes(*count), kind == OBJECT));
            }
            _ => return Err(corrupt()),
        }
        while let Some((0, _)) = open.last() {
            open.pop();
            builder.close()?;
        }
        if open.is_empty() {
            return Ok(());
        }
    }
}

fn take_byte(bytes: &mut &[u8]) -> Result<u8> {
    let (first, rest) = bytes.split_first().ok_or_else(corrupt)?;
    *bytes = rest;
    Ok(*first)
}

fn take_text(bytes: &mut &[u8]) -> Result<String> {
    let text = encoding::take_bytes(bytes).map_err(|_| corrupt())?.ok_or_else(corrupt)?;
    String::from_utf8(text.into_owned()).map_err(|_| corrupt())
}
