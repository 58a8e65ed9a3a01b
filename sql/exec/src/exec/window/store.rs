//! The rows that window functions may still look at.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::Result;
use crate::batch::{Batch, Column, Values};
use crate::exec::Context;
use crate::exec::spill::{Run, TempFile};
use crate::types::TypeKind;

/// Marks of a row that differs from the one before it: in the order of its partition, or in the partition.
pub const NEW_PEERS: i16 = 1;
pub const NEW_PARTITION: i16 = 2;

/// Rows by their number in the input, their marks in the last column. As many as may be are in memory, the others in a
/// temporary file.
pub struct Store {
    kinds: Arc<[TypeKind]>,
    pieces: VecDeque<Piece>,
    /// Number of rows that there were.
    end: u64,
    /// Of the pieces in memory.
    bytes: usize,
    run: Option<Run>,
}

struct Piece {
    start: u64,
    rows: usize,
    /// Its first rows that begin new peers and a new partition.
    firsts: [Option<u64>; 2],
    place: Place,
}

enum Place {
    Memory(Batch, usize),
    File(usize),
}

/// Reads rows near each other.
#[derive(Default)]
pub struct Reader(Option<(Batch, u64)>);

fn marks(batch: &Batch) -> &[i16] {
    match batch.columns.last().map(|column| column.values()) {
        Some(Values::I16(marks)) => marks,
        _ => unreachable!("the last column has the marks"),
    }
}

impl Store {
    /// Without rows, of these types; marks come last.
    pub fn new(kinds: Arc<[TypeKind]>) -> Store {
        Store { kinds, pieces: VecDeque::new(), end: 0, bytes: 0, run: None }
    }

    /// How many rows there were.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Appends the rows of a dense batch.
    pub fn push(&mut self, batch: Batch, cx: &Context<'_>) -> Result<()> {
        let memory = batch.memory();
        if self.bytes + memory <= cx.memory.limit() {
            self.bytes += memory;
            let marks = marks(&batch).to_vec();
            self.add(&marks, Place::Memory(batch, memory));
            return Ok(());
        }
        let run = match &mut self.run {
            Some(run) => run,
            None => {
                let file = TempFile::create(cx)?;
                self.run.insert(Run::new(file, self.kinds.clone(), cx.memory.piece(4)))
            }
        };
        let before = run.pieces();
        run.append_batch(&batch)?;
        run.flush()?;
        let lengths: Vec<usize> = (before..run.pieces()).map(|piece| run.rows_of(piece)).collect();
        let mut marks = marks(&batch);
        for (piece, rows) in (before..).zip(lengths) {
            let (own, rest) = marks.split_at(rows);
            self.add(own, Place::File(piece));
            marks = rest;
        }
        Ok(())
    }

    fn add(&mut self, marks: &[i16], place: Place) {
        let first = |mark: i16| marks.iter().position(|m| m & mark != 0).map(|i| self.end + i as u64);
        let firsts = [first(NEW_PEERS), first(NEW_PARTITION)];
        self.pieces.push_back(Piece { start: self.end, rows: marks.len(), firsts, place });
        self.end += marks.len() as u64;
    }

    /// The batch that has a row, and the number of its own first one.
    pub fn batch(&self, row: u64) -> Result<(Batch, u64)> {
        let at = self.pieces.partition_point(|piece| piece.start <= row);
        let piece = &self.pieces[at.checked_sub(1).expect("rows that are read again are kept")];
        let batch = match &piece.place {
            Place::Memory(batch, _) => batch.clone(),
            Place::File(number) => {
                let run = self.run.as_ref().expect("it has the piece");
                run.read(*number)?.expect("a piece stays where it was written")
            }
        };
        Ok((batch, piece.start))
    }

    /// The first row from a piece's beginning on that has a mark, if there is one yet.
    pub fn next_mark(&self, from: u64, mark: i16) -> Option<u64> {
        let at = self.pieces.partition_point(|piece| piece.start < from);
        self.pieces.range(at..).find_map(|piece| piece.firsts[usize::from(mark == NEW_PARTITION)])
    }

    /// Rows before this one are not read again.
    pub fn let_go(&mut self, before: u64) {
        while let Some(piece) = self.pieces.front().filter(|piece| piece.start + piece.rows as u64 <= before)
        {
            if let Place::Memory(_, bytes) = piece.place {
                self.bytes -= bytes;
            }
            self.pieces.pop_front();
        }
    }
}

impl Reader {
    /// The batch that has a row, and the row's place there.
    pub fn at(&mut self, store: &Store, row: u64) -> Result<(&Batch, usize)> {
        let is_there = |(batch, start): &(Batch, u64)| (*start..*start + batch.rows as u64).contains(&row);
        if !self.0.as_ref().is_some_and(is_there) {
            self.0 = Some(store.batch(row)?);
        }
        let (batch, start) = self.0.as_ref().expect("just read");
        Ok((batch, (row - start) as usize))
    }

    /// A column, and the row's place there.
    pub fn column(&mut self, store: &Store, row: u64, column: usize) -> Result<(&Column, usize)> {
        let (batch, at) = self.at(store, row)?;
        Ok((&batch.columns[column], at))
    }

    /// A row's marks.
    pub fn marks(&mut self, store: &Store, row: u64) -> Result<i16> {
        let (batch, at) = self.at(store, row)?;
        Ok(marks(batch)[at])
    }
}
