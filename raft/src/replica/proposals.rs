//! Tracks a replica's proposals until their callers get a reply.
//!
//! A proposal is first queued, then stepped into Raft with the rest of its batch. It remains
//! pending until its log index is applied ([`super::apply`]).

use std::collections::VecDeque;

use cairn_kv::effects::Effects;
use cairn_kv::probe;
use cairn_kv::version::in_span;
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Replica;
use super::membership::is_joint;
use crate::ShardId;
use crate::command::{Body, Payload, encode_command, is_command, lease_position, set_lease_position};
use crate::store::waiter::Reply;
use crate::store::{Applied, ProposeError};

/// A proposal that has not been stepped into Raft yet.
struct QueuedProposal {
    payload: Vec<u8>,
    effects: Effects,
    reply: Reply,
}

/// A proposal that is in the Raft log but has not been applied locally.
pub(super) struct PendingProposal {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) effects: Effects,
    pub(super) reply: Reply,
}

/// A replica's outstanding proposals.
#[derive(Default)]
pub(super) struct Proposals {
    /// Unapplied proposals in the Raft log, in index order.
    pub(super) pending: VecDeque<PendingProposal>,
    /// Proposals for the next step.
    queued: Vec<QueuedProposal>,
    /// Lease index of the most recent proposal.
    pub(super) last_lease_index: u64,
    /// Log index of the most recently proposed split, merge or descriptor update.
    pub(super) descriptor_change_index: u64,
    /// Replies to descriptor changes, held until the new descriptor is published.
    pub(super) deferred_replies: Vec<(Reply, Applied)>,
}

impl Proposals {
    /// Creates an empty set for a replica that has applied up to `last_lease_index`.
    pub(super) fn new(last_lease_index: u64) -> Proposals {
        Proposals { last_lease_index, ..Proposals::default() }
    }
}

impl Replica {
    /// Queues a command for [`Replica::step_queued`]. This replica must hold the lease under which
    /// it was evaluated.
    pub(crate) fn queue_proposal(&mut self, mut payload: Vec<u8>, effects: Effects, reply: Reply) {
        if probe::should_fail("proposal") {
            // As when the lease has just lost its liveness support.
            return reply.send(Err(ProposeError::Unavailable("simulated rejection".into())));
        }
        // The keys cannot change before the command applies (invariant `keys-fixed-per-lease`).
        if !self.owns_keys_of(&effects) {
            let reason = format!("shard {} does not own all keys of the command", self.shard);
            return reply.send(Err(ProposeError::Unavailable(reason)));
        }
        self.proposals.last_lease_index += 1;
        set_lease_position(&mut payload, self.state.lease_sequence, self.proposals.last_lease_index);
        self.proposals.queued.push(QueuedProposal { payload, effects, reply });
    }

    /// Returns whether the shard owns all keys that a command touches.
    fn owns_keys_of(&self, effects: &Effects) -> bool {
        if matches!(&self.spans[..], [(start, end)] if start.is_empty() && end.is_empty()) {
            return true;
        }
        let mut owns_all = true;
        let visited = effects.for_each_span(&mut |key, end_key| {
            owns_all &= self.spans.iter().any(|(start, end)| {
                in_span(key, start, end)
                    && (end.is_empty() || end_key.is_none_or(|to| !to.is_empty() && to <= &end[..]))
            });
        });
        visited.is_ok() && owns_all
    }

    /// Fails while the descriptor is about to change. A change is planned on the applied
    /// descriptor, so only one can be in flight.
    pub(super) fn check_stable_descriptor(&self) -> Result<(), ProposeError> {
        if is_joint(&self.descriptor) || self.raw.raft.has_pending_conf() || self.is_changing_descriptor() {
            let reason = format!("the replicas or ranges of shard {} are about to change", self.shard);
            return Err(ProposeError::Unavailable(reason));
        }
        Ok(())
    }

