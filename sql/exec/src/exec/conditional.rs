//! Expressions whose subqueries run only where evaluation comes to them (CASE, COALESCE, AND, OR), and those that call
//! users' routines.

use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::apply::{Once, Portions, Subquery};
use super::scan::read_row;
use super::{Context, Meters, Operator, Plan, PlanRef};
use crate::Result;
use crate::batch::{Batch, Column};
use crate::expr::Program;
use crate::expr::course::{Course, Wanted};
use crate::types::Datum;

/// An expression with its subqueries; its value is appended to each row.
pub struct ConditionalPlan {
    /// Input.
    pub input: PlanRef,
    /// Subqueries, which the expression has by number.
    pub subqueries: Vec<Subquery>,
    /// As for [`super::apply::ApplyPlan`].
    pub one_by_one: bool,
    /// The expression.
    pub value: Program,
}

struct Conditional {
    plan: Arc<ConditionalPlan>,
    meters: Meters,
    input: Portions,
    once: Vec<Once>,
}

impl Plan for Arc<ConditionalPlan> {
    fn open(&self, meters: &Meters) -> Box<dyn Operator> {
        Box::new(Conditional {
            plan: self.clone(),
            meters: meters.clone(),
            input: Portions::new(self.input.open(meters), self.one_by_one),
            once: self.subqueries.iter().map(|_| None).collect(),
        })
    }
}

/// An expression's value for a row, whose subqueries run where evaluation comes to them.
pub async fn evaluate(
    expression: &Program,
    subqueries: &[Subquery],
    once: &mut [Once],
    row: &[Datum],
    meters: &Meters,
    cx: &mut Context<'_>,
) -> Result<Datum> {
    let course = Arc::new(Course::default());
    loop {
        cx.eval.reserve_sequences(expression.sequences(), 1).await?;
        course.begin();
        // Subqueries may have expressions of this kind themselves.
        cx.eval.course = Some(course.clone());
        let value = expression.eval_row(cx.eval, row);
        cx.eval.course = None;
        course.meet(match course.wanted() {
            None => return value,
            Some(Wanted::Subquery { number, left }) => {
                subqueries[number].value(&mut once[number], left, row, meters, cx).await?
            }
            Some(Wanted::Routine(called, args)) => cx.call(called, args).await?,
        });
    }
}

impl Operator for Conditional {
    fn next<'a>(&'a mut self, cx: &'a mut Context<'_>) -> BoxFuture<'a, Result<Option<Batch>>> {
        Box::pin(async move {
            let Some(mut batch) = self.input.next(cx).await? else { return Ok(None) };
            let mut column = Column::new(self.plan.value.ty().kind, batch.rows);
            let mut row = Vec::new();
            let Conditional { plan, meters, once, .. } = self;
            for i in 0..batch.rows {
                read_row(&batch, i, &mut row);
                let value = evaluate(&plan.value, &plan.subqueries, once, &row, meters, cx).await?;
                column.push(&value);
            }
            batch.columns.push(Arc::new(column));
            Ok(Some(batch))
        })
    }
}
