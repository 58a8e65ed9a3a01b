//! Catalog consistency across shards (invariant `catalog-freshness`): object locks and catalog
//! versions at every leaseholder.
//!
//! With one shard, the requests that a statement sends anyway confirm that its tables are not being
//! altered and that its plan is current ([`crate::leaseholder::catalog_version`]). This module
//! preserves that with several shards. Ordinary statements are frequent and contact one
//! leaseholder; schema changes are rare and contact each node.
//!
//! # Locks
//!
//! Reading and writing rows takes *weak* table locks, which do not conflict with each other. Any
//! leaseholder can grant them, so the transaction uses its last used participant. A *strong* lock
//! is one that conflicts with some weak lock. It is taken at the first shard, as is SHARE UPDATE
//! EXCLUSIVE, which lies between the two groups. The gateway then announces a strong lock to all
//! nodes, which stop granting conflicting weak locks (`leaseholder::strong_locks`). Finally it
//! takes the lock at those shards that still have conflicting holders, and so waits for them.
//!
//! A commit confirms each lock at the shard that granted it (invariant `validate-locks`,
//! [`crate::leaseholder::commit::two_phase`]). Deadlocks are detected as for any other lock
//! ([`super::deadlock`]).
//!
//! # Catalog versions
//!
//! A catalog commit is in flight at the first shard's leaseholder from the moment it is prepared.
//! *After that*, it **notifies** all other leaseholders. Each increments its own catalog version
//! and returns a timestamp, which becomes a lower bound for the commit. Only then do the
//! participants vote.
//!
//! The first shard answers a request for its catalog version only when no catalog commit is in
//! flight. The response **covers** the versions of other shards that the gateway had seen *before*
//! it sent the request: each notification counted in those came from a commit that was in flight or
//! finished, and the response includes such commits.
//!
//! Now suppose that a leaseholder reports a covered version after granting a lock or a snapshot. A
//! commit that the first shard's response does not include cannot have notified this leaseholder
//! yet. It has therefore not taken effect, and its timestamp will be above the snapshot. The plan
//! is as current as if the first shard had confirmed it.
//!
//! # Lease changes and new shards
//!
//! The catalog version of a new lease is not covered. The gateway therefore asks the first shard
//! once, which covers all notifications that earlier leaseholders received, and rereads the catalog
//! only if it has changed. No state is handed over and no timeout has to expire: a paused or
//! partitioned node has no valid lease, so it neither confirms locks nor issues snapshots.
//!
//! A shard can be split off at any time without the gateway's knowledge. The responses to a
//! notification therefore prove that they cover the whole key space (`all_nodes`). A shard created
//! after the notification starts with a new lease. A gateway that knows of only one shard sends no
//! notifications, and a leaseholder that knows better rejects its commit.
//!
//! # Costs
//!
//! A schema change contacts all leaseholders, and waits for a while before it does without some
//! ([`super::partial_changes`]). A transaction that upgrades a weak lock can deadlock with another
//! strong request that is waiting for it at another shard. A single lock table would have let the
//! upgrade go first.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, injected};
use futures_util::future::BoxFuture;

use super::deadlock::with_deadlock_detection;
use super::partial_changes::{CommitResolver, PartialState};
use super::participant::set::{ParticipantHandle, ParticipantState};
use super::participant::{Participant, RequestContext, TxnParts};
use crate::config::overlaps_span;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::rpc::NodeRequest;
use crate::state::held_locks::LockRelease;
use crate::state::key_hash::KeyHash;
use crate::strength::StrengthSet;
use crate::txn::moves::{Attempts, following_moves};
use crate::{CancelToken, Db, Isolation, LockEntry, LockStrength, Txn, TxnError};

/// A version that matches no leaseholder and no cached catalog.
const UNKNOWN: CatalogVersion = CatalogVersion { lease: u64::MAX, count: u64::MAX };

/// A plan of the SQL layer. It is separate from its validator so that no statement allocates one.
pub type OpaquePlan = Arc<dyn Any + Send + Sync>;

/// Decides whether a catalog change affects a plan, which a leaseholder cannot tell.
pub trait PlanValidator: Send + Sync {
    /// Returns the current catalog version, or `None` if `plan` may be invalid under it.
    /// `is_concurrent` indicates that all changes have followed the start of the statement.
    fn revalidate(&self, plan: OpaquePlan, is_concurrent: bool) -> BoxFuture<'_, Option<CatalogVersion>>;
}

/// Catalog versions of other shards, and the first shard's version that covers them. All only
/// increase.
#[derive(Default)]
pub(crate) struct CoveredVersions {
    first_shard: CatalogVersion,
    other_shards: BTreeMap<ShardId, CatalogVersion>,
}

