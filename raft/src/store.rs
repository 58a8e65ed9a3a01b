//! A store: one node's log, ranges and engine.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::engine::{Cf, SharedEngine};
use cairn_kv::growth::Growth;
use cairn_kv::hlc::Hlc;
use cairn_kv::local_keys;
use cairn_kv::seam::{BoxFuture, Env, NodeId};
use cairn_kv::thresholds::Thresholds;
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, injected};
use parking_lot::{Mutex, RwLock};
use prost::Message as _;

use crate::closed::{Complete, Pasts};
use crate::cluster::Cluster;
use crate::command::{Boundary, RangeDescriptor, ReplicaRole, decode_range_state, encode_command};
use crate::driver::{Core, Queue, Work};
use crate::flush::FlushState;
use crate::fortify::Fortification;
use crate::known::Known;
use crate::lease_changes::{LeaseChanges, Notice};
use crate::liveness::{LivenessConfig, Now, Terms};
use crate::membership::{self, Change};
use crate::metrics::{self, StoreMetrics};
use crate::open;
use crate::replica::{Regrouping, Replica};
use crate::segment::Identity;
use crate::snapshot::{Desk, SnapshotConfig};
use crate::waiter::Certainty;

/// Identity of a range; never reused.
pub type RangeId = u64;

/// Number of a cluster's first store.
pub const FIRST_STORE: NodeId = 1;

/// The range that a cluster begins with: it has all keys, and keeps the first ones where it is split.
pub const FIRST_RANGE: RangeId = 1;

/// How often it is looked whether a clock or a replica has caught up with what it has to.
const CATCH_UP: Duration = Duration::from_millis(10);

/// How often a leader looks again whether the replica that it is to give way to has caught up.
const CEDE_AGAIN: usize = 3;

/// Sizes and limits of a store.
#[derive(Clone, Debug)]
pub struct StoreConfig {
    /// Bytes of a log segment once the store is past its small first one.
    pub segment_bytes: u64,
    /// Log bytes since the last flush that cause one (R8, restart within a second).
    pub flush_log_bytes: u64,
    /// Keys written since the last flush that cause one.
    pub flush_keys: u64,
    /// Memtable bytes that cause a flush.
    pub flush_memtable_bytes: u64,
    /// How far ahead of use the HLC bound is made durable, microseconds (R11); with other stores at most half of
    /// what clocks may be off.
    pub hlc_lead_micros: u64,
    /// Bytes of log that are kept for followers that lack them; who lacks more gets a snapshot.
    pub log_bytes_for_followers: u64,
    /// The stream of a snapshot.
    pub snapshot: SnapshotConfig,
    /// Store liveness, where there are other stores.
    pub liveness: LivenessConfig,
    /// Planted bugs; none in production.
    pub faults: Faults,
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
            faults: Faults::default(),
        }
    }
}

/// What a leaseholder knows of the blocks of intents ([`cairn_kv::mvcc::block`]) that a split has to cut.
#[derive(Clone, Debug)]
pub struct BlocksFrom {
    /// None begins before this key, nor will until the split is through.
    pub key: Bytes,
    /// The crew's lease under which that is so.
    pub lease: Lease,
}

/// Whose store a new one is.
#[derive(Clone, Debug)]
pub struct Founding {
    /// The cluster; none: a new one.
    pub cluster: Option<[u8; 16]>,
    /// The store's number in it.
    pub store: NodeId,
    /// The stores whose replicas are the first range's first voters. None: the store joins a cluster, which gives
    /// it replicas.
    pub voters: Vec<NodeId>,
}

impl Default for Founding {
    /// The only store of a new cluster.
    fn default() -> Founding {
        Founding { cluster: None, store: FIRST_STORE, voters: vec![FIRST_STORE] }
    }
}

cairn_kv::bug_switches! {
    /// Bugs planted on purpose, for tests that prove that the simulator finds them. For tests only.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Faults {
        /// The log is written but never synced.
        pub skip_sync: bool,
        /// Promises of support are made before they are durable, and a restarted store goes by what was kept of them alone.
        pub skip_support_sync: bool,
        /// A proposal is answered when it is in the leader's hands, whoever else has it.
        pub answer_before_quorum: bool,
        /// What is closed is taken for complete before the entry that goes with it is applied.
        pub close_early: bool,
        /// A restart forgets the HLC's durable bound, and is not reminded by what it applies again.
        pub hlc_back_after_restart: bool,
        /// The log is truncated behind what is applied, flushed or not.
        pub truncate_before_flush: bool,
        /// A leader serves reads for as long as it believes to lead.
        pub serve_beyond_support: bool,
        /// Replicas campaign and vote whatever their stores have promised.
        pub ignore_promises: bool,
        /// A restarted store votes at once, as if its earlier life had promised nothing.
        pub free_after_restart: bool,
        /// A leader that has told another to take over serves on until it hears from it.
        pub serve_after_ceding: bool,
        /// A new leader serves under the lease of an earlier term.
        pub lease_of_older_term: bool,
        /// A leader counts its followers by the voters that its term began with.
        pub keep_old_voters: bool,
        /// What is committed is not recorded with entries.
        pub forget_commits: bool,
        /// A replica that leads no longer hands what was proposed to it to whoever does, and a command applies whatever
        /// lease it was evaluated under.
        pub forward_proposals: bool,
        /// A leader proposes each command again a little later, and a command applies however often it comes.
        pub propose_twice: bool,
        /// A command applies where it was proposed, though a split has given its keys to another range.
        pub cross_splits: bool,
        /// A store takes the lease of a captain, and with it its crew, whoever leads the others.
        pub lead_apart: bool,
        /// Who splits a range apart goes on under the lease that stood for its keys before.
        pub keep_lease_apart: bool,
        /// A captain's lease is taken by who has not heard of ranges that have joined its crew.
        pub ignore_roll: bool,
        /// A range takes commands on while a merge is under way that ends it.
        pub merge_unfrozen: bool,
        /// A store wants a snapshot of a range, and puts it in place, whatever other replicas have some of its keys.
        pub overlapping_snapshots: bool,
        /// A snapshot leaves the superseded versions out.
        pub snapshot_without_history: bool,
        /// A snapshot is ingested without a marker that has recovery do it again.
        pub no_redo_marker: bool,
        /// Recovery takes a torn last record for a whole one.
        pub accept_torn_tail: bool,
        /// Compaction filters run on a threshold that is not replicated, let alone flushed.
        pub filter_ahead_of_threshold: bool,
    }
}

