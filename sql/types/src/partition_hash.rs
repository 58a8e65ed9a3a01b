//! The hash function for `PARTITION BY HASH`.
//!
//! Rows must land in the same partitions as in PostgreSQL, because a dump loads the rows of each
//! partition separately. PostgreSQL uses the seeded 64-bit form of Bob Jenkins' `lookup3`. Each
//! type defines which bytes of a value are hashed.

use crate::lookup3::{hash_bytes, hash_u32};
use crate::order::comparison_text;
use crate::{Datum, Repr, Result, SqlError, Type, TypeKind, numeric};

/// PostgreSQL's `HASH_PARTITION_SEED`.
const SEED: u64 = 0x7a5b_2236_7996_dcfd;

/// Hashes an int8 such that it agrees with an equal int2 or int4.
fn hash_integer(value: i64, seed: u64) -> u64 {
    let (low, high) = (value as u32, (value >> 32) as u32);
    hash_u32(low ^ if value >= 0 { high } else { !high }, Some(seed))
}

fn hash_float(value: f64, seed: u64) -> u64 {
    if value == 0.0 {
        return seed;
    }
    let bits = if value.is_nan() { 0x7ff8_0000_0000_0000 } else { value.to_bits() };
    hash_bytes(&bits.to_le_bytes(), Some(seed))
}

/// Hashes the base-10,000 digits of a numeric, without leading and trailing zeros, and its weight.
fn hash_numeric(value: &numeric::Numeric, seed: u64) -> u64 {
    if value.scale().is_none() {
        return seed;
    }
    let mut binary = Vec::new();
    numeric::write_binary(value, &mut binary);
    let words: Vec<i16> = binary.chunks_exact(2).map(|pair| i16::from_be_bytes([pair[0], pair[1]])).collect();
    let (weight, digits) = (i64::from(words[1]), &words[4..]);
    let Some(first) = digits.iter().position(|digit| *digit != 0) else { return seed.wrapping_sub(1) };
    let last = digits.iter().rposition(|digit| *digit != 0).unwrap_or(first);
    let bytes: Vec<u8> = digits[first..=last].iter().flat_map(|digit| digit.to_le_bytes()).collect();
    hash_bytes(&bytes, Some(seed)) ^ (weight - first as i64) as u64
}

/// Hashes a non-NULL value. Returns `None` if the type is not supported.
fn hash_value(value: &Datum, kind: TypeKind, seed: u64) -> Option<u64> {
    Some(match value {
        Datum::Bool(v) => hash_u32((*v).into(), Some(seed)),
        Datum::Char(v) => hash_u32(i32::from(*v as i8) as u32, Some(seed)),
        Datum::Int2(v) => hash_u32(i32::from(*v) as u32, Some(seed)),
        Datum::Int4(v) | Datum::Date(v) => hash_u32(*v as u32, Some(seed)),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) => hash_integer(*v, seed),
        Datum::Oid(v) => hash_u32(*v, Some(seed)),
        Datum::Float4(v) => hash_float((*v).into(), seed),
        Datum::Float8(v) => hash_float(*v, seed),
        Datum::Numeric(v) => hash_numeric(v, seed),
        Datum::Text(v) if kind == TypeKind::Ltree => crate::ltree::hash(v, Some(seed)),
        Datum::Text(v) => hash_bytes(comparison_text(v, kind).as_bytes(), Some(seed)),
        Datum::Bytea(v) => hash_bytes(v, Some(seed)),
        Datum::Uuid(v) => hash_bytes(v, Some(seed)),
        Datum::MacAddr(v) => hash_bytes(v, Some(seed)),
        Datum::Interval(v) => hash_integer(v.span() as i64, seed),
        // PostgreSQL hashes the label's OID. That changes whenever the type is recreated, so there
        // is nothing to match.
        Datum::Enum(v) => hash_integer(*v, seed),
        _ => return None,
    })
}

/// Returns true if the type can be used in a hash partition key.
pub fn has_hash(kind: TypeKind) -> bool {
    use Repr::{
        Bool, Bpchar, Bytea, Char, Date, Enum, Float4, Float8, FoldedText, Int2, Int4, Int8, Interval,
        MacAddr, Name, Numeric, Oid, Text, Time, Timestamp, TimestampTz, Uuid,
    };
    matches!(
        kind.repr(),
        Bool | Bpchar
            | Bytea
            | Char
            | FoldedText
            | Date
            | Enum
            | Float4
            | Float8
            | Int2
            | Int4
            | Int8
            | Interval
            | MacAddr
            | Name
            | Numeric
            | Oid
            | Text
            | Time
            | Timestamp
            | TimestampTz
            | Uuid
    ) && kind != TypeKind::Cube
}

/// Hashes a row's partition key. NULL columns are skipped.
pub fn partition_hash<'d>(key: impl IntoIterator<Item = (&'d Datum, TypeKind)>) -> Result<u64> {
    let mut hash: u64 = 0;
    for (value, kind) in key.into_iter().filter(|(value, _)| !value.is_null()) {
        let column_hash = hash_value(value, kind, SEED)
            .ok_or_else(|| SqlError::unsupported(format!("hash partitioning by type {}", Type::new(kind))))?;
        let spread = column_hash.wrapping_add(0x49a0_f4dd_15e5_a8e3);
        hash ^= spread.wrapping_add(hash << 54).wrapping_add(hash >> 7);
    }
    Ok(hash)
}
