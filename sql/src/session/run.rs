//! Running statements: transactions around statements, and running again inside the server what lost a
//! conflict before its output was sent.

use std::sync::Arc;
use std::time::Duration;

use cairn_txn::{Savepoint, TxnError, TxnOptions};
use parking_lot::Mutex;

use super::plan_cache::{Compiled, Executable, PlanKey};
use super::portal::{PortalState, Prepared, Running};
use super::replay::{Act, Query};
use super::{Outcome, ResultSink, Session, Severity};
use crate::batch::Batch;
use crate::catalog::sequence::set_position;
use crate::copy::Format;
use crate::exec::{Context, Memory, Meters, Operator};
use crate::expr::{EvalContext, SessionView};
use crate::interrupt;
use crate::parse;
use crate::plan::{Planned, QueryKind, QueryPlan};
use crate::types::{Datum, TextContext, Type, TypeKind, parse_text};
use crate::{Result, SqlError, SqlState};

/// How often a statement is tried.
pub(super) const TRIES: u32 = 40;

/// How a query's rows are wanted.
#[derive(Clone, Copy)]
pub struct Fetch<'a> {
    /// Result formats.
    pub formats: &'a [Format],
    /// Rows at a time; 0: all.
    pub max_rows: u32,
    /// Up to where it sees the transaction's own writes; `None`: all of them.
    pub seen: Option<Savepoint>,
    /// Their columns are described first: those of the plan that is run in the end.
    pub described: bool,
    /// None are wanted yet: a cursor opens.
    pub opens: bool,
}

impl Fetch<'_> {
    /// All rows, as text.
    pub const PLAIN: Fetch<'static> = Fetch { described: false, ..Fetch::ALL };

    /// All rows, described and as text.
    pub const ALL: Fetch<'static> =
        Fetch { formats: &[], max_rows: 0, seen: None, described: true, opens: false };
}

/// What a query is called in errors.
pub fn verb(plan: &QueryPlan) -> &'static str {
    match plan.kind {
        QueryKind::Select if plan.locks_rows => "SELECT FOR UPDATE",
        QueryKind::Select => "SELECT",
        QueryKind::Insert => "INSERT",
        QueryKind::Update => "UPDATE",
        QueryKind::Delete => "DELETE",
        QueryKind::Merge => "MERGE",
    }
}

/// The error for a statement that a read-only transaction does not allow.
pub fn read_only(what: &str) -> SqlError {
    let message = format!("cannot execute {what} in a read-only transaction");
    SqlError::new(SqlState::READ_ONLY_TRANSACTION, message)
}

/// The command tag of a query.
pub fn tag(kind: QueryKind, rows: u64) -> String {
    match kind {
        QueryKind::Select => format!("SELECT {rows}"),
        QueryKind::Insert => format!("INSERT 0 {rows}"),
        QueryKind::Update => format!("UPDATE {rows}"),
        QueryKind::Delete => format!("DELETE {rows}"),
        QueryKind::Merge => format!("MERGE {rows}"),
    }
}

impl Session {
    /// The context of a statement's expressions.
    pub(super) fn eval_context(&mut self, params: Arc<[Datum]>, slots: usize) -> EvalContext {
        let now = self.statement_time.unwrap_or_else(|| self.now());
        self.statement_time = Some(now);
        let text = self.present_text();
        EvalContext {
            params,
            outer: vec![Datum::Null; slots],
            statement_time: now,
            text,
            session: self.derived.as_ref().expect("just derived").view.clone(),
            course: None,
        }
    }

    /// How values are read and written in this transaction, or in one that began now.
    pub(super) fn present_text(&mut self) -> Arc<TextContext> {
        let start = self.txn.as_ref().map(|txn| txn.start).or(self.statement_time);
        let start = start.unwrap_or_else(|| self.now());
        self.derived();
        let text = &mut self.derived.as_mut().expect("just derived").text;
        if text.transaction_time != start {
            Arc::make_mut(text).transaction_time = start;
        }
        text.clone()
    }

