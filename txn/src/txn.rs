//! [`Txn`], the transaction handle that the SQL layer uses.
//!
//! A transaction acquires its snapshot on the first read, buffers its writes, and takes locks in
//! the leaseholder's lock table. At commit it sends the buffer to the leaseholder, together with
//! the reads that must be validated. Writes carry sequence numbers, which implement statement
//! visibility and savepoints (invariant `write-sequence-numbers`).
//!
//! This file covers statements, snapshots, locks, savepoints and the commit. Reads are in
//! [`crate::gateway::read`], large transactions in [`crate::gateway::intents`], and multi-shard
//! transactions in [`crate::gateway::multi_shard`].

use std::any::Any;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::{SeqNum, TxnId};
use cairn_kv::version::in_span;
use cairn_kv::{Timestamp, injected};
use cairn_raft::RangeId;
use cairn_raft::store::FIRST_RANGE;
use futures_util::future::join_all;

use crate::gateway::catalog::{DeferredLocks, ShardSpans};
use crate::gateway::commit::post_commit::PostCommit;
use crate::gateway::contention_queue::WriteCandidates;
use crate::gateway::counters::Increment;
use crate::gateway::deadlock::with_deadlock_detection;
use crate::gateway::intents::Intents;
use crate::gateway::multi_shard::ParticipantState;
use crate::gateway::participant::{CommitWrites, LockingRead, Participant, TxnParts};
use crate::gateway::references::VerifiedKeys;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::leaseholder::commands::lock::SkipLockedParams;
use crate::leaseholder::commit::propose::store_unavailable;
use crate::leaseholder::commit::{KeyWrite, TxnIdentity, concurrent_update, leaseholder_changed};
use crate::leaseholder::concurrency::admit::next_key;
use crate::leaseholder::concurrency::slot::KeyHash;
use crate::leaseholder::snapshot_registry::{SnapshotPin, SnapshotRegistry};
use crate::rpc::convert::malformed;
use crate::state::buffer::{BufferEntry, BufferedValue, ReadPoints, WriteBuffer};
use crate::state::held_locks::{HeldLocks, LockRelease};
use crate::state::read_set::ReadSet;
use crate::strength::StrengthSet;
use crate::{Db, LockStrength, TxnError};

/// Maximum combined size of a key and its value. A write must fit in one Raft command, including
/// framing (invariant `command-size-limit`).
pub const MAX_WRITE_BYTES: usize = (4 << 20) - (128 << 10);

/// Maximum key size. Keys are stored in several places and copied often.
pub const MAX_KEY_BYTES: usize = 64 << 10;

/// Number of savepoints and views at which the caller is first asked to prune unused ones.
const PRUNE_MARKS_THRESHOLD: usize = 16;

pub type Value = Bytes;

/// SQL's isolation levels (READ UNCOMMITTED is READ COMMITTED).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Isolation {
    /// A snapshot per statement.
    ReadCommitted,
    /// One snapshot for the transaction; write-write conflicts fail.
    RepeatableRead,
    /// Equivalent to some serial order.
    #[default]
    Serializable,
}

/// Cancels the running statement from another task. Checked at every wait and for every scan chunk.
#[derive(Clone, Default)]
pub struct CancelToken {
    flag: Arc<AtomicBool>,
    notify: Arc<tokio::sync::Notify>,
}

impl CancelToken {
    /// Cancels the statement, and wakes it if it is waiting.
    pub fn cancel(&self) {
        self.flag.store(true, std::sync::atomic::Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    /// Returns whether the token was canceled since the last [`CancelToken::reset`].
    pub fn is_canceled(&self) -> bool {
        self.flag.load(std::sync::atomic::Ordering::SeqCst)
    }

    /// Clears an earlier cancellation, for a new statement.
    pub fn reset(&self) {
        self.flag.store(false, std::sync::atomic::Ordering::SeqCst);
    }

    /// Completes when canceled.
    pub async fn canceled(&self) {
        loop {
            let notified = self.notify.notified();
            if self.is_canceled() {
                return;
            }
            notified.await;
        }
    }
}

/// Options for [`Db::begin`].
#[derive(Clone, Default)]
pub struct TxnOptions {
    pub isolation: Isolation,
    pub read_only: bool,
    /// `AS OF SYSTEM TIME`: reads at this timestamp, read-only.
    pub as_of: Option<Timestamp>,
    /// The SQL session, named in conflict messages. Deadlock detection treats concurrent
    /// transactions of one session as a single party. Zero means no session.
    pub session: u64,
    /// Cancels the session's running statement.
    pub cancel: CancelToken,
    /// `lock_timeout`. `None` waits indefinitely; deadlocks are still detected.
    pub lock_timeout: Option<Duration>,
    /// Makes the transaction fail where PostgreSQL would, even if it could continue. Its snapshot
    /// does not advance past a concurrent update of a row that it modifies, and it commits above
    /// other transactions' snapshots if possible ([`crate::gateway::commit::early_conflict`]).
    pub is_strict: bool,
    /// Makes the transaction's locks survive the end of a lease on this node
    /// ([`crate::leaseholder::lease::resume`]). It then uses RPCs even with a local leaseholder, which is
    /// slower.
    pub is_resumable: bool,
}

/// A scan of `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive; empty means no upper bound.
    pub end: Bytes,
    pub reverse: bool,
}

/// A point to which writes can be rolled back (invariant `write-sequence-numbers`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Savepoint(pub SeqNum);

impl Savepoint {
    /// Before all writes.
    pub const START: Savepoint = Savepoint(0);
}

/// The read position of a statement that continues after later statements have run, such as a
/// portal that is fetched in batches (invariant `write-sequence-numbers`).
#[derive(Clone, Copy, Debug)]
pub struct ReadView {
    seq: SeqNum,
    /// The statement's own snapshot under READ COMMITTED. `None` at the other levels, which use the
    /// transaction's current snapshot.
    snapshot: Option<Timestamp>,
}

impl ReadView {
    /// Returns the point up to which the view sees the transaction's own writes.
    pub fn point(&self) -> Savepoint {
        Savepoint(self.seq)
    }
}

/// Work that the SQL layer must do before the commit, such as a deferred constraint check. It has a
/// sequence number, so savepoints roll it back like a write.
struct DeferredItem {
    seq: SeqNum,
    /// The sequence number at which the work was done.
    done: Option<SeqNum>,
    payload: Arc<dyn Any + Send + Sync>,
}

/// The read position to restore after [`Txn::enter_view`] or [`Txn::begin_latest_read`].
#[must_use = "the read position must be restored"]
pub struct SavedReadState {
    read_seq: SeqNum,
    read_ts: Timestamp,
    needs_snapshot: bool,
    statement_has_read: bool,
}

/// The state of a statement, saved while nested statements run ([`Txn::leave_statement`]).
#[must_use = "the outer statement must be restored"]
pub struct OuterStatement {
    read_state: SavedReadState,
    nesting: Nesting,
    is_skip_locked_scan: bool,
}

/// Whether statements currently run inside another statement, and what they see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Nesting {
    TopLevel,
    /// Each nested statement sees earlier writes and, if the isolation level allows, newer commits.
    Nested,
    /// Nested statements see exactly what the outer statement sees.
    Frozen,
}

