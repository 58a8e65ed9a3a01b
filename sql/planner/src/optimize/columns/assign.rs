//! Converts the binder's plan, which refers to columns by position, into an [`IdPlan`].

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_sql_catalog::TableDesc;

use super::{ColumnId, ColumnOrigin, Context, IdPlan, as_column};
use crate::optimize::cost::{table_rows, usable_stats};
use crate::optimize::walk;
use crate::plan::OutputColumn;
use crate::plan::logical::{LogicalCte, Op, Plan};
use crate::plan::physical::LazySubquery;

/// The output columns of each CTE, by its number.
type CteColumns = BTreeMap<usize, Vec<ColumnId>>;

/// Gives every column an id. The output columns keep their order.
pub fn assign_ids(cx: &Context<'_>, plan: Plan) -> IdPlan {
    assign(cx, plan, &mut CteColumns::new())
}

fn assign(cx: &Context<'_>, plan: Plan, ctes: &mut CteColumns) -> IdPlan {
    // The CTEs are the first inputs of a `With`.
    let numbers: Vec<usize> = match &plan.op {
        Op::With { tables, .. } => tables.iter().map(|table| table.number).collect(),
        _ => Vec::new(),
    };
    let mut numbers = numbers.into_iter();
    let op = convert_inputs(plan.op, &mut |input| {
        let input = assign(cx, input, ctes);
        ctes.extend(numbers.next().map(|number| (number, input.schema.clone())));
        input
    });
    let mut new = IdPlan { op, schema: Vec::new() };
    let row: Vec<ColumnId> = match &new.op {
        Op::Join { left, right, .. } | Op::LateralJoin { left, right, .. } => {
            [&left.schema[..], &right.schema].concat()
        }
        _ => walk::inputs(&new).first().map_or(Vec::new(), |input| input.schema.clone()),
    };
    new.map_input_columns(&mut |position| row[position]);
    new.for_each_input_scalar(|scalar| cx.apply_relabeling(scalar));
    new.schema = output_ids(cx, &new, plan.schema, ctes);
    new
}

fn output_ids(
    cx: &Context<'_>,
    plan: &IdPlan,
    schema: Vec<OutputColumn>,
    ctes: &CteColumns,
) -> Vec<ColumnId> {
    let scan = cx.column_count();
    let in_table = |table: &Arc<TableDesc>, position: usize| {
        (position < table.columns.len()).then(|| ColumnOrigin {
            table: table.clone(),
            position,
            scan,
            scale: 1.0,
        })
    };
    let mut ids = plan.forwarded_columns().map_or(Vec::new(), |(forwarded, _)| forwarded);
    for (n, column) in schema.into_iter().enumerate().skip(ids.len()) {
        let origin = match &plan.op {
            Op::Project { exprs, .. } | Op::Aggregate { keys: exprs, .. } => {
                match exprs.get(n).and_then(as_column) {
                    Some(id) if cx.ty(id).base() == column.ty.base() && !ids.contains(&id) => {
                        ids.push(id);
                        continue;
                    }
                    source => source.and_then(|id| cx.origin(id)),
                }
            }
            Op::Scan { table, columns } => in_table(table, columns[n]),
            Op::TreeScan { tree, columns } => {
                let largest = tree.members.iter().max_by_key(|member| table_rows(&member.table) as u64);
                let known_rows = |table: &TableDesc| usable_stats(table).map_or(0.0, |_| table_rows(table));
                let rows: f64 = tree.members.iter().map(|member| known_rows(&member.table)).sum();
                largest.and_then(|member| in_table(&member.table, (*member.columns.get(columns[n])?)?)).map(
                    |origin| ColumnOrigin { scale: (rows / table_rows(&origin.table)).max(1.0), ..origin },
                )
            }
            Op::CteScan { number, columns, .. } => {
                ctes.get(number).and_then(|cte| cx.origin(*cte.get(columns[n])?))
            }
            Op::Append { inputs } => inputs.first().and_then(|first| cx.origin(first.schema[n])),
            Op::SetOp { left, .. } => cx.origin(left.schema[n]),
            _ => None,
        };
        ids.push(cx.define(column, origin));
    }
    ids
}

