//! Constructors for the errors that several layers report.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::NodeId;
use cairn_raft::{ProposeError, ShardId, Store};

use crate::{RetryReason, TxnError, UnavailableCause};

/// The error for a key that this transaction has locked or writes, and that another one has
/// changed.
pub fn concurrent_update(key: &[u8]) -> TxnError {
    concurrent_update_by(key, None)
}

/// Like [`concurrent_update`], with the other transaction's SQL session if known.
pub fn concurrent_update_by(key: &[u8], other_session: Option<u64>) -> TxnError {
    TxnError::Retry {
        reason: RetryReason::ConcurrentUpdate,
        key: Some(Bytes::copy_from_slice(key)),
        other_session,
    }
}

/// Rewords a conflict as a concurrent update, for a key that the transaction itself writes.
pub fn as_concurrent_update(conflict: TxnError) -> TxnError {
    let TxnError::Retry { key, other_session, .. } = conflict else { return conflict };
    TxnError::Retry { reason: RetryReason::ConcurrentUpdate, key, other_session }
}

/// The retryable error for a transaction that the leaseholder does not know, or whose keys it does
/// not own. The transaction has not committed.
pub fn leaseholder_changed() -> TxnError {
    TxnError::Retry { reason: RetryReason::LeaseholderChanged, key: None, other_session: None }
}

/// The error for a read that a later commit has invalidated.
pub fn read_write_conflict(key: &[u8]) -> TxnError {
    TxnError::Retry {
        reason: RetryReason::ReadWriteConflict,
        key: Some(bytes::Bytes::copy_from_slice(key)),
        other_session: None,
    }
}

/// The error for a commit that was abandoned but may still take effect.
pub fn commit_abandoned() -> TxnError {
    TxnError::Ambiguous("it was canceled while the commit was in flight".into())
}

/// Converts a store error that has no bearing on a transaction's outcome, such as a failure to get
/// a timestamp.
pub fn store_unavailable(error: impl std::fmt::Display) -> TxnError {
    // No transaction outcome depends on it, so even an ambiguous result only means unavailability.
    TxnError::Unavailable(UnavailableCause::Store(error.to_string()))
}

/// Converts the error of a split or merge. Only one that exceeds a limit is permanent.
pub(crate) fn range_change_failed(error: ProposeError) -> TxnError {
    match error {
        ProposeError::TooLarge { .. } => TxnError::TooLarge(error.to_string()),
        _ => store_unavailable(error),
    }
}

/// Describes the full disk that keeps `shard` from committing anything, if `store` knows of one.
pub(crate) fn quorum_lacks_space(store: &Store, shard: ShardId) -> Option<UnavailableCause> {
    let node = store.find_refusing_quorum_member(shard)?;
    Some(UnavailableCause::Store(format!(
        "shard {shard} has no quorum: node {node} lacks the disk space to catch up; add space there or \
         bring back the other replicas"
    )))
}

/// Describes the clock reading `seen`, which `store` has rejected because it exceeds the maximum
/// offset. `peer` is the source of the reading, if known.
pub(crate) fn clock_too_far_ahead(store: &Store, seen: Timestamp, peer: Option<NodeId>) -> UnavailableCause {
    let offset_micros = seen.micros().saturating_sub(store.env().clock.wall_micros());
    UnavailableCause::ClockOffset {
        node: store.identity().store,
        peer,
        offset_ms: offset_micros.div_ceil(1000),
        max_offset_ms: store.max_offset().as_millis() as u64,
    }
}
