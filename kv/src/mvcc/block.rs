//! Blocks: intents of one transaction on many keys, in one entry of `lock`.
//!
//! Whoever changes thousands of rows at once would lay as many intents, each with a key, a transaction and timestamps of its own:
//! more than most rows have themselves. In a block all of that stands once. It lies at its first key, is laid by one write, and
//! resolution takes it apart into versions of its keys. What holds of intents holds of each key in it; but who wants to know
//! whether a key is locked has to look for blocks that begin before it, too.
//!
//! - The keys of a block ascend and begin with the same [`COMMON`] bytes, so whoever looks for those over a key begins there.
//! - Blocks of one transaction do not overlap. A key in a block may have an intent of its own beside, with other sequence
//!   numbers: both are resolved by the same command.
//! - A block lies in one range. What splits the range splits the block ([`crate::effects::Applier::split_blocks`]), and is told by the
//!   leaseholder where that begins.

use std::ops::Range;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use super::{
    LockValue, ProvisionalValue, SeqNum, Strength, TxnId, decode_lock_value, for_each_lock, lock_key,
};
use crate::effects::RawWrite;
use crate::engine::Engine;
use crate::{Error, Result};

/// Bytes that all keys of a block have in common.
pub const COMMON: usize = 5;

/// A block takes no more keys or bytes: looking for one key reads all of it.
const MOST_KEYS: usize = 512;
const MOST_BYTES: usize = 16 << 10;

/// Keys and values that one command has in blocks: others' commits wait until the log has it, and gain more by a short wait than the
/// writer loses by many syncs. Larger ones have intents of their own.
const COMMAND_BYTES: usize = 256 << 10;

/// Bytes counted for a key in a block beside itself and its value.
const PER_KEY: usize = 10;

/// A key with its new value; none: it is deleted.
pub type Row = (Bytes, Option<Bytes>);

/// What a block has instead of a single key's values.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct Block {
    /// Sequence number of its writes.
    #[prost(uint32, tag = "1")]
    pub seq: u32,
    /// Its last key.
    #[prost(bytes = "bytes", tag = "2")]
    pub last: Bytes,
    /// Its keys with their values, end to end: length of the key, length of the value plus one (zero: a deletion), both as
    /// variable integers; key; value.
    #[prost(bytes = "bytes", tag = "3")]
    pub entries: Bytes,
}

impl Block {
    /// Its keys with their values; they share its memory.
    pub fn rows(&self) -> Rows {
        Rows { entries: self.entries.clone(), at: 0 }
    }
}

/// Goes through the rows of a block.
pub struct Rows {
    entries: Bytes,
    at: usize,
}

/// Where a row of a block has its key and its value in the entries.
pub type Place = (Range<usize>, Option<Range<usize>>);

impl Rows {
    /// The place of the next row.
    #[inline]
    pub fn next_place(&mut self) -> Option<Result<Place>> {
        let mut rest = &self.entries[self.at..];
        if rest.is_empty() {
            return None;
        }
        let lengths =
            decode_varint(&mut rest).and_then(|key| Ok((key as usize, decode_varint(&mut rest)? as usize)));
        let Some((key, value)) = lengths.ok().filter(|(key, value)| {
            key.checked_add(value.saturating_sub(1)).is_some_and(|bytes| bytes <= rest.len())
        }) else {
            self.at = self.entries.len();
            return Some(Err(Error::Corruption("lock: a block ends within an entry".into())));
        };
        let start = self.entries.len() - rest.len();
        let end = start + key + value.saturating_sub(1);
        self.at = end;
        Some(Ok((start..start + key, (value > 0).then_some(start + key..end))))
    }
}

impl Iterator for Rows {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Result<Row>> {
        let place = self.next_place()?;
        let row =
            |(key, value): Place| (self.entries.slice(key), value.map(|value| self.entries.slice(value)));
        Some(place.map(row))
    }
}

/// How many of these rows, from the first on, one command can have in blocks. Zero: the first one needs an intent of its own.
pub fn fitting(rows: &[Row]) -> usize {
    let Some(common) = rows.first().and_then(|(key, _)| key.get(..COMMON)) else { return 0 };
    let mut bytes = 0;
    let fits = rows.iter().take_while(|(key, value)| {
        bytes += row_bytes(key, value.as_ref());
        bytes <= COMMAND_BYTES && key.starts_with(common)
    });
    fits.count()
}

fn row_bytes(key: &Bytes, value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len) + PER_KEY
}

/// A block to be: its first key, and the rest.
pub struct Packed {
    /// Its first key.
    pub first: Bytes,
    /// What it has.
    pub block: Block,
    /// How many keys.
    pub keys: usize,
}

