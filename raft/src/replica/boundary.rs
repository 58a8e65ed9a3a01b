//! Splits and merges of ranges within a shard.
//!
//! Each is one log entry that edits the shard's descriptor. The shard keeps its keys, so the lease,
//! commands in flight and snapshots are unaffected.

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::effects::Applier;

use super::{ApplyOutcome, Replica};
use crate::command::{BoundaryChange, DescriptorUpdate, SplitReason, encode_descriptor_update};
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{Applied, Lease, ProposeError, RangeId, ShardId, StoreInner};

/// Range and shard ids are allocated without coordination (invariant `descriptors-are-hints`). Each
/// store has a block of ids, and each incarnation has a sub-block of it.
const IDS_PER_STORE: RangeId = 100_000_000_000_000;
const IDS_PER_INCARNATION: RangeId = 1_000_000;

/// What to do with the range boundary at a key.
#[derive(Clone, Copy)]
pub(crate) enum BoundaryRequest {
    /// Create it. An existing boundary keeps its reason, unless the new one is manual.
    Add(SplitReason),
    /// Change its reason, if it exists.
    SetReason(SplitReason),
    /// Remove it, if it exists. Only a manual request removes a manual split.
    Remove { is_manual: bool },
}

impl Replica {
    pub(super) fn apply_descriptor_update(
        &mut self,
        update: &DescriptorUpdate,
        applier: &mut Applier<'_>,
    ) -> ApplyOutcome {
        if !self.is_member() {
            // A removed replica skips splits, so the result could be a descriptor that never
            // existed.
            return ApplyOutcome::NoOp;
        }
        let updated = match &update.boundary {
            Some(change) => self.descriptor.with_boundary(change),
            None => Some(self.descriptor.next_generation()),
        };
        let Some(updated) = updated else { return ApplyOutcome::Rejected };
        self.set_descriptor(updated, applier);
        ApplyOutcome::DescriptorChanged
    }
}

impl RaftLoop {
    /// Proposes the change that `request` needs at `key`, if any.
    pub(crate) fn change_boundary(
        &mut self,
        inner: &StoreInner,
        (shard, lease): (ShardId, Lease),
        (key, request): (Bytes, BoundaryRequest),
        reply: Reply,
        now: Timestamp,
    ) {
        match self.plan_boundary(inner, (shard, lease), (key, request), now) {
            Ok(None) => reply.send(Ok(Applied { index: 0 })),
            Ok(boundary) => {
                let replica = self.touch(shard).expect("the leaseholder has a replica");
                replica.propose_descriptor_change(
                    encode_descriptor_update(&DescriptorUpdate { boundary }),
                    reply,
                );
            }
            Err(refusal) => reply.send(Err(refusal)),
        }
    }

    fn plan_boundary(
        &mut self,
        inner: &StoreInner,
        (shard, lease): (ShardId, Lease),
        (key, request): (Bytes, BoundaryRequest),
        now: Timestamp,
    ) -> Result<Option<BoundaryChange>, ProposeError> {
        let refusal = |what: &str| Err(ProposeError::Unavailable(format!("shard {shard}: {what}")));
        let replica = self.leased_replica(inner, shard, lease, now)?;
        let Some(at) = replica.descriptor.position(&key) else { return refusal("it does not own the key") };
        let ranges = &replica.descriptor.ranges;
        let current = (ranges[at].start == key).then(|| ranges[at].split_reason());
        let wanted = match (request, current) {
            (BoundaryRequest::Add(reason), None)
            | (
                BoundaryRequest::Add(reason @ SplitReason::Manual) | BoundaryRequest::SetReason(reason),
                Some(_),
            ) => Some(reason),
            (BoundaryRequest::Remove { is_manual: false }, Some(SplitReason::Manual)) => {
                return refusal("the range starts at a manual split");
            }
            (BoundaryRequest::Remove { .. }, Some(_)) if !key.is_empty() => {
                if at == 0 || ranges[at - 1].end != key {
                    return refusal("the preceding range belongs to another shard");
                }
                None
            }
            _ => current,
        };
        if wanted == current {
            return Ok(None);
        }
        replica.check_stable_descriptor()?;
        let mut change = BoundaryChange { key, split_reason: wanted.map(i32::from), range: 0 };
        if current.is_none() {
            let divided = replica.descriptor.with_boundary(&change).expect("the shard owns the key");
            replica.descriptor.check_growth(&divided)?;
            // Allocate only after the checks, because a rejected caller may retry very often.
            change.range = self.allocate_id(inner)?;
        }
        Ok(Some(change))
    }

    /// Allocates an id for a range or shard. Fails if this incarnation has exhausted its block.
    ///
    /// Each incarnation has its own block because it may not know what earlier incarnations created
    /// in shards now led elsewhere. A single-node store always has the same incarnation, but it
    /// also has all ranges, and creates no shards.
    pub(super) fn allocate_id(&mut self, inner: &StoreInner) -> Result<RangeId, ProposeError> {
        let incarnation = inner.cluster.liveness.read().incarnation();
        let first = inner.identity.store * IDS_PER_STORE + incarnation * IDS_PER_INCARNATION;
        let block = first..first + IDS_PER_INCARNATION;
        let highest = inner.ranges().iter().map(|range| range.range).filter(|id| block.contains(id)).max();
        self.last_id = self.last_id.max(highest.unwrap_or(first)) + 1;
        if !block.contains(&self.last_id) {
            let reason = "this node has run out of range ids: restart it to create more ranges";
            return Err(ProposeError::Unavailable(reason.into()));
        }
        Ok(self.last_id)
    }
}
