//! Bit string functions, operators and casts (PostgreSQL manual, "Bit String Functions and
//! Operators").

use std::sync::Arc;

use cairn_sql_parser::ast::CastContext;
use cairn_sql_types::bits::{Bits, LENGTH_MISMATCH};
use cairn_sql_types::builtin::{Bit, Int4, Int8, VarBit};
use cairn_sql_types::interrupt::Interruptible;
use cairn_sql_types::{Datum, Result, SqlError, SqlState, TypeKind};

use super::args::*;
use super::{Body, Builtin};

fn bits(value: &Datum) -> &Bits {
    match value {
        Datum::Bits(value) => value,
        other => unreachable!("expected a bit string argument, found {other:?}"),
    }
}

fn bits_datum(value: Bits) -> Result<Datum> {
    Ok(Datum::Bits(Arc::new(value)))
}

/// Combine functions for the `bit_and`, `bit_or` and `bit_xor` aggregates.
pub(super) fn and(a: &Datum, b: &Datum) -> Result<Datum> {
    bitwise(a, b, "AND", |a, b| a & b)
}

pub(super) fn or(a: &Datum, b: &Datum) -> Result<Datum> {
    bitwise(a, b, "OR", |a, b| a | b)
}

pub(super) fn xor(a: &Datum, b: &Datum) -> Result<Datum> {
    bitwise(a, b, "XOR", |a, b| a ^ b)
}

fn bitwise_args(args: &[Datum], verb: &str, op: fn(u8, u8) -> u8) -> Result<Datum> {
    bitwise(&args[0], &args[1], verb, op)
}

fn bitwise(a: &Datum, b: &Datum, verb: &str, op: fn(u8, u8) -> u8) -> Result<Datum> {
    let (a, b) = (bits(a), bits(b));
    if a.length != b.length {
        return Err(SqlError::new(LENGTH_MISMATCH, format!("cannot {verb} bit strings of different sizes")));
    }
    bits_datum(Bits {
        length: a.length,
        bytes: a.bytes.iter().zip(&b.bytes).map(|(a, b)| op(*a, *b)).collect(),
    })
}

/// Shifts left by `distance` bits, or right if it is negative. The length is preserved.
fn shift_left(value: &Bits, distance: i64) -> Result<Datum> {
    let at = |i: usize| usize::try_from(i as i64 + distance).ok().filter(|at| *at < value.length);
    bits_datum(Bits::from_bits((0..value.length).map(|i| at(i).is_some_and(|at| value.get(at)))))
}

fn check_bit_index(value: &Bits, at: i32) -> Result<usize> {
    usize::try_from(at).ok().filter(|at| *at < value.length).ok_or_else(|| {
        let last = value.length as i64 - 1;
        SqlError::new(SqlState::ARRAY_SUBSCRIPT, format!("bit index {at} out of valid range (0..{last})"))
    })
}

