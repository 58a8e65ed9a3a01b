//! Schedules that concentrate on one subsystem.
//!
//! Most protocol bugs need two or three faults within one transaction. If all rates are drawn
//! independently, few seeds have enough faults of related kinds. Most seeds of
//! the general search therefore have a focus. Its faults are dense, and the others rare. Their
//! order, times, nodes and protocol steps are still random.

use cairn_kv::env::Channel;
use cairn_kv::sim::SimRng;
use cairn_raft::FaultPoint;

use super::fault_points::PointFault;
use super::schedule::{ClusterFault, FaultEvent};

/// The steps of a change of a shard's replicas.
const REPLICA_STEPS: [FaultPoint; 4] = [
    FaultPoint::SnapshotMarkerLogged,
    FaultPoint::SnapshotIngested,
    FaultPoint::RemovalMarkerLogged,
    FaultPoint::VoterChangeBegun,
];

/// The steps at which a request has been routed and not executed.
const ROUTED_STEPS: [FaultPoint; 3] =
    [FaultPoint::RequestAccepted, FaultPoint::CommitRouted, FaultPoint::TimestampChosen];

/// The steps at which a request has taken effect, and its sender does not know that.
const UNANSWERED_STEPS: [FaultPoint; 3] =
    [FaultPoint::RequestExecuted, FaultPoint::IntentsWritten, FaultPoint::VoteReplicated];

/// The steps of intent resolution. They take long in production, where large transactions have
/// millions of rows and an anchor may be far away.
const RESOLUTION_STEPS: [FaultPoint; 4] = [
    FaultPoint::OutcomeQueried,
    FaultPoint::LargeCommitDecided,
    FaultPoint::ResolutionDue,
    FaultPoint::SpanResolved,
];

/// The subsystem that gets most faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultFocus {
    /// Shards split, merge and move, and nodes learn of that late.
    Shards,
    /// Leases move in the middle of requests.
    Leases,
    /// Nodes stop or are cut off for long enough to lose their leases.
    Outages,
    /// Voters change and replicas move while nodes fail. Requires spare nodes.
    Replicas,
    /// Steps are only delayed, so that caches fill and transactions overlap.
    Delays,
}

impl FaultFocus {
    pub(super) fn draw(seed: u64) -> Option<FaultFocus> {
        use FaultFocus::{Delays, Leases, Outages, Replicas, Shards};
        let rng = SimRng::stream(seed, "fault focus");
        let focus = *rng.choose(&[
            Shards, Shards, Shards, Leases, Leases, Leases, Outages, Outages, Replicas, Replicas, Delays,
        ]);
        (!rng.one_in(6)).then_some(focus)
    }

