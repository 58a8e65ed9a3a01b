//! The public interface of a store: one node's Raft log, shard replicas and storage engine.
//!
//! Methods that change state submit work to the Raft loop (the `driver` module) and wait for the
//! result. Queries read the leases, leaders and descriptors that the loop has published.

mod catch_up_budget;
pub(crate) mod checksum;
pub(crate) mod cluster;
mod disk_health;
pub(crate) mod driver;
mod early_apply;
pub mod fault_points;
pub(crate) mod flush;
pub(crate) mod logger;
pub(crate) mod message_handling;
pub(crate) mod metrics;
pub(crate) mod open;
pub(crate) mod range_cache;
mod ranges;
mod reachability;
pub(crate) mod replica_tombstone;
mod split_merge;
pub(crate) mod waiter;
mod watchdog;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::changes::ChangeBuffer;
use cairn_kv::damage::DamageFlag;
use cairn_kv::effects::Effects;
use cairn_kv::engine::{Cf, SharedEngine};
use cairn_kv::env::{BoxFuture, Env, NodeId};
use cairn_kv::hlc::Hlc;
use cairn_kv::stats::StatsDelta;
use cairn_kv::thresholds::{self, Thresholds};
use cairn_kv::{Timestamp, boxed, local_keys};
use parking_lot::{Mutex, RwLock};
use prost::Message as _;

use crate::command::{RangeDescriptor, ReplicaRole, ShardDescriptor, decode_shard_state, encode_command};
use crate::lease::changes::{LeaseChanges, LeaseNotifier};
use crate::lease::closed_timestamp::{ClosedTimestamp, ClosedTimestamps};
use crate::lease::fortification::Fortification;
use crate::lease::promise::Promises;
use crate::liveness::{ClockReading, LivenessConfig, StoreLiveness};
use crate::replica::Replica;
use crate::replica::membership::{self, ReplicaChange};
use crate::snapshot::{SnapshotConfig, SnapshotQueue};
use crate::store::fault_points::{FaultHook, FaultPoint};
use crate::wal::segment::Identity;
use cluster::Cluster;
use driver::{Inspector, RaftLoop, WorkItem, WorkQueue};
use flush::FlushState;
use metrics::StoreMetrics;
use range_cache::RangeCache;
pub use ranges::Ranges;
pub use reachability::RelayRoutes;
use waiter::CommitNotifier;

/// Identifies a shard. Never reused.
pub type ShardId = u64;

/// Identifies a range. The first range of a shard has the shard's id.
pub type RangeId = u64;

/// Id of a cluster's first store.
pub const FIRST_STORE: NodeId = 1;

/// The shard that a cluster starts with. It initially has all keys, and keeps the lowest ones when
/// it splits.
pub const FIRST_SHARD: ShardId = 1;

/// Polling interval while waiting for a clock or a replica to catch up.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Number of retries of a leadership transfer whose target is still catching up.
const TRANSFER_RETRIES: usize = 3;

/// Sizes and limits of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Size of a full log segment. A new store starts with smaller ones.
    pub segment_bytes: u64,
    /// Flush after this many log bytes, so that a restart takes under 1 s (invariant
    /// `command-size-limit`).
    pub flush_log_bytes: u64,
    /// Flush after this many written keys.
    pub flush_keys: u64,
    /// Flush when the memtables reach this size.
    pub flush_memtable_bytes: u64,
    /// How far ahead of the clock its durable bound is set (invariant `clock-bound`). With peers,
    /// this is capped at half of [`LivenessConfig::support`].
    pub hlc_lead_micros: u64,
    /// Size of the log retained for lagging followers. A follower that lags further gets a
    /// snapshot.
    pub log_bytes_for_followers: u64,
    pub snapshot: SnapshotConfig,
    /// Used only if the store has peers.
    pub liveness: LivenessConfig,
    /// Once this is set, the store sends no snapshots and serves no follower reads (invariant
    /// `damage-does-not-spread`).
    pub damage: DamageFlag,
    /// Injected bugs. Empty in production.
    pub faults: StoreTestingKnobs,
}

impl Default for StoreConfig {
    fn default() -> StoreConfig {
        StoreConfig {
            segment_bytes: 64 << 20,
            flush_log_bytes: 32 << 20,
            flush_keys: 200_000,
            flush_memtable_bytes: 64 << 20,
            hlc_lead_micros: 1_000_000,
            log_bytes_for_followers: 64 << 20,
            snapshot: SnapshotConfig::default(),
            liveness: LivenessConfig::default(),
            damage: DamageFlag::default(),
            faults: StoreTestingKnobs::default(),
        }
    }
}

/// The identity and initial replicas of a new store.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// The cluster to join, or `None` to create one.
    pub cluster: Option<[u8; 16]>,
    /// The store's id within the cluster.
    pub store: NodeId,
    /// The stores of the first shard's initial voters. Empty if the store joins an existing
    /// cluster, which will give it replicas.
    pub voters: Vec<NodeId>,
}

impl Default for BootstrapConfig {
    /// The only store of a new cluster.
    fn default() -> BootstrapConfig {
        BootstrapConfig { cluster: None, store: FIRST_STORE, voters: vec![FIRST_STORE] }
    }
}

