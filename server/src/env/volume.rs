//! The production [`StoreVolume`]: a [directory](crate::node::store_directory) with RocksDB.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use cairn_kv::damage::DamageFlag;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::BoxFuture;
use cairn_kv::local_keys::STORE_FORMAT_KEY;
use cairn_kv_rocks::{RocksEngine, RocksOptions, SpaceReserve};

use super::SystemRng;
use super::ballast::Ballast;
use super::disk::DirectoryDisk;
use crate::cluster::node_file::{NODE_FILE, NodeFile};
use crate::error::{Error, Result};
use crate::monitoring::disk::DiskSpace;
use crate::node::env::{StoreFiles, StoreVolume};
use crate::node::store_directory::{DATA_DIR, LOG_DIR, TEMP_DIR};
use crate::node::{NodeConfig, file_blocks, store_error};
use crate::repair::quarantine;

/// Maximum number of concurrent flushes and compactions, which share one disk with the log.
const MAX_BACKGROUND_JOBS: usize = 8;

/// One compaction writes up to several hundred MiB before it frees its input. In a small store,
/// that can be all the data.
const MAX_DEFAULT_RESERVE_BYTES: u64 = 1 << 30;

/// A store's directory. The caller must hold its lock.
pub struct DirectoryVolume {
    path: PathBuf,
    cache_bytes: usize,
    /// See [`DiskSpace::measure`].
    reserve: Option<u64>,
    ballast: Arc<Ballast>,
    /// Weak, because the engine's damage flag refers to the volume.
    engine: OnceLock<Weak<RocksEngine>>,
}

impl DirectoryVolume {
    /// Creates the volume of `config.store` without accessing it.
    pub fn new(config: &NodeConfig) -> Arc<DirectoryVolume> {
        Arc::new(DirectoryVolume {
            path: config.store.clone(),
            cache_bytes: config.cache_bytes,
            reserve: config.disk_reserve_bytes.map(|bytes| bytes as u64),
            ballast: Arc::new(Ballast::new(&config.store)),
            engine: OnceLock::new(),
        })
    }

    /// Returns the engine while it is open.
    pub fn engine(&self) -> Option<Arc<RocksEngine>> {
        self.engine.get()?.upgrade()
    }

    async fn open_engine(&self, damage: DamageFlag) -> Result<Arc<RocksEngine>> {
        // This count respects the affinity mask and the CPU quota of the control group. With 2
        // jobs, a flush need not wait for a compaction.
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        let background_jobs = (cores / 2).clamp(2, MAX_BACKGROUND_JOBS) as i32;
        tracing::debug!(
            cores,
            background_jobs,
            cache_mib = self.cache_bytes >> 20,
            "sized the storage engine"
        );
        let space = EngineSpace {
            path: self.path.clone(),
            reserve: self.reserve,
            ballast: Arc::clone(&self.ballast),
        };
        let options = RocksOptions {
            cache_bytes: self.cache_bytes,
            damage,
            background_jobs,
            reserve: Some(Arc::new(space)),
            ..RocksOptions::default()
        };
        let data = self.path.join(DATA_DIR);
        let engine = tokio::task::spawn_blocking(move || RocksEngine::open(&data, &options))
            .await
            .map_err(|_| Error::new("opening the store panicked"))?
            .map_err(|error| store_error(&self.path, &error.into()))?;
        let engine = Arc::new(engine);
        self.engine.get_or_init(|| Arc::downgrade(&engine));
        Ok(engine)
    }

    fn open_directory(&self, name: &str) -> Result<DirectoryDisk> {
        let path = self.path.join(name);
        DirectoryDisk::open(&path).map_err(|error| Error::cannot("open", &path, &error))
    }
}

impl StoreVolume for DirectoryVolume {
    fn path(&self) -> &Path {
        &self.path
    }

