//! Decides shard merges (invariant `merge-after-freeze`). [`super::merge`] applies them.
//!
//! A *target* shard absorbs a *source* shard that has its replicas on the same stores:
//!
//! 1. A store that holds both leases gives up that of the source, and proposes a freeze in the
//!    source's log. The freeze names the target and the generation of its descriptor. A frozen
//!    shard elects leaders but has no lease, so it serves nothing and its data and replicas cannot
//!    change.
//! 2. The target's leaseholder decides. If it also leads the source and all replicas of the source
//!    have the freeze, it gives up its lease and proposes the merge. If that does not become
//!    possible soon, it proposes an update that only increments the generation.
//! 3. If the merge was aborted, the source's leader takes a new lease, which ends the freeze.
//!
//! **Only the target's log decides.** The merge applies only at the generation that the freeze
//! names, and a descriptor lists every shard that it has absorbed. Any later descriptor of the
//! target therefore shows the outcome, even to a store that skipped the deciding entry with a
//! snapshot. The source never resumes on a timeout, because the merge may be in the target's log.
//!
//! Steps 2 and 3 depend only on replicated state, so whichever stores lead after a failure complete
//! them. `txn/tests/models/shard_merge.rs` is a model of this protocol.

use cairn_kv::Timestamp;
use cairn_kv::env::NodeId;

use super::Replica;
use crate::command::{
    DescriptorUpdate, Freeze, Merge, Predecessor, ShardDescriptor, encode_descriptor_update, encode_freeze,
    encode_merge,
};
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{Lease, ProposeError, ShardId, StoreInner};

/// How long the target's leaseholder waits for the slowest replica to log a freeze. The source is
/// unavailable meanwhile.
const ABORT_AFTER_NANOS: u64 = 300_000_000;

/// How long the leader of a frozen shard waits for the outcome before it lets another store lead.
/// Its own replica of the target may be cut off or removed, but a quorum learns the outcome.
const TRANSFER_AFTER_NANOS: u64 = 1_000_000_000;

impl Replica {
    /// Returns the freeze that this replica has applied, unless a lease has followed it.
    pub(crate) fn freeze(&self) -> Option<Freeze> {
        self.state.freeze
    }

    /// On a leader, returns a store whose replica is not known to have the log up to `index`.
    fn store_lacking(&self, index: u64) -> Option<NodeId> {
        let lacks = |replica: u64| self.raw.raft.prs().get(replica).is_none_or(|of| of.matched < index);
        self.peers.iter().find(|(replica, _)| lacks(**replica)).map(|(_, store)| *store)
    }
}

impl RaftLoop {
    /// Ends `lease` and proposes to freeze its shard for a merge into `target`.
    pub(crate) fn freeze(
        &mut self,
        inner: &StoreInner,
        (source, lease): (ShardId, Lease),
        target: ShardId,
        reply: Reply,
        now: Timestamp,
    ) {
        if let Err(refusal) = self.check_can_merge(inner, (source, lease), target, now) {
            return reply.send(Err(refusal));
        }
        let _promises = match inner.promises.exclude(source, inner.hlc.reading()) {
            Ok(guard) => guard,
            Err(reason) => return reply.send(Err(ProposeError::Unavailable(reason))),
        };
        let target_generation = self.replicas[&target].descriptor.generation;
        let freeze = Freeze { target, target_generation, served: self.end_lease(inner, source).0 };
        let replica = self.touch(source).expect("the leaseholder has a replica");
        replica.propose_descriptor_change(encode_freeze(&freeze), reply);
    }

    fn check_can_merge(
        &mut self,
        inner: &StoreInner,
        (source, lease): (ShardId, Lease),
        target: ShardId,
        now: Timestamp,
    ) -> Result<(), ProposeError> {
        let refusal = |what: &str| {
            Err(ProposeError::Unavailable(format!("cannot merge shard {source} into shard {target}: {what}")))
        };
        let Some(target_lease) = self.replicas.get(&target).and_then(Replica::lease) else {
            return refusal("this node does not hold both leases");
        };
        for (shard, lease) in [(source, lease), (target, target_lease)] {
            let replica = self.leased_replica(inner, shard, lease, now)?;
            replica.check_stable_descriptor()?;
            // Safety needs every replica to exist ([`RaftLoop::handle_merge_notice`]). The other
            // conditions avoid a freeze that would only time out.
            let is_behind = |(id, store): &(&u64, &NodeId)| {
                !replica.is_caught_up(**id)
                    || inner.cluster.is_unresponsive(**store, &*inner.env.clock)
                    || inner.cluster.liveness.read().disk_of(**store).is_some_and(|disk| disk.is_exhausted())
            };
            let behind = replica.peers.iter().find(is_behind).map(|(_, store)| *store);
            if let Some(store) = replica.store_lacking(1).or(behind) {
                return refusal(&format!("the replica on node {store} is behind"));
            }
            if self.markers.contains_key(&shard) {
                // Start a flush, because an idle store would never trigger one.
                inner.flush_in_background();
                return refusal("a snapshot is not flushed yet");
            }
        }
        let (source, target) = (&self.replicas[&source].descriptor, &self.replicas[&target].descriptor);
        // This also prevents two frozen shards from waiting for each other.
        if source.start <= target.start {
            return refusal("the target must start first");
        }
        if source.members() != target.members() {
            return refusal("they do not have their replicas on the same nodes");
        }
        target.check_growth(&target.merge(source))
    }

