//! Commit and abort of a transaction with intents.
//!
//! The commit fixes a timestamp, refreshes the reads, and proposes one small command: the committed
//! record, plus the marker by which a resend is recognized. The client is then acknowledged, and
//! reads treat the intents as versions ([`crate::leaseholder::intents::holder`]). Afterwards the
//! intents are resolved span by span, in each span after those of earlier commits, and the record
//! is removed.
//!
//! From the record's proposal on, the work runs in its own task, so that a disconnecting client
//! cannot interrupt it. The same holds for an abort.
//!
//! A multi-shard commit runs the same steps in separate phases
//! ([`crate::leaseholder::commit::two_phase`]).

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects};
use cairn_kv::mvcc::SeqNum;
use cairn_kv::sim_assert;
use cairn_kv::tunable;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::FaultPoint;
use tokio::sync::oneshot;

use super::commit_marker;
use super::record::{RecordSpan, TxnRecord};
use crate::error::{leaseholder_changed, store_unavailable};
use crate::leaseholder::catalog_version::CatalogCommit;
use crate::leaseholder::commands::lock::WaitPolicy;
use crate::leaseholder::commands::subscription::SubscribedCommit;
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::NodeId;
use crate::rpc::convert::encode_seq_ranges;
use crate::state::held_locks::HeldLock;
use crate::state::read_set::ReadSet;
use crate::{CancelToken, Isolation, TxnError};

/// Maximum number of spans listed in a committed record. Further spans are merged.
const MAX_RECORD_SPANS: usize = 64;

/// The arguments of [`Leaseholder::commit_intents`]. All writes of the transaction must be intents.
pub struct CommitIntentsArgs<'a> {
    pub holder: &'a Arc<IntentHolder>,
    /// The gateway's node.
    pub node: NodeId,
    /// Inclusive ranges of rolled-back sequence numbers.
    pub ignored: &'a [(SeqNum, SeqNum)],
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// The transaction's locks. The versions observed under them are validated.
    pub locks: std::slice::Iter<'a, HeldLock>,
    pub reads: &'a mut ReadSet,
    pub wait_policy: WaitPolicy<'a>,
}

/// Counts a commit to the catalog or the subscribed span when dropped.
#[derive(Default)]
pub(crate) struct CommitCountGuards {
    pub(crate) catalog: Option<CatalogCommit>,
    _subscription: Option<SubscribedCommit>,
}

impl Leaseholder {
    /// Commits the transaction and returns the commit timestamp. After an error the caller must
    /// abort it, unless [`IntentHolder::claim_ending`] shows that it is already being ended.
    pub async fn commit_intents(
        self: &Arc<Leaseholder>,
        request: CommitIntentsArgs<'_>,
    ) -> Result<Timestamp, TxnError> {
        let CommitIntentsArgs { holder, node, ignored, isolation, read_ts, locks, reads, wait_policy } =
            request;
        // The first intents may have been rejected because they belong to another shard, and then
        // so does the record.
        self.check_key(&holder.identity.anchor)?;
        let admitted = self.enter(&self.large_commits, wait_policy.cancel).await?;
        let (commit_ts, guards) = self.fix_commit_timestamp(holder, node).await?;
        drop(admitted);
        let own = OwnWrites { holder: Some(holder), ..OwnWrites::default() };
        self.validate_locks(locks, commit_ts, wait_policy.cancel).await?;
        if isolation == Isolation::Serializable {
            self.refresh(reads, (read_ts, commit_ts), own, wait_policy.cancel, |_| false).await?;
        }
        cairn_kv::safeguard!(
            s26_commit_intents,
            self.validate_references(reads, commit_ts, own, wait_policy.cancel).await
        )?;
        self.protect_locked_reads(holder, ignored, commit_ts);
        if !holder.claim_ending() {
            return Err(TxnError::Canceled);
        }
        let writes_catalog = guards.catalog.is_some();
        let (sender, outcome) = oneshot::channel();
        let (leaseholder, holder, ignored) = (Arc::clone(self), Arc::clone(holder), ignored.to_vec());
        let task = async move {
            // The receiver may have been dropped.
            let respond = |outcome| drop(sender.send(outcome));
            commit_and_resolve(&leaseholder, &holder, commit_ts, &ignored, guards, respond).await;
        };
        let task = cairn_raft::trace::inherit(Box::pin(task));
        self.store.env().runtime.spawn("commit of a large transaction", task);
        let outcome = self.await_commit_outcome(writes_catalog, wait_policy.cancel, outcome).await?;
        outcome.unwrap_or_else(|_| Err(TxnError::Ambiguous("the node is stopping".into())))
    }

