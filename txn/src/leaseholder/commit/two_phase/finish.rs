//! The last step of a multi-shard commit ([`super`]): resolving the intents.
//!
//! A participant acts on the outcome as soon as it learns it, usually from the gateway. It does not
//! wait for the anchor, because status recovery counts prepare records and not intents. The records
//! of a committed transaction are removed in this order (invariant `record-decides`):
//!
//! 1. The anchor makes the commit *explicit*: it marks its record as committed, and writes the
//!    commit marker. No vote is counted after that.
//! 2. It asks the other participants to resolve their intents and remove their prepare records
//!    ([`crate::leaseholder::intents::async_resolve`]).
//! 3. It removes its own record. No intent is left that could be mistaken for an aborted one.
//!
//! The records of an aborted transaction can go in any order, because one vote is missing for good.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{Effects, RawWrite};
use cairn_kv::mvcc::TxnId;
use cairn_kv::safeguard;
use cairn_kv::sim_assert;
use cairn_kv::tunable;
use cairn_raft::{FaultPoint, injected};

use super::{Outcome, PreparedGuards, PreparedTxn, PreparedWrites, Stage};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::commit_marker;
use crate::leaseholder::commit::intent_effects::{point_resolution, record_effects, span_resolution};
use crate::leaseholder::commit::record::{RecordStatus, TxnRecord};
use crate::leaseholder::commit::with_intents::resolve_and_finish;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::concurrency::latch::{LatchGuard, LatchSet};
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::rpc::convert::{decode_seq_ranges, encode_seq_ranges, malformed};
use crate::rpc::{ResolveTxn, TxnOutcome};
use crate::state::commit::TxnIdentity;
use crate::state::key_hash::KeyHash;
use crate::{CancelToken, TxnError};

/// A commit of at most this many keys votes and is resolved in inline tasks.
pub(crate) const MAX_INLINE_KEYS: usize = 64;

/// The intents that an earlier leaseholder left for a transaction whose outcome is unknown.
pub(crate) enum InDoubtIntents {
    None,
    /// Ascending keys, and a lower bound for the commit timestamp.
    Keys(Vec<Bytes>, Timestamp),
    /// Too many to latch individually.
    Holder(Arc<IntentHolder>),
}

impl Leaseholder {
    /// Prevents the transaction from voting, and starts to resolve it. May be called repeatedly.
    pub fn end_prepared(self: &Arc<Leaseholder>, prepared: &Arc<PreparedTxn>, outcome: Outcome) {
        let before = prepared.update(|state| {
            let before = state.stage;
            if state.outcome == Outcome::Unknown {
                state.outcome = if before == Stage::Prepared { Outcome::Aborted } else { outcome };
            }
            state.stage = before.max(Stage::Ending);
            before
        });
        if before >= Stage::Ending {
            return;
        }
        let PreparedWrites { holder, values, .. } = &prepared.writes;
        if before == Stage::Prepared && (holder.is_none() || outcome == Outcome::Aborted) {
            drop(prepared.take_guards());
            self.prepared.unregister(prepared);
            // Nothing is logged, so the gateway may repeat the commit after a move, or roll back.
            return holder.iter().for_each(|holder| holder.reopen());
        }
        if prepared.writes_catalog && safeguard!(unannounced_abandoned_ddl, outcome == Outcome::Unknown) {
            // Its locks may be released before the outcome is known.
            self.catalog_commits.invalidate();
        }
        let (name, task) =
            ("resolve a multi-shard commit", Box::pin(Arc::clone(self).finish(Arc::clone(prepared))));
        if holder.is_none() && values.len() <= tunable!(MAX_INLINE_KEYS) {
            self.node.inline_tasks.spawn(name, task);
        } else {
            self.store.env().runtime.spawn(name, task);
        }
    }

    /// Like [`Leaseholder::end_prepared`], but returns once the transaction's locks may be
    /// released.
    pub async fn end_prepared_before_unlock(
        self: &Arc<Leaseholder>,
        prepared: &Arc<PreparedTxn>,
        outcome: Outcome,
    ) {
        self.end_prepared(prepared, outcome);
        if prepared.writes_catalog {
            // If the lease ends first, the next leaseholder starts a new catalog version anyway.
            let _ = self.await_stage(prepared, Stage::Decided).await;
        }
    }

    /// Ends the prepared transactions of gateways whose stores are unresponsive. Their latches
    /// block readers too, which should not have to wait until the gateway expires. This is safe
    /// even if the gateway is alive. Returns whether any transaction is prepared.
    pub(crate) fn end_orphaned_prepared(self: &Arc<Leaseholder>) -> bool {
        let all: Vec<Arc<PreparedTxn>> = self.prepared.0.lock().values().map(Arc::clone).collect();
        let is_unresponsive = |node| node != self.store.identity().store && self.store.is_unreachable(node);
        for prepared in all.iter().filter(|prepared| is_unresponsive(prepared.requester.node)) {
            self.end_prepared(prepared, Outcome::Unknown);
        }
        !all.is_empty()
    }

