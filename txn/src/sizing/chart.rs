//! What is known of a crew's ranges, and what is to be done about them. No clock, no store: time is counted in looks.
//!
//! **It comes to rest**, as what makes a boundary is far from what removes one:
//!
//! | | splits | merges |
//! |---|---|---|
//! | size | above the greatest, into parts of three eighths of it or more, as far as rows allow | one has an eighth at most, and both seven, unless that one is empty |
//! | load | busy in ten looks in a row, into parts with a quarter of that or more | the small one has less than an eighth of what is busy, for long if load made the boundary |

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::growth::Growth;
use cairn_kv::version::in_span;
use cairn_raft::command::RangeDescriptor;
use cairn_raft::{Boundary, RangeId};

use super::Sizing;
use super::count::Count;
use super::load::Touched;

/// Looks in a row in which a range is busy before it is split.
const SUSTAINED: u32 = 10;

/// Looks in a row in which a range is cold before it is merged; the same where load has made the boundary, and may come back.
const COLD: u32 = 3;
const COLD_AFTER_LOAD: u32 = 120;

/// Looks for which a range is left alone where something was refused.
const REFUSED: u32 = 3;

/// After so many looks in which nothing has happened or was to be done, nothing will be.
pub(super) const AT_REST: u32 = COLD_AFTER_LOAD + REFUSED;

/// Something to do, for a range by its place in the chart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Read it until more than `enough` is found, tell [`Chart::counted`], and split it where that says.
    Count { at: usize, enough: u64 },
    /// Split it where its load halves, if it does.
    Halve(usize),
    /// Have the one before take it in.
    Merge(usize),
}

impl Step {
    fn at(self) -> usize {
        let (Step::Count { at, .. } | Step::Halve(at) | Step::Merge(at)) = self;
        at
    }
}

/// What a size rests on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Basis {
    /// Nothing certain: the more it changes, the more a count is worth.
    Guess,
    /// A count, which may have seen some of the growth that is told next.
    Counting,
    /// A count, and all growth since.
    Count,
}

/// What is known of a range.
#[derive(Clone, Debug)]
struct Known {
    range: Arc<RangeDescriptor>,
    bytes: u64,
    basis: Basis,
    /// Bytes by which it has changed while its size was not certain.
    doubt: u64,
    /// It has hardly changed since the last look: a count would say something.
    is_calm: bool,
    /// It is too large and could not be split, nor has it changed since.
    is_one_row: bool,
    /// Looks in a row in which it was busy, or cold.
    busy: u32,
    cold: u32,
    /// Looks for which it is still left alone.
    waits: u32,
}

/// The ranges of a crew, in the order of their keys.
pub(super) struct Chart {
    sizing: Sizing,
    ranges: Vec<Known>,
}

impl Chart {
    /// Without ranges yet.
    pub(super) fn new(sizing: Sizing) -> Chart {
        Chart { sizing, ranges: Vec::new() }
    }

