//! The storage engine interface: four column families behind the [`Engine`] trait.
//!
//! The engine has no write-ahead log of its own, because the Raft log serves that purpose. Write
//! batches and flushes are both atomic across all column families. A crash loses exactly the writes
//! since the last flush. The store decides when to flush.

use std::sync::Arc;

use bytes::Bytes;

use crate::Result;
use crate::thresholds::{FilterThresholds, Thresholds};

mod ascending;
mod cache_budget;
mod column_cache;
pub mod mem;
pub mod overlay;
mod prefix_filter;
mod row_cache;
mod sorted_keys;

pub use ascending::AscendingReader;
pub use cache_budget::{CacheBudget, CacheCharge, cached_heap_bytes};
pub use column_cache::{
    COLUMNS_PER_MISS, CachedColumn, ColumnCache, ColumnFill, ColumnHit, ColumnLookup, RowMerge, ScannedRows,
};
pub use mem::MemEngine;
pub use overlay::OverlayEngine;
pub use prefix_filter::{Element, INDEX_PREFIX_LEN, PrefixFilters};
pub use row_cache::RowCache;
pub use sorted_keys::SortedKeys;

/// A column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cf {
    /// User key → newest committed version.
    Data,
    /// User key, timestamp descending → older version.
    History,
    /// User key, strength, transaction → replicated lock or intent.
    Lock,
    /// Range descriptors, applied state, transaction records, commit markers, thresholds.
    Local,
}

impl Cf {
    /// All column families, in the order in which a read opens its iterators (invariant
    /// `gc-threshold`), followed by `Local`.
    pub const ALL: [Cf; 4] = [Cf::Lock, Cf::Data, Cf::History, Cf::Local];

    /// Returns the name used on disk and in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Cf::Data => "data",
            Cf::History => "history",
            Cf::Lock => "lock",
            Cf::Local => "local",
        }
    }
}

/// One operation of a [`WriteBatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteOp {
    /// Sets `key` to `value`.
    Put { cf: Cf, key: Bytes, value: Bytes },
    /// Removes `key`.
    Delete { cf: Cf, key: Bytes },
    /// Removes every key in `[start, end)`.
    DeleteRange { cf: Cf, start: Bytes, end: Bytes },
}

/// Operations that are applied atomically and in order.
#[derive(Clone, Debug, Default)]
pub struct WriteBatch {
    pub ops: Vec<WriteOp>,
}

impl WriteBatch {
    pub fn put(&mut self, cf: Cf, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.ops.push(WriteOp::Put { cf, key: key.into(), value: value.into() });
    }

    pub fn delete(&mut self, cf: Cf, key: impl Into<Bytes>) {
        self.ops.push(WriteOp::Delete { cf, key: key.into() });
    }

    /// Appends a deletion of `[start, end)`.
    pub fn delete_range(&mut self, cf: Cf, start: impl Into<Bytes>, end: impl Into<Bytes>) {
        self.ops.push(WriteOp::DeleteRange { cf, start: start.into(), end: end.into() });
    }

