//! Locking reads. They return the newest version of a key, and the commit validates it through the
//! lock instead of the read set (invariant `validate-locks`).

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use crate::error::{as_concurrent_update, concurrent_update_by};
use crate::gateway::participant::LockedReadResult;
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::read::ReadTime;
use crate::state::held_locks::ObservedVersion;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::txn::moves::following_moves;
use crate::txn::routing::TxnParts;
use crate::{
    Isolation, LockKind, LockStrength, Locking, OnNewer, Purpose, Read, RetryReason, Txn, TxnError, Value,
};

/// How often [`Txn::get_entry_to_update`] follows a row that moves while it waits.
const MAX_ROW_WAITS: usize = 1_000;

/// The result of [`Txn::get_locked`].
pub struct LockedVersion {
    pub value: Option<Value>,
    /// Set if the key has changed since the snapshot: the commit timestamp of the last change, or a
    /// later one if that is a deletion.
    pub changed_at: Option<Timestamp>,
}

impl Txn {
    /// Locks a key and reads it.
    #[boxed]
    pub async fn get_locked(&mut self, key: &[u8], lock: Locking) -> Result<LockedVersion, TxnError> {
        if let Some(store) = self.options.temp_store_of(key) {
            let (value, _) = store.get(key, (self.id, self.writes.visible_seq(lock.sees_all_writes)))?;
            return Ok(LockedVersion { value, changed_at: None });
        }
        following_moves!(self, self.get_locked_once(key, lock).await)
    }

    /// [`Txn::get_locked`] with an exclusive lock.
    #[inline]
    pub async fn get_for_update(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        Ok(self.get_locked(key, LockStrength::Exclusive.into()).await?.value)
    }

    /// Locks a key that is about to be inserted, and returns whether it already exists.
    #[boxed]
    pub async fn is_duplicate_key(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        // As in PostgreSQL, a duplicate is reported regardless of the snapshot.
        let lock = Locking { on_newer: OnNewer::FindDuplicate, ..Locking::UPSERT };
        let found = self.get_locked(key, lock).await;
        self.locks.has_locked_row |= found.as_ref().is_ok_and(|found| found.value.is_some());
        match found {
            // The key was absent when it was read earlier, so report a read/write dependency rather
            // than a concurrent update.
            Err(TxnError::Retry { key: Some(changed), other_session, .. })
                if changed == key && self.options.isolation == Isolation::Serializable =>
            {
                let reason = RetryReason::ReadWriteConflict;
                Err(TxnError::Retry { reason, key: Some(changed), other_session })
            }
            // A strict transaction is not retried, so check for the duplicate now.
            Err(conflict @ TxnError::Retry { .. })
                if self.options.is_strict && self.options.isolation != Isolation::Serializable =>
            {
                if self.exists_now(key, Read::PLAIN).await? { Ok(true) } else { Err(conflict) }
            }
            found => found.map(|found| found.value.is_some()),
        }
    }

    /// Reads with [`Locking::RECHECKED_UPSERT`] a key that is written only if it is absent.
    ///
    /// An existing row does not stay locked. Others may change it, but under SERIALIZABLE it must
    /// still exist at commit. Does not wait for transactions that have locked the row without
    /// deleting it.
    pub async fn get_to_insert(&mut self, key: &[u8]) -> Result<Option<Value>, TxnError> {
        // Route first, so that the lock is looked up at the shard that owns the key.
        let handle = self.route_to_key(key)?;
        let was_held = self.holds_used_lock(handle, key);
        let lock = Locking::RECHECKED_UPSERT;
        let found = self.get_locked(key, Locking { waits: false, ..lock }).await;
        let is_shared = matches!(found, Err(TxnError::LockTimeout));
        let found = match found {
            Err(TxnError::LockTimeout) => {
                let found =
                    self.get_locked(key, Locking { strength: LockStrength::KEY_SHARE, ..lock }).await?.value;
                if found.is_none() {
                    // Another transaction is inserting the key, and may roll back.
                    if !was_held {
                        self.release_lock(key, StrengthSet::NONE, false).await?;
                    }
                    self.get_locked(key, lock).await?.value
                } else {
                    found
                }
            }
            found => found?.value,
        };
        let is_own = self.may_have_written(key);
        // Keep a lock that was already held, possibly from an earlier attempt of this statement.
        let should_unlock = !is_own && !was_held;
        if found.is_some() && should_unlock && !is_shared && self.unlock_existing_later(key) {
            return Ok(found);
        }
        // A shared lock records no observed version, and it may be released early, so record the
        // key's existence.
        if found.is_some() && (should_unlock || is_shared) {
            if self.options.tracks_reads() {
                self.exists_now(key, Read::PLAIN).await?;
            }
            if should_unlock {
                self.release_lock(key, StrengthSet::NONE, false).await?;
            }
        }
        Ok(found)
    }

