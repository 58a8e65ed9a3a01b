//! `cairn_internal.log_entries`: the Raft log, one row per entry.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_kv::effects::Effects;
use cairn_kv::mvcc::{TxnId, parse_lock_key};
use cairn_kv::{Timestamp, local_keys};
use cairn_raft::command::Body;
use cairn_raft::wal::reader::{EntryStatus, LogEntry, LogReader};
use cairn_sql_catalog::system::Row;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};

use super::objects::storage_error;
use super::{BATCH_ROWS, hlc, number, time};

table! {
    "log_entries" 13904 { "shard_id" Int8, "log_index" Int8, "term" Int8, "kind" Text, "state" Text, "transaction_id" Uuid, "committed_at" TimestampTz, "writes" Int8, "bytes" Int8, "hlc" Text }
}

fn open(inspected: &InspectedStore, _: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    Ok(Box::new(Entries(reader(inspected)?)))
}

/// Opens a reader at the start of the store's log.
pub(super) fn reader(inspected: &InspectedStore) -> Result<LogReader> {
    LogReader::open(Arc::clone(&inspected.log), &*inspected.engine).map_err(storage_error)
}

struct Entries(LogReader);

impl StoreRows for Entries {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        while rows.len() < BATCH_ROWS {
            let Some(entries) = self.0.next_entries().map_err(storage_error)? else { return Ok(false) };
            for entry in entries {
                rows.push(row(&entry)?);
            }
        }
        Ok(true)
    }
}

fn row(entry: &LogEntry) -> Result<Row> {
    let (kind, transaction, writes) = match entry.payload.as_ref().map(|payload| &payload.body) {
        None => ("term", CommandTxn::default(), 0),
        Some(Body::Lease(_)) => ("lease", CommandTxn::default(), 0),
        Some(Body::Descriptor(_)) => ("replicas", CommandTxn::default(), 0),
        Some(Body::Split(_)) => ("split", CommandTxn::default(), 0),
        Some(Body::Merge(_)) => ("merge", CommandTxn::default(), 0),
        Some(Body::ChecksumPoint(_)) => ("checksum", CommandTxn::default(), 0),
        Some(Body::Freeze(_)) => ("freeze", CommandTxn::default(), 0),
        Some(Body::DescriptorUpdate(_) | Body::Obsolete) => ("descriptor", CommandTxn::default(), 0),
        Some(Body::Command(effects)) => {
            let writes = effects.writes.len() + effects.locks.len();
            (kind_of(effects), CommandTxn::from_effects(effects)?, writes)
        }
    };
    Ok(vec![
        number(entry.shard),
        number(entry.index),
        number(entry.term),
        Datum::text(kind),
        Datum::text(state(entry.status)),
        transaction.id.map_or(Datum::Null, Datum::Uuid),
        time(transaction.committed),
        number(writes as u64),
        number(entry.bytes as u64),
        hlc(transaction.committed),
    ])
}

/// Returns the `state` column for an entry's status.
pub(super) fn state(status: EntryStatus) -> &'static str {
    match status {
        EntryStatus::Applied => "committed",
        EntryStatus::Void => "rejected",
        EntryStatus::Unknown => "unknown",
        EntryStatus::Replaced => "replaced",
    }
}

fn kind_of(effects: &Effects) -> &'static str {
    let commits = effects.local.iter().any(|write| local_keys::is_commit_marker(&write.key));
    match effects {
        _ if commits => "commit",
        Effects { resolves, .. } if !resolves.is_empty() => "resolve",
        Effects { locks, .. } if !locks.is_empty() => "intents",
        Effects { clears, .. } if !clears.is_empty() => "clear",
        Effects { thresholds: Some(_), .. } => "thresholds",
        _ => "other",
    }
}

/// The transaction that a command belongs to.
#[derive(Default)]
pub(super) struct CommandTxn {
    pub(super) id: Option<TxnId>,
    /// The commit timestamp, or zero if the command does not commit the transaction.
    pub(super) committed: Timestamp,
}

impl CommandTxn {
    pub(super) fn from_effects(effects: &Effects) -> Result<CommandTxn> {
        let marker = effects.local.iter().find(|write| local_keys::is_commit_marker(&write.key));
        if let Some(write) = marker {
            let (_, _, id) = local_keys::parse_commit_marker(&write.key).map_err(storage_error)?;
            let committed = write.value.as_deref().map(local_keys::parse_commit_marker_value);
            let committed = committed.transpose().map_err(storage_error)?.unwrap_or_default();
            return Ok(CommandTxn { id: Some(id), committed });
        }
        if let Some(span) = effects.resolves.first() {
            let id = TxnId::try_from(&span.txn_id[..]).ok();
            return Ok(CommandTxn { id, committed: Timestamp(span.commit_ts) });
        }
        if let Some(write) = effects.writes.first()
            && let Some(id) = removed_intents(effects)?.get(&write.key[..])
        {
            return Ok(CommandTxn { id: Some(*id), committed: Timestamp(write.ts) });
        }
        let lock =
            effects.locks.first().map(|lock| parse_lock_key(&lock.key)).transpose().map_err(storage_error)?;
        Ok(CommandTxn { id: lock.map(|(_, _, id)| id), committed: Timestamp::ZERO })
    }
}

/// Returns the transaction of each intent that a command removes, by key. One command can replace
/// the intents of several transactions with their committed versions.
pub(super) fn removed_intents(effects: &Effects) -> Result<BTreeMap<&[u8], TxnId>> {
    let removals = effects.locks.iter().filter(|lock| lock.value.is_none());
    removals
        .map(|lock| parse_lock_key(&lock.key).map(|(key, _, id)| (key, id)).map_err(storage_error))
        .collect()
}
