//! Decorrelation: separates a correlated subquery into a plan that runs once and join conditions.
//!
//! [`pull_up`] moves the predicates that read the outer row to the top of the subquery. That is
//! enough for semi-joins and LATERAL. EXISTS in any other position, and scalar aggregates, become a
//! left join with one group per key ([`GroupedSubquery`]), if physical planning finds that cheaper
//! than running the subquery for each row.
//!
//! See Galindo-Legaria and Joshi, "Orthogonal Optimization of Subqueries and Aggregation" (2001).

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::aggregate::AggregateKind;
use cairn_sql_types::{Datum, TypeKind};

use super::prune::prune;
use crate::optimize::access::conjuncts;
use crate::optimize::columns::{
    Context, IdPlan, as_column, columns_of, reads_any, reads_only, replace, substitute,
};
use crate::optimize::leakproof::is_safe_to_speculate;
use crate::optimize::properties::equality_operands;
use crate::optimize::walk::{any_operator, for_each_own_scalar, for_each_scalar, has_effects, inputs_mut};
use crate::plan::aggregate::AggregateFunction;
use crate::plan::logical::Op;
use crate::plan::physical::{ApplyKind, JoinKind};

/// Correlation slots with their values over the outer row.
type Slots = [(usize, Scalar)];

/// A subquery as the right side of a left join, in which each outer row has at most one match.
pub struct GroupedSubquery {
    pub plan: IdPlan,
    /// The join conditions, including at least one equality.
    pub on: Vec<Scalar>,
    /// The subquery's result, over the joined row.
    pub value: Scalar,
}

impl GroupedSubquery {
    /// Returns `None` unless the subquery is EXISTS or an aggregate, is correlated by equalities,
    /// and can safely be computed for keys that no outer row has.
    pub fn new(
        cx: &Context<'_>,
        subplan: &IdPlan,
        slots: &Slots,
        kind: &ApplyKind,
    ) -> Option<GroupedSubquery> {
        let (source, calls, results, value) = match kind {
            ApplyKind::Exists => (existence_source(subplan), Vec::new(), Vec::new(), None),
            ApplyKind::Scalar => {
                let (aggregate, value) = scalar_aggregate(cx, subplan)?;
                let Op::Aggregate { input, calls, .. } = &aggregate.op else { return None };
                (&**input, calls.clone(), aggregate.schema.clone(), Some(value))
            }
            _ => return None,
        };
        let (input, mut on) = pull_up(cx, source, slots)?;
        let (mut keys, mut schema) = (Vec::new(), Vec::new());
        for predicate in on.iter_mut().filter(|predicate| reads_any(predicate, &input.schema)) {
            let (a, b) = equality_operands(predicate)?;
            let is_key = |(inner, outer): &(&Scalar, &Scalar)| {
                reads_only(inner, &input.schema)
                    && !reads_any(outer, &input.schema)
                    && !outer.is_row_independent()
            };
            let side = [(a, b), (b, a)].iter().position(is_key)?;
            let key = predicate.children_mut().swap_remove(side);
            cx.apply_relabeling(key);
            let own_id =
                as_column(key).filter(|id| cx.ty(*id).base() == key.ty().base() && !schema.contains(id));
            let id = own_id.unwrap_or_else(|| cx.new_column("key", key.ty()));
            keys.push(std::mem::replace(key, cx.reference(id)));
            schema.push(id);
        }
        let has_match = Scalar::Not(Box::new(Scalar::IsNull(Box::new(cx.reference(*schema.first()?)))));
        let mut value = value.unwrap_or(has_match);
        replace_slots(&mut value, slots);
        schema.extend(results);
        let needed = schema.iter().copied().collect();
        let plan = IdPlan {
            op: Op::Aggregate { input: Box::new(input), keys, calls, empty_sets: Vec::new() },
            schema,
        };
        let mut is_safe = !has_effects(subplan)
            && on.iter().all(is_safe_to_speculate)
            && !any_operator(&plan, |op| {
                matches!(op, Op::Apply { .. } | Op::FunctionScan { .. } | Op::Recursive { .. })
            });
        for_each_scalar(&plan, &mut |scalar| {
            is_safe &= is_safe_to_speculate(scalar) && !reads_slots(scalar, slots)
        });
        is_safe.then(|| GroupedSubquery { plan: prune(cx, plan, &needed), on, value })
    }
}

/// Converts a LATERAL join into an ordinary one if only predicates of its right side read the left
/// row. On success, consumes `plan`.
pub fn lateral_to_join(cx: &Context<'_>, plan: &mut IdPlan) -> Option<IdPlan> {
    let Op::LateralJoin { kind, left, right, slots, on } = &mut plan.op else { return None };
    // Queries rely on the order in which a function or a sorted subquery returns its rows.
    if !cx.is_enabled(OptimizerRule::Decorrelation)
        || any_operator(right, |op| matches!(op, Op::FunctionScan { .. } | Op::Sort { .. }))
        || has_effects(right)
        || slots.iter().any(|(_, value)| value.is_volatile())
    {
        return None;
    }
    let (right, mut predicates) =
        pull_up(cx, right, slots).filter(|(_, predicates)| !predicates.is_empty())?;
    predicates.append(on);
    Some(left.take().join(*kind, right, predicates))
}

