//! The RocksDB storage engine.
//!
//! RocksDB's write-ahead log is disabled, because the Raft log replays whatever a crash loses.
//! Flushes are atomic across all column families. The store triggers them, and keeps memtables far
//! below the size at which RocksDB would flush automatically. If RocksDB does start a flush, for
//! example before a manual compaction, that flush is atomic too and includes the applied index.

#[cfg(batched_iterator)]
mod batched_iter;
mod public_iter;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::path::{Path, PathBuf};
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_kv::damage::DamageFlag;
use cairn_kv::engine::{
    BEYOND_ALL_KEYS, CacheBudget, Cf, ColumnCache, Engine, EngineIter, EngineSnapshot, EngineStats,
    EntrySource, PrefixFilters, RowCache, SstWriter, ValueSink, WriteBatch, WriteOp,
};
use cairn_kv::thresholds::{self, FilterThresholds, SharedThresholds, Thresholds};
use cairn_kv::version::{HEADER_LEN, escape};
use cairn_kv::{Error, Result, gc, local_keys};
use parking_lot::Mutex;
use rocksdb::compaction_filter::{CompactionFilter, Decision};
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use rocksdb::{
    AsRawPtr, BlockBasedOptions, BlockBasedTablePinningTier, BottommostLevelCompaction, Cache, ColumnFamily,
    ColumnFamilyDescriptor, CompactOptions, DB, DBCompressionType, DataBlockIndexType, FlushOptions,
    IngestExternalFileOptions, LogLevel, Options, ReadOptions, ReadTier, SstFileWriter, WriteOptions,
};

#[cfg(batched_iterator)]
use crate::batched_iter::BatchedIter;
use crate::public_iter::PublicIter;

/// Disk space that is set aside for writes that must not fail.
pub trait SpaceReserve: std::fmt::Debug + Send + Sync {
    /// Returns the space to the file system if that is almost full. May block.
    ///
    /// Returns the free bytes if they are still too few for a typical compaction, otherwise `None`.
    fn make_room(&self) -> Option<u64>;
}

/// Options for opening a [`RocksEngine`].
#[derive(Clone, Debug)]
pub struct RocksOptions {
    /// Capacity of the block cache, which all column families share, and of the row and column
    /// caches. Those take up to 5/8 and 3/8. Memory is allocated on demand.
    pub cache_bytes: usize,
    /// Background threads for flushes and compactions.
    pub background_jobs: i32,
    /// The iterator implementation. Defaults to the fastest one in this build.
    pub iterator: IteratorKind,
    /// Set by the engine when it finds a corrupt file. If it is set at open, compactions are off:
    /// RocksDB refuses all writes once a compaction has read a corrupt block.
    pub damage: DamageFlag,
    /// Consulted before the engine writes files. After a failure would be too late: once a
    /// compaction has run out of space, the next atomic flush fails, and then all writes do.
    pub reserve: Option<Arc<dyn SpaceReserve>>,
}

impl Default for RocksOptions {
    fn default() -> RocksOptions {
        RocksOptions {
            cache_bytes: 256 << 20,
            background_jobs: 2,
            iterator: IteratorKind::AVAILABLE[0],
            damage: DamageFlag::default(),
            reserve: None,
        }
    }
}

/// An implementation of [`EngineIter`] for RocksDB. All of them return the same entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IteratorKind {
    /// Cairn's C++ iterator, which reads memtables and SST files through RocksDB's private headers.
    /// `build.rs` decides whether it is available.
    #[cfg(batched_iterator)]
    Batched,
    /// RocksDB's public iterator. It takes about twice as long per entry, reads blob values even in
    /// [`EngineIter::next_key`], and does not count [`Engine::overwritten_entries_skipped`].
    Public,
}

impl IteratorKind {
    /// The implementations in this build, fastest first.
    pub const AVAILABLE: &[IteratorKind] = &[
        #[cfg(batched_iterator)]
        IteratorKind::Batched,
        IteratorKind::Public,
    ];
}

type BoxedIter<'a> = Box<dyn EngineIter + Send + 'a>;

/// What an iterator is opened for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IteratorPurpose {
    Read,
    /// A read that uses the block cache but adds nothing to it.
    ReadWithoutCaching,
    /// A snapshot is read once, so it neither fills the block cache nor counts skipped entries.
    Snapshot,
}

/// Memtable size that triggers an automatic flush. The store normally flushes first, but not while
/// a replica that catches up applies one long run of entries.
const WRITE_BUFFER_BYTES: usize = 128 << 20;
/// Maximum number of memtables, including the active one.
const WRITE_BUFFERS: i32 = 8;

/// Values in `lock` of at least this size, such as intent blocks, are flushed to blob files.
/// Key-only iteration ([`EngineIter::next_key`]) and compactions then do not read them.
const MIN_BLOB_BYTES: u64 = 4 << 10;

/// A storage engine on RocksDB.
pub struct RocksEngine {
    /// Column family handles into `db`, indexed by [`Cf`]; see [`RocksEngine::handle`].
    handles: [NonNull<ColumnFamily>; 4],
    db: Box<DB>,
    path: PathBuf,
    cache: Cache,
    rows: RowCache,
    columns: ColumnCache,
    filters: PrefixFilters,
    /// See [`RocksOptions::cache_bytes`].
    cache_bytes: usize,
    /// See [`Engine::cache_budget`].
    budget: CacheBudget,
    /// The part of `cache_bytes` that the block cache leaves to the other caches and `budget`.
    lent_bytes: AtomicUsize,
    /// The size of the filters and block indexes in the block cache, as of the last flush.
    pinned_bytes: AtomicUsize,
    thresholds: Arc<SharedThresholds>,
    read: ReadOptions,
    read_without_caching: ReadOptions,
    read_flushed: ReadOptions,
    write: WriteOptions,
    read_only: bool,
    iterator: IteratorKind,
    damage: DamageFlag,
    reserve: Option<Arc<dyn SpaceReserve>>,
    /// Whether automatic compactions are off. Locked while that option changes.
    compactions_suspended: Mutex<bool>,
    /// The options of new SST files, by column family and `has_rows` ([`family_options`]). Creating
    /// them takes about a millisecond.
    sst_options: [[OnceLock<Arc<Options>>; 2]; 4],
    /// Counter for naming unfinished SST files.
    next_sst_number: AtomicU64,
    /// See [`Engine::overwritten_entries_skipped`].
    overwritten_skipped: AtomicU64,
    /// Number of calls of [`RocksEngine::should_cache_blocks`] with a full cache.
    bulk_reads: AtomicU64,
    loaded: Mutex<IngestedFiles>,
    /// SST files of prepared bulk loads, by name.
    prepared: Mutex<BTreeMap<Vec<u8>, BulkLoadSst>>,
    small_ssts: SmallSstBatches,
}

/// The contents of small SST files staged by this process, as write batches keyed by file name.
///
/// Ingesting a file takes several fsyncs, plus a flush if it overlaps a memtable. On a busy disk
/// this can stall the store's Raft log for 500 ms. Writing the equivalent batch needs neither.
type SmallSstBatches = Arc<Mutex<BTreeMap<String, WriteBatch>>>;

