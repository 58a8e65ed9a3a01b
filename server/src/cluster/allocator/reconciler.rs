//! The replica reconciler: a background loop that executes the decisions of
//! [`placement`](super::placement) and [`shard_placement`](crate::cluster::allocator), and
//! transfers leases.
//!
//! Each node reconciles the shards whose leases it holds. It makes one change at a time in each.
//! Any change may fail, in which case the next round plans again from the current state.
//!
//! A new replica starts as a learner and is promoted once it has caught up, so a quorum never
//! depends on a replica that cannot vote yet. Every node tracks the downtime of the others, so that
//! the next leaseholder has this information too. Every node also reads the registry periodically,
//! to learn the addresses of its peers and whether it is being decommissioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::env::NodeId;
use cairn_raft::command::ReplicaRole;
use cairn_raft::{ProposeError, ReplicaProgress, ShardId, SplitReason, Store};
use cairn_sql_catalog::descriptor::tablespace::{Placement, region_of};
use cairn_txn::{CancelToken, Db};
use futures_util::future::join_all;

use super::free_space::FreeSpace;
use super::lease_rebalancer::{CopyTimer, LeaseCandidate, LoadTracker, ShardLease, plan_transfers};
use super::placement::{ClusterView, DowntimeTracker, MAX_REPLICAS, ReplicaChanges, is_config_stable};
use super::weights::{ShardSample, ShardWeights};
use super::{ReplicaMove, ShardPlacement};
use crate::cluster::message::{NodeStatus, Peer};
use crate::cluster::{NodeState, SYSTEM_SHARD, registry};
use crate::connection::registry::ShutdownPhase;

/// Interval between reconciliation rounds. A simulation may use a shorter one.
pub(crate) const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Events start a round early, but a burst of lease changes must not start one each.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(20);

/// A node without leases reads the registry once per this many rounds.
const REGISTRY_REFRESH_ROUNDS: u32 = 10;

/// Once per this many round intervals, the node polls the status of the other nodes and may
/// transfer leases.
const REBALANCE_ROUNDS: u32 = 3;

/// A new lease stays at its node for this many round intervals, during which its load is measured.
const LEASE_COOLDOWN_ROUNDS: u32 = 20;

/// The same for the first lease of a shard that was split off in order to be moved.
const FIRST_LEASE_COOLDOWN_ROUNDS: u32 = 2;

/// The sequence number of the first lease that serves a shard after its split.
const FIRST_LEASE_AFTER_SPLIT: u64 = 2;

/// A shard is copied for the sake of its lease only if the lease has lasted one second for each
/// this many bytes. This bounds the copying that a changing load can cause.
const COPIED_BYTES_PER_SEC: u64 = 32 << 20;

/// Such a copy also waits until the imbalance has lasted one second for each this many bytes, up to
/// [`MAX_COPY_DELAY`].
const COPY_DELAY_BYTES_PER_SEC: u64 = 1 << 20;

/// Long enough for transfers among the existing replicas to even out the leases after a restart.
const MAX_COPY_DELAY: Duration = ROUND_INTERVAL.saturating_mul(3 * LEASE_COOLDOWN_ROUNDS);

/// A node that does not report its status within this time, plus 5 round trips, gets no lease.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// Optional replica moves and removals wait this long after a lease transfer or after keys moved to
/// another shard. A merge may be about to follow, which requires both shards to be on the same
/// nodes.
const REPLICA_MOVE_DELAY: Duration = Duration::from_secs(5);

/// A change of voters that takes longer is re-examined in the next round.
const VOTER_CHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A round uses the cached tablespaces if it cannot refresh the catalog within this time.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the ids of the shards whose leases this store holds.
pub fn leased_shards(store: &Store) -> Vec<ShardId> {
    store.leased_shards()
}

/// Returns true if the store has no replicas, which completes the decommissioning of its node.
pub fn has_no_replicas(store: &Store) -> bool {
    store.ranges().iter().next().is_none()
}

/// Returns the approximate size of a shard in this store's files.
fn shard_bytes(store: &Store, shard_id: ShardId) -> u64 {
    let spans = store.ranges().shard_spans(shard_id);
    spans.iter().filter_map(|(start, end)| store.engine().approximate_size(Cf::Data, start, end).ok()).sum()
}

/// How a shard's replicas are placed.
#[derive(Clone, Copy)]
enum PlacementPolicy {
    /// By the allocator, which has planned this move.
    VotersOnly(Option<ReplicaMove>),
    /// See [`placement`](super::placement).
    WithLearners,
}

/// Moves the replicas and leases of the shards that a store leads to the nodes where they belong.
pub struct ReplicaReconciler {
    db: Arc<Db>,
    store: Arc<Store>,
    round_interval: Duration,
    move_delay: Duration,
    downtime: DowntimeTracker,
    loads: LoadTracker,
    copy_timer: CopyTimer,
    weights: ShardWeights,
    /// Where leases of this node should go, each with its sequence number.
    lease_targets: BTreeMap<ShardId, (u64, NodeId)>,
    /// Where the other nodes are moving their leases.
    announced_targets: BTreeMap<ShardId, NodeId>,
    /// The placements of the tablespaces that have regions, by number.
    placements: BTreeMap<u8, Placement>,
    /// What was last logged about each leased shard whose placement is not satisfied.
    problems: BTreeMap<(String, ShardId), String>,
    replication_factor: usize,
}

