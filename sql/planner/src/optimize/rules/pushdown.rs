//! Predicate pushdown: moves each predicate as close to the table scans as it can go without
//! changing the result.
//!
//! This pass also converts subqueries to semi-joins and InitPlans, and reduces a left join to an
//! inner join if a predicate rejects NULLs.

use cairn_sql_expr::Scalar;

use super::{init_plan, semijoin, simplify};
use crate::optimize::leakproof::is_leakproof;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::JoinKind;

/// Pushes `predicates`, and every filter inside the plan, down into the plan.
pub fn push_down(plan: Plan, predicates: Vec<Scalar>) -> Plan {
    let Plan { op, schema } = plan;
    let filtered = |op: Op, rest: Vec<Scalar>| Plan { op, schema: schema.clone() }.filter(rest);
    match op {
        Op::Filter { input, predicates: own } => {
            let all = simplify::normalize_conjuncts(own).chain(predicates).collect();
            push_down(*input, all)
        }
        Op::Project { input, exprs } => {
            // A predicate that reads a volatile column stays above the projection.
            let is_volatile: Vec<bool> = exprs.iter().map(Scalar::is_volatile).collect();
            let (mut below, above): (Vec<Scalar>, Vec<Scalar>) = predicates.into_iter().partition(|p| {
                let mut can_push = !p.is_volatile();
                p.for_each_column(&mut |i| can_push &= !is_volatile[i]);
                can_push
            });
            below.iter_mut().for_each(|p| p.substitute(&exprs));
            let input = Box::new(push_down(*input, below));
            filtered(Op::Project { input, exprs }, above)
        }
        Op::Barrier { input } => {
            let (below, above) = predicates.into_iter().partition(is_leakproof);
            // Predicates are evaluated in order, so the non-leakproof ones run after those inside
            // the barrier.
            push_down(*input, below).filter(above)
        }
        Op::Join { kind, left, right, on } => push_into_join(kind, *left, *right, on, predicates, schema),
        Op::LateralJoin { kind, left, right, slots, on } => {
            let width = left.schema.len();
            let (below, above) =
                predicates.into_iter().partition(|p| within_columns(p, 0, width) && !p.is_volatile());
            let left = Box::new(push_down(*left, below));
            let right = Box::new(push_down(*right, Vec::new()));
            filtered(Op::LateralJoin { kind, left, right, slots, on }, above)
        }
        Op::Apply { input, subplan, slots, kind } => {
            let width = input.schema.len();
            let (below, above): (Vec<Scalar>, Vec<Scalar>) =
                predicates.into_iter().partition(|p| within_columns(p, 0, width) && !p.is_volatile());
            match semijoin::convert(*input, *subplan, slots, kind, above, &schema) {
                Ok((plan, above)) => {
                    // Push all remaining predicates into the new join, including those that would
                    // have gone below the Apply.
                    let all = below.into_iter().chain(above).collect();
                    push_down(plan, all)
                }
                Err(parts) => {
                    let (input, subplan, slots, kind, above) = *parts;
                    if init_plan::is_init_plan_candidate(&kind, &slots, &above, width) {
                        let all = below.into_iter().chain(above).collect();
                        return push_down(init_plan::join_with_init_plan(input, subplan, kind, schema), all);
                    }
                    let input = Box::new(push_down(input, below));
                    let subplan = Box::new(push_down(subplan, Vec::new()));
                    filtered(Op::Apply { input, subplan, slots, kind }, above)
                }
            }
        }
        Op::Conditional { input, mut subqueries, value } => {
            let width = input.schema.len();
            let (below, above) =
                predicates.into_iter().partition(|p| within_columns(p, 0, width) && !p.is_volatile());
            let input = Box::new(push_down(*input, below));
            for branch in &mut subqueries {
                let subplan = std::mem::replace(&mut branch.subplan, Plan::single_row());
                branch.subplan = push_down(subplan, Vec::new());
            }
            filtered(Op::Conditional { input, subqueries, value }, above)
        }
        Op::Aggregate { input, keys, calls, empty_sets } => {
            // A group that exists without input rows can only be filtered above the aggregation.
            let groups_need_rows = !keys.is_empty() && empty_sets.is_empty();
            let (mut below, above): (Vec<Scalar>, Vec<Scalar>) = predicates
                .into_iter()
                .partition(|p| groups_need_rows && within_columns(p, 0, keys.len()) && !p.is_volatile());
            below.iter_mut().for_each(|p| p.substitute(&keys));
            let input = Box::new(push_down(*input, below));
            filtered(Op::Aggregate { input, keys, calls, empty_sets }, above)
        }
        Op::Sort { input, keys } => {
            let input = Box::new(push_down(*input, predicates));
            Plan { op: Op::Sort { input, keys }, schema }
        }
        Op::Distinct { input, on } if on.is_empty() => {
            let input = Box::new(push_down(*input, predicates));
            Plan { op: Op::Distinct { input, on }, schema }
        }
        Op::Distinct { input, on } => {
            let input = Box::new(push_down(*input, Vec::new()));
            filtered(Op::Distinct { input, on }, predicates)
        }
        Op::Limit { input, limit, offset, ties } => {
            let input = Box::new(push_down(*input, Vec::new()));
            filtered(Op::Limit { input, limit, offset, ties }, predicates)
        }
        Op::Append { inputs } => {
            let inputs = inputs.into_iter().map(|input| push_down(input, predicates.clone())).collect();
            Plan { op: Op::Append { inputs }, schema }
        }
        Op::SetOp { left, right, except, all } => {
            let left = Box::new(push_down(*left, Vec::new()));
            let right = Box::new(push_down(*right, Vec::new()));
            filtered(Op::SetOp { left, right, except, all }, predicates)
        }
        Op::Window { input, partition, order, calls } => {
            // Push only predicates on PARTITION BY columns, which keep or remove whole partitions.
            let (below, above) = predicates
                .into_iter()
                .partition(|p| !p.is_volatile() && uses_only(p, &partition) && !p.is_row_independent());
            let input = Box::new(push_down(*input, below));
            filtered(Op::Window { input, partition, order, calls }, above)
        }
        Op::Recursive { number, first, next, distinct } => {
            let first = Box::new(push_down(*first, Vec::new()));
            let next = Box::new(push_down(*next, Vec::new()));
            filtered(Op::Recursive { number, first, next, distinct }, predicates)
        }
        Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
            let input = Box::new(push_down(*input, Vec::new()));
            let on_conflict =
                on_conflict.map(|conflict| conflict.map_plans(|plan| push_down(plan, Vec::new())));
            Plan { op: Op::Insert { table, input, values, on_conflict, returning, view_checks }, schema }
        }
        Op::Update { table, input, assignments, returning, view_checks } => {
            let input = Box::new(push_down(*input, Vec::new()));
            Plan { op: Op::Update { table, input, assignments, returning, view_checks }, schema }
        }
        Op::Delete { table, input, returning } => {
            let input = Box::new(push_down(*input, Vec::new()));
            Plan { op: Op::Delete { table, input, returning }, schema }
        }
        Op::Merge { table, input, clauses } => {
            let input = Box::new(push_down(*input, Vec::new()));
            Plan { op: Op::Merge { table, input, clauses }, schema }
        }
        Op::LockRows { input, table, key_column, strength, wait } => {
            // Rows of a locking subquery that the outer query rejects are not locked.
            let (below, above) = predicates.into_iter().partition(|p| !p.is_volatile());
            let input = Box::new(push_down(*input, below));
            filtered(Op::LockRows { input, table, key_column, strength, wait }, above)
        }
        Op::With { mut tables, input } => {
            // Push nothing into a CTE, because another scan of it may need the rejected rows.
            for table in &mut tables {
                table.plan = push_down(std::mem::replace(&mut table.plan, Plan::single_row()), Vec::new());
            }
            let input = Box::new(push_down(*input, predicates));
            Plan { op: Op::With { tables, input }, schema }
        }
        leaf @ (Op::Values { .. }
        | Op::Scan { .. }
        | Op::TreeScan { .. }
        | Op::SystemScan { .. }
        | Op::FunctionScan { .. }
        | Op::CteScan { .. }) => filtered(leaf, predicates),
    }
}

