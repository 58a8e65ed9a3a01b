//! Follower reads: reading from this node's replicas without holding the lease.
//!
//! **Historical reads.** A replica has every commit at or below its closed timestamp
//! ([`cairn_raft::ClosedTimestamp`]), so it can serve reads there. GC thresholds are replicated
//! with each shard ([`cairn_kv::thresholds`]), so a replica knows which versions are gone,
//! whichever store collected them.
//!
//! **Long scans at the current time** also run on local replicas ([`LocalScan`]), so that the
//! leaseholder does not read for the whole cluster. This is correct for three reasons:
//!
//! - The first rows come from the leaseholder, which records the whole span as read at the
//!   snapshot. No later commit, under this lease or a later one, can be visible to the scan.
//! - The leaseholder returns the applied log index of its shard only if all earlier commits
//!   exist as versions, not as unresolved intents ([`crate::leaseholder::serve`]). A replica that
//!   has applied that index has them all.
//! - Any remaining locks and intents in the span are irrelevant, because they can only commit above
//!   the snapshot.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{self, GetResults, ScanMode, Scanner};
use cairn_kv::version::in_span;
use cairn_raft::{ClosedTimestamp, Ranges, ShardId, Store};

use crate::TxnError;
use crate::leaseholder::commands::read::{RowCallback, merge};
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::serve::{MAX_RESPONSE_BYTES, ROW_OVERHEAD, RowCollector};
use crate::rpc::{
    AppliedEntry, GetRequest, GetResponse, GetResult, RequestBody, ResponseBody, ScanRequest, ScanResponse,
    Span,
};
use crate::state::key_hash::SlotVersion;

/// The number of keys that [`LocalScan::read_points`] looks up together.
const GROUP_KEYS: usize = 16;

/// Serves a historical read from local replicas. Returns `None` if that is not possible, in
/// particular if the read meets an intent, which may be committed but unresolved.
pub fn try_follower_read(store: &Store, request: &RequestBody) -> Result<Option<ResponseBody>, TxnError> {
    let read_ts = match request {
        RequestBody::Get(GetRequest { read_ts, .. }) | RequestBody::Scan(ScanRequest { read_ts, .. }) => {
            Timestamp(*read_ts)
        }
        _ => return Ok(None),
    };
    let ranges = store.ranges();
    let Some(closed) =
        closed_timestamps(store, request).filter(|closed| closed.iter().all(|(_, c)| read_ts <= c.ts))
    else {
        return Ok(None);
    };
    let found = match request {
        RequestBody::Get(points) => read_points(store, points, read_ts)?,
        RequestBody::Scan(chunk) => read_chunk(store, chunk, read_ts)?,
        _ => None,
    };
    // Check the threshold only after all iterators have been opened (invariant `gc-threshold`).
    let threshold = store.thresholds().gc;
    if read_ts < threshold {
        return Err(TxnError::SnapshotTooOld { read_ts, threshold });
    }
    // Keys that were split off in the meantime may have been cleared together with their new shard.
    let is_same = Arc::ptr_eq(&ranges, &store.ranges());
    Ok(found.filter(|_| {
        is_same && closed.iter().all(|(shard, closed)| store.is_closed_ts_valid(*shard, *closed))
    }))
}

/// Returns the closed timestamps of the shards that `request` reads, or `None` if any of them has
/// no local replica or no closed timestamp.
fn closed_timestamps(store: &Store, request: &RequestBody) -> Option<Vec<(ShardId, ClosedTimestamp)>> {
    let (ranges, mut closed) = (store.ranges(), Vec::<(ShardId, ClosedTimestamp)>::new());
    let mut add = |shard: ShardId| {
        if closed.last().is_none_or(|(last, _)| *last != shard) {
            closed.push((shard, store.closed_timestamp(shard)?));
        }
        Some(())
    };
    match request {
        RequestBody::Get(points) => points.keys.iter().try_for_each(|key| add(ranges.find(key)?.shard))?,
        RequestBody::Scan(ScanRequest { span, .. }) => {
            ranges.covering(&span.start, &span.end)?.iter().try_for_each(|range| add(range.shard))?;
        }
        _ => return None,
    }
    // After a concurrent split, a shard's closed timestamp may not be valid for the keys that it
    // gave away.
    Arc::ptr_eq(&ranges, &store.ranges()).then_some(closed)
}

