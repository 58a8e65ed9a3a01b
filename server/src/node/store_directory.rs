//! A store's directory: its layout, format version and lock.
//!
//! ```text
//! cairn-data/
//!   FORMAT   layout version and creating Cairn version; written last when a store is created
//!   NODE     the node's cluster identity and peers; see `cluster::node_file`
//!   LOCK     flock: exclusive for a node, which writes its pid there; shared for `cairn debug`
//!   log/     the Raft log, accessed through `Disk`
//!   data/    RocksDB
//!   tmp/     spill files; emptied at startup
//!   history/ metrics and events for the web console; see `monitoring::history`
//!   BALLAST  holds disk space for an emergency; see `env::ballast`
//!   DAMAGED  present if the store is known to be damaged; see `repair`
//!   quarantine/  a damaged store that this one has replaced
//! ```

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::env::ballast::Ballast;
use crate::env::disk::create_directory;
use crate::error::{Error, Result, describe_io_error};

pub(crate) const LOG_DIR: &str = "log";
pub(crate) const DATA_DIR: &str = "data";
pub(crate) const TEMP_DIR: &str = "tmp";

/// Version of the layout above.
const FORMAT: u32 = 1;

/// Contents of the file `FORMAT`.
#[derive(Serialize, Deserialize)]
struct FormatFile {
    /// Version of the layout.
    format: u32,
    /// Version of Cairn that created the store. Informational only.
    created_by: String,
}

/// An open, locked directory.
#[derive(Debug)]
pub struct StoreDirectory {
    path: PathBuf,
    /// Held for its lock.
    _lock: File,
}

impl StoreDirectory {
    /// Opens and exclusively locks a store's directory, creating it if it is missing.
    pub fn open_or_create(path: &Path) -> Result<StoreDirectory> {
        create(path)?;
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut lock = options.open(path.join("LOCK")).map_err(|error| {
            Error::new(format!("cannot open the store in {}: {}", path.display(), describe_io_error(&error)))
        })?;
        take_lock(&mut lock, path, FlockOperation::NonBlockingLockExclusive)?;
        // Every start writes files. Without `FORMAT`, the directory may belong to someone else.
        if path.join("FORMAT").exists() {
            Ballast::new(path).release_if_needed();
        }
        let mut write_pid = || -> io::Result<()> {
            lock.set_len(0)?;
            lock.rewind()?;
            writeln!(lock, "{}", std::process::id())
        };
        write_pid().map_err(|error| {
            Error::new(format!("cannot write to {}: {}", path.display(), describe_io_error(&error)))
        })?;
        match read_format(path)? {
            Some(format) => check_format(path, &format)?,
            None => initialize(path)?,
        }
        let tmp = path.join(TEMP_DIR);
        let clear_tmp = || -> io::Result<()> {
            if tmp.exists() {
                fs::remove_dir_all(&tmp)?;
            }
            create_directory(&tmp)
        };
        clear_tmp().map_err(|error| {
            Error::new(format!("cannot empty {}: {}", tmp.display(), describe_io_error(&error)))
        })?;
        Ok(StoreDirectory { path: path.to_owned(), _lock: lock })
    }

    /// Opens a stopped store's directory without modifying it. Takes a shared lock, which keeps a
    /// node from starting but allows other readers.
    pub fn open_stopped(path: &Path) -> Result<StoreDirectory> {
        if !path.is_dir() {
            return Err(Error::new(format!("there is no directory {}", path.display())));
        }
        let Some(format) = read_format(path)? else {
            return Err(Error::new(format!(
                "{} is not a Cairn store: it has no file FORMAT",
                path.display()
            )));
        };
        check_format(path, &format)?;
        let mut lock = File::open(path.join("LOCK")).map_err(|error| {
            Error::new(format!("cannot open {}/LOCK: {}", path.display(), describe_io_error(&error)))
        })?;
        take_lock(&mut lock, path, FlockOperation::NonBlockingLockShared)?;
        Ok(StoreDirectory { path: path.to_owned(), _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn log_dir(&self) -> PathBuf {
        self.path.join(LOG_DIR)
    }

    /// Returns the directory for temporary files, which is emptied when a node opens the store.
    pub fn temp_dir(&self) -> PathBuf {
        self.path.join(TEMP_DIR)
    }

    /// Returns the directory of the node's recorded metrics and events, which may not exist.
    pub fn history_dir(&self) -> PathBuf {
        self.path.join("history")
    }

    /// Returns RocksDB's directory.
    pub fn data_dir(&self) -> PathBuf {
        self.path.join(DATA_DIR)
    }
}

fn create(path: &Path) -> Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if path.exists() {
        return Err(Error::new(format!("{} cannot have a store: it is no directory", path.display())));
    }
    let create_dir = || -> io::Result<()> {
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            create_directory(parent)?;
        }
        // Only the owner may read the data.
        fs::DirBuilder::new().mode(0o700).create(path)?;
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
    };
    create_dir().map_err(|error| {
        Error::new(format!(
            "cannot create the store directory {}: {}",
            path.display(),
            describe_io_error(&error)
        ))
    })
}

fn take_lock(lock: &mut File, path: &Path, operation: FlockOperation) -> Result<()> {
    match flock(&*lock, operation) {
        Ok(()) => Ok(()),
        // Only readers hold the lock. The pid in the file is stale: it belongs to the last node.
        Err(rustix::io::Errno::WOULDBLOCK)
            if flock(&*lock, FlockOperation::NonBlockingLockShared).is_ok() =>
        {
            let path = path.display();
            Err(Error::new(format!(
                "the store in {path} is being inspected by `cairn debug`: stop that process first"
            )))
        }
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            let _ = lock.take(32).read_to_string(&mut holder);
            let holder = match holder.trim() {
                "" => "another process".to_owned(),
                id => format!("process {id}"),
            };
            Err(Error::new(format!("the store in {} is in use by {holder}", path.display())))
        }
        Err(error) => Err(Error::new(format!(
            "cannot lock the store in {}: {}",
            path.display(),
            describe_io_error(&error.into())
        ))),
    }
}

