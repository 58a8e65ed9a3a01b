//! Transactions that outgrow one command.
//!
//! When the buffer is full, it goes out as intents in sorted commands; with the first goes a pending
//! record. The commit flushes the rest and asks the leaseholder to decide
//! ([`crate::leaseholder::commit_intents`]).
//!
//! An intent has all values that the transaction gave a key and may still see ([`super::buffer::Points`]). So what is written to the
//! same keys again may not fit a command beside what is there: then it goes out in smaller parts. One key's values must fit
//! together.
//!
//! What a statement writes in bulk goes out at once, in blocks where the leaseholder allows it ([`crate::leaseholder::write_blocks`]).
//!
//! Locks on rows that are not written, when they are too many for memory, go out in the same way: as intents without a
//! value, which keep others away as well and leave nothing.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::mvcc::block::{self, Row};
use cairn_raft::RangeId;
use cairn_raft::store::MAX_COMMAND_BYTES;
use smallvec::smallvec;

use super::buffer::{Entry, Values, Written};
use super::circles::unless_in_circle;
use super::held_locks::{HeldLock, Released};
use super::participant::{Parts, Terms};
use crate::leaseholder::commit::TxnIdentity;
use crate::leaseholder::refresh::changed;
use crate::leaseholder::slot::KeyHash;
use crate::leaseholder::write_intents::intent_bytes;
use crate::txn::check_size;
use crate::{Isolation, LockStrength, Txn, TxnError};

/// A command's bytes that are kept free of intents: for its frame and the record.
const COMMAND_MARGIN: usize = 16 << 10;

/// What must hold of the keys that are written out.
#[derive(Clone, Copy, PartialEq)]
enum Condition {
    /// What was seen under their locks.
    Seen,
    /// None exists.
    Absent,
    /// All are as the snapshot has them.
    Unchanged,
}

/// What a transaction has written as intents.
pub struct Intents {
    /// The transaction's identity in them.
    pub identity: TxnIdentity,
    /// Rolled-back sequence numbers, both ends included.
    pub ignored: Vec<(SeqNum, SeqNum)>,
    /// The captain of the crew that has the anchor.
    pub(crate) anchored: RangeId,
    /// First and last key that may be laid at each crew's leaseholder.
    pub(crate) laid: BTreeMap<RangeId, (Bytes, Bytes)>,
}

impl Intents {
    /// Sequence numbers from `first` to `last` were rolled back.
    pub fn ignore(&mut self, first: SeqNum, last: SeqNum) {
        if first > last {
            return;
        }
        // Rolling back to a savepoint covers the rollbacks after it.
        while self.ignored.last().is_some_and(|(earlier, _)| *earlier >= first) {
            self.ignored.pop();
        }
        self.ignored.push((first, last));
    }
}

