//! Set operations on shapes in the plane.
//!
//! The `i_overlay` crate computes the polygons of a result. For its lines and points, all lines and
//! rings are split where they meet. Each resulting edge is then entirely in or out of each operand.

use std::collections::{BTreeMap, BTreeSet};

use geo::coordinate_position::CoordPos;
use i_overlay::core::fill_rule::FillRule;
use i_overlay::core::overlay::{IntOverlayOptions, Overlay};
use i_overlay::core::overlay_rule::OverlayRule;
use i_overlay::float::overlay::{FloatOverlay, OverlayOptions};
use i_overlay::i_float::int::point::IntPoint;

use crate::bounds::Bounds;
use crate::edit::oriented;
use crate::relate::{common_point, locate};
use crate::segment::{Contact, Node, Segment, any_contact, check_crossings, length, node, segments};
use crate::validity::is_valid;
use crate::{Coord, Result, Shape, checkpoint, guarded};

/// The library cannot be interrupted, and its time grows with the crossings in its input, so a
/// union of more polygons proceeds by halves.
const MAX_POLYGONS_AT_ONCE: usize = 16;

const NOTHING: &Shape = &Shape::Point(None);

/// The ways in which an edge belongs to an operand: it has a polygon on one side, or is on a line.
const LEFT: u8 = 1;
const RIGHT: u8 = 2;
const LINE: u8 = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Intersection,
    Union,
    Difference,
    SymmetricDifference,
}

#[derive(Clone, Copy)]
struct Edge {
    ends: Segment,
    operand: usize,
    /// If true, the edge is part of a ring, and has the interior on its left.
    is_ring: bool,
    /// Whether it is the first of its line or ring.
    is_first: bool,
}

/// Applies a set operation. Exterior rings of the result run clockwise.
pub fn overlay(operation: Operation, a: &Shape, b: &Shape) -> Result<Shape> {
    match operation {
        Operation::Intersection if b.is_empty() => Ok(b.clone()),
        Operation::Intersection | Operation::Difference if a.is_empty() => Ok(a.clone()),
        _ if a.is_empty() => Ok(b.clone()),
        _ if b.is_empty() => Ok(a.clone()),
        _ => combine(operation, [a, b]),
    }
}

/// Returns the union of the parts of a shape.
pub fn dissolve(shape: &Shape) -> Result<Shape> {
    if shape.is_empty() {
        return Ok(shape.clone());
    }
    let (mut polygons, others): (Vec<_>, Vec<_>) =
        shape.parts().into_iter().cloned().partition(|part| part.dimension() == 2);
    polygons.sort_by_cached_key(|polygon| {
        Bounds::of(polygon).map(|bounds| crate::index::curve_position(&bounds))
    });
    let area = unite(&polygons)?;
    if others.is_empty() { Ok(area) } else { combine(Operation::Union, [&area, &Shape::collect(others)]) }
}

/// Returns the union of polygons. It is fastest if neighbors in the list are near each other.
pub(crate) fn unite(polygons: &[Shape]) -> Result<Shape> {
    let (left, right) = polygons.split_at(polygons.len() / 2);
    let parts = if polygons.len() > MAX_POLYGONS_AT_ONCE {
        vec![unite(left)?, unite(right)?]
    } else {
        polygons.to_vec()
    };
    let all = oriented(&Shape::collect(parts), false);
    Ok(Shape::from_parts(areas([&all, NOTHING], OverlayRule::Subject, FillRule::NonZero)?, 2))
}

/// Returns what an odd number of the rings of a shape enclose.
pub(crate) fn even_odd(shape: &Shape) -> Result<Shape> {
    Ok(Shape::from_parts(areas([shape, NOTHING], OverlayRule::Subject, FillRule::EvenOdd)?, 2))
}

fn combine(operation: Operation, operands: [&Shape; 2]) -> Result<Shape> {
    let operands = operands.map(|shape| oriented(shape, false));
    let operands @ [a, b] = operands.each_ref();
    let (rule, dimension) = match operation {
        Operation::Intersection => (OverlayRule::Intersect, a.dimension().min(b.dimension())),
        Operation::Union => (OverlayRule::Union, a.dimension().max(b.dimension())),
        Operation::Difference => (OverlayRule::Difference, a.dimension()),
        Operation::SymmetricDifference => (OverlayRule::Xor, a.dimension().max(b.dimension())),
    };
    let (mut parts, mut points) = (areas(operands, rule, FillRule::NonZero)?, Vec::new());
    if operation == Operation::Intersection || operands.iter().any(|shape| !shape.paths_of(1).is_empty()) {
        points = add_lines(operation, operands, &mut parts);
    }
    let has = |shape: &Shape, point: Coord| common_point(shape, &Shape::point(point)).is_some();
    let is_kept =
        |p: &Coord| operation == Operation::Union || operation.keeps(operands.map(|shape| has(shape, *p)));
    points.extend(operands.iter().flat_map(|shape| shape.paths_of(0).concat()).filter(is_kept));
    points.sort_unstable_by(|p, q| p.x.total_cmp(&q.x).then(p.y.total_cmp(&q.y)));
    points.dedup();
    points.retain(|point| !parts.iter().inspect(|_| checkpoint()).any(|part| has(part, *point)));
    parts.extend(points.into_iter().map(Shape::point));
    Ok(Shape::from_parts(parts, dimension))
}

