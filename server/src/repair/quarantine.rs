//! Moves a damaged store into the subdirectory `quarantine`.
//!
//! The running node only creates `quarantine.new` and restarts. The next process moves the files
//! before it opens any, and repeats that after a crash. It is then a new node with an empty store,
//! so no Raft replica has forgotten a vote or an acknowledged entry. The quarantine directory is a
//! complete store, which `cairn debug` and `cairn recover` can read.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use crate::cluster::node_file::NODE_FILE;
use crate::env::disk::create_directory;
use crate::error::{Error, Result, describe_io_error};
use crate::node::store_directory::{DATA_DIR, LOG_DIR};

/// The node file of a quarantined store.
pub const FORMER_NODE_FILE: &str = "quarantine/NODE";

/// The file in a store's directory that marks it as damaged. It contains the reason.
const DAMAGE_FILE: &str = "DAMAGED";

const FINISHED: &str = "quarantine";
const UNFINISHED: &str = "quarantine.new";

/// The subdirectories that hold a store's data.
const DATA_DIRECTORIES: [&str; 2] = [LOG_DIR, DATA_DIR];

/// Returns whether `store` contains a quarantined store.
pub(crate) fn exists(store: &Path) -> bool {
    store.join(FINISHED).exists()
}

/// Returns the size of the files that a quarantine would keep.
pub(crate) fn size_bytes(store: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for name in DATA_DIRECTORIES {
        // The engine may delete a file meanwhile.
        let files = fs::read_dir(store.join(name))?.flatten().flat_map(|file| file.metadata());
        bytes += files.map(|file| file.len()).sum::<u64>();
    }
    Ok(bytes)
}

/// Durably decides that the next start quarantines the store.
pub(crate) fn begin(store: &Path) -> io::Result<()> {
    create_directory(&store.join(UNFINISHED))
}

/// Completes a quarantine that has begun. The caller must hold the store's lock.
pub fn finish(store: &Path) -> Result<()> {
    let target = store.join(UNFINISHED);
    if !target.exists() {
        return Ok(());
    }
    let move_files = || -> io::Result<()> {
        for name in DATA_DIRECTORIES.into_iter().chain([NODE_FILE, DAMAGE_FILE]) {
            if store.join(name).exists() && !target.join(name).exists() {
                fs::rename(store.join(name), target.join(name))?;
            }
        }
        fs::copy(store.join("FORMAT"), target.join("FORMAT"))?;
        File::open(target.join("FORMAT"))?.sync_all()?;
        File::create(target.join("LOCK"))?;
        File::open(&target)?.sync_all()?;
        DATA_DIRECTORIES.iter().try_for_each(|name| create_directory(&store.join(name)))?;
        fs::rename(&target, store.join(FINISHED))?;
        File::open(store)?.sync_all()
    };
    move_files().map_err(|error| {
        Error::new(format!(
            "cannot quarantine the store in {}: {}",
            store.display(),
            describe_io_error(&error)
        ))
    })?;
    tracing::warn!(directory = %store.join(FINISHED).display(), "quarantined the damaged store");
    Ok(())
}

/// Returns why the store in `directory` is marked as damaged, if it is.
pub fn read_damage(directory: &Path) -> Option<String> {
    let reason = fs::read(directory.join(DAMAGE_FILE)).ok()?;
    Some(String::from_utf8_lossy(&reason).trim_end().to_owned())
}

pub(crate) fn write_damage(directory: &Path, reason: &str) -> io::Result<()> {
    let mut file = File::create(directory.join(DAMAGE_FILE))?;
    writeln!(file, "{reason}")?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}
