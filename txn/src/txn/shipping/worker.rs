//! The copy of a transaction in which a worker runs a shipped statement.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use bytes::Bytes;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{injected, trace};
use prost::Message;
use tokio::sync::oneshot;

use super::{Attempt, DeclineReason};
use crate::gateway::intents::{IntentSpans, Intents};
use crate::gateway::participant::Participant;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::leaseholder::serve::execute::{MAX_KEPT_RESULT_BYTES, StatementWork, WorkResult};
use crate::rpc::{ExecuteResponse, MAX_MESSAGE_BYTES, handoff};
use crate::state::commit::TxnIdentity;
use crate::state::held_locks::HeldLocks;
use crate::{CancelToken, Db, Participants, Txn, TxnError, TxnOptions};

/// Leaves room for the envelope.
const MAX_RESPONSE_BYTES: usize = MAX_MESSAGE_BYTES - (64 << 10);

/// What follows a statement. It can commit or roll back only if it is a whole transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The gateway has more to do in the transaction.
    Continue,
    Commit,
    Rollback,
    /// The attempt has been declined, but its locks stay held for the next one.
    Pause,
}

/// A statement that has reached its leaseholder. Dropping it sends the response, which is a decline
/// unless it was finished. The transaction from [`ShippedStatement::begin`] must be dropped first.
pub struct ShippedStatement {
    db: Arc<Db>,
    work: Box<StatementWork>,
    attempt: Arc<Attempt>,
    /// The number of partial schema changes that this node knew when the statement began.
    partial_changes: u64,
    result: Option<Box<WorkResult>>,
    sender: Option<oneshot::Sender<WorkResult>>,
    span: tracing::Span,
}

impl Db {
    /// Lets this node run shipped statements. Until then, it declines them. `runner` must not
    /// block.
    pub fn set_statement_runner(&self, runner: Box<dyn Fn(ShippedStatement) + Send + Sync>) {
        let start = move |db, work, sender| runner(ShippedStatement::new(db, work, sender));
        self.statement_runner.get_or_init(|| Box::new(start));
    }
}

impl ShippedStatement {
    fn new(db: Arc<Db>, work: StatementWork, sender: oneshot::Sender<WorkResult>) -> ShippedStatement {
        let request = &work.request;
        let attempt = Arc::new(Attempt {
            cancel: work.cancel.clone(),
            gateway: work.requester.node,
            home: Some(work.leaseholder.shard_id),
            objects_elsewhere: request.objects_elsewhere.clone(),
            // Otherwise the copy could not tell whether a partial change has bypassed a table lock.
            may_read_elsewhere: request.objects_elsewhere.is_empty() && !request.has_moved,
            checkpoints_left: AtomicU32::new(request.decline_at),
            progress: Arc::clone(&work.progress),
            ..Attempt::default()
        });
        let partial_changes = db.partial_changes.count();
        ShippedStatement {
            db,
            work: Box::new(work),
            attempt,
            partial_changes,
            result: None,
            sender: Some(sender),
            span: if trace::is_active() { tracing::Span::current() } else { tracing::Span::none() },
        }
    }

    /// Passes a statement to the node's runner, and waits for the response.
    pub(crate) async fn submit(db: Arc<Db>, work: StatementWork) -> WorkResult {
        let is_informed = db.partial_changes.count() >= work.request.partial_changes
            || db.learn_partial_changes(db.store().hlc().last(), &work.cancel).await.is_ok();
        let Some(runner) = db.statement_runner.get().filter(|_| is_informed) else {
            return Ok((ExecuteResponse::of_decline(DeclineReason::Busy), None));
        };
        let (sender, receiver) = oneshot::channel();
        runner(Arc::clone(&db), work, sender);
        receiver.await.unwrap_or_else(|_| Err(worker_stopped()))
    }

    pub fn attempt(&self) -> &Arc<Attempt> {
        &self.attempt
    }

    /// Returns the span of the request, which is disabled unless the statement is traced.
    pub fn trace_span(&self) -> tracing::Span {
        self.span.clone()
    }

    /// Returns [`super::Outgoing::statement`].
    pub fn statement(&self) -> Bytes {
        self.work.request.statement.clone()
    }

    /// Returns whether [`ShippedStatement::finish`] may end the transaction.
    pub fn is_whole_txn(&self) -> bool {
        self.work.request.is_whole_txn
    }

