//! Conversions between [`TxnError`] and its wire representation.

use cairn_kv::{Error as KvError, Timestamp};

use super::message::{Failure, FailureKind, LockList};
use crate::{DeadlockCycle, TxnError};

impl From<TxnError> for Failure {
    fn from(error: TxnError) -> Failure {
        let of = |kind: FailureKind| Failure { kind: kind.into(), ..Failure::default() };
        let with_text = |kind, text| Failure { text, ..of(kind) };
        match error {
            TxnError::Retry { reason, key, other_session } => {
                Failure { key, other_session, ..with_text(FailureKind::Retry, reason) }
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
            TxnError::Unavailable(reason) => with_text(FailureKind::Unavailable, reason),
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
        let kind = failure.kind();
        let Failure { text, key, other_session, found, limit, cycle, .. } = failure;
        match kind {
            FailureKind::Retry => TxnError::Retry { reason: text, key, other_session },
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
            FailureKind::Unavailable => TxnError::Unavailable(text),
            FailureKind::StaleCatalog => TxnError::StaleCatalog,
            FailureKind::Unsupported => TxnError::Unsupported(text),
            FailureKind::Corruption => TxnError::Storage(KvError::Corruption(text)),
            FailureKind::Io => TxnError::Storage(KvError::Io(text)),
            FailureKind::NewerFormat => TxnError::Storage(KvError::NewerFormat {
                found: u32::try_from(found).unwrap_or(u32::MAX),
                supported: u32::try_from(limit).unwrap_or(u32::MAX),
            }),
            FailureKind::Unspecified => TxnError::Unavailable("received an error of an unknown kind".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use prost::Message;

    use super::*;
    use crate::leaseholder::concurrency::lock_table::Requester;
    use crate::{LockEntry, LockStrength};

    #[test]
    fn every_error_round_trips() {
        let key = Bytes::from_static(b"k");
        let text = || String::from("why");
        let (read_ts, threshold) = (Timestamp(3), Timestamp(4));
        let requester = Requester { owner: 1, session: 7, node: 2 };
        let request =
            LockEntry { key: key.clone(), requester, strength: LockStrength::Share, granted: false };
        let errors = [
            TxnError::Retry { reason: text(), key: Some(key.clone()), other_session: Some(7) },
            TxnError::Retry { reason: text(), key: None, other_session: None },
            TxnError::Exists { key },
            TxnError::Deadlock { cycle: DeadlockCycle(vec![request]) },
            TxnError::LockTimeout,
            TxnError::Canceled,
            TxnError::Ambiguous(text()),
            TxnError::SnapshotTooOld { read_ts, threshold },
            TxnError::TooLarge(text()),
            TxnError::ReadOnly,
            TxnError::Unavailable(text()),
            TxnError::StaleCatalog,
            TxnError::Unsupported(text()),
            TxnError::Storage(KvError::Corruption(text())),
            TxnError::Storage(KvError::Io(text())),
            TxnError::Storage(KvError::NewerFormat { found: 9, supported: 8 }),
        ];
        for error in errors {
            let expected = format!("{error:?}");
            let encoded = Failure::from(error).encode_to_vec();
            let decoded = Failure::decode(&encoded[..]).expect("decodes");
            assert_eq!(format!("{:?}", TxnError::from(decoded)), expected);
        }
    }
}
