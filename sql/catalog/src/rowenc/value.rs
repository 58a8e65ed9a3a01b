//! The encoding of a single value, used in rows, temporary files and the catalog.
//!
//! Fixed-width types (see [`fixed_size`]) are little-endian. [`decode_datum`] decodes a value into
//! a datum. [`appender_for`] returns a function that decodes directly into a column, which is
//! faster for scans.

use std::sync::Arc;

use bigdecimal::BigDecimal;
use cairn_sql_types::array::Dimension;
use cairn_sql_types::batch::{Column, ColumnValues, Decimals};
use cairn_sql_types::bits::Bits;
use cairn_sql_types::jsonb::Jsonb;
use cairn_sql_types::network::Inet;
use cairn_sql_types::numeric::Numeric;
use cairn_sql_types::record::FieldNames;
use cairn_sql_types::tsvector::BinaryTsVector;
use cairn_sql_types::{
    Array, Datum, Interval, Record, Repr, Result, SqlError, SqlState, TypeKind, range, text_repr,
};
use num_bigint::BigInt;

/// Returns the width of a fixed-width type, or `None` for a variable-width one.
pub fn fixed_size(kind: TypeKind) -> Option<usize> {
    Some(match kind.repr() {
        Repr::Bool | Repr::Char => 1,
        Repr::Int2 => 2,
        Repr::Int4 | Repr::Float4 | Repr::Date | Repr::Oid => 4,
        Repr::TimeTz => 12,
        Repr::Int8
        | Repr::Packed64
        | Repr::Float8
        | Repr::Time
        | Repr::Timestamp
        | Repr::TimestampTz
        | Repr::Enum => 8,
        Repr::Interval | Repr::Uuid => 16,
        _ => return None,
    })
}

/// Writes a fixed-width value at offset `at`.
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

