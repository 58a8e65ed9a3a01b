//! Intent resolution. One replicated command per span moves a transaction's values from the `lock`
//! column family to `data`, without carrying the values again.
//!
//! Resolution takes no latches. Writers of these keys wait for the intent holder. Readers above the
//! commit timestamp see the same values before and after, and readers below it are unaffected.
//!
//! Resolution is therefore not urgent until a request waits for it, and then only for that span
//! ([`super::unresolved`]). While other transactions are active, it leaves them most of the time.
//! While they are committing, it also keeps its commands small, urgent or not, because their
//! commits queue behind them. Background commits do not count: any running job makes one each
//! second, and a continuous backup would thus delay the resolution that it waits for. Neither do
//! large commits, to which the length of one command matters little.
//!
//! Transactions take turns, so the share of resolution does not grow with their number. It stops
//! altogether during a later bulk update or deletion, which needs the same log and may overwrite
//! the same rows. Both commits are then resolved side by side, and the first version of such a row
//! is replaced in the memtable before it reaches a file of `data`.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan};
use cairn_kv::mvcc::TxnId;
use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::{FaultPoint, injected};
use parking_lot::Mutex;

use super::holder::IntentHolder;
use super::unresolved::UnresolvedSpans;
use crate::leaseholder::Leaseholder;
use crate::{CancelToken, TxnError};

/// Maximum pause between two commands.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// How resolution shares the log and the CPUs with other work.
#[derive(PartialEq)]
struct Pace {
    /// Pieces per command, each of about 500 keys or 64 KiB.
    pieces: usize,
    /// The pause after a command, as a multiple of the command's duration.
    pause: u32,
}

impl Pace {
    /// New rows are ingested as SST files, of about the size that a bulk load writes.
    const IDLE: Pace = Pace { pieces: 32, pause: 0 };
    /// Readers do not queue behind commands, and smaller ones would cost more CPU time per row.
    const WITH_READERS: Pace = Pace { pause: 3, ..Pace::IDLE };
    const WITH_WRITERS: Pace = Pace { pieces: 1, pause: 3 };
    const URGENT_WITH_WRITERS: Pace = Pace { pieces: 4, pause: 1 };
}

/// Writers count as active for this long after the last commit.
const WRITER_ACTIVITY_MICROS: u64 = 1_000_000;

/// Delay between attempts while a quorum is unreachable.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A bulk change counts as running for this long after its last intent blocks.
const BULK_CHANGE_ACTIVITY_NANOS: u64 = 200_000_000;

/// With more transactions that have intents, resolution waits for no turn, because reads and locks
/// have to check them all.
const MAX_WAITING_HOLDERS: usize = 32;

/// Orders the resolution commands of a shard that no request waits for.
#[derive(Default)]
pub(crate) struct ResolutionQueue {
    /// Held during a command and the pause after it.
    turn: tokio::sync::Mutex<()>,
    /// The snapshot of the last bulk update or deletion, and the monotonic time until which it
    /// counts as running.
    bulk_change: Mutex<(Timestamp, u64)>,
}

