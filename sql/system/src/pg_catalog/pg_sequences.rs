//! `pg_sequences`: sequences with their parameters and last values.

use crate::cell::*;
use crate::{CatalogSource, Row, SequenceEntry};

view! {
    PG_CATALOG "pg_sequences" 12048 { "schemaname" Name, "sequencename" Name, "sequenceowner" Name, "data_type" Regtype, "start_value" Int8, "min_value" Int8, "max_value" Int8, "increment_by" Int8, "cycle" Bool, "cache_size" Int8, "last_value" Int8 }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let roles = source.roles();
    crate::sequences(source, &VIEW)
        .into_iter()
        .map(|(table, SequenceEntry { sequence: s, last_value })| {
            VIEW.row(&[
                ("schemaname", name(&crate::schema_name(source, table.schema))),
                ("sequencename", name(&table.name)),
                ("sequenceowner", name(&crate::owner_name(&roles, &table))),
                ("data_type", oid(s.ty.oid())),
                ("start_value", Datum::Int8(s.start)),
                ("min_value", Datum::Int8(s.min)),
                ("max_value", Datum::Int8(s.max)),
                ("increment_by", Datum::Int8(s.increment)),
                ("cycle", flag(s.cycle)),
                ("cache_size", Datum::Int8(s.cache)),
                ("last_value", last_value.map_or(Datum::Null, Datum::Int8)),
            ])
        })
        .collect()
}
