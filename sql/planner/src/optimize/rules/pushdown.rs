//! Predicate pushdown: moves each predicate as close to the table scans as it can go without
//! changing the result.
//!
//! Predicates are evaluated in order, and those that were lower in the plan stay first. This pass
//! also applies the rules that depend on the predicates above an operator.

use cairn_sql_expr::Scalar;

use super::{
    ctid_equality, decorrelation, init_plan, one_time_conditions, or_factoring, outer_join_reduction, prune,
    semijoin, simplify,
};
use crate::optimize::columns::{ColumnId, Context, IdPlan, reads_any, reads_only, substitute};
use crate::optimize::leakproof::{is_leakproof, may_cross_barrier};
use crate::optimize::properties::plain_column;
use crate::plan::logical::Op;
use crate::plan::physical::JoinKind;

/// Adds predicates to a plan that has already been pruned.
pub fn restrict(cx: &Context<'_>, plan: IdPlan, predicates: Vec<Scalar>) -> IdPlan {
    let needed = plan.schema.iter().copied().collect();
    prune::prune(cx, push_down(cx, plan, predicates), &needed)
}

/// Pushes `predicates`, and every filter inside the plan, down into the plan.
pub fn push_down(cx: &Context<'_>, mut plan: IdPlan, mut predicates: Vec<Scalar>) -> IdPlan {
    match &mut plan.op {
        Op::Filter { input, predicates: own } => {
            let mut all = normalize(cx, std::mem::take(own));
            all.append(&mut predicates);
            one_time_conditions::guard_operands(&mut all);
            return push_down(cx, input.take(), all);
        }
        Op::Join { .. } => return push_into_join(cx, plan, predicates),
        Op::LateralJoin { .. } => {
            if let Some(join) = decorrelation::lateral_to_join(cx, &mut plan) {
                return push_down(cx, join, predicates);
            }
        }
        Op::Apply { .. } => {
            let join = semijoin::convert(cx, &mut plan, &mut predicates);
            if let Some(join) = join.or_else(|| init_plan::convert(cx, &mut plan, &predicates)) {
                return push_down(cx, join, predicates);
            }
        }
        _ => {}
    }
    let (mut below, above): (Vec<_>, Vec<_>) = predicates.into_iter().partition(|p| can_push(cx, &plan, p));
    let receiver = match &plan.op {
        Op::Append { .. } | Op::SetOp { .. } => {
            let schema = plan.schema.clone();
            let push = |_, input: IdPlan| {
                let columns = cx.references(&input.schema);
                push_down(cx, input, below.iter().map(|p| substitute(p.clone(), &schema, &columns)).collect())
            };
            return plan.map_inputs(cx, push).filter(above);
        }
        Op::Project { exprs, .. } | Op::Aggregate { keys: exprs, .. } => {
            below = ctid_equality::expand(
                below.into_iter().map(|p| substitute(p, &plan.schema, exprs)).collect(),
            );
            0
        }
        // Push nothing into a CTE, because another scan of it may need the rejected rows.
        Op::With { tables, .. } => tables.len(),
        _ => 0,
    };
    let push =
        |n, input| push_down(cx, input, if n == receiver { std::mem::take(&mut below) } else { Vec::new() });
    plan.map_inputs(cx, push).filter(above)
}

fn normalize(cx: &Context<'_>, predicates: Vec<Scalar>) -> Vec<Scalar> {
    let factored =
        simplify::normalize_conjuncts(predicates).flat_map(|predicate| or_factoring::factor(cx, predicate));
    ctid_equality::expand(factored.collect())
}

/// Returns true if a predicate may move below the root operator of a plan.
fn can_push(cx: &Context<'_>, plan: &IdPlan, predicate: &Scalar) -> bool {
    if predicate.is_volatile() {
        return false;
    }
    match &plan.op {
        Op::Sort { .. } | Op::Append { .. } | Op::With { .. } => true,
        // Rows of a locking subquery that the outer query rejects are not locked.
        Op::LockRows { .. } => true,
        Op::Barrier { input } => may_cross_barrier(predicate, input),
        // A leakproof predicate does not fail on the rows that a set operation removes, and does
        // not distinguish equal values such as 1.0 and 1.00.
        Op::SetOp { .. } => is_leakproof(predicate) && !relabels_columns(cx, predicate),
        Op::Project { exprs, .. } => {
            let volatile = plan.schema.iter().zip(exprs).filter(|(_, e)| e.is_volatile());
            !reads_any(predicate, &volatile.map(|(id, _)| *id).collect::<Vec<_>>())
        }
        Op::LateralJoin { left: input, .. } | Op::Apply { input, .. } | Op::Conditional { input, .. } => {
            reads_only(predicate, &input.schema)
        }
        // A group that exists without input rows can only be filtered above the aggregation.
        Op::Aggregate { keys, empty_sets, .. } => {
            !keys.is_empty() && empty_sets.is_empty() && reads_only(predicate, &plan.schema[..keys.len()])
        }
        Op::Distinct { on, .. } if on.is_empty() => true,
        // A predicate on these keys keeps or removes whole groups.
        Op::Distinct { on: keys, .. } | Op::Window { partition: keys, .. } => {
            let keys: Vec<ColumnId> =
                keys.iter().filter_map(|key| plain_column(cx, key.equality_key())).collect();
            reads_only(predicate, &keys)
        }
        _ => false,
    }
}

fn relabels_columns(cx: &Context<'_>, predicate: &Scalar) -> bool {
    predicate.any(&mut |part| matches!(part, Scalar::Column { .. }) && plain_column(cx, part).is_none())
}

fn push_into_join(cx: &Context<'_>, mut plan: IdPlan, mut predicates: Vec<Scalar>) -> IdPlan {
    outer_join_reduction::reduce(cx, &mut plan, &predicates);
    if let Some(anti_join) = outer_join_reduction::to_anti_join(cx, &mut plan, &mut predicates) {
        return push_down(cx, anti_join, predicates);
    }
    let Op::Join { mut kind, mut left, mut right, on } = plan.op else { unreachable!("the plan is a join") };
    if kind == JoinKind::Right {
        (kind, left, right) = (JoinKind::Left, right, left);
    }
    let (mut for_left, mut for_right, mut both, mut above) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for p in predicates {
        match kind {
            _ if p.is_volatile() => above.push(p),
            JoinKind::Full => above.push(p),
            _ if reads_only(&p, &left.schema) => for_left.push(p),
            JoinKind::Inner if reads_only(&p, &right.schema) => for_right.push(p),
            JoinKind::Inner => both.push(p),
            _ => above.push(p),
        }
    }
    let filters_left = matches!(kind, JoinKind::Inner | JoinKind::Semi);
    let filters_right = kind != JoinKind::Full;
    let mut on = normalize(cx, on);
    one_time_conditions::guard_operands(&mut on);
    for p in on {
        match p.is_volatile() {
            false if filters_left && reads_only(&p, &left.schema) => for_left.push(p),
            false if filters_right && reads_only(&p, &right.schema) => for_right.push(p),
            _ => both.push(p),
        }
    }
    if filters_left {
        outer_join_reduction::reduce(cx, &mut left, &both);
    }
    if filters_right {
        outer_join_reduction::reduce(cx, &mut right, &both);
    }
    push_down(cx, *left, for_left).join(kind, push_down(cx, *right, for_right), both).filter(above)
}
