//! The replica allocator: chooses the nodes for a shard's replicas in clusters that have more nodes
//! than a shard has voters.
//!
//! The first shard, which holds the catalog, also has learners ([`placement`]). Every other
//! shard has only its voters, so the cluster can hold more data than one node. A *replica move*
//! adds a learner on the target node, swaps it with the source voter in one joint change once it
//! has caught up, and then removes the source replica. The number of copies therefore never drops.
//!
//! A replica moves for one of four reasons, in order of priority:
//! 1. A voter's node is dead or being decommissioned.
//! 2. The target should have the lease ([`lease_rebalancer`]), and diversity does not suffer.
//! 3. The move strictly improves locality diversity.
//! 4. Diversity is unchanged, and the source, even without this replica, has clearly more load than
//!    the target. The replica that has or awaits the lease never moves for this reason.
//!
//! Free disk space overrides the load (`free_space.rs`). A node that is low on space gives away
//! just enough replicas, if diversity does not suffer. That ends, because only a move of the first
//! kind can make its target low on space.
//!
//! A node's *load* is the sum, over its voting replicas, of [`VOTER_BASE_LOAD`] plus the shard's
//! weight ([`weights`]). For small, idle shards this reduces to the replica count: the
//! source must have at least 2 more replicas than the target. Such shards move only to even out the
//! count, because moving them would not relieve any node. A bucket shard is expected to get its
//! share of the load, so its base load counts several times, in proportion to its buckets.
//!
//! # Convergence
//!
//! No move reduces diversity unless a voter must leave, so moves of the third kind end. Each move
//! of the second kind precedes a lease transfer. Those end too, because each improves a measure
//! that does not depend on the replicas, and no move of the fourth kind displaces a lease. A move
//! of the fourth kind reduces the sum of the squared node loads by twice the replica's load times
//! the load difference, which is at least half the square of [`VOTER_BASE_LOAD`].
//!
//! - *Weights are noisy*, and leaseholders know different values. The difference must therefore
//!   hold with the source's weights reduced by 5% and the target's increased by 5%. As long as no
//!   weight is off by more than 4%, the sum decreases for the true weights too. Starting a copy
//!   requires three times that margin, so noise cannot make a copy be abandoned and restarted.
//! - *Moves are slow and finish in any order.* Each leaseholder computes the moves of all shards
//!   and executes only its own, so that they do not all pick the same empty node. Each move assumes
//!   the worst outcome of those planned before it: its source has lost all planned replicas and
//!   gained none, and its target the reverse. The sum thus decreases whichever subset of the moves
//!   is executed.
//!
//! Two leaseholders that change voters before either learns of the other's change can overshoot. A
//! later move corrects that.
//!
//! A shard that is about to be merged into another first moves to that shard's nodes, in the same
//! way.

mod free_space;
pub mod lease_rebalancer;
pub mod placement;
pub mod reconciler;
mod regions;
pub mod weights;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use cairn_kv::env::NodeId;
use cairn_raft::command::ReplicaRole;
use cairn_raft::{ReplicaProgress, ShardId};

use free_space::FreeSpace;
use placement::{ClusterView, ReplicaChanges, is_config_stable};

/// Load of a voting replica, in addition to its shard's weight.
pub const VOTER_BASE_LOAD: u64 = 100;

/// A bucket shard with the mean number of buckets per node counts as this many shards.
const VOTES_PER_BUCKET_SHARE: u64 = 4;

/// Only this many of the least loaded nodes of each locality are considered as targets of a move.
const TARGETS_PER_LOCALITY: usize = 3;

/// The nodes that hold a shard's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardPlacement {
    pub shard_id: ShardId,
    /// Current and incoming voters.
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// The leaseholder, if known.
    pub leader: Option<NodeId>,
    /// The node to which the lease is about to move.
    pub lease_target: Option<NodeId>,
    /// Combined load and size; close to 0 for a small, idle shard.
    pub weight: u64,
    /// Approximate size of one replica, or 0 if it is unknown.
    pub bytes: u64,
    /// Its buckets, as a percentage of the mean per node.
    pub bucket_share: u64,
}

