//! The prepare and vote steps of a multi-shard commit ([`super`]).
//!
//! A participant *refuses* if it rejects a proposed timestamp or reports a conflict. The gateway
//! then aborts without status recovery, so a refusal must prove that no leaseholder of this shard
//! ever votes. A negotiated vote needs prepared state, which exists under one lease only. A request
//! with a proposed timestamp may be resent to several leaseholders. But each confirms its lease at
//! that timestamp before it votes or refuses, and later leases, which start above it, do neither.
//!
//! A proposed timestamp may be ahead of all clocks, so that the request is not overtaken by readers
//! ([`crate::gateway::proposals`]). A participant latches its keys at once, and then waits for that
//! time. Moving its clock instead would put it ahead of every wall clock, and a snapshot of another
//! node could then miss its next commits.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::mvcc::SeqNum;
use cairn_kv::sim_assert;
use cairn_kv::{Timestamp, boxed, safeguard};
use cairn_raft::{FaultPoint, ProposeError, Store, injected};

use super::{Outcome, PreparedGuards, PreparedTxn, PreparedWrites, Stage};
use crate::error::{leaseholder_changed, store_unavailable};
use crate::leaseholder::commands::lock::WaitPolicy;
use crate::leaseholder::commit::intent_effects::intent_commands;
use crate::leaseholder::commit::record::TxnRecord;
use crate::leaseholder::commit::{CommitContext, max_followed_ts};
use crate::leaseholder::concurrency::latch::LatchGuard;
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

/// The maximum by which a proposed timestamp is ahead of the gateway's clock.
pub(crate) const MAX_PROPOSAL_LEAD: Duration = Duration::from_millis(100);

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
        let mut guards = PreparedGuards::default();
        let (context, follows_upto) = (
            CommitContext { node: requester.node, isolation, read_ts, reads },
            max_followed_ts(isolation, read_ts),
        );
        if let PrepareMode::At(ts) = mode {
            if ts <= self.lease.start {
                return Err(leaseholder_changed());
            }
            // If the timestamp is ahead, the latches keep the reads of the meantime below it.
            let latched = self.try_latch_at(ts, requester, &mut writes, &context);
            wait_for_proposed(&self.store, ts).await;
            self.advance_clock(ts, Some(requester.node)).await?;
            self.confirm_read(ts, wait_policy.cancel).await?;
            guards.latch = latched?;
            if guards.latch.is_none() && !writes.is_empty() {
                return Ok(None);
            }
        }
        if mode == PrepareMode::Wait {
            drop(self.enter(&self.prepares, wait_policy.cancel).await?);
        }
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
        } else if guards.latch.is_none() && !writes.is_empty() {
            let mut latch;
            if mode == PrepareMode::Wait {
                (latch, guards.locks) =
                    self.latch_for_write(requester, None, &mut writes, follows_upto, wait_policy).await?;
            } else {
                let Some(free) = self.try_latch_for_write(requester, None, &writes, follows_upto)? else {
                    return Ok(None);
                };
                latch = free;
            }
            self.validate_and_choose(&mut latch, &mut writes, context, floor).await?;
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

    /// Latches and validates `writes` at the proposed timestamp. Returns `None` if there are none,
    /// or if they cannot commit at it.
    fn try_latch_at(
        &self,
        ts: Timestamp,
        requester: Requester,
        writes: &mut [KeyWrite],
        context: &CommitContext<'_>,
    ) -> Result<Option<LatchGuard>, TxnError> {
        if writes.is_empty() {
            return Ok(None);
        }
        let follows_upto = max_followed_ts(context.isolation, context.read_ts);
        let Some(mut latch) = self.try_latch_for_write(requester, None, writes, follows_upto)? else {
            return Ok(None);
        };
        self.validate_latched(&mut latch, writes, context)?;
        self.observe_blind_writes(writes)?;
        let is_below = |write: &KeyWrite| {
            write.observed.as_ref().is_some_and(|seen| seen.ts < ts)
                && self.cache.max_read(&write.key, write.hash, ts) < ts
        };
        let mut only = Some(ts);
        let is_chosen = latch.choose(|| only.take().filter(|_| writes.iter().all(is_below))).is_some();
        Ok(is_chosen.then_some(latch))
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
        let followed = {
            let mut state = prepared.state.lock();
            if state.stage != Stage::Prepared {
                return Err(leaseholder_changed());
            }
            (state.stage, state.is_voting, state.record) = (Stage::Voted, true, Some((record_key, record)));
            state.guards.latch.as_ref().map_or(Vec::new(), |latch| latch.followed().to_vec())
        };
        // Until here, the prepared state may have been ended, and its keys released and leased.
        sim_assert!(!self.read_leases.is_promised(&writes.values), "a key under a read lease is not written");
        self.count_vote();
        if injected!(self.faults, push_prepared) {
            writes.raise(commit_ts.add_micros(50_000));
        }
        let (leaseholder, prepared) = (Arc::clone(self), Arc::clone(prepared));
        let task = async move {
            let replicated = async {
                for command in commands {
                    leaseholder.replicate_with_cleanup(command, &followed).await?;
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

/// Waits for as long as a proposed timestamp is ahead of this node's clock, which has passed the
/// one that the gateway had when it chose the timestamp. Some wall clock has then reached it.
pub(crate) async fn wait_for_proposed(store: &Store, ts: Timestamp) {
    let ahead = Duration::from_micros(ts.micros().saturating_sub(store.hlc().reading().micros()));
    if !ahead.is_zero() {
        store.env().runtime.sleep(ahead.min(MAX_PROPOSAL_LEAD)).await;
    }
}