    /// Returns the total size of the keys and values.
    pub fn bytes(&self) -> usize {
        let bytes = self.ops.iter().map(|op| match op {
            WriteOp::Put { key, value, .. } => key.len() + value.len(),
            WriteOp::Delete { key, .. } => key.len(),
            WriteOp::DeleteRange { start, end, .. } => start.len() + end.len(),
        });
        bytes.sum()
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// An iterator over `[lower, upper)` in one column family. It sees the state at its creation and
/// starts unpositioned.
pub trait EngineIter {
    /// Positions at the first key ≥ `key`.
    fn seek(&mut self, key: &[u8]);
    /// Positions at the last key ≤ `key`.
    fn seek_for_prev(&mut self, key: &[u8]);
    /// Positions at the first key.
    fn seek_to_first(&mut self);
    /// Positions at the last key.
    fn seek_to_last(&mut self);
    /// Advances to the next entry.
    fn next(&mut self);
    /// Advances to the next entry when only its key is needed. A value that is expensive to read
    /// may appear empty; seek to the key to load it.
    fn next_key(&mut self) {
        self.next();
    }
    /// Moves to the previous entry.
    fn prev(&mut self);
    /// Returns whether the iterator is at an entry. Returns false past either end and after an
    /// error; see [`EngineIter::status`].
    fn valid(&self) -> bool;
    /// Returns the current key. The iterator must be valid.
    fn key(&self) -> &[u8];
    /// Returns the current value. The iterator must be valid.
    fn value(&self) -> &[u8];
    /// Returns the current key and value, or `None` if the iterator is not valid. Cheaper than
    /// separate calls.
    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.valid().then(|| (self.key(), self.value()))
    }
    /// Returns the error that ended the iteration, if any.
    fn status(&self) -> Result<()>;
}

/// Hashes the contents of a column family, for comparing applied states across engines. Garbage is
/// included, so both sides must have been garbage-collected equally.
pub fn digest(engine: &dyn Engine, cf: Cf) -> Result<u64> {
    let mut hash = Digest::default();
    let mut iter = engine.iter(cf, &[], &[])?;
    iter.seek_to_first();
    while iter.valid() {
        hash.entry(iter.key(), iter.value());
        iter.next();
    }
    iter.status()?;
    Ok(hash.finish())
}

/// FNV-1a over the lengths and bytes of entries. Stable across versions, but not cryptographic.
pub(crate) struct Digest(u64);

impl Default for Digest {
    fn default() -> Digest {
        Digest(0xcbf2_9ce4_8422_2325)
    }
}

impl Digest {
    pub(crate) fn entry(&mut self, key: &[u8], value: &[u8]) {
        self.bytes(&(key.len() as u64).to_le_bytes());
        self.bytes(key);
        self.bytes(&(value.len() as u64).to_le_bytes());
        self.bytes(value);
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub(crate) fn finish(&self) -> u64 {
        self.0
    }
}

/// Sizes for flush decisions, EXPLAIN and metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Memtable size across all column families.
    pub memtable_bytes: u64,
    /// Size of live SST and blob files across all column families.
    pub table_bytes: u64,
    /// Highest number of level-0 files in any column family. These are waiting for compaction.
    pub l0_files: u64,
}

/// A point-in-time view of an engine, unaffected by later writes, compactions and garbage
/// collection. It pins the data it sees, so it should not be held indefinitely.
pub trait EngineSnapshot: Send {
    /// Returns the iterator over a whole column family, at its previous position. All iterators are
    /// opened when the snapshot is taken, because one opened later could miss entries that
    /// compaction filters have dropped since (invariant `gc-threshold`).
    fn iter(&mut self, cf: Cf) -> &mut (dyn EngineIter + Send);
}

/// Writes an SST file for later ingestion. Dropping the writer before `finish` discards the file.
pub trait SstWriter: Send {
    /// Adds a range deletion. On ingestion it removes existing keys in `[start, end)`, but not the
    /// file's own entries.
    fn clear(&mut self, start: &[u8], end: &[u8]) -> Result<()>;
    /// Adds an entry. Keys must be in ascending order.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()>;
    /// Durably stages the file under `name`, replacing any staged file of that name. May block for
    /// a long time.
    fn finish(self: Box<Self>, name: &str) -> Result<()>;
}

/// A callback that receives a key and value.
pub type EntrySink<'a> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'a;

/// A callback that passes a sequence of entries to a sink.
pub type EntrySource<'a> = dyn FnMut(&mut EntrySink<'_>) -> Result<()> + 'a;

/// A callback that receives the position of a requested key and its value. It must not use the
/// engine.
pub type ValueSink<'a> = dyn FnMut(usize, &[u8]) + 'a;

/// An upper bound above every stored key, for unbounded spans.
pub const BEYOND_ALL_KEYS: &[u8] = &[0xff; 64];

