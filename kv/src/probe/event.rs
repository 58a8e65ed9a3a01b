//! What the production code reports to the simulator's model.

use std::panic::Location;

use bytes::Bytes;

use crate::Timestamp;
use crate::effects::Effects;
use crate::env::NodeId;
use crate::mvcc::SeqNum;

pub enum Event<'a> {
    /// A replica applies the command at `index` of a shard's log, possibly not for the first time.
    Applied { shard: u64, index: u64, effects: &'a Effects },
    /// A step of the transaction with this id at this gateway. A restarted node reuses the ids.
    Txn(NodeId, u64, TxnEvent<'a>),
    /// A read outside a transaction, which sees only committed versions.
    Read(ObservedRead),
    /// A leaseholder creates or, at the gateway's request, ends its state for a remote transaction.
    /// `name` has the shard, the gateway's node and incarnation, and the transaction's number.
    RemoteTxn { name: [u64; 4], has_ended: bool },
    /// A leaseholder begins to serve above `start`. It has taken over these locks, by session.
    LeaseBegins { shard: u64, start: Timestamp, locks: Vec<(u64, Bytes)> },
    /// A leaseholder gives another node a copy of a span, under a read lease.
    SpanLeased { start: &'a Bytes, end: &'a Bytes },
    /// A [`crate::sim_assert!`] has failed.
    Violation { rule: &'static str, location: &'static Location<'static> },
}

/// A step of a transaction, as its caller sees it. A `value` of `None` is an absent or deleted key.
pub enum TxnEvent<'a> {
    Begin,
    /// A top-level statement begins. If it gets a new snapshot, this has the highest earlier one.
    Statement(Option<Timestamp>),
    /// A read that sees the transaction's writes up to this sequence number.
    Read(ObservedRead, SeqNum),
    /// A read of the newest version, under a lock that excludes writers.
    LockedRead {
        key: &'a [u8],
        value: Option<&'a Bytes>,
        seq: SeqNum,
        snapshot: Timestamp,
    },
    /// The last `LockedRead` of this key is discarded with its lock. The caller has not seen it.
    DiscardLockedRead(&'a [u8]),
    /// A write has failed because this key exists.
    Duplicate(&'a Bytes),
    /// A write. One that has failed may have taken effect, and is not certain.
    Write {
        key: &'a Bytes,
        value: Option<&'a Bytes>,
        seq: SeqNum,
        is_certain: bool,
    },
    /// The writes above this sequence number are rolled back.
    Undo(SeqNum),
    /// A lock on a catalog object is granted with this strength, in its wire form, or released.
    Lock(&'a [u8], Option<u32>),
    /// The next read relies on a weak lock on a catalog object, which `shard` has granted.
    HoldsLock {
        key: &'a Bytes,
        strength: u32,
        shard: u64,
        session: u64,
    },
    /// The reads of the running statement are discarded.
    RestartStatement,
    /// The transaction is a worker's copy of another, whose snapshot was requested earlier.
    InheritSnapshot,
    /// The transaction, whose intents have this id, ships the statement with this sequence number.
    LendWrites(crate::mvcc::TxnId, SeqNum),
    /// The transaction is the copy for that statement, and sees the same writes.
    InheritWrites(crate::mvcc::TxnId, SeqNum),
    /// The transaction takes over what its copy with this node and id has done.
    Join(NodeId, u64),
    /// All reads are discarded.
    Restart,
    /// The transaction looks for its leaseholders again.
    Reroute,
    /// A SERIALIZABLE commit begins with these spans in its read set, in ascending order of their
    /// start keys. An empty end key means no upper bound.
    Validate(&'a [(Bytes, Bytes)]),
    /// The commit is acknowledged. Without writes, `ts` is the snapshot.
    Commit {
        ts: Timestamp,
        is_read_only: bool,
        is_serializable: bool,
    },
}

/// The result of a read of `[start, end)` at `ts`. An empty `end` means no upper bound.
pub struct ObservedRead {
    pub start: Bytes,
    pub end: Bytes,
    pub ts: Timestamp,
    /// Keys and values, in ascending or descending order.
    pub rows: Vec<(Bytes, Bytes)>,
    pub freshness: Freshness,
    pub usage: ReadUse,
}

/// The commits that a snapshot must contain, if they were acknowledged before it was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    None,
    /// Those that wrote the keys that are read.
    Keys,
    All,
}

/// What the reader concludes from a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadUse {
    /// These are all rows. Under SERIALIZABLE, that must still be true at the commit.
    Rows,
    /// The keys exist. That must still be true at the commit.
    Existence,
    /// These are some of the rows, as for SKIP LOCKED or a prefetch.
    Candidates,
}

impl ObservedRead {
    /// Describes a read of `[start, end)` that promises no freshness.
    pub fn span((start, end): (&Bytes, &Bytes), ts: Timestamp, rows: Vec<(Bytes, Bytes)>) -> ObservedRead {
        let (start, end) = (start.clone(), end.clone());
        ObservedRead { start, end, ts, rows, freshness: Freshness::None, usage: ReadUse::Rows }
    }

    /// Like [`ObservedRead::span`], for one key.
    pub fn point(key: &[u8], ts: Timestamp, value: Option<&[u8]>) -> ObservedRead {
        let end = Bytes::from([key, &[0]].concat());
        let start = end.slice(..key.len());
        let row = value.map(|value| (start.clone(), Bytes::copy_from_slice(value)));
        ObservedRead::span((&start, &end), ts, row.into_iter().collect())
    }
}
