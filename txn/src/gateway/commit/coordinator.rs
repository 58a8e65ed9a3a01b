//! The commit coordinator: the gateway's half of two-phase commit across shards.
//!
//! It takes the participants through the prepare, validate and commit phases.
//! [`crate::leaseholder::commit::two_phase`] describes the protocol and argues its correctness;
//! [`crate::leaseholder::commit::parallel`] covers parallel commit.
//!
//! A transaction that involves only one shard at commit time bypasses the protocol.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_raft::ShardId;
use futures_util::future::join_all;

use super::hook::CommitPhase;
use crate::gateway::catalog::CatalogNotification;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::participant::{CommitWrites, PrepareInput, RequestContext, ValidateParams};
use crate::leaseholder::catalog_version::overlaps_span;
use crate::leaseholder::commit::parallel::staging_keys;
use crate::leaseholder::commit::propose::{commit_abandoned, with_grace};
use crate::leaseholder::commit::{KeyWrite, TxnIdentity};
use crate::leaseholder::concurrency::admit::next_key;
use crate::rpc::{Span, StagingInfo};
use crate::state::buffer::BufferEntry;
use crate::state::held_locks::HeldLock;
use crate::txn::{ParticipantState, new_txn_id};
use crate::{CancelToken, Txn, TxnError};

/// Number of commits that skip the one-round attempt after one was rejected. A rejected attempt has
/// written intents in vain, which costs several times what the saved round trip gains, so it should
/// be rare on keys that are constantly read and written.
const ONE_ROUND_BACKOFF: u64 = 32;

/// A transaction's writes, grouped by shard.
type WritesByShard = BTreeMap<ShardId, Vec<KeyWrite>>;

/// The state of one multi-shard commit.
struct CommitCoordinator {
    identity: TxnIdentity,
    read_ts: Timestamp,
    /// The shard that owns the anchor key.
    anchor_shard: ShardId,
    /// For each shard with writes, what it commits and the span that contains those keys.
    parts: BTreeMap<ShardId, (PrepareInput, (Bytes, Bytes))>,
    notification: CatalogNotification,
}

impl Txn {
    /// Commits the write buffer in a multi-shard cluster.
    pub(crate) async fn commit_multi_shard(&mut self) -> Result<Timestamp, TxnError> {
        let mut entries: BTreeMap<ShardId, Vec<(Bytes, BufferEntry)>> = BTreeMap::new();
        for (key, entry) in self.buffer.take() {
            entries.entry(self.db.shard_id_of(&key)).or_default().push((key, entry));
        }
        if entries.is_empty() {
            return self.end_read_only().await;
        }
        let mut writes = WritesByShard::new();
        for (shard_id, entries) in entries {
            self.route_to_shard(shard_id)?;
            writes.insert(shard_id, self.build_key_writes(entries));
        }
        self.commit_by_shard(writes).await
    }

    /// Ends a transaction that has written nothing.
    async fn end_read_only(&mut self) -> Result<Timestamp, TxnError> {
        let (read_ts, highest) = (self.snapshot.read_ts, self.snapshot.highest_read_ts());
        let (ctx, participants) = self.all_participants();
        let has_others = participants.len() > 1;
        let mut remote_ends = Vec::new();
        for state in participants {
            // Reads at other shards may depend on a table lock held here. Also, a remote
            // leaseholder serves reads even if it has lost the transaction.
            let needs_table_locks = has_others || state.participant.is_remote();
            let matters = |lock: &HeldLock| {
                lock.observed.is_some() || needs_table_locks && ctx.db.is_catalog_lock(&lock.key)
            };
            let has_seen = state.locks.iter().any(matters);
            let confirm_at = if has_seen { highest } else { Timestamp::ZERO };
            let is_remote = state.participant.is_remote() && state.participant.has_begun();
            let end = state.participant.end(&ctx, &state.locks, confirm_at);
            if is_remote {
                remote_ends.push(end);
            } else {
                end.await?;
            }
        }
        // End them concurrently, so that one shard does not keep its locks while we wait for
        // another.
        join_all(remote_ends).await.into_iter().collect::<Result<(), TxnError>>()?;
        Ok(read_ts)
    }

