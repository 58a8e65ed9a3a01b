//! The commit coordinator: the gateway's half of two-phase commit across shards.
//!
//! It chooses the commit timestamp, collects the votes and reports the outcome.
//! [`crate::leaseholder::commit::two_phase`] describes the protocol and argues its correctness.
//!
//! A transaction that involves only one shard at commit time bypasses the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed, safeguard, sim_assert};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{FaultPoint, ShardId, injected};
use futures_util::future::join_all;

use super::new_txn_id;
use crate::config::overlaps_span;
use crate::error::{commit_abandoned, leaseholder_changed};
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::partial_changes::{CommitResolver, PartialState, highest_mark};
use crate::gateway::participant::set::ParticipantState;
use crate::gateway::participant::{CommitWrites, PrepareInput, RequestContext, key_write};
use crate::leaseholder::commit::propose::with_grace;
use crate::leaseholder::commit::record::RecordSpan;
use crate::leaseholder::commit::two_phase::Outcome;
use crate::leaseholder::commit::two_phase::finish::MAX_INLINE_KEYS;
use crate::leaseholder::commit::two_phase::vote::wait_for_proposed;
use crate::leaseholder::concurrency::admit::next_key;
use crate::rpc::{NodeRequest, VoteRequest};
use crate::state::attempt::DeclineReason;
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::txn::moves::is_move;
use crate::{CancelToken, Isolation, RetryReason, Txn, TxnError};

/// A transaction's writes, grouped by shard.
type WritesByShard = BTreeMap<ShardId, Vec<KeyWrite>>;

/// The state of one multi-shard commit.
struct CommitCoordinator<'a> {
    ctx: RequestContext<'a>,
    identity: TxnIdentity,
    read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    floor: Timestamp,
    /// [`VoteRequest::participants`].
    spans: Vec<RecordSpan>,
    /// See [`Txn::must_notify`].
    notifies: bool,
    resolver: Option<CommitResolver>,
    partial: PartialState,
    /// [`VoteRequest::max_partial_change_at`]. `None` if partial changes cannot have bypassed the
    /// transaction.
    max_mark: Option<Timestamp>,
    /// Whether votes were requested for a negotiated timestamp.
    has_voted: bool,
}

/// One participant of a multi-shard commit.
struct CommitPart<'a> {
    state: &'a mut ParticipantState,
    /// Its buffered writes, ascending by key.
    writes: Vec<KeyWrite>,
    /// The key under which it logs its vote.
    record_key: Bytes,
    /// Whether the last request for its vote has succeeded.
    has_voted: bool,
}

impl Txn {
    /// Ends a transaction that has written nothing.
    pub(super) async fn end_read_only(&mut self) -> Result<Timestamp, TxnError> {
        let (read_ts, highest) = (self.snapshot.read_ts(), self.snapshot.highest_read_ts());
        let (ctx, participants) = self.all_participants();
        let has_others = participants.len() > 1;
        let mut remote_ends = Vec::new();
        for state in participants {
            let confirm_at =
                if state.must_confirm_locks(ctx.db, has_others) { highest } else { Timestamp::ZERO };
            // Without intents, only a remote participant has begun.
            let sends_request = state.participant.has_begun();
            let ctx = &ctx;
            let end = async move {
                state.participant.end(ctx, &state.locks, confirm_at).await?;
                if sends_request {
                    // If another participant has moved, this one must not be claimed again.
                    state.locks.take();
                }
                Ok(())
            };
            if sends_request {
                remote_ends.push(end);
            } else {
                end.await?;
            }
        }
        // End them concurrently, so that one shard does not keep its locks while we wait for
        // another.
        if !remote_ends.is_empty() {
            join_all(remote_ends).await.into_iter().collect::<Result<(), TxnError>>()?;
        }
        Ok(read_ts)
    }

