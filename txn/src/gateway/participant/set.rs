//! A transaction's state at each shard that it uses.
//!
//! An operation routes its key ([`crate::txn::snapshot::multi_shard`]), receives a
//! [`ParticipantHandle`], and passes that to every step that concerns the shard. An operation
//! without a key, such as a weak table lock or a request for a snapshot, can run at any shard. It
//! takes the *last used* participant, so that it adds none to the commit.
//!
//! Requests to several shards are sent in *request order*: each participant has a rank, and the
//! last used one has rank zero. The order depends only on the transaction's own operations, so
//! simulations are reproducible.

use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::safeguard;
use cairn_raft::ShardId;
use smallvec::SmallVec;

use super::Participant;
use super::cache::ReadCache;
use super::remote::RemoteParticipant;
use crate::leaseholder::snapshot_registry::SnapshotPin;
use crate::shards::router::Target;
use crate::state::attempt::DeclineReason;
use crate::state::held_locks::HeldLocks;
use crate::state::key_hash::KeyHash;
use crate::state::read_set::ReadSet;
use crate::strength::StrengthSet;
use crate::{CatalogVersion, Db, TxnError, TxnOptions};

/// The number of reads at other nodes that a worker makes before it declines.
const MAX_REMOTE_READS: u32 = 8;

/// The participants of a transaction: at least one, and at most one per shard.
pub struct Participants {
    /// The first is stored inline, so a single-shard transaction does not allocate. The ranks are a
    /// permutation of the indexes.
    states: SmallVec<[ParticipantState; 1]>,
    /// The index of the participant with rank zero.
    last_used: usize,
    /// In a multi-shard cluster, the shard of the first row that was read or locked.
    first_accessed_shard: Option<ShardId>,
    /// See [`Participants::cross_shard_accesses`].
    cross_shard_accesses: u64,
}

/// Names a participant of a transaction.
///
/// Routing to another shard removes the last used participant if it is idle, and following a move
/// may do so. A function that takes a handle and does either must route back to that shard, or
/// return the handle with which to continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ParticipantHandle(ShardId);

/// A transaction's state at one shard.
pub(crate) struct ParticipantState {
    pub(crate) shard_id: ShardId,
    /// Executes requests at the shard's leaseholder.
    pub(crate) participant: Participant,
    /// Protects the snapshot, and versions observed under locks at earlier snapshots, from garbage
    /// collection.
    pub(crate) pin: Option<SnapshotPin>,
    pub(crate) locks: HeldLocks,
    /// The reads of earlier statements.
    pub(crate) earlier_reads: ReadSet,
    /// The reads of the running statement.
    pub(crate) reads: ReadSet,
    pub(crate) cache: ReadCache,
    /// The position in request order.
    rank: usize,
}

