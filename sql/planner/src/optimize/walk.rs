//! Traversal and analysis of logical plans.

use cairn_sql_expr::func::Volatility;
use cairn_sql_expr::{Scalar, SequenceRef, collect_sequences};

use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::{LogicalCte, Op, Plan, Subquery};
use crate::plan::physical::{RowSource, WindowCallee};

macro_rules! inputs {
    ($(#[$doc:meta])* $name:ident $($mut:tt)?) => {
        $(#[$doc])*
        pub fn $name<C>(plan: & $($mut)? Plan<C>) -> Vec<& $($mut)? Plan<C>> {
            match & $($mut)? plan.op {
                Op::Values { .. }
                | Op::Scan { .. }
                | Op::TreeScan { .. }
                | Op::SystemScan { .. }
                | Op::FunctionScan { .. }
                | Op::CteScan { .. } => Vec::new(),
                Op::Filter { input, .. }
                | Op::Project { input, .. }
                | Op::Barrier { input }
                | Op::Aggregate { input, .. }
                | Op::Sort { input, .. }
                | Op::Limit { input, .. }
                | Op::Distinct { input, .. }
                | Op::Window { input, .. }
                | Op::Update { input, .. }
                | Op::Delete { input, .. }
                | Op::Merge { input, .. }
                | Op::LockRows { input, .. } => vec![input],
                Op::Join { left, right, .. }
                | Op::LateralJoin { left, right, .. }
                | Op::SetOp { left, right, .. } => vec![left, right],
                Op::Recursive { first, next, .. } => vec![first, next],
                Op::Apply { input, subplan, .. } => vec![input, subplan],
                Op::Append { inputs } => inputs.into_iter().collect(),
                Op::Insert { input, on_conflict, .. } => {
                    let mut all: Vec<& $($mut)? Plan<C>> = vec![input];
                    let branches = on_conflict.into_iter().flat_map(|conflict| & $($mut)? conflict.subqueries);
                    all.extend(branches.map(|branch| & $($mut)? branch.subplan));
                    all
                }
                Op::Conditional { input, subqueries, .. } => {
                    let mut all: Vec<& $($mut)? Plan<C>> = vec![input];
                    all.extend(subqueries.into_iter().map(|branch| & $($mut)? branch.subplan));
                    all
                }
                Op::With { tables, input } => {
                    let mut all: Vec<_> = tables.into_iter().map(|LogicalCte { plan, .. }| plan).collect();
                    all.push(input);
                    all
                }
            }
        }
    };
}

inputs! {
    /// Returns the inputs and subplans of an operator.
    inputs
}

inputs! {
    /// Like [`inputs()`], with mutable references.
    inputs_mut mut
}

/// Calls `visit` for every scan of CTE `number` in the plan.
pub fn for_each_cte_scan<C>(plan: &mut Plan<C>, number: usize, visit: &mut dyn FnMut(&mut Plan<C>)) {
    if matches!(&plan.op, Op::CteScan { number: n, .. } if *n == number) {
        return visit(plan);
    }
    for input in inputs_mut(plan) {
        for_each_cte_scan(input, number, visit);
    }
}

/// Returns true if `test` holds for any operator of the plan.
pub fn any_operator<C>(plan: &Plan<C>, test: fn(&Op<C>) -> bool) -> bool {
    test(&plan.op) || inputs(plan).into_iter().any(|input| any_operator(input, test))
}

/// Returns the number of operators in a plan.
pub fn count(plan: &Plan) -> usize {
    1 + inputs(plan).into_iter().map(count).sum::<usize>()
}

/// Returns the number of operators on the longest path from the root to a leaf.
pub fn height(plan: &Plan) -> usize {
    1 + inputs(plan).into_iter().map(height).max().unwrap_or(0)
}

/// Returns true if the number of times a plan runs is observable: it calls volatile or blocking
/// functions, locks rows, or modifies them.
pub fn has_effects<C>(plan: &Plan<C>) -> bool {
    let mut volatile = false;
    for_each_scalar(plan, &mut |s| volatile |= s.is_volatile());
    volatile || has_operator_effects(plan)
}

/// Returns whether a plan reads tables and calls functions whose effects may survive a failure of
/// the statement, such as `setval` or `pg_advisory_lock`.
pub fn reads_with_side_effects(plan: &Plan) -> bool {
    let mut has_effects = any_operator(plan, |op| match op {
        Op::FunctionScan { sources, .. } => sources.iter().any(RowSource::is_blocking),
        _ => false,
    });
    for_each_scalar(plan, &mut |scalar| has_effects |= scalar.is_volatile());
    has_effects
        && any_operator(plan, |op| {
            matches!(op, Op::Scan { .. } | Op::TreeScan { .. } | Op::Insert { on_conflict: Some(_), .. })
        })
}

/// Returns whether a plan calls `setval`, which a rollback does not undo, or `nextval` on a
/// sequence that is known only at run time, which revalidation cannot check.
pub fn needs_fresh_privileges(plan: &Plan) -> bool {
    fn is_affected(scalar: &Scalar) -> bool {
        let Scalar::Call { function, args, .. } = scalar else { return false };
        if function.name != "nextval" {
            return function.name == "setval";
        }
        let mut calls = Vec::new();
        collect_sequences(scalar, &mut calls);
        let has_volatile_argument = args.iter().any(Scalar::is_volatile);
        has_volatile_argument || calls.first().and_then(SequenceRef::constant).is_none()
    }
    let mut found = false;
    for_each_scalar(plan, &mut |scalar| found |= scalar.any(&mut is_affected));
    found
}

fn has_operator_effects<C>(plan: &Plan<C>) -> bool {
    let waits = |source: &RowSource| match source {
        RowSource::Routine { called, .. } => called.volatility() == Volatility::Volatile,
        _ => source.is_blocking(),
    };
    let own = match &plan.op {
        Op::LockRows { .. } => true,
        op if modifies_rows(op) => true,
        Op::FunctionScan { sources, .. } => sources.iter().any(waits),
        _ => false,
    };
    own || inputs(plan).into_iter().any(has_operator_effects)
}

/// Returns true if a plan uses user-defined aggregates. As in PostgreSQL, they are planned as if
/// their functions had no side effects, although they may.
pub fn has_defined_aggregates<C>(plan: &Plan<C>) -> bool {
    let own = match &plan.op {
        Op::Aggregate { calls, .. } => {
            calls.iter().any(|call| matches!(call.function, AggregateFunction::UserDefined(_)))
        }
        Op::Window { calls, .. } => {
            calls.iter().any(|call| matches!(call.function, WindowCallee::UserAggregate(_)))
        }
        _ => false,
    };
    own || inputs(plan).into_iter().any(has_defined_aggregates)
}

/// Returns true if an operator modifies rows.
pub fn modifies_rows<C>(op: &Op<C>) -> bool {
    matches!(op, Op::Insert { .. } | Op::Update { .. } | Op::Delete { .. } | Op::Merge { .. })
}

/// Returns the first correlation slot that a plan does not use.
pub fn first_free_slot(plan: &Plan) -> usize {
    let mut free = 0;
    for_each_scalar(plan, &mut |scalar| {
        scalar.any(&mut |part| {
            if let Scalar::Outer { slot, .. } = part {
                free = free.max(slot + 1);
            }
            false
        });
    });
    free
}

/// Calls `visit` for each expression of the plan and its inputs.
pub fn for_each_scalar<C>(plan: &Plan<C>, visit: &mut impl FnMut(&Scalar)) {
    for_each_own_scalar(plan, visit);
    for input in inputs(plan) {
        for_each_scalar(input, visit);
    }
}

/// Calls `visit` for each expression of the plan's root operator.
pub fn for_each_own_scalar<C>(plan: &Plan<C>, visit: &mut impl FnMut(&Scalar)) {
    match &plan.op {
        Op::Values { rows } => rows.iter().flatten().for_each(&mut *visit),
        Op::FunctionScan { sources, .. } => {
            sources.iter().flat_map(|source| source.scalars()).for_each(&mut *visit);
        }
        Op::Filter { predicates, .. } => predicates.iter().for_each(&mut *visit),
        Op::Project { exprs, .. } => exprs.iter().for_each(&mut *visit),
        Op::Join { on, .. } => on.iter().for_each(&mut *visit),
        Op::LateralJoin { slots, on, .. } => {
            slots.iter().map(|(_, s)| s).chain(on).for_each(&mut *visit);
        }
        Op::Apply { slots, kind, .. } => {
            slots.iter().for_each(|(_, s)| visit(s));
            if let Subquery::Quantified { left, .. } = kind {
                visit(left);
            }
        }
        Op::Conditional { subqueries, value, .. } => {
            subqueries.iter().flat_map(|b| &b.slots).for_each(|(_, s)| visit(s));
            visit(value);
        }
        Op::Aggregate { keys, calls, .. } => {
            keys.iter().for_each(&mut *visit);
            for call in calls {
                call.scalars().for_each(&mut *visit);
            }
        }
        Op::Sort { keys, .. } => keys.iter().for_each(|k| visit(&k.expr)),
        Op::Limit { limit, offset, ties, .. } => limit.iter().chain(offset).chain(ties).for_each(&mut *visit),
        Op::Distinct { on, .. } => on.iter().for_each(&mut *visit),
        Op::Window { partition, order, calls, .. } => {
            partition.iter().chain(order.iter().map(|key| &key.expr)).for_each(&mut *visit);
            calls.iter().flat_map(|call| call.scalars()).for_each(&mut *visit);
        }
        Op::Insert { values, on_conflict, returning, .. } => {
            values.iter().chain(returning.iter().flatten()).for_each(&mut *visit);
            if let Some(conflict) = on_conflict {
                conflict.assignments.iter().map(|a| &a.value).chain(&conflict.filter).for_each(&mut *visit);
                conflict.subqueries.iter().flat_map(|b| &b.slots).for_each(|(_, s)| visit(s));
            }
        }
        Op::Update { assignments, returning, .. } => {
            assignments.iter().map(|a| &a.value).chain(returning.iter().flatten()).for_each(&mut *visit);
        }
        Op::Delete { returning, .. } => returning.iter().flatten().for_each(&mut *visit),
        Op::Merge { clauses, returning, .. } => {
            clauses.iter().flat_map(|c| c.scalars()).chain(returning.iter().flatten()).for_each(&mut *visit);
        }
        Op::Scan { .. }
        | Op::TreeScan { .. }
        | Op::SystemScan { .. }
        | Op::Barrier { .. }
        | Op::Append { .. }
        | Op::SetOp { .. }
        | Op::Recursive { .. }
        | Op::With { .. }
        | Op::CteScan { .. }
        | Op::LockRows { .. } => {}
    }
}
