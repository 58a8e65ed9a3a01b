//! Total ordering and hashing of values. Sorts, grouping, joins and indexes all rely on these
//! definitions, and values that compare equal must hash equally.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::Hasher;

use crate::{Category, Datum, Repr, SqlError, SqlState, TextContext, TypeKind, interrupt, jsonb};

/// Removes trailing spaces, which are insignificant in bpchar.
pub fn trim_blanks(text: &str) -> &str {
    &text[..trim_blank_bytes(text.as_bytes()).len()]
}

/// Like [`trim_blanks`], for UTF-8 bytes.
#[inline]
pub fn trim_blank_bytes(mut text: &[u8]) -> &[u8] {
    // Wide columns are mostly padding.
    while let Some(rest) = text.strip_suffix(b"        ") {
        text = rest;
    }
    while let [rest @ .., b' '] = text {
        text = rest;
    }
    text
}

/// Returns the form in which a string is compared: without trailing spaces for bpchar, and folded
/// for [`Repr::FoldedText`].
pub fn comparison_text(text: &str, kind: TypeKind) -> Cow<'_, str> {
    match kind.repr() {
        Repr::Bpchar => trim_blanks(text).into(),
        Repr::FoldedText => (kind.text_type().fold)(text),
        _ => text.into(),
    }
}

/// Compares floats as PostgreSQL does: -0.0 equals 0.0, and NaN equals itself and is greater than
/// all other values.
pub fn compare_f64(a: f64, b: f64) -> Ordering {
    a.partial_cmp(&b).unwrap_or_else(|| a.is_nan().cmp(&b.is_nan()))
}

/// Compares two values of the same type. NULL equals NULL and sorts last, as in array comparison
/// and the default sort order. Comparison operators handle NULL before calling this.
///
/// Anonymous records share a type even if their fields differ. Inside [`interrupt::catch`], a
/// comparison that reaches such a difference fails with 42804. Outside, those records have an
/// arbitrary total order.
pub fn compare(a: &Datum, b: &Datum, kind: TypeKind) -> Ordering {
    use Datum::*;
    match (a, b) {
        (Null, Null) => Ordering::Equal,
        (Null, _) => Ordering::Greater,
        (_, Null) => Ordering::Less,
        (Int4(x), Int4(y)) | (Date(x), Date(y)) => x.cmp(y),
        (Int8(x), Int8(y)) | (Time(x), Time(y)) | (Timestamp(x), Timestamp(y)) => x.cmp(y),
        (Int2(x), Int2(y)) => x.cmp(y),
        (Text(x), Text(y)) => match kind.repr() {
            Repr::Bpchar => trim_blanks(x).cmp(trim_blanks(y)),
            Repr::FoldedText | Repr::CanonicalText => (kind.text_type().compare)(x, y, kind),
            _ => x.cmp(y),
        },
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
        (TsVector(x), TsVector(y)) => crate::search_order::compare_vectors(x, y),
        (Inet(x), Inet(y)) => x.compare(*y),
        (MacAddr(x), MacAddr(y)) => x.cmp(y),
        (Bits(x), Bits(y)) => x.compare(y),
        (Vector(x), Vector(y)) => x.compare(y),
        (Range(x), Range(y)) => x.compare(y),
        (Multirange(x), Multirange(y)) => x.compare(y),
        (TimeTz(t, z), TimeTz(u, y)) => timetz_sort_key(*t, *z).cmp(&timetz_sort_key(*u, *y)),
        // Geometric types have no SQL ordering. This arbitrary order only distinguishes values.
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
        (Record(x), Record(y)) => x.compare(y),
        // Integers of different widths, as compared by cross-type operators.
        _ => match (a.as_i64(), b.as_i64()) {
            (Some(x), Some(y)) => x.cmp(&y),
            _ => unreachable!("values of one type share a representation: {a:?} and {b:?}"),
        },
    }
}

/// Returns the sort key of a timetz: the time in UTC, then the zone offset.
pub fn timetz_sort_key(time: i64, west: i32) -> (i64, i32) {
    (time + i64::from(west) * 1_000_000, west)
}

/// Returns true if two values of the same type are equal. NULL equals NULL.
pub fn is_equal(a: &Datum, b: &Datum, kind: TypeKind) -> bool {
    interrupt::checkpoint();
    compare(a, b, kind).is_eq()
}

/// Like [`compare`], for a comparison that the query asks for. Inside [`interrupt::catch`], it
/// fails with 42883 on reaching a field of a record whose type has no order.
#[inline]
pub fn compare_in_query(a: &Datum, b: &Datum, kind: TypeKind) -> Ordering {
    check_fields(a, b, true);
    compare(a, b, kind)
}

/// Like [`compare_in_query`], for equality.
#[inline]
pub fn is_equal_in_query(a: &Datum, b: &Datum, kind: TypeKind) -> bool {
    check_fields(a, b, false);
    is_equal(a, b, kind)
}

/// Returns whether a type has the operators for equality, and with `needs_order` also for order.
/// Its fields or elements may still lack them.
pub fn is_comparable(kind: TypeKind, needs_order: bool) -> bool {
    match kind {
        TypeKind::Xid | TypeKind::Cid | TypeKind::Aclitem => !needs_order,
        _ => kind.is_ordered() || matches!(kind.category(), Category::Pseudo | Category::Unknown),
    }
}

