//! The SQL EXECUTE statement: looks up the prepared statement and evaluates its arguments.

use std::sync::Arc;

use cairn_kv::boxed;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_parser::ast::{CreateTable, Execute, Statement};
use cairn_sql_planner::plan::catalog_independent::{is_independent_expr, is_independent_type};
use cairn_sql_planner::plan::{PlannedStatement, bind_arguments};
use cairn_sql_types::{Datum, Type};

use super::ddl::run_ddl_with_rebind;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::prepared::portal::{Prepared, no_statement};
use crate::session::run::{FetchOptions, MAX_RETRIES};
use crate::session::{ResultSink, Session, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Executes EXECUTE. Sends a RowDescription first if `describe` is set.
pub(super) async fn execute(
    session: &mut Session,
    execute: &Execute,
    describe: bool,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let (prepared, compiled) = resolve_execute(session, execute).await?;
    let params = execute_arguments(session, execute, &compiled, &prepared.types).await?;
    let fetch = FetchOptions { describe, ..FetchOptions::ALL };
    let (tag, _) = session.run_query(&compiled, &prepared, params, fetch, sink).await?;
    Ok(tag.unwrap_or_default())
}

/// Executes CREATE TABLE AS EXECUTE.
pub(super) async fn create_table_as(
    session: &mut Session,
    table: &CreateTable,
    execute: &Execute,
    work: StatementToRun,
    sink: &mut dyn ResultSink,
) -> Result<String> {
    let (compiled, work) = plan_table_as_execute(session, table, execute, work).await?;
    let tag = run_ddl_with_rebind(session, &compiled, &work, sink).await?;
    Ok(if table.no_data { "SELECT 0".into() } else { tag })
}

/// Returns the prepared query that EXECUTE names, and its current plan.
#[boxed]
pub(crate) async fn resolve_execute(
    session: &mut Session,
    execute: &Execute,
) -> Result<(Arc<Prepared>, Arc<Compiled>)> {
    let name = &execute.name.name;
    session.journal.record_execute(name);
    let prepared = session.statements.get(name).ok_or_else(|| no_statement(name))?;
    let compiled = session.compile_for_bind(&prepared).await?.ok_or_else(|| no_statement(name))?;
    match &compiled.planned {
        PlannedStatement::Query(_) => Ok((prepared, compiled)),
        PlannedStatement::Utility(_) => Err(SqlError::unsupported("EXECUTE of a utility statement")),
    }
}

/// Turns CREATE TABLE AS EXECUTE into a CREATE TABLE AS of the prepared query, with the
/// arguments as its parameters. Fails with 42809 if the prepared statement is not a query.
#[boxed]
async fn plan_table_as_execute(
    session: &mut Session,
    table: &CreateTable,
    execute: &Execute,
    work: StatementToRun,
) -> Result<(Arc<Compiled>, StatementToRun)> {
    let (prepared, compiled) = resolve_execute(session, execute).await?;
    let Some(Statement::Query(query)) = prepared.statement.as_deref() else {
        return Err(SqlError::new(SqlState::WRONG_OBJECT_TYPE, "prepared statement is not a SELECT"));
    };
    let params = execute_arguments(session, execute, &compiled, &prepared.types).await?;
    let table = CreateTable { query: Some(query.clone()), ..table.clone() };
    let statement = Arc::new(Statement::CreateTable(Box::new(table)));
    let compiled = session.compile_with_types(&statement, &prepared.types).await?;
    Ok((compiled, StatementToRun { statement, params, ..work }))
}

/// Evaluates the arguments of EXECUTE as `types`. Refreshes the catalog first if they may
/// depend on it.
#[boxed]
pub(crate) async fn execute_arguments(
    session: &mut Session,
    execute: &Execute,
    compiled: &Compiled,
    types: &[Type],
) -> Result<Arc<[Datum]>> {
    // The arguments are evaluated before the query itself can detect schema changes on other
    // nodes.
    let uses_catalog =
        !execute.args.iter().all(is_independent_expr) || !types.iter().all(|ty| is_independent_type(ty.kind));
    if uses_catalog && session.is_top_level_current(compiled) {
        session.node.refresh_catalog(&session.cancel).await?;
    }
    evaluate_arguments(session, execute, types).await
}

/// Evaluates the arguments of EXECUTE against the cached catalog.
pub(crate) async fn evaluate_arguments(
    session: &mut Session,
    execute: &Execute,
    types: &[Type],
) -> Result<Arc<[Datum]>> {
    if execute.args.is_empty() && types.is_empty() {
        return Ok(Arc::new([]));
    }
    let derived = session.derived();
    let view =
        CatalogView { catalog: derived.view.catalog.clone(), search_path: derived.view.search_path.clone() };
    let arguments = bind_arguments(execute, types, &view, &session.plan_settings())?;
    // The arguments belong to the statement's transaction: `now()` is its start.
    session.ensure_transaction();
    session.begin_outermost().await;
    let mut tries = 0;
    loop {
        let eval = session.eval_context(Arc::new([]), 0);
        let values = arguments.iter().map(|a| evaluate_constant(a, &eval)).collect::<Result<Vec<_>>>();
        match values {
            // A sequence had no cached value.
            Err(e) if e.fields().retryable && tries < MAX_RETRIES => {
                tries += 1;
                session.reserve_missing_sequences(tries).await?;
            }
            Ok(values) => {
                session.apply_effects().await?;
                return Ok(values.into());
            }
            Err(error) => {
                session.discard_effects().await;
                return Err(error);
            }
        }
    }
}
