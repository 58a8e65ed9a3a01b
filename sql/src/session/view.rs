//! What expressions and system views see of a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::seam::BoxFuture;
use cairn_txn::sequence::Sequence;
use cairn_txn::{CancelToken, LockEntry, Txn, TxnError, TxnOptions};
use parking_lot::Mutex;

use super::advisory::Advisory;
use super::constraints::Timing;
use super::drawn::{Drawn, Origin};
use super::node::SqlNode;
use super::outlast::Outlasted;
use super::past::catalog_of_rights;
use super::role::check_identity;
use super::run::read_only;
use super::seeded::Seeded;
use super::sequences::{SessionSequences, release};
use super::source::Source;
use super::statements::Statements;
use crate::catalog::activity::ActivityDeltas;
use crate::catalog::dependency::Part;
use crate::catalog::privilege::Rights;
use crate::catalog::sequence::{SequenceState, exhausted, read_positions};
use crate::catalog::system::figures::Key;
use crate::catalog::system::{CatalogSource, CursorEntry};
use crate::catalog::{Catalog, SequenceDesc, TableDesc};
use crate::exec::large_object::OpenObjects;
use crate::expr::{ConnectionInfo, ServiceRequest, SessionView};
use crate::func::{Told, Wait};
use crate::notify::Message;
use crate::plan::needs::no_right;
use crate::role::{Acting, Role, denied};
use crate::session::listeners::Listener;
use crate::settings::Settings;
use crate::types::TypeKind;
use crate::types::context::ObjectNames;
use crate::types::datetime::EPOCH_UNIX_MICROS;
use crate::types::interval::add_to_timestamp;
use crate::types::{Datum, Oid};
use crate::{Result, SqlError, SqlState};

/// A session's state that functions change while a statement runs.
#[derive(Debug, Default)]
pub struct Effects {
    /// How many triggers run inside of others.
    pub trigger_depth: i32,
    /// Where it has come to in what it counts.
    numbers: Numbers,
    /// The same when the transaction began, and when the outermost statement did, once they have changed it.
    before_transaction: Option<Numbers>,
    before_statement: Option<Numbers>,
    /// Sequences of which a value was wanted and none at hand: the session fetches some and runs
    /// the statement again.
    pub wanted: Vec<Oid>,
    /// What `setval` made of states of sequences: the statement's own `nextval` goes on from there,
    /// all others' when it has run, or has failed.
    pub setvals: BTreeMap<Oid, (Sequence, SequenceState)>,
    /// Sequence values that the session holds.
    pub sequences: SessionSequences,
    /// `set_config` calls, likewise.
    pub settings: Vec<SettingChange>,
    /// Functions of advisory locks were called.
    pub uses_advisory: bool,
    /// What the client is warned of when the statement has run.
    pub warnings: Vec<SqlError>,
    /// Activity counters of the session's temporary tables.
    pub temporary_activity: ActivityDeltas,
    /// SET CONSTRAINTS.
    pub timing: Timing,
    /// `pg_notify` calls.
    pub announced: Vec<Message>,
    /// What functions have got from outside of the database.
    pub drawn: Drawn,
    /// The large objects that the transaction has opened.
    pub objects: Arc<Mutex<OpenObjects>>,
    /// What the event trigger is told that runs.
    pub told: Option<Arc<Told>>,
    /// The query of a materialized view runs, which may be another role's: it must leave nothing in the session that would act
    /// later, with the rights of who has had it run.
    pub is_restricted: bool,
}

/// What no rollback takes back, and yet what runs again must find as it did before.
#[derive(Clone, Debug, Default)]
pub struct Numbers {
    /// `currval` by sequence.
    pub currval: Arc<BTreeMap<Oid, i64>>,
    /// Sequence of the last `nextval`.
    pub last: Option<Oid>,
    /// What `random()` draws from after `setseed`.
    pub seeded: Option<Seeded>,
    /// Number of the last cursor that a routine has made up a name for.
    pub cursors: u64,
}

impl Effects {
    /// Fails for `what` where the session [is restricted](Effects::is_restricted).
    pub fn check_unrestricted(&self, what: &str) -> Result<()> {
        match self.is_restricted {
            true => Err(denied(format!("cannot {what} within security-restricted operation"))),
            false => Ok(()),
        }
    }

