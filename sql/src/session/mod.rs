//! Sessions: what one connection holds, between the wire and the executor.
//!
//! The connection (`cairn-server`) decodes messages and calls the methods here in order; output
//! goes through [`ResultSink`], which encodes straight into the connection's write buffer.

mod advisory;
mod analyze;
mod aside;
mod batch;
mod call;
mod compile;
mod conflict;
mod constraints;
mod current_row;
mod cursor;
mod describe;
mod drawn;
mod elsewhere;
mod execute;
mod explain;
pub mod figures;
mod fill;
mod inferred;
mod invoker;
pub mod listeners;
mod lock_table;
mod metrics;
mod node;
mod notice_queue;
mod notify;
mod outlast;
mod past;
mod plan_cache;
mod portal;
mod ranges;
mod replay;
mod revalidate;
mod role;
mod routine;
mod run;
mod schema;
mod seeded;
mod sequences;
mod served;
mod set;
mod source;
mod statements;
mod suited;
mod temporary;
mod tend;
mod told;
mod transaction;
mod utility;
mod view;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::BoxFuture;
use cairn_txn::{CancelToken, Rest};
use parking_lot::Mutex;

use crate::ast::Statement;
use crate::catalog::TableDesc;
use crate::copy::{CopyIn, Format};
use crate::ddl::SchemaChanges;
use crate::exec::direct::Scratch;
use crate::exec::spill::TempSpace;
use crate::expr::ConnectionInfo;
use crate::parse;
use crate::plan::OutputColumn;
use crate::role::Role;
use crate::session::listeners::Listener;
use crate::settings::Settings;
use crate::types::encoding::Encoding;
use crate::types::{Datum, Oid, TextContext, Type};
use crate::{Result, SqlError, SqlState};

use advisory::Advisory;
use batch::Batch;
use conflict::Changes;
use cursor::Cursors;
pub use elsewhere::Signal;
pub use metrics::SqlMetrics;
pub use node::{SessionEntry, SqlNode};
pub use notice_queue::NoticeObserver;
use notify::{Announced, Settling};
use plan_cache::{Compiled, PlanCache};
use portal::Portal;
use replay::Journal;
use role::Caller;
pub use role::Credentials;
use role::{acting, begin_with, check_identity};
use routine::Routines;
use statements::Statements;
use temporary::Keeper;
use transaction::Transaction;
use view::{Effects, View};

/// Severity of a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// NOTICE
    Notice,
    /// WARNING
    Warning,
    /// INFO
    Info,
}

