//! Who does what a transaction asks for: the leaseholder of the keys that it works with. Where there are several, it turns from one
//! to the other ([`super::sides`]).
//!
//! There is one interface and two implementations: on this node the leaseholder is called as functions on plain arguments
//! ([`Here`]), on another one it is sent messages ([`There`]). What a transaction does with the answers is the same: [`Txn`]
//! knows of no difference but that a leaseholder elsewhere draws the snapshot with the first read, which spares a round trip.
//! Such a read is asked for at zero.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::mvcc::block::Row as BlockRow;

use super::buffer::{Entry, Points, WriteBuffer};
use super::held_locks::{HeldLocks, Released};
use super::here::Here;
use super::intents::Intents;
use super::read_set::ReadSet;
use super::rest::Rest;
use super::there::There;
use crate::db::Target;
use crate::leaseholder::commit::{KeyWrite, TxnIdentity};
use crate::leaseholder::live::LiveTxns;
use crate::leaseholder::lock::{Patience, Wanted};
use crate::leaseholder::prepared::Manner;
use crate::leaseholder::read::Row;
use crate::leaseholder::slot::{KeyHash, Stamp};
use crate::leaseholder::watched::Watch;
use crate::wire::Staging;
use crate::{Db, Isolation, LockStrength, Scan, Txn, TxnError, TxnOptions};

/// A transaction's side towards the leaseholder of its keys.
pub(crate) enum Participant {
    /// It is on this node.
    Here(Here),
    /// It is on another one, or nobody knows where; or it is asked as if it were ([`TxnOptions::is_lasting`]).
    There(Box<There>),
}

/// What a request says of its transaction.
pub(crate) struct Asking<'a> {
    pub(crate) db: &'a Db,
    pub(crate) options: &'a TxnOptions,
    /// What it has written as intents.
    pub(crate) intents: Option<&'a Intents>,
    /// It sees own writes up to this number.
    pub(crate) seq: SeqNum,
    /// What others may have committed into the watched span before a snapshot that is drawn or moved with this.
    pub(crate) expected: Option<Watch>,
    /// It searches for rows to lock ([`crate::leaseholder::search`]).
    pub(crate) searches: bool,
    /// Its snapshot has to lie above the clocks of all leaseholders ([`super::sides`]).
    pub(crate) draws_at_all: bool,
}

impl<'a> Asking<'a> {
    /// How long it may wait.
    #[inline]
    pub(crate) fn patience(&self) -> Patience<'a> {
        Patience { cancel: &self.options.cancel, timeout: self.options.lock_timeout }
    }
}

/// A transaction taken apart for a request.
pub(crate) struct Parts<'a> {
    pub(crate) participant: &'a mut Participant,
    pub(crate) asking: Asking<'a>,
    pub(crate) buffer: &'a WriteBuffer,
    pub(crate) points: &'a Points,
    pub(crate) locks: &'a mut HeldLocks,
    pub(crate) earlier_reads: &'a mut ReadSet,
    pub(crate) reads: &'a mut ReadSet,
    pub(crate) scratch: &'a mut Vec<u8>,
}

impl Txn {
    #[inline]
    pub(crate) fn parts(&mut self) -> Parts<'_> {
        let asking = Asking {
            db: &self.db,
            options: &self.options,
            intents: self.intents.as_deref(),
            seq: self.read_seq,
            expected: self.expected.map(|planned| self.db.expected_at(self.captain, planned)),
            searches: self.passes_over(),
            draws_at_all: self.draws_at_all(),
        };
        Parts {
            participant: &mut self.participant,
            asking,
            buffer: &self.buffer,
            points: &self.points,
            locks: &mut self.locks,
            earlier_reads: &mut self.earlier_reads,
            reads: &mut self.reads,
            scratch: &mut self.scratch,
        }
    }
}

/// What a read of a key found that the buffer lacks; the value is in the caller's buffer.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    /// Whether there is one.
    pub(crate) exists: bool,
    /// What to remember of the read.
    pub(crate) stamp: Stamp,
    /// The transaction itself has written it, as an intent.
    pub(crate) is_own: bool,
    /// Where it was read.
    pub(crate) read_ts: Timestamp,
}

