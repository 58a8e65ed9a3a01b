//! A leaseholder on another node, as a transaction asks it: messages ([`crate::wire`]). All that is kept of a transaction's
//! session there is here, save what the next leaseholder has to be told ([`super::open_sessions`]).
//!
//! What is likely to be asked for next comes with an answer, and waits here until it is: rows of a scan, points, and the
//! value of a key that was locked to be read.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::block::Row as BlockRow;
use cairn_kv::mvcc::{ProvisionalValue, RowVisitor, SeqNum};
use cairn_kv::{Timestamp, injected};

use super::buffer::{Entry, Points as SeenPoints, WriteBuffer};
use super::follower::Near;
use super::held_locks::{HeldLocks, Released, Seen};
use super::intents::Intents;
use super::participant::{
    Asking, LockedPoint, LockingRead, Point, Preparing, Settling, Shown, Terms, Writes, add_released,
    is_written_out,
};
use super::read_set::ReadSet;
use super::remote::{Asked, RemoteLeaseholder, RemoteSession, Reply};
use crate::leaseholder::Leaseholder;
use crate::leaseholder::commit::{TxnIdentity, changed_leaseholder};
use crate::leaseholder::lock::Wanted;
use crate::leaseholder::read::{CHUNK_ROWS, Row, merge, own_write};
use crate::leaseholder::slot::{KeyHash, Stamp};
use crate::leaseholder::watched::Watch;
use crate::wire::convert::{flatten, malformed, pieces};
use crate::wire::{
    Body, Chunk, Commit, CommitIntents, Decide, Draw, FoundPoint, Level, Lock, LockSome, Locked, LockedOne,
    LockedSome, ObjectLock, Objects, Outcome, OwnView, Points, Prepare, ReadLocked, Reads, Refresh, Release,
    ReleasedLock, Rows, Settle, Span, Stage, Stamps, WatchRef, Write, WriteIntents,
};
use crate::{LockStrength, Scan, TxnError, TxnOptions};

/// Points asked for at once.
const POINTS: usize = 256;

/// Each chunk of a scan has so many times more rows than the one before.
const GROWTH: u32 = 4;

/// Reads sent in one message, or locks that go.
const READS_BYTES: usize = 512 << 10;

/// Counted for a lock that goes beside its key.
const RELEASED_OVERHEAD: usize = 16;

/// A transaction's side towards a leaseholder on another node.
pub(crate) struct There {
    session: RemoteSession,
    /// Lease under which the stamps of its reads were taken; zero: it has none, `None`: of several.
    lease: Option<u64>,
    /// What the last answer told of the watched span.
    watch: Option<Watch>,
    /// Whether a response has arrived since [`crate::Txn::expire_watch`].
    pub(super) is_watch_fresh: bool,
    /// Rows of a scan that were not shown yet.
    rows: Option<FetchedRows>,
    /// Where a scan goes on, and with how many rows.
    next_chunk: (Bytes, u32),
    /// Whence it may be read then.
    near: Option<Near>,
    /// Keys that were not asked for yet, with what they are, as of a view.
    points: (Option<View>, VecDeque<(Bytes, FoundPoint)>),
    /// What was read with a lock, and at which snapshot.
    locked: Option<(Bytes, Timestamp, Locked)>,
    /// How often intents were written here.
    flushes: u64,
    /// Objects to be locked with the next step.
    later: Option<LockedLater>,
    /// A commit over several crews is under way, with all that was read here.
    has_prepared: bool,
    /// The leaseholder that the transaction has called as functions before, if it has.
    pub(super) called: Weak<Leaseholder>,
}

/// Objects that a transaction has not locked yet.
struct LockedLater {
    locks: Vec<ObjectLock>,
    expected: Watch,
}

/// A chunk of a scan that waits to be shown.
struct FetchedRows {
    /// What is left of the span.
    left: Scan,
    view: View,
    rows: VecDeque<crate::wire::Row>,
    /// Where the chunk ends; `None`: where the span does.
    resume: Option<Bytes>,
}

/// What decides about what a read sees.
#[derive(Clone, Copy, PartialEq, Eq)]
struct View {
    read_ts: Timestamp,
    read_seq: SeqNum,
    /// How often intents were written.
    flushes: u64,
    /// What was rolled back of them last.
    ignored: Option<(SeqNum, SeqNum)>,
    /// Rows that are being changed may be missing.
    searches: bool,
}

impl There {
    /// Nothing was asked for yet.
    pub(crate) fn new(link: Arc<RemoteLeaseholder>, options: &TxnOptions) -> There {
        There::with(RemoteSession::new(link, options.session, options.lock_timeout))
    }

