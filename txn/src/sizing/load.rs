//! Where commits fall: a sample of them, and where a cut would part it.
//!
//! Of a commit only its first and last key are known. So it is taken to cross every cut between them, which it does.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_kv::effects::VersionWrite;
use cairn_kv::version::in_span;
use cairn_raft::command::RangeDescriptor;
use parking_lot::Mutex;

/// One commit in two to the power of this is a sample.
const RARITY: u32 = 4;

/// Samples that are kept.
const KEPT: usize = 4096;

/// Longer keys are not kept: they make no good bounds.
const LONGEST_KEY: usize = 1024;

/// Fewer samples say nothing.
const FEWEST: usize = 64;

/// A cut is good that at most one in so many commits crosses: each of them takes twice as long from then on.
const CROSSING: usize = 50;

/// And that has one in so many on its lesser side, at least.
const LESSER: usize = 4;

/// What a commit has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Touched {
    /// Its lowest key.
    pub first: Bytes,
    /// Its highest one.
    pub last: Bytes,
}

/// A place where a range could begin, and how some commits lie to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The first key behind it.
    pub at: Bytes,
    /// Commits with all keys before it.
    pub before: usize,
    /// Commits with all keys behind it.
    pub behind: usize,
    /// Commits with keys on both sides.
    pub across: usize,
}

impl Cut {
    /// Whether both sides have a fair share of the commits, and few cross.
    pub fn is_good(&self) -> bool {
        let all = self.before + self.behind + self.across;
        self.is_seldom_crossed() && self.before.min(self.behind) * LESSER >= all
    }

    /// The latter alone.
    pub(super) fn is_seldom_crossed(&self) -> bool {
        let all = self.before + self.behind + self.across;
        all >= FEWEST && self.across * CROSSING <= all
    }

    /// How some commits lie to the key `at`.
    pub(super) fn through(at: Bytes, commits: &[Touched]) -> Cut {
        let before = commits.iter().filter(|commit| commit.last < at).count();
        let behind = commits.iter().filter(|commit| commit.first >= at).count();
        Cut { at, before, behind, across: commits.len() - before - behind }
    }
}

/// The cuts before the first keys of some commits, ascending. No other one parts them better.
fn cuts(commits: &[Touched]) -> Vec<Cut> {
    let mut firsts: Vec<&Bytes> = commits.iter().map(|commit| &commit.first).collect();
    let mut lasts: Vec<&Bytes> = commits.iter().map(|commit| &commit.last).collect();
    firsts.sort_unstable();
    lasts.sort_unstable();
    let mut cuts: Vec<Cut> = Vec::new();
    for (begun, at) in firsts.into_iter().enumerate() {
        if cuts.last().is_none_or(|cut| cut.at != *at) {
            let before = lasts.partition_point(|last| *last < at);
            cuts.push(Cut { at: at.clone(), before, behind: commits.len() - begun, across: begun - before });
        }
    }
    cuts
}

/// Where the load of a range halves, from `lowest` on, if that is a good cut. It is found by the earlier of the `commits` and has to do for
/// the later ones: load that wanders, as of rising keys, would be on one side again at once.
pub(super) fn halving(commits: &[Touched], range: &RangeDescriptor, lowest: &Bytes) -> Option<Bytes> {
    let meets =
        |commit: &&Touched| commit.last >= range.start && (range.end.is_empty() || commit.first < range.end);
    let commits: Vec<Touched> = commits.iter().filter(meets).cloned().collect();
    let (earlier, later) = commits.split_at(commits.len() / 2);
    let is_within = |at: &Bytes| at >= lowest && *at != range.start && in_span(at, &range.start, &range.end);
    let good = cuts(earlier).into_iter().filter(|cut| cut.is_good() && is_within(&cut.at));
    let best = good.max_by_key(|cut| cut.before.min(cut.behind))?;
    Some(Cut::through(best.at, later)).filter(Cut::is_good).map(|cut| cut.at)
}

