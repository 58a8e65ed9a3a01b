//! Reads segments, and caches them on each node.
//!
//! A transaction lists the segment headers at its own snapshot. Segments are immutable and have
//! random IDs, so a cached one is valid for every transaction that sees its header.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use cairn_sql_catalog::rowenc::key::IndexPrefix;
use cairn_sql_catalog::rowenc::vector::VectorKey;
use cairn_sql_types::{Oid, Result, SqlError, SqlState, memory};
use cairn_txn::{Read, Txn};
use lru::LruCache;
use parking_lot::Mutex;
use prost::Message;

use super::reader::IndexReader;
use crate::proto::{PostingBlock, SegmentDirectory, SegmentHeader};

/// The cache uses at most the node's SQL memory budget divided by this.
const BUDGET_DIVISOR: usize = 8;

/// A segment's directory, and the blocks that have been read so far.
pub(super) struct Segment {
    index: Oid,
    part: IndexPrefix,
    pub id: u64,
    width: usize,
    pub header: SegmentHeader,
    directory: SegmentDirectory,
    blocks: Vec<OnceLock<PostingBlock>>,
}

/// The segments that the last search of each part of an index has seen.
pub(crate) struct SegmentCache(Mutex<LruCache<IndexPrefix, Vec<Arc<Segment>>>>);

impl Default for SegmentCache {
    fn default() -> SegmentCache {
        SegmentCache(Mutex::new(LruCache::unbounded()))
    }
}

impl SegmentCache {
    /// Returns the segments that a transaction sees.
    pub(super) async fn segments(
        &self,
        txn: &mut Txn,
        reader: &IndexReader,
        part: IndexPrefix,
    ) -> Result<Vec<Arc<Segment>>> {
        let cached = self.0.lock().get(&part).cloned().unwrap_or_default();
        let mut segments = Vec::new();
        for (id, header) in reader.headers(txn, part).await? {
            segments.push(match cached.binary_search_by_key(&id, |segment| segment.id) {
                Ok(position) => cached[position].clone(),
                Err(_) => Arc::new(Segment::open(txn, reader, part, id, header).await?),
            });
        }
        if !segments.iter().map(|segment| segment.id).eq(cached.iter().map(|segment| segment.id)) {
            self.replace(part, segments.clone());
        }
        Ok(segments)
    }

    fn replace(&self, part: IndexPrefix, segments: Vec<Arc<Segment>>) {
        let mut cache = self.0.lock();
        cache.put(part, segments);
        // The most recently used indexes come first. One that is too large is cached in part.
        let (mut bytes, max_bytes) = (0_u64, (memory::budget() / BUDGET_DIVISOR) as u64);
        for (_, segments) in cache.iter_mut() {
            segments.retain(|segment| {
                bytes = bytes.saturating_add(segment.header.bytes);
                bytes <= max_bytes
            });
        }
        while cache.peek_lru().is_some_and(|(_, segments)| segments.is_empty()) {
            cache.pop_lru();
        }
    }
}

impl Segment {
    pub async fn open(
        txn: &mut Txn,
        reader: &IndexReader,
        part: IndexPrefix,
        id: u64,
        header: SegmentHeader,
    ) -> Result<Segment> {
        let (index, width) = (reader.index, reader.space.width);
        let value = txn.get(&VectorKey::Block { segment: id, number: header.blocks }.encode(part)).await?;
        let directory = value.and_then(|value| SegmentDirectory::decode(value).ok()).filter(|directory| {
            [directory.block_centroids.len(), directory.block_rows.len()] == [header.blocks as usize; 2]
                && header.blocks > 0
        });
        let directory = directory.ok_or_else(|| corrupt(index))?;
        let blocks = (0..header.blocks).map(|_| OnceLock::new()).collect();
        Ok(Segment { index, part, id, width, header, directory, blocks })
    }

    /// Returns the centroid of a block, or `None` if its rows have no points.
    pub fn centroid(&self, block: u32) -> Option<&[f32]> {
        let start = self.directory.block_centroids[block as usize] as usize * self.width;
        self.directory.centroids.get(start..start + self.width)
    }

    pub fn block_rows(&self, block: u32) -> usize {
        self.directory.block_rows[block as usize] as usize
    }

    /// Panics unless [`Segment::load`] has read the block.
    pub fn block(&self, block: u32) -> &PostingBlock {
        self.blocks[block as usize].get().expect("the block has been loaded")
    }

    /// Reads those of the blocks that are not in memory. The transaction must see the segment.
    pub async fn load(&self, txn: &mut Txn, blocks: &[u32]) -> Result<()> {
        let mut missing = blocks.to_vec();
        missing.retain(|block| self.blocks[*block as usize].get().is_none());
        missing.sort_unstable();
        missing.dedup();
        let keys: Vec<Bytes> = missing.iter().map(|block| self.block_key(*block)).collect();
        let mut is_valid = true;
        let mut store = |position: usize, value: Option<&[u8]>| {
            let (number, block) =
                (missing[position], value.and_then(|value| PostingBlock::decode(value).ok()));
            let block = block.filter(|block| self.is_well_formed(number, block));
            is_valid = block.is_some();
            if let Some(block) = block {
                self.blocks[number as usize].get_or_init(|| block);
            }
            is_valid
        };
        txn.get_many(&keys, Read::PLAIN, &mut store).await?;
        if is_valid { Ok(()) } else { Err(corrupt(self.index)) }
    }

    fn block_key(&self, number: u32) -> Bytes {
        VectorKey::Block { segment: self.id, number }.encode(self.part)
    }

    fn is_well_formed(&self, number: u32, block: &PostingBlock) -> bool {
        let rows = self.block_rows(number);
        let points = if self.centroid(number).is_some() { rows } else { 0 };
        [block.key_ends.len(), block.fingerprints.len()] == [rows; 2]
            && [block.codes.len(), block.factors.len()] == [points * self.width / 8, points * 3]
            && block.key_ends.is_sorted()
            && block.key_ends.last() == Some(&(block.keys.len() as u32))
    }
}

impl PostingBlock {
    pub(super) fn primary_key(&self, posting: usize) -> &[u8] {
        let start = posting.checked_sub(1).map_or(0, |previous| self.key_ends[previous]);
        &self.keys[start as usize..self.key_ends[posting] as usize]
    }
}

/// Returns the keys of a segment's header, blocks and directory.
pub(super) fn keys_of(part: IndexPrefix, segment: u64, header: SegmentHeader) -> impl Iterator<Item = Bytes> {
    let blocks = (0..=header.blocks).map(move |number| VectorKey::Block { segment, number }.encode(part));
    std::iter::once(VectorKey::Header { segment }.encode(part)).chain(blocks)
}

/// Returns whether two different segments belong to one run.
pub(super) fn share_run(a: SegmentHeader, b: SegmentHeader) -> bool {
    a.run != 0 && a.run == b.run
}

pub(super) fn corrupt(index: Oid) -> SqlError {
    SqlError::new(SqlState::DATA_CORRUPTED, format!("vector index with OID {index} has a malformed segment"))
        .hint("Rebuild the index with REINDEX.")
}
