//! Conversions between [`TxnError`] and its wire representation.
//!
//! Retry reasons and causes of unavailability are sent both typed and as text, because nodes that
//! run another release may know only the text.

use cairn_kv::{Error as KvError, Timestamp};

use super::message::{CauseKind, Failure, FailureKind, LockList, WireCause, WireRetryReason};
use crate::{DeadlockCycle, RetryReason, TxnError, UnavailableCause};

impl From<TxnError> for Failure {
    fn from(error: TxnError) -> Failure {
        let of = |kind: FailureKind| Failure { kind: kind.into(), ..Failure::default() };
        let with_text = |kind, text| Failure { text, ..of(kind) };
        match error {
            TxnError::Retry { reason, key, other_session } => {
                let retry_reason = Some(WireRetryReason::from(reason).into());
                Failure {
                    key,
                    other_session,
                    retry_reason,
                    ..with_text(FailureKind::Retry, reason.to_string())
                }
            }
            TxnError::Exists { key } => Failure { key: Some(key), ..of(FailureKind::Exists) },
            TxnError::Deadlock { cycle } => {
                Failure { cycle: LockList::from(cycle.0).locks, ..of(FailureKind::Deadlock) }
            }
            TxnError::LockTimeout => of(FailureKind::LockTimeout),
            TxnError::Canceled => of(FailureKind::Canceled),
            TxnError::Ambiguous(reason) => with_text(FailureKind::Ambiguous, reason),
            TxnError::SnapshotTooOld { read_ts, threshold }
            | TxnError::Storage(KvError::BelowGcThreshold { read_ts, threshold }) => {
                Failure { found: read_ts.0, limit: threshold.0, ..of(FailureKind::SnapshotTooOld) }
            }
            TxnError::TooLarge(text) => with_text(FailureKind::TooLarge, text),
            TxnError::ReadOnly => of(FailureKind::ReadOnly),
            TxnError::Unavailable(cause) => {
                let text = cause.to_string();
                Failure { cause: Some(Box::new(cause.into())), ..with_text(FailureKind::Unavailable, text) }
            }
            TxnError::StaleCatalog => of(FailureKind::StaleCatalog),
            TxnError::Unsupported(what) => with_text(FailureKind::Unsupported, what),
            TxnError::Storage(KvError::Corruption(text)) => with_text(FailureKind::Corruption, text),
            TxnError::Storage(KvError::Io(text) | KvError::DiskFull(text)) => {
                with_text(FailureKind::Io, text)
            }
            TxnError::Storage(KvError::NewerFormat { found, supported }) => {
                Failure { found: found.into(), limit: supported.into(), ..of(FailureKind::NewerFormat) }
            }
        }
    }
}

impl From<Failure> for TxnError {
    fn from(failure: Failure) -> TxnError {
        let (kind, retry_reason) = (failure.kind(), failure.retry_reason());
        let Failure { text, key, other_session, found, limit, cycle, cause, .. } = failure;
        match kind {
            FailureKind::Retry => {
                TxnError::Retry { reason: decode_retry_reason(retry_reason, &text), key, other_session }
            }
            FailureKind::Exists => TxnError::Exists { key: key.unwrap_or_default() },
            FailureKind::Deadlock => {
                TxnError::Deadlock { cycle: DeadlockCycle(LockList { locks: cycle }.into()) }
            }
            FailureKind::LockTimeout => TxnError::LockTimeout,
            FailureKind::Canceled => TxnError::Canceled,
            FailureKind::Ambiguous => TxnError::Ambiguous(text),
            FailureKind::SnapshotTooOld => {
                TxnError::SnapshotTooOld { read_ts: Timestamp(found), threshold: Timestamp(limit) }
            }
            FailureKind::TooLarge => TxnError::TooLarge(text),
            FailureKind::ReadOnly => TxnError::ReadOnly,
            FailureKind::Unavailable => TxnError::Unavailable(decode_cause(*cause.unwrap_or_default(), text)),
            FailureKind::StaleCatalog => TxnError::StaleCatalog,
            FailureKind::Unsupported => TxnError::Unsupported(text),
            FailureKind::Corruption => TxnError::Storage(KvError::Corruption(text)),
            FailureKind::Io => TxnError::Storage(KvError::Io(text)),
            FailureKind::NewerFormat => TxnError::Storage(KvError::NewerFormat {
                found: u32::try_from(found).unwrap_or(u32::MAX),
                supported: u32::try_from(limit).unwrap_or(u32::MAX),
            }),
            FailureKind::Unspecified => TxnError::Unavailable(UnavailableCause::Unrecognized(
                "received an error of an unknown kind".into(),
            )),
        }
    }
}