impl ReplicaReconciler {
    /// Creates a reconciler that replaces nodes after `dead_node_timeout` of downtime.
    pub fn new(
        db: Arc<Db>,
        dead_node_timeout: Duration,
        replication_factor: usize,
        round_interval: Duration,
    ) -> ReplicaReconciler {
        let (store, move_delay) = (Arc::clone(db.store()), REPLICA_MOVE_DELAY.min(dead_node_timeout));
        ReplicaReconciler {
            db,
            store,
            round_interval,
            move_delay,
            downtime: DowntimeTracker::new(dead_node_timeout),
            loads: LoadTracker::default(),
            copy_timer: CopyTimer::default(),
            weights: ShardWeights::default(),
            lease_targets: BTreeMap::new(),
            announced_targets: BTreeMap::new(),
            placements: BTreeMap::new(),
            problems: BTreeMap::new(),
            replication_factor,
        }
    }

    fn view<'a>(&'a self, members: &'a [Peer]) -> ClusterView<'a> {
        ClusterView { members, downtime: &self.downtime, replication_factor: self.replication_factor }
    }

    /// Reads the tablespaces from the catalog. Returns false if there are some, but this node does
    /// not know them yet and so must move no replica.
    async fn update_placements(&mut self, state: &NodeState, members: &[Peer]) -> bool {
        let Some(sql) = state.job_node.get().and_then(Weak::upgrade) else {
            return !self.db.has_tablespaces();
        };
        if !self.db.has_tablespaces() && sql.catalog().stored_tablespaces().next().is_none() {
            return true;
        }
        let neighbors = members.iter().filter(|peer| region_of(&peer.locality) == region_of(&state.locality));
        self.db.set_local_region(neighbors.map(|peer| peer.node).collect());
        let cancel = CancelToken::default();
        // A shard can confirm a catalog only if its version was known before the catalog was
        // refreshed. An idle node must not find that out when its region is already cut off.
        if let Some(shard_id) = self.db.regional_shard() {
            self.db.confirm_catalog_at(shard_id, sql.watch(), &cancel).await;
        }
        state.env.timeout(CATALOG_TIMEOUT, sql.refresh_catalog(&cancel)).await;
        let tablespaces: Vec<_> = sql.catalog().stored_tablespaces().cloned().collect();
        self.placements.clear();
        for tablespace in tablespaces {
            // It may have been created on a single node.
            if self.db.has_lease()
                && let Err(error) = self.db.isolate_tablespace(tablespace.number, &cancel).await
            {
                tracing::debug!(%error, "failed to split off a tablespace");
            }
            if !tablespace.placement.regions.is_empty() {
                self.placements.insert(tablespace.number, tablespace.placement.clone());
            }
        }
        let logged = std::mem::take(&mut self.problems);
        for shard in sql.placed_shards() {
            let Some(problem) = shard.problem.filter(|_| self.store.lease(shard.shard_id).is_some()) else {
                continue;
            };
            let key = (shard.tablespace, shard.shard_id);
            if logged.get(&key) != Some(&problem) {
                tracing::warn!(tablespace = %key.0, shard = key.1, %problem, "found an unsatisfied placement");
            }
            self.problems.insert(key, problem);
        }
        true
    }

    /// Returns the placement of a shard's tablespace. The catalog is never confined to one region.
    fn placement_of(&self, shard_id: ShardId) -> Option<&Placement> {
        if self.placements.is_empty() {
            return None;
        }
        let number = self.db.tablespace_of(&self.store.cached_ranges().get(shard_id)?.start);
        self.placements.get(&number).filter(|placement| shard_id != SYSTEM_SHARD || placement.survives_region)
    }

    /// Returns a number that is lower the more a shard's tablespace prefers `node` for the lease.
    fn lease_rank(&self, shard_id: ShardId, node: NodeId, nodes: &ClusterView<'_>) -> usize {
        self.placement_of(shard_id).map_or(0, |placement| placement.rank(nodes.locality(node)))
    }

    /// Returns a voter in a region that the shard's tablespace prefers to that of this node.
    async fn preferred_leaseholder(
        &self,
        shard_id: ShardId,
        nodes: &ClusterView<'_>,
        progress: &[ReplicaProgress],
    ) -> Option<NodeId> {
        let own_rank = self.lease_rank(shard_id, self.store.identity().store, nodes);
        // Let the transactions that a failover has delayed finish first.
        if own_rank == 0
            || !self.has_held_lease_for(shard_id, self.round_interval * FIRST_LEASE_COOLDOWN_ROUNDS)
        {
            return None;
        }
        let mut candidates = nodes.lease_candidates(progress);
        candidates.sort_by_key(|node| self.lease_rank(shard_id, *node, nodes));
        for node in candidates {
            if self.lease_rank(shard_id, node, nodes) < own_rank && !self.db.is_drained(node).await {
                return Some(node);
            }
        }
        None
    }

