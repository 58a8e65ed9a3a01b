//! Functions of the `earthdistance` extension: great-circle distances on a spherical Earth.
//!
//! A location is a value of the domain `earth`, a point in three dimensions with the origin at the
//! center of the Earth. Angles are in degrees and lengths in meters, except that `<@>` takes two
//! values of type `point` and returns statute miles. Each formula rounds as PostgreSQL's does.

use std::f64::consts::{PI, TAU};

use cairn_sql_types::builtin::{Cube, Float8, Point};
use cairn_sql_types::order::compare_f64;
use cairn_sql_types::{Datum, Result, SqlError, SqlState};

use super::cube::{distance, enlarge, from_sides, read};
use super::extension_functions;
use crate::func::Builtin;
use crate::func::args::{coordinates, float8};

const RADIUS_METERS: f64 = 6_378_168.0;
const RADIUS_MILES: f64 = 3_958.747_716;
const RADIANS_PER_DEGREE: f64 = PI / 180.0;

pub(crate) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = extension_functions! { "earthdistance":
    "earth"() -> Float8 |_| Ok(Datum::Float8(RADIUS_METERS));
    "sec_to_gc"(Float8) -> Float8 |a| Ok(Datum::Float8(arc_of_chord(float8(&a[0]))));
    "gc_to_sec"(Float8) -> Float8 |a| Ok(Datum::Float8(chord_of_arc(float8(&a[0]))));
    "ll_to_earth"(Float8 Float8) -> Cube locate, with_domain_at(&[2]);
    "latitude"(Cube) -> Float8 latitude, with_domain_at(&[0]);
    "longitude"(Cube) -> Float8 longitude, with_domain_at(&[0]);
    "earth_distance"(Cube Cube) -> Float8 |a| Ok(Datum::Float8(arc_of_chord(distance(a)))), with_domain_at(&[0, 1]);
    "earth_box"(Cube Float8) -> Cube |a| Ok(enlarge(&a[0], chord_of_arc(float8(&a[1])), 3)), with_domain_at(&[0]);
    "geo_distance"(Point Point) -> Float8 miles_between, operator("<@>");
};

fn arc_of_chord(chord: f64) -> f64 {
    match chord / (2.0 * RADIUS_METERS) {
        sine if sine < 0.0 => 0.0,
        sine if compare_f64(sine, 1.0).is_gt() => PI * RADIUS_METERS,
        sine => 2.0 * RADIUS_METERS * sine.asin(),
    }
}

fn chord_of_arc(arc: f64) -> f64 {
    match arc / RADIUS_METERS {
        angle if angle < 0.0 => 0.0,
        angle if compare_f64(angle, PI).is_gt() => 2.0 * RADIUS_METERS,
        angle => 2.0 * RADIUS_METERS * (angle / 2.0).sin(),
    }
}

/// `ll_to_earth`: converts a latitude and longitude. Only NaN can violate the domain's constraints.
fn locate(a: &[Datum]) -> Result<Datum> {
    let [latitude, longitude] = [&a[0], &a[1]].map(|degrees| float8(degrees) * RADIANS_PER_DEGREE);
    if latitude.is_infinite() || longitude.is_infinite() {
        return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, "input is out of range"));
    }
    if latitude.is_nan() || longitude.is_nan() {
        let message = "value for domain earth violates check constraint \"on_surface\"";
        return Err(SqlError::new(SqlState::CHECK_VIOLATION, message));
    }
    let from_axis = RADIUS_METERS * latitude.cos();
    let point = [from_axis * longitude.cos(), from_axis * longitude.sin(), RADIUS_METERS * latitude.sin()];
    Ok(from_sides(point.map(|x| [x, x])))
}

fn latitude(a: &[Datum]) -> Result<Datum> {
    let sine = read(&a[0]).bounds(2)[0] / RADIUS_METERS;
    Ok(Datum::Float8(sine.clamp(-1.0, 1.0).asin() / RADIANS_PER_DEGREE))
}

fn longitude(a: &[Datum]) -> Result<Datum> {
    let point = read(&a[0]);
    Ok(Datum::Float8(point.bounds(1)[0].atan2(point.bounds(0)[0]) / RADIANS_PER_DEGREE))
}

/// Applies the haversine formula to two points of the form (longitude, latitude).
fn miles_between(a: &[Datum]) -> Result<Datum> {
    let angles = |point: &Datum| [0, 1].map(|i: usize| coordinates(point)[i] / 360.0 * TAU);
    let ([longitude1, latitude1], [longitude2, latitude2]) = (angles(&a[0]), angles(&a[1]));
    let east = (longitude1 - longitude2).abs();
    let east = (if east > PI { TAU - east } else { east } / 2.0).sin();
    let north = ((latitude1 - latitude2).abs() / 2.0).sin();
    let sine = (north * north + latitude1.cos() * latitude2.cos() * east * east).sqrt();
    Ok(Datum::Float8(2.0 * RADIUS_MILES * sine.clamp(0.0, 1.0).asin()))
}