/// If a subquery computes its value from aggregates without GROUP BY, returns the aggregation, and
/// an expression for the value that is also right if a left join finds no group.
fn scalar_aggregate<'p>(cx: &Context<'_>, subplan: &'p IdPlan) -> Option<(&'p IdPlan, Scalar)> {
    use AggregateKind as K;
    let (aggregate, mut value) = split_value(cx, subplan)?;
    let Op::Aggregate { keys, calls, .. } = &aggregate.op else { return None };
    for (call, id) in calls.iter().zip(&aggregate.schema) {
        let AggregateFunction::BuiltIn(function) = &call.function else { return None };
        match function.kind {
            K::Sum | K::Avg | K::Min | K::Max | K::BoolAnd | K::BoolOr => {}
            K::Count => {
                let args = vec![cx.reference(*id), Scalar::constant(Datum::Int8(0), TypeKind::Int8)];
                value = substitute(value, &[*id], &[Scalar::Coalesce { args, ty: call.ty }]);
            }
            _ => return None,
        }
    }
    keys.is_empty().then_some((aggregate, value))
}

/// Splits a subquery into the plan below its select list and the expression for its first column.
pub fn split_value<'p>(cx: &Context<'_>, subplan: &'p IdPlan) -> Option<(&'p IdPlan, Scalar)> {
    let (source, value) = match &subplan.op {
        Op::Project { input, exprs } => (&**input, exprs.first()?.clone()),
        _ => (subplan, cx.reference(*subplan.schema.first()?)),
    };
    match &source.op {
        Op::Sort { input, .. } => Some((input, value)),
        _ => Some((source, value)),
    }
}

/// Skips the operators at the top of a plan that do not affect whether it has a row.
pub fn existence_source(plan: &IdPlan) -> &IdPlan {
    match &plan.op {
        Op::Project { input, exprs } if !exprs.iter().any(Scalar::is_volatile) => existence_source(input),
        Op::Sort { input, .. } | Op::Distinct { input, .. } => existence_source(input),
        Op::Limit { input, limit: Some(Scalar::Const { value, .. }), offset: None, .. }
            if value.as_i64().is_some_and(|count| count > 0) && !has_effects(input) =>
        {
            existence_source(input)
        }
        _ => plan,
    }
}

/// Removes the predicates that read `slots` from a plan. Returns the uncorrelated plan, and these
/// predicates over its columns and those of the outer row. Returns `None` if a slot is read
/// anywhere else, or if a correlated plan has effects, which must happen for each outer row.
pub fn pull_up(cx: &Context<'_>, plan: &IdPlan, slots: &Slots) -> Option<(IdPlan, Vec<Scalar>)> {
    if is_correlated(plan, slots) && has_effects(plan) {
        return None;
    }
    let mut plan = plan.clone();
    let mut predicates = take_correlated(cx, &mut plan, slots)?;
    predicates.iter_mut().for_each(|predicate| replace_slots(predicate, slots));
    Some((plan, predicates))
}

fn take_correlated(cx: &Context<'_>, plan: &mut IdPlan, slots: &Slots) -> Option<Vec<Scalar>> {
    if !is_correlated(plan, slots) {
        return Some(Vec::new());
    }
    // Predicates can move up from this many leading inputs.
    let open_inputs = match &plan.op {
        Op::Join { kind: JoinKind::Inner, .. } => 2,
        Op::Join { kind: JoinKind::Left | JoinKind::Semi | JoinKind::Anti, .. } => 1,
        Op::Filter { .. } | Op::Project { .. } | Op::Sort { .. } | Op::Aggregate { .. } => 1,
        // Views and policies are never correlated, so such a predicate came from above.
        Op::Barrier { .. } => 1,
        _ => return None,
    };
    let mut taken = Vec::new();
    for input in inputs_mut(plan).into_iter().take(open_inputs) {
        taken.extend(take_correlated(cx, input, slots)?);
    }
    // The operator now also sees the rows that the removed predicates reject.
    let mut is_safe = true;
    for_each_own_scalar(plan, &mut |s| is_safe &= taken.is_empty() || is_safe_to_speculate(s));
    match &mut plan.op {
        Op::Filter { predicates, .. } | Op::Join { kind: JoinKind::Inner, on: predicates, .. } => {
            let correlated: Vec<Scalar>;
            (correlated, *predicates) =
                conjuncts(std::mem::take(predicates)).into_iter().partition(|p| reads_slots(p, slots));
            taken.extend(correlated);
        }
        Op::Project { exprs, .. } => {
            for id in columns_of(&taken) {
                if !plan.schema.contains(&id) {
                    plan.schema.push(id);
                    exprs.push(cx.reference(id));
                }
            }
        }
        Op::Aggregate { keys, empty_sets, .. } => {
            let is_on_keys = |p: &Scalar| {
                let mut operands = equality_operands(p).into_iter().flat_map(|(a, b)| [(a, b), (b, a)]);
                reads_only(p, &plan.schema)
                    && operands.any(|(a, b)| b.is_row_independent() && keys.iter().any(|key| key.is_same(a)))
            };
            is_safe &= empty_sets.is_empty() && taken.iter().all(is_on_keys);
        }
        _ => {}
    }
    plan.refresh_schema();
    (is_safe && !is_correlated(plan, slots)).then_some(taken)
}

/// Replaces references to slots with the slots' values.
pub fn replace_slots(scalar: &mut Scalar, slots: &Slots) {
    replace(scalar, &|part| slot_value(part, slots).cloned());
}

fn is_correlated(plan: &IdPlan, slots: &Slots) -> bool {
    let mut found = false;
    for_each_scalar(plan, &mut |scalar| found = found || reads_slots(scalar, slots));
    found
}

fn reads_slots(scalar: &Scalar, slots: &Slots) -> bool {
    scalar.any(&mut |part| slot_value(part, slots).is_some())
}

fn slot_value<'s>(scalar: &Scalar, slots: &'s Slots) -> Option<&'s Scalar> {
    let Scalar::Outer { slot, .. } = scalar else { return None };
    slots.iter().find(|(number, _)| number == slot).map(|(_, value)| value)
}
