//! Enum support functions: `enum_range`, `enum_first` and `enum_last`.

use cairn_sql_types::builtin::{AnyArray, AnyEnum};
use cairn_sql_types::{Datum, EnumLabel, Result, SqlError, SqlState, Type};

use super::{Body, Builtin};
use crate::EvalContext;

/// Returns the labels of `ty` between `from` and `to`, inclusive. A NULL bound is unbounded.
fn enum_range(c: &EvalContext, ty: Type, from: &Datum, to: &Datum) -> Result<Datum> {
    let in_range = |label: &&EnumLabel| {
        let from = !matches!(from, Datum::Enum(sort_key) if label.position < *sort_key);
        from && !matches!(to, Datum::Enum(sort_key) if label.position > *sort_key)
    };
    let labels = c.text.labels(ty.kind).map(|labels| labels.iter()).unwrap_or_default();
    let values =
        labels.filter(in_range).map(|label| label.usable_position(ty.kind, &c.text).map(Datum::Enum));
    Ok(Datum::array(ty.kind, values.collect::<Result<_>>()?))
}

fn first_or_last(c: &EvalContext, ty: Type, last: bool) -> Result<Datum> {
    let mut labels = c.text.labels(ty.kind).map(|labels| labels.iter()).unwrap_or_default();
    let label = if last { labels.next_back() } else { labels.next() };
    let label = label.ok_or_else(|| {
        let message = format!("enum {} contains no values", c.text.type_name(ty));
        SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message)
    })?;
    label.usable_position(ty.kind, &c.text).map(Datum::Enum)
}

static FUNCTIONS: &[Builtin] = &[
    Builtin::new(
        "enum_range",
        &[AnyEnum],
        AnyArray,
        Body::Typed(|c, types, _| enum_range(c, types[0], &Datum::Null, &Datum::Null)),
    )
    .stable()
    .non_strict(),
    Builtin::new(
        "enum_range",
        &[AnyEnum, AnyEnum],
        AnyArray,
        Body::Typed(|c, types, a| enum_range(c, types[0], &a[0], &a[1])),
    )
    .stable()
    .non_strict(),
    Builtin::new(
        "enum_first",
        &[AnyEnum],
        AnyEnum,
        Body::Typed(|c, types, _| first_or_last(c, types[0], false)),
    )
    .stable()
    .non_strict(),
    Builtin::new(
        "enum_last",
        &[AnyEnum],
        AnyEnum,
        Body::Typed(|c, types, _| first_or_last(c, types[0], true)),
    )
    .stable()
    .non_strict(),
];

pub(super) static LISTS: &[&[Builtin]] = &[FUNCTIONS];
