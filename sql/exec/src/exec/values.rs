//! VALUES: rows of expressions without columns.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::{Context, Meters, Operator, Plan};
use crate::Result;
use crate::batch::{BATCH_ROWS, Batch, Column};
use crate::expr::{Program, SequenceRef};
use crate::types::TypeKind;

/// Rows of expressions.
pub struct ValuesPlan {
    /// Rows.
    pub rows: Arc<[Vec<Program>]>,
    /// Types of the columns.
    pub kinds: Arc<[TypeKind]>,
    /// `nextval` calls in each batch of rows.
    pub sequences: Arc<[Vec<SequenceRef>]>,
    /// Evaluate each row only after the previous one is consumed; see [`super::row_order`].
    pub one_by_one: bool,
}

struct Values {
    plan: ValuesPlan,
    next: usize,
}

impl Plan for ValuesPlan {
    fn open(&self, _: &Meters) -> Box<dyn Operator> {
        let plan = ValuesPlan {
            rows: self.rows.clone(),
            kinds: self.kinds.clone(),
            sequences: self.sequences.clone(),
            one_by_one: self.one_by_one,
        };
        Box::new(Values { plan, next: 0 })
    }
}

impl Operator for Values {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let limit = if self.plan.one_by_one { 1 } else { BATCH_ROWS };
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
