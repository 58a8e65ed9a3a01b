//! A key whose multi-shard commit is known but not resolved (invariant `committed-latches`).
//!
//! The key has version 0 in the engine, and the committed latch set has version 1. Another commit
//! follows the set and writes version 2. Raft may reject any proposal, and the tasks that wait for
//! an entry may notice late that it is applied.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const ASCENDING: &str = "each version is applied once, in order";
const FRESH: &str = "a read finds the newest acknowledged version";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The follower relies on a resolution that is in another proposal.
    Overtake,
    /// The follower is released while the set that it has followed is still active.
    ReleaseOutOfOrder,
    /// A read ignores the version in the committed set.
    ReadEngine,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Resolution {
    #[default]
    Queued,
    Proposed,
    /// It is part of the follower's entry.
    Carried,
    /// Its proposal has failed. It is repeated by span, which has no effect without an intent.
    Repeated,
    Applied,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Follower {
    #[default]
    Idle,
    Latched,
    Proposed,
    Applied,
    Acknowledged,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct CommittedLatch {
    resolution: Resolution,
    follower: Follower,
    is_released: bool,
    /// The versions after 0, in the order in which they were applied.
    applied: Vec<u8>,
    has_stale_read: bool,
}

impl CommittedLatch {
    fn resolve(&mut self) {
        self.applied.push(1);
        self.resolution = Resolution::Applied;
    }
}

impl Protocol for CommittedLatch {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        use Resolution::{Applied, Carried, Proposed, Queued, Repeated};
        let CommittedLatch { resolution, follower, is_released, .. } = *self;
        steps.add("propose the resolution", resolution == Queued, |s| s.resolution = Proposed);
        steps.add("reject the resolution", resolution == Proposed, |s| s.resolution = Repeated);
        steps.add("apply the resolution", matches!(resolution, Proposed | Repeated), Self::resolve);
        steps.add("release the set", resolution == Applied, |s| s.is_released = true);

        steps.add("latch", follower == Follower::Idle, |s| s.follower = Follower::Latched);
        steps.add("fail the validation", follower == Follower::Latched, |s| s.follower = Follower::Idle);
        let may_propose =
            is_released || resolution == Queued || resolution == Proposed && bug == Some(Bug::Overtake);
        steps.add("propose the commit", follower == Follower::Latched && may_propose, |s| {
            s.follower = Follower::Proposed;
            s.resolution = if resolution == Queued { Carried } else { resolution };
        });
        steps.add("reject the commit", follower == Follower::Proposed, |s| {
            s.follower = Follower::Idle;
            s.resolution = if resolution == Carried { Repeated } else { resolution };
        });
        // The log keeps the order of the proposals that it accepts.
        steps.add("apply the commit", follower == Follower::Proposed && resolution != Proposed, |s| {
            if resolution == Carried {
                s.resolve();
            }
            s.applied.push(2);
            s.follower = Follower::Applied;
        });
        steps.add("release the follower", follower == Follower::Applied, |s| {
            s.is_released |= bug != Some(Bug::ReleaseOutOfOrder);
            s.follower = Follower::Acknowledged;
        });

        steps.add("read", !matches!(follower, Follower::Proposed | Follower::Applied), |s| {
            let is_in_memory = !is_released && bug != Some(Bug::ReadEngine);
            let found = if is_in_memory { 1 } else { self.applied.last().copied().unwrap_or(0) };
            s.has_stale_read |= found != if follower == Follower::Acknowledged { 2 } else { 1 };
        });
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(ASCENDING, |_, s: &Self| [1, 2].starts_with(&s.applied)),
            Property::always(FRESH, |_, s: &Self| !s.has_stale_read),
            Property::sometimes("a commit is applied before the release", |_, s: &Self| {
                s.follower == Follower::Applied && !s.is_released
            }),
        ]
    }
}

#[test]
fn versions_are_ordered_and_visible() {
    assert_correct::<CommittedLatch>();
}

#[test]
fn detects_broken_variants() {
    assert_violates::<CommittedLatch>(Bug::Overtake, ASCENDING);
    assert_violates::<CommittedLatch>(Bug::ReleaseOutOfOrder, FRESH);
    assert_violates::<CommittedLatch>(Bug::ReadEngine, FRESH);
}