impl Txn {
    /// Writes the buffer out as intents. `is_last`: nothing will be read any more, nor gone back to.
    pub(crate) async fn flush_buffer(&mut self, is_last: bool) -> Result<(), TxnError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.see_points();
        if is_last {
            self.points.0.clear();
        }
        let here = self.captain;
        let entries: Vec<(Bytes, Entry)> = self.buffer.take().into_iter().collect();
        if let Err((done, error)) = self.flush_all(&entries).await {
            self.buffer.put_back(entries[done..].iter().cloned().collect());
            return Err(error);
        }
        self.turn(here)
    }

    /// Writes entries out, whosever they are. An error comes with the number of those that are done.
    async fn flush_all(&mut self, entries: &[(Bytes, Entry)]) -> Result<(), (usize, TxnError)> {
        let mut done = 0;
        while done < entries.len() {
            let part = self.turn_to_first(&entries[done..]).await.map_err(|error| (done, error))?;
            let flushed = self.flush_entries(part, Condition::Seen).await;
            flushed.map_err(|(left, error)| (done + part.len() - left.len(), error))?;
            done += part.len();
        }
        Ok(())
    }

    /// Turns to who has the first of some entries, ascending, and enters with intents there; returns those that are for him.
    async fn turn_to_first<'e, T>(
        &mut self,
        entries: &'e [(Bytes, T)],
    ) -> Result<&'e [(Bytes, T)], TxnError> {
        let first = &entries[0].0;
        self.turn_to(first)?;
        let others = if self.db.is_apart() {
            entries.iter().position(|(key, _)| self.db.captain_of(key) != self.captain)
        } else {
            None
        };
        let part = &entries[..others.unwrap_or(entries.len())];
        self.snapshot().await?;
        self.enter_intents(first, &part[part.len() - 1].0);
        Ok(part)
    }

    /// Writes entries out, as many at a time as fit a command. After an error some are left.
    async fn flush_entries<'a>(
        &mut self,
        entries: &'a [(Bytes, Entry)],
        condition: Condition,
    ) -> Result<(), (&'a [(Bytes, Entry)], TxnError)> {
        let mut most = MAX_COMMAND_BYTES - COMMAND_MARGIN;
        let mut rest = entries;
        while !rest.is_empty() {
            let (part, bytes) = self.next_part(rest, most);
            match self.flush_part(&rest[..part], condition).await {
                Ok(()) => rest = &rest[part..],
                // Beside earlier values of the same keys it is too much.
                Err(TxnError::TooLarge(_)) if part > 1 => most = bytes / 2,
                Err(error) => return Err((rest, error)),
            }
        }
        Ok(())
    }

    /// Writes the locks on rows out that are held exclusively, as intents without a value. Shared ones, which SERIALIZABLE
    /// takes so that nobody waits in vain, just go: what was read is in the read set. Those under which something was seen
    /// stay in memory, until the end.
    pub(crate) async fn write_locks_out(&mut self) -> Result<(), TxnError> {
        self.flush_buffer(false).await?;
        self.see_points();
        let of_rows = self.locks.iter().filter(|lock| !lock.is_of_object());
        let exclusive = of_rows.filter(|lock| lock.strengths().allow_writing());
        let entry = |lock: &HeldLock| (lock.key.clone(), Entry { hash: lock.hash, values: Values::new() });
        let mut entries: Vec<(Bytes, Entry)> = exclusive.map(entry).collect();
        if !entries.is_empty() {
            entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
            // They are all of the present side.
            self.turn_to_first(&entries).await?;
            self.flush_entries(&entries, Condition::Seen).await.map_err(|(_, error)| error)?;
        }
        let shared = self.locks.taken_since(0);
        let shared: Vec<Released> = shared.into_iter().filter(|lock| !lock.was_seen).collect();
        self.let_go(&shared).await?;
        self.locks.keep_shared();
        Ok(())
    }

    /// Inserts many keys, ascending and distinct, at once: they become intents now. None may exist
    /// ([`TxnError::Exists`] names one that does); this is found out here, without locks taken before
    /// or held after. After an error some may have been written: the caller rolls back, at least to a
    /// savepoint. Meant for bulk; what was buffered before goes out first.
    pub async fn insert_new(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), TxnError> {
        // By its own number what it writes is told from rows of the same statement that came before ([`Terms::earlier`]).
        self.write_seq = self.write_seq.checked_add(1).expect("four billion parts are not reached");
        let rows: Vec<Row> = rows.into_iter().map(|(key, value)| (key, Some(value))).collect();
        match self.write_out(&rows, Condition::Absent).await {
            // Who catches the error goes on by it, so the key has to stay. It may be one that this statement has written.
            Err(TxnError::Exists { key }) if self.remembers_reads() => {
                let read_seq = std::mem::replace(&mut self.read_seq, self.write_seq);
                let is_there = Box::pin(self.is_there_now(&key)).await;
                self.read_seq = read_seq;
                Err(if is_there? { TxnError::Exists { key } } else { changed(&key) })
            }
            outcome => outcome,
        }
    }

    /// Writes or (`None`) deletes many keys, ascending and distinct, at once, as [`Txn::insert_new`] does. All must be as
    /// the snapshot has them, else it fails with [`TxnError::Retry`]: so nobody's change since is lost, though what was
    /// read was not locked before. Then they are locked, and a statement that runs again gets further.
    pub async fn change_seen(&mut self, rows: Vec<(Bytes, Option<Bytes>)>) -> Result<(), TxnError> {
        let outcome = self.write_out(&rows, Condition::Unchanged).await;
        if matches!(outcome, Err(TxnError::Retry { .. }))
            && self.options.isolation != Isolation::RepeatableRead
        {
            for (key, _) in &rows {
                self.lock_row(key, LockStrength::Exclusive).await?;
            }
        }
        outcome
    }

    async fn write_out(&mut self, rows: &[Row], condition: Condition) -> Result<(), TxnError> {
        self.check_writable()?;
        if rows.is_empty() {
            // What is buffered stays there.
            return Ok(());
        }
        assert!(rows.is_sorted_by(|a, b| a.0 < b.0), "ascending and distinct");
        for (key, value) in rows {
            check_size(key, value.as_ref().map_or(0, Bytes::len))?;
            if value.is_none() {
                self.certain.delete(key, self.write_seq);
            }
        }
        self.commit_no_earlier_than(self.statement_ts);
        self.flush_buffer(false).await?;
        self.see_points();
        let mut rest = rows;
        while !rest.is_empty() {
            let part = self.turn_to_first(rest).await?;
            self.statement_has_read = true;
            self.write_part_out(part, condition).await?;
            rest = &rest[part.len()..];
        }
        Ok(())
    }

    /// Writes rows out that the present side has.
    async fn write_part_out(&mut self, rows: &[Row], condition: Condition) -> Result<(), TxnError> {
        // What cannot go in blocks goes key by key.
        let (mut rest, mut single) = (rows, Vec::new());
        while !rest.is_empty() {
            let fitting = block::fitting(rest);
            let (part, behind) = rest.split_at(fitting.max(1));
            rest = behind;
            if fitting == 0 || !self.write_blocks(part, condition).await? {
                single.extend(part.iter().map(|row| self.entry(row)));
            }
        }
        self.flush_entries(&single, condition).await.map_err(|(_, error)| error)
    }

    fn entry(&self, (key, value): &Row) -> (Bytes, Entry) {
        let written = value.clone().map_or(Written::Deleted, Written::Value);
        (key.clone(), Entry { hash: KeyHash::of(key), values: smallvec![(self.write_seq, written)] })
    }

    async fn write_blocks(&mut self, part: &[Row], condition: Condition) -> Result<bool, TxnError> {
        let terms = self.terms(condition);
        let Parts { participant, asking, locks, .. } = self.parts();
        Box::pin(participant.write_blocks(&asking, locks, part, terms)).await
    }

    /// Is about to have intents from `first` to `last`, which the present side has.
    fn enter_intents(&mut self, first: &Bytes, last: &Bytes) {
        if self.intents.is_none() {
            let (identity, anchored) = (self.new_identity(first.clone()), self.captain);
            let (ignored, laid) = (Vec::new(), BTreeMap::new());
            self.intents = Some(Box::new(Intents { identity, ignored, anchored, laid }));
        }
        let intents = self.intents.as_deref_mut().expect("just made");
        self.participant.enter_intents(&intents.identity);
        let (low, high) = intents.laid.entry(self.captain).or_insert_with(|| (first.clone(), last.clone()));
        if first < low {
            low.clone_from(first);
        }
        if last > high {
            high.clone_from(last);
        }
    }

    /// Whether it may have intents at a crew's leaseholder.
    pub(crate) fn has_laid(&self, captain: RangeId) -> bool {
        self.intents.as_ref().is_some_and(|intents| intents.laid.contains_key(&captain))
    }

    /// How many of `entries` take at most `most` bytes of a command, and how many; at least one.
    fn next_part(&self, entries: &[(Bytes, Entry)], most: usize) -> (usize, usize) {
        let anchor = self.intents.as_ref().map_or(0, |intents| intents.identity.anchor.len());
        let (mut part, mut bytes) = (0, 0);
        for (key, entry) in entries {
            let more = intent_bytes(key, &entry.values) + anchor;
            if part > 0 && bytes + more > most {
                break;
            }
            (part, bytes) = (part + 1, bytes + more);
        }
        (part, bytes)
    }

    fn terms(&self, condition: Condition) -> Terms {
        // What is not locked must then be as the snapshot has it.
        let isolation = match condition {
            Condition::Unchanged => Isolation::RepeatableRead,
            _ => self.options.isolation,
        };
        let absent = condition == Condition::Absent;
        Terms { isolation, read_ts: self.read_ts, absent, write_seq: self.write_seq }
    }

    async fn flush_part(&mut self, part: &[(Bytes, Entry)], condition: Condition) -> Result<(), TxnError> {
        let terms = self.terms(condition);
        let Parts { participant, asking, locks, points, .. } = self.parts();
        // It waits for keys that it has not locked.
        let written = participant.write_intents(&asking, locks, part, points, terms);
        Box::pin(unless_in_circle(asking.db, asking.options, written)).await
    }

    /// Commits a transaction that has intents.
    pub(crate) async fn commit_intents(&mut self) -> Result<Timestamp, TxnError> {
        self.flush_buffer(true).await?;
        let anchored = self.intents.as_ref().map_or(self.captain, |intents| intents.anchored);
        self.turn(anchored)?;
        let laid = self.intents.iter().flat_map(|intents| intents.laid.values());
        let warning = self.warning(laid.map(|(first, last)| (first, last)))?;
        if !warning.is_none()
            || self.aside.iter().any(|side| !side.has_no_part() || self.has_laid(side.captain))
        {
            return Box::pin(self.commit_laid(warning)).await;
        }
        self.earlier_reads.append(&mut self.reads);
        let read_ts = self.read_ts;
        let Parts { participant, asking, locks, earlier_reads, .. } = self.parts();
        participant.commit_intents(&asking, locks, earlier_reads, read_ts).await
    }
}
