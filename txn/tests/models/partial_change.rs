//! CREATE INDEX goes ahead without a shard that still serves a gateway (invariant
//! `partial-changes`).
//!
//! The model has the first shard, a shard with the guarded keys, and a silent shard that grants
//! every weak lock and never changes its catalog version. The change announces its strong lock and
//! then its commit. One transaction, at another gateway, reads and writes a guarded key. A
//! timestamp is the number of increments of the count at or below it. Read leases and moves of keys
//! are left out.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const INDEXED: &str = "a write with the old plan is below the snapshot of the index build";
const FRESH: &str = "a transaction that begins after the change returns no rows from the old plan";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The change reads the guarded shard's clock before it raises the mark.
    ClockBeforeMark,
    /// Only the strong lock is counted, and not the commit.
    UncountedCommit,
    /// A new leaseholder starts without a mark.
    LeaseWithoutMark,
    /// The gateway stores the timestamp of a reading before it has acted on the count.
    TimestampBeforeCount,
    /// The gateway keeps trusting the catalog versions of other shards.
    KeepCoveredVersions,
    /// The gateway takes weak locks at any shard, although the object is strongly locked.
    IgnoreListedLock,
    /// A participant votes without comparing its mark.
    VoteIgnoresMark,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, PartialOrd)]
