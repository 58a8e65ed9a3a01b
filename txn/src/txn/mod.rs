//! [`Txn`], the transaction handle that the SQL layer uses.
//!
//! A transaction acquires its snapshot on the first read, buffers its writes, and takes locks in
//! the leaseholder's lock table. At commit it sends the buffer to the leaseholder, together with
//! the reads that must be validated. Writes carry sequence numbers, which implement statement
//! visibility and savepoints (invariant `write-sequence-numbers`).
//!
//! [`Snapshot`], [`Writes`] and [`PendingLocks`] each have a folder, to which their fields are
//! private. An operation that involves only one of them is its method. Those of `Txn` involve
//! several, or a leaseholder.
//!
//! - `read`: the read path, locking reads and reading ahead
//! - `snapshot`: acquiring and advancing the read timestamp, its scope, statements and views
//! - `locks`: object locks and row locks
//! - `writes`: buffered writes, savepoints, the change log and intents
//! - `commit`: commit, restart and rollback
//! - `routing`, `batch`, `moves`: finding the participants of keys, also after they have moved
//! - `shipping`: running a statement at a remote leaseholder
//! - `partial_changes`: schema changes while unrelated shards are unavailable

pub(crate) mod batch;
pub(crate) mod commit;
pub(crate) mod locks;
pub(crate) mod moves;
pub(crate) mod observe;
mod partial_changes;
pub(crate) mod read;
pub(crate) mod routing;
pub mod shipping;
pub(crate) mod snapshot;
pub(crate) mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use cairn_kv::probe;
use cairn_kv::probe::{Event, TxnEvent};
use cairn_raft::store::FIRST_SHARD;

use crate::error::leaseholder_changed;
use crate::gateway::contention_queue::WriteCandidates;
use crate::gateway::intents::Intents;
use crate::gateway::partial_changes::{CommitResolver, PartialState};
use crate::gateway::participant::Participant;
use crate::gateway::participant::set::ParticipantState;
use crate::gateway::read_leases::LeasedReads;
use crate::{Db, Participants, PendingLocks, Snapshot, TxnError, TxnOptions, Writes};
pub use commit::SerialPosition;
use moves::Moves;
use read::references::{ExistenceRequest, VerifiedKeys};
pub use writes::log::{LogEntry, take_log_record};
pub use writes::{MAX_KEY_BYTES, MAX_WRITE_BYTES};

pub type Value = Bytes;

pub(crate) type KeyFilter = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// A transaction: its snapshot, buffered writes, locks and read set. Dropping an unfinished
/// transaction rolls it back.
pub struct Txn {
    pub db: Arc<Db>,
    /// Changes apply to subsequent operations. The isolation level and `as_of` must not change once
    /// the transaction has read or written.
    pub options: TxnOptions,
    pub snapshot: Snapshot,
    pub writes: Writes,
    pub locks: PendingLocks,
    /// The transaction's locks and reads at each shard that it uses.
    pub participants: Participants,
    /// The transaction's place in the serial order. Only its commit sets this.
    pub serial_position: Option<SerialPosition>,
    /// Unique among this node's transactions and lock owners.
    id: u64,
    finished: bool,
    moves: Moves,
    /// The reads from copies of lookup tables that the commit depends on.
    leased: Vec<LeasedReads>,
    /// Set once the transaction has taken a strong lock ([`crate::shards::strong_lock_holders`]).
    strong_lock_activity: Option<Arc<AtomicBool>>,
    partial: PartialState,
    /// See [`Txn::prepare_catalog_commit`].
    commit_resolver: Option<CommitResolver>,
    /// Keys referenced by foreign keys that are known to exist.
    pub verified_keys: VerifiedKeys,
    /// In the order of their sequence numbers.
    existence_requests: Vec<ExistenceRequest>,
    /// Rows that the client has read and may go on to write ([`crate::gateway::contention_queue`]).
    write_candidates: WriteCandidates,
    /// Set once the transaction has written intents.
    intents: Option<Box<Intents>>,
    empty_parts: crate::state::empty_parts::EmptyParts,
    rows_since_yield: usize,
    /// The value of the last point read.
    scratch: Vec<u8>,
    /// How often [`Txn::check_early_conflict`] has checked the read set.
    early_conflict_checks: u8,
}

crate::txn::shipping::shipped_fields! {
    Txn;
    copied: options, snapshot, writes, participants, partial, existence_requests, intents,
        serial_position;
    refused: locks, moves, leased;
    unobserved: db, id, finished, strong_lock_activity, commit_resolver, verified_keys,
        write_candidates, empty_parts, rows_since_yield, scratch, early_conflict_checks;
}

impl Db {
    /// Begins a transaction. Its read timestamp is chosen by the first operation, not here.
    pub fn begin(self: &Arc<Db>, options: TxnOptions) -> Txn {
        Txn::new(Arc::clone(self), options)
    }
}

impl Txn {
    pub(crate) fn new(db: Arc<Db>, options: TxnOptions) -> Txn {
        let id = db.node_state.next_id.fetch_add(1, Ordering::Relaxed);
        db.open_txns.stripe(id).lock().insert(id);
        probe::observe(|| Event::Txn(db.node, id, TxnEvent::Begin));
        let first = ParticipantState::new(FIRST_SHARD, Participant::at(db.target(), &db, &options, id));
        Txn {
            id,
            leased: Vec::new(),
            moves: Moves::new(db.store().cached_ranges()),
            partial: PartialState::new(&db),
            commit_resolver: None,
            db,
            participants: Participants::new(first),
            options,
            finished: false,
            snapshot: Snapshot::default(),
            writes: Writes::new(),
            locks: PendingLocks::default(),
            strong_lock_activity: None,
            verified_keys: VerifiedKeys::default(),
            existence_requests: Vec::new(),
            write_candidates: WriteCandidates::default(),
            intents: None,
            empty_parts: Default::default(),
            rows_since_yield: 0,
            scratch: Vec::new(),
            early_conflict_checks: 0,
            serial_position: None,
        }
    }

    /// Switches to the current leaseholder if the lease has moved and the transaction has no state
    /// yet.
    fn rebind(&mut self) {
        let handle = self.last_used();
        let has_moved = self.participants[handle].participant.is_outdated(&self.db, handle.shard_id());
        if has_moved && !self.has_begun() {
            let state = &mut self.participants[handle];
            state.shard_id = FIRST_SHARD;
            state.participant = Participant::at(self.db.target(), &self.db, &self.options, self.id);
        }
    }

    /// Returns whether the transaction has read, locked or written anything.
    pub(crate) fn has_begun(&self) -> bool {
        let state = &self.participants[self.last_used()];
        state.pin.is_some()
            || self.has_writes()
            || !self.moves.is_settled()
            || state.has_locks()
            || self.participants.count() > 1
            || state.participant.has_begun()
    }

    #[inline]
    pub(crate) fn check_running(&self) -> Result<(), TxnError> {
        assert!(!self.finished, "transaction used after it finished");
        self.set_active(true);
        if self.options.cancel.is_canceled() {
            return Err(TxnError::Canceled);
        }
        if self.moves.is_settled() { Ok(()) } else { Err(leaseholder_changed()) }
    }

    /// Records that an operation has begun, or that the client has paused.
    #[inline]
    pub(crate) fn set_active(&self, is_active: bool) {
        if let Some(flag) = &self.strong_lock_activity {
            flag.store(is_active, Ordering::Relaxed);
        }
    }
}

impl Drop for Txn {
    fn drop(&mut self) {
        if !self.finished {
            drop(self.finish());
        }
    }
}
