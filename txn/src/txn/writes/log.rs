//! The change log: a sequence of records that a transaction commits together with its writes, and
//! that only the [change feed](crate::change_feed) returns. Unlike versions, it keeps the order of
//! the transaction's operations and their intermediate results.
//!
//! The records form one byte stream, which is cut into *entries*. An entry is an ordinary buffered
//! write ([`BufferedValue::LogEntry`]), so every commit protocol carries it, and sequence numbers
//! roll it back. To readers it is the deletion of a key that never existed. Apply stores it only in
//! `history`, where it stays until the GC threshold passes its commit.
//!
//! The key of an entry extends the log's *anchor*, which is a key that the transaction writes
//! anyway. No other key lies between the two, so the log adds no shard to the commit (invariant
//! `change-log-follows-writes`).
//!
//! | Part | Contents |
//! |---|---|
//! | key | anchor, [`LOG_KEY_MARKER`], the log's random ID (16), the entry's number (4) |
//! | value | topic (8), the number of records that the entry counts (4), bytes of the stream |
//!
//! In the stream, each record follows its length as a varint. Other numbers are big-endian.

use bytes::{Buf, Bytes, BytesMut};
use cairn_kv::changes::Change;
use cairn_kv::mvcc::{SeqNum, TxnId};
use cairn_kv::version::LOG_KEY_MARKER;

use super::MAX_KEY_BYTES;
use crate::proto::{ChangeLogState, LogSegment};
use crate::rpc::convert::malformed;
use crate::state::buffer::BufferedValue;
use crate::state::key_hash::KeyHash;
use crate::txn::commit::new_txn_id;
use crate::{Txn, TxnError, Writes};

/// Maximum number of bytes of the stream in an entry, and the size at which pending records move to
/// the write buffer.
const ENTRY_BYTES: usize = 256 << 10;

/// Length of the ID and the number at the end of a key.
const POSITION_LEN: usize = 20;

/// An entry of a committed log.
pub struct LogEntry<'a> {
    /// See [`Txn::append_log`].
    pub topic: u64,
    /// Sorting by these bytes makes the entries of each log adjacent, and puts them in order.
    pub position: &'a [u8; POSITION_LEN],
    /// The sum over all entries of a log is the number of its records.
    pub record_count: u32,
    /// A part of the stream. A record can continue in the next entry; see [`take_log_record`].
    pub bytes: &'a [u8],
}

/// The log of an open transaction.
pub(crate) struct ChangeLog {
    id: TxnId,
    topic: u64,
    default_anchor: Bytes,
    /// The anchor, and the sequence number at which it was set.
    anchor: Option<(SeqNum, Bytes)>,
    /// Never decreases, so no key is written twice.
    next_entry: u32,
    /// The records that are not in the write buffer yet.
    pending: Vec<u8>,
    /// The parts of `pending`, ascending by sequence number.
    segments: Vec<Segment>,
}

/// Pending records that have the same sequence number.
struct Segment {
    seq: SeqNum,
    /// The offset in [`ChangeLog::pending`] after the last record.
    end: usize,
    record_count: u32,
}

impl<'a> LogEntry<'a> {
    /// Decodes a result of a query for [logs](cairn_kv::changes::ChangeQuery::selects_logs).
    pub fn decode(change: Change<'a>) -> Result<LogEntry<'a>, TxnError> {
        let decode = || {
            let (topic, rest) = change.value?.split_first_chunk()?;
            let (record_count, bytes) = rest.split_first_chunk()?;
            let (topic, record_count) = (u64::from_be_bytes(*topic), u32::from_be_bytes(*record_count));
            Some(LogEntry { topic, position: change.key.last_chunk()?, record_count, bytes })
        };
        decode().ok_or_else(|| cairn_kv::Error::Corruption("a change log entry is truncated".into()).into())
    }

    /// Returns the bytes that identify the log, and so the transaction.
    pub fn log_id(position: &[u8]) -> &[u8] {
        &position[..size_of::<TxnId>()]
    }
}

/// Removes the first record from the concatenated [`LogEntry::bytes`] of a log, if it is complete.
pub fn take_log_record(stream: &mut BytesMut) -> Option<Bytes> {
    let mut rest = &stream[..];
    let len = prost::decode_length_delimiter(&mut rest).ok().filter(|len| *len <= rest.len())?;
    let header_len = stream.len() - rest.len();
    stream.advance(header_len);
    Some(stream.split_to(len).freeze())
}

impl Writes {
    /// Fails if the shard that stores the log is short of disk space. Appending does not check this,
    /// because some records are needed to free space.
    pub fn check_log_space(&self, db: &crate::Db) -> Result<(), TxnError> {
        let Some(log) = &self.log else { return Ok(()) };
        db.check_shard_space(log.anchor.as_ref().map_or(&log.default_anchor[..], |(_, key)| &key[..]))
    }

    /// Returns whether the log has records but no anchor.
    pub fn needs_log_anchor(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.anchor.is_none())
    }

    /// Stores the log beside `key`, unless it has an anchor. Call it after [`Txn::append_log`]. The
    /// key's span must not be [cleared](crate::Db::clear_spans) before the GC threshold passes the
    /// commit.
    pub fn set_log_anchor(&mut self, key: &[u8]) {
        if let Some(log) = &mut self.log
            && key.len() + LOG_KEY_MARKER.len() + POSITION_LEN <= MAX_KEY_BYTES
        {
            log.anchor.get_or_insert_with(|| (self.seq, Bytes::copy_from_slice(key)));
        }
    }

