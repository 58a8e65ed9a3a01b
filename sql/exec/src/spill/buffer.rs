//! A row buffer that can be read repeatedly and spills to disk (PostgreSQL's tuplestore).

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Result, TypeKind};

use super::{SpillRun, TempFile};
use crate::{Context, Operator};

/// An append-only list of batches. Those beyond `work_mem` are stored in a temporary file.
pub struct RowBuffer {
    kinds: Arc<[TypeKind]>,
    /// The leading batches, which are in memory.
    batches: Vec<Batch>,
    /// Total size of all pushed batches, including the spilled ones.
    bytes: usize,
    spilled: Option<SpillRun>,
    /// The cumulative row count at the end of each batch.
    ends: Vec<u64>,
}

/// Reads a buffer from the beginning.
pub struct BufferScan {
    buffer: RowBuffer,
    next: usize,
}

impl RowBuffer {
    pub fn new(kinds: Arc<[TypeKind]>) -> RowBuffer {
        RowBuffer { kinds, batches: Vec::new(), bytes: 0, spilled: None, ends: Vec::new() }
    }

    /// Returns the number of batches.
    pub fn batches(&self) -> usize {
        self.ends.len()
    }

    /// Returns the number of rows.
    pub fn rows(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// Returns the batch that contains row number `row`, and the row's position in it.
    pub fn find(&self, row: u64) -> Result<Option<(Batch, usize)>> {
        let n = self.ends.partition_point(|end| *end <= row);
        let Some(batch) = self.read(n)? else { return Ok(None) };
        let before = if n == 0 { 0 } else { self.ends[n - 1] };
        Ok(Some((batch, (row - before) as usize)))
    }

    /// Appends the rows of a dense batch.
    pub fn push(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        self.bytes += batch.memory();
        // `bytes` never decreases, so all batches after a spilled one spill too.
        if !cx.memory.should_spill(self.bytes) {
            self.ends.push(self.rows() + batch.rows as u64);
            self.batches.push(batch);
            return Ok(());
        }
        let spilled = match &mut self.spilled {
            Some(spilled) => spilled,
            None => {
                let file = TempFile::create(cx)?;
                self.spilled.insert(SpillRun::new(file, self.kinds.clone(), cx.memory.buffer_size(4)))
            }
        };
        let before = spilled.block_count();
        spilled.append_batch(&batch)?;
        spilled.flush()?;
        for block in before..spilled.block_count() {
            let end = self.ends.last().copied().unwrap_or(0);
            self.ends.push(end + spilled.block_rows(block) as u64);
        }
        Ok(())
    }

    /// Appends a dense batch in memory. The caller is responsible for accounting for it.
    pub fn push_in_memory(&mut self, batch: Batch) {
        self.ends.push(self.rows() + batch.rows as u64);
        self.batches.push(batch);
    }

    /// Returns batch `n`, or `None` past the end.
    pub fn read(&self, n: usize) -> Result<Option<Batch>> {
        match (self.batches.get(n), &self.spilled) {
            (Some(batch), _) => Ok(Some(batch.clone())),
            (None, Some(spilled)) => spilled.read(n - self.batches.len()),
            (None, None) => Ok(None),
        }
    }
}

impl BufferScan {
    pub fn new(buffer: RowBuffer) -> BufferScan {
        BufferScan { buffer, next: 0 }
    }
}

impl Operator for BufferScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.yield_now().await?;
            self.next += 1;
            self.buffer.read(self.next - 1)
        })
    }
}
