//! Statements: which of the transaction's own writes and which snapshot each one sees.
//!
//! A statement reads the writes up to its read sequence number and writes with a higher one, so it
//! does not see its own writes (invariant `write-sequence-numbers`). Nested statements, views and
//! latest reads change the read position temporarily and then restore it.

use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::scope::SnapshotScope;
use crate::error::{concurrent_update, leaseholder_changed};
use crate::gateway::participant::Participant;
use crate::gateway::participant::set::ParticipantState;
use crate::gateway::read_batch::ReadAhead;
use crate::txn::moves::following_moves;
use crate::{Isolation, Savepoint, Txn, TxnError};

/// The read position of a statement that continues after later statements have run, such as a
/// portal that is fetched in batches (invariant `write-sequence-numbers`).
#[derive(Clone, Debug)]
pub struct ReadView {
    seq: SeqNum,
    /// The statement's own snapshot under READ COMMITTED. `None` at the other levels, which use the
    /// transaction's current snapshot.
    snapshot: Option<(Timestamp, SnapshotScope)>,
}

impl ReadView {
    /// Returns the point up to which the view sees the transaction's own writes.
    pub fn point(&self) -> Savepoint {
        Savepoint(self.seq)
    }
}

/// The read position to restore after [`Txn::enter_view`] or [`Txn::begin_latest_read`].
#[must_use = "the read position must be restored"]
pub struct SavedReadState {
    read_seq: SeqNum,
    read_ts: Timestamp,
    scope: SnapshotScope,
    is_snapshot_pending: bool,
    statement_has_read: bool,
}

/// The state of a statement, saved while nested statements run ([`Txn::leave_statement`]).
#[must_use = "the outer statement must be restored"]
pub struct OuterStatement {
    read_state: SavedReadState,
    nesting: Nesting,
    is_skip_locked_scan: bool,
}

/// The state of the running statement.
#[derive(Default)]
pub(crate) struct StatementState {
    /// Start time of the latest statement that reads at an older snapshot; zero if there was none.
    pub(crate) started_at: Timestamp,
    /// Reads see the transaction's own writes up to this sequence number.
    pub(crate) read_seq: SeqNum,
    /// Writes of the statement have sequence numbers above this one.
    pub(crate) start_seq: SeqNum,
    /// Whether the statement has read anything at its snapshot.
    pub(crate) has_read: bool,
    /// The outermost statement has called [`Txn::expect_one_shard`].
    pub(crate) may_restart: bool,
    /// See [`Txn::end_statement`].
    pub(crate) has_exceeded_scope: bool,
    pub(crate) nesting: Nesting,
    /// The read sequence numbers of the enclosing statements.
    pub(crate) outer_read_seqs: Vec<SeqNum>,
    /// Whether scans are recorded for validation at every isolation level, as foreign key checks
    /// require.
    pub(crate) validates_scans: bool,
    /// Whether reads skip keys that are being committed ([`Txn::set_skip_locked_scan`]).
    pub(crate) is_skip_locked_scan: bool,
    /// See [`Txn::set_speculative_reads`].
    pub(crate) reads_speculatively: bool,
    pub(crate) read_ahead: ReadAhead,
    /// See [`Txn::defer_unique_checks`].
    pub(crate) defers_unique_checks: bool,
}

/// Whether statements currently run inside another statement, and what they see.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum Nesting {
    #[default]
    TopLevel,
    /// Each nested statement sees earlier writes and, if the isolation level allows, newer commits.
    Nested,
    /// Nested statements see exactly what the outer statement sees.
    Frozen,
}

