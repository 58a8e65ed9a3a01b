//! The seven kinds of shapes, and their accessors.

use crate::{Error, Result, checkpoint, invalid};

/// A position. On the Earth, `x` is the longitude and `y` the latitude, in degrees.
pub type Coord = geo::Coord<f64>;

/// Limit on the nesting of collections, which bounds all recursion over shapes.
pub const MAX_DEPTH: usize = 32;
pub const MAX_SRID: i32 = 999_999;

/// The product of three coordinates must not overflow.
const MAX_COORDINATE: f64 = 1e100;

/// The discriminants are the type codes of WKB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Point = 1,
    LineString,
    Polygon,
    MultiPoint,
    MultiLineString,
    MultiPolygon,
    GeometryCollection,
}

/// Each kind can be empty. All algorithms require that [`Shape::check`] succeeds.
#[derive(Clone, Debug, PartialEq)]
pub enum Shape {
    Point(Option<Coord>),
    Line(Vec<Coord>),
    /// The exterior ring, followed by the holes. A ring ends with its first point.
    Polygon(Vec<Vec<Coord>>),
    Collection(Kind, Vec<Shape>),
}

/// A value of type `geometry` or `geography`.
#[derive(Clone, Debug, PartialEq)]
pub struct Feature {
    /// The spatial reference system, or 0 if it is unknown.
    pub srid: i32,
    pub shape: Shape,
}

const KINDS: [(Kind, &str); 7] = [
    (Kind::Point, "Point"),
    (Kind::LineString, "LineString"),
    (Kind::Polygon, "Polygon"),
    (Kind::MultiPoint, "MultiPoint"),
    (Kind::MultiLineString, "MultiLineString"),
    (Kind::MultiPolygon, "MultiPolygon"),
    (Kind::GeometryCollection, "GeometryCollection"),
];

const UNSUPPORTED_KINDS: &str =
    "CIRCULARSTRING COMPOUNDCURVE CURVEPOLYGON MULTICURVE MULTISURFACE POLYHEDRALSURFACE TIN TRIANGLE";

impl Kind {
    pub fn from_code(code: u32) -> Option<Kind> {
        KINDS.get((code as usize).checked_sub(1)?).map(|entry| entry.0)
    }

    /// Finds a kind by name, in any case. Fails for the other kinds of PostGIS.
    pub fn from_name(name: &str) -> Result<Option<Kind>> {
        let find = |name: &str| KINDS.iter().find(|entry| entry.1.eq_ignore_ascii_case(name));
        if let Some((kind, _)) = find(name) {
            return Ok(Some(*kind));
        }
        let name = name.to_ascii_uppercase();
        match name.trim_end_matches(['Z', 'M']) {
            base if UNSUPPORTED_KINDS.split(' ').any(|kind| kind == base) => {
                Err(Error::Unsupported(format!("geometry type {base}")))
            }
            base if base != name && (base == "GEOMETRY" || find(base).is_some()) => {
                Err(Error::third_dimension())
            }
            _ => Ok(None),
        }
    }

    pub fn name(self) -> &'static str {
        KINDS[self as usize - 1].1
    }

    /// Returns the kind that all members of this kind of collection have, if any.
    pub fn member(self) -> Option<Kind> {
        Kind::from_code((self as u32).checked_sub(3).filter(|code| *code <= 3)?)
    }

    /// Returns the most specific kind of collection that can have members of this kind.
    pub fn collection(self) -> Kind {
        Kind::from_code(self as u32 + 3).unwrap_or(Kind::GeometryCollection)
    }
}

impl Shape {
    pub fn point(position: Coord) -> Shape {
        Shape::Point(Some(position))
    }

    pub fn empty(kind: Kind) -> Shape {
        match kind {
            Kind::Point => Shape::Point(None),
            Kind::LineString => Shape::Line(Vec::new()),
            Kind::Polygon => Shape::Polygon(Vec::new()),
            _ => Shape::Collection(kind, Vec::new()),
        }
    }

    /// Returns the most specific collection of `members`.
    pub fn collect(members: Vec<Shape>) -> Shape {
        let common =
            members.first().map(Shape::kind).filter(|kind| members.iter().all(|m| m.kind() == *kind));
        Shape::Collection(common.map_or(Kind::GeometryCollection, Kind::collection), members)
    }

    /// Returns the only part, a collection of several, or an empty shape of this dimension.
    pub(crate) fn from_parts(mut parts: Vec<Shape>, dimension: usize) -> Shape {
        match parts.len() {
            0 => Shape::empty(KINDS[dimension].0),
            1 => parts.remove(0),
            _ => Shape::collect(parts),
        }
    }

    /// Fails unless coordinates are in range, lines have 2 points, rings have 4 and are closed, and
    /// collections have suitable members. Rings may still cross.
    pub fn check(&self) -> Result<()> {
        self.check_at(0)
    }

    fn check_at(&self, depth: usize) -> Result<()> {
        let check_path = |path: &[Coord], min: usize| {
            checkpoint();
            if !path.iter().all(|p| p.x.abs() <= MAX_COORDINATE && p.y.abs() <= MAX_COORDINATE) {
                return invalid("coordinates must be between -1e100 and 1e100");
            }
            if path.len() < min { Err(Error::Malformed("geometry requires more points")) } else { Ok(()) }
        };
        match self {
            Shape::Point(point) => check_path(point.as_slice(), 0),
            Shape::Line(path) => check_path(path, 2 * path.len().min(1)),
            Shape::Polygon(rings) => rings.iter().try_for_each(|ring| {
                check_path(ring, 4)?;
                let is_closed = ring.first() == ring.last();
                if is_closed { Ok(()) } else { Err(Error::Malformed("geometry contains non-closed rings")) }
            }),
            Shape::Collection(kind, members) => members.iter().try_for_each(|member| {
                if kind.member().is_some_and(|kind| kind != member.kind()) {
                    return Err(Error::Malformed("geometry has a member of the wrong type"));
                }
                member.check_at(Shape::member_depth(depth)?)
            }),
        }
    }

