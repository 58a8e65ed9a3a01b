//! Moves a damaged store into the subdirectory `quarantine`, and replaces its node id.
//!
//! The running node only creates `quarantine.new` and restarts. The next process moves the files
//! before it opens any, and repeats that after a crash. It is then a new node with an empty store,
//! so no Raft replica has forgotten a vote or an acknowledged entry. The quarantine directory is a
//! complete store, which `cairn debug` and `cairn recover` can read.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use cairn_txn::Db;

use super::DAMAGE_FILE;
use crate::cluster::node_file::NodeFile;
use crate::cluster::{NodeState, registry};
use crate::env::disk::create_directory;
use crate::error::{Error, Result, describe_io_error};
use crate::node::layers::retry_until_available;

const FINISHED: &str = "quarantine";
const UNFINISHED: &str = "quarantine.new";

/// The subdirectories that hold a store's data.
const DATA_DIRECTORIES: [&str; 2] = ["log", "data"];

/// Returns whether `store` contains a quarantined store.
pub(super) fn exists(store: &Path) -> bool {
    store.join(FINISHED).exists()
}

/// Returns the size of the files that a quarantine would keep.
pub(super) fn size_bytes(store: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for name in DATA_DIRECTORIES {
        // The engine may delete a file meanwhile.
        let files = fs::read_dir(store.join(name))?.flatten().flat_map(|file| file.metadata());
        bytes += files.map(|file| file.len()).sum::<u64>();
    }
    Ok(bytes)
}

/// Durably decides that the next start quarantines the store.
pub(super) fn begin(store: &Path) -> io::Result<()> {
    create_directory(&store.join(UNFINISHED))
}

/// Completes a quarantine that has begun. The caller must hold the store's lock.
pub fn finish(store: &Path) -> Result<()> {
    let target = store.join(UNFINISHED);
    if !target.exists() {
        return Ok(());
    }
    let move_files = || -> io::Result<()> {
        for name in DATA_DIRECTORIES.into_iter().chain(["NODE", DAMAGE_FILE]) {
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

/// Returns the RPC addresses of the quarantined store's peers, if there is such a store. A node
/// without an identity must join them, even if it was started without `--join`.
pub fn former_peers(store: &Path) -> Result<Vec<String>> {
    Ok(NodeFile::open(&store.join(FINISHED))?.peers().into_iter().map(|peer| peer.rpc_address).collect())
}

/// Decommissions the node id of the quarantined store, if there is one, so that the leaseholders
/// replace its replicas without waiting for the dead node timeout.
pub async fn decommission_former_id(state: &NodeState, db: &Arc<Db>) -> Result<()> {
    let own = db.store().identity();
    let former = NodeFile::open(&state.repair.directory.join(FINISHED))?.identity();
    let Some(former) = former.filter(|former| former.cluster == own.cluster && former.node != own.store)
    else {
        return Ok(());
    };
    let nodes = [former.node];
    let outcome =
        retry_until_available(db, || registry::set_decommissioning(db, &nodes, true, allow_any)).await;
    let outcome = outcome.unwrap_or_else(|error| Err(error.message().to_owned()));
    outcome.map_err(|reason| Error::new(format!("cannot decommission node {}: {reason}", former.node)))
}

/// The new id takes the place of the old one, so enough nodes remain.
fn allow_any(_: &[crate::cluster::message::Peer]) -> Result<(), String> {
    Ok(())
}
