//! Forwarding entries, by which a READ COMMITTED statement finds a row whose key has changed since
//! its snapshot. They play the part of PostgreSQL's `t_ctid` chain.
//!
//! A new key looks like a deletion and an insertion. The transaction therefore also stores the new
//! key beside the old one, in the format of a [change log](crate::txn::writes::log) entry. No read
//! sees such an entry, and it is collected together with the last version under the old key. Its
//! topic and log ID are zero, which no log uses. Its number orders the key changes of one
//! transaction.
//!
//! Conversely, a deletion and an insertion of one key by one transaction look like an update. The
//! insertion then writes an entry with an empty new key, which ends the old row. Other deletions
//! need no entry, because the leaseholder finds them among the key's versions.
//!
//! An entry whose new key equals the old one marks a change of another unique key of the row, which
//! matters only to FOR KEY SHARE.

use bytes::Bytes;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_kv::encoding::prefix_end;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::log::LogEntry;
use crate::error::concurrent_update;
use crate::state::buffer::BufferedValue;
use crate::state::forwarding::entry_prefix;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::{LockStrength, LockedVersion, Locking, OnNewer, ReadView, Txn, TxnError, Value, Writes};

/// The topic and the record count.
const HEADER: [u8; 12] = [0; 12];

/// The commit timestamp and the number of an entry. A deletion follows its commit's entries.
type Position = (Timestamp, u32);

/// The newest version of a locked row.
pub struct RowVersion {
    pub key: Bytes,
    pub value: Value,
}

impl Writes {
    /// Keeps the transaction's later key changes in memory, for [`Writes::follow_own_changes`].
    pub fn remember_key_changes(&mut self) {
        self.own_forwardings.get_or_insert_default();
    }

    /// Returns the keys that the transaction has given to the row at `key` since `view`, in order.
    /// The last is empty if the row was deleted and its key reused.
    pub fn follow_own_changes(&self, key: Bytes, view: &ReadView) -> Vec<Bytes> {
        self.own_forwardings.as_ref().map_or_else(Vec::new, |own| own.follow(key, view.point().0))
    }

    /// Records the deletion of a row for [`Writes::may_have_deleted_row`]. `table` is its table's
    /// ID.
    pub fn note_deleted_row(&mut self, table: u32, key: &[u8]) {
        self.deleted_keys.add(table, key);
    }

    /// Returns whether a row that takes the vacant `key` must be preceded by an entry that ends the
    /// old row.
    #[inline]
    pub fn may_have_deleted_row(&mut self, table: u32, key: &[u8]) -> bool {
        !self.deleted_keys.is_empty() && self.deleted_keys.may_contain(table, key)
    }
}

impl Txn {
    /// Records that the row at `old_key`, which the transaction has locked, moves to `new_key`.
    /// An empty `new_key` records that the row that last had the key, if any, was deleted.
    #[boxed]
    pub async fn forward_row(&mut self, old_key: &[u8], new_key: &[u8]) -> Result<(), TxnError> {
        if injected!(self.db.faults(), no_forwarding) {
            return Ok(());
        }
        if let Some(own) = self.writes.own_forwardings.as_mut().filter(|_| old_key != new_key) {
            own.add(self.writes.seq, old_key, new_key);
        }
        let key = [&entry_prefix(old_key)[..], &self.writes.forwarded_rows.to_be_bytes()].concat();
        self.writes.forwarded_rows = self.writes.forwarded_rows.wrapping_add(1);
        self.write(key.into(), BufferedValue::LogEntry([&HEADER[..], new_key].concat().into()), true).await
    }