impl From<RetryReason> for WireRetryReason {
    fn from(reason: RetryReason) -> WireRetryReason {
        match reason {
            RetryReason::ConcurrentUpdate => WireRetryReason::ConcurrentUpdate,
            RetryReason::ReadWriteConflict => WireRetryReason::ReadWriteConflict,
            RetryReason::LeaseholderChanged | RetryReason::SnapshotTooNarrow => {
                WireRetryReason::LeaseholderChanged
            }
        }
    }
}

/// `text` is the sender's message, which is all that an older release sends.
fn decode_retry_reason(reason: WireRetryReason, text: &str) -> RetryReason {
    match reason {
        WireRetryReason::ConcurrentUpdate => RetryReason::ConcurrentUpdate,
        WireRetryReason::ReadWriteConflict => RetryReason::ReadWriteConflict,
        WireRetryReason::LeaseholderChanged => RetryReason::LeaseholderChanged,
        WireRetryReason::Unspecified => [RetryReason::ConcurrentUpdate, RetryReason::ReadWriteConflict]
            .into_iter()
            .find(|reason| reason.to_string() == text)
            .unwrap_or(RetryReason::LeaseholderChanged),
    }
}

impl From<UnavailableCause> for WireCause {
    fn from(cause: UnavailableCause) -> WireCause {
        use UnavailableCause as C;
        let of = |kind: CauseKind| WireCause { kind: kind.into(), ..WireCause::default() };
        match cause {
            C::ClockOffset { node, peer: other, offset_ms: found, max_offset_ms: limit } => {
                WireCause { node, other, found, limit, ..of(CauseKind::ClockOffset) }
            }
            C::NotLeaseholder { node, shard } => WireCause { node, shard, ..of(CauseKind::NotLeaseholder) },
            C::NodeUnreachable { node, shard, reason } => {
                WireCause { node, shard, reason, ..of(CauseKind::NodeUnreachable) }
            }
            C::NoQuorum { node, shard, timeout_ms: limit } => {
                WireCause { node, shard, limit, ..of(CauseKind::NoQuorum) }
            }
            C::RangeCacheIncomplete { node } => WireCause { node, ..of(CauseKind::RangeCacheIncomplete) },
            C::CommitInFlight { node, shard, timeout_ms: limit } => {
                WireCause { node, shard, limit, ..of(CauseKind::CommitInFlight) }
            }
            C::CommitOutcomeUnknown { shard } => WireCause { shard, ..of(CauseKind::CommitOutcomeUnknown) },
            C::TransferTargetUnresponsive { node, shard } => {
                WireCause { node, shard, ..of(CauseKind::TransferTargetUnresponsive) }
            }
            C::LargeTransaction { shard, timeout_ms: limit } => {
                WireCause { shard, limit, ..of(CauseKind::LargeTransaction) }
            }
            C::ReplicasNotColocated { shard, target } => {
                WireCause { shard, other: Some(target), ..of(CauseKind::ReplicasNotColocated) }
            }
            C::WireVersion { node, found, supported } => {
                WireCause { node, found: found.into(), limit: supported.into(), ..of(CauseKind::WireVersion) }
            }
            C::SnapshotInUse { shard, dropped_at, threshold } => {
                WireCause { shard, found: dropped_at.0, limit: threshold.0, ..of(CauseKind::SnapshotInUse) }
            }
            C::FutureTimestamp { as_of, now } => {
                WireCause { found: as_of.0, limit: now.0, ..of(CauseKind::FutureTimestamp) }
            }
            C::NodeStopping => of(CauseKind::NodeStopping),
            C::MalformedMessage => of(CauseKind::MalformedMessage),
            C::Store(_) => of(CauseKind::Store),
            C::Unrecognized(_) => of(CauseKind::Unrecognized),
        }
    }
}

