//! The file of the audit log, which is opened again after it has been renamed or deleted.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::error::{Error, Result, describe_io_error};

/// Appends to the file at a path, without buffering.
pub struct AuditFile {
    path: PathBuf,
    file: File,
    /// An entry may take several writes, which must all go to one file.
    is_within_entry: bool,
}

impl AuditFile {
    /// Opens `path`, or creates it with access for its owner only.
    pub fn open(path: &Path) -> Result<AuditFile> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path).map_err(|error| {
            Error::new(format!("cannot open the audit log {}: {}", path.display(), describe_io_error(&error)))
        })?;
        Ok(AuditFile { path: path.to_owned(), file, is_within_entry: false })
    }

    fn is_rotated(&self) -> bool {
        let identity = |metadata: Metadata| (metadata.dev(), metadata.ino());
        fs::metadata(&self.path).map(identity).ok() != self.file.metadata().map(identity).ok()
    }
}

impl Write for AuditFile {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        // The flag stays false after an error, which abandons the entry.
        if !std::mem::take(&mut self.is_within_entry) && self.is_rotated() {
            *self = AuditFile::open(&self.path).map_err(io::Error::other)?;
        }
        let length = self.file.write(data)?;
        self.is_within_entry = !data[..length].ends_with(b"\n");
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