    /// Moves the pending records to the write buffer. `is_last` indicates that no rollback to a
    /// savepoint follows.
    pub(crate) fn buffer_log(&mut self, is_last: bool) {
        if self.log.as_ref().is_none_or(|log| log.is_empty()) {
            return;
        }
        self.update_read_points();
        let (log, points) = (self.log.as_deref_mut().expect("checked above"), &self.read_points);
        let (pending, segments) = (std::mem::take(&mut log.pending), std::mem::take(&mut log.segments));
        let mut start = 0;
        // Records can share an entry unless a rollback could separate them.
        for group in segments.chunk_by(|a, b| is_last || !points.is_visible(a.seq, b.seq)) {
            let Segment { seq, end, .. } = group[group.len() - 1];
            let mut record_count: u32 = group.iter().map(|segment| segment.record_count).sum();
            // A rollback that removes the anchor must remove its entries.
            let anchor = log.anchor.as_ref().filter(|(set_at, _)| *set_at <= seq);
            let anchor = anchor.map_or(&log.default_anchor[..], |(_, key)| &key[..]);
            for bytes in pending[start..end].chunks(ENTRY_BYTES) {
                let key =
                    Bytes::from([anchor, &LOG_KEY_MARKER, &log.id, &log.next_entry.to_be_bytes()].concat());
                let count = std::mem::take(&mut record_count).to_be_bytes();
                let value =
                    BufferedValue::LogEntry([&log.topic.to_be_bytes()[..], &count, bytes].concat().into());
                let hash = KeyHash::of(&key);
                self.buffer.write((key, hash), true, seq, value, points);
                log.next_entry += 1;
            }
            start = end;
        }
    }
}

impl Txn {
    /// Appends a record to the transaction's log. Savepoints and statement restarts undo it like a
    /// write. A read-only transaction may call this, but a historical one fails.
    ///
    /// `topic` lets a consumer select logs. `default_anchor` is used unless
    /// [`Writes::set_log_anchor`] is called, and must not be the prefix of a stored key. Both must
    /// be the same for all records.
    ///
    /// The write buffer can outgrow its limit. The next write or [`Txn::flush_log`] flushes it.
    pub fn append_log(
        &mut self,
        (topic, default_anchor): (u64, &'static [u8]),
        record: &impl prost::Message,
    ) -> Result<(), TxnError> {
        self.check_running()?;
        if self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        self.writes.commit_no_earlier_than(self.writes.started_at);
        let log = self.writes.log.get_or_insert_with(|| {
            let (id, pending, segments) = (new_txn_id(&self.db), Vec::new(), Vec::new());
            let default_anchor = Bytes::from_static(default_anchor);
            Box::new(ChangeLog { id, topic, default_anchor, anchor: None, next_entry: 0, pending, segments })
        });
        assert_eq!(log.topic, topic, "a log has one topic");
        if log.pending.len() >= ENTRY_BYTES {
            // Doing this before the append gives the caller time to set the anchor.
            self.writes.buffer_log(false);
        }
        let (seq, log) = (self.writes.seq, self.writes.log.as_deref_mut().expect("created above"));
        record.encode_length_delimited(&mut log.pending).expect("a vector grows as needed");
        let end = log.pending.len();
        match log.segments.last_mut() {
            Some(last) if last.seq == seq => (last.end, last.record_count) = (end, last.record_count + 1),
            _ => log.segments.push(Segment { seq, end, record_count: 1 }),
        }
        Ok(())
    }

    /// Writes the buffer as intents if the log has filled it.
    pub async fn flush_log(&mut self) -> Result<(), TxnError> {
        let is_full =
            self.writes.log.is_some() && self.writes.buffer.bytes() > self.db.config.max_buffer_bytes;
        if is_full { self.flush_buffer(false).await } else { Ok(()) }
    }
}

impl ChangeLog {
    pub(super) fn export(&self) -> ChangeLogState {
        let ChangeLog { id, topic, default_anchor, anchor, next_entry, pending, segments } = self;
        let (mut start, (anchor_seq, anchor)) = (0, anchor.clone().unzip());
        let segments = segments.iter().map(|&Segment { seq, end, record_count }| {
            let records = Bytes::copy_from_slice(&pending[std::mem::replace(&mut start, end)..end]);
            LogSegment { seq, record_count, records }
        });
        ChangeLogState {
            id: Bytes::copy_from_slice(id),
            topic: *topic,
            default_anchor: default_anchor.clone(),
            anchor,
            anchor_seq: anchor_seq.unwrap_or(0),
            next_entry: *next_entry,
            segments: segments.collect(),
        }
    }

    pub(super) fn import(state: ChangeLogState) -> Result<ChangeLog, TxnError> {
        let ChangeLogState { id, topic, default_anchor, anchor, anchor_seq, next_entry, segments: listed } =
            state;
        let (mut pending, mut segments) = (Vec::<u8>::new(), Vec::new());
        for LogSegment { seq, record_count, records } in listed {
            pending.extend_from_slice(&records);
            segments.push(Segment { seq, end: pending.len(), record_count });
        }
        let (id, anchor) = (id[..].try_into().map_err(|_| malformed())?, anchor.map(|key| (anchor_seq, key)));
        Ok(ChangeLog { id, topic, default_anchor, anchor, next_entry, pending, segments })
    }

    /// Returns whether there are no pending records.
    pub(crate) fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Discards the pending records, and the anchor, with a sequence number above `seq`.
    pub(crate) fn rollback_to(&mut self, seq: SeqNum) {
        self.segments.truncate(self.segments.partition_point(|segment| segment.seq <= seq));
        self.pending.truncate(self.segments.last().map_or(0, |last| last.end));
        self.anchor.take_if(|(set_at, _)| *set_at > seq);
    }
}
