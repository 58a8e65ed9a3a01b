//! Plans scans and filters.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_types::Datum;
use cairn_sql_types::batch::BATCH_ROWS;

use super::{Path, PhysicalPlanner};
use crate::optimize::access::{RequiredProperties, best_scan, conjunction, conjuncts};
use crate::optimize::columns::{ColumnId, IdPlan, all_to_positions, to_positions};
use crate::optimize::cost::operators::{CPU_OPERATOR_COST, CPU_TUPLE_COST};
use crate::optimize::cost::system_view::estimate_scan;
use crate::optimize::join::graph::is_reorderable;
use crate::plan::logical::Op as Logical;
use crate::plan::physical::{Op, RowSource};

/// Assumed row count of a set-returning function.
const FUNCTION_ROWS: f64 = 1000.0;
/// Assumed row count of `unnest`, as in PostgreSQL.
const ARRAY_ROWS: f64 = 10.0;
/// Assumed row count of a trigger's transition table, which is read like a CTE.
const TRANSITION_TABLE_ROWS: f64 = 100.0;

impl PhysicalPlanner<'_> {
    pub(super) fn filter(&self, plan: &IdPlan, required: &RequiredProperties) -> Path {
        let Logical::Filter { input, predicates } = &plan.op else { unreachable!("the plan is a filter") };
        let mut predicates = conjuncts(predicates.clone());
        predicates.retain(|p| !matches!(p, Scalar::Const { value: Datum::Bool(true), .. }));
        // Any other constant is false or NULL.
        if predicates.iter().any(|p| matches!(p, Scalar::Const { .. })) {
            return self.no_rows(&plan.schema);
        }
        match &input.op {
            Logical::Scan { .. } | Logical::TreeScan { .. } | Logical::SystemScan { .. } => {
                self.scan(input, predicates, required)
            }
            _ if is_reorderable(plan) => self.join(plan, required),
            _ => {
                let limit = required.limit.map(|limit| limit / self.cx.selectivity(&predicates).max(1e-9));
                let input = self.build(input, &RequiredProperties { limit, ..required.clone() });
                self.add_filter(input, &predicates)
            }
        }
    }

    pub fn add_filter(&self, input: Path, predicates: &[Scalar]) -> Path {
        let Some(predicate) = conjunction(all_to_positions(predicates, &input.columns)) else { return input };
        let rows = (input.node.rows * self.cx.selectivity(predicates)).max(1.0);
        let cost = input.node.rows * CPU_OPERATOR_COST * predicates.len() as f64;
        input.then(self.cx, &[], cost, |input, _| Op::Filter { input, predicate }).with_rows(rows)
    }

    pub fn no_rows(&self, columns: &[ColumnId]) -> Path {
        Path::new(self.cx, Op::Values { rows: Vec::new() }, columns, 0.0, 0.0)
    }

    /// Plans an operator without inputs, and a filter above it.
    pub(super) fn scan(&self, plan: &IdPlan, predicates: Vec<Scalar>, required: &RequiredProperties) -> Path {
        let ids = &plan.schema;
        let (op, rows) = match &plan.op {
            Logical::Scan { table, columns } => {
                let path = self.scan_table(table, columns, ids, &predicates, required);
                let nearest = self.vector_index_scan((table, columns), &predicates, required, &path);
                return nearest
                    .filter(|scan| scan.cost_for(required) < path.cost_for(required))
                    .unwrap_or(path);
            }
            Logical::TreeScan { tree, columns } => {
                return self.scan_inheritance_tree(tree, columns, ids, &predicates, required);
            }
            Logical::SystemScan { view, columns } => {
                let selectivity = self.cx.estimator().conjunction_selectivity(&predicates);
                let conjuncts = all_to_positions(&predicates, ids);
                let (rows, cost) = estimate_scan(view, columns, &conjuncts, selectivity);
                let op = Op::SystemScan { view, columns: columns.clone(), filter: conjunction(conjuncts) };
                return Path::new(self.cx, op, ids, rows, cost);
            }
            Logical::Values { rows } => (Op::Values { rows: rows.clone() }, rows.len() as f64),
            Logical::FunctionScan { sources, ordinality } => (
                Op::FunctionScan { sources: sources.clone(), ordinality: *ordinality },
                sources.iter().map(function_rows).fold(1.0, f64::max),
            ),
            Logical::CteScan { number, name, columns } => {
                let rows = self.cte_rows.borrow().get(number).copied().unwrap_or(TRANSITION_TABLE_ROWS);
                (Op::CteScan { number: *number, name: name.clone(), columns: columns.clone() }, rows)
            }
            _ => unreachable!("the operator has no inputs"),
        };
        self.add_filter(Path::new(self.cx, op, ids, rows, rows * CPU_TUPLE_COST), &predicates)
    }

    fn scan_table(
        &self,
        table: &Arc<TableDesc>,
        columns: &[usize],
        ids: &[ColumnId],
        predicates: &[Scalar],
        required: &RequiredProperties,
    ) -> Path {
        let (schema, predicates) = (self.cx.describe(ids), all_to_positions(predicates, ids));
        let mut by_position = required.within(ids);
        by_position.order.iter_mut().for_each(|part| part.key = to_positions(&part.key, ids));
        let union =
            self.index_union(table, columns, &schema, &predicates).map(|node| Path::unordered(node, ids));
        let mut path = Path::from_scan(
            best_scan(table, columns, &schema, predicates, &by_position, self.cx.settings),
            ids,
        );
        // Without an order, a scan that stops early is too much of a gamble to beat the indexes.
        let cost =
            |path: &Path| if required.order.is_empty() { path.node.cost } else { path.cost_for(required) };
        if let Some(union) = union.filter(|union| cost(union) < cost(&path)) {
            return union;
        }
        // Start with a small batch if the parent will probably stop early.
        let few_rows = required.limit.filter(|limit| *limit < path.node.rows.min(BATCH_ROWS as f64));
        if path.is_sorted_by(&required.order)
            && let Op::TableScan { limit, .. } = &mut path.node.op
        {
            *limit = few_rows.map(|rows| rows.round().max(1.0) as u64);
        }
        path
    }
}

fn function_rows(source: &RowSource) -> f64 {
    match source {
        RowSource::Call { function, args } if function.name == "unnest" => match args.first() {
            Some(Scalar::Const { value: Datum::Array(array), .. }) => array.items.len() as f64,
            _ => ARRAY_ROWS,
        },
        RowSource::Call { .. } | RowSource::Routine { .. } => FUNCTION_ROWS,
        RowSource::Blocking { .. } | RowSource::Value(_) => 1.0,
    }
}
