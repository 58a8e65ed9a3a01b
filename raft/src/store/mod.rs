//! The public interface of a store: one node's Raft log, range replicas and storage engine.
//!
//! Methods that change state submit work to the Raft loop (the `driver` module) and wait for the
//! result. Queries read the leases, leaders and descriptors that the loop has published.

pub(crate) mod cluster;
pub(crate) mod driver;
pub(crate) mod flush;
pub(crate) mod logger;
pub(crate) mod message_handling;
pub(crate) mod metrics;
pub(crate) mod open;
pub(crate) mod range_cache;
pub(crate) mod replica_tombstone;
pub(crate) mod waiter;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::engine::{Cf, SharedEngine};
use cairn_kv::env::{BoxFuture, Env, NodeId};
use cairn_kv::hlc::Hlc;
use cairn_kv::stats::StatsDelta;
use cairn_kv::thresholds::Thresholds;
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, injected, local_keys};
use parking_lot::{Mutex, RwLock};
use prost::Message as _;

use crate::command::{RangeDescriptor, ReplicaRole, SplitReason, decode_range_state, encode_command};
use crate::lease::changes::{LeaseChanges, LeaseNotifier};
use crate::lease::closed_timestamp::{ClosedTimestamp, ClosedTimestamps};
use crate::lease::fortification::Fortification;
use crate::liveness::{ClockReading, LivenessConfig, StoreLiveness};
use crate::replica::membership::{self, ReplicaChange};
use crate::replica::{Reassignment, Replica};
use crate::snapshot::{SnapshotConfig, SnapshotQueue};
use crate::wal::segment::Identity;
use cluster::Cluster;
use driver::{RaftLoop, WorkItem, WorkQueue};
use flush::FlushState;
use metrics::StoreMetrics;
use range_cache::RangeCache;
use waiter::CommitNotifier;

/// Identifies a range. Never reused.
pub type RangeId = u64;

/// Id of a cluster's first store.
pub const FIRST_STORE: NodeId = 1;

/// The range that a cluster starts with. It initially has all keys, and keeps the lowest ones when
/// it splits.
pub const FIRST_RANGE: RangeId = 1;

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
    /// this is capped at half the maximum clock offset.
    pub hlc_lead_micros: u64,
    /// Size of the log retained for lagging followers. A follower that lags further gets a
    /// snapshot.
    pub log_bytes_for_followers: u64,
    pub snapshot: SnapshotConfig,
    /// Used only if the store has peers.
    pub liveness: LivenessConfig,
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
            faults: StoreTestingKnobs::default(),
        }
    }
}

/// The leaseholder's hint about where to search for intent blocks ([`cairn_kv::mvcc::block`]) that
/// a split must divide.
#[derive(Clone, Debug)]
pub struct IntentBlockHint {
    /// No such block starts before this key, or will until the split completes.
    pub key: Bytes,
    /// The shard lease under which the hint is valid.
    pub lease: Lease,
}

/// The identity and initial replicas of a new store.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// The cluster to join, or `None` to create one.
    pub cluster: Option<[u8; 16]>,
    /// The store's id within the cluster.
    pub store: NodeId,
    /// The stores of the first range's initial voters. Empty if the store joins an existing
    /// cluster, which will give it replicas.
    pub voters: Vec<NodeId>,
}

impl Default for BootstrapConfig {
    /// The only store of a new cluster.
    fn default() -> BootstrapConfig {
        BootstrapConfig { cluster: None, store: FIRST_STORE, voters: vec![FIRST_STORE] }
    }
}

cairn_kv::bug_switches! {
    /// Deliberate bugs, which tests enable to prove that the simulator finds them.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct StoreTestingKnobs {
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
        /// A command applies even if a split has moved its keys to another range.
        pub cross_splits: bool,
        /// A store takes a shard's lease without leading the shard's other ranges.
        pub lease_without_colocation: bool,
        /// A split that creates a shard does not end the old shard's lease.
        pub keep_lease_at_shard_split: bool,
        /// A store takes a shard's lease without knowing about ranges that have joined the shard.
        pub ignore_lease_spans: bool,
        /// The right-hand side of a merge keeps accepting commands.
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
}

/// The right to serve a range.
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
    #[error("range is not available: {0}")]
    Unavailable(String),
    /// The command exceeds the size limit (invariant `command-size-limit`).
    #[error("command of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Encoded size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// Definitely not applied: the range does not contain all of the command's keys (invariant
    /// `bounds-checked-at-apply`). Returns the effects so that the caller can route them again.
    #[error("another range has the keys by now")]
    RangeKeyMismatch(Box<Effects>),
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
    /// The end of the log ([`crate::wal::Log::end`]), or zero before the first write.
    pub log_end: u64,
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

/// One node's Raft log, range replicas and storage engine.
pub struct Store {
    inner: Arc<StoreInner>,
}

