//! Functions over bytes, as there are over text.

use super::super::args::*;
use super::super::{Body, Builtin};
use crate::interrupt::{self, Interruptible};
use crate::types::Datum;
use crate::types::builtin::{Bytea, Int4, Int8};
use crate::{Result, SqlError, SqlState};

fn made(bytes: impl Into<std::sync::Arc<[u8]>>) -> Result<Datum> {
    Ok(Datum::Bytea(bytes.into()))
}

/// `substring(bytes from start for length)`; positions before 1 count against the length.
fn part(bytes: &[u8], start: i32, length: Option<i32>) -> Result<&[u8]> {
    if length.is_some_and(|length| length < 0) {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let most = bytes.len() as i64;
    let end = length.map_or(most, |length| (i64::from(start) + i64::from(length) - 1).clamp(0, most));
    let from = (i64::from(start) - 1).clamp(0, end);
    Ok(&bytes[from as usize..end as usize])
}

fn overlay(bytes: &[u8], with: &[u8], start: i32, length: i32) -> Result<Datum> {
    if start <= 0 {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let behind = part(bytes, start.saturating_add(length), None)?;
    made([part(bytes, 1, Some(start - 1))?, with, behind].concat())
}

fn trimmed(args: &[Datum], left: bool, right: bool) -> Result<Datum> {
    let (mut bytes, set) = (bytea(&args[0]), bytea(&args[1]));
    while let [first, rest @ ..] = bytes
        && left
        && set.contains(first)
    {
        interrupt::checkpoint();
        bytes = rest;
    }
    while let [rest @ .., last] = bytes
        && right
        && set.contains(last)
    {
        interrupt::checkpoint();
        bytes = rest;
    }
    made(bytes)
}

fn position(args: &[Datum]) -> Result<Datum> {
    let (bytes, wanted) = (bytea(&args[0]), bytea(&args[1]));
    let found = match wanted.len() {
        0 => Some(0),
        length => bytes.windows(length).interruptible().position(|window| window == wanted),
    };
    Ok(Datum::Int4(found.map_or(0, |at| at as i32 + 1)))
}

fn outside(index: i64, count: i64) -> SqlError {
    let message = format!("index {index} out of valid range, 0..{}", count - 1);
    SqlError::new(SqlState::ARRAY_SUBSCRIPT, message)
}

/// The byte of a bit, and the bit's place in it.
fn bit_at(bytes: &[u8], index: i64) -> Result<(usize, u8)> {
    let count = bytes.len() as i64 * 8;
    if !(0..count).contains(&index) {
        return Err(outside(index, count));
    }
    Ok(((index / 8) as usize, (index % 8) as u8))
}

fn byte_at(bytes: &[u8], index: i32) -> Result<usize> {
    let place = usize::try_from(index).ok().filter(|place| *place < bytes.len());
    place.ok_or_else(|| outside(index.into(), bytes.len() as i64))
}

fn set_bit(args: &[Datum]) -> Result<Datum> {
    let mut bytes = bytea(&args[0]).to_vec();
    let (place, bit) = bit_at(&bytes, int8(&args[1]))?;
    match int4(&args[2]) {
        0 => bytes[place] &= !(1 << bit),
        1 => bytes[place] |= 1 << bit,
        _ => return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "new bit must be 0 or 1")),
    }
    made(bytes)
}

/// A pattern of LIKE with another escape character, as the operator takes it.
fn like_escape(args: &[Datum]) -> Result<Datum> {
    let escape = match bytea(&args[1]) {
        [] => None,
        [one] => Some(*one),
        _ => {
            return Err(SqlError::new(SqlState::INVALID_ESCAPE, "invalid escape string")
                .hint("Escape string must be empty or one character."));
        }
    };
    let mut out = Vec::new();
    let mut bytes = bytea(&args[0]).iter();
    while let Some(byte) = bytes.next() {
        interrupt::checkpoint();
        if Some(*byte) == escape {
            out.push(b'\\');
            out.extend(bytes.next());
        } else {
            out.extend((*byte == b'\\').then_some(b'\\'));
            out.push(*byte);
        }
    }
    made(out)
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "substring",
        &[Bytea, Int4],
        Bytea,
        Body::Plain(|a| made(part(bytea(&a[0]), int4(&a[1]), None)?)),
    ),
    Builtin::new(
        "substr",
        &[Bytea, Int4],
        Bytea,
        Body::Plain(|a| made(part(bytea(&a[0]), int4(&a[1]), None)?)),
    ),
    Builtin::new(
        "substring",
        &[Bytea, Int4, Int4],
        Bytea,
        Body::Plain(|a| made(part(bytea(&a[0]), int4(&a[1]), Some(int4(&a[2])))?)),
    ),
    Builtin::new(
        "substr",
        &[Bytea, Int4, Int4],
        Bytea,
        Body::Plain(|a| made(part(bytea(&a[0]), int4(&a[1]), Some(int4(&a[2])))?)),
    ),
    Builtin::new(
        "overlay",
        &[Bytea, Bytea, Int4],
        Bytea,
        Body::Plain(|a| overlay(bytea(&a[0]), bytea(&a[1]), int4(&a[2]), bytea(&a[1]).len() as i32)),
    ),
    Builtin::new(
        "overlay",
        &[Bytea, Bytea, Int4, Int4],
        Bytea,
        Body::Plain(|a| overlay(bytea(&a[0]), bytea(&a[1]), int4(&a[2]), int4(&a[3]))),
    ),
    Builtin::new("btrim", &[Bytea, Bytea], Bytea, Body::Plain(|a| trimmed(a, true, true))),
    Builtin::new("ltrim", &[Bytea, Bytea], Bytea, Body::Plain(|a| trimmed(a, true, false))),
    Builtin::new("rtrim", &[Bytea, Bytea], Bytea, Body::Plain(|a| trimmed(a, false, true))),
    Builtin::new("position", &[Bytea, Bytea], Int4, Body::Plain(position)),
    Builtin::new("bit_length", &[Bytea], Int4, Body::Plain(|a| super::count(bytea(&a[0]).len() * 8))),
    Builtin::new(
        "bit_count",
        &[Bytea],
        Int8,
        Body::Plain(|a| Ok(Datum::Int8(bytea(&a[0]).iter().map(|byte| i64::from(byte.count_ones())).sum()))),
    ),
    Builtin::new(
        "get_byte",
        &[Bytea, Int4],
        Int4,
        Body::Plain(|a| {
            let bytes = bytea(&a[0]);
            Ok(Datum::Int4(bytes[byte_at(bytes, int4(&a[1]))?].into()))
        }),
    ),
    Builtin::new(
        "set_byte",
        &[Bytea, Int4, Int4],
        Bytea,
        Body::Plain(|a| {
            let mut bytes = bytea(&a[0]).to_vec();
            let place = byte_at(&bytes, int4(&a[1]))?;
            bytes[place] = int4(&a[2]) as u8;
            made(bytes)
        }),
    ),
    Builtin::new(
        "get_bit",
        &[Bytea, Int8],
        Int4,
        Body::Plain(|a| {
            let (place, bit) = bit_at(bytea(&a[0]), int8(&a[1]))?;
            Ok(Datum::Int4((bytea(&a[0])[place] >> bit & 1).into()))
        }),
    ),
    Builtin::new("set_bit", &[Bytea, Int8, Int4], Bytea, Body::Plain(set_bit)),
    Builtin::new("like_escape", &[Bytea, Bytea], Bytea, Body::Plain(like_escape)),
];
