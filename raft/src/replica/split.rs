//! Shard splits.
//! A split is an entry in the parent shard's log that moves some of its ranges to a new shard. Each
//! store creates the new replica, with its own log, when it applies the entry. The proposer gives
//! up its lease first, so no later command in the parent's log touches the moved keys (invariant
//! `keys-fixed-per-lease`). The entry records the highest timestamp at which they were read, and
//! the new shard's first lease starts above it on any store.
//!
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | a quorum syncs the split entry | the next leader applies it |
//! | the entry is applied: one batch holds both descriptors, the new shard's initial state and the applied index | the batch is lost; recovery applies the entry again |
//! | the new replica starts | same; it starts again |
//! | the parent's commit index is logged, before any log item of the new shard | recovery applies the split immediately and attaches the new shard's log ([`RaftLoop::start_split_shard`]) |
//! | the engine flushes | both shards continue from the flushed state |
//!
//! **The new shard needs no election.** Its first term belongs to the proposer of the split. Every
//! replica starts with its vote cast for the proposer. The proposer leads the first term only
//! if it still leads the parent in the term of the split entry. No earlier incarnation of its store
//! can have led the new shard, because none led that term. Each new replica follows that leader
//! from the start, in its store's current support epoch. The leader's fortification in the parent
//! therefore carries over to the new shard (invariant `liveness-support`).
//!
//! **A replica that has not applied the split** still owns the new shard's keys, and messages for
//! the new shard wait until it has (invariant `merge-after-freeze`). If it needs truncated entries,
//! it first installs a snapshot of the parent ([`crate::snapshot`]).

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::Applier;
use cairn_kv::engine::Cf;
use cairn_kv::env::NodeId;
use cairn_kv::{Error, Result, Timestamp, local_keys};
use prost::Message as _;
use raft::StateRole;

use super::{ApplyOutcome, Replica};
use crate::ShardId;
use crate::command::{
    BoundaryChange, Predecessor, ShardDescriptor, ShardState, Split, SplitReason, encode_split,
};
use crate::lease::fortification::Fortification;
use crate::liveness::{ClockReading, StoreLiveness};
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{Lease, ProposeError, StoreInner, StoreTestingKnobs};
use crate::wal::shard_log::{FIRST_TERM, ShardLog};

/// A request to move keys to a new shard.
pub(crate) struct SplitRequest {
    /// The ranges that start in these spans move. Ascending and not empty.
    pub(crate) spans: Vec<(Bytes, Bytes)>,
    /// The reason for the new shard's start, unless a manual split is there already.
    pub(crate) split_reason: SplitReason,
}

/// A shard created by an applied split, before its replica is started.
pub(crate) struct NewShard {
    pub(crate) descriptor: ShardDescriptor,
    /// The initial applied state, as written to the engine.
    pub(crate) state: ShardState,
    /// Whether the local replica leads the first term.
    is_leader: bool,
    /// The parent's [`Replica::max_commit_ts`].
    max_commit_ts: Timestamp,
}

impl Replica {
    /// Applies a split from an entry of `term`.
    pub(super) fn apply_split(
        &mut self,
        split: Split,
        term: u64,
        applier: &mut Applier<'_>,
    ) -> Result<ApplyOutcome> {
        let state = ShardState::after_split(&split);
        let Split { parent, child, .. } = split;
        if parent.generation <= self.descriptor.generation {
            return Ok(ApplyOutcome::Rejected);
        }
        if !self.is_member() {
            // This replica is about to be removed with all of its data.
            return Ok(ApplyOutcome::NoOp);
        }
        // Divide intent blocks, so that each side can resolve its own intents.
        for (start, end) in child.spans() {
            applier.split_blocks(&parent.start, &start)?;
            applier.split_blocks(&start, &end)?;
        }
        applier.copy_thresholds(&parent.start, &child.start)?;
        let batch = applier.batch();
        batch.put(Cf::Local, local_keys::shard_descriptor(&child.start), child.encode_to_vec());
        batch.put(Cf::Local, local_keys::shard_state(child.shard), state.encode_to_vec());
        let is_leader = state.lease_holder == self.id && self.is_leader() && self.raw.raft.term == term;
        self.set_descriptor(parent, applier);
        self.cancel_snapshots();
        self.new_shards.push(NewShard {
            descriptor: child,
            state,
            is_leader,
            max_commit_ts: self.max_commit_ts(),
        });
        Ok(ApplyOutcome::DescriptorChanged)
    }

    /// Takes the shards created by splits since the previous call.
    pub(crate) fn take_new_shards(&mut self) -> Vec<NewShard> {
        std::mem::take(&mut self.new_shards)
    }