/// Maximum size of an SST file that is also kept as a write batch, counting [`OP_OVERHEAD_BYTES`]
/// for each entry.
const MAX_SMALL_SST_BYTES: usize = 2 << 20;

/// A synced SST file for a bulk load. It is deleted if dropped without being ingested.
struct BulkLoadSst {
    cf: Cf,
    stage: RocksSstWriter,
    first: Vec<u8>,
    last: Vec<u8>,
}

/// Upper bound on the per-operation overhead in a RocksDB write batch.
const OP_OVERHEAD_BYTES: usize = 16;

/// The small SST files that bulk loads have added.
#[derive(Default)]
struct IngestedFiles {
    /// The number of files since the last search for `fragmented` spans.
    count: usize,
    /// See [`Engine::take_fragmented_span`].
    fragmented: Vec<(Cf, Vec<u8>, Vec<u8>)>,
}

/// Number of bulk-loaded files at which they are compacted. Each file uses a file descriptor and
/// about 20 KiB of memory. The limit is high because compaction costs as much as the load, and
/// loaded data is often replaced soon, for example by adding a primary key or rebuilding an index.
const MAX_INGESTED_FILES: usize = 1024;

/// Fewer adjacent small files are left until more have joined them.
const MIN_FRAGMENTED_FILES: usize = 16;

/// Files below this size probably came from a bulk load, because compactions write larger ones.
const INGESTED_FILE_SIZE_HINT: usize = 8 << 20;

/// Minimum size of a bulk load. Ingestion syncs the file and the manifest, which takes a few
/// hundred microseconds each, and many times longer on a busy file system.
const MIN_BULK_LOAD_ENTRIES: usize = 4096;
const MIN_BULK_LOAD_BYTES: usize = 512 << 10;

// SAFETY: the handles are effectively shared references to thread-safe RocksDB objects
// (`ColumnFamily` and `DB` are `Sync`), and the options are only read.
unsafe impl Send for RocksEngine {}
// SAFETY: as above.
unsafe impl Sync for RocksEngine {}

impl RocksEngine {
    /// Opens or creates the engine in the directory `path`.
    pub fn open(path: &Path, options: &RocksOptions) -> Result<RocksEngine> {
        check_families(path)?;
        match RocksEngine::open_db(path, options, false) {
            Ok(engine) => {
                engine.remove_unfinished()?;
                engine.count_ingested_files()?;
                engine.start()
            }
            Err(error) => Err(match RocksEngine::open_db(path, options, true) {
                Ok(engine) => engine.identify_corrupt_file(error),
                Err(_) => error,
            }),
        }
    }

    /// Opens the engine without modifying its directory. Fails if another process has it open.
    pub fn open_read_only(path: &Path, options: &RocksOptions) -> Result<RocksEngine> {
        if !path.join("CURRENT").is_file() {
            return Err(Error::Io(format!("{} holds no store", path.display())));
        }
        check_unlocked(path)?;
        check_families(path)?;
        RocksEngine::open_db(path, options, true)?.start()
    }

    /// Removes temporary files that a previous process left in the staging directory.
    fn remove_unfinished(&self) -> Result<()> {
        let dir = self.path.join(STAGING_DIR);
        let Ok(entries) = std::fs::read_dir(&dir) else { return Ok(()) };
        for entry in entries {
            let path = entry.map_err(|error| staging_error(&dir, &error))?.path();
            if !path.to_string_lossy().ends_with(FINISHED_SUFFIX) {
                std::fs::remove_file(&path).map_err(|error| staging_error(&path, &error))?;
            }
        }
        Ok(())
    }

    /// Counts the uncompacted bulk-load files of previous processes, since they also use file
    /// descriptors.
    fn count_ingested_files(&self) -> Result<()> {
        let files = self.db.live_files().map_err(|error| write_error("list tables", error))?;
        self.add_ingested_files(files.iter().filter(|file| file.size < INGESTED_FILE_SIZE_HINT).count())
    }

    /// Counts new small files, and from time to time looks for the spans that have many.
    ///
    /// A span ends at each large file. One that covered all small files would include the old data
    /// between two growing indexes, and the cost of a load would be quadratic in its size.
    fn add_ingested_files(&self, count: usize) -> Result<()> {
        let mut loaded = self.loaded.lock();
        loaded.count += count;
        if loaded.count < MAX_INGESTED_FILES {
            return Ok(());
        }
        *loaded = IngestedFiles::default();
        let mut files = self.db.live_files().map_err(|error| write_error("list tables", error))?;
        files.sort_unstable_by(|a, b| a.start_key.cmp(&b.start_key));
        for cf in [Cf::Data, Cf::History] {
            let own: Vec<_> = files.iter().filter(|file| file.column_family_name == cf.name()).collect();
            for run in own.split(|file| file.size >= INGESTED_FILE_SIZE_HINT) {
                if run.len() >= MIN_FRAGMENTED_FILES
                    && let (Some(first), Some(last)) = (&run[0].start_key, &run[run.len() - 1].start_key)
                {
                    loaded.fragmented.push((cf, first.clone(), [&last[..], &[0]].concat()));
                }
            }
        }
        Ok(())
    }

    /// Checks the store format and loads the stored thresholds.
    fn start(self) -> Result<RocksEngine> {
        match self.check_format().and_then(|()| thresholds::read_highest(&self)) {
            Ok(stored) => self.thresholds.raise(stored),
            Err(error) => return Err(self.identify_corrupt_file(error)),
        }
        Ok(self)
    }

    /// Adds the name of the corrupt SST file to an error, because RocksDB does not always include
    /// it.
    fn identify_corrupt_file(&self, error: Error) -> Error {
        match &error {
            Error::Corruption(text) if !text.contains(".sst") => {
                self.verify_checksums().err().unwrap_or(error)
            }
            _ => error,
        }
    }

