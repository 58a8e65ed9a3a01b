//! Faults at the named protocol steps of the production code ([`FaultPoint`]).
//!
//! The seed enables a subset of the points, and the schedule arms them at random times. An armed
//! point stays armed until some node reaches it, so rare steps are hit as often as common ones.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_kv::sim::SimRng;
use cairn_raft::{FaultPoint, Store};
use futures_util::FutureExt;
use futures_util::future::select;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::schedule::{ClusterFault, FaultEvent};
use super::targeted::COMMIT_STEPS;
use super::world::SimCluster;

/// Long enough for the nemesis to inject a requested fault.
const NEMESIS_DELAY: Duration = Duration::from_micros(50);

/// How much longer a paused task waits for a merge.
const MERGE_TIME: Duration = Duration::from_millis(30);

/// What happens while a task is paused at a fault point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PointFault {
    /// Only the other tasks continue.
    Pause,
    /// The node loses power.
    Crash,
    /// The shard's lease is transferred to the node of the event, or to the next if that is the
    /// paused one.
    MoveLease,
    /// Like `MoveLease`, but without waiting for the commits in progress. Only swarm runs have
    /// this.
    LoseLease,
    /// The statements of all nodes are canceled. Only swarm runs have this.
    Cancel,
    /// The shard is merged with the one before it. Only swarm runs have this.
    MergeShard,
    /// [`ClusterFault::SplitAtWrite`]. Only swarm runs have this and the following.
    SplitShard,
    /// [`ClusterFault::Suspend`]. With this and the next two, the task does not pause by itself.
    Suspend,
    /// [`ClusterFault::Deafen`].
    Deafen,
    /// [`ClusterFault::Mute`].
    Mute,
}

/// For each point that was reached, the number of faults injected there.
#[derive(Clone, Debug, Default)]
pub struct FaultPointStats(BTreeMap<FaultPoint, u64>);

impl FaultPointStats {
    pub fn add(&mut self, other: &FaultPointStats) {
        for (point, faults) in &other.0 {
            *self.0.entry(*point).or_default() += faults;
        }
    }

    /// Returns the points that a multi-shard run should have reached and has not.
    pub fn unreached(&self, moves_replicas: bool) -> Vec<FaultPoint> {
        let needs_moves =
            |point| matches!(point, FaultPoint::RemovalMarkerLogged | FaultPoint::VoterChangeBegun);
        let expected = FaultPoint::ALL.iter().copied().filter(|point| moves_replicas || !needs_moves(*point));
        expected.filter(|point| !self.0.contains_key(point)).collect()
    }
}

impl fmt::Display for FaultPointStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} of {} fault points reached; faults injected: {:?}",
            self.0.len(),
            FaultPoint::ALL.len(),
            self.0
        )
    }
}

/// The arguments of [`FaultPoints::slow_down`], and when the point next delays a task.
struct SlowPoint {
    ratio: u64,
    max_ms: u64,
    next_at_ms: u64,
}

/// The fault points of all nodes.
#[derive(Default)]
pub struct FaultPoints {
    armed: Mutex<BTreeMap<FaultPoint, (PointFault, FaultEvent)>>,
    slow: Mutex<BTreeMap<FaultPoint, SlowPoint>>,
    /// Faults that an armed point has asked the nemesis to inject.
    pub(super) requested: Mutex<Vec<FaultEvent>>,
    stats: Mutex<FaultPointStats>,
    /// The nodes that have logged the marker of a Raft snapshot and not yet ingested all its files.
    pub(super) ingesting: Mutex<BTreeSet<usize>>,
}

impl FaultPoints {
    /// Pauses the next task that reaches `point` for the event's duration, and injects `fault`.
    pub fn arm(&self, point: FaultPoint, fault: PointFault, event: FaultEvent) {
        self.armed.lock().insert(point, (fault, event));
    }

    /// Delays tasks that reach `point` by up to `max_ms`, for at most 1 / `ratio` of the time. A
    /// rare step is thus always slow, and a frequent one does not stop the workload. A `ratio` of
    /// zero delays every task.
    pub fn slow_down(&self, point: FaultPoint, ratio: u64, max_ms: u64) {
        self.slow.lock().insert(point, SlowPoint { ratio, max_ms, next_at_ms: 0 });
    }

    pub fn disarm(&self) {
        self.slow.lock().clear();
        self.armed.lock().clear();
    }

    pub fn stats(&self) -> FaultPointStats {
        self.stats.lock().clone()
    }

    /// Returns the fault for a task that has reached `point`, if any.
    fn take_armed(&self, point: FaultPoint, rng: &SimRng) -> Option<(PointFault, FaultEvent)> {
        use PointFault::{Cancel, LoseLease, MergeShard, SplitShard};
        let mut armed = self.armed.lock();
        // A transaction often passes a point several times in a row, such as once for each shard.
        // A fault that is armed at a random time would mostly hit the first.
        let may_skip = matches!(armed.get(&point)?.0, LoseLease | Cancel | MergeShard | SplitShard);
        if may_skip && !rng.one_in(3) { None } else { armed.remove(&point) }
    }

