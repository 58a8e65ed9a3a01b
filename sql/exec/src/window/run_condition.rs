//! Run conditions: a filter such as `row_number() <= n` ends a window without partitions at the
//! first row that exceeds the bound, because no later row can satisfy it. The remaining input is
//! then neither read nor locked. PostgreSQL uses the same term.

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_expr::func::{Comparison, WindowKind};
use cairn_sql_expr::{Program, Scalar};
use cairn_sql_planner::plan::physical::{Node, Op, WindowCallee};
use cairn_sql_types::Result;
use cairn_sql_types::batch::Batch;

use crate::{Context, ExecState, Operator, Plan, PlanRef};

/// Ends its input after the first batch whose last row fails `column comparison bound`.
struct RunConditionPlan {
    input: Arc<dyn Plan>,
    column: usize,
    comparison: Comparison,
    bound: Program,
}

struct RunCondition {
    plan: Arc<RunConditionPlan>,
    /// `None` once a row has failed.
    input: Option<Box<dyn Operator>>,
}

/// Adds the run conditions that `predicate` implies to `plan`, the compiled form of `node`. The
/// caller must still filter the rows.
pub fn with_run_conditions(mut plan: PlanRef, node: &Node, predicate: &Scalar) -> Result<PlanRef> {
    if let Scalar::And(items) = predicate {
        return items.iter().try_fold(plan, |plan, item| with_run_conditions(plan, node, item));
    }
    let Scalar::Call { function, args, .. } = predicate else { return Ok(plan) };
    let (column, comparison, bound) = match (&args[..], function.comparison()) {
        ([Scalar::Column { index, .. }, bound], Some(comparison)) => (*index, comparison, bound),
        ([bound, Scalar::Column { index, .. }], Some(comparison)) => (*index, comparison.commuted(), bound),
        _ => return Ok(plan),
    };
    let comparison = if comparison == Comparison::Eq { Comparison::Le } else { comparison };
    if comparison.or_equal() == Comparison::Le
        && is_ascending(node, column)
        && bound.is_row_independent()
        && !bound.is_volatile()
    {
        let bound = Program::compile(bound)?;
        plan.plan = Arc::new(Arc::new(RunConditionPlan { input: plan.plan, column, comparison, bound }));
    }
    Ok(plan)
}

/// Returns whether a column is the result of a window function that never decreases.
fn is_ascending(node: &Node, column: usize) -> bool {
    let Op::Window { input, partition, calls, .. } = &node.op else { return false };
    let Some(call) = column.checked_sub(input.schema.len()) else { return is_ascending(input, column) };
    partition.is_empty()
        && matches!(&calls[call].function, WindowCallee::Function(function)
            if matches!(function.kind, WindowKind::RowNumber | WindowKind::Rank | WindowKind::DenseRank))
}

impl Plan for Arc<RunConditionPlan> {
    fn open(&self, exec_state: &ExecState) -> Box<dyn Operator> {
        let mut input = self.input.open(exec_state);
        input.set_demand(1);
        Box::new(RunCondition { plan: self.clone(), input: Some(input) })
    }
}

impl Operator for RunCondition {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(input) = &mut self.input else { return Ok(None) };
            let Some(batch) = input.next(cx).await? else { return Ok(None) };
            // The filter reports an error of the bound, if a row reaches that condition.
            if let Some(last) = batch.len().checked_sub(1)
                && let Some(value) = batch.columns[self.plan.column].get(batch.physical(last)).as_i64()
                && let Some(bound) =
                    self.plan.bound.eval_row(cx.eval, &[]).ok().and_then(|bound| bound.as_i64())
                && !self.plan.comparison.holds(value.cmp(&bound))
            {
                self.input = None;
            }
            Ok(Some(batch))
        })
    }
}
