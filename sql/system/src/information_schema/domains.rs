//! `information_schema.domains`, `domain_constraints`, `domain_udt_usage`, `column_domain_usage`
//! and `column_udt_usage`: domains, their constraints and base types, and the types of columns.

use std::sync::Arc;

use cairn_sql_catalog::TypeDesc;
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_types::Domain;

use super::data_type::{data_type_name, type_cells};
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::relation::{Relation, RelationColumn, relations};
use crate::{CatalogSource, Row, deparse};

views! { INFORMATION_SCHEMA {
    VIEW "domains" 13320 domains { "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "domain_default" Varchar, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name }
    CONSTRAINTS "domain_constraints" 13310 constraints { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "is_deferrable" Varchar, "initially_deferred" Varchar }
    BELOW "domain_udt_usage" 13315 domain_udt_usage { "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "domain_catalog" Name, "domain_schema" Name, "domain_name" Name }
    OF_COLUMNS "column_domain_usage" 13280 column_domain_usage { "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name }
    TYPES_OF_COLUMNS "column_udt_usage" 13290 column_udt_usage { "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name }
} }

/// The user-defined types.
type UserTypes = [Arc<TypeDesc>];

fn all_domains(types: &UserTypes) -> impl Iterator<Item = (&Arc<TypeDesc>, &Domain)> {
    types.iter().filter_map(|ty| Some((ty, ty.domain()?)))
}

/// Returns the domains on which the session has USAGE.
fn usable_domains<'t>(
    source: &'t dyn CatalogSource,
    types: &'t UserTypes,
) -> impl Iterator<Item = (&'t Arc<TypeDesc>, &'t Domain)> {
    all_domains(types).filter(move |(ty, _)| source.has_any_privilege(ty, Part::Whole, Privileges::USAGE))
}

/// Returns the schema and name of a domain's immediate base type, which may be another domain.
fn base_type_name(source: &dyn CatalogSource, types: &UserTypes, domain: &Domain) -> (String, String) {
    let other = domain.base.domain().and_then(|over| types.iter().find(|ty| ty.id == over));
    let (schema, name) = match other {
        Some(other) => (other.schema, other.name.clone()),
        None => crate::type_name(source, types, domain.base.kind),
    };
    (crate::schema_name(source, schema), name)
}

fn domains(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let row = |(ty, domain): (&Arc<TypeDesc>, &Domain)| {
        let (udt_schema, udt_name) = base_type_name(source, &types, domain);
        let default = domain.default.as_ref();
        let default = default.map(|default| text(&deparse::expression(source, default, &[], false).text));
        let mut row = VIEW.row(&[
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&crate::schema_name(source, ty.schema))),
            ("domain_name", name(&ty.name)),
            ("data_type", text("USER-DEFINED")),
            ("domain_default", default.unwrap_or(Datum::Null)),
            ("udt_catalog", name(&database)),
            ("udt_schema", name(&udt_schema)),
            ("udt_name", name(&udt_name)),
            ("dtd_identifier", name("1")),
        ]);
        if domain.base.domain().is_none() {
            VIEW.set(&mut row, &[("data_type", text(&data_type_name(domain.base.kind)))]);
            VIEW.set(&mut row, &type_cells(domain.base));
            VIEW.set(&mut row, &super::data_type::collation_cells(source, domain.base));
        }
        row
    };
    usable_domains(source, &types).map(row).collect()
}

fn constraints(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let checks = usable_domains(source, &types)
        .flat_map(|(ty, domain)| domain.constraints().map(move |(_, constraint)| (ty, constraint)));
    let row = |(ty, constraint): (&Arc<TypeDesc>, &str)| {
        let schema = crate::schema_name(source, ty.schema);
        CONSTRAINTS.row(&[
            ("constraint_catalog", name(&database)),
            ("constraint_schema", name(&schema)),
            ("constraint_name", name(constraint)),
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&schema)),
            ("domain_name", name(&ty.name)),
            ("is_deferrable", text("NO")),
            ("initially_deferred", text("NO")),
        ])
    };
    checks.map(row).collect()
}

fn domain_udt_usage(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let row = |(ty, domain): (&Arc<TypeDesc>, &Domain)| {
        let (udt_schema, udt_name) = base_type_name(source, &types, domain);
        BELOW.row(&[
            ("udt_catalog", name(&database)),
            ("udt_schema", name(&udt_schema)),
            ("udt_name", name(&udt_name)),
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&crate::schema_name(source, ty.schema))),
            ("domain_name", name(&ty.name)),
        ])
    };
    let owns_base_type =
        |(_, domain): &(&Arc<TypeDesc>, &Domain)| source.has_privs_of_role(owner(&types, domain.base.oid()));
    all_domains(&types).filter(owns_base_type).map(row).collect()
}

/// Returns the owner of a type.
fn owner(types: &UserTypes, id: u32) -> u32 {
    types.iter().find(|ty| ty.id == id).map_or(OWNER, |ty| ty.owner)
}

/// Calls `make` for each column of each table and view, and collects the rows.
fn each_column(
    source: &dyn CatalogSource,
    make: impl Fn(&Relation, &RelationColumn) -> Option<Row>,
) -> Vec<Row> {
    let relations = relations(source, &KeyFilter::default());
    let listed = relations.iter().filter(|relation| match relation {
        Relation::Table(table) => table.view.is_none(),
        Relation::SystemView(_) | Relation::UserView(_) => true,
        _ => false,
    });
    let rows = |relation: &Relation| {
        let columns = relation.columns();
        columns.iter().filter_map(|column| make(relation, column)).collect::<Vec<Row>>()
    };
    listed.flat_map(rows).collect()
}

fn column_domain_usage(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    each_column(source, |relation, column| {
        let domain = types.iter().find(|ty| Some(ty.id) == column.ty.domain())?;
        if !source.has_privs_of_role(domain.owner) {
            return None;
        }
        Some(OF_COLUMNS.row(&[
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&crate::schema_name(source, domain.schema))),
            ("domain_name", name(&domain.name)),
            ("table_catalog", name(&database)),
            ("table_schema", name(&crate::schema_name(source, relation.schema()))),
            ("table_name", name(relation.name())),
            ("column_name", name(&column.name)),
        ]))
    })
}

fn column_udt_usage(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    each_column(source, |relation, column| {
        let udt = super::data_type::column_type(source, &types, column);
        source.has_privs_of_role(owner(&types, column.ty.kind.oid())).then(|| {
            TYPES_OF_COLUMNS.row(&[
                ("udt_catalog", name(&database)),
                ("udt_schema", name(&crate::schema_name(source, udt.schema))),
                ("udt_name", name(&udt.name)),
                ("table_catalog", name(&database)),
                ("table_schema", name(&crate::schema_name(source, relation.schema()))),
                ("table_name", name(relation.name())),
                ("column_name", name(&column.name)),
            ])
        })
    })
}
