//! The commit of a transaction whose writes fit one command: validated, evaluated and replicated as
//! one entry; no lock is ever written.
//!
//! In order:
//!
//! 1. latch the written keys, making sure that nobody else holds one of those that are not locked;
//! 2. validate that each key seen under a lock, or read and then written, still has that version
//!    (R12). The stamp of its slot proves it without a look at the engine as long as nothing that
//!    shares the slot was written;
//! 3. choose the commit timestamp: the read timestamp where nobody has read the written keys at or
//!    above it, else the lowest above those reads and above the versions that are superseded. The clock is
//!    ahead of it, so whoever begins after the commit reads above it. It is also above the
//!    gateway's lower bound ([`crate::Txn::commit_no_earlier_than`]);
//! 4. if it moved, refresh what was read up to there: what others have committed since does not matter, as this
//!    transaction comes before them;
//! 5. replicate the new versions and the marker by which a resend would be recognized (R7), where the keys lie in several
//!    ranges in more than one entry ([`super::ranges`]).
//!
//! A transaction that reads at `read_ts` and commits there has nothing to refresh: this is what
//! locking reads aim at, which move the snapshot past what they find.
//!
//! Where other leaseholders take part, the same steps are taken apart: [`super::prepared`].

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, VersionWrite};
use cairn_kv::engine::{Ascending, Cf};
use cairn_kv::mvcc::TxnId;
use cairn_kv::seam::BoxFuture;
use cairn_kv::{Timestamp, injected, local_keys, mvcc};
use cairn_raft::store::FIRST_RANGE;

use super::intent_holder::IntentHolder;
use super::latch::{HashedKey, LatchGuard, LatchSet};
use super::lock::{Patience, TakenLock};
use super::lock_table::Requester;
use super::propose::no_timestamp;
use super::slot::{KeyHash, Stamp};
use super::{Leaseholder, Own};
use crate::gateway::buffer::Values;
use crate::gateway::held_locks::{HeldLock, Seen, needed_for};
use crate::gateway::read_set::ReadSet;
use crate::wire::NodeId;
use crate::{CONCURRENT_UPDATE, CancelToken, Isolation, TxnError};

/// Who has waited so often for others' latches locks what they had: where some are always at work, many keys are never free
/// together.
const PATIENT_WAITS: usize = 8;

/// What identifies a transaction in what it writes.
#[derive(Clone, Debug)]
pub struct TxnIdentity {
    /// Random.
    pub txn_id: TxnId,
    /// Its first written key: where its record and marker are kept.
    pub anchor: Bytes,
    /// Its first read timestamp; where that was long ago when this was made, a later time. Its marker is kept until the threshold has
    /// passed this, and its commit.
    pub start_ts: Timestamp,
}

/// A key to write.
#[derive(Clone)]
pub struct KeyWrite {
    /// The key.
    pub key: Bytes,
    /// Its hash.
    pub hash: KeyHash,
    /// The values by sequence number; none where an intent only locks.
    pub values: Values,
    /// The transaction has locked it strongly enough.
    pub locked: bool,
    /// What was seen under the lock.
    pub seen: Option<Seen>,
}

/// A transaction to commit.
pub struct CommitRequest<'a> {
    /// Who.
    pub who: Requester,
    /// The node of its gateway.
    pub node: NodeId,
    /// Its identity.
    pub identity: TxnIdentity,
    /// Its isolation level.
    pub isolation: Isolation,
    /// Where it read.
    pub read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub floor: Timestamp,
    /// Ascending by key.
    pub writes: Vec<KeyWrite>,
    /// Its locks: those that were read and are not written are confirmed.
    pub locks: std::slice::Iter<'a, HeldLock>,
    /// What it read.
    pub reads: &'a mut ReadSet,
    /// How long it may wait for others.
    pub patience: Patience<'a>,
    /// Whoever asks would rather know as soon as it is certain.
    pub answers_first: bool,
}

/// What decides about the timestamp of latched writes, beside themselves.
pub(super) struct Choice<'a> {
    /// The node of the transaction's gateway.
    pub(super) node: NodeId,
    /// Its isolation level.
    pub(super) isolation: Isolation,
    /// Where it read.
    pub(super) read_ts: Timestamp,
    /// What it read.
    pub(super) reads: &'a ReadSet,
}

/// A transaction that has committed.
pub struct Committed {
    /// When.
    pub ts: Timestamp,
    /// Absent where it has taken effect; else what is left to do.
    pub rest: Option<BoxFuture<'static, ()>>,
}

