//! `pg_tables`: tables with their schemas and owners.

use super::pg_class::has_triggers;
use super::pg_tablespace::tablespace_name;
use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_tables" 12033 { "schemaname" Name, "tablename" Name, "tableowner" Name, "tablespace" Name, "hasindexes" Bool, "hasrules" Bool, "hastriggers" Bool, "rowsecurity" Bool }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    let tables = KeyFilter::of(source, &VIEW).tables(source);
    tables
        .iter()
        .map(|t| {
            VIEW.row(&[
                ("schemaname", name(&crate::schema_name(source, t.schema))),
                ("tablename", name(&t.name)),
                ("tableowner", name(&crate::owner_name(&roles, t))),
                ("tablespace", tablespace_name(source, t)),
                ("hasindexes", flag(t.indexes.iter().any(|i| is_index_visible(t, i)))),
                ("hasrules", flag(!t.rules.is_empty())),
                ("hastriggers", flag(has_triggers(source, t))),
                ("rowsecurity", flag(t.row_security)),
            ])
        })
        .collect()
}