/// Where a statement's output goes, in order. Implemented over the connection's write buffer.
pub trait ResultSink: Send {
    /// What the text form of the rows that follow depends on. To be called before the first row of a
    /// session (the default context is in force until then) and when settings have changed it.
    fn text_context(&mut self, context: &Arc<TextContext>);
    /// Columns of the rows that follow (simple protocol and Describe).
    fn row_description(&mut self, columns: &[OutputColumn], formats: &[Format]);
    /// Describe of something without rows.
    fn no_data(&mut self);
    /// Types of a statement's parameters (Describe).
    fn parameter_description(&mut self, types: &[Type]);
    /// One row. `formats` has one entry for each column, or none (all text).
    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], formats: &[Format]);
    /// Fails where a row could not be sent, so that its statement does not commit.
    fn check_rows(&mut self) -> Result<()> {
        Ok(())
    }
    /// What the client speaks from now on.
    fn client_encoding(&mut self, _encoding: Encoding) {}
    /// One of several statements of a query string begins, with this `statement_timeout`: those before may have changed it.
    fn time_limit(&mut self, _timeout: Option<Duration>) {}
    /// A statement is complete; the tag is `INSERT 0 1`, `SELECT 5` and so on.
    fn complete(&mut self, tag: &str);
    /// An empty query string.
    fn empty_query(&mut self);
    /// Execute stopped at its row limit.
    fn suspended(&mut self);
    /// A notice.
    fn notice(&mut self, severity: Severity, notice: &SqlError);
    /// A reported setting changed.
    fn parameter_status(&mut self, name: &str, value: &str);
    /// A session, by its process id, has announced something to a channel ([`Session::notifications`]).
    fn notification(&mut self, _pid: i32, _channel: &str, _payload: &str) {
        unreachable!("a sink that nobody is notified through")
    }
    /// COPY … TO STDOUT begins.
    fn copy_out(&mut self, columns: usize, format: Format);
    /// A chunk of COPY output.
    fn copy_data(&mut self, data: &[u8]);
    /// COPY output ends.
    fn copy_done(&mut self);
    /// COPY … FROM STDIN begins: the connection now feeds [`Session::copy_data`].
    fn copy_in(&mut self, columns: usize, format: Format);
    /// A point to [`ResultSink::rewind`] to.
    fn mark(&self) -> usize;
    /// Forgets output since `mark`; false when some of it has been sent.
    fn rewind(&mut self, mark: usize) -> bool;
    /// Takes away the output since `mark`, encoded; `None` when some of it has been sent, or where
    /// output is not kept in that form.
    fn cut(&mut self, _mark: usize) -> Option<Vec<u8>> {
        None
    }
    /// Puts back a piece of what was cut.
    fn put(&mut self, _encoded: &[u8]) {
        unreachable!("a sink that nothing is cut from")
    }
    /// The output since `mark` in some form that tells any two answers apart; `None` when some of it has been sent, or
    /// where there is none.
    fn answered(&self, _mark: usize) -> Option<Cow<'_, [u8]>> {
        None
    }
    /// While `holds` is in force nothing is sent: [`ResultSink::flush`] fails instead.
    fn hold(&mut self, _holds: bool) {}
    /// Whether so much is buffered that it should be sent before more is produced.
    fn is_full(&self) -> bool;
    /// Sends what is buffered.
    fn flush(&mut self) -> BoxFuture<'_, Result<()>>;
}

/// Transaction status, for ReadyForQuery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStatus {
    /// Not in a transaction.
    Idle,
    /// In a transaction.
    Active,
    /// In a failed transaction.
    Failed,
}

/// What [`Session::simple_query`] and [`Session::execute`] left to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All done.
    Done,
    /// COPY FROM STDIN has begun: call `copy_data` …, then `copy_done` or `copy_fail`.
    CopyIn,
}

/// Identity of a client, from its startup message.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// Role.
    pub user: String,
    /// Database.
    pub database: String,
    /// How it is connected.
    pub connection: Option<Arc<ConnectionInfo>>,
    /// Run-time settings of the startup message, options included.
    pub settings: Vec<(String, String)>,
}

/// One session.
pub struct Session {
    node: Arc<SqlNode>,
    id: u32,
    /// Who has logged in, as of then.
    login: Arc<Role>,
    database: Arc<TableDesc>,
    settings: Settings,
    cancel: CancelToken,
    txn: Option<Box<Transaction>>,
    statements: Statements,
    /// By names that lie somewhere also when they are empty, as most are: `memcmp` takes ten times as long for an empty `String`.
    portals: BTreeMap<Arc<str>, Box<Portal>>,
    cursors: Cursors,
    /// Number of the portal bound last.
    last_portal: u64,
    /// What the open transaction consists of, to run it again.
    journal: Journal,
    /// When the running statement began, once it was asked for.
    statement_time: Option<i64>,
    /// Its last statements that have changed tables.
    changes: Arc<Changes>,
    /// COPY FROM STDIN under way.
    copy: Option<Box<CopyIn>>,
    /// The query string under way.
    batch: Batch,
    /// What the client was last told of reported settings, and when it was.
    reported: Vec<(String, String)>,
    reported_generation: u64,
    /// Settings generation and catalog version of `view` and what goes with it.
    derived: Option<Derived>,
    /// Plans by the catalog as only this session sees it.
    own_plans: PlanCache,
    effects: Arc<Mutex<Effects>>,
    advisory: Arc<tokio::sync::Mutex<Advisory>>,
    /// It may hold advisory locks.
    has_advisory: bool,
    scratch: Scratch,
    /// What it keeps for users' routines.
    routines: Routines,
    /// Its temporary files.
    temp_space: Arc<TempSpace>,
    /// With which a transaction begins: temporary relations.
    resting: SchemaChanges,
    /// The owner of the SECURITY DEFINER routine that runs: it acts as that one.
    definer: Option<Oid>,
    /// The roles to restore after the executor has switched to another, innermost last.
    saved_roles: Vec<Caller>,
    /// Sees to it that their rows are not taken for garbage.
    keeper: Option<Keeper>,
    /// What it listens to.
    listener: Arc<Listener>,
    announced: Announced,
    /// What it listens to and announces by the commit under way.
    settling: Option<Box<Settling>>,
    /// Somebody calls [`Session::settle`] behind each answer.
    settles: bool,
    /// What the last commit has left to do.
    rest: Option<Rest>,
}

