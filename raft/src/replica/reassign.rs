//! Shard reassignment: moves a range to another shard ([`crate::lease::colocation`]), which also
//! creates and dissolves shards.
//!
//! The move is an entry in the range's own log, so the holder of the range's lease always knows its
//! shard. The range either becomes the lease range of a new shard or joins a lease range that
//! starts before it. A lease range moves last, which dissolves its shard. Ranges move
//! independently, and every range has a shard at every intermediate step.
//!
//! **A shard's keys change only between its leases.**
//!
//! - *The source shard.* The proposer has given up the source lease, and the entry records the
//!   highest timestamp served under it ([`RangeDescriptor::reassigned_at`]). The next leaseholder
//!   must have applied the range's whole log, so either it knows about the move or the entry never
//!   commits.
//! - *The target shard.* A store that applies the entry, or receives it in a snapshot, gives up the
//!   target lease, any proposal for it, and the range's own lease. The range's next lease starts
//!   above the recorded timestamp (invariant `liveness-support`), and the shard's lease follows
//!   that. The keys are not served in between.
//!
//! **A lease covers all keys of its predecessor, except those that have left.** The logs of two
//! ranges are not ordered relative to each other, so the lease range's next leader may not know
//! that a range has joined. It would serve the other ranges without that range's transaction
//! records, and could write to a range that is about to be merged into it. To prevent this, the
//! shard's keys are recorded as [`LeaseSpans`] in the lease range's log before the first lease that
//! covers them. A store whose descriptors are older than those spans cannot take the lease. The
//! spans also show which keys have left, so a store that knows nothing about those keys, for
//! example after a full cluster restart, can still take the lease.
//!
//! **No range is left without a lease range.** The store that moves a range also gives up the
//! target shard's lease. No new move into a shard can therefore start during one of its leases, and
//! a range whose move started earlier is no longer covered by any other shard's lease. Once the
//! leaseholder has confirmed that the other shards serve all other keys, no range is moving into
//! its shard, and its lease range may leave. A lagging store may still see such a range for a
//! while, but it serves nothing under the lease of a range that is not a lease range.
//!
//! | step | effect of a crash after this step |
//! |---|---|
//! | both leases are given up | they are reacquired for the same keys |
//! | a quorum syncs the entry | the range's next leader applies it before the source shard has a lease |
//! | the entry is applied: one batch holds the descriptor and the applied index | recovery applies it again; a store that took the target lease without knowing ends that lease when it finds out |
//! | a quorum syncs the lease spans in the lease range's log | the next leader waits until it has the new descriptors |
//! | a quorum syncs the new lease | as under any lease |

use cairn_kv::version::in_span;
use cairn_kv::{Error, Timestamp};
use raft::eraftpb::Entry;

use super::Replica;
use crate::RangeId;
use crate::command::{
    DescriptorUpdate, LeaseSpan, LeaseSpans, RangeDescriptor, SplitReason, encode_descriptor_update,
};
use crate::lease::colocation::is_supported;
use crate::store::driver::RaftLoop;
use crate::store::waiter::Reply;
use crate::store::{Lease, ProposeError, Ranges, StoreInner};

/// A request to move ranges from one shard to another.
pub(crate) struct Reassignment {
    pub(crate) ranges: Vec<RangeId>,
    /// The lease of the source shard.
    pub(crate) lease: Lease,
    /// The target lease range. A single range may name itself to start a new shard.
    pub(crate) lease_range: RangeId,
    /// The ranges' new split reason, or `None` to keep it.
    pub(crate) split_reason: Option<SplitReason>,
}

impl LeaseSpans {
    /// Returns whether `ranges` is at least as new as the descriptors that these spans were built
    /// from.
    pub(crate) fn is_reflected_in(&self, ranges: &Ranges) -> bool {
        self.spans.iter().filter(|span| span.reassigned_at != 0).all(|span| {
            let covering = ranges.covering(&span.start, &span.end);
            covering.is_some_and(|covering| {
                covering.iter().all(|range| range.reassigned_at >= span.reassigned_at)
            })
        })
    }

    /// Returns whether a descriptor that assigns its keys to this shard is stale: it shows no
    /// reassignment, yet its keys are not in these spans.
    pub(crate) fn proves_stale(&self, range: &RangeDescriptor) -> bool {
        let overlaps = |span: &LeaseSpan| {
            in_span(&range.start, &span.start, &span.end) || in_span(&span.start, &range.start, &range.end)
        };
        range.reassigned_at == 0 && !self.spans.is_empty() && !self.spans.iter().any(overlaps)
    }

    /// Returns the spans for the lease with this sequence number, which covers the given ranges in
    /// key order.
    fn next<'a>(&self, shard: impl Iterator<Item = &'a RangeDescriptor>, sequence: u64) -> LeaseSpans {
        let mut next = LeaseSpans { spans: Vec::new(), last_expanded_sequence: self.last_expanded_sequence };
        for range in shard {
            // A range is never split or merged before a lease covers it, so checking its start key
            // is enough.
            let is_listed = self.spans.iter().any(|span| in_span(&range.start, &span.start, &span.end));
            if range.reassigned_at != 0 && !is_listed {
                next.last_expanded_sequence = sequence;
            }
            match next.spans.last_mut() {
                Some(last) if last.end == range.start && last.reassigned_at == range.reassigned_at => {
                    last.end = range.end.clone()
                }
                _ => next.spans.push(LeaseSpan {
                    start: range.start.clone(),
                    end: range.end.clone(),
                    reassigned_at: range.reassigned_at,
                }),
            }
        }
        if next.spans == [LeaseSpan::default()] {
            next.spans.clear();
        }
        next
    }
}

