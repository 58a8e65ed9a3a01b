//! Prefetches locks, and the values under them.
//!
//! The executor lists the locks that it expects to request, in order ([`Txn::expect_locks`]). When
//! it requests one that the transaction lacks, the gateway also requests those that follow it. Such
//! a batch never queues: each leaseholder stops at the first lock that another transaction holds.
//!
//! A prefetched lock is *unused* until the executor requests it. The transaction releases its
//! unused locks before any request that may wait, and when the statement ends (invariant
//! `no-wait-with-unused-locks`). Transactions that lock rows in a common order therefore still
//! cannot deadlock, and a row that a trigger skips does not stay locked. The exception is a
//! prefetched upgrade of a lock that the transaction already holds. It is kept, because a downgrade
//! would discard the version observed under the lock.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::mvcc::SeqNum;
use futures_util::future::join_all;
use hashbrown::HashMap;

use crate::gateway::participant::RequestContext;
use crate::gateway::participant::confirm::Unconfirmed;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::gateway::read::ReadTime;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::txn::batch::{MAX_BATCH_ITEMS, ShardBatches};
use crate::txn::moves::following_moves;
use crate::txn::routing::TxnParts;
use crate::{ExpectedLock, LockKind, LockStrength, Locking, PendingLocks, Purpose, Read, Txn, TxnError};

/// The batch size shrinks by this factor whenever locks have to be requested a second time. This
/// bounds the wasted work if most rows are contended or mispredicted.
const BATCH_SHRINK_FACTOR: usize = 4;

/// The expected locks of the running statement, and the state of their prefetching.
#[derive(Default)]
pub(crate) struct LockPrefetch {
    /// In the order of use, one per key.
    expected: Vec<ExpectedLock>,
    positions: HashMap<Bytes, usize>,
    /// The nesting depth of the statement that expects the locks.
    depth: usize,
    /// The positions that the last batch covered.
    last_batch: std::ops::Range<usize>,
    /// The first position that the last batch could not lock.
    blocked_at: Option<usize>,
    max_batch_len: usize,
    unused: BTreeMap<Bytes, UnusedLock>,
}

/// Why a held lock is to be released.
#[derive(Clone, Copy, PartialEq)]
enum UnusedLock {
    /// The statement has not requested it.
    Prefetched,
    /// The statement needed it only to see that the row exists ([`Txn::get_to_insert`]).
    RowExists,
}

/// The result of a batch at one participant.
struct BatchOutcome {
    /// The keys on which the transaction held no lock before.
    new_keys: Vec<Bytes>,
    /// The position of the first lock that was not granted.
    blocked_at: Option<usize>,
    /// Stands for the values, which the participant keeps.
    values: Unconfirmed<()>,
}

impl PendingLocks {
    /// Returns whether `key` is in the list of [`Txn::expect_locks`].
    pub fn expects_lock(&self, key: &[u8]) -> bool {
        self.prefetch.as_ref().is_some_and(|prefetch| prefetch.positions.contains_key(key))
    }
}

impl Txn {
    /// Declares the locks that the running statement is likely to request next, in order. Replaces
    /// any earlier list. None may be a lock on a catalog object.
    ///
    /// The statement must call [`Txn::finish_expected_locks`] before it completes.
    pub fn expect_locks(&mut self, mut locks: Vec<ExpectedLock>) {
        locks.retain(|lock| !self.options.is_temporary(&lock.key));
        if locks.len() < 2
            || !locks.iter().any(|lock| {
                self.participants.is_remote_shard(&self.db, &self.options, self.shard_of(&lock.key))
            })
        {
            return;
        }
        let mut prefetch = LockPrefetch {
            depth: self.writes.nesting_depth(),
            max_batch_len: MAX_BATCH_ITEMS,
            unused: self.locks.prefetch.take().map(|earlier| earlier.unused).unwrap_or_default(),
            ..LockPrefetch::default()
        };
        for lock in locks {
            let position = *prefetch.positions.entry(lock.key.clone()).or_insert(prefetch.expected.len());
            match prefetch.expected.get_mut(position) {
                Some(first) => {
                    (first.strength, first.kind) =
                        (first.strength.max(lock.strength), first.kind.max(lock.kind))
                }
                None => prefetch.expected.push(lock),
            }
        }
        self.locks.prefetch = Some(Box::new(prefetch));
    }

