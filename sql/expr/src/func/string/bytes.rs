//! Binary string functions for `bytea` (PostgreSQL manual, "Binary String Functions and
//! Operators").

use cairn_sql_types::builtin::{Bytea, Int4, Int8};
use cairn_sql_types::interrupt::{self, Interruptible};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::super::args::*;
use super::super::{Body, Builtin};

fn bytea_datum(bytes: impl Into<std::sync::Arc<[u8]>>) -> Result<Datum> {
    Ok(Datum::Bytea(bytes.into()))
}

/// `substring(bytes from start for length)`. Positions before 1 count toward the length.
fn substring(bytes: &[u8], start: i32, length: Option<i32>) -> Result<&[u8]> {
    if length.is_some_and(|length| length < 0) {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let total = bytes.len() as i64;
    let end = length.map_or(total, |length| (i64::from(start) + i64::from(length) - 1).clamp(0, total));
    let from = (i64::from(start) - 1).clamp(0, end);
    Ok(&bytes[from as usize..end as usize])
}

fn overlay(bytes: &[u8], replacement: &[u8], start: i32, length: i32) -> Result<Datum> {
    if start <= 0 {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let suffix = substring(bytes, start.saturating_add(length), None)?;
    bytea_datum([substring(bytes, 1, Some(start - 1))?, replacement, suffix].concat())
}

fn trim_bytes(args: &[Datum], left: bool, right: bool) -> Result<Datum> {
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
    bytea_datum(bytes)
}

fn position(args: &[Datum]) -> Result<Datum> {
    let (bytes, needle) = (bytea(&args[0]), bytea(&args[1]));
    let found = match needle.len() {
        0 => Some(0),
        length => bytes.windows(length).interruptible().position(|window| window == needle),
    };
    Ok(Datum::Int4(found.map_or(0, |at| at as i32 + 1)))
}

fn index_out_of_range(index: i64, count: i64) -> SqlError {
    let message = format!("index {index} out of valid range, 0..{}", count - 1);
    SqlError::new(SqlState::ARRAY_SUBSCRIPT, message)
}

/// Returns the byte offset of a bit, and the number of the bit within that byte.
fn bit_at(bytes: &[u8], index: i64) -> Result<(usize, u8)> {
    let count = bytes.len() as i64 * 8;
    if !(0..count).contains(&index) {
        return Err(index_out_of_range(index, count));
    }
    Ok(((index / 8) as usize, (index % 8) as u8))
}

fn byte_at(bytes: &[u8], index: i32) -> Result<usize> {
    let offset = usize::try_from(index).ok().filter(|offset| *offset < bytes.len());
    offset.ok_or_else(|| index_out_of_range(index.into(), bytes.len() as i64))
}

fn set_bit(args: &[Datum]) -> Result<Datum> {
    let mut bytes = bytea(&args[0]).to_vec();
    let (offset, bit) = bit_at(&bytes, int8(&args[1]))?;
    match int4(&args[2]) {
        0 => bytes[offset] &= !(1 << bit),
        1 => bytes[offset] |= 1 << bit,
        _ => return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "new bit must be 0 or 1")),
    }
    bytea_datum(bytes)
}

/// Rewrites a `LIKE` pattern with a custom escape byte to one that uses a backslash.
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
    bytea_datum(out)
}

/// Computes the cyclic redundancy check of IEEE 802.3.
fn crc32(args: &[Datum]) -> Result<Datum> {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let table = &const {
        let (mut table, mut step) = ([0_u32; 256], 0);
        while step < 256 * 8 {
            let value = if step % 8 == 0 { (step / 8) as u32 } else { table[step / 8] };
            table[step / 8] = (value >> 1) ^ if value & 1 == 1 { POLYNOMIAL } else { 0 };
            step += 1;
        }
        table
    };
    let bytes = interrupt::chunks(bytea(&args[0])).flatten();
    let sum = bytes.fold(u32::MAX, |sum, byte| table[usize::from(sum as u8 ^ byte)] ^ (sum >> 8));
    Ok(Datum::Int8((!sum).into()))
}

fn crc32c(args: &[Datum]) -> Result<Datum> {
    Ok(Datum::Int8(interrupt::chunks(bytea(&args[0])).fold(0, crc32c::crc32c_append).into()))
}

pub(super) static FUNCTIONS: &[Builtin] = &[
    Builtin::new("crc32", &[Bytea], Int8, Body::Plain(crc32)),
    Builtin::new("crc32c", &[Bytea], Int8, Body::Plain(crc32c)),
    Builtin::new(
        "reverse",
        &[Bytea],
        Bytea,
        Body::Plain(|a| bytea_datum(bytea(&a[0]).iter().rev().interruptible().copied().collect::<Vec<_>>())),
    ),
    Builtin::new(
        "substring",
        &[Bytea, Int4],
        Bytea,
        Body::Plain(|a| bytea_datum(substring(bytea(&a[0]), int4(&a[1]), None)?)),
    ),
    Builtin::new(
        "substr",
        &[Bytea, Int4],
        Bytea,
        Body::Plain(|a| bytea_datum(substring(bytea(&a[0]), int4(&a[1]), None)?)),
    ),
    Builtin::new(
        "substring",
        &[Bytea, Int4, Int4],
        Bytea,
        Body::Plain(|a| bytea_datum(substring(bytea(&a[0]), int4(&a[1]), Some(int4(&a[2])))?)),
    ),
    Builtin::new(
        "substr",
        &[Bytea, Int4, Int4],
        Bytea,
        Body::Plain(|a| bytea_datum(substring(bytea(&a[0]), int4(&a[1]), Some(int4(&a[2])))?)),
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
    Builtin::new("btrim", &[Bytea, Bytea], Bytea, Body::Plain(|a| trim_bytes(a, true, true))),
    Builtin::new("ltrim", &[Bytea, Bytea], Bytea, Body::Plain(|a| trim_bytes(a, true, false))),
    Builtin::new("rtrim", &[Bytea, Bytea], Bytea, Body::Plain(|a| trim_bytes(a, false, true))),
    Builtin::new("position", &[Bytea, Bytea], Int4, Body::Plain(position)),
    Builtin::new("bit_length", &[Bytea], Int4, Body::Plain(|a| super::count_datum(bytea(&a[0]).len() * 8))),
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
            let offset = byte_at(&bytes, int4(&a[1]))?;
            bytes[offset] = int4(&a[2]) as u8;
            bytea_datum(bytes)
        }),
    ),
    Builtin::new(
        "get_bit",
        &[Bytea, Int8],
        Int4,
        Body::Plain(|a| {
            let (offset, bit) = bit_at(bytea(&a[0]), int8(&a[1]))?;
            Ok(Datum::Int4((bytea(&a[0])[offset] >> bit & 1).into()))
        }),
    ),
    Builtin::new("set_bit", &[Bytea, Int8, Int4], Bytea, Body::Plain(set_bit)),
    Builtin::new("like_escape", &[Bytea, Bytea], Bytea, Body::Plain(like_escape)),
];
