//! Point reads of several keys at once.

use std::ops::Range;

use bytes::Bytes;

use super::{GetResult, get_in_history};
use crate::engine::Engine;
use crate::version::{self, HEADER_LEN};
use crate::{Result, Timestamp};

/// The versions of several keys at one timestamp. It can be reused for further reads.
#[derive(Default)]
pub struct GetResults {
    /// For each key, the result and the place of its value in `values`.
    results: Vec<(GetResult, Range<usize>)>,
    values: Vec<u8>,
}

impl GetResults {
    /// Replaces the contents with what [`super::get`] returns for each of `keys`. The caller has
    /// the same duties.
    pub fn read(&mut self, engine: &dyn Engine, keys: &[Bytes], ts: Timestamp) -> Result<()> {
        let GetResults { results, values } = self;
        results.clear();
        results.resize(keys.len(), (GetResult::NOT_FOUND, 0..0));
        values.clear();
        engine.get_many(keys, &mut |position, stored| {
            results[position].0.exists = true;
            results[position].1 = values.len()..values.len() + stored.len();
            values.extend_from_slice(stored);
        })?;
        let (may_lack_tombstones, mut old) = (ts < engine.thresholds().tombstone, Vec::new());
        for (key, (found, place)) in keys.iter().zip(results) {
            if found.exists {
                let header = version::header(key, &values[place.clone()])?;
                if header.ts <= ts {
                    *found = GetResult { ts: header.ts, exists: !header.tombstone, newer: false };
                    place.start += HEADER_LEN;
                    continue;
                }
            } else if !may_lack_tombstones {
                continue;
            }
            *found = get_in_history(engine, key, ts, found.exists, &mut old)?;
            *place = values.len()..values.len() + old.len();
            values.extend_from_slice(&old);
        }
        Ok(())
    }

    /// Returns the result for the key at `position`, and its value if it has one.
    pub fn get(&self, position: usize) -> (GetResult, Option<&[u8]>) {
        let (found, place) = &self.results[position];
        (*found, found.exists.then(|| &self.values[place.clone()]))
    }

    /// Returns the number of bytes that were read.
    pub fn bytes(&self) -> usize {
        self.values.len()
    }
}
