//! Transaction records, stored in the `local` column family under the transaction's anchor key.
//!
//! A large transaction writes a *pending* record with its first intents. The commit replaces it
//! with a *committed* record that lists the spans of the intents, and it is removed after their
//! resolution. An abort resolves the intents and removes the record. After a crash, pending means
//! aborted.
//!
//! In a multi-shard commit, the anchor's record is *staging* before it is committed. Each other
//! participant stores a *prepare record* under a key of its own ([`super::two_phase`]).

use cairn_kv::effects::RawWrite;
use cairn_kv::engine::Cf;
use cairn_kv::mvcc::TxnId;
use cairn_kv::{Error, Timestamp, local_keys};
use prost::Message;

use crate::leaseholder::Leaseholder;
pub use crate::proto::{RecordSpan, RecordStatus, TxnRecord};
use crate::state::commit::TxnIdentity;

/// The format of pending and committed records.
const RECORD_FORMAT: u32 = 1;

/// The format of staging records that list keys. This binary only reads it.
const KEY_LIST_FORMAT: u32 = 2;

/// The format of staging and prepare records. It is the newest format that this binary reads.
const NEWEST_FORMAT: u32 = 3;

impl TxnRecord {
    /// Builds the record that accompanies a transaction's first intents.
    pub fn pending(identity: &TxnIdentity) -> TxnRecord {
        TxnRecord {
            format: RECORD_FORMAT,
            status: RecordStatus::Pending.into(),
            start_ts: identity.start_ts.0,
            ..TxnRecord::default()
        }
    }

    /// Builds the record of a committed transaction with intents in `spans`.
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
            ..TxnRecord::default()
        }
    }

    /// Builds the anchor's vote. `spans` has one entry per participant, the anchor's first.
    pub fn staging(
        identity: &TxnIdentity,
        commit_ts: Timestamp,
        spans: Vec<RecordSpan>,
        ignored_seqs: Vec<u32>,
    ) -> TxnRecord {
        let committed = TxnRecord::committed(identity, commit_ts, spans, ignored_seqs);
        TxnRecord { format: NEWEST_FORMAT, status: RecordStatus::Staging.into(), ..committed }
    }

    /// Builds the vote of a participant other than the anchor.
    pub fn prepared(identity: &TxnIdentity, commit_ts: Timestamp) -> TxnRecord {
        let staging = TxnRecord::staging(identity, commit_ts, Vec::new(), Vec::new());
        TxnRecord { status: RecordStatus::Prepared.into(), anchor: identity.anchor.clone(), ..staging }
    }

    /// Builds the write that stores this record under the anchor key.
    pub fn to_write(&self, identity: &TxnIdentity) -> RawWrite {
        self.to_write_at(&identity.anchor, &identity.txn_id)
    }

    /// Builds the write that stores this record under `key`.
    pub fn to_write_at(&self, key: &[u8], txn_id: &TxnId) -> RawWrite {
        RawWrite { key: local_keys::txn_record(key, txn_id), value: Some(self.encode_to_vec().into()) }
    }

    /// Builds the write that removes the record under a transaction's anchor key.
    pub fn removal(identity: &TxnIdentity) -> RawWrite {
        TxnRecord::removal_at(&identity.anchor, &identity.txn_id)
    }

    /// Builds the write that removes a transaction's record under `key`.
    pub fn removal_at(key: &[u8], txn_id: &TxnId) -> RawWrite {
        RawWrite { key: local_keys::txn_record(key, txn_id), value: None }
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
            // A binary with one Raft group per range kept committed writes in such a record.
            (KEY_LIST_FORMAT, RecordStatus::Committed) => Err(Error::Corruption(
                "local: a commit over several ranges is unfinished: start the previous version once".into(),
            )),
            _ => Ok(record),
        }
    }
}

impl Leaseholder {
    /// Reads the record of a transaction anchored in this shard.
    pub(crate) fn read_record(&self, identity: &TxnIdentity) -> Result<Option<TxnRecord>, Error> {
        let (key, mut stored) = (local_keys::txn_record(&identity.anchor, &identity.txn_id), Vec::new());
        self.engine().get(Cf::Local, &key, &mut stored)?.then(|| TxnRecord::read(&stored)).transpose()
    }
}
