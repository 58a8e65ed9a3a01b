//! Automatic server-side retry of transactions after a conflict.
//!
//! The [`RetryJournal`] records the statements of the open transaction, their parameters and a
//! digest of each response. After a conflict, the transaction rolls back to its start and the
//! statements run again at a later snapshot. Responses that were not yet sent are replaced. If the
//! responses that were already sent come out the same, the client continues and never sees the
//! conflict. Otherwise it gets the error.
//!
//! # Why a retry is invisible
//!
//! The responses that the client received are byte for byte those of the last attempt, and earlier
//! attempts leave nothing behind. The last attempt lies between the client's BEGIN and COMMIT, so
//! the history is as strictly serializable as if the client had been slower. All other inputs stay
//! the same: transaction and statement timestamps, settings, and volatile values
//! ([`volatile_log`]).
//!
//! The exception is notices, which the connection may send early ([`super::NoticeObserver`]): a
//! client can see one that only an abandoned attempt raised.
//!
//! # Locks
//!
//! A retry keeps the transaction's locks ([`cairn_txn::Txn::restart`]), because the client may rely
//! on them. The row that caused the conflict then cannot change again, so one retry is usually
//! enough. If the locks were lost, through a deadlock or a leaseholder failure, the transaction is
//! retried only if no response already sent implied a lock.
//!
//! # PREPARE and DEALLOCATE
//!
//! A retry skips them, like Parse and Close, because a rollback does not undo them. This requires
//! that the client has their responses, so that no earlier statement can still fail, and that no
//! earlier EXECUTE used the same name.
//!
//! # Transactions that are not retried
//!
//! - Those with an effect that a rollback does not undo or that would differ: COPY, cursors, partly
//!   fetched portals, advisory locks, `setval` and reads of `pg_prepared_statements`.
//! - Those with a schema change that the client has seen, because new objects would get new OIDs.
//! - Those whose journal exceeds [`MAX_JOURNAL_BYTES`].
//! - Those with savepoints, after a conflict that leaves the savepoints usable (a deadlock, or a
//!   conflict under REPEATABLE READ). The client decides how to continue.

pub(crate) mod conflict;
pub(super) mod corruption;
pub(crate) mod effect_log;
pub(crate) mod volatile_log;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_raft::injected;
use cairn_sql_exec::copy::Format;
use cairn_sql_parser::ast::Statement;
use cairn_sql_types::Datum;
use cairn_txn::{Isolation, Savepoint, TxnError};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use smallvec::SmallVec;

use super::prepared::plan_cache::Compiled;
use super::prepared::portal::{Portal, PortalState, Prepared};
use super::run::MAX_RETRIES;
use super::{Outcome, ResultSink, Session};
use crate::{Result, SqlError, SqlState};
use volatile_log::VolatileValue;

/// Maximum total size of the recorded statements, parameters and responses.
const MAX_JOURNAL_BYTES: usize = 1 << 20;

/// Size up to which the journal stores copies of responses. Hashing takes about 100 times as long
/// as copying, and most transactions are never retried.
const MAX_COPYING_JOURNAL_BYTES: usize = 128 << 10;

/// Capacity that the journal retains between transactions.
const RETAINED_CAPACITY: usize = 16;

/// What the journal stores to recognize a response.
#[derive(PartialEq)]
enum Digest {
    Copy(SmallVec<[u8; SHA256_OUTPUT_LEN]>),
    /// SHA-256. The hash must be collision resistant: an attacker who could make two responses look
    /// alike could make another user's transaction commit based on false results.
    Hash([u8; SHA256_OUTPUT_LEN]),
}

impl Digest {
    /// Returns the size of the copy, or 0 for a hash.
    fn copied_bytes(&self) -> usize {
        match self {
            Digest::Copy(response) => response.len(),
            Digest::Hash(_) => 0,
        }
    }
}

/// The statements of the open transaction, recorded for a retry.
#[derive(Default)]
pub struct RetryJournal {
    steps: Vec<JournalStep>,
    /// Total size of the recorded statements, parameters and responses.
    bytes: usize,
    /// Number of steps whose responses were sent to the client.
    sent: usize,
    /// Set if `steps` does not cover everything that the transaction did, so it cannot be retried.
    is_disabled: bool,
    /// How to repeat the running statement; `None` if it cannot be repeated.
    pub(super) running: Option<RetryAction>,
    /// Whether the running statement shares its transaction with other statements.
    in_block: bool,
    /// Prepared statement names that EXECUTE has looked up, and that a retry would look up again.
    executed: BTreeSet<String>,
    /// The session's statement retries after a conflict on a key. Only grows.
    pub(super) statement_conflicts: u64,
}

