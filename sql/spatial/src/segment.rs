//! Line segments in the plane. The predicates are exact, and computed points are rounded.

use geo::kernels::{Kernel, Orientation, RobustKernel};
use geo::line_intersection::{LineIntersection, line_intersection};

use crate::bounds::Bounds;
use crate::{Coord, Result, Shape, checkpoint, invalid};

/// Bounds the time and memory of a library call, which cannot be interrupted.
const MAX_CROSSINGS: usize = 250_000;

/// Contacts that do not count toward that limit. Two copies of a square grid have 7 for each edge.
const FREE_CONTACTS_PER_EDGE: usize = 8;

pub(crate) type Segment = [Coord; 2];

/// Identifies a position in maps and sets.
pub(crate) type Node = [u64; 2];

/// What two segments have in common.
#[derive(Clone, Copy)]
pub(crate) enum Contact {
    /// A point in the interior of both.
    Crossing(Coord),
    /// An end of at least one.
    Touch(Coord),
    Overlap(Segment),
}

pub(crate) fn node(point: Coord) -> Node {
    [point.x, point.y].map(|number| (number + 0.0).to_bits())
}

/// Returns the segments of a path that is not empty. A single vertex gives one without length.
pub(crate) fn segments<T: Copy>(path: &[T]) -> impl Iterator<Item = [T; 2]> {
    (0..path.len().max(2) - 1).map(|i| [path[i], path[(i + 1).min(path.len() - 1)]])
}

pub(crate) fn without_repeats(path: &[Coord]) -> Vec<Coord> {
    let mut path = path.to_vec();
    path.dedup();
    path
}

pub(crate) fn length([a, b]: Segment) -> f64 {
    dot(b - a, b - a).sqrt()
}

pub(crate) fn dot(a: Coord, b: Coord) -> f64 {
    a.x * b.x + a.y * b.y
}

pub(crate) fn cross(a: Coord, b: Coord) -> f64 {
    a.x * b.y - a.y * b.x
}

pub(crate) fn side([a, b]: Segment, point: Coord) -> Orientation {
    RobustKernel::orient2d(a, b, point)
}

pub(crate) fn has_point([a, b]: Segment, p: Coord) -> bool {
    (a.y.min(b.y)..=a.y.max(b.y)).contains(&p.y)
        && (a.x.min(b.x)..=a.x.max(b.x)).contains(&p.x)
        && side([a, b], p) == Orientation::Collinear
}

/// Returns the point of a segment that is nearest to `point`.
pub(crate) fn nearest([a, b]: Segment, point: Coord) -> Coord {
    match dot(point - a, b - a) / dot(b - a, b - a) {
        fraction if fraction >= 1.0 => b,
        fraction if fraction > 0.0 => a + (b - a) * fraction,
        _ => a,
    }
}

pub(crate) fn contact(a: Segment, b: Segment) -> Option<Contact> {
    for ([point, end], other) in [(a, b), (b, a)] {
        if point == end {
            return has_point(other, point).then_some(Contact::Touch(point));
        }
    }
    // The rounding of a crossing must not depend on the order of the arguments.
    let mut pair = [a, b].map(|[p, q]| if node(p) < node(q) { [p, q] } else { [q, p] });
    if pair[0].map(node) > pair[1].map(node) {
        pair.reverse();
    }
    let [a, b] = pair.map(|[p, q]| geo::Line::new(p, q));
    Some(match line_intersection(a, b)? {
        LineIntersection::SinglePoint { intersection, is_proper: true } => Contact::Crossing(intersection),
        LineIntersection::SinglePoint { intersection, .. } => Contact::Touch(intersection),
        LineIntersection::Collinear { intersection: line } if line.start == line.end => {
            Contact::Touch(line.start)
        }
        LineIntersection::Collinear { intersection: line } => Contact::Overlap([line.start, line.end]),
    })
}

/// Fails if the edges of two shapes cross, overlap or touch more than [`MAX_CROSSINGS`] times.
pub(crate) fn check_crossings(shapes: [&Shape; 2]) -> Result<()> {
    let mut all: Vec<Segment> = shapes.into_iter().flat_map(Shape::paths).flat_map(segments).collect();
    all.retain(|[a, b]| a != b);
    let (mut count, limit) = (0, MAX_CROSSINGS + FREE_CONTACTS_PER_EDGE * all.len());
    let is_excessive = all.len().pow(2) / 2 > MAX_CROSSINGS
        && any_contact(&all, &mut |_, _, _| {
            count += 1;
            count > limit
        });
    if is_excessive {
        invalid(&format!("the edges of the geometries meet more than {MAX_CROSSINGS} times"))
    } else {
        Ok(())
    }
}

/// Calls `test` with the positions of each two segments that meet, the lower first, until it
/// returns true. Returns whether it has.
pub(crate) fn any_contact(all: &[Segment], test: &mut dyn FnMut(usize, usize, Contact) -> bool) -> bool {
    let boxes: Vec<Bounds> = all.iter().filter_map(|segment| Bounds::of_path(segment)).collect();
    any_overlap(&boxes, &mut |i, j| contact(all[i], all[j]).is_some_and(|found| test(i, j, found)))
}

/// Like [`any_contact`], for boxes that overlap. It sweeps from left to right.
pub(crate) fn any_overlap(boxes: &[Bounds], test: &mut dyn FnMut(usize, usize) -> bool) -> bool {
    let mut order: Vec<usize> = (0..boxes.len()).collect();
    order.sort_unstable_by(|i, j| boxes[*i].min[0].total_cmp(&boxes[*j].min[0]));
    order.iter().enumerate().any(|(n, &i)| {
        checkpoint();
        let mut later = order[n + 1..].iter().take_while(|j| boxes[**j].min[0] <= boxes[i].max[0]);
        later.any(|&j| boxes[i].overlaps(&boxes[j]) && test(i.min(j), i.max(j)))
    })
}
