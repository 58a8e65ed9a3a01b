//! Runs a shipped statement in a worker session.
//!
//! Each statement gets a new session, so nothing of an earlier client can remain in it. Only
//! decoded settings and compiled routines are reused, and only for the same role, database and
//! settings.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::BoxFuture;
use cairn_sql_catalog::settings::{Settings, TxnModes};
use cairn_sql_exec::copy::Format;
use cairn_sql_parser::ast::{self, Statement};
use cairn_sql_parser::parse;
use cairn_sql_planner::plan::{OutputColumn, QueryKind};
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, Oid, TextContext, Type};
use cairn_txn::shipping::{Attempt, DeclineReason, Ending, ShippedStatement};
use cairn_txn::{CancelToken, Savepoint, ShippingMode, Txn, TxnOptions};
use prost::Message;

use super::{codec, policy};
use crate::proto::{
    AdvisoryLock, OutputItem, QueuedNotification, SequenceValues, StatementRequest, StatementResult,
};
use crate::session::commands::constraints::check_all_deferred;
use crate::session::commands::notify::message_of;
use crate::session::commands::run_utility;
use crate::session::prepared::compile::ResolvedSettings;
use crate::session::prepared::plan_cache::{Compiled, Executable};
use crate::session::prepared::portal::Prepared;
use crate::session::prepared::statements::PreparedInfo;
use crate::session::routine::RoutineState;
use crate::session::run::FetchOptions;
use crate::session::transaction::effective_isolation;
use crate::session::{NoticeObserver, ResultSink, Session, Severity, SqlNode, StatementToRun, sequences};
use crate::{Result, SqlError};

/// Maximum size of the rows and notices of a statement, and of its text and parameters.
pub(super) const MAX_DATA_BYTES: usize = 1 << 20;

const MAX_CACHED_CLIENTS: usize = 8;

/// What a worker keeps between statements. The most recently used entry is last.
#[derive(Default)]
pub(super) struct WorkerCache(Vec<CachedClient>);

struct CachedClient {
    /// The database, the authenticated role and the encoded settings.
    key: (Oid, Oid, Vec<u8>),
    settings: Settings,
    resolved: Option<Arc<ResolvedSettings>>,
    routines: RoutineState,
}

/// Collects the output of a statement.
struct WorkerSink {
    attempt: Arc<Attempt>,
    items: Vec<OutputItem>,
    bytes: usize,
    tag: String,
}

/// Lets the gateway show the notices of a long statement before it ends.
struct NoticeForwarder(Arc<Attempt>);

