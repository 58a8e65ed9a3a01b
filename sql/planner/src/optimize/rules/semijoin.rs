//! Converts top-level EXISTS and IN predicates into semi-joins, and their negations into
//! anti-joins.
//!
//! NOT IN is converted only if neither operand can be NULL. A NULL makes its result NULL, which no
//! join type expresses.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{Builtin, Comparison, ROWS_EQUAL, comparison_operator};
use cairn_sql_types::{Datum, Type, TypeKind};

use super::decorrelation::{existence_source, pull_up, replace_slots, split_value};
use crate::optimize::columns::{Context, IdPlan, as_column};
use crate::optimize::properties::Properties;
use crate::optimize::walk::has_effects;
use crate::plan::logical::{Op, Subquery};
use crate::plan::physical::JoinKind;

/// Converts an `Apply` into a join if one of `predicates` is its result or the negation of it. On
/// success, consumes `plan` and removes that predicate.
pub fn convert(cx: &Context<'_>, plan: &mut IdPlan, predicates: &mut Vec<Scalar>) -> Option<IdPlan> {
    let Op::Apply { input, subplan, slots, kind } = &mut plan.op else { return None };
    let result = *plan.schema.last()?;
    let found = predicates.iter().position(|predicate| match predicate {
        Scalar::Not(inner) => as_column(inner) == Some(result),
        _ => as_column(predicate) == Some(result),
    });
    let found = found.filter(|_| cx.is_enabled(OptimizerRule::Semijoin))?;
    let is_negated = matches!(predicates[found], Scalar::Not(_));
    let (source, comparisons) = match &*kind {
        Subquery::Exists => (existence_source(subplan), Vec::new()),
        Subquery::Quantified { left, operator, all: false } => {
            let (source, mut value) = split_value(cx, subplan)?;
            let is_not_null = |plan: &IdPlan, operand: &Scalar| {
                as_column(operand).is_some_and(|id| Properties::of(cx, plan).not_null.contains(&id))
            };
            let is_two_valued =
                || operator.comparison().is_some() && is_not_null(input, left) && is_not_null(source, &value);
            if value.is_volatile() || left.is_volatile() || is_negated && !is_two_valued() {
                return None;
            }
            // The subquery runs for each outer row even if only its select list is correlated.
            if !slots.is_empty() && has_effects(source) {
                return None;
            }
            replace_slots(&mut value, slots);
            let compare = |function: &'static Builtin, left: &Scalar, right: Scalar| Scalar::Call {
                function,
                args: vec![left.clone(), right],
                ty: Type::new(TypeKind::Bool),
                position: usize::MAX,
            };
            let comparisons = match (left, value) {
                (Scalar::Call { args: left, .. }, Scalar::Call { args: right, .. })
                    if std::ptr::eq(*operator, &ROWS_EQUAL) =>
                {
                    let fields = left.iter().zip(right);
                    fields
                        .map(|(a, b)| Some(compare(comparison_operator(Comparison::Eq, b.ty().kind)?, a, b)))
                        .collect::<Option<_>>()?
                }
                (left, right) => vec![compare(operator, left, right)],
            };
            (source, comparisons)
        }
        _ => return None,
    };
    let (mut right, mut on) = pull_up(cx, source, slots)?;
    on.extend(comparisons);
    if on.is_empty() {
        right = right.first_row();
    }
    predicates.remove(found);
    let join = input.take().join(if is_negated { JoinKind::Anti } else { JoinKind::Semi }, right, on);
    Some(join.extend(cx, [(result, Scalar::constant(Datum::Bool(!is_negated), TypeKind::Bool))]))
}