impl Txn {
    /// Begins a statement. It sees earlier writes of the transaction but not its own, which avoids
    /// the Halloween problem. Under READ COMMITTED it gets a new snapshot.
    /// [`Txn::restart_statement`] returns to this point.
    pub async fn begin_statement(&mut self) -> Result<(), TxnError> {
        self.follow_known_moves().await?;
        self.check_running()?;
        // The other levels commit at the current time, and a snapshot that is still to be
        // acquired will be later than this moment.
        if !self.snapshot.is_pending && self.tracks_reads() {
            self.statement.started_at = self.db.store().hlc().reading();
        }
        if self.statement.nesting != Nesting::TopLevel {
            self.begin_substatement();
            return Ok(());
        }
        if self.snapshot.start_ts.is_zero() && !self.db.store().is_alone() {
            self.rebind();
        }
        self.report(|| TxnEvent::Statement(self.rechecks_rows().then(|| self.snapshot.highest_read_ts())));
        self.participants.iter_mut().for_each(ParticipantState::end_statement);
        self.participants.remotes_mut().for_each(|remote| remote.discard_batches());
        self.lock_prefetch = None;
        self.statement.read_ahead = ReadAhead::default();
        (self.statement.reads_speculatively, self.statement.defers_unique_checks) = (false, false);
        self.advance_command();
        self.statement.start_seq = self.statement.read_seq;
        self.read_points.0.clear();
        (self.statement.has_read, self.statement.may_restart) = (false, false);
        if self.options.isolation == Isolation::ReadCommitted
            && self.options.as_of.is_none()
            && (self.snapshot.read_ts.is_zero() || !injected!(self.db.config.faults, one_snapshot))
        {
            self.renew_snapshot();
        }
        Ok(())
    }

