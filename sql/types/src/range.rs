//! Range and multirange types: canonical form, comparison, set operations and I/O. Follows
//! PostgreSQL's `rangetypes.c` and `multirangetypes.c`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use cairn_kv::encoding::Direction;
use parking_lot::RwLock;

use crate::container_text::{Quoting, TextSink};
use crate::key::put_key;
use crate::record::take_field;
use crate::text::BLANKS;
use crate::{
    Datum, Repr, Result, SqlError, SqlState, TextContext, Type, TypeKind, builtin, compare, interrupt,
    parse_text,
};

/// PostgreSQL's `data_exception` condition.
const DATA_EXCEPTION: SqlState = SqlState(*b"22000");

/// The lower and upper bound.
type Bounds = (Bound, Bound);

/// A range value.
#[derive(Clone, Debug)]
pub struct Range {
    /// The element type.
    pub subtype: TypeKind,
    /// `None` for an empty range.
    pub bounds: Option<Bounds>,
}

/// A lower or upper bound of a range.
#[derive(Clone, Debug)]
pub struct Bound {
    /// `None` if this side is unbounded.
    pub value: Option<Datum>,
    pub is_inclusive: bool,
}

impl Bound {
    pub const UNBOUNDED: Bound = Bound { value: None, is_inclusive: false };
}

/// A multirange value.
#[derive(Clone, Debug)]
pub struct Multirange {
    /// The element type.
    pub subtype: TypeKind,
    /// Sorted and non-empty. No two ranges overlap or are adjacent.
    pub ranges: Vec<Range>,
}

impl Multirange {
    /// Compares two multiranges lexicographically by their ranges.
    pub fn compare(&self, other: &Multirange) -> Ordering {
        let mut orders = self.ranges.iter().zip(&other.ranges).map(|(a, b)| a.compare(b));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| self.ranges.len().cmp(&other.ranges.len()))
    }
}

/// The built-in range types, each as `[subtype, range type, multirange type]`.
const BUILTIN_RANGE_TYPES: [[TypeKind; 3]; 6] = [
    [builtin::Int4, builtin::Int4Range, builtin::Int4Multirange],
    [builtin::Int8, builtin::Int8Range, builtin::Int8Multirange],
    [builtin::Numeric, builtin::NumRange, builtin::NumMultirange],
    [builtin::Timestamp, builtin::TsRange, builtin::TsMultirange],
    [builtin::TimestampTz, builtin::TstzRange, builtin::TstzMultirange],
    [builtin::Date, builtin::DateRange, builtin::DateMultirange],
];

/// The user-defined range types, in the same layout. They are registered here whenever a catalog is
/// loaded, because values are also processed where no catalog is available. A process-wide registry
/// works because a type never changes its OID. Each is listed under the OIDs of its range and
/// multirange types.
static USER_RANGE_TYPES: RwLock<BTreeMap<u32, [TypeKind; 3]>> = RwLock::new(BTreeMap::new());

/// Registers a user-defined range type, given as `[subtype, range type, multirange type]`.
pub fn register_user_type(types: [TypeKind; 3]) {
    // This replaces any entries that reading the backup of another cluster has left for these OIDs.
    USER_RANGE_TYPES.write().extend(types[1..].iter().map(|kind| (kind.oid(), types)));
}

/// Returns `[subtype, range type, multirange type]` for a range or multirange type.
pub fn related_types(kind: TypeKind) -> Option<[TypeKind; 3]> {
    if !matches!(kind.repr(), Repr::Range | Repr::Multirange) {
        return None;
    }
    let is_match = |types: &&[TypeKind; 3]| types[1..].iter().any(|candidate| candidate.oid() == kind.oid());
    BUILTIN_RANGE_TYPES
        .iter()
        .find(is_match)
        .copied()
        .or_else(|| USER_RANGE_TYPES.read().get(&kind.oid()).copied())
}

/// Returns the subtype of a range or multirange type. Panics for other types.
pub fn subtype_of(kind: TypeKind) -> TypeKind {
    related_types(kind).unwrap_or_else(|| unreachable!("{kind:?} is not a range type"))[0]
}

