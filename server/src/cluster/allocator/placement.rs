//! Replica placement policy: pure functions from node liveness and replica progress to the next
//! membership changes.
//!
//! A shard has 3 or 5 voters if there are that many nodes, and learners up to a total of
//! [`MAX_REPLICAS`]. A learner stays nearly up to date and can immediately replace a voter that is
//! dead or being decommissioned. The replacement is one joint consensus change in which both
//! quorums consist of responsive replicas, so a live quorum exists at all times. A voter for which
//! there is no replacement keeps its vote. Learners on dead or decommissioning nodes are removed,
//! because they would hold back log truncation. A node gets a new replica once it is reliably back.
//!
//! This applies to the first shard, and to all shards in clusters without spare nodes. In larger
//! clusters the other shards have voters only; see [`crate::cluster::allocator`].
//!
//! **Voters are spread across localities.** Candidate sets are compared by their closest pair
//! first, because one failure that takes out both loses the quorum. A vote moves between healthy
//! nodes only if that strictly improves diversity, so the process converges.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_kv::env::NodeId;
use cairn_raft::command::ReplicaRole;
use cairn_raft::{DiskStatus, ReplicaProgress};

use super::free_space::FreeSpace;
use crate::cluster::message::Peer;

/// The default and lowest number of voters per shard, if there are enough nodes.
pub const REPLICATION_FACTOR: usize = 3;

/// Maximum number of replicas of a shard, not counting those that are being replaced.
pub const MAX_REPLICAS: usize = 5;

/// Caps the time counted between two observations, because this process may itself have been
/// paused.
const MAX_OBSERVATION_GAP: Duration = Duration::from_secs(2);

/// Tracks the accumulated downtime of each node.
///
/// Downtime adds up, and uptime reduces it at the same rate. A flapping node that is down more than
/// it is up is therefore eventually declared dead, and a node that returns must stay up for a while
/// before it counts as reliable. Time with a full or slow disk counts as downtime.
#[derive(Debug)]
pub struct DowntimeTracker {
    dead_timeout: Duration,
    last_observed_nanos: Option<u64>,
    nodes: BTreeMap<NodeId, Downtime>,
    disks: BTreeMap<NodeId, DiskStatus>,
}

#[derive(Clone, Copy, Debug)]
struct Downtime {
    /// Never exceeds the tracker's timeout.
    total: Duration,
    is_down: bool,
}

impl DowntimeTracker {
    /// Creates a tracker that declares a node dead after `dead_timeout` of accumulated downtime.
    pub fn new(dead_timeout: Duration) -> DowntimeTracker {
        DowntimeTracker {
            dead_timeout,
            last_observed_nanos: None,
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }

    /// Records the disk status of the responsive nodes, for the following observations.
    pub fn set_disks(&mut self, disks: impl IntoIterator<Item = (NodeId, DiskStatus)>) {
        self.disks = disks.into_iter().collect();
    }

    pub(super) fn disk(&self, node: NodeId) -> DiskStatus {
        self.disks.get(&node).copied().unwrap_or_default()
    }

    /// Records whether each node is up at monotonic time `nanos`. If `has_quorum` is false, this
    /// node is probably the one that is cut off, so no downtime is added.
    pub fn observe(&mut self, nanos: u64, has_quorum: bool, nodes: impl IntoIterator<Item = (NodeId, bool)>) {
        let before = self.last_observed_nanos.replace(nanos).unwrap_or(nanos);
        let elapsed = Duration::from_nanos(nanos.saturating_sub(before)).min(MAX_OBSERVATION_GAP);
        let observed = nodes.into_iter().map(|(node, is_up)| {
            let total = self.nodes.get(&node).map_or(Duration::ZERO, |downtime| downtime.total);
            let total = match (is_up && !self.disk(node).is_impaired(), has_quorum) {
                (true, _) => total.saturating_sub(elapsed),
                (false, true) => (total + elapsed).min(self.dead_timeout),
                (false, false) => total,
            };
            (node, Downtime { total, is_down: !is_up })
        });
        self.nodes = observed.collect();
    }

    /// Returns true if the node is unhealthy and its downtime has reached the timeout.
    fn is_dead(&self, node: NodeId) -> bool {
        !self.is_healthy(node)
            && self.nodes.get(&node).is_some_and(|downtime| downtime.total >= self.dead_timeout)
    }

    /// Returns true if the node is currently down, or has never been observed.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_none_or(|downtime| downtime.is_down)
    }

