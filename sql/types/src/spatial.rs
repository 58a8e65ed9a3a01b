//! The types of the `postgis` extension.
//!
//! A `geometry` or `geography` is held as its output form: little-endian EWKB in upper-case
//! hexadecimal digits. The helper types `box2d`, `box3d` and `spheroid` are held as text too.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::index::Space;
use cairn_sql_spatial::projection::{WEB_MERCATOR, WGS84};
use cairn_sql_spatial::sphere::{self, Spheroid};
use cairn_sql_spatial::text::number;
use cairn_sql_spatial::{Coord, Error, Feature, Kind, MAX_SRID, Shape, wkb, wkt};

use crate::binary::validate_utf8;
use crate::interrupt::Interruptible;
use crate::jsonb::{Jsonb, JsonbRef, JsonbValue};
use crate::text::invalid_syntax;
use crate::text_type::{BinaryStrings, TextType, compare_bytes, unfolded};
use crate::{Datum, Result, SqlError, SqlState, Type, TypeKind};

pub const EXTENSION: &str = "postgis";

pub(crate) const FUNCTIONS: TextType = TextType {
    input: parse,
    receive: |bytes, kind| encode(wkb::read(bytes)?, kind),
    send: |text, _, out| out.extend(wkb::from_hex(text)),
    binary_strings: BinaryStrings::None,
    compare: compare_bytes,
    fold: unfolded,
};

/// The helper types have no binary form in PostGIS. Here it equals the text.
pub(crate) const HELPER_FUNCTIONS: TextType = TextType {
    input: parse_helper,
    receive: |bytes, kind| parse_helper(validate_utf8(bytes)?, kind),
    send: |text, _, out| out.extend_from_slice(text.as_bytes()),
    binary_strings: BinaryStrings::Whole,
    ..FUNCTIONS
};

const INVALID_GEOJSON: Error = Error::Malformed("invalid GeoJSON representation");

/// The lengths of the values that [`LAST_SHARED`] holds.
const REMEMBERED_DIGITS: Range<usize> = 512..1 << 20;

thread_local! {
    /// The last decoded value that had other references. Typically it is the constant operand of a
    /// predicate, which is then decoded once for all rows.
    static LAST_SHARED: Cell<Option<(Arc<str>, Feature)>> = const { Cell::new(None) };
}

impl From<Error> for SqlError {
    fn from(error: Error) -> SqlError {
        match error {
            Error::Malformed(message) => SqlError::new(SqlState::INVALID_TEXT, message),
            Error::Invalid(message) => SqlError::new(SqlState::INVALID_PARAMETER_VALUE, message),
            Error::Unsupported(feature) => SqlError::unsupported(feature),
        }
    }
}

impl TypeKind {
    /// Returns the space of a `geometry` or `geography`, and `None` for other types.
    pub fn space(self) -> Option<Space> {
        match self {
            TypeKind::Geometry => Some(Space::Plane),
            TypeKind::Geography => Some(Space::Earth),
            _ => None,
        }
    }

    /// Returns whether the type belongs to `postgis`. Clients take such a type as a sign that the
    /// extension is installed, so it exists only then.
    pub fn is_spatial(self) -> bool {
        (TypeKind::Geometry.oid()..=TypeKind::SpheroidArray.oid()).contains(&self.oid())
    }
}

/// Decodes a `geometry` or `geography`. NULL gives an empty point.
pub fn decode(value: &Datum) -> Feature {
    let Datum::Text(hex) = value else { return Feature { srid: 0, shape: Shape::Point(None) } };
    let read = || wkb::read_hex(hex).expect("a geometry is in canonical form");
    if !REMEMBERED_DIGITS.contains(&hex.len()) || Arc::strong_count(hex) == 1 {
        return read();
    }
    let feature =
        LAST_SHARED.take().filter(|(last, _)| Arc::ptr_eq(last, hex)).map_or_else(read, |last| last.1);
    LAST_SHARED.set(Some((hex.clone(), feature.clone())));
    feature
}

/// Checks a shape and its SRID, and returns them as a `geometry` or `geography`.
pub fn encode(feature: Feature, kind: TypeKind) -> Result<Datum> {
    let (srid, mut shape) = (checked_srid(feature.srid, kind)?, feature.shape);
    shape.check()?;
    if kind == TypeKind::Geography {
        shape = shape.map(&sphere::wrap);
        sphere::check_edges(&shape)?;
    }
    Ok(Datum::text(wkb::to_hex(&wkb::write(&shape, srid, false))))
}

