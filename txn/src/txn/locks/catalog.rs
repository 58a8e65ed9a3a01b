//! Locks on catalog objects, and the catalog checks that travel with them.
//! [`crate::gateway::catalog`] describes the protocol.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::participant::remote::DeferredLocks;
use crate::gateway::participant::set::ParticipantHandle;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::rpc::NodeRequest;
use crate::state::attempt::DeclineReason;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::txn::moves::{Attempts, following_moves};
use crate::{CatalogVersion, Isolation, LockEntry, LockKind, LockStrength, Locking, Read, Txn, TxnError};

/// A plan of the SQL layer. It is separate from its validator so that no statement allocates one.
pub type OpaquePlan = Arc<dyn Any + Send + Sync>;

/// Decides whether a catalog change affects a plan, which a leaseholder cannot tell.
pub trait PlanValidator: Send + Sync {
    /// Returns the current catalog version, or `None` if `plan` may be invalid under it.
    /// `is_concurrent` indicates that all changes have followed the start of the statement.
    fn revalidate(&self, plan: OpaquePlan, is_concurrent: bool) -> BoxFuture<'_, Option<CatalogVersion>>;
}

impl Txn {
    /// Hints that the next statement accesses `key`, so that its weak locks add no participant to
    /// the commit. They are taken at that key's shard, unless the transaction has locks only
    /// elsewhere.
    pub fn prefer_shard_of(&mut self, key: &[u8]) -> Result<(), TxnError> {
        if !self.db.is_multi_shard() {
            return Ok(());
        }
        let preferred = self.options.home_shard().unwrap_or_else(|| self.shard_of(key));
        self.route_to_shard(self.shard_with_locks(preferred)).map(drop)
    }

    /// Returns `preferred`, unless the transaction has locks only at other shards.
    fn shard_with_locks(&self, preferred: ShardId) -> ShardId {
        let holders =
            self.participants.iter().filter(|state| state.has_locks() || state.participant.has_begun());
        let holder =
            holders.map(|state| state.shard_id).min_by_key(|shard_id| (*shard_id != preferred, *shard_id));
        holder.unwrap_or(preferred)
    }

    /// Adopts the current catalog version after a leaseholder has refused the expected one. Fails
    /// with [`TxnError::StaleCatalog`] if the statement must restart instead.
    #[boxed]
    pub(crate) async fn follow_catalog_change(&mut self, attempts: &mut Attempts) -> Result<(), TxnError> {
        let is_watched = self.snapshot.expected_catalog().is_some();
        let may_follow = (is_watched || self.has_deferred_locks()) && attempts.may_try(&self.db);
        let (validator, plan) =
            self.locks.plan_validator.clone().filter(|_| may_follow).ok_or(TxnError::StaleCatalog)?;
        let is_concurrent = is_watched && !self.snapshot.is_pending();
        let version = validator.revalidate(plan, is_concurrent).await;
        self.check_running()?;
        let version = version.ok_or(TxnError::StaleCatalog)?;
        if is_watched {
            self.snapshot.expect_catalog_version(version);
        }
        if let Some(deferred) = &mut self.locks.deferred {
            deferred.planned = version;
        }
        for state in self.participants.iter_mut() {
            if state.participant.has_deferred_locks() {
                state.participant.defer_locks(&[], self.db.expected_version_at(state.shard_id, version));
            }
        }
        Ok(())
    }

    pub(crate) fn has_deferred_locks(&self) -> bool {
        self.locks.deferred.is_some()
            || self.participants.iter().any(|state| state.participant.has_deferred_locks())
    }

    /// Returns whether the caller should use [`Txn::defer_locks`].
    pub fn should_defer_locks(&self) -> bool {
        if self.options.attempt.is_some() {
            return false;
        }
        if self.locks.prefetch.is_some() {
            // The request that carries them may wait (invariant `no-wait-with-unused-locks`).
            return false;
        }
        if self.db.is_multi_shard() {
            // A REPEATABLE READ snapshot would be acquired before the locks are taken, and could
            // not be replaced.
            return self.options.isolation != Isolation::RepeatableRead || self.snapshot.current().is_some();
        }
        self.should_prefetch()
    }

    /// Takes weak locks on `objects` together with the next row lock, at that row's leaseholder,
    /// which saves a round trip. That request fails with [`TxnError::StaleCatalog`] if the catalog
    /// version is no longer `planned`.
    ///
    /// The caller must call [`Txn::take_deferred_locks`] before relying on the locks in an
    /// operation that locks no row.
    pub fn defer_locks(
        &mut self,
        objects: impl IntoIterator<Item = (Bytes, LockStrength)>,
        planned: CatalogVersion,
    ) {
        let mut locks = self.locks.deferred.take().map_or_else(Vec::new, |earlier| earlier.locks);
        locks.extend(objects);
        if self.db.is_multi_shard()
            || !self.participants.last_used_mut().participant.defer_locks(&locks, planned)
        {
            self.locks.deferred = Some(DeferredLocks { locks, planned });
        }
    }