/// A transaction: its snapshot, buffered writes, locks and read set. Dropping an unfinished
/// transaction rolls it back.
///
/// The fields `shard_id`, `participant`, `is_snapshot_valid`, `pin`, `locks`, `earlier_reads` and
/// `reads` describe the *current participant*. They are swapped with an entry of
/// `other_participants` when an operation goes to another shard ([`crate::gateway::multi_shard`]).
pub struct Txn {
    pub(crate) db: Arc<Db>,
    /// The shard of the current participant.
    pub(crate) shard_id: RangeId,
    /// Executes requests at that shard's leaseholder.
    pub(crate) participant: Participant,
    /// The transaction's state at the other shards that it has used.
    pub(crate) other_participants: Vec<ParticipantState>,
    /// Whether the snapshot may be used at the current participant.
    pub(crate) is_snapshot_valid: bool,
    pub(crate) options: TxnOptions,
    pub(crate) finished: bool,
    /// Zero until the first operation.
    pub(crate) read_ts: Timestamp,
    /// The first read timestamp; zero until there is one.
    pub(crate) start_ts: Timestamp,
    /// The highest snapshot that a nested statement used before `read_ts` was restored.
    max_nested_read_ts: Timestamp,
    /// Start time of the latest statement that reads at an older snapshot; zero if there was none.
    pub(crate) statement_ts: Timestamp,
    /// Lower bound of the commit timestamp ([`Txn::commit_no_earlier_than`]). Only grows.
    min_commit_ts: Timestamp,
    /// Protects `read_ts`, and versions observed under locks at earlier snapshots, from garbage
    /// collection.
    pub(crate) pin: Option<SnapshotPin>,
    /// The catalog version under which new snapshots must be acquired
    /// ([`Txn::expect_catalog_version`]).
    pub(crate) expected_catalog: Option<CatalogVersion>,
    /// In a multi-shard cluster, object locks that will be taken together with the next row lock.
    pub(crate) deferred_locks: Option<DeferredLocks>,
    /// The shards that existed when the transaction first requested a strong lock
    /// ([`crate::gateway::catalog`]).
    pub(crate) strong_lock_shards: Option<ShardSpans>,
    /// READ COMMITTED: the running statement's snapshot may move ([`Txn::mark_single_row`]).
    pub(crate) is_single_row: bool,
    /// SERIALIZABLE: the snapshot is valid at all shards and never has to move for one
    /// ([`Txn::fix_snapshot`]).
    pub(crate) is_snapshot_fixed: bool,
    /// Whether the next read acquires a new snapshot.
    pub(crate) needs_snapshot: bool,
    /// READ COMMITTED: an earlier statement's snapshot is still in use, so the pin must not
    /// advance.
    pub(crate) has_view: bool,
    /// The sequence number of new writes.
    pub(crate) write_seq: SeqNum,
    /// Reads see the transaction's own writes up to this sequence number.
    pub(crate) read_seq: SeqNum,
    /// Writes of the running statement have sequence numbers above this one.
    pub(crate) statement_start: SeqNum,
    /// The sequence numbers of savepoints and views.
    marks: Vec<SeqNum>,
    /// The length of `marks` at which pruning is worthwhile.
    prune_marks_at: usize,
    /// Whether any writes were rolled back. Keys that they referenced may be newer than the
    /// snapshot.
    has_undone_writes: bool,
    /// Cache of `marks` plus the read positions of the running statements. Cleared whenever one of
    /// them changes.
    pub(crate) read_points: ReadPoints,
    /// Whether the running statement has read anything at its snapshot.
    pub(crate) statement_has_read: bool,
    nesting: Nesting,
    /// The read sequence numbers of the enclosing statements.
    outer_read_seqs: Vec<SeqNum>,
    pub(crate) buffer: WriteBuffer,
    /// The reads of earlier statements.
    pub(crate) earlier_reads: ReadSet,
    /// The reads of the running statement.
    pub(crate) reads: ReadSet,
    /// Keys referenced by foreign keys that are known to exist.
    pub(crate) verified_keys: VerifiedKeys,
    pub(crate) locks: HeldLocks,
    /// Rows that the client has read and may go on to write ([`crate::gateway::contention_queue`]).
    pub(crate) write_candidates: WriteCandidates,
    /// Set once the transaction has written intents.
    pub(crate) intents: Option<Box<Intents>>,
    pub(crate) rows_since_yield: usize,
    pub(crate) scratch: Vec<u8>,
    /// Work to be done before the commit.
    deferred_items: Vec<DeferredItem>,
    /// See [`Txn::increment`].
    pub(crate) increments: Vec<Increment>,
    /// Whether scans are recorded for validation at every isolation level, as foreign key checks
    /// require.
    pub(crate) validates_scans: bool,
    /// Whether reads skip keys that are being committed ([`Txn::set_skip_locked_scan`]).
    is_skip_locked_scan: bool,
    /// How often [`Txn::check_early_conflict`] has checked the read set.
    pub(crate) early_conflict_checks: u8,
    /// See [`Txn::timed_out_lock`].
    timed_out_lock: Option<(Bytes, LockStrength)>,
    /// Work that the commit left for after the client's acknowledgement.
    post_commit: Option<PostCommit>,
}

impl Txn {
    pub(crate) fn new(db: Arc<Db>, options: TxnOptions) -> Txn {
        Txn {
            shard_id: FIRST_RANGE,
            participant: Participant::new(&db, &options),
            other_participants: Vec::new(),
            is_snapshot_valid: true,
            db,
            options,
            finished: false,
            read_ts: Timestamp::ZERO,
            start_ts: Timestamp::ZERO,
            max_nested_read_ts: Timestamp::ZERO,
            statement_ts: Timestamp::ZERO,
            min_commit_ts: Timestamp::ZERO,
            pin: None,
            expected_catalog: None,
            deferred_locks: None,
            strong_lock_shards: None,
            is_single_row: false,
            is_snapshot_fixed: false,
            needs_snapshot: true,
            has_view: false,
            write_seq: 1,
            read_seq: 0,
            statement_start: 0,
            marks: Vec::new(),
            prune_marks_at: PRUNE_MARKS_THRESHOLD,
            has_undone_writes: false,
            read_points: ReadPoints::default(),
            statement_has_read: false,
            nesting: Nesting::TopLevel,
            outer_read_seqs: Vec::new(),
            buffer: WriteBuffer::default(),
            earlier_reads: ReadSet::default(),
            reads: ReadSet::default(),
            verified_keys: VerifiedKeys::default(),
            locks: HeldLocks::default(),
            write_candidates: WriteCandidates::default(),
            intents: None,
            rows_since_yield: 0,
            scratch: Vec::new(),
            deferred_items: Vec::new(),
            increments: Vec::new(),
            validates_scans: false,
            is_skip_locked_scan: false,
            early_conflict_checks: 0,
            timed_out_lock: None,
            post_commit: None,
        }
    }

    pub fn set_read_only(&mut self, read_only: bool) {
        self.options.read_only = read_only;
    }

    /// Changes the isolation level of a transaction that has neither read nor written. Its locks
    /// are kept.
    pub fn set_isolation(&mut self, isolation: Isolation) {
        self.options.isolation = isolation;
    }

    /// Changes [`TxnOptions::is_strict`] for subsequent operations.
    pub fn set_strict(&mut self, is_strict: bool) {
        self.options.is_strict = is_strict;
    }

    /// Returns whether the transaction is strict and uses one snapshot for all its statements.
    pub fn has_strict_snapshot(&self) -> bool {
        self.options.is_strict && self.options.isolation != Isolation::ReadCommitted
    }

    pub fn cancel_token(&self) -> &CancelToken {
        &self.options.cancel
    }

    /// Sets `lock_timeout` for subsequent requests and returns the previous value. A zero timeout
    /// never waits.
    pub fn set_lock_timeout(&mut self, timeout: Option<Duration>) -> Option<Duration> {
        let others = self.other_participants.iter_mut().map(|state| &mut state.participant);
        for remote in std::iter::once(&mut self.participant).chain(others).filter_map(Participant::as_remote)
        {
            remote.set_lock_timeout(timeout);
        }
        std::mem::replace(&mut self.options.lock_timeout, timeout)
    }

    /// Switches to the current leaseholder if the lease has moved and the transaction has no state
    /// yet.
    fn rebind(&mut self) {
        let has_moved = match self.participant.as_local() {
            Some(local) => local.leaseholder.has_lost_lease(),
            None => self.shard_id == FIRST_RANGE && self.db.has_lease(),
        };
        if has_moved && !self.has_begun() {
            self.shard_id = FIRST_RANGE;
            self.participant = Participant::new(&self.db, &self.options);
        }
    }

    /// Returns whether the transaction has read, locked or written anything.
    pub(crate) fn has_begun(&self) -> bool {
        self.pin.is_some()
            || self.has_writes()
            || self.locks.iter().next().is_some()
            || !self.other_participants.is_empty()
            || self.participant.has_begun()
    }

