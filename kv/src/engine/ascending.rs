//! Looks up many keys in ascending order: with an iterator if they are close together, and with
//! point lookups otherwise.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Cf, Engine, EngineIter};
use crate::Result;

/// The iterator steps that cost as much as a point lookup of a cached or absent key.
const STEPS_PER_CHEAP_LOOKUP: usize = 6;

/// The iterator steps that cost as much as a point lookup that reads a block.
const STEPS_PER_BLOCK_LOOKUP: usize = 32;

/// The number of keys over which the steps are averaged.
const AVERAGED_KEYS: usize = 16;

/// The number of point lookups after an iterator that did not pay off.
const FALLBACK_POINT_READS: usize = 1024;

/// Number of initial keys to read with point lookups, so that a short sequence needs no iterator.
const INITIAL_POINT_READS: usize = 4;

/// The number of expected keys that are looked up together.
const BATCH_KEYS: usize = 32;

/// Looks up keys in ascending order. It uses an iterator while few stored keys lie between the
/// requested ones, and point lookups otherwise.
pub struct AscendingReader<'a> {
    engine: &'a dyn Engine,
    cf: Cf,
    bounds: (Vec<u8>, Vec<u8>),
    /// Opened at a requested key. It never seeks, because that would end paged iteration.
    iter: Option<Box<dyn EngineIter + Send + 'a>>,
    /// See [`AscendingReader::for_existing_keys`].
    reads_blocks: bool,
    /// The steps of `iter` that cost as much as a point lookup.
    steps_per_lookup: usize,
    /// The steps that `iter` may take before point lookups would have been cheaper.
    steps_left: usize,
    /// The number of keys for which `iter` has been used.
    iterated_keys: usize,
    point_reads_left: usize,
    /// See [`AscendingReader::expecting`]. Those below the last requested key have been removed.
    expected: &'a [Bytes],
    /// The values of the leading keys of `expected`.
    fetched: VecDeque<Option<Vec<u8>>>,
}

impl<'a> AscendingReader<'a> {
    /// Creates a reader for keys from `first` to `last` inclusive. It may or may not see concurrent
    /// writes.
    pub fn new(engine: &'a dyn Engine, cf: Cf, first: &[u8], last: &[u8]) -> AscendingReader<'a> {
        let bounds = (first.to_vec(), [last, &[0]].concat());
        AscendingReader {
            engine,
            cf,
            bounds,
            iter: None,
            reads_blocks: false,
            steps_per_lookup: 0,
            steps_left: 0,
            iterated_keys: 0,
            point_reads_left: INITIAL_POINT_READS,
            expected: &[],
            fetched: VecDeque::new(),
        }
    }

    /// Names the ascending keys that are likely to be requested, so that point lookups can be
    /// batched. The column family must be `data`.
    #[must_use]
    pub fn expecting(self, expected: &'a [Bytes]) -> AscendingReader<'a> {
        assert_eq!(self.cf, Cf::Data, "only `data` has batched lookups");
        AscendingReader { expected, ..self }
    }

    /// Declares that most keys exist. Unless they are in the row cache, an iterator then pays off
    /// even if they are further apart. The column family must be `data`.
    #[must_use]
    pub fn for_existing_keys(self) -> AscendingReader<'a> {
        assert_eq!(self.cf, Cf::Data, "only `data` has bulk iterators");
        AscendingReader { reads_blocks: true, ..self }
    }

    /// Copies the value of `key` into `out`. Returns false if the key does not exist. `key` must be
    /// greater than the previous key.
    pub fn get(&mut self, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        if self.point_reads_left > 0 {
            self.point_reads_left -= 1;
            return self.get_point(key, out);
        }
        if self.iter.is_none() {
            // Keys that were read or written together are cached together.
            let is_cheap = !self.reads_blocks || self.engine.is_cached(key);
            self.steps_per_lookup = if is_cheap { STEPS_PER_CHEAP_LOOKUP } else { STEPS_PER_BLOCK_LOOKUP };
        }
        let steps = self.steps_per_lookup;
        let iter = match &mut self.iter {
            Some(iter) => iter,
            None => {
                let (lower, upper) = (key.max(&self.bounds.0[..]), &self.bounds.1[..]);
                let iter = self.iter.insert(match self.reads_blocks {
                    true => self.engine.bulk_iter(lower, upper)?,
                    false => self.engine.iter(self.cf, lower, upper)?,
                });
                iter.seek_to_first();
                (self.steps_left, self.iterated_keys) = (steps * AVERAGED_KEYS / 4, 0);
                iter
            }
        };
        self.steps_left = (self.steps_left + steps).min(steps * AVERAGED_KEYS);
        self.iterated_keys += 1;
        while iter.entry().is_some_and(|(found, _)| found < key) {
            if self.steps_left == 0 {
                // After a long run, this is probably a single gap, such as between two indexes.
                let was_long = self.iterated_keys > 4 * AVERAGED_KEYS;
                self.point_reads_left = if was_long { INITIAL_POINT_READS } else { FALLBACK_POINT_READS };
                self.iter = None;
                return self.get_point(key, out);
            }
            self.steps_left -= 1;
            iter.next();
        }
        match iter.entry() {
            Some((found, value)) if found == key => {
                out.clear();
                out.extend_from_slice(value);
                Ok(true)
            }
            Some(_) => Ok(false),
            None => iter.status().map(|()| false),
        }
    }

    fn get_point(&mut self, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        while let [first, rest @ ..] = self.expected
            && &first[..] < key
        {
            self.expected = rest;
            self.fetched.pop_front();
        }
        if self.expected.first().is_none_or(|first| &first[..] != key) {
            return self.engine.get(self.cf, key, out);
        }
        if self.fetched.is_empty() {
            let keys = &self.expected[..self.expected.len().min(BATCH_KEYS).min(self.point_reads_left + 1)];
            let mut values = vec![None; keys.len()];
            self.engine.get_many(keys, &mut |position, value| values[position] = Some(value.to_vec()))?;
            self.fetched = values.into();
        }
        let Some(value) = &self.fetched[0] else { return Ok(false) };
        out.clone_from(value);
        Ok(true)
    }
}
