//! Temporary files for spilling, and the enforcement of `temp_file_limit`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use cairn_kv::env::{Disk, DiskFile};
use cairn_sql_catalog::rowenc::bucket::index_of;
use cairn_sql_catalog::rowenc::{EXISTENCE_LOCK, OBJECT_LOCK};
use cairn_sql_catalog::system::database_stats::DatabaseStats;
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::TempStore;

use crate::{Context, ExecEnv, MemoryAccount};

/// File name prefix of temporary files.
const PREFIX: &str = "spill-";

/// Accounts for a session's temporary files.
#[derive(Debug, Default)]
pub struct TempSpace {
    /// Total size of the files that exist.
    bytes: AtomicU64,
    stats: Arc<DatabaseStats>,
    tables: OnceLock<Arc<TempStore>>,
}

impl TempSpace {
    /// Creates an account that also counts its files in `stats`.
    pub fn new(stats: Arc<DatabaseStats>) -> TempSpace {
        TempSpace { bytes: AtomicU64::new(0), stats, tables: OnceLock::new() }
    }

    /// Returns the storage of the session's temporary relations, if it has ever had any.
    pub fn tables(&self) -> Option<&Arc<TempStore>> {
        self.tables.get()
    }

    /// Creates that storage, with `memory` bytes for pages, unless it exists. As in PostgreSQL,
    /// `temp_file_limit` does not apply to it.
    pub fn create_tables(&self, node: &ExecEnv, memory: usize) -> &Arc<TempStore> {
        fn object_of(key: &[u8]) -> Option<Oid> {
            match key {
                [OBJECT_LOCK, id @ ..] => id.try_into().ok().map(Oid::from_be_bytes),
                [EXISTENCE_LOCK, locked @ ..] => index_of(locked),
                _ => index_of(key),
            }
        }
        self.tables.get_or_init(|| {
            let name = format!("{PREFIX}{}", node.next_temp_file());
            Arc::new(TempStore::new(node.db().store().env().temporary.clone(), name, memory, object_of))
        })
    }
}

/// A temporary file shared by several runs. Each run appends blocks and records their offsets. The
/// file is removed when the last reference is dropped.
pub struct TempFile {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    name: String,
    end: AtomicU64,
    space: Arc<TempSpace>,
    /// `temp_file_limit` in bytes, which applies to all files of the session together.
    limit: u64,
}

/// Removes the temporary files left by a previous process.
pub fn remove_stale_files(disk: &dyn Disk) -> cairn_kv::Result<()> {
    for name in disk.list()? {
        if name.starts_with(PREFIX) {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

impl TempFile {
    /// Creates an empty file.
    pub fn create(cx: &Context<'_>) -> Result<Arc<TempFile>> {
        TempFile::create_for(cx.node, cx.memory)
    }

    /// Creates an empty file outside of an operator, for the session that `memory` belongs to.
    pub fn create_for(node: &ExecEnv, memory: &MemoryAccount) -> Result<Arc<TempFile>> {
        let disk = node.db().store().env().temporary.clone();
        let name = format!("{PREFIX}{}", node.next_temp_file());
        let file = disk.open(&name, true).map_err(|error| io_error("create", &error))?;
        let (space, limit) = memory.temp_space();
        Ok(Arc::new(TempFile { disk, file, name, end: AtomicU64::new(0), space, limit }))
    }

    /// Appends bytes and returns their offset.
    pub fn append(&self, bytes: &[u8]) -> Result<u64> {
        let len = bytes.len() as u64;
        let offset = self.end.fetch_add(len, Ordering::Relaxed);
        if self.space.bytes.fetch_add(len, Ordering::Relaxed) + len > self.limit {
            return Err(SqlError::new(
                SqlState::CONFIGURATION_LIMIT,
                format!("temporary file size exceeds temp_file_limit ({}kB)", self.limit / 1024),
            ));
        }
        self.file.write_at(offset, bytes).map_err(|error| io_error("write to", &error))?;
        Ok(offset)
    }

    /// Fills `bytes` with the data at `offset`.
    pub fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<()> {
        match self.file.read_at(offset, bytes).map_err(|error| io_error("read", &error))? {
            read if read == bytes.len() => Ok(()),
            _ => Err(SqlError::new(SqlState::DATA_CORRUPTED, "unexpected end of temporary file")),
        }
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        self.space.stats.temp_files.add(1);
        self.space.stats.temp_bytes.add(*self.end.get_mut());
        self.space.bytes.fetch_sub(*self.end.get_mut(), Ordering::Relaxed);
        if let Err(error) = self.disk.remove(&self.name) {
            tracing::warn!(%error, "failed to remove temporary file; it will be removed at the next startup");
        }
    }
}

fn io_error(action: &str, error: &cairn_kv::Error) -> SqlError {
    let state = match error {
        cairn_kv::Error::DiskFull(_) => SqlState::DISK_FULL,
        _ => SqlState::IO_ERROR,
    };
    SqlError::new(state, format!("could not {action} a temporary file: {error}"))
}
