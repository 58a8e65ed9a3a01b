//! Follower progress: which followers form the fastest quorum, and how much of the log is retained
//! for them.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_kv::env::NodeId;
use raft::ProgressState;

use super::Replica;
use super::append_batching::QuorumRanking;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::store::ReplicaProgress;

/// Maximum number of entries by which a replica may lag and still become a voter.
const MAX_PROMOTION_LAG: u64 = 64;

/// A replica with at least this round-trip time may lag by [`MAX_PROMOTION_LAG`] entries for each
/// 4 ms of it. A quorum in one region commits that many while they are on their way to another.
const DISTANT_ROUND_TRIP_MS: u64 = 20;

/// A shard is *busy* if its log has grown in the last tick, and in this many of the last 16.
const BUSY_TICKS: u32 = 10;

/// Follower state that raft-rs does not track.
#[derive(Default)]
pub(super) struct Followers {
    /// The index that all followers have reached, as last reported by the leader.
    pub(super) min_index: u64,
    /// While leading: the monotonic time of each replica's last response.
    pub(super) last_response: BTreeMap<u64, u64>,
    /// While leading: the commit index that each replica last reported. A restart can lower it.
    pub(super) commit: BTreeMap<u64, u64>,
    /// While leading: the last index at the previous tick.
    ticked_index: u64,
    /// A bit for each recent tick in which the log has grown. The lowest is the newest.
    growth: u16,
}

impl Followers {
    /// Records a leader's tick, and returns whether the shard is busy.
    pub(super) fn tick(&mut self, last_index: u64) -> bool {
        let has_grown = std::mem::replace(&mut self.ticked_index, last_index) < last_index;
        self.growth = (self.growth << 1) | u16::from(has_grown);
        has_grown && self.growth.count_ones() >= BUSY_TICKS
    }
}

impl Replica {
    /// Records the index that the leader reports all of its followers to have reached.
    pub(crate) fn set_min_follower_index(&mut self, min_index: u64) {
        if !self.is_leader() {
            self.followers.min_index = min_index;
        }
    }

    /// Returns the shard's start key if `replica` is not known to have any data, and an empty key
    /// otherwise.
    pub(crate) fn start_key_hint(&self, replica: u64) -> bytes::Bytes {
        let progress = self.raw.raft.prs().get(replica).filter(|_| self.is_leader());
        let has_nothing = progress.is_some_and(|progress| progress.matched == 0);
        if has_nothing { self.descriptor.start.clone() } else { bytes::Bytes::new() }
    }

    /// Returns whether a replica is close enough to the commit index to become a voter.
    pub(super) fn is_caught_up(&self, replica: u64) -> bool {
        let raft = &self.raw.raft;
        raft.prs().get(replica).is_some_and(|p| p.matched + MAX_PROMOTION_LAG >= raft.raft_log.committed)
    }

    /// Like [`Replica::is_caught_up`], but allows for the entries in flight to a distant store.
    pub(super) fn keeps_up(&self, replica: u64, round_trip: Duration) -> bool {
        let (raft, ms) = (&self.raw.raft, round_trip.as_millis() as u64);
        self.is_caught_up(replica)
            || ms >= DISTANT_ROUND_TRIP_MS
                && raft.prs().get(replica).is_some_and(|p| {
                    p.state == ProgressState::Replicate
                        && p.matched + MAX_PROMOTION_LAG * ms / 4 >= raft.raft_log.committed
                })
    }

    /// Returns the progress of each replica, or `None` if this replica is not the leader.
    pub(crate) fn progress(
        &self,
        now: ClockReading,
        liveness: &StoreLiveness,
    ) -> Option<Vec<ReplicaProgress>> {
        if !self.is_leader() {
            return None;
        }
        let of = |r: &crate::command::ReplicaDescriptor| {
            let progress = self.raw.raft.prs().get(r.replica);
            let last_response = if r.replica == self.id {
                Some(now.nanos)
            } else {
                self.followers.last_response.get(&r.replica).copied()
            };
            ReplicaProgress {
                store: r.store,
                replica: r.replica,
                role: r.role(),
                matched: progress.map_or(0, |p| p.matched),
                is_caught_up: self.keeps_up(r.replica, liveness.round_trip(r.store)),
                needs_snapshot: self.outgoing_snapshots.contains_key(&r.replica)
                    || progress.is_some_and(|p| p.matched < self.raw.store().truncated().0),
                since_last_response: last_response
                    .map(|last_response| Duration::from_nanos(now.nanos.saturating_sub(last_response))),
            }
        };
        Some(self.descriptor.replicas.iter().map(of).collect())
    }