impl Leaseholder {
    /// Commits.
    pub async fn commit(self: &Arc<Leaseholder>, request: CommitRequest<'_>) -> Result<Committed, TxnError> {
        let CommitRequest { who, node, identity, isolation, read_ts, floor, mut writes, .. } = request;
        let CommitRequest { locks, reads, patience, answers_first, .. } = request;
        let lease = self.lease()?;
        // The locks taken on the way go behind the latches.
        let (mut latch, taken) = self.latch_for_write(who, None, &mut writes, patience).await?;
        latch.keep_secret();
        let choice = Choice { node, isolation, read_ts, reads };
        let commit_ts = self.validate_and_choose(&mut latch, &mut writes, choice, floor).await?;
        let own = Own { latch: Some(latch.set()), ..Own::default() };
        let moves = (isolation == Isolation::Serializable).then_some(read_ts);
        if !self.store.is_alone() {
            self.reaches.note(node != self.store.identity().store, &writes, locks.as_slice(), reads);
        }
        self.confirm(&writes, locks, reads, (moves, commit_ts), own, patience.cancel).await?;
        if !injected!(self.faults, forget_writes) {
            writes.iter().for_each(|write| self.last_writes.wrote(&write.key, commit_ts));
        }
        self.committers.note(commit_ts, who.session);
        let effects = self.evaluate(writes, &identity, commit_ts);
        let proposed = self.propose_commit(identity, lease, effects, latch, answers_first, patience.cancel);
        let under_way = proposed.await?;
        self.committed(commit_ts);
        let rest = under_way.map(|under_way| -> BoxFuture<'static, ()> {
            Box::pin(async move {
                under_way.end().await;
                drop(taken);
            })
        });
        Ok(Committed { ts: commit_ts, rest })
    }

    /// Steps 2 and 3. The result exceeds `floor`, which this node's clock has already reached.
    pub(super) async fn validate_and_choose(
        &self,
        latch: &mut LatchGuard,
        writes: &mut [KeyWrite],
        choice: Choice<'_>,
        floor: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        self.validate(latch, writes, &choice)?;
        let Choice { isolation, read_ts, reads, .. } = choice;
        let mut superseded = None;
        // What foreign keys rest on may be newer than the snapshot.
        if isolation == Isolation::Serializable && !latch.is_counted() && reads.has_no_references() {
            if !reads.is_empty() {
                self.see_blind_writes(writes)?;
            }
            // A write that is still blind says nothing of the version below it: only now is surely above that.
            let versions = writes.iter().map(|write| write.seen.as_ref().map(|seen| seen.ts));
            superseded = versions.reduce(|a, b| Some(a?.max(b?))).expect("a commit writes");
        }
        self.choose_timestamp(latch, read_ts, superseded.map(|ts| ts.max(floor))).await
    }

    /// Step 2.
    pub(super) fn validate(
        &self,
        latch: &mut LatchGuard,
        writes: &[KeyWrite],
        choice: &Choice<'_>,
    ) -> Result<(), TxnError> {
        let Choice { node, isolation, read_ts, reads } = *choice;
        let (first, last) = (&writes[0].key, &writes.last().expect("a commit writes").key);
        latch.watch(self.watched.begin(node, first, last));
        latch.follow(self.followed.begin(first, last));
        self.validate_writes(writes, isolation, read_ts, None)?;
        if isolation == Isolation::Serializable {
            self.validate_written_reads(writes, reads, read_ts)?;
        }
        Ok(())
    }

    /// Step 4, and the same for what was seen under locks and what foreign keys rest on. `moves`: what was read then has to be
    /// true at `commit_ts`, too.
    pub(super) async fn confirm(
        &self,
        writes: &[KeyWrite],
        locks: std::slice::Iter<'_, HeldLock>,
        reads: &mut ReadSet,
        (moves, commit_ts): (Option<Timestamp>, Timestamp),
        own: Own<'_>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for lock in locks {
            if let Some(seen) = &lock.seen
                && find(writes, &lock.key).is_none()
            {
                self.confirm_lock(lock, seen, commit_ts)?;
            }
        }
        if let Some(read_ts) = moves.filter(|read_ts| commit_ts > *read_ts) {
            let written = |key: &[u8]| find(writes, key).is_some();
            self.refresh(reads, (read_ts, commit_ts), own, cancel, written).await?;
        }
        self.confirm_references(reads, commit_ts, own, cancel).await
    }

    /// Confirms what was seen under locks on keys that are not written, at `ts`: nobody has changed
    /// them, and nobody will at or below it.
    pub async fn confirm_locks(
        &self,
        locks: std::slice::Iter<'_, HeldLock>,
        ts: Timestamp,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        for lock in locks {
            if let Some(seen) = &lock.seen {
                self.confirm_lock(lock, seen, ts)?;
            }
        }
        self.confirm_read(ts, cancel).await
    }

    fn confirm_lock(&self, lock: &HeldLock, seen: &Seen, ts: Timestamp) -> Result<(), TxnError> {
        if injected!(self.faults, no_validation) {
            return Ok(());
        }
        self.confirm_seen(&lock.key, lock.hash, seen, ts).map(|_| ())
    }

    /// Latches the keys of `writes`. Keys that the transaction has not locked must not be locked by
    /// others, nor carry their intents: those are waited for, without latches, and locked for as long as
    /// the write is under way.
    pub(super) async fn latch_for_write(
        self: &Arc<Leaseholder>,
        who: Requester,
        own: Option<&Arc<IntentHolder>>,
        writes: &mut [KeyWrite],
        patience: Patience<'_>,
    ) -> Result<(LatchGuard, Vec<TakenLock>), TxnError> {
        let (mut taken, mut waits) = (Vec::new(), 0);
        let mut keys: Vec<HashedKey> = writes.iter().map(|write| (write.key.clone(), write.hash)).collect();
        loop {
            let latch = match self.latches.try_acquire(keys) {
                Ok(latch) => latch,
                Err((back, other)) => {
                    keys = back;
                    Box::pin(self.unless_over(patience.cancel, other.released())).await?;
                    if other.is_poisoned() {
                        return Err(self.outcome_unknown());
                    }
                    waits += 1;
                    if waits > PATIENT_WAITS
                        && let Some(index) = unlocked_among(writes, &other)
                    {
                        let write = &mut writes[index];
                        taken.extend(Box::pin(self.lock_write(who, own, write, patience)).await?);
                    }
                    continue;
                }
            };
            let Some(index) = self.held_by_other(who, own, writes)? else { return Ok((latch, taken)) };
            keys = latch.keys().to_vec();
            drop(latch);
            let write = &mut writes[index];
            taken.extend(Box::pin(self.lock_write(who, own, write, patience)).await?);
        }
    }

    /// The same without waiting for anybody; `None`: that cannot be done now.
    pub(super) fn latch_at_once(
        &self,
        who: Requester,
        writes: &[KeyWrite],
    ) -> Result<Option<LatchGuard>, TxnError> {
        let keys = writes.iter().map(|write| (write.key.clone(), write.hash)).collect();
        let Ok(latch) = self.latches.try_acquire(keys) else { return Ok(None) };
        Ok(self.held_by_other(who, None, writes)?.is_none().then_some(latch))
    }

    /// The first of some latched writes whose key another transaction has, though this one has not locked it. Fails for keys of
    /// another crew.
    fn held_by_other(
        &self,
        who: Requester,
        own: Option<&Arc<IntentHolder>>,
        writes: &[KeyWrite],
    ) -> Result<Option<usize>, TxnError> {
        writes.iter().try_for_each(|write| self.check_key(&write.key))?;
        for (index, write) in writes.iter().enumerate().filter(|(_, write)| !write.locked) {
            let strength = needed_for(&write.values);
            if self.locks.is_held_against(who.owner, &write.key, write.hash, strength)
                || self.intent_of_other(&write.key, own)?.is_some()
            {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Locks a key for as long as its write is under way.
    async fn lock_write(
        &self,
        who: Requester,
        own: Option<&Arc<IntentHolder>>,
        write: &mut KeyWrite,
        patience: Patience<'_>,
    ) -> Result<Option<TakenLock>, TxnError> {
        let strength = needed_for(&write.values);
        let taken = self.lock(who, own, &write.key, write.hash, strength, patience).await?;
        write.locked = true;
        Ok(taken)
    }

    /// Validates latched keys: what was seen under the lock is still the newest version (R12); under
    /// REPEATABLE READ nothing is newer than the snapshot.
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
            let seen = match &write.seen {
                Some(seen) if self.is_unwritten(&write.key, write.hash, seen.stamp, own) => continue,
                Some(seen) => seen.upto,
                None if isolation == Isolation::RepeatableRead => read_ts,
                None => continue,
            };
            // Nobody else writes what is latched: it does not matter that this looks at one moment only.
            let data =
                data.get_or_insert_with(|| Ascending::new(self.engine(), Cf::Data, &first.key, &last.key));
            let newest = data.get(&write.key, &mut scratch)?.then_some(&scratch[..]);
            if mvcc::is_newer(self.engine(), &write.key, newest, seen)? {
                return Err(self.told_who(concurrent_update(&write.key)));
            }
        }
        Ok(())
    }

    /// Whether nothing has taken effect on a latched key since `stamp` was taken; false where only the
    /// engine knows.
    fn is_unwritten(&self, key: &[u8], hash: KeyHash, stamp: Stamp, own: Option<&Arc<IntentHolder>>) -> bool {
        // Stamps tell of resolved intents a moment after they are: while their transaction is there, the key may be
        // resolved already.
        !self.holders.may_hold(key, own) && stamp == self.slots.stamp(hash)
    }

    /// Validates latched keys that were read and are written without having been locked.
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
                && !self.is_unwritten(&write.key, write.hash, read.stamp, None)
                && mvcc::changed_since(self.engine(), read.key, read_ts, &mut scratch)?
            {
                return Err(self.told_who(concurrent_update(read.key)));
            }
        }
        Ok(())
    }

    /// Finds out which versions are superseded by writes of latched keys that were not read.
    pub(super) fn see_blind_writes(&self, writes: &mut [KeyWrite]) -> Result<(), TxnError> {
        let mut value = Vec::new();
        for write in writes.iter_mut().filter(|write| write.seen.is_none()) {
            let stamp = self.slots.stamp(write.hash);
            let ts = mvcc::get(self.engine(), &write.key, Timestamp::MAX, &mut value)?.ts;
            write.seen = Some(Seen { ts, upto: ts, stamp, version: None });
        }
        Ok(())
    }

    /// Chooses a timestamp above every read of the latched keys: `read_ts` if it is one that is allowed, else the lowest
    /// above `superseded`, the newest version that is written over. Where that is `None`, now.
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
                // Should it be taken, it is the next one's turn.
                *above = if newest < read_ts { read_ts } else { newest.between_clocks() };
                // Now is above them all, too.
                if newest < read_ts { Some(read_ts) } else { Some(self.store.hlc().try_now()?.min(*above)) }
            });
            match chosen {
                Some(ts) => return Ok(ts),
                // Raises the clock's durable bound.
                None => self.store.now().await.map_err(no_timestamp)?,
            };
        }
    }

    /// The planted bug of a new range that knows nothing of what was read before.
    #[inline]
    fn forgets_reads(&self, key: &[u8]) -> bool {
        injected!(self.faults, forget_reads_at_split)
            && self.store.ranges().find(key).is_some_and(|range| range.range != FIRST_RANGE)
    }

    pub(super) fn evaluate(
        &self,
        writes: Vec<KeyWrite>,
        identity: &TxnIdentity,
        commit_ts: Timestamp,
    ) -> Effects {
        let trusted = !injected!(self.faults, no_validation);
        let writes = writes.into_iter().map(|write| {
            assert!(
                write.seen.as_ref().is_none_or(|seen| seen.ts < commit_ts),
                "a commit is above what it supersedes (R5)"
            );
            let seen = write.seen.filter(|_| trusted);
            VersionWrite {
                key: write.key,
                ts: commit_ts.0,
                value: write.values.last().expect("an entry has a value").1.value().cloned(),
                fresh: seen.as_ref().is_some_and(|seen| seen.ts.is_zero()),
                supersedes: seen.and_then(|seen| seen.version),
            }
        });
        Effects {
            format: EFFECTS_FORMAT,
            writes: writes.collect(),
            local: vec![marker(identity, commit_ts)],
            ..Effects::default()
        }
    }
}

