//! How a store votes in a range of which it has no replica yet.
//!
//! A store that has missed a split, and has gone over to a snapshot of the left part, is a voter of the right part, of which it has
//! nothing. If the leader of three dies then, the third needs its vote. It votes as the replica would that the split would have made here:
//!
//! - **Only where it never had a replica**, as it would have forgotten what that acknowledged. It knows that by a replica that has given
//!   keys up in this life: another range that begins among these, and is of a later generation, was made behind all that this one had
//!   applied, and could not come here while it had the keys. What it knows so ends with the removal of any replica among them.
//! - Term and vote are synced in the log before the answer, and stay there ([`Core::unborn`]) for the replica that comes, by a snapshot or
//!   by a split. A leader of an earlier term is told of this one, and its snapshot is not taken.
//! - It has said to nobody that it follows there. But the leader of the first term counts who followed it in the range that was split
//!   (R10): so there is no vote while the store is supported whose lease the candidate has applied last. Where that is not the first
//!   one's any more, another one was elected since.

use std::sync::Arc;

use cairn_kv::seam::NodeId;
use cairn_kv::version::in_span;
use raft::eraftpb::{HardState, Message, MessageType};

use crate::RangeId;
use crate::command::RangeDescriptor;
use crate::driver::Core;
use crate::entries::RangeLog;
use crate::liveness::{Now, Terms};
use crate::message::RangeMessage;
use crate::replica::TRANSFER;
use crate::store::Inner;

impl Core {
    /// A replica that was as `before` has given keys up: those who stand in ranges that are not here may get an answer now.
    pub(crate) fn gives_keys_up(&mut self, before: &Arc<RangeDescriptor>) {
        self.given_up.push(Arc::clone(before));
        self.early.extend(std::mem::take(&mut self.candidates).into_values());
    }

    /// Term and vote of this store in a range that is not here.
    pub(crate) fn vote_in(&self, range: RangeId) -> HardState {
        self.unborn.get(&range).map(|log| log.hard_state().clone()).unwrap_or_default()
    }

    /// Whether the range that a candidate describes was never here, and no replica here is about to make it.
    fn never_had(&self, inner: &Inner, asked: &RangeMessage) -> bool {
        let came_later = |before: &Arc<RangeDescriptor>| {
            before.range != asked.range
                && before.generation < asked.generation
                && in_span(&asked.start, &before.start, &before.end)
        };
        self.given_up.iter().any(came_later)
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
        if is_bound || !terms.is_free(now) || !self.never_had(inner, asked) {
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
