//! `cairn_internal.log_writes`: the writes in the Raft log, with the entry and the transaction of
//! each.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_kv::mvcc::block::values;
use cairn_kv::mvcc::{ProvisionalValue, Strength, TxnId, decode_lock_value, parse_lock_key};
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, local_keys};
use cairn_raft::command::Body;
use cairn_raft::wal::reader::{EntryStatus, LogEntry, LogReader};
use cairn_sql_catalog::system::Row;
use cairn_sql_catalog::system::inspect::{ColumnFilters, InspectedStore, StoreRows};
use cairn_sql_types::{Datum, Result};
use cairn_txn::leaseholder::commit::record::{RecordStatus, TxnRecord};

use super::log_entries::{CommandTxn, reader, removed_intents, state};
use super::objects::{StoreObjects, storage_error};
use super::{BATCH_ROWS, hlc, key_columns, number, text, time};

table! {
    "log_writes" 13905 { "table_name" Text, "index_name" Text, "key" Text, "row" Json, "operation" Text, "transaction_id" Uuid, "committed_at" TimestampTz, "state" Text, "shard_id" Int8, "log_index" Int8, "hlc" Text }
}

/// The state of a multi-shard commit whose outcome is not in the log. It has committed if all its
/// participants have voted.
const STAGING: &str = "staging";

/// The commit timestamp and state of each transaction that wrote intents.
type CommitIndex = BTreeMap<TxnId, (Timestamp, &'static str)>;

struct Writes {
    reader: LogReader,
    objects: StoreObjects,
    commits: CommitIndex,
    /// The key spans that the query selects.
    spans: Vec<(Bytes, Bytes)>,
    /// Entries that were read but not yet returned.
    entries: VecDeque<LogEntry>,
}

fn open(inspected: &InspectedStore, filters: &ColumnFilters) -> Result<Box<dyn StoreRows>> {
    let objects = StoreObjects::read(&*inspected.engine)?;
    let spans = objects.spans(filters);
    let reader = reader(inspected)?;
    let commits = build_commit_index(reader.reopen().map_err(storage_error)?)?;
    Ok(Box::new(Writes { reader, objects, commits, spans, entries: VecDeque::new() }))
}

fn build_commit_index(mut reader: LogReader) -> Result<CommitIndex> {
    let (mut commits, records) = (BTreeMap::new(), local_keys::txn_record_prefix());
    while let Some(entries) = reader.next_entries().map_err(storage_error)? {
        for entry in
            entries.iter().filter(|entry| matches!(entry.status, EntryStatus::Applied | EntryStatus::Unknown))
        {
            let Some(Body::Command(effects)) = entry.payload.as_ref().map(|payload| &payload.body) else {
                continue;
            };
            for write in effects.local.iter().filter(|write| write.key.starts_with(&records)) {
                let (_, id) = local_keys::parse_txn_record(&write.key).map_err(storage_error)?;
                match write.value.as_deref().map(TxnRecord::read).transpose().map_err(storage_error)? {
                    Some(record) if record.status() == RecordStatus::Staging => {
                        commits.entry(id).or_insert((Timestamp(record.commit_ts), STAGING));
                    }
                    Some(record) if record.status() == RecordStatus::Committed => {
                        commits.insert(id, (Timestamp(record.commit_ts), state(entry.status)));
                    }
                    None if commits.get(&id).is_some_and(|(_, state)| *state == STAGING) => {
                        commits.remove(&id);
                    }
                    _ => {}
                }
            }
            let mut removed = removed_intents(effects)?;
            // A second version of the key belongs to the entry's own transaction.
            for write in &effects.writes {
                commits.extend(
                    removed.remove(&write.key[..]).map(|id| (id, (Timestamp(write.ts), state(entry.status)))),
                );
            }
            // Skip the common case of a one-entry commit, which holds its own writes and a marker.
            if let CommandTxn { id: Some(id), committed } = CommandTxn::from_effects(effects)?
                && (effects.writes.is_empty() || effects.local.len() != 1)
                && !committed.is_zero()
            {
                commits.insert(id, (committed, state(entry.status)));
            }
        }
    }
    Ok(commits)
}

impl StoreRows for Writes {
    fn next_batch(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        while rows.len() < BATCH_ROWS {
            match self.entries.pop_front() {
                Some(entry) => self.push_rows(&entry, rows)?,
                None => match self.reader.next_entries().map_err(storage_error)? {
                    Some(entries) => self.entries = entries.into(),
                    None => return Ok(false),
                },
            }
        }
        Ok(true)
    }
}

impl Writes {
    fn push_rows(&self, entry: &LogEntry, rows: &mut Vec<Row>) -> Result<()> {
        let Some(Body::Command(effects)) = entry.payload.as_ref().map(|payload| &payload.body) else {
            return Ok(());
        };
        let (transaction, mut removed) = (CommandTxn::from_effects(effects)?, removed_intents(effects)?);
        let is_selected = |key: &[u8]| self.spans.iter().any(|(start, end)| in_span(key, start, end));
        for write in effects.writes.iter().filter(|write| is_selected(&write.key)) {
            let operation = match (&write.value, &write.log_entry) {
                (Some(_), _) => "write",
                (None, Some(_)) => "change log",
                (None, None) => "delete",
            };
            let outcome = (Timestamp(write.ts), state(entry.status));
            rows.push(self.row(
                entry,
                (removed.remove(&write.key[..]).or(transaction.id), outcome),
                &write.key,
                operation,
                write.value.as_ref(),
            )?);
        }
        for lock in &effects.locks {
            let (key, strength, id) = parse_lock_key(&lock.key).map_err(storage_error)?;
            let intents = match &lock.value {
                Some(value) => decode_lock_value(&lock.key, value.clone()).and_then(|lock| values(key, lock)),
                None => Ok(vec![(Bytes::copy_from_slice(key), Vec::new())]),
            };
            let outcome = match (entry.status, self.commits.get(&id)) {
                (EntryStatus::Applied, Some(outcome)) => *outcome,
                (EntryStatus::Applied, None) => (Timestamp::ZERO, "uncommitted"),
                (status, _) => (Timestamp::ZERO, state(status)),
            };
            for (key, mut values) in
                intents.map_err(storage_error)?.into_iter().filter(|(key, _)| is_selected(key))
            {
                let last: Option<ProvisionalValue> = values.pop();
                let operation = match (&last, strength) {
                    (Some(last), _) if last.value.is_some() => "intent to write",
                    (Some(last), _) if last.log_entry.is_some() => "change log",
                    (Some(_), _) => "intent to delete",
                    (None, Strength::Intent) => "intent removed",
                    (None, _) => "lock",
                };
                let value = last.and_then(|last| last.value);
                rows.push(self.row(entry, (Some(id), outcome), &key, operation, value.as_ref())?);
            }
        }
        Ok(())
    }

    fn row(
        &self,
        entry: &LogEntry,
        (transaction, (committed, state)): (Option<TxnId>, (Timestamp, &str)),
        key: &[u8],
        operation: &str,
        value: Option<&Bytes>,
    ) -> Result<Row> {
        let row = value.map(|value| self.objects.row(key, value)).transpose()?.flatten();
        let [table, index, key] = key_columns(&self.objects.describe_key(key));
        Ok(vec![
            table,
            index,
            key,
            text(row.as_deref()),
            Datum::text(operation),
            transaction.map_or(Datum::Null, Datum::Uuid),
            time(committed),
            Datum::text(state),
            number(entry.shard),
            number(entry.index),
            hlc(committed),
        ])
    }
}
