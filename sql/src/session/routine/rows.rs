//! Row streams inside routines: the results of nested statements, and the buffered result of a
//! set-returning routine.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use cairn_sql_exec::MemoryAccount;
use cairn_sql_exec::spill::RowBuffer;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Datum, Field, TypeKind};
use cairn_txn::Savepoint;

use super::RoutineState;
use crate::Result;
use crate::session::Session;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::prepared::portal::RunningQuery;

/// The result of a nested statement that is being read.
pub struct NestedRows {
    pub columns: Arc<[Field]>,
    /// The running query. If `None`, all remaining rows are already buffered.
    pub running: Option<Box<RunningQuery>>,
    pub ready: VecDeque<Vec<Datum>>,
    /// The cursor name, for a cursor FOR loop.
    pub cursor: Option<Arc<str>>,
    /// The rows materialized when a procedure ended its transaction, and the index of the next
    /// batch.
    pub held: Option<(RowBuffer, usize)>,
    /// The statement text, for the CONTEXT of errors during reading.
    pub statement_text: Option<Arc<str>>,
    /// Keeps the query's read point registered while rows can still be read.
    pub _point: Option<Arc<Savepoint>>,
    /// Set while a FOR loop reads from `running`.
    pub open_loop: Option<Arc<OpenLoop>>,
}

/// A FOR loop over a query. Its tables are in use for as long as this exists.
pub struct OpenLoop {
    query: Arc<Compiled>,
    /// The steps of the routine that belong to the loop.
    pub steps: Range<usize>,
}

/// Collects the rows of a set-returning routine.
pub struct ResultBuffer {
    pub kinds: Arc<[TypeKind]>,
    columns: Vec<Column>,
    rows: usize,
    buffer: RowBuffer,
    pub memory: MemoryAccount,
}

impl NestedRows {
    pub fn empty() -> NestedRows {
        NestedRows {
            columns: Arc::new([]),
            running: None,
            ready: VecDeque::new(),
            cursor: None,
            held: None,
            statement_text: None,
            _point: None,
            open_loop: None,
        }
    }

    /// See [`RunningQuery::set_demand`].
    pub fn set_demand(&mut self, rows: usize) {
        if let Some(running) = &mut self.running {
            running.set_demand(rows);
        }
    }
}

impl RoutineState {
    /// Records that the loop at `steps` reads `rows`, unless that is known.
    pub(super) fn register_loop(&mut self, rows: &mut NestedRows, steps: Range<usize>) {
        if let (None, Some(running)) = (&rows.open_loop, &rows.running) {
            let open = Arc::new(OpenLoop { query: running.compiled.clone(), steps });
            self.open_loops.retain(|other| other.strong_count() > 0);
            self.open_loops.push(Arc::downgrade(&open));
            rows.open_loop = Some(open);
        }
    }

    /// Returns the queries that FOR loops have open.
    pub(crate) fn loop_queries(&self) -> impl Iterator<Item = Arc<Compiled>> {
        self.open_loops.iter().filter_map(|open| Some(open.upgrade()?.query.clone()))
    }
}

impl ResultBuffer {
    pub fn new(kinds: Arc<[TypeKind]>, memory: MemoryAccount) -> ResultBuffer {
        let columns = columns(&kinds);
        ResultBuffer { columns, rows: 0, buffer: RowBuffer::new(kinds.clone()), kinds, memory }
    }

    /// Adds a row. Returns true if the batch is full and the caller must call
    /// [`Session::flush_result_batch`].
    pub fn push(&mut self, row: &[Datum]) -> Result<bool> {
        cairn_sql_types::memory::check_row_copy(row)?;
        self.columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
        self.rows += 1;
        Ok(self.rows == BATCH_ROWS)
    }
}

fn columns(kinds: &[TypeKind]) -> Vec<Column> {
    kinds.iter().map(|kind| Column::new(*kind, 16)).collect()
}

/// Converts a plan's output columns to row fields.
pub fn fields(columns: &[OutputColumn]) -> Arc<[Field]> {
    columns.iter().map(|column| Field::new(column.name.clone(), column.ty)).collect()
}

impl Session {
    /// Moves the current batch of result rows into the buffer, which may spill to disk.
    pub(super) fn flush_result_batch(&mut self, output: &mut ResultBuffer) -> Result<()> {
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

    /// Returns all result rows of a routine.
    pub(super) fn finish_output(&mut self, mut output: Box<ResultBuffer>) -> Result<RowBuffer> {
        self.flush_result_batch(&mut output)?;
        Ok(output.buffer)
    }
}
