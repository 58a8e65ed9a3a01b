//! `pg_replication_slots` and `pg_stat_replication`: the slots and streams of the whole cluster.

use cairn_sql_catalog::oids;
use cairn_sql_catalog::replication_slot::timestamp_before;
use cairn_sql_catalog::system::inspect::SCHEMA as CAIRN_INTERNAL;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::packed64::from_unsigned;

use crate::cell::*;
use crate::{CatalogSource, Row};

views! { PG_CATALOG {
    PG_REPLICATION_SLOTS "pg_replication_slots" 12257 slots { "slot_name" Name, "plugin" Name, "slot_type" Text, "datoid" Oid, "database" Name, "temporary" Bool, "active" Bool, "active_pid" Int4, "xmin" Xid, "catalog_xmin" Xid, "restart_lsn" PgLsn, "confirmed_flush_lsn" PgLsn, "wal_status" Text, "safe_wal_size" Int8, "two_phase" Bool, "two_phase_at" PgLsn, "inactive_since" TimestampTz, "conflicting" Bool, "invalidation_reason" Text, "failover" Bool, "synced" Bool }
    PG_STAT_REPLICATION "pg_stat_replication" 12227 senders { "pid" Int4, "usesysid" Oid, "usename" Name, "application_name" Text, "client_addr" Inet, "client_hostname" Text, "client_port" Int4, "backend_start" TimestampTz, "backend_xmin" Xid, "state" Text, "sent_lsn" PgLsn, "write_lsn" PgLsn, "flush_lsn" PgLsn, "replay_lsn" PgLsn, "write_lag" Interval, "flush_lag" Interval, "replay_lag" Interval, "sync_priority" Int4, "sync_state" Text, "reply_time" TimestampTz }
} }

views! { CAIRN_INTERNAL {
    LAGS "replication_slots" 13931 lags { "slot_name" Name, "database" Name, "active" Bool, "lag_seconds" Float8, "retained_bytes" Int8, "invalidation_reason" Text }
} }

/// A sender that is further behind than this is in the state `catchup`.
const MAX_STREAMING_LAG_MICROS: i64 = 5_000_000;

fn slots(source: &dyn CatalogSource) -> Vec<Row> {
    let databases = source.databases();
    let rows = source.replication_slots().iter().filter_map(|slot| {
        let database = databases.iter().find(|database| database.id == slot.database)?;
        Some(PG_REPLICATION_SLOTS.row(&[
            ("slot_name", name(&slot.name)),
            ("plugin", name(slot.plugin_name())),
            ("slot_type", text("logical")),
            ("datoid", oid(database.id)),
            ("database", name(&database.name)),
            ("temporary", flag(slot.is_temporary)),
            ("active", flag(slot.owner.is_some())),
            ("active_pid", slot.owner.map_or(Datum::Null, |owner| int4(owner.pid as i32))),
            ("restart_lsn", lsn(slot.restart_lsn())),
            ("confirmed_flush_lsn", lsn(slot.confirmed_lsn)),
            ("wal_status", text(if slot.invalidation_reason.is_some() { "lost" } else { "reserved" })),
            ("two_phase", flag(false)),
            ("conflicting", flag(false)),
            (
                "invalidation_reason",
                slot.invalidation_reason.as_ref().map_or(Datum::Null, |_| text("wal_removed")),
            ),
            ("failover", flag(slot.failover)),
            ("synced", flag(false)),
        ]))
    });
    rows.collect()
}

fn lags(source: &dyn CatalogSource) -> Vec<Row> {
    let databases = source.databases();
    let rows = source.replication_slots().iter().zip(source.slot_lags()).filter_map(|(slot, lag)| {
        let database = databases.iter().find(|database| database.id == slot.database)?;
        Some(LAGS.row(&[
            ("slot_name", name(&slot.name)),
            ("database", name(&database.name)),
            ("active", flag(slot.owner.is_some())),
            ("lag_seconds", lag.map_or(Datum::Null, |lag| Datum::Float8(lag.micros as f64 / 1e6))),
            ("retained_bytes", lag.map_or(Datum::Null, |lag| Datum::Int8(lag.retained_bytes as i64))),
            ("invalidation_reason", slot.invalidation_reason.as_deref().map_or(Datum::Null, text)),
        ]))
    });
    rows.collect()
}

fn senders(source: &dyn CatalogSource) -> Vec<Row> {
    let (sessions, roles, now) = (source.sessions(), source.roles(), source.now() + EPOCH_UNIX_MICROS);
    let age = |position: u64| (now - timestamp_before(position).micros() as i64).max(0);
    let lag = |position: u64| match position {
        0 => Datum::Null,
        _ => Datum::Interval(cairn_sql_types::Interval { micros: age(position), ..Default::default() }),
    };
    let rows = source.replication_slots().iter().filter_map(|slot| {
        let (owner, sender) = slot.owner.zip(slot.sender)?;
        let session = sessions.iter().find(|session| session.pid == owner.pid as i32)?;
        let mut cells = vec![
            ("pid", int4(session.pid)),
            ("usesysid", roles.find(&session.user).map_or(Datum::Null, |role| oid(role.id))),
            ("usename", name(&session.user)),
            ("application_name", text(&session.application)),
        ];
        if !session.is_hidden {
            if let Some((address, port)) = session.connection.as_ref().map(|connection| connection.client) {
                cells.extend([("client_addr", Datum::Inet(address)), ("client_port", int4(port.into()))]);
            }
            cells.push(("backend_start", Datum::Timestamp(session.backend_start)));
        }
        if source.is_superuser() || source.has_privs_of_role(oids::READ_ALL_STATS) {
            let is_behind = age(sender.sent_lsn) > MAX_STREAMING_LAG_MICROS;
            cells.extend([
                ("state", text(if is_behind { "catchup" } else { "streaming" })),
                ("sent_lsn", lsn(sender.sent_lsn)),
                ("write_lsn", lsn(sender.written_lsn)),
                ("flush_lsn", lsn(sender.flushed_lsn)),
                ("replay_lsn", lsn(sender.applied_lsn)),
                ("write_lag", lag(sender.written_lsn)),
                ("flush_lag", lag(sender.flushed_lsn)),
                ("replay_lag", lag(sender.applied_lsn)),
                ("sync_priority", int4(0)),
                ("sync_state", text("async")),
            ]);
            cells.extend(
                (sender.reply_time != 0).then_some(("reply_time", Datum::Timestamp(sender.reply_time))),
            );
        }
        Some(PG_STAT_REPLICATION.row(&cells))
    });
    rows.collect()
}

fn lsn(position: u64) -> Datum {
    if position == 0 { Datum::Null } else { Datum::Int8(from_unsigned(position)) }
}
