//! Durable history pins, which keep old row versions readable across restarts and lease changes
//! (invariant `durable-history-pin`).
//!
//! A pin is an ordinary row in [`DbConfig::history_pin_span`](crate::DbConfig::history_pin_span),
//! so it is created and deleted atomically with the state of its user. Every leaseholder reads the
//! pins before it raises its GC threshold, and stays at or below both the oldest pin and the
//! timestamp of that read. A pin that the read missed commits above that timestamp. A pin therefore
//! protects every snapshot that contains it, until it is deleted.

use bytes::Bytes;
use cairn_kv::Timestamp;

use crate::{Txn, TxnError};

/// Writes a pin under `key`, which must be new and within the configured span. Deleting the key
/// releases the pin. The value is the transaction's read timestamp, in 8 big-endian bytes.
pub async fn create(txn: &mut Txn, key: Bytes) -> Result<(), TxnError> {
    let ts = txn.read_ts().await?;
    txn.put(key, Bytes::copy_from_slice(&ts.0.to_be_bytes())).await
}

/// Moves the pin under `key` forward to `ts`. Fails with [`TxnError::Canceled`] if it has been
/// released, because a new pin cannot protect a timestamp in the past.
pub async fn advance(txn: &mut Txn, key: Bytes, ts: Timestamp) -> Result<(), TxnError> {
    let pinned = decode(&txn.get_for_update(&key).await?.ok_or(TxnError::Canceled)?);
    txn.put(key, Bytes::copy_from_slice(&pinned.max(ts).0.to_be_bytes())).await
}

/// Returns the timestamp in the value of a pin. A malformed pin protects everything.
pub fn decode(value: &[u8]) -> Timestamp {
    Timestamp(value.try_into().map_or(0, u64::from_be_bytes))
}
