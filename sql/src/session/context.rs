//! The session as expressions and system views see it.
//!
//! [`SessionContext`] is an immutable snapshot of the session's catalog, settings and roles, and
//! implements the [`SessionView`] trait that built-in functions call. Functions record their side
//! effects in [`SessionEffects`]. The session applies those when the statement succeeds, and
//! discards them when it is retried.

use super::Severity;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::activity::ActivityDeltas;
use cairn_sql_catalog::ctid::{CtidTable, SharedCtidTable};
use cairn_sql_catalog::dependency::Part;
use cairn_sql_catalog::descriptor::sequence::{SequenceState, exhausted, read_positions};
use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_catalog::privilege::Privileges;
use cairn_sql_catalog::role::{Role, SessionRoles, permission_denied};
use cairn_sql_catalog::settings::Settings;
use cairn_sql_catalog::system::statement_stats::StatementKey;
use cairn_sql_catalog::system::{CatalogSource, CursorEntry};
use cairn_sql_catalog::{Catalog, SequenceDesc, TableDesc};
use cairn_sql_exec::large_object::LargeObjectFds;
use cairn_sql_exec::logical_message::commit_message;
use cairn_sql_exec::spill::TempSpace;
use cairn_sql_expr::func::table::RowSink;
use cairn_sql_expr::func::{AsyncOp, EventTriggerData};
use cairn_sql_expr::progress::Progress;
use cairn_sql_expr::{ConnectionInfo, ServiceRequest, SessionView};
use cairn_sql_planner::plan::privileges::missing_privilege;
use cairn_sql_types::context::ObjectNames;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::interval::add_to_timestamp;
use cairn_sql_types::{Datum, Oid, TypeKind};
use cairn_txn::sequence::Sequence;
use cairn_txn::shipping::{Attempt, DeclineReason};
use cairn_txn::{CancelToken, LockEntry, LockStrength, Txn, TxnError, TxnOptions};
use parking_lot::Mutex;

use super::advisory::AdvisoryLocks;
use super::catalog_source::SessionCatalogSource;
use super::commands::constraints::ConstraintTiming;
use super::historical_read::catalog_for_privileges;
use super::identity::check_identity;
use super::node::SqlNode;
use super::node::listeners::Listener;
use super::prepared::statements::PreparedStatements;
use super::retry::effect_log::{EffectLog, EffectMark};
use super::retry::volatile_log::{VolatileLog, VolatileSource};
use super::run::read_only_error;
use super::seeded_rng::SeededRng;
use super::sequences::{SessionSequences, release};
use super::wait_for_lockers::AwaitedTxns;
use crate::{Result, SqlError, SqlState};

/// The session state that functions modify while a statement runs.
#[derive(Debug, Default)]
pub struct SessionEffects {
    /// The trigger nesting depth, for `pg_trigger_depth`.
    pub trigger_depth: i32,
    pub(super) counters: SessionCounters,
    /// `counters` as of the start of the transaction and of the outermost statement. Each is saved
    /// on the first change.
    before_transaction: Option<SessionCounters>,
    before_statement: Option<SessionCounters>,
    /// Sequences that ran out of cached values. The session reserves more and retries the
    /// statement.
    pub missing_sequences: Vec<Oid>,
    /// Positions set by `setval`, by sequence state. The statement's own `nextval` calls continue
    /// from them at once. Other sessions see them after the statement ends, even if it fails.
    pub setvals: BTreeMap<Oid, (Sequence, SequenceState)>,
    /// Sequence values that the session holds.
    pub sequences: SessionSequences,
    /// `set_config` calls, applied after the statement.
    pub settings: Vec<SettingChange>,
    /// Whether an advisory lock function was called.
    pub uses_advisory: bool,
    /// Whether the session may own temporary replication slots.
    pub has_temporary_slots: bool,
    /// What the outermost statement has done outside its transaction.
    pub(super) effect_log: EffectLog,
    /// Notices to send after the statement.
    pub notices: Vec<(Severity, SqlError)>,
    /// Activity counters of the session's temporary tables.
    pub temporary_activity: ActivityDeltas,
    /// The SET CONSTRAINTS state.
    pub timing: ConstraintTiming,
    /// Notifications queued by `pg_notify`.
    pub notifications: Vec<NotifyMessage>,
    /// Sequence values, random numbers and clock readings, recorded for a retry.
    pub volatile_log: VolatileLog,
    /// In a worker, the start of the statement by the gateway's clock, which may be ahead.
    pub(super) min_clock_micros: u64,
    /// The greatest result of `ascending_clock_nanos`.
    pub(super) last_clock_nanos: u64,
    /// The large objects that the transaction has opened.
    pub objects: Arc<Mutex<LargeObjectFds>>,
    /// The keys that `ctid`s stand for. `None` until the session needs one.
    pub ctids: Option<SharedCtidTable>,
    /// The extension whose script is running.
    pub extension: Option<Oid>,
    /// The arguments of that script's calls of `pg_extension_config_dump`.
    pub config_tables: Vec<(Oid, String)>,
    /// The data for the running event trigger.
    pub event_data: Option<Arc<EventTriggerData>>,
    /// Set while the query of a materialized view runs. The query may belong to another role, so it
    /// must not leave anything in the session that would later run with the caller's privileges.
    pub is_restricted: bool,
    /// Deferred triggers also run restricted, so a restricted operation may queue them.
    pub isolates_triggers: bool,
}

