//! `information_schema.key_column_usage`: columns of keys and foreign keys.

use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::privilege::Privileges;

use super::constraints::{self, TableConstraintKind};
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "key_column_usage" 13329 { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "ordinal_position" Int4, "position_in_unique_constraint" Int4 }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW).tables(source) {
        let schema = crate::schema_name(source, table.schema);
        for constraint in constraints::of_table(&table) {
            let parent = match &constraint.kind {
                TableConstraintKind::Check(_) => continue,
                TableConstraintKind::ForeignKey(key) => {
                    source.relation(key.table).map(|parent| (*key, parent))
                }
                TableConstraintKind::PrimaryKey(_) | TableConstraintKind::Unique(_) => None,
            };
            for (position, attnum) in constraint.columns.iter().enumerate() {
                let Some(column) = table.position_of(*attnum) else { continue };
                if !source.has_any_privilege(&table, Part::Column(*attnum), Privileges::ALL_ON_COLUMN) {
                    continue;
                }
                let in_key = parent.as_ref().and_then(|(key, parent)| {
                    let referenced = parent.position_of(key.referenced[position])?;
                    parent.indexes[key.referenced_index(parent)?].positions().position(|at| at == referenced)
                });
                rows.push(VIEW.row(&[
                    ("constraint_catalog", name(&database)),
                    ("constraint_schema", name(&schema)),
                    ("constraint_name", name(&constraint.name)),
                    ("table_catalog", name(&database)),
                    ("table_schema", name(&schema)),
                    ("table_name", name(&table.name)),
                    ("column_name", name(&table.columns[column].name)),
                    ("ordinal_position", int4(position as i32 + 1)),
                    (
                        "position_in_unique_constraint",
                        in_key.map_or(Datum::Null, |position| int4(position as i32 + 1)),
                    ),
                ]));
            }
        }
    }
    rows
}
