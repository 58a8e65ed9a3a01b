//! The stored bytes of a value by itself: in rows, temporary files and the catalog.
//!
//! Types of a fixed width are little-endian; which ones those are says [`fixed_size`]. [`datum_of`] reads a value, and
//! [`push_of`] appends it to a column, without the detour of a datum where scans read many.

use std::sync::Arc;

use bigdecimal::BigDecimal;
use num_bigint::BigInt;

use crate::batch::{Column, Decimals, Values};
use crate::types::array::Dimension;
use crate::types::bits::Bits;
use crate::types::jsonb::Jsonb;
use crate::types::network::Inet;
use crate::types::numeric::Numeric;
use crate::types::{Array, Datum, Interval, Record, Repr, TypeKind, range, text_repr};
use crate::{Result, SqlError, SqlState};

/// Width of a type in the fixed part.
pub fn fixed_size(kind: TypeKind) -> Option<usize> {
    Some(match kind.repr() {
        Repr::Bool | Repr::Char => 1,
        Repr::Int2 => 2,
        Repr::Int4 | Repr::Float4 | Repr::Date | Repr::Oid => 4,
        Repr::TimeTz => 12,
        Repr::Int8
        | Repr::Word
        | Repr::Float8
        | Repr::Time
        | Repr::Timestamp
        | Repr::TimestampTz
        | Repr::Enum => 8,
        Repr::Interval | Repr::Uuid => 16,
        _ => return None,
    })
}

/// Writes a value at its place in the fixed part.
pub(super) fn put_fixed(datum: &Datum, kind: TypeKind, out: &mut [u8], at: usize) -> Result<()> {
    let mut put = |bytes: &[u8]| {
        if Some(bytes.len()) != fixed_size(kind) {
            return Err(wrong_datum(kind, datum));
        }
        out[at..at + bytes.len()].copy_from_slice(bytes);
        Ok(())
    };
    match datum {
        Datum::Bool(v) => put(&[*v as u8]),
        Datum::Char(v) => put(&[*v]),
        Datum::Int2(v) => put(&v.to_le_bytes()),
        Datum::Int4(v) | Datum::Date(v) => put(&v.to_le_bytes()),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) | Datum::Enum(v) => put(&v.to_le_bytes()),
        Datum::Float4(v) => put(&v.to_le_bytes()),
        Datum::Float8(v) => put(&v.to_le_bytes()),
        Datum::Oid(v) => put(&v.to_le_bytes()),
        Datum::Uuid(v) => put(v),
        Datum::TimeTz(time, west) => {
            let mut bytes = [0; 12];
            bytes[..8].copy_from_slice(&time.to_le_bytes());
            bytes[8..].copy_from_slice(&west.to_le_bytes());
            put(&bytes)
        }
        Datum::Interval(v) => {
            let mut bytes = [0; 16];
            bytes[..8].copy_from_slice(&v.micros.to_le_bytes());
            bytes[8..12].copy_from_slice(&v.days.to_le_bytes());
            bytes[12..].copy_from_slice(&v.months.to_le_bytes());
            put(&bytes)
        }
        _ => Err(wrong_datum(kind, datum)),
    }
}

/// Appends the bytes of a value of variable width.
pub(super) fn put_variable(datum: &Datum, out: &mut Vec<u8>) -> Result<()> {
    match datum {
        Datum::Text(v) => out.extend_from_slice(v.as_bytes()),
        Datum::Bytea(v) => out.extend_from_slice(v),
        Datum::Jsonb(v) => out.extend_from_slice(v.as_bytes()),
        Datum::Inet(v) => out.extend_from_slice(&v.to_bytes()),
        Datum::MacAddr(v) => out.extend_from_slice(v),
        Datum::Bits(v) => v.write_binary(out),
        Datum::Geometry(v) => v.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes())),
        Datum::Range(v) => range::encode(v, out, put_datum)?,
        Datum::Multirange(v) => range::encode_many(&v.ranges, out, put_datum)?,
        Datum::Numeric(v) => match &**v {
            Numeric::NaN => out.push(0),
            Numeric::Infinity => out.push(1),
            Numeric::NegInfinity => out.push(2),
            Numeric::Finite(v) => {
                let (int, scale) = v.as_bigint_and_exponent();
                out.push(3);
                out.extend_from_slice(&(scale as i32).to_le_bytes());
                out.extend_from_slice(&int.to_signed_bytes_le());
            }
        },
        Datum::Array(v) => put_array(v, out)?,
        Datum::Record(v) => put_record(v, out)?,
        _ => return Err(wrong_datum(TypeKind::Any, datum)),
    }
    Ok(())
}

