//! Two-phase commit across shards: the participant's side.
//!
//! Every shard at which a transaction has writes, reads or locks is a participant, and the gateway
//! coordinates them ([`crate::txn::commit::coordinator`]). Each participant takes three steps:
//!
//! 1. **Prepare** ([`vote`]). It latches and validates its writes, at a timestamp above every read
//!    and version of their keys.
//! 2. **Vote** ([`vote`]). It checks that the transaction's reads, foreign key dependencies and
//!    locks hold at the commit timestamp, and logs its writes as intents with a *prepare record*.
//!    The record of the shard that owns the *anchor* key is *staging*, and lists all participants.
//! 3. **Finish** ([`finish`]). It learns the outcome and resolves its intents.
//!
//! **The transaction is committed as soon as all votes are logged**, whether or not any node knows
//! it (invariant `record-recovery`; parallel commits in Taft et al., SIGMOD 2020). The gateway
//! usually proposes the commit timestamp, and one request covers the first two steps. Otherwise it
//! negotiates: all participants prepare first, and the highest of their timestamps wins. If the
//! gateway fails or misses a response, the anchor counts the votes ([`status`]).
//!
//! # Atomic visibility
//!
//! A key is latched from before its timestamp is chosen until its version is in place. A reader at
//! or above the latch's timestamp waits for the outcome
//! ([`crate::leaseholder::concurrency::latch`]), and the closed timestamp waits for the version. A
//! reader below it either came before the choice or is unaffected by the commit. Raising the
//! timestamp releases the readers in between, which have not seen anything yet.
//! Before it serves, a new leaseholder latches the keys of all such intents again (invariants
//! `prepared-timestamp`, `exact-intent-keys`).
//!
//! The clocks of all participants have passed the commit timestamp, so a snapshot taken at any of
//! them after the acknowledgement includes the transaction.
//!
//! # Freedom from deadlock
//!
//! While preparing, a transaction never waits if it holds latches at any shard. If it is blocked,
//! it releases all of them, waits at that shard, and starts again.
//!
//! While voting, it waits only for transactions held at lower timestamps, and it does so at all
//! participants concurrently. A transaction that is held below its final timestamp is raised soon,
//! because a vote raises it before waiting for anything. Two transactions with the same timestamp
//! would wait for each other, so the commit fails in that case. Intents left by an earlier
//! leaseholder may be held too low, but status recovery ends them without waiting for a validation.
//!
//! # Large transactions
//!
//! A transaction that outgrows memory writes intents while it runs. Preparing then means fixing a
//! timestamp above all readers that have pushed it ([`crate::leaseholder::intents::holder`]), and
//! the vote logs only the record.

pub mod finish;
pub mod status;
pub mod vote;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::{SeqNum, TxnId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::record::TxnRecord;
use super::with_intents::CommitCountGuards;
use crate::leaseholder::commands::lock::LockGuard;
use crate::leaseholder::concurrency::latch::{LatchGuard, LatchSet};
use crate::leaseholder::concurrency::lock_table::{LockOwner, Requester};
use crate::leaseholder::intents::holder::IntentHolder;
use crate::state::commit::{KeyWrite, TxnIdentity};

/// What the caller knows about the outcome of a multi-shard commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All votes are logged.
    Committed(Timestamp),
    /// Some participant has not voted and never will.
    Aborted,
    Unknown,
}

/// This shard's part of a multi-shard commit, from the prepare step until it is resolved.
pub struct PreparedTxn {
    identity: TxnIdentity,
    requester: Requester,
    writes: PreparedWrites,
    /// Whether it writes the catalog. Other transactions then rely on its locks until the commit is
    /// counted.
    writes_catalog: bool,
    state: Mutex<PreparedState>,
    changed: Notify,
}

/// The writes of one participant: latched keys, the intents of a large transaction, or neither.
#[derive(Default)]
struct PreparedWrites {
    latched: Option<Arc<LatchSet>>,
    /// The new values of the latched keys. Empty if an earlier leaseholder wrote the intents.
    values: Vec<KeyWrite>,
    holder: Option<Arc<IntentHolder>>,
    /// The rolled-back sequence numbers. `None` if an earlier leaseholder wrote the intents; the
    /// anchor's record then supplies them.
    ignored: Option<Vec<(SeqNum, SeqNum)>>,
}

struct PreparedState {
    stage: Stage,
    guards: PreparedGuards,
    /// The vote that may be in the log, with the key under which it is stored.
    record: Option<(Bytes, TxnRecord)>,
    /// Whether the vote is being replicated.
    is_voting: bool,
    outcome: Outcome,
}

