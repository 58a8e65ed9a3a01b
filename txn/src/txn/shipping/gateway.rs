//! Ships a statement from its gateway (invariant `shipped-attempt`).

use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::TxnEvent;
use cairn_kv::{Timestamp, boxed};
use cairn_raft::{ShardId, injected};
use prost::Message;

use super::{DeclineReason, ProgressCallback};
use crate::client::execute::ExecuteStatus;
use crate::gateway::participant::set::{ParticipantHandle, ParticipantState};
use crate::proto::{ReadSetState, TxnState};
use crate::rpc::convert::{encode_seq_ranges, malformed};
use crate::rpc::{ExecuteRequest, ExecuteResponse, OwnIntentView, WireTxnIdentity};
use crate::state::held_locks::HeldLocks;
use crate::txn::SerialPosition;
use crate::txn::moves::{Attempts, is_move};
use crate::txn::routing::TxnParts;
use crate::{CatalogVersion, Txn, TxnError, unless_canceled};

/// [`Outgoing::declines_at_random`] chooses among up to `2^RANDOM_SCALES` checkpoints.
const RANDOM_SCALES: u64 = 7;

/// How long the range cache gets to show the new shard of an anchor.
const MOVE_WAIT: Duration = Duration::from_millis(50);

/// A statement to ship.
pub struct Outgoing {
    /// For [`super::ShippedStatement::statement`].
    pub statement: Bytes,
    /// A result of [`home_shard`].
    pub home: ShardId,
    /// The catalog version under which the gateway has planned it.
    pub planned: CatalogVersion,
    /// It is not sent if the transaction's state is larger.
    pub max_state_bytes: usize,
    /// Only the end of the transaction follows.
    pub is_whole_txn: bool,
    /// With `is_whole_txn`, whether the leaseholder may commit writes.
    pub may_commit_writes: bool,
    pub declines_at_random: bool,
}

/// The result of [`ship`].
#[derive(Default)]
pub struct Shipped {
    /// From [`super::ShippedStatement::finish`], or empty.
    pub output: Bytes,
    /// Set if the statement must run again. It has had no effect, except for the locks that
    /// [`super::Ending::Pause`] keeps.
    pub declined: Option<DeclineReason>,
    pub was_sent: bool,
    /// The size of the transaction's state in the request.
    pub state_bytes: usize,
    /// Unless it was declined, the caller must end the transaction as the worker has.
    pub has_ended: bool,
    pub has_committed_writes: bool,
}

impl Shipped {
    /// Returns the result for a statement that the gateway itself declines.
    pub fn not_sent(reason: DeclineReason) -> Shipped {
        Shipped { declined: Some(reason), ..Shipped::default() }
    }
}

/// Returns the shard to which to ship a statement that accesses `key`. The error is `None` if its
/// leaseholder is on this node. `only_reads` also rejects reads that are cheaper without shipping.
pub fn home_shard(txn: &Txn, key: Option<&[u8]>, only_reads: bool) -> Result<ShardId, Option<DeclineReason>> {
    let home = key.map_or(txn.last_used().shard_id(), |key| txn.shard_of(key));
    if txn.db.shard(home).leaseholder().is_some()
        || only_reads && key.is_some_and(|key| txn.db.read_lease_of(key).is_some())
    {
        return Err(None);
    }
    if let Some(key) = key.filter(|key| only_reads && txn.db.is_distant(key)) {
        txn.note_unleased_read(key);
    }
    // The table locks would add a shard to the commit.
    let is_new = txn.participants.at_shard(home).is_none_or(|state| !state.has_locks());
    if only_reads && is_new && txn.participants.iter().any(ParticipantState::has_locks) {
        return Err(Some(DeclineReason::OtherShard));
    }
    Ok(home)
}