    /// Returns whether a split, freeze, merge or descriptor update is in flight.
    pub(super) fn is_changing_descriptor(&self) -> bool {
        self.proposals.descriptor_change_index > self.state.index
    }

    /// Proposes an encoded split, freeze, merge or descriptor update under the last applied lease.
    pub(super) fn propose_descriptor_change(&mut self, mut payload: Vec<u8>, reply: Reply) {
        self.proposals.last_lease_index += 1;
        set_lease_position(&mut payload, self.state.lease_sequence, self.proposals.last_lease_index);
        self.proposals.queued.push(QueuedProposal { payload, effects: Effects::default(), reply });
        self.step_queued();
        self.proposals.descriptor_change_index = self.raw.raft.raft_log.last_index();
    }

    /// Steps the queued proposals into Raft. Returns whether any were processed.
    pub(crate) fn step_queued(&mut self) -> bool {
        if self.proposals.queued.is_empty() {
            return false;
        }
        let queued = std::mem::take(&mut self.proposals.queued);
        // A message in the same batch may have ended this replica's leadership. raft-rs would then
        // forward the proposals (invariant `apply-at-most-once`).
        if !self.is_leader() {
            for QueuedProposal { reply, .. } in queued {
                let reason = format!("this replica of shard {} is no longer the leader", self.shard);
                reply.send(Err(ProposeError::Unavailable(reason)));
            }
            return true;
        }
        let (mut index, term) = (self.raw.raft.raft_log.last_index(), self.raw.raft.term);
        let before = self.proposals.pending.len();
        let mut entries = Vec::with_capacity(queued.len());
        let repeated = self.earlier_proposal(index);
        for QueuedProposal { payload, effects, reply } in queued {
            index += 1;
            entries.push(Entry { data: payload, ..Entry::default() });
            if injected!(self.faults, ack_before_quorum) {
                reply.send(Ok(Applied { index }));
                continue;
            }
            self.proposals.pending.push_back(PendingProposal { index, term, effects, reply });
        }
        entries.extend(repeated);
        if let Err(error) = self.step_proposal(entries) {
            for pending in self.proposals.pending.drain(before..) {
                let reason = format!("shard {} refuses proposals: {error}", self.shard);
                pending.reply.send(Err(ProposeError::Unavailable(reason)));
            }
        }
        true
    }

    /// Implements the injected bug `forward_proposals`: raft-rs forwards the command to the known
    /// leader.
    fn forward(&mut self, effects: &Effects) {
        let entries =
            vec![Entry { data: encode_command(self.state.lease_sequence, effects), ..Entry::default() }];
        let propose = MessageType::MsgPropose as i32;
        // There may be no leader.
        let _ = self.raw.step(Message { msg_type: propose, from: self.id, entries, ..Message::default() });
    }

    /// Implements the injected bug `propose_twice`: returns a copy of the command 3 entries before
    /// `index`.
    fn earlier_proposal(&self, index: u64) -> Option<Entry> {
        if !injected!(self.faults, propose_twice) {
            return None;
        }
        let (payload, kind) = self.raw.store().payload(index.checked_sub(3)?)?;
        let is_command = kind == EntryType::EntryNormal as i32
            && matches!(Payload::decode(payload), Ok(Payload { body: Body::Command(_), .. }));
        is_command.then(|| Entry { data: payload.to_vec(), ..Entry::default() })
    }

    pub(super) fn step_proposal(&mut self, entries: Vec<Entry>) -> raft::Result<()> {
        assert!(self.raw.raft.state == StateRole::Leader, "proposals are never stepped on a non-leader");
        let last_index = self.raw.raft.raft_log.last_index() + entries.len() as u64;
        self.raw.step(Message {
            msg_type: MessageType::MsgPropose as i32,
            from: self.id,
            entries,
            ..Message::default()
        })?;
        // Pending proposals are matched to entries by index, and the proposer applies its own copy
        // of the effects.
        assert_eq!(
            self.raw.raft.raft_log.last_index(),
            last_index,
            "proposals get consecutive log indexes (apply-at-most-once)"
        );
        Ok(())
    }

