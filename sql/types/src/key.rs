//! Order-preserving encoding of values as index key elements.
//!
//! Encoded keys sort bytewise in the order of [`crate::compare`]. Values that compare equal have
//! the same key even if they are distinguishable (numeric scale, -0.0, trailing spaces, equivalent
//! intervals). For such types the key does not reproduce the original value: [`key_is_exact`]
//! returns false, and the original is also stored in the row's value.

use std::sync::Arc;

use cairn_kv::encoding::{self, Decimal, Direction, Element};

use crate::array::Dimension;
use crate::bits::Bits;
use crate::collation::{Collator, text_of_key};
use crate::network::Inet;
use crate::numeric::{self, Numeric};
use crate::order::{comparison_text, timetz_sort_key};
use crate::tsvector::BinaryTsVector;
use crate::{Array, Datum, Repr, Result, SqlError, SqlState, TypeKind, interrupt, jsonb};

/// Marks the start of an array's dimensions. No encoded element starts with this byte.
const DIMENSIONS_MARKER: u8 = 0;

/// Appends a value as a key element.
pub fn put_key(out: &mut Vec<u8>, value: &Datum, kind: TypeKind, direction: Direction, nulls_first: bool) {
    match value {
        Datum::Null => encoding::put_null(out, nulls_first),
        Datum::Bool(v) => encoding::put_i64(out, (*v).into(), direction),
        Datum::Int2(v) => encoding::put_i64(out, (*v).into(), direction),
        Datum::Int4(v) | Datum::Date(v) => encoding::put_i64(out, (*v).into(), direction),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) | Datum::Enum(v) => {
            encoding::put_i64(out, *v, direction);
        }
        Datum::Oid(v) => encoding::put_i64(out, (*v).into(), direction),
        Datum::Char(v) => encoding::put_i64(out, (*v).into(), direction),
        Datum::Float4(v) => encoding::put_f64(out, (*v).into(), direction),
        Datum::Float8(v) => encoding::put_f64(out, *v, direction),
        Datum::Numeric(v) => encoding::put_decimal(out, &v.to_decimal(), direction),
        Datum::Text(v) => match kind.collator() {
            Some(collator) => encoding::put_bytes(out, &collator.key(v.as_bytes()), direction),
            None => encoding::put_bytes(out, comparison_text(v, kind).as_bytes(), direction),
        },
        Datum::TsVector(v) => encoding::put_bytes(out, v.to_text().as_bytes(), direction),
        Datum::Bytea(v) => encoding::put_bytes(out, v, direction),
        Datum::Uuid(v) => encoding::put_bytes(out, v, direction),
        Datum::Inet(v) => encoding::put_bytes(out, &v.key(), direction),
        Datum::MacAddr(v) => encoding::put_bytes(out, v, direction),
        Datum::Bits(v) => {
            let mut bits = Vec::with_capacity(v.bytes.len() + 8);
            encoding::put_bytes(&mut bits, &v.bytes, Direction::Asc);
            bits.extend_from_slice(&(v.length as u32).to_be_bytes());
            encoding::put_bytes(out, &bits, direction);
        }
        Datum::Vector(v) => {
            let mut elements = Vec::new();
            v.put_key(&mut elements);
            encoding::put_bytes(out, &elements, direction);
        }
        Datum::Range(v) => {
            let mut range = Vec::new();
            v.put_key(&mut range);
            encoding::put_bytes(out, &range, direction);
        }
        Datum::TimeTz(time, west) => {
            let (utc_micros, west) = timetz_sort_key(*time, *west);
            let mut bytes = [0; 12];
            bytes[..8].copy_from_slice(&(utc_micros as u64 ^ 1 << 63).to_be_bytes());
            bytes[8..].copy_from_slice(&(west as u32 ^ 1 << 31).to_be_bytes());
            encoding::put_bytes(out, &bytes, direction);
        }
        Datum::Geometry(v) => {
            let mut numbers = Vec::new();
            v.iter().for_each(|number| encoding::put_f64(&mut numbers, *number, Direction::Asc));
            encoding::put_bytes(out, &numbers, direction);
        }
        Datum::Multirange(v) => {
            let mut ranges = Vec::new();
            v.ranges.iter().for_each(|range| range.put_key(&mut ranges));
            encoding::put_bytes(out, &ranges, direction);
        }
        Datum::Interval(v) => {
            // Flipping the sign bit makes a signed integer sort correctly as bytes.
            let span = (v.span() as u128) ^ (1 << 127);
            encoding::put_bytes(out, &span.to_be_bytes(), direction);
        }
        Datum::Array(a) => {
            // Elements are prefix-free and the string is terminated, so a prefix sorts first.
            let mut items = Vec::new();
            let element = kind.element().filter(|element| element.is_collated()).unwrap_or(a.element);
            for item in &a.items {
                interrupt::checkpoint();
                put_key(&mut items, item, element, Direction::Asc, false);
            }
            if let Some(shape) = &a.shape {
                items.extend([DIMENSIONS_MARKER, shape.len() as u8]);
                let lengths = shape.iter().map(|dimension| dimension.length);
                for number in lengths.chain(shape.iter().map(|dimension| dimension.lower)) {
                    items.extend((number as u32 ^ 1 << 31).to_be_bytes());
                }
            }
            encoding::put_bytes(out, &items, direction);
        }
        Datum::Jsonb(v) => {
            let mut document = Vec::new();
            jsonb::put_key(v.root(), &mut document);
            encoding::put_bytes(out, &document, direction);
        }
        Datum::Record(r) => {
            let mut fields = Vec::new();
            for (kind, value) in &r.fields {
                interrupt::checkpoint();
                put_key(&mut fields, value, *kind, Direction::Asc, false);
            }
            encoding::put_bytes(out, &fields, direction);
        }
    }
}

