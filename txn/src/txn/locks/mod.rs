//! Object locks and row locks: taking them, releasing them early, and checking that they are still
//! held.
//!
//! Locks on catalog objects may involve several shards ([`crate::gateway::catalog`]).

pub(crate) mod catalog;
pub(crate) mod companion;
pub(crate) mod prefetch;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::moves::following_moves;
use super::routing::TxnParts;
use crate::error::leaseholder_changed;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::participant::LockingRead;
use crate::gateway::participant::remote::DeferredLocks;
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::read::ReadTime;
use crate::leaseholder::commands::lock::SkipLockedParams;
use crate::state::attempt::WORKER_LOCKS_FACTOR;
use crate::state::held_locks::LockRelease;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::{LockKind, LockStrength, Locking, OpaquePlan, PlanValidator, Purpose, Txn, TxnError};
use prefetch::LockPrefetch;

/// The locks that a transaction is about to request. Those that it holds are with its
/// [`crate::Participants`].
#[derive(Default)]
pub struct PendingLocks {
    /// In a multi-shard cluster, object locks that will be taken together with the next row lock.
    deferred: Option<DeferredLocks>,
    /// See [`PendingLocks::set_plan_validator`].
    plan_validator: Option<(Arc<dyn PlanValidator>, OpaquePlan)>,
    /// Set while the running statement expects locks ([`Txn::expect_locks`]).
    prefetch: Option<Box<LockPrefetch>>,
    /// See [`PendingLocks::lock_before_reads`].
    precede_reads: bool,
    timed_out_lock: Option<(Bytes, LockStrength)>,
    /// See [`Txn::lock_under_later_leases`].
    pub(super) forbids_moves: bool,
    /// The keys of [`PendingLocks::set_revocable`], locked or not.
    pub(super) revocable: Vec<Bytes>,
    /// Whether a statement has locked a row for its own sake and not to guard a key, which the
    /// executor records, or has tried to insert a duplicate.
    pub has_locked_row: bool,
}

impl PendingLocks {
    /// Makes the locks of [`Txn::defer_locks`] precede the next snapshot or read, instead of the
    /// next row lock. The statement then sees the commit that it has waited for.
    pub fn lock_before_reads(&mut self) {
        self.precede_reads = true;
    }

    /// Lets [`Txn::revoke_locks`] release the lock that [`Txn::lock`] is about to take on `key`.
    pub fn set_revocable(&mut self, key: Bytes) {
        self.revocable.push(key);
    }

    #[inline]
    pub(crate) fn precede_reads(&self) -> bool {
        self.precede_reads
    }

    /// Names the only plan that relies on [`crate::Snapshot::expect_catalog_version`] or
    /// [`Txn::defer_locks`]. While it is valid, a request that meets a newer catalog version is
    /// repeated under that one.
    pub fn set_plan_validator(&mut self, validator: Option<(Arc<dyn PlanValidator>, OpaquePlan)>) {
        self.plan_validator = validator;
    }

    /// Returns the object and strength of the last [`Txn::lock`] call that timed out.
    pub fn timed_out_lock(&self) -> Option<(Bytes, LockStrength)> {
        self.timed_out_lock.clone()
    }

    #[inline]
    pub(crate) fn begin_statement(&mut self) {
        self.prefetch = None;
    }
}

impl Txn {
    /// Locks an object, identified by arbitrary bytes, until the transaction ends. Waits for
    /// conflicting holders.
    ///
    /// Unlike a row lock, it survives [`Txn::rollback_to`], because plans and reads made under it
    /// may still be in use. The exception is an existence lock ([`Txn::check_references`]).
    pub async fn lock(&mut self, key: &[u8], lock: impl Into<Locking>) -> Result<(), TxnError> {
        if self.options.is_temporary(key) {
            return self.check_running();
        }
        let lock: Locking = lock.into();
        if let Some(referenced) =
            self.db.config.existence_lock_prefix.and_then(|prefix| key.strip_prefix(&[prefix]))
        {
            self.record_existence_request(Bytes::copy_from_slice(referenced), Some(lock.strength));
        }
        following_moves!(self, cairn_kv::outlined(self.lock_once(key, lock)).await)
    }

