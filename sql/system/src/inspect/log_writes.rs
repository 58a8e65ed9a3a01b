//! `cairn_internal.log_writes`: which entries of the log write a row, and for which transaction.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use cairn_kv::mvcc::block::values;
use cairn_kv::mvcc::{ProvisionalValue, Strength, TxnId, decode_lock_value, parse_lock_key};
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, local_keys};
use cairn_raft::command::Body;
use cairn_raft::log_reader::{Fate, LogEntry, LogReader};
use cairn_txn::leaseholder::record::{RecordStatus, TxnRecord};

use super::log_entries::{Transaction, reader, state};
use super::objects::{Objects, storage};
use super::{ROWS, hlc, number, place, text, time};
use crate::Result;
use crate::catalog::system::Row;
use crate::catalog::system::inspect::{Inspected, StoreRows, Wanted};
use crate::types::Datum;

table! {
    "log_writes" 13905 { "table_name" Text, "index_name" Text, "key" Text, "row" Json, "operation" Text, "transaction_id" Uuid, "committed_at" TimestampTz, "state" Text, "range_id" Int8, "log_index" Int8, "hlc" Text }
}

/// The state of a parallel commit of which the log has no verdict: it has committed if all of its intents are there.
const STAGING: &str = "staging";

/// What the log says of transactions whose writes stand in other entries than their commits.
#[derive(Default)]
struct Commits {
    /// When those committed that laid intents, and what became of that.
    of_intents: BTreeMap<TxnId, (Timestamp, &'static str)>,
    /// Whose the versions are, by key and timestamp, that a range was owed.
    of_owed: BTreeMap<(Bytes, u64), TxnId>,
}

struct Writes {
    reader: LogReader,
    objects: Objects,
    commits: Commits,
    /// Where the keys lie that are wanted.
    spans: Vec<(Bytes, Bytes)>,
    /// Entries that were read and not shown yet.
    entries: VecDeque<LogEntry>,
}

fn open(inspected: &Inspected, wanted: &Wanted) -> Result<Box<dyn StoreRows>> {
    let objects = Objects::read(&*inspected.engine)?;
    let spans = objects.spans(wanted);
    let reader = reader(inspected)?;
    let commits = commits_elsewhere(reader.again().map_err(storage)?)?;
    Ok(Box::new(Writes { reader, objects, commits, spans, entries: VecDeque::new() }))
}

fn commits_elsewhere(mut reader: LogReader) -> Result<Commits> {
    let (mut commits, mut of_owed, records) = (BTreeMap::new(), BTreeMap::new(), local_keys::txn_records());
    while let Some(entries) = reader.next_entries().map_err(storage)? {
        for entry in entries.iter().filter(|entry| matches!(entry.fate, Fate::Applied | Fate::Unknown)) {
            let Some(Body::Command(effects)) = entry.payload.as_ref().map(|payload| &payload.body) else {
                continue;
            };
            for write in effects.local.iter().filter(|write| write.key.starts_with(&records)) {
                let (_, id) = local_keys::parse_txn_record(&write.key).map_err(storage)?;
                match write.value.as_deref().map(TxnRecord::read).transpose().map_err(storage)? {
                    Some(record) if record.status() == RecordStatus::Staging => {
                        commits.entry(id).or_insert((Timestamp(record.commit_ts), STAGING));
                    }
                    Some(record) => {
                        // Not as a part of the entry, all of which would stay in memory.
                        let owed =
                            record.owed.iter().map(|write| (Bytes::copy_from_slice(&write.key), write.ts));
                        of_owed.extend(owed.map(|version| (version, id)));
                    }
                    None if commits.get(&id).is_some_and(|(_, state)| *state == STAGING) => {
                        commits.remove(&id);
                    }
                    None => {}
                }
            }
            // By far the most are commits of one entry, which has their writes and a marker.
            if let Transaction { id: Some(id), committed } = Transaction::of(effects)?
                && (effects.writes.is_empty() || effects.local.len() != 1)
                && !committed.is_zero()
            {
                commits.insert(id, (committed, state(entry.fate)));
            }
        }
    }
    Ok(Commits { of_intents: commits, of_owed })
}

impl StoreRows for Writes {
    fn more(&mut self, rows: &mut Vec<Row>) -> Result<bool> {
        while rows.len() < ROWS {
            match self.entries.pop_front() {
                Some(entry) => self.show(&entry, rows)?,
                None => match self.reader.next_entries().map_err(storage)? {
                    Some(entries) => self.entries = entries.into(),
                    None => return Ok(false),
                },
            }
        }
        Ok(true)
    }
}

impl Writes {
    fn show(&self, entry: &LogEntry, rows: &mut Vec<Row>) -> Result<()> {
        let Some(Body::Command(effects)) = entry.payload.as_ref().map(|payload| &payload.body) else {
            return Ok(());
        };
        let transaction = Transaction::of(effects)?;
        let is_wanted = |key: &[u8]| self.spans.iter().any(|(start, end)| in_span(key, start, end));
        for write in effects.writes.iter().filter(|write| is_wanted(&write.key)) {
            let operation = if write.value.is_some() { "write" } else { "delete" };
            let id =
                transaction.id.or_else(|| self.commits.of_owed.get(&(write.key.clone(), write.ts)).copied());
            let outcome = (Timestamp(write.ts), state(entry.fate));
            rows.push(self.row(entry, (id, outcome), &write.key, operation, write.value.as_ref())?);
        }
        for lock in &effects.locks {
            let (key, strength, id) = parse_lock_key(&lock.key).map_err(storage)?;
            let laid = match &lock.value {
                Some(value) => decode_lock_value(&lock.key, value.clone()).and_then(|lock| values(key, lock)),
                None => Ok(vec![(Bytes::copy_from_slice(key), Vec::new())]),
            };
            let outcome = match (entry.fate, self.commits.of_intents.get(&id)) {
                (Fate::Applied, Some(outcome)) => *outcome,
                (Fate::Applied, None) => (Timestamp::ZERO, "uncommitted"),
                (fate, _) => (Timestamp::ZERO, state(fate)),
            };
            for (key, mut values) in laid.map_err(storage)?.into_iter().filter(|(key, _)| is_wanted(key)) {
                let last: Option<ProvisionalValue> = values.pop();
                let operation = match (&last, strength) {
                    (Some(last), _) if last.value.is_some() => "intent to write",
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
        let [table, index, key] = place(&self.objects.name(key));
        Ok(vec![
            table,
            index,
            key,
            text(row.as_deref()),
            Datum::text(operation),
            transaction.map_or(Datum::Null, Datum::Uuid),
            time(committed),
            Datum::text(state),
            number(entry.range),
            number(entry.index),
            hlc(committed),
        ])
    }
}
