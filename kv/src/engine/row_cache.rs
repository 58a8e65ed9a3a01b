//! The row cache: the newest versions of recently read or written keys, by key.
//!
//! A point read in an LSM tree probes a filter for each sorted run, searches an index, and decodes
//! part of a block. That takes several microseconds even if all blocks are in memory. This cache
//! answers with one hash lookup. Eviction follows S3-FIFO (Yang et al., SOSP 2023), so keys that
//! are used once do not displace the others.
//!
//! Only `data` entries with a payload are cached. Compaction filters never drop those.
//!
//! # Consistency
//!
//! A read through the cache returns what the engine would have returned at some moment during the
//! call (invariant `row-cache`). Writes are numbered and run one at a time:
//!
//! - A write updates the cache *before* the engine, and stamps its entries with its number. An
//!   entry is used only after that write has finished, and until then reads go to the engine.
//! - A read adds what it found, stamped with the last write that had finished before it began. It
//!   adds nothing if a later write has touched the key's stripe.
//! - A range deletion or an ingestion voids the entries with lower stamps, by key prefix.
//! - An ingestion of keys that were absent has no entries to void. It adds its rows like a read.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use hashbrown::DefaultHashBuilder;
use parking_lot::{Mutex, RwLock};
use quick_cache::unsync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};
use smallvec::SmallVec;

use super::cache_budget::HeapUsage;
use super::{Cf, EntrySource, ValueSink, WriteBatch, WriteOp};
use crate::Result;
use crate::mvcc::block::COMMON_PREFIX_LEN;
use crate::version::HEADER_LEN;

/// Larger values are not cached, because copying them costs as much as finding them.
const MAX_VALUE_BYTES: usize = 4 << 10;

/// The memory of an entry beyond its key and value: its slot, its place in the hash table, and
/// their unused capacity.
const ENTRY_OVERHEAD_BYTES: usize = 112;

/// The part of that overhead which stays allocated when the entry is removed.
const SLOT_BYTES: usize = 96;

/// A stripe is rebuilt once its capacity is less than this multiple of its spare slots.
const CAPACITY_PER_SPARE_BYTE: u64 = 16;

/// The part of a full cache that keeps the entries that have been used again. The rest holds the
/// newest entries. That is far more than S3-FIFO's usual tenth, because a written row is often read
/// only much later, and because the entries of a dropped table stay in the main queue.
const MAIN_QUEUE_FRACTION: f64 = 0.25;

/// Each stripe has its own lock, and at least [`MIN_STRIPE_BYTES`] if there are several.
const MAX_STRIPES: usize = u64::BITS as usize;
const MIN_STRIPE_BYTES: usize = 1 << 20;

/// The number of keys that are looked up together. Their stripes are locked meanwhile.
const GROUP_KEYS: usize = 32;

/// The number of classes of key prefixes that can be voided separately.
const PREFIX_CLASSES: u64 = 1024;

/// A cache of `data` entries. Its engine must pass all changes of `data` through it.
pub struct RowCache {
    stripes: Box<[RwLock<Stripe>]>,
    /// The number of the last write that has finished. Only grows.
    finished: AtomicU64,
    /// Held during a write.
    writing: Mutex<()>,
    /// For each class of prefixes, the lowest valid stamp. Only grows.
    min_stamps: Box<[AtomicU64]>,
    /// For each class of prefixes, whether an entry was ever added. Accessed under the lock of the
    /// key's stripe. It spares most writes of index entries a lookup.
    used_classes: Box<[AtomicBool]>,
    /// The number of ingestions in progress. No entry is used meanwhile.
    ingestions: AtomicUsize,
    bytes: HeapUsage,
    /// The slots of removed entries that have not been reused.
    spare_bytes: HeapUsage,
    capacity: AtomicUsize,
}

/// By the checksum of the key. Keys with the same checksum replace each other.
type Entries = Cache<u32, Entry, EntryBytes, DefaultHashBuilder>;

