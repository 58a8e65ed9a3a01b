//! Evaluation of point reads and scans at the leaseholder.
//!
//! A read merges committed versions with the intents that it must see: the reader's own, and those
//! of transactions that are committed but not resolved ([`crate::leaseholder::intents::holder`]).
//! It checks intents before versions, so that a concurrent resolution cannot hide a key.

use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::mvcc::block::{self, Block, Rows};
use cairn_kv::mvcc::{
    self, LockValue, RowVisitor, ScanMode, Scanner, SeqNum, Strength, TombstoneCache, TxnId,
};
use cairn_kv::safeguard;
use cairn_kv::sim_assert;
use cairn_kv::tunable;
use cairn_kv::version::{in_span, physical_end};
use cairn_raft::injected;

use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::intents::holder::{BlockFingerprints, IntentHolder};
use crate::leaseholder::{Leaseholder, OwnWrites, gc};
use crate::state::buffer::BufferedValue;
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::{CancelToken, TxnError};

/// Maximum rows per scan chunk, so that other tasks can run and cancellation is noticed.
pub const CHUNK_ROWS: usize = 4_096;

/// Maximum number of intents loaded for one chunk. It is low enough that the chunk usually covers
/// them all, even if only every second row has one.
const CHUNK_INTENTS: usize = 1_536;
/// Maximum bytes of intents loaded for one chunk.
const CHUNK_INTENT_BYTES: usize = 128 << 10;

/// The number of intents assumed for a block that has not been read.
const ASSUMED_BLOCK_KEYS: usize = 256;

/// Receives the key and value of each row of a scan, and returns whether to continue.
pub type RowCallback<'a> = dyn FnMut(&[u8], &[u8]) -> bool + Send + 'a;

/// Defines which of a transaction's intents a read sees. The transaction is the reader's own, or
/// one that is committed but not resolved.
#[derive(Clone, Copy)]
pub struct IntentView<'a> {
    pub holder: &'a Arc<IntentHolder>,
    /// Inclusive ranges of rolled-back sequence numbers.
    pub ignored: &'a [(SeqNum, SeqNum)],
    /// Writes up to this sequence number are visible.
    pub seq: SeqNum,
}

impl IntentView<'_> {
    fn sees(&self, seq: SeqNum) -> bool {
        seq <= self.seq && !self.ignored.iter().any(|(first, last)| (*first..=*last).contains(&seq))
    }

    /// Returns the visible value of an individual intent, and its sequence number.
    fn visible(&self, intent: LockValue) -> Option<(SeqNum, BufferedValue)> {
        let seen = intent.values.into_iter().rev().find(|value| self.sees(value.seq))?;
        Some((seen.seq, written(seen.value)))
    }
}

fn written(value: Option<Bytes>) -> BufferedValue {
    value.map_or(BufferedValue::Deleted, BufferedValue::Value)
}

/// Replaces the contents of `out` with `value`. Returns whether there is one.
fn copy_value(value: Option<&Bytes>, out: &mut Vec<u8>) -> bool {
    out.clear();
    out.extend_from_slice(value.map_or(&[], |value| &value[..]));
    value.is_some()
}

/// Looks up strictly ascending keys in a transaction's intent blocks.
pub struct BlockReader<'a> {
    holder: &'a Arc<IntentHolder>,
    /// The block that covers the previous key, and its rows after that key.
    current: Option<(Block, Rows)>,
    /// Those of a block that covers an earlier key.
    fingerprints: Option<Arc<BlockFingerprints>>,
}

