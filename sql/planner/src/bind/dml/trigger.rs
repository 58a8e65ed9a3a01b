//! Triggers: selects those that a statement may fire, and converts their WHEN conditions to and
//! from stored text.

use std::sync::Arc;

use cairn_sql_catalog::{ColumnDesc, TableDesc, TriggerDesc};
use cairn_sql_expr::Scalar;
use cairn_sql_parser::ast::{CreateTrigger, Expr};
use cairn_sql_types::StoredCode;
use cairn_sql_types::error::{Result, SqlError, SqlState};

use crate::bind::ddl::row_expression::{stored_name, visible_name};
use crate::bind::scope::{Clause, QueryLevel, Relation, Scope, ScopeColumn};
use crate::bind::{Binder, ColumnAnnotation, TableChanges};
use crate::plan::NewTrigger;
use crate::plan::print::{self, Layout};

/// Pseudo text positions of OLD and NEW, which identify them in annotations.
const OLD: usize = 0;
const NEW: usize = 1;

impl Binder<'_> {
    /// Binds a WHEN condition over a row that holds the columns of OLD followed by those of NEW.
    fn bind_trigger_condition(&mut self, expr: &Expr, columns: &[ColumnDesc]) -> Result<Scalar> {
        let relation = |alias: &str, position: usize| {
            let offset = position * columns.len();
            let column = |(index, column): (usize, &ColumnDesc)| ScopeColumn {
                name: column.name.clone(),
                value: Scalar::Column { index: offset + index, ty: column.ty },
                source: (0, column.attnum),
                hidden: column.hidden,
                is_system: false,
            };
            // Stored text refers to columns by number. Whole-row values still use their names.
            let numbered = |(index, described): (usize, &ColumnDesc)| ScopeColumn {
                name: stored_name(described),
                hidden: true,
                is_system: true,
                ..column((index, described))
            };
            let all = || columns.iter().enumerate();
            let columns = all().map(column).chain(all().map(numbered).filter(|_| self.is_stored)).collect();
            let relation =
                Relation { alias: alias.to_owned(), schema: None, columns, table: None, row: None, position };
            self.annotate_relation(&relation, None);
            relation
        };
        let mut scope = Scope::of(relation("old", OLD));
        scope.join(Scope::of(relation("new", NEW)))?;
        let clause = Clause::Other("trigger WHEN conditions");
        self.levels.push(QueryLevel { is_standalone: true, ..QueryLevel::new(scope, clause) });
        let bound = self.bind_condition(expr, "WHEN");
        let level = self.levels.pop().expect("the level was pushed above");
        let condition = bound?;
        if !level.pending.is_empty() {
            let message = "cannot use subquery in trigger WHEN condition";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).at(expr.position));
        }
        Ok(condition)
    }

    fn stored_trigger_condition(&mut self, text: &str, columns: &[ColumnDesc]) -> Result<Scalar> {
        let expr = cairn_sql_parser::parse::parse_expression(text)?;
        self.in_stored_text(|binder| binder.bind_trigger_condition(&expr, columns))
    }

    pub(crate) fn bind_create_trigger(&mut self, create: &CreateTrigger) -> Result<NewTrigger> {
        let table = self.lookup_target_relation(&create.table)?;
        let mut new = NewTrigger { create: create.clone(), condition: None };
        let Some(expr) = &create.condition else { return Ok(new) };
        let columns = &table.columns;
        let (condition, notes) =
            self.with_annotations(|binder| binder.bind_trigger_condition(expr, columns))?;
        let (mut uses_old, mut uses_new) = (false, false);
        condition.for_each_column(&mut |position| {
            if position < columns.len() { uses_old = true } else { uses_new = true }
        });
        let [inserts, _, deletes, _] = create.events;
        let problem = match create.for_each_row {
            false if uses_old || uses_new => {
                "statement trigger's WHEN condition cannot reference column values"
            }
            true if inserts && uses_old => "INSERT trigger's WHEN condition cannot reference OLD values",
            true if deletes && uses_new => "DELETE trigger's WHEN condition cannot reference NEW values",
            _ => "",
        };
        if !problem.is_empty() {
            return Err(SqlError::new(SqlState::INVALID_OBJECT_DEFINITION, problem).at(expr.position));
        }
        let name = |noted: &ColumnAnnotation| {
            let column = columns.iter().find(|column| column.name == noted.name && !column.hidden);
            let name = column.map_or_else(|| noted.name.clone(), stored_name);
            format!("{}.\"{name}\"", if noted.relation == Some(NEW) { "new" } else { "old" })
        };
        let text = print::stored_expression(expr, &notes, &name);
        self.stored_trigger_condition(&text, columns)?;
        new.condition = Some(text);
        Ok(new)
    }

    /// Formats a trigger's WHEN condition for display.
    pub fn deparse_trigger_condition(&self, table: &TableDesc, text: &str, pretty: bool) -> Result<String> {
        let (expr, settings) = (cairn_sql_parser::parse::parse_expression(text)?, self.stored_settings());
        let mut binder = Binder::new(self.catalog, &settings, &[]);
        let bind = |binder: &mut Binder<'_>| binder.bind_trigger_condition(&expr, &table.columns);
        let (_, notes) = binder.in_stored_text(|binder| binder.with_annotations(bind))?;
        let shown = table.columns.iter().filter(|column| !column.hidden);
        let names: Vec<String> = shown.map(visible_name).collect();
        let rows = [(OLD, "old", names.clone()), (NEW, "new", names)];
        let layout = Layout { pretty, wrap: 0 };
        Ok(print::display_over_rows(&expr, &notes, &rows, self.catalog, &self.settings.text, layout))
    }

    /// Returns the triggers that `changes` may fire, with their bound conditions, sorted by name.
    pub(crate) fn bind_triggers(
        &mut self,
        table: &Arc<TableDesc>,
        changes: &TableChanges,
    ) -> Result<Vec<(TriggerDesc, Option<Scalar>)>> {
        let mut triggers = Vec::new();
        let is_replica = self.settings.is_replica;
        for trigger in table.triggers.iter().filter(|trigger| trigger.enabled.fires(is_replica)) {
            if self.settings.is_applying && !trigger.for_each_row {
                continue;
            }
            let mut trigger = trigger.clone();
            trigger.on_insert &= changes.inserts;
            trigger.on_delete &= changes.deletes;
            trigger.on_update &= match trigger.columns.as_slice() {
                [] => !changes.updates.is_empty(),
                columns => changes.touches(table, columns),
            };
            if !trigger.on_insert && !trigger.on_update && !trigger.on_delete {
                continue;
            }
            let condition = match &trigger.condition {
                Some(text) => {
                    self.settings.text.check_code(StoredCode::TriggerConditions(table.id))?;
                    Some(self.stored_trigger_condition(text, &table.columns)?)
                }
                None => None,
            };
            triggers.push((trigger, condition));
        }
        triggers.sort_by(|a, b| a.0.name.cmp(&b.0.name));
        Ok(triggers)
    }
}
