//! How far a range's followers have come: whom its leader waits for, and how much of the log is kept for them.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_kv::seam::NodeId;
use raft::ProgressState;

use super::Replica;
use crate::liveness::Now;
use crate::quorum::Ranking;
use crate::store::ReplicaProgress;

/// Entries by which a replica may be behind that is to vote.
const CLOSE: u64 = 64;

/// What a replica knows of followers, beside what raft-rs does.
#[derive(Default)]
pub(super) struct Followers {
    /// The index that all of the leader's followers have passed, as it said last.
    pub(super) passed: u64,
    /// Leading: when each other replica was last heard, monotonic time.
    pub(super) answers: BTreeMap<u64, u64>,
}

impl Replica {
    /// A leader says what all its followers have passed.
    pub(crate) fn hear_passed(&mut self, passed: u64) {
        if !self.leads() {
            self.followers.passed = passed;
        }
    }

    /// The range's first key, for a replica that is not known to have anything of the range.
    pub(crate) fn start_for(&self, replica: u64) -> bytes::Bytes {
        let progress = self.raw.raft.prs().get(replica).filter(|_| self.leads());
        let has_nothing = progress.is_some_and(|progress| progress.matched == 0);
        if has_nothing { self.descriptor.start.clone() } else { bytes::Bytes::new() }
    }

    /// Whether a replica lacks so few of the committed entries that it may vote.
    pub(super) fn is_close(&self, replica: u64) -> bool {
        let raft = &self.raw.raft;
        raft.prs().get(replica).is_some_and(|p| p.matched + CLOSE >= raft.raft_log.committed)
    }

    /// How far each replica has come, as the leader knows.
    pub(crate) fn progress(&self, now: Now) -> Option<Vec<ReplicaProgress>> {
        if !self.leads() {
            return None;
        }
        let of = |r: &crate::command::ReplicaDescriptor| {
            let progress = self.raw.raft.prs().get(r.replica);
            let heard = if r.replica == self.id {
                Some(now.nanos)
            } else {
                self.followers.answers.get(&r.replica).copied()
            };
            ReplicaProgress {
                store: r.store,
                replica: r.replica,
                role: r.role(),
                matched: progress.map_or(0, |p| p.matched),
                is_close: self.is_close(r.replica),
                needs_snapshot: self.shipments.contains_key(&r.replica)
                    || progress.is_some_and(|p| p.matched < self.raw.store().truncated().0),
                silent: heard.map(|heard| Duration::from_nanos(now.nanos.saturating_sub(heard))),
            }
        };
        Some(self.descriptor.replicas.iter().map(of).collect())
    }

    /// Leading: the stores of the other voters that get entries as they come, and what each has. One that has to be caught up with
    /// is in no quorum yet; while voters change there are two, and nothing is said.
    fn close_voters(&self) -> impl Iterator<Item = (NodeId, u64)> {
        let voters = match &self.voters[..] {
            [voters] if voters.contains(&self.store) => &voters[..],
            _ => &[],
        };
        self.peers.iter().filter(|(_, store)| voters.contains(store)).filter_map(|(replica, store)| {
            let progress = self.raw.raft.prs().get(*replica)?;
            (progress.state == ProgressState::Replicate).then_some((*store, progress.matched))
        })
    }

    /// Leading: whether it waits for what another store answers to entries ([`crate::quorum`]).
    pub(crate) fn waits_for(&self, store: NodeId, ranking: &Ranking) -> bool {
        let before = self.close_voters().filter(|(other, _)| ranking.of(*other) < ranking.of(store));
        !self.close_voters().any(|(other, _)| other == store) || before.count() < self.voters[0].len() / 2
    }

    /// Leading: a store that is waited for, and has less than `store`, which is not.
    pub(crate) fn overtaken_by(&self, store: NodeId, ranking: &Ranking) -> Option<NodeId> {
        if !self.leads() || self.waits_for(store, ranking) {
            return None;
        }
        let (_, has) = self.close_voters().find(|(other, _)| *other == store)?;
        let is_overtaken =
            |(other, matched): &(NodeId, u64)| *matched < has && self.waits_for(*other, ranking);
        self.close_voters().find(is_overtaken).map(|(other, _)| other)
    }

    /// The lowest index that a follower still needs the log behind, as far as the leader knows: zero where it has not
    /// heard of one yet.
    pub(crate) fn slowest(&self) -> u64 {
        let needs = |replica: &u64| match self.shipments.get(replica) {
            Some(shipment) => Some(shipment.index),
            None => self.raw.raft.prs().get(*replica).map(|p| p.matched),
        };
        self.peers.keys().filter_map(needs).min().unwrap_or(u64::MAX)
    }

    /// Up to where the log may go, of which the engine has flushed what is up to `flushed`.
    ///
    /// Each replica decides for itself, behind its own flushed state, and behind what the slowest follower has: the
    /// leader sees that, and says it with what it sends anyhow, so that whoever leads next still has what a
    /// slow follower lacks. A replicated decision would need an entry and agree on a point that the log of a replica
    /// whose engine has flushed less must not be cut at. For one that has fallen behind by more than `bound` bytes
    /// nothing is kept: it gets a snapshot. What follows a snapshot that is on its way is kept, whatever its size.
    ///
    /// The segments are shared: what stands in one before `oldest` is not kept either, however little it is.
    pub(crate) fn truncation_point(&self, flushed: u64, bound: u64, oldest: u64) -> u64 {
        if self.peers.is_empty() {
            return flushed;
        }
        let slowest = if self.leads() { self.slowest() } else { self.followers.passed };
        let log = self.raw.store();
        let mut point = slowest.max(log.behind_which(bound)).max(log.behind_segment(oldest));
        if let Some(shipped) = self.shipments.values().map(|shipment| shipment.index).min() {
            point = point.min(shipped);
        }
        point.min(flushed)
    }

    pub(super) fn forget_followers(&mut self) {
        self.followers.answers.clear();
        self.shipments.clear();
        self.raw.store().forget_snapshots();
    }
}
