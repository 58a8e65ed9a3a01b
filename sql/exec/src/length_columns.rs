//! Makes scans return the length of a value if the plan needs nothing else of it.
//!
//! `IS NULL`, `octet_length` and `count` *measure* a column: they need only its length in bytes,
//! which is NULL for a NULL value. A stored row has that length even for an out-of-line value. If
//! every use of a scan's column measures it, the scan returns a *length column* in its place.
//!
//! This runs on a copy of the finished plan, so estimates and EXPLAIN see the original expressions.
//! It adds and removes no nodes. An operator that is not listed here gets whole values.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::large_value::is_eligible;
use cairn_sql_expr::Scalar;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_planner::plan::aggregate::AggregateFunction;
use cairn_sql_planner::plan::physical::{AccessPath, AggregateCall, ApplyKind, JoinKind, Node, Op, children};
use cairn_sql_planner::plan::recheck::Recheck;
use cairn_sql_types::{Repr, Type, TypeKind};

/// Positions in a row.
type Columns = BTreeSet<usize>;

/// Returns the plan with length columns wherever they suffice. Its own output is unchanged.
pub(crate) fn with_length_columns(root: &Node) -> Cow<'_, Node> {
    if !has_measures(root) {
        return Cow::Borrowed(root);
    }
    let mut root = root.clone();
    convert(&mut root, &Columns::new());
    Cow::Owned(root)
}

/// Returns the table column whose length the scan column `position` is, if it is a length column.
/// These follow the table's columns, the row key and `xmin`.
pub(crate) fn length_source(table: &TableDesc, position: usize) -> Option<usize> {
    position.checked_sub(table.columns.len() + 2)
}

fn length_position(table: &TableDesc, column: usize) -> usize {
    table.columns.len() + 2 + column
}

fn has_measures(node: &Node) -> bool {
    let measures = |scalar: &Scalar| scalar.any(&mut |part| measured_column(part).is_some());
    let is_here = match &node.op {
        Op::TableScan { filter: condition, .. }
        | Op::NestedLoopJoin { on: condition, .. }
        | Op::HashJoin { residual: condition, .. }
        | Op::LookupJoin { residual: condition, .. } => condition.iter().any(measures),
        Op::Filter { predicate, .. } => measures(predicate),
        Op::Project { exprs, .. } => exprs.iter().any(measures),
        Op::Sort { keys, .. } => keys.iter().any(|key| measures(&key.expr)),
        Op::Update { assignments, .. } => assignments.iter().any(|assignment| measures(&assignment.value)),
        Op::Aggregate { keys, calls, .. } => {
            keys.iter().any(measures)
                || calls.iter().any(|call| counts_column(call) || call.scalars().any(measures))
        }
        _ => false,
    };
    is_here || children(node).into_iter().any(has_measures)
}

