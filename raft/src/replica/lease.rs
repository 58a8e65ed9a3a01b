//! A shard's lease. A log entry grants it to the leader for the current term.
//!
//! [`crate::lease::fortification`] determines how long reads may be served under it.
//!
//! A shard's keys change only between its leases (invariant `keys-fixed-per-lease`). The leader
//! gives up its lease before it proposes a split, freeze or merge, and no leader proposes another
//! lease before it has applied its whole log.

use cairn_kv::env::NodeId;
use cairn_kv::{Error, Result, Timestamp};
use raft::eraftpb::Entry;

use super::{ApplyOutcome, Replica};
use crate::ShardId;
use crate::command::{LeaseGrant, encode_lease};
use crate::store::driver::RaftLoop;
use crate::store::{Lease, ProposeError, StoreInner};

/// A replica's progress in acquiring its lease.
#[derive(Default)]
pub(super) struct LeaseState {
    /// The term in which the replica last proposed a lease for itself.
    proposed_in: u64,
    /// The term of the entry that granted the current lease to this replica, or zero.
    granted_in: u64,
    /// Whether the lease may have changed since it was last published.
    pub(super) needs_publish: bool,
}

impl Replica {
    /// Returns the lease if this replica leads and has applied a lease granted in its current term.
    /// A lease from an earlier term is not enough, because another leader's lease may follow in the
    /// unapplied log.
    pub(crate) fn lease(&self) -> Option<Lease> {
        let serves = self.is_leader()
            && self.state.lease_sequence > 0
            && !self.has_started_transfer()
            && (self.lease_state.granted_in == self.raw.raft.term
                || injected!(self.faults, lease_of_older_term))
            && self.state.lease_holder == self.id;
        serves.then_some(Lease {
            sequence: self.state.lease_sequence,
            start: Timestamp(self.state.lease_start),
        })
    }

    /// Returns the store that holds the last applied lease, even if that lease has ended.
    pub(crate) fn last_holder(&self) -> Option<NodeId> {
        let holder = self.state.lease_holder;
        if holder == self.id { Some(self.store) } else { self.store_of(holder) }
    }

    /// Returns and clears the flag that the published lease may be out of date.
    pub(crate) fn take_needs_publish(&mut self) -> bool {
        std::mem::take(&mut self.lease_state.needs_publish)
    }

    /// Returns whether this leader should propose a lease, because it has not done so in this term
    /// or has given it up.
    ///
    /// It must first have applied an entry of this term and all of its own proposals. Otherwise
    /// another leader's lease could still be in the log, and the new lease would not be its
    /// successor.
    pub(crate) fn wants_lease(&self) -> bool {
        let term = self.raw.raft.term;
        self.is_leader()
            && self.state.term == term
            && self.lease_state.proposed_in < term
            && self.is_fully_applied()
            && !self.has_started_transfer()
    }

    /// Returns the timestamp that the next lease must start above: the start of the previous lease,
    /// or the highest timestamp that a previous shard served.
    pub(crate) fn lease_floor(&self) -> Timestamp {
        Timestamp(self.state.lease_start.max(self.descriptor.reassigned_at))
    }

    /// Proposes a lease for this replica, which must be the leader.
    pub(crate) fn propose_lease(&mut self, start: Timestamp) -> Result<()> {
        self.lease_state.proposed_in = self.raw.raft.term;
        let grant = LeaseGrant { sequence: self.state.lease_sequence + 1, holder: self.id, start: start.0 };
        let data = encode_lease(self.state.lease_sequence, &grant);
        self.step_proposal(vec![Entry { data, ..Entry::default() }])
            .map_err(|e| Error::Io(format!("shard {} does not accept its lease: {e}", self.shard)))
    }

    pub(super) fn apply_lease(&mut self, previous: u64, grant: LeaseGrant, term: u64) -> ApplyOutcome {
        if previous != self.state.lease_sequence || grant.sequence <= previous {
            return ApplyOutcome::Rejected;
        }
        assert!(
            Timestamp(grant.start) > self.mvcc_info.max_commit_ts,
            "a lease begins above every commit under earlier ones (liveness-support)"
        );
        self.state.lease_sequence = grant.sequence;
        self.state.lease_index = 0;
        // The leader of a frozen shard proposes a lease only after the merge was aborted.
        self.state.freeze = None;
        self.state.lease_holder = grant.holder;
        self.state.lease_start = grant.start;
        self.proposals.last_lease_index = 0;
        self.lease_state.granted_in = if self.lease_state.proposed_in == term { term } else { 0 };
        let (shard, sequence, replica) = (self.shard, grant.sequence, grant.holder);
        if !self.is_only_voter() {
            tracing::info!(shard, sequence, replica, start = %Timestamp(grant.start), "applied a new lease");
        }
        ApplyOutcome::LeaseChanged
    }
}

impl RaftLoop {
    /// Returns a shard's replica and adds it to the batch. Fails unless it holds `lease` with
    /// quorum support. Without support a proposal could wait forever, because the voters may
    /// already follow another leader.
    pub(crate) fn leased_replica(
        &mut self,
        inner: &StoreInner,
        shard: ShardId,
        lease: Lease,
        now: Timestamp,
    ) -> Result<&mut Replica, ProposeError> {
        let replica = self
            .touch(shard)
            .filter(|replica| replica.lease() == Some(lease) && replica.has_support(inner, now));
        replica.ok_or_else(|| {
            ProposeError::Unavailable(format!("lease {} is not in force here", lease.sequence))
        })
    }

    /// Gives up a shard's lease while this store remains leader. Returns an upper bound on the
    /// timestamps served under it. The caller must propose an entry in the same batch, which the
    /// next lease then follows.
    pub(super) fn end_lease(&mut self, inner: &StoreInner, shard: ShardId) -> Timestamp {
        let state = &mut self.touch(shard).expect("the leaseholder has a replica").lease_state;
        (state.granted_in, state.proposed_in) = (0, 0);
        self.leadership_changed(inner, shard);
        inner.hlc.reading()
    }
}