    /// Notifies the proposer of a durable entry early, if it asked for that and the command is
    /// certain to be applied next. Returns whether it did.
    pub(crate) fn notify_if_committed(&self, entry: &Entry) -> bool {
        let only = self
            .proposals
            .pending
            .front()
            .filter(|own| own.index == entry.index && self.proposals.pending.len() == 1);
        let Some(pending) = only else { return false };
        let Some(notifier) = pending.reply.waiter().notifier() else { return false };
        let passes_check = |(sequence, index)| self.passes_lease_check(sequence, index);
        let is_certain = self.is_only_voter()
            && self.state.index + 1 == entry.index
            && is_command(&entry.data)
            && lease_position(&entry.data).is_ok_and(passes_check);
        if is_certain {
            notifier.set_committed();
        }
        is_certain
    }

    /// Takes the local proposal, if any, that matches the committed entry at `index` and `term`.
    ///
    /// Also fails other proposals from earlier terms or at this index. They can never commit,
    /// because the terms of committed entries never decrease. A proposal cannot be failed any
    /// sooner, even if another leader overwrites it locally, because a later leader may still have
    /// it.
    pub(super) fn take_pending(&mut self, index: u64, term: u64) -> Option<PendingProposal> {
        while let Some(front) = self.proposals.pending.front() {
            if front.term == term && front.index > index {
                return None;
            }
            let pending = self.proposals.pending.pop_front()?;
            assert!(pending.term <= term, "a term ends before a proposal of a later one is made");
            if (pending.term, pending.index) == (term, index) {
                return Some(pending);
            }
            if injected!(self.faults, forward_proposals) && !self.is_leader() {
                self.forward(&pending.effects);
            }
            pending.reply.send(Err(superseded(self.shard)));
        }
        None
    }

    /// Takes the replies that are waiting for the descriptor to be published.
    pub(crate) fn take_deferred_replies(&mut self) -> Vec<(Reply, Applied)> {
        std::mem::take(&mut self.proposals.deferred_replies)
    }

    /// Fails all pending proposals with an unknown outcome, because this replica will apply nothing
    /// more.
    pub(crate) fn abandon(&mut self, reason: &str) {
        for pending in self.proposals.pending.drain(..) {
            pending.reply.send(Err(ProposeError::Ambiguous(reason.into())));
        }
    }
}

