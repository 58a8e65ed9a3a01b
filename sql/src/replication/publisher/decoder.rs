//! Turns the change logs of an interval of time into whole transactions.
//!
//! The records of a log are output in their order (invariant `publish-in-write-order`), each with
//! the definitions that its transaction saw at that point.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::{Timestamp, boxed};
use cairn_sql_catalog::Catalog;
use cairn_sql_catalog::change_log::{LogRecordKind, LoggedMessage, LoggedRow, LoggedTruncate, decode_row};
use cairn_sql_catalog::replication_slot::{change_lsn, commit_lsn, end_lsn};
use cairn_sql_exec::MemoryAccount;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Oid, TextContext};
use cairn_txn::CancelToken;

use super::catalog::CatalogHistory;
use super::event::{Event, EventKind, Transaction};
use super::transactions::{CommittedRecord, CommittedRecords};
use crate::Result;
use crate::session::SqlNode;

/// Transaction ids below this one have special meanings in PostgreSQL.
const FIRST_NORMAL_XID: u32 = 3;

/// The tables whose changes a decoder outputs.
#[derive(Clone)]
pub enum TableSelection {
    /// Those of these publications, with their actions, column lists and row filters.
    Publications(Vec<String>),
    /// Every permanent table of the database.
    All,
}

/// What a decoder takes from its session.
pub struct DecoderOptions {
    pub node: Arc<SqlNode>,
    pub database: Oid,
    pub tables: TableSelection,
    /// Whether to output the results of `pg_logical_emit_message`.
    pub wants_messages: bool,
    /// Returns the session's output formats, with the names and types of a past catalog.
    pub text_context: Arc<dyn Fn(Arc<Catalog>) -> TextContext + Send + Sync>,
    /// The limits for the sort of an interval.
    pub memory: MemoryAccount,
    /// Ends all waits with an error.
    pub stop: CancelToken,
}

/// Decodes one interval after another. It must not be used again after an error.
pub struct Decoder {
    options: Arc<DecoderOptions>,
    catalog: CatalogHistory,
    /// The end of the current interval.
    upto: Timestamp,
    /// The records of that interval that have not been decoded.
    records: Option<CommittedRecords>,
    /// The transaction whose Begin has been queued, but not its Commit.
    open: Option<Transaction>,
    queued: VecDeque<Event>,
}

impl Decoder {
    /// Creates a decoder for the commits after `after`, which a slot must protect. Fails with 55000
    /// if the selected tables were not logged at that time.
    #[boxed]
    pub async fn open(options: DecoderOptions, after: Timestamp) -> Result<Decoder> {
        let options = Arc::new(options);
        let catalog = CatalogHistory::open(options.clone(), after).await?;
        Ok(Decoder { options, catalog, upto: after, records: None, open: None, queued: VecDeque::new() })
    }

    /// Reads the next interval, after [`Decoder::next`] has returned `None`. `upto` must be the
    /// last timestamp of a microsecond, and not ahead of this node's clock.
    ///
    /// Fails with 42704 if one of the publications does not exist.
    #[boxed]
    pub async fn read_until(&mut self, upto: Timestamp) -> Result<()> {
        assert!(self.records.is_none() && self.queued.is_empty(), "the previous interval has been output");
        let after = self.upto;
        self.upto = upto.max(after);
        self.catalog.advance(after, upto).await?;
        self.records =
            CommittedRecords::read(&self.options, self.catalog.log_spans.clone(), after, upto).await?;
        Ok(())
    }

    /// Returns the next event of the interval, or `None` at its end.
    pub async fn next(&mut self) -> Result<Option<Event>> {
        while self.queued.is_empty()
            && let Some(records) = &mut self.records
        {
            match records.next().await? {
                Some(record) => self.queue_events(record)?,
                None => self.records = None,
            }
        }
        Ok(self.queued.pop_front())
    }

    fn queue_events(&mut self, record: CommittedRecord) -> Result<()> {
        let CommittedRecord { ts, starts_log, is_transactional, following, kind } = record;
        if starts_log {
            self.catalog.begin_transaction(ts);
        }
        if let Some(kind) = self.decode(kind, is_transactional)? {
            // Confirming a message must not confirm the transactions of the same microsecond.
            let lsn = if is_transactional || following > 0 { change_lsn(ts, following) } else { end_lsn(ts) };
            if is_transactional && self.open.is_none() {
                let transaction = *self.open.insert(transaction_at(ts));
                self.queued.push_back(Event { lsn, kind: EventKind::Begin(transaction) });
            }
            self.queued.push_back(Event { lsn, kind });
        }
        if let Some(transaction) = self.open.take_if(|_| following == 0) {
            self.queued.push_back(Event { lsn: transaction.end_lsn, kind: EventKind::Commit(transaction) });
        }
        Ok(())
    }

    /// Returns the event for a record, unless the consumer does not get it.
    fn decode(&mut self, record: LogRecordKind, is_transactional: bool) -> Result<Option<EventKind>> {
        Ok(match record {
            LogRecordKind::Row(LoggedRow { table, old, new }) => {
                let Some(table) = self.catalog.table(table)? else { return Ok(None) };
                let decode = |row: Option<Vec<u8>>| row.map(|row| decode_row(&table.desc, &row)).transpose();
                let change = table.published_change(decode(old)?, decode(new)?)?;
                change.map(|change| EventKind::Row { table, text: self.catalog.text(), change })
            }
            LogRecordKind::Truncate(LoggedTruncate { tables: ids, cascade, restart_identity }) => {
                let mut tables = Vec::new();
                for id in ids {
                    tables.extend(self.catalog.table(id)?.filter(|table| table.publishes_truncate()));
                }
                (!tables.is_empty()).then_some(EventKind::Truncate { tables, cascade, restart_identity })
            }
            LogRecordKind::Message(LoggedMessage { prefix, content }) => {
                let message = EventKind::Message { is_transactional, prefix, content: content.into() };
                self.options.wants_messages.then_some(message)
            }
            LogRecordKind::Descriptor(change) => {
                self.catalog.apply_uncommitted(&change)?;
                None
            }
        })
    }
}

fn transaction_at(ts: Timestamp) -> Transaction {
    Transaction {
        xid: (ts.micros() as u32).max(FIRST_NORMAL_XID),
        commit_lsn: commit_lsn(ts),
        end_lsn: end_lsn(ts),
        commit_time: ts.micros() as i64 - EPOCH_UNIX_MICROS,
    }
}