/// Returns `[subtype, range type, multirange type]` for the built-in range over `kind`, if there is
/// one.
pub fn builtin_for_subtype(kind: TypeKind) -> Option<[TypeKind; 3]> {
    BUILTIN_RANGE_TYPES.iter().find(|types| types[0] == kind).copied()
}

pub fn compare_lower(a: &Bound, b: &Bound, subtype: TypeKind) -> Ordering {
    match (&a.value, &b.value) {
        (None, None) => Ordering::Equal,
        (None, _) => Ordering::Less,
        (_, None) => Ordering::Greater,
        (Some(x), Some(y)) => compare(x, y, subtype).then_with(|| b.is_inclusive.cmp(&a.is_inclusive)),
    }
}

pub fn compare_upper(a: &Bound, b: &Bound, subtype: TypeKind) -> Ordering {
    match (&a.value, &b.value) {
        (None, None) => Ordering::Equal,
        (None, _) => Ordering::Greater,
        (_, None) => Ordering::Less,
        (Some(x), Some(y)) => compare(x, y, subtype).then_with(|| a.is_inclusive.cmp(&b.is_inclusive)),
    }
}

/// Returns true if a range that ends at `upper` lies entirely before a range that starts at
/// `lower`.
fn is_before(upper: &Bound, lower: &Bound, subtype: TypeKind) -> bool {
    match (&upper.value, &lower.value) {
        (Some(x), Some(y)) => match compare(x, y, subtype) {
            Ordering::Less => true,
            Ordering::Equal => !(upper.is_inclusive && lower.is_inclusive),
            Ordering::Greater => false,
        },
        _ => false,
    }
}

impl Range {
    /// Creates a range in canonical form. Fails if the lower bound is greater than the upper bound.
    pub fn new(subtype: TypeKind, lower: Bound, upper: Bound) -> Result<Range> {
        let (mut lower, mut upper) = (lower, upper);
        if let (Some(from), Some(to)) = (&lower.value, &upper.value) {
            let order = compare(from, to, subtype);
            if order.is_gt() {
                let message = "range lower bound must be less than or equal to range upper bound";
                return Err(SqlError::new(DATA_EXCEPTION, message));
            }
            // Check this first, because canonicalizing the bounds could overflow.
            if order.is_eq() && !(lower.is_inclusive && upper.is_inclusive) {
                return Ok(Range::empty(subtype));
            }
        }
        // Discrete ranges are canonicalized to `[lower, upper)`.
        if let Some(from) = lower.value.as_ref().filter(|_| !lower.is_inclusive)
            && let Some(next) = successor(from, subtype)?
        {
            lower = Bound { value: Some(next), is_inclusive: true };
        }
        if let Some(to) = upper.value.as_ref().filter(|_| upper.is_inclusive)
            && let Some(next) = successor(to, subtype)?
        {
            upper = Bound { value: Some(next), is_inclusive: false };
        }
        let is_empty = match (&lower.value, &upper.value) {
            (Some(from), Some(to)) => {
                let order = compare(from, to, subtype);
                order.is_gt() || order.is_eq() && !(lower.is_inclusive && upper.is_inclusive)
            }
            _ => false,
        };
        lower.is_inclusive &= lower.value.is_some();
        upper.is_inclusive &= upper.value.is_some();
        Ok(Range { subtype, bounds: (!is_empty).then_some((lower, upper)) })
    }

    pub fn empty(subtype: TypeKind) -> Range {
        Range { subtype, bounds: None }
    }

    /// Returns the approximate heap size in bytes.
    pub fn heap_size(&self) -> usize {
        let end = |bound: &Bound| bound.value.as_ref().map_or(0, Datum::heap_size);
        96 + self.bounds.as_ref().map_or(0, |(lower, upper)| end(lower) + end(upper))
    }

    pub fn contains_value(&self, value: &Datum) -> bool {
        self.bounds.as_ref().is_some_and(|(lower, upper)| {
            let above = lower.value.as_ref().is_none_or(|from| match compare(from, value, self.subtype) {
                Ordering::Less => true,
                Ordering::Equal => lower.is_inclusive,
                Ordering::Greater => false,
            });
            above
                && upper.value.as_ref().is_none_or(|to| match compare(value, to, self.subtype) {
                    Ordering::Less => true,
                    Ordering::Equal => upper.is_inclusive,
                    Ordering::Greater => false,
                })
        })
    }