/// `text` is the sender's message, which is the whole content of some causes.
fn decode_cause(cause: WireCause, text: String) -> UnavailableCause {
    use UnavailableCause as C;
    let kind = cause.kind();
    let WireCause { node, shard, other, found, limit, reason, .. } = cause;
    match kind {
        CauseKind::ClockOffset => {
            C::ClockOffset { node, peer: other, offset_ms: found, max_offset_ms: limit }
        }
        CauseKind::NotLeaseholder => C::NotLeaseholder { node, shard },
        CauseKind::NodeUnreachable => C::NodeUnreachable { node, shard, reason },
        CauseKind::NoQuorum => C::NoQuorum { node, shard, timeout_ms: limit },
        CauseKind::RangeCacheIncomplete => C::RangeCacheIncomplete { node },
        CauseKind::CommitInFlight => C::CommitInFlight { node, shard, timeout_ms: limit },
        CauseKind::CommitOutcomeUnknown => C::CommitOutcomeUnknown { shard },
        CauseKind::TransferTargetUnresponsive => C::TransferTargetUnresponsive { node, shard },
        CauseKind::LargeTransaction => C::LargeTransaction { shard, timeout_ms: limit },
        CauseKind::ReplicasNotColocated => {
            C::ReplicasNotColocated { shard, target: other.unwrap_or_default() }
        }
        CauseKind::WireVersion => C::WireVersion {
            node,
            found: u32::try_from(found).unwrap_or(u32::MAX),
            supported: u32::try_from(limit).unwrap_or(u32::MAX),
        },
        CauseKind::SnapshotInUse => {
            C::SnapshotInUse { shard, dropped_at: Timestamp(found), threshold: Timestamp(limit) }
        }
        CauseKind::FutureTimestamp => C::FutureTimestamp { as_of: Timestamp(found), now: Timestamp(limit) },
        CauseKind::NodeStopping => C::NodeStopping,
        CauseKind::MalformedMessage => C::MalformedMessage,
        CauseKind::Store => C::Store(text),
        CauseKind::Unrecognized => C::Unrecognized(text),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::leaseholder::concurrency::lock_table::Requester;
    use crate::{LockEntry, LockStrength, UnavailableCause as C};

    #[test]
    fn every_error_round_trips() {
        let key = Bytes::from_static(b"k");
        let text = || String::from("why");
        let (read_ts, threshold) = (Timestamp(3), Timestamp(4));
        let requester = Requester { owner: 1, session: 7, node: 2 };
        let request =
            LockEntry { key: key.clone(), requester, strength: LockStrength::Share, granted: false };
        let errors = [
            TxnError::Retry {
                reason: RetryReason::ConcurrentUpdate,
                key: Some(key.clone()),
                other_session: Some(7),
            },
            TxnError::Retry { reason: RetryReason::ReadWriteConflict, key: None, other_session: None },
            TxnError::Retry { reason: RetryReason::LeaseholderChanged, key: None, other_session: None },
            TxnError::Exists { key },
            TxnError::Deadlock { cycle: DeadlockCycle(vec![request]) },
            TxnError::LockTimeout,
            TxnError::Canceled,
            TxnError::Ambiguous(text()),
            TxnError::SnapshotTooOld { read_ts, threshold },
            TxnError::TooLarge(text()),
            TxnError::ReadOnly,
            TxnError::StaleCatalog,
            TxnError::Unsupported(text()),
            TxnError::Storage(KvError::Corruption(text())),
            TxnError::Storage(KvError::Io(text())),
            TxnError::Storage(KvError::NewerFormat { found: 9, supported: 8 }),
        ];
        let (node, shard, timeout_ms) = (1, 2, 5000);
        let causes = [
            C::ClockOffset { node, peer: Some(3), offset_ms: 412, max_offset_ms: 100 },
            C::ClockOffset { node, peer: None, offset_ms: 412, max_offset_ms: 100 },
            C::NotLeaseholder { node, shard },
            C::NodeUnreachable { node, shard, reason: text() },
            C::NoQuorum { node, shard, timeout_ms },
            C::RangeCacheIncomplete { node },
            C::CommitInFlight { node, shard, timeout_ms },
            C::CommitOutcomeUnknown { shard },
            C::NodeStopping,
            C::Store(text()),
            C::WireVersion { node, found: 9, supported: 8 },
            C::MalformedMessage,
            C::ReplicasNotColocated { shard, target: 3 },
            C::TransferTargetUnresponsive { node, shard },
            C::LargeTransaction { shard, timeout_ms },
            C::SnapshotInUse { shard, dropped_at: read_ts, threshold },
            C::FutureTimestamp { as_of: threshold, now: read_ts },
            C::Unrecognized(text()),
        ];
        for error in errors.into_iter().chain(causes.map(TxnError::Unavailable)) {
            let expected = format!("{error:?}");
            let encoded = Failure::from(error).encode_to_vec();
            let decoded = Failure::decode(&encoded[..]).expect("decodes");
            assert_eq!(format!("{:?}", TxnError::from(decoded)), expected);
        }
    }

    #[test]
    fn text_is_used_if_typed_fields_are_absent_or_unknown() {
        for expected in
            [RetryReason::ConcurrentUpdate, RetryReason::ReadWriteConflict, RetryReason::LeaseholderChanged]
        {
            let failure =
                Failure { kind: FailureKind::Retry.into(), text: expected.to_string(), ..Failure::default() };
            assert!(matches!(TxnError::from(failure), TxnError::Retry { reason, .. } if reason == expected));
        }
        for cause in [None, Some(Box::new(WireCause { kind: 1000, ..WireCause::default() }))] {
            let failure = Failure {
                kind: FailureKind::Unavailable.into(),
                text: "why".into(),
                cause,
                ..Failure::default()
            };
            let error = TxnError::from(failure);
            assert!(matches!(error, TxnError::Unavailable(C::Unrecognized(text)) if text == "why"));
        }
    }
}
