//! Domains as the standard's views tell of them, what they are over, and which columns have which types.

use std::sync::Arc;

use super::cell::*;
use super::information_type::{cells, scalar};
use super::relation::{Relation, RelationColumn, relations};
use super::{CatalogSource, Row, definition};
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::types::Domain;

views! { INFORMATION_SCHEMA {
    VIEW "domains" 13320 domains { "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "domain_default" Varchar, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name }
    CONSTRAINTS "domain_constraints" 13310 constraints { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "is_deferrable" Varchar, "initially_deferred" Varchar }
    BELOW "domain_udt_usage" 13315 below { "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "domain_catalog" Name, "domain_schema" Name, "domain_name" Name }
    OF_COLUMNS "column_domain_usage" 13280 of_columns { "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name }
    TYPES_OF_COLUMNS "column_udt_usage" 13290 types_of_columns { "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name }
} }

/// The users' types.
type Types = [Arc<TableDesc>];

fn all(types: &Types) -> impl Iterator<Item = (&Arc<TableDesc>, &Domain)> {
    types.iter().filter_map(|ty| Some((ty, ty.domain()?)))
}

/// Those that the session may use.
fn usable<'t>(
    source: &'t dyn CatalogSource,
    types: &'t Types,
) -> impl Iterator<Item = (&'t Arc<TableDesc>, &'t Domain)> {
    all(types).filter(move |(ty, _)| source.may(ty, Part::Whole, Rights::USAGE))
}

/// Schema and name of what a domain is over, which may be another one.
fn what_is_below(source: &dyn CatalogSource, types: &Types, domain: &Domain) -> (String, String) {
    let other = domain.over.and_then(|over| types.iter().find(|ty| ty.id == over));
    let (schema, name) = match other {
        Some(other) => (other.schema, other.name.clone()),
        None => super::type_name(source, types, domain.base.kind),
    };
    (super::schema_name(source, schema), name)
}

fn domains(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let row = |(ty, domain): (&Arc<TableDesc>, &Domain)| {
        let (udt_schema, udt_name) = what_is_below(source, &types, domain);
        let default = domain.default.as_ref();
        let default = default.map(|default| text(&definition::expression(source, default, &[], false).text));
        let mut row = VIEW.row(&[
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&super::schema_name(source, ty.schema))),
            ("domain_name", name(&ty.name)),
            ("data_type", text("USER-DEFINED")),
            ("domain_default", default.unwrap_or(Datum::Null)),
            ("udt_catalog", name(&database)),
            ("udt_schema", name(&udt_schema)),
            ("udt_name", name(&udt_name)),
            ("dtd_identifier", name("1")),
        ]);
        if domain.over.is_none() {
            VIEW.set(&mut row, &[("data_type", text(&scalar(domain.base.kind)))]);
            VIEW.set(&mut row, &cells(&database, domain.base, domain.collation.as_deref()));
        }
        row
    };
    usable(source, &types).map(row).collect()
}

fn constraints(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let checks =
        usable(source, &types).flat_map(|(ty, domain)| domain.checks.iter().map(move |check| (ty, check)));
    let row = |(ty, check): (&Arc<TableDesc>, &crate::types::domain::DomainCheck)| {
        let schema = super::schema_name(source, ty.schema);
        CONSTRAINTS.row(&[
            ("constraint_catalog", name(&database)),
            ("constraint_schema", name(&schema)),
            ("constraint_name", name(&check.name)),
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&schema)),
            ("domain_name", name(&ty.name)),
            ("is_deferrable", text("NO")),
            ("initially_deferred", text("NO")),
        ])
    };
    checks.map(row).collect()
}

fn below(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    let row = |(ty, domain): (&Arc<TableDesc>, &Domain)| {
        let (udt_schema, udt_name) = what_is_below(source, &types, domain);
        BELOW.row(&[
            ("udt_catalog", name(&database)),
            ("udt_schema", name(&udt_schema)),
            ("udt_name", name(&udt_name)),
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&super::schema_name(source, ty.schema))),
            ("domain_name", name(&ty.name)),
        ])
    };
    let is_own = |(_, domain): &(&Arc<TableDesc>, &Domain)| {
        source.acts_for(owner(&types, domain.over.unwrap_or(domain.base.kind.oid())))
    };
    all(&types).filter(is_own).map(row).collect()
}

/// Whose a type is.
fn owner(types: &Types, id: u32) -> u32 {
    types.iter().find(|ty| ty.id == id).map_or(OWNER, |ty| ty.owner)
}

/// What `make` makes of the columns of tables and views.
fn each_column(
    source: &dyn CatalogSource,
    make: impl Fn(&Relation, &RelationColumn) -> Option<Row>,
) -> Vec<Row> {
    let relations = relations(source);
    let shown = relations.iter().filter(|relation| match relation {
        Relation::Table(table) => table.view.is_none(),
        Relation::View(_) | Relation::UserView(_) => true,
        _ => false,
    });
    let rows = |relation: &Relation| {
        let columns = relation.columns();
        columns.iter().filter_map(|column| make(relation, column)).collect::<Vec<Row>>()
    };
    shown.flat_map(rows).collect()
}

fn of_columns(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    each_column(source, |relation, column| {
        let domain = types.iter().find(|ty| Some(ty.id) == column.domain)?;
        if !source.acts_for(domain.owner) {
            return None;
        }
        Some(OF_COLUMNS.row(&[
            ("domain_catalog", name(&database)),
            ("domain_schema", name(&super::schema_name(source, domain.schema))),
            ("domain_name", name(&domain.name)),
            ("table_catalog", name(&database)),
            ("table_schema", name(&super::schema_name(source, relation.schema()))),
            ("table_name", name(relation.name())),
            ("column_name", name(&column.name)),
        ]))
    })
}

fn types_of_columns(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types) = (source.database(), source.types());
    each_column(source, |relation, column| {
        let udt = super::information_type::of_column(source, &types, column);
        source.acts_for(owner(&types, column.ty.kind.oid())).then(|| {
            TYPES_OF_COLUMNS.row(&[
                ("udt_catalog", name(&database)),
                ("udt_schema", name(&super::schema_name(source, udt.schema))),
                ("udt_name", name(&udt.name)),
                ("table_catalog", name(&database)),
                ("table_schema", name(&super::schema_name(source, relation.schema()))),
                ("table_name", name(relation.name())),
                ("column_name", name(&column.name)),
            ])
        })
    })
}
