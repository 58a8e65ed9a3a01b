//! The participant for a leaseholder on this node. Requests are plain function calls; nothing is
//! encoded.
//!
//! The methods implement those of [`Participant`], which documents them.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::block::Row as BlockRow;
use cairn_kv::mvcc::{ScanMode, SeqNum};
use cairn_kv::{Timestamp, boxed};
use tokio::sync::oneshot;

use super::confirm::{Condition, Unconfirmed};
use super::{
    BatchedScan, CommitWrites, IntentConditions, LockedReadResult, Participant, PointResult, PrepareInput,
    RequestContext, Scanned, add_released_reads, is_in_batch, key_write,
};
use crate::error::leaseholder_changed;
use crate::leaseholder::commands::lock::{LockGuard, SkipLockedParams, WaitPolicy};
use crate::leaseholder::commands::read::{IntentView, RowCallback, ScanChunk};
use crate::leaseholder::commands::read_batch::SharedScan;
use crate::leaseholder::commands::write_blocks::WriteBlocksArgs;
use crate::leaseholder::commands::write_intents::WriteIntentsArgs;
use crate::leaseholder::commit::CommitArgs;
use crate::leaseholder::commit::two_phase::vote::{PrepareArgs, PrepareMode};
use crate::leaseholder::commit::two_phase::{Outcome, PreparedTxn};
use crate::leaseholder::commit::with_intents::CommitIntentsArgs;
use crate::leaseholder::concurrency::lock_table::Requester;
use crate::leaseholder::intents::holder::IntentHolder;
use crate::leaseholder::serve::execute::StatementWork;
use crate::leaseholder::{Leaseholder, OwnWrites};
use crate::rpc::{TxnKey, VoteRequest};
use crate::state::attempt::DeclineReason;
use crate::state::buffer::{BufferEntry, ReadPoints};
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::{HeldLocks, LockRelease};
use crate::state::key_hash::KeyHash;
use crate::state::read_set::ReadSet;
use crate::{CancelToken, ExpectedLock, LockStrength, PostCommit, Scan, SpanPrefix, TxnError, TxnOptions};

/// A transaction's state at a leaseholder on this node.
pub(crate) struct LocalParticipant {
    /// The leaseholder of the lease to which the transaction is bound.
    pub(crate) leaseholder: Arc<Leaseholder>,
    /// The transaction's identity in the lock table.
    pub(super) requester: Requester,
    /// Set once the transaction has intents.
    pub(super) holder: Option<Arc<IntentHolder>>,
    /// The last admitted span and its read timestamp. Further chunks of that span need no
    /// admission.
    admitted: Option<(Bytes, Bytes, Timestamp)>,
    /// The prepared state of a multi-shard commit in progress.
    prepared: Option<Arc<PreparedTxn>>,
    /// Whether the last scan has failed after passing on rows, and so cannot be repeated.
    pub(crate) has_unconfirmed_rows: bool,
    /// Whether the commit may return before it is applied.
    pub(crate) early_ack: bool,
    /// The work that such a commit left over.
    post_commit: Option<PostCommit>,
    /// Set at the home shard of a [shipped statement](crate::shipping).
    shipped: Option<Box<ShippedHome>>,
}

/// What a worker's participant has received from the remote transaction for which it acts.
struct ShippedHome {
    /// The locks from before the statement, which the worker must not release.
    retained: Arc<HeldLocks>,
    /// The identity under which to commit, and the result for the commit marker.
    commit: Option<(TxnIdentity, Vec<u8>)>,
}

impl Participant {
    /// Creates the participant for the home shard of a shipped statement.
    pub(crate) fn for_worker(work: &StatementWork) -> Participant {
        let mut local = LocalParticipant::with_requester(Arc::clone(&work.leaseholder), work.requester);
        local.holder.clone_from(&work.holder);
        local.shipped = Some(Box::new(ShippedHome { retained: Arc::clone(&work.locks), commit: None }));
        Participant::Local(local)
    }

