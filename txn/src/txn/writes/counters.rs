//! Per-transaction counters. A rollback to a savepoint undoes the increments made after it.
//!
//! The SQL layer uses them to count changed rows. A leaseholder never interprets them.

use cairn_kv::mvcc::SeqNum;

use crate::Writes;
use crate::proto::WireIncrement;

/// Below this number of increments, merging them is not worth the time.
const MIN_COMPACTION_LEN: usize = 64;

/// An addition to a counter, with the write sequence number at which it was made.
pub(crate) struct Increment {
    pub(crate) seq: SeqNum,
    counter: u128,
    amount: u64,
}

impl Writes {
    /// Adds `amount` to the counter that the caller identifies by `counter`.
    pub fn increment(&mut self, counter: u128, amount: u64) {
        let len = self.increments.len();
        if len >= MIN_COMPACTION_LEN && len == self.increments.capacity() {
            self.compact_increments();
        }
        self.increments.push(Increment { seq: self.seq, counter, amount });
    }

    /// Returns the increments that were not rolled back to a savepoint, as (counter, amount). A
    /// counter may appear several times. The result remains available after the commit.
    pub fn increments(&self) -> impl ExactSizeIterator<Item = (u128, u64)> {
        self.increments.iter().map(|increment| (increment.counter, increment.amount))
    }

    pub(crate) fn export_increments(&self) -> Vec<WireIncrement> {
        let export = |&Increment { seq, counter, amount }: &Increment| WireIncrement {
            seq,
            counter_high: (counter >> 64) as u64,
            counter_low: counter as u64,
            amount,
        };
        self.increments.iter().map(export).collect()
    }

    /// Replaces the increments with a result of [`Writes::export_increments`].
    pub(crate) fn import_increments(&mut self, increments: Vec<WireIncrement>) {
        let import = |WireIncrement { seq, counter_high, counter_low, amount }| Increment {
            seq,
            counter: (u128::from(counter_high) << 64) | u128::from(counter_low),
            amount,
        };
        self.increments = increments.into_iter().map(import).collect();
    }

    /// Merges those increments of a counter that any rollback would keep or undo together.
    fn compact_increments(&mut self) {
        self.update_read_points();
        let points = &self.read_points.0;
        let group = |of: &Increment| (points.partition_point(|point| *point < of.seq), of.counter);
        self.increments.sort_unstable_by_key(group);
        self.increments.dedup_by(|next, kept| {
            let is_same = group(next) == group(kept);
            if is_same {
                kept.amount += next.amount;
            }
            is_same
        });
        // Keeps the amortized cost low if little could be merged.
        self.increments.reserve(self.increments.len());
    }
}