    fn count(&self, point: FaultPoint, has_fault: bool) {
        *self.stats.lock().0.entry(point).or_default() += u64::from(has_fault);
    }
}

/// Installs the hook on the store of a node.
pub(super) fn attach(world: &Arc<SimCluster>, node: usize, store: &Store) {
    // Recovery has completed any interrupted ingestion.
    world.fault_points.ingesting.lock().remove(&node);
    let world = Arc::downgrade(world);
    store.set_fault_hook(Box::new(move |point, shard_ids| {
        let world = world.upgrade()?;
        if point == FaultPoint::SnapshotMarkerLogged {
            world.fault_points.ingesting.lock().insert(node);
        } else if point == FaultPoint::SnapshotIngested {
            world.fault_points.ingesting.lock().remove(&node);
        }
        if COMMIT_STEPS.contains(&point)
            && let Some(pause) = world.interceptor.intercept(node, point, shard_ids)
        {
            world.fault_points.count(point, true);
            return Some(pause);
        }
        let armed = world.fault_points.take_armed(point, &world.rng);
        world.fault_points.count(point, armed.is_some());
        let Some((fault, event)) = armed else {
            let mut slow_points = world.fault_points.slow.lock();
            let slow = slow_points.get_mut(&point).filter(|slow| slow.next_at_ms <= world.now_ms())?;
            let delay_ms = world.rng.between(1, slow.max_ms);
            slow.next_at_ms = world.now_ms() + delay_ms * slow.ratio;
            return Some(world.machines[node].env.executor.runtime().sleep(Duration::from_millis(delay_ms)));
        };
        world
            .harness
            .trace
            .note("nemesis", || format!("{fault:?} at {point:?}: node {}, shards {shard_ids:?}", node + 1));
        let env = &world.machines[node].env;
        let shard_id = *world.rng.choose(shard_ids);
        let request = |fault| {
            world.fault_points.requested.lock().push(FaultEvent { node, fault, ..event });
            world.wake_nemesis.notify_one();
        };
        world.disturb();
        match fault {
            PointFault::Pause => {}
            PointFault::SplitShard => request(ClusterFault::SplitAtWrite),
            PointFault::Suspend => request(ClusterFault::Suspend),
            PointFault::Deafen => request(ClusterFault::Deafen),
            PointFault::Mute => request(ClusterFault::Mute),
            PointFault::Crash => env.crash_after_polls(1),
            PointFault::MoveLease => {
                let to = (event.node + usize::from(event.node == node)) % world.machines.len();
                world.transfer_lease(shard_id, to);
            }
            PointFault::LoseLease => {
                let to = (event.node + usize::from(event.node == node)) % world.machines.len();
                world.transfer_leadership(shard_id, to, || {});
            }
            PointFault::Cancel => {
                for layers in (0..world.machines.len()).filter_map(|node| world.layers(node)) {
                    layers.sql.sessions().into_iter().for_each(|(_, session)| session.cancel.cancel());
                }
            }
            PointFault::MergeShard => {
                // In its own task, because the paused one may hold a mutex of the store.
                let layers = world.layers(node);
                let (done, has_merged) = oneshot::channel::<()>();
                let merge = async move {
                    let _done = done;
                    let Some(layers) = layers else { return };
                    let Some(at) = layers.store.descriptor(shard_id).map(|shard| shard.start.clone()) else {
                        return;
                    };
                    // May fail, for example at the first shard.
                    drop(layers.db.merge(&at).await);
                };
                env.executor.runtime().spawn("merge", Box::pin(merge));
                // A merge takes several rounds of Raft, and may itself wait for the paused task.
                let limit =
                    env.executor.runtime().sleep(Duration::from_millis(event.duration_ms) + MERGE_TIME);
                return Some(Box::pin(select(has_merged, limit).map(drop)));
            }
        }
        let pause = match fault {
            PointFault::Suspend | PointFault::Deafen | PointFault::Mute => NEMESIS_DELAY,
            _ => Duration::from_millis(event.duration_ms),
        };
        Some(env.executor.runtime().sleep(pause))
    }));
}

/// Generates the events that arm fault points during `ms` milliseconds.
pub fn generate(seed: u64, nodes: usize, ms: u64) -> Vec<FaultEvent> {
    use PointFault::{Crash, MoveLease, Pause};
    let rng = SimRng::stream(seed, "schedule of fault points");
    let points = FaultPoint::ALL.iter().copied().filter(|point| !COMMIT_STEPS.contains(point));
    let enabled: Vec<FaultPoint> = points.filter(|_| rng.one_in(3)).collect();
    let (mut events, mut at_ms) = (Vec::new(), 200);
    while at_ms < ms && !enabled.is_empty() {
        // A crash stops most work for half a second, so it is the rarest.
        let fault = if rng.one_in(12) { Crash } else { *rng.choose(&[Pause, MoveLease]) };
        events.push(FaultEvent {
            at_ms,
            node: rng.below(nodes as u64) as usize,
            fault: ClusterFault::AtPoint(*rng.choose(&enabled), fault),
            duration_ms: *rng.choose(&[2, 10, 10, 40, 40, 150, 700]),
        });
        at_ms += rng.between(20, 500);
    }
    events
}