/// Converts the inputs of an operator, in the order of [`walk::inputs()`].
fn convert_inputs(op: Op, convert: &mut dyn FnMut(Plan) -> IdPlan) -> Op<ColumnId> {
    let mut boxed = |input: Box<Plan>| Box::new(convert(*input));
    match op {
        Op::Values { rows } => Op::Values { rows },
        Op::Scan { table, columns } => Op::Scan { table, columns },
        Op::TreeScan { tree, columns } => Op::TreeScan { tree, columns },
        Op::SystemScan { view, columns } => Op::SystemScan { view, columns },
        Op::FunctionScan { sources, ordinality } => Op::FunctionScan { sources, ordinality },
        Op::CteScan { number, name, columns } => Op::CteScan { number, name, columns },
        Op::Filter { input, predicates } => Op::Filter { input: boxed(input), predicates },
        Op::Project { input, exprs } => Op::Project { input: boxed(input), exprs },
        Op::Barrier { input } => Op::Barrier { input: boxed(input) },
        Op::Join { kind, left, right, on } => Op::Join { kind, left: boxed(left), right: boxed(right), on },
        Op::LateralJoin { kind, left, right, slots, on } => {
            Op::LateralJoin { kind, left: boxed(left), right: boxed(right), slots, on }
        }
        Op::Apply { input, subplan, slots, kind } => {
            Op::Apply { input: boxed(input), subplan: boxed(subplan), slots, kind }
        }
        Op::Aggregate { input, keys, calls, empty_sets } => {
            Op::Aggregate { input: boxed(input), keys, calls, empty_sets }
        }
        Op::Sort { input, keys } => Op::Sort { input: boxed(input), keys },
        Op::Limit { input, limit, offset, ties } => Op::Limit { input: boxed(input), limit, offset, ties },
        Op::Distinct { input, on } => Op::Distinct { input: boxed(input), on },
        Op::SetOp { left, right, except, all } => {
            Op::SetOp { left: boxed(left), right: boxed(right), except, all }
        }
        Op::Window { input, partition, order, calls } => {
            Op::Window { input: boxed(input), partition, order, calls }
        }
        Op::Recursive { number, first, next, distinct } => {
            Op::Recursive { number, first: boxed(first), next: boxed(next), distinct }
        }
        Op::Update { table, input, assignments, returning, checks } => {
            Op::Update { table, input: boxed(input), assignments, returning, checks }
        }
        Op::Delete { table, input, returning } => Op::Delete { table, input: boxed(input), returning },
        Op::Merge { table, input, clauses, returning, checks } => {
            Op::Merge { table, input: boxed(input), clauses, returning, checks }
        }
        Op::LockRows { input, table, key_column, strength, wait } => {
            Op::LockRows { input: boxed(input), table, key_column, strength, wait }
        }
        Op::Append { inputs } => Op::Append { inputs: inputs.into_iter().map(convert).collect() },
        Op::Conditional { input, subqueries, value } => {
            let input = boxed(input);
            let subquery = |LazySubquery { subplan, slots, kind }| LazySubquery {
                subplan: convert(subplan),
                slots,
                kind,
            };
            Op::Conditional { input, subqueries: subqueries.into_iter().map(subquery).collect(), value }
        }
        Op::With { tables, input } => {
            let table = |LogicalCte { number, name, plan, timing }| LogicalCte {
                number,
                name,
                plan: convert(plan),
                timing,
            };
            let tables = tables.into_iter().map(table).collect();
            Op::With { tables, input: Box::new(convert(*input)) }
        }
        Op::Insert { table, input, values, on_conflict, returning, checks } => {
            let input = boxed(input);
            let on_conflict = on_conflict.map(|conflict| conflict.map_plans(convert));
            Op::Insert { table, input, values, on_conflict, returning, checks }
        }
    }
}
