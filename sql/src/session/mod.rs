//! SQL sessions: the state of one connection, between the wire protocol and the executor.
//!
//! The connection (`cairn-server`) decodes protocol messages and calls the matching [`Session`]
//! method for each, in order. Output goes through [`ResultSink`], which encodes directly into the
//! connection's write buffer. The closest counterpart in PostgreSQL is `tcop/postgres.c`.
//!
//! This file defines the session and its message handlers. The submodules add further
//! `impl Session` blocks. Start with `prepared::portal` (extended protocol), `query_string` (simple
//! protocol), `prepared::compile` (planning), `run` (execution) and `transaction`. The handlers of
//! utility statements are in `commands`.

mod advisory;
mod api;
pub(crate) mod apply;
mod catalog_source;
pub(crate) mod commands;
mod context;
mod function_call;
mod historical_read;
mod identity;
mod invoker;
pub(crate) mod isolated;
mod monitoring;
mod newer_tables;
mod node;
mod notice_queue;
pub(crate) mod prepared;
mod query_string;
mod read_only;
mod reported_settings;
mod retry;
mod routine;
mod run;
mod seeded_rng;
mod sequences;
mod shipping;
mod temporary;
mod timeout;
mod transaction;
mod unattended;
mod wait_for_lockers;
mod walsender;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::settings::{Settings, TcpOptions};
use cairn_sql_catalog::{DatabaseDesc, oids};
use cairn_sql_ddl::SchemaChanges;
use cairn_sql_exec::MemoryAccount;
use cairn_sql_exec::copy::{CopyIn, Format};
use cairn_sql_exec::point::PointBuffers;
use cairn_sql_exec::spill::TempSpace;
use cairn_sql_expr::ConnectionInfo;
use cairn_sql_parser::ast::Statement;
use cairn_sql_parser::parse;
use cairn_sql_planner::plan::OutputColumn;
use cairn_sql_planner::plan::variables::Variables;
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::{Datum, Oid, TextContext, Type};
use cairn_txn::{CancelToken, PostCommit};
use parking_lot::Mutex;

use crate::{Result, SqlError, SqlState};
use advisory::AdvisoryLocks;
use commands::copy::{copy_chunk, copy_finish};
use commands::cursor::Cursors;
use commands::notify::{Notifications, NotifyQueue};
use context::{SessionContext, SessionEffects};
use identity::{SavedIdentity, apply_default_settings, check_identity, resolve_roles};
use monitoring::Monitoring;
use node::listeners::Notification;
use prepared::plan_cache::{Compiled, PlanCache};
use prepared::portal::Portal;
use prepared::statements::PreparedStatements;
use query_string::QueryString;
use reported_settings::ReportedSettings;
use retry::RetryJournal;
use retry::conflict::RecentWrites;
use routine::RoutineState;
use temporary::TempGuard;
use transaction::Transaction;

pub use identity::Credentials;
pub use monitoring::audit;

pub use node::cluster_sessions::SessionSignal;
pub use node::metrics::SqlMetrics;
pub use node::{SessionEntry, SqlNode};
pub use notice_queue::NoticeObserver;
pub use retry::corruption::may_have_intact_replica;
pub(crate) use routine::statement::CollectingSink;
pub use timeout::{Timeout, TimeoutKind};

/// Severity of a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Notice,
    Warning,
    Info,
}