impl Store {
    /// Opens or creates the store on `env.disk` and `engine`.
    ///
    /// Recovery rejects a corrupt log, discards a torn tail and replays unflushed entries. Ranges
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
            if let Some(now) = self.inner.hlc.try_now() {
                if self.inner.bound_is_near_to(now) {
                    self.inner.raise_bound_in_background();
                }
                return Ok(now);
            }
            Box::pin(self.inner.submit(|reply| WorkItem::RaiseBound { reply })).await?;
        }
    }

    pub fn hlc(&self) -> &Hlc {
        &self.inner.hlc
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

    /// Returns the range's lease if this store believes that it holds it. A lease range's lease is
    /// the one under which commands for the whole shard are evaluated. Reads must also check
    /// [`Store::can_serve`].
    pub fn lease(&self, range: RangeId) -> Option<Lease> {
        self.inner.leases.read().get(&range).map(|(lease, _)| *lease)
    }

    /// Like [`Store::lease`], but returns `None` unless the range is currently a shard's lease
    /// range.
    pub fn shard_lease(&self, lease_range: RangeId) -> Option<Lease> {
        // Read the lease twice. A range gets a new lease only after it is published as an ordinary
        // range, and loses its lease before it is published as a lease range.
        let lease = self.lease(lease_range)?;
        let is_lease_range = self.descriptor(lease_range)?.is_lease_range();
        (is_lease_range && self.lease(lease_range) == Some(lease)).then_some(lease)
    }

    /// Returns the node that leads the range or is about to, according to the local replica. For a
    /// lease range without a local replica, uses the range cache.
    pub fn leaseholder_hint(&self, range: RangeId) -> Option<NodeId> {
        let leader = self.inner.leaders.read().get(&range).copied();
        if leader.is_some() || self.descriptor(range).is_some() {
            return leader;
        }
        self.inner.range_cache.read().leases.get(&range).map(|(_, node)| *node)
    }

    /// Returns the range cache's view of all ranges in the cluster. It covers all keys but may be
    /// stale. Unknown keys are attributed to the first range, with generation zero.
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
    pub fn update_cached_lease(&self, lease_range: RangeId, sequence: u64, node: NodeId) {
        {
            let mut cache = self.inner.range_cache.write();
            if cache.leases.get(&lease_range).is_some_and(|(newest, _)| *newest >= sequence) {
                return;
            }
            cache.leases.insert(lease_range, (sequence, node));
        }
        if self.descriptor(lease_range).is_none() {
            self.inner.lease_notifier.notify();
        }
    }

    /// Returns whether `node` shares a range with this store and has sent no heartbeat for a full
    /// support duration. A node that has not been heard from since startup gets a longer grace
    /// period.
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.inner.cluster.is_unresponsive(node, &*self.inner.env.clock)
    }

    /// Returns whether this store currently supports `node` in store liveness.
    pub fn supports(&self, node: NodeId) -> bool {
        self.inner.cluster.liveness.read().supports(node).is_some()
    }

    /// Subscribes to changes of [`Store::lease`], [`Store::leaseholder_hint`], the local or cached
    /// set of shards ([`Ranges::lease_ranges`]), and whether this store has all keys.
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
    pub async fn wait_for_support(&self, range: RangeId, lease: Lease) -> bool {
        let mut changes = self.lease_changes();
        loop {
            let Some(fortification) = self.inner.fortification(range, lease) else { return false };
            let changed = fortification.changed();
            if self.can_serve(range, lease, self.inner.hlc.reading()) {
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
    pub fn can_serve(&self, range: RangeId, lease: Lease, read_ts: Timestamp) -> bool {
        let is_ahead = read_ts > self.inner.hlc.last();
        let mut until = self.serves_until(range, lease);
        if until <= read_ts
            && let Some(fortification) = self.inner.fortification(range, lease)
        {
            // Only lease ranges are updated eagerly. Update the others on demand.
            fortification.update(&self.inner.cluster.liveness.read());
            until = self.serves_until(range, lease);
        }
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
        read_ts < until && (!is_ahead || read_ts < self.serves_until(range, lease))
    }

    fn serves_until(&self, range: RangeId, lease: Lease) -> Timestamp {
        match self.inner.leases.read().get(&range) {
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

    /// Returns the highest garbage collection thresholds of any range on this store.
    pub fn thresholds(&self) -> Thresholds {
        self.inner.engine.thresholds()
    }

    /// Replicates and applies a command that was evaluated under `lease`, the lease of the range's
    /// shard. Completes when the command is applied locally.
    ///
    /// On an idle single-node store, the caller's task steps Raft, syncs the log and applies the
    /// command itself. Otherwise the command joins a batch. Dropping the future does not cancel the
    /// command.
    pub async fn propose(
        &self,
        range: RangeId,
        lease: Lease,
        effects: Effects,
    ) -> Result<Applied, ProposeError> {
        self.propose_with_notifier(range, lease, effects, None).await
    }

    /// Like [`Store::propose`], but may set `notifier` earlier, once the command is durable and
    /// certain to apply. A caller that does other work at that point must poll this future to
    /// completion soon, because the Raft loop is blocked until then.
    pub async fn propose_with_notifier(
        &self,
        range: RangeId,
        lease: Lease,
        effects: Effects,
        notifier: Option<CommitNotifier>,
    ) -> Result<Applied, ProposeError> {
        let bytes = effects.encoded_len();
        if bytes > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { bytes, limit: MAX_COMMAND_BYTES });
        }
        let payload = encode_command(lease.sequence, &effects);
        let clock = &*self.inner.env.clock;
        let _span = crate::child_span!("raft.propose", range, bytes);
        let began = clock.monotonic_nanos();
        let outcome = self
            .inner
            .submit_with_notifier(notifier, |reply| WorkItem::Propose {
                range,
                lease,
                payload,
                effects,
                reply,
            })
            .await;
        self.inner.metrics.propose.observe(metrics::seconds(clock.monotonic_nanos() - began));
        outcome
    }

    /// Proposes several commands, at most one per range, in as few log records as possible. They
    /// are not atomic: each has its own outcome.
    pub async fn propose_all(
        &self,
        commands: Vec<(RangeId, Lease, Effects)>,
    ) -> Vec<Result<Applied, ProposeError>> {
        let _span = crate::child_span!("raft.propose", commands = commands.len());
        let works = commands.into_iter().map(|(range, lease, effects)| {
            let payload = encode_command(lease.sequence, &effects);
            move |reply| WorkItem::Propose { range, lease, payload, effects, reply }
        });
        self.inner.submit_all(works).await
    }

    /// Ensures that a range starts at `at` and marks the split as [manual](SplitReason::Manual).
    /// The new range accepts proposals when this returns. This store must lead the key's range.
    pub async fn split(&self, at: &Bytes) -> Result<(), ProposeError> {
        loop {
            self.split_with_reason(at, SplitReason::Manual).await?;
            // An existing automatic split may have been merged away in the meantime.
            if self.set_split_reason(at, SplitReason::Manual).await? {
                return Ok(());
            }
        }
    }

    /// Splits the range that contains `at`, recording the given reason. Does nothing if a range
    /// already starts there.
    pub async fn split_with_reason(&self, at: &Bytes, split_reason: SplitReason) -> Result<(), ProposeError> {
        self.split_impl(at, split_reason, None, None).await
    }

    /// Like [`Store::split_with_reason`], with a hint about intent blocks. Without one, each
    /// replica scans all of the range's intents, possibly 1 GiB, while the Raft loop waits.
    pub async fn split_with_hint(
        &self,
        at: &Bytes,
        split_reason: SplitReason,
        blocks: IntentBlockHint,
    ) -> Result<(), ProposeError> {
        self.split_impl(at, split_reason, None, Some(blocks)).await
    }

    /// Sets the split reason of the range that starts at `at`. Returns false if no range starts
    /// there. This store must lead the range.
    pub async fn set_split_reason(
        &self,
        at: &Bytes,
        split_reason: SplitReason,
    ) -> Result<bool, ProposeError> {
        loop {
            let found = self.ranges().find(at).filter(|found| found.start == *at).cloned();
            let Some(found) = found else { return Ok(false) };
            if found.split_reason() == split_reason {
                return Ok(true);
            }
            let range = found.range;
            match self.inner.submit(|reply| WorkItem::SetSplitReason { range, split_reason, reply }).await {
                // Either the change succeeded or the range's bounds are changing. Check again.
                Ok(_) | Err(ProposeError::RangeKeyMismatch(_)) => self.inner.env.runtime.yield_now().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Starts a new shard at `at`, splitting there if necessary.
    ///
    /// The range that starts at `at` becomes a lease range. Its lease can move to another store and
    /// also covers ranges later split from it. This store must hold `lease`, which currently covers
    /// the key and ends as a result. Under any other lease, nothing happens.
    pub async fn split_into_new_shard(
        &self,
        at: &Bytes,
        split_reason: SplitReason,
        lease: Lease,
    ) -> Result<(), ProposeError> {
        if self.is_alone() {
            // A single-node store relies on its leases never changing, to avoid checking them.
            let reason = "cannot create a shard on a single-node cluster";
            return Err(ProposeError::Unavailable(reason.into()));
        }
        self.split_impl(at, split_reason, Some(lease), None).await
    }

    /// Moves ranges from the shard of `lease` to another shard. The target's lease range must start
    /// before them and have its replicas on the same nodes. This store must hold both leases, and
    /// both end. Each range moves independently, and the result is that of the last one.
    ///
    /// The old shard's lease range can move only when it is the last range left, which dissolves
    /// the shard. Before that, the leaseholders of all other keys must have confirmed during
    /// `lease` that they serve those keys. Otherwise a range could be moving into the dissolved
    /// shard and be left without a lease range.
    pub async fn reassign_ranges(
        &self,
        ranges: Vec<RangeId>,
        lease: Lease,
        lease_range: RangeId,
    ) -> Result<(), ProposeError> {
        let reassignment = Box::new(Reassignment { ranges, lease, lease_range, split_reason: None });
        self.inner.submit(|reply| WorkItem::Reassign { reassignment, reply }).await.map(|_| ())
    }

    async fn split_impl(
        &self,
        at: &Bytes,
        split_reason: SplitReason,
        new_shard: Option<Lease>,
        blocks: Option<IntentBlockHint>,
    ) -> Result<(), ProposeError> {
        loop {
            let Some(found) = self.ranges().find(at).cloned() else {
                return Err(ProposeError::Unavailable("this store has no replica of the range".into()));
            };
            let (range, begins) = (found.range, found.start == *at);
            if begins && (new_shard.is_none() || found.is_lease_range()) {
                return Ok(());
            }
            let work = |reply| match new_shard.filter(|_| begins) {
                Some(lease) => {
                    // A manual split stays manual.
                    let split_reason =
                        Some(split_reason).filter(|_| found.split_reason() != SplitReason::Manual);
                    let reassignment =
                        Reassignment { ranges: vec![range], lease, lease_range: range, split_reason };
                    WorkItem::Reassign { reassignment: Box::new(reassignment), reply }
                }
                None => WorkItem::Split {
                    range,
                    at: at.clone(),
                    split_reason,
                    new_shard,
                    blocks: blocks.clone(),
                    reply,
                },
            };
            match self.inner.submit(work).await {
                // Either the split succeeded or another split came first. Check again.
                Ok(_) | Err(ProposeError::RangeKeyMismatch(_)) => self.inner.env.runtime.yield_now().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Merges the range that starts at `at` into its left neighbour. Succeeds without effect if no
    /// range starts there.
    ///
    /// Both ranges must be covered by `lease`, which remains valid. Under any other lease, nothing
    /// happens. The merge may fail temporarily while the range is being written or one of its
    /// replicas is lagging.
    pub async fn merge(&self, at: &Bytes, lease: Lease) -> Result<(), ProposeError> {
        self.merge_impl(at, lease, true).await
    }

    /// Like [`Store::merge`], but refuses to remove a [manual](SplitReason::Manual) split.
    pub async fn auto_merge(&self, at: &Bytes, lease: Lease) -> Result<(), ProposeError> {
        self.merge_impl(at, lease, false).await
    }

    async fn merge_impl(&self, at: &Bytes, lease: Lease, is_manual: bool) -> Result<(), ProposeError> {
        loop {
            let ranges = self.ranges();
            let Some(found) = ranges.find(at) else {
                return Err(ProposeError::Unavailable("this store has no replica of the range".into()));
            };
            if found.start != *at || at.is_empty() {
                return Ok(());
            }
            let Some(before) = ranges.ending_at(at) else {
                return Err(ProposeError::Unavailable(
                    "this store has no replica of the preceding range".into(),
                ));
            };
            let (left, right) = (before.range, found.range);
            match self.inner.submit(|reply| WorkItem::Merge { left, right, lease, is_manual, reply }).await {
                // Either the merge succeeded or other bounds have changed. Check again.
                Ok(_) | Err(ProposeError::RangeKeyMismatch(_)) => self.inner.env.runtime.yield_now().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns whether some local range does not cover the whole key space.
    #[inline]
    pub fn is_split(&self) -> bool {
        self.inner.is_split()
    }

    /// Returns the applied descriptors of the local replicas.
    pub fn ranges(&self) -> Arc<Ranges> {
        self.inner.ranges()
    }

    /// Waits until commands can be proposed to the range under `lease`, its shard's lease. Another
    /// store may lead the range briefly. That store cannot change it, and leadership returns here
    /// ([`crate::lease::colocation`]).
    pub async fn wait_for_leadership(&self, range: RangeId, lease: Lease) -> Result<(), ProposeError> {
        if self.is_alone() && self.lease(range).is_some() {
            return Ok(());
        }
        let mut changes = self.lease_changes();
        loop {
            let Some(lease_range) = self.descriptor(range).map(|descriptor| descriptor.lease_range()) else {
                // The range was merged away. A proposal to it will be returned for rerouting.
                return Ok(());
            };
            if self.lease(lease_range) != Some(lease) {
                let reason = format!("lease {} is not in force here", lease.sequence);
                return Err(ProposeError::Unavailable(reason));
            }
            if let Some(own) = self.lease(range)
                && self.wait_for_support(range, own).await
                && self.wait_for_support(lease_range, lease).await
            {
                return Ok(());
            }
            if self.is_closed() || !changes.changed().await {
                return Err(ProposeError::Unavailable(format!("range {range} has no lease here")));
            }
        }
    }

    /// Transfers the range's leadership and lease to the replica on `to`, for example during a
    /// drain. Transferring a lease range moves its whole shard.
    ///
    /// This store stops serving the range and asks the target to campaign immediately. If the
    /// transfer fails, this store may lead again. Proposals in flight are not lost. Returns an
    /// error if this store is not the leader or the target is lagging.
    pub async fn transfer_leadership(&self, range: RangeId, to: NodeId) -> Result<(), ProposeError> {
        let transfer = async || {
            self.inner.submit(|reply| WorkItem::TransferLeadership { range, to, reply }).await.map(|_| ())
        };
        for _ in 0..TRANSFER_RETRIES {
            match transfer().await {
                // The target may only be missing its batched appends
                // ([`crate::replica::append_batching`]).
                Err(ProposeError::Unavailable(_)) if self.lease(range).is_some() => {}
                outcome => return outcome,
            }
            self.inner.env.runtime.sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        transfer().await
    }

    /// Adds a learner on `store` unless it already has a replica. The learner then catches up in
    /// the background.
    ///
    /// As with all membership changes, this store must lead the range, and a rejected change may be
    /// retried. All ranges of a shard should have replicas on the same stores as its lease range.
    pub async fn add_learner(&self, range: RangeId, store: NodeId) -> Result<(), ProposeError> {
        // Start store liveness before proposing the entry that adds the first peer, while this
        // store has promised nothing.
        let result = self.inner.enable_peers().await;
        result.map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        self.change(range, ReplicaChange::AddLearner(store)).await
    }

    /// Enters a joint configuration that makes the replicas on these stores the voters. The leader
    /// leaves the joint configuration by itself. See [`Store::change_voters`].
    pub async fn begin_voter_change(&self, range: RangeId, voters: &[NodeId]) -> Result<(), ProposeError> {
        self.change(range, ReplicaChange::Voters(voters.to_vec())).await
    }

    /// Makes the replicas on these stores the range's voters, and waits until the joint
    /// configuration has ended.
    ///
    /// New voters must have caught up. Former voters become learners. If this store is demoted, it
    /// first transfers leadership, and the new leader completes the change.
    pub async fn change_voters(&self, range: RangeId, voters: &[NodeId]) -> Result<(), ProposeError> {
        self.begin_voter_change(range, voters).await?;
        let mut target = voters.to_vec();
        target.sort_unstable();
        target.dedup();
        loop {
            let changed = self.inner.members_changed.notified();
            let Some(descriptor) = self.descriptor(range) else {
                return Err(ProposeError::Ambiguous(format!("range {range} is not in this store any more")));
            };
            if !membership::is_joint(&descriptor) {
                let voters = descriptor.replicas.iter().filter(|r| r.role() == ReplicaRole::Voter);
                let mut voters: Vec<NodeId> = voters.map(|r| r.store).collect();
                voters.sort_unstable();
                if voters == target {
                    return Ok(());
                }
                return Err(ProposeError::Ambiguous(format!("range {range} has other voters since")));
            }
            tokio::select! {
                biased;
                reason = self.failed() => return Err(ProposeError::Ambiguous(reason)),
                () = changed => {}
            }
        }
    }

    /// Removes the range's learner from `store`.
    pub async fn remove_replica(&self, range: RangeId, store: NodeId) -> Result<(), ProposeError> {
        self.change(range, ReplicaChange::Remove(store)).await
    }

    async fn change(&self, range: RangeId, change: ReplicaChange) -> Result<(), ProposeError> {
        self.inner.submit(|reply| WorkItem::ChangeReplicas { range, change, reply }).await.map(|_| ())
    }

    /// Returns the range's applied descriptor, or `None` if there is no local replica.
    pub fn descriptor(&self, range: RangeId) -> Option<Arc<RangeDescriptor>> {
        self.inner.descriptors.read().get(&range).cloned()
    }

    /// Returns the progress of the range's replicas, or `None` if this store is not the leader.
    pub async fn progress(&self, range: RangeId) -> Option<Vec<ReplicaProgress>> {
        self.query_progress(range, false).await
    }

    /// Returns each store's progress over all ranges of a shard, reporting its worst state. Returns
    /// `None` unless this store leads all of them.
    pub async fn shard_progress(&self, lease_range: RangeId) -> Option<Vec<ReplicaProgress>> {
        self.query_progress(lease_range, true).await
    }

    async fn query_progress(&self, range: RangeId, shard: bool) -> Option<Vec<ReplicaProgress>> {
        let seen = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&seen);
        self.inner.submit(|reply| WorkItem::GetProgress { range, shard, result: slot, reply }).await.ok()?;
        seen.lock().take()
    }

    /// Returns the shard's ranges that have garbage which raising their thresholds to `target`
    /// would release. The leaseholder raises thresholds only for these, so other ranges cost
    /// nothing.
    pub async fn gc_candidates(
        &self,
        lease_range: RangeId,
        lease: Lease,
        target: Thresholds,
    ) -> Result<Vec<Arc<RangeDescriptor>>, ProposeError> {
        let found: Arc<Mutex<Vec<Arc<RangeDescriptor>>>> = Arc::default();
        let slot = Arc::clone(&found);
        let request = |reply| WorkItem::FindGcCandidates { lease_range, lease, target, result: slot, reply };
        self.inner.submit(request).await?;
        Ok(std::mem::take(&mut *found.lock()))
    }

    /// Takes the size changes of a shard's ranges since the previous call, omitting unchanged
    /// ranges. A range's delta includes those of ranges merged into it, and changes to keys that it
    /// has since split off.
    pub async fn take_stats_deltas(
        &self,
        lease_range: RangeId,
    ) -> Result<BTreeMap<RangeId, StatsDelta>, ProposeError> {
        let found: Arc<Mutex<BTreeMap<RangeId, StatsDelta>>> = Arc::default();
        let slot = Arc::clone(&found);
        self.inner.submit(|reply| WorkItem::TakeStatsDeltas { lease_range, result: slot, reply }).await?;
        Ok(std::mem::take(&mut *found.lock()))
    }

    /// Closes a timestamp for all ranges of a shard; see [`ClosedTimestamp`]. The caller must be
    /// the leaseholder and must have ensured that it can serve a read at `upto`, and that no commit
    /// at or below it is in flight or can still occur.
    pub async fn close_timestamp(&self, lease_range: RangeId, upto: Timestamp) -> Result<(), ProposeError> {
        self.inner.submit(|reply| WorkItem::CloseTimestamp { lease_range, upto, reply }).await.map(|_| ())
    }

    /// Returns the range's applied index in the engine, or `None` if there is no local replica.
    pub fn applied(&self, range: RangeId) -> cairn_kv::Result<Option<u64>> {
        let mut state = Vec::new();
        let found = self.inner.engine.get(Cf::Local, &local_keys::range_state(range), &mut state)?;
        found.then(|| decode_range_state(range, &state).map(|state| state.index)).transpose()
    }

    /// Returns the local replica's closed timestamp, if known.
    pub fn closed_timestamp(&self, range: RangeId) -> Option<ClosedTimestamp> {
        self.inner.closed_timestamps.get(range)
    }

    /// Returns whether `seen` is still valid. A reader must call this after reading from the
    /// engine, because a snapshot may have replaced the replica's data in the meantime.
    pub fn is_closed_ts_valid(&self, range: RangeId, seen: ClosedTimestamp) -> bool {
        self.inner.closed_timestamps.is_still_valid(range, seen)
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

/// A set of range descriptors in key order.
#[derive(Debug, Default)]
pub struct Ranges {
    ranges: Vec<Arc<RangeDescriptor>>,
    start_keys: Vec<Bytes>,
    lease_ranges: Vec<RangeId>,
    last_reassigned_at: Timestamp,
    /// Lazily computed: the lease ranges of the shards that fail [`Ranges::has_uniform_replicas`].
    non_uniform_shards: OnceLock<BTreeSet<RangeId>>,
}

impl Ranges {
    pub(crate) fn new<'a>(descriptors: impl Iterator<Item = &'a Arc<RangeDescriptor>>) -> Ranges {
        let mut ranges: Vec<_> = descriptors.cloned().collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let mut start_keys: Vec<Bytes> = ranges.iter().map(|range| range.start.clone()).collect();
        if let Some(first) = start_keys.first_mut() {
            *first = Bytes::new();
        }
        let mut lease_ranges: Vec<RangeId> = ranges.iter().map(|range| range.lease_range()).collect();
        lease_ranges.sort_unstable();
        lease_ranges.dedup();
        let last_reassigned_at = Timestamp(ranges.iter().map(|range| range.reassigned_at).max().unwrap_or(0));
        Ranges { ranges, start_keys, lease_ranges, last_reassigned_at, non_uniform_shards: OnceLock::new() }
    }

    /// Returns the range that contains `key`.
    pub fn find(&self, key: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let end_index = self.start_keys.partition_point(|first| first <= key);
        self.ranges.get(end_index.checked_sub(1)?).filter(|range| in_span(key, &range.start, &range.end))
    }

    /// Returns the range with this id.
    pub fn get(&self, range: RangeId) -> Option<&Arc<RangeDescriptor>> {
        self.ranges.iter().find(|found| found.range == range)
    }

    /// Returns the range whose end key is `at`.
    pub fn ending_at(&self, at: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let end_index = self.start_keys.partition_point(|first| first < at);
        self.ranges.get(end_index.checked_sub(1)?).filter(|range| range.end == at)
    }

    /// Returns the ranges that cover `[start, end)`, or `None` if they leave a gap. An empty `end`
    /// means unbounded.
    pub fn covering(&self, start: &[u8], end: &[u8]) -> Option<&[Arc<RangeDescriptor>]> {
        let first = self.start_keys.partition_point(|first| first <= start).checked_sub(1)?;
        let end_index = match end {
            [] => self.ranges.len(),
            end => self.start_keys.partition_point(|first| first < end).max(first + 1),
        };
        let covering = &self.ranges[first..end_index];
        let last = &covering.last()?.end;
        let reaches = last.is_empty() || !end.is_empty() && &last[..] >= end;
        (reaches && in_span(start, &covering[0].start, &covering[0].end) && is_contiguous(covering))
            .then_some(covering)
    }

    /// Returns whether the ranges cover the whole key space.
    pub fn cover_all_keys(&self) -> bool {
        self.covering(&[], &[]).is_some()
    }

    /// Returns whether all ranges outside the first shard record when they joined their shard. For
    /// shards created by older binaries, only a store with all keys can be sure that it has the
    /// whole shard.
    pub fn have_lease_spans(&self) -> bool {
        self.ranges.iter().all(|range| range.lease_range() == FIRST_RANGE || range.reassigned_at != 0)
    }

    /// Returns the key spans that no range covers.
    pub(crate) fn gaps(&self) -> Vec<(Bytes, Bytes)> {
        let (mut gaps, mut next) = (Vec::new(), Some(Bytes::new()));
        for range in &self.ranges {
            if let Some(first) = next.filter(|first| *first < range.start) {
                gaps.push((first, range.start.clone()));
            }
            next = (!range.end.is_empty()).then(|| range.end.clone());
        }
        gaps.extend(next.map(|first| (first, Bytes::new())));
        gaps
    }

    /// Returns the start keys, with the first replaced by the empty key so that every key maps to
    /// an index.
    pub fn start_keys(&self) -> &[Bytes] {
        &self.start_keys
    }

    /// Returns the lease ranges of all shards that these ranges belong to, in ascending id order.
    pub fn lease_ranges(&self) -> &[RangeId] {
        &self.lease_ranges
    }

    /// Returns whether all ranges of a shard have replicas on the same stores, with the same roles.
    pub fn has_uniform_replicas(&self, lease_range: RangeId) -> bool {
        let uneven = self.non_uniform_shards.get_or_init(|| {
            let mut first = BTreeMap::new();
            let differs = |range: &&Arc<RangeDescriptor>| {
                *first.entry(range.lease_range()).or_insert_with(|| range.members()) != range.members()
            };
            self.ranges.iter().filter(differs).map(|range| range.lease_range()).collect()
        });
        !uneven.contains(&lease_range)
    }

    /// Returns whether the shard of this lease range is known to have been dissolved.
    pub fn is_shard_dissolved(&self, lease_range: RangeId) -> bool {
        !self.lease_ranges.contains(&lease_range)
            && (self.cover_all_keys() || self.iter().any(|range| range.range == lease_range))
    }

    /// Returns the latest time at which any of the ranges changed shards, or zero if none has.
    pub fn last_reassigned_at(&self) -> Timestamp {
        self.last_reassigned_at
    }

    /// Returns a shard's keys as sorted, coalesced spans. An empty end key means unbounded.
    pub fn shard_spans(&self, lease_range: RangeId) -> Vec<(Bytes, Bytes)> {
        let mut spans: Vec<(Bytes, Bytes)> = Vec::new();
        for range in self.ranges.iter().filter(|range| range.lease_range() == lease_range) {
            match spans.last_mut() {
                Some((_, end)) if *end == range.start => *end = range.end.clone(),
                _ => spans.push((range.start.clone(), range.end.clone())),
            }
        }
        spans
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Arc<RangeDescriptor>> {
        self.ranges.iter()
    }
}

fn is_contiguous(ranges: &[Arc<RangeDescriptor>]) -> bool {
    ranges.windows(2).all(|pair| pair[0].end == pair[1].start)
}

impl std::ops::Index<usize> for Ranges {
    type Output = RangeDescriptor;

    fn index(&self, at: usize) -> &RangeDescriptor {
        &self.ranges[at]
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
    pub(crate) queue: Mutex<WorkQueue>,
    pub(crate) leases: RwLock<BTreeMap<RangeId, (Lease, Arc<Fortification>)>>,
    /// The store that leads each range, as far as the local replica knows.
    leaders: RwLock<BTreeMap<RangeId, NodeId>>,
    lease_notifier: LeaseNotifier,
    pub(crate) cluster: Cluster,
    pub(crate) snapshot_queue: Arc<SnapshotQueue>,
    pub(crate) closed_timestamps: ClosedTimestamps,
    descriptors: RwLock<BTreeMap<RangeId, Arc<RangeDescriptor>>>,
    ranges: RwLock<Arc<Ranges>>,
    range_cache: RwLock<RangeCache>,
    is_split: AtomicBool,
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
        StoreInner {
            this,
            env,
            engine,
            config,
            identity,
            hlc,
            queue: Mutex::default(),
            leases: RwLock::default(),
            leaders: RwLock::default(),
            lease_notifier: LeaseNotifier::default(),
            cluster: Cluster::new(liveness),
            snapshot_queue: Arc::default(),
            closed_timestamps: ClosedTimestamps::default(),
            descriptors: RwLock::default(),
            ranges: RwLock::default(),
            range_cache: RwLock::default(),
            is_split: AtomicBool::new(false),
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

    pub(crate) fn publish_lease(&self, range: RangeId, lease: Option<(Lease, Arc<Fortification>)>) {
        let mut leases = self.leases.write();
        // A batch that was already running must not restore a lease after the store has closed or
        // failed.
        let lease = lease.filter(|_| self.queue.lock().refusal.is_none());
        let now = lease.as_ref().map(|(lease, _)| *lease);
        let before = match lease {
            Some(lease) => leases.insert(range, lease),
            None => leases.remove(&range),
        };
        drop(leases);
        if before.map(|(lease, _)| lease) != now {
            self.lease_notifier.notify();
        }
    }

    /// Publishes a range's leader and lease according to its local replica. `None` means that there
    /// is no local replica.
    pub(crate) fn publish_leadership(&self, range: RangeId, replica: Option<&Replica>) {
        self.publish_leader(range, replica.and_then(Replica::leader));
        self.publish_lease(range, replica.and_then(Replica::leadership));
    }

    fn publish_leader(&self, range: RangeId, leader: Option<NodeId>) {
        let mut leaders = self.leaders.write();
        let before = match leader {
            Some(leader) => leaders.insert(range, leader),
            None => leaders.remove(&range),
        };
        drop(leaders);
        if before != leader {
            self.lease_notifier.notify();
        }
    }

    #[inline]
    pub(crate) fn is_split(&self) -> bool {
        self.is_split.load(Ordering::SeqCst)
    }

    /// Returns the applied descriptors of the local replicas.
    pub(crate) fn ranges(&self) -> Arc<Ranges> {
        Arc::clone(&self.ranges.read())
    }

    /// Returns the range cache's view of all ranges in the cluster.
    pub(crate) fn cached_ranges(&self) -> Arc<Ranges> {
        Arc::clone(&self.range_cache.read().ranges)
    }

    fn fortification(&self, range: RangeId, lease: Lease) -> Option<Arc<Fortification>> {
        let leases = self.leases.read();
        leases
            .get(&range)
            .filter(|(held, _)| *held == lease)
            .map(|(_, fortification)| Arc::clone(fortification))
    }

    /// Publishes a range's new descriptor. `None` means that the local replica is gone.
    pub(crate) fn publish_descriptor(&self, range: RangeId, descriptor: Option<Arc<RangeDescriptor>>) {
        self.publish_descriptors([(range, descriptor)]);
    }

    /// Publishes several descriptor changes atomically.
    pub(crate) fn publish_descriptors(
        &self,
        changes: impl IntoIterator<Item = (RangeId, Option<Arc<RangeDescriptor>>)>,
    ) {
        let changes: Vec<_> = changes.into_iter().collect();
        let applied = changes.iter().filter_map(|(_, descriptor)| descriptor.clone());
        let shards_changed = self.range_cache.write().update(applied);
        let mut descriptors = self.descriptors.write();
        for (range, descriptor) in changes {
            match descriptor {
                Some(descriptor) => descriptors.insert(range, descriptor),
                None => descriptors.remove(&range),
            };
        }
        let has_bounds = |range: &Arc<RangeDescriptor>| !range.start.is_empty() || !range.end.is_empty();
        self.is_split.store(descriptors.values().any(has_bounds), Ordering::SeqCst);
        let ranges = Arc::new(Ranges::new(descriptors.values()));
        let before = std::mem::replace(&mut *self.ranges.write(), Arc::clone(&ranges));
        let stores = descriptors.values().flat_map(|d| d.replicas.iter().map(|r| r.store));
        *self.cluster.peers.write() = stores.filter(|store| *store != self.identity.store).collect();
        drop(descriptors);
        self.members_changed.notify_waiters();
        if shards_changed
            || before.lease_ranges != ranges.lease_ranges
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
    pub(crate) log_end: AtomicU64,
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
            log_end: self.log_end.load(Ordering::Relaxed),
            flushes: self.flushes.load(Ordering::Relaxed),
            visits: self.visits.load(Ordering::Relaxed),
            snapshot_bytes_sent: self.snapshot_bytes_sent.load(Ordering::Relaxed),
        }
    }
}
