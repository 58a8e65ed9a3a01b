//! Rule: predicates move as close to their tables as they can.

use crate::expr::Scalar;
use crate::plan::logical::{Op, Plan};
use crate::plan::physical::JoinKind;

use super::leakproof::is_leakproof;
use super::{once, semijoin, simplify};

/// Pushes `predicates` (and all filters within) into the plan.
pub fn push(plan: Plan, predicates: Vec<Scalar>) -> Plan {
    let Plan { op, schema } = plan;
    let with = |op: Op, rest: Vec<Scalar>| Plan { op, schema: schema.clone() }.filter(rest);
    match op {
        Op::Filter { input, predicates: own } => {
            let all = simplify::conditions(own).chain(predicates).collect();
            push(*input, all)
        }
        Op::Project { input, exprs } => {
            // What reads a volatile column stays above it.
            let fixed: Vec<bool> = exprs.iter().map(Scalar::is_volatile).collect();
            let (mut below, above): (Vec<Scalar>, Vec<Scalar>) = predicates.into_iter().partition(|p| {
                let mut free = !p.is_volatile();
                p.for_each_column(&mut |i| free &= !fixed[i]);
                free
            });
            below.iter_mut().for_each(|p| p.substitute(&exprs));
            let input = Box::new(push(*input, below));
            with(Op::Project { input, exprs }, above)
        }
        Op::Barrier { input } => {
            let (below, above) = predicates.into_iter().partition(is_leakproof);
            // Conditions are looked at in their order: these come behind what is below.
            push(*input, below).filter(above)
        }
        Op::Join { kind, left, right, on } => join(kind, *left, *right, on, predicates, schema),
        Op::LateralJoin { kind, left, right, slots, on } => {
            let width = left.schema.len();
            let (below, above) =
                predicates.into_iter().partition(|p| within(p, 0, width) && !p.is_volatile());
            let left = Box::new(push(*left, below));
            let right = Box::new(push(*right, Vec::new()));
            with(Op::LateralJoin { kind, left, right, slots, on }, above)
        }
        Op::Apply { input, subplan, slots, kind } => {
            let width = input.schema.len();
            let (below, above): (Vec<Scalar>, Vec<Scalar>) =
                predicates.into_iter().partition(|p| within(p, 0, width) && !p.is_volatile());
            match semijoin::convert(*input, *subplan, slots, kind, above, &schema) {
                Ok((plan, above)) => {
                    // The new join takes what went below the Apply, too.
                    let all = below.into_iter().chain(above).collect();
                    push(plan, all)
                }
                Err(parts) => {
                    let (input, subplan, slots, kind, above) = *parts;
                    if once::finds_rows(&kind, &slots, &above, width) {
                        let all = below.into_iter().chain(above).collect();
                        return push(once::before(input, subplan, kind, schema), all);
                    }
                    let input = Box::new(push(input, below));
                    let subplan = Box::new(push(subplan, Vec::new()));
                    with(Op::Apply { input, subplan, slots, kind }, above)
                }
            }
        }
        Op::Conditional { input, mut subqueries, value } => {
            let width = input.schema.len();
            let (below, above) =
                predicates.into_iter().partition(|p| within(p, 0, width) && !p.is_volatile());
            let input = Box::new(push(*input, below));
            for branch in &mut subqueries {
                let subplan = std::mem::replace(&mut branch.subplan, Plan::single_row());
                branch.subplan = push(subplan, Vec::new());
            }
            with(Op::Conditional { input, subqueries, value }, above)
        }
        Op::Aggregate { input, keys, calls, totals } => {
            // Groups that are there without rows must be left out above.
            let is_of_rows = !keys.is_empty() && totals.is_empty();
            let (mut below, above): (Vec<Scalar>, Vec<Scalar>) = predicates
                .into_iter()
                .partition(|p| is_of_rows && within(p, 0, keys.len()) && !p.is_volatile());
            below.iter_mut().for_each(|p| p.substitute(&keys));
            let input = Box::new(push(*input, below));
            with(Op::Aggregate { input, keys, calls, totals }, above)
        }
        Op::Sort { input, keys } => {
            let input = Box::new(push(*input, predicates));
            Plan { op: Op::Sort { input, keys }, schema }
        }
        Op::Distinct { input, on } if on.is_empty() => {
            let input = Box::new(push(*input, predicates));
            Plan { op: Op::Distinct { input, on }, schema }
        }
        Op::Distinct { input, on } => {
            let input = Box::new(push(*input, Vec::new()));
            with(Op::Distinct { input, on }, predicates)
        }
        Op::Limit { input, limit, offset, ties } => {
            let input = Box::new(push(*input, Vec::new()));
            with(Op::Limit { input, limit, offset, ties }, predicates)
        }
        Op::Append { inputs } => {
            let inputs = inputs.into_iter().map(|input| push(input, predicates.clone())).collect();
            Plan { op: Op::Append { inputs }, schema }
        }
        Op::SetOp { left, right, except, all } => {
            let left = Box::new(push(*left, Vec::new()));
            let right = Box::new(push(*right, Vec::new()));
            with(Op::SetOp { left, right, except, all }, predicates)
        }
        Op::Window { input, partition, order, calls } => {
            // A partition goes as a whole or not at all.
            let (below, above) = predicates
                .into_iter()
                .partition(|p| !p.is_volatile() && is_over(p, &partition) && !p.is_row_independent());
            let input = Box::new(push(*input, below));
            with(Op::Window { input, partition, order, calls }, above)
        }
        Op::Recursive { number, first, next, distinct } => {
            let first = Box::new(push(*first, Vec::new()));
            let next = Box::new(push(*next, Vec::new()));
            with(Op::Recursive { number, first, next, distinct }, predicates)
        }
        Op::Insert { table, input, values, on_conflict, returning, view_checks } => {
            let input = Box::new(push(*input, Vec::new()));
            let on_conflict = on_conflict.map(|conflict| conflict.map_plans(|plan| push(plan, Vec::new())));
            Plan { op: Op::Insert { table, input, values, on_conflict, returning, view_checks }, schema }
        }
        Op::Update { table, input, assignments, returning, view_checks } => {
            let input = Box::new(push(*input, Vec::new()));
            Plan { op: Op::Update { table, input, assignments, returning, view_checks }, schema }
        }
        Op::Delete { table, input, returning } => {
            let input = Box::new(push(*input, Vec::new()));
            Plan { op: Op::Delete { table, input, returning }, schema }
        }
        Op::Merge { table, input, clauses } => {
            let input = Box::new(push(*input, Vec::new()));
            Plan { op: Op::Merge { table, input, clauses }, schema }
        }
        Op::LockRows { input, table, key_column, strength, wait } => {
            // A subquery's rows that the query around it does not want are not locked.
            let (below, above) = predicates.into_iter().partition(|p| !p.is_volatile());
            let input = Box::new(push(*input, below));
            with(Op::LockRows { input, table, key_column, strength, wait }, above)
        }
        Op::With { mut tables, input } => {
            // What one reader leaves out, another may want.
            for table in &mut tables {
                table.plan = push(std::mem::replace(&mut table.plan, Plan::single_row()), Vec::new());
            }
            let input = Box::new(push(*input, predicates));
            Plan { op: Op::With { tables, input }, schema }
        }
        leaf @ (Op::Values { .. }
        | Op::Scan { .. }
        | Op::Family { .. }
        | Op::SystemScan { .. }
        | Op::FunctionScan { .. }
        | Op::TableOfWith { .. }) => with(leaf, predicates),
    }
}