impl<'a> BlockReader<'a> {
    pub fn new(holder: &'a Arc<IntentHolder>) -> BlockReader<'a> {
        BlockReader { holder, current: None, fingerprints: None }
    }

    /// Returns the value of `key` in an unresolved block, and its sequence number.
    pub fn find(
        &mut self,
        engine: &dyn Engine,
        key: &[u8],
    ) -> Result<Option<(SeqNum, BufferedValue)>, TxnError> {
        if self.current.as_ref().is_none_or(|(block, _)| &block.last[..] < key) {
            if self.fingerprints.as_ref().is_none_or(|block| &block.last[..] < key) {
                self.fingerprints = self.holder.fingerprints_around(key);
            }
            if self.fingerprints.as_ref().is_some_and(|block| !block.may_contain(key)) {
                return Ok(None);
            }
            let Some(first) = self.holder.block_containing(key) else { return Ok(None) };
            // Missing a block that has been resolved would cost an iterator.
            if !self.holder.unresolved.lock().overlaps(&first, &next_key(key)) {
                return Ok(None);
            }
            let found = block::read_covering_block(engine, &self.holder.identity.txn_id, &first, key)?;
            self.current = found.map(|block| (block.clone(), block.rows()));
        }
        let Some((block, rows)) = &mut self.current else {
            return self.holder.narrow(engine, key).map(|()| None);
        };
        Ok(rows.seek(key)?.map(|(_, value)| (block.seq, written(value))))
    }
}

/// The intents loaded for a scan chunk. To avoid an allocation per intent, keys and values are
/// slices of shared buffers.
#[derive(Default)]
struct LoadedIntents {
    sources: Vec<Bytes>,
    found: Vec<LoadedIntent>,
    /// Total size of `sources`.
    bytes: usize,
}

struct LoadedIntent {
    key: SourceSlice,
    value: Option<SourceSlice>,
    /// The transaction's position and the sequence number. Of several intents on one key, the
    /// highest rank wins.
    rank: (usize, SeqNum),
}

/// A byte range within one of the `sources`.
#[derive(Clone, Copy)]
struct SourceSlice {
    source: u32,
    start: u32,
    end: u32,
}

/// A written key and its value, or `None` for a deletion.
pub type OverlayWrite<'a> = (&'a [u8], Option<&'a [u8]>);

/// Converts a buffered write for [`merge`].
pub fn overlay_write<'a>((key, written): (&'a Bytes, &'a BufferedValue)) -> OverlayWrite<'a> {
    (key, written.value().map(|value| &value[..]))
}

impl LoadedIntents {
    fn source(&mut self, bytes: Bytes) -> SourceSlice {
        let slice = SourceSlice { source: self.sources.len() as u32, start: 0, end: bytes.len() as u32 };
        self.bytes += bytes.len();
        self.sources.push(bytes);
        slice
    }

    fn add(&mut self, key: Bytes, written: &BufferedValue, rank: (usize, SeqNum)) {
        let (key, value) = (self.source(key), written.value().map(|value| self.source(value.clone())));
        self.found.push(LoadedIntent { key, value, rank });
    }

    /// Adds the intents of a block that lie in `[start, end)`.
    fn add_block(
        &mut self,
        block: &Block,
        rank: (usize, SeqNum),
        start: &[u8],
        end: &[u8],
    ) -> Result<(), TxnError> {
        let whole = self.source(block.entries.clone());
        let slice =
            |part: Range<usize>| SourceSlice { start: part.start as u32, end: part.end as u32, ..whole };
        let ends_within = in_span(&block.last, start, end);
        let (mut rows, mut is_within) = (block.rows(), false);
        while let Some(row) = rows.next_offsets() {
            let (key, value) = row?;
            // The keys are ascending, so one bounds check is usually enough.
            is_within = is_within && ends_within || in_span(&block.entries[key.clone()], start, end);
            if is_within {
                self.found.push(LoadedIntent { key: slice(key), value: value.map(slice), rank });
            }
        }
        Ok(())
    }

    fn bytes(&self, slice: SourceSlice) -> &[u8] {
        &self.sources[slice.source as usize][slice.start as usize..slice.end as usize]
    }

    fn key(&self, intent: &LoadedIntent) -> &[u8] {
        self.bytes(intent.key)
    }