/// Converts the subtree. `allowed` has the output columns that may become lengths. Returns those
/// that did, which the caller's expressions must now read as such.
fn convert(node: &mut Node, allowed: &Columns) -> Columns {
    let none = Columns::new();
    let converted = match &mut node.op {
        Op::TableScan { table, access, columns, filter, .. } => {
            let converted = convert_scan(table, access, columns, &only_measured(allowed, &*filter));
            use_lengths(filter, &converted);
            converted
        }
        Op::Filter { input, predicate } => convert_input(input, allowed, vec![predicate]),
        Op::Sort { input, keys, .. } => {
            convert_input(input, allowed, keys.iter_mut().map(|key| &mut key.expr).collect())
        }
        Op::Limit { input, ties, .. } => convert_input(input, allowed, ties.iter_mut().collect()),
        Op::LockRows { input, recheck: None, .. } => convert(input, allowed),
        Op::LockRows { input, recheck: Some(recheck), .. } => {
            let recheck = Arc::make_mut(recheck);
            let unread = allowed.iter().copied().filter(|at| !recheck.carried.contains(&recheck.row[*at]));
            let converted = convert(input, &unread.collect());
            recheck.lengths.extend(&converted);
            converted
        }
        Op::Apply { input, subplan, slots, kind, .. } => {
            convert(subplan, &none);
            let operand = if let ApplyKind::Quantified { left, .. } = kind { Some(left) } else { None };
            let scalars = slots.iter_mut().map(|(_, value)| value).chain(operand).collect();
            convert_input(input, &split(allowed, input.schema.len()).0, scalars)
        }
        Op::Project { input, exprs } => {
            let (passed, computed): (Vec<_>, Vec<_>) =
                exprs.iter_mut().enumerate().partition(|(output, expr)| {
                    allowed.contains(output) && matches!(expr, Scalar::Column { .. })
                });
            let computed = computed.into_iter().map(|(_, expr)| expr).collect();
            let below = convert_input(input, &(0..input.schema.len()).collect(), computed);
            passed
                .into_iter()
                .filter_map(|(output, expr)| pass_length(expr, &below).then_some(output))
                .collect()
        }
        Op::Aggregate { input, keys, calls, .. } => {
            let (mut counted, mut scalars): (Vec<&mut Scalar>, Vec<&mut Scalar>) =
                (Vec::new(), keys.iter_mut().collect());
            for call in calls {
                if counts_column(call) {
                    counted.extend(&mut call.args);
                    scalars.extend(&mut call.filter);
                } else {
                    scalars.extend(call.scalars_mut());
                }
            }
            let below = convert_input(input, &(0..input.schema.len()).collect(), scalars);
            for argument in counted {
                pass_length(argument, &below);
            }
            none
        }
        Op::NestedLoopJoin { kind, left, right, on } => {
            convert_join(*kind, (left, Vec::new()), (right, Vec::new()), on, allowed)
        }
        Op::HashJoin { kind, left, right, left_keys, right_keys, residual } => {
            let (left_keys, right_keys) = (left_keys.iter_mut().collect(), right_keys.iter_mut().collect());
            convert_join(*kind, (left, left_keys), (right, right_keys), residual, allowed)
        }
        Op::LookupJoin { kind, left, table, access, columns, residual } => {
            let width = left.schema.len();
            let (of_left, own) = join_inputs(*kind, (width, columns.len()), residual, allowed);
            let of_left = if access.conditions.is_empty() { &of_left } else { &none };
            let mut converted = convert_input(left, of_left, access.prefix.iter_mut().collect());
            converted.extend(convert_scan(table, access, columns, &own).iter().map(|column| width + column));
            use_lengths(residual, &converted);
            converted
        }
        Op::Append { inputs, order, .. } => {
            // The keys of a merge are plain columns, so they keep their values.
            convert_alike(inputs, only_measured(allowed, order.iter().map(|key| &key.expr)))
        }
        Op::Update { input, assignments, recheck, .. } => {
            append_lengths(
                input,
                Arc::make_mut(recheck),
                assignments.iter_mut().map(|assignment| &mut assignment.value).collect(),
            );
            none
        }
        Op::Delete { input, recheck, .. } => {
            append_lengths(input, Arc::make_mut(recheck), Vec::new());
            none
        }
        Op::Distinct { input, .. }
        | Op::Window { input, .. }
        | Op::Conditional { input, .. }
        | Op::Insert { input, .. }
        | Op::Merge { input, .. } => convert(input, &none),
        Op::LateralJoin { left, right, .. }
        | Op::SetOp { left, right, .. }
        | Op::Recursive { first: left, next: right, .. } => {
            convert(left, &none);
            convert(right, &none)
        }
        Op::With { tables, input } => {
            for table in tables {
                convert(&mut table.plan, &none);
            }
            convert(input, allowed)
        }
        Op::Values { .. } | Op::SystemScan { .. } | Op::FunctionScan { .. } | Op::CteScan { .. } => none,
    };
    // A semi or anti join does not return the columns of its right side.
    let converted = split(&converted, node.schema.len()).0;
    converted.iter().for_each(|column| node.schema[*column].ty = length_type());
    converted
}

/// Converts an input and the expressions over it.
fn convert_input(input: &mut Node, allowed: &Columns, scalars: Vec<&mut Scalar>) -> Columns {
    let converted = convert(input, &only_measured(allowed, scalars.iter().map(|scalar| &**scalar)));
    use_lengths(scalars, &converted);
    converted
}

fn convert_scan(table: &TableDesc, access: &AccessPath, columns: &mut [usize], allowed: &Columns) -> Columns {
    let outputs = allowed.iter().copied().filter(|output| has_length(table, access, columns[*output]));
    let converted: Columns = outputs.collect();
    converted.iter().for_each(|output| columns[*output] = length_position(table, columns[*output]));
    converted
}

/// Returns whether a scan should take the length of a column from the stored row. The columns of
/// the scanned index are excluded, because an index-only scan must remain one.
fn has_length(table: &TableDesc, access: &AccessPath, column: usize) -> bool {
    let mut key = table.indexes[0].columns.iter().chain(&table.indexes[access.index].columns);
    table.columns.get(column).is_some_and(|column| is_eligible(column.ty.kind))
        && access.nearest_to().is_none()
        && !key.any(|part| part.column() == Some(column))
}

