//! Query execution: runs a compiled plan in the session's transaction and sends its rows.
//!
//! Each attempt ensures that the plan is still valid, usually by locking its tables, and executes
//! it. If the statement loses a conflict before any of its output is sent, it is retried on its
//! own. If that is not possible, [`super::retry`] may retry the whole transaction.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_sql_catalog::descriptor::sequence::set_position;
use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_exec::copy::Format;
use cairn_sql_exec::spill::TempSpace;
use cairn_sql_exec::{ALL_ROWS, Context, MemoryAccount, Operator};
use cairn_sql_expr::{EvalContext, SessionView};
use cairn_sql_parser::parse;
use cairn_sql_planner::plan::{PlannedStatement, QueryKind, QueryPlan};
use cairn_sql_types::batch::Batch;
use cairn_sql_types::{Datum, Oid, TextContext, Type, TypeKind, interrupt, parse_text};
use cairn_txn::shipping::DeclineReason;
use cairn_txn::{Isolation, Read, Savepoint, TxnError, TxnOptions, View};
use parking_lot::Mutex;

use super::commands::context::CommandContext;
use super::commands::current_of::{bind_current_of, current_rows};
use super::commands::set::change_setting;
use super::context::SessionContext;
use super::monitoring::StatementClass;
use super::prepared::footprint::Footprint;
use super::prepared::plan_cache::{Compiled, Executable, PlanKey};
use super::prepared::portal::{PortalState, Prepared, RunningQuery};
use super::retry::{RecordedQuery, RetryAction};
use super::{Outcome, ResultSink, Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Maximum number of retries of a statement or transaction.
pub(super) const MAX_RETRIES: u32 = 40;

/// Options for fetching a query's rows.
#[derive(Clone, Copy)]
pub struct FetchOptions<'a> {
    /// Result formats.
    pub formats: &'a [Format],
    /// Maximum number of rows to return; 0 means all.
    pub max_rows: u32,
    /// The query sees the transaction's own writes up to this point. `None` means all of them.
    pub read_point: Option<Savepoint>,
    /// Send a RowDescription first, for the plan that finally runs.
    pub describe: bool,
    /// Only open the query and return no rows, for a cursor.
    pub open_only: bool,
    /// The query belongs to a portal, and other statements may run before its last row.
    pub is_interleaved: bool,
    /// An implicit transaction commits right after the query.
    pub is_last: bool,
}

impl FetchOptions<'_> {
    /// All rows as text, without a RowDescription.
    pub const PLAIN: FetchOptions<'static> = FetchOptions { describe: false, ..FetchOptions::ALL };

    /// All rows as text, with a RowDescription.
    pub const ALL: FetchOptions<'static> = FetchOptions {
        formats: &[],
        max_rows: 0,
        read_point: None,
        describe: true,
        open_only: false,
        is_interleaved: false,
        is_last: false,
    };
}

/// The state of one attempt of a query.
struct Attempt {
    /// It may assume that its rows are in one shard, and be restarted if they are not.
    may_restart: bool,
    /// The statement has started in the transaction.
    has_begun: bool,
    /// An earlier attempt had a stale plan, so this one locks its tables before it starts.
    locks_first: bool,
}

/// Returns the command name of a query, for error messages.
pub fn query_command_name(plan: &QueryPlan) -> &'static str {
    match plan.kind {
        QueryKind::Select if plan.locks_rows => "SELECT FOR UPDATE",
        QueryKind::Select => "SELECT",
        QueryKind::Insert => "INSERT",
        QueryKind::Update => "UPDATE",
        QueryKind::Delete => "DELETE",
        QueryKind::Merge => "MERGE",
    }
}

/// Builds the error for a statement that a read-only transaction does not allow.
pub fn read_only_error(what: &str) -> SqlError {
    let message = format!("cannot execute {what} in a read-only transaction");
    SqlError::new(SqlState::READ_ONLY_TRANSACTION, message)
}

/// Fails if the node serves a stopped store, which clients see as a server in recovery.
pub fn check_not_in_recovery(node: &SqlNode, what: &str) -> Result<()> {
    if node.offline_notice().is_none() {
        return Ok(());
    }
    Err(SqlError::new(SqlState::READ_ONLY_TRANSACTION, format!("cannot execute {what} during recovery")))
}

pub fn command_tag(kind: QueryKind, rows: u64) -> String {
    let command = match kind {
        QueryKind::Select => "SELECT ",
        QueryKind::Insert => "INSERT 0 ",
        QueryKind::Update => "UPDATE ",
        QueryKind::Delete => "DELETE ",
        QueryKind::Merge => "MERGE ",
    };
    // `format!` would be a noticeable part of a point read.
    let mut tag = Vec::with_capacity(32);
    tag.extend_from_slice(command.as_bytes());
    cairn_sql_types::text::write_i64(rows as i64, &mut tag);
    String::from_utf8(tag).expect("it is ASCII")
}

impl Session {
    /// Builds the evaluation context for a statement's expressions.
    pub(super) fn eval_context(&mut self, params: Arc<[Datum]>, slots: usize) -> EvalContext {
        let now = self.statement_time.unwrap_or_else(|| self.now());
        self.statement_time = Some(now);
        let text = self.current_text_context();
        EvalContext {
            params,
            outer: vec![Datum::Null; slots],
            statement_time: now,
            text,
            session: self.derived.as_ref().expect("just derived").view.clone(),
            memo: None,
        }
    }