    fn open_db(path: &Path, options: &RocksOptions, read_only: bool) -> Result<RocksEngine> {
        let cache = Cache::new_hyper_clock_cache(options.cache_bytes, 0);
        let thresholds = Arc::new(SharedThresholds::default());
        let is_short_of_space = options.reserve.as_ref().is_some_and(|reserve| reserve.make_room().is_some());
        let suspended = is_short_of_space || options.damage.is_set();
        let families = Cf::ALL.map(|cf| {
            let mut family = family_options(cf, true, &cache, &thresholds);
            family.set_disable_auto_compactions(suspended);
            ColumnFamilyDescriptor::new(cf.name(), family)
        });
        let db_options = db_options(options, read_only);
        let db = if read_only {
            DB::open_cf_descriptors_read_only(&db_options, path, families, false)
        } else {
            DB::open_cf_descriptors(&db_options, path, families)
        };
        let db = Box::new(db.map_err(|error| open_error(path, error))?);
        let mut handles = [NonNull::dangling(); 4];
        for cf in Cf::ALL {
            let handle = db.cf_handle(cf.name()).expect("every family was opened with the database");
            handles[cf as usize] = NonNull::from(handle);
        }
        let mut read = ReadOptions::default();
        read.set_verify_checksums(true);
        let mut read_without_caching = ReadOptions::default();
        read_without_caching.set_verify_checksums(true);
        read_without_caching.fill_cache(false);
        let mut read_flushed = ReadOptions::default();
        read_flushed.set_verify_checksums(true);
        read_flushed.set_read_tier(ReadTier::Persisted);
        let mut write = WriteOptions::default();
        write.disable_wal(true);
        Ok(RocksEngine {
            pinned_bytes: AtomicUsize::new(cache.get_pinned_usage()),
            handles,
            db,
            path: path.to_path_buf(),
            cache,
            rows: RowCache::new(row_cache_capacity(options.cache_bytes, 0)),
            columns: ColumnCache::new(options.cache_bytes / 8 * 3),
            filters: PrefixFilters::new(options.cache_bytes / 16),
            cache_bytes: options.cache_bytes,
            budget: CacheBudget::new(options.cache_bytes / 4),
            lent_bytes: AtomicUsize::new(0),
            thresholds,
            read,
            read_without_caching,
            read_flushed,
            write,
            read_only,
            iterator: options.iterator,
            damage: options.damage.clone(),
            reserve: options.reserve.clone(),
            compactions_suspended: Mutex::new(suspended),
            sst_options: Default::default(),
            next_sst_number: AtomicU64::new(0),
            overwritten_skipped: AtomicU64::new(0),
            bulk_reads: AtomicU64::new(0),
            loaded: Mutex::default(),
            prepared: Mutex::default(),
            small_ssts: SmallSstBatches::default(),
        })
    }

    /// Checks the store format. For a new or older store, durably writes this binary's format
    /// before any other write.
    fn check_format(&self) -> Result<()> {
        let mut value = Vec::new();
        if self.get(Cf::Local, local_keys::STORE_FORMAT_KEY, &mut value)? {
            local_keys::check_store_format(&value)?;
        } else {
            self.check_empty()?;
        }
        if self.read_only || value == local_keys::store_format_value() {
            return Ok(());
        }
        let mut batch = WriteBatch::default();
        batch.put(Cf::Local, local_keys::STORE_FORMAT_KEY, local_keys::store_format_value());
        self.write(&batch)?;
        self.flush()
    }

    /// Checks that a store without a format entry is empty.
    fn check_empty(&self) -> Result<()> {
        for cf in Cf::ALL {
            let mut iter = self.iter(cf, &[], &[])?;
            iter.seek_to_first();
            iter.status()?;
            if iter.valid() {
                return Err(Error::Corruption(format!(
                    "{}: family {} has entries but the store has no format entry",
                    self.path.display(),
                    cf.name()
                )));
            }
        }
        Ok(())
    }

    #[inline]
    fn handle(&self, cf: Cf) -> &ColumnFamily {
        // SAFETY: the handles point into the column family map of `db`, which only `create_cf` and
        // `drop_cf` modify. Both need `&mut DB`, and `db` is private, boxed and never borrowed
        // mutably. It lives as long as `self`, and so does the returned reference.
        unsafe { self.handles[cf as usize].as_ref() }
    }

    /// Verifies the checksum of every block in every SST file. The error names the column family,
    /// the file and the affected keys.
    pub fn verify_checksums(&self) -> Result<()> {
        for cf in Cf::ALL {
            self.verify_entries(cf)?;
        }
        // Also verify the filter and property blocks, which iteration does not read.
        self.verify_files()
    }

    /// Stops the automatic compactions of a damaged store; see [`RocksOptions::damage`].
    pub fn suspend_compactions(&self) -> Result<()> {
        self.set_compactions_suspended(true)
    }

    /// Turns automatic compactions off or on. In a damaged store they stay off.
    fn set_compactions_suspended(&self, suspend: bool) -> Result<()> {
        let mut suspended = self.compactions_suspended.lock();
        if *suspended == suspend || (!suspend && self.damage.is_set()) {
            return Ok(());
        }
        let option = [("disable_auto_compactions", if suspend { "true" } else { "false" })];
        for cf in Cf::ALL {
            self.db
                .set_options_cf(self.handle(cf), &option)
                .map_err(|error| write_error("set options", error))?;
        }
        *suspended = suspend;
        Ok(())
    }

    /// Reads every SST file, bypassing the block cache, and verifies its checksums. May block for a
    /// long time.
    pub fn verify_files(&self) -> Result<()> {
        let mut error = std::ptr::null_mut();
        // SAFETY: the database is open while `self` is borrowed, and `error` is a valid
        // out-pointer. We own the message and must free it.
        let message = unsafe {
            librocksdb_sys::rocksdb_verify_checksum(self.db.as_raw_ptr(), &mut error);
            if error.is_null() {
                return Ok(());
            }
            let message = CStr::from_ptr(error).to_string_lossy().into_owned();
            librocksdb_sys::rocksdb_free(error.cast());
            message
        };
        if !message.starts_with("Corruption") {
            return Err(Error::Io(message));
        }
        self.damage.set(&message);
        for cf in Cf::ALL {
            if let Some(location) = self.locate_corruption(cf, &message)? {
                return Err(Error::Corruption(format!("family {}, {location}: {message}", cf.name())));
            }
        }
        Err(Error::Corruption(message))
    }

    /// Describes the SST files that an error message refers to, with their key ranges. If the
    /// message names no file, describes those whose key range cannot be iterated.
    fn locate_corruption(&self, cf: Cf, message: &str) -> Result<Option<String>> {
        let files = self.db.live_files().map_err(|error| write_error("list tables", error))?;
        let (mut named, mut failing) = (Vec::new(), Vec::new());
        for file in files.iter().filter(|file| file.column_family_name == cf.name()) {
            let (Some(start), Some(end)) = (&file.start_key, &file.end_key) else { continue };
            let keys = format!("{} with keys {} to {}", file.name, escape(start), escape(end));
            if message.contains(&file.name) {
                named.push(keys);
                continue;
            }
            let mut read = ReadOptions::default();
            read.set_verify_checksums(true);
            read.fill_cache(false);
            read.set_iterate_upper_bound([&end[..], &[0]].concat());
            let mut iter = self.db.raw_iterator_cf_opt(self.handle(cf), read);
            iter.seek(start);
            while iter.valid() {
                iter.next();
            }
            if iter.status().is_err() {
                failing.push(keys);
            }
        }
        let found = if named.is_empty() { failing } else { named };
        Ok((!found.is_empty()).then(|| format!("table {}", found.join(" or "))))
    }

    /// Reads all entries of a column family. The error names the last readable key before the
    /// corruption.
    fn verify_entries(&self, cf: Cf) -> Result<()> {
        let mut read = ReadOptions::default();
        read.set_verify_checksums(true);
        read.fill_cache(false);
        read.set_readahead_size(2 << 20);
        let mut iter = self.db.raw_iterator_cf_opt(self.handle(cf), read);
        let mut last = Vec::new();
        iter.seek_to_first();
        while let Some(key) = iter.key() {
            last.clear();
            last.extend_from_slice(key);
            iter.next();
        }
        match iter.status() {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == rocksdb::ErrorKind::Corruption => {
                let location = self.locate_corruption(cf, error.as_ref())?.unwrap_or_default();
                let (cf, last) = (cf.name(), escape(&last));
                Err(Error::Corruption(format!("family {cf}, after key {last}, {location}: {error}")))
            }
            Err(error) => Err(read_error(cf, None, error.as_ref())),
        }
    }

