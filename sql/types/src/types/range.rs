//! Ranges and sets of them (multiranges).

use std::cmp::Ordering;

use cairn_kv::encoding::Direction;
use parking_lot::RwLock;

use super::key::put_key;
use super::record::{quote, take_field};
use super::text::BLANKS;
use super::{Datum, Repr, TextContext, Type, TypeKind, builtin, compare, parse_text, write_text};
use crate::interrupt;
use crate::{Result, SqlError, SqlState};

/// data_exception
const DATA_EXCEPTION: SqlState = SqlState(*b"22000");

/// The lower and the upper one.
type Bounds = (Bound, Bound);

/// A range of the values of a type.
#[derive(Clone, Debug)]
pub struct Range {
    /// The type of the values.
    pub of: TypeKind,
    /// Where it begins and ends; `None`: it is empty.
    pub bounds: Option<Bounds>,
}

/// An end of a range.
#[derive(Clone, Debug)]
pub struct Bound {
    /// The value; `None`: there is no end.
    pub value: Option<Datum>,
    /// The value belongs to the range.
    pub is_inside: bool,
}

impl Bound {
    /// An end that is none.
    pub const OPEN: Bound = Bound { value: None, is_inside: false };
}

/// Ranges of the values of a type: in order, none empty, none touching the next.
#[derive(Clone, Debug)]
pub struct Multirange {
    /// The type of the values.
    pub of: TypeKind,
    /// The ranges.
    pub ranges: Vec<Range>,
}

impl Multirange {
    /// The order of multiranges: range by range.
    pub fn compare(&self, other: &Multirange) -> Ordering {
        let mut orders = self.ranges.iter().zip(&other.ranges).map(|(a, b)| a.compare(b));
        orders.find(|order| order.is_ne()).unwrap_or_else(|| self.ranges.len().cmp(&other.ranges.len()))
    }
}

/// Types of values, with those of their ranges and multiranges.
const TYPES: [[TypeKind; 3]; 6] = [
    [builtin::Int4, builtin::Int4Range, builtin::Int4Multirange],
    [builtin::Int8, builtin::Int8Range, builtin::Int8Multirange],
    [builtin::Numeric, builtin::NumRange, builtin::NumMultirange],
    [builtin::Timestamp, builtin::TsRange, builtin::TsMultirange],
    [builtin::TimestampTz, builtin::TstzRange, builtin::TstzMultirange],
    [builtin::Date, builtin::DateRange, builtin::DateMultirange],
];

/// The same of the types that users made. Whatever reads a catalog puts those in it here: a type keeps its OID, and
/// values are handled where no catalog is.
static USERS: RwLock<Vec<[TypeKind; 3]>> = RwLock::new(Vec::new());

/// Makes known a user's type of ranges, between that of their values and that of their multiranges.
pub fn make_known(types: [TypeKind; 3]) {
    let mut users = USERS.write();
    match users.iter_mut().find(|known| known[1] == types[1]) {
        Some(known) => *known = types,
        None => users.push(types),
    }
}

/// The types that go with one of ranges or of multiranges: of the values, of ranges, of multiranges.
pub fn types_of(kind: TypeKind) -> Option<[TypeKind; 3]> {
    if !matches!(kind.repr(), Repr::Range | Repr::Multirange) {
        return None;
    }
    let is_meant = |types: &&[TypeKind; 3]| types[1..].iter().any(|own| own.oid() == kind.oid());
    TYPES.iter().find(is_meant).copied().or_else(|| USERS.read().iter().find(is_meant).copied())
}

/// The type of the values of a range type, or of a multirange type.
pub fn values_of(kind: TypeKind) -> TypeKind {
    types_of(kind).unwrap_or_else(|| unreachable!("{kind:?} is no type of ranges"))[0]
}

/// The built-in types of ranges and multiranges of a type's values.
pub fn over(kind: TypeKind) -> Option<[TypeKind; 3]> {
    TYPES.iter().find(|types| types[0] == kind).copied()
}