    /// Returns the store and matched index of each other voter in the replicate state. A voter that
    /// is catching up cannot be in the fastest quorum. Returns nothing in a joint configuration,
    /// which has two quorums.
    fn replicating_voters(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let voters = match &self.voters[..] {
            [voters] if voters.contains(&self.store) => &voters[..],
            _ => &[],
        };
        self.peers.iter().filter(|(_, store)| voters.contains(store)).filter_map(|(replica, store)| {
            let progress = self.raw.raft.prs().get(*replica)?;
            (progress.state == ProgressState::Replicate).then_some((*store, progress.matched))
        })
    }

    /// Returns whether appends to `store` must be sent immediately rather than batched
    /// ([`super::append_batching`]).
    pub(crate) fn sends_immediately(&self, store: NodeId, ranking: &QuorumRanking) -> bool {
        let before =
            self.replicating_voters().filter(|(other, _)| ranking.rank(*other) < ranking.rank(store));
        !self.replicating_voters().any(|(other, _)| other == store)
            || before.count() < self.voters[0].len() / 2
    }

    /// If `store` is outside the fastest quorum but ahead of one of its members, returns that
    /// member.
    pub(crate) fn overtaken_by(&self, store: NodeId, ranking: &QuorumRanking) -> Option<NodeId> {
        if !self.is_leader() || self.sends_immediately(store, ranking) {
            return None;
        }
        let (_, own_matched) = self.replicating_voters().find(|(other, _)| *other == store)?;
        let is_overtaken = |(other, matched): &(NodeId, u64)| {
            *matched < own_matched && self.sends_immediately(*other, ranking)
        };
        self.replicating_voters().find(is_overtaken).map(|(other, _)| other)
    }

    /// Returns the lowest index after which some follower still needs the log. Zero if a follower
    /// has not responded yet.
    pub(crate) fn min_follower_index(&self) -> u64 {
        let needs = |replica: &u64| match self.outgoing_snapshots.get(replica) {
            Some(snapshot) => Some(snapshot.index),
            None => self.raw.raft.prs().get(*replica).map(|p| p.matched),
        };
        self.peers.keys().filter_map(needs).min().unwrap_or(u64::MAX)
    }

    /// Returns the index up to which the log can be truncated, given that the engine has flushed up
    /// to `flushed`.
    ///
    /// Each replica decides independently, limited by its own flushed index and by the slowest
    /// follower. The leader includes the slowest follower's index in its regular messages, so that
    /// the next leader also has the entries that this follower needs. A replicated decision would
    /// cost a log entry, and could choose an index that a replica with an older flush must keep.
    ///
    /// Entries are not retained for a follower that lags by more than `bound` bytes; it gets a
    /// snapshot instead. Segments are shared between shards, so entries in segments before `oldest`
    /// are not retained either, however small they are. Entries after a snapshot in flight are
    /// always retained.
    pub(crate) fn truncation_point(&self, flushed: u64, bound: u64, oldest: u64) -> u64 {
        if self.peers.is_empty() {
            return flushed;
        }
        let slowest = if self.is_leader() { self.min_follower_index() } else { self.followers.min_index };
        let log = self.raw.store();
        let mut point =
            slowest.max(log.index_retaining_bytes(bound)).max(log.last_index_before_segment(oldest));
        if let Some(snapshot_index) = self.outgoing_snapshots.values().map(|snapshot| snapshot.index).min() {
            point = point.min(snapshot_index);
        }
        point.min(flushed)
    }

    pub(super) fn forget_followers(&mut self) {
        self.followers.last_response.clear();
        self.followers.commit.clear();
        self.outgoing_snapshots.clear();
        self.raw.store().forget_snapshots();
    }
}
