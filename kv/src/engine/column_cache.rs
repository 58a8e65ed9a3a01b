//! The column cache: decoded columns of the spans that large scans read repeatedly.
//!
//! A scan of stored rows visits every key and finds each column anew. This cache divides the
//! scanned spans into *row groups* of a few thousand rows, and keeps the columns that scans have
//! needed. Their format belongs to the SQL layer.
//!
//! The first scan of a span only records its row groups, and a later scan fills in their keys and
//! columns. These are the group's *base*. A write leaves the base alone and adds its key to the
//! group's *changed keys*. A scan reads those from the engine at its own snapshot, and merges them
//! into the base, like the delta layer of TiFlash (Huang et al., "TiDB: A Raft-based HTAP
//! Database", VLDB 2020). A group with too many changes is removed, and one whose merges have cost
//! more than a fill is filled again.
//!
//! A span that is too large for the block cache costs far more to read than to encode. Its first
//! scan may therefore create and fill each group in one step, a *first fill*.
//!
//! # Consistency
//!
//! Apart from the changed keys, a base has the newest versions in `data` (invariant
//! `column-cache`):
//!
//! - A write records its keys, or removes their groups, *before* it reaches the engine.
//! - A fill begins while no write is in progress, and takes effect only if its group has recorded
//!   every write since.
//! - The filling scan must have met no version above its snapshot. Any read at or above that
//!   snapshot then sees the same versions of the unchanged keys.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::cache_budget::HeapUsage;
use super::{Cf, Engine, SortedKeys, WriteBatch, WriteOp};
use crate::mvcc::GetResults;
use crate::tunable;
use crate::{Result, Timestamp};

/// Limits on the rows of a group. Wide rows count as 1 row per [`NARROW_ROW_BYTES`].
const MIN_GROUP_ROWS: usize = 64;
const MAX_GROUP_ROWS: usize = 5120;
const NARROW_ROW_BYTES: usize = 512;

/// Encoding this many columns costs about as much as a scan. A scan that needs more columns fills
/// them in only after further misses.
pub const COLUMNS_PER_MISS: usize = 8;

/// A group may have one changed key for this many rows, plus [`SPARE_CHANGES`]. With more, reading
/// them one by one can cost as much as a scan.
const ROWS_PER_CHANGE: usize = 16;
const SPARE_CHANGES: usize = 4;

/// A group is filled again once scans have merged this many changes for each of its rows. Each
/// merge counts as [`SPARE_CHANGES`] more, for copying the columns.
const MERGES_PER_ROW: usize = 2;

/// A full cache admits only one in this many additions, so that scans of more data than it holds
/// keep finding a part (Qureshi et al., "Adaptive Insertion Policies for High Performance Caching",
/// ISCA 2007).
const FULL_ADMISSION_INTERVAL: u64 = 16;

/// A group that has not been used for this long gives way to any addition.
const IDLE_MICROS: u64 = 60_000_000;

/// The memory of a group or a column, beyond its keys or values.
const OVERHEAD_BYTES: usize = 256;

/// A cache of columns by key span. Its engine must announce all changes of `data`.
pub struct ColumnCache {
    state: Mutex<RowGroups>,
    /// The number of writes in progress. It grows only while `state` is locked.
    writes: AtomicUsize,
    usage: HeapUsage,
    capacity: usize,
    hits: AtomicU64,
}

/// The values of one column in one row group.
#[derive(Clone)]
pub struct CachedColumn {
    /// Columns with equal ids must have been computed from the stored rows in the same way.
    pub id: Bytes,
    pub values: Arc<dyn Any + Send + Sync>,
    /// The memory of `values`.
    pub bytes: usize,
}

/// How to read the leading part of a span; see [`ColumnCache::lookup`].
pub enum ColumnLookup {
    /// The part is a cached row group.
    Hit(ColumnHit),
    /// The caller should read the part and call [`ColumnCache::finish_fill`].
    Fill(ColumnFill),
    /// The caller should read the part and call [`ColumnCache::record_scan`].
    Miss,
}