impl ShardPlacement {
    /// Returns how many times each voter counts.
    fn votes(&self) -> u64 {
        ((self.bucket_share * VOTES_PER_BUCKET_SHARE + 50) / 100).max(1)
    }
}

/// The move of a voting replica from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReplicaMove {
    pub source: NodeId,
    pub target: NodeId,
}

impl ReplicaMove {
    /// Returns `voters` after this move.
    fn apply_to(self, voters: &[NodeId]) -> Vec<NodeId> {
        voters.iter().map(|node| if *node == self.source { self.target } else { *node }).collect()
    }
}

/// The voting replicas of one node.
#[derive(Clone, Copy, Default)]
struct NodeLoad {
    /// See [`ShardPlacement::votes`].
    votes: u64,
    /// Total weight of their shards.
    weight: u64,
    /// Total size of the replicas in planned moves: those that leave the node in a lower bound of
    /// its load, and those that arrive in an upper bound.
    moving_bytes: u64,
}

impl NodeLoad {
    fn total(self) -> u64 {
        self.votes * VOTER_BASE_LOAD + self.weight
    }

    /// Returns true if moving this node's replica of `shard` to the node with load `other` improves
    /// the balance by more than the noise margin.
    fn should_move_to(self, other: NodeLoad, shard: &ShardPlacement, needs_copy: bool) -> bool {
        let (votes, weight) = (shard.votes(), shard.weight);
        // All terms are scaled by 20, so a margin of 1 is 5%.
        let margin = if needs_copy { 3 } else { 1 };
        let source_after =
            (self.votes - votes) * VOTER_BASE_LOAD * 20 + (self.weight - weight) * (20 - margin);
        let target_before = other.votes * VOTER_BASE_LOAD * 20 + other.weight * (20 + margin);
        // A shard much lighter than the node's average is copied only to even out the replica
        // count.
        let is_worth_copying =
            self.votes > other.votes + votes || 2 * weight * self.votes > votes * self.weight;
        source_after >= target_before + 5 * margin * VOTER_BASE_LOAD && (is_worth_copying || !needs_copy)
    }
}

#[derive(Clone, Default)]
struct NodeLoads(BTreeMap<NodeId, NodeLoad>);

impl NodeLoads {
    fn get(&self, node: NodeId) -> NodeLoad {
        self.0.get(&node).copied().unwrap_or_default()
    }

    fn add(&mut self, node: NodeId, shard: &ShardPlacement, moving_bytes: u64) {
        let load = self.0.entry(node).or_default();
        load.votes += shard.votes();
        load.weight += shard.weight;
        load.moving_bytes += moving_bytes;
    }

    fn remove(&mut self, node: NodeId, shard: &ShardPlacement) {
        let load = self.0.entry(node).or_default();
        load.votes -= shard.votes();
        load.weight -= shard.weight;
        load.moving_bytes += shard.bytes;
    }
}

