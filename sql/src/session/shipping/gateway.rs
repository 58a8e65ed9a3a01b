//! Sends a statement to a leaseholder, and applies its result to the session.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{ShardId, injected};
use cairn_sql_catalog::notify::NotifyMessage;
use cairn_sql_exec::copy::Format;
use cairn_sql_expr::func::AsyncOp;
use cairn_sql_planner::plan::catalog_independent::is_independent_type;
use cairn_sql_planner::plan::{OutputColumn, PlannedStatement, Utility};
use cairn_sql_types::encoding::Encoding;
use cairn_sql_types::{Datum, Type, TypeKind, interrupt};
use cairn_txn::shipping::{self, DeclineReason, Outgoing, Shipped};
use cairn_txn::strength::StrengthSet;
use cairn_txn::{LockStrength, ShippingMode, Txn, TxnError};
use prost::Message;

use super::worker::{self, MAX_DATA_BYTES};
use super::{History, codec, policy};
use crate::Result;
use crate::proto::{AdvisoryLock, OutputItem, StatementRequest, StatementResult};
use crate::session::advisory::FIRST_SHARD_KEY;
use crate::session::prepared::plan_cache::{Compiled, Executable};
use crate::session::prepared::portal::{Prepared, utility_of};
use crate::session::run::FetchOptions;
use crate::session::{ResultSink, Session, StatementToRun};

/// How often a statement is shipped again after a schema change or a lease change.
const MAX_INTERRUPTIONS: usize = 2;

/// How often it is shipped again with a further advisory lock or more row ids.
const MAX_ROUNDS: usize = 8;

/// The number of row ids that a statement gets first. It grows by the same factor, up to the
/// maximum.
const FIRST_ROW_IDS: u64 = 256;
const MAX_ROW_IDS: u64 = 1 << 16;

/// Maximum size of the transaction's state, which each request and response carries. Routines save
/// more requests than plain statements do.
const MAX_STATE_BYTES: usize = 32 << 10;
const MAX_STATE_BYTES_FOR_ROUTINES: usize = 256 << 10;

/// The limit for routines until one has saved too few requests for the size of the state.
const MAX_STATE_BYTES_FOR_LOOPS: usize = 3 << 20;

/// A statement that may be shipped.
struct Candidate<'a> {
    compiled: &'a Compiled,
    /// `None` for DO and CALL.
    executable: Option<&'a Executable>,
    text: &'a str,
    /// Set if the plan was made for this prepared statement.
    prepared: Option<&'a Prepared>,
    params: &'a Arc<[Datum]>,
    fetch: FetchOptions<'a>,
}

/// The command tag or error of a shipped statement. Otherwise the reason why it was not shipped,
/// which is `None` if it has no remote leaseholder.
type ShipOutcome = Result<Result<String>, Option<DeclineReason>>;

impl Session {
    /// Tries to run a query at its leaseholder, which may also commit an implicit transaction.
    /// Returns the command tag or the error, or `None` if the caller must run the query.
    #[boxed]
    pub(in crate::session) async fn ship_query(
        &mut self,
        compiled: &mut Arc<Compiled>,
        prepared: &Prepared,
        params: &Arc<[Datum]>,
        fetch: FetchOptions<'_>,
        sink: &mut dyn ResultSink,
    ) -> Option<Result<String>> {
        let (started, accesses) = (self.monotonic_nanos(), self.cross_shard_accesses());
        let (mut text, mut source) = (&*prepared.text, Some(prepared));
        for _ in 0..=MAX_INTERRUPTIONS {
            let current = compiled.clone();
            let candidate = Candidate {
                compiled: &current,
                executable: current.query.as_deref(),
                text,
                prepared: source,
                params,
                fetch,
            };
            match self.ship(&candidate, sink).await {
                Ok(outcome) => {
                    if let Ok(tag) = &outcome {
                        let rows = tag.rsplit(' ').next().and_then(|rows| rows.parse().ok()).unwrap_or(0);
                        let is_cross_shard = self.cross_shard_accesses() > accesses;
                        self.record_query_stats(&current, &prepared.text, started, rows, is_cross_shard);
                    }
                    return Some(outcome);
                }
                Err(reason) => self.recover_from(reason).await?,
            }
            if current.version != self.derived().version {
                *compiled = self.replan_stale(prepared, params).await.ok()?;
                if let Some(original) = &prepared.original_text {
                    (text, source) = (&**original, None);
                }
            }
        }
        None
    }

