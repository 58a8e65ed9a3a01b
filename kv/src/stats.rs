//! MVCC statistics: the size of a row, and the change in live bytes caused by a command.
//!
//! Apply already reads the versions that a command supersedes, so the delta costs no extra I/O.
//! Only keys and their newest values count, at their uncompressed size. Deleted rows and old
//! versions are excluded because garbage collection removes them.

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

impl StatsDelta {
    /// Accounts for a new version. `None` is a deletion.
    #[inline]
    pub(crate) fn add_version(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += value.map_or(0, |value| row_bytes(key, value) as i64);
    }

    /// Accounts for a value that was superseded.
    #[inline]
    pub(crate) fn remove_version(&mut self, key: &[u8], value: &[u8]) {
        self.bytes -= row_bytes(key, value) as i64;
    }
}

impl std::ops::AddAssign for StatsDelta {
    fn add_assign(&mut self, other: StatsDelta) {
        self.bytes += other.bytes;
        self.has_cleared |= other.has_cleared;
    }
}
