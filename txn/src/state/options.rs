//! The options of a transaction.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::Timestamp;
use cairn_raft::ShardId;

use crate::state::attempt::{Attempt, DeclineReason};
use crate::{CancelToken, TempStore, TxnError};

/// Options for [`crate::Db::begin`].
#[derive(Clone, Default)]
pub struct TxnOptions {
    pub isolation: Isolation,
    pub read_only: bool,
    /// `AS OF SYSTEM TIME`: reads at this timestamp, read-only.
    pub as_of: Option<Timestamp>,
    /// Only with `as_of`: does not hold back garbage collection. Any read may then fail with
    /// [`crate::TxnError::SnapshotTooOld`], even if earlier ones succeeded.
    pub is_unpinned: bool,
    /// The SQL session, named in conflict messages. Deadlock detection treats concurrent
    /// transactions of one session as a single party. Zero means no session.
    pub session: u64,
    /// Cancels the session's running statement.
    pub cancel: CancelToken,
    /// `lock_timeout`. `None` waits indefinitely; deadlocks are still detected. Zero never waits.
    pub lock_timeout: Option<Duration>,
    /// Makes the transaction fail where PostgreSQL would, even if it could continue. Its snapshot
    /// does not advance past a concurrent update of a row that it modifies, and it commits above
    /// other transactions' snapshots if possible ([`crate::txn::commit::early_conflict`]).
    pub is_strict: bool,
    /// Makes the transaction's locks survive the end of a lease on this node
    /// ([`crate::leaseholder::lease::resume`]). It then uses RPCs even with a local leaseholder,
    /// which is slower.
    pub is_resumable: bool,
    /// Whether the transaction is expected to commit after the running statement. It affects only
    /// speed.
    pub has_one_statement: bool,
    /// Set in the copy of a transaction in which a worker runs a shipped statement.
    pub attempt: Option<Arc<Attempt>>,
    /// The session's temporary objects. A read-only transaction may write them.
    pub temporary: Option<Arc<TempStore>>,
}

impl TxnOptions {
    /// Returns whether a stored key or a lock belongs to a temporary object.
    #[inline]
    pub fn is_temporary(&self, key: &[u8]) -> bool {
        self.temp_store_of(key).is_some()
    }

    #[inline]
    pub(crate) fn temp_store_of(&self, key: &[u8]) -> Option<&TempStore> {
        self.temporary.as_deref().filter(|store| store.owns(key))
    }

    /// Declines the statement if this is a worker's copy of a transaction.
    #[inline]
    pub(crate) fn require_gateway(&self, reason: DeclineReason) -> Result<(), TxnError> {
        self.attempt.as_ref().map_or(Ok(()), |attempt| Err(attempt.decline(reason)))
    }

    /// In a worker's copy, returns the only shard at which it may take locks.
    pub(crate) fn home_shard(&self) -> Option<ShardId> {
        self.attempt.as_ref()?.home
    }

    /// Returns whether the transaction is strict and uses one snapshot for all its statements.
    pub fn has_strict_snapshot(&self) -> bool {
        self.is_strict && self.isolation != Isolation::ReadCommitted
    }

    /// Returns whether statements go on with the newest version of a row that has changed since
    /// their snapshot ([`crate::OnNewer::Recheck`]).
    #[inline]
    pub fn rechecks_rows(&self) -> bool {
        self.isolation == Isolation::ReadCommitted
    }

    /// Returns whether reads are recorded, to be refreshed when the timestamp moves.
    #[inline]
    pub fn tracks_reads(&self) -> bool {
        self.isolation == Isolation::Serializable && self.as_of.is_none()
    }

    /// Returns whether each statement acquires a snapshot of its own.
    #[inline]
    pub(crate) fn has_statement_snapshots(&self) -> bool {
        self.isolation == Isolation::ReadCommitted && self.as_of.is_none()
    }
}

/// SQL's isolation levels (READ UNCOMMITTED is READ COMMITTED).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Isolation {
    /// A snapshot per statement.
    ReadCommitted,
    /// One snapshot for the transaction; write-write conflicts fail.
    RepeatableRead,
    /// Equivalent to some serial order.
    #[default]
    Serializable,
}