    /// Fails in read-only mode. Not every RocksDB function checks this itself.
    fn check_writable(&self) -> Result<()> {
        if self.read_only {
            return Err(Error::Io(format!("{} is open for reading only", self.path.display())));
        }
        Ok(())
    }

    /// Must precede an operation that writes files. Fails in read-only mode. While space is short,
    /// keeps the new files from triggering compactions, and returns the free bytes.
    fn prepare_file_write(&self) -> Result<Option<u64>> {
        self.check_writable()?;
        let Some(reserve) = &self.reserve else { return Ok(None) };
        let available = reserve.make_room();
        self.set_compactions_suspended(available.is_some())?;
        Ok(available)
    }

    /// Fails with [`Error::DiskFull`] if compacting a span might use more than half of `available`
    /// bytes. A level-0 file can overlap all others, so the whole column family may be rewritten,
    /// except for the span itself if that has no keys.
    fn check_compaction_fits(&self, cf: Cf, start: &[u8], end: &[u8], available: u64) -> Result<()> {
        let mut keys = self.iter(cf, start, end)?;
        keys.seek_to_first();
        keys.status()?;
        let dropped = if keys.valid() { 0 } else { self.approximate_size(cf, start, end)? };
        if self.int_property(cf, "rocksdb.live-sst-files-size").saturating_sub(dropped) > available / 2 {
            return Err(Error::DiskFull("too little free disk space for a compaction".into()));
        }
        Ok(())
    }

    /// Returns the SSTs that overlap `[start, end]`, by first key. An empty `end` is unbounded.
    fn files_in(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<Vec<FileOverlap>> {
        let files = self.db.live_files().map_err(|error| read_error(cf, None, error.as_ref()))?;
        let mut overlaps = Vec::new();
        for file in files.into_iter().filter(|file| file.column_family_name == cf.name()) {
            let first = file.start_key.unwrap_or_default().max(start.to_vec());
            let last = file.end_key.unwrap_or_default();
            let last = if end.is_empty() { last } else { last.min(end.to_vec()) };
            if first <= last {
                overlaps.push(FileOverlap { first, last, name: file.name });
            }
        }
        overlaps.sort_unstable_by(|a, b| a.first.cmp(&b.first));
        Ok(overlaps)
    }

    fn new_sst_writer(&self, cf: Cf, has_rows: bool) -> Result<RocksSstWriter> {
        self.prepare_file_write()?;
        let dir = self.path.join(STAGING_DIR);
        std::fs::create_dir_all(&dir).map_err(|error| staging_error(&dir, &error))?;
        let number = self.next_sst_number.fetch_add(1, Ordering::Relaxed);
        let unfinished = dir.join(format!("{number}{UNFINISHED_SUFFIX}"));
        let create = || Arc::new(family_options(cf, has_rows, &self.cache, &self.thresholds));
        let options = Arc::clone(self.sst_options[cf as usize][usize::from(has_rows)].get_or_init(create));
        // SAFETY: the writer borrows the options, to which the same struct has a reference that is
        // dropped after it.
        let writer = SstFileWriter::create(unsafe { &*std::ptr::from_ref(&*options) });
        writer.open(&unfinished).map_err(|error| write_error("stage", error))?;
        Ok(RocksSstWriter { writer, _options: options, unfinished, finished: false })
    }

    /// Writes the SST file for a bulk load. Returns `None` if there are no entries.
    fn write_bulk_load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<Option<BulkLoadSst>> {
        let (mut stage, mut first, mut last) = (None, Vec::new(), Vec::new());
        entries(&mut |key, value| {
            let stage = match &mut stage {
                Some(stage) => stage,
                None => {
                    first.extend_from_slice(key);
                    // The rows of a table precede the entries of its indexes.
                    stage.insert(self.new_sst_writer(cf, value.len() > HEADER_LEN)?)
                }
            };
            last.clear();
            last.extend_from_slice(key);
            stage.put(key, value)
        })?;
        let Some(mut stage) = stage else { return Ok(None) };
        // `finish` syncs the file.
        stage.writer.finish().map_err(|error| write_error("load", error))?;
        #[cfg(target_os = "linux")]
        prefetch_file(&stage.unfinished, stage.writer.file_size());
        Ok(Some(BulkLoadSst { cf, stage, first, last }))
    }

    fn ingest_bulk_load(&self, table: BulkLoadSst) -> Result<()> {
        let ingest = || self.ingest_file(&table);
        if table.cf == Cf::Data { self.rows.ingest(&table.first, &table.last, ingest) } else { ingest() }
    }

    /// Ingests a file without notifying the row cache.
    fn ingest_file(&self, BulkLoadSst { cf, stage, first, last }: &BulkLoadSst) -> Result<()> {
        self.prepare_file_write()?;
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let _write =
            (self.columns.begin_ingestion(*cf, first, last), self.filters.begin_ingestion(*cf, first, last));
        self.db
            .ingest_external_file_cf_opts(self.handle(*cf), &options, vec![&stage.unfinished])
            .map_err(|error| self.damage.observe(write_error("load", error)))?;
        self.add_ingested_files(1)
    }

    /// Returns the size of the block cache's contents in bytes.
    pub fn cache_usage(&self) -> usize {
        self.cache.get_usage()
    }

    /// Returns the current limit of the block cache in bytes.
    pub fn block_cache_capacity(&self) -> usize {
        self.cache_bytes - self.lent_bytes.load(Ordering::Relaxed)
    }

    /// Returns the size of the row cache's contents in bytes.
    pub fn row_cache_usage(&self) -> usize {
        self.rows.bytes()
    }

    /// Resizes the row cache, and then the block cache, to what the other caches leave. It does so
    /// in steps of 1/64 of their total capacity.
    fn share_cache(&self) {
        let others = self.columns.bytes() + self.filters.bytes() + self.budget.used();
        let rows = row_cache_capacity(self.cache_bytes, others + self.pinned_bytes.load(Ordering::Relaxed));
        if rows.abs_diff(self.rows.capacity()) > self.cache_bytes / 64 {
            self.rows.set_capacity(rows);
        }
        let used = (self.rows.bytes() + self.rows.spare_bytes() + others).min(self.cache_bytes);
        if used.abs_diff(self.lent_bytes.load(Ordering::Relaxed)) > self.cache_bytes / 64 {
            self.lent_bytes.store(used, Ordering::Relaxed);
            self.cache.clone().set_capacity(self.cache_bytes - used);
        }
    }

    fn int_property(&self, cf: Cf, name: &str) -> u64 {
        self.db.property_int_value_cf(self.handle(cf), name).ok().flatten().unwrap_or(0)
    }

    fn open_iter<'a>(
        &'a self,
        cf: Cf,
        lower: &[u8],
        upper: &[u8],
        purpose: IteratorPurpose,
    ) -> BoxedIter<'a> {
        let (family, fills_cache) = ((cf, self.handle(cf)), purpose == IteratorPurpose::Read);
        match self.iterator {
            #[cfg(batched_iterator)]
            IteratorKind::Batched => {
                let skip_counter =
                    (purpose != IteratorPurpose::Snapshot).then_some(&self.overwritten_skipped);
                Box::new(BatchedIter::open(
                    &self.db,
                    family,
                    lower,
                    upper,
                    fills_cache,
                    skip_counter,
                    &self.damage,
                ))
            }
            IteratorKind::Public => {
                Box::new(PublicIter::open(&self.db, family, lower, upper, fills_cache, &self.damage))
            }
        }
    }

    /// Returns whether a read of many blocks should add them to the block cache.
    ///
    /// If repeated scans read slightly more than the cache holds, each new block evicts one that is
    /// needed soon, and nearly all reads miss. Caching one in several missed blocks keeps most of
    /// the others, and still replaces those that nobody reads (bimodal insertion; Qureshi et al.,
    /// "Adaptive Insertion Policies for High Performance Caching", ISCA 2007).
    fn should_cache_blocks(&self, one_in: u64) -> bool {
        self.share_cache();
        let capacity = self.block_cache_capacity();
        // Fibonacci hashing has no short period, so repeated scans choose different parts.
        self.cache.get_usage() < capacity - capacity / 16
            || self.bulk_reads.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                < u64::MAX / one_in
    }

    /// Reads keys of `data` that the row cache lacks. It keeps them afterwards, so their blocks are
    /// worth less than those of the index that led to them.
    fn multi_get(&self, keys: &[Bytes], found: &mut ValueSink<'_>) -> Result<()> {
        let options = if self.should_cache_blocks(16) { &self.read } else { &self.read_without_caching };
        let values = self.db.batched_multi_get_cf_opt(self.handle(Cf::Data), keys, false, options);
        for (position, (key, value)) in keys.iter().zip(values).enumerate() {
            let value = value.map_err(|error| read_error(Cf::Data, Some(key), error.as_ref()));
            if let Some(value) = value.map_err(|error| self.damage.observe(error))? {
                found(position, &value);
            }
        }
        Ok(())
    }

    fn get_with(&self, cf: Cf, key: &[u8], options: &ReadOptions, out: &mut Vec<u8>) -> Result<bool> {
        match self.db.get_pinned_cf_opt(self.handle(cf), key, options) {
            Ok(Some(value)) => {
                out.clear();
                out.extend_from_slice(&value);
                Ok(true)
            }
            Ok(None) => Ok(false),
            Err(error) => Err(self.damage.observe(read_error(cf, Some(key), error.as_ref()))),
        }
    }
}

