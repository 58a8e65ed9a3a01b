//! A simulated cluster with production settings, whose nodes place replicas and leases as the
//! server does. They exchange their status through memory, because gRPC is not simulated.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use cairn_kv::env::{NodeId, Runtime};
use cairn_kv::sim::{Env, Link, Machine, SimNetwork};
use cairn_raft::{BootstrapConfig, ShardId, Store, StoreConfig};
use cairn_server::cluster::allocator::placement::REPLICATION_FACTOR;
use cairn_server::cluster::allocator::reconciler::ReplicaReconciler;
use cairn_server::cluster::message::{NodeStatus, Peer};
use cairn_server::node::{NodeConfig, layers};
use cairn_sql::session::SqlNode;
use cairn_txn::{Db, DbConfig, SplitPolicy};
use parking_lot::Mutex;
use tokio::sync::oneshot;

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
}

pub struct ScaleCluster {
    pub network: SimNetwork,
    /// Nodes adopt a new value in their next round, as if they had been restarted with it.
    pub replication_factor: AtomicUsize,
    harness: Env,
    machines: Vec<Machine>,
    topology: Topology,
    /// The nodes that serve SQL.
    running: Mutex<BTreeMap<usize, Arc<SqlNode>>>,
    /// The nodes that have been started, in order.
    members: Mutex<Vec<Peer>>,
    statuses: Mutex<BTreeMap<usize, NodeStatus>>,
    next_session: AtomicU32,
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
            let envs: Vec<&Env> = cluster.machines.iter().map(|machine| &machine.env).collect();
            let outcome = cluster.harness.run_cluster(&envs, |_| {}, async {
                cluster.start_nodes(0..REPLICATION_FACTOR).await;
                scenario(&cluster).await
            });
            // The nodes' tasks refer to the cluster.
            (0..topology.nodes).for_each(|node| cluster.crash(node));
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
        let harness = Env::new(seed);
        harness.executor.set_cpus(topology.cpus);
        let (network, delay) = (SimNetwork::new(&harness), topology.round_trip_ms * 500_000);
        for from in 0..topology.nodes {
            for to in (0..topology.nodes).filter(|to| to % topology.regions != from % topology.regions) {
                network.set_link(id(from), id(to), Link { delay_nanos: (delay, delay), ..Link::default() });
            }
        }
        ScaleCluster {
            machines: (0..topology.nodes).map(|_| Machine::add_to(&harness)).collect(),
            network,
            replication_factor: AtomicUsize::new(REPLICATION_FACTOR),
            harness,
            topology,
            running: Mutex::default(),
            members: Mutex::default(),
            statuses: Mutex::default(),
            next_session: AtomicU32::new(1),
        }
    }

    /// Starts the nodes after the third, and waits until they serve SQL.
    pub async fn start_spare_nodes(self: &Arc<Self>) {
        self.start_nodes(REPLICATION_FACTOR..self.topology.nodes).await;
    }

    /// Marks a node as being decommissioned.
    pub fn decommission(&self, node: usize) {
        self.members.lock()[node].is_leaving = true;
    }

    /// Makes each sync of a node's disk take `ms` milliseconds.
    pub fn set_sync_latency(&self, node: usize, ms: u64) {
        self.machines[node].env.disk.set_sync_nanos(ms * 1_000_000, ms * 1_000_000);
    }

    /// Crashes a node for good.
    pub fn crash(&self, node: usize) {
        self.machines[node].env.crash();
        self.statuses.lock().remove(&node);
        let stopped = self.running.lock().remove(&node);
        drop(stopped);
    }

    /// Waits until replicas and leases stop moving. Returns [`super::Balance::imbalance`] and the
    /// seconds until the last move.
    pub async fn wait_for_balance(&self) -> (Vec<[f64; 2]>, usize) {
        let (mut imbalance, mut last, mut changed_at) = (Vec::new(), Vec::new(), 0);
        while imbalance.len() < changed_at + STABLE_SECS {
            let of_node = |sql: &Arc<SqlNode>| {
                [sql.db().store().ranges().shard_ids().to_vec(), sql.db().store().leased_shards()]
            };
            let placement: Vec<[Vec<ShardId>; 2]> = self.running.lock().values().map(of_node).collect();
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
        let (start, nodes) = (self.now_ms(), Vec::from_iter(self.running.lock().values().cloned()));
        let known = nodes[0].db().store().cached_ranges();
        for range in known.iter() {
            while !nodes.iter().any(|sql| sql.db().has_lease_of(&range.start, &range.end)) {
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
        let (sql, id) =
            (Arc::clone(&self.running.lock()[&node]), self.next_session.fetch_add(1, Ordering::SeqCst));
        SqlClient::with_isolation(&sql, id, "read committed").expect("the superuser can log in")
    }

    pub fn db(&self, node: usize) -> Arc<Db> {
        Arc::clone(self.running.lock()[&node].db())
    }

    /// Runs a task until it ends or the node crashes.
    pub fn spawn(&self, node: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.machines[node].env.executor.runtime().spawn("scenario", Box::pin(task));
    }

    pub fn now_ms(&self) -> u64 {
        self.harness.clock.now_nanos() / 1_000_000
    }

    pub async fn sleep(&self, ms: u64) {
        self.harness.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    async fn start_nodes(self: &Arc<Self>, nodes: std::ops::Range<usize>) {
        for node in nodes.clone() {
            let locality = format!("region={}", node % self.topology.regions);
            self.members.lock().push(Peer { node: id(node), locality, ..Peer::default() });
            self.spawn(node, Arc::clone(self).run_node(node));
        }
        let deadline = self.now_ms() + 30_000;
        while self.running.lock().len() < nodes.end {
            assert!(self.now_ms() < deadline, "the nodes did not start within 30 s");
            self.sleep(100).await;
        }
    }

    async fn run_node(self: Arc<Self>, node: usize) {
        let machine = &self.machines[node];
        let env = machine.env.env_with_transport(self.network.endpoint(id(node), &machine.env));
        let voters = (0..REPLICATION_FACTOR).filter(|_| node < REPLICATION_FACTOR).map(id).collect();
        let bootstrap = BootstrapConfig { cluster: Some([7; 16]), store: id(node), voters };
        // The simulated disks are in memory.
        let config =
            StoreConfig { segment_bytes: 1 << 20, flush_log_bytes: 1 << 20, ..StoreConfig::default() };
        let store = Store::open_or_bootstrap(env, machine.traced_engine(), config, bootstrap).await;
        let config = DbConfig { sizing: Some(self.topology.split_policy), ..layers::db_config() };
        let db = Db::open(store.expect("the store opens"), config).await.expect("the database opens");
        self.spawn(node, Arc::clone(&self).run_reconciler(node, Arc::clone(&db)));
        let sql = layers::open_sql(&db).await.expect("the catalog loads");
        layers::start_maintenance(&sql);
        self.running.lock().insert(node, sql);
    }

    /// Runs the rounds of `reconciler::run`.
    async fn run_reconciler(self: Arc<Self>, node: usize, db: Arc<Db>) {
        let new = |factor| {
            (factor, ReplicaReconciler::new(Arc::clone(&db), NodeConfig::default().dead_node_timeout, factor))
        };
        let ((mut factor, mut reconciler), mut known_nodes) = (new(REPLICATION_FACTOR), 0);
        for round in node.. {
            if factor != self.replication_factor.load(Ordering::SeqCst) {
                (factor, reconciler) = new(self.replication_factor.load(Ordering::SeqCst));
            }
            let members = self.members.lock().clone();
            if std::mem::replace(&mut known_nodes, members.len()) != members.len() {
                db.set_peers((0..known_nodes).filter(|other| *other != node).map(id).collect());
            }
            let connected: Vec<NodeId> = self.running.lock().keys().copied().map(id).collect();
            reconciler.observe_liveness(&members, &connected);
            let (leased_shards, loads): (Vec<ShardId>, _) =
                reconciler.measure_load().await.into_iter().unzip();
            if round % 3 == 0 && self.topology.rebalances_leases {
                let statuses: Vec<NodeStatus> = self.statuses.lock().values().cloned().collect();
                reconciler.update_remote_loads(&statuses);
                reconciler.plan_leases(&members, &statuses);
            }
            let targets =
                leased_shards.iter().map(|shard_id| reconciler.lease_target(*shard_id).unwrap_or(0));
            let status = NodeStatus {
                peer: members[node].clone(),
                is_serving: true,
                lease_targets: targets.collect(),
                leased_shards,
                loads,
                ..NodeStatus::default()
            };
            self.statuses.lock().insert(node, status);
            // The next round retries whatever fails.
            if !db.store().leased_shards().is_empty() {
                let _ = reconciler.reconcile(&members).await;
            }
            self.sleep(900 + db.store().env().rng.next_u64() % 200).await;
        }
    }
}

fn id(node: usize) -> NodeId {
    node as NodeId + 1
}
