//! WITH RECURSIVE (PostgreSQL's RecursiveUnion). Runs the recursive term on the rows of the
//! previous iteration until an iteration returns no rows.

use std::mem;
use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_types::Result;
use cairn_sql_types::batch::{Batch, Column};

use crate::row_hash::{RowHashTable, hash_rows};
use crate::spill::RowBuffer;
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// Returns the rows of the non-recursive term, followed by those of each iteration of the recursive
/// term.
pub struct RecursivePlan {
    /// The CTE number under which the recursive term reads the working table.
    pub number: usize,
    /// The non-recursive term.
    pub first: PlanRef,
    /// The recursive term.
    pub next: PlanRef,
    /// True for UNION, which discards duplicate rows. False for UNION ALL.
    pub distinct: bool,
}

struct RecursiveUnion {
    plan: Arc<RecursivePlan>,
    exec_state: ExecState,
    source: Box<dyn Operator>,
    /// All rows returned so far, for UNION. As in PostgreSQL, this set does not spill.
    seen: Option<RowHashTable>,
    /// The rows of the current iteration, which become the next working table.
    intermediate: RowBuffer,
}

impl Plan for Arc<RecursivePlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let kinds = self.first.kinds();
        Box::new(RecursiveUnion {
            plan: self.clone(),
            exec_state: exec_state.clone(),
            source: self.first.open(exec_state),
            seen: self.distinct.then(|| RowHashTable::new(kinds)),
            intermediate: RowBuffer::new(kinds.clone()),
        })
    }
}

impl RecursiveUnion {
    /// Removes the rows that have been returned before.
    fn deduplicate(&mut self, batch: Batch) -> Result<Batch> {
        let mut batch = batch.compact();
        if let Some(seen) = &mut self.seen {
            let columns: Vec<&Column> = batch.columns.iter().map(Arc::as_ref).collect();
            let hashes = hash_rows(&columns, batch.rows)?;
            batch.selection = Some(seen.add_rows(&columns, &hashes)?);
        }
        Ok(batch.compact())
    }
}

impl Operator for RecursiveUnion {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            loop {
                cx.yield_now().await?;
                if let Some(batch) = self.source.next(cx).await? {
                    let batch = self.deduplicate(batch)?;
                    if let Some(seen) = &mut self.seen {
                        // Check the size, but release it again: the parent may stop reading early
                        // and restart this operator, which would leak the reservation.
                        let memory = seen.memory();
                        cx.memory.reserve(memory)?;
                        cx.memory.release(memory);
                    }
                    if batch.rows > 0 {
                        self.intermediate.push(batch.clone(), cx)?;
                        return Ok(Some(batch));
                    }
                } else if self.intermediate.rows() == 0 {
                    return Ok(None);
                } else {
                    let working_table =
                        mem::replace(&mut self.intermediate, RowBuffer::new(self.plan.first.kinds().clone()));
                    self.source = self
                        .plan
                        .next
                        .open(&self.exec_state.with_rows(self.plan.number, Arc::new(working_table)));
                }
            }
        })
    }
}
