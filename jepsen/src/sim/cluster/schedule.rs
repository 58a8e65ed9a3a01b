//! The fault schedule of a cluster simulation. It is generated from the seed before the run starts,
//! so that a failing schedule can be shrunk afterwards.

use std::fmt;

use cairn_kv::env::Channel;
use cairn_kv::sim::SimRng;
use cairn_raft::FaultPoint;
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;

use super::fault_points::PointFault;
use super::targeted::{COMMIT_STEPS, TargetedFault};

/// Maximum skew between clocks. It is below the maximum offset that nodes tolerate.
const MAX_SKEW_MICROS: u64 = 70_000;

/// Split keys are chosen among this many first keys, which cover the catalog and the workloads'
/// tables.
const SPLIT_KEY_CHOICES: u64 = 600;

/// A fault or an administrative action applied to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterFault {
    /// The node loses power.
    Crash,
    /// The node loses power in the middle of its work, at a task poll or at a disk or engine
    /// operation.
    CrashSoon {
        /// Number of polls or operations until the crash.
        after: u64,
        /// If true, `after` counts operations.
        at_operation: bool,
    },
    /// Cuts all links to and from the node.
    Isolate,
    /// Cuts all links to the node.
    Deafen,
    /// Cuts all links from the node.
    Mute,
    /// Suspends the node's process.
    Suspend,
    /// Holds back the frames that the node receives on one channel.
    Stall(Channel),
    /// Delays the frames that the node receives on one channel by this many milliseconds.
    SlowChannel(Channel, u64),
    /// Delivers some frames of all nodes again.
    LateCopies {
        per_mille: u64,
        /// Maximum delay of a copy.
        delay_ms: u64,
    },
    /// Cuts all links. Liveness support may expire, but no other node can take over.
    Blackout,
    /// Delays all frames to the node by this many milliseconds, so that it learns late of the other
    /// nodes' clocks.
    Lag(u64),
    /// Cuts the link to the given node, in that direction only.
    CutTo(usize),
    /// Makes the link to a node lose, duplicate and delay frames.
    Flaky {
        to: usize,
        /// Loss rate in per mille.
        lost: u64,
        /// Duplication rate in per mille.
        repeated: u64,
        /// Maximum delay.
        delay_ms: u64,
    },
    /// Slows down the disk's syncs.
    SlowDisk {
        /// Maximum duration of a sync.
        sync_ms: u64,
    },
    /// Sets the wall clock this many microseconds ahead.
    ClockSkew(u64),
    /// Skews the wall clock beyond the maximum offset.
    ExcessClockSkew,
    /// Transfers one of the node's leases to the given node.
    TransferLease(usize),
    /// Transfers the leadership of a range's shard, unless that is the first shard.
    TransferRangeLeader {
        /// Selects the range.
        range: u64,
        to: usize,
    },
    /// Splits a range at the node's key with this index.
    Split(u64),
    /// Like `Split`, but the right side becomes a new shard.
    SplitShard(u64),
    /// Like `SplitShard`, at a key that some transaction has just written.
    SplitAtWrite,
    /// Makes a learner of the shard with this index a voter, in place of another.
    SwapVoter(u64),
    /// Merges one of the node's ranges into its left neighbor.
    Merge(u64),
    /// Merges a shard with the one before it.
    MergeShard(u64),
    /// Runs a SQL split at one of the workloads' split points ([`crate::workload::split_points`]).
    SplitAt {
        /// Selects the split point.
        point: u64,
        /// If true, the right side becomes a new shard.
        new_shard: bool,
    },
    /// Runs a SQL merge at one of the workloads' split points.
    MergeAt(u64),
    /// Transfers the lease of one shard to the node.
    TakeLease(u64),
    /// Like `TakeLease`, but the node asks the leaseholder, as `RELOCATE LEASE` does.
    RelocateLease(u64),
    /// Arms a targeted fault for the next multi-shard commit, on any node, that reaches this step.
    Targeted(TargetedFault, FaultPoint),
    /// Arms a fault for the next task, on any node, that reaches this fault point.
    AtPoint(FaultPoint, PointFault),
    /// From now on, delays tasks at a fault point by up to the event's duration, for at most the
    /// reciprocal of this number as a share of the time, or always if it is zero.
    SlowPoint(FaultPoint, u64),
    /// Flushes the engine.
    Flush,
    /// Runs a full garbage collection.
    CollectGarbage,
    /// Cancels all running statements.
    Cancel,
    /// The node loses power and stays down for the event's duration, which may get it replaced.
    Outage,
    /// The node dies permanently if the cluster can tolerate that now. Otherwise it only crashes.
    Die,
    /// Decommissions the node, if enough others remain, and recommissions it later.
    Decommission,
    /// Fills the disk until this percentage of its reserve is free. At 0, writes fail.
    FullDisk(u64),
    /// No sync of the disk completes.
    StalledDisk,
    /// Corrupts the store, unless the cluster has lost one already. The node must replace it.
    CorruptDisk {
        /// A bit for each of the engine's 64 blocks that cannot be read.
        blocks: u64,
        /// If true, the node also loses power, and then cannot open its log.
        is_log_hit: bool,
    },
    /// Drains the node if it agrees, and later restarts it gracefully.
    Drain,
    /// Starts a rolling upgrade. A run with this event begins at the previous cluster version.
    Upgrade,
}