/// Set in the count of an array's elements where its dimensions follow: their number, and each with length and lower bound.
const SHAPED: u32 = 1 << 31;

/// Element type, count, then for each element its length (all ones: NULL) and bytes.
fn put_array(array: &Array, out: &mut Vec<u8>) -> Result<()> {
    out.extend_from_slice(&array.element.oid().to_le_bytes());
    let count = array.items.len() as u32;
    match &array.shape {
        None => out.extend_from_slice(&count.to_le_bytes()),
        Some(shape) => {
            out.extend_from_slice(&(count | SHAPED).to_le_bytes());
            out.extend_from_slice(&(shape.len() as u32).to_le_bytes());
            for number in shape.iter().flat_map(|dimension| [dimension.length, dimension.lower]) {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
    }
    for item in &array.items {
        let at = out.len();
        out.extend_from_slice(&u32::MAX.to_le_bytes());
        match item {
            Datum::Null => continue,
            item if fixed_size(array.element).is_some() => {
                let width = fixed_size(array.element).expect("just matched");
                out.resize(at + 4 + width, 0);
                put_fixed(item, array.element, out, at + 4)?;
            }
            item => put_variable(item, out)?,
        }
        let length = (out.len() - at - 4) as u32;
        out[at..at + 4].copy_from_slice(&length.to_le_bytes());
    }
    Ok(())
}

/// Set in the count of a record's fields where their names follow, as an array. Only temporary files have them: the type of a
/// column tells them.
const NAMED: u32 = 1 << 31;

/// Count, then for each field its type (OID, partner's OID, representation), length (all ones: NULL) and bytes.
fn put_record(record: &Record, out: &mut Vec<u8>) -> Result<()> {
    let named = if record.names.is_some() { NAMED } else { 0 };
    out.extend_from_slice(&(record.fields.len() as u32 | named).to_le_bytes());
    for (kind, value) in &record.fields {
        let (partner, representation) = kind.stored();
        for word in [kind.oid(), partner, representation, u32::MAX] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        if !value.is_null() {
            let at = out.len();
            put_datum(value, *kind, out)?;
            let length = (out.len() - at) as u32;
            out[at - 4..at].copy_from_slice(&length.to_le_bytes());
        }
    }
    record.names.as_ref().map_or(Ok(()), |names| put_array(names, out))
}

/// Decodes the stored bytes of a value of type `kind`.
pub fn datum_of(bytes: &[u8], kind: TypeKind) -> Result<Datum> {
    Ok(match kind.repr() {
        Repr::Bool => Datum::Bool(u8::from_le_bytes(fixed(bytes)?) != 0),
        Repr::Char => Datum::Char(u8::from_le_bytes(fixed(bytes)?)),
        Repr::Int2 => Datum::Int2(i16::from_le_bytes(fixed(bytes)?)),
        Repr::Int4 => Datum::Int4(i32::from_le_bytes(fixed(bytes)?)),
        Repr::Int8 | Repr::Word => Datum::Int8(i64::from_le_bytes(fixed(bytes)?)),
        Repr::Float4 => Datum::Float4(f32::from_le_bytes(fixed(bytes)?)),
        Repr::Float8 => Datum::Float8(f64::from_le_bytes(fixed(bytes)?)),
        Repr::Date => Datum::Date(i32::from_le_bytes(fixed(bytes)?)),
        Repr::Time => Datum::Time(i64::from_le_bytes(fixed(bytes)?)),
        Repr::Enum => Datum::Enum(i64::from_le_bytes(fixed(bytes)?)),
        Repr::Timestamp | Repr::TimestampTz => Datum::Timestamp(i64::from_le_bytes(fixed(bytes)?)),
        Repr::Oid => Datum::Oid(u32::from_le_bytes(fixed(bytes)?)),
        Repr::TimeTz => {
            let (time, west) =
                bytes.split_first_chunk().ok_or_else(|| bad_row("a time has the wrong width"))?;
            let west = west.try_into().map_err(|_| bad_row("a time has the wrong width"))?;
            Datum::TimeTz(i64::from_le_bytes(*time), i32::from_le_bytes(west))
        }
        Repr::Geometry => {
            let numbers =
                bytes.chunks_exact(8).map(|b| f64::from_le_bytes(b.try_into().expect("eight bytes")));
            Datum::Geometry(numbers.collect())
        }
        Repr::Uuid => Datum::Uuid(bytes.try_into().map_err(|_| bad_row("a uuid has the wrong width"))?),
        Repr::Interval => {
            let all = i128::from_le_bytes(fixed(bytes)?);
            Datum::Interval(Interval {
                micros: all as i64,
                days: (all >> 64) as i32,
                months: (all >> 96) as i32,
            })
        }
        text_repr!() => Datum::Text(text_of(bytes)?.into()),
        Repr::Inet => Datum::Inet(Inet::from_bytes(bytes).ok_or_else(|| bad_row("an address is malformed"))?),
        Repr::MacAddr => {
            Datum::MacAddr(bytes.try_into().map_err(|_| bad_row("an address has the wrong width"))?)
        }
        Repr::Bits => Datum::Bits(Arc::new(Bits::read_binary(bytes)?)),
        Repr::Range => {
            let range = range::decode(bytes, range::values_of(kind), datum_of)?;
            Datum::Range(Arc::new(range.ok_or_else(|| bad_row("a range is malformed"))?))
        }
        Repr::Multirange => {
            let ranges = range::decode_many(bytes, range::values_of(kind), datum_of)?;
            Datum::Multirange(Arc::new(ranges.ok_or_else(|| bad_row("a multirange is malformed"))?))
        }
        Repr::Jsonb => {
            Datum::Jsonb(Jsonb::from_stored(bytes).ok_or_else(|| bad_row("a jsonb is malformed"))?)
        }
        Repr::Bytea => Datum::Bytea(bytes.into()),
        Repr::Numeric => Datum::Numeric(Arc::new(numeric_of(bytes)?)),
        Repr::Record => Datum::Record(Arc::new(record_of(bytes)?)),
        // In temporary files.
        Repr::Pseudo if kind == TypeKind::Void => Datum::text(""),
        Repr::Array | Repr::Pseudo => Datum::Array(Arc::new(array_of(bytes, kind)?)),
    })
}

/// The bytes of a value of a fixed width.
fn fixed<const WIDTH: usize>(bytes: &[u8]) -> Result<[u8; WIDTH]> {
    bytes.try_into().map_err(|_| bad_row("a value has the wrong width"))
}

/// Appends the stored bytes of a value to a column of its type.
pub type Push = fn(&mut Column, &[u8]) -> Result<()>;

/// What appends values of a type. Texts are to be checked when all are there ([`check`]).
pub fn push_of(kind: TypeKind) -> Push {
    match Column::new(kind, 0).values() {
        Values::I32(_) => |column, bytes| {
            column.push_i32(i32::from_le_bytes(fixed(bytes)?));
            Ok(())
        },
        Values::I64(_) => |column, bytes| {
            column.push_i64(i64::from_le_bytes(fixed(bytes)?));
            Ok(())
        },
        Values::F64(_) => |column, bytes| {
            column.push_f64(f64::from_le_bytes(fixed(bytes)?));
            Ok(())
        },
        Values::Decimal(_) => |column, bytes| {
            match scaled_of(bytes) {
                Some((digits, scale)) => column.push_decimal(digits, scale),
                None => column.push(&datum_of(bytes, TypeKind::Numeric)?),
            }
            Ok(())
        },
        Values::Text(_) => |column, bytes| {
            column.push_unchecked(bytes);
            Ok(())
        },
        Values::Bytea(_) => |column, bytes| {
            column.push_bytes(bytes);
            Ok(())
        },
        _ => |column, bytes| {
            column.push(&datum_of(bytes, column.kind())?);
            Ok(())
        },
    }
}

/// Fails where the bytes that a column was made of are none of its type's: texts are looked at together.
pub fn check(column: &Column) -> Result<()> {
    if column.is_valid() { Ok(()) } else { Err(not_text()) }
}

/// Stored text; it is checked, since disks lie.
fn text_of(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| not_text())
}

fn not_text() -> SqlError {
    bad_row("text is not UTF-8")
}

/// Digits and scale of a stored numeric, where it is finite and has few of either.
#[inline]
pub fn scaled_of(bytes: &[u8]) -> Option<(i64, u32)> {
    let [3, a, b, c, d, int @ ..] = bytes else { return None };
    let scale = u32::from_le_bytes([*a, *b, *c, *d]);
    let (1..=8, 0..=Decimals::MAX_SCALE) = (int.len(), scale) else { return None };
    // The sign is that of the last byte stored.
    let negative = int[int.len() - 1] >> 7 == 1;
    let mut all = [if negative { 0xff } else { 0 }; 8];
    all[..int.len()].copy_from_slice(int);
    Some((i64::from_le_bytes(all), scale))
}

fn numeric_of(bytes: &[u8]) -> Result<Numeric> {
    Ok(match bytes {
        [0] => Numeric::NaN,
        [1] => Numeric::Infinity,
        [2] => Numeric::NegInfinity,
        [3, a, b, c, d, int @ ..] => Numeric::Finite(BigDecimal::new(
            BigInt::from_signed_bytes_le(int),
            i32::from_le_bytes([*a, *b, *c, *d]) as i64,
        )),
        _ => return Err(bad_row("a numeric is malformed")),
    })
}

fn word(bytes: &mut &[u8]) -> Result<u32> {
    let (first, rest) = bytes.split_first_chunk().ok_or_else(|| bad_row("a value is too short"))?;
    *bytes = rest;
    Ok(u32::from_le_bytes(*first))
}

/// Takes a length and a value of so many bytes; all ones are NULL.
fn take_item(bytes: &mut &[u8], kind: TypeKind) -> Result<Datum> {
    let length = word(bytes)?;
    if length == u32::MAX {
        return Ok(Datum::Null);
    }
    let (item, rest) =
        bytes.split_at_checked(length as usize).ok_or_else(|| bad_row("a value is too short"))?;
    *bytes = rest;
    datum_of(item, kind)
}

fn record_of(mut bytes: &[u8]) -> Result<Record> {
    let count = word(&mut bytes)?;
    let mut fields = Vec::new();
    for _ in 0..count & !NAMED {
        let (oid, partner, representation) = (word(&mut bytes)?, word(&mut bytes)?, word(&mut bytes)?);
        let kind = TypeKind::restore(oid, partner, representation);
        let kind = kind.ok_or_else(|| bad_row("the type of a field is unknown"))?;
        fields.push((kind, take_item(&mut bytes, kind)?));
    }
    let names = if count & NAMED != 0 { Some(Arc::new(array_of(bytes, TypeKind::TextArray)?)) } else { None };
    Ok(Record::new(fields, names))
}

fn array_of(mut bytes: &[u8], kind: TypeKind) -> Result<Array> {
    let oid = word(&mut bytes)?;
    // What the column says holds; a polymorphic one leaves it to the array.
    let element = kind.element().or_else(|| TypeKind::from_oid(oid));
    let element = element.ok_or_else(|| bad_row("an array's element type is unknown"))?;
    let count = word(&mut bytes)?;
    let mut shape = Vec::new();
    if count & SHAPED != 0 {
        for _ in 0..word(&mut bytes)? {
            let (length, lower) = (word(&mut bytes)? as i32, word(&mut bytes)? as i32);
            shape.push(Dimension { length, lower });
        }
    }
    let mut items = Vec::new();
    for _ in 0..count & !SHAPED {
        items.push(take_item(&mut bytes, element)?);
    }
    Ok(Array::shaped(element, items, &shape))
}

/// The error for a row that is none.
pub(super) fn bad_row(why: &'static str) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("stored row is malformed: {why}"))
}

fn wrong_datum(kind: TypeKind, datum: &Datum) -> SqlError {
    SqlError::new(SqlState::INTERNAL, format!("cannot store {datum:?} in a column of type {kind:?}"))
}

/// The stored bytes of a value by itself: [`datum_of`] reads them.
pub fn bytes_of(datum: &Datum, kind: TypeKind) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    put_datum(datum, kind, &mut out)?;
    Ok(out)
}

/// Appends the stored bytes of a value.
pub fn put_datum(datum: &Datum, kind: TypeKind, out: &mut Vec<u8>) -> Result<()> {
    match fixed_size(kind) {
        Some(width) => {
            let at = out.len();
            out.resize(at + width, 0);
            put_fixed(datum, kind, out, at)
        }
        None => put_variable(datum, out),
    }
}
