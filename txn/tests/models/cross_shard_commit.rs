//! A commit over three shards at a proposed timestamp (invariants `record-decides` and
//! `record-recovery`).
//!
//! The gateway's requests arrive at any time, repeatedly or never, leases change, and status
//! recovery may start while the gateway is still waiting. Shard 0 is the anchor. A commit at a
//! negotiated timestamp has a subset of these behaviors, because nothing prepares after a vote.
//!
//! The proposed timestamp is ahead of all clocks at first. A barrier is set at the time of its
//! query, so it forbids the vote only if that time has passed.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const SHARDS: usize = 3;

const ATOMIC: &str = "the client and all shards see the same outcome";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A query for a missing vote does not prevent a later one.
    LateVote,
    /// A query does not wait for a vote that is being replicated.
    IgnoreVoteInFlight,
    /// A participant removes its prepare record when the gateway reports the commit.
    ForgetVote,
    /// The anchor removes its record while intents remain.
    RemoveRecordEarly,
    /// A new leaseholder refuses a resent request, which its predecessor may have executed.
    RefuseResentRequest,
    /// A participant refuses without waiting for the proposed time.
    RefuseEarly,
    /// The gateway asks the anchor without waiting for the proposed time.
    QueryEarly,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Writes {
    #[default]
    Absent,
    /// The entry with the intents and the record is proposed but not committed.
    InFlight,
    Intents,
    Resolved {
        is_committed: bool,
    },
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct Shard {
    writes: Writes,
    has_record: bool,
    /// Whether this and all later leaseholders reject the commit timestamp.
    is_barred: bool,
    /// The response that the gateway has received.
    response: Option<bool>,
    /// What status recovery at the anchor's current leaseholder has found.
    found: Option<bool>,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct CrossShardCommit {
    shards: [Shard; SHARDS],
    /// Whether the anchor's record is marked as committed.
    is_explicit: bool,
    /// Whether the clocks have reached the proposed timestamp.
    is_due: bool,
    /// The outcome that the gateway has learned from the anchor.
    recovered: Option<bool>,
}

impl CrossShardCommit {
    /// Returns the outcome that follows from one answer per shard, if any does.
    fn tally(&self, answer: fn(Shard) -> Option<bool>) -> Option<bool> {
        let answers = self.shards.map(answer);
        if answers.contains(&Some(false)) { Some(false) } else { (!answers.contains(&None)).then_some(true) }
    }

    fn reported(&self) -> Option<bool> {
        self.tally(|shard| shard.response)
    }

    fn resolve(&mut self, at: usize, is_committed: bool) {
        if self.shards[at].writes == Writes::Intents {
            self.shards[at].writes = Writes::Resolved { is_committed };
        }
        self.shards[at].has_record &= is_committed;
    }

    fn is_finished(&self, is_committed: bool) -> bool {
        self.shards[..2].iter().all(|shard| shard.writes == Writes::Resolved { is_committed })
            && self.shards.iter().all(|shard| !shard.has_record)
    }
}

impl Protocol for CrossShardCommit {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        use Writes::{Absent, InFlight, Intents};
        let anchor = self.shards[0];
        let is_staging = anchor.has_record && !self.is_explicit;
        let bars = bug != Some(Bug::LateVote);
        let is_quiescent = |shard: Shard| shard.writes != InFlight || bug == Some(Bug::IgnoreVoteInFlight);
        // A split can separate the intents from the record, so each asks the anchor on its own.
        let anchor_answers = !is_staging && is_quiescent(anchor);
        steps.add("reach the proposed time", !self.is_due, |s| s.is_due = true);
        let may_query = self.is_due || bug == Some(Bug::QueryEarly);
        steps.add("ask the anchor", may_query && anchor_answers && self.recovered.is_none(), |s| {
            s.recovered = Some(self.is_explicit);
            s.shards[0].is_barred |= bars && self.is_due;
        });
        for (at, shard) in self.shards.into_iter().enumerate() {
            // The leaseholder confirms its lease at the commit timestamp before it votes or
            // refuses.
            steps.add("vote", self.is_due && !shard.is_barred, |s| {
                (s.shards[at].writes, s.shards[at].is_barred) = (InFlight, true);
            });
            let may_refuse = !shard.is_barred || bug == Some(Bug::RefuseResentRequest);
            let may_refuse = may_refuse && (self.is_due || bug == Some(Bug::RefuseEarly));
            steps.add("refuse", may_refuse && shard.response.is_none(), |s| {
                (s.shards[at].response, s.shards[at].is_barred) = (Some(false), self.is_due);
            });
            steps.add("lose the entry", shard.writes == InFlight, |s| s.shards[at].writes = Absent);
            steps.add("log the vote", shard.writes == InFlight, |s| {
                (s.shards[at].writes, s.shards[at].has_record) = (Intents, true);
            });
            let has_voted = !matches!(shard.writes, Absent | InFlight);
            steps.add("respond", has_voted && shard.response.is_none(), |s| {
                s.shards[at].response = Some(true)
            });
            steps.add("query the vote", is_staging && is_quiescent(shard), |s| {
                s.shards[at].found = Some(shard.has_record);
                s.shards[at].is_barred |= bars;
            });
            if at == 0 || !has_voted {
                continue;
            }
            steps.add("follow the gateway", self.reported().is_some(), |s| {
                s.resolve(at, self.reported() == Some(true));
                s.shards[at].has_record &= bug != Some(Bug::ForgetVote);
            });
            steps.add("follow the anchor", anchor_answers, |s| {
                s.shards[0].is_barred |= bars;
                s.resolve(at, anchor.has_record);
            });
            steps.add("remove the prepare record", anchor_answers, |s| {
                s.shards[0].is_barred |= bars;
                s.shards[at].has_record = false;
            });
        }
        steps.add("restart recovery", true, |s| s.shards.iter_mut().for_each(|shard| shard.found = None));
        for is_committed in [self.reported(), self.tally(|shard| shard.found)].into_iter().flatten() {
            steps.add("store the outcome", is_staging, |s| {
                s.is_explicit = is_committed;
                s.resolve(0, is_committed);
            });
        }
        let is_resolved = self.shards.iter().all(|shard| shard.writes != Intents);
        let may_remove = is_resolved || bug == Some(Bug::RemoveRecordEarly);
        steps.add("remove the record", self.is_explicit && may_remove, |s| s.shards[0].has_record = false);
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(ATOMIC, |_, s: &Self| {
                let is_seen = |is_committed| {
                    [s.reported(), s.recovered].contains(&Some(is_committed))
                        || s.shards.iter().any(|shard| shard.writes == Writes::Resolved { is_committed })
                };
                let lacks_writes = s.shards.iter().any(|shard| shard.writes == Writes::Absent);
                !(is_seen(true) && (is_seen(false) || lacks_writes))
            }),
            Property::sometimes("recovery commits without the gateway", |_, s: &Self| {
                s.reported().is_none() && s.is_finished(true)
            }),
            Property::sometimes("recovery aborts without the gateway", |_, s: &Self| {
                s.reported().is_none() && s.is_finished(false)
            }),
            Property::sometimes("a participant resolves before the anchor", |_, s: &Self| {
                !s.is_explicit && s.shards[1].writes == Writes::Resolved { is_committed: true }
            }),
        ]
    }
}

#[test]
fn commit_is_atomic() {
    assert_correct::<CrossShardCommit>();
}

#[test]
fn detects_broken_variants() {
    use Bug::*;
    for bug in [
        LateVote,
        IgnoreVoteInFlight,
        ForgetVote,
        RemoveRecordEarly,
        RefuseResentRequest,
        RefuseEarly,
        QueryEarly,
    ] {
        assert_violates::<CrossShardCommit>(bug, ATOMIC);
    }
}
