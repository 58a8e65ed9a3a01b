//! The merge phase of an external sort of index entries (Knuth, TAOCP volume 3, section 5.4).
//!
//! Runs that are loaded one by one overlap, so every replica has to compact them, which costs more
//! than the load. Merged runs become SST files that need no compaction.

use std::cmp::{Ordering, Reverse};
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use cairn_sql_types::Result;

use super::TempFile;

/// Size of the blocks in which runs are written and read.
pub const BLOCK_BYTES: usize = 64 << 10;

/// The lengths of the key and the value, as [`cairn_kv::effects::BulkLoad::pack`] writes them.
const HEADER_BYTES: usize = 8;

/// Sorted runs in a temporary file. Equal keys are merged in any order.
pub struct SpilledRuns {
    file: Arc<TempFile>,
    /// The runs that have entries left, with the smallest key first.
    runs: BinaryHeap<Reverse<RunCursor>>,
    /// The offsets and lengths of the blocks of all runs.
    blocks: Vec<(u64, usize)>,
}

struct RunCursor {
    block: Vec<u8>,
    /// The offset of the current entry in `block`.
    offset: usize,
    /// The offsets and lengths of the remaining blocks in the file.
    remaining: VecDeque<(u64, usize)>,
}

impl SpilledRuns {
    pub fn new(file: Arc<TempFile>) -> SpilledRuns {
        SpilledRuns { file, runs: BinaryHeap::new(), blocks: Vec::new() }
    }

    /// Writes a run, given as blocks of packed entries.
    pub fn add(&mut self, blocks: impl Iterator<Item = Result<Bytes>>) -> Result<()> {
        let write = |block: Bytes| Ok((self.file.append(&block)?, block.len()));
        let remaining = blocks.map(|block| write(block?)).collect::<Result<_>>()?;
        let mut run = RunCursor { block: Vec::new(), offset: 0, remaining };
        self.blocks.extend(run.remaining.iter().copied());
        if run.read_block(&self.file)? {
            self.runs.push(Reverse(run));
        }
        Ok(())
    }

    /// Reads all blocks again, including the entries that have been removed.
    pub fn for_each_block(&self, visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.blocks.iter().try_for_each(|(offset, len)| {
            let mut block = vec![0; *len];
            self.file.read(*offset, &mut block)?;
            visit(&block)
        })
    }

    /// Returns the memory in use, in bytes.
    pub fn memory(&self) -> usize {
        self.runs.len() * BLOCK_BYTES
    }

    /// Removes the smallest entries, up to `bytes` but at least one. Returns `None` at the end.
    pub fn pack(&mut self, bytes: usize) -> Result<Option<Bytes>> {
        let mut packed = Vec::with_capacity(bytes);
        while let Some(mut first) = self.runs.peek_mut() {
            let run = &mut first.0;
            let len = HEADER_BYTES + run.length_at(0) + run.length_at(4);
            if !packed.is_empty() && packed.len() + len > bytes {
                break;
            }
            packed.extend_from_slice(&run.block[run.offset..][..len]);
            if run.offset + len < run.block.len() {
                run.offset += len;
            } else if !run.read_block(&self.file)? {
                PeekMut::pop(first);
            }
        }
        Ok((!packed.is_empty()).then(|| packed.into()))
    }
}

/// Returns the keys and values of packed entries.
pub fn unpack(mut packed: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || {
        let (&[a, b, c, d, e, f, g, h], rest) = packed.split_first_chunk::<HEADER_BYTES>()?;
        let (key, rest) = rest.split_at(u32::from_le_bytes([a, b, c, d]) as usize);
        let (value, rest) = rest.split_at(u32::from_le_bytes([e, f, g, h]) as usize);
        packed = rest;
        Some((key, value))
    })
}

impl RunCursor {
    /// Moves to the next block, if there is one. Otherwise, or after an error, the current entry
    /// stays valid, because the heap may still compare it.
    fn read_block(&mut self, file: &TempFile) -> Result<bool> {
        let Some((offset, len)) = self.remaining.pop_front() else { return Ok(false) };
        let mut block = vec![0; len];
        file.read(offset, &mut block)?;
        (self.block, self.offset) = (block, 0);
        Ok(true)
    }

    fn length_at(&self, offset: usize) -> usize {
        let bytes = self.block[self.offset + offset..].first_chunk().expect("a block has whole entries");
        u32::from_le_bytes(*bytes) as usize
    }

    fn key(&self) -> &[u8] {
        &self.block[self.offset + HEADER_BYTES..][..self.length_at(0)]
    }
}

impl Ord for RunCursor {
    fn cmp(&self, other: &RunCursor) -> Ordering {
        self.key().cmp(other.key())
    }
}

impl PartialOrd for RunCursor {
    fn partial_cmp(&self, other: &RunCursor) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RunCursor {
    fn eq(&self, other: &RunCursor) -> bool {
        self.key() == other.key()
    }
}

impl Eq for RunCursor {}