/// Parses WKT, hexadecimal WKB, their extended forms, or GeoJSON.
pub fn parse(text: &str, kind: TypeKind) -> Result<Datum> {
    encode(
        if text.starts_with('{') { from_geojson(Jsonb::parse(text)?.root(), 0)? } else { wkt::read(text)? },
        kind,
    )
}

/// Reads a GeoJSON geometry object. It gets the SRID `srid` unless it names one.
pub fn from_geojson(root: JsonbRef<'_>, mut srid: i32) -> Result<Feature> {
    if let Some(name) =
        ["crs", "properties", "name"].into_iter().try_fold(root, field).and_then(JsonbRef::as_str)
    {
        srid = match name.rsplit_once(':') {
            Some((_, "CRS84")) => WGS84,
            Some((authority, code)) if authority.contains("EPSG") => {
                code.parse().map_err(|_| INVALID_GEOJSON)?
            }
            _ => 0,
        };
    }
    Ok(Feature { srid, shape: geojson_object(root, 0)? })
}

fn geojson_object(node: JsonbRef<'_>, depth: usize) -> Result<Shape> {
    let kind = Kind::from_name(field(node, "type").and_then(JsonbRef::as_str).unwrap_or(""))?
        .ok_or(INVALID_GEOJSON)?;
    let key = if kind == Kind::GeometryCollection { "geometries" } else { "coordinates" };
    geojson_body(field(node, key).ok_or(INVALID_GEOJSON)?, kind, depth)
}

fn geojson_body(node: JsonbRef<'_>, kind: Kind, depth: usize) -> Result<Shape> {
    Ok(match (kind, kind.member()) {
        _ if node.as_array().is_some_and(|array| array.is_empty()) => Shape::empty(kind),
        (Kind::Point, _) => Shape::point(position(node)?),
        (Kind::LineString, _) => Shape::Line(list(node, position)?),
        (Kind::Polygon, _) => Shape::Polygon(list(node, |ring| list(ring, position))?),
        (_, Some(member)) => Shape::Collection(kind, list(node, |item| geojson_body(item, member, depth))?),
        (_, None) => {
            Shape::Collection(kind, list(node, |item| geojson_object(item, Shape::member_depth(depth)?))?)
        }
    })
}

fn position(node: JsonbRef<'_>) -> Result<Coord> {
    let numbers = list(node, |item| match item.value() {
        JsonbValue::Number(value) => Ok(value.to_numeric().to_f64()),
        _ => Err(INVALID_GEOJSON.into()),
    })?;
    match numbers[..] {
        [x, y] => Ok(Coord { x, y }),
        [] | [_] => Err(INVALID_GEOJSON.into()),
        _ => Err(Error::third_dimension().into()),
    }
}

fn field<'a>(node: JsonbRef<'a>, name: &str) -> Option<JsonbRef<'a>> {
    node.as_object()?.get(name)
}

fn list<T>(node: JsonbRef<'_>, item: impl Fn(JsonbRef<'_>) -> Result<T>) -> Result<Vec<T>> {
    node.as_array().ok_or(INVALID_GEOJSON)?.iter().interruptible().map(item).collect()
}

fn checked_srid(srid: i32, kind: TypeKind) -> Result<i32> {
    match (kind, srid) {
        (TypeKind::Geography, ..=0 | WGS84) => Ok(WGS84),
        (TypeKind::Geography, WEB_MERCATOR) => {
            invalid("Only lon/lat coordinate systems are supported in geography.")
        }
        (TypeKind::Geography, _) => Err(SqlError::unsupported(format!("geography with SRID {srid}"))),
        (_, ..=MAX_SRID) => Ok(srid.max(0)),
        _ => invalid(&format!("SRID {srid} exceeds the limit of {MAX_SRID}")),
    }
}

/// Fails with 22023.
pub fn invalid<T>(message: &str) -> Result<T> {
    Err(Error::Invalid(message.to_owned()).into())
}

/// Returns the number that stands for a word such as `Point` among the arguments of a type name.
pub fn modifier_argument(word: &str) -> Result<i32> {
    match Kind::from_name(word)? {
        Some(kind) => Ok(kind as i32),
        None if word.eq_ignore_ascii_case("geometry") => Ok(0),
        None => word.parse::<i32>().or_else(|_| invalid(&format!("Invalid geometry type modifier: {word}"))),
    }
}

pub(crate) fn parse_modifier(kind: TypeKind, arguments: &[i32]) -> Result<i32> {
    match *arguments {
        [shape] => parse_modifier(kind, &[shape, 0]),
        [shape @ 0..=7, srid] => Ok(checked_srid(srid, kind)? << 8 | shape << 2),
        _ => invalid("invalid type modifier"),
    }
}

