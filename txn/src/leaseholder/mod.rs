//! The leaseholder side of transactions: the in-memory state of the node that holds a shard's
//! lease, and the evaluation of requests into effects.
//!
//! - [`concurrency`]: latches, the lock table and the timestamp cache. Read [`concurrency::latch`]
//!   first: it argues why no read is missed.
//! - [`commands`]: one file for each kind of request before the commit
//! - [`commit`]: one-phase and two-phase commit
//! - [`intents`]: transactions with intents, how readers push them, and intent resolution
//! - [`lease`]: the lease lifecycle, and recovery under a new lease
//! - [`snapshot_registry`]: the snapshots that garbage collection must preserve
//! - [`gc`], [`closed_timestamp`]: garbage collection, and closing timestamps for follower reads
//! - [`read_leases`]: promises to other nodes that a lookup table will not change
//! - [`catalog_version`]: the counter of catalog changes
//! - [`serve`], [`remote_txn`]: requests from other nodes' gateways
//! - [`node`]: the state shared by a node's leaseholders, and their access to the layers above
//!
//! The local gateway calls these functions directly; other gateways use RPCs ([`crate::rpc`]).
//! There is one [`Leaseholder`] per shard and lease. Its state is organized by user key, regardless
//! of range boundaries.

mod catalog_log;
pub mod catalog_version;
pub mod closed_timestamp;
pub mod commands;
pub mod commit;
pub mod concurrency;
pub mod gc;
pub mod intents;
pub mod lease;
pub(crate) mod load_sampler;
pub mod lock_waits;
pub(crate) mod node;
pub(crate) mod read_leases;
pub mod remote_txn;
pub mod serve;
mod size_report;
pub mod snapshot_registry;
pub(crate) mod strong_locks;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_kv::engine::Engine;
use cairn_kv::mvcc::TombstoneCache;
use cairn_raft::{Lease, ShardId, Store, injected};
use parking_lot::Mutex;

use self::catalog_version::CatalogCommitCounter;
use self::remote_txn::GatewayRegistry;
use self::snapshot_registry::SnapshotRegistry;
use self::strong_locks::WeakLockGate;
use crate::cluster_version::{ClusterVersion, FIRST_VERSION};
use crate::error::leaseholder_changed;
use crate::leaseholder::gc::CompactionTracker;
use crate::leaseholder::load_sampler::LoadSampler;
use crate::leaseholder::node::{LocalGateway, NodeState, Routing};
use crate::leaseholder::size_report::SizeReport;
use crate::{CancelToken, TestingKnobs, TxnError, UnavailableCause};
use commands::sequences::Sequences;
use commands::subscription::SpanSubscription;
use commit::two_phase::PreparedTxns;
use concurrency::committers::RecentCommitters;
use concurrency::last_write::LastWrites;
use concurrency::latch::{LatchSet, Latches};
use concurrency::lock_table::{LockOwner, LockTable};
use concurrency::slot::Slots;
use concurrency::timestamp_cache::TimestampCache;
use intents::async_resolve::ResolveQueue;
use intents::cleanup_batch::CleanupBatch;
use intents::holder::{IntentHolder, IntentHolders};
use lease::gate::Gate;
use lease::handover::Reservations;
use lease::keys::{ShardKeys, coverage_of};
use read_leases::GrantedLeases;