/// Weak object locks that will be taken at the shard of the next row lock.
pub(crate) struct DeferredLocks {
    locks: Vec<(Bytes, LockStrength)>,
    /// The first shard's catalog version under which the statement was planned.
    planned: CatalogVersion,
}

/// The notification that a commit sends to all leaseholders between its prepare and vote
/// steps. Empty for most commits.
#[derive(Default)]
pub(crate) struct CatalogNotification {
    request: Option<NodeRequest>,
    resolver: Option<CommitResolver>,
}

impl Db {
    /// Fetches the current catalog version, waiting for catalog commits in flight. The result
    /// covers all versions seen from other shards so far.
    pub async fn fetch_catalog_version(self: &Arc<Db>) -> Result<CatalogVersion, TxnError> {
        // Statements then need the first shard for no other reason, and survive its loss. The first
        // call reads the count in any case, so that it does not change under later transactions.
        let mut mark = Timestamp(1);
        if self.is_multi_shard() {
            mark = self.shards().iter().map(|shard| shard.partial_change_at()).fold(mark, Timestamp::max);
        }
        self.learn_partial_changes(mark, &CancelToken::default()).await?;
        let partial_changes = self.partial_changes.count();
        let reported: Vec<(ShardId, CatalogVersion)> = self
            .other_shards
            .read()
            .values()
            .map(|shard| (shard.id, shard.catalog_version(self.node)))
            .collect();
        let version = self.fetch_first_shard_version().await?;
        let mut covered = self.covered_versions.lock();
        if self.partial_changes.count() != partial_changes {
            // The response may precede a commit that has not notified the other shards.
            return Ok(version);
        }
        covered.first_shard = covered.first_shard.max(version);
        for (shard_id, reported) in reported {
            let known = covered.other_shards.entry(shard_id).or_default();
            *known = reported.max(*known);
        }
        Ok(version)
    }

    /// Returns the version that a shard must report for a plan built under the first shard's
    /// version `planned` to be current.
    #[inline]
    pub(crate) fn expected_version_at(&self, shard_id: ShardId, planned: CatalogVersion) -> CatalogVersion {
        if shard_id == FIRST_SHARD {
            return planned;
        }
        let covered = self.covered_versions.lock();
        covered
            .other_shards
            .get(&shard_id)
            .copied()
            .filter(|_| covered.first_shard <= planned)
            .unwrap_or(UNKNOWN)
    }

    /// The inverse of [`Db::expected_version_at`]: returns a version of the first shard that covers
    /// the version `reported` by a shard.
    fn covering_version(&self, shard_id: ShardId, reported: CatalogVersion) -> CatalogVersion {
        if shard_id == FIRST_SHARD {
            return reported;
        }
        let covered = self.covered_versions.lock();
        if reported <= covered.other_shards.get(&shard_id).copied().unwrap_or_default() {
            covered.first_shard
        } else {
            UNKNOWN
        }
    }
}

impl Txn {
    /// Hints that the next statement accesses `key`, so that its weak locks add no participant to
    /// the commit. They are taken at that key's shard, unless the transaction has locks only
    /// elsewhere.
    pub fn prefer_shard_of(&mut self, key: &[u8]) -> Result<(), TxnError> {
        if !self.db.is_multi_shard() {
            return Ok(());
        }
        let preferred = self.shard_of(key);
        let holders =
            self.participants.iter().filter(|state| state.has_locks() || state.participant.has_begun());
        let holder =
            holders.map(|state| state.shard_id).min_by_key(|shard_id| (*shard_id != preferred, *shard_id));
        self.route_to_shard(holder.unwrap_or(preferred)).map(drop)
    }

    /// Names the only plan that relies on [`Txn::expect_catalog_version`] or [`Txn::defer_locks`].
    /// While it is valid, a request that meets a newer catalog version is repeated under that one.
    pub fn set_plan_validator(&mut self, validator: Option<(Arc<dyn PlanValidator>, OpaquePlan)>) {
        self.plan_validator = validator;
    }

    /// Adopts the current catalog version after a leaseholder has refused the expected one. Fails
    /// with [`TxnError::StaleCatalog`] if the statement must restart instead.
    #[boxed]
    pub(crate) async fn follow_catalog_change(&mut self, attempts: &mut Attempts) -> Result<(), TxnError> {
        let is_watched = self.snapshot.expected_catalog.is_some();
        let may_follow = (is_watched || self.has_deferred_locks())
            && !self.defers_unique_checks()
            && attempts.may_try(&self.db);
        let (validator, plan) =
            self.plan_validator.clone().filter(|_| may_follow).ok_or(TxnError::StaleCatalog)?;
        let is_concurrent = is_watched && !self.snapshot.is_pending;
        let version = validator.revalidate(plan, is_concurrent).await;
        self.check_running()?;
        let version = version.ok_or(TxnError::StaleCatalog)?;
        self.snapshot.expected_catalog = is_watched.then_some(version);
        if let Some(deferred) = &mut self.deferred_locks {
            deferred.planned = version;
        }
        for state in self.participants.iter_mut() {
            if let Some(remote) = state.participant.as_remote().filter(|remote| remote.has_deferred_locks()) {
                remote.defer_locks([], self.db.expected_version_at(state.shard_id, version));
            }
        }
        Ok(())
    }