struct Stripe {
    entries: Entries,
    /// The number of the last write of any of its keys.
    last_write: u64,
    /// The number of entries by which `entries` is below its peak.
    spare_slots: usize,
}

struct Entry {
    stamp: u64,
    key_len: usize,
    key_and_value: Box<[u8]>,
}

#[derive(Clone)]
struct EntryBytes;

impl Weighter<u32, Entry> for EntryBytes {
    fn weight(&self, _: &u32, entry: &Entry) -> u64 {
        (entry.key_and_value.len() + ENTRY_OVERHEAD_BYTES) as u64
    }
}

impl RowCache {
    /// Creates a cache that grows to about `capacity` bytes.
    pub fn new(capacity: usize) -> RowCache {
        let stripes = (capacity / MIN_STRIPE_BYTES).clamp(1, MAX_STRIPES);
        let stripe = |_| {
            RwLock::new(Stripe {
                entries: new_entries((capacity / stripes) as u64),
                last_write: 0,
                spare_slots: 0,
            })
        };
        RowCache {
            stripes: (0..stripes).map(stripe).collect(),
            finished: AtomicU64::new(0),
            writing: Mutex::new(()),
            min_stamps: (0..PREFIX_CLASSES).map(|_| AtomicU64::new(0)).collect(),
            used_classes: (0..PREFIX_CLASSES).map(|_| AtomicBool::new(false)).collect(),
            ingestions: AtomicUsize::new(0),
            bytes: HeapUsage::default(),
            spare_bytes: HeapUsage::default(),
            capacity: AtomicUsize::new(capacity),
        }
    }

