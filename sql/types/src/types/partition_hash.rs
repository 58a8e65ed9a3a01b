//! The hash that tells partitions by HASH apart.
//!
//! Rows must go where PostgreSQL puts them: a dump has the rows of each partition by itself. Its hash of bytes is Bob Jenkins'
//! `lookup3` with a length that counts from the beginning, a seed, and two words as result; what bytes stand for a value is the type's.

use super::lookup3::{of_bytes, of_word};
use super::order::counted;
use super::{Datum, Repr, Type, TypeKind, numeric};
use crate::{Result, SqlError};

/// What PostgreSQL begins each column's hash with.
const SEED: u64 = 0x7a5b_2236_7996_dcfd;

/// Values of the narrower types have the same hash.
fn hash_integer(value: i64, seed: u64) -> u64 {
    let (low, high) = (value as u32, (value >> 32) as u32);
    of_word(low ^ if value >= 0 { high } else { !high }, Some(seed))
}

fn hash_float(value: f64, seed: u64) -> u64 {
    if value == 0.0 {
        return seed;
    }
    let bits = if value.is_nan() { 0x7ff8_0000_0000_0000 } else { value.to_bits() };
    of_bytes(&bits.to_le_bytes(), Some(seed))
}

/// A numeric's digits to the base of 10,000, without zeros at the ends, and what they are worth.
fn hash_numeric(value: &numeric::Numeric, seed: u64) -> u64 {
    if value.scale().is_none() {
        return seed;
    }
    let mut sent = Vec::new();
    numeric::write_binary(value, &mut sent);
    let words: Vec<i16> = sent.chunks_exact(2).map(|pair| i16::from_be_bytes([pair[0], pair[1]])).collect();
    let (weight, digits) = (i64::from(words[1]), &words[4..]);
    let Some(first) = digits.iter().position(|digit| *digit != 0) else { return seed.wrapping_sub(1) };
    let last = digits.iter().rposition(|digit| *digit != 0).unwrap_or(first);
    let bytes: Vec<u8> = digits[first..=last].iter().flat_map(|digit| digit.to_le_bytes()).collect();
    of_bytes(&bytes, Some(seed)) ^ (weight - first as i64) as u64
}

/// The hash of a value that is not NULL; `None`: its type has none here.
fn hash_value(value: &Datum, kind: TypeKind, seed: u64) -> Option<u64> {
    Some(match value {
        Datum::Bool(v) => of_word((*v).into(), Some(seed)),
        Datum::Char(v) => of_word(i32::from(*v as i8) as u32, Some(seed)),
        Datum::Int2(v) => of_word(i32::from(*v) as u32, Some(seed)),
        Datum::Int4(v) | Datum::Date(v) => of_word(*v as u32, Some(seed)),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) => hash_integer(*v, seed),
        Datum::Oid(v) => of_word(*v, Some(seed)),
        Datum::Float4(v) => hash_float((*v).into(), seed),
        Datum::Float8(v) => hash_float(*v, seed),
        Datum::Numeric(v) => hash_numeric(v, seed),
        Datum::Text(v) => of_bytes(counted(v, kind).as_bytes(), Some(seed)),
        Datum::Bytea(v) => of_bytes(v, Some(seed)),
        Datum::Uuid(v) => of_bytes(v, Some(seed)),
        Datum::MacAddr(v) => of_bytes(v, Some(seed)),
        Datum::Interval(v) => hash_integer(v.span() as i64, seed),
        // PostgreSQL takes the label's OID, which is another one wherever the type is made again.
        Datum::Enum(v) => hash_integer(*v, seed),
        _ => return None,
    })
}

/// Whether values of a type can tell partitions apart by their hash.
pub fn has_hash(kind: TypeKind) -> bool {
    use Repr::{
        Bool, Bpchar, Bytea, Char, Citext, Date, Enum, Float4, Float8, Int2, Int4, Int8, Interval, MacAddr,
        Name, Numeric, Oid, Text, Time, Timestamp, TimestampTz, Uuid,
    };
    matches!(
        kind.repr(),
        Bool | Bpchar
            | Bytea
            | Char
            | Citext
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
    )
}

/// The hash of a row's key.
pub fn partition_hash<'d>(key: impl IntoIterator<Item = (&'d Datum, TypeKind)>) -> Result<u64> {
    let mut hash: u64 = 0;
    for (value, kind) in key.into_iter().filter(|(value, _)| !value.is_null()) {
        let own = hash_value(value, kind, SEED).ok_or_else(|| {
            SqlError::unsupported(format!("a partition by hash of type {}", Type::new(kind)))
        })?;
        let spread = own.wrapping_add(0x49a0_f4dd_15e5_a8e3);
        hash ^= spread.wrapping_add(hash << 54).wrapping_add(hash >> 7);
    }
    Ok(hash)
}
