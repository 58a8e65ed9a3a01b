//! Load-based splitting: samples commits, and finds a key that divides them evenly.
//!
//! A sample has only the first and last key of a commit. That is sufficient, because a commit
//! crosses exactly the split keys between those two.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_kv::effects::VersionWrite;
use parking_lot::Mutex;

/// One commit in 2 to this power is sampled.
const SAMPLE_SHIFT: u32 = 4;

const MAX_SAMPLES: usize = 4096;

/// Commits with longer keys are not sampled, because such keys make poor range boundaries.
const MAX_KEY_LEN: usize = 1024;

/// Minimum number of samples for a decision.
const MIN_SAMPLES: usize = 64;

/// At most one commit in this many may cross a split, because each such commit takes twice as long
/// afterwards.
const CROSSING_RATIO: usize = 50;

/// At least one commit in this many must be on the smaller side of a split.
const BALANCE_RATIO: usize = 4;

/// The key bounds of a sampled commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitBounds {
    pub first: Bytes,
    /// Inclusive.
    pub last: Bytes,
}

/// A possible split key, and how sampled commits are distributed around it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitCandidate {
    /// The first key of the right-hand side.
    pub at: Bytes,
    /// Commits entirely on the left.
    pub left: usize,
    /// Commits entirely on the right.
    pub right: usize,
    /// Commits with keys on both sides.
    pub across: usize,
}

impl SplitCandidate {
    /// Returns whether both sides get a fair share of the commits, and few cross.
    pub fn is_good(&self) -> bool {
        let all = self.left + self.right + self.across;
        self.is_seldom_crossed() && self.left.min(self.right) * BALANCE_RATIO >= all
    }

    /// Returns whether there are enough samples and few of them cross.
    pub(super) fn is_seldom_crossed(&self) -> bool {
        let all = self.left + self.right + self.across;
        all >= MIN_SAMPLES && self.across * CROSSING_RATIO <= all
    }

    /// Evaluates a split at `at` against `commits`.
    pub(super) fn evaluate(at: Bytes, commits: &[CommitBounds]) -> SplitCandidate {
        let left = commits.iter().filter(|commit| commit.last < at).count();
        let right = commits.iter().filter(|commit| commit.first >= at).count();
        SplitCandidate { at, left, right, across: commits.len() - left - right }
    }
}

/// Returns the candidates at the first key of each commit, ascending. No other key divides them
/// better.
fn split_candidates(commits: &[CommitBounds]) -> Vec<SplitCandidate> {
    let mut firsts: Vec<&Bytes> = commits.iter().map(|commit| &commit.first).collect();
    let mut lasts: Vec<&Bytes> = commits.iter().map(|commit| &commit.last).collect();
    firsts.sort_unstable();
    lasts.sort_unstable();
    let mut candidates: Vec<SplitCandidate> = Vec::new();
    for (begun, at) in firsts.into_iter().enumerate() {
        if candidates.last().is_none_or(|candidate| candidate.at != *at) {
            let left = lasts.partition_point(|last| *last < at);
            candidates.push(SplitCandidate {
                at: at.clone(),
                left,
                right: commits.len() - begun,
                across: begun - left,
            });
        }
    }
    candidates
}

/// Returns a key at or above `lowest` that halves a shard's load, if there is a good one.
///
/// The key is chosen from the older half of `commits` and verified against the newer half. Load
/// that moves, as with ascending keys, would immediately be on one side again.
pub(super) fn find_load_split(commits: &[CommitBounds], lowest: &Bytes) -> Option<Bytes> {
    let (earlier, later) = commits.split_at(commits.len() / 2);
    let good = split_candidates(earlier)
        .into_iter()
        .filter(|candidate| candidate.is_good() && candidate.at >= *lowest);
    let best = good.max_by_key(|candidate| candidate.left.min(candidate.right))?;
    Some(SplitCandidate::evaluate(best.at, later))
        .filter(SplitCandidate::is_good)
        .map(|candidate| candidate.at)
}

/// A sample of a leaseholder's recent commits.
#[derive(Default)]
pub(crate) struct CommitSampler {
    commits: AtomicU64,
    /// The samples with their commit numbers, oldest first.
    samples: Mutex<VecDeque<(u64, CommitBounds)>>,
}

