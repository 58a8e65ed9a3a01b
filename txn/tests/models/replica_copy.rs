//! A follower catches up by a snapshot of a shard (`raft/src/snapshot/mod.rs`).
//!
//! The snapshot has one file for each range that has changed since its base, and one for the
//! applied index. The files are staged and ingested one at a time. The leader keeps writing,
//! transfers restart, and the follower may flush or crash at any step.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const RANGES: usize = 2;
const MAX_INDEX: usize = 3;

/// The number of writes in each range, followed by the applied index.
type Content = [usize; RANGES + 1];

const CONSISTENT: &str = "all data of a running replica reflects its applied index";
const DURABLE: &str = "the follower can recover every acknowledged entry without the leader";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The sender reads each file from its current state instead of one engine snapshot.
    NoEngineSnapshot,
    /// Recovery does not repeat an interrupted ingestion.
    NoRedoMarker,
    /// The follower acknowledges a snapshot of which it has only some files.
    AcknowledgeEarly,
    /// The follower installs a snapshot although it has not flushed the base.
    UnflushedBase,
    /// The follower logs entries while the marker of a snapshot with omitted ranges is open.
    AppendUnderMarker,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct ReplicaCopy {
    /// The range that each committed entry writes.
    log: Vec<usize>,
    /// The index up to which the leader counts the follower towards a quorum.
    acknowledged: usize,
    snapshot_index: usize,
    base: usize,
    /// The staged files. `None` stands for an omitted range.
    staged: Vec<Option<usize>>,
    /// The end of the follower's durable log.
    log_end: usize,
    has_marker: bool,
    /// The next file to ingest. The replica does not run meanwhile.
    ingesting: Option<usize>,
    engine: Content,
    flushed: Content,
}

impl ReplicaCopy {
    fn content_at(&self, index: usize) -> Content {
        std::array::from_fn(|file| {
            self.log[..index].iter().filter(|range| file == RANGES || **range == file).count()
        })
    }
}

impl Protocol for ReplicaCopy {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        for range in 0..RANGES {
            steps.add("write", self.log.len() < MAX_INDEX, |s| s.log.push(range));
        }
        steps.add("flush", true, |s| s.flushed = s.engine);
        steps.add("crash and recover", true, |s| {
            (s.engine, s.ingesting) = (s.flushed, s.has_marker.then_some(0))
        });
        if let Some(file) = self.ingesting {
            return steps.add("ingest", true, |s| {
                s.engine[file] = s.staged[file].unwrap_or(s.engine[file]);
                s.ingesting = (file < RANGES).then_some(file + 1);
            });
        }
        let applied = self.engine[RANGES];
        // An open marker keeps its files.
        steps.add("start transfer", !self.has_marker, |s| {
            (s.snapshot_index, s.base, s.staged) = (s.log.len(), applied, Vec::new())
        });
        let file = self.staged.len();
        steps.add("stage", file <= RANGES, |s| {
            let index = if bug == Some(Bug::NoEngineSnapshot) { s.log.len() } else { s.snapshot_index };
            let content = s.content_at(index)[file];
            let is_needed = s.base == 0 || content != s.content_at(s.base)[file];
            s.staged.push(is_needed.then_some(content));
            if bug == Some(Bug::AcknowledgeEarly) {
                s.acknowledged = s.snapshot_index;
            }
        });
        let has_base =
            self.base <= if bug == Some(Bug::UnflushedBase) { applied } else { self.flushed[RANGES] };
        steps.add("log marker", file > RANGES && self.snapshot_index > self.log_end && has_base, |s| {
            (s.log_end, s.ingesting) = (s.snapshot_index, Some(0));
            s.has_marker = bug != Some(Bug::NoRedoMarker);
        });
        steps.add("end marker", self.flushed == self.engine, |s| s.has_marker = false);
        let may_append = !self.has_marker || self.base == 0 || bug == Some(Bug::AppendUnderMarker);
        steps.add("append", may_append && self.log_end < self.log.len(), |s| s.log_end += 1);
        // Stopping at the first inconsistency keeps the broken variants finite.
        steps.add("apply", applied < self.log_end && self.engine == self.content_at(applied), |s| {
            s.engine = s.content_at(applied + 1)
        });
        steps.add("acknowledge", true, |s| s.acknowledged = s.log_end);
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(CONSISTENT, |_, s: &Self| {
                s.ingesting.is_some() || s.engine == s.content_at(s.engine[RANGES])
            }),
            Property::always(DURABLE, |_, s: &Self| {
                s.acknowledged <= s.log_end && (!s.has_marker || s.staged.len() > RANGES)
            }),
            Property::sometimes("recovery returns to the snapshot after later entries", |_, s: &Self| {
                s.ingesting.is_some() && s.engine[RANGES] > s.snapshot_index
            }),
            Property::sometimes("an installed snapshot omits a range", |_, s: &Self| {
                s.has_marker && s.staged.contains(&None)
            }),
        ]
    }
}

#[test]
fn copy_is_atomic_and_durable() {
    assert_correct::<ReplicaCopy>();
}

#[test]
#[ignore = "long"]
fn detects_broken_variants() {
    for bug in [Bug::NoEngineSnapshot, Bug::NoRedoMarker, Bug::UnflushedBase, Bug::AppendUnderMarker] {
        assert_violates::<ReplicaCopy>(bug, CONSISTENT);
    }
    assert_violates::<ReplicaCopy>(Bug::AcknowledgeEarly, DURABLE);
}