    /// Like [`Session::ship_query`], for DO, CALL and EXPLAIN ANALYZE. `is_last` indicates that the
    /// statement ends a query string.
    pub(in crate::session) async fn ship_utility(
        &mut self,
        compiled: &mut Arc<Compiled>,
        work: &StatementToRun,
        is_last: bool,
        sink: &mut dyn ResultSink,
    ) -> Option<Result<String>> {
        if !self.begin_shippable() {
            return None;
        }
        let is_last = is_last || !work.is_simple && self.sync_follows;
        let mut fetch =
            FetchOptions { formats: &work.formats, describe: work.is_simple, is_last, ..FetchOptions::ALL };
        for _ in 0..=MAX_INTERRUPTIONS {
            let current = compiled.clone();
            let explained = match utility_of(&current)? {
                Utility::Do(_) | Utility::Call { .. } => None,
                Utility::Explain { plan: PlannedStatement::Query(plan), options } if options.analyze => {
                    fetch.formats = &[];
                    Some(Box::new(Executable::new(plan).ok()?))
                }
                _ => return None,
            };
            self.ensure_transaction();
            self.begin_outermost().await;
            let candidate = Candidate {
                compiled: &current,
                executable: explained.as_deref(),
                text: &work.text,
                prepared: None,
                params: &work.params,
                fetch,
            };
            match self.ship(&candidate, sink).await {
                Ok(Ok(tag)) => {
                    self.txn.iter_mut().for_each(|txn| txn.statements += 1);
                    return Some(self.apply_effects().await.map(|()| tag));
                }
                Ok(failed) => return Some(failed),
                Err(reason) => self.recover_from(reason).await?,
            }
            *compiled = self.compile_with_types(&work.statement, current.parameter_types()).await.ok()?;
        }
        None
    }

    /// Records why a statement was not shipped. Returns `None` unless another attempt may succeed.
    async fn recover_from(&mut self, reason: Option<DeclineReason>) -> Option<()> {
        self.shipping.report.not_shipped = reason;
        reason.filter(|reason| matches!(reason, DeclineReason::StaleCatalog | DeclineReason::Moved))?;
        self.node.refresh_catalog(&self.cancel).await.ok()
    }

    #[boxed]
    async fn ship(&mut self, candidate: &Candidate<'_>, sink: &mut dyn ResultSink) -> ShipOutcome {
        let mode = self.shipping_mode();
        self.check_candidate(candidate, mode)?;
        let (key, is_auto) = (History::key(candidate.text), mode == ShippingMode::Auto);
        let needs_row_ids = is_auto && self.node.shipping_history.admit(key)?
            || candidate.executable.is_some_and(policy::inserts_row_ids);
        let mut row_ids = if needs_row_ids { FIRST_ROW_IDS } else { 0 };
        let (home, first_lock) = self.choose_home(candidate, is_auto)?;
        let mut request = self.build_request(candidate)?;
        // At the first shard, the worker of a whole transaction takes its own locks. A predicted
        // lock is not waited for, because the probe may have run a routine that has been replaced.
        if let Some(lock) = first_lock.filter(|_| home != FIRST_SHARD || !self.is_whole_txn(candidate)) {
            self.lock_for_worker(&lock, false, home, &mut request)
                .await
                .map_err(|_| DeclineReason::AdvisoryLock)?;
        }
        let mut rounds = 0;
        let (shipped, result) = loop {
            let (shipped, result) = match self.send(candidate, home, &mut request, row_ids).await {
                Ok(response) => response,
                Err(error) => return Ok(Err(error)),
            };
            rounds += 1;
            match (shipped.declined.filter(|_| rounds <= MAX_ROUNDS), &result.wanted_lock) {
                (Some(DeclineReason::RowIds), _) if row_ids < MAX_ROW_IDS => {
                    row_ids = row_ids.max(1) * FIRST_ROW_IDS
                }
                // After an error the gateway runs the statement, whose handlers may catch it.
                (Some(DeclineReason::AdvisoryLock), Some(lock)) => {
                    self.lock_for_worker(lock, true, home, &mut request)
                        .await
                        .map_err(|_| DeclineReason::AdvisoryLock)?;
                }
                _ => break (shipped, result),
            }
        };
        if is_auto && shipped.was_sent {
            let is_needless = result.table_plans == 0 && result.error.is_none();
            self.node.shipping_history.record(
                key,
                shipped.declined.or(is_needless.then_some(DeclineReason::NoTables)),
                row_ids > 0,
            );
        }
        if shipped.declined.is_some() {
            return Err(shipped.declined);
        }
        (self.shipping.report.is_shipped, self.shipping.report.not_shipped) = (true, None);
        self.shipping.report.is_cross_shard = result.is_cross_shard;
        let outcome = self.accept(candidate, &shipped, result, sink).await;
        Ok(outcome.map_err(|error| match shipped.has_committed_writes {
            true => TxnError::Ambiguous(format!("its result could not be sent: {}", error.message())).into(),
            false => error,
        }))
    }