    /// Returns the nodes that have a replica of any shard, according to the range cache.
    fn nodes_with_replicas(&self) -> BTreeSet<NodeId> {
        let known = self.store.cached_ranges();
        let mut nodes = BTreeSet::new();
        nodes.extend(known.iter().flat_map(|range| &range.replicas).map(|replica| replica.store));
        nodes
    }

    /// Returns the shards that are replicated on a subset of the nodes, as placed by the allocator.
    fn allocated_shards(&self, nodes: &ClusterView<'_>) -> Vec<ShardPlacement> {
        let known = self.store.cached_ranges();
        if !nodes.has_spare_nodes() {
            return Vec::new();
        }
        let has_learners = |shard_id| shard_id == SYSTEM_SHARD && self.replication_factor < MAX_REPLICAS;
        let others = known
            .shard_ids()
            .iter()
            .filter(|shard_id| !has_learners(**shard_id) && self.placement_of(**shard_id).is_none());
        let shares = self.db.bucket_shares();
        others
            .filter_map(|shard_id| self.shard_placement(*shard_id))
            .filter(|placement| placement.voters.len() == self.replication_factor)
            .map(|placement| ShardPlacement {
                bucket_share: shares.get(&placement.shard_id).copied().unwrap_or(0),
                ..placement
            })
            .collect()
    }

    /// Returns the replica placement of a shard, according to the range cache.
    fn shard_placement(&self, shard_id: ShardId) -> Option<ShardPlacement> {
        let members = self.store.cached_ranges().get(shard_id)?.members();
        let candidate = |roles: &[ReplicaRole]| -> Vec<NodeId> {
            members.iter().filter(|(_, role)| roles.contains(role)).map(|(node, _)| *node).collect()
        };
        Some(ShardPlacement {
            shard_id,
            voters: candidate(&[ReplicaRole::Voter, ReplicaRole::VoterIncoming]),
            learners: candidate(&[ReplicaRole::Learner]),
            leader: self.store.leaseholder_hint(shard_id),
            lease_target: self.lease_target(shard_id),
            weight: self.weights.get(shard_id),
            bytes: self.weights.bytes(shard_id),
            bucket_share: 0,
        })
    }

    /// Returns the node to which a shard's lease is being moved, if any.
    pub fn lease_target(&self, shard_id: ShardId) -> Option<NodeId> {
        let Some(lease) = self.store.lease(shard_id) else {
            return self.announced_targets.get(&shard_id).copied();
        };
        self.lease_targets
            .get(&shard_id)
            .filter(|(sequence, _)| *sequence == lease.sequence)
            .map(|(_, to)| *to)
    }

    /// Returns true if this node has held the shard's current lease for at least `duration`.
    fn has_held_lease_for(&self, shard_id: ShardId, duration: Duration) -> bool {
        let Some(lease) = self.store.lease(shard_id) else { return false };
        self.store.env().clock.wall_micros() >= lease.start.micros() + duration.as_micros() as u64
    }

    /// Records which nodes are up. Every node calls this about once per second, with or without a
    /// lease. `connected` lists the connected nodes.
    pub fn observe_liveness(&mut self, members: &[Peer], connected: &[NodeId]) {
        let own_id = self.store.identity().store;
        let with_replicas = self.nodes_with_replicas();
        let present = members.iter().filter(|peer| !peer.is_leaving).map(|peer| peer.node);
        self.store.set_members(present.chain(with_replicas.iter().copied()));
        let replicas =
            self.store.cached_ranges().get(SYSTEM_SHARD).map(|d| d.replicas.clone()).unwrap_or_default();
        // Unlike a connection, liveness heartbeats show that the peer is responsive. A new node may
        // not have sent any yet.
        let is_up = |node: NodeId| {
            node == own_id
                || if with_replicas.contains(&node) {
                    self.store.supports(node)
                } else {
                    connected.contains(&node)
                }
        };
        let voters = replicas.iter().filter(|replica| replica.role() != ReplicaRole::Learner);
        let (up, down): (Vec<NodeId>, Vec<NodeId>) =
            voters.map(|replica| replica.store).partition(|node| is_up(*node));
        let nodes = members.iter().map(|peer| peer.node).chain(replicas.iter().map(|replica| replica.store));
        let nodes: BTreeSet<NodeId> = nodes.collect();
        self.downtime.set_disks(nodes.iter().filter_map(|node| Some((*node, self.store.disk_of(*node)?))));
        let observed: Vec<_> = nodes.into_iter().map(|node| (node, is_up(node))).collect();
        let nanos = self.store.env().clock.monotonic_nanos();
        self.downtime.observe(nanos, up.len() > down.len(), observed);
        let nodes = self.view(members);
        let usable = members.iter().filter(|peer| !nodes.must_vacate(peer.node)).count();
        self.db.set_has_spare_nodes(usable > self.replication_factor);
        self.db.set_node_count(members.iter().filter(|peer| !peer.is_leaving).count());
    }

