//! Targeted faults: faults that are triggered by a given step of a multi-shard commit. Such a
//! commit takes about 1 ms, so faults scheduled by time rarely hit one, and almost never between
//! two particular steps.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{BoxFuture, Runtime};
use cairn_kv::sim::SimRng;
use cairn_raft::{FaultPoint, ShardId};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::world::SimCluster;

/// The gateway's fault points. Their faults can hit any participant of the commit.
pub const COMMIT_STEPS: [FaultPoint; 2] = [FaultPoint::TimestampChosen, FaultPoint::VotesCollected];

/// A commit reaches its next step within this many polls of its node.
const POLLS_PER_STEP: u64 = 30;

/// Maximum time for which a commit stays paused after a lease transfer. This is usually long enough
/// for the new leaseholder to ask about the transaction.
const MAX_PAUSE_MICROS: u64 = 60_000;

/// A fault to inject into a commit that involves several shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TargetedFault {
    /// The gateway loses power.
    CoordinatorDies,
    /// The leaseholder of the anchor loses power.
    AnchorDies,
    /// The leaseholder of another participant loses power.
    OtherDies,
    /// The anchor's lease is transferred before the commit continues.
    AnchorMoves,
    /// Another participant's lease is transferred before the commit continues.
    OtherMoves,
    /// The commit continues, and one of its nodes loses power during the next step.
    AnyDiesSoon,
}

impl TargetedFault {
    pub const ALL: [TargetedFault; 6] = [
        TargetedFault::CoordinatorDies,
        TargetedFault::AnchorDies,
        TargetedFault::OtherDies,
        TargetedFault::AnchorMoves,
        TargetedFault::OtherMoves,
        TargetedFault::AnyDiesSoon,
    ];
}

/// Counts multi-shard commits and the targeted faults that hit them.
#[derive(Clone, Debug, Default)]
pub struct CrossShardStats {
    /// Commits that their gateways saw succeed.
    pub commits: u64,
    /// Number of injected faults, by fault and preceding step.
    pub faults: BTreeMap<(TargetedFault, FaultPoint), u64>,
}

impl CrossShardStats {
    pub fn add(&mut self, other: &CrossShardStats) {
        self.commits += other.commits;
        for (fault, times) in &other.faults {
            *self.faults.entry(*fault).or_default() += times;
        }
    }

    /// Returns a combination of fault and step that was never injected, if any.
    pub fn missing(&self) -> Option<(TargetedFault, FaultPoint)> {
        let mut all = TargetedFault::ALL.into_iter().flat_map(|fault| COMMIT_STEPS.map(|step| (fault, step)));
        all.find(|fault| !self.faults.contains_key(fault))
    }
}

impl fmt::Display for CrossShardStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} multi-shard commits; faults injected after {COMMIT_STEPS:?}:", self.commits)?;
        for fault in TargetedFault::ALL {
            let times = COMMIT_STEPS.map(|step| self.faults.get(&(fault, step)).copied().unwrap_or(0));
            write!(f, " {fault:?} {times:?}")?;
        }
        Ok(())
    }
}

/// A commit that is paused until its fault is injected.
struct PausedCommit {
    fault: (TargetedFault, FaultPoint),
    gateway: usize,
    /// Its participants, starting with the anchor's.
    shard_ids: Vec<ShardId>,
    /// Dropping this resumes the commit.
    resume: oneshot::Sender<()>,
}

/// Intercepts multi-shard commits at all gateways.
#[derive(Default)]
pub struct CommitInterceptor {
    armed: Mutex<Option<(TargetedFault, FaultPoint)>>,
    paused: Mutex<Vec<PausedCommit>>,
    has_paused: Notify,
    stats: Mutex<CrossShardStats>,
}

impl CommitInterceptor {
    /// Injects this fault into the next commit that reaches this step, replacing any armed fault.
    /// `None` disarms.
    pub fn arm(&self, fault: Option<(TargetedFault, FaultPoint)>) {
        *self.armed.lock() = fault;
    }

    pub fn stats(&self) -> CrossShardStats {
        self.stats.lock().clone()
    }

    /// Handles a commit that has reached one of the [`COMMIT_STEPS`]. Returns what it must wait
    /// for, if a fault is armed there.
    pub(super) fn intercept(
        &self,
        gateway: usize,
        point: FaultPoint,
        shard_ids: &[ShardId],
    ) -> Option<BoxFuture<'static, ()>> {
        if shard_ids.len() < 2 {
            return None;
        }
        self.stats.lock().commits += u64::from(point == FaultPoint::VotesCollected);
        let fault = self.armed.lock().take_if(|(_, step)| *step == point)?;
        let (resume, resumed) = oneshot::channel();
        self.paused.lock().push(PausedCommit { fault, gateway, shard_ids: shard_ids.to_vec(), resume });
        self.has_paused.notify_one();
        Some(Box::pin(async move {
            // Completes when the sender is dropped; nothing is ever sent.
            let _ = resumed.await;
        }))
    }

    /// Injects the faults of paused commits. Never returns.
    pub async fn run(self: &Arc<CommitInterceptor>, world: &SimCluster, rng: SimRng) -> Infallible {
        loop {
            self.has_paused.notified().await;
            let all = std::mem::take(&mut *self.paused.lock());
            all.into_iter().for_each(|paused| self.inject(world, &rng, paused));
        }
    }

    fn inject(self: &Arc<CommitInterceptor>, world: &SimCluster, rng: &SimRng, paused: PausedCommit) {
        let PausedCommit { fault, gateway, shard_ids, resume } = paused;
        let shard_id = match fault.0 {
            TargetedFault::AnchorDies | TargetedFault::AnchorMoves => shard_ids[0],
            TargetedFault::OtherDies | TargetedFault::OtherMoves => *rng.choose(&shard_ids[1..]),
            TargetedFault::CoordinatorDies | TargetedFault::AnyDiesSoon => *rng.choose(&shard_ids),
        };
        let is_gateway = fault.0 == TargetedFault::CoordinatorDies
            || fault.0 == TargetedFault::AnyDiesSoon && rng.one_in(3);
        let victim = if is_gateway { Some(gateway) } else { world.leaseholder(shard_id) };
        let Some(victim) = victim.filter(|victim| world.is_started(*victim)) else { return };
        world
            .harness
            .trace
            .note("nemesis", || format!("{fault:?}: node {}, shards {shard_ids:?}", victim + 1));
        match fault.0 {
            TargetedFault::CoordinatorDies | TargetedFault::AnchorDies | TargetedFault::OtherDies => {
                world.crash(victim)
            }
            TargetedFault::AnyDiesSoon => {
                world.machines[victim].env.crash_after_polls(rng.between(1, POLLS_PER_STEP))
            }
            TargetedFault::AnchorMoves | TargetedFault::OtherMoves => {
                let nodes = world.machines.len();
                let to = (victim + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
                let (interceptor, runtime) = (Arc::clone(self), world.harness.executor.runtime());
                let pause = Duration::from_micros(rng.below(MAX_PAUSE_MICROS));
                return world.transfer_leadership(shard_id, to, move || {
                    interceptor.count(fault);
                    let pause_elapsed = runtime.sleep(pause);
                    let resumed = async move {
                        pause_elapsed.await;
                        drop(resume);
                    };
                    runtime.spawn("paused commit", Box::pin(resumed));
                });
            }
        }
        self.count(fault);
    }

    fn count(&self, fault: (TargetedFault, FaultPoint)) {
        *self.stats.lock().faults.entry(fault).or_default() += 1;
    }
}