    /// Returns true if the node is up, and its disk is neither full nor slow.
    pub(super) fn is_healthy(&self, node: NodeId) -> bool {
        !self.is_down(node) && !self.disk(node).is_impaired()
    }

    /// Returns a key that is highest for the voter to replace first. A change of voters requires
    /// those that stay to be caught up, which one that is down or paused is not.
    pub(super) fn replacement_priority(&self, node: NodeId) -> (bool, bool) {
        (self.is_down(node), self.disk(node).is_exhausted())
    }

    /// Returns true if the node is healthy and has no accumulated downtime left.
    fn is_reliable(&self, node: NodeId) -> bool {
        self.is_healthy(node) && self.nodes.get(&node).is_some_and(|downtime| downtime.total.is_zero())
    }
}

/// The next membership changes for a shard.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReplicaChanges {
    /// Nodes that get a learner.
    pub added: Vec<NodeId>,
    /// Nodes whose learner is removed.
    pub removed: Vec<NodeId>,
    /// The new set of voters, or `None` if it stays the same.
    pub voters: Option<Vec<NodeId>>,
}

/// The leaseholder's view of the nodes, from which placement decisions are made.
pub struct ClusterView<'a> {
    /// All nodes in the registry.
    pub members: &'a [Peer],
    pub downtime: &'a DowntimeTracker,
    /// Number of voters per shard, if there are enough nodes.
    pub replication_factor: usize,
}