impl Operation {
    /// Returns whether the result has a point, given whether each operand has it.
    fn keeps(self, [a, b]: [bool; 2]) -> bool {
        match self {
            Operation::Intersection => a && b,
            Operation::Union => a || b,
            Operation::Difference => a && !b,
            Operation::SymmetricDifference => a != b,
        }
    }
}

/// Returns the polygons of an overlay.
fn areas(operands: [&Shape; 2], rule: OverlayRule, fill: FillRule) -> Result<Vec<Shape>> {
    let contour = |ring: &[Coord]| ring[1..].iter().map(|p| [p.x, p.y]).collect::<Vec<_>>();
    let [a, b] = operands.map(|shape| shape.paths_of(2).into_iter().map(contour).collect::<Vec<_>>());
    if a.is_empty() && b.is_empty() {
        return Ok(Vec::new());
    }
    check_crossings(operands)?;
    let mut options = OverlayOptions::<f64, i64>::ogc();
    (options.preserve_input_collinear, options.preserve_output_collinear) = (true, true);
    options.clean_result = false;
    let polygons = guarded(|| {
        FloatOverlay::<[f64; 2], i64>::from_subj_and_clip_custom(&a, &b, options, Default::default())
            .overlay(rule, fill)
    })?;
    // The library converts to integers and back, which can change the last digit of a coordinate.
    let inputs = [0, 1].map(|axis| {
        let mut all: Vec<f64> = a.iter().chain(&b).flatten().map(|p| p[axis]).collect();
        all.sort_unstable_by(f64::total_cmp);
        all
    });
    let error = 2.0 * f64::EPSILON * inputs.iter().flatten().fold(0.0, |max: f64, x| max.max(x.abs()));
    let restore = |all: &[f64], x: f64| {
        let next = all.partition_point(|input| *input < x);
        let near = all[next.max(1) - 1..].iter().take(2).filter(|input| (*input - x).abs() <= error);
        *near.min_by(|a, b| (*a - x).abs().total_cmp(&(*b - x).abs())).unwrap_or(&x)
    };
    let ring = |contour: &Vec<[f64; 2]>| {
        let closed = contour.iter().rev().chain(contour.last());
        let mut ring: Vec<_> =
            closed.map(|p| Coord { x: restore(&inputs[0], p[0]), y: restore(&inputs[1], p[1]) }).collect();
        ring.dedup();
        let is_sliver = ring.len() < 4
            || crate::measure::signed_area(&ring).abs() <= error * Bounds::of_path(&ring)?.size();
        (!is_sliver).then_some(ring)
    };
    let polygon = |contours: &Vec<Vec<[f64; 2]>>| {
        let (shell, holes) = contours.split_first()?;
        Some(Shape::Polygon([ring(shell)?].into_iter().chain(holes.iter().filter_map(ring)).collect()))
    };
    let result = Shape::collect(polygons.iter().filter_map(polygon).collect());
    if is_valid(&result) { Ok(result.members().to_vec()) } else { snap_round(&result, error) }
}

/// Repairs polygons in which rounding has moved a vertex across an edge. The new vertices are on a
/// grid with steps of about `error`, whose points convert back exactly.
fn snap_round(shape: &Shape, error: f64) -> Result<Vec<Shape>> {
    let step = libm::scalbn(2.0, libm::ilogb(error.max(f64::MIN_POSITIVE)));
    let snap = |p: &Coord| IntPoint::new((p.x / step).round() as i64, (p.y / step).round() as i64);
    let rings: Vec<Vec<_>> = shape.paths().iter().map(|ring| ring[1..].iter().map(snap).collect()).collect();
    let polygons = guarded(|| {
        let options = IntOverlayOptions { ogc: true, ..IntOverlayOptions::keep_all_points() };
        Overlay::from_subj_custom(&rings, options, Default::default())
            .overlay(OverlayRule::Subject, FillRule::NonZero)
    })?;
    let ring = |contour: &Vec<IntPoint<i64>>| {
        contour
            .iter()
            .rev()
            .chain(contour.last())
            .map(|p| Coord { x: p.x as f64, y: p.y as f64 } * step)
            .collect()
    };
    Ok(polygons.iter().map(|contours| Shape::Polygon(contours.iter().map(ring).collect())).collect())
}