    /// Performs the next changes for all shards that this node leads. Returns true if there were
    /// any.
    pub async fn reconcile(&self, members: &[Peer]) -> Result<bool, ProposeError> {
        let nodes = self.view(members);
        let allocated = self.allocated_shards(&nodes);
        let moves = nodes.plan_moves(&allocated);
        let mut changes = Vec::new();
        for shard_id in leased_shards(&self.store) {
            let policy = match allocated.binary_search_by_key(&shard_id, |placement| placement.shard_id) {
                Ok(_) => PlacementPolicy::VotersOnly(moves.get(&shard_id).copied()),
                Err(_) => PlacementPolicy::WithLearners,
            };
            changes.push(self.reconcile_shard(shard_id, policy, &nodes));
        }
        join_all(changes).await.into_iter().try_fold(false, |any, changed| Ok(changed? || any))
    }

    /// Measures and returns the load of each shard that this node leads, in operations per second.
    pub async fn measure_load(&mut self) -> BTreeMap<ShardId, u64> {
        let (store, own_id) = (&self.store, self.store.identity().store);
        let mut readings = BTreeMap::new();
        if store.cached_ranges().shard_ids().len() > 1 {
            for shard_id in leased_shards(store) {
                let Some(lease) = store.lease(shard_id).map(|lease| lease.sequence) else { continue };
                let progress = store.progress(shard_id).await.unwrap_or_default();
                let is_same = store.lease(shard_id).is_some_and(|now| now.sequence == lease);
                if let Some(own) = progress.iter().find(|replica| is_same && replica.store == own_id) {
                    let bytes = shard_bytes(store, shard_id);
                    readings.insert(shard_id, ShardSample { lease, entries: own.matched, bytes });
                }
            }
        }
        let nanos = store.env().clock.monotonic_nanos();
        let leased = leased_shards(store);
        self.loads.measure(
            nanos,
            leased.iter().filter_map(|shard_id| Some((*shard_id, self.db.shard_load(*shard_id)?))),
        );
        self.weights.measure(nanos, readings);
        leased.into_iter().map(|shard_id| (shard_id, self.loads.rate(shard_id))).collect()
    }

    /// Records the loads, weights and lease targets that other nodes report for their shards.
    pub fn update_remote_loads(&mut self, others: &[NodeStatus]) {
        let known = self.store.cached_ranges();
        let weights = others.iter().flat_map(|other| other.weights.iter().copied());
        let leased = leased_shards(&self.store);
        if leased.is_empty() {
            // A node without leases makes no plan that could stop the timer.
            self.copy_timer = CopyTimer::default();
        }
        self.weights.merge_reported(weights, known.shard_ids(), &leased);
        let loads = others
            .iter()
            .flat_map(|other| other.leased_shards.iter().copied().zip(other.loads.iter().copied()));
        self.loads.merge_reported(loads, |shard_id| known.has_shard(shard_id));
        if !others.is_empty() {
            let targets = others.iter().flat_map(|other| {
                other.leased_shards.iter().copied().zip(other.lease_targets.iter().copied())
            });
            self.announced_targets = targets.filter(|(_, to)| *to != 0).collect();
        }
    }

    /// Decides where the leases of this node should go. [`ReplicaReconciler::reconcile`] moves
    /// them.
    pub fn plan_leases(&mut self, members: &[Peer], others: &[NodeStatus]) {
        let (placement, own_id, nodes) =
            (self.db.bucket_placement(), self.store.identity().store, self.view(members));
        let mut accepting = nodes_accepting_leases(others);
        accepting.retain(|node| *node != own_id && nodes.can_hold_lease(*node));
        let (allocated, shares) = (self.allocated_shards(&nodes), self.db.bucket_shares());
        let mut shards = Vec::new();
        for &shard_id in self.store.cached_ranges().shard_ids() {
            let Some(shard) = self.shard_placement(shard_id) else { continue };
            let (load, bucket_share) =
                (self.loads.rate(shard_id), shares.get(&shard_id).copied().unwrap_or(0));
            let lease = ShardLease { shard_id, load, bucket_share, ..ShardLease::default() };
            if self.store.lease(shard_id).is_some() {
                let is_allocated = allocated.binary_search_by_key(&shard_id, |shard| shard.shard_id).is_ok();
                let may_copy = is_allocated && self.may_copy_for_lease(shard_id);
                let candidates = self.lease_candidates(&shard, &accepting, may_copy, &nodes);
                let is_held_back = !self.is_lease_cooled_down(shard_id);
                let copy_delay = self.copy_delay(shard_id, shares.contains_key(&shard_id));
                shards.push(ShardLease {
                    leaseholder: own_id,
                    is_held_back,
                    copy_delay,
                    candidates,
                    ..lease
                });
            } else if let Some(leaseholder) = shard.lease_target.or(shard.leader) {
                shards.push(ShardLease { leaseholder, ..lease });
            }
        }
        let transfers = plan_transfers(&shards, accepting.len() + 1);
        let staying = shards
            .iter()
            .filter(|shard| shard.leaseholder == own_id && !transfers.contains_key(&shard.shard_id));
        let total: u64 = shards.iter().map(|shard| shard.load).sum();
        self.db.set_node_loads(staying.map(|shard| shard.load).sum(), total / (accepting.len() as u64 + 1));

        // A node that has just started will soon take leases.
        let is_ready = |node: NodeId| {
            let is_drained = others.iter().any(|other| other.peer.node == node && other.is_draining);
            node == own_id || accepting.contains(&node) || is_drained || nodes.must_vacate(node)
        };
        let is_settled = !shares.keys().any(|shard_id| transfers.contains_key(shard_id))
            && !self.loads.is_fading()
            && members.iter().all(|peer| is_ready(peer.node))
            && self.have_final_replicas(&shares, &allocated, &nodes);
        self.db.set_settled_placement(is_settled.then_some(placement));

        let nanos = self.store.env().clock.monotonic_nanos();
        self.copy_timer.postpone_copies(nanos, &transfers, &mut shards);
        let mut allowed = plan_transfers(&shards, accepting.len() + 1);
        // A bucket shard that was just reported as settled must not move in place of another shard.
        allowed.retain(|shard_id, _| transfers.contains_key(shard_id) || !shares.contains_key(shard_id));
        let due = shards.iter().filter(|shard| !shard.is_held_back).filter_map(
            |ShardLease { shard_id, .. }| {
                Some((*shard_id, (self.store.lease(*shard_id)?.sequence, *allowed.get(shard_id)?)))
            },
        );
        self.lease_targets = due.collect();
    }

