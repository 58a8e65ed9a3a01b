//! Evaluates calls of stable user-defined functions once, before the plan starts.
//!
//! The planner puts each call into an operator that runs for every row, so
//! `tenant = current_tenant()` cannot be an index condition. If a filter compares a row with such a
//! call, and the call does not depend on the row, this pass replaces it with a slot of the
//! execution context. Column pruning then removes the operator.
//!
//! An operand that may fail, such as `now() - $1`, also gets a slot if its comparison could not
//! cross a security barrier otherwise. Its error then reveals nothing about the hidden rows.
//!
//! The function runs even if no row reaches the filter. It also does in PostgreSQL, which calls it
//! to estimate the comparison. Calls inside CASE stay where they are.

use std::borrow::Cow;
use std::sync::Arc;

use cairn_sql_expr::func::Volatility;
use cairn_sql_expr::{EvalContext, Scalar};
use cairn_sql_types::{Datum, TypeKind};

use super::PlanSettings;
use super::logical::{Op, Plan};
use super::physical::{CteTiming, RowSource};
use crate::optimize::cost::Estimator;
use crate::optimize::leakproof::{cannot_fail, evaluates_operands_first, is_leakproof};
use crate::optimize::walk;

/// Rewrites the filters of a plan. Returns the new slots, numbered from `first_slot`, with the
/// expressions that the executor must store in them.
pub(super) fn hoist_stable_calls(plan: &mut Plan, first_slot: usize) -> Vec<(usize, Scalar)> {
    let (mut has_calls, mut changes_results) = (false, false);
    walk::for_each_scalar(plan, &mut |scalar| {
        has_calls |= scalar.calls_routines();
        changes_results |= scalar.any(&mut |part| match part {
            Scalar::Routine { called, .. } => called.volatility() == Volatility::Volatile,
            Scalar::Call { function, .. } => function.name == "set_config",
            _ => false,
        });
    });
    let mut hoisted = HoistedCalls { first_slot, values: Vec::new(), meets_barrier: false };
    // A statement that changes a setting may expect a stable function to see the change.
    if (has_calls || walk::any_operator(plan, |op| matches!(op, Op::Barrier { .. })))
        && !changes_results
        && !runs_other_statements(plan)
    {
        hoisted.rewrite_plan(plan);
    }
    (first_slot..).zip(hoisted.values).collect()
}

struct HoistedCalls {
    first_slot: usize,
    values: Vec<Scalar>,
    /// True if a barrier stops the current predicate unless its operands cannot fail.
    meets_barrier: bool,
}

impl HoistedCalls {
    fn rewrite_plan(&mut self, plan: &mut Plan) {
        if let Op::Filter { input, predicates } = &mut plan.op
            && !has_guard(predicates)
        {
            let definitions = column_definitions(input);
            for predicate in predicates {
                let (mut rewritten, count) = (predicate.clone(), self.values.len());
                rewritten.substitute(&definitions);
                self.meets_barrier = is_leakproof(predicate) && meets_barrier(predicate, input);
                if !rewritten.calls_routines() && !self.meets_barrier {
                    continue;
                }
                self.rewrite_condition(&mut rewritten);
                match rewritten.calls_routines() {
                    true => self.values.truncate(count),
                    false => *predicate = rewritten,
                }
            }
        }
        walk::inputs_mut(plan).into_iter().for_each(|input| self.rewrite_plan(input));
    }

    fn rewrite_condition(&mut self, condition: &mut Scalar) {
        if let Some(inlined) = condition.inline_let() {
            *condition = inlined;
        }
        let tests_row = condition.ty().kind == TypeKind::Bool && !condition.is_row_independent();
        match condition {
            Scalar::And(items) | Scalar::Or(items) if has_guard(items) => {}
            Scalar::And(_) | Scalar::Or(_) | Scalar::Not(_) => {
                condition.children_mut().into_iter().for_each(|item| self.rewrite_condition(item));
            }
            Scalar::Call { .. } | Scalar::InList { .. } | Scalar::AnyArray { .. } if tests_row => {
                condition.children_mut().into_iter().for_each(|operand| self.rewrite_operand(operand));
            }
            _ => {}
        }
    }

    fn rewrite_operand(&mut self, operand: &mut Scalar) {
        let is_correlated = operand.any(&mut |part| matches!(part, Scalar::Outer { .. }));
        let is_wanted = operand.calls_routines() || self.meets_barrier && !cannot_fail(operand);
        if !is_wanted || !operand.is_row_independent() || is_correlated || operand.is_volatile() {
            return;
        }
        let known = self.values.iter().position(|value| value.is_same(operand));
        let position = known.unwrap_or_else(|| {
            self.values.push(operand.clone());
            self.values.len() - 1
        });
        *operand = Scalar::Outer { slot: self.first_slot + position, ty: operand.ty() };
    }
}

fn meets_barrier(predicate: &Scalar, plan: &Plan) -> bool {
    matches!(&plan.op, Op::Barrier { input } if !evaluates_operands_first(predicate, input))
        || walk::inputs(plan).into_iter().any(|input| meets_barrier(predicate, input))
}

/// Returns settings in which estimates know the values of those `slots` that call no routine.
pub(super) fn with_slot_values<'s>(
    settings: &'s PlanSettings,
    slots: &[(usize, Scalar)],
) -> Cow<'s, PlanSettings> {
    let (Some(values), Some((last, _))) = (&settings.values, slots.last()) else {
        return Cow::Borrowed(settings);
    };
    let (mut outer, estimator) = (vec![Datum::Null; last + 1], Estimator { row: None, values: Some(values) });
    for (slot, value) in slots.iter().filter(|(_, value)| !value.calls_routines()) {
        outer[*slot] = estimator.value(value).unwrap_or(Datum::Null);
    }
    Cow::Owned(PlanSettings {
        values: Some(Arc::new(EvalContext { outer, ..(**values).clone() })),
        ..settings.clone()
    })
}

/// Returns whether one operand of AND or OR can decide it for all rows, as in
/// `$1 IS NULL OR id = f($1)`. The calls in the other operands must then not run unconditionally.
fn has_guard(operands: &[Scalar]) -> bool {
    operands.iter().any(Scalar::is_row_independent)
}

/// Returns an equivalent expression for each output column: the call that computes it, or else a
/// reference to the column itself.
fn column_definitions(plan: &Plan) -> Vec<Scalar> {
    let mut definitions = match &plan.op {
        Op::Conditional { input, .. } | Op::Apply { input, .. } | Op::Filter { input, .. } => {
            column_definitions(input)
        }
        _ => Vec::new(),
    };
    if let Op::Conditional { subqueries, value, .. } = &plan.op
        && subqueries.is_empty()
        && !value.is_volatile()
    {
        let mut value = value.clone();
        value.substitute(&definitions);
        definitions.push(value);
    }
    let rest = plan.schema.iter().enumerate().skip(definitions.len());
    definitions.extend(rest.map(|(index, column)| Scalar::Column { index, ty: column.ty }));
    definitions
}

/// Returns whether a plan runs rule actions, or volatile functions in FROM.
fn runs_other_statements(plan: &Plan) -> bool {
    let own = match &plan.op {
        Op::With { tables, .. } => tables.iter().any(|cte| matches!(cte.timing, CteTiming::Before | CteTiming::After)),
        Op::FunctionScan { sources, .. } => sources.iter().any(
            |source| matches!(source, RowSource::Routine { called, .. } if called.volatility() == Volatility::Volatile),
        ),
        _ => false,
    };
    own || walk::inputs(plan).into_iter().any(runs_other_statements)
}