cairn_txn::shipped_fields! {
    SessionEffects;
    copied: counters, sequences, uses_advisory, notices, notifications, volatile_log,
        min_clock_micros, last_clock_nanos;
    refused: setvals, settings, has_temporary_slots, effect_log, temporary_activity, timing,
        objects, ctids, is_restricted, extension, config_tables, isolates_triggers;
    unobserved: trigger_depth, before_transaction, before_statement, missing_sequences, event_data;
}

/// Session state that a rollback does not undo, but that a retry must restore.
#[derive(Clone, Debug, Default)]
pub struct SessionCounters {
    /// `currval` by sequence.
    pub currval: Arc<BTreeMap<Oid, i64>>,
    /// The sequence of the last `nextval` call, for `lastval`.
    pub last: Option<Oid>,
    /// The generator for `random()` after `setseed`.
    pub seeded: Option<SeededRng>,
    /// Counter for naming unnamed PL/pgSQL cursors.
    pub cursors: u64,
    /// The open transaction has an ID, whatever writes and row locks it now has.
    pub has_xid: bool,
}

impl SessionEffects {
    /// Fails in a [security-restricted operation](SessionEffects::is_restricted). `what` describes
    /// the forbidden action.
    pub fn check_unrestricted(&self, what: &str) -> Result<()> {
        match self.is_restricted {
            true => Err(permission_denied(format!("cannot {what} within security-restricted operation"))),
            false => Ok(()),
        }
    }

    /// Returns the counters for modification, after saving them for a retry.
    pub fn counters_mut(&mut self) -> &mut SessionCounters {
        for before in [&mut self.before_transaction, &mut self.before_statement] {
            before.get_or_insert_with(|| self.counters.clone());
        }
        &mut self.counters
    }

    /// Resets the per-transaction state.
    pub fn begin_transaction(&mut self) {
        (self.timing, self.before_transaction) = (ConstraintTiming::default(), None);
        self.counters.has_xid = false;
        self.volatile_log.begin(Vec::new());
        *self.objects.lock() = LargeObjectFds::default();
    }

    /// Makes the counters of the finished transaction final, so that an early retry of the next
    /// transaction cannot revert them.
    pub fn end_transaction(&mut self) {
        self.before_transaction = None;
    }

    /// Restores the state at transaction start, for a retry.
    pub fn restart_transaction(&mut self) {
        self.before_statement = self.before_transaction.take();
        self.restart_statement();
        self.begin_transaction();
    }

    /// Marks the start of an outermost statement.
    pub fn begin_statement(&mut self) {
        self.before_statement = None;
        self.volatile_log.mark();
        self.effect_log.clear();
    }

    /// Discards the statement's side effects, for a retry.
    pub fn restart_statement(&mut self) {
        if let Some(counters) = self.before_statement.take() {
            self.counters = counters;
        }
        self.setvals.clear();
        self.settings.clear();
        self.notices.clear();
        self.notifications.clear();
        self.volatile_log.restart();
        self.effect_log.rewind(&EffectMark::default());
        self.objects.lock().rollback_statement();
    }
}

/// A queued `set_config` call.
#[derive(Debug)]
pub struct SettingChange {
    pub name: String,
    /// The value as given; `None` means the default.
    pub value: Option<String>,
    /// Whether the change lasts only until the end of the transaction.
    pub local: bool,
    /// The value as SHOW displays it.
    pub shown: String,
}

