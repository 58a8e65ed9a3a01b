//! MVCC statistics: the size of a row, and the change in live bytes caused by a command.
//!
//! Apply already reads the versions that a command supersedes, so the delta costs no extra I/O.
//! Only keys and their newest values count, at their uncompressed size. Deleted rows and old
//! versions are excluded because garbage collection removes them.

use bytes::Bytes;

/// Size charged per row in addition to its key and value. Equals the entry header of a
/// [`crate::effects::BulkLoad`].
const ROW_OVERHEAD_BYTES: usize = 8;

/// Returns the size that a row contributes to live bytes.
#[inline]
pub fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len() + ROW_OVERHEAD_BYTES) as u64
}

/// The change in live bytes caused by one or more commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatsDelta {
    pub bytes: i64,
    /// True if a span was cleared. Its size is unknown and is not included in `bytes`.
    pub has_cleared: bool,
}

/// A [`StatsDelta`] for each range of a shard. The default value has no ranges and counts nothing.
#[derive(Debug, Default)]
pub struct RangeDeltas(Vec<(Bytes, StatsDelta)>);

impl RangeDeltas {
    /// Creates zero deltas for the ranges with these start keys, which must be ascending.
    pub fn new(starts: impl Iterator<Item = Bytes>) -> RangeDeltas {
        RangeDeltas(starts.map(|start| (start, StatsDelta::default())).collect())
    }

    /// Adds `delta` to the last range that starts at or before `key`.
    #[inline]
    pub fn add(&mut self, key: &[u8], delta: StatsDelta) {
        if let Some(at) = self.0.partition_point(|(start, _)| &start[..] <= key).checked_sub(1) {
            self.0[at].1 += delta;
        }
    }

    /// Returns the nonzero deltas with their ranges' start keys, and resets them.
    pub fn take(&mut self) -> Vec<(Bytes, StatsDelta)> {
        let changed = self.0.iter_mut().filter(|(_, delta)| *delta != StatsDelta::default());
        changed.map(|(start, delta)| (start.clone(), std::mem::take(delta))).collect()
    }

    /// Accounts for a new version. `None` is a deletion.
    #[inline]
    pub(crate) fn add_version(&mut self, key: &[u8], value: Option<&[u8]>) {
        if let Some(value) = value {
            self.add(key, StatsDelta { bytes: row_bytes(key, value) as i64, has_cleared: false });
        }
    }

    /// Accounts for a value that was superseded.
    #[inline]
    pub(crate) fn remove_version(&mut self, key: &[u8], value: &[u8]) {
        self.add(key, StatsDelta { bytes: -(row_bytes(key, value) as i64), has_cleared: false });
    }

    /// Accounts for the removal of everything in `[start, end)`.
    pub(crate) fn clear_span(&mut self, start: &Bytes, end: &Bytes) {
        let first = self.0.partition_point(|(key, _)| key <= start).saturating_sub(1);
        for (_, delta) in self.0[first..].iter_mut().take_while(|(key, _)| *key < *end) {
            delta.has_cleared = true;
        }
    }
}

impl std::ops::AddAssign for StatsDelta {
    fn add_assign(&mut self, other: StatsDelta) {
        self.bytes += other.bytes;
        self.has_cleared |= other.has_cleared;
    }
}
