//! Conversions between in-memory types and their wire messages.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{ProvisionalValue, SeqNum, block};
use cairn_raft::ShardId;
use cairn_txn_types::Requester;

use super::message::{
    ListedLock, LockList, ObjectLock, OwnIntentView, Reads, Span, WaitQueues, WireCheckedSpan, WireIsolation,
    WirePointRead, WireTxnIdentity, Write,
};
use crate::state::buffer::{BufferedValue, Values};
use crate::state::commit::{KeyWrite, TxnIdentity};
use crate::state::held_locks::HeldLocks;
use crate::state::key_hash::{KeyHash, SlotVersion};
use crate::state::read_set::{CheckedSpan, ReadSet};
use crate::{Isolation, LockEntry, LockStrength, TxnError, UnavailableCause};

/// The error for a request or response that violates the protocol.
pub fn malformed() -> TxnError {
    TxnError::Unavailable(UnavailableCause::MalformedMessage)
}

impl From<Isolation> for WireIsolation {
    fn from(isolation: Isolation) -> WireIsolation {
        match isolation {
            Isolation::ReadCommitted => WireIsolation::ReadCommitted,
            Isolation::RepeatableRead => WireIsolation::RepeatableRead,
            Isolation::Serializable => WireIsolation::Serializable,
        }
    }
}

impl From<WireIsolation> for Isolation {
    fn from(level: WireIsolation) -> Isolation {
        match level {
            WireIsolation::ReadCommitted => Isolation::ReadCommitted,
            WireIsolation::RepeatableRead => Isolation::RepeatableRead,
            WireIsolation::Serializable => Isolation::Serializable,
        }
    }
}

impl From<&TxnIdentity> for WireTxnIdentity {
    fn from(identity: &TxnIdentity) -> WireTxnIdentity {
        WireTxnIdentity {
            txn_id: Bytes::copy_from_slice(&identity.txn_id),
            anchor: identity.anchor.clone(),
            start_ts: identity.start_ts.0,
        }
    }
}

impl TryFrom<&WireTxnIdentity> for TxnIdentity {
    type Error = TxnError;

    fn try_from(identity: &WireTxnIdentity) -> Result<TxnIdentity, TxnError> {
        Ok(TxnIdentity {
            txn_id: identity.txn_id[..].try_into().map_err(|_| malformed())?,
            anchor: identity.anchor.clone(),
            start_ts: Timestamp(identity.start_ts),
        })
    }
}

impl ObjectLock {
    pub fn new(key: Bytes, strength: LockStrength) -> ObjectLock {
        ObjectLock { key, strength: strength.to_wire(), must_be_absent: false }
    }

    /// Decodes the lock strength.
    pub fn strength(&self) -> Result<LockStrength, TxnError> {
        LockStrength::from_wire(self.strength).ok_or_else(malformed)
    }
}

/// Maximum size of a listed lock table, or of all wait queues of a node.
const MAX_LISTED_BYTES: usize = 4 << 20;
/// Bytes counted per listed lock in addition to its key.
const LISTED_OVERHEAD: usize = 48;

impl From<Vec<LockEntry>> for LockList {
    fn from(locks: Vec<LockEntry>) -> LockList {
        let mut bytes = 0;
        let fitting = locks.into_iter().take_while(|lock| {
            bytes += lock.key.len() + LISTED_OVERHEAD;
            bytes <= MAX_LISTED_BYTES
        });
        LockList { locks: fitting.map(ListedLock::from).collect() }
    }
}

impl From<LockEntry> for ListedLock {
    fn from(LockEntry { key, requester, strength, granted }: LockEntry) -> ListedLock {
        let Requester { owner, session, node } = requester;
        ListedLock { key, owner, session, node, strength: strength.to_wire(), granted }
    }
}

impl From<Vec<(ShardId, Vec<LockEntry>)>> for WaitQueues {
    fn from(tables: Vec<(ShardId, Vec<LockEntry>)>) -> WaitQueues {
        let (mut queues, mut room) = (WaitQueues::default(), MAX_LISTED_BYTES);
        for (shard_id, table) in tables {
            let table = LockList::from(table);
            let bytes: usize = table.locks.iter().map(|lock| lock.key.len() + LISTED_OVERHEAD).sum();
            if bytes <= room {
                room -= bytes;
                queues.tables.insert(shard_id, table);
            }
        }
        queues
    }
}

impl From<LockList> for Vec<LockEntry> {
    fn from(locks: LockList) -> Vec<LockEntry> {
        let entry = |ListedLock { key, owner, session, node, strength, granted }| {
            let requester = Requester { owner, session, node };
            Some(LockEntry { key, requester, strength: LockStrength::from_wire(strength)?, granted })
        };
        locks.locks.into_iter().filter_map(entry).collect()
    }
}

/// Encodes ranges of sequence numbers as a flat list.
pub fn encode_seq_ranges(ignored: &[(SeqNum, SeqNum)]) -> Vec<u32> {
    ignored.iter().flat_map(|(first, last)| [*first, *last]).collect()
}

/// The inverse of [`encode_seq_ranges`].
pub fn decode_seq_ranges(ignored: &[u32]) -> Vec<(SeqNum, SeqNum)> {
    let (pairs, _) = ignored.as_chunks::<2>();
    pairs.iter().map(|[first, last]| (*first, *last)).collect()
}

