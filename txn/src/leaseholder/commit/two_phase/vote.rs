//! The prepare and vote steps of a multi-shard commit ([`super`]).
//!
//! A participant *refuses* if it rejects a proposed timestamp or reports a conflict. The gateway
//! then aborts without status recovery, so a refusal must prove that no leaseholder of this shard
//! ever votes. A negotiated vote needs prepared state, which exists under one lease only. A request
//! with a proposed timestamp may be resent to several leaseholders. But each confirms its lease at
//! that timestamp before it votes or refuses, and later leases, which start above it, do neither.

use std::sync::Arc;

use cairn_kv::mvcc::SeqNum;
use cairn_kv::sim_assert;
use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::{FaultPoint, ProposeError, injected};

use super::{Outcome, PreparedGuards, PreparedTxn, PreparedWrites, Stage};
use crate::error::{leaseholder_changed, store_unavailable};
use crate::leaseholder::commands::lock::WaitPolicy;
use crate::leaseholder::commit::CommitContext;
use crate::leaseholder::commit::intent_effects::intent_commands;
use crate::leaseholder::commit::record::TxnRecord;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::VoteRequest;
use crate::rpc::convert::encode_seq_ranges;
use crate::rpc::inline_tasks::RunToCompletion;
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::HeldLocks;
use crate::state::read_set::ReadSet;
use crate::{CancelToken, Isolation, TxnError};

/// The arguments of [`Leaseholder::prepare`].
pub struct PrepareArgs<'a> {
    pub requester: Requester,
    pub identity: TxnIdentity,
    /// Whether this is the shard that must own the anchor key.
    pub is_anchor: bool,
    pub isolation: Isolation,
    pub read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub floor: Timestamp,
    /// Ascending by key. Empty if the transaction has intents or no writes at this shard.
    pub writes: Vec<KeyWrite>,
    /// The transaction's intents at this shard. They rule out [`PrepareMode::At`].
    pub holder: Option<Arc<IntentHolder>>,
    /// Inclusive ranges of rolled-back sequence numbers.
    pub ignored: Vec<(SeqNum, SeqNum)>,
    /// The transaction's reads at this shard.
    pub reads: &'a ReadSet,
    pub mode: PrepareMode,
    pub wait_policy: WaitPolicy<'a>,
}

/// How the prepare step deals with conflicts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PrepareMode {
    /// Wait for other transactions. Allowed only if the transaction holds no latches at other
    /// shards.
    Wait,
    /// Give up if another transaction is in the way.
    NoWait,
    /// Like `NoWait`, and succeed only if the writes can commit at exactly this timestamp.
    At(Timestamp),
}

impl PrepareMode {
    /// Returns the mode of a request that may come with a `vote` at a proposed timestamp.
    pub(crate) fn new(waits: bool, vote: Option<&VoteRequest>) -> PrepareMode {
        match vote {
            Some(vote) => PrepareMode::At(Timestamp(vote.commit_ts)),
            None if waits => PrepareMode::Wait,
            None => PrepareMode::NoWait,
        }
    }
}

