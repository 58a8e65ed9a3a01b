//! The `pg_stat_progress_*` views: the long commands of all nodes.

use crate::cell::*;
use crate::{CatalogSource, Row, SystemView};

views! {
    PG_CATALOG {
        ANALYZE "pg_stat_progress_analyze" 12297 analyze { "pid" Int4, "datid" Oid, "datname" Name, "relid" Oid, "phase" Text, "sample_blks_total" Int8, "sample_blks_scanned" Int8, "ext_stats_total" Int8, "ext_stats_computed" Int8, "child_tables_total" Int8, "child_tables_done" Int8, "current_child_table_relid" Oid, "delay_time" Float8 }
        CLUSTER "pg_stat_progress_cluster" 12307 cluster { "pid" Int4, "datid" Oid, "datname" Name, "relid" Oid, "command" Text, "phase" Text, "cluster_index_relid" Oid, "heap_tuples_scanned" Int8, "heap_tuples_written" Int8, "heap_blks_total" Int8, "heap_blks_scanned" Int8, "index_rebuild_count" Int8 }
        COPY "pg_stat_progress_copy" 12322 copy { "pid" Int4, "datid" Oid, "datname" Name, "relid" Oid, "command" Text, "type" Text, "bytes_processed" Int8, "bytes_total" Int8, "tuples_processed" Int8, "tuples_excluded" Int8, "tuples_skipped" Int8 }
        CREATE_INDEX "pg_stat_progress_create_index" 12312 create_index { "pid" Int4, "datid" Oid, "datname" Name, "relid" Oid, "index_relid" Oid, "command" Text, "phase" Text, "lockers_total" Int8, "lockers_done" Int8, "current_locker_pid" Int8, "blocks_total" Int8, "blocks_done" Int8, "tuples_total" Int8, "tuples_done" Int8, "partitions_total" Int8, "partitions_done" Int8 }
        VACUUM "pg_stat_progress_vacuum" 12302 vacuum { "pid" Int4, "datid" Oid, "datname" Name, "relid" Oid, "phase" Text, "heap_blks_total" Int8, "heap_blks_scanned" Int8, "heap_blks_vacuumed" Int8, "index_vacuum_count" Int8, "max_dead_tuple_bytes" Int8, "dead_tuple_bytes" Int8, "num_dead_item_ids" Int8, "indexes_total" Int8, "indexes_processed" Int8, "delay_time" Float8 }
    }
}

fn analyze(source: &dyn CatalogSource) -> Vec<Row> {
    rows(source, &ANALYZE)
}

fn cluster(source: &dyn CatalogSource) -> Vec<Row> {
    rows(source, &CLUSTER)
}

fn copy(source: &dyn CatalogSource) -> Vec<Row> {
    rows(source, &COPY)
}

fn create_index(source: &dyn CatalogSource) -> Vec<Row> {
    rows(source, &CREATE_INDEX)
}

fn vacuum(source: &dyn CatalogSource) -> Vec<Row> {
    rows(source, &VACUUM)
}

/// Returns the view that shows a command. Any other builds indexes or rewrites a table.
fn view_of(command: &str) -> &'static SystemView {
    match command {
        "ANALYZE" => &ANALYZE,
        "CLUSTER" => &CLUSTER,
        "COPY FROM" | "COPY TO" => &COPY,
        "VACUUM" => &VACUUM,
        _ => &CREATE_INDEX,
    }
}

fn rows(source: &dyn CatalogSource, view: &SystemView) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for session in source.sessions() {
        let Some(progress) =
            session.progress.as_ref().filter(|found| view_of(&found.command).oid == view.oid)
        else {
            continue;
        };
        let count = |count: u64| Datum::Int8(count as i64);
        let cell = |(column, _): &(&str, TypeKind)| match *column {
            "pid" => int4(session.pid),
            "datid" => oid(crate::database_oid(source, &session.database)),
            "datname" => name(&session.database),
            _ if session.is_hidden => Datum::Null,
            "relid" => oid(progress.table),
            "index_relid" => oid(progress.index),
            "command" => text(&progress.command),
            "phase" => text(&progress.phase),
            "type" => text("PIPE"),
            "tuples_done" | "tuples_processed" | "heap_tuples_scanned" => count(progress.rows),
            "tuples_total" => count(progress.total_rows),
            "tuples_skipped" => count(progress.skipped_rows),
            "bytes_processed" => count(progress.bytes),
            "bytes_total" => count(0),
            _ => Datum::Null,
        };
        rows.push(view.columns.iter().map(cell).collect());
    }
    rows
}
