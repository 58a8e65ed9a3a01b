//! Running a transaction again after a conflict, inside the server.
//!
//! The [`Journal`] has the statements of the open transaction with their parameters, and a digest of what each was
//! answered. After a conflict the transaction goes back to its beginning, and they run once more at a later snapshot. Answers
//! that were not sent yet are replaced. Where those that the client has are the same once more, it goes on and never learns
//! of the conflict; else it is told.
//!
//! **Why no client can tell.** What it has been answered is, to the byte, what the last run has answered, and of the runs
//! before nothing is left. That run lies between the client's BEGIN and its COMMIT, so transactions are as strictly
//! serializable as if the client had been slower. What its answers depend on beside the database stays the same: the
//! transaction's time and the statement's, settings, and what functions get from elsewhere ([`super::drawn`]).
//!
//! The exception is notices, which the connection may send early ([`super::NoticeObserver`]): a
//! client can see one that only an abandoned attempt raised.
//!
//! **Locks stay** ([`cairn_txn::Txn::start_over`]), since a client may rely on what it has locked. So what a transaction was
//! too late for cannot change again before it is through, and mostly it runs once more and no more. Where the locks are gone (a
//! deadlock, a leaseholder that has died) it is run again only if no answer that the client has came with one.
//!
//! **PREPARE and DEALLOCATE are passed over**, as Parse and Close are: no rollback undoes them. That takes a client that has
//! their answers, so that nothing before them can fail any more, and no earlier EXECUTE of the same name.
//!
//! **Not run again** is what a rollback does not undo or what would not be the same: COPY, cursors and portals that are read in pieces, advisory
//! locks, `setval`, a look at `pg_prepared_statements`, and schema changes once the client has seen of them, as new objects have new numbers. Nor is
//! a transaction that takes more than [`MOST_BYTES`]. After a conflict that leaves a client its savepoints, as a deadlock or one of REPEATABLE READ
//! does, it is for the client to go on from there.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::injected;
use cairn_txn::{Isolation, Savepoint, TxnError};
use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use smallvec::SmallVec;

use super::drawn::Draw;
use super::plan_cache::Compiled;
use super::portal::{Portal, PortalState, Prepared};
use super::run::TRIES;
use super::{Outcome, ResultSink, Session};
use crate::ast::Statement;
use crate::copy::Format;
use crate::types::Datum;
use crate::{Result, SqlError, SqlState};

/// Statements and parameters that are kept at most.
const MOST_BYTES: usize = 1 << 20;

/// Room for so many steps stays with an idle session.
const KEPT_STEPS: usize = 16;

/// SHA-256: who could make two answers look alike could make another one's transaction rest on what is not true. An answer
/// that is shorter than that, as most are, stands for itself.
type Digest = SmallVec<[u8; SHA256_OUTPUT_LEN]>;

/// The statements of the open transaction.
#[derive(Default)]
pub struct Journal {
    steps: Vec<Step>,
    /// Size of their statements and parameters.
    bytes: usize,
    /// The client has the answers of so many.
    told: usize,
    /// Whether `steps` is not all that happened in the transaction.
    is_broken: bool,
    /// What repeats the running statement; `None`: nothing may.
    pub(super) running: Option<Act>,
    /// Whether that shares its transaction.
    in_block: bool,
    /// Names that EXECUTE has looked up, and would again.
    executed: BTreeSet<String>,
}

/// A statement that has run.
struct Step {
    act: Act,
    /// Its answer's place in the output.
    start: usize,
    end: usize,
    /// In an explicit transaction, which goes on when the answer is sent.
    answer: Option<Digest>,
    time: Option<i64>,
    in_block: bool,
    drawn: Vec<Draw>,
    /// Whether the client could count on locks when it had run.
    has_locks: bool,
}

/// What repeats a statement.
pub enum Act {
    /// Execute of a portal that had not begun.
    Execute(Execute),
    /// A simple query that found its plan by its fingerprint.
    Query(Query),
    /// A statement of a query string.
    Item(Item),
}

/// A portal as it was bound.
pub struct Execute {
    name: Arc<str>,
    number: u64,
    prepared: Arc<Prepared>,
    compiled: Option<Arc<Compiled>>,
    params: Arc<[Datum]>,
    formats: Arc<[Format]>,
    max_rows: u32,
    weight: usize,
}

/// A plan with its parameters.
pub struct Query {
    pub compiled: Arc<Compiled>,
    pub prepared: Arc<Prepared>,
    pub params: Arc<[Datum]>,
    /// Size of its text.
    pub weight: usize,
}

