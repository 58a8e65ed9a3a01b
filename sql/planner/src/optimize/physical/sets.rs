//! Plans set operations and CTEs.

use super::{Path, PhysicalPlanner, sort_keys};
use crate::optimize::access::{RequiredProperties, SortOrder};
use crate::optimize::columns::{ColumnId, IdPlan};
use crate::optimize::cost::operators::{CPU_OPERATOR_COST, CPU_TUPLE_COST};
use crate::optimize::properties::plain_column;
use crate::plan::logical::{LogicalCte, Op as Logical};
use crate::plan::physical::{Node, Op, PhysicalCte, RuntimePruning};

/// Assumed number of iterations of WITH RECURSIVE.
const RECURSIVE_ITERATIONS: f64 = 10.0;

impl PhysicalPlanner<'_> {
    /// Plans an Append. It merges its inputs if all provide the required order. Under a limit, it
    /// also merges them if only some do, and sorts the others. `is_in_order` indicates that all
    /// rows of each plan precede those of the next in that order, so that no merge is needed.
    pub fn append(
        &self,
        plans: &[IdPlan],
        columns: &[ColumnId],
        required: &RequiredProperties,
        pruning: Option<RuntimePruning>,
        is_in_order: bool,
    ) -> Path {
        if let Some((plans, distance)) = self.with_distance_column(plans, columns, required) {
            let mut by_column = required.clone();
            by_column.order[0].key = self.cx.reference(distance);
            let path = self.append(&plans, &[columns, &[distance]].concat(), &by_column, pruning, false);
            return if path.is_sorted_by(&by_column.order) { path.with_order(&required.order) } else { path };
        }
        let can_merge = required.order.iter().all(|part| plain_column(self.cx, &part.key).is_some());
        let required = if can_merge || plans.len() == 1 { required } else { &RequiredProperties::default() };
        let build = |plan: &IdPlan| {
            let own = self.cx.references(&plan.schema);
            let wanted = required.substitute(columns, &own);
            let path = self.build(plan, &wanted);
            let order = if path.is_sorted_by(&wanted.order) { &required.order } else { &SortOrder::new() };
            self.project(path, &own, columns).with_order(order)
        };
        let mut inputs: Vec<Path> = plans.iter().map(build).collect();
        if inputs.len() <= 1 {
            return inputs.pop().unwrap_or_else(|| self.no_rows(columns));
        }
        let sorted = inputs.iter().filter(|input| !input.order.is_empty()).count();
        let merges = sorted == inputs.len() || sorted > 0 && required.limit.is_some();
        let required = if merges { required } else { &RequiredProperties::default() };
        let inputs: Vec<Node> =
            inputs.into_iter().map(|input| self.enforce_order(input, required).node).collect();
        let rows: f64 = inputs.iter().map(|input| input.rows).sum();
        let order = if is_in_order { Vec::new() } else { sort_keys(&required.order, columns) };
        let row_cost = if !order.is_empty() { CPU_TUPLE_COST } else { CPU_OPERATOR_COST };
        let cost = inputs.iter().map(|input| input.cost).sum::<f64>() + rows * row_cost;
        let op = Op::Append { inputs, order, pruning };
        Path::new(self.cx, op, columns, rows, cost).with_order(&required.order)
    }

    pub(super) fn set_operation(&self, plan: &IdPlan) -> Path {
        let (op, rows, cost) = match &plan.op {
            Logical::SetOp { left, right, except, all } => {
                let (left, right) = (Box::new(self.build_node(left)), Box::new(self.build_node(right)));
                let rows = if *except { left.rows } else { left.rows.min(right.rows) };
                let cost = left.cost + right.cost + (left.rows + right.rows) * CPU_TUPLE_COST;
                (Op::SetOp { left, right, except: *except, all: *all }, rows, cost)
            }
            Logical::Recursive { number, first, next, distinct } => {
                let first = Box::new(self.build_node(first));
                self.cte_rows.borrow_mut().insert(*number, first.rows);
                let next = Box::new(self.build_node(next));
                let rows = first.rows + next.rows * RECURSIVE_ITERATIONS;
                let cost = first.cost + next.cost * RECURSIVE_ITERATIONS + rows * CPU_TUPLE_COST;
                (Op::Recursive { number: *number, first, next, distinct: *distinct }, rows, cost)
            }
            _ => unreachable!("the plan is a set operation"),
        };
        Path::new(self.cx, op, &plan.schema, rows, cost)
    }

    pub(super) fn with_ctes(
        &self,
        tables: &[LogicalCte<ColumnId>],
        input: &IdPlan,
        required: &RequiredProperties,
    ) -> Path {
        let build = |table: &LogicalCte<ColumnId>| {
            let plan = self.build_node(&table.plan);
            self.cte_rows.borrow_mut().insert(table.number, plan.rows);
            PhysicalCte { number: table.number, name: table.name.clone(), plan, timing: table.timing }
        };
        let tables: Vec<PhysicalCte> = tables.iter().map(build).collect();
        let cost = tables.iter().map(|table| table.plan.cost).sum();
        self.build_exactly(input, required).then(self.cx, &[], cost, |input, _| Op::With { tables, input })
    }
}