/// The progress of a [`PreparedTxn`]. It only advances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Prepared,
    /// The transaction may commit without further consent from this shard.
    Voted,
    /// No vote can begin any more.
    Ending,
    /// Reads see the outcome. At the anchor, the record shows it too.
    Decided,
    /// The intents are gone.
    Resolved,
    /// The lease has ended or the store has stopped, so the next leaseholder must finish.
    Interrupted,
}

/// The guards that are released, in this order, when reads can see the outcome.
#[derive(Default)]
struct PreparedGuards {
    latch: Option<LatchGuard>,
    /// The locks that were taken while latching.
    locks: Vec<LockGuard>,
    /// Counts the commit of a large transaction.
    counted: CommitCountGuards,
}

/// All transactions that are prepared at a leaseholder.
#[derive(Default)]
pub struct PreparedTxns(Mutex<BTreeMap<TxnId, Arc<PreparedTxn>>>);

impl PreparedTxns {
    pub(crate) fn find(&self, txn_id: &TxnId) -> Option<Arc<PreparedTxn>> {
        self.0.lock().get(txn_id).map(Arc::clone)
    }

    /// Returns whether a transaction is prepared and has neither voted nor ended.
    pub(crate) fn is_any_before_vote(&self) -> bool {
        self.0.lock().values().any(|prepared| prepared.state.lock().stage == Stage::Prepared)
    }

    /// Returns whether `owner` has left a commit to the catalog whose outcome is unknown.
    pub(crate) fn has_catalog_commit_in_doubt(&self, owner: LockOwner) -> bool {
        self.0.lock().values().filter(|prepared| prepared.writes_catalog).any(|prepared| {
            let state = prepared.state.lock();
            let is_in_flight = state.guards.latch.is_some() || state.guards.counted.catalog.is_some();
            is_in_flight
                && (prepared.requester.owner, state.stage, state.outcome)
                    == (owner, Stage::Ending, Outcome::Unknown)
        })
    }

    /// Describes each transaction in one line, for tests and debugging.
    pub fn describe(&self) -> String {
        let line = |prepared: &Arc<PreparedTxn>| {
            let (stage, anchor) = (prepared.state.lock().stage, prepared.identity.anchor.escape_ascii());
            format!("prepared at {}, anchor {anchor}: {stage:?}\n", prepared.writes.held_at())
        };
        self.0.lock().values().map(line).collect()
    }

    /// Adds a transaction. Returns `None` if its id is in use, as after a resent request.
    fn register(
        &self,
        identity: TxnIdentity,
        requester: Requester,
        writes: PreparedWrites,
        guards: PreparedGuards,
    ) -> Option<Arc<PreparedTxn>> {
        let writes_catalog =
            guards.latch.as_ref().is_some_and(LatchGuard::writes_catalog) || guards.counted.catalog.is_some();
        let (stage, outcome) = (Stage::Prepared, Outcome::Unknown);
        let state = Mutex::new(PreparedState { stage, guards, record: None, is_voting: false, outcome });
        let (txn_id, changed) = (identity.txn_id, Notify::new());
        let prepared = Arc::new(PreparedTxn { identity, requester, writes, writes_catalog, state, changed });
        let is_new =
            Arc::ptr_eq(self.0.lock().entry(txn_id).or_insert_with(|| Arc::clone(&prepared)), &prepared);
        is_new.then_some(prepared)
    }

    /// Removes a transaction that has no intents here.
    fn unregister(&self, prepared: &PreparedTxn) {
        self.0.lock().remove(&prepared.identity.txn_id);
        prepared.update(|state| state.stage = Stage::Resolved);
    }
}

impl PreparedWrites {
    /// Returns the timestamp from which readers wait, or zero if there are no writes.
    fn held_at(&self) -> Timestamp {
        let of_intents = || self.holder.as_ref().map_or(Timestamp::ZERO, |holder| holder.commits_at());
        self.latched.as_ref().map_or_else(of_intents, |latched| latched.held_at())
    }

    fn raise(&self, ts: Timestamp) {
        self.latched.iter().for_each(|latched| latched.raise(ts));
        self.holder.iter().for_each(|holder| holder.raise(ts));
    }

    /// Keeps their resolution from being delayed for batching.
    fn expedite(&self) {
        self.latched.iter().for_each(|latched| latched.mark_contended());
    }
}

impl PreparedTxn {
    /// Changes the state and wakes the waiters.
    fn update<T>(&self, change: impl FnOnce(&mut PreparedState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_waiters();
        result
    }

    /// Waits until `check` returns a value for the state.
    async fn wait_until<T>(&self, mut check: impl FnMut(&mut PreparedState) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = check(&mut self.state.lock()) {
                return found;
            }
            changed.await;
        }
    }

    fn take_guards(&self) -> PreparedGuards {
        std::mem::take(&mut self.state.lock().guards)
    }
}