impl Engine for RocksEngine {
    fn get(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        if cf != Cf::Data {
            return self.get_with(cf, key, &self.read, out);
        }
        self.rows.get(key, out, |out| {
            self.share_cache();
            self.get_with(cf, key, &self.read, out)
        })
    }

    fn get_many(&self, keys: &[Bytes], found: &mut ValueSink<'_>) -> Result<()> {
        self.rows.get_many(keys, found, |keys, found| self.multi_get(keys, found))
    }

    fn warm(&self, keys: &[Bytes]) -> Result<usize> {
        self.rows.warm(keys, |keys, found| self.multi_get(keys, found))
    }

    fn is_cached(&self, key: &[u8]) -> bool {
        self.rows.contains(key)
    }

    fn get_flushed(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        self.get_with(cf, key, &self.read_flushed, out)
    }

    fn iter<'a>(&'a self, cf: Cf, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        Ok(self.open_iter(cf, lower, upper, IteratorPurpose::Read))
    }

    /// Uses PostgreSQL's limit for ring buffers, a quarter of the cache, but on compressed sizes.
    fn is_bulk_span(&self, start: &[u8], end: &[u8]) -> Result<bool> {
        Ok(self.approximate_size(Cf::Data, start, end)? > self.cache_bytes as u64 / 4)
    }

    fn bulk_iter<'a>(&'a self, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        let purpose = if self.should_cache_blocks(4) {
            IteratorPurpose::Read
        } else {
            IteratorPurpose::ReadWithoutCaching
        };
        Ok(self.open_iter(Cf::Data, lower, upper, purpose))
    }

    fn write(&self, batch: &WriteBatch) -> Result<()> {
        self.check_writable()?;
        if batch.is_empty() {
            return Ok(());
        }
        // Preallocate, because growing a large batch gradually faults in most of its pages several
        // times.
        let mut out =
            rocksdb::WriteBatch::with_capacity_bytes(batch.bytes() + batch.ops.len() * OP_OVERHEAD_BYTES);
        for op in &batch.ops {
            match op {
                WriteOp::Put { cf, key, value } => out.put_cf(self.handle(*cf), key, value),
                WriteOp::Delete { cf, key } => out.delete_cf(self.handle(*cf), key),
                WriteOp::DeleteRange { cf, start, end } => {
                    if start < end {
                        out.delete_range_cf(self.handle(*cf), &start[..], &end[..]);
                    }
                }
            }
        }
        self.share_cache();
        let _write = (self.columns.begin_write(batch), self.filters.begin_write(batch));
        self.rows.write(batch, || {
            let written = self.db.write_opt(out, &self.write);
            written.map_err(|error| self.damage.observe(write_error("write", error)))
        })
    }

    fn flush(&self) -> Result<()> {
        self.prepare_file_write()?;
        let mut options = FlushOptions::default();
        options.set_wait(true);
        let handles = Cf::ALL.map(|cf| self.handle(cf));
        self.db
            .flush_cfs_opt(&handles, &options)
            .map_err(|error| self.damage.observe(write_error("flush", error)))?;
        self.overwritten_skipped.store(0, Ordering::Relaxed);
        // This visits every entry of the cache, so reads cannot afford it.
        self.pinned_bytes.store(self.cache.get_pinned_usage(), Ordering::Relaxed);
        Ok(())
    }

    fn compact(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()> {
        if let Some(available) = self.prepare_file_write()? {
            self.check_compaction_fits(cf, start, end, available)?;
        }
        if let Some(reason) = self.damage.reason() {
            return Err(Error::Corruption(format!("cannot compact a damaged store: {reason}")));
        }
        let compact = |start: &[u8], end: &[u8], last_level| {
            let mut options = CompactOptions::default();
            options.set_exclusive_manual_compaction(false);
            options.set_bottommost_level_compaction(last_level);
            let bound = |key: &[u8]| (!key.is_empty()).then(|| key.to_vec());
            self.db.compact_range_cf_opt(self.handle(cf), bound(start), bound(end), &options);
        };
        let old: BTreeSet<String> =
            self.files_in(cf, start, end)?.into_iter().map(|file| file.name).collect();
        // Include the last level, where the garbage is, but do not rewrite files that this
        // compaction has just produced.
        compact(start, end, BottommostLevelCompaction::ForceOptimized);
        // In that mode RocksDB stops after the first run of old files in the last level.
        for run in self.files_in(cf, start, end)?.split(|file| !old.contains(&file.name)) {
            if let Some(last) = run.iter().map(|file| &file.last).max() {
                compact(&run[0].first, last, BottommostLevelCompaction::Force);
            }
        }
        // The C API drops the compaction's status. RocksDB repeats an error at the next write.
        let probe = self.db.write_opt(rocksdb::WriteBatch::default(), &self.write);
        probe.map_err(|error| self.damage.observe(write_error("compaction", error)))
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
        let iters = Cf::ALL.map(|cf| {
            let iter = self.open_iter(cf, &[], &[], IteratorPurpose::Snapshot);
            // SAFETY: the iterator borrows the database, which is boxed in the engine. The snapshot
            // holds an `Arc` of the engine and drops it after the iterators.
            (cf, unsafe { std::mem::transmute::<BoxedIter<'_>, BoxedIter<'static>>(iter) })
        });
        Ok(Box::new(RocksSnapshot { iters, _engine: self }))
    }

    fn create_sst(&self, cf: Cf) -> Result<Box<dyn SstWriter>> {
        let (table, small_ssts) = (self.new_sst_writer(cf, true)?, Arc::clone(&self.small_ssts));
        Ok(Box::new(BatchingSstWriter { table, cf, batch: WriteBatch::default(), bytes: 0, small_ssts }))
    }

    fn staged_ssts(&self) -> Result<Vec<String>> {
        let dir = self.path.join(STAGING_DIR);
        let entries = match std::fs::read_dir(&dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(staging_error(&dir, &error)),
        };
        let mut names = Vec::new();
        for entry in entries {
            let entry = entry.map_err(|error| staging_error(&dir, &error))?;
            let name = entry.file_name().to_string_lossy().into_owned();
            names.extend(name.strip_suffix(FINISHED_SUFFIX).map(str::to_owned));
        }
        names.sort_unstable();
        Ok(names)
    }

    fn ingest(&self, cf: Cf, names: &[String]) -> Result<()> {
        self.prepare_file_write()?;
        let copy = |name: &String| self.small_ssts.lock().get(name).map(|copy| copy.ops.clone());
        if let Some(batches) = names.iter().map(copy).collect::<Option<Vec<_>>>() {
            return self.write(&WriteBatch { ops: batches.concat() });
        }
        if cf == Cf::Local {
            // The `local` entries assert that the other column families' data exists, so make that
            // data durable first.
            self.flush()?;
        }
        let dir = self.path.join(STAGING_DIR);
        let mut links = Vec::with_capacity(names.len());
        for name in names {
            // RocksDB consumes the file it ingests. Pass it a hard link so that the file stays
            // staged.
            let link = dir.join(format!("{name}{LINK_SUFFIX}"));
            match std::fs::remove_file(&link) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(staging_error(&link, &error));
                }
                _ => {}
            }
            let table = dir.join(format!("{name}{FINISHED_SUFFIX}"));
            std::fs::hard_link(&table, &link).map_err(|error| staging_error(&table, &error))?;
            links.push(link);
        }
        let mut options = IngestExternalFileOptions::default();
        options.set_move_files(true);
        let _write = (self.columns.begin_ingestion(cf, &[], &[]), self.filters.begin_ingestion(cf, &[], &[]));
        let ingest = || {
            self.db
                .ingest_external_file_cf_opts(self.handle(cf), &options, links)
                .map_err(|error| self.damage.observe(write_error("ingest", error)))
        };
        if cf == Cf::Data { self.rows.ingest(&[], &[], ingest) } else { ingest() }
    }

    fn load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<()> {
        self.write_bulk_load(cf, entries)?.map_or(Ok(()), |table| self.ingest_bulk_load(table))
    }

    fn load_new_rows(&self, entries: &mut EntrySource<'_>) -> Result<()> {
        let Some(table) = self.write_bulk_load(Cf::Data, entries)? else { return Ok(()) };
        self.rows.ingest_new(entries, |_| self.ingest_file(&table))?;
        self.share_cache();
        Ok(())
    }

    fn prepare_load(&self, name: &[u8], cf: Cf, entries: &mut EntrySource<'_>) -> Result<()> {
        if let Some(table) = self.write_bulk_load(cf, entries)? {
            self.prepared.lock().insert(name.to_vec(), table);
        }
        Ok(())
    }

    fn load_prepared(&self, name: &[u8]) -> Result<bool> {
        let prepared = self.prepared.lock().remove(name);
        prepared.map_or(Ok(false), |table| self.ingest_bulk_load(table).map(|()| true))
    }

    fn discard_prepared(&self, name: &[u8]) {
        let prepared = self.prepared.lock().remove(name);
        drop(prepared);
    }

    fn should_bulk_load(&self, entries: usize, bytes: usize) -> bool {
        entries >= MIN_BULK_LOAD_ENTRIES || bytes >= MIN_BULK_LOAD_BYTES
    }

    fn overwritten_entries_skipped(&self) -> u64 {
        self.overwritten_skipped.load(Ordering::Relaxed)
    }

    fn take_fragmented_span(&self) -> Option<(Cf, Vec<u8>, Vec<u8>)> {
        self.loaded.lock().fragmented.pop()
    }

    fn cache_budget(&self) -> CacheBudget {
        self.budget.clone()
    }

    fn column_cache(&self) -> Option<&ColumnCache> {
        self.share_cache();
        Some(&self.columns)
    }

    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        self.share_cache();
        Some(&self.filters)
    }

    fn discard_sst(&self, name: &str) -> Result<()> {
        self.small_ssts.lock().remove(name);
        let path = self.path.join(STAGING_DIR).join(format!("{name}{FINISHED_SUFFIX}"));
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(staging_error(&path, &error)),
            _ => Ok(()),
        }
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        let end = if end.is_empty() { BEYOND_ALL_KEYS } else { end };
        let range = rocksdb::Range::new(start, end);
        let sizes = self.db.get_approximate_sizes_cf(self.handle(cf), &[range]);
        Ok(sizes.into_iter().sum())
    }

    fn stats(&self) -> EngineStats {
        let sum = |name: &str| Cf::ALL.iter().map(|cf| self.int_property(*cf, name)).sum();
        let unmerged = Cf::ALL.map(|cf| self.int_property(cf, "rocksdb.num-files-at-level0"));
        EngineStats {
            memtable_bytes: sum("rocksdb.cur-size-all-mem-tables"),
            table_bytes: sum("rocksdb.live-sst-files-size") + sum("rocksdb.live-blob-file-size"),
            l0_files: unmerged.into_iter().max().unwrap_or(0),
        }
    }
}

