//! Intent blocks: one transaction's intents on many keys, packed into a single `lock` entry.
//!
//! An ordinary intent repeats the anchor key, transaction id and timestamps, which together are
//! larger than most rows. For bulk writes, a block stores them once. It is stored under its first
//! key with one write, and intent resolution expands it into one version per key. Each key in a
//! block behaves like an ordinary intent, but a lock check must also consider blocks that start
//! before the key.
//!
//! Invariants:
//! - The keys of a block are in ascending order and share their first [`COMMON_PREFIX_LEN`] bytes.
//!   A search for the blocks that cover a key can start at that prefix.
//! - Blocks of one transaction do not overlap. A key in a block may also have a separate intent
//!   with other sequence numbers. The same command resolves both.
//! - A block lies within one span of a shard. A shard split divides the block
//!   ([`crate::effects::Applier::split_blocks`]).

use std::ops::Range;

use bytes::Bytes;
use prost::encoding::{decode_varint, encode_varint};

use super::{
    LockValue, ProvisionalValue, SeqNum, Strength, TxnId, decode_lock_value, for_each_lock, lock_key,
};
use crate::effects::RawWrite;
use crate::engine::{Cf, Engine};
pub use crate::proto::Block;
use crate::tunable;
use crate::{Error, Result};

/// Length of the prefix that all keys of a block share.
pub const COMMON_PREFIX_LEN: usize = 5;

/// Size limits for a block. They are low because looking up one key reads the whole block.
const MAX_KEYS: usize = 512;
const MAX_BYTES: usize = 16 << 10;

/// Maximum size of the rows that one command writes in blocks. Other commits wait while the command
/// is written to the log, and a short wait helps them more than the extra syncs cost the writer.
/// Larger rows get separate intents.
const MAX_PACKED_BYTES: usize = 256 << 10;

/// Overhead counted for each row in a block.
const ROW_OVERHEAD_BYTES: usize = 10;

/// A key and its new value. `None` is a deletion.
pub type Row = (Bytes, Option<Bytes>);

impl Block {
    /// Iterates over the rows without copying them.
    pub fn rows(&self) -> Rows {
        Rows { entries: self.entries.clone(), offset: 0 }
    }
}

/// An iterator over the rows of a block.
pub struct Rows {
    entries: Bytes,
    offset: usize,
}

/// Byte ranges of a row's key and value within [`Block::entries`].
pub type RowOffsets = (Range<usize>, Option<Range<usize>>);

impl Rows {
    /// Skips the rows before `key`, and returns its row if that is next.
    pub fn seek(&mut self, key: &[u8]) -> Result<Option<Row>> {
        loop {
            let before = self.offset;
            let Some((own, _)) = self.next_offsets().transpose()? else { return Ok(None) };
            let order = self.entries[own].cmp(key);
            if order.is_ge() {
                self.offset = before;
                return if order.is_eq() { self.next().transpose() } else { Ok(None) };
            }
        }
    }

    /// Advances to the next row and returns its offsets.
    #[inline]
    pub fn next_offsets(&mut self) -> Option<Result<RowOffsets>> {
        let mut rest = &self.entries[self.offset..];
        if rest.is_empty() {
            return None;
        }
        let lengths =
            decode_varint(&mut rest).and_then(|key| Ok((key as usize, decode_varint(&mut rest)? as usize)));
        let Some((key, value)) = lengths.ok().filter(|(key, value)| {
            key.checked_add(value.saturating_sub(1)).is_some_and(|bytes| bytes <= rest.len())
        }) else {
            self.offset = self.entries.len();
            return Some(Err(Error::Corruption("lock: truncated entry in intent block".into())));
        };
        let start = self.entries.len() - rest.len();
        let end = start + key + value.saturating_sub(1);
        self.offset = end;
        Some(Ok((start..start + key, (value > 0).then_some(start + key..end))))
    }
}

impl Iterator for Rows {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Result<Row>> {
        let offsets = self.next_offsets()?;
        let row = |(key, value): RowOffsets| {
            (self.entries.slice(key), value.map(|value| self.entries.slice(value)))
        };
        Some(offsets.map(row))
    }
}

/// Returns how many leading rows one command can write in blocks. Zero means that the first row
/// needs a separate intent.
pub fn count_packable(rows: &[Row]) -> usize {
    let Some(common) = rows.first().and_then(|(key, _)| key.get(..COMMON_PREFIX_LEN)) else { return 0 };
    let (mut bytes, max_bytes) = (0, tunable!(MAX_PACKED_BYTES));
    let fits = rows.iter().take_while(|(key, value)| {
        bytes += row_bytes(key, value.as_ref());
        bytes <= max_bytes && key.starts_with(common)
    });
    fits.count()
}

fn row_bytes(key: &Bytes, value: Option<&Bytes>) -> usize {
    key.len() + value.map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES
}