fn superseded(shard: ShardId) -> ProposeError {
    ProposeError::Unavailable(format!("another leader of shard {shard} overwrote the command"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_kv::Timestamp;
    use cairn_kv::effects::{EFFECTS_FORMAT, VersionWrite};
    use cairn_kv::engine::mem::MemEngine;
    use cairn_kv::hlc::Hlc;

    use super::*;
    use crate::command::{ReplicaDescriptor, ReplicaRole, ShardDescriptor, ShardState};
    use crate::store::StoreTestingKnobs;
    use crate::wal::LogPosition;
    use crate::wal::shard_log::ShardLog;

    /// Creates a leader whose log exists only in memory.
    fn leader(engine: &MemEngine) -> Replica {
        let replicas = vec![ReplicaDescriptor { replica: 1, store: 1, role: ReplicaRole::Voter as i32 }];
        let descriptor = ShardDescriptor { format: 1, shard: 1, replicas, ..ShardDescriptor::default() };
        let log = ShardLog::new(1, Default::default());
        let mut replica =
            Replica::new(&descriptor, 1, 1, ShardState::default(), log, StoreTestingKnobs::default())
                .expect("starts");
        assert!(replica.is_only_voter());
        replica.campaign().expect("elected");
        commit(&mut replica, engine);
        replica.propose_lease(Timestamp(5)).expect("accepted");
        commit(&mut replica, engine);
        replica
    }

    /// Treats the `Ready` state as persisted and applies the committed entries.
    fn commit(replica: &mut Replica, engine: &MemEngine) {
        let hlc = Hlc::new(cairn_kv::sim::Env::new(0).clock, Timestamp::ZERO);
        while replica.raw.has_ready() {
            let mut ready = replica.raw.ready();
            let entries = ready.take_entries();
            replica.raw.mut_store().append(entries, LogPosition { segment: 1, offset: 0 });
            let mut light = replica.raw.advance_append(ready);
            let committed = light.take_committed_entries();
            replica.apply(engine, &committed, &hlc, &Default::default()).expect("applies");
        }
    }

    fn effects(ts: u64) -> Effects {
        let (key, value) = (Bytes::from_static(b"k"), Some(Bytes::from(ts.to_string())));
        let writes = vec![VersionWrite { key, ts, value, fresh: false, supersedes: None, log_entry: None }];
        Effects { format: EFFECTS_FORMAT, writes, ..Effects::default() }
    }

    fn propose_raw(
        replica: &mut Replica,
        engine: &MemEngine,
        lease_sequence: u64,
        lease_index: u64,
        ts: u64,
    ) {
        let mut data = encode_command(lease_sequence, &effects(ts));
        set_lease_position(&mut data, lease_sequence, lease_index);
        replica.step_proposal(vec![Entry { data, ..Entry::default() }]).expect("accepted");
        commit(replica, engine);
    }

    fn newest(engine: &MemEngine) -> u64 {
        cairn_kv::mvcc::newest(engine, b"k").expect("readable").0.0
    }

    #[test]
    fn a_command_applies_once_and_only_under_its_lease() {
        let engine = MemEngine::new();
        let mut replica = leader(&engine);
        let lease = replica.lease().expect("it leads");
        assert_eq!((lease.sequence, lease.start), (1, Timestamp(5)));

        propose_raw(&mut replica, &engine, 1, 1, 10);
        assert_eq!(newest(&engine), 10);
        // A duplicate lease index has no effect, except that the applied index advances.
        let before = replica.state;
        propose_raw(&mut replica, &engine, 1, 1, 20);
        assert_eq!(newest(&engine), 10);
        assert_eq!((replica.state.index, replica.state.lease_index), (before.index + 1, 1));
        // Lease indexes may have gaps but must increase.
        propose_raw(&mut replica, &engine, 1, 3, 30);
        propose_raw(&mut replica, &engine, 1, 2, 40);
        assert_eq!(newest(&engine), 30);
        // Commands with a future or past lease are rejected.
        propose_raw(&mut replica, &engine, 2, 9, 50);
        propose_raw(&mut replica, &engine, 0, 9, 50);
        assert_eq!(newest(&engine), 30);
        // A new lease restarts the lease index and invalidates the old lease's commands.
        replica.propose_lease(Timestamp(60)).expect("accepted");
        commit(&mut replica, &engine);
        propose_raw(&mut replica, &engine, 1, 10, 70);
        assert_eq!(newest(&engine), 30);
        propose_raw(&mut replica, &engine, 2, 1, 70);
        assert_eq!(newest(&engine), 70);
    }

    #[test]
    fn a_non_leader_proposes_nothing() {
        let replicas = [1, 2]
            .map(|id| ReplicaDescriptor { replica: id, store: id, role: ReplicaRole::Voter as i32 })
            .to_vec();
        let descriptor = ShardDescriptor { format: 1, shard: 1, replicas, ..ShardDescriptor::default() };
        let state = ShardState { lease_sequence: 1, lease_holder: 1, ..ShardState::default() };
        let log = ShardLog::new(1, Default::default());
        let mut replica =
            Replica::new(&descriptor.upgraded(), 1, 1, state, log, StoreTestingKnobs::default())
                .expect("starts");
        assert!(!replica.is_only_voter());
        let waiter = std::sync::Arc::new(crate::store::waiter::Waiter::default());
        replica.queue_proposal(encode_command(1, &effects(1)), effects(1), Reply::new(waiter));
        replica.step_queued();
        assert!(!replica.raw.has_ready(), "nothing may reach raft-rs, which would forward it");
    }
}
