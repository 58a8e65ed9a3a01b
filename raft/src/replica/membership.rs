//! Plans Raft membership changes, as pure functions of the shard descriptor.
//!
//! A new replica starts as a non-voting learner and is initialized by a snapshot. Voters change
//! atomically through joint consensus, in which every decision needs a quorum of both the old and
//! the new voters. One entry enters the joint configuration and another leaves it. A demoted voter
//! remains a learner until it is removed.
//!
//! Each entry carries the resulting descriptor, which replicas store with their applied state.
//! Replica ids are never reused, so late messages and messages from removed replicas can be
//! recognized.

use cairn_kv::env::NodeId;
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

use crate::command::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};

/// A change of a shard's replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ReplicaChange {
    /// Add a learner on a store that has no replica.
    AddLearner(NodeId),
    /// Enter a joint configuration that makes the replicas on these stores the voters.
    Voters(Vec<NodeId>),
    /// Leave the joint configuration.
    LeaveJoint,
    /// Remove the learner on this store.
    Remove(NodeId),
}

/// The descriptor that results from a change, and the matching raft-rs configuration change.
#[derive(Debug)]
pub(crate) struct PlannedChange {
    pub(crate) descriptor: ShardDescriptor,
    pub(crate) change: ConfChangeV2,
}

/// Returns the lowest replica id that has never been used.
pub(crate) fn next_replica(descriptor: &ShardDescriptor) -> u64 {
    let highest = descriptor.replicas.iter().map(|r| r.replica).max().unwrap_or(0);
    descriptor.next_replica.max(highest + 1)
}

/// Returns whether the shard is in a joint configuration.
pub(crate) fn is_joint(descriptor: &ShardDescriptor) -> bool {
    descriptor.replicas.iter().any(|r| !matches!(r.role(), ReplicaRole::Voter | ReplicaRole::Learner))
}

/// Returns whether a replica with this role is a voter after any joint configuration ends.
pub(crate) fn will_vote(role: ReplicaRole) -> bool {
    matches!(role, ReplicaRole::Voter | ReplicaRole::VoterIncoming)
}

/// Plans a change. Returns `None` if the shard is already in the requested state.
pub(crate) fn plan(
    before: &ShardDescriptor,
    change: &ReplicaChange,
) -> Result<Option<PlannedChange>, String> {
    let shard = before.shard;
    if is_joint(before) != (*change == ReplicaChange::LeaveJoint) {
        return match change {
            ReplicaChange::LeaveJoint => Ok(None),
            _ => Err(format!("a change of the voters of shard {shard} is under way")),
        };
    }
    let mut after = before.clone();
    after.generation += 1;
    after.next_replica = next_replica(before);
    let mut steps = Vec::new();
    let mut transition = ConfChangeTransition::Auto;
    let step =
        |kind: ConfChangeType, replica: u64| ConfChangeSingle { change_type: kind as i32, node_id: replica };
    match change {
        ReplicaChange::AddLearner(store) => {
            if before.replicas.iter().any(|r| r.store == *store) {
                return Ok(None);
            }
            let replica = after.next_replica;
            after.next_replica += 1;
            let role = ReplicaRole::Learner as i32;
            after.replicas.push(ReplicaDescriptor { replica, store: *store, role });
            steps.push(step(ConfChangeType::AddLearnerNode, replica));
        }
        ReplicaChange::Voters(stores) => {
            if stores.is_empty() {
                return Err(format!("shard {shard} needs a voter"));
            }
            if let Some(missing) =
                stores.iter().find(|store| !before.replicas.iter().any(|r| r.store == **store))
            {
                return Err(format!("shard {shard} has no replica on store {missing}"));
            }
            for replica in &mut after.replicas {
                let role = match (replica.role(), stores.contains(&replica.store)) {
                    (ReplicaRole::Learner, true) => ReplicaRole::VoterIncoming,
                    (ReplicaRole::Voter, false) => ReplicaRole::LearnerNext,
                    _ => continue,
                };
                replica.role = role as i32;
                let kind = match role {
                    ReplicaRole::VoterIncoming => ConfChangeType::AddNode,
                    _ => ConfChangeType::AddLearnerNode,
                };
                steps.push(step(kind, replica.replica));
            }
            if steps.is_empty() {
                return Ok(None);
            }
            transition = ConfChangeTransition::Explicit;
        }
        ReplicaChange::LeaveJoint => {
            after.replicas.retain(|r| r.role() != ReplicaRole::VoterOutgoing);
            for replica in &mut after.replicas {
                let role = if will_vote(replica.role()) { ReplicaRole::Voter } else { ReplicaRole::Learner };
                replica.role = role as i32;
            }
        }
        ReplicaChange::Remove(store) => {
            let Some(at) = before.replicas.iter().position(|r| r.store == *store) else { return Ok(None) };
            if before.replicas[at].role() != ReplicaRole::Learner {
                return Err(format!("the replica of shard {shard} on store {store} votes"));
            }
            steps.push(step(ConfChangeType::RemoveNode, before.replicas[at].replica));
            after.replicas.remove(at);
        }
    }
    let change = ConfChangeV2 { transition: transition as i32, changes: steps, ..ConfChangeV2::default() };
    Ok(Some(PlannedChange { descriptor: after, change }))
}