/// A newly built block that has not been written yet.
pub struct PackedBlock {
    /// The block's first key.
    pub first: Bytes,
    pub block: Block,
    /// Number of keys in the block.
    pub keys: usize,
}

/// Packs sorted rows into blocks. The rows must be within the count returned by [`count_packable`].
pub fn pack(rows: &[Row], seq: SeqNum) -> Vec<PackedBlock> {
    debug_assert!(rows.is_sorted_by(|a, b| a.0 < b.0), "the keys of intent blocks must be ascending");
    let (mut blocks, mut rest) = (Vec::new(), rows);
    while let Some((first, _)) = rest.first() {
        let mut entries = Vec::with_capacity(MAX_BYTES);
        let mut keys = 0;
        for (key, value) in rest {
            let more = row_bytes(key, value.as_ref());
            if keys == tunable!(MAX_KEYS) || keys > 0 && entries.len() + more > MAX_BYTES {
                break;
            }
            encode_varint(key.len() as u64, &mut entries);
            encode_varint(value.as_ref().map_or(0, |value| value.len() as u64 + 1), &mut entries);
            entries.extend_from_slice(key);
            entries.extend_from_slice(value.as_deref().unwrap_or_default());
            keys += 1;
        }
        let last = rest[keys - 1].0.clone();
        // A lock check would not find a key outside the block's bounds or prefix.
        assert!(
            *first <= last && first.get(..COMMON_PREFIX_LEN) == last.get(..COMMON_PREFIX_LEN),
            "the keys of an intent block must be ascending and share their prefix"
        );
        let block = Block { seq, last, entries: entries.into() };
        blocks.push(PackedBlock { first: first.clone(), block, keys });
        rest = &rest[keys..];
    }
    blocks
}

/// Returns a copy of a stored block's last key. Sharing the block's buffer would make a caller that
/// keeps every last key retain the whole transaction in memory.
pub fn last_key(stored: &[u8], value: &Bytes) -> Result<Bytes> {
    Ok(Bytes::copy_from_slice(&decode_block(stored, value.clone())?.1.last))
}

fn decode_block(stored: &[u8], value: Bytes) -> Result<(LockValue, Block)> {
    let mut lock = decode_lock_value(stored, value)?;
    let block = lock.block.take().ok_or_else(|| Error::Corruption("lock: a block without entries".into()))?;
    Ok((lock, block))
}

/// Splits a stored block so that the second half starts with the first key at or after `at`.
/// Returns `None` if the block has no such key.
pub fn split(stored: &RawWrite, txn_id: &TxnId, at: &[u8]) -> Result<Option<[RawWrite; 2]>> {
    let Some(value) = &stored.value else { return Ok(None) };
    let (lock, block) = decode_block(&stored.key, value.clone())?;
    if &block.last[..] < at {
        return Ok(None);
    }
    let mut rows = block.rows();
    let (mut split_offset, mut last) = (0, Bytes::new());
    let next_key = loop {
        match rows.next() {
            Some(row) => {
                let (key, _) = row?;
                if &key[..] >= at {
                    break key;
                }
                (split_offset, last) = (rows.offset, key);
            }
            None => return Err(Error::Corruption("lock: a block lacks its last key".into())),
        }
    };
    let half = |key: Bytes, last: Bytes, entries: Bytes| {
        let block = Some(Block { seq: block.seq, last, entries });
        let value = prost::Message::encode_to_vec(&LockValue { block, ..lock.clone() });
        RawWrite { key, value: Some(value.into()) }
    };
    let right = lock_key(&next_key, Strength::Block, txn_id);
    Ok(Some([
        half(stored.key.clone(), last, block.entries.slice(..split_offset)),
        half(right, block.last.clone(), block.entries.slice(split_offset..)),
    ]))
}

