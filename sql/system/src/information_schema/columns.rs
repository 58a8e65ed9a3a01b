//! `information_schema.columns`: columns of tables and system views.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::{Identity, SequenceDesc};

use super::data_type::{column_type, type_cells};
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::relation::{Relation, RelationColumn, relations};
use crate::{CatalogSource, Row, deparse};

view! {
    INFORMATION_SCHEMA "columns" 13295 { "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "ordinal_position" Int4, "column_default" Varchar, "is_nullable" Varchar, "data_type" Varchar, "character_maximum_length" Int4, "character_octet_length" Int4, "numeric_precision" Int4, "numeric_precision_radix" Int4, "numeric_scale" Int4, "datetime_precision" Int4, "interval_type" Varchar, "interval_precision" Int4, "character_set_catalog" Name, "character_set_schema" Name, "character_set_name" Name, "collation_catalog" Name, "collation_schema" Name, "collation_name" Name, "domain_catalog" Name, "domain_schema" Name, "domain_name" Name, "udt_catalog" Name, "udt_schema" Name, "udt_name" Name, "scope_catalog" Name, "scope_schema" Name, "scope_name" Name, "maximum_cardinality" Int4, "dtd_identifier" Name, "is_self_referencing" Varchar, "is_identity" Varchar, "identity_generation" Varchar, "identity_start" Varchar, "identity_increment" Varchar, "identity_maximum" Varchar, "identity_minimum" Varchar, "identity_cycle" Varchar, "is_generated" Varchar, "generation_expression" Varchar, "is_updatable" Varchar }
}

/// The names and other text values for one row of the view.
struct ColumnRowNames<'a> {
    database: &'a str,
    schema: &'a str,
    relation: &'a str,
    udt_schema: &'a str,
    udt_name: &'a str,
    data_type: &'a str,
    /// The domain's schema and name.
    domain: Option<(String, &'a str)>,
    default: Option<String>,
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let (database, types, catalog) = (source.database(), source.types(), source.objects());
    let mut rows = Vec::new();
    for relation in relations(source, &KeyFilter::of(source, &VIEW)) {
        let updatable = match &relation {
            Relation::Table(table) if table.view.is_some() => continue,
            Relation::Table(table) => vec![true; table.columns.len()],
            Relation::UserView(view) => {
                let commands = deparse::updatability(source, view, false);
                (0..view.columns.len()).map(|position| commands.is_updatable(Some(position))).collect()
            }
            Relation::SystemView(_) => Vec::new(),
            _ => continue,
        };
        let schema = crate::schema_name(source, relation.schema());
        let columns = match &relation {
            Relation::Table(table) | Relation::UserView(table) => table.columns.as_slice(),
            _ => &[],
        };
        let sequence = |column: &RelationColumn| {
            column.identity?;
            catalog.sequences_of_column(relation.oid(), column.number).next()?.sequence.clone()
        };
        for (position, column) in relation.columns().iter().enumerate() {
            if let Relation::Table(table) | Relation::UserView(table) = &relation
                && !source.has_any_privilege(table, Part::Column(column.number), Privileges::ALL_ON_COLUMN)
            {
                continue;
            }
            let domain = column.ty.domain().and_then(|oid| types.iter().find(|ty| ty.id == oid));
            let udt = column_type(source, &types, column);
            let names = ColumnRowNames {
                database: &database,
                schema: &schema,
                relation: relation.name(),
                udt_schema: &crate::schema_name(source, udt.schema),
                udt_name: &udt.name,
                data_type: &udt.data_type,
                domain: domain.map(|ty| (crate::schema_name(source, ty.schema), ty.name.as_str())),
                default: column
                    .default
                    .as_ref()
                    .map(|text| deparse::expression(source, text, columns, false).text),
            };
            let is_updatable = updatable.get(position) == Some(&true);
            let mut row = row(&names, column, is_updatable, sequence(column).as_ref());
            VIEW.set(&mut row, &super::data_type::collation_cells(source, column.ty));
            rows.push(row);
        }
    }
    rows
}

fn row(
    names: &ColumnRowNames<'_>,
    column: &RelationColumn,
    updatable: bool,
    identity: Option<&SequenceDesc>,
) -> Row {
    let ty = column.ty;
    let number_of = |n: Option<i64>| n.map_or(Datum::Null, |n| text(&n.to_string()));
    let (default, shown) = (names.default.as_deref(), |value: Option<&str>| value.map_or(Datum::Null, text));
    let mut row = VIEW.row(&[
        ("table_catalog", name(names.database)),
        ("table_schema", name(names.schema)),
        ("table_name", name(names.relation)),
        ("column_name", name(&column.name)),
        ("ordinal_position", int4(column.ordinal.into())),
        ("column_default", shown(default.filter(|_| !column.is_generated))),
        ("is_nullable", text(if column.not_null { "NO" } else { "YES" })),
        ("data_type", text(names.data_type)),
        ("domain_catalog", names.domain.as_ref().map_or(Datum::Null, |_| name(names.database))),
        ("domain_schema", names.domain.as_ref().map_or(Datum::Null, |(schema, _)| name(schema))),
        ("domain_name", names.domain.as_ref().map_or(Datum::Null, |(_, domain)| name(domain))),
        ("udt_catalog", name(names.database)),
        ("udt_schema", name(names.udt_schema)),
        ("udt_name", name(names.udt_name)),
        ("dtd_identifier", name(&column.ordinal.to_string())),
        ("is_self_referencing", text("NO")),
        ("is_identity", yes_or_no(identity.is_some())),
        (
            "identity_generation",
            shown(column.identity.map(|identity| match identity {
                Identity::Always => "ALWAYS",
                Identity::ByDefault => "BY DEFAULT",
            })),
        ),
        ("identity_start", number_of(identity.map(|s| s.start))),
        ("identity_increment", number_of(identity.map(|s| s.increment))),
        ("identity_maximum", number_of(identity.map(|s| s.max))),
        ("identity_minimum", number_of(identity.map(|s| s.min))),
        ("identity_cycle", yes_or_no(identity.is_some_and(|s| s.cycle))),
        ("is_generated", text(if column.is_generated { "ALWAYS" } else { "NEVER" })),
        ("generation_expression", shown(default.filter(|_| column.is_generated))),
        ("is_updatable", text(if updatable { "YES" } else { "NO" })),
    ]);
    VIEW.set(&mut row, &type_cells(ty));
    row
}
