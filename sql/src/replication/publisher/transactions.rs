//! Orders the changes of an interval into `pgoutput` transactions.
//!
//! Storage keeps the net effect of a commit, not the order of its statements. The order that we
//! choose must not violate a subscriber's unique indexes at any step (invariant
//! `publish-in-applicable-order`). Deletions therefore precede updates, and those precede
//! insertions. If one update takes a unique value that another gives up, the latter is *displaced*:
//! it is sent as a deletion and an insertion. That is known only after sorting, so the sort holds
//! both forms of an update that changes a unique value.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use cairn_kv::Timestamp;
use cairn_sql_catalog::descriptor::publication::{PublishedActions, Truncations};
use cairn_sql_catalog::replication_slot::{change_lsn, commit_lsn, end_lsn};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Oid, TextContext};
use cairn_txn::TxnError;
use tokio::sync::mpsc;

use super::sorter::Sorter;
use super::stream::{Event, StreamContext};
use super::table::{PublishedTable, encode};
use crate::Result;
use crate::replication::pgoutput::{Lsn, Message};

/// The kinds of sort records, in their order within one timestamp. A record has a list of numbers
/// and, from `TRUNCATE` on, a message.
mod kind {
    /// A part of the number of messages in a microsecond.
    pub const COUNT: u8 = 0;
    /// Hashes of the unique values that an update takes.
    pub const TAKEN: u8 = 1;
    /// The serials of the tables.
    pub const TRUNCATE: u8 = 2;
    /// This and the following: the table's serial, then `UniqueChanges::released`.
    pub const DELETE: u8 = 3;
    pub const UPDATE: u8 = 4;
    pub const INSERT: u8 = 5;
}

/// Number of counts in memory at which they are moved into the sort.
const MAX_COUNTS: usize = 1 << 16;

/// Size at which output is passed to the stream.
const OUTPUT_BYTES: usize = 64 << 10;

/// Transaction ids below this one have special meanings in PostgreSQL.
const FIRST_NORMAL_XID: u32 = 3;

/// The unordered changes of an interval.
pub struct ChangeSet<'a> {
    cx: &'a StreamContext,
    sorter: Sorter<'a>,
    /// Messages per microsecond. Positions count back from the commit, so the total comes first.
    counts: BTreeMap<u64, u64>,
    /// The options, and the serial of each target. A subscriber must truncate tables that have
    /// foreign keys together.
    truncations: BTreeMap<Timestamp, (Truncations, BTreeMap<Oid, u64>)>,
    /// By serial.
    tables: BTreeMap<u64, Arc<PublishedTable>>,
}

/// Hashes of the unique or exclusion keys that an update changes. A collision only displaces an
/// update needlessly.
#[derive(Default)]
struct UniqueChanges {
    taken: Vec<u64>,
    /// Pairs of a hash and the number of times that the update itself takes it again.
    released: Vec<u64>,
}

