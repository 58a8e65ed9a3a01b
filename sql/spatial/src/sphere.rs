//! Shapes on the Earth. An edge is the shorter arc of a great circle, and the interior of a ring is
//! the smaller of the two regions that it separates, or the one on its left if they are equal.
//!
//! Topology and nearest points are computed on the unit sphere. Lengths and areas are then measured
//! on a spheroid (Karney, "Algorithms for geodesics", 2013). Indexes store the results of
//! [`bounds`], so it uses `libm`, which rounds alike on all platforms.

use std::array::from_fn;
use std::f64::consts::PI;

use geographiclib_rs::{DirectGeodesic, Geodesic, InverseGeodesic, PolygonArea, Winding};

use crate::bounds::Bounds;
use crate::buffer::Style;
use crate::overlay::{Operation, overlay};
use crate::segment::segments;
use crate::{Coord, Error, Result, Shape, checkpoint, invalid};

pub const EQUATORIAL_RADIUS_METERS: f64 = 6_378_137.0;
const FLATTENING: f64 = 1.0 / 298.257_223_563;
pub(crate) const MEAN_RADIUS_METERS: f64 = 6_371_008.771_415_059;

/// The least and the greatest length of an arc of one radian on the spheroid, rounded outward.
pub(crate) const METERS_PER_RADIAN: [f64; 2] = [6_335_000.0, 6_400_000.0];

/// Shapes that are nearer than this angle, about 0.06 µm, intersect.
const TOLERANCE: f64 = 1e-14;

/// Exceeds the rounding error of an area on the unit sphere, so that a hemisphere has one interior.
const LEFT_BIAS: f64 = 1e-7;

/// A point in space. The third axis points north.
type Vector = [f64; 3];

/// An ellipsoid of revolution. Lengths are in the unit of `radius`.
#[derive(Clone, Copy, PartialEq)]
pub struct Spheroid {
    /// At the equator.
    pub radius: f64,
    pub flattening: f64,
}

impl Spheroid {
    pub const WGS84: Spheroid = Spheroid { radius: EQUATORIAL_RADIUS_METERS, flattening: FLATTENING };
    pub const SPHERE: Spheroid = Spheroid { radius: MEAN_RADIUS_METERS, flattening: 0.0 };

    /// Returns the least distance between two shapes, unless one is empty.
    pub fn distance(self, a: &Shape, b: &Shape) -> Option<f64> {
        shortest_line(a, b).map(|line| self.edge_length(line))
    }

    /// Returns whether [`Spheroid::distance`] is at most `meters`, for one of the two constants.
    pub fn is_within(self, a: &Shape, b: &Shape, meters: f64) -> bool {
        shortest_line(a, b).is_some_and(|line| {
            // The angle decides most cases at a tenth of the cost.
            let angle = angle(line.map(to_vector));
            (angle + TOLERANCE) * METERS_PER_RADIAN[1] <= meters
                || (angle - TOLERANCE) * METERS_PER_RADIAN[0] <= meters && self.edge_length(line) <= meters
        })
    }

    /// Like [`crate::measure::length`].
    pub fn length(self, shape: &Shape, dimension: usize) -> f64 {
        shape
            .paths_of(dimension)
            .into_iter()
            .flat_map(segments)
            .fold(0.0, |sum, edge| sum + self.edge_length(edge))
    }

    pub fn area(self, shape: &Shape) -> f64 {
        let geodesic = self.geodesic();
        crate::measure::sum_of_rings(shape, &|ring| {
            let mut area = PolygonArea::new(&geodesic, Winding::CounterClockwise);
            for point in &ring[..ring.len() - 1] {
                checkpoint();
                area.add_point(point.y, point.x);
            }
            area.compute(true).1
        })
    }

    /// Returns the distance from `a` to `b`, and the direction in radians clockwise from north.
    pub fn course(self, a: Coord, b: Coord) -> (f64, f64) {
        let (distance, azimuth, _, _): (f64, f64, f64, f64) = self.geodesic().inverse(a.y, a.x, b.y, b.x);
        (distance, azimuth.to_radians())
    }

    /// Returns the end of a [course](Spheroid::course).
    pub fn destination(self, start: Coord, distance: f64, azimuth: f64) -> Coord {
        let (y, x) = self.geodesic().direct(start.y, start.x, azimuth.to_degrees(), distance);
        Coord { x, y }
    }

