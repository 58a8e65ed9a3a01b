//! Distances, lengths, areas and characteristic points in the plane.

use geo::Centroid;

use crate::bounds::Bounds;
use crate::relate::common_point;
use crate::segment::{self, cross, nearest, segments};
use crate::{Coord, Shape, checkpoint};

/// The number of consecutive segments that a search for the nearest can skip at once.
const RUN_SEGMENTS: usize = 32;

/// Returns the least distance between two shapes, unless one is empty.
pub fn distance(a: &Shape, b: &Shape) -> Option<f64> {
    shortest_line(a, b).map(segment::length)
}

/// Returns the points of `a` and `b` that are nearest to each other.
pub fn shortest_line(a: &Shape, b: &Shape) -> Option<[Coord; 2]> {
    if let (Shape::Point(a), Shape::Point(b)) = (a, b) {
        return Some([(*a)?, (*b)?]);
    }
    if let Some(point) = common_point(a, b) {
        return Some([point; 2]);
    }
    let (others, mut best, mut least) = (runs(b), None, f64::INFINITY);
    for (own_box, own) in runs(a) {
        for (other_box, other) in &others {
            checkpoint();
            if own_box.distance(other_box) > least {
                continue;
            }
            for (s, t) in segments(own).flat_map(|s| segments(other).map(move |t| (s, t))) {
                for line in [s.map(|p| [p, nearest(t, p)]), t.map(|p| [nearest(s, p), p])].as_flattened() {
                    if segment::length(*line) < least {
                        (best, least) = (Some(*line), segment::length(*line));
                    }
                }
            }
        }
    }
    best
}

fn runs(shape: &Shape) -> Vec<(Bounds, &[Coord])> {
    let mut runs = Vec::new();
    for path in shape.paths() {
        for start in (0..path.len()).step_by(RUN_SEGMENTS) {
            let run = &path[start..path.len().min(start + RUN_SEGMENTS + 1)];
            runs.extend(Bounds::of_path(run).map(|bounds| (bounds, run)));
        }
    }
    runs
}

/// Returns the length of the lines (dimension 1), or the perimeter of the polygons (dimension 2).
pub fn length(shape: &Shape, dimension: usize) -> f64 {
    shape.paths_of(dimension).into_iter().fold(0.0, |sum, path| sum + path_length(path))
}

fn path_length(path: &[Coord]) -> f64 {
    segments(path).map(segment::length).sum()
}

pub fn area(shape: &Shape) -> f64 {
    sum_of_rings(shape, &signed_area)
}

/// Adds the areas of the exterior rings and subtracts those of the holes.
pub(crate) fn sum_of_rings(shape: &Shape, area: &dyn Fn(&[Coord]) -> f64) -> f64 {
    let rings = shape.polygons().into_iter().flat_map(|rings| rings.iter().enumerate());
    rings.fold(0.0, |sum, (n, ring)| sum + area(ring).abs() * if n == 0 { 1.0 } else { -1.0 })
}

/// Returns the area of a ring, which is negative if it runs clockwise.
pub(crate) fn signed_area(ring: &[Coord]) -> f64 {
    segments(ring).map(|[a, b]| cross(a - ring[0], b - ring[0])).sum::<f64>() / 2.0
}

pub fn centroid(shape: &Shape) -> Option<Coord> {
    shape.to_geo().centroid().map(|point| point.0)
}

/// Returns a point of the shape: the middle of the widest part of a horizontal line through a
/// polygon, or else the vertex that is nearest to the centroid.
pub fn point_on_surface(shape: &Shape) -> Option<Coord> {
    let mut candidates: Vec<(f64, Coord)> = Vec::new();
    for rings in shape.polygons() {
        let [min, max] = Bounds::of_path(&rings[0])?.corners();
        let (middle, heights) = ((min.y + max.y) / 2.0, || rings.iter().flatten().map(|p| p.y));
        // The line avoids all vertices.
        let below = heights().filter(|y| *y <= middle).fold(min.y, f64::max);
        let y = (below + heights().filter(|y| *y > middle).fold(max.y, f64::min)) / 2.0;
        let edges = rings.iter().flat_map(|ring| segments(ring)).filter(|[a, b]| (a.y > y) != (b.y > y));
        let mut xs: Vec<f64> = edges.map(|[a, b]| a.x + (y - a.y) * (b.x - a.x) / (b.y - a.y)).collect();
        xs.sort_unstable_by(f64::total_cmp);
        candidates.extend(xs.chunks_exact(2).map(|x| (x[0] - x[1], Coord { x: (x[0] + x[1]) / 2.0, y })));
    }
    if candidates.is_empty() {
        let (center, lines) = (centroid(shape)?, shape.paths_of(1));
        let inner = lines.iter().flat_map(|path| &path[1..path.len() - 1]).copied().collect();
        let vertices = [inner, lines.concat(), shape.vertices()].into_iter().find(|all| !all.is_empty())?;
        candidates.extend(vertices.into_iter().map(|p| (segment::length([p, center]), p)));
    }
    candidates.into_iter().min_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, point)| point)
}

/// Returns the fraction of a line's length at which it is nearest to `point`. It must not be empty.
pub fn locate_on_line(path: &[Coord], point: Coord) -> f64 {
    let (mut total, mut least, mut offset) = (0.0, f64::INFINITY, 0.0);
    for edge in segments(path) {
        let foot = nearest(edge, point);
        if segment::length([foot, point]) < least {
            (least, offset) = (segment::length([foot, point]), total + segment::length([edge[0], foot]));
        }
        total += segment::length(edge);
    }
    if total > 0.0 { offset / total } else { 0.0 }
}

/// Returns the point or line between two ascending fractions of a line that is not empty.
pub fn line_between(path: &[Coord], fractions: [f64; 2]) -> Shape {
    let [start, end] = fractions.map(|fraction| fraction * path_length(path));
    let (mut offset, mut part) = (0.0, Vec::new());
    for edge @ [a, b] in segments(path) {
        let next = offset + segment::length(edge);
        if start <= next && offset <= end {
            let at = |x: f64| if x >= next { b } else { a + (b - a) * ((x - offset) / (next - offset)) };
            part.extend([at(start.max(offset)), at(end)]);
        }
        offset = next;
    }
    part.dedup();
    if part.len() > 1 { Shape::Line(part) } else { Shape::Point(part.pop()) }
}