/// A statement and its text.
#[derive(Clone)]
pub struct Item {
    pub statement: Arc<Statement>,
    pub text: Arc<str>,
}

/// The portals that there were at the conflict.
struct Live {
    numbers: BTreeSet<u64>,
    /// Those that were bound last, and not executed yet.
    bound: BTreeSet<u64>,
}

impl Execute {
    fn portal(&self, seen: Savepoint) -> Portal {
        Portal {
            prepared: self.prepared.clone(),
            compiled: self.compiled.clone(),
            params: self.params.clone(),
            sent: None,
            formats: self.formats.clone(),
            number: self.number,
            weight: self.weight,
            seen: Some(seen),
            executes: 0,
            state: PortalState::Fresh,
        }
    }
}

impl Act {
    fn weight(&self) -> usize {
        match self {
            Act::Execute(execute) => execute.weight,
            Act::Query(query) => query.weight,
            Act::Item(item) => item.text.len(),
        }
    }

    /// `None`: a query that has found its plan, or nothing.
    fn statement(&self) -> Option<&Statement> {
        match self {
            Act::Execute(execute) => execute.prepared.statement.as_deref(),
            Act::Query(_) => None,
            Act::Item(item) => Some(&*item.statement),
        }
    }

    fn is_repeatable(&self) -> bool {
        self.statement().is_none_or(is_repeatable)
    }
}

impl Journal {
    /// A transaction begins.
    pub(super) fn clear(&mut self) {
        self.steps.clear();
        self.steps.shrink_to(KEPT_STEPS);
        (self.bytes, self.told, self.is_broken) = (0, 0, false);
    }

    /// What has happened must not be repeated.
    pub(super) fn give_up(&mut self) {
        self.clear();
        self.is_broken = true;
        // Not when a transaction begins: its first statement has looked before.
        self.executed.clear();
    }

    /// EXECUTE looks for a prepared statement.
    pub(super) fn note_executed(&mut self, name: &str) {
        if !self.executed.contains(name) {
            self.executed.insert(name.to_owned());
        }
    }

    /// By Parse or Close a name stands for another statement from now on, or for none.
    pub(super) fn note_renamed(&mut self, name: &str) {
        if self.executed.contains(name) {
            self.give_up();
        }
    }

    /// The portal that is being executed has got other types and values.
    pub(super) fn note_bound_anew(&mut self, portal: &Portal) {
        if let Some(Act::Execute(execute)) = &mut self.running {
            execute.prepared = portal.prepared.clone();
            execute.compiled = portal.compiled.clone();
            execute.params = portal.params.clone();
        }
    }

    /// Whether it is PREPARE or DEALLOCATE, and nothing so far would run otherwise behind it.
    fn may_pass_over(&self, act: &Act) -> bool {
        match act.statement() {
            Some(Statement::Prepare(prepare)) => !self.executed.contains(&prepare.name.name),
            Some(Statement::Deallocate(Some(name))) => !self.executed.contains(&name.name),
            Some(Statement::Deallocate(None)) => self.executed.is_empty(),
            _ => false,
        }
    }

    /// All answers so far are sent.
    pub(super) fn tell(&mut self) {
        self.told = self.steps.len();
    }
}

/// Whether a statement can be run again after the rollback of its transaction.
fn is_repeatable(statement: &Statement) -> bool {
    use Statement as S;
    matches!(
        statement,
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
            | S::CreateOperator(_)
            | S::AlterOperator(_)
            | S::DropOperator(_)
            | S::CreateCast(_)
            | S::DropCast(_)
            | S::CreateTrigger(_)
            | S::CreateExtension(_)
            | S::AlterExtension(_)
            | S::DropExtension(_)
            | S::CreatePolicy(_)
            | S::AlterPolicy(_)
            | S::DropPolicy(_)
            | S::GrantRights(_)
            | S::DefaultRights(_)
            | S::Comment(_)
            | S::Owned(_)
            | S::DropTrigger(_)
            | S::CreateRule(_)
            | S::DropRule(_)
            | S::RenameMember(_)
            | S::DropAbsent(_)
            // Where they commit, that is noted.
            | S::Do(_)
            | S::Call(_)
            | S::Truncate(_)
            | S::Reindex(_)
            | S::AlterTable(_)
            | S::Listen(_)
            | S::Unlisten(_)
            | S::Notify(..)
    )
}

/// Whether running the transaction again may get past an error.
fn is_conflict(error: &SqlError) -> bool {
    error.fields().retryable || error.state() == SqlState::DEADLOCK
}

