//! `information_schema.user_defined_types` and `attributes`: composite types and their fields.

use std::sync::Arc;

use cairn_sql_catalog::TypeDesc;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_types::Field;

use super::data_type::{declared_type, type_cells};
use crate::cell::*;
use crate::{CatalogSource, Row};

views! { INFORMATION_SCHEMA {
    VIEW "attributes" 13245 attributes { "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "attribute_name" Name, "ordinal_position" Int4, "attribute_default" Varchar, "is_nullable" Varchar, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "attribute_udt_catalog" Name, "attribute_udt_schema" Name, "attribute_udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name, "is_derived_reference_attribute" Varchar }
    TYPES "user_defined_types" 13463 types { "user_defined_type_catalog" Name, "user_defined_type_schema" Name, "user_defined_type_name" Name, "user_defined_type_category" Varchar, "is_instantiable" Varchar, "is_final" Varchar, "ordering_form" Varchar, "ordering_category" Varchar, "ordering_routine_catalog" Name, "ordering_routine_schema" Name, "ordering_routine_name" Name, "reference_type" Varchar, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "source_dtd_identifier" Name, "ref_dtd_identifier" Name }
} }

fn attributes(source: &dyn CatalogSource) -> Vec<Row> {
    let types = source.types();
    let fields = |ty: &Arc<TypeDesc>| {
        let fields = ty.fields().unwrap_or_default().iter().zip(1..);
        fields.map(|(field, number)| attribute(source, &types, ty, field, number)).collect::<Vec<Row>>()
    };
    let usable = types.iter().filter(|ty| source.has_any_privilege(ty, Part::Whole, Privileges::USAGE));
    usable.flat_map(fields).collect()
}

fn attribute(
    source: &dyn CatalogSource,
    types: &[Arc<TypeDesc>],
    ty: &TypeDesc,
    field: &Field,
    number: i32,
) -> Row {
    let database = source.database();
    let domain = types.iter().find(|ty| ty.id == field.ty.oid());
    let is_required = domain.and_then(|ty| ty.domain()).is_some_and(|domain| domain.not_null.is_some());
    let udt = declared_type(source, types, field.ty);
    let mut row = VIEW.row(&[
        ("udt_catalog", name(&database)),
        ("udt_schema", name(&crate::schema_name(source, ty.schema))),
        ("udt_name", name(&ty.name)),
        ("attribute_name", name(&field.name)),
        ("ordinal_position", int4(number)),
        ("is_nullable", yes_or_no(!is_required)),
        ("data_type", text(&udt.data_type)),
        ("attribute_udt_catalog", name(&database)),
        ("attribute_udt_schema", name(&crate::schema_name(source, udt.schema))),
        ("attribute_udt_name", name(&udt.name)),
        ("dtd_identifier", name(&number.to_string())),
        ("is_derived_reference_attribute", text("NO")),
    ]);
    VIEW.set(&mut row, &type_cells(field.ty));
    VIEW.set(&mut row, &super::data_type::collation_cells(source, field.ty));
    row
}

fn types(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let is_usable = |ty: &Arc<TypeDesc>| source.has_any_privilege(ty, Part::Whole, Privileges::USAGE);
    let composites = types.iter().filter(|ty| ty.fields().is_some() && is_usable(ty));
    let row = |ty: &Arc<TypeDesc>| {
        TYPES.row(&[
            ("user_defined_type_catalog", name(&database)),
            ("user_defined_type_schema", name(&crate::schema_name(source, ty.schema))),
            ("user_defined_type_name", name(&ty.name)),
            ("user_defined_type_category", text("STRUCTURED")),
            ("is_instantiable", text("YES")),
        ])
    };
    composites.map(row).collect()
}
