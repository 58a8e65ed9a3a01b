//! Finds how much of each column a physical plan needs, so that scans can skip large values.
//!
//! `IS NULL`, `octet_length` and `count` *measure* a column: they need only its length in bytes,
//! which is NULL for a NULL value. Needs pass from the output of an operator to its *row*, which
//! has the columns of its inputs and then those that it reads from a table.

use cairn_sql_catalog::rowenc::large_value::is_eligible;
use cairn_sql_expr::Scalar;
use cairn_sql_types::{Repr, TypeKind};

use super::aggregate::AggregateFunction;
use super::physical::{AggregateCall, ApplyKind, Node, Op};

/// What the consumers of a column need of it, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Need {
    Nothing,
    Length,
    Value,
}

/// The parts of an operator, as shared or mutable references to nodes (`N`) and expressions (`S`).
pub struct Operands<N, S> {
    /// Each input, with the position of its first column in the row.
    pub inputs: Vec<(usize, N)>,
    /// Children that are not part of the row, and must return whole values.
    pub others: Vec<N>,
    /// Each expression, with the position in the row from which it numbers columns, and with what
    /// is needed of its result.
    pub scalars: Vec<(usize, S, Need)>,
}

/// Lists the [`Operands`] of an [`Op`], by shared references or, with `mut`, by mutable ones.
macro_rules! operands {
    ($op:expr, $output:ident, $iter:ident, $scalars:ident $(, $mut:tt)?) => {{
        let mut inputs: Vec<(usize, &$($mut)? Node)> = Vec::new();
        let (mut others, mut scalars) = (Vec::new(), Vec::new());
        let mut values: Vec<&$($mut)? Scalar> = Vec::new();
        match $op {
            Op::TableScan { filter, .. } => values.extend(filter),
            Op::Filter { input, predicate } => {
                inputs.push((0, &$($mut)? **input));
                values.push(predicate);
            }
            Op::Project { input, exprs } => {
                inputs.push((0, &$($mut)? **input));
                scalars.extend(exprs.$iter().zip($output).map(|(expr, need)| (0, expr, *need)));
            }
            Op::Sort { input, keys, .. } => {
                inputs.push((0, &$($mut)? **input));
                values.extend(keys.$iter().map(|key| &$($mut)? key.expr));
            }
            Op::Limit { input, ties, .. } => {
                inputs.push((0, &$($mut)? **input));
                values.extend(ties);
            }
            Op::LockRows { input, .. } => inputs.push((0, &$($mut)? **input)),
            Op::With { tables, input } => {
                inputs.push((0, &$($mut)? **input));
                others.extend(tables.$iter().map(|table| &$($mut)? table.plan));
            }
            Op::Apply { input, subplan, slots, kind, .. } => {
                inputs.push((0, &$($mut)? **input));
                others.push(&$($mut)? **subplan);
                values.extend(slots.$iter().map(|(_, value)| value));
                values.extend(if let ApplyKind::Quantified { left, .. } = kind { Some(left) } else { None });
            }
            Op::Conditional { input, subqueries, value } => {
                inputs.push((0, &$($mut)? **input));
                let slots = subqueries.$iter().flat_map(|subquery| subquery.slots.$iter());
                values.extend(slots.map(|(_, value)| value).chain([value]));
            }
            Op::Aggregate { input, keys, calls, .. } => {
                inputs.push((0, &$($mut)? **input));
                values.extend(keys);
                for call in calls {
                    if counts_column(call) {
                        scalars.push((0, &$($mut)? call.args[0], Need::Length));
                        values.extend(call.filter.$iter());
                    } else {
                        values.extend(call.$scalars());
                    }
                }
            }
            Op::NestedLoopJoin { left, right, on, .. } => {
                inputs.extend([(left.schema.len(), &$($mut)? **right), (0, &$($mut)? **left)]);
                values.extend(on);
            }
            Op::LateralJoin { left, right, slots, on, .. } => {
                inputs.extend([(left.schema.len(), &$($mut)? **right), (0, &$($mut)? **left)]);
                values.extend(slots.$iter().map(|(_, value)| value).chain(on));
            }
            Op::HashJoin { left, right, left_keys, right_keys, residual, .. } => {
                scalars.extend(right_keys.$iter().map(|key| (left.schema.len(), key, Need::Value)));
                inputs.extend([(left.schema.len(), &$($mut)? **right), (0, &$($mut)? **left)]);
                values.extend(left_keys.$iter().chain(residual));
            }
            Op::LookupJoin { left, access, residual, .. } => {
                match access.conditions.is_empty() {
                    true => inputs.push((0, &$($mut)? **left)),
                    false => others.push(&$($mut)? **left),
                }
                values.extend(access.prefix.$iter().chain(residual));
            }
            Op::Append { inputs: all, order, .. } => {
                inputs.extend(all.$iter().map(|input| (0, input)));
                values.extend(order.$iter().map(|key| &$($mut)? key.expr));
            }
            Op::Update { input, assignments, .. } => {
                others.push(&$($mut)? **input);
                values.extend(assignments.$iter().map(|assignment| &$($mut)? assignment.value));
            }
            Op::Distinct { input, .. }
            | Op::Window { input, .. }
            | Op::Insert { input, .. }
            | Op::Delete { input, .. }
            | Op::Merge { input, .. } => others.push(&$($mut)? **input),
            Op::SetOp { left, right, .. } | Op::Recursive { first: left, next: right, .. } => {
                others.extend([&$($mut)? **left, &$($mut)? **right]);
            }
            Op::Values { .. } | Op::SystemScan { .. } | Op::FunctionScan { .. } | Op::CteScan { .. } => {}
        }
        scalars.extend(values.into_iter().map(|value| (0, value, Need::Value)));
        Operands { inputs, others, scalars }
    }};
}

