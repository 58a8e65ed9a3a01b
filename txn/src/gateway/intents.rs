//! Where a [large transaction](crate::txn::writes::intents) has intents.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{Ranges, ShardId};

use crate::state::commit::TxnIdentity;
use crate::state::scan::split_by_shard;

/// The gateway's bookkeeping for a transaction's intents.
pub struct Intents {
    pub identity: TxnIdentity,
    /// Inclusive ranges of rolled-back sequence numbers.
    pub ignored: Vec<(SeqNum, SeqNum)>,
    /// The shard that owns the anchor key.
    pub(crate) anchor_shard: ShardId,
    pub(crate) spans: BTreeMap<ShardId, IntentSpans>,
    /// Whether a participant has been asked to vote. A failure then aborts the intents.
    pub(crate) has_voted: bool,
}

/// The keys of one shard that may have intents.
#[derive(Default)]
pub(crate) struct IntentSpans {
    /// Bounded, ascending, and each within the shard.
    pub(crate) spans: Vec<(Bytes, Bytes)>,
    /// Whether the participant has acknowledged any intents.
    pub(crate) is_written: bool,
}

impl IntentSpans {
    /// Returns the span from the first key to the last.
    pub(crate) fn bounds(&self) -> (&Bytes, &Bytes) {
        (&self.spans[0].0, &self.spans[self.spans.len() - 1].1)
    }

    /// Adds `other`, which belongs to the same shard in `ranges`. Keeps one span for each run of
    /// the shard's keys.
    pub(crate) fn absorb(&mut self, other: IntentSpans, ranges: &Ranges) {
        self.is_written |= other.is_written;
        self.spans.extend(other.spans);
        self.spans.sort_unstable();
        self.spans.dedup_by(|(_, end), (start, earlier_end)| {
            let is_same_run = divide_span(ranges, start, end).len() == 1;
            if is_same_run && end > earlier_end {
                std::mem::swap(end, earlier_end);
            }
            is_same_run
        });
    }
}

impl Intents {
    /// Records that the sequence numbers `first..=last` were rolled back.
    pub fn ignore(&mut self, first: SeqNum, last: SeqNum) {
        if first > last {
            return;
        }
        // A rollback subsumes earlier rollbacks to later savepoints.
        while self.ignored.last().is_some_and(|(earlier, _)| *earlier >= first) {
            self.ignored.pop();
        }
        self.ignored.push((first, last));
    }
}

/// Like [`split_by_shard`], but assigns a span that `ranges` does not cover to the first shard.
pub(crate) fn divide_span(ranges: &Ranges, start: &Bytes, end: &Bytes) -> Vec<(ShardId, Bytes, Bytes)> {
    split_by_shard(ranges, start, end).unwrap_or_else(|| vec![(FIRST_SHARD, start.clone(), end.clone())])
}