/// Runs a statement and sets its response. Returns its session, which the caller drops after it has
/// responded.
#[boxed]
pub(super) async fn serve(
    node: &Arc<SqlNode>,
    cache: &mut WorkerCache,
    shipped: &mut ShippedStatement,
) -> Option<Box<Session>> {
    let attempt = shipped.attempt().clone();
    let start_nanos = node.db().store().env().clock.monotonic_nanos();
    let request = StatementRequest::decode(shipped.statement()).ok()?;
    let modes = TxnModes::unpack(request.modes as u8);
    let txn = shipped.begin(txn_options(modes)).ok()?;
    // This node does not know when the tables that it loaded at startup last changed.
    let known_since = node.started + node.db().store().max_offset().as_micros() as u64;
    if txn.snapshot.current().is_some_and(|ts| ts.micros() < known_since)
        || node.refresh_catalog_for(&txn).await.is_err()
    {
        return None;
    }
    let mut session = cache.open_session(node, &request, modes, (txn, &attempt))?;
    session.effects.lock().sequences.borrow_values(&request.cached_values, start_nanos);
    session.observe_notices(Arc::new(NoticeForwarder(attempt.clone())));
    let (mut sink, version) = (WorkerSink::new(&attempt), session.derived().node_version);
    let generation = session.settings.generation();
    // The first shard has the advisory locks and the notification queue.
    let lease = shipped.first_shard_lease().filter(|_| shipped.is_whole_txn() && !modes.read_only);
    attempt.takes_advisory_locks.store(lease == Some(request.fenced_lease), Ordering::Relaxed);
    let outcome = session.run_request(&request, shipped.is_whole_txn(), &mut sink).await;
    if outcome.is_ok()
        && lease.is_some()
        && !request.is_listening
        // All other notifying transactions would wait for these checks too.
        && !attempt.has_assumed_keys()
        && session.write_notifications().await.is_err()
    {
        attempt.decline(DeclineReason::Failed);
    }
    session.flush_notices(&mut sink);
    if session.settings.generation() != generation
        && codec::encode_settings(&session.settings) != request.settings
    {
        attempt.decline(DeclineReason::SessionState);
    }
    // The gateway's row ids may be too low for a table that it does not know.
    if request.row_id_count > 0 && node.catalog_version() != version {
        attempt.decline(DeclineReason::StaleCatalog);
    }
    let mut result = session.export_consumed().await;
    [result.cached_values, result.unspent_values] =
        session.effects.lock().sequences.changes_to(&request.cached_values, start_nanos);
    // Without its row locks, the next attempt would take its locks in another order.
    let has_row_locks = shipped
        .has_new_row_locks(&session.txn.as_deref().expect("a worker never ends it").txn)
        && !cairn_txn::injected!(node.db().faults(), release_paused_locks);
    let paused_for = result.wanted_lock.take_if(|_| has_row_locks);
    let if_declined = result.encode_to_vec().into();
    let ending = if paused_for.is_some() && attempt.declined() == Some(DeclineReason::AdvisoryLock) {
        result.wanted_lock = paused_for;
        Ok(Ending::Pause)
    } else {
        session.export_result(outcome, sink, shipped.is_whole_txn(), &mut result).await
    };
    let ending = ending.unwrap_or_else(|reason| {
        attempt.decline(reason);
        Ending::Continue
    });
    let allocated_at = session.finish_sequences().await;
    let mut txn = cache.close_session(&mut session);
    txn.writes.commit_no_earlier_than(allocated_at);
    shipped.finish(txn, ending, result.encode_to_vec().into(), if_declined).await;
    Some(session)
}

/// The number of times that a probe is polled. It never waits, but operators also suspend it just
/// to yield: twice for a call of a lock function.
const MAX_PROBE_POLLS: usize = 8;

/// Runs a statement on this node until it needs a table or would wait. Returns a key that it was
/// about to access, and the first advisory lock that it has asked for. The transaction is read-only
/// and takes no lock, so this has no effect.
pub(super) fn probe(
    node: &Arc<SqlNode>,
    cache: &mut WorkerCache,
    request: &StatementRequest,
) -> Option<(Option<Bytes>, Option<AdvisoryLock>)> {
    // Under READ COMMITTED, even a query without tables would take a snapshot.
    let modes = TxnModes { isolation: ast::Isolation::RepeatableRead, read_only: true, deferrable: false };
    let attempt = Arc::<Attempt>::default();
    let txn = node.db().begin(TxnOptions {
        cancel: attempt.cancel.clone(),
        attempt: Some(attempt.clone()),
        ..txn_options(modes)
    });
    let mut session = cache.open_session(node, request, modes, (txn, &attempt))?;
    session.shipping.is_probe = true;
    // In a transaction block, a query without tables would wait for a REPEATABLE READ snapshot.
    session.txn.as_deref_mut()?.explicit = false;
    session.advisory.try_lock().ok()?.is_probe = true;
    let mut sink = WorkerSink::new(&attempt);
    {
        let mut run = pin!(session.run_request(request, false, &mut sink));
        (0..MAX_PROBE_POLLS).find(|_| run.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready());
    }
    drop(cache.close_session(&mut session));
    // The statement will have other volatile values, and need not be read-only.
    let is_predictive =
        !session.shipping.has_caught && session.effects.lock().volatile_log.consumed().is_empty();
    let wanted = session.advisory.try_lock().ok()?.wanted.take().filter(|_| is_predictive);
    Some((session.shipping.first_key.take(), wanted))
}

