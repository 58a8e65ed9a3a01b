//! Looks up many keys in ascending order: with an iterator if they are close together, and with
//! point lookups otherwise.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Cf, Engine, EngineIter};
use crate::Result;

/// Maximum number of `next` calls before falling back to a seek. A seek costs about as much as
/// several steps.
const MAX_STEPS_BEFORE_SEEK: usize = 8;

/// After this many consecutive seeks, the reader switches to point lookups for the next
/// `FALLBACK_POINT_READS` keys.
const MAX_CONSECUTIVE_SEEKS: usize = 4;
const FALLBACK_POINT_READS: usize = 256;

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
    /// Opened on first use.
    iter: Option<Box<dyn EngineIter + Send + 'a>>,
    consecutive_seeks: usize,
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
            consecutive_seeks: 0,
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

    /// Copies the value of `key` into `out`. Returns false if the key does not exist. `key` must be
    /// greater than the previous key.
    pub fn get(&mut self, key: &[u8], out: &mut Vec<u8>) -> Result<bool> {
        if self.point_reads_left > 0 {
            self.point_reads_left -= 1;
            return self.get_point(key, out);
        }
        let iter = match &mut self.iter {
            Some(iter) => {
                for _ in 0..MAX_STEPS_BEFORE_SEEK {
                    if !iter.valid() || iter.key() >= key {
                        break;
                    }
                    iter.next();
                }
                iter
            }
            None => {
                let iter = self.iter.insert(self.engine.iter(self.cf, &self.bounds.0, &self.bounds.1)?);
                iter.seek(key);
                iter
            }
        };
        if iter.valid() && iter.key() < key {
            iter.seek(key);
            self.consecutive_seeks += 1;
            if self.consecutive_seeks == MAX_CONSECUTIVE_SEEKS {
                (self.consecutive_seeks, self.point_reads_left) = (0, FALLBACK_POINT_READS);
            }
        } else {
            self.consecutive_seeks = 0;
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
