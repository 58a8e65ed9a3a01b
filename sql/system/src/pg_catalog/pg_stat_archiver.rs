//! `pg_stat_archiver`. Cairn has no WAL archiving, so the counters are 0.

use crate::cell::*;
use crate::{CatalogSource, Row};

view! {
    PG_CATALOG "pg_stat_archiver" 12285 { "archived_count" Int8, "last_archived_wal" Text, "last_archived_time" TimestampTz, "failed_count" Int8, "last_failed_wal" Text, "last_failed_time" TimestampTz, "stats_reset" TimestampTz }
}

fn rows(_: &dyn CatalogSource) -> Vec<Row> {
    vec![VIEW.row(&[("archived_count", Datum::Int8(0)), ("failed_count", Datum::Int8(0))])]
}
