//! The read path.
//!
//! A read is a value: its [`ReadTarget`] and a [`Read`]. [`Txn::read`] takes these steps for each,
//! and repeats them after a move:
//!
//! 1. It chooses the [`Source`], acquires the snapshot and checks its scope.
//! 2. It takes the rows from a leased copy, from the statement's cache, or from the participant.
//!    That asks the leaseholder, on this node or another, or an admitted local replica.
//! 3. It unwraps the participant's result with [`Txn::confirm`].
//! 4. It calls [`Txn::record_read`] for what the caller has received.
//!
//! Reads at several shards at once ([`prefetch`]), by other tasks ([`fragment`]) and under locks
//! ([`locked`]) use the same functions for the steps that apply to them.

mod assumed;
mod empty_parts;
pub(crate) mod fragment;
mod leased;
pub(crate) mod locked;
pub(crate) mod prefetch;
pub(crate) mod references;

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::probe::ObservedRead;
use cairn_kv::{Timestamp, boxed, probe};

use super::moves::following_moves;
use super::routing::TxnParts;
use crate::gateway::participant::remote::first_chunk_rows;
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::participant::{PointResult, Scanned};
use crate::gateway::read::ReadTime;
use crate::gateway::read_leases::ReadLease;
use crate::leaseholder::commands::read::{CHUNK_ROWS, RowCallback, ScanChunk};
use crate::leaseholder::commands::read_batch::PointBatch;
use crate::rpc::convert::malformed;
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::CheckedSpan;
use crate::{Purpose, Read, Scan, Txn, TxnError, Value, WritePredictor, unless_canceled};

/// [`crate::Db::scanned_rows`] omits smaller chunks, so that short scans update no shared counter.
const MIN_COUNTED_ROWS: usize = 128;

/// The number of keys in the first batch of [`Txn::get_many`], whose caller may stop early, and in
/// the largest.
const FIRST_BATCH_KEYS: usize = 8;
const MAX_BATCH_KEYS: usize = 64;

/// Batches are sized to read about this much at most.
const MAX_BATCH_BYTES: usize = 128 << 10;

/// Receives the position and value of each key, and returns whether to continue.
pub type KeyCallback<'a> = dyn FnMut(usize, Option<&[u8]>) -> bool + Send + 'a;

/// What to read, and where the rows go.
pub(crate) enum ReadTarget<'a> {
    /// An unbuffered key, into the scratch buffer. The list is empty, or has this key and those
    /// that are likely to be read next.
    Key(&'a [u8], &'a [Bytes]),
    /// As many leading keys as a local leaseholder can read together, possibly none.
    Run(&'a [Bytes], &'a mut PointBatch, &'a mut KeyCallback<'a>),
    /// One chunk of a span that is not empty. The last field receives the resume key.
    Span(&'a Scan, &'a mut RowCallback<'a>, &'a mut Option<Bytes>),
}

/// What serves a read, and validates it later.
pub(crate) enum Source {
    Shard(ParticipantHandle),
    Copy(Arc<ReadLease>),
}

/// What a statement has read.
pub(crate) enum ReadItem<'a> {
    Key(&'a [u8], KeyHash, SlotVersion),
    Span((&'a Bytes, &'a Bytes)),
}

impl Txn {
    /// Reads a key with [`Read::PLAIN`].
    pub async fn get(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        if let Some(written) = self.writes.buffered(key, false) {
            return self.check_running().map(|()| written.value().cloned());
        }
        let found = self.read(ReadTarget::Key(key, &[]), Read::PLAIN).await?;
        Ok(found.exists.then(|| Bytes::copy_from_slice(&self.scratch)))
    }