    /// Returns true if `other` lies entirely within this range (`@>`).
    pub fn contains(&self, other: &Range) -> bool {
        match (&self.bounds, &other.bounds) {
            (_, None) => true,
            (None, _) => false,
            (Some(a), Some(b)) => {
                compare_lower(&a.0, &b.0, self.subtype).is_le()
                    && compare_upper(&a.1, &b.1, self.subtype).is_ge()
            }
        }
    }

    /// Returns true if the ranges have a value in common (`&&`).
    pub fn overlaps(&self, other: &Range) -> bool {
        self.both_bounds(other).is_some_and(|(a, b)| {
            !is_before(&a.1, &b.0, self.subtype) && !is_before(&b.1, &a.0, self.subtype)
        })
    }

    /// Returns true if this range is strictly left of `other` (`<<`).
    pub fn precedes(&self, other: &Range) -> bool {
        self.both_bounds(other).is_some_and(|(a, b)| is_before(&a.1, &b.0, self.subtype))
    }

    /// Returns true if this range does not extend to the right of `other` (`&<`).
    pub fn ends_within(&self, other: &Range) -> bool {
        self.both_bounds(other).is_some_and(|(a, b)| compare_upper(&a.1, &b.1, self.subtype).is_le())
    }

    /// Returns true if this range does not extend to the left of `other` (`&>`).
    pub fn begins_within(&self, other: &Range) -> bool {
        self.both_bounds(other).is_some_and(|(a, b)| compare_lower(&a.0, &b.0, self.subtype).is_ge())
    }

    /// Returns true if one range starts exactly where the other ends (`-|-`).
    pub fn is_adjacent(&self, other: &Range) -> bool {
        let meets = |upper: &Bound, lower: &Bound| match (&upper.value, &lower.value) {
            (Some(x), Some(y)) => {
                compare(x, y, self.subtype).is_eq() && upper.is_inclusive != lower.is_inclusive
            }
            _ => false,
        };
        self.both_bounds(other).is_some_and(|(a, b)| meets(&a.1, &b.0) || meets(&b.1, &a.0))
    }

