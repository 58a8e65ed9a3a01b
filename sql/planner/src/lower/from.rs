//! Lowers the items of FROM other than joins: tables, views, CTE references, subqueries and
//! functions.

use std::sync::Arc;

use cairn_sql_catalog::TableDesc;
use cairn_sql_catalog::inheritance_tree::TABLE_OID_ATTNUM;
use cairn_sql_catalog::system::{self, SystemView};
use cairn_sql_catalog::tree::{
    COMMIT_TIMESTAMP_ATTNUM, Expr, Id, NO_POSITION, Query, Relation, Source, XMIN_ATTNUM,
};
use cairn_sql_expr::Scalar;
use cairn_sql_expr::func::{CATALOG_XID, COMMIT_TIMESTAMP, TABLESAMPLE, lookup_function};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Datum, Result, TypeKind};

use super::row::{RowBinding, scan};
use super::{Level, Planner, columns_of, keep_columns, output_column};
use crate::bind::query::from::system_column_type;
use crate::plan::OutputColumn;
use crate::plan::logical::{Op, Plan};

impl Planner<'_> {
    pub(super) fn relation(&mut self, relation: &Relation) -> Result<(Plan, RowBinding)> {
        let id = relation.id;
        let of_plan = |plan: Plan| {
            let row = RowBinding::new(id, columns_of(&plan.schema, 0));
            (plan, row)
        };
        let (plan, mut row) = match &relation.source {
            Source::Table { oid, only, .. } => match system::by_oid(*oid) {
                Some(view) => system_scan(id, view),
                None => {
                    let missing = || {
                        SqlError::new(
                            SqlState::UNDEFINED_TABLE,
                            format!("relation with OID {oid} does not exist"),
                        )
                    };
                    self.table_scan(id, &self.catalog.relation(*oid).ok_or_else(missing)?, *only)?
                }
            },
            Source::Subquery { query, .. } => of_plan(self.query(query)?),
            Source::View { view, query } => of_plan(self.view(&view.0, query)?),
            Source::Cte(cte) => of_plan(self.cte_scan(*cte)?),
            Source::Transition(name) => {
                let table = self
                    .binder
                    .variables()
                    .and_then(|variables| variables.tables.iter().find(|table| *table.name == **name));
                of_plan(
                    table
                        .ok_or_else(|| {
                            SqlError::new(
                                SqlState::UNDEFINED_TABLE,
                                format!("relation \"{name}\" does not exist"),
                            )
                        })?
                        .scan(),
                )
            }
            Source::Functions { calls, ordinality } => {
                self.in_level(Level::default(), |planner| planner.functions(id, calls, *ordinality))?.0
            }
            Source::JsonTable(table) => {
                of_plan(self.in_level(Level::default(), |planner| planner.json_table(table))?.0)
            }
        };
        // Hidden rows are removed below a barrier, so that no other expression can leak them.
        let mut plan = match &relation.policies[..] {
            [] => plan,
            policies => self.restrict(plan, &row, policies)?.behind_barrier(),
        };
        if let (Source::Table { sample: Some(sample), .. }, Some(key)) = (&relation.source, &row.never_null) {
            let seed = match &sample.seed {
                Some(seed) => self.standalone(seed)?,
                None => self.call_internal(
                    lookup_function("random")
                        .iter()
                        .find(|function| function.args.is_empty())
                        .expect("random() is built in"),
                    Vec::new(),
                )?,
            };
            let args = vec![key.clone(), self.standalone(&sample.percentage)?, seed];
            plan = plan.filter(vec![self.call_internal(&TABLESAMPLE, args)?]);
        }
        if let Some((_, key)) = &row.table
            && self.system_columns.commit_timestamps.contains(&id)
        {
            let key = Scalar::Column { index: *key, ty: TypeKind::Bytea.into() };
            let value = self.call_internal(&COMMIT_TIMESTAMP, vec![key])?;
            row.set(COMMIT_TIMESTAMP_ATTNUM, Scalar::Column { index: plan.schema.len(), ty: value.ty() });
            let column = output_column(COMMIT_TIMESTAMP.name, value.ty());
            let schema = plan.schema.iter().cloned().chain([column]).collect();
            plan =
                Plan { op: Op::Conditional { input: Box::new(plan), subqueries: Vec::new(), value }, schema };
        }
        Ok((plan, row))
    }

    /// Scans a table and, unless `only` is set, its partitions or children.
    pub(super) fn table_scan(
        &mut self,
        id: Id,
        table: &Arc<TableDesc>,
        only: bool,
    ) -> Result<(Plan, RowBinding)> {
        self.binder.bind_table_expressions(table)?;
        Ok(scan(id, table, if only { None } else { self.use_inheritance_tree(table)? }))
    }

    /// Filters the plan of `row` by conditions over that row, and keeps its columns.
    pub(super) fn restrict(&mut self, plan: Plan, row: &RowBinding, conditions: &[Expr]) -> Result<Plan> {
        let width = plan.schema.len();
        let (plan, _) =
            self.in_level(Level::of(vec![row.clone()]), |planner| planner.filter(plan, conditions))?;
        Ok(keep_columns(plan, width))
    }

    /// Lowers the rewritten query of a view, and gives it the view's columns.
    pub(crate) fn view(&mut self, view: &TableDesc, query: &Query) -> Result<Plan> {
        let plan = self.query(query)?;
        let Some(desc) = &view.view else { return Ok(plan) };
        // A materialized view also has a hidden row id.
        let columns = view.columns.iter().filter(|column| !column.hidden);
        let schema: Vec<_> = columns
            .map(|column| OutputColumn {
                source: (view.id, column.attnum),
                ..output_column(&column.name, column.ty)
            })
            .collect();
        if plan.schema.len() != schema.len() {
            let message = format!("the query of view \"{}\" does not return the view's columns", view.name);
            return Err(SqlError::new(SqlState::DATA_CORRUPTED, message));
        }
        let mut plan = self.cast_columns(plan, &schema)?;
        for (column, own) in plan.schema.iter_mut().zip(schema) {
            // Earlier versions recorded the base type for some expressions of a domain type.
            *column = OutputColumn { ty: column.ty.with_domain(own.ty.domain()), ..own };
        }
        Ok(if desc.is_barrier() { plan.behind_barrier() } else { plan })
    }
}

fn system_scan(id: Id, view: &'static SystemView) -> (Plan, RowBinding) {
    let columns = view.columns.iter().zip(1..).map(|(column, attnum)| OutputColumn {
        source: (view.oid, attnum),
        ..output_column(column.0, system_column_type(view, column))
    });
    let schema: Vec<_> = columns.collect();
    let mut row = RowBinding::new(id, columns_of(&schema, 0));
    row.set(TABLE_OID_ATTNUM, Scalar::constant(Datum::Oid(view.oid), TypeKind::Oid));
    let (args, ty) = (columns_of(&schema, 0), TypeKind::Xid.into());
    row.set(XMIN_ATTNUM, Scalar::Call { function: &CATALOG_XID, args, ty, position: NO_POSITION });
    // The first column of a system view is never NULL.
    row.never_null = row.get(1).cloned();
    (Plan { op: Op::SystemScan { view, columns: (0..schema.len()).collect() }, schema }, row)
}
