//! Total order and hash of values: what sorting, grouping, joins and indexes agree on.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::Hasher;

use super::{Datum, Repr, TypeKind, jsonb, letters};
use crate::interrupt;

/// bpchar without the trailing blanks that do not count.
pub fn trim_blanks(text: &str) -> &str {
    text.trim_end_matches(' ')
}

/// [`trim_blanks`] of UTF-8.
#[inline]
pub fn trim_blank_bytes(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b' '] = text {
        text = rest;
    }
    text
}

/// What of a text counts where texts of its type are compared.
pub fn counted(text: &str, kind: TypeKind) -> Cow<'_, str> {
    match kind.repr() {
        Repr::Bpchar => trim_blanks(text).into(),
        Repr::Citext => letters::to_lower(text).into(),
        _ => text.into(),
    }
}

/// Order of floats: -0.0 equals 0.0, NaN equals itself and is above all.
pub fn compare_f64(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Compares two values of one type. NULL equals NULL and is above all values (the order that arrays
/// and default sorts use; operators never see NULL).
pub fn compare(a: &Datum, b: &Datum, kind: TypeKind) -> Ordering {
    use Datum::*;
    match (a, b) {
        (Null, Null) => Ordering::Equal,
        (Null, _) => Ordering::Greater,
        (_, Null) => Ordering::Less,
        (Int4(x), Int4(y)) | (Date(x), Date(y)) => x.cmp(y),
        (Int8(x), Int8(y)) | (Time(x), Time(y)) | (Timestamp(x), Timestamp(y)) => x.cmp(y),
        (Int2(x), Int2(y)) => x.cmp(y),
        (Text(x), Text(y)) if matches!(kind.repr(), Repr::Bpchar | Repr::Citext) => {
            counted(x, kind).cmp(&counted(y, kind))
        }
        (Text(_), Text(_)) if matches!(kind, TypeKind::TsVector | TypeKind::TsQuery) => {
            crate::types::search_order::compare_search(a, b, kind)
        }
        (Text(x), Text(y)) => x.cmp(y),
        (Bool(x), Bool(y)) => x.cmp(y),
        (Float4(x), Float4(y)) => compare_f64((*x).into(), (*y).into()),
        (Float8(x), Float8(y)) => compare_f64(*x, *y),
        (Float4(x), Float8(y)) => compare_f64((*x).into(), *y),
        (Float8(x), Float4(y)) => compare_f64(*x, (*y).into()),
        (Numeric(x), Numeric(y)) => x.compare(y),
        (Bytea(x), Bytea(y)) => x.cmp(y),
        (Char(x), Char(y)) => x.cmp(y),
        (Interval(x), Interval(y)) => x.span().cmp(&y.span()),
        (Uuid(x), Uuid(y)) => x.cmp(y),
        (Oid(x), Oid(y)) => x.cmp(y),
        (Enum(x), Enum(y)) => x.cmp(y),
        (Jsonb(x), Jsonb(y)) => jsonb::compare(x.root(), y.root()),
        (Inet(x), Inet(y)) => x.compare(*y),
        (MacAddr(x), MacAddr(y)) => x.cmp(y),
        (Bits(x), Bits(y)) => x.compare(y),
        (Range(x), Range(y)) => x.compare(y),
        (Multirange(x), Multirange(y)) => x.compare(y),
        (TimeTz(t, z), TimeTz(u, y)) => moment(*t, *z).cmp(&moment(*u, *y)),
        // Figures have no order; this one only tells them apart.
        (Geometry(x), Geometry(y)) => x
            .iter()
            .zip(y.iter())
            .map(|(x, y)| compare_f64(*x, *y))
            .find(|o| o.is_ne())
            .unwrap_or_else(|| x.len().cmp(&y.len())),
        (Array(x), Array(y)) => {
            let element = x.element;
            for (p, q) in x.items.iter().zip(&y.items) {
                interrupt::checkpoint();
                let order = compare(p, q, element);
                if order.is_ne() {
                    return order;
                }
            }
            x.items.len().cmp(&y.items.len()).then_with(|| x.compare_shapes(y))
        }
        (Record(x), Record(y)) => {
            for ((kind, p), (other, q)) in x.fields.iter().zip(&y.fields) {
                // Anonymous records may differ in their types, of which the order is as good as any.
                let order = if kind == other { compare(p, q, *kind) } else { kind.cmp(other) };
                if order.is_ne() {
                    return order;
                }
            }
            x.fields.len().cmp(&y.fields.len())
        }
        // Numbers of different widths, which cross-type operators compare.
        _ => match (a.as_i64(), b.as_i64()) {
            (Some(x), Some(y)) => x.cmp(&y),
            _ => unreachable!("values of one type share a representation: {a:?} and {b:?}"),
        },
    }
}

/// A time with its offset as it orders: by when it is in Greenwich, then by the offset.
pub fn moment(time: i64, west: i32) -> (i64, i32) {
    (time + i64::from(west) * 1_000_000, west)
}

/// Whether two values of one type are equal (NULL equals NULL).
pub fn is_equal(a: &Datum, b: &Datum, kind: TypeKind) -> bool {
    interrupt::checkpoint();
    compare(a, b, kind).is_eq()
}

/// Feeds a value to a hasher such that equal values agree.
pub fn hash_into<H: Hasher>(value: &Datum, kind: TypeKind, state: &mut H) {
    match value {
        Datum::Null => state.write_u8(0xff),
        Datum::Bool(v) => state.write_u8((*v).into()),
        // One form for all integers, so that joins across widths may hash.
        Datum::Int2(v) => state.write_i64((*v).into()),
        Datum::Int4(v) | Datum::Date(v) => state.write_i64((*v).into()),
        Datum::Oid(v) => state.write_i64((*v).into()),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) | Datum::Enum(v) => state.write_i64(*v),
        Datum::Float4(v) => hash_f64((*v).into(), state),
        Datum::Float8(v) => hash_f64(*v, state),
        Datum::Numeric(v) => v.hash_into(state),
        Datum::Text(v) => {
            state.write(counted(v, kind).as_bytes());
            state.write_u8(0);
        }
        Datum::Bytea(v) => {
            state.write_usize(v.len());
            state.write(v);
        }
        Datum::Char(v) => state.write_u8(*v),
        Datum::Interval(v) => state.write_i128(v.span()),
        Datum::Uuid(v) => state.write(v),
        Datum::Jsonb(v) => jsonb::hash_into(v.root(), state),
        Datum::Inet(v) => state.write(&v.to_bytes()),
        Datum::MacAddr(v) => state.write(v),
        Datum::Bits(v) => {
            state.write_usize(v.length);
            state.write(&v.bytes);
        }
        Datum::Range(v) => hash_range(v, state),
        Datum::TimeTz(time, west) => {
            state.write_i64(*time);
            state.write_i64((*west).into());
        }
        Datum::Geometry(v) => v.iter().for_each(|number| hash_f64(*number, state)),
        Datum::Multirange(v) => {
            state.write_usize(v.ranges.len());
            v.ranges.iter().for_each(|range| hash_range(range, state));
        }
        Datum::Array(a) => {
            state.write_usize(a.items.len());
            for item in &a.items {
                interrupt::checkpoint();
                hash_into(item, a.element, state);
            }
        }
        Datum::Record(r) => {
            state.write_usize(r.fields.len());
            for (kind, value) in &r.fields {
                hash_into(value, *kind, state);
            }
        }
    }
}

fn hash_range<H: Hasher>(range: &super::range::Range, state: &mut H) {
    let bounds = range.bounds.as_ref().map(|(lower, upper)| [lower, upper]);
    for bound in bounds.into_iter().flatten() {
        state.write_u8(bound.is_inside.into());
        hash_into(bound.value.as_ref().unwrap_or(&Datum::Null), range.of, state);
    }
}

fn hash_f64<H: Hasher>(value: f64, state: &mut H) {
    let canonical = if value == 0.0 {
        0.0
    } else if value.is_nan() {
        f64::NAN
    } else {
        value
    };
    state.write_u64(canonical.to_bits());
}

/// Hash of one value. The same on every run and node.
pub fn hash(value: &Datum, kind: TypeKind) -> u64 {
    let mut hasher = StableHasher::default();
    hash_into(value, kind, &mut hasher);
    hasher.finish()
}

/// A fast hasher without a random seed, so that simulations replay: multiply and rotate per word,
/// mixed well at the end.
#[derive(Clone, Copy, Debug, Default)]
pub struct StableHasher(u64);

const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

impl StableHasher {
    fn word(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(MULTIPLIER);
    }
}

impl Hasher for StableHasher {
    fn write(&mut self, bytes: &[u8]) {
        let mut chunks = bytes.chunks_exact(8);
        for chunk in &mut chunks {
            self.word(u64::from_le_bytes(chunk.try_into().expect("eight bytes")));
        }
        let rest = chunks.remainder();
        if !rest.is_empty() {
            let mut last = [0u8; 8];
            last[..rest.len()].copy_from_slice(rest);
            self.word(u64::from_le_bytes(last));
        }
        self.word(bytes.len() as u64);
    }

    fn write_u8(&mut self, v: u8) {
        self.word(v.into());
    }

    fn write_u64(&mut self, v: u64) {
        self.word(v);
    }

    fn write_i64(&mut self, v: i64) {
        self.word(v as u64);
    }

    fn write_usize(&mut self, v: usize) {
        self.word(v as u64);
    }

    fn finish(&self) -> u64 {
        let mut h = self.0;
        h ^= h >> 32;
        h = h.wrapping_mul(0xd6e8_feb8_6659_fd93);
        h ^= h >> 29;
        h = h.wrapping_mul(0xd6e8_feb8_6659_fd93);
        h ^ (h >> 32)
    }
}