    /// Takes the locks from [`Txn::defer_locks`] that are still pending. `check_version` indicates
    /// that the plan has been executed, so its catalog version must still be current.
    pub async fn take_deferred_locks(&mut self, check_version: bool) -> Result<(), TxnError> {
        if self.has_deferred_locks() {
            following_moves!(self, self.take_all_deferred_locks(check_version).await)?;
        }
        self.locks.precede_reads = false;
        Ok(())
    }

    /// Withdraws the table locks that a failed statement has left deferred.
    pub(crate) fn cancel_table_locks(&mut self) {
        (self.locks.deferred, self.locks.precede_reads) = (None, false);
        for state in self.participants.iter_mut() {
            state.participant.cancel_deferred_locks(|key| self.db.config.is_catalog_lock(key));
        }
    }

    /// Takes the deferred locks that must precede a read at `handle`. If `may_carry`, it can
    /// instead leave them to that read's request, and then returns true.
    #[boxed]
    pub(crate) async fn lock_before_read(
        &mut self,
        handle: ParticipantHandle,
        may_carry: bool,
    ) -> Result<bool, TxnError> {
        // The pin keeps the reading participant while the locks go to another. They must not add a
        // participant to the commit.
        self.ensure_pinned(handle).await?;
        let holder = self.route_to_shard(self.shard_with_locks(handle.shard_id()))?;
        // Making room for the locks can acquire a snapshot, which must not come back here.
        self.locks.precede_reads = false;
        let mut outcome = self.assign_deferred_locks(holder, true).await;
        let is_carried = outcome.is_ok()
            && may_carry
            && self
                .participants
                .iter()
                .all(|state| state.participant.has_deferred_locks() == (state.handle() == handle));
        if outcome.is_ok() && !is_carried {
            outcome = self.take_all_deferred_locks(true).await;
        }
        self.locks.precede_reads = self.has_deferred_locks();
        outcome?;
        self.route_to_shard(handle.shard_id()).map(|_| is_carried)
    }

    #[boxed]
    async fn take_all_deferred_locks(&mut self, check_version: bool) -> Result<(), TxnError> {
        if self.locks.deferred.is_some() {
            // No request has carried them, so they would cost a round trip at a remote leaseholder.
            let previous = self.last_used().shard_id();
            let handle = self.route_to_shard(self.participants.nearest_shard())?;
            self.assign_deferred_locks(handle, check_version).await?;
            self.route_to_shard(previous)?;
        }
        let (ctx, participants) = self.all_participants();
        for state in participants {
            if state.participant.has_deferred_locks() {
                let locked = state.participant.take_deferred_locks(&ctx, &mut state.locks, check_version);
                with_deadlock_detection(ctx.db, ctx.options, locked).await?;
            }
        }
        Ok(())
    }

    /// Assigns the deferred locks to the given participant. A local participant takes them now; a
    /// remote one takes them with its next sequenced request.
    #[boxed]
    pub(crate) async fn assign_deferred_locks(
        &mut self,
        handle: ParticipantHandle,
        check_version: bool,
    ) -> Result<(), TxnError> {
        while let Some(DeferredLocks { locks, planned }) = &self.locks.deferred {
            let Some((key, strength)) = locks.first().cloned() else { break };
            let (hash, planned) = (KeyHash::of(&key), *planned);
            let mut holder = self.route_to_shard(self.shard_for_weak_lock(handle, &key, hash))?;
            let expected = self.db.expected_version_at(holder.shard_id(), planned);
            if !self.participants[holder].participant.defer_locks(&[(key.clone(), strength)], expected) {
                holder = self
                    .lock_at_participant(holder, (&key[..], hash), strength.into(), LockKind::Object)
                    .await?;
                self.participants[holder]
                    .participant
                    .check_catalog_version(&self.db, check_version.then_some(expected))?;
            }
            self.locks.deferred.as_mut().expect("deferred locks were present above").locks.remove(0);
            self.route_to_shard(handle.shard_id())?;
        }
        self.locks.deferred = None;
        Ok(())
    }

    /// Chooses the shard for a weak lock. If the transaction already holds a lock on the object, it
    /// uses the same shard; elsewhere it might queue behind a request that is waiting for it.
    /// Otherwise it uses the shard of `handle`.
    pub(crate) fn shard_for_weak_lock(
        &self,
        handle: ParticipantHandle,
        key: &[u8],
        hash: KeyHash,
    ) -> ShardId {
        if self.db.partial_changes.is_locked(key) {
            return FIRST_SHARD;
        }
        let holders = self.participants.iter().filter(|state| state.locks.find(key, hash).is_some());
        // The first shard has the lowest id, and any strong lock.
        let holder = holders.min_by_key(|state| state.shard_id);
        holder.map_or(self.options.home_shard().unwrap_or(handle.shard_id()), |state| state.shard_id)
    }