    /// Lets a worker's participant commit, under the identity that the gateway has chosen.
    pub(crate) fn commit_as(&mut self, identity: TxnIdentity, result: Vec<u8>) {
        if let Participant::Local(LocalParticipant { shipped: Some(shipped), .. }) = self {
            shipped.commit = Some((identity, result));
        }
    }
}

impl LocalParticipant {
    pub(crate) fn new(leaseholder: Arc<Leaseholder>, txn: TxnKey, options: &TxnOptions) -> LocalParticipant {
        leaseholder.attach_local(txn);
        let requester = Requester { owner: txn.id, session: options.session, node: txn.node };
        LocalParticipant::with_requester(leaseholder, requester)
    }

    fn with_requester(leaseholder: Arc<Leaseholder>, requester: Requester) -> LocalParticipant {
        LocalParticipant {
            leaseholder,
            requester,
            holder: None,
            admitted: None,
            prepared: None,
            has_unconfirmed_rows: false,
            early_ack: false,
            post_commit: None,
            shipped: None,
        }
    }

    /// Declines a shipped statement that needs a lock outside its home shard.
    #[inline]
    fn check_may_lock(&self, ctx: &RequestContext<'_>) -> Result<(), TxnError> {
        if self.shipped.is_some() { Ok(()) } else { ctx.options.require_gateway(DeclineReason::OtherShard) }
    }

