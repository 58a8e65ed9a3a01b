//! `pg_sequence`: parameters of sequences.

use crate::cell::*;
use crate::{CatalogSource, Row, SequenceEntry};

view! {
    PG_CATALOG "pg_sequence" 2224 { "seqrelid" Oid, "seqtypid" Oid, "seqstart" Int8, "seqincrement" Int8, "seqmax" Int8, "seqmin" Int8, "seqcache" Int8, "seqcycle" Bool }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    crate::sequences(source, &VIEW)
        .into_iter()
        .map(|(table, SequenceEntry { sequence: s, .. })| {
            VIEW.row(&[
                ("seqrelid", oid(table.id)),
                ("seqtypid", oid(s.ty.oid())),
                ("seqstart", Datum::Int8(s.start)),
                ("seqincrement", Datum::Int8(s.increment)),
                ("seqmax", Datum::Int8(s.max)),
                ("seqmin", Datum::Int8(s.min)),
                ("seqcache", Datum::Int8(s.cache)),
                ("seqcycle", flag(s.cycle)),
            ])
        })
        .collect()
}
