//! Point reads, locking reads and scans. Each merges the transaction's write buffer with the
//! participant's result, and records what must be validated later.

pub(crate) mod fragment;
pub(crate) mod prefetch;
pub(crate) mod references;

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::{ObservedRead, TxnEvent};
use cairn_kv::{Timestamp, boxed, probe};
use cairn_raft::injected;

use super::moves::following_moves;
use crate::error::{as_concurrent_update, concurrent_update_by};
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::participant::{ScanResult, TxnParts};
use crate::leaseholder::commands::read::{CHUNK_ROWS, RowCallback};
use crate::leaseholder::commands::read_batch::PointBatch;
use crate::rpc::convert::malformed;
use crate::state::buffer::BufferedValue;
use crate::state::held_locks::ObservedVersion;
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::CheckedSpan;
use crate::{Isolation, LockStrength, RetryReason, Scan, Txn, TxnError, Value};

/// [`crate::Db::scanned_rows`] omits smaller chunks, so that short scans update no shared counter.
const MIN_COUNTED_ROWS: usize = 128;

/// The number of keys in the first batch of [`Txn::get_many`], whose caller may stop early, and in
/// the largest.
const FIRST_BATCH_KEYS: usize = 8;
const MAX_BATCH_KEYS: usize = 64;

/// Batches are sized to read about this much at most.
const MAX_BATCH_BYTES: usize = 128 << 10;

/// The result of [`Txn::lock_latest`].
pub struct LockedVersion {
    pub value: Option<Value>,
    /// Set if the key has changed since the snapshot: the commit timestamp of the last change, or a
    /// later one if that is a deletion.
    pub changed_at: Option<Timestamp>,
}

impl Txn {
    /// Reads a key, and records the read for refresh and validation.
    pub async fn get(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.check_running()?;
        if let Some(written) = self.buffered(key) {
            return Ok(written.value().cloned());
        }
        let exists = self.read_point(key, &[]).await?;
        Ok(exists.then(|| Bytes::copy_from_slice(&self.scratch)))
    }

    /// Reads several keys, as for an index join. Calls `row` with the position and value of each,
    /// in order, until it returns false. Returns the number of keys read.
    #[boxed]
    pub async fn get_many(
        &mut self,
        keys: &[Bytes],
        row: &mut (dyn FnMut(usize, Option<&[u8]>) -> bool + Send),
    ) -> Result<usize, TxnError> {
        let (mut position, mut batch, mut batch_keys) = (0, PointBatch::default(), FIRST_BATCH_KEYS);
        // Keys that a batch cannot read come in runs, so no batch starts before this position.
        let mut next_batch = 0;
        while let Some(key) = keys.get(position) {
            self.check_running()?;
            self.maybe_yield(1).await;
            let ahead = &keys[position..keys.len().min(position + batch_keys)];
            if position >= next_batch && ahead.len() > 1 && self.buffered(key).is_none() {
                if let Some((handle, count)) = self.read_points(ahead, &mut batch).await? {
                    self.rows_since_yield += count - 1;
                    for (offset, key) in ahead[..count].iter().enumerate() {
                        let (hash, slot_version, value) = batch.get(offset);
                        self.record_point(handle, (key, hash), slot_version);
                        self.report_read(|ts| ObservedRead::point(key, ts, value));
                        if !row(position + offset, value) {
                            return Ok(position + offset + 1);
                        }
                    }
                    position += count;
                    let fitting = MAX_BATCH_BYTES * count / batch.bytes().max(1);
                    batch_keys = (2 * count).min(fitting).clamp(2, MAX_BATCH_KEYS);
                    continue;
                }
                (next_batch, batch_keys) = (position + FIRST_BATCH_KEYS, batch_keys.min(FIRST_BATCH_KEYS));
            }
            let keep_going = match self.buffered(key) {
                Some(written) => row(position, written.value().map(|value| &value[..])),
                None => {
                    let exists = self.read_point(key, &keys[position..]).await?;
                    row(position, exists.then_some(&self.scratch[..]))
                }
            };
            position += 1;
            if !keep_going {
                return Ok(position);
            }
        }
        Ok(keys.len())
    }