impl ClusterFault {
    /// Returns whether the fault stops a node.
    pub fn is_crash(self) -> bool {
        match self {
            ClusterFault::Targeted(fault, _) => {
                !matches!(fault, TargetedFault::AnchorMoves | TargetedFault::OtherMoves)
            }
            ClusterFault::AtPoint(_, fault) => fault == PointFault::Crash,
            ClusterFault::Crash
            | ClusterFault::CrashSoon { .. }
            | ClusterFault::ExcessClockSkew
            | ClusterFault::Outage
            | ClusterFault::FullDisk(0)
            | ClusterFault::CorruptDisk { .. }
            | ClusterFault::Die => true,
            _ => false,
        }
    }
}

/// One entry of the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultEvent {
    /// Virtual milliseconds after the clients started.
    pub at_ms: u64,
    /// Index of the affected node.
    pub node: usize,
    pub fault: ClusterFault,
    /// Duration of the fault, for faults that are reverted.
    pub duration_ms: u64,
}

impl fmt::Display for FaultEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FaultEvent { at_ms, node, fault, duration_ms } = self;
        write!(f, "at {at_ms} ms: node {}: {fault:?}, for {duration_ms} ms", node + 1)
    }
}

/// Generates the basic schedule for `ms` milliseconds and `nodes` nodes.
pub fn generate(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of misfortunes");
    let mut events = Vec::new();
    let mut at_ms = 200;
    while at_ms < ms {
        let node = rng.below(nodes as u64) as usize;
        let other = (node + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let fault = match rng.below(27) {
            0 | 1 => ClusterFault::Crash,
            2 => ClusterFault::CrashSoon { after: rng.below(2_000), at_operation: false },
            3 => ClusterFault::CrashSoon { after: rng.below(60), at_operation: true },
            4 | 5 => ClusterFault::Isolate,
            6 | 7 => ClusterFault::CutTo(other),
            8..=10 => ClusterFault::Flaky {
                to: other,
                lost: rng.below(400),
                repeated: rng.below(300),
                delay_ms: *rng.choose(&[1, 20, 300]),
            },
            11 | 12 => ClusterFault::SlowDisk { sync_ms: *rng.choose(&[5, 60, 900]) },
            13 | 14 => ClusterFault::ClockSkew(rng.below(MAX_SKEW_MICROS)),
            15 if rng.one_in(3) => ClusterFault::ExcessClockSkew,
            15 | 16 => ClusterFault::TransferLease(other),
            17 | 18 => ClusterFault::Flush,
            19 => ClusterFault::CollectGarbage,
            20 => ClusterFault::Cancel,
            21..=24 => ClusterFault::Split(rng.below(SPLIT_KEY_CHOICES)),
            25 => ClusterFault::TransferRangeLeader { range: rng.below(16), to: other },
            _ => ClusterFault::TransferLease(other),
        };
        events.push(FaultEvent { at_ms, node, fault, duration_ms: rng.between(50, 1_500) });
        at_ms += rng.between(10, 500);
    }
    events
}

/// Generates the additional events of a multi-shard run: shard splits and merges, lease transfers
/// and targeted faults.
///
/// It starts by creating a shard at each of the workloads' first `shard_count` split points. Their
/// leases go round-robin to the bootstrap nodes, so an index and its table have different
/// leaseholders.
pub fn generate_shard_events(seed: u64, nodes: usize, ms: u64, shard_count: usize) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of shards");
    let event =
        |at_ms, fault| FaultEvent { at_ms, node: rng.below(nodes as u64) as usize, fault, duration_ms: 0 };
    let mut events = Vec::new();
    for point in 0..shard_count as u64 {
        events.push(event(point * 30, ClusterFault::SplitAt { point, new_shard: true }));
        let node = (seed % REPLICATION_FACTOR as u64 + point) as usize % nodes.min(REPLICATION_FACTOR);
        events.push(FaultEvent { node, ..event(point * 30 + 100, ClusterFault::TakeLease(point + 1)) });
    }
    let mut at_ms = 200;
    while at_ms < ms {
        let fault = match rng.below(10) {
            0 => ClusterFault::SplitShard(rng.below(SPLIT_KEY_CHOICES)),
            1 | 2 => ClusterFault::SplitAt { point: rng.below(64), new_shard: !rng.one_in(3) },
            3..=5 => ClusterFault::TakeLease(rng.below(64)),
            _ => ClusterFault::Targeted(*rng.choose(&TargetedFault::ALL), *rng.choose(&COMMIT_STEPS)),
        };
        events.push(event(at_ms, fault));
        at_ms += rng.between(20, 400);
    }
    for _ in 0..ms / 1_500 {
        events.push(event(rng.between(500, ms), ClusterFault::MergeShard(rng.below(64))));
    }
    events
}