/// Returns the kind of shape and the SRID that a typmod requires. `None` and 0 allow all.
pub fn split_modifier(modifier: i32) -> (Option<Kind>, i32) {
    (Kind::from_code(modifier.max(0) as u32 >> 2 & 63), modifier.max(0) >> 8)
}

pub(crate) fn print_modifier(modifier: i32) -> Option<String> {
    match split_modifier(modifier) {
        (kind, 0) => kind.map(|kind| format!("({})", kind.name())),
        (kind, srid) => Some(format!("({},{srid})", kind.map_or("Geometry", Kind::name))),
    }
}

/// Applies a typmod. It supplies a missing SRID, and turns a single shape into a collection.
pub(crate) fn coerce(value: Datum, ty: Type) -> Result<Datum> {
    let (Feature { srid: own_srid, shape }, (kind, srid)) = (decode(&value), split_modifier(ty.modifier));
    let (kind, srid) = (kind.unwrap_or(shape.kind()), if srid == 0 { own_srid } else { srid });
    if own_srid != srid && own_srid != 0 {
        return invalid(&format!("Geometry SRID ({own_srid}) does not match column SRID ({srid})"));
    }
    let shape = match shape.kind() {
        own if own == kind && own_srid == srid => return Ok(value),
        own if own == kind => shape,
        own if Some(own) == kind.member() => {
            Shape::Collection(kind, shape.parts().into_iter().cloned().collect())
        }
        own => {
            return invalid(&format!(
                "Geometry type ({}) does not match column type ({})",
                own.name(),
                kind.name()
            ));
        }
    };
    encode(Feature { srid, shape }, ty.kind)
}

fn parse_helper(text: &str, kind: TypeKind) -> Result<Datum> {
    if kind != TypeKind::Spheroid {
        return encode_box(Some(parse_box(text)?), kind);
    }
    parse_spheroid(text).map(|_| Datum::text(text.trim().replace('[', "(").replace(']', ")")))
}

/// Returns a `box2d` or `box3d`, or NULL for `None`.
pub fn encode_box(bounds: Option<Bounds>, kind: TypeKind) -> Result<Datum> {
    let Some(bounds) = bounds else { return Ok(Datum::Null) };
    bounds.polygon().check()?;
    let (name, z) = if kind == TypeKind::Box2d { ("BOX", "") } else { ("BOX3D", " 0") };
    let [min, max] =
        bounds.corners().map(|p| format!("{} {}{z}", number(p.x, usize::MAX), number(p.y, usize::MAX)));
    Ok(Datum::text(format!("{name}({min},{max})")))
}

/// Parses a `box2d` or `box3d`.
pub fn parse_box(text: &str) -> Result<Bounds> {
    let corner = |part: &str| -> Result<Coord> {
        let words = part.split_ascii_whitespace().take(4);
        let numbers: Vec<Option<f64>> =
            words.map(|word| word.parse::<f64>().ok().filter(|x| x.is_finite())).collect();
        match numbers[..] {
            [Some(x), Some(y)] | [Some(x), Some(y), Some(0.0)] => Ok(Coord { x, y }),
            [Some(_), Some(_), Some(_)] => Err(Error::third_dimension().into()),
            _ => Err(invalid_syntax("box", text)),
        }
    };
    let inner = arguments(text, "BOX").or_else(|| arguments(text, "BOX3D"));
    let (a, b) = inner.and_then(|inner| inner.split_once(',')).unwrap_or_default();
    Ok(Bounds::of_path(&[corner(a)?, corner(b)?]).expect("there are two corners"))
}

/// Parses `SPHEROID["name",radius,inverse flattening]`.
pub fn parse_spheroid(text: &str) -> Result<Spheroid> {
    let mut numbers =
        arguments(text, "SPHEROID").unwrap_or("").rsplit(',').map(|part| part.trim().parse::<f64>());
    match (numbers.next(), numbers.next()) {
        (Some(Ok(inverse)), Some(Ok(radius))) if inverse > 1.0 && radius > 0.0 && radius.is_finite() => {
            Ok(Spheroid { radius, flattening: 1.0 / inverse })
        }
        _ => Err(invalid_syntax("spheroid", text)),
    }
}

/// Returns the text in the brackets after `name`.
fn arguments<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (word, rest) = text.trim().split_once(['(', '['])?;
    rest.strip_suffix([')', ']']).filter(|_| word.eq_ignore_ascii_case(name))
}