/// Iterators over all column families, with a reference that keeps their engine alive.
struct RocksSnapshot {
    /// In the order of [`Cf::ALL`]. Dropped before the engine.
    iters: [(Cf, BoxedIter<'static>); 4],
    _engine: Arc<RocksEngine>,
}

impl EngineSnapshot for RocksSnapshot {
    fn iter(&mut self, cf: Cf) -> &mut (dyn EngineIter + Send) {
        let found = self.iters.iter_mut().find(|(of, _)| *of == cf);
        &mut *found.expect("every column family has an iterator").1
    }
}

/// Staging directory for SST files, inside the database directory. The suffixes below mark a file
/// that is being written, a durable file, and a hard link for ingestion.
const STAGING_DIR: &str = "staged";
const UNFINISHED_SUFFIX: &str = ".part";
const FINISHED_SUFFIX: &str = ".sst";
const LINK_SUFFIX: &str = ".link";

fn staging_error(path: &Path, error: &std::io::Error) -> Error {
    Error::Io(format!("{}: {error}", path.display()))
}

/// Starts reading a file of `len` bytes into the page cache, without waiting for it.
///
/// RocksDB's `SstFileWriter` evicts the file that it has written, and the C API cannot turn that
/// off. New rows are usually read soon, and would then wait for the disk once per block.
#[cfg(target_os = "linux")]
fn prefetch_file(path: &Path, len: u64) {
    /// Linux cuts each request to the device's readahead window, which defaults to this size.
    const REQUEST_BYTES: usize = 128 << 10;
    let Ok(file) = std::fs::File::open(path) else { return };
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&file);
    for offset in (0..len).step_by(REQUEST_BYTES) {
        // SAFETY: the descriptor is open, and the call accesses no memory.
        unsafe {
            libc::posix_fadvise(descriptor, offset as _, REQUEST_BYTES as _, libc::POSIX_FADV_WILLNEED)
        };
    }
}

/// An SST file that is being written.
struct RocksSstWriter {
    /// Dropped before the options.
    writer: SstFileWriter<'static>,
    _options: Arc<Options>,
    unfinished: PathBuf,
    finished: bool,
}

impl SstWriter for RocksSstWriter {
    fn clear(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        self.writer.delete_range(start, end).map_err(|error| write_error("stage", error))
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.writer.put(key, value).map_err(|error| write_error("stage", error))
    }

