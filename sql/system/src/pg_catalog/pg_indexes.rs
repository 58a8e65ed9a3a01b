//! `pg_indexes`: indexes with their definitions.

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_indexes" 12043 { "schemaname" Name, "tablename" Name, "indexname" Name, "tablespace" Name, "indexdef" Text }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let by_table = KeyFilter::on(source, "tablename");
    let by_index = KeyFilter::on(source, "indexname");
    let mut rows = Vec::new();
    for table in source.relations().into_iter().filter(|table| by_table.accepts_name(&table.name)) {
        let schema = crate::schema_name(source, table.schema);
        for index in
            table.indexes.iter().filter(|i| by_index.accepts_name(&i.name) && is_index_visible(&table, i))
        {
            rows.push(VIEW.row(&[
                ("schemaname", name(&schema)),
                ("tablename", name(&table.name)),
                ("indexname", name(&index.name)),
                ("indexdef", text(&crate::deparse::index(source, &table, index, false))),
            ]));
        }
    }
    rows
}
