//! The Values operator, which evaluates rows of expressions that have no input columns.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::{Program, SequenceRef};
use cairn_sql_types::batch::{BATCH_ROWS, Batch, Column};
use cairn_sql_types::{Result, TypeKind};

use crate::{Context, ExecState, Operator, Plan};

pub struct ValuesPlan {
    pub rows: Arc<[Vec<Program>]>,
    /// Types of the output columns.
    pub kinds: Arc<[TypeKind]>,
    /// The `nextval` calls in each batch of rows.
    pub sequences: Arc<[Vec<SequenceRef>]>,
    /// Evaluate each row only after the previous one is consumed; see [`super::row_order`].
    pub row_at_a_time: bool,
}

struct ValuesScan {
    plan: ValuesPlan,
    next: usize,
}

impl Plan for ValuesPlan {
    fn open(&self, _: &ExecState) -> Box<dyn Operator> {
        let plan = ValuesPlan {
            rows: self.rows.clone(),
            kinds: self.kinds.clone(),
            sequences: self.sequences.clone(),
            row_at_a_time: self.row_at_a_time,
        };
        Box::new(ValuesScan { plan, next: 0 })
    }
}

impl Operator for ValuesScan {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let limit = if self.plan.row_at_a_time { 1 } else { BATCH_ROWS };
            let count = (self.plan.rows.len() - self.next).min(limit);
            if count == 0 {
                return Ok(None);
            }
            if self.next.is_multiple_of(BATCH_ROWS) {
                cx.eval.reserve_sequences(&self.plan.sequences[self.next / BATCH_ROWS], 1).await?;
            }
            let mut columns: Vec<Column> = self.plan.kinds.iter().map(|k| Column::new(*k, count)).collect();
            for row in &self.plan.rows[self.next..self.next + count] {
                for (column, program) in columns.iter_mut().zip(row) {
                    match program.calls_routines() || !program.sequences().is_empty() {
                        false => column.push(&*program.eval_row_ref(cx.eval, &[])?),
                        true => column.push(&cx.evaluate(program, &[]).await?),
                    }
                }
            }
            self.next += count;
            Ok(Some(Batch::new(columns.into_iter().map(Arc::new).collect(), count)))
        })
    }
}
