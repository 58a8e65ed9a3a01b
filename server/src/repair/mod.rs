//! Detects a damaged store and replaces it from the other nodes.
//!
//! The unit of repair is the whole store, not one replica. All replicas share the log and the SST
//! files, and RocksDB cannot compact a corrupt file away, even after its keys are deleted.
//!
//! - The engine sets the store's [`DamageFlag`] on a checksum error. [`consistency`] looks for such
//!   errors in the background, and also sets the flag if a replica differs from the majority.
//! - [`replace`] transfers the leases, and decides whether the cluster can do without the store.
//! - [`quarantine`] moves the files aside, so that the node joins again under a new id.

pub mod consistency;
pub mod quarantine;
pub mod replace;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use cairn_kv::damage::DamageFlag;
use cairn_kv_rocks::RocksEngine;
use cairn_raft::ShardId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::http::metrics::Metrics;

/// The file in a store's directory that marks it as damaged. It contains the reason.
const DAMAGE_FILE: &str = "DAMAGED";

/// What a node knows about the integrity of its store and shards.
pub struct RepairState {
    pub damage: DamageFlag,
    /// Set once the engine is open.
    pub engine: Arc<OnceLock<Arc<RocksEngine>>>,
    directory: PathBuf,
    damage_found: Arc<Notify>,
    /// Becomes true when the process must restart to quarantine its store.
    must_restart: watch::Sender<bool>,
    /// The shards whose replicas differed without a majority in this node's last check.
    inconsistent_shards: Mutex<BTreeSet<ShardId>>,
    /// Serializes checks.
    check_lock: tokio::sync::Mutex<()>,
}

impl RepairState {
    /// Creates the state of the store in `directory`, which stays damaged if it was before.
    pub fn new(directory: &Path) -> RepairState {
        let damage_found = Arc::new(Notify::new());
        let (path, found) = (directory.to_owned(), Arc::clone(&damage_found));
        let damage = DamageFlag::with_listener(move |reason| {
            tracing::error!(reason, "found damage in the store");
            if let Err(error) = write_damage(&path, reason) {
                tracing::warn!(%error, "could not mark the store's directory as damaged");
            }
            found.notify_one();
        });
        if let Some(reason) = read_damage(directory) {
            damage.set(&reason);
        }
        RepairState {
            damage,
            engine: Arc::default(),
            directory: directory.to_owned(),
            damage_found,
            must_restart: watch::Sender::new(false),
            inconsistent_shards: Mutex::default(),
            check_lock: tokio::sync::Mutex::default(),
        }
    }

    /// Adds the current values to `metrics`.
    pub fn register(&self, metrics: &mut Metrics) {
        metrics.gauge("store_damaged", "1 if the node runs on a damaged store", self.damage.is_set().into());
        let help = "1 if the node has replaced a damaged store, until its quarantine directory is removed";
        metrics.gauge("store_quarantined", help, quarantine::exists(&self.directory).into());
        let help = "Shards whose replicas differed without a majority in this node's last consistency check";
        metrics.gauge("shards_inconsistent", help, self.inconsistent_shards.lock().len() as u64);
    }
}

/// Returns why the store in `directory` is marked as damaged, if it is.
pub fn read_damage(directory: &Path) -> Option<String> {
    let reason = fs::read(directory.join(DAMAGE_FILE)).ok()?;
    Some(String::from_utf8_lossy(&reason).trim_end().to_owned())
}

fn write_damage(directory: &Path, reason: &str) -> io::Result<()> {
    let mut file = File::create(directory.join(DAMAGE_FILE))?;
    writeln!(file, "{reason}")?;
    file.sync_all()?;
    File::open(directory)?.sync_all()
}
