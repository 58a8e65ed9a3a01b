//! What the evaluation of an expression may ask of its surroundings.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use cairn_kv::seam::BoxFuture;
use cairn_txn_types::TxnError;

use super::course::Course;
use crate::func::{Told, Wait};
use crate::interrupt;
use crate::types::network::Inet;
use crate::types::{Datum, Oid, TextContext};
use crate::{Result, SqlError};

/// What functions ask of the session. Methods with a default are features that a caller may lack.
pub trait SessionView: Send + Sync {
    /// Returns this session with the privileges of `role`, or `None` if that changes nothing.
    fn with_role(&self, _role: Oid) -> Option<Arc<dyn SessionView>> {
        None
    }
    /// Answers a request for a service whose type a higher crate defines, such as the catalog.
    fn provide(&self, _request: &mut ServiceRequest<'_>) {}
    /// Wall clock, microseconds since the Unix epoch (through the node's `Clock`).
    fn clock_micros(&self) -> u64;
    /// 64 random bits (through the node's `Rng`).
    fn random(&self) -> u64;
    /// The same for `random()`, which after [`SessionView::set_seed`] are no secret.
    fn seeded_random(&self) -> u64 {
        self.random()
    }
    /// `setseed`
    fn set_seed(&self, seed: f64) -> Result<()> {
        let _ = seed;
        Err(SqlError::unsupported("setseed here"))
    }
    /// Fails once the statement is to end.
    fn check_cancel(&self) -> Result<()> {
        Ok(())
    }
    /// Has the client warned when the statement has run.
    fn warn(&self, message: String) {
        let _ = message;
    }
    /// Effective role.
    fn current_user(&self) -> String;
    /// Role the session began with.
    fn session_user(&self) -> String {
        self.current_user()
    }
    /// Database.
    fn database(&self) -> String;
    /// Backend process id shown to clients.
    fn backend_pid(&self) -> i32;
    /// `pg_reload_conf`: the node reads its configuration again.
    fn reload(&self) -> Result<()> {
        Err(SqlError::unsupported("pg_reload_conf here"))
    }
    /// Forgets what statements have taken, those of a role, of a database or of one number where that is not zero.
    fn forget_figures(&self, role: Oid, database: Oid, statement: i64) -> Result<()> {
        let _ = (role, database, statement);
        Err(SqlError::unsupported("pg_stat_statements_reset here"))
    }
    /// What the event trigger is told that runs.
    fn told_by_event(&self) -> Option<Arc<Told>> {
        None
    }
    /// How the client is connected.
    fn connection(&self) -> Option<Arc<ConnectionInfo>> {
        None
    }
    /// Schemas of the search path that exist, without the implicit `pg_catalog`.
    fn search_path(&self) -> Vec<String>;
    /// A setting's value as SHOW prints it; `None`: there is no such setting.
    fn setting(&self, name: &str) -> Option<String>;
    /// `set_config`: SET, or SET LOCAL (`None`: to the default); returns the new value.
    fn set_setting(&self, name: &str, value: Option<&str>, local: bool) -> Result<String> {
        let _ = (name, value, local);
        Err(SqlError::unsupported("set_config"))
    }
    /// `pg_notify`: the transaction announces something to those who listen to a channel.
    fn announce(&self, channel: &str, payload: &str) -> Result<()> {
        let _ = (channel, payload);
        Err(SqlError::unsupported("pg_notify here"))
    }
    /// The channels that the session listens to.
    fn listened_channels(&self) -> Vec<String> {
        Vec::new()
    }
    /// How much of the room for notifications is taken, of one.
    fn notification_queue_usage(&self) -> f64 {
        0.0
    }

    /// Whether `count` calls of `nextval` can return, or fail for good, without waiting.
    fn has_sequence_values(&self, _sequence: Oid, _count: u64) -> bool {
        true
    }
    /// Waits until [`SessionView::has_sequence_values`] holds.
    fn reserve_sequence(&self, _sequence: Oid, _count: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Err(SqlError::unsupported("nextval")) })
    }
    /// Gives back the reserved values that were not used.
    fn release_sequences(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Reads the positions of all sequences, before a scan of `pg_sequences`.
    fn read_sequences(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { Ok(()) })
    }
    /// A sequence's `last_value` and `is_called` columns as of [`SessionView::read_sequences`].
    /// Checks no privileges: the statement that reads the sequence does.
    fn sequence_position(&self, _sequence: Oid) -> Option<(i64, bool)> {
        None
    }
    /// Fails with 42501 unless the current role may call `nextval` on the sequence.
    fn check_nextval_privilege(&self, _sequence: Oid) -> Result<()> {
        Err(SqlError::unsupported("nextval"))
    }
    /// `nextval` without its privilege check.
    /// Evaluation does not wait: the session has reserved a block of values before.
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
    /// Does what a function that waits is for, with its arguments.
    fn wait<'a>(&'a self, wait: Wait, args: &'a [Datum]) -> BoxFuture<'a, Result<Datum>> {
        let _ = (wait, args);
        Box::pin(async { Err(SqlError::unsupported("waiting")) })
    }
    /// Whether a DEFERRABLE constraint waits for the end of the transaction now; `initially`: it does unless something
    /// else was said.
    fn defers(&self, constraint: Oid, initially: bool) -> Result<bool> {
        let _ = constraint;
        Ok(initially)
    }
    /// Fails within a security-restricted operation, which cannot do `what`: it would outlast the operation.
    fn check_unrestricted(&self, what: &str) -> Result<()> {
        let _ = what;
        Ok(())
    }
    /// How many triggers run inside of others.
    fn trigger_depth(&self) -> i32 {
        0
    }
    /// When the node started, microseconds since the Unix epoch.
    fn node_start_micros(&self) -> u64 {
        self.clock_micros()
    }
    /// Where the node's log ends, in bytes.
    fn log_end(&self) -> u64 {
        0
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

/// One statement's execution, as its expressions see it.
#[derive(Clone)]
pub struct EvalContext {
    /// Bind parameters.
    pub params: Arc<[Datum]>,
    /// Slots of enclosing queries' current rows (`Scalar::Outer`), set by `Apply`.
    pub outer: Vec<Datum>,
    /// Start of the statement, microseconds since 2000 in UTC.
    pub statement_time: i64,
    /// Formats; holds the transaction's start too.
    pub text: Arc<TextContext>,
    /// The session.
    pub session: Arc<dyn SessionView>,
    /// Where an expression that waits has come to, while one is evaluated.
    pub course: Option<Arc<Course>>,
}

impl EvalContext {
    /// A context for constants while a statement is planned. What takes long fails there, and is left to its execution.
    pub fn planning() -> EvalContext {
        let session = NoSession { looks_left: Some(AtomicU32::new(PATIENCE)) };
        EvalContext { session: Arc::new(session), ..EvalContext::constant() }
    }

    /// Fails once the statement is canceled: functions that compute for long look now and then.
    pub fn check_cancel(&self) -> Result<()> {
        interrupt::checkpoint();
        self.session.check_cancel()
    }

    /// A context for expressions that depend on nothing: tests, values of the catalog.
    pub fn constant() -> EvalContext {
        EvalContext {
            params: Arc::new([]),
            outer: Vec::new(),
            statement_time: 0,
            text: Arc::default(),
            session: Arc::new(NoSession { looks_left: None }),
            course: None,
        }
    }

    /// Start of the transaction, microseconds since 2000 in UTC.
    pub fn transaction_time(&self) -> i64 {
        self.text.transaction_time
    }

    /// A number of the transaction, which the rows that it writes keep (`xmin`): two transactions have the same one once in
    /// four billion times.
    pub fn xid(&self) -> u32 {
        // When it began, and whose it is, tells it from all others. The lowest numbers have meanings of their own.
        let whose = u64::from(self.session.backend_pid().cast_unsigned()).rotate_left(40);
        let mixed = (self.transaction_time().cast_unsigned() ^ whose).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        ((mixed >> 32) as u32).max(3)
    }

    /// The same with 64 bits, the lower of which are that one: it tells transactions from one another, and later ones have greater
    /// ones, by the second.
    pub fn full_xid(&self) -> u64 {
        let seconds = self.transaction_time().max(0).cast_unsigned() / 1_000_000;
        seconds << 32 | u64::from(self.xid())
    }

    /// The course of the expression that is evaluated, which waits.
    pub(super) fn course(&self) -> Result<&Course> {
        self.course.as_deref().ok_or_else(|| SqlError::unsupported("a call of a user's function here"))
    }

    /// The clock, microseconds since 2000 in UTC.
    pub fn clock(&self) -> i64 {
        self.session.clock_micros() as i64 - crate::types::datetime::EPOCH_UNIX_MICROS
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

/// The session of [`EvalContext::constant`]: a clock that stands still.
struct NoSession {
    /// How often it may be asked whether to go on.
    looks_left: Option<AtomicU32>,
}

/// Looks of functions that take long for which planning waits: some hundredths of a second.
const PATIENCE: u32 = 200;

impl SessionView for NoSession {
    fn clock_micros(&self) -> u64 {
        crate::types::datetime::EPOCH_UNIX_MICROS as u64
    }

    fn random(&self) -> u64 {
        0
    }

    fn check_cancel(&self) -> Result<()> {
        let Some(left) = &self.looks_left else { return Ok(()) };
        let looked = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        looked.map(|_| ()).map_err(|_| TxnError::Canceled.into())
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

/// A client's connection, for those who ask.
#[derive(Clone, Debug)]
pub struct ConnectionInfo {
    /// Its address and port.
    pub client: (Inet, u16),
    /// Those of the node that it has come to.
    pub server: (Inet, u16),
    /// How it is encrypted; `None`: not.
    pub encryption: Option<Encryption>,
}

/// How a connection is encrypted.
#[derive(Clone, Debug)]
pub struct Encryption {
    /// `TLSv1.3`
    pub version: String,
    /// Name of the algorithms.
    pub cipher: String,
    /// Whom the client's certificate names.
    pub client: Option<String>,
}