/// Deliberate bugs, which tests enable to prove that the simulator finds them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreTestingKnobs {
    /// Calls the hook at each [`FaultPoint`]. This is not a bug.
    pub fault_points: bool,
    /// The log is written but never synced.
    pub skip_sync: bool,
    /// Support is granted before it is durable, and a restarted store skips the monotonic wait
    /// before voting.
    pub skip_support_sync: bool,
    /// A proposal is acknowledged as soon as the leader has it, without a quorum.
    pub ack_before_quorum: bool,
    /// A closed timestamp takes effect before its log index is applied.
    pub close_early: bool,
    /// A restart ignores the durable HLC bound and the timestamps of replayed entries.
    pub hlc_back_after_restart: bool,
    /// The log is truncated up to the applied index before the engine is flushed.
    pub truncate_before_flush: bool,
    /// A leader serves reads for as long as it believes that it leads.
    pub serve_beyond_support: bool,
    /// Replicas campaign and vote regardless of the support that their stores have granted.
    pub ignore_promises: bool,
    /// A restarted store votes immediately, ignoring the support granted before the restart.
    pub vote_after_restart: bool,
    /// A leader keeps serving after starting a leadership transfer, until it hears from the new
    /// leader.
    pub serve_during_transfer: bool,
    /// A new leader serves under the lease of an earlier term.
    pub lease_of_older_term: bool,
    /// A leader keeps using the voters from the start of its term for fortification.
    pub keep_old_voters: bool,
    /// The commit index is not persisted with new entries.
    pub forget_commits: bool,
    /// A former leader forwards its proposals to the new leader, and commands apply regardless
    /// of their lease.
    pub forward_proposals: bool,
    /// A leader proposes each command a second time, and duplicates are applied.
    pub propose_twice: bool,
    /// A split that creates a shard does not end the old shard's lease.
    pub keep_lease_at_shard_split: bool,
    /// A frozen shard takes a new lease without waiting for the outcome of its merge.
    pub merge_unfrozen: bool,
    /// A store requests and installs a snapshot even if it overlaps other local replicas.
    pub overlapping_snapshots: bool,
    /// Snapshots omit the `history` column family.
    pub snapshot_without_history: bool,
    /// A snapshot is ingested without a redo marker.
    pub no_redo_marker: bool,
    /// Recovery accepts a torn last record.
    pub accept_torn_tail: bool,
    /// Compaction filters use a threshold that is neither replicated nor flushed.
    pub filter_ahead_of_threshold: bool,
}

/// The right to serve a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Increases with every new lease (invariant `apply-at-most-once`).
    pub sequence: u64,
    /// Earlier leases served only below this timestamp. It is the low-water mark of the timestamp
    /// cache.
    pub start: Timestamp,
}

/// A replica's replication progress, as seen by its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub store: NodeId,
    /// The replica id.
    pub replica: u64,
    pub role: ReplicaRole,
    /// Highest log index known to be on the replica.
    pub matched: u64,
    /// Whether the replica is close enough to the commit index to become a voter.
    pub is_caught_up: bool,
    /// Whether the replica is receiving a snapshot or needs entries that were truncated.
    pub needs_snapshot: bool,
    /// Time since the replica's last response, or `None` if it has not responded in this term.
    pub since_last_response: Option<Duration>,
}

/// The log position at which a command was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Raft log index.
    pub index: u64,
}

/// The reason why a proposal failed or has an unknown outcome.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Definitely not applied: the lease changed or the store is rejecting new work.
    #[error("shard is not available: {0}")]
    Unavailable(String),
    /// The command or its result exceeds a size limit (invariant `command-size-limit`).
    #[error("{what} of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// A noun for what is too large.
        what: &'static str,
        /// Encoded size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The command may or may not take effect, for example because the log failed. Reported as
    /// SQLSTATE 40003.
    #[error("outcome unknown: {0}")]
    Ambiguous(String),
}

/// The reason why a store failed to open or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// A storage error.
    #[error(transparent)]
    Kv(#[from] cairn_kv::Error),
    /// The store belongs to another cluster, or its log and engine do not match.
    #[error("{0}")]
    Mismatch(String),
    /// An older binary, which had one Raft group per range, has divided the store.
    #[error(
        "it has several ranges with a Raft log each, which this version cannot read. Its data is unchanged. \
         Start it with the previous version, dump it with pg_dump, and restore the dump into a new cluster. \
         If default_transaction_isolation was serializable, keep that default with \
         ALTER SYSTEM SET default_transaction_isolation = 'serializable'"
    )]
    LogPerRange,
}

/// Maximum size of an encoded command (invariant `command-size-limit`).
pub const MAX_COMMAND_BYTES: usize = 4 << 20;

/// A store's counters since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Log entries applied.
    pub commits: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// Bytes written to the log, padding included.
    pub log_bytes: u64,
    /// Flushes completed.
    pub flushes: u64,
    /// Replicas visited by periodic work. Idle replicas should not add to this.
    pub visits: u64,
    /// Snapshot bytes sent, excluding retransmissions.
    pub snapshot_bytes_sent: u64,
}

