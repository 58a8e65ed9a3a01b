//! `pg_stat_database` and `pg_stat_database_conflicts`. The counters cover this node since it
//! started or reset them. Those of blocks and checksums, and `sessions_abandoned`, are NULL.

use std::sync::atomic::Ordering;

use cairn_sql_catalog::DatabaseDesc;
use cairn_sql_catalog::system::database_stats::StatCounter;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;

use crate::cell::*;
use crate::{CatalogSource, Row, Rows};

view! {
    PG_CATALOG "pg_stat_database" 12266 { "datid" Oid, "datname" Name, "numbackends" Int4, "xact_commit" Int8, "xact_rollback" Int8, "blks_read" Int8, "blks_hit" Int8, "tup_returned" Int8, "tup_fetched" Int8, "tup_inserted" Int8, "tup_updated" Int8, "tup_deleted" Int8, "conflicts" Int8, "temp_files" Int8, "temp_bytes" Int8, "deadlocks" Int8, "checksum_failures" Int8, "checksum_last_failure" TimestampTz, "blk_read_time" Float8, "blk_write_time" Float8, "session_time" Float8, "active_time" Float8, "idle_in_transaction_time" Float8, "sessions" Int8, "sessions_abandoned" Int8, "sessions_fatal" Int8, "sessions_killed" Int8, "parallel_workers_to_launch" Int8, "parallel_workers_launched" Int8, "stats_reset" TimestampTz }
}

fn rows(source: &dyn CatalogSource) -> Vec<Row> {
    source.collect_scans();
    let (databases, sessions) = (source.databases(), source.sessions());
    let count = |counter: &StatCounter| Datum::Int8(counter.get() as i64);
    let millis = |micros: &StatCounter| Datum::Float8(micros.get() as f64 / 1e3);
    databases
        .iter()
        .map(|database| {
            let present = sessions.iter().filter(|session| session.database == database.name).count();
            let stats = source.database_stats(database.id);
            let reset_at = stats.reset_at.load(Ordering::Relaxed) as i64 - EPOCH_UNIX_MICROS;
            VIEW.row(&[
                ("datid", oid(database.id)),
                ("datname", name(&database.name)),
                ("numbackends", int4(present as i32)),
                ("xact_commit", count(&stats.xact_commit)),
                ("xact_rollback", count(&stats.xact_rollback)),
                ("tup_returned", count(&stats.tup_returned)),
                ("tup_fetched", count(&stats.tup_fetched)),
                ("tup_inserted", count(&stats.tup_inserted)),
                ("tup_updated", count(&stats.tup_updated)),
                ("tup_deleted", count(&stats.tup_deleted)),
                ("temp_files", count(&stats.temp_files)),
                ("temp_bytes", count(&stats.temp_bytes)),
                ("deadlocks", count(&stats.deadlocks)),
                ("sessions", count(&stats.sessions)),
                ("sessions_fatal", count(&stats.sessions_fatal)),
                ("sessions_killed", count(&stats.sessions_killed)),
                ("session_time", millis(&stats.session_micros)),
                ("active_time", millis(&stats.active_micros)),
                ("idle_in_transaction_time", millis(&stats.idle_in_transaction_micros)),
                ("stats_reset", Datum::Timestamp(reset_at.max(source.started()))),
                // Conflicts with recovery occur only on a PostgreSQL standby.
                ("conflicts", Datum::Int8(0)),
            ])
        })
        .collect()
}

/// `pg_stat_database_conflicts`: queries cancelled by recovery. Always 0.
pub(crate) static CONFLICTS: SystemView = SystemView {
    schema: PG_CATALOG,
    name: "pg_stat_database_conflicts",
    oid: 12271,
    columns: &[
        ("datid", TypeKind::Oid),
        ("datname", TypeKind::Name),
        ("confl_tablespace", TypeKind::Int8),
        ("confl_lock", TypeKind::Int8),
        ("confl_snapshot", TypeKind::Int8),
        ("confl_bufferpin", TypeKind::Int8),
        ("confl_deadlock", TypeKind::Int8),
        ("confl_active_logicalslot", TypeKind::Int8),
    ],
    rows: Rows::Catalog(conflicts),
};

fn conflicts(source: &dyn CatalogSource) -> Vec<Row> {
    let databases = source.databases();
    let row = |database: &std::sync::Arc<DatabaseDesc>| {
        let none = std::iter::repeat_n(Datum::Int8(0), CONFLICTS.columns.len() - 2);
        [oid(database.id), name(&database.name)].into_iter().chain(none).collect()
    };
    databases.iter().map(row).collect()
}