    async fn lock_once(&mut self, key: &[u8], lock: Locking) -> Result<(), TxnError> {
        let strength = lock.strength;
        self.check_running()?;
        let locked = if self.db.config.is_strong_lock(key, strength)
            || self.db.is_multi_shard() && self.db.config.is_catalog_lock(key)
        {
            self.lock_catalog_object(key, lock).await
        } else {
            self.lock_hashed((key, KeyHash::of(key)), lock, LockKind::Object).await.map(drop)
        };
        if cairn_kv::probe::is_active() && locked.is_ok() && self.db.config.is_catalog_lock(key) {
            self.report(|| TxnEvent::Lock(key, Some(strength.to_wire())));
        }
        if matches!(locked, Err(TxnError::LockTimeout)) {
            self.locks.timed_out_lock = Some((Bytes::copy_from_slice(key), strength));
        }
        locked
    }

    /// Locks a row key, whether or not the row exists. Waits for conflicting holders.
    pub async fn lock_row(&mut self, key: &[u8], lock: impl Into<Locking>) -> Result<(), TxnError> {
        if self.options.is_temporary(key) {
            return self.check_running();
        }
        let lock: Locking = lock.into();
        following_moves!(self, async {
            self.check_running()?;
            self.lock_hashed((key, KeyHash::of(key)), lock, LockKind::Row).await.map(drop)
        })
    }

    /// Releases the locks of [`PendingLocks::set_revocable`], except those on the keys in `kept`.
    /// The keys must not have been written. The commit does not validate what was read under these
    /// locks.
    #[boxed]
    pub async fn revoke_locks(&mut self, kept: &[Bytes]) -> Result<(), TxnError> {
        if self.finished || self.locks.revocable == kept {
            return Ok(());
        }
        let kept: BTreeSet<Bytes> = kept.iter().cloned().collect();
        for at in (0..self.locks.revocable.len()).rev() {
            let key = self.locks.revocable[at].clone();
            if !kept.contains(&key) {
                self.discard_locked_read(&key).await?;
                self.locks.revocable.remove(at);
            }
        }
        Ok(())
    }

    /// Tries to ensure, without a request, that the next [`Txn::try_commit`] holds a shared lock on
    /// `key` if that key's lease changes. It then fails with [`TxnError::Retry`] instead of
    /// following a move, and may be repeated.
    pub fn lock_under_later_leases(&mut self, key: &'static [u8]) -> bool {
        let state = self.participants.at_shard(self.shard_of(key));
        let state = state.filter(|state| state.has_locks() && self.intents.is_none());
        self.locks.forbids_moves = state.is_some_and(|state| state.participant.add_to_report(key));
        self.locks.forbids_moves
    }