/// Receives a session's output in order. The server implements it over the connection's write
/// buffer.
pub trait ResultSink: Send {
    /// Sets the context used to format subsequent rows as text. Call it before the session's first
    /// row, and again whenever a setting changes the context. The default context applies until the
    /// first call.
    fn set_text_context(&mut self, context: &Arc<TextContext>);
    /// Sends RowDescription (simple protocol and Describe).
    fn row_description(&mut self, columns: &[OutputColumn], formats: &[Format]);
    /// Sends NoData, the response to Describe for a statement that returns no rows.
    fn no_data(&mut self);
    /// Sends ParameterDescription.
    fn parameter_description(&mut self, types: &[Type]);
    /// Sends one row. `formats` has one entry per column, or is empty if all columns are text.
    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], formats: &[Format]);
    /// Fails if an earlier row could not be sent, so that its statement does not commit.
    fn check_rows(&mut self) -> Result<()> {
        Ok(())
    }
    /// Sets the client encoding for subsequent output.
    fn set_client_encoding(&mut self, _encoding: Encoding) {}
    /// Sets the time limit for the next statement of a multi-statement query string. An earlier
    /// statement in the string may have changed it.
    fn set_statement_timeout(&mut self, _timeout: Option<Timeout>) {}
    /// Sets the options of the client's socket. They may be the same as before.
    fn set_tcp_options(&mut self, _options: TcpOptions) {}
    /// Sends CommandComplete with a tag such as `INSERT 0 1` or `SELECT 5`.
    fn complete(&mut self, tag: &str);
    /// Sends EmptyQueryResponse.
    fn empty_query(&mut self);
    /// Sends PortalSuspended: Execute reached its row limit.
    fn suspended(&mut self);
    /// Sends NoticeResponse.
    fn notice(&mut self, severity: Severity, notice: &SqlError);
    /// Sends ParameterStatus for a reported setting that changed.
    fn parameter_status(&mut self, name: &str, value: &str);
    /// Sends NotificationResponse for a NOTIFY by the session `pid`. See
    /// [`Session::send_notifications`].
    fn notification(&mut self, _pid: i32, _channel: &str, _payload: &str) {
        unreachable!("this sink does not support notifications")
    }
    /// Sends CopyOutResponse, which starts COPY … TO STDOUT.
    fn copy_out(&mut self, columns: usize, format: Format);
    /// Sends a chunk of COPY output.
    fn copy_data(&mut self, data: &[u8]);
    /// Sends a part of a CopyData message of less than 2 GiB. The next calls pass its `remaining`
    /// bytes, with no other output in between. Only replication streams divide messages.
    fn copy_data_part(&mut self, data: &[u8], remaining: usize) {
        assert_eq!(remaining, 0, "this sink takes only whole messages");
        self.copy_data(data);
    }
    /// Sends CopyDone.
    fn copy_done(&mut self);
    /// Sends CopyInResponse, which starts COPY … FROM STDIN. The connection then passes the data to
    /// [`Session::copy_data`].
    fn copy_in(&mut self, columns: usize, format: Format);
    /// Returns the current output position, for use with [`ResultSink::rewind`].
    fn mark(&self) -> usize;
    /// Discards the output written since `mark`. Returns false if some of it was already sent.
    fn rewind(&mut self, mark: usize) -> bool;
    /// Removes and returns the encoded output written since `mark`. Returns `None` if some of it
    /// was already sent, or if this sink does not store encoded output.
    fn take_since(&mut self, _mark: usize) -> Option<Vec<u8>> {
        None
    }
    /// Appends encoded output that [`ResultSink::take_since`] returned earlier.
    fn put_encoded(&mut self, _encoded: &[u8]) {
        unreachable!("this sink does not store encoded output")
    }
    /// Returns the output written since `mark`, in any form that differs for different responses.
    /// Returns `None` if some of it was already sent, or if the sink has no such form.
    fn output_since(&self, _mark: usize) -> Option<Cow<'_, [u8]>> {
        None
    }
    /// Begins or ends the repetition of earlier statements for a retry. Their completion must not
    /// restart the timeout of the running statement.
    fn set_repeating(&mut self, _is_repeating: bool) {}
    /// Blocks or unblocks sending. While it is blocked, [`ResultSink::flush`] fails.
    fn set_flush_blocked(&mut self, _blocked: bool) {}
    /// Returns whether the caller should flush before it produces more output.
    fn is_full(&self) -> bool;
    /// Sends the buffered output.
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

/// What the caller must do after [`Session::simple_query`] or [`Session::execute`] returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The message is fully processed.
    Done,
    /// COPY FROM STDIN has started. Call `copy_data` for each chunk, then `copy_done` or
    /// `copy_fail`.
    CopyIn,
    /// START_REPLICATION has started. Send CopyBothResponse and call `stream_changes` repeatedly,
    /// with `copy_data` for each message from the consumer, and finally `copy_done`.
    CopyBoth,
}

