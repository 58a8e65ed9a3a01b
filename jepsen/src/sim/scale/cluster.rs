//! A simulated cluster with production settings and without random faults, for scenarios.

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_kv::sim::Link;
use cairn_raft::{ShardId, StoreConfig};
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;
use cairn_server::node::{NodeConfig, layers};
use cairn_txn::{Db, DbConfig, SplitPolicy};
use tokio::sync::oneshot;

use crate::sim::cluster::world::SimCluster;
use crate::sim::sql_client::{OutputMessage, SqlClient};

/// The placement has converged if nothing moves for this long, which exceeds all cooldowns.
const STABLE_SECS: usize = 32;

const MAX_BALANCING_SECS: usize = 600;

/// The shape of a cluster. Nodes are addressed by index, and assigned to the regions in turn.
#[derive(Clone, Copy)]
pub struct Topology {
    pub nodes: usize,
    /// The number of simulated CPUs, which all nodes share.
    pub cpus: u64,
    pub regions: usize,
    /// Between regions.
    pub round_trip_ms: u64,
    pub rebalances_leases: bool,
    pub split_policy: SplitPolicy,
    pub dead_node_timeout: Duration,
}

/// A [`SimCluster`] whose methods panic if a scenario cannot continue.
pub struct ScaleCluster(Arc<SimCluster>);

impl Deref for ScaleCluster {
    type Target = Arc<SimCluster>;

    fn deref(&self) -> &Arc<SimCluster> {
        &self.0
    }
}

impl Topology {
    /// Returns a cluster in one data center.
    pub fn local(nodes: usize) -> Topology {
        Topology {
            nodes,
            cpus: 1,
            regions: 1,
            round_trip_ms: 0,
            rebalances_leases: true,
            split_policy: SplitPolicy::default(),
            dead_node_timeout: NodeConfig::default().dead_node_timeout,
        }
    }
}

impl ScaleCluster {
    /// Starts the first 3 nodes and runs `scenario`, on a thread with a connection's stack size.
    pub fn run<T: Send>(
        seed: u64,
        topology: Topology,
        scenario: impl AsyncFnOnce(&Arc<ScaleCluster>) -> T + Send,
    ) -> T {
        let simulate = move || {
            let cluster = Arc::new(ScaleCluster::new(seed, topology));
            let outcome = cluster.0.run(async {
                cluster.bootstrap().await.expect("the first nodes start");
                scenario(&cluster).await
            });
            cluster.shut_down();
            outcome.unwrap_or_else(|stopped| panic!("seed {seed}: the simulation stopped: {stopped:?}"))
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(8 << 20).spawn_scoped(scope, simulate);
            thread
                .expect("a thread can be started")
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn new(seed: u64, topology: Topology) -> ScaleCluster {
        // The simulated disks are in memory.
        let store =
            StoreConfig { segment_bytes: 1 << 20, flush_log_bytes: 1 << 20, ..StoreConfig::default() };
        let db = DbConfig { sizing: Some(topology.split_policy), ..layers::db_config() };
        let world =
            SimCluster::new(seed, REPLICATION_FACTOR, topology.nodes - REPLICATION_FACTOR, store, db, None);
        world.harness.executor.set_cpus(topology.cpus);
        let delay = topology.round_trip_ms * 500_000;
        for (from, config) in world.configs.lock().iter_mut().enumerate() {
            config.locality = format!("region={}", from % topology.regions);
            config.lease_rebalancing = topology.rebalances_leases;
            config.dead_node_timeout = topology.dead_node_timeout;
            for to in (0..topology.nodes).filter(|to| to % topology.regions != from % topology.regions) {
                let link = Link { delay_nanos: (delay, delay), ..Link::default() };
                world.network.set_link(world.id(from), world.id(to), link);
            }
        }
        ScaleCluster(Arc::new(world))
    }

    /// Starts the nodes after the third, and waits until they serve SQL.
    pub async fn start_spare_nodes(&self) {
        self.start_spares().await.expect("the spare nodes start");
    }

    /// Makes each sync of a node's disk take `ms` milliseconds.
    pub fn set_sync_latency(&self, node: usize, ms: u64) {
        self.machines[node].env.disk.set_sync_nanos(ms * 1_000_000, ms * 1_000_000);
    }

    /// Waits until replicas and leases stop moving. Returns [`super::Balance::imbalance`] and the
    /// seconds until the last move.
    pub async fn wait_for_balance(&self) -> (Vec<[f64; 2]>, usize) {
        let (mut imbalance, mut last, mut changed_at) = (Vec::new(), Vec::new(), 0);
        while imbalance.len() < changed_at + STABLE_SECS {
            let of_node =
                |db: &Arc<Db>| [db.store().ranges().shard_ids().to_vec(), db.store().leased_shards()];
            let placement: Vec<[Vec<ShardId>; 2]> = self.running().iter().map(of_node).collect();
            imbalance.push([0, 1].map(|kind| {
                let counts = placement.iter().map(|node| node[kind].len());
                (counts.clone().max().unwrap_or(0) * placement.len()) as f64
                    / counts.sum::<usize>().max(1) as f64
            }));
            if placement != last {
                (last, changed_at) = (placement, imbalance.len() - 1);
            }
            assert!(changed_at < MAX_BALANCING_SECS, "the placement does not converge: {imbalance:.2?}");
            self.sleep(1_000).await;
        }
        (imbalance, changed_at)
    }

    /// Waits until every shard has a leaseholder that serves, and returns the milliseconds waited.
    pub async fn wait_for_leaseholders(&self) -> u64 {
        let (start, nodes) = (self.now_ms(), self.running());
        let known = nodes[0].store().cached_ranges();
        for range in known.iter() {
            while !nodes.iter().any(|db| db.has_lease_of(&range.start, &range.end)) {
                assert!(self.now_ms() < start + 30_000, "shard {} has no leaseholder", range.shard);
                self.sleep(1).await;
            }
        }
        self.now_ms() - start
    }

    /// Runs a query string in a new session, again after a serialization failure. Returns the rows,
    /// with their columns separated by `|`.
    pub async fn sql(&self, node: usize, sql: &str) -> Vec<String> {
        loop {
            let (mut session, text, (sender, outcome)) =
                (self.connect(node), sql.to_owned(), oneshot::channel());
            self.spawn(node, async move { drop(sender.send(session.query(&text).await)) });
            let row = |message| match message {
                OutputMessage::Row(row) => {
                    Some(row.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>().join("|"))
                }
                _ => None,
            };
            match outcome.await.expect("the node is running") {
                Ok(messages) => return messages.into_iter().filter_map(row).collect(),
                Err(error) if error.fields().retryable => self.sleep(1).await,
                Err(error) => panic!("{sql:.200}: {error}"),
            }
        }
    }

    /// Opens a READ COMMITTED session.
    pub fn connect(&self, node: usize) -> SqlClient {
        let (layers, state) = self.layers(node).zip(self.state(node)).expect("the node is running");
        let id = state.sessions.register(true).expect("the node accepts clients").handle().id();
        SqlClient::with_isolation(&layers.sql, id, "read committed").expect("the superuser can log in")
    }

    pub fn db(&self, node: usize) -> Arc<Db> {
        Arc::clone(&self.layers(node).expect("the node is running").db)
    }

    /// Runs a task until it ends or the node crashes.
    pub fn spawn(&self, node: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.machines[node].env.executor.runtime().spawn("scenario", Box::pin(task));
    }

    fn running(&self) -> Vec<Arc<Db>> {
        (0..self.machines.len()).filter_map(|node| Some(Arc::clone(&self.layers(node)?.db))).collect()
    }
}
