//! Followers that the log does not help any more: they are brought up by a snapshot ([`crate::snapshot`]), which raft-rs is
//! told of once it is where they are.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_kv::seam::NodeId;
use raft::eraftpb::{HardState, Message, MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::Replica;
use crate::liveness::Now;

/// How long a follower may take to go over to a snapshot that is staged there, before it is told again.
const TELL_AGAIN: Duration = Duration::from_secs(1);

/// How often it is told, before the snapshot is given up.
const TELL_TIMES: u32 = 30;

/// A snapshot on its way to a follower.
pub(super) struct Shipment {
    pub(super) index: u64,
    /// Tells its sender to stop.
    cancelled: Arc<AtomicBool>,
    /// All of it is staged: when the follower was last told to go over to it, and how often.
    told: Option<(u64, u32)>,
    /// All of it is staged, and it is of a range that has applied nothing since a split made it: raft-rs would not speak of that.
    beginning: Option<Snapshot>,
}

impl Drop for Shipment {
    fn drop(&mut self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }
}

impl Replica {
    /// Followers to which a snapshot is to be sent. Each is named again only when it has answered again.
    pub(crate) fn takes_wanted_snapshots(&mut self) -> Vec<(u64, NodeId)> {
        let mut wanted = Vec::new();
        for replica in self.raw.store().take_wanted_snapshots() {
            let truncated = self.raw.store().truncated().0;
            let Some(&store) = self.peers.get(&replica).filter(|_| self.raw.raft.state == StateRole::Leader)
            else {
                continue;
            };
            let Some(progress) = self.raw.raft.mut_prs().get_mut(replica) else { continue };
            // Or raft-rs would ask with each proposal, also for one that has died since: it would keep all others waiting.
            progress.recent_active = false;
            if progress.matched > 0 && progress.matched >= truncated {
                // A request from before it had something.
                progress.pending_request_snapshot = raft::INVALID_INDEX;
            } else if self.shipments.contains_key(&replica) {
                self.tell_of_beginning(replica);
            } else {
                wanted.push((replica, store));
            }
        }
        wanted
    }

    /// A snapshot of what is applied now is sent to a follower; the flag tells its sender to stop.
    pub(crate) fn ships(&mut self, replica: u64) -> (u64, u64, Arc<AtomicBool>) {
        let cancelled = Arc::new(AtomicBool::new(false));
        let index = self.state.index;
        let shipment = Shipment { index, cancelled: Arc::clone(&cancelled), told: None, beginning: None };
        self.shipments.insert(replica, shipment);
        (index, self.state.term, cancelled)
    }

    /// A snapshot has been sent: all of it is staged where the follower is, or nothing came of it.
    pub(crate) fn shipped(&mut self, replica: u64, snapshot: Snapshot, staged: bool, now: Now) {
        let index = snapshot.get_metadata().index;
        let shipment = self.shipments.get_mut(&replica).filter(|shipment| shipment.index == index);
        let Some(shipment) = shipment else { return };
        if !staged || self.raw.raft.state != StateRole::Leader {
            self.shipments.remove(&replica);
            return;
        }
        shipment.told = Some((now.nanos, 1));
        if index == 0 {
            shipment.beginning = Some(snapshot);
            return self.tell_of_beginning(replica);
        }
        self.raw.store().set_staged(replica, Some(snapshot));
        if let Some(progress) = self.raw.raft.mut_prs().get_mut(replica) {
            progress.recent_active = true;
            progress.resume();
            self.raw.raft.send_append(replica);
        }
        self.settle_snapshots();
    }

    /// Tells a follower to go over to the range's beginning, if that is staged there. It gets the log from then on, or says again that it has nothing.
    fn tell_of_beginning(&mut self, to: u64) {
        let snapshot = self.shipments.get(&to).and_then(|shipment| shipment.beginning.clone());
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(to).filter(|_| snapshot.is_some()) else { return };
        progress.pending_request_snapshot = raft::INVALID_INDEX;
        let (msg_type, from, term) = (MessageType::MsgSnapshot as i32, self.id, raft.term);
        raft.msgs.push(Message { msg_type, to, from, term, snapshot, ..Message::default() });
    }

    /// Tells followers again that do not go over to their snapshot, and forgets those that have.
    pub(super) fn tell_again(&mut self, now: Now) {
        let mut over = Vec::new();
        for (replica, shipment) in &mut self.shipments {
            let Some((told_nanos, times)) = &mut shipment.told else { continue };
            let progress = self.raw.raft.prs().get(*replica);
            if progress.is_none_or(|p| p.matched >= shipment.index.max(1)) || *times >= TELL_TIMES {
                over.push(*replica);
            } else if now.nanos >= *told_nanos + TELL_AGAIN.as_nanos() as u64 {
                (*told_nanos, *times) = (now.nanos, *times + 1);
                self.raw.report_snapshot(*replica, SnapshotStatus::Failure);
            }
        }
        for replica in over {
            self.shipments.remove(&replica);
            self.raw.store().set_staged(replica, None);
            self.raw.report_snapshot(replica, SnapshotStatus::Failure);
        }
    }

    /// The range has given keys away: what is on its way to followers has too many.
    pub(super) fn recall_snapshots(&mut self) {
        for replica in std::mem::take(&mut self.shipments).into_keys() {
            self.raw.store().set_staged(replica, None);
            self.raw.report_snapshot(replica, SnapshotStatus::Failure);
        }
    }

    /// What raft-rs was asked for is on its way; it would ask for it for ever.
    pub(super) fn settle_snapshots(&mut self) {
        for replica in self.shipments.keys() {
            if let Some(progress) = self.raw.raft.mut_prs().get_mut(*replica)
                && progress.state == ProgressState::Snapshot
            {
                progress.pending_request_snapshot = raft::INVALID_INDEX;
            }
        }
    }

    /// Whether this replica has all of a snapshot already, applied or in its log.
    pub(crate) fn covers(&self, snapshot: &Snapshot) -> bool {
        let (log, metadata) = (&self.raw.raft.raft_log, snapshot.get_metadata());
        log.committed >= metadata.index || log.match_term(metadata.index, metadata.term)
    }

    /// The hard state of a replica that goes over to a snapshot of the leader of `term`.
    pub(crate) fn hard_state_behind(&self, term: u64, index: u64) -> HardState {
        let now = self.raw.raft.hard_state();
        let vote = if now.term >= term { now.vote } else { raft::INVALID_ID };
        HardState { term: now.term.max(term), vote, commit: index }
    }
}
