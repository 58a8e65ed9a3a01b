//! Folds the parts of a filter that depend only on parameters.
//!
//! Applications write optional filters as `$1 IS NULL OR a = $1`, `a = coalesce($1, a)` or with
//! CASE. No index can serve these forms. Once the planner knows whether `$1` is NULL, the filter
//! either disappears or becomes `a = $1`. The parameter stays in the plan, so the plan serves all
//! values for which the folded conditions have the same results (see [`super::assumptions`]).

use cairn_sql_expr::func::Volatility;
use cairn_sql_expr::{Scalar, truth_datum};
use cairn_sql_types::TypeKind;

use super::PlanSettings;
use super::logical::{Op, Plan};
use crate::optimize::walk;

/// Folds the filters and join conditions of a plan, and records the values of its limits.
pub(super) fn fold_parameters(plan: &mut Plan, settings: &PlanSettings) {
    match &mut plan.op {
        Op::Filter { predicates, .. } | Op::Join { on: predicates, .. } => {
            for predicate in predicates.iter_mut() {
                fold(predicate, settings);
                if let Some(truth) = known_truth(predicate, settings) {
                    *predicate = Scalar::constant(truth_datum(truth), TypeKind::Bool);
                }
            }
        }
        Op::Limit { limit, offset, .. } => {
            limit.iter().chain(offset.iter()).for_each(|count| settings.assume_count(count));
        }
        _ => {}
    }
    walk::inputs_mut(plan).into_iter().for_each(|input| fold_parameters(input, settings));
}

/// Replaces an expression with one that has the same value for the known parameters.
fn fold(scalar: &mut Scalar, settings: &PlanSettings) {
    let (ty, is_or) = (scalar.ty(), matches!(scalar, Scalar::Or(_)));
    let boolean = |truth: bool| Scalar::constant(truth_datum(Some(truth)), TypeKind::Bool);
    // Such an expression is already usable as an index key.
    if depends_only_on_parameters(scalar) {
        return;
    }
    let folded = match scalar {
        Scalar::And(items) | Scalar::Or(items) => {
            let mut is_decided = false;
            items.retain_mut(|item| {
                if is_decided {
                    return false;
                }
                fold(item, settings);
                let truth = known_truth(item, settings).flatten();
                is_decided = truth == Some(is_or);
                truth.is_none()
            });
            match items.len() {
                _ if is_decided => Some(boolean(is_or)),
                0 => Some(boolean(!is_or)),
                1 => items.pop(),
                _ => None,
            }
        }
        Scalar::Case { whens, otherwise, .. } => {
            let mut taken = otherwise.as_deref();
            for (condition, result) in whens.iter() {
                let Some(truth) = known_truth(condition, settings) else { return };
                if truth == Some(true) {
                    taken = Some(result);
                    break;
                }
            }
            taken.cloned().map(|mut result| {
                fold(&mut result, settings);
                result
            })
        }
        Scalar::Coalesce { args, .. } if args.len() == 2 => {
            let is_null = known_truth(&Scalar::IsNull(Box::new(args[0].clone())), settings).flatten();
            is_null.map(|is_null| args[usize::from(is_null)].clone())
        }
        Scalar::Not(_) | Scalar::Call { .. } => {
            scalar.children_mut().into_iter().for_each(|child| fold(child, settings));
            None
        }
        _ => None,
    };
    if let Some(folded) = folded {
        *scalar = folded.retyped(ty);
    }
}

/// Returns the value of a condition, if it is known. The inner `None` is NULL.
fn known_truth(condition: &Scalar, settings: &PlanSettings) -> Option<Option<bool>> {
    match condition {
        Scalar::Const { value, .. } => Some(value.as_bool()),
        _ if depends_only_on_parameters(condition) => settings.assume_condition(condition),
        _ => None,
    }
}

/// Returns whether an expression is an immutable function of parameters. Stable functions do not
/// qualify, because a retry of the statement uses the same plan at a later time.
pub(crate) fn depends_only_on_parameters(scalar: &Scalar) -> bool {
    !scalar.any(&mut |part| match part {
        Scalar::Column { .. } | Scalar::Outer { .. } | Scalar::Subquery { .. } | Scalar::Routine { .. } => {
            true
        }
        Scalar::Call { function, .. }
        | Scalar::InList { equals: function, .. }
        | Scalar::AnyArray { operator: function, .. } => function.volatility != Volatility::Immutable,
        _ => false,
    })
}
