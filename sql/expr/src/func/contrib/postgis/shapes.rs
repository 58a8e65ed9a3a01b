//! Functions that return a shape: constructors, accessors, editors and overlays.

use std::f64::consts::PI;

use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::buffer::{Style, buffer};
use cairn_sql_spatial::overlay::{Operation, dissolve, overlay};
use cairn_sql_spatial::projection::{WEB_MERCATOR, transform};
use cairn_sql_spatial::sphere::{self, EQUATORIAL_RADIUS_METERS, Spheroid};
use cairn_sql_spatial::{Coord, Feature, Kind, Shape, edit, measure, validity};
use cairn_sql_types::builtin::{Bool, Box2d, Float8, Geography, Geometry, Int4, Text};
use cairn_sql_types::spatial::{decode, encode, encode_box, invalid, parse_box};
use cairn_sql_types::{Datum, Result, SqlError};

use super::{functions, geography, geometry, pair, position, shape, try_change, xy};
use crate::func::Builtin;
use crate::func::args::{boolean, float8, int4, text};

pub(super) static FUNCTIONS: &[Builtin] = functions! {
    "st_makepoint"(Float8 Float8), "st_point"(Float8 Float8), "st_point"(Float8 Float8 Int4)
        -> Geometry |a| geometry(Shape::point(xy(a)), a.get(2).map_or(0, int4));
    "st_makeenvelope"(Float8 Float8 Float8 Float8), "st_makeenvelope"(Float8 Float8 Float8 Float8 Int4)
        -> Geometry |a| rectangle(xy(a), xy(&a[2..]), a.get(4).map_or(0, int4));
    "st_tileenvelope"(Int4 Int4 Int4) -> Geometry tile;
    "st_makebox2d"(Geometry Geometry) -> Box2d |a| {
        let (p, q, _) = pair(a)?;
        encode_box(position(&p)?.zip(position(&q)?).and_then(|(p, q)| Bounds::of_path(&[p, q])), Box2d)
    };
    "st_setsrid"(Geometry Int4) -> Geometry |a| geometry(shape(&a[0]), int4(&a[1]));
    "st_setsrid"(Geography Int4) -> Geography |a| encode(Feature { srid: int4(&a[1]), shape: shape(&a[0]) }, Geography);
    "st_transform"(Geometry Int4) -> Geometry |a| geometry(transform(&decode(&a[0]), int4(&a[1]))?, int4(&a[1]));

    "st_startpoint"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(s.paths().first().map(|path| Shape::point(path[0]))));
    "st_endpoint"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(vertex(&s, -1)));
    "st_pointn"(Geometry Int4) -> Geometry |a| try_change(a, |s, a| Ok(vertex(&s, int4(&a[1]).into())));
    "st_exteriorring"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(ring(&s, 0)));
    "st_interiorringn"(Geometry Int4) -> Geometry |a| try_change(a, |s, a| Ok(ring(&s, int4(&a[1])).filter(|_| int4(&a[1]) > 0)));
    "st_boundary"(Geometry) -> Geometry |a| change(a, |s, _| edit::boundary(&s));
    "st_envelope"(Geometry) -> Geometry |a| change(a, |s, _| Bounds::of(&s).map_or(s, |b| b.shape()));
    "st_expand"(Geometry Float8), "st_expand"(Geometry Float8 Float8)
        -> Geometry |a| change(a, |s, a| Bounds::of(&s).map_or(s, |b| expanded(b, a).polygon()));
    "st_expand"(Box2d Float8), "st_expand"(Box2d Float8 Float8)
        -> Box2d |a| encode_box(Some(expanded(parse_box(text(&a[0]))?, a)), Box2d);
    "st_centroid"(Geometry) -> Geometry |a| change(a, |s, _| Shape::Point(measure::centroid(&s)));
    "st_pointonsurface"(Geometry) -> Geometry |a| change(a, |s, _| Shape::Point(measure::point_on_surface(&s)));
    "st_convexhull"(Geometry) -> Geometry |a| change(a, |s, _| edit::convex_hull(&s));
    "st_closestpoint"(Geometry Geometry) -> Geometry |a| shortest_line(a, |ends| Shape::point(ends[0]));
    "st_shortestline"(Geometry Geometry) -> Geometry |a| shortest_line(a, |ends| Shape::Line(ends.to_vec()));
    "st_lineinterpolatepoint"(Geometry Float8), "st_linesubstring"(Geometry Float8 Float8) -> Geometry |a| try_change(a, part_of_line);

    "st_force2d"(Geometry) -> Geometry |a| Ok(a[0].clone());
    "st_forcepolygoncw"(Geometry), "st_forcerhr"(Geometry) -> Geometry |a| change(a, |s, _| edit::oriented(&s, true));
    "st_forcepolygonccw"(Geometry) -> Geometry |a| change(a, |s, _| edit::oriented(&s, false));
    "st_reverse"(Geometry) -> Geometry |a| change(a, |s, _| s.map_paths(&|path| path.iter().rev().copied().collect()));
    "st_flipcoordinates"(Geometry) -> Geometry |a| change(a, |s, _| s.map(&|p| Coord { x: p.y, y: p.x }));
    "st_translate"(Geometry Float8 Float8) -> Geometry |a| change(a, |s, a| s.map(&|p| p + xy(&a[1..])));
    "st_scale"(Geometry Float8 Float8)
        -> Geometry |a| change(a, |s, a| s.map(&|p| Coord { x: p.x * float8(&a[1]), y: p.y * float8(&a[2]) }));
    "st_snaptogrid"(Geometry Float8), "st_snaptogrid"(Geometry Float8 Float8)
        -> Geometry |a| change(a, |s, a| edit::snap_to_grid(&s, Coord::zero(), xy(&a[1..])));
    "st_snaptogrid"(Geometry Float8 Float8 Float8 Float8)
        -> Geometry |a| change(a, |s, a| edit::snap_to_grid(&s, xy(&a[1..]), xy(&a[3..])));
    "st_simplify"(Geometry Float8), "st_simplify"(Geometry Float8 Bool) -> Geometry |a| try_change(a, |s, a| {
        let result = edit::simplify(&s, float8(&a[1]), a.get(2).is_some_and(boolean));
        Ok((s.is_empty() || !result.is_empty()).then_some(result))
    });
    "st_simplifypreservetopology"(Geometry Float8)
        -> Geometry |a| change(a, |s, a| edit::simplify_preserving_topology(&s, float8(&a[1])));
    "st_makevalid"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(Some(validity::make_valid(&s)?)));

    "st_buffer"(Geometry Float8), "st_buffer"(Geometry Float8 Int4), "st_buffer"(Geometry Float8 Text)
        -> Geometry |a| try_change(a, |s, a| Ok(Some(buffer(&s, float8(&a[1]), style(a)?)?)));
    "st_intersection"(Geometry Geometry) -> Geometry |a| combine(a, Operation::Intersection);
    "st_union"(Geometry Geometry) -> Geometry |a| combine(a, Operation::Union);
    "st_difference"(Geometry Geometry) -> Geometry |a| combine(a, Operation::Difference);
    "st_symdifference"(Geometry Geometry) -> Geometry |a| combine(a, Operation::SymmetricDifference);
    "st_unaryunion"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(Some(dissolve(&s)?)));

    "st_buffer"(Geography Float8), "st_buffer"(Geography Float8 Int4), "st_buffer"(Geography Float8 Text)
        -> Geography |a| geography(sphere::buffer(&shape(&a[0]), float8(&a[1]), style(a)?)?);
    "st_intersection"(Geography Geography) -> Geography |a| geography(sphere::intersection(&shape(&a[0]), &shape(&a[1]))?);
    "st_project"(Geography Float8 Float8) -> Geography |a| {
        let end = |start| Spheroid::WGS84.destination(start, float8(&a[1]), float8(&a[2]));
        geography(Shape::Point(position(&shape(&a[0]))?.map(end)))
    };
    "st_project"(Geometry Float8 Float8) -> Geometry |a| try_change(a, |s, a| {
        Ok(position(&s)?.map(|p| Shape::point(p + Coord::from(libm::sincos(float8(&a[2]))) * float8(&a[1]))))
    });
};

