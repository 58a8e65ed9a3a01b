//! Between what both sides work with and what is sent.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{ProvisionalValue, SeqNum, block};
use cairn_raft::RangeId;

use super::message::{
    Identity, Level, ListedLock, Locks, ObjectLock, OwnView, PointRead, Queues, Reads, Span, SpanLook, Write,
};
use crate::gateway::buffer::{Values, Written};
use crate::gateway::held_locks::HeldLocks;
use crate::gateway::read_set::{Look, ReadSet};
use crate::leaseholder::commit::{KeyWrite, TxnIdentity};
use crate::leaseholder::lock_table::Requester;
use crate::leaseholder::slot::{KeyHash, Slots, Stamp};
use crate::{Isolation, LockEntry, LockStrength, TxnError};

/// A request or an answer that no gateway or leaseholder sends.
pub fn malformed() -> TxnError {
    TxnError::Unavailable("a message from another node is malformed".into())
}

impl From<Isolation> for Level {
    fn from(isolation: Isolation) -> Level {
        match isolation {
            Isolation::ReadCommitted => Level::ReadCommitted,
            Isolation::RepeatableRead => Level::RepeatableRead,
            Isolation::Serializable => Level::Serializable,
        }
    }
}

impl From<Level> for Isolation {
    fn from(level: Level) -> Isolation {
        match level {
            Level::ReadCommitted => Isolation::ReadCommitted,
            Level::RepeatableRead => Isolation::RepeatableRead,
            Level::Serializable => Isolation::Serializable,
        }
    }
}

impl From<&TxnIdentity> for Identity {
    fn from(identity: &TxnIdentity) -> Identity {
        Identity {
            txn_id: Bytes::copy_from_slice(&identity.txn_id),
            anchor: identity.anchor.clone(),
            start_ts: identity.start_ts.0,
        }
    }
}

impl TryFrom<&Identity> for TxnIdentity {
    type Error = TxnError;

    fn try_from(identity: &Identity) -> Result<TxnIdentity, TxnError> {
        Ok(TxnIdentity {
            txn_id: identity.txn_id[..].try_into().map_err(|_| malformed())?,
            anchor: identity.anchor.clone(),
            start_ts: Timestamp(identity.start_ts),
        })
    }
}

impl ObjectLock {
    /// As it is sent.
    pub fn new(key: Bytes, strength: LockStrength) -> ObjectLock {
        ObjectLock { key, strength: strength.number() }
    }

    /// How it is to be locked.
    pub fn strength(&self) -> Result<LockStrength, TxnError> {
        LockStrength::from_number(self.strength).ok_or_else(malformed)
    }
}

/// What is told of a lock table, or of all queues of a node, at most, in bytes, and what is counted for each lock beside its key.
const LISTED_BYTES: usize = 4 << 20;
const LISTED_OVERHEAD: usize = 48;

impl From<Vec<LockEntry>> for Locks {
    fn from(locks: Vec<LockEntry>) -> Locks {
        let mut bytes = 0;
        let fitting = locks.into_iter().take_while(|lock| {
            bytes += lock.key.len() + LISTED_OVERHEAD;
            bytes <= LISTED_BYTES
        });
        let listed = fitting.map(|LockEntry { key, who, strength, granted }| ListedLock {
            key,
            owner: who.owner,
            session: who.session,
            node: who.node,
            strength: strength.number(),
            granted,
        });
        Locks { locks: listed.collect() }
    }
}

impl From<Vec<(RangeId, Vec<LockEntry>)>> for Queues {
    fn from(tables: Vec<(RangeId, Vec<LockEntry>)>) -> Queues {
        let (mut told, mut room) = (Queues::default(), LISTED_BYTES);
        for (captain, table) in tables {
            let table = Locks::from(table);
            let bytes: usize = table.locks.iter().map(|lock| lock.key.len() + LISTED_OVERHEAD).sum();
            if bytes <= room {
                room -= bytes;
                told.tables.insert(captain, table);
            }
        }
        told
    }
}

impl From<Locks> for Vec<LockEntry> {
    fn from(locks: Locks) -> Vec<LockEntry> {
        let entry = |ListedLock { key, owner, session, node, strength, granted }| {
            let who = Requester { owner, session, node };
            Some(LockEntry { key, who, strength: LockStrength::from_number(strength)?, granted })
        };
        locks.locks.into_iter().filter_map(entry).collect()
    }
}

/// Intervals of sequence numbers as they are sent.
pub fn flatten(ignored: &[(SeqNum, SeqNum)]) -> Vec<u32> {
    ignored.iter().flat_map(|(first, last)| [*first, *last]).collect()
}

/// Intervals of sequence numbers as they were sent.
pub fn intervals(ignored: &[u32]) -> Vec<(SeqNum, SeqNum)> {
    let (pairs, _) = ignored.as_chunks::<2>();
    pairs.iter().map(|[first, last]| (*first, *last)).collect()
}