    /// Like [`Txn::lock`], but returns false instead of waiting.
    pub async fn try_lock(&mut self, key: &[u8], strength: LockStrength) -> Result<bool, TxnError> {
        match self.lock(key, Locking { waits: false, ..Locking::from(strength) }).await {
            Ok(()) => Ok(true),
            Err(TxnError::LockTimeout) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Locks up to `limit` of the given rows, in order, and returns their positions in `keys`. The
    /// running statement must have read them. Never waits: skips rows that other transactions have
    /// locked or have changed since (SKIP LOCKED).
    ///
    /// Also selects rows that have changed up to `since`, if
    /// given. That requires [`crate::TxnOptions::rechecks_rows`], and the caller must find those
    /// rows with [`Txn::has_row_changed`] (invariant `recheck-changed-rows`).
    pub async fn lock_skip_locked(
        &mut self,
        keys: &[Bytes],
        strength: LockStrength,
        limit: usize,
        since: Option<Timestamp>,
    ) -> Result<Vec<usize>, TxnError> {
        assert!(since.is_none() || self.options.rechecks_rows(), "the other levels cannot use a changed row");
        following_moves!(self, async {
            /// Keys per request.
            const BATCH_SIZE: usize = 256;
            if keys.iter().all(|key| self.options.is_temporary(key)) {
                return Ok((0..limit.min(keys.len())).collect());
            }
            self.check_writable()?;
            // A row that this selects must not be released later as unused.
            self.release_unused_locks().await?;
            let seq = self.writes.seq();
            let (mut found, mut at) = (Vec::new(), 0);
            while at < keys.len() && limit > 0 {
                self.check_running()?;
                let handle = self.route_to_key(&keys[at])?;
                let read_ts = self.snapshot(handle).await?.max(since.unwrap_or_default());
                self.snapshot.note_read();
                let handle = self.make_room_for_locks(handle).await?;
                let is_here = |key: &&Bytes| self.shard_of(key) == handle.shard_id();
                let keys = &keys[at..at + keys[at..].iter().take(BATCH_SIZE).take_while(is_here).count()];
                let remaining = u32::try_from(limit - found.len()).unwrap_or(u32::MAX);
                let request = SkipLockedParams { strength, read_ts, limit: remaining, seq };
                let TxnParts { participant, ctx, locks, .. } = self.parts(handle);
                let mut some = participant.lock_skip_locked(&ctx, locks, keys, request).await?;
                if strength == LockStrength::KEY_SHARE {
                    let chosen: Vec<Bytes> = some.iter().map(|at| keys[*at as usize].clone()).collect();
                    let exist = self.check_references(&chosen, Vec::new()).await?;
                    if since.is_none() {
                        some = some
                            .into_iter()
                            .zip(exist)
                            .filter_map(|(at, exists)| exists.then_some(at))
                            .collect();
                    }
                }
                if since.is_some() && !some.iter().all(|at| self.is_observed_at_snapshot(&keys[*at as usize]))
                {
                    self.snapshot.note_later_read(read_ts);
                }
                found.extend(some.into_iter().map(|position| at + position as usize));
                if found.len() >= limit {
                    break;
                }
                at += keys.len();
            }
            Ok(found)
        })
    }

    /// Reduces a lock to `retained` before the transaction ends. A row must not have been written
    /// under the strengths that are released. A lock that has become an intent remains.
    pub async fn unlock(&mut self, key: &[u8], retained: StrengthSet) -> Result<(), TxnError> {
        self.report(|| TxnEvent::Lock(key, None));
        self.release_lock(key, retained, true).await
    }

    /// Like [`Txn::unlock`]. If `is_read`, the version observed under the lock remains a read.
    #[boxed]
    pub(crate) async fn release_lock(
        &mut self,
        key: &[u8],
        retained: StrengthSet,
        is_read: bool,
    ) -> Result<(), TxnError> {
        following_moves!(self, async {
            let (handle, hash) = (self.route_to_key(key)?, KeyHash::of(key));
            let was_observed = match self.participants[handle].locks.find(key, hash) {
                Some(lock) if lock.strengths() != retained => is_read && lock.observed.is_some(),
                // A request that has failed may have been granted.
                None if self.intents.is_none() && !self.options.is_temporary(key) => false,
                _ => return Ok(()),
            };
            let key = Bytes::copy_from_slice(key);
            self.release_locks(handle, &[LockRelease { key, hash, was_observed, retained }]).await
        })
    }

    /// Returns whether a leaseholder has lost this transaction's locks, for example through a lease
    /// change.
    pub fn has_lost_locks(&self) -> bool {
        !self.moves.is_settled() || self.participants.iter().any(|state| state.participant.is_lost())
    }

    /// Fails if the transaction has lost its locks, or if this node or the leaseholder is
    /// partitioned away. Success means that the locks were held at most
    /// [`crate::LOCK_CHECK_INTERVAL`] ago.
    ///
    /// Needed by callers that send no sequenced request for a long time, such as bulk loads, and so
    /// would not notice that their locks did not survive a lease change
    /// ([`crate::leaseholder::lease::resume`]). Contacts the leaseholder at most a few times per
    /// second.
    ///
    /// If `is_forced`, success means that the locks were held when this call began, which costs one
    /// request to each remote leaseholder.
    #[boxed]
    pub async fn check_locks(&mut self, is_forced: bool) -> Result<(), TxnError> {
        following_moves!(self, async {
            if self.has_lost_locks() {
                return Err(leaseholder_changed());
            }
            let (ctx, participants) = self.all_participants();
            for state in participants {
                cairn_kv::safeguard!(
                    s45_check_locks_once,
                    state.participant.check_alive(&ctx, &mut state.locks, is_forced).await
                )?;
            }
            Ok(())
        })
    }

    /// Locks `key` at the shard that owns it, and returns that participant. If the caller needs the
    /// value and there is no snapshot yet, that is acquired after the lock is granted.
    pub(crate) async fn lock_hashed(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        lock: Locking,
        kind: LockKind,
    ) -> Result<ParticipantHandle, TxnError> {
        self.check_may_lock(lock.strength, kind)?;
        let mut handle = self.route_to_key(key)?;
        if self.locks.deferred.is_some() && kind != LockKind::Object {
            self.assign_deferred_locks(handle, true).await?;
        }
        if self.locks.prefetch.is_some() {
            handle =
                self.prefetch_for_lock(handle, (key, hash), lock, kind == LockKind::RowWithValue).await?;
        }
        self.lock_at_participant(handle, (key, hash), lock, kind).await
    }

    /// Like [`Txn::lock_hashed`], but at the given participant, whichever shard owns the key.
    #[boxed]
    pub(crate) async fn lock_at_participant(
        &mut self,
        handle: ParticipantHandle,
        (key, hash): (&[u8], KeyHash),
        lock: Locking,
        kind: LockKind,
    ) -> Result<ParticipantHandle, TxnError> {
        let (is_multi_shard, strength) = (self.db.is_multi_shard(), lock.strength);
        // Deferred object locks must be awaited here, where distributed deadlock detection runs.
        if self.participants[handle].locks.covers(key, hash, strength)
            && !(is_multi_shard && self.participants[handle].participant.has_deferred_locks())
        {
            return Ok(handle);
        }
        let handle = self.make_room_for_locks(handle).await?;
        let at = if kind == LockKind::RowWithValue && self.participants[handle].participant.is_remote() {
            Some(self.locking_read(handle, lock).await?)
        } else {
            None
        };
        let key = Bytes::copy_from_slice(key);
        let TxnParts { participant, ctx, locks, .. } = self.parts_to_lock(handle, lock);
        let granted = if is_multi_shard {
            let lock = participant.lock(&ctx, locks, (&key, hash), strength, at);
            Box::pin(with_deadlock_detection(ctx.db, ctx.options, lock)).await?
        } else {
            participant.lock(&ctx, locks, (&key, hash), strength, at).await?
        };
        if let Some(ts) = self.confirm(handle, Purpose::Result, granted).await? {
            self.snapshot.advance_unread(ts);
        }
        let since = if kind == LockKind::Object { 0 } else { self.writes.seq() };
        self.participants[handle].locks.record_lock(key, hash, strength, since);
        Ok(handle)
    }

    /// Chooses how a remote leaseholder reads a key that it locks.
    ///
    /// A SERIALIZABLE transaction that has read only under locks can move its snapshot without a
    /// refresh. The leaseholder may then move it when needed, which saves a second request.
    async fn locking_read(
        &mut self,
        handle: ParticipantHandle,
        lock: Locking,
    ) -> Result<LockingRead, TxnError> {
        let may_move = self.has_advancing_snapshot()
            && self.may_pass_updates(lock)
            && !self.snapshot.is_pending()
            && self.snapshot.expected_catalog().is_none()
            && !self.has_read();
        let at = if may_move && self.must_move_for(handle.shard_id()) {
            ReadTime::New
        } else {
            self.read_time(handle).await?
        };
        Ok(LockingRead { at, may_move })
    }

    /// Writes the row locks as intents if there are too many in memory. Returns the participant
    /// with which to continue, because this may follow a move.
    #[inline]
    pub(crate) async fn make_room_for_locks(
        &mut self,
        handle: ParticipantHandle,
    ) -> Result<ParticipantHandle, TxnError> {
        let (held, max) = (self.participants[handle].locks.row_lock_count(), self.db.config.max_locks);
        if held < max || self.options.attempt.is_some() && held / WORKER_LOCKS_FACTOR < max {
            return Ok(handle);
        }
        self.spill_locks().await
    }

    /// Releases or downgrades locks at a participant before the transaction ends.
    pub(crate) async fn release_locks(
        &mut self,
        handle: ParticipantHandle,
        released: &[LockRelease],
    ) -> Result<(), TxnError> {
        if released.is_empty() {
            return Ok(());
        }
        // Versions observed under the released locks become reads at `read_ts`.
        let validate = self.options.tracks_reads() && !injected!(self.db.config.faults, forget_released);
        let read_ts = (validate && self.snapshot.was_acquired()).then(|| self.snapshot.read_ts());
        let TxnParts { participant, ctx, locks, earlier_reads, .. } = self.parts(handle);
        participant.release_locks(&ctx, locks, released, read_ts, earlier_reads).await
    }
}
