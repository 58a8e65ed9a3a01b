//! Topological predicates in the plane, defined by the dimensionally extended nine-intersection
//! model (DE-9IM).

use geo::Relate;
use geo::coordinate_position::CoordPos::{self, Inside, OnBoundary, Outside};
use geo::dimensions::Dimensions;
use geo::kernels::Orientation;

use crate::bounds::Bounds;
use crate::segment::{Contact, Segment, any_contact, check_crossings, has_point, segments, side};
use crate::{Coord, Kind, Result, Shape, checkpoint, guarded, invalid, overlay};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Predicate {
    Contains,
    ContainsProperly,
    Covers,
    Crosses,
    Equals,
    Overlaps,
    Touches,
}

/// Tests a predicate. It may fail for invalid shapes.
pub fn holds(predicate: Predicate, a: &Shape, b: &Shape) -> Result<bool> {
    use Predicate::*;
    let is_containment = matches!(predicate, Contains | ContainsProperly | Covers);
    if let (true, Kind::Polygon | Kind::MultiPolygon, Shape::Point(Some(point))) =
        (is_containment, a.kind(), b)
    {
        let position = locate(a, *point);
        return Ok(position == Inside || position == OnBoundary && predicate == Covers);
    }
    let (Some(box_a), Some(box_b)) = (Bounds::of(a), Bounds::of(b)) else {
        return Ok(predicate == Equals && a.is_empty() && b.is_empty());
    };
    if !box_a.overlaps(&box_b) || is_containment && !box_a.contains(&box_b) {
        return Ok(false);
    }
    let matrix = matrix(a, b)?;
    let has = |pattern| matches(&matrix, pattern) == Ok(true);
    let dimension = |shape: &Shape| shape.parts().into_iter().map(Shape::dimension).max().unwrap_or(0);
    Ok(match (predicate, dimension(a), dimension(b)) {
        (Contains, ..) => has("T*****FF*"),
        (ContainsProperly, ..) => has("T**FF*FF*"),
        (Covers, ..) => has("******FF*"),
        (Equals, ..) => has("T*F**FFF*"),
        (Touches, ..) => has("F********") && !has("FF*FF****"),
        (Crosses, 1, 1) => has("0********"),
        (Crosses, a, b) => a < b && has("T*T******") || a > b && has("T*****T**"),
        (Overlaps, 1, 1) => has("1*T***T**"),
        (Overlaps, a, b) => a == b && has("T*T***T**"),
    })
}

/// Returns the nine characters of the intersection matrix.
pub fn matrix(a: &Shape, b: &Shape) -> Result<String> {
    // The library requires that the polygons of a collection overlap no other member.
    let convert = |shape: &Shape| match shape.kind() {
        Kind::GeometryCollection if shape.dimension() == 2 => {
            overlay::dissolve(shape).map(|shape| shape.to_geo())
        }
        _ => Ok(shape.to_geo()),
    };
    check_crossings([a, b])?;
    let (a, b) = (convert(a)?, convert(b)?);
    let (matrix, positions) = (guarded(|| a.relate(&b))?, [Inside, OnBoundary, Outside]);
    let cell = |n: usize| match matrix.get(positions[n / 3], positions[n % 3]) {
        Dimensions::Empty => 'F',
        Dimensions::ZeroDimensional => '0',
        Dimensions::OneDimensional => '1',
        Dimensions::TwoDimensional => '2',
    };
    Ok((0..9).map(cell).collect())
}

/// Compares a matrix with a pattern, in which `T` stands for any dimension and `*` for anything.
pub fn matches(matrix: &str, pattern: &str) -> Result<bool> {
    if matrix.len() != 9 || pattern.len() != 9 {
        return invalid("an intersection matrix must have 9 characters");
    }
    Ok(matrix.bytes().zip(pattern.bytes()).all(|(cell, wanted)| match wanted.to_ascii_uppercase() {
        b'*' => true,
        b'T' => cell != b'F',
        exact => cell == exact,
    }))
}

/// Returns a point that is in both shapes, if they intersect. They need not be valid.
pub fn common_point(a: &Shape, b: &Shape) -> Option<Coord> {
    if let (Shape::Point(point), area) | (area, Shape::Point(point)) = (a, b)
        && matches!(area.kind(), Kind::Polygon | Kind::MultiPolygon)
    {
        return point.filter(|point| locate(area, *point) != Outside);
    }
    let (box_a, box_b) = Bounds::of(a).zip(Bounds::of(b)).filter(|(a, b)| a.overlaps(b))?;
    for (one, other) in [(a, b), (b, a)] {
        if let Some(path) = one.paths().iter().find(|path| locate(other, path[0]) != Outside) {
            return Some(path[0]);
        }
    }
    let near = |shape: &Shape, other: Bounds| -> Vec<Segment> {
        let is_near = |segment: &Segment| Bounds::of_path(segment).is_some_and(|own| own.overlaps(&other));
        shape.paths().into_iter().flat_map(segments).filter(is_near).collect()
    };
    let (first, mut found) = (near(a, box_b), None);
    let count = first.len();
    any_contact(&[first, near(b, box_a)].concat(), &mut |i, j, contact| {
        let (Contact::Crossing(point) | Contact::Touch(point) | Contact::Overlap([point, _])) = contact;
        found = (i < count && j >= count).then_some(point);
        found.is_some()
    });
    found
}

/// Returns the position of a point relative to the polygons of a shape.
pub(crate) fn locate(shape: &Shape, point: Coord) -> CoordPos {
    checkpoint();
    let mut position = Outside;
    'polygons: for rings in shape.polygons() {
        // Counts the edges that cross a ray to the right.
        let mut is_inside = false;
        for ring in rings {
            for edge @ [a, b] in segments(ring) {
                if a.y > point.y && b.y > point.y || a.y < point.y && b.y < point.y {
                    continue;
                }
                if has_point(edge, point) {
                    position = OnBoundary;
                    continue 'polygons;
                }
                // The orientation can underflow, and no point outside the box may count as inside.
                is_inside ^= (a.y > point.y) != (b.y > point.y)
                    && point.x <= a.x.max(b.x)
                    && (point.x < a.x.min(b.x)
                        || (side(edge, point) == Orientation::CounterClockwise) == (b.y > a.y));
            }
        }
        if is_inside {
            return Inside;
        }
    }
    position
}
