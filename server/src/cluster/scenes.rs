//! Simulated stores in states that seeds seldom come to, and what a node makes of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::{NodeId, Runtime};
use cairn_kv::sim::{Env, Machine, SimNetwork};
use cairn_raft::command::ReplicaRole;
use cairn_raft::{Boundary, Founding, ProposeError, Store, StoreConfig};
use cairn_txn::{Db, DbConfig};

use super::message::Peer;
use super::node_file::NodeFile;
use super::replication::Keeper;
use super::{FIRST_NODE, Opened, Place, RANGE, status};
use crate::connection::registry::Registry;
use crate::node::NodeConfig;
use crate::seams::SystemRng;
use crate::transport::Links;

/// Where the first range is split.
const MIDDLE: &[u8] = b"m";

/// Machines for nodes 1, 2, …: the first one founds the cluster.
struct World {
    outside: Env,
    machines: Vec<Machine>,
    network: SimNetwork,
}

impl World {
    fn new(nodes: usize) -> World {
        let outside = Env::new(1);
        let machines = (0..nodes).map(|_| Machine::beside(&outside)).collect();
        World { machines, network: SimNetwork::new(&outside), outside }
    }

    async fn start(&self, node: NodeId) -> Arc<Store> {
        let machine = &self.machines[node as usize - 1];
        let env = machine.env.seams_with(self.network.endpoint(node, &machine.env));
        let voters = if node == FIRST_NODE { vec![node] } else { Vec::new() };
        let founding = Founding { cluster: Some([7; 16]), store: node, voters };
        Store::open_or_found(env, machine.traced_engine(), StoreConfig::default(), founding).await.unwrap()
    }

    fn crash(&self, node: NodeId) {
        self.machines[node as usize - 1].env.crash();
    }

    async fn sleep(&self, ms: u64) {
        self.outside.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    /// Makes attempts until one succeeds.
    async fn does<F: Future<Output = Result<(), ProposeError>>>(&self, attempt: impl Fn() -> F) {
        for _ in 0..200 {
            if attempt().await.is_ok() {
                return;
            }
            self.sleep(50).await;
        }
        attempt().await.unwrap();
    }
}

#[test]
fn a_node_that_leaves_while_it_has_half_of_the_votes_of_a_dead_one_is_replaced_too() {
    let (world, middle) = (World::new(5), Bytes::from_static(MIDDLE));
    world.outside.block_on(async {
        let mut stores = Vec::new();
        for node in 1..=5 {
            stores.push(world.start(node).await);
        }
        let one = &stores[0];
        for node in 2..=5 {
            world.does(|| one.add_learner(RANGE, node)).await;
        }
        world.does(|| one.change_voters(RANGE, &[1, 2, 3])).await;
        world.does(|| one.split(&middle)).await;
        let right = one.ranges().find(MIDDLE).unwrap().range;
        // A leaseholder has come so far: the captain is the last one to change.
        world.does(|| one.change_voters(right, &[1, 2, 4])).await;
        world.crash(3);
        world.sleep(2_000).await;

        let db = Db::open(Arc::clone(one), DbConfig::default()).await.unwrap();
        let mut keeper = Keeper::new(db, Duration::from_secs(1));
        let members = [1, 2, 3, 4, 5].map(|node| Peer { node, is_leaving: node == 4, ..Peer::default() });
        let mut mended = Ok(true);
        for _ in 0..100 {
            keeper.look(&members, &[1, 2, 4, 5]);
            mended = keeper.mend(&members).await;
            world.sleep(100).await;
        }
        let wanted = BTreeMap::from([1, 2, 5].map(|node: NodeId| (node, ReplicaRole::Voter)));
        for range in one.ranges().iter() {
            assert_eq!(range.members(), wanted, "range {}: {mended:?}", range.range);
        }
    });
}

#[test]
fn nobody_has_left_while_a_crew_is_not_heard_of_after_all_nodes_were_down() {
    let (world, middle) = (World::new(2), Bytes::from_static(MIDDLE));
    let root = tempfile::tempdir().unwrap();
    world.outside.block_on(async {
        let (one, two) = (world.start(1).await, world.start(2).await);
        world.does(|| one.add_learner(RANGE, 2)).await;
        world.sleep(1_000).await;
        one.split_apart(&middle, Boundary::Asked, one.lease(RANGE).unwrap()).await.unwrap();
        let apart = one.ranges().find(MIDDLE).unwrap().range;
        world.does(|| one.change_voters(apart, &[2])).await;
        world.does(|| two.remove_replica(apart, 1)).await;
        world.does(|| one.remove_replica(RANGE, 2)).await;
        world.sleep(2_000).await;
        one.flush().await.unwrap();
        world.crash(1);
        world.crash(2);
        drop((one, two));

        // The second node, which alone has the other crew, stays down.
        let store = world.start(1).await;
        world.sleep(5_000).await;
        let db = Db::open(Arc::clone(&store), DbConfig::default()).await.unwrap();
        let file = NodeFile::open(root.path()).unwrap();
        let (clients, config) = (Registry::new(1, Arc::new(SystemRng)), NodeConfig::default());
        let place = Place::new(file, "a:1".into(), "a:2".into(), Links::default(), clients, &config).0;
        place.opens(Opened { store, db });
        let nodes = [status::of_this(&place).await];
        assert!(nodes[0].has_lease && status::replicas_on(2, &nodes).is_empty());
        assert!(!status::are_all_told(&nodes), "the second node would pass for decommissioned");
    });
}
