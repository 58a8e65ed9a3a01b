//! Binds the definitions of views and of row-level security policies.

use std::sync::Arc;

use cairn_sql_catalog::descriptor::view::validate_option;
use cairn_sql_catalog::tree::{Column, Definition, Node, Query, ROW, Statement};
use cairn_sql_catalog::{ColumnDesc, TableDesc, ViewDesc};
use cairn_sql_parser::ast::{self, Ident, StorageOptions};
use cairn_sql_types::error::{SqlError, SqlState};
use cairn_sql_types::{Oid, Result, StoredDefinition};

use super::expr::reject_parameters;
use super::scope::{Clause, QueryLevel, Scope};
use super::{Binder, without_position};
use crate::plan::{NewView, PlanSettings, rewrite_and_lower};

impl Binder<'_> {
    /// Binds CREATE VIEW.
    pub(crate) fn bind_create_view(&mut self, new: &ast::CreateView) -> Result<NewView> {
        check_no_modifying_cte(&new.query, "views must not contain data-modifying statements in WITH")?;
        let (query, mut view) = self.define_view(&new.query)?;
        view.options = merge_view_options(Vec::new(), &new.options)?;
        let columns = self.view_columns(&query.columns, &new.names)?;
        if view.check().is_some() {
            self.check_updatable(&view)?;
        }
        let uses = self.versions_used([&view.query], None);
        Ok(NewView {
            name: new.name.clone(),
            or_replace: new.or_replace,
            temporary: new.temporary,
            columns,
            view,
            uses,
        })
    }

    /// Binds a query that will be stored, and checks that it can be planned.
    fn define_view(&self, written: &ast::Query) -> Result<(Query, ViewDesc)> {
        // The variables of an enclosing routine are not visible.
        let settings = PlanSettings { variables: None, ..self.settings.without_policies() };
        let mut binder = self.definition_binder(&settings);
        let query = binder.bind_query(written)?;
        reject_parameters(Node::Query(&query))?;
        let statement = Statement::Query(Box::new(query.clone()));
        let stored = binder.store(Definition::of_statements(vec![statement.clone()]));
        rewrite_and_lower(binder, statement)?;
        Ok((query, ViewDesc { query: stored, ..ViewDesc::default() }))
    }

    /// Builds the view descriptor of a materialized view. Also returns the versions of the
    /// relations that it uses.
    pub(crate) fn bind_materialized_view(
        &mut self,
        query: &ast::Query,
        table: &ast::CreateTable,
    ) -> Result<(ViewDesc, Vec<(Oid, u64)>)> {
        check_no_modifying_cte(query, "materialized views must not use data-modifying statements in WITH")?;
        let (_, view) = self.define_view(query)?;
        let uses = self.versions_used([&view.query], None);
        if uses.iter().any(|(id, _)| self.catalog.object(*id).is_some_and(|used| used.is_temporary())) {
            let message = "materialized views must not use temporary tables or views";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        Ok((ViewDesc { is_unpopulated: table.no_data, ..view }, uses))
    }

    /// Builds a view's columns from those of its query. `names` override the leading column names.
    fn view_columns(&self, output: &[Column], names: &[Ident]) -> Result<Vec<ColumnDesc>> {
        if names.len() > output.len() {
            let message = "CREATE VIEW specifies more column names than columns";
            return Err(SqlError::new(SqlState::SYNTAX_ERROR, message));
        }
        let mut columns: Vec<ColumnDesc> = Vec::with_capacity(output.len());
        for (n, column) in output.iter().enumerate() {
            let name = names.get(n).map_or(&column.name, |name| &name.name);
            if columns.iter().any(|other| other.name == *name) {
                let message = format!("column \"{name}\" specified more than once");
                return Err(SqlError::new(SqlState::DUPLICATE_COLUMN, message));
            }
            self.check_column_type(name, column.ty)?;
            let attnum = n as i16 + 1;
            let ty = self.derived_column_type(name, column.ty, true)?;
            columns.push(ColumnDesc { name: name.clone(), ty, attnum, ..ColumnDesc::default() });
        }
        Ok(columns)
    }

    /// Binds the condition of a policy, and returns its stored form. Also returns the versions of
    /// the relations that it uses.
    pub fn bind_new_policy(
        &self,
        table: &Arc<TableDesc>,
        condition: &ast::Expr,
    ) -> Result<(ViewDesc, Vec<(Oid, u64)>)> {
        // PostgreSQL reports no position for these errors.
        let query = self.define_policy(table, condition).map_err(without_position)?;
        let uses = self.versions_used([&query], Some(table));
        Ok((ViewDesc { query, ..ViewDesc::default() }, uses))
    }

    /// Returns the stored tree of a policy's condition.
    fn define_policy(&self, table: &Arc<TableDesc>, condition: &ast::Expr) -> Result<StoredDefinition> {
        let settings = PlanSettings { variables: None, ..self.settings.clone() };
        let mut binder = self.definition_binder(&settings);
        let level =
            QueryLevel::new(Scope::of(binder.table_item(ROW, table)), Clause::Other("policy expressions"));
        let condition = binder.in_level(level, |binder| binder.bind_condition(condition, "POLICY"))?;
        binder.store_expr(condition)
    }
}

/// Fails with `message` if the query has a data-modifying CTE.
fn check_no_modifying_cte(query: &ast::Query, message: &'static str) -> Result<()> {
    match query.with.iter().all(|table| matches!(*table.statement, ast::Statement::Query(_))) {
        true => Ok(()),
        false => Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)),
    }
}

/// Validates the view options in `specified` and merges them into `options`.
pub fn merge_view_options(mut options: StorageOptions, specified: &StorageOptions) -> Result<StorageOptions> {
    for (name, value) in specified {
        validate_option(name, value)?;
        options.retain(|(other, _)| other != name);
        options.push((name.clone(), value.clone()));
    }
    Ok(options)
}
