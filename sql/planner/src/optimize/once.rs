//! Rule: a subquery that is the same for all rows comes first where rows are asked for by its result, so that an index finds them.

use super::pushdown::within;
use crate::expr::Scalar;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan, Subquery};
use crate::plan::physical::JoinKind;

/// Whether `predicates` compare what is in the first `width` columns with the result of such a subquery, which is the next one.
pub fn finds_rows(kind: &Subquery, slots: &[(usize, Scalar)], predicates: &[Scalar], width: usize) -> bool {
    let is_of_row = |side: &Scalar| within(side, 0, width) && !side.is_row_independent();
    let is_result = |side: &Scalar| within(side, width, width + 1);
    let finds = |predicate: &Scalar| match predicate {
        Scalar::Call { function, args, .. } if function.symbol == "=" => match args.as_slice() {
            [left, right] => is_of_row(left) && is_result(right) || is_result(left) && is_of_row(right),
            _ => false,
        },
        Scalar::AnyArray { left, operator, array, all: false } => {
            operator.symbol == "=" && is_of_row(left) && is_result(array)
        }
        _ => false,
    };
    let is_value = matches!(kind, Subquery::Scalar | Subquery::Array);
    is_value && slots.is_empty() && predicates.iter().any(|p| !p.is_volatile() && finds(p))
}

/// The subquery's result, joined with the rows; `schema` is that of the rows and the result behind them.
pub fn before(input: Plan, subplan: Plan, kind: Subquery, schema: Vec<OutputColumn>) -> Plan {
    let (width, result) = (input.schema.len(), schema[input.schema.len()..].to_vec());
    let (alone, subplan) = (Box::new(Plan::single_row()), Box::new(subplan));
    let left =
        Plan { op: Op::Apply { input: alone, subplan, slots: Vec::new(), kind }, schema: result.clone() };
    let joined = result.into_iter().chain(input.schema.iter().cloned()).collect();
    let (left, right) = (Box::new(left), Box::new(input));
    let op = Op::Join { kind: JoinKind::Inner, left, right, on: Vec::new() };
    let column = |(place, column): (usize, &OutputColumn)| Scalar::Column {
        index: if place < width { place + 1 } else { 0 },
        ty: column.ty,
    };
    let exprs = schema.iter().enumerate().map(column).collect();
    Plan { op: Op::Project { input: Box::new(Plan { op, schema: joined }), exprs }, schema }
}
