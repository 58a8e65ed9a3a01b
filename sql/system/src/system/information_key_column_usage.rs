//! `information_schema.key_column_usage`: columns of keys and foreign keys.

use super::cell::*;
use super::constraints::{self, Kind};
use super::{CatalogSource, Row};
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;

view! {
    INFORMATION_SCHEMA "key_column_usage" 13329 { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "table_catalog" Name, "table_schema" Name, "table_name" Name, "column_name" Name, "ordinal_position" Int4, "position_in_unique_constraint" Int4 }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let mut rows = Vec::new();
    for table in super::tables(source) {
        let schema = super::schema_name(source, table.schema);
        for constraint in constraints::of(&table) {
            let parent = match &constraint.kind {
                Kind::Check(_) => continue,
                Kind::ForeignKey(key) => source.relation(key.table).map(|parent| (*key, parent)),
                Kind::PrimaryKey(_) | Kind::Unique(_) => None,
            };
            for (position, attnum) in constraint.columns.iter().enumerate() {
                let Some(column) = table.position_of(*attnum) else { continue };
                if !source.may(&table, Part::Column(*attnum), Rights::OF_COLUMN) {
                    continue;
                }
                let in_key = parent.as_ref().and_then(|(key, parent)| {
                    let referenced = parent.position_of(key.referenced[position])?;
                    parent.indexes[key.index_of(parent)?].positions().position(|at| at == referenced)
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
