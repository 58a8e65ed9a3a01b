//! One-phase commit, for a transaction whose writes fit in one Raft command. It is validated,
//! evaluated and replicated as a single entry, and writes no intents.
//!
//! The steps are:
//!
//! 1. Latch the written keys, and ensure that no other transaction holds any of them that this one
//!    has not locked.
//! 2. Validate that each key observed under a lock, or read and then written, still has the same
//!    version (invariant `validate-locks`). An unchanged slot version proves this without an engine
//!    lookup.
//! 3. Choose the commit timestamp. It is the read timestamp if no written key has been read at or
//!    above it. Otherwise it is the lowest timestamp above those reads and above the superseded
//!    versions. It also exceeds the gateway's lower bound
//!    ([`crate::Writes::commit_no_earlier_than`]). The clock is ahead of it, so a transaction that
//!    begins after the commit reads above it. Some commits take the current time instead, such as
//!    those below SERIALIZABLE and those that depend on keys referenced by foreign keys.
//! 4. Under SERIALIZABLE, if the timestamp has moved, refresh the reads up to it. Commits above it
//!    do not matter, because this transaction serializes before them.
//! 5. Replicate the new versions, together with a marker by which a resent commit is recognized
//!    (invariant `apply-at-most-once`).
//!
//! A transaction that commits at its read timestamp needs no refresh. Locking reads aim for this
//! case by advancing the snapshot past the versions that they find.
//!
//! A multi-shard commit runs the same steps in separate phases
//! ([`crate::leaseholder::commit::two_phase`]).

pub(crate) mod intent_effects;
pub mod propose;
pub mod record;
pub mod two_phase;
pub mod with_intents;

use std::sync::Arc;

use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, VersionWrite};
use cairn_kv::engine::{AscendingReader, Cf};
use cairn_kv::mvcc::{self};
use cairn_kv::sim_assert;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed, local_keys};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{FaultPoint, injected};

use super::commands::lock::{LockGuard, WaitPolicy};
use super::concurrency::latch::{HashedKey, LatchGuard, LatchSet};
use super::concurrency::lock_table::Requester;
use super::intents::holder::IntentHolder;
use super::{Leaseholder, OwnWrites};
use crate::error::{concurrent_update, leaseholder_changed, store_unavailable};
use crate::rpc::NodeId;
use crate::rpc::inline_tasks::RunToCompletion;
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::{HeldLock, ObservedVersion, required_strength};
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::ReadSet;
use crate::{CancelToken, Isolation, TxnError};

/// After this many waits for latches, a commit starts locking the contended keys. Under constant
/// load, a large key set might otherwise never be free all at once.
const MAX_LATCH_WAITS: usize = 8;

/// The arguments of [`Leaseholder::commit`].
pub struct CommitArgs<'a> {
    pub requester: Requester,
    /// The gateway's node.
    pub node: NodeId,
    pub identity: TxnIdentity,
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub floor: Timestamp,
    /// Unless zero, the commit timestamp must be below this, because it relies on read leases.
    pub deadline: Timestamp,
    /// Ascending by key.
    pub writes: Vec<KeyWrite>,
    /// The transaction's locks. Versions observed under them are validated even if the key is not
    /// written.
    pub locks: std::slice::Iter<'a, HeldLock>,
    pub reads: &'a mut ReadSet,
    pub wait_policy: WaitPolicy<'a>,
    /// Whether to return as soon as the commit is certain, before it is applied.
    pub early_ack: bool,
    /// Stored in the commit marker. Empty except for a shipped statement.
    pub result: &'a [u8],
}

/// The transaction state needed to validate latched writes and choose their timestamp.
pub(super) struct CommitContext<'a> {
    /// The gateway's node.
    pub(super) node: NodeId,
    pub(super) isolation: Isolation,
    pub(super) read_ts: Timestamp,
    pub(super) reads: &'a ReadSet,
}

/// The result of a successful commit.
pub struct CommitResult {
    pub ts: Timestamp,
    /// The remaining work, if the commit has not been applied yet.
    pub post_commit: Option<PostCommit>,
}

