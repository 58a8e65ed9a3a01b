//! Scenario tests of node status. They put simulated stores into states that
//! randomized simulation rarely reaches.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{NodeId, Runtime};
use cairn_kv::sim::{Env, Machine, SimNetwork};
use cairn_raft::{BootstrapConfig, ProposeError, SplitReason, Store, StoreConfig};
use cairn_txn::{Db, DbConfig};

use crate::cluster::{FIRST_NODE, NodeState, NodeStorage, SYSTEM_SHARD, status};

/// Key at which the first range is split.
const SPLIT_KEY: &[u8] = b"m";

/// Simulated machines for nodes 1, 2, …. Node 1 bootstraps the cluster.
struct TestCluster {
    harness_env: Env,
    machines: Vec<Machine>,
    network: SimNetwork,
}

impl TestCluster {
    fn new(nodes: usize) -> TestCluster {
        let harness_env = Env::new(1);
        let machines = (0..nodes).map(|_| Machine::add_to(&harness_env)).collect();
        TestCluster { machines, network: SimNetwork::new(&harness_env), harness_env }
    }

    async fn start(&self, node: NodeId) -> Arc<Store> {
        let machine = &self.machines[node as usize - 1];
        let env = machine.env.env_with_transport(self.network.endpoint(node, &machine.env));
        let voters = if node == FIRST_NODE { vec![node] } else { Vec::new() };
        let bootstrap = BootstrapConfig { cluster: Some([7; 16]), store: node, voters };
        Store::open_or_bootstrap(env, machine.traced_engine(), StoreConfig::default(), bootstrap)
            .await
            .unwrap()
    }

    fn crash(&self, node: NodeId) {
        self.machines[node as usize - 1].env.crash();
    }

    async fn sleep(&self, ms: u64) {
        self.harness_env.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    /// Retries `attempt` until it succeeds; panics after 10 s of simulated time.
    async fn retry<F: Future<Output = Result<(), ProposeError>>>(&self, attempt: impl Fn() -> F) {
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
fn unreachable_shard_blocks_decommission_after_full_restart() {
    let (cluster, split_key) = (TestCluster::new(2), Bytes::from_static(SPLIT_KEY));
    let root = tempfile::tempdir().unwrap();
    cluster.harness_env.block_on(async {
        let (one, two) = (cluster.start(1).await, cluster.start(2).await);
        cluster.retry(|| one.add_learner(SYSTEM_SHARD, 2)).await;
        cluster.sleep(1_000).await;
        one.split_into_new_shard(&split_key, SplitReason::Manual, one.lease(SYSTEM_SHARD).unwrap())
            .await
            .unwrap();
        let second_shard = one.ranges().find(SPLIT_KEY).unwrap().range;
        cluster.retry(|| one.change_voters(second_shard, &[2])).await;
        cluster.retry(|| two.remove_replica(second_shard, 1)).await;
        cluster.retry(|| one.remove_replica(SYSTEM_SHARD, 2)).await;
        cluster.sleep(2_000).await;
        one.flush().await.unwrap();
        cluster.crash(1);
        cluster.crash(2);
        drop((one, two));

        // Node 2, which has the only replica of the other shard, stays down.
        let store = cluster.start(1).await;
        cluster.sleep(5_000).await;
        let db = Db::open(Arc::clone(&store), DbConfig::default()).await.unwrap();
        let state = NodeState::for_tests(root.path(), Vec::new());
        state.set_storage(NodeStorage { store, db });
        let nodes = [status::local_status(&state).await];
        assert!(nodes[0].has_lease && status::replicas_on(2, &nodes).is_empty());
        assert!(!status::all_shards_reported(&nodes), "the second node would pass for decommissioned");
    });
}
