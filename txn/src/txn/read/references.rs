//! Existence checks for foreign keys.
//!
//! A referencing row needs only that its parent key exists at commit. The parent's value may
//! change, and the key need not have existed at the transaction's snapshot. So the check reads the
//! latest committed state, and the commit repeats it at the commit timestamp, at every isolation
//! level ([`crate::leaseholder::commands::refresh`]). A transaction that deletes the key afterwards
//! has a later timestamp and finds the referencing row.
//!
//! To make the two wait for each other instead of failing, the key's existence has a lock of its
//! own. The referencing transaction takes it shared and the deleting one exclusively. Updates of
//! the parent's value do not take it.
//!
//! Thousands of rows in one transaction may reference the same few keys, as when restoring a dump.
//! A key that was verified once stays verified until the transaction deletes it or rolls back to a
//! savepoint.
//!
//! A rollback to a savepoint releases the existence locks requested since. Below SERIALIZABLE, the
//! commit then no longer requires those keys to exist.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::injected;
use hashbrown::HashTable;

use super::ReadTarget;
use crate::error::read_write_conflict;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::state::held_locks::LockRelease;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::txn::moves::following_moves;
use crate::txn::routing::TxnParts;
use crate::{LockStrength, Purpose, Read, Savepoint, Txn, TxnError, Writes};

/// The cache is cleared when it reaches this many keys.
const MAX_VERIFIED_KEYS: usize = 1 << 16;

/// A request to check that a key exists, or to take its existence lock.
///
/// Participants hold existence locks as object locks, because they must not become intents, so
/// only these records tell which savepoint a lock belongs to.
pub(crate) struct ExistenceRequest {
    pub(crate) seq: SeqNum,
    /// The referenced key, without the prefix of its lock.
    pub(crate) key: Bytes,
    /// `None` for a check that takes no existence lock.
    pub(crate) strength: Option<LockStrength>,
}

/// Keys that the transaction has found to exist, and that no other transaction can delete before it
/// ends.
#[derive(Default)]
pub struct VerifiedKeys {
    keys: HashTable<(KeyHash, Bytes)>,
    /// The sequence number of the transaction's last deletion.
    last_delete_seq: SeqNum,
}

impl VerifiedKeys {
    /// Returns whether `key` is certain to exist when the transaction with these `writes` commits.
    /// Checking a reference to it then takes no request.
    pub fn covers(&self, key: &[u8], writes: &Writes, read: Read) -> bool {
        match writes.buffered(key, read.sees_all_writes) {
            Some(written) => written.value().is_some(),
            None => self.contains(key),
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        !self.keys.is_empty() && self.keys.find(KeyHash::of(key).0, |(_, known)| known == key).is_some()
    }

    /// Records that `key` exists, as read with the transaction's own writes up to `seen`.
    fn add(&mut self, key: Bytes, hash: KeyHash, seen: SeqNum) {
        // The read may have returned a key that the transaction has deleted since.
        if self.last_delete_seq > seen {
            return;
        }
        if self.keys.len() >= tunable!(MAX_VERIFIED_KEYS) {
            self.keys.clear();
        }
        let entry = self.keys.entry(hash.0, |(_, known)| *known == key, |(hash, _)| hash.0);
        entry.or_insert((hash, key));
    }

    /// Records that the transaction deletes `key`.
    pub(crate) fn delete(&mut self, key: &[u8], seq: SeqNum) {
        self.last_delete_seq = seq;
        if !self.keys.is_empty()
            && let Ok(entry) = self.keys.find_entry(KeyHash::of(key).0, |(_, known)| known == key)
        {
            entry.remove();
        }
    }

    /// Forgets all keys after a rollback, which may have undone their insertion.
    pub(crate) fn clear(&mut self) {
        self.keys.clear();
    }
}

impl Txn {
    /// Returns whether each of `keys` exists now, including the transaction's own writes. The
    /// commit fails unless those that exist still do then.
    ///
    /// `locks` is empty, or has the existence lock key for each of `keys`. A transaction that
    /// deletes a key must first take its existence lock exclusively.
    pub async fn check_references(
        &mut self,
        keys: &[Bytes],
        locks: Vec<Bytes>,
    ) -> Result<Vec<bool>, TxnError> {
        self.find_references(keys, locks, Read::PLAIN).await
    }

    /// [`Txn::check_references`] for one key, without a lock.
    pub(crate) async fn exists_now(&mut self, key: &[u8], read: Read) -> Result<bool, TxnError> {
        Ok(self.find_references(&[Bytes::copy_from_slice(key)], Vec::new(), read).await? == [true])
    }

