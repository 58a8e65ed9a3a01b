//! The format of log records. Each sync writes one record, which holds items of many shards.
//!
//! A record starts on a block boundary and is padded to the next one. Its header has a store-wide
//! sequence number and two checksums. One covers the header, so that a header can be trusted by
//! itself, and the other covers the body. Both are seeded with the segment's random salt, so
//! neither the old contents of a recycled segment nor a copy of another log inside a value can pass
//! them.
//!
//! The body is a sequence of items, each with a 1-byte kind followed by varint fields. An unknown
//! kind is an error and is never skipped, because the item may affect correctness.

use bytes::BufMut;
use cairn_kv::Timestamp;
use raft::eraftpb::{Entry, HardState};

use crate::ShardId;

/// Alignment of records, and the unit that the disk is assumed to write atomically.
pub const BLOCK: u64 = 4096;

/// Bytes of a record's header.
pub const HEADER_BYTES: usize = 32;

const MAGIC: u32 = u32::from_le_bytes(*b"CREC");

/// Maximum body size that a reader accepts. It is far above [`crate::store::MAX_COMMAND_BYTES`] and
/// the batch limit.
pub const MAX_BODY_BYTES: usize = 64 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RecordKind {
    /// Entries and state changes of one group commit.
    Batch = 1,
    /// The first record of a segment. It holds the current hard states, truncation points and HLC
    /// bound, so that older segments are needed only for their entries.
    Checkpoint = 2,
}

/// A record's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// Store-wide sequence number.
    pub number: u64,
    pub kind: RecordKind,
    pub body_len: u32,
    /// Checksum of the body.
    pub body_crc: u32,
}

impl RecordHeader {
    /// Returns the record's size in its segment, including padding.
    pub fn padded_len(&self) -> u64 {
        (HEADER_BYTES as u64 + u64::from(self.body_len)).next_multiple_of(BLOCK)
    }

    /// Decodes a header. The error says why the bytes are not a valid header for this salt.
    pub fn decode(bytes: &[u8], salt: u64) -> Result<RecordHeader, &'static str> {
        let header: &[u8; HEADER_BYTES] =
            bytes.get(..HEADER_BYTES).and_then(|b| b.try_into().ok()).ok_or("short header")?;
        if le32(&header[0..]) != MAGIC {
            return Err("no record header");
        }
        if le32(&header[4..]) != salted_crc(salt, &header[8..]) {
            return Err("header checksum mismatch");
        }
        let kind = match header[24] {
            1 => RecordKind::Batch,
            2 => RecordKind::Checkpoint,
            _ => return Err("unknown record kind"),
        };
        let body_len = le32(&header[16..]);
        if body_len as usize > MAX_BODY_BYTES {
            return Err("implausible record length");
        }
        Ok(RecordHeader { number: le64(&header[8..]), kind, body_len, body_crc: le32(&header[20..]) })
    }

    /// Checks the body's length and checksum.
    pub fn body_is_valid(&self, body: &[u8], salt: u64) -> bool {
        body.len() == self.body_len as usize && salted_crc(salt, body) == self.body_crc
    }
}

/// Builds a record in one buffer that is reused from record to record.
#[derive(Default)]
pub struct RecordWriter {
    buf: Vec<u8>,
}

