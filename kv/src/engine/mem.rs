//! An in-memory engine for the simulator and tests, with one copy-on-write map per column family.
//!
//! An iterator keeps a reference to the map as of its creation, and a write copies the map only
//! while such a reference exists. A flush also keeps references, which a simulated crash restores.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::{
    Cf, Digest, Engine, EngineIter, EngineSnapshot, EngineStats, EntrySource, SstWriter, WriteBatch, WriteOp,
};
use crate::gc::is_garbage;
use crate::thresholds::{self, FilterThresholds, SharedThresholds, Thresholds};
use crate::{Error, Result, local_keys};

type Map = BTreeMap<Bytes, Bytes>;

/// One map per column family, indexed by [`Cf`].
#[derive(Clone, Default)]
struct Maps {
    by_cf: [Arc<Map>; 4],
    /// The cached result of [`Maps::size_bytes`], which every bulk write requests.
    size_bytes: OnceLock<u64>,
}

impl Maps {
    fn get(&self, cf: Cf) -> &Arc<Map> {
        &self.by_cf[cf as usize]
    }

    fn get_mut(&mut self, cf: Cf) -> &mut Map {
        self.size_bytes = OnceLock::new();
        Arc::make_mut(&mut self.by_cf[cf as usize])
    }

    /// Returns the total size of all keys and values.
    fn size_bytes(&self) -> u64 {
        *self.size_bytes.get_or_init(|| {
            let entries = self.by_cf.iter().flat_map(|map| map.iter());
            entries.map(|(key, value)| (key.len() + value.len()) as u64).sum()
        })
    }
}

struct State {
    current: Maps,
    flushed: Maps,
    /// A flush in progress. A crash may keep or lose it.
    flushing: Option<Maps>,
    /// Bytes written since the last flush.
    unflushed_bytes: u64,
    /// The value set by [`MemEngine::set_l0_files`].
    l0_files: u64,
    /// See [`MemEngine::compactions`].
    compactions: [u64; 4],
    /// Staged SST files, which survive a crash.
    staged: Arc<Mutex<BTreeMap<String, MemSst>>>,
}

/// The in-memory equivalent of an SST file.
#[derive(Clone, Default)]
struct MemSst {
    clears: Vec<(Bytes, Bytes)>,
    entries: Vec<(Bytes, Bytes)>,
}

/// An in-memory storage engine with simulated crashes.
pub struct MemEngine {
    state: RwLock<State>,
    thresholds: SharedThresholds,
    iterators_opened: AtomicU64,
    /// See [`MemEngine::value_bytes_read`].
    value_bytes_read: Arc<AtomicU64>,
}

impl Default for MemEngine {
    fn default() -> MemEngine {
        MemEngine::new()
    }
}

impl MemEngine {
    /// Creates an engine that contains only the store format entry, like a new store.
    pub fn new() -> MemEngine {
        let mut maps = Maps::default();
        maps.get_mut(Cf::Local)
            .insert(Bytes::from_static(local_keys::STORE_FORMAT_KEY), local_keys::store_format_value());
        MemEngine {
            state: RwLock::new(State {
                current: maps.clone(),
                flushed: maps,
                flushing: None,
                unflushed_bytes: 0,
                l0_files: 0,
                compactions: [0; 4],
                staged: Arc::default(),
            }),
            thresholds: SharedThresholds::default(),
            iterators_opened: AtomicU64::new(0),
            value_bytes_read: Arc::default(),
        }
    }

    /// Starts flushing the writes so far. Until [`MemEngine::end_flush`], a crash may keep or lose
    /// the flush. [`Engine::flush`] performs both steps at once.
    pub fn begin_flush(&self) {
        let mut state = self.state.write();
        state.flushing = Some(state.current.clone());
        state.unflushed_bytes = 0;
    }

    /// Completes the flush and makes it durable.
    pub fn end_flush(&self) {
        let mut state = self.state.write();
        if let Some(maps) = state.flushing.take() {
            state.flushed = maps;
        }
    }

    /// Sets the reported number of level-0 files, to simulate slow compactions.
    pub fn set_l0_files(&self, l0_files: u64) {
        self.state.write().l0_files = l0_files;
    }

