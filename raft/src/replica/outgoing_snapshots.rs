//! The leader's bookkeeping for snapshots sent to followers.
//!
//! The data is streamed outside Raft ([`crate::snapshot`]). raft-rs is given the snapshot's
//! metadata only after the follower has staged all of it, and its `MsgSnapshot` then triggers the
//! installation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::NodeId;
use raft::eraftpb::{HardState, Message, MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::Replica;
use crate::liveness::ClockReading;

/// Time that a follower gets to install a staged snapshot before `MsgSnapshot` is resent.
const INSTALL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Number of `MsgSnapshot` attempts before the snapshot is abandoned.
const MAX_INSTALL_ATTEMPTS: u32 = 30;

/// A snapshot that is being sent to a follower or installed by it.
pub(super) struct OutgoingSnapshot {
    pub(super) index: u64,
    /// The index that the follower must have applied, or zero if the snapshot has all ranges.
    base: u64,
    /// Set to stop the sending task.
    cancelled: Arc<AtomicBool>,
    /// Once fully staged: the time of the last `MsgSnapshot` and the number of attempts.
    install_requested: Option<(u64, u32)>,
    /// A fully staged snapshot at index 0, of a shard that has applied nothing since its split.
    /// raft-rs would not send it.
    initial_snapshot: Option<Snapshot>,
}

impl Drop for OutgoingSnapshot {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

impl Replica {
    /// Takes the followers that need a snapshot. A follower is reported again only after its next
    /// response.
    pub(crate) fn take_snapshot_requests(&mut self) -> Vec<(u64, NodeId)> {
        let mut requests = Vec::new();
        for replica in self.raw.store().take_snapshot_requests() {
            let truncated = self.raw.store().truncated().0;
            let Some(&store) = self.peers.get(&replica).filter(|_| self.raw.raft.state == StateRole::Leader)
            else {
                continue;
            };
            let Some(progress) = self.raw.raft.mut_prs().get_mut(replica) else { continue };
            // Otherwise raft-rs would request a snapshot on every proposal, even for a follower
            // that has since died, and block all other snapshots.
            progress.recent_active = false;
            if progress.matched > 0 && progress.matched >= truncated {
                // The request predates the follower's current state.
                progress.pending_request_snapshot = raft::INVALID_INDEX;
            } else if self.outgoing_snapshots.contains_key(&replica) {
                self.send_initial_snapshot(replica);
            } else {
                requests.push((replica, store));
            }
        }
        requests
    }

    /// Returns the spans whose versions a snapshot for `replica` must contain, and the index that
    /// the follower must have applied to have all others. That index is zero if no range is
    /// omitted.
    pub(crate) fn spans_to_send(&self, replica: u64) -> (Vec<(Bytes, Bytes)>, u64) {
        let base = self.followers.commit.get(&replica).copied().unwrap_or(0);
        let ranges = self.descriptor.ranges.iter().zip(self.changes.changed_after(base));
        let changed: Vec<_> = ranges
            .filter(|(_, has_changed)| *has_changed)
            .map(|(range, _)| (range.start.clone(), range.end.clone()))
            .collect();
        if base == 0 || changed.len() == self.descriptor.ranges.len() {
            (self.spans.clone(), 0)
        } else {
            (changed, base)
        }
    }

    /// Records a follower's commit index, and cancels a snapshot that assumes a higher one.
    pub(super) fn on_follower_commit(&mut self, replica: u64, commit: u64) {
        self.followers.commit.insert(replica, commit);
        if self.outgoing_snapshots.get(&replica).is_some_and(|outgoing| outgoing.base > commit) {
            self.end_snapshot(replica);
        }
    }

    pub(super) fn end_snapshot(&mut self, replica: u64) {
        self.outgoing_snapshots.remove(&replica);
        self.raw.store().set_staged(replica, None);
        self.raw.report_snapshot(replica, SnapshotStatus::Failure);
    }

    /// Registers a snapshot of the applied state for a follower. Returns its index, its term and
    /// the cancellation flag for the sender.
    pub(crate) fn begin_snapshot(&mut self, replica: u64, base: u64) -> (u64, u64, Arc<AtomicBool>) {
        let cancelled = Arc::new(AtomicBool::new(false));
        let index = self.state.index;
        let outgoing = OutgoingSnapshot {
            index,
            base,
            cancelled: Arc::clone(&cancelled),
            install_requested: None,
            initial_snapshot: None,
        };
        self.outgoing_snapshots.insert(replica, outgoing);
        (index, self.state.term, cancelled)
    }

    /// Handles the end of a snapshot transfer. `staged` is true if the follower has all of the
    /// data.
    pub(crate) fn on_snapshot_sent(
        &mut self,
        replica: u64,
        snapshot: Snapshot,
        staged: bool,
        now: ClockReading,
    ) {
        let index = snapshot.get_metadata().index;
        let outgoing = self.outgoing_snapshots.get_mut(&replica).filter(|outgoing| outgoing.index == index);
        let Some(outgoing) = outgoing else { return };
        if !staged || self.raw.raft.state != StateRole::Leader {
            self.outgoing_snapshots.remove(&replica);
            return;
        }
        outgoing.install_requested = Some((now.nanos, 1));
        if index == 0 {
            outgoing.initial_snapshot = Some(snapshot);
            return self.send_initial_snapshot(replica);
        }
        self.raw.store().set_staged(replica, Some(snapshot));
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(replica) {
            progress.recent_active = true;
            progress.resume();
            self.raw.raft.send_append(replica);
        }
        self.clear_served_requests();
    }

    /// Sends `MsgSnapshot` for a staged snapshot at index 0, if there is one. The follower then
    /// continues from the log, or reports again that it has no data.
    fn send_initial_snapshot(&mut self, to: u64) {
        let snapshot =
            self.outgoing_snapshots.get(&to).and_then(|outgoing| outgoing.initial_snapshot.clone());
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(to).filter(|_| snapshot.is_some()) else { return };
        progress.pending_request_snapshot = raft::INVALID_INDEX;
        let (msg_type, from, term) = (MessageType::MsgSnapshot as i32, self.id, raft.term);
        raft.msgs.push(Message { msg_type, to, from, term, snapshot, ..Message::default() });
    }

    /// Retries snapshots that have not been installed in time, and drops those that are finished or
    /// out of attempts.
    pub(super) fn tick_snapshots(&mut self, now: ClockReading) {
        let mut finished = Vec::new();
        for (replica, outgoing) in &mut self.outgoing_snapshots {
            let Some((sent_nanos, attempts)) = &mut outgoing.install_requested else { continue };
            let progress = self.raw.raft.prs().get(*replica);
            if progress.is_none_or(|p| p.matched >= outgoing.index.max(1))
                || *attempts >= MAX_INSTALL_ATTEMPTS
            {
                finished.push(*replica);
            } else if now.nanos >= *sent_nanos + INSTALL_RETRY_INTERVAL.as_nanos() as u64 {
                (*sent_nanos, *attempts) = (now.nanos, *attempts + 1);
                self.raw.report_snapshot(*replica, SnapshotStatus::Failure);
            }
        }
        for replica in finished {
            self.end_snapshot(replica);
        }
    }

    /// Cancels all outgoing snapshots after a split, because they contain keys that the shard no
    /// longer has.
    pub(super) fn cancel_snapshots(&mut self) {
        for replica in std::mem::take(&mut self.outgoing_snapshots).into_keys() {
            self.end_snapshot(replica);
        }
    }

    /// Clears the snapshot requests in raft-rs that are being served. It would otherwise repeat
    /// them forever.
    pub(super) fn clear_served_requests(&mut self) {
        for replica in self.outgoing_snapshots.keys() {
            if let Some(progress) = self.raw.raft.mut_prs().get_mut(*replica)
                && progress.state == ProgressState::Snapshot
            {
                progress.pending_request_snapshot = raft::INVALID_INDEX;
            }
        }
    }

    /// Returns whether this replica already has everything in the snapshot, either committed or in
    /// its log.
    pub(crate) fn covers(&self, snapshot: &Snapshot) -> bool {
        let (log, metadata) = (&self.raw.raft.raft_log, snapshot.get_metadata());
        log.committed >= metadata.index || log.match_term(metadata.index, metadata.term)
    }

    /// Returns the hard state after installing a snapshot at `index` from the leader of `term`.
    pub(crate) fn hard_state_after_snapshot(&self, term: u64, index: u64) -> HardState {
        let now = self.raw.raft.hard_state();
        let vote = if now.term >= term { now.vote } else { raft::INVALID_ID };
        HardState { term: now.term.max(term), vote, commit: index }
    }
}
