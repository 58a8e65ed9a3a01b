//! The transaction handle: what SQL holds of a transaction, and its life from the first read to the
//! commit. Reads are in [`crate::gateway::read`], large transactions in [`crate::gateway::intents`], and those that have to do with
//! several leaseholders in [`crate::gateway::sides`].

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

use crate::gateway::buffer::{Entry, Points, WriteBuffer, Written};
use crate::gateway::catalog::{AllKeys, PutOff};
use crate::gateway::circles::unless_in_circle;
use crate::gateway::counters::Increment;
use crate::gateway::held_locks::{HeldLocks, Released};
use crate::gateway::intents::Intents;
use crate::gateway::participant::{LockingRead, Participant, Parts, Writes};
use crate::gateway::read_set::ReadSet;
use crate::gateway::references::Certain;
use crate::gateway::rest::Rest;
use crate::gateway::sides::Side;
use crate::gateway::turns::Prospects;
use crate::leaseholder::admit::behind;
use crate::leaseholder::commit::{KeyWrite, TxnIdentity, changed_leaseholder, concurrent_update};
use crate::leaseholder::live::{LiveTxns, Pin};
use crate::leaseholder::lock::Wanted;
use crate::leaseholder::propose::no_timestamp;
use crate::leaseholder::slot::KeyHash;
use crate::leaseholder::watched::Watch;
use crate::strength::Strengths;
use crate::wire::convert::malformed;
use crate::{Db, LockStrength, TxnError};

/// Largest key and value together (R8): a write must fit a command with room for its frame.
pub const MAX_WRITE_BYTES: usize = (4 << 20) - (128 << 10);

/// Longest key: it is stored in several places and copied often.
pub const MAX_KEY_BYTES: usize = 64 << 10;

/// Savepoints and views that are kept before it is asked which of them are still of use.
const MANY_POINTS: usize = 16;

/// A value as read: owned bytes.
pub type Value = Bytes;

/// SQL's isolation levels (READ UNCOMMITTED is READ COMMITTED).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Isolation {
    /// A snapshot per statement.
    ReadCommitted,
    /// One snapshot; write-write conflicts fail.
    RepeatableRead,
    /// As if one after the other.
    #[default]
    Serializable,
}

/// Set from outside to cancel the running statement; checked at every wait and every chunk of a
/// scan.
#[derive(Clone, Default)]
pub struct CancelToken {
    flag: Arc<AtomicBool>,
    notify: Arc<tokio::sync::Notify>,
}

impl CancelToken {
    /// Cancels; wakes a waiting statement.
    pub fn cancel(&self) {
        self.flag.store(true, std::sync::atomic::Ordering::SeqCst);
        self.notify.notify_waiters();
    }

    /// Whether canceled since the last [`CancelToken::reset`].
    pub fn is_canceled(&self) -> bool {
        self.flag.load(std::sync::atomic::Ordering::SeqCst)
    }

    /// Forgets an earlier cancellation: a new statement begins.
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

/// How a transaction begins.
#[derive(Clone, Default)]
pub struct TxnOptions {
    /// Isolation level.
    pub isolation: Isolation,
    /// Writes are refused.
    pub read_only: bool,
    /// `AS OF SYSTEM TIME`: reads at this timestamp, read-only.
    pub as_of: Option<Timestamp>,
    /// Who to name in conflict messages. Transactions of one session that are open at once have it in common, and are one
    /// where a deadlock is looked for; zero: nobody's.
    pub session: u64,
    /// Cancellation of the session's running statement.
    pub cancel: CancelToken,
    /// `lock_timeout`; none: wait for ever (deadlocks are found).
    pub lock_timeout: Option<Duration>,
    /// It fails where PostgreSQL would, though it might get past that: its snapshot does not move past a row that it wants to
    /// change, and it commits above others' snapshots where it can ([`crate::gateway::foresight`]).
    pub is_strict: bool,
    /// Its locks are to outlive a lease of this node, too: it asks a leaseholder here by messages, as one elsewhere, which takes longer
    /// ([`crate::leaseholder::resume`]).
    pub is_lasting: bool,
}

/// A scan of `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// First key.
    pub start: Bytes,
    /// First key not scanned.
    pub end: Bytes,
    /// Descending.
    pub reverse: bool,
}

/// A point to which writes can be rolled back (R13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Savepoint(pub SeqNum);

impl Savepoint {
    /// Before all writes.
    pub const START: Savepoint = Savepoint(0);
}

/// Where a statement reads that goes on after others (R13): a portal fetched in pieces.
#[derive(Clone, Copy, Debug)]
pub struct View {
    seq: SeqNum,
    /// The statement's own snapshot, at READ COMMITTED; at the other levels it is the transaction's,
    /// wherever that moves.
    snapshot: Option<Timestamp>,
}

impl View {
    /// Up to where it sees the transaction's own writes.
    pub fn point(&self) -> Savepoint {
        Savepoint(self.seq)
    }
}

/// Something that the user of a transaction has to see to before the commit, numbered like a write.
struct Note {
    seq: SeqNum,
    /// It was seen to at this number.
    done: Option<SeqNum>,
    what: Arc<dyn Any + Send + Sync>,
}

/// Where reads stood before [`Txn::enter`].
#[must_use = "reads must return to where they stood"]
pub struct Left {
    read_seq: SeqNum,
    read_ts: Timestamp,
    wants_snapshot: bool,
    statement_has_read: bool,
}

/// What the running statement goes on with when those inside of it are through ([`Txn::leave_statement`]).
#[must_use = "the statement must go on where it was"]
pub struct Around {
    left: Left,
    inside: Inside,
    passes_over: bool,
}

/// Whether statements run inside of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Inside {
    /// No.
    Nothing,
    /// Each sees what was written before it, and what others have committed if the isolation level says so.
    Statement,
    /// They see what the one around them does.
    Frozen,
}

