//! Replica tombstones, and voting in shards that have no replica on this store.
//!
//! **A removed replica must never be re-created.** It would have forgotten its acknowledgements and
//! votes, and could form a quorum with a replica that has been partitioned since before the
//! removal. The store therefore flushes a tombstone ([`ReplicaTombstone`]) before deleting any of
//! the replica's data. It then answers no message addressed to that replica. It also rejects any
//! snapshot that is addressed to it, or that covers some of its keys at an older generation, since
//! replaying a split would re-create it.
//!
//! **Voting without a replica.** A store that missed a split and received a snapshot of the
//! parent is a voter in the new shard, but has no replica of it. If the leader of 3
//! replicas then dies, the survivor needs this store's vote. The store votes as the replica created
//! by the split would have, under these rules:
//!
//! - It must never have had a replica of the shard that was removed or merged away. A store from
//!   which an older binary removed replicas cannot know this until it is opened with replicas of
//!   all keys ([`StoreLiveness::has_all_tombstones`]).
//! - The term and vote are synced to the log before the response is sent. They are kept
//!   ([`RaftLoop::uninitialized`]) for the replica that a snapshot or split creates later. A leader
//!   of an older term is informed of the newer term, and its snapshot is rejected.
//! - The store has not fortified any leader in this shard, but the leader of the first term counts
//!   the followers it had in the parent shard (invariant `liveness-support`). The store therefore
//!   does not vote while it supports the holder of the last lease that the candidate applied. If
//!   that holder is not the first leader, another leader has been elected since.

use std::sync::Arc;

use cairn_kv::env::NodeId;
use raft::eraftpb::{HardState, Message, MessageType};

use super::driver::RaftLoop;
use crate::ShardId;
use crate::command::{ReplicaTombstone, ShardDescriptor};
use crate::liveness::{ClockReading, StoreLiveness};
use crate::message::ShardMessage;
use crate::replica::TRANSFER_CONTEXT;
use crate::store::StoreInner;
use crate::wal::shard_log::ShardLog;

impl RaftLoop {
    /// Returns whether this replica, or a later one of the same shard, was removed from this store.
    pub(crate) fn was_removed(&self, shard: ShardId, replica: u64) -> bool {
        self.tombstones.get(&shard).is_some_and(|removed| replica <= removed.replica)
    }

    /// Returns whether a snapshot with this descriptor, addressed to `replica`, could re-create a
    /// removed replica.
    pub(crate) fn would_resurrect(&self, descriptor: &ShardDescriptor, replica: u64) -> bool {
        let is_newer = |ReplicaTombstone { descriptor: removed, .. }: &ReplicaTombstone| {
            removed.generation > descriptor.generation && removed.overlaps(descriptor)
        };
        self.was_removed(descriptor.shard, replica) || self.tombstones.values().any(is_newer)
    }

    /// Requeues deferred messages after a replica has given up keys. Candidates in shards without a
    /// local replica may now get a response.
    pub(crate) fn retry_deferred_messages(&mut self) {
        self.unrouted.extend(std::mem::take(&mut self.deferred).into_values());
    }

    /// Returns this store's term and vote in a shard that has no local replica.
    pub(crate) fn vote_without_replica(&self, shard: ShardId) -> HardState {
        self.uninitialized.get(&shard).map(|log| log.hard_state().clone()).unwrap_or_default()
    }

    /// Returns whether this store never had a replica of the candidate's shard, and no local
    /// replica is about to create one by splitting.
    fn never_had_replica(
        &self,
        inner: &StoreInner,
        liveness: &StoreLiveness,
        request: &ShardMessage,
    ) -> bool {
        request.generation != 0
            && liveness.has_all_tombstones()
            && !self.tombstones.contains_key(&request.shard)
            && !self.merged_into.contains_key(&request.shard)
            && inner.ranges().find(&request.start).is_none()
    }

    /// Handles a vote request from the store `from` for a shard that has no local replica. Returns
    /// the response, if any. If it grants a real vote, the caller must make
    /// [`RaftLoop::vote_without_replica`] durable before sending it.
    pub(crate) fn handle_vote_without_replica(
        &mut self,
        inner: &StoreInner,
        (liveness, now): (&StoreLiveness, ClockReading),
        (from, request): (NodeId, &ShardMessage),
        message: &Message,
    ) -> Option<Message> {
        let (kind, is_real_vote) = match message.msg_type() {
            MessageType::MsgRequestPreVote => (MessageType::MsgRequestPreVoteResponse, false),
            MessageType::MsgRequestVote => (MessageType::MsgRequestVoteResponse, true),
            _ => return None,
        };
        // Support for the last leaseholder does not block the vote if that leaseholder is the
        // candidate or has transferred leadership.
        let is_bound = request.holder != from
            && message.context != TRANSFER_CONTEXT
            && liveness.supports(request.holder).is_some();
        if is_bound
            || !liveness.may_vote_after_restart(now)
            || !self.never_had_replica(inner, liveness, request)
        {
            return None;
        }
        let (shard, current) = (request.shard, self.vote_without_replica(request.shard));
        let grants =
            message.term > current.term || (message.term, message.from) == (current.term, current.vote);
        if grants && is_real_vote {
            let live = self.log.live();
            let log =
                self.uninitialized.entry(shard).or_insert_with(|| ShardLog::new(shard, Arc::clone(live)));
            log.set_hard_state(HardState { term: message.term, vote: message.from, commit: 0 });
        }
        Some(Message {
            msg_type: kind as i32,
            to: message.from,
            from: message.to,
            term: message.term.max(current.term),
            reject: !grants,
            ..Message::default()
        })
    }
}