    /// Takes over a transaction for which an earlier leaseholder may have voted. `staging` is its
    /// record if the anchor is in this shard. Must run before any request is served.
    pub(crate) fn recover_prepared(
        self: &Arc<Leaseholder>,
        identity: TxnIdentity,
        requester: Requester,
        intents: InDoubtIntents,
        staging: Option<TxnRecord>,
    ) {
        let (mut writes, mut guards) = (PreparedWrites::default(), PreparedGuards::default());
        match intents {
            InDoubtIntents::None => {}
            InDoubtIntents::Holder(holder) => writes.holder = Some(holder),
            InDoubtIntents::Keys(keys, write_ts) => {
                // The resolution of a block waits for earlier intent holders, but not for latches.
                sim_assert!(
                    !keys.iter().any(|key| self.is_within_block(key)),
                    "no block lies on a latched intent"
                );
                let keys = keys.iter().map(|key| (key.clone(), KeyHash::of(key))).collect();
                let Ok(latch) = self.latches.try_acquire(keys, |_| false) else {
                    unreachable!("a key has at most one prepared intent")
                };
                latch.set().raise(write_ts);
                (writes.latched, guards.latch) = (Some(Arc::clone(latch.set())), Some(latch));
            }
        }
        // Its commit may have been acknowledged, so new snapshots here must be above it.
        self.store.hlc().observe(writes.held_at());
        let record = staging.map(|record| (identity.anchor.clone(), record));
        let prepared =
            self.prepared.register(identity, requester, writes, guards).expect("it is recovered once");
        prepared.update(|state| (state.stage, state.record) = (Stage::Voted, record));
        self.end_prepared(&prepared, Outcome::Unknown);
    }

    /// Returns whether `key` is within the bounds of any intent block. Reads all earlier intents.
    fn is_within_block(&self, key: &Bytes) -> bool {
        let locks = cairn_kv::mvcc::locks(self.engine(), b"", &next_key(key), usize::MAX).unwrap_or_default();
        locks.iter().filter_map(|lock| lock.value.block.as_ref()).any(|block| block.last >= *key)
    }

    /// Handles the anchors' reports of explicit commits. Returns once the transactions' intents and
    /// prepare records are gone.
    pub(crate) async fn handle_resolve(
        self: &Arc<Leaseholder>,
        requests: &[ResolveTxn],
    ) -> Result<(), TxnError> {
        let (mut resolving, mut removals) = (Vec::new(), Vec::new());
        for request in requests {
            let txn_id = TxnId::try_from(&request.txn_id[..]).map_err(|_| malformed())?;
            removals.extend(request.has_record.then(|| TxnRecord::removal_at(&request.span.start, &txn_id)));
            if let Some(prepared) = self.prepared.find(&txn_id) {
                self.end_prepared(&prepared, Outcome::Committed(Timestamp(request.commit_ts)));
                resolving.push(prepared);
            }
        }
        self.remove_records_batched(removals).await?;
        for prepared in resolving {
            self.await_stage(&prepared, Stage::Resolved).await?;
        }
        self.confirm_lease(&CancelToken::default()).await
    }

    /// Waits until a transaction has reached `stage`. Fails if the lease ends first.
    pub(super) async fn await_stage(&self, prepared: &PreparedTxn, stage: Stage) -> Result<(), TxnError> {
        let reached = prepared.wait_until(|state| (state.stage >= stage).then_some(state.stage));
        match self.while_leased(&CancelToken::default(), reached).await? {
            Stage::Interrupted => Err(self.outcome_unknown()),
            _ => Ok(()),
        }
    }

    async fn finish(self: Arc<Leaseholder>, prepared: Arc<PreparedTxn>) {
        let vote = prepared.wait_until(|state| (!state.is_voting).then(|| state.record.take())).await;
        let Ok(commit_ts) = self.resolve_prepared(&prepared, vote.as_ref()).await else {
            sim_assert!(
                self.has_lost_lease() || self.has_node_stopped(),
                "resolution ends only with the lease"
            );
            prepared.take_guards().latch.into_iter().for_each(LatchGuard::poison);
            prepared.writes.holder.iter().for_each(|holder| holder.mark_outcome_unknown());
            return prepared.update(|state| state.stage = Stage::Interrupted);
        };
        self.store.fault_point(FaultPoint::OutcomeStored, self.shard_id).await;
        self.prepared.unregister(&prepared);
        if let Some((_, record)) = vote
            && record.status() == RecordStatus::Staging
            && !commit_ts.is_zero()
        {
            // After a lease change, even the anchor's own intents may be in other shards.
            let spans = match prepared.writes.ignored {
                Some(_) => self.resolve_at_voters(&prepared.identity, commit_ts, &record.spans[1..]).await,
                None => record.spans,
            };
            self.resolve_remote_intents(prepared.identity.clone(), commit_ts, spans).await;
        }
    }