/// What is derived from settings and catalog, kept until either changes.
struct Derived {
    generation: u64,
    version: u64,
    /// Version of the node's catalog, which supplies roles and privileges also to historical reads.
    node_version: u64,
    view: Arc<View>,
    text: Arc<TextContext>,
    /// Part of the plan cache's key.
    environment: Arc<str>,
    /// See [`Session::detached`].
    detached: Vec<Oid>,
}

impl Session {
    /// Begins a session of a client who has shown to be `client.user` ([`SqlNode::credentials`]); `id` is the backend
    /// process id shown to clients. Fails with 3D000 for an unknown database, 28000 for an unknown role.
    pub fn new(node: &Arc<SqlNode>, id: u32, client: ClientInfo) -> Result<Session> {
        let login = node.admit(&client.user)?;
        let database = if client.database.is_empty() { &client.user } else { &client.database };
        let database = node.enter(database, &login)?;
        let mut settings = Settings::of_cluster(&client.user, &node.catalog().roles);
        if node.stopped().is_some() {
            settings.fix("in_hot_standby", "on");
        }
        if let Some(most) = node.max_connections.get() {
            settings.fix("max_connections", &most.to_string());
        }
        if let Some(reserved) = node.reserved_connections.get() {
            settings.fix("superuser_reserved_connections", &reserved.to_string());
        }
        let retention = node.db().history_retention().as_secs_f64();
        settings.fix("cairn.history_retention", &format!("{retention}s"));
        let catalog = node.catalog();
        begin_with(&mut settings, &login, &database, &catalog.roles);
        for (name, value) in &client.settings {
            check_identity(&settings, &login, &catalog.roles, name, Some(value))?;
            Settings::check_right(name, || login.is_superuser)?;
            settings.set(name, Some(value), false)?;
        }
        let acting = acting(&settings, &login, &catalog.roles);
        settings.show_superuser(acting.current.is_superuser, false);
        settings.set_initial();
        let (cancel, changes) = (CancelToken::default(), Arc::<Changes>::default());
        let now = node.db().store().env().clock.wall_micros();
        node.register(
            id,
            SessionEntry {
                user: client.user.clone(),
                database: database.name.clone(),
                application: settings.text("application_name").to_owned(),
                connection: client.connection,
                query: "".into(),
                state: "idle",
                cancel: cancel.clone(),
                terminate: None,
                changes: changes.clone(),
                started: now,
                xact_start: 0,
                query_start: 0,
                state_change: now,
                writes_since: None,
                outlasts: None,
            },
        );
        let reported = settings.reported().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        let reported_generation = settings.generation();
        let listener = Arc::new(Listener::new(database.id));
        Ok(Session {
            node: node.clone(),
            id,
            login,
            database,
            settings,
            cancel,
            txn: None,
            statements: Statements::default(),
            portals: BTreeMap::new(),
            cursors: Cursors::default(),
            last_portal: 0,
            journal: Journal::default(),
            statement_time: None,
            changes,
            copy: None,
            batch: Batch::default(),
            reported,
            reported_generation,
            derived: None,
            own_plans: PlanCache::default(),
            effects: Arc::default(),
            advisory: Arc::default(),
            has_advisory: false,
            scratch: Scratch::default(),
            routines: Routines::default(),
            temp_space: Arc::default(),
            resting: SchemaChanges::default(),
            definer: None,
            saved_roles: Vec::new(),
            keeper: None,
            listener,
            announced: Announced::default(),
            settling: None,
            settles: false,
            rest: None,
        })
    }