/// Returns the message for a type that fails [`is_comparable`].
pub fn incomparable_message(kind: TypeKind, needs_order: bool, context: &TextContext) -> String {
    let missing = if needs_order { "a comparison function" } else { "an equality operator" };
    format!("could not identify {missing} for type {}", context.type_name(kind))
}

#[inline]
fn check_fields(a: &Datum, b: &Datum, needs_order: bool) {
    if matches!(a, Datum::Record(_) | Datum::Array(_))
        && let Some(kind) = find_incomparable(a, b, needs_order)
    {
        let message = incomparable_message(kind, needs_order, &TextContext::default());
        interrupt::raise(|| SqlError::new(SqlState::UNDEFINED_FUNCTION, message));
    }
}

/// Returns the type of the first field that cannot be compared, if all earlier ones are equal.
fn find_incomparable(a: &Datum, b: &Datum, needs_order: bool) -> Option<TypeKind> {
    match (a, b) {
        (Datum::Record(x), Datum::Record(y)) => {
            let pairs = || x.fields.iter().zip(&y.fields).take_while(|(p, q)| p.0 == q.0);
            let (position, found) = pairs().enumerate().find_map(|(position, ((kind, p), (_, q)))| {
                let own = (!is_comparable(kind.element().unwrap_or(*kind), needs_order)).then_some(*kind);
                Some((position, own.or_else(|| find_incomparable(p, q, needs_order))?))
            })?;
            pairs().take(position).all(|((kind, p), (_, q))| is_equal(p, q, *kind)).then_some(found)
        }
        (Datum::Array(x), Datum::Array(y))
            if x.element.repr() == Repr::Record && (needs_order || x.items.len() == y.items.len()) =>
        {
            let pairs = || x.items.iter().zip(&y.items);
            let (position, found) = pairs().enumerate().find_map(|(position, (p, q))| {
                interrupt::checkpoint();
                Some((position, find_incomparable(p, q, needs_order)?))
            })?;
            pairs().take(position).all(|(p, q)| is_equal(p, q, x.element)).then_some(found)
        }
        _ => None,
    }
}

/// Feeds a value to a hasher. Values that compare equal produce the same hash.
pub fn hash_into<H: Hasher>(value: &Datum, kind: TypeKind, state: &mut H) {
    match value {
        Datum::Null => state.write_u8(0xff),
        Datum::Bool(v) => state.write_u8((*v).into()),
        // All integer widths hash alike, so that cross-type joins can use hashing.
        Datum::Int2(v) => state.write_i64((*v).into()),
        Datum::Int4(v) | Datum::Date(v) => state.write_i64((*v).into()),
        Datum::Oid(v) => state.write_i64((*v).into()),
        Datum::Int8(v) | Datum::Time(v) | Datum::Timestamp(v) | Datum::Enum(v) => state.write_i64(*v),
        Datum::Float4(v) => hash_f64((*v).into(), state),
        Datum::Float8(v) => hash_f64(*v, state),
        Datum::Numeric(v) => v.hash_into(state),
        Datum::Text(v) => {
            match kind.collator() {
                Some(collator) => state.write(&collator.key(v.as_bytes())),
                None => state.write(comparison_text(v, kind).as_bytes()),
            }
            state.write_u8(0);
        }
        Datum::TsVector(v) => {
            state.write(v.to_text().as_bytes());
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
        Datum::Vector(v) => v.elements().for_each(|(index, value)| {
            state.write_usize(index);
            hash_f64(value.into(), state);
        }),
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
            // Records must collide if their comparison would fail, so that a lookup fails too.
            let has_equality = |kind: TypeKind| is_comparable(kind.element().unwrap_or(kind), false);
            for (kind, value) in r.fields.iter().take_while(|(kind, _)| has_equality(*kind)) {
                hash_into(value, *kind, state);
            }
        }
    }
}

fn hash_range<H: Hasher>(range: &crate::range::Range, state: &mut H) {
    let bounds = range.bounds.as_ref().map(|(lower, upper)| [lower, upper]);
    for bound in bounds.into_iter().flatten() {
        state.write_u8(bound.is_inclusive.into());
        hash_into(bound.value.as_ref().unwrap_or(&Datum::Null), range.subtype, state);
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

/// Hashes a value. The result is the same in every process and on every node.
pub fn hash(value: &Datum, kind: TypeKind) -> u64 {
    let mut hasher = StableHasher::default();
    hash_into(value, kind, &mut hasher);
    hasher.finish()
}

/// A fast, unseeded hasher, which keeps simulations deterministic. It rotates and multiplies once
/// per word and applies a final avalanche step.
#[derive(Clone, Copy, Debug, Default)]
pub struct StableHasher(u64);

const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

impl StableHasher {
    fn mix_word(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(23) ^ word).wrapping_mul(MULTIPLIER);
    }
}

impl Hasher for StableHasher {
    fn write(&mut self, bytes: &[u8]) {
        let mut chunks = bytes.chunks_exact(8);
        for chunk in &mut chunks {
            self.mix_word(u64::from_le_bytes(chunk.try_into().expect("chunk has 8 bytes")));
        }
        let rest = chunks.remainder();
        if !rest.is_empty() {
            self.mix_word(rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
        }
        self.mix_word(bytes.len() as u64);
    }

    fn write_u8(&mut self, v: u8) {
        self.mix_word(v.into());
    }

    fn write_u64(&mut self, v: u64) {
        self.mix_word(v);
    }

    fn write_i64(&mut self, v: i64) {
        self.mix_word(v as u64);
    }

    fn write_usize(&mut self, v: usize) {
        self.mix_word(v as u64);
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
