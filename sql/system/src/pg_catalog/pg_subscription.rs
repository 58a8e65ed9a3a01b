//! `pg_subscription` and the other views of subscriptions.

use cairn_sql_catalog::descriptor::subscription::SubscriptionEntry;
use cairn_sql_catalog::system::inspect::SCHEMA as CAIRN_INTERNAL;
use cairn_sql_types::packed64;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! {
    PG_CATALOG {
        DEFINITIONS "pg_subscription" 6100 definitions { "oid" Oid, "subdbid" Oid, "subskiplsn" PgLsn, "subname" Name, "subowner" Oid, "subenabled" Bool, "subbinary" Bool, "substream" InternalChar, "subtwophasestate" InternalChar, "subdisableonerr" Bool, "subpasswordrequired" Bool, "subrunasowner" Bool, "subfailover" Bool, "subconninfo" Text, "subslotname" Name, "subsynccommit" Text, "subpublications" TextArray, "suborigin" Text }
        TABLES "pg_subscription_rel" 6102 tables { "srsubid" Oid, "srrelid" Oid, "srsubstate" InternalChar, "srsublsn" PgLsn }
        WORKERS "pg_stat_subscription" 12244 workers { "subid" Oid, "subname" Name, "worker_type" Text, "pid" Int4, "leader_pid" Int4, "relid" Oid, "received_lsn" PgLsn, "last_msg_send_time" TimestampTz, "last_msg_receipt_time" TimestampTz, "latest_end_lsn" PgLsn, "latest_end_time" TimestampTz }
        ERROR_COUNTS "pg_stat_subscription_stats" 12336 error_counts { "subid" Oid, "subname" Name, "apply_error_count" Int8, "sync_error_count" Int8, "confl_insert_exists" Int8, "confl_update_origin_differs" Int8, "confl_update_exists" Int8, "confl_update_missing" Int8, "confl_delete_origin_differs" Int8, "confl_delete_missing" Int8, "confl_multiple_unique_conflicts" Int8, "stats_reset" TimestampTz }
    }
}

views! {
    CAIRN_INTERNAL {
        STATUS "subscriptions" 13930 status { "database" Text, "name" Text, "enabled" Bool, "job_id" Int8, "applied_lsn" PgLsn, "ignored_tables" TextArray, "error_time" TimestampTz, "error_lsn" PgLsn, "error_code" Text, "error_message" Text, "error_detail" Text, "error_hint" Text }
    }
}

fn definitions(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |entry: &SubscriptionEntry| {
        let desc = &entry.desc;
        DEFINITIONS.row(&[
            ("oid", oid(desc.id)),
            ("subdbid", oid(entry.database)),
            ("subskiplsn", Datum::Int8(packed64::from_unsigned(entry.state.skip_lsn))),
            ("subname", name(&desc.name)),
            ("subowner", oid(desc.owner)),
            ("subenabled", flag(entry.is_enabled)),
            ("subbinary", flag(desc.binary)),
            ("substream", letter(if desc.streaming { b't' } else { b'f' })),
            ("subtwophasestate", letter(b'd')),
            ("subdisableonerr", flag(desc.disable_on_error)),
            ("subpasswordrequired", flag(true)),
            ("subrunasowner", flag(false)),
            ("subfailover", flag(false)),
            ("subconninfo", if source.is_superuser() { text(&entry.connection) } else { Datum::Null }),
            ("subslotname", desc.slot.as_deref().map_or(Datum::Null, name)),
            ("subsynccommit", text(&desc.synchronous_commit)),
            ("subpublications", texts(&desc.publications)),
            ("suborigin", text("any")),
        ])
    };
    source.subscriptions().iter().map(row).collect()
}

fn tables(source: &dyn CatalogSource) -> Vec<Row> {
    let mut rows = Vec::new();
    for entry in source.subscriptions() {
        // This omits dropped tables, and those of other databases.
        for (id, table) in entry.tables.iter().filter(|(id, _)| source.relation(**id).is_some()) {
            let state = match table.needs_copy {
                true if entry.is_enabled && entry.state.copying_table == *id => b'd',
                true => b'i',
                false if entry.state.applied_lsn < table.copied_lsn => b's',
                false => b'r',
            };
            rows.push(vec![oid(entry.desc.id), oid(*id), letter(state), lsn(table.copied_lsn)]);
        }
    }
    rows
}

fn workers(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |SubscriptionEntry { desc, state, is_enabled, .. }: &SubscriptionEntry| {
        let mut row = WORKERS.row(&[("subid", oid(desc.id)), ("subname", name(&desc.name))]);
        if *is_enabled && state.pid != 0 {
            let cells = [
                (
                    "worker_type",
                    text(if state.copying_table == 0 { "apply" } else { "table synchronization" }),
                ),
                ("pid", int4(state.pid as i32)),
                ("relid", if state.copying_table == 0 { Datum::Null } else { oid(state.copying_table) }),
                ("received_lsn", lsn(state.applied_lsn)),
                ("last_msg_send_time", time(state.send_time)),
                ("last_msg_receipt_time", time(state.receipt_time)),
                ("latest_end_lsn", lsn(state.applied_lsn)),
                ("latest_end_time", time(state.send_time)),
            ];
            WORKERS.set(&mut row, &cells);
        }
        row
    };
    source.subscriptions().iter().map(row).collect()
}

fn error_counts(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |SubscriptionEntry { desc, state, .. }: &SubscriptionEntry| {
        ERROR_COUNTS.row(&[
            ("subid", oid(desc.id)),
            ("subname", name(&desc.name)),
            ("apply_error_count", Datum::Int8(state.apply_errors)),
            ("sync_error_count", Datum::Int8(state.sync_errors)),
        ])
    };
    source.subscriptions().iter().map(row).collect()
}

fn status(source: &dyn CatalogSource) -> Vec<Row> {
    let row = |entry: &SubscriptionEntry| {
        let state = &entry.state;
        let mut row = STATUS.row(&[
            ("database", text(&entry.database_name)),
            ("name", text(&entry.desc.name)),
            ("enabled", flag(entry.is_enabled)),
            ("job_id", if state.job == 0 { Datum::Null } else { Datum::Int8(state.job as i64) }),
            ("applied_lsn", lsn(state.applied_lsn)),
            ("ignored_tables", texts(&entry.ignored_tables)),
        ]);
        if let Some(error) = &state.error {
            let cells = [
                ("error_time", time(error.time)),
                ("error_lsn", lsn(error.lsn)),
                ("error_code", text(&error.sqlstate)),
                ("error_message", text(&error.message)),
                ("error_detail", error.detail.as_deref().map_or(Datum::Null, text)),
                ("error_hint", error.hint.as_deref().map_or(Datum::Null, text)),
            ];
            STATUS.set(&mut row, &cells);
        }
        row
    };
    source.subscriptions().iter().map(row).collect()
}

fn lsn(position: u64) -> Datum {
    if position == 0 { Datum::Null } else { Datum::Int8(packed64::from_unsigned(position)) }
}

fn time(micros: i64) -> Datum {
    if micros == 0 { Datum::Null } else { Datum::Timestamp(micros) }
}

fn texts(values: &[String]) -> Datum {
    Datum::array(Text, values.iter().map(|value| text(value)).collect())
}
