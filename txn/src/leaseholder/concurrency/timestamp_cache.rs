//! The timestamp cache: the highest timestamp at which each key was read.
//!
//! After a read at `ts`, no write to the keys that it covered may commit at or below `ts`. Writers
//! therefore look up the highest read of each key and commit above it.
//!
//! Point reads are stored in [`Slots`]. Span reads form a step function over the key space. If it
//! has too many steps, the older half is evicted and the *floor* rises to their timestamp. A result
//! may be too high, but never too low.
//!
//! A new lease sets the floor to its start time, which is above every read that the previous lease
//! served. Raising the floor acts as a read of all keys, which is also how commits are kept above
//! the GC thresholds.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::tunable;

use super::slot::Slots;
use super::sync::{AtomicU64, RwLock};
use crate::state::key_hash::KeyHash;

/// Maximum number of steps in the span reads.
const MAX_STEPS: usize = 4096;

pub struct TimestampCache {
    slots: Arc<Slots>,
    /// Every key counts as read at this timestamp. It only rises.
    floor: AtomicU64,
    /// The highest span read ever recorded. A writer above it can skip the spans.
    newest_span: AtomicU64,
    spans: RwLock<SpanReads>,
}

impl TimestampCache {
    /// Creates a cache in which every key counts as read at `floor`.
    pub fn new(slots: Arc<Slots>, floor: Timestamp) -> TimestampCache {
        TimestampCache {
            slots,
            floor: AtomicU64::new(floor.0),
            newest_span: AtomicU64::new(0),
            spans: RwLock::new(SpanReads { steps: BTreeMap::new(), max_steps: tunable!(MAX_STEPS) }),
        }
    }

    /// Records a read of `[start, end)`. An empty `end` means no upper bound.
    pub fn read_span(&self, start: &[u8], end: &[u8], ts: Timestamp) {
        if ts <= self.floor() {
            return;
        }
        let mut spans = self.spans.write();
        if let Some(evicted) = spans.mark(start, end, ts) {
            self.raise_floor(evicted);
        }
        self.newest_span.fetch_max(ts.0, Ordering::SeqCst);
    }

    /// Records a read of all keys at `ts`.
    pub fn raise_floor(&self, ts: Timestamp) {
        self.floor.fetch_max(ts.0, Ordering::SeqCst);
    }

    pub fn floor(&self) -> Timestamp {
        Timestamp(self.floor.load(Ordering::SeqCst))
    }

    /// Returns the highest read of `key`. A result below `candidate`, the writer's intended commit
    /// timestamp, may ignore span reads.
    pub fn max_read(&self, key: &[u8], hash: KeyHash, candidate: Timestamp) -> Timestamp {
        let max = self.floor().max(self.slots.read_ts(hash));
        if self.newest_span.load(Ordering::SeqCst) < candidate.0 {
            return max;
        }
        max.max(self.spans.read().at(key)).max(self.floor())
    }
}

/// Span reads as a step function. Each entry applies from its key up to the next entry, and the
/// value before the first is zero. Adjacent entries differ.
struct SpanReads {
    steps: BTreeMap<Bytes, Timestamp>,
    max_steps: usize,
}

impl SpanReads {
    fn at(&self, key: &[u8]) -> Timestamp {
        let below = (Bound::Unbounded, Bound::Included(key));
        self.steps.range::<[u8], _>(below).next_back().map_or(Timestamp::ZERO, |(_, ts)| *ts)
    }

