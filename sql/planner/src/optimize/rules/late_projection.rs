//! Evaluates the select list after ORDER BY and LIMIT, so that its subqueries and function calls
//! run only for the rows that are returned. Whatever the sort keys depend on stays below the sort.
//!
//! Side effects follow the sort also without a LIMIT, because a cursor may fetch only some rows.
//! As in PostgreSQL, a cursor postpones all calls of user-defined functions in this way.

use cairn_sql_catalog::settings::OptimizerRule;

use crate::optimize::columns::{ColumnSet, Context, IdPlan};
use crate::optimize::walk::{for_each_own_scalar, has_effects, inputs, inputs_mut};
use crate::plan::logical::Op;

/// Applies the rule to every LIMIT and ORDER BY in a plan.
pub fn apply(cx: &Context<'_>, plan: IdPlan) -> IdPlan {
    let mut plan = plan.map_inputs(cx, |_, input| apply(cx, input));
    if !cx.is_enabled(OptimizerRule::LateProjection) {
        return plan;
    }
    if let Op::Project { input, .. } | Op::LockRows { input, .. } = &plan.op
        && matches!(&input.op, Op::Sort { input, .. } if has_late_columns(cx, input))
    {
        return plan.map_inputs(cx, |_, sort| {
            let mut lifter = Lifter::default();
            let sort = lifter.lift(cx, sort);
            lifter.restore(cx, sort)
        });
    }
    let Op::Limit { input, offset, .. } = &plan.op else { return plan };
    if !has_expensive_columns(input) {
        return plan;
    }
    let has_offset = offset.is_some();
    let mut lifter = Lifter { pinned: plan.input_columns(), ..Lifter::default() };
    plan = plan.map_inputs(cx, |_, input| lifter.lift(cx, input));
    // As in PostgreSQL, side effects also happen for the rows that OFFSET skips.
    if has_offset && lifter.lifted.iter().any(has_own_effects) {
        return plan.map_inputs(cx, |_, input| lifter.restore(cx, input));
    }
    lifter.restore(cx, plan)
}

#[derive(Default)]
struct Lifter {
    /// Columns that the operators that stay in place read.
    pinned: ColumnSet,
    /// The removed operators from top to bottom, without their inputs.
    lifted: Vec<IdPlan>,
    /// Whether the traversal has passed a sort.
    is_sorted: bool,
    /// Whether side effects must happen for all rows from here on. That is so in a subquery below
    /// the sort, and below windows and DISTINCT ON.
    keeps_effects: bool,
}

impl Lifter {
    /// Removes the operators that can run later from the top of a plan.
    fn lift(&mut self, cx: &Context<'_>, mut plan: IdPlan) -> IdPlan {
        let is_projection = matches!(plan.op, Op::Project { .. });
        self.keeps_effects |= is_projection && self.is_sorted;
        let can_lift = match &plan.op {
            Op::Sort { .. } => {
                self.is_sorted = true;
                false
            }
            Op::Project { input, .. } | Op::Apply { input, .. } | Op::Conditional { input, .. } => {
                let is_pinned =
                    plan.schema.iter().any(|id| self.pinned.contains(id) && !input.schema.contains(id));
                !(is_pinned || self.keeps_effects && has_own_effects(&plan))
            }
            Op::Distinct { on, .. } if on.is_empty() => return plan,
            Op::Window { .. } | Op::Distinct { .. } => {
                self.keeps_effects = true;
                false
            }
            _ => return plan,
        };
        if can_lift {
            let input = inputs_mut(&mut plan)[0].take();
            self.lifted.push(plan);
            return self.lift(cx, input);
        }
        if is_projection {
            return plan;
        }
        self.pinned.extend(plan.input_columns());
        plan.map_inputs(cx, |n, input| if n == 0 { self.lift(cx, input) } else { input })
    }

    /// Puts the removed operators on top of a plan.
    fn restore(&mut self, cx: &Context<'_>, mut plan: IdPlan) -> IdPlan {
        while let Some(parent) = self.lifted.pop() {
            plan = match parent.op {
                Op::Project { exprs, .. } => plan.extend(cx, parent.schema.into_iter().zip(exprs)),
                _ => parent.map_inputs(cx, |n, input| if n == 0 { plan.take() } else { input }),
            };
        }
        plan
    }
}

fn has_expensive_columns(plan: &IdPlan) -> bool {
    match &plan.op {
        Op::Apply { .. } | Op::Conditional { .. } => true,
        Op::Project { input, .. }
        | Op::Sort { input, .. }
        | Op::Window { input, .. }
        | Op::Distinct { input, .. } => has_own_effects(plan) || has_expensive_columns(input),
        _ => false,
    }
}

fn has_late_columns(cx: &Context<'_>, plan: &IdPlan) -> bool {
    match &plan.op {
        Op::Conditional { value, .. } if cx.settings.is_cursor && value.calls_routines() => true,
        Op::Apply { input, .. } | Op::Conditional { input, .. } => {
            has_own_effects(plan) || has_late_columns(cx, input)
        }
        _ => false,
    }
}

/// Returns true if the root operator or one of its subqueries has side effects.
fn has_own_effects(plan: &IdPlan) -> bool {
    let mut is_volatile = false;
    for_each_own_scalar(plan, &mut |scalar| is_volatile |= scalar.is_volatile());
    is_volatile || inputs(plan).into_iter().skip(1).any(has_effects)
}
