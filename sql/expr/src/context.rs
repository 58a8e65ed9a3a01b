//! The context of expression evaluation: parameters, outer rows, formatting settings and access to
//! the session.
//!
//! Builtins reach the session only through the [`SessionView`] trait, so that expressions can also
//! be evaluated without one, for constant folding and in tests.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cairn_kv::env::BoxFuture;
use cairn_sql_types::network::Inet;
use cairn_sql_types::{Datum, Oid, Result, SqlError, TextContext, interrupt};
use cairn_txn_types::TxnError;

use crate::func::table::RowSink;
use crate::func::{AsyncOp, EventTriggerData};
use crate::memo::EvalMemo;
use crate::progress::Progress;

/// The session services that builtins use. Methods with a default implementation are optional.
pub trait SessionView: Send + Sync {
    /// Returns this session with the privileges of `role`, or `None` if that changes nothing.
    fn with_role(&self, _role: Oid) -> Option<Arc<dyn SessionView>> {
        None
    }
    /// Answers a request for a service whose type a higher crate defines, such as the catalog.
    fn provide(&self, _request: &mut ServiceRequest<'_>) {}
    /// Returns the wall-clock time in microseconds since the Unix epoch, from the node's `Clock`.
    fn clock_micros(&self) -> u64;
    /// Returns the wall-clock time in nanoseconds since the Unix epoch, but at least `_step_nanos`
    /// more than the session's previous result.
    fn ascending_clock_nanos(&self, _step_nanos: u64) -> u64 {
        self.clock_micros() * 1000
    }
    /// Returns 64 random bits from the node's `Rng`.
    fn random(&self) -> u64;
    /// Returns 64 random bits for SQL's `random()`. They are predictable after
    /// [`SessionView::set_seed`], so they must not be used for secrets.
    fn seeded_random(&self) -> u64 {
        self.random()
    }
    /// `setseed`
    fn set_seed(&self, seed: f64) -> Result<()> {
        let _ = seed;
        Err(SqlError::unsupported("setseed in this context"))
    }
    /// Returns an error if the statement has been canceled.
    fn check_cancel(&self) -> Result<()> {
        Ok(())
    }
    /// Returns false in an isolated session, whose futures must never be pending.
    fn may_wait(&self) -> bool {
        true
    }
    /// Queues a warning, which is sent to the client after the statement.
    fn warn(&self, message: String) {
        let _ = message;
    }
    /// Shows the progress of the running command to other sessions, or removes it.
    fn report_progress(&self, _progress: Option<&Progress>) {}
    /// Returns the effective role.
    fn current_user(&self) -> String;
    /// Returns the session user.
    fn session_user(&self) -> String {
        self.current_user()
    }
    /// Returns the name of the current database.
    fn database(&self) -> String;
    /// Returns the backend process ID shown to clients.
    fn backend_pid(&self) -> i32;
    /// `pg_reload_conf`: makes the node reload its configuration.
    fn reload(&self) -> Result<()> {
        Err(SqlError::unsupported("pg_reload_conf in this context"))
    }
    /// `pg_stat_statements_reset`: discards the statistics that match a role, a database and a
    /// query ID. 0 matches any.
    fn reset_statement_stats(&self, role: Oid, database: Oid, statement: i64) -> Result<()> {
        let _ = (role, database, statement);
        Err(SqlError::unsupported("pg_stat_statements_reset in this context"))
    }
    /// Marks a member of the extension whose script is running as a configuration table.
    fn mark_config_table(&self, _table: Oid, _condition: &str) -> Result<()> {
        Err(SqlError::unsupported("pg_extension_config_dump in this context"))
    }
    /// Returns the data of the running event trigger, if any.
    fn event_trigger_data(&self) -> Option<Arc<EventTriggerData>> {
        None
    }
    /// Returns information about the client connection, if there is one.
    fn connection(&self) -> Option<Arc<ConnectionInfo>> {
        None
    }
    /// Returns the existing schemas of the search path, without the implicit `pg_catalog`.
    fn search_path(&self) -> Vec<String>;
    /// Returns the value of a setting as `SHOW` prints it, or `None` if there is no such setting.
    fn setting(&self, name: &str) -> Option<String>;
    /// `set_config`: performs `GROUPING_SET_COLUMN` or `SET LOCAL` and returns the new value. A
    /// `value` of `None` restores the default.
    fn set_setting(&self, name: &str, value: Option<&str>, local: bool) -> Result<String> {
        let _ = (name, value, local);
        Err(SqlError::unsupported("set_config"))
    }
    /// `pg_notify`: queues a notification on `channel` in the current transaction.
    fn notify(&self, channel: &str, payload: &str) -> Result<()> {
        let _ = (channel, payload);
        Err(SqlError::unsupported("pg_notify in this context"))
    }
    /// Returns the channels on which the session listens.
    fn listening_channels(&self) -> Vec<String> {
        Vec::new()
    }
    /// Returns the fraction of the notification queue that is in use, from 0 to 1.
    fn notification_queue_usage(&self) -> f64 {
        0.0
    }

    /// Returns whether `count` calls of `nextval` can complete without waiting, either with a value
    /// or with a permanent error.
    fn has_sequence_values(&self, _sequence: Oid, _count: u64) -> bool {
        true
    }
    /// Waits until [`SessionView::has_sequence_values`] holds.
    fn reserve_sequence(&self, _sequence: Oid, _count: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Err(SqlError::unsupported("nextval")) })
    }
    /// Releases the reserved values that were not used.
    fn release_sequences(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Reads the positions of all sequences, before a scan of `pg_sequences`.
    fn read_sequences(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// Returns a sequence's `last_value` and `is_called` as of [`SessionView::read_sequences`].
    /// Checks no privileges: the statement that reads the sequence does.
    fn sequence_position(&self, _sequence: Oid) -> Option<(i64, bool)> {
        None
    }
    /// Fails with 42501 unless the current role may call `nextval` on the sequence.
    fn check_nextval_privilege(&self, _sequence: Oid) -> Result<()> {
        Err(SqlError::unsupported("nextval"))
    }
    /// `nextval` without its privilege check. It does not wait, but takes a value from a block that
    /// the session has reserved.
    fn nextval(&self, sequence: Oid) -> Result<i64> {
        let _ = sequence;
        Err(SqlError::unsupported("nextval"))
    }
    /// `currval`; fails with 55000 before the session's first `nextval`.
    fn currval(&self, sequence: Oid) -> Result<i64> {
        let _ = sequence;
        Err(SqlError::unsupported("currval"))
    }
    /// `lastval`.
    fn lastval(&self) -> Result<i64> {
        Err(SqlError::unsupported("lastval"))
    }
    /// `setval`.
    fn setval(&self, sequence: Oid, value: i64, is_called: bool) -> Result<i64> {
        let _ = (sequence, value, is_called);
        Err(SqlError::unsupported("setval"))
    }
    /// Performs the operation of an asynchronous builtin.
    fn wait<'a>(&'a self, wait: AsyncOp, args: &'a [Datum]) -> BoxFuture<'a, Result<Datum>> {
        let _ = (wait, args);
        Box::pin(async { Err(SqlError::unsupported("calling a blocking function in this context")) })
    }
    /// Performs the operation of an asynchronous set-returning function.
    fn produce_rows<'a>(
        &'a self,
        op: AsyncOp,
        args: &'a [Datum],
        sink: &'a mut RowSink<'a>,
    ) -> BoxFuture<'a, Result<()>> {
        let _ = (op, args, sink);
        Box::pin(async { Err(SqlError::unsupported("calling a blocking function in this context")) })
    }
    /// Returns whether a `FLAG_DEFERRABLE` constraint is currently deferred. `initially` is its
    /// mode unless `SET CONSTRAINTS` has changed it.
    fn is_deferred(&self, constraint: Oid, initially: bool) -> Result<bool> {
        let _ = constraint;
        Ok(initially)
    }
    /// Fails inside a security-restricted operation. `what` names the action, whose effects would
    /// outlast that operation.
    fn check_unrestricted(&self, what: &str) -> Result<()> {
        let _ = what;
        Ok(())
    }
    /// Makes the transaction's ID count as assigned, even if the transaction writes nothing.
    fn assign_xid(&self) {}
    /// Returns whether the ID counts as assigned, apart from current writes and row locks.
    fn has_xid(&self) -> bool {
        false
    }
    /// Returns the current nesting depth of triggers.
    fn trigger_depth(&self) -> i32 {
        0
    }
    /// Returns the region of the node to which the client is connected, if it has one.
    fn region(&self) -> Result<Option<String>> {
        Err(SqlError::unsupported("cairn_region in this context"))
    }
    /// Returns the active cluster version, as far as this node knows.
    fn cluster_version(&self) -> Result<u32> {
        Err(SqlError::unsupported("cairn_cluster_version in this context"))
    }
    /// Returns the node's start time, in microseconds since the Unix epoch.
    fn node_start_micros(&self) -> u64 {
        self.clock_micros()
    }
}