    /// Returns the sequence number of the home shard's lease, if that is the first shard.
    pub fn first_shard_lease(&self) -> Option<u64> {
        (self.work.leaseholder.shard_id == FIRST_SHARD).then_some(self.work.leaseholder.lease.sequence)
    }

    /// Returns the copy of the transaction. Call it once. The session, the token and the attempt in
    /// `options` are replaced.
    pub fn begin(&mut self, options: TxnOptions) -> Result<Txn, TxnError> {
        let (state, work) = (std::mem::take(&mut self.work.request.state), &*self.work);
        let (session, cancel, attempt) =
            (work.requester.session, work.cancel.clone(), Some(self.attempt.clone()));
        let mut txn = self.db.begin(TxnOptions { session, cancel, attempt, ..options });
        let shard_id = work.leaseholder.shard_id;
        txn.participants = Participants::new(ParticipantState::new(shard_id, Participant::for_worker(work)));
        let home = txn.last_used();
        if txn.routed_coverage(home) != work.request.coverage {
            return Err(self.attempt.decline(DeclineReason::Moved));
        }
        // Locks are valid only for the partial changes that were known when they were taken.
        let has_locks = !state.locks.is_empty() || !work.request.objects_elsewhere.is_empty();
        let known = work.request.partial_changes;
        if self.partial_changes < known || self.partial_changes > known && has_locks {
            return Err(self.attempt.decline(DeclineReason::Failed));
        }
        txn.participants[home].locks = HeldLocks::clone(&work.locks);
        // The pin also keeps routing from removing this participant.
        let read_ts = if state.snapshot.is_pending {
            self.db.store().hlc().last()
        } else {
            Timestamp(state.snapshot.read_ts)
        };
        txn.participants[home].pin = Some(work.leaseholder.snapshots.pin_at(read_ts)?);
        txn.writes.inherit_marks(&state.writes);
        txn.import_state(shard_id, state)?;
        if !txn.snapshot.is_pending() {
            txn.report(|| TxnEvent::InheritSnapshot);
        }
        for (key, entry) in txn.writes.buffer().iter() {
            for (seq, value) in &entry.values {
                txn.report(|| TxnEvent::Write { key, value: value.value(), seq: *seq, is_certain: true });
            }
        }
        if let Some((holder, view)) = work.holder.as_ref().zip(work.request.intents.as_ref()) {
            txn.report(|| TxnEvent::InheritWrites(holder.identity.txn_id, view.seq));
            let is_hidden = injected!(self.db.faults(), hide_intents_from_worker);
            txn.intents = Some(Box::new(Intents {
                identity: holder.identity.clone(),
                ignored: if is_hidden { vec![(0, view.seq)] } else { view.ignored() },
                anchor_shard: shard_id,
                spans: [(shard_id, IntentSpans::default())].into(),
                has_voted: false,
            }));
        }
        Ok(txn)
    }

    /// Returns whether the statement has locked a row in `txn`.
    pub fn has_new_row_locks(&self, txn: &Txn) -> bool {
        let mut locks = txn.participants.iter().flat_map(|state| state.locks.iter());
        locks.any(|lock| {
            !lock.is_object_lock()
                && self
                    .work
                    .locks
                    .find(&lock.key, lock.hash)
                    .is_none_or(|lent| lent.strengths() != lock.strengths())
        })
    }

    /// Sets the response. It has `output`, or `if_declined` if the attempt is declined.
    #[boxed]
    pub async fn finish(&mut self, mut txn: Txn, ending: Ending, output: Bytes, if_declined: Bytes) {
        // This remains if the task is dropped during the commit.
        self.result = self.work.request.commit_as.as_ref().map(|_| Box::new(Err(worker_stopped())));
        let result = match self.conclude(&mut txn, ending, output).await {
            result @ (Ok(_) | Err(TxnError::Ambiguous(_))) => result,
            Err(_) => Ok((ExecuteResponse { output: if_declined, ..self.decline_response() }, None)),
        };
        self.result = Some(Box::new(result));
    }

    /// Sends the response from the calling thread, which must hold no lock.
    pub fn respond(mut self) {
        handoff::continue_here(|| self.send_result());
        // The next statement then need not wait for a log write before it takes its snapshot.
        self.db.store().try_now();
    }