    /// Reads several keys, as for an index join. Calls `row` for each, in order, until it returns
    /// false. Returns the number of keys read.
    #[boxed]
    pub async fn get_many(
        &mut self,
        keys: &[Bytes],
        read: Read,
        row: &mut KeyCallback<'_>,
    ) -> Result<usize, TxnError> {
        let (mut position, mut batch, mut batch_keys) = (0, PointBatch::default(), FIRST_BATCH_KEYS);
        // Keys that a batch cannot read come in runs, so no batch starts before `next_batch`.
        let (mut next_batch, mut keep_going) = (0, true);
        while keep_going && let Some(key) = keys.get(position) {
            self.check_running()?;
            self.maybe_yield(1).await;
            let ahead = &keys[position..keys.len().min(position + batch_keys)];
            if let Some(written) = self.writes.buffered(key, read.sees_all_writes) {
                keep_going = row(position, written.value().map(|value| &value[..]));
                position += 1;
            } else if position < next_batch || ahead.len() == 1 || read.skips_locked {
                let found = self.read(ReadTarget::Key(key, &keys[position..]), read).await?;
                keep_going = row(position, found.exists.then_some(&self.scratch[..]));
                position += 1;
            } else {
                let mut count = 0;
                let mut visit = |offset: usize, value: Option<&[u8]>| {
                    (keep_going, count) = (row(position + offset, value), offset + 1);
                    keep_going
                };
                self.read(ReadTarget::Run(ahead, &mut batch, &mut visit), read).await?;
                if count == 0 {
                    (next_batch, batch_keys) =
                        (position + FIRST_BATCH_KEYS, batch_keys.min(FIRST_BATCH_KEYS));
                } else {
                    let fitting = MAX_BATCH_BYTES * count / batch.bytes().max(1);
                    (position, batch_keys) =
                        (position + count, fitting.min(2 * count).clamp(2, MAX_BATCH_KEYS));
                }
            }
        }
        Ok(position)
    }

    /// [`Txn::read_span`] with [`Read::PLAIN`].
    pub async fn scan(&mut self, scan: &Scan, row: &mut RowCallback<'_>) -> Result<Option<Bytes>, TxnError> {
        self.read_span(scan, Read::PLAIN, row).await
    }

    /// Scans a span, including the transaction's own writes. Calls `row` with each key and value
    /// until it returns false or the chunk is full.
    ///
    /// Returns the resume key (the next call's `start`, or its `end` for a reverse scan), or `None`
    /// at the end of the span. Only the part that was scanned is recorded as read.
    #[boxed]
    pub async fn read_span(
        &mut self,
        scan: &Scan,
        read: Read,
        row: &mut RowCallback<'_>,
    ) -> Result<Option<Bytes>, TxnError> {
        if scan.is_empty() {
            return Ok(None);
        }
        self.maybe_yield(0).await;
        let (mut resume, mut seen) = (None, Vec::new());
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
        self.read(ReadTarget::Span(scan, row, &mut resume), read).await?;
        if !self.options.is_temporary(&scan.start) {
            self.report_read(read, |ts| ObservedRead::span(scan.part_before(resume.as_ref()), ts, seen));
        }
        Ok(resume)
    }

