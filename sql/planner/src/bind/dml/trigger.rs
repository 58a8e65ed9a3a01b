//! Binds CREATE TRIGGER, with its WHEN condition.

use cairn_sql_catalog::ColumnDesc;
use cairn_sql_catalog::tree::{Expr, Form, NEW_ROW, Node, ROW};
use cairn_sql_parser::ast::{self, CreateTrigger, TriggerTiming};
use cairn_sql_types::Result;
use cairn_sql_types::error::{SqlError, SqlState};

use crate::bind::Binder;
use crate::bind::expr::subquery::reject_subqueries;
use crate::bind::scope::{Clause, QueryLevel, Scope, ScopeItem};
use crate::plan::NewTrigger;

impl Binder<'_> {
    /// Binds a WHEN condition over OLD and NEW, which have these columns.
    pub(crate) fn bind_trigger_condition(
        &mut self,
        expr: &ast::Expr,
        columns: &[ColumnDesc],
    ) -> Result<Expr> {
        let mut scope = Scope::of(ScopeItem::of_row(ROW, "old", columns));
        scope.join(Scope::of(ScopeItem::of_row(NEW_ROW, "new", columns)))?;
        let level = QueryLevel::new(scope, Clause::Other("trigger WHEN conditions"));
        let condition = self.in_level(level, |binder| binder.bind_condition(expr, "WHEN"))?;
        reject_subqueries(&condition, "trigger WHEN condition")?;
        Ok(condition)
    }

    pub(crate) fn bind_create_trigger(&mut self, create: &CreateTrigger) -> Result<NewTrigger> {
        let table = self.lookup_target_relation(&create.table)?;
        let Some(expr) = &create.condition else {
            return Ok(NewTrigger { create: create.clone(), condition: None });
        };
        let condition = self.define(|binder| binder.bind_trigger_condition(expr, &table.columns))?;
        let [uses_old, uses_new] = [ROW, NEW_ROW].map(|row| Node::Expr(&condition).reads(row));
        let [inserts, _, deletes, _] = create.events;
        let problem = match create.for_each_row {
            false if uses_old || uses_new => {
                "statement trigger's WHEN condition cannot reference column values"
            }
            true if inserts && uses_old => "INSERT trigger's WHEN condition cannot reference OLD values",
            true if deletes && uses_new => "DELETE trigger's WHEN condition cannot reference NEW values",
            _ => {
                if create.timing == TriggerTiming::Before {
                    reject_new_generated(&condition, &table.columns)?;
                }
                self.planner().over_rows(&condition, &table.columns, 2)?;
                return Ok(NewTrigger {
                    create: create.clone(),
                    condition: Some(self.store_expr(condition)?),
                });
            }
        };
        Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, problem).at(expr.position))
    }
}

/// Fails if the condition of a BEFORE trigger reads a generated column of NEW, which has no value
/// yet.
fn reject_new_generated(condition: &Expr, columns: &[ColumnDesc]) -> Result<()> {
    for column in columns.iter().filter(|column| column.generated.is_some()) {
        let own = Form::Column(NEW_ROW, column.attnum);
        let Some(part) = condition.find(&|part| part.form == own || part.form == Form::WholeRow(NEW_ROW))
        else {
            continue;
        };
        let detail = match part.form == own {
            true => format!("Column \"{}\" is a generated column.", column.name),
            false => "A whole-row reference is used and the table contains generated columns.".to_owned(),
        };
        let message = "BEFORE trigger's WHEN condition cannot reference NEW generated columns";
        return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, message)
            .detail(detail)
            .at(part.position));
    }
    Ok(())
}
