//! Generated columns: SET EXPRESSION, DROP EXPRESSION, and the restrictions of virtual columns.
//!
//! Rows hold NULL in a virtual column, and the planner replaces references to it with its
//! expression. Nothing that reads the stored values directly may therefore use such a column.

use cairn_sql_catalog::TableDesc;
use cairn_sql_parser::ast::{Expr, Generation, Ident};
use cairn_sql_types::{Result, SqlError, SqlState};

use super::column::column_position;
use super::rewrite::RewriteValues;
use super::validation::ValidationQueue;
use crate::Ddl;

impl Ddl<'_> {
    /// Executes SET EXPRESSION, and queues the constraints on the column for validation.
    pub(super) async fn set_expression(
        &mut self,
        old: &TableDesc,
        column: &Ident,
        expr: &Expr,
        queue: &mut ValidationQueue,
    ) -> Result<()> {
        let (position, columns) = (column_position(old, &column.name)?, &old.columns);
        let generated: Vec<usize> =
            (0..columns.len()).filter(|at| columns[*at].generated.is_some()).collect();
        if !generated.contains(&position) {
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, not_generated(old, column)));
        }
        let generation = Generation { expr: expr.clone(), is_virtual: columns[position].is_virtual() };
        let expression = self
            .bind(|binder| binder.bind_generation_expr(&generation, &old.name, columns, position, &generated))
            .map_err(without_position)?;
        let value = expression.to_scalar(old).expect("a new expression is bound");
        let (mut new, attnums) = (old.clone(), [columns[position].attnum]);
        (new.columns[position].generated, new.stats) = (Some(expression), None);
        let keys = self.foreign_keys_on(&new, &attnums).await?;
        let new = if generation.is_virtual {
            if columns[position].not_null {
                queue.add_not_null(old.id);
            }
            self.put(new).await?
        } else {
            let mut values = RewriteValues::default();
            values.compute(position, &value)?;
            self.rewrite(old, new, &values).await?
        };
        self.queue_constraints_on(&new, &attnums, &keys, queue).await
    }

    /// Executes DROP EXPRESSION.
    pub(super) async fn drop_expression(
        &mut self,
        table: &TableDesc,
        column: &Ident,
        if_exists: bool,
    ) -> Result<()> {
        let position = column_position(table, &column.name)?;
        if table.columns[position].is_virtual() {
            let message = "ALTER TABLE / DROP EXPRESSION is not supported for virtual generated columns";
            let (name, table) = (&column.name, &table.name);
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message).detail(format!(
                "Column \"{name}\" of relation \"{table}\" is a virtual generated column."
            )));
        }
        let mut changed = table.clone();
        if changed.columns[position].generated.take().is_some() {
            return self.put(changed).await.map(drop);
        }
        let message = not_generated(table, column);
        if !if_exists {
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        self.notice(SqlState::SUCCESS, format!("{message}, skipping"));
        Ok(())
    }
}

/// Fails with 0A000 if an index, foreign key, statistics object or row TTL uses a virtual column.
pub(crate) fn check_virtual_columns(table: &TableDesc) -> Result<()> {
    for (position, column) in table.columns.iter().enumerate().filter(|(_, column)| column.is_virtual()) {
        let (what, verb) = match table.indexes.iter().find(|index| index.uses(table, position)) {
            Some(index) if index.primary_key => ("primary keys", "are"),
            Some(index) if index.constraint => ("unique constraints", "are"),
            Some(_) => ("indexes", "are"),
            None if table.foreign_keys.iter().any(|key| key.columns.contains(&column.attnum)) => {
                ("foreign key constraints", "are")
            }
            None if table.statistics_objects.iter().any(|object| object.columns.contains(&column.attnum)) => {
                ("statistics creation", "is")
            }
            None if matches!(table.row_ttl(), Ok(Some(ttl)) if ttl.column.attnum == column.attnum) => {
                ("row TTL", "is")
            }
            None => continue,
        };
        let message = format!("{what} on virtual generated columns {verb} not supported");
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    Ok(())
}

fn not_generated(table: &TableDesc, column: &Ident) -> String {
    format!("column \"{}\" of relation \"{}\" is not a generated column", column.name, table.name)
}

fn without_position(mut error: SqlError) -> SqlError {
    error.fields_mut().position = None;
    error
}