    fn has_deferred_locks(&self) -> bool {
        self.deferred_locks.is_some()
            || self.participants.iter().any(|state| state.participant.has_deferred_locks())
    }

    /// Returns whether the caller should use [`Txn::defer_locks`].
    pub fn should_defer_locks(&self) -> bool {
        if self.lock_prefetch.is_some() {
            // The request that carries them may wait (invariant `no-wait-with-unused-locks`).
            return false;
        }
        if self.db.is_multi_shard() {
            // A REPEATABLE READ snapshot would be acquired before the locks are taken, and could
            // not be replaced.
            return self.options.isolation != Isolation::RepeatableRead || self.current_snapshot().is_some();
        }
        self.participants[self.last_used()].participant.is_remote()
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
        match self.participants.last_used_mut().participant.as_remote().filter(|_| !self.db.is_multi_shard())
        {
            Some(remote) => remote.defer_locks(objects, planned),
            None => {
                let deferred =
                    self.deferred_locks.get_or_insert(DeferredLocks { locks: Vec::new(), planned });
                deferred.locks.extend(objects);
                deferred.planned = planned;
            }
        }
    }

    /// Takes the locks from [`Txn::defer_locks`] that are still pending. `check_version` indicates
    /// that the plan has been executed, so its catalog version must still be current.
    pub async fn take_deferred_locks(&mut self, check_version: bool) -> Result<(), TxnError> {
        if self.has_deferred_locks() {
            following_moves!(self, self.take_all_deferred_locks(check_version).await)
        } else {
            Ok(())
        }
    }