/// Compares where two ranges begin.
pub fn compare_lower(a: &Bound, b: &Bound, of: TypeKind) -> Ordering {
    match (&a.value, &b.value) {
        (None, None) => Ordering::Equal,
        (None, _) => Ordering::Less,
        (_, None) => Ordering::Greater,
        (Some(x), Some(y)) => compare(x, y, of).then_with(|| b.is_inside.cmp(&a.is_inside)),
    }
}

/// Compares where two ranges end.
pub fn compare_upper(a: &Bound, b: &Bound, of: TypeKind) -> Ordering {
    match (&a.value, &b.value) {
        (None, None) => Ordering::Equal,
        (None, _) => Ordering::Greater,
        (_, None) => Ordering::Less,
        (Some(x), Some(y)) => compare(x, y, of).then_with(|| a.is_inside.cmp(&b.is_inside)),
    }
}

/// Whether a range that ends at `upper` lies wholly before one that begins at `lower`.
fn is_before(upper: &Bound, lower: &Bound, of: TypeKind) -> bool {
    match (&upper.value, &lower.value) {
        (Some(x), Some(y)) => match compare(x, y, of) {
            Ordering::Less => true,
            Ordering::Equal => !(upper.is_inside && lower.is_inside),
            Ordering::Greater => false,
        },
        _ => false,
    }
}

impl Range {
    /// A range between two ends, in its canonical form.
    pub fn new(of: TypeKind, lower: Bound, upper: Bound) -> Result<Range> {
        let (mut lower, mut upper) = (lower, upper);
        if let (Some(from), Some(to)) = (&lower.value, &upper.value)
            && compare(from, to, of).is_gt()
        {
            let message = "range lower bound must be less than or equal to range upper bound";
            return Err(SqlError::new(DATA_EXCEPTION, message));
        }
        // Ranges of what can be counted begin with a value and end before one.
        if let Some(from) = lower.value.as_ref().filter(|_| !lower.is_inside)
            && let Some(next) = successor(from, of)?
        {
            lower = Bound { value: Some(next), is_inside: true };
        }
        if let Some(to) = upper.value.as_ref().filter(|_| upper.is_inside)
            && let Some(next) = successor(to, of)?
        {
            upper = Bound { value: Some(next), is_inside: false };
        }
        let is_empty = match (&lower.value, &upper.value) {
            (Some(from), Some(to)) => {
                let order = compare(from, to, of);
                order.is_gt() || order.is_eq() && !(lower.is_inside && upper.is_inside)
            }
            _ => false,
        };
        lower.is_inside &= lower.value.is_some();
        upper.is_inside &= upper.value.is_some();
        Ok(Range { of, bounds: (!is_empty).then_some((lower, upper)) })
    }

    /// A range without values.
    pub fn empty(of: TypeKind) -> Range {
        Range { of, bounds: None }
    }

    /// Bytes of memory, roughly.
    pub fn heap_size(&self) -> usize {
        let end = |bound: &Bound| bound.value.as_ref().map_or(0, Datum::heap_size);
        96 + self.bounds.as_ref().map_or(0, |(lower, upper)| end(lower) + end(upper))
    }

    /// Whether a value belongs to it.
    pub fn has(&self, value: &Datum) -> bool {
        self.bounds.as_ref().is_some_and(|(lower, upper)| {
            let above = lower.value.as_ref().is_none_or(|from| match compare(from, value, self.of) {
                Ordering::Less => true,
                Ordering::Equal => lower.is_inside,
                Ordering::Greater => false,
            });
            above
                && upper.value.as_ref().is_none_or(|to| match compare(value, to, self.of) {
                    Ordering::Less => true,
                    Ordering::Equal => upper.is_inside,
                    Ordering::Greater => false,
                })
        })
    }

    /// Whether all of another one belongs to it.
    pub fn contains(&self, other: &Range) -> bool {
        match (&self.bounds, &other.bounds) {
            (_, None) => true,
            (None, _) => false,
            (Some(a), Some(b)) => {
                compare_lower(&a.0, &b.0, self.of).is_le() && compare_upper(&a.1, &b.1, self.of).is_ge()
            }
        }
    }