    /// Settings reported at startup (ParameterStatus).
    pub fn reported_settings(&self) -> Vec<(String, String)> {
        self.settings.reported().map(|(n, v)| (n.to_owned(), v.to_owned())).collect()
    }

    /// What the client is told at the beginning.
    pub fn notice(&self) -> Option<SqlError> {
        self.node.stopped().cloned()
    }

    /// Cancels the running statement from another task.
    pub fn cancel_token(&self) -> CancelToken {
        self.cancel.clone()
    }

    /// What ends the connection, as `pg_terminate_backend` does.
    pub fn on_terminate(&self, terminate: Arc<dyn Fn() + Send + Sync>) {
        self.node.update_session(self.id, |entry| entry.terminate = Some(terminate));
    }

    /// From now on [`Session::settle`] is called as soon as an answer is on its way: a commit need not have taken effect
    /// before.
    pub fn will_settle(&mut self) {
        self.settles = true;
    }

    /// Does what a commit has left to do. Others may wait for it, and so would whatever comes next here.
    pub async fn settle(&mut self) {
        if let Some(rest) = &mut self.rest {
            rest.await;
            self.rest = None;
        }
    }

    /// For ReadyForQuery.
    pub fn status(&self) -> TransactionStatus {
        match &self.txn {
            Some(txn) if txn.failed && txn.explicit => TransactionStatus::Failed,
            Some(txn) if txn.explicit => TransactionStatus::Active,
            _ => TransactionStatus::Idle,
        }
    }

    /// `idle_session_timeout`, or `idle_in_transaction_session_timeout` within a transaction.
    pub fn idle_timeout(&self) -> Option<Duration> {
        match self.status() {
            TransactionStatus::Idle => self.settings.timeout("idle_session_timeout"),
            _ => self.settings.timeout("idle_in_transaction_session_timeout"),
        }
    }

    /// Whether a transaction is open that might end with a lease, so that [`Session::heed_pause`] may have something to do.
    pub fn heeds_pauses(&self) -> bool {
        self.txn.is_some() && !self.node.db().store().is_alone()
    }

    /// The client takes its time between two messages: its transaction is to outlive this node's leases, too ([`cairn_txn::Txn::make_lasting`]).
    /// False: it is to be told again while the pause goes on.
    pub async fn heed_pause(&mut self) -> bool {
        let Some(open) = &mut self.txn else { return true };
        let is_done = open.txn.make_lasting().await;
        (!self.has_advisory || self.advisory.lock().await.make_lasting().await) && is_done
    }

    /// `statement_timeout`.
    pub fn statement_timeout(&self) -> Option<Duration> {
        self.settings.timeout("statement_timeout")
    }

    async fn on_query(&mut self, sql: &str, sink: &mut dyn ResultSink) -> Result<Outcome> {
        self.settle().await;
        self.cancel.reset();
        self.portals.remove("");
        let began = self.nanos();
        let outcome = self.simple_string(sql, sink).await;
        self.measure(began, outcome.is_err());
        if outcome.is_err() {
            self.tell_notices(sink);
            self.batch = Batch::default();
        }
        let outcome = self.after_message(outcome).await;
        if !matches!(outcome, Ok(Outcome::CopyIn)) {
            self.note_idle();
        }
        self.journal.tell();
        self.report_settings(sink);
        outcome
    }

