//! Append batching for followers outside the fastest quorum.
//!
//! An entry commits once a quorum has it, so the leader sends commands immediately only to as many
//! voters as it needs. For the other stores, it batches appends and sends them once per
//! [`BATCH_INTERVAL_NANOS`]. Such a store handles the batch with one log record, one sync and one
//! response. Under load, this saves the third of 3 nodes most of its wake-ups and syncs.
//!
//! If an entry is not committed within [`QUORUM_TIMEOUT_NANOS`], the batch is sent at once. A store
//! that then gets ahead of a quorum member takes its place. A failed quorum member therefore delays
//! commits only once, by that timeout. Safety does not depend on which followers are chosen.
//!
//! One ranking of stores applies to all shards, because a store that is in the quorum of any shard
//! has to sync anyway.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_kv::env::NodeId;
use raft::eraftpb::Message;

use crate::ShardId;
use crate::message::ShardMessage;

/// Interval between batches. It is longer than a tick, so a batch goes out with the tick's
/// heartbeats if there are any.
const BATCH_INTERVAL_NANOS: u64 = 30_000_000;

/// How long an entry waits for the fastest quorum before it is sent to the other followers.
const QUORUM_TIMEOUT_NANOS: u64 = 5_000_000;

/// A batch with this many entries is delayed by at most `QUORUM_TIMEOUT_NANOS`. A follower that
/// lagged much further would no longer count as caught up.
const MAX_BATCH_ENTRIES: usize = 24;

/// A batch of this size is worth its own sync and is sent immediately.
const MAX_BATCH_BYTES: usize = 64 << 10;

/// The order in which stores are chosen for the fastest quorum.
#[derive(Debug, Default)]
pub(crate) struct QuorumRanking {
    /// Lower ranks are preferred. The default is zero.
    ranks: BTreeMap<NodeId, i64>,
}

impl QuorumRanking {
    /// Returns a store's sort key. Lower keys are preferred.
    pub(crate) fn rank(&self, store: NodeId) -> (i64, NodeId) {
        (self.ranks.get(&store).copied().unwrap_or(0), store)
    }

    /// Moves a store to the front.
    pub(crate) fn prefer(&mut self, store: NodeId) {
        let first = self.ranks.values().copied().fold(0, i64::min);
        self.ranks.insert(store, first - 1);
    }

    /// Moves a store to the back.
    pub(crate) fn demote(&mut self, store: NodeId) {
        let last = self.ranks.values().copied().fold(0, i64::max);
        self.ranks.insert(store, last + 1);
    }
}

/// The delayed appends for one store.
#[derive(Debug, Default)]
pub(crate) struct AppendBatch {
    /// Each envelope with its append, which is encoded when the batch is sent.
    messages: Vec<(ShardMessage, Message)>,
    shards: BTreeSet<ShardId>,
    bytes: usize,
    entries: usize,
    /// `(shard, last index, monotonic time)` of each append, starting with the oldest that may be
    /// uncommitted.
    uncommitted: VecDeque<(ShardId, u64, u64)>,
    /// Monotonic time at which the previous batch was sent. `None` means that this batch is due
    /// immediately.
    sent_nanos: Option<u64>,
}

impl AppendBatch {
    pub(crate) fn add(&mut self, envelope: ShardMessage, append: Message, now_nanos: u64) {
        self.bytes += append.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries += append.entries.len();
        self.uncommitted.extend(append.entries.last().map(|last| (envelope.shard, last.index, now_nanos)));
        self.shards.insert(envelope.shard);
        // Consecutive appends become one, which the follower steps and answers once. One step can
        // add a follower's whole backlog, which must still fit into frames.
        if self.bytes < MAX_BATCH_BYTES
            && let Some(last) = self.messages.iter_mut().rfind(|last| last.0.shard == envelope.shard)
            && (last.1.to, last.1.term) == (append.to, append.term)
            && last.1.index + last.1.entries.len() as u64 == append.index
        {
            (last.0, last.1.commit) = (envelope, append.commit);
            last.1.entries.extend(append.entries);
        } else {
            self.messages.push((envelope, append));
        }
    }

    /// Stops tracking the leading appends for which `is_committed(shard, index)` holds.
    pub(crate) fn drop_committed(&mut self, is_committed: impl Fn(ShardId, u64) -> bool) {
        while self.uncommitted.front().is_some_and(|(shard, index, _)| is_committed(*shard, *index)) {
            self.uncommitted.pop_front();
        }
    }

    /// Makes the batch due immediately.
    pub(crate) fn expedite(&mut self) {
        self.sent_nanos = None;
    }

    /// Returns the deadline for sending the batch, or `None` if it is empty.
    pub(crate) fn due_nanos(&self) -> Option<u64> {
        let pause =
            if self.entries < MAX_BATCH_ENTRIES { BATCH_INTERVAL_NANOS } else { QUORUM_TIMEOUT_NANOS };
        let due = self.sent_nanos.map_or(0, |sent| sent + pause);
        let due = self.uncommitted.front().map_or(due, |(.., since)| due.min(since + QUORUM_TIMEOUT_NANOS));
        (!self.messages.is_empty()).then_some(due)
    }

    /// Returns whether the batch has an append for `shard`. Other messages for that shard must not
    /// overtake it, or the follower would reject them.
    pub(crate) fn has(&self, shard: ShardId) -> bool {
        self.shards.contains(&shard)
    }

    /// Returns whether the batch has reached its deadline or size limit.
    pub(crate) fn is_due(&self, now_nanos: u64) -> bool {
        self.bytes >= MAX_BATCH_BYTES || self.due_nanos().is_some_and(|due| due <= now_nanos)
    }

    /// Takes the messages for sending and starts a new batch.
    pub(crate) fn take(&mut self, now_nanos: u64) -> Vec<(ShardMessage, Message)> {
        std::mem::replace(self, AppendBatch { sent_nanos: Some(now_nanos), ..AppendBatch::default() })
            .messages
    }
}