/// `substring(bits from start for length)`
fn substring(value: &Bits, start: i32, length: Option<i32>) -> Result<Bits> {
    if length.is_some_and(|length| length < 0) {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let end = length.map_or(i64::MAX, |length| i64::from(start) + i64::from(length) - 1);
    let range = i64::from(start).max(1)..=end.min(value.length as i64);
    Ok(Bits::from_bits(range.map(|at| value.get(at as usize - 1))))
}

fn concat_bits(parts: &[&Bits]) -> Result<Datum> {
    bits_datum(Bits::from_bits(parts.iter().flat_map(|part| part.iter())))
}

fn position(needle: &Bits, haystack: &Bits) -> i32 {
    if haystack.length == 0 {
        return 0;
    }
    let offsets = 0..=(haystack.length as i64 - needle.length as i64);
    let matches_at = |at: &i64| {
        (0..needle.length).interruptible().all(|i| haystack.get(*at as usize + i) == needle.get(i))
    };
    offsets.into_iter().find(matches_at).map_or(0, |at| at as i32 + 1)
}

fn overlay(a: &[Datum], length: i32) -> Result<Datum> {
    let (value, replacement, start) = (bits(&a[0]), bits(&a[1]), int4(&a[2]));
    if start <= 0 {
        return Err(SqlError::new(SqlState::SUBSTRING_ERROR, "negative substring length not allowed"));
    }
    let suffix = substring(value, start.saturating_add(length), None)?;
    concat_bits(&[&substring(value, 1, Some(start - 1))?, replacement, &suffix])
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new("bitand", &[Bit, Bit], Bit, Body::Plain(|a| bitwise_args(a, "AND", |a, b| a & b)))
        .operator("&"),
    Builtin::new("bitor", &[Bit, Bit], Bit, Body::Plain(|a| bitwise_args(a, "OR", |a, b| a | b)))
        .operator("|"),
    Builtin::new("bitxor", &[Bit, Bit], Bit, Body::Plain(|a| bitwise_args(a, "XOR", |a, b| a ^ b)))
        .operator("#"),
    Builtin::new(
        "bitnot",
        &[Bit],
        Bit,
        Body::Plain(|a| bits_datum(Bits::from_bits(bits(&a[0]).iter().map(|bit| !bit)))),
    )
    .operator("~"),
    Builtin::new(
        "bitshiftleft",
        &[Bit, Int4],
        Bit,
        Body::Plain(|a| shift_left(bits(&a[0]), int4(&a[1]).into())),
    )
    .operator("<<"),
    Builtin::new(
        "bitshiftright",
        &[Bit, Int4],
        Bit,
        Body::Plain(|a| shift_left(bits(&a[0]), -i64::from(int4(&a[1])))),
    )
    .operator(">>"),
    Builtin::new(
        "bitcat",
        &[VarBit, VarBit],
        VarBit,
        Body::Plain(|a| concat_bits(&[bits(&a[0]), bits(&a[1])])),
    )
    .operator("||"),
    Builtin::new("length", &[Bit], Int4, Body::Plain(|a| Ok(Datum::Int4(bits(&a[0]).length as i32)))),
    Builtin::new("bit_length", &[Bit], Int4, Body::Plain(|a| Ok(Datum::Int4(bits(&a[0]).length as i32)))),
    Builtin::new(
        "octet_length",
        &[Bit],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(bits(&a[0]).bytes.len() as i32))),
    ),
    Builtin::new(
        "bit_count",
        &[Bit],
        Int8,
        Body::Plain(|a| Ok(Datum::Int8(bits(&a[0]).iter().filter(|bit| *bit).count() as i64))),
    ),
    Builtin::new(
        "get_bit",
        &[Bit, Int4],
        Int4,
        Body::Plain(|a| {
            let value = bits(&a[0]);
            Ok(Datum::Int4(value.get(check_bit_index(value, int4(&a[1]))?).into()))
        }),
    ),
    Builtin::new(
        "set_bit",
        &[Bit, Int4, Int4],
        Bit,
        Body::Plain(|a| {
            let mut value = bits(&a[0]).clone();
            let at = check_bit_index(&value, int4(&a[1]))?;
            if !(0..=1).contains(&int4(&a[2])) {
                return Err(SqlError::new(SqlState::INVALID_PARAMETER_VALUE, "new bit must be 0 or 1"));
            }
            value.set(at, int4(&a[2]) == 1);
            bits_datum(value)
        }),
    ),
    Builtin::new(
        "substring",
        &[Bit, Int4],
        Bit,
        Body::Plain(|a| bits_datum(substring(bits(&a[0]), int4(&a[1]), None)?)),
    ),
    Builtin::new(
        "substring",
        &[Bit, Int4, Int4],
        Bit,
        Body::Plain(|a| bits_datum(substring(bits(&a[0]), int4(&a[1]), Some(int4(&a[2])))?)),
    ),
    Builtin::new(
        "position",
        &[Bit, Bit],
        Int4,
        Body::Plain(|a| Ok(Datum::Int4(position(bits(&a[1]), bits(&a[0]))))),
    ),
    Builtin::new("overlay", &[Bit, Bit, Int4], Bit, Body::Plain(|a| overlay(a, bits(&a[1]).length as i32))),
    Builtin::new("overlay", &[Bit, Bit, Int4, Int4], Bit, Body::Plain(|a| overlay(a, int4(&a[3])))),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

fn bits_to_int(value: &Bits, width: usize) -> Result<i64> {
    value.to_number(width).ok_or_else(|| {
        let name = if width == 32 { "integer" } else { "bigint" };
        SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, format!("{name} out of range"))
    })
}

/// Casts an integer to `bit(n)`, keeping the rightmost n bits. `args[1]` is the type modifier n,
/// which defaults to 1.
fn int_to_bits(value: i64, args: &[Datum]) -> Result<Datum> {
    let length = args.get(1).map_or(1, int4).max(1);
    bits_datum(Bits::from_number(value, length as usize))
}

pub(super) static CASTS: &[(CastContext, Builtin)] = &[
    (
        CastContext::Explicit,
        Builtin::new(
            "bit",
            &[Int4, Int4],
            TypeKind::Bit,
            Body::Plain(|a| int_to_bits(int4(&a[0]).into(), a)),
        ),
    ),
    (
        CastContext::Explicit,
        Builtin::new("bit", &[Int8, Int4], TypeKind::Bit, Body::Plain(|a| int_to_bits(int8(&a[0]), a))),
    ),
    (
        CastContext::Explicit,
        Builtin::new(
            "int4",
            &[Bit],
            Int4,
            Body::Plain(|a| Ok(Datum::Int4(bits_to_int(bits(&a[0]), 32)? as i32))),
        ),
    ),
    (
        CastContext::Explicit,
        Builtin::new("int8", &[Bit], Int8, Body::Plain(|a| bits_to_int(bits(&a[0]), 64).map(Datum::Int8))),
    ),
];
