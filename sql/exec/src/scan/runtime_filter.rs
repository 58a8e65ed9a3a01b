//! Runtime filters.
//!
//! A hash join pushes a Bloom filter of its build keys into the probe scan, and a top-N sort pushes
//! its current bound. The scan and its parallel workers can then drop rows before decoding them and
//! passing them on. False positives are harmless, because the operator checks each row again.
//!
//! If a join has few keys and they lead the scanned index, the scan reads only their spans. This
//! repairs a plan that chose a hash join because it overestimated the build side.

use std::cmp::Ordering;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result};
use parking_lot::Mutex;

use crate::row_hash::hash_rows;
use crate::{Context, Operator};

/// Maximum build side size for a Bloom filter. A larger filter would not stay in the CPU cache.
const MAX_BLOOM_KEYS: usize = 1 << 20;

const BITS_PER_KEY: usize = 16;

/// A small filter gets more bits per key, because they cost little and avoid false positives.
const MIN_BLOOM_WORDS: usize = 256;

/// Number of rows to test before judging whether a filter is effective.
const MIN_SAMPLE_ROWS: u64 = 1 << 14;

/// Share of passing rows from which a parallel scan beats reading the spans of the keys.
const MAX_SELECTIVE_PERCENT: u64 = 10;

/// A Bloom filter of join keys.
pub struct KeyBloomFilter {
    /// Each key sets 2 bits.
    bits: Vec<u64>,
    /// The keys themselves, one column for each of the filter's. Empty if they are not known.
    keys: Vec<Arc<Column>>,
    stats: FilterStats,
}

/// Counts the rows that a filter has tested and rejected.
#[derive(Default)]
pub struct FilterStats {
    tested: AtomicU64,
    rejected: AtomicU64,
}

impl FilterStats {
    pub fn record(&self, tested: usize, rejected: usize) {
        self.tested.fetch_add(tested as u64, Relaxed);
        self.rejected.fetch_add(rejected as u64, Relaxed);
    }

    /// Returns the share of the tested rows that have passed.
    pub fn percent_kept(&self) -> u64 {
        let tested = self.tested.load(Relaxed);
        tested.saturating_sub(self.rejected.load(Relaxed)) * 100 / tested.max(1)
    }

    /// Returns true if the filter rejects so few rows that testing them costs more than it saves.
    pub fn is_ineffective(&self) -> bool {
        let tested = self.tested.load(Relaxed);
        tested >= MIN_SAMPLE_ROWS && self.rejected.load(Relaxed) < tested / 8
    }
}

impl KeyBloomFilter {
    /// Builds a filter from key hashes. Returns `None` if there are too many. `keys` is empty, or
    /// has the hashed columns.
    pub fn new(hashes: &[u64], keys: &[Arc<Column>]) -> Option<KeyBloomFilter> {
        if hashes.len() > MAX_BLOOM_KEYS {
            return None;
        }
        let words = (hashes.len() * BITS_PER_KEY / 64).next_power_of_two().max(MIN_BLOOM_WORDS);
        let mut keys =
            KeyBloomFilter { bits: vec![0; words], keys: keys.to_vec(), stats: FilterStats::default() };
        for hash in hashes {
            let (word, bits) = keys.word_and_mask(*hash);
            keys.bits[word] |= bits;
        }
        Some(keys)
    }

    /// Returns the values of one key column, if they are known and the filter has rejected nearly
    /// all rows so far.
    pub fn selective_keys(&self, position: usize) -> Option<&Column> {
        self.keys.get(position).filter(|_| self.stats.percent_kept() < MAX_SELECTIVE_PERCENT).map(Arc::as_ref)
    }

    /// Returns the word index and bit mask of a key. Both bits are in the same word, so a test
    /// takes one memory access.
    #[inline]
    fn word_and_mask(&self, hash: u64) -> (usize, u64) {
        let word = (hash >> 12) as usize & (self.bits.len() - 1);
        (word, 1 << (hash & 63) | 1 << (hash >> 6 & 63))
    }

    #[inline]
    pub fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = self.word_and_mask(hash);
        self.bits[word] & bits == bits
    }
}

/// The current bound of a top-N sort. Rows that sort after it cannot be in the result.
pub struct TopNBound {
    descending: bool,
    /// The first sort key of the N-th row so far.
    key: Mutex<Option<Datum>>,
}

impl TopNBound {
    /// Creates a bound that is not set yet.
    pub fn new(descending: bool) -> TopNBound {
        TopNBound { descending, key: Mutex::new(None) }
    }

    /// Sets the bound to the first sort key of the N-th row. NULL clears it.
    pub fn update(&self, last: Datum) {
        *self.key.lock() = Some(last).filter(|last| !last.is_null());
    }

    /// Returns the current bound, if it is set.
    pub fn current(&self) -> Option<Datum> {
        self.key.lock().clone()
    }

    /// Returns true if a row may be in the top N, given how its first sort key compares with the
    /// bound.
    #[inline]
    pub fn admits(&self, order: Ordering) -> bool {
        order != if self.descending { Ordering::Less } else { Ordering::Greater }
    }
}

#[derive(Clone)]
pub enum RuntimeFilterKind {
    /// Rows whose key may be in a hash join's build side.
    JoinKeys(Arc<KeyBloomFilter>),
    /// Rows that may be in the result of a top-N sort.
    TopN(Arc<TopNBound>),
}

