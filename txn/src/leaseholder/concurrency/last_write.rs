//! Tracks when each table and index was last written, so that a refresh can skip spans without
//! changes.
//!
//! Keys are grouped by a short prefix that identifies the table or index. A commit records its
//! timestamp here before it releases its latches or, if it has intents, before it is removed from
//! [`crate::leaseholder::intents::holder`]. A refresh up to some timestamp checks here only after
//! its span is recorded as read at that timestamp and all in-flight writes at or below it have
//! finished ([`super::latch`]). Every commit up to that timestamp is then recorded, and every later
//! one is above it.
//!
//! Prefixes with the same hash share an entry. That is conservative: a false positive only costs a
//! scan of the engine.
//!
//! The same is tracked by the hash of the whole key, so that a bulk update beside other writers
//! reads only a few of its rows again.

use std::sync::atomic::{AtomicU64, Ordering};

use cairn_kv::engine::INDEX_PREFIX_LEN;
use cairn_kv::{Timestamp, encoding};

use crate::state::key_hash::KeyHash;

/// log₂ of the number of buckets (32 KiB in total).
const BUCKET_BITS: u32 = 12;

/// log₂ of the number of entries for whole keys (128 KiB in total).
const KEY_BITS: u32 = 14;

/// The newest commit timestamp for each key prefix.
pub struct LastWrites {
    buckets: Box<[AtomicU64]>,
    /// The newest commit that may have written under any prefix.
    anywhere: AtomicU64,
    /// By the hash of the whole key.
    keys: Box<[AtomicU64]>,
    /// The newest commit that `keys` does not reflect.
    any_span: AtomicU64,
}

impl LastWrites {
    /// Creates a table that assumes that every key may have been written up to `floor`.
    pub fn new(floor: Timestamp) -> LastWrites {
        LastWrites {
            buckets: (0..1 << BUCKET_BITS).map(|_| AtomicU64::new(0)).collect(),
            anywhere: AtomicU64::new(floor.0),
            keys: (0..1 << KEY_BITS).map(|_| AtomicU64::new(0)).collect(),
            any_span: AtomicU64::new(floor.0),
        }
    }

    /// Records a write of `key` at `ts`.
    #[inline]
    pub fn record(&self, key: &[u8], ts: Timestamp) {
        raise(self.of_key(key), ts);
        match key.get(..INDEX_PREFIX_LEN) {
            Some(prefix) => raise(&self.buckets[bucket(prefix)], ts),
            None => raise(&self.anywhere, ts),
        }
    }

    /// Records writes in `[start, end)` at `ts`.
    pub fn record_span(&self, start: &[u8], end: &[u8], ts: Timestamp) {
        raise(&self.any_span, ts);
        match common_prefix(start, end) {
            Some(prefix) => raise(&self.buckets[bucket(prefix)], ts),
            None => raise(&self.anywhere, ts),
        }
    }

    /// Returns true if certainly nothing was committed in `[start, end)` between `after` and the
    /// timestamp at which the span was admitted.
    pub fn is_unwritten(&self, start: &[u8], end: &[u8], after: Timestamp) -> bool {
        common_prefix(start, end).is_some_and(|prefix| {
            let newest = [&self.anywhere, &self.buckets[bucket(prefix)]].map(|ts| ts.load(Ordering::SeqCst));
            newest.iter().all(|ts| *ts <= after.0)
        })
    }

    /// Like [`LastWrites::is_unwritten`], for one key.
    pub fn is_key_unwritten(&self, key: &[u8], after: Timestamp) -> bool {
        [&self.any_span, self.of_key(key)].iter().all(|ts| ts.load(Ordering::SeqCst) <= after.0)
    }

    fn of_key(&self, key: &[u8]) -> &AtomicU64 {
        &self.keys[(KeyHash::of(key).0 >> (64 - KEY_BITS)) as usize]
    }
}

/// Returns the prefix of `[start, end)` if all its keys share one.
fn common_prefix<'a>(start: &'a [u8], end: &[u8]) -> Option<&'a [u8]> {
    let prefix = start.get(..INDEX_PREFIX_LEN)?;
    let prefix_end = encoding::prefix_end(prefix);
    let is_only = !end.is_empty() && (prefix_end.is_empty() || end <= &prefix_end[..]);
    is_only.then_some(prefix)
}

fn bucket(prefix: &[u8]) -> usize {
    (KeyHash::of(prefix).0 >> (64 - BUCKET_BITS)) as usize
}

fn raise(newest: &AtomicU64, ts: Timestamp) {
    if newest.load(Ordering::SeqCst) < ts.0 {
        newest.fetch_max(ts.0, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracks_prefixes_and_is_conservative_across_them() {
        let writes = LastWrites::new(Timestamp(10));
        let is_unwritten =
            |start: &[u8], end: &[u8], after| writes.is_unwritten(start, end, Timestamp(after));
        assert!(!is_unwritten(b"tab1/a", b"tab1/b", 9), "an earlier lease may have written there");
        assert!(is_unwritten(b"tab1/a", b"tab1/b", 10));
        writes.record(b"tab1/x", Timestamp(20));
        assert!(!is_unwritten(b"tab1/a", b"tab1/b", 19));
        assert!(is_unwritten(b"tab1/a", b"tab1/b", 20));
        assert!(is_unwritten(b"tab2/", b"tab20", 10), "the span ends with the prefix");
        assert!(!is_unwritten(b"tab2/", b"tab21", 10), "the span extends beyond the prefix");
        assert!(!is_unwritten(b"tab2/", b"", 10), "the span is unbounded");
        assert!(!is_unwritten(b"tab2", b"tab20", 10), "the start key is shorter than a prefix");
        writes.record_span(b"tab2/a", b"tab2/b", Timestamp(30));
        assert!(!is_unwritten(b"tab2/", b"tab20", 29));
        assert!(is_unwritten(b"tab3/", b"tab30", 10));
        writes.record_span(b"tab2/a", b"tab4/b", Timestamp(40));
        assert!(!is_unwritten(b"tab3/", b"tab30", 39));
        writes.record(b"t", Timestamp(50));
        assert!(!is_unwritten(b"tab3/", b"tab30", 49));
        assert!(is_unwritten(b"tab3/", b"tab30", 50));
    }
}
