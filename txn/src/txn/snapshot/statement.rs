//! Statements: which of the transaction's own writes and which snapshot each one sees.
//!
//! A statement reads the writes up to its read sequence number and writes with a higher one, so it
//! does not see its own writes (invariant `write-sequence-numbers`). Nested statements, views and
//! latest reads change the read position temporarily and then restore it.

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::injected;

use super::Acquisition;
use super::scope::SnapshotScope;
use crate::error::{concurrent_update, leaseholder_changed};
use crate::txn::moves::following_moves;
use crate::{Isolation, Savepoint, Snapshot, Txn, TxnError, Writes};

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
    /// Like [`Txn::view`], for a statement that reads no replicated keys and so needs no snapshot.
    pub fn of_own_writes(writes: &mut Writes) -> ReadView {
        writes.mark(writes.read_seq());
        ReadView { seq: writes.read_seq(), snapshot: None }
    }

    /// Returns the point up to which the view sees the transaction's own writes.
    pub fn point(&self) -> Savepoint {
        Savepoint(self.seq)
    }

    /// Returns the timestamp of the statement's own snapshot, if it has one.
    pub(crate) fn read_ts(&self) -> Option<Timestamp> {
        self.snapshot.as_ref().map(|(ts, _)| *ts)
    }
}

/// What reads see between [`Txn::enter`] and [`Txn::leave`].
#[derive(Clone, Copy)]
pub enum View<'a> {
    /// Nested statements follow, such as those of a function. Each starts with
    /// [`Txn::begin_statement`]. A conflict restarts the outer statement, so their reads and writes
    /// count as its own.
    Nested,
    /// Like `Nested`, but they see exactly what the outer statement sees.
    Frozen,
    /// What an earlier statement saw.
    Cursor(&'a ReadView),
    /// The commits up to a result of [`Txn::latest_timestamp`].
    Latest(Timestamp),
    /// Like `Latest`, and the scanned spans must be unchanged at commit, at every isolation level.
    Checked(Timestamp),
    /// The versions that locking reads have returned. Only for keys that those locks protect, such
    /// as a row's chunks.
    Locked,
}

/// The read position from before [`Txn::enter`], if that has changed anything.
#[must_use = "the view must be left"]
pub struct OuterView(Option<(Entered, SavedPosition)>);

enum Entered {
    /// With the nesting of the outer statement.
    Statement(Nesting),
    Cursor,
    Latest,
}

