//! Evaluates expressions whose subqueries must run lazily (inside CASE, COALESCE, AND or OR), and
//! expressions that call user-defined routines.
//!
//! Expression evaluation is synchronous, but subqueries and routines are asynchronous. When
//! evaluation reaches one, it stops and records a request in a [`EvalMemo`]. This operator computes
//! the result, saves it there, and restarts the evaluation.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::Program;
use cairn_sql_expr::memo::{EvalMemo, EvalRequest};
use cairn_sql_types::batch::{Batch, Column};
use cairn_sql_types::{Datum, Result};

use super::apply::{CachedSubqueryResult, InputReader, Subquery};
use crate::scan::prefetch::{PrefetchProgress, prefetch_correlated};
use crate::scan::read_row;
use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// Appends to each row the value of an expression with lazily evaluated subqueries.
pub struct ConditionalPlan {
    pub input: PlanRef,
    /// The subqueries, which the expression references by position.
    pub subqueries: Vec<Subquery>,
    /// Whether to return one row per batch. See [`super::apply::ApplyPlan`].
    pub row_at_a_time: bool,
    /// Whether it is observable when a row is evaluated, for example because a subquery locks rows.
    pub has_effects: bool,
    pub value: Program,
}

struct Conditional {
    plan: Arc<ConditionalPlan>,
    exec_state: ExecState,
    input: InputReader,
    cached_results: Vec<CachedSubqueryResult>,
}

impl Plan for Arc<ConditionalPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        Box::new(Conditional {
            plan: self.clone(),
            exec_state: exec_state.clone(),
            input: InputReader::new(self.input.open(exec_state), self.row_at_a_time)
                .for_subqueries(&self.subqueries),
            cached_results: self.subqueries.iter().map(|_| None).collect(),
        })
    }
}

/// Evaluates an expression for one row, and runs each subquery or routine only if evaluation
/// reaches it.
pub async fn evaluate(
    expression: &Program,
    subqueries: &[Subquery],
    cached: &mut [CachedSubqueryResult],
    row: &[Datum],
    exec_state: &ExecState,
    cx: &mut Context<'_>,
) -> Result<Datum> {
    evaluate_in_batch((expression, subqueries), cached, row, None, exec_state, cx).await
}

/// Like [`evaluate`]. `upcoming` is the batch, the position of `row` in it, and the progress of each
/// subquery. One that searches all buckets prefetches for the later rows once it is reached.
async fn evaluate_in_batch(
    (expression, subqueries): (&Program, &[Subquery]),
    cached: &mut [CachedSubqueryResult],
    row: &[Datum],
    mut upcoming: Option<(&Batch, usize, &mut [PrefetchProgress])>,
    exec_state: &ExecState,
    cx: &mut Context<'_>,
) -> Result<Datum> {
    let memo = Arc::new(EvalMemo::default());
    loop {
        cx.eval.reserve_sequences(expression.sequences(), 1).await?;
        memo.rewind();
        // Install the memo only during evaluation, because a subquery may contain such expressions
        // too.
        cx.eval.memo = Some(memo.clone());
        let value = expression.eval_row(cx.eval, row);
        cx.eval.memo = None;
        memo.save(match memo.take_request() {
            None => return value,
            Some(EvalRequest::Subquery { number, left }) => {
                let Subquery { lookups, slots, .. } = &subqueries[number];
                let spans_buckets = lookups.iter().any(|lookup| lookup.spans_buckets);
                if let Some((batch, at, progress)) = &mut upcoming
                    && spans_buckets
                    && progress[number].is_due(*at, cx.txn)
                {
                    let end =
                        Box::pin(prefetch_correlated(cx, (&lookups[..], &slots[..]), batch, *at)).await?;
                    progress[number].end = end;
                }
                subqueries[number].evaluate(&mut cached[number], left, row, exec_state, cx).await?
            }
            Some(EvalRequest::Routine(called, args)) => cx.call(called, args).await?,
        });
    }
}

impl Operator for Conditional {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(mut batch) = self.input.next(cx).await? else { return Ok(None) };
            let mut column = Column::new(self.plan.value.ty().kind, batch.rows);
            let mut row = Vec::new();
            let Conditional { plan, exec_state, cached_results, .. } = self;
            let mut progress = Vec::from_iter(plan.subqueries.iter().map(|_| PrefetchProgress::default()));
            for i in 0..batch.rows {
                read_row(&batch, i, &mut row);
                let (source, upcoming) =
                    ((&plan.value, &plan.subqueries[..]), Some((&batch, i, &mut progress[..])));
                let value = evaluate_in_batch(source, cached_results, &row, upcoming, exec_state, cx).await?;
                column.push(&value);
            }
            batch.columns.push(Arc::new(column));
            Ok(Some(batch))
        })
    }

    fn set_demand(&mut self, rows: usize) {
        self.input.set_demand(rows, self.plan.has_effects);
    }
}
