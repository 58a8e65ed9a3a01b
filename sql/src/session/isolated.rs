//! Isolated sessions, which run user-defined functions for callers that cannot wait.
//!
//! Index entries, generated columns and the elements of an array of a domain are computed in the
//! middle of synchronous code, often on a worker thread. Their functions run in a session of their
//! own, with the ordinary interpreter. It has the caller's catalog and role, but refuses every
//! statement that needs storage, so its futures never wait and can be polled in place.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use cairn_sql_catalog::descriptor::routine::CalledRoutine;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::Role;
use cairn_sql_catalog::settings::Settings;
use cairn_sql_catalog::{Catalog, TableDesc};
use cairn_sql_expr::{CallMode, EvalContext, ResolvedRoutine};
use cairn_sql_planner::plan::privileges::RequiredPrivileges;
use cairn_sql_types::keyword::quote_identifier;
use cairn_sql_types::{Datum, Oid, TextContext};
use cairn_txn::{CancelToken, Isolation, TxnError};
use parking_lot::Mutex;

use super::context::SessionEffects;
use super::prepared::plan_cache::Compiled;
use super::{Session, SqlNode};
use crate::{Result, SqlError, SqlState};

/// Maximum number of notices that wait for the end of the calling statement. An index build can
/// raise one per row.
const MAX_NOTICES: usize = 10_000;

/// The isolated sessions of one caller, at one catalog version and settings generation.
pub(super) struct IsolatedSessions {
    /// The caller's process id.
    id: u32,
    login: Arc<Role>,
    cancel: CancelToken,
    /// Each thread that makes a call takes a session out, or starts another.
    idle: Mutex<Vec<(SessionKey, Box<Session>)>>,
}

/// The role of an isolated session and, for stored calls, the schema and owner of their functions.
type SessionKey = (Oid, Option<(Oid, Oid)>);

/// The state of the calling session that an isolated one takes over.
pub(super) struct Caller<'a> {
    pub node: &'a Arc<SqlNode>,
    pub catalog: &'a Arc<Catalog>,
    pub settings: &'a Settings,
    pub role: Oid,
    pub is_unattended: bool,
    pub effects: &'a Mutex<SessionEffects>,
    /// Start of its transaction, in microseconds since 2000-01-01.
    pub transaction_time: i64,
}

impl IsolatedSessions {
    pub fn new(id: u32, login: Arc<Role>, cancel: CancelToken) -> IsolatedSessions {
        IsolatedSessions { id, login, cancel, idle: Mutex::default() }
    }

    /// Calls a function. Fails with 0A000 if it uses a table or would wait.
    pub fn call(&self, caller: &Caller<'_>, called: &ResolvedRoutine, args: Vec<Datum>) -> Result<Datum> {
        let mut called = called.clone();
        // A table keeps its bound expressions when one of their functions is replaced.
        if let Some(current) = caller.catalog.routine(called.desc.id()) {
            called.desc = current.clone();
        }
        if called.desc.is_strict() && args.iter().any(Datum::is_null) {
            return Ok(Datum::Null);
        }
        let time =
            if called.mode == CallMode::Stored { TextContext::NO_CLOCK } else { caller.transaction_time };
        if called.mode == CallMode::Validation {
            called.mode = CallMode::Stored;
        }
        let (is_stored, function) = (called.mode == CallMode::Stored, called.descriptor());
        let key = (caller.role, is_stored.then_some((function.schema, function.owner)));
        let idle = {
            let mut idle = self.idle.lock();
            idle.iter().position(|(own, _)| *own == key).map(|position| idle.swap_remove(position).1)
        };
        let mut session = idle.map_or_else(|| self.start(caller, &called), Ok)?;
        if !is_stored {
            let mut required = RequiredPrivileges::default();
            required.add(0, called.desc.id(), Privileges::EXECUTE);
            session.check_privileges(&required)?;
        }
        session.statement_time = Some(time);
        session.txn.as_deref_mut().expect("it is always in a transaction").start = time;
        let polled = {
            let call = pin!(session.call_function(Arc::new(called), args));
            call.poll(&mut Context::from_waker(Waker::noop()))
        };
        let notices = session.routines.notices.take();
        if !notices.is_empty() {
            let queue = &mut caller.effects.lock().notices;
            queue.extend(notices.into_iter().take(MAX_NOTICES.saturating_sub(queue.len())));
        }
        let Poll::Ready(outcome) = polled else { return Err(not_allowed("waiting")) };
        // An error may have left the session in any state.
        if outcome.is_ok() {
            self.idle.lock().push((key, session));
        }
        outcome
    }

    fn start(&self, caller: &Caller<'_>, called: &ResolvedRoutine) -> Result<Box<Session>> {
        let mut settings = caller.settings.clone();
        if called.mode == CallMode::Stored {
            let path = caller.catalog.default_stored_search_path(called.descriptor());
            let path: Vec<String> = path.iter().map(|schema| quote_identifier(schema)).collect();
            settings = Settings::new(&self.login.name);
            settings.set("search_path", Some(&path.join(", ")), false)?;
        }
        let mut session = self.session(caller.node, caller.catalog, settings, called.mode)?;
        (session.definer, session.is_unattended) = (Some(caller.role), caller.is_unattended);
        session.stored_call_owner = (called.mode == CallMode::Stored).then(|| called.descriptor().owner);
        session.derived = None;
        Ok(session)
    }

