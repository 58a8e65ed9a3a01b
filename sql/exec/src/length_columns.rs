//! Makes scans return the length of a value if the plan needs nothing else of it.
//!
//! A stored row has the length even of an out-of-line value. If [`Need::Length`] suffices for a
//! scan's column, the scan returns a *length column* in its place.
//!
//! This runs on a copy of the finished plan, so estimates and EXPLAIN see the original expressions.
//! It adds and removes no nodes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::rowenc::large_value::is_eligible;
use cairn_sql_expr::Scalar;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_planner::plan::column_needs::{Need, Operands, measured_column};
use cairn_sql_planner::plan::physical::{AccessPath, Node, Op};
use cairn_sql_planner::plan::recheck::Recheck;
use cairn_sql_types::{Type, TypeKind};

/// Positions in a row.
type Columns = BTreeSet<usize>;

/// Returns the plan with length columns wherever they suffice. Its own output is unchanged.
pub(crate) fn with_length_columns(root: &Node) -> Cow<'_, Node> {
    if !has_measures(root) {
        return Cow::Borrowed(root);
    }
    let mut root = root.clone();
    convert_below(&mut root);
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
    let Operands { inputs, others, scalars } = node.operands(&vec![Need::Value; node.schema.len()]);
    let measures = |scalar: &Scalar| scalar.any(&mut |part| measured_column(part).is_some());
    scalars.into_iter().any(|(_, scalar, need)| need == Need::Length || measures(scalar))
        || inputs.into_iter().map(|(_, input)| input).chain(others).any(has_measures)
}

/// Converts a subtree without changing its output.
fn convert_below(node: &mut Node) {
    let output = vec![Need::Value; node.schema.len()];
    convert(node, &output);
}

/// Converts a subtree, given the need of each output column. Returns those that became lengths,
/// which the caller's expressions must now read as such.
fn convert(node: &mut Node, output: &[Need]) -> Columns {
    let (mut row, mut converted) = (node.row_needs(output), Columns::new());
    let scan_start = node.scanned_columns().map_or(0, |(start, _)| start);
    match &mut node.op {
        Op::TableScan { table, access, columns, .. } | Op::LookupJoin { table, access, columns, .. } => {
            for (at, column) in (scan_start..).zip(columns) {
                if row[at] < Need::Value && has_length(table, access, *column) {
                    *column = length_position(table, *column);
                    converted.insert(at);
                }
            }
        }
        Op::Append { inputs, .. } => converted = convert_alike(inputs, &mut row),
        Op::Update { input, assignments, recheck, .. } => {
            let values = assignments.iter_mut().map(|assignment| &mut assignment.value);
            append_lengths(input, Arc::make_mut(recheck), values.collect());
            return converted;
        }
        Op::Delete { input, recheck, .. } => {
            append_lengths(input, Arc::make_mut(recheck), Vec::new());
            return converted;
        }
        _ => {}
    }
    let is_append = matches!(node.op, Op::Append { .. });
    let Operands { inputs, others, scalars } = node.operands_mut(output);
    others.into_iter().for_each(convert_below);
    for (start, input) in inputs.into_iter().filter(|_| !is_append) {
        let needs = &row[start..][..input.schema.len()];
        converted.extend(convert(input, needs).into_iter().map(|column| start + column));
    }
    // The expressions that are just a column, and now return its length.
    let mut passed = Columns::new();
    for (number, (start, scalar, _)) in scalars.into_iter().enumerate() {
        if let Scalar::Column { index, ty } = &mut *scalar
            && converted.contains(&(start + *index))
        {
            *ty = length_type();
            passed.insert(number);
        }
        replace_measures(scalar, &mut |column| converted.contains(&(start + column)).then_some(column));
    }
    match &mut node.op {
        Op::Project { .. } => converted = passed,
        Op::Aggregate { .. } => converted.clear(),
        Op::LockRows { recheck: Some(recheck), .. } => Arc::make_mut(recheck).lengths.extend(&converted),
        _ => converted.retain(|column| *column < output.len()),
    }
    converted.iter().for_each(|column| node.schema[*column].ty = length_type());
    converted
}

/// Returns whether a scan should take the length of a column from the stored row. The columns of
/// the scanned index are excluded, because an index-only scan must remain one.
fn has_length(table: &TableDesc, access: &AccessPath, column: usize) -> bool {
    let mut key = table.indexes[0].columns.iter().chain(&table.indexes[access.index].columns);
    table.columns.get(column).is_some_and(|column| is_eligible(column.ty.kind))
        && !access.is_by_distance()
        && !key.any(|part| part.column() == Some(column))
}

/// Converts the same columns in all `inputs`.
fn convert_alike(inputs: &mut Vec<Node>, needs: &mut [Need]) -> Columns {
    // An attempt that fails raises at least one need.
    while needs.iter().any(|need| *need < Need::Value) {
        let mut attempt = inputs.clone();
        let mut results: Vec<Columns> = attempt.iter_mut().map(|input| convert(input, needs)).collect();
        results.dedup();
        if results.len() <= 1 {
            *inputs = attempt;
            return results.pop().unwrap_or_default();
        }
        for (at, need) in needs.iter_mut().enumerate() {
            if !results.iter().all(|converted| converted.contains(&at)) {
                *need = Need::Value;
            }
        }
    }
    inputs.iter_mut().for_each(convert_below);
    Columns::new()
}

/// Converts the input of an UPDATE or DELETE, which must keep all columns of the table. If it is a
/// scan, the lengths are added after its other columns, and the values can then be omitted
/// ([`crate::dml::omitted_columns`]).
fn append_lengths<'a>(input: &'a mut Node, recheck: &mut Recheck, mut scalars: Vec<&'a mut Scalar>) {
    if !matches!(input.op, Op::TableScan { .. }) {
        return convert_below(input);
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

/// Rewrites each measure of a column for which `length_of` returns the position of its length.
fn replace_measures(scalar: &mut Scalar, length_of: &mut dyn FnMut(usize) -> Option<usize>) {
    let Some(index) = measured_column(scalar).and_then(&mut *length_of) else {
        return scalar.children_mut().into_iter().for_each(|child| replace_measures(child, length_of));
    };
    let length = Scalar::Column { index, ty: length_type() };
    *scalar = if matches!(scalar, Scalar::IsNull(_)) { Scalar::IsNull(Box::new(length)) } else { length };
}

fn length_type() -> Type {
    Type::new(TypeKind::Int4)
}