struct SavedPosition {
    read_seq: SeqNum,
    state: Acquisition,
    scope: SnapshotScope,
    has_read: bool,
    validates_scans: bool,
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
        if !self.snapshot.is_pending() && self.options.tracks_reads() {
            self.writes.set_statement_time(self.db.store().hlc().reading());
        }
        if self.snapshot.nesting != Nesting::TopLevel {
            self.begin_substatement();
            return Ok(());
        }
        if !self.snapshot.was_acquired() && !self.db.store().is_alone() {
            self.rebind();
        }
        self.report(|| {
            TxnEvent::Statement(self.options.rechecks_rows().then(|| self.snapshot.highest_read_ts()))
        });
        for state in self.participants.iter_mut() {
            state.end_statement();
            state.discard_batches();
        }
        self.empty_parts.clear();
        self.locks.begin_statement();
        self.writes.begin_statement();
        (self.snapshot.has_read, self.snapshot.may_restart) = (false, false);
        if self.options.has_statement_snapshots()
            && (!self.snapshot.was_acquired() || !injected!(self.db.config.faults, one_snapshot))
        {
            self.snapshot.renew();
        }
        Ok(())
    }

    /// Begins a part of the running statement that behaves like a statement of its own: it sees the
    /// writes of earlier parts, and gets a new snapshot under READ COMMITTED.
    /// [`Txn::restart_statement`] still restarts the whole statement.
    pub fn begin_substatement(&mut self) {
        if self.snapshot.nesting == Nesting::Frozen {
            return;
        }
        self.writes.advance_command();
        if self.options.has_statement_snapshots() {
            self.snapshot.renew();
            self.snapshot.has_read = false;
        }
    }

    /// Changes what reads see until [`Txn::leave`], like PostgreSQL's `PushActiveSnapshot`.
    pub fn enter(&mut self, view: View<'_>) -> OuterView {
        if matches!(view, View::Locked) && !self.may_have_seen_newer() {
            return OuterView(None);
        }
        let advances = self.has_advancing_snapshot();
        let snapshot = &mut self.snapshot;
        let Snapshot { state, has_read, validates_scans, .. } = *snapshot;
        let (read_seq, scope) = (self.writes.read_seq(), snapshot.scope.clone());
        let mut saved = SavedPosition { read_seq, state, scope, has_read, validates_scans };
        let (entered, position) = match view {
            View::Nested | View::Frozen => {
                // The outer statement will use its snapshot again.
                snapshot.has_view |=
                    !snapshot.is_pending() && self.options.isolation == Isolation::ReadCommitted;
                self.writes.enter_statement();
                let nesting = if matches!(view, View::Frozen) { Nesting::Frozen } else { Nesting::Nested };
                (Entered::Statement(std::mem::replace(&mut snapshot.nesting, nesting)), None)
            }
            View::Cursor(view) => {
                self.writes.read_as_of(view.point());
                // The snapshot has been used, so it must not move.
                snapshot.has_read |= view.snapshot.is_some();
                (Entered::Cursor, view.snapshot.clone())
            }
            View::Latest(ts) | View::Checked(ts) => (Entered::Latest, Some((ts, SnapshotScope::default()))),
            View::Locked => (Entered::Latest, Some((snapshot.highest_read_ts(), SnapshotScope::default()))),
        };
        if matches!(entered, Entered::Latest) {
            (snapshot.validates_scans, saved.has_read) = (matches!(view, View::Checked(_)), true);
        }
        // An advancing snapshot is already at the latest timestamp, may have advanced further on
        // reaching another shard, and must never move back.
        if let Some((ts, scope)) = position.filter(|_| !advances) {
            (snapshot.state, snapshot.scope) = (Acquisition::Current(ts), scope);
        }
        OuterView(Some((entered, saved)))
    }

    /// Takes the result of [`Txn::enter`].
    pub fn leave(&mut self, outer: OuterView) {
        let advances = self.has_advancing_snapshot();
        let (Some((entered, saved)), snapshot) = (outer.0, &mut self.snapshot) else { return };
        let restores_snapshot = match entered {
            Entered::Statement(nesting) => {
                self.writes.leave_statement(saved.read_seq);
                // Frozen statements share the outer statement's snapshot, even if one of them
                // acquired it.
                let was_frozen = std::mem::replace(&mut snapshot.nesting, nesting) == Nesting::Frozen;
                let had_own = !was_frozen && self.options.has_statement_snapshots();
                if had_own {
                    snapshot.max_other_read_ts = snapshot.highest_read_ts();
                }
                had_own
            }
            Entered::Cursor => {
                self.writes.read_as_of(Savepoint(saved.read_seq));
                snapshot.has_view
            }
            Entered::Latest => !advances,
        };
        snapshot.validates_scans = saved.validates_scans;
        if restores_snapshot {
            (snapshot.state, snapshot.scope, snapshot.has_read) = (saved.state, saved.scope, saved.has_read);
        }
    }

    /// Captures the running statement's read position, so that it can continue after other
    /// statements.
    pub async fn view(&mut self) -> Result<ReadView, TxnError> {
        let mut snapshot = None;
        if self.options.has_statement_snapshots() {
            snapshot = Some((self.read_ts().await?, self.snapshot.scope.clone()));
            self.snapshot.has_view = true;
        }
        Ok(ReadView { snapshot, ..ReadView::of_own_writes(&mut self.writes) })
    }

    /// Returns a current timestamp for [`View::Latest`]. Under SERIALIZABLE this advances
    /// the snapshot to it, because the transaction must not read anything newer than its snapshot.
    /// An imported snapshot stays, and the commit is ordered after the result instead.
    /// With `spans`, the result may precede acknowledged commits of other keys.
    pub async fn latest_timestamp(
        &mut self,
        spans: Option<&[(Bytes, Bytes)]>,
    ) -> Result<Timestamp, TxnError> {
        following_moves!(self, async {
            let handle = self.last_used();
            if self.has_advancing_snapshot() {
                self.advance_snapshot(handle, None).await?;
                return Ok(self.snapshot.read_ts());
            }
            self.snapshot(handle).await?;
            let now = if self.db.is_multi_shard() {
                self.get_fixed_timestamp(handle, spans).await?
            } else {
                self.db.now().await?
            };
            if spans.is_some() {
                self.snapshot.note_later_read(now);
            }
            if self.options.tracks_reads() {
                self.writes.commit_no_earlier_than(now);
            }
            Ok(now)
        })
    }

    /// Returns whether the snapshot advances in order to see later commits.
    #[inline]
    pub(crate) fn has_advancing_snapshot(&self) -> bool {
        self.options.isolation == Isolation::Serializable && !self.snapshot.is_imported
    }

    /// Returns false if [`Txn::get_locked`] has returned no version above the snapshot.
    #[inline]
    pub(crate) fn may_have_seen_newer(&self) -> bool {
        self.options.rechecks_rows() && self.snapshot.has_read_later()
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
        if self.snapshot.nesting != Nesting::TopLevel {
            // Only the outermost statement can restart.
            return Err(concurrent_update(b""));
        }
        if self.partial.is_overtaken {
            return Err(TxnError::StaleCatalog);
        }
        if cairn_kv::safeguard!(s48_restart_statement, self.has_lost_locks()) {
            return Err(leaseholder_changed());
        }
        self.finish_expected_locks().await?;
        // Keep the locks: they prevent the same conflict in the next attempt.
        self.discard_statement();
        self.writes.begin_statement();
        self.snapshot.has_read = false;
        match self.options.isolation {
            // A historical read keeps its timestamp, and the data there cannot change.
            _ if self.options.as_of.is_some() => Ok(()),
            Isolation::ReadCommitted => {
                self.snapshot.renew();
                Ok(())
            }
            Isolation::RepeatableRead if !self.snapshot.was_acquired() => Ok(()),
            Isolation::RepeatableRead => Err(concurrent_update(b"")),
            Isolation::Serializable if self.snapshot.is_imported => Err(concurrent_update(b"")),
            Isolation::Serializable => {
                following_moves!(self, self.advance_snapshot(self.last_used(), None).await)
            }
        }
    }

    /// Discards the reads and writes of the running statement, but not its locks.
    pub(crate) fn discard_statement(&mut self) {
        self.participants.iter_mut().for_each(|state| state.reads.clear());
        self.report(|| TxnEvent::RestartStatement);
        self.undo_writes(self.writes.statement_start());
    }
}
