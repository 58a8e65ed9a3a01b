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
use std::sync::Arc;

use cairn_kv::damage::DamageFlag;
use cairn_raft::ShardId;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::http::metrics::Metrics;
use crate::node::env::StoreVolume;

/// What a node knows about the integrity of its store and shards.
pub struct RepairState {
    pub damage: DamageFlag,
    volume: Arc<dyn StoreVolume>,
    damage_found: Arc<Notify>,
    /// Becomes true when the process must restart to quarantine its store.
    must_restart: watch::Sender<bool>,
    /// The shards whose replicas differed without a majority in this node's last check.
    inconsistent_shards: Mutex<BTreeSet<ShardId>>,
    /// Serializes checks.
    check_lock: tokio::sync::Mutex<()>,
}

impl RepairState {
    /// Creates the state of the store on `volume`, which stays damaged if it was before.
    pub fn new(volume: Arc<dyn StoreVolume>) -> RepairState {
        let damage_found = Arc::new(Notify::new());
        let (marked, found) = (Arc::clone(&volume), Arc::clone(&damage_found));
        let damage = DamageFlag::with_listener(move |reason| {
            tracing::error!(reason, "found damage in the store");
            if let Err(error) = marked.mark_damaged(reason) {
                tracing::warn!(%error, "could not mark the store's directory as damaged");
            }
            found.notify_one();
        });
        if let Some(reason) = volume.damage() {
            damage.set(&reason);
        }
        RepairState {
            damage,
            volume,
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
        metrics.gauge("store_quarantined", help, self.volume.has_quarantine().into());
        let help = "Shards whose replicas differed without a majority in this node's last consistency check";
        metrics.gauge("shards_inconsistent", help, self.inconsistent_shards.lock().len() as u64);
    }
}
