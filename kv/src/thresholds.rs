//! Garbage collection thresholds: the timestamps up to which old versions, tombstones and commit
//! markers may be dropped (invariant `tombstone-threshold`).
//!
//! Thresholds are per shard (invariant `per-shard-thresholds`). They are stored in `local` under
//! the shard's start key, raised through the shard's Raft log, and copied on a split. They
//! therefore cover everything that any store's compactions have dropped from the shard, and a
//! replica created from a snapshot learns which data may be missing.
//!
//! Compaction filters use each shard's flushed thresholds (invariant `gc-threshold`). Reads are
//! checked against the highest thresholds that the store has applied for any shard. This is
//! conservative: in a shard that has dropped less, it only costs some speed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::encoding::prefix_end;
use crate::engine::{Cf, Engine};
use crate::version::{in_span, is_at_or_after};
use crate::{Result, Timestamp, local_keys};

/// The thresholds of a shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Thresholds {
    /// Reads below this timestamp fail, because versions superseded at or below it may be gone.
    pub gc: Timestamp,
    /// Reads below this timestamp must also consult `history`, because tombstones in `data` at or
    /// below it may be gone.
    pub tombstone: Timestamp,
    /// Commit markers at or below this timestamp may be gone.
    pub marker: Timestamp,
}

impl Thresholds {
    /// Returns the field-wise maximum.
    #[must_use]
    pub fn max(self, other: Thresholds) -> Thresholds {
        Thresholds {
            gc: self.gc.max(other.gc),
            tombstone: self.tombstone.max(other.tombstone),
            marker: self.marker.max(other.marker),
        }
    }
}

/// The thresholds of each shard on this store, for compaction filters. Nothing is dropped outside
/// these shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterThresholds {
    /// `(start, end, thresholds)` in ascending order. An empty end key means unbounded.
    spans: Vec<(Bytes, Bytes, Thresholds)>,
}

impl FilterThresholds {
    /// `spans` must be sorted and must not overlap.
    pub fn new(spans: Vec<(Bytes, Bytes, Thresholds)>) -> FilterThresholds {
        FilterThresholds { spans }
    }

    /// Returns the thresholds for a user key, or zeroes if no shard contains it.
    pub fn for_key(&self, key: &[u8]) -> Thresholds {
        let after = self.spans.partition_point(|(start, ..)| is_at_or_after(key, start));
        let found = after.checked_sub(1).map(|at| &self.spans[at]);
        let found = found.filter(|(start, end, _)| in_span(key, start, end));
        found.map_or(Thresholds::default(), |(.., thresholds)| *thresholds)
    }

    /// Returns the field-wise maximum over all shards.
    pub fn highest(&self) -> Thresholds {
        self.spans.iter().fold(Thresholds::default(), |highest, (.., of)| highest.max(*of))
    }
}

impl From<Thresholds> for FilterThresholds {
    /// Applies the same thresholds to all keys.
    fn from(thresholds: Thresholds) -> FilterThresholds {
        FilterThresholds::new(vec![(Bytes::new(), Bytes::new(), thresholds)])
    }
}

/// Reads the thresholds of the shard that starts at `first`.
pub fn read_for_shard(engine: &dyn Engine, first: &[u8]) -> Result<Thresholds> {
    let mut value = Vec::new();
    let found = engine.get(Cf::Local, &local_keys::thresholds(first), &mut value)?;
    if found { local_keys::parse_thresholds_value(&value) } else { Ok(Thresholds::default()) }
}

/// Reads a shard's thresholds from the flushed state. Compaction filters may use only these
/// (invariant `gc-threshold`).
pub fn read_flushed(engine: &dyn Engine, first: &[u8]) -> Result<Thresholds> {
    let mut value = Vec::new();
    let found = engine.get_flushed(Cf::Local, &local_keys::thresholds(first), &mut value)?;
    if found { local_keys::parse_thresholds_value(&value) } else { Ok(Thresholds::default()) }
}

/// Reads the field-wise maximum over all shards in the engine.
pub fn read_highest(engine: &dyn Engine) -> Result<Thresholds> {
    let prefix = local_keys::thresholds_prefix();
    let mut iter = engine.iter(Cf::Local, &prefix, &prefix_end(&prefix))?;
    let mut highest = Thresholds::default();
    iter.seek_to_first();
    while let Some((_, value)) = iter.entry() {
        highest = highest.max(local_keys::parse_thresholds_value(value)?);
        iter.next();
    }
    iter.status()?;
    Ok(highest)
}

/// An engine's in-memory thresholds, shared with its compaction threads.
#[derive(Debug, Default)]
pub struct SharedThresholds {
    /// The highest thresholds of any shard, which reads are checked against. They only increase.
    gc: AtomicU64,
    tombstone: AtomicU64,
    marker: AtomicU64,
    filter: RwLock<Arc<FilterThresholds>>,
}

impl SharedThresholds {
    /// Raises the thresholds that reads are checked against.
    pub fn raise(&self, to: Thresholds) {
        self.gc.fetch_max(to.gc.0, Ordering::SeqCst);
        self.tombstone.fetch_max(to.tombstone.0, Ordering::SeqCst);
        self.marker.fetch_max(to.marker.0, Ordering::SeqCst);
    }

    /// Installs new filter thresholds, after raising the read thresholds to cover them.
    pub fn set_filter(&self, filter: FilterThresholds) {
        self.raise(filter.highest());
        *self.filter.write() = Arc::new(filter);
    }

    /// Resets the thresholds after the engine has been rolled back to a state whose highest
    /// thresholds are `to`.
    pub fn reset(&self, to: Thresholds) {
        self.gc.store(to.gc.0, Ordering::SeqCst);
        self.tombstone.store(to.tombstone.0, Ordering::SeqCst);
        self.marker.store(to.marker.0, Ordering::SeqCst);
        *self.filter.write() = Arc::default();
    }

    #[inline]
    pub fn load(&self) -> Thresholds {
        Thresholds {
            gc: Timestamp(self.gc.load(Ordering::SeqCst)),
            tombstone: Timestamp(self.tombstone.load(Ordering::SeqCst)),
            marker: Timestamp(self.marker.load(Ordering::SeqCst)),
        }
    }

    pub fn filter(&self) -> Arc<FilterThresholds> {
        Arc::clone(&self.filter.read())
    }
}
