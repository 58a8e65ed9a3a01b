//! The production [`Disk`]: files in one directory, with optional direct I/O (`O_DIRECT`) and an
//! optional reserve of free space.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_kv::env::{BoxFuture, Disk, DiskFile};
use cairn_kv::{Error, Result};
use parking_lot::Mutex;
#[cfg(target_os = "linux")]
use rustix::io::{Errno, ReadWriteFlags};

use super::ballast::Ballast;

/// A directory of files. All operations block the calling thread, so the futures returned by
/// [`Disk::sync_dir`] and [`DiskFile::sync`] are already complete.
pub struct DirectoryDisk {
    path: PathBuf,
    /// Handle used to fsync the directory.
    directory: File,
    /// Writes fail if they would leave fewer bytes free on the file system.
    reserved_bytes: u64,
    ballast: Option<Arc<Ballast>>,
    read_only: bool,
    direct: bool,
}

impl DirectoryDisk {
    /// Opens a directory, creating it durably if it is missing.
    pub fn open(path: &Path) -> io::Result<DirectoryDisk> {
        create_directory(path)?;
        DirectoryDisk::open_existing(path, false)
    }

    /// Opens a directory for reading only. It need not be writable.
    pub fn open_read_only(path: &Path) -> io::Result<DirectoryDisk> {
        DirectoryDisk::open_existing(path, true)
    }

    fn open_existing(path: &Path, read_only: bool) -> io::Result<DirectoryDisk> {
        let (path, directory) = (path.to_owned(), File::open(path)?);
        Ok(DirectoryDisk { path, directory, reserved_bytes: 0, ballast: None, read_only, direct: false })
    }

    /// Enables direct I/O for block-aligned writes. This suits files that are synced after every
    /// write: the kernel need not search for dirty pages, which saves a third of a sync's CPU time.
    pub fn with_direct_io(self) -> DirectoryDisk {
        DirectoryDisk { direct: true, ..self }
    }

    /// Makes a write fail with a disk-full error if it would leave fewer than this many bytes free.
    pub fn with_reserved_space(self, reserved_bytes: u64) -> DirectoryDisk {
        DirectoryDisk { reserved_bytes, ..self }
    }

    /// Releases `ballast` when a file cannot be created or extended without its space.
    pub fn with_ballast(self, ballast: Arc<Ballast>) -> DirectoryDisk {
        DirectoryDisk { ballast: Some(ballast), ..self }
    }

    /// Returns a file's path. `name` must be a single component, so that it cannot escape the
    /// directory.
    fn path(&self, name: &str) -> Result<PathBuf> {
        if name.is_empty() || name == "." || name == ".." || name.contains(['/', '\0']) {
            return Err(Error::Io(format!("invalid file name {name:?}")));
        }
        Ok(self.path.join(name))
    }
}

/// Creates a directory and makes its entry in the parent durable.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => {
            create_directory(parent)?;
            create_dir_if_missing(path)?;
            File::open(parent)?.sync_all()
        }
        _ => {
            create_dir_if_missing(path)?;
            File::open(".")?.sync_all()
        }
    }
}

fn create_dir_if_missing(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        other => other,
    }
}

/// Converts an I/O error, prefixing its message with the operation and the path.
fn io_error(operation: &str, path: &Path, error: &io::Error) -> Error {
    let text = format!("cannot {operation} {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Error::DiskFull(text),
        _ => Error::Io(text),
    }
}

impl Disk for DirectoryDisk {
    fn list(&self) -> Result<Vec<String>> {
        let list = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in fs::read_dir(&self.path)? {
                let entry = entry?;
                if entry.file_type()?.is_file() {
                    let name = entry.file_name();
                    names.push(name.into_string().map_err(|name| {
                        io::Error::new(io::ErrorKind::InvalidData, format!("file name {name:?} is not UTF-8"))
                    })?);
                }
            }
            names.sort();
            Ok(names)
        };
        list().map_err(|error| io_error("list", &self.path, &error))
    }

    fn open(&self, name: &str, create: bool) -> Result<Arc<dyn DiskFile>> {
        let path = self.path(name)?;
        if create && let Some(ballast) = &self.ballast {
            ballast.release_if_needed();
        }
        let mut options = OpenOptions::new();
        options.read(true).write(!self.read_only).create(create && !self.read_only).mode(0o600);
        let file = options.open(&path).map_err(|error| io_error("open", &path, &error))?;
        let direct = if self.direct && !self.read_only { DirectFile::open(&path) } else { None };
        let ballast = self.ballast.clone();
        Ok(Arc::new(RealFile { file, direct, path, reserved_bytes: self.reserved_bytes, ballast }))
    }

    fn rename(&self, from: &str, to: &str) -> Result<()> {
        let (from, to) = (self.path(from)?, self.path(to)?);
        fs::rename(&from, &to).map_err(|error| io_error("rename", &from, &error))
    }

    fn remove(&self, name: &str) -> Result<()> {
        let path = self.path(name)?;
        fs::remove_file(&path).map_err(|error| io_error("remove", &path, &error))
    }

    fn sync_dir(&self) -> BoxFuture<'_, Result<()>> {
        let synced = self.directory.sync_all().map_err(|error| io_error("sync", &self.path, &error));
        Box::pin(std::future::ready(synced))
    }
}

/// A file of a [`DirectoryDisk`].
struct RealFile {
    file: File,
    direct: Option<DirectFile>,
    path: PathBuf,
    reserved_bytes: u64,
    ballast: Option<Arc<Ballast>>,
}

