//! Execution of utility statements, that is, all statements other than queries. The counterpart in
//! PostgreSQL is `tcop/utility.c`.
//!
//! This file dispatches on the statement type. It also drives DDL (retries, event triggers, the
//! call into [`cairn_sql_ddl`]), EXPLAIN and COPY.

pub(crate) mod analyze;
pub(crate) mod concurrent_ddl;
pub(crate) mod constraints;
pub(crate) mod current_of;
pub(crate) mod cursor;
pub(crate) mod event_trigger_data;
pub(crate) mod execute;
pub(crate) mod explain;
pub(crate) mod fill;
pub(crate) mod lock_table;
pub(crate) mod maintenance;
pub(crate) mod notify;
pub(crate) mod ranges;
pub(crate) mod role;
pub(crate) mod schema;
pub(crate) mod set;
pub(crate) mod wait_for_lockers;

use std::sync::Arc;

use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::cache::CatalogView;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::permission_denied;
use cairn_sql_catalog::settings::{Settings, flatten, is_identity_setting};
use cairn_sql_catalog::{CatalogReader, RelationKind, TableDesc, TriggerDesc, oids};
use cairn_sql_ddl::index::builder::begin_filling;
use cairn_sql_ddl::{Ddl, SchemaChanges};
use cairn_sql_exec::copy::{self, CopyChunkOperator, CopyIn};
use cairn_sql_exec::dml::triggers::{TriggerCall, TriggerOp};
use cairn_sql_exec::{ExecState, MemoryAccount};
use cairn_sql_expr::EvalContext;
use cairn_sql_expr::readable::readable;
use cairn_sql_parser::ast::{
    AlterAction, AlterObjectKind, ColumnStorage, CommandEvent, Constraint, DiscardTarget,
    EventTriggerStatement, ReindexTarget, RoleStatement, RoutineChange, RoutineKind, Set, TransactionModes,
    TriggerTiming, Truncate,
};
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_planner::plan::{
    BoundCopy, CopyTarget, ExplainOptions, PlannedStatement, QueryPlan, Utility, plan_view,
};
use cairn_sql_types::{Datum, Oid, interrupt};
use cairn_txn::{Isolation, LockStrength, Txn, TxnOptions};
use parking_lot::Mutex;

use self::concurrent_ddl::{is_concurrent_ddl, is_concurrent_detach};
use self::explain::{explain, explain_document};
use self::fill::QueryInputs;
use super::context::SessionContext;
use super::node::listeners::ListenAction;
use super::prepared::describe::plan_column;
use super::prepared::plan_cache::{Compiled, Executable};
use super::prepared::portal::{no_statement, utility_of};
use super::prepared::statements::PreparedInfo;
use super::run::{FetchOptions, read_only_error};
use super::transaction::Transaction;
use super::{Outcome, ResultSink, Session, Severity, SqlNode, StatementToRun};
use crate::{Result, SqlError, SqlState};

/// Maximum number of times a DDL statement is bound again after concurrent catalog changes.
const MAX_REBINDS: u32 = 20;