/// The right to serve a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Rises with every new lease (R7).
    pub sequence: u64,
    /// Nothing was served under this lease below it: the floor of the timestamp cache.
    pub start: Timestamp,
}

/// How far a replica has come, as its leader knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The store that has it.
    pub store: NodeId,
    /// Its number in its range.
    pub replica: u64,
    /// Its part in Raft's configuration.
    pub role: ReplicaRole,
    /// It has the log up to this entry.
    pub matched: u64,
    /// It lacks so few entries that it may get a vote.
    pub is_close: bool,
    /// The log does not go back to what it lacks: it gets a snapshot.
    pub needs_snapshot: bool,
    /// How long nothing was heard of it; none: not in this term.
    pub silent: Option<Duration>,
}

/// Where a command took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Applied {
    /// Raft log index.
    pub index: u64,
}

/// Why a proposal has no known effect.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// Certainly not applied: the lease changed or the store refuses new work.
    #[error("range is not available: {0}")]
    Unavailable(String),
    /// Above the limit of one command (R8).
    #[error("command of {bytes} bytes exceeds the limit of {limit}")]
    TooLarge {
        /// Encoded size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// Certainly not applied: the range does not have all of the keys that it touches (R19). Here it is again.
    #[error("another range has the keys by now")]
    Outside(Box<Effects>),
    /// It may or may not take effect (the log failed under it): 40003.
    #[error("outcome unknown: {0}")]
    Ambiguous(String),
}

/// Why a store does not open or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StoreError {
    /// A storage error.
    #[error(transparent)]
    Kv(#[from] cairn_kv::Error),
    /// The store belongs to another cluster, or its parts do not belong together.
    #[error("{0}")]
    Mismatch(String),
}

/// Largest encoded command (R8).
pub const MAX_COMMAND_BYTES: usize = 4 << 20;

/// What a store has done since it opened, and how full it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStats {
    /// Log entries applied.
    pub commits: u64,
    /// Syncs of the log.
    pub syncs: u64,
    /// Bytes written to the log, padding included.
    pub log_bytes: u64,
    /// Where the log ends ([`crate::log::Log::end`]); zero before the first write.
    pub log_end: u64,
    /// Flushes completed.
    pub flushes: u64,
    /// Replicas that were looked at because time has passed: those to which nothing happens are to cost nothing.
    pub visits: u64,
    /// Bytes of snapshots that were sent, without what was sent again for being lost.
    pub shipped_bytes: u64,
}

/// A store to be. Boxed, as the code of a future is made wherever it is awaited, with all that it awaits.
pub type Opening = BoxFuture<'static, Result<Arc<Store>, StoreError>>;

/// One node's log, ranges and engine. Cheap to share.
pub struct Store {
    inner: Arc<Inner>,
}

impl Store {
    /// Opens or creates the store on `env.disk` and `engine`: reads the log, refuses corruption,
    /// cuts a torn tail, replays what the engine has not flushed, elects itself and takes the
    /// lease of its ranges where nobody else votes.
    pub fn open(env: Env, engine: SharedEngine, config: StoreConfig) -> Opening {
        Store::open_or_found(env, engine, config, Founding::default())
    }

    /// As [`Store::open`]; a new store is founded as `founding` says.
    pub fn open_or_found(env: Env, engine: SharedEngine, config: StoreConfig, founding: Founding) -> Opening {
        Box::pin(async move {
            let inner = open::open(env, engine, config, founding).await?;
            Ok(Arc::new(Store { inner }))
        })
    }

    /// A new timestamp; waits for the log where the HLC's durable bound must rise first (R11).
    pub async fn now(&self) -> Result<Timestamp, ProposeError> {
        loop {
            if let Some(now) = self.inner.hlc.try_now() {
                if self.inner.bound_is_near_to(now) {
                    self.inner.raise_bound_in_background();
                }
                return Ok(now);
            }
            Box::pin(self.inner.submit(|reply| Work::RaiseBound { reply })).await?;
        }
    }

    /// The node's clock.
    pub fn hlc(&self) -> &Hlc {
        &self.inner.hlc
    }

    /// The engine, for reads at the leaseholder.
    pub fn engine(&self) -> &SharedEngine {
        &self.inner.engine
    }

    /// The seams.
    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    /// Whose store this is.
    pub fn identity(&self) -> Identity {
        self.inner.identity
    }

    /// The lease under which this store leads the range, as far as it knows. That of a captain is the one under which it
    /// evaluates commands for all of its crew: its leader has the others. Reads need more: [`Store::serves`].
    pub fn lease(&self, range: RangeId) -> Option<Lease> {
        self.inner.leases.read().get(&range).map(|(lease, _)| *lease)
    }

    /// The same where the range is a captain, and its lease stands for a crew.
    pub fn crew_lease(&self, captain: RangeId) -> Option<Lease> {
        // A range has another lease only after it is known to be no captain, and has none any more when it is known to be one.
        let lease = self.lease(captain)?;
        let is_captain = self.descriptor(captain)?.is_captain();
        (is_captain && self.lease(captain) == Some(lease)).then_some(lease)
    }

