//! The messages of logical replication: [`Frame`] for the streaming protocol, and [`Message`] for
//! version 1 of `pgoutput`.
//!
//! See "Streaming Replication Protocol" and "Logical Replication Message Formats" in the
//! PostgreSQL manual. All times are in microseconds since 2000-01-01 00:00 UTC. Decoding shares the
//! input's memory for column values, and fails with 08P01 for malformed input.

use std::fmt;
use std::str::FromStr;

use bytes::{Buf, BufMut, Bytes};
use cairn_sql_types::{Result, SqlError, SqlState};

/// A log sequence number: a position in a replication stream. Its text form is `16/B374D848`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

/// The contents of one CopyData message after START_REPLICATION.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// From the publisher. `data` is one encoded [`Message`], and `start` its position.
    XLogData { start: Lsn, end: Lsn, time: i64, data: Bytes },
    /// From the publisher, which has sent all transactions that committed before `end`.
    Keepalive { end: Lsn, time: i64, reply_requested: bool },
    /// From the consumer. The publisher may discard transactions that committed before `flushed`.
    StatusUpdate { written: Lsn, flushed: Lsn, applied: Lsn, time: i64, reply_requested: bool },
}

/// A `pgoutput` message. A `relation` is the OID of an earlier [`Message::Relation`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// Starts a transaction. `commit_lsn` equals that of its Commit.
    Begin { commit_lsn: Lsn, commit_time: i64, xid: u32 },
    /// Ends a transaction. A consumer that has stored it resumes at `end_lsn`.
    Commit { commit_lsn: Lsn, end_lsn: Lsn, commit_time: i64 },
    /// Names the server from which the publisher itself received the transaction.
    Origin { commit_lsn: Lsn, name: String },
    /// Describes a table before its first change, and again after its definition has changed.
    Relation(Relation),
    /// Names a user-defined type. An empty `schema` means `pg_catalog`.
    Type { oid: u32, schema: String, name: String },
    /// A new row.
    Insert { relation: u32, new: Tuple },
    /// A changed row. Without `old`, the replica identity is unchanged and is found in `new`.
    Update { relation: u32, old: Option<OldTuple>, new: Tuple },
    /// A deleted row.
    Delete { relation: u32, old: OldTuple },
    /// Tables that are emptied together.
    Truncate { relations: Vec<u32>, cascade: bool, restart_identity: bool },
    /// The result of `pg_logical_emit_message`.
    Logical { transactional: bool, lsn: Lsn, prefix: String, content: Bytes },
}

/// A published table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    pub oid: u32,
    /// Empty for `pg_catalog`.
    pub schema: String,
    pub name: String,
    /// As in `pg_class.relreplident`: `d`, `n`, `f` or `i`.
    pub replica_identity: u8,
    pub columns: Vec<Column>,
}

/// A published column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Whether the column is part of the replica identity.
    pub is_key: bool,
    pub name: String,
    pub type_oid: u32,
    pub type_modifier: i32,
}

/// One field for each column of the [`Relation`].
pub type Tuple = Vec<Field>;

/// A row before an update or a deletion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldTuple {
    /// Columns outside the replica identity are NULL.
    Key(Tuple),
    /// The whole row, under REPLICA IDENTITY FULL.
    Full(Tuple),
}

/// The value of one column.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Field {
    Null,
    /// An out-of-line value that the update did not change, and that is not sent.
    Unchanged,
    Text(Bytes),
    Binary(Bytes),
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 as u32)
    }
}

impl FromStr for Lsn {
    type Err = SqlError;

    fn from_str(text: &str) -> Result<Lsn> {
        let half = |digits: &str| u32::from_str_radix(digits, 16).ok().map(u64::from);
        let lsn = text.split_once('/').and_then(|(high, low)| Some(Lsn((half(high)? << 32) | half(low)?)));
        lsn.ok_or_else(|| {
            let message = format!("invalid input syntax for type pg_lsn: \"{text}\"");
            SqlError::new(SqlState::INVALID_TEXT, message)
        })
    }
}

impl Frame {
    /// Appends the frame to `out`, without the CopyData header.
    pub fn encode(&self, out: &mut impl BufMut) {
        match self {
            Frame::XLogData { start, end, time, data } => {
                out.put_u8(b'w');
                out.put_u64(start.0);
                out.put_u64(end.0);
                out.put_i64(*time);
                out.put_slice(data);
            }
            Frame::Keepalive { end, time, reply_requested } => {
                out.put_u8(b'k');
                out.put_u64(end.0);
                out.put_i64(*time);
                out.put_u8(u8::from(*reply_requested));
            }
            Frame::StatusUpdate { written, flushed, applied, time, reply_requested } => {
                out.put_u8(b'r');
                out.put_u64(written.0);
                out.put_u64(flushed.0);
                out.put_u64(applied.0);
                out.put_i64(*time);
                out.put_u8(u8::from(*reply_requested));
            }
        }
    }