/// The digest of an answer, which began at `start` and perhaps ended with an error; `None`: some of it has been sent.
fn digest(sink: &dyn ResultSink, start: usize, error: Option<&SqlError>) -> Option<Digest> {
    let answer = sink.answered(start)?;
    if error.is_none() && answer.len() < SHA256_OUTPUT_LEN {
        return Some(Digest::from_slice(&answer));
    }
    let mut hash = Context::new(&SHA256);
    hash.update(&answer);
    if let Some(error) = error {
        hash.update(format!("{:?}", error.fields()).as_bytes());
    }
    Some(Digest::from_slice(hash.finish().as_ref()))
}

/// What stands in `output`, which begins with the first of some answers, behind each of them.
fn behind(steps: &[Step], output: Option<&Bytes>) -> Vec<Bytes> {
    let (Some(output), Some(first)) = (output, steps.first()) else {
        return vec![Bytes::new(); steps.len()];
    };
    let from = first.start;
    let next = steps.iter().skip(1).map(|step| step.start).chain([from + output.len()]);
    steps.iter().zip(next).map(|(step, next)| output.slice(step.end - from..next - from)).collect()
}

impl Session {
    /// Statements of the open transaction so far, as far as they are known.
    pub(super) fn recorded_steps(&self) -> usize {
        if self.txn.is_none() { 0 } else { self.journal.steps.len() }
    }

    /// A statement begins.
    pub(super) fn begin_step(&mut self, act: Option<Act>) {
        if self.txn.is_none() {
            // Of the last transaction nothing may be repeated, however it has ended.
            self.journal.clear();
            self.effects.lock().end();
        }
        self.effects.lock().drawn.begin(Vec::new());
        self.statement_time = None;
        self.journal.in_block = self.in_block();
        self.journal.running = act;
    }

    /// Execute begins.
    pub(super) fn begin_execute(&mut self, name: &str, max_rows: u32) {
        let steps = self.recorded_steps();
        // One that was bound before others ran saw less than it would now.
        let portal = self.portals.get_key_value(name).filter(|(_, p)| p.is_fresh() && p.executes == steps);
        let execute = portal.map(|(name, portal)| Execute {
            name: name.clone(),
            number: portal.number,
            prepared: portal.prepared.clone(),
            compiled: portal.compiled.clone(),
            params: portal.params.clone(),
            formats: portal.formats.clone(),
            max_rows,
            weight: portal.weight,
        });
        self.begin_step(execute.map(Act::Execute));
    }

    /// The statement that began at `start` of the output has come to an end.
    pub(super) async fn end_step(
        &mut self,
        outcome: Result<Outcome>,
        start: usize,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        self.tell_notices(sink);
        let outcome = match outcome {
            Ok(outcome) => {
                self.record(start, None, sink);
                Ok(outcome)
            }
            Err(error) => Box::pin(self.run_again(error, start, false, sink)).await,
        };
        self.finish_sequences().await;
        outcome
    }

    /// Adds the statement to those of the transaction, if that goes on; `error`: it has failed.
    fn record(&mut self, start: usize, error: Option<&SqlError>, sink: &dyn ResultSink) {
        let act = self.journal.running.take();
        let Some(txn) = self.txn.as_deref().filter(|_| !self.journal.is_broken) else { return };
        if error.is_some() && txn.failed {
            // It was refused, and nothing has happened.
            return;
        }
        let goes_on = error.is_none() || txn.savepoint_count() > 0;
        let answer = if txn.explicit { digest(sink, start, error) } else { None };
        let is_known = !txn.explicit || answer.is_some() && txn.changes.is_empty();
        let has_locks = txn.has_promised_locks();
        let drawn = self.effects.lock().drawn.take();
        let journal = &mut self.journal;
        let act = act.filter(|act| act.is_repeatable() || error.is_none() && journal.may_pass_over(act));
        let (Some(act), Some(drawn)) = (act, drawn) else {
            return journal.give_up();
        };
        journal.bytes += size_of::<Step>() + act.weight() + drawn.len() * size_of::<Draw>();
        if !goes_on || !is_known || journal.bytes > MOST_BYTES {
            return journal.give_up();
        }
        let (end, time, in_block) = (sink.mark(), self.statement_time, journal.in_block);
        journal.steps.push(Step { act, start, end, answer, time, in_block, drawn, has_locks });
    }

    /// Whether the transaction, or the statement that has just failed, has done what must not be done twice.
    fn is_final(&self) -> bool {
        let effects = self.effects.lock();
        self.journal.is_broken || effects.drawn.is_final() || effects.uses_advisory
    }