fn txn_options(modes: TxnModes) -> TxnOptions {
    TxnOptions {
        isolation: effective_isolation(modes.isolation),
        read_only: modes.read_only,
        ..TxnOptions::default()
    }
}

impl WorkerCache {
    /// Returns `None` if this node resolves the client's roles or database differently.
    fn open_session(
        &mut self,
        node: &Arc<SqlNode>,
        request: &StatementRequest,
        modes: TxnModes,
        (txn, attempt): (Txn, &Arc<Attempt>),
    ) -> Option<Box<Session>> {
        let catalog = node.catalog();
        let (login, database) =
            (catalog.roles.get(request.login)?.clone(), catalog.database_by_id(request.database)?.clone());
        let key = (request.database, request.login, request.settings.to_vec());
        let mut cached = match self.0.iter().position(|cached| cached.key == key) {
            Some(position) => self.0.remove(position),
            None => CachedClient {
                settings: codec::decode_settings(&key.2)?,
                key,
                resolved: None,
                routines: RoutineState::default(),
            },
        };
        let (settings, cancel) = (cached.settings.clone(), attempt.cancel.clone());
        let mut session = Box::new(Session::assemble(
            node,
            request.session,
            login,
            database,
            settings,
            cancel,
            Arc::default(),
        ));
        (session.routines, session.shipping.attempt) =
            (cached.routines.take_compiled(), Some(attempt.clone()));
        session.shipping.resolved = cached.resolved.take().filter(|_| request.uncommitted.is_empty());
        if self.0.len() == MAX_CACHED_CLIENTS {
            self.0.remove(0);
        }
        self.0.push(cached);
        session.import_request(request, modes, txn);
        codec::decode_changes(&request.uncommitted, &catalog, &mut session.txn.as_deref_mut()?.changes)
            .ok()?;
        attempt.lend_row_ids(request.first_row_id..request.first_row_id.checked_add(request.row_id_count)?);
        let is_detaching = !session.derived().view.catalog.detach_pending().is_empty();
        if request.uncommitted.is_empty() {
            self.0.last_mut()?.resolved = Some(session.derived().resolved.clone());
        }
        (!is_detaching && codec::identity(&mut session) == request.identity).then_some(session)
    }

    /// Keeps the routines of the session that was opened last, and returns its transaction.
    fn close_session(&mut self, session: &mut Session) -> Txn {
        // The version of a private catalog identifies it only within its session.
        if session.local_changes().is_empty() {
            self.0.last_mut().expect("the session has an entry").routines = session.routines.take_compiled();
        }
        session.txn.take().expect("a worker never ends it").txn
    }
}

impl Session {
    /// In a worker, checks a plan that is about to run. Returns false if it needs no locks.
    pub(in crate::session) fn check_shipped_plan(&mut self, executable: &Executable) -> Result<bool> {
        self.shipping.attempt.as_ref().expect("this is a worker").checkpoint()?;
        policy::check_plan_shippable(executable).or_else(|reason| self.require_gateway(reason))?;
        self.shipping.table_plans += u64::from(!executable.tables.is_empty());
        if self.shipping.is_probe && self.shipping.table_plans > 0 {
            self.require_gateway(DeclineReason::OtherShard)?;
        }
        Ok(!self.shipping.is_probe)
    }