    /// Returns the memory and temporary file limits for a statement.
    pub(super) fn memory(&self) -> MemoryAccount {
        memory_account(&self.settings, "work_mem", &self.temp_space)
    }

    /// Returns whether a statement is top-level and not a historical read. A historical read does
    /// not contact the leaseholder.
    pub(super) fn is_top_level_current(&self, compiled: &Compiled) -> bool {
        !self.routines.is_nested()
            && self.txn.as_ref().is_none_or(|txn| txn.historical_catalog.is_none())
            && compiled.planned.query().is_none_or(|plan| plan.as_of.is_none())
    }

    /// Returns the text context for the open transaction, or for one that would start now.
    pub(super) fn current_text_context(&mut self) -> Arc<TextContext> {
        let start = self.txn.as_ref().map(|txn| txn.start).or(self.statement_time);
        let start = start.unwrap_or_else(|| self.now());
        self.derived();
        let text = &mut self.derived.as_mut().expect("just derived").text;
        if text.transaction_time != start {
            Arc::make_mut(text).transaction_time = start;
        }
        text.clone()
    }

    /// Returns the generic plan for the fingerprint of a simple query, with its constants as
    /// parameters. Returns `None` if the query does not qualify and must be parsed and planned as
    /// written.
    pub(super) async fn prepare_fingerprint(
        &mut self,
        sql: &str,
    ) -> Option<(Arc<Compiled>, Prepared, Arc<[Datum]>)> {
        let fingerprinted = parse::fingerprint(sql)?;
        let declared_types: Vec<Option<Type>> = fingerprinted
            .constants
            .iter()
            .map(|(kind, _)| (*kind != TypeKind::Unknown).then(|| Type::new(*kind)))
            .collect();
        let fingerprint: Arc<str> = fingerprinted.text.into();
        let key = PlanKey {
            text: fingerprint.clone(),
            is_prepare_body: false,
            types: declared_types.iter().map(|t| t.map_or(0, Type::oid)).collect(),
            environment: self.derived().environment.clone(),
        };
        let (compiled, statement) = match self.cached_plan(&key) {
            Some(compiled) => (compiled, None),
            None => {
                // An error position would refer to the fingerprint. Let the original text produce
                // the error.
                let parsed = parse::parse_one_in(&self.database.name, &fingerprint);
                let Ok(Some(parsed)) = parsed else { return None };
                match self.compile_statement(&parsed.statement, &declared_types, Some(key)).await {
                    Ok(compiled) => (compiled, Some(parsed.statement)),
                    Err(_) => return None,
                }
            }
        };
        let PlannedStatement::Query(plan) = &compiled.planned else { return None };
        if plan.as_of.is_some() || plan.parameter_types.len() != fingerprinted.constants.len() {
            return None;
        }
        let text = self.derived().text.clone();
        let mut params = Vec::with_capacity(fingerprinted.constants.len());
        for ((kind, value), ty) in fingerprinted.constants.into_iter().zip(&plan.parameter_types) {
            params.push(match (kind, &value) {
                (TypeKind::Unknown | TypeKind::Numeric, Datum::Text(input)) => {
                    interrupt::catch(|| parse_text(input, Type::new(ty.kind), &text)).ok()?
                }
                _ => value,
            });
        }
        let prepared = Prepared {
            statement: statement.map(Arc::new),
            text: fingerprint,
            original_text: Some(sql.into()),
            declared_types,
            types: plan.parameter_types.clone(),
            inferred: Default::default(),
            columns: None,
            compiled: Default::default(),
            origin: None,
        };
        Some((compiled, prepared, params.into()))
    }