/// Generates the faults that only swarm runs have: blackouts, lease relocations and SQL merges.
pub fn generate_swarm_events(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of the swarm");
    let event = |_| {
        let (node, index) = (rng.below(nodes as u64) as usize, rng.below(64));
        let fault = *rng.choose(&[
            ClusterFault::Blackout,
            ClusterFault::MergeAt(index),
            ClusterFault::RelocateLease(index),
        ]);
        FaultEvent { at_ms: rng.below(ms), node, fault, duration_ms: rng.between(50, 700) }
    };
    (0..ms / 500).map(event).collect()
}

/// Generates periods in which one node lags, and its clock is behind all others. Only then can a
/// snapshot from that node miss an acknowledged commit: otherwise, the messages of the commit
/// advance its clock in time.
pub fn generate_lags(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of lags");
    let (mut events, mut at_ms) = (Vec::new(), 300);
    while at_ms < ms {
        let (lagging, duration_ms) = (rng.below(nodes as u64) as usize, rng.between(200, 600));
        for node in 0..nodes {
            let skew = if node == lagging { 0 } else { MAX_SKEW_MICROS - 1 };
            events.push(FaultEvent { at_ms, node, fault: ClusterFault::ClockSkew(skew), duration_ms: 0 });
        }
        let fault = ClusterFault::Lag(*rng.choose(&[5, 20, 40]));
        events.push(FaultEvent { at_ms, node: lagging, fault, duration_ms });
        at_ms += duration_ms + rng.between(1, 100);
    }
    events
}

/// Generates periods in which one node receives Raft messages later than requests and responses. It
/// keeps up well enough not to prevent merges, but its replicas show each split or merge late.
pub fn generate_stale_replicas(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of stale replicas");
    let (mut events, mut at_ms) = (Vec::new(), 0);
    while at_ms < ms {
        let (node, duration_ms) = (rng.below(nodes as u64) as usize, rng.between(200, 600));
        let fault = ClusterFault::SlowChannel(Channel::Raft, *rng.choose(&[5, 15, 40]));
        events.push(FaultEvent { at_ms, node, fault, duration_ms });
        at_ms += duration_ms + rng.between(5, 50);
    }
    events
}

/// Generates frequent manual splits and merges.
pub fn generate_merges(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of merges");
    let mut events = Vec::new();
    let mut at_ms = 0;
    while at_ms < ms {
        let (node, key) = (rng.below(nodes as u64) as usize, rng.below(SPLIT_KEY_CHOICES));
        let fault = if rng.one_in(2) { ClusterFault::Split(key) } else { ClusterFault::Merge(key) };
        events.push(FaultEvent { at_ms, node, fault, duration_ms: 0 });
        at_ms += rng.between(5, 80);
    }
    events
}