/// Identity of a client, from its startup message.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    pub user: String,
    pub database: String,
    pub connection: Option<Arc<ConnectionInfo>>,
    /// Run-time settings from the startup message, including those in `options`.
    pub settings: Vec<(String, String)>,
    /// `replication=database`: the session also accepts replication commands.
    pub is_replication: bool,
}

/// The SQL state of one client connection.
pub struct Session {
    node: Arc<SqlNode>,
    id: u32,
    /// The authenticated role, as it was at login.
    login: Arc<Role>,
    database: Arc<DatabaseDesc>,
    settings: Settings,
    /// The catalog version whose cluster settings were last applied.
    settings_version: u64,
    monitoring: Monitoring,
    cancel: CancelToken,
    txn: Option<Box<Transaction>>,
    statements: PreparedStatements,
    /// Keyed by `Arc<str>` because it points to allocated memory even for the empty name, which
    /// most portals have. `memcmp` takes 10 times as long on the dangling pointer of an empty
    /// `String`.
    portals: BTreeMap<Arc<str>, Box<Portal>>,
    cursors: Cursors,
    /// Sequence number of the most recently created portal or cursor.
    last_portal: u64,
    /// The statements of the open transaction, recorded for automatic retries.
    journal: RetryJournal,
    /// Start time of the running statement. Set on first use.
    statement_time: Option<i64>,
    /// The session's most recent data-modifying statements, for conflict reports.
    recent_writes: Arc<RecentWrites>,
    /// The COPY FROM STDIN in progress.
    copy: Option<Box<CopyIn>>,
    /// Set for a replication connection.
    walsender: Option<Box<walsender::WalSender>>,
    /// The simple-protocol query string in progress.
    batch: QueryString,
    reported: ReportedSettings,
    /// Cached state that depends on the settings and the catalog.
    derived: Option<DerivedState>,
    /// Plans made against a catalog version that only this session sees.
    private_plans: PlanCache,
    follower_reads: Option<Box<historical_read::FollowerReadCache>>,
    effects: Arc<Mutex<SessionEffects>>,
    advisory: Arc<tokio::sync::Mutex<AdvisoryLocks>>,
    /// Whether the session may hold advisory locks.
    has_advisory: bool,
    scratch: PointBuffers,
    /// The account of point plans. It has no limit, so all statements can share it.
    point_memory: MemoryAccount,
    /// State for user-defined routines.
    routines: RoutineState,
    /// Tracks the session's temporary files.
    temp_space: Arc<TempSpace>,
    /// The session-local catalog changes that every transaction starts with: temporary relations.
    session_changes: SchemaChanges,
    /// Owner of the running SECURITY DEFINER routine. The session acts as this role.
    definer: Option<Oid>,
    /// Whether a job issues the statements for the role. See [`unattended`].
    is_unattended: bool,
    /// The calls that this session runs. Unless they are ordinary ones, see [`isolated`].
    call_mode: cairn_sql_expr::CallMode,
    /// For stored calls, the owner of their function, whose privileges limit the search path.
    stored_call_owner: Option<cairn_sql_types::Oid>,
    /// Set if the session belongs to a subscription: the settings that each statement starts with.
    apply_settings: Option<cairn_sql_catalog::settings::SavedSettings>,
    /// The input of the running INSERT or CREATE TABLE AS, if its query is a historical read.
    historical_rows: Option<commands::historical_source::HistoricalRows>,
    /// The roles to restore after the executor has switched to another, innermost last.
    saved_roles: Vec<SavedIdentity>,
    /// Set by the first temporary object.
    temp_guard: Option<TempGuard>,
    notifications: Notifications,
    /// Whether the connection calls [`Session::run_post_commit`] after each response.
    defers_post_commit: bool,
    shipping: shipping::ShippingState,
    /// See [`Session::set_sync_follows`].
    sync_follows: bool,
    /// See [`Session::last_commit`].
    last_commit: Option<cairn_txn::txn::SerialPosition>,
    /// Remaining work of the last commit.
    post_commit: Option<PostCommit>,
}

