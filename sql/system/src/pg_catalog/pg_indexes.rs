//! `pg_indexes`: indexes with their definitions.

use super::pg_tablespace::tablespace_name;
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_indexes" 12043 { "schemaname" Name, "tablename" Name, "indexname" Name, "tablespace" Name, "indexdef" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for table in KeyFilter::of(source, &VIEW).relations(source) {
        let schema = crate::schema_name(source, table.schema);
        for index in table.indexes.iter().filter(|i| is_index_visible(&table, i)) {
            rows.push(VIEW.row(&[
                ("schemaname", name(&schema)),
                ("tablename", name(&table.name)),
                ("indexname", name(&index.name)),
                ("tablespace", tablespace_name(source, &table)),
                ("indexdef", text(&crate::deparse::index(source, &table, index, false))),
            ]));
        }
    }
    rows
}
