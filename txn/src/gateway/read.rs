//! The values that describe a read or a lock request.

use bytes::Bytes;
use cairn_kv::Timestamp;

use crate::LockStrength;

/// How to read without a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Read {
    pub purpose: Purpose,
    /// Omits the rows whose commit is in flight instead of waiting for them, in a search for rows
    /// to pass to [`crate::Txn::lock_skip_locked`]. SERIALIZABLE ignores this: the transaction may
    /// act on what it did not find, so it must see its whole snapshot.
    pub skips_locked: bool,
    /// Also sees the writes of the running statement and of those nested in it.
    pub sees_all_writes: bool,
    /// The number of rows that the caller may need from a span, or 0 if unknown. It sizes the first
    /// request to a remote leaseholder.
    pub expected_rows: u32,
}

/// What the caller does with the rows, which decides how a read is checked and recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The statement's result depends on them.
    Result,
    /// They only predict further keys. The read is not recorded, and may leave the snapshot's
    /// scope.
    Prediction,
    /// Like `Result`, for keys that were committed no later than a row that the statement has read.
    /// The snapshot contains those commits at every shard, whatever its scope.
    Dependent,
    /// The statement has read the key, and needs its commit timestamp. The read is not recorded.
    CommitTimestamp,
    /// The key is read at this timestamp. If it exists, it must still exist at commit.
    Reference(Timestamp),
}

/// How to lock a key, and how to read it under the lock. A bare [`LockStrength`] converts to a
/// request that waits, sees what the statement sees, and uses [`OnNewer::Advance`].
#[derive(Clone, Copy, Debug)]
pub struct Locking {
    pub strength: LockStrength,
    /// If false, a conflicting holder causes [`crate::TxnError::LockTimeout`] at once.
    pub waits: bool,
    /// See [`Read::sees_all_writes`].
    pub sees_all_writes: bool,
    pub on_newer: OnNewer,
}

/// What a locking read does if the key has a version above the snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnNewer {
    /// SERIALIZABLE and READ COMMITTED advance the snapshot, provided that earlier reads allow
    /// this. Otherwise, and always for REPEATABLE READ and strict SERIALIZABLE, the read fails with
    /// [`crate::TxnError::Retry`].
    Advance,
    /// Like `Return` under READ COMMITTED, and like `Advance` at the other levels.
    Recheck,
    /// Like `Recheck`, but a strict transaction advances too, in order to report a duplicate key.
    FindDuplicate,
    /// Returns the version and keeps the snapshot. The caller must not write anything that it has
    /// derived from the old one (invariant `recheck-changed-rows`). Not for SERIALIZABLE.
    Return,
}

/// A lock that the running statement is likely to request.
#[derive(Clone, Debug)]
pub struct ExpectedLock {
    pub key: Bytes,
    pub strength: LockStrength,
    pub kind: LockKind,
}

/// The operation that will request an [`ExpectedLock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockKind {
    /// [`crate::Txn::lock`].
    Object,
    /// [`crate::Txn::lock_row`].
    Row,
    /// [`crate::Txn::get_locked`].
    RowWithValue,
}

/// The timestamp of a request.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum ReadTime {
    At(Timestamp),
    /// The remote leaseholder issues a snapshot as part of the request, which saves a round trip.
    New,
}

impl Read {
    /// An ordinary read of the running statement.
    pub const PLAIN: Read =
        Read { purpose: Purpose::Result, skips_locked: false, sees_all_writes: false, expected_rows: 0 };

    pub fn with_purpose(self, purpose: Purpose) -> Read {
        Read { purpose, ..self }
    }
}

impl Locking {
    /// Locks a key for an update, and sees all writes of the transaction. Deleting the key needs a
    /// stronger lock.
    pub const UPSERT: Locking = Locking { on_newer: OnNewer::Advance, ..Locking::RECHECKED_UPSERT };

    /// Like [`Locking::UPSERT`], with [`OnNewer::Recheck`].
    pub const RECHECKED_UPSERT: Locking =
        Locking { sees_all_writes: true, ..Locking::rechecked(LockStrength::NO_KEY_UPDATE) };

    /// Returns the request for a row that the statement rechecks if it has changed.
    pub const fn rechecked(strength: LockStrength) -> Locking {
        Locking { strength, waits: true, sees_all_writes: false, on_newer: OnNewer::Recheck }
    }
}

impl From<LockStrength> for Locking {
    #[inline]
    fn from(strength: LockStrength) -> Locking {
        Locking { on_newer: OnNewer::Advance, ..Locking::rechecked(strength) }
    }
}

impl ReadTime {
    #[inline]
    pub(crate) fn known(self) -> Option<Timestamp> {
        if let ReadTime::At(ts) = self { Some(ts) } else { None }
    }

    /// Returns the timestamp of a request to a local participant.
    #[inline]
    pub(crate) fn local(self) -> Timestamp {
        self.known().expect("only a remote leaseholder issues a snapshot with a read")
    }

    pub(crate) fn to_wire(self) -> u64 {
        self.known().map_or(0, |ts| ts.0)
    }
}