impl OwnView {
    /// The intervals that were rolled back.
    pub fn ignored(&self) -> Vec<(SeqNum, SeqNum)> {
        intervals(&self.ignored)
    }
}

impl Write {
    /// A key's values; `last_only` where nobody will read those before the last.
    pub fn new(key: &Bytes, values: &Values, last_only: bool) -> Write {
        let skipped = if last_only { values.len() - 1 } else { 0 };
        let values = values[skipped..].iter();
        let values = values.map(|(seq, value)| ProvisionalValue { seq: *seq, value: value.value().cloned() });
        Write { key: key.clone(), values: values.collect() }
    }
}

/// Writes as they were sent, with what is known under the transaction's locks. `may_lock`: some may have no value.
pub fn key_writes(writes: Vec<Write>, locks: &HeldLocks, may_lock: bool) -> Result<Vec<KeyWrite>, TxnError> {
    if writes.is_empty() || !writes.is_sorted_by(|a, b| a.key < b.key) {
        return Err(malformed());
    }
    let writes = writes.into_iter().map(|Write { key, values }| {
        let hash = KeyHash::of(&key);
        let lock = locks.find(&key, hash);
        let values: Values = values
            .into_iter()
            .map(|ProvisionalValue { seq, value }| (seq, value.map_or(Written::Deleted, Written::Value)))
            .collect();
        if values.is_empty() && !may_lock {
            return Err(malformed());
        }
        Ok(KeyWrite {
            hash,
            locked: lock.is_some_and(|lock| lock.allows(&values)),
            values,
            seen: lock.and_then(|lock| lock.seen.clone()),
            key,
        })
    });
    writes.collect()
}

/// Writes that were sent to go in blocks, with their number.
pub fn block_rows(writes: Vec<Write>) -> Result<(Vec<block::Row>, SeqNum), TxnError> {
    let seq = writes.first().and_then(|write| write.values.first()).ok_or_else(malformed)?.seq;
    let rows = writes.into_iter().map(|Write { key, mut values }| match values.pop() {
        Some(only) if only.seq == seq && values.is_empty() => Ok((key, only.value)),
        _ => Err(malformed()),
    });
    let rows = rows.collect::<Result<Vec<_>, _>>()?;
    let fit = rows.is_sorted_by(|a, b| a.0 < b.0) && block::fitting(&rows) == rows.len();
    if fit { Ok((rows, seq)) } else { Err(malformed()) }
}

/// What was read, cut into pieces of about `max_bytes`; `lease` is the one that its stamps belong to.
pub fn pieces(reads: &ReadSet, lease: u64, max_bytes: usize) -> Vec<Reads> {
    /// Frame of a point or span.
    const OVERHEAD: usize = 16;
    let empty = || Reads { lease, ..Reads::default() };
    let (mut pieces, mut piece, mut bytes) = (Vec::new(), empty(), 0);
    let mut room_for = |piece: &mut Reads, len: usize| {
        bytes += len + OVERHEAD;
        if bytes > max_bytes && !piece.is_empty() {
            pieces.push(std::mem::replace(piece, empty()));
            bytes = len + OVERHEAD;
        }
    };
    for index in 0..reads.point_count() {
        let point = reads.point(index);
        room_for(&mut piece, point.key.len());
        piece.points.push(PointRead { key: Bytes::copy_from_slice(point.key), stamp: point.stamp.0 });
    }
    for (start, end) in reads.spans() {
        room_for(&mut piece, start.len() + end.len());
        piece.spans.push(Span { start: start.clone(), end: end.clone() });
    }
    for point in reads.present() {
        room_for(&mut piece, point.key.len());
        piece.present.push(PointRead { key: Bytes::copy_from_slice(point.key), stamp: point.stamp.0 });
    }
    for Look { start, end, at, .. } in reads.looks() {
        room_for(&mut piece, start.len() + end.len());
        let span = Span { start: start.clone(), end: end.clone() };
        piece.looks.push(SpanLook { span, at: at.0 });
    }
    if !piece.is_empty() {
        pieces.push(piece);
    }
    pieces
}

/// Adds reads as they were sent to `set`, at a leaseholder whose lease is `lease`. Stamps of another one
/// say nothing: every key counts as written since.
pub fn add_reads(set: &mut ReadSet, reads: &Reads, lease: u64, slots: &Slots) {
    let stamp = |hash: KeyHash, stamp: u32| {
        if reads.lease == lease { Stamp(stamp) } else { slots.stamp(hash).before_last_write() }
    };
    for read in &reads.points {
        let hash = KeyHash::of(&read.key);
        set.add_point(&read.key, hash, stamp(hash, read.stamp));
    }
    for read in &reads.present {
        let hash = KeyHash::of(&read.key);
        set.add_present(&read.key, hash, stamp(hash, read.stamp));
    }
    for SpanLook { span: Span { start, end }, at } in &reads.looks {
        set.add_look(Look { start: start.clone(), end: end.clone(), at: Timestamp(*at), seq: 0 });
    }
    for Span { start, end } in &reads.spans {
        set.add_span(start, end);
    }
}