/// A row group as of its lookup.
pub struct ColumnHit {
    /// The columns of the base, in the requested order.
    pub columns: Vec<Arc<dyn Any + Send + Sync>>,
    /// The ascending keys for which the base is not valid; see [`ColumnHit::read_changes`].
    pub changed: Arc<Vec<Bytes>>,
    keys: Arc<SortedKeys>,
    read_ts: Timestamp,
}

/// Describes how the rows of a base and its changed rows interleave in key order.
pub struct RowMerge {
    /// Runs of valid rows in the base, each with whether the next changed row follows it.
    runs: Vec<(Range<usize>, bool)>,
}

/// The permission to add columns to a row group.
pub struct ColumnFill {
    start: Bytes,
    group_id: u64,
    read_ts: Timestamp,
    /// Whether the group was created for this fill, which then determines its end.
    is_first: bool,
}

/// The amount of data that a scan has read.
#[derive(Clone, Copy, Default)]
pub struct ScannedRows {
    pub rows: usize,
    /// The total size of the stored values.
    pub bytes: usize,
}

/// A write in progress. It must be dropped only after the write has reached the engine.
pub struct WriteGuard<'a>(&'a ColumnCache);

#[derive(Default)]
struct RowGroups {
    /// By start key. The spans do not overlap.
    groups: BTreeMap<Bytes, RowGroup>,
    /// The start keys by [`RowGroup::last_use`].
    by_use: BTreeMap<u64, Bytes>,
    /// Numbers groups and their uses. Only grows.
    counter: u64,
    /// The number of additions that were proposed while the cache was full.
    proposals: u64,
    bytes: usize,
}

struct RowGroup {
    /// Replaced whenever the group forgets a write, so that running fills have no effect.
    id: u64,
    end: Bytes,
    /// An estimate until the group is filled.
    size: ScannedRows,
    /// The keys of the base, or `None` until the group is filled.
    keys: Option<Arc<SortedKeys>>,
    /// The lowest snapshot that may use the base.
    since: Timestamp,
    columns: Vec<CachedColumn>,
    /// The keys that have been written since the group got its id, ascending.
    changed: Arc<Vec<Bytes>>,
    /// The number of changes that scans have merged into this base.
    merged: usize,
    /// Lookups that lacked a column, since the last attempt at a fill.
    misses: usize,
    last_use: u64,
    /// The snapshot of the last use.
    used_at: Timestamp,
}

impl ColumnCache {
    /// Creates a cache that grows to `capacity` bytes.
    pub fn new(capacity: usize) -> ColumnCache {
        let (state, usage) = Default::default();
        ColumnCache { state, writes: AtomicUsize::new(0), usage, capacity, hits: AtomicU64::new(0) }
    }

    /// Returns the memory in use, in bytes.
    pub fn bytes(&self) -> usize {
        self.usage.get()
    }

    /// Returns the number of row groups that have been read from the cache.
    pub fn hits(&self) -> u64 {
        self.hits.load(Ordering::Relaxed)
    }