/// The read of a key that goes with its lock.
#[derive(Clone, Copy)]
pub(crate) struct LockingRead {
    /// The snapshot; zero: one is drawn behind the lock.
    pub(crate) at: Timestamp,
    /// One is drawn, too, if the key has a newer version.
    pub(crate) may_move: bool,
}

/// The newest version of a locked key; the value is in the caller's buffer.
#[derive(Clone, Copy)]
pub(crate) struct LockedPoint {
    /// Its timestamp, a tombstone's, too; zero: there is none.
    pub(crate) ts: Timestamp,
    /// Whether there is a value.
    pub(crate) exists: bool,
    /// What to remember of the read.
    pub(crate) stamp: Stamp,
    /// It was written after the snapshot.
    pub(crate) newer: bool,
    /// By this SQL session then, if that is known.
    pub(crate) writer: Option<u64>,
    /// The transaction itself has written it, as an intent.
    pub(crate) is_own: bool,
    /// The snapshot.
    pub(crate) read_ts: Timestamp,
    /// Where it is newer it has to be read again at a later snapshot: only then does the leaseholder note what was seen.
    pub(crate) is_noted: bool,
}

/// A part of a span that was shown.
pub(crate) struct Shown {
    pub(crate) rows: usize,
    /// Where to go on; `None`: it was the last part.
    pub(crate) resume: Option<Bytes>,
    /// Where it was read.
    pub(crate) read_ts: Timestamp,
}

/// What must hold of keys that are written out as intents.
pub(crate) struct Terms {
    pub(crate) isolation: Isolation,
    pub(crate) read_ts: Timestamp,
    /// None exists.
    pub(crate) absent: bool,
    /// Number of what is written now.
    pub(crate) write_seq: SeqNum,
}

impl Terms {
    /// Of the transaction's own intents those up to here may be in the way of new keys. What has this write's number was laid
    /// by the same request, under a lease that was over before it was answered.
    pub(super) fn earlier(&self) -> SeqNum {
        self.write_seq - 1
    }
}

/// Where a commit over several crews is settled.
pub(crate) struct Settling {
    pub(crate) read_ts: Timestamp,
    pub(crate) commit_ts: Timestamp,
    /// What was prepared is laid as intents.
    pub(crate) lays: bool,
    /// The anchor is there, and a staging record goes with them.
    pub(crate) staging: Option<Staging>,
}

/// Writes to commit by one command.
#[derive(Clone)]
pub(crate) struct Writes {
    pub(crate) identity: TxnIdentity,
    pub(crate) read_ts: Timestamp,
    /// The commit timestamp must exceed this; zero if there is no such bound.
    pub(crate) floor: Timestamp,
    /// Ascending by key, and not none.
    pub(crate) keys: Vec<KeyWrite>,
}

/// What one of several leaseholders prepares.
#[derive(Clone)]
pub(crate) enum Preparing {
    /// New values.
    Writes(Writes),
    /// The intents that it has.
    Intents,
}

impl Participant {
    /// Where the first crew's leaseholder is now.
    #[inline]
    pub(crate) fn new(db: &Db, options: &TxnOptions) -> Participant {
        Participant::at(db.target(), db, options)
    }

    /// The leaseholder at `target`.
    pub(crate) fn at(target: Target, db: &Db, options: &TxnOptions) -> Participant {
        match target {
            Target::Local(leaseholder) if options.is_lasting && !db.store().is_alone() => {
                let link = Arc::clone(&db.crew(leaseholder.captain).link);
                Participant::There(Box::new(There::new(link, options)))
            }
            Target::Local(leaseholder) => Participant::Here(Here::new(leaseholder, db.node, options)),
            Target::Remote(link) => Participant::There(Box::new(There::new(link, options))),
        }
    }

    /// The one on this node, if it is there.
    #[inline]
    pub(crate) fn here(&self) -> Option<&Here> {
        match self {
            Participant::Here(here) => Some(here),
            Participant::There(_) => None,
        }
    }

    /// The one on another node, if it is there.
    pub(crate) fn there(&mut self) -> Option<&mut There> {
        match self {
            Participant::Here(_) => None,
            Participant::There(there) => Some(there),
        }
    }

    #[inline]
    pub(crate) fn is_there(&self) -> bool {
        matches!(self, Participant::There(_))
    }

