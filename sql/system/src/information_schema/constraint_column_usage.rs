//! `information_schema.constraint_column_usage`: the columns that constraints use. For a foreign
//! key, these are the referenced columns.

use std::sync::Arc;

use super::constraints::{self, TableConstraintKind};
use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "constraint_column_usage" 13300 { "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let mut rows = Vec::new();
    for table in crate::tables(source) {
        for constraint in constraints::of_table(&table) {
            let (used, columns) = match &constraint.kind {
                TableConstraintKind::ForeignKey(key) => match source.relation(key.table) {
                    Some(parent) => (parent, &key.referenced),
                    None => continue,
                },
                _ => (Arc::clone(&table), &constraint.columns),
            };
            if !source.has_privs_of_role(used.owner) {
                continue;
            }
            for column in columns.iter().filter_map(|attnum| used.position_of(*attnum)) {
                rows.push(VIEW.row(&[
                    ("table_catalog", name(&database)),
                    ("table_schema", name(&crate::schema_name(source, used.schema))),
                    ("table_name", name(&used.name)),
                    ("column_name", name(&used.columns[column].name)),
                    ("constraint_catalog", name(&database)),
                    ("constraint_schema", name(&crate::schema_name(source, table.schema))),
                    ("constraint_name", name(&constraint.name)),
                ]));
            }
        }
    }
    rows
}