impl ClusterView<'_> {
    fn peer(&self, node: NodeId) -> Option<&Peer> {
        // The registry lists consecutive ids from 1, so the search is rarely needed.
        let guess = self.members.get((node as usize).wrapping_sub(1));
        guess.into_iter().chain(self.members).find(|peer| peer.node == node)
    }

    /// Returns the locality tiers of a node, broadest first.
    pub(crate) fn tiers(&self, node: NodeId) -> impl Iterator<Item = &str> {
        self.locality(node).split_terminator(',')
    }

    pub(super) fn locality(&self, node: NodeId) -> &str {
        self.peer(node).map_or("", |peer| peer.locality.as_str())
    }

    fn is_leaving(&self, node: NodeId) -> bool {
        self.peer(node).is_some_and(|peer| peer.is_leaving)
    }

    /// Returns true if the node is dead or being decommissioned, so that its replicas must be
    /// removed.
    pub(crate) fn must_vacate(&self, node: NodeId) -> bool {
        self.is_leaving(node) || self.downtime.is_dead(node)
    }

    /// Returns true if the replica is caught up and on a reliable node, so that it can be a voter.
    pub(crate) fn is_ready_to_vote(&self, replica: &ReplicaProgress) -> bool {
        replica.is_caught_up
            && !replica.needs_snapshot
            && replica.since_last_response.is_some()
            && self.can_hold_lease(replica.store)
    }

    /// Returns the next changes for a shard that has learners besides its voters.
    pub fn plan_with_learners(&self, replicas: &[ReplicaProgress]) -> ReplicaChanges {
        if !is_config_stable(replicas) {
            return ReplicaChanges::default();
        }
        let (voters, wanted) = (self.better_voters(replicas), self.wanted_replicas(replicas));
        if voters.is_some() {
            return ReplicaChanges { voters, ..ReplicaChanges::default() };
        }
        let learners = replicas.iter().filter(|replica| replica.role == ReplicaRole::Learner);
        let removed: Vec<NodeId> =
            learners.map(|replica| replica.store).filter(|node| !wanted.contains(node)).collect();
        let lacks = |node: &NodeId| !replicas.iter().any(|replica| replica.store == *node);
        ReplicaChanges { added: wanted.into_iter().filter(lacks).collect(), removed, voters }
    }

    /// Returns the nodes of the voters that can stay, followed by those that should have learners.
    /// Learners go where they add most diversity, and otherwise stay where they are.
    fn wanted_replicas(&self, replicas: &[ReplicaProgress]) -> Vec<NodeId> {
        let staying = |role| {
            let nodes = replicas.iter().filter(|replica| replica.role == role).map(|replica| replica.store);
            nodes.filter(|node| !self.must_vacate(*node)).collect::<Vec<NodeId>>()
        };
        let (mut wanted, learners) = (staying(ReplicaRole::Voter), staying(ReplicaRole::Learner));
        while wanted.len() < MAX_REPLICAS.max(self.replication_factor) {
            let reliable =
                self.members.iter().map(|peer| peer.node).filter(|node| self.can_hold_lease(*node));
            let candidates = learners.iter().copied().chain(reliable).filter(|node| !wanted.contains(node));
            let overlap_with = |node: &NodeId| self.locality_overlap(&[&wanted[..], &[*node]].concat());
            let is_short =
                |node: &NodeId| !learners.contains(node) && self.free_space(*node, 0, 0) != FreeSpace::Ample;
            let Some(next) = candidates.min_by_key(|node| (overlap_with(node), is_short(node))) else {
                break;
            };
            wanted.push(next);
        }
        wanted
    }

    /// Returns the desired voters, or `None` if the current ones should stay.
    pub fn better_voters(&self, replicas: &[ReplicaProgress]) -> Option<Vec<NodeId>> {
        if !is_config_stable(replicas) {
            return None;
        }
        let of_role = |role| replicas.iter().filter(move |replica| replica.role == role);
        let voters: Vec<NodeId> = of_role(ReplicaRole::Voter).map(|replica| replica.store).collect();
        let is_ready = |replica: &&ReplicaProgress| self.is_ready_to_vote(replica);
        // Ordered by node id, so that all shards make the same choice.
        let mut ready: BTreeSet<NodeId> =
            of_role(ReplicaRole::Learner).filter(is_ready).map(|replica| replica.store).collect();
        let (mut best, mut to_replace): (Vec<NodeId>, Vec<NodeId>) =
            voters.iter().partition(|node| !self.must_vacate(**node));
        if to_replace.is_empty() && voters.len() >= self.replication_factor {
            // Do not move votes for diversity while a voter is unhealthy: the others are needed for
            // the quorum.
            let all_healthy = of_role(ReplicaRole::Voter).all(|replica| is_ready(&replica));
            if voters.len() > self.replication_factor {
                // The setting was lowered. Drop the voter that adds least diversity.
                let without = |at: usize| [&voters[..at], &voters[at + 1..]].concat();
                let fewer =
                    (0..voters.len()).rev().map(without).min_by_key(|rest| self.locality_overlap(rest));
                return fewer.filter(|_| all_healthy);
            }
            return self.diversify_voters(&voters, &ready).filter(|_| all_healthy);
        }
        // Replace one voter at a time, so that the old and the new quorum mostly coincide.
        let max_promotions = if voters.len() < self.replication_factor { self.replication_factor } else { 1 };
        for _ in 0..max_promotions {
            let overlap_with = |node: &NodeId| self.locality_overlap(&[&best[..], &[*node]].concat());
            let Some(farthest) = ready.iter().copied().min_by_key(overlap_with) else { break };
            ready.remove(&farthest);
            best.push(farthest);
        }
        // A node that still responds keeps its vote longer than one that is down.
        to_replace.sort_by_key(|node| self.downtime.replacement_priority(*node));
        best.append(&mut to_replace);
        // With 2 voters, the failure of either blocks the range. So the second voter waits for a
        // third, and likewise the fourth for a fifth.
        let reached =
            [self.replication_factor, REPLICATION_FACTOR].into_iter().find(|count| best.len() >= *count);
        let voter_count = reached.unwrap_or(0).max(voters.len());
        best.truncate(voter_count);
        let is_same = best.iter().collect::<BTreeSet<_>>() == voters.iter().collect();
        (!is_same).then_some(best)
    }

    /// Returns `voters` with one of them replaced by one of `spares`, if that improves locality
    /// diversity.
    fn diversify_voters(&self, voters: &[NodeId], spares: &BTreeSet<NodeId>) -> Option<Vec<NodeId>> {
        let swaps = voters.iter().flat_map(|outgoing| {
            spares.iter().map(move |incoming| {
                let next: Vec<NodeId> =
                    voters.iter().map(|node| *if node == outgoing { incoming } else { node }).collect();
                (self.locality_overlap(&next), Reverse(*outgoing), *incoming, next)
            })
        });
        let (overlap, .., next) = swaps.min()?;
        (overlap < self.locality_overlap(voters)).then_some(next)
    }

    /// Returns the number of locality tiers that each pair of these nodes shares, in descending
    /// order. A lexicographically smaller result is more diverse. Nodes that are not known to
    /// differ count as maximally close.
    pub(crate) fn locality_overlap(&self, nodes: &[NodeId]) -> Vec<usize> {
        let shared = |a, b| self.tiers(a).zip(self.tiers(b)).position(|(a, b)| a != b).unwrap_or(usize::MAX);
        let mut all = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            all.extend(nodes[..index].iter().map(|other| shared(*node, *other)));
        }
        all.sort_unstable_by_key(|shared| Reverse(*shared));
        all
    }

    /// Returns true if none of these nodes is currently down.
    pub fn are_all_up(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !nodes.iter().any(|node| self.downtime.is_down(*node))
    }

    /// Returns true if the node is reliable and not being decommissioned.
    pub fn can_hold_lease(&self, node: NodeId) -> bool {
        self.downtime.is_reliable(node) && !self.is_leaving(node)
    }

    /// Returns the nodes that could take over the lease of the shard with these replicas.
    pub fn lease_candidates(&self, replicas: &[ReplicaProgress]) -> Vec<NodeId> {
        let voters = replicas.iter().filter(|replica| replica.role == ReplicaRole::Voter);
        let voters = voters.filter(|replica| replica.is_caught_up && !replica.needs_snapshot);
        let nodes = voters.map(|replica| replica.store);
        nodes.filter(|node| self.can_hold_lease(*node)).collect()
    }

    /// Returns the dead or decommissioning nodes that have a learner. Empty during a joint
    /// configuration.
    pub fn learners_to_remove(&self, replicas: &[ReplicaProgress]) -> Vec<NodeId> {
        let learners = replicas.iter().filter(|replica| replica.role == ReplicaRole::Learner);
        let unwanted = learners.map(|replica| replica.store).filter(|node| self.must_vacate(*node));
        if is_config_stable(replicas) { unwanted.collect() } else { Vec::new() }
    }
}

