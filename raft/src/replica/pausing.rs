//! Follower pausing: a leader sends no entries or snapshots to a store whose disk is exhausted, as
//! long as the stores that have room form a quorum, or the store refuses entries.
//!
//! The leader stops the flow of appends, and withholds the follower's responses from raft-rs, which
//! would resume it. To Raft this is message loss, so it cannot affect safety. The follower still
//! gets heartbeats, fortifies the leader and votes. Its first response after the pause starts the
//! usual catch-up.

use cairn_kv::env::NodeId;
use raft::ProgressState;

use super::{Replica, members};
use crate::command::ShardDescriptor;
use crate::liveness::StoreLiveness;

/// Returns the stores of the voters: two sets in a joint configuration, and otherwise one.
pub(crate) fn voter_sets(descriptor: &ShardDescriptor) -> Vec<Vec<NodeId>> {
    members(descriptor, raft::INVALID_ID).1
}

/// Returns whether `counts` holds for a majority of `voters`.
pub(crate) fn is_quorum(voters: &[NodeId], counts: impl Fn(NodeId) -> bool) -> bool {
    voters.iter().filter(|store| counts(**store)).count() > voters.len() / 2
}

impl Replica {
    /// Returns whether this leader should pause its follower on `store`.
    pub(super) fn should_pause(&self, store: NodeId, liveness: &StoreLiveness) -> bool {
        let has_room = |voter: NodeId| {
            let disk = if voter == self.store { Some(liveness.own_disk) } else { liveness.disk_of(voter) };
            disk.is_some_and(|disk| !disk.is_full())
        };
        liveness.peer_disks.get(&store).is_some_and(|disk| {
            disk.refuses_entries
                || disk.is_exhausted() && self.voters.iter().all(|voters| is_quorum(voters, has_room))
        })
    }

    /// Sends nothing but heartbeats to `replica` until raft-rs sees its next response.
    pub(super) fn pause_follower(&mut self, replica: u64) {
        if self.outgoing_snapshots.contains_key(&replica) {
            self.end_snapshot(replica);
        }
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(replica) {
            if progress.state == ProgressState::Replicate {
                progress.become_probe();
            }
            progress.pause();
        }
    }
}