fn read_format(path: &Path) -> Result<Option<FormatFile>> {
    let text = match fs::read_to_string(path.join("FORMAT")) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => {
            let message = format!("cannot read {}/FORMAT: {}", path.display(), describe_io_error(&error));
            return Err(Error::new(message));
        }
    };
    let format = toml::from_str(&text)
        .map_err(|_| Error::new(format!("the file {}/FORMAT is damaged", path.display())))?;
    Ok(Some(format))
}

fn check_format(path: &Path, format: &FormatFile) -> Result<()> {
    if format.format > FORMAT {
        return Err(Error::new(format!(
            "the store in {} has format {}, and this cairn knows formats up to {FORMAT}: use a newer cairn",
            path.display(),
            format.format
        )));
    }
    Ok(())
}

/// Creates the store's layout in an empty directory.
fn initialize(path: &Path) -> Result<()> {
    let has_foreign_files = |path: &Path| -> io::Result<bool> {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let name = entry.file_name();
            // Accept the leftovers of an interrupted initialization: our own entries, without any
            // data.
            let ours = match name.to_str() {
                Some("LOCK" | "FORMAT.new" | "tmp") => true,
                Some("log" | "data") => fs::read_dir(entry.path())?.next().is_none(),
                _ => false,
            };
            if !ours {
                return Ok(true);
            }
        }
        Ok(false)
    };
    let create_error = |error: io::Error| {
        Error::new(format!("cannot create a store in {}: {}", path.display(), describe_io_error(&error)))
    };
    if has_foreign_files(path).map_err(create_error)? {
        return Err(Error::new(format!(
            "the directory {} is not empty and not a Cairn store: name another one with --store",
            path.display()
        )));
    }
    let write_layout = || -> io::Result<()> {
        create_directory(&path.join(LOG_DIR))?;
        create_directory(&path.join(DATA_DIR))?;
        let format = FormatFile { format: FORMAT, created_by: crate::VERSION.to_owned() };
        let text = toml::to_string(&format).map_err(io::Error::other)?;
        let mut file = File::create(path.join("FORMAT.new"))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(path.join("FORMAT.new"), path.join("FORMAT"))?;
        File::open(path)?.sync_all()
    };
    write_layout().map_err(create_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(result: Result<StoreDirectory>) -> String {
        result.expect_err("refused").to_string()
    }

    #[test]
    fn store_is_created_once_and_locked_exclusively() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let open = StoreDirectory::open_or_create(&path).unwrap();
        let in_use = format!("the store in {} is in use by process {}", path.display(), std::process::id());
        assert_eq!(error_of(StoreDirectory::open_or_create(&path)), in_use);
        assert_eq!(error_of(StoreDirectory::open_stopped(&path)), in_use);
        drop(open);
        let readers = [(); 2].map(|()| StoreDirectory::open_stopped(&path).unwrap());
        assert!(error_of(StoreDirectory::open_or_create(&path)).contains("inspected by `cairn debug`"));
        drop(readers);
        StoreDirectory::open_or_create(&path).unwrap();
    }

    #[test]
    fn rejects_foreign_newer_and_corrupt_directories() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("s");
        fs::create_dir(&path).unwrap();
        fs::write(path.join("thesis.tex"), "x").unwrap();
        assert!(error_of(StoreDirectory::open_or_create(&path)).contains("not empty and not a Cairn store"));
        fs::remove_file(path.join("thesis.tex")).unwrap();
        drop(StoreDirectory::open_or_create(&path).unwrap());

        fs::write(path.join("FORMAT"), "format = 2\ncreated_by = \"9\"\n").unwrap();
        assert!(error_of(StoreDirectory::open_or_create(&path)).contains("use a newer cairn"));
        fs::write(path.join("FORMAT"), "form").unwrap();
        assert!(error_of(StoreDirectory::open_or_create(&path)).contains("is damaged"));
        // A store that lost its FORMAT file must not be mistaken for an empty directory.
        fs::remove_file(path.join("FORMAT")).unwrap();
        fs::write(path.join("log/1"), "x").unwrap();
        assert!(error_of(StoreDirectory::open_or_create(&path)).contains("not a Cairn store"));
        assert!(
            error_of(StoreDirectory::open_stopped(&root.path().join("no"))).contains("there is no directory")
        );
    }
}
