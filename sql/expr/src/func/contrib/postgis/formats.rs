//! Conversions to and from WKT, WKB, GeoJSON and other types, and facts about the extension.

use cairn_sql_parser::ast::CastContext;
use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::projection::{WGS84, geohash};
use cairn_sql_spatial::text::{Format, write};
use cairn_sql_spatial::{Coord, Feature, Kind, Shape, wkb, wkt};
use cairn_sql_types::builtin::{
    Box2d, Box3d, Bytea, Geography, Geometry, Int4, Json, Jsonb, Point, Record, Text,
};
use cairn_sql_types::spatial::{
    decode, encode, encode_box, from_geojson, invalid, parse, parse_box, split_modifier,
};
use cairn_sql_types::{Datum, Result, Type, interrupt, jsonb};

use super::{functions, geometry, position, shape};
use crate::EvalContext;
use crate::func::args::{bytea, coordinates, int4, text};
use crate::func::{Body, Builtin};

/// The options of `ST_AsGeoJSON`.
const BOUNDING_BOX: i32 = 1;
const SHORT_CRS: i32 = 2;
const LONG_CRS: i32 = 4;
const CRS_UNLESS_WGS84: i32 = 8;

pub(super) static FUNCTIONS: &[Builtin] = functions! {
    "postgis_version"() -> Text |_| Ok(Datum::text("3.6 USE_GEOS=1 USE_PROJ=1 USE_STATS=1"));
    "postgis_lib_version"() -> Text |_| Ok(Datum::text("3.6.3"));
    "postgis_full_version"() -> Text |_| Ok(Datum::text("POSTGIS=\"3.6.3 Cairn\" [EXTENSION] PGSQL=\"180\""));
    "postgis_typmod_dims"(Int4) -> Int4 |a| Ok(if int4(&a[0]) < 0 { Datum::Null } else { Datum::Int4(2) });
    "postgis_typmod_srid"(Int4) -> Int4 |a| Ok(Datum::Int4(split_modifier(int4(&a[0])).1));
    "postgis_typmod_type"(Int4) -> Text |a| Ok(Datum::text(split_modifier(int4(&a[0])).0.map_or("Geometry", Kind::name)));

    "st_geomfromtext"(Text), "st_geomfromtext"(Text Int4), "st_geometryfromtext"(Text),
    "st_geometryfromtext"(Text Int4), "st_geomfromewkt"(Text), "geomfromewkt"(Text), "st_geomfromwkb"(Bytea),
    "st_geomfromwkb"(Bytea Int4), "st_geomfromewkb"(Bytea) -> Geometry |a| read(a, None);
    "st_pointfromtext"(Text), "st_pointfromtext"(Text Int4) -> Geometry |a| read(a, Some(Kind::Point));
    "st_linefromtext"(Text), "st_linefromtext"(Text Int4) -> Geometry |a| read(a, Some(Kind::LineString));
    "st_polygonfromtext"(Text), "st_polygonfromtext"(Text Int4) -> Geometry |a| read(a, Some(Kind::Polygon));
    "st_geogfromtext"(Text), "st_geographyfromtext"(Text) -> Geography |a| parse(text(&a[0]), Geography);
    "st_geogfromwkb"(Bytea) -> Geography |a| encode(wkb::read(bytea(&a[0]))?, Geography);
    "st_geomfromgeojson"(Text), "st_geomfromgeojson"(Json), "st_geomfromgeojson"(Jsonb) -> Geometry read_geojson;

    "st_astext"(Geometry), "st_astext"(Geometry Int4), "st_astext"(Geography), "st_astext"(Geography Int4)
        -> Text |a| Ok(Datum::text(write(&shape(&a[0]), Format::Wkt, decimals(a.get(1), 15))));
    "st_asewkt"(Geometry), "st_asewkt"(Geometry Int4), "st_asewkt"(Geography), "st_asewkt"(Geography Int4) -> Text as_ewkt;
    "st_asbinary"(Geometry), "st_asbinary"(Geometry Text), "st_asbinary"(Geography), "st_asbinary"(Geography Text)
        -> Bytea |a| Ok(Datum::Bytea(as_wkb(a, false).into()));
    "st_asewkb"(Geometry), "st_asewkb"(Geometry Text) -> Bytea |a| Ok(Datum::Bytea(as_wkb(a, true).into()));
    "st_ashexewkb"(Geometry), "st_ashexewkb"(Geometry Text) -> Text |a| Ok(Datum::text(wkb::to_hex(&as_wkb(a, true))));
    "st_asgeojson"(Geometry), "st_asgeojson"(Geometry Int4), "st_asgeojson"(Geometry Int4 Int4),
    "st_asgeojson"(Geography), "st_asgeojson"(Geography Int4), "st_asgeojson"(Geography Int4 Int4) -> Text as_geojson;
    "st_asgeojson"(Text) -> Text |a| as_geojson(&[parse(text(&a[0]), Geometry)?]);
    "st_geohash"(Geometry), "st_geohash"(Geometry Int4), "st_geohash"(Geography), "st_geohash"(Geography Int4) -> Text as_geohash;
};