    /// Commits the write buffer, which is not empty, in a multi-shard cluster.
    #[boxed]
    pub(super) async fn commit_multi_shard(&mut self) -> Result<Timestamp, TxnError> {
        let mut writes = WritesByShard::new();
        for entry in self.writes.take_buffer() {
            let handle = self.route_to_shard(self.shard_of(&entry.0))?;
            let write = key_write(&self.participants[handle].locks, entry);
            writes.entry(handle.shard_id()).or_default().push(write);
        }
        let anchor_shard = *writes.keys().next().expect("there are writes");
        let handle = self.route_to_shard(anchor_shard)?;
        let notifies = writes.values().any(|keys| self.must_notify(&keys[0].key, &keys[keys.len() - 1].key));
        self.keep_leases_for(anchor_shard).await?;
        if writes.len() == 1
            && !notifies
            && self.participants.except(handle).all(ParticipantState::has_no_dependencies)
        {
            let (_, keys) = writes.pop_first().expect("there are writes");
            return self.commit_single_shard(handle, keys).await;
        }
        self.surrender_leases(|_| true).await?;
        self.use_local_snapshot_if_unused(handle).await?;
        if self.snapshot.is_pending() {
            self.snapshot(handle).await?;
        }
        // Once there is a snapshot, routing to a shard creates a lasting participant, even if the
        // shard only has writes.
        for shard_id in writes.keys().rev() {
            self.route_to_shard(*shard_id)?;
        }
        self.run_two_phase_commit(anchor_shard, writes, notifies).await
    }

    /// Returns whether a commit of the keys from `first` to `last` must
    /// [notify](crate::gateway::catalog) all leaseholders between its prepare and vote steps.
    pub(crate) fn must_notify(&self, first: &Bytes, last: &Bytes) -> bool {
        self.db.is_multi_shard() && overlaps_span(self.db.config.catalog_span.as_ref(), first, last)
    }

    /// Commits the intents, or else `writes`, at every shard that has writes, reads or locks.
    #[boxed]
    pub(crate) async fn run_two_phase_commit(
        &mut self,
        anchor_shard: ShardId,
        mut writes: WritesByShard,
        notifies: bool,
    ) -> Result<Timestamp, TxnError> {
        self.options.require_gateway(DeclineReason::Failed)?;
        let mut bounds: BTreeMap<ShardId, (Bytes, Bytes)> = BTreeMap::new();
        for (shard_id, keys) in &writes {
            bounds.insert(*shard_id, (keys[0].key.clone(), next_key(&keys[keys.len() - 1].key).into()));
        }
        for (shard_id, spans) in self.intents.iter().flat_map(|intents| &intents.spans) {
            bounds.insert(*shard_id, (spans.bounds().0.clone(), spans.bounds().1.clone()));
        }
        assert!(bounds.contains_key(&anchor_shard), "the anchor shard has writes (record-decides)");
        let identity = self.intents.as_ref().map(|intents| intents.identity.clone());
        let identity = identity.unwrap_or_else(|| self.new_identity(bounds[&anchor_shard].0.clone()));
        let (read_ts, floor) = (self.snapshot.read_ts(), self.commit_floor());
        // A participant without writes responds with this timestamp, and zero means "blocked".
        sim_assert!(self.snapshot.has_timestamp(), "a two-phase commit has a snapshot");
        let max_mark =
            self.relies_on_other_shards().then(|| self.partial.valid_upto(&self.db)).transpose()?;
        let (partial, resolver) = (self.partial, self.commit_resolver.clone());
        let (ctx, participants) = self.all_participants();
        let mut participants = Vec::from_iter(participants);
        participants.sort_by_key(|state| state.shard_id != anchor_shard);
        let (mut parts, mut spans) = (Vec::new(), Vec::new());
        for state in participants {
            state.end_statement();
            let (first, end) = match bounds.remove(&state.shard_id) {
                Some(written) => written,
                None if !state.has_locks() && state.earlier_reads.is_empty() => continue,
                // Any key of the shard can hold the record.
                None => {
                    let ranges = ctx.db.store().cached_ranges();
                    let start = &ranges.get(state.shard_id).ok_or_else(leaseholder_changed)?.start;
                    (start.clone(), next_key(start).into())
                }
            };
            let record_key = if state.shard_id == anchor_shard { &identity.anchor } else { &first }.clone();
            spans.push(RecordSpan { start: first, end });
            parts.push(CommitPart {
                writes: writes.remove(&state.shard_id).unwrap_or_default(),
                state,
                record_key,
                has_voted: false,
            });
        }
        assert!(bounds.is_empty(), "every shard with writes has a participant");
        if parts.iter().map(|part| &part.record_key).collect::<BTreeSet<_>>().len() < parts.len() {
            // A key has moved between two participants, and one vote would count for both.
            return Err(leaseholder_changed());
        }
        // Start local participants last, because they would delay sending the remote requests.
        parts.sort_by_key(|part| !part.state.participant.is_remote());
        let mut coordinator = CommitCoordinator {
            ctx,
            identity,
            read_ts,
            floor,
            spans,
            notifies,
            resolver,
            partial,
            max_mark,
            has_voted: false,
        };
        let outcome = coordinator.commit(&mut parts).await;
        let CommitCoordinator { has_voted, partial, .. } = coordinator;
        self.partial = partial;
        self.intents.iter_mut().for_each(|intents| intents.has_voted = has_voted);
        // A leaseholder that has resumed the transaction lacks its prepared state, and cannot vote.
        self.moves.count += u32::from(has_voted && outcome.as_ref().is_err_and(is_move));
        outcome
    }
}