    /// Runs a simple query by its fingerprint, if it is one statement with constants that can be
    /// taken out and planned so. `None`: it must go the long way.
    pub(super) async fn run_fingerprint(
        &mut self,
        sql: &str,
        sink: &mut dyn ResultSink,
    ) -> Result<Option<Outcome>> {
        let Some(print) = parse::fingerprint(sql) else { return Ok(None) };
        let given: Vec<Option<Type>> = print
            .constants
            .iter()
            .map(|(kind, _)| (*kind != TypeKind::Unknown).then(|| Type::new(*kind)))
            .collect();
        let fingerprint: Arc<str> = print.text.into();
        let key = PlanKey {
            text: fingerprint.clone(),
            types: given.iter().map(|t| t.map_or(0, Type::oid)).collect(),
            environment: self.derived().environment.clone(),
        };
        let version = self.derived().version;
        let (compiled, statement) = match self.cached(&key, version) {
            Some(compiled) => (compiled, None),
            None => {
                // An error would point into the fingerprint: let the original make it.
                let parsed = parse::parse_one_in(&self.database.name, &fingerprint);
                let Ok(Some(parsed)) = parsed else { return Ok(None) };
                match Box::pin(self.compile_statement(&parsed.statement, &given, Some(key))).await {
                    Ok(compiled) => (compiled, Some(parsed.statement)),
                    Err(_) => return Ok(None),
                }
            }
        };
        let Planned::Query(plan) = &compiled.planned else { return Ok(None) };
        if plan.as_of.is_some() || plan.parameter_types.len() != print.constants.len() {
            return Ok(None);
        }
        let text = self.derived().text.clone();
        let mut params = Vec::with_capacity(print.constants.len());
        for ((kind, value), ty) in print.constants.into_iter().zip(&plan.parameter_types) {
            params.push(match (kind, &value) {
                (TypeKind::Unknown | TypeKind::Numeric, Datum::Text(input)) => {
                    match interrupt::catch(|| parse_text(input, Type::new(ty.kind), &text)) {
                        Ok(value) => value,
                        Err(_) => return Ok(None),
                    }
                }
                _ => value,
            });
        }
        let written: Arc<str> = sql.into();
        self.note_query(written.clone());
        let prepared = Prepared {
            statement: statement.map(Arc::new),
            text: fingerprint,
            written: Some(written),
            given,
            types: plan.parameter_types.clone(),
            inferred: Default::default(),
            columns: None,
            compiled: Default::default(),
            origin: None,
        };
        let params: Arc<[Datum]> = params.into();
        self.begin_step(None);
        let start = sink.mark();
        let outcome = self.run_planned(&compiled, &prepared, &params, sink).await;
        if outcome.is_err() || self.txn.is_some() {
            let (prepared, weight) = (Arc::new(prepared), sql.len());
            self.journal.running = Some(Act::Query(Query { compiled, prepared, params, weight }));
        }
        let outcome = self.end_step(outcome, start, sink).await;
        outcome.map(Some).map_err(|mut error| {
            // Positions are the fingerprint's.
            error.fields_mut().position = None;
            error
        })
    }

    /// Runs a simple query, as a transaction of its own unless one is open.
    pub(super) async fn run_planned(
        &mut self,
        compiled: &Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let (tag, _) = self.run_query(compiled, prepared, params.clone(), Fetch::ALL, sink).await?;
        if self.txn.as_ref().is_some_and(|txn| !txn.explicit) {
            self.commit_and_answer().await?;
        }
        self.tell_notices(sink);
        sink.complete(&tag.unwrap_or_default());
        Ok(Outcome::Done)
    }

    pub(super) async fn pause(&mut self, tries: u32) {
        let env = self.node.db().store().env().clone();
        let most = (1u64 << tries.min(7)) * 500;
        let micros = env.rng.next_u64() % most + 100;
        env.runtime.sleep(Duration::from_micros(micros)).await;
    }

    /// Tells `pg_stat_activity` what is being run.
    pub(super) fn note_query(&self, text: Arc<str>) {
        let now = self.node.db().store().env().clock.wall_micros();
        self.node.update_session(self.id, |entry| {
            entry.query = text;
            entry.state = "active";
            (entry.query_start, entry.state_change) = (now, now);
            if entry.xact_start == 0 {
                entry.xact_start = now;
            }
        });
    }