    /// Returns the commit timestamp of the value of each of `keys`, or `None` where the statement
    /// sees no value or one of this transaction. The statement must have read the keys, because
    /// this records no reads.
    #[boxed]
    pub async fn commit_timestamps(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Timestamp>>, TxnError> {
        let mut found = Vec::with_capacity(keys.len());
        for (position, key) in keys.iter().enumerate() {
            self.check_running()?;
            self.maybe_yield(1).await;
            found.push(match self.buffered(key).is_some() {
                true => None,
                false => following_moves!(self, self.commit_timestamp_once(&keys[position..]).await)?,
            });
        }
        Ok(found)
    }

    /// Reads the first of `keys`, and fetches the others with it if its leaseholder is remote.
    async fn commit_timestamp_once(&mut self, keys: &[Bytes]) -> Result<Option<Timestamp>, TxnError> {
        let key = &keys[0][..];
        let mut handle = self.route_to_key(key)?;
        if self.needs_fetch(handle, key, self.current_snapshot()) {
            handle = Box::pin(self.prefetch_points(keys, None)).await?;
        }
        let at = self.read_ts_for(handle, key, None).await?;
        let TxnParts { participant, ctx, scratch, .. } = self.parts(handle);
        let found = participant.read(&ctx, (key, KeyHash::of(key)), at, scratch).await?;
        if at.is_zero() {
            self.adopt_snapshot(handle, found.read_ts)?;
        }
        match found.exists && !found.is_own {
            // The leaseholder's release is older than this field.
            true if found.commit_ts.is_zero() => Err(malformed()),
            is_committed => Ok(is_committed.then_some(found.commit_ts)),
        }
    }

    /// Marks the following point reads and scans as speculative, or ends that. Speculative reads
    /// are not recorded, so their results may be used only to predict keys (`txn::batch`).
    pub fn set_speculative_reads(&mut self, enabled: bool) {
        self.statement.reads_speculatively = enabled;
    }

    /// [`Txn::get_locked`] with an exclusive lock.
    #[inline]
    pub async fn get_for_update(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.get_locked(key, LockStrength::Exclusive).await
    }

    /// Locks a key for an update and reads it. Sees all of the transaction's own writes, including
    /// those of nested statements that the running statement does not see. Deleting the key needs a
    /// stronger lock.
    #[boxed]
    pub async fn get_newest(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.get_newest_locked(key, LockStrength::NO_KEY_UPDATE, false).await
    }

    /// Like [`Txn::get_newest`], but treats a newer version as [`Txn::lock_latest`] does.
    pub async fn get_latest(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        self.get_newest_locked(key, LockStrength::NO_KEY_UPDATE, self.rechecks_rows()).await
    }

    async fn get_newest_locked(
        &mut self,
        key: &[u8],
        strength: LockStrength,
        accepts_newer: bool,
    ) -> Result<Option<Value>, TxnError> {
        // Taking the lock may flush the buffer, which must keep the values that the statement
        // itself sees.
        self.update_read_points();
        let read_seq = std::mem::replace(&mut self.statement.read_seq, self.write_seq);
        let outcome = self.lock_and_read(key, strength, accepts_newer).await;
        self.statement.read_seq = read_seq;
        Ok(outcome?.value)
    }

    /// Locks a key that is about to be inserted, and returns whether it already exists.
    #[boxed]
    pub async fn is_duplicate_key(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        if self.statement.defers_unique_checks && self.try_defer_unique_check(key).await? {
            return Ok(false);
        }
        // As in PostgreSQL, a duplicate is reported regardless of the snapshot.
        let is_strict = std::mem::take(&mut self.options.is_strict);
        let found = self.get_latest(key).await;
        self.options.is_strict = is_strict;
        match found {
            // The key was absent when it was read earlier, so report a read/write dependency rather
            // than a concurrent update.
            Err(TxnError::Retry { key: Some(changed), other_session, .. })
                if changed == key && self.options.isolation == Isolation::Serializable =>
            {
                let reason = RetryReason::ReadWriteConflict;
                Err(TxnError::Retry { reason, key: Some(changed), other_session })
            }
            // A strict transaction is not retried, so check for the duplicate now.
            Err(conflict @ TxnError::Retry { .. })
                if is_strict && self.options.isolation != Isolation::Serializable =>
            {
                if self.exists_now(key).await? { Ok(true) } else { Err(conflict) }
            }
            found => found.map(|value| value.is_some()),
        }
    }

    /// Returns whether a key exists now, regardless of the snapshot.
    #[boxed]
    pub async fn exists_now(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        Ok(self.check_references(&[Bytes::copy_from_slice(key)], Vec::new()).await? == [true])
    }

    /// Like [`Txn::get_latest`], for a key that is written only if it is absent.
    ///
    /// An existing row does not stay locked. Others may change it, but under SERIALIZABLE it must
    /// still exist at commit. Does not wait for transactions that have locked the row without
    /// deleting it.
    pub async fn get_to_insert(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        // Route first, so that the lock is looked up at the shard that owns the key.
        let handle = self.route_to_key(key)?;
        let was_held = self.holds_used_lock(handle, key);
        let timeout = self.set_lock_timeout(Some(Duration::ZERO));
        let found = self.get_latest(key).await;
        self.set_lock_timeout(timeout);
        let is_shared = matches!(found, Err(TxnError::LockTimeout));
        let found = match found {
            Err(TxnError::LockTimeout) => {
                let found =
                    self.get_newest_locked(key, LockStrength::KEY_SHARE, self.rechecks_rows()).await?;
                if found.is_none() {
                    // Another transaction is inserting the key, and may roll back.
                    if !was_held {
                        self.unlock(key, None).await?;
                    }
                    self.get_latest(key).await?
                } else {
                    found
                }
            }
            found => found?,
        };
        let is_own = self.intents.is_some() || self.buffer.get(key, SeqNum::MAX).is_some();
        // Keep a lock that was already held, possibly from an earlier attempt of this statement.
        let should_unlock = !is_own && !was_held;
        if found.is_some() && should_unlock && !is_shared && self.unlock_existing_later(key) {
            return Ok(found);
        }
        // A shared lock records no observed version, and it may be released early, so record the
        // key's existence.
        if found.is_some() && (should_unlock || is_shared) {
            if self.tracks_reads() {
                self.check_references(&[Bytes::copy_from_slice(key)], Vec::new()).await?;
            }
            if should_unlock {
                self.unlock(key, None).await?;
            }
        }
        Ok(found)
    }

    /// Returns whether the transaction has a write to the locked `key` that the running statement
    /// does not see, because a nested statement made it. `seen` is the value that the statement
    /// does see.
    pub async fn has_hidden_write(&mut self, key: &[u8], seen: Option<&Value>) -> Result<bool, TxnError> {
        if self.intents.is_none() {
            return Ok(self.buffer.get(key, SeqNum::MAX) != self.buffer.get(key, self.statement.read_seq));
        }
        Ok(self.get_latest(key).await?.as_ref() != seen)
    }

    /// Returns false if the running statement sees all writes of the transaction.
    pub fn may_have_hidden_writes(&self) -> bool {
        self.last_written_seq > self.statement.read_seq
    }

    /// Like [`Txn::has_hidden_write`] for each of `keys`, but takes no locks. An intent counts only
    /// if it has changed the value.
    #[boxed]
    pub async fn hidden_writes(&mut self, keys: &[Bytes]) -> Result<Vec<bool>, TxnError> {
        let read_seq = self.statement.read_seq;
        let mut hidden: Vec<bool> =
            keys.iter().map(|key| self.buffer.is_written_after(key, read_seq)).collect();
        if self.intents.is_none() {
            return Ok(hidden);
        }
        let mut seen = Vec::with_capacity(keys.len());
        let mut save = |_: usize, value: Option<&[u8]>| {
            seen.push(value.map(<[u8]>::to_vec));
            true
        };
        self.get_many(keys, &mut save).await?;
        let mut compare = |position: usize, value: Option<&[u8]>| {
            hidden[position] |= seen[position].as_deref() != value;
            true
        };
        self.statement.read_seq = self.write_seq;
        let outcome = self.get_many(keys, &mut compare).await;
        self.statement.read_seq = read_seq;
        outcome.map(|_| hidden)
    }

    /// Locks a key, waiting for its holders, and reads it.
    ///
    /// If the key has a version newer than the snapshot, SERIALIZABLE and READ COMMITTED advance
    /// the snapshot past it, provided that earlier reads allow this. Otherwise, and always for
    /// REPEATABLE READ and strict SERIALIZABLE, fails with [`TxnError::Retry`].
    pub async fn get_locked(
        &mut self,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<Option<Value>, TxnError> {
        Ok(self.lock_and_read(key, strength, false).await?.value)
    }

    /// Like [`Txn::get_locked`], but READ COMMITTED keeps its snapshot and returns a newer version
    /// all the same. The caller must then not write anything that it has derived from the old one
    /// (invariant `recheck-changed-rows`).
    pub async fn lock_latest(
        &mut self,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<LockedVersion, TxnError> {
        self.lock_and_read(key, strength, self.rechecks_rows()).await
    }

    #[boxed]
    pub(crate) async fn lock_and_read(
        &mut self,
        key: &[u8],
        strength: LockStrength,
        accepts_newer: bool,
    ) -> Result<LockedVersion, TxnError> {
        let accepts_newer = accepts_newer || self.is_exempt_from_snapshot(key);
        following_moves!(self, self.lock_and_read_once(key, strength, accepts_newer).await)
    }

    async fn lock_and_read_once(
        &mut self,
        key: &[u8],
        strength: LockStrength,
        accepts_newer: bool,
    ) -> Result<LockedVersion, TxnError> {
        self.check_writable()?;
        let hash = KeyHash::of(key);
        if strength > LockStrength::Share {
            self.write_candidates.will_write(hash);
        }
        // Check the buffer first, because taking the lock may flush it.
        let written = self.buffered(key).map(|written| written.value().cloned());
        // Lock before acquiring the snapshot, so that a transaction that starts here sees the
        // commit that it waited for.
        let handle = self.lock_hashed(key, hash, strength, self.write_seq, written.is_none()).await?;
        if let Some(value) = written {
            self.snapshot(handle).await?;
            return Ok(LockedVersion { value, changed_at: None });
        }
        // A timestamp above the snapshot at which to read a newer version. Reusing that of an
        // earlier read saves requests.
        let mut later = Timestamp::ZERO;
        if accepts_newer && !self.snapshot.is_pending && self.may_have_seen_newer() {
            let lock = self.participants[handle].locks.find(key, hash);
            later = lock.and_then(|lock| lock.observed.as_ref()).map_or(later, |seen| seen.upto);
        }
        let found = loop {
            let at = self.next_read_ts(handle).await?.max(later);
            let TxnParts { participant, ctx, locks, scratch, .. } = self.parts(handle);
            let found = participant.read_locked(&ctx, locks, (key, hash), at, scratch).await?;
            if at.is_zero() {
                self.adopt_snapshot(handle, found.read_ts)?;
            }
            if found.newer && accepts_newer {
                later = self.db.now().await?.max(found.ts);
                self.snapshot.max_other_read_ts = self.snapshot.max_other_read_ts.max(later);
                if strength == LockStrength::KEY_SHARE {
                    break found;
                }
            } else if found.newer {
                self.advance_snapshot_past(handle, key, found.ts, found.writer).await?;
                assert!(found.ts <= self.snapshot.read_ts, "the snapshot advanced past the version");
            }
            if found.is_recorded {
                break found;
            }
        };
        let value = found.exists.then(|| Bytes::copy_from_slice(&self.scratch));
        if !found.is_own {
            self.statement.has_read |= !accepts_newer;
            // A KEY SHARE lock lets others change the value, so there is no version to validate.
            if strength != LockStrength::KEY_SHARE {
                let seen = ObservedVersion {
                    ts: found.ts,
                    upto: self.snapshot.read_ts.max(later),
                    slot_version: found.slot_version,
                    version: None,
                };
                self.participants[handle].locks.record_observed(key, hash, seen, value.as_ref());
            }
        }
        if strength != LockStrength::KEY_SHARE {
            let (seq, snapshot) = (self.statement.read_seq, self.snapshot.read_ts);
            self.report(|| TxnEvent::LockedRead { key, value: value.as_ref(), seq, snapshot });
        }
        // A collected tombstone has no timestamp.
        let ts = if found.ts.is_zero() { later } else { found.ts };
        let is_changed = accepts_newer
            && !found.is_own
            && ts > self.snapshot.read_ts
            && !injected!(self.db.faults(), no_recheck);
        Ok(LockedVersion { value, changed_at: is_changed.then_some(ts) })
    }

    /// Handles a locked key that has a version at `ts`, above the snapshot. A zero `ts` stands for
    /// a deletion whose tombstone has been collected. `writer` is the session that wrote the
    /// version.
    #[boxed]
    async fn advance_snapshot_past(
        &mut self,
        handle: ParticipantHandle,
        key: &[u8],
        ts: Timestamp,
        writer: Option<u64>,
    ) -> Result<(), TxnError> {
        match self.options.isolation {
            Isolation::Serializable if !self.options.is_strict => {
                let moved = self.advance_snapshot(handle, (!ts.is_zero()).then_some(ts)).await;
                moved.map_err(|error| {
                    let is_same_key =
                        matches!(&error, TxnError::Retry { key: Some(changed), .. } if changed == key);
                    if is_same_key { as_concurrent_update(error) } else { error }
                })
            }
            Isolation::ReadCommitted if !self.statement.has_read => {
                self.snapshot.is_pending = true;
                self.snapshot(handle).await.map(|_| ())
            }
            _ => Err(concurrent_update_by(key, writer)),
        }
    }

    /// Scans a span, including the transaction's own writes. Calls `row` with each key and value
    /// until it returns false or the chunk is full.
    ///
    /// Returns the resume key (the next call's `start`, or its `end` for a reverse scan), or `None`
    /// at the end of the span. Only the part that was scanned is recorded as read.
    #[boxed]
    pub async fn scan(&mut self, scan: &Scan, row: &mut RowCallback<'_>) -> Result<Option<Bytes>, TxnError> {
        let mut seen = Vec::new();
        let mut copy_row;
        let row: &mut RowCallback<'_> = if probe::is_active() {
            copy_row = |key: &[u8], value: &[u8]| {
                seen.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                row(key, value)
            };
            &mut copy_row
        } else {
            row
        };
        let resume = following_moves!(
            self,
            self.scan_once(scan, row).await,
            !self.participants[self.last_used()]
                .participant
                .as_local()
                .is_some_and(|local| local.has_unconfirmed_rows)
        )?;
        if !self.snapshot.is_pending {
            self.report_read(|ts| ObservedRead::span(scan.part_before(resume.as_ref()), ts, seen));
        }
        Ok(resume)
    }

    async fn scan_once(&mut self, scan: &Scan, row: &mut RowCallback<'_>) -> Result<Option<Bytes>, TxnError> {
        self.check_running()?;
        self.maybe_yield(0).await;
        if !scan.end.is_empty() && scan.start >= scan.end {
            return Ok(None);
        }
        match self.read_lease_for(&scan.start) {
            Some(lease) => {
                if let Some(resume) = self.scan_copy(lease, scan, row).await? {
                    return Ok(resume);
                }
            }
            None => self.note_unleased_read(&scan.start),
        }
        let (handle, part) = self.route_scan(scan)?;
        let shard_scan = part.as_ref().unwrap_or(scan);
        let at = self.read_ts_for(handle, &shard_scan.start, Some(&shard_scan.end)).await?;
        let ScanResult { rows, mut resume, read_ts } = match self.scan_read_ahead(handle, shard_scan, at, row)
        {
            Some(result) => result,
            None => {
                let TxnParts { participant, ctx, buffer, .. } = self.parts(handle);
                participant.scan(&ctx, shard_scan, at, buffer, row).await?
            }
        };
        if at.is_zero() {
            self.adopt_snapshot(handle, read_ts)?;
        }
        if let Some(part) = part.filter(|part| resume.is_none() && part != scan) {
            // Continue at the shard boundary.
            resume = Some(if scan.reverse { part.start } else { part.end });
        }
        if rows >= MIN_COUNTED_ROWS {
            self.db.shard(handle.shard_id()).client.add_scanned_rows(rows);
        }
        self.rows_since_yield += rows;
        if self.statement.reads_speculatively {
            return Ok(resume);
        }
        self.statement.has_read = true;
        let (start, end) = scan.part_before(resume.as_ref());
        if self.tracks_reads() {
            self.participants[handle].reads.add_span(start, end);
        } else if self.statement.validates_scans {
            let (at, seq) = (self.snapshot.read_ts, self.write_seq);
            self.participants[handle].reads.add_checked_span(CheckedSpan {
                start: start.clone(),
                end: end.clone(),
                at,
                seq,
            });
        }
        Ok(resume)
    }

    /// Reads an unbuffered key into the scratch buffer, and returns whether it exists. `batch` is
    /// empty, or has this key and those that are likely to be read next.
    async fn read_point(&mut self, key: &[u8], batch: &[Bytes]) -> Result<bool, TxnError> {
        let exists = following_moves!(self, self.read_point_once(key, batch).await)?;
        self.report_read(|ts| ObservedRead::point(key, ts, exists.then_some(&self.scratch[..])));
        Ok(exists)
    }

    async fn read_point_once(&mut self, key: &[u8], batch: &[Bytes]) -> Result<bool, TxnError> {
        match self.read_lease_for(key) {
            Some(lease) => {
                if let Some(exists) = self.read_copy(lease, key).await? {
                    return Ok(exists);
                }
            }
            None => self.note_unleased_read(key),
        }
        let mut handle = self.route_to_key(key)?;
        if batch.len() > 1 && self.needs_fetch(handle, key, self.current_snapshot()) {
            handle = Box::pin(self.prefetch_points(batch, None)).await?;
        }
        let (hash, at) = (KeyHash::of(key), self.read_ts_for(handle, key, None).await?);
        let TxnParts { participant, ctx, scratch, .. } = self.parts(handle);
        let found = participant.read(&ctx, (key, hash), at, scratch).await?;
        if at.is_zero() {
            self.adopt_snapshot(handle, found.read_ts)?;
        }
        if !found.is_own {
            self.record_point(handle, (key, hash), found.slot_version);
        }
        Ok(found.exists)
    }

    /// Records that the statement has read the committed version of a key.
    #[inline]
    fn record_point(&mut self, handle: ParticipantHandle, (key, hash): (&[u8], KeyHash), slot: SlotVersion) {
        if !self.statement.reads_speculatively {
            self.statement.has_read = true;
            if self.tracks_reads() {
                self.participants[handle].reads.add_point(key, hash, slot);
            }
        }
    }

    /// Returns the buffered write of `key` that the running statement sees.
    #[inline]
    pub(crate) fn buffered(&self, key: &[u8]) -> Option<&BufferedValue> {
        if self.buffer.is_empty() { None } else { self.buffer.get(key, self.statement.read_seq) }
    }

    /// Counts `rows` as read, and yields to the runtime after every chunk's worth.
    pub(crate) async fn maybe_yield(&mut self, rows: usize) {
        self.rows_since_yield += rows;
        if self.rows_since_yield >= CHUNK_ROWS {
            self.rows_since_yield = 0;
            self.db.store().env().runtime.yield_now().await;
        }
    }
}