    /// Begins a part of the running statement that behaves like a statement of its own: it sees the
    /// writes of earlier parts, and gets a new snapshot under READ COMMITTED.
    /// [`Txn::restart_statement`] still restarts the whole statement.
    pub fn begin_substatement(&mut self) {
        if self.statement.nesting == Nesting::Frozen {
            return;
        }
        self.advance_command();
        if self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            self.renew_snapshot();
            self.statement.has_read = false;
        }
    }

    /// Prepares for nested statements, such as those of a function that the running statement
    /// calls.
    ///
    /// They start with [`Txn::begin_statement`] as usual. A conflict restarts the outer statement,
    /// so their reads and writes count as its own. If `frozen`, they see exactly what the outer
    /// statement sees.
    pub fn enter_statement(&mut self, frozen: bool) -> OuterStatement {
        let read_state = self.save_read_state();
        // The outer statement will use its snapshot again. At the other levels there is only the
        // transaction's snapshot.
        self.snapshot.has_view |=
            !self.snapshot.is_pending && self.options.isolation == Isolation::ReadCommitted;
        self.statement.outer_read_seqs.push(self.statement.read_seq);
        let nesting = if frozen { Nesting::Frozen } else { Nesting::Nested };
        OuterStatement {
            read_state,
            nesting: std::mem::replace(&mut self.statement.nesting, nesting),
            is_skip_locked_scan: std::mem::take(&mut self.statement.is_skip_locked_scan),
        }
    }

    /// Returns to the outer statement and restores what it sees.
    pub fn leave_statement(&mut self, outer: OuterStatement) {
        let was_frozen = std::mem::replace(&mut self.statement.nesting, outer.nesting) == Nesting::Frozen;
        self.statement.outer_read_seqs.pop();
        self.statement.is_skip_locked_scan = outer.is_skip_locked_scan;
        self.statement.read_seq = outer.read_state.read_seq;
        self.read_points.0.clear();
        // Frozen statements share the outer statement's snapshot, even if one of them acquired it.
        if !was_frozen && self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            self.snapshot.max_other_read_ts = self.snapshot.highest_read_ts();
            self.snapshot.read_ts = outer.read_state.read_ts;
            self.snapshot.scope = outer.read_state.scope;
            self.snapshot.is_pending = outer.read_state.is_snapshot_pending;
            self.statement.has_read = outer.read_state.statement_has_read;
        }
    }

    /// Makes the running statement's writes so far visible to its later reads, like PostgreSQL's
    /// `CommandCounterIncrement`. Used for checks after writes and for statements with several
    /// commands.
    pub fn advance_command(&mut self) {
        self.statement.read_seq = self.write_seq;
        self.write_seq = self.write_seq.checked_add(1).expect("write sequence number overflow");
        self.read_points.0.clear();
    }

    /// Makes the running statement see the transaction's own writes only up to `point`.
    pub fn read_as_of(&mut self, point: Savepoint) {
        self.statement.read_seq = point.0;
        self.read_points.0.clear();
    }

    /// Captures the running statement's read position, so that it can continue after other
    /// statements.
    pub async fn view(&mut self) -> Result<ReadView, TxnError> {
        let mut snapshot = None;
        if self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            snapshot = Some((self.read_ts().await?, self.snapshot.scope.clone()));
            self.snapshot.has_view = true;
        }
        self.mark(self.statement.read_seq);
        Ok(ReadView { seq: self.statement.read_seq, snapshot })
    }

    /// Reads at `view` until [`Txn::leave_view`].
    pub fn enter_view(&mut self, view: &ReadView) -> SavedReadState {
        let saved = self.save_read_state();
        self.statement.read_seq = view.seq;
        if let Some((ts, scope)) = &view.snapshot {
            (self.snapshot.read_ts, self.snapshot.scope) = (*ts, scope.clone());
            self.snapshot.is_pending = false;
            // The snapshot has been used, so it must not move.
            self.statement.has_read = true;
        }
        self.read_points.0.clear();
        saved
    }

    /// Restores the read position from before [`Txn::enter_view`].
    pub fn leave_view(&mut self, saved: SavedReadState) {
        self.statement.read_seq = saved.read_seq;
        self.read_points.0.clear();
        if self.snapshot.has_view {
            (self.snapshot.read_ts, self.snapshot.scope) = (saved.read_ts, saved.scope);
            self.snapshot.is_pending = saved.is_snapshot_pending;
            self.statement.has_read = saved.statement_has_read;
        }
    }

    /// Returns a current timestamp for [`Txn::begin_latest_read`]. Under SERIALIZABLE this advances
    /// the snapshot to it, because the transaction must not read anything newer than its snapshot.
    pub async fn latest_timestamp(&mut self) -> Result<Timestamp, TxnError> {
        following_moves!(self, self.latest_timestamp_once().await)
    }

    async fn latest_timestamp_once(&mut self) -> Result<Timestamp, TxnError> {
        let handle = self.last_used();
        if self.options.isolation == Isolation::Serializable {
            self.advance_snapshot(handle, None).await?;
            return Ok(self.snapshot.read_ts);
        }
        self.snapshot(handle).await?;
        if self.db.is_multi_shard() {
            self.get_shard_timestamp(handle, true).await
        } else {
            self.db.now().await
        }
    }

    /// Makes reads see the commits up to `ts`, a result of [`Txn::latest_timestamp`], until
    /// [`Txn::end_latest_read`]. If `validate` is set, the spans scanned meanwhile must be
    /// unchanged at commit, at every isolation level.
    pub fn begin_latest_read(&mut self, ts: Timestamp, validate: bool) -> SavedReadState {
        self.statement.validates_scans = validate;
        let saved = SavedReadState { statement_has_read: true, ..self.save_read_state() };
        self.override_read_ts(ts, SnapshotScope::default());
        self.snapshot.is_pending = false;
        saved
    }

    /// Sets the read timestamp at the start or end of a latest read. Does nothing under
    /// SERIALIZABLE: its snapshot is already there, may have advanced further on reaching another
    /// shard ([`crate::txn::snapshot::multi_shard`]), and must never move back.
    fn override_read_ts(&mut self, ts: Timestamp, scope: SnapshotScope) {
        if self.options.isolation != Isolation::Serializable {
            (self.snapshot.read_ts, self.snapshot.scope) = (ts, scope);
        }
    }

    /// Ends [`Txn::begin_latest_read`].
    pub fn end_latest_read(&mut self, saved: SavedReadState) {
        self.override_read_ts(saved.read_ts, saved.scope);
        self.snapshot.is_pending = saved.is_snapshot_pending;
        self.statement.has_read = saved.statement_has_read;
        self.statement.validates_scans = false;
    }

    /// Returns false if [`Txn::lock_latest`] has returned no version above the snapshot.
    #[inline]
    pub fn may_have_seen_newer(&self) -> bool {
        self.rechecks_rows() && self.snapshot.max_other_read_ts > self.snapshot.read_ts
    }

    /// Makes reads see the versions that [`Txn::lock_latest`] has returned, until
    /// [`Txn::end_locked_read`]. Only for keys that those locks protect, such as a row's chunks.
    pub fn begin_locked_read(&mut self) -> Option<SavedReadState> {
        let ts = self.snapshot.highest_read_ts();
        self.may_have_seen_newer().then(|| self.begin_latest_read(ts, false))
    }

    /// Takes the result of [`Txn::begin_locked_read`].
    pub fn end_locked_read(&mut self, saved: Option<SavedReadState>) {
        if let Some(saved) = saved {
            self.end_latest_read(saved);
        }
    }

    /// Returns the current position for [`Txn::forget_latest_reads`]. It changes with each
    /// [`Txn::advance_command`].
    pub fn command_seq(&self) -> SeqNum {
        self.write_seq
    }

    /// Cancels the validation of the spans that were scanned at `ts` from the command `since` on.
    /// The caller must scan them again.
    pub fn forget_latest_reads(&mut self, ts: Timestamp, since: SeqNum) {
        for state in self.participants.iter_mut() {
            state.reads.forget_checked_spans(ts, since);
            state.earlier_reads.forget_checked_spans(ts, since);
        }
    }

    /// Prepares to run the statement again after [`TxnError::Retry`]: discards its reads and writes
    /// and refreshes the earlier reads to the current time. The client must not have received any
    /// of its output.
    ///
    /// After an error, only a retry of the whole transaction can succeed.
    #[boxed]
    pub async fn restart_statement(&mut self) -> Result<(), TxnError> {
        self.follow_moves().await?;
        self.check_running()?;
        if self.statement.nesting != Nesting::TopLevel {
            // Only the outermost statement can restart.
            return Err(concurrent_update(b""));
        }
        if self.partial.is_overtaken {
            return Err(TxnError::StaleCatalog);
        }
        let handle = self.last_used();
        if self.participants.except(handle).any(|state| state.participant.is_lost()) {
            return Err(leaseholder_changed());
        }
        match &self.participants[handle].participant {
            Participant::Local(local) => local.leaseholder.check_lease()?,
            Participant::Remote(remote) if remote.is_lost() => return Err(leaseholder_changed()),
            Participant::Remote(_) => {}
        }
        self.finish_expected_locks().await?;
        self.participants.iter_mut().for_each(|state| state.reads.clear());
        self.report(|| TxnEvent::RestartStatement);
        // Keep the locks: they prevent the same conflict in the next attempt.
        self.undo_writes(Savepoint(self.statement.start_seq));
        self.advance_command();
        self.statement.start_seq = self.statement.read_seq;
        self.statement.has_read = false;
        match self.options.isolation {
            // A historical read keeps its timestamp, and the data there cannot change.
            _ if self.options.as_of.is_some() => Ok(()),
            Isolation::ReadCommitted => {
                self.renew_snapshot();
                Ok(())
            }
            Isolation::RepeatableRead if self.snapshot.read_ts.is_zero() => Ok(()),
            Isolation::RepeatableRead => Err(concurrent_update(b"")),
            Isolation::Serializable => {
                following_moves!(self, self.advance_snapshot(self.last_used(), None).await)
            }
        }
    }

    /// Returns the number of statements that enclose the running one.
    pub(crate) fn nesting_depth(&self) -> usize {
        self.statement.outer_read_seqs.len()
    }

    fn save_read_state(&self) -> SavedReadState {
        SavedReadState {
            read_seq: self.statement.read_seq,
            read_ts: self.snapshot.read_ts,
            scope: self.snapshot.scope.clone(),
            is_snapshot_pending: self.snapshot.is_pending,
            statement_has_read: self.statement.has_read,
        }
    }
}