    #[boxed]
    async fn find_references(
        &mut self,
        keys: &[Bytes],
        locks: Vec<Bytes>,
        read: Read,
    ) -> Result<Vec<bool>, TxnError> {
        if keys.iter().all(|key| self.options.is_temporary(key))
            || injected!(self.db.config.faults, unlocked_references)
        {
            let mut found = Vec::with_capacity(keys.len());
            let mut visit = |_: usize, value: Option<&[u8]>| {
                found.push(value.is_some());
                true
            };
            self.get_many(keys, read, &mut visit).await?;
            return Ok(found);
        }
        self.check_writable()?;
        let mut found: Vec<bool> =
            keys.iter().map(|key| self.verified_keys.covers(key, &self.writes, read)).collect();
        let mut unverified: Vec<usize> = (0..keys.len()).filter(|position| !found[*position]).collect();
        unverified.retain(|&position| {
            let key = &keys[position];
            if locks.get(position).is_some_and(|lock| self.assume_reference(key, lock)) {
                found[position] = true;
                return false;
            }
            self.record_existence_request(key.clone(), locks.get(position).map(|_| LockStrength::Share));
            // A worker could not return a lock in a copy to its gateway.
            let lock = locks.get(position).filter(|_| self.options.attempt.is_none());
            let Some(exists) = lock.and_then(|lock| self.check_reference_in_copy(key, lock)) else {
                self.note_unleased_read(key);
                return true;
            };
            if exists {
                self.verified_keys.add(key.clone(), KeyHash::of(key), self.writes.read_seq());
            }
            found[position] = exists;
            false
        });
        if unverified.is_empty() {
            return Ok(found);
        }
        let to_check: Vec<Bytes> = unverified.iter().map(|position| keys[*position].clone()).collect();
        let locks: Vec<(Bytes, LockStrength)> = unverified
            .iter()
            .filter_map(|position| Some((locks.get(*position)?.clone(), LockStrength::Share)))
            .collect();
        if !locks.is_empty() {
            self.release_unused_locks().await?;
        }
        for (position, exists) in
            unverified.into_iter().zip(self.read_references(&to_check, locks, read).await?)
        {
            found[position] = exists;
        }
        Ok(found)
    }

    /// Implements [`Txn::check_references`] for keys that are not verified yet; at least one.
    pub(crate) async fn read_references(
        &mut self,
        to_check: &[Bytes],
        locks: Vec<(Bytes, LockStrength)>,
        read: Read,
    ) -> Result<Vec<bool>, TxnError> {
        following_moves!(self, async {
            let locks = locks.clone();
            let mut found = vec![false; to_check.len()];
            let are_locked = locks.len() == to_check.len();
            let now = self.lock_to_read(locks, to_check).await?;
            for (number, key) in to_check.iter().enumerate() {
                self.maybe_yield(1).await;
                if self.writes.buffered(key, read.sees_all_writes).is_some() {
                    // The transaction itself has deleted the key.
                    continue;
                }
                let mut target = ReadTarget::Key(key, &to_check[number..]);
                let point = cairn_kv::outlined(
                    self.read_once(&mut target, read.with_purpose(Purpose::Reference(now))),
                )
                .await?;
                if point.exists && (point.is_own || are_locked) {
                    self.verified_keys.add(
                        key.clone(),
                        KeyHash::of(key),
                        self.writes.visible_seq(read.sees_all_writes),
                    );
                }
                found[number] = point.exists;
            }
            Ok(found)
        })
    }

    /// Fails unless the referenced keys exist at the snapshot, which is where a transaction without
    /// writes serializes.
    ///
    /// This is needed if the snapshot has moved, because a refresh does not check these keys, or if
    /// they were found at a later time for writes that have since been undone.
    #[boxed]
    pub(crate) async fn validate_references_at_snapshot(&mut self) -> Result<(), TxnError> {
        self.surrender_leases(|_| true).await?;
        let mut keys: Vec<Bytes> = Vec::new();
        for state in self.all_participants().1 {
            for read in state.earlier_reads.referenced().chain(state.reads.referenced()) {
                keys.push(Bytes::copy_from_slice(read.key));
            }
        }
        let mut gone = None;
        let mut visit = |position: usize, value: Option<&[u8]>| {
            gone = value.is_none().then_some(position);
            gone.is_none()
        };
        self.get_many(&keys, Read::PLAIN, &mut visit).await?;
        safeguard!(
            unchecked_read_only_references,
            gone.map_or(Ok(()), |position| Err(read_write_conflict(&keys[position])))
        )
    }