    fn edge_length(self, [a, b]: [Coord; 2]) -> f64 {
        checkpoint();
        match self.flattening {
            0.0 => self.radius * angle([a, b].map(to_vector)),
            _ => self.geodesic().inverse(a.y, a.x, b.y, b.x),
        }
    }

    fn geodesic(self) -> Geodesic {
        if self == Spheroid::WGS84 { Geodesic::wgs84() } else { Geodesic::new(self.radius, self.flattening) }
    }
}

/// Brings each coordinate into its range. As in PostGIS, a latitude beyond a pole is reflected
/// without a change of longitude.
pub fn wrap(point: Coord) -> Coord {
    let y = wrap_longitude(point.y);
    Coord { x: wrap_longitude(point.x), y: if y.abs() > 90.0 { 180_f64.copysign(y) - y } else { y } }
}

pub(crate) fn wrap_longitude(degrees: f64) -> f64 {
    match degrees % 360.0 {
        _ if degrees.abs() <= 180.0 => degrees,
        rest if rest > 180.0 => rest - 360.0,
        rest if rest <= -180.0 => rest + 360.0,
        rest => rest + 0.0,
    }
}

/// Fails if an edge joins opposite points, between which no arc is the shortest. A line of two
/// points is exempt, since its length is still defined.
pub fn check_edges(shape: &Shape) -> Result<()> {
    let is_antipodal =
        |[a, b]: [Coord; 2]| (a.y + b.y).abs() < 1e-9 && norm(add(to_vector(a), to_vector(b))) <= TOLERANCE;
    if shape.paths().into_iter().filter(|path| path.len() > 2).flat_map(segments).any(is_antipodal) {
        return invalid("an edge of a geography must be shorter than 180 degrees");
    }
    Ok(())
}

/// Returns the box in space around a shape, unless that is empty.
pub fn bounds(shape: &Shape) -> Option<Bounds> {
    if let Shape::Point(point) = shape {
        return point.map(|point| Bounds::at(to_vector(point)));
    }
    let figure = Figure::new(shape);
    // A coordinate is extreme at the point that is nearest to an end of its axis.
    let extreme = |n: usize| {
        let end: Vector = from_fn(|i| if i == n / 2 { [1.0, -1.0][n % 2] } else { 0.0 });
        let points = figure.arcs.iter().flat_map(|arc| [arc[0], arc[1], nearest(*arc, end)]);
        points.chain(figure.encloses(end).then_some(end)).map(Bounds::at).reduce(Bounds::union)
    };
    (0..6).filter_map(extreme).reduce(Bounds::union)
}

pub fn intersects(a: &Shape, b: &Shape) -> bool {
    shortest_line(a, b).is_some_and(|line| angle(line.map(to_vector)) <= TOLERANCE)
}

/// Returns whether no point of `b` is outside `a`, and neither is empty.
pub fn covers(a: &Shape, b: &Shape) -> bool {
    let (a, b) = (Figure::new(a), Figure::new(b));
    // The boundary of `b` is in `a`, no part of that of `a` is in the interior of `b`, and `b` does
    // not fill a hole or a closed line.
    let is_outside = |p: Vector| !a.touches(p) && !a.encloses(p);
    let beside = |[p, q]: [Vector; 2]| {
        let (middle, step) = (unit(add(p, q)), scale(unit(normal([p, q])), 100.0 * TOLERANCE));
        [add(middle, step), sub(middle, step)]
    };
    let pieces = b.split_by(&a);
    !pieces.is_empty()
        && !pieces.iter().any(|[p, q]| is_outside(*p) || is_outside(unit(add(*p, *q))))
        && (b.polygons.is_empty()
            || !pieces
                .into_iter()
                .chain(a.split_by(&b))
                .flat_map(beside)
                .any(|p| b.encloses(p) && is_outside(p)))
}