    /// Identifies the transaction's own intents, which must not block its requests.
    #[inline]
    pub(crate) fn own(&self) -> OwnWrites<'_> {
        OwnWrites { holder: self.holder.as_ref(), ..OwnWrites::default() }
    }

    /// Returns the transaction's intents as a read at `seq` sees them.
    #[inline]
    fn own_intents<'a>(&'a self, ctx: &RequestContext<'a>, seq: SeqNum) -> Option<IntentView<'a>> {
        Some(IntentView { holder: self.holder.as_ref()?, ignored: &ctx.intents?.ignored, seq })
    }

    /// Copies the value of the transaction's visible intent on `key` into `out`. Returns `None` if
    /// there is none, and otherwise whether it is a value rather than a deletion.
    #[inline]
    fn own_intent(
        &self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<bool>, TxnError> {
        let Some(own) = self.own_intents(ctx, ctx.seq) else { return Ok(None) };
        let Some(written) = self.leaseholder.visible_intent(own, key)? else { return Ok(None) };
        out.clear();
        out.extend_from_slice(written.value().map_or(&[], |value| &value[..]));
        Ok(Some(written.value().is_some()))
    }

    #[inline]
    pub(crate) async fn get(
        &self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        hash: KeyHash,
        at: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<PointResult, TxnError> {
        self.leaseholder.check_key(key)?;
        self.leaseholder.record_read(self.requester.node, key);
        if let Some(exists) = self.own_intent(ctx, key, out)? {
            return Ok(PointResult { exists, is_own: true, ..PointResult::ABSENT });
        }
        if ctx.skips_locked && self.leaseholder.is_skipped(key, hash, at) {
            return Ok(PointResult::ABSENT);
        }
        let cancel = &ctx.options.cancel;
        let found = self.leaseholder.read_point(key, hash, at, self.own(), cancel, out).await?;
        let (exists, commit_ts, slot_version) = (found.exists, found.commit_ts, found.slot_version);
        Ok(PointResult { exists, commit_ts, slot_version, is_own: false })
    }

    /// Records the whole span in the timestamp cache, even if the scan stops early, so that further
    /// chunks need no admission. This may push writers unnecessarily, which costs them a refresh.
    pub(crate) async fn admit_scan(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        read_ts: Timestamp,
    ) -> Result<(), TxnError> {
        if let Some((start, end, at)) = &self.admitted
            && *at == read_ts
            && *start <= scan.start
            && (end.is_empty() || (!scan.end.is_empty() && scan.end <= *end))
        {
            return Ok(());
        }
        self.leaseholder.check_span(&scan.start, &scan.end)?;
        let cancel = &ctx.options.cancel;
        self.leaseholder.admit_scan(&scan.start, &scan.end, read_ts, self.own(), cancel).await?;
        self.admitted = Some((scan.start.clone(), scan.end.clone(), read_ts));
        Ok(())
    }

    pub(crate) async fn scan(
        &mut self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        read_ts: Timestamp,
        row: &mut RowCallback<'_>,
    ) -> Result<Unconfirmed<Scanned>, TxnError> {
        let cancel = &ctx.options.cancel;
        self.leaseholder.record_read(self.requester.node, &scan.start);
        let skipped = if ctx.skips_locked {
            cairn_kv::safeguard!(s11_scan, self.leaseholder.check_span(&scan.start, &scan.end))?;
            let (span, own) = ((&scan.start[..], &scan.end[..]), self.holder.as_ref());
            Some(Box::pin(self.leaseholder.admit_skip_locked_scan(span, read_ts, own, cancel)).await?)
        } else {
            self.admit_scan(ctx, scan, read_ts).await?;
            None
        };
        let _admitted = self.leaseholder.enter(&self.leaseholder.local_scans, cancel).await?;
        let chunk = match skipped {
            Some(skipped) => {
                let mut row = |key: &[u8], value: &[u8]| skipped.contains(key) || row(key, value);
                self.scan_admitted(ctx, scan, read_ts, &mut row)?
            }
            None => self.scan_admitted(ctx, scan, read_ts, row)?,
        };
        // These rows cannot be taken back, so confirm them while a lease transfer still waits for
        // the scan.
        let confirmed = self.leaseholder.confirm_read(read_ts, cancel).await;
        self.has_unconfirmed_rows = confirmed.is_err() && chunk.rows > 0;
        confirmed.map(|()| Unconfirmed::new(Scanned::Passed(chunk), Condition::None))
    }

    pub(crate) fn may_have_intents_in(&self, scan: &Scan) -> bool {
        self.holder.as_ref().is_some_and(|holder| holder.may_overlap(&scan.start, &scan.end))
    }

    pub(super) fn scan_batch(
        &self,
        ctx: &RequestContext<'_>,
        scans: &[BatchedScan<'_>],
        at: Timestamp,
    ) -> Result<Vec<Option<SpanPrefix>>, TxnError> {
        let shared = Vec::from_iter(scans.iter().map(|(_, scan, max_rows)| {
            let (start, end) = (&scan.start, &scan.end);
            (!ctx.skips_locked && self.leaseholder.owns_span(start, end) && !self.may_have_intents_in(scan))
                .then_some(SharedScan { start, end, reverse: scan.reverse, max_rows: *max_rows })
        }));
        let results = self.leaseholder.scan_together(&shared, at, self.own())?;
        for ((_, scan, _), _) in scans.iter().zip(&results).filter(|(_, rows)| rows.is_some()) {
            self.leaseholder.record_read(self.requester.node, &scan.start);
        }
        Ok(results)
    }

    /// Passes rows of an admitted span to `row`.
    fn scan_admitted(
        &self,
        ctx: &RequestContext<'_>,
        scan: &Scan,
        read_ts: Timestamp,
        row: &mut RowCallback<'_>,
    ) -> Result<ScanChunk, TxnError> {
        let (span, own) = ((&scan.start, &scan.end), self.own_intents(ctx, ctx.seq));
        let buffered = ctx.buffer.range(&scan.start, &scan.end, ctx.seq);
        if scan.reverse {
            self.leaseholder.scan_chunk(span, ScanMode::Reverse, read_ts, own, buffered.rev(), row)
        } else {
            self.leaseholder.scan_chunk(span, ScanMode::Forward, read_ts, own, buffered, row)
        }
    }

    pub(crate) async fn lock(
        &self,
        ctx: &RequestContext<'_>,
        key: &Bytes,
        hash: KeyHash,
        strength: LockStrength,
    ) -> Result<(), TxnError> {
        self.check_may_lock(ctx)?;
        self.leaseholder.check_key(key)?;
        let (own, wait_policy) = (self.holder.as_ref(), ctx.wait_policy());
        let mut lock = pin!(self.leaseholder.lock(self.requester, own, key, hash, strength, wait_policy));
        let lock = poll_fn(|context| {
            let outcome = lock.as_mut().poll(context);
            if let (Poll::Pending, Some(attempt)) = (&outcome, &ctx.options.attempt) {
                attempt.end_random_declines();
            }
            outcome
        });
        if let Some(taken) = lock.await? {
            taken.keep();
        }
        // A lock that is granted after the end of the lease may miss the handover.
        self.leaseholder.check_lease()
    }

    /// Locks a key if that needs no waiting. Returns false instead of an error, which
    /// [`LocalParticipant::lock`] will report if the lock is needed.
    pub(crate) async fn try_lock(&self, ctx: &RequestContext<'_>, lock: &ExpectedLock) -> bool {
        let (key, hash, strength) = (&lock.key, KeyHash::of(&lock.key), lock.strength);
        let no_wait = WaitPolicy { timeout: Some(Duration::ZERO), ..ctx.wait_policy() };
        let lock = self.leaseholder.lock(self.requester, self.holder.as_ref(), key, hash, strength, no_wait);
        self.leaseholder.owns_key(key)
            && self.check_may_lock(ctx).is_ok()
            && lock.await.map(|taken| taken.map(LockGuard::keep)).is_ok()
            && self.leaseholder.check_lease().is_ok()
    }

    pub(crate) async fn lock_skip_locked(
        &self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        request: SkipLockedParams,
    ) -> Result<Vec<u32>, TxnError> {
        self.check_may_lock(ctx)?;
        keys.iter().try_for_each(|key| self.leaseholder.check_key(key))?;
        let (own, cancel) = (self.own_intents(ctx, ctx.seq), &ctx.options.cancel);
        let locked =
            self.leaseholder.lock_skip_locked(self.requester, own, locks, keys, request, cancel).await?;
        self.leaseholder.check_lease()?;
        Ok(locked.into_iter().map(|(position, _)| position).collect())
    }

    pub(crate) fn read_locked(
        &self,
        ctx: &RequestContext<'_>,
        key: &[u8],
        hash: KeyHash,
        read_ts: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<LockedReadResult, TxnError> {
        cairn_kv::safeguard!(s12_read_locked, self.leaseholder.check_key(key))?;
        self.leaseholder.record_read(self.requester.node, key);
        if let Some(exists) = self.own_intent(ctx, key, out)? {
            return Ok(LockedReadResult { exists, is_own: true, is_recorded: true, ..Default::default() });
        }
        let found = self.leaseholder.read_locked(key, hash, read_ts, out)?;
        let (ts, exists, slot_version, newer) = (found.ts, found.exists, found.slot_version, found.newer);
        let writer = if newer { self.leaseholder.committers.find(ts) } else { None };
        Ok(LockedReadResult { ts, exists, slot_version, newer, writer, is_own: false, is_recorded: true })
    }

    pub(crate) async fn release_locks(
        &self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        released: &[LockRelease],
        read_ts: Option<Timestamp>,
        reads: &mut ReadSet,
    ) -> Result<(), TxnError> {
        self.check_may_lock(ctx)?;
        if let Some(shipped) = &self.shipped {
            for lock in released {
                let held = shipped.retained.find(&lock.key, lock.hash);
                if held.is_some_and(|held| held.strengths().iter().any(|held| !lock.retained.covers(held))) {
                    ctx.options.require_gateway(DeclineReason::Failed)?;
                }
            }
        }
        let (owner, at, cancel) = (self.requester.owner, read_ts.unwrap_or_default(), &ctx.options.cancel);
        let slot_versions = self.leaseholder.release_locks(owner, locks, released, at, cancel).await?;
        if read_ts.is_some() {
            add_released_reads(reads, released, slot_versions);
        }
        Ok(())
    }

    /// Fails if a merge has brought intents of the transaction here, which it must claim first.
    pub(crate) fn register_intents(&mut self, identity: &TxnIdentity) -> Result<(), TxnError> {
        if self.holder.is_none() {
            let holders = &self.leaseholder.intent_holders;
            if holders.find(&identity.txn_id).is_some() {
                return Err(leaseholder_changed());
            }
            self.holder = Some(holders.register(identity.clone(), self.requester));
        }
        Ok(())
    }

    fn intent_holder(&self) -> &Arc<IntentHolder> {
        self.holder.as_ref().expect("registered before the first intents are written")
    }

    pub(crate) async fn write_intents(
        &self,
        ctx: &RequestContext<'_>,
        locks: &mut HeldLocks,
        part: &[(Bytes, BufferEntry)],
        points: &ReadPoints,
        conditions: IntentConditions,
    ) -> Result<(), TxnError> {
        let writes =
            part.iter().map(|entry| KeyWrite { is_new: false, ..key_write(locks, entry.clone()) }).collect();
        let own = self
            .own_intents(ctx, conditions.previous_seq())
            .expect("registered before the first intents are written");
        let request = WriteIntentsArgs {
            holder: own.holder,
            ignored: own.ignored,
            points,
            isolation: conditions.isolation,
            read_ts: conditions.read_ts,
            writes,
            absent: conditions.absent.then_some(own),
            wait_policy: ctx.wait_policy(),
        };
        self.leaseholder.write_intents(request).await.map_err(|error| self.as_repeatable(error))?;
        self.leaseholder.release_flushed(self.requester.owner, locks, |key| is_in_batch(part, key));
        Ok(())
    }

    pub(crate) async fn write_blocks(
        &self,
        ctx: &RequestContext<'_>,
        _: &HeldLocks,
        rows: &[BlockRow],
        conditions: IntentConditions,
    ) -> Result<usize, TxnError> {
        let request = WriteBlocksArgs {
            holder: self.intent_holder(),
            isolation: conditions.isolation,
            read_ts: conditions.read_ts,
            rows,
            seq: conditions.write_seq,
            absent: conditions.absent,
            is_new: conditions.is_new,
            wait_policy: ctx.wait_policy(),
        };
        self.leaseholder.write_blocks(request).await.map_err(|error| self.as_repeatable(error))
    }

    /// Intents can be written twice, so it does not matter whether an ended lease has applied them.
    fn as_repeatable(&self, error: TxnError) -> TxnError {
        if matches!(error, TxnError::Ambiguous(_)) {
            self.leaseholder.check_lease().err().unwrap_or(error)
        } else {
            error
        }
    }

    pub(crate) async fn commit(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        writes: CommitWrites,
    ) -> Result<Timestamp, TxnError> {
        let CommitWrites { identity, read_ts, floor, deadline, keys } = writes;
        let (identity, result, first_write) =
            match self.shipped.as_mut().and_then(|shipped| shipped.commit.take()) {
                Some((identity, result)) => (identity, result, Some((keys[0].key.clone(), keys[0].hash))),
                None => {
                    ctx.options.require_gateway(DeclineReason::Failed)?;
                    (identity, Vec::new(), None)
                }
            };
        let request = CommitArgs {
            deadline,
            requester: self.requester,
            node: self.requester.node,
            identity: identity.clone(),
            isolation: ctx.options.isolation,
            read_ts,
            floor,
            writes: keys,
            locks: locks.iter(),
            reads,
            wait_policy: ctx.wait_policy(),
            early_ack: self.early_ack,
            result: &result,
        };
        let outcome = self.leaseholder.commit(request).await.map(|committed| {
            self.post_commit = committed.post_commit;
            committed.ts
        });
        let Some((key, hash)) = first_write else {
            return self.resolve_ambiguity(ctx, &identity, outcome).await;
        };
        if matches!(outcome, Err(TxnError::Ambiguous(_))) {
            // The anchor is not latched, so a search for the marker waits only for the end of this
            // request. If this wait fails, the lease has ended.
            let no_cancel = CancelToken::default();
            let _ = Box::pin(self.leaseholder.wait_for_writer_of(&key, hash, &no_cancel)).await;
        }
        outcome
    }

    pub(crate) async fn commit_intents(
        &self,
        ctx: &RequestContext<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        read_ts: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        let intents = ctx.intents.expect("the transaction has intents");
        let request = CommitIntentsArgs {
            holder: self.intent_holder(),
            node: self.requester.node,
            ignored: &intents.ignored,
            isolation: ctx.options.isolation,
            read_ts,
            locks: locks.iter(),
            reads,
            wait_policy: ctx.wait_policy(),
        };
        let outcome = self.leaseholder.commit_intents(request).await;
        self.resolve_ambiguity(ctx, &intents.identity, outcome).await
    }

    #[boxed]
    pub(crate) async fn prepare(
        &mut self,
        ctx: &RequestContext<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        PrepareInput { writes, is_anchor, waits, vote }: PrepareInput,
    ) -> Result<Option<Timestamp>, TxnError> {
        let CommitWrites { identity, read_ts, floor, keys, .. } = writes;
        let request = PrepareArgs {
            requester: self.requester,
            identity,
            isolation: ctx.options.isolation,
            read_ts,
            floor,
            writes: keys,
            is_anchor,
            holder: self.holder.clone(),
            ignored: ctx.intents.map_or(Vec::new(), |intents| intents.ignored.clone()),
            reads: &*reads,
            mode: PrepareMode::new(waits, vote.as_ref()),
            wait_policy: ctx.wait_policy(),
        };
        let Some((prepared, ts)) = self.leaseholder.prepare(request).await? else { return Ok(None) };
        self.prepared = Some(prepared);
        if let Some(vote) = vote {
            self.vote(ctx, locks, reads, vote).await?;
        }
        Ok(Some(ts))
    }

    pub(crate) async fn vote(
        &self,
        ctx: &RequestContext<'_>,
        locks: &HeldLocks,
        reads: &mut ReadSet,
        vote: VoteRequest,
    ) -> Result<(), TxnError> {
        let prepared = self.prepared.as_ref().ok_or_else(leaseholder_changed)?;
        self.leaseholder.vote(prepared, vote, locks, reads, &ctx.options.cancel).await
    }

    pub(crate) async fn end_prepared(&mut self, outcome: Outcome) {
        let Some(prepared) = self.prepared.take() else { return };
        match outcome {
            Outcome::Committed(_) => self.leaseholder.end_prepared_before_unlock(&prepared, outcome).await,
            _ => self.leaseholder.end_prepared(&prepared, outcome),
        }
    }

    /// Returns the outcome of a commit. If it is ambiguous because this store lost the lease before
    /// seeing the command applied, asks the next leaseholder.
    async fn resolve_ambiguity(
        &self,
        ctx: &RequestContext<'_>,
        identity: &TxnIdentity,
        outcome: Result<Timestamp, TxnError>,
    ) -> Result<Timestamp, TxnError> {
        match outcome {
            Err(TxnError::Ambiguous(reason)) if !ctx.db.store().is_closed() => {
                let under = (self.leaseholder.shard_id, self.leaseholder.lease.sequence);
                Box::pin(ctx.db.query_commit_status(
                    identity,
                    Some(under),
                    Timestamp::ZERO,
                    reason,
                    &ctx.options.cancel,
                ))
                .await
            }
            outcome => outcome,
        }
    }

    pub(crate) async fn abort(&mut self, ctx: &RequestContext<'_>) {
        if let Some(done) = self.begin_abort() {
            // A closed channel means that the node is stopping. Recovery will abort the
            // transaction.
            let _ = self.leaseholder.with_grace(&ctx.options.cancel, done).await;
        }
    }

    fn begin_abort(&mut self) -> Option<oneshot::Receiver<()>> {
        // A worker only borrows the intents.
        let holder = self.holder.take().filter(|_| self.shipped.is_none())?;
        self.leaseholder.abort_intents(&holder)
    }

    /// Aborts whatever no commit has decided, and releases the locks.
    ///
    /// The locks are released before the post-commit work, so that a NOWAIT request after the
    /// acknowledgement does not find them held. The next holder still waits for the latches, which
    /// that work releases.
    pub(crate) fn close(&mut self, locks: &HeldLocks) -> Option<PostCommit> {
        drop(self.begin_abort());
        if let Some(prepared) = self.prepared.take() {
            self.leaseholder.end_prepared(&prepared, Outcome::Unknown);
        }
        if let Some(shipped) = &self.shipped {
            self.leaseholder.reduce_locks(self.requester.owner, locks, &shipped.retained);
            return None;
        }
        self.leaseholder.release_all_locks(self.requester.owner, locks);
        self.post_commit.take()
    }
}
