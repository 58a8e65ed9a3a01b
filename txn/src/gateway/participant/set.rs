//! A transaction's state at each shard that it uses.
//!
//! An operation routes its key ([`crate::txn::snapshot::multi_shard`]), receives a
//! [`ParticipantHandle`], and passes that to every step that concerns the shard. An operation
//! without a key, such as a weak table lock or a request for a snapshot, can run at any shard. It
//! takes the *last used* participant, so that it adds none to the commit.
//!
//! Requests to several shards are sent in the order of the list, which begins with the last used
//! participant. It depends only on the transaction's own operations, so simulations are
//! reproducible.

use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::mvcc::SeqNum;
use cairn_kv::safeguard;
use cairn_raft::ShardId;
use smallvec::SmallVec;

use super::cache::ReadCache;
use super::remote::RemoteParticipant;
use super::{Participant, RequestContext};
use crate::leaseholder::snapshot_registry::SnapshotPin;
use crate::shards::router::Target;
use crate::state::attempt::DeclineReason;
use crate::state::held_locks::{HeldLocks, LockRelease};
use crate::state::key_hash::KeyHash;
use crate::state::read_set::ReadSet;
use crate::strength::StrengthSet;
use crate::{CatalogVersion, Db, PostCommit, TxnError, TxnOptions};

/// The number of reads at other nodes that a worker makes before it declines.
const MAX_REMOTE_READS: u32 = 8;

/// The participants of a transaction: at least one, and at most one per shard.
pub struct Participants {
    /// The first is the last used. It is inline, so a single-shard transaction does not allocate.
    states: SmallVec<[ParticipantState; 1]>,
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
}

impl Participants {
    #[inline]
    pub(crate) fn new(first: ParticipantState) -> Participants {
        Participants {
            states: SmallVec::from_buf([first]),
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
        for remote in self.iter_mut().filter_map(|state| state.participant.as_remote()) {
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
        for state in self.iter_mut() {
            state.cache = ReadCache::default();
            state.discard_batches();
            state.participant.as_remote().into_iter().for_each(|remote| remote.local_scan = None);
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

    /// Returns the shard that grants a weak lock most cheaply: one with locks on this node, or else
    /// the last used.
    pub(crate) fn nearest_shard(&self) -> ShardId {
        let is_near = |state: &&ParticipantState| state.has_locks() && !state.participant.is_remote();
        let near = self.iter().find(is_near).filter(|_| self.states[0].participant.is_remote());
        near.unwrap_or(&self.states[0]).shard_id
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
        self.states[0].handle()
    }

    #[inline]
    pub(crate) fn last_used_mut(&mut self) -> &mut ParticipantState {
        &mut self.states[0]
    }

    pub(crate) fn count(&self) -> usize {
        self.states.len()
    }

    /// Returns all participants, the last used first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ParticipantState> {
        self.states.iter()
    }

    /// Returns all participants, the last used first.
    pub(crate) fn iter_mut(&mut self) -> std::slice::IterMut<'_, ParticipantState> {
        self.states.iter_mut()
    }

    /// Returns all participants except one.
    pub(crate) fn except(&self, handle: ParticipantHandle) -> impl Iterator<Item = &ParticipantState> {
        self.iter().filter(move |state| state.shard_id != handle.0)
    }

    /// Makes the participant for `shard_id`, which is not the last used, the last used. `open`
    /// creates it if there is none. The previous one is removed if it is idle.
    pub(crate) fn use_shard(&mut self, shard_id: ShardId, open: impl FnOnce() -> Participant) {
        let is_idle = self.states[0].is_idle();
        match self.states.iter().position(|state| state.shard_id == shard_id) {
            Some(index) => {
                self.states.swap(0, index);
                if is_idle {
                    self.states.swap_remove(index);
                }
            }
            None => {
                let previous =
                    std::mem::replace(&mut self.states[0], ParticipantState::new(shard_id, open()));
                if !is_idle {
                    self.states.push(previous);
                }
            }
        }
    }

    /// Exchanges the participant at `index` with the last used, and returns it. Calls with
    /// ascending indexes visit each participant once.
    pub(crate) fn use_index(&mut self, index: usize) -> ParticipantHandle {
        self.states.swap(0, index);
        self.last_used()
    }

    /// Releases everything, and returns the work that a commit has left over.
    pub(crate) fn close(&mut self) -> Option<PostCommit> {
        let mut post_commit = None;
        for state in self.iter_mut() {
            post_commit = post_commit.or(state.participant.close(&state.locks));
            state.locks.take();
            state.clear_reads();
            state.unpin();
        }
        self.states.truncate(1);
        post_commit
    }

    #[inline]
    fn index_of(&self, ParticipantHandle(shard_id): ParticipantHandle) -> usize {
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
    /// has lost the transaction. With several shards, even the snapshot of a local participant can
    /// come from a later lease.
    pub(crate) fn must_confirm_locks(&self, db: &Db, has_others: bool) -> bool {
        let may_outlive_lease = || self.participant.is_remote() || db.is_multi_shard();
        self.has_locked_reads()
            || self.locks.iter().any(|lock| db.config.is_catalog_lock(&lock.key))
                && (has_others || safeguard!(unconfirmed_table_locks, may_outlive_lease()))
    }

    /// Replaces the participant after a move by one that uses RPCs, and returns the former. That is
    /// not closed, because its lock table may still be handed over.
    pub(crate) fn detach(&mut self, db: &Db, options: &TxnOptions, txn_id: u64) -> Participant {
        self.unpin();
        self.cache = ReadCache::default();
        let client = Arc::clone(&db.shard(self.shard_id).client);
        let fresh = Participant::at(Target::Remote(client), db, options, txn_id);
        std::mem::replace(&mut self.participant, fresh)
    }

    /// Reduces locks on which no read depends to `retained`. They count as reduced even after an
    /// error, because the leaseholder may have done so. Otherwise they end with the transaction.
    pub(crate) async fn release_unread(
        &mut self,
        ctx: &RequestContext<'_>,
        keys: Vec<Bytes>,
        retained: StrengthSet,
    ) -> Result<(), TxnError> {
        let ParticipantState { participant, locks, reads, .. } = self;
        let of = |key: Bytes| LockRelease { hash: KeyHash::of(&key), key, was_observed: false, retained };
        let released: Vec<LockRelease> = keys.into_iter().map(of).collect();
        let outcome = participant.release_locks(ctx, locks, &released, None, reads).await;
        outcome.inspect_err(|_| locks.record_release(&released))
    }

    pub(crate) fn pinned_ts(&self) -> Option<Timestamp> {
        self.pin.as_ref().map(|pin| self.participant.snapshot_registry().timestamp_of(pin))
    }

    /// Pins `ts`, unless an earlier timestamp is pinned. Fails if it is below the GC threshold.
    pub(crate) fn protect(&mut self, ts: Timestamp) -> Result<(), TxnError> {
        if self.pinned_ts().is_none_or(|pinned| pinned > ts) {
            let registry = self.participant.snapshot_registry();
            self.pin.replace(registry.pin_at(ts)?).into_iter().for_each(|pin| registry.unpin(pin));
        }
        Ok(())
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