    #[boxed]
    async fn take_all_deferred_locks(&mut self, check_version: bool) -> Result<(), TxnError> {
        self.assign_deferred_locks(self.last_used(), check_version).await?;
        let (ctx, participants) = self.all_participants();
        for state in participants {
            if let Some(remote) = state.participant.as_remote() {
                let locked = remote.take_deferred_locks(&ctx, &mut state.locks, check_version);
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
        while let Some(DeferredLocks { locks, planned }) = &self.deferred_locks {
            let Some((key, strength)) = locks.first().cloned() else { break };
            let (hash, planned) = (KeyHash::of(&key), *planned);
            let mut holder = self.route_to_shard(self.shard_for_weak_lock(handle, &key, hash))?;
            let expected = self.db.expected_version_at(holder.shard_id(), planned);
            match self.participants[holder].participant.as_remote() {
                Some(remote) => remote.defer_locks([(key, strength)], expected),
                None => holder = self.lock_at_participant(holder, &key, hash, strength, 0, false).await?,
            }
            if let Some(local) = self.participants[holder].participant.as_local() {
                local.leaseholder.check_catalog_version(self.db.node, check_version.then_some(expected))?;
            }
            self.deferred_locks.as_mut().expect("deferred locks were present above").locks.remove(0);
            self.route_to_shard(handle.shard_id())?;
        }
        self.deferred_locks = None;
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
        holder.map_or(handle.shard_id(), |state| state.shard_id)
    }

    /// Locks a catalog object at the shards that its strength requires.
    #[boxed]
    pub(crate) async fn lock_catalog_object(
        &mut self,
        key: &[u8],
        strength: LockStrength,
    ) -> Result<(), TxnError> {
        self.check_may_lock(strength, 0)?;
        self.follow_known_moves().await?;
        self.release_unused_locks().await?;
        let (hash, previous) = (KeyHash::of(key), self.last_used());
        let mut taken = Vec::new();
        let outcome = if self.db.config.is_strong_lock(key, strength) {
            self.take_strong_lock((key, hash), strength, &mut taken).await
        } else {
            let is_weak = strength < LockStrength::ShareUpdateExclusive;
            let shard_id = if is_weak { self.shard_for_weak_lock(previous, key, hash) } else { FIRST_SHARD };
            self.lock_at_shard(shard_id, (key, hash), strength).await.map(drop)
        };
        // Undo a partial acquisition: the transaction may continue from a savepoint, and must not
        // block others then.
        for (shard_id, retained) in taken.into_iter().filter(|_| outcome.is_err()) {
            let handle = self.route_to_shard(shard_id)?;
            let released =
                [LockRelease { key: Bytes::copy_from_slice(key), hash, was_observed: false, retained }];
            let TxnParts { participant, ctx, locks, reads, .. } = self.parts(handle);
            if participant.release_locks(&ctx, locks, &released, Timestamp::ZERO, reads).await.is_err() {
                // The lock may have been released despite the error, so forget it and request it
                // again if needed. If it is still held, it is released when the transaction ends.
                locks.record_release(&released);
            }
        }
        self.route_to_shard(previous.shard_id())?;
        outcome
    }

    /// Takes a strong lock. Appends each shard that grants it to `taken`, with the strengths that
    /// the transaction held there before.
    async fn take_strong_lock(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        strength: LockStrength,
        taken: &mut Vec<(ShardId, StrengthSet)>,
    ) -> Result<(), TxnError> {
        let before = self.lock_at_shard(FIRST_SHARD, (key, hash), strength).await?;
        taken.push((FIRST_SHARD, before));
        self.strong_lock_activity.get_or_insert_with(|| self.db.strong_lock_holders.register());
        if self.db.first_shard.client.has_seen_other_shards.load(Ordering::SeqCst) {
            self.db.is_multi_shard.store(true, Ordering::SeqCst);
        }
        if before.covers(strength) || !self.db.is_multi_shard() {
            return Ok(());
        }
        let requester = Requester { owner: 0, session: self.options.session, node: self.db.node };
        let lock = LockEntry { key: Bytes::copy_from_slice(key), requester, strength, granted: true };
        let object = lock.key.clone();
        let mut announcement = NodeRequest { strong_locks: vec![lock].into(), ..NodeRequest::default() };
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
            taken.push((shard_id, self.lock_at_shard(shard_id, (key, hash), strength).await?));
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
        strength: LockStrength,
    ) -> Result<StrengthSet, TxnError> {
        let handle = self.route_to_shard(shard_id)?;
        let before = self.participants[handle]
            .locks
            .find(key, hash)
            .map_or(StrengthSet::NONE, |lock| lock.strengths());
        self.lock_at_participant(handle, key, hash, strength, 0, false).await.map(|_| before)
    }

    /// Marks the catalog versions received so far as possibly outdated. The SQL layer calls this
    /// when a statement starts; see [`Txn::has_fresh_catalog_version`].
    pub fn expire_catalog_version(&mut self) {
        for remote in self.participants.remotes_mut() {
            remote.is_catalog_version_fresh = false;
        }
    }

    /// Returns whether [`Txn::catalog_version`] reflects every catalog commit that was acknowledged
    /// before the last [`Txn::expire_catalog_version`]. One local leaseholder or one response is
    /// enough, because a catalog commit notifies the leaseholders of all shards.
    pub fn has_fresh_catalog_version(&self) -> bool {
        self.participants.iter().any(|state| match &state.participant {
            Participant::Local(local) => !local.leaseholder.has_lost_lease(),
            Participant::Remote(remote) => remote.is_catalog_version_fresh,
        })
    }

    /// Returns a version of the first shard that covers the versions reported by all participants.
    pub(crate) fn combined_catalog_version(&self) -> CatalogVersion {
        let covering = |state: &ParticipantState| {
            self.db.covering_version(state.shard_id, state.participant.catalog_version(&self.db))
        };
        self.participants.iter().map(covering).max().expect("a transaction has a participant")
    }

    /// Builds the notification for a commit that writes the given spans, each described by its
    /// first and last key.
    pub(crate) fn catalog_notification<'k>(
        &self,
        mut written: impl Iterator<Item = (&'k Bytes, &'k Bytes)>,
    ) -> Result<CatalogNotification, TxnError> {
        let writes_catalog =
            written.any(|(first, last)| overlaps_span(self.db.config.catalog_span.as_ref(), first, last));
        let increments_version = !injected!(self.db.faults(), no_catalog_notice);
        let request = || NodeRequest { increments_version, ..NodeRequest::default() };
        let request = (writes_catalog && self.db.is_multi_shard()).then(request);
        Ok(CatalogNotification { request, resolver: self.commit_resolver.clone() })
    }
}

impl CatalogNotification {
    /// Returns whether there is nothing to send.
    pub(crate) fn is_empty(&self) -> bool {
        self.request.is_none()
    }

    /// Notifies the leaseholders, and returns a lower bound for the commit timestamp.
    pub(crate) async fn send(
        &self,
        ctx: &RequestContext<'_>,
        partial: &mut PartialState,
    ) -> Result<Timestamp, TxnError> {
        let Some(mut request) = self.request.clone() else { return Ok(Timestamp::ZERO) };
        let guarded = Box::pin(async { self.resolver.as_ref()?() });
        Ok(ctx.db.announce(&mut request, guarded, partial, &ctx.options.cancel).await?.0)
    }
}
