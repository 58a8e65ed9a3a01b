//! Two-phase commit across shards: the participant's side.
//!
//! Each shard has its own leaseholder ([`crate::shards`]). If a transaction has written at several
//! shards, or has written at one and read or locked at others, its gateway coordinates the commit
//! ([`crate::gateway::commit::coordinator`]):
//!
//! 1. **Prepare.** Each leaseholder with writes latches and validates them, and chooses a timestamp
//!    above every read and version of their keys. These are steps 1 to 3 of a one-phase commit
//!    ([`crate::leaseholder::commit`]).
//! 2. **Validate.** The highest of these timestamps becomes the commit timestamp. Every participant
//!    raises its latches to it, and checks that the transaction's reads, foreign key dependencies
//!    and locks hold at that timestamp. Participants with writes then write them as intents, except
//!    the one that owns the *anchor* key.
//! 3. **Commit.** The anchor's leaseholder proposes one log entry with its own writes, the commit
//!    marker (invariant `apply-at-most-once`), and a record that lists the spans of the other
//!    intents. This entry is the commit point. The client is acknowledged.
//! 4. **Resolve.** The intents become versions, and their latches are released. Once that is done
//!    at all shards, the record is removed ([`crate::leaseholder::intents::async_resolve`]).
//!
//! If only one shard has writes, there are no intents and no record. If all participants have
//! writes and the keys are few, the anchor writes intents too, together with a staging record. The
//! client is then acknowledged after the second phase, which is usually combined with the first
//! ([`crate::leaseholder::commit::parallel`]).
//!
//! # Atomic visibility
//!
//! A key is latched from before its leaseholder chooses a timestamp until its version is in place.
//! A reader at or above the latch's timestamp waits ([`crate::leaseholder::concurrency::latch`]). A
//! reader below it either came before the choice or is unaffected by the commit. Raising the
//! timestamp releases the readers in between, which have not seen anything yet.
//!
//! A reader therefore never encounters such an intent. This holds across lease changes too:
//! **before it serves, a new leaseholder latches the keys of all such intents, at their
//! timestamps**. Only those exact keys are latched, not the keys between them (invariant
//! `exact-intent-keys`).
//!
//! The clocks of all participants have passed the commit timestamp, so a snapshot taken at any of
//! them after the acknowledgement includes the transaction.
//!
//! # Freedom from deadlock
//!
//! While preparing, a transaction never waits if it holds latches at any shard. If it is blocked,
//! it releases all of them, waits at that shard, and starts again.
//!
//! While validating, it waits only for transactions held at lower timestamps, and it does so at all
//! participants concurrently. A transaction that is held below its final timestamp is raised soon,
//! because validation raises it before waiting for anything; its waiters then check again. Two
//! clocks can issue the same timestamp, and two such transactions would wait for each other, so the
//! commit fails in that case.
//!
//! Intents left by an earlier leaseholder may be held too low, and are never raised. When the
//! anchor is asked about them, it therefore aborts the transaction, unless the commit phase has
//! begun.
//!
//! # Failures
//!
//! **Only the record decides the transaction (invariant `record-decides`).** Only the leaseholder
//! under whose lease the anchor was prepared can write it, because that requires its in-memory
//! prepared state. A query to the anchor's current leaseholder therefore has three possible
//! results: the transaction is prepared, and the query waits; the record exists; or neither, and
//! then no record will ever exist. The last follows because the record stays until every intent is
//! known to be gone, and no intent is written before the anchor is prepared. No abort markers are
//! needed (invariants `record-recovery`, `separate-record-marks`), except if the first two phases
//! are combined.
//!
//! - **The coordinator fails**, or its messages are lost. A leaseholder ends the prepared state if
//!   the coordinator abandons it, or if the coordinator's store is unresponsive for 500 ms. Without
//!   intents, nothing remains to be done. With intents, it asks the anchor. If the anchor's own
//!   part has not entered the commit phase by then, it never will, and the others learn that the
//!   transaction has aborted.
//! - **A leaseholder with intents fails.** If not all its intents were written, validation has
//!   failed, and so has the transaction. Otherwise its successor finds them, latches them and asks
//!   the anchor.
//! - **The anchor's leaseholder fails.** If the entry was not committed, its successor finds no
//!   record. If it was, the successor finds the record and has the other shards resolve. The
//!   gateway learns the outcome from the commit marker.
//! - **A resolve request is late or duplicated.** A finished transaction is not resolved again, and
//!   transaction ids are never reused. The request names a span that the leaseholder must own
//!   entirely, so after a shard split both shards are asked.
//!
//! # Large transactions
//!
//! A transaction that outgrows memory writes intents while it runs
//! ([`crate::leaseholder::commands::write_intents`]), at each shard that owns the keys. For these,
//! preparing means fixing a timestamp above all readers that have pushed the transaction
//! ([`crate::leaseholder::intents::holder`]). Validation raises that timestamp and has nothing more
//! to write. The record is the usual one of a large transaction.
//!
//! Until it has validated, a leaseholder may abort its part unilaterally, because the transaction
//! cannot commit without its vote. A successor that finds such intents, and does not resume the
//! transaction, cannot know whether that vote was given. The anchor can, because it was prepared
//! before any participant validated. If it has neither prepared state nor a record, there never
//! will be a record, because the missing vote can no longer be given.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::Effects;
use cairn_kv::mvcc::{SeqNum, TxnId};
use cairn_kv::{Timestamp, injected};
use cairn_raft::ProposeError;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::intent_effects::{intent_commands, point_resolution, span_resolution};
use super::propose::store_unavailable;
use super::record::{RecordSpan, RecordStatus, TxnRecord};
use super::with_intents::{self, CommitCountGuards, CommitDecision};
use super::{CommitContext, KeyWrite, TxnIdentity, leaseholder_changed};
use crate::leaseholder::commands::lock::{LockGuard, WaitPolicy};
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::concurrency::latch::{LatchGuard, LatchSet};
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::leaseholder::concurrency::slot::KeyHash;
use crate::leaseholder::intents::async_resolve::RESOLVE_REQUEST_TIMEOUT;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::convert::{decode_seq_ranges, encode_seq_ranges, malformed};
use crate::rpc::inline_tasks::RunToCompletion;
use crate::rpc::{
    NodeId, QueryOutcomeRequest, RequestBody, ResolveTxn, ResponseBody, Span, StagingInfo, TxnOutcome,
};
use crate::state::held_locks::HeldLock;
use crate::state::read_set::ReadSet;
use crate::{CancelToken, Isolation, TxnError};