    /// Returns this node and those of the `accepting` nodes that could take the lease of `shard`.
    fn lease_candidates(
        &self,
        shard: &ShardPlacement,
        accepting: &[NodeId],
        may_copy: bool,
        nodes: &ClusterView<'_>,
    ) -> Vec<LeaseCandidate> {
        let (own_id, ShardPlacement { shard_id, voters, learners, .. }) =
            (self.store.identity().store, shard);
        if self.db.pending_merge_target(*shard_id).is_some() {
            return Vec::new();
        }
        let may_copy = may_copy && voters.iter().all(|node| nodes.can_hold_lease(*node));
        let has_space = |node: NodeId| {
            learners.contains(&node) || nodes.free_space(node, shard.bytes, 0) == FreeSpace::Ample
        };
        let is_eligible = |node: &NodeId| {
            (voters.contains(node)
                || may_copy && has_space(*node) && nodes.can_replace_a_voter(voters, *node))
                && self.lease_rank(*shard_id, *node, nodes) <= self.lease_rank(*shard_id, own_id, nodes)
        };
        let candidate = |node: NodeId| LeaseCandidate {
            node,
            closeness: self.loads.closeness(*shard_id, node, node == own_id, nodes),
            needs_copy: !voters.contains(&node) && !learners.contains(&node),
        };
        accepting.iter().copied().filter(is_eligible).chain([own_id]).map(candidate).collect()
    }

    /// Returns true if the shard was split off in order to be moved, and still has its first lease.
    fn awaits_first_move(&self, shard_id: ShardId) -> bool {
        let is_first =
            self.store.lease(shard_id).is_some_and(|lease| lease.sequence == FIRST_LEASE_AFTER_SPLIT);
        let reason = self.store.ranges().get(shard_id).map(|first| first.split_reason());
        is_first && matches!(reason, Some(SplitReason::Size | SplitReason::Load))
    }

    fn copy_delay(&self, shard_id: ShardId, has_buckets: bool) -> Duration {
        if has_buckets || self.awaits_first_move(shard_id) {
            return Duration::ZERO;
        }
        Duration::from_secs(self.weights.bytes(shard_id) / COPY_DELAY_BYTES_PER_SEC).min(MAX_COPY_DELAY)
    }

    fn is_lease_cooled_down(&self, shard_id: ShardId) -> bool {
        let rounds = if self.awaits_first_move(shard_id) {
            FIRST_LEASE_COOLDOWN_ROUNDS
        } else {
            LEASE_COOLDOWN_ROUNDS
        };
        self.has_held_lease_for(shard_id, self.round_interval * rounds)
    }

    fn may_copy_for_lease(&self, shard_id: ShardId) -> bool {
        let secs = self.weights.bytes(shard_id) / COPIED_BYTES_PER_SEC;
        secs == 0 || self.has_held_lease_for(shard_id, Duration::from_secs(secs))
    }

    /// Returns true if no replica of a bucket shard is moving or about to. `shares` lists those
    /// shards.
    fn have_final_replicas(
        &self,
        shares: &BTreeMap<ShardId, u64>,
        allocated: &[ShardPlacement],
        nodes: &ClusterView<'_>,
    ) -> bool {
        let staying = nodes.members.iter().filter(|peer| !nodes.must_vacate(peer.node)).count();
        if shares.is_empty() || staying < self.replication_factor {
            return true;
        }
        let (known, moves) = (self.store.cached_ranges(), nodes.plan_moves(allocated));
        shares.keys().all(|shard_id| {
            if let Some((placement, shard)) =
                self.placement_of(*shard_id).zip(self.shard_placement(*shard_id))
            {
                return shard.learners.is_empty()
                    && shard.has_voters(&nodes.wanted_voters(&shard, placement));
            }
            let members = known.get(*shard_id).map(|first| first.members()).unwrap_or_default();
            let is_waiting = nodes.has_spare_nodes()
                && self.store.lease(*shard_id).is_some()
                && !self.may_copy_for_lease(*shard_id);
            members.len() == self.replication_factor
                && members.iter().all(|(node, role)| *role == ReplicaRole::Voter && !nodes.must_vacate(*node))
                && !moves.contains_key(shard_id)
                && !is_waiting
        })
    }