    /// Returns how many spans of the column family have been compacted.
    pub fn compactions(&self, cf: Cf) -> u64 {
        self.state.read().compactions[cf as usize]
    }

    /// Returns the total size of the values that iterators have returned, counting every call.
    pub fn value_bytes_read(&self) -> u64 {
        self.value_bytes_read.load(Ordering::Relaxed)
    }

    /// Returns the number of calls of [`Engine::iter`].
    pub fn iterators_opened(&self) -> u64 {
        self.iterators_opened.load(Ordering::Relaxed)
    }

    /// Simulates a process crash by discarding unflushed writes. `random` decides whether a flush
    /// in progress survives. Existing iterators keep their old view and should be dropped.
    pub fn crash(&self, random: u64) {
        let mut state = self.state.write();
        let flushing = state.flushing.take();
        if let Some(maps) = flushing.filter(|_| random & 1 == 1) {
            state.flushed = maps;
        }
        state.current = state.flushed.clone();
        state.unflushed_bytes = 0;
        drop(state);
        // The stored thresholds cover everything that compactions have dropped.
        let stored = thresholds::read_highest(self).expect("the memory engine's content is never damaged");
        self.thresholds.reset(stored);
    }

    /// Durably deletes everything, as if the engine were new.
    pub fn erase(&self) {
        *self.state.write() = MemEngine::new().state.into_inner();
        self.crash(0);
    }

    /// Returns the current entries of a column family without copying them.
    pub fn entries(&self, cf: Cf) -> Arc<BTreeMap<Bytes, Bytes>> {
        Arc::clone(self.state.read().current.get(cf))
    }

    /// Hashes the contents of all column families.
    pub fn digest(&self) -> u64 {
        let maps = self.state.read().current.clone();
        let mut hash = Digest::default();
        for cf in Cf::ALL {
            hash.bytes(cf.name().as_bytes());
            for (key, value) in maps.get(cf).iter() {
                hash.entry(key, value);
            }
        }
        hash.finish()
    }
}

fn get(map: &Map, key: &[u8], out: &mut Vec<u8>) -> bool {
    match map.get(key) {
        Some(value) => {
            out.clear();
            out.extend_from_slice(value);
            true
        }
        None => false,
    }
}

type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Converts `[lower, upper)` to map bounds. Returns `None` if the span is empty or inverted.
fn span<'a>(lower: &'a [u8], upper: &'a [u8]) -> Option<Bounds<'a>> {
    if upper.is_empty() {
        Some((Bound::Included(lower), Bound::Unbounded))
    } else if lower < upper {
        Some((Bound::Included(lower), Bound::Excluded(upper)))
    } else {
        None
    }
}

impl Engine for MemEngine {
    fn get(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        Ok(get(self.state.read().current.get(cf), key, out))
    }

    fn get_flushed(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        Ok(get(self.state.read().flushed.get(cf), key, out))
    }