    /// Generates the faults for `ms` milliseconds. `slowdown` divides their rates.
    pub(super) fn generate(self, seed: u64, nodes: usize, ms: u64, slowdown: u64) -> Vec<FaultEvent> {
        use ClusterFault::{AtPoint, MergeShard, SplitAt, SplitAtWrite, Stall, SwapVoter, TakeLease};
        let rng = SimRng::stream(seed, "schedule of the focus");
        let points = match self {
            FaultFocus::Replicas => REPLICA_STEPS.to_vec(),
            FaultFocus::Shards if rng.one_in(3) => ROUTED_STEPS.to_vec(),
            FaultFocus::Leases if rng.one_in(2) => UNANSWERED_STEPS.to_vec(),
            _ => {
                // Mostly the steps of transactions, which come last.
                let first = FaultPoint::ALL.partition_point(|point| *point < FaultPoint::RequestAccepted);
                (0..8).map(|n| *rng.choose(&FaultPoint::ALL[if n < 2 { 0 } else { first }..])).collect()
            }
        };
        let mut events = Vec::new();
        // Adds faults with one of the mean intervals, each with a duration within the bounds.
        let mut add =
            |intervals_ms: &[u64], (min_ms, max_ms): (u64, u64), draw: &dyn Fn() -> ClusterFault| {
                for _ in 0..ms / slowdown / rng.choose(intervals_ms) {
                    let (at_ms, node) = (rng.below(ms), rng.below(nodes as u64) as usize);
                    events.push(FaultEvent {
                        at_ms,
                        node,
                        fault: draw(),
                        duration_ms: rng.between(min_ms, max_ms),
                    });
                }
            };
        let at_point = |faults: &[PointFault]| AtPoint(*rng.choose(&points), *rng.choose(faults));
        let split = || *rng.choose(&[SplitAtWrite, SplitAt { point: rng.below(64), new_shard: true }]);
        let outage_at_point =
            || at_point(&[PointFault::Crash, PointFault::Suspend, PointFault::Deafen, PointFault::Mute]);
        let take_lease = || TakeLease(rng.below(64));
        match self {
            FaultFocus::Shards => {
                add(&[80, 200], (0, 0), &split);
                add(&[100, 400], (0, 0), &|| MergeShard(rng.below(64)));
                add(&[50, 200], (0, 0), &take_lease);
                add(&[30, 100], (3, 25), &|| {
                    at_point(&[PointFault::MergeShard, PointFault::MergeShard, PointFault::SplitShard])
                });
                add(&[200, 400, u64::MAX], (20, 120), &|| {
                    Stall(*rng.choose(&[Channel::Raft, Channel::Raft, Channel::Request]))
                });
            }
            FaultFocus::Leases => {
                add(&[150, 500], (0, 0), &split);
                add(&[50, 200], (0, 0), &take_lease);
                add(&[15, 50], (1, 10), &|| at_point(&[PointFault::LoseLease]));
                add(&[100, u64::MAX, u64::MAX], (1, 10), &|| at_point(&[PointFault::Cancel]));
                add(&[200, u64::MAX], (10, 100), &|| Stall(*rng.choose(&Channel::ALL)));
            }
            FaultFocus::Outages => {
                use ClusterFault::{Crash, Deafen, Isolate, Lag, Mute, Suspend};
                add(&[300, 1_000], (0, 0), &split);
                add(&[150], (0, 0), &take_lease);
                add(&[600, 1_100, 1_700], (600, 1_400), &|| {
                    *rng.choose(&[
                        Crash,
                        Suspend,
                        Suspend,
                        Lag(700),
                        Isolate,
                        Deafen,
                        Mute,
                        Stall(Channel::Liveness),
                    ])
                });
                add(&[1_000, u64::MAX], (500, 1_000), &outage_at_point);
            }
            FaultFocus::Replicas => {
                add(&[300], (0, 0), &split);
                add(&[200], (0, 0), &take_lease);
                add(&[30], (0, 0), &|| SwapVoter(rng.below(64)));
                add(&[200], (600, 900), &outage_at_point);
            }
            FaultFocus::Delays => add(&[50], (5, 40), &|| at_point(&[PointFault::Pause])),
        }
        if nodes > 1 && rng.one_in(3) {
            // A follower lags from the start, while the initial shards are created.
            let (node, duration_ms) = (1 + rng.below(nodes as u64 - 1) as usize, rng.between(300, 600));
            events.push(FaultEvent { at_ms: 0, node, fault: Stall(Channel::Raft), duration_ms });
            if !rng.one_in(3) {
                // As after any partition, it gets responses again before it has caught up.
                events.push(FaultEvent {
                    at_ms: 0,
                    node,
                    fault: ClusterFault::Deafen,
                    duration_ms: duration_ms / 2,
                });
            }
        }
        events
    }
}

/// Generates the faults that last for a whole swarm run of `ms` milliseconds: slow protocol steps,
/// and late copies of frames. The resolution of a seed's few rows is always slow if they stand for
/// those of `bulk_writes`.
pub(super) fn generate_delays(seed: u64, ms: u64, bulk_writes: bool) -> Vec<FaultEvent> {
    let (rng, mut events) = (SimRng::stream(seed, "schedule of delays"), Vec::new());
    let mut add = |fault, duration_ms| events.push(FaultEvent { at_ms: 0, node: 0, fault, duration_ms });
    for &point in FaultPoint::ALL {
        if bulk_writes && point == FaultPoint::ResolutionDue {
            add(ClusterFault::SlowPoint(point, *rng.choose(&[0, 2])), *rng.choose(&[15, 60]));
        } else if RESOLUTION_STEPS.contains(&point) && rng.one_in(2) {
            add(ClusterFault::SlowPoint(point, *rng.choose(&[2, 5])), *rng.choose(&[15, 60]));
        } else if rng.one_in(3) {
            add(ClusterFault::SlowPoint(point, *rng.choose(&[10, 40])), *rng.choose(&[5, 20]));
        }
    }
    if rng.one_in(2) {
        let (per_mille, delay_ms) = (*rng.choose(&[50, 300]), *rng.choose(&[30, 100, 300]));
        // All copies arrive before the end of fault injection.
        add(ClusterFault::LateCopies { per_mille, delay_ms }, ms.saturating_sub(delay_ms));
    }
    events
}
