//! `pg_attrdef`: column defaults. `adbin` holds the stored tree, which `pg_get_expr` deparses.

use std::sync::Arc;

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_attrdef" 2604 { "oid" Oid, "adrelid" Oid, "adnum" Int2, "adbin" PgNodeTree }
}

/// Returns the column defaults of `tables` as (OID, table, attribute number, stored text). The OIDs
/// are valid only if these are all relations.
pub(crate) fn defaults(tables: Vec<Arc<TableDesc>>) -> Vec<(u32, Arc<TableDesc>, i16, String)> {
    let mut all = Vec::new();
    for table in tables {
        for column in table.columns.iter().filter(|c| !c.hidden) {
            let Some(default) = column.visible_default() else { continue };
            let id = DEFAULT_OIDS + all.len() as u32;
            all.push((id, Arc::clone(&table), column.attnum, default.to_owned()));
        }
    }
    all
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |(id, table, attnum, default): (u32, Arc<TableDesc>, i16, String)| {
        VIEW.row(&[
            ("oid", oid(id)),
            ("adrelid", oid(table.id)),
            ("adnum", Datum::Int2(table.client_attnum(attnum))),
            ("adbin", text(&default)),
        ])
    };
    defaults(KeyFilter::of(source, &VIEW).relations(source)).into_iter().map(row).collect()
}