    fn iter<'a>(&'a self, cf: Cf, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        self.iterators_opened.fetch_add(1, Ordering::Relaxed);
        let map = Arc::clone(self.state.read().current.get(cf));
        let (lower, upper) = (Bytes::copy_from_slice(lower), Bytes::copy_from_slice(upper));
        Ok(Box::new(MemIter {
            map,
            lower,
            upper,
            current: None,
            value_bytes_read: Arc::clone(&self.value_bytes_read),
        }))
    }

    fn write(&self, batch: &WriteBatch) -> Result<()> {
        let mut state = self.state.write();
        for op in &batch.ops {
            match op {
                WriteOp::Put { cf, key, value } => {
                    state.unflushed_bytes += (key.len() + value.len()) as u64;
                    state.current.get_mut(*cf).insert(key.clone(), value.clone());
                }
                WriteOp::Delete { cf, key } => {
                    state.unflushed_bytes += key.len() as u64;
                    state.current.get_mut(*cf).remove(key);
                }
                WriteOp::DeleteRange { cf, start, end } => {
                    state.unflushed_bytes += (start.len() + end.len()) as u64;
                    let map = state.current.get_mut(*cf);
                    let Some(span) = span(start, end) else { continue };
                    let keys: Vec<Bytes> = map.range::<[u8], _>(span).map(|(key, _)| key.clone()).collect();
                    for key in keys {
                        map.remove(&key);
                    }
                }
            }
        }
        Ok(())
    }

    fn flush(&self) -> Result<()> {
        self.begin_flush();
        self.end_flush();
        Ok(())
    }

    /// Durably drops the span's garbage. A real compaction rewrites flushed files, so a crash must
    /// not restore the garbage here either.
    fn compact(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()> {
        let thresholds = self.thresholds.filter();
        let Some(span) = span(start, end) else { return Ok(()) };
        let collect = |maps: &mut Maps| {
            let garbage: Vec<Bytes> = maps
                .get(cf)
                .range::<[u8], _>(span)
                .filter(|(key, value)| is_garbage(cf, key, value, &thresholds))
                .map(|(key, _)| key.clone())
                .collect();
            if !garbage.is_empty() {
                let map = maps.get_mut(cf);
                for key in garbage {
                    map.remove(&key);
                }
            }
        };
        let mut state = self.state.write();
        state.compactions[cf as usize] += 1;
        collect(&mut state.current);
        collect(&mut state.flushed);
        if let Some(maps) = &mut state.flushing {
            collect(maps);
        }
        Ok(())
    }

    fn set_filter_thresholds(&self, thresholds: FilterThresholds) {
        self.thresholds.set_filter(thresholds);
    }

    fn raise_thresholds(&self, to: Thresholds) {
        self.thresholds.raise(to);
    }

    fn thresholds(&self) -> Thresholds {
        self.thresholds.load()
    }

    fn snapshot(self: Arc<Self>) -> Result<Box<dyn EngineSnapshot>> {
        let maps = self.state.read().current.clone();
        let iter = |map| MemIter {
            map,
            lower: Bytes::new(),
            upper: Bytes::new(),
            current: None,
            value_bytes_read: Arc::clone(&self.value_bytes_read),
        };
        Ok(Box::new(MemSnapshot(maps.by_cf.map(iter))))
    }

    fn create_sst(&self, _cf: Cf) -> Result<Box<dyn SstWriter>> {
        let staged = Arc::clone(&self.state.read().staged);
        Ok(Box::new(MemSstWriter { staged, table: MemSst::default() }))
    }

    fn staged_ssts(&self) -> Result<Vec<String>> {
        Ok(self.state.read().staged.lock().keys().cloned().collect())
    }

    /// Ingesting large files also flushes. This imitates RocksDB, which flushes the memtables that
    /// a file overlaps and, with atomic flush, all other column families.
    fn ingest(&self, cf: Cf, names: &[String]) -> Result<()> {
        let mut state = self.state.write();
        let tables = {
            let staged = state.staged.lock();
            let table = |name: &String| {
                staged.get(name).cloned().ok_or_else(|| Error::Io(format!("SST file {name} is not staged")))
            };
            names.iter().map(table).collect::<Result<Vec<_>>>()?
        };
        let is_large = self.should_bulk_load(tables.iter().map(|table| table.entries.len()).sum(), 0);
        let map = state.current.get_mut(cf);
        for MemSst { clears, entries } in tables {
            for (start, end) in &clears {
                let Some(span) = span(start, end) else { continue };
                let keys: Vec<Bytes> = map.range::<[u8], _>(span).map(|(key, _)| key.clone()).collect();
                for key in keys {
                    map.remove(&key);
                }
            }
            map.extend(entries);
        }
        if is_large {
            state.flushing = None;
            state.flushed = state.current.clone();
            state.unflushed_bytes = 0;
        }
        Ok(())
    }

    fn load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<()> {
        let mut loaded = Vec::new();
        entries(&mut |key, value| {
            loaded.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(())
        })?;
        let mut state = self.state.write();
        let State { current, flushed, flushing, .. } = &mut *state;
        for maps in [current, flushed].into_iter().chain(flushing) {
            maps.get_mut(cf).extend(loaded.iter().cloned());
        }
        Ok(())
    }

    /// Both paths cost the same here. The limit is low so that tests exercise bulk loads.
    fn should_bulk_load(&self, entries: usize, _bytes: usize) -> bool {
        entries >= 16
    }

    fn discard_sst(&self, name: &str) -> Result<()> {
        self.state.read().staged.lock().remove(name);
        Ok(())
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        let map = Arc::clone(self.state.read().current.get(cf));
        let Some(span) = span(start, end) else { return Ok(0) };
        Ok(map.range::<[u8], _>(span).map(|(key, value)| (key.len() + value.len()) as u64).sum())
    }

    fn stats(&self) -> EngineStats {
        let state = self.state.read();
        let table_bytes = state.flushed.size_bytes();
        EngineStats { memtable_bytes: state.unflushed_bytes, table_bytes, l0_files: state.l0_files }
    }
}