    /// Decodes the body of a CopyData message.
    pub fn decode(bytes: Bytes) -> Result<Frame> {
        let mut r = Reader(bytes);
        Ok(match r.u8()? {
            b'w' => Frame::XLogData { start: r.lsn()?, end: r.lsn()?, time: r.i64()?, data: r.0 },
            b'k' => Frame::Keepalive { end: r.lsn()?, time: r.i64()?, reply_requested: r.u8()? != 0 },
            b'r' => Frame::StatusUpdate {
                written: r.lsn()?,
                flushed: r.lsn()?,
                applied: r.lsn()?,
                time: r.i64()?,
                reply_requested: r.u8()? != 0,
            },
            tag => return Err(unexpected("streaming message", tag)),
        })
    }
}

impl Message {
    /// Appends the message to `out`.
    pub fn encode(&self, out: &mut impl BufMut) {
        match self {
            Message::Begin { commit_lsn, commit_time, xid } => {
                out.put_u8(b'B');
                out.put_u64(commit_lsn.0);
                out.put_i64(*commit_time);
                out.put_u32(*xid);
            }
            Message::Commit { commit_lsn, end_lsn, commit_time } => {
                out.put_slice(b"C\0");
                out.put_u64(commit_lsn.0);
                out.put_u64(end_lsn.0);
                out.put_i64(*commit_time);
            }
            Message::Origin { commit_lsn, name } => {
                out.put_u8(b'O');
                out.put_u64(commit_lsn.0);
                put_string(out, name);
            }
            Message::Relation(relation) => {
                out.put_u8(b'R');
                out.put_u32(relation.oid);
                put_string(out, &relation.schema);
                put_string(out, &relation.name);
                out.put_u8(relation.replica_identity);
                out.put_u16(relation.columns.len() as u16);
                for column in &relation.columns {
                    out.put_u8(u8::from(column.is_key));
                    put_string(out, &column.name);
                    out.put_u32(column.type_oid);
                    out.put_i32(column.type_modifier);
                }
            }
            Message::Type { oid, schema, name } => {
                out.put_u8(b'Y');
                out.put_u32(*oid);
                put_string(out, schema);
                put_string(out, name);
            }
            Message::Insert { relation, new } => put_change(out, b'I', *relation, None, Some(new)),
            Message::Update { relation, old, new } => {
                put_change(out, b'U', *relation, old.as_ref(), Some(new));
            }
            Message::Delete { relation, old } => put_change(out, b'D', *relation, Some(old), None),
            Message::Truncate { relations, cascade, restart_identity } => {
                out.put_u8(b'T');
                out.put_u32(relations.len() as u32);
                out.put_u8(u8::from(*cascade) | (u8::from(*restart_identity) << 1));
                relations.iter().for_each(|&oid| out.put_u32(oid));
            }
            Message::Logical { transactional, lsn, prefix, content } => {
                out.put_u8(b'M');
                out.put_u8(u8::from(*transactional));
                out.put_u64(lsn.0);
                put_string(out, prefix);
                put_counted(out, content);
            }
        }
    }

    /// Decodes the data of a [`Frame::XLogData`]. Names must be in UTF-8.
    pub fn decode(bytes: Bytes) -> Result<Message> {
        let mut r = Reader(bytes);
        Ok(match r.u8()? {
            b'B' => Message::Begin { commit_lsn: r.lsn()?, commit_time: r.i64()?, xid: r.u32()? },
            b'C' => {
                let _flags = r.u8()?;
                Message::Commit { commit_lsn: r.lsn()?, end_lsn: r.lsn()?, commit_time: r.i64()? }
            }
            b'O' => Message::Origin { commit_lsn: r.lsn()?, name: r.string()? },
            b'R' => Message::Relation(Relation {
                oid: r.u32()?,
                schema: r.string()?,
                name: r.string()?,
                replica_identity: r.u8()?,
                columns: (0..r.u16()?).map(|_| r.column()).collect::<Result<_>>()?,
            }),
            b'Y' => Message::Type { oid: r.u32()?, schema: r.string()?, name: r.string()? },
            b'I' => Message::Insert { relation: r.u32()?, new: r.new_tuple()? },
            b'U' => Message::Update {
                relation: r.u32()?,
                old: if r.0.starts_with(b"N") { None } else { Some(r.old_tuple()?) },
                new: r.new_tuple()?,
            },
            b'D' => Message::Delete { relation: r.u32()?, old: r.old_tuple()? },
            b'T' => {
                let (count, flags) = (r.u32()?, r.u8()?);
                let relations = (0..count).map(|_| r.u32()).collect::<Result<_>>()?;
                Message::Truncate { relations, cascade: flags & 1 != 0, restart_identity: flags & 2 != 0 }
            }
            b'M' => Message::Logical {
                transactional: r.u8()? != 0,
                lsn: r.lsn()?,
                prefix: r.string()?,
                content: r.counted()?,
            },
            tag => return Err(unexpected("logical replication message", tag)),
        })
    }
}

