//! Internal functions for assignment to part of a column (an array element, an array slice, a
//! composite field or a geometric component), and for subscripting geometric values.
//!
//! An assignment function takes the old column value, the position and the new part, and returns
//! the new column value.

use std::ops::Range;

use cairn_sql_types::array::Dimension;
use cairn_sql_types::builtin::{self, Any, AnyArray, AnyElement, Int4, Int4Array, Record};
use cairn_sql_types::{Array, Datum, Result, SqlError, SqlState, TypeKind, interrupt};

use super::args::*;
use super::array::{MAX_ITEMS, element_offset, make_array};
use super::{Body, Builtin};

fn subscript_error(message: &str) -> SqlError {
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

fn reserve_elements(count: usize) -> Result<()> {
    if count > MAX_ITEMS {
        let message = format!("array size exceeds the maximum allowed ({MAX_ITEMS})");
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message));
    }
    interrupt::reserve(count * size_of::<Datum>());
    Ok(())
}

/// Implements `array[i] = value`. The arguments are the array, the subscripts and the new element.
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
            return Ok(make_array(element, vec![a[2].clone()], &shape));
        }
        if let ([dimension], [at]) = (&mut shape[..], subscripts) {
            // A one-dimensional array is extended with NULLs to reach the subscript.
            let at = i64::from(int4(at)) - i64::from(dimension.lower);
            let (before, length) = ((-at).max(0) as usize, items.len().max((at + 1).max(0) as usize));
            reserve_elements(before + length)?;
            items.resize(length, Datum::Null);
            items.splice(0..0, std::iter::repeat_n(Datum::Null, before));
            dimension.lower -= before as i32;
            dimension.length = items.len() as i32;
        }
        let Some(offset) = element_offset(&shape, subscripts) else {
            return Err(subscript_error(match shape.len() == subscripts.len() {
                true => "array subscript out of range",
                false => "wrong number of array subscripts",
            }));
        };
        items[offset] = a[2].clone();
        Ok(make_array(element, items, &shape))
    }),
)
.non_strict();

/// Implements `array[lower:upper] = source`. An omitted bound is passed as `i32::MIN` or
/// `i32::MAX`.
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
            Datum::Array(new) => assign_slice(items, shape, &bounds, new)
                .map(|(items, shape)| make_array(element, items, &shape)),
            _ => Ok(make_array(element, items, &shape)),
        }
    }),
)
.non_strict();

fn assign_slice(
    mut items: Vec<Datum>,
    mut shape: Vec<Dimension>,
    bounds: &[(i32, i32)],
    new: &Array,
) -> Result<(Vec<Datum>, Vec<Dimension>)> {
    let reversed = || subscript_error("upper bound cannot be less than lower bound");
    let too_small = || subscript_error("source array too small");
    if shape.is_empty() {
        let mut count = 1usize;
        for (lower, upper) in bounds {
            if *lower == i32::MIN || *upper == i32::MAX {
                return Err(subscript_error("array slice subscript must provide both boundaries")
                    .detail("When assigning to a slice of an empty array value, slice boundaries must be fully specified."));
            }
            let length = i64::from(*upper) - i64::from(*lower) + 1;
            let length = usize::try_from(length).ok().filter(|length| *length > 0).ok_or_else(reversed)?;
            count = count.saturating_mul(length);
            reserve_elements(count)?;
            shape.push(Dimension { length: length as i32, lower: *lower });
        }
        let taken = new.items.get(..count).ok_or_else(too_small)?;
        return Ok((taken.to_vec(), shape));
    }
    if shape.len() < bounds.len() {
        return Err(subscript_error("wrong number of array subscripts"));
    }
    // Inclusive bounds of the assigned slice in each dimension.
    let mut extents = Vec::with_capacity(shape.len());
    for (n, dimension) in shape.iter().enumerate() {
        let (lower, upper) = bounds.get(n).copied().unwrap_or((i32::MIN, i32::MAX));
        let lower = if lower == i32::MIN { dimension.lower } else { lower };
        let upper = if upper == i32::MAX { dimension.upper() } else { upper };
        if lower > upper {
            return Err(reversed());
        }
        extents.push((i64::from(lower), i64::from(upper)));
    }
    if let ([dimension], [(lower, upper)]) = (&mut shape[..], &extents[..]) {
        // A one-dimensional array is extended with NULLs to cover the slice.
        let before = (i64::from(dimension.lower) - lower).max(0);
        let after = (upper - i64::from(dimension.upper())).max(0);
        reserve_elements(items.len().saturating_add((before + after) as usize))?;
        items.splice(0..0, std::iter::repeat_n(Datum::Null, before as usize));
        items.resize(items.len() + after as usize, Datum::Null);
        *dimension = Dimension { length: items.len() as i32, lower: dimension.lower - before as i32 };
    }
    let mut offsets = vec![0];
    for (dimension, (lower, upper)) in shape.iter().zip(&extents) {
        if *lower < i64::from(dimension.lower) || *upper > i64::from(dimension.upper()) {
            return Err(subscript_error("array subscript out of range"));
        }
        let (first, last) = (lower - i64::from(dimension.lower), upper - i64::from(dimension.lower));
        let inside = |offset: &usize| {
            let start = offset * dimension.length as usize;
            start + first as usize..=start + last as usize
        };
        offsets = offsets.iter().flat_map(inside).collect();
    }
    if new.items.len() < offsets.len() {
        return Err(too_small());
    }
    for (offset, item) in offsets.into_iter().zip(&new.items) {
        items[offset] = item.clone();
    }
    Ok((items, shape))
}