/// A transaction: buffered writes, locks, and the spans it read. Dropping it unfinished rolls it
/// back.
pub struct Txn {
    pub(crate) db: Arc<Db>,
    /// Whose leaseholder it deals with now: fields up to the read set are of that side ([`crate::gateway::sides`]).
    pub(crate) captain: RangeId,
    /// Who does what it asks for.
    pub(crate) participant: Participant,
    /// Its other sides.
    pub(crate) aside: Vec<Side>,
    /// The snapshot can be read at this side.
    pub(crate) is_readable: bool,
    pub(crate) options: TxnOptions,
    pub(crate) finished: bool,
    /// Zero until the first operation.
    pub(crate) read_ts: Timestamp,
    /// The first read timestamp; zero until there is one.
    pub(crate) start_ts: Timestamp,
    /// The highest snapshot that it has left for an earlier one, or for none.
    left_ts: Timestamp,
    /// When the latest statement began that reads at an older snapshot; zero if there was none.
    pub(crate) statement_ts: Timestamp,
    /// Lower bound of the commit timestamp ([`Txn::commit_no_earlier_than`]). Only grows.
    min_commit_ts: Timestamp,
    /// Keeps `read_ts`, and what was seen under locks before it, from being collected.
    pub(crate) pin: Option<Pin>,
    /// What others may have committed into the watched span before a snapshot that is of use.
    pub(crate) expected: Option<Watch>,
    /// Objects that are locked with the next row, where there are several crews.
    pub(crate) put_off: Option<PutOff>,
    /// The crews that there were when it first asked for a strong lock ([`crate::gateway::catalog`]).
    pub(crate) locked_over: Option<AllKeys>,
    /// READ COMMITTED: the running statement's snapshot may move ([`Txn::works_on_one_row`]).
    pub(crate) is_of_one_row: bool,
    /// SERIALIZABLE: the snapshot need not move at any crew ([`Txn::fix_snapshot`]).
    pub(crate) is_fixed: bool,
    /// READ COMMITTED: the next read draws a new snapshot.
    pub(crate) wants_snapshot: bool,
    /// READ COMMITTED: a statement's snapshot is still read, so that the pin stays where it is.
    pub(crate) has_view: bool,
    /// Number of what is written now.
    pub(crate) write_seq: SeqNum,
    /// Reads see own writes up to it.
    pub(crate) read_seq: SeqNum,
    /// Writes of the running statement have higher numbers.
    pub(crate) statement_start: SeqNum,
    /// Savepoints and views.
    marks: Vec<SeqNum>,
    /// With so many of them it is worth it to ask which are still of use.
    many_marks: usize,
    /// It has taken writes back: what they referred to may be newer than the snapshot.
    has_gone_back: bool,
    /// The same with where the running statement reads and begins: kept as long as they stay.
    pub(crate) points: Points,
    /// The running statement has read something at its snapshot.
    pub(crate) statement_has_read: bool,
    inside: Inside,
    /// Where the statements around the running one read.
    around: Vec<SeqNum>,
    pub(crate) buffer: WriteBuffer,
    /// What earlier statements read.
    pub(crate) earlier_reads: ReadSet,
    /// What the running statement read.
    pub(crate) reads: ReadSet,
    /// Keys that were referred to, and exist.
    pub(crate) certain: Certain,
    pub(crate) locks: HeldLocks,
    /// What its client was told and may change.
    pub(crate) prospects: Prospects,
    /// What has outgrown the buffer.
    pub(crate) intents: Option<Box<Intents>>,
    pub(crate) rows_since_yield: usize,
    pub(crate) scratch: Vec<u8>,
    /// What has to be seen to before the commit.
    notes: Vec<Note>,
    /// See [`Txn::increment`].
    pub(crate) increments: Vec<Increment>,
    /// Scans are remembered whatever the isolation level.
    pub(crate) remembers_looks: bool,
    /// Reads skip keys that are being committed ([`Txn::pass_over`]).
    passes_over: bool,
    /// How often [`Txn::foresee`] has gone through what was read.
    pub(crate) foreseen: u8,
    /// See [`Txn::refused`].
    refused: Option<(Bytes, LockStrength)>,
    /// What its commit has left to do.
    rest: Option<Rest>,
}

impl Txn {
    pub(crate) fn new(db: Arc<Db>, options: TxnOptions) -> Txn {
        Txn {
            captain: FIRST_RANGE,
            participant: Participant::new(&db, &options),
            aside: Vec::new(),
            is_readable: true,
            db,
            options,
            finished: false,
            read_ts: Timestamp::ZERO,
            start_ts: Timestamp::ZERO,
            left_ts: Timestamp::ZERO,
            statement_ts: Timestamp::ZERO,
            min_commit_ts: Timestamp::ZERO,
            pin: None,
            expected: None,
            put_off: None,
            locked_over: None,
            is_of_one_row: false,
            is_fixed: false,
            wants_snapshot: true,
            has_view: false,
            write_seq: 1,
            read_seq: 0,
            statement_start: 0,
            marks: Vec::new(),
            many_marks: MANY_POINTS,
            has_gone_back: false,
            points: Points::default(),
            statement_has_read: false,
            inside: Inside::Nothing,
            around: Vec::new(),
            buffer: WriteBuffer::default(),
            earlier_reads: ReadSet::default(),
            reads: ReadSet::default(),
            certain: Certain::default(),
            locks: HeldLocks::default(),
            prospects: Prospects::default(),
            intents: None,
            rows_since_yield: 0,
            scratch: Vec::new(),
            notes: Vec::new(),
            increments: Vec::new(),
            remembers_looks: false,
            passes_over: false,
            foreseen: 0,
            refused: None,
            rest: None,
        }
    }

    /// From now on, writes are refused or not.
    pub fn set_read_only(&mut self, read_only: bool) {
        self.options.read_only = read_only;
    }

    /// For one that has neither read nor written. It keeps what it has locked.
    pub fn set_isolation(&mut self, isolation: Isolation) {
        self.options.isolation = isolation;
    }

    /// See [`TxnOptions::is_strict`]; from now on.
    pub fn set_strict(&mut self, is_strict: bool) {
        self.options.is_strict = is_strict;
    }

    /// Whether it is strict, and has one snapshot for all its statements.
    pub fn keeps_to_snapshot(&self) -> bool {
        self.options.is_strict && self.options.isolation != Isolation::ReadCommitted
    }

    /// What cancels its statements.
    pub fn cancel_token(&self) -> &CancelToken {
        &self.options.cancel
    }

    /// `lock_timeout` from the next request on; zero: nobody is waited for. Returns what it was.
    pub fn set_lock_timeout(&mut self, timeout: Option<Duration>) -> Option<Duration> {
        let aside = self.aside.iter_mut().map(|side| &mut side.participant);
        for there in std::iter::once(&mut self.participant).chain(aside).filter_map(Participant::there) {
            there.set_lock_timeout(timeout);
        }
        std::mem::replace(&mut self.options.lock_timeout, timeout)
    }

    /// Goes to where the leaseholder is now, if it has done nothing elsewhere.
    fn rebind(&mut self) {
        let is_elsewhere = match self.participant.here() {
            Some(here) => here.leaseholder.is_over(),
            None => self.captain == FIRST_RANGE && self.db.has_lease(),
        };
        if is_elsewhere && !self.has_begun() {
            self.captain = FIRST_RANGE;
            self.participant = Participant::new(&self.db, &self.options);
        }
    }

    /// Whether it has read, locked or written anything.
    pub(crate) fn has_begun(&self) -> bool {
        self.pin.is_some()
            || self.has_writes()
            || self.locks.iter().next().is_some()
            || !self.aside.is_empty()
            || self.participant.has_begun()
    }

    /// What other gateways have committed into the watched span, as the leaseholder said with its last answer to
    /// this transaction. Where one of several has told of something new, it is no watch that was ever asked for.
    pub fn watch(&self) -> Watch {
        if self.db.is_apart() { self.watch_over_crews() } else { self.participant.watch(&self.db) }
    }

    /// A snapshot that is drawn or moved from now on is of use only if others have committed to the watched span
    /// what `watch` says and nothing is in flight there; else the operation that needs it fails
    /// ([`TxnError::Stale`]). So what was read of the span at that watch holds at that snapshot.
    pub fn expect(&mut self, watch: Watch) {
        self.expected = Some(watch);
    }

