//! Temporary files.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::seam::{Disk, DiskFile};

use crate::exec::Context;
use crate::{Result, SqlError, SqlState};

/// What the names of temporary files begin with.
const PREFIX: &str = "spill-";

/// Bytes in the temporary files of a session.
#[derive(Debug, Default)]
pub struct TempSpace(AtomicU64);

/// A temporary file, which several runs share: each writes pieces at its end and remembers where. It is removed when
/// the last of them is dropped.
pub struct TempFile {
    disk: Arc<dyn Disk>,
    file: Arc<dyn DiskFile>,
    name: String,
    end: AtomicU64,
    space: Arc<TempSpace>,
    /// Most bytes of the session's files (`temp_file_limit`).
    limit: u64,
}

/// Removes the temporary files of an earlier process.
pub fn remove_left(disk: &dyn Disk) -> cairn_kv::Result<()> {
    for name in disk.list()? {
        if name.starts_with(PREFIX) {
            disk.remove(&name)?;
        }
    }
    Ok(())
}

impl TempFile {
    /// An empty file.
    pub fn create(cx: &Context<'_>) -> Result<Arc<TempFile>> {
        let disk = cx.node.db().store().env().temporary.clone();
        let name = format!("{PREFIX}{}", cx.node.next_temp_file());
        let file = disk.open(&name, true).map_err(|error| failed("create", &error))?;
        let (space, limit) = cx.memory.temporary();
        Ok(Arc::new(TempFile { disk, file, name, end: AtomicU64::new(0), space, limit }))
    }

    /// Appends bytes; returns where they begin.
    pub fn append(&self, bytes: &[u8]) -> Result<u64> {
        let len = bytes.len() as u64;
        let at = self.end.fetch_add(len, Ordering::Relaxed);
        if self.space.0.fetch_add(len, Ordering::Relaxed) + len > self.limit {
            return Err(SqlError::new(
                SqlState::CONFIGURATION_LIMIT,
                format!("temporary file size exceeds temp_file_limit ({}kB)", self.limit / 1024),
            ));
        }
        self.file.write_at(at, bytes).map_err(|error| failed("write to", &error))?;
        Ok(at)
    }

    /// Fills `bytes` from `offset` on.
    pub fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<()> {
        match self.file.read_at(offset, bytes).map_err(|error| failed("read", &error))? {
            read if read == bytes.len() => Ok(()),
            _ => Err(SqlError::new(SqlState::DATA_CORRUPTED, "a temporary file ends early")),
        }
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        self.space.0.fetch_sub(*self.end.get_mut(), Ordering::Relaxed);
        if let Err(error) = self.disk.remove(&self.name) {
            tracing::warn!(%error, "a temporary file stays until the node starts again");
        }
    }
}

fn failed(what: &str, error: &cairn_kv::Error) -> SqlError {
    let state = match error {
        cairn_kv::Error::DiskFull(_) => SqlState::DISK_FULL,
        _ => SqlState::IO_ERROR,
    };
    SqlError::new(state, format!("could not {what} a temporary file: {error}"))
}
