//! What is proposed at a replica, until its proposer is answered: it is gathered, stepped with the rest of its batch, and
//! pending until its place in the log is applied ([`super::apply`]).

use std::collections::VecDeque;

use cairn_kv::effects::Effects;
use cairn_kv::injected;
use raft::StateRole;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Replica;
use crate::RangeId;
use crate::command::{Body, Payload, encode_command, is_command, lease_position, set_lease_position};
use crate::store::{Applied, ProposeError};
use crate::waiter::Reply;

/// A proposal for the next step.
struct Gathered {
    payload: Vec<u8>,
    effects: Effects,
    reply: Reply,
}

/// A proposal on its way to be applied here.
pub(super) struct Pending {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) effects: Effects,
    pub(super) reply: Reply,
}

/// What was proposed at a replica.
#[derive(Default)]
pub(super) struct Proposals {
    /// Those in Raft's log that are not applied, by index.
    pub(super) pending: VecDeque<Pending>,
    /// Gathered for the next step.
    gathered: Vec<Gathered>,
    /// Lease index of the last one.
    pub(super) last_lease_index: u64,
    /// Where the last split, merge or mark was proposed.
    pub(super) bounds_at: u64,
    /// Answers to those that have changed the descriptor, which is not published yet.
    pub(super) unpublished: Vec<(Reply, Applied)>,
}

impl Proposals {
    /// None yet, of a replica that has applied this place in the lease.
    pub(super) fn behind(last_lease_index: u64) -> Proposals {
        Proposals { last_lease_index, ..Proposals::default() }
    }

    /// Whether any waits for the next step.
    pub(super) fn has_gathered(&self) -> bool {
        !self.gathered.is_empty()
    }

    /// Their range was taken in by another one: answers who waits.
    pub(super) fn end(self, range: RangeId) {
        for gathered in self.gathered {
            // The whole range has its keys.
            gathered.reply.send(Err(ProposeError::Outside(Box::new(gathered.effects))));
        }
        for pending in self.pending {
            pending.reply.send(Err(superseded(range)));
        }
    }
}

impl Replica {
    /// Gathers a proposal for [`Replica::step_gathered`]. What this replica cannot propose is
    /// answered at once: on a non-leader it must never reach raft-rs, which would forward it (R7).
    /// Without support ([`Replica::is_supported`]) it could wait for ever: whoever would have to agree may follow another.
    pub(crate) fn gather(
        &mut self,
        mut payload: Vec<u8>,
        effects: Effects,
        reply: Reply,
        is_supported: bool,
    ) {
        let Some(lease) = self.lease().filter(|_| is_supported) else {
            let reason = format!("no lease of range {} is in force here", self.range);
            reply.send(Err(ProposeError::Unavailable(reason)));
            return;
        };
        if let Ok(false) = self.has_keys_of(&effects) {
            reply.send(Err(ProposeError::Outside(Box::new(effects))));
            return;
        }
        self.proposals.last_lease_index += 1;
        set_lease_position(&mut payload, lease.sequence, self.proposals.last_lease_index);
        self.proposals.gathered.push(Gathered { payload, effects, reply });
    }

    /// Steps what was gathered; whether that was anything.
    pub(crate) fn step_gathered(&mut self) -> bool {
        if self.proposals.gathered.is_empty() || self.is_frozen && self.leads() {
            return false;
        }
        let gathered = std::mem::take(&mut self.proposals.gathered);
        // A message of the same batch may have ended its leadership.
        if !self.leads() {
            for Gathered { reply, .. } in gathered {
                let reason = format!("this replica of range {} leads no longer", self.range);
                reply.send(Err(ProposeError::Unavailable(reason)));
            }
            return true;
        }
        let (mut index, term) = (self.raw.raft.raft_log.last_index(), self.raw.raft.term);
        let before = self.proposals.pending.len();
        let mut entries = Vec::with_capacity(gathered.len());
        let repeated = self.earlier_proposal(index);
        for Gathered { payload, effects, reply } in gathered {
            index += 1;
            entries.push(Entry { data: payload, ..Entry::default() });
            if injected!(self.faults, answer_before_quorum) {
                reply.send(Ok(Applied { index }));
                continue;
            }
            self.proposals.pending.push_back(Pending { index, term, effects, reply });
        }
        entries.extend(repeated);
        if let Err(error) = self.step_proposal(entries) {
            for pending in self.proposals.pending.drain(before..) {
                let reason = format!("range {} refuses proposals: {error}", self.range);
                pending.reply.send(Err(ProposeError::Unavailable(reason)));
            }
        }
        true
    }

    /// The planted bug of forwarding: raft-rs sends it to whoever leads, as far as this replica knows.
    fn forward(&mut self, effects: &Effects) {
        let entries =
            vec![Entry { data: encode_command(self.state.lease_sequence, effects), ..Entry::default() }];
        let propose = MessageType::MsgPropose as i32;
        // There may be no leader.
        let _ = self.raw.step(Message { msg_type: propose, from: self.id, entries, ..Message::default() });
    }