/// Replaces one field of a composite value. The arguments are the value, an all-NULL row of its
/// type, the 0-based field number and the new field value.
pub static ASSIGN_FIELD: Builtin = Builtin::new(
    "assign_field",
    &[Record, Record, Int4, AnyElement],
    Record,
    Body::Plain(|a| {
        let Datum::Record(null_row) = &a[1] else { unreachable!("the function is declared over records") };
        let mut fields = match &a[0] {
            Datum::Record(record) => record.fields.clone(),
            _ => Vec::new(),
        };
        // Fields may have been added to the type since the value was stored.
        let stored = fields.len();
        fields.extend(null_row.fields.iter().skip(stored).cloned());
        fields[int4(&a[2]) as usize].1 = a[3].clone();
        Datum::record(fields).checked_nesting()
    }),
)
.non_strict();

/// Returns the range of coordinates that a subscript selects from a geometric value, or `None` if
/// it is out of range. The components of a `box` or `lseg` are points.
fn coordinate_range(value: &Datum, kind: TypeKind, subscript: &Datum) -> Option<Range<usize>> {
    let Datum::Geometry(coordinates) = value else { return None };
    let size = if matches!(kind, builtin::Lseg | builtin::Box) { 2 } else { 1 };
    let start = usize::try_from(int4(subscript)).ok()?.checked_mul(size)?;
    (start + size <= coordinates.len()).then_some(start..start + size)
}

/// Reads a component of a geometric value, as in `point[0]`.
pub static GEOMETRY_SUBSCRIPT: Builtin = Builtin::new(
    "geometry_item",
    &[Any, Int4],
    AnyElement,
    Body::Typed(|_, types, a| {
        let Some(range) = coordinate_range(&a[0], types[0].kind, &a[1]) else { return Ok(Datum::Null) };
        let Datum::Geometry(coordinates) = &a[0] else { return Ok(Datum::Null) };
        Ok(match &coordinates[range] {
            [number] => Datum::Float8(*number),
            point => Datum::Geometry(point.into()),
        })
    }),
);

/// Replaces a component of a geometric value. If the value or the new component is NULL, the value
/// is returned unchanged.
pub static ASSIGN_GEOMETRY: Builtin = Builtin::new(
    "geometry_assign",
    &[Any, Int4, Any],
    AnyElement,
    Body::Typed(|_, types, a| {
        let (Datum::Geometry(coordinates), false) = (&a[0], a[2].is_null()) else { return Ok(a[0].clone()) };
        let range = coordinate_range(&a[0], types[0].kind, &a[1])
            .ok_or_else(|| subscript_error("array subscript out of range"))?;
        let mut coordinates = coordinates.to_vec();
        match &a[2] {
            Datum::Geometry(point) => coordinates[range].copy_from_slice(point),
            number => coordinates[range.start] = float8(number),
        }
        Ok(Datum::Geometry(coordinates.into()))
    }),
)
.non_strict();
