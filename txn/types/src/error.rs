//! Transaction errors, sorted by what the caller does.

use std::fmt;

use bytes::Bytes;
use cairn_kv::Error as KvError;

use crate::LockEntry;

/// Why a transaction's operation failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TxnError {
    /// A conflict that [`crate::Txn::restart_statement`] or a replay of the transaction may get
    /// past (40001 when it must be shown).
    #[error("{reason}")]
    Retry {
        /// What happened, in PostgreSQL's style.
        reason: String,
        /// The key in conflict.
        key: Option<Bytes>,
        /// The other session (its backend id), where known.
        other_session: Option<u64>,
    },
    /// A key to be inserted by [`crate::Txn::insert_new`] exists.
    #[error("the key exists")]
    Exists {
        /// The key.
        key: Bytes,
    },
    /// This transaction was chosen to break a deadlock (40P01).
    #[error("deadlock detected")]
    Deadlock {
        /// Who waits for whom.
        cycle: Cycle,
    },
    /// `lock_timeout` passed (55P03).
    #[error("canceling statement due to lock timeout")]
    LockTimeout,
    /// The statement's [`crate::CancelToken`] was set (57014).
    #[error("canceling statement due to user request")]
    Canceled,
    /// The outcome of a commit is unknown (40003); never replayed.
    #[error("the outcome of the transaction is unknown: {0}")]
    Ambiguous(String),
    /// A read in the past below what garbage collection keeps (72000).
    #[error(
        "snapshot too old: read timestamp {read_ts} is below the garbage collection threshold {threshold}"
    )]
    SnapshotTooOld {
        /// The read timestamp.
        read_ts: cairn_kv::Timestamp,
        /// The threshold.
        threshold: cairn_kv::Timestamp,
    },
    /// A key or value above a stated limit (54000).
    #[error("{0}")]
    TooLarge(String),
    /// A write in a read-only transaction (25006).
    #[error("cannot write in a read-only transaction")]
    ReadOnly,
    /// The node cannot serve now (57P03).
    #[error("{0}")]
    Unavailable(String),
    /// The watch that a plan was made under ([`crate::Txn::expect`]) has changed: the plan has to be made again.
    #[error("the catalog has changed")]
    Stale,
    /// Not there yet (0A000).
    #[error("{0} is not supported")]
    Unsupported(String),
    /// Storage failed or is corrupt (58030, XX001).
    #[error(transparent)]
    Storage(cairn_kv::Error),
}

/// The requests of a deadlock, first the one that fails: each waits for the session of the next one, and the last for the first.
#[derive(Clone, Debug)]
pub struct Cycle(pub Vec<LockEntry>);

impl Cycle {
    /// A line for each, as in PostgreSQL's DETAIL. What a key stands for is known to the layer above, which has a `name` for it.
    pub fn tell(&self, name: impl Fn(&[u8]) -> String) -> String {
        let blockers = self.0.iter().cycle().skip(1);
        let lines = self.0.iter().zip(blockers).map(|(lock, blocker)| {
            let (session, by) = (lock.who.session, blocker.who.session);
            let (strength, what) = (lock.strength.name(), name(&lock.key[..]));
            format!("Process {session} waits for {strength} on {what}; blocked by process {by}.")
        });
        lines.collect::<Vec<_>>().join("\n")
    }
}

impl fmt::Display for Cycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.tell(|key| format!("key {}", key.escape_ascii())))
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

/// Why a transaction has failed that wants to change what others have changed, in PostgreSQL's words.
pub const CONCURRENT_UPDATE: &str = "could not serialize access due to concurrent update";