/// Returns a geometry with the SRID of the first argument.
fn change(a: &[Datum], compute: fn(Shape, &[Datum]) -> Shape) -> Result<Datum> {
    let feature = decode(&a[0]);
    geometry(compute(feature.shape, a), feature.srid)
}

fn rectangle(p: Coord, q: Coord, srid: i32) -> Result<Datum> {
    geometry(Bounds { min: [p.x, p.y, 0.0], max: [q.x, q.y, 0.0] }.polygon(), srid)
}

/// Returns a tile of the Web Mercator map by zoom level, column and row.
fn tile(a: &[Datum]) -> Result<Datum> {
    let (zoom, x, y) = (int4(&a[0]), f64::from(int4(&a[1])), f64::from(int4(&a[2])));
    let (tiles, edge) = (2_f64.powi(zoom), PI * EQUATORIAL_RADIUS_METERS);
    if !(0..32).contains(&zoom) || x.min(y) < 0.0 || x.max(y) >= tiles {
        return invalid(&format!("invalid tile {zoom}/{x}/{y}"));
    }
    let corner =
        |x: f64, y: f64| Coord { x: 2.0 * edge / tiles * x - edge, y: edge - 2.0 * edge / tiles * y };
    rectangle(corner(x, y + 1.0), corner(x + 1.0, y), WEB_MERCATOR)
}