/// Computes an intersection in the gnomonic projection, in which great circles are straight.
pub fn intersection(a: &Shape, b: &Shape) -> Result<Shape> {
    if !intersects(a, b) {
        return Ok(Shape::from_parts(Vec::new(), a.dimension().min(b.dimension())));
    }
    let up = center(&[a.vertices(), b.vertices()].concat())?;
    let east = to_vector(Coord { x: to_coord(up).x + 90.0, y: 0.0 });
    let north = cross(up, east);
    let project = |p: Vector| Coord { x: dot(p, east), y: dot(p, north) } / dot(p, up);
    let [a, b] = [a, b].map(|shape| shape.map(&|p| project(to_vector(p))));
    let result = overlay(Operation::Intersection, &a, &b)?;
    Ok(result.map(&|p| to_coord(add(up, add(scale(east, p.x), scale(north, p.y))))))
}

/// Computes a buffer in the azimuthal equidistant projection around the shape's center.
pub fn buffer(shape: &Shape, meters: f64, style: Style) -> Result<Shape> {
    let center = to_coord(center(&shape.vertices())?);
    let flat = shape.map(&|p| {
        let (distance, azimuth) = Spheroid::WGS84.course(center, p);
        Coord::from(libm::sincos(azimuth)) * distance
    });
    let result = crate::buffer::buffer(&flat, meters, style)?;
    if result.vertices().iter().any(|p| libm::hypot(p.x, p.y) > MEAN_RADIUS_METERS * PI / 2.0) {
        return invalid("the buffer of a geography must fit in a hemisphere");
    }
    Ok(result.map(&|p| Spheroid::WGS84.destination(center, libm::hypot(p.x, p.y), libm::atan2(p.x, p.y))))
}

/// Returns the mean of points. Fails if one is more than about 87 degrees from it.
fn center(points: &[Coord]) -> Result<Vector> {
    let center = unit(points.iter().map(|p| to_vector(*p)).fold([0.0; 3], add));
    match points.iter().all(|p| dot(to_vector(*p), center) > 0.05) {
        true => Ok(center),
        false => Err(Error::Unsupported("an overlay of geographies that span a hemisphere".into())),
    }
}

/// Returns the points of `a` and `b` that are nearest to each other on the sphere.
pub fn shortest_line(a: &Shape, b: &Shape) -> Option<[Coord; 2]> {
    if let (Shape::Point(a), Shape::Point(b)) = (a, b) {
        return Some([(*a)?, (*b)?]);
    }
    let (first, second) = (Figure::new(a), Figure::new(b));
    for (shape, other) in [(a, &second), (b, &first)] {
        if let Some(path) = shape.paths().iter().find(|path| other.encloses(to_vector(path[0]))) {
            return Some([path[0]; 2]);
        }
    }
    let (mut best, mut least) = (None, f64::INFINITY);
    for &s in &first.arcs {
        checkpoint();
        // No point of an arc is farther from its start than its end is.
        for &t in &second.arcs {
            if chord([s[0], t[0]]) - chord(s) - chord(t) > least {
                continue;
            }
            let ends = [s.map(|p| [p, nearest(t, p)]), t.map(|p| [nearest(s, p), p])];
            for line in ends.into_iter().flatten().chain(crossing(s, t).map(|p| [p; 2])) {
                if chord(line) <= TOLERANCE {
                    return Some([to_coord(line[0]); 2]);
                } else if chord(line) < least {
                    (best, least) = (Some(line), chord(line));
                }
            }
        }
    }
    best.map(|line| line.map(to_coord))
}

/// A shape on the unit sphere.
struct Figure {
    /// All edges. A point is an arc without length.
    arcs: Vec<[Vector; 2]>,
    /// The positions in `arcs` of the rings of each polygon.
    polygons: Vec<Vec<std::ops::Range<usize>>>,
}

impl Figure {
    fn new(shape: &Shape) -> Figure {
        let (mut arcs, mut polygons) = (Vec::new(), Vec::new());
        for part in shape.parts() {
            let add_path = |path: &[Coord]| {
                checkpoint();
                let start = arcs.len();
                arcs.extend(segments(&path.iter().map(|p| to_vector(*p)).collect::<Vec<_>>()));
                start..arcs.len()
            };
            let rings = part.paths().into_iter().map(add_path).collect();
            polygons.extend((part.dimension() == 2).then_some(rings));
        }
        Figure { arcs, polygons }
    }