/// Begins a statement, and makes one attempt to run it at a leaseholder. After an error the
/// statement has failed. Only [`TxnError::Ambiguous`] means that it may have committed.
#[boxed]
pub async fn ship(
    txn: &mut Txn,
    outgoing: Outgoing,
    on_progress: &mut ProgressCallback<'_>,
) -> Result<Shipped, TxnError> {
    // The gateway's own execution will meet the same error, and knows how to retry.
    let Ok(home) = txn.begin_shipped_statement(outgoing.home).await else {
        return Ok(Shipped::not_sent(DeclineReason::Failed));
    };
    let (state_bytes, response) = match txn.execute_request(home, outgoing) {
        Ok(request) => (request.state.encoded_len(), txn.send_statement(home, request, on_progress).await?),
        Err(reason) => return Ok(Shipped::not_sent(reason)),
    };
    let mut declined = response.declined.map(|_| response.declined());
    let is_interrupted = response.was_canceled && !txn.options.cancel.is_canceled();
    if let Some(ts) = response.commit_ts.map(Timestamp) {
        txn.db.store().hlc().observe(ts);
        txn.serial_position = Some(SerialPosition { ts, is_read_only: !response.has_written });
        txn.writes.import_increments(response.increments);
    } else if let Some(state) = response.state {
        txn.report(|| TxnEvent::Join(response.worker.node, response.worker.id));
        // A transaction with only a part of its state must not commit.
        let adopted = txn.adopt_state(home, state);
        txn.moves.is_lost |= adopted.is_err();
        adopted?;
        let is_paused = declined.is_some();
        if is_interrupted {
            declined = Some(DeclineReason::Failed);
        } else if !is_paused {
            declined = txn.verify_attempt(&response.assumed_keys).await.err();
        }
        if is_paused {
            txn.discard_statement();
        } else if declined.is_some() {
            let start = txn.writes.statement_start();
            txn.rollback_to(start).await?;
        } else if txn.has_overfull_buffer() {
            txn.flush_all_but_last().await?;
        }
    } else if declined == Some(DeclineReason::Moved) {
        unless_canceled(&txn.options.cancel, txn.db.refresh_range_cache()).await?;
    } else if is_interrupted {
        declined = Some(DeclineReason::Failed);
    }
    Ok(Shipped {
        output: response.output,
        declined,
        was_sent: true,
        state_bytes,
        has_ended: response.has_ended,
        has_committed_writes: response.has_written,
    })
}

impl Txn {
    async fn begin_shipped_statement(&mut self, home: ShardId) -> Result<ParticipantHandle, TxnError> {
        if self.has_lost_locks() && self.has_begun() {
            self.follow_moves().await?;
        }
        self.begin_statement().await?;
        let home =
            if self.moves.ranges.has_shard(home) { self.route_to_shard(home)? } else { self.last_used() };
        if self.participants[home].pin.is_none() {
            // Nothing is read at this timestamp, so the clock's durable bound need not cover it.
            let hlc = self.db.store().hlc();
            let pinned = self.snapshot_registry(home).pin_new(|| {
                hlc.observe(hlc.reading());
                Some(hlc.last())
            });
            self.participants[home].pin = pinned.map(|(pin, _)| pin);
        }
        Ok(home)
    }

    fn execute_request(
        &self,
        home: ParticipantHandle,
        outgoing: Outgoing,
    ) -> Result<ExecuteRequest, DeclineReason> {
        let (db, shard_id) = (&self.db, home.shard_id());
        let client =
            self.participants[home].participant.client_for_statement().ok_or(DeclineReason::Failed)?;
        let range = self.moves.ranges.of_shard(shard_id).next().ok_or(DeclineReason::Moved)?;
        if self.partial.is_overtaken || !self.partial.is_current(db) {
            return Err(DeclineReason::Failed);
        }
        let state = self.export_state(home, outgoing.max_state_bytes)?;
        if cairn_kv::safeguard!(s46_execute_request, state.encoded_len() > outgoing.max_state_bytes) {
            return Err(DeclineReason::LargeState);
        }
        let is_whole_txn = outgoing.is_whole_txn
            && self.snapshot.is_pending()
            && !self.has_writes()
            && self.leased.is_empty()
            && self
                .participants
                .iter()
                .all(|state| state.has_no_dependencies() && !state.participant.has_begun());
        // Without a response, a request that may commit leaves the outcome unknown.
        let may_commit = is_whole_txn
            && outgoing.may_commit_writes
            && !self.options.read_only
            && client.expects_response();
        let commit_as = may_commit.then(|| {
            let mut identity = self.new_identity(range.start.clone());
            identity.start_ts = identity.start_ts.max(db.store().hlc().last());
            WireTxnIdentity::from(&identity)
        });
        let elsewhere = self.participants.except(home).flat_map(|state| state.locks.iter());
        let rng = &db.store().env().rng;
        let intents = self.intents.as_ref().map(|intents| {
            self.report(|| TxnEvent::LendWrites(intents.identity.txn_id, self.writes.seq()));
            OwnIntentView { seq: self.writes.seq(), ignored: encode_seq_ranges(&intents.ignored) }
        });
        Ok(ExecuteRequest {
            intents,
            statement: outgoing.statement,
            state,
            coverage: self.routed_coverage(home),
            expected_catalog: db.expected_version_at(shard_id, outgoing.planned).into(),
            partial_changes: self.partial.known,
            objects_elsewhere: elsewhere
                .filter(|lock| db.config.is_catalog_lock(&lock.key))
                .map(|lock| lock.key.clone())
                .collect(),
            has_moved: self.moves.count > 0 && self.participants[home].has_locks(),
            is_whole_txn,
            commit_as,
            lease: client.newest_lease(),
            decline_at: if outgoing.declines_at_random {
                (rng.next_u64() % (2_u64 << (rng.next_u64() % RANDOM_SCALES))) as u32
            } else {
                0
            },
        })
    }