    /// For a transaction that has `called` as functions the leaseholder which has given `reply` ([`super::lasting`]).
    pub(super) fn going_on(
        session: RemoteSession,
        called: &Arc<Leaseholder>,
        reply: &Reply,
        has_intents: bool,
    ) -> There {
        let (lease, watch) = (Some(reply.lease), Some(reply.watch));
        There {
            lease,
            watch,
            flushes: u64::from(has_intents),
            called: Arc::downgrade(called),
            ..There::with(session)
        }
    }

    fn with(session: RemoteSession) -> There {
        There {
            session,
            lease: Some(0),
            watch: None,
            is_watch_fresh: false,
            rows: None,
            next_chunk: (Bytes::new(), 0),
            near: None,
            points: (None, VecDeque::new()),
            locked: None,
            flushes: 0,
            later: None,
            has_prepared: false,
            called: Weak::new(),
        }
    }

    /// `lock_timeout` from the next request on.
    pub(crate) fn set_lock_timeout(&mut self, timeout: Option<Duration>) {
        self.session.set_lock_timeout(timeout);
    }

    /// The way there.
    pub(crate) fn link(&self) -> &Arc<RemoteLeaseholder> {
        &self.session.link
    }

    /// Whether there is something at the leaseholder, or will be.
    pub(crate) fn has_begun(&self) -> bool {
        self.session.is_open() || self.later.is_some()
    }

    /// Whether what it had at the leaseholder is gone.
    pub(crate) fn is_lost(&self) -> bool {
        self.session.is_lost()
    }

    /// The transaction begins anew: nothing that was read for it is of use. False: the leaseholder does not have its locks.
    pub(super) fn start_over(&mut self) -> bool {
        (self.rows, self.locked, self.later, self.lease) = (None, None, None, Some(0));
        self.points.1.clear();
        // Of a crew that has ended nobody is left to say that the session is lost.
        !self.session.has_ended() && !self.link().has_ended()
    }

    /// What others have committed into the watched span, as the last answer said.
    pub(crate) fn watch(&self) -> Watch {
        self.watch.unwrap_or_else(|| self.link().watch())
    }

    /// Stamps of reads were taken under `lease`.
    fn took_stamps(&mut self, lease: u64) {
        self.lease = match self.lease {
            Some(0) => Some(lease),
            Some(known) if known == lease => Some(lease),
            _ => None,
        };
    }

    fn stamps_lease(&self) -> u64 {
        self.lease.unwrap_or(0)
    }

    /// Forgets what was read ahead, and that this node's replicas have all of a span.
    pub(crate) fn forget_fetched(&mut self) {
        (self.rows, self.near) = (None, None);
        self.points.1.clear();
    }

    /// Whether the transaction has intents here; on which keys only the leaseholder knows.
    pub(super) fn has_intents(&self) -> bool {
        self.flushes > 0
    }

    /// Set where the transaction has intents here, of which it sees those up to `seq`.
    fn own_view(&self, asking: &Asking<'_>, seq: SeqNum) -> Option<OwnView> {
        let intents = asking.intents.filter(|_| self.flushes > 0)?;
        Some(OwnView { seq, ignored: flatten(&intents.ignored) })
    }

    fn view(&self, asking: &Asking<'_>, read_ts: Timestamp) -> View {
        let ignored = asking.intents.and_then(|intents| intents.ignored.last().copied());
        let (read_seq, searches) = (asking.seq, asking.searches);
        View { read_ts, read_seq, flushes: self.flushes, ignored, searches }
    }

    /// Takes a step, behind the locks that are still to be taken.
    async fn step(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        body: Body,
    ) -> Result<Reply, TxnError> {
        let planned = self.later.as_ref().map(|later| later.expected);
        self.step_as_planned(asking, locks, body, planned).await
    }

    /// The same; `planned`: the watch that has to be the present one once they are taken.
    async fn step_as_planned(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        body: Body,
        planned: Option<Watch>,
    ) -> Result<Reply, TxnError> {
        self.locked = None;
        let objects = self.later.as_ref().map(|later| later.locks.clone());
        let objects = objects.map(|locks| Objects { locks, expected: planned.map(WatchRef::from) });
        let cancel = &asking.options.cancel;
        let reply = self.session.step(body, objects, asking.expected, cancel).await?;
        (self.watch, self.is_watch_fresh) = (Some(reply.watch), true);
        for lock in self.later.take().into_iter().flat_map(|later| later.locks) {
            let (hash, strength) = (KeyHash::of(&lock.key), lock.strength()?);
            locks.took(lock.key, hash, strength, 0);
        }
        Ok(reply)
    }

