//! Plans aggregation, DISTINCT and window functions.

use cairn_sql_expr::Scalar;

use super::{Path, PhysicalPlanner, order_of, sort_keys};
use crate::optimize::access::{RequiredProperties, SortOrder};
use crate::optimize::columns::{IdPlan, all_to_positions, to_positions};
use crate::optimize::cost::operators::{CPU_OPERATOR_COST, CPU_TUPLE_COST};
use crate::plan::logical::Op as Logical;
use crate::plan::physical::Op;

impl PhysicalPlanner<'_> {
    pub(super) fn aggregate(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        let Logical::Aggregate { input, keys, calls, empty_sets } = &plan.op else {
            unreachable!("the plan is an aggregation")
        };
        let all = self.build(input, &RequiredProperties::default());
        if let Some(presorted) = self.aggregate_presorted(plan, &all) {
            return presorted;
        }
        let input_rows = all.node.rows;
        let streams = empty_sets.is_empty() && self.should_stream_groups(&all, keys);
        let unordered = self.add_aggregate(plan, all, streams);
        let alternative = match keys.is_empty() {
            true => self.plan_min_max(input, calls, &plan.schema),
            false => self.aggregate_in_order(plan, input_rows, required),
        };
        cheaper(unordered, alternative, required)
    }

    /// Applies the aggregation at the root of `plan` to `input`.
    pub fn add_aggregate(&self, plan: &IdPlan, input: Path, is_sorted: bool) -> Path {
        let Logical::Aggregate { keys, calls, empty_sets, .. } = &plan.op else {
            unreachable!("the plan is an aggregation")
        };
        let Path { node, columns: row, .. } = input;
        let rows = self.cx.group_count(keys, node.rows);
        let row_cost = CPU_TUPLE_COST + CPU_OPERATOR_COST * (keys.len() + calls.len()) as f64;
        let cost = node.cost + node.rows * row_cost + rows * CPU_TUPLE_COST;
        let (keys, mut calls, empty_sets) = (all_to_positions(keys, &row), calls.clone(), empty_sets.clone());
        calls.iter_mut().flat_map(|call| call.scalars_mut()).for_each(|s| *s = to_positions(s, &row));
        let op = Op::Aggregate { input: Box::new(node), keys, calls, empty_sets, is_sorted };
        Path::new(self.cx, op, &plan.schema, rows, cost)
    }

    pub(super) fn distinct(&self, input: &IdPlan, on: &[Scalar], required: &RequiredProperties) -> Path {
        if !on.is_empty() {
            // DISTINCT ON has sorted input, so the first results need only the first rows.
            let limit = required.limit.filter(|_| required.order.is_empty()).map(|rows| rows * 2.0);
            return self.add_distinct(self.build(input, &RequiredProperties::first_rows(limit)), on);
        }
        let all = self.build_exactly(input, &RequiredProperties::default());
        let sorted = self.distinct_in_order(input, all.node.rows, required);
        cheaper(self.add_distinct(all, &[]), sorted, required)
    }

    /// Keeps the first of adjacent rows that agree in `on`. If `on` is empty, removes duplicate
    /// rows by hashing.
    pub fn add_distinct(&self, input: Path, on: &[Scalar]) -> Path {
        let keys = if on.is_empty() { &self.cx.references(&input.columns) } else { on };
        let (rows, cost) = (self.cx.group_count(keys, input.node.rows), input.node.rows * CPU_TUPLE_COST);
        let path = input
            .then(self.cx, &[], cost, |input, row| Op::Distinct { input, on: all_to_positions(on, row) });
        if on.is_empty() { path.with_rows(rows).with_order(&SortOrder::new()) } else { path.with_rows(rows) }
    }

    pub(super) fn window(&self, plan: &IdPlan) -> Path {
        let Logical::Window { input, .. } = &plan.op else { unreachable!("the plan is a window") };
        self.add_window(plan, self.build(input, &RequiredProperties::default()))
    }

    /// Adds the window `plan` to a path that has its order.
    pub(crate) fn add_window(&self, plan: &IdPlan, input: Path) -> Path {
        let Logical::Window { partition, order, calls, .. } = &plan.op else {
            unreachable!("the plan is a window")
        };
        let cost = input.node.rows * CPU_TUPLE_COST * (1 + calls.len()) as f64;
        input.then(self.cx, &plan.schema[plan.schema.len() - calls.len()..], cost, |input, row| {
            let mut calls = calls.clone();
            calls.iter_mut().flat_map(|call| call.scalars_mut()).for_each(|s| *s = to_positions(s, row));
            Op::Window {
                input,
                partition: all_to_positions(partition, row),
                order: sort_keys(&order_of(order), row),
                calls,
            }
        })
    }
}

fn cheaper(path: Path, alternative: Option<Path>, required: &RequiredProperties) -> Path {
    alternative.filter(|other| other.cost_for(required) < path.cost_for(required)).unwrap_or(path)
}
