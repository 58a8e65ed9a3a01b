//! Keys and small values of the `local` column family, which holds store, shard and transaction
//! metadata.
//!
//! A key consists of a layout version, a kind byte and a kind-specific suffix. Transaction records
//! and commit markers are keyed by the transaction's anchor (a user key) rather than by shard, so
//! they stay with that key when shards split. Anchors use the prefix-free key encoding.

use bytes::Bytes;

use crate::encoding::{Direction, prefix_end, put_bytes, take_bytes};
use crate::mvcc::TxnId;
use crate::thresholds::Thresholds;
use crate::version::escape;
use crate::{Error, Result, Timestamp};

/// Newest store format that this binary reads and writes. It covers the column family layout,
/// `local` keys and version values. Since format 2, large `lock` values may be stored in blob
/// files.
pub const STORE_FORMAT: u32 = 2;

const LAYOUT: u8 = 1;
const VALUE_FORMAT: u8 = 1;

const FORMAT: u8 = b'f';
const IDENT: u8 = b'i';
const SHARD_STATE: u8 = b'a';
const SHARD_DESCRIPTOR: u8 = b'd';
const REPLICA_TOMBSTONE: u8 = b'g';
const THRESHOLDS: u8 = b't';
const TXN_RECORD: u8 = b'r';
const COMMIT_MARKER: u8 = b'm';
const GATEWAY_FENCE: u8 = b'x';

/// Key of the store format version, which is written and read before anything else. The key has no
/// layout version, so every future layout must keep it.
pub const STORE_FORMAT_KEY: &[u8] = &[0, FORMAT];

/// Returns the value to store under [`STORE_FORMAT_KEY`].
pub fn store_format_value() -> Bytes {
    Bytes::copy_from_slice(&STORE_FORMAT.to_be_bytes())
}

/// Checks the value of [`STORE_FORMAT_KEY`].
pub fn check_store_format(value: &[u8]) -> Result<()> {
    let found = u32::from_be_bytes(
        value.try_into().map_err(|_| Error::Corruption("local: bad store format entry".into()))?,
    );
    match found {
        0 => Err(Error::Corruption("local: store format 0 does not exist".into())),
        found if found > STORE_FORMAT => Err(Error::NewerFormat { found, supported: STORE_FORMAT }),
        _ => Ok(()),
    }
}

/// Returns the key of the store's identity (cluster, node and store). The store layer defines the
/// value.
pub fn ident() -> Bytes {
    Bytes::from_static(&[LAYOUT, IDENT])
}

/// Returns the key of a shard's applied state (log index and lease). The Raft layer defines the
/// value.
pub fn shard_state(shard: u64) -> Bytes {
    make_key(SHARD_STATE, &shard.to_be_bytes())
}

pub fn shard_state_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, SHARD_STATE])
}

/// Extracts the shard id from a [`shard_state`] key.
pub fn parse_shard_state(key: &[u8]) -> Result<u64> {
    key.strip_prefix(&[LAYOUT, SHARD_STATE])
        .and_then(|shard| shard.try_into().ok())
        .map(u64::from_be_bytes)
        .ok_or_else(|| Error::Corruption(format!("local: bad shard state key {}", escape(key))))
}

/// Returns the descriptor key of the shard that starts at `start`. The Raft layer defines the
/// value.
pub fn shard_descriptor(start: &[u8]) -> Bytes {
    let mut key = vec![LAYOUT, SHARD_DESCRIPTOR];
    put_bytes(&mut key, start, Direction::Asc);
    key.into()
}

pub fn shard_descriptor_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, SHARD_DESCRIPTOR])
}

/// Returns the key of the tombstone for the shard's most recently removed replica on this store.
/// The Raft layer defines the value.
pub fn replica_tombstone(shard: u64) -> Bytes {
    make_key(REPLICA_TOMBSTONE, &shard.to_be_bytes())
}

pub fn replica_tombstone_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, REPLICA_TOMBSTONE])
}

/// Returns the thresholds key of the shard that starts at `start` (empty for the first shard).
pub fn thresholds(start: &[u8]) -> Bytes {
    let mut key = vec![LAYOUT, THRESHOLDS];
    put_bytes(&mut key, start, Direction::Asc);
    key.into()
}