/// A request for a value of one type, modeled on `std::error::Request`.
///
/// The catalog contains expressions and expressions call functions that read the catalog, so
/// [`SessionView`] cannot name the catalog's types. The crate that defines a service wraps the
/// request in a typed accessor.
pub struct ServiceRequest<'a>(&'a mut dyn Any);

impl ServiceRequest<'_> {
    /// Supplies the result of `make` if a `T` was requested.
    pub fn provide_with<T: 'static>(&mut self, make: impl FnOnce() -> T) {
        if let Some(slot) = self.0.downcast_mut::<Option<T>>() {
            *slot = Some(make());
        }
    }
}

impl dyn SessionView {
    /// Returns the session's service of type `T`, if it provides one.
    pub fn service<T: 'static>(&self) -> Option<T> {
        let mut slot = None::<T>;
        self.provide(&mut ServiceRequest(&mut slot));
        slot
    }
}

/// The state of one statement execution that expressions can access.
#[derive(Clone)]
pub struct EvalContext {
    /// Bind parameters.
    pub params: Arc<[Datum]>,
    /// Values of correlated references (`Scalar::Outer`), set by `Apply`.
    pub outer: Vec<Datum>,
    /// Start time of the statement, in microseconds since 2000-01-01 UTC.
    pub statement_time: i64,
    /// Settings for text input and output. Also holds the transaction's start time.
    pub text: Arc<TextContext>,
    pub session: Arc<dyn SessionView>,
    /// The memo of the current evaluation, if the expression may suspend for a subquery or routine.
    pub memo: Option<Arc<EvalMemo>>,
}

