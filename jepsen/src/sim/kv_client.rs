//! A workload client that bypasses SQL. It uses `cairn_txn` transactions directly, and encodes rows
//! and index entries itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_txn::{Db, Isolation, LockStrength, Read, Scan, Txn, TxnError, TxnOptions};

use crate::client::{Client, Op, OpError, OpResult, Table};

pub struct KvClient {
    db: Arc<Db>,
    open: Option<Txn>,
}

impl KvClient {
    pub fn new(db: &Arc<Db>) -> KvClient {
        KvClient { db: Arc::clone(db), open: None }
    }

    fn transaction(&mut self) -> Result<&mut Txn, OpError> {
        self.open.as_mut().ok_or_else(|| OpError::Unexpected("no transaction is open".into()))
    }
}

impl Client for KvClient {
    async fn create_tables(&mut self) -> Result<(), OpError> {
        Ok(())
    }

    async fn begin(&mut self) -> Result<(), OpError> {
        self.open = Some(self.db.begin(TxnOptions::default()));
        Ok(())
    }

    async fn begin_read_committed(&mut self) -> Result<(), OpError> {
        let options = TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() };
        self.open = Some(self.db.begin(options));
        Ok(())
    }

    async fn begin_as_of(&mut self, time: &str) -> Result<(), OpError> {
        let ts = time.parse().map_err(|_| OpError::Unexpected(format!("no timestamp: {time}")))?;
        let options = TxnOptions { as_of: Some(Timestamp(ts)), read_only: true, ..TxnOptions::default() };
        self.open = Some(self.db.begin(options));
        Ok(())
    }

    async fn current_time(&mut self) -> Result<String, OpError> {
        Ok(self.db.now().await.map_err(classify_txn_error)?.0.to_string())
    }

    async fn execute(&mut self, op: &Op) -> Result<OpResult, OpError> {
        let is_autocommit = self.open.is_none();
        let mut txn = match self.open.take() {
            Some(txn) => txn,
            None => self.db.begin(TxnOptions::default()),
        };
        let mut result = execute_op(&mut txn, op).await;
        // Retry the statement after a conflict, as the SQL layer does.
        for _ in 0..3 {
            if !matches!(result, Err(StatementError::Txn(TxnError::Retry { .. })))
                || txn.restart_statement().await.is_err()
            {
                break;
            }
            result = execute_op(&mut txn, op).await;
        }
        let result = result.map_err(|error| match error {
            StatementError::Duplicate => OpError::Duplicate,
            StatementError::Txn(error) => classify_txn_error(error),
        });
        if !is_autocommit {
            self.open = Some(txn);
            return result;
        }
        match result {
            Ok(op_result) => txn.commit().await.map(|_| op_result).map_err(classify_txn_error),
            Err(failure) => {
                txn.rollback().await;
                Err(failure)
            }
        }
    }

    async fn commit(&mut self) -> Result<(), OpError> {
        let result = self.transaction()?.commit().await;
        self.open = None;
        result.map(|_| ()).map_err(classify_txn_error)
    }

    async fn rollback(&mut self) {
        if let Some(mut txn) = self.open.take() {
            txn.rollback().await;
        }
    }
}

enum StatementError {
    Duplicate,
    Txn(TxnError),
}

impl From<TxnError> for StatementError {
    fn from(error: TxnError) -> StatementError {
        StatementError::Txn(error)
    }
}

