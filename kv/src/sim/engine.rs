//! An engine wrapper that records operations in the simulation trace and provides crash points.

use std::sync::Arc;

use crate::engine::{
    Cf, ColumnCache, Engine, EngineIter, EngineSnapshot, EngineStats, EntrySource, PrefixFilters, RowCache,
    SharedEngine, SstWriter, ValueSink, WriteBatch, WriteOp,
};
use crate::thresholds::{FilterThresholds, Thresholds};
use crate::{Error, Result};

use super::executor::SimRuntime;
use super::trace::{Digest, Trace, hash_bytes};

/// Small enough for evictions to be common.
const ROW_CACHE_BYTES: usize = 16 << 10;
const COLUMN_CACHE_BYTES: usize = 2 << 20;
const FILTER_BYTES: usize = 256 << 10;

/// See [`Engine::is_bulk_span`].
const BULK_SPAN_BYTES: u64 = 2 << 20;

type ReadCheck = Box<dyn Fn(&[u8]) -> Result<()> + Send + Sync>;

/// Wraps an engine for one incarnation of a simulated node.
///
/// It hashes every operation and result into the trace, and counts operations for scheduled
/// crashes. It rejects writes after the incarnation has ended, because destructors that run during
/// a crash must not reach the engine. Like the production engine, it has caches and filters.
pub struct TracedEngine {
    inner: SharedEngine,
    rows: RowCache,
    columns: ColumnCache,
    filters: PrefixFilters,
    read_check: Option<ReadCheck>,
    runtime: SimRuntime,
    trace: Trace,
}

impl TracedEngine {
    pub fn new(inner: SharedEngine, runtime: SimRuntime, trace: Trace) -> TracedEngine {
        let (rows, columns) = (RowCache::new(ROW_CACHE_BYTES), ColumnCache::new(COLUMN_CACHE_BYTES));
        let filters = PrefixFilters::new(FILTER_BYTES);
        TracedEngine { inner, rows, columns, filters, read_check: None, runtime, trace }
    }

    /// Simulates corrupt blocks: a point read of a row, or an iterator over rows, fails if `check`
    /// fails for its first key.
    pub fn with_read_check(
        mut self,
        check: impl Fn(&[u8]) -> Result<()> + Send + Sync + 'static,
    ) -> TracedEngine {
        self.read_check = Some(Box::new(check));
        self
    }

    fn check_read(&self, cf: Cf, key: &[u8]) -> Result<()> {
        self.read_check.as_ref().filter(|_| cf == Cf::Data).map_or(Ok(()), |check| check(key))
    }

    /// Counts an operation and returns whether it may become durable. Fails if the node has
    /// crashed.
    fn operation(&self) -> Result<bool> {
        if !self.runtime.is_alive() {
            return Err(Error::Io("the node has crashed".into()));
        }
        Ok(self.runtime.operation())
    }

    /// Counts and traces a bulk load. Returns the result of [`TracedEngine::operation`].
    fn trace_load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<bool> {
        let powered = self.operation()?;
        let mut digest = Digest::default();
        entries(&mut |key, value| {
            digest.bytes(key);
            digest.bytes(value);
            Ok(())
        })?;
        let (a, b) = digest.value();
        self.trace.event("engine", &[8, cf as u64, a, b], || format!("load {}", cf.name()));
        Ok(powered)
    }

    fn trace_read(&self, what: &'static str, cf: Cf, key: &[u8], found: bool, out: &[u8]) {
        let value = if found { hash_bytes(out) } else { 0 };
        self.trace.event("engine", &[cf as u64, hash_bytes(key), u64::from(found), value], || {
            format!("{what} {} {} {found}", cf.name(), Hex(key))
        });
    }
}

impl Engine for TracedEngine {
    fn get(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        // A run must not depend on which keys are cached, so cached keys fail too.
        self.check_read(cf, key)?;
        let read = |out: &mut Vec<u8>| self.inner.get(cf, key, out);
        let found = if cf == Cf::Data { self.rows.get(key, out, read) } else { read(out) }?;
        self.trace_read("get", cf, key, found, out);
        Ok(found)
    }

    fn get_many(&self, keys: &[bytes::Bytes], found: &mut ValueSink<'_>) -> Result<()> {
        // The trace must not depend on which keys are cached.
        let mut values = vec![None; keys.len()];
        let mut collect = |position: usize, value: &[u8]| values[position] = Some(value.to_vec());
        self.rows.get_many(keys, &mut collect, |keys, found| self.inner.get_many(keys, found))?;
        for (position, (key, value)) in keys.iter().zip(values).enumerate() {
            self.trace_read("get", Cf::Data, key, value.is_some(), value.as_deref().unwrap_or_default());
            if let Some(value) = value {
                found(position, &value);
            }
        }
        Ok(())
    }

