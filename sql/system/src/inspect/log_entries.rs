//! `cairn_internal.log_entries`: the log, an entry a row.

use std::sync::Arc;

use cairn_kv::effects::Effects;
use cairn_kv::mvcc::{TxnId, parse_lock_key};
use cairn_kv::{Timestamp, local_keys};
use cairn_raft::command::Body;
use cairn_raft::log_reader::{Fate, LogEntry, LogReader};

use super::objects::storage;
use super::{ROWS, hlc, number, time};
use crate::Result;
use crate::catalog::system::Row;
use crate::catalog::system::inspect::{Inspected, StoreRows, Wanted};
use crate::types::Datum;

table! {
    "log_entries" 13904 { "range_id" Int8, "log_index" Int8, "term" Int8, "kind" Text, "state" Text, "transaction_id" Uuid, "committed_at" TimestampTz, "writes" Int8, "bytes" Int8, "hlc" Text }
}

fn open(inspected: &Inspected, _: &Wanted) -> Result<Box<dyn StoreRows>> {
    Ok(Box::new(Entries(reader(inspected)?)))
}

/// At the beginning of a store's log.
pub(super) fn reader(inspected: &Inspected) -> Result<LogReader> {
    LogReader::open(Arc::clone(&inspected.log), &*inspected.engine).map_err(storage)
}

struct Entries(LogReader);

impl StoreRows for Entries {
    fn more(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        while rows.len() < ROWS {
            let Some(entries) = self.0.next_entries().map_err(storage)? else { return Ok(false) };
            for entry in entries {
                rows.push(row(&entry)?);
            }
        }
        Ok(true)
    }
}

fn row(entry: &LogEntry) -> Result<Row> {
    let (kind, transaction, writes) = match entry.payload.as_ref().map(|payload| &payload.body) {
        None => ("term", Transaction::default(), 0),
        Some(Body::Lease(_)) => ("lease", Transaction::default(), 0),
        Some(Body::Descriptor(_)) => ("replicas", Transaction::default(), 0),
        Some(Body::Split(_)) => ("split", Transaction::default(), 0),
        Some(Body::Merge(_)) => ("merge", Transaction::default(), 0),
        Some(Body::Mark(_)) => ("boundary", Transaction::default(), 0),
        Some(Body::Command(effects)) => {
            let writes = effects.writes.len() + effects.locks.len();
            (kind_of(effects), Transaction::of(effects)?, writes)
        }
    };
    Ok(vec![
        number(entry.range),
        number(entry.index),
        number(entry.term),
        Datum::text(kind),
        Datum::text(state(entry.fate)),
        transaction.id.map_or(Datum::Null, Datum::Uuid),
        time(transaction.committed),
        number(writes as u64),
        number(entry.bytes as u64),
        hlc(transaction.committed),
    ])
}

/// What an entry's fate is called.
pub(super) fn state(fate: Fate) -> &'static str {
    match fate {
        Fate::Applied => "committed",
        Fate::Void => "rejected",
        Fate::Unknown => "unknown",
        Fate::Replaced => "replaced",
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

/// The transaction that a command is of.
#[derive(Default)]
pub(super) struct Transaction {
    pub(super) id: Option<TxnId>,
    /// Zero: the command does not commit it.
    pub(super) committed: Timestamp,
}

impl Transaction {
    pub(super) fn of(effects: &Effects) -> Result<Transaction> {
        let marker = effects.local.iter().find(|write| local_keys::is_commit_marker(&write.key));
        if let Some(write) = marker {
            let (_, _, id) = local_keys::parse_commit_marker(&write.key).map_err(storage)?;
            let committed = write.value.as_deref().map(local_keys::parse_commit_marker_value);
            let committed = committed.transpose().map_err(storage)?.unwrap_or_default();
            return Ok(Transaction { id: Some(id), committed });
        }
        if let Some(span) = effects.resolves.first() {
            let id = TxnId::try_from(&span.txn_id[..]).ok();
            return Ok(Transaction { id, committed: Timestamp(span.commit_ts) });
        }
        let lock =
            effects.locks.first().map(|lock| parse_lock_key(&lock.key)).transpose().map_err(storage)?;
        // Versions that take the place of its intents.
        let committed = effects
            .writes
            .first()
            .filter(|_| lock.is_some())
            .map_or(Timestamp::ZERO, |write| Timestamp(write.ts));
        Ok(Transaction { id: lock.map(|(_, _, id)| id), committed })
    }
}