    /// The crew has these ranges now, ascending. Of new ones the size is a `guess`.
    pub(super) fn follow<'a>(
        &mut self,
        ranges: impl Iterator<Item = &'a Arc<RangeDescriptor>>,
        guess: impl Fn(&RangeDescriptor) -> u64,
    ) {
        // What a lease finds is not read for its own sake: there may be very much of it.
        let doubt = if self.ranges.is_empty() { 0 } else { self.slack() };
        let ranges = ranges.map(|range| {
            self.made_of_known(range).unwrap_or_else(|| Known {
                range: Arc::clone(range),
                bytes: guess(range),
                basis: Basis::Guess,
                doubt,
                is_calm: false,
                is_one_row: false,
                busy: 0,
                cold: 0,
                waits: 0,
            })
        });
        self.ranges = ranges.collect();
    }

    /// What is known of a range that has the keys of one known range, or of several.
    fn made_of_known(&self, range: &Arc<RangeDescriptor>) -> Option<Known> {
        let first = self.ranges.binary_search_by(|known| known.range.start.cmp(&range.start)).ok()?;
        let parts = &self.ranges[first..];
        let last = parts.iter().position(|part| part.range.end == range.end)?;
        let mut whole = Known { range: Arc::clone(range), ..parts[0].clone() };
        for part in &parts[1..=last] {
            whole.bytes += part.bytes;
            whole.doubt += part.doubt;
            whole.is_one_row = false;
            whole.basis = whole.basis.min(part.basis);
            whole.cold = whole.cold.min(part.cold);
        }
        Some(whole)
    }

    /// A look: since the last one ranges have grown, and there were so many commits a second, of which these are a sample.
    pub(super) fn observe(
        &mut self,
        growth: &BTreeMap<RangeId, Growth>,
        sample: &[Touched],
        per_second: u64,
    ) {
        let mut met = vec![0_u64; self.ranges.len()];
        for commit in sample {
            let (first, last) = (self.place(&commit.first), self.place(&commit.last));
            for at in first.into_iter().chain(last.filter(|_| last != first)) {
                met[at] += 1;
            }
        }
        let (slack, busy) = (self.slack(), self.sizing.busy);
        for (known, met) in self.ranges.iter_mut().zip(met) {
            let growth = growth.get(&known.range.range).copied().unwrap_or_default();
            let change = growth.bytes.unsigned_abs();
            known.bytes = known.bytes.saturating_add_signed(growth.bytes);
            if known.basis != Basis::Count {
                known.doubt += change;
            }
            if known.basis == Basis::Counting {
                known.basis = Basis::Count;
            }
            if growth.has_cleared {
                (known.bytes, known.basis) = (0, Basis::Guess);
            }
            known.is_calm = change < slack;
            known.is_one_row &= change == 0;
            let rate = per_second.saturating_mul(met) / sample.len().max(1) as u64;
            known.busy = if rate >= busy { known.busy.saturating_add(1) } else { 0 };
            known.cold = if rate * 8 < busy && known.is_calm { known.cold.saturating_add(1) } else { 0 };
            known.waits = known.waits.saturating_sub(1);
        }
    }

    /// What is to be done, to each range one thing at most.
    pub(super) fn steps(&self, is_alone: bool) -> Vec<Step> {
        let (mut steps, mut at) = (Vec::new(), 0);
        while at < self.ranges.len() {
            if let Some(step) = self.step_of(at, is_alone) {
                steps.push(step);
            } else if let Some(step) = self.step_to_merge(at + 1)
                && self.step_of(at + 1, is_alone).is_none()
            {
                steps.push(step);
                at += 1;
            }
            at += 1;
        }
        steps
    }

    /// What a range needs by itself.
    fn step_of(&self, at: usize, is_alone: bool) -> Option<Step> {
        let (known, max, slack) = (&self.ranges[at], self.sizing.max_bytes, self.slack());
        let splits = self.splits(is_alone);
        let is_large = splits && known.bytes > max && !known.is_one_row;
        let is_in_doubt = known.doubt >= if known.is_calm { slack } else { max };
        let size_matters = splits || self.may_merge(at) || self.may_merge(at + 1);
        if known.waits > 0 {
            None
        } else if is_large || is_in_doubt && size_matters {
            Some(Step::Count { at, enough: u64::MAX })
        } else {
            (!is_alone && known.busy >= SUSTAINED).then_some(Step::Halve(at))
        }
    }

    /// What comes next for a range to be merged with the one before.
    fn step_to_merge(&self, right: usize) -> Option<Step> {
        if !self.may_merge(right) {
            return None;
        }
        let (pair, eighth) = (&self.ranges[right - 1..=right], self.sizing.max_bytes / 8);
        if pair.iter().any(|known| known.waits > 0) {
            return None;
        }
        let cold = if pair[1].range.boundary() == Boundary::Load { COLD_AFTER_LOAD } else { COLD };
        let fit = pair[0].bytes + pair[1].bytes <= 7 * eighth;
        let goes = |at: &usize| {
            let known = &self.ranges[*at];
            known.cold >= cold && known.bytes <= eighth && (fit || known.bytes == 0)
        };
        let small = [right - 1, right].into_iter().filter(goes).max_by_key(|at| self.ranges[*at].basis)?;
        Some(match self.ranges[small].basis {
            Basis::Guess => Step::Count { at: small, enough: eighth },
            Basis::Counting | Basis::Count => Step::Merge(right),
        })
    }

    /// Whether there is a range that follows on another one of the crew, where nobody has asked for that.
    fn may_merge(&self, right: usize) -> bool {
        let (Some(left), Some(known)) = (right.checked_sub(1), self.ranges.get(right)) else { return false };
        known.range.boundary() != Boundary::Asked && self.ranges[left].range.end == known.range.start
    }

    /// The ranges, ascending, with their sizes.
    pub(super) fn sizes(&self) -> Vec<(&RangeDescriptor, u64)> {
        self.ranges.iter().map(|known| (&*known.range, known.bytes)).collect()
    }

    /// The range of a step.
    pub(super) fn range(&self, step: Step) -> &Arc<RangeDescriptor> {
        &self.ranges[step.at()].range
    }

    /// A range was read. Returns where it is to be split.
    pub(super) fn counted(&mut self, at: usize, count: &Count, is_alone: bool) -> Vec<Bytes> {
        let (splits, known) = (self.splits(is_alone), &mut self.ranges[at]);
        known.bytes = count.bytes;
        if !count.is_whole() {
            return Vec::new();
        }
        let cuts = count.cuts();
        let is_one_row = cuts.is_empty() && count.bytes > self.sizing.max_bytes;
        (known.basis, known.doubt, known.is_one_row) = (Basis::Counting, 0, is_one_row);
        if splits { cuts } else { Vec::new() }
    }

    /// It was looked where the load of a range halves.
    pub(super) fn halved(&mut self, at: usize) {
        self.ranges[at].busy = 0;
    }

    /// A step was refused.
    pub(super) fn failed(&mut self, step: Step) {
        self.ranges[step.at()].waits = REFUSED;
    }

    /// The place of the range that has a key.
    fn place(&self, key: &[u8]) -> Option<usize> {
        let at = self.ranges.partition_point(|known| &known.range.start[..] <= key).checked_sub(1)?;
        let range = &self.ranges[at].range;
        in_span(key, &range.start, &range.end).then_some(at)
    }

    fn splits(&self, is_alone: bool) -> bool {
        !is_alone || self.sizing.splits_alone
    }

    /// Bytes by which a size may be off.
    fn slack(&self) -> u64 {
        (self.sizing.max_bytes / 16).max(1)
    }
}