    /// Creates the replica on `store` for a shard created by a split. `log` is its existing
    /// log, if any.
    pub(crate) fn from_split(
        new_shard: &NewShard,
        store: u64,
        log: ShardLog,
        faults: StoreTestingKnobs,
    ) -> Result<Replica> {
        let NewShard { descriptor, state, .. } = new_shard;
        let found = descriptor.replicas.iter().find(|replica| replica.store == store);
        let Some(replica) = found else {
            let shard = descriptor.shard;
            return Err(Error::Corruption(format!(
                "shard {shard} was created by a split but has no replica on this store"
            )));
        };
        let mut replica = Replica::new(descriptor, store, replica.replica, *state, log, faults)?;
        replica.mvcc_info.inherited_commit_ts = new_shard.max_commit_ts;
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
    /// Ends `lease` and proposes a split of its shard.
    pub(crate) fn split(
        &mut self,
        inner: &StoreInner,
        (shard, lease): (ShardId, Lease),
        request: &SplitRequest,
        reply: Reply,
        now: Timestamp,
    ) {
        let (parent, mut child) = match self.plan_split(inner, (shard, lease), request, now) {
            Ok(descriptors) => descriptors,
            Err(refusal) => return reply.send(Err(refusal)),
        };
        let _promises = match inner.promises.exclude(shard, inner.hlc.reading()) {
            Ok(guard) => guard,
            Err(reason) => return reply.send(Err(ProposeError::Unavailable(reason))),
        };
        let keeps_lease = injected!(inner.config.faults, keep_lease_at_shard_split);
        child.reassigned_at = if keeps_lease { now } else { self.end_lease(inner, shard) }.0;
        // The new shard is created with lease 1, under which nothing is served.
        child.predecessor = Some(Predecessor { shard, lease: lease.sequence, successor: 2 });
        let replica = self.touch(shard).expect("the leaseholder has a replica");
        let split = Split { parent, child, leader: replica.id };
        replica.propose_descriptor_change(encode_split(&split), reply);
    }

    fn plan_split(
        &mut self,
        inner: &StoreInner,
        (shard, lease): (ShardId, Lease),
        SplitRequest { spans, split_reason }: &SplitRequest,
        now: Timestamp,
    ) -> Result<(ShardDescriptor, ShardDescriptor), ProposeError> {
        let replica = self.leased_replica(inner, shard, lease, now)?;
        replica.check_stable_descriptor()?;
        let (before, (start, _)) = (Arc::clone(&replica.descriptor), &spans[0]);
        let is_manual = before
            .ranges
            .iter()
            .any(|range| range.start == *start && range.split_reason() == SplitReason::Manual);
        let reason = if is_manual { SplitReason::Manual } else { *split_reason };
        let id = self.allocate_id(inner)?;
        let boundary = BoundaryChange { key: start.clone(), split_reason: Some(reason.into()), range: id };
        let split = before.with_boundary(&boundary).and_then(|divided| divided.split(spans, id));
        let Some((parent, child)) = split else {
            return Err(ProposeError::Unavailable(format!("shard {shard} cannot be split at this key")));
        };
        before.check_growth(&parent)?;
        before.check_growth(&child)?;
        Ok((parent, child))
    }

    /// Starts the replica of a shard that was split from `of`. During recovery, its log may already
    /// exist.
    pub(crate) fn start_split_shard(
        &mut self,
        inner: &StoreInner,
        of: ShardId,
        new_shard: &NewShard,
    ) -> Result<()> {
        let shard = new_shard.descriptor.shard;
        let known = self.uninitialized.remove(&shard);
        let is_new = known.is_none();
        let log = known.unwrap_or_else(|| ShardLog::new(shard, Arc::clone(self.log.live())));
        let mut replica = Replica::from_split(new_shard, inner.identity.store, log, inner.config.faults)?;
        {
            let (liveness, now) = (inner.cluster.liveness.read(), inner.read_clocks());
            let parent = self.replicas.get(&of).expect("the parent replica exists");
            if new_shard.is_leader && is_new {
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
            inner.closed_timestamps.close(shard, closed.ts);
        }
        self.replicas.insert(shard, replica);
        self.register_replica(shard);
        let deferred = self.deferred.extract_if((shard, 0)..=(shard, NodeId::MAX), |_, _| true);
        self.unrouted.extend(deferred.map(|(_, inbound)| inbound));
        self.leadership_changed(inner, shard);
        let parent = self.touch(of).expect("the parent replica exists");
        // Followers must learn that the split is committed before they can accept messages for the
        // new shard.
        parent.raw.raft.ping();
        let state = parent.raw.raft.hard_state();
        parent.raw.mut_store().set_hard_state(state);
        self.split_parents.push(of);
        Ok(())
    }
}