    /// Returns the limit in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity.load(Ordering::Relaxed)
    }

    /// Changes the limit, and evicts the entries that exceed it.
    pub fn set_capacity(&self, capacity: usize) {
        self.capacity.store(capacity, Ordering::Relaxed);
        for stripe in &self.stripes {
            self.change(&mut stripe.write(), |entries| {
                // A concurrent call may have set a newer limit.
                entries.set_capacity((self.capacity() / self.stripes.len()) as u64);
            });
        }
    }

    /// Returns the memory of the entries, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Returns the memory that removed entries have left allocated, in bytes. It is at most a
    /// sixteenth of the capacity.
    pub fn spare_bytes(&self) -> usize {
        self.spare_bytes.get()
    }

    /// Like [`super::Engine::get`] for `data`. Calls `read` if the key is not cached.
    #[inline]
    pub fn get(
        &self,
        key: &[u8],
        out: &mut Vec<u8>,
        read: impl FnOnce(&mut Vec<u8>) -> Result<bool>,
    ) -> Result<bool> {
        let (stripe, id) = self.stripe_of(key);
        let finished = self.finished.load(Ordering::SeqCst);
        if self.ingestions.load(Ordering::SeqCst) == 0
            && let Some(entry) = stripe.read().entries.get(&id)
            && let Some(value) = self.valid_value(entry, key, finished)
        {
            out.clear();
            out.extend_from_slice(value);
            return Ok(true);
        }
        let exists = read(out)?;
        if exists {
            self.admit(key, out, finished);
        }
        Ok(exists)
    }

    /// Like [`super::Engine::get_many`]. Calls `read` once with the keys that are not cached, if
    /// there are any.
    pub fn get_many(
        &self,
        keys: &[Bytes],
        found: &mut ValueSink<'_>,
        read: impl FnOnce(&[Bytes], &mut ValueSink<'_>) -> Result<()>,
    ) -> Result<()> {
        let finished = self.finished.load(Ordering::SeqCst);
        let mut missing = Vec::new();
        if self.ingestions.load(Ordering::SeqCst) == 0 {
            for (first, group) in (0..).step_by(GROUP_KEYS).zip(keys.chunks(GROUP_KEYS)) {
                self.get_group(group, finished, |offset, value| match value {
                    Some(value) => found(first + offset, value),
                    None => missing.push(first + offset),
                });
            }
        } else {
            missing.extend(0..keys.len());
        }
        if missing.is_empty() {
            return Ok(());
        }
        let keys: Vec<Bytes> = missing.iter().map(|position| keys[*position].clone()).collect();
        read(&keys, &mut |position, value| {
            self.admit(&keys[position], value, finished);
            found(missing[position], value);
        })
    }

    /// Like [`super::Engine::is_cached`]. It does not count as a use of the entry.
    pub fn contains(&self, key: &[u8]) -> bool {
        let ((stripe, id), finished) = (self.stripe_of(key), self.finished.load(Ordering::SeqCst));
        stripe.read().entries.peek(&id).is_some_and(|entry| self.valid_value(entry, key, finished).is_some())
    }

    /// Like [`super::Engine::warm`]. `read` is as for [`RowCache::get_many`].
    pub fn warm(
        &self,
        keys: &[Bytes],
        read: impl FnOnce(&[Bytes], &mut ValueSink<'_>) -> Result<()>,
    ) -> Result<usize> {
        let mut added = 0;
        self.get_many(keys, &mut |_, _| {}, |keys, found| {
            read(keys, &mut |position, value| {
                added += usize::from(is_cacheable(value));
                found(position, value);
            })
        })?;
        Ok(added)
    }

    /// Passes the position and cached value of each of up to [`GROUP_KEYS`] keys to `visit`.
    ///
    /// A lookup in a large cache mostly waits for memory. The CPU overlaps the waits of several
    /// lookups only if no atomic update lies between them. All locks are therefore taken first, and
    /// the entries are loaded before their use is counted. The plain loops over arrays are
    /// deliberate: iterator chains made an index scan over cached rows about 15% slower (measured).
    fn get_group(&self, keys: &[Bytes], finished: u64, mut visit: impl FnMut(usize, Option<&[u8]>)) {
        type Group<T> = SmallVec<[T; GROUP_KEYS]>;
        let ids: Group<u32> = keys.iter().map(|key| crc32c::crc32c(key)).collect();
        let mut wanted = ids.iter().fold(0_u64, |wanted, id| wanted | 1 << self.stripe_number(*id));
        let (mut locked, mut guard_of) = (Group::new(), [0_u8; MAX_STRIPES]);
        // Lock in ascending order, because a waiting writer makes later readers wait too.
        while wanted != 0 {
            let number = wanted.trailing_zeros() as usize;
            guard_of[number] = locked.len() as u8;
            locked.push(self.stripes[number].read());
            wanted &= wanted - 1;
        }
        let cache_of = |id: &u32| &locked[usize::from(guard_of[self.stripe_number(*id)])].entries;
        let caches: Group<&Entries> = ids.iter().map(cache_of).collect();
        let mut candidates = [None; GROUP_KEYS];
        for ((candidate, cache), id) in candidates.iter_mut().zip(&caches).zip(&ids) {
            *candidate = cache.peek(id);
        }
        for Entry { key_and_value: bytes, .. } in candidates.into_iter().flatten() {
            black_box(bytes[0] ^ bytes[bytes.len() / 2] ^ bytes[bytes.len() - 1]);
        }
        for (position, ((key, cache), id)) in keys.iter().zip(&caches).zip(&ids).enumerate() {
            visit(position, cache.get(id).and_then(|entry| self.valid_value(entry, key, finished)));
        }
    }

    /// Returns the value in `entry` if it is that of `key`, for a read that began after the write
    /// `finished`.
    #[inline]
    fn valid_value<'e>(&self, entry: &'e Entry, key: &[u8], finished: u64) -> Option<&'e [u8]> {
        let valid = self.min_stamp(prefix_of(key)).load(Ordering::SeqCst)..=finished;
        let (cached, value) = entry.key_and_value.split_at(entry.key_len);
        (valid.contains(&entry.stamp) && cached == key).then_some(value)
    }

    /// Adds what a read found that began after the write `finished`.
    fn admit(&self, key: &[u8], value: &[u8], finished: u64) {
        if is_cacheable(value) {
            let ((stripe, id), entry) = (self.stripe_of(key), Entry::new(key, value, finished));
            let mut stripe = stripe.write();
            if stripe.last_write <= finished {
                self.set(&mut stripe, id, Some(entry));
            }
        }
    }

    /// Calls `write`, which must apply `batch` to the engine, and updates the cache.
    pub fn write(&self, batch: &WriteBatch, write: impl FnOnce() -> Result<()>) -> Result<()> {
        let _writing = self.writing.lock();
        let (number, mut deletes_range) = (self.finished.load(Ordering::SeqCst) + 1, false);
        for op in &batch.ops {
            if let WriteOp::DeleteRange { cf: Cf::Data, start, end } = op {
                self.void(start, end, number);
                deletes_range = true;
            }
        }
        for op in &batch.ops {
            let (key, value) = match op {
                // The range may include the key.
                WriteOp::Put { cf: Cf::Data, key, value } => (key, Some(value).filter(|_| !deletes_range)),
                WriteOp::Delete { cf: Cf::Data, key } => (key, None),
                _ => continue,
            };
            let (stripe, id) = self.stripe_of(key);
            let mut stripe = stripe.write();
            stripe.last_write = number;
            match value.filter(|value| is_cacheable(value)) {
                Some(value) => self.set(&mut stripe, id, Some(Entry::new(key, value, number))),
                None if self.used_class(key).load(Ordering::Relaxed) => self.set(&mut stripe, id, None),
                None => {}
            }
        }
        let outcome = write();
        // The entries of a failed write are void too.
        let number = number + u64::from(outcome.is_err());
        if outcome.is_err() {
            self.void(&[], &[], number);
        }
        self.finished.store(number, Ordering::SeqCst);
        outcome
    }

    /// Calls `ingest`, which may change any key of `data` from `first` to `last` inclusive. An
    /// empty `last` means no upper bound. Writes can proceed meanwhile.
    pub fn ingest(&self, first: &[u8], last: &[u8], ingest: impl FnOnce() -> Result<()>) -> Result<()> {
        self.ingestions.fetch_add(1, Ordering::SeqCst);
        let outcome = ingest();
        let _writing = self.writing.lock();
        let number = self.finished.load(Ordering::SeqCst) + 1;
        self.void(first, last, number);
        self.finished.store(number, Ordering::SeqCst);
        self.ingestions.fetch_sub(1, Ordering::SeqCst);
        outcome
    }

    /// Calls `ingest`, which must add `entries` to `data`, where none of their keys exists. Caches
    /// them only while the cache is less than a fifth full. Such rows are adjacent, so their blocks
    /// hold them in less memory.
    pub fn ingest_new(
        &self,
        entries: &mut EntrySource<'_>,
        ingest: impl FnOnce(&mut EntrySource<'_>) -> Result<()>,
    ) -> Result<()> {
        let finished = self.finished.load(Ordering::SeqCst);
        ingest(entries)?;
        let has_room = || self.bytes() < self.capacity() / 5;
        if !has_room() {
            return Ok(());
        }
        entries(&mut |key, value| {
            if has_room() {
                self.admit(key, value, finished);
            }
            Ok(())
        })
    }

    /// Voids the entries from `first` to `last` whose stamps are below `number`, and some others.
    fn void(&self, first: &[u8], last: &[u8], number: u64) {
        let (first, last) = (prefix_of(first), if last.is_empty() { u64::MAX } else { prefix_of(last) });
        for prefix in (first..=last).take(PREFIX_CLASSES as usize) {
            self.min_stamp(prefix).store(number, Ordering::SeqCst);
        }
    }

    fn min_stamp(&self, prefix: u64) -> &AtomicU64 {
        &self.min_stamps[(prefix % PREFIX_CLASSES) as usize]
    }

    fn used_class(&self, key: &[u8]) -> &AtomicBool {
        &self.used_classes[(prefix_of(key) % PREFIX_CLASSES) as usize]
    }

    fn stripe_of(&self, key: &[u8]) -> (&RwLock<Stripe>, u32) {
        let id = crc32c::crc32c(key);
        (&self.stripes[self.stripe_number(id)], id)
    }

    fn stripe_number(&self, id: u32) -> usize {
        ((u64::from(id) * self.stripes.len() as u64) >> 32) as usize
    }

    /// Adds, replaces or removes an entry.
    fn set(&self, stripe: &mut Stripe, id: u32, entry: Option<Entry>) {
        self.change(stripe, |entries| match entry {
            Some(entry) => {
                let is_used = self.used_class(&entry.key_and_value[..entry.key_len]);
                if !is_used.load(Ordering::Relaxed) {
                    is_used.store(true, Ordering::Relaxed);
                }
                entries.insert(id, entry);
            }
            None => drop(entries.remove(&id)),
        });
    }

    /// Changes the entries of a stripe, and accounts for their memory.
    fn change(&self, stripe: &mut Stripe, change: impl FnOnce(&mut Entries)) {
        let (weight, slots) = (stripe.entries.weight(), stripe.entries.len() + stripe.spare_slots);
        change(&mut stripe.entries);
        let mut spare = slots.saturating_sub(stripe.entries.len());
        // Wide rows that replace narrow ones leave most slots unused.
        if (spare * SLOT_BYTES) as u64 * CAPACITY_PER_SPARE_BYTE > stripe.entries.capacity() {
            let mut rebuilt = new_entries(stripe.entries.capacity());
            stripe.entries.drain().for_each(|(id, entry)| rebuilt.insert(id, entry));
            (stripe.entries, spare) = (rebuilt, 0);
        }
        self.bytes.grow(stripe.entries.weight().wrapping_sub(weight) as usize);
        let added = spare.wrapping_sub(std::mem::replace(&mut stripe.spare_slots, spare));
        self.spare_bytes.grow(added.wrapping_mul(SLOT_BYTES));
    }
}