/// Returns true if no change of voters is in progress.
pub(crate) fn is_config_stable(replicas: &[ReplicaProgress]) -> bool {
    replicas.iter().all(|replica| matches!(replica.role, ReplicaRole::Voter | ReplicaRole::Learner))
}

/// Checks that at least `voters` live nodes remain after `leaving` are decommissioned. The error is
/// a message for the operator.
pub fn check_can_decommission(
    leaving: &[NodeId],
    members: &[Peer],
    live: &BTreeSet<NodeId>,
    voters: usize,
) -> Result<(), String> {
    let staying = members.iter().filter(|peer| !peer.is_leaving && !leaving.contains(&peer.node));
    let staying: Vec<NodeId> = staying.map(|peer| peer.node).collect();
    let live_count = staying.iter().filter(|node| live.contains(node)).count();
    if live_count >= voters {
        return Ok(());
    }
    let nodes = |count: usize| if count == 1 { "1 node".into() } else { format!("{count} nodes") };
    let left = match staying.len() {
        count if count < voters => format!("{} would remain", nodes(count)),
        count => format!("of the {} that would remain {live_count} can be reached", nodes(count)),
    };
    Err(format!("the data is kept by {}, and {left}: start another one first", nodes(voters)))
}

#[cfg(test)]
mod tests {
    use ReplicaRole::{Learner, Voter, VoterIncoming};
    use cairn_kv::sim::SimRng;
    use cairn_sql_catalog::descriptor::tablespace::Placement;

