//! Plans INSERT, UPDATE, DELETE and MERGE.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{LockWait, RowLock};

use super::{Path, PhysicalPlanner};
use crate::optimize::access::RequiredProperties;
use crate::optimize::columns::{IdPlan, all_to_positions, to_positions};
use crate::plan::logical::Op as Logical;
use crate::plan::physical::{Assignment, Op};

impl PhysicalPlanner<'_> {
    pub(super) fn modify(&self, plan: &IdPlan, source: &IdPlan) -> Path {
        let widened;
        let (source, recheck) = match &plan.op {
            Logical::Update { table, .. } | Logical::Delete { table, .. } | Logical::Merge { table, .. }
                if !table.is_view() =>
            {
                let recheck;
                (widened, recheck) = self.plan_recheck(
                    source,
                    &[(source.schema[table.columns.len()], RowLock::NoKeyUpdate, LockWait::Block)],
                );
                (&widened, Arc::new(recheck))
            }
            _ => (source, Arc::default()),
        };
        // The executor reorders the rows only if their order cannot show.
        let sorts_row_keys = match &plan.op {
            Logical::Update { table, returning, .. } | Logical::Delete { table, returning, .. } => {
                returning.is_none() && table.triggers.is_empty()
            }
            _ => false,
        };
        let required = RequiredProperties { sorts_row_keys, ..RequiredProperties::default() };
        let (input, row) = (Box::new(self.build_exactly(source, &required).node), &source.schema);
        let (rows, cost) = (input.rows, input.cost + input.rows);
        // RETURNING is evaluated on the changed row followed by the input's extra columns, without
        // the encoded key between them.
        let without_key = |returning: &Option<Vec<Scalar>>, table: &TableDesc| {
            let mut exprs = all_to_positions(returning.as_ref()?, row);
            for expr in &mut exprs {
                expr.map_columns(&mut |i| if i > table.columns.len() { i - 1 } else { i });
            }
            Some(exprs)
        };
        let op = match &plan.op {
            Logical::Insert { table, values, on_conflict, returning, checks, .. } => Op::Insert {
                table: table.clone(),
                input,
                values: all_to_positions(values, row),
                on_conflict: on_conflict
                    .clone()
                    .map(|conflict| conflict.map_plans(|plan| self.build_node(&plan))),
                returning: returning.clone(),
                checks: checks.clone(),
            },
            Logical::Update { table, assignments, returning, checks, .. } => Op::Update {
                table: table.clone(),
                input,
                assignments: assignments
                    .iter()
                    .map(|a| Assignment { column: a.column, value: to_positions(&a.value, row) })
                    .collect(),
                returning: without_key(returning, table),
                recheck,
                checks: checks.clone(),
            },
            Logical::Delete { table, returning, .. } => {
                Op::Delete { table: table.clone(), input, returning: without_key(returning, table), recheck }
            }
            Logical::Merge { table, clauses, returning, checks, .. } => {
                let mut clauses = clauses.clone();
                clauses.iter_mut().flat_map(|c| c.scalars_mut()).for_each(|s| *s = to_positions(s, row));
                let returning = returning.as_ref().map(|columns| all_to_positions(columns, row));
                Op::Merge { table: table.clone(), input, clauses, returning, checks: checks.clone(), recheck }
            }
            _ => unreachable!("the plan modifies rows"),
        };
        Path::new(self.cx, op, &plan.schema, rows, cost)
    }
}