pub(super) static FEATURES: &[Builtin] = &[
    Builtin::new("st_asgeojson", &[Record], Text, Body::Typed(as_feature)).of_extension("postgis").stable(),
    Builtin::new("st_asgeojson", &[Record, Text], Text, Body::Typed(as_feature))
        .of_extension("postgis")
        .stable(),
    Builtin::new("st_asgeojson", &[Record, Text, Int4], Text, Body::Typed(as_feature))
        .of_extension("postgis")
        .stable(),
];

macro_rules! casts {
    ($($context:ident $($from:ident)+ => $to:ident $body:expr;)*) => {
        &[$($((
            CastContext::$context,
            Builtin::new(concat!(stringify!($from), "_to_", stringify!($to)), &[$from], $to, Body::Plain($body)),
        ),)+)*]
    };
}

pub(crate) static CASTS: &[(CastContext, Builtin)] = casts! {
    Implicit Geometry => Geography |a| encode(decode(&a[0]), Geography);
    Explicit Geography => Geometry |a| Ok(a[0].clone());
    Implicit Text => Geometry |a| parse(text(&a[0]), Geometry);
    Implicit Geometry => Text |a| Ok(a[0].clone());
    Implicit Bytea => Geometry |a| read(a, None);
    Implicit Bytea => Geography |a| encode(wkb::read(bytea(&a[0]))?, Geography);
    Implicit Geometry Geography => Bytea |a| Ok(Datum::Bytea(wkb::from_hex(text(&a[0])).into()));
    Implicit Geometry => Box2d |a| encode_box(Bounds::of(&shape(&a[0])), Box2d);
    Implicit Geometry => Box3d |a| encode_box(Bounds::of(&shape(&a[0])), Box3d);
    Implicit Box2d Box3d => Geometry |a| geometry(parse_box(text(&a[0]))?.shape(), 0);
    Implicit Box2d => Box3d |a| encode_box(Some(parse_box(text(&a[0]))?), Box3d);
    Implicit Box3d => Box2d |a| encode_box(Some(parse_box(text(&a[0]))?), Box2d);
    Explicit Geometry => Json |a| Ok(Datum::text(to_json(&a[0])));
    Explicit Geometry => Jsonb |a| jsonb::Jsonb::parse(&to_json(&a[0])).map(Datum::Jsonb);
    Explicit Geometry => Point |a| Ok(position(&shape(&a[0]))?.map_or(Datum::Null, |p| Datum::Geometry([p.x, p.y].into())));
    Explicit Point => Geometry |a| geometry(Shape::point(Coord { x: coordinates(&a[0])[0], y: coordinates(&a[0])[1] }), 0);
};

/// Implements the cast of a geometry to `json`.
pub(crate) fn to_json(value: &Datum) -> String {
    geojson(value, 15, SHORT_CRS)
}

/// Reads text or bytes, with an optional SRID. Returns NULL if the shape is not of this kind.
fn read(a: &[Datum], kind: Option<Kind>) -> Result<Datum> {
    let feature = a[0].as_str().map_or_else(|| wkb::read(bytea(&a[0])), wkt::read)?;
    if kind.is_some_and(|kind| kind != feature.shape.kind()) {
        return Ok(Datum::Null);
    }
    geometry(feature.shape, a.get(1).map_or(feature.srid, int4))
}