/// The apply and the release of latches that follow a commit's acknowledgement.
///
/// In a shard with one voter, a commit is certain once its entry is synced. Only the next reader or
/// writer of its keys has to wait for the rest. The session polls this after it has responded,
/// which avoids a wake-up. It must not make another request first, or it might wait for its own
/// latches.
pub type PostCommit = RunToCompletion<()>;

impl Leaseholder {
    /// Commits a transaction in one phase; see the module documentation.
    #[boxed]
    pub async fn commit(self: &Arc<Leaseholder>, request: CommitArgs<'_>) -> Result<CommitResult, TxnError> {
        let CommitArgs { requester, node, identity, isolation, read_ts, floor, mut writes, .. } = request;
        let CommitArgs { deadline, locks, reads, wait_policy, early_ack, result, .. } = request;
        let lease = self.lease()?;
        // Any locks taken here must be released after the latches.
        let follows_upto = max_followed_ts(isolation, read_ts);
        let (mut latch, taken) =
            self.latch_for_write(requester, None, &mut writes, follows_upto, wait_policy).await?;
        latch.mark_unacknowledged();
        let context = CommitContext { node, isolation, read_ts, reads };
        let commit_ts = self.validate_and_choose(&mut latch, &mut writes, context, floor).await?;
        if !deadline.is_zero() && commit_ts >= deadline {
            return Err(leaseholder_changed());
        }
        let own = OwnWrites { latch: Some(latch.set()), ..OwnWrites::default() };
        let refresh_from = (isolation == Isolation::Serializable).then_some(read_ts);
        self.record_commit_load(node, &writes, locks.as_slice(), reads);
        self.validate_reads(&writes, locks, reads, (refresh_from, commit_ts), own, wait_policy.cancel)
            .await?;
        if !injected!(self.faults, forget_writes) {
            writes.iter().for_each(|write| self.last_writes.record(&write.key, commit_ts));
        }
        self.committers.record(commit_ts, requester.session);
        // A reader below the latches' timestamp does not wait for them.
        assert_eq!(latch.set().held_at(), commit_ts, "the latches are held at the commit timestamp");
        sim_assert!(commit_ts >= floor, "a commit follows its writes and allocations");
        sim_assert!(commit_ts > self.lease.start, "a commit is above the reads of earlier leases");
        sim_assert!(!self.read_leases.is_promised(&writes), "a key under a read lease is not written");
        self.store.fault_point(FaultPoint::CommitValidated, self.shard_id).await;
        let mut effects = self.evaluate(writes, &identity, commit_ts);
        if let Some(marker) = effects.local[0].value.as_mut().filter(|_| !result.is_empty()) {
            *marker = [&marker[..], result].concat().into();
        }
        let proposed = self.propose_commit(lease, effects, latch, early_ack, wait_policy.cancel);
        let in_flight = proposed.await?;
        match requester.session {
            0 => self.record_background_commit(commit_ts),
            _ => self.record_commit(commit_ts),
        }
        let post_commit = in_flight.map(|in_flight| {
            let work = async move {
                in_flight.finish().await;
                drop(taken);
            };
            PostCommit::new(&self.store.env().runtime, "post-commit work", Box::pin(work))
        });
        Ok(CommitResult { ts: commit_ts, post_commit })
    }

    /// Steps 2 and 3. The result exceeds `floor`, which this node's clock has already reached.
    pub(super) async fn validate_and_choose(
        &self,
        latch: &mut LatchGuard,
        writes: &mut [KeyWrite],
        context: CommitContext<'_>,
        floor: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        self.validate_latched(latch, writes, &context)?;
        let CommitContext { isolation, read_ts, reads, .. } = context;
        let mut superseded = None;
        // Keys referenced by foreign keys may be newer than the snapshot, so such a commit takes
        // the current time.
        if isolation == Isolation::Serializable && !latch.is_counted() && reads.has_no_references() {
            if !reads.is_empty() {
                self.observe_blind_writes(writes)?;
            }
            // The version under a blind write is unknown. Only the current time is certainly above
            // it.
            let versions = writes.iter().map(|write| write.observed.as_ref().map(|seen| seen.ts));
            superseded = versions.reduce(|a, b| Some(a?.max(b?))).expect("a commit has writes");
        }
        self.choose_timestamp(latch, read_ts, superseded.map(|ts| ts.max(floor))).await
    }

