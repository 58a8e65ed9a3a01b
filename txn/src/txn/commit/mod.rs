//! The end of a transaction: commit, restart after a conflict, and rollback.
//!
//! This file chooses the commit protocol and runs the single-shard case. The others are in
//! [`crate::txn::writes::intents`] and [`crate::txn::commit::coordinator`].

pub(crate) mod coordinator;
pub(crate) mod early_conflict;

use bytes::Bytes;
use cairn_kv::mvcc::TxnId;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use futures_util::future::join_all;

use super::moves::{following_moves, is_move};
use super::routing::TxnParts;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::gateway::participant::{CommitWrites, key_write};
use crate::gateway::read_leases::LeasedCommit;
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::{Db, Isolation, PendingLocks, PostCommit, Savepoint, Txn, TxnError};

/// A committed transaction's place in the serial order of SERIALIZABLE transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SerialPosition {
    /// The commit timestamp, or the snapshot if nothing was written.
    pub ts: Timestamp,
    /// A transaction without writes follows those that commit at its snapshot.
    pub is_read_only: bool,
}

impl Txn {
    /// Commits and returns the commit timestamp, or the read timestamp if nothing was written.
    /// After any error except `Ambiguous`, the transaction is rolled back.
    ///
    /// Cancellation ends the wait for an in-flight commit after a grace period. The outcome is then
    /// unknown.
    #[boxed]
    pub async fn commit(&mut self) -> Result<Timestamp, TxnError> {
        let result = self.try_commit(false).await;
        self.rollback().await;
        result.map(|_| self.serial_position.expect("it has committed").ts)
    }

    /// Like [`Txn::commit`], but a conflict leaves the transaction open for [`Txn::restart`] or
    /// [`Txn::rollback`].
    ///
    /// With `early_ack`, it may return as soon as the commit is durable. The caller should
    /// acknowledge it to the client, and then promptly await the remaining work.
    #[boxed]
    pub async fn try_commit(&mut self, early_ack: bool) -> Result<Option<PostCommit>, TxnError> {
        if self.serial_position.is_some() {
            // A shipped statement has committed.
            return Ok(self.finish());
        }
        self.participants.last_used_mut().participant.set_early_ack(early_ack);
        // A commit cannot be repeated after a catalog change.
        self.locks.set_plan_validator(None);
        let is_read_only = !self.has_replicated_writes();
        let may_move = !self.db.store().is_alone();
        let result = following_moves!(
            self,
            self.attempt_commit(may_move).await,
            may_move && self.intents.as_ref().is_none_or(|intents| !intents.has_voted)
        );
        self.locks.forbids_moves = false;
        match &result {
            Ok(ts) => {
                self.serial_position = Some(SerialPosition { ts: *ts, is_read_only });
                self.write_candidates.committed();
                self.report(|| TxnEvent::Commit {
                    ts: *ts,
                    is_read_only,
                    is_serializable: self.options.tracks_reads(),
                });
            }
            Err(TxnError::Retry { .. }) if self.intents.is_none() => return result.map(|_| None),
            // The leaseholder may be unreachable, so clean up in the background.
            Err(TxnError::Ambiguous(_)) => {}
            Err(_) => self.abort().await,
        }
        self.intents = None;
        let post_commit = self.finish();
        result.map(|_| post_commit)
    }

    async fn attempt_commit(&mut self, may_move: bool) -> Result<Timestamp, TxnError> {
        self.check_running()?;
        if cairn_kv::probe::is_active() && self.options.tracks_reads() {
            self.report_read_set();
        }
        self.writes.buffer_log(true);
        self.flush_log().await?;
        // A commit request has one isolation level for all keys, but each batch of intents has its
        // own.
        if self.options.isolation == Isolation::RepeatableRead
            && self.writes.buffer().iter().any(|(key, _)| self.snapshot.is_exempt_from_snapshot(key))
        {
            self.flush_buffer(true).await?;
        }
        if self.db.is_multi_shard() && self.has_replicated_writes() && self.relies_on_other_shards() {
            self.check_partial_changes().await?;
        }
        // A commit consumes the buffer. One that fails because of a move has had no effect.
        let may_repeat = may_move && self.intents.is_none();
        let copy = may_repeat
            .then(|| self.writes.buffer().iter().map(|(key, entry)| (key.clone(), entry.clone())).collect());
        let result = self.commit_writes().await;
        if let Some(entries) = copy.filter(|_| result.as_ref().is_err_and(is_move)) {
            self.writes.restore_buffer(entries);
            if !self.leased.is_empty() {
                // The commit may have missed its deadline.
                self.moves.count += 1;
                self.surrender_leases(|_| true).await?;
            }
        }
        result
    }

    /// Resets the transaction after a conflict, including one at commit. Discards its reads and
    /// writes; the next read acquires a new snapshot. Keeps its locks, so that the rows that caused
    /// the conflict cannot change again.
    ///
    /// Returns false if the locks are lost, or the transaction has written intents or holds
    /// [revocable locks](Txn::revoke_locks). The caller then needs a new transaction.
    pub fn restart(&mut self) -> bool {
        let can_keep_locks = !self.finished
            && self.intents.is_none()
            && self.moves.is_settled()
            && !self.partial.is_overtaken
            && self.locks.revocable.is_empty();
        if !can_keep_locks || !self.participants.iter_mut().all(|state| state.participant.restart()) {
            return false;
        }
        self.participants.iter_mut().for_each(ParticipantState::clear_reads);
        self.leased.clear();
        self.undo_writes(Savepoint::START);
        self.writes.leave_all_statements();
        self.snapshot.restart();
        self.report(|| TxnEvent::Restart);
        self.locks = PendingLocks::default();
        true
    }