    fn finish(mut self: Box<Self>, name: &str) -> Result<()> {
        // `finish` syncs the file.
        self.writer.finish().map_err(|error| write_error("stage", error))?;
        let path = self.unfinished.with_file_name(format!("{name}{FINISHED_SUFFIX}"));
        let folder = self.unfinished.parent().expect("staged file has a parent directory");
        std::fs::rename(&self.unfinished, &path).map_err(|error| staging_error(&path, &error))?;
        self.finished = true;
        let sync = |dir: &Path| std::fs::File::open(dir).and_then(|dir| dir.sync_all());
        sync(folder).map_err(|error| staging_error(folder, &error))?;
        // The staging directory itself may be new, so sync its parent too.
        folder.parent().map_or(Ok(()), |dir| sync(dir).map_err(|error| staging_error(dir, &error)))
    }
}

impl Drop for RocksSstWriter {
    fn drop(&mut self) {
        if !self.finished {
            // If this fails, the file is removed when the engine is next opened.
            let _ = std::fs::remove_file(&self.unfinished);
        }
    }
}

/// An SST writer that also builds an equivalent write batch while the file is small.
struct BatchingSstWriter {
    table: RocksSstWriter,
    cf: Cf,
    batch: WriteBatch,
    bytes: usize,
    small_ssts: SmallSstBatches,
}

impl SstWriter for BatchingSstWriter {
    fn clear(&mut self, start: &[u8], end: &[u8]) -> Result<()> {
        // Insert at the front, because the deletion must not cover the file's own entries.
        let span =
            WriteOp::DeleteRange { cf: self.cf, start: start.to_vec().into(), end: end.to_vec().into() };
        self.batch.ops.insert(0, span);
        self.table.clear(start, end)
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.bytes += key.len() + value.len() + OP_OVERHEAD_BYTES;
        if self.bytes <= MAX_SMALL_SST_BYTES {
            self.batch.put(self.cf, key.to_vec(), value.to_vec());
        }
        self.table.put(key, value)
    }

    fn finish(self: Box<Self>, name: &str) -> Result<()> {
        self.small_ssts.lock().remove(name);
        Box::new(self.table).finish(name)?;
        if self.bytes <= MAX_SMALL_SST_BYTES {
            self.small_ssts.lock().insert(name.to_owned(), self.batch);
        }
        Ok(())
    }
}

/// Creates the compaction filters of a column family.
struct FilterFactory {
    cf: Cf,
    thresholds: Arc<SharedThresholds>,
}

impl CompactionFilterFactory for FilterFactory {
    type Filter = GcFilter;

    fn create(&mut self, _: CompactionFilterContext) -> GcFilter {
        GcFilter { cf: self.cf, thresholds: self.thresholds.filter() }
    }

    fn name(&self) -> &CStr {
        c"cairn.garbage"
    }
}

/// The part of an SST file's key range that lies in some span. Both bounds are inclusive.
struct FileOverlap {
    first: Vec<u8>,
    last: Vec<u8>,
    name: String,
}

/// A compaction filter that drops garbage, using the thresholds from the start of the compaction.
struct GcFilter {
    cf: Cf,
    thresholds: Arc<FilterThresholds>,
}

impl CompactionFilter for GcFilter {
    fn filter(&mut self, _level: u32, key: &[u8], value: &[u8]) -> Decision {
        if gc::is_garbage(self.cf, key, value, &self.thresholds) { Decision::Remove } else { Decision::Keep }
    }

