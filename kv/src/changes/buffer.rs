//! A bounded copy in memory of the versions that a store has recently applied.
//!
//! Every committed version in the engine is in the buffer, or within a *gap*: a span of keys up to
//! a timestamp (invariant `change-buffer-gaps`). Gaps arise when recording starts, when a Raft
//! snapshot is installed, and when changes are evicted. The buffer belongs to the store and not to
//! a replica, so splits, merges and lease changes do not affect it.
//!
//! Each index has its own queue, and the largest is evicted first. A large transaction therefore
//! forces a catch-up scan only of the keys around its own. Entries of change logs have separate
//! queues.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Change, ChangeQuery, ChangeSummary, PageWriter};
use crate::hlc::Hlc;
use crate::mvcc::block::COMMON_PREFIX_LEN;
use crate::version::in_span;
use crate::{Result, Timestamp};

/// A chunk, the unit of eviction, holds about this fraction of the buffer.
const CHUNKS: usize = 256;

/// Memory charged for a chunk in addition to its changes.
const CHUNK_OVERHEAD_BYTES: usize = 192;

/// Changes of this age are evicted before those of the largest index.
const STALE_MICROS: u64 = 30_000_000;

/// Recording ends this long after the last [`ChangeBuffer::keep_recording`].
const RECORDING_MICROS: u64 = 600_000_000;

/// With more gaps than this, the oldest is widened to all keys.
const MAX_GAPS: usize = 4096;

/// Maximum number of changes of one index that are sorted for a page.
const MAX_SORTED: usize = 32_768;

/// The recent changes of all replicas of a store. It is empty unless a change feed is running.
#[derive(Default)]
pub struct ChangeBuffer {
    /// Whether `recording` is set, so that apply otherwise takes no lock.
    is_recording: AtomicBool,
    recording: Mutex<Option<Recording>>,
    catch_up_pages: AtomicU64,
    /// Receives the same changes and gaps, whether or not the buffer is recording.
    pub summary: ChangeSummary,
}

#[derive(Default)]
struct Recording {
    max_bytes: usize,
    bytes: usize,
    /// A commit above this timestamp ends the recording.
    until: Timestamp,
    /// The highest timestamp of a recorded change.
    newest: Timestamp,
    /// The upper bound of the gap that covers all keys.
    floor: Timestamp,
    /// Oldest first.
    gaps: VecDeque<Gap>,
    /// The chunks in the order of apply, by whether they hold log entries and by key prefix. No
    /// queue is empty.
    indexes: BTreeMap<(bool, u64), VecDeque<Arc<Chunk>>>,
}

/// The buffer may lack versions in `[start, end)` at or below `upto`.
struct Gap {
    start: Bytes,
    /// Empty for no upper bound.
    end: Bytes,
    upto: Timestamp,
}

/// Encoded changes of one index.
#[derive(Clone, Default)]
struct Chunk {
    changes: Vec<u8>,
    /// The positions of the lowest and the highest key in `changes`.
    lowest: Range<usize>,
    highest: Range<usize>,
    newest: Timestamp,
}

/// The chunks that a query needs, grouped by index. Reading them does not block apply.
pub(super) struct BufferedChanges(Vec<Vec<Arc<Chunk>>>);

impl ChangeBuffer {
    /// Records up to `max_bytes` of changes for the next 10 minutes. `hlc` is the store's clock,
    /// which passes each timestamp before apply writes a version with it.
    pub fn keep_recording(&self, hlc: &Hlc, max_bytes: usize) {
        let mut recording = self.recording.lock();
        // Read the clock second, so that it covers every version for which apply missed the flag.
        self.is_recording.store(true, Ordering::SeqCst);
        let now = hlc.reading();
        let start = || Recording { max_bytes, floor: now, ..Recording::default() };
        recording.get_or_insert_with(start).until = now.add_micros(RECORDING_MICROS);
    }