    /// Rolls back and releases all locks, unless it has ended already.
    pub async fn rollback(&mut self) {
        if !self.finished {
            self.abort().await;
            drop(self.finish());
        }
    }

    pub(crate) async fn commit_writes(&mut self) -> Result<Timestamp, TxnError> {
        if self.has_replicated_writes() && !self.commit_floor().is_zero() {
            // Requests carry this clock, so every leaseholder's clock passes the floor. That is
            // enough for commits that take the current time, such as those of intents.
            self.db.store().hlc().observe(self.commit_floor());
        }
        if self.options.is_strict {
            self.try_advance_to_now().await?;
        }
        if self.intents.is_some() {
            return Box::pin(self.commit_intents()).await;
        }
        // A strict transaction checks foreign keys at its snapshot, so undone writes cannot have
        // seen newer keys.
        let must_recheck_references =
            self.snapshot.start_ts().is_some_and(|ts| ts != self.snapshot.read_ts())
                || self.writes.has_undone() && !self.options.is_strict;
        if self.writes.buffer().is_empty() && must_recheck_references && self.options.tracks_reads() {
            self.validate_references_at_snapshot().await?;
        }
        if self.writes.buffer().is_empty() {
            return self.end_read_only().await;
        }
        if self.db.is_multi_shard() {
            return self.commit_multi_shard().await;
        }
        let (handle, entries) = (self.last_used(), self.writes.take_buffer());
        let locks = &self.participants[handle].locks;
        let writes = entries.into_iter().map(|entry| key_write(locks, entry)).collect();
        self.commit_single_shard(handle, writes).await
    }

    /// Commits `keys`, which are ascending and not empty, at one participant only.
    pub(crate) async fn commit_single_shard(
        &mut self,
        handle: ParticipantHandle,
        keys: Vec<KeyWrite>,
    ) -> Result<Timestamp, TxnError> {
        debug_assert!(keys.is_sorted_by(|a, b| a.key < b.key), "committed keys are ascending and distinct");
        self.use_local_snapshot_if_unused(handle).await?;
        let read_ts = self.snapshot(handle).await?;
        let (identity, floor) = (self.new_identity(keys[0].key.clone()), self.commit_floor());
        let mut leased = LeasedCommit::begin(&self.leased)?;
        let writes = CommitWrites { identity, read_ts, floor, deadline: leased.deadline, keys };
        self.participants[handle].end_statement();
        let TxnParts { participant, ctx, locks, earlier_reads, .. } = self.parts(handle);
        let outcome = participant.commit(&ctx, locks, earlier_reads, writes).await;
        leased.is_decided = !matches!(outcome, Err(TxnError::Ambiguous(_)));
        outcome
    }

    /// Avoids a snapshot request at commit if the last READ COMMITTED statement read nothing.
    /// Nothing will be read at that snapshot and the commit does not depend on it, so the local
    /// clock is good enough.
    pub(crate) async fn use_local_snapshot_if_unused(
        &mut self,
        handle: ParticipantHandle,
    ) -> Result<(), TxnError> {
        let is_unused = self.options.isolation == Isolation::ReadCommitted && self.snapshot.is_pending();
        if !is_unused || !self.snapshot.was_acquired() || self.snapshot.expected_catalog().is_some() {
            return Ok(());
        }
        self.ensure_pinned(handle).await?;
        let now = self.db.now().await?;
        self.adopt_snapshot(handle, now, false)
    }

    /// Creates a transaction identity anchored at one of its keys.
    pub(crate) fn new_identity(&self, anchor: Bytes) -> TxnIdentity {
        // `start_ts` tells the leaseholder whether the marker of a resent commit may have been
        // collected, so keep it recent (invariant `apply-at-most-once`).
        let recent = self.db.store().hlc().reading().sub_micros(self.db.config.marker_lag_micros / 2);
        let start_ts = self.snapshot.start_ts().map_or(recent, |ts| ts.max(recent));
        TxnIdentity { txn_id: new_txn_id(&self.db), anchor, start_ts }
    }

    /// Aborts the transaction at all participants.
    #[boxed]
    async fn abort(&mut self) {
        let (ctx, participants) = self.all_participants();
        join_all(participants.map(|state| state.participant.abort(&ctx))).await;
    }

    /// Releases all in-memory state, and returns the work that the commit has left over.
    pub(crate) fn finish(&mut self) -> Option<PostCommit> {
        self.finished = true;
        self.db.open_txns.stripe(self.id).lock().remove(&self.id);
        self.strong_lock_activity = None;
        let post_commit = self.participants.close();
        self.write_candidates.clear();
        self.leased.clear();
        self.writes.discard();
        self.options.temporary.iter().for_each(|store| store.finish(self.id, self.serial_position.is_some()));
        post_commit
    }
}

/// Generates a random, unique transaction id.
pub(crate) fn new_txn_id(db: &Db) -> TxnId {
    let rng = &db.store().env().rng;
    let mut txn_id = [0; 16];
    txn_id[..8].copy_from_slice(&rng.next_u64().to_be_bytes());
    txn_id[8..].copy_from_slice(&rng.next_u64().to_be_bytes());
    txn_id
}
