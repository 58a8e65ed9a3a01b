//! What a commit consists of: the transaction's identity and its writes.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::TxnId;

use crate::state::buffer::Values;
use crate::state::held_locks::ObservedVersion;
use crate::state::key_hash::KeyHash;

/// Identifies a transaction in its intents, record and commit marker.
#[derive(Clone, Debug)]
pub struct TxnIdentity {
    /// Random.
    pub txn_id: TxnId,
    /// Its first written key, which determines the shard that stores its record and marker.
    pub anchor: Bytes,
    /// Its first read timestamp, or a later time if that was long ago when the identity was
    /// created. The commit marker is kept until the marker threshold passes both this and the
    /// commit timestamp.
    pub start_ts: Timestamp,
}

/// A key to write.
#[derive(Clone)]
pub struct KeyWrite {
    pub key: Bytes,
    pub hash: KeyHash,
    /// The values by sequence number. Empty for a lock-only intent.
    pub values: Values,
    /// Whether the transaction holds a sufficient lock on the key.
    pub locked: bool,
    /// The version observed under the lock.
    pub observed: Option<ObservedVersion>,
    /// Whether the key is known to have no value; see [`crate::Txn::put_new`].
    pub is_new: bool,
}