    fn read(&self, name: &str) -> io::Result<Option<String>> {
        match fs::read_to_string(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => text.map(Some),
        }
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let path = self.path.join(name);
        let new = path.with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&new, &path)?;
        File::open(path.parent().expect("the file has a parent directory"))?.sync_all()
    }

    fn has_no_log(&self) -> Result<bool> {
        let log = self.path.join(LOG_DIR);
        let mut files = fs::read_dir(&log).map_err(|error| Error::cannot("read", &log, &error))?;
        Ok(files.next().is_none())
    }

    /// Returns false also if the engine is unreadable, which is reported when the store is opened.
    fn predates_versions(&self) -> bool {
        let mut format = Vec::new();
        // A store that was just created or recovered can lack the file too.
        !self.path.join(NODE_FILE).exists()
            && RocksEngine::open_read_only(&self.path.join(DATA_DIR), &RocksOptions::default())
                .and_then(|engine| engine.get(Cf::Local, STORE_FORMAT_KEY, &mut format))
                .is_ok_and(|_| format == 1_u32.to_be_bytes())
    }

    fn open(&self, damage: DamageFlag) -> BoxFuture<'_, Result<StoreFiles>> {
        Box::pin(async move {
            let engine = self.open_engine(damage).await?;
            let log = self.open_directory(LOG_DIR)?.with_ballast(Arc::clone(&self.ballast)).with_direct_io();
            let space = self.space().map_err(|error| Error::cannot("open", &self.path, &error))?;
            let temporary = self.open_directory(TEMP_DIR)?.with_reserved_space(space.temp_file_reserve());
            file_blocks::enable(self.path.join(TEMP_DIR), space.temp_file_reserve());
            Ok(StoreFiles { engine, log: Arc::new(log), temporary: Arc::new(temporary) })
        })
    }

    fn space(&self) -> io::Result<DiskSpace> {
        DiskSpace::measure(&self.path, self.reserve)
    }

    fn ballast_bytes(&self) -> u64 {
        self.ballast.allocated_bytes()
    }

    fn allocate_ballast(&self, bytes: u64) -> io::Result<()> {
        self.ballast.allocate(bytes)
    }

    fn verify_files(&self) -> cairn_kv::Result<()> {
        self.engine().map_or(Ok(()), |engine| engine.verify_files())
    }

    fn suspend_compactions(&self) -> cairn_kv::Result<()> {
        self.engine().map_or(Ok(()), |engine| engine.suspend_compactions())
    }

    fn damage(&self) -> Option<String> {
        quarantine::read_damage(&self.path)
    }

    fn mark_damaged(&self, reason: &str) -> io::Result<()> {
        quarantine::write_damage(&self.path, reason)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        quarantine::size_bytes(&self.path)
    }

    fn has_quarantine(&self) -> bool {
        quarantine::exists(&self.path)
    }

    fn begin_quarantine(&self) -> io::Result<()> {
        quarantine::begin(&self.path)
    }

    fn finish_quarantine(&self) -> Result<()> {
        quarantine::finish(&self.path)
    }
}

impl NodeFile {
    /// Reads the file of the stopped store in `directory`; see [`NodeFile::load`].
    pub fn open(directory: &Path) -> Result<NodeFile> {
        let config = NodeConfig { store: directory.to_owned(), ..NodeConfig::default() };
        NodeFile::load(DirectoryVolume::new(&config), NODE_FILE, &SystemRng)
    }
}

impl DiskSpace {
    /// Measures the file system of `path`. The default reserve is half of it, up to 1 GiB.
    pub fn measure(path: &Path, reserve: Option<u64>) -> io::Result<DiskSpace> {
        let stats = rustix::fs::statvfs(path)?;
        let capacity = stats.f_blocks.saturating_mul(stats.f_frsize);
        let reserve = reserve.unwrap_or((capacity / 2).min(MAX_DEFAULT_RESERVE_BYTES));
        Ok(DiskSpace { capacity, available: stats.f_bavail.saturating_mul(stats.f_frsize), reserve })
    }
}

/// The disk space that the engine of the store in `path` can use.
#[derive(Debug)]
struct EngineSpace {
    path: PathBuf,
    /// See [`DiskSpace::measure`].
    reserve: Option<u64>,
    ballast: Arc<Ballast>,
}

impl SpaceReserve for EngineSpace {
    fn make_room(&self) -> Option<u64> {
        self.ballast.release_if_needed();
        let DiskSpace { available, reserve, .. } = DiskSpace::measure(&self.path, self.reserve).ok()?;
        (available < reserve.min(MAX_DEFAULT_RESERVE_BYTES) / 2).then_some(available)
    }
}
