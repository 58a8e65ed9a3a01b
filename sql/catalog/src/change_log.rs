//! What a transaction appends to its [change log](Txn::append_log) for logical replication: row
//! changes, truncations, messages and schema changes, in the order in which it made them.
//!
//! A record holds all its values, including large ones, because a version that the same transaction
//! replaces is never stored. Only tables that some replication slot can decode are logged
//! ([`LogLevel`]). See `docs/design/publisher.md`.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, interrupt, long_text, memory};
use cairn_txn::Txn;
use prost::Message;

pub use crate::proto::log_record::Kind as LogRecordKind;
pub use crate::proto::{LoggedDescriptor, LoggedMessage, LoggedRow, LoggedTruncate};

use crate::descriptor::publication::PublicationDesc;
use crate::proto::LogRecord;
use crate::rowenc::value::{decode_datum, put_datum};
use crate::rowenc::{DATA, ids};
use crate::{Catalog, Descriptor, ReplicaIdentity, TableDesc, codec};

/// Maximum size of a message of an output plugin. The protocol has a signed 32-bit length, and
/// libpq needs room for more than the message in a buffer of such a length.
pub const MAX_OUTPUT_BYTES: usize = (2 << 30) - (1 << 20);

/// Maximum size of the text of a change's values. The rest is for the names of columns and types.
const MAX_CHANGE_BYTES: usize = (2 << 30) - (8 << 20);

/// The anchor of a log without row changes, or with schema changes before them. The first shard has
/// it, like the descriptors.
pub const DEFAULT_ANCHOR: [u8; 5] = {
    let [a, b, c, d] = ids::CHANGE_LOGS.to_be_bytes();
    [DATA, a, b, c, d]
};

/// Beyond this number of objects, a [`LogScope`] has the whole database.
const MAX_SCOPE_OBJECTS: usize = 10_000;

/// The length that stands for NULL in a [`LoggedRow`].
const NULL_LEN: u32 = u32::MAX;

/// The tables of a database whose changes are logged. It follows from the database's slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    #[default]
    None = 0,
    /// Those of any publication.
    Published = 1,
    /// All that a publication could include.
    All = 2,
}

/// The tables of a database beside which its logs can be stored: those of the listed tables and
/// schemas, or all for `None`. A stream needs only their shards.
///
/// An open transaction keeps its log beside a table that has left its publication. The scope
/// therefore only grows while the database has slots (invariant `change-log-follows-writes`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogScope(pub(crate) Option<BTreeSet<Oid>>);

/// Says whose records a log holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTopic {
    pub database: Oid,
    /// False for the log of one non-transactional message.
    pub is_transactional: bool,
}

impl Catalog {
    /// Returns the level of a database, or [`LogLevel::None`] if it does not exist.
    pub fn log_level(&self, database: Oid) -> LogLevel {
        self.database_by_id(database).map_or(LogLevel::None, |found| found.log_level)
    }

    /// Returns the topic under which the changes of a table must be logged, if they must.
    pub fn log_topic(&self, table: &TableDesc) -> Option<LogTopic> {
        let database =
            Some(table).filter(|table| table.is_publishable()).map(|table| self.database_of(table))?;
        let is_logged = match self.log_level(database) {
            LogLevel::None => false,
            LogLevel::Published => self.table(table.id).is_some_and(|table| {
                self.publications_of(database).any(|publication| publication.inclusion(self, table).is_some())
            }),
            LogLevel::All => true,
        };
        is_logged.then_some(LogTopic { database, is_transactional: true })
    }
}

impl TableDesc {
    /// Returns whether the log has all values of an old row, and not only its replica identity. A
    /// partition may be published with the identity of an ancestor.
    pub fn logs_whole_old_rows(&self) -> bool {
        self.replica_identity == ReplicaIdentity::Full || self.is_partition()
    }
}

impl LogScope {
    /// Returns the scope of a database that starts to log the tables of its publications.
    pub fn of_publications(catalog: &Catalog, database: Oid) -> LogScope {
        let empty = LogScope(Some(BTreeSet::new()));
        catalog.publications_of(database).fold(empty, |scope, publication| scope.with(publication))
    }