    fn warm(&self, keys: &[bytes::Bytes]) -> Result<usize> {
        // A run must not depend on which keys are cached, so every row counts as new.
        let mut count = 0;
        self.rows.get_many(keys, &mut |_, _| count += 1, |keys, found| self.inner.get_many(keys, found))?;
        Ok(count)
    }

    fn get_flushed(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        let found = self.inner.get_flushed(cf, key, out)?;
        self.trace_read("get flushed", cf, key, found, out);
        Ok(found)
    }

    fn iter<'a>(&'a self, cf: Cf, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        self.trace.event("engine", &[cf as u64, hash_bytes(lower), hash_bytes(upper)], || {
            format!("iterate {} {}..{}", cf.name(), Hex(lower), Hex(upper))
        });
        self.check_read(cf, lower)?;
        let inner = self.inner.iter(cf, lower, upper)?;
        Ok(Box::new(TracedIter { inner, seen: Digest::default(), trace: self.trace.clone() }))
    }

    fn write(&self, batch: &WriteBatch) -> Result<()> {
        self.operation()?;
        let mut digest = Digest::default();
        for op in &batch.ops {
            hash_op(&mut digest, op);
        }
        self.trace.event("engine", &[batch.ops.len() as u64, digest.value().0], || {
            let ops: Vec<String> = batch.ops.iter().map(format_op).collect();
            format!("write {}", ops.join("; "))
        });
        let _write = (self.columns.begin_write(batch), self.filters.begin_write(batch));
        self.rows.write(batch, || self.inner.write(batch))
    }

    fn flush(&self) -> Result<()> {
        let powered = self.operation()?;
        self.trace.event("engine", &[1], || "flush".into());
        if powered { self.inner.flush() } else { Ok(()) }
    }

    fn compact(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()> {
        let powered = self.operation()?;
        self.trace.event("engine", &[2, cf as u64, hash_bytes(start), hash_bytes(end)], || {
            format!("compact {} {}..{}", cf.name(), Hex(start), Hex(end))
        });
        if powered { self.inner.compact(cf, start, end) } else { Ok(()) }
    }

    fn set_filter_thresholds(&self, thresholds: FilterThresholds) {
        let Thresholds { gc, tombstone, marker } = thresholds.highest();
        self.trace.event("engine", &[3, gc.0, tombstone.0, marker.0], || {
            format!("filter thresholds: gc {gc}, tombstone {tombstone}, marker {marker}")
        });
        if self.runtime.is_alive() {
            self.inner.set_filter_thresholds(thresholds);
        }
    }

    fn raise_thresholds(&self, to: Thresholds) {
        if self.runtime.is_alive() {
            self.inner.raise_thresholds(to);
        }
    }

    fn thresholds(&self) -> Thresholds {
        self.inner.thresholds()
    }

    fn snapshot(self: Arc<Self>) -> Result<Box<dyn EngineSnapshot>> {
        self.trace.event("engine", &[4], || "snapshot".into());
        Arc::clone(&self.inner).snapshot()
    }

    fn create_sst(&self, cf: Cf) -> Result<Box<dyn SstWriter>> {
        let inner = self.inner.create_sst(cf)?;
        Ok(Box::new(TracedSstWriter { inner, runtime: self.runtime.clone(), trace: self.trace.clone() }))
    }

    fn staged_ssts(&self) -> Result<Vec<String>> {
        self.inner.staged_ssts()
    }

    fn ingest(&self, cf: Cf, names: &[String]) -> Result<()> {
        let powered = self.operation()?;
        self.trace.event("engine", &[5, cf as u64], || format!("ingest {} {names:?}", cf.name()));
        let _write = (self.columns.begin_ingestion(cf, &[], &[]), self.filters.begin_ingestion(cf, &[], &[]));
        if powered { self.rows.ingest(&[], &[], || self.inner.ingest(cf, names)) } else { Ok(()) }
    }

    fn load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<()> {
        let powered = self.trace_load(cf, entries)?;
        let _write = (self.columns.begin_ingestion(cf, &[], &[]), self.filters.begin_ingestion(cf, &[], &[]));
        if powered { self.rows.ingest(&[], &[], || self.inner.load(cf, entries)) } else { Ok(()) }
    }

    fn load_new_rows(&self, entries: &mut EntrySource<'_>) -> Result<()> {
        let powered = self.trace_load(Cf::Data, entries)?;
        let _write = (
            self.columns.begin_ingestion(Cf::Data, &[], &[]),
            self.filters.begin_ingestion(Cf::Data, &[], &[]),
        );
        if powered {
            self.rows.ingest_new(entries, |entries| self.inner.load_new_rows(entries))
        } else {
            Ok(())
        }
    }

    fn should_bulk_load(&self, entries: usize, bytes: usize) -> bool {
        self.inner.should_bulk_load(entries, bytes)
    }

    fn column_cache(&self) -> Option<&ColumnCache> {
        Some(&self.columns)
    }

    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        Some(&self.filters)
    }

    fn discard_sst(&self, name: &str) -> Result<()> {
        let powered = self.operation()?;
        self.trace.event("engine", &[6, hash_bytes(name.as_bytes())], || format!("discard {name}"));
        if powered { self.inner.discard_sst(name) } else { Ok(()) }
    }

    fn is_bulk_span(&self, start: &[u8], end: &[u8]) -> Result<bool> {
        Ok(self.approximate_size(Cf::Data, start, end)? > crate::tunable!(BULK_SPAN_BYTES))
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        self.inner.approximate_size(cf, start, end)
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }
}