    fn check_candidate(
        &mut self,
        candidate: &Candidate<'_>,
        mode: ShippingMode,
    ) -> Result<(), Option<DeclineReason>> {
        if candidate.executable.is_some_and(|plan| plan.tables.is_empty() && !plan.calls_routines) {
            return Err(None);
        }
        if mode == ShippingMode::Off {
            return Err(Some(DeclineReason::Disabled));
        }
        if let Some(executable) = candidate.executable {
            if mode == ShippingMode::Auto {
                policy::check_benefit(executable, self.is_whole_txn(candidate), |insert| {
                    let eval = self.eval_context(candidate.params.clone(), 0);
                    insert.has_verified_references(&eval, self.shipped_txn())
                })?;
                if !executable.calls_routines && !self.local_changes().is_empty() {
                    // Batching costs less than planning under a private catalog.
                    return Err(Some(DeclineReason::LocalCatalog));
                }
            }
            policy::check_plan_shippable(executable)?;
            let may_suspend =
                candidate.fetch.open_only || candidate.fetch.max_rows > 0 && executable.plan.returns_rows;
            if may_suspend || candidate.text.is_empty() || !executable.plan.current_of.is_empty() {
                return Err(Some(DeclineReason::Unsupported));
            }
        }
        Ok(self.check_session_shippable()?)
    }

    /// Returns whether nothing precedes the statement in its transaction, and only the commit
    /// follows.
    fn is_whole_txn(&self, candidate: &Candidate<'_>) -> bool {
        let txn = self.txn.as_deref().expect("statements run in transactions");
        candidate.fetch.is_last
            && !txn.explicit
            && !txn.shared
            && txn.is_untouched()
            && !txn.options.is_strict
            && !self.has_advisory
    }

    fn shipped_txn(&mut self) -> &mut Txn {
        &mut self.txn.as_deref_mut().expect("statements run in transactions").txn
    }

    /// Returns the shard at which the statement is expected to find its rows, and an advisory lock
    /// that it takes before it uses any table, if one is known.
    fn choose_home(
        &mut self,
        candidate: &Candidate<'_>,
        is_auto: bool,
    ) -> Result<(ShardId, Option<AdvisoryLock>), Option<DeclineReason>> {
        let (node, mut key, mut lock) = (self.node.clone(), None, None);
        let only_reads = candidate.executable.is_some_and(|plan| !plan.writes && !plan.calls_routines);
        if let Some(executable) = candidate.executable.filter(|_| node.db().is_multi_shard()) {
            let footprint = executable.footprint().evaluate(&self.eval_context(candidate.params.clone(), 0));
            if is_auto && footprint.has_divided_span(node.db()) {
                return Err(Some(DeclineReason::OtherShard));
            }
            key = footprint.routing_key(node.db());
        }
        if key.is_none() && node.db().is_multi_shard() {
            let request = self.build_request(candidate)?;
            let cache = self.shipping.probe_cache.get_or_insert_default();
            (key, lock) = worker::probe(&node, cache, &request).unwrap_or_default();
        }
        Ok((shipping::home_shard(self.shipped_txn(), key.as_deref(), only_reads && is_auto)?, lock))
    }