    /// The timestamp at which this transaction (READ COMMITTED: this statement) reads; chosen now
    /// if it was not yet.
    pub async fn read_ts(&mut self) -> Result<Timestamp, TxnError> {
        self.snapshot().await
    }

    /// The timestamp at which this transaction (READ COMMITTED: this statement) reads, if it was chosen.
    pub fn drawn(&self) -> Option<Timestamp> {
        (!self.wants_snapshot).then_some(self.read_ts)
    }

    /// A statement begins: its reads see what was written before it and not what it writes itself
    /// (Halloween protection); READ COMMITTED takes a new snapshot. Remembers where
    /// [`Txn::restart_statement`] goes back to.
    pub async fn begin_statement(&mut self) -> Result<(), TxnError> {
        self.check_running()?;
        // The other levels commit at the current time, and a snapshot that is still to be
        // acquired will be later than this moment.
        if !self.wants_snapshot && self.remembers_reads() {
            self.statement_ts = self.db.store().hlc().reading();
        }
        if self.inside != Inside::Nothing {
            self.begin_part();
            return Ok(());
        }
        if self.start_ts.is_zero() && !self.db.store().is_alone() {
            self.rebind();
        }
        self.earlier_reads.append(&mut self.reads);
        for side in &mut self.aside {
            side.earlier_reads.append(&mut side.reads);
        }
        self.step();
        self.statement_start = self.read_seq;
        self.points.0.clear();
        (self.statement_has_read, self.is_of_one_row) = (false, false);
        if self.options.isolation == Isolation::ReadCommitted
            && self.options.as_of.is_none()
            && (self.read_ts.is_zero() || !injected!(self.db.config.faults, one_snapshot))
        {
            self.wants_snapshot = true;
        }
        Ok(())
    }

    /// The statement that has just begun reads one row by its key, and nothing else unless it has locked it: so nobody can tell
    /// if its snapshot moves on the way, and READ COMMITTED need not draw it at all crews.
    #[inline]
    pub fn works_on_one_row(&mut self) {
        let is_own_snapshot = self.wants_snapshot && !self.has_view && self.inside == Inside::Nothing;
        self.is_of_one_row = self.options.isolation == Isolation::ReadCommitted && is_own_snapshot;
    }