    /// Fixes the transaction's commit timestamp, above every read of its keys. The caller must have
    /// entered the gate of large commits.
    pub(crate) async fn fix_commit_timestamp(
        &self,
        holder: &Arc<IntentHolder>,
        node: NodeId,
    ) -> Result<(Timestamp, CommitCountGuards), TxnError> {
        if !holder.is_pending() {
            // The gateway repeats a commit that has failed here.
            return Err(leaseholder_changed());
        }
        let bounds = holder.written_bounds();
        let subscription = bounds.as_ref().and_then(|(low, high)| self.subscription.begin(low, high));
        let catalog = bounds.and_then(|(low, high)| self.catalog_commits.begin(node, &low, &high, None));
        loop {
            if let Some(ts) = holder.fix_commit_ts(|_| self.store.hlc().try_now()) {
                return Ok((ts, CommitCountGuards { catalog, _subscription: subscription }));
            }
            self.store.now().await.map_err(store_unavailable)?;
        }
    }

    /// Records the transaction's span as read if it has lock-only or rolled-back intents. Such an
    /// intent protected a read but leaves no version, so the timestamp cache must protect the read
    /// from the commit on.
    pub(crate) fn protect_locked_reads(
        &self,
        holder: &Arc<IntentHolder>,
        ignored: &[(SeqNum, SeqNum)],
        commit_ts: Timestamp,
    ) {
        if (!ignored.is_empty() || holder.has_locks())
            && let Some((low, high)) = holder.written_bounds()
        {
            self.record_span(&low, &next_key(&high), commit_ts);
        }
    }

    /// Delays intent resolution, so that tests can encounter unresolved intents
    /// ([`crate::DbConfig::resolve_lag_micros`]).
    pub(crate) async fn delay_resolution(&self) {
        self.store.fault_point(FaultPoint::LargeCommitDecided, self.shard_id).await;
        if !self.resolve_lag.is_zero() {
            self.store.env().runtime.sleep(self.resolve_lag).await;
        }
    }

    /// Aborts a transaction by removing its intents. Returns `None` if it is already being ended.
    ///
    /// The receiver completes when the intents are gone. A closed channel means that the node is
    /// stopping, and recovery will abort the transaction.
    pub fn abort_intents(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
    ) -> Option<oneshot::Receiver<()>> {
        if !holder.claim_ending() {
            return None;
        }
        let (leaseholder, holder) = (Arc::clone(self), Arc::clone(holder));
        let (sender, done) = oneshot::channel();
        let task = async move {
            resolve_and_finish(&leaseholder, &holder, &holder.spans(), (Timestamp::ZERO, &[]), false).await;
            let _ = sender.send(());
        };
        self.store.env().runtime.spawn("abort of a large transaction", Box::pin(task));
        Some(done)
    }
}