    /// Learns the outcome, and applies it to the intents and the `vote`. Returns the commit
    /// timestamp, or zero for an abort. Fails only if the lease ends.
    async fn resolve_prepared(
        self: &Arc<Leaseholder>,
        prepared: &PreparedTxn,
        vote: Option<&(Bytes, TxnRecord)>,
    ) -> Result<Timestamp, TxnError> {
        let PreparedTxn { identity, writes, .. } = prepared;
        let staging =
            vote.map(|(_, record)| record).filter(|record| record.status() == RecordStatus::Staging);
        let reported = prepared.wait_until(|state| match (state.outcome, &writes.ignored) {
            (Outcome::Aborted, _) => Some(TxnOutcome::default()),
            (Outcome::Committed(ts), Some(ignored)) => {
                Some(TxnOutcome { commit_ts: ts.0, ignored: encode_seq_ranges(ignored) })
            }
            _ => None,
        });
        let outcome = tokio::select! {
            biased;
            outcome = reported => outcome,
            outcome = async { self.find_outcome(identity, staging, writes.held_at()).await } => outcome?,
        };
        self.store.fault_point(FaultPoint::OutcomeLearned, self.shard_id).await;
        let (commit_ts, ignored) = (Timestamp(outcome.commit_ts), &outcome.ignored[..]);
        let has_committed = !commit_ts.is_zero();
        let local = match (staging, vote) {
            (Some(record), _) if has_committed => {
                let explicit =
                    TxnRecord::committed(identity, commit_ts, record.spans.clone(), ignored.to_vec());
                vec![explicit.to_write(identity), commit_marker(identity, commit_ts)]
            }
            (_, Some((key, _))) if !has_committed || injected!(self.faults, forget_vote) => {
                vec![TxnRecord::removal_at(key, &identity.txn_id)]
            }
            _ => Vec::new(),
        };
        if has_committed && (writes.latched.is_some() || writes.holder.is_some()) {
            self.committers.record(commit_ts, prepared.requester.session);
            writes.holder.iter().for_each(|holder| holder.commit(commit_ts, decode_seq_ranges(ignored)));
            self.record_commit(commit_ts);
        }
        match &writes.latched {
            Some(latched) => self.resolve_latched(prepared, latched, (commit_ts, ignored), local).await?,
            None if local.is_empty() => {}
            None => self.propose_until_done(record_effects(local)).await?,
        }
        drop(prepared.take_guards());
        if let Some(holder) = &writes.holder {
            prepared.update(|state| state.stage = Stage::Decided);
            self.delay_resolution().await;
            resolve_and_finish(self, holder, &holder.spans(), (commit_ts, ignored), has_committed).await;
            if safeguard!(s25_resolve_prepared, holder.is_outcome_unknown()) {
                return Err(self.outcome_unknown());
            }
        }
        Ok(commit_ts)
    }

    /// Resolves the intents on the `latched` keys, in one entry with the record changes in `local`.
    async fn resolve_latched(
        self: &Arc<Leaseholder>,
        prepared: &PreparedTxn,
        latched: &Arc<LatchSet>,
        (commit_ts, ignored): (Timestamp, &[u32]),
        local: Vec<RawWrite>,
    ) -> Result<(), TxnError> {
        let PreparedTxn { identity, writes, .. } = prepared;
        let (keys, has_committed) = (latched.keys(), !commit_ts.is_zero());
        if has_committed && !injected!(self.faults, forget_writes) {
            keys.iter().for_each(|(key, _)| self.last_writes.record(key, commit_ts));
        }
        let mut serves_versions = false;
        if let PreparedGuards { latch: Some(latch), locks, .. } = &mut prepared.state.lock().guards {
            // Gateways that watch the commit count read the engine. A followed set remains if it is
            // unknown whether the vote has been applied here.
            serves_versions =
                has_committed && !latch.is_counted() && latch.followed().iter().all(|set| set.is_released());
            // Transactions that need the locks are waiting too, though not for the latches.
            if !serves_versions || !locks.is_empty() {
                writes.expedite();
            }
            if has_committed {
                latch.will_write();
            }
        }
        let is_resolved = !writes.values.is_empty() && {
            let ts = if has_committed { commit_ts } else { latched.held_at() };
            let versions = self.evaluate(writes.values.clone(), identity, ts).writes;
            if serves_versions {
                latched.commit(versions.clone());
            }
            let by_key = point_resolution(&identity.txn_id, versions, has_committed);
            self.apply_batched(Effects { local: local.clone(), ..by_key }, Some(latched)).await
        };
        if !is_resolved {
            let spans = self.own_parts(&keys[0].0, &next_key(&keys[keys.len() - 1].0).into());
            let by_span = span_resolution(&identity.txn_id, &spans, (commit_ts, ignored));
            self.propose_until_done(Effects { local, ..by_span }).await?;
        }
        Ok(())
    }
}
