//! The ballast: a file in the store's directory that holds disk space for an emergency.
//!
//! Refusing writes does not keep other programs from filling the file system. The log and the
//! engine therefore delete the ballast when they need space and find too little. A periodic check
//! would be too late for a write that is in progress.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::fs::statvfs;

/// The unit of `st_blocks` in stat(2).
const STAT_BLOCK_BYTES: u64 = 512;

/// The ballast of one store. Its file need not exist.
#[derive(Debug)]
pub struct Ballast {
    path: PathBuf,
    /// Makes a second writer wait until the space of the deleted file is free.
    releasing: Mutex<()>,
}

impl Ballast {
    pub fn new(store: &Path) -> Ballast {
        Ballast { path: store.join("BALLAST"), releasing: Mutex::default() }
    }

    /// Returns the disk space that the file holds, or 0 if it is missing.
    pub fn allocated_bytes(&self) -> u64 {
        fs::metadata(&self.path).map_or(0, |file| file.blocks() * STAT_BLOCK_BYTES)
    }

    /// Makes the file hold at least `bytes`, which must not be 0. Nothing is written, and the
    /// file's length stays 0, so it does not enlarge copies of the store. Fails if the file system
    /// has no room or does not support fallocate(2).
    #[cfg(target_os = "linux")]
    pub fn allocate(&self, bytes: u64) -> io::Result<()> {
        let file = File::options().create(true).append(true).open(&self.path)?;
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::KEEP_SIZE, 0, bytes).map_err(io::Error::from)
    }

    #[cfg(not(target_os = "linux"))]
    pub fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Deletes the file if it holds more space than the file system has free.
    pub fn release_if_needed(&self) {
        let _guard = self.releasing.lock();
        let Ok(stats) = statvfs(self.path.as_path()) else { return };
        let (available, bytes) = (stats.f_bavail.saturating_mul(stats.f_frsize), self.allocated_bytes());
        if available < bytes {
            match fs::remove_file(&self.path) {
                Ok(()) => tracing::warn!(available, bytes, "released the ballast because the disk is full"),
                Err(error) => tracing::warn!(%error, "could not release the ballast"),
            }
        }
    }
}