    use super::*;
    use crate::cluster::allocator::ShardPlacement;

    fn replica(store: NodeId, role: ReplicaRole, is_caught_up: bool) -> ReplicaProgress {
        let since_last_response = Some(Duration::ZERO);
        ReplicaProgress {
            store,
            replica: store,
            role,
            matched: 0,
            is_caught_up,
            needs_snapshot: false,
            since_last_response,
        }
    }

    fn members(count: NodeId, leaving: &[NodeId]) -> Vec<Peer> {
        let peer = |node| Peer { node, is_leaving: leaving.contains(&node), ..Peer::default() };
        (1..=count).map(peer).collect()
    }

    /// Returns a tracker of 9 nodes in which `nodes` are dead.
    fn with_dead_nodes(nodes: &[NodeId]) -> DowntimeTracker {
        let mut downtime = DowntimeTracker::new(Duration::from_secs(3));
        for second in 0..5 {
            downtime.observe(
                second * 1_000_000_000,
                true,
                (1..=9).map(|node| (node, !nodes.contains(&node))),
            );
        }
        downtime
    }

    fn plan_voters(
        replicas: &[ReplicaProgress],
        leaving: &[NodeId],
        dead_nodes: &[NodeId],
    ) -> Option<Vec<NodeId>> {
        let (members, downtime) = (members(9, leaving), with_dead_nodes(dead_nodes));
        ClusterView { members: &members, downtime: &downtime, replication_factor: 3 }.better_voters(replicas)
    }

    #[test]
    fn replaces_a_misplaced_voter_only_within_its_region() {
        let placement = Placement { regions: vec!["moon".to_owned()], survives_region: false };
        let shard = ShardPlacement { voters: vec![1, 2, 3], ..ShardPlacement::default() };
        for (locality, expected) in [("", [1, 2, 4]), ("region=us", [1, 2, 3])] {
            let (mut members, downtime) = (members(4, &[]), with_dead_nodes(&[3]));
            members[3].locality.push_str(locality);
            let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
            let mut wanted = nodes.wanted_voters(&shard, &placement);
            wanted.sort_unstable();
            assert_eq!(wanted, expected);
        }
    }

    #[test]
    fn grows_to_three_voters_once_learners_catch_up() {
        let one = replica(1, Voter, true);
        assert_eq!(plan_voters(&[one], &[], &[]), None);
        assert_eq!(plan_voters(&[one, replica(2, Learner, true)], &[], &[]), None, "two are worse than one");
        let three = [one, replica(2, Learner, true), replica(3, Learner, true)];
        assert_eq!(plan_voters(&three, &[], &[]), Some(vec![1, 2, 3]));
        assert_eq!(plan_voters(&three, &[], &[3]), None, "one node is dead");
        let behind = [one, replica(2, Learner, true), replica(3, Learner, false)];
        assert_eq!(plan_voters(&behind, &[], &[]), None);
        let mut filled = three;
        filled[2].needs_snapshot = true;
        assert_eq!(plan_voters(&filled, &[], &[]), None);
        assert_eq!(
            plan_voters(&[one, replica(2, VoterIncoming, true), three[2]], &[], &[]),
            None,
            "a change is in progress"
        );
        let more = [one, replica(2, Voter, false), replica(3, Voter, false), replica(4, Learner, true)];
        assert_eq!(plan_voters(&more, &[], &[]), None, "three are enough");
    }