    /// Sorts by key, and keeps only the highest-ranked intent of each.
    fn sort(&mut self) {
        if self.found.is_sorted_by(|a, b| self.key(a) < self.key(b)) {
            return;
        }
        let mut found = std::mem::take(&mut self.found);
        found.sort_by(|a, b| self.key(a).cmp(self.key(b)).then(b.rank.cmp(&a.rank)));
        found.dedup_by(|hidden, seen| self.key(hidden) == self.key(seen));
        self.found = found;
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = OverlayWrite<'_>> {
        self.found.iter().map(|intent| (self.key(intent), intent.value.map(|value| self.bytes(value))))
    }
}

/// The result of a point read. The value is in the caller's buffer.
#[derive(Clone, Copy, Debug)]
pub struct PointLookup {
    pub exists: bool,
    /// The commit timestamp of the value. Zero if there is none.
    pub commit_ts: Timestamp,
    /// While the slot has this version, the key has no version that the read missed.
    pub slot_version: SlotVersion,
}

impl PointLookup {
    #[inline]
    fn new(exists: bool, ts: Timestamp, slot_version: SlotVersion) -> PointLookup {
        PointLookup { exists, commit_ts: if exists { ts } else { Timestamp::ZERO }, slot_version }
    }
}

/// The result of reading a locked key. The value is in the caller's buffer.
#[derive(Clone, Copy, Debug)]
pub struct LockedLookup {
    /// The newest version's timestamp, even for a tombstone. Zero if the `data` column family has
    /// no version.
    pub ts: Timestamp,
    pub exists: bool,
    /// Whether the key was written after the reader's snapshot.
    pub newer: bool,
    /// The slot version before the read.
    pub slot_version: SlotVersion,
}

/// The result of scanning one chunk.
pub struct ScanChunk {
    /// The number of rows passed to the callback.
    pub rows: usize,
    /// The start of the next chunk, or its end for a reverse scan. `None` at the end of the span.
    pub resume: Option<Bytes>,
}

impl Leaseholder {
    /// Reads the version of `key` at `ts` into `out`, and records the read in the timestamp cache.
    /// The caller must confirm the lease afterwards ([`Leaseholder::confirm_read`]).
    #[inline]
    pub async fn read_point(
        &self,
        key: &[u8],
        hash: KeyHash,
        ts: Timestamp,
        own: OwnWrites<'_>,
        cancel: &CancelToken,
        out: &mut Vec<u8>,
    ) -> Result<PointLookup, TxnError> {
        let slot_version = loop {
            match self.admit_point(key, hash, (ts, ts), own) {
                Ok(slot_version) => break slot_version,
                Err(blocker) => match blocker.committed_version(key, ts) {
                    Some(_) if injected!(self.faults, ignore_committed_latches) => {
                        break SlotVersion::UNKNOWN;
                    }
                    Some(version) => {
                        let exists = copy_value(version.value.as_ref(), out);
                        return Ok(PointLookup::new(exists, Timestamp(version.ts), SlotVersion::UNKNOWN));
                    }
                    None => Box::pin(self.wait_for(blocker, ts, cancel)).await?,
                },
            }
        };
        if let Some((written, commit_ts)) = self.unresolved_value(key, ts)? {
            return Ok(PointLookup::new(copy_value(written.value(), out), commit_ts, slot_version));
        }
        let found = mvcc::get(self.engine(), key, ts, out)?;
        self.check_not_collected(ts)?;
        let slot_version = if found.newer { slot_version.before_last_write() } else { slot_version };
        Ok(PointLookup::new(found.exists, found.ts, slot_version))
    }

    /// Returns the committed but unresolved write of `key` that an admitted read at `ts` sees, and
    /// its commit timestamp. Call this before reading versions.
    #[inline]
    fn unresolved_value(
        &self,
        key: &[u8],
        ts: Timestamp,
    ) -> Result<Option<(BufferedValue, Timestamp)>, TxnError> {
        if self.intent_holders.is_empty() || injected!(self.faults, ignore_unresolved_intents) {
            return Ok(None);
        }
        for (commit_ts, holder) in self.intent_holders.commits(key, &next_key(key), ts).iter().rev() {
            if let Some(written) = self.visible_intent(holder.as_versions(), key)? {
                return Ok(Some((written, *commit_ts)));
            }
        }
        Ok(None)
    }

