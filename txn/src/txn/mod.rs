//! [`Txn`], the transaction handle that the SQL layer uses.
//!
//! A transaction acquires its snapshot on the first read, buffers its writes, and takes locks in
//! the leaseholder's lock table. At commit it sends the buffer to the leaseholder, together with
//! the reads that must be validated. Writes carry sequence numbers, which implement statement
//! visibility and savepoints (invariant `write-sequence-numbers`).
//!
//! - `participants`: the transaction's state at each shard that it uses
//! - `statement`: statement boundaries, nested statements and views
//! - `snapshot`: acquiring, pinning and advancing the read timestamp
//! - `scope`: the shards at which a READ COMMITTED snapshot is valid
//! - `locks`: object locks and row locks
//! - `write`: buffered writes
//! - `log`: the change log
//! - `forwarding`: finding a row whose key has changed
//! - `savepoint`: savepoints, and deferred work that rolls back with them
//! - `commit`: commit, restart and rollback
//!
//! Reads are in [`crate::txn::read`], large transactions in [`crate::txn::writes::intents`], and
//! routing between shards in [`crate::txn::snapshot::multi_shard`].

pub(crate) mod batch;
pub(crate) mod commit;
pub(crate) mod locks;
pub(crate) mod moves;
pub(crate) mod observe;
pub(crate) mod read;
pub(crate) mod snapshot;
pub(crate) mod writes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::probe::{Event, TxnEvent};
use cairn_kv::{Timestamp, probe};
use cairn_raft::ShardId;
use cairn_raft::store::FIRST_SHARD;

use crate::error::leaseholder_changed;
use crate::gateway::catalog::DeferredLocks;
use crate::gateway::contention_queue::WriteCandidates;
use crate::gateway::partial_changes::{CommitResolver, PartialState};
use crate::gateway::participant::Participant;
use crate::gateway::participant::set::{ParticipantState, Participants};
use crate::gateway::read_leases::LeasedReads;
use crate::leaseholder::catalog_version::CatalogVersion;
use crate::state::buffer::{ReadPoints, WriteBuffer};
use crate::state::forwarding::DeletedKeys;
use crate::{
    CancelToken, Db, Isolation, LockStrength, OpaquePlan, PlanValidator, PostCommit, TxnError, TxnOptions,
};
pub use commit::SerialPosition;
use locks::prefetch::LockPrefetch;
use moves::Moves;
use read::references::{ExistenceRequest, VerifiedKeys};
use snapshot::Snapshot;
pub use snapshot::scope::SnapshotScope;
use snapshot::statement::StatementState;
pub use snapshot::statement::{OuterStatement, ReadView, SavedReadState};
use writes::counters::Increment;
pub use writes::forwarding::RowVersion;
use writes::intents::Intents;
use writes::log::ChangeLog;
pub use writes::log::{LogEntry, take_log_record};
pub use writes::savepoint::Savepoint;
use writes::savepoint::{DeferredItem, PRUNE_MARKS_THRESHOLD};
pub use writes::{MAX_KEY_BYTES, MAX_WRITE_BYTES};

pub type Value = Bytes;