fn read_geojson(a: &[Datum]) -> Result<Datum> {
    let document = match &a[0] {
        Datum::Jsonb(document) => document.clone(),
        other => jsonb::Jsonb::parse(text(other))?,
    };
    encode(from_geojson(document.root(), WGS84)?, Geometry)
}

fn decimals(given: Option<&Datum>, default: i32) -> usize {
    given.map_or(default, int4).clamp(0, 30) as usize
}

fn as_ewkt(a: &[Datum]) -> Result<Datum> {
    let Feature { srid, shape } = decode(&a[0]);
    let body = write(&shape, Format::Ewkt, decimals(a.get(1), 15));
    Ok(Datum::text(if srid == 0 { body } else { format!("SRID={srid};{body}") }))
}

fn as_wkb(a: &[Datum], has_srid: bool) -> Vec<u8> {
    let (feature, is_big_endian) =
        (decode(&a[0]), a.get(1).is_some_and(|order| text(order).eq_ignore_ascii_case("XDR")));
    wkb::write(&feature.shape, if has_srid { feature.srid } else { 0 }, is_big_endian)
}

fn as_geohash(a: &[Datum]) -> Result<Datum> {
    let Some(bounds) = Bounds::of(&shape(&a[0])) else { return Ok(Datum::Null) };
    let len = a.get(1).map_or(0, int4).max(0) as usize;
    interrupt::reserve(len);
    Ok(Datum::text(geohash(bounds, len)?))
}

fn as_geojson(a: &[Datum]) -> Result<Datum> {
    Ok(Datum::text(geojson(&a[0], decimals(a.get(1), 9), a.get(2).map_or(CRS_UNLESS_WGS84, int4))))
}

fn geojson(value: &Datum, digits: usize, options: i32) -> String {
    let (Feature { srid, shape }, mut members) = (decode(value), String::from(","));
    if srid != 0
        && (options & (SHORT_CRS | LONG_CRS) != 0 || options & CRS_UNLESS_WGS84 != 0 && srid != WGS84)
    {
        let authority = if options & LONG_CRS == 0 { "EPSG" } else { "urn:ogc:def:crs:EPSG:" };
        members += &format!(r#""crs":{{"type":"name","properties":{{"name":"{authority}:{srid}"}}}},"#);
    }
    if let Some(Bounds { min, max }) = Bounds::of(&shape).filter(|_| options & BOUNDING_BOX != 0) {
        members += &format!(
            r#""bbox":[{}],"#,
            [min[0], min[1], max[0], max[1]].map(|x| format!("{x:.digits$}")).join(",")
        );
    }
    write(&shape, Format::GeoJson, digits).replacen(',', &members, 1)
}

/// Prints a row as a GeoJSON feature. The geometry is its first one, or the one that is named.
fn as_feature(context: &EvalContext, types: &[Type], a: &[Datum]) -> Result<Datum> {
    let Datum::Record(row) = &a[0] else { return invalid("geometry column is missing") };
    let (wanted, mut found, mut properties) = (a.get(1).map_or("", text), None, Vec::new());
    for (name, (kind, value)) in row.field_names(types[0].kind, &context.text).zip(&row.fields) {
        if found.is_none() && kind.space().is_some() && (wanted.is_empty() || name == wanted) {
            found = Some(if value.is_null() {
                "null".to_owned()
            } else {
                geojson(value, decimals(a.get(2), 9), CRS_UNLESS_WGS84)
            });
            continue;
        }
        let mut property = Vec::new();
        crate::func::json::write_json(&Datum::text(&*name), Text.into(), false, context, &mut property);
        property.extend_from_slice(b": ");
        crate::func::json::write_json(value, (*kind).into(), false, context, &mut property);
        properties.push(String::from_utf8_lossy(&property).into_owned());
    }
    let Some(found) = found else { return invalid("geometry column is missing") };
    let properties = properties.join(", ");
    Ok(Datum::text(format!(r#"{{"type": "Feature", "geometry": {found}, "properties": {{{properties}}}}}"#)))
}