/// A completed statement.
struct JournalStep {
    action: RetryAction,
    /// Start of the response in the output buffer.
    start: usize,
    end: usize,
    /// Digest of the response. Set only in an explicit transaction, which continues after the
    /// response is sent.
    digest: Option<Digest>,
    time: Option<i64>,
    in_block: bool,
    volatile_values: Vec<VolatileValue>,
    /// Whether the client could rely on locks after this statement.
    has_locks: bool,
}

/// The information needed to repeat a statement.
pub enum RetryAction {
    /// An Execute message on a portal that had not started.
    Execute(RecordedExecute),
    /// A simple query whose plan was found by fingerprint.
    Query(RecordedQuery),
    /// A statement of a query string.
    Item(SimpleStatement),
}

/// A portal as it was at Bind.
pub struct RecordedExecute {
    name: Arc<str>,
    number: u64,
    prepared: Arc<Prepared>,
    compiled: Option<Arc<Compiled>>,
    params: Arc<[Datum]>,
    formats: Arc<[Format]>,
    max_rows: u32,
    size_bytes: usize,
}

/// A plan with its parameters.
pub struct RecordedQuery {
    pub compiled: Arc<Compiled>,
    pub prepared: Arc<Prepared>,
    pub params: Arc<[Datum]>,
    /// Length of the query text.
    pub size_bytes: usize,
}

/// A statement and its text.
#[derive(Clone)]
pub struct SimpleStatement {
    pub statement: Arc<Statement>,
    pub text: Arc<str>,
}

/// The numbers of the portals that existed at the time of the conflict.
struct LivePortals {
    numbers: BTreeSet<u64>,
    /// Those bound after the last statement and not yet executed.
    bound: BTreeSet<u64>,
}

impl RecordedExecute {
    fn to_portal(&self, bound_at: Savepoint) -> Portal {
        Portal {
            prepared: self.prepared.clone(),
            compiled: self.compiled.clone(),
            params: self.params.clone(),
            raw_params: None,
            formats: self.formats.clone(),
            number: self.number,
            size_bytes: self.size_bytes,
            bound_at: Some(bound_at),
            steps_at_bind: 0,
            state: PortalState::Fresh,
        }
    }
}

impl RetryAction {
    fn size_bytes(&self) -> usize {
        match self {
            RetryAction::Execute(execute) => execute.size_bytes,
            RetryAction::Query(query) => query.size_bytes,
            RetryAction::Item(item) => item.text.len(),
        }
    }

    /// Returns `None` for a fingerprinted query or an empty statement.
    fn statement(&self) -> Option<&Statement> {
        match self {
            RetryAction::Execute(execute) => execute.prepared.statement.as_deref(),
            RetryAction::Query(_) => None,
            RetryAction::Item(item) => Some(&*item.statement),
        }
    }

    fn is_repeatable(&self) -> bool {
        self.statement().is_none_or(is_repeatable)
    }
}

impl RetryJournal {
    /// Resets the journal for a new transaction.
    pub(super) fn clear(&mut self) {
        self.steps.clear();
        self.steps.shrink_to(RETAINED_CAPACITY);
        (self.bytes, self.sent, self.is_disabled) = (0, 0, false);
    }

    /// Disables retries for the current transaction.
    pub(super) fn disable(&mut self) {
        self.clear();
        self.is_disabled = true;
        // `clear` keeps these names, because a transaction's first statement looks up its name
        // before the transaction begins.
        self.executed.clear();
    }

    /// Records that EXECUTE looked up a prepared statement.
    pub(super) fn record_execute(&mut self, name: &str) {
        if !self.executed.contains(name) {
            self.executed.insert(name.to_owned());
        }
    }

    /// Records that Parse or Close redefined or removed a name. Disables retries if EXECUTE has
    /// used it.
    pub(super) fn record_redefinition(&mut self, name: &str) {
        if self.executed.contains(name) {
            self.disable();
        }
    }

