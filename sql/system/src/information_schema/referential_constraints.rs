//! `information_schema.referential_constraints`: foreign keys.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    INFORMATION_SCHEMA "referential_constraints" 13339 { "constraint_catalog" Name, "constraint_schema" Name, "constraint_name" Name, "unique_constraint_catalog" Name, "unique_constraint_schema" Name, "unique_constraint_name" Name, "match_option" Varchar, "update_rule" Varchar, "delete_rule" Varchar }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let database = source.database();
    let mut rows = Vec::new();
    for table in crate::tables(source).into_iter().filter(|table| crate::can_see_constraints(source, table)) {
        for key in &table.foreign_keys {
            let Some(parent) = source.relation(key.table) else { continue };
            let mut cells = vec![
                ("constraint_catalog", name(&database)),
                ("constraint_schema", name(&crate::schema_name(source, table.schema))),
                ("constraint_name", name(&key.name)),
                ("match_option", text(if key.full { "FULL" } else { "NONE" })),
                ("update_rule", text(key.on_update.as_sql())),
                ("delete_rule", text(key.on_delete.as_sql())),
            ];
            // A unique index that backs no constraint leaves these columns NULL.
            let index = key.referenced_index(&parent).map(|at| &parent.indexes[at]);
            if let Some(index) = index.filter(|index| index.constraint) {
                cells.push(("unique_constraint_catalog", name(&database)));
                cells.push(("unique_constraint_schema", name(&crate::schema_name(source, parent.schema))));
                cells.push(("unique_constraint_name", name(&index.name)));
            }
            rows.push(VIEW.row(&cells));
        }
    }
    rows
}
