//! The notification queue: system rows that store notifications from their commit until all nodes
//! have read them. A row's key is its queue position, a timestamp, and its number within the
//! transaction.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::encoding::{self, Direction};
use cairn_sql_types::{Oid, Result, SqlError, SqlState};
use cairn_txn::{Db, Isolation, LockStrength, Scan, Txn, TxnOptions};
use prost::Message as _;

use super::NotifyMessage;
use crate::proto::{StoredMessage, StoredNotifications};
use crate::rowenc::{NOTIFY_LOCK, ids, key};

/// How long rows are retained.
pub const RETENTION_MICROS: u64 = 60_000_000;

/// A row is closed once its payloads and channel names reach this size.
const ROW_BYTES: usize = 256 << 10;

/// The session that sent a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotifySender {
    /// Process id.
    pub session: u32,
    /// Only listeners in the same database receive the notification.
    pub database: Oid,
}

/// A decoded row: its position, sender and messages.
pub type QueueEntry = (Timestamp, NotifySender, Vec<NotifyMessage>);

/// Returns the key of row `number` of the transaction at `position`.
fn encode_key(position: Timestamp, number: usize) -> Bytes {
    let mut key = key::index_prefix(ids::NOTIFICATIONS).to_vec();
    encoding::put_i64(&mut key, position.micros() as i64, Direction::Asc);
    encoding::put_i64(&mut key, i64::from(position.logical()) << 32 | number as i64, Direction::Asc);
    key.into()
}

fn decode_position(key: &[u8]) -> Result<Timestamp> {
    let mut rest = &key[key::PREFIX_LEN..];
    let mut number = || encoding::take_i64(&mut rest).map_err(key::corrupt);
    match (number()?, number()?) {
        (Some(micros), Some(number)) => {
            Ok(Timestamp(Timestamp::from_micros(micros as u64).0 | (number >> 32) as u64))
        }
        _ => Err(malformed()),
    }
}

fn malformed() -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, "a stored notification is malformed")
}

fn end() -> Bytes {
    Bytes::copy_from_slice(&key::index_end(ids::NOTIFICATIONS))
}

/// Writes a transaction's notifications. It must commit next, because other notifying transactions
/// wait for its lock.
pub async fn write(
    txn: &mut Txn,
    db: &Db,
    from: NotifySender,
    messages: &[Arc<NotifyMessage>],
) -> Result<()> {
    txn.begin_statement().await?;
    txn.lock(&[NOTIFY_LOCK], LockStrength::Exclusive).await?;
    let position = db.now().await?;
    let (mut rest, mut number) = (messages, 0);
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = rest.iter().take_while(|message| {
            let fits = bytes < ROW_BYTES;
            bytes += message.channel.len() + message.payload.len() + 16;
            fits
        });
        let (chunk, others) = rest.split_at(fits.count());
        let stored = |message: &Arc<NotifyMessage>| StoredMessage {
            channel: message.channel.clone(),
            payload: message.payload.clone(),
        };
        let NotifySender { session, database } = from;
        let row = StoredNotifications { session, database, messages: chunk.iter().map(stored).collect() };
        txn.put(encode_key(position, number), row.encode_to_vec().into()).await?;
        (rest, number) = (others, number + 1);
    }
    Ok(())
}

fn begin(db: &Arc<Db>) -> Txn {
    let isolation = Isolation::ReadCommitted;
    db.begin(TxnOptions { isolation, read_only: true, ..TxnOptions::default() })
}

/// Returns the rows at and after position `from`, and the read timestamp.
pub async fn read(db: &Arc<Db>, from: Timestamp) -> Result<(Vec<QueueEntry>, Timestamp)> {
    let mut txn = begin(db);
    txn.begin_statement().await?;
    let (mut rows, mut failure) = (Vec::new(), None);
    let mut scan = Scan { start: encode_key(from, 0), end: end(), reverse: false };
    loop {
        let next = txn
            .scan(&scan, &mut |key, value| {
                match decode(key, value) {
                    Ok(entry) => rows.push(entry),
                    Err(error) => failure = Some(error),
                }
                true
            })
            .await?;
        match next {
            Some(next) => scan.start = next,
            None => break,
        }
    }
    let read_at = txn.read_ts().await?;
    txn.rollback().await;
    failure.map_or(Ok((rows, read_at)), Err)
}

fn decode(key: &[u8], value: &[u8]) -> Result<QueueEntry> {
    let StoredNotifications { session, database, messages } =
        StoredNotifications::decode(value).map_err(|_| malformed())?;
    let messages =
        messages.into_iter().map(|StoredMessage { channel, payload }| NotifyMessage { channel, payload });
    Ok((decode_position(key)?, NotifySender { session, database }, messages.collect()))
}

/// Returns the latest position, or zero if the queue is empty.
pub async fn newest(db: &Arc<Db>) -> Result<Timestamp> {
    boundary_position(db, end(), true).await
}

/// Returns the first position before key `end`, or the last one if `last` is set. Returns zero if
/// there is none.
async fn boundary_position(db: &Arc<Db>, end: Bytes, last: bool) -> Result<Timestamp> {
    let mut txn = begin(db);
    txn.begin_statement().await?;
    let mut found = None;
    let mut scan = Scan { start: encode_key(Timestamp::ZERO, 0), end, reverse: last };
    while found.is_none() {
        let next = txn
            .scan(&scan, &mut |key, _| {
                found = Some(decode_position(key));
                false
            })
            .await?;
        match next {
            Some(next) if last => scan.end = next,
            Some(next) => scan.start = next,
            None => break,
        }
    }
    txn.rollback().await;
    found.unwrap_or(Ok(Timestamp::ZERO))
}

/// Removes the rows older than [`RETENTION_MICROS`], which all live nodes have read. Keeps the last
/// of them, by which a node verifies that it missed nothing.
pub async fn remove_old(db: &Arc<Db>) -> Result<()> {
    let old = db.now().await?.sub_micros(RETENTION_MICROS);
    let last = boundary_position(db, encode_key(old, 0), true).await?;
    if last.is_zero() || boundary_position(db, encode_key(last, 0), false).await?.is_zero() {
        return Ok(());
    }
    // Clearing the span without MVCC is safe: it gets no more writes and no historical reads.
    Ok(db.clear_spans(&[(encode_key(Timestamp::ZERO, 0), encode_key(last, 0))]).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_position() {
        let positions = [Timestamp::ZERO, Timestamp(1), Timestamp(4095), Timestamp(4096), Timestamp(7 << 60)];
        let keys: Vec<Bytes> = positions
            .iter()
            .flat_map(|position| [encode_key(*position, 0), encode_key(*position, 1)])
            .collect();
        assert!(keys.is_sorted_by(|a, b| a < b));
        assert!(
            keys.chunks(2)
                .zip(positions)
                .all(|(keys, position)| decode_position(&keys[1]).unwrap() == position)
        );
    }
}
