//! What a leaseholder needs from its node.
//!
//! The leaseholders of a node share a [`NodeState`]. They reach the layers above only through two
//! traits: [`Routing`] for other shards and nodes, and [`LocalGateway`] for transactions. They hold
//! both by weak references, because the node owns them.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;
use cairn_raft::ShardId;
use parking_lot::Mutex;

use super::Leaseholder;
use super::commands::fragment::FragmentRunner;
use super::lock_waits::LockWaitCounters;
use super::serve::execute::{StatementWork, WorkResult};
use super::strong_locks::StrongLocks;
use crate::cluster_version::ClusterVersion;
use crate::rpc::inline_tasks::InlineSpawner;
use crate::rpc::{NodeId, RequestBody, ResponseBody, TxnKey};
use crate::sequence::{Sequence, SequenceState};
use crate::{CancelToken, DbConfig, TxnError};

/// The state that the leaseholders of a node share with each other and with its gateway.
pub(crate) struct NodeState {
    pub(crate) id: NodeId,
    /// Distinguishes the transactions of this run of the node from those of earlier runs.
    epoch: u64,
    pub(crate) config: DbConfig,
    /// The next transaction id or lock owner. They share the counter, so that a local transaction
    /// can use its id as its lock owner at all leaseholders.
    pub(crate) next_id: AtomicU64,
    /// This node's leaseholders, including those whose lease has ended.
    pub(crate) recent_leaseholders: Mutex<Vec<Weak<Leaseholder>>>,
    pub(crate) strong_locks: Arc<StrongLocks>,
    pub(crate) lock_waits: LockWaitCounters,
    pub(crate) fragment_runner: OnceLock<FragmentRunner>,
    /// See [`crate::Db::pause_gc`].
    pub(crate) is_gc_paused: AtomicBool,
    /// Runs cleanup after a commit has been acknowledged.
    pub(super) inline_tasks: InlineSpawner,
}

/// Reaches other shards and nodes.
pub(crate) trait Routing: Send + Sync {
    /// Returns the id of the shard that owns `key`, according to the range cache.
    fn shard_of(&self, key: &[u8]) -> ShardId;

    /// Returns the leaseholders that serve on this node.
    fn leaseholders(&self) -> Vec<Arc<Leaseholder>>;

    /// Sends an idempotent request to the leaseholder of a shard, which may be on this node. The
    /// future does not keep the node alive.
    fn send_to_shard(
        &self,
        shard_id: ShardId,
        body: RequestBody,
    ) -> BoxFuture<'static, Result<ResponseBody, TxnError>>;

    /// Sends one request to a node, regardless of leases. Returns `None` if it does not respond.
    fn send_to_node(&self, node: NodeId, body: RequestBody) -> BoxFuture<'_, Option<ResponseBody>>;

    /// Executes a change that another node has requested from `leaseholder`.
    fn change_shard<'a>(
        &'a self,
        leaseholder: &'a Leaseholder,
        change: ShardChange,
    ) -> BoxFuture<'a, Result<(), TxnError>>;
}

/// A change to the ranges or the lease of a shard ([`crate::shards::admin`]).
pub(crate) enum ShardChange {
    /// Merges the range that starts at this key into its left neighbor.
    MergeRange(Bytes),
    /// Moves the buckets from this key on to a new shard.
    SplitOffBuckets(Bytes),
    SplitOffSpans(Vec<(Bytes, Bytes)>),
    MergeInto(ShardId),
    TransferLease(NodeId),
}

/// The gateway on the leaseholder's node.
pub(crate) trait LocalGateway: Send + Sync {
    /// Has a worker run a shipped statement. The worker has stopped using the locks when the result
    /// arrives.
    fn run_statement(self: Arc<Self>, work: StatementWork) -> BoxFuture<'static, WorkResult>;

    /// See [`crate::Db::cluster_version`].
    fn cluster_version(&self) -> ClusterVersion;

    /// Returns those of `txns` that are still open at the gateway of `node`, if it responds.
    fn filter_open_txns(&self, node: NodeId, txns: Vec<TxnKey>) -> BoxFuture<'_, Option<Vec<TxnKey>>>;

    /// Returns the highest GC threshold that the history pins allow ([`crate::history_pin`]). Fails
    /// if they cannot be read.
    fn max_gc_threshold(self: Arc<Self>) -> BoxFuture<'static, Result<Timestamp, TxnError>>;

    /// Advances the stored state of `sequence` by up to `count` values, in a transaction of its
    /// own. Fails with [`TxnError::LockTimeout`] if the key is locked.
    fn log_sequence_values<'a>(
        self: Arc<Self>,
        sequence: &'a Sequence,
        count: u64,
        cancel: &'a CancelToken,
    ) -> BoxFuture<'a, Result<LoggedValues, TxnError>>;
}

/// The result of [`LocalGateway::log_sequence_values`].
pub(crate) struct LoggedValues {
    pub(crate) before: SequenceState,
    pub(crate) after: SequenceState,
    /// The number of values between the two states.
    pub(crate) count: u64,
    pub(crate) commit_ts: Timestamp,
}

impl NodeState {
    pub(crate) fn new(id: NodeId, epoch: u64, config: DbConfig, inline_tasks: InlineSpawner) -> NodeState {
        NodeState {
            id,
            epoch,
            config,
            next_id: AtomicU64::new(1),
            recent_leaseholders: Mutex::default(),
            strong_locks: Arc::default(),
            lock_waits: LockWaitCounters::default(),
            fragment_runner: OnceLock::new(),
            is_gc_paused: AtomicBool::new(false),
            inline_tasks,
        }
    }

    /// Returns the cluster-wide name of this node's transaction `id`.
    pub(crate) fn txn_key(&self, id: u64) -> TxnKey {
        TxnKey { node: self.id, epoch: self.epoch, id }
    }
}