/// The future that opens a store. It is boxed because an unboxed future's code is instantiated in
/// every crate that awaits it.
pub type OpenFuture = BoxFuture<'static, Result<Arc<Store>, StoreError>>;

/// One node's Raft log, shard replicas and storage engine.
pub struct Store {
    pub(crate) inner: Arc<StoreInner>,
}

impl Store {
    /// Opens or creates the store on `env.disk` and `engine`.
    ///
    /// Recovery rejects a corrupt log, discards a torn tail and replays unflushed entries. Shards
    /// in which this store is the only voter elect it and take their leases.
    pub fn open(env: Env, engine: SharedEngine, config: StoreConfig) -> OpenFuture {
        Store::open_or_bootstrap(env, engine, config, BootstrapConfig::default())
    }

    /// Like [`Store::open`], but bootstraps a new store with the given configuration.
    pub fn open_or_bootstrap(
        env: Env,
        engine: SharedEngine,
        config: StoreConfig,
        bootstrap: BootstrapConfig,
    ) -> OpenFuture {
        Box::pin(async move {
            let inner = open::open(env, engine, config, bootstrap).await?;
            Ok(Arc::new(Store { inner }))
        })
    }

    /// Returns a new timestamp. Waits for a log write if the durable HLC bound must be raised first
    /// (invariant `clock-bound`).
    pub async fn now(&self) -> Result<Timestamp, ProposeError> {
        loop {
            if let Some(now) = self.try_now() {
                return Ok(now);
            }
            Box::pin(self.inner.submit(|reply| WorkItem::RaiseBound { reply })).await?;
        }
    }

    /// Like [`Store::now`], but returns `None` instead of waiting. Raises the bound in the
    /// background if the clock is about to reach it.
    #[inline]
    pub fn try_now(&self) -> Option<Timestamp> {
        let now = self.inner.hlc.try_now()?;
        if self.inner.bound_is_near_to(now) {
            self.inner.raise_bound_in_background();
        }
        Some(now)
    }

    pub fn hlc(&self) -> &Hlc {
        &self.inner.hlc
    }

    /// Returns the recently applied versions, for the change feed.
    pub fn change_buffer(&self) -> &ChangeBuffer {
        &self.inner.change_buffer
    }

    /// Returns the engine, for local reads.
    pub fn engine(&self) -> &SharedEngine {
        &self.inner.engine
    }

    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    pub fn identity(&self) -> Identity {
        self.inner.identity
    }

    /// Returns the shard's lease if this store believes that it holds it. Reads must also check
    /// [`Store::can_serve`].
    pub fn lease(&self, shard: ShardId) -> Option<Lease> {
        self.inner.leases.read().get(&shard).map(|(lease, _)| *lease)
    }

    /// Returns the shards whose leases this store believes that it holds, in ascending order.
    pub fn leased_shards(&self) -> Vec<ShardId> {
        self.inner.leases.read().keys().copied().collect()
    }

    /// Returns the node that leads the shard or is about to, according to the local replica.
    /// Without a local replica, uses the range cache.
    pub fn leaseholder_hint(&self, shard: ShardId) -> Option<NodeId> {
        let leader = self.inner.leaders.read().get(&shard).copied();
        if leader.is_some() || self.descriptor(shard).is_some() {
            return leader;
        }
        self.inner.range_cache.read().leases.get(&shard).map(|(_, node)| *node)
    }

    /// Returns the range cache's view of all ranges in the cluster. It covers all keys but may be
    /// stale. Unknown keys are attributed to the first shard, with generation zero.
    pub fn cached_ranges(&self) -> Arc<Ranges> {
        self.inner.cached_ranges()
    }

    /// Adds descriptors from other stores to the range cache.
    pub fn update_range_cache(&self, ranges: Vec<RangeDescriptor>) {
        if !ranges.is_empty() && self.inner.range_cache.write().update(ranges.into_iter().map(Arc::new)) {
            self.inner.lease_notifier.notify();
        }
    }

    /// Records in the range cache that `node` acquired a shard's lease with this sequence number.
    pub fn update_cached_lease(&self, shard: ShardId, sequence: u64, node: NodeId) {
        {
            let mut cache = self.inner.range_cache.write();
            if cache.leases.get(&shard).is_some_and(|(newest, _)| *newest >= sequence) {
                return;
            }
            cache.leases.insert(shard, (sequence, node));
        }
        if self.descriptor(shard).is_none() {
            self.inner.lease_notifier.notify();
        }
    }

    /// Sets the stores with which this one exchanges heartbeats even if they share no shard. This
    /// detects failed gateways and faulty clocks, and measures round trips.
    pub fn set_members(&self, nodes: impl IntoIterator<Item = NodeId>) {
        let others = nodes.into_iter().filter(|node| *node != self.inner.identity.store).collect();
        *self.inner.cluster.members.write() = others;
    }