    /// Returns how a scan at `read_ts` that needs the columns `ids` should read a leading part of
    /// `[start, end)`, and the end of that part. `end` must not be empty. The cache knows nothing
    /// of intents.
    pub fn lookup(
        &self,
        (start, end): (&Bytes, &Bytes),
        read_ts: Timestamp,
        ids: &[Bytes],
    ) -> (ColumnLookup, Bytes) {
        let mut state = self.state.lock();
        let Some((first, group)) = state.containing(start) else {
            let next = state.groups.range::<Bytes, _>(start..).next();
            return (ColumnLookup::Miss, next.map_or(end, |(next, _)| next.min(end)).clone());
        };
        let part_end = end.min(&group.end).clone();
        if first != start || group.end > *end || read_ts < group.since {
            return (ColumnLookup::Miss, part_end);
        }
        let group = state.touch(start, read_ts);
        let found: Vec<_> = ids.iter().filter_map(|id| Some(Arc::clone(&group.column(id)?.values))).collect();
        let is_writing = self.writes.load(Ordering::SeqCst) > 0;
        let needs_refill =
            group.merged > MERGES_PER_ROW * group.size.rows.max(ROWS_PER_CHANGE) && !is_writing;
        if let Some(keys) = group.keys.clone().filter(|_| found.len() == ids.len() && !needs_refill) {
            self.hits.fetch_add(1, Ordering::Relaxed);
            let changed = Arc::clone(&group.changed);
            if !changed.is_empty() {
                group.merged += changed.len() + SPARE_CHANGES;
            }
            return (ColumnLookup::Hit(ColumnHit { columns: found, changed, keys, read_ts }), part_end);
        }
        group.misses += 1;
        let starts_over = needs_refill || group.keys.is_none() && !group.changed.is_empty();
        if group.misses * COLUMNS_PER_MISS < ids.len() - found.len()
            || is_writing
            || !needs_refill && !state.admits(self.capacity, read_ts)
        {
            return (ColumnLookup::Miss, part_end);
        }
        let (start, mut group) = state.remove(start).expect("the group was found above");
        if starts_over {
            state.drop_base(&mut group);
            group.changed = Arc::default();
        }
        group.misses = 0;
        let fill = ColumnFill { start: start.clone(), group_id: group.id, read_ts, is_first: false };
        self.insert(&mut state, start, group);
        (ColumnLookup::Fill(fill), part_end)
    }

    /// Creates a row group at the start of `[start, end)`, and returns the permission to fill it
    /// with `columns` columns. Returns `None` if the span overlaps a group, a write is in progress,
    /// the columns are too many, or the cache is full, because the span may never be read again.
    pub fn begin_first_fill(
        &self,
        (start, end): (&[u8], &[u8]),
        read_ts: Timestamp,
        columns: usize,
    ) -> Option<ColumnFill> {
        let mut state = self.state.lock();
        let before = state.groups.range::<[u8], _>((Unbounded, Excluded(end))).next_back();
        if before.is_some_and(|(_, group)| &group.end[..] > start)
            || self.writes.load(Ordering::SeqCst) > 0
            || columns > COLUMNS_PER_MISS
            || !state.has_room(self.capacity)
        {
            return None;
        }
        let size = ScannedRows { rows: tunable!(MAX_GROUP_ROWS), bytes: 0 };
        let (start, group) = (Bytes::copy_from_slice(start), state.new_group(end, size, read_ts));
        let fill = ColumnFill { start: start.clone(), group_id: group.id, read_ts, is_first: true };
        self.insert(&mut state, start, group);
        Some(fill)
    }

    /// Ends a fill that adds no columns. Removes the group of a first fill, which may be far too
    /// large.
    pub fn abandon_fill(&self, fill: ColumnFill) {
        let mut state = self.state.lock();
        if fill.is_first && state.groups.get(&fill.start).is_some_and(|group| group.id == fill.group_id) {
            state.remove(&fill.start);
            self.evict(&mut state);
        }
    }

    /// Returns the end of the `count`-th row group from `key` on, or of the last one. Returns
    /// `None` if no group contains `key`. A scan that divides its work there splits no group.
    pub fn boundary_after(&self, key: &[u8], count: usize) -> Option<Bytes> {
        let state = self.state.lock();
        let (first, _) = state.containing(key)?;
        state.groups.range::<Bytes, _>(first..).take(count).last().map(|(_, group)| group.end.clone())
    }

    /// Makes a span that a scan has read into a row group, or a part of one, unless it overlaps a
    /// group.
    pub fn record_scan(&self, (start, end): (&[u8], &[u8]), mut size: ScannedRows, read_ts: Timestamp) {
        let mut state = self.state.lock();
        let mut start = Bytes::copy_from_slice(start);
        if let Some((first, before)) = state.groups.range::<[u8], _>((Unbounded, Excluded(end))).next_back() {
            let sum =
                ScannedRows { rows: before.size.rows + size.rows, bytes: before.size.bytes + size.bytes };
            if before.end > start {
                return;
            } else if before.end == start && sum.weight() <= tunable!(MAX_GROUP_ROWS) {
                (start, size) = (first.clone(), sum);
            }
        }
        if state.remove(&start).is_some()
            || size.weight() >= tunable!(MIN_GROUP_ROWS) && state.admits(self.capacity, read_ts)
        {
            let group = state.new_group(end, size, read_ts);
            self.insert(&mut state, start, group);
        }
    }

