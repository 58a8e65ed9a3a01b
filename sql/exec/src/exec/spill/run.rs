//! Rows in a temporary file, one after the other.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::file::TempFile;
use super::format;
use crate::batch::{BATCH_ROWS, Batch, Column};
use crate::exec::{Context, Operator};
use crate::types::TypeKind;
use crate::{Result, SqlError, SqlState};

/// Rows in a temporary file. They are written in pieces of a batch, or less where that would take more memory than
/// the run was given, and any piece may be read again.
pub struct Run {
    file: Arc<TempFile>,
    kinds: Arc<[TypeKind]>,
    pieces: Vec<Piece>,
    rows: usize,
    /// Rows not yet written.
    pending: Vec<Column>,
    pending_rows: usize,
    pending_bytes: usize,
    /// Bytes that make a piece.
    piece_bytes: usize,
}

#[derive(Clone, Copy)]
struct Piece {
    offset: u64,
    bytes: usize,
    rows: usize,
    checksum: u32,
}

impl Run {
    /// An empty run of rows of these types, written in pieces of about `piece_bytes`.
    pub fn new(file: Arc<TempFile>, kinds: Arc<[TypeKind]>, piece_bytes: usize) -> Run {
        let pending = kinds.iter().map(|kind| Column::new(*kind, 0)).collect();
        Run {
            file,
            kinds,
            pieces: Vec::new(),
            rows: 0,
            pending,
            pending_rows: 0,
            pending_bytes: 0,
            piece_bytes,
        }
    }

    /// Number of rows.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Appends the rows `rows` of columns.
    pub fn append(&mut self, columns: &[&Column], rows: &[u32]) -> Result<()> {
        let varying: Vec<&&Column> = columns.iter().filter(|c| c.varies()).collect();
        let mut rest = rows;
        while !rest.is_empty() {
            let mut count = 0;
            while count < rest.len()
                && self.pending_rows + count < BATCH_ROWS
                && self.pending_bytes < self.piece_bytes
            {
                let heap = varying.iter().map(|c| c.heap_size(rest[count] as usize)).sum::<usize>();
                self.pending_bytes += heap + 8 * columns.len();
                count += 1;
            }
            let (now, later) = rest.split_at(count);
            for (own, column) in self.pending.iter_mut().zip(columns) {
                now.iter().for_each(|row| own.push_from(column, *row as usize));
            }
            self.pending_rows += count;
            self.rows += count;
            rest = later;
            if self.pending_rows == BATCH_ROWS || self.pending_bytes >= self.piece_bytes {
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

    /// Number of pieces written.
    pub fn pieces(&self) -> usize {
        self.pieces.len()
    }

    /// Number of rows of piece `n`.
    pub fn rows_of(&self, n: usize) -> usize {
        self.pieces[n].rows
    }

    /// Writes what is pending.
    pub fn flush(&mut self) -> Result<()> {
        if self.pending_rows == 0 {
            return Ok(());
        }
        let mut bytes = Vec::with_capacity(self.pending_bytes);
        format::encode(&self.pending, &mut bytes)?;
        let offset = self.file.append(&bytes)?;
        let checksum = crc32c::crc32c(&bytes);
        self.pieces.push(Piece { offset, bytes: bytes.len(), rows: self.pending_rows, checksum });
        self.pending = self.kinds.iter().map(|kind| Column::new(*kind, 0)).collect();
        (self.pending_rows, self.pending_bytes) = (0, 0);
        Ok(())
    }

    /// Ends writing: the run may be read, by several at once.
    pub fn finish(mut self) -> Result<Arc<Run>> {
        self.flush()?;
        self.pending = Vec::new();
        Ok(Arc::new(self))
    }

    /// Piece `n` of a run, as a dense batch; `None`: there is none.
    pub fn read(&self, n: usize) -> Result<Option<Batch>> {
        let Some(piece) = self.pieces.get(n) else { return Ok(None) };
        let mut bytes = vec![0; piece.bytes];
        self.file.read(piece.offset, &mut bytes)?;
        if crc32c::crc32c(&bytes) != piece.checksum {
            return Err(SqlError::new(
                SqlState::DATA_CORRUPTED,
                "a temporary file does not hold what was written",
            ));
        }
        format::decode(&bytes, &self.kinds, piece.rows).map(Some)
    }
}

/// Reads a run from its beginning.
pub struct RunScan {
    run: Arc<Run>,
    next: usize,
}

impl RunScan {
    /// At the beginning of a run.
    pub fn new(run: Arc<Run>) -> RunScan {
        RunScan { run, next: 0 }
    }

    /// The next rows.
    pub fn read(&mut self) -> Result<Option<Batch>> {
        self.next += 1;
        self.run.read(self.next - 1)
    }
}

impl Operator for RunScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            cx.breathe().await?;
            self.read()
        })
    }
}