/// A snapshot of the session at one catalog version and settings generation.
#[derive(Clone)]
pub struct SessionContext {
    pub(super) node: Arc<SqlNode>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) settings: Settings,
    pub(super) search_path: Arc<[String]>,
    /// The authenticated role.
    pub(super) login: Arc<Role>,
    pub(super) acting: SessionRoles,
    pub(super) is_unattended: bool,
    pub(super) is_isolated: bool,
    /// Set in a worker session ([`super::shipping`]).
    pub(super) attempt: Option<Arc<Attempt>>,
    pub(super) database: String,
    pub(super) id: u32,
    pub(super) effects: Arc<Mutex<SessionEffects>>,
    pub(super) advisory: Arc<tokio::sync::Mutex<AdvisoryLocks>>,
    pub(super) cancel: CancelToken,
    pub(super) cursors: Arc<Mutex<Vec<CursorEntry>>>,
    pub(super) statements: PreparedStatements,
    /// Everything that plans depend on other than the catalog; see `PlanKey`.
    pub(super) environment: Arc<str>,
    pub(super) listener: Arc<Listener>,
    pub(super) temp_space: Arc<TempSpace>,
}

impl SessionContext {
    /// Declines a shipped statement, because it needs state that only its gateway has.
    pub(super) fn require_gateway(&self) -> Result<()> {
        self.attempt
            .as_ref()
            .map_or(Ok(()), |attempt| Err(attempt.decline(DeclineReason::SessionState).into()))
    }

    /// Like [`Self::require_gateway`], for a caller that cannot fail. Its result will be discarded.
    fn note_gateway_state(&self) {
        drop(self.require_gateway());
    }