    /// Adds the columns of the rows from the start of the fill's group to `end`, which must not lie
    /// beyond that group. They must come from an iterator that was opened after the lookup, and
    /// that has met no version above the snapshot.
    ///
    /// `keys` are the keys of these rows. If they differ from those of the group's base, `columns`
    /// receives the positions of the rows that it must return, in that order.
    pub fn finish_fill(
        &self,
        fill: ColumnFill,
        end: &[u8],
        size: ScannedRows,
        mut keys: SortedKeys,
        columns: impl FnOnce(Option<&[u32]>) -> Vec<CachedColumn>,
    ) {
        assert_eq!(keys.len(), size.rows, "each row has a key");
        keys.compact(&fill.start, end);
        let find_base = |state: &RowGroups| {
            let group = state.groups.get(&fill.start).filter(|group| group.id == fill.group_id)?;
            Some(group.keys.clone().filter(|_| group.end == end && size.rows > 0))
        };
        // Writers need the lock, so it is not held while the columns are prepared.
        let Some(base) = find_base(&self.state.lock()) else { return };
        let differing = base.as_deref().filter(|base| **base != keys);
        let (positions, unmatched) = differing.map(|base| base.positions_in(&keys)).unzip();
        let columns = columns(positions.as_deref());
        let mut state = self.state.lock();
        // An id has at most one base.
        if find_base(&state).is_none_or(|now| now.is_some() != base.is_some()) {
            return;
        }
        let (start, mut group) = state.remove(&fill.start).expect("the group was found above");
        assert!(end <= &group.end[..], "a fill stays within its row group");
        assert!(
            unmatched.iter().flatten().all(|key| group.find_changed(key).is_ok()),
            "only changed keys enter or leave a row group (column-cache)"
        );
        if base.is_none() {
            if group.end != end || group.keys.as_ref().is_some_and(|old| **old != keys) {
                // Writes beyond the new end will not be noticed, so other fills must fail.
                state.drop_base(&mut group);
                group.end = Bytes::copy_from_slice(end);
                Arc::make_mut(&mut group.changed).retain(|key| &key[..] < end);
            }
            (group.keys, group.since, group.size) = (Some(Arc::new(keys)), fill.read_ts, size);
        }
        for column in columns {
            if group.column(&column.id).is_none() {
                group.columns.push(column);
            }
        }
        self.insert(&mut state, start, group);
    }

    /// Announces a write of `batch`.
    pub fn begin_write(&self, batch: &WriteBatch) -> WriteGuard<'_> {
        self.begin_change(|state| {
            for op in &batch.ops {
                match op {
                    WriteOp::Put { cf: Cf::Data, key, .. } | WriteOp::Delete { cf: Cf::Data, key } => {
                        state.record_change(key)
                    }
                    WriteOp::DeleteRange { cf: Cf::Data, start, end } => state.remove_overlapping(start, end),
                    _ => {}
                }
            }
        })
    }

    /// Announces an ingestion of keys from `first` to `last` inclusive. An empty `last` means no
    /// upper bound.
    pub fn begin_ingestion(&self, cf: Cf, first: &[u8], last: &[u8]) -> Option<WriteGuard<'_>> {
        (cf == Cf::Data).then(|| self.begin_change(|state| state.remove_overlapping(first, last)))
    }

    fn begin_change(&self, record: impl FnOnce(&mut RowGroups)) -> WriteGuard<'_> {
        let mut state = self.state.lock();
        self.writes.fetch_add(1, Ordering::SeqCst);
        if !state.groups.is_empty() {
            record(&mut state);
            self.evict(&mut state);
        }
        WriteGuard(self)
    }

    fn insert(&self, state: &mut RowGroups, start: Bytes, group: RowGroup) {
        state.bytes += start.len() + group.bytes();
        state.by_use.insert(group.last_use, start.clone());
        state.groups.insert(start, group);
        self.evict(state);
    }

    /// Removes the least recently used groups as necessary, and publishes the memory in use.
    fn evict(&self, state: &mut RowGroups) {
        while state.bytes > self.capacity {
            let (_, oldest) = state.by_use.pop_first().expect("some group holds the memory");
            state.remove(&oldest);
        }
        self.usage.grow(state.bytes.wrapping_sub(self.usage.get()));
    }
}