impl Participants {
    #[inline]
    pub(crate) fn new(first: ParticipantState) -> Participants {
        Participants {
            states: SmallVec::from_buf([first]),
            last_used: 0,
            first_accessed_shard: None,
            cross_shard_accesses: 0,
        }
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

    /// Returns the catalog version from the leaseholder's last response to this transaction. If one
    /// of several participants has reported a version that is not covered yet, the result matches
    /// no real version.
    pub fn catalog_version(&self, db: &Db) -> CatalogVersion {
        let covering = |state: &ParticipantState| {
            db.covering_version(state.shard_id, state.participant.catalog_version(db))
        };
        self.iter().map(covering).max().expect("a transaction has a participant")
    }

    /// Marks the catalog versions received so far as possibly outdated. The SQL layer calls this
    /// when a statement starts; see [`Participants::has_fresh_catalog_version`].
    pub fn expire_catalog_version(&mut self) {
        for remote in self.remotes_mut() {
            remote.is_catalog_version_fresh = false;
        }
    }

    /// Returns whether [`Participants::catalog_version`] reflects every catalog commit that was
    /// acknowledged before the last [`Participants::expire_catalog_version`]. One local leaseholder
    /// or one response is enough, because a catalog commit notifies the leaseholders of all shards.
    pub fn has_fresh_catalog_version(&self) -> bool {
        self.iter().any(|state| match &state.participant {
            Participant::Local(local) => !local.leaseholder.has_lost_lease(),
            Participant::Remote(remote) => remote.is_catalog_version_fresh,
        })
    }

    /// Returns the strengths with which the transaction holds `key` in a lock table.
    pub fn held_strengths(&self, key: &[u8]) -> StrengthSet {
        let hash = KeyHash::of(key);
        let lock = self.iter().find_map(|state| state.locks.find(key, hash));
        lock.map_or(StrengthSet::NONE, |lock| lock.strengths())
    }

    /// Returns whether the transaction holds row locks, as opposed to object locks only.
    pub fn has_locked_rows(&self) -> bool {
        self.iter().any(|state| state.locks.row_lock_count() > 0)
    }

    /// Cancels the validation of the spans that were scanned at `ts` from the sequence number
    /// `since` on. The caller must scan them again.
    pub fn forget_latest_reads(&mut self, ts: Timestamp, since: SeqNum) {
        for state in self.iter_mut() {
            state.reads.forget_checked_spans(ts, since);
            state.earlier_reads.forget_checked_spans(ts, since);
        }
    }

    /// Discards prefetched rows, because data is about to be bulk-loaded at this transaction's
    /// snapshot ([`crate::Db::load`]). The caller must not read that data until the load is
    /// complete.
    pub fn prepare_bulk_load(&mut self) {
        self.iter_mut().for_each(|state| state.cache = ReadCache::default());
        for remote in self.remotes_mut() {
            remote.discard_prefetched();
        }
    }

    pub(crate) fn at_shard(&self, shard_id: ShardId) -> Option<&ParticipantState> {
        self.iter().find(|state| state.shard_id == shard_id)
    }

    /// Returns whether a shard is reached by RPC, or would be if it were used.
    pub(crate) fn is_remote_shard(&self, db: &Db, options: &TxnOptions, shard_id: ShardId) -> bool {
        match self.at_shard(shard_id) {
            Some(state) => state.participant.is_remote(),
            None => options.is_resumable || matches!(db.shard(shard_id).target(), Target::Remote(_)),
        }
    }

    /// Declines a shipped statement that may not access the rows of a shard.
    #[inline]
    pub(crate) fn check_worker_access(
        &self,
        db: &Db,
        options: &TxnOptions,
        shard_id: ShardId,
    ) -> Result<(), TxnError> {
        let Some(attempt) = &options.attempt else { return Ok(()) };
        let is_allowed = attempt.home == Some(shard_id)
            || attempt.may_read_elsewhere
                && (!self.is_remote_shard(db, options, shard_id)
                    || attempt.remote_reads.fetch_add(1, Ordering::Relaxed) < MAX_REMOTE_READS);
        if is_allowed { attempt.checkpoint() } else { Err(attempt.decline(DeclineReason::OtherShard)) }
    }

    /// Returns the participant to which the transaction routed last.
    #[inline]
    pub(crate) fn last_used(&self) -> ParticipantHandle {
        ParticipantHandle(self.states[self.last_used].shard_id)
    }

    #[inline]
    pub(crate) fn last_used_mut(&mut self) -> &mut ParticipantState {
        &mut self.states[self.last_used]
    }

    pub(crate) fn count(&self) -> usize {
        self.states.len()
    }

    /// Returns whether there are several participants.
    pub(crate) fn has_others(&self) -> bool {
        self.states.len() > 1
    }

    /// Returns all participants, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ParticipantState> {
        self.states.iter()
    }

    /// Returns all participants, in no particular order.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ParticipantState> {
        self.states.iter_mut()
    }

    /// Returns all participants except one, in no particular order.
    pub(crate) fn except(&self, handle: ParticipantHandle) -> impl Iterator<Item = &ParticipantState> {
        self.iter().filter(move |state| state.shard_id != handle.0)
    }

    /// Returns the remote participants, in no particular order.
    fn remotes_mut(&mut self) -> impl Iterator<Item = &mut RemoteParticipant> {
        self.iter_mut().filter_map(|state| state.participant.as_remote())
    }

    /// Returns all participants in request order.
    pub(crate) fn in_request_order(&mut self) -> Vec<&mut ParticipantState> {
        let mut states: Vec<_> = self.states.iter_mut().collect();
        states.sort_unstable_by_key(|state| state.rank);
        states
    }

    /// Returns the participant at position `rank` in request order.
    pub(crate) fn at_rank(&self, rank: usize) -> ParticipantHandle {
        ParticipantHandle(self.states[self.index_of_rank(rank)].shard_id)
    }

    /// Returns the participant for `shard_id`, if there is one. It becomes the last used, and the
    /// previous one is removed if it is idle.
    pub(crate) fn use_shard(&mut self, shard_id: ShardId) -> Option<ParticipantHandle> {
        let index = self.states.iter().position(|state| state.shard_id == shard_id)?;
        let previous = self.last_used;
        self.promote(index);
        if previous != index && self.states[previous].is_idle() {
            self.remove(previous);
        }
        Some(ParticipantHandle(shard_id))
    }

    /// Adds a participant for a shard that has none, as the last used. It replaces the previous
    /// one if that is idle.
    pub(crate) fn add(&mut self, state: ParticipantState) -> ParticipantHandle {
        assert!(self.iter().all(|other| other.shard_id != state.shard_id), "one participant per shard");
        if self.states[self.last_used].is_idle() {
            *self.last_used_mut() = state;
        } else {
            let last = self.states.len();
            self.states.push(ParticipantState { rank: last, ..state });
            self.promote(last);
        }
        self.last_used()
    }

    /// Returns the participant at position `rank`, which becomes the last used. The previous one is
    /// kept, and takes that position.
    pub(crate) fn use_rank(&mut self, rank: usize) -> ParticipantHandle {
        self.promote(self.index_of_rank(rank));
        self.last_used()
    }

    /// Removes all participants except the last used, and returns them in request order.
    pub(crate) fn drain_others(&mut self) -> impl Iterator<Item = ParticipantState> {
        self.states.sort_unstable_by_key(|state| state.rank);
        self.last_used = 0;
        self.states.drain(1..)
    }

    /// Makes `states[index]` the last used. The previous participant takes over its rank.
    fn promote(&mut self, index: usize) {
        self.last_used_mut().rank = std::mem::take(&mut self.states[index].rank);
        self.last_used = index;
    }

    /// Removes `states[index]`, which is not the last used. The last participant in request order
    /// takes over its rank.
    fn remove(&mut self, index: usize) {
        let (last, rank) = (self.states.len() - 1, self.states[index].rank);
        let successor = self.index_of_rank(last);
        self.states[successor].rank = rank;
        self.states.swap_remove(index);
        if self.last_used == last {
            self.last_used = index;
        }
    }

    fn index_of_rank(&self, rank: usize) -> usize {
        self.states.iter().position(|state| state.rank == rank).expect("the ranks have no gaps")
    }

    #[inline]
    fn index_of(&self, ParticipantHandle(shard_id): ParticipantHandle) -> usize {
        if self.states[self.last_used].shard_id == shard_id {
            return self.last_used;
        }
        let index = self.states.iter().position(|state| state.shard_id == shard_id);
        index.expect("a participant exists while its handle is in use")
    }
}