    /// Reads the newest version of a key that the reader has locked into `out`, and compares it
    /// with the snapshot `read_ts`. No other transaction can write the key while it is locked, so
    /// this is the version to update.
    ///
    /// The read is not recorded in the timestamp cache, where it would push the reader's own write.
    /// If no write follows, the commit records it. The caller must confirm the lease afterwards
    /// ([`Leaseholder::confirm_lease`]).
    pub fn read_locked(
        &self,
        key: &[u8],
        hash: KeyHash,
        read_ts: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<LockedLookup, TxnError> {
        sim_assert!(self.owns_key(key), "a leaseholder reads only its own keys");
        let slot_version = self.slots.version(hash);
        if let Some(version) = self.committed_version(key, hash) {
            let (ts, exists) = (Timestamp(version.ts), copy_value(version.value.as_ref(), out));
            return Ok(LockedLookup { ts, exists, newer: ts > read_ts, slot_version });
        }
        let found = mvcc::get(self.engine(), key, Timestamp::MAX, out)?;
        let newer = found.ts > read_ts || (found.ts.is_zero() && self.was_deleted_since(key, read_ts)?);
        Ok(LockedLookup { ts: found.ts, exists: found.exists, newer, slot_version })
    }

    /// Returns whether a key that is missing from the `data` column family was deleted after
    /// `read_ts`, by a tombstone that has been collected.
    fn was_deleted_since(&self, key: &[u8], read_ts: Timestamp) -> Result<bool, TxnError> {
        // Read the threshold after `data`: a compaction filter drops only what is below a threshold
        // that is already visible here.
        if read_ts >= self.engine().thresholds().tombstone {
            return Ok(false);
        }
        Ok(mvcc::changed_since(self.engine(), key, read_ts, &mut Vec::new())?)
    }

    /// Admits a read of `[start, end)` at `ts`, waiting for whatever blocks it. Chunks of the span
    /// may then be read.
    pub async fn admit_scan(
        &self,
        start: &[u8],
        end: &[u8],
        ts: Timestamp,
        own: OwnWrites<'_>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        while let Err(blocker) = self.admit_span(start, end, (ts, ts), own) {
            Box::pin(self.wait_for(blocker, ts, cancel)).await?;
        }
        Ok(())
    }

    /// Reads one chunk of an admitted span. The reader's own intents override committed rows, and
    /// its `buffered` writes (in scan order) override both. The caller must confirm the lease
    /// afterwards ([`Leaseholder::confirm_read`]).
    pub fn scan_chunk<'a>(
        self: &Arc<Leaseholder>,
        (start, end): (&Bytes, &Bytes),
        mode: ScanMode,
        read_ts: Timestamp,
        own: Option<IntentView<'_>>,
        buffered: impl Iterator<Item = (&'a Bytes, &'a BufferedValue)>,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let reverse = mode == ScanMode::Reverse;
        sim_assert!(self.owns_span(start, end), "a leaseholder scans only its own keys");
        let mut unresolved = self.intent_holders.committed(start, end, read_ts);
        if injected!(self.faults, ignore_unresolved_intents) {
            unresolved.clear();
        }
        // Resolution invalidates the tombstone span cache only after writing, so bypass the cache
        // while it could add a row.
        let bypasses_cache = safeguard!(
            tombstone_cache_while_resolving,
            !unresolved.iter().all(|holder| holder.only_deletes())
        );
        let tombstone_spans = (!bypasses_cache).then_some(&*self.tombstone_spans);
        let mut views: Vec<IntentView<'_>> = unresolved.iter().map(|holder| holder.as_versions()).collect();
        views.extend(own.filter(|own| own.holder.may_overlap(start, end)));
        if views.is_empty() {
            return self.merge_chunk(
                (start, end),
                mode,
                read_ts,
                tombstone_spans,
                buffered.map(overlay_write),
                row,
            );
        }
        // Load intents before versions, so that an intent resolved in between is found as a
        // version.
        let (mut intents, upto) = self.load_intents(&views, (start, end), reverse)?;
        // The chunk must end where the loaded intents end.
        let (start, end) = match (&upto, reverse) {
            (None, _) => (start, end),
            (Some(upto), false) => (start, upto),
            (Some(upto), true) => (upto, end),
        };
        for (key, written) in buffered.filter(|(key, _)| in_span(key, start, end)) {
            intents.add(key.clone(), written, (views.len(), 0));
        }
        intents.sort();
        let chunk = if reverse {
            self.merge_chunk((start, end), mode, read_ts, tombstone_spans, intents.iter().rev(), row)?
        } else {
            self.merge_chunk((start, end), mode, read_ts, tombstone_spans, intents.iter(), row)?
        };
        Ok(ScanChunk { rows: chunk.rows, resume: chunk.resume.or(upto) })
    }

