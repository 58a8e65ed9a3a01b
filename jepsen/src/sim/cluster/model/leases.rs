//! What the leaseholders knew at each step: their clocks, and the locks that they took over.
//!
//! A stale snapshot or a lost table lock changes a result only if another transaction happens to
//! commit at that moment. With this history, the model finds them whenever one could have.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::version::in_span;
use cairn_raft::{Ranges, ShardId};

use super::Step;

/// The hybrid clock of a node that has a valid lease. It may acknowledge commits up to `now`.
pub struct LeaseClock {
    pub now: Timestamp,
    pub shard: ShardId,
    /// The node's ranges, which include those of the shard.
    pub ranges: Arc<Ranges>,
}

/// See [`cairn_kv::probe::Event::LeaseBegins`].
pub(super) struct LeaseStart {
    pub(super) step: Step,
    pub(super) shard: ShardId,
    pub(super) start: Timestamp,
    pub(super) locks: Vec<(u64, Bytes)>,
}

/// Each list is in the order of steps.
#[derive(Default)]
pub(super) struct Leases {
    pub(super) clocks: Vec<(Step, Vec<LeaseClock>)>,
    pub(super) starts: Vec<LeaseStart>,
    /// The spans that have had a read lease.
    pub(super) copied: Vec<(Bytes, Bytes)>,
}

impl Leases {
    /// Returns the highest clock at `step` of the leaseholder of `key`, or of all leaseholders.
    /// Returns zero if none is known.
    pub(super) fn clock_at(&self, step: Step, key: Option<&Bytes>) -> Timestamp {
        // Nothing commits under a read lease, so a snapshot need not come from that leaseholder.
        if key.is_some_and(|key| self.copied.iter().any(|(start, end)| in_span(key, start, end))) {
            return Timestamp::ZERO;
        }
        let has_key = |clock: &&LeaseClock| {
            key.is_none_or(|key| clock.ranges.find(key).is_some_and(|range| range.shard == clock.shard))
        };
        let latest = self.clocks[..self.clocks.partition_point(|(at, _)| *at <= step)].last();
        latest
            .and_then(|(_, clocks)| clocks.iter().filter(has_key).map(|clock| clock.now).max())
            .unwrap_or_default()
    }

    /// Returns the start of the first lease of `shard` that began between two steps and lacked
    /// `lock`, a session and a key.
    pub(super) fn lost_at(
        &self,
        shard: ShardId,
        lock: &(u64, Bytes),
        (from, to): (Step, Step),
    ) -> Option<Timestamp> {
        let mut later =
            self.starts.iter().filter(|lease| lease.shard == shard && (from..to).contains(&lease.step));
        later.find(|lease| !lease.locks.contains(lock)).map(|lease| lease.start)
    }
}