    /// The planted bug of proposing twice: a command a few entries before `index`.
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
        self.raw.step(Message {
            msg_type: MessageType::MsgPropose as i32,
            from: self.id,
            entries,
            ..Message::default()
        })
    }

    /// Whether an entry that is durable is a command that is certain to take effect next, and whose proposer wants to know:
    /// he is told.
    pub(crate) fn tells(&self, entry: &Entry) -> bool {
        let only = self
            .proposals
            .pending
            .front()
            .filter(|own| own.index == entry.index && self.proposals.pending.len() == 1);
        let Some(pending) = only else { return false };
        let Some(certainty) = pending.reply.waiter().certainty() else { return false };
        let admits = |(sequence, index)| self.admits(sequence, index);
        let is_certain = self.is_only_voter()
            && self.state.index + 1 == entry.index
            && is_command(&entry.data)
            && lease_position(&entry.data).is_ok_and(admits)
            && matches!(self.has_keys_of(&pending.effects), Ok(true));
        if is_certain {
            certainty.tell();
        }
        is_certain
    }

    /// The proposal that was made here and is the entry at `index`, of `term`, which is committed. Those of
    /// earlier terms, and of this place, are certainly not committed, and never will be: committed entries'
    /// terms do not fall. Until then nothing is certain, also where another leader's entries replace them
    /// here: a later leader may still have them.
    pub(super) fn take_pending(&mut self, index: u64, term: u64) -> Option<Pending> {
        while let Some(front) = self.proposals.pending.front() {
            if front.term == term && front.index > index {
                return None;
            }
            let pending = self.proposals.pending.pop_front()?;
            assert!(pending.term <= term, "a term ends before a proposal of a later one is made");
            if (pending.term, pending.index) == (term, index) {
                return Some(pending);
            }
            if injected!(self.faults, forward_proposals) && !self.leads() {
                self.forward(&pending.effects);
            }
            pending.reply.send(Err(superseded(self.range)));
        }
        None
    }

    /// The answers that wait until its descriptor is published; asked once.
    pub(crate) fn takes_unpublished(&mut self) -> Vec<(Reply, Applied)> {
        std::mem::take(&mut self.proposals.unpublished)
    }

    /// The store has failed: nothing more is applied here.
    pub(crate) fn abandon(&mut self, reason: &str) {
        for pending in self.proposals.pending.drain(..) {
            pending.reply.send(Err(ProposeError::Ambiguous(reason.into())));
        }
    }
}

fn superseded(range: RangeId) -> ProposeError {
    ProposeError::Unavailable(format!(
        "another leader of range {range} put other commands in this one's place"
    ))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use cairn_kv::Timestamp;
    use cairn_kv::effects::{EFFECTS_FORMAT, VersionWrite};
    use cairn_kv::engine::mem::MemEngine;
    use cairn_kv::hlc::Hlc;

    use super::*;
    use crate::command::{RangeDescriptor, RangeState, ReplicaDescriptor, ReplicaRole};
    use crate::entries::RangeLog;
    use crate::log::Position;
    use crate::store::Faults;

    /// A leading replica whose log is only in memory.
    fn leader(engine: &MemEngine) -> Replica {
        let replicas = vec![ReplicaDescriptor { replica: 1, store: 1, role: ReplicaRole::Voter as i32 }];
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let log = RangeLog::new(1, Default::default());
        let mut replica =
            Replica::new(&descriptor, 1, 1, RangeState::default(), log, Faults::default()).expect("starts");
        assert!(replica.is_only_voter());
        replica.campaign().expect("elected");
        commit(&mut replica, engine);
        replica.propose_lease(Timestamp(5)).expect("accepted");
        commit(&mut replica, engine);
        replica
    }

    /// Takes what is ready for written, and applies what that commits.
    fn commit(replica: &mut Replica, engine: &MemEngine) {
        let hlc = Hlc::new(cairn_kv::sim::Env::new(0).clock, Timestamp::ZERO);
        while replica.raw.has_ready() {
            let mut ready = replica.raw.ready();
            let entries = ready.take_entries();
            replica.raw.mut_store().append(entries, Position { segment: 1, offset: 0 });
            let mut light = replica.raw.advance_append(ready);
            let committed = light.take_committed_entries();
            replica.apply(engine, &committed, &hlc).expect("applies");
        }
    }

    fn effects(ts: u64) -> Effects {
        let (key, value) = (Bytes::from_static(b"k"), Some(Bytes::from(ts.to_string())));
        let writes = vec![VersionWrite { key, ts, value, fresh: false, supersedes: None }];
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
        // The same place in the lease again, whatever it would do: nothing but the index moves on.
        let before = replica.state;
        propose_raw(&mut replica, &engine, 1, 1, 20);
        assert_eq!(newest(&engine), 10);
        assert_eq!((replica.state.index, replica.state.lease_index), (before.index + 1, 1));
        // Places may be left out, never taken twice.
        propose_raw(&mut replica, &engine, 1, 3, 30);
        propose_raw(&mut replica, &engine, 1, 2, 40);
        assert_eq!(newest(&engine), 30);
        // A lease that is not in force, past or future.
        propose_raw(&mut replica, &engine, 2, 9, 50);
        propose_raw(&mut replica, &engine, 0, 9, 50);
        assert_eq!(newest(&engine), 30);
        // A new lease counts from the start; the old one's commands are void.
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
        let descriptor = RangeDescriptor { format: 1, range: 1, replicas, ..RangeDescriptor::default() };
        let state = RangeState { lease_sequence: 1, lease_holder: 1, ..RangeState::default() };
        let log = RangeLog::new(1, Default::default());
        let mut replica = Replica::new(&descriptor, 1, 1, state, log, Faults::default()).expect("starts");
        assert!(!replica.is_only_voter());
        let waiter = std::sync::Arc::new(crate::waiter::Waiter::default());
        replica.gather(encode_command(1, &effects(1)), effects(1), Reply::new(waiter), true);
        replica.step_gathered();
        assert!(!replica.raw.has_ready(), "nothing may reach raft-rs, which would forward it");
    }
}
