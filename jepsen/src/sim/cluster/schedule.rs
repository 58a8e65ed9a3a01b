//! What befalls a cluster, drawn from a seed before it runs, so that it can be taken apart afterwards.

use std::fmt;

use cairn_kv::sim::SimRng;
use cairn_server::cluster::placement::VOTERS;
use cairn_txn::Progress;

use super::ambush::{Blow, STEPS};

/// Clocks may be off from one another by so much, microseconds: less than what nodes tolerate.
const MOST_OFF_MICROS: u64 = 70_000;

/// Before one of so many keys ranges are split: of the catalog and of the workloads' tables.
const KEYS_TO_SPLIT_AT: u64 = 600;

/// A misfortune.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Misfortune {
    /// The power fails.
    Crash,
    /// It fails in the middle of the node's work: at a poll or at an operation of disk or engine.
    CrashSoon {
        /// Polls or operations until then.
        after: u64,
        /// Operations.
        at_operation: bool,
    },
    /// Nothing comes or goes.
    Isolate,
    /// Nothing passes to that node.
    CutTo(usize),
    /// The way to that node loses, repeats and delays.
    Flaky {
        /// Where to.
        to: usize,
        /// Of a thousand.
        lost: u64,
        /// Of a thousand.
        repeated: u64,
        /// Longest delay.
        delay_ms: u64,
    },
    /// The disk's syncs take so long.
    SlowDisk {
        /// Most milliseconds.
        sync_ms: u64,
    },
    /// The wall clock is ahead by so many microseconds from now on.
    Clock(u64),
    /// The wall clock is wrong by more than any may be.
    WrongClock,
    /// The node, if it has the lease, gives it to that one.
    Cede(usize),
    /// The node, if it leads a range behind the first one, gives just that to another node.
    Stray {
        /// Which of them.
        range: u64,
        /// To whom.
        to: usize,
    },
    /// A range is split before one of the node's first keys.
    Split(u64),
    /// The same; what lies behind it is led by itself from then on.
    SplitApart(u64),
    /// One of the ranges that the node has is merged with the one before.
    Merge(u64),
    /// The same of a captain: its crew ends.
    EndCrew(u64),
    /// The node is told in SQL to split at one of the workloads' places ([`crate::workload::places`]).
    SplitAt {
        /// Which of them.
        place: u64,
        /// What lies behind it is led by itself from then on.
        apart: bool,
    },
    /// The node is given the lease of one of the crews.
    Lead(u64),
    /// The next commit over crews that takes a step, whosever it is, gets a blow.
    Ambush(Blow, Progress),
    /// The engine flushes.
    Flush,
    /// All garbage is collected.
    Collect,
    /// All running statements are canceled.
    Cancel,
    /// The power fails, and is away for so long that the node is replaced.
    Leave,
    /// The machine burns down, if the cluster can spare it now; else the power fails.
    Die,
    /// The node is decommissioned, if the others are enough, and recommissioned later.
    Decommission,
}

/// Something that happens at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    /// When, virtual milliseconds after the clients began.
    pub at_ms: u64,
    /// To whom.
    pub node: usize,
    /// What.
    pub what: Misfortune,
    /// How long it lasts, or until a crashed node starts again.
    pub for_ms: u64,
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { at_ms, node, what, for_ms } = self;
        write!(f, "at {at_ms} ms: node {}: {what:?}, for {for_ms} ms", node + 1)
    }
}

