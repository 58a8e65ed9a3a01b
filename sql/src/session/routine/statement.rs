//! Statements inside of others.

use std::collections::VecDeque;
use std::sync::Arc;

use cairn_kv::seam::BoxFuture;

use super::frame::Frame;
use super::prepare::Ready;
use super::rows::{Output, Rows, fields};
use super::run::in_statement;
use crate::ast::{Execute, Statement};
use crate::catalog::TableDesc;
use crate::copy::Format;
use crate::exec::{Memory, Meters};
use crate::expr::EvalContext;
use crate::plan::{OutputColumn, Planned, Utility};
use crate::session::fill::QueryInputs;
use crate::session::plan_cache::Compiled;
use crate::session::portal::{Running, utility_of};
use crate::session::run::read_only;
use crate::session::{ResultSink, Session, Severity, Work};
use crate::types::{Datum, Field, TextContext, Type};
use crate::{Result, SqlError, SqlState};

/// What a statement has given.
#[derive(Default)]
pub struct Outcome {
    pub columns: Option<Arc<[Field]>>,
    pub rows: Vec<Vec<Datum>>,
    /// Rows returned or changed.
    pub count: u64,
}

impl Session {
    /// Opens a statement's rows. Those of a change are all there then, and `count` tells how many it has changed.
    pub(super) async fn open_rows(
        &mut self,
        frame: &mut Frame,
        scope: usize,
        ready: &Ready,
        params: Arc<[Datum]>,
    ) -> Result<(Rows, u64)> {
        self.open_as(frame, scope, ready, params, false).await
    }

    /// The same; `is_cursor`: the rows are wanted later, if at all.
    pub(super) async fn open_as(
        &mut self,
        frame: &mut Frame,
        scope: usize,
        ready: &Ready,
        params: Arc<[Datum]>,
        is_cursor: bool,
    ) -> Result<(Rows, u64)> {
        let (statement, compiled) = ready.statement.as_ref().expect("it is no program");
        let mut compiled = compiled.lock().clone();
        if !self.is_of_size(&compiled) {
            compiled = self.plan_again(frame, scope, ready)?;
        }
        if let Planned::Utility(utility) = &compiled.planned {
            match &**utility {
                Utility::CreateTable(new) if new.query.is_some() && new.view.is_none() => {
                    return Ok((Rows::none(), self.create_table_as(frame, scope, ready, params).await?));
                }
                Utility::Execute(execute) if is_cursor => return self.open_prepared(frame, execute).await,
                _ => {}
            }
        }
        if let Some(query) = compiled.planned.query() {
            self.check_rights(&query.needs)?;
        }
        if let Planned::Utility(utility) = &compiled.planned {
            let outcome = self.run_inner_utility(utility, statement, &compiled, params).await?;
            // It may have changed what the variables' functions see.
            self.refresh(frame);
            let columns = outcome.columns.unwrap_or_else(|| Arc::new([]));
            return Ok((Rows { columns, ready: outcome.rows.into(), ..Rows::none() }, outcome.count));
        }
        loop {
            let executable = compiled.query.as_ref().expect("a query");
            if self.lock_tables(executable, compiled.version, true).await? {
                break;
            }
            compiled = self.plan_again(frame, scope, ready)?;
            let planned = compiled.planned.query();
            planned.map_or(Ok(()), |query| self.check_rights(&query.needs))?;
        }
        let executable = compiled.query.as_ref().expect("a query");
        let plan = executable.plan.clone();
        if plan.changes_rows || plan.locks_rows {
            let verb = crate::session::run::verb(&plan);
            if frame.routine.is_frozen {
                let message = format!("{verb} is not allowed in a non-volatile function");
                return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
            }
            if self.txn.as_ref().is_some_and(|txn| txn.options.read_only) {
                return Err(read_only(verb));
            }
        }
        if plan.as_of.is_some() {
            return Err(SqlError::unsupported("AS OF SYSTEM TIME in a function"));
        }
        let mut eval = self.eval_context(params, plan.slots);
        self.place_cursors(&plan, &mut eval)?;
        eval.statement_time = frame.eval.statement_time;
        let txn = self.txn.as_deref_mut().expect("routines run in transactions");
        txn.txn.begin_statement().await?;
        let columns = fields(&plan.columns);
        if let Some(direct) = executable.direct.as_ref().filter(|_| !is_cursor) {
            let (memory, mut found) = (Memory::new(usize::MAX), VecDeque::new());
            let mut cx = txn.context(&self.node, &mut eval, &memory, &self.cancel);
            let mut output = |row: &[Datum]| found.push_back(row.to_vec());
            let count = direct.run(&mut cx, false, &mut self.scratch, &mut output).await?;
            self.apply_effects().await?;
            return Ok((Rows { columns, ready: found, ..Rows::none() }, count));
        }
        let mut running = Box::new(Running {
            operator: executable.root.open(&transition_tables(frame)),
            compiled: compiled.clone(),
            eval,
            memory: self.memory(),
            ready: Default::default(),
            next_row: 0,
            returned: 0,
            skips: false,
            done: false,
            view: None,
        });
        if !plan.changes_rows {
            // A long loop would have the transaction keep ever more points.
            self.give_up_points(None);
            let txn = self.txn.as_deref_mut().expect("routines run in transactions");
            let view = txn.txn.view().await?;
            running.view = Some(view);
            let _point = Some(self.routines.read_at(view.point()));
            return Ok((Rows { columns, running: Some(running), _point, ..Rows::none() }, 0));
        }
        // Changes run to their end.
        let (mut count, mut rows) = (0, VecDeque::new());
        while let Some(batch) = self.step(&mut running).await? {
            count += batch.len() as u64;
            if plan.returns_rows {
                rows.extend((0..batch.len()).map(|i| batch.row(i)));
            }
        }
        self.apply_effects().await?;
        Ok((Rows { columns, ready: rows, ..Rows::none() }, count))
    }