impl Leaseholder {
    /// Runs the prepare step. Returns the prepared state and the lowest timestamp at which this
    /// shard can commit, or `None` if that is not possible in the requested mode.
    pub async fn prepare(
        self: &Arc<Leaseholder>,
        request: PrepareArgs<'_>,
    ) -> Result<Option<(Arc<PreparedTxn>, Timestamp)>, TxnError> {
        let PrepareArgs { requester, identity, isolation, read_ts, floor, mut writes, .. } = request;
        let PrepareArgs { holder, ignored, reads, mode, wait_policy, is_anchor, .. } = request;
        self.lease()?;
        if is_anchor {
            self.check_key(&identity.anchor)?;
        } else if safeguard!(vote_beside_anchor, self.owns_key(&identity.anchor)) {
            // The anchor has moved here. This shard would ask itself for the outcome and wait
            // forever.
            return Err(leaseholder_changed());
        }
        if let PrepareMode::At(ts) = mode {
            if ts <= self.lease.start {
                return Err(leaseholder_changed());
            }
            self.advance_clock(ts, Some(requester.node)).await?;
            self.confirm_read(ts, wait_policy.cancel).await?;
        }
        if mode == PrepareMode::Wait {
            drop(self.enter(&self.prepares, wait_policy.cancel).await?);
        }
        let mut guards = PreparedGuards::default();
        if let Some(holder) = &holder {
            // Waiting for a move would block the readers of the shards that are prepared already.
            let _admitted = match self.large_commits.try_enter() {
                Some(admitted) => self.lease().map(|_| Some(admitted))?,
                None if mode == PrepareMode::Wait => {
                    self.enter(&self.large_commits, wait_policy.cancel).await?
                }
                None => return Ok(None),
            };
            guards.counted = self.fix_commit_timestamp(holder, requester.node).await?.1;
        } else if !writes.is_empty() {
            let mut latch;
            if mode == PrepareMode::Wait {
                (latch, guards.locks) =
                    self.latch_for_write(requester, None, &mut writes, wait_policy).await?;
            } else {
                let Some(free) = self.try_latch_for_write(requester, None, &writes)? else { return Ok(None) };
                latch = free;
            }
            let context = CommitContext { node: requester.node, isolation, read_ts, reads };
            if let PrepareMode::At(ts) = mode {
                self.validate_latched(&mut latch, &writes, &context)?;
                self.observe_blind_writes(&mut writes)?;
                let is_below = |write: &KeyWrite| {
                    write.observed.as_ref().is_some_and(|seen| seen.ts < ts)
                        && self.cache.max_read(&write.key, write.hash, ts) < ts
                };
                let mut only = Some(ts);
                if latch.choose(|| only.take().filter(|_| writes.iter().all(is_below))).is_none() {
                    return Ok(None);
                }
            } else {
                self.validate_and_choose(&mut latch, &mut writes, context, floor).await?;
            }
            guards.latch = Some(latch);
        }
        self.store.fault_point(FaultPoint::PrepareLatched, self.shard_id).await;
        let latched = guards.latch.as_ref().map(|latch| Arc::clone(latch.set()));
        let writes = PreparedWrites { latched, values: writes, holder, ignored: Some(ignored) };
        let lowest = writes.held_at().max(read_ts);
        let prepared =
            self.prepared.register(identity, requester, writes, guards).ok_or_else(leaseholder_changed)?;
        // From now on, only the outcome of the commit removes the intents. Nothing else is ending
        // them, because the requests of a transaction execute one at a time.
        let is_claimed = prepared.writes.holder.as_ref().is_none_or(|holder| holder.claim_ending());
        // Check the barrier after registering. A query that missed the registration has set it.
        if !is_claimed || matches!(mode, PrepareMode::At(ts) if self.is_barred(&prepared.identity.txn_id, ts))
        {
            self.end_prepared(&prepared, Outcome::Unknown);
            return Err(leaseholder_changed());
        }
        // A move that has closed the gate may have missed the registration. The coordinator waits
        // for it as for a conflict, with nothing prepared elsewhere that another move could await.
        if !matches!(mode, PrepareMode::At(_)) && self.prepares.try_enter().is_none() {
            self.end_prepared(&prepared, Outcome::Aborted);
            return Ok(None);
        }
        Ok(Some((prepared, lowest)))
    }

