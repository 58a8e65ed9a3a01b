//! `pg_stat_bgwriter`. Cairn has no shared buffers and no background writer, so the counters are 0.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_stat_bgwriter" 12289 { "checkpoints_timed" Int8, "checkpoints_req" Int8, "checkpoint_write_time" Float8, "checkpoint_sync_time" Float8, "buffers_checkpoint" Int8, "buffers_clean" Int8, "maxwritten_clean" Int8, "buffers_backend" Int8, "buffers_backend_fsync" Int8, "buffers_alloc" Int8, "stats_reset" TimestampTz }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    let none = |(name, kind): &(&'static str, TypeKind)| match *kind {
        TypeKind::Int8 => (*name, Datum::Int8(0)),
        TypeKind::Float8 => (*name, Datum::Float8(0.0)),
        // `stats_reset`: statistics start when the node does.
        _ => (*name, Datum::Timestamp(source.started())),
    };
    vec![VIEW.row(&VIEW.columns.iter().map(none).collect::<Vec<_>>())]
}