    /// Updates the running Execute after its portal got new parameter types and values.
    pub(super) fn record_rebind(&mut self, portal: &Portal) {
        if let Some(RetryAction::Execute(execute)) = &mut self.running {
            execute.prepared = portal.prepared.clone();
            execute.compiled = portal.compiled.clone();
            execute.params = portal.params.clone();
        }
    }

    /// Returns whether a retry may skip `action`: it is PREPARE or DEALLOCATE, and affects no
    /// earlier EXECUTE.
    fn can_skip(&self, action: &RetryAction) -> bool {
        match action.statement() {
            Some(Statement::Prepare(prepare)) => !self.executed.contains(&prepare.name.name),
            Some(Statement::Deallocate(Some(name))) => !self.executed.contains(&name.name),
            Some(Statement::Deallocate(None)) => self.executed.is_empty(),
            _ => false,
        }
    }

    /// Records that all responses so far were sent.
    pub(super) fn mark_sent(&mut self) {
        self.sent = self.steps.len();
    }
}

/// Returns whether a statement can run again after its transaction is rolled back.
fn is_repeatable(statement: &Statement) -> bool {
    use Statement as S;
    match statement {
        S::Begin(_)
        | S::Commit { .. }
        | S::Savepoint(_)
        | S::Release(_)
        | S::RollbackTo(_)
        | S::Query(_)
        | S::Insert(_)
        | S::Update(_)
        | S::Delete(_)
        | S::Merge(_)
        | S::Execute(_)
        | S::Show(_)
        | S::ShowRanges(_)
        | S::Explain(_)
        | S::Set(_)
        | S::Reset(_)
        | S::SetTransaction(_)
        | S::SetSnapshot(_)
        | S::SetSessionCharacteristics(_)
        | S::SetConstraints(_)
        | S::LockTable(_)
        | S::CreateTable(_)
        | S::CreateTableAsExecute(..)
        | S::DropTable(_)
        | S::CreateIndex(_)
        | S::DropIndex(_)
        | S::CreateSequence(_)
        | S::AlterSequence(_)
        | S::DropSequence(_)
        | S::CreateType(_)
        | S::AlterType(_)
        | S::DropType(_)
        | S::CreateDomain(_)
        | S::DropDomain(_)
        | S::CreateRoutine(_)
        | S::AlterRoutine(_)
        | S::DropRoutine(_)
        | S::CreateAggregate(_)
        | S::Collation(_)
        | S::CreateOperator(_)
        | S::AlterOperator(_)
        | S::DropOperator(_)
        | S::CreateCast(_)
        | S::DropCast(_)
        | S::TextSearch(_)
        | S::CreateTrigger(_)
        | S::CreateExtension(_)
        | S::AlterExtension(_)
        | S::DropExtension(_)
        | S::ExtensionFile(_)
        | S::CreatePolicy(_)
        | S::AlterPolicy(_)
        | S::DropPolicy(_)
        | S::Statistics(_)
        | S::Tablespace(_)
        | S::GrantPrivileges(_)
        | S::AlterDefaultPrivileges(_)
        | S::Comment(_)
        | S::ReassignOrDropOwned(_)
        | S::DropTrigger(_)
        | S::CreateRule(_)
        | S::DropRule(_)
        | S::RenameTriggerOrRule(_)
        | S::DropUnsupported(_)
        | S::Truncate(_)
        | S::Reindex(_)
        | S::AlterTable(_)
        | S::Listen(_)
        | S::Unlisten(_)
        | S::Notify(..)
        | S::Stored(_)
        | S::CreateView(_)
        | S::DropView(_)
        | S::DropMaterializedView(_)
        | S::RefreshView(_)
        | S::CreateSchema(_)
        | S::AlterSchema(_)
        | S::DropSchema(_)
        | S::CreateDatabase(_)
        | S::AlterDatabase(_)
        | S::DropDatabase(_)
        | S::EventTrigger(_)
        | S::AlterLargeObject(_)
        | S::Publication(_)
        | S::Role(_) => true,
        // If these commit internally, they disable retries themselves.
        S::Do(_) | S::Call(_) => true,
        // These end the transaction without committing it.
        S::Rollback { .. } | S::PrepareTransaction | S::FinishPrepared { .. } => false,
        // These consume the client's input, or change session state that a rollback leaves.
        S::Copy(_)
        | S::Prepare(_)
        | S::Deallocate(_)
        | S::Declare(_)
        | S::Fetch(_)
        | S::Close(_)
        | S::Discard(_) => false,
        // These act outside the transaction.
        S::SplitAt(_)
        | S::RelocateLease(_)
        | S::Job(_)
        | S::Subscription(_)
        | S::Analyze(_)
        | S::Vacuum(_)
        | S::Checkpoint => false,
    }
}