    fn sequence(&self, id: Oid) -> Result<(&Arc<TableDesc>, &SequenceDesc)> {
        let table = self.catalog.table(id).ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_TABLE, format!("could not open relation with OID {id}"))
        })?;
        if table.is_temporary() {
            self.require_gateway()?;
        }
        Ok((table, table.sequence.as_ref().ok_or_else(|| table.not_a_sequence())?))
    }

    /// Reads the position of a sequence. Returns `None` if the role has none of the `privileges`.
    async fn read_sequence(&self, id: Oid, privileges: Privileges) -> Result<Option<SequenceState>> {
        let (table, desc) = self.sequence(id)?;
        if self.check_sequence_privilege(table, privileges).is_err() {
            return Ok(None);
        }
        self.release_sequences().await;
        let positions = read_positions(self.node.db(), &self.aux_txn_options(), &[desc.counter()]).await?;
        Ok(positions.get(&desc.state_id).copied())
    }

    /// Returns a sequence if the transaction may write. Checks no privileges.
    fn sequence_to_advance(&self, sequence: Oid) -> Result<(&Arc<TableDesc>, &SequenceDesc)> {
        let (table, desc) = self.sequence(sequence)?;
        self.check_writable(table, "nextval()")?;
        Ok((table, desc))
    }

    /// Fails unless the current role has at least one of the given privileges on a sequence.
    fn check_sequence_privilege(&self, sequence: &TableDesc, privileges: Privileges) -> Result<()> {
        let current = &self.acting.current;
        if current.is_superuser
            || !self.catalog.privileges(current.id, sequence, Part::Whole).intersection(privileges).is_empty()
        {
            return Ok(());
        }
        Err(missing_privilege("sequence", &sequence.name))
    }

    fn check_writable(&self, sequence: &TableDesc, what: &str) -> Result<()> {
        if self.settings.is_read_only() && !sequence.is_temporary() {
            Err(read_only_error(what))
        } else {
            Ok(())
        }
    }

    /// Begins the transaction that holds the session's advisory locks.
    pub(super) fn begin_advisory_txn(&self, wait: AsyncOp) -> Txn {
        // Transaction-level locks are more frequent and need not outlive the SQL transaction, so
        // only session-level locks start out resumable.
        let is_resumable = matches!(wait, AsyncOp::Lock { transaction_level: false, .. });
        self.node.db().begin(TxnOptions { lock_timeout: None, is_resumable, ..self.aux_txn_options() })
    }

    /// Returns the distinct process ids that `session` is waiting for. With `locks_only`, counts
    /// only waits for locks.
    async fn blockers(&self, session: &Datum, locks_only: bool) -> Result<Vec<i32>> {
        let locks = self.node.db().all_locks(&self.cancel).await?;
        let mut blockers = BTreeSet::new();
        let entry = session.as_i64().and_then(|id| self.node.session(u32::try_from(id).ok()?));
        if let Some(awaited) = entry.and_then(|entry| entry.waits_for)
            && (!locks_only || !matches!(*awaited, AwaitedTxns::Writers(_)))
        {
            blockers.extend(awaited.remaining(&self.node, &locks).into_iter().map(|session| session as i32));
        }
        for (position, lock) in locks.iter().enumerate() {
            if !lock.granted && session.as_i64() == Some(lock.requester.session as i64) {
                blockers
                    .extend(LockEntry::blockers(&locks, position).map(|lock| lock.requester.session as i32));
            }
        }
        Ok(blockers.into_iter().collect())
    }

    /// Executes `rebalance_table_shards`.
    #[boxed]
    async fn wait_for_balance(&self) -> Result<()> {
        let db = self.node.db();
        if db.store().is_alone() {
            return Ok(());
        }
        // Leases stay on a node while it changes a schema, so the session would wait for itself.
        let (session, (first, end)) = (self.aux_txn_options().session, SqlNode::object_lock_span());
        let is_own_table_lock = |lock: &LockEntry| {
            lock.requester.session == session
                && lock.strength >= LockStrength::Share
                && first <= lock.key
                && lock.key < end
        };
        if db.all_locks(&self.cancel).await?.iter().any(is_own_table_lock) {
            let message =
                "rebalance_table_shards cannot run in a transaction that has changed or locked a table";
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message).hint("Commit first."));
        }
        if self
            .node
            .catalog()
            .tables()
            .any(|table| table.distribution_column().is_some() || table.schema_bucket().is_some())
        {
            db.wait_for_balance(&self.cancel).await?;
        }
        Ok(())
    }

    /// Executes a built-in function that may have to wait.
    #[boxed]
    async fn call_async_function(&self, wait: AsyncOp, args: &[Datum]) -> Result<Datum> {
        if let (Some(attempt), AsyncOp::Lock { transaction_level: true, shared, nowait }) =
            (&self.attempt, wait)
        {
            self.effects.lock().uses_advisory = true;
            let is_held = self.advisory.lock().await.take_lent(args, shared, nowait);
            let is_held = is_held.ok_or_else(|| attempt.decline(DeclineReason::AdvisoryLock))?;
            return Ok(if nowait { Datum::Bool(is_held) } else { Datum::text("") });
        }
        self.require_gateway()?;
        if self.is_isolated {
            return Err(super::isolated::not_allowed("waiting"));
        }
        if let AsyncOp::Replication(op) = wait {
            return self.call_replication_function(op, args).await;
        }
        if let (AsyncOp::SequenceLastValue, [Datum::Oid(id)]) = (wait, args) {
            let position = self.read_sequence(*id, Privileges::SELECT.union(Privileges::USAGE)).await?;
            return Ok(position.filter(|at| at.called).map_or(Datum::Null, |at| Datum::Int8(at.value)));
        }
        if wait == AsyncOp::EmitMessage {
            let commit = || commit_message(self.node.db(), &self.catalog, args, &self.cancel);
            let call = crate::jobs::store::retry_conflicts(&self.node, commit);
            return self.call_once(wait, args, Box::pin(call)).await;
        }
        if wait == AsyncOp::Rebalance {
            return self.wait_for_balance().await.map(|()| Datum::text(""));
        }
        if wait == AsyncOp::BlockingPids {
            let blockers = self.blockers(&args[0], true).await?;
            return Ok(Datum::array(TypeKind::Int4, blockers.into_iter().map(Datum::Int4).collect()));
        }
        if wait == AsyncOp::IsBlocked {
            let blockers = self.blockers(&args[0], false).await?;
            let Datum::Array(sessions) = &args[1] else { return Ok(Datum::Bool(false)) };
            let is_blocker =
                |session: &Datum| blockers.iter().any(|pid| session.as_i64() == Some((*pid).into()));
            return Ok(Datum::Bool(sessions.items.iter().any(is_blocker)));
        }
        if let AsyncOp::Signal { terminates } = wait {
            let timeout_ms = args.get(1).and_then(Datum::as_i64).unwrap_or(0);
            let pid = args[0].as_i64().unwrap_or(0) as i32;
            let call = async { self.signal_backend(pid, terminates, timeout_ms).await.map(Datum::Bool) };
            return self.call_once(wait, args, Box::pin(call)).await;
        }
        if wait == AsyncOp::Sleep {
            let now = self.clock_micros() as i64 - EPOCH_UNIX_MICROS;
            let seconds = match args {
                [Datum::Float8(seconds)] => *seconds,
                [Datum::Interval(span)] => add_to_timestamp(now, *span)?.saturating_sub(now) as f64 / 1e6,
                [Datum::Timestamp(until)] => until.saturating_sub(now) as f64 / 1e6,
                _ => unreachable!("pg_sleep takes a duration or a timestamp"),
            };
            // Treat NaN as zero.
            let seconds = if seconds > 0.0 { seconds.min(1e9) } else { 0.0 };
            let mut already_slept = true;
            self.effects.lock().volatile_log.next(VolatileSource::Sleep, || {
                already_slept = false;
                Some(0)
            });
            if already_slept {
                return Ok(Datum::text(""));
            }
            let runtime = &self.node.db().store().env().runtime;
            return tokio::select! {
                biased;
                () = self.cancel.canceled() => Err(TxnError::Canceled.into()),
                () = runtime.sleep(Duration::from_secs_f64(seconds)) => Ok(Datum::text("")),
            };
        }
        self.effects.lock().uses_advisory = true;
        let timeout = self.settings.timeout("lock_timeout");
        let done =
            self.advisory.lock().await.execute(wait, args, timeout, || self.begin_advisory_txn(wait)).await?;
        Ok(match wait {
            AsyncOp::Unlock { shared } => {
                if !done {
                    let kind = if shared { "ShareLock" } else { "ExclusiveLock" };
                    let warning = format!("you don't own a lock of type {kind}");
                    self.warn(warning);
                }
                Datum::Bool(done)
            }
            AsyncOp::Lock { nowait: true, .. } => Datum::Bool(done),
            _ => Datum::text(""),
        })
    }

    /// Returns the name resolver for the `reg…` types.
    pub fn names(&self) -> Arc<dyn ObjectNames> {
        Arc::new(SessionCatalogSource::new(self))
    }
}

