//! The type description columns that several `information_schema` views share, for table columns,
//! domains, fields and routine parameters.

use std::sync::Arc;

use cairn_sql_catalog::TypeDesc;
use cairn_sql_types::{Type, bare_name, collation, format_type, modifier};

use crate::CatalogSource;
use crate::cell::*;
use crate::relation::RelationColumn;

/// Returns the collation columns for a type, or none if it has the default collation.
pub(crate) fn collation_cells(source: &dyn CatalogSource, ty: Type) -> Vec<(&'static str, Datum)> {
    let id = collation_of(ty);
    if matches!(id, 0 | collation::DEFAULT) {
        return Vec::new();
    }
    let predefined = collation::by_oid(id).map(|found| (name(PG_CATALOG), name(&found.name)));
    let defined = || {
        let found = source.collations().into_iter().find(|found| found.id == id)?;
        Some((name(&source.schema_name(found.schema)), name(&found.name)))
    };
    let Some((schema, own)) = predefined.or_else(defined) else { return Vec::new() };
    vec![
        ("collation_catalog", name(&source.database())),
        ("collation_schema", schema),
        ("collation_name", own),
    ]
}

/// Returns the length and precision columns for a type.
pub(crate) fn type_cells(ty: Type) -> [(&'static str, Datum); 7] {
    let number = |n: Option<i32>| n.map_or(Datum::Null, int4);
    let characters = match ty.kind {
        TypeKind::Varchar | TypeKind::Bpchar => modifier::length(ty.modifier).map(|n| n as i32),
        TypeKind::Bit | TypeKind::VarBit => Some(ty.modifier).filter(|bits| *bits > 0),
        _ => None,
    };
    let octets = match ty.kind {
        TypeKind::Text | TypeKind::Varchar | TypeKind::Bpchar => {
            Some(characters.map_or(1 << 30, |n| n.saturating_mul(4)))
        }
        _ => None,
    };
    let (precision, radix, scale) = match ty.kind.repr() {
        Repr::Int2 => (Some(16), Some(2), Some(0)),
        Repr::Int4 => (Some(32), Some(2), Some(0)),
        Repr::Int8 => (Some(64), Some(2), Some(0)),
        Repr::Float4 => (Some(24), Some(2), None),
        Repr::Float8 => (Some(53), Some(2), None),
        Repr::Numeric => match modifier::precision_scale(ty.modifier) {
            Some((p, s)) => (Some(p), Some(10), Some(s)),
            None => (None, Some(10), None),
        },
        _ => (None, None, None),
    };
    let fraction = match (ty.kind.repr(), ty.modifier & 0xffff) {
        (Repr::Date, _) => Some(0),
        (Repr::Time | Repr::TimeTz | Repr::Timestamp | Repr::TimestampTz | Repr::Interval, digits) => {
            Some(if digits == modifier::FULL_PRECISION { 6 } else { digits })
        }
        _ => None,
    };
    [
        ("character_maximum_length", number(characters)),
        ("character_octet_length", number(octets)),
        ("numeric_precision", number(precision)),
        ("numeric_precision_radix", number(radix)),
        ("numeric_scale", number(scale)),
        ("datetime_precision", number(fraction)),
        ("interval_type", interval_fields(ty).map_or(Datum::Null, |fields| text(&fields))),
    ]
}

/// Returns what a length or precision column of `information_schema.columns`, such as
/// `numeric_scale`, shows for a type. The result is NULL if the column does not apply.
pub fn type_property(ty: Type, column: &str) -> Datum {
    let cell = type_cells(ty).into_iter().find(|(name, _)| *name == column);
    cell.map_or(Datum::Null, |(_, value)| value)
}

/// Returns the field restriction of an interval type, such as `DAY TO SECOND`.
fn interval_fields(ty: Type) -> Option<String> {
    let formatted = format_type(ty);
    let (_, fields) =
        formatted.strip_prefix("interval").filter(|_| ty.kind == TypeKind::Interval)?.split_once(' ')?;
    Some(fields.to_uppercase())
}

/// Returns the value of the `data_type` column.
pub(crate) fn data_type(kind: TypeKind) -> String {
    if kind.is_array() { "ARRAY".to_owned() } else { data_type_name(kind) }
}

/// Like [`data_type`], but without the special name `ARRAY`.
pub(crate) fn data_type_name(kind: TypeKind) -> String {
    let element = kind.element().filter(|_| kind.is_array()).unwrap_or(kind);
    match kind {
        _ if element.is_extension() || TypeKind::from_oid(element.oid()).is_none() => {
            "USER-DEFINED".to_owned()
        }
        kind => bare_name(kind),
    }
}

/// A declared type in the terms of `information_schema`.
pub(crate) struct DeclaredType {
    /// `udt_schema`, as an OID.
    pub schema: u32,
    /// `udt_name`.
    pub name: String,
    /// `data_type`.
    pub data_type: String,
}

/// Describes a type. `types` holds all user-defined types.
pub(crate) fn declared_type(source: &dyn CatalogSource, types: &[Arc<TypeDesc>], ty: Type) -> DeclaredType {
    let find = |(id, is_array): (u32, bool)| Some((types.iter().find(|ty| ty.id == id)?, is_array));
    let ((schema, name), data_type) = match ty.domain().and_then(|_| find(ty.named_oid())) {
        Some((ty, true)) => ((ty.schema, format!("_{}", ty.name)), "ARRAY".to_owned()),
        Some((ty, false)) => ((ty.schema, ty.name.clone()), "USER-DEFINED".to_owned()),
        None => (crate::type_name(source, types, ty.kind), data_type(ty.kind)),
    };
    DeclaredType { schema, name, data_type }
}

/// Describes the type of a table column. For those, the views look through one level of domain.
pub(crate) fn column_type(
    source: &dyn CatalogSource,
    types: &[Arc<TypeDesc>],
    column: &RelationColumn,
) -> DeclaredType {
    let domain = column.ty.domain().and_then(|id| types.iter().find(|ty| ty.id == id)?.domain());
    declared_type(source, types, domain.map_or(column.ty, |domain| domain.base))
}
