//! Simulates a power failure. Wrappers around the disk and the engine keep separate copies of
//! everything synced, and [`lose_unsynced`] resets a killed node's store to those copies.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_kv::Result;
use cairn_kv::engine::{
    Cf, Engine, EngineIter, EngineSnapshot, EngineStats, EntrySource, SstWriter, WriteBatch,
};
use cairn_kv::env::{BoxFuture, Disk, DiskFile};
use cairn_kv::thresholds::{FilterThresholds, Thresholds};
use parking_lot::Mutex;

/// Subdirectory of the test directory that holds the node's store.
pub const STORE: &str = "store";
/// Subdirectory that holds the synced contents of the log.
pub const SYNCED_LOG: &str = "synced-log";
/// Subdirectory that holds RocksDB's files as of its last flush.
pub const FLUSHED_DATA: &str = "flushed-data";

/// Whether part of the unsynced data survives the crash, as a torn write.
#[derive(Clone, Copy)]
pub enum TornWrite {
    No,
    /// A prefix survives, whose length is derived from this random number.
    Partial(u64),
}

/// Resets a killed node's store to its synced state.
pub fn lose_unsynced(root: &Path, torn: TornWrite) {
    let (mirror, log) = (root.join(SYNCED_LOG), root.join(STORE).join("log"));
    let names = read_names(&mirror);
    for entry in fs::read_dir(&log).unwrap() {
        let entry = entry.unwrap();
        if !names.contains_key(entry.file_name().to_str().unwrap()) {
            fs::remove_file(entry.path()).unwrap();
        }
    }
    for (name, inode) in &names {
        restore_synced(&inode_path(&mirror, *inode), &log.join(name), torn);
    }
    let snapshot = newest_snapshot(&root.join(FLUSHED_DATA)).1;
    let data = root.join(STORE).join("data");
    fs::remove_dir_all(&data).unwrap();
    fs::create_dir(&data).unwrap();
    copy_database(&snapshot, &data).unwrap();
}

/// Overwrites a file with its synced contents. For a torn write, the first few differing bytes are
/// kept.
fn restore_synced(synced: &Path, path: &Path, torn: TornWrite) {
    const CHUNK_BYTES: usize = 64 << 10;
    let synced = File::open(synced).unwrap();
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path).unwrap();
    let length = synced.metadata().unwrap().len();
    file.set_len(length).unwrap();
    let (mut old, mut new) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    let mut to_keep = match torn {
        TornWrite::No => 0,
        TornWrite::Partial(random) => random % 6000,
    };
    let mut offset = 0;
    while offset < length {
        let count = CHUNK_BYTES.min((length - offset) as usize);
        synced.read_exact_at(&mut old[..count], offset).unwrap();
        file.read_exact_at(&mut new[..count], offset).unwrap();
        if old[..count] != new[..count] {
            for i in 0..count {
                if old[i] != new[i] && to_keep > 0 {
                    to_keep -= 1;
                } else {
                    new[i] = old[i];
                }
            }
            file.write_all_at(&new[..count], offset).unwrap();
        }
        offset += count as u64;
    }
}

fn inode_path(mirror: &Path, inode: u64) -> PathBuf {
    mirror.join(format!("inode-{inode}"))
}

/// Reads the synced directory listing, which maps file names to inode numbers.
fn read_names(mirror: &Path) -> BTreeMap<String, u64> {
    let text = fs::read_to_string(mirror.join("names")).unwrap_or_default();
    text.lines()
        .map(|line| {
            let (inode, name) = line.split_once(' ').expect("number and name");
            (name.to_owned(), inode.parse().expect("a number"))
        })
        .collect()
}

enum FileChange {
    Write(u64, Vec<u8>),
    SetLength(u64),
}

struct Mirror {
    path: PathBuf,
    /// The current directory listing, including unsynced changes.
    names: BTreeMap<String, u64>,
    next_inode: u64,
    /// The changes to each file since its last sync.
    pending: BTreeMap<u64, Vec<FileChange>>,
}

/// A disk that mirrors each file into another directory when it is synced. The mirror is updated
/// before the sync returns, so it has everything that the node considers durable.
pub struct MirrorDisk {
    inner: Arc<dyn Disk>,
    mirror: Arc<Mutex<Mirror>>,
}