    /// Locks objects at the shards that own them, and returns a timestamp for reading `keys`. It is
    /// above every commit of the previous lock holders at the keys' shards.
    #[boxed]
    async fn lock_to_read(
        &mut self,
        locks: Vec<(Bytes, LockStrength)>,
        keys: &[Bytes],
    ) -> Result<Timestamp, TxnError> {
        let handle = self.route_to_key(&keys[0])?;
        let state = &self.participants[handle];
        let is_here = |key: &Bytes| self.shard_of(key) == state.shard_id;
        let is_new = |(key, _): &(Bytes, LockStrength)| {
            is_here(key) && state.locks.find(key, KeyHash::of(key)).is_none()
        };
        if !self.db.is_multi_shard()
            || !locks.is_empty() && locks.iter().all(is_new) && keys.iter().all(is_here)
        {
            let TxnParts { participant, ctx, locks: held, cache, .. } = self.parts(handle);
            let lock = participant.lock_objects(&ctx, held, locks, (keys, cache));
            let read_ts = with_deadlock_detection(ctx.db, ctx.options, lock).await?;
            return if let Some(ts) = read_ts { Ok(ts) } else { ctx.db.now().await };
        }
        self.lock_by_shard(locks).await?;
        self.get_timestamp_for_keys(keys).await
    }

    /// Takes existence locks at the shards that own them.
    pub(crate) async fn lock_by_shard(
        &mut self,
        mut locks: Vec<(Bytes, LockStrength)>,
    ) -> Result<(), TxnError> {
        self.prefetch_existence_locks(&locks).await?;
        locks.sort_by_cached_key(|(key, _)| self.shard_of(key));
        while let Some((first, _)) = locks.first() {
            let handle = self.route_to_key(first)?;
            let is_other_shard = |(key, _): &(Bytes, LockStrength)| self.shard_of(key) != handle.shard_id();
            let others = locks.iter().position(is_other_shard).unwrap_or(locks.len());
            let rest = locks.split_off(others);
            let TxnParts { participant, ctx, locks: held, cache, .. } = self.parts(handle);
            let lock =
                participant.lock_objects(&ctx, held, std::mem::replace(&mut locks, rest), (&[], cache));
            with_deadlock_detection(ctx.db, ctx.options, lock).await?;
        }
        Ok(())
    }

    pub(crate) fn record_existence_request(&mut self, key: Bytes, strength: Option<LockStrength>) {
        self.existence_requests.push(ExistenceRequest { seq: self.writes.seq(), key, strength });
    }

    /// Releases the existence locks that only requests after `savepoint` need, and forgets the keys
    /// that only those have referenced. Can be repeated after an error.
    #[boxed]
    pub(crate) async fn undo_existence_requests(&mut self, savepoint: Savepoint) -> Result<(), TxnError> {
        let kept = self.existence_requests.partition_point(|request| request.seq <= savepoint.0);
        let (earlier, later) = self.existence_requests.split_at(kept);
        let Some(prefix) = self.db.config.existence_lock_prefix.filter(|_| !later.is_empty()) else {
            return Ok(());
        };
        let mut unreferenced: BTreeSet<Bytes> = later.iter().map(|request| request.key.clone()).collect();
        let mut retained: BTreeMap<Bytes, StrengthSet> =
            unreferenced.iter().map(|key| (key.clone(), StrengthSet::NONE)).collect();
        for ExistenceRequest { key, strength, .. } in earlier {
            if let Some(retained) = retained.get_mut(key) {
                *retained = strength.map_or(*retained, |strength| retained.strengthened(strength));
                unreferenced.remove(key);
            }
        }
        // A recall may already have passed the locks under a read lease on to the leaseholder.
        self.surrender_leases(|lease| unreferenced.iter().any(|key| lease.get(key).is_some())).await?;
        let retained: BTreeMap<Bytes, StrengthSet> = retained
            .into_iter()
            .map(|(key, strengths)| ([&[prefix], &key[..]].concat().into(), strengths))
            .collect();
        // Under SERIALIZABLE, the transaction may still act on having found the keys.
        let keeps_references = self.options.tracks_reads();
        for index in 0..self.participants.count() {
            let handle = self.participants.use_index(index);
            let state = &mut self.participants[handle];
            if !keeps_references {
                state.reads.remove_referenced(&unreferenced);
                state.earlier_reads.remove_referenced(&unreferenced);
            }
            // The locks of a failed request would be sent again, and some may have been granted.
            let failed = state.participant.cancel_deferred_locks(|key| retained.contains_key(key));
            let mut released = Vec::new();
            for (key, retained) in &retained {
                let hash = KeyHash::of(key);
                let retained = match state.locks.find(key, hash) {
                    Some(lock) if lock.strengths().iter().any(|held| !retained.covers(held)) => *retained,
                    None if failed.iter().any(|(failed, _)| failed == key) => StrengthSet::NONE,
                    _ => continue,
                };
                released.push(LockRelease { key: key.clone(), hash, was_observed: false, retained });
            }
            self.release_locks(handle, &released).await?;
        }
        self.existence_requests.truncate(kept);
        Ok(())
    }
}