    async fn reconcile_shard(
        &self,
        shard_id: ShardId,
        policy: PlacementPolicy,
        nodes: &ClusterView<'_>,
    ) -> Result<bool, ProposeError> {
        let store = &self.store;
        let Some(progress) = store.progress(shard_id).await else { return Ok(false) };
        if let Some(to) = self.evacuation_target(&progress).await {
            tracing::info!(shard = shard_id, node = to, "started a lease transfer: the disk is unhealthy");
            return self.db.transfer_lease(shard_id, to).await.map(|()| true);
        }
        let preferred = self.preferred_leaseholder(shard_id, nodes, &progress).await;
        if let Some(to) = preferred.or_else(|| self.lease_target(shard_id))
            && is_config_stable(&progress)
            && nodes.lease_candidates(&progress).contains(&to)
            // A transfer could abort a schema change.
            && !self.db.is_changing_schema().await
        {
            tracing::info!(shard = shard_id, node = to, "started a lease transfer for rebalancing");
            return self.db.transfer_lease(shard_id, to).await.map(|()| true);
        }
        let ReplicaChanges { added, removed, voters } = self.plan_changes(shard_id, policy, nodes, &progress);
        for &node in &removed {
            tracing::info!(shard = shard_id, node, "started removing a replica");
            store.remove_replica(shard_id, node).await?;
        }
        for &node in &added {
            tracing::info!(shard = shard_id, node, "started adding a learner");
            store.add_learner(shard_id, node).await?;
        }
        if let Some(voters) = &voters {
            let is_for_lease =
                self.lease_target(shard_id).is_some() && !voters.contains(&store.identity().store);
            if is_for_lease && self.db.is_changing_schema().await {
                return Ok(false);
            }
            let timeout_elapsed = store.env().runtime.sleep(VOTER_CHANGE_TIMEOUT);
            tokio::select! {
                biased;
                changed = self.db.change_voters(shard_id, voters) => {
                    // Log only a success, because a refused change is repeated in every round.
                    changed?;
                    tracing::info!(shard = shard_id, ?voters, "changed the voters");
                }
                () = timeout_elapsed => {
                    tracing::warn!(shard = shard_id, ?voters, "timed out waiting for a voter change");
                }
            }
        }
        Ok(!added.is_empty() || !removed.is_empty() || voters.is_some())
    }

    /// If this node's disk is full or slow, returns the voter that should take a shard's lease.
    async fn evacuation_target(&self, progress: &[ReplicaProgress]) -> Option<NodeId> {
        let disk = self.downtime.disk(self.store.identity().store);
        if !disk.is_impaired() || !is_config_stable(progress) {
            return None;
        }
        // A transfer could abort a schema change, which is better only than running out of space.
        if !disk.is_exhausted() && self.db.is_changing_schema().await {
            return None;
        }
        let mut replicas = progress.to_vec();
        replicas.sort_by_key(|replica| std::cmp::Reverse(replica.matched));
        for replica in replicas {
            if replica.role == ReplicaRole::Voter
                && replica.is_caught_up
                && self.downtime.is_healthy(replica.store)
                && !self.db.is_drained(replica.store).await
            {
                return Some(replica.store);
            }
        }
        None
    }

    /// Returns the next membership changes for a shard, given the progress of its replicas.
    fn plan_changes(
        &self,
        shard_id: ShardId,
        policy: PlacementPolicy,
        nodes: &ClusterView<'_>,
        progress: &[ReplicaProgress],
    ) -> ReplicaChanges {
        if let Some(placement) = self.placement_of(shard_id) {
            let Some(shard) = self.shard_placement(shard_id) else { return ReplicaChanges::default() };
            // A shard that is about to be merged goes where the other one belongs.
            let other = self.db.pending_merge_target(shard_id).and_then(|other| self.shard_placement(other));
            let wanted = nodes.wanted_voters(other.as_ref().unwrap_or(&shard), placement);
            return nodes.changes_for_voters(&shard, wanted, progress);
        }
        if let PlacementPolicy::VotersOnly(replica_move) = policy {
            let other = self.db.pending_merge_target(shard_id).and_then(|other| self.shard_placement(other));
            let is_forced = replica_move.is_some_and(|ReplicaMove { source, target }| {
                nodes.must_vacate(source) || self.lease_target(shard_id) == Some(target)
            });
            return match other.filter(|other| other.voters.iter().all(|node| nodes.can_hold_lease(*node))) {
                Some(other) => nodes.changes_to_colocate(&other, self.store.identity().store, progress),
                None if is_forced || self.has_held_lease_for(shard_id, self.move_delay) => {
                    nodes.changes_for_move(replica_move, progress)
                }
                None => ReplicaChanges {
                    removed: nodes.learners_to_remove(progress),
                    ..ReplicaChanges::default()
                },
            };
        }
        nodes.plan_with_learners(progress)
    }
}