impl RecordWriter {
    /// Begins a new record.
    pub fn clear(&mut self) {
        self.buf.clear();
        self.buf.resize(HEADER_BYTES, 0);
        if self.buf.capacity() > 1 << 20 {
            // Do not keep a large buffer after a bulk command.
            self.buf.shrink_to(1 << 16);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.buf.len() <= HEADER_BYTES
    }

    /// Returns the size of the header and body so far.
    pub fn len(&self) -> u64 {
        self.buf.len() as u64
    }

    /// Returns the size that the record will have in its segment, including padding.
    pub fn padded_len(&self) -> u64 {
        (self.buf.len() as u64).next_multiple_of(BLOCK)
    }

    /// Adds a log entry.
    pub fn entry(&mut self, shard: ShardId, entry: &Entry) {
        // Also reserve the padding, so that sealing does not reallocate a large entry.
        self.buf.reserve(48 + entry.data.len() + entry.context.len() + BLOCK as usize);
        self.buf.push(ITEM_ENTRY);
        self.varint(shard);
        self.varint(entry.index);
        self.varint(entry.term);
        self.buf.push(entry.entry_type as u8);
        self.varint(entry.data.len() as u64);
        self.buf.put_slice(&entry.data);
        self.varint(entry.context.len() as u64);
        self.buf.put_slice(&entry.context);
    }

    /// Adds a shard's hard state.
    pub fn hard_state(&mut self, shard: ShardId, state: &HardState) {
        self.buf.push(ITEM_HARD_STATE);
        self.varint(shard);
        self.varint(state.term);
        self.varint(state.vote);
        self.varint(state.commit);
    }

    /// Adds a truncation point: all entries up to `index`, which has `term`, are flushed.
    pub fn truncation(&mut self, shard: ShardId, index: u64, term: u64) {
        self.buf.push(ITEM_TRUNCATION);
        self.varint(shard);
        self.varint(index);
        self.varint(term);
    }

    /// Adds a shard's last index to a checkpoint. Recovery then knows how far the shard's log must
    /// reach, even if segments are missing.
    pub fn last_entry(&mut self, shard: ShardId, index: u64) {
        self.buf.push(ITEM_LAST_ENTRY);
        self.varint(shard);
        self.varint(index);
    }

    /// Adds a redo marker. Recovery discards all earlier log state of the shard.
    pub fn marker(&mut self, shard: ShardId, marker: &RedoMarker) {
        match *marker {
            RedoMarker::Ingest { index, term, snapshot, tables } => {
                self.buf.push(ITEM_INGEST);
                for number in [shard, index, term, snapshot.term, snapshot.number, tables] {
                    self.varint(number);
                }
            }
            RedoMarker::Remove { number } => {
                self.buf.push(ITEM_REMOVE);
                self.varint(shard);
                self.varint(number);
            }
        }
    }

    /// Adds the end of a redo marker, whose work has been flushed.
    pub fn marker_end(&mut self, shard: ShardId, number: u64) {
        self.buf.push(ITEM_MARKER_END);
        self.varint(shard);
        self.varint(number);
    }

    /// Adds the bound below which timestamps may be issued (invariant `clock-bound`).
    pub fn hlc_bound(&mut self, bound: Timestamp) {
        self.buf.push(ITEM_HLC_BOUND);
        self.varint(bound.0);
    }

    /// Fills in the header, checksums and padding. Returns the bytes to write.
    pub fn seal(&mut self, kind: RecordKind, number: u64, salt: u64) -> &[u8] {
        let body = &self.buf[HEADER_BYTES..];
        assert!(body.len() <= MAX_BODY_BYTES, "groups are bounded far below the record limit");
        let (body_len, body_crc) = (body.len() as u32, salted_crc(salt, body));
        let padded = self.padded_len() as usize;
        self.buf.resize(padded, 0);
        let header = &mut self.buf[..HEADER_BYTES];
        header[0..4].copy_from_slice(&MAGIC.to_le_bytes());
        header[8..16].copy_from_slice(&number.to_le_bytes());
        header[16..20].copy_from_slice(&body_len.to_le_bytes());
        header[20..24].copy_from_slice(&body_crc.to_le_bytes());
        header[24] = kind as u8;
        let crc = salted_crc(salt, &header[8..]);
        header[4..8].copy_from_slice(&crc.to_le_bytes());
        &self.buf
    }

    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.buf.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.buf.push(value as u8);
    }
}

const ITEM_ENTRY: u8 = 1;
const ITEM_HARD_STATE: u8 = 2;
const ITEM_TRUNCATION: u8 = 3;
const ITEM_HLC_BOUND: u8 = 4;
const ITEM_INGEST: u8 = 5;
const ITEM_LAST_ENTRY: u8 = 6;
const ITEM_REMOVE: u8 = 7;
const ITEM_MARKER_END: u8 = 8;

/// Identifies a snapshot of a shard. Snapshots are ordered by term and then by number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotId {
    /// Term of the leader that sent the snapshot.
    pub term: u64,
    /// Increases with each snapshot from that leader.
    pub number: u64,
}

/// Marks a multi-step engine operation (invariant `restartable-shard-changes`). Recovery repeats
/// the whole operation unless the log also records the marker's end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RedoMarker {
    /// A snapshot's staged SST files replace all data of the shard.
    Ingest {
        /// The snapshot's applied index. The log continues after it.
        index: u64,
        /// Term of that entry.
        term: u64,
        snapshot: SnapshotId,
        /// Number of SST files.
        tables: u64,
    },
    /// The replica is removed.
    Remove {
        /// Distinguishes removals of the same shard.
        number: u64,
    },
}