impl OwnIntentView {
    /// Returns the ranges of rolled-back sequence numbers.
    pub fn ignored(&self) -> Vec<(SeqNum, SeqNum)> {
        decode_seq_ranges(&self.ignored)
    }
}

impl Write {
    /// Encodes a key's values, or with `last_only` just the newest.
    pub fn new(key: &Bytes, values: &Values, last_only: bool) -> Write {
        let skipped = if last_only { values.len() - 1 } else { 0 };
        let values = values[skipped..].iter();
        let values = values.map(|(seq, value)| value.to_provisional(*seq));
        Write { key: key.clone(), values: values.collect(), is_new: false }
    }
}

/// Decodes writes, and pairs them with the versions observed under the transaction's locks.
/// `allow_lock_only` permits writes without a value.
pub fn decode_writes(
    writes: Vec<Write>,
    locks: &HeldLocks,
    allow_lock_only: bool,
) -> Result<Vec<KeyWrite>, TxnError> {
    if writes.is_empty() || !writes.is_sorted_by(|a, b| a.key < b.key) {
        return Err(malformed());
    }
    let writes = writes.into_iter().map(|Write { key, values, is_new }| {
        let hash = KeyHash::of(&key);
        let lock = locks.find(&key, hash);
        let values: Values = values
            .into_iter()
            .map(|ProvisionalValue { seq, value, log_entry }| match log_entry {
                Some(entry) => (seq, BufferedValue::LogEntry(entry)),
                None => (seq, value.map_or(BufferedValue::Deleted, BufferedValue::Value)),
            })
            .collect();
        if values.is_empty() && !allow_lock_only {
            return Err(malformed());
        }
        Ok(KeyWrite {
            hash,
            locked: lock.is_some_and(|lock| lock.allows(&values)),
            values,
            observed: lock.and_then(|lock| lock.observed.clone()),
            is_new,
            key,
        })
    });
    writes.collect()
}

/// Decodes writes that are to be stored as blocks, and returns their common sequence number.
pub fn decode_block_rows(writes: Vec<Write>) -> Result<(Vec<block::Row>, SeqNum), TxnError> {
    let seq = writes.first().and_then(|write| write.values.first()).ok_or_else(malformed)?.seq;
    let rows = writes.into_iter().map(|Write { key, mut values, .. }| match values.pop() {
        Some(only) if only.seq == seq && values.is_empty() => Ok((key, only.value)),
        _ => Err(malformed()),
    });
    let rows = rows.collect::<Result<Vec<_>, _>>()?;
    let fit = rows.is_sorted_by(|a, b| a.0 < b.0) && block::count_packable(&rows) == rows.len();
    if fit { Ok((rows, seq)) } else { Err(malformed()) }
}

/// Encodes a read set in pieces of about `max_bytes`. `lease` is the lease that issued its slot
/// versions. `parts_of` returns the parts of a span that are to be sent.
pub fn encode_reads(
    reads: &ReadSet,
    parts_of: impl Fn(&Bytes, &Bytes) -> Vec<Span>,
    lease: u64,
    max_bytes: usize,
) -> Vec<Reads> {
    /// Framing bytes per point or span.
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
        piece.points.push(WirePointRead {
            key: Bytes::copy_from_slice(point.key),
            slot_version: point.slot_version.0,
        });
    }
    for span in reads.spans().iter().flat_map(|(start, end)| parts_of(start, end)) {
        room_for(&mut piece, span.start.len() + span.end.len());
        piece.spans.push(span);
    }
    for point in reads.referenced() {
        room_for(&mut piece, point.key.len());
        piece.referenced.push(WirePointRead {
            key: Bytes::copy_from_slice(point.key),
            slot_version: point.slot_version.0,
        });
    }
    for CheckedSpan { start, end, at, .. } in reads.checked_spans() {
        room_for(&mut piece, start.len() + end.len());
        let span = Span { start: start.clone(), end: end.clone() };
        piece.checked_spans.push(WireCheckedSpan { span, at: at.0 });
    }
    if !piece.is_empty() {
        pieces.push(piece);
    }
    pieces
}

/// Decodes reads into `set` at a leaseholder with the given `lease`. Slot versions from another
/// lease are meaningless, so those keys count as possibly written. `current` returns the version
/// of a slot under this lease.
pub fn decode_reads(set: &mut ReadSet, reads: &Reads, lease: u64, current: impl Fn(KeyHash) -> SlotVersion) {
    let slot_version = |hash: KeyHash, slot_version: u32| {
        if reads.lease == lease { SlotVersion(slot_version) } else { current(hash).before_last_write() }
    };
    for read in &reads.points {
        let hash = KeyHash::of(&read.key);
        set.add_point(&read.key, hash, slot_version(hash, read.slot_version));
    }
    for read in &reads.referenced {
        let hash = KeyHash::of(&read.key);
        set.add_referenced(&read.key, hash, slot_version(hash, read.slot_version));
    }
    for WireCheckedSpan { span: Span { start, end }, at } in &reads.checked_spans {
        set.add_checked_span(CheckedSpan {
            start: start.clone(),
            end: end.clone(),
            at: Timestamp(*at),
            seq: 0,
        });
    }
    for Span { start, end } in &reads.spans {
        set.add_span(start, end);
    }
}