impl CommitCoordinator<'_> {
    async fn commit(&mut self, parts: &mut [CommitPart<'_>]) -> Result<Timestamp, TxnError> {
        self.fault_point(parts, FaultPoint::CommitRouted).await;
        if let Some((proposed, lead)) = self.propose_timestamp(parts).await? {
            match self.commit_at(parts, proposed, true).await {
                Err(TxnError::Retry { reason: RetryReason::LeaseholderChanged, .. }) => {}
                // It may still be able to commit at its snapshot, without a refresh.
                Err(TxnError::Retry { reason: RetryReason::ReadWriteConflict, .. })
                    if proposed == self.read_ts.next_odd() => {}
                outcome => return outcome.map(|()| proposed),
            }
            for part in parts.iter().filter(|part| !part.has_voted) {
                self.ctx.db.record_rejected_proposal(part.state.shard_id, lead);
            }
            // The votes of the failed attempt must not count for the next one.
            self.identity.txn_id = new_txn_id(self.ctx.db);
        }
        let negotiated = self.negotiate_timestamp(parts).await;
        if matches!(negotiated, Err(TxnError::Retry { .. })) {
            // The transaction may restart with its locks, so release only the prepared state.
            self.end_prepared(parts, Outcome::Aborted).await;
        }
        let commit_ts = negotiated?;
        self.has_voted = true;
        self.commit_at(parts, commit_ts, false).await.map(|()| commit_ts)
    }

    /// Returns a commit timestamp that all participants are likely to accept, if there is one, and
    /// by how much it is ahead of the clock.
    async fn propose_timestamp(
        &self,
        parts: &[CommitPart<'_>],
    ) -> Result<Option<(Timestamp, Duration)>, TxnError> {
        let db = self.ctx.db;
        let is_subscribed = |part: &CommitPart<'_>| {
            let bounds = part.writes.first().zip(part.writes.last());
            bounds.is_some_and(|(first, last)| {
                overlaps_span(db.config.subscribed_span.as_ref(), &first.key, &last.key)
            })
        };
        // Intents cannot move to a new transaction id after a rejection. A commit that notifies
        // leaseholders or subscribers must be above those leaseholders' clocks.
        if !db.config.propose_commit_ts
            || self.ctx.intents.is_some()
            || self.notifies
            || parts.iter().any(is_subscribed)
        {
            return Ok(None);
        }
        let Some(lead) = db.proposal_lead(parts.iter().map(|part| part.state.shard_id)) else {
            return Ok(None);
        };
        // The clock is above every response that the transaction has received. But with unlocked
        // reads, the transaction may be serializable only at a timestamp close to its snapshot.
        let now = db.now().await?;
        let has_reads = parts.iter().any(|part| !part.state.earlier_reads.is_empty());
        let stays_low =
            self.ctx.options.isolation == Isolation::Serializable && has_reads && !self.has_references(parts);
        if stays_low {
            return Ok(lead.is_zero().then(|| (self.read_ts.max(self.floor).next_odd().min(now), lead)));
        }
        Ok(Some((now.add_micros(lead.as_micros() as u64), lead)))
    }

    /// Prepares all participants, and returns the lowest timestamp at which all can commit.
    async fn negotiate_timestamp(&mut self, parts: &mut [CommitPart<'_>]) -> Result<Timestamp, TxnError> {
        let ctx = &self.ctx;
        let min_ts = if self.has_references(parts) { ctx.db.now().await? } else { self.read_ts };
        // Wait only at the participant that was blocked last, while nothing is latched elsewhere.
        let mut waiting = 0;
        loop {
            let (blocked, others) = parts.split_at_mut(waiting);
            let mut lowest = Vec::new();
            if let [part] = blocked {
                lowest.push(
                    with_deadlock_detection(ctx.db, ctx.options, self.prepare(part, true, None)).await?,
                );
            }
            for prepared in join_all(others.iter_mut().map(|part| self.prepare(part, false, None))).await {
                lowest.push(prepared?);
            }
            let Some(blocked) = lowest.iter().position(Option::is_none) else {
                let mut commit_ts = lowest.into_iter().flatten().fold(min_ts, Timestamp::max);
                if self.notifies {
                    let increments_version = !injected!(ctx.db.faults(), no_catalog_notice);
                    let mut request = NodeRequest { increments_version, ..NodeRequest::default() };
                    let guarded = Box::pin(async { self.resolver.as_ref()?() });
                    let notified =
                        ctx.db.announce(&mut request, guarded, &mut self.partial, &ctx.options.cancel);
                    commit_ts = commit_ts.max(notified.await?.0);
                }
                if self.max_mark.is_some() {
                    let mark = highest_mark(parts.iter().map(|part| &*part.state));
                    ctx.db.learn_partial_changes(mark, &ctx.options.cancel).await?;
                    self.max_mark = Some(self.partial.valid_upto(ctx.db)?);
                }
                return Ok(commit_ts);
            };
            self.end_prepared(parts, Outcome::Aborted).await;
            parts.swap(0, blocked);
            waiting = 1;
        }
    }

    /// Collects the votes for `commit_ts`, and reports the outcome to the participants. They must
    /// be prepared unless the timestamp `is_proposed`. Fails with [`leaseholder_changed`] if a
    /// proposal is rejected. Every error except `Ambiguous` means that the attempt has aborted.
    async fn commit_at(
        &self,
        parts: &mut [CommitPart<'_>],
        commit_ts: Timestamp,
        is_proposed: bool,
    ) -> Result<(), TxnError> {
        self.fault_point(parts, FaultPoint::TimestampChosen).await;
        // Vote concurrently: each participant may wait for a transaction that waits for this one at
        // another shard.
        let votes = join_all(parts.iter_mut().map(|part| self.vote(part, commit_ts, is_proposed))).await;
        parts.iter_mut().zip(&votes).for_each(|(part, vote)| part.has_voted = matches!(vote, Ok(true)));
        let is_refused = votes.iter().any(|vote| match vote {
            Err(TxnError::Retry { reason, .. }) => *reason != RetryReason::LeaseholderChanged,
            vote => matches!(vote, Ok(false)),
        });
        let error = votes.into_iter().find_map(Result::err);
        if safeguard!(s44_commit_at, is_refused) {
            self.end_prepared(parts, Outcome::Aborted).await;
            return Err(error.unwrap_or_else(leaseholder_changed));
        }
        if let Some(error) = error {
            self.recover_outcome(parts, commit_ts, error).await?;
        }
        self.fault_point(parts, FaultPoint::VotesCollected).await;
        self.end_prepared(parts, Outcome::Committed(commit_ts)).await;
        // The first shard must count a catalog commit before the client is acknowledged. A
        // leaseholder that has lost the transaction has changed the catalog version too.
        if self.notifies
            && let Some(part) = parts.iter_mut().find(|part| part.state.shard_id == FIRST_SHARD)
            && let Err(error) = self.release_locks(part).await
            && !matches!(error, TxnError::Retry { .. })
        {
            return Err(TxnError::Ambiguous(error.to_string()));
        }
        Ok(())
    }

    /// Asks the anchor for the outcome after a participant, which may have voted, failed with
    /// `error`. Returns that error if the transaction has aborted.
    #[boxed]
    async fn recover_outcome(
        &self,
        parts: &mut [CommitPart<'_>],
        commit_ts: Timestamp,
        error: TxnError,
    ) -> Result<(), TxnError> {
        // End the prepared state first. The anchor waits for a writer of its key, and that writer
        // may be waiting for our latches at another shard.
        self.end_prepared(parts, Outcome::Unknown).await;
        let (db, no_cancel) = (self.ctx.db, CancelToken::default());
        // The query bars only votes at or below this node's clock (invariant `record-recovery`).
        wait_for_proposed(db.store(), commit_ts).await;
        db.store().hlc().observe(commit_ts);
        let found = db.query_commit_status(&self.identity, None, commit_ts, error.to_string(), &no_cancel);
        match with_grace(db.store(), &self.ctx.options.cancel, found).await.ok_or_else(commit_abandoned)? {
            Err(TxnError::Retry { .. }) => return Err(error),
            found => found?,
        };
        // The leaseholders no longer treat the transaction as validated, so release its locks
        // before acknowledging, as far as possible.
        join_all(parts.iter_mut().map(|part| self.release_locks(part))).await;
        Ok(())
    }

    async fn prepare(
        &self,
        part: &mut CommitPart<'_>,
        waits: bool,
        vote: Option<VoteRequest>,
    ) -> Result<Option<Timestamp>, TxnError> {
        let ParticipantState { participant, locks, earlier_reads, .. } = &mut *part.state;
        let (identity, keys) = (self.identity.clone(), part.writes.clone());
        let writes = CommitWrites {
            identity,
            read_ts: self.read_ts,
            floor: self.floor,
            deadline: Timestamp::ZERO,
            keys,
        };
        let input = PrepareInput { writes, is_anchor: part.record_key == self.identity.anchor, waits, vote };
        participant.prepare(&self.ctx, locks, earlier_reads, input).await
    }

    /// Requests one vote. Returns false if the participant rejects the proposed timestamp.
    async fn vote(
        &self,
        part: &mut CommitPart<'_>,
        commit_ts: Timestamp,
        is_proposed: bool,
    ) -> Result<bool, TxnError> {
        let keys = part.state.earlier_reads.key_count().filter(|_| self.ctx.intents.is_none());
        let keys = keys.map(|read| read + part.writes.len() + part.state.locks.iter().len());
        let vote = VoteRequest {
            is_cheap: keys.is_some_and(|keys| keys <= MAX_INLINE_KEYS),
            commit_ts: commit_ts.0,
            refresh_from: (self.ctx.options.isolation == Isolation::Serializable).then_some(self.read_ts.0),
            record_key: part.record_key.clone(),
            participants: if part.record_key == self.identity.anchor {
                self.spans.clone()
            } else {
                Vec::new()
            },
            max_partial_change_at: self.max_mark.map(|mark| mark.0),
        };
        if is_proposed {
            return Ok(self.prepare(part, false, Some(vote)).await?.is_some());
        }
        let ParticipantState { participant, locks, earlier_reads, .. } = &mut *part.state;
        participant.vote(&self.ctx, locks, earlier_reads, vote).await.map(|()| true)
    }

    /// Ends the prepared state at all participants. Latches may be released asynchronously.
    async fn end_prepared(&self, parts: &mut [CommitPart<'_>], outcome: Outcome) {
        let mut ended = Vec::new();
        for CommitPart { state, .. } in parts {
            ended.push(state.participant.end_prepared(&self.ctx, &mut state.locks, outcome));
        }
        join_all(ended).await;
    }

    /// Ends the transaction at a remote participant, and waits for the response.
    async fn release_locks(&self, part: &mut CommitPart<'_>) -> Result<(), TxnError> {
        part.state.participant.end(&self.ctx, &part.state.locks, Timestamp::ZERO).await
    }

    async fn fault_point(&self, parts: &[CommitPart<'_>], point: FaultPoint) {
        let anchor_first = || {
            let mut shard_ids: Vec<ShardId> = parts.iter().map(|part| part.state.shard_id).collect();
            shard_ids
                .swap(0, parts.iter().position(|part| part.record_key == self.identity.anchor).unwrap_or(0));
            shard_ids
        };
        self.ctx.db.store().multi_shard_fault_point(point, anchor_first).await;
    }

    /// Returns whether the transaction has foreign key dependencies. Those keys may be newer than
    /// the snapshot, so the commit must take the current time.
    fn has_references(&self, parts: &[CommitPart<'_>]) -> bool {
        let mut referenced = parts.iter().filter(|part| !part.state.earlier_reads.has_no_references());
        referenced.clone().any(|part| !part.writes.is_empty())
            || safeguard!(commit_below_reference, referenced.next().is_some())
    }
}