/// The in-memory state of one shard under one lease.
pub struct Leaseholder {
    pub store: Arc<Store>,
    /// Per-hash-slot read timestamps, writer counts and versions.
    pub slots: Arc<Slots>,
    /// The highest read timestamp of each key.
    pub cache: TimestampCache,
    /// The newest commit to each table and index.
    pub last_writes: LastWrites,
    /// The sessions of recent commits.
    pub committers: RecentCommitters,
    /// Counts and samples reads, locks and commits. Used only in a cluster.
    pub(crate) load_sampler: LoadSampler,
    size_report: Mutex<SizeReport>,
    /// The tombstone span cache.
    pub tombstone_spans: Arc<TombstoneCache>,
    /// The latches of in-flight writes.
    pub latches: Arc<Latches>,
    pub locks: Arc<LockTable>,
    /// `None` at the first shard, which holds the strong locks itself.
    weak_lock_gate: Option<WeakLockGate>,
    pub intent_holders: IntentHolders,
    /// The snapshots in use.
    pub snapshots: SnapshotRegistry,
    /// Delay between a commit and the resolution of its intents.
    resolve_lag: Duration,
    cleanup_batch: Mutex<CleanupBatch>,
    /// Resolve requests waiting to be sent to other shards, for commits anchored here.
    resolve_queue: ResolveQueue,
    /// Injected bugs.
    pub faults: TestingKnobs,
    pub(crate) shard_id: ShardId,
    /// The lease under which all this state is valid.
    pub(crate) lease: Lease,
    /// The shard's keys, or `None` if it owns the whole key space.
    keys: Option<ShardKeys>,
    /// The coverage checksum of those keys.
    pub(crate) coverage: u64,
    /// When the shard last gained keys from another one; zero if it never has.
    pub(crate) keys_gained_at: Timestamp,
    /// See [`Leaseholder::partial_change_at`].
    partial_change_at: AtomicU64,
    /// The transactions that are prepared here for a multi-shard commit.
    pub prepared: PreparedTxns,
    /// Whether the lease has begun with unresolved intents of transactions that had ended.
    has_inherited_commits: AtomicBool,
    /// Admits large transactions until their commit timestamp is fixed.
    large_commits: Gate,
    /// Admits the chunks of local scans.
    pub(crate) local_scans: Gate,
    /// Admits the requests that write intents.
    intent_batches: Gate,
    /// Admits the prepare steps that a separate vote follows.
    prepares: Gate,
    /// The monotonic time before which no move begins.
    settled_at: AtomicU64,
    /// The transactions of earlier leases that have been handed over.
    reservations: Reservations,
    read_leases: GrantedLeases,
    /// See [`crate::DbConfig::existence_lock_prefix`].
    existence_lock_prefix: Option<u8>,
    /// Serializes operations that move ranges out of the shard.
    range_move_lock: tokio::sync::Mutex<()>,
    /// A shard on other nodes that this one is to be merged into, and the monotonic time of the
    /// last such request.
    pub(crate) merge_target: Mutex<Option<(ShardId, u64)>>,
    node: Arc<NodeState>,
    routing: Weak<dyn Routing>,
    local_gateway: Weak<dyn LocalGateway>,
    /// Canceled when the lease ends.
    ended: CancelToken,
    /// Counts commits to the catalog.
    pub catalog_commits: Arc<CatalogCommitCounter>,
    /// Counts commits to the subscribed span.
    pub subscription: Arc<SpanSubscription>,
    /// Reads below it fail (invariant `gc-threshold`). It only rises, and may be ahead of the
    /// replicated threshold.
    gc_threshold: AtomicU64,
    /// Highest commit timestamp so far, except for those in `last_background_commit`.
    last_foreground_commit: AtomicU64,
    /// Highest timestamp of a large commit, or of one without a session, such as a job's heartbeat.
    last_background_commit: AtomicU64,
    resolution_queue: intents::resolve::ResolutionQueue,
    pub compactions: Mutex<CompactionTracker>,
    /// Remote gateways and their transactions.
    pub gateways: GatewayRegistry,
    sequences: Sequences,
}

/// The requesting transaction's own latches and intents, which must not block it.
#[derive(Clone, Copy, Default)]
pub struct OwnWrites<'a> {
    pub latch: Option<&'a Arc<LatchSet>>,
    pub holder: Option<&'a Arc<IntentHolder>>,
    /// Whether it may also hold latches at other shards ([`commit::two_phase`]).
    pub is_multi_shard: bool,
}

impl Leaseholder {
    /// Creates the state for a shard under `lease`.
    pub(crate) fn new(
        store: Arc<Store>,
        node: &Arc<NodeState>,
        routing: Weak<dyn Routing>,
        local_gateway: Weak<dyn LocalGateway>,
        shard_id: ShardId,
        lease: Lease,
    ) -> Leaseholder {
        let config = &node.config;
        let ranges = store.ranges();
        let keys = ShardKeys::of(&ranges, shard_id, config);
        let since = ranges.get(shard_id).map(|range| range.reassigned_at);
        let thresholds = store.thresholds();
        let floor = lease.start.max(thresholds.tombstone).max(thresholds.gc);
        let slots = Arc::new(Slots::default());
        let new_gaps = || {
            Arc::new(TombstoneCache::new(config.tombstone_span_min_keys, config.tombstone_span_lag_micros))
        };
        let tombstone_spans = new_gaps();
        let invalidated = if injected!(config.faults, stale_tombstone_cache) {
            new_gaps()
        } else {
            Arc::clone(&tombstone_spans)
        };
        Leaseholder {
            cache: TimestampCache::new(Arc::clone(&slots), floor),
            last_writes: LastWrites::new(floor),
            committers: RecentCommitters::default(),
            load_sampler: LoadSampler::default(),
            size_report: Mutex::default(),
            tombstone_spans,
            latches: Arc::new(Latches::new(Arc::clone(&slots), invalidated)),
            locks: LockTable::new(config.object_keys_start.clone()),
            weak_lock_gate: WeakLockGate::new(node, shard_id),
            intent_holders: IntentHolders::default(),
            snapshots: SnapshotRegistry::new(thresholds.gc),
            resolve_lag: Duration::from_micros(config.resolve_lag_micros),
            cleanup_batch: Mutex::default(),
            resolve_queue: ResolveQueue::default(),
            faults: config.faults,
            shard_id,
            lease,
            keys,
            coverage: coverage_of(&ranges.shard_spans(shard_id)),
            keys_gained_at: Timestamp(since.unwrap_or(0)),
            partial_change_at: AtomicU64::new(lease.start.0),
            prepared: PreparedTxns::default(),
            has_inherited_commits: AtomicBool::new(false),
            large_commits: Gate::default(),
            local_scans: Gate::default(),
            intent_batches: Gate::default(),
            prepares: Gate::default(),
            settled_at: AtomicU64::new(0),
            reservations: Reservations::default(),
            read_leases: GrantedLeases::default(),
            existence_lock_prefix: config.existence_lock_prefix,
            range_move_lock: tokio::sync::Mutex::default(),
            merge_target: Mutex::default(),
            node: Arc::clone(node),
            routing,
            local_gateway,
            ended: CancelToken::default(),
            catalog_commits: CatalogCommitCounter::new(
                config.catalog_span.clone(),
                lease.sequence,
                store.identity().store,
                Arc::downgrade(&store),
            ),
            subscription: SpanSubscription::new(config.subscribed_span.clone()),
            gc_threshold: AtomicU64::new(thresholds.gc.0),
            // Writes from before this lease may still need garbage collection.
            last_foreground_commit: AtomicU64::new(floor.0),
            last_background_commit: AtomicU64::new(0),
            resolution_queue: Default::default(),
            compactions: Mutex::default(),
            gateways: GatewayRegistry::default(),
            sequences: Sequences::new(store.env().clock.monotonic_nanos()),
            slots,
            store,
        }
    }