/// In these methods, `output` has the need of each output column.
impl Node {
    /// Returns the need of each column of the operator's row.
    pub fn row_needs(&self, output: &[Need]) -> Vec<Need> {
        let Operands { inputs, scalars: mut pending, .. } = self.operands(output);
        let ends = inputs.iter().map(|(start, input)| start + input.schema.len());
        let scan_end = self.scanned_columns().map(|(start, columns)| start + columns.len());
        let mut row = vec![Need::Nothing; ends.chain(scan_end).max().unwrap_or(0)];
        if !matches!(self.op, Op::Project { .. } | Op::Aggregate { .. }) {
            // A semi or anti join returns only the start of its row.
            row.iter_mut().zip(output).for_each(|(need, of_output)| *need = *of_output);
        }
        if let Op::LockRows { recheck: Some(recheck), .. } = &self.op {
            let carried = row.iter_mut().zip(&recheck.row).filter(|(_, id)| recheck.carried.contains(id));
            carried.for_each(|(need, _)| *need = Need::Value);
        }
        while let Some((start, scalar, need)) = pending.pop() {
            let (column, need) = match (scalar, measured_column(scalar)) {
                (Scalar::Column { index, .. }, _) => (*index, need),
                (_, Some(column)) => (column, Need::Length),
                (_, None) => {
                    pending.extend(scalar.children().into_iter().map(|child| (start, child, Need::Value)));
                    continue;
                }
            };
            if let Some(known) = row.get_mut(start + column) {
                *known = need.max(*known);
            }
        }
        row
    }

    /// Returns the columns that the operator reads from a table, and where they start in its row.
    pub fn scanned_columns(&self) -> Option<(usize, &[usize])> {
        match &self.op {
            Op::TableScan { columns, .. } => Some((0, columns.as_slice())),
            Op::LookupJoin { left, columns, .. } => Some((left.schema.len(), columns.as_slice())),
            _ => None,
        }
    }

    pub fn operands(&self, output: &[Need]) -> Operands<&Node, &Scalar> {
        operands!(&self.op, output, iter, scalars)
    }

    pub fn operands_mut(&mut self, output: &[Need]) -> Operands<&mut Node, &mut Scalar> {
        operands!(&mut self.op, output, iter_mut, scalars_mut, mut)
    }
}

/// Returns the column that the expression itself measures.
pub fn measured_column(scalar: &Scalar) -> Option<usize> {
    let operand = match scalar {
        Scalar::IsNull(operand) => &**operand,
        Scalar::Call { function, args, .. } => match (function.name, function.args, args.as_slice()) {
            ("octet_length", [kind], [operand]) if matches!(kind.repr(), Repr::Text | Repr::Bytea) => operand,
            ("length", [TypeKind::Bytea], [operand]) => operand,
            _ => return None,
        },
        _ => return None,
    };
    eligible_column(operand)
}

fn counts_column(call: &AggregateCall) -> bool {
    matches!(call.function, AggregateFunction::BuiltIn(function) if function.name == "count")
        && matches!(call.args.as_slice(), [argument] if eligible_column(argument).is_some())
        && !call.distinct
        && call.order.is_empty()
}

fn eligible_column(scalar: &Scalar) -> Option<usize> {
    match scalar {
        Scalar::Column { index, ty } if is_eligible(ty.kind) => Some(*index),
        _ => None,
    }
}
