//! MVCC statistics: the size of a row, and the change in live bytes caused by a command.
//!
//! Apply already reads the versions that a command supersedes, so the delta costs no extra I/O.
//! Only keys and their newest values count, at their uncompressed size. Deleted rows and old
//! versions are excluded because garbage collection removes them.
//!
//! [`RangeChanges`] also records the last log entry that wrote to each range, so that a Raft
//! snapshot can omit the ranges that have not changed.

use bytes::Bytes;

use crate::version::is_at_or_after;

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

/// How the versions in each range of a shard have changed. The default value has no ranges and
/// records nothing.
#[derive(Debug, Default)]
pub struct RangeChanges {
    /// In key order.
    ranges: Vec<RangeChange>,
    /// The log index of the entry that is being applied.
    pub index: u64,
}

#[derive(Debug)]
struct RangeChange {
    start: Bytes,
    delta: StatsDelta,
    /// No entry after this index has written to the range's `data` or `history`.
    last_index: u64,
}

impl RangeChanges {
    /// Starts recording after the log index `index`, for the ranges with these ascending start
    /// keys.
    pub fn new(starts: impl Iterator<Item = Bytes>, index: u64) -> RangeChanges {
        let ranges =
            starts.map(|start| RangeChange { start, delta: StatsDelta::default(), last_index: index });
        RangeChanges { ranges: ranges.collect(), index }
    }

    /// Divides the same keys at other boundaries. The delta of a split range stays with its first
    /// part.
    pub fn set_boundaries(&mut self, starts: impl Iterator<Item = Bytes>) {
        let mut old = std::mem::replace(self, RangeChanges::new(starts, self.index));
        for range in &mut self.ranges {
            range.last_index = old.find(&range.start).map_or(self.index, |old| old.last_index);
        }
        for old in old.ranges {
            if let Some(range) = self.find(&old.start) {
                range.delta += old.delta;
                range.last_index = range.last_index.max(old.last_index);
            }
        }
    }

    /// Returns the delta of each range in key order, and resets them.
    pub fn take_deltas(&mut self) -> Vec<StatsDelta> {
        self.ranges.iter_mut().map(|range| std::mem::take(&mut range.delta)).collect()
    }

    /// Returns for each range, in key order, whether an entry after `index` may have changed its
    /// versions.
    pub fn changed_after(&self, index: u64) -> impl Iterator<Item = bool> {
        self.ranges.iter().map(move |range| range.last_index > index)
    }

    /// Accounts for a new version. `None` is a deletion.
    #[inline]
    pub(crate) fn add_version(&mut self, key: &[u8], value: Option<&[u8]>) {
        let index = self.index;
        if let Some(range) = self.find(key) {
            range.delta.bytes += value.map_or(0, |value| row_bytes(key, value) as i64);
            range.last_index = index;
        }
    }

    /// Accounts for a value that a new version has superseded.
    #[inline]
    pub(crate) fn remove_version(&mut self, key: &[u8], value: &[u8]) {
        if let Some(range) = self.find(key) {
            range.delta.bytes -= row_bytes(key, value) as i64;
        }
    }

    /// Accounts for the removal of everything in `[start, end)`.
    pub(crate) fn clear_span(&mut self, start: &Bytes, end: &Bytes) {
        let first = self.ranges.partition_point(|range| range.start <= *start).saturating_sub(1);
        for range in self.ranges[first..].iter_mut().take_while(|range| range.start < *end) {
            (range.delta.has_cleared, range.last_index) = (true, self.index);
        }
    }

    #[inline]
    fn find(&mut self, key: &[u8]) -> Option<&mut RangeChange> {
        let at = self.ranges.partition_point(|range| is_at_or_after(key, &range.start)).checked_sub(1)?;
        self.ranges.get_mut(at)
    }
}

impl std::ops::AddAssign for StatsDelta {
    fn add_assign(&mut self, other: StatsDelta) {
        self.bytes += other.bytes;
        self.has_cleared |= other.has_cleared;
    }
}