    fn may_run_again(&self, error: &SqlError, commits: bool) -> bool {
        let journal = &self.journal;
        let repeats = commits || journal.running.as_ref().is_some_and(Act::is_repeatable);
        if !is_conflict(error)
            || self.shows_conflict(error)
            || !repeats
            || self.is_final()
            || self.cancel.is_canceled()
        {
            return false;
        }
        let is_deadlock = error.state() == SqlState::DEADLOCK;
        let is_known = |step: &Step| step.answer.is_some() && !(is_deadlock && step.has_locks);
        let (told, untold) = journal.steps.split_at(journal.told);
        if !told.iter().all(is_known) || !untold.iter().all(|step| step.act.is_repeatable()) {
            return false;
        }
        let Some(txn) = self.txn.as_deref() else { return true };
        if txn.past.is_some() {
            return false;
        }
        let is_lost = txn.options.isolation == Isolation::Serializable && !is_deadlock;
        let steps = journal.steps.len();
        (is_lost || txn.is_ending || txn.savepoint_count() == 0)
            // What is bound sees no more than there was then.
            && self.portals.values().all(|p| !p.is_fresh() || p.seen.is_none() || p.executes == steps)
    }

    /// After `error` of the statement that began at `start` of the output, or of the commit at Sync (`commits`): runs the
    /// transaction again as often as that may help, or returns the error that the client is to see.
    pub(super) async fn run_again(
        &mut self,
        mut error: SqlError,
        start: usize,
        commits: bool,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let journal = &mut self.journal;
        if journal.steps.get(journal.told).is_some_and(|step| sink.answered(step.start).is_none()) {
            // The client has had them sent before the pipeline's end.
            journal.tell();
        }
        if !self.may_run_again(&error, commits) || !sink.rewind(start) {
            self.record(start, Some(&error), sink);
            return Err(error);
        }
        let (mut steps, last) = (std::mem::take(&mut self.journal.steps), self.journal.running.take());
        let (told, bytes) = (self.journal.told, self.journal.bytes);
        let (time, in_block) = (self.statement_time, self.journal.in_block);
        let status = self.txn.as_deref().map_or((false, false), |txn| (txn.explicit, txn.is_ending));
        let from = steps.get(told).map_or(start, |step| step.start);
        let output = sink.cut(from).map(Bytes::from);
        if output.is_none() {
            sink.rewind(from);
        }
        let behind = behind(&steps[told..], output.as_ref());
        let mut live = Live { numbers: BTreeSet::new(), bound: BTreeSet::new() };
        for portal in self.portals.values() {
            live.numbers.insert(portal.number);
            if portal.is_fresh() && portal.seen.is_some() {
                live.bound.insert(portal.number);
            }
        }
        for tries in 1..=TRIES {
            if self.cancel.is_canceled() {
                break;
            }
            let keeps_locks = error.state() != SqlState::DEADLOCK;
            if !self.begin_again(keeps_locks).await {
                if steps[..told].iter().any(|step| step.has_locks) {
                    break;
                }
                self.pause(tries).await;
            }
            self.node.metrics().replays.inc();
            let (start, outcome) = match self.repeat(&mut steps, told, &behind, &live, sink).await {
                Ok(()) => {
                    self.ensure_transaction();
                    self.enter_step(time, in_block, Vec::new());
                    let here = self.here();
                    let bound = |portal: &&mut Box<Portal>| live.bound.contains(&portal.number);
                    self.portals.values_mut().filter(bound).for_each(|portal| portal.seen = Some(here));
                    (sink.mark(), self.take_last(last.as_ref(), &live, sink).await)
                }
                Err(Some(error)) if is_conflict(&error) => (from, Err(error)),
                Err(Some(failure)) => {
                    // Of a statement that the client has heard nothing of: what followed has not happened.
                    self.journal.give_up();
                    return Err(failure);
                }
                Err(None) => break,
            };
            match outcome {
                Err(conflict) if is_conflict(&conflict) => {
                    error = conflict;
                    // It may have come further than before, as to a procedure's COMMIT.
                    if self.is_final() || !sink.rewind(from) {
                        break;
                    }
                }
                outcome => {
                    if self.txn.is_some() {
                        let journal = &mut self.journal;
                        (journal.steps, journal.running) = (steps, last);
                        (journal.told, journal.bytes) = (told, bytes);
                        self.record(start, outcome.as_ref().err(), sink);
                    }
                    return outcome;
                }
            }
        }
        // The client has to see it, behind what it was answered before.
        if sink.rewind(from)
            && let Some(output) = output
        {
            sink.put(&output);
        }
        self.journal.give_up();
        if let Some(txn) = self.txn.as_deref_mut() {
            txn.lose(&error, status);
        }
        Err(if self.cancel.is_canceled() { TxnError::Canceled.into() } else { error })
    }