/// A runtime filter and the columns that it tests.
#[derive(Clone)]
pub struct RuntimeFilter {
    pub kind: RuntimeFilterKind,
    /// Column positions in the output of the operator that receives the filter.
    pub columns: Vec<usize>,
}

impl RuntimeFilter {
    /// Maps the filter's columns to those of an input. Returns `None` if the input lacks one of
    /// them.
    pub fn remap(&self, map_column: impl Fn(usize) -> Option<usize>) -> Option<RuntimeFilter> {
        let columns = self.columns.iter().map(|column| map_column(*column)).collect::<Option<_>>()?;
        Some(RuntimeFilter { kind: self.kind.clone(), columns })
    }

    /// Returns true if applying the filter to decoded rows is not worthwhile.
    pub fn is_ineffective(&self) -> bool {
        match &self.kind {
            RuntimeFilterKind::JoinKeys(keys) => keys.stats.is_ineffective(),
            // The sort checks decoded rows against its bound itself.
            RuntimeFilterKind::TopN(_) => true,
        }
    }

    /// Deselects the rows that certainly have no join match, unless the filter is ineffective.
    pub fn apply(&self, batch: &mut Batch) {
        if !self.is_ineffective() {
            self.apply_always(batch);
        }
    }

    fn apply_always(&self, batch: &mut Batch) {
        let RuntimeFilterKind::JoinKeys(keys) = &self.kind else { return };
        if batch.is_empty() {
            return;
        }
        let columns: Vec<&Column> = self.columns.iter().map(|column| &*batch.columns[*column]).collect();
        // The filter is optional. The join hashes the same keys, and then reports the error.
        let Ok(hashes) = hash_rows(&columns, batch.rows) else { return };
        // NULL matches no key. The prefilter rejects it too, and both must keep the same keys.
        let may_match = |row: &u32| {
            keys.may_contain(hashes[*row as usize])
                && !columns.iter().any(|column| column.is_null(*row as usize))
        };
        let before = batch.len();
        batch.selection = Some(match batch.selection.take() {
            Some(rows) => rows.into_iter().filter(may_match).collect(),
            None => (0..batch.rows as u32).filter(may_match).collect(),
        });
        keys.stats.record(before, before - batch.len());
    }
}

/// An input that applies join filters to all its rows, so that rows with equal keys are either all
/// kept or all dropped. A scan alone does not guarantee this, because it may stop using a filter.
pub struct KeyFilteredInput {
    input: Box<dyn Operator>,
    filters: Vec<RuntimeFilter>,
}

impl KeyFilteredInput {
    pub fn new(input: Box<dyn Operator>) -> KeyFilteredInput {
        KeyFilteredInput { input, filters: Vec::new() }
    }
}

impl Operator for KeyFilteredInput {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        if self.filters.is_empty() {
            return self.input.next(cx);
        }
        Box::pin(async move {
            while let Some(mut batch) = self.input.next(cx).await? {
                cx.check_cancel()?;
                self.filters.iter().for_each(|filter| filter.apply_always(&mut batch));
                if !batch.is_empty() {
                    return Ok(Some(batch));
                }
            }
            Ok(None)
        })
    }

    fn push_runtime_filter(&mut self, filter: &RuntimeFilter) {
        if let RuntimeFilterKind::JoinKeys(_) = filter.kind {
            self.input.push_runtime_filter(filter);
            self.filters.push(filter.clone());
        }
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_sql_types::TypeKind;

    fn column(values: impl Iterator<Item = i32>) -> Column {
        let values: Vec<Datum> = values.map(Datum::Int4).collect();
        Column::from_datums(TypeKind::Int4, &values)
    }

    #[test]
    fn keeps_matches_and_rejects_most_other_rows() {
        let build_keys = column((0..1000).map(|i| i * 7));
        let keys = KeyBloomFilter::new(&hash_rows(&[&build_keys], 1000).unwrap(), &[])
            .expect("the key count is below the limit");
        let filter = RuntimeFilter { kind: RuntimeFilterKind::JoinKeys(Arc::new(keys)), columns: vec![1] };
        let rows = 7000;
        let columns = [column(0..rows), column(0..rows)].map(Arc::new).to_vec();
        let mut batch = Batch::new(columns, rows as usize);
        batch.selection = Some((0..rows as u32).filter(|i| i % 2 == 0).collect());
        filter.apply(&mut batch);
        let selected = batch.selection.expect("the filter sets a selection");
        assert!((0..rows as u32).step_by(14).all(|i| selected.contains(&i)), "every matching row is kept");
        assert!(
            selected.iter().all(|i| i % 2 == 0) && selected.len() < 700,
            "{} of 3500 rows",
            selected.len()
        );
    }

    #[test]
    fn unselective_filter_is_disabled() {
        let build_keys = column(0..1000);
        let keys = Arc::new(
            KeyBloomFilter::new(&hash_rows(&[&build_keys], 1000).unwrap(), &[])
                .expect("the key count is below the limit"),
        );
        let filter = RuntimeFilter { kind: RuntimeFilterKind::JoinKeys(keys), columns: vec![0] };
        while !filter.is_ineffective() {
            let mut batch = Batch::new(vec![Arc::new(column(0..1000))], 1000);
            filter.apply(&mut batch);
            assert_eq!(batch.len(), 1000);
        }
        assert!(KeyBloomFilter::new(&vec![0; MAX_BLOOM_KEYS + 1], &[]).is_none());
    }
}