    /// For who is about to change them.
    pub fn change_numbers(&mut self) -> &mut Numbers {
        for before in [&mut self.before_transaction, &mut self.before_statement] {
            before.get_or_insert_with(|| self.numbers.clone());
        }
        &mut self.numbers
    }

    /// A transaction of the session begins.
    pub fn begin(&mut self) {
        (self.timing, self.before_transaction) = (Timing::default(), None);
        self.drawn.begin(Vec::new());
        *self.objects.lock() = OpenObjects::default();
    }

    /// It is over: what it has counted stays, also if the next one begins anew before it has begun.
    pub fn end(&mut self) {
        self.before_transaction = None;
    }

    /// It begins anew.
    pub fn begin_again(&mut self) {
        self.before_statement = self.before_transaction.take();
        self.begin_statement_again();
        self.begin();
    }

    /// An outermost statement begins.
    pub fn begin_statement(&mut self) {
        self.before_statement = None;
        self.drawn.mark();
    }

    /// It begins anew: what it has asked for is not done.
    pub fn begin_statement_again(&mut self) {
        if let Some(numbers) = self.before_statement.take() {
            self.numbers = numbers;
        }
        self.setvals.clear();
        self.settings.clear();
        self.warnings.clear();
        self.announced.clear();
        self.drawn.restart();
        self.objects.lock().go_back();
    }
}

/// A call of `set_config`.
#[derive(Debug)]
pub struct SettingChange {
    /// Setting.
    pub name: String,
    /// Value as given; `None`: the default.
    pub value: Option<String>,
    /// Up to the transaction's end.
    pub local: bool,
    /// Value as shown from then on.
    pub shown: String,
}

/// A session at one version of catalog and settings.
#[derive(Clone)]
pub struct View {
    pub(super) node: Arc<SqlNode>,
    pub(super) catalog: Arc<Catalog>,
    pub(super) settings: Settings,
    pub(super) search_path: Arc<[String]>,
    /// Who has logged in.
    pub(super) login: Arc<Role>,
    pub(super) acting: Acting,
    pub(super) database: String,
    pub(super) id: u32,
    pub(super) effects: Arc<Mutex<Effects>>,
    pub(super) advisory: Arc<tokio::sync::Mutex<Advisory>>,
    pub(super) cancel: CancelToken,
    pub(super) cursors: Arc<Mutex<Vec<CursorEntry>>>,
    pub(super) statements: Statements,
    /// What plans depend on beside the catalog.
    pub(super) environment: Arc<str>,
    pub(super) listener: Arc<Listener>,
}

impl View {
    fn sequence(&self, id: Oid) -> Result<(&Arc<TableDesc>, &SequenceDesc)> {
        let table = self.catalog.get(id).ok_or_else(|| {
            SqlError::new(SqlState::UNDEFINED_TABLE, format!("could not open relation with OID {id}"))
        })?;
        match &table.sequence {
            Some(sequence) => Ok((table, sequence)),
            None => Err(SqlError::new(
                SqlState::WRONG_OBJECT_TYPE,
                format!("\"{}\" is not a sequence", table.name),
            )),
        }
    }

    /// Returns a sequence if the transaction may write. Checks no privileges.
    fn sequence_to_advance(&self, sequence: Oid) -> Result<(&Arc<TableDesc>, &SequenceDesc)> {
        let (table, described) = self.sequence(sequence)?;
        self.check_writable("nextval()")?;
        Ok((table, described))
    }

    /// Fails where the current role has none of some rights on a sequence.
    fn may(&self, sequence: &TableDesc, rights: Rights) -> Result<()> {
        let current = &self.acting.current;
        if current.is_superuser
            || !self.catalog.rights(current.id, sequence, Part::Whole).within(rights).is_none()
        {
            return Ok(());
        }
        Err(no_right("sequence", &sequence.name))
    }

    fn check_writable(&self, what: &str) -> Result<()> {
        if self.settings.is_read_only() { Err(read_only(what)) } else { Ok(()) }
    }

    /// The transaction that holds the session's advisory locks.
    fn begin_keeper(&self, wait: Wait) -> Txn {
        // A lock of a transaction need not last longer than that does, and is taken more often.
        let is_lasting = matches!(wait, Wait::Lock { of_transaction: false, .. });
        self.node.db().begin(TxnOptions { lock_timeout: None, is_lasting, ..self.beside() })
    }

