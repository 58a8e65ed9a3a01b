//! A target shard absorbs a source shard (invariant `merge-after-freeze`).
//!
//! Any store may act as a leader at any time, on the state that it has applied. This covers all
//! elections and deposed leaders. A merge proposal may commit arbitrarily late, or never.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const STORES: usize = 2;
const MAX_SOURCE_ENTRIES: usize = 5;
const MAX_TARGET_ENTRIES: usize = 3;

const NO_LOST_WRITE: &str = "a merged replica has every write of the source";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The source takes a new lease without knowing the outcome.
    ResumeOnTimeout,
    /// The source takes any later generation of the target for an abort.
    IgnoreAbsorbedList,
    /// The merge is proposed before all replicas have the freeze.
    SkipSlowReplica,
    /// The merge applies at any generation.
    IgnoreGeneration,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum SourceEntry {
    Write,
    Freeze { generation: u8 },
    Lease,
}

#[derive(Clone, Copy, Debug, Hash, PartialEq)]
enum TargetEntry {
    /// `index` is the length of the source's log up to the freeze.
    Merge { generation: u8, index: usize },
    /// An abort, or any other descriptor change.
    NextGeneration,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct TargetReplica {
    applied: usize,
    generation: u8,
    /// After the merge, the number of the source's writes that this replica has.
    absorbed: Option<usize>,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct ShardMerge {
    source_log: Vec<SourceEntry>,
    target_log: Vec<TargetEntry>,
    proposal: Option<TargetEntry>,
    /// How much of the source's log each store has.
    logged: [usize; STORES],
    targets: [TargetReplica; STORES],
}

impl ShardMerge {
    fn writes_up_to(&self, index: usize) -> usize {
        self.source_log[..index].iter().filter(|entry| **entry == SourceEntry::Write).count()
    }

    fn apply_target_entry(&mut self, store: usize, bug: Option<Bug>) {
        let mut replica = self.targets[store];
        match self.target_log[replica.applied] {
            TargetEntry::Merge { generation, index } => {
                if generation == replica.generation || bug == Some(Bug::IgnoreGeneration) {
                    replica.absorbed = Some(self.writes_up_to(index.min(self.logged[store])));
                    replica.generation += 1;
                }
            }
            TargetEntry::NextGeneration => replica.generation += 1,
        }
        replica.applied += 1;
        self.targets[store] = replica;
    }
}

impl Protocol for ShardMerge {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        let has_room = self.target_log.len() < MAX_TARGET_ENTRIES;
        steps.add("abort", has_room, |s| s.target_log.push(TargetEntry::NextGeneration));
        steps.add("commit merge", has_room, |s| s.target_log.extend(s.proposal.take()));
        for (store, target) in self.targets.iter().enumerate() {
            let index = self.logged[store];
            steps.add("replicate source", index < self.source_log.len(), |s| s.logged[store] += 1);
            steps.add("apply target", target.applied < self.target_log.len(), |s| {
                s.apply_target_entry(store, bug)
            });
            for sender in self.targets {
                steps.add("install snapshot", sender.applied > target.applied, |s| s.targets[store] = sender);
            }
            // Raft lets only a store with the whole log commit another entry.
            let can_append = index == self.source_log.len() && index < MAX_SOURCE_ENTRIES;
            let Some(&SourceEntry::Freeze { generation }) = self.source_log[..index].last() else {
                let freeze = SourceEntry::Freeze { generation: target.generation };
                steps.add("write", can_append, |s| s.source_log.push(SourceEntry::Write));
                steps.add("freeze", can_append, |s| s.source_log.push(freeze));
                continue;
            };
            let is_replicated =
                self.logged.iter().all(|logged| *logged >= index) || bug == Some(Bug::SkipSlowReplica);
            steps.add("propose merge", is_replicated && target.generation == generation, |s| {
                s.proposal = Some(TargetEntry::Merge { generation, index });
            });
            let is_aborted = target.generation > generation
                && (target.absorbed.is_none() || bug == Some(Bug::IgnoreAbsorbedList));
            let resumes = is_aborted || bug == Some(Bug::ResumeOnTimeout);
            steps.add("resume", can_append && resumes, |s| s.source_log.push(SourceEntry::Lease));
        }
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(NO_LOST_WRITE, |_, s: &Self| {
                let writes = s.writes_up_to(s.source_log.len());
                s.targets.iter().all(|target| target.absorbed.is_none_or(|has| has == writes))
            }),
            Property::sometimes("a merge succeeds after an abort", |_, s: &Self| {
                s.source_log.contains(&SourceEntry::Lease)
                    && s.targets.iter().all(|target| target.absorbed == Some(2))
            }),
        ]
    }
}

#[test]
fn merge_loses_no_write() {
    assert_correct::<ShardMerge>();
}

#[test]
#[ignore = "long"]
fn detects_broken_variants() {
    for bug in [Bug::ResumeOnTimeout, Bug::IgnoreAbsorbedList, Bug::SkipSlowReplica, Bug::IgnoreGeneration] {
        assert_violates::<ShardMerge>(bug, NO_LOST_WRITE);
    }
}