fn push_into_join(
    mut kind: JoinKind,
    left: Plan,
    right: Plan,
    on: Vec<Scalar>,
    predicates: Vec<Scalar>,
    schema: Vec<crate::plan::OutputColumn>,
) -> Plan {
    let (width, end) = (left.schema.len(), left.schema.len() + right.schema.len());
    // A predicate that rejects NULLs on the right side turns a left join into an inner join.
    if kind == JoinKind::Left && predicates.iter().any(|p| rejects_nulls(p, width, end)) {
        kind = JoinKind::Inner;
    }
    let (mut below_left, mut below_right, mut both, mut above) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let inner = kind == JoinKind::Inner;
    let semi = matches!(kind, JoinKind::Semi | JoinKind::Anti);
    for p in predicates {
        let left_only = within_columns(&p, 0, width);
        match () {
            () if p.is_volatile() => above.push(p),
            () if left_only && (inner || semi || kind == JoinKind::Left) => below_left.push(p),
            () if inner && within_columns(&p, width, end) => below_right.push(p),
            () if inner => both.push(p),
            () => above.push(p),
        }
    }
    for p in simplify::normalize_conjuncts(on) {
        match () {
            () if p.is_volatile() => both.push(p),
            () if within_columns(&p, 0, width)
                && (inner || matches!(kind, JoinKind::Semi | JoinKind::Right)) =>
            {
                below_left.push(p);
            }
            () if within_columns(&p, width, end) && !matches!(kind, JoinKind::Right | JoinKind::Full) => {
                below_right.push(p)
            }
            () => both.push(p),
        }
    }
    below_right.iter_mut().for_each(|p| p.map_columns(&mut |i| i - width));
    let left = Box::new(push_down(left, below_left));
    let right = Box::new(push_down(right, below_right));
    Plan { op: Op::Join { kind, left, right, on: both }, schema }.filter(above)
}