    /// Raises `[start, end)` to at least `ts`. Returns the highest timestamp evicted to stay within
    /// the size limit.
    fn mark(&mut self, start: &[u8], end: &[u8], ts: Timestamp) -> Option<Timestamp> {
        if !end.is_empty() && start >= end {
            return None;
        }
        let before_start = {
            let below = (Bound::Unbounded, Bound::Excluded(start));
            self.steps.range::<[u8], _>(below).next_back().map_or(Timestamp::ZERO, |(_, ts)| *ts)
        };
        let after_end = (!end.is_empty()).then(|| self.at(end));
        let within =
            (Bound::Included(start), if end.is_empty() { Bound::Unbounded } else { Bound::Excluded(end) });
        let old: Vec<(Bytes, Timestamp)> =
            self.steps.range::<[u8], _>(within).map(|(key, ts)| (key.clone(), *ts)).collect();
        for (key, _) in &old {
            self.steps.remove(key);
        }
        // Reinsert the raised steps, omitting those that equal their predecessor.
        let mut last = before_start;
        let mut at_start = before_start;
        let mut rest = old.as_slice();
        if let Some(((key, value), tail)) = rest.split_first()
            && key.as_ref() == start
        {
            at_start = *value;
            rest = tail;
        }
        if at_start.max(ts) != last {
            last = at_start.max(ts);
            self.steps.insert(Bytes::copy_from_slice(start), last);
        }
        for (key, value) in rest {
            if (*value).max(ts) != last {
                last = (*value).max(ts);
                self.steps.insert(key.clone(), last);
            }
        }
        if let Some(after_end) = after_end {
            if after_end == last {
                self.steps.remove(end);
            } else {
                self.steps.insert(Bytes::copy_from_slice(end), after_end);
            }
        }
        let mut evicted = None;
        while self.steps.len() > self.max_steps {
            evicted = evicted.max(Some(self.evict()));
        }
        evicted
    }

    /// Evicts the older half of the steps, and returns the highest evicted timestamp.
    fn evict(&mut self) -> Timestamp {
        let mut values: Vec<Timestamp> = self.steps.values().copied().filter(|ts| !ts.is_zero()).collect();
        values.sort_unstable();
        let cut = values[values.len() / 2];
        let mut last = Timestamp::ZERO;
        self.steps.retain(|_, ts| {
            if *ts <= cut {
                *ts = Timestamp::ZERO;
            }
            let keep = *ts != last;
            last = *ts;
            keep
        });
        cut
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Bytes {
        Bytes::from(vec![b'k', number])
    }

    proptest! {
        /// Compares with a map of the highest read of each of 32 keys. With room for all steps, the
        /// result is exact. With little room, it is never too low.
        #[test]
        fn spans_agree_with_a_map(
            marks in prop::collection::vec((0_u8..32, 0_u8..34, 1_u64..50), 1..60),
            max_steps in prop_oneof![Just(3_usize), Just(8), Just(1000)],
        ) {
            let mut spans = SpanReads { steps: BTreeMap::new(), max_steps };
            let mut model = [Timestamp::ZERO; 32];
            let mut floor = Timestamp::ZERO;
            for (start, end, ts) in marks {
                let ts = Timestamp(ts);
                let upper = if end == 33 { Bytes::new() } else { key(end) };
                if let Some(evicted) = spans.mark(&key(start), &upper, ts) {
                    floor = floor.max(evicted);
                }
                for number in start..end.min(32) {
                    model[usize::from(number)] = model[usize::from(number)].max(ts);
                }
                for number in 0..32 {
                    let expected = model[usize::from(number)];
                    let result = spans.at(&key(number)).max(floor);
                    if max_steps == 1000 {
                        prop_assert_eq!(result, expected);
                    } else {
                        prop_assert!(result >= expected);
                    }
                }
                prop_assert!(spans.steps.len() <= max_steps);
                let values: Vec<_> = spans.steps.values().collect();
                prop_assert!(values.windows(2).all(|pair| pair[0] != pair[1]), "neighbours differ");
            }
        }

        /// Compares the whole cache, points and spans, with a map, for any candidate timestamp.
        #[test]
        fn cache_is_never_too_low(
            reads in prop::collection::vec((0_u8..32, 0_u8..33, 1_u64..50), 1..40),
            candidate in 0_u64..60,
        ) {
            let slots = Arc::new(Slots::default());
            let cache = TimestampCache::new(Arc::clone(&slots), Timestamp(5));
            let mut model = [Timestamp(5); 32];
            for (start, end, ts) in reads {
                if start == end {
                    slots.read(KeyHash::of(&key(start)), Timestamp(ts));
                    model[usize::from(start)] = model[usize::from(start)].max(Timestamp(ts));
                } else {
                    cache.read_span(&key(start), &key(end), Timestamp(ts));
                    for number in start..end.min(32) {
                        model[usize::from(number)] = model[usize::from(number)].max(Timestamp(ts));
                    }
                }
            }
            for number in 0..32_u8 {
                let result = cache.max_read(&key(number), KeyHash::of(&key(number)), Timestamp(candidate));
                let expected = model[usize::from(number)];
                if expected >= Timestamp(candidate) {
                    prop_assert_eq!(result, expected);
                } else {
                    prop_assert!(result < Timestamp(candidate));
                }
            }
        }
    }
}
