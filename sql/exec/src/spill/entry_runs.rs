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

/// Sorted runs, in a temporary file or by default in memory. Equal keys are merged in any order.
#[derive(Clone, Default)]
pub struct EntryRuns {
    file: Option<Arc<TempFile>>,
    /// The runs that have entries left, with the smallest key first.
    runs: BinaryHeap<Reverse<RunCursor>>,
    /// The blocks of all runs in the file.
    written: Vec<Block>,
}

#[derive(Clone)]
enum Block {
    Memory(Bytes),
    File { offset: u64, len: usize },
}

#[derive(Clone)]
struct RunCursor {
    block: Bytes,
    /// The offset of the current entry in `block`.
    offset: usize,
    remaining: VecDeque<Block>,
}

impl EntryRuns {
    pub fn in_file(file: Arc<TempFile>) -> EntryRuns {
        EntryRuns { file: Some(file), ..EntryRuns::default() }
    }

    /// Adds a run, given as blocks of packed entries.
    pub fn add(&mut self, blocks: impl Iterator<Item = Result<Bytes>>) -> Result<()> {
        let store = |block: Bytes| match &self.file {
            Some(file) => Ok(Block::File { offset: file.append(&block)?, len: block.len() }),
            None => Ok(Block::Memory(block)),
        };
        let remaining = blocks.map(|block| store(block?)).collect::<Result<_>>()?;
        let mut run = RunCursor { block: Bytes::new(), offset: 0, remaining };
        if self.file.is_some() {
            self.written.extend(run.remaining.iter().cloned());
        }
        if run.read_block(self.file.as_deref())? {
            self.runs.push(Reverse(run));
        }
        Ok(())
    }

    /// Reads all blocks of the file again, including the entries that have been removed.
    pub fn for_each_block(&self, visit: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<()> {
        self.written.iter().try_for_each(|block| visit(&block.read(self.file.as_deref())?))
    }

    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the memory of the runs' current blocks, in bytes.
    pub fn memory(&self) -> usize {
        self.runs.len() * BLOCK_BYTES
    }

    /// Removes the smallest entries, up to `bytes` but at least one. Returns `None` at the end.
    pub fn pack(&mut self, bytes: usize) -> Result<Option<Bytes>> {
        let mut packed = Vec::with_capacity(if self.is_empty() { 0 } else { bytes });
        while let Some(mut first) = self.runs.peek_mut() {
            let run = &mut first.0;
            let len = HEADER_BYTES + run.length_at(0) + run.length_at(4);
            if !packed.is_empty() && packed.len() + len > bytes {
                break;
            }
            packed.extend_from_slice(&run.block[run.offset..][..len]);
            if run.offset + len < run.block.len() {
                run.offset += len;
            } else if !run.read_block(self.file.as_deref())? {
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

impl Block {
    fn read(&self, file: Option<&TempFile>) -> Result<Bytes> {
        match self {
            Block::Memory(block) => Ok(block.clone()),
            Block::File { offset, len } => {
                let mut block = vec![0; *len];
                file.expect("the block was written to it").read(*offset, &mut block)?;
                Ok(block.into())
            }
        }
    }
}

impl RunCursor {
    /// Moves to the next block, if there is one. Otherwise, or after an error, the current entry
    /// stays valid, because the heap may still compare it.
    fn read_block(&mut self, file: Option<&TempFile>) -> Result<bool> {
        let Some(block) = self.remaining.pop_front() else { return Ok(false) };
        (self.block, self.offset) = (block.read(file)?, 0);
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