    #[test]
    fn voter_stays_until_a_replacement_is_ready() {
        let voters = [1, 2, 3].map(|store| replica(store, Voter, true));
        let overlap_with = |spares: &[ReplicaProgress]| [&voters, spares].concat();
        assert_eq!(plan_voters(&voters, &[], &[3]), None, "no replacement");
        assert_eq!(
            plan_voters(&overlap_with(&[replica(4, Learner, false)]), &[], &[3]),
            None,
            "the learner lags"
        );
        let spare = replica(4, Learner, true);
        assert_eq!(plan_voters(&overlap_with(&[spare]), &[], &[3]), Some(vec![1, 2, 4]));
        assert_eq!(plan_voters(&overlap_with(&[spare]), &[3], &[]), Some(vec![1, 2, 4]));
        assert_eq!(
            plan_voters(&overlap_with(&[spare]), &[1], &[]),
            Some(vec![2, 3, 4]),
            "the leaseholder itself"
        );
        assert_eq!(plan_voters(&overlap_with(&[spare]), &[3, 4], &[]), None);
        // With two voters to replace and one spare, the dead one is replaced first.
        assert_eq!(plan_voters(&overlap_with(&[spare]), &[2], &[3]), Some(vec![1, 4, 2]));
        let spares = [spare, replica(5, Learner, true)];
        assert_eq!(
            plan_voters(&overlap_with(&spares), &[2], &[3]),
            Some(vec![1, 4, 2]),
            "one after the other"
        );
        let pair = [replica(1, Voter, true), replica(2, Learner, true)];
        assert_eq!(plan_voters(&pair, &[1], &[]), Some(vec![2]), "a single voter moves");
    }

    /// Returns nodes 1, 2, … with these localities.
    fn with_localities(localities: &[impl ToString]) -> Vec<Peer> {
        let mut members = members(localities.len() as NodeId, &[]);
        for (peer, locality) in members.iter_mut().zip(localities) {
            peer.locality = locality.to_string();
        }
        members
    }

    /// Applies voter changes until there are no more.
    fn converge(members: &[Peer], dead_nodes: &[NodeId], mut voters: Vec<NodeId>) -> Vec<NodeId> {
        let downtime = with_dead_nodes(dead_nodes);
        for _ in 0..10 {
            let role = |node| if voters.contains(&node) { Voter } else { Learner };
            let replicas: Vec<_> =
                members.iter().map(|peer| replica(peer.node, role(peer.node), true)).collect();
            let Some(better) = (ClusterView { members, downtime: &downtime, replication_factor: 3 })
                .better_voters(&replicas)
            else {
                voters.sort_unstable();
                return voters;
            };
            let kept = better.iter().filter(|node| voters.contains(node)).count();
            assert!(
                voters.len() < REPLICATION_FACTOR || kept == REPLICATION_FACTOR - 1,
                "{voters:?} become {better:?}"
            );
            voters = better;
        }
        panic!("the voters of {members:?} do not converge");
    }

    #[test]
    fn spreads_voters_across_localities() {
        let zones = with_localities(&["z=a", "z=a", "z=b", "z=b", "z=c", "z=c"]);
        assert_eq!(converge(&zones, &[], vec![1]), [1, 3, 5]);
        assert_eq!(converge(&zones, &[], vec![1, 2, 3]), [1, 3, 5]);
        assert_eq!(converge(&zones, &[], vec![2, 4, 6]), [2, 4, 6], "others are no better");
        assert_eq!(converge(&zones, &[5], vec![1, 3, 5]), [1, 3, 6], "a node in the same zone replaces it");
        assert_eq!(converge(&zones, &[5, 6], vec![1, 3, 5]), [1, 2, 3], "any is better than none");
        let unknown = with_localities(&["z=a", "", "z=b", "z=c"]);
        assert_eq!(converge(&unknown, &[], vec![1, 2, 3]), [1, 3, 4]);
        let downtime = with_dead_nodes(&[]);
        let lagging = [(1, Voter), (2, Voter), (3, Voter), (5, Learner)]
            .map(|(node, role)| replica(node, role, node != 3));
        assert_eq!(
            ClusterView { members: &zones, downtime: &downtime, replication_factor: 3 }
                .better_voters(&lagging),
            None
        );
    }

