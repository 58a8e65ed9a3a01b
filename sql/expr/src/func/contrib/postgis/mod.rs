//! Functions, operators and casts of the `postgis` extension. The algorithms are in `sql/spatial`.

pub(crate) mod collections;
pub(crate) mod formats;
mod measures;
mod predicates;
mod shapes;

use cairn_sql_spatial::{Coord, Feature, Shape};
use cairn_sql_types::spatial::{decode, encode, invalid};
use cairn_sql_types::{Datum, Result, TypeKind};

use crate::func::Builtin;
use crate::func::args::float8;

pub(crate) static LISTS: &[&[Builtin]] = &[
    collections::FUNCTIONS,
    collections::NON_STRICT,
    formats::FUNCTIONS,
    formats::FEATURES,
    measures::FUNCTIONS,
    predicates::SEARCHES,
    predicates::FUNCTIONS,
    shapes::FUNCTIONS,
    crate::func::comparison::SPATIAL,
];

/// Builds a list of strict, immutable functions. Each body serves one or more signatures, which may
/// end with the symbol of an operator.
macro_rules! functions {
    ($($($name:literal ($($arg:ident)*) $($symbol:literal)?),+ -> $result:ident $body:expr;)*) => {
        &[$($(
            Builtin::new($name, &[$($arg),*], $result, $crate::func::Body::Plain($body))
                .of_extension("postgis")$(.operator($symbol))?,
        )+)*]
    };
}

use functions;

/// Returns whether a spatial index can answer a predicate. Such a predicate is true only if its
/// first two arguments are both empty, or if their boxes are no farther apart than the third.
pub fn is_spatial_search(function: &Builtin) -> bool {
    function.extension.is_some() && predicates::SEARCHES.iter().any(|search| search.name == function.name)
}

/// Returns whether PostGIS may have a function with this name.
pub fn is_postgis_name(name: &str) -> bool {
    ["st_", "_st_", "postgis_"].iter().any(|prefix| name.starts_with(prefix))
        || ["dropgeometrycolumn", "dropgeometrytable", "populate_geometry_columns", "updategeometrysrid"]
            .contains(&name)
}

fn shape(value: &Datum) -> Shape {
    decode(value).shape
}

fn geometry(shape: Shape, srid: i32) -> Result<Datum> {
    encode(Feature { srid, shape }, TypeKind::Geometry)
}

fn geography(shape: Shape) -> Result<Datum> {
    encode(Feature { srid: 0, shape }, TypeKind::Geography)
}

/// Returns a geometry with the SRID of the first argument, or NULL for `None`.
fn try_change(a: &[Datum], compute: fn(Shape, &[Datum]) -> Result<Option<Shape>>) -> Result<Datum> {
    let feature = decode(&a[0]);
    compute(feature.shape, a)?.map_or(Ok(Datum::Null), |result| geometry(result, feature.srid))
}

/// Decodes the first two arguments, which must have the same SRID.
fn pair(a: &[Datum]) -> Result<(Shape, Shape, i32)> {
    let (first, second) = (decode(&a[0]), decode(&a[1]));
    check_same_srid(first.srid, second.srid)?;
    Ok((first.shape, second.shape, first.srid))
}

fn check_same_srid(a: i32, b: i32) -> Result<()> {
    if a == b { Ok(()) } else { invalid(&format!("Operation on mixed SRID geometries ({a} != {b})")) }
}

fn position(shape: &Shape) -> Result<Option<Coord>> {
    match shape {
        Shape::Point(point) => Ok(*point),
        _ => invalid("argument must have type POINT"),
    }
}

/// Returns two numbers as a position. A single one serves for both axes.
fn xy(a: &[Datum]) -> Coord {
    Coord { x: float8(&a[0]), y: float8(a.get(1).unwrap_or(&a[0])) }
}

fn float(value: Option<f64>) -> Result<Datum> {
    Ok(value.map_or(Datum::Null, Datum::Float8))
}
