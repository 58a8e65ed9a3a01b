//! A range's own lease: an entry of its log grants it to who leads, for that term. For how long it may be served under is told in
//! [`crate::fortify`], and which one stands for a crew in [`crate::together`].

use cairn_kv::seam::NodeId;
use cairn_kv::{Error, Result, Timestamp, injected};
use raft::eraftpb::Entry;

use super::{Outcome, Replica, tell};
use crate::command::{LeaseGrant, encode_lease};
use crate::store::Lease;

/// How far a replica has come with a lease of its own.
pub(super) struct Leasing {
    /// The term in which it last proposed a lease for itself.
    proposed_in: u64,
    /// The term of the entry that granted the lease in force.
    granted_in: u64,
    /// Whether its lease may be another since it was last published.
    pub(super) is_due: bool,
}

impl Leasing {
    /// Of a replica that begins with a lease of this term; zero: without one.
    pub(super) fn new(granted_in: u64) -> Leasing {
        Leasing { proposed_in: granted_in, granted_in, is_due: false }
    }
}

impl Replica {
    /// The lease, if this replica leads and has applied the one it was given in this term: with an
    /// older one, another leader's may still stand in the log behind what is applied.
    pub(crate) fn lease(&self) -> Option<Lease> {
        let serves = self.leads()
            && self.state.lease_sequence > 0
            && !self.has_ceded()
            && (self.leasing.granted_in == self.raw.raft.term || injected!(self.faults, lease_of_older_term))
            && self.state.lease_holder == self.id;
        serves.then_some(Lease {
            sequence: self.state.lease_sequence,
            start: Timestamp(self.state.lease_start),
        })
    }

    /// The same where it stands for a crew.
    pub(crate) fn crew_lease(&self) -> Option<Lease> {
        self.lease().filter(|_| self.is_captain())
    }

    /// The store whose lease was applied last, be it in force or not.
    pub(crate) fn last_holder(&self) -> Option<NodeId> {
        let holder = self.state.lease_holder;
        if holder == self.id { Some(self.store) } else { self.store_of(holder) }
    }

    /// Whether the lease that others see may have changed; asked once.
    pub(crate) fn takes_lease_due(&mut self) -> bool {
        std::mem::take(&mut self.leasing.is_due)
    }

    /// Whether it leads a term for which it has not proposed a lease, or has given that up. It has applied an entry of that
    /// term first, and all that it has proposed: before, another leader's lease may stand in the log, and this one would not
    /// follow on it.
    pub(crate) fn wants_lease(&self) -> bool {
        let term = self.raw.raft.term;
        self.leads()
            && self.state.term == term
            && self.leasing.proposed_in < term
            && self.is_at_rest()
            && !self.has_ceded()
    }

    /// Gives its lease up, also one that is on its way, and leads on: it wants another one.
    pub(crate) fn gives_lease_up(&mut self) {
        (self.leasing.granted_in, self.leasing.proposed_in) = (0, 0);
    }

    /// What its next lease has to begin above: the start of the last one, whoever had it, and what another crew has served.
    pub(crate) fn lease_floor(&self) -> Timestamp {
        Timestamp(self.state.lease_start.max(self.descriptor.since))
    }

    /// Proposes a lease for this replica, which leads.
    pub(crate) fn propose_lease(&mut self, start: Timestamp) -> Result<()> {
        self.leasing.proposed_in = self.raw.raft.term;
        let grant = LeaseGrant { sequence: self.state.lease_sequence + 1, holder: self.id, start: start.0 };
        let data = encode_lease(self.state.lease_sequence, &grant);
        self.step_proposal(vec![Entry { data, ..Entry::default() }])
            .map_err(|e| Error::Io(format!("range {} does not accept its lease: {e}", self.range)))
    }

    pub(super) fn apply_lease(&mut self, previous: u64, grant: LeaseGrant, term: u64) -> Outcome {
        if previous != self.state.lease_sequence || grant.sequence <= previous {
            return Outcome::Rejected;
        }
        assert!(
            Timestamp(grant.start) > self.content.committed,
            "a lease begins above every commit under earlier ones (R10)"
        );
        self.state.lease_sequence = grant.sequence;
        self.state.lease_index = 0;
        self.state.lease_holder = grant.holder;
        self.state.lease_start = grant.start;
        self.proposals.last_lease_index = 0;
        self.leasing.granted_in = if self.leasing.proposed_in == term { term } else { 0 };
        let (range, sequence, replica) = (self.range, grant.sequence, grant.holder);
        if !self.is_only_voter() {
            tell!(self, range, sequence, replica, start = %Timestamp(grant.start), "a lease is granted");
        }
        Outcome::Lease
    }
}