/// Runs the reconciliation loop until the store closes or the node is decommissioned.
pub async fn run(state: Arc<NodeState>, round_interval: Duration) {
    let (Some(storage), Some(transport)) = (state.storage(), state.transport()) else {
        unreachable!("the reconciler starts after the store is open")
    };
    let mut changes = storage.store.lease_changes();
    let mut reconciler = ReplicaReconciler::new(
        Arc::clone(&storage.db),
        state.dead_node_timeout,
        state.replication_factor,
        round_interval,
    );
    // Use the saved peers and this node until the registry is readable: placement depends on the
    // node count.
    let mut members = state.peers();
    members.push(state.peer());
    let mut rounds = 0;
    let mut rebalanced_at = state.env.now();
    let mut held = None;
    let mut last_error = String::new();
    loop {
        let lease = storage.store.lease(SYSTEM_SHARD).map(|lease| lease.sequence);
        if lease != held {
            match lease {
                Some(lease) => tracing::info!(lease, "acquired the lease of the first shard"),
                None => tracing::info!("lost the lease of the first shard"),
            }
            held = lease;
        }
        let has_lease = !leased_shards(&storage.store).is_empty();
        let has_replica = !has_no_replicas(&storage.store);
        if has_lease || !has_replica || rounds % REGISTRY_REFRESH_ROUNDS == 0 {
            match registry::members(&storage.db).await {
                Ok(known) => {
                    members = known.into_iter().map(|member| member.peer).collect();
                    state.update_peers(members.clone());
                }
                Err(error) => tracing::debug!(%error, "failed to read the node registry"),
            }
        }
        if !has_replica && state.is_decommissioning() {
            tracing::info!("this node has left the cluster");
            return state.mark_decommissioned();
        }
        let connected = connected_nodes(&state);
        reconciler.observe_liveness(&members, &connected);
        let knows_placements = Box::pin(reconciler.update_placements(&state, &members)).await;
        for peer in members.iter().filter(|peer| peer.is_leaving && !connected.contains(&peer.node)) {
            if has_replica && !reconciler.nodes_with_replicas().contains(&peer.node) {
                transport.remove_peer(peer.node);
            }
        }
        let is_due =
            !storage.store.is_alone() && state.env.now() - rebalanced_at >= round_interval * REBALANCE_ROUNDS;
        if is_due {
            rebalanced_at = state.env.now();
        }
        let should_rebalance = is_due
            && has_lease
            && state.sessions.phase() == ShutdownPhase::Serving
            && state.lease_rebalancing;
        // Collect weights even without a lease, because this node may be the next leaseholder.
        let needs_weights = is_due
            && storage.store.cached_ranges().shard_ids().len() > 1
            && reconciler.view(&members).has_spare_nodes();
        let reported =
            if should_rebalance || needs_weights { fetch_peer_statuses(&state).await } else { Vec::new() };
        reconciler.update_remote_loads(&reported);
        *state.weights.lock() = reconciler.weights.all();
        if has_lease && knows_placements {
            if state.sessions.phase() != ShutdownPhase::Serving && state.sessions.count() == 0 {
                // The node is drained but holds a lease: no other node could take it earlier, or
                // this node has been elected since.
                transfer_leases(&state).await;
            }
            let loads = reconciler.measure_load().await;
            *state.loads.lock() = loads;
            if should_rebalance {
                reconciler.plan_leases(&members, &reported);
            }
            let leased = leased_shards(&storage.store).into_iter();
            *state.lease_targets.lock() =
                leased.filter_map(|shard_id| Some((shard_id, reconciler.lease_target(shard_id)?))).collect();
            match reconciler.reconcile(&members).await {
                Ok(true) => state.wake_reconciler.notify_one(),
                Ok(false) => {}
                Err(error) => {
                    let message = error.to_string();
                    if message != last_error {
                        tracing::info!("replica change failed; will retry: {message}");
                        last_error = message;
                    }
                }
            }
        }
        tokio::select! {
            biased;
            () = state.wake_reconciler.notified() => rounds = 0,
            is_open = changes.changed() => {
                if !is_open {
                    return;
                }
                rounds = 0;
            }
            () = transport.peers_changed() => {
                state.update_gateway_contacts();
                rounds = 0;
            }
            () = state.env.sleep(round_interval) => rounds += 1,
        }
        state.env.sleep(MIN_ROUND_INTERVAL).await;
    }
}

/// Returns the status of each other node that responds in time.
async fn fetch_peer_statuses(state: &NodeState) -> Vec<NodeStatus> {
    let peers = state.peers();
    let mut requests = Vec::new();
    for peer in &peers {
        let round_trip =
            state.storage().map_or(Duration::ZERO, |storage| storage.store.round_trip(peer.node));
        let request = state.env.admin.node_status(&peer.rpc_address);
        requests.push(state.env.timeout(STATUS_TIMEOUT + 5 * round_trip, request));
    }
    join_all(requests).await.into_iter().flatten().flatten().collect()
}

/// Returns the nodes that would keep a lease. A drained node would transfer it away again.
fn nodes_accepting_leases(nodes: &[NodeStatus]) -> Vec<NodeId> {
    let keeps = |node: &&NodeStatus| {
        node.is_serving
            && !node.is_draining
            && !node.is_damaged
            && node.disk_problem.is_none()
            && !node.peer.is_leaving
    };
    nodes.iter().filter(keeps).map(|node| node.peer.node).collect()
}