    /// Returns the bounds of both ranges, or `None` if either is empty.
    fn both_bounds<'a>(&'a self, other: &'a Range) -> Option<(&'a Bounds, &'a Bounds)> {
        self.bounds.as_ref().zip(other.bounds.as_ref())
    }

    /// Returns the smallest range that contains both ranges.
    pub fn merge(&self, other: &Range) -> Range {
        let Some((a, b)) = self.both_bounds(other) else {
            return if self.bounds.is_some() { self.clone() } else { other.clone() };
        };
        let lower = if compare_lower(&a.0, &b.0, self.subtype).is_le() { &a.0 } else { &b.0 };
        let upper = if compare_upper(&a.1, &b.1, self.subtype).is_ge() { &a.1 } else { &b.1 };
        Range { subtype: self.subtype, bounds: Some((lower.clone(), upper.clone())) }
    }

    /// Returns the union. Fails if it would not be contiguous.
    pub fn union(&self, other: &Range) -> Result<Range> {
        if self.both_bounds(other).is_some() && !self.overlaps(other) && !self.is_adjacent(other) {
            return Err(SqlError::new(DATA_EXCEPTION, "result of range union would not be contiguous"));
        }
        Ok(self.merge(other))
    }

    pub fn intersection(&self, other: &Range) -> Range {
        match self.both_bounds(other) {
            Some((a, b)) if self.overlaps(other) => {
                let lower = if compare_lower(&a.0, &b.0, self.subtype).is_ge() { &a.0 } else { &b.0 };
                let upper = if compare_upper(&a.1, &b.1, self.subtype).is_le() { &a.1 } else { &b.1 };
                Range { subtype: self.subtype, bounds: Some((lower.clone(), upper.clone())) }
            }
            _ => Range::empty(self.subtype),
        }
    }

    /// Subtracts `other` and returns the parts to its left and right. If the ranges do not overlap,
    /// returns this range and an empty one.
    pub fn subtract(&self, other: &Range) -> (Range, Range) {
        let (Some((a, b)), true) = (self.both_bounds(other), self.overlaps(other)) else {
            return (self.clone(), Range::empty(self.subtype));
        };
        let complement =
            |bound: &Bound| Bound { value: bound.value.clone(), is_inclusive: !bound.is_inclusive };
        let before = match compare_lower(&a.0, &b.0, self.subtype) {
            Ordering::Less => Some((a.0.clone(), complement(&b.0))),
            _ => None,
        };
        let after = match compare_upper(&a.1, &b.1, self.subtype) {
            Ordering::Greater => Some((complement(&b.1), a.1.clone())),
            _ => None,
        };
        (Range { subtype: self.subtype, bounds: before }, Range { subtype: self.subtype, bounds: after })
    }

    /// Returns the difference. Fails if it would not be contiguous.
    pub fn difference(&self, other: &Range) -> Result<Range> {
        let (before, after) = self.subtract(other);
        match (&before.bounds, &after.bounds) {
            (Some(_), Some(_)) => {
                Err(SqlError::new(DATA_EXCEPTION, "result of range difference would not be contiguous"))
            }
            (None, Some(_)) => Ok(after),
            _ => Ok(before),
        }
    }

    /// Compares by lower bound, then by upper bound. An empty range sorts first.
    pub fn compare(&self, other: &Range) -> Ordering {
        match self.both_bounds(other) {
            None => self.bounds.is_some().cmp(&other.bounds.is_some()),
            Some((a, b)) => {
                compare_lower(&a.0, &b.0, self.subtype).then_with(|| compare_upper(&a.1, &b.1, self.subtype))
            }
        }
    }

    /// Appends a prefix-free key encoding that sorts in the order of [`Range::compare`].
    pub fn put_key(&self, out: &mut Vec<u8>) {
        let Some((lower, upper)) = &self.bounds else { return out.push(0) };
        out.push(1);
        for (bound, is_lower) in [(lower, true), (upper, false)] {
            match &bound.value {
                None => out.push(if is_lower { 0 } else { 2 }),
                Some(value) => {
                    out.push(1);
                    put_key(out, value, self.subtype, Direction::Asc, false);
                    out.push((bound.is_inclusive != is_lower).into());
                }
            }
        }
    }
}

/// Returns the next value of a discrete type. Returns `None` for other types and for infinite
/// dates.
fn successor(value: &Datum, subtype: TypeKind) -> Result<Option<Datum>> {
    // Check the type, not the datum: money and similar types are also held as integers.
    if !matches!(subtype, TypeKind::Int4 | TypeKind::Int8 | TypeKind::Date) {
        return Ok(None);
    }
    let out_of_range = |name| SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, format!("{name} out of range"));
    Ok(Some(match value {
        Datum::Int4(v) => Datum::Int4(v.checked_add(1).ok_or_else(|| out_of_range("integer"))?),
        Datum::Int8(v) => Datum::Int8(v.checked_add(1).ok_or_else(|| out_of_range("bigint"))?),
        Datum::Date(i32::MAX | i32::MIN) => return Ok(None),
        Datum::Date(v) => Datum::Date(v + 1),
        _ => return Ok(None),
    }))
}

/// Appends the text form: `[1,5)`.
pub(crate) fn write(range: &Range, context: &TextContext, out: &mut impl TextSink) {
    let Some((lower, upper)) = &range.bounds else { return out.syntax(b"empty") };
    for (before, bound) in [(if lower.is_inclusive { b"[" } else { b"(" }, lower), (b",", upper)] {
        out.syntax(before);
        if let Some(value) = &bound.value {
            out.item(value, range.subtype, Quoting::Range, context);
        }
    }
    out.syntax(if upper.is_inclusive { b"]" } else { b")" });
}

/// Parses a range literal.
pub fn parse(input: &str, subtype: TypeKind, context: &TextContext) -> Result<Range> {
    let malformed = |detail: &str| {
        SqlError::new(SqlState::INVALID_TEXT, format!("malformed range literal: \"{input}\"")).detail(detail)
    };
    let mut rest = input.trim_matches(BLANKS);
    if rest.eq_ignore_ascii_case("empty") {
        return Ok(Range::empty(subtype));
    }
    let range = take_range(&mut rest, subtype, context, &malformed)?;
    if rest.trim_matches(BLANKS).is_empty() {
        Ok(range)
    } else {
        Err(malformed("Junk after right parenthesis or bracket."))
    }
}

