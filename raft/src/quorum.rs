//! The followers that a leader waits for.
//!
//! An entry is committed once a quorum has it, so of its voters a leader needs the answers of just enough. Commands for the
//! others are *gathered*: such a store is sent something once in [`GATHER_NANOS`], which it takes into one record of
//! its log, with one sync and one answer. That saves the third of three nodes most of its wake-ups and syncs under load. An entry
//! that is not committed after [`PATIENCE_NANOS`] ends the gathering, and a store that gets ahead of one that is waited for takes
//! its place: so whatever becomes of that one, an entry waits for so long, once.
//!
//! Stores are ranked for all ranges alike: one that is waited for in some range syncs in any case.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cairn_kv::seam::NodeId;
use raft::eraftpb::Message;

use crate::RangeId;
use crate::message::RangeMessage;

/// For so long is gathered what nobody waits for: longer than a tick, whose heartbeats take it along.
const GATHER_NANOS: u64 = 30_000_000;

/// For so long an entry waits for those that are waited for alone.
const PATIENCE_NANOS: u64 = 5_000_000;

/// So many entries are gathered for no longer than that: who lacks many more is not taken for one that has caught up.
const GATHER_ENTRIES: usize = 24;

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
    /// Each with what goes into it once it is sent.
    messages: Vec<(RangeMessage, Message)>,
    ranges: BTreeSet<RangeId>,
    bytes: usize,
    entries: usize,
    /// The last entries of messages, from the first one on that may not be committed: range, index, and monotonic time.
    open: VecDeque<(RangeId, u64, u64)>,
    /// Monotonic time at which the last gathering was sent; none: this one is not to wait.
    sent_nanos: Option<u64>,
}

impl Gathered {
    pub(crate) fn add(&mut self, envelope: RangeMessage, append: Message, now_nanos: u64) {
        self.bytes += append.entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        self.entries += append.entries.len();
        self.open.extend(append.entries.last().map(|last| (envelope.range, last.index, now_nanos)));
        self.ranges.insert(envelope.range);
        self.messages.push((envelope, append));
    }

    /// Takes note of what `is_committed` by now, by range and index.
    pub(crate) fn settle(&mut self, is_committed: impl Fn(RangeId, u64) -> bool) {
        while self.open.front().is_some_and(|(range, index, _)| is_committed(*range, *index)) {
            self.open.pop_front();
        }
    }

    /// Its store is waited for after all.
    pub(crate) fn hurry(&mut self) {
        self.sent_nanos = None;
    }

    /// When something is to be sent at the latest; none: nothing waits.
    pub(crate) fn due_nanos(&self) -> Option<u64> {
        let pause = if self.entries < GATHER_ENTRIES { GATHER_NANOS } else { PATIENCE_NANOS };
        let due = self.sent_nanos.map_or(0, |sent| sent + pause);
        let due = self.open.front().map_or(due, |(.., since)| due.min(since + PATIENCE_NANOS));
        (!self.messages.is_empty()).then_some(due)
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
    pub(crate) fn take(&mut self, now_nanos: u64) -> Vec<(RangeMessage, Message)> {
        std::mem::replace(self, Gathered { sent_nanos: Some(now_nanos), ..Gathered::default() }).messages
    }
}