    /// Looks at something; `draws`: a snapshot is drawn or moved by it.
    async fn look(&mut self, asking: &Asking<'_>, body: Body, draws: bool) -> Result<Reply, TxnError> {
        if asking.options.as_of.is_some()
            && let Some(outcome) = self.link().read_here(&body)?
        {
            let (watch, since) = (Watch::default(), Timestamp::ZERO);
            return Ok(Reply { lease: 0, watch, lacks_keys: false, since, outcome });
        }
        let txn = (self.flushes > 0).then(|| self.session.reference());
        let expected = asking.expected.filter(|_| draws);
        let reply = self.link().look(txn, body, expected, &asking.options.cancel).await?;
        (self.watch, self.is_watch_fresh) = (Some(reply.watch), true);
        Ok(reply)
    }

    /// Has the leaseholder draw a snapshot.
    pub(crate) async fn draw(&mut self, asking: &Asking<'_>) -> Result<Timestamp, TxnError> {
        let reply = self.look(asking, Body::Draw(Draw {}), true).await?;
        check_snapshot(asking, Timestamp::ZERO, &reply)?;
        match reply.outcome {
            Outcome::Drawn(drawn) => Ok(Timestamp(drawn)),
            _ => Err(malformed()),
        }
    }

    pub(super) async fn read(
        &mut self,
        asking: &Asking<'_>,
        key: &[u8],
        at: Timestamp,
        following: &[Bytes],
        out: &mut Vec<u8>,
    ) -> Result<Point, TxnError> {
        let view = self.view(asking, at);
        if self.points.0 != Some(view) {
            self.points.1.clear();
        }
        while self.points.1.front().is_some_and(|(found, _)| found != key) {
            self.points.1.pop_front();
        }
        if self.points.1.is_empty() {
            self.ask_for_points(asking, key, at, following).await?;
        }
        let (_, found) = self.points.1.pop_front().ok_or_else(malformed)?;
        let read_ts = self.points.0.map_or(at, |view| view.read_ts);
        out.clear();
        out.extend_from_slice(found.value.as_deref().unwrap_or_default());
        let (exists, stamp) = (found.value.is_some(), Stamp(found.stamp));
        Ok(Point { exists, stamp, is_own: found.is_own, read_ts })
    }

    /// Has some of the keys read, from the first one on.
    async fn ask_for_points(
        &mut self,
        asking: &Asking<'_>,
        key: &[u8],
        at: Timestamp,
        following: &[Bytes],
    ) -> Result<(), TxnError> {
        let following = following.iter().take(POINTS - 1).cloned();
        let keys: Vec<Bytes> = std::iter::once(Bytes::copy_from_slice(key)).chain(following).collect();
        let (own, searches) = (self.own_view(asking, asking.seq), asking.searches);
        let points = Points { keys: keys.clone(), read_ts: at.0, own, searches };
        let reply = self.look(asking, Body::Points(points), at.is_zero()).await?;
        check_snapshot(asking, at, &reply)?;
        self.take_points(asking, keys, reply, at).map(|_| ())
    }

    /// Keeps what was found of some keys, from the first one on, until it is asked for. Returns when they were read.
    fn take_points(
        &mut self,
        asking: &Asking<'_>,
        keys: Vec<Bytes>,
        reply: Reply,
        at: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        let Outcome::Points(found) = reply.outcome else { return Err(malformed()) };
        if found.points.is_empty() || found.points.len() > keys.len() {
            return Err(malformed());
        }
        if found.points.iter().any(|point| !point.is_own) {
            self.took_stamps(reply.lease);
        }
        let read_ts = if at.is_zero() { Timestamp(found.read_ts) } else { at };
        self.points = (Some(self.view(asking, read_ts)), keys.into_iter().zip(found.points).collect());
        Ok(read_ts)
    }