    /// Returns the estimated round-trip time to `node`, or zero if it is unknown.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.inner.cluster.liveness.read().round_trip(node)
    }

    /// Returns whether `node` is expected to send heartbeats, but has sent none for a full support
    /// duration. A node that has not been heard from since startup counts only if it shares a shard
    /// with this store, and gets a longer grace period.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.inner.cluster.is_unresponsive(node, &*self.inner.env.clock)
    }

    /// Reports in all further heartbeats that this node is drained.
    pub fn set_drained(&self) {
        self.inner.cluster.liveness.write().is_drained = true;
    }

    /// Returns whether this node is drained, or another one was at its last heartbeat.
    pub fn is_drained(&self, node: NodeId) -> bool {
        let liveness = self.inner.cluster.liveness.read();
        liveness.drained_peers.contains(&node) || liveness.is_drained && node == self.inner.identity.store
    }

    /// Returns whether this store currently supports `node` in store liveness.
    pub fn supports(&self, node: NodeId) -> bool {
        self.inner.cluster.liveness.read().supports(node).is_some()
    }

    /// Subscribes to changes of [`Store::lease`], [`Store::leaseholder_hint`], the local or cached
    /// set of shards ([`Ranges::shard_ids`]), and whether this store has all keys.
    pub fn lease_changes(&self) -> LeaseChanges {
        LeaseChanges::subscribe(&self.inner.lease_notifier)
    }

    /// Returns whether this store has never had peers. If so, no other store has ever held a lease.
    #[inline]
    pub fn is_alone(&self) -> bool {
        !self.inner.cluster.has_peers()
    }

    /// Waits until reads at the current time can be served under `lease`. Returns false if the
    /// lease has ended.
    pub async fn wait_for_support(&self, shard: ShardId, lease: Lease) -> bool {
        let mut changes = self.lease_changes();
        loop {
            let Some(fortification) = self.inner.fortification(shard, lease) else { return false };
            let changed = fortification.changed();
            if self.can_serve(shard, lease, self.inner.hlc.reading()) {
                return true;
            }
            tokio::select! {
                biased;
                () = changed => {}
                _ = changes.changed() => {}
                // Also poll, because the wall clock may need to catch up.
                () = self.inner.env.runtime.sleep(CATCH_UP_POLL_INTERVAL) => {}
            }
        }
    }

    /// Returns the maximum clock offset between nodes.
    pub fn max_offset(&self) -> Duration {
        Duration::from_micros(self.inner.config.liveness.max_offset_micros)
    }

    /// Advances the hybrid clock to another node's reading. Returns false if the reading exceeds
    /// the maximum clock offset.
    pub fn observe(&self, seen: Timestamp) -> bool {
        if self.is_alone() {
            self.inner.hlc.observe(seen);
            return true;
        }
        self.inner.observe(seen)
    }

    /// Returns whether this store may serve a read at `read_ts` under `lease` (invariant
    /// `liveness-support`).
    ///
    /// `read_ts` plus the maximum clock offset must be below the time until which no other leader
    /// can exist. The hybrid clock is advanced to `read_ts`, so that the next lease starts above it
    /// on any store.
    pub fn can_serve(&self, shard: ShardId, lease: Lease, read_ts: Timestamp) -> bool {
        let is_ahead = read_ts > self.inner.hlc.last();
        let mut until = self.serves_until(shard, lease);
        if until == Timestamp::MAX && self.inner.cluster.has_peers() {
            // A sole voter may gain peers later. Limit reads to the maximum offset, which no
            // correct clock exceeds.
            let wall = Timestamp::from_micros(self.inner.env.clock.wall_micros());
            until = wall.add_micros(self.inner.config.liveness.max_offset_micros);
        }
        if until < Timestamp::MAX {
            self.inner.hlc.observe(read_ts.min(until));
        }
        // If the read advanced the clock, check again. The lease may have been given up in between,
        // based on the lower clock value.
        read_ts < until && (!is_ahead || read_ts < self.serves_until(shard, lease))
    }

    pub(crate) fn serves_until(&self, shard: ShardId, lease: Lease) -> Timestamp {
        match self.inner.leases.read().get(&shard) {
            Some((held, _))
                if *held == lease && injected!(self.inner.config.faults, serve_beyond_support) =>
            {
                Timestamp::MAX
            }
            Some((held, fortification)) if *held == lease => match fortification.until() {
                Timestamp::MAX => Timestamp::MAX,
                until => until.sub_micros(self.inner.config.liveness.max_offset_micros),
            },
            _ => Timestamp::ZERO,
        }
    }

    /// Returns the highest garbage collection thresholds of any shard on this store.
    pub fn thresholds(&self) -> Thresholds {
        self.inner.engine.thresholds()
    }

    /// Replicates and applies a command that was evaluated under the shard's `lease`. Completes
    /// when the command is applied locally.
    ///
    /// On an idle single-node store, the caller's task steps Raft, syncs the log and applies the
    /// command itself. Otherwise the command joins a batch. Dropping the future does not cancel the
    /// command.
    pub async fn propose(
        &self,
        shard: ShardId,
        lease: Lease,
        effects: Effects,
    ) -> Result<Applied, ProposeError> {
        self.propose_with_notifier(shard, lease, effects, None).await
    }

    /// Like [`Store::propose`], but may set `notifier` earlier, once the command is durable and
    /// certain to apply. A caller that does other work at that point must poll this future to
    /// completion soon, because the Raft loop is blocked until then.
    pub async fn propose_with_notifier(
        &self,
        shard: ShardId,
        lease: Lease,
        effects: Effects,
        notifier: Option<CommitNotifier>,
    ) -> Result<Applied, ProposeError> {
        let bytes = effects.encoded_len();
        if bytes > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { what: "command", bytes, limit: MAX_COMMAND_BYTES });
        }
        let payload = encode_command(lease.sequence, &effects);
        let clock = &*self.inner.env.clock;
        let _span = crate::child_span!("raft.propose", shard, bytes);
        let began = clock.monotonic_nanos();
        let outcome = self
            .inner
            .submit_with_notifier(notifier, |reply| WorkItem::Propose {
                shard,
                lease,
                payload,
                effects,
                reply,
            })
            .await;
        self.inner.metrics.propose.observe(clock.monotonic_nanos() - began);
        outcome
    }

    /// Returns the ranges of the local replicas.
    pub fn ranges(&self) -> Arc<Ranges> {
        self.inner.ranges()
    }

    /// Transfers the shard's leadership and lease to the replica on `to`, for example during a
    /// drain.
    ///
    /// This store stops serving the shard and asks the target to campaign immediately. If the
    /// transfer fails, this store may lead again. Proposals in flight are not lost. Returns an
    /// error if this store is not the leader or the target is lagging.
    #[boxed]
    pub async fn transfer_leadership(&self, shard: ShardId, to: NodeId) -> Result<(), ProposeError> {
        let transfer = async || {
            self.inner.submit(|reply| WorkItem::TransferLeadership { shard, to, reply }).await.map(|_| ())
        };
        for _ in 0..TRANSFER_RETRIES {
            match transfer().await {
                // The target may only be missing its batched appends
                // ([`crate::replica::append_batching`]).
                Err(ProposeError::Unavailable(_)) if self.lease(shard).is_some() => {}
                outcome => return outcome,
            }
            self.inner.env.runtime.sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        transfer().await
    }

    /// Ends [`Store::is_alone`] for good, and starts store liveness. Does nothing the second time.
    /// Fails if the support file cannot be written.
    pub async fn enable_peers(&self) -> Result<(), ProposeError> {
        self.inner.enable_peers().await.map_err(|error| ProposeError::Unavailable(error.to_string()))
    }

    /// Adds a learner on `store` unless it already has a replica. The learner then catches up in
    /// the background.
    ///
    /// As with all membership changes, this store must lead the shard, and a rejected change may be
    /// retried.
    pub async fn add_learner(&self, shard: ShardId, store: NodeId) -> Result<(), ProposeError> {
        // Start store liveness before proposing the entry that adds the first peer, while this
        // store has promised nothing.
        self.enable_peers().await?;
        self.change(shard, ReplicaChange::AddLearner(store)).await
    }

    /// Enters a joint configuration that makes the replicas on these stores the voters. The leader
    /// leaves the joint configuration by itself. See [`Store::change_voters`].
    pub async fn begin_voter_change(&self, shard: ShardId, voters: &[NodeId]) -> Result<(), ProposeError> {
        self.change(shard, ReplicaChange::Voters(voters.to_vec())).await
    }

    /// Makes the replicas on these stores the shard's voters, and waits until the joint
    /// configuration has ended.
    ///
    /// New voters must have caught up. Former voters become learners. If this store is demoted, it
    /// first transfers leadership, and the new leader completes the change.
    pub async fn change_voters(&self, shard: ShardId, voters: &[NodeId]) -> Result<(), ProposeError> {
        self.begin_voter_change(shard, voters).await?;
        self.fault_point(FaultPoint::VoterChangeBegun, shard).await;
        let mut target = voters.to_vec();
        target.sort_unstable();
        target.dedup();
        loop {
            let changed = self.inner.members_changed.notified();
            let Some(descriptor) = self.descriptor(shard) else {
                return Err(ProposeError::Ambiguous(format!("shard {shard} is not in this store any more")));
            };
            if !membership::is_joint(&descriptor) {
                let voters = descriptor.replicas.iter().filter(|r| r.role() == ReplicaRole::Voter);
                let mut voters: Vec<NodeId> = voters.map(|r| r.store).collect();
                voters.sort_unstable();
                if voters == target {
                    return Ok(());
                }
                return Err(ProposeError::Ambiguous(format!("shard {shard} has other voters since")));
            }
            tokio::select! {
                biased;
                reason = self.failed() => return Err(ProposeError::Ambiguous(reason)),
                () = changed => {}
            }
        }
    }

    /// Removes the shard's learner from `store`.
    pub async fn remove_replica(&self, shard: ShardId, store: NodeId) -> Result<(), ProposeError> {
        self.change(shard, ReplicaChange::Remove(store)).await
    }

    async fn change(&self, shard: ShardId, change: ReplicaChange) -> Result<(), ProposeError> {
        self.inner.submit(|reply| WorkItem::ChangeReplicas { shard, change, reply }).await.map(|_| ())
    }

    /// Returns the shard's applied descriptor, or `None` if there is no local replica.
    pub fn descriptor(&self, shard: ShardId) -> Option<Arc<ShardDescriptor>> {
        self.inner.descriptors.read().get(&shard).cloned()
    }

    /// Returns the progress of the shard's replicas, or `None` if this store is not the leader.
    pub async fn progress(&self, shard: ShardId) -> Option<Vec<ReplicaProgress>> {
        let progress = |inner: &StoreInner, replica: &mut Replica| {
            replica.progress(inner.read_clocks(), &inner.cluster.liveness.read())
        };
        self.inspect(shard, progress).await.ok()?
    }

    /// Returns whether raising the shard's thresholds to `target` would release any garbage. The
    /// leaseholder raises them only then, so an idle shard writes nothing.
    pub async fn has_garbage(&self, shard: ShardId, target: Thresholds) -> Result<bool, ProposeError> {
        let check = move |inner: &StoreInner, replica: &mut Replica| {
            let current = thresholds::read_for_shard(&*inner.engine, &replica.descriptor().start);
            current.map(|current| replica.has_garbage(current, target))
        };
        self.inspect(shard, check).await?.map_err(|error| ProposeError::Unavailable(error.to_string()))
    }

    /// Takes the size changes of a shard's ranges since the previous call, omitting unchanged
    /// ranges. A range's delta includes those of ranges merged into it, and changes to keys that it
    /// has since split off.
    pub async fn take_stats_deltas(
        &self,
        shard: ShardId,
    ) -> Result<BTreeMap<RangeId, StatsDelta>, ProposeError> {
        self.inspect(shard, |_, replica| replica.take_stats_deltas()).await
    }

    /// Calls `read` on a shard's replica within the Raft loop. Fails if there is no local replica.
    async fn inspect<T: Send + 'static>(
        &self,
        shard: ShardId,
        read: impl FnOnce(&StoreInner, &mut Replica) -> T + Send + 'static,
    ) -> Result<T, ProposeError> {
        let result = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&result);
        let read: Inspector = Box::new(move |inner, replica| *slot.lock() = Some(read(inner, replica)));
        self.inner.submit(|reply| WorkItem::Inspect { shard, read, reply }).await?;
        result
            .lock()
            .take()
            .ok_or_else(|| ProposeError::Unavailable(format!("no shard {shard} in this store")))
    }

    /// Closes a timestamp for a shard; see [`ClosedTimestamp`]. The caller must be
    /// the leaseholder and must have ensured that it can serve a read at `upto`, and that no commit
    /// at or below it is in flight or can still occur.
    pub async fn close_timestamp(&self, shard: ShardId, upto: Timestamp) -> Result<(), ProposeError> {
        self.inner.submit(|reply| WorkItem::CloseTimestamp { shard, upto, reply }).await.map(|_| ())
    }

    /// Returns the shard's applied index in the engine, or `None` if there is no local replica.
    pub fn applied(&self, shard: ShardId) -> cairn_kv::Result<Option<u64>> {
        let mut state = Vec::new();
        let found = self.inner.engine.get(Cf::Local, &local_keys::shard_state(shard), &mut state)?;
        found.then(|| decode_shard_state(shard, &state).map(|state| state.index)).transpose()
    }

    /// Returns the local replica's closed timestamp, unless it is unknown or the store is damaged.
    pub fn closed_timestamp(&self, shard: ShardId) -> Option<ClosedTimestamp> {
        self.inner.closed_timestamps.get(shard).filter(|_| !self.inner.config.damage.is_set())
    }

    /// Returns whether `seen` is still valid. A reader must call this after reading from the
    /// engine, because a snapshot may have replaced the replica's data in the meantime.
    pub fn is_closed_ts_valid(&self, shard: ShardId, seen: ClosedTimestamp) -> bool {
        self.inner.closed_timestamps.is_still_valid(shard, seen) && !self.inner.config.damage.is_set()
    }

    /// Flushes the engine and truncates the log up to the flushed index.
    pub async fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush_and_truncate().await
    }

    /// Waits while flushes or compactions are falling behind. Bulk writers call this before each
    /// command, so that memory stays bounded on a slow disk.
    pub async fn throttle_bulk_write(&self) -> Result<(), StoreError> {
        self.inner.throttle_bulk_write().await
    }

    /// Shuts down cleanly: rejects further proposals and flushes, so that the next open has nothing
    /// to replay.
    pub async fn close(&self) -> Result<(), StoreError> {
        self.inner.cluster.is_closed.store(true, Ordering::SeqCst);
        self.inner.queue.lock().refusal.get_or_insert_with(|| "the store is closed".into());
        self.inner.withdraw_leases();
        self.inner.flush_and_truncate().await
    }

    /// Returns whether the store rejects commands, because it was closed or has failed.
    pub fn is_closed(&self) -> bool {
        self.inner.is_closed()
    }

    /// Returns the reason if the store has failed, for example on a log or engine write.
    pub fn failure(&self) -> Option<String> {
        let queue = self.inner.queue.lock();
        if queue.failed { queue.refusal.clone() } else { None }
    }

    /// Waits until the store fails and returns the reason. The node must then exit.
    pub async fn failed(&self) -> String {
        loop {
            let notified = self.inner.failure.notified();
            if let Some(reason) = self.failure() {
                return reason;
            }
            notified.await;
        }
    }

    pub fn metrics(&self) -> &StoreMetrics {
        &self.inner.metrics
    }

    pub fn stats(&self) -> StoreStats {
        self.inner.stats.get()
    }
}