    /// Step 2.
    pub(super) fn validate_latched(
        &self,
        latch: &mut LatchGuard,
        writes: &mut [KeyWrite],
        context: &CommitContext<'_>,
    ) -> Result<(), TxnError> {
        let CommitContext { node, isolation, read_ts, reads } = *context;
        // The engine may not have the versions that blind writes supersede.
        for set in latch.followed() {
            for write in writes.iter_mut().filter(|write| write.observed.is_none()) {
                write.observed = set.committed_version(&write.key).map(|version| {
                    let (ts, slot_version) = (Timestamp(version.ts), self.slots.version(write.hash));
                    ObservedVersion { ts, upto: ts, slot_version, version: None }
                });
            }
        }
        let writes = &*writes;
        let (first, last) = (&writes[0].key, &writes.last().expect("a commit has writes").key);
        latch.set_catalog_commit(self.catalog_commits.begin(node, first, last, Some(writes)));
        latch.set_subscribed_commit(self.subscription.begin(first, last));
        self.validate_writes(writes, isolation, read_ts, None)?;
        if isolation == Isolation::Serializable {
            self.validate_written_reads(writes, reads, read_ts)?;
        }
        Ok(())
    }

    /// Step 4. Also validates the versions observed under locks, and the foreign key dependencies.
    /// If `refresh_from` is set, the reads made at that timestamp must be unchanged at `commit_ts`.
    pub(super) async fn validate_reads(
        &self,
        writes: &[KeyWrite],
        locks: std::slice::Iter<'_, HeldLock>,
        reads: &mut ReadSet,
        (refresh_from, commit_ts): (Option<Timestamp>, Timestamp),
        own: OwnWrites<'_>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for lock in locks {
            if let Some(seen) = &lock.observed
                && find(writes, &lock.key).is_none()
            {
                self.validate_lock(lock, seen, commit_ts)?;
            }
        }
        if let Some(read_ts) = refresh_from.filter(|read_ts| commit_ts > *read_ts) {
            let written = |key: &[u8]| find(writes, key).is_some();
            self.refresh(reads, (read_ts, commit_ts), own, cancel, written).await?;
        }
        self.validate_references(reads, commit_ts, own, cancel).await
    }

    /// Validates the versions observed under locks on keys that are not written, and records them
    /// as read at `ts`, so that no later write can commit at or below it.
    pub async fn validate_locks(
        &self,
        locks: std::slice::Iter<'_, HeldLock>,
        ts: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for lock in locks {
            if let Some(seen) = &lock.observed {
                self.validate_lock(lock, seen, ts)?;
            }
        }
        self.confirm_read(ts, cancel).await
    }

    fn validate_lock(&self, lock: &HeldLock, seen: &ObservedVersion, ts: Timestamp) -> Result<(), TxnError> {
        if injected!(self.faults, no_validation) {
            return Ok(());
        }
        self.validate_observed(&lock.key, lock.hash, seen, ts).map(|_| ())
    }

    /// Latches the keys of `writes`.
    ///
    /// A key that this transaction has not locked must not be locked by another, nor have its
    /// intent. In that case, waits without holding latches, and locks the key for the duration of
    /// the write. Follows the committed sets up to `follows_upto`; see [`max_followed_ts`].
    pub(super) async fn latch_for_write(
        self: &Arc<Leaseholder>,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        writes: &mut [KeyWrite],
        follows_upto: Timestamp,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<(LatchGuard, Vec<LockGuard>), TxnError> {
        for write in writes.iter().filter(|write| write.locked) {
            self.wait_for_inherited_commit(own, &write.key, write.hash, wait_policy.cancel).await?;
        }
        let (mut taken, mut waits) = (Vec::new(), 0);
        let mut keys: Vec<HashedKey> = writes.iter().map(|write| (write.key.clone(), write.hash)).collect();
        loop {
            let latch = match self.latches.try_acquire(keys, |set| may_follow(set, writes, follows_upto)) {
                Ok(latch) => latch,
                Err((returned, other)) => {
                    keys = returned;
                    Box::pin(self.while_leased(wait_policy.cancel, other.released_or_committed())).await?;
                    if other.is_poisoned() {
                        return Err(self.outcome_unknown());
                    }
                    waits += 1;
                    if waits > tunable!(MAX_LATCH_WAITS)
                        && let Some(index) = unlocked_among(writes, &other)
                    {
                        let write = &mut writes[index];
                        taken.extend(self.lock_write(requester, own, write, wait_policy).await?);
                    }
                    continue;
                }
            };
            if let Some(start) = self.read_leases.find_written(writes) {
                keys = latch.keys().to_vec();
                drop(latch);
                self.recall_read_lease(start, wait_policy.cancel).await?;
                continue;
            }
            let Some(index) = self.held_by_other(requester, own, writes)? else { return Ok((latch, taken)) };
            keys = latch.keys().to_vec();
            drop(latch);
            let write = &mut writes[index];
            taken.extend(self.lock_write(requester, own, write, wait_policy).await?);
        }
    }

    /// Like [`Leaseholder::latch_for_write`], but returns `None` instead of waiting.
    pub(super) fn try_latch_for_write(
        &self,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        writes: &[KeyWrite],
        follows_upto: Timestamp,
    ) -> Result<Option<LatchGuard>, TxnError> {
        for write in writes.iter().filter(|write| write.locked) {
            if self.may_have_inherited_commit(own, &write.key, write.hash)? {
                return Ok(None);
            }
        }
        let keys = writes.iter().map(|write| (write.key.clone(), write.hash)).collect();
        let Ok(latch) = self.latches.try_acquire(keys, |set| may_follow(set, writes, follows_upto)) else {
            return Ok(None);
        };
        let is_free = self.held_by_other(requester, own, writes)?.is_none();
        Ok((is_free && self.read_leases.find_written(writes).is_none()).then_some(latch))
    }

    /// Returns the index of the first latched write whose key this transaction has not locked and
    /// another one holds. Fails if a key belongs to another shard.
    fn held_by_other(
        &self,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        writes: &[KeyWrite],
    ) -> Result<Option<usize>, TxnError> {
        writes.iter().try_for_each(|write| self.check_key(&write.key))?;
        for (index, write) in writes.iter().enumerate().filter(|(_, write)| !write.locked) {
            let strength = required_strength(&write.values);
            if self.locks.has_conflicting_holder(requester.owner, &write.key, write.hash, strength)
                || self.intent_of_other(&write.key, own)?.is_some()
            {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Locks a key for the duration of its write.
    #[boxed]
    async fn lock_write(
        &self,
        requester: Requester,
        own: Option<&Arc<IntentHolder>>,
        write: &mut KeyWrite,
        wait_policy: WaitPolicy<'_>,
    ) -> Result<Option<LockGuard>, TxnError> {
        let strength = required_strength(&write.values);
        let taken = self.lock(requester, own, &write.key, write.hash, strength, wait_policy).await?;
        write.locked = true;
        Ok(taken)
    }

    /// Validates latched keys: the version observed under each lock must still be the newest
    /// (invariant `validate-locks`). Under REPEATABLE READ, the other keys must have no version
    /// newer than the snapshot.
    pub(super) fn validate_writes(
        &self,
        writes: &[KeyWrite],
        isolation: Isolation,
        read_ts: Timestamp,
        own: Option<&Arc<IntentHolder>>,
    ) -> Result<(), TxnError> {
        if injected!(self.faults, no_validation) {
            return Ok(());
        }
        let (Some(first), Some(last)) = (writes.first(), writes.last()) else { return Ok(()) };
        let (mut data, mut scratch) = (None, Vec::new());
        for write in writes {
            let seen = match &write.observed {
                // A bulk update relies on the snapshot, even if a recheck has seen a later version.
                Some(seen)
                    if own.is_some() && isolation == Isolation::RepeatableRead && seen.ts > read_ts =>
                {
                    read_ts
                }
                Some(seen) if self.is_unwritten(&write.key, write.hash, seen.slot_version, own) => continue,
                Some(seen) => seen.upto,
                None if isolation == Isolation::RepeatableRead => read_ts,
                None => continue,
            };
            // The keys are latched, so reading from one point-in-time iterator is sufficient.
            let data = data
                .get_or_insert_with(|| AscendingReader::new(self.engine(), Cf::Data, &first.key, &last.key));
            let newest = data.get(&write.key, &mut scratch)?.then_some(&scratch[..]);
            if mvcc::is_newer(self.engine(), &write.key, newest, seen)? {
                return Err(self.with_other_session(concurrent_update(&write.key)));
            }
        }
        Ok(())
    }

    /// Returns true if a latched key has certainly not been written since `slot_version` was taken.
    /// False means that the engine must be checked.
    fn is_unwritten(
        &self,
        key: &[u8],
        hash: KeyHash,
        slot_version: SlotVersion,
        own: Option<&Arc<IntentHolder>>,
    ) -> bool {
        // Slot versions change shortly after intents are resolved. While the intents' transaction
        // is registered, the key may have a new version that its slot does not reflect.
        !self.intent_holders.may_hold(key, own) && slot_version == self.slots.version(hash)
    }

    /// Validates latched keys that were read without a lock and are now written.
    fn validate_written_reads(
        &self,
        writes: &[KeyWrite],
        reads: &ReadSet,
        read_ts: Timestamp,
    ) -> Result<(), TxnError> {
        if injected!(self.faults, no_validation) {
            return Ok(());
        }
        let mut scratch = Vec::new();
        for index in 0..reads.point_count() {
            let read = reads.point(index);
            if let Some(write) = find(writes, read.key)
                && !self.is_unwritten(&write.key, write.hash, read.slot_version, None)
                && mvcc::changed_since(self.engine(), read.key, read_ts, &mut scratch)?
            {
                return Err(self.with_other_session(concurrent_update(read.key)));
            }
        }
        Ok(())
    }

    /// Looks up the versions that blind writes to latched keys supersede.
    pub(super) fn observe_blind_writes(&self, writes: &mut [KeyWrite]) -> Result<(), TxnError> {
        let mut value = Vec::new();
        for write in writes.iter_mut().filter(|write| write.observed.is_none()) {
            let slot_version = self.slots.version(write.hash);
            let ts = mvcc::get(self.engine(), &write.key, Timestamp::MAX, &mut value)?.ts;
            write.observed = Some(ObservedVersion { ts, upto: ts, slot_version, version: None });
        }
        Ok(())
    }

    /// Chooses a timestamp above every read of the latched keys and above `superseded`, the newest
    /// version that is overwritten. Uses `read_ts` if it qualifies, and otherwise the lowest such
    /// timestamp. If `superseded` is `None`, uses the current time.
    pub async fn choose_timestamp(
        &self,
        latch: &LatchGuard,
        read_ts: Timestamp,
        mut superseded: Option<Timestamp>,
    ) -> Result<Timestamp, TxnError> {
        loop {
            let chosen = latch.choose(|| {
                let Some(above) = &mut superseded else { return self.store.hlc().try_now() };
                let reads = latch.keys().iter().filter(|(key, _)| !self.forgets_reads(key));
                let reads = reads.map(|(key, hash)| self.cache.max_read(key, *hash, read_ts));
                let newest = reads.fold(self.cache.floor().max(*above), Timestamp::max);
                // If another writer holds this timestamp, the next attempt chooses one above it.
                *above = if newest < read_ts { read_ts } else { newest.next_odd() };
                // The current time is above all of them too, so never choose a later one.
                if newest < read_ts { Some(read_ts) } else { Some(self.store.hlc().try_now()?.min(*above)) }
            });
            match chosen {
                Some(ts) => return Ok(ts),
                // Raises the clock's durable bound.
                None => self.store.now().await.map_err(store_unavailable)?,
            };
        }
    }

    /// An injected bug: a range created by a split ignores earlier reads.
    #[inline]
    fn forgets_reads(&self, key: &[u8]) -> bool {
        injected!(self.faults, forget_reads_at_split)
            && self.store.ranges().find(key).is_some_and(|range| range.range != FIRST_SHARD)
    }

    /// Turns validated writes into the effects of a commit at `commit_ts`, including its marker.
    pub(super) fn evaluate(
        &self,
        mut writes: Vec<KeyWrite>,
        identity: &TxnIdentity,
        commit_ts: Timestamp,
    ) -> Effects {
        let trusted = !injected!(self.faults, no_validation);
        let is_lost = |write: &KeyWrite| {
            let range_of = |key: &[u8]| self.store.ranges().find(key).map(|range| range.range);
            injected!(self.faults, partial_commits) && range_of(&write.key) != range_of(&identity.anchor)
        };
        writes.retain(|write| !is_lost(write));
        let writes = writes.into_iter().map(|write| {
            assert!(
                write.observed.as_ref().is_none_or(|seen| seen.ts < commit_ts),
                "a commit must be above the version that it supersedes (write-above-latest)"
            );
            let seen = write.observed.filter(|_| trusted);
            let last = write.values.last().expect("an entry has a value").1.to_provisional(0);
            VersionWrite {
                key: write.key,
                ts: commit_ts.0,
                value: last.value,
                log_entry: last.log_entry,
                fresh: seen.as_ref().map_or(write.is_new && trusted, |seen| seen.ts.is_zero()),
                supersedes: seen.and_then(|seen| seen.version),
            }
        });
        Effects {
            format: EFFECTS_FORMAT,
            writes: writes.collect(),
            local: vec![commit_marker(identity, commit_ts)],
            ..Effects::default()
        }
    }
}

/// Builds the write of the commit marker, by which a resent commit is recognized (invariant
/// `apply-at-most-once`).
pub fn commit_marker(identity: &TxnIdentity, commit_ts: Timestamp) -> RawWrite {
    RawWrite {
        key: local_keys::commit_marker(&identity.anchor, identity.start_ts, &identity.txn_id),
        value: Some(local_keys::commit_marker_value(commit_ts)),
    }
}

/// Returns the highest timestamp of a committed set that a commit may follow.
///
/// Validation searches the engine for versions that are newer than the snapshot, or than the one
/// that a lock has observed. It would miss those of a followed set, so they must not be among them.
pub(super) fn max_followed_ts(isolation: Isolation, read_ts: Timestamp) -> Timestamp {
    if isolation == Isolation::ReadCommitted { Timestamp::MAX } else { read_ts }
}

/// Returns whether the committed `set` is at or below `upto`, and has every version that `writes`
/// have observed on its keys.
fn may_follow(set: &LatchSet, writes: &[KeyWrite], upto: Timestamp) -> bool {
    let is_seen = |write: &KeyWrite| {
        let version = set.committed_version(&write.key);
        version.is_some_and(|new| write.observed.as_ref().is_none_or(|seen| seen.ts == Timestamp(new.ts)))
    };
    set.held_at() <= upto && set.keys().iter().filter_map(|(key, _)| find(writes, key)).all(is_seen)
}

fn find<'a>(writes: &'a [KeyWrite], key: &[u8]) -> Option<&'a KeyWrite> {
    position(writes, key).map(|index| &writes[index])
}

/// Returns the index of a write that is not locked and whose key `other` has latched.
fn unlocked_among(writes: &[KeyWrite], other: &LatchSet) -> Option<usize> {
    let mut shared = other.keys().iter().filter_map(|(key, _)| position(writes, key));
    shared.find(|index| !writes[*index].locked)
}

fn position(writes: &[KeyWrite], key: &[u8]) -> Option<usize> {
    writes.binary_search_by(|write| write.key.as_ref().cmp(key)).ok()
}