    /// Returns whether a point is in a polygon. On a ring, the result is arbitrary.
    fn encloses(&self, p: Vector) -> bool {
        checkpoint();
        // Half the area of the triangle between an edge and the antipode of `p` (Van Oosterom and
        // Strackee, 1983). The triangles of a ring add up to the region that does not contain `p`.
        let half_area = |arc: &[Vector; 2]| {
            let [u, v] = arc.map(|end| sub(end, p));
            libm::atan2(dot(p, cross(u, v)), dot(u, v))
        };
        let is_in = |ring: &std::ops::Range<usize>| {
            (self.arcs[ring.clone()].iter().map(half_area).sum::<f64>() + LEFT_BIAS).abs() > PI
        };
        self.polygons.iter().any(|rings| is_in(&rings[0]) && !rings[1..].iter().any(is_in))
    }

    fn touches(&self, p: Vector) -> bool {
        checkpoint();
        self.arcs.iter().any(|arc| is_on(*arc, p))
    }

    /// Returns the arcs, split where they meet those of `other`.
    fn split_by(&self, other: &Figure) -> Vec<[Vector; 2]> {
        let mut pieces = Vec::new();
        for &arc in &self.arcs {
            checkpoint();
            let ends = other.arcs.iter().flatten().copied().filter(|end| is_on(arc, *end));
            let mut cuts: Vec<_> =
                ends.chain(other.arcs.iter().filter_map(|t| crossing(arc, *t))).chain(arc).collect();
            cuts.sort_unstable_by(|p, q| chord([arc[0], *p]).total_cmp(&chord([arc[0], *q])));
            pieces.extend(segments(&cuts));
        }
        pieces
    }
}

/// Returns the point of an arc that is nearest to `p`.
fn nearest(arc @ [a, b]: [Vector; 2], p: Vector) -> Vector {
    let pole = unit(normal(arc));
    let foot = sub(p, scale(pole, dot(p, pole)));
    // All of the arc is equally far from its pole.
    if dot(foot, foot) > 1e-16 && dot(cross(pole, a), foot) > 0.0 && dot(cross(b, pole), foot) > 0.0 {
        return unit(foot);
    }
    if chord([a, p]) <= chord([b, p]) { a } else { b }
}

fn is_on(arc: [Vector; 2], p: Vector) -> bool {
    chord([p, nearest(arc, p)]) <= TOLERANCE
}

/// Returns the point at which `t` passes from one side of `s` to the other.
fn crossing(s: [Vector; 2], t: [Vector; 2]) -> Option<Vector> {
    let [from, to] = t.map(|end| dot(normal(s), end));
    (from * to < 0.0)
        .then(|| unit(add(scale(t[0], to.abs()), scale(t[1], from.abs()))))
        .filter(|p| is_on(s, *p))
}

/// Returns twice the cross product of the ends, in a form that is accurate for short arcs.
fn normal([a, b]: [Vector; 2]) -> Vector {
    cross(add(a, b), sub(b, a))
}

fn angle(arc: [Vector; 2]) -> f64 {
    libm::atan2(norm(normal(arc)) / 2.0, dot(arc[0], arc[1]))
}

fn chord([a, b]: [Vector; 2]) -> f64 {
    norm(sub(a, b))
}

fn to_vector(point: Coord) -> Vector {
    let ((sin_x, cos_x), (sin_y, cos_y)) =
        (libm::sincos(point.x.to_radians()), libm::sincos(point.y.to_radians()));
    [cos_y * cos_x, cos_y * sin_x, sin_y]
}

fn to_coord([x, y, z]: Vector) -> Coord {
    Coord { x: libm::atan2(y, x).to_degrees(), y: libm::atan2(z, libm::hypot(x, y)).to_degrees() }
}

fn add(a: Vector, b: Vector) -> Vector {
    [a[0] + b[0], a[1] + b[1], a[2] + b[2]]
}

fn sub(a: Vector, b: Vector) -> Vector {
    add(a, scale(b, -1.0))
}

fn scale([x, y, z]: Vector, factor: f64) -> Vector {
    [x * factor, y * factor, z * factor]
}

fn dot(a: Vector, b: Vector) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}

fn cross(a: Vector, b: Vector) -> Vector {
    [a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]]
}

fn norm(a: Vector) -> f64 {
    dot(a, a).sqrt()
}

/// Scales a vector to length 1, unless it is zero.
fn unit(a: Vector) -> Vector {
    if norm(a) > 0.0 { scale(a, norm(a).recip()) } else { a }
}
