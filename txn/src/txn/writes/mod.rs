//! Buffered writes, their size limits, and the lower bound that they put on the commit timestamp.
//! This file also has the methods that prepare a transaction for a bulk load.

pub(crate) mod counters;
pub(crate) mod forwarding;
pub(crate) mod intents;
pub(crate) mod log;
pub(crate) mod savepoint;

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::version::in_span;

use crate::leaseholder::concurrency::admit::next_key;
use crate::state::buffer::BufferedValue;
use crate::state::key_hash::KeyHash;
use crate::{Txn, TxnError};

/// Maximum combined size of a key and its value. A write must fit in one Raft command, including
/// framing (invariant `command-size-limit`).
pub const MAX_WRITE_BYTES: usize = (4 << 20) - (128 << 10);

/// Maximum key size. Keys are stored in several places and copied often.
pub const MAX_KEY_BYTES: usize = 64 << 10;

impl Txn {
    /// Buffers a write. The key should be locked (by [`Txn::get_for_update`]) unless no other
    /// transaction can write it. A full buffer is flushed as intents first, which may wait.
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), TxnError> {
        self.write(key, BufferedValue::Value(value), false).await
    }

    /// Like [`Txn::put`], for a key that has no value unless this transaction has deleted it. The
    /// replicas then need not look for a version to supersede.
    ///
    /// The caller's locks must keep that true until the commit, as the lock on a new row does for
    /// its index entries. Otherwise older snapshots lose the previous value.
    pub async fn put_new(&mut self, key: Bytes, value: Bytes) -> Result<(), TxnError> {
        self.write(key, BufferedValue::Value(value), true).await
    }

    /// Buffers a deletion.
    pub async fn delete(&mut self, key: Bytes) -> Result<(), TxnError> {
        self.verified_keys.delete(&key, self.write_seq);
        self.write(key, BufferedValue::Deleted, false).await
    }

    pub(crate) async fn write(
        &mut self,
        key: Bytes,
        value: BufferedValue,
        is_new: bool,
    ) -> Result<(), TxnError> {
        self.check_writable()?;
        self.check_key_writable(&key)?;
        self.db.check_disk_space(Some(&key[..]))?;
        let len = check_size(&key, value.value().map_or(0, Bytes::len))?;
        if self.buffer.bytes() + len > self.db.config.max_buffer_bytes {
            self.flush_buffer(false).await?;
        }
        let hash = KeyHash::of(&key);
        self.update_read_points();
        // A statement restart undoes only the writes with a sequence number above `start_seq`.
        assert!(
            self.write_seq > self.statement.start_seq,
            "a statement writes above its start (write-sequence-numbers)"
        );
        // Once there are intents, the buffer no longer shows all deletions.
        let is_new = is_new && self.intents.is_none();
        self.last_written_seq = self.write_seq;
        self.report(|| TxnEvent::Write {
            key: &key,
            value: value.value(),
            seq: self.write_seq,
            is_certain: true,
        });
        self.buffer.write((key, hash), is_new, self.write_seq, value, &self.read_points);
        self.commit_no_earlier_than(self.statement.started_at);
        Ok(())
    }

    pub fn has_writes(&self) -> bool {
        !self.buffer.is_empty()
            || self.intents.is_some()
            || self.log.as_ref().is_some_and(|log| !log.is_empty())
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

    /// Returns the timestamp that the commit must exceed, or zero if the snapshot is late enough.
    pub(crate) fn commit_floor(&self) -> Timestamp {
        if self.min_commit_ts > self.snapshot.read_ts { self.min_commit_ts } else { Timestamp::ZERO }
    }

    /// Discards prefetched rows, because data is about to be bulk-loaded at this transaction's
    /// snapshot ([`crate::Db::load`]). The caller must not read that data until the load is
    /// complete.
    pub fn prepare_bulk_load(&mut self) {
        for remote in self.participants.remotes_mut() {
            remote.discard_prefetched();
        }
    }

    /// Returns whether the transaction may have locked, written or deleted any of `keys`, which are
    /// ascending. Such keys must not be bulk-loaded, because the commit relies on the versions
    /// observed for them.
    pub fn may_have_touched<'k>(&self, mut keys: impl DoubleEndedIterator<Item = &'k [u8]> + Clone) -> bool {
        let mut ends = keys.clone();
        let Some(first) = ends.next() else { return false };
        let end = next_key(ends.next_back().unwrap_or(first));
        let overlaps_buffer = self.buffer.range(first, &end, SeqNum::MAX).next().is_some();
        let is_buffered = |key: &[u8]| overlaps_buffer && self.buffer.get(key, SeqNum::MAX).is_some();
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