cairn_txn::shipped_fields! {
    Session;
    copied: id, login, database, settings, cancel, txn, statement_time, batch, derived, effects,
        advisory, has_advisory, routines;
    refused: statements, cursors, walsender, session_changes, definer, is_unattended, call_mode,
        stored_call_owner, apply_settings, historical_rows, temp_guard, notifications;
    unobserved: node, settings_version, monitoring, portals, last_portal, journal, recent_writes,
        copy, reported, private_plans, scratch, point_memory, temp_space, saved_roles,
        defers_post_commit, shipping, sync_follows, last_commit, post_commit, follower_reads;
}

/// State computed from the settings and the catalog. Cached until either changes.
pub(crate) struct DerivedState {
    generation: u64,
    version: u64,
    /// Version of the node's catalog, which supplies roles and privileges also to historical reads.
    node_version: u64,
    view: Arc<SessionContext>,
    text: Arc<TextContext>,
    /// Part of the plan cache's key.
    environment: Arc<str>,
    resolved: Arc<prepared::compile::ResolvedSettings>,
    /// See [`Session::detached_partitions`].
    detached: Vec<Oid>,
}

impl Session {
    /// Starts a session for a client that has authenticated as `client.user` (see
    /// [`SqlNode::credentials`]). `id` is the backend process id shown to clients. Fails with 3D000
    /// for an unknown database and 28000 for an unknown role.
    pub fn new(node: &Arc<SqlNode>, id: u32, client: ClientInfo) -> Result<Session> {
        let (user, database, connection) =
            (client.user.clone(), client.database.clone(), client.connection.clone());
        Session::authorize(node, id, client)
            .inspect(|session| session.audit_login(connection.as_deref()))
            .inspect_err(|error| audit::login_rejected(&user, &database, connection.as_deref(), error))
    }

    fn authorize(node: &Arc<SqlNode>, id: u32, client: ClientInfo) -> Result<Session> {
        let login = node.check_login(&client.user)?;
        if client.is_replication {
            walsender::check_privilege(&login, "start WAL sender")?;
        }
        let database = if client.database.is_empty() { &client.user } else { &client.database };
        let database = node.check_connect(database, &login)?;
        Session::with_login(node, id, client, login, database)
    }

    /// Starts a session without checking that the role may log in or connect, as jobs do.
    pub(crate) fn with_login(
        node: &Arc<SqlNode>,
        id: u32,
        client: ClientInfo,
        login: Arc<Role>,
        database: Arc<DatabaseDesc>,
    ) -> Result<Session> {
        let mut settings = Settings::with_cluster_defaults(&client.user, &node.catalog().roles);
        if node.offline_notice().is_some() {
            settings.set_internal("in_hot_standby", "on");
        }
        if let Some(max) = node.max_connections.get() {
            settings.set_internal("max_connections", &max.to_string());
        }
        if let Some(reserved) = node.reserved_connections.get() {
            settings.set_internal("superuser_reserved_connections", &reserved.to_string());
        }
        let retention = node.db().history_retention().as_secs_f64();
        settings.set_internal("cairn.history_retention", &format!("{retention}s"));
        let catalog = node.catalog();
        if let Some(directory) = node.data_directory.get()
            && (login.is_superuser || catalog.roles.inherits(login.id, oids::READ_ALL_SETTINGS))
        {
            settings.set_internal("data_directory", directory);
        }
        apply_default_settings(&mut settings, &login, &database, &catalog);
        for (name, value) in &client.settings {
            check_identity(&settings, &login, &catalog.roles, name, Some(value))?;
            Settings::check_privilege(name, || login.is_superuser)?;
            settings.set_at_login(name, value, "client")?;
        }
        let acting = resolve_roles(&settings, &login, &catalog.roles);
        settings.set_is_superuser(acting.current.is_superuser, false);
        settings.set_initial();
        let (cancel, recent_writes) = (CancelToken::default(), Arc::<RecentWrites>::default());
        let now = node.db().store().env().clock.wall_micros();
        node.register(
            id,
            SessionEntry {
                user: client.user.clone(),
                database: database.name.clone(),
                application: settings.text("application_name").to_owned(),
                is_replication: client.is_replication,
                connection: client.connection,
                query: "".into(),
                state: "idle",
                cancel: cancel.clone(),
                terminate: None,
                recent_writes: recent_writes.clone(),
                started: now,
                xact_start: 0,
                query_start: 0,
                state_change: now,
                writes_since: None,
                waits_for: None,
                progress: None,
                leader: None,
            },
        );
        let mut session = Session::assemble(node, id, login, database, settings, cancel, recent_writes);
        session.reported = ReportedSettings::new(&session.settings);
        session.walsender = client.is_replication.then(Box::default);
        session.monitoring.stats.sessions.add(1);
        session.log_connection();
        Ok(session)
    }

