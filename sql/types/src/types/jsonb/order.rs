//! Order, hash and keys of documents, by PostgreSQL's rules: null, strings, numbers, booleans, arrays, objects; among containers
//! the one with more elements is greater. At the top an empty array is below everything.

use std::cmp::Ordering;
use std::hash::Hasher;

use cairn_kv::encoding::{self, Direction, Element};

use super::{Builder, Jsonb, Node, Value};
use crate::types::key::numeric_of;
use crate::{Result, SqlError, SqlState};

const EMPTY: u8 = 0;
const NULL: u8 = 1;
const STRING: u8 = 2;
const NUMBER: u8 = 3;
const BOOL: u8 = 4;
const ARRAY: u8 = 5;
const OBJECT: u8 = 6;

fn rank(value: &Value<'_>) -> u8 {
    match value {
        Value::Null => NULL,
        Value::String(_) => STRING,
        Value::Number(_) => NUMBER,
        Value::Bool(_) => BOOL,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

fn is_empty_array(node: Node<'_>) -> bool {
    node.as_array().is_some_and(|array| array.is_empty())
}

/// The order of two documents.
pub fn compare(a: Node<'_>, b: Node<'_>) -> Ordering {
    is_empty_array(b).cmp(&is_empty_array(a)).then_with(|| compare_parts(a, b))
}

fn compare_parts(a: Node<'_>, b: Node<'_>) -> Ordering {
    match (a.value(), b.value()) {
        (Value::Array(a), Value::Array(b)) => a.len().cmp(&b.len()).then_with(|| {
            a.iter()
                .zip(b.iter())
                .map(|(a, b)| compare_parts(a, b))
                .find(|order| order.is_ne())
                .unwrap_or(Ordering::Equal)
        }),
        (Value::Object(a), Value::Object(b)) => a.len().cmp(&b.len()).then_with(|| {
            let members = a.iter().zip(b.iter());
            let mut orders = members.map(|((k, a), (l, b))| k.cmp(l).then_with(|| compare_parts(a, b)));
            orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
        }),
        (left, right) => compare_scalars(a, b).unwrap_or_else(|| rank(&left).cmp(&rank(&right))),
    }
}

/// The order of two scalars of one kind.
pub fn compare_scalars(a: Node<'_>, b: Node<'_>) -> Option<Ordering> {
    Some(match (a.value(), b.value()) {
        (Value::Null, Value::Null) => Ordering::Equal,
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Number(x), Value::Number(y)) => {
            if a == b {
                return Some(Ordering::Equal);
            }
            x.to_numeric().compare(&y.to_numeric())
        }
        (Value::Bool(a), Value::Bool(b)) => a.cmp(&b),
        _ => return None,
    })
}

/// Feeds a document to a hasher such that equal ones agree.
pub fn hash_into<H: Hasher>(node: Node<'_>, state: &mut H) {
    let value = node.value();
    state.write_u8(rank(&value));
    let text = |text: &str, state: &mut H| {
        state.write(text.as_bytes());
        state.write_u8(0);
    };
    match value {
        Value::Null => {}
        Value::String(value) => text(value, state),
        Value::Number(number) => number.to_numeric().hash_into(state),
        Value::Bool(value) => state.write_u8(value.into()),
        Value::Array(array) => {
            state.write_usize(array.len());
            array.iter().for_each(|element| hash_into(element, state));
        }
        Value::Object(object) => {
            state.write_usize(object.len());
            for (key, value) in object.iter() {
                text(key, state);
                hash_into(value, state);
            }
        }
    }
}

/// Appends bytes whose order is that of documents, none of which begins another one's.
pub fn put_key(node: Node<'_>, out: &mut Vec<u8>) {
    if is_empty_array(node) {
        return out.push(EMPTY);
    }
    put_part(node, out);
}

fn put_part(node: Node<'_>, out: &mut Vec<u8>) {
    let value = node.value();
    out.push(rank(&value));
    let count = |count: usize, out: &mut Vec<u8>| out.extend_from_slice(&(count as u32).to_be_bytes());
    match value {
        Value::Null => {}
        Value::String(text) => encoding::put_bytes(out, text.as_bytes(), Direction::Asc),
        Value::Number(number) => {
            encoding::put_decimal(out, &number.to_numeric().to_decimal(), Direction::Asc)
        }
        Value::Bool(value) => out.push(value.into()),
        Value::Array(array) => {
            count(array.len(), out);
            array.iter().for_each(|element| put_part(element, out));
        }
        Value::Object(object) => {
            count(object.len(), out);
            for (key, value) in object.iter() {
                encoding::put_bytes(out, key.as_bytes(), Direction::Asc);
                put_part(value, out);
            }
        }
    }
}

/// A document equal to the one that [`put_key`] was given.
pub fn take_key(mut bytes: &[u8]) -> Result<Jsonb> {
    let mut builder = Builder::default();
    if bytes == [EMPTY] {
        builder.begin_array();
        builder.close()?;
        return Ok(builder.finish());
    }
    take_part(&mut bytes, &mut builder)?;
    if bytes.is_empty() { Ok(builder.finish()) } else { Err(corrupt()) }
}

fn corrupt() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "key element does not decode as jsonb")
}

fn take_part(bytes: &mut &[u8], builder: &mut Builder) -> Result<()> {
    // Parts still to come of each container that is open; of an object each comes with its key.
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
                Element::Decimal(decimal) => builder.put_number(&numeric_of(decimal).ok_or_else(corrupt)?),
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