    /// A part of the running statement begins as if it were one of its own: it sees what the others have written, and READ
    /// COMMITTED takes a new snapshot. But [`Txn::restart_statement`] goes back to where the whole of it began.
    pub fn begin_part(&mut self) {
        if self.inside == Inside::Frozen {
            return;
        }
        self.step();
        if self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            self.wants_snapshot = true;
            (self.statement_has_read, self.is_of_one_row) = (false, false);
        }
    }

    /// Statements follow that are part of the running one: functions that it calls have them. They begin like others
    /// ([`Txn::begin_statement`]), but what is to be done again after a conflict is the whole statement around them, so
    /// that their reads and writes count as its own. `frozen`: they see what that one does, and nothing newer.
    pub fn enter_statement(&mut self, frozen: bool) -> Around {
        let left = Left {
            read_seq: self.read_seq,
            read_ts: self.read_ts,
            wants_snapshot: self.wants_snapshot,
            statement_has_read: self.statement_has_read,
        };
        // The snapshot is read again later. At the other levels it is the transaction's, wherever that moves.
        self.has_view |= !self.wants_snapshot && self.options.isolation == Isolation::ReadCommitted;
        self.around.push(self.read_seq);
        let inside = if frozen { Inside::Frozen } else { Inside::Statement };
        Around {
            left,
            inside: std::mem::replace(&mut self.inside, inside),
            passes_over: std::mem::take(&mut self.passes_over),
        }
    }

    /// The statement around goes on, seeing what it saw before.
    pub fn leave_statement(&mut self, around: Around) {
        let was_frozen = std::mem::replace(&mut self.inside, around.inside) == Inside::Frozen;
        self.around.pop();
        self.passes_over = around.passes_over;
        self.read_seq = around.left.read_seq;
        self.points.0.clear();
        // What is frozen has read where this one does, also where it was the first of them to read.
        if !was_frozen && self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            self.left_ts = self.highest_read_ts();
            self.read_ts = around.left.read_ts;
            self.wants_snapshot = around.left.wants_snapshot;
            self.statement_has_read = around.left.statement_has_read;
        }
    }

    /// Makes the running statement's own writes so far visible to its further reads (checks behind
    /// its writes, several commands in one statement).
    pub fn step(&mut self) {
        self.read_seq = self.write_seq;
        self.write_seq = self.write_seq.checked_add(1).expect("four billion steps are not reached");
        self.points.0.clear();
    }

    /// The running statement sees own writes up to `point` only, though others followed.
    pub fn read_as_of(&mut self, point: Savepoint) {
        self.read_seq = point.0;
        self.points.0.clear();
    }

    /// Where the running statement reads, for it to go on there after others.
    pub async fn view(&mut self) -> Result<View, TxnError> {
        let mut snapshot = None;
        if self.options.isolation == Isolation::ReadCommitted && self.options.as_of.is_none() {
            snapshot = Some(self.snapshot().await?);
            self.has_view = true;
        }
        self.mark(self.read_seq);
        Ok(View { seq: self.read_seq, snapshot })
    }

    /// Reads from here on where the statement of `view` does, up to [`Txn::leave`].
    pub fn enter(&mut self, view: View) -> Left {
        let left = Left {
            read_seq: self.read_seq,
            read_ts: self.read_ts,
            wants_snapshot: self.wants_snapshot,
            statement_has_read: self.statement_has_read,
        };
        self.read_seq = view.seq;
        if let Some(ts) = view.snapshot {
            self.read_ts = ts;
            self.wants_snapshot = false;
            // The snapshot has been read at, so it does not move.
            self.statement_has_read = true;
        }
        self.points.0.clear();
        left
    }

    /// Now, for looks at what is committed whatever the snapshot ([`Txn::look_at`]). SERIALIZABLE moves its snapshot there,
    /// as nothing that it reads may lie behind that.
    pub async fn newest(&mut self) -> Result<Timestamp, TxnError> {
        if self.options.isolation == Isolation::Serializable {
            self.move_snapshot(None).await?;
            return Ok(self.read_ts);
        }
        self.snapshot().await?;
        if self.db.is_apart() { Box::pin(self.draw_over_crews(true)).await } else { self.db.now().await }
    }

    /// Reads from here on see what was committed at `ts`, which [`Txn::newest`] has given, up to [`Txn::look_back`].
    /// `remembers`: spans that are scanned meanwhile must be as they are when this transaction commits, at every isolation
    /// level.
    pub fn look_at(&mut self, ts: Timestamp, remembers: bool) -> Left {
        self.remembers_looks = remembers;
        let left = Left {
            read_seq: self.read_seq,
            read_ts: self.read_ts,
            wants_snapshot: self.wants_snapshot,
            statement_has_read: true,
        };
        self.read_at(ts);
        self.wants_snapshot = false;
        left
    }

    /// Reads at `ts`, for a look or behind one. The snapshot of SERIALIZABLE is where it looks, and may have moved on since, as a look can
    /// meet another leaseholder ([`crate::gateway::sides`]): it never goes back.
    fn read_at(&mut self, ts: Timestamp) {
        if self.options.isolation != Isolation::Serializable {
            self.read_ts = ts;
        }
    }

    /// Ends [`Txn::look_at`].
    pub fn look_back(&mut self, left: Left) {
        self.read_at(left.read_ts);
        self.wants_snapshot = left.wants_snapshot;
        self.statement_has_read = left.statement_has_read;
        self.remembers_looks = false;
    }

    /// Returns to where reads stood.
    pub fn leave(&mut self, left: Left) {
        self.read_seq = left.read_seq;
        self.points.0.clear();
        if self.has_view {
            self.read_ts = left.read_ts;
            self.wants_snapshot = left.wants_snapshot;
            self.statement_has_read = left.statement_has_read;
        }
    }

    /// After [`TxnError::Retry`] inside a statement none of whose output was shown: drops the
    /// statement's reads and writes, refreshes the earlier reads to now. Then the statement may
    /// run again. An error means that only a replay of the whole transaction can help.
    pub async fn restart_statement(&mut self) -> Result<(), TxnError> {
        self.check_running()?;
        if self.inside != Inside::Nothing {
            // The one around it has to.
            return Err(concurrent_update(b""));
        }
        if self.aside.iter().any(|side| side.participant.is_lost()) {
            return Err(changed_leaseholder());
        }
        match &self.participant {
            Participant::Here(here) => here.leaseholder.check_tenure()?,
            Participant::There(there) if there.is_lost() => return Err(changed_leaseholder()),
            Participant::There(_) => {}
        }
        self.reads.clear();
        self.aside.iter_mut().for_each(|side| side.reads.clear());
        // Its locks stay: they are what lets it get further the next time.
        self.take_back(Savepoint(self.statement_start));
        self.step();
        self.statement_start = self.read_seq;
        self.statement_has_read = false;
        match self.options.isolation {
            // Nothing changes in the past, and the present is not what was asked for.
            _ if self.options.as_of.is_some() => Ok(()),
            Isolation::ReadCommitted => {
                self.wants_snapshot = true;
                Ok(())
            }
            Isolation::RepeatableRead if self.read_ts.is_zero() => Ok(()),
            Isolation::RepeatableRead => Err(concurrent_update(b"")),
            Isolation::Serializable => self.move_snapshot(None).await,
        }
    }

    /// Moves the read timestamp to `ts` or later if nothing read has changed (R16: past a newer
    /// descriptor). REPEATABLE READ cannot move its snapshot once it has read: [`TxnError::Retry`].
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
                self.wants_snapshot = true;
                self.snapshot().await.map(|_| ())
            }
            Isolation::Serializable => self.move_snapshot(None).await,
            Isolation::ReadCommitted | Isolation::RepeatableRead => Err(concurrent_update(b"")),
        }
    }

    /// Locks an object, named by any bytes, in the lock table until the transaction ends, waiting for others. Unlike a
    /// row's this lock outlives [`Txn::rollback_to`]: what was planned and read under it may still count.
    pub async fn lock(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        self.check_running()?;
        let locked = if self.db.is_strong(key, strength) || self.db.is_apart() && self.db.is_of_catalog(key) {
            Box::pin(self.lock_in_catalog(key, strength)).await
        } else {
            self.lock_hashed(key, KeyHash::of(key), strength, 0, false).await
        };
        if matches!(locked, Err(TxnError::LockTimeout)) {
            self.refused = Some((Bytes::copy_from_slice(key), strength));
        }
        locked
    }

    /// The last object that [`Txn::lock`] did not get in time, and how it was wanted.
    pub fn refused(&self) -> Option<(Bytes, LockStrength)> {
        self.refused.clone()
    }

    /// Locks a row's key, also one that is absent, waiting for others.
    pub async fn lock_row(&mut self, key: &[u8], strength: LockStrength) -> Result<(), TxnError> {
        self.check_running()?;
        self.lock_hashed(key, KeyHash::of(key), strength, self.write_seq, false).await
    }

    /// Locks an object as [`Txn::lock`] does, if nobody has to be waited for; false: somebody has to.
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

    /// Locks up to `most` of some rows that the running statement has read, in their order, and returns the positions of
    /// those. Rows that others have locked, or have changed since, are passed over: nobody is waited for.
    pub async fn lock_some(
        &mut self,
        keys: &[Bytes],
        strength: LockStrength,
        most: usize,
    ) -> Result<Vec<usize>, TxnError> {
        /// Keys asked for at once.
        const KEYS: usize = 256;
        self.check_writable()?;
        let seq = self.write_seq;
        let (mut found, mut at) = (Vec::new(), 0);
        while at < keys.len() && most > 0 {
            self.check_running()?;
            self.turn_to(&keys[at])?;
            let read_ts = self.snapshot().await?;
            self.statement_has_read = true;
            self.make_room_for_locks().await?;
            let keys = self.of_one_crew(&keys[at..keys.len().min(at + KEYS)], self.captain);
            let left = u32::try_from(most - found.len()).unwrap_or(u32::MAX);
            let wanted = Wanted { strength, read_ts, most: left, seq };
            let Parts { participant, asking, locks, .. } = self.parts();
            let mut some = participant.lock_some(&asking, locks, keys, wanted).await?;
            if strength == LockStrength::KEY_SHARE {
                let chosen: Vec<Bytes> = some.iter().map(|at| keys[*at as usize].clone()).collect();
                let exist = self.refer_to(&chosen, Vec::new()).await?;
                some = some.into_iter().zip(exist).filter_map(|(at, exists)| exists.then_some(at)).collect();
            }
            found.extend(some.into_iter().map(|position| at + position as usize));
            if found.len() >= most {
                break;
            }
            at += keys.len();
        }
        Ok(found)
    }

    /// Marks the following reads as a search for rows to pass to [`Txn::lock_some`], or ends the
    /// search. A search omits rows whose commit is in flight instead of waiting for them.
    ///
    /// Under SERIALIZABLE a search is an ordinary read: the transaction may act on what it did not
    /// find, so it must see its whole snapshot and validate it.
    pub fn pass_over(&mut self, passes: bool) {
        self.passes_over = passes && !self.remembers_reads();
    }

    /// Whether that is so.
    pub fn passes_over(&self) -> bool {
        self.passes_over
    }

    /// Lets go of an object's lock before the transaction ends; `kept`: it had been locked more strongly, and is locked like
    /// this from now on.
    pub async fn unlock(&mut self, key: &[u8], kept: Option<LockStrength>) -> Result<(), TxnError> {
        self.turn_to(key)?;
        let (key, hash) = (Bytes::copy_from_slice(key), KeyHash::of(key));
        let kept = kept.map_or(Strengths::NONE, Strengths::of);
        self.let_go(&[Released { key, hash, was_seen: false, kept }]).await
    }

    /// Whether the leaseholder that this transaction has its locks from is gone, and the locks with it.
    pub fn has_lost_locks(&self) -> bool {
        self.participant.is_lost() || self.aside.iter().any(|side| side.participant.is_lost())
    }

    /// Fails where its locks are gone. For who takes no step for long, as while loading, and so would not hear that they have not outlived a lease
    /// ([`crate::leaseholder::resume`]). Fails also where this node or the leaseholder is cut off. That is asked a few times a second at most.
    /// Success means that the locks were held at most [`crate::LOCK_CHECK_INTERVAL`] ago.
    pub async fn keep_locks(&mut self) -> Result<(), TxnError> {
        self.check_locks(false).await
    }

    /// Like [`Txn::keep_locks`], but success means that the locks were held when this call began.
    /// Costs one request to each remote leaseholder.
    pub async fn verify_locks(&mut self) -> Result<(), TxnError> {
        self.check_locks(true).await
    }

    async fn check_locks(&mut self, is_forced: bool) -> Result<(), TxnError> {
        if self.has_lost_locks() {
            return Err(changed_leaseholder());
        }
        if self.db.store().is_alone() && !self.participant.is_there() {
            return Ok(());
        }
        let (asking, sides) = self.sides();
        for side in sides {
            match side.participant {
                // One that is cut off goes on until it hears of the next one, which may have given the locks to others.
                Participant::Here(here) => {
                    // Not the last timestamp: a node that has stood still has drawn none.
                    let now = asking.db.store().hlc().reading();
                    here.leaseholder.confirm_read(now, &asking.options.cancel).await?;
                }
                Participant::There(there) => there.keep_session(&asking, side.locks, is_forced).await?,
            }
        }
        Ok(())
    }

    /// `reads`: what is newest of the key is read next, at the snapshot. Where that is not drawn yet, it is drawn behind the
    /// lock.
    pub(crate) async fn lock_hashed(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        since: SeqNum,
        reads: bool,
    ) -> Result<(), TxnError> {
        self.check_may_lock(strength, since)?;
        self.turn_to(key)?;
        if self.put_off.is_some() && since > 0 {
            Box::pin(self.hand_over(true)).await?;
        }
        self.lock_at_side(key, hash, strength, since, reads).await
    }

    #[inline]
    pub(crate) fn check_may_lock(&self, strength: LockStrength, since: SeqNum) -> Result<(), TxnError> {
        // Objects may be locked without being changed.
        let would_write =
            strength == LockStrength::SchemaChange || since > 0 && strength > LockStrength::Share;
        if self.options.read_only && would_write || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    /// [`Txn::lock_hashed`] at the present side, whosever the key is.
    #[inline]
    pub(crate) async fn lock_at_side(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        strength: LockStrength,
        since: SeqNum,
        reads: bool,
    ) -> Result<(), TxnError> {
        let is_apart = self.db.is_apart();
        // Objects that were put off are waited for here, where circles are looked for.
        if self.locks.are_enough(key, hash, strength) && !(is_apart && self.participant.has_put_off()) {
            return Ok(());
        }
        self.make_room_for_locks().await?;
        let at = if reads && self.participant.is_there() { Some(self.locking_read().await?) } else { None };
        let key = Bytes::copy_from_slice(key);
        let Parts { participant, asking, locks, .. } = self.parts();
        let drawn = if is_apart {
            let lock = participant.lock(&asking, locks, (&key, hash), strength, at);
            Box::pin(unless_in_circle(asking.db, asking.options, lock)).await?
        } else {
            participant.lock(&asking, locks, (&key, hash), strength, at).await?
        };
        locks.took(key, hash, strength, since);
        match at {
            Some(_) if self.wants_snapshot => return self.take_drawn(drawn),
            Some(_) => (self.read_ts, self.is_readable) = (drawn.max(self.read_ts), true),
            None => {}
        }
        Ok(())
    }

    /// How a leaseholder on another node is to read a key that it locks. While a SERIALIZABLE transaction has seen nothing but what it
    /// has locked, its snapshot can move without a refresh: so that one moves it where it has to, and is not asked twice.
    async fn locking_read(&mut self) -> Result<LockingRead, TxnError> {
        let may_move = self.options.isolation == Isolation::Serializable
            && !self.options.is_strict
            && !self.wants_snapshot
            && self.expected.is_none()
            && !self.has_read();
        let at = if may_move && !self.is_readable { Timestamp::ZERO } else { self.next_read().await? };
        Ok(LockingRead { at, may_move })
    }

    /// Keeps the locks in memory within bounds.
    #[inline]
    pub(crate) async fn make_room_for_locks(&mut self) -> Result<(), TxnError> {
        if self.locks.count() < self.db.config.max_locks {
            return Ok(());
        }
        Box::pin(self.write_locks_out()).await
    }

    /// Buffers a write; the key should be locked (by [`Txn::get_for_update`]) unless nobody else
    /// can write it. Large buffers go out as intents here, which may wait.
    pub async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), TxnError> {
        self.write(key, Written::Value(value)).await
    }

    /// Buffers a deletion.
    pub async fn delete(&mut self, key: Bytes) -> Result<(), TxnError> {
        self.certain.delete(&key, self.write_seq);
        self.write(key, Written::Deleted).await
    }

    async fn write(&mut self, key: Bytes, value: Written) -> Result<(), TxnError> {
        self.check_writable()?;
        let len = check_size(&key, value.value().map_or(0, Bytes::len))?;
        if self.buffer.bytes() + len > self.db.config.max_buffer_bytes {
            Box::pin(self.flush_buffer(false)).await?;
        }
        let hash = KeyHash::of(&key);
        self.see_points();
        self.buffer.write(key, hash, self.write_seq, value, &self.points);
        self.commit_no_earlier_than(self.statement_ts);
        Ok(())
    }

    /// Keeps the transaction's writes from committing below `ts`, which must not be ahead of this
    /// node's clock. Under SERIALIZABLE the commit then refreshes the reads up to `ts`.
    ///
    /// Every write calls this with the start of its statement, so that a historical read from
    /// before a statement never shows its effects (R52). SQL adds the allocation timestamps of the
    /// sequence values, row ids and OIDs that it used (R51).
    #[inline]
    pub fn commit_no_earlier_than(&mut self, ts: Timestamp) {
        self.min_commit_ts = self.min_commit_ts.max(ts);
    }

    /// Returns the timestamp that the commit must exceed, or zero if the snapshot is late enough.
    pub(crate) fn commit_floor(&self) -> Timestamp {
        if self.min_commit_ts > self.read_ts { self.min_commit_ts } else { Timestamp::ZERO }
    }

    /// Marks the present point.
    pub fn savepoint(&mut self) -> Savepoint {
        let here = Savepoint(self.write_seq);
        // Later writes, also those of the running statement, have a higher number.
        self.write_seq = self.write_seq.checked_add(1).expect("four billion savepoints are not reached");
        self.mark(here.0);
        here
    }

    /// For one that has not begun: it takes the place of `other`, whose savepoints from before any write are its own then.
    pub fn succeed(&mut self, other: &Txn) {
        self.write_seq = other.write_seq;
        other.marks.iter().for_each(|point| self.mark(*point));
    }

    fn mark(&mut self, point: SeqNum) {
        self.marks.push(point);
        self.points.0.clear();
    }

    /// Whether it is worth it to say which savepoints and views are still of use ([`Txn::give_up_all_but`]).
    pub fn has_many_points(&self) -> bool {
        self.marks.len() >= self.many_marks
    }

    /// Of all savepoints and views so far only these will be read at or gone back to, and where statements read that have
    /// others inside. What only the rest of them show need not be kept.
    pub fn give_up_all_but(&mut self, points: &[Savepoint]) {
        let mut points = points.to_vec();
        if self.inside != Inside::Nothing {
            points.extend(self.around.iter().chain([&self.read_seq]).map(|seq| Savepoint(*seq)));
        }
        points.sort_unstable();
        self.marks.retain(|mark| points.binary_search(&Savepoint(*mark)).is_ok());
        self.marks.sort_unstable();
        self.marks.dedup();
        // Where they are all of use, it is not asked again at every statement.
        self.many_marks = MANY_POINTS.max(2 * self.marks.len());
        self.points.0.clear();
    }

    /// Where own writes are still looked at, or may be gone back to.
    pub(crate) fn see_points(&mut self) {
        if self.points.0.is_empty() {
            self.points.0.extend_from_slice(&self.marks);
            self.points.0.extend_from_slice(&self.around);
            self.points.0.extend([self.read_seq, self.statement_start]);
            self.points.0.sort_unstable();
        }
    }

    /// Takes back every write since, and lets go of the locks on rows taken since, so that others who wait for them go
    /// on. What was read meanwhile counts as before, also what was seen under those locks: of that the lock took care,
    /// and from here on it is a read as any other ([`crate::leaseholder::release`]). Keys that were written out as
    /// intents stay locked until the end.
    ///
    /// After an error the transaction can only be rolled back: to this savepoint, to an earlier one, or as a whole.
    pub async fn rollback_to(&mut self, savepoint: Savepoint) -> Result<(), TxnError> {
        self.take_back(savepoint);
        // Each side has its turn.
        for at in 0..=self.aside.len() {
            let released = self.locks.taken_since(savepoint.0);
            self.let_go(&released).await?;
            if at < self.aside.len() {
                self.swap(at);
            }
        }
        Ok(())
    }

    /// Lets go of locks before the end.
    pub(crate) async fn let_go(&mut self, released: &[Released]) -> Result<(), TxnError> {
        if released.is_empty() {
            return Ok(());
        }
        // What was seen under a lock that goes is read from then on; zero: it need not be remembered.
        let remembers = self.remembers_reads() && !injected!(self.db.config.faults, forget_released);
        let read_ts = if remembers { self.read_ts } else { Timestamp::ZERO };
        let Parts { participant, asking, locks, earlier_reads, .. } = self.parts();
        participant.let_go(&asking, locks, released, read_ts, earlier_reads).await
    }

    /// Takes back every write since, and keeps the locks: [`Txn::rollback_to`] for who still relies on them.
    pub fn take_back(&mut self, savepoint: Savepoint) {
        self.buffer.rollback_to(savepoint.0);
        self.certain.clear();
        self.has_gone_back = true;
        if let Some(intents) = &mut self.intents {
            intents.ignore(savepoint.0 + 1, self.write_seq);
        }
        self.marks.retain(|mark| *mark <= savepoint.0);
        self.reads.forget_looks(savepoint.0);
        self.earlier_reads.forget_looks(savepoint.0);
        for side in &mut self.aside {
            side.reads.forget_looks(savepoint.0);
            side.earlier_reads.forget_looks(savepoint.0);
        }
        self.increments.retain(|increment| increment.seq <= savepoint.0);
        self.notes.retain(|note| note.seq <= savepoint.0);
        for note in &mut self.notes {
            note.done = note.done.filter(|seq| *seq <= savepoint.0);
        }
        self.points.0.clear();
        self.write_seq = self.write_seq.checked_add(1).expect("four billion savepoints are not reached");
    }

    /// Something is about to be loaded at its snapshot ([`Db::load`]), and read only when all of it is: what was fetched so far lacks it.
    pub fn expect_loads(&mut self) {
        let aside = self.aside.iter_mut().map(|side| &mut side.participant);
        for there in aside.chain([&mut self.participant]).filter_map(Participant::there) {
            there.forget_fetched();
        }
    }

    /// Whether it may have locked, written or deleted one of some keys, ascending. Then these must not be loaded: its commit
    /// relies on what it has seen of them.
    pub fn may_have_touched<'k>(&self, mut keys: impl DoubleEndedIterator<Item = &'k [u8]> + Clone) -> bool {
        let mut ends = keys.clone();
        let Some(first) = ends.next() else { return false };
        let end = behind(ends.next_back().unwrap_or(first));
        let is_near = self.buffer.range(first, &end, SeqNum::MAX).next().is_some();
        let is_buffered = |key: &[u8]| is_near && self.buffer.get(key, SeqNum::MAX).is_some();
        let may_hold = |key: &[u8]| {
            self.participant.may_hold(key) || self.aside.iter().any(|side| side.participant.may_hold(key))
        };
        let locks = self.locks.iter().chain(self.aside.iter().flat_map(|side| side.locks.iter()));
        let locked: BTreeSet<&[u8]> =
            locks.map(|lock| &lock.key[..]).filter(|key| in_span(key, first, &end)).collect();
        keys.any(|key| is_buffered(key) || may_hold(key) || locked.contains(key))
    }

    /// Remembers something to be seen to before the commit. It goes with the writes around it where those are taken back.
    pub fn note(&mut self, what: Arc<dyn Any + Send + Sync>) {
        self.notes.push(Note { seq: self.write_seq, done: None, what });
    }

    /// What was noted and not seen to yet, oldest first.
    pub fn notes(&self) -> impl Iterator<Item = &Arc<dyn Any + Send + Sync>> {
        self.notes.iter().filter(|note| note.done.is_none()).map(|note| &note.what)
    }

    /// Those notes that `is_seen_to` says are: until the transaction goes back behind this point.
    pub fn see_to(&mut self, is_seen_to: impl Fn(&Arc<dyn Any + Send + Sync>) -> bool) {
        for note in self.notes.iter_mut().filter(|note| note.done.is_none() && is_seen_to(&note.what)) {
            note.done = Some(self.write_seq);
        }
    }

    /// Whether anything was written.
    pub fn has_writes(&self) -> bool {
        !self.buffer.is_empty() || self.intents.is_some()
    }

    /// Commits; returns the commit timestamp (the read timestamp when nothing was written). After
    /// an error other than `Ambiguous` it is rolled back. Canceling ends the wait for a commit that is under way, too,
    /// after a moment: then its outcome is unknown.
    pub async fn commit(&mut self) -> Result<Timestamp, TxnError> {
        let result = self.try_commit().await;
        self.rollback().await;
        result
    }

    /// The same, but a conflict leaves the transaction open: for [`Txn::start_over`], or for [`Txn::rollback`].
    pub async fn try_commit(&mut self) -> Result<Timestamp, TxnError> {
        let result = match self.check_running() {
            Ok(()) => self.commit_writes().await,
            Err(canceled) => Err(canceled),
        };
        match &result {
            Ok(_) => self.prospects.committed(),
            Err(TxnError::Retry { .. }) if self.intents.is_none() => return result,
            // Its leaseholder may not be reached: what is left of it is ended behind the handle's back.
            Err(TxnError::Ambiguous(_)) if self.participant.is_there() => {}
            Err(_) => self.abort().await,
        }
        self.intents = None;
        self.finish();
        result
    }

    /// As [`Txn::try_commit`], for whoever has a client to answer: the commit is certain, and what is left to do can wait for
    /// the answer, not for much more ([`Rest`]).
    pub async fn commit_first(&mut self) -> Result<Option<Rest>, TxnError> {
        if let Participant::Here(here) = &mut self.participant {
            here.answers_first = true;
        }
        self.try_commit().await?;
        Ok(self.rest.take())
    }

    /// Goes back to its beginning after a conflict, also one that its commit has met: what it has read and written counts
    /// no more, and it will see what is committed by then. Its locks stay, so that nobody changes once more what it was too
    /// late for. False: they are gone, or it has written more than memory holds, and only another transaction will do.
    pub fn start_over(&mut self) -> bool {
        if self.finished || self.intents.is_some() || !self.has_locked_all() || !self.participant.start_over()
        {
            return false;
        }
        for side in &mut self.aside {
            if !side.participant.start_over() {
                return false;
            }
            side.reads.clear();
            side.earlier_reads.clear();
        }
        self.reads.clear();
        self.earlier_reads.clear();
        self.around.clear();
        self.take_back(Savepoint::START);
        self.inside = Inside::Nothing;
        (self.remembers_looks, self.passes_over, self.has_view) = (false, false, false);
        (self.put_off, self.is_of_one_row) = (None, false);
        (self.expected, self.wants_snapshot, self.statement_has_read) = (None, true, false);
        true
    }

    /// Whether it has locked rows, beside objects.
    pub fn has_locked_rows(&self) -> bool {
        self.locks.count() > 0 || self.aside.iter().any(|side| side.locks.count() > 0)
    }

    /// Nothing is committed any more.
    async fn abort(&mut self) {
        let Parts { participant, asking, .. } = self.parts();
        participant.abort(&asking).await;
        if !self.aside.is_empty() {
            Box::pin(self.abort_aside()).await;
        }
    }

    async fn abort_aside(&mut self) {
        let (asking, sides) = self.sides();
        join_all(sides.into_iter().skip(1).map(|side| side.participant.abort(&asking))).await;
    }

    async fn commit_writes(&mut self) -> Result<Timestamp, TxnError> {
        if self.has_writes() && !self.commit_floor().is_zero() {
            // Requests carry this clock, so every leaseholder's clock passes the floor. That is
            // enough for commits that take the current time, such as those of intents.
            self.db.store().hlc().observe(self.min_commit_ts);
        }
        if self.options.is_strict {
            Box::pin(self.come_last()).await?;
        }
        if self.intents.is_some() {
            return Box::pin(self.commit_intents()).await;
        }
        // Foreign keys of one that is strict go by its snapshot.
        let is_in_doubt = self.read_ts != self.start_ts || self.has_gone_back && !self.options.is_strict;
        if self.buffer.is_empty() && is_in_doubt && self.remembers_reads() {
            Box::pin(self.confirm_present()).await?;
        }
        if self.db.is_apart() {
            return Box::pin(self.commit_apart()).await;
        }
        if self.buffer.is_empty() {
            // A leaseholder elsewhere answers reads whether or not it still has the locks on their tables.
            let has_tables =
                self.participant.is_there() && self.locks.iter().any(|lock| self.db.is_of_catalog(&lock.key));
            let confirm_at = if has_tables || self.has_seen_under_locks() {
                self.highest_read_ts()
            } else {
                Timestamp::ZERO
            };
            let Parts { participant, asking, locks, .. } = self.parts();
            participant.end(&asking, locks, confirm_at).await?;
            return Ok(self.read_ts);
        }
        let entries = self.buffer.take();
        let writes = self.writes_of(entries);
        self.commit_keys_here(writes).await
    }

    /// Commits `keys`, ascending and not none, of the present side alone.
    pub(crate) async fn commit_keys_here(&mut self, keys: Vec<KeyWrite>) -> Result<Timestamp, TxnError> {
        if self.participant.is_there() {
            self.spare_last_snapshot().await?;
        }
        let read_ts = self.snapshot().await?;
        let (identity, floor) = (self.new_identity(keys[0].key.clone()), self.commit_floor());
        self.earlier_reads.append(&mut self.reads);
        let Parts { participant, asking, locks, earlier_reads, .. } = self.parts();
        participant.commit(&asking, locks, earlier_reads, Writes { identity, read_ts, floor, keys }).await
    }

    /// Where the last statement of READ COMMITTED has read nothing, nothing will be at its snapshot, and the commit does not go by it: no
    /// leaseholder need be asked for one.
    pub(crate) async fn spare_last_snapshot(&mut self) -> Result<(), TxnError> {
        let is_unused = self.options.isolation == Isolation::ReadCommitted && self.wants_snapshot;
        if !is_unused || self.start_ts.is_zero() || self.expected.is_some() {
            return Ok(());
        }
        self.pin_something().await?;
        let now = self.db.now().await?;
        self.take_drawn(now)
    }

    /// Writes of the present side, each with what is known under its lock.
    pub(crate) fn writes_of(&self, entries: impl IntoIterator<Item = (Bytes, Entry)>) -> Vec<KeyWrite> {
        let writes = entries.into_iter().map(|(key, entry)| {
            let lock = self.locks.find(&key, entry.hash);
            KeyWrite {
                hash: entry.hash,
                locked: lock.is_some_and(|lock| lock.allows(&entry.values)),
                values: entry.values,
                seen: lock.and_then(|lock| lock.seen.clone()),
                key,
            }
        });
        writes.collect()
    }

    /// An identity anchored at one of its keys.
    pub(crate) fn new_identity(&self, anchor: Bytes) -> TxnIdentity {
        // A commit that is asked for again is told from one that is forgotten by this time (R7).
        let lately = self.db.store().hlc().reading().sub_micros(self.db.config.marker_lag_micros / 2);
        TxnIdentity { txn_id: new_txn_id(&self.db), anchor, start_ts: self.start_ts.max(lately) }
    }

    /// Rolls back and releases all locks, unless it has ended already.
    pub async fn rollback(&mut self) {
        if !self.finished {
            self.abort().await;
            self.finish();
        }
    }

    /// Lets go of everything in memory.
    fn finish(&mut self) {
        self.finished = true;
        self.rest = self.participant.leave(&self.locks);
        for mut side in self.aside.drain(..) {
            drop(side.participant.leave(&side.locks));
            if let Some(pin) = side.pin.take() {
                side.participant.live().unpin(pin);
            }
        }
        self.locks.take();
        self.prospects.clear();
        self.buffer.take();
        self.reads.clear();
        self.earlier_reads.clear();
        if let Some(pin) = self.pin.take() {
            self.live().unpin(pin);
        }
    }

    /// Read timestamps in use.
    #[inline]
    pub(crate) fn live(&self) -> &LiveTxns {
        self.participant.live()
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
        assert!(!self.finished, "a finished transaction is not used any more");
        if self.options.cancel.is_canceled() { Err(TxnError::Canceled) } else { Ok(()) }
    }

    /// Whether reads must be found unchanged when the timestamp moves.
    #[inline]
    pub fn remembers_reads(&self) -> bool {
        self.options.isolation == Isolation::Serializable && self.options.as_of.is_none()
    }

    /// The read timestamp, drawn now where it must be.
    #[inline]
    pub(crate) async fn snapshot(&mut self) -> Result<Timestamp, TxnError> {
        if !self.wants_snapshot && self.is_readable {
            return Ok(self.read_ts);
        }
        self.draw_snapshot().await
    }

    async fn draw_snapshot(&mut self) -> Result<Timestamp, TxnError> {
        self.check_running()?;
        if self.db.is_apart() && self.options.as_of.is_none() {
            return Box::pin(self.draw_apart()).await;
        }
        if let Some(as_of) = self.options.as_of {
            let now = self.db.now().await?;
            if as_of > now {
                return Err(TxnError::Unavailable(format!("AS OF SYSTEM TIME {as_of} lies in the future")));
            }
            // Behind a cursor's first read it is asked for once more ([`Txn::leave`]).
            if self.pin.is_none() {
                let pin = self.live().pin_at(as_of);
                let pin = pin.map_err(|threshold| TxnError::SnapshotTooOld { read_ts: as_of, threshold })?;
                self.pin = Some(pin);
            }
            self.drew_snapshot(as_of);
        } else if self.draws_there() {
            self.pin_something().await?;
            let parts = self.parts();
            let there = parts.participant.there().expect("it draws there");
            let drawn = Box::pin(there.draw(&parts.asking)).await?;
            self.take_drawn(drawn)?;
        } else {
            let drawn = self.draw_here().await?;
            if let Some(here) = self.participant.here() {
                here.leaseholder.lease()?;
                if self.draws_at_all() {
                    // It may be read first in a crew that a later leaseholder has split apart.
                    here.leaseholder.confirm_read(drawn, &self.options.cancel).await?;
                }
                here.leaseholder.expect(self.db.node, self.expected)?;
            }
            self.drew_snapshot(drawn);
        }
        Ok(self.read_ts)
    }

    /// Whether a leaseholder elsewhere draws its snapshots: it knows what was acknowledged before.
    fn draws_there(&self) -> bool {
        let draws = self.options.as_of.is_none() && !injected!(self.db.config.faults, own_snapshots);
        self.participant.is_there()
            && draws
            && (!self.db.is_apart() || self.wants_snapshot && !self.draws_at_all())
    }

    /// Where the next read is to be; zero: its participant draws the snapshot with it, and [`Txn::take_drawn`] follows.
    #[inline]
    pub(crate) async fn next_read(&mut self) -> Result<Timestamp, TxnError> {
        if !self.wants_snapshot && self.is_readable {
            return Ok(self.read_ts);
        }
        if !self.draws_there() {
            return self.draw_snapshot().await;
        }
        self.check_running()?;
        self.pin_something().await?;
        Ok(Timestamp::ZERO)
    }

    /// A leaseholder elsewhere has drawn a snapshot. With the request it was told of an earlier timestamp that is pinned
    /// here, so nothing that the snapshot needs is collected.
    pub(crate) fn take_drawn(&mut self, drawn: Timestamp) -> Result<(), TxnError> {
        let pin = self.pin.as_ref().expect("pinned before it was asked for");
        if !self.keeps_pin() && !self.live().repin_above(pin, drawn) || drawn <= self.read_ts {
            return Err(malformed());
        }
        self.drew_snapshot(drawn);
        let everywhere = self.is_drawn_everywhere();
        self.aside.iter_mut().for_each(|side| side.is_readable = everywhere);
        self.is_readable = true;
        Ok(())
    }

    /// Pins some timestamp, if none is.
    pub(crate) async fn pin_something(&mut self) -> Result<(), TxnError> {
        while self.pin.is_none() {
            let hlc = self.db.store().hlc();
            match self.live().pin_new(|| hlc.try_now()) {
                Some((pin, _)) => self.pin = Some(pin),
                None => {
                    self.db.store().now().await.map_err(no_timestamp)?;
                }
            }
        }
        Ok(())
    }

    /// Draws a snapshot from this node's clock, and pins it.
    async fn draw_here(&mut self) -> Result<Timestamp, TxnError> {
        let db = Arc::clone(&self.db);
        let hlc = db.store().hlc();
        loop {
            let keeps_pin = self.keeps_pin();
            let live = self.participant.live();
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

    /// The snapshot is `ts` from now on, which is pinned.
    pub(crate) fn drew_snapshot(&mut self, ts: Timestamp) {
        self.read_ts = ts;
        if self.start_ts.is_zero() {
            self.start_ts = ts;
        }
        self.wants_snapshot = false;
    }

    /// The highest snapshot that anything was read at: up to there its locks have to have held.
    pub(crate) fn highest_read_ts(&self) -> Timestamp {
        self.read_ts.max(self.left_ts)
    }

    /// Whether the pin stays where it is when the snapshot moves.
    pub(crate) fn keeps_pin(&self) -> bool {
        self.has_view || self.has_seen_under_locks()
    }

    /// Whether the commit will ask what has changed since some lock was taken: garbage must not be
    /// collected up to the snapshot then, wherever that has moved.
    fn has_seen_under_locks(&self) -> bool {
        self.locks.iter().any(|lock| lock.seen.is_some())
    }

    /// Whether anything was read that has to be refreshed when the snapshot moves.
    fn has_read(&self) -> bool {
        !self.reads.is_empty()
            || !self.earlier_reads.is_empty()
            || self.aside.iter().any(|side| !side.reads.is_empty() || !side.earlier_reads.is_empty())
    }

    /// Moves a SERIALIZABLE transaction's snapshot to `least`, or to now, if nothing that it read has changed up to
    /// there. What has been read makes it go no further than it must: what others have committed behind `least` does
    /// not matter then.
    pub(crate) async fn move_snapshot(&mut self, least: Option<Timestamp>) -> Result<(), TxnError> {
        if self.wants_snapshot {
            return self.draw_snapshot().await.map(|_| ());
        }
        let upto = match least {
            _ if self.expected.is_some() && self.db.is_apart() => {
                Box::pin(self.draw_over_crews(false)).await?
            }
            Some(least) if self.has_read() => least,
            _ => self.db.now().await?,
        };
        if self.db.is_apart() {
            return Box::pin(self.refresh_sides(upto)).await;
        }
        let after = self.read_ts;
        let Parts { participant, asking, earlier_reads, reads, .. } = self.parts();
        participant.refresh(&asking, [earlier_reads, reads], (after, upto)).await?;
        if !self.has_seen_under_locks() {
            self.live().repin_at(self.pin.as_ref().expect("a snapshot is pinned"), upto);
        }
        self.read_ts = upto;
        Ok(())
    }
}

/// One that no other transaction has.
pub(crate) fn new_txn_id(db: &Db) -> TxnId {
    let rng = &db.store().env().rng;
    let mut txn_id = [0; 16];
    txn_id[..8].copy_from_slice(&rng.next_u64().to_be_bytes());
    txn_id[8..].copy_from_slice(&rng.next_u64().to_be_bytes());
    txn_id
}

/// The bytes of a write, if they are within the limits.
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