#[cfg(test)]
mod tests {
    use cairn_kv::Timestamp;
    use cairn_kv::engine::{Cf, Engine, MemEngine, WriteBatch};
    use cairn_kv::growth::row_bytes;
    use cairn_kv::sim::SimRng;
    use cairn_kv::version;

    use super::super::load::halving;
    use super::*;

    const MAX: u64 = 4_096;
    const KEYS: u64 = 1_000;

    fn key(number: u64) -> Bytes {
        Bytes::copy_from_slice(&number.to_be_bytes())
    }

    /// Ranges that do what a chart says.
    struct Model {
        chart: Chart,
        is_alone: bool,
        engine: MemEngine,
        rows: BTreeMap<Bytes, u64>,
        ranges: Vec<Arc<RangeDescriptor>>,
        growth: BTreeMap<RangeId, Growth>,
        /// Splits and merges so far.
        changes: u64,
    }

    impl Model {
        fn new() -> Model {
            Model {
                chart: Chart::new(Sizing { max_bytes: MAX, ..Sizing::default() }),
                is_alone: false,
                engine: MemEngine::new(),
                rows: BTreeMap::new(),
                ranges: vec![Arc::default()],
                growth: BTreeMap::new(),
                changes: 0,
            }
        }

        fn place(&self, key: &Bytes) -> usize {
            self.ranges.partition_point(|range| range.start <= *key) - 1
        }

        fn write(&mut self, number: u64, len: Option<u64>) {
            let (key, value) = (key(number), len.map(|len| vec![0; len as usize]));
            let bytes = value.as_ref().map_or(0, |value| row_bytes(&key, value));
            let before = self.rows.insert(key.clone(), bytes).unwrap_or(0);
            let range = self.ranges[self.place(&key)].range;
            self.growth.entry(range).or_default().bytes += bytes as i64 - before as i64;
            let mut batch = WriteBatch::default();
            batch.put(Cf::Data, key, version::encode(Timestamp(1), value.as_deref()));
            self.engine.write(&batch).expect("in memory");
        }

        fn split(&mut self, at: Bytes, boundary: Boundary) {
            let place = self.place(&at);
            let whole = (*self.ranges[place]).clone();
            assert!(whole.start != at);
            self.changes += 1;
            let (range, boundary) = (self.changes, boundary as i32);
            let right = RangeDescriptor { range, start: at.clone(), boundary, ..whole.clone() };
            self.ranges
                .splice(place..=place, [Arc::new(RangeDescriptor { end: at, ..whole }), Arc::new(right)]);
        }

        /// Sizes of the rows of each range.
        fn sizes(&self) -> Vec<Vec<u64>> {
            let mut sizes = vec![Vec::new(); self.ranges.len()];
            for (key, bytes) in self.rows.iter().filter(|(_, bytes)| **bytes > 0) {
                sizes[self.place(key)].push(*bytes);
            }
            sizes
        }

        /// Returns how many steps there were.
        fn look(&mut self, sample: &[Touched], per_second: u64) -> usize {
            // The worst of guesses: nothing is flushed.
            self.chart.follow(self.ranges.iter(), |_| 0);
            self.chart.observe(&std::mem::take(&mut self.growth), sample, per_second);
            let steps = self.chart.steps(self.is_alone);
            for step in &steps {
                let range = Arc::clone(self.chart.range(*step));
                match *step {
                    Step::Count { at, enough } => {
                        let mut count = Count::new(range.start.clone(), range.end.clone(), MAX);
                        count.go_on(&self.engine, enough).expect("in memory");
                        for key in self.chart.counted(at, &count, self.is_alone) {
                            self.split(key, Boundary::Size);
                        }
                    }
                    Step::Halve(at) => {
                        self.chart.halved(at);
                        if let Some(key) = halving(sample, &range, &Bytes::new()) {
                            self.split(key, Boundary::Load);
                        }
                    }
                    Step::Merge(_) => {
                        let place = self.place(&range.start);
                        assert_ne!(self.ranges.remove(place).boundary(), Boundary::Asked);
                        Arc::make_mut(&mut self.ranges[place - 1]).end = range.end.clone();
                        self.changes += 1;
                    }
                }
            }
            steps.len()
        }