fn new_entries(capacity: u64) -> Entries {
    let mut options = OptionsBuilder::new();
    options.weight_capacity(capacity).hot_allocation(MAIN_QUEUE_FRACTION);
    let options = options.build().expect("the capacity is set");
    Cache::with_options(options, EntryBytes, DefaultHashBuilder::default(), DefaultLifecycle::default())
}

impl Entry {
    fn new(key: &[u8], value: &[u8], stamp: u64) -> Entry {
        Entry { stamp, key_len: key.len(), key_and_value: [key, value].concat().into() }
    }
}

/// Excludes tombstones, and the entries of indexes that are only scanned.
fn is_cacheable(stored: &[u8]) -> bool {
    (HEADER_LEN + 1..=MAX_VALUE_BYTES).contains(&stored.len())
}

/// Returns the leading bytes of a key, which identify its table or index, as a number that does not
/// decrease with the key.
fn prefix_of(key: &[u8]) -> u64 {
    (0..COMMON_PREFIX_LEN).fold(0, |prefix, at| prefix << 8 | u64::from(key.get(at).copied().unwrap_or(0)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Error;
    use crate::engine::{Engine, MemEngine};

    fn value(number: u8) -> Vec<u8> {
        vec![number; HEADER_LEN + usize::from(number % 4) * 200]
    }

    fn put(key: &'static str, number: u8) -> WriteBatch {
        let mut batch = WriteBatch::default();
        batch.put(Cf::Data, key, value(number));
        batch
    }

    fn get(cache: &RowCache, engine: &MemEngine, key: &[u8]) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        cache.get(key, &mut out, |out| engine.get(Cf::Data, key, out)).unwrap().then_some(out)
    }

    fn is_cached(cache: &RowCache, key: &str) -> bool {
        cache.get(key.as_bytes(), &mut Vec::new(), |_| Ok(false)).unwrap()
    }

    #[test]
    fn reads_follow_the_engine_during_a_write() {
        let (cache, engine) = (RowCache::new(1 << 20), MemEngine::default());
        for (number, before) in [(1, None), (2, Some(value(1)))] {
            let batch = put("k", number);
            let write = || {
                assert_eq!(get(&cache, &engine, b"k"), before);
                engine.write(&batch)?;
                assert_eq!(get(&cache, &engine, b"k"), Some(value(number)));
                Ok(())
            };
            cache.write(&batch, write).unwrap();
            assert!(is_cached(&cache, "k"));
        }
        cache.write(&put("k", 3), || Err(Error::Io("the disk is full".into()))).unwrap_err();
        assert_eq!(get(&cache, &engine, b"k"), Some(value(2)));
    }

    #[test]
    fn read_that_a_change_overtakes_is_not_cached() {
        let mut clear = WriteBatch::default();
        clear.delete_range(Cf::Data, "a", "z");
        for (batch, is_ingested) in [(put("k", 2), false), (put("k", 2), true), (clear, false)] {
            let (cache, engine) = (RowCache::new(1 << 20), MemEngine::default());
            engine.write(&put("k", 1)).unwrap();
            let read = |out: &mut Vec<u8>| {
                let exists = engine.get(Cf::Data, b"k", out);
                let write = || engine.write(&batch);
                if is_ingested { cache.ingest(b"k", b"k", write) } else { cache.write(&batch, write) }?;
                exists
            };
            cache.get(b"k", &mut Vec::new(), read).unwrap();
            assert_ne!(get(&cache, &engine, b"k"), Some(value(1)));
        }
    }

    #[test]
    fn ingestion_keeps_the_entries_of_other_tables() {
        let cache = RowCache::new(1 << 20);
        for key in ["tab/1a", "tab/2a"] {
            cache.write(&put(key, 1), || Ok(())).unwrap();
        }
        cache.ingest(b"tab/1", b"tab/1z", || Ok(())).unwrap();
        assert_eq!([is_cached(&cache, "tab/1a"), is_cached(&cache, "tab/2a")], [false, true]);
    }

    #[test]
    fn new_rows_fill_a_fifth_of_the_cache_and_void_nothing() {
        let cache = RowCache::new(1 << 20);
        let key = |number: u32| format!("table {number:05}");
        cache.write(&put("table", 1), || Ok(())).unwrap();
        let entries: &mut EntrySource<'_> =
            &mut |put| (0..10_000).try_for_each(|number| put(key(number).as_bytes(), &value(1)));
        cache.ingest_new(entries, |_| Err(Error::Io("the disk is full".into()))).unwrap_err();
        assert!(!is_cached(&cache, &key(0)));
        cache.ingest_new(entries, |_| Ok(())).unwrap();
        let cached = ["table", &key(0), &key(500), &key(800)].map(|key| is_cached(&cache, key));
        assert_eq!(cached, [true, true, true, false]);
    }

    #[test]
    fn shrinking_evicts_and_growing_admits() {
        let cache = RowCache::new(1 << 20);
        let key = |number: u32| format!("row {number:05}");
        let write = |rows: std::ops::Range<u32>| {
            let mut batch = WriteBatch::default();
            rows.for_each(|row| batch.put(Cf::Data, key(row), value(1)));
            cache.write(&batch, || Ok(())).unwrap();
        };
        write(0..9_000);
        assert!(cache.bytes() > 1 << 19 && cache.contains(key(8_999).as_bytes()));
        cache.set_capacity(1 << 18);
        assert!(cache.bytes() <= 1 << 18 && !cache.contains(key(7_000).as_bytes()));
        assert_eq!(cache.spare_bytes(), 0);
        cache.set_capacity(1 << 22);
        write(0..9_000);
        assert!((0..9_000).all(|row| cache.contains(key(row).as_bytes())));
    }

    #[test]
    fn wide_rows_do_not_keep_the_slots_of_narrow_ones() {
        let (cache, mut most_spare) = (RowCache::new(1 << 20), 0);
        for row in 0..12_000 {
            let (mut batch, key) = (WriteBatch::default(), format!("row {row:05}"));
            batch.put(Cf::Data, key.clone(), vec![0; HEADER_LEN + if row < 10_000 { 1 } else { 1_000 }]);
            cache.write(&batch, || Ok(())).unwrap();
            assert!(cache.contains(key.as_bytes()));
            most_spare = most_spare.max(cache.spare_bytes());
        }
        assert!((1 << 15..=1 << 16).contains(&most_spare), "{most_spare}");
        assert!(cache.bytes() > 1_000_000);
    }

    #[test]
    fn warming_counts_the_rows_that_it_adds() {
        let (cache, engine) = (RowCache::new(1 << 20), MemEngine::default());
        // The value of "index" has no payload.
        for batch in [put("cached", 1), put("new", 1), put("index", 0)] {
            engine.write(&batch).unwrap();
        }
        get(&cache, &engine, b"cached");
        let keys = ["cached", "new", "index", "absent"].map(Bytes::from);
        let warm = || cache.warm(&keys, |keys, found| engine.get_many(keys, found)).unwrap();
        assert_eq!([warm(), warm()], [1, 0]);
        assert!(is_cached(&cache, "new"));
    }

    #[test]
    fn full_cache_keeps_new_rows_and_rows_in_use() {
        let cache = RowCache::new(1 << 20);
        let key = |number: u32| format!("row {number:05}");
        // The cache has room for about 3,000 rows.
        for number in 0..10_000 {
            let mut batch = WriteBatch::default();
            batch.put(Cf::Data, key(number), value(1));
            cache.write(&batch, || Ok(())).unwrap();
            assert!(is_cached(&cache, &key(0)));
        }
        assert!((8_500..10_000).all(|number| is_cached(&cache, &key(number))));
    }

    proptest! {
        #[test]
        fn agrees_with_the_engine_and_stays_within_its_capacity(
            capacity in prop_oneof![Just(0_usize), Just(600), Just(3_000), Just(1 << 22)],
            batches in prop::collection::vec(
                (any::<bool>(), prop::collection::vec((0_u8..8, 0_u8..12, any::<u8>()), 1..5)), 1..30),
        ) {
            let (cache, engine) = (RowCache::new(capacity), MemEngine::default());
            let key = |number: u8| vec![1, 0, 0, 0, number / 3, number % 3];
            for (is_ingested, ops) in batches {
                let mut batch = WriteBatch::default();
                for (kind, at, other) in ops {
                    match kind {
                        0 => batch.delete(Cf::Data, key(at)),
                        1 => batch.delete_range(Cf::Data, key(at), key(at + 1 + other % 5)),
                        _ => batch.put(Cf::Data, key(at), value(other)),
                    }
                }
                let write = || engine.write(&batch);
                if is_ingested { cache.ingest(&[], &[], write) } else { cache.write(&batch, write) }.unwrap();
                // Half of the keys, each several times.
                let keys: Vec<Bytes> = (0..20).map(|number| key(number % 6 * 2).into()).collect();
                let mut together = vec![None; keys.len()];
                let mut found = |position: usize, value: &[u8]| together[position] = Some(value.to_vec());
                cache.get_many(&keys, &mut found, |keys, found| engine.get_many(keys, found)).unwrap();
                for (key, value) in keys.iter().zip(together) {
                    let mut stored = Vec::new();
                    let exists = engine.get(Cf::Data, key, &mut stored).unwrap();
                    prop_assert_eq!(value, exists.then_some(stored));
                }
                for key in (0..12).map(key) {
                    let mut stored = Vec::new();
                    let exists = engine.get(Cf::Data, &key, &mut stored).unwrap();
                    prop_assert_eq!(get(&cache, &engine, &key), exists.then_some(stored));
                }
                prop_assert!(cache.bytes() <= capacity);
            }
        }
    }
}