/// The state shared by a store's tasks.
pub(crate) struct StoreInner {
    /// For tasks that outlive the call that starts them.
    this: Weak<StoreInner>,
    pub(crate) env: Env,
    pub(crate) engine: SharedEngine,
    pub(crate) config: StoreConfig,
    pub(crate) identity: Identity,
    pub(crate) hlc: Hlc,
    pub(crate) change_buffer: ChangeBuffer,
    pub(crate) queue: Mutex<WorkQueue>,
    pub(crate) leases: RwLock<BTreeMap<ShardId, (Lease, Arc<Fortification>)>>,
    /// Locked before `leases`.
    pub(crate) promises: Promises,
    /// The store that leads each shard, as far as the local replica knows.
    leaders: RwLock<BTreeMap<ShardId, NodeId>>,
    lease_notifier: LeaseNotifier,
    pub(crate) cluster: Cluster,
    pub(crate) snapshot_queue: Arc<SnapshotQueue>,
    pub(crate) closed_timestamps: ClosedTimestamps,
    descriptors: RwLock<BTreeMap<ShardId, Arc<ShardDescriptor>>>,
    ranges: RwLock<Arc<Ranges>>,
    split_merge_locks: Mutex<BTreeMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
    fault_hook: std::sync::OnceLock<FaultHook>,
    range_cache: RwLock<RangeCache>,
    members_changed: tokio::sync::Notify,
    pub(crate) flush: FlushState,
    pub(crate) stats: StatCounters,
    pub(crate) metrics: StoreMetrics,
    pub(crate) failure: tokio::sync::Notify,
    raising_bound: AtomicBool,
}

