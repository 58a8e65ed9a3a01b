//! Buffered writes, their size limits, and the lower bound that they put on the commit timestamp.
//! This file also has the methods that prepare a transaction for a bulk load.

pub(crate) mod counters;
pub(crate) mod forwarding;
pub(crate) mod intents;
pub(crate) mod log;
pub(crate) mod savepoint;
mod transfer;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::tunable;
use cairn_kv::version::in_span;

use crate::leaseholder::concurrency::admit::next_key;
use crate::state::buffer::{BufferEntry, BufferedValue, ReadPoints, WriteBuffer};
use crate::state::forwarding::{DeletedKeys, OwnForwardings};
use crate::state::key_hash::KeyHash;
use crate::{LockKind, LockStrength, Savepoint, Txn, TxnError};
use counters::Increment;
use log::ChangeLog;
use savepoint::{DeferredItem, PRUNE_MARKS_THRESHOLD};

/// Maximum combined size of a key and its value. A write must fit in one Raft command, including
/// framing (invariant `command-size-limit`).
pub const MAX_WRITE_BYTES: usize = (4 << 20) - (128 << 10);

/// Maximum key size. Keys are stored in several places and copied often.
pub const MAX_KEY_BYTES: usize = 64 << 10;

/// What a transaction has written but not sent, and the sequence numbers that decide which writes a
/// read sees and a savepoint undoes (invariant `write-sequence-numbers`).
#[derive(Default)]
pub struct Writes {
    buffer: WriteBuffer,
    /// The sequence number of new writes.
    seq: SeqNum,
    /// The running statement sees the writes up to this sequence number.
    read_seq: SeqNum,
    /// Writes of the outermost statement have sequence numbers above this one.
    start_seq: SeqNum,
    /// The read sequence numbers of the enclosing statements.
    outer_read_seqs: Vec<SeqNum>,
    /// The sequence number of the last write, which may have been undone.
    last_written_seq: SeqNum,
    /// The sequence numbers of savepoints and views.
    marks: Vec<SeqNum>,
    /// In a worker's copy, the writes and marks up to this sequence number are the gateway's.
    inherited_seq: SeqNum,
    /// The length of `marks` at which pruning is worthwhile.
    prune_marks_at: usize,
    /// Cache of `marks` plus the read positions of the running statements. Cleared whenever one of
    /// them changes.
    read_points: ReadPoints,
    /// Whether any writes were rolled back. Keys that they referenced may be newer than the
    /// snapshot.
    has_undone_writes: bool,
    /// Start time of the latest statement that reads at an older snapshot; zero if there was none.
    started_at: Timestamp,
    /// Lower bound of the commit timestamp. Only grows.
    min_commit_ts: Timestamp,
    /// Set by the first [`Txn::append_log`].
    log: Option<Box<ChangeLog>>,
    /// The number of the next entry of [`Txn::forward_row`].
    forwarded_rows: u32,
    deleted_keys: DeletedKeys,
    /// Set by [`Writes::remember_key_changes`].
    own_forwardings: Option<Box<OwnForwardings>>,
    deferred_items: Vec<DeferredItem>,
    increments: Vec<Increment>,
}

crate::txn::shipping::shipped_fields! {
    Writes;
    copied: buffer, seq, read_seq, start_seq, last_written_seq, marks, inherited_seq, read_points,
        has_undone_writes, started_at, min_commit_ts, log, forwarded_rows, deleted_keys, increments;
    refused: own_forwardings, deferred_items, outer_read_seqs;
    unobserved: prune_marks_at;
}

impl Writes {
    pub(super) fn new() -> Writes {
        Writes { seq: 1, prune_marks_at: tunable!(PRUNE_MARKS_THRESHOLD), ..Writes::default() }
    }

    /// Returns the sequence number of new writes.
    #[inline]
    pub fn seq(&self) -> SeqNum {
        self.seq
    }

    /// Makes the running statement's writes so far visible to its later reads, like PostgreSQL's
    /// `CommandCounterIncrement`. Used for checks after writes and for statements with several
    /// commands.
    pub fn advance_command(&mut self) {
        self.read_seq = self.seq;
        self.seq = self.seq.checked_add(1).expect("write sequence number overflow");
        self.read_points.0.clear();
    }

    /// Makes the running statement see the transaction's own writes only up to `point`.
    pub fn read_as_of(&mut self, point: Savepoint) {
        self.read_seq = point.0;
        self.read_points.0.clear();
    }

    /// Returns the number of statements that enclose the running one.
    pub(crate) fn nesting_depth(&self) -> usize {
        self.outer_read_seqs.len()
    }

