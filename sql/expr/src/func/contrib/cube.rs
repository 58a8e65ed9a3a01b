//! Functions and operators of the `cube` extension, for boxes in up to 100 dimensions.
//!
//! Where two cubes differ in dimensions, the missing coordinates count as 0. Any ordered index on a
//! cube answers a search for the cubes inside another one, by the first coordinate.

use cairn_sql_types::builtin::{Bool, Cube, Float8, Float8Array, Int4, Int4Array};
use cairn_sql_types::cube::{self, MAX_DIMENSIONS, too_many_dimensions};
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::extension_functions;
use crate::func::Builtin;
use crate::func::args::{array, float8, int4, text};
use crate::func::index_support::{Candidates, IndexSupport};

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = extension_functions! { "cube":
    "cube"(Float8) -> Cube |a| extend(Vec::new(), &a[0], &a[0]);
    "cube"(Float8 Float8) -> Cube |a| extend(Vec::new(), &a[0], &a[1]);
    "cube"(Cube Float8) -> Cube |a| extend(read(&a[0]).sides, &a[1], &a[1]);
    "cube"(Cube Float8 Float8) -> Cube |a| extend(read(&a[0]).sides, &a[1], &a[2]);
    "cube"(Float8Array) -> Cube |a| from_corners(&a[0], &a[0], "array is too long");
    "cube"(Float8Array Float8Array) -> Cube |a| from_corners(&a[0], &a[1], "can't extend cube");
    "cube_cmp"(Cube Cube) -> Int4 |a| Ok(Datum::Int4(read(&a[0]).compare(&read(&a[1])) as i32));
    "cube_contains"(Cube Cube) -> Bool |a| contains(&a[0], &a[1]), operator("@>"), indexed(None, Some(&INSIDE));
    "cube_contained"(Cube Cube) -> Bool |a| contains(&a[1], &a[0]), operator("<@"), indexed(Some(&INSIDE), None);
    "cube_overlap"(Cube Cube) -> Bool |a| Ok(Datum::Bool(gaps(a).all(|gap| gap == 0.0))), operator("&&");
    "cube_union"(Cube Cube) -> Cube |a| combine(a, |a, b| [a[0].min(b[0]), a[1].max(b[1])]);
    "cube_inter"(Cube Cube) -> Cube |a| combine(a, |a, b| [a[0].max(b[0]), a[1].min(b[1])]);
    "cube_size"(Cube) -> Float8 size;
    "cube_subset"(Cube Int4Array) -> Cube subset;
    "cube_distance"(Cube Cube) -> Float8 |a| Ok(Datum::Float8(distance(a))), operator("<->");
    "distance_taxicab"(Cube Cube) -> Float8 |a| Ok(Datum::Float8(gaps(a).fold(0.0, |sum, gap| sum + gap))), operator("<#>");
    "distance_chebyshev"(Cube Cube) -> Float8 |a| Ok(Datum::Float8(gaps(a).fold(0.0, f64::max))), operator("<=>");
    "cube_dim"(Cube) -> Int4 |a| Ok(Datum::Int4(read(&a[0]).sides.len() as i32));
    "cube_ll_coord"(Cube Int4) -> Float8 |a| bound(a, 0);
    "cube_ur_coord"(Cube Int4) -> Float8 |a| bound(a, 1);
    "cube_coord"(Cube Int4) -> Float8 coordinate, operator("->");
    "cube_coord_llur"(Cube Int4) -> Float8 signed_bound, operator("~>");
    "cube_is_point"(Cube) -> Bool |a| Ok(Datum::Bool(read(&a[0]).is_point()));
    "cube_enlarge"(Cube Float8 Int4) -> Cube |a| Ok(enlarge(&a[0], float8(&a[1]), int4(&a[2])));
};

static INSIDE: IndexSupport = IndexSupport {
    symbol: "<@",
    candidates: |outer| read(outer).contained_keys().map_or(Candidates::All, Candidates::Keys),
};

pub(super) fn read(value: &Datum) -> cube::Cube {
    cube::Cube::from_canonical(text(value))
}

pub(super) fn from_sides(sides: impl IntoIterator<Item = [f64; 2]>) -> Datum {
    cube::Cube { sides: sides.into_iter().collect() }.to_datum()
}

/// Returns the Euclidean distance between the cubes `a[0]` and `a[1]`.
pub(super) fn distance(a: &[Datum]) -> f64 {
    gaps(a).fold(0.0, |sum: f64, gap| sum + gap * gap).sqrt()
}

/// Moves each face outward by `radius`. If that is positive, the result has at least `dimensions`.
pub(super) fn enlarge(value: &Datum, radius: f64, dimensions: i32) -> Datum {
    let value = read(value);
    let wanted = if radius > 0.0 { dimensions.clamp(0, MAX_DIMENSIONS as i32) as usize } else { 0 };
    from_sides((0..value.sides.len().max(wanted)).map(|i| {
        let [low, high] = value.bounds(i);
        let (low, high) = (low - radius, high + radius);
        if low > high { [(low + high) / 2.0; 2] } else { [low, high] }
    }))
}