impl SessionContext {
    /// Returns the options for auxiliary transactions, which share the session's lock timeout and
    /// cancellation.
    pub(super) fn aux_txn_options(&self) -> TxnOptions {
        TxnOptions {
            session: self.id.into(),
            cancel: self.cancel.clone(),
            lock_timeout: self.settings.timeout("lock_timeout"),
            temporary: self.temp_space.tables().cloned(),
            ..TxnOptions::default()
        }
    }
}

impl SessionView for SessionContext {
    fn provide(&self, request: &mut ServiceRequest<'_>) {
        request.provide_with::<Arc<dyn CatalogSource>>(|| Arc::new(SessionCatalogSource::new(self)));
        request.provide_with::<TxnOptions>(|| self.aux_txn_options());
        request.provide_with::<SharedCtidTable>(|| {
            self.note_gateway_state();
            let create = || Arc::new(Mutex::new(CtidTable::new(self.node.db().store().env().rng.next_u64())));
            self.effects.lock().ctids.get_or_insert_with(create).clone()
        });
        request.provide_with::<Arc<Mutex<LargeObjectFds>>>(|| {
            self.note_gateway_state();
            self.effects.lock().objects.clone()
        });
    }

    fn with_role(&self, role: Oid) -> Option<Arc<dyn SessionView>> {
        if self.acting.current.id == role {
            return None;
        }
        let mut view = SessionContext::clone(self);
        let dropped = || Arc::new(Role::new(role, ""));
        view.acting.current = self.catalog.roles.get(role).cloned().unwrap_or_else(dropped);
        Some(Arc::new(view))
    }

    fn check_cancel(&self) -> Result<()> {
        if self.cancel.is_canceled() {
            return Err(TxnError::Canceled.into());
        }
        Ok(())
    }

    fn may_wait(&self) -> bool {
        !self.is_isolated
    }

    fn warn(&self, message: String) {
        self.effects.lock().notices.push((Severity::Warning, SqlError::new(SqlState::WARNING, message)));
    }

    fn assign_xid(&self) {
        self.effects.lock().counters_mut().has_xid = true;
    }

    fn has_xid(&self) -> bool {
        self.effects.lock().counters.has_xid
    }