    /// Sends the request, and follows the anchor of a possible commit to other shards.
    async fn send_statement(
        &mut self,
        home: ParticipantHandle,
        request: ExecuteRequest,
        on_progress: &mut ProgressCallback<'_>,
    ) -> Result<ExecuteResponse, TxnError> {
        let (identity, mut attempts) = (request.commit_as.clone(), Attempts::default());
        let TxnParts { participant, ctx, .. } = self.parts(home);
        let mut status = participant.execute(&ctx, request, on_progress).await;
        loop {
            match status {
                Ok(ExecuteStatus::Answered(response, _)) => return Ok(*response),
                Ok(ExecuteStatus::AnchorMoved) if attempts.may_try(ctx.db) => {}
                Ok(ExecuteStatus::AnchorMoved) => {
                    return Err(TxnError::Ambiguous("its keys keep moving".into()));
                }
                Err(error) if is_move(&error) => {
                    return Ok(ExecuteResponse::of_decline(DeclineReason::Moved));
                }
                Err(error) => return Err(error),
            }
            let identity = identity.clone().expect("only a commit has an anchor");
            ctx.db.store().env().runtime.sleep(MOVE_WAIT).await;
            let shard = ctx.db.shard(ctx.db.shard_id_of(&identity.anchor));
            status = shard.client.query_execution(identity, &ctx.options.cancel).await;
        }
    }

    /// Replaces the transaction's state with that of its copy.
    fn adopt_state(&mut self, home: ParticipantHandle, mut state: TxnState) -> Result<(), TxnError> {
        if injected!(self.db.faults(), forget_shipped_reads) {
            state.reads = ReadSetState::default();
        }
        let was_pending = self.snapshot.is_pending();
        self.participants[home].locks = HeldLocks::import(&state.locks, None).ok_or_else(malformed)?;
        self.participants.count_shard_access(home.shard_id());
        self.import_state(home.shard_id(), state)?;
        for (key, entry) in self.writes.buffer().iter() {
            self.write_candidates.will_write(entry.hash);
            if entry.at(SeqNum::MAX).is_some_and(|written| written.value().is_none()) {
                self.verified_keys.delete(key, self.writes.seq());
            }
        }
        if let Some((pin, ts)) = self.participants[home].pin.as_ref().zip(self.snapshot.current())
            && was_pending
            && !self.keeps_pin(home)
            && !self.snapshot_registry(home).repin_above(pin, ts)
        {
            return Err(malformed());
        }
        Ok(())
    }

    /// Flushes the buffer except for one key, as if this node had run the statement. The commit
    /// then begins with a write, which can resume the transaction after a failover. The commit
    /// request itself cannot.
    async fn flush_all_but_last(&mut self) -> Result<(), TxnError> {
        let mut entries = self.writes.take_buffer();
        let last = entries.pop_last();
        self.writes.restore_buffer(entries);
        let flushed = self.flush_buffer(false).await;
        let mut rest = self.writes.take_buffer();
        rest.extend(last);
        self.writes.restore_buffer(rest);
        flushed
    }

    /// Makes the checks that the worker has left to the gateway.
    async fn verify_attempt(&mut self, assumed_keys: &[Bytes]) -> Result<(), DeclineReason> {
        if !assumed_keys.is_empty() && !injected!(self.db.faults(), unverified_assumptions) {
            let locks = assumed_keys.iter().map(|key| self.existence_lock(key)).collect();
            let found = self.check_references(assumed_keys, locks).await;
            if found.map_err(|_| DeclineReason::Failed)?.contains(&false) {
                return Err(DeclineReason::Failed);
            }
        }
        self.check_partial_changes().await.map_err(|_| DeclineReason::StaleCatalog)
    }
}