/// Puts rows, ascending, that [`fitting`] allows into blocks.
pub fn pack(rows: &[Row], seq: SeqNum) -> Vec<Packed> {
    let (mut blocks, mut rest) = (Vec::new(), rows);
    while let Some((first, _)) = rest.first() {
        let mut entries = Vec::with_capacity(MOST_BYTES);
        let mut keys = 0;
        for (key, value) in rest {
            let more = row_bytes(key, value.as_ref());
            if keys == MOST_KEYS || keys > 0 && entries.len() + more > MOST_BYTES {
                break;
            }
            encode_varint(key.len() as u64, &mut entries);
            encode_varint(value.as_ref().map_or(0, |value| value.len() as u64 + 1), &mut entries);
            entries.extend_from_slice(key);
            entries.extend_from_slice(value.as_deref().unwrap_or_default());
            keys += 1;
        }
        let last = rest[keys - 1].0.clone();
        let block = Block { seq, last, entries: entries.into() };
        blocks.push(Packed { first: first.clone(), block, keys });
        rest = &rest[keys..];
    }
    blocks
}

/// The last key of a stored block. It shares no memory with that: who keeps those of all blocks would keep the whole transaction.
pub fn last_key(stored: &[u8], value: &Bytes) -> Result<Bytes> {
    Ok(Bytes::copy_from_slice(&decode_block(stored, value.clone())?.1.last))
}

fn decode_block(stored: &[u8], value: Bytes) -> Result<(LockValue, Block)> {
    let mut lock = decode_lock_value(stored, value)?;
    let block = lock.block.take().ok_or_else(|| Error::Corruption("lock: a block without entries".into()))?;
    Ok((lock, block))
}

/// A stored block as two, the second of which begins with the first key at or behind `at`. `None`: none of it lies there.
pub fn split(stored: &RawWrite, txn_id: &TxnId, at: &[u8]) -> Result<Option<[RawWrite; 2]>> {
    let Some(value) = &stored.value else { return Ok(None) };
    let (lock, block) = decode_block(&stored.key, value.clone())?;
    if &block.last[..] < at {
        return Ok(None);
    }
    let mut rows = block.rows();
    let (mut cut, mut last) = (0, Bytes::new());
    let behind = loop {
        match rows.next() {
            Some(row) => {
                let (key, _) = row?;
                if &key[..] >= at {
                    break key;
                }
                (cut, last) = (rows.at, key);
            }
            None => return Err(Error::Corruption("lock: a block lacks its last key".into())),
        }
    };
    let half = |key: Bytes, last: Bytes, entries: Bytes| {
        let block = Some(Block { seq: block.seq, last, entries });
        let value = prost::Message::encode_to_vec(&LockValue { block, ..lock.clone() });
        RawWrite { key, value: Some(value.into()) }
    };
    let right = lock_key(&behind, Strength::Block, txn_id);
    Ok(Some([
        half(stored.key.clone(), last, block.entries.slice(..cut)),
        half(right, block.last.clone(), block.entries.slice(cut..)),
    ]))
}

/// The rows of a transaction's block in which `key` would be; the block begins at `first`, or behind it where ranges were split.
/// Empty: it is resolved.
pub fn rows_around(
    engine: &dyn Engine,
    txn_id: &TxnId,
    first: &[u8],
    key: &[u8],
) -> Result<(SeqNum, Vec<Row>)> {
    let mut found = (0, Vec::new());
    let behind = [key, &[0]].concat();
    for_each_lock(engine, first, &behind, &mut |_, strength, holder, stored, value| {
        if strength != Strength::Block || holder != *txn_id {
            return Ok(true);
        }
        let (_, block) = decode_block(stored, Bytes::copy_from_slice(value))?;
        if &block.last[..] < key {
            return Ok(true);
        }
        found = (block.seq, block.rows().collect::<Result<_>>()?);
        Ok(false)
    })?;
    Ok(found)
}

/// The last key of a transaction's blocks that begin in `[start, end)`.
pub fn reach(engine: &dyn Engine, txn_id: &TxnId, start: &[u8], end: &[u8]) -> Result<Option<Bytes>> {
    let mut last = None;
    for_each_lock(engine, start, end, &mut |_, strength, holder, stored, value| {
        if strength == Strength::Block && holder == *txn_id {
            last = Some(last_key(stored, &Bytes::copy_from_slice(value))?);
        }
        Ok(true)
    })?;
    Ok(last)
}

/// Whether a key in `[start, end)` is locked, by whatever transaction. Where more than `most` locks of other keys have to be
/// passed to find out, the answer is yes.
pub fn is_locked(engine: &dyn Engine, start: &[u8], end: &[u8], most: usize) -> Result<bool> {
    let (mut passed, mut is_locked) = (0, false);
    // No block begins before and goes beyond a start that is shorter.
    let from = start.get(..COMMON).unwrap_or(start);
    for_each_lock(engine, from, end, &mut |key, strength, _, stored, value| {
        is_locked = key >= start || passed >= most;
        passed += 1;
        if !is_locked && strength == Strength::Block {
            let (_, block) = decode_block(stored, Bytes::copy_from_slice(value))?;
            if &block.last[..] >= start {
                let within = |row: Result<Row>| {
                    row.map(|(key, _)| &key[..] >= start && (end.is_empty() || &key[..] < end))
                };
                for row in block.rows() {
                    is_locked |= within(row)?;
                }
            }
        }
        Ok(!is_locked)
    })?;
    Ok(is_locked)
}