    /// Runs a simple query through the plan cache. Returns `None` if it has no usable fingerprint.
    pub(super) async fn run_fingerprint(
        &mut self,
        sql: &str,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<Outcome>> {
        let Some((compiled, prepared, params)) = self.prepare_fingerprint(sql).await else { return Ok(None) };
        self.report_active(prepared.original_text.clone().expect("the query has a fingerprint"));
        let changes_rows = compiled.planned.query().is_some_and(|plan| plan.changes_rows);
        self.log_statement_as(if changes_rows { StatementClass::Mod } else { StatementClass::All }, sql);
        self.begin_step(None);
        let start = sink.mark();
        let outcome = self.run_planned(&compiled, &prepared, &params, sink).await;
        if outcome.is_err() || self.txn.is_some() {
            let (prepared, size_bytes) = (Arc::new(prepared), sql.len());
            self.journal.running =
                Some(RetryAction::Query(RecordedQuery { compiled, prepared, params, size_bytes }));
        }
        let outcome = self.end_step(outcome, start, sink).await;
        outcome.map(Some).map_err(|mut error| {
            // The position refers to the fingerprint, not to the client's text.
            error.fields_mut().position = None;
            error
        })
    }

    /// Runs a planned simple query, and commits unless an explicit transaction is open.
    pub(super) async fn run_planned(
        &mut self,
        compiled: &Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let fetch = FetchOptions { is_last: true, ..FetchOptions::ALL };
        let (tag, _) = self.run_query(compiled, prepared, params.clone(), fetch, sink).await?;
        if self.txn.as_ref().is_some_and(|txn| !txn.explicit) {
            self.commit_before_response().await?;
        }
        self.flush_notices(sink);
        sink.complete(&tag.unwrap_or_default());
        Ok(Outcome::Done)
    }

    /// Sleeps for a random time that grows exponentially with `tries`, up to about 64 ms.
    pub(super) async fn backoff(&mut self, tries: u32) {
        let env = self.node.db().store().env().clone();
        let max_micros = (1u64 << tries.min(7)) * 500;
        let micros = env.rng.next_u64() % max_micros + 100;
        env.runtime.sleep(Duration::from_micros(micros)).await;
    }

    /// Reports the running statement to `pg_stat_activity`.
    pub(super) fn report_active(&self, text: Arc<str>) {
        let now = self.node.db().store().env().clock.wall_micros();
        self.node.update_session(self.id, |entry| {
            entry.query = text;
            if entry.state.starts_with("idle in transaction") {
                self.monitoring.stats.idle_in_transaction_micros.add(now.saturating_sub(entry.state_change));
            }
            entry.state = "active";
            (entry.query_start, entry.state_change) = (now, now);
            if entry.xact_start == 0 {
                entry.xact_start = now;
            }
        });
    }

    /// Reports to `pg_stat_activity` that the statement has finished or failed.
    pub(super) fn report_idle(&self) {
        let state = match self.status() {
            super::TransactionStatus::Idle => "idle",
            super::TransactionStatus::Active => "idle in transaction",
            super::TransactionStatus::Failed => "idle in transaction (aborted)",
        };
        let now = self.node.db().store().env().clock.wall_micros();
        let writes_since =
            self.txn.as_deref().filter(|txn| txn.is_serializable_writer()).map(|txn| txn.start);
        self.node.update_session(self.id, |entry| {
            (entry.state, entry.state_change, entry.writes_since) = (state, now, writes_since);
            if state != "idle in transaction" {
                entry.xact_start = 0;
            }
        });
    }

    /// Runs a query in the open transaction or a new implicit one, and retries it after conflicts
    /// if possible. The command tag is `None` if the query was suspended.
    pub(super) async fn run_query(
        &mut self,
        compiled: &Arc<Compiled>,
        prepared: &Prepared,
        params: Arc<[Datum]>,
        fetch: FetchOptions<'_>,
        sink: &mut dyn ResultSink,
    ) -> Result<(Option<String>, PortalState)> {
        // A custom plan is built for one execution, so the generic one keeps the history.
        let predictor = &compiled.query.as_ref().expect("a query").shard_predictor;
        let mut attempt =
            Attempt { may_restart: predictor.expects_one_shard(), has_begun: false, locks_first: false };
        let mut compiled = self.choose_plan(compiled, prepared, &params)?;
        self.begin_outermost().await;
        let mark = sink.mark();
        let mut tries = 0;
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.txn.participants.expire_catalog_version();
        }
        if compiled.query.as_ref().is_some_and(|query| query.reads_store) {
            self.refresh_privileges().await?;
        }
        loop {
            self.ensure_transaction();
            if let Some(ts) = self.follower_read_time(&compiled) {
                self.begin_follower_read(ts).await?;
            }
            // Fix the snapshot up front in two cases. A cursor cannot be retried. A retried query
            // could fail at every new shard again if writers are active there.
            if fetch.open_only || tries > 0 {
                self.fix_first_snapshot(compiled.query.as_ref().expect("a query"));
            }
            attempt.has_begun = false;
            let shipped = match tries == 0 && self.begin_shippable() {
                true => self.ship_query(&mut compiled, prepared, &params, fetch, sink).await,
                false => None,
            };
            let outcome = match shipped {
                Some(outcome) => {
                    attempt.has_begun = true;
                    outcome.map(|tag| (Some(tag), PortalState::Done))
                }
                None => self.try_query(&mut compiled, prepared, &params, fetch, sink, &mut attempt).await,
            };
            if let Some(txn) = self.txn.as_deref_mut().filter(|_| !self.routines.is_nested())
                && txn.txn.snapshot.end_statement()
            {
                predictor.record_restart();
                attempt.may_restart = false;
            }
            let error = match outcome {
                Ok(done) => {
                    prepared.inferred.confirm();
                    self.apply_effects().await?;
                    self.flush_notices(sink);
                    if let Some(txn) = &mut self.txn {
                        txn.statements += 1;
                    }
                    if matches!(&compiled.planned, PlannedStatement::Query(plan) if plan.changes_rows) {
                        self.recent_writes.record(&prepared.text, &compiled);
                    }
                    return Ok(done);
                }
                Err(error) => error,
            };
            attempt.locks_first |= error.fields().stale;
            let can_retry =
                self.can_retry_statement(&error, tries) || self.wait_for_intact_replica(&error, tries).await;
            if !can_retry || self.must_report_conflict(&error) || !sink.rewind(mark) {
                self.discard_effects().await;
                return Err(error);
            }
            tries += 1;
            self.undo_query(&compiled, &error, tries).await?;
            // Keeping the row locks once spares a statement on a few busy rows the table lock
            // below.
            let keeps_locks =
                tries == 1 && error.fields().conflict.as_ref().is_some_and(|c| c.is_write_conflict);
            let first = self
                .txn
                .as_ref()
                .is_some_and(|t| t.is_untouched() && !(keeps_locks && t.txn.options.rechecks_rows()));
            if first {
                self.restart_transaction().await;
            } else {
                let txn = self.txn.as_deref_mut().expect("the statement ran in a transaction");
                if !attempt.has_begun {
                    // Otherwise the restart would undo the reads and writes of the previous
                    // statement.
                    txn.txn.begin_statement().await?;
                }
                if txn.txn.restart_statement().await.is_err() {
                    return Err(error);
                }
            }
            self.exclude_writers(&error, tries).await?;
            if tries > 1 {
                Box::pin(self.backoff(tries)).await;
            }
        }
    }