impl Leaseholder {
    /// Resolves the intents of `txn_id` in `spans`, which are ascending: as committed at
    /// `commit_ts`, or as aborted if that is zero.
    ///
    /// `last`, the removal of the record, goes with the last command. If `holder` is given, the
    /// spans that requests wait for are resolved first.
    #[boxed]
    pub async fn resolve(
        self: &Arc<Leaseholder>,
        txn_id: TxnId,
        spans: &[(Bytes, Bytes)],
        (commit_ts, ignored_seqs): (Timestamp, &[u32]),
        mut last: Option<RawWrite>,
        holder: Option<&IntentHolder>,
    ) -> Result<(), TxnError> {
        if let Some(holder) = holder {
            self.while_leased(&CancelToken::default(), holder.wait_for_writes()).await?;
        }
        let (env, untracked) = (self.store.env(), Mutex::<UnresolvedSpans>::default());
        let unresolved = holder.map_or(&untracked, |holder| &holder.unresolved);
        unresolved.lock().begin(spans);
        loop {
            let pace = self.pace(holder, commit_ts);
            let Some(((start, end), is_last)) = unresolved.lock().next(pace.pieces) else { break };
            if let Some(holder) = holder
                && self.wait_for_earlier(holder, &start, &end, commit_ts).await?
            {
                continue;
            }
            let mut turn = None;
            if let Some(holder) = holder.filter(|holder| !commit_ts.is_zero() && !holder.is_awaited()) {
                tokio::select! {
                    biased;
                    taken = self.wait_for_turn(commit_ts) => turn = taken,
                    () = holder.resolution_wanted.notified() => continue,
                }
                if pace != self.pace(Some(holder), commit_ts) {
                    continue;
                }
            }
            // The span may include keys of other shards.
            let parts = self.own_parts(&start, &end).into_iter();
            let parts = parts.map(|(start, end)| ResolveSpan {
                start,
                end,
                txn_id: Bytes::copy_from_slice(&txn_id),
                commit_ts: commit_ts.0,
                ignored_seqs: ignored_seqs.to_vec(),
            });
            let resolves: Vec<ResolveSpan> = parts.collect();
            let effects = Effects {
                format: EFFECTS_FORMAT,
                superseded_ages: self.superseded_ages(holder, &resolves),
                resolves,
                local: if is_last { last.take().into_iter().collect() } else { Vec::new() },
                ..Effects::default()
            };
            self.wait_for_write_capacity().await?;
            let began = env.clock.monotonic_nanos();
            self.propose_until_done(effects).await?;
            self.store.fault_point(FaultPoint::SpanResolved, self.shard_id).await;
            self.record_resolved(holder, &start, &end, commit_ts);
            match holder {
                Some(holder) => holder.mark_resolved(&start, &end),
                None => untracked.lock().remove(&start, &end),
            }
            match holder.filter(|_| !is_last && pace.pause > 0) {
                Some(holder) => {
                    let took = Duration::from_nanos(env.clock.monotonic_nanos().saturating_sub(began));
                    tokio::select! {
                        biased;
                        () = holder.resolution_wanted.notified() => {}
                        () = env.runtime.sleep((took * pace.pause).min(MAX_PAUSE)) => {}
                    }
                }
                // Nothing here necessarily awaits, and a task spawned meanwhile, such as a flush,
                // may be queued behind this one where no other worker can steal it.
                None => env.runtime.yield_without_admission().await,
            }
            drop(turn);
        }
        if let Some(last) = last {
            let effects = Effects { format: EFFECTS_FORMAT, local: vec![last], ..Effects::default() };
            self.propose_until_done(effects).await?;
        }
        Ok(())
    }

    /// Looks up deleted index entries once, so that the replicas need not each do so during apply.
    fn superseded_ages(&self, holder: Option<&IntentHolder>, spans: &[ResolveSpan]) -> Vec<u64> {
        let (Some(holder), [span]) = (holder, spans) else { return Vec::new() };
        if span.commit_ts == 0 || !holder.has_bulk_deletions.load(Ordering::Relaxed) || self.store.is_alone()
        {
            return Vec::new();
        }
        // Apply repeats a read that has failed, and reports the error.
        let mut ages = span.superseded_ages(self.engine()).unwrap_or_default();
        if injected!(self.faults, misplaced_superseded_ages) {
            ages.reverse();
        }
        ages
    }

