//! Decides which ranges of a shard to split or merge. It uses no clock and no store; time is
//! measured in checks.
//!
//! **It converges**, because the thresholds for creating a boundary and for removing one are far
//! apart. A range above the maximum size is split into parts of at least 3/8 of it, as far as row
//! sizes allow. Two ranges are merged if one has at most 1/8 of the maximum, and is empty or both
//! together have at most 7/8.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::stats::StatsDelta;
use cairn_raft::command::RangeDescriptor;
use cairn_raft::{RangeId, SplitReason};

use super::size_scan::SizeScan;
use crate::SplitPolicy;

/// Consecutive checks in which a range must hardly change before it is merged.
const COLD_CHECKS: u32 = 3;

/// Checks for which a range is skipped after a failed action.
const BACKOFF_CHECKS: u32 = 3;

/// After this many checks without activity or actions, the checks pause.
pub(super) const QUIESCENT_CHECKS: u32 = 120;

/// An action on a range, which is identified by its index in the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RangeAction {
    /// Scan it until it exceeds `enough` bytes, pass the result to [`RangePlanner::record_size`],
    /// and split at the keys returned.
    Measure { at: usize, enough: u64 },
    /// Merge it into its left neighbor.
    Merge(usize),
}

impl RangeAction {
    fn index(self) -> usize {
        let (RangeAction::Measure { at, .. } | RangeAction::Merge(at)) = self;
        at
    }
}

/// How a range's size was obtained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SizeSource {
    /// An estimate. The more the range changes, the more a measurement is worth.
    Estimate,
    /// A measurement that may already include some of the next reported growth.
    JustMeasured,
    /// A measurement plus all growth since.
    Measured,
}

/// The statistics of one range.
#[derive(Clone, Debug)]
struct RangeStats {
    range: Arc<RangeDescriptor>,
    bytes: u64,
    source: SizeSource,
    /// Bytes by which it has changed while its size was uncertain.
    uncertainty: u64,
    /// Whether it has hardly changed since the last check, so that a measurement would be
    /// meaningful.
    is_stable: bool,
    /// Whether it is too large but could not be split, and has not changed since.
    is_unsplittable: bool,
    /// Consecutive checks in which it has hardly changed.
    cold: u32,
    /// Checks for which it is still skipped.
    backoff: u32,
}

/// Tracks the ranges of a shard, in key order, and plans splits and merges.
pub(super) struct RangePlanner {
    sizing: SplitPolicy,
    ranges: Vec<RangeStats>,
}

impl RangePlanner {
    pub(super) fn new(policy: SplitPolicy) -> RangePlanner {
        RangePlanner { sizing: policy, ranges: Vec::new() }
    }

