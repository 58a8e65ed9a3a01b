//! Reads the change logs of an interval from the shards that can have any, in commit order.
//!
//! The change feed returns their entries by key, so they are sorted. Logs with the same timestamp
//! belong to independent transactions, and are ordered by their IDs. The result is the same on
//! every replay (invariant `repeatable-lsn`).

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use cairn_kv::Timestamp;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_sql_catalog::change_log::{LogRecordKind, LogTopic};
use cairn_sql_catalog::rowenc::DATA;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_types::memory;
use cairn_txn::TxnError;
use cairn_txn::txn::{LogEntry, take_log_record};

use super::decoder::DecoderOptions;
use super::sorter::{SortedRecords, Sorter};
use crate::{Result, SqlError, SqlState};

const LARGE_RECORD_BYTES: usize = 1 << 20;

/// The kinds of sort records, in their order within one microsecond. A sort key is the microsecond
/// and the kind. For an entry, the timestamp and its [`LogEntry::position`] follow.
mod kind {
    /// A part of the number of records. Positions count back from the commit, so it comes first.
    pub const COUNT: u8 = 0;
    /// An entry with a non-transactional message.
    pub const MESSAGE: u8 = 1;
    /// An entry of a transaction's log.
    pub const TRANSACTION: u8 = 2;
}

/// A record of a committed log.
pub struct CommittedRecord {
    /// The commit timestamp.
    pub ts: Timestamp,
    /// Whether it is the first of its log.
    pub starts_log: bool,
    pub is_transactional: bool,
    /// The number of later records in the same microsecond.
    pub following: u64,
    pub kind: LogRecordKind,
}

/// The records of one database in one interval.
pub struct CommittedRecords {
    entries: SortedRecords,
    /// The number of records of the current microsecond that have not been returned.
    remaining: u64,
    /// This and the following fields describe the current log.
    log_id: Vec<u8>,
    ts: Timestamp,
    is_transactional: bool,
    has_begun: bool,
    /// What has been read of it, but not returned.
    stream: BytesMut,
}

impl CommittedRecords {
    /// Reads the commits in `(after, upto]`, whose logs are in `spans`. Returns `None` if there
    /// are no logs.
    pub async fn read(
        options: &Arc<DecoderOptions>,
        spans: Arc<[(Bytes, Bytes)]>,
        after: Timestamp,
        upto: Timestamp,
    ) -> Result<Option<CommittedRecords>> {
        let (start, end) = (Bytes::from_static(&[DATA]), Bytes::from_static(&[BUCKET_BYTES.end]));
        let query = ChangeQuery { start, end, after, upto, selects_logs: true, ..ChangeQuery::default() };
        let (mut reader, mut sorter) = (options.node.db().read_changes(query).needing(spans), None);
        while let Some(page) = reader.next_page(&options.stop).await? {
            let mut rest = &page[..];
            while let Some(change) = Change::take(&mut rest).map_err(TxnError::Storage)? {
                let entry = LogEntry::decode(change)?;
                let topic = LogTopic::decode(entry.topic);
                if topic.database != options.database {
                    continue;
                }
                let sorter = sorter.get_or_insert_with(|| Sorter::new(options.clone()));
                let (micros, ts) = (change.ts.micros().to_be_bytes(), change.ts.0.to_be_bytes());
                let kind = if topic.is_transactional { kind::TRANSACTION } else { kind::MESSAGE };
                sorter.push([&[&micros[..], &[kind::COUNT]].concat(), &entry.record_count.to_be_bytes()])?;
                sorter.push([&[&micros[..], &[kind], &ts, entry.position].concat(), entry.bytes])?;
            }
        }
        let Some(sorter) = sorter else { return Ok(None) };
        Ok(Some(CommittedRecords {
            entries: sorter.finish()?,
            remaining: 0,
            log_id: Vec::new(),
            ts: Timestamp::ZERO,
            is_transactional: false,
            has_begun: false,
            stream: BytesMut::new(),
        }))
    }

    /// Returns the next record. Must not be called again after it returns `None`. Fails with XX001
    /// if a log is incomplete.
    pub async fn next(&mut self) -> Result<Option<CommittedRecord>> {
        loop {
            if let Some(record) = take_log_record(&mut self.stream) {
                if record.len() > LARGE_RECORD_BYTES {
                    memory::check(record.len())?;
                    // The rest would keep the record's allocation alive.
                    self.stream = BytesMut::from(&self.stream[..]);
                }
                self.remaining = self.remaining.checked_sub(1).ok_or_else(|| incomplete(self.ts))?;
                return Ok(Some(CommittedRecord {
                    ts: self.ts,
                    starts_log: !std::mem::replace(&mut self.has_begun, true),
                    is_transactional: self.is_transactional,
                    following: self.remaining,
                    kind: LogRecordKind::from_record(record)?,
                }));
            }
            let Some([key, value]) = self.entries.next().await? else {
                return if self.remaining == 0 { Ok(None) } else { Err(incomplete(self.ts)) };
            };
            let mut key = &key[..];
            let (micros, kind) = (key.get_u64(), key.get_u8());
            if micros != self.ts.micros() {
                if self.remaining > 0 {
                    return Err(incomplete(self.ts));
                }
                self.ts = Timestamp::from_micros(micros);
            }
            if kind == kind::COUNT {
                self.remaining += u64::from((&value[..]).get_u32());
                continue;
            }
            (self.ts, self.is_transactional) = (Timestamp(key.get_u64()), kind == kind::TRANSACTION);
            if self.log_id != LogEntry::log_id(key) {
                (self.log_id, self.has_begun) = (LogEntry::log_id(key).to_vec(), false);
            }
            self.stream.extend_from_slice(&value);
        }
    }
}

fn incomplete(ts: Timestamp) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("the change log of the commit at {ts} is incomplete"))
}