impl Index<ParticipantHandle> for Participants {
    type Output = ParticipantState;

    #[inline]
    fn index(&self, handle: ParticipantHandle) -> &ParticipantState {
        &self.states[self.index_of(handle)]
    }
}

impl IndexMut<ParticipantHandle> for Participants {
    #[inline]
    fn index_mut(&mut self, handle: ParticipantHandle) -> &mut ParticipantState {
        let index = self.index_of(handle);
        &mut self.states[index]
    }
}

impl ParticipantHandle {
    #[inline]
    pub(crate) fn shard_id(self) -> ShardId {
        self.0
    }
}

impl ParticipantState {
    #[inline]
    pub(crate) fn new(shard_id: ShardId, participant: Participant) -> ParticipantState {
        ParticipantState {
            shard_id,
            participant,
            pin: None,
            locks: HeldLocks::default(),
            earlier_reads: ReadSet::default(),
            reads: ReadSet::default(),
            cache: ReadCache::default(),
            rank: 0,
        }
    }

    pub(crate) fn handle(&self) -> ParticipantHandle {
        ParticipantHandle(self.shard_id)
    }

    pub(crate) fn has_locks(&self) -> bool {
        self.locks.iter().next().is_some()
    }

    pub(crate) fn has_reads(&self) -> bool {
        !self.reads.is_empty() || !self.earlier_reads.is_empty()
    }

    /// Returns whether the transaction has neither locks nor reads at this shard.
    pub(crate) fn has_no_dependencies(&self) -> bool {
        !self.has_locks() && !self.has_reads()
    }

    /// Adds the reads of the running statement to those of earlier statements.
    pub(crate) fn end_statement(&mut self) {
        self.earlier_reads.append(&mut self.reads);
    }

    pub(crate) fn clear_reads(&mut self) {
        self.reads.clear();
        self.earlier_reads.clear();
        self.cache = ReadCache::default();
    }

    /// Discards what the last statement has read ahead.
    #[inline]
    pub(crate) fn discard_batches(&mut self) {
        self.cache.end_statement();
        self.participant.as_remote().into_iter().for_each(RemoteParticipant::discard_batches);
    }

    /// Returns whether the commit will check for changes since some lock was taken. If so, the pin
    /// must not follow the snapshot, or that history could be collected.
    pub(crate) fn has_locked_reads(&self) -> bool {
        self.locks.iter().any(|lock| lock.observed.is_some())
    }

    /// Returns whether a transaction without writes must confirm its locks here when it ends. Reads
    /// at other shards may depend on a table lock, and a remote leaseholder serves reads even if it
    /// has lost the transaction.
    pub(crate) fn must_confirm_locks(&self, db: &Db, has_others: bool) -> bool {
        self.has_locked_reads()
            || self.locks.iter().any(|lock| db.config.is_catalog_lock(&lock.key))
                && (has_others || safeguard!(unconfirmed_table_locks, self.participant.is_remote()))
    }

    /// Replaces the participant after a move by one that uses RPCs, and returns the former. That is
    /// not closed, because its lock table may still be handed over.
    pub(crate) fn detach(&mut self, db: &Db, options: &TxnOptions, txn_id: u64) -> Participant {
        self.unpin();
        self.cache = ReadCache::default();
        let client = Arc::clone(&db.shard(self.shard_id).client);
        let fresh = Participant::at(crate::shards::router::Target::Remote(client), db, options, txn_id);
        std::mem::replace(&mut self.participant, fresh)
    }

    /// Releases the pin, if there is one.
    pub(crate) fn unpin(&mut self) {
        if let Some(pin) = self.pin.take() {
            self.participant.snapshot_registry().unpin(pin);
        }
    }

    /// Returns whether the transaction has no state at this shard.
    fn is_idle(&self) -> bool {
        self.has_no_dependencies() && self.pin.is_none() && !self.participant.has_begun()
    }
}