pub fn thresholds_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, THRESHOLDS])
}

/// Extracts the shard's start key from a [`thresholds`] key.
pub fn parse_thresholds(key: &[u8]) -> Result<Bytes> {
    let bad = || Error::Corruption(format!("local: bad thresholds key {}", escape(key)));
    let mut rest = key.strip_prefix(&[LAYOUT, THRESHOLDS]).ok_or_else(bad)?;
    let start = take_bytes(&mut rest)?.ok_or_else(bad)?;
    if rest.is_empty() { Ok(Bytes::copy_from_slice(&start)) } else { Err(bad()) }
}

/// Encodes the value of a [`thresholds`] key.
pub fn thresholds_value(thresholds: &Thresholds) -> Bytes {
    let mut value = vec![VALUE_FORMAT];
    for ts in [thresholds.gc, thresholds.tombstone, thresholds.marker] {
        value.extend_from_slice(&ts.0.to_be_bytes());
    }
    value.into()
}

pub fn parse_thresholds_value(value: &[u8]) -> Result<Thresholds> {
    let fields = strip_format(value, "thresholds")?;
    let (chunks, rest) = fields.as_chunks::<8>();
    match (chunks, rest) {
        ([gc, tombstone, marker], []) => Ok(Thresholds {
            gc: Timestamp(u64::from_be_bytes(*gc)),
            tombstone: Timestamp(u64::from_be_bytes(*tombstone)),
            marker: Timestamp(u64::from_be_bytes(*marker)),
        }),
        _ => Err(Error::Corruption("local: bad thresholds entry".into())),
    }
}

/// Returns the key of a transaction record. The transaction layer defines the value.
pub fn txn_record(anchor: &[u8], txn_id: &TxnId) -> Bytes {
    let mut key = vec![LAYOUT, TXN_RECORD];
    put_bytes(&mut key, anchor, Direction::Asc);
    key.extend_from_slice(txn_id);
    key.into()
}

pub fn txn_record_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, TXN_RECORD])
}

/// Extracts the anchor and transaction id from a [`txn_record`] key.
pub fn parse_txn_record(key: &[u8]) -> Result<(Bytes, TxnId)> {
    let bad = || Error::Corruption(format!("local: bad transaction record key {}", escape(key)));
    let mut rest = key.strip_prefix(&[LAYOUT, TXN_RECORD]).ok_or_else(bad)?;
    let anchor = take_bytes(&mut rest)?.ok_or_else(bad)?;
    let txn_id = TxnId::try_from(rest).map_err(|_| bad())?;
    Ok((Bytes::copy_from_slice(&anchor), txn_id))
}

/// Extracts the anchor from the key of a transaction record, commit marker or gateway fence.
pub fn parse_anchor(key: &[u8]) -> Result<Bytes> {
    let bad = || Error::Corruption(format!("local: no anchor in the key {}", escape(key)));
    let [LAYOUT, COMMIT_MARKER | TXN_RECORD | GATEWAY_FENCE, rest @ ..] = key else { return Err(bad()) };
    Ok(Bytes::copy_from_slice(&take_bytes(&mut &*rest)?.ok_or_else(bad)?))
}

/// Returns the key of a gateway fence, which records that the leaseholder of the keys starting at
/// `anchor` has aborted the transactions of `node`.
pub fn gateway_fence(anchor: &[u8], node: u64) -> Bytes {
    let mut key = vec![LAYOUT, GATEWAY_FENCE];
    put_bytes(&mut key, anchor, Direction::Asc);
    key.extend_from_slice(&node.to_be_bytes());
    key.into()
}

pub fn gateway_fence_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, GATEWAY_FENCE])
}

/// Encodes the value of an [`gateway_fence`] key: the fenced gateway's incarnation, which is its
/// start timestamp.
pub fn gateway_fence_value(incarnation: Timestamp) -> Bytes {
    timestamp_value(incarnation)
}

pub fn parse_gateway_fence_value(value: &[u8]) -> Result<Timestamp> {
    parse_timestamp_value(value, "expulsion")
}