    /// Process ids of the sessions that one waits for, each once. `of_locks`: only because of what they have locked.
    async fn blockers(&self, session: &Datum, of_locks: bool) -> Result<Vec<i32>> {
        let locks = self.node.db().all_locks(&self.cancel).await?;
        let mut blockers = BTreeSet::new();
        let entry = session.as_i64().and_then(|id| self.node.session(u32::try_from(id).ok()?));
        if let Some(whom) = entry.and_then(|entry| entry.outlasts)
            && (!of_locks || matches!(*whom, Outlasted::Holders(_)))
        {
            blockers.extend(whom.left(&self.node, &locks).into_iter().map(|session| session as i32));
        }
        for (position, lock) in locks.iter().enumerate() {
            if !lock.granted && session.as_i64() == Some(lock.who.session as i64) {
                blockers.extend(LockEntry::blockers(&locks, position).map(|lock| lock.who.session as i32));
            }
        }
        Ok(blockers.into_iter().collect())
    }

    async fn serve(&self, wait: Wait, args: &[Datum]) -> Result<Datum> {
        if wait == Wait::Blockers {
            let blockers = self.blockers(&args[0], true).await?;
            return Ok(Datum::array(TypeKind::Int4, blockers.into_iter().map(Datum::Int4).collect()));
        }
        if wait == Wait::IsBlocked {
            let blockers = self.blockers(&args[0], false).await?;
            let Datum::Array(sessions) = &args[1] else { return Ok(Datum::Bool(false)) };
            let is_blocker =
                |session: &Datum| blockers.iter().any(|pid| session.as_i64() == Some((*pid).into()));
            return Ok(Datum::Bool(sessions.items.iter().any(is_blocker)));
        }
        if let Wait::Signal { terminates } = wait {
            let patience = args.get(1).and_then(Datum::as_i64).unwrap_or(0);
            let pid = args[0].as_i64().unwrap_or(0) as i32;
            return self.signal(pid, terminates, patience).await.map(Datum::Bool);
        }
        if wait == Wait::Sleep {
            let now = self.clock_micros() as i64 - EPOCH_UNIX_MICROS;
            let seconds = match args {
                [Datum::Float8(seconds)] => *seconds,
                [Datum::Interval(span)] => (add_to_timestamp(now, *span)? - now) as f64 / 1e6,
                [Datum::Timestamp(until)] => until.saturating_sub(now) as f64 / 1e6,
                _ => unreachable!("it takes a time"),
            };
            // NaN is no time at all.
            let seconds = if seconds > 0.0 { seconds.min(1e9) } else { 0.0 };
            let mut is_over = true;
            self.effects.lock().drawn.next(Origin::Pause, || {
                is_over = false;
                Some(0)
            });
            if is_over {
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
        let done = self.advisory.lock().await.serve(wait, args, timeout, || self.begin_keeper(wait)).await?;
        Ok(match wait {
            Wait::Unlock { shared } => {
                if !done {
                    let kind = if shared { "ShareLock" } else { "ExclusiveLock" };
                    let warning = format!("you don't own a lock of type {kind}");
                    self.effects.lock().warnings.push(SqlError::new(SqlState::WARNING, warning));
                }
                Datum::Bool(done)
            }
            Wait::Lock { tries: true, .. } => Datum::Bool(done),
            _ => Datum::text(""),
        })
    }

    /// Names for the `reg…` types.
    pub fn names(&self) -> Arc<dyn ObjectNames> {
        Arc::new(Source::of(self))
    }
}

impl View {
    /// Returns the options for auxiliary transactions, which share the session's lock timeout and
    /// cancellation.
    pub(super) fn beside(&self) -> TxnOptions {
        TxnOptions {
            session: self.id.into(),
            cancel: self.cancel.clone(),
            lock_timeout: self.settings.timeout("lock_timeout"),
            ..TxnOptions::default()
        }
    }
}

impl SessionView for View {
    fn provide(&self, request: &mut ServiceRequest<'_>) {
        request.provide_with::<Arc<dyn CatalogSource>>(|| Arc::new(Source::of(self)));
        request.provide_with::<TxnOptions>(|| self.beside());
        request.provide_with::<Arc<Mutex<OpenObjects>>>(|| self.effects.lock().objects.clone());
    }

    fn with_role(&self, role: Oid) -> Option<Arc<dyn SessionView>> {
        if self.acting.current.id == role {
            return None;
        }
        let mut view = View::clone(self);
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

    fn warn(&self, message: String) {
        self.effects.lock().warnings.push(SqlError::new(SqlState::WARNING, message));
    }

    fn trigger_depth(&self) -> i32 {
        self.effects.lock().trigger_depth
    }

    fn defers(&self, constraint: Oid, initially: bool) -> Result<bool> {
        let defers = self.effects.lock().timing.defers(constraint, initially);
        if defers {
            self.check_unrestricted("fire deferred trigger")?;
        }
        Ok(defers)
    }

    fn check_unrestricted(&self, what: &str) -> Result<()> {
        self.effects.lock().check_unrestricted(what)
    }

    fn node_start_micros(&self) -> u64 {
        self.node.started
    }

    fn log_end(&self) -> u64 {
        self.node.db().store().stats().log_end
    }

    fn clock_micros(&self) -> u64 {
        let clock = &self.node.db().store().env().clock;
        let now = self.effects.lock().drawn.next(Origin::Clock, || Some(clock.wall_micros()));
        now.expect("the clock always has a value")
    }

    fn random(&self) -> u64 {
        let rng = &self.node.db().store().env().rng;
        let bits = self.effects.lock().drawn.next(Origin::Random, || Some(rng.next_u64()));
        bits.expect("there are always more")
    }

    fn seeded_random(&self) -> u64 {
        let seeded = self.effects.lock().change_numbers().seeded.as_mut().map(Seeded::draw);
        seeded.unwrap_or_else(|| self.random())
    }

    fn set_seed(&self, seed: f64) -> Result<()> {
        self.effects.lock().change_numbers().seeded = Some(Seeded::new(seed));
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

    fn backend_pid(&self) -> i32 {
        self.id as i32
    }

    fn reload(&self) -> Result<()> {
        let roles = &catalog_of_rights(&self.node, &self.catalog).roles;
        if !self.acting.as_of(roles).current.is_superuser {
            return Err(denied("permission denied for function pg_reload_conf"));
        }
        self.effects.lock().drawn.settle();
        self.node.reload_configuration();
        Ok(())
    }

    fn forget_figures(&self, role: Oid, database: Oid, statement: i64) -> Result<()> {
        let roles = &catalog_of_rights(&self.node, &self.catalog).roles;
        if !self.acting.as_of(roles).current.is_superuser {
            return Err(denied("permission denied for function pg_stat_statements_reset"));
        }
        self.effects.lock().drawn.settle();
        let is_meant = |key: &Key| {
            let is = |wanted: i64, own: i64| wanted == 0 || wanted == own;
            is(role.into(), key.role.into())
                && is(database.into(), key.database.into())
                && is(statement, key.id)
        };
        let now = self.node.db().store().env().clock.wall_micros();
        let are_all = (role, database, statement) == (0, 0, 0);
        self.node.figures.reset(is_meant, are_all.then_some(now));
        Ok(())
    }

    fn told_by_event(&self) -> Option<Arc<Told>> {
        self.effects.lock().told.clone()
    }

    fn connection(&self) -> Option<Arc<ConnectionInfo>> {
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
        let catalog = catalog_of_rights(&self.node, &self.catalog);
        check_identity(&self.settings, &self.login, &catalog.roles, name, value)?;
        Settings::check_right(name, || self.acting.current.is_superuser)?;
        let shown = self.settings.preview(name, value)?;
        let (name, value) = (name.to_owned(), value.map(str::to_owned));
        self.effects.lock().settings.push(SettingChange { name, value, local, shown: shown.clone() });
        Ok(shown)
    }

    fn wait<'a>(&'a self, wait: Wait, args: &'a [Datum]) -> BoxFuture<'a, Result<Datum>> {
        Box::pin(self.serve(wait, args))
    }

    fn announce(&self, channel: &str, payload: &str) -> Result<()> {
        let message = Message::new(channel, payload)?;
        let announced = &mut self.effects.lock().announced;
        // For each of many rows it is mostly the same.
        if announced.last() != Some(&message) {
            announced.push(message);
        }
        Ok(())
    }

    fn listened_channels(&self) -> Vec<String> {
        self.listener.channels()
    }

    fn notification_queue_usage(&self) -> f64 {
        self.node.listeners().usage()
    }

    fn has_sequence_values(&self, sequence: Oid, count: u64) -> bool {
        let Ok((_, described)) = self.sequence(sequence) else { return true };
        let mut effects = self.effects.lock();
        count == 0
            || effects.setvals.contains_key(&described.state)
            || effects.sequences.has_values(self.node.db(), described.state, count)
    }

    fn reserve_sequence(&self, sequence: Oid, count: u64) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // A call that will be refused must not use up values. It raises the error itself.
            let Ok((_, described)) = self.sequence_to_advance(sequence) else { return Ok(()) };
            self.reserve_values(described, count).await
        })
    }

    fn release_sequences(&self) -> BoxFuture<'_, ()> {
        Box::pin(release(self.node.db(), &self.effects, &self.cancel))
    }

