//! The SQL EXECUTE statement: looks up the prepared statement and evaluates its arguments.

use std::sync::Arc;

use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_parser::ast::{CreateTable, Execute, Statement};
use cairn_sql_planner::plan::catalog_independent::{is_independent_expr, is_independent_type};
use cairn_sql_planner::plan::{PlannedStatement, bind_arguments};
use cairn_sql_types::{Datum, Type};

use crate::session::prepared::plan_cache::Compiled;
use crate::session::prepared::portal::{Prepared, no_statement};
use crate::session::run::MAX_RETRIES;
use crate::session::{Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

impl Session {
    /// Returns the prepared query that EXECUTE names, and its current plan.
    pub(crate) async fn resolve_execute(
        &mut self,
        execute: &Execute,
    ) -> Result<(Arc<Prepared>, Arc<Compiled>)> {
        let name = &execute.name.name;
        self.journal.record_execute(name);
        let prepared = self.statements.get(name).ok_or_else(|| no_statement(name))?;
        let compiled = self.compile_for_bind(&prepared).await?.ok_or_else(|| no_statement(name))?;
        match &compiled.planned {
            PlannedStatement::Query(_) => Ok((prepared, compiled)),
            PlannedStatement::Utility(_) => Err(SqlError::unsupported("EXECUTE of a utility statement")),
        }
    }

    /// Turns CREATE TABLE AS EXECUTE into a CREATE TABLE AS of the prepared query, with the
    /// arguments as its parameters. Fails with 42809 if the prepared statement is not a query.
    pub(crate) async fn plan_table_as_execute(
        &mut self,
        table: &CreateTable,
        execute: &Execute,
        work: StatementToRun,
    ) -> Result<(Arc<Compiled>, StatementToRun)> {
        let (prepared, compiled) = self.resolve_execute(execute).await?;
        let Some(Statement::Query(query)) = prepared.statement.as_deref() else {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "prepared statement is not a SELECT"));
        };
        let params = self.execute_arguments(execute, &compiled, &prepared.types).await?;
        let table = CreateTable { query: Some(query.clone()), ..table.clone() };
        let statement = Arc::new(Statement::CreateTable(Box::new(table)));
        let compiled = self.compile_with_types(&statement, &prepared.types).await?;
        Ok((compiled, StatementToRun { statement, params, ..work }))
    }

    /// Locks the tables of a statement prepared inside a transaction, so that their definitions
    /// cannot change until it ends.
    pub(crate) async fn lock_prepared(&mut self, prepared: &Prepared) -> Result<()> {
        let Some(compiled) = self.compile_prepared(prepared).await? else { return Ok(()) };
        let txn = self.txn.as_deref_mut().filter(|txn| txn.historical_catalog.is_none());
        let (Some(executable), Some(txn)) = (&compiled.query, txn) else { return Ok(()) };
        for (table, strength) in executable.locks(false) {
            txn.has_explicit_locks = true;
            txn.lock_relation(table, strength).await?;
        }
        if prepared.inferred.is_unconfirmed() {
            self.node.refresh_catalog_for(&txn.txn).await?;
        }
        Ok(())
    }

    /// Evaluates the arguments of EXECUTE as `types`. Refreshes the catalog first if they may
    /// depend on it.
    pub(crate) async fn execute_arguments(
        &mut self,
        execute: &Execute,
        compiled: &Compiled,
        types: &[Type],
    ) -> Result<Arc<[Datum]>> {
        // The arguments are evaluated before the query itself can detect schema changes on other
        // nodes.
        let uses_catalog = !execute.args.iter().all(is_independent_expr)
            || !types.iter().all(|ty| is_independent_type(ty.kind));
        if uses_catalog && self.is_top_level_current(compiled) {
            Box::pin(self.node.refresh_catalog(&self.cancel)).await?;
        }
        self.evaluate_arguments(execute, types).await
    }

    /// Evaluates the arguments of EXECUTE against the cached catalog.
    pub(crate) async fn evaluate_arguments(
        &mut self,
        execute: &Execute,
        types: &[Type],
    ) -> Result<Arc<[Datum]>> {
        if execute.args.is_empty() && types.is_empty() {
            return Ok(Arc::new([]));
        }
        let derived = self.derived();
        let view = CatalogView {
            catalog: derived.view.catalog.clone(),
            search_path: derived.view.search_path.clone(),
        };
        let arguments = bind_arguments(execute, types, &view, &self.plan_settings())?;
        // The arguments belong to the statement's transaction: `now()` is its start.
        self.ensure_transaction();
        self.begin_outermost().await;
        let mut tries = 0;
        loop {
            let eval = self.eval_context(Arc::new([]), 0);
            let values = arguments.iter().map(|a| evaluate_constant(a, &eval)).collect::<Result<Vec<_>>>();
            match values {
                // A sequence had no cached value.
                Err(e) if e.fields().retryable && tries < MAX_RETRIES => {
                    tries += 1;
                    self.reserve_missing_sequences(tries).await?;
                }
                Ok(values) => {
                    self.apply_effects().await?;
                    return Ok(values.into());
                }
                Err(error) => {
                    self.discard_effects().await;
                    return Err(error);
                }
            }
        }
    }
}