    fn assemble(
        node: &Arc<SqlNode>,
        id: u32,
        login: Arc<Role>,
        database: Arc<DatabaseDesc>,
        settings: Settings,
        cancel: CancelToken,
        recent_writes: Arc<RecentWrites>,
    ) -> Session {
        let notifications = Notifications::new(database.id);
        let stats = node.statistics.database(database.id);
        Session {
            node: node.clone(),
            id,
            login,
            database,
            settings,
            settings_version: 0,
            monitoring: Monitoring::new(stats.clone(), node.db().store().env().clock.monotonic_nanos()),
            cancel,
            txn: None,
            statements: PreparedStatements::default(),
            portals: BTreeMap::new(),
            cursors: Cursors::default(),
            last_portal: 0,
            journal: RetryJournal::default(),
            statement_time: None,
            recent_writes,
            copy: None,
            walsender: None,
            batch: QueryString::default(),
            reported: ReportedSettings::default(),
            derived: None,
            private_plans: PlanCache::default(),
            follower_reads: None,
            effects: Arc::default(),
            advisory: Arc::new(AdvisoryLocks::new(node.fenced_lease.clone()).into()),
            has_advisory: false,
            scratch: PointBuffers::default(),
            point_memory: MemoryAccount::new(usize::MAX),
            routines: RoutineState::default(),
            temp_space: Arc::new(TempSpace::new(stats)),
            session_changes: SchemaChanges::default(),
            definer: None,
            is_unattended: false,
            call_mode: cairn_sql_expr::CallMode::Session,
            stored_call_owner: None,
            apply_settings: None,
            historical_rows: None,
            saved_roles: Vec::new(),
            temp_guard: None,
            notifications,
            defers_post_commit: false,
            shipping: Default::default(),
            sync_follows: false,
            last_commit: None,
            post_commit: None,
        }
    }

    /// Returns the settings to report at startup with ParameterStatus.
    pub fn reported_settings(&self) -> Vec<(String, String)> {
        self.settings.reported().map(|(n, v)| (n.to_owned(), v.to_owned())).collect()
    }

    /// Returns the options for the client's socket. [`ResultSink::set_tcp_options`] reports
    /// changes.
    pub fn tcp_options(&self) -> TcpOptions {
        self.settings.tcp_options()
    }

    /// Returns the notice to send at startup, if any. Only a node that serves a stopped store has
    /// one.
    pub fn startup_notice(&self) -> Option<SqlError> {
        self.node.offline_notice().cloned()
    }

    /// Returns a token with which another task can cancel the running statement.
    pub fn cancel_token(&self) -> CancelToken {
        self.cancel.clone()
    }

    /// Registers the callback that closes the connection, for `pg_terminate_backend`.
    pub fn on_terminate(&self, terminate: Arc<dyn Fn() + Send + Sync>) {
        self.node.update_session(self.id, |entry| entry.terminate = Some(terminate));
    }

    /// Registers the callback that wakes the connection when notifications are pending. See
    /// [`Session::send_notifications`].
    pub fn on_notification(&self, wake: Arc<dyn Fn() + Send + Sync>) {
        self.notifications.listener().on_notification(wake);
    }

    /// Sends the pending notifications to the client. Call it only between transactions.
    pub fn send_notifications(&mut self, sink: &mut dyn ResultSink) {
        for notification in self.notifications.listener().take() {
            let Notification { message, from } = &*notification;
            sink.notification(from.session as i32, &message.channel, &message.payload);
        }
    }