    fn build_request(&mut self, candidate: &Candidate<'_>) -> Result<StatementRequest, DeclineReason> {
        let Candidate { compiled, text, prepared, params, fetch, .. } = *candidate;
        let mut uncommitted =
            codec::encode_changes(self.local_changes()).ok_or(DeclineReason::LocalCatalog)?;
        if self.temp_guard.is_some() {
            let catalog = self.derived().view.catalog.clone();
            if candidate.executable.is_none_or(|plan| plan.may_use_temporary(&catalog)) {
                let temporary = codec::encode_temporary(self.local_changes(), &catalog);
                uncommitted.extend(temporary.ok_or(DeclineReason::LocalCatalog)?);
            }
        }
        let catalog_bytes: usize = uncommitted.iter().map(Message::encoded_len).sum();
        if text.len() + catalog_bytes + params.iter().map(Datum::heap_size).sum::<usize>() > MAX_DATA_BYTES {
            return Err(DeclineReason::LargePlan);
        }
        let (types, generation, now) = (compiled.parameter_types(), self.settings.generation(), self.now());
        let declared_types = match prepared {
            Some(prepared) => prepared.declared_types.iter().map(|ty| ty.map_or(0, Type::oid)).collect(),
            None => types.iter().map(|ty| ty.oid()).collect(),
        };
        self.shipping.settings.take_if(|(known, _)| *known != generation);
        let settings = self
            .shipping
            .settings
            .get_or_insert_with(|| (generation, codec::encode_settings(&self.settings)))
            .1
            .clone();
        let (identity, statement_time) = (codec::identity(self), *self.statement_time.get_or_insert(now));
        let has_literals = prepared.is_some_and(|prepared| prepared.original_text.is_some());
        let (txn, effects) =
            (self.txn.as_deref().expect("statements run in transactions"), self.effects.lock());
        Ok(StatementRequest {
            text: text.to_owned(),
            is_prepare_body: prepared
                .and_then(|prepared| prepared.origin.as_ref())
                .is_some_and(|origin| origin.from_sql),
            has_literals,
            uses_plan_cache: has_literals
                || prepared.is_some_and(|prepared| prepared.compiled.lock().is_some()),
            declared_types,
            signature: codec::signature(compiled),
            params: codec::encode_row(params, types.iter().map(|ty| ty.kind))
                .map_err(|_| DeclineReason::Unsupported)?,
            read_point: fetch.read_point.map(|point| point.0),
            is_multi_statement: fetch.describe && self.batch.is_multi_statement,
            session: self.id,
            database: self.database.id,
            login: self.login.id,
            identity,
            settings,
            values: codec::export_values(&effects, effects.volatile_log.to_replay().unwrap_or_default()),
            statement_time,
            transaction_time: txn.start,
            modes: txn.modes.pack().into(),
            is_explicit: txn.explicit,
            is_shared: txn.shared,
            locked: codec::encode_locks(&txn.locked),
            uncommitted,
            fenced_lease: self.node.fenced_lease.load(Ordering::SeqCst),
            is_listening: self.notifications.listener().is_listening(),
            ..StatementRequest::default()
        })
    }

