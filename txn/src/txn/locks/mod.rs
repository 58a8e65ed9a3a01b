//! Object locks and row locks: taking them, releasing them early, and checking that they are still
//! held.
//!
//! Locks on catalog objects may involve several shards ([`crate::gateway::catalog`]).

pub(crate) mod insert;
pub(crate) mod prefetch;

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::moves::following_moves;
use crate::error::leaseholder_changed;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::participant::{LockingRead, Participant, TxnParts};
use crate::leaseholder::commands::lock::SkipLockedParams;
use crate::state::held_locks::LockRelease;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::{Isolation, LockStrength, Txn, TxnError};

impl Txn {
    /// Locks an object, identified by arbitrary bytes, until the transaction ends. Waits for
    /// conflicting holders.
    ///
    /// Unlike a row lock, it survives [`Txn::rollback_to`], because plans and reads made under it
    /// may still be in use. The exception is an existence lock ([`Txn::check_references`]).
    pub async fn lock(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        if let Some(referenced) =
            self.db.config.existence_lock_prefix.and_then(|prefix| key.strip_prefix(&[prefix]))
        {
            self.record_existence_request(Bytes::copy_from_slice(referenced), Some(strength));
        }
        following_moves!(self, self.lock_once(key, strength).await)
    }

    async fn lock_once(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        self.check_running()?;
        let locked = if self.db.config.is_strong_lock(key, strength)
            || self.db.is_multi_shard() && self.db.config.is_catalog_lock(key)
        {
            self.lock_catalog_object(key, strength).await
        } else {
            self.lock_hashed(key, KeyHash::of(key), strength, 0, false).await.map(drop)
        };
        if cairn_kv::probe::is_active() && locked.is_ok() && self.db.config.is_catalog_lock(key) {
            self.report(|| TxnEvent::Lock(key, Some(strength.to_wire())));
        }
        if matches!(locked, Err(TxnError::LockTimeout)) {
            self.timed_out_lock = Some((Bytes::copy_from_slice(key), strength));
        }
        locked
    }

    /// Returns the object and strength of the last [`Txn::lock`] call that timed out.
    pub fn timed_out_lock(&self) -> Option<(Bytes, LockStrength)> {
        self.timed_out_lock.clone()
    }

    /// Locks a row key, whether or not the row exists. Waits for conflicting holders.
    pub async fn lock_row(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        following_moves!(self, self.lock_row_once(key, strength).await)
    }

    async fn lock_row_once(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        self.check_running()?;
        self.lock_hashed(key, KeyHash::of(key), strength, self.write_seq, false).await.map(drop)
    }