impl DiskFile for RealFile {
    fn len(&self) -> Result<u64> {
        self.file.metadata().map(|data| data.len()).map_err(|error| io_error("stat", &self.path, &error))
    }

    fn read_at(&self, offset: u64, buf: &mut [u8]) -> Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match self.file.read_at(&mut buf[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(io_error("read", &self.path, &error)),
            }
        }
        Ok(done)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> Result<()> {
        if self.reserved_bytes > 0 {
            let space = rustix::fs::fstatvfs(&self.file)
                .map_err(|error| io_error("check free space for", &self.path, &error.into()))?;
            if space.f_bavail.saturating_mul(space.f_frsize)
                < self.reserved_bytes.saturating_add(data.len() as u64)
            {
                return Err(io_error("write", &self.path, &io::ErrorKind::StorageFull.into()));
            }
        }
        let write = || match self.try_write_direct(offset, data, false) {
            Some(written) => written,
            None => self.file.write_all_at(data, offset),
        };
        let written = match (write(), &self.ballast) {
            // Unlike a failed sync, this has lost no earlier write, so it is safe to repeat.
            (Err(error), Some(ballast)) if error.kind() == io::ErrorKind::StorageFull => {
                ballast.release_if_needed();
                write()
            }
            (written, _) => written,
        };
        written.map_err(|error| io_error("write", &self.path, &error))
    }

    fn sync(&self) -> BoxFuture<'_, Result<()>> {
        // `fdatasync` also persists a changed file length, which is the only metadata that reads
        // need.
        let synced = self.file.sync_data().map_err(|error| io_error("sync", &self.path, &error));
        Box::pin(std::future::ready(synced))
    }

    fn write_synced<'a>(&'a self, offset: u64, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        // `RWF_DSYNC` takes one system call, and one device request if the device supports
        // write-through (FUA).
        let written = if self.reserved_bytes == 0 { self.try_write_direct(offset, data, true) } else { None };
        match written {
            Some(written) => {
                let written = written.map_err(|error| io_error("write", &self.path, &error));
                Box::pin(std::future::ready(written))
            }
            None => Box::pin(async move {
                self.write_at(offset, data)?;
                self.sync().await
            }),
        }
    }

    fn set_len(&self, len: u64) -> Result<()> {
        self.file.set_len(len).map_err(|error| io_error("resize", &self.path, &error))
    }
}

impl RealFile {
    /// Writes with direct I/O. Returns `None` if the file does not support it or the write is not
    /// block-aligned; the caller must then use a buffered write.
    fn try_write_direct(&self, offset: u64, data: &[u8], syncs: bool) -> Option<io::Result<()>> {
        let direct = self.direct.as_ref().filter(|_| is_block_aligned(offset, data))?;
        match direct.write_all_at(data, offset, syncs) {
            // The file system needs a larger alignment, or does not support the flags.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) =>
            {
                None
            }
            written => Some(written),
        }
    }
}

/// Alignment of file offsets, lengths and memory addresses for direct I/O.
const DIRECT_IO_ALIGNMENT: usize = 4096;

/// Maximum size of one direct write.
const MAX_WRITE_BYTES: usize = 4 << 20;

/// A larger buffer is freed after the write.
const MAX_RETAINED_BUFFER: usize = 64 << 10;

fn is_block_aligned(offset: u64, data: &[u8]) -> bool {
    offset.is_multiple_of(DIRECT_IO_ALIGNMENT as u64) && data.len().is_multiple_of(DIRECT_IO_ALIGNMENT)
}

/// A second handle to a file, opened with `O_DIRECT`.
struct DirectFile {
    file: File,
    /// Bounce buffer that gives the data an aligned address.
    buffer: Mutex<Vec<u8>>,
}

#[cfg(not(target_os = "linux"))]
impl DirectFile {
    fn open(_: &Path) -> Option<DirectFile> {
        None
    }

    fn write_all_at(&self, _: &[u8], _: u64, _: bool) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(target_os = "linux")]
impl DirectFile {
    /// Returns `None` if the file system does not support direct I/O.
    fn open(path: &Path) -> Option<DirectFile> {
        let flags = rustix::fs::OFlags::DIRECT.bits().cast_signed();
        let file = OpenOptions::new().write(true).custom_flags(flags).open(path).ok()?;
        Some(DirectFile { file, buffer: Mutex::default() })
    }

    fn write_all_at(&self, data: &[u8], mut offset: u64, syncs: bool) -> io::Result<()> {
        let flags = if syncs { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
        let mut buffer = self.buffer.lock();
        for chunk in data.chunks(MAX_WRITE_BYTES) {
            if buffer.len() < chunk.len() + DIRECT_IO_ALIGNMENT {
                buffer.resize(chunk.len() + DIRECT_IO_ALIGNMENT, 0);
            }
            let start = buffer.as_ptr().addr().next_multiple_of(DIRECT_IO_ALIGNMENT) - buffer.as_ptr().addr();
            let aligned = &mut buffer[start..start + chunk.len()];
            aligned.copy_from_slice(chunk);
            let mut rest = &*aligned;
            while !rest.is_empty() {
                match rustix::io::pwritev2(&self.file, &[io::IoSlice::new(rest)], offset, flags) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(count) => {
                        rest = &rest[count..];
                        offset += count as u64;
                    }
                    Err(Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if buffer.len() > MAX_RETAINED_BUFFER {
            *buffer = Vec::new();
        }
        Ok(())
    }
}
