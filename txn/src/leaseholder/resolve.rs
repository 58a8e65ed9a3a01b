//! Resolving intents: one replicated command per span moves what a transaction wrote from `lock` to
//! `data` without carrying the values again.
//!
//! No latches: others that want to write such a key wait for the holder; readers above the commit
//! timestamp see what is committed before and after, those below are not concerned.
//!
//! So there is no hurry until somebody waits, and then only for what he waits for ([`super::unresolved`]): while others are at work,
//! most of the time is theirs. And each command is small while they commit, hurry or not, as their commits wait for it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan};
use cairn_kv::mvcc::TxnId;
use cairn_kv::{Timestamp, injected};
use parking_lot::Mutex;

use super::Leaseholder;
use super::intent_holder::IntentHolder;
use super::ranges::does_nothing;
use super::unresolved::Unresolved;
use crate::{CancelToken, TxnError};

/// No pause between two commands is longer.
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// How a resolution shares the log and the processors.
struct Pace {
    /// Pieces in a command, each of some 500 keys or 64 KiB.
    pieces: usize,
    /// Between two commands others have so many times as long as the last one took.
    pause: u32,
}

impl Pace {
    /// For new rows a command makes a table.
    const ALONE: Pace = Pace { pieces: 16, pause: 0 };
    const BESIDE_READERS: Pace = Pace { pieces: 4, pause: 3 };
    const BESIDE_WRITERS: Pace = Pace { pieces: 1, pause: 3 };
    const AWAITED_BESIDE_WRITERS: Pace = Pace { pieces: 4, pause: 1 };
}

/// Who has committed so lately is still at work.
const AT_WORK_MICROS: u64 = 1_000_000;

/// Between two attempts where most replicas are out of reach, or another node leads a range for a moment.
const TRY_AGAIN: Duration = Duration::from_millis(20);

impl Leaseholder {
    /// Resolves the intents of `txn_id` in `spans`, ascending, as committed at `commit_ts` or, with zero, as aborted; `last` (the
    /// removal of the record) goes with the last command. `holder`: the transaction, where it is known who waits for it.
    pub async fn resolve(
        self: &Arc<Leaseholder>,
        txn_id: TxnId,
        spans: &[(Bytes, Bytes)],
        (commit_ts, ignored_seqs): (Timestamp, &[u32]),
        mut last: Option<RawWrite>,
        holder: Option<&IntentHolder>,
    ) -> Result<(), TxnError> {
        if let Some(holder) = holder {
            self.unless_over(&CancelToken::default(), holder.has_laid()).await?;
        }
        let (env, alone) = (self.store.env(), Mutex::<Unresolved>::default());
        let unresolved = holder.map_or(&alone, |holder| &holder.unresolved);
        unresolved.lock().begin(spans);
        loop {
            let pace = self.pace(holder, commit_ts);
            let Some(((start, end), is_last)) = unresolved.lock().next(pace.pieces) else { break };
            if let Some(holder) = holder
                && self.waits_for_earlier(holder, &start, &end, commit_ts).await?
            {
                continue;
            }
            // Keys of other crews may lie between.
            let parts = self.own_parts(&start, &end).into_iter();
            let parts = parts.map(|(start, end)| ResolveSpan {
                start,
                end,
                txn_id: Bytes::copy_from_slice(&txn_id),
                commit_ts: commit_ts.0,
                ignored_seqs: ignored_seqs.to_vec(),
            });
            let effects = Effects {
                format: EFFECTS_FORMAT,
                resolves: parts.collect(),
                local: if is_last { last.take().into_iter().collect() } else { Vec::new() },
                ..Effects::default()
            };
            self.make_room().await?;
            let began = env.clock.monotonic_nanos();
            self.propose_until_done(effects).await?;
            self.tell_resolved(&start, &end, commit_ts);
            match holder {
                Some(holder) => holder.has_resolved(&start, &end),
                None => alone.lock().remove(&start, &end),
            }
            match holder.filter(|_| !is_last && pace.pause > 0) {
                Some(holder) => {
                    let took = Duration::from_nanos(env.clock.monotonic_nanos().saturating_sub(began));
                    tokio::select! {
                        biased;
                        () = holder.is_wanted.notified() => {}
                        () = env.runtime.sleep((took * pace.pause).min(LONGEST_PAUSE)) => {}
                    }
                }
                // Nothing here need wait, and what was spawned meanwhile (a flush) may stand behind this task,
                // where no other worker takes it.
                None => env.runtime.yield_now().await,
            }
        }
        if let Some(last) = last {
            let effects = Effects { format: EFFECTS_FORMAT, local: vec![last], ..Effects::default() };
            self.propose_until_done(effects).await?;
        }
        Ok(())
    }

