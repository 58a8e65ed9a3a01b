//! `pg_enum`: labels of enum types.

use cairn_sql_types::enum_labels::sort_order;

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_enum" 3501 { "oid" Oid, "enumtypid" Oid, "enumsortorder" Float4, "enumlabel" Name }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for ty in source.types() {
        for label in ty.labels().into_iter().flat_map(|labels| labels.iter()) {
            rows.push(VIEW.row(&[
                ("oid", oid(label.id)),
                ("enumtypid", oid(ty.id)),
                ("enumsortorder", float4(sort_order(label.position))),
                ("enumlabel", name(&label.name)),
            ]));
        }
    }
    rows
}