/// Maximum number of unrelated lock entries to skip when checking a span for intents.
const MAX_SKIPPED_LOCKS: usize = 1_000;

/// Returns whether `[start, end)` has no intents. Call this before reading the `data` column
/// family, so that an intent resolved in between is found as a version.
fn has_no_intents(store: &Store, start: &[u8], end: &[u8]) -> Result<bool, TxnError> {
    Ok(!mvcc::block::is_locked(&**store.engine(), start, end, MAX_SKIPPED_LOCKS)?)
}

fn read_points(
    store: &Store,
    points: &GetRequest,
    read_ts: Timestamp,
) -> Result<Option<ResponseBody>, TxnError> {
    let (mut found, mut bytes, mut value) = (Vec::with_capacity(points.keys.len()), 0, Vec::new());
    for key in &points.keys {
        if !has_no_intents(store, key, &next_key(key))? {
            return Ok(None);
        }
        let mvcc::GetResult { exists, ts, .. } = mvcc::get(&**store.engine(), key, read_ts, &mut value)?;
        bytes += if exists { value.len() } else { 0 } + ROW_OVERHEAD;
        if bytes > MAX_RESPONSE_BYTES && !found.is_empty() {
            break;
        }
        // Historical reads are never refreshed, so they need no slot version.
        found.push(GetResult {
            value: exists.then(|| Bytes::copy_from_slice(&value)),
            slot_version: 0,
            is_own: false,
            commit_ts: if exists { ts.0 } else { 0 },
        });
    }
    Ok(Some(ResponseBody::Get(GetResponse { points: found, read_ts: read_ts.0 })))
}

fn read_chunk(
    store: &Store,
    chunk: &ScanRequest,
    read_ts: Timestamp,
) -> Result<Option<ResponseBody>, TxnError> {
    if !has_no_intents(store, &chunk.span.start, &chunk.span.end)? {
        return Ok(None);
    }
    scan(store, chunk, read_ts).map(|rows| Some(ResponseBody::Scan(rows)))
}

fn scan(store: &Store, chunk: &ScanRequest, read_ts: Timestamp) -> Result<ScanResponse, TxnError> {
    let mut builder = RowCollector::new(chunk.max_rows);
    let mut row = |key: &[u8], value: &[u8]| builder.push(key, value);
    let mode = ScanMode::from_reverse(chunk.reverse);
    let resume = scan_versions(store, (&chunk.span.start, &chunk.span.end), mode, read_ts, &mut row)?;
    let applied = Vec::new();
    Ok(ScanResponse { rows: builder.rows, resume, read_ts: read_ts.0, applied })
}

/// Passes the rows visible at `read_ts` to `row`, and returns the resume key.
fn scan_versions(
    store: &Store,
    (start, end): (&Bytes, &Bytes),
    mode: ScanMode,
    read_ts: Timestamp,
    row: &mut RowCallback<'_>,
) -> Result<Option<Bytes>, TxnError> {
    let mut scanner = Scanner::with_mode(&**store.engine(), start, end, read_ts, mode)?;
    let (reverse, nothing) = (mode == ScanMode::Reverse, std::iter::empty());
    let read =
        merge((start, end), reverse, nothing, row, |visit| scanner.for_each(visit).map_err(TxnError::from))?;
    Ok(read.resume)
}

/// The state needed to read an admitted span from local replicas.
#[derive(Clone)]
pub struct LocalScan {
    span: Span,
    read_ts: u64,
    ranges: Arc<Ranges>,
    /// The replicas' state from before the request to the leaseholder. A Raft snapshot received
    /// later may lack versions collected since.
    closed: Vec<(ShardId, ClosedTimestamp)>,
    required_indexes: Vec<AppliedEntry>,
}

impl LocalScan {
    /// Captures the state of the local replicas of `span`, before the leaseholder is asked. Returns
    /// `None` if they do not cover the span, or may be paused and would then never catch up.
    pub fn prepare(store: &Store, span: &Span) -> Option<LocalScan> {
        if store.is_disk_exhausted() {
            return None;
        }
        let ranges = store.ranges();
        let over = ranges.covering(&span.start, &span.end)?;
        let shards = over.chunk_by(|a, b| a.shard == b.shard).map(|ranges| ranges[0].shard);
        let closed = shards.map(|shard| Some((shard, store.closed_timestamp(shard)?)));
        let closed = closed.collect::<Option<Vec<_>>>()?;
        Some(LocalScan { span: span.clone(), read_ts: 0, ranges, closed, required_indexes: Vec::new() })
    }