impl CommitSampler {
    /// Counts a commit of ascending `writes`, and possibly samples it.
    #[inline]
    pub(crate) fn record(&self, writes: &[VersionWrite]) {
        if let Some(number) = self.count()
            && let (Some(first), Some(last)) = (writes.first(), writes.last())
        {
            self.add_sample(number, &first.key, &last.key);
        }
    }

    /// Counts a commit, and returns its number if it should be sampled.
    #[inline]
    pub(super) fn count(&self) -> Option<u64> {
        let number = self.commits.fetch_add(1, Ordering::Relaxed);
        // Hash by the golden ratio. A fixed stride could stay in step with clients that take turns.
        (number.wrapping_mul(0x9e37_79b9_7f4a_7c15).leading_zeros() >= SAMPLE_SHIFT).then_some(number)
    }

    /// Stores a sample with the commit's lowest and highest key.
    #[cold]
    pub(super) fn add_sample(&self, number: u64, first: &[u8], last: &[u8]) {
        if first.len().max(last.len()) > MAX_KEY_LEN {
            return;
        }
        // Copy the keys, which share their buffer with the whole commit.
        let (first, last) = (Bytes::copy_from_slice(first), Bytes::copy_from_slice(last));
        let mut sampled = self.samples.lock();
        if sampled.len() == MAX_SAMPLES {
            sampled.pop_front();
        }
        sampled.push_back((number, CommitBounds { first, last }));
    }

    /// Returns the number of commits counted.
    pub(super) fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    /// Returns the samples taken since the count was `commits`, oldest first.
    pub(super) fn since(&self, commits: u64) -> Vec<CommitBounds> {
        let sampled = self.samples.lock();
        let earlier = sampled.iter().rposition(|(number, _)| *number < commits).map_or(0, |last| last + 1);
        sampled.range(earlier..).map(|(_, touched)| touched.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn touched(a: u64, b: u64) -> CommitBounds {
        CommitBounds { first: key(a.min(b)), last: key(a.max(b)) }
    }

    fn halves(commits: impl Fn(u64) -> CommitBounds) -> Option<Bytes> {
        let commits: Vec<CommitBounds> = (0..1_000).map(commits).collect();
        find_load_split(&commits, &key(10))
    }

    #[test]
    fn candidates_count_each_commit_once() {
        for seed in 0..50 {
            let rng = SimRng::stream(seed, "cuts");
            let commits: Vec<CommitBounds> =
                (0..rng.below(40)).map(|_| touched(rng.below(20), rng.below(20))).collect();
            for candidate in split_candidates(&commits) {
                assert_eq!(
                    candidate,
                    SplitCandidate::evaluate(candidate.at.clone(), &commits),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn load_split_requires_stable_load_and_few_crossings() {
        for seed in 0..20 {
            let rng = SimRng::stream(seed, "halving");
            let point = |at: u64| touched(at, at);
            let at = halves(|_| point(rng.below(1_000))).expect("single-key commits can be split anywhere");
            assert!(key(400) < at && at < key(600), "seed {seed}: {at:?}");
            let tenants = |_| {
                let tenant = 100 * rng.between(1, 4);
                touched(tenant + rng.below(10), tenant + 50 + rng.below(50))
            };
            assert!(halves(tenants).is_some(), "seed {seed}");
            // An account and a history row.
            assert_eq!(
                halves(|number| touched(rng.below(1_000), 5_000 + number)),
                None,
                "seed {seed}: TPC-B"
            );
            assert_eq!(
                halves(|_| touched(rng.below(1_000), rng.below(1_000))),
                None,
                "seed {seed}: transfers"
            );
            assert_eq!(halves(|_| point(77)), None, "seed {seed}: one row");
            assert_eq!(halves(point), None, "seed {seed}: rising keys");
            assert_eq!(halves(|_| point(rng.below(10))), None, "seed {seed}: the catalog");
        }
    }

    #[test]
    fn sampling_is_sparse_and_unbiased_for_periodic_load() {
        let samples = CommitSampler::default();
        for number in 0..16_000 {
            samples.record(&[VersionWrite { key: key(number % 16), ..VersionWrite::default() }]);
        }
        let sampled = samples.since(8_000);
        assert!((480..520).contains(&sampled.len()), "{}", sampled.len());
        assert_eq!(split_candidates(&sampled).len(), 16);
    }
}