    /// Commits writes that are ascending by key and not empty.
    async fn commit_by_shard(&mut self, mut writes: WritesByShard) -> Result<Timestamp, TxnError> {
        // If the first shard has writes, it is the anchor. A schema change is then counted in the
        // catalog version before its locks are released.
        let (anchor_shard, anchored) = writes.first_key_value().expect("there are writes");
        let (anchor_shard, identity_key) = (*anchor_shard, anchored[0].key.clone());
        self.route_to_shard(anchor_shard)?;
        let notification =
            self.catalog_notification(writes.values().map(|keys| (&keys[0].key, &keys[keys.len() - 1].key)))?;
        if writes.len() == 1
            && notification.is_empty()
            && self.participants.others().all(ParticipantState::has_no_dependencies)
        {
            let (_, keys) = writes.pop_first().expect("there are writes");
            return self.commit_single_shard(keys).await;
        }
        self.use_local_snapshot_if_unused().await?;
        if self.snapshot.is_pending {
            self.acquire_multi_shard_snapshot().await?;
        }
        // Once there is a snapshot, routing to a shard creates a lasting participant, even if the
        // shard only has writes.
        for shard_id in writes.keys().rev() {
            self.route_to_shard(*shard_id)?;
        }
        let (identity, read_ts) = (self.new_identity(identity_key), self.snapshot.read_ts);
        let parts = writes.into_iter().map(|(shard_id, keys)| {
            let span = span_of(&keys[0].key, &keys[keys.len() - 1].key);
            let writes =
                CommitWrites { identity: identity.clone(), read_ts, floor: self.commit_floor(), keys };
            (shard_id, (PrepareInput::Writes(writes), span))
        });
        let parts = parts.collect();
        self.run_two_phase_commit(CommitCoordinator { identity, read_ts, anchor_shard, parts, notification })
            .await
    }

    /// Commits a transaction that involves several shards and whose writes are all intents.
    pub(crate) async fn commit_multi_shard_intents(
        &mut self,
        notification: CatalogNotification,
    ) -> Result<Timestamp, TxnError> {
        let intents = self.intents.as_deref().expect("it has intents");
        let parts = intents
            .bounds
            .iter()
            .map(|(shard_id, (first, last))| (*shard_id, (PrepareInput::Intents, span_of(first, last))));
        let (identity, anchor_shard, parts) =
            (intents.identity.clone(), intents.anchor_shard, parts.collect());
        self.run_two_phase_commit(CommitCoordinator {
            identity,
            read_ts: self.snapshot.read_ts,
            anchor_shard,
            parts,
            notification,
        })
        .await
    }

    async fn run_two_phase_commit(
        &mut self,
        mut coordinator: CommitCoordinator,
    ) -> Result<Timestamp, TxnError> {
        let (ctx, mut participants) = self.all_participants();
        for state in &mut participants {
            state.end_statement();
        }
        let staging = coordinator.staging_record(&ctx, &participants);
        let is_staged = staging.is_some();
        let outcome = coordinator.commit(&ctx, &mut participants, staging).await;
        match &outcome {
            Ok(commit_ts) => {
                coordinator.report_progress(&ctx, CommitPhase::Committed).await;
                // Until a staging record is marked committed, only the anchor may act on the
                // outcome. The others ask it.
                let notified = participants
                    .iter_mut()
                    .filter(|state| (state.shard_id == coordinator.anchor_shard) == is_staged);
                join_all(notified.map(|state| state.participant.notify_committed(*commit_ts))).await;
            }
            // The transaction may restart with its locks, so release only the prepared state.
            Err(TxnError::Retry { .. }) => {
                coordinator.abandon(&ctx, &mut participants).await;
            }
            Err(_) => {}
        }
        outcome
    }
}

/// Returns the span from `first` to `last`, inclusive.
fn span_of(first: &Bytes, last: &Bytes) -> (Bytes, Bytes) {
    (first.clone(), next_key(last).into())
}