/// Returns true if an expression reads only the given columns.
fn uses_only(scalar: &Scalar, columns: &[Scalar]) -> bool {
    let mut inside = true;
    scalar.for_each_column(&mut |i| {
        inside &= columns.iter().any(|c| matches!(c, Scalar::Column { index, .. } if *index == i));
    });
    inside
}

/// Returns true if an expression reads only columns in `start..end`. Unless `start` is 0, it must
/// read at least one.
pub fn within_columns(scalar: &Scalar, start: usize, end: usize) -> bool {
    let mut inside = true;
    let mut count = 0;
    scalar.for_each_column(&mut |i| {
        inside &= (start..end).contains(&i);
        count += 1;
    });
    inside && (count > 0 || start == 0)
}

/// Returns true if a predicate cannot be true when all columns in `start..end` are NULL.
fn rejects_nulls(predicate: &Scalar, start: usize, end: usize) -> bool {
    match predicate {
        Scalar::Call { .. } | Scalar::Column { .. } => strict_in(predicate, start, end),
        Scalar::Not(inner) => match &**inner {
            Scalar::IsNull(operand) => strict_in(operand, start, end),
            other => strict_in(other, start, end),
        },
        Scalar::InList { left, .. } => strict_in(left, start, end),
        Scalar::And(items) => items.iter().any(|p| rejects_nulls(p, start, end)),
        Scalar::Or(items) => items.iter().all(|p| rejects_nulls(p, start, end)),
        _ => false,
    }
}

/// Returns true if an expression is NULL when all columns in `start..end` are NULL.
fn strict_in(scalar: &Scalar, start: usize, end: usize) -> bool {
    match scalar {
        Scalar::Column { index, .. } => (start..end).contains(index),
        Scalar::Call { function, args, .. } => {
            function.strict && args.iter().any(|a| strict_in(a, start, end))
        }
        _ => false,
    }
}