impl Session {
    /// Runs a utility statement. If `last` is set it ends a simple query string, and the implicit
    /// transaction commits before CommandComplete is sent.
    ///
    /// The future is boxed for the reason given in [`super::served`]: otherwise 5% of the crate's
    /// code would be generated once for each of the two callers.
    pub(super) fn run_utility<'a>(
        &'a mut self,
        work: StatementToRun,
        sink: &'a mut dyn ResultSink,
        last: bool,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.execute_utility(work, sink, last))
    }

    async fn execute_utility(
        &mut self,
        work: StatementToRun,
        sink: &mut dyn ResultSink,
        last: bool,
    ) -> Result<Outcome> {
        let mut compiled = match &work.compiled {
            Some(compiled) => compiled.clone(),
            None => Box::pin(self.compile_statement(&work.statement, &[], None)).await?,
        };
        if utility_of(&compiled).is_some_and(needs_catalog_refresh) && self.is_top_level_current(&compiled) {
            Box::pin(self.node.refresh_catalog(&self.cancel)).await?;
            if compiled.version != self.derived().version {
                let types = compiled.parameter_types().to_vec();
                compiled = Box::pin(self.compile_with_types(&work.statement, &types)).await?;
            }
        } else if utility_of(&compiled).is_some_and(needs_catalog_refresh) && !self.routines.is_nested() {
            Box::pin(self.refresh_privileges()).await?;
            compiled
                .planned
                .query()
                .map_or(Ok(()), |query| self.check_privileges(&query.required_privileges))?;
        }
        let utility =
            utility_of(&compiled).ok_or_else(|| SqlError::new(SqlState::INTERNAL, "not a utility"))?;
        let (text, started) = (work.text.clone(), self.monotonic_nanos());
        let tag = match utility {
            Utility::Begin(modes) => {
                self.begin(modes, sink).await?;
                if modes.start { "START TRANSACTION".to_owned() } else { "BEGIN".to_owned() }
            }
            Utility::Commit { chain } => {
                let failed = self.txn.as_ref().is_some_and(|t| t.failed);
                self.end_transaction(sink, *chain, failed).await?;
                if failed { "ROLLBACK".into() } else { "COMMIT".into() }
            }
            Utility::Rollback { chain } => {
                self.end_transaction(sink, *chain, true).await?;
                "ROLLBACK".into()
            }
            Utility::Copy(copy) => return Box::pin(self.copy(copy, sink, last)).await,
            // Boxed, so that the future for BEGIN and COMMIT stays small.
            _ => Box::pin(self.execute_other_utility(utility, &compiled, work, sink)).await?,
        };
        if (last || commits_at_once(utility)) && self.txn.as_ref().is_some_and(|t| !t.explicit) {
            self.try_commit(false).await?;
        }
        self.flush_notices(sink);
        // The query behind EXECUTE has already been counted.
        if !matches!(utility, Utility::Prepare { .. } | Utility::Execute(_) | Utility::Deallocate(_)) {
            let rows = tag.strip_prefix("SELECT ").or_else(|| tag.strip_prefix("FETCH "));
            self.record_utility_stats(&text, started, rows.and_then(|rows| rows.parse().ok()).unwrap_or(0));
        }
        sink.complete(&tag);
        Ok(Outcome::Done)
    }

    /// Returns whether a statement is top-level and not a historical read. A historical read does
    /// not contact the leaseholder.
    pub(super) fn is_top_level_current(&self, compiled: &Compiled) -> bool {
        !self.routines.is_nested()
            && self.txn.as_ref().is_none_or(|txn| txn.historical_catalog.is_none())
            && compiled.planned.query().is_none_or(|plan| plan.as_of.is_none())
    }

    /// Executes any utility statement except BEGIN, COMMIT, ROLLBACK and COPY. Returns the command
    /// tag.
    async fn execute_other_utility(
        &mut self,
        utility: &Utility,
        compiled: &Arc<Compiled>,
        work: StatementToRun,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        let simple = work.is_simple;
        if let Some(what) = restricted_action(utility) {
            self.effects.lock().check_unrestricted(what)?;
        }
        Ok(match utility {
            Utility::Begin(_) | Utility::Commit { .. } | Utility::Rollback { .. } | Utility::Copy(_) => {
                unreachable!("handled by the caller")
            }
            Utility::Savepoint(name) => {
                self.savepoint(&name.name)?;
                "SAVEPOINT".into()
            }
            Utility::Release(name) => {
                self.release_savepoint(&name.name)?;
                "RELEASE".into()
            }
            Utility::RollbackTo(name) => {
                self.rollback_to(&name.name).await?;
                "ROLLBACK".into()
            }
            Utility::SetTransaction(modes) => {
                self.warn_outside_block("SET TRANSACTION", sink);
                self.ensure_transaction();
                self.set_modes(modes).await?;
                "SET".into()
            }
            Utility::SetSnapshot(name) => {
                self.warn_outside_block("SET TRANSACTION", sink);
                self.import_snapshot(name).await?;
                "SET".into()
            }
            Utility::SetConstraints(set) => {
                self.warn_outside_block("SET CONSTRAINTS", sink);
                self.ensure_transaction();
                self.set_constraints(set).await?;
                "SET CONSTRAINTS".into()
            }
            Utility::SetSessionCharacteristics(modes) => {
                self.set_characteristics(modes).await?;
                "SET".into()
            }
            Utility::Set(set) => {
                if set.local {
                    self.warn_outside_block("SET LOCAL", sink);
                }
                let value = set.value.as_ref().map(|values| flatten(&set.name, values));
                self.set(&set.name, value.as_deref(), set.local).await?;
                "SET".into()
            }
            Utility::Reset(name) => {
                match name {
                    Some(name) => self.set(name, None, false).await?,
                    None => self.reset_all(),
                }
                "RESET".into()
            }
            Utility::Show(name) => {
                self.show(name.as_deref(), sink, simple)?;
                "SHOW".into()
            }
            Utility::ShowRanges(of) => {
                Box::pin(self.refresh_privileges()).await?;
                // The bootstrap superuser contacts the leaseholder only for an unknown relation.
                if self.resolve_target_index(of).is_err() {
                    Box::pin(self.node.refresh_catalog(&self.cancel)).await?;
                }
                Box::pin(self.node.db().refresh_range_cache()).await;
                self.show_ranges(of, sink, simple, &work.formats)?;
                "SHOW".into()
            }
            Utility::SplitAt(split) => self.split_at(split).await?,
            Utility::RelocateLease(relocate) => self.relocate_lease(*relocate).await?,
            Utility::Explain { plan, options } => {
                let lines = self.explain(plan, *options, &work.params).await?;
                Box::pin(self.apply_effects()).await?;
                let context = self.derived().text.clone();
                let columns = [plan_column(*options)];
                if simple {
                    sink.row_description(&columns, &[]);
                }
                for line in lines {
                    sink.row(&[Datum::text(readable(&line, &context))], &columns, &[]);
                }
                "EXPLAIN".into()
            }
            Utility::Prepare { name, types, statement } => {
                if self.statements.contains(&name.name) {
                    return Err(SqlError::new(
                        SqlState::DUPLICATE_STATEMENT,
                        format!("prepared statement \"{}\" already exists", name.name),
                    ));
                }
                let sent = if simple { &self.batch.text } else { &work.text };
                let origin = Some(PreparedInfo::new(sent.clone(), true, self.now()));
                let (statement, text) = (Arc::new((**statement).clone()), work.text.clone());
                let mut prepared = self.make_prepared(Some(statement), text, types.clone(), origin).await?;
                if self.in_block() {
                    Box::pin(self.lock_prepared(&prepared)).await?;
                    if prepared.inferred.is_unconfirmed() {
                        // The lock wait may have spanned a change to the columns that determine the
                        // parameter types.
                        prepared = Box::pin(self.reprepare(&prepared)).await?;
                    }
                }
                // Unlike Parse, PREPARE has refreshed the catalog.
                prepared.inferred.confirm();
                self.statements.put(name.name.clone(), prepared);
                "PREPARE".into()
            }
            Utility::Execute(execute) => {
                let (prepared, compiled) = self.resolve_execute(execute).await?;
                let params = self.execute_arguments(execute, &compiled, &prepared.types).await?;
                let fetch = FetchOptions { describe: simple, ..FetchOptions::ALL };
                let (tag, _) = self.run_query(&compiled, &prepared, params, fetch, sink).await?;
                tag.unwrap_or_default()
            }
            Utility::CreateTableAsExecute(table, execute) => {
                let (compiled, work) = Box::pin(self.plan_table_as_execute(table, execute, work)).await?;
                let tag = Box::pin(self.run_ddl_with_rebind(&compiled, &work, sink)).await?;
                if table.no_data { "SELECT 0".into() } else { tag }
            }
            Utility::Deallocate(name) => match name {
                Some(name) if !self.statements.remove(&name.name) => {
                    return Err(no_statement(&name.name));
                }
                Some(_) => "DEALLOCATE".into(),
                None => {
                    self.statements.clear();
                    "DEALLOCATE ALL".into()
                }
            },
            Utility::Discard(target) => self.discard(*target).await?,
            Utility::Checkpoint => {
                self.checkpoint().await?;
                "CHECKPOINT".into()
            }
            Utility::Listen(channel) => {
                self.queue_listen(ListenAction::Listen(channel.name.clone()))?;
                "LISTEN".into()
            }
            Utility::Unlisten(channel) => {
                let change = channel
                    .as_ref()
                    .map_or(ListenAction::UnlistenAll, |name| ListenAction::Unlisten(name.name.clone()));
                self.queue_listen(change)?;
                "UNLISTEN".into()
            }
            Utility::Notify(message) => {
                self.queue_notify(message.clone())?;
                "NOTIFY".into()
            }
            Utility::Declare { declare, plan } => {
                self.declare_cursor(
                    declare,
                    plan,
                    &StatementToRun { compiled: Some(compiled.clone()), ..work },
                    sink,
                )
                .await?;
                "DECLARE CURSOR".into()
            }
            Utility::Fetch(fetch) => {
                let rows = self.fetch(fetch, &work, simple, sink).await?;
                Box::pin(self.apply_effects()).await?;
                format!("{} {rows}", if fetch.is_move { "MOVE" } else { "FETCH" })
            }
            Utility::Close(name) => {
                self.cursors.close(name.as_ref().map(|name| name.name.as_str()))?;
                if name.is_none() { "CLOSE CURSOR ALL".into() } else { "CLOSE CURSOR".into() }
            }
            Utility::Do(_) | Utility::Call { .. } => {
                let is_multi_statement = simple && self.batch.is_multi_statement;
                if let Some((columns, row)) =
                    self.run_procedure(utility, &work.params, is_multi_statement, sink).await?
                {
                    if simple {
                        sink.row_description(&columns, &[]);
                    }
                    sink.set_text_context(&self.derived().text);
                    sink.row(&row, &columns, &work.formats);
                    sink.check_rows()?;
                }
                if matches!(utility, Utility::Do(_)) { "DO".into() } else { "CALL".into() }
            }
            Utility::LockTable(lock) => {
                if !self.in_block() {
                    return Err(SqlError::new(
                        SqlState::NO_ACTIVE_TRANSACTION,
                        "LOCK TABLE can only be used in transaction blocks",
                    ));
                }
                self.run_lock_table(lock).await?;
                "LOCK TABLE".into()
            }
            Utility::Vacuum(_) | Utility::Analyze(_) if self.node.offline_notice().is_some() => {
                let what = if matches!(utility, Utility::Vacuum(_)) { "VACUUM" } else { "ANALYZE" };
                let message = format!("cannot execute {what} during recovery");
                return Err(SqlError::new(SqlState::READ_ONLY_TRANSACTION, message));
            }
            Utility::Vacuum(vacuum) => {
                self.vacuum(vacuum, sink).await?;
                "VACUUM".into()
            }
            Utility::Analyze(analyze) => {
                self.analyze(analyze, sink).await?;
                "ANALYZE".into()
            }
            Utility::CreateIndex(index) if index.concurrently => {
                self.check_not_in_block("CREATE INDEX CONCURRENTLY")?;
                self.run_ddl(utility, sink).await?
            }
            Utility::DropIndex(drop) if drop.concurrently => {
                self.check_not_in_block("DROP INDEX CONCURRENTLY")?;
                if drop.names.len() > 1 || drop.cascade {
                    let what = if drop.cascade { "CASCADE" } else { "dropping multiple objects" };
                    let message = format!("DROP INDEX CONCURRENTLY does not support {what}");
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
                }
                self.run_ddl(utility, sink).await?
            }
            Utility::Role(statement) if matches!(**statement, RoleStatement::System(_)) => {
                self.check_not_in_block(ddl_command_tag(utility))?;
                self.run_ddl(utility, sink).await?
            }
            Utility::CreateDatabase(_) | Utility::DropDatabase(_) => {
                self.check_not_in_block(ddl_command_tag(utility))?;
                self.run_ddl(utility, sink).await?
            }
            Utility::Reindex(reindex)
                if !matches!(reindex.target, ReindexTarget::Index | ReindexTarget::Table) =>
            {
                self.reindex_all(reindex, sink).await?;
                "REINDEX".into()
            }
            Utility::Reindex(reindex) if reindex.concurrently => {
                self.check_not_in_block("REINDEX CONCURRENTLY")?;
                self.run_ddl(utility, sink).await?
            }
            Utility::AlterTable(alter) if is_concurrent_detach(alter) => {
                self.check_not_in_block("ALTER TABLE ... DETACH CONCURRENTLY")?;
                Box::pin(self.run_ddl_with_rebind(compiled, &work, sink)).await?
            }
            Utility::CreateSchema(new) => Box::pin(self.create_schema(utility, new, sink)).await?,
            Utility::CreateExtension(_)
            | Utility::AlterExtension(_)
            | Utility::DropExtension(_)
            | Utility::AlterSchema(_)
            | Utility::DropSchema(_)
            | Utility::AlterDatabase(_)
            | Utility::EventTrigger(_)
            | Utility::AlterLargeObject(_)
            | Utility::GrantRights(_)
            | Utility::DefaultRights(_)
            | Utility::Comment(_)
            | Utility::Owned(_)
            | Utility::CreateTable(_)
            | Utility::DropTable(_)
            | Utility::CreateView(_)
            | Utility::DropView(_)
            | Utility::DropMaterializedView(_)
            | Utility::RefreshView(_)
            | Utility::CreateIndex(_)
            | Utility::DropIndex(_)
            | Utility::CreateSequence(_)
            | Utility::AlterSequence(_)
            | Utility::DropSequence(_)
            | Utility::CreateType { .. }
            | Utility::AlterType(_)
            | Utility::DropType(_)
            | Utility::CreateDomain { .. }
            | Utility::DropDomain(_)
            | Utility::CreateRoutine(_)
            | Utility::AlterRoutine { .. }
            | Utility::DropRoutine { .. }
            | Utility::CreateAggregate(_)
            | Utility::CreateOperator(_)
            | Utility::AlterOperator(_)
            | Utility::DropOperator(_)
            | Utility::CreateCast(_)
            | Utility::DropCast(_)
            | Utility::CreateTrigger(_)
            | Utility::DropTrigger(_)
            | Utility::CreateRule(..)
            | Utility::DropRule(_)
            | Utility::RenameMember(_)
            | Utility::DropAbsent(_)
            | Utility::CreatePolicy(_)
            | Utility::AlterPolicy(_)
            | Utility::DropPolicy(_)
            | Utility::Truncate(_)
            | Utility::Reindex(_)
            | Utility::AlterTable(_)
            | Utility::Role(_) => Box::pin(self.run_ddl_with_rebind(compiled, &work, sink)).await?,
        })
    }

    /// Executes COMMIT or ROLLBACK.
    async fn end_transaction(
        &mut self,
        sink: &mut dyn ResultSink,
        chain: bool,
        roll_back: bool,
    ) -> Result<()> {
        if self.txn.as_ref().is_none_or(|t| !t.explicit) {
            if chain {
                let word = if roll_back { "ROLLBACK" } else { "COMMIT" };
                return Err(SqlError::new(
                    SqlState::NO_ACTIVE_TRANSACTION,
                    format!("{word} AND CHAIN can only be used in transaction blocks"),
                ));
            }
            let warning =
                SqlError::new(SqlState::NO_ACTIVE_TRANSACTION, "there is no transaction in progress");
            self.send_notice(Severity::Warning, &warning, sink);
        }
        let modes = self.txn.as_ref().map(|txn| TransactionModes::from(txn.modes));
        if roll_back {
            self.rollback().await;
        } else {
            self.try_commit(self.defers_post_commit && !chain && self.batch.is_done()).await?;
        }
        match modes {
            // AND CHAIN: the next transaction has the same modes.
            Some(modes) if chain => {
                self.begin(&modes, sink).await?;
                // The journal has no BEGIN for this transaction, so it cannot be retried.
                self.journal.disable();
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Executes CHECKPOINT: flushes the store, so that a restart of this node need not replay the
    /// earlier log.
    async fn checkpoint(&mut self) -> Result<()> {
        let view = self.derived().view.clone();
        let current = &view.acting.current;
        if !current.is_superuser && !self.current_catalog().roles.inherits(current.id, oids::CHECKPOINT) {
            return Err(permission_denied(
                "must be superuser or have privileges of pg_checkpoint to do CHECKPOINT",
            ));
        }
        if self.node.offline_notice().is_some() {
            return Err(read_only_error("CHECKPOINT"));
        }
        let flushed = Box::pin(self.node.db().store().flush()).await;
        flushed.map_err(|error| {
            SqlError::new(SqlState(*b"58030"), format!("could not flush the store: {error}"))
        })
    }

    async fn discard(&mut self, target: DiscardTarget) -> Result<String> {
        Ok(match target {
            DiscardTarget::All => {
                self.check_not_in_block("DISCARD ALL")?;
                self.portals.clear();
                self.cursors.clear();
                self.statements.clear();
                self.set("session_authorization", None, false).await?;
                self.reset_all();
                self.advisory.lock().await.unlock_all();
                self.release_xact_advisory(0).await;
                *self.effects.lock() = Default::default();
                Box::pin(self.discard_temporary()).await?;
                if self.listener.is_listening() {
                    self.queue_listen(ListenAction::UnlistenAll)?;
                }
                "DISCARD ALL".into()
            }
            DiscardTarget::Plans => "DISCARD PLANS".into(),
            DiscardTarget::Sequences => {
                let mut effects = self.effects.lock();
                let numbers = effects.counters_mut();
                (numbers.currval, numbers.last) = (Arc::default(), None);
                effects.sequences.discard_cached();
                "DISCARD SEQUENCES".into()
            }
            DiscardTarget::Temp => {
                Box::pin(self.discard_temporary()).await?;
                "DISCARD TEMP".into()
            }
        })
    }

    /// Returns the memory and temporary file limits for a statement.
    pub(super) fn memory(&self) -> MemoryAccount {
        let limit = u64::try_from(self.settings.number("temp_file_limit")).map_or(u64::MAX, |kb| kb * 1024);
        MemoryAccount::new((self.settings.number("work_mem") as usize).saturating_mul(1024))
            .with_temp_files(self.temp_space.clone(), limit)
    }

    /// Executes EXPLAIN and returns its output lines.
    async fn explain(
        &mut self,
        planned: &PlannedStatement,
        options: ExplainOptions,
        params: &Arc<[Datum]>,
    ) -> Result<Vec<String>> {
        let executed;
        let (plan, params) = match planned {
            PlannedStatement::Query(plan) => (plan, params.clone()),
            PlannedStatement::Utility(utility) => {
                let Utility::Execute(execute) = &**utility else {
                    // PostgreSQL would run the statement.
                    if options.analyze
                        && (planned.query().is_some()
                            || matches!(**utility, Utility::CreateTableAsExecute(..)))
                    {
                        return Err(SqlError::unsupported("EXPLAIN ANALYZE of a utility statement"));
                    }
                    return Ok(vec!["Utility statements have no plan structure".into()]);
                };
                let (prepared, compiled) = self.resolve_execute(execute).await?;
                let params = self.execute_arguments(execute, &compiled, &prepared.types).await?;
                executed = self.choose_plan(&compiled, &prepared, &params);
                let PlannedStatement::Query(plan) = &executed.planned else {
                    unreachable!("only queries are executed")
                };
                (plan, params)
            }
        };
        if !options.analyze {
            return Ok(match options.document {
                Some(format) => {
                    vec![interrupt::catch(|| Ok(explain_document(plan, format, options, None, None)))?]
                }
                None => interrupt::catch(|| Ok(explain(plan, options, None)))?,
            });
        }
        let clock = self.node.db().store().env().clock.clone();
        let start = clock.monotonic_nanos();
        let meters = ExecState::instrumented(count_nodes(&plan.root));
        let executable = Executable::new(plan)?;
        self.ensure_transaction();
        let version = self.derived().version;
        if !self.lock_tables(&executable, version, true).await? {
            return Err(SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                "a table was changed concurrently; retry the statement",
            ));
        }
        let mut eval = self.eval_context(params, plan.slots);
        let memory = self.memory();
        let mut operator = executable.root.open(&meters);
        let txn = self.txn.as_deref_mut().expect("just opened");
        txn.txn.begin_statement().await?;
        while self.next_batch(&executable, &mut *operator, &mut eval, &memory).await?.is_some() {}
        self.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
        let millis = (clock.monotonic_nanos() - start) as f64 / 1e6;
        if let Some(format) = options.document {
            let millis = options.summary.then_some(millis);
            return Ok(vec![interrupt::catch(|| {
                Ok(explain_document(plan, format, options, Some(&meters.node_stats()), millis))
            })?]);
        }
        let mut lines = interrupt::catch(|| Ok(explain(plan, options, Some(&meters.node_stats()))))?;
        if options.summary {
            lines.push(format!("Execution Time: {millis:.3} ms"));
        }
        Ok(lines)
    }

    /// Runs a DDL statement, and binds it again if an object that it references changed before it
    /// was locked. This happens with `pg_restore -j`, for example.
    async fn run_ddl_with_rebind(
        &mut self,
        compiled: &Arc<Compiled>,
        work: &StatementToRun,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        let (mut compiled, mut tries) = (compiled.clone(), 0);
        loop {
            let utility = utility_of(&compiled).expect("rebinding keeps it a utility statement");
            let outcome = if matches!(utility, Utility::CreateTable(_)) {
                let inputs = QueryInputs { params: work.params.clone(), ..QueryInputs::default() };
                Box::pin(self.run_blocking_ddl(utility, &inputs, sink)).await
            } else {
                self.run_ddl(utility, sink).await
            };
            match outcome {
                // The changed object is locked now, so the next attempt makes progress.
                Err(error)
                    if error.fields().stale && tries < MAX_REBINDS && !self.routines.is_unrepeatable() =>
                {
                    tries += 1
                }
                outcome => return outcome,
            }
            let types = compiled.parameter_types().to_vec();
            compiled = self.compile_with_types(&work.statement, &types).await?;
        }
    }

    /// Runs a DDL statement, concurrent or not, and returns its command tag.
    pub(super) async fn run_ddl(&mut self, utility: &Utility, sink: &mut dyn ResultSink) -> Result<String> {
        if is_concurrent_ddl(utility) {
            return Box::pin(self.run_concurrent_ddl(utility, sink)).await;
        }
        self.run_blocking_ddl(utility, &QueryInputs::default(), sink).await
    }

    /// Runs a DDL statement that queues for its locks as usual. Retries it after conflicts if
    /// possible.
    pub(super) async fn run_blocking_ddl(
        &mut self,
        utility: &Utility,
        inputs: &QueryInputs,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        self.ensure_transaction();
        if self.txn.as_ref().is_some_and(|t| t.options.read_only) {
            return Err(read_only_error(ddl_command_tag(utility)));
        }
        self.node.refresh_catalog(&self.cancel).await?;
        // The catalog is current, so the types of statements prepared against it were correct
        // before this change.
        let version = self.derived().version;
        self.statements.confirm(version);
        self.begin_outermost().await;
        let (mut tries, mark) = (0, sink.mark());
        // Concurrent DDL sets its own lock timeout, which must survive a retry whatever the
        // settings say.
        let lock_timeout = self.txn.as_deref().and_then(|txn| txn.options.lock_timeout);
        loop {
            // The statement can fail after changing the catalog, for example while CREATE TABLE AS
            // fills the table.
            self.save_statement_start();
            let error = match self.try_schema_change(utility, inputs, sink).await {
                Ok(tag) => {
                    self.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
                    Box::pin(self.apply_effects()).await?;
                    return Ok(tag);
                }
                Err(error) => error,
            };
            if !self.can_retry_statement(&error, tries) || !sink.rewind(mark) {
                // In a nested statement the effects belong to the enclosing one, which may
                // continue.
                if !self.routines.is_nested() {
                    Box::pin(self.discard_effects()).await;
                }
                return Err(error);
            }
            tries += 1;
            Box::pin(self.undo_statement(&error, tries)).await?;
            let txn = self.txn.as_deref_mut().expect("the statement ran in a transaction");
            txn.options.lock_timeout = lock_timeout;
            txn.txn.set_lock_timeout(lock_timeout);
            if txn.is_untouched() {
                self.restart_transaction().await;
            } else if txn.txn.restart_statement().await.is_err() {
                return Err(error);
            }
        }
    }

    pub(super) fn ddl_environment(&mut self) -> DdlEnvironment {
        let view = self.derived().view.clone();
        let eval = self.eval_context(Arc::new([]), 0);
        let memory = (self.settings.number("maintenance_work_mem") as usize).saturating_mul(1024);
        DdlEnvironment { database: self.database.id, view, eval, memory }
    }

    fn send_ddl_notices(&self, notices: &[SqlError], sink: &mut dyn ResultSink) {
        for notice in notices {
            // Warnings about values or syntax carry the SQLSTATE of the corresponding error.
            let is_warning =
                matches!(&notice.state().0[..2], b"01" | b"22") || notice.state() == SqlState::SYNTAX_ERROR;
            self.send_notice(if is_warning { Severity::Warning } else { Severity::Notice }, notice, sink);
        }
    }

    async fn try_schema_change(
        &mut self,
        utility: &Utility,
        inputs: &QueryInputs,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        // One statement covers the triggers and the query that fills a table, so a retry repeats
        // all of it.
        self.txn.as_deref_mut().expect("the caller opened one").txn.begin_statement().await?;
        // Check first: after a rewrite it would be impossible to tell that a temporary table had
        // been collected.
        Box::pin(self.verify_temp_lock()).await?;
        if let Utility::Truncate(truncate) = utility {
            self.fire_truncate(truncate, TriggerTiming::Before).await?;
        }
        if creates_temporary(utility) {
            Box::pin(self.begin_temporary()).await?;
        }
        if self.catalog_for_event_triggers(utility).is_some() {
            Box::pin(self.fire_event(CommandEvent::Start, ddl_command_tag(utility), Vec::new())).await?;
        }
        let before_event = self.catalog_for_event_triggers(utility);
        let text = self.derived().text.clone();
        let ddl_env = self.ddl_environment();
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        let (saved, isolation) = (txn.changes.clone(), txn.options.isolation);
        txn.txn.begin_substatement();
        // `Ddl` takes the transaction. The session gets it back only while it runs user-defined
        // functions for the statement.
        let node = self.node.clone();
        let (mut borrowed_txn, mut changes) =
            (node.db().begin(TxnOptions::default()), SchemaChanges::default());
        self.swap_txn_and_changes(&mut borrowed_txn, &mut changes);
        let mut ddl =
            ddl_env.ddl_in(&node, &mut borrowed_txn, &mut changes, isolation, ddl_command_tag(utility));
        ddl.session = Some(Mutex::new(&mut *self));
        ddl.strength = ddl_lock_strength(utility);
        let (mut created, mut refreshed) = (None, None);
        let outcome = match utility {
            Utility::CreateTable(new) => ddl.create_table(new).await.map(|table| {
                created = table.zip(new.query.clone()).filter(|_| !new.no_data);
            }),
            Utility::DropTable(drop) => ddl.drop_relations(drop, RelationKind::Table).await,
            Utility::CreateView(new) => ddl.create_view(new).await,
            Utility::DropView(drop) => ddl.drop_relations(drop, RelationKind::View).await,
            Utility::DropMaterializedView(drop) => {
                ddl.drop_relations(drop, RelationKind::MaterializedView).await
            }
            Utility::RefreshView(refresh) => ddl.refresh_view(refresh).await.map(|view| refreshed = view),
            Utility::CreateIndex(new) => ddl.create_index(new).await,
            Utility::DropIndex(drop) => ddl.drop_indexes(drop).await,
            Utility::CreateSequence(new) => ddl.create_sequence(new).await,
            Utility::AlterSequence(alter) => ddl.alter_sequence(alter).await,
            Utility::DropSequence(drop) => ddl.drop_relations(drop, RelationKind::Sequence).await,
            Utility::CreateType { new, fields } => ddl.create_type(new, fields).await,
            Utility::AlterType(alter) => ddl.alter_type(alter).await,
            Utility::DropType(drop) => ddl.drop_types(drop, false).await,
            Utility::CreateDomain { name, domain } => ddl.create_domain(name, domain).await,
            Utility::DropDomain(drop) => ddl.drop_types(drop, true).await,
            Utility::CreateExtension(create) => ddl.create_extension(create).await,
            Utility::AlterExtension(alter) => ddl.alter_extension(alter).await,
            Utility::DropExtension(drop) => ddl.drop_extension(drop).await,
            Utility::CreateSchema(new) => ddl.create_schema(new).await,
            Utility::AlterSchema(alter) => ddl.alter_schema(alter).await,
            Utility::DropSchema(drop) => ddl.drop_schemas(drop).await,
            Utility::CreateDatabase(new) => ddl.create_database(new).await,
            Utility::AlterDatabase(alter) => ddl.alter_database(alter).await,
            Utility::EventTrigger(statement) => ddl.change_event_triggers(statement).await,
            Utility::AlterLargeObject(alter) => ddl.alter_large_object(alter).await,
            Utility::DropDatabase(drop) => ddl.drop_database(drop).await,
            Utility::GrantRights(grant) => ddl.grant_privileges(grant).await,
            Utility::DefaultRights(alter) => ddl.alter_default_privileges(alter).await,
            Utility::Comment(comment) => ddl.comment(comment).await,
            Utility::Owned(owned) => ddl.change_owned(owned).await,
            Utility::CreateRoutine(new) => ddl.create_routine(new).await,
            Utility::AlterRoutine { alter, signature } => {
                ddl.alter_routine(alter, signature.as_deref()).await
            }
            Utility::DropRoutine { drop, signatures } => ddl.drop_routines(drop, signatures).await,
            Utility::CreateAggregate(create) => ddl.create_aggregate(create).await,
            Utility::CreateOperator(create) => ddl.create_operator(create).await,
            Utility::AlterOperator(alter) => ddl.alter_operator(alter).await,
            Utility::DropOperator(drop) => ddl.drop_operators(drop).await,
            Utility::CreateCast(create) => ddl.create_cast(create).await,
            Utility::DropCast(drop) => ddl.drop_cast(drop).await,
            Utility::CreateTrigger(new) => ddl.create_trigger(new).await,
            Utility::DropTrigger(drop) => ddl.drop_trigger(drop).await,
            Utility::CreateRule(new) => ddl.create_rule(new).await,
            Utility::DropRule(drop) => ddl.drop_rule(drop).await,
            Utility::RenameMember(rename) => ddl.rename_member(rename).await,
            Utility::DropAbsent(drop) => ddl.drop_unsupported(drop),
            Utility::CreatePolicy(create) => ddl.create_policy(create).await,
            Utility::AlterPolicy(alter) => ddl.alter_policy(alter).await,
            Utility::DropPolicy(drop) => ddl.drop_policy(drop).await,
            Utility::Truncate(truncate) => ddl.truncate(truncate).await,
            Utility::Reindex(reindex) => ddl.reindex(reindex).await,
            Utility::Role(statement) => ddl.change_roles(statement, &text).await,
            Utility::AlterTable(alter) => ddl.alter_table(alter).await,
            _ => Err(SqlError::new(SqlState::INTERNAL, "not a schema change")),
        };
        let notices = ddl.notices;
        self.swap_txn_and_changes(&mut borrowed_txn, &mut changes);
        let txn = self.txn.as_deref_mut().expect("the statement ran in a transaction");
        if let Err(error) = outcome {
            // Discard the descriptor changes of the failed statement.
            let building = std::mem::take(&mut txn.changes.building);
            let count = txn.changes.count + 1;
            txn.changes = saved;
            (txn.changes.building, txn.changes.count) = (building, count);
            if !error.fields().retryable && !error.fields().stale {
                self.send_ddl_notices(&notices, sink);
            }
            return Err(error);
        }
        self.send_ddl_notices(&notices, sink);
        if let Utility::Truncate(truncate) = utility {
            self.fire_truncate(truncate, TriggerTiming::After).await?;
        }
        if let Some(view) = refreshed {
            Box::pin(self.fill_view(&view, None)).await?;
        }
        let tag = match created {
            None => ddl_command_tag(utility).to_owned(),
            Some((table, query)) => {
                let rows = match table.kind {
                    RelationKind::MaterializedView => Box::pin(self.fill_view(&table, Some(query))).await?,
                    _ => self.fill_table(&table, &query, inputs).await?,
                };
                format!("SELECT {rows}")
            }
        };
        if let Some(before) = before_event {
            Box::pin(self.fire_ddl_end_triggers(utility, &before)).await?;
        }
        Ok(tag)
    }

    /// Fills a materialized view from `query`, if it was just created, or else from its stored
    /// query. Functions in the query run as the view's owner, and their changes to settings are
    /// undone afterwards.
    async fn fill_view(&mut self, view: &Arc<TableDesc>, query: Option<Arc<QueryPlan>>) -> Result<u64> {
        let (saved, caller) = (self.settings.save(), self.switch_role(view.owner));
        let was_restricted = std::mem::replace(&mut self.effects.lock().is_restricted, true);
        let filled = match query {
            Some(query) => self.fill_table(view, &query, &QueryInputs::default()).await,
            None => self.refill_view(view).await,
        };
        let filled = match filled {
            Ok(rows) => self.apply_effects().await.map(|()| rows),
            Err(error) => {
                self.discard_effects().await;
                Err(error)
            }
        };
        self.effects.lock().is_restricted = was_restricted;
        self.restore_role(caller);
        self.settings.restore(&saved);
        self.sync_txn_settings();
        filled
    }

    async fn refill_view(&mut self, view: &Arc<TableDesc>) -> Result<u64> {
        let settings = self.plan_settings();
        let reader = self.derived().view.catalog.clone();
        let reader = CatalogView { catalog: reader, search_path: Arc::new([]) };
        let query = plan_view(view, &reader, &settings)?;
        self.check_privileges(&query.required_privileges)?;
        self.fill_table(view, &query, &QueryInputs::default()).await
    }

    /// Fires the TRUNCATE triggers with the given timing.
    async fn fire_truncate(&mut self, truncate: &Truncate, timing: TriggerTiming) -> Result<()> {
        // If a table does not exist, TRUNCATE itself reports the error.
        let view = self.derived().view.clone();
        let view = CatalogView { catalog: view.catalog.clone(), search_path: view.search_path.clone() };
        let named = truncate.tables.iter().map(|name| view.table(name.schema.as_deref(), &name.name));
        let Some(tables) = named.collect::<Option<Vec<_>>>() else { return Ok(()) };
        // A role that may not truncate the tables must not fire their triggers.
        let mut required = RequiredPrivileges::default();
        tables.iter().for_each(|table| required.add(0, table.id, Privileges::TRUNCATE));
        self.check_privileges(&required)?;
        let is_replica = self.settings.is_replica();
        for table in tables {
            let is_for =
                |t: &&TriggerDesc| t.on_truncate && t.timing == timing && t.enabled.fires(is_replica);
            for trigger in table.triggers.iter().filter(is_for) {
                let txn = self.txn.as_deref_mut().expect("the caller opened one");
                txn.txn.begin_substatement();
                let (event, tables) = (TriggerOp::Truncate, Vec::new());
                self.fire_trigger(TriggerCall {
                    table: &table,
                    trigger,
                    event,
                    old: None,
                    new: None,
                    tables,
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Starts COPY FROM, or runs COPY TO.
    async fn copy(&mut self, copy: &BoundCopy, sink: &mut dyn ResultSink, last: bool) -> Result<Outcome> {
        let options = copy::ResolvedCopyOptions::new(
            &copy.options,
            matches!(copy.target, CopyTarget::From { .. }),
            self.settings.encoding(),
        )?;
        self.ensure_transaction();
        match &copy.target {
            CopyTarget::From {
                table,
                columns,
                defaults,
                domain_checks,
                filter,
                constraints,
                has_row_security,
            } => {
                let mut required = RequiredPrivileges::default();
                columns.iter().for_each(|position| {
                    required.add_column(0, (table.id, table.columns[*position].attnum), Privileges::INSERT);
                });
                constraints.require_function_privileges(std::slice::from_ref(table), &mut required);
                let values = defaults.iter().chain(domain_checks).map(|(_, value)| value).chain(filter);
                values.for_each(|value| required.add_functions(0, value));
                self.check_privileges(&required)?;
                if *has_row_security {
                    let message = "COPY FROM not supported with row-level security";
                    return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message)
                        .hint("Use INSERT statements instead."));
                }
                if self.txn.as_ref().is_some_and(|t| t.options.read_only) {
                    return Err(read_only_error("COPY FROM"));
                }
                Box::pin(self.verify_temp_lock()).await?;
                self.lock_for_copy(table).await?;
                for other in constraints.used_tables().filter(|other| other.id != table.id) {
                    self.lock_for_copy(other).await?;
                }
                let eval = self.eval_context(Arc::new([]), 0);
                let isolation = self.txn.as_ref().expect("just opened").options.isolation;
                let count = columns.len();
                let format = options.wire_format();
                let mut copy = CopyIn::new(
                    table.clone(),
                    columns.clone(),
                    [defaults, domain_checks],
                    filter.as_ref(),
                    constraints,
                    options,
                    (eval, self.memory(), isolation, self.cancel.clone()),
                )?;
                copy.is_last_statement = last;
                let txn = self.txn.as_deref_mut().expect("just opened");
                txn.txn.begin_statement().await?;
                // Bulk loading requires that no portal or cursor is open, because they must not see
                // the rows. Under REPEATABLE READ the transaction could not take the indexes off
                // the garbage list, which changes after its snapshot.
                if !copy.has_deferred_checks()
                    && !copy.calls_routines()
                    && txn.options.isolation != Isolation::RepeatableRead
                    && self.portals.is_empty()
                    && self.cursors.read_points().next().is_none()
                    && ranges::can_bulk_load(self.node.db(), table, copy.has_unique_keys())
                    && txn.has_created_storage(table, &self.node.catalog())
                {
                    let filling =
                        begin_filling(self.node.env(), &mut txn.txn, &mut txn.changes, table).await?;
                    copy.set_loader(filling);
                }
                self.copy = Some(Box::new(copy));
                sink.copy_in(count, format);
                Ok(Outcome::CopyIn)
            }
            CopyTarget::To(plan) => {
                let rows = self.copy_out(plan, options, sink).await?;
                Box::pin(self.apply_effects()).await?;
                if last && self.txn.as_ref().is_some_and(|t| !t.explicit) {
                    self.commit().await?;
                }
                sink.complete(&format!("COPY {rows}"));
                Ok(Outcome::Done)
            }
        }
    }

    /// Locks a table that COPY FROM uses. Fails if it changed after the statement was bound.
    async fn lock_for_copy(&mut self, table: &Arc<TableDesc>) -> Result<()> {
        let node = self.node.clone();
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.lock_relation(table.id, LockStrength::RowExclusive).await?;
        node.refresh_catalog_for(&txn.txn).await?;
        let catalog = txn.changes.apply(&node.catalog());
        if catalog.table(table.id).is_none_or(|now| now.version != table.version) {
            return Err(SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                format!("table \"{}\" was changed concurrently; retry the statement", table.name),
            ));
        }
        if table.layout_changed_at > txn.txn.read_ts().await? {
            txn.txn.refresh_to(table.layout_changed_at).await?;
        }
        Ok(())
    }

    async fn copy_out(
        &mut self,
        plan: &Arc<QueryPlan>,
        options: copy::ResolvedCopyOptions,
        sink: &mut dyn ResultSink,
    ) -> Result<u64> {
        let executable = Executable::new(plan)?;
        // COPY TO is never retried, so fix the snapshot up front.
        self.fix_first_snapshot(&executable);
        let version = self.derived().version;
        if !self.lock_tables(&executable, version, true).await? {
            return Err(SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                "a table was changed concurrently; retry the statement",
            ));
        }
        let mut eval = self.eval_context(Arc::new([]), plan.slots);
        let text = eval.text.clone();
        let memory = self.memory();
        let mut operator = executable.root.open(&ExecState::default());
        let txn = self.txn.as_deref_mut().expect("the caller opened one");
        txn.txn.begin_statement().await?;
        let format = options.wire_format();
        let mut writer = copy::CopyWriter::new(options, &plan.columns)?;
        sink.copy_out(plan.columns.len(), format);
        let (mut line, mut row) = (Vec::new(), Vec::new());
        // Send the header in the same message as the first row, as clients expect for the binary
        // format.
        writer.begin(&plan.columns, &mut line)?;
        let mut rows = 0;
        while let Some(batch) = self.next_batch(&executable, &mut *operator, &mut eval, &memory).await? {
            for i in 0..batch.len() {
                let index = batch.physical(i);
                row.clear();
                row.extend(batch.columns.iter().map(|c| c.get(index)));
                writer.row(&row, &plan.columns, &text, &mut line)?;
                sink.copy_data(&line);
                line.clear();
                rows += 1;
            }
            if sink.is_full() {
                sink.flush().await?;
            }
        }
        self.txn.as_deref_mut().expect("the statement ran in a transaction").statements += 1;
        writer.end(&mut line);
        if !line.is_empty() {
            sink.copy_data(&line);
        }
        sink.copy_done();
        Ok(rows)
    }

    /// Processes a chunk of COPY FROM data.
    pub(super) async fn copy_chunk(&mut self, data: &[u8]) -> Result<()> {
        if self.copy.as_ref().is_some_and(|copy| copy.calls_routines()) {
            return Box::pin(self.copy_with_routines(Some(data))).await;
        }
        let (Some(copy), Some(txn)) = (self.copy.as_deref_mut(), self.txn.as_deref_mut()) else {
            return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, "COPY data without COPY"));
        };
        copy.push(self.node.env(), &mut txn.txn, data).await
    }

    /// Processes a chunk of COPY FROM data, or the end if `data` is `None`, when the rows invoke
    /// user-defined routines.
    async fn copy_with_routines(&mut self, data: Option<&[u8]>) -> Result<()> {
        let mut copy = self.copy.take().expect("a COPY is in progress");
        let (mut eval, memory) = (copy.context(), self.memory());
        let mut step = CopyChunkOperator { copy: &mut copy, data };
        let done = self.next_batch_with_routines(&mut step, &mut eval, &memory).await;
        self.copy = Some(copy);
        done.map(|_| ())
    }

    /// Finishes COPY FROM and runs the rest of the query string.
    pub(super) async fn copy_finish(&mut self, sink: &mut dyn ResultSink) -> Result<Outcome> {
        let calls = self.copy.as_ref().is_some_and(|copy| copy.calls_routines());
        if calls {
            Box::pin(self.copy_with_routines(None)).await?;
        }
        let (Some(copy), Some(txn)) = (self.copy.as_deref_mut(), self.txn.as_deref_mut()) else {
            return Err(SqlError::new(SqlState::PROTOCOL_VIOLATION, "COPY end without COPY"));
        };
        if !calls {
            copy.finish(self.node.env(), &mut txn.txn).await?;
        }
        let (rows, last) = (copy.rows(), copy.is_last_statement);
        txn.statements += 1;
        self.copy = None;
        Box::pin(self.apply_effects()).await?;
        if last && !self.txn.as_ref().is_some_and(|t| t.explicit) {
            self.commit().await?;
        }
        sink.complete(&format!("COPY {rows}"));
        // In the extended protocol, Sync commits.
        if self.batch.is_done() { Ok(Outcome::Done) } else { self.run_pending_statements(sink).await }
    }
}