impl CommitCoordinator {
    /// Returns whether a participant takes part in the commit: it has writes, locks or reads.
    fn involves(&self, state: &ParticipantState) -> bool {
        let has_dependencies = state.has_locks() || !state.earlier_reads.is_empty();
        has_dependencies || self.parts.contains_key(&state.shard_id)
    }

    /// Returns the spans with intents at shards other than the anchor's.
    fn remote_spans(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let others = self.parts.iter().filter(|(shard_id, _)| **shard_id != self.anchor_shard);
        others.map(|(_, (_, span))| span.clone())
    }

    /// Returns the staging record, if the commit qualifies for parallel commit
    /// ([`crate::leaseholder::commit::parallel`]).
    fn staging_record(
        &self,
        ctx: &RequestContext<'_>,
        participants: &[&mut ParticipantState],
    ) -> Option<StagingInfo> {
        let config = &ctx.db.config;
        let all_write = participants.iter().filter(|state| self.involves(state)).count() == self.parts.len();
        // A catalog commit must be counted in the catalog version before the client is
        // acknowledged.
        let writes_catalog = |(first, end_key): &(Bytes, Bytes)| {
            config
                .catalog_span
                .as_ref()
                .is_some_and(|(start, end)| start < end_key && (end.is_empty() || first < end))
        };
        if !config.parallel_commit || !all_write || self.parts.values().any(|(_, span)| writes_catalog(span))
        {
            return None;
        }
        let writes = self.parts.values().map(|(input, _)| match input {
            PrepareInput::Writes(writes) => Some(&writes.keys),
            PrepareInput::Intents => None,
        });
        let keys =
            staging_keys(writes.collect::<Option<Vec<_>>>()?.into_iter().flatten().map(|write| &write.key))?;
        Some(StagingInfo {
            keys,
            remote_spans: self.remote_spans().map(|(start, end)| Span { start, end }).collect(),
        })
    }

