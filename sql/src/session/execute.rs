//! EXECUTE of a prepared statement: what it names, what it returns, its arguments.

use std::sync::Arc;

use super::plan_cache::Compiled;
use super::portal::{Prepared, no_statement};
use super::run::TRIES;
use super::{Session, Work};
use crate::ast::{CreateTable, Execute, Statement};
use crate::catalog::cache::CatalogView;
use crate::expr::program::evaluate_constant;
use crate::plan::plain::{is_plain, is_plain_type};
use crate::plan::{Planned, bind_arguments};
use crate::types::{Datum, Type};
use crate::{Result, SqlError, SqlState};

impl Session {
    /// The prepared query that EXECUTE names, and its present plan.
    pub(super) async fn executed(&mut self, execute: &Execute) -> Result<(Arc<Prepared>, Arc<Compiled>)> {
        let name = &execute.name.name;
        self.journal.note_executed(name);
        let prepared = self.statements.get(name).ok_or_else(|| no_statement(name))?;
        let compiled = self.compile_for_values(&prepared).await?.ok_or_else(|| no_statement(name))?;
        match &compiled.planned {
            Planned::Query(_) => Ok((prepared, compiled)),
            Planned::Utility(_) => Err(SqlError::unsupported("EXECUTE of a utility statement")),
        }
    }

    /// Turns CREATE TABLE AS EXECUTE into a CREATE TABLE AS of the prepared query, with the
    /// arguments as its parameters. Fails with 42809 if the prepared statement is not a query.
    pub(super) async fn plan_table_as_execute(
        &mut self,
        table: &CreateTable,
        execute: &Execute,
        work: Work,
    ) -> Result<(Arc<Compiled>, Work)> {
        let (prepared, compiled) = self.executed(execute).await?;
        let Some(Statement::Query(query)) = prepared.statement.as_deref() else {
            return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "prepared statement is not a SELECT"));
        };
        let params = self.execute_arguments(execute, &compiled, &prepared.types).await?;
        let table = CreateTable { query: Some(query.clone()), ..table.clone() };
        let statement = Arc::new(Statement::CreateTable(Box::new(table)));
        let compiled = self.compile_as_told(&statement, &prepared.types).await?;
        Ok((compiled, Work { statement, params, ..work }))
    }

    /// PREPARE in a transaction keeps the tables as they are until that ends.
    pub(super) async fn lock_prepared(&mut self, prepared: &Prepared) -> Result<()> {
        let Some(compiled) = self.compile_prepared(prepared).await? else { return Ok(()) };
        let txn = self.txn.as_deref_mut().filter(|txn| txn.past.is_none());
        let (Some(executable), Some(txn)) = (&compiled.query, txn) else { return Ok(()) };
        for (table, strength) in executable.locks(false) {
            txn.has_asked_for_locks = true;
            txn.lock_relation(table, strength).await?;
        }
        if prepared.inferred.is_unconfirmed() {
            self.node.catch_up_with(&txn.txn).await?;
        }
        Ok(())
    }

    /// The values of EXECUTE's arguments for a plan, as these types.
    pub(super) async fn execute_arguments(
        &mut self,
        execute: &Execute,
        compiled: &Compiled,
        types: &[Type],
    ) -> Result<Arc<[Datum]>> {
        // They are evaluated before the query has heard of other nodes' changes.
        let uses_catalog =
            !execute.args.iter().all(is_plain) || !types.iter().all(|ty| is_plain_type(ty.kind));
        if uses_catalog && self.is_of_present(compiled) {
            Box::pin(self.node.catch_up(&self.cancel)).await?;
        }
        self.evaluate_arguments(execute, types).await
    }

    /// The same by the catalog as it is in the cache.
    pub(super) async fn evaluate_arguments(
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
                // A sequence had no value at hand.
                Err(e) if e.fields().retryable && tries < TRIES => {
                    tries += 1;
                    self.fetch_wanted(tries).await?;
                }
                Ok(values) => {
                    self.apply_effects().await?;
                    return Ok(values.into());
                }
                Err(error) => {
                    self.drop_effects().await;
                    return Err(error);
                }
            }
        }
    }
}