fn join(
    mut kind: JoinKind,
    left: Plan,
    right: Plan,
    on: Vec<Scalar>,
    predicates: Vec<Scalar>,
    schema: Vec<crate::plan::OutputColumn>,
) -> Plan {
    let (width, end) = (left.schema.len(), left.schema.len() + right.schema.len());
    // A predicate that NULLs of the right side fail turns an outer join into an inner one.
    if kind == JoinKind::Left && predicates.iter().any(|p| rejects_nulls(p, width, end)) {
        kind = JoinKind::Inner;
    }
    let (mut below_left, mut below_right, mut both, mut above) =
        (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let inner = kind == JoinKind::Inner;
    let semi = matches!(kind, JoinKind::Semi | JoinKind::Anti);
    for p in predicates {
        let left_only = within(&p, 0, width);
        match () {
            () if p.is_volatile() => above.push(p),
            () if left_only && (inner || semi || kind == JoinKind::Left) => below_left.push(p),
            () if inner && within(&p, width, end) => below_right.push(p),
            () if inner => both.push(p),
            () => above.push(p),
        }
    }
    for p in simplify::conditions(on) {
        match () {
            () if p.is_volatile() => both.push(p),
            () if within(&p, 0, width) && (inner || matches!(kind, JoinKind::Semi | JoinKind::Right)) => {
                below_left.push(p);
            }
            () if within(&p, width, end) && !matches!(kind, JoinKind::Right | JoinKind::Full) => {
                below_right.push(p)
            }
            () => both.push(p),
        }
    }
    below_right.iter_mut().for_each(|p| p.map_columns(&mut |i| i - width));
    let left = Box::new(push(left, below_left));
    let right = Box::new(push(right, below_right));
    Plan { op: Op::Join { kind, left, right, on: both }, schema }.filter(above)
}

/// Whether an expression reads nothing but some columns.
fn is_over(scalar: &Scalar, columns: &[Scalar]) -> bool {
    let mut inside = true;
    scalar.for_each_column(&mut |i| {
        inside &= columns.iter().any(|c| matches!(c, Scalar::Column { index, .. } if *index == i));
    });
    inside
}

/// Whether an expression reads columns of a span only (and at least one of it, unless the span
/// begins the row).
pub fn within(scalar: &Scalar, start: usize, end: usize) -> bool {
    let mut inside = true;
    let mut count = 0;
    scalar.for_each_column(&mut |i| {
        inside &= (start..end).contains(&i);
        count += 1;
    });
    inside && (count > 0 || start == 0)
}

/// Whether a predicate cannot be true when all columns of a span are NULL.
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

/// Whether an expression is NULL when all columns of a span are.
fn strict_in(scalar: &Scalar, start: usize, end: usize) -> bool {
    match scalar {
        Scalar::Column { index, .. } => (start..end).contains(index),
        Scalar::Call { function, args, .. } => {
            function.strict && args.iter().any(|a| strict_in(a, start, end))
        }
        _ => false,
    }
}
