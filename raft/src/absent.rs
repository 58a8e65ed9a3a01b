//! What a store does in a range of which it has no replica.
//!
//! **A replica that was removed never comes back.** It would have forgotten what it acknowledged and voted for, and make a quorum with
//! whoever has been cut off since before. So the store remembers it ([`RemovedReplica`]), flushed before anything of it goes: nobody is answered in
//! its name, and no snapshot is taken that is meant for it, or has some of its keys in an earlier generation, from which a split would make it again.
//!
//! A store that has missed a split, and has gone over to a snapshot of the left part, is a voter of the right part, of which it has
//! nothing. If the leader of three dies then, the third needs its vote. It votes as the replica would that the split would have made here:
//!
//! - **Only where it never had a replica**: none was removed, or taken in by another one. A store that an earlier build has removed replicas
//!   from cannot tell, until it is opened with all keys ([`Terms::knows_removals`]).
//! - Term and vote are synced in the log before the answer, and stay there ([`Core::unborn`]) for the replica that comes, by a snapshot or
//!   by a split. A leader of an earlier term is told of this one, and its snapshot is not taken.
//! - It has said to nobody that it follows there. But the leader of the first term counts who followed it in the range that was split
//!   (R10): so there is no vote while the store is supported whose lease the candidate has applied last. Where that is not the first
//!   one's any more, another one was elected since.

use std::sync::Arc;

use cairn_kv::seam::NodeId;
use raft::eraftpb::{HardState, Message, MessageType};

use crate::RangeId;
use crate::command::{RangeDescriptor, RemovedReplica};
use crate::driver::Core;
use crate::entries::RangeLog;
use crate::liveness::{Now, Terms};
use crate::message::RangeMessage;
use crate::replica::TRANSFER;
use crate::store::Inner;

impl Core {
    /// Whether the replica of that number was removed from this store, or a later one of its range.
    pub(crate) fn was_removed(&self, range: RangeId, replica: u64) -> bool {
        self.removed.get(&range).is_some_and(|removed| replica <= removed.replica)
    }

    /// Whether a snapshot of the range as described, for the replica of that number, could bring back one that was removed.
    pub(crate) fn would_bring_back(&self, descriptor: &RangeDescriptor, replica: u64) -> bool {
        let came_later = |RemovedReplica { descriptor: removed, .. }: &RemovedReplica| {
            removed.generation > descriptor.generation && removed.overlaps(descriptor)
        };
        self.was_removed(descriptor.range, replica) || self.removed.values().any(came_later)
    }

    /// A replica has given keys up: those who stand in ranges that are not here may get an answer now.
    pub(crate) fn gives_keys_up(&mut self) {
        self.early.extend(std::mem::take(&mut self.unanswered).into_values());
    }

    /// Term and vote of this store in a range that is not here.
    pub(crate) fn vote_in(&self, range: RangeId) -> HardState {
        self.unborn.get(&range).map(|log| log.hard_state().clone()).unwrap_or_default()
    }

    /// Whether the range that a candidate describes was never here, and no replica here is about to make it.
    fn never_had(&self, inner: &Inner, terms: &Terms, asked: &RangeMessage) -> bool {
        asked.generation != 0
            && terms.knows_removals()
            && !self.removed.contains_key(&asked.range)
            && !self.gone.contains_key(&asked.range)
            && inner.ranges().find(&asked.start).is_none()
    }

    /// The answer, if any, to a candidate on the store `from` in a range that is not here. Where it is a vote,
    /// [`Core::vote_in`] has to be durable before it is sent.
    pub(crate) fn answer_candidate(
        &mut self,
        inner: &Inner,
        (terms, now): (&Terms, Now),
        (from, asked): (NodeId, &RangeMessage),
        message: &Message,
    ) -> Option<Message> {
        let (kind, binds) = match message.msg_type() {
            MessageType::MsgRequestPreVote => (MessageType::MsgRequestPreVoteResponse, false),
            MessageType::MsgRequestVote => (MessageType::MsgRequestVoteResponse, true),
            _ => return None,
        };
        // Who stands itself, or was told to take over, has the consent of whoever led.
        let is_bound =
            asked.holder != from && message.context != TRANSFER && terms.supports(asked.holder).is_some();
        if is_bound || !terms.is_free(now) || !self.never_had(inner, terms, asked) {
            return None;
        }
        let (range, known) = (asked.range, self.vote_in(asked.range));
        let grants = message.term > known.term || (message.term, message.from) == (known.term, known.vote);
        if grants && binds {
            let live = self.log.live();
            let log = self.unborn.entry(range).or_insert_with(|| RangeLog::new(range, Arc::clone(live)));
            log.set_hard_state(HardState { term: message.term, vote: message.from, commit: 0 });
        }
        Some(Message {
            msg_type: kind as i32,
            to: message.from,
            from: message.to,
            term: message.term.max(known.term),
            reject: !grants,
            ..Message::default()
        })
    }
}