    /// Whether both have a value.
    pub fn overlaps(&self, other: &Range) -> bool {
        self.both(other)
            .is_some_and(|(a, b)| !is_before(&a.1, &b.0, self.of) && !is_before(&b.1, &a.0, self.of))
    }

    /// Whether it lies wholly before another one.
    pub fn precedes(&self, other: &Range) -> bool {
        self.both(other).is_some_and(|(a, b)| is_before(&a.1, &b.0, self.of))
    }

    /// Whether it does not extend beyond another one's end (`&<`).
    pub fn ends_within(&self, other: &Range) -> bool {
        self.both(other).is_some_and(|(a, b)| compare_upper(&a.1, &b.1, self.of).is_le())
    }

    /// Whether it does not extend before another one's beginning (`&>`).
    pub fn begins_within(&self, other: &Range) -> bool {
        self.both(other).is_some_and(|(a, b)| compare_lower(&a.0, &b.0, self.of).is_ge())
    }

    /// Whether one begins just where the other one ends.
    pub fn is_adjacent(&self, other: &Range) -> bool {
        let meets = |upper: &Bound, lower: &Bound| match (&upper.value, &lower.value) {
            (Some(x), Some(y)) => compare(x, y, self.of).is_eq() && upper.is_inside != lower.is_inside,
            _ => false,
        };
        self.both(other).is_some_and(|(a, b)| meets(&a.1, &b.0) || meets(&b.1, &a.0))
    }

    fn both<'a>(&'a self, other: &'a Range) -> Option<(&'a Bounds, &'a Bounds)> {
        self.bounds.as_ref().zip(other.bounds.as_ref())
    }

    /// The least range that contains both.
    pub fn merge(&self, other: &Range) -> Range {
        let Some((a, b)) = self.both(other) else {
            return if self.bounds.is_some() { self.clone() } else { other.clone() };
        };
        let lower = if compare_lower(&a.0, &b.0, self.of).is_le() { &a.0 } else { &b.0 };
        let upper = if compare_upper(&a.1, &b.1, self.of).is_ge() { &a.1 } else { &b.1 };
        Range { of: self.of, bounds: Some((lower.clone(), upper.clone())) }
    }

    /// The values of both together.
    pub fn union(&self, other: &Range) -> Result<Range> {
        if self.both(other).is_some() && !self.overlaps(other) && !self.is_adjacent(other) {
            return Err(SqlError::new(DATA_EXCEPTION, "result of range union would not be contiguous"));
        }
        Ok(self.merge(other))
    }

    /// The values that both have.
    pub fn intersection(&self, other: &Range) -> Range {
        match self.both(other) {
            Some((a, b)) if self.overlaps(other) => {
                let lower = if compare_lower(&a.0, &b.0, self.of).is_ge() { &a.0 } else { &b.0 };
                let upper = if compare_upper(&a.1, &b.1, self.of).is_le() { &a.1 } else { &b.1 };
                Range { of: self.of, bounds: Some((lower.clone(), upper.clone())) }
            }
            _ => Range::empty(self.of),
        }
    }

    /// What is before another one, and what is behind it.
    pub fn without(&self, other: &Range) -> (Range, Range) {
        let (Some((a, b)), true) = (self.both(other), self.overlaps(other)) else {
            return (self.clone(), Range::empty(self.of));
        };
        let turned = |bound: &Bound| Bound { value: bound.value.clone(), is_inside: !bound.is_inside };
        let before = match compare_lower(&a.0, &b.0, self.of) {
            Ordering::Less => Some((a.0.clone(), turned(&b.0))),
            _ => None,
        };
        let behind = match compare_upper(&a.1, &b.1, self.of) {
            Ordering::Greater => Some((turned(&b.1), a.1.clone())),
            _ => None,
        };
        (Range { of: self.of, bounds: before }, Range { of: self.of, bounds: behind })
    }

    /// [`Range::without`] where one range is left.
    pub fn difference(&self, other: &Range) -> Result<Range> {
        let (before, behind) = self.without(other);
        match (&before.bounds, &behind.bounds) {
            (Some(_), Some(_)) => {
                Err(SqlError::new(DATA_EXCEPTION, "result of range difference would not be contiguous"))
            }
            (None, Some(_)) => Ok(behind),
            _ => Ok(before),
        }
    }

    /// The order of ranges: by where they begin, then by where they end; an empty one is first.
    pub fn compare(&self, other: &Range) -> Ordering {
        match self.both(other) {
            None => self.bounds.is_some().cmp(&other.bounds.is_some()),
            Some((a, b)) => {
                compare_lower(&a.0, &b.0, self.of).then_with(|| compare_upper(&a.1, &b.1, self.of))
            }
        }
    }

    /// Appends bytes in the order of [`Range::compare`], none of which begins another one's.
    pub fn put_key(&self, out: &mut Vec<u8>) {
        let Some((lower, upper)) = &self.bounds else { return out.push(0) };
        out.push(1);
        for (bound, is_lower) in [(lower, true), (upper, false)] {
            match &bound.value {
                None => out.push(if is_lower { 0 } else { 2 }),
                Some(value) => {
                    out.push(1);
                    put_key(out, value, self.of, Direction::Asc, false);
                    out.push((bound.is_inside != is_lower).into());
                }
            }
        }
    }
}