/// Appends the lines of an overlay to `parts`. For an intersection, returns the isolated points at
/// which the lines and rings of the operands meet.
fn add_lines(operation: Operation, operands: [&Shape; 2], parts: &mut Vec<Shape>) -> Vec<Coord> {
    let edges = split_edges(operands);
    let key = |edge: &Edge| {
        let [a, b] = edge.ends.map(node);
        [a.min(b), a.max(b)]
    };
    // By operand: the roles of each distinct edge, and the number of edges at each node.
    let mut roles: BTreeMap<[Node; 2], [u8; 2]> = BTreeMap::new();
    let mut degrees: BTreeMap<Node, [usize; 2]> = BTreeMap::new();
    for edge in &edges {
        checkpoint();
        let side = if key(edge) == edge.ends.map(node) { LEFT } else { RIGHT };
        roles.entry(key(edge)).or_default()[edge.operand] |= if edge.is_ring { side } else { LINE };
        key(edge).into_iter().for_each(|end| degrees.entry(end).or_default()[edge.operand] += 1);
    }
    let is_shared = |end: &Node| operation == Operation::Intersection && !degrees[end].contains(&0);
    let mut isolated: BTreeSet<Node> = degrees.keys().copied().filter(is_shared).collect();
    for edge in edges.iter().filter(|edge| !edge.is_ring || key(edge).iter().any(is_shared)) {
        let ([start, end], Some(mut role)) = (edge.ends, roles.remove(&key(edge))) else { continue };
        for (role, operand) in role.iter_mut().zip(operands) {
            if *role & (LEFT | RIGHT) == 0 && locate(operand, (start + end) / 2.0) != CoordPos::Outside {
                *role |= LEFT | RIGHT;
            }
        }
        let has = |mask: u8| operation.keeps(role.map(|role| role & mask != 0));
        if !has(LEFT | RIGHT | LINE) {
            continue;
        }
        isolated.remove(&node(start));
        isolated.remove(&node(end));
        let continues = !edge.is_first && degrees[&node(start)].iter().sum::<usize>() == 2;
        match parts.last_mut() {
            _ if has(LEFT) || has(RIGHT) => {}
            Some(Shape::Line(path)) if continues && path.last() == Some(&start) => path.push(end),
            _ => parts.push(Shape::Line(vec![start, end])),
        }
    }
    isolated.into_iter().map(|bits| bits.map(f64::from_bits).into()).collect()
}

/// Returns the edges of all lines and then of all rings, split so that they meet only at their ends
/// or are equal.
fn split_edges(operands: [&Shape; 2]) -> Vec<Edge> {
    let mut edges = Vec::new();
    for (is_ring, operand) in [(false, 0), (false, 1), (true, 0), (true, 1)] {
        for path in operands[operand].paths_of(1 + usize::from(is_ring)) {
            let all = segments(path).filter(|[a, b]| a != b).enumerate();
            edges.extend(all.map(|(n, ends)| Edge { ends, operand, is_ring, is_first: n == 0 }));
        }
    }
    // Splits at vertices are exact. They come first, so that edges that overlap are equal by the
    // time that a rounded crossing bends them.
    for at_crossings in [false, true] {
        let all: Vec<Segment> = edges.iter().map(|edge| edge.ends).collect();
        let mut cuts = vec![Vec::new(); all.len()];
        any_contact(&all, &mut |i, j, contact| {
            let points = match (contact, at_crossings) {
                (Contact::Crossing(point), true) | (Contact::Touch(point), false) => [point; 2],
                (Contact::Overlap(ends), false) => ends,
                _ => return false,
            };
            for n in [i, j] {
                cuts[n].extend(points.into_iter().filter(|point| !all[n].contains(point)));
            }
            false
        });
        for (mut edge, mut cuts) in std::mem::take(&mut edges).into_iter().zip(cuts) {
            checkpoint();
            let [start, end] = edge.ends;
            cuts.sort_unstable_by(|a, b| length([start, *a]).total_cmp(&length([start, *b])));
            cuts.dedup();
            for cut in cuts.into_iter().chain([end]) {
                edges.push(Edge { ends: [edge.ends[0], cut], ..edge });
                (edge.ends[0], edge.is_first) = (cut, false);
            }
        }
    }
    edges
}
