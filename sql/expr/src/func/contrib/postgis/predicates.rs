//! Spatial relationships, and the operators that compare bounding boxes.

use cairn_sql_spatial::bounds::Bounds;
use cairn_sql_spatial::index::Space;
use cairn_sql_spatial::relate::{self, Predicate};
use cairn_sql_spatial::{Shape, measure, sphere, validity};
use cairn_sql_types::builtin::{Bool, Float8, Geography, Geometry, Text};
use cairn_sql_types::spatial::invalid;
use cairn_sql_types::{Datum, Result};

use super::measures::earth;
use super::{functions, pair, shape};
use crate::func::Builtin;
use crate::func::args::{float8, text};

/// See [`super::is_spatial_search`].
pub(super) static SEARCHES: &[Builtin] = functions! {
    "geometry_overlaps"(Geometry Geometry) "&&" -> Bool |a| compare_boxes(a, Bounds::overlaps);
    "geometry_contains"(Geometry Geometry) "~" -> Bool |a| compare_boxes(a, Bounds::contains);
    "geometry_within"(Geometry Geometry) "@" -> Bool |a| compare_boxes(a, |p, q| q.contains(p));
    "geometry_same"(Geometry Geometry) "~=" -> Bool |a| Ok(Datum::Bool(matches!(boxes(a, Space::Plane), [p, q] if p == q)));
    "geography_overlaps"(Geography Geography) "&&"
        -> Bool |a| Ok(Datum::Bool(matches!(boxes(a, Space::Earth), [Some(p), Some(q)] if p.overlaps(&q))));
    "st_intersects"(Geometry Geometry) -> Bool |a| test(a, |p, q| relate::common_point(p, q).is_some());
    "st_contains"(Geometry Geometry) -> Bool |a| holds(a, Predicate::Contains);
    "st_containsproperly"(Geometry Geometry) -> Bool |a| holds(a, Predicate::ContainsProperly);
    "st_within"(Geometry Geometry) -> Bool |a| holds(&[a[1].clone(), a[0].clone()], Predicate::Contains);
    "st_covers"(Geometry Geometry) -> Bool |a| holds(a, Predicate::Covers);
    "st_coveredby"(Geometry Geometry) -> Bool |a| holds(&[a[1].clone(), a[0].clone()], Predicate::Covers);
    "st_crosses"(Geometry Geometry) -> Bool |a| holds(a, Predicate::Crosses);
    "st_equals"(Geometry Geometry) -> Bool |a| holds(a, Predicate::Equals);
    "st_overlaps"(Geometry Geometry) -> Bool |a| holds(a, Predicate::Overlaps);
    "st_touches"(Geometry Geometry) -> Bool |a| holds(a, Predicate::Touches);
    "st_dwithin"(Geometry Geometry Float8) -> Bool is_within;
    "st_intersects"(Geography Geography) -> Bool |a| test(a, sphere::intersects);
    "st_covers"(Geography Geography) -> Bool |a| test(a, sphere::covers);
    "st_coveredby"(Geography Geography) -> Bool |a| test(a, |p, q| sphere::covers(q, p));
    "st_dwithin"(Geography Geography Float8), "st_dwithin"(Geography Geography Float8 Bool)
        -> Bool |a| Ok(Datum::Bool(earth(a.get(3))?.is_within(&shape(&a[0]), &shape(&a[1]), float8(&a[2]))));
};