impl ColumnHit {
    /// Returns the number of rows in the base.
    pub fn rows(&self) -> usize {
        self.keys.len()
    }

    /// Passes the key and value of each changed row that exists at the snapshot of the lookup to
    /// `row`, in key order. Returns `None` as soon as `row` returns false. `engine` must be the
    /// engine of the cache. Fails like [`crate::mvcc::get`].
    pub fn read_changes(
        &self,
        engine: &dyn Engine,
        row: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<Option<RowMerge>> {
        /// Bounds the memory if the rows have become large.
        const BATCH_KEYS: usize = 16;
        let (mut found, mut runs, mut next) = (GetResults::default(), Vec::new(), 0);
        for keys in self.changed.chunks(BATCH_KEYS) {
            found.read(engine, keys, self.read_ts)?;
            for (number, key) in keys.iter().enumerate() {
                let (value, in_base) = (found.get(number).1, self.keys.search(key));
                if value.is_some_and(|value| !row(key, value)) {
                    return Ok(None);
                }
                let (Ok(position) | Err(position)) = in_base;
                runs.push((next..position, value.is_some()));
                next = position + usize::from(in_base.is_ok());
            }
        }
        runs.push((next..self.rows(), false));
        Ok(Some(RowMerge { runs }))
    }
}

impl RowMerge {
    /// Returns the number of rows after the merge.
    pub fn rows(&self) -> usize {
        self.runs.iter().map(|(run, adds_row)| run.len() + usize::from(*adds_row)).sum()
    }

    /// Merges one value for each row of the base with one for each changed row that exists.
    pub fn apply<T: Clone>(&self, base: &[T], changed: &[T]) -> Vec<T> {
        assert_eq!(self.runs.last().map(|(run, _)| run.end), Some(base.len()), "a column matches its keys");
        let (mut merged, mut used) = (Vec::with_capacity(base.len() + changed.len()), 0);
        for (run, adds_row) in &self.runs {
            merged.extend_from_slice(&base[run.clone()]);
            if *adds_row {
                merged.push(changed[used].clone());
                used += 1;
            }
        }
        assert_eq!(used, changed.len(), "each changed row has a position");
        merged
    }
}

impl ColumnFill {
    /// Returns whether the fill should end its group after reading this much.
    pub fn is_complete(&self, size: ScannedRows) -> bool {
        if self.is_first { size.weight() >= tunable!(MAX_GROUP_ROWS) } else { size.is_oversized() }
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.0.writes.fetch_sub(1, Ordering::SeqCst);
    }
}

impl ScannedRows {
    /// Returns whether a fill should stop, because its group is much larger than was estimated.
    pub fn is_oversized(self) -> bool {
        self.weight() >= 2 * tunable!(MAX_GROUP_ROWS)
    }

    fn weight(self) -> usize {
        self.rows.max(self.bytes / NARROW_ROW_BYTES)
    }
}

impl RowGroups {
    fn containing(&self, key: &[u8]) -> Option<(&Bytes, &RowGroup)> {
        let before = self.groups.range::<[u8], _>((Unbounded, Included(key))).next_back();
        before.filter(|(_, group)| key < &group.end[..])
    }

