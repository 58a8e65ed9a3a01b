//! How large rows are, and how commands change that. Applying a command looks at the versions that it supersedes anyhow, so this
//! costs nothing.
//!
//! What counts are keys and newest values, as they are written. Deleted rows and older versions do not: they go by themselves.

/// What a row counts for beside its key and value: as much as in a [`crate::effects::Load`].
const ROW_BYTES: usize = 8;

/// The size of a row.
#[inline]
pub fn row_bytes(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len() + ROW_BYTES) as u64
}

/// What commands have done to the size of all rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    /// So much more there is.
    pub bytes: i64,
    /// Besides a span was cleared: nobody has looked how much that was.
    pub has_cleared: bool,
}

impl Growth {
    /// A key gets this value; none: it is deleted.
    #[inline]
    pub(crate) fn gains(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.bytes += value.map_or(0, |value| row_bytes(key, value) as i64);
    }

    /// A key has had this value.
    #[inline]
    pub(crate) fn loses(&mut self, key: &[u8], value: &[u8]) {
        self.bytes -= row_bytes(key, value) as i64;
    }
}

impl std::ops::AddAssign for Growth {
    fn add_assign(&mut self, other: Growth) {
        self.bytes += other.bytes;
        self.has_cleared |= other.has_cleared;
    }
}