/// The write of the marker by which a resend of a commit is recognized (R7).
pub fn marker(identity: &TxnIdentity, commit_ts: Timestamp) -> RawWrite {
    RawWrite {
        key: local_keys::commit_marker(&identity.anchor, identity.start_ts, &identity.txn_id),
        value: Some(local_keys::commit_marker_value(commit_ts)),
    }
}

fn find<'a>(writes: &'a [KeyWrite], key: &[u8]) -> Option<&'a KeyWrite> {
    position(writes, key).map(|index| &writes[index])
}

/// A key that is not locked, and was latched by another writer.
fn unlocked_among(writes: &[KeyWrite], other: &LatchSet) -> Option<usize> {
    let mut shared = other.keys().iter().filter_map(|(key, _)| position(writes, key));
    shared.find(|index| !writes[*index].locked)
}

fn position(writes: &[KeyWrite], key: &[u8]) -> Option<usize> {
    writes.binary_search_by(|write| write.key.as_ref().cmp(key)).ok()
}

/// Another transaction has changed what this one locked or wants to change.
pub fn concurrent_update(key: &[u8]) -> TxnError {
    concurrent_update_by(key, None)
}

/// The same, where it may be known by which SQL session.
pub fn concurrent_update_by(key: &[u8], other_session: Option<u64>) -> TxnError {
    TxnError::Retry {
        reason: CONCURRENT_UPDATE.into(),
        key: Some(Bytes::copy_from_slice(key)),
        other_session,
    }
}

/// A conflict over a key that the transaction itself wants to change.
pub fn as_concurrent_update(conflict: TxnError) -> TxnError {
    let TxnError::Retry { key, other_session, .. } = conflict else { return conflict };
    TxnError::Retry { reason: CONCURRENT_UPDATE.into(), key, other_session }
}

/// The leaseholder knows nothing of a transaction (any more), so it is not committed.
pub fn changed_leaseholder() -> TxnError {
    TxnError::Retry {
        reason: "could not serialize access due to a change of the leaseholder".into(),
        key: None,
        other_session: None,
    }
}
