//! Sorts records of byte strings with the executor's external sort.

use std::sync::Arc;

use cairn_sql_exec::spill::{BufferScan, RowBuffer};
use cairn_sql_exec::{Context, Operator, SortColumn, sort_operator};
use cairn_sql_expr::EvalContext;
use cairn_sql_types::batch::{BATCH_BYTES, BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Datum, TypeKind};
use cairn_txn::{Isolation, Read, Txn, TxnOptions};

use super::decoder::DecoderOptions;
use crate::Result;

/// The sort key and a value.
pub type Record = [Arc<[u8]>; 2];

const KINDS: [TypeKind; 2] = [TypeKind::Bytea; 2];

/// The input side of a stable sort.
pub struct Sorter {
    executor: ExecutorState,
    buffer: RowBuffer,
    /// The records that are not in `buffer` yet, with their count and size.
    pending: ([Column; 2], usize, usize),
}

/// The output side.
pub struct SortedRecords {
    executor: ExecutorState,
    operator: Box<dyn Operator>,
    batch: Batch,
    next_row: usize,
}

/// What operators need in order to run. The sort neither reads data nor evaluates expressions.
struct ExecutorState {
    options: Arc<DecoderOptions>,
    txn: Txn,
    eval: EvalContext,
}

impl Sorter {
    pub fn new(options: Arc<DecoderOptions>) -> Sorter {
        let executor = ExecutorState {
            txn: options.node.db().begin(TxnOptions::default()),
            options,
            eval: EvalContext::constant(),
        };
        Sorter { executor, buffer: RowBuffer::new(KINDS.into()), pending: (empty_columns(), 0, 0) }
    }

    pub fn push(&mut self, record: [&[u8]; 2]) -> Result<()> {
        let (columns, rows, bytes) = &mut self.pending;
        for (column, field) in columns.iter_mut().zip(record) {
            column.push(&Datum::Bytea(field.into()));
            *bytes += field.len();
        }
        *rows += 1;
        if *rows >= BATCH_ROWS || *bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    pub fn finish(mut self) -> Result<SortedRecords> {
        self.flush()?;
        let order = [SortColumn { index: 0, descending: false, nulls_first: false }];
        let operator = sort_operator(Box::new(BufferScan::new(self.buffer)), KINDS.into(), order.into());
        Ok(SortedRecords { executor: self.executor, operator, batch: Batch::new(Vec::new(), 0), next_row: 0 })
    }

    fn flush(&mut self) -> Result<()> {
        match std::mem::replace(&mut self.pending, (empty_columns(), 0, 0)) {
            (_, 0, _) => Ok(()),
            (columns, rows, _) => {
                self.buffer.push(Batch::new(columns.map(Arc::new).into(), rows), &self.executor.context())
            }
        }
    }
}

impl SortedRecords {
    /// Returns the next record. Must not be called again after it returns `None`.
    pub async fn next(&mut self) -> Result<Option<Record>> {
        while self.next_row == self.batch.rows {
            let Some(batch) = self.operator.next(&mut self.executor.context()).await? else {
                return Ok(None);
            };
            (self.batch, self.next_row) = (batch.compact(), 0);
        }
        self.next_row += 1;
        Ok(Some(std::array::from_fn(|field| match self.batch.columns[field].get(self.next_row - 1) {
            Datum::Bytea(bytes) => bytes,
            _ => unreachable!("all fields are byte strings"),
        })))
    }
}

impl ExecutorState {
    fn context(&mut self) -> Context<'_> {
        let ExecutorState { options, txn, eval } = self;
        let isolation = Isolation::ReadCommitted;
        Context {
            txn,
            node: options.node.env(),
            eval,
            memory: &options.memory,
            isolation,
            cancel: &options.stop,
            read: Read::PLAIN,
            session: None,
        }
    }
}

fn empty_columns() -> [Column; 2] {
    KINDS.map(|kind| Column::new(kind, 0))
}