    async fn simple_string(&mut self, sql: &str, sink: &mut dyn ResultSink) -> Result<Outcome> {
        self.check_advisory().await?;
        // An implicit transaction, of a pipeline that was not synced, ends with this string. A failed one refuses
        // whatever it is; the past has a catalog of its own, whose plans are not kept.
        let plain = |t: &Transaction| t.explicit && !t.failed && t.past.is_none();
        if self.txn.as_deref().is_none_or(plain)
            && let Some(outcome) = self.run_fingerprint(sql, sink).await?
        {
            return Ok(outcome);
        }
        let parsed = parse::parse_in(&self.database.name, sql)?;
        if parsed.is_empty() {
            if self.txn.as_ref().is_some_and(|t| !t.explicit) {
                Box::pin(self.on_sync(false, sink)).await?;
            }
            sink.empty_query();
            return Ok(Outcome::Done);
        }
        self.batch = Batch::new(sql, parsed);
        Box::pin(self.run_batch(sink)).await
    }

    async fn on_parse(&mut self, name: &str, sql: &str, parameter_types: &[u32]) -> Result<()> {
        self.settle().await;
        self.note_query(sql.into());
        let outcome = self.prepare(name, sql, parameter_types).await;
        self.after_message(outcome).await
    }

    async fn on_bind(
        &mut self,
        portal: &str,
        statement: &str,
        parameter_formats: &[Format],
        parameters: &[Option<Bytes>],
        result_formats: &[Format],
    ) -> Result<()> {
        let outcome =
            self.bind_portal(portal, statement, parameter_formats, parameters, result_formats).await;
        self.after_message(outcome).await
    }

    async fn on_describe_statement(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        let outcome = self.describe_prepared(name, sink).await;
        self.after_message(outcome).await
    }

    async fn on_describe_portal(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        let outcome = match self.portals.get(name) {
            Some(portal) => {
                let (compiled, formats) = (portal.compiled.clone(), portal.formats.clone());
                self.describe_columns(&compiled, &formats, sink).await
            }
            // psycopg asks so for the columns of what it has declared.
            None => match self.cursors.columns(name) {
                Some((columns, formats)) => {
                    sink.row_description(columns, formats);
                    Ok(())
                }
                None => Err(portal::no_portal(name)),
            },
        };
        self.after_message(outcome).await
    }

    async fn on_execute(
        &mut self,
        portal: &str,
        max_rows: u32,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        self.settle().await;
        self.cancel.reset();
        let began = self.nanos();
        if let Some(portal) = self.portals.get(portal) {
            self.note_query(portal.prepared.text.clone());
        }
        self.begin_execute(portal, max_rows);
        let start = sink.mark();
        let outcome = self.execute_portal(portal, max_rows, sink).await;
        let outcome = self.end_step(outcome, start, sink).await;
        self.measure(began, outcome.is_err());
        if let Some(txn) = &mut self.txn {
            // What follows up to Sync belongs to it.
            txn.shared = true;
        }
        let outcome = self.after_message(outcome).await;
        self.tell_encoding(sink);
        outcome
    }

    fn nanos(&self) -> u64 {
        self.node.db().store().env().clock.monotonic_nanos()
    }

    /// Something that began then has been executed.
    fn measure(&self, began: u64, failed: bool) {
        let metrics = self.node.metrics();
        metrics.execution.observe((self.nanos() - began) as f64 * 1e-9);
        if failed {
            metrics.errors.inc();
        }
    }

    /// An error fails the transaction.
    async fn after_message<T>(&mut self, outcome: Result<T>) -> Result<T> {
        match outcome {
            Ok(done) => Ok(done),
            Err(error) => Err(Box::pin(self.fail_with(error)).await),
        }
    }

    /// Close of a statement.
    pub fn close_statement(&mut self, name: &str) {
        self.statements.remove(name);
        self.journal.note_renamed(name);
    }