fn element_error(message: impl Into<String>) -> SqlError {
    SqlError::new(SqlState::ARRAY_SUBSCRIPT, message.into())
}

/// Returns the elements of an array that has one for each dimension of a new cube.
fn elements<'a>(value: &'a Datum, too_long: &'static str) -> Result<&'a [Datum]> {
    let items = array(value).items.as_slice();
    if items.iter().any(Datum::is_null) {
        return Err(element_error("cannot work with arrays containing NULLs"));
    }
    if items.len() > MAX_DIMENSIONS { Err(too_many_dimensions(too_long)) } else { Ok(items) }
}

fn from_corners(first: &Datum, second: &Datum, too_long: &'static str) -> Result<Datum> {
    let (first, second) = (elements(first, too_long)?, elements(second, too_long)?);
    if first.len() != second.len() {
        return Err(element_error("UR and LL arrays must be of same length"));
    }
    Ok(from_sides(first.iter().zip(second).map(|(a, b)| [float8(a), float8(b)])))
}

fn extend(mut sides: Vec<[f64; 2]>, first: &Datum, second: &Datum) -> Result<Datum> {
    if sides.len() >= MAX_DIMENSIONS {
        return Err(too_many_dimensions("can't extend cube"));
    }
    sides.push([float8(first), float8(second)]);
    Ok(from_sides(sides))
}

fn subset(a: &[Datum]) -> Result<Datum> {
    let sides = read(&a[0]).sides;
    let side = |number: &Datum| dimension(number).and_then(|i| sides.get(i).copied());
    let chosen: Option<Vec<_>> = elements(&a[1], "array is too long")?.iter().map(side).collect();
    chosen.map(from_sides).ok_or_else(|| element_error("Index out of bounds"))
}

/// Converts a number that counts from 1 to a position, unless it is less than 1.
fn dimension(number: &Datum) -> Option<usize> {
    usize::try_from(int4(number)).ok()?.checked_sub(1)
}

/// Returns the bounds of the cubes `a[0]` and `a[1]` in each dimension that either has.
fn paired_bounds(a: &[Datum]) -> impl Iterator<Item = ([f64; 2], [f64; 2])> {
    let (left, right) = (read(&a[0]), read(&a[1]));
    (0..left.sides.len().max(right.sides.len())).map(move |i| (left.bounds(i), right.bounds(i)))
}

fn combine(a: &[Datum], side: fn([f64; 2], [f64; 2]) -> [f64; 2]) -> Result<Datum> {
    Ok(from_sides(paired_bounds(a).map(|(left, right)| side(left, right))))
}

/// Returns the distance between the cubes `a[0]` and `a[1]` along each axis.
fn gaps(a: &[Datum]) -> impl Iterator<Item = f64> {
    paired_bounds(a).map(|(left, right)| match (left[1] < right[0], right[1] < left[0]) {
        (true, _) => right[0] - left[1],
        (_, true) => left[0] - right[1],
        _ => 0.0,
    })
}

/// As in PostgreSQL, the dimensions that `inner` lacks are ignored, and NaN is never outside.
fn contains(outer: &Datum, inner: &Datum) -> Result<Datum> {
    let (outer, inner) = (read(outer), read(inner));
    let is_outside = |i: usize| {
        let (outer, inner) = (outer.bounds(i), inner.bounds(i));
        inner[0] < outer[0] || inner[1] > outer[1]
    };
    Ok(Datum::Bool(!(0..inner.sides.len()).any(is_outside)))
}

fn size(a: &[Datum]) -> Result<Datum> {
    let value = read(&a[0]);
    let volume: f64 = value.sides.iter().map(|[first, second]| (second - first).abs()).product();
    Ok(Datum::Float8(if value.is_point() { 0.0 } else { volume }))
}

/// Returns a coordinate of the lower (0) or upper (1) corner.
fn bound(a: &[Datum], corner: usize) -> Result<Datum> {
    Ok(Datum::Float8(dimension(&a[1]).map_or(0.0, |i| read(&a[0]).bounds(i)[corner])))
}

/// `->`: numbers the coordinates of the first corner, then those of the second.
fn coordinate(a: &[Datum]) -> Result<Datum> {
    let sides = read(&a[0]).sides;
    match dimension(&a[1]).filter(|i| *i < 2 * sides.len()) {
        Some(i) => Ok(Datum::Float8(sides[i % sides.len()][i / sides.len()])),
        None => Err(element_error(format!("cube index {} is out of bounds", int4(&a[1])))),
    }
}

/// `~>`: numbers the lower and upper bound of each dimension in turn. A negative number negates the
/// result.
fn signed_bound(a: &[Datum]) -> Result<Datum> {
    let number = int4(&a[1]);
    let i = (number.unsigned_abs() as usize).checked_sub(1);
    let i = i.ok_or_else(|| element_error("zero cube index is not defined"))?;
    let bound = read(&a[0]).bounds(i / 2)[i % 2];
    Ok(Datum::Float8(if number < 0 { -bound } else { bound }))
}
