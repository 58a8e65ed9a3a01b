//! Evaluates an uncorrelated subquery first, like PostgreSQL's InitPlan, if a predicate compares a
//! column with its result. The comparison then becomes a join condition that can use an index.
//!
//! The subquery may then fail although no row needs it. The rule therefore records its *consumers*:
//! filtered scans without whose rows the join is empty. They run only after such a failure.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::columns::{ColumnId, ColumnSet, Context, IdPlan, reads_only};
use crate::optimize::is_safe_to_speculate;
use crate::optimize::properties::Properties;
use crate::optimize::walk::{any_operator, for_each_scalar, has_defined_aggregates, has_effects};
use crate::plan::logical::{Op, Subquery};
use crate::plan::physical::{JoinKind, RowSource};

/// Rewrites an Apply below `predicates` as a join of the subquery's single result row with the
/// input. On success, consumes `plan`.
pub fn convert(cx: &Context<'_>, plan: &mut IdPlan, predicates: &[Scalar]) -> Option<IdPlan> {
    let Op::Apply { input, subplan, slots, kind: Subquery::Scalar | Subquery::Array } = &mut plan.op else {
        return None;
    };
    if !slots.is_empty() || !cx.is_enabled(OptimizerRule::InitPlan) {
        return None;
    }
    let result = [*plan.schema.last()?];
    let compares = |row: &Scalar, value: &Scalar| {
        reads_only(row, &input.schema)
            && reads_only(value, &result)
            && !row.is_row_independent()
            && !value.is_row_independent()
    };
    // The join runs the subquery even if the input is empty.
    let is_harmless = || Properties::of(cx, subplan).is_single_row() && !has_effects(subplan);
    let is_lookup = |predicate: &Scalar| match predicate {
        Scalar::Call { function, args, .. } => {
            matches!(args.as_slice(), [a, b] if compares(a, b) || compares(b, a))
                && (function.symbol == "=" || function.comparison().is_some() && is_harmless())
        }
        Scalar::AnyArray { left, operator, array, all: false } => {
            operator.symbol == "=" && compares(left, array)
        }
        _ => false,
    };
    if !predicates.iter().any(|p| !p.is_volatile() && is_lookup(p)) {
        return None;
    }
    let mut consumers = Vec::new();
    if can_fail_cleanly(cx, subplan) {
        find_consumers(cx, input, predicates, &mut consumers);
    }
    // Copies of a plan share their column ids, but may have different predicates.
    cx.subquery_consumers.borrow_mut().entry(result[0]).and_modify(Vec::clear).or_insert(consumers);
    // This leaves a single row as the input of the Apply.
    let input = input.take();
    plan.refresh_schema();
    Some(plan.take().join(JoinKind::Inner, input, Vec::new()))
}

/// Returns whether a subquery can fail, and the statement can go on if it does.
fn can_fail_cleanly(cx: &Context<'_>, subplan: &IdPlan) -> bool {
    let (mut can_fail, mut calls_routines) = (false, false);
    for_each_scalar(subplan, &mut |scalar| {
        can_fail |= !is_safe_to_speculate(scalar);
        calls_routines |= scalar.calls_routines();
    });
    let shares_state = |op: &Op<ColumnId>| match op {
        Op::FunctionScan { sources, .. } => {
            sources.iter().any(|source| matches!(source, RowSource::Routine { .. }))
        }
        _ => matches!(op, Op::CteScan { .. }),
    };
    (can_fail || !Properties::of(cx, subplan).is_single_row())
        && !calls_routines
        && !has_effects(subplan)
        && !has_defined_aggregates(subplan)
        && !any_operator(subplan, shares_state)
}

/// Collects scans of which each must have a row if `plan` has one that satisfies `predicates`. It
/// stops at security barriers, where the error would reveal hidden rows.
fn find_consumers(cx: &Context<'_>, plan: &IdPlan, predicates: &[Scalar], out: &mut Vec<IdPlan>) {
    match &plan.op {
        // The subquery of a policy is below the barrier.
        Op::Scan { table, .. } if table.row_security => {}
        Op::TreeScan { tree, .. } if tree.table.row_security => {}
        Op::Scan { .. } | Op::TreeScan { .. } | Op::SystemScan { .. } => {
            let is_local = |test: &&Scalar| {
                reads_only(test, &plan.schema)
                    && !test.is_volatile()
                    && !test.any(&mut |part| matches!(part, Scalar::Routine { .. } | Scalar::Outer { .. }))
            };
            let scan = plan.clone().filter(predicates.iter().filter(is_local).cloned().collect());
            out.push(super::prune::prune(cx, scan, &ColumnSet::new()));
        }
        Op::Filter { input, predicates: own } => {
            find_consumers(cx, input, &[&own[..], predicates].concat(), out)
        }
        Op::Join { kind: JoinKind::Inner, left, right, on } => {
            let all = [&on[..], predicates].concat();
            find_consumers(cx, left, &all, out);
            find_consumers(cx, right, &all, out);
        }
        Op::Join { kind: JoinKind::Left | JoinKind::Semi | JoinKind::Anti, left: input, .. }
        | Op::Project { input, .. }
        | Op::Apply { input, .. }
        | Op::Conditional { input, .. } => find_consumers(cx, input, predicates, out),
        _ => {}
    }
}