impl Replica {
    /// Proposes new lease spans ahead of this lease range's next lease, if they have changed.
    pub(crate) fn propose_lease_spans(&mut self, ranges: &Ranges) -> Result<(), Error> {
        let before = self.descriptor.lease_spans.clone().unwrap_or_default();
        let shard = ranges.iter().filter(|range| range.lease_range() == self.range).map(|range| &**range);
        let lease_spans = before.next(shard, self.state.lease_sequence + 1);
        if lease_spans == before {
            return Ok(());
        }
        let update = DescriptorUpdate {
            split_reason: self.descriptor.split_reason,
            lease_spans: Some(lease_spans),
            ..DescriptorUpdate::default()
        };
        // The whole log is applied, so this entry can use the next lease index of the last lease,
        // even if another replica held that lease.
        let data = encode_descriptor_update(self.state.lease_sequence, self.state.lease_index + 1, &update);
        self.step_proposal(vec![Entry { data, ..Entry::default() }])
            .map_err(|e| Error::Io(format!("range {} could not propose its lease spans: {e}", self.range)))
    }
}

impl RaftLoop {
    /// Proposes moving ranges to another shard. The reply reports the outcome for the last range.
    pub(crate) fn reassign_ranges(
        &mut self,
        inner: &StoreInner,
        reassignment: &Reassignment,
        reply: Reply,
        now: Timestamp,
    ) {
        let reassigned_at = match self.end_leases_for(inner, reassignment, now) {
            Ok(reassigned_at) => reassigned_at,
            Err(refusal) => return reply.send(Err(refusal)),
        };
        let mut reply = Some(reply);
        for range in reassignment.ranges.iter().rev() {
            let replica = self.touch(*range).expect("end_leases_for checked the replica");
            let split_reason = reassignment.split_reason.unwrap_or(replica.descriptor.split_reason()) as i32;
            let update = DescriptorUpdate {
                split_reason,
                shard: reassignment.lease_range,
                reassigned_at: reassigned_at.0,
                lease_spans: None,
            };
            let reply = reply.take().unwrap_or_else(|| Reply::new(Default::default()));
            replica.propose_descriptor_change(
                |sequence, index| encode_descriptor_update(sequence, index, &update),
                reply,
            );
        }
    }

    /// Validates a reassignment and ends both shards' leases. Returns an upper bound on the
    /// timestamps served for the moving ranges.
    fn end_leases_for(
        &mut self,
        inner: &StoreInner,
        Reassignment { ranges, lease, lease_range, .. }: &Reassignment,
        now: Timestamp,
    ) -> Result<Timestamp, ProposeError> {
        let refusal = |what: &str| {
            ProposeError::Unavailable(format!("cannot move ranges to shard {lease_range}: {what}"))
        };
        let replica = |range: &RangeId| {
            self.replicas.get(range).ok_or_else(|| refusal("a range has no replica on this store"))
        };
        let first = replica(ranges.first().ok_or_else(|| refusal("no range was given"))?)?;
        let (from, target) = (first.lease_range(), replica(lease_range)?);
        let is_new = ranges[..] == [*lease_range];
        let other = if is_new {
            None
        } else {
            Some(target.shard_lease().ok_or_else(|| refusal("this store does not hold its lease"))?)
        };
        for range in ranges {
            let moving = replica(range)?;
            moving.check_can_change_descriptor(is_supported(inner, moving, now))?;
            if moving.lease_range() != from || from == *lease_range {
                return Err(refusal("the shards have changed"));
            }
            if moving.is_lease_range()
                && inner.ranges().iter().filter(|range| range.lease_range() == from).count() > 1
            {
                return Err(refusal("a lease range goes last"));
            }
            // This ensures that a lease range is never the right-hand side of a merge within its
            // shard.
            if moving.descriptor.start < target.descriptor.start {
                return Err(refusal("its lease range starts after them"));
            }
            if moving.descriptor.members() != target.descriptor.members() {
                return Err(refusal("they do not have their replicas on the same nodes"));
            }
        }
        let reassigned_at = self.end_shard_lease(inner, ranges[0], *lease, now)?;
        if let Some(other) = other {
            // Check support at the current time, so that the target's next leaseholder is sure to
            // find the source lease ended.
            self.end_shard_lease(inner, *lease_range, other, inner.hlc.reading())?;
        }
        inner.hlc.observe(reassigned_at);
        Ok(reassigned_at)
    }

    /// Ends the affected leases after a range has moved to another shard. Must run before the new
    /// descriptor is published.
    pub(crate) fn on_range_reassigned(&mut self, inner: &StoreInner, range: RangeId) {
        self.add_to_shard(range);
        let lease_range = self.replicas[&range].lease_range();
        for affected in [range, lease_range] {
            if let Some(replica) = self.touch(affected) {
                replica.relinquish_lease();
                self.leadership_changed(inner, affected);
            }
        }
    }
}