    /// Discards the list of [`Txn::expect_locks`] and releases the unused locks, unless the list
    /// belongs to an enclosing statement.
    pub async fn finish_expected_locks(&mut self) -> Result<(), TxnError> {
        if self.locks.prefetch.as_ref().is_some_and(|prefetch| prefetch.depth >= self.writes.nesting_depth())
        {
            self.release_unused_locks().await?;
            self.locks.prefetch = None;
        }
        Ok(())
    }

    /// Releases the prefetched locks that the statement has not requested. The SQL layer must call
    /// this before it waits for anything outside this transaction, such as an advisory lock.
    pub async fn release_unused_locks(&mut self) -> Result<(), TxnError> {
        match self.locks.prefetch.as_mut().filter(|prefetch| !prefetch.unused.is_empty()) {
            Some(prefetch) => {
                let unused = std::mem::take(&mut prefetch.unused);
                following_moves!(self, self.release_at_all_shards(&unused).await)
            }
            None => Ok(()),
        }
    }

    /// Takes the leading weak locks on catalog `objects` that need no waiting, in one request. The
    /// caller must then request all of them with [`Txn::lock`], in the same order.
    #[boxed]
    pub async fn prefetch_object_locks(
        &mut self,
        objects: Vec<(Bytes, LockStrength)>,
    ) -> Result<(), TxnError> {
        following_moves!(self, async {
            let objects = objects.clone();
            let handle = self.last_used();
            self.check_running()?;
            let mut locks = Vec::new();
            for (key, strength) in objects.into_iter().filter(|(key, _)| !self.options.is_temporary(key)) {
                self.check_may_lock(strength, LockKind::Object)?;
                if strength > LockStrength::RowExclusive
                    || self.shard_for_weak_lock(handle, &key, KeyHash::of(&key)) != handle.shard_id()
                {
                    break;
                }
                locks.push((locks.len(), ExpectedLock { key, strength, kind: LockKind::Object }));
            }
            if locks.len() > 1 {
                let (ctx, participants, _) = self.split(Some(handle), Read::PLAIN);
                lock_batch(&mut participants[handle], &ctx, locks, ReadTime::New).await?;
            }
            Ok(())
        })
    }