/// Delay between attempts while another leaseholder or a quorum is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Resolving a commit of at most this many keys runs as an inline task.
const MAX_INLINE_KEYS: usize = 64;

/// This shard's part of a multi-shard commit, from the prepare phase until it is resolved.
pub struct PreparedTxn {
    identity: TxnIdentity,
    /// The SQL session, on `node`. Zero if unknown.
    session: u64,
    node: NodeId,
    writes: PreparedWrites,
    /// The rolled-back sequence numbers. `None` if an earlier leaseholder prepared the transaction;
    /// the anchor then supplies them.
    ignored: Option<Vec<(SeqNum, SeqNum)>>,
    /// Whether it writes the catalog. Other transactions then rely on its locks until the commit is
    /// counted.
    writes_catalog: bool,
    state: Mutex<PreparedState>,
    changed: Notify,
}

/// The form in which prepared writes exist.
enum PreparedWrites {
    /// Latched keys and their new values. The values are absent if an earlier leaseholder wrote
    /// them as intents.
    Latched(Arc<LatchSet>, Vec<KeyWrite>),
    /// The intents of a large transaction.
    Intents(Arc<IntentHolder>),
}

impl PreparedWrites {
    /// Returns the commit timestamp as far as it is known here.
    fn commits_at(&self) -> Timestamp {
        match self {
            PreparedWrites::Latched(latch, _) => latch.held_at(),
            PreparedWrites::Intents(holder) => holder.commits_at(),
        }
    }

    /// Raises the timestamp to the highest of all participants.
    fn raise(&self, ts: Timestamp) {
        match self {
            PreparedWrites::Latched(latch, _) => latch.raise(ts),
            PreparedWrites::Intents(holder) => holder.raise(ts),
        }
    }

    fn writes(&self) -> &[KeyWrite] {
        match self {
            PreparedWrites::Latched(_, writes) => writes,
            PreparedWrites::Intents(_) => &[],
        }
    }

    fn latched(&self) -> Option<&LatchSet> {
        match self {
            PreparedWrites::Latched(latch, _) => Some(latch),
            PreparedWrites::Intents(_) => None,
        }
    }

    fn own(&self) -> OwnWrites<'_> {
        match self {
            PreparedWrites::Latched(latch, _) => {
                OwnWrites { latch: Some(latch), holder: None, is_multi_shard: true }
            }
            PreparedWrites::Intents(holder) => {
                OwnWrites { latch: None, holder: Some(holder), is_multi_shard: true }
            }
        }
    }
}

struct PreparedState {
    /// `None` while a task is using the guards, or after they were released.
    guards: Option<PreparedGuards>,
    is_validated: bool,
    /// Whether this participant has voted: the anchor may commit the transaction, and intents may
    /// exist.
    has_voted: bool,
    /// The staging record that may have been written, if this shard is the anchor.
    staging: Option<TxnRecord>,
    /// Whether none of its commands is in flight, and none will be.
    is_quiescent: bool,
    /// Whether a task is committing or resolving it.
    is_ending: bool,
    /// The commit timestamp, once the anchor's resolve request has arrived.
    resolved_commit_ts: Option<Timestamp>,
    has_ended: bool,
    /// Whether the outcome stays unknown for the rest of the lease.
    is_outcome_unknown: bool,
}

/// The guards that are released when the transaction is resolved.
enum PreparedGuards {
    /// The latches, and the locks taken while latching, released in that order.
    Latches(LatchGuard, Vec<LockGuard>),
    /// The guards that count a large transaction's commit.
    Count(CommitCountGuards),
}

/// All transactions that are prepared at a leaseholder.
#[derive(Default)]
pub struct PreparedTxns(Mutex<BTreeMap<TxnId, Arc<PreparedTxn>>>);

impl PreparedTxns {
    pub(crate) fn find(&self, txn_id: &TxnId) -> Option<Arc<PreparedTxn>> {
        self.0.lock().get(txn_id).map(Arc::clone)
    }

