//! Temporary directories.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use crate::error::{Error, Result, describe_io_error};

/// A directory that is removed with its contents on drop.
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates a directory in the system's temporary directory, named after `purpose` and this
    /// process.
    pub fn create(purpose: &str) -> Result<TempDir> {
        let name = format!("cairn-{purpose}-{}-{:08x}", std::process::id(), rand::random::<u32>());
        let path = std::env::temp_dir().join(name);
        // Mode 0700 keeps the contents private. `create` fails if another user made the directory
        // first.
        std::fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| {
            Error::new(format!(
                "cannot create the directory {}: {}",
                path.display(),
                describe_io_error(&error)
            ))
        })?;
        Ok(TempDir(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::warn!(%error, "failed to remove the temporary files in {}", self.0.display());
        }
    }
}