    fn import_request(&mut self, request: &StatementRequest, modes: TxnModes, txn: Txn) {
        self.ensure_transaction();
        let open = self.txn.as_deref_mut().expect("just opened");
        open.options = txn.options.clone();
        open.replace_txn(txn);
        (open.explicit, open.shared, open.start) =
            (request.is_explicit, request.is_shared, request.transaction_time);
        // Counting a statement keeps retries from replacing the transaction, and reads from
        // skipping their table locks.
        (open.statements, open.locked) = (1, codec::decode_locks(&request.locked));
        self.apply_modes(modes);
        self.sync_txn_settings();
        (self.statement_time, self.batch.is_multi_statement) =
            (Some(request.statement_time), request.is_multi_statement);
        let mut advisory = self.advisory.try_lock().expect("the session is new");
        (advisory.lent, advisory.refused) = (request.held_locks.clone(), request.refused_locks.clone());
        let mut effects = self.effects.lock();
        let replayed = codec::import_values(&mut effects, &request.values);
        effects.volatile_log.begin(replayed);
        effects.min_clock_micros = (request.statement_time + EPOCH_UNIX_MICROS).cast_unsigned();
        effects.sequences.taken = Some(Default::default());
    }

    #[boxed]
    async fn run_request(
        &mut self,
        request: &StatementRequest,
        is_whole_txn: bool,
        sink: &mut WorkerSink,
    ) -> Result<()> {
        // The gateway has planned the statement, so a failure means that the catalogs differ.
        let planned = self.plan_request(request).await;
        let (prepared, compiled, params) =
            planned.map_err(|_| sink.attempt.decline(DeclineReason::StaleCatalog))?;
        if let Some(query) = &compiled.query {
            // The planner cannot tell how many rows these will write.
            let is_plain =
                matches!(query.plan.kind, QueryKind::Insert | QueryKind::Delete) && !query.calls_routines;
            sink.attempt
                .is_batchable
                .store(is_plain && self.shipping_mode() == ShippingMode::Auto, Ordering::Relaxed);
            let fetch = FetchOptions { read_point: request.read_point.map(Savepoint), ..FetchOptions::ALL };
            let (tag, _) = self.run_query(&compiled, &prepared, params, fetch, sink).await?;
            sink.tag = tag.unwrap_or_default();
        } else {
            let (statement, text) = (prepared.statement.ok_or_else(codec::malformed)?, prepared.text);
            let work = StatementToRun {
                is_simple: true,
                statement,
                text,
                compiled: Some(compiled),
                params,
                formats: Arc::new([]),
                variables: None,
            };
            run_utility(self, work, sink, false).await?;
        }
        // The gateway reports a violation after the statement's output, so it must find that
        // itself.
        if is_whole_txn && self.queued_notifications().is_none() && check_all_deferred(self).await.is_err() {
            sink.attempt.decline(DeclineReason::Failed);
        }
        Ok(())
    }

    async fn plan_request(
        &mut self,
        request: &StatementRequest,
    ) -> Result<(Prepared, Arc<Compiled>, Arc<[Datum]>)> {
        let (text, names): (Arc<str>, _) = (request.text.as_str().into(), self.derived().text.clone());
        let declared_types = request.declared_types.iter().map(|oid| {
            Some(*oid).filter(|oid| *oid != 0).and_then(|oid| names.type_of(oid)).map(Type::unmodified)
        });
        let mut prepared = Prepared {
            statement: None,
            text: text.clone(),
            original_text: request.has_literals.then(|| text.clone()),
            declared_types: declared_types.collect(),
            types: Vec::new(),
            inferred: Default::default(),
            columns: None,
            compiled: Default::default(),
            origin: request
                .is_prepare_body
                .then(|| PreparedInfo::new(text.clone(), true, request.statement_time)),
        };
        let key = request.uses_plan_cache.then(|| prepared.plan_key(&self.derived().environment));
        // A custom plan is made from the text, unless there is a statement.
        let cached = key.as_ref().filter(|_| !request.is_prepare_body).and_then(|key| self.cached_plan(key));
        let compiled = match cached {
            Some(compiled) => compiled,
            None => {
                let statement = match parse::parse_one_in(&self.database.name, &text)?
                    .ok_or_else(codec::malformed)?
                    .statement
                {
                    Statement::Prepare(prepare) if request.is_prepare_body => Arc::new(prepare.statement),
                    statement => Arc::new(statement),
                };
                prepared.statement = Some(statement.clone());
                self.compile_statement(&statement, &prepared.declared_types, key).await?
            }
        };
        if codec::signature(&compiled) != request.signature {
            return Err(codec::malformed());
        }
        let params = codec::decode_row(&request.params, compiled.parameter_types().iter().map(|ty| ty.kind))?;
        Ok((prepared, compiled, params.into()))
    }