/// A storage engine.
pub trait Engine: Send + Sync {
    /// Copies the value of `key` into `out`. Returns false if the key does not exist.
    fn get(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool>;
    /// Like [`Engine::get`] for several keys of `data`. Passes those that exist to `found`, in any
    /// order. Each key may be read at a different moment.
    fn get_many(&self, keys: &[Bytes], found: &mut ValueSink<'_>) -> Result<()> {
        let mut value = Vec::new();
        for (position, key) in keys.iter().enumerate() {
            if self.get(Cf::Data, key, &mut value)? {
                found(position, &value);
            }
        }
        Ok(())
    }
    /// Loads the values of these keys of `data` into the row cache, if the engine has one. Returns
    /// the number of values that were not cached and now may be.
    fn warm(&self, _keys: &[Bytes]) -> Result<usize> {
        Ok(0)
    }
    /// Returns whether the row cache has this key of `data`. The answer must affect only speed.
    fn is_cached(&self, _key: &[u8]) -> bool {
        false
    }
    /// Like [`Engine::get`], but reads only flushed state.
    fn get_flushed(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool>;
    /// Opens an iterator over `[lower, upper)`. An empty `upper` means unbounded.
    fn iter<'a>(&'a self, cf: Cf, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>>;
    /// Returns whether a scan of `[start, end)` in `data` would displace much of the block cache,
    /// and should therefore use [`Engine::bulk_iter`].
    fn is_bulk_span(&self, _start: &[u8], _end: &[u8]) -> Result<bool> {
        Ok(false)
    }
    /// Like [`Engine::iter`] on `data`, but caches only some of the blocks that it reads once the
    /// block cache is full. The caller should open a new iterator every few thousand entries.
    fn bulk_iter<'a>(&'a self, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        self.iter(Cf::Data, lower, upper)
    }
    /// Applies a batch atomically. It is not durable until the next flush.
    fn write(&self, batch: &WriteBatch) -> Result<()>;
    /// Flushes all column families atomically and waits until they are durable. May block for a
    /// long time.
    fn flush(&self) -> Result<()>;
    /// Compacts `[start, end)` in a column family. An empty `end` means unbounded. May block for a
    /// long time.
    fn compact(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()>;
    /// Sets the thresholds for compaction filters (invariants `tombstone-threshold`,
    /// `gc-threshold`). The caller must pass only thresholds that have been flushed.
    fn set_filter_thresholds(&self, thresholds: FilterThresholds);
    /// Raises the thresholds that reads are checked against. Call this before raising a range's
    /// thresholds, and before ingesting data that another engine has garbage-collected.
    fn raise_thresholds(&self, to: Thresholds);
    /// Returns the highest thresholds of any range. They cover everything that compaction filters
    /// have dropped.
    ///
    /// A read must call this *after* it has read the key or opened its iterator, to learn whether
    /// data it needed may be gone (invariant `gc-threshold`). When the engine opens, it starts from
    /// the stored thresholds.
    fn thresholds(&self) -> Thresholds;
    /// Takes a snapshot of the current state.
    fn snapshot(self: Arc<Self>) -> Result<Box<dyn EngineSnapshot>>;
    /// Starts writing an SST file for a column family.
    fn create_sst(&self, cf: Cf) -> Result<Box<dyn SstWriter>>;
    /// Returns the sorted names of the staged SST files.
    fn staged_ssts(&self) -> Result<Vec<String>>;
    /// Atomically ingests non-overlapping staged SST files into a column family.
    ///
    /// The data is durable after the next flush at the latest. Files for `local` never become
    /// durable before earlier writes. The files remain staged, so ingestion can be repeated, and
    /// each time it overwrites the existing data. May block for a long time unless the files are
    /// small.
    fn ingest(&self, cf: Cf, names: &[String]) -> Result<()>;
    /// Bulk-loads entries, in ascending key order, into a span that holds no other keys. They may
    /// become durable immediately, ahead of earlier writes. The operation is idempotent.
    fn load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<()> {
        let mut batch = WriteBatch::default();
        entries(&mut |key, value| {
            batch.put(cf, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            Ok(())
        })?;
        self.write(&batch)
    }
    /// Like [`Engine::load`] into a span of `data` that holds no keys at all. The rows may also
    /// enter the row cache, as they would in a write, for which `entries` is called again.
    fn load_new_rows(&self, entries: &mut EntrySource<'_>) -> Result<()> {
        self.load(Cf::Data, entries)
    }
    /// Performs the slow part of a bulk load ahead of time and stores the result under a unique
    /// name. May block for a long time.
    fn prepare_load(&self, _name: &[u8], _cf: Cf, _entries: &mut EntrySource<'_>) -> Result<()> {
        Ok(())
    }
    /// Ingests the bulk load prepared under `name`. Returns false if there is none.
    fn load_prepared(&self, _name: &[u8]) -> Result<bool> {
        Ok(false)
    }
    /// Discards the bulk load prepared under `name`, unless it was already ingested.
    fn discard_prepared(&self, _name: &[u8]) {}
    /// Returns whether a bulk load of this size is cheaper than a write batch.
    fn should_bulk_load(&self, _entries: usize, _bytes: usize) -> bool {
        false
    }
    /// Returns how many overwritten memtable entries scans have skipped since the last flush. A
    /// flush removes such entries.
    fn overwritten_entries_skipped(&self) -> u64 {
        0
    }
    /// Returns a span in which bulk loads have left many small SST files, for the caller to
    /// compact. Each span is returned only once.
    fn take_fragmented_span(&self) -> Option<(Cf, Vec<u8>, Vec<u8>)> {
        None
    }
    /// Returns the cache memory that higher layers may use. The engine shrinks its own caches by
    /// what is charged to it. An engine without caches returns a new budget of 64 MiB.
    fn cache_budget(&self) -> CacheBudget {
        CacheBudget::new(64 << 20)
    }
    /// Returns the column cache, if the engine has one.
    fn column_cache(&self) -> Option<&ColumnCache> {
        None
    }
    /// Returns the prefix filters, if the engine has them.
    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        None
    }
    /// Deletes a staged SST file.
    fn discard_sst(&self, name: &str) -> Result<()>;
    /// Estimates the on-disk size of `[start, end)` in bytes. Deleted keys count for as long as
    /// they occupy files, also after a range deletion.
    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64>;
    fn stats(&self) -> EngineStats;
}

/// An engine shared by the layers of a node.
pub type SharedEngine = Arc<dyn Engine>;