    /// Adds the members of a publication.
    #[must_use]
    pub fn with(mut self, publication: &PublicationDesc) -> LogScope {
        if let Some(objects) = &mut self.0 {
            objects.extend(publication.members.iter().map(|member| member.object));
        }
        LogScope(self.0.filter(|objects| !publication.all_tables && objects.len() <= MAX_SCOPE_OBJECTS))
    }

    /// Returns the spans that contain the rows of those `tables` that are in the scope.
    pub fn row_spans(&self, catalog: &Catalog, tables: &[&TableDesc]) -> Vec<(Bytes, Bytes)> {
        let has = |id: Oid| self.0.as_ref().is_none_or(|objects| objects.contains(&id));
        // A partition is published through its ancestors, which its writers do not lock.
        let has_partitions =
            self.0.iter().flatten().any(|id| catalog.table(*id).is_none_or(|table| table.is_partitioned()));
        tables
            .iter()
            .filter(|table| table.is_publishable() && !table.is_partitioned() && !table.indexes.is_empty())
            .filter(|table| has(table.id) || has(table.schema) || has_partitions && table.is_partition())
            .map(|table| table.row_storage().bounds())
            .collect()
    }
}

impl LogLevel {
    /// Returns the greatest length to which a plugin at this level escapes a byte of text.
    fn escaped_width(self, byte: u8) -> usize {
        match byte {
            _ if self != LogLevel::All => 1,
            b'"' | b'\\' | b'\'' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
            0..0x20 => 6,
            _ => 1,
        }
    }
}

impl LogTopic {
    /// Decodes [`cairn_txn::txn::LogEntry::topic`].
    pub fn decode(topic: u64) -> LogTopic {
        LogTopic { database: (topic >> 1) as Oid, is_transactional: topic & 1 != 0 }
    }

    /// Appends a record to the log of `txn`. Fails with 25006 in a historical transaction.
    pub fn append(self, txn: &mut Txn, record: LogRecordKind) -> Result<()> {
        let topic = (u64::from(self.database) << 1) | u64::from(self.is_transactional);
        Ok(txn.append_log((topic, &DEFAULT_ANCHOR), &LogRecord { kind: Some(record) })?)
    }

    /// Logs the change of a row from `old` to `new`. The caller must anchor the log at the row's
    /// key if it [needs that](cairn_txn::Writes::needs_log_anchor).
    ///
    /// Fails with 54000 if no protocol message could carry the change to a slot at `level`.
    /// Fails with 53200 if its values fit in memory only because they share their contents.
    pub fn append_row(
        self,
        txn: &mut Txn,
        level: LogLevel,
        table: &TableDesc,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
        text: &TextContext,
    ) -> Result<()> {
        let is_in_identity = |column: usize| {
            table.logs_whole_old_rows()
                || table
                    .replica_identity_index()
                    .is_some_and(|index| index.positions().any(|at| at == column))
        };
        let old_values = old.unwrap_or_default().iter().enumerate().filter(|(at, _)| is_in_identity(*at));
        let values = old_values.chain(new.unwrap_or_default().iter().enumerate());
        let estimate =
            values.clone().map(|(_, value)| long_text::estimate(value)).fold(0, usize::saturating_add);
        if estimate > long_text::MAX_SHORT_BYTES {
            memory::check_decodable(values.clone().map(|(_, value)| value.heap_size()).sum())?;
        }
        if estimate > MAX_CHANGE_BYTES {
            interrupt::catch(|| {
                // The writer's own formats say nothing about those of a consumer.
                let context = TextContext { names: text.names.clone(), ..TextContext::default() };
                let mut room = MAX_CHANGE_BYTES;
                for (at, value) in values {
                    let Some(column) = table.columns.get(at).filter(|column| !column.hidden) else {
                        continue;
                    };
                    let bytes = long_text::measure(
                        value,
                        column.ty,
                        &context,
                        |byte| level.escaped_width(byte),
                        room,
                    );
                    room = room
                        .checked_sub(bytes)
                        .ok_or_else(|| too_large(&format!("a row of table \"{}\"", table.name)))?;
                }
                Ok(())
            })?;
        }
        let old = old.map(|row| encode_row(table, row, is_in_identity)).transpose()?;
        let new = new.map(|row| encode_row(table, row, |_| true)).transpose()?;
        self.append(txn, LogRecordKind::Row(LoggedRow { table: table.id, old, new }))
    }