/// Appends a variable-width value.
pub(super) fn put_variable(datum: &Datum, out: &mut Vec<u8>) -> Result<()> {
    match datum {
        Datum::Text(v) => out.extend_from_slice(v.as_bytes()),
        Datum::Bytea(v) => out.extend_from_slice(v),
        Datum::Jsonb(v) => out.extend_from_slice(v.as_bytes()),
        Datum::TsVector(v) => out.extend_from_slice(v.as_bytes()),
        Datum::Inet(v) => out.extend_from_slice(&v.to_bytes()),
        Datum::MacAddr(v) => out.extend_from_slice(v),
        Datum::Bits(v) => v.write_binary(out),
        Datum::Vector(v) => v.write_binary(out),
        Datum::Geometry(v) => v.iter().for_each(|number| out.extend_from_slice(&number.to_le_bytes())),
        Datum::Range(v) => range::encode(v, out, put_datum)?,
        Datum::Multirange(v) => range::encode_multirange(&v.ranges, out, put_datum)?,
        Datum::Numeric(v) => match &**v {
            Numeric::NaN => out.push(0),
            Numeric::Infinity => out.push(1),
            Numeric::NegInfinity => out.push(2),
            Numeric::Finite(_) if let Some((digits, scale)) = v.to_scaled() => {
                let sign_bits = (digits ^ digits >> 63).leading_zeros() as usize;
                out.push(SHORT_NUMERIC + scale as u8);
                out.extend_from_slice(&digits.to_le_bytes()[..(64 - sign_bits) / 8 + 1]);
            }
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

/// Flag in an array's element count. If set, the number of dimensions follows, and then the length
/// and lower bound of each.
const HAS_DIMENSIONS: u32 = 1 << 31;

/// Appends an array: the element type, the count, and then each element's length (`u32::MAX` for
/// NULL) and bytes.
fn put_array(array: &Array, out: &mut Vec<u8>) -> Result<()> {
    out.extend_from_slice(&array.element.oid().to_le_bytes());
    let count = array.items.len() as u32;
    match &array.shape {
        None => out.extend_from_slice(&count.to_le_bytes()),
        Some(shape) => {
            out.extend_from_slice(&(count | HAS_DIMENSIONS).to_le_bytes());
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
                let width = fixed_size(array.element).expect("the match guard checked the width");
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

/// Flag in a record's field count. If set, an array of field names follows the fields. Only
/// temporary files need this, because a column's type supplies the names.
const HAS_FIELD_NAMES: u32 = 1 << 31;

/// Appends a record: the field count, and then each field's type (the OID and the two words of
/// `TypeKind::to_stored`), length (`u32::MAX` for NULL) and bytes.
fn put_record(record: &Record, out: &mut Vec<u8>) -> Result<()> {
    let named = if record.names.is_some() { HAS_FIELD_NAMES } else { 0 };
    out.extend_from_slice(&(record.fields.len() as u32 | named).to_le_bytes());
    for (kind, value) in &record.fields {
        let (partner, representation) = kind.to_stored();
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
    record.names.as_ref().map_or(Ok(()), |names| put_array(&names.to_array(), out))
}

/// Decodes the stored bytes of a value of type `kind`.
pub fn decode_datum(bytes: &[u8], kind: TypeKind) -> Result<Datum> {
    Ok(match kind.repr() {
        Repr::Bool => Datum::Bool(u8::from_le_bytes(fixed(bytes)?) != 0),
        Repr::Char => Datum::Char(u8::from_le_bytes(fixed(bytes)?)),
        Repr::Int2 => Datum::Int2(i16::from_le_bytes(fixed(bytes)?)),
        Repr::Int4 => Datum::Int4(i32::from_le_bytes(fixed(bytes)?)),
        Repr::Int8 | Repr::Packed64 => Datum::Int8(i64::from_le_bytes(fixed(bytes)?)),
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
        text_repr!() => Datum::Text(decode_text(bytes)?.into()),
        Repr::Inet => Datum::Inet(Inet::from_bytes(bytes).ok_or_else(|| bad_row("an address is malformed"))?),
        Repr::MacAddr => {
            Datum::MacAddr(bytes.try_into().map_err(|_| bad_row("an address has the wrong width"))?)
        }
        Repr::Bits => Datum::Bits(Arc::new(Bits::read_binary(bytes)?)),
        Repr::Vector => cairn_sql_types::vector::Vector::read_binary(bytes, kind)?.into(),
        Repr::Range => {
            let range = range::decode(bytes, range::subtype_of(kind), decode_datum)?;
            Datum::Range(Arc::new(range.ok_or_else(|| bad_row("a range is malformed"))?))
        }
        Repr::Multirange => {
            let ranges = range::decode_multirange(bytes, range::subtype_of(kind), decode_datum)?;
            Datum::Multirange(Arc::new(ranges.ok_or_else(|| bad_row("a multirange is malformed"))?))
        }
        Repr::Jsonb => {
            Datum::Jsonb(Jsonb::from_stored(bytes).ok_or_else(|| bad_row("a jsonb is malformed"))?)
        }
        Repr::TsVector => Datum::TsVector(
            BinaryTsVector::from_stored(bytes).ok_or_else(|| bad_row("a tsvector is malformed"))?,
        ),
        Repr::Bytea => Datum::Bytea(bytes.into()),
        Repr::Numeric => Datum::Numeric(Arc::new(decode_numeric(bytes)?)),
        Repr::Record => Datum::Record(Arc::new(decode_record(bytes)?)),
        // Occurs only in temporary files.
        Repr::Pseudo if kind == TypeKind::Void => Datum::text(""),
        Repr::Array | Repr::Pseudo => Datum::Array(Arc::new(decode_array(bytes, kind)?)),
    })
}

/// Converts the bytes of a fixed-width value to an array, checking the width.
fn fixed<const WIDTH: usize>(bytes: &[u8]) -> Result<[u8; WIDTH]> {
    bytes.try_into().map_err(|_| bad_row("a value has the wrong width"))
}

/// A function that decodes stored bytes and appends the value to a column.
pub type ColumnAppender = fn(&mut Column, &[u8]) -> Result<()>;

/// Returns the appender for a type. It does not validate text; the caller must call
/// [`validate_column`] on the finished column.
pub fn appender_for(kind: TypeKind) -> ColumnAppender {
    match Column::new(kind, 0).values() {
        ColumnValues::I32(_) => |column, bytes| {
            column.push_i32(i32::from_le_bytes(fixed(bytes)?));
            Ok(())
        },
        ColumnValues::I64(_) => |column, bytes| {
            column.push_i64(i64::from_le_bytes(fixed(bytes)?));
            Ok(())
        },
        ColumnValues::F64(_) => |column, bytes| {
            column.push_f64(f64::from_le_bytes(fixed(bytes)?));
            Ok(())
        },
        ColumnValues::Decimal(_) => |column, bytes| {
            match decode_scaled(bytes) {
                Some((digits, scale)) => column.push_decimal(digits, scale),
                None => column.push(&decode_datum(bytes, TypeKind::Numeric)?),
            }
            Ok(())
        },
        ColumnValues::Text(_) => |column, bytes| {
            column.push_unchecked(bytes);
            Ok(())
        },
        ColumnValues::Bytea(_) => |column, bytes| {
            column.push_bytes(bytes);
            Ok(())
        },
        _ => |column, bytes| {
            column.push(&decode_datum(bytes, column.kind())?);
            Ok(())
        },
    }
}

/// Fails if a decoded text column is not valid UTF-8. Validating the whole column at once is
/// faster.
pub fn validate_column(column: &Column) -> Result<()> {
    if column.is_valid_utf8() { Ok(()) } else { Err(invalid_utf8()) }
}

/// Decodes stored text. It is validated, because the data on disk may be corrupt.
fn decode_text(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| invalid_utf8())
}

fn invalid_utf8() -> SqlError {
    bad_row("text is not UTF-8")
}

/// A stored numeric starts with a tag: 0 for NaN, 1 and 2 for the infinities, 3 if a 4-byte scale
/// follows, or this value plus the scale. The digits follow as a little-endian signed integer.
const SHORT_NUMERIC: u8 = 0x80;

/// Returns the digits and scale of a stored numeric, if it is finite and fits the compact
/// representation.
#[inline]
pub fn decode_scaled(bytes: &[u8]) -> Option<(i64, u32)> {
    let (scale, int) = match bytes {
        [tag @ SHORT_NUMERIC..=u8::MAX, int @ ..] => (u32::from(tag - SHORT_NUMERIC), int),
        [3, a, b, c, d, int @ ..] => (u32::from_le_bytes([*a, *b, *c, *d]), int),
        _ => return None,
    };
    let (highest, lower) = int.split_last().filter(|_| int.len() <= 8 && scale <= Decimals::MAX_SCALE)?;
    let digits = lower.iter().rfold(i64::from(*highest as i8), |digits, byte| digits << 8 | i64::from(*byte));
    Some((digits, scale))
}

fn decode_numeric(bytes: &[u8]) -> Result<Numeric> {
    if let Some((digits, scale)) = decode_scaled(bytes) {
        return Ok(Numeric::from_scaled(digits, scale));
    }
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

fn take_u32(bytes: &mut &[u8]) -> Result<u32> {
    let (first, rest) = bytes.split_first_chunk().ok_or_else(|| bad_row("a value is too short"))?;
    *bytes = rest;
    Ok(u32::from_le_bytes(*first))
}

/// Reads a length-prefixed value. A length of `u32::MAX` means NULL.
fn take_item(bytes: &mut &[u8], kind: TypeKind) -> Result<Datum> {
    let length = take_u32(bytes)?;
    if length == u32::MAX {
        return Ok(Datum::Null);
    }
    let (item, rest) =
        bytes.split_at_checked(length as usize).ok_or_else(|| bad_row("a value is too short"))?;
    *bytes = rest;
    decode_datum(item, kind)
}

fn decode_record(mut bytes: &[u8]) -> Result<Record> {
    let count = take_u32(&mut bytes)?;
    let mut fields = Vec::new();
    for _ in 0..count & !HAS_FIELD_NAMES {
        let (oid, partner, representation) =
            (take_u32(&mut bytes)?, take_u32(&mut bytes)?, take_u32(&mut bytes)?);
        let kind = TypeKind::from_stored(oid, partner, representation);
        let kind = kind.ok_or_else(|| bad_row("the type of a field is unknown"))?;
        fields.push((kind, take_item(&mut bytes, kind)?));
    }
    let names = if count & HAS_FIELD_NAMES != 0 {
        Some(FieldNames::Array(Arc::new(decode_array(bytes, TypeKind::TextArray)?)))
    } else {
        None
    };
    Ok(Record::new(fields, names))
}

fn decode_array(mut bytes: &[u8], kind: TypeKind) -> Result<Array> {
    let oid = take_u32(&mut bytes)?;
    // The column's element type takes precedence. The stored one is used only for a polymorphic
    // column.
    let element = kind.element().or_else(|| TypeKind::from_oid(oid));
    let element = element.ok_or_else(|| bad_row("an array's element type is unknown"))?;
    let count = take_u32(&mut bytes)?;
    let mut shape = Vec::new();
    if count & HAS_DIMENSIONS != 0 {
        for _ in 0..take_u32(&mut bytes)? {
            let (length, lower) = (take_u32(&mut bytes)? as i32, take_u32(&mut bytes)? as i32);
            shape.push(Dimension { length, lower });
        }
    }
    let mut items = Vec::new();
    for _ in 0..count & !HAS_DIMENSIONS {
        items.push(take_item(&mut bytes, element)?);
    }
    Ok(Array::with_shape(element, items, &shape))
}

/// Returns the error for a malformed stored row.
pub(super) fn bad_row(why: &'static str) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("stored row is malformed: {why}"))
}

fn wrong_datum(kind: TypeKind, datum: &Datum) -> SqlError {
    SqlError::new(SqlState::INTERNAL, format!("cannot store {datum:?} in a column of type {kind:?}"))
}

/// Encodes a value. [`decode_datum`] is the inverse.
pub fn encode_datum(datum: &Datum, kind: TypeKind) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    put_datum(datum, kind, &mut out)?;
    Ok(out)
}

/// Returns the encoding of a value if the datum holds it as it is stored.
pub(super) fn borrow_encoded(datum: &Datum) -> Option<&[u8]> {
    match datum {
        Datum::Text(text) => Some(text.as_bytes()),
        Datum::Bytea(bytes) => Some(bytes),
        Datum::Jsonb(document) => Some(document.as_bytes()),
        Datum::TsVector(document) => Some(document.as_bytes()),
        _ => None,
    }
}

/// Returns a lower bound on the encoded size of a value.
#[inline]
pub(super) fn min_encoded_size(datum: &Datum) -> usize {
    borrow_encoded(datum).map_or(0, <[u8]>::len)
}

/// Appends an encoded value.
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