/// The next value of a type whose values can be counted.
fn successor(value: &Datum, of: TypeKind) -> Result<Option<Datum>> {
    // Money and its like are the same values.
    if !matches!(of, TypeKind::Int4 | TypeKind::Int8 | TypeKind::Date) {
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
pub fn write(range: &Range, context: &TextContext, out: &mut Vec<u8>) {
    let Some((lower, upper)) = &range.bounds else { return out.extend_from_slice(b"empty") };
    let value = |bound: &Bound, out: &mut Vec<u8>| {
        if let Some(value) = &bound.value {
            let start = out.len();
            write_text(value, Type::new(range.of), context, out);
            quote(start, out, b"()[]");
        }
    };
    out.push(if lower.is_inside { b'[' } else { b'(' });
    value(lower, out);
    out.push(b',');
    value(upper, out);
    out.push(if upper.is_inside { b']' } else { b')' });
}

/// Reads a range.
pub fn parse(input: &str, of: TypeKind, context: &TextContext) -> Result<Range> {
    let malformed = |detail: &str| {
        SqlError::new(SqlState::INVALID_TEXT, format!("malformed range literal: \"{input}\"")).detail(detail)
    };
    let mut rest = input.trim_matches(BLANKS);
    if rest.eq_ignore_ascii_case("empty") {
        return Ok(Range::empty(of));
    }
    let range = take(&mut rest, of, context, &malformed)?;
    if rest.trim_matches(BLANKS).is_empty() {
        Ok(range)
    } else {
        Err(malformed("Junk after right parenthesis or bracket."))
    }
}

/// Takes a range that is not written `empty` from the front.
pub fn take(
    rest: &mut &str,
    of: TypeKind,
    context: &TextContext,
    malformed: &dyn Fn(&str) -> SqlError,
) -> Result<Range> {
    let is_lower_inside = rest.starts_with('[');
    *rest = rest.strip_prefix(['[', '(']).ok_or_else(|| malformed("Missing left parenthesis or bracket."))?;
    let end = |text| take_field(text, &[')', ']']).ok_or_else(|| malformed("Unexpected end of input."));
    let (lower, after) = end(*rest)?;
    let after = after.strip_prefix(',').ok_or_else(|| malformed("Missing comma after lower bound."))?;
    let (upper, after) = end(after)?;
    *rest = after;
    if rest.starts_with(',') {
        return Err(malformed("Too many commas."));
    }
    let is_upper_inside = rest.starts_with(']');
    *rest = &rest[1..];
    let value = |text: Option<String>| text.map(|text| parse_text(&text, Type::new(of), context)).transpose();
    let lower = Bound { value: value(lower)?, is_inside: is_lower_inside };
    Range::new(of, lower, Bound { value: value(upper)?, is_inside: is_upper_inside })
}

/// Ranges in order, without empty ones, those that touch joined: what a multirange holds.
pub fn joined(mut ranges: Vec<Range>) -> Vec<Range> {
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

/// Appends the text form of several: `{[1,5),[7,8)}`.
pub fn write_many(ranges: &[Range], context: &TextContext, out: &mut Vec<u8>) {
    out.push(b'{');
    for (i, range) in ranges.iter().enumerate() {
        interrupt::checkpoint();
        out.extend((i > 0).then_some(b','));
        write(range, context, out);
    }
    out.push(b'}');
}

/// Bits that say in binary forms what a range is like.
mod flag {
    pub const EMPTY: u8 = 1;
    pub const LOWER_INSIDE: u8 = 2;
    pub const UPPER_INSIDE: u8 = 4;
    pub const NO_LOWER: u8 = 8;
    pub const NO_UPPER: u8 = 16;
}

/// Appends a binary form: what the range is like, then each end's value behind its length, as `put` writes it.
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
        (lower.is_inside, flag::LOWER_INSIDE),
        (upper.is_inside, flag::UPPER_INSIDE),
        (lower.value.is_none(), flag::NO_LOWER),
        (upper.value.is_none(), flag::NO_UPPER),
    ];
    out.push(flags.iter().filter(|(holds, _)| *holds).map(|(_, flag)| flag).sum());
    for value in [lower, upper].into_iter().filter_map(|bound| bound.value.as_ref()) {
        let at = out.len();
        out.extend_from_slice(&[0; 4]);
        put(value, range.of, out)?;
        let length = (out.len() - at - 4) as i32;
        out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    }
    Ok(())
}

/// Reads what [`encode`] wrote. `None`: it is malformed.
pub fn decode(
    mut input: &[u8],
    of: TypeKind,
    take: impl Fn(&[u8], TypeKind) -> Result<Datum>,
) -> Result<Option<Range>> {
    let Some((flags, rest)) = input.split_first() else { return Ok(None) };
    input = rest;
    let has = |flag| flags & flag != 0;
    if has(flag::EMPTY) {
        return Ok(input.is_empty().then(|| Range::empty(of)));
    }
    let mut ends = Vec::with_capacity(2);
    for (is_open, is_inside) in [(flag::NO_LOWER, flag::LOWER_INSIDE), (flag::NO_UPPER, flag::UPPER_INSIDE)] {
        if has(is_open) {
            ends.push(Bound::OPEN);
            continue;
        }
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let Some((value, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        ends.push(Bound { value: Some(take(value, of)?), is_inside: has(is_inside) });
        input = rest;
    }
    let [lower, upper] = ends.try_into().expect("there are two ends");
    if input.is_empty() { Range::new(of, lower, upper).map(Some) } else { Ok(None) }
}

/// Appends a binary form of several: their count, then each behind its length.
pub fn encode_many<E>(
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

/// Reads what [`encode_many`] wrote.
pub fn decode_many(
    input: &[u8],
    of: TypeKind,
    take: impl Fn(&[u8], TypeKind) -> Result<Datum>,
) -> Result<Option<Multirange>> {
    let Some((count, mut input)) = input.split_first_chunk() else { return Ok(None) };
    let mut ranges = Vec::new();
    for _ in 0..i32::from_be_bytes(*count) {
        interrupt::checkpoint();
        let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let Some((range, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        let Some(range) = decode(range, of, &take)? else { return Ok(None) };
        ranges.push(range);
        input = rest;
    }
    Ok(input.is_empty().then(|| Multirange { of, ranges: joined(ranges) }))
}

/// Reads a multirange.
pub fn parse_many(input: &str, of: TypeKind, context: &TextContext) -> Result<Vec<Range>> {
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
            ranges.push(Range::empty(of));
        } else if rest.starts_with(['[', '(']) {
            ranges.push(take(&mut rest, of, context, &malformed)?);
        } else {
            return Err(malformed("Expected range start."));
        }
        rest = rest.trim_start_matches(BLANKS);
        if rest.is_empty() {
            return Err(malformed("Unexpected end of input."));
        }
    }
    if rest[1..].trim_matches(BLANKS).is_empty() {
        Ok(joined(ranges))
    } else {
        Err(malformed("Junk after closing right brace."))
    }
}
