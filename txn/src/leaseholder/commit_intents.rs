//! The end of a transaction with intents.
//!
//! Its commit settles a timestamp, refreshes what was read, and then is one small command: the record,
//! committed, with the marker by which a resend is recognized. Then the client has its answer, and
//! reads take its intents for versions ([`super::intent_holder`]); the intents are resolved span by span, in each those
//! of transactions that have committed before first, and the record is removed. From the record's proposal on the work
//! is a task of its own, so that a client that goes away cannot stop it half way; so is an abort.
//!
//! Where other leaseholders take part, the same steps are taken apart: [`super::prepared`].

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects};
use cairn_kv::mvcc::SeqNum;
use tokio::sync::oneshot;

use super::admit::behind;
use super::commit::marker;
use super::followed::Counting;
use super::intent_holder::IntentHolder;
use super::lock::Patience;
use super::propose::no_timestamp;
use super::record::{RecordSpan, TxnRecord};
use super::watched::InFlight;
use super::{Leaseholder, Own};
use crate::gateway::held_locks::HeldLock;
use crate::gateway::read_set::ReadSet;
use crate::wire::NodeId;
use crate::wire::convert::flatten;
use crate::{CancelToken, Isolation, TxnError};

/// Spans listed in a committed record; more are merged.
const RECORD_SPANS: usize = 64;

/// A transaction with intents to commit; everything that it wrote is in them.
pub struct CommitIntents<'a> {
    /// The transaction.
    pub holder: &'a Arc<IntentHolder>,
    /// The node of its gateway.
    pub node: NodeId,
    /// Rolled-back sequence numbers, both ends included.
    pub ignored: &'a [(SeqNum, SeqNum)],
    /// Its isolation level.
    pub isolation: Isolation,
    /// Where it read.
    pub read_ts: Timestamp,
    /// Its locks: those that were read are confirmed.
    pub locks: std::slice::Iter<'a, HeldLock>,
    /// What it read.
    pub reads: &'a mut ReadSet,
    /// How long it may wait for others.
    pub patience: Patience<'a>,
}

/// A commit into spans that others watch or follow is counted when this is dropped.
#[derive(Default)]
pub(super) struct Counted {
    pub(super) watched: Option<InFlight>,
    _followed: Option<Counting>,
}

/// What a transaction commits as.
#[derive(Clone, Copy)]
pub(super) struct Decision<'a> {
    /// When.
    pub(super) commit_ts: Timestamp,
    /// Rolled-back sequence numbers, both ends included.
    pub(super) ignored: &'a [(SeqNum, SeqNum)],
    /// Where it has intents that others look after.
    pub(super) elsewhere: &'a [RecordSpan],
}

impl Leaseholder {
    /// Commits; returns the commit timestamp. After an error the caller aborts, where
    /// [`IntentHolder::take_charge`] still lets it.
    pub async fn commit_intents(
        self: &Arc<Leaseholder>,
        request: CommitIntents<'_>,
    ) -> Result<Timestamp, TxnError> {
        let CommitIntents { holder, node, ignored, isolation, read_ts, locks, reads, patience } = request;
        // Its first intents may have been refused for another crew's keys, where the record would have to be.
        self.check_key(&holder.identity.anchor)?;
        let (commit_ts, counted) = self.settle_intents(holder, node).await?;
        let own = Own { holder: Some(holder), ..Own::default() };
        self.confirm_locks(locks, commit_ts, patience.cancel).await?;
        if isolation == Isolation::Serializable {
            self.refresh(reads, (read_ts, commit_ts), own, patience.cancel, |_| false).await?;
        }
        self.confirm_references(reads, commit_ts, own, patience.cancel).await?;
        self.keep_locked(holder, ignored, commit_ts);
        if !holder.take_charge() {
            return Err(TxnError::Canceled);
        }
        let is_watched = counted.watched.is_some();
        let (sender, outcome) = oneshot::channel();
        let (leaseholder, holder, ignored) = (Arc::clone(self), Arc::clone(holder), ignored.to_vec());
        let task = async move {
            let decision = Decision { commit_ts, ignored: &ignored, elsewhere: &[] };
            // Nobody may wait any more.
            let tell = |outcome| drop(sender.send(outcome));
            decide(&leaseholder, &holder, decision, counted, tell).await;
        };
        self.store.env().runtime.spawn("commit of a large transaction", Box::pin(task));
        let outcome = self.unless_given_up(is_watched, patience.cancel, outcome).await?;
        outcome.unwrap_or_else(|_| Err(TxnError::Ambiguous("the node is stopping".into())))
    }

    /// Settles when a transaction commits, if it does: above every read of its keys.
    pub(super) async fn settle_intents(
        &self,
        holder: &Arc<IntentHolder>,
        node: NodeId,
    ) -> Result<(Timestamp, Counted), TxnError> {
        let bounds = holder.written_bounds();
        let followed = bounds.as_ref().and_then(|(low, high)| self.followed.begin(low, high));
        let watched = bounds.and_then(|(low, high)| self.watched.begin(node, &low, &high));
        loop {
            if let Some(ts) = holder.settle(|_| self.store.hlc().try_now()) {
                return Ok((ts, Counted { watched, _followed: followed }));
            }
            self.store.now().await.map_err(no_timestamp)?;
        }
    }