    /// Declares that the engine has received versions in `[start, end)`, at or below `upto`, that
    /// did not pass through apply. An empty `end` means no upper bound.
    pub fn add_gap(&self, start: Bytes, end: Bytes, upto: Timestamp) {
        self.summary.add_span(&start, &end, upto);
        if let Some(recording) = &mut *self.recording.lock() {
            recording.add_gap(Gap { start, end, upto });
        }
    }

    /// Returns the highest timestamp of a recorded change, or zero.
    pub fn newest(&self) -> Timestamp {
        self.recording.lock().as_ref().map_or(Timestamp::ZERO, |recording| recording.newest)
    }

    /// Returns the number of pages that have needed a catch-up scan.
    pub fn catch_up_pages(&self) -> u64 {
        self.catch_up_pages.load(Ordering::Relaxed)
    }

    #[inline]
    pub(crate) fn record<'a>(&self, changes: impl Iterator<Item = Change<'a>>, is_log: bool) {
        if is_log || !self.summary.is_started() {
            return self.copy(changes, is_log);
        }
        let changes: Vec<Change<'a>> = changes.collect();
        self.summary.add_changes(&changes);
        self.copy(changes.into_iter(), is_log);
    }

    #[inline]
    fn copy<'a>(&self, changes: impl Iterator<Item = Change<'a>>, is_log: bool) {
        if !self.is_recording.load(Ordering::SeqCst) {
            return;
        }
        let mut guard = self.recording.lock();
        for change in changes {
            let Some(recording) = guard.as_mut().filter(|recording| change.ts <= recording.until) else {
                *guard = None;
                return self.is_recording.store(false, Ordering::SeqCst);
            };
            recording.push(change, is_log);
        }
    }

    /// Returns the end of a leading part of the query's span, with all changes in that part, or
    /// with `None` if the part is a gap.
    pub(super) fn first_part(&self, query: &ChangeQuery) -> (Bytes, Option<BufferedChanges>) {
        let part = match self.recording.lock().as_ref().filter(|recording| recording.floor <= query.after) {
            Some(recording) => recording.first_part(query),
            None => (query.end.clone(), None),
        };
        self.catch_up_pages.fetch_add(part.1.is_none().into(), Ordering::Relaxed);
        part
    }
}

impl Recording {
    fn push(&mut self, change: Change<'_>, is_log: bool) {
        let chunks = self.indexes.entry((is_log, index_of(change.key))).or_default();
        let len = Change::HEADER_LEN + change.key.len() + change.value.map_or(0, <[u8]>::len);
        if chunks.back().is_none_or(|last| last.changes.len() + len > self.max_bytes / CHUNKS) {
            chunks.push_back(Arc::default());
            self.bytes += CHUNK_OVERHEAD_BYTES;
        }
        Arc::make_mut(chunks.back_mut().expect("the index has a chunk")).push(change);
        self.bytes += len;
        self.newest = self.newest.max(change.ts);
        if self.bytes > self.max_bytes {
            self.evict(change.ts.sub_micros(STALE_MICROS));
        }
    }

    /// Frees an eighth of the buffer.
    #[cold]
    fn evict(&mut self, stale: Timestamp) {
        let mut candidates = Vec::new();
        for (index, chunks) in &self.indexes {
            // A chunk ranks by the size of its index at the time when it would be evicted.
            let (mut size, mut newest) =
                (chunks.iter().map(|chunk| chunk.size()).sum::<usize>(), Timestamp::ZERO);
            for chunk in chunks {
                newest = newest.max(chunk.newest);
                candidates.push((newest.min(stale), Reverse(size), *index));
                size -= chunk.size();
            }
        }
        candidates.sort_unstable();
        for (_, _, index) in candidates {
            if self.bytes <= self.max_bytes / 8 * 7 {
                break;
            }
            let chunk = self.indexes.get_mut(&index).and_then(VecDeque::pop_front).expect("it was counted");
            self.bytes -= chunk.size();
            let (start, end) = (Bytes::copy_from_slice(chunk.lowest()), [chunk.highest(), &[0]].concat());
            self.add_gap(Gap { start, end: end.into(), upto: chunk.newest });
        }
        self.indexes.retain(|_, chunks| !chunks.is_empty());
    }

