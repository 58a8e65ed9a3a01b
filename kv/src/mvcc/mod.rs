//! MVCC reads over the `lock`, `data` and `history` column families, and the format of replicated
//! locks.
//!
//! `data` holds each key's newest version, so a current read needs one lookup. `history` is
//! consulted in only two cases:
//!
//! - The key's newest version is above the read timestamp.
//! - The read is below the tombstone threshold. A tombstone may then have been dropped from `data`
//!   while the deleted value is still visible to the read (invariant `tombstone-threshold`).
//!
//! A version moves from `data` to `history` and is then dropped, never the other way. A read
//! therefore looks at `lock`, `data` and `history` in that order, and only *afterwards* checks what
//! compaction filters may have dropped ([`Engine::thresholds`], invariant `gc-threshold`). It then
//! either knows that nothing was missing, falls back to `history`, or fails.
//!
//! The caller also checks the replicated GC threshold, so that all replicas give the same result.
//! The check in this module is the one that prevents incorrect results.

use bytes::Bytes;

use crate::engine::{Cf, Engine, EngineIter};
use crate::version::{self, HEADER_LEN, escape, in_span, physical_end};
use crate::{Error, Result, Timestamp};

mod batch;
pub mod block;
mod scan;
mod tombstone_cache;
mod versions;

pub use batch::GetResults;
pub use scan::{RowVisitor, ScanMode, Scanner};
pub use tombstone_cache::{TombstoneCache, TombstoneRun};
pub use versions::{Version, versions};

pub use crate::proto::{LockValue, ProvisionalValue};

/// A random 16-byte transaction id.
pub type TxnId = [u8; 16];

/// Sequence number of a write within its transaction (invariant `write-sequence-numbers`).
pub type SeqNum = u32;

/// The strength of a replicated lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Strength {
    /// FOR KEY SHARE or FOR SHARE. Compatible with other shared locks.
    Shared = 1,
    /// FOR UPDATE. Conflicts with all other locks.
    Exclusive = 2,
    /// A write intent: an exclusive lock with provisional values.
    Intent = 3,
    /// An intent block: intents on many keys, starting with this one. See [`block`].
    Block = 4,
}

/// A decoded entry of the `lock` column family.
#[derive(Clone, Debug, PartialEq)]
pub struct ReplicatedLock {
    /// User key.
    pub key: Bytes,
    pub strength: Strength,
    pub txn_id: TxnId,
    pub value: LockValue,
}

/// Format of lock values other than intent blocks.
pub const LOCK_FORMAT: u32 = 1;

/// Format of intent block values. This is the newest format that this binary reads.
pub const BLOCK_FORMAT: u32 = 2;

/// Length of the suffix of a `lock` key: the strength and the transaction id.
const LOCK_SUFFIX_LEN: usize = 17;

/// Builds a `lock` key from the user key, strength and transaction id.
pub fn lock_key(key: &[u8], strength: Strength, txn_id: &TxnId) -> Bytes {
    let mut out = Vec::with_capacity(key.len() + LOCK_SUFFIX_LEN);
    out.extend_from_slice(key);
    out.push(strength as u8);
    out.extend_from_slice(txn_id);
    out.into()
}

/// Splits a key made by [`lock_key`].
pub fn parse_lock_key(stored: &[u8]) -> Result<(&[u8], Strength, TxnId)> {
    let bad = || Error::Corruption(format!("lock: bad key {}", escape(stored)));
    let (key, suffix) = stored.split_last_chunk::<LOCK_SUFFIX_LEN>().ok_or_else(bad)?;
    let [strength, txn_id @ ..] = *suffix;
    let strength = match strength {
        1 => Strength::Shared,
        2 => Strength::Exclusive,
        3 => Strength::Intent,
        4 => Strength::Block,
        _ => return Err(bad()),
    };
    Ok((key, strength, txn_id))
}

/// Decodes a `lock` value. `key` is used only in error messages.
pub fn decode_lock_value(key: &[u8], value: Bytes) -> Result<LockValue> {
    let value: LockValue = prost::Message::decode(value)
        .map_err(|error| Error::Corruption(format!("lock: bad value of {}: {error}", escape(key))))?;
    match value.format {
        LOCK_FORMAT | BLOCK_FORMAT => Ok(value),
        0 => Err(Error::Corruption(format!("lock: value of {} has no format", escape(key)))),
        found => Err(Error::NewerFormat { found, supported: BLOCK_FORMAT }),
    }
}

