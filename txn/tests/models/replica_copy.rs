//! A follower catches up by a snapshot of a shard (`raft/src/snapshot/mod.rs`).
//!
//! The snapshot consists of several files, which are staged and ingested one at a time. The content
//! of a file, or of its part of the engine, is the log index that it reflects. The leader keeps
//! writing, transfers restart, and the follower may crash at any step.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const FILES: usize = 3;
const MAX_INDEX: u8 = 3;

const CONSISTENT: &str = "all data of a running replica reflects one index";
const DURABLE: &str = "the follower can recover every acknowledged entry without the leader";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// The sender reads each file from its current state instead of one engine snapshot.
    NoEngineSnapshot,
    /// Recovery does not repeat an interrupted ingestion.
    NoRedoMarker,
    /// The follower acknowledges a snapshot of which it has only some files.
    AcknowledgeEarly,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct ReplicaCopy {
    leader_index: u8,
    /// The index up to which the leader counts the follower towards a quorum.
    acknowledged: u8,
    snapshot_index: u8,
    staged: Vec<u8>,
    /// The end of the follower's durable log.
    log_end: u8,
    has_marker: bool,
    /// The next file to ingest. The replica does not run meanwhile.
    ingesting: Option<usize>,
    engine: [u8; FILES],
}

impl Protocol for ReplicaCopy {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        steps.add("write", self.leader_index < MAX_INDEX, |s| s.leader_index += 1);
        steps.add("crash and recover", true, |s| s.ingesting = s.has_marker.then_some(0));
        if let Some(file) = self.ingesting {
            return steps.add("ingest", true, |s| {
                s.engine[file] = s.staged[file];
                s.ingesting = Some(file + 1).filter(|next| *next < FILES);
            });
        }
        // An open marker keeps its files.
        steps.add("start transfer", !self.has_marker, |s| {
            (s.snapshot_index, s.staged) = (s.leader_index, Vec::new())
        });
        steps.add("stage", self.staged.len() < FILES, |s| {
            s.staged.push(if bug == Some(Bug::NoEngineSnapshot) { s.leader_index } else { s.snapshot_index });
            if bug == Some(Bug::AcknowledgeEarly) {
                s.acknowledged = s.snapshot_index;
            }
        });
        steps.add("log marker", self.staged.len() == FILES && self.snapshot_index > self.log_end, |s| {
            (s.log_end, s.ingesting) = (s.snapshot_index, Some(0));
            s.has_marker = bug != Some(Bug::NoRedoMarker);
        });
        steps.add("flush and end marker", self.has_marker, |s| s.has_marker = false);
        steps.add("append", self.log_end < self.leader_index, |s| s.log_end += 1);
        // The last file holds the applied index.
        steps.add("apply", self.engine[FILES - 1] < self.log_end, |s| {
            s.engine = s.engine.map(|index| (index + 1).min(MAX_INDEX))
        });
        steps.add("acknowledge", true, |s| s.acknowledged = s.log_end);
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(CONSISTENT, |_, s: &Self| {
                s.ingesting.is_some() || s.engine == [s.engine[0]; FILES]
            }),
            Property::always(DURABLE, |_, s: &Self| {
                s.acknowledged <= s.log_end && (!s.has_marker || s.staged.len() == FILES)
            }),
            Property::sometimes("recovery returns to the snapshot after later entries", |_, s: &Self| {
                s.engine[0] < s.engine[1]
            }),
        ]
    }
}

#[test]
fn copy_is_atomic_and_durable() {
    assert_correct::<ReplicaCopy>();
}

#[test]
fn detects_broken_variants() {
    assert_violates::<ReplicaCopy>(Bug::NoEngineSnapshot, CONSISTENT);
    assert_violates::<ReplicaCopy>(Bug::NoRedoMarker, CONSISTENT);
    assert_violates::<ReplicaCopy>(Bug::AcknowledgeEarly, DURABLE);
}
