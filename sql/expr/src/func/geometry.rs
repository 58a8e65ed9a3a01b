//! Functions and operators of the geometric types.

use cairn_sql_types::Datum;
use cairn_sql_types::builtin::{Bool, Float8, Point, Polygon};
use cairn_sql_types::geometry::{self, EPSILON};
use cairn_sql_types::interrupt::Interruptible;

use super::args::{coordinates, float8};
use super::{Body, Builtin};

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "point",
        &[Float8, Float8],
        Point,
        Body::Plain(|a| Ok(geometry::datum([float8(&a[0]), float8(&a[1])]))),
    ),
    Builtin::new("poly_contain_pt", &[Polygon, Point], Bool, Body::Plain(|a| Ok(encloses(&a[0], &a[1]))))
        .operator("@>"),
    Builtin::new("pt_contained_poly", &[Point, Polygon], Bool, Body::Plain(|a| Ok(encloses(&a[1], &a[0]))))
        .operator("<@"),
];

/// Returns whether a point is on the boundary of a polygon, or the boundary winds around it.
fn encloses(polygon: &Datum, point: &Datum) -> Datum {
    let point = coordinates(point);
    let snap = |offset: f64| if offset.abs() <= EPSILON { 0.0 } else { offset };
    let vertices =
        coordinates(polygon).chunks_exact(2).map(|v| (snap(v[0] - point[0]), snap(v[1] - point[1])));
    let mut winding = 0i64;
    for ((x1, y1), (x2, y2)) in vertices.clone().zip(vertices.cycle().skip(1)).interruptible() {
        // Positive if the point is to the left of the edge.
        let side = x1 * y2 - x2 * y1;
        if snap(side) == 0.0 && x1 * x2 <= 0.0 && y1 * y2 <= 0.0 {
            return Datum::Bool(true);
        }
        winding +=
            i64::from(y1 <= 0.0 && y2 > 0.0 && side > 0.0) - i64::from(y1 > 0.0 && y2 <= 0.0 && side < 0.0);
    }
    Datum::Bool(winding != 0)
}