/// The misfortunes of `ms` milliseconds of a cluster of `nodes`.
pub fn draw(seed: u64, nodes: usize, ms: u64) -> Vec<Event> {
    let rng = SimRng::stream(seed, "schedule of misfortunes");
    let mut events = Vec::new();
    let mut at_ms = 200;
    while at_ms < ms {
        let node = rng.below(nodes as u64) as usize;
        let other = (node + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let what = match rng.below(27) {
            0 | 1 => Misfortune::Crash,
            2 => Misfortune::CrashSoon { after: rng.below(2_000), at_operation: false },
            3 => Misfortune::CrashSoon { after: rng.below(60), at_operation: true },
            4 | 5 => Misfortune::Isolate,
            6 | 7 => Misfortune::CutTo(other),
            8..=10 => Misfortune::Flaky {
                to: other,
                lost: rng.below(400),
                repeated: rng.below(300),
                delay_ms: *rng.choose(&[1, 20, 300]),
            },
            11 | 12 => Misfortune::SlowDisk { sync_ms: *rng.choose(&[5, 60, 900]) },
            13 | 14 => Misfortune::Clock(rng.below(MOST_OFF_MICROS)),
            15 if rng.one_in(3) => Misfortune::WrongClock,
            15 | 16 => Misfortune::Cede(other),
            17 | 18 => Misfortune::Flush,
            19 => Misfortune::Collect,
            20 => Misfortune::Cancel,
            21..=24 => Misfortune::Split(rng.below(KEYS_TO_SPLIT_AT)),
            25 => Misfortune::Stray { range: rng.below(16), to: other },
            _ => Misfortune::Cede(other),
        };
        events.push(Event { at_ms, node, what, for_ms: rng.between(50, 1_500) });
        at_ms += rng.between(10, 500);
    }
    events
}

/// Where ranges are split apart, who leads them next, and what befalls commits over them, in `ms` milliseconds of a cluster of `nodes`.
/// It begins with the first `places` of the workloads, led by one founder after the other: an index by another one than its rows.
pub fn draw_crews(seed: u64, nodes: usize, ms: u64, places: usize) -> Vec<Event> {
    let rng = SimRng::stream(seed, "schedule of crews");
    let event = |at_ms, what| Event { at_ms, node: rng.below(nodes as u64) as usize, what, for_ms: 0 };
    let mut events = Vec::new();
    for place in 0..places as u64 {
        events.push(event(place * 30, Misfortune::SplitAt { place, apart: true }));
        let node = (seed % VOTERS as u64 + place) as usize % nodes.min(VOTERS);
        events.push(Event { node, ..event(place * 30 + 100, Misfortune::Lead(place + 1)) });
    }
    let mut at_ms = 200;
    while at_ms < ms {
        let what = match rng.below(10) {
            0 => Misfortune::SplitApart(rng.below(KEYS_TO_SPLIT_AT)),
            1 | 2 => Misfortune::SplitAt { place: rng.below(64), apart: !rng.one_in(3) },
            3..=5 => Misfortune::Lead(rng.below(64)),
            _ => Misfortune::Ambush(*rng.choose(&Blow::ALL), *rng.choose(&STEPS)),
        };
        events.push(event(at_ms, what));
        at_ms += rng.between(20, 400);
    }
    for _ in 0..ms / 1_500 {
        events.push(event(rng.between(500, ms), Misfortune::EndCrew(rng.below(64))));
    }
    events
}

/// Where ranges are split and merged on request, in `ms` milliseconds of a cluster of `nodes`.
pub fn draw_merges(seed: u64, nodes: usize, ms: u64) -> Vec<Event> {
    let rng = SimRng::stream(seed, "schedule of merges");
    let mut events = Vec::new();
    let mut at_ms = 0;
    while at_ms < ms {
        let (node, key) = (rng.below(nodes as u64) as usize, rng.below(KEYS_TO_SPLIT_AT));
        let what = if rng.one_in(2) { Misfortune::Split(key) } else { Misfortune::Merge(key) };
        events.push(Event { at_ms, node, what, for_ms: 0 });
        at_ms += rng.between(5, 80);
    }
    events
}

/// Moments in `ms` milliseconds of a cluster of `nodes` at which frames set out that come seconds late, and twice; and leases that move meanwhile.
pub fn draw_stragglers(seed: u64, nodes: usize, ms: u64) -> Vec<Event> {
    let rng = SimRng::stream(seed, "schedule of stragglers");
    let any = || rng.below(nodes as u64) as usize;
    let mut events = Vec::new();
    let mut at_ms = 200;
    while at_ms < ms {
        let node = any();
        let to = (node + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        // All have come when the misfortunes end.
        let delay_ms = rng.between(500, 4_000).min(ms - at_ms);
        let what = Misfortune::Flaky { to, lost: 0, repeated: 1_000, delay_ms };
        events.push(Event { at_ms, node, what, for_ms: rng.between(2, 30) });
        if rng.one_in(3) {
            let (at_ms, what) = (at_ms + rng.below(delay_ms), Misfortune::Lead(rng.below(64)));
            events.push(Event { at_ms, node: any(), what, for_ms: 0 });
        }
        at_ms += rng.between(30, 250);
    }
    events
}

/// Who leaves, for a while or for good, in `ms` milliseconds of a cluster of `nodes` some of which it can spare.
pub fn draw_departures(seed: u64, nodes: usize, ms: u64) -> Vec<Event> {
    let rng = SimRng::stream(seed, "schedule of departures");
    let mut events = Vec::new();
    let mut at_ms = rng.between(200, 1_500);
    while at_ms < ms {
        let what = *rng.choose(&[Misfortune::Die, Misfortune::Leave, Misfortune::Decommission]);
        let node = rng.below(nodes as u64) as usize;
        events.push(Event { at_ms, node, what, for_ms: rng.between(300, 4_000) });
        at_ms += rng.between(200, 2_500);
    }
    events
}

/// The shortest list that still fails that leaving out pieces of `events` leads to, in at most `tries` runs.
pub fn shrink(events: &[Event], tries: usize, fails: impl Fn(&[Event]) -> bool) -> Vec<Event> {
    let mut kept = events.to_vec();
    let (mut piece, mut tried) = (kept.len().div_ceil(2), 0);
    while piece > 0 && !kept.is_empty() {
        let (mut at, mut shorter) = (0, false);
        while at < kept.len() && tried < tries {
            let end = (at + piece).min(kept.len());
            let without: Vec<Event> = [&kept[..at], &kept[end..]].concat();
            tried += 1;
            if fails(&without) {
                (kept, shorter) = (without, true);
            } else {
                at = end;
            }
        }
        if tried >= tries {
            break;
        }
        if !shorter || piece > 1 {
            piece = if piece == 1 { 0 } else { piece.div_ceil(2) };
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_shrunk_to_what_causes_it() {
        let events = draw(7, 3, 20_000);
        assert!(events.len() > 30);
        let causes = [events[5], events[29]];
        let shrunk = shrink(&events, 1_000, |tried| causes.iter().all(|cause| tried.contains(cause)));
        assert_eq!(shrunk, causes);
        assert_eq!(shrink(&events, 1_000, |_| true), [], "it fails without any");
    }

    #[test]
    fn clocks_stay_within_what_they_may_be_off() {
        for seed in 0..50 {
            let wrong =
                |event: &Event| matches!(event.what, Misfortune::Clock(off) if off >= MOST_OFF_MICROS);
            assert!(!draw(seed, 5, 10_000).iter().any(wrong));
        }
    }
}