    /// Describes each transaction in one line, for tests and debugging.
    pub fn describe(&self) -> String {
        let all = self.0.lock();
        let lines = all.values().map(|prepared| {
            let (state, ts) = (prepared.state.lock(), prepared.writes.commits_at());
            let flags = [
                (state.is_validated, " validated"),
                (state.has_voted, " voted"),
                (state.is_ending, " ending"),
                (state.guards.is_some(), " held"),
                (state.is_outcome_unknown, " lost"),
            ];
            let flags: String = flags.into_iter().filter(|(is_so, _)| *is_so).map(|(_, word)| word).collect();
            format!("prepared at {ts}, anchor {}:{flags}\n", prepared.identity.anchor.escape_ascii())
        });
        lines.collect()
    }
}

/// The arguments of [`Leaseholder::prepare`].
pub struct PrepareArgs<'a> {
    pub requester: Requester,
    /// The gateway's node.
    pub node: NodeId,
    /// The anchor key may belong to another shard.
    pub identity: TxnIdentity,
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub floor: Timestamp,
    /// Ascending by key.
    pub writes: Vec<KeyWrite>,
    /// The transaction's reads at this shard.
    pub reads: &'a ReadSet,
    pub mode: PrepareMode,
    pub wait_policy: WaitPolicy<'a>,
}

/// How the prepare phase deals with conflicts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PrepareMode {
    /// Wait for other transactions. Allowed only if the transaction holds no latches at other
    /// shards.
    Wait,
    /// Give up if another transaction is in the way.
    NoWait,
    /// Like `NoWait`, and succeed only if the writes can commit at exactly this timestamp
    /// ([`crate::leaseholder::commit::parallel`]).
    At(Timestamp),
}

/// The arguments of [`Leaseholder::validate_prepared`].
pub struct ValidateArgs<'a> {
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    pub commit_ts: Timestamp,
    /// The transaction's locks at this shard.
    pub locks: std::slice::Iter<'a, HeldLock>,
    /// The transaction's reads at this shard.
    pub reads: &'a mut ReadSet,
    /// Whether to write the prepared values as intents.
    pub writes_intents: bool,
    /// The staging record to write with them. Set only for the anchor's shard.
    pub staging: Option<StagingInfo>,
    pub wait_policy: WaitPolicy<'a>,
}

impl PreparedTxn {
    fn new(
        (identity, session, node): (TxnIdentity, u64, NodeId),
        (writes, guards): (PreparedWrites, PreparedGuards),
        ignored: Option<Vec<(SeqNum, SeqNum)>>,
    ) -> Arc<PreparedTxn> {
        let writes_catalog = match &guards {
            PreparedGuards::Latches(latch, _) => latch.writes_catalog(),
            PreparedGuards::Count(counted) => counted.catalog.is_some(),
        };
        let state = PreparedState {
            guards: Some(guards),
            is_validated: false,
            // An earlier leaseholder may have voted.
            has_voted: ignored.is_none(),
            staging: None,
            is_quiescent: false,
            is_ending: false,
            resolved_commit_ts: None,
            has_ended: false,
            is_outcome_unknown: false,
        };
        let (state, changed) = (Mutex::new(state), Notify::new());
        Arc::new(PreparedTxn { identity, session, node, writes, ignored, writes_catalog, state, changed })
    }

    /// Votes to commit: the transaction may now commit without further consent from this shard.
    /// Returns false if it is already being ended.
    fn vote(&self, staging: Option<TxnRecord>) -> bool {
        let mut state = self.state.lock();
        if !state.is_ending {
            (state.has_voted, state.staging) = (true, staging);
        }
        !state.is_ending
    }

    fn return_guards(&self, guards: PreparedGuards) {
        self.state.lock().guards = Some(guards);
        self.changed.notify_waiters();
    }