    fn send_result(&mut self) {
        let Some(sender) = self.sender.take() else { return };
        let result = self.result.take().map_or_else(|| Ok((self.decline_response(), None)), |result| *result);
        if let Err(Ok((_, Some(locks)))) = sender.send(result) {
            self.work.leaseholder.reduce_locks(self.work.requester.owner, &locks, &self.work.locks);
        }
    }

    /// Any error except [`TxnError::Ambiguous`] declines the attempt.
    async fn conclude(&self, txn: &mut Txn, ending: Ending, output: Bytes) -> WorkResult {
        cairn_kv::safeguard!(s47_conclude, self.check_attempt(ending))?;
        let home = txn.route_to_shard(self.work.leaseholder.shard_id)?;
        let assumed_keys: Vec<Bytes> =
            std::mem::take(&mut *self.attempt.assumed_keys.lock()).into_iter().collect();
        let mut response = ExecuteResponse {
            output,
            was_canceled: self.attempt.cancel.is_canceled(),
            ..ExecuteResponse::default()
        };
        if ending == Ending::Pause {
            // The decline has set the token.
            (response.declined, response.was_canceled) = (self.decline_response().declined, false);
            txn.options.cancel = CancelToken::default();
        }
        if self.is_whole_txn() && ending == Ending::Rollback && assumed_keys.is_empty() {
            return Ok((response, None));
        }
        if self.is_whole_txn()
            && ending == Ending::Commit
            && self.prepare_commit(txn, home, &assumed_keys, &mut response)?
        {
            response.commit_ts = Some(txn.commit().await?.0);
            return Ok((response, None));
        }
        txn.surrender_leases(|_| true).await?;
        let state = txn.export_state(home, usize::MAX).map_err(|reason| self.attempt.decline(reason))?;
        (response.state, response.assumed_keys, response.worker) =
            (Some(state), assumed_keys, self.db.txn_key(txn.id));
        if txn.has_overfull_buffer() || response.encoded_len() > MAX_RESPONSE_BYTES {
            // The leaseholder divides it.
            response =
                ExecuteResponse { page: response.encode_to_vec().into(), ..ExecuteResponse::default() };
        }
        self.check_attempt(ending)?;
        Ok((response, Some(std::mem::take(&mut txn.participants[home].locks))))
    }

    fn check_attempt(&self, ending: Ending) -> Result<(), TxnError> {
        let is_declined = self.attempt.declined().is_some() && ending != Ending::Pause;
        if is_declined || self.db.partial_changes.count() != self.partial_changes {
            return Err(self.attempt.decline(DeclineReason::StaleCatalog));
        }
        self.attempt.checkpoint()
    }

    /// Returns whether the home shard can commit alone, and if so completes `response`.
    fn prepare_commit(
        &self,
        txn: &mut Txn,
        home: ParticipantHandle,
        assumed_keys: &[Bytes],
        response: &mut ExecuteResponse,
    ) -> Result<bool, TxnError> {
        if !txn.has_writes() {
            return Ok(assumed_keys.is_empty());
        }
        let Some(identity) = &self.work.request.commit_as else { return Ok(false) };
        txn.writes.buffer_log(true);
        let committed = ExecuteResponse {
            has_written: true,
            increments: txn.writes.export_increments(),
            ..response.clone()
        };
        let can_commit = committed.encoded_len() <= MAX_KEPT_RESULT_BYTES
            && txn.writes.buffer().iter().all(|(key, _)| txn.shard_of(key) == home.shard_id())
            && txn.participants.except(home).all(ParticipantState::has_no_dependencies)
            && !txn.has_overfull_buffer()
            && (*self.attempt.progress.lock().may_commit.get_or_insert(true)
                || injected!(self.db.faults(), commit_after_revocation))
            && txn.lock_assumed_in_copies(assumed_keys)?;
        if can_commit {
            txn.participants[home]
                .participant
                .commit_as(TxnIdentity::try_from(identity)?, committed.encode_to_vec());
            *response = committed;
        }
        Ok(can_commit)
    }

    fn decline_response(&self) -> ExecuteResponse {
        ExecuteResponse::of_decline(self.attempt.declined().unwrap_or(DeclineReason::Failed))
    }
}

impl Drop for ShippedStatement {
    fn drop(&mut self) {
        self.send_result();
    }
}

fn worker_stopped() -> TxnError {
    TxnError::Ambiguous("the worker at its leaseholder has stopped".into())
}
