//! A one-round parallel commit over three shards (invariant `record-recovery`).
//!
//! The gateway's requests arrive at any time or never, leases change, and status recovery may start
//! while the gateway is still waiting. Shard 0 is the anchor. It writes the staging record in the
//! same entry as its intents.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const SHARDS: usize = 3;

const ATOMIC: &str = "no shard aborts a transaction that is acknowledged or visible";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A query for a missing intent does not prevent a later one.
    LateIntent,
    /// A participant resolves its intent on the gateway's word, while the record is still staging.
    ResolveEarly,
    /// The record is removed while intents remain.
    RemoveRecordEarly,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Participant {
    #[default]
    Waiting,
    /// Its entry is proposed but not committed.
    Prepared,
    Intent,
    Committed,
    /// It has removed its intent, or will never write one.
    Aborted,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum Record {
    Staging,
    Committed,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct CrossShardCommit {
    shards: [Participant; SHARDS],
    record: Option<Record>,
    /// The successful responses that are on their way to the gateway.
    votes: [bool; SHARDS],
    is_acknowledged: bool,
    /// What status recovery at the anchor's current leaseholder has found.
    has_intent: [Option<bool>; SHARDS],
}

impl Protocol for CrossShardCommit {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        use Participant::{Aborted, Committed, Intent, Prepared, Waiting};
        let (is_staging, is_committed) =
            (self.record == Some(Record::Staging), self.record == Some(Record::Committed));
        for (at, shard) in self.shards.into_iter().enumerate() {
            steps.add("prepare", shard == Waiting, |s| s.shards[at] = Prepared);
            steps.add("write intent", shard == Prepared, |s| {
                (s.shards[at], s.votes[at]) = (Intent, true);
                if at == 0 {
                    s.record = Some(Record::Staging);
                }
            });
            steps.add("reject or lose the lease", matches!(shard, Waiting | Prepared), |s| {
                s.shards[at] = Aborted
            });
            // A query waits for an entry in flight.
            steps.add("query intent", is_staging && shard != Prepared, |s| {
                s.has_intent[at] = Some(shard == Intent);
                if shard == Waiting && bug != Some(Bug::LateIntent) {
                    s.shards[at] = Aborted;
                }
            });
            let may_resolve = is_committed || self.is_acknowledged && bug == Some(Bug::ResolveEarly);
            steps.add("resolve", shard == Intent && may_resolve, |s| s.shards[at] = Committed);
            steps.add(
                "find no record",
                shard == Intent && self.record.is_none() && self.shards[0] != Prepared,
                |s| {
                    s.shards[at] = Aborted;
                    if s.shards[0] == Waiting {
                        s.shards[0] = Aborted;
                    }
                },
            );
        }
        steps.add("acknowledge", self.votes == [true; SHARDS], |s| s.is_acknowledged = true);
        steps.add("restart recovery", true, |s| s.has_intent = [None; SHARDS]);
        let has_all = self.is_acknowledged || self.has_intent == [Some(true); SHARDS];
        steps.add("mark committed", is_staging && has_all, |s| s.record = Some(Record::Committed));
        steps.add("abort", is_staging && self.has_intent.contains(&Some(false)), |s| s.record = None);
        let is_resolved = !self.shards.contains(&Intent) || bug == Some(Bug::RemoveRecordEarly);
        steps.add("remove record", is_committed && is_resolved, |s| s.record = None);
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(ATOMIC, |_, s: &Self| {
                let has_committed = s.is_acknowledged || s.shards.contains(&Participant::Committed);
                !(has_committed && s.shards.contains(&Participant::Aborted))
            }),
            Property::sometimes("recovery commits without the gateway", |_, s: &Self| {
                !s.is_acknowledged && s.record.is_none() && s.shards == [Participant::Committed; SHARDS]
            }),
            Property::sometimes("recovery aborts a staged transaction", |_, s: &Self| {
                s.votes[0] && s.shards == [Participant::Aborted; SHARDS]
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
    for bug in [Bug::LateIntent, Bug::ResolveEarly, Bug::RemoveRecordEarly] {
        assert_violates::<CrossShardCommit>(bug, ATOMIC);
    }
}