impl<'a> ChangeSet<'a> {
    pub fn new(cx: &'a StreamContext) -> ChangeSet<'a> {
        let (counts, truncations, tables) = Default::default();
        ChangeSet { cx, sorter: Sorter::new(cx), counts, truncations, tables }
    }

    /// Adds the change of a row from `old` to `new`, as far as it is published. Changes of one
    /// table and timestamp must be added in the same order on every replay.
    pub fn add_row(
        &mut self,
        table: &Arc<PublishedTable>,
        text: &TextContext,
        ts: Timestamp,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> Result<()> {
        let action: fn(&PublishedActions) -> bool = match (old, new) {
            (None, _) => |actions| actions.insert,
            (_, None) => |actions| actions.delete,
            _ => |actions| actions.update,
        };
        // An update that enters or leaves the row filter becomes an insertion or a deletion.
        let (old, new) = (table.filter(old, action)?, table.filter(new, action)?);
        let (cx, relation, mut numbers) = (self.cx, table.target.id, vec![table.serial]);
        self.tables.entry(table.serial).or_insert_with(|| table.clone());
        // Referenced tables are usually older, so this order suits most foreign keys.
        let (ascending, descending) = (table.desc.id, !table.desc.id);
        if let (Some(old), Some(new)) = (old, new) {
            let unique = UniqueChanges::new(table, old, new, text)?;
            if !unique.taken.is_empty() {
                self.push((ts, kind::TAKEN, 0), &unique.taken, &[])?;
            }
            numbers.extend(&unique.released);
            let identity = table.identity(cx, text, old)?;
            let sends_old = table.key.is_empty() || identity != table.identity(cx, text, new)?;
            let (old, new) = (sends_old.then_some(identity), table.tuple(cx, text, new, None)?);
            self.push_message(
                (ts, kind::UPDATE, ascending),
                &numbers,
                &Message::Update { relation, old, new },
            )?;
            if unique.released.is_empty() {
                return Ok(());
            }
        }
        if let Some(old) = old {
            let message = Message::Delete { relation, old: table.identity(cx, text, old)? };
            self.push_message((ts, kind::DELETE, descending), &numbers, &message)?;
        }
        if let Some(new) = new {
            let message = Message::Insert { relation, new: table.tuple(cx, text, new, None)? };
            self.push_message((ts, kind::INSERT, ascending), &numbers, &message)?;
        }
        Ok(())
    }

    /// Adds a TRUNCATE of the table's target.
    pub fn add_truncation(&mut self, table: &Arc<PublishedTable>, ts: Timestamp, options: Truncations) {
        self.tables.insert(table.serial, table.clone());
        let (common, targets) = self.truncations.entry(ts).or_insert((options, BTreeMap::new()));
        // An option of one statement must not destroy more than that statement did.
        common.cascade &= options.cascade;
        common.restart_identity &= options.restart_identity;
        targets.insert(table.target.id, table.serial);
    }

    /// Moves the truncations and counts into the sort.
    fn complete(&mut self) -> Result<()> {
        for (ts, (Truncations { cascade, restart_identity, .. }, targets)) in
            std::mem::take(&mut self.truncations)
        {
            let (relations, serials): (Vec<Oid>, Vec<u64>) = targets.into_iter().unzip();
            self.push_message(
                (ts, kind::TRUNCATE, 0),
                &serials,
                &Message::Truncate { relations, cascade, restart_identity },
            )?;
        }
        self.push_counts()
    }

    fn push_message(
        &mut self,
        order: (Timestamp, u8, u32),
        numbers: &[u64],
        message: &Message,
    ) -> Result<()> {
        *self.counts.entry(order.0.micros()).or_default() += 1;
        if self.counts.len() >= MAX_COUNTS {
            self.push_counts()?;
        }
        self.push(order, numbers, &encode(message))
    }

    fn push_counts(&mut self) -> Result<()> {
        let mut counts = std::mem::take(&mut self.counts).into_iter();
        counts.try_for_each(|(micros, count)| {
            self.push((Timestamp::from_micros(micros), kind::COUNT, 0), &[count], &[])
        })
    }

    fn push(
        &mut self,
        (ts, kind, rank): (Timestamp, u8, u32),
        numbers: &[u64],
        message: &[u8],
    ) -> Result<()> {
        let key = [&ts.0.to_be_bytes()[..], &[kind], &rank.to_be_bytes()].concat();
        let numbers: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
        self.sorter.push([&key, &numbers, message])
    }
}

impl UniqueChanges {
    fn new(
        table: &PublishedTable,
        old: &[Datum],
        new: &[Datum],
        text: &TextContext,
    ) -> Result<UniqueChanges> {
        let hash = |key: Bytes| {
            let mut hasher = DefaultHasher::new();
            hasher.write(&key);
            hasher.finish()
        };
        let mut changes = UniqueChanges::default();
        for (desc, index) in table.desc.indexes.iter().zip(&table.layout.indexes).skip(1) {
            let is_checked = desc.unique || desc.deferred_key.is_some_and(|key| !key.deferrable);
            if !is_checked || desc.is_incomplete || index.is_unchanged(old, new, text).unwrap_or(false) {
                continue;
            }
            // The expression of an index that is newer than the old row can fail for it.
            let released = index.conflict_prefix(old, text).ok().flatten().map(hash);
            let taken = index.conflict_prefix(new, text).ok().flatten().map(hash);
            changes.taken.extend(taken);
            changes
                .released
                .extend(released.into_iter().flat_map(|hash| [hash, u64::from(taken == released)]));
        }
        Ok(changes)
    }
}

/// Adds Begin, Commit and Relation messages and positions to sorted changes.
pub struct TransactionWriter {
    sender: mpsc::Sender<Result<Vec<Event>>>,
    events: Vec<Event>,
    bytes: usize,
    /// The description that the consumer has of each target.
    described: BTreeMap<Oid, Arc<[Bytes]>>,
}

impl TransactionWriter {
    pub fn new(sender: mpsc::Sender<Result<Vec<Event>>>) -> TransactionWriter {
        TransactionWriter { sender, events: Vec::new(), bytes: 0, described: BTreeMap::new() }
    }

    /// Outputs the transactions of an interval that ends at `upto`.
    pub async fn write(&mut self, mut changes: ChangeSet<'_>, upto: Timestamp) -> Result<()> {
        changes.complete()?;
        let (tables, mut records) = (changes.tables, changes.sorter.finish()?);
        let (mut remaining, mut has_begun) = (0, false);
        let (mut taken, mut current) = (BTreeMap::<u64, u64>::new(), Timestamp::ZERO);
        while let Some([key, numbers, message]) = records.next().await? {
            let (ts, kind) = (Timestamp((&key[..]).get_u64()), key[8]);
            let numbers: Vec<u64> = numbers.chunks(8).map(|mut number| number.get_u64()).collect();
            if std::mem::replace(&mut current, ts) != ts {
                taken.clear();
            }
            let (serials, released) = match kind {
                kind::COUNT => {
                    remaining += numbers[0];
                    continue;
                }
                kind::TAKEN => {
                    numbers.iter().for_each(|hash| *taken.entry(*hash).or_default() += 1);
                    continue;
                }
                kind::TRUNCATE => numbers.split_at(numbers.len()),
                _ => numbers.split_at(1),
            };
            remaining -= 1;
            let (lsn, commit_lsn) = (change_lsn(ts, remaining), Lsn(commit_lsn(ts)));
            let commit_time = ts.micros() as i64 - EPOCH_UNIX_MICROS;
            let is_displaced =
                released.chunks(2).any(|pair| taken.get(&pair[0]).is_some_and(|count| *count > pair[1]));
            if released.is_empty() || is_displaced != (kind == kind::UPDATE) {
                if !std::mem::replace(&mut has_begun, true) {
                    let xid = (ts.micros() as u32).max(FIRST_NORMAL_XID);
                    self.push(lsn, encode(&Message::Begin { commit_lsn, commit_time, xid }));
                }
                serials.iter().for_each(|serial| self.describe(&tables[serial]));
                self.push(lsn, Bytes::from_owner(message));
            }
            if remaining == 0 {
                let end = end_lsn(ts);
                self.push(end, encode(&Message::Commit { commit_lsn, end_lsn: Lsn(end), commit_time }));
                self.events.push(Event::Resolved(end));
                has_begun = false;
            }
            if self.bytes >= OUTPUT_BYTES {
                self.flush().await?;
            }
        }
        self.events.push(Event::Resolved(end_lsn(upto)));
        self.flush().await
    }

    fn describe(&mut self, table: &PublishedTable) {
        let description = &table.description;
        if self.described.insert(table.target.id, description.clone()).as_ref() != Some(description) {
            description.iter().for_each(|message| self.push(0, message.clone()));
        }
    }

    fn push(&mut self, lsn: u64, message: Bytes) {
        self.bytes += message.len();
        self.events.push(Event::Message(lsn, message));
    }

    async fn flush(&mut self) -> Result<()> {
        self.bytes = 0;
        self.sender.send(Ok(std::mem::take(&mut self.events))).await.map_err(|_| TxnError::Canceled.into())
    }
}
