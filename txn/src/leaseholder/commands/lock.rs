//! Acquiring a lock: first in the lock table, then against in-flight writes and intents, which the
//! table does not know of. Only then is the lock *checked* ([`LockTable::set_checked`]).
//!
//! # SKIP LOCKED
//!
//! [`Leaseholder::lock_skip_locked`] selects some rows out of many and makes no claim about the
//! others, so any selection is correct. Below SERIALIZABLE the preceding scan is not validated
//! ([`crate::Read::skips_locked`]), so workers that share a queue do not abort each other.
//! [`super::skip_locked_scan`] describes that scan.
//!
//! A selected row is treated like any locked row: it is the newest version, it is recorded as
//! observed under the lock, and the commit validates it (invariant `validate-locks`). If two
//! workers get the same job because an in-memory lock was lost with its leaseholder, only one
//! commits. A row that has changed after the request's timestamp is skipped too, since it was
//! locked at that time or shortly after.
//!
//! # Waiting despite NOWAIT
//!
//! SKIP LOCKED and NOWAIT do wait for a holder that has validated its multi-shard commit. Its
//! client may already have been acknowledged, and its locks here are released only afterwards. This
//! cannot deadlock, because such a holder requests no more locks. The wait also ends if its commit
//! fails and the transaction continues.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::sim_assert;
use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::FaultPoint;

use super::read::{BlockReader, IntentView};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::concurrency::admit::{ReadBlocker, next_key};
use crate::leaseholder::concurrency::lock_table::{LockAttempt, LockOwner, LockTable, LockWait, Requester};
use crate::leaseholder::intents::holder::{IntentHolder, WaitCondition};
use crate::state::held_locks::{HeldLocks, ObservedVersion};
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::{CancelToken, LockEntry, LockStrength, TxnError};

/// Limits how long a request may wait.
#[derive(Clone, Copy)]
pub struct WaitPolicy<'a> {
    pub cancel: &'a CancelToken,
    /// `lock_timeout`. Zero means that the request never waits for a lock.
    pub timeout: Option<Duration>,
}

impl WaitPolicy<'_> {
    fn waits(&self) -> bool {
        self.timeout != Some(Duration::ZERO)
    }
}

/// The parameters of a SKIP LOCKED request.
#[derive(Clone, Copy)]
pub struct SkipLockedParams {
    pub strength: LockStrength,
    /// Keys that have changed after this are skipped. It is at or above the snapshot.
    pub read_ts: Timestamp,
    /// Maximum number of keys to lock.
    pub limit: u32,
    /// The transaction's sequence number.
    pub seq: SeqNum,
}

/// A newly acquired lock. Dropping it restores the previous strengths, unless [`LockGuard::keep`]
/// was called.
#[must_use]
pub struct LockGuard {
    table: Arc<LockTable>,
    owner: LockOwner,
    key: Bytes,
    hash: KeyHash,
    /// The strengths held before.
    before: StrengthSet,
    kept: bool,
}

impl LockGuard {
    /// Keeps the lock. The caller must release it later.
    pub fn keep(mut self) {
        self.kept = true;
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if !self.kept {
            self.table.downgrade(self.owner, &self.key, self.hash, self.before);
        }
    }
}