/// Derives the Raft configuration from a descriptor.
pub(crate) fn conf_state(descriptor: &ShardDescriptor) -> ConfState {
    let mut conf = ConfState::default();
    for replica in &descriptor.replicas {
        let id = replica.replica;
        match replica.role() {
            ReplicaRole::Voter => {
                conf.voters.push(id);
            }
            ReplicaRole::Learner => conf.learners.push(id),
            ReplicaRole::VoterOutgoing => conf.voters_outgoing.push(id),
            ReplicaRole::LearnerNext => {
                conf.voters_outgoing.push(id);
                conf.learners_next.push(id);
            }
            ReplicaRole::VoterIncoming => conf.voters.push(id),
        }
    }
    if is_joint(descriptor) {
        // Plain voters vote in both halves of a joint configuration.
        conf.voters_outgoing
            .extend(descriptor.replicas.iter().filter(|r| r.role() == ReplicaRole::Voter).map(|r| r.replica));
    }
    conf
}

/// Returns whether two configurations are equal, ignoring the order of their members.
pub(crate) fn is_same(a: &ConfState, b: &ConfState) -> bool {
    let sorted = |of: &ConfState| {
        let mut sets =
            [of.voters.clone(), of.learners.clone(), of.voters_outgoing.clone(), of.learners_next.clone()];
        sets.iter_mut().for_each(|set| set.sort_unstable());
        sets
    };
    sorted(a) == sorted(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor(replicas: &[(u64, NodeId, ReplicaRole)]) -> ShardDescriptor {
        let replicas = replicas.iter().map(|(replica, store, role)| ReplicaDescriptor {
            replica: *replica,
            store: *store,
            role: *role as i32,
        });
        ShardDescriptor {
            format: 1,
            shard: 1,
            generation: 1,
            replicas: replicas.collect(),
            ..Default::default()
        }
    }

    fn show(descriptor: &ShardDescriptor) -> String {
        let replica = |r: &ReplicaDescriptor| format!("{}@{} {:?}", r.replica, r.store, r.role());
        descriptor.replicas.iter().map(replica).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn voter_replacement_takes_four_steps_and_never_reuses_ids() {
        use ReplicaRole::Voter;
        let mut now = descriptor(&[(1, 1, Voter), (2, 2, Voter), (3, 3, Voter)]);
        let mut step = |change: ReplicaChange| {
            let planned = plan(&now, &change).expect("allowed").expect("a change");
            let joint = planned.change.enter_joint();
            assert_eq!(planned.descriptor.generation, now.generation + 1);
            now = planned.descriptor;
            (show(&now), joint)
        };
        assert_eq!(step(ReplicaChange::AddLearner(4)).0, "1@1 Voter, 2@2 Voter, 3@3 Voter, 4@4 Learner");
        let (joint, explicit) = step(ReplicaChange::Voters(vec![1, 2, 4]));
        assert_eq!(joint, "1@1 Voter, 2@2 Voter, 3@3 LearnerNext, 4@4 VoterIncoming");
        assert_eq!(explicit, Some(false), "joint, without auto-leave");
        assert_eq!(step(ReplicaChange::LeaveJoint).0, "1@1 Voter, 2@2 Voter, 3@3 Learner, 4@4 Voter");
        assert_eq!(step(ReplicaChange::Remove(3)).0, "1@1 Voter, 2@2 Voter, 4@4 Voter");
        assert_eq!(step(ReplicaChange::AddLearner(3)).0, "1@1 Voter, 2@2 Voter, 4@4 Voter, 5@3 Learner");
    }

    #[test]
    fn invalid_changes_fail_and_redundant_ones_do_nothing() {
        use ReplicaRole::{Learner, Voter, VoterIncoming};
        let stable = descriptor(&[(1, 1, Voter), (2, 2, Learner)]);
        for (change, refused) in [
            (ReplicaChange::Voters(vec![]), true),
            (ReplicaChange::Voters(vec![1, 3]), true),
            (ReplicaChange::Remove(1), true),
            (ReplicaChange::Voters(vec![1]), false),
            (ReplicaChange::AddLearner(2), false),
            (ReplicaChange::Remove(3), false),
            (ReplicaChange::LeaveJoint, false),
        ] {
            match plan(&stable, &change) {
                Ok(None) => assert!(!refused, "{change:?}"),
                Ok(Some(planned)) => panic!("{change:?}: {planned:?}"),
                Err(_) => assert!(refused, "{change:?}"),
            }
        }
        let joint = descriptor(&[(1, 1, Voter), (2, 2, VoterIncoming)]);
        for change in [ReplicaChange::AddLearner(3), ReplicaChange::Voters(vec![1]), ReplicaChange::Remove(2)]
        {
            assert!(plan(&joint, &change).is_err(), "{change:?}");
        }
    }
}
