//! A shipped statement takes effect once, under a lock (invariant `shipped-attempt`).
//!
//! The statement locks one key and writes it. The worker declines, returns the write, or commits
//! it. Requests can be duplicated and arrive at any later time, responses can be lost, and the
//! leaseholder can crash at any point. The gateway runs the statement itself if it learns that the
//! attempt had no effect.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const LEASES: u8 = 3;

const ONCE: &str = "the write is applied at most once";
const LOCKED: &str = "the gateway holds the lock for a write that it has buffered";
const NO_LEAK: &str = "a declined attempt holds no lock";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A request that may commit runs under any lease.
    AnyLease,
    /// The gateway runs the statement itself without a response.
    FallBackOnTimeout,
    /// The request ends while its commit is in flight, so that the marker is looked up too early.
    EarlyEnd,
    /// A late duplicate begins the remote transaction again.
    ForgetEnded,
    /// The gateway accepts a response after it has reported its locks to a later lease.
    AcceptOldResponse,
    /// The gateway does not report the locks of the response to the next lease.
    UnreportedLocks,
    KeepLocksOfDecline,
    /// The leaseholder confirms the revocation of a commit that has begun.
    LateRevocation,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum Response {
    NoEffect,
    State,
    Committed,
}

/// The request at the current leaseholder.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Request {
    #[default]
    Unseen,
    Running,
    Committing,
    Answered(Response),
    /// Its remote transaction has ended, and the response has been evicted.
    Ended,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Gateway {
    #[default]
    Idle,
    Waiting,
    Buffered,
    Done,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Shipping {
    lease: u8,
    gateway: Gateway,
    /// If the request may commit, the lease that it names.
    commits_under: Option<u8>,
    request: Request,
    is_locked: bool,
    is_commit_in_flight: bool,
    has_marker: bool,
    applied: u8,
    /// A response in transit, with its lease.
    response: Option<(u8, Response)>,
    has_fallen_back: bool,
    /// The leaseholder has promised not to commit.
    is_revoked: bool,
}

impl Shipping {
    fn leaseholder_steps(&self, bug: Option<Bug>, steps: &mut Steps<Shipping>) {
        let found = if self.has_marker { Response::Committed } else { Response::NoEffect };
        let may_begin =
            self.commits_under.is_none_or(|lease| lease == self.lease) || bug == Some(Bug::AnyLease);
        match self.request {
            Request::Unseen if may_begin => {
                steps.add("run", true, |s| (s.request, s.is_locked) = (Request::Running, true))
            }
            Request::Unseen | Request::Ended => {
                steps.add("look up the marker", true, |s| s.response = Some((s.lease, found)))
            }
            Request::Running => {
                steps.add("decline", true, |s| {
                    (s.request, s.is_locked) =
                        (Request::Answered(Response::NoEffect), bug == Some(Bug::KeepLocksOfDecline))
                });
                steps.add("return the state", true, |s| s.request = Request::Answered(Response::State));
                steps.add("propose", self.commits_under.is_some() && !self.is_revoked, |s| {
                    (s.request, s.is_commit_in_flight) = (Request::Committing, true)
                });
            }
            Request::Committing => {
                steps.add("finish", !self.is_commit_in_flight, |s| {
                    (s.request, s.is_locked) = (Request::Answered(found), false)
                });
                steps.add("end early", bug == Some(Bug::EarlyEnd), |s| s.request = Request::Ended);
            }
            Request::Answered(response) => {
                steps.add("respond", true, |s| s.response = Some((s.lease, response)));
                let next = if bug == Some(Bug::ForgetEnded) { Request::Unseen } else { Request::Ended };
                steps.add("evict the response", response != Response::State, |s| s.request = next);
            }
        }
        let can_revoke = self.request == Request::Running || bug == Some(Bug::LateRevocation);
        steps.add("revoke the commit", can_revoke, |s| s.is_revoked = true);
        steps.add("apply", self.is_commit_in_flight, |s| {
            (s.is_commit_in_flight, s.has_marker, s.applied) = (false, true, s.applied + 1)
        });
        steps.add("crash", self.lease + 1 < LEASES, |s| {
            (s.lease, s.is_commit_in_flight) = (s.lease + 1, false);
            // A transaction that is resumed or has ended rejects its old requests.
            s.request = if s.gateway == Gateway::Waiting { Request::Unseen } else { Request::Ended };
            s.is_locked = s.gateway == Gateway::Buffered && bug != Some(Bug::UnreportedLocks);
        });
    }
}

impl Protocol for Shipping {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Shipping>) {
        if self.gateway == Gateway::Idle {
            for commits_under in [None, Some(self.lease)] {
                steps.add("ship", true, |s| (s.gateway, s.commits_under) = (Gateway::Waiting, commits_under));
            }
            return;
        }
        if self.applied > 1 {
            return;
        }
        self.leaseholder_steps(bug, steps);
        let is_waiting = self.gateway == Gateway::Waiting;
        let fall_back = |s: &mut Shipping| {
            (s.gateway, s.applied, s.has_fallen_back) = (Gateway::Done, s.applied + 1, true)
        };
        steps.add(
            "time out",
            is_waiting && (self.is_revoked || bug == Some(Bug::FallBackOnTimeout)),
            fall_back,
        );
        if let Some((lease, response)) = self.response {
            let is_accepted = is_waiting && (lease == self.lease || bug == Some(Bug::AcceptOldResponse));
            steps.add("receive", is_accepted, |s| match response {
                Response::NoEffect => fall_back(s),
                Response::State => s.gateway = Gateway::Buffered,
                Response::Committed => s.gateway = Gateway::Done,
            });
        }
        steps.add("commit", self.gateway == Gateway::Buffered, |s| {
            (s.gateway, s.applied) = (Gateway::Done, s.applied + 1)
        });
    }

    fn properties() -> Vec<Property<Variant<Shipping>>> {
        vec![
            Property::always(ONCE, |_, s: &Shipping| s.applied <= 1),
            Property::always("an acknowledged write is applied", |_, s: &Shipping| {
                s.gateway != Gateway::Done || s.applied > 0
            }),
            Property::always(LOCKED, |_, s: &Shipping| s.gateway != Gateway::Buffered || s.is_locked),
            Property::always(NO_LEAK, |_, s: &Shipping| {
                s.request != Request::Answered(Response::NoEffect) || !s.is_locked
            }),
            Property::sometimes("a result from the marker", |_, s: &Shipping| {
                s.response == Some((1, Response::Committed)) && s.gateway == Gateway::Done
            }),
            Property::sometimes("a fallback after a crash", |_, s: &Shipping| {
                s.has_fallen_back && s.request == Request::Unseen
            }),
        ]
    }
}

#[test]
fn a_shipped_statement_takes_effect_once() {
    assert_correct::<Shipping>();
}

#[test]
fn each_rule_of_statement_shipping_is_needed() {
    for bug in [Bug::AnyLease, Bug::FallBackOnTimeout, Bug::EarlyEnd, Bug::ForgetEnded, Bug::LateRevocation] {
        assert_violates::<Shipping>(bug, ONCE);
    }
    for bug in [Bug::AcceptOldResponse, Bug::UnreportedLocks] {
        assert_violates::<Shipping>(bug, LOCKED);
    }
    assert_violates::<Shipping>(Bug::KeepLocksOfDecline, NO_LEAK);
}