impl StoreInner {
    pub(crate) fn new(
        this: Weak<StoreInner>,
        env: Env,
        engine: SharedEngine,
        config: StoreConfig,
        identity: Identity,
        hlc: Hlc,
        liveness: StoreLiveness,
    ) -> StoreInner {
        // Enforce a minimum lead, or the bound could never get ahead of the clock.
        let hlc_lead_micros = config.hlc_lead_micros.max(1_000);
        let config = StoreConfig { hlc_lead_micros, ..config };
        let promises = Promises::new(config.liveness.max_offset_micros);
        StoreInner {
            this,
            env,
            engine,
            config,
            identity,
            hlc,
            change_buffer: ChangeBuffer::default(),
            queue: Mutex::default(),
            leases: RwLock::default(),
            promises,
            leaders: RwLock::default(),
            lease_notifier: LeaseNotifier::default(),
            cluster: Cluster::new(liveness),
            snapshot_queue: Arc::default(),
            closed_timestamps: ClosedTimestamps::default(),
            descriptors: RwLock::default(),
            ranges: RwLock::default(),
            split_merge_locks: Mutex::default(),
            fault_hook: std::sync::OnceLock::new(),
            range_cache: RwLock::default(),
            members_changed: tokio::sync::Notify::new(),
            flush: FlushState::default(),
            stats: StatCounters::default(),
            metrics: StoreMetrics::default(),
            failure: tokio::sync::Notify::new(),
            raising_bound: AtomicBool::new(false),
        }
    }

