//! A transaction's state at each shard that it uses.
//!
//! Operations act on the *current participant*, which [`crate::gateway::multi_shard`] selects.
//! Requests to several shards are sent in *request order*: each participant has a rank, and the
//! current one has rank zero. The order depends only on the transaction's own operations, so
//! simulations are reproducible.

use cairn_raft::ShardId;
use smallvec::SmallVec;

use crate::gateway::participant::Participant;
use crate::gateway::participant::remote::RemoteParticipant;
use crate::leaseholder::snapshot_registry::SnapshotPin;
use crate::state::held_locks::HeldLocks;
use crate::state::read_set::ReadSet;

/// The participants of a transaction: at least one, and at most one per shard.
pub(crate) struct Participants {
    /// The first is stored inline, so a single-shard transaction does not allocate. The ranks are a
    /// permutation of the indexes.
    states: SmallVec<[ParticipantState; 1]>,
    /// The index of the current participant.
    current: usize,
}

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
    pub(super) fn new(first: ParticipantState) -> Participants {
        Participants { states: SmallVec::from_buf([first]), current: 0 }
    }

    #[inline]
    pub(crate) fn current(&self) -> &ParticipantState {
        &self.states[self.current]
    }

    #[inline]
    pub(crate) fn current_mut(&mut self) -> &mut ParticipantState {
        &mut self.states[self.current]
    }

    pub(crate) fn count(&self) -> usize {
        self.states.len()
    }

    /// Returns whether there are participants besides the current one.
    pub(super) fn has_others(&self) -> bool {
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

    /// Returns all participants except the current one, in no particular order.
    pub(crate) fn others(&self) -> impl Iterator<Item = &ParticipantState> {
        self.iter().filter(|state| state.rank > 0)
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
    pub(crate) fn at_rank_mut(&mut self, rank: usize) -> &mut ParticipantState {
        let index = self.index_of_rank(rank);
        &mut self.states[index]
    }

    /// Makes the participant for `shard_id` current, and removes the previous one if it is idle.
    /// Returns false if the shard has no participant.
    pub(crate) fn switch_to_shard(&mut self, shard_id: ShardId) -> bool {
        let Some(index) = self.states.iter().position(|state| state.shard_id == shard_id) else {
            return false;
        };
        let previous = self.current;
        self.switch_to(index);
        if previous != index && self.states[previous].is_idle() {
            self.remove(previous);
        }
        true
    }

    /// Adds a participant for a shard that has none, and makes it current. It replaces the previous
    /// one if that is idle.
    pub(crate) fn switch_to_new(&mut self, state: ParticipantState) {
        debug_assert!(self.iter().all(|other| other.shard_id != state.shard_id), "one participant per shard");
        if self.current().is_idle() {
            *self.current_mut() = state;
        } else {
            let last = self.states.len();
            self.states.push(ParticipantState { rank: last, ..state });
            self.switch_to(last);
        }
    }

    /// Makes the participant at position `rank` current. The previous one is kept, and takes that
    /// position.
    pub(super) fn switch_to_rank(&mut self, rank: usize) {
        self.switch_to(self.index_of_rank(rank));
    }

    /// Removes all participants except the current one, and returns them in request order.
    pub(super) fn drain_others(&mut self) -> impl Iterator<Item = ParticipantState> {
        self.states.sort_unstable_by_key(|state| state.rank);
        self.current = 0;
        self.states.drain(1..)
    }

    /// Makes `states[index]` current. The previous participant takes over its rank.
    fn switch_to(&mut self, index: usize) {
        self.current_mut().rank = std::mem::take(&mut self.states[index].rank);
        self.current = index;
    }

    /// Removes `states[index]`, which is not current. The last participant in request order takes
    /// over its rank.
    fn remove(&mut self, index: usize) {
        let (last, rank) = (self.states.len() - 1, self.states[index].rank);
        self.at_rank_mut(last).rank = rank;
        self.states.swap_remove(index);
        if self.current == last {
            self.current = index;
        }
    }

    fn index_of_rank(&self, rank: usize) -> usize {
        self.states.iter().position(|state| state.rank == rank).expect("the ranks have no gaps")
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

    pub(super) fn clear_reads(&mut self) {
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