    async fn commit(
        &mut self,
        ctx: &RequestContext<'_>,
        participants: &mut [&mut ParticipantState],
        mut staging: Option<StagingInfo>,
    ) -> Result<Timestamp, TxnError> {
        let has_side = |shard_id: &ShardId| participants.iter().any(|state| state.shard_id == *shard_id);
        assert!(self.parts.keys().all(has_side), "every shard with writes has a participant");
        assert!(self.parts.contains_key(&self.anchor_shard), "the anchor shard has writes (record-decides)");
        if let Some(staging) = staging.as_ref().filter(|_| self.should_try_one_round(ctx, participants)) {
            if let Some(commit_ts) = self.try_one_round(ctx, participants, staging).await? {
                return Ok(commit_ts);
            }
            ctx.db.one_round_backoff.store(ONE_ROUND_BACKOFF, Ordering::Relaxed);
            self.renew_txn_id(ctx);
        }
        // Keys referenced by foreign keys may be newer than the snapshot, and a participant without
        // writes proposes no timestamp.
        let has_references = participants.iter().any(|state| !state.earlier_reads.has_no_references());
        let min_ts = if has_references { ctx.db.now().await? } else { Timestamp::ZERO };
        let commit_ts = self.prepare(ctx, participants).await?.max(min_ts);
        let commit_ts = commit_ts.max(self.notification.send(ctx).await?);
        let is_staged = staging.is_some();
        // Validate concurrently: each participant may wait for a transaction that waits for this
        // one at another shard.
        let validated = join_all(participants.iter_mut().filter(|state| self.involves(state)).map(|state| {
            let is_anchor = state.shard_id == self.anchor_shard;
            let writes_intents = if is_anchor { is_staged } else { self.parts.contains_key(&state.shard_id) };
            let staging = staging.take_if(|_| is_anchor);
            let validation = ValidateParams { read_ts: self.read_ts, commit_ts, writes_intents, staging };
            state.participant.validate(ctx, &mut state.locks, &mut state.earlier_reads, validation)
        }));
        let validated = validated.await.into_iter().collect::<Result<(), TxnError>>();
        if validated.is_ok() {
            self.report_progress(ctx, CommitPhase::Validated).await;
        }
        match validated {
            Ok(()) if is_staged => Ok(commit_ts),
            Err(error) if is_staged => {
                self.recover_outcome(ctx, participants, error.to_string()).await?.ok_or(error)
            }
            Ok(()) => {
                let anchor_state = participants
                    .iter_mut()
                    .find(|state| state.shard_id == self.anchor_shard)
                    .expect("the anchor shard has a participant");
                anchor_state
                    .participant
                    .commit_prepared(ctx, &self.identity, self.remote_spans().collect())
                    .await
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether to attempt a parallel commit in one round. Two kinds of commit are excluded:
    ///
    /// - Commits that notify other leaseholders or subscribers, whose timestamp must be above those
    ///   leaseholders' clocks.
    /// - Commits with unlocked reads, which may be serializable only at the lowest possible
    ///   timestamp.
    fn should_try_one_round(&self, ctx: &RequestContext<'_>, participants: &[&mut ParticipantState]) -> bool {
        let has_read = |state: &ParticipantState| {
            state.earlier_reads.point_count() > 0 || !state.earlier_reads.spans().is_empty()
        };
        let subscribed = ctx.db.config.subscribed_span.as_ref();
        let is_subscribed =
            self.parts.values().any(|(_, (first, end_key))| overlaps_span(subscribed, first, end_key));
        let counts_down = |remaining: u64| remaining.checked_sub(1);
        self.notification.is_empty()
            && !is_subscribed
            && !participants.iter().any(|state| has_read(state))
            && ctx
                .db
                .one_round_backoff
                .fetch_update(Ordering::Relaxed, Ordering::Relaxed, counts_down)
                .is_err()
    }

    /// Prepares and validates at all participants in one round, at a timestamp from this node's
    /// clock. Returns `None` if a participant rejected the timestamp and the attempt is aborted.
    async fn try_one_round(
        &self,
        ctx: &RequestContext<'_>,
        participants: &mut [&mut ParticipantState],
        staging: &StagingInfo,
    ) -> Result<Option<Timestamp>, TxnError> {
        // The clock is above every response that the transaction has received, and hence above its
        // snapshot.
        let commit_ts = ctx.db.now().await?;
        self.report_progress(ctx, CommitPhase::Prepared).await;
        // Start local participants last, because they would delay sending the remote requests.
        participants.sort_by_key(|state| !state.participant.is_remote());
        let parts = participants
            .iter_mut()
            .filter_map(|state| Some((self.parts.get(&state.shard_id)?.0.clone(), state)));
        let validated = join_all(parts.map(|(input, state)| {
            let staging = (state.shard_id == self.anchor_shard).then(|| staging.clone());
            let validation =
                ValidateParams { read_ts: self.read_ts, commit_ts, writes_intents: true, staging };
            state.participant.prepare_and_validate(
                ctx,
                &mut state.locks,
                &mut state.earlier_reads,
                input,
                validation,
            )
        }));
        match validated.await.into_iter().collect::<Result<Vec<bool>, TxnError>>() {
            Ok(validated) if !validated.contains(&false) => {
                self.report_progress(ctx, CommitPhase::Validated).await;
                Ok(Some(commit_ts))
            }
            // An earlier leaseholder may have executed the same request successfully.
            Ok(_) => {
                self.recover_outcome(ctx, participants, "a leaseholder rejected the commit timestamp".into())
                    .await
            }
            Err(error) => {
                self.recover_outcome(ctx, participants, error.to_string()).await?.map(Some).ok_or(error)
            }
        }
    }

    /// Switches to a new transaction id, so that leftovers of the failed attempt cannot be
    /// attributed to the next one.
    fn renew_txn_id(&mut self, ctx: &RequestContext<'_>) {
        self.identity.txn_id = new_txn_id(ctx.db);
        for (input, _) in self.parts.values_mut() {
            if let PrepareInput::Writes(writes) = input {
                writes.identity = self.identity.clone();
            }
        }
    }

    /// Asks the anchor for the outcome of a parallel commit after a participant failed with
    /// `reason`. That participant may still have written its intents, which would have committed
    /// the transaction.
    ///
    /// Returns `None` if the transaction has not committed and never will.
    async fn recover_outcome(
        &self,
        ctx: &RequestContext<'_>,
        participants: &mut [&mut ParticipantState],
        reason: String,
    ) -> Result<Option<Timestamp>, TxnError> {
        // Release the prepared state first. The anchor waits for a writer of its key, and that
        // writer may be waiting for our latches at another shard.
        self.abandon(ctx, participants).await;
        let no_cancel = CancelToken::default();
        let found = ctx.db.query_commit_status(&self.identity, None, reason, &no_cancel);
        match with_grace(ctx.db.store(), &ctx.options.cancel, found).await.ok_or_else(commit_abandoned)? {
            Err(TxnError::Retry { .. }) => Ok(None),
            Err(error) => Err(error),
            Ok(commit_ts) => {
                // The leaseholders no longer treat the transaction as validated, so release its
                // locks before acknowledging, as far as possible.
                join_all(
                    participants
                        .iter_mut()
                        .map(|state| state.participant.end(ctx, &state.locks, Timestamp::ZERO)),
                )
                .await;
                Ok(Some(commit_ts))
            }
        }
    }

    /// Latches the writes at all participants, and returns the lowest timestamp at which all can
    /// commit.
    async fn prepare(
        &self,
        ctx: &RequestContext<'_>,
        participants: &mut [&mut ParticipantState],
    ) -> Result<Timestamp, TxnError> {
        // Wait at one participant at most, while nothing is latched elsewhere: the only one, or the
        // one that was blocked in the last attempt.
        let mut awaited = (self.parts.len() == 1).then_some(self.anchor_shard);
        loop {
            let first = self.prepare_at(ctx, participants, |state| Some(state) == awaited, true);
            let mut prepared = with_deadlock_detection(ctx.db, ctx.options, first).await?;
            prepared.extend(self.prepare_at(ctx, participants, |state| Some(state) != awaited, false).await?);
            let busy = prepared.iter().find(|(_, ts)| ts.is_none()).map(|(shard_id, _)| *shard_id);
            if busy.is_none() {
                let chosen = prepared.into_iter().filter_map(|(_, ts)| ts);
                let commit_ts = chosen.fold(self.read_ts, Timestamp::max);
                self.report_progress(ctx, CommitPhase::Prepared).await;
                return Ok(commit_ts);
            }
            self.abandon(ctx, participants).await;
            awaited = busy;
        }
    }

    /// Prepares at the selected participants. A `None` timestamp means that other transactions
    /// block that participant.
    async fn prepare_at(
        &self,
        ctx: &RequestContext<'_>,
        participants: &mut [&mut ParticipantState],
        is_selected: impl Fn(ShardId) -> bool,
        waits: bool,
    ) -> Result<Vec<(ShardId, Option<Timestamp>)>, TxnError> {
        let selected = participants.iter_mut().filter(|state| is_selected(state.shard_id));
        let parts = selected.filter_map(|state| Some((self.parts.get(&state.shard_id)?.0.clone(), state)));
        let prepared = join_all(parts.map(|(input, state)| async move {
            let prepared =
                state.participant.prepare(ctx, &mut state.locks, &state.earlier_reads, input, waits);
            prepared.await.map(|ts| (state.shard_id, ts))
        }));
        prepared.await.into_iter().collect()
    }

    /// Calls the test hook, if there is one.
    async fn report_progress(&self, ctx: &RequestContext<'_>, to: CommitPhase) {
        if let Some(hook) = ctx.db.commit_hook.get() {
            let others = self.parts.keys().copied().filter(|shard_id| *shard_id != self.anchor_shard);
            let shard_ids = std::iter::once(self.anchor_shard).chain(others).collect();
            hook(to, shard_ids).await;
        }
    }

    /// Releases the prepared state at all participants. Some latches may be released
    /// asynchronously.
    async fn abandon(&self, ctx: &RequestContext<'_>, participants: &mut [&mut ParticipantState]) {
        join_all(
            participants.iter_mut().map(|state| state.participant.abandon_prepared(ctx, &mut state.locks)),
        )
        .await;
    }
}