type KeyFilter = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// A transaction: its snapshot, buffered writes, locks and read set. Dropping an unfinished
/// transaction rolls it back.
pub struct Txn {
    pub(crate) db: Arc<Db>,
    /// Unique among this node's transactions and lock owners.
    pub(crate) id: u64,
    pub(crate) moves: Moves,
    /// The reads from copies of lookup tables that the commit depends on.
    pub(crate) leased: Vec<LeasedReads>,
    /// The transaction's locks and reads at each shard that it uses.
    pub(crate) participants: Participants,
    /// In a multi-shard cluster, the shard of the first row that was read or locked.
    first_accessed_shard: Option<ShardId>,
    /// See [`Txn::cross_shard_accesses`].
    cross_shard_accesses: u64,
    pub(crate) options: TxnOptions,
    pub(crate) finished: bool,
    pub(crate) snapshot: Snapshot,
    pub(crate) statement: StatementState,
    /// Lower bound of the commit timestamp ([`Txn::commit_no_earlier_than`]). Only grows.
    min_commit_ts: Timestamp,
    /// In a multi-shard cluster, object locks that will be taken together with the next row lock.
    pub(crate) deferred_locks: Option<DeferredLocks>,
    /// See [`Txn::set_plan_validator`].
    pub(crate) plan_validator: Option<(Arc<dyn PlanValidator>, OpaquePlan)>,
    /// Set once the transaction has taken a strong lock ([`crate::shards::strong_lock_holders`]).
    pub(crate) strong_lock_activity: Option<Arc<AtomicBool>>,
    pub(crate) partial: PartialState,
    /// See [`Txn::prepare_catalog_commit`].
    pub(crate) commit_resolver: Option<CommitResolver>,
    /// See [`Txn::exempt_from_read_only`].
    exempt_keys: Option<KeyFilter>,
    /// See [`Txn::exempt_from_snapshot`].
    keys_after_snapshot: Option<KeyFilter>,
    /// Set while the running statement expects locks ([`Txn::expect_locks`]).
    pub(crate) lock_prefetch: Option<Box<LockPrefetch>>,
    /// The sequence number of new writes.
    pub(crate) write_seq: SeqNum,
    /// The sequence numbers of savepoints and views.
    marks: Vec<SeqNum>,
    /// The length of `marks` at which pruning is worthwhile.
    prune_marks_at: usize,
    /// Whether any writes were rolled back. Keys that they referenced may be newer than the
    /// snapshot.
    has_undone_writes: bool,
    /// Cache of `marks` plus the read positions of the running statements. Cleared whenever one of
    /// them changes.
    pub(crate) read_points: ReadPoints,
    pub(crate) buffer: WriteBuffer,
    /// Set by the first [`Txn::append_log`].
    log: Option<Box<ChangeLog>>,
    /// The number of the next entry of [`Txn::forward_row`].
    forwarded_rows: u32,
    deleted_keys: DeletedKeys,
    /// The sequence number of the last write, which may have been undone.
    pub(crate) last_written_seq: SeqNum,
    /// Keys referenced by foreign keys that are known to exist.
    pub(crate) verified_keys: VerifiedKeys,
    /// In the order of their sequence numbers.
    pub(crate) existence_requests: Vec<ExistenceRequest>,
    /// Rows that the client has read and may go on to write ([`crate::gateway::contention_queue`]).
    pub(crate) write_candidates: WriteCandidates,
    /// Set once the transaction has written intents.
    pub(crate) intents: Option<Box<Intents>>,
    pub(crate) rows_since_yield: usize,
    pub(crate) scratch: Vec<u8>,
    /// Work to be done before the commit.
    deferred_items: Vec<DeferredItem>,
    /// See [`Txn::increment`].
    pub(crate) increments: Vec<Increment>,
    /// How often [`Txn::check_early_conflict`] has checked the read set.
    pub(crate) early_conflict_checks: u8,
    /// See [`Txn::timed_out_lock`].
    timed_out_lock: Option<(Bytes, LockStrength)>,
    /// Work that the commit left for after the client's acknowledgement.
    post_commit: Option<PostCommit>,
    /// Set once the transaction has committed.
    serial_position: Option<SerialPosition>,
}

impl Txn {
    pub(crate) fn new(db: Arc<Db>, options: TxnOptions) -> Txn {
        let id = db.node_state.next_id.fetch_add(1, Ordering::Relaxed);
        db.open_txns.stripe(id).lock().insert(id);
        probe::observe(|| Event::Txn(db.node, id, TxnEvent::Begin));
        let first = ParticipantState::new(FIRST_SHARD, Participant::new(&db, &options, id));
        Txn {
            id,
            leased: Vec::new(),
            moves: Moves::new(db.store().cached_ranges()),
            partial: PartialState::new(&db),
            commit_resolver: None,
            exempt_keys: None,
            keys_after_snapshot: None,
            db,
            participants: Participants::new(first),
            first_accessed_shard: None,
            cross_shard_accesses: 0,
            options,
            finished: false,
            snapshot: Snapshot::new(),
            statement: StatementState::default(),
            min_commit_ts: Timestamp::ZERO,
            deferred_locks: None,
            plan_validator: None,
            strong_lock_activity: None,
            lock_prefetch: None,
            write_seq: 1,
            marks: Vec::new(),
            prune_marks_at: PRUNE_MARKS_THRESHOLD,
            has_undone_writes: false,
            read_points: ReadPoints::default(),
            buffer: WriteBuffer::default(),
            log: None,
            forwarded_rows: 0,
            deleted_keys: DeletedKeys::default(),
            last_written_seq: 0,
            verified_keys: VerifiedKeys::default(),
            existence_requests: Vec::new(),
            write_candidates: WriteCandidates::default(),
            intents: None,
            rows_since_yield: 0,
            scratch: Vec::new(),
            deferred_items: Vec::new(),
            increments: Vec::new(),
            early_conflict_checks: 0,
            timed_out_lock: None,
            post_commit: None,
            serial_position: None,
        }
    }

    pub fn set_read_only(&mut self, read_only: bool) {
        self.options.read_only = read_only;
    }

    /// Lets a read-only transaction write the keys that `is_exempt` accepts, and lock any row. This
    /// replaces an earlier exemption, and has no effect on a historical transaction.
    pub fn exempt_from_read_only(&mut self, is_exempt: impl Fn(&[u8]) -> bool + Send + Sync + 'static) {
        self.exempt_keys = Some(Box::new(is_exempt));
    }

    /// Makes locking reads and writes of the keys that `is_exempt` accepts use their latest
    /// versions, as under READ COMMITTED. This replaces an earlier exemption.
    ///
    /// It is meant for an index that was built after the snapshot. The caller must not scan such
    /// keys, and must write each only together with a row that is checked against the snapshot.
    pub fn exempt_from_snapshot(&mut self, is_exempt: impl Fn(&[u8]) -> bool + Send + Sync + 'static) {
        assert!(self.options.isolation == Isolation::RepeatableRead, "the other levels move their snapshot");
        self.keys_after_snapshot = Some(Box::new(is_exempt));
    }

