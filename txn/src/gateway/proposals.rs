//! Chooses how a multi-shard commit gets its timestamp, from the recent rejections of each shard.
//!
//! A gateway normally proposes the current time. A participant rejects that if a written key is
//! read while the request is on its way, and the commit then takes several more round trips. The
//! next commits at that shard therefore propose a time that is *ahead* by the one-way delay and a
//! margin. If the shard rejects that too, or is so near that a round trip is cheaper than the wait,
//! they negotiate.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_kv::tunable;
use cairn_raft::ShardId;
use parking_lot::Mutex;

use super::db::Db;
use crate::cluster_version::PROPOSALS_AHEAD;
use crate::leaseholder::commit::two_phase::vote::MAX_PROPOSAL_LEAD;

/// Number of commits that avoid the current time after a rejection. A rejected attempt has written
/// intents in vain, which costs several times what a successful one saves.
const BACKOFF_COMMITS: u32 = 32;

/// The timers of a node have a resolution of 1 ms, so the wait costs more than a shorter trip.
const MIN_ROUND_TRIP_MICROS: u64 = 1_000;

/// Covers the time that a request spends in queues, and small clock offsets.
const MARGIN: Duration = Duration::from_micros(500);

/// The shards that have recently rejected a proposed timestamp.
#[derive(Default)]
pub(crate) struct ProposalBackoffs(Mutex<BTreeMap<ShardId, Backoff>>);

struct Backoff {
    /// By how much to propose ahead, or `None` to negotiate.
    lead: Option<Duration>,
    /// Positive.
    remaining_commits: u32,
}

impl Db {
    /// Counts a commit at `shards`. Returns by how much its proposal should be ahead of the clock,
    /// or `None` if it should negotiate.
    pub(crate) fn proposal_lead(&self, shards: impl Iterator<Item = ShardId>) -> Option<Duration> {
        let (mut backoffs, mut longest) = (self.proposal_backoffs.0.lock(), Some(Duration::ZERO));
        for shard_id in shards {
            let Some(backoff) = backoffs.get_mut(&shard_id) else { continue };
            longest = longest.zip(backoff.lead).map(|(a, b)| a.max(b));
            backoff.remaining_commits -= 1;
            if backoff.remaining_commits == 0 {
                backoffs.remove(&shard_id);
            }
        }
        longest
    }

    /// Records that a shard has rejected a proposal that was ahead by `tried`.
    pub(crate) fn record_rejected_proposal(&self, shard_id: ShardId, tried: Duration) {
        let leaseholder = self.shard(shard_id).client.confirmed_target();
        let round_trip = leaseholder.map_or(Duration::ZERO, |node| self.store().round_trip(node));
        let lead = round_trip / 2 + round_trip / 16 + MARGIN;
        let is_useful = round_trip >= Duration::from_micros(tunable!(MIN_ROUND_TRIP_MICROS))
            && tried < round_trip / 2 + MARGIN
            && lead <= MAX_PROPOSAL_LEAD
            && self.cluster_version() >= PROPOSALS_AHEAD;
        let backoff = Backoff { lead: is_useful.then_some(lead), remaining_commits: BACKOFF_COMMITS };
        self.proposal_backoffs.0.lock().insert(shard_id, backoff);
    }
}
