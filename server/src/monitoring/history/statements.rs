//! Derives the statement statistics of the last minute from snapshots of the cumulative counters,
//! which adds no work to a statement.

use std::collections::{BTreeMap, VecDeque};

use cairn_sql_catalog::system::statement_stats::{StatementCounters, StatementKey};

use super::SAMPLE_SECONDS;

/// The oldest of this many snapshots is between 60 and 70 s old.
const MAX_SNAPSHOTS: usize = 60 / SAMPLE_SECONDS as usize + 1;

/// The counters of a node's statements at its latest samples, oldest first.
#[derive(Default)]
pub struct StatementWindow(VecDeque<BTreeMap<StatementKey, StatementCounters>>);

impl StatementWindow {
    /// Adds the current counters. Must be called once per sample.
    pub fn advance(&mut self, snapshot: BTreeMap<StatementKey, StatementCounters>) {
        if self.0.len() == MAX_SNAPSHOTS {
            self.0.pop_front();
        }
        self.0.push_back(snapshot);
    }

    /// Reduces the calls, rows and total time in `counters` to those of the window.
    pub fn subtract_earlier_calls(&self, key: &StatementKey, counters: &mut StatementCounters) {
        let earlier: Vec<&StatementCounters> =
            self.0.iter().filter_map(|snapshot| snapshot.get(key)).collect();
        // If the entry was created, evicted or reset within the window, all its calls are recent.
        let calls = earlier.iter().map(|then| then.calls).chain([counters.calls]);
        if earlier.len() < MAX_SNAPSHOTS || !calls.is_sorted() {
            return;
        }
        let first = earlier[0];
        counters.calls -= first.calls;
        counters.shipped_calls = (counters.shipped_calls - first.shipped_calls).max(0);
        counters.remote_requests = (counters.remote_requests - first.remote_requests).max(0);
        counters.cross_shard_calls = (counters.cross_shard_calls - first.cross_shard_calls).max(0);
        counters.rows = (counters.rows - first.rows).max(0);
        counters.total = (counters.total - first.total).max(0.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the recent calls and time of a statement, given its calls at each sample and now.
    fn recent(samples: &[i64], now: i64) -> (i64, f64) {
        let key = StatementKey { database: 5, role: 10, id: 1 };
        let after = |calls: i64| {
            let mut counters = StatementCounters::default();
            (0..calls).for_each(|_| counters.add(2.0, 1, false));
            counters
        };
        let mut window = StatementWindow::default();
        for &calls in samples {
            window.advance(BTreeMap::from([(key, after(calls))]));
        }
        let mut counters = after(now);
        window.subtract_earlier_calls(&key, &mut counters);
        (counters.calls, counters.total)
    }

    #[test]
    fn only_calls_of_the_last_minute_count() {
        assert_eq!(recent(&[1, 2, 3, 4, 5, 6, 7, 8], 9), (7, 14.0));
        assert_eq!(recent(&[5; 7], 5), (0, 0.0));
        assert_eq!(recent(&[5; 6], 5), (5, 10.0), "the node has just started");
        assert_eq!(recent(&[5, 5, 5, 1, 4, 6, 8], 9), (9, 18.0), "the counters were reset");
    }
}
