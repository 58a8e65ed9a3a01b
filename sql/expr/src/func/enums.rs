//! Functions over enum types.

use super::{Body, Builtin};
use crate::expr::EvalContext;
use crate::types::builtin::{AnyArray, AnyEnum};
use crate::types::{Datum, Label, Type};
use crate::{Result, SqlError, SqlState};

/// The labels of the type of the arguments from one to another, NULL being the end.
fn range(c: &EvalContext, ty: Type, from: &Datum, to: &Datum) -> Result<Datum> {
    let inside = |label: &&Label| {
        let from = !matches!(from, Datum::Enum(place) if label.place < *place);
        from && !matches!(to, Datum::Enum(place) if label.place > *place)
    };
    let labels = c.text.labels(ty.kind).map(|labels| labels.iter()).unwrap_or_default();
    Ok(Datum::array(ty.kind, labels.filter(inside).map(|label| Datum::Enum(label.place)).collect()))
}

fn end(c: &EvalContext, ty: Type, last: bool) -> Result<Datum> {
    let mut labels = c.text.labels(ty.kind).map(|labels| labels.iter()).unwrap_or_default();
    let label = if last { labels.next_back() } else { labels.next() };
    label.map(|label| Datum::Enum(label.place)).ok_or_else(|| {
        let message = format!("enum {} contains no values", c.text.type_name(ty));
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
    })
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "enum_range",
        &[AnyEnum],
        AnyArray,
        Body::Typed(|c, types, _| range(c, types[0], &Datum::Null, &Datum::Null)),
    )
    .stable()
    .sees_null(),
    Builtin::new(
        "enum_range",
        &[AnyEnum, AnyEnum],
        AnyArray,
        Body::Typed(|c, types, a| range(c, types[0], &a[0], &a[1])),
    )
    .stable()
    .sees_null(),
    Builtin::new("enum_first", &[AnyEnum], AnyEnum, Body::Typed(|c, types, _| end(c, types[0], false)))
        .stable()
        .sees_null(),
    Builtin::new("enum_last", &[AnyEnum], AnyEnum, Body::Typed(|c, types, _| end(c, types[0], true)))
        .stable()
        .sees_null(),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
