//! A transaction keeps a lock while the lease that granted it is replaced (invariant `handover`).
//!
//! The model has one key, and successive leases for it. Whether a lease belongs to the same shard
//! or follows a split or merge makes no difference. A leaseholder can crash, any handover can
//! arrive late or never, and another transaction can take the lock whenever it is free.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const LEASES: usize = 4;

const EXCLUSIVE: &str = "no other transaction had the lock between its grant and the commit";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A lease uses the handover of any earlier lease.
    StaleHandover,
    /// A claim needs only some reservation of the transaction, not that of its participant.
    IgnoreOrigin,
    /// A leaseholder hands over before its lease has ended.
    EarlyHandover,
    /// A claim without a reservation takes the lock again.
    RelockWithoutReservation,
}

/// The entries of the transaction at a leaseholder, as one bit per participant.
type Origins = u8;

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Handover {
    /// The lease in force.
    lease: usize,
    /// The participants for which its leaseholder holds or reserves the lock.
    table: Origins,
    /// What each leaseholder has handed over.
    sent: [Option<Origins>; LEASES],
    /// The lease at which the gateway believes that the transaction has the lock.
    held_at: Option<usize>,
    /// Whether another transaction has had the lock since the gateway first held it.
    was_taken: bool,
    has_claimed: bool,
    is_committed: bool,
}

impl Protocol for Handover {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Handover>) {
        if self.is_committed {
            return;
        }
        let (lease, own) = (self.lease, 1 << self.lease);
        steps.add("lock", self.held_at.is_none(), |s| (s.table, s.held_at) = (s.table | own, Some(lease)));
        // A request of a new participant, which is sent before the gateway has noticed the move.
        steps.add("lock again", self.held_at.is_some_and(|at| at < lease), |s| s.table |= own);
        steps.add("another transaction locks", self.table == 0, |s| s.was_taken |= s.held_at.is_some());
        steps.add("drop the reservation", self.held_at != Some(lease), |s| s.table = 0);
        steps.add("hand over early", bug == Some(Bug::EarlyHandover), |s| s.sent[lease] = Some(s.table));
        if lease + 1 < LEASES {
            let sent = self.sent[lease].or(Some(self.table));
            steps.add("crash", true, |s| (s.lease, s.table) = (lease + 1, 0));
            steps.add("hand over", true, |s| {
                (s.lease, s.table, s.sent[lease]) = (lease + 1, sent.unwrap_or(0), sent)
            });
            steps
                .add("lose the handover", true, |s| (s.lease, s.table, s.sent[lease]) = (lease + 1, 0, sent));
            for stale in self.sent[..lease].iter().flatten().filter(|_| bug == Some(Bug::StaleHandover)) {
                steps.add("install an earlier handover", true, |s| (s.lease, s.table) = (lease + 1, *stale));
            }
        }
        if let Some(at) = self.held_at.filter(|at| *at < lease) {
            let is_reserved = match bug {
                Some(Bug::IgnoreOrigin) => self.table != 0,
                Some(Bug::RelockWithoutReservation) => true,
                _ => self.table & (1 << at) != 0,
            };
            steps.add("claim, and lose the response", is_reserved, |s| s.table |= own);
            steps.add("claim", is_reserved, |s| {
                (s.table, s.held_at, s.has_claimed) = (s.table | own, Some(lease), true)
            });
        }
        steps.add("commit", self.held_at == Some(lease), |s| s.is_committed = true);
    }

    fn properties() -> Vec<Property<Variant<Handover>>> {
        vec![
            Property::always(EXCLUSIVE, |_, s: &Handover| !(s.is_committed && s.was_taken)),
            Property::sometimes("a commit after the last move", |_, s: &Handover| {
                s.is_committed && s.has_claimed && s.lease == LEASES - 1
            }),
        ]
    }
}

#[test]
fn a_claimed_lock_was_held_without_a_gap() {
    assert_correct::<Handover>();
}

#[test]
fn each_rule_of_the_handover_is_needed() {
    for bug in [Bug::StaleHandover, Bug::IgnoreOrigin, Bug::EarlyHandover, Bug::RelockWithoutReservation] {
        assert_violates::<Handover>(bug, EXCLUSIVE);
    }
}