impl RedoMarker {
    /// Returns the number that distinguishes this marker from others of its shard.
    pub fn number(&self) -> u64 {
        match self {
            RedoMarker::Ingest { snapshot, .. } => snapshot.number,
            RedoMarker::Remove { number } => *number,
        }
    }
}

/// One item of a record's body.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Item<'a> {
    /// A log entry.
    Entry {
        shard: ShardId,
        index: u64,
        term: u64,
        /// `raft::eraftpb::EntryType` as a number.
        entry_type: i32,
        data: &'a [u8],
        context: &'a [u8],
    },
    /// A shard's hard state.
    HardState { shard: ShardId, term: u64, vote: u64, commit: u64 },
    /// A truncation point.
    Truncation {
        shard: ShardId,
        /// Last truncated index.
        index: u64,
        /// Term of that entry.
        term: u64,
    },
    /// A shard's last index at a checkpoint.
    LastEntry { shard: ShardId, index: u64 },
    /// The HLC's durable bound.
    HlcBound(Timestamp),
    /// The start of a multi-step engine operation.
    Marker { shard: ShardId, marker: RedoMarker },
    /// The operation of a redo marker has been flushed.
    MarkerEnd {
        shard: ShardId,
        /// The marker's number.
        number: u64,
    },
}

/// Iterates over the items of a body.
pub struct Items<'a> {
    rest: &'a [u8],
}

impl<'a> Items<'a> {
    pub fn new(body: &'a [u8]) -> Items<'a> {
        Items { rest: body }
    }

    fn read(&mut self) -> Result<Item<'a>, &'static str> {
        let kind = self.byte()?;
        Ok(match kind {
            ITEM_ENTRY => Item::Entry {
                shard: self.varint()?,
                index: self.varint()?,
                term: self.varint()?,
                entry_type: i32::from(self.byte()?),
                data: self.slice()?,
                context: self.slice()?,
            },
            ITEM_HARD_STATE => Item::HardState {
                shard: self.varint()?,
                term: self.varint()?,
                vote: self.varint()?,
                commit: self.varint()?,
            },
            ITEM_TRUNCATION => {
                Item::Truncation { shard: self.varint()?, index: self.varint()?, term: self.varint()? }
            }
            ITEM_LAST_ENTRY => Item::LastEntry { shard: self.varint()?, index: self.varint()? },
            ITEM_HLC_BOUND => Item::HlcBound(Timestamp(self.varint()?)),
            ITEM_INGEST => {
                let shard = self.varint()?;
                let (index, term) = (self.varint()?, self.varint()?);
                let snapshot = SnapshotId { term: self.varint()?, number: self.varint()? };
                let marker = RedoMarker::Ingest { index, term, snapshot, tables: self.varint()? };
                Item::Marker { shard, marker }
            }
            ITEM_REMOVE => {
                let shard = self.varint()?;
                Item::Marker { shard, marker: RedoMarker::Remove { number: self.varint()? } }
            }
            ITEM_MARKER_END => Item::MarkerEnd { shard: self.varint()?, number: self.varint()? },
            _ => return Err("unknown item in a record"),
        })
    }

    fn byte(&mut self) -> Result<u8, &'static str> {
        let (&first, rest) = self.rest.split_first().ok_or("record body ends early")?;
        self.rest = rest;
        Ok(first)
    }

    fn varint(&mut self) -> Result<u64, &'static str> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err("overlong number in a record")
    }

    fn slice(&mut self) -> Result<&'a [u8], &'static str> {
        let len = self.varint()?;
        if cairn_kv::safeguard!(s08_slice, len > self.rest.len() as u64) {
            return Err("record body ends early");
        }
        let (slice, rest) = self.rest.split_at(len as usize);
        self.rest = rest;
        Ok(slice)
    }
}

impl<'a> Iterator for Items<'a> {
    type Item = Result<Item<'a>, &'static str>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let item = self.read();
        if item.is_err() {
            self.rest = &[];
        }
        Some(item)
    }
}

/// Computes the CRC-32C of the salt followed by `bytes`.
fn salted_crc(salt: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), bytes)
}

pub(crate) fn le32(bytes: &[u8]) -> u32 {
    u32::from_le_bytes(bytes[..4].try_into().expect("four bytes"))
}

pub(crate) fn le64(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(bytes[..8].try_into().expect("eight bytes"))
}