impl EvalContext {
    /// Returns a context for constant folding. Long computations fail in it, which defers them to
    /// execution.
    pub fn planning() -> EvalContext {
        let session = NoSession { checks_left: Some(AtomicU32::new(MAX_FOLDING_CHECKS)) };
        EvalContext { session: Arc::new(session), ..EvalContext::constant() }
    }

    /// Fails if the statement has been canceled. Long-running functions call this periodically.
    pub fn check_cancel(&self) -> Result<()> {
        interrupt::checkpoint();
        self.session.check_cancel()
    }

    /// Returns a context without a session, for tests and for constant expressions from the
    /// catalog.
    pub fn constant() -> EvalContext {
        EvalContext {
            params: Arc::new([]),
            outer: Vec::new(),
            statement_time: 0,
            text: Arc::default(),
            session: Arc::new(NoSession { checks_left: None }),
            memo: None,
        }
    }

    /// Returns the transaction's start time, in microseconds since 2000-01-01 UTC.
    pub fn transaction_time(&self) -> i64 {
        self.text.transaction_time
    }

    /// Returns the 32-bit transaction ID, which is stored as `xmin` in the rows that the
    /// transaction writes. It is a hash, so two transactions collide with a probability of about
    /// 2^-32.
    pub fn xid(&self) -> u32 {
        // The start time and the backend PID identify the transaction. IDs 0 to 2 are reserved, as
        // in PostgreSQL.
        let pid_bits = u64::from(self.session.backend_pid().cast_unsigned()).rotate_left(40);
        let mixed = (self.transaction_time().cast_unsigned() ^ pid_bits).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed >> 32) as u32).max(3)
    }

    /// Returns the 64-bit transaction ID: the start time in seconds in the upper half, and
    /// [`EvalContext::xid`] in the lower. A transaction that starts in a later second has a greater
    /// ID.
    pub fn full_xid(&self) -> u64 {
        let seconds = self.transaction_time().max(0).cast_unsigned() / 1_000_000;
        seconds << 32 | u64::from(self.xid())
    }

    /// Returns the memo, or an error if the caller does not support suspending the evaluation.
    pub(crate) fn memo(&self) -> Result<&EvalMemo> {
        self.memo
            .as_deref()
            .ok_or_else(|| SqlError::unsupported("calling a user-defined function in this context"))
    }

    /// Returns the current time, in microseconds since 2000-01-01 UTC.
    pub fn clock(&self) -> i64 {
        self.session.clock_micros() as i64 - cairn_sql_types::datetime::EPOCH_UNIX_MICROS
    }
}

