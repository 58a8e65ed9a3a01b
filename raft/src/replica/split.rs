//! Range splits.
//!
//! A split is an entry in the range's own log. Earlier entries belong to the original range, and
//! later ones only to the left-hand side. The right-hand side is a new range with its own log,
//! created on each store when it applies the entry. There are no meta ranges: the descriptors in
//! `local` are authoritative (invariant `descriptors-are-hints`).
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | a quorum syncs the split entry | the next leader applies it |
//! | the entry is applied: one batch holds both descriptors, the new range's initial state and the applied index | the batch is lost; recovery applies the entry again |
//! | the new replica starts | same; it starts again |
//! | the parent's commit index is logged, before any log item of the new range | recovery applies the split immediately and attaches the new range's log ([`RaftLoop::start_split_range`]) |
//! | the engine flushes | both ranges continue from the flushed state |
//!
//! **The new range needs no election.** Its first term belongs to the proposer of the split. Every
//! replica starts with its vote cast for the proposer, and the existing lease continues as the new
//! range's first lease, so a split causes no unavailability. The proposer leads the first term only
//! if it still leads the parent in the term of the split entry. No earlier incarnation of its store
//! can have led the new range, because none led that term. Each new replica follows that leader
//! from the start, in its store's current support epoch. The leader's fortification in the parent
//! therefore carries over to the new range (invariant `liveness-support`).
//!
//! **A split can start a new shard**, with the right-hand side as its lease range
//! ([`crate::lease::colocation`]). The first term then has no lease. The split instead records the
//! highest timestamp at which the keys were read, and the first lease starts above it on any store.
//!
//! **A replica that has not applied the split** still owns the new range's keys, and messages for
//! the new range wait until it has (invariant `merge-after-freeze`). If it needs truncated entries,
//! it first installs a snapshot of the left-hand side ([`crate::snapshot`]).
//!
//! **A command must be within the range's bounds at its position in the log** (invariant
//! `bounds-checked-at-apply`). If a split gets into the log ahead of a command and moves its keys,
//! every replica rejects the command. The proposer still holds its latches and resubmits it to the
//! right range. The two logs are not ordered relative to each other, so without this check log
//! replay could overwrite a newer version with an older one.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{Applier, Effects};
use cairn_kv::engine::Cf;
use cairn_kv::env::NodeId;
use cairn_kv::version::in_span;
use cairn_kv::{Error, Result, Timestamp, injected, local_keys};
use prost::Message as _;
use raft::StateRole;
use raft::eraftpb::Entry;

use super::membership::is_joint;
use super::proposals::PendingProposal;
use super::{ApplyOutcome, Replica};
use crate::RangeId;
use crate::command::{
    BOUNDED_FORMAT, LeaseGrant, REASSIGN_FORMAT, RangeDescriptor, RangeState, SPLIT_REASON_FORMAT, Split,
    SplitReason, encode_split,
};
use crate::lease::colocation::is_supported;
use crate::lease::fortification::Fortification;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{IntentBlockHint, Lease, ProposeError, StoreInner, StoreTestingKnobs};
use crate::wal::range_log::{FIRST_TERM, RangeLog};

/// Range ids are allocated without coordination (invariant `descriptors-are-hints`). Each store has
/// a block of ids, and each incarnation has a sub-block of it.
const RANGE_IDS_PER_STORE: RangeId = 100_000_000_000_000;
const RANGE_IDS_PER_INCARNATION: RangeId = 1_000_000;

/// The right-hand side of an applied split, before its replica is started.
pub(crate) struct NewRange {
    pub(crate) descriptor: RangeDescriptor,
    /// The initial applied state, as written to the engine.
    pub(crate) state: RangeState,
    /// Whether the local replica leads the first term.
    is_leader: bool,
    /// The parent's [`Replica::max_commit_ts`].
    max_commit_ts: Timestamp,
}

impl Replica {
    /// Checks that the range can be split at `at`.
    fn check_split(&self, at: &Bytes, is_supported: bool) -> std::result::Result<(), ProposeError> {
        self.check_can_change_descriptor(is_supported)?;
        if !in_span(at, &self.descriptor.start, &self.descriptor.end) || *at == self.descriptor.start {
            // The caller looks up the range again.
            return Err(ProposeError::RangeKeyMismatch(Box::default()));
        }
        Ok(())
    }