impl ClusterView<'_> {
    /// Returns true if more nodes remain in the cluster than a shard needs for its voters.
    pub fn has_spare_nodes(&self) -> bool {
        self.members.iter().filter(|peer| !peer.is_leaving).count() > self.replication_factor
    }

    /// Returns true if `node` can replace one of `voters` without a loss of diversity.
    pub fn can_replace_a_voter(&self, voters: &[NodeId], node: NodeId) -> bool {
        let current = self.locality_overlap(voters);
        let after = |source: &NodeId| ReplicaMove { source: *source, target: node }.apply_to(voters);
        voters.iter().any(|source| self.locality_overlap(&after(source)) <= current)
    }

    /// Returns the next move of each shard that needs one, by shard id.
    pub fn plan_moves(&self, shards: &[ShardPlacement]) -> BTreeMap<ShardId, ReplicaMove> {
        let mut min_loads = NodeLoads::default();
        for shard in shards {
            shard.voters.iter().for_each(|node| min_loads.add(*node, shard, 0));
        }
        // Plan first for the shards that follow their lease, or have already started a copy.
        let mut shards: Vec<&ShardPlacement> = shards.iter().collect();
        shards.sort_by_key(|shard| (shard.lease_target.is_none(), shard.learners.is_empty(), shard.shard_id));
        let (mut max_loads, mut moves) = (min_loads.clone(), BTreeMap::new());
        // The possible targets of each locality, least loaded first.
        let mut by_locality: BTreeMap<&str, BTreeSet<(u64, NodeId)>> = BTreeMap::new();
        for peer in self.members.iter().filter(|peer| self.can_hold_lease(peer.node)) {
            by_locality
                .entry(&peer.locality)
                .or_default()
                .insert((max_loads.get(peer.node).total(), peer.node));
        }
        for shard in shards {
            let mut targets: Vec<NodeId> =
                shard.learners.iter().copied().filter(|node| self.can_hold_lease(*node)).collect();
            targets.retain(|node| self.has_space_for(shard, *node, &max_loads));
            for nodes in by_locality.values() {
                let spares = nodes.iter().map(|(_, node)| *node).filter(|node| !shard.voters.contains(node));
                let with_space = spares.filter(|node| self.has_space_for(shard, *node, &max_loads));
                targets.extend(with_space.take(TARGETS_PER_LOCALITY));
            }
            if let Some(replica_move) = self.choose_move(shard, &targets, &min_loads, &max_loads) {
                let (target, before) = (replica_move.target, max_loads.get(replica_move.target).total());
                min_loads.remove(replica_move.source, shard);
                max_loads.add(target, shard, shard.bytes);
                for nodes in by_locality.values_mut() {
                    if nodes.remove(&(before, target)) {
                        nodes.insert((max_loads.get(target).total(), target));
                    }
                }
                moves.insert(shard.shard_id, replica_move);
            }
        }
        moves
    }

    /// Returns the free space that `target` would have with a replica of `shard`.
    fn space_after_move(&self, shard: &ShardPlacement, target: NodeId, max_loads: &NodeLoads) -> FreeSpace {
        let needs_copy = !shard.learners.contains(&target);
        let gained = if needs_copy { max_loads.get(target).moving_bytes + shard.bytes } else { 0 };
        self.free_space(target, gained, 0)
    }

    /// Returns true if the free space of `target` allows a replica of `shard` to move there.
    fn has_space_for(&self, shard: &ShardPlacement, target: NodeId, max_loads: &NodeLoads) -> bool {
        match self.space_after_move(shard, target, max_loads) {
            FreeSpace::Ample => true,
            FreeSpace::Full => false,
            FreeSpace::Sufficient if shard.learners.contains(&target) => true,
            _ => shard.voters.iter().any(|node| self.must_vacate(*node)),
        }
    }

    /// Chooses the next move of one shard. `min_loads` and `max_loads` bound each node's load,
    /// whichever of the previously planned moves are executed.
    fn choose_move(
        &self,
        shard: &ShardPlacement,
        targets: &[NodeId],
        min_loads: &NodeLoads,
        max_loads: &NodeLoads,
    ) -> Option<ReplicaMove> {
        let voters = &shard.voters;
        // A node that still responds keeps its vote longer than one that is down.
        let vacating = voters.iter().filter(|node| self.must_vacate(**node));
        let vacating =
            vacating.copied().min_by_key(|node| Reverse(self.downtime.replacement_priority(*node)));
        if vacating.is_none() && !voters.iter().all(|node| self.can_hold_lease(*node)) {
            // Make no optional move while a voter is unreliable: the others are needed for the
            // quorum.
            return None;
        }
        let for_lease =
            shard.lease_target.filter(|node| !voters.contains(node) && self.can_hold_lease(*node));
        let for_lease = for_lease.filter(|node| self.has_space_for(shard, *node, max_loads));
        let all = targets
            .iter()
            .chain(&for_lease)
            .flat_map(|&target| voters.iter().map(move |&source| ReplicaMove { source, target }));
        let current_overlap = self.locality_overlap(voters);
        let ranked = all.filter_map(|replica_move| {
            let ReplicaMove { source, target } = replica_move;
            let overlap = self.locality_overlap(&replica_move.apply_to(voters));
            let leads = [shard.leader, shard.lease_target].contains(&Some(source));
            let needs_copy = !shard.learners.contains(&target);
            let improves_balance =
                !leads && min_loads.get(source).should_move_to(max_loads.get(target), shard, needs_copy);
            let frees_space = shard.bytes > 0
                && self.free_space(source, 0, min_loads.get(source).moving_bytes) <= FreeSpace::Low;
            let is_needed = match (vacating, for_lease) {
                (Some(vacating), _) => source == vacating,
                (None, Some(node)) => target == node && overlap <= current_overlap,
                (None, None) => {
                    overlap < current_overlap
                        || overlap == current_overlap && (improves_balance || frees_space)
                }
            };
            let loads = (max_loads.get(target).total(), Reverse(min_loads.get(source).total()));
            is_needed.then(|| {
                let space = Reverse((frees_space, self.space_after_move(shard, target, max_loads)));
                (overlap, needs_copy, space, leads, loads, replica_move)
            })
        });
        ranked.min().map(|(.., replica_move)| replica_move)
    }

    /// Returns the next membership changes for a shard whose next move is `replica_move`.
    pub fn changes_for_move(
        &self,
        replica_move: Option<ReplicaMove>,
        replicas: &[ReplicaProgress],
    ) -> ReplicaChanges {
        if !is_config_stable(replicas) {
            return ReplicaChanges::default();
        }
        let of_role = |role| replicas.iter().filter(move |replica| replica.role == role);
        let voters: Vec<NodeId> = of_role(ReplicaRole::Voter).map(|replica| replica.store).collect();
        let all_healthy = of_role(ReplicaRole::Voter).all(|replica| self.is_ready_to_vote(replica));
        let mut steps =
            ReplicaChanges { removed: self.learners_to_remove(replicas), ..ReplicaChanges::default() };
        match replica_move {
            Some(replica_move) => {
                match replicas.iter().find(|replica| replica.store == replica_move.target) {
                    None => steps.added.push(replica_move.target),
                    Some(target) => {
                        let can_promote = target.role == ReplicaRole::Learner
                            && self.is_ready_to_vote(target)
                            && (all_healthy || self.must_vacate(replica_move.source));
                        steps.voters = can_promote.then(|| replica_move.apply_to(&voters));
                    }
                }
            }
            // Remove learners only once all voters are healthy. Until then one may be needed, and
            // keeping it saves a new copy.
            None if all_healthy => {
                steps.removed = of_role(ReplicaRole::Learner).map(|replica| replica.store).collect();
            }
            None => {}
        }
        steps
    }

    /// Returns the next membership changes that bring a shard onto the same nodes as `other`.
    pub fn changes_to_colocate(
        &self,
        other: &ShardPlacement,
        leader: NodeId,
        replicas: &[ReplicaProgress],
    ) -> ReplicaChanges {
        let role = |node: NodeId| replicas.iter().find(|replica| replica.store == node).map(|item| item.role);
        let votes = |node: &NodeId| role(*node) == Some(ReplicaRole::Voter);
        let all = replicas.iter().map(|replica| replica.store);
        let extra_voters = all.clone().filter(|node| votes(node) && !other.voters.contains(node));
        let source = extra_voters.min_by_key(|node| (!self.must_vacate(*node), *node == leader));
        let target = other.voters.iter().copied().find(|node| !votes(node));
        if let Some((source, target)) = source.zip(target) {
            return self.changes_for_move(Some(ReplicaMove { source, target }), replicas);
        }
        if !is_config_stable(replicas) {
            return ReplicaChanges::default();
        }
        // The two shards may wait for each other indefinitely, and `other` may be this shard
        // itself. So remove learners on dead or decommissioning nodes even if `other` still has
        // them.
        let learners = || other.learners.iter().copied().filter(|node| !self.must_vacate(*node));
        let added = learners().filter(|node| role(*node).is_none());
        let removed = all.filter(|node| !votes(node) && !learners().any(|learner| learner == *node));
        ReplicaChanges { added: added.collect(), removed: removed.collect(), voters: None }
    }
}

