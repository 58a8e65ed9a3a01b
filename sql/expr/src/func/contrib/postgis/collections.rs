//! Functions and aggregates that combine shapes, and those that take them apart.

use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::overlay::dissolve;
use cairn_sql_spatial::{Coord, Kind, Shape};
use cairn_sql_types::builtin::{Box2d, Geometry, GeometryArray, Int4, Int4Array};
use cairn_sql_types::spatial::{decode, encode_box, invalid};
use cairn_sql_types::{Datum, Result, TypeKind, interrupt};

use super::{check_same_srid, functions, geometry, shape, try_change};
use crate::func::args::{array, int4};
use crate::func::table::Rows;
use crate::func::{Body, Builtin, TableFunction};

pub(super) static FUNCTIONS: &[Builtin] = functions! {
    "st_collect"(GeometryArray) -> Geometry |a| collect(&array(&a[0]).items);
    "st_union"(GeometryArray) -> Geometry |a| unite(&array(&a[0]).items);
    "st_makeline"(GeometryArray) -> Geometry |a| make_line(&array(&a[0]).items);
    "st_makeline"(Geometry Geometry) -> Geometry make_line;
    "st_makepolygon"(Geometry) -> Geometry make_polygon;
    "st_makepolygon"(Geometry GeometryArray) -> Geometry |a| make_polygon(&[&a[..1], &array(&a[1]).items[..]].concat());
    "st_multi"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(Some(match s {
        Shape::Collection(..) => s,
        _ => Shape::Collection(s.kind().collection(), s.parts().into_iter().cloned().collect()),
    })));
    "st_points"(Geometry) -> Geometry |a| try_change(a, |s, _| Ok(Some(Shape::Collection(Kind::MultiPoint, points(&s)))));
    "st_geometryn"(Geometry Int4) -> Geometry |a| try_change(a, |s, a| {
        Ok(s.members().get((int4(&a[1]) as usize).wrapping_sub(1)).filter(|_| !s.is_empty()).cloned())
    });
    "st_collectionextract"(Geometry), "st_collectionextract"(Geometry Int4) -> Geometry |a| try_change(a, extract);
};

pub(super) static NON_STRICT: &[Builtin] =
    &[Builtin::new("st_collect", &[Geometry, Geometry], Geometry, Body::Plain(collect_pair))
        .of_extension("postgis")
        .non_strict()];

const DUMP: &[(&str, TypeKind)] = &[("path", Int4Array), ("geom", Geometry)];

pub(crate) static SETS: &[TableFunction] = &[
    TableFunction::new("st_dump", &[Geometry], DUMP, |_, a| Ok(dump(a, 1, |_, _| None))),
    TableFunction::new("st_dumppoints", &[Geometry], DUMP, |_, a| {
        Ok(dump(a, 1, |part, depth| match part {
            Shape::Polygon(rings) => Some(rings.iter().cloned().map(Shape::Line).collect()),
            Shape::Point(_) if depth > 0 => None,
            _ => Some(points(part)),
        }))
    }),
    TableFunction::new("st_dumprings", &[Geometry], DUMP, |_, a| match shape(&a[0]) {
        Shape::Polygon(_) => Ok(dump(a, 0, |part, depth| {
            (depth == 0)
                .then(|| part.paths().iter().map(|ring| Shape::Polygon(vec![ring.to_vec()])).collect())
        })),
        _ => invalid("argument must have type POLYGON"),
    }),
];

pub(crate) fn collect(values: &[Datum]) -> Result<Datum> {
    combine(values, |shapes| Ok(Some(Shape::collect(shapes))))
}

pub(crate) fn unite(values: &[Datum]) -> Result<Datum> {
    combine(values, |mut shapes| match shapes.len() == 1 || shapes.iter().all(Shape::is_empty) {
        true => Ok(shapes.pop()),
        false => Ok(Some(dissolve(&Shape::collect(shapes))?)),
    })
}

/// Joins points and lines, and ignores other shapes.
pub(crate) fn make_line(values: &[Datum]) -> Result<Datum> {
    combine(values, |mut shapes| {
        shapes.retain(|part| matches!(part.kind(), Kind::Point | Kind::MultiPoint | Kind::LineString));
        let mut line: Vec<Coord> = Vec::new();
        for path in shapes.iter().flat_map(Shape::paths) {
            let is_joined = path.len() > 1 && line.last() == path.first();
            line.extend_from_slice(&path[usize::from(is_joined)..]);
        }
        // PostGIS returns a line with one vertex, which its own input function rejects.
        if line.len() == 1 {
            line.push(line[0]);
        }
        Ok((!shapes.is_empty()).then_some(Shape::Line(line)))
    })
}