    /// Returns the catalog version from the leaseholder's last response to this transaction. If one
    /// of several participants has reported a version that is not covered yet, the result matches
    /// no real version.
    pub fn catalog_version(&self) -> CatalogVersion {
        if self.db.is_multi_shard() {
            self.combined_catalog_version()
        } else {
            self.participant.catalog_version(&self.db)
        }
    }

    /// Makes snapshots conditional on the catalog version. From now on, acquiring or moving a
    /// snapshot fails with [`TxnError::StaleCatalog`] unless the leaseholder is at `version` with
    /// no catalog commit in flight. A catalog read at that version is therefore valid at the
    /// snapshot.
    pub fn expect_catalog_version(&mut self, version: CatalogVersion) {
        self.expected_catalog = Some(version);
    }

    /// Returns the read timestamp of the transaction (under READ COMMITTED, of the statement),
    /// acquiring it if necessary.
    pub async fn read_ts(&mut self) -> Result<Timestamp, TxnError> {
        self.snapshot().await
    }

    /// Like [`Txn::read_ts`], but returns `None` if the snapshot has not been acquired yet.
    pub fn current_snapshot(&self) -> Option<Timestamp> {
        (!self.needs_snapshot).then_some(self.read_ts)
    }

    /// Begins a statement. It sees earlier writes of the transaction but not its own, which avoids
    /// the Halloween problem. Under READ COMMITTED it gets a new snapshot.
    /// [`Txn::restart_statement`] returns to this point.
    pub async fn begin_statement(&mut self) -> Result<(), TxnError> {
        self.check_running()?;
        // The other levels commit at the current time, and a snapshot that is still to be
        // acquired will be later than this moment.
        if !self.needs_snapshot && self.tracks_reads() {
            self.statement_ts = self.db.store().hlc().reading();
        }
        if self.nesting != Nesting::TopLevel {
            self.begin_substatement();
            return Ok(());
        }
        if self.start_ts.is_zero() && !self.db.store().is_alone() {
            self.rebind();
        }
        self.earlier_reads.append(&mut self.reads);
        for state in &mut self.other_participants {
            state.earlier_reads.append(&mut state.reads);
        }
        self.advance_command();
        self.statement_start = self.read_seq;
        self.read_points.0.clear();
        (self.statement_has_read, self.is_single_row) = (false, false);
        if self.options.isolation == Isolation::ReadCommitted
            && self.options.as_of.is_none()
            && (self.read_ts.is_zero() || !injected!(self.db.config.faults, one_snapshot))
        {
            self.needs_snapshot = true;
        }
        Ok(())
    }

    /// Declares that the new statement reads one row by key, and otherwise only rows that it has
    /// locked. A move of its snapshot is then unobservable, so READ COMMITTED need not acquire one
    /// that is valid at all shards.
    #[inline]
    pub fn mark_single_row(&mut self) {
        let is_own_snapshot = self.needs_snapshot && !self.has_view && self.nesting == Nesting::TopLevel;
        self.is_single_row = self.options.isolation == Isolation::ReadCommitted && is_own_snapshot;
    }