/// Converts both sides of a join, each with its hash keys.
fn convert_join(
    kind: JoinKind,
    (left, left_keys): (&mut Node, Vec<&mut Scalar>),
    (right, right_keys): (&mut Node, Vec<&mut Scalar>),
    condition: &mut Option<Scalar>,
    allowed: &Columns,
) -> Columns {
    let width = left.schema.len();
    let (of_left, of_right) = join_inputs(kind, (width, right.schema.len()), condition, allowed);
    let mut converted = convert_input(left, &of_left, left_keys);
    converted.extend(convert_input(right, &of_right, right_keys).iter().map(|column| width + column));
    use_lengths(condition, &converted);
    converted
}

/// Returns the columns of each side of a join that may become lengths, given the sides' widths.
fn join_inputs(
    kind: JoinKind,
    (left, right): (usize, usize),
    condition: &Option<Scalar>,
    allowed: &Columns,
) -> (Columns, Columns) {
    let mut allowed = allowed.clone();
    if matches!(kind, JoinKind::Semi | JoinKind::Anti) {
        allowed.extend(left..left + right);
    }
    split(&only_measured(&allowed, condition), left)
}

/// Converts the same columns in all `inputs`.
fn convert_alike(inputs: &mut Vec<Node>, mut allowed: Columns) -> Columns {
    while !allowed.is_empty() {
        let mut attempt = inputs.clone();
        let results: Vec<Columns> = attempt.iter_mut().map(|input| convert(input, &allowed)).collect();
        allowed.retain(|column| results.iter().all(|converted| converted.contains(column)));
        if results.iter().all(|converted| *converted == allowed) {
            *inputs = attempt;
            return allowed;
        }
    }
    for input in inputs {
        convert(input, &allowed);
    }
    allowed
}

/// Converts the input of an UPDATE or DELETE, which must keep all columns of the table. If it is a
/// scan, the lengths are added after its other columns, and the values can then be omitted
/// ([`crate::dml::omitted_columns`]).
fn append_lengths<'a>(input: &'a mut Node, recheck: &mut Recheck, mut scalars: Vec<&'a mut Scalar>) {
    if !matches!(input.op, Op::TableScan { .. }) {
        convert(input, &Columns::new());
        return;
    }
    let Op::TableScan { table, access, columns, filter, .. } = &mut input.op else { return };
    scalars.extend(filter);
    for scalar in scalars {
        replace_measures(scalar, &mut |output| {
            let column = Some(columns[output]).filter(|column| has_length(table, access, *column))?;
            recheck.lengths.push(columns.len());
            recheck.row.extend(recheck.row.get(output).copied());
            columns.push(length_position(table, column));
            input.schema.push(OutputColumn { name: String::new(), ty: length_type(), source: (0, 0) });
            Some(columns.len() - 1)
        });
    }
}

/// Returns the column that the expression itself measures.
fn measured_column(scalar: &Scalar) -> Option<usize> {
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

/// Returns the `columns` of which `scalars` need at most the length.
fn only_measured<'s>(columns: &Columns, scalars: impl IntoIterator<Item = &'s Scalar>) -> Columns {
    let (mut columns, mut pending) = (columns.clone(), Vec::from_iter(scalars));
    while let Some(scalar) = pending.pop() {
        if let Scalar::Column { index, .. } = scalar {
            columns.remove(index);
        } else if measured_column(scalar).is_none() {
            pending.extend(scalar.children());
        }
    }
    columns
}

/// Adapts expressions to an input in which the columns in `converted` are lengths.
fn use_lengths<'s>(scalars: impl IntoIterator<Item = &'s mut Scalar>, converted: &Columns) {
    for scalar in scalars {
        replace_measures(scalar, &mut |column| converted.get(&column).copied());
    }
}

/// Rewrites each measure of a column for which `length_of` returns the position of its length.
fn replace_measures(scalar: &mut Scalar, length_of: &mut dyn FnMut(usize) -> Option<usize>) {
    let Some(index) = measured_column(scalar).and_then(&mut *length_of) else {
        return scalar.children_mut().into_iter().for_each(|child| replace_measures(child, length_of));
    };
    let length = Scalar::Column { index, ty: length_type() };
    *scalar = if matches!(scalar, Scalar::IsNull(_)) { Scalar::IsNull(Box::new(length)) } else { length };
}

/// If `scalar` is a column in `converted`, gives it the type of a length and returns true.
fn pass_length(scalar: &mut Scalar, converted: &Columns) -> bool {
    match scalar {
        Scalar::Column { index, ty } if converted.contains(index) => {
            *ty = length_type();
            true
        }
        _ => false,
    }
}

/// Divides positions in a joined row into those below `width` and the rest, counted from `width`.
fn split(columns: &Columns, width: usize) -> (Columns, Columns) {
    (columns.range(..width).copied().collect(), columns.range(width..).map(|column| column - width).collect())
}

fn length_type() -> Type {
    Type::new(TypeKind::Int4)
}