/// The transition function of `ST_Extent`: returns a geometry with the box around both.
pub(crate) fn widen_extent(state: &Datum, value: &Datum) -> Result<Datum> {
    match (Bounds::of(&shape(state)), Bounds::of(&shape(value))) {
        (Some(a), Some(b)) => geometry(Shape::Line(a.union(b).corners().to_vec()), 0),
        (Some(_), None) => Ok(state.clone()),
        (None, _) => Ok(value.clone()),
    }
}

pub(crate) fn finish_extent(state: Datum) -> Result<Datum> {
    encode_box(Bounds::of(&shape(&state)), Box2d)
}

fn collect_pair(a: &[Datum]) -> Result<Datum> {
    match a {
        [Datum::Null, other] | [other, Datum::Null] => Ok(other.clone()),
        _ => collect(a),
    }
}

fn make_polygon(values: &[Datum]) -> Result<Datum> {
    combine(values, |shapes| match shapes.iter().all(|ring| ring.kind() == Kind::LineString) {
        true => Ok(Some(Shape::Polygon(shapes.iter().map(Shape::vertices).collect()))),
        false => invalid("argument must have type LINESTRING"),
    })
}

/// Builds one geometry from the values that are not NULL, if there are any.
fn combine(values: &[Datum], build: fn(Vec<Shape>) -> Result<Option<Shape>>) -> Result<Datum> {
    interrupt::catch(|| {
        let (mut srid, mut shapes) = (None, Vec::new());
        for feature in values.iter().filter(|value| !value.is_null()).map(decode) {
            interrupt::checkpoint();
            check_same_srid(*srid.get_or_insert(feature.srid), feature.srid)?;
            shapes.push(feature.shape);
        }
        let Some(srid) = srid else { return Ok(Datum::Null) };
        build(shapes)?.map_or(Ok(Datum::Null), |result| geometry(result, srid))
    })
}

fn extract(whole: Shape, a: &[Datum]) -> Result<Option<Shape>> {
    let code = a.get(1).map(int4).filter(|code| *code != 0).unwrap_or(whole.dimension() as i32 + 1);
    let Some(kind) = Kind::from_code(code as u32).filter(|_| code <= 3) else {
        return invalid("only points, lines and polygons can be extracted");
    };
    let mut parts: Vec<Shape> =
        whole.parts().into_iter().filter(|part| part.kind() == kind).cloned().collect();
    Ok(Some(match whole {
        Shape::Collection(..) => Shape::Collection(kind.collection(), parts),
        _ => parts.pop().unwrap_or_else(|| Shape::empty(kind)),
    }))
}

fn points(whole: &Shape) -> Vec<Shape> {
    whole.vertices().into_iter().map(Shape::point).collect()
}

/// Returns the pieces of a geometry with their paths, whose numbers start at `first`. `split` may
/// divide a shape other than a collection, and is told how often it has done so to get that shape.
fn dump(a: &[Datum], first: i32, split: fn(&Shape, usize) -> Option<Vec<Shape>>) -> Rows {
    let feature = decode(&a[0]);
    let (srid, mut pending) = (feature.srid, vec![(Vec::<Datum>::new(), feature.shape, 0_usize)]);
    pending.retain(|(_, whole, _)| !whole.is_empty());
    Box::new(std::iter::from_fn(move || {
        loop {
            let (path, piece, depth) = pending.pop()?;
            let (parts, depth) = match piece {
                Shape::Collection(_, members) => (members, depth),
                single => match split(&single, depth) {
                    Some(parts) => (parts, depth + 1),
                    None => {
                        return Some(
                            geometry(single, srid).map(|value| vec![Datum::array(Int4, path), value]),
                        );
                    }
                },
            };
            for (n, part) in parts.into_iter().enumerate().rev() {
                pending.push((
                    path.iter().cloned().chain([Datum::Int4(first + n as i32)]).collect(),
                    part,
                    depth,
                ));
            }
        }
    }))
}