    /// Makes one attempt, with the given number of row ids.
    async fn send(
        &mut self,
        candidate: &Candidate<'_>,
        home: ShardId,
        request: &mut StatementRequest,
        row_ids: u64,
    ) -> Result<(Shipped, StatementResult)> {
        // Read the watch first. If it is newer than the plan, the versions differ.
        let planned = self.node.watch();
        if self.node.is_publishing() || self.derived().version != candidate.compiled.version {
            return Ok((Shipped::not_sent(DeclineReason::StaleCatalog), StatementResult::default()));
        }
        if row_ids > request.row_id_count {
            let Ok(first) = self.node.new_row_ids(row_ids).await else {
                return Ok((Shipped::not_sent(DeclineReason::Failed), StatementResult::default()));
            };
            (request.first_row_id, request.row_id_count) = (first, row_ids);
        }
        request.held_locks = self.advisory.lock().await.held_locks();
        let start_nanos = self.monotonic_nanos();
        request.cached_values = self.effects.lock().sequences.lend(start_nanos);
        let logged_at = cairn_kv::Timestamp(self.effects.lock().sequences.logged_at);
        let (mode, has_routines) =
            (self.shipping_mode(), candidate.executable.is_none_or(|plan| plan.calls_routines));
        let may_write = has_routines || candidate.executable.is_some_and(|plan| plan.plan.changes_rows);
        let outgoing = Outgoing {
            statement: request.encode_to_vec().into(),
            home,
            planned,
            max_state_bytes: if has_routines && self.shipping.costly_txn != Some(request.transaction_time) {
                MAX_STATE_BYTES_FOR_LOOPS
            } else if has_routines || mode != ShippingMode::Auto {
                MAX_STATE_BYTES_FOR_ROUTINES
            } else {
                MAX_STATE_BYTES
            },
            is_whole_txn: self.is_whole_txn(candidate),
            may_commit_writes: may_write && self.can_always_send(&codec::result_columns(candidate.compiled)),
            declines_at_random: mode == ShippingMode::Random,
        };
        let allocated_at = logged_at.max(self.node.ids_allocated_at());
        self.prune_read_points(candidate.fetch.read_point);
        // The connection recognizes these notices when they arrive again with the result.
        let mut early = self.routines.notices.with_same_observer();
        let mut show = |message: Bytes| match OutputItem::decode(message).ok().and_then(codec::decode_notice)
        {
            Some((severity, notice)) => early.push(severity, notice),
            None => early.clear(),
        };
        let txn = self.shipped_txn();
        txn.writes.commit_no_earlier_than(allocated_at);
        let shipped = shipping::ship(txn, outgoing, &mut show).await;
        early.clear();
        let decoded = shipped.and_then(|shipped| match StatementResult::decode(shipped.output.clone()) {
            Ok(result) => Ok((shipped, result)),
            Err(_) => Err(TxnError::Ambiguous("the response is malformed".into())),
        });
        let (shipped, result) = decoded.inspect_err(|_| self.effects.lock().sequences.discard_cached())?;
        let values = if shipped.declined.is_some() { &result.unspent_values } else { &result.cached_values };
        if !injected!(self.node.db().faults(), reuse_lent_values) {
            self.effects.lock().sequences.replace_cached(values, start_nanos);
        }
        let is_interrupted = matches!(
            shipped.declined,
            Some(DeclineReason::Failed | DeclineReason::Moved | DeclineReason::StaleCatalog)
        );
        if is_interrupted && shipped.was_sent && self.is_whole_txn(candidate) {
            // The transaction may have adopted advisory locks, for which the session would wait.
            self.restart_transaction().await;
        } else if result.has_advisory_locks && !shipped.has_ended {
            // So would a retry that keeps its locks.
            self.journal.disable();
        }
        let repaid_bytes = MAX_STATE_BYTES.saturating_mul(result.table_plans as usize);
        if shipped.state_bytes > repaid_bytes.max(MAX_STATE_BYTES_FOR_ROUTINES)
            || has_routines && shipped.declined == Some(DeclineReason::LargeState)
        {
            self.shipping.costly_txn = Some(request.transaction_time);
        }
        self.cancel.add_remote_requests(result.remote_requests);
        self.effects.lock().sequences.logged_at = logged_at.0.max(result.logged_at);
        if shipped.declined.is_some()
            && !result.taken_values.is_empty()
            && let Err(error) = self.return_declined_values(&result.taken_values, result.logged_at).await
        {
            tracing::debug!(error = error.message(), "skipped the sequence values of a declined attempt");
        }
        Ok((shipped, result))
    }

    /// Returns whether rows can be formatted without the catalog or a conversion, either of which
    /// could fail after the commit.
    fn can_always_send(&self, columns: &[OutputColumn]) -> bool {
        !needs_catalog(columns) && (columns.is_empty() || self.settings.encoding() == Encoding::default())
    }

