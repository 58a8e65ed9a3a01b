//! Evaluates an uncorrelated subquery first, like PostgreSQL's InitPlan, if a predicate compares a
//! column with its result. The comparison then becomes a join condition that can use an index.

use cairn_sql_expr::Scalar;

use super::pushdown::within_columns;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::JoinKind;

/// Returns true if the subquery is uncorrelated and a predicate tests the first `width` columns for
/// equality with its result, which is column `width`.
pub fn is_init_plan_candidate(
    kind: &Subquery,
    slots: &[(usize, Scalar)],
    predicates: &[Scalar],
    width: usize,
) -> bool {
    let is_row_expr = |side: &Scalar| within_columns(side, 0, width) && !side.is_row_independent();
    let is_result = |side: &Scalar| within_columns(side, width, width + 1);
    let is_lookup = |predicate: &Scalar| match predicate {
        Scalar::Call { function, args, .. } if function.symbol == "=" => match args.as_slice() {
            [left, right] => is_row_expr(left) && is_result(right) || is_result(left) && is_row_expr(right),
            _ => false,
        },
        Scalar::AnyArray { left, operator, array, all: false } => {
            operator.symbol == "=" && is_row_expr(left) && is_result(array)
        }
        _ => false,
    };
    let is_value = matches!(kind, Subquery::Scalar | Subquery::Array);
    is_value && slots.is_empty() && predicates.iter().any(|p| !p.is_volatile() && is_lookup(p))
}

/// Rewrites an Apply as a join of the subquery's single result row with `input`. `schema` is that
/// of the Apply: the input columns followed by the result.
pub fn join_with_init_plan(input: Plan, subplan: Plan, kind: Subquery, schema: Vec<OutputColumn>) -> Plan {
    let (width, result) = (input.schema.len(), schema[input.schema.len()..].to_vec());
    let (single_row, subplan) = (Box::new(Plan::single_row()), Box::new(subplan));
    let left = Plan {
        op: Op::Apply { input: single_row, subplan, slots: Vec::new(), kind },
        schema: result.clone(),
    };
    let joined = result.into_iter().chain(input.schema.iter().cloned()).collect();
    let (left, right) = (Box::new(left), Box::new(input));
    let op = Op::Join { kind: JoinKind::Inner, left, right, on: Vec::new() };
    let column = |(position, column): (usize, &OutputColumn)| Scalar::Column {
        index: if position < width { position + 1 } else { 0 },
        ty: column.ty,
    };
    let exprs = schema.iter().enumerate().map(column).collect();
    Plan { op: Op::Project { input: Box::new(Plan { op, schema: joined }), exprs }, schema }
}