    /// Close of a portal.
    pub fn close_portal(&mut self, name: &str) {
        // A cursor is a portal, too. Where there is neither, nobody minds.
        if self.portals.remove(name).is_none() && self.cursors.close(Some(name)).is_ok() {
            // The function that has opened it would do so again.
            self.journal.give_up();
        }
    }

    async fn on_sync(&mut self, failed: bool, sink: &mut dyn ResultSink) -> Result<()> {
        let implicit = self.txn.as_ref().is_some_and(|t| !t.explicit);
        let outcome = match (implicit, failed) {
            (true, false) => {
                // A reader's end is no work.
                let began = self.txn.as_ref().filter(|t| t.txn.has_writes()).map(|_| self.nanos());
                let outcome = match Box::pin(self.commit_and_answer()).await {
                    Ok(()) => Ok(()),
                    Err(error) => Box::pin(self.run_again(error, sink.mark(), true, sink)).await.map(|_| ()),
                };
                let outcome = self.after_message(outcome).await;
                if let Some(began) = began {
                    self.measure(began, outcome.is_err());
                }
                outcome
            }
            (true, true) => {
                Box::pin(self.rollback()).await;
                Ok(())
            }
            (false, _) => Ok(()),
        };
        if self.txn.is_none() {
            self.portals.clear();
        }
        self.note_idle();
        self.tell_notices(sink);
        self.journal.tell();
        self.report_settings(sink);
        outcome
    }

    async fn on_copy_data(&mut self, data: &[u8]) -> Result<()> {
        let outcome = self.copy_chunk(data).await;
        if outcome.is_err() {
            self.copy = None;
            self.batch = Batch::default();
        }
        self.after_message(outcome).await
    }

    async fn on_copy_done(&mut self, sink: &mut dyn ResultSink) -> Result<Outcome> {
        let outcome = self.copy_finish(sink).await;
        self.copy = None;
        if outcome.is_err() {
            self.batch = Batch::default();
        }
        self.tell_notices(sink);
        self.report_settings(sink);
        let outcome = self.after_message(outcome).await;
        if !matches!(outcome, Ok(Outcome::CopyIn)) {
            self.note_idle();
        }
        outcome
    }

    async fn on_copy_fail(&mut self, message: &str) -> SqlError {
        let context = self.copy.take().map(|copy| copy.position());
        self.batch = Batch::default();
        self.fail().await;
        self.note_idle();
        let error = SqlError::new(SqlState::QUERY_CANCELED, format!("COPY from stdin failed: {message}"));
        match context {
            Some(context) => error.context(context),
            None => error,
        }
    }

    async fn on_close(&mut self) {
        self.settle().await;
        self.portals.clear();
        self.cursors.clear();
        self.copy = None;
        self.rollback().await;
        // Its advisory locks go with what holds them.
        *self.advisory.lock().await = Advisory::default();
        self.node.listeners().leave(self.id);
        self.node.unregister(self.id);
    }

    /// Whether the client wants notices of a severity.
    fn wants(&self, severity: Severity) -> bool {
        match severity {
            Severity::Info => true,
            Severity::Notice => !matches!(self.settings.text("client_min_messages"), "warning" | "error"),
            Severity::Warning => self.settings.text("client_min_messages") != "error",
        }
    }

    /// Sends a notice, unless the client does not want it.
    fn tell(&self, severity: Severity, notice: &SqlError, sink: &mut dyn ResultSink) {
        if !self.wants(severity) {
            return;
        }
        if self.routines.is_inside() {
            // The sink of a nested statement does not lead to the client.
            self.routines.notices.push(severity, notice.clone());
        } else {
            sink.notice(severity, notice);
        }
    }
}

/// A statement to run, with what errors and statistics need.
#[derive(Clone)]
struct Work {
    /// It came by the simple protocol: its columns are described before its rows.
    is_simple: bool,
    statement: Arc<Statement>,
    text: Arc<str>,
    compiled: Option<Arc<Compiled>>,
    params: Arc<[Datum]>,
    /// Formats of what it returns.
    formats: Arc<[Format]>,
}