    /// Updates the set of ranges, which is ascending. New ranges get their size from `estimate`.
    pub(super) fn set_ranges<'a>(
        &mut self,
        ranges: impl Iterator<Item = &'a Arc<RangeDescriptor>>,
        estimate: impl Fn(&RangeDescriptor) -> u64,
    ) {
        // Do not measure the ranges that exist when the lease starts without a reason: there may be
        // a lot of data.
        let uncertainty = if self.ranges.is_empty() { 0 } else { self.slack() };
        let ranges = ranges.map(|range| {
            self.derive_stats(range).unwrap_or_else(|| RangeStats {
                range: Arc::clone(range),
                bytes: estimate(range),
                source: SizeSource::Estimate,
                uncertainty,
                is_stable: false,
                is_unsplittable: false,
                cold: 0,
                backoff: 0,
            })
        });
        self.ranges = ranges.collect();
    }

    /// Derives the statistics of a range that covers exactly one or several tracked ranges.
    fn derive_stats(&self, range: &Arc<RangeDescriptor>) -> Option<RangeStats> {
        let first = self.ranges.binary_search_by(|stats| stats.range.start.cmp(&range.start)).ok()?;
        let parts = &self.ranges[first..];
        let last = parts.iter().position(|part| part.range.end == range.end)?;
        let mut whole = RangeStats { range: Arc::clone(range), ..parts[0].clone() };
        for part in &parts[1..=last] {
            whole.bytes += part.bytes;
            whole.uncertainty += part.uncertainty;
            whole.is_unsplittable = false;
            whole.source = whole.source.min(part.source);
            whole.cold = whole.cold.min(part.cold);
        }
        Some(whole)
    }

    /// Records one check, with the growth since the last one.
    pub(super) fn observe(&mut self, growth: &BTreeMap<RangeId, StatsDelta>) {
        let slack = self.slack();
        for stats in &mut self.ranges {
            let growth = growth.get(&stats.range.range).copied().unwrap_or_default();
            let change = growth.bytes.unsigned_abs();
            stats.bytes = stats.bytes.saturating_add_signed(growth.bytes);
            if stats.source != SizeSource::Measured {
                stats.uncertainty += change;
            }
            if stats.source == SizeSource::JustMeasured {
                stats.source = SizeSource::Measured;
            }
            if growth.has_cleared {
                (stats.bytes, stats.source) = (0, SizeSource::Estimate);
            }
            stats.is_stable = change < slack;
            stats.is_unsplittable &= change == 0;
            stats.cold = if stats.is_stable { stats.cold.saturating_add(1) } else { 0 };
            stats.backoff = stats.backoff.saturating_sub(1);
        }
    }

    /// Returns the actions that are due, at most one per range.
    pub(super) fn plan(&self, is_alone: bool) -> Vec<RangeAction> {
        let (mut actions, mut at) = (Vec::new(), 0);
        while at < self.ranges.len() {
            if let Some(action) = self.action_for(at, is_alone) {
                actions.push(action);
            } else if let Some(action) = self.merge_action(at + 1)
                && self.action_for(at + 1, is_alone).is_none()
            {
                actions.push(action);
                at += 1;
            }
            at += 1;
        }
        actions
    }

    /// Returns the action that a range needs regardless of its neighbors.
    fn action_for(&self, at: usize, is_alone: bool) -> Option<RangeAction> {
        let (stats, max, slack) = (&self.ranges[at], self.sizing.max_bytes, self.slack());
        let splits = self.may_split(is_alone);
        let is_large = splits && stats.bytes > max && !stats.is_unsplittable;
        let is_in_doubt = stats.uncertainty >= if stats.is_stable { slack } else { max };
        let size_matters = splits || self.may_merge(at) || self.may_merge(at + 1);
        let is_due = stats.backoff == 0 && (is_large || is_in_doubt && size_matters);
        is_due.then_some(RangeAction::Measure { at, enough: u64::MAX })
    }

    /// Returns the next action towards merging a range into its left neighbor.
    fn merge_action(&self, right: usize) -> Option<RangeAction> {
        if !self.may_merge(right) {
            return None;
        }
        let (pair, eighth) = (&self.ranges[right - 1..=right], self.sizing.max_bytes / 8);
        if pair.iter().any(|stats| stats.backoff > 0) {
            return None;
        }
        let fit = pair[0].bytes + pair[1].bytes <= 7 * eighth;
        let is_mergeable = |at: &usize| {
            let stats = &self.ranges[*at];
            stats.cold >= COLD_CHECKS && stats.bytes <= eighth && (fit || stats.bytes == 0)
        };
        let small =
            [right - 1, right].into_iter().filter(is_mergeable).max_by_key(|at| self.ranges[*at].source)?;
        Some(match self.ranges[small].source {
            SizeSource::Estimate => RangeAction::Measure { at: small, enough: eighth },
            SizeSource::JustMeasured | SizeSource::Measured => RangeAction::Merge(right),
        })
    }

    /// Returns whether the range at `right` directly follows another of the shard, at a boundary
    /// that is not manual.
    fn may_merge(&self, right: usize) -> bool {
        let (Some(left), Some(stats)) = (right.checked_sub(1), self.ranges.get(right)) else { return false };
        stats.range.split_reason() != SplitReason::Manual && self.ranges[left].range.end == stats.range.start
    }

    /// Returns the ranges and their sizes, in key order.
    pub(super) fn sizes(&self) -> Vec<(&RangeDescriptor, u64)> {
        self.ranges.iter().map(|stats| (&*stats.range, stats.bytes)).collect()
    }

    /// Returns the range that an action applies to.
    pub(super) fn range(&self, action: RangeAction) -> &Arc<RangeDescriptor> {
        &self.ranges[action.index()].range
    }

    /// Records a measurement, and returns the keys at which to split the range.
    pub(super) fn record_size(&mut self, at: usize, count: &SizeScan, is_alone: bool) -> Vec<Bytes> {
        let (splits, stats) = (self.may_split(is_alone), &mut self.ranges[at]);
        stats.bytes = count.bytes;
        if !count.is_complete() {
            return Vec::new();
        }
        let cuts = count.split_keys();
        let is_one_row = cuts.is_empty() && count.bytes > self.sizing.max_bytes;
        (stats.source, stats.uncertainty, stats.is_unsplittable) = (SizeSource::JustMeasured, 0, is_one_row);
        if splits { cuts } else { Vec::new() }
    }

    /// Records that an action failed.
    pub(super) fn record_failure(&mut self, action: RangeAction) {
        self.ranges[action.index()].backoff = BACKOFF_CHECKS;
    }

    fn may_split(&self, is_alone: bool) -> bool {
        !is_alone || self.sizing.split_on_single_node
    }

    /// Returns the tolerated error of a size, in bytes.
    fn slack(&self) -> u64 {
        (self.sizing.max_bytes / 16).max(1)
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::Timestamp;
    use cairn_kv::engine::{Cf, Engine, MemEngine, WriteBatch};
    use cairn_kv::sim::SimRng;
    use cairn_kv::stats::row_bytes;
    use cairn_kv::version;

    use super::*;

    const MAX: u64 = 4_096;
    const KEYS: u64 = 1_000;

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    /// Simulated ranges that execute a planner's actions.
    struct Model {
        planner: RangePlanner,
        is_alone: bool,
        engine: MemEngine,
        rows: BTreeMap<Bytes, u64>,
        ranges: Vec<Arc<RangeDescriptor>>,
        growth: BTreeMap<RangeId, StatsDelta>,
        /// The number of splits and merges so far.
        changes: u64,
    }

    impl Model {
        fn new() -> Model {
            Model {
                planner: RangePlanner::new(SplitPolicy { max_bytes: MAX, ..SplitPolicy::default() }),
                is_alone: false,
                engine: MemEngine::new(),
                rows: BTreeMap::new(),
                ranges: vec![Arc::default()],
                growth: BTreeMap::new(),
                changes: 0,
            }
        }

        fn index_of(&self, key: &Bytes) -> usize {
            self.ranges.partition_point(|range| range.start <= *key) - 1
        }

        fn write(&mut self, number: u64, len: Option<u64>) {
            let (key, value) = (key(number), len.map(|len| vec![0; len as usize]));
            let bytes = value.as_ref().map_or(0, |value| row_bytes(&key, value));
            let before = self.rows.insert(key.clone(), bytes).unwrap_or(0);
            let range = self.ranges[self.index_of(&key)].range;
            self.growth.entry(range).or_default().bytes += bytes as i64 - before as i64;
            let mut batch = WriteBatch::default();
            batch.put(Cf::Data, key, version::encode(Timestamp(1), value.as_deref()));
            self.engine.write(&batch).expect("in memory");
        }

        fn split(&mut self, at: Bytes, split_reason: SplitReason) {
            let index = self.index_of(&at);
            let whole = (*self.ranges[index]).clone();
            assert!(whole.start != at);
            self.changes += 1;
            let (range, split_reason) = (self.changes, split_reason as i32);
            let right = RangeDescriptor { range, start: at.clone(), split_reason, ..whole.clone() };
            self.ranges
                .splice(index..=index, [Arc::new(RangeDescriptor { end: at, ..whole }), Arc::new(right)]);
        }

        /// Returns the row sizes of each range.
        fn sizes(&self) -> Vec<Vec<u64>> {
            let mut sizes = vec![Vec::new(); self.ranges.len()];
            for (key, bytes) in self.rows.iter().filter(|(_, bytes)| **bytes > 0) {
                sizes[self.index_of(key)].push(*bytes);
            }
            sizes
        }

        /// Runs one check, and returns the number of actions.
        fn check(&mut self) -> usize {
            // The worst possible estimate, as if nothing had been flushed.
            self.planner.set_ranges(self.ranges.iter(), |_| 0);
            self.planner.observe(&std::mem::take(&mut self.growth));
            let actions = self.planner.plan(self.is_alone);
            for action in &actions {
                let range = Arc::clone(self.planner.range(*action));
                match *action {
                    RangeAction::Measure { at, enough } => {
                        let mut count = SizeScan::new(range.start.clone(), range.end.clone(), MAX);
                        count.advance(&self.engine, enough).expect("in memory");
                        for key in self.planner.record_size(at, &count, self.is_alone) {
                            self.split(key, SplitReason::Size);
                        }
                    }
                    RangeAction::Merge(_) => {
                        let index = self.index_of(&range.start);
                        assert_ne!(self.ranges.remove(index).split_reason(), SplitReason::Manual);
                        Arc::make_mut(&mut self.ranges[index - 1]).end = range.end.clone();
                        self.changes += 1;
                    }
                }
            }
            actions.len()
        }

        /// Runs checks until no more actions are due.
        fn converge(&mut self) {
            let mut idle = 0;
            for _ in 0..1_000 {
                idle = if self.check() == 0 { idle + 1 } else { 0 };
                if idle > QUIESCENT_CHECKS {
                    return;
                }
            }
            panic!("the planner did not converge: {:?}", self.sizes());
        }
    }

    #[test]
    fn random_writes_converge_without_oversized_or_empty_ranges() {
        for seed in 0..40 {
            let (rng, mut model) = (SimRng::stream(seed, "sizes"), Model::new());
            let manual = key(rng.between(1, KEYS));
            model.split(manual.clone(), SplitReason::Manual);
            for _ in 0..8 {
                let (first, deletes) = (rng.below(KEYS), rng.one_in(3));
                for number in first..first + rng.below(400) {
                    let len = if rng.one_in(200) { rng.below(2 * MAX) } else { rng.below(100) };
                    model.write(number, (!deletes).then_some(len));
                    if rng.one_in(50) {
                        model.check();
                    }
                }
                if rng.one_in(2) {
                    model.converge();
                }
            }
            model.converge();
            let sizes = model.sizes();
            let sum = |at: usize| sizes[at].iter().sum::<u64>();
            for (at, rows) in sizes.iter().enumerate() {
                assert!(sum(at) <= MAX || rows.len() == 1, "seed {seed}: {sizes:?}");
                let is_left_over = at > 0 && sum(at - 1).min(sum(at)) == 0 && sum(at - 1) + sum(at) < MAX / 2;
                assert!(!is_left_over || model.ranges[at].start == manual, "seed {seed}: {sizes:?}");
            }
            (0..2 * KEYS).for_each(|number| model.write(number, None));
            model.converge();
            let firsts: Vec<&Bytes> = model.ranges.iter().map(|range| &range.start).collect();
            assert_eq!(firsts, [&Bytes::new(), &manual], "seed {seed}");
        }
    }

    #[test]
    fn range_splits_in_the_middle_and_does_not_flap() {
        let mut model = Model::new();
        (0..128).for_each(|number| model.write(number, Some(16)));
        model.converge();
        assert_eq!(model.changes, 0);
        for round in 0..200 {
            // A fifth of the data is repeatedly added and removed.
            (128..154).for_each(|number| model.write(number, (round % 2 == 0).then_some(16)));
            for _ in 0..2 * COLD_CHECKS {
                model.check();
            }
        }
        assert_eq!(model.changes, 1);
        assert!((key(74)..=key(80)).contains(&model.ranges[1].start), "{:?}", model.sizes());
    }

    #[test]
    fn single_node_does_not_split_until_joined() {
        let mut model = Model { is_alone: true, ..Model::new() };
        (0..KEYS).for_each(|number| model.write(number, Some(16)));
        assert!((0..100).all(|_| model.check() == 0));
        model.is_alone = false;
        model.converge();
        assert_eq!(model.ranges.len() as u64, (KEYS * 32).div_ceil(MAX / 4 * 3));
    }
}