    /// Merges versions with the writes that override them, both in scan order. Skips the spans in
    /// the tombstone span cache, if one is given.
    fn merge_chunk<'a>(
        self: &Arc<Leaseholder>,
        (start, end): (&Bytes, &Bytes),
        mode: ScanMode,
        read_ts: Timestamp,
        tombstone_spans: Option<&TombstoneCache>,
        own: impl Iterator<Item = OverlayWrite<'a>>,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let reverse = mode == ScanMode::Reverse;
        let behind = tombstone_spans
            .filter(|_| !reverse)
            .and_then(|tombstone_spans| tombstone_spans.skip_ahead(start, read_ts));
        let first = behind.as_deref().filter(|first| in_span(first, start, end)).unwrap_or(start);
        let mut scanner = Scanner::with_mode(self.engine(), first, end, read_ts, mode)?;
        safeguard!(s16_merge_chunk, self.check_not_collected(read_ts))?;
        if let Some(tombstone_spans) = tombstone_spans {
            scanner.use_tombstone_cache(tombstone_spans);
        }
        let chunk =
            merge((start, end), reverse, own, row, |visit| scanner.for_each(visit).map_err(TxnError::from))?;
        let (from, to) = match &chunk.resume {
            Some(at) if reverse => (at, end),
            Some(at) => (start, at),
            None => (start, end),
        };
        gc::report_dead_entries(self, from, to, scanner.skipped());
        if let Some(run) = scanner.take_run() {
            self.tombstone_spans.verify_and_insert(self.engine(), &run)?;
        }
        Ok(chunk)
    }

    /// Returns the value of a transaction's intent on `key` that is visible in `view`.
    pub fn visible_intent(
        &self,
        view: IntentView<'_>,
        key: &[u8],
    ) -> Result<Option<BufferedValue>, TxnError> {
        self.visible_intent_with(view, key, &mut BlockReader::new(view.holder))
    }

    /// Like [`Leaseholder::visible_intent`], but reuses a block reader across ascending keys.
    pub(crate) fn visible_intent_with(
        &self,
        view: IntentView<'_>,
        key: &[u8],
        blocks: &mut BlockReader<'_>,
    ) -> Result<Option<BufferedValue>, TxnError> {
        if !view.holder.may_hold(key) {
            return Ok(None);
        }
        let seen = view.holder.read_single(self.engine(), key)?;
        let mut seen = seen.and_then(|intent| view.visible(intent));
        if let Some((seq, written)) = blocks.find(self.engine(), key)?
            && view.sees(seq)
            && seen.as_ref().is_none_or(|(other, _)| *other < seq)
        {
            seen = Some((seq, written));
        }
        Ok(seen.map(|(_, written)| written))
    }

    /// Loads the visible intents in `[start, end)`, from the end at which the scan starts. Later
    /// `views` override earlier ones. Also returns the key at which loading stopped, if it did.
    fn load_intents(
        &self,
        views: &[IntentView<'_>],
        (start, end): (&Bytes, &Bytes),
        reverse: bool,
    ) -> Result<(LoadedIntents, Option<Bytes>), TxnError> {
        let view_of = |txn_id: &TxnId| views.iter().position(|view| view.holder.identity.txn_id == *txn_id);
        // A block is stored under its first key, which may precede `start`.
        let first_around = |key: &Bytes| {
            let around = views.iter().filter_map(|view| view.holder.block_containing(key));
            around.min().unwrap_or_else(|| key.clone())
        };
        // A single iterator gives a consistent view of all intents loaded.
        let mut iter = self.engine().iter(Cf::Lock, &first_around(start), &physical_end(end))?;
        let (mut from, mut upto) = (start.clone(), None);
        if reverse {
            let mut counted = 0;
            iter.seek_to_last();
            while let Some((stored, _)) = iter.entry() {
                let (key, strength, txn_id) = mvcc::parse_lock_key(stored)?;
                if view_of(&txn_id).is_some() {
                    counted += if strength == Strength::Block { ASSUMED_BLOCK_KEYS } else { 1 };
                }
                if counted >= tunable!(CHUNK_INTENTS) && key > &start[..] && in_span(key, start, end) {
                    from = Bytes::copy_from_slice(key);
                    upto = Some(from.clone());
                    break;
                }
                iter.prev();
            }
            iter.status()?;
            iter.seek(&first_around(&from));
        } else {
            iter.seek_to_first();
        }
        let mut intents = LoadedIntents::default();
        while let Some((stored, value)) = iter.entry() {
            let (key, strength, txn_id) = mvcc::parse_lock_key(stored)?;
            let is_full =
                intents.found.len() >= tunable!(CHUNK_INTENTS) || intents.bytes >= CHUNK_INTENT_BYTES;
            if !reverse && is_full && key > &start[..] && in_span(key, start, end) {
                upto = Some(Bytes::copy_from_slice(key));
                break;
            }
            if let Some(view_index) = view_of(&txn_id).filter(|_| strength >= Strength::Intent) {
                let lock = mvcc::decode_lock_value(stored, Bytes::copy_from_slice(value))?;
                if let Some(block) = &lock.block {
                    if views[view_index].sees(block.seq) {
                        intents.add_block(block, (view_index, block.seq), &from, end)?;
                    }
                } else if in_span(key, &from, end)
                    && let Some((seq, written)) = views[view_index].visible(lock)
                {
                    intents.add(Bytes::copy_from_slice(key), &written, (view_index, seq));
                }
            }
            iter.next();
        }
        iter.status()?;
        if let Some(upto) = upto.as_ref().filter(|_| !reverse) {
            let mut found = std::mem::take(&mut intents.found);
            found.retain(|intent| intents.key(intent) < &upto[..]);
            intents.found = found;
        }
        Ok((intents, upto))
    }
}