/// An SST writer that cannot finish its file after the incarnation has ended.
struct TracedSstWriter {
    inner: Box<dyn SstWriter>,
    runtime: SimRuntime,
    trace: Trace,
}

impl SstWriter for TracedSstWriter {
    fn clear(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        self.inner.clear(start, end)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.inner.put(key, value)
    }

    fn finish(self: Box<Self>, name: &str) -> Result<()> {
        if !self.runtime.is_alive() {
            return Err(Error::Io("the node has crashed".into()));
        }
        let powered = self.runtime.operation();
        self.trace.event("engine", &[7, hash_bytes(name.as_bytes())], || format!("stage {name}"));
        if powered { self.inner.finish(name) } else { Ok(()) }
    }
}

/// Hashes the entries that an iterator visits, and adds the hash to the trace when dropped.
struct TracedIter<'a> {
    inner: Box<dyn EngineIter + Send + 'a>,
    seen: Digest,
    trace: Trace,
}

impl TracedIter<'_> {
    fn hash_position(&mut self) {
        if self.inner.valid() {
            self.seen.bytes(self.inner.key());
            self.seen.bytes(self.inner.value());
        } else {
            self.seen.word(0);
        }
    }
}

impl EngineIter for TracedIter<'_> {
    fn seek(&mut self, key: &[u8]) {
        self.inner.seek(key);
        self.hash_position();
    }

    fn seek_for_prev(&mut self, key: &[u8]) {
        self.inner.seek_for_prev(key);
        self.hash_position();
    }

    fn seek_to_first(&mut self) {
        self.inner.seek_to_first();
        self.hash_position();
    }

    fn seek_to_last(&mut self) {
        self.inner.seek_to_last();
        self.hash_position();
    }

    fn next(&mut self) {
        self.inner.next();
        self.hash_position();
    }

    fn next_key(&mut self) {
        self.inner.next_key();
        self.hash_position();
    }

    fn prev(&mut self) {
        self.inner.prev();
        self.hash_position();
    }

    fn valid(&self) -> bool {
        self.inner.valid()
    }

    fn key(&self) -> &[u8] {
        self.inner.key()
    }

    fn value(&self) -> &[u8] {
        self.inner.value()
    }

    fn status(&self) -> Result<()> {
        self.inner.status()
    }
}

impl Drop for TracedIter<'_> {
    fn drop(&mut self) {
        let (a, b) = self.seen.value();
        self.trace.event("engine", &[a, b], || "iterator ends".into());
    }
}

fn hash_op(digest: &mut Digest, op: &WriteOp) {
    match op {
        WriteOp::Put { cf, key, value } => {
            digest.word(*cf as u64);
            digest.bytes(key);
            digest.bytes(value);
        }
        WriteOp::Delete { cf, key } => {
            digest.word(16 + *cf as u64);
            digest.bytes(key);
        }
        WriteOp::DeleteRange { cf, start, end } => {
            digest.word(32 + *cf as u64);
            digest.bytes(start);
            digest.bytes(end);
        }
    }
}

fn format_op(op: &WriteOp) -> String {
    match op {
        WriteOp::Put { cf, key, value } => format!("put {} {} ({} bytes)", cf.name(), Hex(key), value.len()),
        WriteOp::Delete { cf, key } => format!("delete {} {}", cf.name(), Hex(key)),
        WriteOp::DeleteRange { cf, start, end } => {
            format!("delete range {} {}..{}", cf.name(), Hex(start), Hex(end))
        }
    }
}

struct Hex<'a>(&'a [u8]);

impl std::fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