    /// Takes an advisory lock until the statement ends, or adds a failed try-lock to `request`.
    /// Without `may_wait`, any other lock that is busy is left for the worker to name.
    #[boxed]
    async fn lock_for_worker(
        &mut self,
        lock: &AdvisoryLock,
        may_wait: bool,
        home: ShardId,
        request: &mut StatementRequest,
    ) -> Result<()> {
        let (view, timeout) = (self.derived().view.clone(), self.settings.timeout("lock_timeout"));
        let op = AsyncOp::Lock { shared: lock.is_shared, transaction_level: true, nowait: lock.nowait };
        self.has_advisory = true;
        self.effects.lock().uses_advisory = true;
        let mut advisory = self.advisory.lock().await;
        let txn = &mut self.txn.as_deref_mut().expect("statements run in transactions").txn;
        let join_first_shard = async {
            if home == FIRST_SHARD {
                Ok(())
            } else {
                txn.lock(&FIRST_SHARD_KEY, LockStrength::AccessShare).await
            }
        };
        let asked = AdvisoryLock { nowait: lock.nowait || !may_wait, ..lock.clone() };
        let acquire = advisory.acquire_wanted(&asked, timeout, || view.begin_advisory_txn(op));
        let (is_granted, joined) = tokio::join!(acquire, join_first_shard);
        joined?;
        if !is_granted? && lock.nowait {
            request.refused_locks.push(asked);
            if home != FIRST_SHARD && !advisory.holds_any() {
                // The commit need not involve the first shard.
                txn.unlock(&FIRST_SHARD_KEY, StrengthSet::NONE).await?;
            }
        }
        Ok(())
    }

    /// Applies the result of an attempt that was not declined, and returns its command tag or
    /// error.
    async fn accept(
        &mut self,
        candidate: &Candidate<'_>,
        shipped: &Shipped,
        result: StatementResult,
        sink: &mut dyn ResultSink,
    ) -> Result<String> {
        self.advisory.lock().await.keep_xact_locks(&result.taken_locks)?;
        {
            let mut effects = self.effects.lock();
            let consumed =
                codec::import_values(&mut effects, result.values.as_ref().ok_or_else(codec::malformed)?);
            effects.volatile_log.set_consumed(consumed);
            effects.uses_advisory |= !result.taken_locks.is_empty();
            effects.notifications.extend(
                result
                    .notifications
                    .into_iter()
                    .map(|one| NotifyMessage { channel: one.channel, payload: one.payload }),
            );
        }
        let (txn, columns) = (
            self.txn.as_deref_mut().expect("statements run in transactions"),
            codec::result_columns(candidate.compiled),
        );
        if !shipped.has_ended {
            txn.locked = codec::decode_locks(&result.locked);
        }
        if needs_catalog(&columns) {
            // The rows may have enum labels or object names that are newer than the plan.
            self.node.refresh_catalog_for(&txn.txn).await?;
        }
        sink.set_text_context(&self.current_text_context());
        if shipped.has_ended && result.error.is_none() {
            self.commit_before_response().await?;
            if self.cancel.is_canceled() {
                interrupt::postpone_cancel();
            }
        }
        send_output(result.output, &columns, candidate.fetch.describe, candidate.fetch.formats, sink)?;
        result.error.map_or(Ok(result.tag), |error| Err(codec::decode_error(error)))
    }
}

fn needs_catalog(columns: &[OutputColumn]) -> bool {
    let mut kinds = columns.iter().map(|column| column.ty.kind);
    kinds.any(|kind| !is_independent_type(kind) || matches!(kind, TypeKind::Record | TypeKind::RecordArray))
}

fn send_output(
    output: Vec<OutputItem>,
    columns: &[OutputColumn],
    describe: bool,
    formats: &[Format],
    sink: &mut dyn ResultSink,
) -> Result<()> {
    for item in output {
        if let Some(row) = &item.row {
            sink.row(&codec::decode_row(row, columns.iter().map(|column| column.ty.kind))?, columns, formats);
        } else if let Some((severity, notice)) = codec::decode_notice(item) {
            sink.notice(severity, &notice);
        } else if describe {
            sink.row_description(columns, &[]);
        }
    }
    sink.check_rows()
}