    /// The node whose store leads the range or is about to, as far as this one knows: by its replica or, of a captain that has none here, by
    /// what it has heard.
    pub fn leaseholder_hint(&self, range: RangeId) -> Option<NodeId> {
        let leader = self.inner.leaders.read().get(&range).copied();
        if leader.is_some() || self.descriptor(range).is_some() {
            return leader;
        }
        self.inner.known.read().leases.get(&range).map(|(_, node)| *node)
    }

    /// The ranges of the whole cluster, as they are applied here or were heard of: they have all keys, and may be late. Keys of which nothing
    /// is known are taken for the first range's, in generation zero.
    pub fn known(&self) -> Arc<Ranges> {
        self.inner.known()
    }

    /// Takes up descriptors that other stores know.
    pub fn hear_of_ranges(&self, ranges: Vec<RangeDescriptor>) {
        if !ranges.is_empty() && self.inner.known.write().hear(ranges.into_iter().map(Arc::new)) {
            self.inner.lease_notice.give();
        }
    }

    /// Takes up that `node` has had the lease of a captain with this sequence.
    pub fn hear_of_lease(&self, captain: RangeId, sequence: u64, node: NodeId) {
        {
            let mut known = self.inner.known.write();
            if known.leases.get(&captain).is_some_and(|(newest, _)| *newest >= sequence) {
                return;
            }
            known.leases.insert(captain, (sequence, node));
        }
        if self.descriptor(captain).is_none() {
            self.inner.lease_notice.give();
        }
    }

