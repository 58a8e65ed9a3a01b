//! Column pruning. Each operator outputs only the columns that an ancestor reads. As in PostgreSQL,
//! columns computed by volatile functions are kept for their side effects.

use cairn_sql_expr::Scalar;

use super::join_removal;
use crate::optimize::columns::{ColumnId, ColumnSet, Context, IdPlan, position_of};
use crate::optimize::walk::{for_each_cte_scan, has_effects, inputs_mut};
use crate::plan::has_table_oid_column;
use crate::plan::logical::{LogicalCte, Op, Subquery};
use crate::plan::physical::{ApplyKind, CteTiming};

/// Like [`prune`], but returns exactly `columns`, in this order.
pub fn prune_exactly(cx: &Context<'_>, plan: IdPlan, columns: &[ColumnId]) -> IdPlan {
    prune(cx, plan, &columns.iter().copied().collect()).select(cx, columns)
}

/// Removes columns that are not `needed`. The result may keep additional columns. The schema of a
/// join lists only the needed ones, so that the join planner can drop the others early.
pub fn prune(cx: &Context<'_>, mut plan: IdPlan, needed: &ColumnSet) -> IdPlan {
    if let Op::With { tables, input } = plan.op {
        return prune_ctes(cx, tables, prune(cx, *input, needed));
    }
    let is_needed: Vec<bool> = plan.schema.iter().map(|id| needed.contains(id)).collect();
    remove_outputs(&mut plan, is_needed.clone());
    if is_unused(&plan, needed) || join_removal::is_removable(cx, &plan, needed) {
        return prune(cx, inputs_mut(&mut plan)[0].take(), needed);
    }
    let mut read = plan.input_columns();
    if plan.forwarded_columns().is_some() {
        read.extend(plan.schema.iter().filter(|id| needed.contains(id)));
    }
    let layouts = pruned_layouts(cx, &plan, &is_needed, &read);
    for (input, layout) in inputs_mut(&mut plan).into_iter().zip(layouts) {
        *input = match layout {
            Some(layout) => prune_exactly(cx, input.take(), &layout),
            None => prune(cx, input.take(), &read),
        };
    }
    plan.refresh_schema();
    if matches!(plan.op, Op::Join { .. }) {
        plan.schema.retain(|id| needed.contains(id));
    }
    plan
}

/// Removes the columns that the root operator produces itself, unless `keep` is set for them.
fn remove_outputs(plan: &mut IdPlan, mut keep: Vec<bool>) {
    fn keep_volatile(keep: &mut [bool], exprs: &[Scalar]) {
        keep.iter_mut().zip(exprs).for_each(|(keep, expr)| *keep = *keep || expr.is_volatile());
    }
    match &mut plan.op {
        Op::Scan { columns, .. }
        | Op::TreeScan { columns, .. }
        | Op::SystemScan { columns, .. }
        | Op::CteScan { columns, .. } => retain(columns, &keep),
        Op::Values { rows } => {
            rows.iter().for_each(|row| keep_volatile(&mut keep, row));
            rows.iter_mut().for_each(|row| retain(row, &keep));
        }
        Op::Project { exprs, .. } => {
            keep_volatile(&mut keep, exprs);
            retain(exprs, &keep);
        }
        Op::Aggregate { keys, calls, .. } => {
            keep[..keys.len()].fill(true);
            retain(calls, &keep[keys.len()..]);
        }
        Op::Window { calls, .. } => {
            let keep = &mut keep[plan.schema.len() - calls.len()..];
            keep.iter_mut()
                .zip(&*calls)
                .for_each(|(keep, call)| *keep |= call.scalars().any(Scalar::is_volatile));
            retain(calls, keep);
        }
        Op::Append { .. } => {}
        _ => return,
    }
    retain(&mut plan.schema, &keep);
}

