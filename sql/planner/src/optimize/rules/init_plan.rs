//! Evaluates an uncorrelated subquery first, like PostgreSQL's InitPlan, if a predicate compares a
//! column with its result. The comparison then becomes a join condition that can use an index.

use cairn_sql_catalog::settings::OptimizerRule;
use cairn_sql_expr::Scalar;

use crate::optimize::columns::{Context, IdPlan, reads_only};
use crate::optimize::properties::Properties;
use crate::optimize::walk::has_effects;
use crate::plan::logical::{Op, Subquery};
use crate::plan::physical::JoinKind;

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
    // This leaves a single row as the input of the Apply.
    let input = input.take();
    plan.refresh_schema();
    Some(plan.take().join(JoinKind::Inner, input, Vec::new()))
}