/// Merges the rows that `committed` visits with the overriding writes `own`, both in scan order,
/// and passes the result to `row`. `committed` returns whether it reached the end of the span.
pub fn merge<'a>(
    (start, end): (&Bytes, &Bytes),
    reverse: bool,
    own: impl Iterator<Item = OverlayWrite<'a>>,
    row: &mut RowCallback<'_>,
    committed: impl FnOnce(&mut RowVisitor<'_>) -> Result<bool, TxnError>,
) -> Result<ScanChunk, TxnError> {
    let mut own: Peekable<_> = own.peekable();
    let mut rows = 0;
    // The last key emitted, if the scan stops early.
    let mut stopped_at: Option<Bytes> = None;
    let mut emit = |key: &[u8], value: &[u8]| {
        rows += 1;
        let keep_going = row(key, value) && rows < tunable!(CHUNK_ROWS);
        if !keep_going {
            stopped_at = Some(Bytes::copy_from_slice(key));
        }
        keep_going
    };
    let comes_before = |a: &[u8], b: &[u8]| if reverse { a > b } else { a < b };
    let has_own = own.peek().is_some();
    let ended = committed(&mut |key, value, _| {
        if !has_own {
            return emit(key, value);
        }
        while let Some((own_key, written)) = own.next_if(|(own_key, _)| comes_before(own_key, key)) {
            if let Some(own_value) = written
                && !emit(own_key, own_value)
            {
                return false;
            }
        }
        match own.next_if(|(own_key, _)| *own_key == key) {
            Some((_, Some(own_value))) => emit(key, own_value),
            Some((_, None)) => true,
            None => emit(key, value),
        }
    })?;
    if ended {
        for (own_key, written) in own {
            if let Some(own_value) = written
                && !emit(own_key, own_value)
            {
                break;
            }
        }
    }
    let resume = stopped_at.map(|key| if reverse { key } else { Bytes::from(next_key(&key)) });
    // There is nothing to resume after the last key of the span.
    let resume = resume.filter(|at| if reverse { at > start } else { end.is_empty() || at < end });
    Ok(ScanChunk { rows, resume })
}
