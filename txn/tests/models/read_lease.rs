//! A node reads a copy of a span while another transaction writes it (invariant `read-leases`).
//!
//! The model has one span, one holder and one writer. Time advances in ticks, and the clocks of the
//! holder and the leaseholder differ by at most [`MAX_OFFSET`]. Any message can be delayed for
//! ever, so a recall can overtake a grant.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const MAX_TIME: u8 = 6;
const MAX_OFFSET: u8 = 1;
const PROMISE: u8 = 2;

const ORDERED: &str = "every use of the copy has a timestamp below the write's";
const FRESH: &str = "no use of the copy starts after the write was acknowledged";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The holder installs a grant that a recall has overtaken.
    InstallAfterRecall,
    /// The writer ignores the clock that the holder returns.
    IgnoreHolderClock,
    /// The writer waits for the expiry on its own clock only.
    IgnoreOffset,
    /// The holder responds to a recall while a commit relies on the lease.
    ReturnDuringCommit,
    /// A commit has no deadline.
    NoDeadline,
    /// A recalled lease is renewed.
    RenewAfterRecall,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct ReadLease {
    holder_clock: u8,
    leaseholder_clock: u8,
    /// The end of the latest promise, which is on its way to the holder.
    promised: u8,
    /// The end of the promise that the recall waits for.
    recalled: Option<u8>,
    /// The end of the promise that the holder has received.
    held_until: u8,
    has_ended: bool,
    /// The deadline of the commit in flight.
    commit: Option<u8>,
    /// The holder's clock in its response to the recall.
    returned: Option<u8>,
    highest_use: Option<u8>,
    written_at: Option<u8>,
    was_stale: bool,
}

impl Protocol for ReadLease {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<ReadLease>) {
        let (holder, leaseholder) = (self.holder_clock, self.leaseholder_clock);
        let may_tick = |clock: u8, other: u8| clock < MAX_TIME && clock < other + MAX_OFFSET;
        steps.add("holder's clock", may_tick(holder, leaseholder), |s| s.holder_clock += 1);
        steps.add("leaseholder's clock", may_tick(leaseholder, holder), |s| s.leaseholder_clock += 1);

        let may_promise = self.recalled.is_none() || bug == Some(Bug::RenewAfterRecall);
        steps.add("promise", may_promise, |s| s.promised = leaseholder + PROMISE);
        steps.add("receive the promise", true, |s| {
            s.has_ended &= !(s.held_until == 0 && bug == Some(Bug::InstallAfterRecall));
            s.held_until = s.promised;
        });

        let is_valid = !self.has_ended && holder < self.held_until;
        steps.add("read", is_valid, |s| {
            s.highest_use = s.highest_use.max(Some(holder));
            s.was_stale |= s.written_at.is_some();
        });
        steps.add("send a commit", is_valid && self.commit.is_none(), |s| s.commit = Some(s.held_until));
        if let Some(deadline) = self.commit {
            // The response advances the holder's clock to the commit timestamp.
            steps.add("commit", holder < deadline || bug == Some(Bug::NoDeadline), |s| {
                (s.commit, s.highest_use) = (None, s.highest_use.max(Some(holder)))
            });
            steps.add("fail the commit", true, |s| s.commit = None);
        }

        steps.add("recall", self.recalled.is_none(), |s| s.recalled = Some(s.promised));
        let Some(until) = self.recalled else { return };
        steps.add("receive the recall", true, |s| s.has_ended = true);
        let may_return = self.commit.is_none() || bug == Some(Bug::ReturnDuringCommit);
        steps.add("return the lease", self.has_ended && may_return && self.returned.is_none(), |s| {
            s.returned = Some(holder)
        });
        if self.written_at.is_none() {
            let floor = if bug == Some(Bug::IgnoreHolderClock) { None } else { self.returned };
            steps.add("write after the return", self.returned.is_some(), |s| {
                s.written_at = Some(leaseholder.max(floor.unwrap_or(0)) + 1)
            });
            let margin = if bug == Some(Bug::IgnoreOffset) { 0 } else { MAX_OFFSET };
            steps.add("write after the expiry", leaseholder >= until + margin, |s| {
                s.written_at = Some(leaseholder + 1)
            });
        }
    }

    fn properties() -> Vec<Property<Variant<ReadLease>>> {
        vec![
            Property::always(ORDERED, |_, s: &ReadLease| {
                s.written_at.is_none() || s.highest_use < s.written_at
            }),
            Property::always(FRESH, |_, s: &ReadLease| !s.was_stale),
            Property::sometimes("a write after a use of a renewed lease", |_, s: &ReadLease| {
                s.written_at.is_some() && s.highest_use > Some(PROMISE)
            }),
        ]
    }
}

#[test]
fn a_copy_is_never_used_after_a_write() {
    assert_correct::<ReadLease>();
}

#[test]
fn each_rule_of_the_recall_is_needed() {
    for bug in [Bug::IgnoreHolderClock, Bug::ReturnDuringCommit, Bug::NoDeadline] {
        assert_violates::<ReadLease>(bug, ORDERED);
    }
    for bug in [Bug::InstallAfterRecall, Bug::IgnoreOffset, Bug::RenewAfterRecall] {
        assert_violates::<ReadLease>(bug, FRESH);
    }
}