/// Returns up to `limit` replicated locks in `[start, end)`. For a single key `k`, pass
/// `[k, k ++ 0x00)`. An intent block is included only if its first key is in the span.
pub fn locks(engine: &dyn Engine, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<ReplicatedLock>> {
    let mut found = Vec::new();
    for_each_lock(engine, start, end, &mut |key, strength, txn_id, stored, value| {
        let value = decode_lock_value(stored, Bytes::copy_from_slice(value))?;
        found.push(ReplicatedLock { key: Bytes::copy_from_slice(key), strength, txn_id, value });
        Ok(found.len() < limit)
    })?;
    Ok(found)
}

/// Receives a lock's user key, strength, transaction id, raw key and raw value. Returns whether to
/// continue.
pub(crate) type LockVisitor<'a> = dyn FnMut(&[u8], Strength, TxnId, &[u8], &[u8]) -> Result<bool> + 'a;

/// Calls `visit` with each lock of the span until it returns false.
pub(crate) fn for_each_lock(
    engine: &dyn Engine,
    start: &[u8],
    end: &[u8],
    visit: &mut LockVisitor<'_>,
) -> Result<()> {
    let mut iter = engine.iter(Cf::Lock, start, &physical_end(end))?;
    iter.seek_to_first();
    while iter.valid() {
        let (key, strength, txn_id) = parse_lock_key(iter.key())?;
        if in_span(key, start, end) && !visit(key, strength, txn_id, iter.key(), iter.value())? {
            return Ok(());
        }
        iter.next();
    }
    iter.status()
}

/// The result of a point read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GetResult {
    /// Timestamp of the version that was read, including a tombstone if it is still known. Zero if
    /// there is none.
    pub ts: Timestamp,
    /// Whether the key has a value. If so, it was copied to `out`.
    pub exists: bool,
    /// Whether the key has a version newer than the read timestamp.
    pub newer: bool,
}

impl GetResult {
    const NOT_FOUND: GetResult = GetResult { ts: Timestamp::ZERO, exists: false, newer: false };
}

/// Reads the newest committed version of `key` at or below `ts` into `out`.
///
/// The caller must check for locks before this call, and check the replicated GC threshold *after*
/// it (invariant `gc-threshold`).
pub fn get(engine: &dyn Engine, key: &[u8], ts: Timestamp, out: &mut Vec<u8>) -> Result<GetResult> {
    if engine.get(Cf::Data, key, out)? {
        let header = version::header(key, out)?;
        if header.ts <= ts {
            if header.tombstone {
                out.clear();
            } else {
                out.drain(..HEADER_LEN);
            }
            return Ok(GetResult { ts: header.ts, exists: !header.tombstone, newer: false });
        }
        return get_in_history(engine, key, ts, true, out);
    }
    if ts < engine.thresholds().tombstone {
        return get_in_history(engine, key, ts, false, out);
    }
    out.clear();
    Ok(GetResult::NOT_FOUND)
}

/// Reads the version of `key` at `ts` from `history`. `newer` says whether `data` has a newer
/// version.
fn get_in_history(
    engine: &dyn Engine,
    key: &[u8],
    ts: Timestamp,
    newer: bool,
    out: &mut Vec<u8>,
) -> Result<GetResult> {
    let mut iter = engine.iter(Cf::History, key, &crate::encoding::prefix_end(key))?;
    check_gc(engine, ts)?;
    out.clear();
    iter.seek(&version::history_key(key, ts));
    let mut found = GetResult { newer, ..GetResult::NOT_FOUND };
    if let Some(old) = HistoryVersion::at(&*iter, key)? {
        if old.superseded_at > ts {
            out.extend_from_slice(old.payload);
            return Ok(GetResult { ts: old.ts, exists: true, newer: true });
        }
        found.ts = old.superseded_at; // a tombstone's
    }
    if !newer {
        // The key may have been written and deleted after `ts`, and its tombstone dropped from
        // `data`.
        iter.seek(&version::history_key(key, Timestamp::MAX));
        found.newer = HistoryVersion::at(&*iter, key)?.is_some_and(|old| old.superseded_at > ts);
    }
    Ok(found)
}

/// Fails if `history` may have lost versions that a read at `read_ts` needs. Must be called after
/// opening the `history` iterator.
fn check_gc(engine: &dyn Engine, read_ts: Timestamp) -> Result<()> {
    let threshold = engine.thresholds().gc;
    if read_ts < threshold { Err(Error::BelowGcThreshold { read_ts, threshold }) } else { Ok(()) }
}

/// A version in `history`.
struct HistoryVersion<'a> {
    ts: Timestamp,
    superseded_at: Timestamp,
    payload: &'a [u8],
}

impl<'a> HistoryVersion<'a> {
    /// Decodes the iterator's current entry, if it is a version of `key`.
    fn at(iter: &'a (dyn EngineIter + Send + '_), key: &[u8]) -> Result<Option<HistoryVersion<'a>>> {
        if !iter.valid() {
            iter.status()?;
            return Ok(None);
        }
        let (found, ts) = version::parse_history_key(iter.key())?;
        if found != key {
            return Ok(None);
        }
        let header = version::header(found, iter.value())?;
        Ok(Some(HistoryVersion { ts, superseded_at: header.ts, payload: &iter.value()[HEADER_LEN..] }))
    }
}

