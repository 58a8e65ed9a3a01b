//! The output of the [decoder](super::decoder), which an output plugin formats.

use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_types::{Datum, TextContext};

use super::table::PublishedTable;

/// An element of the decoded stream, and its position. Begin has the position of the event that
/// follows it, and Commit has the end position of its transaction.
pub struct Event {
    pub lsn: u64,
    pub kind: EventKind,
}

/// All events but a non-transactional message are between a Begin and a Commit. No transaction is
/// empty.
pub enum EventKind {
    Begin(Transaction),
    /// `text` has the types and names of the change's time.
    Row {
        table: Arc<PublishedTable>,
        text: Arc<TextContext>,
        change: RowChange,
    },
    /// Tables that one statement has emptied. Their targets are distinct.
    Truncate {
        tables: Vec<Arc<PublishedTable>>,
        cascade: bool,
        restart_identity: bool,
    },
    /// The result of `pg_logical_emit_message`.
    Message {
        is_transactional: bool,
        prefix: String,
        content: Bytes,
    },
    Commit(Transaction),
}

/// Whole rows, with the columns of [`PublishedTable::desc`], whatever the replica identity.
pub enum RowChange {
    Insert { new: Vec<Datum> },
    Update { old: Vec<Datum>, new: Vec<Datum> },
    Delete { old: Vec<Datum> },
}

/// The commits of one microsecond.
#[derive(Clone, Copy)]
pub struct Transaction {
    pub xid: u32,
    pub commit_lsn: u64,
    pub end_lsn: u64,
    /// In microseconds since 2000-01-01 00:00 UTC.
    pub commit_time: i64,
}
