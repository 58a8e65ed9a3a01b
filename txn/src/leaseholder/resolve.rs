//! Resolving intents: one replicated command per span moves what a transaction wrote from `lock` to
//! `data` without carrying the values again.
//!
//! No latches: others that want to write such a key wait for the holder; readers above the commit
//! timestamp see what is committed before and after, those below are not concerned.
//!
//! So there is no hurry until somebody waits: while others are at work, most of the time is theirs. And each command is small while they
//! commit, hurry or not, as their commits wait for it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite, ResolveSpan};
use cairn_kv::mvcc::TxnId;

use super::Leaseholder;
use super::intent_holder::IntentHolder;
use super::ranges::does_nothing;
use crate::{CancelToken, TxnError};

/// Between two commands others have so many times as long as the last one took, if there are any, up to a longest pause.
const TIMES_FOR_OTHERS: u32 = 3;
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// Spans that one command resolves where no commit waits for it: some 8,000 keys or 1 MiB, for new rows a table.
const TOGETHER: usize = 4;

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
        let (mut rest, env) = (spans, self.store.env());
        while !rest.is_empty() {
            let may_wait = holder.is_some_and(|holder| !commit_ts.is_zero() && !holder.is_awaited());
            let others_commit = holder.is_some() && !commit_ts.is_zero() && self.has_commits_since(commit_ts);
            let makes_room = may_wait && (others_commit || !self.live.is_idle());
            let count = if makes_room || others_commit { 1 } else { TOGETHER.min(rest.len()) };
            let part;
            (part, rest) = rest.split_at(count);
            // Keys of other crews may lie between.
            let parts = self.own_parts(&part[0].0, &part[part.len() - 1].1).into_iter();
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
                local: if rest.is_empty() { last.take().into_iter().collect() } else { Vec::new() },
                ..Effects::default()
            };
            self.make_room().await?;
            let began = env.clock.monotonic_nanos();
            self.propose_until_done(effects).await?;
            if !rest.is_empty() && makes_room {
                let took = Duration::from_nanos(env.clock.monotonic_nanos().saturating_sub(began));
                env.runtime.sleep((took * TIMES_FOR_OTHERS).min(LONGEST_PAUSE)).await;
            } else {
                // Nothing here need wait, and what was spawned meanwhile (a flush) may stand behind this task,
                // where no other worker takes it.
                env.runtime.yield_now().await;
            }
        }
        if let Some(last) = last {
            let effects = Effects { format: EFFECTS_FORMAT, local: vec![last], ..Effects::default() };
            self.propose_until_done(effects).await?;
        }
        self.slots.wrote_span();
        if !commit_ts.is_zero() {
            spans.iter().for_each(|(start, end)| self.gaps.wrote_span(start, end));
            if !self.faults.forget_writes {
                spans.iter().for_each(|(start, end)| self.last_writes.wrote_span(start, end, commit_ts));
            }
            self.committed(commit_ts);
        }
        Ok(())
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
                Err(error @ (TxnError::Unavailable(_) | TxnError::Ambiguous(_))) if !self.is_over() => {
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