impl interrupt::CancelCheck for EvalContext {
    fn check_cancel(&self) -> Result<()> {
        EvalContext::check_cancel(self)
    }
}

impl std::fmt::Debug for EvalContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EvalContext")
            .field("params", &self.params)
            .field("outer", &self.outer)
            .field("statement_time", &self.statement_time)
            .field("text", &self.text)
            .finish_non_exhaustive()
    }
}

/// A stub session with a fixed clock, for [`EvalContext::constant`] and [`EvalContext::planning`].
struct NoSession {
    /// Number of cancellation checks that still succeed. `None` means unlimited.
    checks_left: Option<AtomicU32>,
}

/// Number of cancellation checks after which constant folding gives up. This amounts to some tens
/// of milliseconds.
const MAX_FOLDING_CHECKS: u32 = 200;

impl SessionView for NoSession {
    fn clock_micros(&self) -> u64 {
        cairn_sql_types::datetime::EPOCH_UNIX_MICROS as u64
    }

    fn random(&self) -> u64 {
        0
    }

    fn check_cancel(&self) -> Result<()> {
        let Some(left) = &self.checks_left else { return Ok(()) };
        let decremented = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        decremented.map(|_| ()).map_err(|_| TxnError::Canceled.into())
    }

    fn current_user(&self) -> String {
        "postgres".into()
    }

    fn database(&self) -> String {
        "postgres".into()
    }

    fn backend_pid(&self) -> i32 {
        0
    }

    fn search_path(&self) -> Vec<String> {
        vec!["public".into()]
    }

    fn setting(&self, _: &str) -> Option<String> {
        None
    }
}

/// Network details of a client connection, for system views and functions.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// Address and port of the client.
    pub client: (Inet, u16),
    /// Local address and port that the client connected to.
    pub server: (Inet, u16),
    /// `None` if the connection does not use TLS.
    pub encryption: Option<TlsInfo>,
    /// The authentication method and the identity that it proved, as `method:identity`. `None` if
    /// the client was trusted.
    pub system_user: Option<String>,
}

/// TLS details of a connection.
#[derive(Clone, Debug)]
pub struct TlsInfo {
    /// Protocol version, such as `TLSv1.3`.
    pub version: String,
    /// Name of the cipher suite.
    pub cipher: String,
    /// The name in the client certificate, if there is one.
    pub client: Option<String>,
}