    /// Returns an `Arc` of `self`.
    pub(crate) fn shared(&self) -> Arc<StoreInner> {
        self.this.upgrade().expect("the store is owned by an Arc")
    }

    /// Starts accepting work.
    pub(crate) fn start(&self, raft_loop: RaftLoop) {
        self.queue.lock().idle = Some(Box::new(raft_loop));
    }

    pub(crate) fn publish_lease(&self, shard: ShardId, lease: Option<(Lease, Arc<Fortification>)>) {
        let mut leases = self.leases.write();
        // A batch that was already running must not restore a lease after the store has closed or
        // failed.
        let lease = lease.filter(|_| self.queue.lock().refusal.is_none());
        let now = lease.as_ref().map(|(lease, _)| *lease);
        let before = match lease {
            Some(lease) => leases.insert(shard, lease),
            None => leases.remove(&shard),
        };
        drop(leases);
        if before.map(|(lease, _)| lease) != now {
            self.lease_notifier.notify();
        }
    }

    /// Publishes a shard's leader and lease according to its local replica. `None` means that there
    /// is no local replica.
    pub(crate) fn publish_leadership(&self, shard: ShardId, replica: Option<&Replica>) {
        self.publish_leader(shard, replica.and_then(Replica::leader));
        self.publish_lease(shard, replica.and_then(Replica::leadership));
    }