/// Returns true if [`take_key`] returns exactly the value that was passed to [`put_key`].
pub fn key_is_exact(kind: TypeKind) -> bool {
    match kind.repr() {
        Repr::Float4 | Repr::Float8 | Repr::Numeric | Repr::Bpchar => false,
        Repr::FoldedText => kind == TypeKind::Ltree || kind.collator().is_some_and(Collator::has_exact_keys),
        // A decoded array would keep the collated type of its elements.
        Repr::Array if kind.is_collated() => false,
        Repr::Interval | Repr::Record | Repr::Jsonb | Repr::Range | Repr::Multirange | Repr::Geometry => {
            false
        }
        Repr::Vector => false,
        _ => kind.element().is_none_or(key_is_exact),
    }
}

/// Decodes the key element at the front of `input`. If the type's keys are not exact, the result
/// only compares equal to the original. Composite, range, geometric, cube and vector values, and
/// strings under a nondeterministic collation, cannot be decoded and must be read from the row's
/// value.
pub fn take_key(input: &mut &[u8], kind: TypeKind) -> Result<Datum> {
    let corrupt =
        || SqlError::new(SqlState::DATA_CORRUPTED, format!("key element does not decode as {}", kind.name()));
    let repr = kind.repr();
    let int = match repr {
        Repr::Bool
        | Repr::Int2
        | Repr::Int4
        | Repr::Int8
        | Repr::Packed64
        | Repr::Date
        | Repr::Time
        | Repr::Timestamp
        | Repr::TimestampTz
        | Repr::Oid
        | Repr::Enum
        | Repr::Char => encoding::take_i64(input).map_err(|_| corrupt())?,
        _ => return take_non_integer_key(input, kind, &corrupt),
    };
    let Some(v) = int else { return Ok(Datum::Null) };
    let datum = match repr {
        Repr::Bool => Some(Datum::Bool(v != 0)),
        Repr::Int2 => v.try_into().ok().map(Datum::Int2),
        Repr::Int4 => v.try_into().ok().map(Datum::Int4),
        Repr::Int8 | Repr::Packed64 => Some(Datum::Int8(v)),
        Repr::Date => v.try_into().ok().map(Datum::Date),
        Repr::Time => Some(Datum::Time(v)),
        Repr::Enum => Some(Datum::Enum(v)),
        Repr::Timestamp | Repr::TimestampTz => Some(Datum::Timestamp(v)),
        Repr::Char => v.try_into().ok().map(Datum::Char),
        _ => v.try_into().ok().map(Datum::Oid),
    };
    datum.ok_or_else(corrupt)
}