impl MirrorDisk {
    /// Wraps a disk that is either empty or was reset to the mirror at `path`.
    pub fn wrap(inner: Arc<dyn Disk>, path: PathBuf) -> Arc<dyn Disk> {
        let names = read_names(&path);
        let next_inode = names.values().max().map_or(1, |last| last + 1);
        let mirror = Mirror { path, names, next_inode, pending: BTreeMap::new() };
        Arc::new(MirrorDisk { inner, mirror: Arc::new(Mutex::new(mirror)) })
    }
}

impl Disk for MirrorDisk {
    fn list(&self) -> Result<Vec<String>> {
        self.inner.list()
    }

    fn open(&self, name: &str, create: bool) -> Result<Arc<dyn DiskFile>> {
        let file = self.inner.open(name, create)?;
        let mut mirror = self.mirror.lock();
        let new = mirror.next_inode;
        let inode = *mirror.names.entry(name.to_owned()).or_insert(new);
        if inode == new {
            mirror.next_inode += 1;
            File::create(inode_path(&mirror.path, inode)).unwrap();
        }
        Ok(Arc::new(MirrorFile { inner: file, inode, mirror: Arc::clone(&self.mirror) }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.inner.rename(from, to)?;
        let mut mirror = self.mirror.lock();
        let inode = mirror.names.remove(from).expect("the inner disk had it");
        mirror.names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<()> {
        self.inner.remove(name)?;
        self.mirror.lock().names.remove(name);
        Ok(())
    }

    fn sync_dir(&self) -> BoxFuture<'_, Result<()>> {
        let synced = self.inner.sync_dir();
        let mirror = self.mirror.lock();
        let text: String = mirror.names.iter().map(|(name, inode)| format!("{inode} {name}\n")).collect();
        let new = mirror.path.join("names.new");
        fs::write(&new, text).unwrap();
        fs::rename(&new, mirror.path.join("names")).unwrap();
        synced
    }
}

struct MirrorFile {
    inner: Arc<dyn DiskFile>,
    inode: u64,
    mirror: Arc<Mutex<Mirror>>,
}

impl MirrorFile {
    fn record(&self, change: FileChange) {
        self.mirror.lock().pending.entry(self.inode).or_default().push(change);
    }
}

impl DiskFile for MirrorFile {
    fn len(&self) -> Result<u64> {
        self.inner.len()
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize> {
        self.inner.read_at(offset, buf)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> Result<()> {
        self.inner.write_at(offset, data)?;
        self.record(FileChange::Write(offset, data.to_vec()));
        Ok(())
    }

    fn sync(&self) -> BoxFuture<'_, Result<()>> {
        let mut mirror = self.mirror.lock();
        let changes = mirror.pending.remove(&self.inode).unwrap_or_default();
        let file = OpenOptions::new().write(true).open(inode_path(&mirror.path, self.inode)).unwrap();
        for change in changes {
            match change {
                FileChange::Write(offset, data) => file.write_all_at(&data, offset).unwrap(),
                FileChange::SetLength(length) => file.set_len(length).unwrap(),
            }
        }
        drop(mirror);
        self.inner.sync()
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.inner.set_len(len)?;
        self.record(FileChange::SetLength(len));
        Ok(())
    }
}

/// A RocksDB engine that keeps a copy of its files as of its last flush. RocksDB's own write-ahead
/// log is disabled, so nothing else is guaranteed to survive a crash.
pub struct SnapshotEngine {
    inner: Arc<dyn Engine>,
    data: PathBuf,
    snapshots: PathBuf,
    /// Held while a copy is being made.
    copy_lock: Mutex<()>,
}

impl SnapshotEngine {
    pub fn wrap(inner: Arc<dyn Engine>, data: PathBuf, snapshots: PathBuf) -> Arc<dyn Engine> {
        let engine = SnapshotEngine { inner, data, snapshots, copy_lock: Mutex::new(()) };
        engine.snapshot();
        Arc::new(engine)
    }

    fn snapshot(&self) {
        let _guard = self.copy_lock.lock();
        let new = self.snapshots.join("new");
        let _ = fs::remove_dir_all(&new);
        fs::create_dir(&new).unwrap();
        copy_database(&self.data, &new).unwrap();
        let (last, old) = newest_snapshot(&self.snapshots);
        fs::rename(&new, self.snapshots.join(format!("{:06}", last + 1))).unwrap();
        if last > 0 {
            fs::remove_dir_all(old).unwrap();
        }
    }
}

/// Returns the number and path of the newest complete copy. The number is 0 if there is none.
fn newest_snapshot(snapshots: &Path) -> (u64, PathBuf) {
    let names =
        fs::read_dir(snapshots).unwrap().filter_map(|entry| entry.unwrap().file_name().into_string().ok());
    let last = names.filter_map(|name| name.parse::<u64>().ok()).max().unwrap_or(0);
    (last, snapshots.join(format!("{last:06}")))
}

/// Copies a database that may be compacting. Table files are immutable, so they are hard-linked.
/// They are linked both before and after the manifest is copied, which covers the files that a
/// compaction removes or adds in between.
fn copy_database(from: &Path, to: &Path) -> io::Result<()> {
    let link_tables = || -> io::Result<()> {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            let target = to.join(&name);
            if [".sst", ".blob"].iter().any(|kind| name.to_string_lossy().ends_with(kind)) && !target.exists()
            {
                match fs::hard_link(from.join(&name), target) {
                    // A compaction has just removed it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    other => other?,
                }
            }
        }
        Ok(())
    };
    link_tables()?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let text = name.to_string_lossy();
        if ["CURRENT", "IDENTITY", "MANIFEST-", "OPTIONS-"].iter().any(|kind| text.starts_with(kind)) {
            match fs::copy(from.join(&name), to.join(&name)) {
                // RocksDB removes the files of its previous run in the background after opening.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map(drop)?,
            }
        }
    }
    link_tables()
}

impl Engine for SnapshotEngine {
    fn get(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        self.inner.get(cf, key, out)
    }