/// Some of a leaseholder's last commits.
#[derive(Default)]
pub(crate) struct Samples {
    commits: AtomicU64,
    /// With their numbers, the oldest first.
    kept: Mutex<VecDeque<(u64, Touched)>>,
}

impl Samples {
    /// These are committed together, ascending.
    #[inline]
    pub(crate) fn note(&self, writes: &[VersionWrite]) {
        if let Some(number) = self.count()
            && let (Some(first), Some(last)) = (writes.first(), writes.last())
        {
            self.keep(number, &first.key, &last.key);
        }
    }

    /// Counts a commit; its number, if it is to be kept.
    #[inline]
    pub(super) fn count(&self) -> Option<u64> {
        let number = self.commits.fetch_add(1, Ordering::Relaxed);
        // By the golden ratio: what clients do in turn keeps in step with any fixed stride.
        (number.wrapping_mul(0x9e37_79b9_7f4a_7c15).leading_zeros() >= RARITY).then_some(number)
    }

    /// Keeps a commit by its lowest key and its highest one.
    #[cold]
    pub(super) fn keep(&self, number: u64, first: &[u8], last: &[u8]) {
        if first.len().max(last.len()) > LONGEST_KEY {
            return;
        }
        // Keys share their memory with all that was written with them.
        let (first, last) = (Bytes::copy_from_slice(first), Bytes::copy_from_slice(last));
        let mut kept = self.kept.lock();
        if kept.len() == KEPT {
            kept.pop_front();
        }
        kept.push_back((number, Touched { first, last }));
    }

    /// How many commits there were.
    pub(super) fn commits(&self) -> u64 {
        self.commits.load(Ordering::Relaxed)
    }

    /// What is kept since there were so many, the oldest first.
    pub(super) fn since(&self, commits: u64) -> Vec<Touched> {
        let kept = self.kept.lock();
        let earlier = kept.iter().rposition(|(number, _)| *number < commits).map_or(0, |last| last + 1);
        kept.range(earlier..).map(|(_, touched)| touched.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::sim::SimRng;

    use super::*;

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    fn touched(a: u64, b: u64) -> Touched {
        Touched { first: key(a.min(b)), last: key(a.max(b)) }
    }

    fn halves(commits: impl Fn(u64) -> Touched) -> Option<Bytes> {
        let commits: Vec<Touched> = (0..1_000).map(commits).collect();
        halving(&commits, &RangeDescriptor::default(), &key(10))
    }

    #[test]
    fn cuts_count_each_commit_once() {
        for seed in 0..50 {
            let rng = SimRng::stream(seed, "cuts");
            let commits: Vec<Touched> =
                (0..rng.below(40)).map(|_| touched(rng.below(20), rng.below(20))).collect();
            for cut in cuts(&commits) {
                assert_eq!(cut, Cut::through(cut.at.clone(), &commits), "seed {seed}");
            }
        }
    }

    #[test]
    fn load_is_halved_only_where_that_lasts_and_few_cross() {
        for seed in 0..20 {
            let rng = SimRng::stream(seed, "halving");
            let point = |at: u64| touched(at, at);
            let at = halves(|_| point(rng.below(1_000))).expect("points are parted anywhere");
            assert!(key(400) < at && at < key(600), "seed {seed}: {at:?}");
            let tenants = |_| {
                let tenant = 100 * rng.between(1, 4);
                touched(tenant + rng.below(10), tenant + 50 + rng.below(50))
            };
            assert!(halves(tenants).is_some(), "seed {seed}");
            // An account, and a row of the history.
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
    fn samples_are_few_and_of_all_that_comes_in_turn() {
        let samples = Samples::default();
        for number in 0..16_000 {
            samples.note(&[VersionWrite { key: key(number % 16), ..VersionWrite::default() }]);
        }
        let kept = samples.since(8_000);
        assert!((480..520).contains(&kept.len()), "{}", kept.len());
        assert_eq!(cuts(&kept).len(), 16);
    }
}