/// Returns the key of the marker that a single-shard commit writes so that a resent commit can be
/// recognized (invariant `apply-at-most-once`).
pub fn commit_marker(anchor: &[u8], start_ts: Timestamp, txn_id: &TxnId) -> Bytes {
    let mut key = Vec::with_capacity(2 + anchor.len() + 3 + 8 + 16);
    key.extend_from_slice(&[LAYOUT, COMMIT_MARKER]);
    put_bytes(&mut key, anchor, Direction::Asc);
    key.extend_from_slice(&start_ts.0.to_be_bytes());
    key.extend_from_slice(txn_id);
    key.into()
}

/// Extracts the anchor, start timestamp and transaction id from a [`commit_marker`] key.
pub fn parse_commit_marker(key: &[u8]) -> Result<(Bytes, Timestamp, TxnId)> {
    let bad = || Error::Corruption(format!("local: bad commit marker key {}", escape(key)));
    let mut rest = key.strip_prefix(&[LAYOUT, COMMIT_MARKER]).ok_or_else(bad)?;
    let anchor = take_bytes(&mut rest)?.ok_or_else(bad)?;
    let (start_ts, txn_id) = rest.split_first_chunk().ok_or_else(bad)?;
    let txn_id = TxnId::try_from(txn_id).map_err(|_| bad())?;
    Ok((Bytes::copy_from_slice(&anchor), Timestamp(u64::from_be_bytes(*start_ts)), txn_id))
}

pub fn commit_marker_prefix() -> Bytes {
    Bytes::from_static(&[LAYOUT, COMMIT_MARKER])
}

/// Returns the `local` key spans of the commit markers, transaction records and gateway fences
/// anchored in `[start, end)`. An empty `end` means unbounded.
pub fn anchored_spans(start: &[u8], end: &[u8]) -> [(Bytes, Bytes); 3] {
    [COMMIT_MARKER, TXN_RECORD, GATEWAY_FENCE].map(|kind| {
        let bound = |anchor: &[u8]| {
            let mut key = vec![LAYOUT, kind];
            put_bytes(&mut key, anchor, Direction::Asc);
            Bytes::from(key)
        };
        let last = if end.is_empty() { prefix_end(&[LAYOUT, kind]).into() } else { bound(end) };
        (bound(start), last)
    })
}

pub fn commit_marker_value(commit_ts: Timestamp) -> Bytes {
    timestamp_value(commit_ts)
}

/// Decodes the commit timestamp from a commit marker.
pub fn parse_commit_marker_value(value: &[u8]) -> Result<Timestamp> {
    parse_timestamp_value(&value[..value.len().min(TIMESTAMP_VALUE_LEN)], "commit marker")
}

/// Returns the bytes that follow the timestamp in a commit marker: the result of the shipped
/// statement that has committed, if any.
pub fn commit_marker_result(value: &[u8]) -> &[u8] {
    value.get(TIMESTAMP_VALUE_LEN..).unwrap_or_default()
}

/// The format byte and the timestamp.
const TIMESTAMP_VALUE_LEN: usize = 9;

fn timestamp_value(ts: Timestamp) -> Bytes {
    let mut value = Vec::with_capacity(9);
    value.push(VALUE_FORMAT);
    value.extend_from_slice(&ts.0.to_be_bytes());
    value.into()
}

fn parse_timestamp_value(value: &[u8], what: &str) -> Result<Timestamp> {
    let ts =
        strip_format(value, what)?.try_into().map_err(|_| Error::Corruption(format!("local: bad {what}")))?;
    Ok(Timestamp(u64::from_be_bytes(ts)))
}

pub fn is_commit_marker(key: &[u8]) -> bool {
    key.starts_with(&[LAYOUT, COMMIT_MARKER])
}

fn make_key(kind: u8, by: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(2 + by.len());
    key.extend_from_slice(&[LAYOUT, kind]);
    key.extend_from_slice(by);
    key.into()
}

/// Checks a value's format byte and returns the bytes after it.
fn strip_format<'a>(value: &'a [u8], what: &str) -> Result<&'a [u8]> {
    match value.split_first() {
        Some((&VALUE_FORMAT, rest)) => Ok(rest),
        Some((&found, _)) if found > VALUE_FORMAT => {
            Err(Error::NewerFormat { found: found.into(), supported: VALUE_FORMAT.into() })
        }
        _ => Err(Error::Corruption(format!("local: bad {what} entry"))),
    }
}