    /// Locks a catalog object at the shards that its strength requires.
    #[boxed]
    pub(crate) async fn lock_catalog_object(&mut self, key: &[u8], lock: Locking) -> Result<(), TxnError> {
        let strength = lock.strength;
        self.check_may_lock(strength, LockKind::Object)?;
        if let Some(attempt) = &self.options.attempt
            && (self.db.config.is_strong_lock(key, strength)
                || attempt.objects_elsewhere.iter().any(|held| held == key))
        {
            return Err(attempt.decline(DeclineReason::OtherShard));
        }
        self.follow_known_moves().await?;
        self.release_unused_locks().await?;
        let (hash, previous) = (KeyHash::of(key), self.last_used());
        let mut taken = Vec::new();
        let outcome = if self.db.config.is_strong_lock(key, strength) {
            self.take_strong_lock((key, hash), lock, &mut taken).await
        } else {
            let is_weak = strength < LockStrength::ShareUpdateExclusive;
            let shard_id = if is_weak { self.shard_for_weak_lock(previous, key, hash) } else { FIRST_SHARD };
            self.lock_at_shard(shard_id, (key, hash), lock).await.map(drop)
        };
        // Undo a partial acquisition: the transaction may continue from a savepoint, and must not
        // block others then.
        for (shard_id, retained) in taken.into_iter().filter(|_| outcome.is_err()) {
            let handle = self.route_to_shard(shard_id)?;
            let (ctx, participants, _) = self.split(None, Read::PLAIN);
            let _ = participants[handle].release_unread(&ctx, vec![key.to_vec().into()], retained).await;
        }
        self.route_to_shard(previous.shard_id())?;
        outcome
    }

    /// Takes a strong lock. Appends each shard that grants it to `taken`, with the strengths that
    /// the transaction held there before.
    async fn take_strong_lock(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        lock: Locking,
        taken: &mut Vec<(ShardId, StrengthSet)>,
    ) -> Result<(), TxnError> {
        let before = self.lock_at_shard(FIRST_SHARD, (key, hash), lock).await?;
        taken.push((FIRST_SHARD, before));
        self.strong_lock_activity.get_or_insert_with(|| self.db.strong_lock_holders.register());
        if self.db.first_shard.client.has_seen_other_shards.load(Ordering::SeqCst) {
            self.db.is_multi_shard.store(true, Ordering::SeqCst);
        }
        if before.covers(lock.strength) || !self.db.is_multi_shard() {
            return Ok(());
        }
        let requester = Requester { owner: 0, session: self.options.session, node: self.db.node };
        let object = Bytes::copy_from_slice(key);
        let entry = LockEntry { key: object.clone(), requester, strength: lock.strength, granted: true };
        let mut announcement = NodeRequest { strong_locks: vec![entry].into(), ..NodeRequest::default() };
        loop {
            let guarded = Box::pin(self.db.keys_guarded_by(&object));
            let (_, mut conflicting) =
                self.db.announce(&mut announcement, guarded, &mut self.partial, &self.options.cancel).await?;
            conflicting.retain(|shard_id| taken.iter().all(|(locked, _)| locked != shard_id));
            // The holders at all shards finish concurrently, so most need no request of their own.
            // Ask again even after the last, because a weak lock may have moved to another shard.
            let Some(&shard_id) = conflicting.first() else { break };
            if self.db.find_shard(shard_id).is_none() {
                self.db.refresh_range_cache().await;
            }
            taken.push((shard_id, self.lock_at_shard(shard_id, (key, hash), lock).await?));
        }
        if !announcement.spans.is_empty() {
            // A holder that was skipped may have voted for a change to the catalog before the mark
            // was raised. Resolving the lock again brings that change into the node's cache.
            self.db.keys_guarded_by(&object).await.ok_or(TxnError::StaleCatalog)?;
        }
        Ok(())
    }

    /// Locks an object at one shard, and returns the strengths that were held there before.
    async fn lock_at_shard(
        &mut self,
        shard_id: ShardId,
        (key, hash): (&[u8], KeyHash),
        lock: Locking,
    ) -> Result<StrengthSet, TxnError> {
        let handle = self.route_to_shard(shard_id)?;
        let before = self.participants[handle]
            .locks
            .find(key, hash)
            .map_or(StrengthSet::NONE, |lock| lock.strengths());
        self.lock_at_participant(handle, (key, hash), lock, LockKind::Object).await.map(|_| before)
    }
}