    /// Declares that the caller will call [`Session::run_post_commit`] right after sending each
    /// response. A commit can then be acknowledged before it is applied.
    pub fn defer_post_commit(&mut self) {
        self.defers_post_commit = true;
    }

    /// Tells the session whether a Sync directly follows the next Execute message. If so, the
    /// statement may commit its implicit transaction early.
    pub fn set_sync_follows(&mut self, sync_follows: bool) {
        self.sync_follows = sync_follows;
    }

    /// Runs the remaining work of the last commit. Other transactions may be waiting for it, and
    /// the next statement of this session would wait too.
    pub async fn run_post_commit(&mut self) {
        if let Some(rest) = &mut self.post_commit {
            rest.await;
            self.post_commit = None;
        }
    }

    /// Returns the transaction status for ReadyForQuery.
    pub fn status(&self) -> TransactionStatus {
        match &self.txn {
            Some(txn) if txn.failed && txn.explicit => TransactionStatus::Failed,
            Some(txn) if txn.explicit => TransactionStatus::Active,
            _ => TransactionStatus::Idle,
        }
    }

    /// Returns whether a lease change could abort the open transaction, so that
    /// [`Session::on_idle_in_transaction`] may have work to do.
    pub fn needs_idle_callback(&self) -> bool {
        self.txn.is_some() && !self.node.db().store().is_alone()
    }

    /// Makes the open transaction resumable, so that it survives a lease transfer (see
    /// [`cairn_txn::Txn::make_resumable`]). Returns false if the caller should try again while the
    /// client remains idle.
    pub async fn on_idle_in_transaction(&mut self) -> bool {
        let Some(open) = &mut self.txn else { return true };
        let is_done = open.txn.make_resumable().await;
        (!self.has_advisory || self.advisory.lock().await.make_resumable().await) && is_done
    }

    #[boxed]
    async fn on_query(&mut self, sql: &str, sink: &mut dyn ResultSink) -> Result<Outcome> {
        self.run_post_commit().await;
        self.cancel.reset();
        self.portals.remove("");
        let started = self.monotonic_nanos();
        let outcome = self.run_query_string(sql, sink).await;
        self.record_execution(started, outcome.is_err(), Some(sql));
        self.monitoring.statement = (!matches!(outcome, Ok(Outcome::Done))).then(|| sql.into());
        if outcome.is_err() {
            self.flush_notices(sink);
            self.batch = QueryString::default();
        }
        let outcome = self.after_message(outcome).await;
        if !matches!(outcome, Ok(Outcome::CopyIn | Outcome::CopyBoth)) {
            self.report_idle();
        }
        self.journal.mark_sent();
        self.reported.report(&self.settings, &self.node, self.id, sink);
        outcome
    }

    async fn run_query_string(&mut self, sql: &str, sink: &mut dyn ResultSink) -> Result<Outcome> {
        self.check_advisory().await?;
        if self.walsender.is_some()
            && let Some(outcome) = self.run_replication_command(sql, sink).await?
        {
            return Ok(outcome);
        }
        // The fingerprint fast path is skipped in three cases. An implicit transaction left open by
        // a pipeline without Sync must end with this string. A failed transaction must reject the
        // statement. A historical read has its own catalog, whose plans are not cached.
        let plain = |t: &Transaction| t.explicit && !t.failed && t.historical_catalog.is_none();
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
        self.batch = QueryString::new(sql, parsed);
        Box::pin(self.run_pending_statements(sink)).await
    }

    async fn on_parse(&mut self, name: &str, sql: &str, parameter_types: &[u32]) -> Result<()> {
        self.run_post_commit().await;
        self.report_active(sql.into());
        let outcome = self.prepare(name, sql, parameter_types).await;
        if outcome.is_err() {
            self.monitoring.statement = Some(sql.into());
        }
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
        if outcome.is_err() {
            self.monitoring.statement = self.statements.get(statement).map(|prepared| prepared.text.clone());
        }
        self.after_message(outcome).await
    }

    /// Handles Describe for a statement: sends the parameter types, then the columns or NoData.
    #[boxed]
    pub async fn describe_statement(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        let outcome = self.describe_prepared(name, sink).await;
        self.after_message(outcome).await
    }

