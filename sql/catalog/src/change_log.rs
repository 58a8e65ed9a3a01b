//! What a transaction appends to its [change log](Txn::append_log) for logical replication: row
//! changes, truncations, messages and schema changes, in the order in which it made them.
//!
//! A record holds all its values, including large ones, because a version that the same transaction
//! replaces is never stored. Only tables that some replication slot can decode are logged
//! ([`LogLevel`]). See `docs/design/publisher.md`.

use bytes::Bytes;
use cairn_sql_types::jsonb::{JsonbRef, JsonbValue};
use cairn_sql_types::range::Range;
use cairn_sql_types::text::MAX_TEXT_BYTES;
use cairn_sql_types::{Datum, Oid, Result, SqlError, SqlState, TextContext, interrupt, write_text};
use cairn_txn::Txn;
use prost::Message;

pub use crate::proto::log_record::Kind as LogRecordKind;
pub use crate::proto::{LoggedDescriptor, LoggedMessage, LoggedRow, LoggedTruncate};

use crate::proto::LogRecord;
use crate::rowenc::value::{decode_datum, put_datum};
use crate::rowenc::{DATA, ids};
use crate::{Catalog, Descriptor, ReplicaIdentity, TableDesc, codec};

/// The anchor of a log without row changes, or with schema changes before them. The first shard has
/// it, like the descriptors.
const DEFAULT_ANCHOR: [u8; 5] = {
    let [a, b, c, d] = ids::CHANGE_LOGS.to_be_bytes();
    [DATA, a, b, c, d]
};

/// The length that stands for NULL in a [`LoggedRow`].
const NULL_LEN: u32 = u32::MAX;

/// Up to this many decimal places and levels of nesting, the text of a value is at most a small
/// multiple of its stored size. Leading zeros are not stored, and each level doubles the quotes.
const MAX_PLAIN_SCALE: i64 = 100;
const MAX_PLAIN_DEPTH: usize = 4;

/// The `jsonb` values within this many leading bytes of a row have at most about 11 MB of text.
const UNCHECKED_JSONB_BYTES: usize = 4 << 10;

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
    /// key if it [needs that](Txn::needs_log_anchor).
    ///
    /// Fails with 53200 or 54000 for a small value whose text is too long to be printed. No
    /// consumer could get past it.
    pub fn append_row(
        self,
        txn: &mut Txn,
        table: &TableDesc,
        old: Option<&[Datum]>,
        new: Option<&[Datum]>,
    ) -> Result<()> {
        let is_in_identity = |column: usize| {
            table.logs_whole_old_rows()
                || table
                    .replica_identity_index()
                    .is_some_and(|index| index.positions().any(|at| at == column))
        };
        let old = old.map(|row| encode_row(table, row, is_in_identity)).transpose()?;
        let new = new.map(|row| encode_row(table, row, |_| true)).transpose()?;
        self.append(txn, LogRecordKind::Row(LoggedRow { table: table.id, old, new }))
    }

    /// Logs that the object `id` has become `object`, or has been dropped.
    pub fn append_descriptor(self, txn: &mut Txn, id: Oid, object: Option<&Descriptor>) -> Result<()> {
        let row = object.map(codec::encode).transpose()?;
        self.append(txn, LogRecordKind::Descriptor(LoggedDescriptor { id, row }))?;
        // Later rows may be in an index that this transaction creates and drops again. Its span
        // can be cleared at any time.
        txn.set_log_anchor(&DEFAULT_ANCHOR);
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
    let (mut out, mut text) = (Vec::with_capacity(16 * table.columns.len()), Vec::new());
    for (position, (column, value)) in table.columns.iter().zip(row).enumerate() {
        out.extend_from_slice(&NULL_LEN.to_le_bytes());
        if !value.is_null() && !column.hidden && is_wanted(position) {
            let start = out.len();
            put_datum(value, column.ty.kind, &mut out)?;
            let len = (out.len() - start) as u32;
            out[start - 4..start].copy_from_slice(&len.to_le_bytes());
            let is_small = matches!(value, Datum::Jsonb(_)) && out.len() <= UNCHECKED_JSONB_BYTES;
            if !is_small && may_expand(value, 0) {
                interrupt::catch(|| {
                    write_text(value, column.ty, &TextContext::default(), &mut text);
                    Ok(())
                })?;
            }
        }
    }
    // An update can have two rows, and a plugin may escape each character. A row that is large in
    // itself is not held to that margin, because most consumers can read it.
    let limit = MAX_TEXT_BYTES.min((MAX_TEXT_BYTES / 4).max(4 * out.len()));
    if text.len() > limit {
        let message = format!("a row of table \"{}\" is too large for logical replication", table.name);
        return Err(SqlError::new(SqlState::PROGRAM_LIMIT, message)
            .detail(format!("Its text has {} bytes, and the limit is {limit}.", text.len())));
    }
    Ok(out)
}

/// Returns whether the text of a value within `depth` others can far exceed its stored size.
fn may_expand(value: &Datum, depth: usize) -> bool {
    let inner = |value: &Datum| depth == MAX_PLAIN_DEPTH || may_expand(value, depth + 1);
    let in_range = |range: &Range| {
        range.bounds.iter().flat_map(|(lower, upper)| [&lower.value, &upper.value]).flatten().any(inner)
    };
    match value {
        Datum::Numeric(number) => number.scale() > Some(MAX_PLAIN_SCALE),
        Datum::Jsonb(json) => has_long_fraction(json.root()),
        Datum::Array(array) => array.items.iter().any(inner),
        Datum::Record(record) => record.fields.iter().any(|(_, field)| inner(field)),
        Datum::Range(range) => in_range(range),
        Datum::Multirange(multirange) => multirange.ranges.iter().any(in_range),
        _ => false,
    }
}

fn has_long_fraction(json: JsonbRef<'_>) -> bool {
    match json.value() {
        JsonbValue::Number(number) => number.scale() > MAX_PLAIN_SCALE,
        JsonbValue::Array(array) => array.iter().any(has_long_fraction),
        JsonbValue::Object(object) => object.iter().any(|(_, value)| has_long_fraction(value)),
        _ => false,
    }
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a record of the change log is malformed")
}