    /// Checks that this replica holds a supported lease and has no other descriptor change in
    /// progress.
    pub(super) fn check_can_change_descriptor(
        &self,
        is_supported: bool,
    ) -> std::result::Result<(), ProposeError> {
        let refusal = |what: &str| Err(ProposeError::Unavailable(format!("range {}: {what}", self.range)));
        if self.lease().is_none() || !is_supported {
            return refusal("it has no lease here");
        }
        if is_joint(&self.descriptor) || self.raw.raft.has_pending_conf() {
            return refusal("its replicas are about to change");
        }
        if self.is_changing_descriptor() {
            // The caller looks up the range again.
            return Err(ProposeError::RangeKeyMismatch(Box::default()));
        }
        Ok(())
    }

    /// Proposes a split at `at`, with `range` as the id of the right-hand side. If `served` is set,
    /// that side starts a new shard, and its keys were read up to that timestamp.
    fn propose_split(
        &mut self,
        (at, split_reason, blocks_from): (Bytes, SplitReason, Bytes),
        range: RangeId,
        served: Option<Timestamp>,
        reply: Reply,
    ) {
        let (generation, format) =
            (self.descriptor.generation + 1, self.descriptor.format.max(BOUNDED_FORMAT));
        let before = RangeDescriptor { format, generation, ..(*self.descriptor).clone() };
        let mut right = RangeDescriptor {
            range,
            start: at.clone(),
            split_reason: split_reason as i32,
            lease_spans: None,
            ..before.clone()
        };
        if let Some(served) = served {
            (right.format, right.shard, right.reassigned_at) = (REASSIGN_FORMAT, range, served.0);
        }
        if split_reason != SplitReason::Manual {
            right.format = right.format.max(SPLIT_REASON_FORMAT);
        }
        let start = served.map_or(self.state.lease_start, |served| served.0);
        let lease = LeaseGrant { sequence: 1, holder: self.id, start };
        let split =
            Split { left: RangeDescriptor { end: at, ..before }, right, lease: Some(lease), blocks_from };
        self.propose_descriptor_change(|sequence, index| encode_split(sequence, index, &split), reply);
    }

    /// Proposes a split, merge or descriptor update. `encode` receives the lease sequence number
    /// and lease index. Returns the entry's index and term, or `None` if raft-rs rejected it.
    pub(super) fn propose_descriptor_change(
        &mut self,
        encode: impl FnOnce(u64, u64) -> Vec<u8>,
        reply: Reply,
    ) -> Option<(u64, u64)> {
        // Commands evaluated earlier have lower lease indexes and must enter the log first.
        self.step_queued();
        self.proposals.last_lease_index += 1;
        let data = encode(self.state.lease_sequence, self.proposals.last_lease_index);
        let (index, term) = (self.raw.raft.raft_log.last_index() + 1, self.raw.raft.term);
        if let Err(error) = self.step_proposal(vec![Entry { data, ..Entry::default() }]) {
            let reason = format!("range {} rejected the descriptor change: {error}", self.range);
            reply.send(Err(ProposeError::Unavailable(reason)));
            return None;
        }
        self.proposals.descriptor_change_index = index;
        self.proposals.pending.push_back(PendingProposal { index, term, effects: Effects::default(), reply });
        Some((index, term))
    }

    /// Returns whether a split, merge or descriptor update is in flight, including a merge that
    /// absorbs this range.
    pub(super) fn is_changing_descriptor(&self) -> bool {
        self.proposals.descriptor_change_index > self.state.index || self.is_frozen
    }

    /// Returns whether all keys of a command are within the applied bounds.
    pub(super) fn contains_keys_of(&self, effects: &Effects) -> Result<bool> {
        let RangeDescriptor { start, end, .. } = &*self.descriptor;
        Ok(injected!(self.faults, cross_splits) || effects.is_within(start, end)?)
    }