    pub(super) async fn scan(
        &mut self,
        asking: &Asking<'_>,
        scan: &Scan,
        at: Timestamp,
        buffer: &WriteBuffer,
        row: &mut Row<'_>,
    ) -> Result<Shown, TxnError> {
        let view = self.view(asking, at);
        let mut fetched = match self.rows.take() {
            Some(fetched) if fetched.left == *scan && fetched.view == view => fetched,
            _ => self.fetch(asking, scan, at).await?,
        };
        let read_ts = fetched.view.read_ts;
        let FetchedRows { left, rows, resume, .. } = &mut fetched;
        // Own writes are merged as far as the chunk goes.
        let (start, end) = match (&*resume, scan.reverse) {
            (None, _) => (scan.start.clone(), scan.end.clone()),
            (Some(at), false) => (scan.start.clone(), at.clone()),
            (Some(at), true) => (at.clone(), scan.end.clone()),
        };
        let buffered = buffer.range(&start, &end, asking.seq);
        let show = |visit: &mut RowVisitor<'_>| {
            Ok(rows.iter().all(|row| visit(&row.key, &row.value, Timestamp::ZERO)))
        };
        let span = (&start, &end);
        let shown = if scan.reverse {
            merge(span, true, buffered.rev().map(own_write), row, show)?
        } else {
            merge(span, false, buffered.map(own_write), row, show)?
        };
        if let Some(at) = &shown.resume {
            let is_done = |row: &crate::wire::Row| if scan.reverse { row.key >= *at } else { row.key < *at };
            while rows.front().is_some_and(is_done) {
                rows.pop_front();
            }
            if scan.reverse {
                left.end = at.clone();
            } else {
                left.start = at.clone();
            }
            self.rows = Some(fetched);
        }
        let resume = match shown.resume {
            Some(at) => Some(at),
            None if scan.reverse => (start != scan.start).then_some(start),
            None => (end != scan.end).then_some(end),
        };
        Ok(Shown { rows: shown.rows, resume, read_ts })
    }

    async fn fetch(
        &mut self,
        asking: &Asking<'_>,
        scan: &Scan,
        at: Timestamp,
    ) -> Result<FetchedRows, TxnError> {
        let from = if scan.reverse { &scan.end } else { &scan.start };
        let (next, rows) = &self.next_chunk;
        let max_rows = if next == from && *rows > 0 { *rows } else { asking.db.config.far_rows };
        let span = Span { start: scan.start.clone(), end: scan.end.clone() };
        let own = self.own_view(asking, asking.seq);
        let (reverse, read_ts, searches) = (scan.reverse, at.0, asking.searches);
        let may_go_on_alone = own.is_none()
            && asking.options.as_of.is_none()
            // What is passed over may not have taken effect anywhere.
            && !searches;
        let mut chunk = Chunk { span, reverse, read_ts, own, max_rows, goes_on_alone: false, searches };
        let mut near = self.near.take().filter(|_| may_go_on_alone);
        let found = self.link().read_near(&mut near, &chunk)?;
        let Rows { rows, resume, read_ts, .. } = match found {
            Some(rows) => rows,
            None => {
                let looked =
                    if may_go_on_alone && near.is_none() { self.link().look_near(&chunk.span) } else { None };
                chunk.goes_on_alone = looked.is_some();
                let reply = self.look(asking, Body::Chunk(chunk), at.is_zero()).await?;
                check_snapshot(asking, at, &reply)?;
                let Outcome::Rows(mut rows) = reply.outcome else { return Err(malformed()) };
                let needed = std::mem::take(&mut rows.applied);
                if let Some(looked) = looked.filter(|_| !needed.is_empty()) {
                    let needed =
                        if injected!(asking.db.config.faults, read_behind) { Vec::new() } else { needed };
                    near = Some(looked.admitted(rows.read_ts, needed));
                }
                rows
            }
        };
        self.near = near;
        let most = u32::try_from(CHUNK_ROWS).expect("a chunk has few thousand rows");
        self.next_chunk = (resume.clone().unwrap_or_default(), (max_rows * GROWTH).min(most));
        let read_ts = if at.is_zero() { Timestamp(read_ts) } else { at };
        Ok(FetchedRows { left: scan.clone(), view: self.view(asking, read_ts), rows: rows.into(), resume })
    }

    /// What the rest of a scan at `read_ts` can be read from at once, if the last chunk belonged to it.
    pub(super) fn take_near(&mut self, rest: &Scan, read_ts: Timestamp) -> Result<Option<Near>, TxnError> {
        let (store, span) = (&self.session.link.store, (&rest.start, &rest.end));
        let is_ready = match &self.near {
            Some(near) => near.is_for(store, span, read_ts.0) && near.is_here(store)?,
            None => false,
        };
        Ok(if is_ready { self.near.take() } else { None })
    }

    /// Returns the snapshot at which the key was read, if it was.
    pub(super) async fn lock(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        key: &Bytes,
        strength: LockStrength,
        reads: Option<LockingRead>,
    ) -> Result<Timestamp, TxnError> {
        let own = self.own_view(asking, asking.seq);
        let read = reads.map(|LockingRead { at, may_move }| ReadLocked { read_ts: at.0, own, may_move });
        let body = Body::Lock(Lock { key: key.clone(), strength: strength.number(), read });
        let reply = self.step(asking, locks, body).await?;
        let Some(LockingRead { at, .. }) = reads else { return Ok(Timestamp::ZERO) };
        // What is read under a lock is the newest, whatever the snapshot.
        if at.is_zero() {
            check_snapshot(asking, at, &reply)?;
        }
        let Outcome::Locked(locked) = reply.outcome else { return Err(malformed()) };
        let read_ts = Timestamp(locked.read_ts);
        self.locked = Some((key.clone(), read_ts, locked));
        Ok(read_ts)
    }

    pub(super) async fn read_locked(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&[u8], KeyHash),
        at: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<LockedPoint, TxnError> {
        let is_it = |(locked, read_ts, _): &(Bytes, Timestamp, Locked)| locked == key && *read_ts == at;
        if !self.locked.as_ref().is_some_and(is_it) {
            let held = locks.find(key, hash).and_then(|lock| lock.taken.last());
            let strength = held.map_or(LockStrength::Share, |(strength, _)| *strength);
            let key = Bytes::copy_from_slice(key);
            self.lock(asking, locks, &key, strength, Some(LockingRead { at, may_move: false })).await?;
        }
        let (_, read_ts, locked) = self.locked.take().ok_or_else(malformed)?;
        let Locked { value, ts, newer, is_own, writer, .. } = locked;
        out.clear();
        out.extend_from_slice(value.as_deref().unwrap_or_default());
        // The leaseholder knows what was seen; here it only matters that something was.
        let (ts, stamp) = (Timestamp(ts), Stamp(0));
        let exists = value.is_some();
        Ok(LockedPoint { ts, exists, stamp, newer, writer, is_own, read_ts, is_noted: !newer })
    }

    pub(super) async fn lock_some(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        wanted: Wanted,
    ) -> Result<Vec<u32>, TxnError> {
        let Wanted { strength, read_ts, most, seq } = wanted;
        let body = Body::LockSome(LockSome {
            keys: keys.to_vec(),
            strength: strength.number(),
            read_ts: read_ts.0,
            most,
            own: self.own_view(asking, asking.seq),
        });
        let reply = self.step(asking, locks, body).await?;
        let Outcome::LockedSome(LockedSome { locked }) = reply.outcome else { return Err(malformed()) };
        for LockedOne { position, seen } in &locked {
            let key = keys.get(*position as usize).ok_or_else(malformed)?;
            let hash = KeyHash::of(key);
            locks.took(key.clone(), hash, strength, seq);
            if let Some(ts) = seen {
                // The leaseholder knows the rest.
                let seen = Seen { ts: Timestamp(*ts), upto: read_ts, stamp: Stamp(0), version: None };
                locks.saw_something(key, hash, seen);
            }
        }
        Ok(locked.into_iter().map(|locked| locked.position).collect())
    }

    /// Has objects locked with the next step: what is done then was planned under the watch `expected`.
    pub(super) fn lock_later(
        &mut self,
        objects: impl IntoIterator<Item = (Bytes, LockStrength)>,
        expected: Watch,
    ) {
        let later = self.later.get_or_insert(LockedLater { locks: Vec::new(), expected });
        later.locks.extend(objects.into_iter().map(|(key, strength)| ObjectLock::new(key, strength)));
        later.expected = expected;
    }

    /// Whether there are such objects.
    pub(super) fn has_put_off(&self) -> bool {
        self.later.is_some()
    }

    /// Locks them by a step of its own. `is_planned`: what was planned with them has been done.
    pub(super) async fn lock_now(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        is_planned: bool,
    ) -> Result<(), TxnError> {
        let Some(later) = &self.later else { return Ok(()) };
        let planned = is_planned.then_some(later.expected);
        self.step_as_planned(asking, locks, nothing(), planned).await.map(|_| ())
    }

    /// Takes a step that does nothing, where the session may be gone ([`RemoteSession::is_behind`]).
    pub(crate) async fn keep_session(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        is_forced: bool,
    ) -> Result<(), TxnError> {
        if self.session.is_open() {
            self.session.link.confirm(is_forced, &asking.options.cancel).await?;
        }
        if self.session.is_behind() {
            self.step(asking, locks, nothing()).await?;
        }
        Ok(())
    }

    pub(super) async fn lock_objects(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
    ) -> Result<(), TxnError> {
        for objects in not_held(locks, objects).chunks(POINTS) {
            self.lock_before(asking, locks, objects, nothing()).await?;
        }
        Ok(())
    }

    /// Takes a step behind locks on some objects.
    async fn lock_before(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        objects: &[(Bytes, LockStrength)],
        body: Body,
    ) -> Result<Reply, TxnError> {
        // Nothing was planned with what is locked here, but perhaps with what was put off.
        let planned = self.later.as_ref().map(|later| later.expected);
        let watch = planned.unwrap_or_else(|| self.watch());
        self.lock_later(objects.iter().cloned(), watch);
        self.step_as_planned(asking, locks, body, planned).await
    }

    pub(super) async fn lock_to_read(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
        keys: &[Bytes],
    ) -> Result<Timestamp, TxnError> {
        let objects = not_held(locks, objects);
        if objects.is_empty() || objects.len() > POINTS {
            self.lock_objects(asking, locks, objects).await?;
            return asking.db.now().await;
        }
        let keys: Vec<Bytes> = keys.iter().take(POINTS).cloned().collect();
        let own = self.own_view(asking, asking.seq);
        let points = Points { keys: keys.clone(), read_ts: 0, own, searches: false };
        let reply = self.lock_before(asking, locks, &objects, Body::Points(points)).await?;
        self.take_points(asking, keys, reply, Timestamp::ZERO)
    }

    pub(super) async fn let_go(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        released: &[Released],
        read_ts: Timestamp,
        reads: &mut ReadSet,
    ) -> Result<(), TxnError> {
        let mut rest = released;
        while !rest.is_empty() {
            let mut bytes = 0;
            let fitting = rest.iter().take_while(|lock| {
                bytes += lock.key.len() + RELEASED_OVERHEAD;
                bytes <= READS_BYTES
            });
            let (part, others) = rest.split_at(fitting.count().max(1));
            rest = others;
            let going = part.iter().map(|lock| ReleasedLock {
                key: lock.key.clone(),
                was_seen: lock.was_seen,
                kept: lock.kept.bits(),
            });
            let body = Body::Release(Release { locks: going.collect(), read_ts: read_ts.0 });
            // What was planned with objects that are not locked yet does not matter any more.
            let reply = self.step_as_planned(asking, locks, body, None).await?;
            let Outcome::Stamps(Stamps { stamps }) = reply.outcome else { return Err(malformed()) };
            if stamps.len() != part.len() {
                return Err(malformed());
            }
            locks.let_go(part);
            if !read_ts.is_zero() && part.iter().any(|lock| lock.was_seen) {
                self.took_stamps(reply.lease);
                add_released(reads, part, stamps.into_iter().map(Stamp));
            }
        }
        Ok(())
    }

    pub(super) async fn refresh<const N: usize>(
        &mut self,
        asking: &Asking<'_>,
        reads: [&mut ReadSet; N],
        (after, upto): (Timestamp, Timestamp),
    ) -> Result<(), TxnError> {
        for reads in reads {
            let mut index = 0;
            for piece in pieces(reads, self.stamps_lease(), READS_BYTES) {
                let (points, has_intents) = (piece.points.len(), self.flushes > 0);
                let body = Refresh { reads: piece, after: after.0, upto: upto.0, has_intents };
                let reply = self.look(asking, Body::Refresh(body), true).await?;
                let Outcome::Stamps(found) = reply.outcome else { return Err(malformed()) };
                if found.stamps.len() != points {
                    return Err(malformed());
                }
                if points > 0 {
                    self.took_stamps(reply.lease);
                }
                for stamp in found.stamps {
                    reads.restamp(index, Stamp(stamp));
                    index += 1;
                }
            }
        }
        Ok(())
    }

    /// Sends what was read ahead of a commit, save what fits into its message.
    async fn stage_reads(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
    ) -> Result<Reads, TxnError> {
        // Of a statement that has failed.
        self.later = None;
        let mut pieces = pieces(reads, self.stamps_lease(), READS_BYTES).into_iter();
        // A full one: by its size the leaseholder tells a commit that may take long ([`crate::wire::calls`]).
        let first = pieces.next().unwrap_or_default();
        for reads in pieces {
            self.step(asking, locks, Body::Stage(Stage { reads })).await?;
        }
        Ok(first)
    }

    pub(super) async fn write_intents(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        part: &[(Bytes, Entry)],
        points: &SeenPoints,
        terms: Terms,
    ) -> Result<(), TxnError> {
        let writes = part.iter().map(|(key, entry)| Write::new(key, &entry.values, false)).collect();
        let request = WriteIntents { points: points.0.to_vec(), ..self.lays(asking, writes, &terms) };
        self.step(asking, locks, Body::WriteIntents(request)).await?;
        // Locks on what was flushed went, or the leaseholder keeps them for those who wait.
        locks.retain(|lock| !lock.strengths().allow_writing() || !is_written_out(part, &lock.key));
        Ok(())
    }

    pub(super) async fn write_blocks(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        rows: &[BlockRow],
        terms: Terms,
    ) -> Result<bool, TxnError> {
        let write = |(key, value): &BlockRow| Write {
            key: key.clone(),
            values: vec![ProvisionalValue { seq: terms.write_seq, value: value.clone() }],
        };
        let writes = rows.iter().map(write).collect();
        let request = WriteIntents { in_blocks: true, ..self.lays(asking, writes, &terms) };
        match self.step(asking, locks, Body::WriteIntents(request)).await?.outcome {
            Outcome::Done(_) => Ok(true),
            Outcome::KeyByKey(_) => Ok(false),
            _ => Err(malformed()),
        }
    }

    /// Is about to lay intents, by this request.
    fn lays(&mut self, asking: &Asking<'_>, writes: Vec<Write>, terms: &Terms) -> WriteIntents {
        let intents = asking.intents.expect("entered before the first part");
        self.flushes += 1;
        WriteIntents {
            identity: (&intents.identity).into(),
            level: Level::from(terms.isolation).into(),
            read_ts: terms.read_ts.0,
            writes,
            absent: terms.absent,
            own: self.own_view(asking, terms.earlier()),
            points: Vec::new(),
            in_blocks: false,
        }
    }

    pub(super) async fn commit(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        writes: Writes,
    ) -> Result<Timestamp, TxnError> {
        let reads = self.stage_reads(asking, locks, reads).await?;
        let mut commit = commit_of(asking, &writes, reads);
        commit.lease = self.link().newest_lease();
        let cancel = &asking.options.cancel;
        let mut asked = self.session.commit(Body::Commit(commit.clone()), cancel).await?;
        if matches!(asked, Asked::Refused) {
            // With the answer the lease became known.
            commit.lease = self.link().newest_lease();
            asked = self.session.commit(Body::Commit(commit), cancel).await?;
        }
        self.decided(asking, &writes.identity, asked).await
    }

    /// What has come of a commit, whoever has its keys by now.
    async fn decided(
        &self,
        asking: &Asking<'_>,
        identity: &TxnIdentity,
        asked: Asked,
    ) -> Result<Timestamp, TxnError> {
        match asked {
            Asked::Committed(ts) => Ok(ts),
            Asked::Refused => Err(changed_leaseholder()),
            Asked::Elsewhere | Asked::Unknown => {
                let reason = "its keys have another leaseholder";
                // The lease that it was sent under is over: every one with which they were since is later.
                asking.db.find_commit(identity, None, reason.into(), &asking.options.cancel).await
            }
        }
    }

    pub(super) async fn commit_intents(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        read_ts: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        let reads = self.stage_reads(asking, locks, reads).await?;
        let intents = asking.intents.expect("it has intents");
        let commit = CommitIntents {
            identity: (&intents.identity).into(),
            level: Level::from(asking.options.isolation).into(),
            read_ts: read_ts.0,
            ignored: flatten(&intents.ignored),
            reads,
        };
        let asked = self.session.commit(Body::CommitIntents(commit), &asking.options.cancel).await?;
        self.decided(asking, &intents.identity, asked).await
    }

    pub(super) async fn prepare(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        what: Preparing,
        waits: bool,
        settling: Option<Settling>,
    ) -> Result<Option<Timestamp>, TxnError> {
        let reads = self.stage_reads(asking, locks, reads).await?;
        // Where settling fails, it has been prepared all the same.
        self.has_prepared |= settling.is_some();
        let settle = settling.map(|settling| Box::new(settle_of(asking, settling, Reads::default())));
        let prepare = match what {
            Preparing::Writes(writes) => {
                let commit = commit_of(asking, &writes, reads);
                Prepare { commit, waits, are_laid: false, ignored: Vec::new(), settle }
            }
            Preparing::Intents => {
                let Intents { identity, ignored, .. } = asking.intents.expect("it has intents");
                let commit = Commit { identity: identity.into(), reads, ..Commit::default() };
                Prepare { commit, waits, are_laid: true, ignored: flatten(ignored), settle }
            }
        };
        let reply = self.step(asking, locks, Body::Prepare(prepare)).await?;
        match reply.outcome {
            Outcome::Prepared(0) => Ok(None),
            Outcome::Prepared(ts) => {
                self.has_prepared = true;
                Ok(Some(Timestamp(ts)))
            }
            _ => Err(malformed()),
        }
    }

    pub(super) async fn settle(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        settling: Settling,
    ) -> Result<(), TxnError> {
        let reads =
            if self.has_prepared { Reads::default() } else { self.stage_reads(asking, locks, reads).await? };
        // Also who has only locks is told if the transaction goes on.
        self.has_prepared = true;
        let settle = settle_of(asking, settling, reads);
        self.step(asking, locks, Body::Settle(settle)).await.map(|_| ())
    }

    pub(super) async fn decide(
        &mut self,
        asking: &Asking<'_>,
        identity: &TxnIdentity,
        elsewhere: Vec<(Bytes, Bytes)>,
    ) -> Result<Timestamp, TxnError> {
        let elsewhere = elsewhere.into_iter().map(|(start, end)| Span { start, end }).collect();
        let decide = Decide { identity: identity.into(), elsewhere };
        let asked = self.session.commit(Body::Decide(decide), &asking.options.cancel).await?;
        self.decided(asking, identity, asked).await
    }

    pub(super) async fn give_up_prepared(&mut self, asking: &Asking<'_>, locks: &mut HeldLocks) {
        if std::mem::take(&mut self.has_prepared) && self.session.is_open() {
            // Any step but those of the commit does. Where it fails, so does all that could follow.
            let _ = self.step_as_planned(asking, locks, nothing(), None).await;
        }
    }

    pub(super) fn has_committed(&mut self, at: Timestamp) {
        self.session.has_committed(at);
    }

    /// Ends the session without a commit, if there is one.
    pub(super) async fn end(&mut self, asking: &Asking<'_>, confirm_at: Timestamp) -> Result<(), TxnError> {
        if !self.session.is_open() {
            return Ok(());
        }
        self.session.end(confirm_at, &asking.options.cancel).await
    }

    /// Ends what is left of the session, in the background.
    pub(super) fn leave(&mut self) {
        self.session.leave();
        (self.rows, self.locked, self.later) = (None, None, None);
        self.points.1.clear();
    }
}