        /// Looks until nothing is to be done any more.
        fn rest(&mut self) {
            let mut idle = 0;
            for _ in 0..1_000 {
                idle = if self.look(&[], 0) == 0 { idle + 1 } else { 0 };
                if idle > AT_REST {
                    return;
                }
            }
            panic!("it does not come to rest: {:?}", self.sizes());
        }
    }

    #[test]
    fn whatever_is_written_it_comes_to_rest_with_no_range_too_large_and_none_left_over() {
        for seed in 0..40 {
            let (rng, mut model) = (SimRng::stream(seed, "sizes"), Model::new());
            let asked = key(rng.between(1, KEYS));
            model.split(asked.clone(), Boundary::Asked);
            for _ in 0..8 {
                let (first, deletes) = (rng.below(KEYS), rng.one_in(3));
                for number in first..first + rng.below(400) {
                    let len = if rng.one_in(200) { rng.below(2 * MAX) } else { rng.below(100) };
                    model.write(number, (!deletes).then_some(len));
                    if rng.one_in(50) {
                        model.look(&[], 0);
                    }
                }
                if rng.one_in(2) {
                    model.rest();
                }
            }
            model.rest();
            let sizes = model.sizes();
            let sum = |at: usize| sizes[at].iter().sum::<u64>();
            for (at, rows) in sizes.iter().enumerate() {
                assert!(sum(at) <= MAX || rows.len() == 1, "seed {seed}: {sizes:?}");
                let is_left_over = at > 0 && sum(at - 1).min(sum(at)) == 0 && sum(at - 1) + sum(at) < MAX / 2;
                assert!(!is_left_over || model.ranges[at].start == asked, "seed {seed}: {sizes:?}");
            }
            (0..2 * KEYS).for_each(|number| model.write(number, None));
            model.rest();
            let firsts: Vec<&Bytes> = model.ranges.iter().map(|range| &range.start).collect();
            assert_eq!(firsts, [&Bytes::new(), &asked], "seed {seed}");
        }
    }

    #[test]
    fn a_range_is_split_in_the_middle_and_does_not_flap_at_its_greatest_size() {
        let mut model = Model::new();
        (0..128).for_each(|number| model.write(number, Some(16)));
        model.rest();
        assert_eq!(model.changes, 0);
        for round in 0..200 {
            // A fifth comes and goes.
            (128..154).for_each(|number| model.write(number, (round % 2 == 0).then_some(16)));
            for _ in 0..2 * COLD {
                model.look(&[], 0);
            }
        }
        assert_eq!(model.changes, 1);
        assert!((key(74)..=key(80)).contains(&model.ranges[1].start), "{:?}", model.sizes());
    }

    #[test]
    fn a_node_that_is_alone_splits_nothing_until_it_is_joined() {
        let mut model = Model { is_alone: true, ..Model::new() };
        (0..KEYS).for_each(|number| model.write(number, Some(16)));
        let busy: Vec<Touched> = (0..KEYS).map(|at| at * 7 % 100).map(point).collect();
        assert!((0..100).all(|_| model.look(&busy, 100_000) == 0));
        model.is_alone = false;
        model.rest();
        assert_eq!(model.ranges.len() as u64, (KEYS * 32).div_ceil(MAX / 4 * 3));
    }

    fn point(number: u64) -> Touched {
        Touched { first: key(number), last: key(number) }
    }

    #[test]
    fn what_load_splits_stays_while_that_comes_and_goes() {
        for seed in 0..5 {
            let (rng, mut model) = (SimRng::stream(seed, "load"), Model::new());
            let busy = Sizing::default().busy;
            let look = |model: &mut Model, per_second: u64| {
                let sample: Vec<Touched> = (0..600).map(|_| point(rng.below(KEYS))).collect();
                model.look(&sample, per_second);
            };
            for number in 0..5 * SUSTAINED {
                look(&mut model, if number % SUSTAINED == 0 { busy / 2 } else { 10 * busy });
            }
            assert_eq!(model.changes, 0, "seed {seed}: it has not lasted");
            for number in 0..600 {
                look(&mut model, if number % 100 < 40 { 3 * busy } else { 0 });
            }
            assert_eq!((model.changes, model.ranges.len()), (3, 4), "seed {seed}");
            model.rest();
            assert_eq!(model.ranges.len(), 1, "seed {seed}");
        }
    }
}