    /// Returns `None` if the transaction has deferred anything else.
    fn queued_notifications(&self) -> Option<Vec<QueuedNotification>> {
        let messages = self.txn.as_deref()?.txn.writes.deferred_items().map(message_of);
        messages
            .map(|message| {
                message.map(|message| QueuedNotification {
                    channel: message.channel.clone(),
                    payload: message.payload.clone(),
                })
            })
            .collect()
    }

    /// Adds the queued notifications to the transaction's writes. Only its commit may follow.
    async fn write_notifications(&mut self) -> Result<()> {
        if self.queued_notifications().is_none_or(|queued| queued.is_empty()) {
            return Ok(());
        }
        let txn = &mut self.txn.as_deref_mut().expect("a worker never ends it").txn;
        self.notifications.pre_commit(&self.node, self.id, self.database.id, txn).await
    }

    /// Returns the part of the result that also matters after a decline.
    async fn export_consumed(&mut self) -> StatementResult {
        let wanted_lock = self.advisory.lock().await.wanted.take();
        // A decline has set the session's own token.
        let cancel = if self.shipping.attempt.as_ref().is_some_and(|attempt| attempt.declined().is_some()) {
            CancelToken::default()
        } else {
            self.cancel.clone()
        };
        sequences::release(self.node.db(), &self.effects, &cancel).await;
        let own = &mut self.effects.lock().sequences;
        let taken = own.taken.take().unwrap_or_default();
        StatementResult {
            taken_values: taken.into_iter().map(|(id, values)| SequenceValues { id, values }).collect(),
            logged_at: own.logged_at,
            wanted_lock,
            remote_requests: self.cancel.remote_requests(),
            ..StatementResult::default()
        }
    }

    /// Completes the result, and returns how a transaction without further statements would end.
    async fn export_result(
        &mut self,
        outcome: Result<()>,
        sink: WorkerSink,
        is_whole_txn: bool,
        result: &mut StatementResult,
    ) -> Result<Ending, DeclineReason> {
        result.has_advisory_locks = sink.attempt.has_advisory_locks.load(Ordering::Relaxed);
        result.is_cross_shard = self.cross_shard_accesses() > 0;
        result.taken_locks = self.advisory.lock().await.xact_locks();
        let mut effects = self.effects.lock();
        let mut consumed = effects.volatile_log.take().ok_or(DeclineReason::SessionState)?;
        if !self.cursors.entries().lock().is_empty() {
            return Err(DeclineReason::SessionState);
        }
        if is_whole_txn {
            // A retry of the last statement takes new values.
            consumed.clear();
        }
        // The gateway cannot tell whether the new locks are on rows.
        if cairn_sql_exec::needs_xid(&self.txn.as_deref().expect("a worker never ends it").txn) {
            effects.counters_mut().has_xid = true;
        }
        result.values = Some(codec::export_values(&effects, &consumed));
        result.locked = codec::encode_locks(&self.txn.as_deref().expect("a worker never ends it").locked);
        (result.output, result.tag, result.table_plans) = (sink.items, sink.tag, self.shipping.table_plans);
        let Err(error) = outcome else {
            if !self.notifications.is_committing() {
                result.notifications = self.queued_notifications().ok_or(DeclineReason::DeferredCheck)?;
            }
            return Ok(if result.notifications.is_empty() { Ending::Commit } else { Ending::Continue });
        };
        if error.fields().retryable && result.has_advisory_locks {
            // A retry at the gateway would ask for them under another owner.
            return Err(DeclineReason::Failed);
        }
        // The gateway may have the resources or the intact data that this node lacks.
        let is_local = matches!(&error.state().0[..2], b"53" | b"58" | b"72" | b"XX")
            || error.state().0.starts_with(b"57P")
            || error.fields().retryable && error.fields().conflict.is_none();
        result.error = Some(codec::encode_error(&error).filter(|_| !is_local).ok_or(DeclineReason::Failed)?);
        // A retry keeps the locks, so that the same conflict cannot recur.
        Ok(if error.fields().retryable { Ending::Continue } else { Ending::Rollback })
    }
}

