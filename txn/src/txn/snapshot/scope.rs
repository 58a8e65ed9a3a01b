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
use crate::gateway::participant::set::ParticipantHandle;
use crate::{Isolation, RetryReason, Txn, TxnError};

/// Where one snapshot is valid.
#[derive(Clone, Debug, Default)]
pub struct SnapshotScope {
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

impl Txn {
    /// Declares that the new statement probably reads at one shard only. Under READ COMMITTED, its
    /// first request then acquires the snapshot, and a read at any other shard fails with
    /// [`TxnError::Retry`].
    ///
    /// The caller must be able to restart the outermost statement until it calls
    /// [`Txn::forgo_restart`] or [`Txn::end_statement`]. In a nested statement, this returns false
    /// and does nothing unless the outermost one has made the same declaration.
    #[inline]
    pub fn expect_one_shard(&mut self) -> bool {
        if !self.may_choose_scope() {
            return false;
        }
        self.statement.may_restart |= self.statement.nesting == Nesting::TopLevel;
        if self.statement.may_restart {
            self.snapshot.scope.kind = ScopeKind::FirstRead;
        }
        self.statement.may_restart
    }

    /// Declares bounded spans outside of which the new statement reads nothing at its snapshot.
    /// Under READ COMMITTED, only their leaseholders are then asked for it.
    pub fn limit_reads(&mut self, mut spans: Vec<(Bytes, Bytes)>) {
        if self.may_choose_scope() {
            spans.sort_unstable();
            spans.dedup_by(|(start, end), (_, earlier_end)| {
                let overlaps = start <= earlier_end;
                if overlaps && end > earlier_end {
                    std::mem::swap(end, earlier_end);
                }
                overlaps
            });
            self.snapshot.scope.kind = ScopeKind::Spans(spans.into());
        }
    }

    /// Returns whether the running statement will acquire a snapshot of its own, whose scope it can
    /// declare.
    #[inline]
    pub fn may_choose_scope(&self) -> bool {
        self.options.isolation == Isolation::ReadCommitted
            && self.options.as_of.is_none()
            && self.snapshot.is_pending
            && self.statement.nesting != Nesting::Frozen
    }

    /// Must be called before an effect that rules out a restart of the statement, such as sending
    /// rows while it may still read. Fails with [`TxnError::Retry`] if the statement relies on
    /// being restartable ([`Txn::expect_one_shard`]).
    pub fn forgo_restart(&mut self) -> Result<(), TxnError> {
        if self.statement.may_restart { Err(self.scope_exceeded()) } else { Ok(()) }
    }

    /// Ends the outermost statement, and returns whether it has failed because its scope was too
    /// narrow.
    #[inline]
    pub fn end_statement(&mut self) -> bool {
        (self.snapshot.scope.is_expired, self.statement.may_restart) = (true, false);
        std::mem::take(&mut self.statement.has_exceeded_scope)
    }

    /// Lets the statement read keys at any shard that were committed no later than a row that it
    /// has read, until [`Txn::end_dependent_reads`]. The snapshot contains those commits.
    #[must_use = "the scope must be restored"]
    pub fn begin_dependent_reads(&mut self) -> Option<SnapshotScope> {
        let has_scope = self.options.isolation == Isolation::ReadCommitted && !self.snapshot.is_pending;
        has_scope.then(|| std::mem::take(&mut self.snapshot.scope))
    }

    /// Takes the result of [`Txn::begin_dependent_reads`].
    pub fn end_dependent_reads(&mut self, saved: Option<SnapshotScope>) {
        if let Some(scope) = saved {
            self.snapshot.scope = scope;
        }
    }

    /// Like [`Txn::next_read_ts`], for a read without a lock at a participant: of the key `start`,
    /// or of `[start, end)`. Fails if that is outside the scope.
    ///
    /// A locking read needs no such check, because it compares the newest version with the
    /// snapshot.
    #[inline]
    pub(crate) async fn read_ts_for(
        &mut self,
        handle: ParticipantHandle,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Result<Timestamp, TxnError> {
        let at = self.next_read_ts(handle).await?;
        if at.is_zero() || self.is_in_scope(handle, start, end) {
            Ok(at)
        } else {
            self.leave_scope(handle).await
        }
    }

    /// Like [`Txn::read_ts_for`], but acquires the snapshot.
    pub(crate) async fn snapshot_for(
        &mut self,
        handle: ParticipantHandle,
        start: &[u8],
        end: &[u8],
    ) -> Result<Timestamp, TxnError> {
        let at = self.snapshot(handle).await?;
        if self.is_in_scope(handle, start, Some(end)) { Ok(at) } else { self.leave_scope(handle).await }
    }

    #[inline]
    pub(crate) fn is_in_scope(&self, handle: ParticipantHandle, start: &[u8], end: Option<&[u8]>) -> bool {
        let is_covered = match &self.snapshot.scope.kind {
            ScopeKind::Global => true,
            ScopeKind::FirstRead => self.is_snapshot_valid_at(handle.shard_id()),
            ScopeKind::Spans(_) => self.is_in_declared_spans(start, end),
        };
        is_covered || self.statement.reads_speculatively
    }

    /// Returns false if [`Txn::limit_reads`] has excluded the key `start`, or part of
    /// `[start, end)`.
    pub(crate) fn is_in_declared_spans(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let ScopeKind::Spans(spans) = &self.snapshot.scope.kind else { return true };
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
            return Err(self.scope_exceeded());
        }
        self.renew_snapshot();
        self.snapshot(handle).await
    }

    fn scope_exceeded(&mut self) -> TxnError {
        self.statement.has_exceeded_scope = true;
        TxnError::Retry { reason: RetryReason::SnapshotTooNarrow, key: None, other_session: None }
    }

    /// Makes the next read acquire a new, global snapshot.
    #[inline]
    pub(crate) fn renew_snapshot(&mut self) {
        (self.snapshot.is_pending, self.snapshot.scope) = (true, SnapshotScope::default());
    }
}