    fn publish_leader(&self, shard: ShardId, leader: Option<NodeId>) {
        let mut leaders = self.leaders.write();
        let before = match leader {
            Some(leader) => leaders.insert(shard, leader),
            None => leaders.remove(&shard),
        };
        drop(leaders);
        if before != leader {
            self.lease_notifier.notify();
        }
    }

    /// Returns the ranges of the local replicas.
    pub(crate) fn ranges(&self) -> Arc<Ranges> {
        Arc::clone(&self.ranges.read())
    }

    /// Returns the range cache's view of all ranges in the cluster.
    pub(crate) fn cached_ranges(&self) -> Arc<Ranges> {
        Arc::clone(&self.range_cache.read().ranges)
    }

    fn fortification(&self, shard: ShardId, lease: Lease) -> Option<Arc<Fortification>> {
        let leases = self.leases.read();
        leases
            .get(&shard)
            .filter(|(held, _)| *held == lease)
            .map(|(_, fortification)| Arc::clone(fortification))
    }

    /// Publishes a shard's new descriptor. `None` means that the local replica is gone.
    pub(crate) fn publish_descriptor(&self, shard: ShardId, descriptor: Option<Arc<ShardDescriptor>>) {
        self.publish_descriptors([(shard, descriptor)]);
    }

    /// Publishes several descriptor changes atomically.
    pub(crate) fn publish_descriptors(
        &self,
        changes: impl IntoIterator<Item = (ShardId, Option<Arc<ShardDescriptor>>)>,
    ) {
        let changes: Vec<_> = changes.into_iter().collect();
        let applied = changes.iter().filter_map(|(_, descriptor)| descriptor.as_ref());
        let applied: Vec<_> =
            applied.flat_map(|descriptor| descriptor.range_descriptors()).map(Arc::new).collect();
        let shards_changed = self.range_cache.write().update(applied.iter().cloned());
        let before = self.ranges();
        let unchanged = before.iter().filter(|range| changes.iter().all(|(shard, _)| *shard != range.shard));
        let ranges = Arc::new(Ranges::new(unchanged.chain(&applied)));
        let mut descriptors = self.descriptors.write();
        for (shard, descriptor) in changes {
            match descriptor {
                Some(descriptor) => descriptors.insert(shard, descriptor),
                None => descriptors.remove(&shard),
            };
        }
        *self.ranges.write() = Arc::clone(&ranges);
        let stores = descriptors.values().flat_map(|d| d.replicas.iter().map(|r| r.store));
        let peers = stores.filter(|store| *store != self.identity.store).collect();
        if self.cluster.has_peers() && !self.cluster.peers.read().is_superset(&peers) {
            self.begin_grace_period();
        }
        *self.cluster.peers.write() = peers;
        drop(descriptors);
        self.members_changed.notify_waiters();
        if shards_changed
            || before.shard_ids() != ranges.shard_ids()
            || before.cover_all_keys() != ranges.cover_all_keys()
        {
            self.lease_notifier.notify();
        }
    }

    /// Withdraws all leases, so that the store serves nothing.
    pub(crate) fn withdraw_leases(&self) {
        self.leases.write().clear();
        self.lease_notifier.notify();
    }

    pub(crate) fn read_clocks(&self) -> ClockReading {
        ClockReading::read(&self.hlc, &*self.env.clock)
    }

    /// Returns whether less than half of the HLC bound's lead remains.
    pub(crate) fn bound_is_near(&self) -> bool {
        self.hlc.bound() < self.hlc.propose_bound(self.hlc_lead_micros() / 2)
    }

    fn bound_is_near_to(&self, now: Timestamp) -> bool {
        self.hlc.bound() < now.add_micros(self.hlc_lead_micros() / 2)
    }

    /// Raises the HLC bound before a caller has to wait for it. Only use of the clock triggers
    /// this, so an idle store never syncs.
    fn raise_bound_in_background(self: &Arc<Self>) {
        if self.raising_bound.swap(true, Ordering::AcqRel) {
            return;
        }
        let inner = Arc::clone(self);
        let raise = async move {
            // The next caller that needs the bound will see any failure.
            let _ = inner.submit(|reply| WorkItem::RaiseBound { reply }).await;
            inner.raising_bound.store(false, Ordering::Release);
        };
        self.env.runtime.spawn("hlc bound", Box::pin(raise));
    }
}

/// Counters behind [`StoreStats`].
#[derive(Default)]
pub(crate) struct StatCounters {
    pub(crate) commits: AtomicU64,
    pub(crate) syncs: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) flushes: AtomicU64,
    pub(crate) visits: AtomicU64,
    pub(crate) snapshot_bytes_sent: AtomicU64,
}

impl StatCounters {
    fn get(&self) -> StoreStats {
        StoreStats {
            commits: self.commits.load(Ordering::Relaxed),
            syncs: self.syncs.load(Ordering::Relaxed),
            log_bytes: self.log_bytes.load(Ordering::Relaxed),
            flushes: self.flushes.load(Ordering::Relaxed),
            visits: self.visits.load(Ordering::Relaxed),
            snapshot_bytes_sent: self.snapshot_bytes_sent.load(Ordering::Relaxed),
        }
    }
}
