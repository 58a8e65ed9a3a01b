//! Descriptor updates that leave the range's bounds and replicas unchanged.
//!
//! A split sets the initial [`SplitReason`]. A later entry in the range's own log can change it, as
//! well as the range's shard or lease spans.

use cairn_kv::effects::Applier;
use cairn_kv::engine::Cf;
use cairn_kv::{Timestamp, local_keys};
use prost::Message as _;

use super::{ApplyOutcome, Replica};
use crate::RangeId;
use crate::command::{
    DescriptorUpdate, REASSIGN_FORMAT, RangeDescriptor, SPLIT_REASON_FORMAT, SplitReason,
    encode_descriptor_update,
};
use crate::lease::colocation::is_supported;
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{ProposeError, StoreInner};

impl Replica {
    /// Applies a new split reason, and any change of shard or lease spans ([`super::reassign`]).
    pub(super) fn apply_descriptor_update(
        &mut self,
        update: DescriptorUpdate,
        applier: &mut Applier<'_>,
    ) -> ApplyOutcome {
        let DescriptorUpdate { split_reason, shard, reassigned_at, lease_spans } = update;
        let before = (*self.descriptor).clone();
        let (format, generation) = (before.format.max(SPLIT_REASON_FORMAT), before.generation + 1);
        let mut updated = RangeDescriptor { format, generation, split_reason, ..before };
        if shard != 0 {
            updated = RangeDescriptor {
                format: REASSIGN_FORMAT,
                shard,
                reassigned_at,
                lease_spans: None,
                ..updated
            };
        } else if lease_spans.is_some() {
            updated = RangeDescriptor { format: REASSIGN_FORMAT, lease_spans, ..updated };
        }
        applier.batch().put(Cf::Local, local_keys::range_descriptor(&updated.start), updated.encode_to_vec());
        self.set_descriptor(updated);
        if shard == 0 { ApplyOutcome::DescriptorChanged } else { ApplyOutcome::ShardChanged }
    }
}

impl RaftLoop {
    /// Proposes a new split reason for a range.
    pub(crate) fn set_split_reason(
        &mut self,
        inner: &StoreInner,
        (range, split_reason): (RangeId, SplitReason),
        reply: Reply,
        now: Timestamp,
    ) {
        let checked = self.check_shard_lease(inner, range, now).map_err(ProposeError::Unavailable);
        let Some(replica) = self.touch(range) else {
            // The caller looks up the range again.
            return reply.send(Err(ProposeError::RangeKeyMismatch(Box::default())));
        };
        match checked.and_then(|()| replica.check_can_change_descriptor(is_supported(inner, replica, now))) {
            Ok(()) => {
                let update =
                    DescriptorUpdate { split_reason: split_reason as i32, ..DescriptorUpdate::default() };
                replica.propose_descriptor_change(
                    |sequence, index| encode_descriptor_update(sequence, index, &update),
                    reply,
                );
            }
            Err(refusal) => reply.send(Err(refusal)),
        }
    }
}
