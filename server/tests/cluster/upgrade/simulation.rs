//! Finalization on a simulated cluster, against rollbacks, joins, crashes and partitions.

#[allow(dead_code)]
#[path = "../../../../txn/tests/support/cluster.rs"]
mod cluster;

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Rng;
use cairn_kv::sim::{Link, SimRng};
use cairn_server::cluster::message::{JoinRequest, Member, Peer};
use cairn_server::cluster::registry;
use cairn_server::cluster::version::{self, StoredVersions, VersionedNode};
use cairn_sql::{Result, SqlError, SqlState};
use cairn_txn::DbConfig;
use cairn_txn::cluster_version::VersionRange;
use parking_lot::Mutex;

use super::{NEW, OLD};
use cluster::{Cluster, NODES, id};

#[derive(Clone, Copy)]
struct MachineState {
    binary: VersionRange,
    /// Survives a crash.
    stored: StoredVersions,
    is_serving: bool,
    is_disk_broken: bool,
}

struct Machine(Mutex<MachineState>);

impl VersionedNode for Machine {
    fn supported(&self) -> VersionRange {
        self.0.lock().binary
    }

    fn store(&self, versions: StoredVersions) -> Result<()> {
        let mut state = self.0.lock();
        assert!(versions.active >= state.stored.active && versions.accepted >= state.stored.accepted);
        if state.is_disk_broken && versions != state.stored {
            return Err(SqlError::new(SqlState::INTERNAL, "injected disk error"));
        }
        state.stored = versions;
        Ok(())
    }
}

struct Upgrade {
    cluster: Cluster,
    machines: [Arc<Machine>; NODES],
}

fn join_request(token: u8, binary: VersionRange) -> JoinRequest {
    JoinRequest {
        token: vec![token].into(),
        min_version: binary.min,
        max_version: binary.max,
        ..JoinRequest::default()
    }
}

/// Runs `test` on a cluster at the old version whose nodes all have the new binary.
fn with_upgrade(seed: u64, test: impl AsyncFnOnce(&Upgrade)) {
    let stored = StoredVersions { active: OLD.max, accepted: OLD.max };
    let state = MachineState { binary: NEW, stored, is_serving: false, is_disk_broken: false };
    let upgrade = Upgrade {
        cluster: Cluster::new(seed, DbConfig { cluster_version: OLD.max, ..DbConfig::default() }),
        machines: [state; NODES].map(|state| Arc::new(Machine(Mutex::new(state)))),
    };
    upgrade.cluster.run(async {
        let db = upgrade.cluster.db(upgrade.cluster.start_all().await).unwrap();
        let first = Member { peer: Peer { node: id(0), ..Peer::default() }, ..Member::default() };
        registry::register_self(&db, &first).await.unwrap();
        for token in 1..NODES as u8 {
            registry::admit(&db, join_request(token, OLD)).await.unwrap();
        }
        (0..NODES).for_each(|node| upgrade.follow(node));
        upgrade.run_checked(500).await;
        test(&upgrade).await;
    });
}

impl Upgrade {
    fn follow(&self, node: usize) {
        let (db, machine) = (self.cluster.db(node).unwrap(), Arc::clone(&self.machines[node]));
        self.cluster.spawn(node, async move {
            loop {
                if version::synchronize(&db, &*machine).await.is_ok() {
                    machine.0.lock().is_serving = true;
                }
                db.store().env().runtime.sleep(Duration::from_millis(200)).await;
            }
        });
    }

    /// Crashes a node and starts it with `binary`, or with the new one if its store refuses that.
    async fn restart(&self, node: usize, binary: VersionRange) {
        self.cluster.crash(node);
        {
            let mut state = self.machines[node].0.lock();
            (state.binary, state.is_serving) = (state.stored.check(binary).map_or(NEW, |()| binary), false);
        }
        self.cluster.start(node).await;
        self.follow(node);
    }

    fn finalize_in_background(&self, node: usize) {
        let db = self.cluster.db(node).unwrap();
        self.cluster.spawn(node, async move { drop(version::begin_finalization(&db, NEW.max).await) });
    }