    /// Returns whether a replica must not take a lease, because it is frozen and this store does
    /// not know that the merge was aborted.
    pub(crate) fn must_stay_frozen(&self, replica: &Replica) -> bool {
        let Some(freeze) = replica.freeze().filter(|_| !injected!(replica.faults, merge_unfrozen)) else {
            return false;
        };
        let target = self.replicas.get(&freeze.target).map(|target| &*target.descriptor);
        let target =
            target.or_else(|| self.tombstones.get(&freeze.target).map(|removed| &removed.descriptor));
        let is_decided = self.merged_into.contains_key(&freeze.target)
            || target.is_some_and(|target| target.generation > freeze.target_generation);
        // The descriptor that shows the decision has also added its merges to `merged_into`.
        !is_decided || self.merged_into.contains_key(&replica.shard)
    }

    /// Takes the next step for each frozen replica. Returns false if there was nothing to do.
    pub(crate) fn advance_freezes(&mut self, inner: &StoreInner) -> bool {
        let mut any = false;
        for (source, since) in std::mem::take(&mut self.frozen) {
            let Some(freeze) = self.replicas.get(&source).and_then(Replica::freeze) else { continue };
            inner.cluster.wake_ticker();
            let now = inner.env.clock.monotonic_nanos();
            let mut since = since.unwrap_or(now);
            let round_trip = self.replicas[&source].round_trip_nanos(&inner.cluster.liveness.read());
            any |= self.decide_merge(inner, source, freeze, now >= since + ABORT_AFTER_NANOS + round_trip);
            let replica = &self.replicas[&source];
            if now >= since + TRANSFER_AFTER_NANOS && replica.is_leader() && self.must_stay_frozen(replica) {
                let random = inner.env.rng.next_u64() as usize % replica.peers.len().max(1);
                let to = replica.peers().nth(random);
                any |= to.is_some_and(|to| self.transfer_leadership(inner, source, to).is_ok());
                since = now;
            }
            self.frozen.insert(source, Some(since));
        }
        any
    }

    /// Proposes the merge or its abort, if this store holds the target's lease and the outcome is
    /// open. Returns whether it proposed either.
    fn decide_merge(
        &mut self,
        inner: &StoreInner,
        source: ShardId,
        freeze: Freeze,
        is_overdue: bool,
    ) -> bool {
        let Freeze { target, target_generation, served } = freeze;
        let can_decide = |replica: &&Replica| {
            replica.descriptor.generation == target_generation
                && replica.lease().is_some()
                && replica.check_stable_descriptor().is_ok()
        };
        let Some(absorbing) = self.replicas.get(&target).filter(can_decide) else { return false };
        let frozen = &self.replicas[&source];
        let (index, term) = (frozen.state.index, frozen.state.term);
        let payload = if frozen.is_leader()
            && frozen.store_lacking(index).is_none()
            && let Ok(_promises) = inner.promises.exclude(target, inner.hlc.reading())
        {
            let first_lease_after_merge = absorbing.state.lease_sequence + 1;
            let merged = absorbing.descriptor.merge(&frozen.descriptor);
            let lease = frozen.state.lease_sequence;
            let predecessor = Some(Predecessor { shard: source, lease, successor: first_lease_after_merge });
            let reassigned_at = self.end_lease(inner, target).0.max(served);
            let merged = ShardDescriptor { reassigned_at, first_lease_after_merge, predecessor, ..merged };
            encode_merge(&Merge { merged, source, index, term, target_generation })
        } else if is_overdue || !frozen.is_leader() {
            tracing::info!(source, into = target, "aborted a shard merge");
            encode_descriptor_update(&DescriptorUpdate { boundary: None })
        } else {
            return false;
        };
        let replica = self.touch(target).expect("the leaseholder has a replica");
        replica.propose_descriptor_change(payload, Reply::new(Default::default()));
        true
    }
}