struct MemSnapshot([MemIter; 4]);

impl EngineSnapshot for MemSnapshot {
    fn iter(&mut self, cf: Cf) -> &mut (dyn EngineIter + Send) {
        &mut self.0[cf as usize]
    }
}

struct MemSstWriter {
    staged: Arc<Mutex<BTreeMap<String, MemSst>>>,
    table: MemSst,
}

impl SstWriter for MemSstWriter {
    fn clear(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        self.table.clears.push((Bytes::copy_from_slice(start), Bytes::copy_from_slice(end)));
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        if self.table.entries.last().is_some_and(|(last, _)| *key <= last[..]) {
            return Err(Error::Io("SST keys must be in ascending order".into()));
        }
        self.table.entries.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        Ok(())
    }

    fn finish(self: Box<Self>, name: &str) -> Result<()> {
        self.staged.lock().insert(name.into(), self.table);
        Ok(())
    }
}

/// An iterator over the map as of the iterator's creation.
struct MemIter {
    map: Arc<Map>,
    lower: Bytes,
    upper: Bytes,
    current: Option<(Bytes, Bytes)>,
    value_bytes_read: Arc<AtomicU64>,
}

impl MemIter {
    fn first_in(&mut self, from: Bound<&[u8]>) {
        // Check the other bound afterwards, because `BTreeMap::range` would search for it too.
        let found = self.map.range::<[u8], _>((from, Bound::Unbounded)).next();
        let found = found.filter(|(key, _)| self.upper.is_empty() || key[..] < self.upper[..]);
        self.current = found.map(|(key, value)| (key.clone(), value.clone()));
    }

    fn last_in(&mut self, to: Bound<&[u8]>) {
        let found = self.map.range::<[u8], _>((Bound::Unbounded, to)).next_back();
        let found = found.filter(|(key, _)| key[..] >= self.lower[..]);
        self.current = found.map(|(key, value)| (key.clone(), value.clone()));
    }
}

impl EngineIter for MemIter {
    fn seek(&mut self, key: &[u8]) {
        let lower = self.lower.clone();
        self.first_in(Bound::Included(key.max(&lower)));
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        let upper = self.upper.clone();
        if !upper.is_empty() && key >= &upper[..] {
            self.last_in(Bound::Excluded(&upper));
        } else {
            self.last_in(Bound::Included(key));
        }
    }

    fn seek_to_first(&mut self) {
        let lower = self.lower.clone();
        self.first_in(Bound::Included(&lower));
    }

    fn seek_to_last(&mut self) {
        let upper = self.upper.clone();
        self.last_in(if upper.is_empty() { Bound::Unbounded } else { Bound::Excluded(&upper) });
    }

    fn next(&mut self) {
        let (key, _) = self.current.take().expect("next is called on a valid iterator");
        self.first_in(Bound::Excluded(&key));
    }

    /// Always returns an empty value, so that tests catch callers that depend on it.
    fn next_key(&mut self) {
        self.next();
        if let Some((_, value)) = &mut self.current {
            value.clear();
        }
    }

    fn prev(&mut self) {
        let (key, _) = self.current.take().expect("prev is called on a valid iterator");
        self.last_in(Bound::Excluded(&key));
    }

    fn valid(&self) -> bool {
        self.current.is_some()
    }

    fn key(&self) -> &[u8] {
        &self.current.as_ref().expect("the iterator is valid").0
    }

    fn value(&self) -> &[u8] {
        let value = &self.current.as_ref().expect("the iterator is valid").1;
        self.value_bytes_read.fetch_add(value.len() as u64, Ordering::Relaxed);
        value
    }

    fn status(&self) -> Result<()> {
        Ok(())
    }
}
