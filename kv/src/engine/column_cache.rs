//! The column cache: decoded columns of the spans that large scans read repeatedly.
//!
//! A scan of stored rows visits every key and finds each column anew. This cache divides the
//! scanned spans into *row groups* of a few thousand rows, and keeps the columns that scans have
//! needed. Their format belongs to the SQL layer.
//!
//! The first scan of a span only records its row groups. A later scan fills in its columns, and any
//! write in a group removes that group. A span that is scanned once, or that changes between any
//! two scans, therefore costs neither memory for columns nor the time to encode them.
//!
//! # Consistency
//!
//! A group's columns are those of the newest versions in `data` (invariant `column-cache`):
//!
//! - A write removes its groups *before* it reaches the engine.
//! - A fill begins while no write is in progress, and takes effect only if its group still exists
//!   when it ends. No write can have changed the span in between.
//! - The filling scan must have met no version above its snapshot. Any read at or above that
//!   snapshot then sees the same versions.

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::cache_budget::HeapUsage;
use super::{Cf, WriteBatch, WriteOp};
use crate::Timestamp;

/// Limits on the rows of a group. Wide rows count as 1 row per [`NARROW_ROW_BYTES`].
const MIN_GROUP_ROWS: usize = 64;
const MAX_GROUP_ROWS: usize = 5120;
const NARROW_ROW_BYTES: usize = 512;

/// Encoding this many columns costs about as much as a scan. A scan that needs more columns fills
/// them in only after further misses.
const COLUMNS_PER_MISS: usize = 8;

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
    /// The part has this many rows. The columns are in the requested order.
    Hit(usize, Vec<Arc<dyn Any + Send + Sync>>),
    /// The caller should read the part and call [`ColumnCache::finish_fill`].
    Fill(ColumnFill),
    /// The caller should read the part and call [`ColumnCache::record_scan`].
    Miss,
}