/// Returns whether a transaction retry may avoid this error.
fn is_conflict(error: &SqlError) -> bool {
    error.fields().retryable || error.state() == SqlState::DEADLOCK
}

/// Returns the digest of the response that starts at `start`, including its error, if any. Returns
/// `None` if part of it was already sent. A response of up to `max_copied_bytes` is not hashed.
fn response_digest(
    sink: &dyn ResultSink,
    start: usize,
    error: Option<&SqlError>,
    max_copied_bytes: usize,
) -> Option<Digest> {
    let response = sink.output_since(start)?;
    if error.is_none() && response.len() <= max_copied_bytes.max(SHA256_OUTPUT_LEN) {
        return Some(Digest::Copy(SmallVec::from_slice(&response)));
    }
    let mut hash = Context::new(&SHA256);
    hash.update(&response);
    if let Some(error) = error {
        hash.update(format!("{:?}", error.fields()).as_bytes());
    }
    Some(Digest::Hash(*hash.finish().as_ref().first_chunk().expect("the digest has this length")))
}

/// For each step, returns the output between its response and the next step's response. `output`
/// starts at the first step's response.
fn trailing_output(steps: &[JournalStep], output: Option<&Bytes>) -> Vec<Bytes> {
    let (Some(output), Some(first)) = (output, steps.first()) else {
        return vec![Bytes::new(); steps.len()];
    };
    let from = first.start;
    let next = steps.iter().skip(1).map(|step| step.start).chain([from + output.len()]);
    steps.iter().zip(next).map(|(step, next)| output.slice(step.end - from..next - from)).collect()
}

impl Session {
    /// Returns the number of recorded statements in the open transaction.
    pub(super) fn recorded_steps(&self) -> usize {
        if self.txn.is_none() { 0 } else { self.journal.steps.len() }
    }

    /// Starts recording a statement. `action` is `None` if it cannot be repeated.
    pub(super) fn begin_step(&mut self, action: Option<RetryAction>) {
        if self.txn.is_none() {
            // Never repeat anything from the previous transaction, however it ended.
            self.journal.clear();
            self.effects.lock().end_transaction();
        }
        {
            let mut effects = self.effects.lock();
            effects.volatile_log.begin(Vec::new());
            effects.effect_log.clear();
        }
        self.statement_time = None;
        self.journal.in_block = self.in_block();
        self.journal.running = action;
    }

    /// Starts recording an Execute message.
    pub(super) fn begin_execute(&mut self, name: &str, max_rows: u32) {
        let steps = self.recorded_steps();
        // A portal bound before other statements ran cannot be repeated: it would now see their
        // writes.
        let portal =
            self.portals.get_key_value(name).filter(|(_, p)| p.is_fresh() && p.steps_at_bind == steps);
        let execute = portal.map(|(name, portal)| RecordedExecute {
            name: name.clone(),
            number: portal.number,
            prepared: portal.prepared.clone(),
            compiled: portal.compiled.clone(),
            params: portal.params.clone(),
            formats: portal.formats.clone(),
            max_rows,
            size_bytes: portal.size_bytes,
        });
        self.begin_step(execute.map(RetryAction::Execute));
    }

    /// Finishes the statement whose output starts at `start`. Records it on success, and retries
    /// the transaction after a conflict if possible.
    pub(super) async fn end_step(
        &mut self,
        outcome: Result<Outcome>,
        start: usize,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        self.flush_notices(sink);
        let outcome = match outcome {
            Ok(outcome) => {
                self.record_step(start, None, sink);
                Ok(outcome)
            }
            Err(error) => self.retry_transaction(error, start, false, sink).await,
        };
        self.finish_sequences().await;
        outcome
    }