fn connected_nodes(state: &NodeState) -> Vec<NodeId> {
    let peers = state.transport().map(|transport| transport.peers()).unwrap_or_default();
    peers.into_iter().filter(|(_, _, is_connected)| *is_connected).map(|(node, ..)| node).collect()
}

/// Returns true if every lease of this node has another node that could take it.
pub async fn can_drain(state: &NodeState) -> bool {
    let Some(storage) = state.storage() else { return true };
    for shard_id in leased_shards(&storage.store) {
        if choose_transfer_target(&storage.store, shard_id, &connected_nodes(state), &[]).await.is_none() {
            return false;
        }
    }
    true
}

/// Transfers each lease to the most up-to-date follower, and waits until that follower holds it,
/// because its election may need this node's vote. Returns false if there was no lease or a
/// transfer failed.
pub async fn transfer_leases(state: &NodeState) -> bool {
    let Some(storage) = state.storage() else { return false };
    // Wait for a concurrent transfer: the caller may stop this node only once the target holds the
    // lease.
    let _guard = state.lease_transfer_lock.lock().await;
    let shard_ids = leased_shards(&storage.store);
    if shard_ids.is_empty() {
        return false;
    }
    let accepting = nodes_accepting_leases(&fetch_peer_statuses(state).await);
    let mut all_transferred = true;
    for shard_id in shard_ids {
        all_transferred &= transfer_shard_lease(state, &storage.db, shard_id, &accepting).await;
    }
    all_transferred
}

/// Transfers all leases before shutdown. A second pass covers leases that the node received in the
/// meantime, which would otherwise be unavailable as after a crash.
pub async fn transfer_leases_on_shutdown(state: &NodeState) {
    let Some(storage) = state.storage() else { return };
    transfer_leases(state).await;
    for _ in 0..TRANSFER_ATTEMPTS {
        if !is_acquiring_lease(&storage.store) {
            break;
        }
        state.env.sleep(TRANSFER_RETRY_INTERVAL).await;
    }
    transfer_leases(state).await;
}

/// Returns true if the store is the Raft leader of a shard whose lease it has not acquired yet.
fn is_acquiring_lease(store: &Store) -> bool {
    let (ranges, own_id) = (store.ranges(), store.identity().store);
    let is_due = |shard_id: &ShardId| {
        store.leaseholder_hint(*shard_id) == Some(own_id) && store.lease(*shard_id).is_none()
    };
    !store.is_closed() && ranges.shard_ids().iter().any(is_due)
}

async fn transfer_shard_lease(state: &NodeState, db: &Db, shard_id: ShardId, accepting: &[NodeId]) -> bool {
    let store = db.store();
    for _ in 0..TRANSFER_ATTEMPTS {
        let Some(to) = choose_transfer_target(store, shard_id, &connected_nodes(state), accepting).await
        else {
            return false;
        };
        match db.transfer_lease(shard_id, to).await {
            Ok(()) => {
                tracing::info!(node = to, shard = shard_id, "transferred a lease");
                return wait_for_leaseholder(state, to, shard_id).await;
            }
            // The follower may lag only by the entries in flight, so a retry can succeed.
            Err(error) => tracing::debug!(node = to, %error, "lease transfer failed"),
        }
        state.env.sleep(TRANSFER_RETRY_INTERVAL).await;
    }
    false
}

/// Number of attempts to find a follower that has caught up.
const TRANSFER_ATTEMPTS: u32 = 50;
const TRANSFER_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// How long to wait for the new leaseholder to confirm the transfer.
const TRANSFER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the most up-to-date connected voter. Prefers a nearly caught-up voter that would keep
/// the lease.
async fn choose_transfer_target(
    store: &Store,
    shard_id: ShardId,
    connected: &[NodeId],
    accepting: &[NodeId],
) -> Option<NodeId> {
    let own_id = store.identity().store;
    let progress = store.progress(shard_id).await?;
    let follows = |replica: &&ReplicaProgress| {
        replica.store != own_id && replica.role == ReplicaRole::Voter && connected.contains(&replica.store)
    };
    let best = progress.iter().filter(follows).max_by_key(|candidate| {
        (candidate.is_caught_up && accepting.contains(&candidate.store), candidate.matched)
    });
    best.map(|replica| replica.store)
}

/// Polls `node` until it reports holding the lease. Returns false on timeout.
async fn wait_for_leaseholder(state: &NodeState, node: NodeId, shard_id: ShardId) -> bool {
    let transport = state.transport().expect("the transport is set before the store opens");
    let address =
        transport.peers().into_iter().find(|(peer, ..)| *peer == node).map(|(_, address, _)| address);
    let Some(address) = address else { return false };
    let requests = async {
        loop {
            let status = state.env.admin.node_status(&address).await;
            if status.is_ok_and(|status| status.leased_shards.contains(&shard_id)) {
                return;
            }
            state.env.sleep(TRANSFER_RETRY_INTERVAL).await;
        }
    };
    state.env.timeout(TRANSFER_CONFIRM_TIMEOUT, requests).await.is_some()
}