/// Returns the transaction's block that covers `key`, or `None` if it has been resolved. The block
/// starts at `first`, or later if a range split divided it.
pub fn read_covering_block(
    engine: &dyn Engine,
    txn_id: &TxnId,
    first: &[u8],
    key: &[u8],
) -> Result<Option<Block>> {
    let covering = |stored: &[u8], value: Bytes| {
        decode_block(stored, value).map(|(_, block)| (&block.last[..] >= key).then_some(block))
    };
    // A point lookup is much cheaper than opening an iterator.
    let (stored, mut value) = (lock_key(first, Strength::Block, txn_id), Vec::new());
    if engine.get(Cf::Lock, &stored, &mut value)?
        && let Some(block) = covering(&stored, value.into())?
    {
        return Ok(Some(block));
    }
    let mut found = None;
    for_each_lock(engine, first, &[key, &[0]].concat(), &mut |_, strength, holder, stored, value| {
        if strength == Strength::Block && holder == *txn_id {
            found = covering(stored, Bytes::copy_from_slice(value))?;
        }
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// Returns the last key of the transaction's blocks that start in `[start, end)`.
pub fn last_covered_key(
    engine: &dyn Engine,
    txn_id: &TxnId,
    start: &[u8],
    end: &[u8],
) -> Result<Option<Bytes>> {
    let mut last = None;
    for_each_lock(engine, start, end, &mut |_, strength, holder, stored, value| {
        if strength == Strength::Block && holder == *txn_id {
            last = Some(last_key(stored, &Bytes::copy_from_slice(value))?);
        }
        Ok(true)
    })?;
    Ok(last)
}

/// Returns whether any transaction has a lock in `[start, end)`. Conservatively returns true if
/// finding out would mean skipping more than `max_skipped` locks on other keys.
pub fn is_locked(engine: &dyn Engine, start: &[u8], end: &[u8], max_skipped: usize) -> Result<bool> {
    let (mut skipped, mut is_locked) = (0, false);
    // If `start` is shorter than the common prefix, no block can straddle it.
    let from = start.get(..COMMON_PREFIX_LEN).unwrap_or(start);
    for_each_lock(engine, from, end, &mut |key, strength, _, stored, value| {
        is_locked = key >= start || skipped >= max_skipped;
        skipped += 1;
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

/// Calls `visit` with every locked key in a span, for all transactions. No block may straddle
/// `start`.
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

/// Expands a lock into its provisional values by key, for debugging tools.
pub fn values(key: &[u8], lock: LockValue) -> Result<Vec<(Bytes, Vec<ProvisionalValue>)>> {
    let Some(block) = lock.block else { return Ok(vec![(Bytes::copy_from_slice(key), lock.values)]) };
    let value = |row: Result<Row>| {
        row.map(|(key, value)| (key, vec![ProvisionalValue { seq: block.seq, value, log_entry: None }]))
    };
    block.rows().map(value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(number: u32, value: Option<&'static str>) -> Row {
        (Bytes::from(format!("table{number:04}")), value.map(|value| Bytes::from_static(value.as_bytes())))
    }

    #[test]
    fn pack_and_split_round_trip() {
        let rows: Vec<Row> =
            (0..1200).map(|n| row(n * 2, [None, Some(""), Some("value")][n as usize % 3])).collect();
        assert_eq!(count_packable(&rows), 1200);
        let packed = pack(&rows, 7);
        assert_eq!(packed.len(), 3, "some hundred rows a block");
        let all = packed.iter().flat_map(|packed| packed.block.rows()).collect::<Result<Vec<Row>>>();
        assert_eq!(all.expect("well-formed"), rows);
        let id = [3; 16];
        for at in [1_u32, 2, 501, 1022] {
            let PackedBlock { first, block, .. } = &packed[0];
            let lock = LockValue {
                format: super::super::BLOCK_FORMAT,
                block: Some(block.clone()),
                ..LockValue::default()
            };
            let value = prost::Message::encode_to_vec(&lock);
            let stored = RawWrite { key: lock_key(first, Strength::Block, &id), value: Some(value.into()) };
            let halves = split(&stored, &id, &row(at, None).0)
                .expect("well-formed")
                .expect("the block crosses the split key");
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

    #[test]
    fn seek_finds_ascending_keys() {
        let rows = [row(2, Some("value")), row(4, None), row(6, Some(""))];
        let mut cursor = pack(&rows, 1)[0].block.rows();
        let found = [1, 2, 3, 6, 7].map(|number| cursor.seek(&row(number, None).0).expect("well-formed"));
        assert_eq!(found, [None, Some(rows[0].clone()), None, Some(rows[2].clone()), None]);
    }

    /// A new leaseholder keeps the last key of every unresolved block.
    #[test]
    fn last_key_does_not_retain_block() {
        let block = Some(pack(&[row(1, Some("value")), row(2, Some("value"))], 1).remove(0).block);
        let lock = LockValue { format: super::super::BLOCK_FORMAT, block, ..LockValue::default() };
        let value = Bytes::from(prost::Message::encode_to_vec(&lock));
        let last = last_key(b"stored", &value).expect("well-formed");
        assert!(value.is_unique());
        assert_eq!(last, row(2, None).0);
    }

    #[test]
    fn packing_stops_at_prefix_or_size_limit() {
        let other = (Bytes::from_static(b"tabletop"), None);
        let next = (Bytes::from_static(b"tablf"), None);
        assert_eq!(count_packable(&[row(1, None), other.clone(), next.clone()]), 2);
        assert_eq!(count_packable(&[(Bytes::from_static(b"tabl"), None), other.clone()]), 0);
        assert_eq!(count_packable(&[(other.0, Some(vec![0_u8; MAX_PACKED_BYTES].into())), next]), 0);
        assert_eq!(count_packable(&[]), 0);
    }

    #[test]
    fn truncated_block_is_an_error() {
        let mut block = pack(&[row(1, Some("value")), row(2, Some("value"))], 1).remove(0).block;
        block.entries = block.entries.slice(..block.entries.len() - 1);
        let rows: Vec<_> = block.rows().collect();
        assert!(rows.len() == 2 && rows[0].is_ok() && rows[1].is_err());
    }
}