    /// Opens the statement that EXECUTE names for a cursor.
    fn open_prepared<'a>(
        &'a mut self,
        frame: &'a mut Frame,
        execute: &'a Execute,
    ) -> BoxFuture<'a, Result<(Rows, u64)>> {
        Box::pin(async move {
            let (prepared, compiled) = self.executed(execute).await?;
            let params = self.execute_arguments(execute, &compiled, &prepared.types).await?;
            let statement = prepared.statement.as_deref().expect("it has a plan").clone();
            let types: Vec<_> = prepared.types.iter().copied().map(Some).collect();
            let ready = self.prepare_dynamic(statement, &types)?;
            self.open_as(frame, 0, &ready, params, true).await
        })
    }

    /// Runs CREATE TABLE AS with the routine's variables and transition tables, and returns the
    /// number of rows. It is planned each time, because the routine may have recreated its sources.
    fn create_table_as<'a>(
        &'a mut self,
        frame: &'a mut Frame,
        scope: usize,
        ready: &'a Ready,
        params: Arc<[Datum]>,
    ) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            self.node.catch_up(&self.cancel).await?;
            let compiled = self.plan_again(frame, scope, ready)?;
            self.check_rights(&compiled.planned.query().expect("CREATE TABLE AS has a query").needs)?;
            let utility = utility_of(&compiled).expect("CREATE TABLE AS is a utility statement");
            let inputs = QueryInputs { params, meters: transition_tables(frame) };
            let tag = self.change_schema(utility, &inputs, &mut Collected::default()).await?;
            let count = tag.strip_prefix("SELECT ").and_then(|count| count.parse().ok());
            self.refresh(frame);
            Ok(count.unwrap_or(0))
        })
    }

    /// The next row.
    pub(super) async fn next_row(&mut self, rows: &mut Rows) -> Result<Option<Vec<Datum>>> {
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
            let view = running.view.expect("it was opened with one");
            let left = self.txn.as_deref_mut().expect("routines run in transactions").txn.enter(view);
            let batch = self.step(running).await;
            self.txn.as_deref_mut().expect("reading does not end it").txn.leave(left);
            let batch = batch.map_err(|error| match &rows.told {
                Some(text) => in_statement(error, text),
                None => error,
            });
            match batch? {
                Some(batch) => rows.ready.extend((0..batch.len()).map(|i| batch.row(i))),
                None => {
                    rows.running = None;
                    self.apply_effects().await?;
                }
            }
        }
    }

    /// The transaction ends: what has been opened keeps its rows.
    pub(super) async fn hold_rows(&mut self, frame: &mut Frame) -> Result<()> {
        for n in 0..frame.rows.len() {
            // A loop that commits in each round has been held since the first.
            let Some(mut rows) = frame.rows[n].take_if(|rows| rows.running.is_some()) else { continue };
            let kinds = rows.columns.iter().map(|column| column.ty.kind).collect();
            let mut left = Box::new(Output::new(kinds, self.memory()));
            while let Some(row) = self.next_row(&mut rows).await? {
                if left.push(&row)? {
                    self.put_away(&mut left)?;
                }
            }
            rows.held = Some((self.finish_output(left)?, 0));
            frame.rows[n] = Some(rows);
        }
        Ok(())
    }

    /// Functions see settings and names as they are now.
    pub(super) fn refresh(&mut self, frame: &mut Frame) {
        let EvalContext { session, text, .. } = self.eval_context(Arc::new([]), 0);
        (frame.eval.session, frame.eval.text) = (session, text);
        let derived = self.derived();
        (frame.environment, frame.generation) = (derived.environment.clone(), derived.generation);
    }

    fn run_inner_utility<'a>(
        &'a mut self,
        utility: &'a Utility,
        statement: &'a Statement,
        compiled: &'a Arc<Compiled>,
        params: Arc<[Datum]>,
    ) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.run_utility_inside(utility, statement, compiled, params))
    }

    /// Fails where a table is made of other columns or indexes now that a statement around is changing: what that one still
    /// writes would be lost.
    fn check_in_use(&mut self, utility: &Utility) -> Result<()> {
        if self.routines.in_use.is_empty() {
            return Ok(());
        }
        let catalog = self.derived().view.catalog.clone();
        let is_same = |before: &TableDesc| {
            let Some(now) = catalog.get(before.id) else { return false };
            let columns = |table: &TableDesc| -> Vec<_> {
                table.columns.iter().map(|column| (column.attnum, column.ty)).collect()
            };
            let indexes =
                |table: &TableDesc| -> Vec<_> { table.indexes.iter().map(|index| index.id).collect() };
            columns(now) == columns(before) && indexes(now) == indexes(before)
        };
        let Some(table) = self.routines.in_use.iter().find(|table| !is_same(table)) else { return Ok(()) };
        let verb = match crate::session::utility::verb(utility) {
            "TRUNCATE TABLE" => "TRUNCATE",
            verb => verb,
        };
        let message = format!(
            "cannot {verb} \"{}\" because it is being used by active queries in this session",
            table.name
        );
        Err(SqlError::new(SqlState::OBJECT_IN_USE, message))
    }

    async fn run_utility_inside(
        &mut self,
        utility: &Utility,
        statement: &Statement,
        compiled: &Arc<Compiled>,
        params: Arc<[Datum]>,
    ) -> Result<Outcome> {
        use Utility as U;
        let refused = match utility {
            U::Begin(_)
            | U::Commit { .. }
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
        if let Some(what) = refused {
            let message = format!("{what} cannot be executed from a function");
            return Err(SqlError::new(SqlState::ACTIVE_TRANSACTION, message));
        }
        match utility {
            U::Fetch(fetch) => self.change_cursor(&fetch.cursor.name),
            U::Close(Some(cursor)) => self.change_cursor(&cursor.name),
            U::Close(None) | U::Prepare { .. } | U::Deallocate(_) => self.do_for_good(),
            _ => {}
        }
        let work = Work {
            is_simple: false,
            statement: Arc::new(statement.clone()),
            text: "".into(),
            compiled: Some(compiled.clone()),
            params,
            formats: Arc::new([]),
        };
        let mut sink = Collected::default();
        self.run_utility(work, &mut sink, false).await?;
        self.check_in_use(utility)?;
        let count = sink.tag.rsplit(' ').next().and_then(|count| count.parse().ok());
        Ok(Outcome { columns: sink.columns, count: count.unwrap_or(sink.rows.len() as u64), rows: sink.rows })
    }
}

/// Makes a trigger's transition tables available to the operators of a plan.
fn transition_tables(frame: &Frame) -> Meters {
    let tables = frame.tables.iter();
    tables.fold(Meters::default(), |meters, (table, rows)| meters.with_rows(table.number, rows.clone()))
}

/// What a utility statement would have sent to the client.
#[derive(Default)]
pub struct Collected {
    pub columns: Option<Arc<[Field]>>,
    pub rows: Vec<Vec<Datum>>,
    notices: Vec<(Severity, SqlError)>,
    tag: String,
}

impl Collected {
    /// Passes on what the client is told beside.
    pub fn pass_notices(&mut self, sink: &mut dyn ResultSink) {
        self.notices.drain(..).for_each(|(severity, notice)| sink.notice(severity, &notice));
    }
}

impl ResultSink for Collected {
    fn text_context(&mut self, _: &Arc<TextContext>) {}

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