/// Calls `visit` with each key that is locked in a span, by whatever transaction; no block may begin before the span and reach into it.
pub fn for_each_locked(
    engine: &dyn Engine,
    start: &[u8],
    end: &[u8],
    visit: &mut dyn FnMut(&[u8]),
) -> Result<()> {
    for_each_lock(engine, start, end, &mut |key, strength, _, stored, value| {
        if strength == Strength::Block {
            let (_, block) = decode_block(stored, Bytes::copy_from_slice(value))?;
            for row in block.rows() {
                visit(&row?.0);
            }
        } else {
            visit(key);
        }
        Ok(true)
    })
}

/// The values of a lock by key, for people who look into a store.
pub fn values(key: &[u8], lock: LockValue) -> Result<Vec<(Bytes, Vec<ProvisionalValue>)>> {
    let Some(block) = lock.block else { return Ok(vec![(Bytes::copy_from_slice(key), lock.values)]) };
    let value =
        |row: Result<Row>| row.map(|(key, value)| (key, vec![ProvisionalValue { seq: block.seq, value }]));
    block.rows().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(number: u32, value: Option<&'static str>) -> Row {
        (Bytes::from(format!("table{number:04}")), value.map(|value| Bytes::from_static(value.as_bytes())))
    }

    #[test]
    fn rows_come_back_whole_and_in_halves() {
        let rows: Vec<Row> =
            (0..1200).map(|n| row(n * 2, [None, Some(""), Some("value")][n as usize % 3])).collect();
        assert_eq!(fitting(&rows), 1200);
        let packed = pack(&rows, 7);
        assert_eq!(packed.len(), 3, "some hundred rows a block");
        let all = packed.iter().flat_map(|packed| packed.block.rows()).collect::<Result<Vec<Row>>>();
        assert_eq!(all.expect("well-formed"), rows);
        let id = [3; 16];
        for at in [1_u32, 2, 501, 1022] {
            let Packed { first, block, .. } = &packed[0];
            let lock = LockValue {
                format: super::super::BLOCK_FORMAT,
                block: Some(block.clone()),
                ..LockValue::default()
            };
            let value = prost::Message::encode_to_vec(&lock);
            let stored = RawWrite { key: lock_key(first, Strength::Block, &id), value: Some(value.into()) };
            let halves = split(&stored, &id, &row(at, None).0).expect("well-formed").expect("it goes beyond");
            let halves = halves.map(|half| {
                let (_, block) = decode_block(&half.key, half.value.expect("a value")).expect("well-formed");
                let rows = block.rows().collect::<Result<Vec<Row>>>().expect("well-formed");
                assert_eq!(half.key, lock_key(&rows[0].0, Strength::Block, &id));
                assert_eq!(block.last, rows[rows.len() - 1].0);
                rows
            });
            assert_eq!(halves[0].len(), at.div_ceil(2) as usize);
            assert_eq!(halves.concat(), rows[..512]);
            assert!(split(&stored, &id, b"table9").expect("well-formed").is_none());
        }
    }

    /// A new leaseholder keeps that of each block which is left.
    #[test]
    fn the_last_key_does_not_keep_its_block_in_memory() {
        let block = Some(pack(&[row(1, Some("value")), row(2, Some("value"))], 1).remove(0).block);
        let lock = LockValue { format: super::super::BLOCK_FORMAT, block, ..LockValue::default() };
        let value = Bytes::from(prost::Message::encode_to_vec(&lock));
        let last = last_key(b"stored", &value).expect("well-formed");
        assert!(value.is_unique());
        assert_eq!(last, row(2, None).0);
    }

    #[test]
    fn short_and_large_rows_and_other_tables_are_apart() {
        let other = (Bytes::from_static(b"tabletop"), None);
        let next = (Bytes::from_static(b"tablf"), None);
        assert_eq!(fitting(&[row(1, None), other.clone(), next.clone()]), 2);
        assert_eq!(fitting(&[(Bytes::from_static(b"tabl"), None), other.clone()]), 0);
        assert_eq!(fitting(&[(other.0, Some(vec![0_u8; COMMAND_BYTES].into())), next]), 0);
        assert_eq!(fitting(&[]), 0);
    }

    #[test]
    fn a_torn_block_is_an_error() {
        let mut block = pack(&[row(1, Some("value")), row(2, Some("value"))], 1).remove(0).block;
        block.entries = block.entries.slice(..block.entries.len() - 1);
        let rows: Vec<_> = block.rows().collect();
        assert!(rows.len() == 2 && rows[0].is_ok() && rows[1].is_err());
    }
}