async fn execute_op(txn: &mut Txn, op: &Op) -> Result<OpResult, StatementError> {
    txn.begin_statement().await?;
    Ok(match *op {
        Op::Get { table, key, lock } => {
            let row = row_key(table, key);
            let found = if lock { txn.get_for_update(&row).await? } else { txn.get(&row).await? };
            OpResult::Rows(found.map(|value| (key, decode(&value))).into_iter().collect())
        }
        Op::Add { table, key, delta } => update(txn, table, key, |old| Some(old + delta)).await?,
        Op::Set { table, key, value } => update(txn, table, key, |_| Some(value)).await?,
        Op::CompareAndSet { table, key, old, new } => {
            update(txn, table, key, |found| (found == old).then_some(new)).await?
        }
        Op::Insert { table, key, value } => {
            let row = row_key(table, key);
            if txn.get_for_update(&row).await?.is_some() {
                return Err(StatementError::Duplicate);
            }
            txn.put(row, encode(value)).await?;
            if table.is_indexed() {
                txn.put(index_key(table, value, key), Bytes::new()).await?;
            }
            OpResult::Changed(1)
        }
        Op::Delete { table, key } => {
            let row = row_key(table, key);
            let Some(old) = txn.get_for_update(&row).await? else { return Ok(OpResult::Changed(0)) };
            if table.is_indexed() {
                txn.delete(index_key(table, decode(&old), key)).await?;
            }
            txn.delete(row).await?;
            OpResult::Changed(1)
        }
        Op::Transfer { from, to, amount } => {
            for (key, delta) in [(from, -amount), (to, amount)] {
                update(txn, Table::Accounts, key, |old| Some(old + delta)).await?;
            }
            OpResult::Changed(2)
        }
        Op::Load { table, first, count, value } => {
            let keys = first..first + count;
            let rows = keys.clone().map(|key| (row_key(table, key), encode(value)));
            let entries =
                keys.filter(|_| table.is_indexed()).map(|key| (index_key(table, value, key), Bytes::new()));
            match txn.insert_new(rows.chain(entries).collect()).await {
                Ok(()) => OpResult::Changed(count as u64),
                Err(TxnError::Exists { .. }) => return Err(StatementError::Duplicate),
                Err(error) => return Err(error.into()),
            }
        }
        Op::UpdateByValue { table, value, new } => {
            let rows = by_value(txn, table, value).await?;
            let mut changes = BTreeMap::new();
            for (key, _) in &rows {
                changes.insert(row_key(table, *key), new.map(encode));
                if table.is_indexed() {
                    changes.insert(index_key(table, value, *key), None);
                    changes.extend(new.map(|new| (index_key(table, new, *key), Some(Bytes::new()))));
                }
            }
            txn.update_unchanged(changes.into_iter().collect()).await?;
            OpResult::Changed(rows.len() as u64)
        }
        Op::Append { key, element } => {
            let row = row_key(Table::Lists, key);
            let Some(list) = txn.get_for_update(&row).await? else { return Ok(OpResult::Changed(0)) };
            txn.put(row, Bytes::from([&list[..], &encode(element)].concat())).await?;
            OpResult::Changed(1)
        }
        Op::ReadList { key } => {
            let list = txn.get(&row_key(Table::Lists, key)).await?.unwrap_or_default();
            OpResult::Elements(list.chunks(8).skip(1).map(decode).collect())
        }
        Op::LockFirst { table } => {
            let span = Scan { start: prefix(table, 0), end: prefix(table, 1), reverse: false };
            let read = Read { skips_locked: true, ..Read::PLAIN };
            let rows = scan(txn, read, span, |key, value| (decode(&key[1..]), decode(value))).await?;
            let keys: Vec<Bytes> = rows.iter().map(|(key, _)| row_key(table, *key)).collect();
            let locked = txn.lock_skip_locked(&keys, LockStrength::Exclusive, 1, None).await?;
            OpResult::Rows(locked.into_iter().map(|index| rows[index]).collect())
        }
        Op::Scan { table } => {
            let span = Scan { start: prefix(table, 0), end: prefix(table, 1), reverse: false };
            OpResult::Rows(
                scan(txn, Read::PLAIN, span, |key, value| (decode(&key[1..]), decode(value))).await?,
            )
        }
        Op::ScanByValue { table, value } => OpResult::Rows(by_value(txn, table, value).await?),
        Op::Sql(ref text) => unreachable!("this client cannot run SQL: {text}"),
    })
}

/// Returns the rows that have `value`, using the index if there is one.
async fn by_value(txn: &mut Txn, table: Table, value: i64) -> Result<Vec<(i64, i64)>, StatementError> {
    if table.is_indexed() {
        let (start, end) = (index_key(table, value, 0), index_key(table, value + 1, 0));
        return scan(txn, Read::PLAIN, Scan { start, end, reverse: false }, |key, _| {
            (decode(&key[9..]), value)
        })
        .await;
    }
    let span = Scan { start: prefix(table, 0), end: prefix(table, 1), reverse: false };
    let mut rows = scan(txn, Read::PLAIN, span, |key, value| (decode(&key[1..]), decode(value))).await?;
    rows.retain(|row| row.1 == value);
    Ok(rows)
}

async fn update(
    txn: &mut Txn,
    table: Table,
    key: i64,
    change: impl FnOnce(i64) -> Option<i64> + Send,
) -> Result<OpResult, StatementError> {
    let row = row_key(table, key);
    let Some(old) = txn.get_for_update(&row).await? else { return Ok(OpResult::Changed(0)) };
    let old = decode(&old);
    let Some(new) = change(old) else { return Ok(OpResult::Changed(0)) };
    txn.put(row, encode(new)).await?;
    if table.is_indexed() {
        txn.delete(index_key(table, old, key)).await?;
        txn.put(index_key(table, new, key), Bytes::new()).await?;
    }
    Ok(OpResult::Changed(1))
}

async fn scan(
    txn: &mut Txn,
    read: Read,
    mut span: Scan,
    row: impl Fn(&[u8], &[u8]) -> (i64, i64) + Send + Sync,
) -> Result<Vec<(i64, i64)>, StatementError> {
    let mut rows = Vec::new();
    while let Some(next) = txn
        .read_span(&span, read, &mut |key, value| {
            rows.push(row(key, value));
            true
        })
        .await?
    {
        span.start = next;
    }
    Ok(rows)
}

/// Returns a table's key prefix: an even byte for its rows (`part` 0), and the next odd byte for
/// its index (`part` 1).
fn prefix(table: Table, part: u8) -> Bytes {
    Bytes::from(vec![0x40 + table as u8 * 2 + part])
}

fn row_key(table: Table, key: i64) -> Bytes {
    Bytes::from([&prefix(table, 0)[..], &key.to_be_bytes()].concat())
}

fn index_key(table: Table, value: i64, key: i64) -> Bytes {
    Bytes::from([&prefix(table, 1)[..], &value.to_be_bytes(), &key.to_be_bytes()].concat())
}

fn encode(value: i64) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

fn decode(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(bytes.try_into().expect("this client writes eight bytes"))
}

fn classify_txn_error(error: TxnError) -> OpError {
    match error {
        TxnError::Retry { .. } | TxnError::Deadlock { .. } => OpError::Retry(error.to_string()),
        TxnError::SnapshotTooOld { .. } => OpError::TooOld,
        TxnError::Ambiguous(_) | TxnError::Unavailable(_) | TxnError::Storage(cairn_kv::Error::Io(_)) => {
            OpError::Unknown(error.to_string())
        }
        other => OpError::Unexpected(other.to_string()),
    }
}
