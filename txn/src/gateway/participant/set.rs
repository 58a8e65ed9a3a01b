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

use cairn_raft::ShardId;
use smallvec::SmallVec;

use super::Participant;
use super::remote::RemoteParticipant;
use crate::leaseholder::snapshot_registry::SnapshotPin;
use crate::state::held_locks::HeldLocks;
use crate::state::read_set::ReadSet;

/// The participants of a transaction: at least one, and at most one per shard.
pub(crate) struct Participants {
    /// The first is stored inline, so a single-shard transaction does not allocate. The ranks are a
    /// permutation of the indexes.
    states: SmallVec<[ParticipantState; 1]>,
    /// The index of the participant with rank zero.
    last_used: usize,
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
    /// The position in request order.
    rank: usize,
}

impl Participants {
    #[inline]
    pub(crate) fn new(first: ParticipantState) -> Participants {
        Participants { states: SmallVec::from_buf([first]), last_used: 0 }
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
    pub(crate) fn remotes_mut(&mut self) -> impl Iterator<Item = &mut RemoteParticipant> {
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
            rank: 0,
        }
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
