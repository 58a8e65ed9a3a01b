//! Misfortunes that wait for a commit over crews. That takes a millisecond, so those that come by the clock seldom hit one, and hardly
//! ever between two given steps.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::seam::Runtime;
use cairn_kv::sim::SimRng;
use cairn_raft::RangeId;
use cairn_txn::{Db, Progress};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::world::World;

/// The steps behind which a commit is struck.
pub const STEPS: [Progress; 3] = [Progress::Prepared, Progress::Settled, Progress::Decided];

/// Within so many polls of its node a commit has taken its next step.
const POLLS_OF_A_STEP: u64 = 30;

/// A commit is held for up to so long after a lease has moved: mostly until the next leaseholder has asked for it.
const LINGER_MICROS: u64 = 60_000;

/// What is done to a commit that has writes at several leaseholders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Blow {
    /// The power of its gateway fails.
    CoordinatorDies,
    /// That of the leaseholder that has the anchor.
    AnchorDies,
    /// That of another one.
    OtherDies,
    /// The anchor's lease is given away before the commit goes on.
    AnchorMoves,
    /// Another one is.
    OtherMoves,
    /// The commit goes on, and the power of one of them fails in the middle of what comes next.
    AnyDiesSoon,
}

impl Blow {
    /// All of them.
    pub const ALL: [Blow; 6] = [
        Blow::CoordinatorDies,
        Blow::AnchorDies,
        Blow::OtherDies,
        Blow::AnchorMoves,
        Blow::OtherMoves,
        Blow::AnyDiesSoon,
    ];
}

/// What has happened to commits that had writes at several leaseholders.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Those that their gateways knew to have committed.
    pub commits: u64,
    /// Blows that have hit, by the step that they came behind.
    pub blows: BTreeMap<(Blow, Progress), u64>,
}

impl Tally {
    /// Adds another one.
    pub fn add(&mut self, other: &Tally) {
        self.commits += other.commits;
        for (blow, times) in &other.blows {
            *self.blows.entry(*blow).or_default() += times;
        }
    }

    /// A blow that has never hit behind a step.
    pub fn missing(&self) -> Option<(Blow, Progress)> {
        let mut all = Blow::ALL.into_iter().flat_map(|blow| STEPS.map(|step| (blow, step)));
        all.find(|blow| !self.blows.contains_key(blow))
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} commits over crews; struck when {STEPS:?}:", self.commits)?;
        for blow in Blow::ALL {
            let times = STEPS.map(|step| self.blows.get(&(blow, step)).copied().unwrap_or(0));
            write!(f, " {blow:?} {times:?}")?;
        }
        Ok(())
    }
}

/// A commit that waits for its blow.
struct Caught {
    blow: (Blow, Progress),
    gateway: usize,
    /// Of the crews that it writes at, the anchor's first.
    captains: Vec<RangeId>,
    /// It goes on when this is dropped.
    held: oneshot::Sender<()>,
}

/// Lies in wait at all gateways.
#[derive(Default)]
pub struct Ambush {
    laid: Mutex<Option<(Blow, Progress)>>,
    caught: Mutex<Vec<Caught>>,
    has_caught: Notify,
    tally: Mutex<Tally>,
}

impl Ambush {
    /// The next commit that takes this step gets this blow, in place of what has waited so far; `None`: nothing waits.
    pub fn lay(&self, blow: Option<(Blow, Progress)>) {
        *self.laid.lock() = blow;
    }

    /// What has happened so far.
    pub fn tally(&self) -> Tally {
        self.tally.lock().clone()
    }

    /// Watches the commits of a node.
    pub fn watch(self: &Arc<Ambush>, gateway: usize, db: &Db) {
        let ambush = Arc::clone(self);
        db.on_progress(Box::new(move |progress, captains| {
            let (held, let_go) = oneshot::channel();
            if captains.len() > 1 {
                ambush.tally.lock().commits += u64::from(progress == Progress::Decided);
                if let Some(blow) = ambush.laid.lock().take_if(|(_, step)| *step == progress) {
                    ambush.caught.lock().push(Caught { blow, gateway, captains, held });
                    ambush.has_caught.notify_one();
                }
            }
            Box::pin(async move {
                // Nothing is ever sent.
                let _ = let_go.await;
            })
        }));
    }

    /// Strikes those that are caught, for ever.
    pub async fn strike_all(self: &Arc<Ambush>, world: &World, rng: SimRng) -> Infallible {
        loop {
            self.has_caught.notified().await;
            let all = std::mem::take(&mut *self.caught.lock());
            all.into_iter().for_each(|caught| self.strike(world, &rng, caught));
        }
    }

    fn strike(self: &Arc<Ambush>, world: &World, rng: &SimRng, caught: Caught) {
        let Caught { blow, gateway, captains, held } = caught;
        let captain = match blow.0 {
            Blow::AnchorDies | Blow::AnchorMoves => captains[0],
            Blow::OtherDies | Blow::OtherMoves => *rng.choose(&captains[1..]),
            Blow::CoordinatorDies | Blow::AnyDiesSoon => *rng.choose(&captains),
        };
        let is_gateway = blow.0 == Blow::CoordinatorDies || blow.0 == Blow::AnyDiesSoon && rng.one_in(3);
        let victim = if is_gateway { Some(gateway) } else { world.leaseholder(captain) };
        let Some(victim) = victim.filter(|victim| world.is_started(*victim)) else { return };
        world.outside.trace.note("nemesis", || format!("{blow:?}: node {}, crews {captains:?}", victim + 1));
        match blow.0 {
            Blow::CoordinatorDies | Blow::AnchorDies | Blow::OtherDies => world.crash(victim),
            Blow::AnyDiesSoon => {
                world.machines[victim].env.crash_after_polls(rng.between(1, POLLS_OF_A_STEP))
            }
            Blow::AnchorMoves | Blow::OtherMoves => {
                let nodes = world.machines.len();
                let to = (victim + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
                let (ambush, runtime) = (Arc::clone(self), world.outside.executor.runtime());
                let lingers = Duration::from_micros(rng.below(LINGER_MICROS));
                return world.give_away(captain, to, move || {
                    ambush.count(blow);
                    let over = runtime.sleep(lingers);
                    let let_go = async move {
                        over.await;
                        drop(held);
                    };
                    runtime.spawn("commit that is held", Box::pin(let_go));
                });
            }
        }
        self.count(blow);
    }

    fn count(&self, blow: (Blow, Progress)) {
        *self.tally.lock().blows.entry(blow).or_default() += 1;
    }
}