    /// Whether the store of `node`, which has a replica of a range that this one has too, has not been heard of for as long
    /// as support lasts. One that was not heard since this store started has longer.
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.inner.cluster.is_silent(node, &*self.inner.env.clock)
    }

    /// Whether this store supports that of `node`, which has asked for it lately.
    pub fn supports(&self, node: NodeId) -> bool {
        self.inner.cluster.terms.read().supports(node).is_some()
    }

    /// Tells from now on when [`Store::lease`] or [`Store::leaseholder_hint`] may have changed, or whose leases there are
    /// ([`Ranges::captains`]), here or anywhere, or whether all keys are here.
    pub fn lease_changes(&self) -> LeaseChanges {
        LeaseChanges::of(&self.inner.lease_notice)
    }

    /// Whether this store has never had to do with others: then nobody else has ever had a lease.
    #[inline]
    pub fn is_alone(&self) -> bool {
        !self.inner.cluster.has_met()
    }

    /// Waits until reads at its present time are served under `lease`; false: that lease is over.
    pub async fn supported(&self, range: RangeId, lease: Lease) -> bool {
        let mut changes = self.lease_changes();
        loop {
            let Some(fortification) = self.inner.fortification(range, lease) else { return false };
            let changed = fortification.changed();
            if self.serves(range, lease, self.inner.hlc.reading()) {
                return true;
            }
            tokio::select! {
                biased;
                () = changed => {}
                _ = changes.changed() => {}
                // The wall clock, too, may have to catch up.
                () = self.inner.env.runtime.sleep(CATCH_UP) => {}
            }
        }
    }

    /// How far the clocks of nodes may be off from each other.
    pub fn max_offset(&self) -> Duration {
        Duration::from_micros(self.inner.config.liveness.max_offset_micros)
    }

    /// Takes over another node's reading of its clock; false for one that no clock within its limits can show.
    pub fn observe(&self, seen: Timestamp) -> bool {
        if self.is_alone() {
            self.inner.hlc.observe(seen);
            return true;
        }
        self.inner.observe(seen)
    }

    /// Whether this store may serve a read of the range at `read_ts` under `lease` (R10): with the greatest
    /// offset of clocks on top it lies within the time for which there is certainly no other leader. The
    /// clock passes it, so that the next lease, wherever it is, starts above.
    pub fn serves(&self, range: RangeId, lease: Lease, read_ts: Timestamp) -> bool {
        let is_ahead = read_ts > self.inner.hlc.last();
        let mut until = self.serves_until(range, lease);
        if until <= read_ts
            && let Some(fortification) = self.inner.fortification(range, lease)
        {
            // Those of captains are kept up to date, others only where it matters.
            fortification.update(&self.inner.cluster.terms.read());
            until = self.serves_until(range, lease);
        }
        if until == Timestamp::MAX && self.inner.cluster.has_met() {
            // The only voter now is not so for ever: no clock within its limits asks for more than this.
            let wall = Timestamp::from_micros(self.inner.env.clock.wall_micros());
            until = wall.add_micros(self.inner.config.liveness.max_offset_micros);
        }
        if until < Timestamp::MAX {
            self.inner.hlc.observe(read_ts.min(until));
        }
        // Who has given the lease up in between may have done so by a lower time.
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

    /// The highest thresholds of garbage collection that any range has applied here.
    pub fn thresholds(&self) -> Thresholds {
        self.inner.engine.thresholds()
    }

    /// Replicates and applies a command that was evaluated under `lease`, which is that of the range's captain; completes once
    /// applied here. On an idle store that is alone the caller itself steps Raft, syncs and applies (inline group commit);
    /// under load, and where there are other stores, it joins a batch. Dropping the future does not take the command back.
    pub async fn propose(
        &self,
        range: RangeId,
        lease: Lease,
        effects: Effects,
    ) -> Result<Applied, ProposeError> {
        self.propose_telling(range, lease, effects, None).await
    }

    /// The same; `certainty` may be told in between that the command is durable and will take effect. Whoever goes on with
    /// something else then has this polled to its end soon: the log waits for it.
    pub async fn propose_telling(
        &self,
        range: RangeId,
        lease: Lease,
        effects: Effects,
        certainty: Option<Certainty>,
    ) -> Result<Applied, ProposeError> {
        let bytes = effects.encoded_len();
        if bytes > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge { bytes, limit: MAX_COMMAND_BYTES });
        }
        let payload = encode_command(lease.sequence, &effects);
        let clock = &*self.inner.env.clock;
        let began = clock.monotonic_nanos();
        let outcome = self
            .inner
            .submit_telling(certainty, |reply| Work::Propose { range, lease, payload, effects, reply })
            .await;
        self.inner.metrics.propose.observe(metrics::seconds(clock.monotonic_nanos() - began));
        outcome
    }

    /// The same of several commands, one to a range, in as few records of the log as may be. Each has an outcome of its own:
    /// they are never one commit.
    pub async fn propose_all(
        &self,
        commands: Vec<(RangeId, Lease, Effects)>,
    ) -> Vec<Result<Applied, ProposeError>> {
        let works = commands.into_iter().map(|(range, lease, effects)| {
            let payload = encode_command(lease.sequence, &effects);
            move |reply| Work::Propose { range, lease, payload, effects, reply }
        });
        self.inner.submit_all(works).await
    }

    /// Has a range begin with the key `at`, as [asked for](Boundary::Asked), also where one does already. It can be proposed to when this
    /// returns. For the leader of the key.
    pub async fn split(&self, at: &Bytes) -> Result<(), ProposeError> {
        loop {
            self.split_for(at, Boundary::Asked).await?;
            // A boundary that nobody had asked for may be gone by now.
            if self.mark(at, Boundary::Asked).await? {
                return Ok(());
            }
        }
    }

    /// Splits the range that has the key `at` before it, for a reason. Where one begins there it stays as it is.
    pub async fn split_for(&self, at: &Bytes, boundary: Boundary) -> Result<(), ProposeError> {
        self.split_as(at, boundary, None, None).await
    }

    /// The same for who knows where blocks of intents lie. Else each replica looks through those of the range for them, which
    /// may be a GiB, while the log waits.
    pub async fn split_among(
        &self,
        at: &Bytes,
        boundary: Boundary,
        blocks: BlocksFrom,
    ) -> Result<(), ProposeError> {
        self.split_as(at, boundary, None, Some(blocks)).await
    }

    /// Has the range that begins with the key `at` do so for this reason from now on; false: none begins there. For its leader.
    pub async fn mark(&self, at: &Bytes, boundary: Boundary) -> Result<bool, ProposeError> {
        loop {
            let found = self.ranges().find(at).filter(|found| found.start == *at).cloned();
            let Some(found) = found else { return Ok(false) };
            if found.boundary() == boundary {
                return Ok(true);
            }
            let range = found.range;
            match self.inner.submit(|reply| Work::Mark { range, boundary, reply }).await {
                // Now it is so, or its bounds change.
                Ok(_) | Err(ProposeError::Outside(_)) => self.inner.env.runtime.yield_now().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Has a range begin with the key `at` for a reason, if none does, and be led by itself from now on: by a lease of its own,
    /// that another store can have, and that stands for what is split from it. `lease`, which stands for the key now, ends with
    /// that; under another one nothing happens. For who has it.
    pub async fn split_apart(
        &self,
        at: &Bytes,
        boundary: Boundary,
        lease: Lease,
    ) -> Result<(), ProposeError> {
        if self.is_alone() {
            // Then leases never change, which spares whoever is alone to look.
            let reason = "a range can be led apart only where there are other nodes";
            return Err(ProposeError::Unavailable(reason.into()));
        }
        self.split_as(at, boundary, Some(lease), None).await
    }

    /// Has ranges that go by `lease` join the crew of a captain that begins before them, and has its replicas on the same nodes. For who
    /// has both leases, which end with that. Each range goes or not by itself; this tells of the last one.
    ///
    /// Their own captain can go when it is alone, and that ends its crew. Before that the leaseholders of all other keys must have said,
    /// while `lease` lasted, that they serve them: else a range may be on its way to the crew, and be left without a captain.
    pub async fn regroup(
        &self,
        ranges: Vec<RangeId>,
        lease: Lease,
        captain: RangeId,
    ) -> Result<(), ProposeError> {
        let regrouping = Box::new(Regrouping { ranges, lease, captain, boundary: None });
        self.inner.submit(|reply| Work::Regroup { regrouping, reply }).await.map(|_| ())
    }

    async fn split_as(
        &self,
        at: &Bytes,
        boundary: Boundary,
        apart: Option<Lease>,
        blocks: Option<BlocksFrom>,
    ) -> Result<(), ProposeError> {
        loop {
            let Some(found) = self.ranges().find(at).cloned() else {
                return Err(ProposeError::Unavailable("this store has no replica of the range".into()));
            };
            let (range, begins) = (found.range, found.start == *at);
            if begins && (apart.is_none() || found.is_captain()) {
                return Ok(());
            }
            let work = |reply| match apart.filter(|_| begins) {
                Some(lease) => {
                    // What was asked for stays so.
                    let boundary = Some(boundary).filter(|_| found.boundary() != Boundary::Asked);
                    let regrouping = Regrouping { ranges: vec![range], lease, captain: range, boundary };
                    Work::Regroup { regrouping: Box::new(regrouping), reply }
                }
                None => Work::Split { range, at: at.clone(), boundary, apart, blocks: blocks.clone(), reply },
            };
            match self.inner.submit(work).await {
                // Now it is there, or another split was faster.
                Ok(_) | Err(ProposeError::Outside(_)) => self.inner.env.runtime.yield_now().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Has the range that begins with the key `at` become a part of the one before; where none begins there, it is so. Both must go by `lease`,
    /// which stays as it is; under another one nothing happens. It may be refused for a moment: while the range is written to, or one of its replicas is behind.
    pub async fn merge(&self, at: &Bytes, lease: Lease) -> Result<(), ProposeError> {
        self.merge_as(at, lease, true).await
    }

    /// The same where nobody asks for it: refused if somebody has [asked for](Boundary::Asked) the range.
    pub async fn merge_unasked(&self, at: &Bytes, lease: Lease) -> Result<(), ProposeError> {
        self.merge_as(at, lease, false).await
    }

    async fn merge_as(&self, at: &Bytes, lease: Lease, is_asked: bool) -> Result<(), ProposeError> {
        loop {
            let ranges = self.ranges();
            let Some(found) = ranges.find(at) else {
                return Err(ProposeError::Unavailable("this store has no replica of the range".into()));
            };
            if found.start != *at || at.is_empty() {
                return Ok(());
            }
            let Some(before) = ranges.before(at) else {
                return Err(ProposeError::Unavailable(
                    "this store has no replica of the range before".into(),
                ));
            };
            let (left, right) = (before.range, found.range);
            match self.inner.submit(|reply| Work::Merge { left, right, lease, is_asked, reply }).await {
                // Now it is so, or other bounds have changed.
                Ok(_) | Err(ProposeError::Outside(_)) => self.inner.env.runtime.yield_now().await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether a range is here that does not have all keys.
    #[inline]
    pub fn is_split(&self) -> bool {
        self.inner.is_split()
    }

    /// The ranges that have a replica here, as applied.
    pub fn ranges(&self) -> Arc<Ranges> {
        self.inner.ranges()
    }

    /// Waits until commands can be proposed to the range under `lease`, its captain's. For a moment another store may lead
    /// it: that changes nothing there, and it comes back ([`crate::together`]).
    pub async fn leads(&self, range: RangeId, lease: Lease) -> Result<(), ProposeError> {
        if self.is_alone() && self.lease(range).is_some() {
            return Ok(());
        }
        let mut changes = self.lease_changes();
        loop {
            let Some(captain) = self.descriptor(range).map(|descriptor| descriptor.captain()) else {
                // Another one has taken it in: what is proposed to it comes back.
                return Ok(());
            };
            if self.lease(captain) != Some(lease) {
                let reason = format!("lease {} is not in force here", lease.sequence);
                return Err(ProposeError::Unavailable(reason));
            }
            if let Some(own) = self.lease(range)
                && self.supported(range, own).await
                && self.supported(captain, lease).await
            {
                return Ok(());
            }
            if self.is_closed() || !changes.changed().await {
                return Err(ProposeError::Unavailable(format!("range {range} has no lease here")));
            }
        }
    }

    /// Gives the range's leadership, and with it the lease, to the replica on `to` (on drain): serves the range
    /// no more, and has that one campaign at once. With a captain goes its crew. Where that comes to nothing this
    /// store may lead again. What is under way is not lost. Fails where this store does not lead or the other one is behind.
    pub async fn cede(&self, range: RangeId, to: NodeId) -> Result<(), ProposeError> {
        let cede = async || self.inner.submit(|reply| Work::Cede { range, to, reply }).await.map(|_| ());
        for _ in 0..CEDE_AGAIN {
            match cede().await {
                // It may lack no more than what was gathered for it ([`crate::quorum`]).
                Err(ProposeError::Unavailable(_)) if self.lease(range).is_some() => {}
                outcome => return outcome,
            }
            self.inner.env.runtime.sleep(CATCH_UP).await;
        }
        cede().await
    }

    /// Gives the range a replica on `store`, without a vote, where it has none. It is filled from then on. For its
    /// leader, as all changes of replicas; what it cannot do now may be tried again. The other ranges of a crew are to have replicas
    /// where its captain has.
    pub async fn add_learner(&self, range: RangeId, store: NodeId) -> Result<(), ProposeError> {
        // Before the entry that gives this store company: it has to have promised nothing by then.
        let met = self.inner.meet_others().await;
        met.map_err(|error| ProposeError::Unavailable(error.to_string()))?;
        self.change(range, Change::AddLearner(store)).await
    }

    /// Begins to make the replicas on these stores the range's voters: when this completes it has a joint configuration,
    /// which its leader leaves. See [`Store::change_voters`].
    pub async fn begin_to_change_voters(
        &self,
        range: RangeId,
        voters: &[NodeId],
    ) -> Result<(), ProposeError> {
        self.change(range, Change::Voters(voters.to_vec())).await
    }

    /// Makes the replicas on these stores the range's voters, through a joint configuration; completes when that is
    /// left. Those that voted before and do not now stay, without a vote. Where this store is one of them, another
    /// one leads first, and completes the change. New voters must have caught up.
    pub async fn change_voters(&self, range: RangeId, voters: &[NodeId]) -> Result<(), ProposeError> {
        self.begin_to_change_voters(range, voters).await?;
        let mut wanted = voters.to_vec();
        wanted.sort_unstable();
        wanted.dedup();
        loop {
            let changed = self.inner.members_changed.notified();
            let Some(descriptor) = self.descriptor(range) else {
                return Err(ProposeError::Ambiguous(format!("range {range} is not in this store any more")));
            };
            if !membership::is_joint(&descriptor) {
                let voters = descriptor.replicas.iter().filter(|r| r.role() == ReplicaRole::Voter);
                let mut voters: Vec<NodeId> = voters.map(|r| r.store).collect();
                voters.sort_unstable();
                if voters == wanted {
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

    /// Removes the range's replica, which has no vote, from a store.
    pub async fn remove_replica(&self, range: RangeId, store: NodeId) -> Result<(), ProposeError> {
        self.change(range, Change::Remove(store)).await
    }

    async fn change(&self, range: RangeId, change: Change) -> Result<(), ProposeError> {
        self.inner.submit(|reply| Work::Change { range, change, reply }).await.map(|_| ())
    }

    /// The range's bounds and replicas, as applied here; `None`: there is no replica here.
    pub fn descriptor(&self, range: RangeId) -> Option<Arc<RangeDescriptor>> {
        self.inner.descriptors.read().get(&range).cloned()
    }

    /// How far the range's replicas have come; `None` where this store does not lead.
    pub async fn progress(&self, range: RangeId) -> Option<Vec<ReplicaProgress>> {
        self.look(range, false).await
    }

    /// How far the stores have come that have replicas of a captain, with all ranges of its crew together: of each what is
    /// worst. `None` where this store does not lead all.
    pub async fn progress_of_crew(&self, captain: RangeId) -> Option<Vec<ReplicaProgress>> {
        self.look(captain, true).await
    }

    async fn look(&self, range: RangeId, crew: bool) -> Option<Vec<ReplicaProgress>> {
        let seen = Arc::new(Mutex::new(None));
        let looked = Arc::clone(&seen);
        self.inner.submit(|reply| Work::Look { range, crew, seen: looked, reply }).await.ok()?;
        seen.lock().take()
    }

    /// The ranges of a captain's crew that have something to collect, and keep it until their thresholds rise to `wanted`. For who has
    /// its lease, and raises them: the others cost nothing.
    pub async fn collectable(
        &self,
        captain: RangeId,
        lease: Lease,
        wanted: Thresholds,
    ) -> Result<Vec<Arc<RangeDescriptor>>, ProposeError> {
        let found: Arc<Mutex<Vec<Arc<RangeDescriptor>>>> = Arc::default();
        let looked = Arc::clone(&found);
        let look = |reply| Work::Collectable { captain, lease, wanted, found: looked, reply };
        self.inner.submit(look).await?;
        Ok(std::mem::take(&mut *found.lock()))
    }

    /// What the commands that were applied here since this was last asked have done to the sizes of a crew's ranges; those that are as they
    /// were are left out. A range tells of those that it has taken in, too, and of keys that it has given away since.
    pub async fn growth(&self, captain: RangeId) -> Result<BTreeMap<RangeId, Growth>, ProposeError> {
        let found: Arc<Mutex<BTreeMap<RangeId, Growth>>> = Arc::default();
        let looked = Arc::clone(&found);
        self.inner.submit(|reply| Work::Growth { captain, found: looked, reply }).await?;
        Ok(std::mem::take(&mut *found.lock()))
    }

    /// Closes a timestamp in all ranges of a captain's crew: see [`Complete`]. For the leaseholder, which has made sure that
    /// nothing commits there at or below it any more, nor is under way, and that it may serve a read there.
    pub async fn close_past(&self, captain: RangeId, upto: Timestamp) -> Result<(), ProposeError> {
        self.inner.submit(|reply| Work::Close { captain, upto, reply }).await.map(|_| ())
    }

    /// The last entry of the range's log whose effects are in the engine here; `None`: there is no replica here.
    pub fn applied(&self, range: RangeId) -> cairn_kv::Result<Option<u64>> {
        let mut state = Vec::new();
        let found = self.inner.engine.get(Cf::Local, &local_keys::range_state(range), &mut state)?;
        found.then(|| decode_range_state(range, &state).map(|state| state.index)).transpose()
    }

    /// Up to when the replica here has all of the range's past, if it is known.
    pub fn complete(&self, range: RangeId) -> Option<Complete> {
        self.inner.pasts.get(range)
    }

    /// Whether what was read of the engine since `seen` was looked up is the past that it speaks of: a snapshot
    /// may have been put in its place.
    pub fn is_still(&self, range: RangeId, seen: Complete) -> bool {
        self.inner.pasts.is_still(range, seen)
    }

    /// Flushes the engine and truncates the log behind it.
    pub async fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush_and_truncate().await
    }

    /// Waits while memtables are several times as large as they are flushed at: whoever writes in bulk asks
    /// before each command, so that memory is bounded whatever the disk can take.
    pub async fn make_room(&self) -> Result<(), StoreError> {
        self.inner.make_room().await
    }

    /// Refuses further proposals, then flushes. For a clean shutdown: the next open replays nothing.
    pub async fn close(&self) -> Result<(), StoreError> {
        self.inner.queue.lock().refusal.get_or_insert_with(|| "the store is closed".into());
        self.inner.withdraw_leases();
        self.inner.flush_and_truncate().await
    }

    /// Whether the store takes no more commands: it was closed, or has stopped.
    pub fn is_closed(&self) -> bool {
        self.inner.is_closed()
    }

    /// Why the store has stopped, if it has: a write or sync of the log or the engine failed.
    pub fn failure(&self) -> Option<String> {
        let queue = self.inner.queue.lock();
        if queue.failed { queue.refusal.clone() } else { None }
    }

    /// Waits until the store has stopped because of a failure; the node must end then.
    pub async fn failed(&self) -> String {
        loop {
            let notified = self.inner.failure.notified();
            if let Some(reason) = self.failure() {
                return reason;
            }
            notified.await;
        }
    }

    /// What is measured beside the counters.
    pub fn metrics(&self) -> &StoreMetrics {
        &self.inner.metrics
    }

    /// Counters.
    pub fn stats(&self) -> StoreStats {
        self.inner.stats.get()
    }
}

/// The ranges of a store in the order of their keys.
#[derive(Debug, Default)]
pub struct Ranges {
    ranges: Vec<Arc<RangeDescriptor>>,
    firsts: Vec<Bytes>,
    captains: Vec<RangeId>,
    regrouped: Timestamp,
    /// The captains of crews that are not [even](Ranges::is_even), once that was asked.
    uneven: OnceLock<BTreeSet<RangeId>>,
}

impl Ranges {
    pub(crate) fn new<'a>(descriptors: impl Iterator<Item = &'a Arc<RangeDescriptor>>) -> Ranges {
        let mut ranges: Vec<_> = descriptors.cloned().collect();
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        let mut firsts: Vec<Bytes> = ranges.iter().map(|range| range.start.clone()).collect();
        if let Some(first) = firsts.first_mut() {
            *first = Bytes::new();
        }
        let mut captains: Vec<RangeId> = ranges.iter().map(|range| range.captain()).collect();
        captains.sort_unstable();
        captains.dedup();
        let regrouped = Timestamp(ranges.iter().map(|range| range.since).max().unwrap_or(0));
        Ranges { ranges, firsts, captains, regrouped, uneven: OnceLock::new() }
    }

    /// The one that has `key`, if it is here.
    pub fn find(&self, key: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let behind = self.firsts.partition_point(|first| first <= key);
        self.ranges.get(behind.checked_sub(1)?).filter(|range| in_span(key, &range.start, &range.end))
    }

    /// The one of this number, if it is here.
    pub fn get(&self, range: RangeId) -> Option<&Arc<RangeDescriptor>> {
        self.ranges.iter().find(|found| found.range == range)
    }

    /// The one that ends before the key `at`, if it is here.
    pub fn before(&self, at: &[u8]) -> Option<&Arc<RangeDescriptor>> {
        let behind = self.firsts.partition_point(|first| first < at);
        self.ranges.get(behind.checked_sub(1)?).filter(|range| range.end == at)
    }

    /// Those that have the keys in `[start, end)`, an empty `end` being no bound; `None`: some of the keys are not here.
    pub fn over(&self, start: &[u8], end: &[u8]) -> Option<&[Arc<RangeDescriptor>]> {
        let first = self.firsts.partition_point(|first| first <= start).checked_sub(1)?;
        let behind = match end {
            [] => self.ranges.len(),
            end => self.firsts.partition_point(|first| first < end).max(first + 1),
        };
        let over = &self.ranges[first..behind];
        let last = &over.last()?.end;
        let reaches = last.is_empty() || !end.is_empty() && &last[..] >= end;
        (reaches && in_span(start, &over[0].start, &over[0].end) && is_without_gap(over)).then_some(over)
    }

    /// Whether they have all keys that there are.
    pub fn are_whole(&self) -> bool {
        self.over(&[], &[]).is_some()
    }

    /// Whether all crews but the first say since when they have their keys. Where some were made before they did, only who has all keys
    /// knows that it lacks none of a crew's.
    pub fn have_rolls(&self) -> bool {
        self.ranges.iter().all(|range| range.captain() == FIRST_RANGE || range.since != 0)
    }

    /// What lies between them, and before and behind them.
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

    /// Their first keys, but the empty one for the first of them: so each key has a place.
    pub fn firsts(&self) -> &[Bytes] {
        &self.firsts
    }

    /// Those whose leases stand for all of them, ascending: the first range, and what was split apart.
    pub fn captains(&self) -> &[RangeId] {
        &self.captains
    }

    /// Whether those of a captain's crew all have their replicas on the same stores, in the same parts.
    pub fn is_even(&self, captain: RangeId) -> bool {
        let uneven = self.uneven.get_or_init(|| {
            let mut first = BTreeMap::new();
            let differs = |range: &&Arc<RangeDescriptor>| {
                *first.entry(range.captain()).or_insert_with(|| range.members()) != range.members()
            };
            self.ranges.iter().filter(differs).map(|range| range.captain()).collect()
        });
        !uneven.contains(&captain)
    }

    /// Whether it is known that a captain has no crew any more.
    pub fn has_ended(&self, captain: RangeId) -> bool {
        !self.captains.contains(&captain)
            && (self.are_whole() || self.iter().any(|range| range.range == captain))
    }

    /// When the last of them went to another crew; zero: none has.
    pub fn regrouped(&self) -> Timestamp {
        self.regrouped
    }

    /// The keys of a captain's crew that are here, as few spans, ascending; an empty end is no bound.
    pub fn of_crew(&self, captain: RangeId) -> Vec<(Bytes, Bytes)> {
        let mut spans: Vec<(Bytes, Bytes)> = Vec::new();
        for range in self.ranges.iter().filter(|range| range.captain() == captain) {
            match spans.last_mut() {
                Some((_, end)) if *end == range.start => *end = range.end.clone(),
                _ => spans.push((range.start.clone(), range.end.clone())),
            }
        }
        spans
    }

    /// All of them.
    pub fn iter(&self) -> std::slice::Iter<'_, Arc<RangeDescriptor>> {
        self.ranges.iter()
    }
}

fn is_without_gap(ranges: &[Arc<RangeDescriptor>]) -> bool {
    ranges.windows(2).all(|pair| pair[0].end == pair[1].start)
}

impl std::ops::Index<usize> for Ranges {
    type Output = RangeDescriptor;

    fn index(&self, at: usize) -> &RangeDescriptor {
        &self.ranges[at]
    }
}

/// What a store's tasks share.
pub(crate) struct Inner {
    /// For tasks that outlive the call that starts them.
    this: Weak<Inner>,
    pub(crate) env: Env,
    pub(crate) engine: SharedEngine,
    pub(crate) config: StoreConfig,
    pub(crate) identity: Identity,
    pub(crate) hlc: Hlc,
    pub(crate) queue: Mutex<Queue>,
    pub(crate) leases: RwLock<BTreeMap<RangeId, (Lease, Arc<Fortification>)>>,
    /// The stores that lead, as far as is known here.
    leaders: RwLock<BTreeMap<RangeId, NodeId>>,
    lease_notice: Notice,
    pub(crate) cluster: Cluster,
    pub(crate) desk: Arc<Desk>,
    pub(crate) pasts: Pasts,
    descriptors: RwLock<BTreeMap<RangeId, Arc<RangeDescriptor>>>,
    ranges: RwLock<Arc<Ranges>>,
    known: RwLock<Known>,
    is_split: AtomicBool,
    members_changed: tokio::sync::Notify,
    pub(crate) flush: FlushState,
    pub(crate) stats: StatCounters,
    pub(crate) metrics: StoreMetrics,
    pub(crate) failure: tokio::sync::Notify,
    raising_bound: AtomicBool,
}

impl Inner {
    pub(crate) fn new(
        this: Weak<Inner>,
        env: Env,
        engine: SharedEngine,
        config: StoreConfig,
        identity: Identity,
        hlc: Hlc,
        terms: Terms,
    ) -> Inner {
        // Half of the lead must be worth something, or the bound would never get ahead of use.
        let hlc_lead_micros = config.hlc_lead_micros.max(1_000);
        let config = StoreConfig { hlc_lead_micros, ..config };
        Inner {
            this,
            env,
            engine,
            config,
            identity,
            hlc,
            queue: Mutex::default(),
            leases: RwLock::default(),
            leaders: RwLock::default(),
            lease_notice: Notice::default(),
            cluster: Cluster::new(terms),
            desk: Arc::default(),
            pasts: Pasts::default(),
            descriptors: RwLock::default(),
            ranges: RwLock::default(),
            known: RwLock::default(),
            is_split: AtomicBool::new(false),
            members_changed: tokio::sync::Notify::new(),
            flush: FlushState::default(),
            stats: StatCounters::default(),
            metrics: StoreMetrics::default(),
            failure: tokio::sync::Notify::new(),
            raising_bound: AtomicBool::new(false),
        }
    }

    /// Shared ownership of this.
    pub(crate) fn shared(&self) -> Arc<Inner> {
        self.this.upgrade().expect("it is borrowed from a shared one")
    }

    /// Opens the store for work.
    pub(crate) fn start(&self, core: Core) {
        self.queue.lock().idle = Some(Box::new(core));
    }

    pub(crate) fn publish_lease(&self, range: RangeId, lease: Option<(Lease, Arc<Fortification>)>) {
        let mut leases = self.leases.write();
        // A driver that was under way must not bring back what a failure, or the end, has withdrawn.
        let lease = lease.filter(|_| self.queue.lock().refusal.is_none());
        let now = lease.as_ref().map(|(lease, _)| *lease);
        let before = match lease {
            Some(lease) => leases.insert(range, lease),
            None => leases.remove(&range),
        };
        drop(leases);
        if before.map(|(lease, _)| lease) != now {
            self.lease_notice.give();
        }
    }

    /// Who leads a range as its replica here sees it, and the lease where that has it; none: there is none here.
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
            self.lease_notice.give();
        }
    }

    #[inline]
    pub(crate) fn is_split(&self) -> bool {
        self.is_split.load(Ordering::SeqCst)
    }

    /// The ranges that have a replica here, as applied.
    pub(crate) fn ranges(&self) -> Arc<Ranges> {
        Arc::clone(&self.ranges.read())
    }

    /// The ranges of the whole cluster, as far as they are known here.
    pub(crate) fn known(&self) -> Arc<Ranges> {
        Arc::clone(&self.known.read().ranges)
    }

    fn fortification(&self, range: RangeId, lease: Lease) -> Option<Arc<Fortification>> {
        let leases = self.leases.read();
        leases
            .get(&range)
            .filter(|(held, _)| *held == lease)
            .map(|(_, fortification)| Arc::clone(fortification))
    }

    /// The range's replicas are others; none: there is none here any more.
    pub(crate) fn publish_descriptor(&self, range: RangeId, descriptor: Option<Arc<RangeDescriptor>>) {
        self.publish_descriptors([(range, descriptor)]);
    }

    /// The same of several ranges at once: nobody sees some of the changes without the others.
    pub(crate) fn publish_descriptors(
        &self,
        changes: impl IntoIterator<Item = (RangeId, Option<Arc<RangeDescriptor>>)>,
    ) {
        let changes: Vec<_> = changes.into_iter().collect();
        let applied = changes.iter().filter_map(|(_, descriptor)| descriptor.clone());
        let has_other_captains = self.known.write().hear(applied);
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
        if has_other_captains
            || before.captains != ranges.captains
            || before.are_whole() != ranges.are_whole()
        {
            self.lease_notice.give();
        }
    }

    /// Nothing is served any more.
    pub(crate) fn withdraw_leases(&self) {
        self.leases.write().clear();
        self.lease_notice.give();
    }

    pub(crate) fn now_for_liveness(&self) -> Now {
        Now::read(&self.hlc, &*self.env.clock)
    }

    /// Whether less than half of the HLC's lead is left, counted from the wall clock.
    pub(crate) fn bound_is_near(&self) -> bool {
        self.hlc.bound() < self.hlc.propose_bound(self.hlc_lead_micros() / 2)
    }

    fn bound_is_near_to(&self, now: Timestamp) -> bool {
        self.hlc.bound() < now.add_micros(self.hlc_lead_micros() / 2)
    }

    /// Raises the bound before anyone has to wait for it. Only use of the clock brings this about:
    /// an idle store syncs nothing.
    fn raise_bound_in_background(self: &Arc<Self>) {
        if self.raising_bound.swap(true, Ordering::AcqRel) {
            return;
        }
        let inner = Arc::clone(self);
        let raise = async move {
            // A failure is met by the next caller who needs the bound.
            let _ = inner.submit(|reply| Work::RaiseBound { reply }).await;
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
    pub(crate) shipped_bytes: AtomicU64,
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
            shipped_bytes: self.shipped_bytes.load(Ordering::Relaxed),
        }
    }
}