    /// Locks and returns the newest version of the row that had `key` at `read_ts`, under READ
    /// COMMITTED. Returns `None` if it was deleted, or has moved to a key that `is_in_table`
    /// rejects. The keys on the way stay locked unless they are vacant. `lock` must have
    /// [`OnNewer::Recheck`].
    ///
    /// Fails with [`TxnError::Retry`] while the cluster may have gateways that write no entries.
    #[boxed]
    pub async fn follow_row(
        &mut self,
        mut key: Bytes,
        read_ts: Timestamp,
        lock: Locking,
        is_in_table: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<Option<RowVersion>, TxnError> {
        if cairn_kv::safeguard!(s49_follow_row, !self.db.can_follow_rows()) {
            return Err(concurrent_update(&key));
        }
        let mut position = (read_ts, u32::MAX);
        // Each round consumes one committed entry.
        while is_in_table(&key) {
            let LockedVersion { value, changed_at } = self.get_locked(&key, lock).await?;
            // A tombstone may have been collected.
            let upto = if value.is_some() { changed_at.unwrap_or_default() } else { self.db.now().await? };
            let entries = self.read_forwardings(&key, read_ts.max(position.0.prev()), upto).await?;
            match entries.into_iter().filter(|(at, new_key)| *at > position && *new_key != key).min() {
                Some((_, new_key)) if new_key.is_empty() => break,
                Some(next) => {
                    // The holder of the next key may be about to move the row back.
                    if value.is_none() && !self.may_have_written(&key) {
                        self.release_lock(&key, StrengthSet::NONE, false).await?;
                    }
                    (position, key) = next;
                }
                None => return Ok(value.map(|value| RowVersion { key, value })),
            }
        }
        Ok(None)
    }

    /// Returns the key that other transactions have given to the row that had `key` in `view`, or
    /// `None` like [`Txn::follow_row`]. Unlike that, it ignores the transaction's own writes. If
    /// `locks` is set, it waits for writers and locks the keys; if not, it stops at the snapshot.
    #[boxed]
    pub async fn follow_committed_changes(
        &mut self,
        mut key: Bytes,
        view: &ReadView,
        locks: bool,
        is_in_table: &(dyn Fn(&[u8]) -> bool + Sync),
    ) -> Result<Option<Bytes>, TxnError> {
        // Above READ COMMITTED, a write of a changed row fails.
        let Some(read_ts) = view.read_ts().filter(|_| self.db.can_follow_rows()) else {
            return Ok(Some(key));
        };
        let mut position = (read_ts, u32::MAX);
        // Each round consumes one committed entry.
        while is_in_table(&key) {
            if locks {
                self.get_locked(&key, Locking::rechecked(LockStrength::NO_KEY_UPDATE)).await?;
            }
            if self.is_observed_at(&key, read_ts) {
                return Ok(Some(key));
            }
            let upto = self.read_ts().await?.max(if locks { self.db.now().await? } else { read_ts });
            let entries = self.read_forwardings(&key, read_ts.max(position.0.prev()), upto).await?;
            match entries.into_iter().filter(|(at, new_key)| *at > position && *new_key != key).min() {
                Some((_, new_key)) if new_key.is_empty() => break,
                Some(next) => (position, key) = next,
                None => return Ok(Some(key)),
            }
        }
        Ok(None)
    }

    /// Returns whether the snapshot's row at `key`, which is locked with `strength`, has since had
    /// a change that conflicts with that lock. Not for SERIALIZABLE.
    ///
    /// For KEY SHARE, it can fail like [`Txn::follow_row`].
    #[boxed]
    pub async fn has_row_changed(&mut self, key: &[u8], strength: LockStrength) -> Result<bool, TxnError> {
        if self.is_observed_at_snapshot(key) {
            return Ok(false);
        }
        let lock = Locking { on_newer: OnNewer::Return, ..Locking::from(strength) };
        match self.get_locked(key, lock).await? {
            LockedVersion { value: Some(_), changed_at: Some(upto) }
                if strength == LockStrength::KEY_SHARE =>
            {
                if !self.db.can_follow_rows() {
                    return Err(concurrent_update(key));
                }
                Ok(!self.read_forwardings(key, self.snapshot.read_ts(), upto).await?.is_empty())
            }
            found => Ok(found.changed_at.is_some()),
        }
    }

    /// Returns whether `key` is locked, and its newest version is known to be in the snapshot.
    pub(crate) fn is_observed_at_snapshot(&self, key: &[u8]) -> bool {
        self.is_observed_at(key, self.snapshot.read_ts())
    }

    fn is_observed_at(&self, key: &[u8], read_ts: Timestamp) -> bool {
        let hash = KeyHash::of(key);
        let seen = self.participants.iter().find_map(|state| state.locks.find(key, hash)?.observed.as_ref());
        // A collected tombstone has no timestamp.
        seen.is_some_and(|seen| !seen.ts.is_zero() && seen.ts <= read_ts)
    }

    /// Returns the entries and the first deletion of `key` in `(after, upto]`, with the new keys.
    async fn read_forwardings(
        &mut self,
        key: &[u8],
        after: Timestamp,
        upto: Timestamp,
    ) -> Result<Vec<(Position, Bytes)>, TxnError> {
        let start = entry_prefix(key);
        let (end, start) = (prefix_end(&start).into(), start.into());
        let query = ChangeQuery { start, end, after, upto, selects_logs: true, ..ChangeQuery::default() };
        let (mut reader, mut entries) = (self.db.read_changes(query), Vec::new());
        while let Some(page) = reader.next_page(&self.options.cancel).await? {
            let mut rest = &page[..];
            while let Some(change) = Change::take(&mut rest)? {
                if change.value.is_none() {
                    entries.push(((change.ts, u32::MAX), Bytes::new()));
                    continue;
                }
                let entry = LogEntry::decode(change)?;
                let number = entry.position.last_chunk().expect("a position ends with the number");
                entries.push(((change.ts, u32::from_be_bytes(*number)), Bytes::copy_from_slice(entry.bytes)));
            }
        }
        Ok(entries)
    }
}