    /// Reads the unique index entry `key` with [`Locking::RECHECKED_UPSERT`]. If it exists, also
    /// locks its row with `strength`. `row_of` maps an entry's value to the key of its row.
    ///
    /// A transaction that deletes or moves a row locks the row first and its entries afterwards. To
    /// avoid a deadlock with it, this releases the entry while it waits for the row.
    pub fn get_entry_to_update<'a>(
        &'a mut self,
        key: &'a [u8],
        row_of: &'a (dyn Fn(&[u8]) -> Bytes + Sync),
        strength: LockStrength,
    ) -> cairn_kv::env::BoxFuture<'a, Result<Option<Value>, TxnError>> {
        Box::pin(async move {
            // An enclosing statement has seen the entry, and that read must not be discarded below.
            if self.has_unrecorded_existence(key) {
                self.release_unused_locks().await?;
            }
            let row_lock = Locking { strength, ..Locking::RECHECKED_UPSERT };
            let mut waits_left = if self.may_release_new_lock(key)? { MAX_ROW_WAITS } else { 0 };
            let mut awaited: Option<Bytes> = None;
            loop {
                let entry = self.get_locked(key, Locking::RECHECKED_UPSERT).await?.value;
                let row = entry.as_deref().map(row_of);
                if let Some(former) = awaited.take().filter(|former| Some(former) != row.as_ref()) {
                    self.discard_locked_read(&former).await?;
                }
                let Some(row) = row else { return Ok(None) };
                match self.get_locked(&row, Locking { waits: waits_left == 0, ..row_lock }).await {
                    Err(TxnError::LockTimeout) if waits_left > 0 => waits_left -= 1,
                    locked => return locked.map(|_| entry),
                }
                self.discard_locked_read(key).await?;
                let may_release_row = self.may_release_new_lock(&row)?;
                if self.get_locked(&row, row_lock).await?.value.is_some() {
                    awaited = may_release_row.then_some(row);
                } else if may_release_row {
                    // The holder of the entry may be about to move the row back.
                    self.discard_locked_read(&row).await?;
                }
            }
        })
    }

    /// Releases the lock that the last read of `key` has taken. No result may depend on that read,
    /// because the commit does not validate it.
    pub(crate) async fn discard_locked_read(&mut self, key: &[u8]) -> Result<(), TxnError> {
        self.report(|| TxnEvent::DiscardLockedRead(key));
        self.release_lock(key, StrengthSet::NONE, false).await
    }

    /// Returns false if the transaction has certainly not written `key`.
    pub(crate) fn may_have_written(&self, key: &[u8]) -> bool {
        self.intents.is_some()
            || self.options.is_temporary(key)
            || self.writes.buffer().get(key, SeqNum::MAX).is_some()
    }

    /// Returns whether the transaction has certainly neither locked nor written `key`.
    fn may_release_new_lock(&mut self, key: &[u8]) -> Result<bool, TxnError> {
        if self.may_have_written(key) {
            return Ok(false);
        }
        let handle = self.route_to_key(key)?;
        Ok(!self.holds_used_lock(handle, key))
    }

    /// Returns whether the transaction has a write to the locked `key` that the running statement
    /// does not see, because a nested statement made it. `seen` is the value that the statement
    /// does see.
    pub async fn has_hidden_write(&mut self, key: &[u8], seen: Option<&Value>) -> Result<bool, TxnError> {
        if self.intents.is_none() && !self.options.is_temporary(key) {
            return Ok(self.writes.buffer().get(key, SeqNum::MAX)
                != self.writes.buffer().get(key, self.writes.read_seq()));
        }
        Ok(self.get_locked(key, Locking::RECHECKED_UPSERT).await?.value.as_ref() != seen)
    }

    async fn get_locked_once(&mut self, key: &[u8], lock: Locking) -> Result<LockedVersion, TxnError> {
        self.check_writable()?;
        let (hash, strength) = (KeyHash::of(key), lock.strength);
        let accepts_newer = lock.on_newer == OnNewer::Return
            || lock.on_newer != OnNewer::Advance && self.options.rechecks_rows()
            || self.snapshot.is_exempt_from_snapshot(key);
        if strength > LockStrength::Share {
            self.write_candidates.will_write(hash);
        }
        // Check the buffer first, because taking the lock may flush it.
        let written = self.writes.buffered(key, lock.sees_all_writes).map(|written| written.value().cloned());
        // Lock before acquiring the snapshot, so that a transaction that starts here sees the
        // commit that it waited for.
        let kind = if written.is_none() { LockKind::RowWithValue } else { LockKind::Row };
        let handle = self.lock_hashed((key, hash), lock, kind).await?;
        if let Some(value) = written {
            self.snapshot(handle).await?;
            return Ok(LockedVersion { value, changed_at: None });
        }
        // A timestamp above the snapshot at which to read a newer version. Reusing that of an
        // earlier read saves requests.
        let mut later = Timestamp::ZERO;
        if accepts_newer && !self.snapshot.is_pending() && self.may_have_seen_newer() {
            let lock = self.participants[handle].locks.find(key, hash);
            later = lock.and_then(|lock| lock.observed.as_ref()).map_or(later, |seen| seen.upto);
        }
        let found = loop {
            let at =
                self.read_time(handle).await?.known().map_or(ReadTime::New, |at| ReadTime::At(at.max(later)));
            let TxnParts { participant, ctx, locks, scratch, .. } = self.parts_to_lock(handle, lock);
            let found = participant.read_locked(&ctx, locks, (key, hash), at, scratch).await?;
            let found = self.confirm(handle, Purpose::Result, found).await?;
            if found.newer && accepts_newer {
                later = self.db.now().await?.max(found.ts);
                self.snapshot.note_later_read(later);
                self.options.attempt.iter().for_each(|attempt| attempt.end_random_declines());
                if strength == LockStrength::KEY_SHARE {
                    break found;
                }
            } else if found.newer {
                self.advance_snapshot_past(handle, key, lock, found).await?;
                assert!(found.ts <= self.snapshot.read_ts(), "the snapshot advanced past the version");
            }
            if found.is_recorded {
                break found;
            }
        };
        let value = found.exists.then(|| Bytes::copy_from_slice(&self.scratch));
        if !found.is_own {
            if !accepts_newer {
                self.snapshot.note_read();
            }
            // A KEY SHARE lock lets others change the value, so there is no version to validate.
            if strength != LockStrength::KEY_SHARE {
                let seen = ObservedVersion {
                    ts: found.ts,
                    upto: self.snapshot.read_ts().max(later),
                    slot_version: found.slot_version,
                    version: None,
                };
                self.participants[handle].locks.record_observed(key, hash, seen, value.as_ref());
            }
        }
        if strength != LockStrength::KEY_SHARE {
            let (seq, snapshot) = (self.writes.visible_seq(lock.sees_all_writes), self.snapshot.read_ts());
            self.report(|| TxnEvent::LockedRead { key, value: value.as_ref(), seq, snapshot });
        }
        // A collected tombstone has no timestamp.
        let ts = if found.ts.is_zero() { later } else { found.ts };
        let is_changed = accepts_newer
            && !found.is_own
            && ts > self.snapshot.read_ts()
            && !injected!(self.db.faults(), no_recheck);
        Ok(LockedVersion { value, changed_at: is_changed.then_some(ts) })
    }

    /// Handles a locked key whose version `found` is above the snapshot.
    #[boxed]
    async fn advance_snapshot_past(
        &mut self,
        handle: ParticipantHandle,
        key: &[u8],
        lock: Locking,
        found: LockedReadResult,
    ) -> Result<(), TxnError> {
        // A collected tombstone has no timestamp.
        let min_ts = (!found.ts.is_zero()).then_some(found.ts);
        let moved =
            if self.may_pass_updates(lock) { self.try_advance(handle, min_ts).await } else { Ok(false) };
        match moved {
            Ok(true) => Ok(()),
            Ok(false) => Err(concurrent_update_by(key, found.writer)),
            Err(error) => {
                let is_same_key =
                    matches!(&error, TxnError::Retry { key: Some(changed), .. } if changed == key);
                Err(if is_same_key { as_concurrent_update(error) } else { error })
            }
        }
    }

    /// Returns false if a strict transaction must fail where others advance their snapshot.
    pub(crate) fn may_pass_updates(&self, lock: Locking) -> bool {
        !self.options.has_strict_snapshot() || lock.on_newer == OnNewer::FindDuplicate
    }
}