    /// Returns whether the statement can be retried on its own after `error` and `tries` earlier
    /// retries. A nested statement never can.
    pub(super) fn can_retry_statement(&self, error: &SqlError, tries: u32) -> bool {
        let is_possible = !self.routines.is_nested() && !self.routines.is_unrepeatable();
        error.fields().retryable && is_possible && tries < MAX_RETRIES && !self.cancel.is_canceled()
    }

    /// Like [`Session::undo_statement`]. If the catalog version was refused although the tables of
    /// the query are unchanged, the retry gets the same volatile values. Otherwise every schema
    /// change would leave a gap in the sequence of the next INSERT at each shard.
    #[boxed]
    async fn undo_query(&mut self, compiled: &Compiled, error: &SqlError, tries: u32) -> Result<()> {
        let values = self.effects.lock().volatile_log.consumed();
        self.undo_statement(error, tries).await?;
        let (catalog, tables) = (self.node.catalog(), &compiled.query.as_ref().expect("a query").tables);
        // After a conflict, new values keep the order in which the statements have locked the row.
        if error.fields().stale
            && self.node.db().cluster_version() >= cairn_txn::cluster_version::SETVAL_MARKS_TABLES
            && tables.iter().all(|old| catalog.get(old.id).is_some_and(|new| new.version == old.version))
        {
            self.effects.lock().volatile_log.repeat(values);
        }
        Ok(())
    }

    /// Resets the session state for retry number `tries` of a statement. The caller must undo the
    /// statement's reads and writes.
    #[boxed]
    pub(super) async fn undo_statement(&mut self, error: &SqlError, tries: u32) -> Result<()> {
        self.node.metrics().statement_retries.inc();
        self.journal.statement_conflicts += u64::from(error.fields().conflict.is_some());
        self.routines.notices.clear();
        self.shipping.discard_notices();
        self.undo_routines();
        // The next attempt may need values of a sequence that this one has altered. A failure must
        // not prevent the retry, which can replace a transaction that has lost its locks.
        if let Some(txn) = self.txn.as_deref_mut()
            && let Err(error) = txn.txn.revoke_locks(&txn.changes.suspended_sequences).await
        {
            tracing::debug!(%error, "could not unlock a sequence before a retry");
        }
        if error.fields().stale {
            self.node.refresh_catalog(&self.cancel).await?;
        }
        self.reserve_missing_sequences(tries).await
    }

    /// Runs one attempt of a query. The tables are locked first.
    async fn try_query(
        &mut self,
        compiled: &mut Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
        fetch: FetchOptions<'_>,
        sink: &mut dyn ResultSink,
        attempt: &mut Attempt,
    ) -> Result<(Option<String>, PortalState)> {
        if self.txn.as_ref().is_some_and(|txn| txn.needs_safe_snapshot()) {
            self.wait_for_writers().await?;
        }
        if let PlannedStatement::Query(plan) = &compiled.planned
            && let Some(as_of) = plan.as_of.clone()
        {
            let eval = self.eval_context(params.clone(), 0);
            let value = cairn_sql_expr::program::evaluate_constant(&as_of, &eval)?;
            let ts = self.as_of_timestamp(&value)?;
            self.begin_historical_read(ts).await?;
        }
        let mut locked;
        let footprint = if self.txn.as_ref().is_some_and(|t| t.historical_catalog.is_some()) {
            if prepared.original_text.is_some() {
                *compiled = self.replan_stale(prepared, params).await?;
            } else if let Some(past) = self.follower_read_cache().and_then(|cache| cache.plan_for(compiled)) {
                prepared.check_columns(&past)?;
                *compiled = past;
            } else if compiled.version != self.derived().version {
                let statement = prepared.statement.as_ref().expect("it is not fingerprinted");
                let mut replanned = self.compile_statement(statement, &prepared.declared_types, None).await?;
                // The parameter values were already parsed as these types.
                let types = compiled.parameter_types();
                if types.iter().zip(replanned.parameter_types()).any(|(read, then)| read.kind != then.kind) {
                    replanned = self.compile_with_types(statement, types).await?;
                }
                prepared.check_columns(&replanned)?;
                if let Some(cache) = self.follower_read_cache() {
                    cache.add_plan(compiled, &replanned);
                }
                *compiled = replanned;
            }
            let executable = compiled.query.as_ref().expect("a query");
            cairn_kv::outlined(self.lock_tables(executable, compiled.version, false)).await?;
            None
        } else {
            // After two replans, accept the plan as long as its own tables are unchanged. Otherwise
            // constant DDL on other tables could starve the statement.
            let mut plans = 0;
            loop {
                locked = compiled.clone();
                let executable = locked.query.as_ref().expect("a query");
                let footprint = self.route_statement(executable, params)?;
                let planned_with =
                    self.derived.as_ref().filter(|derived| derived.version == compiled.version);
                let locks_first = attempt.locks_first
                    || planned_with
                        .is_some_and(|derived| executable.may_use_any_object(&derived.view.catalog))
                        && !self.has_current_catalog();
                if self.try_lock_free_read(executable, compiled.version, fetch.open_only || locks_first)
                    || !locks_first
                        && !fetch.open_only
                        && self.try_defer_table_locks(executable, compiled.version)
                {
                    break footprint;
                }
                if cairn_kv::outlined(self.lock_tables(executable, compiled.version, plans > 1)).await? {
                    self.schedule_revalidation(executable);
                    break footprint;
                }
                *compiled = self.replan_stale(prepared, params).await?;
                plans += 1;
            }
        };
        let compiled = compiled.clone();
        let executable = compiled.query.as_ref().expect("a query");
        if fetch.describe && executable.plan.returns_rows {
            sink.row_description(&executable.plan.columns, &[]);
        }
        attempt.has_begun = true;
        let before_rows = sink.mark();
        // A query that is fetched in parts reads on after its first rows were sent.
        let runs_to_end = fetch.max_rows == 0 || executable.plan.changes_rows || executable.direct.is_some();
        let scope = (footprint, attempt.may_restart && runs_to_end && !fetch.open_only);
        let outcome =
            cairn_kv::outlined(self.execute_query((&compiled, &*prepared.text), scope, params, fetch, sink))
                .await;
        if let Some(planned_with) = self.take_revalidation(outcome.as_ref().err())
            && let Err(error) = self.revalidate(executable, &planned_with).await
        {
            // Only the point fast path has produced a row by now, and it does not flush.
            sink.rewind(before_rows);
            return Err(error);
        }
        // A worker does not know whether there are savepoints.
        if outcome.is_ok()
            && !self.routines.is_nested()
            && !self.is_worker()
            && let Some(txn) =
                self.txn.as_deref_mut().filter(|txn| txn.explicit && txn.savepoint_count() == 0)
            && (executable.plan.changes_rows || txn.options.is_strict)
        {
            txn.txn.check_early_conflict().await?;
        }
        if let Err(error) = &outcome
            && !self.cancel.is_canceled()
        {
            // The error may be due to a stale plan that has not been validated yet. If validation
            // is not possible, report the original error.
            let txn = self.txn.as_deref_mut().expect("the statement ran in a transaction");
            if !error.fields().retryable
                && error.state() != SqlState::LOCK_NOT_AVAILABLE
                && let Err(TxnError::StaleCatalog) = Box::pin(async {
                    txn.txn.take_deferred_locks(true).await?;
                    txn.txn.check_partial_changes().await
                })
                .await
            {
                return Err(TxnError::StaleCatalog.into());
            }
            self.check_locks_after_error(error).await?;
            self.check_unlocked_plan(executable).await?;
        }
        outcome
    }

