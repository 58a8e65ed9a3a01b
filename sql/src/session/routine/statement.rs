//! Executes the SQL statements inside a routine and reads their rows. This is the counterpart of
//! PostgreSQL's SPI.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::TableDesc;
use cairn_sql_exec::copy::Format;
use cairn_sql_exec::{ALL_ROWS, ExecState, MemoryAccount};
use cairn_sql_expr::EvalContext;
use cairn_sql_parser::ast::{Execute, Statement};
use cairn_sql_planner::plan::variables::Variables;
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement, Utility};
use cairn_sql_types::{Datum, Field, TextContext, Type};
use cairn_txn::shipping::DeclineReason;
use cairn_txn::{ReadView, View};

use super::frame::Frame;
use super::prepare::PreparedFragment;
use super::rows::{NestedRows, ResultBuffer, fields};
use super::run::add_statement_context;
use crate::session::commands::current_of::{bind_current_of, current_rows};
use crate::session::commands::ddl::{ddl_command_tag, run_blocking_ddl};
use crate::session::commands::execute::{execute_arguments, resolve_execute};
use crate::session::commands::fill::{QueryInputs, lock_sources};
use crate::session::commands::run_utility;
use crate::session::prepared::plan_cache::Compiled;
use crate::session::prepared::portal::{RunningQuery, utility_of};
use crate::session::run::MAX_RETRIES;
use crate::session::{ResultSink, Session, Severity, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// The result of a nested utility statement.
#[derive(Default)]
pub struct UtilityResult {
    pub columns: Option<Arc<[Field]>>,
    pub rows: Vec<Vec<Datum>>,
    /// Number of rows returned or changed.
    pub count: u64,
}

impl Session {
    /// Starts a nested statement. A data-modifying statement runs to completion, and the count is
    /// then the number of rows that it changed. The caller reads at most `max_rows` rows.
    pub(super) async fn open_rows(
        &mut self,
        frame: &mut Frame,
        scope: usize,
        prepared_fragment: &PreparedFragment,
        params: Arc<[Datum]>,
        max_rows: usize,
    ) -> Result<(NestedRows, u64)> {
        let can_conflict = || {
            let compiled = prepared_fragment.statement.as_ref().map(|(_, compiled)| compiled.lock().clone());
            compiled.is_some_and(|own| {
                own.query.as_ref().is_some_and(|own| own.plan.changes_rows || own.plan.locks_rows)
            })
        };
        if self.routines.retries_nested && can_conflict() {
            return self.run_with_retries(frame, scope, prepared_fragment, params, max_rows).await;
        }
        let (mut rows, count) = self.open_statement(frame, scope, prepared_fragment, params, false).await?;
        rows.set_demand(max_rows);
        Ok((rows, count))
    }

    /// Runs a nested statement up to `max_rows`, and again at a new snapshot after each conflict.
    #[boxed]
    async fn run_with_retries(
        &mut self,
        frame: &mut Frame,
        scope: usize,
        prepared_fragment: &PreparedFragment,
        params: Arc<[Datum]>,
        max_rows: usize,
    ) -> Result<(NestedRows, u64)> {
        // Queue earlier notifications before the savepoint, so that a retry does not discard them.
        self.apply_effects().await?;
        self.prune_read_points(None);
        let (savepoint, mut tries) = (self.push_savepoint(""), 0);
        let mark = self.effects.lock().effect_log.mark();
        let outcome = loop {
            let attempt = async {
                let (mut rows, count) =
                    self.open_statement(frame, scope, prepared_fragment, params.clone(), false).await?;
                let mut all = VecDeque::new();
                rows.set_demand(max_rows);
                while all.len() < max_rows
                    && let Some(row) = self.next_row(&mut rows).await?
                {
                    all.push_back(row);
                }
                rows.ready = all;
                Ok::<_, SqlError>((rows, count))
            };
            let error = match attempt.await {
                Ok(finished) => break Ok(finished),
                Err(error) => error,
            };
            let can_succeed =
                error.fields().conflict.is_some() || !self.effects.lock().missing_sequences.is_empty();
            if !error.fields().retryable
                || !can_succeed
                || self.routines.is_unrepeatable()
                || tries == MAX_RETRIES
            {
                break Err(error);
            }
            tries += 1;
            self.node.metrics().statement_retries.inc();
            self.reserve_missing_sequences(tries).await?;
            self.discard_effects().await;
            self.effects.lock().effect_log.rewind(&mark);
            // The locks prevent the same conflict in the next attempt.
            self.undo_to_position(savepoint, true).await?;
            self.exclude_writers(&error, tries).await?;
            self.refresh_frame(frame);
        };
        self.release_savepoints_from(savepoint);
        outcome
    }

    /// Like [`Session::open_rows`]. With `is_cursor`, the rows are fetched later, if at all.
    #[boxed]
    pub(super) async fn open_statement(
        &mut self,
        frame: &mut Frame,
        scope: usize,
        prepared_fragment: &PreparedFragment,
        mut params: Arc<[Datum]>,
        is_cursor: bool,
    ) -> Result<(NestedRows, u64)> {
        let (statement, compiled) =
            prepared_fragment.statement.as_ref().expect("the fragment is a statement");
        let mut compiled = compiled.lock().clone();
        self.check_isolated_statement(&compiled)?;
        if let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.is_new_in_procedure) {
            txn.is_new_in_procedure =
                matches!(utility_of(&compiled), Some(Utility::Set(_) | Utility::SetTransaction(_)));
        }
        if !self.has_current_estimates(&compiled) {
            compiled = self.replan_fragment(frame, scope, prepared_fragment)?;
        }
        compiled = self.choose_fragment_plan((&*frame, scope), prepared_fragment, compiled, &params)?;
        if let PlannedStatement::Utility(utility) = &compiled.planned {
            if !matches!(**utility, Utility::Notify(_) | Utility::Do(_) | Utility::Call { .. }) {
                self.require_gateway(DeclineReason::Utility)?;
            }
            self.log_statement(statement, &prepared_fragment.text);
            match &**utility {
                Utility::CreateTable(new) if new.query.is_some() && new.view.is_none() => {
                    let audited = self.audit_statement(statement, &prepared_fragment.text);
                    let count = self.create_table_as(frame, scope, prepared_fragment, params).await;
                    self.audit_result(audited, count.as_ref().err());
                    return Ok((NestedRows::empty(), count?));
                }
                Utility::Execute(execute) if is_cursor => return self.open_prepared(frame, execute).await,
                _ => {}
            }
        }
        if matches!(utility_of(&compiled), Some(Utility::Explain { options, .. }) if options.analyze) {
            compiled = self.lock_or_replan(frame, scope, prepared_fragment, compiled).await?;
        }
        if let Some(query) = compiled.planned.query() {
            self.check_privileges(&query.required_privileges)?;
        }
        if let PlannedStatement::Utility(utility) = &compiled.planned {
            let variables = matches!(**utility, Utility::Explain { .. })
                .then(|| self.params_of(frame, scope, prepared_fragment));
            let audited = self.audit_statement(statement, &prepared_fragment.text);
            let outcome = self.run_nested_utility(utility, statement, &compiled, params, variables).await;
            self.audit_result(audited, outcome.as_ref().err());
            let outcome = outcome?;
            // The statement may have changed settings or objects that the routine's expressions
            // use.
            self.refresh_frame(frame);
            let columns = outcome.columns.unwrap_or_else(|| Arc::new([]));
            return Ok((
                NestedRows { columns, ready: outcome.rows.into(), ..NestedRows::empty() },
                outcome.count,
            ));
        }
        if is_cursor {
            // A cursor can outlive the outermost statement.
            self.forgo_restart()?;
        }
        let mut dynamic = prepared_fragment.param_types.as_ref().map(|types| (types, frame.catalog.clone()));
        let mut locked;
        let (executable, footprint) = loop {
            locked = compiled.query.clone().expect("a query");
            let footprint = self.route_statement(&locked, &params)?;
            let is_current = self.lock_tables(&locked, compiled.version, true).await?;
            // The lock may have waited for a change to the type of a variable.
            if !self.follow_row_types(frame)? && is_current {
                break (&*locked, footprint);
            }
            compiled = self.replan_fragment(frame, scope, prepared_fragment)?;
            let planned = compiled.planned.query();
            planned.map_or(Ok(()), |query| self.check_privileges(&query.required_privileges))?;
        };
        if let Some((types, layout)) = &mut dynamic {
            frame.update_values(layout, &mut params, types)?;
        } else if !frame.conversions.is_empty() {
            params = frame.eval.params.clone();
        }
        let plan = executable.plan.clone();
        if plan.changes_rows || plan.locks_rows {
            let verb = crate::session::run::query_command_name(&plan);
            if frame.routine.uses_caller_snapshot {
                let message = format!("{verb} is not allowed in a non-volatile function");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            self.admit_plan(&plan)?;
        }
        if plan.as_of.is_some() {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a function"));
        }
        let mut eval = self.eval_context(params, plan.slots);
        let cursor_rows = current_rows(&self.cursors, &plan, &eval)?;
        eval.statement_time = frame.eval.statement_time;
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        txn.txn.begin_statement().await?;
        if !cursor_rows.is_empty() {
            bind_current_of(&mut txn.txn, &plan, &cursor_rows, &mut eval).await?;
        }
        if !plan.row_locators.is_empty() {
            txn.txn.writes.remember_key_changes();
        }
        if let Some(footprint) = footprint.filter(|_| cursor_rows.is_empty()) {
            footprint.declare_scope(&mut txn.txn, self.node.db(), true);
        }
        let columns = fields(&plan.columns);
        if let Some(direct) = executable.direct.as_ref().filter(|_| !is_cursor && !plan.is_cursor) {
            let (memory, mut found) = (MemoryAccount::new(usize::MAX), VecDeque::new());
            let mut cx = txn.context(&self.node, &mut eval, &memory, &self.cancel);
            let mut output = |row: &[Datum]| found.push_back(row.to_vec());
            let count = direct.run(&mut cx, false, &mut self.scratch, &mut output).await?;
            self.apply_effects().await?;
            return Ok((NestedRows { columns, ready: found, ..NestedRows::empty() }, count));
        }
        let mut running = Box::new(RunningQuery {
            operator: executable.root.open(&transition_tables(frame)),
            follows_demand: executable.follows_demand,
            compiled: compiled.clone(),
            eval,
            context: self.query_context(),
            memory: self.memory(),
            ready: Default::default(),
            next_row: 0,
            returned: 0,
            skips: false,
            done: false,
            view: None,
        });
        // A view would take a snapshot at all nodes, which a mere call may never use.
        if !plan.changes_rows && (is_cursor || plan.is_cursor || !executable.is_single_call()) {
            // Without this, a long loop would accumulate read points in the transaction.
            self.prune_read_points(None);
            let txn = self.txn.as_deref_mut().expect("routines run in transactions");
            let view = match executable.reads_only_temporary_keys() {
                true => ReadView::of_own_writes(&mut txn.txn.writes),
                false => txn.txn.view().await?,
            };
            let _point = Some(self.routines.register_read_point(view.point()));
            running.view = Some(view);
            return Ok((NestedRows { columns, running: Some(running), _point, ..NestedRows::empty() }, 0));
        }
        // Other statements run to completion.
        let (mut count, mut rows) = (0, VecDeque::new());
        while let Some(batch) = self.next_checked_batch(&mut running).await? {
            count += batch.len() as u64;
            if plan.returns_rows {
                rows.extend((0..batch.len()).map(|i| batch.row(i)));
            }
        }
        self.apply_effects().await?;
        Ok((NestedRows { columns, ready: rows, ..NestedRows::empty() }, count))
    }

    /// Opens a cursor over the prepared statement that EXECUTE names.
    fn open_prepared<'a>(
        &'a mut self,
        frame: &'a mut Frame,
        execute: &'a Execute,
    ) -> BoxFuture<'a, Result<(NestedRows, u64)>> {
        Box::pin(async move {
            let (prepared, compiled) = resolve_execute(self, execute).await?;
            let params = execute_arguments(self, execute, &compiled, &prepared.types).await?;
            let statement = prepared.statement.as_deref().expect("a planned statement is not empty").clone();
            let types: Vec<_> = prepared.types.iter().copied().map(Some).collect();
            let prepared_fragment = self.prepare_dynamic(&prepared.text, statement, &types)?;
            self.open_statement(frame, 0, &prepared_fragment, params, true).await
        })
    }

    /// Locks the tables of the query within a utility statement, and returns a plan that is valid
    /// under the locks. The statement's handler could not plan it with the routine's variables.
    #[boxed]
    async fn lock_or_replan(
        &mut self,
        frame: &mut Frame,
        scope: usize,
        prepared_fragment: &PreparedFragment,
        mut compiled: Arc<Compiled>,
    ) -> Result<Arc<Compiled>> {
        while let Some(query) = compiled.planned.query() {
            self.check_privileges(&query.required_privileges)?;
            if lock_sources(self, query, compiled.version).await? {
                break;
            }
            compiled = self.replan_fragment(frame, scope, prepared_fragment)?;
        }
        Ok(compiled)
    }

    /// Runs CREATE TABLE AS with the routine's variables and transition tables, and returns the
    /// number of rows. It is planned each time, because the routine may have recreated its sources.
    fn create_table_as<'a>(
        &'a mut self,
        frame: &'a mut Frame,
        scope: usize,
        prepared_fragment: &'a PreparedFragment,
        params: Arc<[Datum]>,
    ) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            self.node.refresh_catalog(&self.cancel).await?;
            let compiled = self.replan_fragment(frame, scope, prepared_fragment)?;
            let compiled = self.lock_or_replan(frame, scope, prepared_fragment, compiled).await?;
            let utility = utility_of(&compiled).expect("CREATE TABLE AS is a utility statement");
            let inputs =
                QueryInputs { params, meters: transition_tables(frame), catalog_version: compiled.version };
            let tag = run_blocking_ddl(self, utility, &inputs, &mut CollectingSink::default()).await?;
            let count = tag.strip_prefix("SELECT ").and_then(|count| count.parse().ok());
            self.refresh_frame(frame);
            Ok(count.unwrap_or(0))
        })
    }

    /// Returns the next row of a nested statement, or `None` at the end.
    pub(super) async fn next_row(&mut self, rows: &mut NestedRows) -> Result<Option<Vec<Datum>>> {
        loop {
            if let Some(row) = rows.ready.pop_front() {
                return Ok(Some(row));
            }
            if let Some((buffer, next)) = &mut rows.held {
                let batch = buffer.read(*next)?;
                *next += 1;
                match batch {
                    Some(batch) => rows.ready.extend((0..batch.len()).map(|i| batch.row(i))),
                    None => rows.held = None,
                }
                continue;
            }
            let Some(running) = &mut rows.running else { return Ok(None) };
            self.refresh_query_context(running);
            let view = running.view.as_ref().expect("an open query has a read view");
            let saved =
                self.txn.as_deref_mut().expect("routines run in transactions").txn.enter(View::Cursor(view));
            let batch = self.next_checked_batch(running).await;
            self.txn.as_deref_mut().expect("a read does not end the transaction").txn.leave(saved);
            let batch = batch.map_err(|error| match &rows.statement_text {
                Some(text) => add_statement_context(error, text),
                None => error,
            });
            match batch? {
                Some(batch) => rows.ready.extend((0..batch.len()).map(|i| batch.row(i))),
                None => {
                    (rows.running, rows.open_loop) = (None, None);
                    self.apply_effects().await?;
                }
            }
        }
    }

    /// Materializes the remaining rows of the frame's open loops before the transaction ends.
    pub(super) async fn materialize_loops(&mut self, frame: &mut Frame) -> Result<()> {
        for n in 0..frame.rows.len() {
            // A loop that commits in every iteration was already materialized in the first.
            let Some(mut rows) = frame.rows[n].take_if(|rows| rows.running.is_some()) else { continue };
            let kinds = rows.columns.iter().map(|column| column.ty.kind).collect();
            let mut saved = Box::new(ResultBuffer::new(kinds, self.memory()));
            rows.set_demand(ALL_ROWS);
            while let Some(row) = self.next_row(&mut rows).await? {
                if saved.push(&row)? {
                    self.flush_result_batch(&mut saved)?;
                }
            }
            rows.held = Some((self.finish_output(saved)?, 0));
            frame.rows[n] = Some(rows);
        }
        Ok(())
    }

    /// Updates a frame to the session's current settings and catalog.
    pub(super) fn refresh_frame(&mut self, frame: &mut Frame) {
        let EvalContext { session, text, .. } = self.eval_context(Arc::new([]), 0);
        (frame.eval.session, frame.eval.text) = (session, text);
        let derived = self.derived();
        (frame.environment, frame.generation) = (derived.environment.clone(), derived.generation);
    }

    fn run_nested_utility<'a>(
        &'a mut self,
        utility: &'a Utility,
        statement: &'a Statement,
        compiled: &'a Arc<Compiled>,
        params: Arc<[Datum]>,
        variables: Option<Arc<Variables>>,
    ) -> BoxFuture<'a, Result<UtilityResult>> {
        self.execute_nested_utility(utility, statement, compiled, params, variables)
    }

    /// Fails if DDL has changed the columns or indexes of a table that an enclosing statement is
    /// modifying. That statement's remaining writes would be lost.
    fn check_in_use(&mut self, utility: &Utility) -> Result<()> {
        if self.routines.in_use.is_empty() {
            return Ok(());
        }
        let catalog = self.derived().view.catalog.clone();
        let is_same = |before: &TableDesc| {
            let Some(now) = catalog.table(before.id) else { return false };
            let columns = |table: &TableDesc| -> Vec<_> {
                table.columns.iter().map(|column| (column.attnum, column.ty)).collect()
            };
            let indexes =
                |table: &TableDesc| -> Vec<_> { table.indexes.iter().map(|index| index.id).collect() };
            columns(now) == columns(before) && indexes(now) == indexes(before)
        };
        let Some(table) = self.routines.in_use.iter().find(|table| !is_same(table)) else { return Ok(()) };
        let verb = match ddl_command_tag(utility) {
            "TRUNCATE TABLE" => "TRUNCATE",
            verb => verb,
        };
        let message = format!(
            "cannot {verb} \"{}\" because it is being used by active queries in this session",
            table.name
        );
        Err(SqlError::new(SqlState::OBJECT_IN_USE, message))
    }

    #[boxed]
    async fn execute_nested_utility(
        &mut self,
        utility: &Utility,
        statement: &Statement,
        compiled: &Arc<Compiled>,
        params: Arc<[Datum]>,
        variables: Option<Arc<Variables>>,
    ) -> Result<UtilityResult> {
        use Utility as U;
        let forbidden = match utility {
            U::Begin(_)
            | U::Commit { .. }
            | U::PrepareTransaction
            | U::FinishPrepared { .. }
            | U::Rollback { .. }
            | U::Savepoint(_)
            | U::Release(_)
            | U::RollbackTo(_) => {
                let message = "unsupported transaction command in PL/pgSQL";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                    .hint("Use a BEGIN block with an EXCEPTION clause instead."));
            }
            U::Copy(_) => {
                let message = "cannot COPY to/from client in PL/pgSQL";
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            U::Vacuum(_) => Some("VACUUM"),
            U::Discard(_) => Some("DISCARD"),
            _ => None,
        };
        if let Some(what) = forbidden {
            let message = format!("{what} cannot be executed from a function");
            return Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message));
        }
        match utility {
            U::Fetch(fetch) => self.record_cursor_change(&fetch.cursor.name)?,
            U::Close(Some(cursor)) => self.record_cursor_change(&cursor.name)?,
            U::Close(None) | U::Prepare { .. } | U::Deallocate(_) => self.mark_unrepeatable()?,
            _ => {}
        }
        let work = StatementToRun {
            is_simple: false,
            statement: Arc::new(statement.clone()),
            text: "".into(),
            compiled: Some(compiled.clone()),
            params,
            formats: Arc::new([]),
            variables,
        };
        let mut sink = CollectingSink::default();
        run_utility(self, work, &mut sink, false).await?;
        self.check_in_use(utility)?;
        let count = sink.tag.rsplit(' ').next().and_then(|count| count.parse().ok());
        Ok(UtilityResult {
            columns: sink.columns,
            count: count.unwrap_or(sink.rows.len() as u64),
            rows: sink.rows,
        })
    }
}

