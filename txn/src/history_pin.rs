//! Durable history pins, which keep old row versions readable across restarts and lease changes
//! (invariant `durable-history-pin`).
//!
//! A pin is an ordinary row in [`DbConfig::history_pin_span`](crate::DbConfig::history_pin_span),
//! so it is created and deleted atomically with the state of its user. Every leaseholder reads the
//! pins before it raises its GC threshold, and stays at or below both the oldest pin and the
//! timestamp of that read. A pin that the read missed commits above that timestamp. A pin therefore
//! protects every snapshot that contains it, until it is deleted.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::env::BoxFuture;

use crate::{Db, Scan, Txn, TxnError, TxnOptions};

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

/// Returns the highest GC threshold that the pins allow. Fails if they cannot be read.
pub(crate) fn max_gc_threshold(db: Arc<Db>) -> BoxFuture<'static, Result<Timestamp, TxnError>> {
    Box::pin(async move {
        let Some((start, end)) = db.config.history_pin_span.clone() else { return Ok(Timestamp::MAX) };
        let mut txn = db.begin(TxnOptions { read_only: true, ..TxnOptions::default() });
        txn.begin_statement().await?;
        let (mut scan, mut oldest) = (Scan { start, end, reverse: false }, Timestamp::MAX);
        let mut on_pin = |_: &[u8], value: &[u8]| {
            oldest = oldest.min(decode(value));
            true
        };
        while let Some(next) = txn.scan(&scan, &mut on_pin).await? {
            scan.start = next;
        }
        let read_ts = txn.read_ts().await?;
        txn.rollback().await;
        Ok(oldest.min(read_ts))
    })
}