    /// Returns whether the leaseholders are on this node, and have no catalog change that the
    /// node's cache lacks.
    fn has_current_catalog(&self) -> bool {
        let txn = &self.txn.as_deref().expect("statements run in transactions").txn;
        !txn.should_prefetch() && txn.participants.catalog_version(&txn.db) == self.node.watch()
    }

    /// Verifies the transaction's locks after an internal error (class XX) or a type mismatch. Rows
    /// can look corrupt if the table lock was lost at another leaseholder and the table has changed
    /// since. In that case the lost lock is reported instead.
    #[boxed]
    async fn check_locks_after_error(&mut self, error: &SqlError) -> Result<()> {
        let is_suspect = error.state().0.starts_with(b"XX") || error.state() == SqlState::DATATYPE_MISMATCH;
        match self.txn.as_deref_mut().filter(|_| is_suspect) {
            Some(txn) => Ok(txn.txn.check_locks(false).await?),
            None => Ok(()),
        }
    }

    /// Replans a statement whose plan predates a schema change.
    #[boxed]
    pub(super) async fn replan_stale(
        &mut self,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
    ) -> Result<Arc<Compiled>> {
        self.require_gateway(DeclineReason::StaleCatalog)?;
        if let Some(sql) = &prepared.original_text {
            // The constants were parsed with the old types and enum labels too, so plan the
            // original text and ignore the parameter values.
            let parsed = parse::parse_one_in(&self.database.name, sql)?.expect("it was planned before");
            return self.compile_statement(&parsed.statement, &[], None).await;
        }
        let statement = prepared.statement.as_deref().expect("it was planned before");
        // The text of other statements, such as a cursor's query, does not identify them.
        let uses_cache = prepared.compiled.lock().is_some();
        let key = uses_cache.then(|| prepared.plan_key(&self.derived().environment));
        let mut compiled = self.compile_statement(statement, &prepared.declared_types, key).await?;
        if !prepared.has_same_param_types(&compiled) {
            self.check_inferred(prepared, &compiled)?;
            compiled = self.compile_with_types(statement, &prepared.types).await?;
        }
        prepared.check_columns(&compiled)?;
        self.choose_plan(&compiled, prepared, params)
    }