/// Returns whether a statement commits immediately instead of waiting for Sync.
fn commits_at_once(utility: &Utility) -> bool {
    match utility {
        Utility::CreateDatabase(_) | Utility::DropDatabase(_) | Utility::Discard(DiscardTarget::All) => true,
        Utility::Reindex(reindex) => reindex.concurrently,
        _ => false,
    }
}

/// If the statement has a lasting effect on the session, and so is forbidden in a
/// security-restricted operation, returns its description for the error message.
fn restricted_action(utility: &Utility) -> Option<&'static str> {
    Some(match utility {
        Utility::Declare { declare, .. } if declare.hold => "create a cursor WITH HOLD",
        Utility::Close(_) => "execute CLOSE",
        Utility::Prepare { .. } => "execute PREPARE",
        Utility::Deallocate(_) => "execute DEALLOCATE",
        Utility::Listen(_) => "execute LISTEN",
        Utility::Unlisten(_) => "execute UNLISTEN",
        Utility::Discard(_) => "execute DISCARD",
        _ => return None,
    })
}

/// Returns whether the statement explicitly creates a temporary object. Objects that are temporary
/// by dependency need no check, because a temporary object must already exist.
fn creates_temporary(utility: &Utility) -> bool {
    let (is_declared, name) = match utility {
        Utility::CreateTable(new) => (new.temporary, &new.name),
        Utility::CreateView(new) => (new.temporary, &new.name),
        Utility::CreateSequence(new) => (new.temporary, &new.name),
        Utility::CreateRoutine(new) => (false, &new.name),
        Utility::CreateAggregate(new) => (false, &new.name),
        _ => return false,
    };
    is_declared || name.schema.as_deref() == Some("pg_temp")
}