impl NoticeObserver for NoticeForwarder {
    fn queued(&self, severity: Severity, notice: &SqlError) {
        // After a decline, an exception handler may report an error that the client must not see.
        if let Some(item) = codec::encode_notice(severity, notice).filter(|_| !self.0.cancel.is_canceled()) {
            self.0.report_progress(item.encode_to_vec().into());
        }
    }

    fn emptied(&self) {}
}

impl WorkerSink {
    fn new(attempt: &Arc<Attempt>) -> WorkerSink {
        WorkerSink { attempt: attempt.clone(), items: Vec::new(), bytes: 0, tag: String::new() }
    }

    fn push(&mut self, item: OutputItem) {
        self.bytes += item.encoded_len();
        if self.bytes <= MAX_DATA_BYTES {
            self.items.push(item);
        } else {
            self.attempt.decline(DeclineReason::LargeOutput);
        }
    }

    fn refuse(&self) {
        self.attempt.decline(DeclineReason::Unsupported);
    }
}

impl ResultSink for WorkerSink {
    fn set_text_context(&mut self, _: &Arc<TextContext>) {}

    fn row_description(&mut self, _: &[OutputColumn], _: &[Format]) {
        self.push(OutputItem::default());
    }

    fn row(&mut self, row: &[Datum], columns: &[OutputColumn], _: &[Format]) {
        if self.bytes + row.iter().map(Datum::heap_size).sum::<usize>() > MAX_DATA_BYTES {
            self.attempt.decline(DeclineReason::LargeOutput);
            return;
        }
        match codec::encode_row(row, columns.iter().map(|column| column.ty.kind)) {
            Ok(row) => self.push(OutputItem { row: Some(row), ..OutputItem::default() }),
            Err(_) => self.refuse(),
        }
    }

    fn notice(&mut self, severity: Severity, notice: &SqlError) {
        match codec::encode_notice(severity, notice) {
            Some(item) => self.push(item),
            None => self.refuse(),
        }
    }

    fn complete(&mut self, tag: &str) {
        tag.clone_into(&mut self.tag);
    }

    fn mark(&self) -> usize {
        self.items.len()
    }

    fn rewind(&mut self, mark: usize) -> bool {
        self.items.truncate(mark);
        self.bytes = self.items.iter().map(Message::encoded_len).sum();
        true
    }

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn no_data(&mut self) {
        self.refuse();
    }

    fn parameter_description(&mut self, _: &[Type]) {
        self.refuse();
    }

    fn empty_query(&mut self) {
        self.refuse();
    }

    fn suspended(&mut self) {
        self.refuse();
    }

    fn parameter_status(&mut self, _: &str, _: &str) {
        self.refuse();
    }

    fn copy_out(&mut self, _: usize, _: Format) {
        self.refuse();
    }

    fn copy_data(&mut self, _: &[u8]) {
        self.refuse();
    }

    fn copy_done(&mut self) {
        self.refuse();
    }

    fn copy_in(&mut self, _: usize, _: Format) {
        self.refuse();
    }
}