    /// Appends the statement to the journal if the transaction continues. `error` is set if the
    /// statement failed.
    fn record_step(&mut self, start: usize, error: Option<&SqlError>, sink: &dyn ResultSink) {
        let action = self.journal.running.take();
        let Some(txn) = self.txn.as_deref().filter(|_| !self.journal.is_disabled) else { return };
        if error.is_some() && txn.failed {
            // The failed transaction rejected the statement, so it had no effect.
            return;
        }
        let txn_continues = error.is_none() || txn.savepoint_count() > 0;
        let room = MAX_COPYING_JOURNAL_BYTES.saturating_sub(self.journal.bytes);
        let digest = if txn.explicit { response_digest(sink, start, error, room) } else { None };
        let is_verifiable = !txn.explicit || digest.is_some() && txn.changes.is_empty();
        let has_locks = txn.has_client_locks();
        let volatile_values = self.effects.lock().volatile_log.take();
        let journal = &mut self.journal;
        let action =
            action.filter(|action| action.is_repeatable() || error.is_none() && journal.can_skip(action));
        let (Some(action), Some(volatile_values)) = (action, volatile_values) else {
            return journal.disable();
        };
        journal.bytes += size_of::<JournalStep>()
            + action.size_bytes()
            + digest.as_ref().map_or(0, Digest::copied_bytes)
            + volatile_values.len() * size_of::<VolatileValue>();
        if !txn_continues || !is_verifiable || journal.bytes > MAX_JOURNAL_BYTES {
            return journal.disable();
        }
        let (end, time, in_block) = (sink.mark(), self.statement_time, journal.in_block);
        journal.steps.push(JournalStep {
            action,
            start,
            end,
            digest,
            time,
            in_block,
            volatile_values,
            has_locks,
        });
    }

    /// Returns whether the transaction, or the statement that just failed, did something that must
    /// not be repeated.
    fn is_unrepeatable(&self) -> bool {
        let effects = self.effects.lock();
        self.journal.is_disabled || effects.volatile_log.is_unrepeatable() || effects.uses_advisory
    }

    fn can_retry_transaction(&self, error: &SqlError, commits: bool) -> bool {
        let journal = &self.journal;
        let repeats = commits || journal.running.as_ref().is_some_and(RetryAction::is_repeatable);
        if !is_conflict(error)
            || self.must_report_conflict(error)
            || !repeats
            || self.is_unrepeatable()
            || self.cancel.is_canceled()
        {
            return false;
        }
        let is_deadlock = error.state() == SqlState::DEADLOCK;
        let is_verifiable = |step: &JournalStep| step.digest.is_some() && !(is_deadlock && step.has_locks);
        let (sent, unsent) = journal.steps.split_at(journal.sent);
        if !sent.iter().all(is_verifiable) || !unsent.iter().all(|step| step.action.is_repeatable()) {
            return false;
        }
        let Some(txn) = self.txn.as_deref() else { return true };
        if txn.historical_catalog.is_some() || txn.txn.snapshot.is_imported() {
            return false;
        }
        let is_lost = txn.options.isolation == Isolation::Serializable && !is_deadlock;
        let steps = journal.steps.len();
        (is_lost || txn.is_committing || txn.savepoint_count() == 0)
            // A pending portal must not see writes made after its Bind.
            && self.portals.values().all(|p| !p.is_fresh() || p.bound_at.is_none() || p.steps_at_bind == steps)
    }