/// Returns the timestamp of the newest committed version of `key` (zero if `data` has none), and
/// true if that version is a value rather than a tombstone.
pub fn newest(engine: &dyn Engine, key: &[u8]) -> Result<(Timestamp, bool)> {
    let mut out = Vec::new();
    if !engine.get(Cf::Data, key, &mut out)? {
        return Ok((Timestamp::ZERO, false));
    }
    let header = version::header(key, &out)?;
    Ok((header.ts, !header.tombstone))
}

/// Returns whether `key` has a committed version or tombstone above `seen`. Used to validate a key
/// that was read or locked at `seen`.
///
/// Unlike [`newest`], this also detects a version written after `seen` whose tombstone has since
/// been dropped from `data`. Overwrites `scratch`.
pub fn changed_since(
    engine: &dyn Engine,
    key: &[u8],
    seen: Timestamp,
    scratch: &mut Vec<u8>,
) -> Result<bool> {
    let newest = engine.get(Cf::Data, key, scratch)?.then_some(&scratch[..]);
    is_newer(engine, key, newest, seen)
}

/// Like [`changed_since`], for a caller that has just read the key's raw `data` entry into
/// `newest`.
pub fn is_newer(engine: &dyn Engine, key: &[u8], newest: Option<&[u8]>, seen: Timestamp) -> Result<bool> {
    if let Some(newest) = newest {
        return Ok(version::header(key, newest)?.ts > seen);
    }
    if seen >= engine.thresholds().tombstone {
        return Ok(false);
    }
    let mut iter = engine.iter(Cf::History, key, &crate::encoding::prefix_end(key))?;
    check_gc(engine, seen)?;
    iter.seek(&version::history_key(key, Timestamp::MAX));
    let newest = HistoryVersion::at(&*iter, key)?;
    Ok(newest.is_some_and(|old| old.superseded_at > seen))
}

/// Returns the first key in `[start, end)` with a committed version or tombstone in
/// `(after, upto]`, or `None` if nothing changed. Used by read refresh.
///
/// A tombstone that deleted nothing and has since been superseded or dropped is not reported. It
/// cannot have changed any read.
pub fn changed_in(
    engine: &dyn Engine,
    start: &[u8],
    end: &[u8],
    after: Timestamp,
    upto: Timestamp,
) -> Result<Option<Bytes>> {
    let mut data = engine.iter(Cf::Data, start, end)?;
    let merge = after < engine.thresholds().tombstone;
    let mut history = None;
    let mut changed: Option<Bytes> = None;
    data.seek_to_first();
    while data.valid() {
        let key = data.key();
        let newest = version::header(key, data.value())?.ts;
        if newest > after {
            let is_changed = newest <= upto || {
                let history = match &mut history {
                    Some(history) => history,
                    None => history.insert(open_history(engine, start, end, after)?),
                };
                changed_in_history(&mut **history, key, after, upto)?
            };
            if is_changed {
                changed = Some(Bytes::copy_from_slice(key));
                break;
            }
        }
        data.next();
    }
    data.status()?;
    if merge {
        // Check keys whose tombstones were dropped from `data`. One of them may precede the key
        // found so far.
        let mut history = match history {
            Some(history) => history,
            None => open_history(engine, start, end, after)?,
        };
        let end = changed.as_deref().unwrap_or(end);
        history.seek_to_first();
        while history.valid() {
            let (key, ts) = version::parse_history_key(history.key())?;
            if !end.is_empty() && key >= end {
                break;
            }
            let superseded_at = version::header(key, history.value())?.ts;
            if key >= start && changes_within(ts, superseded_at, after, upto) {
                return Ok(Some(Bytes::copy_from_slice(key)));
            }
            history.next();
        }
        history.status()?;
    }
    Ok(changed)
}

/// Opens `history` over a span of user keys for reads at or above `ts`.
fn open_history<'a>(
    engine: &'a dyn Engine,
    start: &[u8],
    end: &[u8],
    ts: Timestamp,
) -> Result<Box<dyn EngineIter + Send + 'a>> {
    let iter = engine.iter(Cf::History, start, &physical_end(end))?;
    check_gc(engine, ts)?;
    Ok(iter)
}

/// Returns whether a version was created or superseded in `(after, upto]`. An entry of a change log
/// is not a version.
fn changes_within(ts: Timestamp, superseded_at: Timestamp, after: Timestamp, upto: Timestamp) -> bool {
    ts != superseded_at && ((ts > after && ts <= upto) || (superseded_at > after && superseded_at <= upto))
}

/// Returns whether a `history` version of `key` was created or superseded in `(after, upto]`.
fn changed_in_history(
    history: &mut (dyn EngineIter + Send + '_),
    key: &[u8],
    after: Timestamp,
    upto: Timestamp,
) -> Result<bool> {
    // Checking the newest version at or below `upto` is enough. An older version ends no later than
    // this one starts.
    history.seek(&version::history_key(key, upto));
    let old = HistoryVersion::at(history, key)?;
    Ok(old.is_some_and(|old| changes_within(old.ts, old.superseded_at, after, upto)))
}