    /// Whether it has something of the transaction, or soon will.
    pub(crate) fn has_begun(&self) -> bool {
        match self {
            Participant::Here(here) => here.holder().is_some(),
            Participant::There(there) => there.has_begun(),
        }
    }

    /// Whether it is to lock objects with its next step.
    #[inline]
    pub(crate) fn has_put_off(&self) -> bool {
        matches!(self, Participant::There(there) if there.has_put_off())
    }

    /// Whether what it had of the transaction is gone.
    pub(crate) fn is_lost(&self) -> bool {
        match self {
            Participant::Here(here) => here.leaseholder.check_tenure().is_err(),
            Participant::There(there) => there.is_lost(),
        }
    }

    /// The transaction begins anew, with the locks that it has; false: they are gone.
    pub(crate) fn start_over(&mut self) -> bool {
        match self {
            Participant::Here(here) => here.leaseholder.check_tenure().is_ok(),
            Participant::There(there) => there.start_over(),
        }
    }

    /// Read timestamps in use.
    #[inline]
    pub(crate) fn live(&self) -> &LiveTxns {
        match self {
            Participant::Here(here) => &here.leaseholder.live,
            Participant::There(there) => &there.link().live,
        }
    }

    /// What others have committed into the watched span, as it said last.
    pub(crate) fn watch(&self, db: &Db) -> Watch {
        match self {
            Participant::Here(here) => here.leaseholder.watched.watch(db.node),
            Participant::There(there) => there.watch(),
        }
    }

    /// Whether the transaction may have an intent on a key, as far as that is known here.
    pub(crate) fn may_hold(&self, key: &[u8]) -> bool {
        match self {
            Participant::Here(here) => here.holder().is_some_and(|holder| holder.may_hold(key)),
            Participant::There(there) => there.has_intents(),
        }
    }

    /// Reads a key at `at`. `following` are likely to be read next.
    #[inline]
    pub(crate) async fn read(
        &mut self,
        asking: &Asking<'_>,
        (key, hash): (&[u8], KeyHash),
        at: Timestamp,
        following: &[Bytes],
        out: &mut Vec<u8>,
    ) -> Result<Point, TxnError> {
        match self {
            Participant::Here(here) => here.read(asking, key, hash, at, out).await,
            Participant::There(there) => Box::pin(there.read(asking, key, at, following, out)).await,
        }
    }

    /// Shows rows of a span as of `at`, with own writes merged in, until `row` has enough or a part is done.
    pub(crate) async fn scan(
        &mut self,
        asking: &Asking<'_>,
        scan: &Scan,
        at: Timestamp,
        buffer: &WriteBuffer,
        row: &mut Row<'_>,
    ) -> Result<Shown, TxnError> {
        match self {
            Participant::Here(here) => here.scan(asking, scan, at, buffer, row).await,
            Participant::There(there) => Box::pin(there.scan(asking, scan, at, buffer, row)).await,
        }
    }