    /// Returns false if the running statement sees all writes of the transaction.
    pub fn may_have_hidden_writes(&self) -> bool {
        self.last_written_seq > self.read_seq
    }

    /// Keeps the transaction's writes from committing below `ts`, which must not be ahead of this
    /// node's clock. Under SERIALIZABLE the commit then refreshes the reads up to `ts`.
    ///
    /// Every write calls this with the start of its statement, so that a historical read from
    /// before a statement never shows its effects (invariant `commit-after-last-write`). SQL adds
    /// the allocation timestamps of the sequence values, row ids and OIDs that it used (invariant
    /// `commit-after-allocation`).
    #[inline]
    pub fn commit_no_earlier_than(&mut self, ts: Timestamp) {
        self.min_commit_ts = self.min_commit_ts.max(ts);
    }

    #[inline]
    pub(crate) fn read_seq(&self) -> SeqNum {
        self.read_seq
    }

    #[inline]
    pub(crate) fn buffer(&self) -> &WriteBuffer {
        &self.buffer
    }

    #[inline]
    pub(crate) fn has_undone(&self) -> bool {
        self.has_undone_writes
    }

    #[inline]
    pub(crate) fn statement_start(&self) -> Savepoint {
        Savepoint(self.start_seq)
    }

    /// Returns the sequence number up to which a read sees writes
    /// ([`crate::Read::sees_all_writes`]).
    #[inline]
    pub(crate) fn visible_seq(&self, sees_all: bool) -> SeqNum {
        if sees_all { self.seq } else { self.read_seq }
    }

    /// Returns the buffered write of `key` that a read sees.
    #[inline]
    pub(crate) fn buffered(&self, key: &[u8], sees_all: bool) -> Option<&BufferedValue> {
        if self.buffer.is_empty() { None } else { self.buffer.get(key, self.visible_seq(sees_all)) }
    }

    pub(crate) fn has_buffered_in(&self, start: &[u8], end: &[u8], sees_all: bool) -> bool {
        self.buffer.range(start, end, self.visible_seq(sees_all)).next().is_some()
    }

    pub(crate) fn begin_statement(&mut self) {
        self.advance_command();
        self.start_seq = self.read_seq;
    }

    pub(crate) fn set_statement_time(&mut self, ts: Timestamp) {
        self.started_at = ts;
    }

    pub(crate) fn enter_statement(&mut self) {
        self.outer_read_seqs.push(self.read_seq);
    }

    pub(crate) fn leave_statement(&mut self, read_seq: SeqNum) {
        self.outer_read_seqs.pop();
        self.read_as_of(Savepoint(read_seq));
    }

    pub(crate) fn leave_all_statements(&mut self) {
        self.outer_read_seqs.clear();
    }

    pub(crate) fn take_buffer(&mut self) -> BTreeMap<Bytes, BufferEntry> {
        self.buffer.take()
    }

    /// Replaces the buffer with a copy from before a commit that had no effect.
    pub(crate) fn restore_buffer(&mut self, entries: BTreeMap<Bytes, BufferEntry>) {
        self.buffer.take();
        self.buffer.put_back(entries);
    }

    /// Frees the writes of a finished transaction.
    pub(crate) fn discard(&mut self) {
        (self.buffer, self.log) = (WriteBuffer::default(), None);
    }
}