/// The session state that a DDL statement needs.
pub(super) struct DdlEnvironment {
    database: Oid,
    view: Arc<SessionContext>,
    eval: EvalContext,
    memory: usize,
}

impl DdlEnvironment {
    /// Builds a [`Ddl`] that runs in `txn`.
    pub(super) fn ddl<'a>(
        &'a self,
        node: &'a Arc<SqlNode>,
        txn: &'a mut Transaction,
        verb: &'static str,
    ) -> Ddl<'a> {
        self.ddl_in(node, &mut txn.txn, &mut txn.changes, txn.options.isolation, verb)
    }

    fn ddl_in<'a>(
        &'a self,
        node: &'a Arc<SqlNode>,
        txn: &'a mut Txn,
        changes: &'a mut SchemaChanges,
        isolation: Isolation,
        command: &'static str,
    ) -> Ddl<'a> {
        Ddl {
            node: node.env(),
            sessions: &**node,
            isolation,
            txn,
            changes,
            database: self.database,
            acting: self.view.acting.clone(),
            search_path: self.view.search_path.clone(),
            eval: &self.eval,
            memory: self.memory,
            command,
            strength: LockStrength::SchemaChange,
            notices: Vec::new(),
            session: None,
        }
    }
}

/// Returns whether the catalog must be refreshed before the statement runs. This is the default;
/// only statements known not to need it are exempt.
fn needs_catalog_refresh(utility: &Utility) -> bool {
    match utility {
        // These depend only on session state.
        Utility::Begin(_)
        | Utility::Commit { .. }
        | Utility::Rollback { .. }
        | Utility::Savepoint(_)
        | Utility::Release(_)
        | Utility::RollbackTo(_)
        | Utility::SetTransaction(_)
        | Utility::SetSnapshot(_)
        | Utility::SetSessionCharacteristics(_)
        | Utility::Show(_)
        | Utility::Reset(None)
        | Utility::Deallocate(_)
        | Utility::Fetch(_)
        | Utility::Close(_)
        | Utility::Listen(_)
        | Utility::Unlisten(_)
        | Utility::Notify(_) => false,
        // These refresh the catalog themselves when needed, as do changes of the session's role.
        Utility::Discard(_)
        | Utility::Execute(_)
        | Utility::LockTable(_)
        | Utility::SetConstraints(_)
        | Utility::ShowRanges(_) => false,
        Utility::Set(Set { name, .. }) | Utility::Reset(Some(name)) => {
            !Settings::is_ordinary(name) && !is_identity_setting(name)
        }
        _ => true,
    }
}