    /// Returns the depth of the members of a collection at `depth`. Fails beyond [`MAX_DEPTH`].
    pub fn member_depth(depth: usize) -> Result<usize> {
        if depth < MAX_DEPTH { Ok(depth + 1) } else { invalid("geometry has too many nested collections") }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Shape::Point(_) => Kind::Point,
            Shape::Line(_) => Kind::LineString,
            Shape::Polygon(_) => Kind::Polygon,
            Shape::Collection(kind, _) => *kind,
        }
    }

    /// Returns whether the shape has no points.
    pub fn is_empty(&self) -> bool {
        match self {
            Shape::Point(point) => point.is_none(),
            Shape::Line(path) => path.is_empty(),
            Shape::Polygon(rings) => rings.is_empty(),
            Shape::Collection(_, members) => members.iter().all(Shape::is_empty),
        }
    }

    /// Returns 0 for points, 1 for lines and 2 for polygons, and the maximum for a mixture.
    pub fn dimension(&self) -> usize {
        match self.kind() {
            Kind::GeometryCollection => self.members().iter().map(Shape::dimension).max().unwrap_or(0),
            kind => (kind as usize - 1) % 3,
        }
    }

    /// Returns the members of a collection, or else the shape itself.
    pub fn members(&self) -> &[Shape] {
        match self {
            Shape::Collection(_, members) => members,
            single => std::slice::from_ref(single),
        }
    }

    /// Returns the points, lines and polygons at any depth, except the empty ones.
    pub fn parts(&self) -> Vec<&Shape> {
        match self {
            Shape::Collection(_, members) => members.iter().flat_map(Shape::parts).collect(),
            single if single.is_empty() => Vec::new(),
            single => vec![single],
        }
    }

    /// Returns the vertices of each point, line and ring. No list is empty.
    pub fn paths(&self) -> Vec<&[Coord]> {
        match self {
            Shape::Collection(_, members) => members.iter().flat_map(Shape::paths).collect(),
            single if single.is_empty() => Vec::new(),
            Shape::Point(point) => vec![point.as_slice()],
            Shape::Line(path) => vec![path],
            Shape::Polygon(rings) => rings.iter().map(Vec::as_slice).collect(),
        }
    }

    /// Like [`Shape::paths`], for the parts of one dimension.
    pub fn paths_of(&self, dimension: usize) -> Vec<&[Coord]> {
        self.parts().into_iter().filter(|part| part.dimension() == dimension).flat_map(Shape::paths).collect()
    }

    /// Returns the rings of each polygon that is not empty.
    pub fn polygons(&self) -> Vec<&[Vec<Coord>]> {
        match self {
            Shape::Collection(_, members) => members.iter().flat_map(Shape::polygons).collect(),
            Shape::Polygon(rings) if !rings.is_empty() => vec![rings],
            _ => Vec::new(),
        }
    }

    pub fn vertices(&self) -> Vec<Coord> {
        self.paths().concat()
    }

    /// Replaces each point, line and polygon.
    pub fn map_parts(&self, change: &dyn Fn(&Shape) -> Shape) -> Shape {
        match self {
            Shape::Collection(kind, members) => {
                Shape::Collection(*kind, members.iter().map(|member| member.map_parts(change)).collect())
            }
            single => change(single),
        }
    }

    /// Replaces the vertices of each point, line and ring.
    pub fn map_paths(&self, change: &dyn Fn(&[Coord]) -> Vec<Coord>) -> Shape {
        self.map_parts(&|part| match part {
            Shape::Point(Some(point)) => Shape::Point(change(&[*point]).pop()),
            Shape::Line(path) if !path.is_empty() => Shape::Line(change(path)),
            Shape::Polygon(rings) => Shape::Polygon(rings.iter().map(|ring| change(ring)).collect()),
            empty => empty.clone(),
        })
    }

    /// Moves each vertex.
    pub fn map(&self, change: &dyn Fn(Coord) -> Coord) -> Shape {
        self.map_paths(&|path| path.iter().inspect(|_| checkpoint()).map(|p| change(*p)).collect())
    }

    /// Converts a shape for the library. Adding 0 gives equal coordinates one representation.
    pub(crate) fn to_geo(&self) -> geo::Geometry {
        let line = |path: &[Coord]| geo::LineString(path.iter().map(|p| *p + Coord::zero()).collect());
        let polygon = |rings: &[Vec<Coord>]| {
            geo::Polygon::new(line(&rings[0]), rings[1..].iter().map(|ring| line(ring)).collect())
        };
        let mut all: Vec<geo::Geometry> = vec![
            geo::MultiPolygon(self.polygons().into_iter().map(polygon).collect()).into(),
            geo::MultiLineString(self.paths_of(1).into_iter().map(line).collect()).into(),
            geo::MultiPoint(self.paths_of(0).into_iter().flat_map(|path| line(path).into_points()).collect())
                .into(),
        ];
        all.retain(|geometry| !geo::HasDimensions::is_empty(geometry));
        if all.len() == 1 {
            all.remove(0)
        } else {
            geo::Geometry::GeometryCollection(geo::GeometryCollection(all))
        }
    }
}