/// Generates short periods in which a link duplicates frames and delays them by seconds, and lease
/// transfers during those delays.
pub fn generate_stragglers(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of stragglers");
    let random_node = || rng.below(nodes as u64) as usize;
    let mut events = Vec::new();
    let mut at_ms = 200;
    while at_ms < ms {
        let node = random_node();
        let to = (node + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        // All delayed frames arrive before the end of fault injection.
        let delay_ms = rng.between(500, 4_000).min(ms - at_ms);
        let fault = ClusterFault::Flaky { to, lost: 0, repeated: 1_000, delay_ms };
        events.push(FaultEvent { at_ms, node, fault, duration_ms: rng.between(2, 30) });
        if rng.one_in(3) {
            let (at_ms, fault) = (at_ms + rng.below(delay_ms), ClusterFault::TakeLease(rng.below(64)));
            events.push(FaultEvent { at_ms, node: random_node(), fault, duration_ms: 0 });
        }
        at_ms += rng.between(30, 250);
    }
    events
}

/// Generates outages, permanent deaths and decommissionings, for a cluster with spare nodes.
pub fn generate_departures(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of departures");
    let mut events = Vec::new();
    let mut at_ms = rng.between(200, 1_500);
    while at_ms < ms {
        let fault = *rng.choose(&[ClusterFault::Die, ClusterFault::Outage, ClusterFault::Decommission]);
        let node = rng.below(nodes as u64) as usize;
        events.push(FaultEvent { at_ms, node, fault, duration_ms: rng.between(300, 4_000) });
        at_ms += rng.between(200, 2_500);
    }
    events
}

/// Generates full, stalled and corrupt disks, drains and an upgrade. A seed has only some of these
/// kinds.
pub fn generate_operations(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    let rng = SimRng::stream(seed, "schedule of operations");
    let kinds = [rng.below(5), rng.below(5), rng.below(5)];
    let (mut events, mut at_ms) = (Vec::new(), rng.between(100, 600));
    while at_ms < ms {
        let fault = match rng.choose(&kinds) {
            0 => ClusterFault::FullDisk(*rng.choose(&[0, 1, 50, 90, 120])),
            1 => ClusterFault::StalledDisk,
            2 => ClusterFault::CorruptDisk { blocks: rng.draw() >> rng.below(64), is_log_hit: rng.one_in(3) },
            3 => ClusterFault::Drain,
            _ => ClusterFault::Upgrade,
        };
        let duration_ms = if rng.one_in(8) { 12_000 } else { rng.below(1_500) };
        events.push(FaultEvent { at_ms, node: rng.below(nodes as u64) as usize, fault, duration_ms });
        at_ms += rng.between(100, 2_000);
    }
    events
}

/// Shrinks a failing schedule by removing ever smaller chunks of `events` while it still fails
/// (delta debugging). Uses at most `tries` runs.
pub fn shrink(events: &[FaultEvent], tries: usize, fails: impl Fn(&[FaultEvent]) -> bool) -> Vec<FaultEvent> {
    let mut kept = events.to_vec();
    let (mut chunk_len, mut tried) = (kept.len().div_ceil(2), 0);
    while chunk_len > 0 && !kept.is_empty() {
        let (mut start, mut has_shrunk) = (0, false);
        while start < kept.len() && tried < tries {
            let end = (start + chunk_len).min(kept.len());
            let without: Vec<FaultEvent> = [&kept[..start], &kept[end..]].concat();
            tried += 1;
            if fails(&without) {
                (kept, has_shrunk) = (without, true);
            } else {
                start = end;
            }
        }
        if tried >= tries {
            break;
        }
        if !has_shrunk || chunk_len > 1 {
            chunk_len = if chunk_len == 1 { 0 } else { chunk_len.div_ceil(2) };
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinks_to_the_causing_events() {
        let events = generate(7, 3, 20_000);
        assert!(events.len() > 30);
        let causes = [events[5], events[29]];
        let shrunk = shrink(&events, 1_000, |tried| causes.iter().all(|cause| tried.contains(cause)));
        assert_eq!(shrunk, causes);
        assert_eq!(shrink(&events, 1_000, |_| true), [], "it fails without any event");
    }

    #[test]
    fn clock_skew_stays_within_the_limit() {
        for seed in 0..50 {
            let exceeds_limit = |event: &FaultEvent| matches!(event.fault, ClusterFault::ClockSkew(skew) if skew >= MAX_SKEW_MICROS);
            assert!(!generate(seed, 5, 10_000).iter().any(exceeds_limit));
        }
    }
}