    /// Records that the leaseholder has admitted a read of the span at `read_ts`, and that the
    /// replicas must first apply the given log indexes.
    pub fn admitted(self, read_ts: u64, required_indexes: Vec<AppliedEntry>) -> LocalScan {
        LocalScan { read_ts, required_indexes, ..self }
    }

    /// Returns whether a read of the given span at `read_ts` belongs to this scan, and the replicas
    /// are unchanged.
    pub fn covers(&self, store: &Store, (start, end): (&Bytes, &Bytes), read_ts: u64) -> bool {
        let whole = &self.span;
        let is_within =
            *start >= whole.start && (whole.end.is_empty() || !end.is_empty() && *end <= whole.end);
        is_within && read_ts == self.read_ts && self.is_unchanged(store)
    }

    pub fn read_ts(&self) -> Timestamp {
        Timestamp(self.read_ts)
    }

    /// Returns whether the replicas are unchanged and the snapshot is not below the GC threshold.
    /// Call this after all iterators have been opened (invariant `gc-threshold`).
    pub fn is_unchanged(&self, store: &Store) -> bool {
        self.read_ts() >= store.thresholds().gc
            && Arc::ptr_eq(&self.ranges, &store.ranges())
            && self.closed.iter().all(|(shard, closed)| store.is_closed_ts_valid(*shard, *closed))
    }

    /// Returns whether the replicas have applied the required log indexes.
    pub fn is_caught_up(&self, store: &Store) -> Result<bool, TxnError> {
        for AppliedEntry { shard, index } in &self.required_indexes {
            if store.applied(*shard)?.is_none_or(|applied| applied < *index) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Like [`LocalScan::is_caught_up`], but remembers a success, which saves a read of the engine.
    pub fn note_progress(&mut self, store: &Store) -> Result<bool, TxnError> {
        let is_caught_up = self.is_caught_up(store)?;
        if is_caught_up {
            self.required_indexes.clear();
        }
        Ok(is_caught_up)
    }

    /// Reads the leading `keys` that lie in the span, up to the size of a response. Returns `None`
    /// in the same cases as [`LocalScan::read`].
    pub fn read_points(&self, store: &Store, keys: &[Bytes]) -> Result<Option<Vec<GetResult>>, TxnError> {
        let count = keys.iter().take_while(|key| in_span(key, &self.span.start, &self.span.end)).count();
        if count == 0 || !self.is_caught_up(store)? {
            return Ok(None);
        }
        let (mut points, mut versions, mut bytes) = (Vec::with_capacity(count), GetResults::default(), 0);
        while points.len() < count && bytes < MAX_RESPONSE_BYTES {
            let keys = &keys[points.len()..count.min(points.len() + GROUP_KEYS)];
            match versions.read(&**store.engine(), keys, self.read_ts()) {
                Err(_) if !self.is_unchanged(store) => return Ok(None),
                read => read?,
            }
            bytes += versions.bytes();
            points.extend((0..keys.len()).map(|position| {
                let (found, value) = versions.get(position);
                GetResult {
                    value: value.map(Bytes::copy_from_slice),
                    // Only the leaseholder has slots, so a refresh must look at the key itself.
                    slot_version: SlotVersion::UNKNOWN.0,
                    is_own: false,
                    commit_ts: if found.exists { found.ts.0 } else { 0 },
                }
            }));
        }
        Ok(Some(points))
    }

    /// Reads one chunk of the scan. Returns `None` if the replicas have not caught up, or if the
    /// read failed because they changed.
    pub fn read(&self, store: &Store, chunk: &ScanRequest) -> Result<Option<ScanResponse>, TxnError> {
        if !self.is_caught_up(store)? {
            return Ok(None);
        }
        match scan(store, chunk, self.read_ts()) {
            Err(_) if !self.is_unchanged(store) => Ok(None),
            read => read.map(Some),
        }
    }

    /// Passes the rows of part of the span to `row` in ascending order, and returns the resume key.
    /// The caller must check [`LocalScan::is_unchanged`] before using them.
    pub fn scan(
        &self,
        store: &Store,
        span: (&Bytes, &Bytes),
        mode: ScanMode,
        row: &mut RowCallback<'_>,
    ) -> Result<Option<Bytes>, TxnError> {
        scan_versions(store, span, mode, self.read_ts(), row)
    }
}