    /// Tells it that the client has its answer, an error as well.
    pub(super) fn note_idle(&self) {
        let state = match self.status() {
            super::TransactionStatus::Idle => "idle",
            super::TransactionStatus::Active => "idle in transaction",
            super::TransactionStatus::Failed => "idle in transaction (aborted)",
        };
        let now = self.node.db().store().env().clock.wall_micros();
        let writes_since = self.txn.as_deref().filter(|txn| txn.may_be_overtaken()).map(|txn| txn.start);
        self.node.update_session(self.id, |entry| {
            (entry.state, entry.state_change, entry.writes_since) = (state, now, writes_since);
            if state != "idle in transaction" {
                entry.xact_start = 0;
            }
        });
    }

    /// Runs a query in the open transaction, or in a new implicit one; again after conflicts where
    /// that can help. The tag is absent when it stopped at the limit of `fetch`.
    pub(super) async fn run_query(
        &mut self,
        compiled: &Arc<Compiled>,
        prepared: &Prepared,
        params: Arc<[Datum]>,
        fetch: Fetch<'_>,
        sink: &mut dyn ResultSink,
    ) -> Result<(Option<String>, PortalState)> {
        let mut compiled = self.suited(compiled, prepared, &params);
        self.begin_outermost().await;
        let mark = sink.mark();
        let mut tries = 0;
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.txn.expire_watch();
        }
        if compiled.query.as_ref().is_some_and(|query| query.reads_store) {
            Box::pin(self.refresh_privileges()).await?;
        }
        loop {
            self.ensure_transaction();
            // A cursor cannot run again, and beside steady writers a query would fail at a further crew each time.
            if fetch.opens || tries > 0 {
                self.fix_first_snapshot(compiled.query.as_ref().expect("a query"));
            }
            let mut has_begun = false;
            let outcome = self.try_query(&mut compiled, prepared, &params, fetch, sink, &mut has_begun).await;
            let error = match outcome {
                Ok(done) => {
                    prepared.inferred.confirm();
                    self.apply_effects().await?;
                    self.tell_notices(sink);
                    if let Some(txn) = &mut self.txn {
                        txn.statements += 1;
                    }
                    if matches!(&compiled.planned, Planned::Query(plan) if plan.changes_rows) {
                        self.changes.note(&prepared.text, &compiled);
                    }
                    return Ok(done);
                }
                Err(error) => error,
            };
            if !self.may_begin_anew(&error, tries) || self.shows_conflict(&error) || !sink.rewind(mark) {
                Box::pin(self.drop_effects()).await;
                return Err(match (&compiled.planned, error.state()) {
                    // Else it is a function that may not run, and has said so.
                    (Planned::Query(plan), SqlState::READ_ONLY_TRANSACTION)
                        if plan.changes_rows || plan.locks_rows =>
                    {
                        read_only(verb(plan))
                    }
                    _ => error,
                });
            }
            tries += 1;
            Box::pin(self.undo_statement(&error, tries)).await?;
            let first = self.txn.as_ref().is_some_and(|t| t.is_untouched());
            if first {
                Box::pin(self.restart_transaction()).await;
            } else {
                let txn = self.txn.as_deref_mut().expect("the statement ran in it");
                if !has_begun {
                    // Else the one before it would be taken back, with what it has read and written.
                    txn.txn.begin_statement().await?;
                }
                if Box::pin(txn.txn.restart_statement()).await.is_err() {
                    return Err(error);
                }
            }
            if tries > 1 {
                Box::pin(self.pause(tries)).await;
            }
        }
    }

    /// Whether a statement that has run again so often may get past an error by itself. One inside of another never does.
    pub(super) fn may_begin_anew(&self, error: &SqlError, tries: u32) -> bool {
        let is_possible = !self.routines.is_inside() && !self.routines.is_final();
        error.fields().retryable && is_possible && tries < TRIES && !self.cancel.is_canceled()
    }

    /// It begins anew, for the `tries`th time: the session is as it found it. Its reads and writes are for the caller to take back.
    pub(super) async fn undo_statement(&mut self, error: &SqlError, tries: u32) -> Result<()> {
        self.node.metrics().reruns.inc();
        self.routines.notices.clear();
        self.undo_routines();
        if error.fields().stale {
            self.node.catch_up(&self.cancel).await?;
        }
        self.fetch_wanted(tries).await
    }

    /// One attempt. Its tables are locked before the transaction knows of the statement: then it `has_begun`.
    async fn try_query(
        &mut self,
        compiled: &mut Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
        fetch: Fetch<'_>,
        sink: &mut dyn ResultSink,
        has_begun: &mut bool,
    ) -> Result<(Option<String>, PortalState)> {
        if self.txn.as_ref().is_some_and(|txn| txn.defers()) {
            Box::pin(self.outlast_writers()).await?;
        }
        if let Planned::Query(plan) = &compiled.planned
            && let Some(as_of) = plan.as_of.clone()
        {
            let eval = self.eval_context(params.clone(), 0);
            let value = crate::expr::program::evaluate_constant(&as_of, &eval)?;
            let ts = self.as_of(&value)?;
            Box::pin(self.enter_past(ts)).await?;
        }
        if self.txn.as_ref().is_some_and(|t| t.past.is_some()) {
            if compiled.version != self.derived().version {
                let statement = prepared.statement.as_ref().expect("it is no fingerprint's");
                let mut anew = Box::pin(self.compile_statement(statement, &prepared.given, None)).await?;
                // The values have been read as these.
                let types = compiled.parameter_types();
                if types.iter().zip(anew.parameter_types()).any(|(read, then)| read.kind != then.kind) {
                    anew = Box::pin(self.compile_as_told(statement, types)).await?;
                }
                prepared.check_columns(&anew)?;
                *compiled = anew;
            }
            let executable = compiled.query.as_ref().expect("a query");
            self.lock_tables(executable, compiled.version, false).await?;
        } else {
            // What was planned since the statement began is kept in the end, though other tables change all the time.
            let mut plans = 0;
            loop {
                let executable = compiled.query.as_ref().expect("a query");
                if self.reads_unlocked(executable, compiled.version)
                    || self.locks_tables_later(executable, compiled.version)
                {
                    break;
                }
                if self.lock_tables(executable, compiled.version, plans > 1).await? {
                    self.schedule_revalidation(executable);
                    break;
                }
                *compiled = Box::pin(self.compile_anew(prepared)).await?;
                plans += 1;
            }
        }
        let compiled = compiled.clone();
        let executable = compiled.query.as_ref().expect("a query");
        if fetch.described && executable.plan.returns_rows {
            sink.row_description(&executable.plan.columns, &[]);
        }
        *has_begun = true;
        let before_rows = sink.mark();
        let outcome = self.execute_query((&compiled, &*prepared.text), executable, params, fetch, sink).await;
        if let Some(planned_with) = self.take_revalidation(outcome.as_ref().err())
            && let Err(error) = Box::pin(self.revalidate(executable, &planned_with)).await
        {
            // Only the point fast path has produced a row by now, and it does not flush.
            sink.rewind(before_rows);
            return Err(error);
        }
        if outcome.is_ok()
            && !self.routines.is_inside()
            && let Some(txn) =
                self.txn.as_deref_mut().filter(|txn| txn.explicit && txn.savepoint_count() == 0)
            && (executable.plan.changes_rows || txn.options.is_strict)
        {
            txn.txn.foresee().await?;
        }
        if let Err(error) = &outcome
            && !self.cancel.is_canceled()
        {
            // What it failed for may be true of its plan alone, which nobody may have looked at yet. Where that cannot be
            // found out, it is said what it failed for.
            let txn = self.txn.as_deref_mut().expect("it failed in it");
            if !error.fields().retryable
                && error.state() != SqlState::LOCK_NOT_AVAILABLE
                && let Err(TxnError::Stale) = Box::pin(txn.txn.lock_now(true)).await
            {
                return Err(TxnError::Stale.into());
            }
            Box::pin(self.check_locked(error)).await?;
            self.check_unlocked()?;
        }
        outcome
    }

    /// Rows look damaged, too, to who has lost the lock on their table at another leaseholder, and the table has changed since: fails
    /// where an `error` may come of that.
    async fn check_locked(&mut self, error: &SqlError) -> Result<()> {
        match self.txn.as_deref_mut().filter(|_| error.state().0.starts_with(b"XX")) {
            Some(txn) => Ok(txn.txn.keep_locks().await?),
            None => Ok(()),
        }
    }

    /// Plans a statement whose plan has turned out to be from before a schema change.
    async fn compile_anew(&mut self, prepared: &Prepared) -> Result<Arc<Compiled>> {
        if let Some(sql) = &prepared.written {
            // Its constants were read by the types and labels of before, too: this plan has no use for those values.
            let parsed = parse::parse_one_in(&self.database.name, sql)?.expect("it was planned before");
            return self.compile_statement(&parsed.statement, &[], None).await;
        }
        let statement = prepared.statement.as_deref().expect("it was planned before");
        let mut compiled = self.compile_statement(statement, &prepared.given, None).await?;
        if !prepared.takes_same(&compiled) {
            self.check_inferred(prepared, &compiled)?;
            compiled = self.compile_as_told(statement, &prepared.types).await?;
        }
        prepared.check_columns(&compiled)?;
        Ok(compiled)
    }

    async fn execute_query(
        &mut self,
        (compiled, text): (&Arc<Compiled>, &str),
        executable: &Executable,
        params: &Arc<[Datum]>,
        fetch: Fetch<'_>,
        sink: &mut dyn ResultSink,
    ) -> Result<(Option<String>, PortalState)> {
        let (plan, began) = (executable.plan.clone(), self.nanos());
        let mut eval = self.eval_context(params.clone(), plan.slots);
        self.place_cursors(&plan, &mut eval)?;
        sink.text_context(&eval.text);
        self.give_up_points(fetch.seen);
        let txn = self.txn.as_deref_mut().expect("statements run in transactions");
        txn.txn.begin_statement().await?;
        if txn.explicit && txn.txn.keeps_to_snapshot() {
            // As in PostgreSQL: before rows are waited for, and also where none are read.
            Box::pin(txn.txn.read_ts()).await?;
        }
        if let Some(point) = fetch.seen {
            txn.txn.read_as_of(point);
        }
        if let Some(direct) = executable.direct.as_ref().filter(|_| !fetch.opens) {
            let (memory, goes_on) = (Memory::new(usize::MAX), txn.explicit);
            let mut cx = txn.context(&self.node, &mut eval, &memory, &self.cancel);
            let mut output = |row: &[Datum]| sink.row(row, &plan.columns, fetch.formats);
            let rows = direct.run(&mut cx, goes_on, &mut self.scratch, &mut output).await?;
            sink.check_rows()?;
            // It may have found nothing to do.
            txn.txn.lock_now(true).await?;
            if txn.is_unchecked() && !plan.changes_rows && !plan.locks_rows {
                Box::pin(txn.txn.read_ts()).await?;
            }
            self.check_unlocked()?;
            self.check_temporary_reads(executable).await?;
            self.note_query_taken(compiled, text, began, rows);
            return Ok((Some(tag(plan.kind, rows)), PortalState::Done));
        }
        let mut running = Box::new(Running {
            compiled: compiled.clone(),
            operator: executable.root.open(&Meters::default()),
            eval,
            memory: self.memory(),
            ready: Default::default(),
            next_row: 0,
            returned: 0,
            skips: false,
            done: false,
            view: None,
        });
        if fetch.opens {
            let txn = self.txn.as_deref_mut().expect("the statement runs in it");
            running.view = Some(txn.txn.view().await?);
            return Ok((None, PortalState::Running(running)));
        }
        // Changes run to their end whatever the client fetches.
        if plan.changes_rows {
            while let Some(batch) = self.step(&mut running).await? {
                running.ready.push_back(batch);
                if !plan.returns_rows {
                    running.returned += running.ready.pop_back().map_or(0, |b| b.len() as u64);
                }
            }
            running.done = true;
        }
        let is_done = self.pull(&mut running, &plan, fetch.formats, fetch.max_rows, sink).await?;
        self.note_query_taken(compiled, text, began, running.returned);
        if is_done {
            return Ok((Some(tag(plan.kind, running.returned)), PortalState::Done));
        }
        let txn = self.txn.as_deref_mut().expect("the statement runs in it");
        running.view = Some(txn.txn.view().await?);
        Ok((None, PortalState::Running(running)))
    }

    /// The next batch of a running plan.
    pub(super) async fn step(&mut self, running: &mut Running) -> Result<Option<Batch>> {
        let Running { compiled, operator, eval, memory, .. } = running;
        let executable = compiled.query.as_ref().expect("a query");
        let batch = self.next_batch(executable, &mut **operator, eval, memory).await;
        if let Some(planned_with) = self.take_revalidation(batch.as_ref().err()) {
            Box::pin(self.revalidate(executable, &planned_with)).await?;
        }
        // Without locks a plan is found right by its snapshot alone, which none of its reads may have drawn so far.
        if let Some(txn) = self.txn.as_deref_mut().filter(|txn| txn.is_unchecked())
            && batch.is_ok()
            && !executable.tables.is_empty()
        {
            Box::pin(txn.txn.read_ts()).await?;
        }
        if let Err(error) = &batch {
            Box::pin(self.check_locked(error)).await?;
        }
        // What it has failed for may be true of its plan alone.
        if batch.is_ok() || !self.cancel.is_canceled() {
            self.check_unlocked()?;
        }
        batch
    }

    /// The next batch of a plan that has been opened.
    pub(super) async fn next_batch(
        &mut self,
        executable: &Executable,
        operator: &mut dyn Operator,
        eval: &mut EvalContext,
        memory: &Memory,
    ) -> Result<Option<Batch>> {
        if executable.calls {
            let others = self.routines.in_use.len();
            if executable.writes {
                self.routines.in_use.extend(executable.tables.iter().cloned());
            }
            let batch = Box::pin(self.next_of_calling(operator, eval, memory)).await;
            self.routines.in_use.truncate(others);
            self.check_temporary_reads(executable).await?;
            return batch;
        }
        let Some(txn) = self.txn.as_deref_mut() else {
            return Err(super::portal::no_portal(""));
        };
        let batch = operator.next(&mut txn.context(&self.node, eval, memory, &self.cancel)).await;
        self.check_temporary_reads(executable).await?;
        batch
    }

    /// The same of one that calls users' routines: they run on this session, which has another transaction in the place of
    /// its own unless one of them has it.
    pub(super) async fn next_of_calling(
        &mut self,
        operator: &mut dyn Operator,
        eval: &mut EvalContext,
        memory: &Memory,
    ) -> Result<Option<Batch>> {
        let (node, cancel) = (self.node.clone(), self.cancel.clone());
        let Some(isolation) = self.txn.as_ref().map(|txn| txn.options.isolation) else {
            return Err(super::portal::no_portal(""));
        };
        let mut taken = node.db().begin(TxnOptions::default());
        self.exchange(&mut taken);
        let batch = {
            let mut cx = Context {
                txn: &mut taken,
                node: node.env(),
                eval,
                memory,
                isolation,
                cancel: &cancel,
                session: Some(Mutex::new(self)),
            };
            operator.next(&mut cx).await
        };
        self.exchange(&mut taken);
        batch
    }

    /// Goes on with a suspended plan, which reads where it read before.
    pub(super) async fn resume(
        &mut self,
        running: &mut Running,
        plan: &QueryPlan,
        formats: &[Format],
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<bool> {
        let (Some(txn), Some(view)) = (self.txn.as_deref_mut(), running.view) else {
            return Err(super::portal::no_portal(""));
        };
        // The command tag counts the rows of one Execute.
        running.returned = 0;
        let left = txn.txn.enter(view);
        let outcome = self.pull(running, plan, formats, max_rows, sink).await;
        self.txn.as_deref_mut().expect("fetching does not end it").txn.leave(left);
        outcome
    }

    /// Returns rows of a running plan, up to `max_rows` (0: all); true at its end.
    pub(super) async fn pull(
        &mut self,
        running: &mut Running,
        plan: &QueryPlan,
        formats: &[Format],
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<bool> {
        sink.text_context(&running.eval.text);
        let mut row = Vec::new();
        let mut left = if max_rows == 0 { u64::MAX } else { max_rows as u64 };
        loop {
            while let Some(batch) = running.ready.front() {
                while running.next_row < batch.len() {
                    if left == 0 {
                        return Ok(false);
                    }
                    if !running.skips {
                        let at = batch.physical(running.next_row);
                        row.clear();
                        row.extend(batch.columns.iter().map(|c| c.get(at)));
                        sink.row(&row, &plan.columns, formats);
                    }
                    running.next_row += 1;
                    running.returned += 1;
                    left -= 1;
                    if sink.is_full() {
                        Box::pin(self.fix_snapshot_to_send(&running.compiled)).await?;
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
            let batch = self.step(running).await?;
            self.tell_notices(sink);
            match batch {
                Some(batch) => running.ready.push_back(batch),
                None => running.done = true,
            }
        }
    }

    /// Where a plan that only reads is to draw the transaction's snapshot, that will move at no further crew. One row by itself
    /// meets none.
    pub(super) fn fix_first_snapshot(&mut self, executable: &Executable) {
        if !executable.writes && executable.direct.is_none() {
            self.txn.as_deref_mut().expect("statements run in transactions").txn.fix_first_snapshot();
        }
    }

    /// Rows are about to be sent, after which their query cannot run again. So if it may meet a further crew, its snapshot moves
    /// now or never; but only where running again is certain to get past a failure of that.
    async fn fix_snapshot_to_send(&mut self, compiled: &Compiled) -> Result<()> {
        let executable = compiled.query.as_ref().expect("a query");
        if let Some(txn) = self.txn.as_deref_mut()
            && txn.is_untouched()
            && !txn.options.is_strict
            && !executable.writes
            && !executable.calls
            && super::ranges::may_lie_apart(self.node.db(), executable)
        {
            txn.txn.fix_snapshot().await?;
            self.check_unlocked()?;
        }
        Ok(())
    }

    /// Sequence values that a statement wanted and did not find; it runs anew, for the `tries`th time. How
    /// many it wants is not known: ever more are fetched.
    pub(super) async fn fetch_wanted(&mut self, tries: u32) -> Result<()> {
        let (wanted, uses_advisory) = {
            let mut effects = self.effects.lock();
            // Inside of a statement it is for the one around to begin anew with what it found.
            let begins_anew = !self.routines.is_inside();
            if begins_anew {
                effects.begin_statement_again();
            }
            let uses_advisory = begins_anew && std::mem::take(&mut effects.uses_advisory);
            (std::mem::take(&mut effects.wanted), uses_advisory)
        };
        if uses_advisory {
            self.has_advisory = true;
            self.advisory.lock().await.restart();
        }
        let view = self.derived().view.clone();
        for sequence in wanted {
            view.reserve_sequence(sequence, 32 << (2 * tries).min(20)).await?;
        }
        Ok(())
    }

    /// What functions asked for takes effect.
    pub(super) async fn apply_effects(&mut self) -> Result<()> {
        self.settle_advisory().await;
        let (settings, announced) = {
            let mut effects = self.effects.lock();
            if !self.routines.is_inside() {
                effects.objects.lock().settle();
            }
            let warnings = std::mem::take(&mut effects.warnings);
            for warning in warnings.into_iter().filter(|_| self.wants(Severity::Warning)) {
                self.routines.notices.push(Severity::Warning, warning);
            }
            (std::mem::take(&mut effects.settings), std::mem::take(&mut effects.announced))
        };
        self.note_announced(announced)?;
        for change in settings {
            Box::pin(self.set(&change.name, change.value.as_deref(), change.local)).await?;
        }
        self.apply_setvals().await
    }

    async fn apply_setvals(&mut self) -> Result<()> {
        let setvals = std::mem::take(&mut self.effects.lock().setvals);
        if setvals.is_empty() {
            return Ok(());
        }
        let options = self.derived().view.beside();
        for (state, (sequence, position)) in setvals {
            let logged_at = Box::pin(set_position(self.node.db(), &options, &sequence, position)).await?;
            let own = &mut self.effects.lock().sequences;
            own.discard(state);
            own.logged_at = own.logged_at.max(logged_at);
        }
        Ok(())
    }

    /// A statement failed for good: its settings go, while `setval` stands, as with PostgreSQL.
    pub(super) async fn drop_effects(&mut self) {
        self.settle_advisory().await;
        {
            let mut effects = self.effects.lock();
            effects.settings.clear();
            effects.warnings.clear();
            effects.announced.clear();
            if !self.routines.is_inside() {
                effects.objects.lock().go_back();
            }
        }
        if let Err(error) = self.apply_setvals().await {
            tracing::warn!(session = self.id, %error, "setval of a failed statement is lost");
        }
    }
}
