//! Functions that return a number or a name: accessors, distances, lengths and areas.

use std::f64::consts::TAU;

use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::index::Space;
use cairn_sql_spatial::{Coord, Shape, measure, sphere};
use cairn_sql_types::builtin::{Bool, Float8, Geography, Geometry, Int2, Int4, Spheroid, Text};
use cairn_sql_types::spatial::{decode, encode, invalid, parse_spheroid};
use cairn_sql_types::{Datum, Result};

use super::{float, functions, pair, position, shape};
use crate::func::Builtin;

pub(super) static FUNCTIONS: &[Builtin] = functions! {
    "geometrytype"(Geometry), "geometrytype"(Geography) -> Text |a| Ok(Datum::text(shape(&a[0]).kind().name().to_ascii_uppercase()));
    "st_geometrytype"(Geometry) -> Text |a| Ok(Datum::text(format!("ST_{}", shape(&a[0]).kind().name())));
    "st_srid"(Geometry), "st_srid"(Geography) -> Int4 |a| Ok(Datum::Int4(decode(&a[0]).srid));
    "st_ndims"(Geometry), "st_coorddim"(Geometry) -> Int2 |_| Ok(Datum::Int2(2));
    "st_zmflag"(Geometry) -> Int2 |_| Ok(Datum::Int2(0));
    "st_dimension"(Geometry) -> Int4 |a| count(a, |s| Some(s.dimension()));
    "st_npoints"(Geometry) -> Int4 |a| count(a, |s| Some(s.vertices().len()));
    "st_nrings"(Geometry) -> Int4 |a| count(a, |s| Some(s.paths_of(2).len()));
    "st_numgeometries"(Geometry) -> Int4 |a| count(a, |s| Some(if s.is_empty() { 0 } else { s.members().len() }));
    "st_numpoints"(Geometry) -> Int4 |a| count(a, |s| if let Shape::Line(path) = s { Some(path.len()) } else { None });
    "st_numinteriorrings"(Geometry), "st_numinteriorring"(Geometry)
        -> Int4 |a| count(a, |s| if let Shape::Polygon(rings) = s { Some(rings.len().saturating_sub(1)) } else { None });
    "st_x"(Geometry) -> Float8 |a| float(position(&shape(&a[0]))?.map(|p| p.x));
    "st_y"(Geometry) -> Float8 |a| float(position(&shape(&a[0]))?.map(|p| p.y));
    "st_z"(Geometry), "st_m"(Geometry) -> Float8 |a| position(&shape(&a[0])).map(|_| Datum::Null);
    "st_xmin"(Geometry) -> Float8 |a| float(Bounds::of(&shape(&a[0])).map(|b| b.min[0]));
    "st_ymin"(Geometry) -> Float8 |a| float(Bounds::of(&shape(&a[0])).map(|b| b.min[1]));
    "st_xmax"(Geometry) -> Float8 |a| float(Bounds::of(&shape(&a[0])).map(|b| b.max[0]));
    "st_ymax"(Geometry) -> Float8 |a| float(Bounds::of(&shape(&a[0])).map(|b| b.max[1]));

    "st_area"(Geometry) -> Float8 |a| Ok(Datum::Float8(measure::area(&shape(&a[0]))));
    "st_length"(Geometry), "st_length2d"(Geometry) -> Float8 |a| Ok(Datum::Float8(measure::length(&shape(&a[0]), 1)));
    "st_perimeter"(Geometry) -> Float8 |a| Ok(Datum::Float8(measure::length(&shape(&a[0]), 2)));
    "st_distance"(Geometry Geometry), "geometry_distance_centroid"(Geometry Geometry) "<->"
        -> Float8 |a| pair(a).and_then(|(p, q, _)| float(Space::Plane.distance(&p, &q)));
    "st_azimuth"(Geometry Geometry) -> Float8 |a| azimuth(a, |p, q| libm::atan2(q.x - p.x, q.y - p.y));
    "st_linelocatepoint"(Geometry Geometry) -> Float8 |a| match pair(a)? {
        (Shape::Line(path), point, _) => {
            float(position(&point)?.filter(|_| !path.is_empty()).map(|p| measure::locate_on_line(&path, p)))
        }
        _ => invalid("argument must have type LINESTRING"),
    };

    "st_area"(Geography), "st_area"(Geography Bool) -> Float8 |a| Ok(Datum::Float8(earth(a.get(1))?.area(&shape(&a[0]))));
    "st_length"(Geography), "st_length"(Geography Bool) -> Float8 |a| length_on_earth(a, 1).map(Datum::Float8);
    "st_perimeter"(Geography), "st_perimeter"(Geography Bool) -> Float8 |a| length_on_earth(a, 2).map(Datum::Float8);
    "st_lengthspheroid"(Geometry Spheroid) -> Float8 |a| Ok(Datum::Float8(length_on_earth(a, 1)? + length_on_earth(a, 2)?));
    "st_distance"(Geography Geography), "st_distance"(Geography Geography Bool) -> Float8 rounded_distance;
    "geography_distance_knn"(Geography Geography) "<->" -> Float8 |a| float(Space::Earth.distance(&shape(&a[0]), &shape(&a[1])));
    "st_distancesphere"(Geometry Geometry) -> Float8 |a| {
        rounded_distance(&[encode(decode(&a[0]), Geography)?, encode(decode(&a[1]), Geography)?, Datum::Bool(false)])
    };
    "st_distancespheroid"(Geometry Geometry), "st_distancespheroid"(Geometry Geometry Spheroid)
        -> Float8 |a| float(distance_on_earth(a)?);
    "st_azimuth"(Geography Geography) -> Float8 |a| azimuth(a, |p, q| sphere::Spheroid::WGS84.course(p, q).1);
};

/// Returns the spheroid that an optional argument describes, or that `use_spheroid` selects.
pub(super) fn earth(argument: Option<&Datum>) -> Result<sphere::Spheroid> {
    match argument {
        Some(Datum::Text(description)) => parse_spheroid(description),
        Some(Datum::Bool(false)) => Ok(sphere::Spheroid::SPHERE),
        _ => Ok(sphere::Spheroid::WGS84),
    }
}

fn count(a: &[Datum], of: fn(Shape) -> Option<usize>) -> Result<Datum> {
    Ok(of(shape(&a[0])).map_or(Datum::Null, |n| Datum::Int4(n as i32)))
}

fn azimuth(a: &[Datum], angle: fn(Coord, Coord) -> f64) -> Result<Datum> {
    let (from, to, _) = pair(a)?;
    float(
        position(&from)?
            .zip(position(&to)?)
            .filter(|(p, q)| p != q)
            .map(|(p, q)| angle(p, q).rem_euclid(TAU)),
    )
}

fn length_on_earth(a: &[Datum], dimension: usize) -> Result<f64> {
    Ok(earth(a.get(1))?.length(&shape(&a[0]), dimension))
}

fn distance_on_earth(a: &[Datum]) -> Result<Option<f64>> {
    let (p, q, _) = pair(a)?;
    Ok(earth(a.get(2))?.distance(&p, &q))
}

/// Rounds to 10 nm, as PostGIS does.
fn rounded_distance(a: &[Datum]) -> Result<Datum> {
    float(distance_on_earth(a)?.map(|meters| (meters * 1e8).round() / 1e8))
}