enum Change {
    #[default]
    Idle,
    Locked,
    LockCounted,
    LockAnnounced,
    Prepared,
    CommitCounted,
    CommitAnnounced,
    Committed,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Phase {
    #[default]
    Idle,
    Begun,
    Locked,
    Planned,
    /// With the mark in the guarded shard's response.
    Accessed(u8),
    /// With the highest mark at which a participant may vote.
    Checked(u8),
    Committed,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Gateway {
    count: u8,
    read_at: u8,
    /// A reading that it has not finished acting on.
    reading: Option<u8>,
    lists_lock: bool,
    /// Whether the silent shard's catalog version is covered.
    is_covered: bool,
    has_new_catalog: bool,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct PartialChange {
    change: Change,
    /// Whether the index build has its snapshot. Later votes are above it.
    has_snapshot: bool,
    count: u8,
    /// The mark of the guarded shard.
    mark: u8,
    gateway: Gateway,
    phase: Phase,
    /// The gateway's count when the transaction began.
    known: u8,
    began_after_change: bool,
    has_lock_at_first: bool,
    has_new_plan: bool,
    missed_index: bool,
    was_stale: bool,
}

impl PartialChange {
    fn is_strongly_locked(&self) -> bool {
        (Change::Locked..Change::Committed).contains(&self.change)
    }

    fn change_steps(&self, bug: Option<Bug>, steps: &mut Steps<PartialChange>) {
        match self.change {
            Change::Idle => {
                steps.add("take the strong lock", !self.has_lock_at_first, |s| s.change = Change::Locked)
            }
            Change::Locked => {
                steps.add("count the lock", true, |s| (s.change, s.count) = (Change::LockCounted, 1))
            }
            Change::LockCounted => {
                steps.add("raise the mark", true, |s| (s.change, s.mark) = (Change::LockAnnounced, 1))
            }
            Change::LockAnnounced => steps.add("prepare", self.has_snapshot, |s| s.change = Change::Prepared),
            Change::Prepared => steps.add("count the commit", true, |s| {
                s.change = Change::CommitCounted;
                s.count += u8::from(bug != Some(Bug::UncountedCommit));
            }),
            Change::CommitCounted => steps.add("raise the mark again", true, |s| {
                (s.change, s.mark) = (Change::CommitAnnounced, s.count)
            }),
            Change::CommitAnnounced => steps.add("commit the change", true, |s| s.change = Change::Committed),
            Change::Committed => {}
        }
        let earliest =
            if bug == Some(Bug::ClockBeforeMark) { Change::LockCounted } else { Change::LockAnnounced };
        steps.add("read the clock", self.change >= earliest, |s| s.has_snapshot = true);
        // A lease starts above the previous mark. It need not start above a later increment.
        let lowest = if bug == Some(Bug::LeaseWithoutMark) { 0 } else { self.mark };
        for start in lowest..=self.count {
            steps.add("start a new lease", true, |s| s.mark = start);
        }
    }

    fn gateway_steps(&self, bug: Option<Bug>, steps: &mut Steps<PartialChange>) {
        match self.gateway.reading {
            None => steps.add("read the count", self.count > self.gateway.read_at, |s| {
                s.gateway.reading = Some(s.count);
                if bug == Some(Bug::TimestampBeforeCount) {
                    s.gateway.read_at = s.count;
                }
            }),
            Some(count) if count > self.gateway.count => steps.add("act on the count", true, |s| {
                (s.gateway.count, s.gateway.lists_lock) = (count, self.is_strongly_locked());
                s.gateway.is_covered &= bug == Some(Bug::KeepCoveredVersions);
            }),
            Some(count) => steps
                .add("store the timestamp", true, |s| (s.gateway.read_at, s.gateway.reading) = (count, None)),
        }
        steps.add("forget the lock", !self.is_strongly_locked(), |s| s.gateway.lists_lock = false);
        let is_in_flight = (Change::Prepared..Change::Committed).contains(&self.change);
        steps.add("ask for the catalog version", !is_in_flight, |s| {
            (s.gateway.is_covered, s.gateway.has_new_catalog) = (true, s.change == Change::Committed);
        });
    }

    fn transaction_steps(&self, bug: Option<Bug>, steps: &mut Steps<PartialChange>) {
        let (gateway, is_changed) = (&self.gateway, self.change == Change::Committed);
        match self.phase {
            Phase::Idle => steps.add("begin", true, |s| {
                (s.phase, s.known, s.began_after_change) = (Phase::Begun, gateway.count, is_changed);
            }),
            Phase::Begun => {
                let is_allowed = !gateway.lists_lock || bug == Some(Bug::IgnoreListedLock);
                steps.add("lock at the silent shard", is_allowed, |s| s.phase = Phase::Locked);
                steps.add("lock at the first shard", !self.is_strongly_locked(), |s| {
                    (s.phase, s.has_lock_at_first, s.has_new_plan) = (Phase::Planned, true, is_changed);
                });
            }
            Phase::Locked => steps.add("confirm the plan", gateway.is_covered, |s| {
                (s.phase, s.has_new_plan) = (Phase::Planned, gateway.has_new_catalog);
            }),
            Phase::Planned => steps.add("access a guarded key", true, |s| s.phase = Phase::Accessed(s.mark)),
            Phase::Accessed(mark) => {
                steps.add("return rows", gateway.read_at >= mark && gateway.count == self.known, |s| {
                    s.phase = Phase::Checked(gateway.read_at);
                    s.was_stale = s.began_after_change && !s.has_new_plan;
                });
            }
            Phase::Checked(highest) => {
                let is_unchecked = self.has_lock_at_first || bug == Some(Bug::VoteIgnoresMark);
                steps.add("vote", self.mark <= highest || is_unchecked, |s| {
                    (s.phase, s.has_lock_at_first) = (Phase::Committed, false);
                    s.missed_index = s.has_snapshot && !s.has_new_plan;
                });
            }
            Phase::Committed => {}
        }
    }
}

impl Protocol for PartialChange {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<PartialChange>) {
        self.change_steps(bug, steps);
        self.gateway_steps(bug, steps);
        self.transaction_steps(bug, steps);
    }

    fn properties() -> Vec<Property<Variant<PartialChange>>> {
        vec![
            Property::always(INDEXED, |_, s: &PartialChange| !s.missed_index),
            Property::always(FRESH, |_, s: &PartialChange| !s.was_stale),
            Property::sometimes("a write with the old plan", |_, s: &PartialChange| {
                s.phase == Phase::Committed && !s.has_new_plan
            }),
            Property::sometimes("the silent shard's locks are used again", |_, s: &PartialChange| {
                s.phase == Phase::Checked(2) && !s.has_lock_at_first
            }),
        ]
    }
}

#[test]
fn a_silent_shard_lets_no_transaction_miss_a_change() {
    assert_correct::<PartialChange>();
}

#[test]
fn each_rule_of_a_partial_change_is_needed() {
    for bug in [Bug::ClockBeforeMark, Bug::IgnoreListedLock, Bug::VoteIgnoresMark] {
        assert_violates::<PartialChange>(bug, INDEXED);
    }
    for bug in
        [Bug::UncountedCommit, Bug::LeaseWithoutMark, Bug::TimestampBeforeCount, Bug::KeepCoveredVersions]
    {
        assert_violates::<PartialChange>(bug, FRESH);
    }
}