    /// Retries the transaction after `error` for as long as that may help. Otherwise returns the
    /// error for the client. The error comes from the statement whose output starts at `start`, or
    /// from the commit at Sync if `commits` is set.
    #[boxed]
    pub(super) async fn retry_transaction(
        &mut self,
        mut error: SqlError,
        start: usize,
        commits: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let journal = &mut self.journal;
        if journal.steps.get(journal.sent).is_some_and(|step| sink.output_since(step.start).is_none()) {
            // These responses were flushed before the end of the pipeline.
            journal.mark_sent();
        }
        if !self.can_retry_transaction(&error, commits) || !sink.rewind(start) {
            self.record_step(start, Some(&error), sink);
            return Err(error);
        }
        let (mut steps, last) = (std::mem::take(&mut self.journal.steps), self.journal.running.take());
        let (sent, bytes) = (self.journal.sent, self.journal.bytes);
        let (time, in_block) = (self.statement_time, self.journal.in_block);
        let status = self.txn.as_deref().map_or((false, false), |txn| (txn.explicit, txn.is_committing));
        let deadline_nanos = self.txn.as_deref().and_then(|txn| txn.deadline_nanos);
        let from = steps.get(sent).map_or(start, |step| step.start);
        let output = sink.take_since(from).map(Bytes::from);
        if output.is_none() {
            sink.rewind(from);
        }
        let trailing = trailing_output(&steps[sent..], output.as_ref());
        let mut live = LivePortals { numbers: BTreeSet::new(), bound: BTreeSet::new() };
        for portal in self.portals.values() {
            live.numbers.insert(portal.number);
            if portal.is_fresh() && portal.bound_at.is_some() {
                live.bound.insert(portal.number);
            }
        }
        // Each attempt may retry its statements, so the two limits would otherwise multiply.
        let max_conflicts = self.journal.statement_conflicts + u64::from(MAX_RETRIES);
        for tries in 1..=MAX_RETRIES {
            if self.cancel.is_canceled() || self.journal.statement_conflicts >= max_conflicts {
                break;
            }
            let keeps_locks = error.state() != SqlState::DEADLOCK;
            if !self.reset_for_retry(keeps_locks).await {
                if steps[..sent].iter().any(|step| step.has_locks) {
                    break;
                }
                self.backoff(tries).await;
            }
            self.node.metrics().txn_retries.inc();
            let (start, outcome) = match self.repeat_steps(&mut steps, sent, &trailing, &live, sink).await {
                Ok(()) => {
                    self.ensure_transaction();
                    // A repeated SET of `transaction_timeout` has started the time again.
                    self.txn.as_deref_mut().expect("just opened").deadline_nanos = deadline_nanos;
                    self.restore_step(time, in_block, Vec::new());
                    let here = self.current_write_point();
                    let bound = |portal: &&mut Box<Portal>| live.bound.contains(&portal.number);
                    self.portals.values_mut().filter(bound).for_each(|portal| portal.bound_at = Some(here));
                    (sink.mark(), self.repeat_last(last.as_ref(), &live, sink).await)
                }
                Err(Some(error)) if is_conflict(&error) => (from, Err(error)),
                Err(Some(failure)) => {
                    // A statement failed whose response the client has not seen. The statements
                    // after it count as never executed.
                    self.journal.disable();
                    return Err(failure);
                }
                Err(None) => break,
            };
            match outcome {
                Err(conflict) if is_conflict(&conflict) => {
                    error = conflict;
                    // This attempt may have got further than the last, for example to a procedure's
                    // COMMIT.
                    if self.is_unrepeatable() || !sink.rewind(from) {
                        break;
                    }
                }
                outcome => {
                    if self.txn.is_some() {
                        let journal = &mut self.journal;
                        (journal.steps, journal.running) = (steps, last);
                        (journal.sent, journal.bytes) = (sent, bytes);
                        self.record_step(start, outcome.as_ref().err(), sink);
                    }
                    return outcome;
                }
            }
        }
        // The client must see the error. Restore the original responses that precede it.
        if sink.rewind(from)
            && let Some(output) = output
        {
            sink.put_encoded(&output);
        }
        self.journal.disable();
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.mark_unrecoverable(&error, status);
        }
        Err(if self.cancel.is_canceled() { TxnError::Canceled.into() } else { error })
    }

    /// Runs the recorded steps again. Returns `Err(Some(_))` if one fails, and `Err(None)` if the
    /// retry must be abandoned, for example because a response differs from the one already sent.
    async fn repeat_steps(
        &mut self,
        steps: &mut [JournalStep],
        sent: usize,
        trailing: &[Bytes],
        live: &LivePortals,
        sink: &mut dyn ResultSink,
    ) -> Result<(), Option<SqlError>> {
        for (position, step) in steps.iter_mut().enumerate() {
            if !step.action.is_repeatable() {
                // Check again: a routine may have taken a different path in this attempt.
                if !self.journal.can_skip(&step.action) {
                    return Err(None);
                }
                if let RetryAction::Execute(execute) = &step.action
                    && live.numbers.contains(&execute.number)
                {
                    let portal =
                        Portal { state: PortalState::Done, ..execute.to_portal(self.current_write_point()) };
                    self.portals.insert(execute.name.clone(), Box::new(portal));
                }
                continue;
            }
            let (start, is_sent) = (sink.mark(), position < sent);
            self.ensure_transaction();
            self.restore_step(step.time, step.in_block, step.volatile_values.clone());
            sink.set_flush_blocked(is_sent);
            sink.set_repeating(true);
            let outcome = self.repeat_action(&step.action, false, live, sink).await;
            sink.set_repeating(false);
            self.flush_notices(sink);
            sink.set_flush_blocked(false);
            let error = outcome.err();
            if error.as_ref().is_some_and(|error| is_conflict(error) || !is_sent) {
                return Err(error);
            }
            if let Some(recorded) = &step.digest {
                // With this limit, an equal response gets the same kind of digest.
                let response = response_digest(sink, start, error.as_ref(), recorded.copied_bytes());
                if is_sent && response != step.digest && !injected!(self.node.db().faults(), unchecked_retry)
                {
                    return Err(None);
                }
                step.digest = response;
            }
            if is_sent {
                if !sink.rewind(start) {
                    return Err(None);
                }
                if error.is_some() {
                    self.fail().await;
                }
            } else {
                (step.start, step.end) = (start, sink.mark());
                let trailing = &trailing[position - sent];
                if !trailing.is_empty() {
                    sink.put_encoded(trailing);
                }
            }
            step.volatile_values = self.effects.lock().volatile_log.take().ok_or(None)?;
            step.has_locks = self.txn.as_deref().is_some_and(|txn| txn.has_client_locks());
        }
        Ok(())
    }

    /// Restores the timestamp and volatile values that a statement had in the previous attempt.
    fn restore_step(&mut self, time: Option<i64>, in_block: bool, volatile_values: Vec<VolatileValue>) {
        self.statement_time = time;
        self.effects.lock().volatile_log.begin(volatile_values);
        let txn = self.txn.as_deref_mut().expect("the caller has opened it");
        txn.shared = in_block || txn.explicit;
    }

    /// Repeats the statement that hit the conflict, or the commit if `last` is `None`.
    async fn repeat_last(
        &mut self,
        last: Option<&RetryAction>,
        live: &LivePortals,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let Some(last) = last else {
            self.commit_before_response().await?;
            return Ok(Outcome::Done);
        };
        let outcome = self.repeat_action(last, true, live, sink).await;
        self.flush_notices(sink);
        outcome
    }

    async fn repeat_action(
        &mut self,
        action: &RetryAction,
        is_last: bool,
        live: &LivePortals,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        match action {
            RetryAction::Execute(execute) => {
                let bound_at = self.current_write_point();
                let mut portal = Box::new(execute.to_portal(bound_at));
                let outcome = self.run_portal(&mut portal, execute.max_rows, sink).await?;
                if self.txn.is_some() && (is_last || live.numbers.contains(&execute.number)) {
                    self.portals.insert(execute.name.clone(), portal);
                }
                Ok(outcome)
            }
            RetryAction::Query(RecordedQuery { compiled, prepared, params, .. }) => {
                self.run_planned(compiled, prepared, params, sink).await
            }
            RetryAction::Item(item) => self.run_simple(item, is_last && self.batch.is_done(), sink).await,
        }
    }

    /// Resets the session to the start of its transaction. Returns false if the transaction's locks
    /// were lost.
    async fn reset_for_retry(&mut self, keeps_locks: bool) -> bool {
        self.effects.lock().restart_transaction();
        self.routines.notices.clear();
        // The repeated statements are not the one that the Sync follows.
        self.set_sync_follows(false);
        self.journal.executed.clear();
        let Some(mut txn) = self.txn.take() else { return false };
        self.end_portals();
        self.clean_up_aborted(&txn).await;
        let has_locks = keeps_locks && txn.changes.is_empty() && txn.txn.restart();
        txn.reset_for_retry(self.session_changes.clone(), has_locks);
        if !has_locks {
            txn.txn.rollback().await;
            txn.replace_txn(self.node.db().begin(txn.options.clone()));
        }
        self.settings.publish_modes(txn.modes);
        self.txn = Some(txn);
        self.sync_txn_settings();
        has_locks
    }
}