    /// Applies a split from an entry of `term`.
    pub(super) fn apply_split(
        &mut self,
        split: Split,
        term: u64,
        applier: &mut Applier<'_>,
    ) -> Result<ApplyOutcome> {
        let Split { left, right, lease, blocks_from } = split;
        if left.generation != self.descriptor.generation + 1 {
            return Ok(ApplyOutcome::Rejected);
        }
        if !self.is_member() {
            // This replica is about to be removed with all of its data.
            return Ok(ApplyOutcome::NoOp);
        }
        // Divide intent blocks, so that each side can resolve its own intents.
        applier.split_blocks((&left.start).max(&blocks_from), &right.start)?;
        applier.copy_thresholds(&left.start, &right.start)?;
        let state = RangeState::after_split(lease);
        let batch = applier.batch();
        for descriptor in [&left, &right] {
            let key = local_keys::range_descriptor(&descriptor.start);
            batch.put(Cf::Local, key, descriptor.encode_to_vec());
        }
        batch.put(Cf::Local, local_keys::range_state(right.range), state.encode_to_vec());
        let is_leader = state.lease_holder == self.id && self.is_leader() && self.raw.raft.term == term;
        self.set_descriptor(left);
        self.cancel_snapshots();
        self.new_ranges.push(NewRange {
            descriptor: right,
            state,
            is_leader,
            max_commit_ts: self.max_commit_ts(),
        });
        Ok(ApplyOutcome::DescriptorChanged)
    }

    /// Takes the ranges created by splits since the previous call.
    pub(crate) fn take_new_ranges(&mut self) -> Vec<NewRange> {
        std::mem::take(&mut self.new_ranges)
    }

    /// Creates the replica on `store` for the right-hand side of a split. `log` is its existing
    /// log, if any.
    pub(crate) fn from_split(
        new_range: &NewRange,
        store: u64,
        log: RangeLog,
        faults: StoreTestingKnobs,
    ) -> Result<Replica> {
        let NewRange { descriptor, state, .. } = new_range;
        let found = descriptor.replicas.iter().find(|replica| replica.store == store);
        let Some(replica) = found else {
            let range = descriptor.range;
            return Err(Error::Corruption(format!(
                "range {range} was created by a split but has no replica on this store"
            )));
        };
        let mut replica = Replica::new(descriptor, store, replica.replica, *state, log, faults)?;
        replica.mvcc_info.inherited_commit_ts = new_range.max_commit_ts;
        Ok(replica)
    }

    /// Makes this replica the leader of the first term, inheriting the fortification of the parent
    /// replica `of`.
    fn lead_first_term(&mut self, of: &Replica, liveness: &StoreLiveness) {
        // Act as if elected. No replica can vote for another candidate in this term.
        self.raw.raft.state = StateRole::Candidate;
        self.raw.raft.become_leader();
        self.raw.raft.bcast_append();
        let parent_leadership = of.leadership.as_ref().filter(|_| !of.has_started_transfer());
        let fortification = match parent_leadership {
            Some((_, parent_leadership)) => {
                parent_leadership.with_voters(self.voters.clone(), self.peers.values().copied(), liveness)
            }
            None => Fortification::new(self.store, self.voters.clone(), liveness),
        };
        self.leadership = Some((FIRST_TERM, Arc::new(fortification)));
    }

    /// Follows the leader of the first term without waiting for a message from it.
    fn follow_first_leader(&mut self, liveness: &StoreLiveness, now: ClockReading) {
        if let Some(leader) = self.store_of(self.state.lease_holder) {
            self.on_leader_message(leader, FIRST_TERM, liveness, now);
        }
    }
}

impl RaftLoop {
    /// Allocates an unused range id, or returns `None` if this incarnation has exhausted its block.
    ///
    /// Each incarnation has its own block because it may not know about ranges that earlier
    /// incarnations created in shards now led elsewhere. A single-node store always has the same
    /// incarnation, but it also has all ranges.
    fn allocate_range_id(&mut self, inner: &StoreInner) -> Option<RangeId> {
        let incarnation = inner.cluster.liveness.read().incarnation();
        let first = inner.identity.store * RANGE_IDS_PER_STORE + incarnation * RANGE_IDS_PER_INCARNATION;
        let block_end = first + RANGE_IDS_PER_INCARNATION;
        let known = self.replicas.range(first..block_end).next_back().map(|(range, _)| *range);
        let merged = self.merged_into.range(first..block_end).next_back().map(|(range, _)| *range);
        let last = known.max(merged).unwrap_or(first);
        self.last_range = self.last_range.max(last) + 1;
        Some(self.last_range).filter(|range| *range < block_end)
    }