    /// Returns the commit timestamp of the value of each of `keys`, or `None` where the statement
    /// sees no value or one of this transaction. The statement must have read the keys, because
    /// this records no reads.
    #[boxed]
    pub async fn commit_timestamps(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Timestamp>>, TxnError> {
        let (mut results, read) =
            (vec![None; keys.len()], Read::PLAIN.with_purpose(Purpose::CommitTimestamp));
        for (position, key) in keys.iter().enumerate() {
            self.maybe_yield(1).await;
            if self.writes.buffered(key, false).is_none() {
                let found = self.read(ReadTarget::Key(key, &keys[position..]), read).await?;
                results[position] = (found.exists && !found.is_own).then_some(found.commit_ts);
            }
        }
        // Zero comes from a leaseholder whose release is older than this field.
        if results.contains(&Some(Timestamp::ZERO)) { Err(malformed()) } else { Ok(results) }
    }

    /// Like [`Txn::has_hidden_write`] for each of `keys`, but takes no locks. An intent counts only
    /// if it has changed the value.
    #[boxed]
    pub async fn hidden_writes(&mut self, keys: &[Bytes]) -> Result<Vec<bool>, TxnError> {
        let read_seq = self.writes.read_seq();
        let mut hidden = Vec::with_capacity(keys.len());
        for key in keys {
            hidden.push(match self.options.temp_store_of(key) {
                Some(store) => store.get(key, (self.id, read_seq))?.1,
                None => self.writes.buffer().is_written_after(key, read_seq),
            });
        }
        if self.intents.is_none() {
            return Ok(hidden);
        }
        let mut seen = Vec::with_capacity(keys.len());
        let mut save = |_: usize, value: Option<&[u8]>| {
            seen.push(value.map(<[u8]>::to_vec));
            true
        };
        self.get_many(keys, Read::PLAIN, &mut save).await?;
        let mut compare = |position: usize, value: Option<&[u8]>| {
            hidden[position] |= seen[position].as_deref() != value;
            true
        };
        self.get_many(keys, Read { sees_all_writes: true, ..Read::PLAIN }, &mut compare).await?;
        Ok(hidden)
    }

    /// Precedes a read of `key` whose result goes to the client. Waits in the key's
    /// [queue](crate::gateway::contention_queue) if `predictor` expects the client to update it.
    pub async fn wait_if_contended(
        &mut self,
        key: &[u8],
        predictor: &Arc<WritePredictor>,
    ) -> Result<(), TxnError> {
        // At the other levels, a transaction either does not validate its reads or cannot move its
        // snapshot.
        if self.db.config.contention_wait_micros == 0
            || self.options.read_only
            || !self.options.tracks_reads()
            || self.options.is_temporary(key)
        {
            return Ok(());
        }
        let (handle, hash) = (self.last_used(), KeyHash::of(key));
        let is_own = self.participants[handle].locks.find(key, hash).is_some()
            || self.writes.buffered(key, false).is_some();
        if !is_own && self.write_candidates.track(hash, predictor) {
            let turn = self.write_candidates.wait(&self.db, self.participants.has_locked_rows());
            unless_canceled(&self.options.cancel, turn).await?;
            // Advance the snapshot to see the predecessors' commits. If that conflicts with an
            // earlier read, keep the old snapshot. Any other error will resurface in the read
            // itself.
            if !self.snapshot.is_pending() && !self.snapshot.is_imported() {
                let _ = self.advance_snapshot(handle, None).await;
            }
        }
        Ok(())
    }

    /// Reads `target`. The result matters only for [`ReadTarget::Key`].
    async fn read(&mut self, mut target: ReadTarget<'_>, read: Read) -> Result<PointResult, TxnError> {
        let is_span = matches!(target, ReadTarget::Span(..));
        following_moves!(
            self,
            cairn_kv::outlined(self.read_once(&mut target, read)).await,
            !(is_span && self.participants[self.last_used()].participant.has_unconfirmed_rows())
        )
    }

    async fn read_once(&mut self, target: &mut ReadTarget<'_>, read: Read) -> Result<PointResult, TxnError> {
        let purpose = read.purpose;
        let is_reference = matches!(purpose, Purpose::Reference(_));
        // A canceled statement still records references, as it releases its locks.
        if !is_reference {
            self.check_running()?;
        }
        let (start, scan) = match *target {
            ReadTarget::Key(key, _) => (key, None),
            ReadTarget::Run(keys, ..) => (&keys[0][..], None),
            ReadTarget::Span(scan, ..) => (&scan.start[..], Some(scan)),
        };
        if self.options.is_temporary(start) {
            return self.read_temporary(target, read);
        }
        if !is_reference && purpose != Purpose::CommitTimestamp {
            if let Some(lease) = self.read_lease_for(start, read) {
                if self.may_read_copy(&lease, scan).await? {
                    return self.read_copy(lease, target, read);
                }
            } else if !matches!(target, ReadTarget::Run(..)) {
                self.note_unleased_read(start);
            }
        }
        let (shard_id, part) = scan.map(|scan| self.first_part(scan)).unzip();
        let mut handle = self.route_for_access(shard_id.unwrap_or_else(|| self.shard_of(start)))?;
        if self.participants[handle].participant.is_remote() {
            match *target {
                ReadTarget::Key(_, keys) if keys.len() > 1 => {
                    handle = self.prefetch_keys(handle, keys, read).await?
                }
                ReadTarget::Run(..) => return Ok(PointResult::ABSENT),
                // Only a batch can carry table locks.
                ReadTarget::Key(key, _) if self.locks.precede_reads() => {
                    handle = self.prefetch_keys(handle, &[Bytes::copy_from_slice(key)], read).await?;
                }
                ReadTarget::Span(scan, ..) if self.locks.precede_reads() => {
                    let rows = first_chunk_rows(&self.db, read.expected_rows);
                    self.fetch_spans(&[(scan.clone(), rows)], rows, read, &mut []).await?;
                }
                _ => {}
            }
        }
        let bounds = part.as_ref().map_or((start, None), |part| (&part.start[..], Some(&part.end[..])));
        let (at, source) = (self.read_time_for(handle, bounds, purpose).await?, Source::Shard(handle));
        match target {
            ReadTarget::Key(..) => {
                let hash = KeyHash::of(start);
                let TxnParts { participant, ctx, cache, scratch, .. } = self.parts_for(handle, read);
                let found = if let Some(cached) = cache.point(participant, &ctx, start, at) {
                    PointResult::unpack(cached, scratch)
                } else {
                    let found = participant.get(&ctx, (start, hash), at, scratch).await?;
                    self.confirm(handle, purpose, found).await?
                };
                if !found.is_own && (found.exists || !is_reference) {
                    self.record_read(&source, ReadItem::Key(start, hash, found.slot_version), purpose);
                }
                self.report_read(read, |ts| {
                    ObservedRead::point(start, ts, found.exists.then_some(&self.scratch[..]))
                });
                return Ok(found);
            }
            ReadTarget::Run(keys, batch, row) => {
                let end = keys.iter().position(|key| {
                    self.shard_of(key) != handle.shard_id()
                        || self.options.is_temporary(key)
                        || !self.is_in_scope(handle, (&key[..], None), purpose)
                        || self.writes.buffered(key, read.sees_all_writes).is_some()
                });
                let keys = &keys[..end.unwrap_or(keys.len())];
                let count = self.participants[handle].participant.get_run(keys, at.local(), batch)?;
                let count = self.confirm(handle, purpose, count).await?;
                self.rows_since_yield += count;
                for (position, key) in keys[..count].iter().enumerate() {
                    let (hash, slot_version, value) = batch.get(position);
                    self.note_unleased_read(key);
                    self.report_read(read, |ts| ObservedRead::point(key, ts, value));
                    self.record_read(&source, ReadItem::Key(key, hash, slot_version), purpose);
                    if !row(position, value) {
                        break;
                    }
                }
            }
            ReadTarget::Span(scan, row, resume) => {
                let part = part.expect("a span has a first part");
                let chunk = self.read_chunk(handle, &part, at, read, &mut **row).await?;
                // The scan continues at the shard's boundary.
                let boundary =
                    matches!(part, Cow::Owned(_)).then(|| if scan.reverse { &part.start } else { &part.end });
                **resume = chunk.resume.or_else(|| boundary.cloned());
                self.record_read(&source, ReadItem::Span(scan.part_before(Option::as_ref(resume))), purpose);
            }
        }
        Ok(PointResult::ABSENT)
    }

    /// Passes a chunk of `scan`, which is within one shard, to `row`.
    #[boxed]
    async fn read_chunk(
        &mut self,
        handle: ParticipantHandle,
        scan: &Scan,
        at: ReadTime,
        read: Read,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let TxnParts { participant, ctx, cache, .. } = self.parts_for(handle, read);
        let scanned = if let Some(cached) = cache.span(participant, &ctx, scan, at) {
            Scanned::Fetched(cached.clone())
        } else {
            let scanned = participant.scan(&ctx, scan, at, read.expected_rows, row).await?;
            self.confirm(handle, read.purpose, scanned).await?
        };
        let chunk = match scanned {
            Scanned::Passed(chunk) => chunk,
            Scanned::Fetched(rows) => {
                let read_ts = at.known().unwrap_or(self.snapshot.read_ts());
                let TxnParts { participant, ctx, cache, .. } = self.parts_for(handle, read);
                cache.pass_rows(&ctx, scan, (rows, participant.visibility(&ctx, read_ts)), row)?
            }
        };
        if chunk.rows >= MIN_COUNTED_ROWS {
            self.db.shard(handle.shard_id()).client.add_scanned_rows(chunk.rows);
        }
        self.rows_since_yield += chunk.rows;
        Ok(chunk)
    }

    fn read_temporary(&mut self, target: &mut ReadTarget<'_>, read: Read) -> Result<PointResult, TxnError> {
        let store = self.options.temporary.as_deref().expect("the key is temporary");
        let access = (self.id, self.writes.visible_seq(read.sees_all_writes));
        let mut found = PointResult { is_own: true, ..PointResult::ABSENT };
        match target {
            ReadTarget::Key(key, _) => {
                found.exists = store.get(key, access)?.0.map(|value| self.scratch = value.into()).is_some()
            }
            ReadTarget::Run(..) => {}
            ReadTarget::Span(scan, row, resume) => {
                **resume = store.scan(scan, access, &mut |key, value| {
                    self.rows_since_yield += 1;
                    row(key, value)
                })?;
            }
        }
        Ok(found)
    }

    /// Reads from a copy that covers the snapshot.
    fn read_copy(
        &mut self,
        lease: Arc<ReadLease>,
        target: &mut ReadTarget<'_>,
        read: Read,
    ) -> Result<PointResult, TxnError> {
        let mut found = PointResult::ABSENT;
        let item = match target {
            ReadTarget::Key(key, _) => {
                found.exists = lease.get(key).map(|value| value[..].clone_into(&mut self.scratch)).is_some();
                self.report_read(read, |ts| {
                    ObservedRead::point(key, ts, found.exists.then_some(&self.scratch[..]))
                });
                ReadItem::Key(key, KeyHash::of(key), SlotVersion::UNKNOWN)
            }
            ReadTarget::Run(..) => return Ok(found),
            ReadTarget::Span(scan, row, resume) => {
                let chunk = lease.scan(&self.split(None, read).0, scan, &mut **row)?;
                self.rows_since_yield += chunk.rows;
                **resume = chunk.resume;
                ReadItem::Span(scan.part_before(Option::as_ref(resume)))
            }
        };
        self.record_read(&Source::Copy(lease), item, read.purpose);
        Ok(found)
    }

    /// Records a read of committed versions, so that a refresh and the commit validate it as far as
    /// its purpose and the isolation level require.
    #[inline]
    fn record_read(&mut self, source: &Source, item: ReadItem<'_>, purpose: Purpose) {
        match purpose {
            Purpose::Prediction | Purpose::CommitTimestamp => return,
            Purpose::Result | Purpose::Dependent => self.snapshot.note_read(),
            Purpose::Reference(_) => {}
        }
        let (is_tracked, is_reference) =
            (self.options.tracks_reads(), matches!(purpose, Purpose::Reference(_)));
        if !is_tracked && !is_reference && !self.snapshot.validates_scans() {
            return;
        }
        let (at, seq) = (self.snapshot.read_ts(), self.writes.seq());
        // A scan above an imported snapshot depends only on the changes after its own timestamp.
        let is_later = self.snapshot.is_imported() && Some(at) > self.snapshot.start_ts();
        let reads = match source {
            Source::Shard(handle) => &mut self.participants[*handle].reads,
            Source::Copy(lease) => self.leased_reads(lease),
        };
        match item {
            ReadItem::Key(key, hash, slot) if is_reference => reads.add_referenced(key, hash, slot),
            ReadItem::Key(key, hash, slot) if is_tracked => reads.add_point(key, hash, slot),
            ReadItem::Key(..) => {}
            ReadItem::Span((start, end)) if is_tracked && !is_later => reads.add_span(start, end),
            ReadItem::Span((start, end)) => {
                reads.add_checked_span(CheckedSpan { start: start.clone(), end: end.clone(), at, seq })
            }
        }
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