    async fn execute_query(
        &mut self,
        (compiled, text): (&Arc<Compiled>, &str),
        (footprint, may_restart): (Option<Footprint<'_>>, bool),
        params: &Arc<[Datum]>,
        fetch: FetchOptions<'_>,
        sink: &mut dyn ResultSink,
    ) -> Result<(Option<String>, PortalState)> {
        let executable = compiled.query.as_deref().expect("a query");
        let (plan, started) = (executable.plan.clone(), self.monotonic_nanos());
        self.admit_plan(&plan)?;
        let accesses = self.cross_shard_accesses();
        let mut eval = self.eval_context(params.clone(), plan.slots);
        let cursor_rows = current_rows(&self.cursors, &plan, &eval)?;
        sink.set_text_context(&eval.text);
        self.prune_read_points(fetch.read_point);
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.txn.begin_statement().await?;
        if !cursor_rows.is_empty() {
            bind_current_of(&mut txn.txn, &plan, &cursor_rows, &mut eval).await?;
        }
        if !plan.row_locators.is_empty() {
            txn.txn.writes.remember_key_changes();
        }
        match footprint {
            _ if !cursor_rows.is_empty() => {}
            _ if may_restart
                && executable.direct.is_some()
                && txn.txn.snapshot.expect_one_shard(&txn.txn.options) => {}
            Some(footprint) => {
                footprint.declare_scope(&mut txn.txn, self.node.db(), may_restart);
            }
            None => {}
        }
        // Later statements must see the data as of this one, even if it reads no permanent rows.
        let needs_snapshot = txn.options.isolation == Isolation::RepeatableRead
            && (executable.tables.is_empty() || executable.tables.iter().any(|table| table.is_temporary()));
        if txn.explicit && (needs_snapshot || txn.txn.options.has_strict_snapshot()) {
            // As in PostgreSQL, take the snapshot before waiting for any row, even if no row is
            // read. It must not move when a later statement reaches another shard.
            txn.txn.snapshot.fix_first_snapshot();
            Box::pin(txn.txn.read_ts()).await?;
        }
        if let Some(point) = fetch.read_point {
            txn.txn.writes.read_as_of(point);
        }
        if let Some(direct) = executable.direct.as_ref().filter(|_| !fetch.open_only) {
            let txn_continues = txn.explicit;
            let mut cx = txn.context(&self.node, &mut eval, &self.point_memory, &self.cancel);
            let before_rows = sink.mark();
            let mut output = |row: &[Datum]| sink.row(row, &plan.columns, fetch.formats);
            let rows = direct.run(&mut cx, txn_continues, &mut self.scratch, &mut output).await?;
            sink.check_rows()?;
            // Take the deferred table locks even if the statement touched no row.
            txn.txn.take_deferred_locks(true).await?;
            if txn.needs_snapshot_check() && !plan.changes_rows && !plan.locks_rows {
                Box::pin(txn.txn.read_ts()).await?;
            }
            self.check_unlocked_plan(executable).await?;
            if let Err(error) = self.check_reads().await {
                sink.rewind(before_rows);
                return Err(error);
            }
            let is_cross_shard = self.cross_shard_accesses() > accesses;
            self.record_query_stats(compiled, text, started, rows, is_cross_shard);
            return Ok((Some(command_tag(plan.kind, rows)), PortalState::Done));
        }
        let portal_root = if fetch.is_interleaved { executable.portal_root()? } else { None };
        let mut running = Box::new(RunningQuery {
            compiled: compiled.clone(),
            operator: portal_root.unwrap_or(&executable.root).open(&self.exec_state()),
            follows_demand: executable.follows_demand || portal_root.is_some(),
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
        if fetch.open_only {
            let txn = self.txn.as_deref_mut().expect("statements run in transactions");
            running.view = Some(txn.txn.view().await?);
            return Ok((None, PortalState::Running(running)));
        }
        // A data-modifying statement runs to completion, however many rows the client fetches.
        if plan.changes_rows {
            while let Some(batch) = self.next_checked_batch(&mut running).await? {
                running.ready.push_back(batch);
                if !plan.returns_rows {
                    running.returned += running.ready.pop_back().map_or(0, |b| b.len() as u64);
                }
            }
            running.done = true;
        }
        let is_done = self.send_rows(&mut running, &plan, fetch.formats, fetch.max_rows, sink).await?;
        let is_cross_shard = self.cross_shard_accesses() > accesses;
        self.record_query_stats(compiled, text, started, running.returned, is_cross_shard);
        if is_done {
            return Ok((Some(command_tag(plan.kind, running.returned)), PortalState::Done));
        }
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        running.view = Some(txn.txn.view().await?);
        Ok((None, PortalState::Running(running)))
    }

    /// Returns the [`RunningQuery::context`] that belongs to the last [`Session::eval_context`].
    pub(super) fn query_context(&self) -> (Arc<SessionContext>, Option<Oid>) {
        (self.derived.as_ref().expect("the query has an evaluation context").view.clone(), self.definer)
    }

    /// Makes a suspended query continue with the session's current role and settings. It keeps its
    /// catalog, which is part of its snapshot.
    pub(super) fn refresh_query_context(&mut self, running: &mut RunningQuery) {
        let (old, definer) = &running.context;
        if *definer == self.definer && old.settings.generation() == self.settings.generation() {
            return;
        }
        let (view, mut catalog) = (self.derived().view.clone(), old.catalog.clone());
        // The new role, or one of its memberships, may be newer than the query.
        if view.acting.current.id != old.acting.current.id && !catalog.roles.same_as(&view.catalog.roles) {
            let mut copy = catalog.private_copy();
            copy.roles.clone_from(&view.catalog.roles);
            catalog = Arc::new(copy);
        }
        let context = Arc::new(SessionContext { catalog, ..(*view).clone() });
        let text = TextContext { names: Some(context.names()), ..(*self.current_text_context()).clone() };
        running.eval.text = Arc::new(text);
        running.eval.session = context.clone();
        running.context = (context, self.definer);
    }

    /// Returns the next batch of a running query, after checking that its plan is still valid.
    pub(super) async fn next_checked_batch(&mut self, running: &mut RunningQuery) -> Result<Option<Batch>> {
        let RunningQuery { compiled, operator, eval, memory, .. } = running;
        let executable = compiled.query.as_ref().expect("a query");
        let batch = self.next_batch(executable, &mut **operator, eval, memory).await;
        if let Some(planned_with) = self.take_revalidation(batch.as_ref().err()) {
            self.revalidate(executable, &planned_with).await?;
        }
        if let Some(txn) = self.txn.as_deref_mut().filter(|_| batch.is_ok()) {
            txn.txn.take_deferred_locks(true).await?;
        }
        // Without locks, only the snapshot validates the plan, and no read may have acquired one
        // yet.
        if let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.needs_snapshot_check())
            && batch.is_ok()
            && !executable.writes
            && !executable.tables.is_empty()
        {
            Box::pin(txn.txn.read_ts()).await?;
        }
        if let Err(error) = &batch {
            self.check_locks_after_error(error).await?;
        }
        // An error may be due to a stale plan, so check in that case too. For a write, the caller
        // does so once it has the deferred table locks.
        if batch.is_ok() || !self.cancel.is_canceled() && !executable.writes {
            self.check_unlocked_plan(executable).await?;
        }
        batch
    }

    /// Returns the next batch of an opened plan.
    pub(super) async fn next_batch(
        &mut self,
        executable: &Executable,
        operator: &mut dyn Operator,
        eval: &mut EvalContext,
        memory: &MemoryAccount,
    ) -> Result<Option<Batch>> {
        if executable.calls_routines {
            let others = self.routines.in_use.len();
            if executable.writes {
                self.routines.in_use.extend(executable.tables.iter().cloned());
            }
            let batch = self.next_batch_with_routines(operator, eval, memory).await;
            self.routines.in_use.truncate(others);
            self.check_reads().await?;
            return batch;
        }
        let Some(txn) = self.txn.as_deref_mut() else {
            return Err(super::prepared::portal::no_portal(""));
        };
        let batch = operator.next(&mut txn.context(&self.node, eval, memory, &self.cancel)).await;
        self.check_reads().await?;
        batch
    }

    /// Fails if the tables that a plan has just read may have changed despite its locks.
    async fn check_reads(&mut self) -> Result<()> {
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.txn.check_partial_changes().await?;
        }
        Ok(())
    }

    /// Returns the next batch of a plan that calls user-defined routines. The routines run on this
    /// session, so the plan borrows both the session and its transaction. The session holds a
    /// placeholder transaction, except during a routine call.
    #[boxed]
    pub(super) async fn next_batch_with_routines(
        &mut self,
        operator: &mut dyn Operator,
        eval: &mut EvalContext,
        memory: &MemoryAccount,
    ) -> Result<Option<Batch>> {
        let (node, cancel) = (self.node.clone(), self.cancel.clone());
        let Some(isolation) = self.txn.as_ref().map(|txn| txn.options.isolation) else {
            return Err(super::prepared::portal::no_portal(""));
        };
        let mut borrowed_txn = node.db().begin(TxnOptions::default());
        self.swap_txn(&mut borrowed_txn);
        let batch = {
            let mut cx = Context {
                txn: &mut borrowed_txn,
                node: node.env(),
                eval,
                memory,
                isolation,
                cancel: &cancel,
                read: Read::PLAIN,
                session: Some(Mutex::new(self)),
            };
            operator.next(&mut cx).await
        };
        self.swap_txn(&mut borrowed_txn);
        batch
    }

    /// Resumes a suspended query with its original read view. Returns true when it has finished.
    pub(super) async fn resume(
        &mut self,
        running: &mut RunningQuery,
        plan: &QueryPlan,
        formats: &[Format],
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<bool> {
        self.refresh_query_context(running);
        let (Some(txn), Some(view)) = (self.txn.as_deref_mut(), &running.view) else {
            return Err(super::prepared::portal::no_portal(""));
        };
        // The command tag counts the rows of one Execute.
        running.returned = 0;
        let left = txn.txn.enter(View::Cursor(view));
        let outcome = self.send_rows(running, plan, formats, max_rows, sink).await;
        self.txn.as_deref_mut().expect("a fetch does not end the transaction").txn.leave(left);
        outcome
    }

    /// Sends up to `max_rows` rows of a running query (0 means all). Returns true when it has
    /// finished.
    pub(super) async fn send_rows(
        &mut self,
        running: &mut RunningQuery,
        plan: &QueryPlan,
        formats: &[Format],
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<bool> {
        sink.set_text_context(&running.eval.text);
        let mut row = Vec::new();
        let mut left = if max_rows == 0 { u64::MAX } else { max_rows as u64 };
        loop {
            while let Some(batch) = running.ready.front() {
                while running.next_row < batch.len() {
                    if left == 0 {
                        return Ok(false);
                    }
                    if !running.skips {
                        let index = batch.physical(running.next_row);
                        row.clear();
                        row.extend(batch.columns.iter().map(|c| c.get(index)));
                        sink.row(&row, &plan.columns, formats);
                    }
                    running.next_row += 1;
                    running.returned += 1;
                    left -= 1;
                    if sink.is_full() {
                        if !running.done {
                            self.forgo_restart()?;
                        }
                        self.fix_snapshot_before_send(&running.compiled).await?;
                        sink.flush().await?;
                    }
                }
                running.ready.pop_front();
                running.next_row = 0;
            }
            if running.done {
                return Ok(true);
            }
            // PostgreSQL suspends at the limit even when no row follows.
            if left == 0 {
                return Ok(false);
            }
            running.set_demand(if max_rows == 0 { ALL_ROWS } else { left as usize });
            let batch = self.next_checked_batch(running).await?;
            self.flush_notices(sink);
            match batch {
                Some(batch) => running.ready.push_back(batch),
                None => running.done = true,
            }
        }
    }

    /// Must precede an effect that rules out a retry of the outermost statement. Fails with a
    /// retryable error if the statement needs another attempt with a wider snapshot first.
    pub(super) fn forgo_restart(&mut self) -> Result<()> {
        Ok(self.txn.as_deref_mut().map_or(Ok(()), |txn| txn.txn.snapshot.forgo_restart())?)
    }

    /// If a read-only plan is about to acquire the transaction's snapshot, fixes it so that it does
    /// not move at further shards. A single-row plan touches only one shard and does not need this.
    pub(super) fn fix_first_snapshot(&mut self, executable: &Executable) {
        if !executable.writes && executable.direct.is_none() {
            self.txn
                .as_deref_mut()
                .expect("statements run in transactions")
                .txn
                .snapshot
                .fix_first_snapshot();
        }
    }

    /// Fixes the snapshot before rows are sent. After that the query cannot be retried, so a query
    /// that may reach another shard must move its snapshot now. This is done only if a retry is
    /// certain to recover from a failure here.
    #[boxed]
    async fn fix_snapshot_before_send(&mut self, compiled: &Compiled) -> Result<()> {
        let executable = compiled.query.as_ref().expect("a query");
        if let Some(txn) = self.txn.as_deref_mut()
            && txn.options.isolation == Isolation::Serializable
            && txn.is_untouched()
            && !txn.options.is_strict
            && !executable.writes
            && !executable.calls_routines
            && super::commands::ranges::may_span_shards(self.node.db(), executable)
        {
            txn.txn.fix_snapshot().await?;
            self.check_unlocked_plan(executable).await?;
        }
        Ok(())
    }

    /// Reserves values of the sequences that ran out during the statement, before retry number
    /// `tries`. The number needed is unknown, so it grows exponentially with each retry.
    pub(super) async fn reserve_missing_sequences(&mut self, tries: u32) -> Result<()> {
        let (missing, uses_advisory) = {
            let mut effects = self.effects.lock();
            // In a nested statement, leave the reset to the retry of the outermost statement.
            let is_outermost = !self.routines.is_nested();
            if is_outermost {
                effects.restart_statement();
            }
            let uses_advisory = is_outermost && std::mem::take(&mut effects.uses_advisory);
            (std::mem::take(&mut effects.missing_sequences), uses_advisory)
        };
        if uses_advisory {
            self.has_advisory = true;
            self.advisory.lock().await.restart();
        }
        let view = self.derived().view.clone();
        for sequence in missing {
            view.reserve_sequence(sequence, 32 << (2 * tries).min(20)).await?;
        }
        Ok(())
    }

    /// Applies the side effects that functions queued during the statement.
    pub(super) async fn apply_effects(&mut self) -> Result<()> {
        let has_any = {
            let effects = self.effects.lock();
            if !self.routines.is_nested() {
                effects.objects.lock().commit_statement();
            }
            effects.uses_advisory
                || !effects.notices.is_empty()
                || !effects.settings.is_empty()
                || !effects.notifications.is_empty()
                || !effects.setvals.is_empty()
        };
        if has_any { self.apply_queued_effects().await } else { Ok(()) }
    }

    #[boxed]
    async fn apply_queued_effects(&mut self) -> Result<()> {
        self.finish_advisory().await;
        let (settings, notifications) = {
            let mut effects = self.effects.lock();
            for (severity, notice) in std::mem::take(&mut effects.notices) {
                if self.wants_notice(severity) {
                    self.routines.notices.push(severity, notice);
                }
            }
            (std::mem::take(&mut effects.settings), std::mem::take(&mut effects.notifications))
        };
        self.queue_notifications(notifications)?;
        for change in settings {
            let cx = &mut CommandContext::new(self);
            change_setting(cx, &change.name, change.value.as_deref(), change.local).await?;
        }
        self.apply_setvals().await
    }

    /// Queues the notifications that functions have sent.
    pub(crate) fn queue_notifications(&mut self, messages: Vec<NotifyMessage>) -> Result<()> {
        messages.into_iter().try_for_each(|message| self.notify_queue().notify(message))
    }

    async fn apply_setvals(&mut self) -> Result<()> {
        let setvals = std::mem::take(&mut self.effects.lock().setvals);
        if setvals.is_empty() {
            return Ok(());
        }
        if let Some(txn) = &mut self.txn {
            txn.has_called_setval = true;
        }
        let options = self.derived().view.aux_txn_options();
        for (state, (sequence, position)) in setvals {
            let logged_at = set_position(self.node.db(), &options, &sequence, position).await?;
            let own = &mut self.effects.lock().sequences;
            own.discard(state);
            own.logged_at = own.logged_at.max(logged_at);
        }
        Ok(())
    }

    /// Discards the queued side effects of a statement that failed with no retry left. As in
    /// PostgreSQL, `setval` still takes effect.
    #[boxed]
    pub(super) async fn discard_effects(&mut self) {
        self.finish_advisory().await;
        {
            let mut effects = self.effects.lock();
            effects.settings.clear();
            effects.notices.clear();
            effects.notifications.clear();
            if !self.routines.is_nested() {
                effects.objects.lock().rollback_statement();
            }
        }
        if let Err(error) = self.apply_setvals().await {
            tracing::warn!(session = self.id, %error, "could not apply setval of a failed statement");
        }
    }
}

/// Returns an account with the memory limit of the setting `name`, and with `temp_file_limit`.
pub(super) fn memory_account(
    settings: &Settings,
    name: &'static str,
    space: &Arc<TempSpace>,
) -> MemoryAccount {
    let limit = u64::try_from(settings.number("temp_file_limit")).map_or(u64::MAX, |kb| kb * 1024);
    MemoryAccount::new((settings.number(name) as usize).saturating_mul(1024))
        .with_temp_files(space.clone(), limit)
}
