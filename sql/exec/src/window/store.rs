//! The buffer of input rows that window functions may still read.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_sql_types::batch::{Batch, Column, ColumnValues};
use cairn_sql_types::{Result, TypeKind};

use crate::Context;
use crate::spill::{SpillRun, TempFile};

/// Boundary flags: the row starts a new peer group, or a new partition.
pub const NEW_PEERS: i16 = 1;
pub const NEW_PARTITION: i16 = 2;

/// Input rows, addressed by row number, with boundary flags in the last column. Rows beyond
/// `work_mem` are stored in a temporary file.
pub struct WindowBuffer {
    kinds: Arc<[TypeKind]>,
    blocks: VecDeque<WindowBlock>,
    /// Total number of rows added so far.
    end: u64,
    /// Size of the blocks that are in memory.
    bytes: usize,
    run: Option<SpillRun>,
}

struct WindowBlock {
    start: u64,
    rows: usize,
    /// The first rows in this block that start a peer group and a partition, respectively.
    first_boundaries: [Option<u64>; 2],
    location: BlockLocation,
}

enum BlockLocation {
    Memory(Batch, usize),
    File(usize),
}

/// Reads rows from a [`WindowBuffer`], and caches the most recent batch.
#[derive(Default)]
pub struct WindowReader(Option<(Batch, u64)>);

fn boundary_flags(batch: &Batch) -> &[i16] {
    match batch.columns.last().map(|column| column.values()) {
        Some(ColumnValues::I16(flags)) => flags,
        _ => unreachable!("the last column holds the boundary flags"),
    }
}

impl WindowBuffer {
    /// Creates an empty buffer. The last of `kinds` is the type of the flag column.
    pub fn new(kinds: Arc<[TypeKind]>) -> WindowBuffer {
        WindowBuffer { kinds, blocks: VecDeque::new(), end: 0, bytes: 0, run: None }
    }

    /// Returns the total number of rows added so far.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Appends the rows of a dense batch.
    pub fn push(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        let memory = batch.memory();
        if !cx.memory.should_spill(self.bytes + memory) {
            self.bytes += memory;
            let flags = boundary_flags(&batch).to_vec();
            self.add(&flags, BlockLocation::Memory(batch, memory));
            return Ok(());
        }
        let run = match &mut self.run {
            Some(run) => run,
            None => {
                let file = TempFile::create(cx)?;
                self.run.insert(SpillRun::new(file, self.kinds.clone(), cx.memory.buffer_size(4)))
            }
        };
        let before = run.block_count();
        run.append_batch(&batch)?;
        run.flush()?;
        let lengths: Vec<usize> = (before..run.block_count()).map(|block| run.block_rows(block)).collect();
        let mut flags = boundary_flags(&batch);
        for (block, rows) in (before..).zip(lengths) {
            let (block_flags, rest) = flags.split_at(rows);
            self.add(block_flags, BlockLocation::File(block));
            flags = rest;
        }
        Ok(())
    }

    fn add(&mut self, flags: &[i16], location: BlockLocation) {
        let first = |flag: i16| flags.iter().position(|m| m & flag != 0).map(|i| self.end + i as u64);
        let first_boundaries = [first(NEW_PEERS), first(NEW_PARTITION)];
        self.blocks.push_back(WindowBlock { start: self.end, rows: flags.len(), first_boundaries, location });
        self.end += flags.len() as u64;
    }

    /// Returns the batch that contains `row`, and the number of that batch's first row.
    pub fn batch(&self, row: u64) -> Result<(Batch, u64)> {
        let position = self.blocks.partition_point(|block| block.start <= row);
        let block = &self.blocks[position.checked_sub(1).expect("the row has not been discarded")];
        let batch = match &block.location {
            BlockLocation::Memory(batch, _) => batch.clone(),
            BlockLocation::File(number) => {
                let run = self.run.as_ref().expect("a spilled block has a run");
                run.read(*number)?.expect("the run contains the block")
            }
        };
        Ok((batch, block.start))
    }

    /// Returns the first row at or after `from` that has the flag `flag`, if one has been added.
    /// `from` must be the start of a block.
    pub fn next_boundary(&self, from: u64, flag: i16) -> Option<u64> {
        let position = self.blocks.partition_point(|block| block.start < from);
        self.blocks
            .range(position..)
            .find_map(|block| block.first_boundaries[usize::from(flag == NEW_PARTITION)])
    }

    /// Discards the blocks that end at or before row `before`.
    pub fn discard_before(&mut self, before: u64) {
        while let Some(block) = self.blocks.front().filter(|block| block.start + block.rows as u64 <= before)
        {
            if let BlockLocation::Memory(_, bytes) = block.location {
                self.bytes -= bytes;
            }
            self.blocks.pop_front();
        }
    }
}

impl WindowReader {
    /// Returns the batch that contains `row`, and the row's position in it.
    pub fn batch_at(&mut self, store: &WindowBuffer, row: u64) -> Result<(&Batch, usize)> {
        let contains_row =
            |(batch, start): &(Batch, u64)| (*start..*start + batch.rows as u64).contains(&row);
        if !self.0.as_ref().is_some_and(contains_row) {
            self.0 = Some(store.batch(row)?);
        }
        let (batch, start) = self.0.as_ref().expect("the batch was loaded above");
        Ok((batch, (row - start) as usize))
    }

    /// Returns a column of the batch that contains `row`, and the row's position in it.
    pub fn column(&mut self, store: &WindowBuffer, row: u64, column: usize) -> Result<(&Column, usize)> {
        let (batch, position) = self.batch_at(store, row)?;
        Ok((&batch.columns[column], position))
    }

    /// Returns the boundary flags of a row.
    pub fn flags(&mut self, store: &WindowBuffer, row: u64) -> Result<i16> {
        let (batch, position) = self.batch_at(store, row)?;
        Ok(boundary_flags(batch)[position])
    }
}
