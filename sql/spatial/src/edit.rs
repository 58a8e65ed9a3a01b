//! Shapes that are derived from the vertices of another.

use std::collections::BTreeMap;

use crate::measure::signed_area;
use crate::segment::{length, nearest, node, side, without_repeats};
use crate::validity::{is_simple, is_valid};
use crate::{Coord, Kind, Shape, checkpoint};

/// How often [`simplify_preserving_topology`] halves its tolerance.
const MAX_HALVINGS: i32 = 12;

/// Gives exterior rings one direction, and holes the other.
pub fn oriented(shape: &Shape, is_clockwise: bool) -> Shape {
    shape.map_parts(&|part| {
        let mut part = part.clone();
        if let Shape::Polygon(rings) = &mut part {
            for (n, ring) in rings.iter_mut().enumerate() {
                if (signed_area(ring) < 0.0) != (is_clockwise == (n == 0)) {
                    ring.reverse();
                }
            }
        }
        part
    })
}

/// Returns the rings of polygons, and the points at which an odd number of lines end.
pub fn boundary(shape: &Shape) -> Shape {
    match shape.dimension() {
        _ if shape.kind() == Kind::GeometryCollection => {
            let all = Shape::collect(shape.members().iter().map(boundary).collect());
            Shape::collect(all.parts().into_iter().cloned().collect())
        }
        0 => Shape::empty(shape.kind()),
        1 => {
            let ends: Vec<Coord> =
                shape.paths().iter().flat_map(|path| [path[0], path[path.len() - 1]]).collect();
            let mut is_odd: BTreeMap<_, bool> = BTreeMap::new();
            ends.iter().for_each(|end| *is_odd.entry(node(*end)).or_default() ^= true);
            let ends = ends.into_iter().filter(|end| is_odd.remove(&node(*end)) == Some(true));
            Shape::Collection(Kind::MultiPoint, ends.map(Shape::point).collect())
        }
        _ => Shape::from_parts(shape.paths().iter().map(|ring| Shape::Line(ring.to_vec())).collect(), 1),
    }
}

/// Returns the convex hull by Andrew's algorithm. Its ring runs clockwise from the lowest vertex.
pub fn convex_hull(shape: &Shape) -> Shape {
    let mut points: Vec<Coord> = shape.vertices().into_iter().map(|p| p + Coord::zero()).collect();
    points.sort_unstable_by(|p, q| p.y.total_cmp(&q.y).then(p.x.total_cmp(&q.x)));
    points.dedup();
    let mut ring: Vec<Coord> = Vec::new();
    for _ in 0..2 {
        ring.pop();
        let start = ring.len();
        for point in &points {
            while matches!(ring[start..], [.., a, b] if side([a, b], *point) != geo::Orientation::Clockwise) {
                ring.pop();
            }
            ring.push(*point);
        }
        points.reverse();
    }
    match ring[..] {
        [] => shape.clone(),
        [point] => Shape::point(point),
        [a, b, _] => Shape::Line(vec![a, b]),
        _ => Shape::Polygon(vec![ring]),
    }
}

/// Applies the Douglas-Peucker algorithm. Lines and rings that are too small disappear, except
/// that `keeps_collapsed` keeps lines and exterior rings.
pub fn simplify(shape: &Shape, tolerance: f64, keeps_collapsed: bool) -> Shape {
    without_collapsed(&shape.map_parts(&|part| match part {
        Shape::Polygon(rings) => {
            let min = |n: usize| if keeps_collapsed && n == 0 { 4 } else { 2 };
            Shape::Polygon(
                rings.iter().enumerate().map(|(n, ring)| douglas_peucker(ring, tolerance, min(n))).collect(),
            )
        }
        _ => part.map_paths(&|path| match douglas_peucker(path, tolerance, 2) {
            path if path.len() == 2 && !keeps_collapsed => without_repeats(&path),
            path => path,
        }),
    }))
}

/// Like [`simplify`], but keeps all rings, and lowers the tolerance until a valid shape stays valid
/// and a simple one simple.
pub fn simplify_preserving_topology(shape: &Shape, tolerance: f64) -> Shape {
    let tests: Vec<_> = [is_valid, is_simple].into_iter().filter(|test| test(shape)).collect();
    let attempt = |halvings: i32| {
        let tolerance = tolerance / 2_f64.powi(halvings);
        shape.map_paths(&|path| {
            douglas_peucker(path, tolerance, if path.first() == path.last() { 4 } else { 2 })
        })
    };
    (0..=MAX_HALVINGS)
        .map(attempt)
        .find(|result| tests.iter().all(|test| test(result)))
        .unwrap_or_else(|| shape.clone())
}

/// Moves each vertex to the nearest point of a grid. A size of 0 leaves that axis unchanged.
pub fn snap_to_grid(shape: &Shape, origin: Coord, size: Coord) -> Shape {
    let snap = |x: f64, origin: f64, size: f64| {
        if size > 0.0 { ((x - origin) / size).round_ties_even() * size + origin } else { x }
    };
    let snapped = shape.map(&|p| Coord { x: snap(p.x, origin.x, size.x), y: snap(p.y, origin.y, size.y) });
    without_collapsed(&snapped.map_paths(&without_repeats))
}

fn douglas_peucker(path: &[Coord], tolerance: f64, min_points: usize) -> Vec<Coord> {
    let last = path.len() - 1;
    let (mut kept, mut pending) = (vec![0, last], vec![(0, last)]);
    while let Some((start, end)) = pending.pop() {
        checkpoint();
        let distance = |n: usize| (length([path[n], nearest([path[start], path[end]], path[n])]), n);
        if let Some((distance, farthest)) =
            (start + 1..end).rev().map(distance).max_by(|a, b| a.0.total_cmp(&b.0))
            && (distance > tolerance || kept.len() < min_points)
        {
            kept.push(farthest);
            pending.extend([(farthest, end), (start, farthest)]);
        }
    }
    kept.sort_unstable();
    kept.into_iter().map(|n| path[n]).collect()
}

/// Removes the lines and rings that have too few points.
fn without_collapsed(shape: &Shape) -> Shape {
    match shape {
        Shape::Line(path) if path.len() < 2 => Shape::Line(Vec::new()),
        Shape::Polygon(rings) => {
            Shape::Polygon(rings.iter().filter(|ring| ring.len().min(rings[0].len()) >= 4).cloned().collect())
        }
        Shape::Collection(kind, members) => Shape::Collection(
            *kind,
            members.iter().map(without_collapsed).filter(|member| !member.is_empty()).collect(),
        ),
        other => other.clone(),
    }
}
