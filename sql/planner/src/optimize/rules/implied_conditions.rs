//! Adds redundant conditions to a join graph, which restrict inputs earlier or allow more orders.
//!
//! - `a.x = b.x AND b.x = c.x` implies `a.x = c.x`.
//! - `a.x = b.x AND a.x = 5` implies `b.x = 5`.
//! - `a.x = b.x` implies `a.x IS NOT NULL`, which is added if most values are NULL.
//! - `(a.x = 1 AND b.y = 2) OR (a.x = 3 AND b.y = 4)` implies `a.x = 1 OR a.x = 3`.

use std::borrow::Cow;

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::lookup_operator;
use cairn_sql_types::{Type, TypeKind};

use super::pushdown::restrict;
use crate::optimize::access::conjunction;
use crate::optimize::access::index_union::equality_expr;
use crate::optimize::columns::{ColumnId, Context, reads_only};
use crate::optimize::join::graph::{Condition, JoinGraph, members};
use crate::optimize::leakproof::is_safe_to_speculate;
use crate::optimize::properties::{Properties, equality_family, equated_columns, plain_column};
use crate::plan::physical::JoinKind;

/// A class of n equal columns implies about n²/2 equalities.
const MAX_CLASS_SIZE: usize = 8;
/// An implied condition that lets more rows through is not worth evaluating.
const MAX_SELECTIVITY: f64 = 0.9;
const MAX_NOT_NULL_SELECTIVITY: f64 = 0.5;

pub fn add(cx: &Context<'_>, graph: &mut JoinGraph<'_>) {
    if !cx.is_enabled(OptimizerRule::ImpliedConditions)
        || graph.inputs.iter().any(|input| input.kind == JoinKind::Full)
    {
        return;
    }
    add_transitive_equalities(cx, graph);
    let mut implied = propagate_constants(cx, graph);
    reject_null_keys(cx, graph, &mut implied);
    for c in 0..graph.conditions.len() {
        for n in members(graph.conditions[c].inputs) {
            let condition = &graph.conditions[c];
            if matches!(condition.predicate, Scalar::Or(_))
                && may_restrict(graph, condition, n)
                && let Some(predicate) = weaken(&condition.predicate, &graph.inputs[n].plan.schema)
                && let selectivity @ ..MAX_SELECTIVITY = cx.selectivity(std::slice::from_ref(&predicate))
            {
                graph.conditions[c].implied_selectivity *= selectivity.max(1e-9);
                implied[n].push(predicate);
            }
        }
    }
    for (input, predicates) in graph.inputs.iter_mut().zip(implied).filter(|(_, p)| !p.is_empty()) {
        input.plan = Cow::Owned(restrict(cx, input.plan.to_mut().take(), predicates));
    }
}

/// Returns true if the rows of input `n` that cannot satisfy a condition do not affect the result.
fn may_restrict(graph: &JoinGraph<'_>, condition: &Condition, n: usize) -> bool {
    let filters_result = condition.owner.is_none_or(|owner| graph.inputs[owner].kind == JoinKind::Semi);
    condition.owner == Some(n) || filters_result && graph.inputs[n].kind == JoinKind::Inner
}

/// Adds IS NOT NULL for the join keys that are mostly NULL.
fn reject_null_keys(cx: &Context<'_>, graph: &JoinGraph<'_>, implied: &mut [Vec<Scalar>]) {
    for condition in graph.conditions.iter().filter(|condition| condition.operands.is_some()) {
        for (key, _) in equated_columns(cx, &condition.predicate) {
            let (n, test) =
                (graph.input_of(key), Scalar::Not(Box::new(Scalar::IsNull(Box::new(cx.reference(key))))));
            if may_restrict(graph, condition, n)
                && cx.selectivity(std::slice::from_ref(&test)) < MAX_NOT_NULL_SELECTIVITY
                && !implied[n].iter().any(|other| reads_only(other, &[key]))
                && !Properties::of(cx, &graph.inputs[n].plan).not_null.contains(&key)
            {
                implied[n].push(test);
            }
        }
    }
}

fn add_transitive_equalities(cx: &Context<'_>, graph: &mut JoinGraph<'_>) {
    let classes = graph.equivalences();
    for a in classes.columns().filter(|a| classes.equal_to(*a).count() < MAX_CLASS_SIZE) {
        for b in classes.equal_to(a) {
            let is_stated = |c: &Condition| c.equivalence == Some((a, b)) || c.equivalence == Some((b, a));
            if graph.input_of(a) < graph.input_of(b)
                && !graph.conditions.iter().any(is_stated)
                && let Some(predicate) = equate(cx.reference(a), cx.reference(b))
            {
                graph.add_condition(cx, predicate, 0, None);
            }
        }
    }
}

/// Returns, for each input, the equalities with constants that follow from those of other inputs.
fn propagate_constants(cx: &Context<'_>, graph: &JoinGraph<'_>) -> Vec<Vec<Scalar>> {
    let mut implied = vec![Vec::new(); graph.inputs.len()];
    // A column of a dependent input may also be NULL, but then it satisfies no equality.
    let mut known: Vec<(ColumnId, Scalar)> =
        graph.inputs.iter().flat_map(|input| Properties::of(cx, &input.plan).constants).collect();
    let mut next = 0;
    while let Some((source, value)) = known.get(next).cloned() {
        next += 1;
        for condition in graph.conditions.iter().filter(|condition| condition.operands.is_some()) {
            for (target, other) in equated_columns(cx, &condition.predicate) {
                if plain_column(cx, other) == Some(source)
                    && may_restrict(graph, condition, graph.input_of(target))
                    && known.iter().all(|(id, _)| *id != target)
                    && let Some(predicate) = equate(cx.reference(target), value.clone())
                {
                    implied[graph.input_of(target)].push(predicate);
                    known.push((target, value.clone()));
                }
            }
        }
    }
    implied
}

/// Builds an equality between values of the same [`equality_family`].
fn equate(a: Scalar, b: Scalar) -> Option<Scalar> {
    let kinds = [a.ty().kind, b.ty().kind];
    match equality_family(kinds[0]) {
        TypeKind::Int8 => {
            let function = *lookup_operator("=").iter().find(|operator| operator.args == kinds)?;
            Some(Scalar::Call {
                function,
                args: vec![a, b],
                ty: Type::new(TypeKind::Bool),
                position: usize::MAX,
            })
        }
        family => equality_expr(a.retyped(Type::new(family)), b.retyped(Type::new(family))),
    }
}

/// Returns a predicate on `columns` alone that `predicate` implies.
fn weaken(predicate: &Scalar, columns: &[ColumnId]) -> Option<Scalar> {
    match predicate {
        Scalar::And(items) => conjunction(items.iter().filter_map(|item| weaken(item, columns)).collect()),
        Scalar::Or(items) => {
            items.iter().map(|item| weaken(item, columns)).collect::<Option<_>>().map(Scalar::Or)
        }
        _ => (reads_only(predicate, columns) && is_safe_to_speculate(predicate)).then(|| predicate.clone()),
    }
}
