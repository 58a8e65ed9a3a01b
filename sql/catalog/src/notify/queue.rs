//! The rows in which notifications lie, from their commit until all nodes have read them.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::encoding::{self, Direction};
use cairn_txn::{Db, Isolation, LockStrength, Scan, Txn, TxnOptions};
use prost::Message as _;

use super::Message;
use crate::storage::{NOTIFY_LOCK, ids, key};
use crate::types::Oid;
use crate::{Result, SqlError, SqlState};

/// How long they stay.
pub const KEPT_MICROS: u64 = 60_000_000;

/// Bytes of payloads and names in a row, beside the last one's.
const ROW_BYTES: usize = 256 << 10;

/// Who announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The session.
    pub session: u32,
    /// Only those hear of it who are in the same database.
    pub database: Oid,
}

/// Some of what a transaction has announced.
#[derive(Clone, PartialEq, ::prost::Message)]
struct Stored {
    #[prost(uint32, tag = "2")]
    session: u32,
    #[prost(uint32, tag = "3")]
    database: u32,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<StoredMessage>,
}

#[derive(Clone, PartialEq, ::prost::Message)]
struct StoredMessage {
    #[prost(string, tag = "1")]
    channel: String,
    #[prost(string, tag = "2")]
    payload: String,
}

/// A row: its place, who has announced, and what.
pub type Entry = (Timestamp, Sender, Vec<Message>);

/// The key of a transaction's row with a number.
fn key_of(place: Timestamp, number: usize) -> Bytes {
    let mut key = key::index_prefix(ids::NOTIFICATIONS).to_vec();
    encoding::put_i64(&mut key, place.micros() as i64, Direction::Asc);
    encoding::put_i64(&mut key, i64::from(place.logical()) << 32 | number as i64, Direction::Asc);
    key.into()
}

fn place_of(key: &[u8]) -> Result<Timestamp> {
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

/// Writes what a transaction announces, which commits next: whoever else announces something waits for that.
pub async fn write(txn: &mut Txn, db: &Db, from: Sender, messages: &[Arc<Message>]) -> Result<()> {
    txn.begin_statement().await?;
    txn.lock(&[NOTIFY_LOCK], LockStrength::Exclusive).await?;
    let place = db.now().await?;
    let (mut rest, mut number) = (messages, 0);
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = rest.iter().take_while(|message| {
            let fits = bytes < ROW_BYTES;
            bytes += message.channel.len() + message.payload.len() + 16;
            fits
        });
        let (these, others) = rest.split_at(fits.count());
        let stored = |message: &Arc<Message>| StoredMessage {
            channel: message.channel.clone(),
            payload: message.payload.clone(),
        };
        let Sender { session, database } = from;
        let row = Stored { session, database, messages: these.iter().map(stored).collect() };
        txn.put(key_of(place, number), row.encode_to_vec().into()).await?;
        (rest, number) = (others, number + 1);
    }
    Ok(())
}

fn begin(db: &Arc<Db>) -> Txn {
    let isolation = Isolation::ReadCommitted;
    db.begin(TxnOptions { isolation, read_only: true, ..TxnOptions::default() })
}

/// What there is from a place on, that included; and when it was read.
pub async fn read(db: &Arc<Db>, from: Timestamp) -> Result<(Vec<Entry>, Timestamp)> {
    let mut txn = begin(db);
    txn.begin_statement().await?;
    let (mut rows, mut failure) = (Vec::new(), None);
    let mut scan = Scan { start: key_of(from, 0), end: end(), reverse: false };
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

fn decode(key: &[u8], value: &[u8]) -> Result<Entry> {
    let Stored { session, database, messages } = Stored::decode(value).map_err(|_| malformed())?;
    let messages =
        messages.into_iter().map(|StoredMessage { channel, payload }| Message { channel, payload });
    Ok((place_of(key)?, Sender { session, database }, messages.collect()))
}

/// The newest place; zero: there is none.
pub async fn newest(db: &Arc<Db>) -> Result<Timestamp> {
    outermost(db, end(), true).await
}

/// The first or last place before a key; zero: there is none.
async fn outermost(db: &Arc<Db>, end: Bytes, last: bool) -> Result<Timestamp> {
    let mut txn = begin(db);
    txn.begin_statement().await?;
    let mut found = None;
    let mut scan = Scan { start: key_of(Timestamp::ZERO, 0), end, reverse: last };
    while found.is_none() {
        let next = txn
            .scan(&scan, &mut |key, _| {
                found = Some(place_of(key));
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

/// Removes what all nodes that live have read: what is older than [`KEPT_MICROS`], but for the last of that, by which a node
/// knows that it has missed nothing.
pub async fn remove_old(db: &Arc<Db>) -> Result<()> {
    let old = db.now().await?.sub_micros(KEPT_MICROS);
    let last = outermost(db, key_of(old, 0), true).await?;
    if last.is_zero() || outermost(db, key_of(last, 0), false).await?.is_zero() {
        return Ok(());
    }
    // Nobody writes there any more, and nobody reads the past of it.
    Ok(db.clear_spans(&[(key_of(Timestamp::ZERO, 0), key_of(last, 0))]).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_the_order_of_places() {
        let places = [Timestamp::ZERO, Timestamp(1), Timestamp(4095), Timestamp(4096), Timestamp(7 << 60)];
        let keys: Vec<Bytes> =
            places.iter().flat_map(|place| [key_of(*place, 0), key_of(*place, 1)]).collect();
        assert!(keys.is_sorted_by(|a, b| a < b));
        assert!(keys.chunks(2).zip(places).all(|(keys, place)| place_of(&keys[1]).unwrap() == place));
    }
}