#[cfg(test)]
mod scenarios;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_kv::sim::SimRng;

    use super::super::message::Peer;
    use super::placement::{DowntimeTracker, REPLICATION_FACTOR};
    use super::*;

    /// Returns nodes 1 to `count`, spread over `zones` zones.
    fn members(count: NodeId, zones: NodeId) -> Vec<Peer> {
        let peer = |node| Peer { node, locality: format!("zone={}", node % zones), ..Peer::default() };
        (1..=count).map(peer).collect()
    }

    fn downtime_with_dead(count: NodeId, dead: &[NodeId]) -> DowntimeTracker {
        let mut downtime = DowntimeTracker::new(Duration::from_secs(1));
        for second in 0..3 {
            downtime.observe(
                second * 1_000_000_000,
                true,
                (1..=count).map(|node| (node, !dead.contains(&node))),
            );
        }
        downtime
    }

    /// Returns shards as they are right after being split from a shard on nodes 1 to `nodes`.
    fn new_shards(shards: u64, nodes: NodeId) -> Vec<ShardPlacement> {
        let (voters, learners) = (vec![1, 2, 3], Vec::from_iter(4..=nodes));
        let shard = ShardPlacement { voters, learners, ..ShardPlacement::default() };
        (0..shards).map(|shard_id| ShardPlacement { shard_id, ..shard.clone() }).collect()
    }

    /// Applies the shards' changes in random order, with occasionally lagging replicas, until there
    /// are no more. Returns the number of moves.
    fn converge(
        nodes: &ClusterView<'_>,
        shards: &mut [ShardPlacement],
        dead: &[NodeId],
        rng: &SimRng,
    ) -> usize {
        let steps = |shards: &[ShardPlacement], index: usize, lags: bool| {
            let replica = |store: NodeId, role| ReplicaProgress {
                store,
                replica: store,
                role,
                matched: 0,
                is_caught_up: !(dead.contains(&store) || lags && rng.one_in(4)),
                needs_snapshot: false,
                since_last_response: Some(Duration::ZERO),
            };
            let voters = shards[index].voters.iter().map(|node| replica(*node, ReplicaRole::Voter));
            let learners = shards[index].learners.iter().map(|node| replica(*node, ReplicaRole::Learner));
            let replicas: Vec<ReplicaProgress> = voters.chain(learners).collect();
            (
                nodes.changes_for_move(nodes.plan_moves(shards).remove(&shards[index].shard_id), &replicas),
                replicas,
            )
        };
        let mut moved = 0;
        for _ in 0..40 {
            if (0..shards.len()).all(|index| steps(shards, index, false).0 == ReplicaChanges::default()) {
                return moved;
            }
            for _ in 0..3 * shards.len() {
                let index = rng.below(shards.len() as u64) as usize;
                let (ReplicaChanges { added, removed, voters }, replicas) = steps(shards, index, true);
                let shard = &mut shards[index];
                assert!(
                    removed.iter().all(|node| shard.learners.contains(node)),
                    "{shard:?} loses {removed:?}"
                );
                shard.learners.retain(|node| !removed.contains(node));
                shard.learners.extend(added);
                let Some(voters) = voters else { continue };
                let new: Vec<_> =
                    replicas.iter().filter(|item| !shard.voters.contains(&item.store)).collect();
                let new: Vec<_> = new.into_iter().filter(|item| voters.contains(&item.store)).collect();
                assert!(
                    voters.len() == REPLICATION_FACTOR && new.len() == 1 && new[0].is_caught_up,
                    "{shard:?}: {voters:?}"
                );
                shard.learners.append(&mut shard.voters);
                shard.learners.retain(|node| !voters.contains(node));
                shard.voters = voters;
                moved += 1;
            }
        }
        panic!("{shards:?} do not converge");
    }

    fn count_votes(shards: &[ShardPlacement], node: NodeId) -> usize {
        shards.iter().filter(|shard| shard.voters.contains(&node)).count()
    }

    #[test]
    #[ignore = "long"]
    fn converges_to_even_diverse_placement_as_nodes_change() {
        for seed in 0..60 {
            let rng = SimRng::stream(seed, "seats");
            let (count, zones) = (rng.between(5, 9), *rng.choose(&[1, 3]));
            let mut shards = new_shards(rng.between(1, 12), rng.between(3, count));
            let (mut members, mut dead) = (members(count, zones), Vec::new());
            for gone in [None, Some(rng.between(1, count))] {
                match gone {
                    Some(node) if rng.one_in(2) => dead.push(node),
                    Some(node) => members[node as usize - 1].is_leaving = true,
                    None => {}
                }
                let nodes = ClusterView {
                    members: &members,
                    downtime: &downtime_with_dead(count, &dead),
                    replication_factor: 3,
                };
                let moved = converge(&nodes, &mut shards, &dead, &rng);
                assert!(moved <= REPLICATION_FACTOR * shards.len(), "seed {seed}: {moved} votes have moved");
                let staying: Vec<NodeId> = (1..=count).filter(|node| Some(*node) != gone).collect();
                let zones_of =
                    |item: &[NodeId]| (0..zones).filter(|z| item.iter().any(|n| n % zones == *z)).count();
                for shard in &shards {
                    let stay = shard.voters.iter().all(|node| staying.contains(node));
                    assert!(stay && shard.learners.is_empty(), "seed {seed}: {shard:?}");
                    assert_eq!(zones_of(&shard.voters), zones_of(&staying), "seed {seed}: {shard:?}");
                }
                for one in &staying {
                    let mut neighbors = staying.iter().filter(|other| *other % zones == one % zones);
                    let is_even =
                        neighbors.all(|other| count_votes(&shards, *one) <= count_votes(&shards, *other) + 1);
                    assert!(is_even, "seed {seed}: node {one} has too many of {shards:?}");
                }
            }
        }
    }

    #[test]
    fn new_node_gets_its_share_without_moving_leaseholders() {
        let (members, downtime) = (members(4, 1), downtime_with_dead(4, &[]));
        let mut shards = new_shards(8, 3);
        shards.iter_mut().for_each(|shard| shard.leader = Some(1 + shard.shard_id % 3));
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        let moved = converge(&nodes, &mut shards, &[], &SimRng::stream(0, "seats"));
        assert!(moved <= shards.len(), "{moved} votes have moved");
        assert_eq!([1, 2, 3, 4].map(|node| count_votes(&shards, node)), [6; 4]);
        assert!(shards.iter().all(|shard| shard.voters.contains(&(1 + shard.shard_id % 3))), "{shards:?}");
    }

    /// Plans for shards of 20 bytes on nodes 1 to 3 of 5, whose reserves are 100 bytes.
    fn plan_with_space(shards: u64, available: [u64; 5], dead: &[NodeId]) -> Vec<(NodeId, NodeId)> {
        let (members, mut downtime) = (members(5, 1), downtime_with_dead(5, dead));
        let disk = |available_bytes| cairn_raft::DiskStatus {
            available_bytes,
            reserve_bytes: 100,
            ..Default::default()
        };
        downtime.set_disks((1..).zip(available.map(disk)));
        let mut shards = new_shards(shards, 3);
        shards.iter_mut().for_each(|shard| shard.bytes = 20);
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        nodes.plan_moves(&shards).values().map(|planned| (planned.source, planned.target)).collect()
    }

    #[test]
    fn replicas_are_placed_by_free_space() {
        assert!(plan_with_space(1, [900, 160, 900, 900, 900], &[]).is_empty());
        assert_eq!(plan_with_space(1, [900, 140, 900, 210, 900], &[]), [(2, 5)]);
        assert_eq!(plan_with_space(9, [900, 900, 900, 210, 245], &[]).len(), 2, "no more fit");
        assert_eq!(plan_with_space(1, [900, 900, 900, 130, 900], &[3]), [(3, 5)]);
        assert_eq!(plan_with_space(2, [900, 900, 900, 110, 130], &[3]), [(3, 5)], "a repair needs less");
    }

    #[test]
    fn replica_follows_its_lease_and_keeps_the_diversity() {
        let (members, downtime) = (members(9, 3), downtime_with_dead(9, &[]));
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        for (target, expected) in [(5, [1, 5, 3]), (7, [7, 2, 3])] {
            let mut shards = new_shards(1, 3);
            (shards[0].leader, shards[0].lease_target) = (Some(1), Some(target));
            converge(&nodes, &mut shards, &[], &SimRng::stream(0, "seats"));
            assert_eq!(shards[0].voters, expected);
        }
    }

    #[test]
    #[ignore = "long"]
    fn bucket_shards_are_even_whatever_small_shards_there_are() {
        for seed in 0..20 {
            let (members, downtime) = (members(9, 1), downtime_with_dead(9, &[]));
            let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
            let mut shards = new_shards(9 + seed % 3, 5);
            for (shard, node) in shards.iter_mut().zip(1..=9) {
                (shard.lease_target, shard.bucket_share) = (Some(node), if node % 4 == 0 { 105 } else { 98 });
                shard.weight = seed;
            }
            converge(&nodes, &mut shards, &[], &SimRng::stream(seed, "seats"));
            assert!((1..=9).all(|node| count_votes(&shards[..9], node) == 3), "seed {seed}: {shards:?}");
        }
    }

    #[test]
    fn spreads_heavy_shards_when_replica_counts_are_even() {
        let (members, downtime) = (members(5, 1), downtime_with_dead(5, &[]));
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        let mut shards = new_shards(7, 3);
        shards[..3].iter_mut().for_each(|shard| shard.weight = 2_000);
        for (shard, node) in shards[3..].iter_mut().zip([1, 2, 3, 1]) {
            shard.voters = vec![node, 4, 5];
        }
        let moved = converge(&nodes, &mut shards, &[], &SimRng::stream(0, "seats"));
        assert_eq!([1, 2, 3, 4, 5].map(|node| count_votes(&shards[..3], node)), [2, 2, 2, 2, 1]);
        assert_eq!(moved, 3, "nothing else is copied");
    }

    #[test]
    fn idle_shards_do_not_move_away_from_a_busy_one() {
        let (members, downtime) = (members(5, 1), downtime_with_dead(5, &[]));
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        let (mut shards, rng) = (new_shards(10, 3), SimRng::stream(0, "seats"));
        converge(&nodes, &mut shards, &[], &rng);
        shards[0].weight = 5_000;
        assert_eq!(converge(&nodes, &mut shards, &[], &rng), 0);
    }

    /// Returns a few shards with random weights, on the first three nodes.
    fn weighted_shards(rng: &SimRng) -> Vec<ShardPlacement> {
        let mut shards = new_shards(rng.between(2, 10), 3);
        shards.iter_mut().for_each(|shard| shard.weight = *rng.choose(&[0, 0, 30, 500, 1_000, 4_000]));
        shards
    }

    /// Returns the sum of the squared node loads.
    fn imbalance(shards: &[ShardPlacement]) -> u64 {
        let loads = |node: NodeId| -> u64 {
            shards
                .iter()
                .filter(|shard| shard.voters.contains(&node))
                .map(|shard| VOTER_BASE_LOAD + shard.weight)
                .sum()
        };
        (1..=9).map(|node| loads(node).pow(2)).sum()
    }

    #[test]
    #[ignore = "long"]
    fn weighted_shards_converge_to_diverse_placement() {
        for seed in 0..40 {
            let rng = SimRng::stream(seed, "weights");
            let (count, zones) = (rng.between(5, 9), *rng.choose(&[1, 3]));
            let (members, downtime) = (members(count, zones), downtime_with_dead(count, &[]));
            let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
            let mut shards = weighted_shards(&rng);
            let moved = converge(&nodes, &mut shards, &[], &rng);
            assert!(moved <= REPLICATION_FACTOR * shards.len(), "seed {seed}: {moved} votes have moved");
            for shard in &shards {
                let is_in_all = (0..zones).all(|zone| shard.voters.iter().any(|node| node % zones == zone));
                assert!(is_in_all && shard.learners.is_empty(), "seed {seed}: {shard:?}");
            }
        }
    }

    #[test]
    fn converges_with_noisy_weights_and_stale_views() {
        for seed in 0..24 {
            let rng = SimRng::stream(seed, "noise");
            let (count, zones) = (rng.between(5, 9), *rng.choose(&[1, 3]));
            let (members, downtime) = (members(count, zones), downtime_with_dead(count, &[]));
            let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
            let (mut shards, lag) = (weighted_shards(&rng), seed % 4);
            let (mut past, mut copies) = (Vec::new(), 0);
            for round in 0..30_usize {
                past.push(shards.clone());
                for index in 0..shards.len() {
                    if rng.one_in(3) {
                        continue;
                    }
                    let mut known = match lag {
                        0 => shards.clone(),
                        _ => past[round.saturating_sub(rng.below(lag) as usize)].clone(),
                    };
                    known[index] = shards[index].clone();
                    known
                        .iter_mut()
                        .for_each(|shard| shard.weight = shard.weight * rng.between(96, 104) / 100);
                    let before = (nodes.locality_overlap(&shards[index].voters), imbalance(&shards));
                    let learners = std::mem::take(&mut shards[index].learners);
                    let Some(replica_move) = nodes.plan_moves(&known).remove(&shards[index].shard_id) else {
                        continue;
                    };
                    if !learners.contains(&replica_move.target) {
                        shards[index].learners.push(replica_move.target);
                        copies += 1;
                        continue;
                    }
                    shards[index].voters = replica_move.apply_to(&shards[index].voters);
                    // A leaseholder with a stale view of the other moves may overshoot.
                    let imbalance_bound =
                        if lag == 0 { imbalance(&shards) + VOTER_BASE_LOAD * VOTER_BASE_LOAD / 2 } else { 0 };
                    let after = (nodes.locality_overlap(&shards[index].voters), imbalance_bound);
                    assert!(after <= before, "seed {seed}: {replica_move:?} has led to {shards:?}");
                }
            }
            assert!(
                past[25..].iter().all(|earlier| *earlier == shards),
                "seed {seed}: {shards:?} do not converge"
            );
            assert!(copies <= REPLICATION_FACTOR * shards.len(), "seed {seed}: {copies} copies were begun");
        }
    }

    #[test]
    fn decommissioning_node_loses_replicas_of_shards_awaiting_merge() {
        let (mut members, downtime) = (members(5, 1), downtime_with_dead(5, &[]));
        members[3].is_leaving = true;
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        let replica = |store: NodeId| ReplicaProgress {
            store,
            replica: store,
            role: if store == 4 { ReplicaRole::Learner } else { ReplicaRole::Voter },
            matched: 0,
            is_caught_up: true,
            needs_snapshot: false,
            since_last_response: Some(Duration::ZERO),
        };
        // Node 4 has just lost its vote. A shard that waits for its merge partner targets its own
        // placement.
        let (placement, replicas) = (new_shards(1, 4).remove(0), [1, 2, 3, 4].map(replica));
        assert_eq!(
            nodes.changes_to_colocate(&placement, 1, &replicas),
            ReplicaChanges { removed: vec![4], ..ReplicaChanges::default() }
        );
        assert_eq!(
            nodes.changes_to_colocate(&placement, 1, &replicas[..3]),
            ReplicaChanges::default(),
            "node 4 gets no new learner"
        );
    }

    #[test]
    fn nothing_changes_while_a_voter_is_down() {
        let (members, mut downtime) = (members(5, 1), DowntimeTracker::new(Duration::from_secs(300)));
        downtime.observe(0, true, (1..=5).map(|node| (node, node != 2)));
        let mut shards = new_shards(4, 5);
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        converge(&nodes, &mut shards, &[2], &SimRng::stream(0, "seats"));
        assert_eq!(shards, new_shards(4, 5));
    }
}