    async fn on_describe_portal(&mut self, name: &str, sink: &mut dyn ResultSink) -> Result<()> {
        let outcome = match self.portals.get(name) {
            Some(portal) => {
                let (compiled, formats) = (portal.compiled.clone(), portal.formats.clone());
                self.describe_columns(&compiled, &formats, sink).await
            }
            // psycopg sends Describe Portal to get the columns of a cursor that it declared.
            None => match self.cursors.columns(name) {
                Some((columns, formats)) => {
                    sink.row_description(columns, formats);
                    Ok(())
                }
                None => Err(prepared::portal::no_portal(name)),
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
        self.run_post_commit().await;
        self.cancel.reset();
        let started = self.monotonic_nanos();
        if let Some(portal) = self.portals.get(portal) {
            self.report_active(portal.prepared.text.clone());
            self.monitoring.statement = Some(portal.prepared.text.clone());
            if let Some(statement) = portal.prepared.statement.as_deref().filter(|_| portal.is_fresh()) {
                self.log_statement(statement, &portal.prepared.text);
            }
        }
        self.begin_execute(portal, max_rows);
        let start = sink.mark();
        let outcome = self.execute_portal(portal, max_rows, sink).await;
        let outcome = self.end_step(outcome, start, sink).await;
        self.record_execution(started, outcome.is_err(), None);
        if let Some(txn) = &mut self.txn {
            // All statements up to the next Sync share this transaction.
            txn.shared = true;
        }
        let outcome = self.after_message(outcome).await;
        self.reported.sync_client_encoding(&self.settings, sink);
        outcome
    }

    fn monotonic_nanos(&self) -> u64 {
        self.node.db().store().env().clock.monotonic_nanos()
    }

    /// Records the latency and outcome of an execution that started at monotonic time `started`.
    /// `sql` is the text of a simple query.
    fn record_execution(&self, started: u64, failed: bool, sql: Option<&str>) {
        let (metrics, nanos) = (self.node.metrics(), self.monotonic_nanos() - started);
        metrics.execution.observe(nanos);
        self.monitoring.stats.active_micros.add(nanos / 1000);
        if failed {
            metrics.errors.inc();
        } else {
            self.log_duration(nanos, sql);
        }
    }

    /// Fails the transaction if `outcome` is an error.
    async fn after_message<T>(&mut self, outcome: Result<T>) -> Result<T> {
        match outcome {
            Ok(done) => Ok(done),
            Err(error) => Err(self.fail_with(error).await),
        }
    }

    /// Handles a Close message for a prepared statement.
    pub fn close_statement(&mut self, name: &str) {
        self.statements.remove(name);
        self.journal.record_redefinition(name);
    }

    /// Handles a Close message for a portal.
    pub fn close_portal(&mut self, name: &str) {
        // A cursor is also a portal. Closing a name that does not exist is not an error.
        if self.portals.remove(name).is_none() && self.cursors.close(Some(name)).is_ok() {
            // A retry would run the function that opened the cursor, and so reopen it.
            self.journal.disable();
        }
    }

    async fn on_sync(&mut self, failed: bool, sink: &mut dyn ResultSink) -> Result<()> {
        let implicit = self.txn.as_ref().is_some_and(|t| !t.explicit);
        let outcome = match (implicit, failed) {
            (true, false) => {
                // Committing a read-only transaction does not count as an execution.
                let started =
                    self.txn.as_ref().filter(|t| t.txn.has_writes()).map(|_| self.monotonic_nanos());
                let outcome = match Box::pin(self.commit_before_response()).await {
                    Ok(()) => Ok(()),
                    Err(error) => self.retry_transaction(error, sink.mark(), true, sink).await.map(|_| ()),
                };
                let outcome = self.after_message(outcome).await;
                if let Some(started) = started {
                    self.record_execution(started, outcome.is_err(), None);
                }
                outcome
            }
            (true, true) => {
                Box::pin(self.rollback()).await;
                Ok(())
            }
            (false, _) => Ok(()),
        };
        if outcome.is_ok() {
            self.monitoring.statement = None;
        }
        if self.txn.is_none() {
            self.portals.clear();
        }
        self.report_idle();
        self.flush_notices(sink);
        self.journal.mark_sent();
        self.reported.report(&self.settings, &self.node, self.id, sink);
        outcome
    }

    #[boxed]
    async fn on_copy_data(&mut self, data: &[u8]) -> Result<()> {
        if let Some(stream) = self.running_stream() {
            return stream.receive(data);
        }
        let outcome = copy_chunk(self, data).await;
        if outcome.is_err() {
            self.copy = None;
            self.batch = QueryString::default();
        }
        self.after_message(outcome).await
    }

    #[boxed]
    async fn on_copy_done(&mut self, sink: &mut dyn ResultSink) -> Result<Outcome> {
        if Box::pin(self.end_stream()).await {
            sink.copy_done();
            // PostgreSQL completes both the copy and the command, and its subscriber expects that.
            sink.complete("COPY 0");
            sink.complete("START_REPLICATION");
            return Ok(Outcome::Done);
        }
        let outcome = copy_finish(self, sink).await;
        self.copy = None;
        if outcome.is_err() {
            self.batch = QueryString::default();
        }
        self.flush_notices(sink);
        self.reported.report(&self.settings, &self.node, self.id, sink);
        let outcome = self.after_message(outcome).await;
        if !matches!(outcome, Ok(Outcome::CopyIn)) {
            self.report_idle();
        }
        outcome
    }

    /// Handles a CopyFail message and returns the error to send.
    #[boxed]
    pub async fn copy_fail(&mut self, message: &str) -> SqlError {
        let context = self.copy.take().map(|copy| copy.error_context());
        self.batch = QueryString::default();
        self.fail().await;
        self.report_idle();
        let error = SqlError::new(SqlState::QUERY_CANCELED, format!("COPY from stdin failed: {message}"));
        match context {
            Some(context) => error.context(context),
            None => error,
        }
    }

    /// Ends the session and rolls back any open transaction.
    #[boxed]
    pub async fn close(&mut self) {
        self.run_post_commit().await;
        self.end_stream().await;
        self.portals.clear();
        self.cursors.clear();
        self.copy = None;
        self.rollback().await;
        // Dropping the transaction that holds the advisory locks releases them.
        *self.advisory.lock().await = AdvisoryLocks::new(self.node.fenced_lease.clone());
        self.node.listeners().unregister(self.id);
        self.node.unregister(self.id);
        self.drop_temporary_slots().await;
        self.log_disconnection();
    }

    /// Returns the queue for LISTEN and NOTIFY actions. Begins a transaction unless one is open.
    fn notify_queue(&mut self) -> NotifyQueue<'_> {
        self.ensure_transaction();
        let txn = self.txn.as_deref_mut().expect("just opened");
        NotifyQueue { node: &self.node, txn, notifications: &mut self.notifications }
    }

    /// Returns whether `client_min_messages` lets notices of this severity through.
    fn wants_notice(&self, severity: Severity) -> bool {
        match severity {
            Severity::Info => true,
            Severity::Notice => !matches!(self.settings.text("client_min_messages"), "warning" | "error"),
            Severity::Warning => self.settings.text("client_min_messages") != "error",
        }
    }

    /// Sends a notice, unless `client_min_messages` filters it out.
    fn send_notice(&self, severity: Severity, notice: &SqlError, sink: &mut dyn ResultSink) {
        if !self.wants_notice(severity) {
            return;
        }
        if self.routines.is_nested() {
            // The sink of a nested statement does not lead to the client.
            self.routines.notices.push(severity, notice.clone());
        } else {
            sink.notice(severity, notice);
        }
    }
}

/// A statement to run, with its parameters and the text needed for errors and statistics.
#[derive(Clone)]
pub(crate) struct StatementToRun {
    /// Whether it came through the simple protocol, where a RowDescription precedes the rows.
    is_simple: bool,
    statement: Arc<Statement>,
    text: Arc<str>,
    compiled: Option<Arc<Compiled>>,
    params: Arc<[Datum]>,
    /// Formats of the result columns.
    formats: Arc<[Format]>,
    /// For EXPLAIN in a routine, the variables that `params` holds.
    variables: Option<Arc<Variables>>,
}