    /// Runs steps again. An error is one that one of them has met; `None`: it has answered otherwise than the client was
    /// told.
    async fn repeat(
        &mut self,
        steps: &mut [Step],
        told: usize,
        behind: &[Bytes],
        live: &Live,
        sink: &mut dyn ResultSink,
    ) -> Result<(), Option<SqlError>> {
        for (position, step) in steps.iter_mut().enumerate() {
            if !step.act.is_repeatable() {
                // A routine may have gone another way this time.
                if !self.journal.may_pass_over(&step.act) {
                    return Err(None);
                }
                if let Act::Execute(execute) = &step.act
                    && live.numbers.contains(&execute.number)
                {
                    let portal = Portal { state: PortalState::Done, ..execute.portal(self.here()) };
                    self.portals.insert(execute.name.clone(), Box::new(portal));
                }
                continue;
            }
            let (start, is_told) = (sink.mark(), position < told);
            self.ensure_transaction();
            self.enter_step(step.time, step.in_block, step.drawn.clone());
            sink.hold(is_told);
            let outcome = self.perform(&step.act, false, live, sink).await;
            self.tell_notices(sink);
            sink.hold(false);
            let error = outcome.err();
            if error.as_ref().is_some_and(|error| is_conflict(error) || !is_told) {
                return Err(error);
            }
            if step.answer.is_some() {
                let answer = digest(sink, start, error.as_ref());
                if is_told && answer != step.answer && !injected!(self.node.db().faults(), blind_replay) {
                    return Err(None);
                }
                step.answer = answer;
            }
            if is_told {
                if !sink.rewind(start) {
                    return Err(None);
                }
                if error.is_some() {
                    self.fail().await;
                }
            } else {
                (step.start, step.end) = (start, sink.mark());
                let behind = &behind[position - told];
                if !behind.is_empty() {
                    sink.put(behind);
                }
            }
            step.drawn = self.effects.lock().drawn.take().ok_or(None)?;
            step.has_locks = self.txn.as_deref().is_some_and(|txn| txn.has_promised_locks());
        }
        Ok(())
    }

    /// A statement runs as it did before.
    fn enter_step(&mut self, time: Option<i64>, in_block: bool, drawn: Vec<Draw>) {
        self.statement_time = time;
        self.effects.lock().drawn.begin(drawn);
        let txn = self.txn.as_deref_mut().expect("the caller has opened it");
        txn.shared = in_block || txn.explicit;
    }

    /// What the conflict had stopped; `None`: a commit.
    async fn take_last(
        &mut self,
        last: Option<&Act>,
        live: &Live,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        let Some(last) = last else {
            self.commit_and_answer().await?;
            return Ok(Outcome::Done);
        };
        let outcome = self.perform(last, true, live, sink).await;
        self.tell_notices(sink);
        outcome
    }

    async fn perform(
        &mut self,
        act: &Act,
        is_last: bool,
        live: &Live,
        sink: &mut dyn ResultSink,
    ) -> Result<Outcome> {
        match act {
            Act::Execute(execute) => {
                let seen = self.here();
                let mut portal = Box::new(execute.portal(seen));
                let outcome = self.run_portal(&mut portal, execute.max_rows, sink).await?;
                if self.txn.is_some() && (is_last || live.numbers.contains(&execute.number)) {
                    self.portals.insert(execute.name.clone(), portal);
                }
                Ok(outcome)
            }
            Act::Query(Query { compiled, prepared, params, .. }) => {
                self.run_planned(compiled, prepared, params, sink).await
            }
            Act::Item(item) => self.run_simple(item, is_last && self.batch.is_done(), sink).await,
        }
    }

    /// Brings the session back to where its transaction began; false: that has no locks any more.
    async fn begin_again(&mut self, keeps_locks: bool) -> bool {
        self.effects.lock().begin_again();
        self.routines.notices.clear();
        self.journal.executed.clear();
        let Some(mut txn) = self.txn.take() else { return false };
        self.end_portals();
        self.leave(&txn).await;
        let has_locks = keeps_locks && txn.changes.is_empty() && txn.txn.start_over();
        txn.begin_again(self.resting.clone(), has_locks);
        if !has_locks {
            txn.txn.rollback().await;
            txn.start_over(self.node.db().begin(txn.options.clone()));
        }
        self.settings.show_modes(txn.modes);
        self.txn = Some(txn);
        self.heed_settings();
        has_locks
    }
}