    fn get_flushed(&self, cf: Cf, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        let found = self.inner.get_flushed(cf, key, out)?;
        // A compaction also flushes. The log is truncated up to the state that this call reports as
        // flushed, so the copy must include it.
        self.snapshot();
        Ok(found)
    }

    fn iter<'a>(&'a self, cf: Cf, lower: &[u8], upper: &[u8]) -> Result<Box<dyn EngineIter + Send + 'a>> {
        self.inner.iter(cf, lower, upper)
    }

    fn write(&self, batch: &WriteBatch) -> Result<()> {
        self.inner.write(batch)
    }

    fn flush(&self) -> Result<()> {
        self.inner.flush()?;
        self.snapshot();
        Ok(())
    }

    fn compact(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<()> {
        self.inner.compact(cf, start, end)
    }

    fn set_filter_thresholds(&self, thresholds: FilterThresholds) {
        self.inner.set_filter_thresholds(thresholds);
    }

    fn raise_thresholds(&self, to: Thresholds) {
        self.inner.raise_thresholds(to);
    }

    fn thresholds(&self) -> Thresholds {
        self.inner.thresholds()
    }

    fn snapshot(self: Arc<Self>) -> Result<Box<dyn EngineSnapshot>> {
        Arc::clone(&self.inner).snapshot()
    }

    fn create_sst(&self, cf: Cf) -> Result<Box<dyn SstWriter>> {
        self.inner.create_sst(cf)
    }

    fn staged_ssts(&self) -> Result<Vec<String>> {
        self.inner.staged_ssts()
    }

    fn ingest(&self, cf: Cf, names: &[String]) -> Result<()> {
        self.inner.ingest(cf, names)?;
        self.snapshot();
        Ok(())
    }

    fn load(&self, cf: Cf, entries: &mut EntrySource<'_>) -> Result<()> {
        self.inner.load(cf, entries)
    }

    fn take_fragmented_span(&self) -> Option<(Cf, Vec<u8>, Vec<u8>)> {
        self.inner.take_fragmented_span()
    }

    fn discard_sst(&self, name: &str) -> Result<()> {
        self.inner.discard_sst(name)
    }

    fn approximate_size(&self, cf: Cf, start: &[u8], end: &[u8]) -> Result<u64> {
        self.inner.approximate_size(cf, start, end)
    }

    fn stats(&self) -> EngineStats {
        self.inner.stats()
    }
}
