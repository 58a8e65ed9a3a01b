//! Errors of the transaction layer, classified by how the caller should react.

use std::fmt;

use bytes::Bytes;
use cairn_kv::Error as KvError;

use crate::{LockEntry, UnavailableCause};

/// The error of a transaction operation. The comments give the SQLSTATE that clients see.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TxnError {
    /// A serialization conflict. `cairn_txn::Txn::restart_statement` or a retry of the whole
    /// transaction may succeed (40001 if it reaches the client).
    #[error("{reason}")]
    Retry {
        reason: RetryReason,
        /// The conflicting key.
        key: Option<Bytes>,
        /// The backend id of the conflicting session, if known.
        other_session: Option<u64>,
    },
    /// `cairn_txn::Txn::insert_new` found a duplicate key.
    #[error("the key exists")]
    Exists { key: Bytes },
    /// This transaction was chosen to break a deadlock (40P01).
    #[error("deadlock detected")]
    Deadlock { cycle: DeadlockCycle },
    /// `lock_timeout` expired (55P03).
    #[error("canceling statement due to lock timeout")]
    LockTimeout,
    /// The statement's `cairn_txn::CancelToken` was set (57014).
    #[error("canceling statement due to user request")]
    Canceled,
    /// The outcome of a commit is unknown (40003). It must not be retried.
    #[error("the outcome of the transaction is unknown: {0}")]
    Ambiguous(String),
    /// The read timestamp is below the GC threshold (72000).
    #[error(
        "snapshot too old: read timestamp {read_ts} is below the garbage collection threshold {threshold}"
    )]
    SnapshotTooOld { read_ts: cairn_kv::Timestamp, threshold: cairn_kv::Timestamp },
    /// A key, value or request exceeds a size limit (54000).
    #[error("{0}")]
    TooLarge(String),
    /// A write in a read-only transaction (25006).
    #[error("cannot write in a read-only transaction")]
    ReadOnly,
    /// The request cannot be served at the moment (57P03 for most causes).
    #[error("{0}")]
    Unavailable(UnavailableCause),
    /// The catalog version that a plan was built under
    /// (`cairn_txn::Snapshot::expect_catalog_version`) has changed. The statement must be planned
    /// again.
    #[error("the catalog has changed")]
    StaleCatalog,
    /// The feature is not supported (0A000).
    #[error("{0} is not supported")]
    Unsupported(String),
    /// Storage failed or is corrupt (58030, XX001).
    #[error(transparent)]
    Storage(cairn_kv::Error),
}

/// The kind of conflict behind [`TxnError::Retry`]. The messages follow PostgreSQL's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RetryReason {
    /// Another transaction has changed a key that this one locks or writes.
    #[error("could not serialize access due to concurrent update")]
    ConcurrentUpdate,
    /// A later commit has invalidated a read.
    #[error("could not serialize access due to read/write dependencies among transactions")]
    ReadWriteConflict,
    /// The leaseholder does not know the transaction, or does not own its keys.
    #[error("could not serialize access due to a change of the leaseholder")]
    LeaseholderChanged,
    /// A READ COMMITTED statement needs a snapshot that is valid at more shards. Only a gateway
    /// raises this.
    #[error("could not serialize access because the snapshot does not cover all shards that are read")]
    SnapshotTooNarrow,
}

/// The lock requests that form a deadlock, starting with the victim's. Each waits for the session
/// of the next, and the last waits for the session of the first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadlockCycle(pub Vec<LockEntry>);

impl DeadlockCycle {
    /// Formats one line per request, as in PostgreSQL's DETAIL. `name` describes the row or object
    /// that a key identifies.
    pub fn describe(&self, name: impl Fn(&[u8]) -> String) -> String {
        let blockers = self.0.iter().cycle().skip(1);
        let lines = self.0.iter().zip(blockers).map(|(lock, blocker)| {
            let (session, by) = (lock.requester.session, blocker.requester.session);
            let (strength, what) = (lock.strength.name(), name(&lock.key[..]));
            format!("Process {session} waits for {strength} on {what}; blocked by process {by}.")
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

impl fmt::Display for DeadlockCycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(|key| format!("key {}", key.escape_ascii())))
    }
}

impl From<KvError> for TxnError {
    fn from(error: KvError) -> TxnError {
        match error {
            KvError::BelowGcThreshold { read_ts, threshold } => {
                TxnError::SnapshotTooOld { read_ts, threshold }
            }
            error => TxnError::Storage(error),
        }
    }
}
