//! Errors of the storage layer, classified by how the caller must react.

/// Why a storage operation failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// Stored bytes differ from what was written. The node must not serve from this store. The
    /// message names the column family, file or key.
    #[error("storage corruption: {0}")]
    Corruption(String),
    /// An operating-system or engine failure (disk full, I/O error). Stops the node when it happens
    /// on a write (invariant `log-durability`).
    #[error("storage failure: {0}")]
    Io(String),
    /// The disk is full. Handled like [`Error::Io`] if the write is not allowed to fail.
    #[error("storage failure: {0}")]
    DiskFull(String),
    /// The store was written by a newer version of Cairn.
    #[error("store format {found} is newer than this binary's {supported}: use a newer cairn")]
    NewerFormat {
        /// Format version found on disk.
        found: u32,
        /// Newest version this binary reads.
        supported: u32,
    },
    /// A read below the GC threshold (invariant `tombstone-threshold`): the history it needs may be
    /// gone.
    #[error("read at {read_ts} is below the garbage collection threshold {threshold}")]
    BelowGcThreshold {
        /// Timestamp of the rejected read.
        read_ts: crate::Timestamp,
        /// The replicated threshold.
        threshold: crate::Timestamp,
    },
}

/// Result of a storage operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;