    /// Returns a group without a base, which is not listed yet.
    fn new_group(&mut self, end: &[u8], size: ScannedRows, read_ts: Timestamp) -> RowGroup {
        self.counter += 1;
        RowGroup {
            id: self.counter,
            end: Bytes::copy_from_slice(end),
            size,
            keys: None,
            since: Timestamp::ZERO,
            changed: Arc::default(),
            merged: 0,
            columns: Vec::new(),
            misses: 0,
            last_use: self.counter,
            used_at: read_ts,
        }
    }

    /// Marks an existing group as the most recently used one.
    fn touch(&mut self, start: &[u8], read_ts: Timestamp) -> &mut RowGroup {
        let group = self.groups.get_mut(start).expect("the group exists");
        let start = self.by_use.remove(&group.last_use).expect("every group is listed by use");
        self.counter += 1;
        (group.last_use, group.used_at) = (self.counter, read_ts.max(group.used_at));
        self.by_use.insert(self.counter, start);
        group
    }

    fn has_room(&self, capacity: usize) -> bool {
        self.bytes < capacity - capacity / 16
    }

    fn admits(&mut self, capacity: usize, now: Timestamp) -> bool {
        let oldest = self.by_use.first_key_value().map(|(_, start)| &self.groups[start]);
        if self.has_room(capacity) || oldest.is_none_or(|old| old.used_at < now.sub_micros(IDLE_MICROS)) {
            return true;
        }
        self.proposals += 1;
        self.proposals.is_multiple_of(FULL_ADMISSION_INTERVAL)
    }

    /// Adds a written key to its group, or removes the group if that has too many.
    fn record_change(&mut self, key: &[u8]) {
        let before = self.groups.range_mut::<[u8], _>((Unbounded, Included(key))).next_back();
        let Some((_, group)) = before.filter(|(_, group)| key < &group.end[..]) else { return };
        let Err(position) = group.find_changed(key) else { return };
        if group.changed.len() >= group.size.rows / ROWS_PER_CHANGE + SPARE_CHANGES {
            return self.remove_overlapping(key, key);
        }
        // The key may share its buffer with a whole log entry.
        Arc::make_mut(&mut group.changed).insert(position, Bytes::copy_from_slice(key));
        self.bytes += changed_key_bytes(key);
    }

    /// Drops the base of a group that has been taken out, and makes its running fills fail.
    fn drop_base(&mut self, group: &mut RowGroup) {
        self.counter += 1;
        (group.id, group.keys, group.since, group.merged) = (self.counter, None, Timestamp::ZERO, 0);
        group.columns.clear();
    }

    /// Removes the groups with any key from `first` to `last` inclusive, or from `first` on if
    /// `last` is empty.
    fn remove_overlapping(&mut self, first: &[u8], last: &[u8]) {
        let upper = if last.is_empty() { Unbounded } else { Included(last) };
        while let Some((start, group)) = self.groups.range::<[u8], _>((Unbounded, upper)).next_back()
            && first < &group.end[..]
        {
            self.remove(&start.clone());
        }
    }

    fn remove(&mut self, start: &[u8]) -> Option<(Bytes, RowGroup)> {
        let (start, group) = self.groups.remove_entry(start)?;
        self.by_use.remove(&group.last_use);
        self.bytes -= start.len() + group.bytes();
        Some((start, group))
    }
}

impl RowGroup {
    fn column(&self, id: &Bytes) -> Option<&CachedColumn> {
        self.columns.iter().find(|column| column.id == *id)
    }

    fn bytes(&self) -> usize {
        let columns = self.columns.iter().map(|column| column.bytes + OVERHEAD_BYTES);
        let changed = self.changed.iter().map(|key| changed_key_bytes(key));
        let keys = self.keys.as_deref().map_or(0, SortedKeys::bytes);
        self.end.len() + OVERHEAD_BYTES + keys + columns.chain(changed).sum::<usize>()
    }

    fn find_changed(&self, key: &[u8]) -> std::result::Result<usize, usize> {
        self.changed.binary_search_by(|changed| changed[..].cmp(key))
    }
}

/// Returns the memory of a changed key, including the unused capacity of its list.
fn changed_key_bytes(key: &[u8]) -> usize {
    key.len() + 2 * size_of::<Bytes>()
}