    fn trigger_depth(&self) -> i32 {
        self.effects.lock().trigger_depth
    }

    fn is_deferred(&self, constraint: Oid, initially: bool) -> Result<bool> {
        let defers = self.effects.lock().timing.is_deferred(constraint, initially);
        if defers && !self.effects.lock().isolates_triggers {
            self.check_unrestricted("fire deferred trigger")?;
        }
        Ok(defers)
    }

    fn check_unrestricted(&self, what: &str) -> Result<()> {
        self.effects.lock().check_unrestricted(what)
    }

    fn region(&self) -> Result<Option<String>> {
        self.require_gateway()?;
        Ok(self.node.region())
    }

    fn cluster_version(&self) -> Result<u32> {
        Ok(self.node.db().cluster_version())
    }

    fn node_start_micros(&self) -> u64 {
        self.note_gateway_state();
        self.node.started
    }

    fn clock_micros(&self) -> u64 {
        let clock = &self.node.db().store().env().clock;
        let mut effects = self.effects.lock();
        let now = clock.wall_micros().max(effects.min_clock_micros);
        let now = effects.volatile_log.next(VolatileSource::Clock, || Some(now));
        now.expect("the clock always has a value")
    }

    fn ascending_clock_nanos(&self, step_nanos: u64) -> u64 {
        let now = self.node.db().store().env().clock.wall_micros() * 1000;
        let mut effects = self.effects.lock();
        let next = now.max(effects.last_clock_nanos + step_nanos);
        effects.last_clock_nanos = next;
        effects
            .volatile_log
            .next(VolatileSource::AscendingClock, || Some(next))
            .expect("the clock always has a value")
    }

    fn random(&self) -> u64 {
        let rng = &self.node.db().store().env().rng;
        let bits = self.effects.lock().volatile_log.next(VolatileSource::Random, || Some(rng.next_u64()));
        bits.expect("the generator always has a value")
    }

    fn seeded_random(&self) -> u64 {
        let seeded = self.effects.lock().counters_mut().seeded.as_mut().map(SeededRng::next_bits);
        seeded.unwrap_or_else(|| self.random())
    }

    fn set_seed(&self, seed: f64) -> Result<()> {
        self.require_gateway()?;
        self.effects.lock().counters_mut().seeded = Some(SeededRng::new(seed));
        Ok(())
    }

    fn current_user(&self) -> String {
        self.acting.current.name.clone()
    }

    fn session_user(&self) -> String {
        self.acting.session.name.clone()
    }

    fn database(&self) -> String {
        self.database.clone()
    }

    fn report_progress(&self, progress: Option<&Progress>) {
        self.node.update_session(self.id, |entry| entry.progress = progress.cloned());
    }

    fn backend_pid(&self) -> i32 {
        self.id as i32
    }

    fn reload(&self) -> Result<()> {
        self.require_gateway()?;
        let roles = &catalog_for_privileges(&self.node, &self.catalog).roles;
        if !self.acting.as_of(roles).current.is_superuser {
            return Err(permission_denied("permission denied for function pg_reload_conf"));
        }
        self.effects.lock().volatile_log.mark_unrepeatable();
        self.node.reload_configuration();
        Ok(())
    }

    fn mark_config_table(&self, table: Oid, condition: &str) -> Result<()> {
        self.require_gateway()?;
        let mut effects = self.effects.lock();
        if effects.extension.is_none() {
            let message = "pg_extension_config_dump() can only be called from an SQL script executed by CREATE EXTENSION";
            return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
        }
        let Some(found) = self.catalog.table(table) else {
            return Err(SqlError::new(
                SqlState::UNDEFINED_TABLE,
                format!("OID {table} does not refer to a table"),
            ));
        };
        if found.member_of() != effects.extension {
            let message = format!("table \"{}\" is not a member of the extension being created", found.name);
            return Err(SqlError::new(SqlState::OBJECT_NOT_IN_STATE, message));
        }
        effects.config_tables.push((table, condition.to_owned()));
        Ok(())
    }