fn put_change(out: &mut impl BufMut, tag: u8, relation: u32, old: Option<&OldTuple>, new: Option<&Tuple>) {
    out.put_u8(tag);
    out.put_u32(relation);
    match old {
        Some(OldTuple::Key(tuple)) => put_tuple(out, b'K', tuple),
        Some(OldTuple::Full(tuple)) => put_tuple(out, b'O', tuple),
        None => {}
    }
    if let Some(tuple) = new {
        put_tuple(out, b'N', tuple);
    }
}

fn put_tuple(out: &mut impl BufMut, tag: u8, tuple: &[Field]) {
    out.put_u8(tag);
    out.put_u16(tuple.len() as u16);
    for field in tuple {
        match field {
            Field::Null => out.put_u8(b'n'),
            Field::Unchanged => out.put_u8(b'u'),
            Field::Text(bytes) => {
                out.put_u8(b't');
                put_counted(out, bytes);
            }
            Field::Binary(bytes) => {
                out.put_u8(b'b');
                put_counted(out, bytes);
            }
        }
    }
}

fn put_string(out: &mut impl BufMut, text: &str) {
    out.put_slice(text.as_bytes());
    out.put_u8(0);
}

fn put_counted(out: &mut impl BufMut, bytes: &[u8]) {
    out.put_u32(bytes.len() as u32);
    out.put_slice(bytes);
}

/// The unread part of a message.
struct Reader(Bytes);

impl Reader {
    fn u8(&mut self) -> Result<u8> {
        self.0.try_get_u8().map_err(|_| truncated())
    }

    fn u16(&mut self) -> Result<u16> {
        self.0.try_get_u16().map_err(|_| truncated())
    }

    fn u32(&mut self) -> Result<u32> {
        self.0.try_get_u32().map_err(|_| truncated())
    }

    fn i64(&mut self) -> Result<i64> {
        self.0.try_get_i64().map_err(|_| truncated())
    }

    fn lsn(&mut self) -> Result<Lsn> {
        self.0.try_get_u64().map(Lsn).map_err(|_| truncated())
    }

    fn string(&mut self) -> Result<String> {
        let len = self.0.iter().position(|&byte| byte == 0).ok_or_else(truncated)?;
        let text = String::from_utf8(self.0[..len].to_vec());
        self.0.advance(len + 1);
        text.map_err(|_| SqlError::new(SqlState::PROTOCOL_VIOLATION, "invalid string in message"))
    }

    fn counted(&mut self) -> Result<Bytes> {
        let len = self.u32()? as usize;
        if len > self.0.len() { Err(truncated()) } else { Ok(self.0.split_to(len)) }
    }

    fn column(&mut self) -> Result<Column> {
        Ok(Column {
            is_key: self.u8()? & 1 != 0,
            name: self.string()?,
            type_oid: self.u32()?,
            type_modifier: self.u32()? as i32,
        })
    }

    fn old_tuple(&mut self) -> Result<OldTuple> {
        match self.u8()? {
            b'K' => self.tuple().map(OldTuple::Key),
            b'O' => self.tuple().map(OldTuple::Full),
            tag => Err(unexpected("old tuple", tag)),
        }
    }

    fn new_tuple(&mut self) -> Result<Tuple> {
        match self.u8()? {
            b'N' => self.tuple(),
            tag => Err(unexpected("new tuple", tag)),
        }
    }

    fn tuple(&mut self) -> Result<Tuple> {
        let count = usize::from(self.u16()?);
        let mut tuple = Vec::with_capacity(count);
        for _ in 0..count {
            tuple.push(match self.u8()? {
                b'n' => Field::Null,
                b'u' => Field::Unchanged,
                b't' => Field::Text(self.counted()?),
                b'b' => Field::Binary(self.counted()?),
                tag => return Err(unexpected("column value", tag)),
            });
        }
        Ok(tuple)
    }
}

fn truncated() -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, "insufficient data left in message")
}

fn unexpected(what: &str, tag: u8) -> SqlError {
    SqlError::new(SqlState::PROTOCOL_VIOLATION, format!("invalid {what} type \"{}\"", tag.escape_ascii()))
}
