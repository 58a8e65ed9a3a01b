//! `pg_inherits`: the parents of child tables, partitions and partition indexes.

use crate::cell::*;
use crate::key_filter::KeyFilter;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_inherits" 2611 { "inhrelid" Oid, "inhparent" Oid, "inhseqno" Int4, "inhdetachpending" Bool }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |child: u32, parent: u32, number: i32, detach_pending: bool| {
        VIEW.row(&[
            ("inhrelid", oid(child)),
            ("inhparent", oid(parent)),
            ("inhseqno", int4(number)),
            ("inhdetachpending", flag(detach_pending)),
        ])
    };
    let (filter, catalog) = (KeyFilter::of(source, &VIEW), source.objects());
    let mut tables = filter.relations(source);
    if matches!(source.required_value("inhparent"), Some(Datum::Oid(_))) {
        tables = tables.iter().flat_map(|parent| catalog.children(parent.id)).cloned().collect();
    }
    let mut rows = Vec::new();
    for table in tables {
        rows.extend(
            table
                .parents
                .iter()
                .zip(1..)
                .map(|(parent, number)| row(table.id, *parent, number, table.detach_pending)),
        );
        rows.extend(table.indexes.iter().filter_map(|index| Some(row(index.id, index.parent?, 1, false))));
    }
    rows
}
