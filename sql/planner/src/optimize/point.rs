//! Recognizes single-row plans that can use the point fast path instead of batch operators.

use cairn_sql_catalog::TableDesc;

use crate::plan::FastPathKind;
use crate::plan::physical::{Node, Op};

/// Returns the kind of fast path that a plan qualifies for, if any.
pub fn classify_point_plan(node: &Node) -> Option<FastPathKind> {
    match &node.op {
        Op::TableScan { .. } => is_point_lookup(node, false).then_some(FastPathKind::PointRead),
        Op::Project { input, .. } => is_point_lookup(input, false).then_some(FastPathKind::PointRead),
        // ORMs often add LIMIT 1 to a lookup by key.
        Op::Limit { input, limit: Some(_), offset: None, ties } if ties.is_empty() => {
            classify_point_plan(input).filter(|point_kind| *point_kind == FastPathKind::PointRead)
        }
        Op::Update { table, input, .. } => {
            reads_target_row(input, table).then_some(FastPathKind::UpdateByKey)
        }
        Op::Delete { table, input, .. } => {
            reads_target_row(input, table).then_some(FastPathKind::DeleteByKey)
        }
        Op::Insert { table, input, on_conflict: None, .. } if !table.is_partitioned() && !table.is_view() => {
            match &input.op {
                Op::Values { rows } => {
                    (rows.len() == 1 && rows[0].is_empty()).then_some(FastPathKind::InsertRow)
                }
                _ => None,
            }
        }
        _ => None,
    }
}

/// Returns true if a node reads one complete row of `table` itself, and not of one of its
/// partitions.
fn reads_target_row(node: &Node, table: &TableDesc) -> bool {
    is_point_lookup(node, true)
        && matches!(&node.op, Op::TableScan { table: read, .. } if read.id == table.id)
}

/// Returns true if a node reads one row by its full primary key. If `needs_all_columns` is true, it
/// must also output all columns and the encoded key.
fn is_point_lookup(node: &Node, needs_all_columns: bool) -> bool {
    let Op::TableScan { table, access, columns, .. } = &node.op else { return false };
    let has_all_columns =
        columns.len() == table.columns.len() + 1 && columns.iter().enumerate().all(|(i, c)| i == *c);
    access.index == 0 && access.unique && (!needs_all_columns || has_all_columns)
}
