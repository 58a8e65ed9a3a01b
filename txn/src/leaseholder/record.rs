//! Transaction records: what a transaction with intents leaves in `local` about itself.
//!
//! Pending (with the first intents) → committed (with the spans of the intents) → resolved and
//! removed. A transaction that aborts resolves its intents and removes the record; after a crash,
//! pending means aborted. A small commit over crews begins with a staging record instead ([`super::staging`]), and one over
//! the ranges of one crew has a record and no intents ([`super::ranges`]).

use bytes::Bytes;
use cairn_kv::effects::{RawWrite, VersionWrite};
use cairn_kv::engine::Cf;
use cairn_kv::{Error, Timestamp, local_keys};
use prost::Message;

use super::Leaseholder;
use super::commit::TxnIdentity;

/// The format of records that are pending or committed.
const RECORD_FORMAT: u32 = 1;

/// That of those which are staging or owe versions, which earlier binaries must not just remove; the newest that this one reads.
const NEWEST_FORMAT: u32 = 2;

/// How far a transaction has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ::prost::Enumeration)]
#[repr(i32)]
pub enum RecordStatus {
    /// Not a status.
    Unspecified = 0,
    /// Under way; aborted if nobody is left to end it.
    Pending = 1,
    /// Committed; its intents are as good as versions.
    Committed = 2,
    /// Committed if there is an intent at each of its keys.
    Staging = 3,
}

/// A span of keys with intents.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct RecordSpan {
    /// First key.
    #[prost(bytes = "bytes", tag = "1")]
    pub start: Bytes,
    /// First key behind.
    #[prost(bytes = "bytes", tag = "2")]
    pub end: Bytes,
}

/// A transaction record.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct TxnRecord {
    /// Says which binaries can read it.
    #[prost(uint32, tag = "1")]
    pub format: u32,
    /// Status.
    #[prost(enumeration = "RecordStatus", tag = "2")]
    pub status: i32,
    /// [`TxnIdentity::start_ts`].
    #[prost(uint64, tag = "3")]
    pub start_ts: u64,
    /// Commit timestamp, when staging or committed.
    #[prost(uint64, tag = "4")]
    pub commit_ts: u64,
    /// Where its intents are, when staging or committed.
    #[prost(message, repeated, tag = "5")]
    pub spans: Vec<RecordSpan>,
    /// Rolled-back sequence numbers, as pairs first, last.
    #[prost(uint32, repeated, tag = "6")]
    pub ignored_seqs: Vec<u32>,
    /// All keys that it writes, when staging.
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub keys: Vec<Bytes>,
    /// Versions that other ranges of its crew are to get, or have got.
    #[prost(message, repeated, tag = "8")]
    pub owed: Vec<VersionWrite>,
}

impl TxnRecord {
    /// The record of a transaction that lays its first intents.
    pub fn pending(identity: &TxnIdentity) -> TxnRecord {
        TxnRecord {
            format: RECORD_FORMAT,
            status: RecordStatus::Pending.into(),
            start_ts: identity.start_ts.0,
            ..TxnRecord::default()
        }
    }

    /// The record of a transaction that has committed, and has intents in these spans, whose values of some numbers are rolled back.
    pub fn committed(
        identity: &TxnIdentity,
        commit_ts: Timestamp,
        spans: Vec<RecordSpan>,
        ignored_seqs: Vec<u32>,
    ) -> TxnRecord {
        TxnRecord {
            format: RECORD_FORMAT,
            status: RecordStatus::Committed.into(),
            start_ts: identity.start_ts.0,
            commit_ts: commit_ts.0,
            spans,
            ignored_seqs,
            keys: Vec::new(),
            owed: Vec::new(),
        }
    }

    /// The same of one that owes versions to other ranges of its crew, and has intents only where other crews have the keys.
    pub fn owing(
        identity: &TxnIdentity,
        commit_ts: Timestamp,
        elsewhere: Vec<RecordSpan>,
        owed: &[VersionWrite],
    ) -> TxnRecord {
        // Who pays by the record looks what is superseded.
        let plain = |write: &VersionWrite| VersionWrite { fresh: false, supersedes: None, ..write.clone() };
        let committed = TxnRecord::committed(identity, commit_ts, elsewhere, Vec::new());
        TxnRecord { format: NEWEST_FORMAT, owed: owed.iter().map(plain).collect(), ..committed }
    }

    /// The record of a transaction that has committed once each of `keys`, which lie in `spans`, has its intent.
    pub fn staging(
        identity: &TxnIdentity,
        commit_ts: Timestamp,
        spans: Vec<RecordSpan>,
        keys: Vec<Bytes>,
    ) -> TxnRecord {
        let committed = TxnRecord::committed(identity, commit_ts, spans, Vec::new());
        TxnRecord { format: NEWEST_FORMAT, status: RecordStatus::Staging.into(), keys, ..committed }
    }

    /// Takes a transaction's record out of what is to be stored, if it is there.
    pub fn take(identity: &TxnIdentity, local: &mut Vec<RawWrite>) -> Option<TxnRecord> {
        let key = local_keys::txn_record(&identity.anchor, &identity.txn_id);
        let at = local.iter().position(|write| write.key == key)?;
        TxnRecord::read(&local.remove(at).value?).ok()
    }

    /// The write that stores it.
    pub fn store(&self, identity: &TxnIdentity) -> RawWrite {
        let key = local_keys::txn_record(&identity.anchor, &identity.txn_id);
        RawWrite { key, value: Some(self.encode_to_vec().into()) }
    }

    /// The write that removes a transaction's record.
    pub fn remove(identity: &TxnIdentity) -> RawWrite {
        RawWrite { key: local_keys::txn_record(&identity.anchor, &identity.txn_id), value: None }
    }

    /// Decodes a stored record.
    pub fn read(value: &[u8]) -> Result<TxnRecord, Error> {
        let record = TxnRecord::decode(value)
            .map_err(|error| Error::Corruption(format!("local: bad transaction record: {error}")))?;
        match (record.format, record.status()) {
            (found, _) if found > NEWEST_FORMAT => {
                Err(Error::NewerFormat { found, supported: NEWEST_FORMAT })
            }
            (0, _) | (_, RecordStatus::Unspecified) => {
                Err(Error::Corruption("local: bad transaction record".into()))
            }
            _ => Ok(record),
        }
    }
}

impl Leaseholder {
    /// The record of a transaction whose anchor is here, if it has one.
    pub(super) fn record_of(&self, identity: &TxnIdentity) -> Result<Option<TxnRecord>, Error> {
        let (key, mut stored) = (local_keys::txn_record(&identity.anchor, &identity.txn_id), Vec::new());
        self.engine().get(Cf::Local, &key, &mut stored)?.then(|| TxnRecord::read(&stored)).transpose()
    }
}