/// The permission to add columns to a row group.
pub struct ColumnFill {
    start: Bytes,
    group_id: u64,
    read_ts: Timestamp,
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
    id: u64,
    end: Bytes,
    /// An estimate until the group is filled.
    size: ScannedRows,
    /// The lowest snapshot that may use the group, or `None` until it is filled.
    since: Option<Timestamp>,
    columns: Vec<CachedColumn>,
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
        if first != start || group.end > *end || group.since.is_some_and(|since| read_ts < since) {
            return (ColumnLookup::Miss, part_end);
        }
        let group = state.touch(start, read_ts);
        let found: Vec<_> = ids.iter().filter_map(|id| Some(Arc::clone(&group.column(id)?.values))).collect();
        if found.len() == ids.len() && group.since.is_some() {
            self.hits.fetch_add(1, Ordering::Relaxed);
            return (ColumnLookup::Hit(group.size.rows, found), part_end);
        }
        group.misses += 1;
        if group.misses * COLUMNS_PER_MISS < ids.len() - found.len() || self.writes.load(Ordering::SeqCst) > 0
        {
            return (ColumnLookup::Miss, part_end);
        }
        let fill = ColumnFill { start: start.clone(), group_id: group.id, read_ts };
        if !state.admits(self.capacity, read_ts) {
            return (ColumnLookup::Miss, part_end);
        }
        state.groups.get_mut(start).expect("the group was found above").misses = 0;
        (ColumnLookup::Fill(fill), part_end)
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
            } else if before.end == start && sum.weight() <= MAX_GROUP_ROWS {
                (start, size) = (first.clone(), sum);
            }
        }
        if state.remove(&start).is_some()
            || size.weight() >= MIN_GROUP_ROWS && state.admits(self.capacity, read_ts)
        {
            state.counter += 1;
            let group = RowGroup {
                id: state.counter,
                end: Bytes::copy_from_slice(end),
                size,
                since: None,
                columns: Vec::new(),
                misses: 0,
                last_use: state.counter,
                used_at: read_ts,
            };
            self.insert(&mut state, start, group);
        }
    }

    /// Adds the columns of the rows from the start of the fill's group to `end`, which must not lie
    /// beyond that group. They must come from an iterator that was opened after the lookup, and
    /// that has met no version above the snapshot.
    pub fn finish_fill(&self, fill: ColumnFill, end: &[u8], size: ScannedRows, columns: Vec<CachedColumn>) {
        let mut state = self.state.lock();
        if state.groups.get(&fill.start).is_none_or(|group| group.id != fill.group_id) {
            return;
        }
        let (start, mut group) = state.remove(&fill.start).expect("the group was found above");
        assert!(end <= &group.end[..], "a fill stays within its row group");
        if group.end != end {
            // Writes beyond the new end will not be noticed, so other fills must fail.
            state.counter += 1;
            (group.id, group.end, group.since) = (state.counter, Bytes::copy_from_slice(end), None);
            group.columns.clear();
        }
        assert!(
            group.since.is_none() || group.size.rows == size.rows,
            "an unchanged group has the same rows"
        );
        group.since.get_or_insert(fill.read_ts);
        group.size = size;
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
                        state.remove_overlapping(key, key)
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

    fn begin_change(&self, remove_groups: impl FnOnce(&mut RowGroups)) -> WriteGuard<'_> {
        let mut state = self.state.lock();
        self.writes.fetch_add(1, Ordering::SeqCst);
        if !state.groups.is_empty() {
            remove_groups(&mut state);
            self.publish_usage(&state);
        }
        WriteGuard(self)
    }

    /// Adds a group, and evicts the least recently used ones as necessary.
    fn insert(&self, state: &mut RowGroups, start: Bytes, group: RowGroup) {
        state.bytes += start.len() + group.bytes();
        state.by_use.insert(group.last_use, start.clone());
        state.groups.insert(start, group);
        while state.bytes > self.capacity {
            let (_, oldest) = state.by_use.pop_first().expect("some group holds the memory");
            state.remove(&oldest);
        }
        self.publish_usage(state);
    }

    fn publish_usage(&self, state: &RowGroups) {
        self.usage.grow(state.bytes.wrapping_sub(self.usage.get()));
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
        self.weight() >= 2 * MAX_GROUP_ROWS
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

    /// Marks an existing group as the most recently used one.
    fn touch(&mut self, start: &[u8], read_ts: Timestamp) -> &mut RowGroup {
        let group = self.groups.get_mut(start).expect("the group exists");
        let start = self.by_use.remove(&group.last_use).expect("every group is listed by use");
        self.counter += 1;
        (group.last_use, group.used_at) = (self.counter, read_ts.max(group.used_at));
        self.by_use.insert(self.counter, start);
        group
    }

    fn admits(&mut self, capacity: usize, now: Timestamp) -> bool {
        let oldest = self.by_use.first_key_value().map(|(_, start)| &self.groups[start]);
        if self.bytes < capacity - capacity / 16
            || oldest.is_none_or(|old| old.used_at < now.sub_micros(IDLE_MICROS))
        {
            return true;
        }
        self.proposals += 1;
        self.proposals.is_multiple_of(FULL_ADMISSION_INTERVAL)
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
        self.end.len() + OVERHEAD_BYTES + columns.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: ScannedRows = ScannedRows { rows: 4096, bytes: 0 };
    const NOW: Timestamp = Timestamp(1 << 50);
    const ID: Bytes = Bytes::from_static(b"id");

    /// Looks up the group of the keys that begin with `number`.
    fn lookup(cache: &ColumnCache, number: u8, read_ts: Timestamp) -> ColumnLookup {
        cache.lookup((&vec![number].into(), &vec![number + 1].into()), read_ts, &[ID]).0
    }

    fn finish(cache: &ColumnCache, number: u8, lookup: ColumnLookup) -> &'static str {
        match lookup {
            ColumnLookup::Hit(..) => "hit",
            ColumnLookup::Fill(fill) => {
                let column = CachedColumn { id: ID, values: Arc::new(()), bytes: 20_000 };
                cache.finish_fill(fill, &[number + 1], SIZE, vec![column]);
                "fill"
            }
            ColumnLookup::Miss => {
                cache.record_scan((&[number], &[number + 1]), SIZE, NOW);
                "miss"
            }
        }
    }

    fn scan(cache: &ColumnCache, number: u8) -> &'static str {
        finish(cache, number, lookup(cache, number, NOW))
    }

    fn put(key: &'static [u8]) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put(Cf::Data, key, "");
        batch
    }

    #[test]
    fn write_removes_only_its_group() {
        let cache = ColumnCache::new(1 << 20);
        for expected in ["miss", "fill", "hit"] {
            assert_eq!([1, 2, 3].map(|number| scan(&cache, number)), [expected; 3]);
        }
        drop(cache.begin_write(&put(&[2])));
        assert_eq!([1, 2, 3].map(|number| scan(&cache, number)), ["hit", "miss", "hit"]);
        assert!(matches!(lookup(&cache, 1, NOW.sub_micros(1)), ColumnLookup::Miss), "an older snapshot");
        drop(cache.begin_ingestion(Cf::Data, &[1, 9], &[3]));
        assert_eq!(cache.bytes(), 0);
    }

    #[test]
    fn fill_that_overlaps_a_write_has_no_effect() {
        let cache = ColumnCache::new(1 << 20);
        scan(&cache, 1);
        let overtaken = lookup(&cache, 1, NOW);
        let write = cache.begin_write(&put(&[1, 5]));
        assert_eq!([scan(&cache, 1), scan(&cache, 1)], ["miss"; 2], "no fill begins during a write");
        drop(write);
        assert_eq!(finish(&cache, 1, overtaken), "fill");
        assert_eq!([scan(&cache, 1), scan(&cache, 1)], ["fill", "hit"]);
    }

    #[test]
    fn scans_of_twice_the_capacity_keep_finding_groups() {
        let cache = ColumnCache::new(2 << 20);
        for round in 0..12 {
            let hits = (0..200).filter(|number| scan(&cache, *number) == "hit").count();
            assert!(cache.bytes() <= 2 << 20);
            assert!(round < 2 || hits > 50, "{hits} hits in round {round}");
        }
    }
}