/// Consumes a range literal other than `empty` from the front of `rest`.
pub fn take_range(
    rest: &mut &str,
    subtype: TypeKind,
    context: &TextContext,
    malformed: &dyn Fn(&str) -> SqlError,
) -> Result<Range> {
    let lower_inclusive = rest.starts_with('[');
    *rest = rest.strip_prefix(['[', '(']).ok_or_else(|| malformed("Missing left parenthesis or bracket."))?;
    let end = |text| take_field(text, &[')', ']']).ok_or_else(|| malformed("Unexpected end of input."));
    let (lower, after) = end(*rest)?;
    let after = after.strip_prefix(',').ok_or_else(|| malformed("Missing comma after lower bound."))?;
    let (upper, after) = end(after)?;
    *rest = after;
    if rest.starts_with(',') {
        return Err(malformed("Too many commas."));
    }
    let upper_inclusive = rest.starts_with(']');
    *rest = &rest[1..];
    let value =
        |text: Option<String>| text.map(|text| parse_text(&text, Type::new(subtype), context)).transpose();
    let lower = Bound { value: value(lower)?, is_inclusive: lower_inclusive };
    Range::new(subtype, lower, Bound { value: value(upper)?, is_inclusive: upper_inclusive })
}

/// Builds the contents of a multirange: drops empty ranges, sorts the rest and merges those that
/// overlap or are adjacent.
pub fn normalize(mut ranges: Vec<Range>) -> Vec<Range> {
    ranges.retain(|range| range.bounds.is_some());
    ranges.sort_by(|a, b| {
        interrupt::checkpoint();
        a.compare(b)
    });
    let mut out: Vec<Range> = Vec::with_capacity(ranges.len());
    for range in ranges {
        interrupt::checkpoint();
        match out.last_mut() {
            Some(last) if last.overlaps(&range) || last.is_adjacent(&range) => *last = last.merge(&range),
            _ => out.push(range),
        }
    }
    out
}

/// Appends the text form of a multirange: `{[1,5),[7,8)}`.
pub(crate) fn write_multirange(ranges: &[Range], context: &TextContext, out: &mut impl TextSink) {
    out.syntax(b"{");
    for (i, range) in ranges.iter().enumerate() {
        interrupt::checkpoint();
        if i > 0 {
            out.syntax(b",");
        }
        write(range, context, out);
    }
    out.syntax(b"}");
}

/// Bits of the flags byte in the binary form, as in PostgreSQL's `rangetypes.h`.
mod flag {
    pub const EMPTY: u8 = 1;
    pub const LOWER_INCLUSIVE: u8 = 2;
    pub const UPPER_INCLUSIVE: u8 = 4;
    pub const LOWER_UNBOUNDED: u8 = 8;
    pub const UPPER_UNBOUNDED: u8 = 16;
}