    /// Logs a message. Fails like [`LogTopic::append_row`].
    pub fn append_message(self, txn: &mut Txn, level: LogLevel, message: LoggedMessage) -> Result<()> {
        let parts = [message.prefix.as_bytes(), &message.content[..]];
        let mut bytes = parts[0].len() + parts[1].len();
        if level == LogLevel::All && 6 * bytes > MAX_CHANGE_BYTES {
            // `wal2json` stops at a zero byte, and replaces invalid UTF-8 with 3 bytes.
            let printed = parts.iter().filter_map(|part| part.split(|byte| *byte == 0).next());
            let widths = printed.flat_map(<[u8]>::utf8_chunks).map(|chunk| {
                let valid: usize = chunk.valid().bytes().map(|byte| level.escaped_width(byte)).sum();
                valid + 3 * chunk.invalid().len().min(1)
            });
            bytes = bytes.max(widths.sum());
        }
        if level != LogLevel::None && bytes > MAX_CHANGE_BYTES {
            return Err(too_large("the message"));
        }
        self.append(txn, LogRecordKind::Message(message))
    }

    /// Logs that the object `id` has become `object`, or has been dropped.
    pub fn append_descriptor(self, txn: &mut Txn, id: Oid, object: Option<&Descriptor>) -> Result<()> {
        let row = object.map(codec::encode).transpose()?;
        self.append(txn, LogRecordKind::Descriptor(LoggedDescriptor { id, row }))?;
        // Later rows may be in an index that this transaction creates and drops again. Its span
        // can be cleared at any time.
        txn.writes.set_log_anchor(&DEFAULT_ANCHOR);
        Ok(())
    }
}

impl LogRecordKind {
    /// Decodes a result of [`cairn_txn::txn::take_log_record`]. Fails with XX001.
    pub fn from_record(record: Bytes) -> Result<LogRecordKind> {
        LogRecord::decode(record).ok().and_then(|record| record.kind).ok_or_else(malformed)
    }
}

/// Decodes a row of a [`LoggedRow`]. Fails with XX001 unless it has the columns of `table`.
pub fn decode_row(table: &TableDesc, mut bytes: &[u8]) -> Result<Vec<Datum>> {
    let mut row = Vec::with_capacity(table.columns.len());
    for column in &table.columns {
        let (len, rest) = bytes.split_first_chunk().ok_or_else(malformed)?;
        let len = Some(u32::from_le_bytes(*len)).filter(|len| *len != NULL_LEN);
        let (value, rest) = rest.split_at_checked(len.unwrap_or(0) as usize).ok_or_else(malformed)?;
        row.push(if len.is_some() { decode_datum(value, column.ty.kind)? } else { Datum::Null });
        bytes = rest;
    }
    if bytes.is_empty() { Ok(row) } else { Err(malformed()) }
}

fn encode_row(table: &TableDesc, row: &[Datum], is_wanted: impl Fn(usize) -> bool) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(16 * table.columns.len());
    for (position, (column, value)) in table.columns.iter().zip(row).enumerate() {
        out.extend_from_slice(&NULL_LEN.to_le_bytes());
        if !value.is_null() && !column.hidden && is_wanted(position) {
            let start = out.len();
            put_datum(value, column.ty.kind, &mut out)?;
            let len = (out.len() - start) as u32;
            out[start - 4..start].copy_from_slice(&len.to_le_bytes());
        }
    }
    Ok(out)
}

fn too_large(what: &str) -> SqlError {
    SqlError::new(SqlState::PROGRAM_LIMIT, format!("{what} is too large for logical replication"))
        .detail(format!("Its text exceeds the {MAX_CHANGE_BYTES} bytes that a protocol message can carry."))
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a record of the change log is malformed")
}
