//! Checks the invariants of logical plans, so that a fault shows in the pass that causes it.

use std::collections::BTreeSet;

use cairn_sql_expr::Scalar;

use super::columns::{ColumnId, IdPlan};
use super::walk;
use crate::plan::logical::Op;

/// Returns the result of a pass. With debug assertions, panics if it is not a valid plan.
pub fn validated(pass: &str, mut plan: IdPlan) -> IdPlan {
    if cfg!(debug_assertions) {
        let mut hidden = BTreeSet::new();
        collect_slots(&plan, &mut hidden);
        if let Err(violation) = check(&mut plan, &hidden) {
            panic!("invalid plan after {pass}: {violation}");
        }
    }
    plan
}

/// Returns the correlation slots that an operator sets for the input with this index.
fn slots_for(op: &Op<ColumnId>, input: usize) -> &[(usize, Scalar)] {
    match (op, input.checked_sub(1)) {
        (Op::Apply { slots, .. } | Op::LateralJoin { slots, .. }, Some(_)) => slots,
        (Op::Conditional { subqueries, .. }, Some(n)) => &subqueries[n].slots,
        (Op::Insert { on_conflict: Some(conflict), .. }, Some(n)) => &conflict.subqueries[n].slots,
        _ => &[],
    }
}

fn collect_slots(plan: &IdPlan, slots: &mut BTreeSet<usize>) {
    for (n, input) in walk::inputs(plan).into_iter().enumerate() {
        slots.extend(slots_for(&plan.op, n).iter().map(|(slot, _)| slot));
        collect_slots(input, slots);
    }
}

/// Checks a plan that must not read the slots `hidden`, which only other operators set.
fn check(plan: &mut IdPlan, hidden: &BTreeSet<usize>) -> Result<(), &'static str> {
    let require = |holds: bool, violation| if holds { Ok(()) } else { Err(violation) };
    let read = plan.input_columns();
    let (inputs, width) = (walk::inputs(plan), plan.schema.len());
    let has = |id: &ColumnId| inputs.iter().any(|input| input.schema.contains(id));
    require(read.iter().all(has), "an operator reads a column that its inputs lack")?;
    let has_width = match &plan.op {
        Op::Values { rows } => rows.iter().all(|row| row.len() == width),
        // A pruned join lists only the columns that are needed.
        Op::Join { .. } => plan.schema.iter().all(has),
        Op::Project { exprs, .. } => exprs.len() == width,
        Op::Aggregate { keys, calls, .. } => keys.len() + calls.len() == width,
        Op::Append { .. } | Op::SetOp { .. } | Op::Recursive { .. } => {
            inputs.iter().all(|input| input.schema.len() == width)
        }
        _ => plan.forwarded_columns().is_none_or(|(columns, appended)| {
            plan.schema.starts_with(&columns) && columns.len() + appended == width
        }),
    };
    require(has_width, "a schema differs from what its operator returns")?;

    let subqueries =
        if matches!(plan.op, Op::Conditional { .. } | Op::Insert { .. }) { inputs.len() - 1 } else { 0 };
    let (mut lacks_subquery, mut lacks_slot) = (false, false);
    walk::for_each_own_scalar(plan, &mut |scalar| {
        lacks_subquery |=
            scalar.any(&mut |part| matches!(part, Scalar::Subquery { index, .. } if *index >= subqueries));
        lacks_slot |=
            scalar.any(&mut |part| matches!(part, Scalar::Outer { slot, .. } if hidden.contains(slot)));
    });
    require(!lacks_subquery, "an expression has a subquery that its operator does not run")?;
    require(!lacks_slot, "an expression reads a slot outside the subplan for which it is set")?;

    let without = |slots: &[(usize, Scalar)]| hidden - &slots.iter().map(|(slot, _)| *slot).collect();
    let hidden: Vec<_> = (0..inputs.len()).map(|n| without(slots_for(&plan.op, n))).collect();
    walk::inputs_mut(plan).into_iter().zip(&hidden).try_for_each(|(input, hidden)| check(input, hidden))
}