    fn read_sequences(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.release_sequences().await;
            let sequences: Vec<Sequence> =
                self.catalog.tables().filter_map(|table| Some(table.sequence.as_ref()?.counter())).collect();
            let positions = read_positions(self.node.db(), &self.beside(), &sequences).await?;
            self.effects.lock().sequences.positions = positions;
            Ok(())
        })
    }

    fn sequence_position(&self, sequence: Oid) -> Option<(i64, bool)> {
        let state = self.sequence(sequence).ok()?.1.state;
        self.effects.lock().sequences.positions.get(&state).map(|position| (position.value, position.called))
    }

    fn check_nextval_privilege(&self, sequence: Oid) -> Result<()> {
        self.may(self.sequence(sequence)?.0, Rights::USAGE.and(Rights::UPDATE))
    }

    fn nextval(&self, sequence: Oid) -> Result<i64> {
        let (table, described) = self.sequence_to_advance(sequence)?;
        let mut effects = self.effects.lock();
        let Effects { setvals, drawn, sequences, .. } = &mut *effects;
        let next = match setvals.get_mut(&described.state) {
            Some((counter, position)) => match counter.advance(position, 1) {
                0 => return Err(exhausted(&table.name, described)),
                _ => Some(position.value),
            },
            None => {
                let draw = || sequences.try_next(self.node.db(), described.state).map(|value| value as u64);
                drawn.next(Origin::Sequence(described.state), draw).map(|value| value as i64)
            }
        };
        match next {
            Some(value) => {
                let numbers = effects.change_numbers();
                Arc::make_mut(&mut numbers.currval).insert(sequence, value);
                numbers.last = Some(sequence);
                Ok(value)
            }
            None if effects.sequences.is_exhausted(described.state) => Err(exhausted(&table.name, described)),
            None => {
                effects.wanted.push(sequence);
                let mut error = SqlError::new(SqlState::SERIALIZATION_FAILURE, "no sequence value at hand");
                error.fields_mut().retryable = true;
                Err(error)
            }
        }
    }

    fn currval(&self, sequence: Oid) -> Result<i64> {
        self.may(self.sequence(sequence)?.0, Rights::USAGE.and(Rights::SELECT))?;
        self.effects.lock().numbers.currval.get(&sequence).copied().ok_or_else(|| {
            let name = self.catalog.get(sequence).map_or(String::new(), |t| t.name.clone());
            SqlError::new(
                SqlState::OBJECT_NOT_IN_STATE,
                format!("currval of sequence \"{name}\" is not yet defined in this session"),
            )
        })
    }

    fn lastval(&self) -> Result<i64> {
        let effects = self.effects.lock();
        effects.numbers.last.and_then(|last| effects.numbers.currval.get(&last).copied()).ok_or_else(|| {
            SqlError::new(SqlState::OBJECT_NOT_IN_STATE, "lastval is not yet defined in this session")
        })
    }

    fn setval(&self, sequence: Oid, value: i64, is_called: bool) -> Result<i64> {
        let (table, described) = self.sequence(sequence)?;
        self.may(table, Rights::UPDATE)?;
        self.check_writable("setval()")?;
        let (name, min, max) = (&table.name, described.min, described.max);
        if !(min..=max).contains(&value) {
            let message =
                format!("setval: value {value} is out of bounds for sequence \"{name}\" ({min}..{max})");
            return Err(SqlError::new(SqlState::NUMERIC_OUT_OF_RANGE, message));
        }
        let mut effects = self.effects.lock();
        // It is not undone by a rollback, and others may go on from there.
        effects.drawn.settle();
        effects
            .setvals
            .insert(described.state, (described.counter(), SequenceState { value, called: is_called }));
        if is_called {
            Arc::make_mut(&mut effects.change_numbers().currval).insert(sequence, value);
        }
        Ok(value)
    }
}
