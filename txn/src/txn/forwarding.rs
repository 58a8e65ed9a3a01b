//! Forwarding entries, by which a READ COMMITTED statement finds a row whose key has changed since
//! its snapshot. They play the part of PostgreSQL's `t_ctid` chain.
//!
//! A new key looks like a deletion and an insertion. The transaction therefore also stores the new
//! key beside the old one, in the format of a [change log](super::log) entry. No read sees such an
//! entry, and it is collected together with the last version under the old key. Its topic and log
//! ID are zero, which no log uses. Its number orders the key changes of one transaction.

use bytes::Bytes;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_kv::encoding::prefix_end;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::{LogEntry, Txn, Value};
use crate::cluster_version::ROW_FORWARDING;
use crate::error::concurrent_update;
use crate::state::buffer::BufferedValue;
use crate::state::forwarding::entry_prefix;
use crate::{LockStrength, LockedVersion, TxnError};

/// The topic and the record count.
const HEADER: [u8; 12] = [0; 12];

/// The commit timestamp and the number of an entry.
type Position = (Timestamp, u32);

/// The newest version of a locked row.
pub struct RowVersion {
    pub key: Bytes,
    pub value: Value,
}

impl Txn {
    /// Records that the row at `old_key`, which the transaction has locked, moves to `new_key`.
    #[boxed]
    pub async fn forward_row(&mut self, old_key: &[u8], new_key: &[u8]) -> Result<(), TxnError> {
        if injected!(self.db.faults(), no_forwarding) {
            return Ok(());
        }
        let key = [&entry_prefix(old_key)[..], &self.forwarded_rows.to_be_bytes()].concat();
        self.forwarded_rows = self.forwarded_rows.wrapping_add(1);
        self.write(key.into(), BufferedValue::LogEntry([&HEADER[..], new_key].concat().into()), true).await
    }

    /// Locks and returns the newest version of the row that had `key` at `read_ts`, under READ
    /// COMMITTED. Returns `None` if it was deleted, or has moved to a key that `is_in_table`
    /// rejects. The keys on the way stay locked.
    ///
    /// Fails with [`TxnError::Retry`] while the cluster may have gateways that write no entries.
    #[boxed]
    pub async fn follow_row(
        &mut self,
        mut key: Bytes,
        read_ts: Timestamp,
        strength: LockStrength,
        is_in_table: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<Option<RowVersion>, TxnError> {
        if self.db.cluster_version() < ROW_FORWARDING {
            return Err(concurrent_update(&key));
        }
        let mut position = (read_ts, u32::MAX);
        // Each round consumes one committed entry.
        while is_in_table(&key) {
            let LockedVersion { value, changed_at } = self.lock_latest(&key, strength).await?;
            // A tombstone may have been collected.
            let upto = if value.is_some() { changed_at.unwrap_or_default() } else { self.db.now().await? };
            match self.next_forwarding(&key, (read_ts, upto), position).await? {
                Some(next) => (position, key) = next,
                None => return Ok(value.map(|value| RowVersion { key, value })),
            }
        }
        Ok(None)
    }

    /// Returns the first entry of `key` in `(after, upto]` that follows `previous`, with the new
    /// key.
    async fn next_forwarding(
        &mut self,
        key: &[u8],
        (after, upto): (Timestamp, Timestamp),
        previous: Position,
    ) -> Result<Option<(Position, Bytes)>, TxnError> {
        let start = entry_prefix(key);
        let (end, start) = (prefix_end(&start).into(), start.into());
        let query = ChangeQuery { start, end, after, upto, selects_logs: true, ..ChangeQuery::default() };
        let (mut reader, mut first) = (self.db.read_changes(query), None);
        while let Some(page) = reader.next_page(&self.options.cancel).await? {
            let mut rest = &page[..];
            while let Some(change) = Change::take(&mut rest)? {
                let entry = LogEntry::decode(change)?;
                let number = entry.position.last_chunk().expect("a position ends with the number");
                let position = (change.ts, u32::from_be_bytes(*number));
                if position > previous && first.as_ref().is_none_or(|(known, _)| position < *known) {
                    first = Some((position, Bytes::copy_from_slice(entry.bytes)));
                }
            }
        }
        Ok(first)
    }
}
