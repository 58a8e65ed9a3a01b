//! A run: a sequence of rows in a temporary file.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Result, SqlError, SqlState, TypeKind};

use super::file::TempFile;
use super::format;
use crate::{Context, Operator};

/// A sequence of rows in a temporary file. It is written in checksummed blocks of at most one
/// batch, or less if a batch would exceed the run's buffer size. Blocks can be read in any order
/// and repeatedly.
pub struct SpillRun {
    file: Arc<TempFile>,
    kinds: Arc<[TypeKind]>,
    blocks: Vec<RunBlock>,
    rows: usize,
    /// Rows that have not been written yet.
    pending: Vec<Column>,
    pending_rows: usize,
    pending_bytes: usize,
    /// Buffered bytes at which a block is written.
    block_bytes: usize,
}

#[derive(Clone, Copy)]
struct RunBlock {
    offset: u64,
    bytes: usize,
    rows: usize,
    checksum: u32,
}

impl SpillRun {
    /// Creates an empty run that writes blocks of about `block_bytes`.
    pub fn new(file: Arc<TempFile>, kinds: Arc<[TypeKind]>, block_bytes: usize) -> SpillRun {
        let pending = kinds.iter().map(|kind| Column::new(*kind, 0)).collect();
        SpillRun {
            file,
            kinds,
            blocks: Vec::new(),
            rows: 0,
            pending,
            pending_rows: 0,
            pending_bytes: 0,
            block_bytes,
        }
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Appends the given rows of `columns`.
    pub fn append(&mut self, columns: &[&Column], rows: &[u32]) -> Result<()> {
        let varying: Vec<&&Column> = columns.iter().filter(|c| c.is_variable_width()).collect();
        let mut rest = rows;
        while !rest.is_empty() {
            let mut count = 0;
            while count < rest.len()
                && self.pending_rows + count < BATCH_ROWS
                && self.pending_bytes < self.block_bytes
            {
                let heap = varying.iter().map(|c| c.heap_size(rest[count] as usize)).sum::<usize>();
                self.pending_bytes += heap + 8 * columns.len();
                count += 1;
            }
            let (current, remaining) = rest.split_at(count);
            for (buffered, column) in self.pending.iter_mut().zip(columns) {
                current.iter().for_each(|row| buffered.push_from(column, *row as usize));
            }
            self.pending_rows += count;
            self.rows += count;
            rest = remaining;
            if self.pending_rows == BATCH_ROWS || self.pending_bytes >= self.block_bytes {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Appends all rows of a dense batch.
    pub fn append_batch(&mut self, batch: &Batch) -> Result<()> {
        let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
        let rows: Vec<u32> = (0..batch.rows as u32).collect();
        self.append(&columns, &rows)
    }

    /// Returns the number of blocks written.
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the number of rows in block `n`.
    pub fn block_rows(&self, n: usize) -> usize {
        self.blocks[n].rows
    }

    /// Writes the buffered rows as a block.
    pub fn flush(&mut self) -> Result<()> {
        if self.pending_rows == 0 {
            return Ok(());
        }
        let mut bytes = Vec::with_capacity(self.pending_bytes);
        format::encode(&self.pending, &mut bytes)?;
        let offset = self.file.append(&bytes)?;
        let checksum = crc32c::crc32c(&bytes);
        self.blocks.push(RunBlock { offset, bytes: bytes.len(), rows: self.pending_rows, checksum });
        self.pending = self.kinds.iter().map(|kind| Column::new(*kind, 0)).collect();
        (self.pending_rows, self.pending_bytes) = (0, 0);
        Ok(())
    }

    /// Finishes writing. The result can be shared by several readers.
    pub fn finish(mut self) -> Result<Arc<SpillRun>> {
        self.flush()?;
        self.pending = Vec::new();
        Ok(Arc::new(self))
    }

    /// Reads block `n` as a dense batch. Returns `None` past the end.
    pub fn read(&self, n: usize) -> Result<Option<Batch>> {
        let Some(block) = self.blocks.get(n) else { return Ok(None) };
        let mut bytes = vec![0; block.bytes];
        self.file.read(block.offset, &mut bytes)?;
        if crc32c::crc32c(&bytes) != block.checksum {
            return Err(SqlError::new(
                SqlState::DATA_CORRUPTED,
                "temporary file is corrupted: checksum mismatch",
            ));
        }
        format::decode(&bytes, &self.kinds, block.rows).map(Some)
    }
}

/// Reads a run from the beginning.
pub struct RunScan {
    run: Arc<SpillRun>,
    next: usize,
}

impl RunScan {
    pub fn new(run: Arc<SpillRun>) -> RunScan {
        RunScan { run, next: 0 }
    }

    /// Returns the next batch, or `None` at the end.
    pub fn read(&mut self) -> Result<Option<Batch>> {
        self.next += 1;
        self.run.read(self.next - 1)
    }
}

impl Operator for RunScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.yield_now().await?;
            self.read()
        })
    }
}