    /// Marks the lease as ended and wakes all waiters.
    pub fn end(&self) {
        self.ended.cancel();
    }

    #[inline]
    pub fn engine(&self) -> &dyn Engine {
        &**self.store.engine()
    }

    /// Returns the access to other shards and nodes. Fails if the node has stopped.
    fn routing(&self) -> Result<Arc<dyn Routing>, TxnError> {
        self.routing.upgrade().ok_or_else(leaseholder_changed)
    }

    /// Returns the active cluster version, or the lowest one if the node has stopped.
    fn cluster_version(&self) -> ClusterVersion {
        self.local_gateway.upgrade().map_or(FIRST_VERSION, |gateway| gateway.cluster_version())
    }

    /// Returns whether the node has stopped, after which no request to another shard can succeed.
    fn has_node_stopped(&self) -> bool {
        self.routing.strong_count() == 0
    }

    /// Allocates a lock table identity for a transaction of any gateway.
    #[inline]
    pub fn new_owner(&self) -> LockOwner {
        self.node.next_id.fetch_add(1, Ordering::SeqCst)
    }

    /// Fails if `read_ts` is below the GC threshold. Call this after opening the iterators
    /// (invariant `gc-threshold`).
    #[inline]
    pub fn check_not_collected(&self, read_ts: Timestamp) -> Result<(), TxnError> {
        let threshold = self.gc_threshold();
        if read_ts < threshold { Err(TxnError::SnapshotTooOld { read_ts, threshold }) } else { Ok(()) }
    }

    /// Returns the threshold below which reads fail. A shard with nothing to collect may store a
    /// lower one.
    #[inline]
    pub fn gc_threshold(&self) -> Timestamp {
        Timestamp(self.gc_threshold.load(Ordering::SeqCst))
    }

    /// Makes reads below `threshold` fail from now on.
    pub fn raise_gc_threshold(&self, threshold: Timestamp) {
        self.gc_threshold.fetch_max(threshold.0, Ordering::SeqCst);
    }

    /// Returns the *mark*: no partial schema change above it has guarded keys of this shard
    /// ([`crate::gateway::partial_changes`]). It only rises.
    #[inline]
    pub(crate) fn partial_change_at(&self) -> Timestamp {
        Timestamp(self.partial_change_at.load(Ordering::SeqCst))
    }

    /// Records a commit at `ts`.
    pub fn record_commit(&self, ts: Timestamp) {
        self.last_foreground_commit.fetch_max(ts.0, Ordering::SeqCst);
    }

    /// Like [`Leaseholder::record_commit`], for a commit that does not slow down intent resolution.
    fn record_background_commit(&self, ts: Timestamp) {
        self.last_background_commit.fetch_max(ts.0, Ordering::SeqCst);
    }

    /// Returns the highest commit timestamp.
    pub fn last_commit(&self) -> Timestamp {
        self.last_foreground_commit().max(Timestamp(self.last_background_commit.load(Ordering::SeqCst)))
    }

    fn last_foreground_commit(&self) -> Timestamp {
        Timestamp(self.last_foreground_commit.load(Ordering::SeqCst))
    }

    /// Returns the error for an ended lease, for cases in which a retry at this node cannot
    /// succeed.
    pub(crate) fn lease_ended(&self) -> TxnError {
        let node = self.store.identity().store;
        TxnError::Unavailable(UnavailableCause::NotLeaseholder { node, shard: self.shard_id })
    }
}
