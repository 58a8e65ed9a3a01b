//! Rows that are kept to be read again.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::{Run, TempFile};
use crate::Result;
use crate::batch::Batch;
use crate::exec::{Context, Operator};
use crate::types::TypeKind;

/// Batches of rows, in memory as far as they fit there, the others in a temporary file.
pub struct Buffer {
    kinds: Arc<[TypeKind]>,
    /// The first ones, and their bytes.
    batches: Vec<Batch>,
    bytes: usize,
    rest: Option<Run>,
    /// How many rows there are up to each batch's end.
    ends: Vec<u64>,
}

/// Reads a buffer from its beginning.
pub struct BufferScan {
    buffer: Buffer,
    next: usize,
}

impl Buffer {
    /// Without rows, of these types.
    pub fn new(kinds: Arc<[TypeKind]>) -> Buffer {
        Buffer { kinds, batches: Vec::new(), bytes: 0, rest: None, ends: Vec::new() }
    }

    /// Number of batches that can be read.
    pub fn batches(&self) -> usize {
        self.ends.len()
    }

    /// Number of rows.
    pub fn rows(&self) -> u64 {
        self.ends.last().copied().unwrap_or(0)
    }

    /// The batch that has a row, counted from zero, and its place there.
    pub fn find(&self, row: u64) -> Result<Option<(Batch, usize)>> {
        let n = self.ends.partition_point(|end| *end <= row);
        let Some(batch) = self.read(n)? else { return Ok(None) };
        let before = if n == 0 { 0 } else { self.ends[n - 1] };
        Ok(Some((batch, (row - before) as usize)))
    }

    /// Appends the rows of a dense batch.
    pub fn push(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        self.bytes += batch.memory();
        // What comes behind something in the file is there, too.
        if self.bytes <= cx.memory.limit() {
            self.ends.push(self.rows() + batch.rows as u64);
            self.batches.push(batch);
            return Ok(());
        }
        let rest = match &mut self.rest {
            Some(rest) => rest,
            None => {
                let file = TempFile::create(cx)?;
                self.rest.insert(Run::new(file, self.kinds.clone(), cx.memory.piece(4)))
            }
        };
        let before = rest.pieces();
        rest.append_batch(&batch)?;
        rest.flush()?;
        for piece in before..rest.pieces() {
            let end = self.ends.last().copied().unwrap_or(0);
            self.ends.push(end + rest.rows_of(piece) as u64);
        }
        Ok(())
    }

    /// Appends a dense batch that somebody else accounts for.
    pub fn hold(&mut self, batch: Batch) {
        self.ends.push(self.rows() + batch.rows as u64);
        self.batches.push(batch);
    }

    /// Batch `n`; `None`: there is none.
    pub fn read(&self, n: usize) -> Result<Option<Batch>> {
        match (self.batches.get(n), &self.rest) {
            (Some(batch), _) => Ok(Some(batch.clone())),
            (None, Some(rest)) => rest.read(n - self.batches.len()),
            (None, None) => Ok(None),
        }
    }
}

impl BufferScan {
    /// At the beginning of a buffer.
    pub fn new(buffer: Buffer) -> BufferScan {
        BufferScan { buffer, next: 0 }
    }
}

impl Operator for BufferScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.breathe().await?;
            self.next += 1;
            self.buffer.read(self.next - 1)
        })
    }
}