    fn session(
        &self,
        node: &Arc<SqlNode>,
        catalog: &Arc<Catalog>,
        settings: Settings,
        mode: CallMode,
    ) -> Result<Box<Session>> {
        let database = catalog.database_by_id(catalog.database).ok_or(TxnError::Canceled)?.clone();
        let (login, cancel) = (self.login.clone(), self.cancel.clone());
        let mut session =
            Box::new(Session::assemble(node, self.id, login, database, settings, cancel, Arc::default()));
        session.call_mode = mode;
        session.ensure_transaction();
        let txn = session.txn.as_deref_mut().expect("just opened");
        // Under READ COMMITTED, every query would take a snapshot.
        (txn.options.isolation, txn.options.read_only) = (Isolation::RepeatableRead, true);
        txn.txn = node.db().begin(txn.options.clone());
        txn.historical_catalog = Some(catalog.clone());
        session.apply_modes(cairn_sql_catalog::settings::TxnModes {
            read_only: true,
            ..session.settings.default_modes()
        });
        Ok(session)
    }
}

/// Returns the context in which a background task computes the index entries of a table. Functions
/// run as its owner.
pub(super) fn maintenance_context(
    node: &Arc<SqlNode>,
    table: &TableDesc,
    cancel: &CancelToken,
) -> Result<Arc<TextContext>> {
    maintenance_context_in(node, &node.catalog_of(node.catalog().database_of(table)), table, cancel)
}

/// Like [`maintenance_context`], in a given catalog of the table's database.
pub(crate) fn maintenance_context_in(
    node: &Arc<SqlNode>,
    catalog: &Arc<Catalog>,
    table: &TableDesc,
    cancel: &CancelToken,
) -> Result<Arc<TextContext>> {
    Ok(owner_session(node, catalog, table, cancel)?.current_text_context())
}

/// Returns the context in which a job evaluates the check constraints of a table. Functions run as
/// its owner. If that is a superuser, those of other roles fail with 42501.
pub(crate) fn validation_context(
    node: &Arc<SqlNode>,
    catalog: &Arc<Catalog>,
    table: &TableDesc,
    cancel: &CancelToken,
) -> Result<EvalContext> {
    let mut session = owner_session(node, catalog, table, cancel)?;
    if catalog.roles.get(table.owner).is_some_and(|owner| owner.is_superuser) {
        session.set_unattended();
    }
    Ok(session.eval_context(Arc::new([]), 0))
}

fn owner_session(
    node: &Arc<SqlNode>,
    catalog: &Arc<Catalog>,
    table: &TableDesc,
    cancel: &CancelToken,
) -> Result<Box<Session>> {
    let owner = catalog.roles.get(table.owner).ok_or(TxnError::Canceled)?.clone();
    let settings = Settings::new(&owner.name);
    let sessions = IsolatedSessions::new(0, owner, cancel.clone());
    sessions.session(node, catalog, settings, CallMode::Stored)
}

impl Session {
    /// Returns whether this is an isolated session.
    pub(super) fn is_isolated(&self) -> bool {
        self.call_mode != CallMode::Session
    }

    /// Fails with 0A000 if this is an isolated session and cannot run the statement.
    pub(super) fn check_isolated_statement(&self, compiled: &Compiled) -> Result<()> {
        match &compiled.query {
            _ if !self.is_isolated() => Ok(()),
            None => Err(not_allowed("a utility statement")),
            Some(query) if !query.tables.is_empty() || query.reads_catalog || query.reads_store => {
                Err(not_allowed("using a table"))
            }
            Some(query) => self.check_isolated_effects(query.plan.calls_volatile_builtins),
        }
    }

    /// Fails with 0A000 if a stored call would have side effects. They would happen with the
    /// privileges of whoever rebuilds the index.
    pub(super) fn check_isolated_effects(&self, has_effects: bool) -> Result<()> {
        match has_effects && self.call_mode == CallMode::Stored {
            true => Err(not_allowed("calling a volatile function")),
            false => Ok(()),
        }
    }

    /// Returns whether an exception handler may catch an error. In a stored call, it must not catch
    /// one that depends on the role, the catalog or the load: the entry could not be computed
    /// again.
    pub(super) fn may_catch(&self, error: &SqlError) -> bool {
        if self.shipping.attempt.as_ref().is_some_and(|attempt| attempt.declined().is_some()) {
            return false;
        }
        let state = error.state();
        let is_incidental = matches!(&state.0[..2], b"0A" | b"53" | b"57")
            || [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::UNDEFINED_FUNCTION].contains(&state);
        !is_incidental || self.call_mode != CallMode::Stored
    }
}

/// Builds the error for something that an isolated session cannot do.
pub(super) fn not_allowed(what: &str) -> SqlError {
    SqlError::unsupported(format!(
        "{what} in a function of an index, a generated column, or a domain inside an array or row"
    ))
}