    #[inline]
    pub(crate) fn is_exempt_from_snapshot(&self, key: &[u8]) -> bool {
        self.keys_after_snapshot.as_ref().is_some_and(|is_exempt| is_exempt(key))
    }

    /// Returns the leading entries that are all exempt from the snapshot, or all not exempt.
    pub(crate) fn prefix_with_same_exemption<'e, T>(&self, entries: &'e [(Bytes, T)]) -> &'e [(Bytes, T)] {
        let Some(is_exempt) = &self.keys_after_snapshot else { return entries };
        entries.chunk_by(|a, b| is_exempt(&a.0[..]) == is_exempt(&b.0[..])).next().unwrap_or(entries)
    }

    /// Changes the isolation level of a transaction that has neither read nor written. Its locks
    /// are kept.
    pub fn set_isolation(&mut self, isolation: Isolation) {
        self.options.isolation = isolation;
    }

    /// Changes [`TxnOptions::is_strict`] for subsequent operations.
    pub fn set_strict(&mut self, is_strict: bool) {
        self.options.is_strict = is_strict;
    }

    /// Returns whether the transaction is strict and uses one snapshot for all its statements.
    pub fn has_strict_snapshot(&self) -> bool {
        self.options.is_strict && self.options.isolation != Isolation::ReadCommitted
    }

    pub fn cancel_token(&self) -> &CancelToken {
        &self.options.cancel
    }

    /// Sets `lock_timeout` for subsequent requests and returns the previous value. A zero timeout
    /// never waits.
    pub fn set_lock_timeout(&mut self, timeout: Option<Duration>) -> Option<Duration> {
        for remote in self.participants.remotes_mut() {
            remote.set_lock_timeout(timeout);
        }
        std::mem::replace(&mut self.options.lock_timeout, timeout)
    }

    /// Returns a counter that grows whenever the transaction reads or locks rows outside the shard
    /// that it accessed first. Table locks, timestamp requests and buffered writes do not count.
    #[inline]
    pub fn cross_shard_accesses(&self) -> u64 {
        self.cross_shard_accesses
    }

    #[inline]
    pub(crate) fn count_shard_access(&mut self, shard_id: ShardId) {
        let first = *self.first_accessed_shard.get_or_insert(shard_id);
        self.cross_shard_accesses += u64::from(shard_id != first);
    }

    /// Switches to the current leaseholder if the lease has moved and the transaction has no state
    /// yet.
    fn rebind(&mut self) {
        let handle = self.last_used();
        let has_moved = match self.participants[handle].participant.as_local() {
            Some(local) => local.leaseholder.has_lost_lease(),
            None => handle.shard_id() == FIRST_SHARD && self.db.has_lease(),
        };
        if has_moved && !self.has_begun() {
            let state = &mut self.participants[handle];
            state.shard_id = FIRST_SHARD;
            state.participant = Participant::new(&self.db, &self.options, self.id);
        }
    }

    /// Returns whether the transaction has read, locked or written anything.
    pub(crate) fn has_begun(&self) -> bool {
        let state = &self.participants[self.last_used()];
        state.pin.is_some()
            || self.has_writes()
            || !self.moves.is_settled()
            || state.has_locks()
            || self.participants.has_others()
            || state.participant.has_begun()
    }

    /// Returns the catalog version from the leaseholder's last response to this transaction. If one
    /// of several participants has reported a version that is not covered yet, the result matches
    /// no real version.
    pub fn catalog_version(&self) -> CatalogVersion {
        if self.db.is_multi_shard() {
            self.combined_catalog_version()
        } else {
            self.participants[self.last_used()].participant.catalog_version(&self.db)
        }
    }

    /// Makes snapshots conditional on the catalog version. From now on, acquiring or moving a
    /// snapshot fails with [`TxnError::StaleCatalog`] unless the leaseholder is at `version` with
    /// no catalog commit in flight. A catalog read at that version is therefore valid at the
    /// snapshot.
    pub fn expect_catalog_version(&mut self, version: CatalogVersion) {
        self.snapshot.expected_catalog = Some(version);
    }

    pub(crate) fn check_writable(&self) -> Result<(), TxnError> {
        self.check_running()?;
        if self.options.read_only && self.exempt_keys.is_none() || self.options.as_of.is_some() {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn check_key_writable(&self, key: &[u8]) -> Result<(), TxnError> {
        if self.options.read_only && self.exempt_keys.as_ref().is_none_or(|is_exempt| !is_exempt(key)) {
            return Err(TxnError::ReadOnly);
        }
        Ok(())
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

    /// Returns whether statements go on with the newest version of a row that has changed since
    /// their snapshot ([`Txn::lock_latest`]).
    #[inline]
    pub fn rechecks_rows(&self) -> bool {
        self.options.isolation == Isolation::ReadCommitted
    }

    /// Returns whether reads are recorded, to be refreshed when the timestamp moves.
    #[inline]
    pub fn tracks_reads(&self) -> bool {
        self.options.isolation == Isolation::Serializable && self.options.as_of.is_none()
    }
}

impl Drop for Txn {
    fn drop(&mut self) {
        if !self.finished {
            self.finish();
        }
    }
}