/// Fails where a snapshot may lack what another crew has acknowledged, of which the gateway need not have heard ([`super::sides`]): the one that
/// was read `at`, or for zero the one that was drawn.
fn check_snapshot(asking: &Asking<'_>, at: Timestamp, reply: &Reply) -> Result<(), TxnError> {
    if !asking.draws_at_all {
        // Its keys may have been elsewhere when it was drawn. The statement runs again, with one that has moved past that.
        let may_miss = !at.is_zero() && at <= reply.since && asking.options.as_of.is_none();
        return if may_miss { Err(changed_leaseholder()) } else { Ok(()) };
    }
    if at.is_zero() && reply.lacks_keys {
        // It was taken for the only one. The next snapshot is drawn over all keys.
        asking.db.is_apart.store(true, Ordering::SeqCst);
        return Err(changed_leaseholder());
    }
    Ok(())
}

/// Those of some locks that are not held yet.
fn not_held(locks: &HeldLocks, mut wanted: Vec<(Bytes, LockStrength)>) -> Vec<(Bytes, LockStrength)> {
    wanted.retain(|(key, strength)| !locks.are_enough(key, KeyHash::of(key), *strength));
    wanted
}

/// Writes as they are sent.
fn commit_of(asking: &Asking<'_>, writes: &Writes, reads: Reads) -> Commit {
    Commit {
        identity: (&writes.identity).into(),
        level: Level::from(asking.options.isolation).into(),
        read_ts: writes.read_ts.0,
        floor: writes.floor.0,
        writes: writes.keys.iter().map(|write| Write::new(&write.key, &write.values, true)).collect(),
        reads,
        lease: 0,
    }
}

/// A settlement as it is sent.
fn settle_of(asking: &Asking<'_>, settling: Settling, reads: Reads) -> Settle {
    let Settling { read_ts, commit_ts, lays, staging } = settling;
    let level = Level::from(asking.options.isolation).into();
    Settle { level, read_ts: read_ts.0, commit_ts: commit_ts.0, reads, lays, staging }
}

/// A step that does nothing by itself.
fn nothing() -> Body {
    Body::Stage(Stage { reads: Reads::default() })
}