/// Returns true if the root operator only appends columns that nobody reads.
fn is_unused(plan: &IdPlan, needed: &ColumnSet) -> bool {
    let is_read = plan.schema.last().is_some_and(|result| needed.contains(result));
    match &plan.op {
        Op::Window { calls, .. } => calls.is_empty(),
        Op::Apply { subplan, .. } => !is_read && !has_effects(subplan),
        Op::Conditional { subqueries, value, .. } => {
            !is_read && !value.is_volatile() && !subqueries.iter().any(|s| has_effects(&s.subplan))
        }
        _ => false,
    }
}

/// Returns [`IdPlan::input_layouts`] without the columns that the operator can do without.
fn pruned_layouts(
    cx: &Context<'_>,
    plan: &IdPlan,
    is_needed: &[bool],
    read: &ColumnSet,
) -> Vec<Option<Vec<ColumnId>>> {
    let mut layouts = plan.input_layouts();
    for (n, layout) in layouts.iter_mut().flatten().enumerate() {
        match &plan.op {
            Op::Append { .. } => retain(layout, is_needed),
            Op::Apply { kind, .. } => layout.truncate(usize::from(!matches!(kind, Subquery::Exists))),
            Op::Conditional { subqueries, .. } => {
                layout.truncate(usize::from(!matches!(subqueries[n].kind, ApplyKind::Exists)));
            }
            Op::Update { table, .. } | Op::Delete { table, .. } | Op::Merge { table, .. } => {
                // Keep the row and its key. Keep `tableoid` too if an update may move the row to
                // another partition, which changes it.
                let keeps_oid =
                    matches!(plan.op, Op::Update { .. }) && has_table_oid_column(&cx.describe(layout), table);
                let fixed = layout.len().min(table.columns.len() + 1 + usize::from(keeps_oid));
                let others = layout.split_off(fixed);
                layout.extend(others.into_iter().filter(|id| read.contains(id)));
            }
            _ => {}
        }
    }
    layouts
}

fn retain<T>(items: &mut Vec<T>, keep: &[bool]) {
    let mut keep = keep.iter();
    items.retain(|_| keep.next() == Some(&true));
}

/// Prunes each CTE to the columns that any of its scans reads, and removes unreferenced read-only
/// CTEs.
fn prune_ctes(cx: &Context<'_>, tables: Vec<LogicalCte<ColumnId>>, mut input: IdPlan) -> IdPlan {
    let mut kept: Vec<LogicalCte<ColumnId>> = Vec::new();
    for LogicalCte { number, name, plan, timing } in tables.into_iter().rev() {
        let mut readers: Vec<&mut IdPlan> = kept.iter_mut().map(|later| &mut later.plan).collect();
        readers.push(&mut input);
        let (mut is_referenced, mut read) = (false, Vec::new());
        for_each_scan(&mut readers, number, &mut |positions| {
            is_referenced = true;
            read.extend(positions.iter().copied());
        });
        if !is_referenced && timing == CteTiming::OnDemand {
            continue;
        }
        read.sort_unstable();
        read.dedup();
        for_each_scan(&mut readers, number, &mut |positions| {
            positions.iter_mut().for_each(|position| *position = position_of(*position, &read));
        });
        let columns: Vec<ColumnId> = read.iter().map(|position| plan.schema[*position]).collect();
        kept.push(LogicalCte { number, name, plan: prune_exactly(cx, plan, &columns), timing });
    }
    if kept.is_empty() {
        return input;
    }
    kept.reverse();
    IdPlan::new(Op::With { tables: kept, input: Box::new(input) })
}

/// Calls `visit` with the positions that each scan of CTE `number` reads.
fn for_each_scan(readers: &mut [&mut IdPlan], number: usize, visit: &mut dyn FnMut(&mut Vec<usize>)) {
    for reader in readers {
        for_each_cte_scan(reader, number, &mut |reference: &mut IdPlan| {
            if let Op::CteScan { columns, .. } = &mut reference.op {
                visit(columns);
            }
        });
    }
}