/// Makes a trigger's transition tables available to the operators of a plan.
fn transition_tables(frame: &Frame) -> ExecState {
    let tables = frame.tables.iter();
    tables.fold(ExecState::default(), |meters, (table, rows)| meters.with_rows(table.number, rows.clone()))
}

/// A [`ResultSink`] that collects a statement's output in memory.
#[derive(Default)]
pub struct CollectingSink {
    pub columns: Option<Arc<[Field]>>,
    pub rows: Vec<Vec<Datum>>,
    notices: Vec<(Severity, SqlError)>,
    pub tag: String,
}

impl CollectingSink {
    /// Forwards the collected notices to `sink`.
    pub fn forward_notices(&mut self, sink: &mut dyn ResultSink) {
        self.notices.drain(..).for_each(|(severity, notice)| sink.notice(severity, &notice));
    }
}

impl ResultSink for CollectingSink {
    fn set_text_context(&mut self, _: &Arc<TextContext>) {}

    fn row_description(&mut self, columns: &[OutputColumn], _: &[Format]) {
        self.columns = Some(fields(columns));
    }

    fn no_data(&mut self) {}

    fn parameter_description(&mut self, _: &[Type]) {}

    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _: &[Format]) {
        self.columns.get_or_insert_with(|| fields(columns));
        self.rows.push(row.to_vec());
    }

    fn complete(&mut self, tag: &str) {
        self.tag = tag.to_owned();
    }

    fn empty_query(&mut self) {}

    fn suspended(&mut self) {}

    fn notice(&mut self, severity: Severity, notice: &SqlError) {
        self.notices.push((severity, notice.clone()));
    }

    fn parameter_status(&mut self, _: &str, _: &str) {}

    fn copy_out(&mut self, _: usize, _: Format) {}

    fn copy_data(&mut self, _: &[u8]) {}

    fn copy_done(&mut self) {}

    fn copy_in(&mut self, _: usize, _: Format) {}

    fn mark(&self) -> usize {
        self.rows.len()
    }

    fn rewind(&mut self, mark: usize) -> bool {
        self.rows.truncate(mark);
        true
    }

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}
