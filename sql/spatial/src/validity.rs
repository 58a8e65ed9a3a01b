//! Simplicity and validity, as sections 6.1.7 to 6.1.14 of OGC 06-103r4 define them.

use std::collections::{BTreeMap, BTreeSet};

use geo::coordinate_position::CoordPos;

use crate::bounds::Bounds;
use crate::relate::{common_point, locate, matches, matrix};
use crate::segment::{Contact, Segment, any_contact, any_overlap, node, segments, without_repeats};
use crate::{Coord, Kind, Result, Shape, overlay};

/// Returns whether no points repeat, and lines meet only at the ends of those that are not closed.
pub fn is_simple(shape: &Shape) -> bool {
    let paths = shape.paths();
    match shape.dimension() {
        _ if shape.kind() == Kind::GeometryCollection => shape.members().iter().all(is_simple),
        0 => paths.iter().map(|path| node(path[0])).collect::<BTreeSet<_>>().len() == paths.len(),
        1 => are_simple(&paths),
        _ => paths.chunks(1).all(are_simple),
    }
}

pub fn is_valid(shape: &Shape) -> bool {
    match shape {
        Shape::Point(_) => true,
        Shape::Line(path) => without_repeats(path).len() != 1,
        Shape::Polygon(rings) => {
            let areas: Vec<Shape> = rings.iter().map(|ring| Shape::Polygon(vec![ring.clone()])).collect();
            let Some((shell, holes)) = areas.split_first() else { return true };
            rings.iter().all(|ring| without_repeats(ring).len() >= 4)
                && is_simple(shape)
                && (holes.is_empty() || has_connected_interior(&shape.paths()))
                && rings[1..].iter().all(|hole| is_inside(hole, shell))
                && are_separate(&holes.iter().collect::<Vec<_>>())
        }
        Shape::Collection(kind, members) => {
            members.iter().all(is_valid) && (*kind != Kind::MultiPolygon || are_separate(&shape.parts()))
        }
    }
}

/// Returns a valid shape. Of invalid polygons, it keeps what an odd number of rings enclose.
pub fn make_valid(shape: &Shape) -> Result<Shape> {
    Ok(match shape {
        _ if is_valid(shape) => shape.clone(),
        Shape::Line(path) => Shape::point(path[0]),
        Shape::Collection(kind, members) if *kind != Kind::MultiPolygon => {
            let members = members.iter().map(make_valid).collect::<Result<_>>()?;
            if kind.member().is_some() { Shape::collect(members) } else { Shape::Collection(*kind, members) }
        }
        _ => overlay::even_odd(shape)?,
    })
}

fn are_simple(paths: &[&[Coord]]) -> bool {
    let (owners, edges) = numbered_edges(paths);
    let is_closed = |edge: usize| paths[owners[edge]].first() == paths[owners[edge]].last();
    let is_end = |edge: usize, point: Coord| {
        let is_other = |neighbor: usize| owners.get(neighbor) != Some(&owners[edge]);
        point == edges[edge][0] && is_other(edge.wrapping_sub(1))
            || point == edges[edge][1] && is_other(edge + 1)
    };
    !any_contact(&edges, &mut |i, j, contact| match contact {
        Contact::Touch(point) if owners[i] == owners[j] => {
            j != i + 1 && !(is_end(i, point) && is_end(j, point))
        }
        Contact::Touch(point) => [i, j].into_iter().any(|edge| !is_end(edge, point) || is_closed(edge)),
        _ => true,
    })
}

/// Returns whether simple rings only touch, and no chain of them that touch forms a cycle.
fn has_connected_interior(rings: &[&[Coord]]) -> bool {
    let (owners, edges) = numbered_edges(rings);
    let mut rings_at: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
    let rings_cross = any_contact(&edges, &mut |i, j, contact| {
        let Contact::Touch(point) = contact else { return true };
        if owners[i] != owners[j] {
            rings_at.entry(node(point)).or_default().extend([owners[i], owners[j]]);
        }
        false
    });
    let mut chains: Vec<usize> = (0..rings.len()).collect();
    !rings_cross
        && rings_at.values().enumerate().all(|(n, touching)| {
            crate::checkpoint();
            let joined: BTreeSet<usize> = touching.iter().map(|ring| chains[*ring]).collect();
            chains
                .iter_mut()
                .filter(|chain| joined.contains(chain))
                .for_each(|chain| *chain = rings.len() + n);
            joined.len() == touching.len()
        })
}

/// Returns whether polygons, of which none is empty, share at most single points.
fn are_separate(polygons: &[&Shape]) -> bool {
    let boxes: Vec<Bounds> = polygons.iter().copied().filter_map(Bounds::of).collect();
    !any_overlap(&boxes, &mut |i, j| {
        let (a, b) = (polygons[i], polygons[j]);
        common_point(a, b).is_some()
            && matrix(a, b).and_then(|matrix| matches(&matrix, "F***0****")) != Ok(true)
    })
}

/// Returns whether a hole is inside a shell that it touches in at most one point.
fn is_inside(hole: &[Coord], shell: &Shape) -> bool {
    hole.iter().map(|point| locate(shell, *point)).find(|position| *position != CoordPos::OnBoundary)
        == Some(CoordPos::Inside)
}

/// Returns the position of the path of each segment that has a length, and those segments.
fn numbered_edges(paths: &[&[Coord]]) -> (Vec<usize>, Vec<Segment>) {
    let edges = paths.iter().enumerate().flat_map(|(n, path)| segments(path).map(move |edge| (n, edge)));
    edges.filter(|(_, [a, b])| a != b).unzip()
}