impl Txn {
    /// Buffers a write. The key should be locked (by [`Txn::get_for_update`]) unless no other
    /// transaction can write it. A full buffer is flushed as intents first, which may wait.
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), TxnError> {
        cairn_kv::outlined(self.write(key, BufferedValue::Value(value), false)).await
    }

    /// Like [`Txn::put`], for a key that has no value unless this transaction has deleted it. The
    /// replicas then need not look for a version to supersede.
    ///
    /// The caller's locks must keep that true until the commit, as the lock on a new row does for
    /// its index entries. Otherwise older snapshots lose the previous value.
    pub async fn put_new(&mut self, key: Bytes, value: Bytes) -> Result<(), TxnError> {
        cairn_kv::outlined(self.write(key, BufferedValue::Value(value), true)).await
    }

    /// Buffers a deletion.
    pub async fn delete(&mut self, key: Bytes) -> Result<(), TxnError> {
        self.verified_keys.delete(&key, self.writes.seq);
        cairn_kv::outlined(self.write(key, BufferedValue::Deleted, false)).await
    }

    pub(crate) async fn write(
        &mut self,
        key: Bytes,
        value: BufferedValue,
        is_new: bool,
    ) -> Result<(), TxnError> {
        if self.options.is_temporary(&key) {
            // No other transaction follows a temporary row to its new key.
            let is_forwarding = matches!(value, BufferedValue::LogEntry(_));
            return if is_forwarding { Ok(()) } else { self.write_temporary(&key, value.value()) };
        }
        self.check_writable()?;
        cairn_kv::safeguard!(s50_write, self.db.check_disk_space(&key))?;
        let len = check_size(&key, value.value().map_or(0, Bytes::len))?;
        if self.writes.buffer.bytes() + len > self.db.config.max_buffer_bytes {
            self.flush_buffer(false).await?;
        }
        let hash = KeyHash::of(&key);
        self.writes.update_read_points();
        // A statement restart undoes only the writes with a sequence number above `start_seq`.
        assert!(
            self.writes.seq > self.writes.start_seq,
            "a statement writes above its start (write-sequence-numbers)"
        );
        // Once there are intents, the buffer no longer shows all deletions.
        let is_new = is_new && self.intents.is_none();
        self.writes.last_written_seq = self.writes.seq;
        self.report(|| TxnEvent::Write {
            key: &key,
            value: value.value(),
            seq: self.writes.seq,
            is_certain: true,
        });
        self.writes.buffer.write((key, hash), is_new, self.writes.seq, value, &self.writes.read_points);
        self.writes.commit_no_earlier_than(self.writes.started_at);
        Ok(())
    }

    pub(crate) fn check_writable(&self) -> Result<(), TxnError> {
        self.check_running()?;
        if self.options.read_only || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    fn write_temporary(&mut self, key: &[u8], value: Option<&Bytes>) -> Result<(), TxnError> {
        self.check_running()?;
        check_size(key, value.map_or(0, Bytes::len))?;
        self.writes.update_read_points();
        self.writes.last_written_seq = self.writes.seq;
        let store = self.options.temporary.as_deref().expect("the key is temporary");
        Ok(store.write(
            key,
            value.map(|value| &value[..]),
            (self.id, self.writes.seq),
            &self.writes.read_points,
        )?)
    }

    #[inline]
    pub(crate) fn check_may_lock(&self, strength: LockStrength, kind: LockKind) -> Result<(), TxnError> {
        // A read-only transaction may lock objects, except for a schema change.
        let would_write = strength == LockStrength::SchemaChange
            || kind != LockKind::Object && strength > LockStrength::Share;
        if self.options.read_only && would_write || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    pub fn has_writes(&self) -> bool {
        self.has_replicated_writes()
            || self.options.temporary.as_ref().is_some_and(|store| store.writer() == Some(self.id))
    }

    pub(crate) fn has_replicated_writes(&self) -> bool {
        !self.writes.buffer.is_empty()
            || self.intents.is_some()
            || self.writes.log.as_ref().is_some_and(|log| !log.is_empty())
    }

    /// Returns the timestamp that the commit must exceed, or zero if the snapshot is late enough.
    pub(crate) fn commit_floor(&self) -> Timestamp {
        if self.writes.min_commit_ts > self.snapshot.read_ts() {
            self.writes.min_commit_ts
        } else {
            Timestamp::ZERO
        }
    }

    /// Returns whether the transaction may have locked, written or deleted any of `keys`, which are
    /// ascending. Such keys must not be bulk-loaded, because the commit relies on the versions
    /// observed for them.
    pub fn may_have_touched<'k>(&self, mut keys: impl DoubleEndedIterator<Item = &'k [u8]> + Clone) -> bool {
        let mut ends = keys.clone();
        let Some(first) = ends.next() else { return false };
        let end = next_key(ends.next_back().unwrap_or(first));
        let overlaps_buffer = self.writes.buffer.range(first, &end, SeqNum::MAX).next().is_some();
        let is_buffered = |key: &[u8]| overlaps_buffer && self.writes.buffer.get(key, SeqNum::MAX).is_some();
        let may_hold = |key: &[u8]| self.participants.iter().any(|state| state.participant.may_hold(key));
        let locks = self.participants.iter().flat_map(|state| state.locks.iter());
        let locked: BTreeSet<&[u8]> =
            locks.map(|lock| &lock.key[..]).filter(|key| in_span(key, first, &end)).collect();
        keys.any(|key| is_buffered(key) || may_hold(key) || locked.contains(key))
    }
}

/// Returns the size of a write, or an error if it exceeds the limits.
pub(crate) fn check_size(key: &[u8], value_len: usize) -> Result<usize, TxnError> {
    let len = key.len() + value_len;
    if len > MAX_WRITE_BYTES || key.len() > MAX_KEY_BYTES {
        return Err(TxnError::TooLarge(format!(
            "a row or index entry of {len} bytes (key: {}) exceeds the limit of {MAX_WRITE_BYTES} (key: {MAX_KEY_BYTES})",
            key.len()
        )));
    }
    Ok(len)
}
