//! The change feed of one shard with two replicas (invariants `resolve-before-read` and
//! `change-buffer-gaps`).
//!
//! Two transactions commit through intents while a consumer reads one interval after another. The
//! lease moves without the old leaseholder knowing, the follower may skip entries by installing a
//! snapshot, and buffers are lost. A consumer of several shards reads the same interval from each,
//! so they need no model of their own.

use stateright::Property;

use super::{Protocol, Steps, Variant, assert_correct, assert_violates};

const TXNS: usize = 2;
const MAX_TIME: u8 = 3;

const COMPLETE: &str = "the consumer has every commit at or below its checkpoint";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A transaction may still choose a timestamp that has been read.
    NoClosing,
    /// The read does not wait for a committed transaction whose intents are unresolved.
    IgnoreIntents,
    /// A former leaseholder responds.
    UnconfirmedLease,
    /// Installing a snapshot leaves no gap in the buffer.
    SnapshotWithoutGap,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
enum Txn {
    #[default]
    Open,
    /// It has chosen its timestamp, and may yet abort.
    Prepared(u8),
    Committed(u8),
    /// The entry that writes its version is in the log.
    Resolved(u8),
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct Store {
    closed: u8,
    /// The timestamp of each transaction's version, or 0.
    engine: [u8; TXNS],
    buffer: [u8; TXNS],
    gap_upto: u8,
}

#[derive(Clone, Debug, Default, Hash, PartialEq)]
struct ChangeFeed {
    clock: u8,
    txns: [Txn; TXNS],
    stores: [Store; 2],
    leaseholder: usize,
    checkpoint: u8,
    delivered: [bool; TXNS],
}

impl Protocol for ChangeFeed {
    type Bug = Bug;

    fn steps(&self, bug: Option<Bug>, steps: &mut Steps<Self>) {
        let (leader, follower) = (self.leaseholder, 1 - self.leaseholder);
        steps.add("tick", self.clock < MAX_TIME, |s| s.clock += 1);
        for (id, txn) in self.txns.into_iter().enumerate() {
            let apply = |store: &mut Store, ts| (store.engine[id], store.buffer[id]) = (ts, ts);
            match txn {
                Txn::Open => {
                    for ts in 1..=self.clock {
                        let is_allowed = ts > self.stores[leader].closed || bug == Some(Bug::NoClosing);
                        steps.add("prepare", is_allowed, |s| s.txns[id] = Txn::Prepared(ts));
                    }
                }
                Txn::Prepared(ts) => {
                    steps.add("abort", true, |s| s.txns[id] = Txn::Open);
                    steps.add("commit", true, |s| s.txns[id] = Txn::Committed(ts));
                }
                Txn::Committed(ts) => steps.add("resolve", true, |s| {
                    s.txns[id] = Txn::Resolved(ts);
                    apply(&mut s.stores[leader], ts);
                }),
                Txn::Resolved(ts) => {
                    steps.add("replicate", self.stores[follower].engine[id] == 0, |s| {
                        apply(&mut s.stores[follower], ts)
                    });
                }
            }
        }
        let is_caught_up = self.stores[follower].engine == self.stores[leader].engine;
        steps.add("install snapshot", !is_caught_up, |s| {
            s.stores[follower].engine = s.stores[leader].engine;
            if bug != Some(Bug::SnapshotWithoutGap) {
                s.stores[follower].gap_upto = s.clock;
            }
        });
        steps.add("move the lease", is_caught_up && leader == 0, |s| {
            (s.leaseholder, s.stores[1].closed) = (1, s.clock)
        });
        steps.add("lose the buffer", true, |s| {
            (s.stores[leader].buffer, s.stores[leader].gap_upto) = ([0; TXNS], s.clock)
        });
        for (at, store) in self.stores.iter().enumerate() {
            if at != leader && (at > leader || bug != Some(Bug::UnconfirmedLease)) {
                continue;
            }
            steps.add("close", store.closed < self.clock, |s| s.stores[at].closed += 1);
            let must_wait = self.txns.iter().any(|txn| match *txn {
                Txn::Prepared(ts) => ts <= store.closed,
                Txn::Committed(ts) => ts <= store.closed && bug != Some(Bug::IgnoreIntents),
                Txn::Open | Txn::Resolved(_) => false,
            });
            steps.add("read", store.closed > self.checkpoint && !must_wait, |s| {
                let source = if store.gap_upto > s.checkpoint { store.engine } else { store.buffer };
                for (delivered, ts) in s.delivered.iter_mut().zip(source) {
                    *delivered |= s.checkpoint < ts && ts <= store.closed;
                }
                s.checkpoint = store.closed;
            });
        }
    }

    fn properties() -> Vec<Property<Variant<Self>>> {
        vec![
            Property::always(COMPLETE, |_, s: &Self| {
                s.txns.iter().zip(s.delivered).all(|(txn, is_delivered)| {
                    is_delivered
                        == matches!(*txn, Txn::Committed(ts) | Txn::Resolved(ts) if ts <= s.checkpoint)
                })
            }),
            Property::sometimes("everything is delivered after a failover", |_, s: &Self| {
                s.leaseholder == 1 && s.delivered == [true; TXNS]
            }),
        ]
    }
}

#[test]
fn resolved_intervals_are_complete() {
    assert_correct::<ChangeFeed>();
}

#[test]
fn detects_broken_variants() {
    for bug in [Bug::NoClosing, Bug::IgnoreIntents, Bug::UnconfirmedLease, Bug::SnapshotWithoutGap] {
        assert_violates::<ChangeFeed>(bug, COMPLETE);
    }
}
