//! The scope of a snapshot: the keys that a READ COMMITTED statement may read at it.
//!
//! A snapshot contains every acknowledged commit only at the leaseholders that were asked for it
//! ([`crate::txn::snapshot::multi_shard`]), and asking all of them costs a message to each node. A
//! statement can therefore declare a narrower scope. Each read checks the scope (invariant
//! `snapshot-scope`), so a wrong declaration cannot produce a stale result. The read fails instead,
//! and the statement restarts with a wider scope. The snapshot never moves, so reads need not be
//! recorded.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::ShardId;
use smallvec::SmallVec;

use super::statement::Nesting;
use crate::gateway::partial_changes::disjoint_union;
use crate::gateway::participant::set::ParticipantHandle;
use crate::gateway::read::ReadTime;
use crate::{Purpose, RetryReason, Snapshot, Txn, TxnError, TxnOptions};

/// Where one snapshot is valid.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotScope {
    pub(crate) kind: ScopeKind,
    /// Unless the snapshot is global, the shards whose leaseholders have issued it.
    pub(crate) shards: SmallVec<[ShardId; 2]>,
    /// The statement that declared the scope has ended, so a further read may take a new snapshot.
    is_expired: bool,
}

/// The leaseholders that a READ COMMITTED statement asks for its snapshot.
#[derive(Clone, Debug, Default)]
pub(crate) enum ScopeKind {
    /// All of them.
    #[default]
    Global,
    /// The owners of these spans, which are ascending and disjoint.
    Spans(Arc<[(Bytes, Bytes)]>),
    /// Those that the first read goes to.
    FirstRead,
}

impl Snapshot {
    /// Returns whether no scope was declared, and no read has used a later timestamp.
    pub(crate) fn is_newest_and_unscoped(&self) -> bool {
        matches!(self.scope.kind, ScopeKind::Global) && self.read_ts() > self.max_other_read_ts
    }

    /// Must be called before an effect that rules out a restart of the statement, such as sending
    /// rows while it may still read. Fails with [`TxnError::Retry`] if the statement relies on
    /// being restartable ([`Snapshot::expect_one_shard`]).
    pub fn forgo_restart(&mut self) -> Result<(), TxnError> {
        if self.may_restart { Err(self.scope_exceeded()) } else { Ok(()) }
    }

    /// Ends the outermost statement, and returns whether it has failed because its scope was too
    /// narrow.
    #[inline]
    pub fn end_statement(&mut self) -> bool {
        (self.scope.is_expired, self.may_restart) = (true, false);
        std::mem::take(&mut self.has_exceeded_scope)
    }

    fn scope_exceeded(&mut self) -> TxnError {
        self.has_exceeded_scope = true;
        TxnError::Retry { reason: RetryReason::SnapshotTooNarrow, key: None, other_session: None }
    }

    /// Makes the next read acquire a new, global snapshot.
    #[inline]
    pub(crate) fn renew(&mut self) {
        self.expire();
        self.scope = SnapshotScope::default();
    }

    /// Declares that the new statement probably reads at one shard only. Under READ COMMITTED, its
    /// first request then acquires the snapshot, and a read at any other shard fails with
    /// [`TxnError::Retry`].
    ///
    /// The caller must be able to restart the outermost statement until it calls
    /// [`Snapshot::forgo_restart`] or [`Snapshot::end_statement`]. In a nested statement, this
    /// returns false and does nothing unless the outermost one has made the same declaration.
    #[inline]
    pub fn expect_one_shard(&mut self, options: &TxnOptions) -> bool {
        if !self.may_choose_scope(options) {
            return false;
        }
        self.may_restart |= self.nesting == Nesting::TopLevel;
        if self.may_restart {
            self.scope.kind = ScopeKind::FirstRead;
        }
        self.may_restart
    }

    /// Declares bounded spans outside of which the new statement reads nothing at its snapshot.
    /// Under READ COMMITTED, only their leaseholders are then asked for it.
    pub fn limit_reads(&mut self, options: &TxnOptions, spans: Vec<(Bytes, Bytes)>) {
        if self.may_choose_scope(options) {
            let union = disjoint_union(spans).into_iter().map(|span| (span.start, span.end));
            self.scope.kind = ScopeKind::Spans(union.collect());
        }
    }

    /// Returns whether the running statement will acquire a snapshot of its own, whose scope it can
    /// declare.
    #[inline]
    fn may_choose_scope(&self, options: &TxnOptions) -> bool {
        options.has_statement_snapshots() && self.is_pending() && self.nesting != Nesting::Frozen
    }
}

impl Txn {
    /// Returns the time for a read without a lock at a participant: of the key `start`, or of
    /// `[start, end)`. Fails if that is outside the scope.
    ///
    /// A locking read needs no such check, because it compares the newest version with the
    /// snapshot.
    #[inline]
    pub(crate) async fn read_time_for(
        &mut self,
        handle: ParticipantHandle,
        (start, end): (&[u8], Option<&[u8]>),
        purpose: Purpose,
    ) -> Result<ReadTime, TxnError> {
        if let Purpose::Reference(ts) = purpose {
            return Ok(ReadTime::At(ts));
        }
        let at = self.read_time(handle).await?;
        if at == ReadTime::New || self.is_in_scope(handle, (start, end), purpose) {
            return Ok(at);
        }
        self.leave_scope(handle).await.map(ReadTime::At)
    }

    #[inline]
    pub(crate) fn is_in_scope(
        &self,
        handle: ParticipantHandle,
        (start, end): (&[u8], Option<&[u8]>),
        purpose: Purpose,
    ) -> bool {
        let is_covered = match &self.snapshot.scope.kind {
            ScopeKind::Global => true,
            ScopeKind::FirstRead => self.is_snapshot_valid_at(handle.shard_id()),
            ScopeKind::Spans(_) => self.is_in_declared_spans(start, end),
        };
        is_covered || matches!(purpose, Purpose::Prediction | Purpose::Dependent)
    }

    /// Returns false if [`Snapshot::limit_reads`] has excluded the key `start`, or part of
    /// `[start, end)`.
    pub(crate) fn is_in_declared_spans(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let ScopeKind::Spans(spans) = &self.snapshot.scope.kind else { return true };
        debug_assert!(spans.is_sorted_by(|a, b| a.1 <= b.0), "a scope has disjoint spans (snapshot-scope)");
        let before = &spans[..spans.partition_point(|(from, _)| *from <= start)];
        before.last().is_some_and(|(_, to)| match end {
            Some(end) => !end.is_empty() && *to >= end,
            None => *to > start,
        })
    }

    /// Handles a read outside the scope.
    #[boxed]
    pub(crate) async fn leave_scope(&mut self, handle: ParticipantHandle) -> Result<Timestamp, TxnError> {
        if !self.snapshot.scope.is_expired {
            return Err(self.snapshot.scope_exceeded());
        }
        self.snapshot.renew();
        self.snapshot(handle).await
    }
}