    /// Of what was read under a lock, and not written or rolled back, the read is left. The intent has kept it true so far; from
    /// the commit on the timestamp cache does.
    pub(super) fn keep_locked(
        &self,
        holder: &Arc<IntentHolder>,
        ignored: &[(SeqNum, SeqNum)],
        commit_ts: Timestamp,
    ) {
        if (!ignored.is_empty() || holder.has_locks())
            && let Some((low, high)) = holder.written_bounds()
        {
            self.record_span(&low, &behind(&high), commit_ts);
        }
    }

    /// Leaves others time to meet intents that are not resolved ([`crate::DbConfig::resolve_lag_micros`]).
    pub(super) async fn lag_behind_commit(&self) {
        if !self.resolve_lag.is_zero() {
            self.store.env().runtime.sleep(self.resolve_lag).await;
        }
    }

    /// Aborts a transaction with intents, unless it is being ended: removes them. Who awaits the answer
    /// knows them gone; a closed channel means that the node is stopping, and recovery aborts.
    pub fn abort_intents(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
    ) -> Option<oneshot::Receiver<()>> {
        if !holder.take_charge() {
            return None;
        }
        let (leaseholder, holder) = (Arc::clone(self), Arc::clone(holder));
        let (sender, done) = oneshot::channel();
        let task = async move {
            end(&leaseholder, &holder, &holder.spans(), (Timestamp::ZERO, &[]), false).await;
            let _ = sender.send(());
        };
        self.store.env().runtime.spawn("abort of a large transaction", Box::pin(task));
        Some(done)
    }
}

/// Commits by the record, tells how that went, and resolves the intents.
pub(super) async fn decide(
    leaseholder: &Arc<Leaseholder>,
    holder: &Arc<IntentHolder>,
    Decision { commit_ts, ignored, elsewhere }: Decision<'_>,
    counted: Counted,
    tell: impl FnOnce(Result<Timestamp, TxnError>),
) {
    let identity = &holder.identity;
    let (spans, ignored_seqs) = (holder.spans(), flatten(ignored));
    let merged = spans.len().div_ceil(RECORD_SPANS).max(1);
    let own = spans
        .chunks(merged)
        .map(|group| RecordSpan { start: group[0].0.clone(), end: group[group.len() - 1].1.clone() });
    let recorded = own.chain(elsewhere.iter().cloned()).collect();
    let record = TxnRecord::committed(identity, commit_ts, recorded, ignored_seqs.clone());
    // Also where every flush had failed and was rolled back: this one must go again.
    holder.will_record();
    let effects = Effects {
        format: EFFECTS_FORMAT,
        local: vec![record.store(identity), marker(identity, commit_ts)],
        ..Effects::default()
    };
    let decided = async {
        let never = CancelToken::default();
        // A pending record may be on its way.
        leaseholder.unless_over(&never, holder.has_laid()).await?;
        leaseholder.propose(leaseholder.lease()?, effects, None, &never).await
    };
    match decided.await {
        Ok(()) => {
            // Decided and durable.
            leaseholder.committers.note(commit_ts, holder.who.session);
            holder.commit(commit_ts, ignored.to_vec());
            leaseholder.committed(commit_ts);
            drop(counted);
            tell(Ok(commit_ts));
            leaseholder.lag_behind_commit().await;
            end(leaseholder, holder, &spans, (commit_ts, &ignored_seqs), !elsewhere.is_empty()).await;
            if !elsewhere.is_empty() {
                Arc::clone(leaseholder)
                    .conclude_elsewhere(identity.clone(), commit_ts, elsewhere.to_vec())
                    .await;
            }
        }
        Err(error @ TxnError::Ambiguous(_)) => {
            holder.lose();
            // In flight for as long as the lease lasts.
            std::mem::forget(counted.watched);
            tell(Err(error));
        }
        Err(error) => {
            end(leaseholder, holder, &spans, (Timestamp::ZERO, &[]), false).await;
            tell(Err(error));
        }
    }
}

/// Resolves the intents of a decided transaction, which lie in `spans`, and lets those go on who wait for it. `others_need`: the record
/// stays.
pub(super) async fn end(
    leaseholder: &Arc<Leaseholder>,
    holder: &Arc<IntentHolder>,
    spans: &[(Bytes, Bytes)],
    (commit_ts, ignored_seqs): (Timestamp, &[u32]),
    others_need: bool,
) {
    if !commit_ts.is_zero() {
        // Who has waited for one of its keys waits for that one to be resolved from now on.
        leaseholder.locks.release_adopted(holder.who.owner);
    }
    let resolved = if holder.has_record() {
        let identity = &holder.identity;
        let goes = !others_need && leaseholder.has_key(&identity.anchor);
        let last = goes.then(|| TxnRecord::remove(identity));
        leaseholder.resolve(identity.txn_id, spans, (commit_ts, ignored_seqs), last, Some(holder)).await
    } else {
        Ok(())
    };
    match resolved {
        Ok(()) => {
            leaseholder.holders.leave(holder);
            // Its session may have other locks yet, and stays settled until these go.
            leaseholder.locks.release_adopted(holder.who.owner);
        }
        Err(error) => {
            // The store takes no more commands; the next start of the node resolves what is left.
            tracing::warn!(%error, "intents are left to recovery");
            holder.lose();
        }
    }
}