    /// Proposes a split at `at`. If a lease is given, the right-hand side starts a new shard and
    /// that shard lease ends.
    pub(crate) fn split(
        &mut self,
        inner: &StoreInner,
        (range, at, split_reason, new_shard): (RangeId, Bytes, SplitReason, Option<Lease>),
        blocks: Option<IntentBlockHint>,
        reply: Reply,
        now: Timestamp,
    ) {
        let checked = match self.touch(range) {
            Some(replica) => {
                let is_supported = is_supported(inner, replica, now);
                replica.check_split(&at, is_supported)
            }
            // The range was merged away. The caller looks it up again.
            None => Err(ProposeError::RangeKeyMismatch(Box::default())),
        };
        let checked = checked
            .and_then(|()| self.check_shard_lease(inner, range, now).map_err(ProposeError::Unavailable));
        if let Err(refusal) = checked {
            return reply.send(Err(refusal));
        }
        // Allocate only after the checks, because a rejected caller may retry very often.
        let Some(new_range) = self.allocate_range_id(inner) else {
            let reason = "this node has run out of range ids: restart it to create more ranges";
            return reply.send(Err(ProposeError::Unavailable(reason.into())));
        };
        let lease_range = self.lease_range_of(range).and_then(|lease_range| self.replicas.get(&lease_range));
        let blocks = blocks.filter(|blocks| lease_range.and_then(Replica::shard_lease) == Some(blocks.lease));
        let split_point = (at, split_reason, blocks.map(|blocks| blocks.key).unwrap_or_default());
        // End the lease first, because a shard's keys must not change during a lease.
        let served = new_shard.map(|lease| self.end_shard_lease(inner, range, lease, now)).transpose();
        match (served, self.touch(range)) {
            (Ok(served), Some(replica)) => replica.propose_split(split_point, new_range, served, reply),
            (Err(refusal), _) => reply.send(Err(refusal)),
            (Ok(_), None) => unreachable!("the replica was checked above"),
        }
    }

    /// Starts the replica of a range that was split from `of`. During recovery, its log may already
    /// exist.
    pub(crate) fn start_split_range(
        &mut self,
        inner: &StoreInner,
        of: RangeId,
        new_range: &NewRange,
    ) -> Result<()> {
        let range = new_range.descriptor.range;
        let known = self.uninitialized.remove(&range);
        let is_new = known.is_none();
        let log = known.unwrap_or_else(|| RangeLog::new(range, Arc::clone(self.log.live())));
        let mut replica = Replica::from_split(new_range, inner.identity.store, log, inner.config.faults)?;
        {
            let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
            let parent = self.replicas.get(&of).expect("the parent replica exists");
            if new_range.is_leader && is_new {
                replica.lead_first_term(parent, &liveness);
            } else if replica.is_only_voter() {
                replica.campaign()?;
            } else if is_new {
                replica.follow_first_leader(&liveness, now);
            }
            replica.sync_leadership(&liveness);
        }
        if let Some(closed) = inner.closed_timestamps.get(of) {
            // The parent's closed timestamp carries over, because it covers only entries before the
            // split.
            inner.closed_timestamps.close(range, closed.ts);
        }
        self.replicas.insert(range, replica);
        self.register_replica(range);
        let deferred = self.deferred.extract_if((range, 0)..=(range, NodeId::MAX), |_, _| true);
        self.unrouted.extend(deferred.map(|(_, inbound)| inbound));
        self.leadership_changed(inner, range);
        let parent = self.touch(of).expect("the parent replica exists");
        // Followers must learn that the split is committed before they can accept messages for the
        // new range.
        parent.raw.raft.ping();
        let state = parent.raw.raft.hard_state();
        parent.raw.mut_store().set_hard_state(state);
        self.split_parents.push(of);
        Ok(())
    }
}