    /// Takes those of the existence locks that need no waiting, at all their shards in parallel.
    pub(crate) async fn prefetch_existence_locks(
        &mut self,
        locks: &[(Bytes, LockStrength)],
    ) -> Result<(), TxnError> {
        let mut batches = ShardBatches::new();
        for (position, (key, strength)) in locks.iter().enumerate() {
            let lock = ExpectedLock { key: key.clone(), strength: *strength, kind: LockKind::Object };
            if !batches.push(self.shard_of(key), (position, lock), key.len()) {
                break;
            }
        }
        if batches.groups.len() < 2 {
            return Ok(());
        }
        self.take_deferred_locks(true).await?;
        let outcomes = self.lock_at_shards(batches, ReadTime::New).await?;
        outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    /// Returns whether a participant has a lock on `key` that a statement has requested.
    pub(crate) fn holds_used_lock(&self, handle: ParticipantHandle, key: &[u8]) -> bool {
        self.participants[handle].locks.find(key, KeyHash::of(key)).is_some()
            && !self.locks.prefetch.as_ref().is_some_and(|prefetch| prefetch.unused.contains_key(key))
    }

    /// Schedules the lock on an existing row for release with the unused ones, after its existence
    /// is recorded. Returns false if the statement does not batch its locks.
    pub(crate) fn unlock_existing_later(&mut self, key: &[u8]) -> bool {
        let Some(prefetch) = &mut self.locks.prefetch else { return false };
        prefetch.unused.insert(Bytes::copy_from_slice(key), UnusedLock::RowExists);
        true
    }

    /// Returns whether only the lock on `key` protects a read of its existence
    /// ([`Txn::unlock_existing_later`]).
    pub(crate) fn has_unrecorded_existence(&self, key: &[u8]) -> bool {
        let reason = self.locks.prefetch.as_ref().and_then(|prefetch| prefetch.unused.get(key));
        reason == Some(&UnusedLock::RowExists)
    }

    /// Prepares for a request to lock `key` at the given participant: sends a batch if the lock is
    /// expected, and releases the unused locks if the request may still have to wait. `reads`
    /// indicates that the caller needs the value. Returns the participant with which to continue.
    #[boxed]
    pub(crate) async fn prefetch_for_lock(
        &mut self,
        mut handle: ParticipantHandle,
        (key, hash): (&[u8], KeyHash),
        lock: Locking,
        reads: bool,
    ) -> Result<ParticipantHandle, TxnError> {
        let (strength, at) = (lock.strength, self.snapshot.time());
        let TxnParts { participant, ctx, locks, .. } = self.parts_to_lock(handle, lock);
        let is_ready = locks.covers(key, hash, strength)
            && (!reads || participant.has_locked_value(&ctx, key, strength, at));
        if !is_ready && let Some(first) = self.prefetch_state().start_batch(key, strength) {
            self.send_lock_batch(handle, first).await?;
            handle = self.route_to_key(key)?;
        }
        if !self.participants[handle].locks.covers(key, hash, strength) {
            self.release_unused_locks().await?;
            // That may have followed a move.
            handle = self.last_used();
        }
        self.prefetch_state().unused.remove(key);
        Ok(handle)
    }

    fn prefetch_state(&mut self) -> &mut LockPrefetch {
        self.locks.prefetch.as_mut().expect("the statement expects locks")
    }

    /// Sends each shard its batch, in parallel.
    async fn lock_at_shards(
        &mut self,
        mut batches: ShardBatches<(usize, ExpectedLock)>,
        at: ReadTime,
    ) -> Result<Vec<Result<BatchOutcome, TxnError>>, TxnError> {
        let handle = self.open_participants(&batches.shard_ids()).await?;
        // A key on which the transaction has no intent at the latest sequence number has none at
        // any, so its value serves every kind of locking read.
        let (ctx, participants, _) = self.split(Some(handle), Read { sees_all_writes: true, ..Read::PLAIN });
        let mut requests = Vec::new();
        for state in participants.iter_mut() {
            if let Some(locks) = batches.groups.remove(&state.shard_id) {
                requests.push(lock_batch(state, &ctx, locks, at));
            }
        }
        Ok(join_all(requests).await)
    }

    /// Requests the expected locks from position `first` on.
    async fn send_lock_batch(&mut self, handle: ParticipantHandle, first: usize) -> Result<(), TxnError> {
        let (batches, end) = self.next_lock_batch(first);
        self.prefetch_state().last_batch = first..end;
        if batches.items < 2 {
            return Ok(());
        }
        let shard_ids = batches.shard_ids();
        // Table locks may have to wait, so no other shard may grant row locks in the meantime.
        if shard_ids != [handle.shard_id()]
            || self.participants.except(handle).any(|state| state.participant.has_deferred_locks())
        {
            self.take_deferred_locks(true).await?;
        }
        let reads = batches.groups.values().flatten().any(|(_, lock)| lock.kind == LockKind::RowWithValue);
        let at = if reads { self.batch_read_time(&shard_ids).await?.1 } else { ReadTime::New };
        let outcomes = self.lock_at_shards(batches, at).await?;
        let prefetch = self.prefetch_state();
        prefetch.blocked_at = outcomes.iter().flatten().filter_map(|outcome| outcome.blocked_at).min();
        // Even if one shard has failed, the locks from the others must be marked as unused.
        for key in outcomes.iter().flatten().flat_map(|outcome| &outcome.new_keys) {
            prefetch.unused.insert(key.clone(), UnusedLock::Prefetched);
        }
        for outcome in outcomes {
            // Only a batch for a single shard acquires the snapshot.
            self.confirm(self.last_used(), Purpose::Result, outcome?.values).await?;
        }
        Ok(())
    }

    /// Returns the expected locks from `first` on that need a request, with their positions, and
    /// the position at which the batch ends.
    fn next_lock_batch(&self, first: usize) -> (ShardBatches<(usize, ExpectedLock)>, usize) {
        let prefetch = self.locks.prefetch.as_ref().expect("the statement expects locks");
        // A request for a single lock makes room when the limit is reached.
        let held = self.participants.iter().map(|state| state.locks.row_lock_count()).max().unwrap_or(0);
        let max_len = prefetch.max_batch_len.min(self.db.config.max_locks.saturating_sub(held));
        let (mut batches, mut end) = (ShardBatches::new(), first);
        for (position, lock) in prefetch.expected.iter().enumerate().skip(first).take(max_len) {
            end = position + 1;
            let (shard_id, mut lock) = (self.shard_of(&lock.key), lock.clone());
            if lock.kind == LockKind::RowWithValue && self.writes.buffered(&lock.key, false).is_some() {
                lock.kind = LockKind::Row;
            }
            let is_held = |state: &ParticipantState| {
                state.locks.covers(&lock.key, KeyHash::of(&lock.key), lock.strength)
            };
            if lock.kind != LockKind::RowWithValue
                && self.participants.at_shard(shard_id).is_some_and(is_held)
            {
                continue;
            }
            let key_bytes = lock.key.len();
            if !batches.push(shard_id, (position, lock), key_bytes) {
                break;
            }
        }
        (batches, end)
    }

    #[boxed]
    async fn release_at_all_shards(&mut self, unused: &BTreeMap<Bytes, UnusedLock>) -> Result<(), TxnError> {
        let existing: Vec<Bytes> = unused
            .iter()
            .filter(|(_, reason)| **reason == UnusedLock::RowExists)
            .map(|(key, _)| key.clone())
            .collect();
        if self.options.tracks_reads() && !existing.is_empty() {
            let previous = self.last_used().shard_id();
            self.read_references(&existing, Vec::new(), Read::PLAIN).await?;
            self.route_to_shard(previous)?;
        }
        let (ctx, participants) = self.all_participants();
        let mut requests = Vec::new();
        for state in participants {
            let held = unused.keys().filter(|key| state.locks.find(key, KeyHash::of(key)).is_some());
            let held = held.cloned().collect();
            requests.push(state.release_unread(&ctx, held, StrengthSet::NONE));
        }
        join_all(requests).await.into_iter().collect()
    }
}

impl LockPrefetch {
    /// Returns the position at which a batch for this lock begins, or `None` if the lock should be
    /// requested alone.
    fn start_batch(&mut self, key: &[u8], strength: LockStrength) -> Option<usize> {
        let position = *self.positions.get(key)?;
        if self.expected[position].strength < strength || self.blocked_at == Some(position) {
            return None;
        }
        if position < self.last_batch.end {
            let used = position.saturating_sub(self.last_batch.start);
            self.max_batch_len = used.max(self.max_batch_len / BATCH_SHRINK_FACTOR);
        }
        Some(position)
    }
}

/// Takes the leading `locks` that need no waiting at one participant. `ctx.seq` is the sequence
/// number that the row locks belong to.
#[boxed]
async fn lock_batch(
    state: &mut ParticipantState,
    ctx: &RequestContext<'_>,
    locks: Vec<(usize, ExpectedLock)>,
    at: ReadTime,
) -> Result<BatchOutcome, TxnError> {
    let (granted, values) = state.participant.lock_batch(ctx, &mut state.locks, &locks, at).await?;
    let blocked_at = locks.get(granted).map(|(position, _)| *position);
    let mut outcome = BatchOutcome { new_keys: Vec::new(), blocked_at, values };
    for (_, ExpectedLock { key, strength, kind }) in locks.into_iter().take(granted) {
        let hash = KeyHash::of(&key);
        if state.locks.find(&key, hash).is_none() {
            outcome.new_keys.push(key.clone());
        }
        let since: SeqNum = if kind == LockKind::Object { 0 } else { ctx.seq };
        state.locks.record_lock(key, hash, strength, since);
    }
    Ok(outcome)
}