    /// Like [`Txn::lock`], but returns false instead of waiting.
    pub async fn try_lock(&mut self, key: &[u8], strength: LockStrength) -> Result<bool, TxnError> {
        let timeout = self.set_lock_timeout(Some(Duration::ZERO));
        let outcome = self.lock(key, strength).await;
        self.set_lock_timeout(timeout);
        match outcome {
            Ok(()) => Ok(true),
            Err(TxnError::LockTimeout) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Locks up to `limit` of the given rows, in order, and returns their positions in `keys`. The
    /// running statement must have read them. Never waits: skips rows that other transactions have
    /// locked or have changed since (SKIP LOCKED).
    pub async fn lock_skip_locked(
        &mut self,
        keys: &[Bytes],
        strength: LockStrength,
        limit: usize,
    ) -> Result<Vec<usize>, TxnError> {
        self.lock_skip_locked_since(keys, strength, limit, None).await
    }

    /// Like [`Txn::lock_skip_locked`], but also selects rows that have changed up to `since`, if
    /// given. That requires [`Txn::rechecks_rows`], and the caller must find those rows with
    /// [`Txn::has_row_changed`] (invariant `recheck-changed-rows`).
    pub async fn lock_skip_locked_since(
        &mut self,
        keys: &[Bytes],
        strength: LockStrength,
        limit: usize,
        since: Option<Timestamp>,
    ) -> Result<Vec<usize>, TxnError> {
        assert!(since.is_none() || self.rechecks_rows(), "the other levels cannot use a changed row");
        following_moves!(self, self.lock_skip_locked_once(keys, strength, limit, since).await)
    }

    async fn lock_skip_locked_once(
        &mut self,
        keys: &[Bytes],
        strength: LockStrength,
        limit: usize,
        since: Option<Timestamp>,
    ) -> Result<Vec<usize>, TxnError> {
        /// Keys per request.
        const BATCH_SIZE: usize = 256;
        self.check_writable()?;
        // A row that this selects must not be released later as unused.
        self.release_unused_locks().await?;
        let seq = self.write_seq;
        let (mut found, mut at) = (Vec::new(), 0);
        while at < keys.len() && limit > 0 {
            self.check_running()?;
            let handle = self.route_to_key(&keys[at])?;
            let read_ts = self.snapshot(handle).await?.max(since.unwrap_or_default());
            self.statement.has_read = true;
            let handle = self.make_room_for_locks(handle).await?;
            let keys = self.prefix_in_shard(&keys[at..keys.len().min(at + BATCH_SIZE)], handle.shard_id());
            let remaining = u32::try_from(limit - found.len()).unwrap_or(u32::MAX);
            let request = SkipLockedParams { strength, read_ts, limit: remaining, seq };
            let TxnParts { participant, ctx, locks, .. } = self.parts(handle);
            let mut some = participant.lock_skip_locked(&ctx, locks, keys, request).await?;
            if strength == LockStrength::KEY_SHARE {
                let chosen: Vec<Bytes> = some.iter().map(|at| keys[*at as usize].clone()).collect();
                let exist = self.check_references(&chosen, Vec::new()).await?;
                if since.is_none() {
                    some =
                        some.into_iter().zip(exist).filter_map(|(at, exists)| exists.then_some(at)).collect();
                }
            }
            if since.is_some() && !some.iter().all(|at| self.is_observed_at_snapshot(&keys[*at as usize])) {
                self.snapshot.max_other_read_ts = self.snapshot.max_other_read_ts.max(read_ts);
            }
            found.extend(some.into_iter().map(|position| at + position as usize));
            if found.len() >= limit {
                break;
            }
            at += keys.len();
        }
        Ok(found)
    }

    /// Marks the following reads as a search for rows to pass to [`Txn::lock_skip_locked`], or ends
    /// the search. A search omits rows whose commit is in flight instead of waiting for them.
    ///
    /// Under SERIALIZABLE a search is an ordinary read: the transaction may act on what it did not
    /// find, so it must see its whole snapshot and validate it.
    pub fn set_skip_locked_scan(&mut self, enabled: bool) {
        self.statement.is_skip_locked_scan = enabled && !self.tracks_reads();
    }

    pub fn is_skip_locked_scan(&self) -> bool {
        self.statement.is_skip_locked_scan
    }

    /// Releases an object lock before the transaction ends, or downgrades it to `retained`.
    pub async fn unlock(&mut self, key: &[u8], retained: Option<LockStrength>) -> Result<(), TxnError> {
        self.report(|| TxnEvent::Lock(key, None));
        following_moves!(self, self.unlock_once(key, retained).await)
    }

    async fn unlock_once(&mut self, key: &[u8], retained: Option<LockStrength>) -> Result<(), TxnError> {
        let handle = self.route_to_key(key)?;
        let (key, hash) = (Bytes::copy_from_slice(key), KeyHash::of(key));
        let retained = retained.map_or(StrengthSet::NONE, StrengthSet::of);
        self.release_locks(handle, &[LockRelease { key, hash, was_observed: false, retained }]).await
    }

    /// Returns the strengths with which the transaction holds `key` in a lock table.
    pub fn held_strengths(&self, key: &[u8]) -> StrengthSet {
        let hash = KeyHash::of(key);
        let lock = self.participants.iter().find_map(|state| state.locks.find(key, hash));
        lock.map_or(StrengthSet::NONE, |lock| lock.strengths())
    }

    /// Reduces a row lock to `retained`, an earlier result of [`Txn::held_strengths`]. The row must
    /// not have been written since. A lock that has become an intent remains.
    #[boxed]
    pub async fn restore_row_lock(&mut self, key: &Bytes, retained: StrengthSet) -> Result<(), TxnError> {
        following_moves!(self, self.restore_row_lock_once(key, retained).await)
    }

    async fn restore_row_lock_once(&mut self, key: &Bytes, retained: StrengthSet) -> Result<(), TxnError> {
        let (handle, hash) = (self.route_to_key(key)?, KeyHash::of(key));
        let was_observed = match self.participants[handle].locks.find(key, hash) {
            Some(lock) if lock.strengths() != retained => lock.observed.is_some(),
            _ => return Ok(()),
        };
        self.release_locks(handle, &[LockRelease { key: key.clone(), hash, was_observed, retained }]).await
    }

    /// Returns whether the transaction holds row locks, as opposed to object locks only.
    pub fn has_locked_rows(&self) -> bool {
        self.participants.iter().any(|state| state.locks.row_lock_count() > 0)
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
    pub async fn check_locks_held(&mut self) -> Result<(), TxnError> {
        self.check_locks(false).await
    }

    /// Like [`Txn::check_locks_held`], but success means that the locks were held when this call
    /// began. Costs one request to each remote leaseholder.
    pub async fn verify_locks(&mut self) -> Result<(), TxnError> {
        self.check_locks(true).await
    }

    async fn check_locks(&mut self, is_forced: bool) -> Result<(), TxnError> {
        following_moves!(self, self.check_locks_once(is_forced).await)
    }

    async fn check_locks_once(&mut self, is_forced: bool) -> Result<(), TxnError> {
        if self.has_lost_locks() {
            return Err(leaseholder_changed());
        }
        if self.db.store().is_alone() && !self.participants[self.last_used()].participant.is_remote() {
            return Ok(());
        }
        let (ctx, participants) = self.all_participants();
        for state in participants {
            match &mut state.participant {
                // A partitioned leaseholder keeps running until it learns of its successor, which
                // may have granted the locks to others.
                Participant::Local(local) => {
                    // Use the clock reading, not the last timestamp issued, which is old if the
                    // process was paused.
                    let now = ctx.db.store().hlc().reading();
                    local.leaseholder.confirm_read(now, &ctx.options.cancel).await?;
                }
                Participant::Remote(remote) => remote.check_alive(&ctx, &mut state.locks, is_forced).await?,
            }
        }
        Ok(())
    }

    /// Locks `key` at the shard that owns it, and returns that participant. `since` is the sequence
    /// number that the lock belongs to, or zero for an object lock.
    ///
    /// `reads` indicates that the caller reads the key's newest version next. If there is no
    /// snapshot yet, it is acquired after the lock is granted.
    pub(crate) async fn lock_hashed(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        since: SeqNum,
        reads: bool,
    ) -> Result<ParticipantHandle, TxnError> {
        self.check_may_lock(strength, since)?;
        let mut handle = self.route_to_key(key)?;
        if self.deferred_locks.is_some() && since > 0 {
            self.assign_deferred_locks(handle, true).await?;
        }
        if self.lock_prefetch.is_some() {
            handle = self.prefetch_for_lock(handle, (key, hash), strength, reads).await?;
        }
        self.lock_at_participant(handle, key, hash, strength, since, reads).await
    }

    #[inline]
    pub(crate) fn check_may_lock(&self, strength: LockStrength, since: SeqNum) -> Result<(), TxnError> {
        // A read-only transaction may lock objects, except for a schema change.
        let would_write = strength == LockStrength::SchemaChange
            || since > 0 && strength > LockStrength::Share && self.exempt_keys.is_none();
        if self.options.read_only && would_write || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    /// Like [`Txn::lock_hashed`], but at the given participant, whichever shard owns the key.
    #[boxed]
    pub(crate) async fn lock_at_participant(
        &mut self,
        handle: ParticipantHandle,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        since: SeqNum,
        reads: bool,
    ) -> Result<ParticipantHandle, TxnError> {
        let is_multi_shard = self.db.is_multi_shard();
        // Deferred object locks must be awaited here, where distributed deadlock detection runs.
        if self.participants[handle].locks.covers(key, hash, strength)
            && !(is_multi_shard && self.participants[handle].participant.has_deferred_locks())
        {
            return Ok(handle);
        }
        let handle = self.make_room_for_locks(handle).await?;
        let at = if reads && self.participants[handle].participant.is_remote() {
            Some(self.locking_read(handle).await?)
        } else {
            None
        };
        let key = Bytes::copy_from_slice(key);
        let TxnParts { participant, ctx, locks, .. } = self.parts(handle);
        let ts = if is_multi_shard {
            let lock = participant.lock(&ctx, locks, (&key, hash), strength, at);
            Box::pin(with_deadlock_detection(ctx.db, ctx.options, lock)).await?
        } else {
            participant.lock(&ctx, locks, (&key, hash), strength, at).await?
        };
        locks.record_lock(key, hash, strength, since);
        match at {
            Some(_) if self.snapshot.is_pending => self.adopt_snapshot(handle, ts)?,
            Some(LockingRead { at, .. }) => {
                self.snapshot.read_ts = ts.max(self.snapshot.read_ts);
                if at.is_zero() {
                    self.snapshot.set_valid_at(handle.shard_id());
                }
            }
            None => {}
        }
        Ok(handle)
    }

    /// Chooses how a remote leaseholder reads a key that it locks.
    ///
    /// A SERIALIZABLE transaction that has read only under locks can move its snapshot without a
    /// refresh. The leaseholder may then move it when needed, which saves a second request.
    async fn locking_read(&mut self, handle: ParticipantHandle) -> Result<LockingRead, TxnError> {
        let may_move = self.options.isolation == Isolation::Serializable
            && !self.options.is_strict
            && !self.snapshot.is_pending
            && self.snapshot.expected_catalog.is_none()
            && !self.has_read();
        let at = if may_move && self.must_move_for(handle.shard_id()) {
            Timestamp::ZERO
        } else {
            self.next_read_ts(handle).await?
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
        if self.participants[handle].locks.row_lock_count() < self.db.config.max_locks {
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
        // Versions observed under the released locks become reads at `read_ts`. Zero skips this.
        let validate = self.tracks_reads() && !injected!(self.db.config.faults, forget_released);
        let read_ts = if validate { self.snapshot.read_ts } else { Timestamp::ZERO };
        let TxnParts { participant, ctx, locks, earlier_reads, .. } = self.parts(handle);
        participant.release_locks(&ctx, locks, released, read_ts, earlier_reads).await
    }
}