pub(super) static FUNCTIONS: &[Builtin] = functions! {
    "geometry_left"(Geometry Geometry) "<<" -> Bool |a| compare_boxes(a, |p, q| p.max[0] < q.min[0]);
    "geometry_overleft"(Geometry Geometry) "&<" -> Bool |a| compare_boxes(a, |p, q| p.max[0] <= q.max[0]);
    "geometry_right"(Geometry Geometry) ">>" -> Bool |a| compare_boxes(a, |p, q| p.min[0] > q.max[0]);
    "geometry_overright"(Geometry Geometry) "&>" -> Bool |a| compare_boxes(a, |p, q| p.min[0] >= q.min[0]);
    "geometry_below"(Geometry Geometry) "<<|" -> Bool |a| compare_boxes(a, |p, q| p.max[1] < q.min[1]);
    "geometry_overbelow"(Geometry Geometry) "&<|" -> Bool |a| compare_boxes(a, |p, q| p.max[1] <= q.max[1]);
    "geometry_above"(Geometry Geometry) "|>>" -> Bool |a| compare_boxes(a, |p, q| p.min[1] > q.max[1]);
    "geometry_overabove"(Geometry Geometry) "|&>" -> Bool |a| compare_boxes(a, |p, q| p.min[1] >= q.min[1]);
    // Without these two, the operands would be converted to `text`.
    "geometry_contains_nd"(Geometry Geometry) "~~" -> Bool |a| compare_boxes(a, Bounds::contains);
    "geometry_within_nd"(Geometry Geometry) "@@" -> Bool |a| compare_boxes(a, |p, q| q.contains(p));
    "st_disjoint"(Geometry Geometry) -> Bool |a| test(a, |p, q| relate::common_point(p, q).is_none());
    "st_orderingequals"(Geometry Geometry) -> Bool |a| Ok(Datum::Bool(text(&a[0]) == text(&a[1])));
    "st_relate"(Geometry Geometry) -> Text |a| matrix(a).map(Datum::text);
    "st_relate"(Geometry Geometry Text) -> Bool |a| Ok(Datum::Bool(relate::matches(&matrix(a)?, text(&a[2]))?));
    "st_relatematch"(Text Text) -> Bool |a| Ok(Datum::Bool(relate::matches(text(&a[0]), text(&a[1]))?));
    "st_isempty"(Geometry) -> Bool |a| Ok(Datum::Bool(shape(&a[0]).is_empty()));
    "st_iscollection"(Geometry) -> Bool |a| Ok(Datum::Bool(matches!(shape(&a[0]), Shape::Collection(..))));
    "st_isvalid"(Geometry) -> Bool |a| Ok(Datum::Bool(validity::is_valid(&shape(&a[0]))));
    "st_issimple"(Geometry) -> Bool |a| Ok(Datum::Bool(validity::is_simple(&shape(&a[0]))));
    "st_isclosed"(Geometry) -> Bool |a| Ok(Datum::Bool(is_closed(&shape(&a[0]))));
    "st_isring"(Geometry) -> Bool |a| match shape(&a[0]) {
        line @ Shape::Line(_) => Ok(Datum::Bool(is_closed(&line) && validity::is_simple(&line))),
        _ => invalid("argument must have type LINESTRING"),
    };
};

fn boxes(a: &[Datum], space: Space) -> [Option<Bounds>; 2] {
    [&a[0], &a[1]].map(|value| space.bounds(&shape(value)).map(Bounds::rounded))
}

fn compare_boxes(a: &[Datum], compare: fn(&Bounds, &Bounds) -> bool) -> Result<Datum> {
    Ok(Datum::Bool(matches!(boxes(a, Space::Plane), [Some(p), Some(q)] if compare(&p, &q))))
}

fn test(a: &[Datum], predicate: fn(&Shape, &Shape) -> bool) -> Result<Datum> {
    pair(a).map(|(p, q, _)| Datum::Bool(predicate(&p, &q)))
}

fn holds(a: &[Datum], predicate: Predicate) -> Result<Datum> {
    let (p, q, _) = pair(a)?;
    Ok(Datum::Bool(relate::holds(predicate, &p, &q)?))
}

fn matrix(a: &[Datum]) -> Result<String> {
    let (p, q, _) = pair(a)?;
    Ok(relate::matrix(&p, &q)?)
}

fn is_within(a: &[Datum]) -> Result<Datum> {
    let ((p, q, _), radius) = (pair(a)?, float8(&a[2]));
    if radius < 0.0 {
        return invalid("Tolerance cannot be less than zero");
    }
    Ok(Datum::Bool(measure::distance(&p, &q).is_some_and(|distance| distance <= radius)))
}

fn is_closed(shape: &Shape) -> bool {
    !shape.is_empty() && shape.paths().iter().all(|path| path.first() == path.last())
}
