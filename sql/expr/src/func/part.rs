//! What assignments to parts of columns call: the column's value, where in it, and the part's new value.

use std::ops::Range;

use super::args::*;
use super::array::{MAX_ITEMS, place, shaped};
use super::{Body, Builtin};
use crate::interrupt;
use crate::types::array::Dimension;
use crate::types::builtin::{self, Any, AnyArray, AnyElement, Int4, Int4Array, Record};
use crate::types::{Array, Datum, TypeKind};
use crate::{Result, SqlError, SqlState};

fn wrong(message: &str) -> SqlError {
    SqlError::new(SqlState::ARRAY_SUBSCRIPT, message.to_owned())
}

fn subscripts(list: &Datum) -> Result<&[Datum]> {
    let subscripts = &array(list).items;
    if subscripts.iter().any(Datum::is_null) {
        let message = "array subscript in assignment must not be null";
        return Err(SqlError::new(SqlState::NULL_NOT_ALLOWED, message));
    }
    Ok(subscripts)
}

fn check_count(count: usize) -> Result<()> {
    if count > MAX_ITEMS {
        let message = format!("array size exceeds the maximum allowed ({MAX_ITEMS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    interrupt::reserve(count * size_of::<Datum>());
    Ok(())
}

/// An element of an array.
pub static ASSIGN_ELEMENT: Builtin = Builtin::new(
    "array_assign",
    &[AnyArray, Int4Array, AnyElement],
    AnyArray,
    Body::Typed(|_, types, a| {
        let subscripts = subscripts(&a[1])?;
        let (element, mut items, mut shape) = match &a[0] {
            Datum::Array(list) => (list.element, list.items.clone(), list.dimensions()),
            _ => (types[2].kind, Vec::new(), Vec::new()),
        };
        if shape.is_empty() {
            shape = subscripts.iter().map(|at| Dimension { length: 1, lower: int4(at) }).collect();
            return Ok(shaped(element, vec![a[2].clone()], &shape));
        }
        if let ([dimension], [at]) = (&mut shape[..], subscripts) {
            // It grows to where the element is put.
            let at = i64::from(int4(at)) - i64::from(dimension.lower);
            let (before, length) = ((-at).max(0) as usize, items.len().max((at + 1).max(0) as usize));
            check_count(before + length)?;
            items.resize(length, Datum::Null);
            items.splice(0..0, std::iter::repeat_n(Datum::Null, before));
            dimension.lower -= before as i32;
            dimension.length = items.len() as i32;
        }
        let Some(place) = place(&shape, subscripts) else {
            return Err(wrong(match shape.len() == subscripts.len() {
                true => "array subscript out of range",
                false => "wrong number of array subscripts",
            }));
        };
        items[place] = a[2].clone();
        Ok(shaped(element, items, &shape))
    }),
)
.sees_null();

/// A slice of an array: bounds that are not given are the least and the greatest numbers.
pub static ASSIGN_SLICE: Builtin = Builtin::new(
    "array_assign_slice",
    &[AnyArray, Int4Array, Int4Array, AnyArray],
    AnyArray,
    Body::Typed(|_, types, a| {
        let (lower, upper) = (subscripts(&a[1])?, subscripts(&a[2])?);
        let bounds = lower.iter().map(int4).zip(upper.iter().map(int4)).collect::<Vec<_>>();
        let element = types[0].kind.element().expect("an array type");
        let (items, shape) = match &a[0] {
            Datum::Array(list) => (list.items.clone(), list.dimensions()),
            _ => (Vec::new(), Vec::new()),
        };
        match &a[3] {
            Datum::Array(new) => {
                with_slice(items, shape, &bounds, new).map(|(items, shape)| shaped(element, items, &shape))
            }
            _ => Ok(shaped(element, items, &shape)),
        }
    }),
)
.sees_null();

fn with_slice(
    mut items: Vec<Datum>,
    mut shape: Vec<Dimension>,
    bounds: &[(i32, i32)],
    new: &Array,
) -> Result<(Vec<Datum>, Vec<Dimension>)> {
    let reversed = || wrong("upper bound cannot be less than lower bound");
    let too_small = || wrong("source array too small");
    if shape.is_empty() {
        let mut count = 1usize;
        for (lower, upper) in bounds {
            if *lower == i32::MIN || *upper == i32::MAX {
                return Err(wrong("array slice subscript must provide both boundaries")
                    .detail("When assigning to a slice of an empty array value, slice boundaries must be fully specified."));
            }
            let length = i64::from(*upper) - i64::from(*lower) + 1;
            let length = usize::try_from(length).ok().filter(|length| *length > 0).ok_or_else(reversed)?;
            count = count.saturating_mul(length);
            check_count(count)?;
            shape.push(Dimension { length: length as i32, lower: *lower });
        }
        let taken = new.items.get(..count).ok_or_else(too_small)?;
        return Ok((taken.to_vec(), shape));
    }
    if shape.len() < bounds.len() {
        return Err(wrong("wrong number of array subscripts"));
    }
    // By dimension, the first and the last that is set.
    let mut set = Vec::with_capacity(shape.len());
    for (n, dimension) in shape.iter().enumerate() {
        let (lower, upper) = bounds.get(n).copied().unwrap_or((i32::MIN, i32::MAX));
        let lower = if lower == i32::MIN { dimension.lower } else { lower };
        let upper = if upper == i32::MAX { dimension.upper() } else { upper };
        if lower > upper {
            return Err(reversed());
        }
        set.push((i64::from(lower), i64::from(upper)));
    }
    if let ([dimension], [(lower, upper)]) = (&mut shape[..], &set[..]) {
        // It grows to where the slice is put.
        let before = (i64::from(dimension.lower) - lower).max(0);
        let after = (upper - i64::from(dimension.upper())).max(0);
        check_count(items.len().saturating_add((before + after) as usize))?;
        items.splice(0..0, std::iter::repeat_n(Datum::Null, before as usize));
        items.resize(items.len() + after as usize, Datum::Null);
        *dimension = Dimension { length: items.len() as i32, lower: dimension.lower - before as i32 };
    }
    let mut places = vec![0];
    for (dimension, (lower, upper)) in shape.iter().zip(&set) {
        if *lower < i64::from(dimension.lower) || *upper > i64::from(dimension.upper()) {
            return Err(wrong("array subscript out of range"));
        }
        let (first, last) = (lower - i64::from(dimension.lower), upper - i64::from(dimension.lower));
        let inside = |place: &usize| {
            let start = place * dimension.length as usize;
            start + first as usize..=start + last as usize
        };
        places = places.iter().flat_map(inside).collect();
    }
    if new.items.len() < places.len() {
        return Err(too_small());
    }
    for (place, item) in places.into_iter().zip(&new.items) {
        items[place] = item.clone();
    }
    Ok((items, shape))
}

/// A composite value with a field replaced: the value, one without any, the field's number from 0, and what it gets.
pub static ASSIGN_FIELD: Builtin = Builtin::new(
    "assign_field",
    &[Record, Record, Int4, AnyElement],
    Record,
    Body::Plain(|a| {
        let Datum::Record(blank) = &a[1] else { unreachable!("it is declared over records") };
        let mut fields = match &a[0] {
            Datum::Record(record) => record.fields.clone(),
            _ => Vec::new(),
        };
        // Its type may have got more since it was made.
        let known = fields.len();
        fields.extend(blank.fields.iter().skip(known).cloned());
        fields[int4(&a[2]) as usize].1 = a[3].clone();
        Datum::record(fields).checked_nesting()
    }),
)
.sees_null();

/// Which numbers of a point and its like an item is made of: a box consists of points.
fn numbers_of(value: &Datum, kind: TypeKind, subscript: &Datum) -> Option<Range<usize>> {
    let Datum::Geometry(numbers) = value else { return None };
    let size = if matches!(kind, builtin::Lseg | builtin::Box) { 2 } else { 1 };
    let start = usize::try_from(int4(subscript)).ok()?.checked_mul(size)?;
    (start + size <= numbers.len()).then_some(start..start + size)
}

/// An item of a point and its like: `point[0]`. It is no assignment.
pub static ITEM: Builtin = Builtin::new(
    "geometry_item",
    &[Any, Int4],
    AnyElement,
    Body::Typed(|_, types, a| {
        let Some(range) = numbers_of(&a[0], types[0].kind, &a[1]) else { return Ok(Datum::Null) };
        let Datum::Geometry(numbers) = &a[0] else { return Ok(Datum::Null) };
        Ok(match &numbers[range] {
            [number] => Datum::Float8(*number),
            point => Datum::Geometry(point.into()),
        })
    }),
);

/// The same replaced. NULL neither gets an item nor becomes one.
pub static ASSIGN_ITEM: Builtin = Builtin::new(
    "geometry_assign",
    &[Any, Int4, Any],
    AnyElement,
    Body::Typed(|_, types, a| {
        let (Datum::Geometry(numbers), false) = (&a[0], a[2].is_null()) else { return Ok(a[0].clone()) };
        let range =
            numbers_of(&a[0], types[0].kind, &a[1]).ok_or_else(|| wrong("array subscript out of range"))?;
        let mut numbers = numbers.to_vec();
        match &a[2] {
            Datum::Geometry(point) => numbers[range].copy_from_slice(point),
            number => numbers[range.start] = float8(number),
        }
        Ok(Datum::Geometry(numbers.into()))
    }),
)
.sees_null();
