//! Exported snapshots.

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::rowenc::SNAPSHOT_LOCK;
use cairn_sql_types::Result;
use cairn_txn::{LockStrength, Txn, TxnError};

/// Implements `pg_export_snapshot`: returns the name of the transaction's snapshot, and registers
/// it cluster-wide with a shared lock that ends with the transaction.
#[boxed]
pub async fn export_snapshot(txn: &mut Txn) -> Result<String> {
    txn.fix_snapshot().await?;
    let ts = txn.read_ts().await?;
    match txn.lock(&snapshot_lock(ts), LockStrength::AccessShare).await {
        // A historical transaction takes no locks, so it cannot authorize others to read its time.
        Ok(()) | Err(TxnError::ReadOnly) => Ok(format_snapshot_name(ts)),
        Err(error) => Err(error.into()),
    }
}

pub fn snapshot_lock(ts: Timestamp) -> Bytes {
    [&[SNAPSHOT_LOCK][..], &ts.0.to_be_bytes()].concat().into()
}

/// Formats a snapshot identifier in PostgreSQL's form.
pub fn format_snapshot_name(ts: Timestamp) -> String {
    format!("{:08X}-{:08X}-1", ts.0 >> 32, ts.0 as u32)
}

/// Parses a snapshot identifier. Returns `None` if it is malformed.
pub fn parse_snapshot_name(name: &str) -> Option<Timestamp> {
    let mut parts = name.split('-').map(|part| u32::from_str_radix(part, 16).ok());
    let (high, low) = (parts.next()??, parts.next()??);
    let ts = Timestamp(u64::from(high) << 32 | u64::from(low));
    (format_snapshot_name(ts) == name).then_some(ts)
}
