//! Conversions between longitude and latitude, Web Mercator and geohashes.

use crate::bounds::Bounds;
use crate::sphere::{EQUATORIAL_RADIUS_METERS, wrap_longitude};
use crate::{Coord, Error, Feature, Result, Shape, invalid};

/// The SRID of longitude and latitude on the WGS 84 spheroid.
pub const WGS84: i32 = 4326;
pub const WEB_MERCATOR: i32 = 3857;

/// The length of the geohash of a point, by default.
const POINT_GEOHASH_LEN: usize = 20;

/// Converts a shape to the reference system `to`.
pub fn transform(feature: &Feature, to: i32) -> Result<Shape> {
    let (shape, radius) = (&feature.shape, EQUATORIAL_RADIUS_METERS);
    match (feature.srid, to) {
        (0, _) | (_, ..=0) => invalid("cannot transform from or to an unknown (0) SRID"),
        (from, to) if from == to => Ok(shape.clone()),
        (WGS84, WEB_MERCATOR) if shape.vertices().iter().any(|p| p.y.abs() > 90.0) => {
            invalid("latitude must be between -90 and 90")
        }
        (WGS84, WEB_MERCATOR) => Ok(shape.map(&|p| {
            Coord { x: wrap_longitude(p.x).to_radians(), y: libm::asinh(libm::tan(p.y.to_radians())) }
                * radius
        })),
        (WEB_MERCATOR, WGS84) => Ok(shape.map(&|p| {
            let (x, y) = ((p.x * radius.recip()).to_degrees(), libm::atan(libm::sinh(p.y * radius.recip())));
            // Rounding must not move the edge of the map to the other side.
            Coord { x: if x.abs() < 180.0 + 1e-10 { x } else { wrap_longitude(x) }, y: y.to_degrees() }
        })),
        (from, to) => Err(Error::Unsupported(format!("a transformation from SRID {from} to SRID {to}"))),
    }
}

/// Returns the geohash of the center of a box. If `len` is 0, it names the smallest cell that
/// contains the whole box.
pub fn geohash(bounds: Bounds, len: usize) -> Result<String> {
    let mut cell = Bounds { min: [-180.0, -90.0, 0.0], max: [180.0, 90.0, 0.0] };
    if !cell.contains(&bounds) {
        return invalid("a geohash requires coordinates in degrees");
    }
    let character = |n: usize| {
        crate::checkpoint();
        let mut digit = 0;
        for axis in (n..n + 5).map(|bit| bit % 2) {
            let middle = (cell.min[axis] + cell.max[axis]) / 2.0;
            let is_upper = (bounds.min[axis] + bounds.max[axis]) / 2.0 >= middle;
            (if is_upper { &mut cell.min } else { &mut cell.max })[axis] = middle;
            digit = 2 * digit + usize::from(is_upper);
        }
        (len > 0 || cell.contains(&bounds)).then(|| char::from(b"0123456789bcdefghjkmnpqrstuvwxyz"[digit]))
    };
    Ok((0..if len == 0 { POINT_GEOHASH_LEN } else { len }).map_while(character).collect())
}