    /// Waits until `check` returns a value for the state.
    async fn wait_until<T>(&self, mut check: impl FnMut(&mut PreparedState) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = check(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    /// Takes the guards for good, as soon as no task is using them.
    async fn take_guards(&self) -> PreparedGuards {
        let guards = self.wait_until(|state| state.guards.take()).await;
        self.state.lock().is_quiescent = true;
        self.changed.notify_waiters();
        guards
    }

    /// Claims the transaction for the commit phase. Returns `None` if it is already being ended or
    /// has not been validated.
    fn claim_for_commit(&self) -> Option<PreparedGuards> {
        let mut state = self.state.lock();
        if state.is_ending || !state.is_validated {
            return None;
        }
        state.is_ending = true;
        state.guards.take()
    }

    fn mark_ended(&self, is_outcome_unknown: bool) {
        let mut state = self.state.lock();
        (state.has_ended, state.is_outcome_unknown) = (true, is_outcome_unknown);
        drop(state);
        self.changed.notify_waiters();
    }

    /// Waits until the transaction has ended. Returns false if its outcome is unknown.
    async fn wait_for_end(&self) -> bool {
        self.wait_until(|state| state.has_ended.then_some(!state.is_outcome_unknown)).await
    }
}

impl Leaseholder {
    /// Runs the prepare phase. Returns the prepared state and the lowest timestamp at which the
    /// writes can commit, or `None` if that is not possible in the requested mode.
    pub async fn prepare(
        self: &Arc<Leaseholder>,
        request: PrepareArgs<'_>,
    ) -> Result<Option<(Arc<PreparedTxn>, Timestamp)>, TxnError> {
        let PrepareArgs { requester, node, identity, isolation, read_ts, floor, mut writes, .. } = request;
        let PrepareArgs { reads, mode, wait_policy, .. } = request;
        self.lease()?;
        if let PrepareMode::At(ts) = mode {
            self.advance_clock(ts, Some(node)).await?;
        }
        let (mut latch, taken) = if mode == PrepareMode::Wait {
            self.latch_for_write(requester, None, &mut writes, wait_policy).await?
        } else {
            let Some(latch) = self.try_latch_for_write(requester, &writes)? else { return Ok(None) };
            (latch, Vec::new())
        };
        let context = CommitContext { node, isolation, read_ts, reads };
        let ts = if let PrepareMode::At(ts) = mode {
            self.validate_latched(&mut latch, &writes, &context)?;
            self.observe_blind_writes(&mut writes)?;
            let is_above =
                writes.iter().all(|write| write.observed.as_ref().is_some_and(|seen| seen.ts < ts));
            let mut only = is_above.then_some(ts);
            let Some(ts) = latch.choose(|| only.take()) else { return Ok(None) };
            ts
        } else {
            self.validate_and_choose(&mut latch, &mut writes, context, floor).await?
        };
        let prepared_writes = PreparedWrites::Latched(Arc::clone(latch.set()), writes);
        let guards = PreparedGuards::Latches(latch, taken);
        let prepared = PreparedTxn::new(
            (identity, requester.session, node),
            (prepared_writes, guards),
            Some(Vec::new()),
        );
        self.register_prepared(&prepared);
        // Check the timestamp cache only now that the latches are held and the transaction is
        // registered. A reader that saw neither has already recorded its read.
        let was_read = |write: &KeyWrite| self.cache.max_read(&write.key, write.hash, ts) >= ts;
        if mode == PrepareMode::At(ts) && prepared.writes.writes().iter().any(was_read) {
            self.end_prepared(&prepared, Timestamp::ZERO);
            return Ok(None);
        }
        Ok(Some((prepared, ts)))
    }

    /// Runs the prepare phase for a transaction whose writes at this shard are all intents.
    pub async fn prepare_intents(
        self: &Arc<Leaseholder>,
        holder: &Arc<IntentHolder>,
        node: NodeId,
        ignored: Vec<(SeqNum, SeqNum)>,
    ) -> Result<(Arc<PreparedTxn>, Timestamp), TxnError> {
        self.lease()?;
        let (ts, counted) = self.fix_commit_timestamp(holder, node).await?;
        if !holder.claim_ending() {
            return Err(TxnError::Canceled);
        }
        let requester = (holder.identity.clone(), holder.requester.session, node);
        let prepared = PreparedTxn::new(
            requester,
            (PreparedWrites::Intents(Arc::clone(holder)), PreparedGuards::Count(counted)),
            Some(ignored),
        );
        self.register_prepared(&prepared);
        Ok((prepared, ts))
    }

    fn register_prepared(&self, prepared: &Arc<PreparedTxn>) {
        self.prepared.0.lock().insert(prepared.identity.txn_id, Arc::clone(prepared));
    }

    /// Runs the validate phase at the final commit timestamp. `prepared` is set if the transaction
    /// has writes at this shard.
    pub async fn validate_prepared(
        self: &Arc<Leaseholder>,
        prepared: Option<&Arc<PreparedTxn>>,
        request: ValidateArgs<'_>,
    ) -> Result<(), TxnError> {
        let ValidateArgs {
            isolation,
            read_ts,
            commit_ts,
            locks,
            reads,
            writes_intents,
            staging,
            wait_policy,
        } = request;
        self.lease()?;
        // Raise the timestamp before waiting for anything, because others may be waiting for it.
        let prepared_writes = prepared.map(|prepared| &prepared.writes);
        if let Some(prepared_writes) = prepared_writes {
            prepared_writes.raise(commit_ts);
        }
        self.advance_clock(commit_ts, None).await?;
        let writes = prepared_writes.map_or(&[][..], PreparedWrites::writes);
        let own = prepared_writes
            .map_or(OwnWrites { is_multi_shard: true, ..OwnWrites::default() }, PreparedWrites::own);
        let refresh_from = (isolation == Isolation::Serializable).then_some(read_ts);
        self.validate_reads(writes, locks, reads, (refresh_from, commit_ts), own, wait_policy.cancel).await?;
        // Needed even if the transaction has only locks here: they are valid only under this lease.
        self.confirm_read(commit_ts, wait_policy.cancel).await?;
        let Some(prepared) = prepared else { return Ok(()) };
        if let PreparedWrites::Intents(holder) = &prepared.writes {
            self.protect_locked_reads(holder, prepared.ignored.as_deref().unwrap_or_default(), commit_ts);
        }
        if writes_intents {
            if staging.is_none() && self.owns_key(&prepared.identity.anchor) {
                // The anchor key has moved here from the shard that was to commit, which no longer
                // can. This shard would ask itself for the outcome and wait forever.
                return Err(leaseholder_changed());
            }
            let record = staging.map(|StagingInfo { keys, remote_spans }| {
                let spans = remote_spans.into_iter().map(|Span { start, end }| RecordSpan { start, end });
                let own = writes.first().zip(writes.last());
                let own = own.map(|(first, last)| RecordSpan {
                    start: first.key.clone(),
                    end: next_key(&last.key).into(),
                });
                TxnRecord::staging(
                    &prepared.identity,
                    commit_ts,
                    own.into_iter().chain(spans).collect(),
                    keys,
                )
            });
            if !prepared.vote(record.clone()) {
                return Err(leaseholder_changed());
            }
            self.write_prepared_intents(prepared, commit_ts, record, wait_policy.cancel).await?;
        }
        if let PreparedWrites::Latched(latch, _) = &prepared.writes
            && writes_intents
            && injected!(self.faults, push_prepared)
        {
            latch.raise(commit_ts.add_micros(50_000));
        }
        prepared.state.lock().is_validated = true;
        Ok(())
    }

    /// Writes the prepared values as intents, unless they already are. The write completes even if
    /// the caller is dropped.
    async fn write_prepared_intents(
        self: &Arc<Leaseholder>,
        prepared: &Arc<PreparedTxn>,
        commit_ts: Timestamp,
        staging: Option<TxnRecord>,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let PreparedWrites::Latched(_, writes) = &prepared.writes else { return Ok(()) };
        self.lease()?;
        let Effects { writes, .. } = self.evaluate(writes.clone(), &prepared.identity, commit_ts);
        let Some(mut guards) = prepared.state.lock().guards.take() else { return Err(leaseholder_changed()) };
        if let PreparedGuards::Latches(latch, _) = &mut guards {
            latch.will_write();
        }
        let record = staging.map(|record| record.to_write(&prepared.identity));
        let commands = intent_commands(&prepared.identity, writes, record);
        let (leaseholder, prepared) = (Arc::clone(self), Arc::clone(prepared));
        let task = async move {
            let replicated = async {
                for command in commands {
                    leaseholder.replicate(command).await?;
                }
                Ok::<(), ProposeError>(())
            };
            let outcome = replicated.await;
            prepared.return_guards(guards);
            outcome
        };
        let written = RunToCompletion::new(
            &*self.store.env().runtime,
            "write intents of a multi-shard commit",
            Box::pin(task),
        );
        match self.with_grace(cancel, written).await {
            None => Err(TxnError::Canceled),
            Some(Ok(())) => Ok(()),
            Some(Err(error @ ProposeError::TooLarge { .. })) => Err(TxnError::TooLarge(error.to_string())),
            // Partially written intents decide nothing. The anchor determines the outcome.
            Some(Err(error)) => Err(self.lease().err().unwrap_or_else(|| store_unavailable(error))),
        }
    }

    /// Runs the commit phase at the anchor, after all participants have validated. `remote_spans`
    /// are the spans of the intents at other shards. Returns the commit timestamp.
    pub async fn commit_prepared(
        self: &Arc<Leaseholder>,
        prepared: &Arc<PreparedTxn>,
        remote_spans: Vec<RecordSpan>,
        cancel: &CancelToken,
    ) -> Result<Timestamp, TxnError> {
        self.lease()?;
        // The record must be written in the shard that owns the anchor key, as in
        // [`Leaseholder::commit_intents`].
        self.check_key(&prepared.identity.anchor)?;
        let guards = prepared.claim_for_commit().ok_or_else(leaseholder_changed)?;
        let (sender, outcome) = oneshot::channel();
        let task = commit_anchor(Arc::clone(self), Arc::clone(prepared), guards, remote_spans, sender);
        self.store.env().runtime.spawn("multi-shard commit", cairn_raft::trace::inherit(Box::pin(task)));
        let outcome = self.await_commit_outcome(prepared.writes_catalog, cancel, outcome).await?;
        outcome.unwrap_or_else(|_| Err(TxnError::Ambiguous("the node is stopping".into())))
    }

    /// Called when the coordinator is done with a prepared transaction, or is gone. Releases it if
    /// it has no intents, and otherwise starts their resolution. `committed` is the commit
    /// timestamp, or zero if the caller does not know the outcome.
    pub fn end_prepared(self: &Arc<Leaseholder>, prepared: &Arc<PreparedTxn>, committed: Timestamp) {
        let mut state = prepared.state.lock();
        if std::mem::replace(&mut state.is_ending, true) {
            return;
        }
        let ended = match &prepared.ignored {
            _ if !state.has_voted => Some(TxnOutcome::default()),
            Some(ignored) if !committed.is_zero() => {
                Some(TxnOutcome { commit_ts: committed.0, ignored: encode_seq_ranges(ignored) })
            }
            _ => None,
        };
        if state.has_voted || matches!(prepared.writes, PreparedWrites::Intents(_)) {
            drop(state);
            if prepared.writes_catalog && committed.is_zero() {
                // Its locks may be released before the anchor reports the outcome.
                self.catalog_commits.invalidate();
            }
            let name = "resolve a multi-shard commit";
            let task = Box::pin(resolve_prepared(Arc::clone(self), Arc::clone(prepared), ended));
            if (1..=MAX_INLINE_KEYS).contains(&prepared.writes.writes().len()) {
                self.inline_tasks.spawn(name, task);
            } else {
                self.store.env().runtime.spawn(name, task);
            }
            return;
        }
        let guards = state.guards.take();
        drop(state);
        drop(guards);
        self.unregister_prepared(prepared, false);
    }

    /// Like [`Leaseholder::end_prepared`], for a transaction whose gateway has given up. Returns
    /// once none of its commands can still enter the log.
    pub(crate) async fn quiesce_prepared(self: &Arc<Leaseholder>, txn_id: &TxnId) -> Result<(), TxnError> {
        let Some(prepared) = self.prepared.find(txn_id) else { return Ok(()) };
        self.end_prepared(&prepared, Timestamp::ZERO);
        let quiescent = prepared.wait_until(|state| (state.is_quiescent || state.has_ended).then_some(()));
        self.while_leased(&CancelToken::default(), quiescent).await
    }

    /// Ends the prepared transactions of gateways whose stores are unresponsive. Their latches
    /// block readers too, which should not have to wait until the gateway expires. This is safe
    /// even if the gateway is alive. Returns whether any transaction is prepared.
    pub(crate) fn end_orphaned_prepared(self: &Arc<Leaseholder>) -> bool {
        let all: Vec<Arc<PreparedTxn>> = self.prepared.0.lock().values().map(Arc::clone).collect();
        let is_unresponsive = |node| node != self.store.identity().store && self.store.is_unresponsive(node);
        for prepared in all.iter().filter(|prepared| is_unresponsive(prepared.node)) {
            self.end_prepared(prepared, Timestamp::ZERO);
        }
        !all.is_empty()
    }

    /// [`Leaseholder::end_prepared`] for a committed transaction. Returns once its locks may be
    /// released.
    pub async fn end_committed_prepared(
        self: &Arc<Leaseholder>,
        prepared: &Arc<PreparedTxn>,
        committed: Timestamp,
    ) {
        self.end_prepared(prepared, committed);
        if prepared.writes_catalog {
            // If the lease ends first, the next leaseholder starts a new catalog version anyway.
            let _ = self.while_leased(&CancelToken::default(), prepared.wait_for_end()).await;
        }
    }

    fn unregister_prepared(&self, prepared: &Arc<PreparedTxn>, is_outcome_unknown: bool) {
        let mut all = self.prepared.0.lock();
        // A late duplicate of the first request may have replaced the entry.
        if !is_outcome_unknown
            && all.get(&prepared.identity.txn_id).is_some_and(|of_txn| Arc::ptr_eq(of_txn, prepared))
        {
            all.remove(&prepared.identity.txn_id);
        }
        drop(all);
        prepared.mark_ended(is_outcome_unknown);
    }

    /// Recovers an in-doubt transaction: latches the intents that an earlier leaseholder left,
    /// whose anchor is in another shard or has a `staging` record. Must run before any request is
    /// served.
    pub(crate) fn recover_prepared(
        self: &Arc<Leaseholder>,
        identity: TxnIdentity,
        keys: Vec<Bytes>,
        write_ts: Timestamp,
        staging: Option<TxnRecord>,
    ) {
        // Its commit may have been acknowledged, so new snapshots here must be above it.
        self.store.hlc().observe(write_ts);
        let hashed = |key: Bytes| {
            let hash = KeyHash::of(&key);
            (key, hash)
        };
        let keys = keys.into_iter().map(hashed).collect();
        let Ok(mut latch) = self.latches.try_acquire(keys) else {
            unreachable!("a key has at most one prepared intent")
        };
        latch.set().raise(write_ts);
        latch.will_write();
        let prepared_writes = PreparedWrites::Latched(Arc::clone(latch.set()), Vec::new());
        let prepared = PreparedTxn::new(
            (identity, 0, 0),
            (prepared_writes, PreparedGuards::Latches(latch, Vec::new())),
            None,
        );
        prepared.vote(staging);
        self.resolve_in_doubt(prepared);
    }

    /// Like [`Leaseholder::recover_prepared`], for too many intents to latch individually. Readers
    /// in their span wait for the outcome from the anchor.
    pub(crate) fn recover_prepared_large(self: &Arc<Leaseholder>, holder: Arc<IntentHolder>) {
        self.store.hlc().observe(holder.commits_at());
        let identity = holder.identity.clone();
        let left = (PreparedWrites::Intents(holder), PreparedGuards::Count(CommitCountGuards::default()));
        self.resolve_in_doubt(PreparedTxn::new((identity, 0, 0), left, None));
    }

    fn resolve_in_doubt(self: &Arc<Leaseholder>, prepared: Arc<PreparedTxn>) {
        self.register_prepared(&prepared);
        self.end_prepared(&prepared, Timestamp::ZERO);
    }

    /// Waits until a prepared transaction has ended. Fails if its outcome is unknown.
    async fn await_end(&self, prepared: &PreparedTxn) -> Result<(), TxnError> {
        let is_known = self.while_leased(&CancelToken::default(), prepared.wait_for_end()).await?;
        if is_known { Ok(()) } else { Err(self.outcome_unknown()) }
    }

    /// Returns the outcome of a transaction anchored here. The caller is a participant that has
    /// intents and will no longer vote.
    pub(crate) async fn outcome_of(&self, identity: &TxnIdentity) -> Result<TxnOutcome, TxnError> {
        let no_cancel = CancelToken::default();
        if let Some(prepared) = self.prepared.find(&identity.txn_id)
            && !injected!(self.faults, unrecorded_abort)
        {
            prepared.writes.latched().into_iter().for_each(LatchSet::mark_contended);
            self.await_end(&prepared).await?;
        }
        if let Some(record) = self.read_record(identity)? {
            match record.status() {
                RecordStatus::Committed => {
                    return Ok(TxnOutcome { commit_ts: record.commit_ts, ignored: record.ignored_seqs });
                }
                RecordStatus::Staging => return Err(self.outcome_unknown()),
                RecordStatus::Pending | RecordStatus::Unspecified => {}
            }
        }
        self.confirm_lease(&no_cancel).await?;
        Ok(TxnOutcome::default())
    }

    /// Resolves the intents of transactions that other shards have committed. Returns once those
    /// intents are gone.
    pub(crate) async fn handle_resolve(
        self: &Arc<Leaseholder>,
        requests: &[ResolveTxn],
    ) -> Result<(), TxnError> {
        let (mut resolving, no_cancel) = (Vec::new(), CancelToken::default());
        for word in requests {
            let txn_id = TxnId::try_from(&word.txn_id[..]).map_err(|_| malformed())?;
            let Some(prepared) = self.prepared.find(&txn_id) else { continue };
            prepared.state.lock().resolved_commit_ts = Some(Timestamp(word.commit_ts));
            prepared.changed.notify_waiters();
            self.end_prepared(&prepared, Timestamp(word.commit_ts));
            resolving.push(prepared);
        }
        for prepared in resolving {
            // Otherwise the anchor would remove the record while intents remain here.
            self.await_end(&prepared).await?;
        }
        self.confirm_lease(&no_cancel).await
    }

    /// Asks the anchor's leaseholder for the outcome, unless its resolve request arrives before the
    /// outcome is needed. Returns `None` if this lease ends first.
    async fn query_anchor(&self, prepared: &PreparedTxn) -> Option<TxnOutcome> {
        if injected!(self.faults, presume_abort) {
            return Some(TxnOutcome::default());
        }
        if injected!(self.faults, presume_commit) {
            return Some(TxnOutcome { commit_ts: prepared.writes.commits_at().0, ignored: Vec::new() });
        }
        // Do not wait for the resolve request in two cases: a recovered transaction may have ended
        // long ago, and a large one blocks others by more than latches.
        if let Some(latched) = prepared.writes.latched().filter(|_| prepared.ignored.is_some()) {
            tokio::select! {
                biased;
                word = prepared.wait_until(|state| state.resolved_commit_ts) => return Some(TxnOutcome { commit_ts: word.0, ignored: Vec::new() }),
                () = latched.contended() => {}
                () = self.store.env().runtime.sleep(RESOLVE_REQUEST_TIMEOUT) => {}
            }
        }
        let (identity, no_cancel) = (&prepared.identity, CancelToken::default());
        while !self.has_lost_lease() {
            let shard = self.db.upgrade().map(|db| db.shard(db.shard_id_of(&identity.anchor)))?;
            let query =
                QueryOutcomeRequest { identity: identity.into(), is_urgent: prepared.ignored.is_none() };
            let sent = shard.client.send_idempotent(None, RequestBody::QueryOutcome(query), None, &no_cancel);
            match self.while_leased(&no_cancel, sent).await {
                Ok(Ok(reply)) => {
                    if let ResponseBody::TxnOutcome(ended) = reply.body {
                        return Some(ended);
                    }
                }
                Ok(Err(error)) => {
                    tracing::debug!(%error, "failed to query the outcome of a transaction; will retry")
                }
                Err(_) => return None,
            }
            self.store.env().runtime.sleep(RETRY_INTERVAL).await;
        }
        None
    }
}

/// Proposes the anchor's commit entry, sends the result, and has the other shards resolve their
/// intents.
async fn commit_anchor(
    leaseholder: Arc<Leaseholder>,
    prepared: Arc<PreparedTxn>,
    guards: PreparedGuards,
    remote_spans: Vec<RecordSpan>,
    sender: oneshot::Sender<Result<Timestamp, TxnError>>,
) {
    let (identity, commit_ts) = (&prepared.identity, prepared.writes.commits_at());
    let respond = |outcome: Result<Timestamp, TxnError>| {
        leaseholder.unregister_prepared(&prepared, matches!(outcome, Err(TxnError::Ambiguous(_))));
        // The receiver may have been dropped.
        let _ = sender.send(outcome);
    };
    let (latch, taken) = match (&prepared.writes, guards) {
        (PreparedWrites::Latched(..), PreparedGuards::Latches(latch, taken)) => (latch, taken),
        (PreparedWrites::Intents(holder), PreparedGuards::Count(counted)) => {
            let ignored = prepared.ignored.as_deref().unwrap_or_default();
            let decision = CommitDecision { commit_ts, ignored, remote_spans: &remote_spans };
            return with_intents::commit_and_resolve(&leaseholder, holder, decision, counted, respond).await;
        }
        _ => unreachable!("the guards match the kind of prepared writes"),
    };
    let mut effects = leaseholder.evaluate(prepared.writes.writes().to_vec(), identity, commit_ts);
    if !remote_spans.is_empty() {
        let record = TxnRecord::committed(identity, commit_ts, remote_spans.clone(), Vec::new());
        effects.local.push(record.to_write(identity));
    }
    leaseholder.record_prepared_commit(&prepared, commit_ts);
    let no_cancel = CancelToken::default();
    let proposed = match leaseholder.lease() {
        Ok(lease) => {
            leaseholder.propose_commit(lease, effects, latch, false, &no_cancel).await.map(|_| commit_ts)
        }
        Err(error) => Err(error),
    };
    drop(taken);
    let has_committed = proposed.is_ok();
    respond(proposed);
    if has_committed && !remote_spans.is_empty() {
        leaseholder.resolve_remote_intents(identity.clone(), commit_ts, remote_spans).await;
    }
}

/// Resolves a transaction's writes at this shard according to `ended`. If that is `None`, asks the
/// anchor, or evaluates the staging record if this shard is the anchor.
async fn resolve_prepared(
    leaseholder: Arc<Leaseholder>,
    prepared: Arc<PreparedTxn>,
    ended: Option<TxnOutcome>,
) {
    let guards = prepared.take_guards().await;
    if let PreparedGuards::Latches(latch, taken) = &guards
        && (latch.is_counted() || !taken.is_empty())
    {
        // Do not delay: gateways are waiting for the commit count, or other transactions wait for
        // its locks rather than its latches.
        latch.set().mark_contended();
    }
    let staging = prepared.state.lock().staging.take();
    // The values are unknown if an earlier leaseholder wrote the intents.
    let replace = |has_committed| {
        let writes = Some(prepared.writes.writes()).filter(|writes| !writes.is_empty())?;
        let Effects { writes, .. } =
            leaseholder.evaluate(writes.to_vec(), &prepared.identity, prepared.writes.commits_at());
        Some(point_resolution(&prepared.identity.txn_id, writes, has_committed))
    };
    let mut is_replaced = false;
    let ended = match (ended, &staging) {
        (ended, Some(record)) => {
            let known = ended.map(|ended| ended.commit_ts != 0);
            let versions = if known == Some(true) { replace(true) } else { None };
            let versions = versions.zip(prepared.writes.latched());
            let outcome = leaseholder.finalize_staging(&prepared.identity, record, known, versions).await;
            is_replaced = outcome.is_some_and(|(_, is_replaced)| is_replaced);
            let commit_ts = outcome.map(|(commit_ts, _)| commit_ts);
            // Participants that ask for the outcome need not wait for the resolution below.
            leaseholder.unregister_prepared(&prepared, commit_ts.is_none());
            commit_ts.map(|commit_ts| TxnOutcome { commit_ts: commit_ts.0, ignored: Vec::new() })
        }
        (None, None) => leaseholder.query_anchor(&prepared).await,
        (ended, None) => ended,
    };
    let (mut latch, taken) = match (&prepared.writes, guards) {
        (PreparedWrites::Latched(..), PreparedGuards::Latches(latch, taken)) => (latch, taken),
        (PreparedWrites::Intents(holder), PreparedGuards::Count(counted)) => {
            // The next leaseholder will recover the intents.
            let Some(TxnOutcome { commit_ts, ignored }) = ended else { return holder.mark_outcome_unknown() };
            if commit_ts != 0 {
                leaseholder.committers.record(Timestamp(commit_ts), prepared.session);
                holder.commit(Timestamp(commit_ts), decode_seq_ranges(&ignored));
                leaseholder.record_commit(Timestamp(commit_ts));
            }
            drop(counted);
            leaseholder.delay_resolution().await;
            let outcome = (Timestamp(commit_ts), &ignored[..]);
            with_intents::resolve_and_finish(&leaseholder, holder, &holder.spans(), outcome, false).await;
            return leaseholder.unregister_prepared(&prepared, holder.is_outcome_unknown());
        }
        _ => unreachable!("the guards match the kind of prepared writes"),
    };
    let Some(TxnOutcome { commit_ts, ignored }) = ended else { return latch.poison() };
    let (Some((first, _)), Some((last, _))) = (latch.keys().first(), latch.keys().last()) else {
        unreachable!("a prepared transaction has keys")
    };
    let spans = leaseholder.own_parts(first, &next_key(last).into());
    let end = span_resolution(&prepared.identity.txn_id, &spans, (Timestamp(commit_ts), &ignored));
    if !is_replaced && let Some(effects) = replace(commit_ts != 0) {
        is_replaced = leaseholder.resolve_batched(effects, latch.set()).await == Some(true);
    }
    while !is_replaced && let Err(error) = leaseholder.replicate(end.clone()).await {
        if leaseholder.has_lost_lease() {
            return latch.poison();
        }
        tracing::debug!(%error, "failed to resolve intents; will retry");
        leaseholder.store.env().runtime.sleep(RETRY_INTERVAL).await;
    }
    if commit_ts == 0 {
        latch.did_not_write();
    } else {
        leaseholder.record_prepared_commit(&prepared, Timestamp(commit_ts));
    }
    drop(latch);
    drop(taken);
    match staging {
        Some(record) if commit_ts != 0 => {
            leaseholder
                .resolve_remote_intents(prepared.identity.clone(), Timestamp(commit_ts), record.spans)
                .await;
        }
        Some(_) => {}
        None => leaseholder.unregister_prepared(&prepared, false),
    }
}

impl Leaseholder {
    /// Records a prepared transaction's commit. Must run before its latches are released.
    fn record_prepared_commit(&self, prepared: &PreparedTxn, commit_ts: Timestamp) {
        if let PreparedWrites::Latched(latch, _) = &prepared.writes
            && !injected!(self.faults, forget_writes)
        {
            latch.keys().iter().for_each(|(key, _)| self.last_writes.record(key, commit_ts));
        }
        self.committers.record(commit_ts, prepared.session);
        self.record_commit(commit_ts);
    }
}
