//! Placement of the shards of a tablespace that has regions.
//!
//! Each region gets its quota of voters, spread over its zones. Among equal nodes, rendezvous
//! hashing (Thaler and Ravishankar, 1998) spreads the shards and gives every leaseholder the same
//! answer, so the process converges.
//!
//! All new replicas catch up as learners, and one joint change then replaces the voters. The shard
//! thus goes from one placement to the next without a state in which a region has too many votes.
//!
//! If a region lacks nodes, the voters that cannot move there stay in their regions, and the
//! placement is reported as unsatisfied. No region gains voters beyond its quota.

use std::hash::Hasher;

use cairn_kv::env::NodeId;
use cairn_raft::ReplicaProgress;
use cairn_sql_catalog::descriptor::tablespace::{Placement, region_of};
use cairn_sql_types::order::StableHasher;

use super::ShardPlacement;
use super::free_space::FreeSpace;
use super::placement::{ClusterView, REPLICATION_FACTOR, ReplicaChanges, is_config_stable};

impl ClusterView<'_> {
    /// Returns the next membership changes that give a shard the voters `wanted` and no learners.
    pub(super) fn changes_for_voters(
        &self,
        shard: &ShardPlacement,
        wanted: Vec<NodeId>,
        replicas: &[ReplicaProgress],
    ) -> ReplicaChanges {
        if wanted.len() < REPLICATION_FACTOR {
            // A cluster that has grown from one node must not be left with a single copy.
            return self.plan_with_learners(replicas);
        }
        if !is_config_stable(replicas) {
            return ReplicaChanges::default();
        }
        let replica_on = |node: NodeId| replicas.iter().find(|replica| replica.store == node);
        let is_ready = |node: &NodeId| match shard.voters.contains(node) {
            true => !self.downtime.is_down(*node),
            false => replica_on(*node).is_some_and(|replica| self.is_ready_to_vote(replica)),
        };
        ReplicaChanges {
            added: wanted.iter().copied().filter(|node| replica_on(*node).is_none()).collect(),
            removed: shard.learners.iter().copied().filter(|node| !wanted.contains(node)).collect(),
            voters: (!shard.has_voters(&wanted) && wanted.iter().all(is_ready)).then_some(wanted),
        }
    }

    /// Returns the nodes on which a shard should have its voters.
    pub(super) fn wanted_voters(&self, shard: &ShardPlacement, placement: &Placement) -> Vec<NodeId> {
        let (mut wanted, mut total) = (Vec::new(), 0);
        for (region, quota) in placement.quotas() {
            let count = wanted.len() + quota;
            self.choose_diverse(shard, &mut wanted, count, &self.candidates_in(shard, Some(region)));
            total += quota;
        }
        // Raft refuses a new set of voters with one that is down. Such a voter therefore stays only
        // if the shard gains no other.
        let gains =
            wanted.len() >= REPLICATION_FACTOR && wanted.iter().any(|node| !shard.voters.contains(node));
        let may_stay = shard
            .voters
            .iter()
            .filter(|node| !(gains && self.must_vacate(**node) && self.downtime.is_down(**node)));
        let others: Vec<_> = may_stay.map(|node| (*node, self.must_vacate(*node))).collect();
        self.choose_diverse(shard, &mut wanted, shard.voters.len().min(total), &others);
        // Without this, a shard with an unsatisfied placement would never be repaired.
        let vacating: Vec<NodeId> = wanted.iter().copied().filter(|node| self.must_vacate(*node)).collect();
        for old in vacating {
            let mut replaced: Vec<NodeId> = wanted.iter().copied().filter(|node| *node != old).collect();
            let neighbors = self.candidates_in(shard, region_of(self.locality(old)));
            self.choose_diverse(shard, &mut replaced, wanted.len(), &neighbors);
            if replaced.len() == wanted.len() {
                wanted = replaced;
            }
        }
        wanted
    }

    /// Returns the nodes of a region that can have a voter, and whether each is a last resort.
    fn candidates_in(&self, shard: &ShardPlacement, region: Option<&str>) -> Vec<(NodeId, bool)> {
        let nodes = self.members.iter().filter(|peer| region_of(&peer.locality) == region);
        nodes.filter_map(|peer| Some((peer.node, self.lacks_space(shard, peer.node)?))).collect()
    }

    /// Returns whether a node is a last resort for a voter, or `None` if it cannot have one. A new
    /// replica needs more free space than one that exists, so that it does not move back and forth.
    fn lacks_space(&self, shard: &ShardPlacement, node: NodeId) -> Option<bool> {
        if shard.voters.contains(&node) || shard.learners.contains(&node) && self.can_hold_lease(node) {
            return (!self.must_vacate(node)).then(|| self.free_space(node, 0, 0) <= FreeSpace::Low);
        }
        let space = self.free_space(node, shard.bytes, 0);
        (self.can_hold_lease(node) && space != FreeSpace::Full).then_some(space != FreeSpace::Ample)
    }

    /// Extends `chosen` to at most `count` nodes. Each candidate says whether it is a last resort.
    fn choose_diverse(
        &self,
        shard: &ShardPlacement,
        chosen: &mut Vec<NodeId>,
        count: usize,
        candidates: &[(NodeId, bool)],
    ) {
        while chosen.len() < count {
            let ranked = candidates.iter().filter(|(node, _)| !chosen.contains(node)).map(
                |&(node, is_last_resort)| {
                    let mut hasher = StableHasher::default();
                    hasher.write(&[shard.shard_id.to_le_bytes(), node.to_le_bytes()].concat());
                    let overlap = self.locality_overlap(&[&chosen[..], &[node]].concat());
                    (
                        overlap,
                        is_last_resort,
                        is_last_resort && !shard.voters.contains(&node),
                        hasher.finish(),
                        node,
                    )
                },
            );
            let Some((.., node)) = ranked.min() else { return };
            chosen.push(node);
        }
    }
}

impl ShardPlacement {
    /// Returns whether exactly these nodes vote.
    pub(super) fn has_voters(&self, nodes: &[NodeId]) -> bool {
        self.voters.len() == nodes.len() && nodes.iter().all(|node| self.voters.contains(node))
    }
}