    fn name(&self) -> &CStr {
        c"cairn.garbage"
    }
}

/// Returns the limit of the row cache, if the other caches and pinned blocks take `others` bytes.
///
/// A cached row saves a search of the whole tree, and a cached block only a copy from the operating
/// system's cache. Blocks keep a quarter, because indexes are scanned.
fn row_cache_capacity(cache_bytes: usize, others: usize) -> usize {
    (cache_bytes / 4 * 3).saturating_sub(others).clamp(cache_bytes / 8 * 2, cache_bytes / 8 * 5)
}

/// The number of level-0 files at which RocksDB stops all writes.
const MAX_L0_FILES: i32 = 256;

fn db_options(options: &RocksOptions, read_only: bool) -> Options {
    let mut db = Options::default();
    db.create_if_missing(!read_only);
    db.create_missing_column_families(!read_only);
    db.set_atomic_flush(true);
    // A corrupt store must still open for inspection. Reads verify checksums regardless.
    db.set_paranoid_checks(!read_only);
    db.set_max_background_jobs(options.background_jobs);
    // Keep all files open so that reads bypass the table cache.
    db.set_max_open_files(-1);
    db.set_stats_dump_period_sec(0);
    db.set_stats_persist_period_sec(0);
    db.set_manifest_preallocation_size(64 << 10);
    db.set_max_manifest_file_size(16 << 20);
    db.set_bytes_per_sync(1 << 20);
    // Otherwise the last reader frees memtables and deletes obsolete files, and that reader may be
    // the Raft driver.
    db.set_avoid_unnecessary_blocking_io(true);
    db.set_keep_log_file_num(4);
    db.set_max_log_file_size(4 << 20);
    db.set_log_level(LogLevel::Warn);
    if read_only {
        // Without this RocksDB would start a log file in the directory.
        db.set_info_logger(rocksdb::InfoLogger::new_callback_logger(LogLevel::Error, |level, message| {
            // RocksDB logs hundreds of header lines with its options regardless of the log level.
            // Drop them.
            if matches!(level, LogLevel::Warn | LogLevel::Error | LogLevel::Fatal) {
                tracing::warn!("rocksdb: {message}");
            }
        }));
    }
    db
}

/// `has_rows` is false for a bulk load of index entries without values. They are mostly scanned,
/// and include no deletions.
fn family_options(cf: Cf, has_rows: bool, cache: &Cache, thresholds: &Arc<SharedThresholds>) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_block_size(8 << 10);
    table.set_cache_index_and_filter_blocks(true);
    // Pinned index and filter blocks are charged to the cache but need no cache lookup.
    table.set_unpartitioned_pinning_tier(BlockBasedTablePinningTier::All);
    // The hash index costs about 1 byte per entry and makes point reads 7% faster (measured).
    // Seeks, which are the only reads of `history`, do not use it.
    if has_rows && cf != Cf::History {
        table.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        table.set_data_block_hash_ratio(0.75);
    }
    table.set_optimize_filters_for_memory(true);
    // Decompression is the largest cost of reading a block from the page cache. Like PostgreSQL's
    // pglz, compress only what shrinks by a quarter. The C API has no function for this option.
    let mut family = Options::default()
        .get_options_from_string("compression_opts={max_compressed_bytes_per_kb=768}")
        .expect("RocksDB has this option");
    family.set_write_buffer_size(WRITE_BUFFER_BYTES);
    family.set_max_write_buffer_number(WRITE_BUFFERS);
    // The store flushes in large batches, and flushes must not stall. Each level-0 file costs reads
    // of `data` a filter probe, so compact it early. The other column families are rarely read, and
    // most `lock` entries are deleted before compaction.
    family.set_level_zero_file_num_compaction_trigger(if cf == Cf::Data { 4 } else { 12 });
    // A RocksDB write stall blocks the only writer, the Raft driver. The store throttles bulk
    // writers long before this limit. RocksDB must not slow writes down below it: its rate falls by
    // a fifth with each new file, and one batch then sleeps for seconds.
    family.set_level_zero_slowdown_writes_trigger(MAX_L0_FILES);
    family.set_level_zero_stop_writes_trigger(MAX_L0_FILES);
    // Small files limit how much a localized write causes to be rewritten. Lower levels use larger
    // files.
    family.set_target_file_size_base(16 << 20);
    family.set_target_file_size_multiplier(2);
    // Each compaction of level 0 rewrites the whole base level, which should therefore be about as
    // large as the files that trigger it. A larger one would be all of a small store's `data`.
    family.set_max_bytes_for_level_base(if cf == Cf::Data { 64 << 20 } else { 256 << 20 });
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_compression_type(DBCompressionType::Lz4);
    #[cfg(batched_iterator)]
    {
        unsafe extern "C" {
            fn cairn_skip_futile_compression(options: *mut librocksdb_sys::rocksdb_options_t);
        }
        // SAFETY: the options are valid and not shared.
        unsafe { cairn_skip_futile_compression(family.as_raw_ptr()) };
    }
    match cf {
        Cf::Data => {
            table.set_bloom_filter(10.0, false);
            family.set_arena_block_size(256 << 10);
            // A 512 KiB Bloom filter, enough for the keys of one flush, lets most reads of flushed
            // or absent keys skip the memtable.
            family.set_memtable_whole_key_filtering(true);
            family.set_memtable_prefix_bloom_ratio(0.004);
            if has_rows {
                family.add_compact_on_deletion_collector_factory(1 << 10, 1 << 9, 0.5);
            }
            family.set_periodic_compaction_seconds(24 * 3600);
        }
        Cf::History => {
            family.set_arena_block_size(256 << 10);
            family.set_periodic_compaction_seconds(6 * 3600);
        }
        Cf::Lock => {
            table.set_bloom_filter(10.0, false);
            family.set_arena_block_size(64 << 10);
            family.add_compact_on_deletion_collector_factory(128, 64, 0.5);
            // A blob file is deleted with its last intent. All intents are eventually resolved, so
            // blobs need neither garbage collection nor compression.
            family.set_enable_blob_files(true);
            family.set_min_blob_size(MIN_BLOB_BYTES);
            family.set_blob_cache(cache);
            family.set_periodic_compaction_seconds(24 * 3600);
        }
        Cf::Local => {
            table.set_bloom_filter(10.0, false);
            family.set_arena_block_size(64 << 10);
            family.set_periodic_compaction_seconds(6 * 3600);
        }
    }
    if cf != Cf::Lock {
        family.set_compaction_filter_factory(FilterFactory { cf, thresholds: Arc::clone(thresholds) });
    }
    family.set_block_based_table_factory(&table);
    family
}

/// Rejects a store with unknown column families, with a clearer message than RocksDB's.
fn check_families(path: &Path) -> Result<()> {
    if !path.join("CURRENT").is_file() {
        return Ok(());
    }
    let found = DB::list_cf(&Options::default(), path).map_err(|error| open_error(path, error))?;
    for name in found {
        if name != rocksdb::DEFAULT_COLUMN_FAMILY_NAME && Cf::ALL.iter().all(|cf| cf.name() != name) {
            return Err(Error::Io(format!(
                "{}: the store has a column family {name:?} that this binary does not know: use a newer cairn",
                path.display()
            )));
        }
    }
    Ok(())
}

/// Fails if a running node has the directory open.
fn check_unlocked(path: &Path) -> Result<()> {
    let Ok(file) = std::fs::File::open(path.join("LOCK")) else { return Ok(()) };
    // SAFETY: zero is a valid value for every field of this plain C struct.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    lock.l_type = libc::F_WRLCK as _;
    lock.l_whence = libc::SEEK_SET as _;
    // SAFETY: the descriptor is open and `lock` outlives the call, which only fills it in.
    let status = unsafe { libc::fcntl(std::os::fd::AsRawFd::as_raw_fd(&file), libc::F_GETLK, &mut lock) };
    if status == 0 && lock.l_type != libc::F_UNLCK as libc::c_short {
        return Err(in_use(path));
    }
    Ok(())
}

fn in_use(path: &Path) -> Error {
    Error::Io(format!("{} is in use by another process", path.display()))
}

fn open_error(path: &Path, error: rocksdb::Error) -> Error {
    let text = error.to_string();
    match error.kind() {
        _ if text.contains("lock file") || text.contains("lock hold by") => in_use(path),
        rocksdb::ErrorKind::Corruption => Error::Corruption(format!("{}: {text}", path.display())),
        _ => Error::Io(format!("{}: {text}", path.display())),
    }
}

/// Builds a read error that names the column family and key. RocksDB's messages start with the
/// error kind.
fn read_error(cf: Cf, key: Option<&[u8]>, message: &str) -> Error {
    let key = key.map(|key| format!(" at key {}", escape(key))).unwrap_or_default();
    let text = format!("family {}{key}: {message}", cf.name());
    if message.starts_with("Corruption") { Error::Corruption(text) } else { Error::Io(text) }
}

fn write_error(what: &str, error: rocksdb::Error) -> Error {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => Error::Corruption(format!("{what}: {error}")),
        _ => Error::Io(format!("{what}: {error}")),
    }
}