fn take_non_integer_key(input: &mut &[u8], kind: TypeKind, corrupt: &dyn Fn() -> SqlError) -> Result<Datum> {
    let element = encoding::take(input).map_err(|_| corrupt())?;
    Ok(match (element, kind.repr()) {
        (Element::Null, _) => Datum::Null,
        (Element::Float(v), Repr::Float4) => Datum::Float4(v as f32),
        (Element::Float(v), Repr::Float8) => Datum::Float8(v),
        (Element::Decimal(d), Repr::Numeric) => Datum::numeric(decimal_to_numeric(d).ok_or_else(corrupt)?),
        (Element::Bytes(b), Repr::Jsonb) => Datum::Jsonb(jsonb::take_key(&b)?),
        (Element::Bytes(b), Repr::FoldedText) if kind.is_collated() => {
            Datum::text(text_of_key(&b).ok_or_else(corrupt)?)
        }
        (Element::Bytes(b), Repr::TsVector) => {
            Datum::TsVector(BinaryTsVector::from_stored(&b).ok_or_else(corrupt)?)
        }
        (Element::Bytes(b), Repr::FoldedText) if kind == TypeKind::Ltree => {
            Datum::text(crate::ltree::from_key(std::str::from_utf8(&b).map_err(|_| corrupt())?))
        }
        (_, Repr::FoldedText) if kind == TypeKind::Cube => return Err(corrupt()),
        (Element::Bytes(b), Repr::Bytea) => Datum::Bytea(b.into()),
        (Element::Bytes(b), Repr::Uuid) => Datum::Uuid(b.try_into().map_err(|_| corrupt())?),
        (Element::Bytes(b), Repr::Interval) => {
            let bytes: [u8; 16] = b.try_into().map_err(|_| corrupt())?;
            let span = (u128::from_be_bytes(bytes) ^ (1 << 127)) as i128;
            if span == crate::Interval::infinite(span > 0).span() {
                return Ok(Datum::Interval(crate::Interval::infinite(span > 0)));
            }
            let day = i128::from(crate::datetime::MICROS_PER_DAY);
            let (days, micros) = (span / day, span % day);
            Datum::Interval(crate::Interval {
                months: (days / 30).try_into().map_err(|_| corrupt())?,
                days: (days % 30) as i32,
                micros: micros as i64,
            })
        }
        (_, Repr::Record | Repr::Range | Repr::Multirange | Repr::Geometry | Repr::Vector) => {
            return Err(corrupt());
        }
        (Element::Bytes(b), Repr::TimeTz) => {
            let (utc_micros, west) = b.split_first_chunk().ok_or_else(corrupt)?;
            let west = u32::from_be_bytes(west.try_into().map_err(|_| corrupt())?) ^ 1 << 31;
            let utc_micros = (u64::from_be_bytes(*utc_micros) ^ 1 << 63) as i64;
            Datum::TimeTz(utc_micros - i64::from(west as i32) * 1_000_000, west as i32)
        }
        (Element::Bytes(b), Repr::Inet) => Datum::Inet(Inet::from_key(&b).ok_or_else(corrupt)?),
        (Element::Bytes(b), Repr::MacAddr) => Datum::MacAddr(b.try_into().map_err(|_| corrupt())?),
        (Element::Bytes(b), Repr::Bits) => {
            let (mut bytes, length) = b.split_last_chunk::<4>().ok_or_else(corrupt)?;
            let bytes = encoding::take_bytes(&mut bytes).ok().flatten().ok_or_else(corrupt)?.into_owned();
            Datum::Bits(Arc::new(Bits { length: u32::from_be_bytes(*length) as usize, bytes }))
        }
        (Element::Bytes(b), _) => match kind.element() {
            Some(element) => {
                let mut rest = b.as_slice();
                let mut items = Vec::new();
                while !rest.is_empty() && rest[0] != DIMENSIONS_MARKER {
                    items.push(take_key(&mut rest, element)?);
                }
                Datum::Array(Arc::new(Array::with_shape(
                    element,
                    items,
                    &decode_dimensions(rest).ok_or_else(corrupt)?,
                )))
            }
            None => Datum::Text(String::from_utf8(b).map_err(|_| corrupt())?.into()),
        },
        _ => return Err(corrupt()),
    })
}

/// Decodes the dimensions that follow an array's elements. An empty list means the default shape,
/// and `None` means corrupt data.
fn decode_dimensions(bytes: &[u8]) -> Option<Vec<Dimension>> {
    let [_, count, numbers @ ..] = bytes else { return Some(Vec::new()) };
    let number = |at: usize| {
        let bytes = numbers.get(at * 4..at * 4 + 4)?.try_into().ok()?;
        Some((u32::from_be_bytes(bytes) ^ 1 << 31) as i32)
    };
    let count = usize::from(*count);
    (0..count).map(|at| Some(Dimension { length: number(at)?, lower: number(count + at)? })).collect()
}

/// Converts a decoded key decimal to a numeric.
pub(crate) fn decimal_to_numeric(decimal: Decimal) -> Option<Numeric> {
    Some(match decimal {
        Decimal::NaN => Numeric::NaN,
        Decimal::Infinity { negative: false } => Numeric::Infinity,
        Decimal::Infinity { negative: true } => Numeric::NegInfinity,
        Decimal::Finite { digits, .. } if digits.is_empty() => Numeric::zero(),
        Decimal::Finite { negative, exponent, digits } => {
            let text: String = digits.iter().map(|d| char::from(b'0' + d)).collect();
            let sign = if negative { "-" } else { "" };
            numeric::parse(&format!("{sign}0.{text}e{exponent}")).ok()??
        }
    })
}