    #[test]
    fn converges_to_maximum_diversity() {
        for seed in 0..300 {
            let rng = SimRng::stream(seed, "localities");
            let count = rng.between(3, 9);
            let draw = |_| format!("region={},zone={},rack={}", rng.below(2), rng.below(3), rng.below(2));
            let members = with_localities(&(0..count).map(draw).collect::<Vec<_>>());
            let voters = converge(&members, &[], if seed % 2 == 0 { vec![1] } else { vec![1, 2, 3] });
            let nodes =
                ClusterView { members: &members, downtime: &with_dead_nodes(&[]), replication_factor: 3 };
            for number in 0..count.pow(3) {
                let others =
                    [number % count, number / count % count, number / count / count].map(|index| index + 1);
                assert!(
                    nodes.locality_overlap(&voters) <= nodes.locality_overlap(&others),
                    "seed {seed}: {others:?}"
                );
            }
        }
    }

    #[test]
    fn adds_learners_to_healthy_nodes_and_removes_others() {
        let (members, downtime) = (members(6, &[5, 6]), with_dead_nodes(&[3, 4]));
        let nodes = ClusterView { members: &members, downtime: &downtime, replication_factor: 3 };
        let replicas = [replica(1, Voter, true), replica(3, Learner, true), replica(5, Learner, true)];
        assert_eq!(nodes.plan_with_learners(&replicas).added, [2]);
        assert_eq!(nodes.learners_to_remove(&replicas), [3, 5]);
        assert!(
            nodes.learners_to_remove(&[replica(3, Voter, true), replica(5, VoterIncoming, true)]).is_empty()
        );
    }

    #[test]
    fn downtime_accumulates_and_decays() {
        let mut downtime = DowntimeTracker::new(Duration::from_secs(10));
        let mut second = 0;
        let mut pass = |downtime: &mut DowntimeTracker, seconds: u64, has_quorum: bool, is_up: bool| {
            for _ in 0..seconds {
                second += 1;
                downtime.observe(second * 1_000_000_000, has_quorum, [(2, is_up)]);
            }
            (downtime.is_reliable(2), downtime.is_dead(2))
        };
        assert_eq!(pass(&mut downtime, 1, true, true), (true, false));
        assert_eq!(pass(&mut downtime, 9, true, false), (false, false));
        assert_eq!(pass(&mut downtime, 5, true, true), (false, false), "up, but not yet reliable");
        assert_eq!(pass(&mut downtime, 50, false, false), (false, false), "it is this node that is cut off");
        assert_eq!(pass(&mut downtime, 6, true, false), (false, true), "a flapping node is declared dead");
        assert_eq!(pass(&mut downtime, 1, true, true), (false, false));
        assert_eq!(pass(&mut downtime, 9, true, true), (true, false));
        // This process was paused for an hour.
        downtime.observe(3_600_000_000_000, true, [(2, false)]);
        assert!(!downtime.is_dead(2));
    }

    #[test]
    fn decommission_requires_enough_remaining_nodes() {
        let live = BTreeSet::from([1, 2, 3, 4]);
        assert_eq!(check_can_decommission(&[4], &members(4, &[]), &live, 3), Ok(()));
        assert_eq!(check_can_decommission(&[4], &members(5, &[]), &live, 3), Ok(()));
        assert_eq!(
            check_can_decommission(&[3], &members(4, &[4]), &live, 3),
            Err("the data is kept by 3 nodes, and 2 nodes would remain: start another one first".into())
        );
        assert_eq!(
            check_can_decommission(&[4], &members(5, &[]), &BTreeSet::from([1, 2, 4]), 3),
            Err("the data is kept by 3 nodes, and of the 4 nodes that would remain 2 can be reached: start another \
                 one first"
                .into())
        );
        assert_eq!(
            check_can_decommission(&[1], &members(1, &[]), &live, 1),
            Err("the data is kept by 1 node, and 0 nodes would remain: start another one first".into())
        );
    }
}