    /// Locks a key, waiting for others. `reads`: [`Participant::read_locked`] follows; it may be read with
    /// the lock. Returns the snapshot at which it was.
    pub(crate) async fn lock(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&Bytes, KeyHash),
        strength: LockStrength,
        reads: Option<LockingRead>,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Here(here) => {
                here.lock(asking, key, hash, strength).await?;
                Ok(Timestamp::ZERO)
            }
            Participant::There(there) => Box::pin(there.lock(asking, locks, key, strength, reads)).await,
        }
    }

    /// Locks those of some keys that nobody else has; returns their positions.
    pub(crate) async fn lock_some(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        keys: &[Bytes],
        wanted: Wanted,
    ) -> Result<Vec<u32>, TxnError> {
        match self {
            Participant::Here(here) => here.lock_some(asking, locks, keys, wanted).await,
            Participant::There(there) => Box::pin(there.lock_some(asking, locks, keys, wanted)).await,
        }
    }

    /// Locks objects until the transaction ends.
    pub(crate) async fn lock_objects(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Here(here) => {
                for (key, strength) in objects {
                    let hash = KeyHash::of(&key);
                    if locks.are_enough(&key, hash, strength) {
                        continue;
                    }
                    here.lock(asking, &key, hash, strength).await?;
                    locks.took(key, hash, strength, 0);
                }
                Ok(())
            }
            Participant::There(there) => Box::pin(there.lock_objects(asking, locks, objects)).await,
        }
    }

    /// Locks objects, and returns when `keys` can be read behind these locks; it may read them at once.
    pub(crate) async fn lock_to_read(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        objects: Vec<(Bytes, LockStrength)>,
        keys: &[Bytes],
    ) -> Result<Timestamp, TxnError> {
        if let Participant::There(there) = self {
            return Box::pin(there.lock_to_read(asking, locks, objects, keys)).await;
        }
        self.lock_objects(asking, locks, objects).await?;
        // Above whatever was committed by those who had the locks before.
        asking.db.now().await
    }

    /// Reads what is newest of a key that is locked, for someone whose snapshot is `at`.
    pub(crate) async fn read_locked(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        (key, hash): (&[u8], KeyHash),
        at: Timestamp,
        out: &mut Vec<u8>,
    ) -> Result<LockedPoint, TxnError> {
        match self {
            Participant::Here(here) => here.read_locked(asking, key, hash, at, out).await,
            Participant::There(there) => {
                Box::pin(there.read_locked(asking, locks, (key, hash), at, out)).await
            }
        }
    }

    /// Lets go of locks. What was seen under them is added to `reads`, as read at `read_ts`, unless that is zero.
    pub(crate) async fn let_go(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        released: &[Released],
        read_ts: Timestamp,
        reads: &mut ReadSet,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Here(here) => here.let_go(asking, locks, released, read_ts, reads).await,
            Participant::There(there) => {
                Box::pin(there.let_go(asking, locks, released, read_ts, reads)).await
            }
        }
    }

    /// Finds what was read at the first timestamp unchanged at the second one.
    pub(crate) async fn refresh<const N: usize>(
        &mut self,
        asking: &Asking<'_>,
        reads: [&mut ReadSet; N],
        span: (Timestamp, Timestamp),
    ) -> Result<(), TxnError> {
        match self {
            Participant::Here(here) => here.refresh(asking, reads, span).await,
            Participant::There(there) => Box::pin(there.refresh(asking, reads, span)).await,
        }
    }

    /// The transaction has intents from here on.
    pub(crate) fn enter_intents(&mut self, identity: &TxnIdentity) {
        if let Participant::Here(here) = self {
            here.enter_intents(identity);
        }
    }

    /// Writes a part of the transaction as intents, ascending by key. The locks in memory go where these suffice.
    pub(crate) async fn write_intents(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        part: &[(Bytes, Entry)],
        points: &Points,
        terms: Terms,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Here(here) => here.write_intents(asking, locks, part, points, terms).await,
            Participant::There(there) => {
                Box::pin(there.write_intents(asking, locks, part, points, terms)).await
            }
        }
    }

    /// Writes many rows of one table or index at once, as blocks of intents. False: they have to go one by one.
    pub(crate) async fn write_blocks(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        rows: &[BlockRow],
        terms: Terms,
    ) -> Result<bool, TxnError> {
        match self {
            Participant::Here(here) => here.write_blocks(asking, rows, terms).await,
            Participant::There(there) => Box::pin(there.write_blocks(asking, locks, rows, terms)).await,
        }
    }

    /// Commits writes that fit a command; returns the commit timestamp.
    pub(crate) async fn commit(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        writes: Writes,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Here(here) => here.commit(asking, locks, reads, writes).await,
            Participant::There(there) => Box::pin(there.commit(asking, locks, reads, writes)).await,
        }
    }

    /// Commits a transaction all of whose writes are intents.
    pub(crate) async fn commit_intents(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        read_ts: Timestamp,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Here(here) => here.commit_intents(asking, locks, reads, read_ts).await,
            Participant::There(there) => Box::pin(there.commit_intents(asking, locks, reads, read_ts)).await,
        }
    }

    /// Prepares writes for a commit over several crews: the lowest timestamp at which they can be committed. `None`: others are in the way.
    /// `waits`: then they are waited for.
    pub(crate) async fn prepare(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &ReadSet,
        what: Preparing,
        waits: bool,
    ) -> Result<Option<Timestamp>, TxnError> {
        match self {
            Participant::Here(here) => {
                here.prepare(asking, reads, what, if waits { Manner::Waiting } else { Manner::AtOnce }).await
            }
            Participant::There(there) => there.prepare(asking, locks, reads, what, waits, None).await,
        }
    }

    /// Prepares writes at the timestamp on which they are settled then; false: they cannot be, and nothing was laid.
    pub(crate) async fn try_to_settle(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        what: Preparing,
        settling: Settling,
    ) -> Result<bool, TxnError> {
        match self {
            Participant::Here(here) => {
                if here.prepare(asking, reads, what, Manner::At(settling.commit_ts)).await?.is_none() {
                    return Ok(false);
                }
                here.settle(asking, locks, reads, settling).await.map(|()| true)
            }
            Participant::There(there) => {
                Ok(there.prepare(asking, locks, reads, what, false, Some(settling)).await?.is_some())
            }
        }
    }

    /// Makes sure that all that the transaction rests on here is true where it commits.
    pub(crate) async fn settle(
        &mut self,
        asking: &Asking<'_>,
        locks: &mut HeldLocks,
        reads: &mut ReadSet,
        settling: Settling,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Here(here) => here.settle(asking, locks, reads, settling).await,
            Participant::There(there) => there.settle(asking, locks, reads, settling).await,
        }
    }

    /// Commits what has the anchor, and with it the transaction.
    pub(crate) async fn decide(
        &mut self,
        asking: &Asking<'_>,
        identity: &TxnIdentity,
        elsewhere: Vec<(Bytes, Bytes)>,
    ) -> Result<Timestamp, TxnError> {
        match self {
            Participant::Here(here) => here.decide(asking, identity, elsewhere).await,
            Participant::There(there) => there.decide(asking, identity, elsewhere).await,
        }
    }

    /// What was prepared is not to be committed, or not now.
    pub(crate) async fn give_up_prepared(&mut self, asking: &Asking<'_>, locks: &mut HeldLocks) {
        match self {
            Participant::Here(here) => here.give_up_prepared(),
            Participant::There(there) => there.give_up_prepared(asking, locks).await,
        }
    }

    /// The transaction has committed elsewhere: what was prepared here takes effect.
    pub(crate) async fn has_committed(&mut self, at: Timestamp) {
        match self {
            Participant::Here(here) => here.has_committed(at).await,
            Participant::There(there) => there.has_committed(at),
        }
    }

    /// Ends a transaction that has written nothing. What was seen under its locks was not recorded as read, which would
    /// have pushed its own writes: `confirm_at` makes up for it before they go; zero: that does not matter.
    pub(crate) async fn end(
        &mut self,
        asking: &Asking<'_>,
        locks: &HeldLocks,
        confirm_at: Timestamp,
    ) -> Result<(), TxnError> {
        match self {
            Participant::Here(_) if confirm_at.is_zero() => Ok(()),
            Participant::Here(here) => {
                here.leaseholder.confirm_locks(locks.iter(), confirm_at, &asking.options.cancel).await
            }
            Participant::There(there) => Box::pin(there.end(asking, confirm_at)).await,
        }
    }

    /// Removes the transaction's intents, unless a commit has decided about them. Where that fails it goes on behind the
    /// transaction's back.
    pub(crate) async fn abort(&mut self, asking: &Asking<'_>) {
        match self {
            Participant::Here(here) => here.abort(asking).await,
            Participant::There(there) => {
                let _ = Box::pin(there.end(asking, Timestamp::ZERO)).await;
            }
        }
    }

    /// The transaction is over, or dropped: nothing of it is left, in the end. What its commit has left to do.
    pub(crate) fn leave(&mut self, locks: &HeldLocks) -> Option<Rest> {
        match self {
            Participant::Here(here) => here.leave(locks),
            Participant::There(there) => {
                there.leave();
                None
            }
        }
    }
}

/// What was seen under locks that have gone has become reads.
pub(super) fn add_released(
    reads: &mut ReadSet,
    released: &[Released],
    stamps: impl IntoIterator<Item = Stamp>,
) {
    for (lock, stamp) in released.iter().zip(stamps).filter(|(lock, _)| lock.was_seen) {
        reads.add_point(&lock.key, lock.hash, stamp);
    }
}

/// Whoever has written keys as intents needs no exclusive locks on them in memory any more.
pub(super) fn is_written_out(part: &[(Bytes, Entry)], key: &Bytes) -> bool {
    part.binary_search_by(|(written, _)| written.cmp(key)).is_ok()
}