    fn add_gap(&mut self, gap: Gap) {
        // A large transaction is applied in key order, and needs only one gap per index.
        if let Some(last) = self.gaps.back_mut()
            && last.upto == gap.upto
            && index_of(&last.start) == index_of(&gap.start)
            && !in_span(&gap.start, &[], &last.end)
        {
            last.end = gap.end;
            return;
        }
        self.gaps.push_back(gap);
        if self.gaps.len() > MAX_GAPS {
            self.floor = self.floor.max(self.gaps.pop_front().expect("there are gaps").upto);
        }
    }

    fn first_part(&self, query: &ChangeQuery) -> (Bytes, Option<BufferedChanges>) {
        let mut end = &query.end;
        for gap in self.gaps.iter().filter(|gap| gap.upto > query.after) {
            if in_span(&query.start, &gap.start, &gap.end) {
                let ends_first = !gap.end.is_empty() && in_span(&gap.end, &[], &query.end);
                return (if ends_first { gap.end.clone() } else { query.end.clone() }, None);
            }
            if in_span(&gap.start, &query.start, end) {
                end = &gap.start;
            }
        }
        let is_needed = |chunk: &&Arc<Chunk>| {
            chunk.newest > query.after
                && chunk.highest() >= &query.start[..]
                && in_span(chunk.lowest(), &[], end)
        };
        let indexes =
            self.indexes.range((query.selects_logs, index_of(&query.start))..=(query.selects_logs, u64::MAX));
        let chunks = indexes.map(|(_, chunks)| chunks.iter().filter(is_needed).cloned().collect());
        (end.clone(), Some(BufferedChanges(chunks.collect())))
    }
}

impl Chunk {
    fn push(&mut self, change: Change<'_>) {
        let (is_first, key_at) = (self.changes.is_empty(), self.changes.len() + Change::HEADER_LEN);
        change.encode(&mut self.changes);
        if is_first || change.key < self.lowest() {
            self.lowest = key_at..key_at + change.key.len();
        }
        if change.key > self.highest() {
            self.highest = key_at..key_at + change.key.len();
        }
        self.newest = self.newest.max(change.ts);
    }

    fn lowest(&self) -> &[u8] {
        &self.changes[self.lowest.clone()]
    }

    fn highest(&self) -> &[u8] {
        &self.changes[self.highest.clone()]
    }

    fn size(&self) -> usize {
        self.changes.len() + CHUNK_OVERHEAD_BYTES
    }
}

impl BufferedChanges {
    /// Adds the changes that `query` selects to `page`, until it is full.
    pub(super) fn read(&self, query: &ChangeQuery, page: &mut PageWriter) -> Result<()> {
        let order = |a: &Change<'_>, b: &Change<'_>| a.key.cmp(b.key).then(b.ts.cmp(&a.ts));
        for chunks in &self.0 {
            let mut selected = Vec::new();
            for chunk in chunks {
                let mut rest = &chunk.changes[..];
                while let Some(change) = Change::take(&mut rest)? {
                    if query.selects(&change) {
                        selected.push(change);
                    }
                }
            }
            if selected.len() > MAX_SORTED {
                selected.select_nth_unstable_by(MAX_SORTED, order);
                selected.truncate(MAX_SORTED + 1);
            }
            selected.sort_unstable_by(order);
            for (position, change) in selected.into_iter().enumerate() {
                page.is_full |= position == MAX_SORTED;
                if !page.push(change) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// Returns the prefix that identifies the index of a key, as a number that ascends with the keys.
fn index_of(key: &[u8]) -> u64 {
    (0..COMMON_PREFIX_LEN).fold(0, |index, at| (index << 8) | u64::from(key.get(at).copied().unwrap_or(0)))
}
