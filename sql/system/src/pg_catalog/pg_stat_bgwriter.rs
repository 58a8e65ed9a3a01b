//! `pg_stat_bgwriter` and `pg_stat_checkpointer`. Cairn has neither process, so all counters are 0.

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    VIEW "pg_stat_bgwriter" 12289 writer { "buffers_clean" Int8, "maxwritten_clean" Int8, "buffers_alloc" Int8, "stats_reset" TimestampTz }
    CHECKPOINTER "pg_stat_checkpointer" 12402 checkpointer { "num_timed" Int8, "num_requested" Int8, "num_done" Int8, "restartpoints_timed" Int8, "restartpoints_req" Int8, "restartpoints_done" Int8, "write_time" Float8, "sync_time" Float8, "buffers_written" Int8, "slru_written" Int8, "stats_reset" TimestampTz }
} }

fn writer(source: &dyn CatalogSource) -> Vec<Row> {
    zeros(&VIEW, source)
}

fn checkpointer(source: &dyn CatalogSource) -> Vec<Row> {
    zeros(&CHECKPOINTER, source)
}

fn zeros(view: &SystemView, source: &dyn CatalogSource) -> Vec<Row> {
    let zero = |(_, kind): &(&str, TypeKind)| match *kind {
        TypeKind::Int8 => Datum::Int8(0),
        TypeKind::Float8 => Datum::Float8(0.0),
        // `stats_reset`: statistics start when the node does.
        _ => Datum::Timestamp(source.started()),
    };
    vec![view.columns.iter().map(zero).collect()]
}
