//! [`Db`], the state that a node's transactions share.
//!
//! [`crate::node`] opens it, and adds the operations that run outside transactions.

use std::ops::Deref;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_raft::ShardId;
use hashbrown::HashSet;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::catalog::CoveredVersions;
use super::contention_queue::ContentionQueues;
use super::disk_full::DiskFullState;
use super::partial_changes::PartialChanges;
use super::proposals::ProposalBackoffs;
use super::read_leases::ReadLeases;
use super::snapshot_rounds::SnapshotRounds;
use crate::client::task_slot::TaskSlot;
use crate::cluster_version::{ClusterVersion, ROW_FORWARDING};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::serve::execute::{StatementWork, WorkResult};
use crate::rpc::TxnKey;
use crate::shards::router::Router;

/// A node's entry point to the transaction layer, and its gateway. It dereferences to the
/// [`Router`], which administers the shards and owns the leaseholders on this node.
pub struct Db {
    pub(crate) router: Arc<Router>,
    cluster_version: AtomicU32,
    pub(crate) open_txns: OpenTxnIds,
    pub(crate) read_leases: ReadLeases,
    /// The catalog versions of other shards that are known to be covered by one of the first shard.
    pub(crate) covered_versions: Mutex<CoveredVersions>,
    pub(crate) partial_changes: PartialChanges,
    /// One shard of each node that held leases when all were last asked; empty if unknown.
    pub(crate) shard_per_node: Mutex<Vec<ShardId>>,
    pub(crate) snapshot_rounds: SnapshotRounds,
    pub(crate) proposal_backoffs: ProposalBackoffs,
    pub(crate) contention_queues: Arc<ContentionQueues>,
    pub(crate) disk_full: DiskFullState,
    /// Claimed by the task that reports long snapshots.
    pub(crate) snapshot_reporter: TaskSlot,
    /// Keeps former leaseholders until their successors have had time to ask for them.
    pub(crate) retired_leaseholders: Mutex<Vec<Arc<Leaseholder>>>,
    /// See [`Db::resumed_txn_count`].
    pub(crate) resumed_txns: AtomicU64,
    /// The highest value that [`Db::gc_threshold`] has returned. A new leaseholder may report a
    /// lower one.
    pub(crate) gc_threshold: AtomicU64,
    pub(crate) broadcast_handler: OnceLock<BroadcastHandler>,
    pub(crate) statement_runner: OnceLock<StatementRunner>,
}

/// Handles a [`Db::broadcast`] from another node. Must not block.
pub type BroadcastHandler = Box<dyn Fn(Bytes) -> Bytes + Send + Sync>;

/// Starts a [shipped statement](crate::shipping). Must not block.
type StatementRunner = Box<dyn Fn(Arc<Db>, StatementWork, oneshot::Sender<WorkResult>) + Send + Sync>;

const STRIPES: usize = 16;

/// The ids of a gateway's open transactions.
#[derive(Default)]
pub(crate) struct OpenTxnIds([Mutex<HashSet<u64>>; STRIPES]);

impl OpenTxnIds {
    #[inline]
    pub(crate) fn stripe(&self, id: u64) -> &Mutex<HashSet<u64>> {
        &self.0[id as usize % STRIPES]
    }
}

impl Db {
    pub(crate) fn new(router: Router) -> Arc<Db> {
        Arc::new(Db {
            cluster_version: AtomicU32::new(router.config.cluster_version),
            router: Arc::new(router),
            open_txns: OpenTxnIds::default(),
            read_leases: ReadLeases::default(),
            covered_versions: Mutex::default(),
            partial_changes: PartialChanges::default(),
            shard_per_node: Mutex::default(),
            snapshot_rounds: SnapshotRounds::default(),
            proposal_backoffs: ProposalBackoffs::default(),
            contention_queues: Arc::default(),
            disk_full: DiskFullState::default(),
            snapshot_reporter: TaskSlot::default(),
            retired_leaseholders: Mutex::default(),
            resumed_txns: AtomicU64::new(0),
            gc_threshold: AtomicU64::new(0),
            broadcast_handler: OnceLock::new(),
            statement_runner: OnceLock::new(),
        })
    }

    /// Returns the cluster-wide name of this gateway's transaction `id`.
    pub(crate) fn txn_key(&self, id: u64) -> TxnKey {
        self.node_state.txn_key(id)
    }

    /// Returns those of `txns` that are open at this gateway.
    pub(crate) fn retain_open(&self, mut txns: Vec<TxnKey>) -> Vec<TxnKey> {
        txns.retain(|txn| {
            *txn == self.txn_key(txn.id) && self.open_txns.stripe(txn.id).lock().contains(&txn.id)
        });
        txns
    }

    /// Returns the number of rows from which a statement should use [`crate::Txn::insert_new`] and
    /// [`crate::Txn::update_unchanged`].
    #[inline]
    pub fn bulk_threshold_rows(&self) -> u64 {
        self.config.bulk_threshold_rows
    }

    /// Returns whether every gateway of the cluster writes forwarding entries.
    pub fn can_follow_rows(&self) -> bool {
        self.cluster_version() >= ROW_FORWARDING
    }

    /// Returns the newest version that this node knows to be active. It never decreases.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Records that all nodes have durably accepted `version`.
    pub fn activate_cluster_version(&self, version: ClusterVersion) {
        self.cluster_version.fetch_max(version, Ordering::Relaxed);
    }
}

impl Deref for Db {
    type Target = Router;

    #[inline]
    fn deref(&self) -> &Router {
        &self.router
    }
}