/// Returns the lock mode of a DDL statement. It is PostgreSQL's weaker mode if the change does not
/// affect how rows are read.
fn ddl_lock_strength(utility: &Utility) -> LockStrength {
    let of_action = |action: &AlterAction| match action {
        AlterAction::AddConstraint(Constraint::ForeignKey(_)) | AlterAction::SetTriggerState(_) => {
            LockStrength::ShareRowExclusive
        }
        AlterAction::ValidateConstraint(_)
        | AlterAction::SetColumnStorage { storage: ColumnStorage::Statistics(_), .. }
        | AlterAction::SetOptions(_)
        | AlterAction::ResetOptions(_)
        | AlterAction::ClusterOn(_)
        | AlterAction::DetachPartition { concurrently: true, .. } => LockStrength::ShareUpdateExclusive,
        _ => LockStrength::SchemaChange,
    };
    match utility {
        Utility::AlterTable(alter) => {
            alter.actions.iter().map(of_action).max().unwrap_or(LockStrength::SchemaChange)
        }
        Utility::CreateTrigger(_) => LockStrength::ShareRowExclusive,
        Utility::GrantRights(_) | Utility::Comment(_) => LockStrength::ShareUpdateExclusive,
        _ => LockStrength::SchemaChange,
    }
}

/// Returns the command tag of a DDL statement, which errors also use.
pub(super) fn ddl_command_tag(utility: &Utility) -> &'static str {
    match utility {
        Utility::CreateTable(new) if new.view.is_some() => "CREATE MATERIALIZED VIEW",
        Utility::CreateTable(new) if new.query.is_some() => "CREATE TABLE AS",
        Utility::CreateTable(_) => "CREATE TABLE",
        Utility::DropTable(_) => "DROP TABLE",
        Utility::CreateView(_) => "CREATE VIEW",
        Utility::DropView(_) => "DROP VIEW",
        Utility::DropMaterializedView(_) => "DROP MATERIALIZED VIEW",
        Utility::RefreshView(_) => "REFRESH MATERIALIZED VIEW",
        Utility::CreateIndex(_) => "CREATE INDEX",
        Utility::DropIndex(_) => "DROP INDEX",
        Utility::CreateSequence(_) => "CREATE SEQUENCE",
        Utility::AlterSequence(_) => "ALTER SEQUENCE",
        Utility::DropSequence(_) => "DROP SEQUENCE",
        Utility::CreateType { .. } => "CREATE TYPE",
        Utility::AlterType(alter) if alter.is_domain => "ALTER DOMAIN",
        Utility::AlterType(_) => "ALTER TYPE",
        Utility::DropType(_) => "DROP TYPE",
        Utility::CreateDomain { .. } => "CREATE DOMAIN",
        Utility::DropDomain(_) => "DROP DOMAIN",
        Utility::CreateExtension(_) => "CREATE EXTENSION",
        Utility::AlterExtension(_) => "ALTER EXTENSION",
        Utility::DropExtension(_) => "DROP EXTENSION",
        Utility::CreateSchema(_) => "CREATE SCHEMA",
        Utility::AlterSchema(_) => "ALTER SCHEMA",
        Utility::DropSchema(_) => "DROP SCHEMA",
        Utility::CreateDatabase(_) => "CREATE DATABASE",
        Utility::AlterDatabase(_) => "ALTER DATABASE",
        Utility::EventTrigger(statement) => match **statement {
            EventTriggerStatement::Create(_) => "CREATE EVENT TRIGGER",
            EventTriggerStatement::Alter { .. } => "ALTER EVENT TRIGGER",
            EventTriggerStatement::Drop { .. } => "DROP EVENT TRIGGER",
        },
        Utility::AlterLargeObject(_) => "ALTER LARGE OBJECT",
        Utility::DropDatabase(_) => "DROP DATABASE",
        Utility::CreateRoutine(new) if new.routine.is_procedure => "CREATE PROCEDURE",
        Utility::CreateRoutine(_) => "CREATE FUNCTION",
        Utility::AlterRoutine { alter, .. } => match (&alter.change, alter.kind) {
            (RoutineChange::Comment(_), _) => "COMMENT",
            (_, RoutineKind::Function) => "ALTER FUNCTION",
            (_, RoutineKind::Procedure) => "ALTER PROCEDURE",
            (_, RoutineKind::Routine) => "ALTER ROUTINE",
            (_, RoutineKind::Aggregate) => "ALTER AGGREGATE",
        },
        Utility::DropRoutine { drop, .. } => match drop.kind {
            RoutineKind::Function => "DROP FUNCTION",
            RoutineKind::Procedure => "DROP PROCEDURE",
            RoutineKind::Routine => "DROP ROUTINE",
            RoutineKind::Aggregate => "DROP AGGREGATE",
        },
        Utility::CreateAggregate(_) => "CREATE AGGREGATE",
        Utility::CreateOperator(_) => "CREATE OPERATOR",
        Utility::AlterOperator(_) => "ALTER OPERATOR",
        Utility::DropOperator(_) => "DROP OPERATOR",
        Utility::CreateCast(_) => "CREATE CAST",
        Utility::DropCast(_) => "DROP CAST",
        Utility::CreateTrigger(_) => "CREATE TRIGGER",
        Utility::DropTrigger(_) => "DROP TRIGGER",
        Utility::CreateRule(..) => "CREATE RULE",
        Utility::DropRule(_) => "DROP RULE",
        Utility::RenameMember(rename) if rename.is_rule => "ALTER RULE",
        Utility::RenameMember(_) => "ALTER TRIGGER",
        Utility::DropAbsent(drop) => drop.kind.tag,
        Utility::CreatePolicy(_) => "CREATE POLICY",
        Utility::AlterPolicy(_) => "ALTER POLICY",
        Utility::DropPolicy(_) => "DROP POLICY",
        Utility::GrantRights(grant) if grant.is_grant => "GRANT",
        Utility::GrantRights(_) => "REVOKE",
        Utility::DefaultRights(_) => "ALTER DEFAULT PRIVILEGES",
        Utility::Comment(_) => "COMMENT",
        Utility::Owned(owned) if owned.new_owner.is_some() => "REASSIGN OWNED",
        Utility::Owned(_) => "DROP OWNED",
        Utility::Truncate(_) => "TRUNCATE TABLE",
        Utility::Reindex(_) => "REINDEX",
        Utility::AlterTable(alter) => match alter.object_kind {
            AlterObjectKind::Table => "ALTER TABLE",
            AlterObjectKind::Index => "ALTER INDEX",
            AlterObjectKind::View => "ALTER VIEW",
            AlterObjectKind::MaterializedView => "ALTER MATERIALIZED VIEW",
            AlterObjectKind::Cluster => "CLUSTER",
        },
        Utility::Role(statement) => match **statement {
            RoleStatement::Create { .. } => "CREATE ROLE",
            RoleStatement::Alter { .. }
            | RoleStatement::Rename { .. }
            | RoleStatement::Setting { .. }
            | RoleStatement::AlterGroup { .. } => "ALTER ROLE",
            RoleStatement::System(_) => "ALTER SYSTEM",
            RoleStatement::Drop { .. } => "DROP ROLE",
            RoleStatement::Grant(_) => "GRANT ROLE",
            RoleStatement::Revoke(_) => "REVOKE ROLE",
        },
        _ => "this statement",
    }
}

fn count_nodes(node: &cairn_sql_planner::plan::physical::Node) -> usize {
    1 + cairn_sql_planner::plan::physical::children(node).into_iter().map(count_nodes).sum::<usize>()
}