impl Leaseholder {
    /// Locks `key`, waiting for other transactions. Returns `None` if it was already held strongly
    /// enough.
    ///
    /// On return, [`Leaseholder::read_locked`] finds the newest version of the key, and no other
    /// transaction can write one while the lock is held. KEY SHARE excludes only those that change
    /// the key.
    pub async fn lock(
        &self,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<Option<LockGuard>, TxnError> {
        let Some(deleted) = self.existence_of(key, strength) else {
            return self.lock_in_table(requester, own, key, hash, strength, wait_policy).await;
        };
        // Under a read lease, other nodes grant shared existence locks.
        let leased = || self.read_leases.find(|start, end| start <= deleted && deleted < end);
        loop {
            if let Some(start) = leased() {
                self.recall_read_lease(start, wait_policy.cancel).await?;
            }
            let taken =
                Box::pin(self.lock_in_table(requester, own, key, hash, strength, wait_policy)).await?;
            if leased().is_none() {
                return Ok(taken);
            }
        }
    }

    async fn lock_in_table(
        &self,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<Option<LockGuard>, TxnError> {
        let attempt = match wait_policy.waits() {
            true => self.locks.lock(requester, key, hash, strength),
            false => self
                .try_lock(requester, key, hash, strength, wait_policy.cancel)
                .await?
                .ok_or(TxnError::LockTimeout)?,
        };
        let before = match &attempt {
            LockAttempt::AlreadyHeld => {
                self.wait_for_inherited_commit(own, key, hash, wait_policy.cancel).await?;
                if let Some(own) = own {
                    self.resolve_below_block(own, key, wait_policy.cancel).await?;
                }
                sim_assert!(
                    strength == LockStrength::KEY_SHARE
                        || self.has_lost_lease()
                        || self.intent_of_other(key, own)?.is_none_or(|other| !other.is_committed()),
                    "a locked key has no unresolved commit"
                );
                sim_assert!(
                    strength == LockStrength::KEY_SHARE
                        || self.has_lost_lease()
                        || self.intent_of_other(key, own)?.is_none_or(
                            |other| !other.is_pending() || other.requester.owner == requester.owner
                        ),
                    "a locked key has no pending intent of another transaction"
                );
                return Ok(None);
            }
            LockAttempt::Granted { before } => *before,
            LockAttempt::Waiting(waiting) => waiting.before(),
            LockAttempt::Deadlock(_) => StrengthSet::NONE,
        };
        self.wait_for_lock(attempt, wait_policy).await?;
        let (table, owner) = (Arc::clone(&self.locks), requester.owner);
        let guard = LockGuard { table, owner, key: key.clone(), hash, before, kept: false };
        self.store.fault_point(FaultPoint::LockGranted, self.shard_id).await;
        if self.weak_lock_gate.as_ref().is_some_and(|gate| gate.may_block(key, strength)) {
            let request = LockEntry { key: key.clone(), requester, strength, granted: false };
            while !self.may_keep_weak_lock(&request, before) {
                self.locks.downgrade(owner, key, hash, before);
                self.wait_for_strong_locks(&request, before, wait_policy).await?;
                let attempt = match wait_policy.waits() {
                    true => self.locks.lock(requester, key, hash, strength),
                    false => self
                        .locks
                        .try_lock(requester, key, hash, strength)
                        .map_err(|_| TxnError::LockTimeout)?,
                };
                self.wait_for_lock(attempt, wait_policy).await?;
            }
        }
        // A writer without a lock checks the lock table after latching, and large transactions
        // write their intents under those latches. So check latches first, then intents.
        self.wait_for_writes_and_intents(requester, own, &guard, strength, wait_policy).await?;
        self.locks
            .set_checked(owner, key, hash, strength, || safeguard!(s14_lock_in_table, self.check_lease()))?;
        Ok(Some(guard))
    }

    /// Requests a lock without queueing. Returns `None` if it is held by a transaction whose commit
    /// cannot have been acknowledged.
    async fn try_lock(
        &self,
        requester: Requester,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
        cancel: &CancelToken,
    ) -> Result<Option<LockAttempt>, TxnError> {
        loop {
            let has_ended = match self.locks.try_lock(requester, key, hash, strength) {
                Ok(attempt) => return Ok(Some(attempt)),
                Err(None) => return Ok(None),
                Err(Some(has_ended)) => has_ended,
            };
            // The channel is only ever closed.
            let _ = Box::pin(self.while_leased(cancel, has_ended)).await?;
        }
    }

    /// Waits until no other transaction has an undecided write or an intent on a newly locked key,
    /// apart from the intents of a committed latch set.
    async fn wait_for_writes_and_intents(
        &self,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        guard: &LockGuard,
        strength: LockStrength,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<(), TxnError> {
        let LockGuard { key, hash, before, .. } = guard;
        loop {
            let committed = self.wait_for_outcome_of_writer(key, *hash, wait_policy.cancel).await?;
            committed
                .iter()
                .filter(|_| strength != LockStrength::KEY_SHARE)
                .for_each(|set| set.expect_follower());
            let Some((holder, held)) = self.conflicting_intent(key, own, strength)? else { return Ok(()) };
            if !wait_policy.waits() && !holder.is_ending() {
                return Err(TxnError::LockTimeout);
            }
            let yielded = holder.if_undecided(|| {
                self.locks.yield_to(requester, key, *hash, strength, *before, (holder.requester, held))
            });
            if let Some(attempt) = yielded {
                // Even a NOWAIT request waits for a transaction that is already being committed or
                // aborted.
                let wait_policy = WaitPolicy {
                    timeout: wait_policy.timeout.filter(|_| wait_policy.waits()),
                    ..wait_policy
                };
                self.wait_for_lock(attempt, wait_policy).await?;
            } else {
                self.wait_for_resolution(holder, key, wait_policy.cancel).await?;
            }
        }
    }

    /// Waits for a commit that an earlier leaseholder has left unresolved on a locked key. The lock
    /// may have been granted over its committed set, and then taken over without a wait.
    #[inline]
    pub(crate) async fn wait_for_inherited_commit(
        &self,
        own: Option<&Arc<IntentHolder>>,
        key: &[u8],
        hash: KeyHash,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        while self.may_have_inherited_commit(own, key, hash)? {
            Box::pin(self.wait_for_outcome_of_writer(key, hash, cancel)).await?;
            if let Some(holder) = self.ending_holder_of(own, key)? {
                self.wait_for_resolution(holder, key, cancel).await?;
            }
        }
        Ok(())
    }

    /// Returns whether [`Leaseholder::wait_for_inherited_commit`] has to wait.
    #[inline]
    pub(crate) fn may_have_inherited_commit(
        &self,
        own: Option<&Arc<IntentHolder>>,
        key: &[u8],
        hash: KeyHash,
    ) -> Result<bool, TxnError> {
        Ok(safeguard!(
            ignore_inherited_commit,
            self.has_inherited_commits.load(Ordering::Relaxed)
                && (self.writer_of(key, hash).is_some_and(|set| !set.is_committed())
                    || self.ending_holder_of(own, key)?.is_some())
        ))
    }

    /// Returns another transaction with an intent on `key` that is being committed or aborted.
    fn ending_holder_of(
        &self,
        own: Option<&Arc<IntentHolder>>,
        key: &[u8],
    ) -> Result<Option<Arc<IntentHolder>>, TxnError> {
        Ok(self.intent_of_other(key, own)?.filter(|holder| !holder.is_pending()))
    }

    /// Resolves other transactions' intents below the caller's own intent block. The caller may
    /// have been granted the lock without waiting, because another request met its block
    /// ([`LockTable::yield_to`]). Any other intent on the key is then older than the block, and
    /// committed.
    #[boxed]
    async fn resolve_below_block(
        &self,
        own: &Arc<IntentHolder>,
        key: &[u8],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        if BlockReader::new(own).find(self.engine(), key)?.is_none()
            || !safeguard!(ignore_intents_below_block, self.intent_of_other(key, Some(own))?.is_some())
        {
            return Ok(());
        }
        while let Some(below) = self.intent_of_other(key, Some(own))? {
            self.wait_for_resolution(below, key, cancel).await?;
        }
        Ok(())
    }

    /// Has a committed transaction's intent on `key` resolved ahead of its others, and waits for
    /// that. This involves no lock wait.
    #[boxed]
    async fn wait_for_resolution(
        &self,
        holder: Arc<IntentHolder>,
        key: &[u8],
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        self.wait_for(
            ReadBlocker::Commit(holder, WaitCondition::resolved(key, &next_key(key))),
            Timestamp::MAX,
            cancel,
        )
        .await
    }

    /// Locks keys in order, up to the limit, skipping those that another transaction has locked or
    /// has changed since `read_ts`. Returns their positions and the timestamps of the observed
    /// versions.
    ///
    /// Never waits for a lock, only for commits that may have been acknowledged before the
    /// snapshot.
    pub async fn lock_skip_locked(
        &self,
        requester: Requester,
        own: Option<IntentView<'_>>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        params: SkipLockedParams,
        cancel: &CancelToken,
    ) -> Result<Vec<(u32, Option<Timestamp>)>, TxnError> {
        let SkipLockedParams { strength, read_ts, limit, seq } = params;
        let (mut found, mut value) = (Vec::new(), Vec::new());
        for (position, key) in (0..).zip(keys) {
            if found.len() >= limit as usize {
                break;
            }
            let hash = KeyHash::of(key);
            if locks.covers(key, hash, strength) {
                // A statement with a later snapshot may have locked it, and observed a newer
                // version.
                let seen = locks.find(key, hash).and_then(|lock| lock.observed.as_ref());
                if seen.is_none_or(|seen| seen.ts <= read_ts) {
                    found.push((position, None));
                }
                continue;
            }
            let Some(attempt) = self.try_lock(requester, key, hash, strength, cancel).await? else {
                continue;
            };
            let (table, owner) = (Arc::clone(&self.locks), requester.owner);
            let guard = match attempt {
                LockAttempt::Granted { before } => {
                    Some(LockGuard { table, owner, key: key.clone(), hash, before, kept: false })
                }
                _ => None,
            };
            let is_free = loop {
                // Latches first, then intents, as in [`Leaseholder::lock`].
                if let Some(set) = self.writer_of(key, hash) {
                    if strength != LockStrength::KEY_SHARE && !set.may_be_acknowledged_at(read_ts) {
                        break false;
                    }
                    self.wait_for_outcome_of_writer(key, hash, cancel).await?;
                }
                match self
                    .conflicting_intent(key, own.map(|own| own.holder), strength)?
                    .map(|(holder, _)| holder)
                {
                    None => break true,
                    // Another shard may have committed it and acknowledged its client.
                    Some(holder) if holder.is_committing_by(read_ts) => {
                        self.wait_for(ReadBlocker::Commit(holder, WaitCondition::Decided), read_ts, cancel)
                            .await?;
                    }
                    // It is committed, so it no longer holds the lock and only awaits resolution.
                    Some(holder) if holder.is_committed() => {
                        self.wait_for_resolution(holder, key, cancel).await?
                    }
                    Some(_) => break false,
                }
            };
            if !is_free {
                continue;
            }
            let is_own = own.map(|own| self.visible_intent(own, key)).transpose()?.flatten().is_some();
            // Under KEY SHARE the value is irrelevant.
            let mut seen = None;
            if !is_own && strength != LockStrength::KEY_SHARE {
                let newest = self.read_locked(key, hash, read_ts, &mut value)?;
                if newest.newer {
                    continue;
                }
                seen = Some(newest);
            }
            if let Some(guard) = guard {
                self.locks.set_checked(owner, key, hash, strength, || self.check_lease())?;
                guard.keep();
            }
            locks.record_lock(key.clone(), hash, strength, seq);
            if let Some(newest) = seen {
                let value = newest.exists.then(|| Bytes::copy_from_slice(&value));
                let seen = ObservedVersion {
                    ts: newest.ts,
                    upto: read_ts,
                    slot_version: newest.slot_version,
                    version: None,
                };
                locks.record_observed(key, hash, seen, value.as_ref());
            }
            found.push((position, seen.map(|newest| newest.ts)));
        }
        self.check_lease()?;
        safeguard!(s15_lock_skip_locked, self.confirm_lease(cancel).await)?;
        Ok(found)
    }

    /// Returns another transaction that has an intent on `key`. It may have committed.
    pub fn intent_of_other(
        &self,
        key: &[u8],
        own: Option<&Arc<IntentHolder>>,
    ) -> Result<Option<Arc<IntentHolder>>, TxnError> {
        Ok(self.conflicting_intent(key, own, LockStrength::Exclusive)?.map(|(holder, _)| holder))
    }

    /// Returns another transaction whose intent on `key` makes a request for `strength` wait, and
    /// the lock that it stands for. Any intent does so once its commit may have been acknowledged,
    /// because a locking read sees only versions.
    fn conflicting_intent(
        &self,
        key: &[u8],
        own: Option<&Arc<IntentHolder>>,
        strength: LockStrength,
    ) -> Result<Option<(Arc<IntentHolder>, LockStrength)>, TxnError> {
        if self.intent_holders.is_empty() {
            return Ok(None);
        }
        // An unregistered transaction has either finished, or has its keys latched
        // ([`crate::leaseholder::commit::two_phase`]).
        for holder in self.intent_holders.candidates_for(key, own) {
            let single = holder.read_single(self.engine(), key)?.map(|intent| intent.keeps_key);
            // A bulk update changes no key.
            let in_block =
                BlockReader::new(&holder).find(self.engine(), key)?.map(|(_, row)| row.value().is_some());
            let Some(keeps_key) = single.into_iter().chain(in_block).min() else { continue };
            if keeps_key && LockStrength::NO_KEY_UPDATE.conflicts().contains(strength) {
                return Ok(Some((holder, LockStrength::NO_KEY_UPDATE)));
            }
            if !(keeps_key && holder.is_pending()) {
                return Ok(Some((holder, LockStrength::Exclusive)));
            }
        }
        Ok(None)
    }

    #[boxed]
    async fn wait_for_lock(&self, attempt: LockAttempt, wait_policy: WaitPolicy<'_>) -> Result<(), TxnError> {
        match attempt {
            LockAttempt::Granted { .. } | LockAttempt::AlreadyHeld => Ok(()),
            LockAttempt::Deadlock(cycle) => Err(TxnError::Deadlock { cycle }),
            LockAttempt::Waiting(waiting) => self.wait_in_queue(waiting, wait_policy).await,
        }
    }

    #[boxed]
    async fn wait_in_queue(
        &self,
        mut waiting: LockWait,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<(), TxnError> {
        let _timer = crate::leaseholder::lock_waits::LockWaitTimer::start(self);
        let deadlock = |cycle| TxnError::Deadlock { cycle };
        let Some(timeout) = wait_policy.timeout else {
            let granted = self.while_leased(wait_policy.cancel, waiting.granted()).await?;
            return granted.map_err(deadlock);
        };
        let mut sleep = self.store.env().runtime.sleep(timeout);
        let granted = async {
            tokio::select! {
                biased;
                granted = waiting.granted() => granted.map_err(deadlock),
                () = &mut sleep => Err(TxnError::LockTimeout),
            }
        };
        self.while_leased(wait_policy.cancel, granted).await?
    }
}