    /// Validates the transaction's `locks` and `reads` at the commit timestamp, and logs the vote.
    /// After any error except a conflict, the vote may still have been logged.
    #[boxed]
    pub async fn vote(
        self: &Arc<Leaseholder>,
        prepared: &Arc<PreparedTxn>,
        request: VoteRequest,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        cancel: &CancelToken,
    ) -> Result<(), TxnError> {
        let VoteRequest { commit_ts, refresh_from, record_key, participants, max_partial_change_at, .. } =
            request;
        let (PreparedTxn { identity, writes, .. }, commit_ts) = (&**prepared, Timestamp(commit_ts));
        self.lease()?;
        sim_assert!(commit_ts >= writes.held_at(), "a commit is at or above its prepared timestamps");
        sim_assert!(!self.read_leases.is_promised(&writes.values), "a key under a read lease is not written");
        // Raise the timestamp before waiting for anything, because others may be waiting for it.
        writes.raise(commit_ts);
        self.check_key(&record_key)?;
        self.advance_clock(commit_ts, None).await?;
        // A partial change raises the mark and then reads the clock, so it is seen here or is above
        // this commit (invariant `partial-changes`).
        if max_partial_change_at.is_some_and(|known| Timestamp(known) < self.partial_change_at()) {
            return Err(leaseholder_changed());
        }
        let own = OwnWrites {
            latch: writes.latched.as_ref(),
            holder: writes.holder.as_ref(),
            is_multi_shard: true,
        };
        if !writes.values.is_empty() {
            self.record_commit_load(prepared.requester.node, &writes.values, locks.iter().as_slice(), reads);
        }
        let interval = (refresh_from.map(Timestamp), commit_ts);
        self.validate_reads(&writes.values, locks.iter(), reads, interval, own, cancel).await?;
        let ignored = writes.ignored.as_deref().unwrap_or_default();
        if let Some(holder) = &writes.holder {
            self.protect_locked_reads(holder, ignored, commit_ts);
            // The pending record may still be in flight, and must not overwrite the vote.
            self.while_leased(cancel, holder.wait_for_writes()).await?;
        }
        // Needed even if the transaction has only locks here: they are valid only under this lease.
        self.confirm_read(commit_ts, cancel).await?;
        self.store.fault_point(FaultPoint::VoteValidated, self.shard_id).await;
        let record = if record_key == identity.anchor {
            TxnRecord::staging(identity, commit_ts, participants, encode_seq_ranges(ignored))
        } else {
            // This shard may have to ask the anchor for the outcome.
            sim_assert!(!self.owns_key(&identity.anchor), "a participant does not wait for itself");
            TxnRecord::prepared(identity, commit_ts)
        };
        let versions = self.evaluate(writes.values.clone(), identity, commit_ts).writes;
        let commands = intent_commands(identity, versions, record.to_write_at(&record_key, &identity.txn_id));
        {
            let mut state = prepared.state.lock();
            if state.stage != Stage::Prepared {
                return Err(leaseholder_changed());
            }
            (state.stage, state.is_voting, state.record) = (Stage::Voted, true, Some((record_key, record)));
        }
        self.count_vote();
        if injected!(self.faults, push_prepared) {
            writes.raise(commit_ts.add_micros(50_000));
        }
        let (leaseholder, prepared) = (Arc::clone(self), Arc::clone(prepared));
        let task = async move {
            let replicated = async {
                for command in commands {
                    leaseholder.replicate_with_cleanup(command).await?;
                }
                if cairn_kv::probe::should_fail("outcome of a vote") {
                    return Err(ProposeError::Ambiguous("injected by a simulation".into()));
                }
                Ok::<(), ProposeError>(())
            };
            let result = replicated.await;
            leaseholder.store.fault_point(FaultPoint::VoteReplicated, leaseholder.shard_id).await;
            prepared.update(|state| state.is_voting = false);
            result
        };
        let logged = RunToCompletion::new(&self.store.env().runtime, "log a vote", Box::pin(task));
        self.with_grace(cancel, logged).await.ok_or(TxnError::Canceled)?.map_err(|error| match error {
            ProposeError::TooLarge { .. } => TxnError::TooLarge(error.to_string()),
            // Raft is the first to know that the lease is being lost.
            _ if !self.store.is_closed() => leaseholder_changed(),
            _ => store_unavailable(error),
        })
    }
}
