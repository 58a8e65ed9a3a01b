//! The next holder of an advisory lock misses no commit of the former one
//! (`sql/src/session/advisory.rs`).
//!
//! The lock and the committing transaction survive a lease change independently. The transaction is
//! resumed from its gateway's report, or handed over with the locks that it really held.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const LEASES: u8 = 3;

const ORDERED: &str = "no commit follows the next holder's read";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The report lacks the fence.
    Unreported,
    /// The commit continues after a handover.
    FollowMove,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Stage {
    #[default]
    Open,
    Fenced,
    Confirmed,
    Ended,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Fence {
    stage: Stage,
    lease: u8,
    /// Whether the gateway knows of a lease that lacks the advisory lock.
    knows_loss: bool,
    is_deferred: bool,
    holds_fence: bool,
    must_claim: bool,
    has_lost_lock: bool,
    next_has_read: bool,
    is_missed: bool,
}

impl Protocol for Fence {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Fence>) {
        for loses_lock in [false, true] {
            let change =
                |s: &mut Fence| (s.lease, s.has_lost_lock) = (s.lease + 1, s.has_lost_lock || loses_lock);
            steps.add("resume", self.lease + 1 < LEASES && !self.must_claim, |s| {
                change(s);
                s.knows_loss = s.has_lost_lock;
                s.holds_fence |= s.is_deferred && bug != Some(Bug::Unreported);
            });
            steps.add("hand over", self.lease + 1 < LEASES, |s| {
                change(s);
                s.must_claim = true;
            });
        }
        let is_open = self.stage == Stage::Open;
        steps.add("defer", is_open, |s| (s.stage, s.is_deferred) = (Stage::Fenced, true));
        steps.add("lock", is_open && !self.must_claim, |s| (s.stage, s.holds_fence) = (Stage::Fenced, true));
        steps.add("confirm", self.stage == Stage::Fenced, |s| {
            s.stage = if s.knows_loss { Stage::Ended } else { Stage::Confirmed };
        });
        steps.add("claim", self.must_claim && self.stage != Stage::Ended, |s| {
            (s.must_claim, s.knows_loss) = (false, s.has_lost_lock);
            if s.is_deferred && bug != Some(Bug::FollowMove) {
                (s.stage, s.is_deferred) = (Stage::Open, false);
            }
        });
        steps.add("commit", self.stage == Stage::Confirmed && !self.must_claim, |s| {
            (s.stage, s.is_missed) = (Stage::Ended, s.next_has_read)
        });
        let is_free = !self.holds_fence || self.stage == Stage::Ended;
        steps.add("next holder reads", self.has_lost_lock && is_free, |s| s.next_has_read = true);
    }

    fn properties() -> Vec<Property<Variant<Fence>>> {
        vec![
            Property::always(ORDERED, |_, s: &Fence| !s.is_missed),
            Property::sometimes("a deferred fence holds off the next holder", |_, s: &Fence| {
                s.stage == Stage::Confirmed && s.is_deferred && s.holds_fence && s.has_lost_lock
            }),
        ]
    }
}

#[test]
fn a_deferred_fence_orders_the_commit() {
    assert_correct::<Fence>();
    for bug in [Bug::Unreported, Bug::FollowMove] {
        assert_violates::<Fence>(bug, ORDERED);
    }
}
