//! `pg_stat_statements` and `pg_stat_statements_info`: this node's statement statistics, in the
//! format of PostgreSQL's extension.

use cairn_sql_catalog::system::StatementEntry;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    STATEMENTS "pg_stat_statements" 12400 statements { "userid" Oid, "dbid" Oid, "toplevel" Bool, "queryid" Int8, "query" Text, "plans" Int8, "total_plan_time" Float8, "min_plan_time" Float8, "max_plan_time" Float8, "mean_plan_time" Float8, "stddev_plan_time" Float8, "calls" Int8, "total_exec_time" Float8, "min_exec_time" Float8, "max_exec_time" Float8, "mean_exec_time" Float8, "stddev_exec_time" Float8, "rows" Int8, "shared_blks_hit" Int8, "shared_blks_read" Int8, "shared_blks_dirtied" Int8, "shared_blks_written" Int8, "local_blks_hit" Int8, "local_blks_read" Int8, "local_blks_dirtied" Int8, "local_blks_written" Int8, "temp_blks_read" Int8, "temp_blks_written" Int8, "shared_blk_read_time" Float8, "shared_blk_write_time" Float8, "local_blk_read_time" Float8, "local_blk_write_time" Float8, "temp_blk_read_time" Float8, "temp_blk_write_time" Float8, "wal_records" Int8, "wal_fpi" Int8, "wal_bytes" Numeric, "wal_buffers_full" Int8, "jit_functions" Int8, "jit_generation_time" Float8, "jit_inlining_count" Int8, "jit_inlining_time" Float8, "jit_optimization_count" Int8, "jit_optimization_time" Float8, "jit_emission_count" Int8, "jit_emission_time" Float8, "jit_deform_count" Int8, "jit_deform_time" Float8, "parallel_workers_to_launch" Int8, "parallel_workers_launched" Int8, "stats_since" TimestampTz, "minmax_stats_since" TimestampTz }
    INFO "pg_stat_statements_info" 12401 info { "dealloc" Int8, "stats_reset" TimestampTz }
} }

/// Returns `queryid` and `query`. Every role can see who ran a statement, but these may be hidden.
pub(crate) fn id_and_query(statement: &StatementEntry) -> (Datum, Datum) {
    match &statement.text {
        Some(sql) => (Datum::Int8(statement.key.id), text(sql)),
        None => (Datum::Null, text("<insufficient privilege>")),
    }
}

fn statements(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |statement: StatementEntry| {
        let (stats, (id, query)) = (statement.stats, id_and_query(&statement));
        let mut row = STATEMENTS.row(&[
            ("userid", oid(statement.key.role)),
            ("dbid", oid(statement.key.database)),
            ("toplevel", flag(true)),
            ("queryid", id),
            ("query", query),
            ("calls", Datum::Int8(stats.calls)),
            ("total_exec_time", Datum::Float8(stats.total)),
            ("min_exec_time", Datum::Float8(stats.min)),
            ("max_exec_time", Datum::Float8(stats.max)),
            ("mean_exec_time", Datum::Float8(stats.mean)),
            ("stddev_exec_time", Datum::Float8(stats.stddev())),
            ("rows", Datum::Int8(stats.rows)),
        ]);
        // Planning is not tracked, as in PostgreSQL's default, and there is no JIT, so those
        // columns are 0. Block counters are not tracked and stay NULL.
        for (cell, (column, kind)) in row.iter_mut().zip(STATEMENTS.columns) {
            if *column == "plans" || column.ends_with("_plan_time") || column.starts_with("jit_") {
                *cell = if *kind == Int8 { Datum::Int8(0) } else { Datum::Float8(0.0) };
            }
        }
        row
    };
    source.statements().into_iter().map(row).collect()
}

fn info(source: &dyn CatalogSource) -> Vec<Row> {
    let (evictions, since) = source.statement_stats_info();
    vec![vec![Datum::Int8(evictions), Datum::Timestamp(since)]]
}