    fn activated_nodes(&self) -> usize {
        (0..NODES)
            .filter_map(|node| self.cluster.db(node))
            .filter(|db| db.cluster_version() == NEW.max)
            .count()
    }

    /// Lets time pass and checks the invariants.
    async fn run_checked(&self, millis: u64) {
        for _ in 0..millis.div_ceil(5) {
            self.cluster.sleep_ms(5).await;
            let (states, seed) =
                (self.machines.each_ref().map(|machine| *machine.0.lock()), self.cluster.outside.seed);
            let accepted = states.iter().filter(|state| state.stored.accepted == NEW.max).count();
            assert!(self.activated_nodes() == 0 || accepted == NODES, "seed {seed}: activated too early");
            let is_old_serving = states.iter().any(|state| state.is_serving && state.binary == OLD);
            assert!(accepted == 0 || !is_old_serving, "seed {seed}: an old binary serves clients");
        }
    }
}

#[test]
fn a_version_is_active_only_after_every_node_has_stored_it() {
    for seed in 0..std::env::var("CAIRN_SEEDS").map_or(12, |seeds| seeds.parse().unwrap()) {
        with_upgrade(seed, async |upgrade| {
            let (cluster, rng) = (&upgrade.cluster, SimRng::stream(seed, "upgrade"));
            let below = |bound: usize| rng.next_u64() as usize % bound;
            for _ in 0..10 {
                let node = below(NODES);
                if below(3) == 0 {
                    upgrade.finalize_in_background(below(NODES));
                }
                match below(5) {
                    0 => upgrade.restart(node, OLD).await,
                    1 => cluster.isolate(node),
                    2 => upgrade.machines[node].0.lock().is_disk_broken = true,
                    _ => upgrade.restart(node, NEW).await,
                }
                upgrade.run_checked([5, 200, 1_000][below(3)]).await;
                upgrade.machines[node].0.lock().is_disk_broken = false;
                for other in 0..NODES {
                    cluster.network.set_link(id(node), id(other), Link::default());
                    cluster.network.set_link(id(other), id(node), Link::default());
                }
            }
            for node in 0..NODES {
                upgrade.restart(node, NEW).await;
            }
            upgrade.run_checked(4_000).await;
            upgrade.finalize_in_background(0);
            upgrade.run_checked(1_000).await;
            assert_eq!(upgrade.activated_nodes(), NODES, "seed {seed}");
        });
    }
}

#[test]
fn either_the_join_of_an_old_binary_or_the_finalization_is_refused() {
    let mut joins = 0;
    for seed in 0..12 {
        with_upgrade(seed, async |Upgrade { cluster, .. }| {
            let (first, second) = (cluster.db(0).unwrap(), cluster.db(1).unwrap());
            let join = async {
                cluster.sleep_ms(3).await;
                registry::admit(&first, join_request(9, OLD)).await
            };
            let finalize = async {
                cluster.sleep_ms(seed / 2).await;
                version::begin_finalization(&second, NEW.max).await
            };
            let (joined, finalized) = futures_util::join!(join, finalize);
            assert_ne!(joined.is_ok(), finalized.is_ok(), "seed {seed}");
            joins += u32::from(joined.is_ok());
            assert_eq!(joined.and(finalized).unwrap_err().state(), SqlState::OBJECT_NOT_IN_STATE);
        });
    }
    assert!((1..12).contains(&joins), "the seeds must cover both orders: {joins}");
}

#[test]
fn finalization_waits_for_an_absent_node_until_it_is_decommissioned() {
    with_upgrade(0, async |upgrade| {
        let db = upgrade.cluster.db(0).unwrap();
        let (absent, _) = registry::admit(&db, join_request(9, NEW)).await.unwrap();
        version::begin_finalization(&db, NEW.max).await.unwrap();
        upgrade.run_checked(2_000).await;
        assert_eq!(upgrade.activated_nodes(), 0);
        registry::set_decommissioning(&db, &[absent], true, |_| Ok(())).await.unwrap().unwrap();
        upgrade.run_checked(1_000).await;
        assert_eq!(upgrade.activated_nodes(), NODES);
    });
}
