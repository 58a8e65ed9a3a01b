//! Simplifies an outer join if the predicates above it reject its unmatched rows, or accept only
//! those.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_types::Datum;

use crate::optimize::columns::{Context, IdPlan, as_column};
use crate::optimize::properties::{Properties, rejects_nulls};
use crate::plan::logical::Op;
use crate::plan::physical::JoinKind;

/// Reduces the outer joins at the top of a plan, given that only rows that satisfy `predicates`
/// matter. The predicates may also read columns of other plans.
pub fn reduce(cx: &Context<'_>, plan: &mut IdPlan, predicates: &[Scalar]) {
    if predicates.is_empty() || !cx.is_enabled(OptimizerRule::OuterJoinReduction) {
        return;
    }
    match &mut plan.op {
        Op::Filter { input, predicates: exprs } | Op::Project { input, exprs }
            if !exprs.iter().any(Scalar::is_volatile) =>
        {
            reduce(cx, input, predicates);
        }
        Op::Join { kind: JoinKind::Semi | JoinKind::Anti, left, .. } => reduce(cx, left, predicates),
        Op::Join { kind, left, right, .. } => {
            let is_needed = |side: &IdPlan| predicates.iter().any(|p| rejects_nulls(p, &side.schema));
            let (needs_left, needs_right) = (is_needed(left), is_needed(right));
            *kind = match (*kind, needs_left, needs_right) {
                (JoinKind::Left, _, true) | (JoinKind::Right, true, _) | (_, true, true) => JoinKind::Inner,
                (JoinKind::Full, true, _) => JoinKind::Left,
                (JoinKind::Full, _, true) => JoinKind::Right,
                (kind, ..) => kind,
            };
            if needs_left {
                reduce(cx, left, predicates);
            }
            if needs_right {
                reduce(cx, right, predicates);
            }
        }
        _ => {}
    }
}

/// Converts `a LEFT JOIN b ... WHERE b.x IS NULL` into an anti-join, if `b.x` is never NULL in a
/// match. On success, consumes `plan` and removes that predicate.
pub fn to_anti_join(cx: &Context<'_>, plan: &mut IdPlan, predicates: &mut Vec<Scalar>) -> Option<IdPlan> {
    let Op::Join { kind: JoinKind::Left, left, right, on } = &mut plan.op else { return None };
    let means_unmatched = |predicate: &Scalar| {
        let Scalar::IsNull(operand) = predicate else { return false };
        as_column(operand).filter(|id| right.schema.contains(id)).is_some_and(|id| {
            on.iter().any(|p| rejects_nulls(p, &[id])) || Properties::of(cx, right).not_null.contains(&id)
        })
    };
    let found = predicates.iter().position(means_unmatched);
    predicates.remove(found.filter(|_| cx.is_enabled(OptimizerRule::OuterJoinReduction))?);
    let nulls =
        right.schema.clone().into_iter().map(|id| (id, Scalar::Const { value: Datum::Null, ty: cx.ty(id) }));
    Some(left.take().join(JoinKind::Anti, right.take(), std::mem::take(on)).extend(cx, nulls))
}