/// Appends the binary form: the flags byte, then each finite bound with a length prefix. `put`
/// encodes the bound values.
pub fn encode<E>(
    range: &Range,
    out: &mut Vec<u8>,
    put: impl Fn(&Datum, TypeKind, &mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    let Some((lower, upper)) = &range.bounds else {
        out.push(flag::EMPTY);
        return Ok(());
    };
    let flags = [
        (lower.is_inclusive, flag::LOWER_INCLUSIVE),
        (upper.is_inclusive, flag::UPPER_INCLUSIVE),
        (lower.value.is_none(), flag::LOWER_UNBOUNDED),
        (upper.value.is_none(), flag::UPPER_UNBOUNDED),
    ];
    out.push(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
    for value in [lower, upper].into_iter().filter_map(|bound| bound.value.as_ref()) {
        let at = out.len();
        out.extend_from_slice(&[0; 4]);
        put(value, range.subtype, out)?;
        let length = (out.len() - at - 4) as i32;
        out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

/// Decodes the output of [`encode`]. Returns `None` if it is malformed.
pub fn decode(
    mut input: &[u8],
    subtype: TypeKind,
    take: impl Fn(&[u8], TypeKind) -> Result<Datum>,
) -> Result<Option<Range>> {
    let Some((flags, rest)) = input.split_first() else { return Ok(None) };
    input = rest;
    let has = |flag| flags & flag != 0;
    if has(flag::EMPTY) {
        return Ok(input.is_empty().then(|| Range::empty(subtype)));
    }
    let mut ends = Vec::with_capacity(2);
    for (unbounded, is_inclusive) in
        [(flag::LOWER_UNBOUNDED, flag::LOWER_INCLUSIVE), (flag::UPPER_UNBOUNDED, flag::UPPER_INCLUSIVE)]
    {
        if has(unbounded) {
            ends.push(Bound::UNBOUNDED);
            continue;
        }
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let Some((value, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        ends.push(Bound { value: Some(take(value, subtype)?), is_inclusive: has(is_inclusive) });
        input = rest;
    }
    let [lower, upper] = ends.try_into().expect("a range has two bounds");
    if input.is_empty() { Range::new(subtype, lower, upper).map(Some) } else { Ok(None) }
}

/// Appends the binary form of a multirange: the number of ranges, then each range with a length
/// prefix.
pub fn encode_multirange<E>(
    ranges: &[Range],
    out: &mut Vec<u8>,
    put: impl Fn(&Datum, TypeKind, &mut Vec<u8>) -> Result<(), E>,
) -> Result<(), E> {
    out.extend_from_slice(&(ranges.len() as i32).to_be_bytes());
    for range in ranges {
        let at = out.len();
        out.extend_from_slice(&[0; 4]);
        encode(range, out, &put)?;
        let length = (out.len() - at - 4) as i32;
        out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

/// Decodes the output of [`encode_multirange`]. Returns `None` if it is malformed.
pub fn decode_multirange(
    input: &[u8],
    subtype: TypeKind,
    take: impl Fn(&[u8], TypeKind) -> Result<Datum>,
) -> Result<Option<Multirange>> {
    let Some((count, mut input)) = input.split_first_chunk() else { return Ok(None) };
    let mut ranges = Vec::new();
    for _ in 0..i32::from_be_bytes(*count) {
        interrupt::checkpoint();
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let Some((range, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        let Some(range) = decode(range, subtype, &take)? else { return Ok(None) };
        ranges.push(range);
        input = rest;
    }
    Ok(input.is_empty().then(|| Multirange { subtype, ranges: normalize(ranges) }))
}

/// Parses a multirange literal.
pub fn parse_multirange(input: &str, subtype: TypeKind, context: &TextContext) -> Result<Vec<Range>> {
    let malformed = |detail: &str| {
        SqlError::new(SqlState::INVALID_TEXT, format!("malformed multirange literal: \"{input}\""))
            .detail(detail)
    };
    let mut rest = input
        .trim_matches(BLANKS)
        .strip_prefix('{')
        .ok_or_else(|| malformed("Missing left brace."))?
        .trim_start_matches(BLANKS);
    let mut ranges = Vec::new();
    while !rest.starts_with('}') {
        interrupt::checkpoint();
        if !ranges.is_empty() {
            rest = rest
                .strip_prefix(',')
                .ok_or_else(|| malformed("Expected comma or end of multirange."))?
                .trim_start_matches(BLANKS);
        }
        if rest.is_empty() {
            return Err(malformed("Unexpected end of input."));
        }
        if rest.get(..5).is_some_and(|word| word.eq_ignore_ascii_case("empty")) {
            rest = &rest[5..];
            ranges.push(Range::empty(subtype));
        } else if rest.starts_with(['[', '(']) {
            ranges.push(take_range(&mut rest, subtype, context, &malformed)?);
        } else {
            return Err(malformed("Expected range start."));
        }
        rest = rest.trim_start_matches(BLANKS);
        if rest.is_empty() {
            return Err(malformed("Unexpected end of input."));
        }
    }
    if rest[1..].trim_matches(BLANKS).is_empty() {
        Ok(normalize(ranges))
    } else {
        Err(malformed("Junk after closing right brace."))
    }
}