    /// Waits until a commit may resolve a span that no request waits for. Closing a timestamp and
    /// raising a threshold are such requests, so they bound the delay.
    async fn wait_for_turn(&self, commit_ts: Timestamp) -> Option<tokio::sync::MutexGuard<'_, ()>> {
        let (env, queue, mut turn) = (self.store.env(), &self.resolution_queue, None);
        while self.may_delay_resolution() {
            if let Some(left) = self.bulk_change_after(commit_ts) {
                turn = None;
                env.runtime.sleep(left.max(RETRY_INTERVAL)).await;
            } else if turn.is_some() {
                break;
            } else {
                turn = Some(queue.turn.lock().await);
            }
        }
        turn
    }

    fn may_delay_resolution(&self) -> bool {
        // A split or merge closes the gate, and then waits for resolution.
        self.intent_holders.count() <= MAX_WAITING_HOLDERS && !self.large_commits.is_closed()
    }

    /// Returns for how long a bulk change that has seen this commit still counts as running.
    fn bulk_change_after(&self, commit_ts: Timestamp) -> Option<Duration> {
        let (read_ts, until) = *self.resolution_queue.bulk_change.lock();
        let nanos = until.saturating_sub(self.store.env().clock.monotonic_nanos());
        (read_ts >= commit_ts && nanos > 0).then(|| Duration::from_nanos(nanos))
    }

    /// Postpones the resolution of the commits up to `read_ts`, the snapshot of a bulk change.
    pub(crate) fn note_bulk_change(&self, read_ts: Timestamp) {
        let until = self.store.env().clock.monotonic_nanos() + BULK_CHANGE_ACTIVITY_NANOS;
        *self.resolution_queue.bulk_change.lock() = (read_ts, until);
    }

    /// Waits for a transaction whose intents in the span must be resolved before those of `holder`,
    /// or until a request asks for another span. Returns false if there is no such transaction.
    async fn wait_for_earlier(
        &self,
        holder: &IntentHolder,
        start: &[u8],
        end: &[u8],
        commit_ts: Timestamp,
    ) -> Result<bool, TxnError> {
        let Some((earlier, condition, at)) = self.intent_holders.find_earlier(start, end, commit_ts) else {
            return Ok(false);
        };
        if holder.is_awaited() {
            earlier.wait_until_or_raised(condition, at).await;
        } else {
            tokio::select! {
                biased;
                () = holder.resolution_wanted.notified() => {}
                () = earlier.wait_passively(condition, at) => {}
            }
        }
        if earlier.is_outcome_unknown() { Err(self.outcome_unknown()) } else { Ok(true) }
    }

    fn pace(&self, holder: Option<&IntentHolder>, commit_ts: Timestamp) -> Pace {
        let Some(holder) = holder.filter(|_| !commit_ts.is_zero()) else { return Pace::IDLE };
        let is_changing = self.may_delay_resolution() && self.bulk_change_after(commit_ts).is_some();
        match (is_changing || self.has_commits_since(commit_ts), holder.is_awaited()) {
            (true, true) => Pace::URGENT_WITH_WRITERS,
            (true, false) => Pace::WITH_WRITERS,
            (false, false) if !self.snapshots.is_idle() => Pace::WITH_READERS,
            (false, _) => Pace::IDLE,
        }
    }

    /// Invalidates everything that could claim that the span is unwritten. Must run before its
    /// waiters continue.
    fn record_resolved(&self, holder: Option<&IntentHolder>, start: &[u8], end: &[u8], commit_ts: Timestamp) {
        self.slots.record_span_write();
        if !commit_ts.is_zero() {
            // Each bulk deletion from a queue would otherwise have to skip all earlier ones.
            if !holder.is_some_and(IntentHolder::only_deletes) {
                self.tombstone_spans.invalidate_span(start, end);
            }
            if !injected!(self.faults, forget_writes) {
                self.last_writes.record_span(start, end, commit_ts);
            }
            self.record_background_commit(commit_ts);
        }
    }

    /// Returns whether a foreground transaction has committed recently and after `own`.
    pub(crate) fn has_commits_since(&self, own: Timestamp) -> bool {
        let last = self.last_foreground_commit();
        last > own && last.add_micros(WRITER_ACTIVITY_MICROS) > self.store.hlc().reading()
    }

    /// Proposes effects repeatedly until they are applied or the lease ends. Nothing else would
    /// apply them before the next lease. They must be idempotent.
    #[boxed]
    pub(crate) async fn propose_until_done(
        self: &Arc<Leaseholder>,
        effects: Effects,
    ) -> Result<(), TxnError> {
        loop {
            let lease = self.lease()?;
            match self.propose(lease, effects.clone(), None, &CancelToken::default()).await {
                // A rejection for lack of liveness support is a `Retry`, even though the lease may
                // continue.
                Err(error @ (TxnError::Retry { .. } | TxnError::Unavailable(_) | TxnError::Ambiguous(_)))
                    if !self.has_lost_lease()
                        && (!matches!(error, TxnError::Retry { .. })
                            || safeguard!(abandon_rejected_cleanup, true)) =>
                {
                    tracing::debug!(%error, "failed to clean up after a transaction; will retry");
                    self.store.env().runtime.sleep(RETRY_INTERVAL).await;
                }
                outcome => return outcome,
            }
        }
    }
}