/// Writes the commit record, passes the outcome to `respond`, and resolves the intents.
async fn commit_and_resolve(
    leaseholder: &Arc<Leaseholder>,
    holder: &Arc<IntentHolder>,
    commit_ts: Timestamp,
    ignored: &[(SeqNum, SeqNum)],
    guards: CommitCountGuards,
    respond: impl FnOnce(Result<Timestamp, TxnError>),
) {
    let identity = &holder.identity;
    let (spans, ignored_seqs) = (holder.spans(), encode_seq_ranges(ignored));
    let merged = spans.len().div_ceil(tunable!(MAX_RECORD_SPANS)).max(1);
    let own = spans
        .chunks(merged)
        .map(|group| RecordSpan { start: group[0].0.clone(), end: group[group.len() - 1].1.clone() });
    let record = TxnRecord::committed(identity, commit_ts, own.collect(), ignored_seqs.clone());
    // The record must be removed later, even if every earlier flush failed and wrote none.
    holder.will_record();
    let effects = Effects {
        format: EFFECTS_FORMAT,
        local: vec![record.to_write(identity), commit_marker(identity, commit_ts)],
        ..Effects::default()
    };
    let decided = async {
        let no_cancel = CancelToken::default();
        // The pending record may still be in flight, and must not overwrite this one.
        leaseholder.while_leased(&no_cancel, holder.wait_for_writes()).await?;
        leaseholder.propose(leaseholder.lease()?, effects, None, &no_cancel).await
    };
    match decided.await {
        Ok(()) => {
            // The commit is durable.
            leaseholder.committers.record(commit_ts, holder.requester.session);
            holder.commit(commit_ts, ignored.to_vec());
            leaseholder.record_background_commit(commit_ts);
            drop(guards);
            respond(Ok(commit_ts));
            leaseholder.delay_resolution().await;
            resolve_and_finish(leaseholder, holder, &spans, (commit_ts, &ignored_seqs), false).await;
        }
        Err(error @ TxnError::Ambiguous(_)) => {
            holder.mark_outcome_unknown();
            // The commit counts as in flight for the rest of the lease.
            std::mem::forget(guards.catalog);
            respond(Err(error));
        }
        Err(error) => {
            resolve_and_finish(leaseholder, holder, &spans, (Timestamp::ZERO, &[]), false).await;
            respond(Err(error));
        }
    }
}

/// Resolves the intents in `spans` of a committed or aborted transaction, and unblocks its waiters.
/// If `keep_record` is set, other shards still need the record.
#[boxed]
pub(crate) async fn resolve_and_finish(
    leaseholder: &Arc<Leaseholder>,
    holder: &Arc<IntentHolder>,
    spans: &[(Bytes, Bytes)],
    (commit_ts, ignored_seqs): (Timestamp, &[u32]),
    keep_record: bool,
) {
    if !commit_ts.is_zero() {
        // Lock waiters now wait only for the resolution of their own key.
        leaseholder.locks.release_discovered(holder.requester.owner);
    }
    leaseholder.store.fault_point(FaultPoint::ResolutionDue, leaseholder.shard_id).await;
    let resolved = if holder.has_record() {
        let identity = &holder.identity;
        let removes_record = !keep_record && leaseholder.owns_key(&identity.anchor);
        let last = removes_record.then(|| TxnRecord::removal(identity));
        leaseholder.resolve(identity.txn_id, spans, (commit_ts, ignored_seqs), last, Some(holder)).await
    } else {
        Ok(())
    };
    match resolved {
        Ok(()) => {
            leaseholder.intent_holders.unregister(holder);
            // The remote transaction may hold other locks, and stays marked as validated until they
            // are released.
            leaseholder.locks.release_discovered(holder.requester.owner);
        }
        Err(error) => {
            // The lease has ended, which is routine, or the store accepts no more commands. The
            // next leaseholder resolves the remaining intents.
            sim_assert!(
                leaseholder.has_lost_lease() || leaseholder.store.is_closed(),
                "resolution ends only with the lease"
            );
            if !matches!(error, TxnError::Retry { .. }) {
                tracing::info!(%error, "failed to resolve intents; leaving them to recovery");
            }
            holder.mark_outcome_unknown();
        }
    }
}