    /// Waits for a transaction whose intents in a span are to be resolved before those of `holder`, or until somebody may want another
    /// span. False: there is none.
    async fn waits_for_earlier(
        &self,
        holder: &IntentHolder,
        start: &[u8],
        end: &[u8],
        commit_ts: Timestamp,
    ) -> Result<bool, TxnError> {
        let Some((earlier, until, at)) = self.holders.earlier(start, end, commit_ts) else {
            return Ok(false);
        };
        if holder.is_awaited() {
            earlier.has_come_or_left(until, at).await;
        } else {
            tokio::select! {
                biased;
                () = holder.is_wanted.notified() => {}
                () = earlier.comes(until, at) => {}
            }
        }
        if earlier.is_lost() { Err(self.outcome_unknown()) } else { Ok(true) }
    }

    fn pace(&self, holder: Option<&IntentHolder>, commit_ts: Timestamp) -> Pace {
        let Some(holder) = holder.filter(|_| !commit_ts.is_zero()) else { return Pace::ALONE };
        match (self.has_commits_since(commit_ts), holder.is_awaited()) {
            (true, true) => Pace::AWAITED_BESIDE_WRITERS,
            (true, false) => Pace::BESIDE_WRITERS,
            (false, false) if !self.live.is_idle() => Pace::BESIDE_READERS,
            (false, _) => Pace::ALONE,
        }
    }

    /// Before anybody goes on who has waited for the span: what says that nothing was written there must not say so any more.
    fn tell_resolved(&self, start: &[u8], end: &[u8], commit_ts: Timestamp) {
        self.slots.wrote_span();
        if !commit_ts.is_zero() {
            self.gaps.wrote_span(start, end);
            if !injected!(self.faults, forget_writes) {
                self.last_writes.wrote_span(start, end, commit_ts);
            }
            self.committed(commit_ts);
        }
    }

    /// Whether others have committed lately, and behind `own`.
    fn has_commits_since(&self, own: Timestamp) -> bool {
        let last = self.last_commit();
        last > own && last.add_micros(AT_WORK_MICROS) > self.store.hlc().reading()
    }

    /// Proposes effects until all of them are applied, for as long as the lease lasts: nobody else does until the next one. Their
    /// versions are owed ([`super::debts`]); all else changes nothing where it has taken effect before.
    pub(super) async fn propose_until_done(
        self: &Arc<Leaseholder>,
        mut effects: Effects,
    ) -> Result<(), TxnError> {
        while !does_nothing(&effects) {
            let lease = self.lease()?;
            match self.propose(lease, effects.clone(), None, &CancelToken::default()).await {
                // What the log refuses for want of support is a `Retry`, though the lease may go on.
                Err(error @ (TxnError::Retry { .. } | TxnError::Unavailable(_) | TxnError::Ambiguous(_)))
                    if !self.is_over() =>
                {
                    tracing::debug!(%error, "what a transaction has left is tidied up later");
                    self.store.env().runtime.sleep(TRY_AGAIN).await;
                    effects.writes = self.unpaid(std::mem::take(&mut effects.writes))?;
                }
                outcome => return outcome,
            }
        }
        Ok(())
    }
}
