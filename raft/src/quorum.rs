//! The followers that a leader waits for.
//!
//! An entry is committed once a quorum has it, so of its voters a leader needs the answers of just enough. What goes to the
//! others is *gathered*: such a store is sent something once in [`GATHER_NANOS`] at most, which it takes into one record of
//! its log, with one sync and one answer. That saves the third of three nodes most of its wake-ups and syncs under load. One
//! of them that gets ahead of one that is waited for takes its place, so whatever becomes of that one, an entry waits for a
//! gathering once.
//!
//! Stores are ranked for all ranges alike: one that is waited for in some range syncs in any case.

use std::collections::{BTreeMap, BTreeSet};

use cairn_kv::seam::NodeId;

use crate::RangeId;
use crate::message::RangeMessage;

/// For so long is gathered what nobody waits for.
const GATHER_NANOS: u64 = 5_000_000;

/// So much is worth a sync of its own.
const GATHER_BYTES: usize = 64 << 10;

/// In which order stores are waited for.
#[derive(Debug, Default)]
pub(crate) struct Ranking {
    /// The lower, the sooner; zero where nothing is said.
    ranks: BTreeMap<NodeId, i64>,
}

impl Ranking {
    /// Less for a store that is waited for rather than another one.
    pub(crate) fn of(&self, store: NodeId) -> (i64, NodeId) {
        (self.ranks.get(&store).copied().unwrap_or(0), store)
    }

    /// Puts a store before all others.
    pub(crate) fn prefer(&mut self, store: NodeId) {
        let first = self.ranks.values().copied().fold(0, i64::min);
        self.ranks.insert(store, first - 1);
    }

    /// Puts a store behind all others.
    pub(crate) fn put_back(&mut self, store: NodeId) {
        let last = self.ranks.values().copied().fold(0, i64::max);
        self.ranks.insert(store, last + 1);
    }
}

/// What nobody waits for, on its way to one store.
#[derive(Debug, Default)]
pub(crate) struct Gathered {
    messages: Vec<RangeMessage>,
    ranges: BTreeSet<RangeId>,
    bytes: usize,
    /// Monotonic time from which on the next may go.
    due_nanos: u64,
}

impl Gathered {
    pub(crate) fn add(&mut self, message: RangeMessage) {
        self.bytes += message.raft.len();
        self.ranges.insert(message.range);
        self.messages.push(message);
    }

    /// When something is to be sent at the latest; none: nothing waits.
    pub(crate) fn due_nanos(&self) -> Option<u64> {
        (!self.messages.is_empty()).then_some(self.due_nanos)
    }

    /// Whether something waits that a message of this range must not pass: a follower would refuse that one.
    pub(crate) fn has(&self, range: RangeId) -> bool {
        self.ranges.contains(&range)
    }

    /// Whether it has waited for long enough, or is much.
    pub(crate) fn is_due(&self, now_nanos: u64) -> bool {
        self.bytes >= GATHER_BYTES || self.due_nanos().is_some_and(|due| due <= now_nanos)
    }

    /// All of it, which is sent now.
    pub(crate) fn take(&mut self, now_nanos: u64) -> Vec<RangeMessage> {
        std::mem::replace(self, Gathered { due_nanos: now_nanos + GATHER_NANOS, ..Gathered::default() })
            .messages
    }
}