    /// Begins a part of the running statement that behaves like a statement of its own: it sees the
    /// writes of earlier parts, and gets a new snapshot under READ COMMITTED.
    /// [`Txn::restart_statement`] still restarts the whole statement.
    pub fn begin_substatement(&mut self) {
        if self.nesting == Nesting::Frozen {
            return;
        }
        self.advance_command();
        if self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            self.needs_snapshot = true;
            (self.statement_has_read, self.is_single_row) = (false, false);
        }
    }

    /// Prepares for nested statements, such as those of a function that the running statement
    /// calls.
    ///
    /// They start with [`Txn::begin_statement`] as usual. A conflict restarts the outer statement,
    /// so their reads and writes count as its own. If `frozen`, they see exactly what the outer
    /// statement sees.
    pub fn enter_statement(&mut self, frozen: bool) -> OuterStatement {
        let read_state = SavedReadState {
            read_seq: self.read_seq,
            read_ts: self.read_ts,
            needs_snapshot: self.needs_snapshot,
            statement_has_read: self.statement_has_read,
        };
        // The outer statement will use its snapshot again. At the other levels there is only the
        // transaction's snapshot.
        self.has_view |= !self.needs_snapshot && self.options.isolation == Isolation::ReadCommitted;
        self.outer_read_seqs.push(self.read_seq);
        let nesting = if frozen { Nesting::Frozen } else { Nesting::Nested };
        OuterStatement {
            read_state,
            nesting: std::mem::replace(&mut self.nesting, nesting),
            is_skip_locked_scan: std::mem::take(&mut self.is_skip_locked_scan),
        }
    }

    /// Returns to the outer statement and restores what it sees.
    pub fn leave_statement(&mut self, outer: OuterStatement) {
        let was_frozen = std::mem::replace(&mut self.nesting, outer.nesting) == Nesting::Frozen;
        self.outer_read_seqs.pop();
        self.is_skip_locked_scan = outer.is_skip_locked_scan;
        self.read_seq = outer.read_state.read_seq;
        self.read_points.0.clear();
        // Frozen statements share the outer statement's snapshot, even if one of them acquired it.
        if !was_frozen && self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            self.max_nested_read_ts = self.highest_read_ts();
            self.read_ts = outer.read_state.read_ts;
            self.needs_snapshot = outer.read_state.needs_snapshot;
            self.statement_has_read = outer.read_state.statement_has_read;
        }
    }

    /// Makes the running statement's writes so far visible to its later reads, like PostgreSQL's
    /// `CommandCounterIncrement`. Used for checks after writes and for statements with several
    /// commands.
    pub fn advance_command(&mut self) {
        self.read_seq = self.write_seq;
        self.write_seq = self.write_seq.checked_add(1).expect("write sequence number overflow");
        self.read_points.0.clear();
    }

    /// Makes the running statement see the transaction's own writes only up to `point`.
    pub fn read_as_of(&mut self, point: Savepoint) {
        self.read_seq = point.0;
        self.read_points.0.clear();
    }

    /// Captures the running statement's read position, so that it can continue after other
    /// statements.
    pub async fn view(&mut self) -> Result<ReadView, TxnError> {
        let mut snapshot = None;
        if self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            snapshot = Some(self.snapshot().await?);
            self.has_view = true;
        }
        self.mark(self.read_seq);
        Ok(ReadView { seq: self.read_seq, snapshot })
    }

    /// Reads at `view` until [`Txn::leave_view`].
    pub fn enter_view(&mut self, view: ReadView) -> SavedReadState {
        let saved = SavedReadState {
            read_seq: self.read_seq,
            read_ts: self.read_ts,
            needs_snapshot: self.needs_snapshot,
            statement_has_read: self.statement_has_read,
        };
        self.read_seq = view.seq;
        if let Some(ts) = view.snapshot {
            self.read_ts = ts;
            self.needs_snapshot = false;
            // The snapshot has been used, so it must not move.
            self.statement_has_read = true;
        }
        self.read_points.0.clear();
        saved
    }

    /// Returns a current timestamp for [`Txn::begin_latest_read`]. Under SERIALIZABLE this advances
    /// the snapshot to it, because the transaction must not read anything newer than its snapshot.
    pub async fn latest_timestamp(&mut self) -> Result<Timestamp, TxnError> {
        if self.options.isolation == Isolation::Serializable {
            self.advance_snapshot(None).await?;
            return Ok(self.read_ts);
        }
        self.snapshot().await?;
        if self.db.is_multi_shard() {
            Box::pin(self.get_shard_timestamp(true)).await
        } else {
            self.db.now().await
        }
    }

    /// Makes reads see the commits up to `ts`, a result of [`Txn::latest_timestamp`], until
    /// [`Txn::end_latest_read`]. If `validate` is set, the spans scanned meanwhile must be
    /// unchanged at commit, at every isolation level.
    pub fn begin_latest_read(&mut self, ts: Timestamp, validate: bool) -> SavedReadState {
        self.validates_scans = validate;
        let saved = SavedReadState {
            read_seq: self.read_seq,
            read_ts: self.read_ts,
            needs_snapshot: self.needs_snapshot,
            statement_has_read: true,
        };
        self.override_read_ts(ts);
        self.needs_snapshot = false;
        saved
    }

    /// Sets the read timestamp at the start or end of a latest read. Does nothing under
    /// SERIALIZABLE: its snapshot is already there, may have advanced further on reaching another
    /// shard ([`crate::gateway::multi_shard`]), and must never move back.
    fn override_read_ts(&mut self, ts: Timestamp) {
        if self.options.isolation != Isolation::Serializable {
            self.read_ts = ts;
        }
    }

    /// Ends [`Txn::begin_latest_read`].
    pub fn end_latest_read(&mut self, saved: SavedReadState) {
        self.override_read_ts(saved.read_ts);
        self.needs_snapshot = saved.needs_snapshot;
        self.statement_has_read = saved.statement_has_read;
        self.validates_scans = false;
    }

    /// Restores the read position from before [`Txn::enter_view`].
    pub fn leave_view(&mut self, saved: SavedReadState) {
        self.read_seq = saved.read_seq;
        self.read_points.0.clear();
        if self.has_view {
            self.read_ts = saved.read_ts;
            self.needs_snapshot = saved.needs_snapshot;
            self.statement_has_read = saved.statement_has_read;
        }
    }

    /// Prepares to run the statement again after [`TxnError::Retry`]: discards its reads and writes
    /// and refreshes the earlier reads to the current time. The client must not have received any
    /// of its output.
    ///
    /// After an error, only a retry of the whole transaction can succeed.
    pub async fn restart_statement(&mut self) -> Result<(), TxnError> {
        self.check_running()?;
        if self.nesting != Nesting::TopLevel {
            // Only the outermost statement can restart.
            return Err(concurrent_update(b""));
        }
        if self.other_participants.iter().any(|state| state.participant.is_lost()) {
            return Err(leaseholder_changed());
        }
        match &self.participant {
            Participant::Local(local) => local.leaseholder.check_lease()?,
            Participant::Remote(remote) if remote.is_lost() => return Err(leaseholder_changed()),
            Participant::Remote(_) => {}
        }
        self.reads.clear();
        self.other_participants.iter_mut().for_each(|state| state.reads.clear());
        // Keep the locks: they prevent the same conflict in the next attempt.
        self.undo_writes(Savepoint(self.statement_start));
        self.advance_command();
        self.statement_start = self.read_seq;
        self.statement_has_read = false;
        match self.options.isolation {
            // A historical read keeps its timestamp, and the data there cannot change.
            _ if self.options.as_of.is_some() => Ok(()),
            Isolation::ReadCommitted => {
                self.needs_snapshot = true;
                Ok(())
            }
            Isolation::RepeatableRead if self.read_ts.is_zero() => Ok(()),
            Isolation::RepeatableRead => Err(concurrent_update(b"")),
            Isolation::Serializable => self.advance_snapshot(None).await,
        }
    }

    /// Advances the read timestamp to at least `ts`, for example past a newer descriptor (invariant
    /// `catalog-freshness`). Fails with [`TxnError::Retry`] if something that was read has changed,
    /// or if the isolation level does not allow the snapshot to move.
    pub async fn refresh_to(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        if self.snapshot().await? >= ts {
            return Ok(());
        }
        if self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        self.db.store().hlc().observe(ts);
        match self.options.isolation {
            Isolation::ReadCommitted if !self.statement_has_read => {
                self.needs_snapshot = true;
                self.snapshot().await.map(|_| ())
            }
            Isolation::Serializable => self.advance_snapshot(None).await,
            Isolation::ReadCommitted | Isolation::RepeatableRead => Err(concurrent_update(b"")),
        }
    }

    /// Locks an object, identified by arbitrary bytes, until the transaction ends. Waits for
    /// conflicting holders.
    ///
    /// Unlike a row lock, it survives [`Txn::rollback_to`], because plans and reads made under it
    /// may still be in use.
    pub async fn lock(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        self.check_running()?;
        let locked = if self.db.is_strong_lock(key, strength)
            || self.db.is_multi_shard() && self.db.is_catalog_lock(key)
        {
            Box::pin(self.lock_catalog_object(key, strength)).await
        } else {
            self.lock_hashed(key, KeyHash::of(key), strength, 0, false).await
        };
        if matches!(locked, Err(TxnError::LockTimeout)) {
            self.timed_out_lock = Some((Bytes::copy_from_slice(key), strength));
        }
        locked
    }

    /// Returns the object and strength of the last [`Txn::lock`] call that timed out.
    pub fn timed_out_lock(&self) -> Option<(Bytes, LockStrength)> {
        self.timed_out_lock.clone()
    }

    /// Locks a row key, whether or not the row exists. Waits for conflicting holders.
    pub async fn lock_row(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        self.check_running()?;
        self.lock_hashed(key, KeyHash::of(key), strength, self.write_seq, false).await
    }

    /// Like [`Txn::lock`], but returns false instead of waiting.
    pub async fn try_lock(&mut self, key: &[u8], strength: LockStrength) -> Result<bool, TxnError> {
        let timeout = self.set_lock_timeout(Some(Duration::ZERO));
        let outcome = self.lock(key, strength).await;
        self.set_lock_timeout(timeout);
        match outcome {
            Ok(()) => Ok(true),
            Err(TxnError::LockTimeout) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Locks up to `limit` of the given rows, in order, and returns their positions in `keys`. The
    /// running statement must have read them. Never waits: skips rows that other transactions have
    /// locked or have changed since (SKIP LOCKED).
    pub async fn lock_skip_locked(
        &mut self,
        keys: &[Bytes],
        strength: LockStrength,
        limit: usize,
    ) -> Result<Vec<usize>, TxnError> {
        /// Keys per request.
        const BATCH_SIZE: usize = 256;
        self.check_writable()?;
        let seq = self.write_seq;
        let (mut found, mut at) = (Vec::new(), 0);
        while at < keys.len() && limit > 0 {
            self.check_running()?;
            self.route_to_key(&keys[at])?;
            let read_ts = self.snapshot().await?;
            self.statement_has_read = true;
            self.make_room_for_locks().await?;
            let keys = self.prefix_in_shard(&keys[at..keys.len().min(at + BATCH_SIZE)], self.shard_id);
            let saved = u32::try_from(limit - found.len()).unwrap_or(u32::MAX);
            let request = SkipLockedParams { strength, read_ts, limit: saved, seq };
            let TxnParts { participant, ctx, locks, .. } = self.parts();
            let mut some = participant.lock_skip_locked(&ctx, locks, keys, request).await?;
            if strength == LockStrength::KEY_SHARE {
                let chosen: Vec<Bytes> = some.iter().map(|at| keys[*at as usize].clone()).collect();
                let exist = self.check_references(&chosen, Vec::new()).await?;
                some = some.into_iter().zip(exist).filter_map(|(at, exists)| exists.then_some(at)).collect();
            }
            found.extend(some.into_iter().map(|position| at + position as usize));
            if found.len() >= limit {
                break;
            }
            at += keys.len();
        }
        Ok(found)
    }

    /// Marks the following reads as a search for rows to pass to [`Txn::lock_skip_locked`], or ends
    /// the search. A search omits rows whose commit is in flight instead of waiting for them.
    ///
    /// Under SERIALIZABLE a search is an ordinary read: the transaction may act on what it did not
    /// find, so it must see its whole snapshot and validate it.
    pub fn set_skip_locked_scan(&mut self, enabled: bool) {
        self.is_skip_locked_scan = enabled && !self.tracks_reads();
    }

    pub fn is_skip_locked_scan(&self) -> bool {
        self.is_skip_locked_scan
    }

    /// Releases an object lock before the transaction ends, or downgrades it to `retained`.
    pub async fn unlock(&mut self, key: &[u8], retained: Option<LockStrength>) -> Result<(), TxnError> {
        self.route_to_key(key)?;
        let (key, hash) = (Bytes::copy_from_slice(key), KeyHash::of(key));
        let retained = retained.map_or(StrengthSet::NONE, StrengthSet::of);
        self.release_locks(&[LockRelease { key, hash, was_observed: false, retained }]).await
    }

    /// Returns whether a leaseholder has lost this transaction's locks, for example through a lease
    /// change.
    pub fn has_lost_locks(&self) -> bool {
        self.participant.is_lost() || self.other_participants.iter().any(|state| state.participant.is_lost())
    }

    /// Fails if the transaction has lost its locks, or if this node or the leaseholder is
    /// partitioned away. Success means that the locks were held at most
    /// [`crate::LOCK_CHECK_INTERVAL`] ago.
    ///
    /// Needed by callers that send no sequenced request for a long time, such as bulk loads, and so
    /// would not notice that their locks did not survive a lease change
    /// ([`crate::leaseholder::lease::resume`]). Contacts the leaseholder at most a few times per second.
    pub async fn check_locks_held(&mut self) -> Result<(), TxnError> {
        self.check_locks(false).await
    }

    /// Like [`Txn::check_locks_held`], but success means that the locks were held when this call
    /// began. Costs one request to each remote leaseholder.
    pub async fn verify_locks(&mut self) -> Result<(), TxnError> {
        self.check_locks(true).await
    }

    async fn check_locks(&mut self, is_forced: bool) -> Result<(), TxnError> {
        if self.has_lost_locks() {
            return Err(leaseholder_changed());
        }
        if self.db.store().is_alone() && !self.participant.is_remote() {
            return Ok(());
        }
        let (ctx, participants) = self.all_participants();
        for state in participants {
            match state.participant {
                // A partitioned leaseholder keeps running until it learns of its successor, which
                // may have granted the locks to others.
                Participant::Local(local) => {
                    // Use the clock reading, not the last timestamp issued, which is old if the
                    // process was paused.
                    let now = ctx.db.store().hlc().reading();
                    local.leaseholder.confirm_read(now, &ctx.options.cancel).await?;
                }
                Participant::Remote(remote) => remote.check_alive(&ctx, state.locks, is_forced).await?,
            }
        }
        Ok(())
    }

    /// Locks `key` at the shard that owns it. `since` is the sequence number that the lock belongs
    /// to, or zero for an object lock.
    ///
    /// `reads` indicates that the caller reads the key's newest version next. If there is no
    /// snapshot yet, it is acquired after the lock is granted.
    pub(crate) async fn lock_hashed(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        since: SeqNum,
        reads: bool,
    ) -> Result<(), TxnError> {
        self.check_may_lock(strength, since)?;
        self.route_to_key(key)?;
        if self.deferred_locks.is_some() && since > 0 {
            Box::pin(self.assign_deferred_locks(true)).await?;
        }
        self.lock_at_participant(key, hash, strength, since, reads).await
    }

    #[inline]
    pub(crate) fn check_may_lock(&self, strength: LockStrength, since: SeqNum) -> Result<(), TxnError> {
        // A read-only transaction may lock objects, except for a schema change.
        let would_write =
            strength == LockStrength::SchemaChange || since > 0 && strength > LockStrength::Share;
        if self.options.read_only && would_write || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    /// Like [`Txn::lock_hashed`], but at the current participant, whichever shard owns the key.
    #[inline]
    pub(crate) async fn lock_at_participant(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        since: SeqNum,
        reads: bool,
    ) -> Result<(), TxnError> {
        let is_multi_shard = self.db.is_multi_shard();
        // Deferred object locks must be awaited here, where distributed deadlock detection runs.
        if self.locks.covers(key, hash, strength)
            && !(is_multi_shard && self.participant.has_deferred_locks())
        {
            return Ok(());
        }
        self.make_room_for_locks().await?;
        let at = if reads && self.participant.is_remote() { Some(self.locking_read().await?) } else { None };
        let key = Bytes::copy_from_slice(key);
        let TxnParts { participant, ctx, locks, .. } = self.parts();
        let ts = if is_multi_shard {
            let lock = participant.lock(&ctx, locks, (&key, hash), strength, at);
            Box::pin(with_deadlock_detection(ctx.db, ctx.options, lock)).await?
        } else {
            participant.lock(&ctx, locks, (&key, hash), strength, at).await?
        };
        locks.record_lock(key, hash, strength, since);
        match at {
            Some(_) if self.needs_snapshot => return self.adopt_snapshot(ts),
            Some(_) => (self.read_ts, self.is_snapshot_valid) = (ts.max(self.read_ts), true),
            None => {}
        }
        Ok(())
    }

    /// Chooses how a remote leaseholder reads a key that it locks.
    ///
    /// A SERIALIZABLE transaction that has read only under locks can move its snapshot without a
    /// refresh. The leaseholder may then move it when needed, which saves a second request.
    async fn locking_read(&mut self) -> Result<LockingRead, TxnError> {
        let may_move = self.options.isolation == Isolation::Serializable
            && !self.options.is_strict
            && !self.needs_snapshot
            && self.expected_catalog.is_none()
            && !self.has_read();
        let at =
            if may_move && !self.is_snapshot_valid { Timestamp::ZERO } else { self.next_read_ts().await? };
        Ok(LockingRead { at, may_move })
    }

    /// Writes the row locks as intents if there are too many in memory.
    #[inline]
    pub(crate) async fn make_room_for_locks(&mut self) -> Result<(), TxnError> {
        if self.locks.row_lock_count() < self.db.config.max_locks {
            return Ok(());
        }
        Box::pin(self.spill_locks()).await
    }

    /// Buffers a write. The key should be locked (by [`Txn::get_for_update`]) unless no other
    /// transaction can write it. A full buffer is flushed as intents first, which may wait.
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), TxnError> {
        self.write(key, BufferedValue::Value(value)).await
    }

    /// Buffers a deletion.
    pub async fn delete(&mut self, key: Bytes) -> Result<(), TxnError> {
        self.verified_keys.delete(&key, self.write_seq);
        self.write(key, BufferedValue::Deleted).await
    }

    async fn write(&mut self, key: Bytes, value: BufferedValue) -> Result<(), TxnError> {
        self.check_writable()?;
        let len = check_size(&key, value.value().map_or(0, Bytes::len))?;
        if self.buffer.bytes() + len > self.db.config.max_buffer_bytes {
            Box::pin(self.flush_buffer(false)).await?;
        }
        let hash = KeyHash::of(&key);
        self.update_read_points();
        self.buffer.write(key, hash, self.write_seq, value, &self.read_points);
        self.commit_no_earlier_than(self.statement_ts);
        Ok(())
    }

    /// Keeps the transaction's writes from committing below `ts`, which must not be ahead of this
    /// node's clock. Under SERIALIZABLE the commit then refreshes the reads up to `ts`.
    ///
    /// Every write calls this with the start of its statement, so that a historical read from
    /// before a statement never shows its effects (invariant `commit-after-last-write`). SQL adds
    /// the allocation timestamps of the sequence values, row ids and OIDs that it used (invariant
    /// `commit-after-allocation`).
    #[inline]
    pub fn commit_no_earlier_than(&mut self, ts: Timestamp) {
        self.min_commit_ts = self.min_commit_ts.max(ts);
    }

    /// Returns the timestamp that the commit must exceed, or zero if the snapshot is late enough.
    pub(crate) fn commit_floor(&self) -> Timestamp {
        if self.min_commit_ts > self.read_ts { self.min_commit_ts } else { Timestamp::ZERO }
    }

    /// Creates a savepoint at the current position.
    pub fn savepoint(&mut self) -> Savepoint {
        let local = Savepoint(self.write_seq);
        // Later writes, including those of the running statement, get a higher sequence number.
        self.write_seq = self.write_seq.checked_add(1).expect("write sequence number overflow");
        self.mark(local.0);
        local
    }

    /// Makes this unused transaction the replacement of `other`, taking over the savepoints that
    /// `other` created before its first write.
    pub fn inherit_savepoints(&mut self, other: &Txn) {
        self.write_seq = other.write_seq;
        other.marks.iter().for_each(|point| self.mark(*point));
    }

    fn mark(&mut self, point: SeqNum) {
        self.marks.push(point);
        self.read_points.0.clear();
    }

    /// Returns whether enough savepoints and views have accumulated to call [`Txn::retain_marks`].
    pub fn has_many_marks(&self) -> bool {
        self.marks.len() >= self.prune_marks_at
    }

    /// Declares that only the savepoints and views in `points` are still in use, besides the read
    /// positions of the enclosing statements. Buffered values visible only to the others may then
    /// be discarded.
    pub fn retain_marks(&mut self, points: &[Savepoint]) {
        let mut points = points.to_vec();
        if self.nesting != Nesting::TopLevel {
            points.extend(self.outer_read_seqs.iter().chain([&self.read_seq]).map(|seq| Savepoint(*seq)));
        }
        points.sort_unstable();
        self.marks.retain(|mark| points.binary_search(&Savepoint(*mark)).is_ok());
        self.marks.sort_unstable();
        self.marks.dedup();
        // If most are in use, avoid pruning again at every statement.
        self.prune_marks_at = PRUNE_MARKS_THRESHOLD.max(2 * self.marks.len());
        self.read_points.0.clear();
    }

    /// Rebuilds `read_points` if it was invalidated.
    pub(crate) fn update_read_points(&mut self) {
        if self.read_points.0.is_empty() {
            self.read_points.0.extend_from_slice(&self.marks);
            self.read_points.0.extend_from_slice(&self.outer_read_seqs);
            self.read_points.0.extend([self.read_seq, self.statement_start]);
            self.read_points.0.sort_unstable();
        }
    }

    /// Undoes all writes after `savepoint` and releases the row locks taken since, so that waiters
    /// can proceed. Keys that were written as intents stay locked until the transaction ends.
    ///
    /// Reads made after the savepoint still count. That includes versions observed under the
    /// released locks: they were protected by the lock so far, and now become ordinary reads
    /// ([`crate::leaseholder::commands::release`]).
    ///
    /// After an error, the transaction can only be rolled back: to this savepoint, to an earlier
    /// one, or completely.
    pub async fn rollback_to(&mut self, savepoint: Savepoint) -> Result<(), TxnError> {
        self.undo_writes(savepoint);
        // Visit every participant.
        for at in 0..=self.other_participants.len() {
            let released = self.locks.taken_since(savepoint.0);
            self.release_locks(&released).await?;
            if at < self.other_participants.len() {
                self.swap_participant(at);
            }
        }
        Ok(())
    }

    /// Releases or downgrades locks at the current participant before the transaction ends.
    pub(crate) async fn release_locks(&mut self, released: &[LockRelease]) -> Result<(), TxnError> {
        if released.is_empty() {
            return Ok(());
        }
        // Versions observed under the released locks become reads at `read_ts`. Zero skips this.
        let validate = self.tracks_reads() && !injected!(self.db.config.faults, forget_released);
        let read_ts = if validate { self.read_ts } else { Timestamp::ZERO };
        let TxnParts { participant, ctx, locks, earlier_reads, .. } = self.parts();
        participant.release_locks(&ctx, locks, released, read_ts, earlier_reads).await
    }

    /// Like [`Txn::rollback_to`], but keeps all locks.
    pub fn undo_writes(&mut self, savepoint: Savepoint) {
        self.buffer.rollback_to(savepoint.0);
        self.verified_keys.clear();
        self.has_undone_writes = true;
        if let Some(intents) = &mut self.intents {
            intents.ignore(savepoint.0 + 1, self.write_seq);
        }
        self.marks.retain(|mark| *mark <= savepoint.0);
        self.reads.rollback_checked_spans(savepoint.0);
        self.earlier_reads.rollback_checked_spans(savepoint.0);
        for state in &mut self.other_participants {
            state.reads.rollback_checked_spans(savepoint.0);
            state.earlier_reads.rollback_checked_spans(savepoint.0);
        }
        self.increments.retain(|increment| increment.seq <= savepoint.0);
        self.deferred_items.retain(|item| item.seq <= savepoint.0);
        for item in &mut self.deferred_items {
            item.done = item.done.filter(|seq| *seq <= savepoint.0);
        }
        self.read_points.0.clear();
        self.write_seq = self.write_seq.checked_add(1).expect("write sequence number overflow");
    }

    /// Discards prefetched rows, because data is about to be bulk-loaded at this transaction's
    /// snapshot ([`Db::load`]). The caller must not read that data until the load is complete.
    pub fn expect_loads(&mut self) {
        let others = self.other_participants.iter_mut().map(|state| &mut state.participant);
        for remote in others.chain([&mut self.participant]).filter_map(Participant::as_remote) {
            remote.discard_prefetched();
        }
    }

    /// Returns whether the transaction may have locked, written or deleted any of `keys`, which are
    /// ascending. Such keys must not be bulk-loaded, because the commit relies on the versions
    /// observed for them.
    pub fn may_have_touched<'k>(&self, mut keys: impl DoubleEndedIterator<Item = &'k [u8]> + Clone) -> bool {
        let mut ends = keys.clone();
        let Some(first) = ends.next() else { return false };
        let end = next_key(ends.next_back().unwrap_or(first));
        let overlaps_buffer = self.buffer.range(first, &end, SeqNum::MAX).next().is_some();
        let is_buffered = |key: &[u8]| overlaps_buffer && self.buffer.get(key, SeqNum::MAX).is_some();
        let may_hold = |key: &[u8]| {
            self.participant.may_hold(key)
                || self.other_participants.iter().any(|state| state.participant.may_hold(key))
        };
        let locks =
            self.locks.iter().chain(self.other_participants.iter().flat_map(|state| state.locks.iter()));
        let locked: BTreeSet<&[u8]> =
            locks.map(|lock| &lock.key[..]).filter(|key| in_span(key, first, &end)).collect();
        keys.any(|key| is_buffered(key) || may_hold(key) || locked.contains(key))
    }

    /// Queues work to be done before the commit. Rolling back to an earlier savepoint removes it.
    pub fn defer(&mut self, payload: Arc<dyn Any + Send + Sync>) {
        self.deferred_items.push(DeferredItem { seq: self.write_seq, done: None, payload });
    }

    /// Returns the deferred items that are not done yet, oldest first.
    pub fn deferred_items(&self) -> impl Iterator<Item = &Arc<dyn Any + Send + Sync>> {
        self.deferred_items.iter().filter(|item| item.done.is_none()).map(|item| &item.payload)
    }

    /// Marks the deferred items that match `is_done` as done. Rolling back to an earlier savepoint
    /// makes them pending again.
    pub fn mark_deferred_done(&mut self, is_done: impl Fn(&Arc<dyn Any + Send + Sync>) -> bool) {
        for item in
            self.deferred_items.iter_mut().filter(|item| item.done.is_none() && is_done(&item.payload))
        {
            item.done = Some(self.write_seq);
        }
    }

    pub fn has_writes(&self) -> bool {
        !self.buffer.is_empty() || self.intents.is_some()
    }

    /// Commits and returns the commit timestamp, or the read timestamp if nothing was written.
    /// After any error except `Ambiguous`, the transaction is rolled back.
    ///
    /// Cancellation ends the wait for an in-flight commit after a grace period. The outcome is then
    /// unknown.
    pub async fn commit(&mut self) -> Result<Timestamp, TxnError> {
        let result = self.try_commit().await;
        self.rollback().await;
        result
    }

    /// Like [`Txn::commit`], but a conflict leaves the transaction open for [`Txn::restart`] or
    /// [`Txn::rollback`].
    pub async fn try_commit(&mut self) -> Result<Timestamp, TxnError> {
        let result = match self.check_running() {
            Ok(()) => self.commit_writes().await,
            Err(canceled) => Err(canceled),
        };
        match &result {
            Ok(_) => self.write_candidates.committed(),
            Err(TxnError::Retry { .. }) if self.intents.is_none() => return result,
            // The leaseholder may be unreachable, so clean up in the background.
            Err(TxnError::Ambiguous(_)) if self.participant.is_remote() => {}
            Err(_) => self.abort().await,
        }
        self.intents = None;
        self.finish();
        result
    }

    /// Like [`Txn::try_commit`], but returns as soon as the commit is durable. The caller should
    /// acknowledge it to the client and then promptly await the remaining work ([`PostCommit`]).
    pub async fn commit_with_early_ack(&mut self) -> Result<Option<PostCommit>, TxnError> {
        if let Participant::Local(local) = &mut self.participant {
            local.early_ack = true;
        }
        self.try_commit().await?;
        Ok(self.post_commit.take())
    }

    /// Resets the transaction after a conflict, including one at commit. Discards its reads and
    /// writes; the next read acquires a new snapshot. Keeps its locks, so that the rows that caused
    /// the conflict cannot change again.
    ///
    /// Returns false if the locks are lost or the transaction has written intents. The caller then
    /// needs a new transaction.
    pub fn restart(&mut self) -> bool {
        if self.finished
            || self.intents.is_some()
            || !self.strong_locks_cover_all_shards()
            || !self.participant.restart()
        {
            return false;
        }
        for state in &mut self.other_participants {
            if !state.participant.restart() {
                return false;
            }
            state.reads.clear();
            state.earlier_reads.clear();
        }
        self.reads.clear();
        self.earlier_reads.clear();
        self.outer_read_seqs.clear();
        self.undo_writes(Savepoint::START);
        self.nesting = Nesting::TopLevel;
        (self.validates_scans, self.is_skip_locked_scan, self.has_view) = (false, false, false);
        (self.deferred_locks, self.is_single_row) = (None, false);
        (self.expected_catalog, self.needs_snapshot, self.statement_has_read) = (None, true, false);
        true
    }

    /// Returns whether the transaction holds row locks, as opposed to object locks only.
    pub fn has_locked_rows(&self) -> bool {
        self.locks.row_lock_count() > 0
            || self.other_participants.iter().any(|state| state.locks.row_lock_count() > 0)
    }

    /// Aborts the transaction at all participants.
    async fn abort(&mut self) {
        let TxnParts { participant, ctx, .. } = self.parts();
        participant.abort(&ctx).await;
        if !self.other_participants.is_empty() {
            Box::pin(self.abort_other_participants()).await;
        }
    }

    async fn abort_other_participants(&mut self) {
        let (ctx, participants) = self.all_participants();
        join_all(participants.into_iter().skip(1).map(|state| state.participant.abort(&ctx))).await;
    }

    async fn commit_writes(&mut self) -> Result<Timestamp, TxnError> {
        if self.has_writes() && !self.commit_floor().is_zero() {
            // Requests carry this clock, so every leaseholder's clock passes the floor. That is
            // enough for commits that take the current time, such as those of intents.
            self.db.store().hlc().observe(self.min_commit_ts);
        }
        if self.options.is_strict {
            Box::pin(self.try_advance_to_now()).await?;
        }
        if self.intents.is_some() {
            return Box::pin(self.commit_intents()).await;
        }
        // A strict transaction checks foreign keys at its snapshot, so undone writes cannot have
        // seen newer keys.
        let must_recheck_references =
            self.read_ts != self.start_ts || self.has_undone_writes && !self.options.is_strict;
        if self.buffer.is_empty() && must_recheck_references && self.tracks_reads() {
            Box::pin(self.validate_references_at_snapshot()).await?;
        }
        if self.db.is_multi_shard() {
            return Box::pin(self.commit_multi_shard()).await;
        }
        if self.buffer.is_empty() {
            // A remote leaseholder serves reads even if it has lost the transaction's table locks,
            // so confirm those.
            let has_tables = self.participant.is_remote()
                && self.locks.iter().any(|lock| self.db.is_catalog_lock(&lock.key));
            let confirm_at =
                if has_tables || self.has_locked_reads() { self.highest_read_ts() } else { Timestamp::ZERO };
            let TxnParts { participant, ctx, locks, .. } = self.parts();
            participant.end(&ctx, locks, confirm_at).await?;
            return Ok(self.read_ts);
        }
        let entries = self.buffer.take();
        let writes = self.build_key_writes(entries);
        self.commit_single_shard(writes).await
    }

    /// Commits `keys`, which are ascending and not empty, at the current participant only.
    pub(crate) async fn commit_single_shard(&mut self, keys: Vec<KeyWrite>) -> Result<Timestamp, TxnError> {
        if self.participant.is_remote() {
            self.use_local_snapshot_if_unused().await?;
        }
        let read_ts = self.snapshot().await?;
        let (identity, floor) = (self.new_identity(keys[0].key.clone()), self.commit_floor());
        self.earlier_reads.append(&mut self.reads);
        let TxnParts { participant, ctx, locks, earlier_reads, .. } = self.parts();
        participant.commit(&ctx, locks, earlier_reads, CommitWrites { identity, read_ts, floor, keys }).await
    }

    /// Avoids a snapshot request at commit if the last READ COMMITTED statement read nothing.
    /// Nothing will be read at that snapshot and the commit does not depend on it, so the local
    /// clock is good enough.
    pub(crate) async fn use_local_snapshot_if_unused(&mut self) -> Result<(), TxnError> {
        let is_unused = self.options.isolation == Isolation::ReadCommitted && self.needs_snapshot;
        if !is_unused || self.start_ts.is_zero() || self.expected_catalog.is_some() {
            return Ok(());
        }
        self.ensure_pinned().await?;
        let now = self.db.now().await?;
        self.adopt_snapshot(now)
    }

    /// Pairs the current participant's buffered writes with the versions observed under their
    /// locks.
    pub(crate) fn build_key_writes(
        &self,
        entries: impl IntoIterator<Item = (Bytes, BufferEntry)>,
    ) -> Vec<KeyWrite> {
        let writes = entries.into_iter().map(|(key, entry)| {
            let lock = self.locks.find(&key, entry.hash);
            KeyWrite {
                hash: entry.hash,
                locked: lock.is_some_and(|lock| lock.allows(&entry.values)),
                values: entry.values,
                observed: lock.and_then(|lock| lock.observed.clone()),
                key,
            }
        });
        writes.collect()
    }

    /// Creates a transaction identity anchored at one of its keys.
    pub(crate) fn new_identity(&self, anchor: Bytes) -> TxnIdentity {
        // `start_ts` tells the leaseholder whether the marker of a resent commit may have been
        // collected, so keep it recent (invariant `apply-at-most-once`).
        let recent = self.db.store().hlc().reading().sub_micros(self.db.config.marker_lag_micros / 2);
        TxnIdentity { txn_id: new_txn_id(&self.db), anchor, start_ts: self.start_ts.max(recent) }
    }

    /// Rolls back and releases all locks, unless it has ended already.
    pub async fn rollback(&mut self) {
        if !self.finished {
            self.abort().await;
            self.finish();
        }
    }

    /// Releases all in-memory state.
    fn finish(&mut self) {
        self.finished = true;
        self.post_commit = self.participant.close(&self.locks);
        for mut state in self.other_participants.drain(..) {
            drop(state.participant.close(&state.locks));
            if let Some(pin) = state.pin.take() {
                state.participant.snapshot_registry().unpin(pin);
            }
        }
        self.locks.take();
        self.write_candidates.clear();
        self.buffer.take();
        self.reads.clear();
        self.earlier_reads.clear();
        if let Some(pin) = self.pin.take() {
            self.snapshot_registry().unpin(pin);
        }
    }

    /// Returns the current participant's registry of pinned snapshots.
    #[inline]
    pub(crate) fn snapshot_registry(&self) -> &SnapshotRegistry {
        self.participant.snapshot_registry()
    }

    pub(crate) fn check_writable(&self) -> Result<(), TxnError> {
        self.check_running()?;
        if self.options.read_only || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn check_running(&self) -> Result<(), TxnError> {
        assert!(!self.finished, "transaction used after it finished");
        if self.options.cancel.is_canceled() { Err(TxnError::Canceled) } else { Ok(()) }
    }

    /// Returns whether reads are recorded, to be refreshed when the timestamp moves.
    #[inline]
    pub fn tracks_reads(&self) -> bool {
        self.options.isolation == Isolation::Serializable && self.options.as_of.is_none()
    }

    /// Returns a read timestamp that is valid at the current participant, acquiring or moving it if
    /// necessary.
    #[inline]
    pub(crate) async fn snapshot(&mut self) -> Result<Timestamp, TxnError> {
        if !self.needs_snapshot && self.is_snapshot_valid {
            return Ok(self.read_ts);
        }
        self.acquire_snapshot().await
    }

    async fn acquire_snapshot(&mut self) -> Result<Timestamp, TxnError> {
        self.check_running()?;
        if self.db.is_multi_shard() && self.options.as_of.is_none() {
            return Box::pin(self.acquire_multi_shard_snapshot()).await;
        }
        if let Some(as_of) = self.options.as_of {
            let now = self.db.now().await?;
            if as_of > now {
                return Err(TxnError::Unavailable(format!("AS OF SYSTEM TIME {as_of} lies in the future")));
            }
            // This can run a second time after a cursor's first read ([`Txn::leave_view`]).
            if self.pin.is_none() {
                let pin = self.snapshot_registry().pin_at(as_of);
                let pin = pin.map_err(|threshold| TxnError::SnapshotTooOld { read_ts: as_of, threshold })?;
                self.pin = Some(pin);
            }
            self.set_snapshot(as_of);
        } else if self.uses_remote_snapshot() {
            self.ensure_pinned().await?;
            let parts = self.parts();
            let remote = parts.participant.as_remote().expect("the participant is remote");
            let ts = Box::pin(remote.acquire_snapshot(&parts.ctx)).await?;
            self.adopt_snapshot(ts)?;
        } else {
            let ts = self.acquire_local_snapshot().await?;
            if let Some(local) = self.participant.as_local() {
                local.leaseholder.lease()?;
                if self.needs_global_snapshot() {
                    // The first read may go to a shard that a later leaseholder has split off, so
                    // confirm the lease now.
                    local.leaseholder.confirm_read(ts, &self.options.cancel).await?;
                }
                local.leaseholder.check_catalog_version(self.db.node, self.expected_catalog)?;
            }
            self.set_snapshot(ts);
        }
        Ok(self.read_ts)
    }

    /// Returns whether the snapshot comes from a remote leaseholder, whose clock is above all
    /// commits that it has acknowledged.
    fn uses_remote_snapshot(&self) -> bool {
        let draws = self.options.as_of.is_none() && !injected!(self.db.config.faults, own_snapshots);
        self.participant.is_remote()
            && draws
            && (!self.db.is_multi_shard() || self.needs_snapshot && !self.needs_global_snapshot())
    }

    /// Returns the timestamp for the next read. Zero means that the participant acquires the
    /// snapshot as part of that read; the caller must then call [`Txn::adopt_snapshot`].
    #[inline]
    pub(crate) async fn next_read_ts(&mut self) -> Result<Timestamp, TxnError> {
        if !self.needs_snapshot && self.is_snapshot_valid {
            return Ok(self.read_ts);
        }
        if !self.uses_remote_snapshot() {
            return self.acquire_snapshot().await;
        }
        self.check_running()?;
        self.ensure_pinned().await?;
        Ok(Timestamp::ZERO)
    }

    /// Adopts a snapshot that a remote leaseholder acquired. The request reported an earlier
    /// timestamp that is pinned here, so nothing that the snapshot needs has been collected.
    pub(crate) fn adopt_snapshot(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        let pin = self.pin.as_ref().expect("a timestamp is pinned before a snapshot is requested");
        if !self.keeps_pin() && !self.snapshot_registry().repin_above(pin, ts) || ts <= self.read_ts {
            return Err(malformed());
        }
        self.set_snapshot(ts);
        let everywhere = self.is_snapshot_global();
        self.other_participants.iter_mut().for_each(|state| state.is_snapshot_valid = everywhere);
        self.is_snapshot_valid = true;
        Ok(())
    }

    /// Pins the current time, unless a timestamp is pinned already.
    pub(crate) async fn ensure_pinned(&mut self) -> Result<(), TxnError> {
        while self.pin.is_none() {
            let hlc = self.db.store().hlc();
            match self.snapshot_registry().pin_new(|| hlc.try_now()) {
                Some((pin, _)) => self.pin = Some(pin),
                None => {
                    self.db.store().now().await.map_err(store_unavailable)?;
                }
            }
        }
        Ok(())
    }

    /// Takes a snapshot from this node's clock and pins it.
    async fn acquire_local_snapshot(&mut self) -> Result<Timestamp, TxnError> {
        let db = Arc::clone(&self.db);
        let hlc = db.store().hlc();
        loop {
            let keeps_pin = self.keeps_pin();
            let live = self.participant.snapshot_registry();
            let drawn = match &self.pin {
                Some(_) if keeps_pin => hlc.try_now(),
                Some(pin) => live.repin_new(pin, || hlc.try_now()),
                None => live.pin_new(|| hlc.try_now()).map(|(pin, ts)| {
                    self.pin = Some(pin);
                    ts
                }),
            };
            if let Some(drawn) = drawn {
                return Ok(drawn);
            }
            // Raises the clock's durable bound.
            db.now().await?;
        }
    }

    /// Sets the snapshot to `ts`, which must be pinned.
    pub(crate) fn set_snapshot(&mut self, ts: Timestamp) {
        self.read_ts = ts;
        if self.start_ts.is_zero() {
            self.start_ts = ts;
        }
        self.needs_snapshot = false;
    }

    /// Returns the highest snapshot that any read used. The locks must have been held up to it.
    pub(crate) fn highest_read_ts(&self) -> Timestamp {
        self.read_ts.max(self.max_nested_read_ts)
    }

    /// Returns whether the pin must stay in place when the snapshot moves.
    pub(crate) fn keeps_pin(&self) -> bool {
        self.has_view || self.has_locked_reads()
    }

    /// Returns whether the commit will check for changes since some lock was taken. If so, the pin
    /// must not follow the snapshot, or that history could be collected.
    fn has_locked_reads(&self) -> bool {
        self.locks.iter().any(|lock| lock.observed.is_some())
    }

    /// Returns whether any read must be refreshed when the snapshot moves.
    fn has_read(&self) -> bool {
        !self.reads.is_empty()
            || !self.earlier_reads.is_empty()
            || self
                .other_participants
                .iter()
                .any(|state| !state.reads.is_empty() || !state.earlier_reads.is_empty())
    }

    /// Advances a SERIALIZABLE snapshot to `min_ts`, or to the current time, provided that no read
    /// has changed up to there.
    ///
    /// If there are reads to refresh, it goes no further than `min_ts`, so that later commits
    /// cannot cause a conflict.
    pub(crate) async fn advance_snapshot(&mut self, min_ts: Option<Timestamp>) -> Result<(), TxnError> {
        if self.needs_snapshot {
            return self.acquire_snapshot().await.map(|_| ());
        }
        let upto = match min_ts {
            _ if self.expected_catalog.is_some() && self.db.is_multi_shard() => {
                Box::pin(self.get_shard_timestamp(false)).await?
            }
            Some(min_ts) if self.has_read() => min_ts,
            _ => self.db.now().await?,
        };
        if self.db.is_multi_shard() {
            return Box::pin(self.refresh_all_participants(upto)).await;
        }
        let after = self.read_ts;
        let TxnParts { participant, ctx, earlier_reads, reads, .. } = self.parts();
        participant.refresh(&ctx, [earlier_reads, reads], (after, upto)).await?;
        if !self.has_locked_reads() {
            self.snapshot_registry().repin_at(self.pin.as_ref().expect("a snapshot is pinned"), upto);
        }
        self.read_ts = upto;
        Ok(())
    }
}

/// Generates a random, unique transaction id.
pub(crate) fn new_txn_id(db: &Db) -> TxnId {
    let rng = &db.store().env().rng;
    let mut txn_id = [0; 16];
    txn_id[..8].copy_from_slice(&rng.next_u64().to_be_bytes());
    txn_id[8..].copy_from_slice(&rng.next_u64().to_be_bytes());
    txn_id
}

/// Returns the size of a write, or an error if it exceeds the limits.
pub(crate) fn check_size(key: &[u8], value_len: usize) -> Result<usize, TxnError> {
    let len = key.len() + value_len;
    if len > MAX_WRITE_BYTES || key.len() > MAX_KEY_BYTES {
        return Err(TxnError::TooLarge(format!(
            "a row or index entry of {len} bytes (key: {}) exceeds the limit of {MAX_WRITE_BYTES} (key: {MAX_KEY_BYTES})",
            key.len()
        )));
    }
    Ok(len)
}

impl Drop for Txn {
    fn drop(&mut self) {
        if !self.finished {
            self.finish();
        }
    }
}
