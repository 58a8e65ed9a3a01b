//! Rows that statements of a routine return, and those that the routine itself does.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_txn::Savepoint;

use crate::Result;
use crate::batch::{BATCH_ROWS, Batch, Column};
use crate::exec::Memory;
use crate::exec::spill::Buffer;
use crate::plan::OutputColumn;
use crate::session::Session;
use crate::session::portal::Running;
use crate::types::{Datum, Field, TypeKind};

/// The rows of a query, being read.
pub struct Rows {
    pub columns: Arc<[Field]>,
    /// Its plan; none: all that is left is `ready`.
    pub running: Option<Box<Running>>,
    pub ready: VecDeque<Vec<Datum>>,
    /// The name of the cursor that a loop goes over.
    pub cursor: Option<String>,
    /// What was left when a transaction ended, and which batch of it comes next.
    pub held: Option<(Buffer, usize)>,
    /// The statement that errors of reading on name.
    pub told: Option<Arc<str>>,
    /// Up to where its plan sees the transaction's own writes, for as long as somebody may read on.
    pub _point: Option<Arc<Savepoint>>,
}

/// The rows that a routine returns.
pub struct Output {
    pub kinds: Arc<[TypeKind]>,
    columns: Vec<Column>,
    rows: usize,
    buffer: Buffer,
    pub memory: Memory,
}

impl Rows {
    pub fn none() -> Rows {
        Rows {
            columns: Arc::new([]),
            running: None,
            ready: VecDeque::new(),
            cursor: None,
            held: None,
            told: None,
            _point: None,
        }
    }
}

impl Output {
    pub fn new(kinds: Arc<[TypeKind]>, memory: Memory) -> Output {
        let columns = columns(&kinds);
        Output { columns, rows: 0, buffer: Buffer::new(kinds.clone()), kinds, memory }
    }

    /// Adds a row; true: it is time to [`Session::put_away`].
    pub fn push(&mut self, row: &[Datum]) -> Result<bool> {
        crate::memory::check_row_copy(row)?;
        self.columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
        self.rows += 1;
        Ok(self.rows == BATCH_ROWS)
    }
}

fn columns(kinds: &[TypeKind]) -> Vec<Column> {
    kinds.iter().map(|kind| Column::new(*kind, 16)).collect()
}

/// The columns of a plan as fields of its rows.
pub fn fields(columns: &[OutputColumn]) -> Arc<[Field]> {
    columns.iter().map(|column| Field::new(column.name.clone(), column.ty)).collect()
}

impl Session {
    /// Puts the rows that a routine has returned so far to the others.
    pub(super) fn put_away(&mut self, output: &mut Output) -> Result<()> {
        if output.rows == 0 {
            return Ok(());
        }
        let full = std::mem::replace(&mut output.columns, columns(&output.kinds));
        let rows = std::mem::take(&mut output.rows);
        let batch = Batch::new(full.into_iter().map(Arc::new).collect(), rows);
        let mut eval = self.eval_context(Arc::new([]), 0);
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        output.buffer.push(batch, &txn.context(&self.node, &mut eval, &output.memory, &self.cancel))
    }

    /// All rows that a routine has returned.
    pub(super) fn finish_output(&mut self, mut output: Box<Output>) -> Result<Buffer> {
        self.put_away(&mut output)?;
        Ok(output.buffer)
    }
}