    fn reset_statement_stats(&self, role: Oid, database: Oid, statement: i64) -> Result<()> {
        self.require_gateway()?;
        let roles = &catalog_for_privileges(&self.node, &self.catalog).roles;
        if !self.acting.as_of(roles).current.is_superuser {
            return Err(permission_denied("permission denied for function pg_stat_statements_reset"));
        }
        self.effects.lock().volatile_log.mark_unrepeatable();
        let is_selected = |key: &StatementKey| {
            let is = |wanted: i64, own: i64| wanted == 0 || wanted == own;
            is(role.into(), key.role.into())
                && is(database.into(), key.database.into())
                && is(statement, key.id)
        };
        let now = self.node.db().store().env().clock.wall_micros();
        let are_all = (role, database, statement) == (0, 0, 0);
        self.node.statement_stats.reset(is_selected, are_all.then_some(now));
        Ok(())
    }

    fn event_trigger_data(&self) -> Option<Arc<EventTriggerData>> {
        self.effects.lock().event_data.clone()
    }

    fn connection(&self) -> Option<Arc<ConnectionInfo>> {
        self.note_gateway_state();
        self.node.connection_of(self.id)
    }

    fn search_path(&self) -> Vec<String> {
        let path = self.settings.search_path(&self.acting.current.name);
        path.into_iter().filter(|schema| self.catalog.schema_named(schema).is_some()).collect()
    }

    fn setting(&self, name: &str) -> Option<String> {
        let effects = self.effects.lock();
        let changed = effects.settings.iter().rev().find(|change| change.name.eq_ignore_ascii_case(name));
        changed.map(|change| change.shown.clone()).or_else(|| self.settings.show(name).ok())
    }

    fn set_setting(&self, name: &str, value: Option<&str>, local: bool) -> Result<String> {
        if !local || value.is_none() {
            self.require_gateway()?;
        }
        let catalog = catalog_for_privileges(&self.node, &self.catalog);
        check_identity(&self.settings, &self.login, &catalog.roles, name, value)?;
        Settings::check_privilege(name, || self.acting.current.is_superuser)?;
        let shown = self.settings.preview(name, value)?;
        let (name, value) = (name.to_owned(), value.map(str::to_owned));
        self.effects.lock().settings.push(SettingChange { name, value, local, shown: shown.clone() });
        Ok(shown)
    }

    fn wait<'a>(&'a self, wait: AsyncOp, args: &'a [Datum]) -> BoxFuture<'a, Result<Datum>> {
        self.call_async_function(wait, args)
    }