/// Returns vertex `n` of a line. The first is 1, and the last is also -1.
fn vertex(shape: &Shape, n: i64) -> Option<Shape> {
    let Shape::Line(path) = shape else { return None };
    path.get(usize::try_from(if n < 0 { n + path.len() as i64 } else { n - 1 }).ok()?)
        .copied()
        .map(Shape::point)
}

fn ring(shape: &Shape, n: i32) -> Option<Shape> {
    let Shape::Polygon(rings) = shape else { return None };
    rings.get(usize::try_from(n).ok()?).cloned().or_else(|| (n == 0).then(Vec::new)).map(Shape::Line)
}

fn expanded(bounds: Bounds, a: &[Datum]) -> Bounds {
    let by = xy(&a[1..]);
    bounds.expanded([by.x, by.y, 0.0])
}

fn shortest_line(a: &[Datum], result: fn([Coord; 2]) -> Shape) -> Result<Datum> {
    let (p, q, srid) = pair(a)?;
    measure::shortest_line(&p, &q).map_or(Ok(Datum::Null), |ends| geometry(result(ends), srid))
}

fn part_of_line(line: Shape, a: &[Datum]) -> Result<Option<Shape>> {
    if line.kind() == Kind::MultiLineString && a.len() == 3 {
        return Err(SqlError::unsupported("ST_LineSubstring of a MultiLineString"));
    }
    let Shape::Line(path) = line else { return invalid("argument must have type LINESTRING") };
    let (start, end) = xy(&a[1..]).x_y();
    if !(0.0..=end).contains(&start) || end > 1.0 {
        return invalid("fractions of a line must be between 0 and 1, in ascending order");
    }
    Ok((!path.is_empty()).then(|| measure::line_between(&path, [start, end])))
}

fn style(a: &[Datum]) -> Result<Style> {
    Ok(match a.get(2) {
        Some(Datum::Int4(count)) => Style::parse(&format!("quad_segs={count}"))?,
        options => Style::parse(options.map_or("", text))?,
    })
}

fn combine(a: &[Datum], operation: Operation) -> Result<Datum> {
    let (p, q, srid) = pair(a)?;
    geometry(overlay(operation, &p, &q)?, srid)
}