    fn produce_rows<'a>(
        &'a self,
        op: AsyncOp,
        args: &'a [Datum],
        sink: &'a mut RowSink<'a>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.require_gateway()?;
            match op {
                _ if self.is_isolated => Err(super::isolated::not_allowed("waiting")),
                AsyncOp::Replication(op) => self.produce_replication_rows(op, args, sink).await,
                AsyncOp::SequenceData => {
                    let position = match args[0] {
                        Datum::Oid(id) if self.sequence(id).is_ok() => {
                            self.read_sequence(id, Privileges::SELECT).await?
                        }
                        _ => None,
                    };
                    let row = position.map(|at| vec![Datum::Int8(at.value), Datum::Bool(at.called)]);
                    sink(row.unwrap_or_else(|| vec![Datum::Null; 2]))
                }
                _ => unreachable!("the operation returns one value"),
            }
        })
    }

    fn notify(&self, channel: &str, payload: &str) -> Result<()> {
        let message = NotifyMessage::new(channel, payload)?;
        let notifications = &mut self.effects.lock().notifications;
        // Calls for consecutive rows usually send the same notification.
        if notifications.last() != Some(&message) {
            notifications.push(message);
        }
        Ok(())
    }

    fn listening_channels(&self) -> Vec<String> {
        self.note_gateway_state();
        self.listener.channels()
    }

    fn notification_queue_usage(&self) -> f64 {
        self.note_gateway_state();
        self.node.listeners().usage()
    }

    fn has_sequence_values(&self, sequence: Oid, count: u64) -> bool {
        let Ok((_, desc)) = self.sequence(sequence) else { return true };
        let mut effects = self.effects.lock();
        count == 0
            || effects.setvals.contains_key(&desc.state_id)
            || effects.sequences.has_values(self.node.db(), desc, count)
    }

    fn reserve_sequence(&self, sequence: Oid, count: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // A call that will be refused must not use up values. It raises the error itself.
            let Ok((_, desc)) = self.sequence_to_advance(sequence) else { return Ok(()) };
            self.reserve_values(desc, count).await
        })
    }

    fn release_sequences(&self) -> BoxFuture<'_, ()> {
        self.note_gateway_state();
        Box::pin(release(self.node.db(), &self.effects, &self.cancel))
    }

    fn read_sequences(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.release_sequences().await;
            let sequences: Vec<Sequence> =
                self.catalog.tables().filter_map(|table| Some(table.sequence.as_ref()?.counter())).collect();
            let positions = read_positions(self.node.db(), &self.aux_txn_options(), &sequences).await?;
            self.effects.lock().sequences.positions = positions;
            Ok(())
        })
    }

    fn sequence_position(&self, sequence: Oid) -> Option<(i64, bool)> {
        let state = self.sequence(sequence).ok()?.1.state_id;
        self.effects.lock().sequences.positions.get(&state).map(|position| (position.value, position.called))
    }

    fn check_nextval_privilege(&self, sequence: Oid) -> Result<()> {
        self.check_sequence_privilege(self.sequence(sequence)?.0, Privileges::USAGE.union(Privileges::UPDATE))
    }

    fn nextval(&self, sequence: Oid) -> Result<i64> {
        let (table, desc) = self.sequence_to_advance(sequence)?;
        let mut effects = self.effects.lock();
        let SessionEffects { setvals, volatile_log, sequences, .. } = &mut *effects;
        let next = match setvals.get_mut(&desc.state_id) {
            Some((counter, position)) => match counter.advance(position, 1) {
                0 => return Err(exhausted(&table.name, desc)),
                _ => Some(position.value),
            },
            None => {
                let generate = || sequences.try_next(self.node.db(), desc).map(|value| value as u64);
                volatile_log.next(VolatileSource::Sequence(desc.state_id), generate).map(|value| value as i64)
            }
        };
        match next {
            Some(value) => {
                let counters = effects.counters_mut();
                Arc::make_mut(&mut counters.currval).insert(sequence, value);
                counters.last = Some(sequence);
                // PostgreSQL assigns an ID in the calls that it logs, which clients cannot foresee.
                counters.has_xid |= table.is_logged();
                if let (Some(attempt), Some(taken)) = (&self.attempt, &effects.sequences.taken)
                    && taken.values().map(Vec::len).sum::<usize>() >= super::shipping::MAX_SEQUENCE_VALUES
                {
                    return Err(attempt.decline(DeclineReason::LargeState).into());
                }
                Ok(value)
            }
            None if effects.sequences.is_exhausted(desc.state_id) => Err(exhausted(&table.name, desc)),
            None => {
                effects.missing_sequences.push(sequence);
                let mut error =
                    SqlError::new(SqlState::SERIALIZATION_FAILURE, "no cached sequence value is available");
                error.fields_mut().retryable = true;
                Err(error)
            }
        }
    }

    fn currval(&self, sequence: Oid) -> Result<i64> {
        self.check_sequence_privilege(
            self.sequence(sequence)?.0,
            Privileges::USAGE.union(Privileges::SELECT),
        )?;
        self.effects.lock().counters.currval.get(&sequence).copied().ok_or_else(|| {
            let name = self.catalog.get(sequence).map_or(String::new(), |t| t.name.clone());
            SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                format!("currval of sequence \"{name}\" is not yet defined in this session"),
            )
        })
    }

    fn lastval(&self) -> Result<i64> {
        let last = self.effects.lock().counters.last.filter(|last| self.sequence(*last).is_ok());
        self.currval(last.ok_or_else(|| {
            SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "lastval is not yet defined in this session")
        })?)
    }

    fn setval(&self, sequence: Oid, value: i64, is_called: bool) -> Result<i64> {
        self.require_gateway()?;
        let (table, desc) = self.sequence(sequence)?;
        self.check_sequence_privilege(table, Privileges::UPDATE)?;
        self.check_writable(table, "setval()")?;
        let (name, min, max) = (&table.name, desc.min, desc.max);
        if !(min..=max).contains(&value) {
            let message =
                format!("setval: value {value} is out of bounds for sequence \"{name}\" ({min}..{max})");
            return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
        }
        let mut effects = self.effects.lock();
        // A rollback does not undo `setval`, and other sessions may continue from the new value, so
        // disable retries.
        effects.volatile_log.mark_unrepeatable();
        effects.setvals.insert(desc.state_id, (desc.counter(), SequenceState { value, called: is_called }));
        let counters = effects.counters_mut();
        counters.has_xid |= table.is_logged();
        if is_called {
            Arc::make_mut(&mut counters.currval).insert(sequence, value);
        }
        Ok(value)
    }
}
