//! The simulated cluster: its machines, their network and the nodes that run on them. Also provides
//! the global view of all nodes that the invariant checks need.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::{Clock, NodeId, Runtime};
use cairn_kv::local_keys;
use cairn_kv::sim::{Env, Machine, SimNetwork, SimRng, Stopped, Timeline};
use cairn_raft::command::{RangeDescriptor, ReplicaRole, ShardDescriptor};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{Ranges, ShardId, Store, StoreConfig};
use cairn_server::cluster::allocator::placement::{MAX_REPLICAS, REPLICATION_FACTOR};
use cairn_server::cluster::{NodeStage, NodeState};
use cairn_server::connection::registry::ShutdownPhase;
use cairn_server::node::NodeConfig;
use cairn_server::node::layers::Layers;
use cairn_txn::DbConfig;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::fault_points::FaultPoints;
use super::model::LeaseClock;
use super::operator::Goals;
use super::process::volume::{CORRUPT_BLOCK, NO_SPACE, STORE_PATH, SimVolume};
use super::process::{Process, address};
use super::targeted::CommitInterceptor;

/// Virtual milliseconds within which each step of a start must end if there are no faults.
const START_TIMEOUT_MS: u64 = 30_000;

/// Clients work at their full rate for this long after a disturbance.
const BUSY_MS: u64 = 20;

/// The longest additional pause of a client at other times.
const MAX_CALM_PAUSE_MS: u64 = 200;

/// The machines are addressed by index. A node's id is its index plus 1 until it replaces its
/// store.
pub struct SimCluster {
    /// The environment of the clients and the nemesis. It never crashes.
    pub harness: Env,
    pub machines: Vec<Machine>,
    pub network: SimNetwork,
    /// Number of crashes so far.
    pub crashes: AtomicU64,
    /// Injects targeted faults into multi-shard commits.
    pub interceptor: Arc<CommitInterceptor>,
    pub fault_points: FaultPoints,
    /// The configuration with which each node starts next.
    pub configs: Mutex<Vec<NodeConfig>>,
    /// The interval of the nodes' reconcilers, unless it is that of production.
    pub round_interval: Option<Duration>,
    /// Notified when a process ends, or a fault point requests a fault.
    pub(super) wake_nemesis: Notify,
    /// When [`SimCluster::disturb`] was last called, and its notification.
    disturbed_at_ms: AtomicU64,
    disturbed: Notify,
    pub(super) volumes: Vec<Arc<SimVolume>>,
    /// The object storage, by location and name.
    pub(super) objects: Mutex<BTreeMap<String, BTreeMap<String, Bytes>>>,
    pub(super) goals: Goals,
    /// For the operator, the object storage, fault points and the delays of Admin requests.
    pub(super) rng: SimRng,
    pub(super) store: StoreConfig,
    pub(super) db: DbConfig,
    /// Number of nodes that form the cluster. The others join once it has all its voters.
    bootstrap_nodes: usize,
    nodes: Vec<Mutex<NodeSlot>>,
    ids: Mutex<Vec<NodeId>>,
    /// Why each node's process last exited by itself.
    exits: Mutex<BTreeMap<usize, String>>,
    /// Virtual time in milliseconds before which a node must not restart. `u64::MAX` means never.
    down_until: Mutex<BTreeMap<usize, u64>>,
}

/// The state of the process on one machine. A crash clears it.
#[derive(Default)]
pub(super) struct NodeSlot {
    pub state: Option<Arc<NodeState>>,
    pub store: Option<Arc<Store>>,
    pub layers: Option<Arc<Layers>>,
    process: Option<Arc<Process>>,
    is_stopping: bool,
    /// The error, if the node failed although no fault explains that.
    open_error: Option<String>,
}

/// The inputs of the checks on leases and ranges, as of the last [`SimCluster::has_changed`].
#[derive(Default)]
pub(super) struct PlacementView {
    ranges: Vec<Arc<Ranges>>,
    /// The node, shard and sequence number of each lease that serves.
    leases: Vec<(usize, ShardId, u64)>,
}

impl SimCluster {
    /// Creates the machines for the bootstrap nodes and the `spares`. No node is started yet.
    pub fn new(
        seed: u64,
        bootstrap_nodes: usize,
        spares: usize,
        store: StoreConfig,
        db: DbConfig,
        timeline: Option<Timeline>,
    ) -> SimCluster {
        let harness = Env::new(seed);
        if let Some(timeline) = timeline {
            harness.trace.set_timeline(timeline);
        }
        let nodes = bootstrap_nodes + spares;
        let config = |node: usize| NodeConfig {
            store: STORE_PATH.into(),
            join: Vec::from_iter((node > 0).then(|| address(0))),
            replication_factor: if bootstrap_nodes < MAX_REPLICAS {
                REPLICATION_FACTOR
            } else {
                MAX_REPLICAS
            },
            ..NodeConfig::default()
        };
        SimCluster {
            machines: (0..nodes).map(|_| Machine::add_to(&harness)).collect(),
            network: SimNetwork::new(&harness).without_tasks(),
            harness,
            crashes: AtomicU64::new(0),
            interceptor: Arc::default(),
            fault_points: FaultPoints::default(),
            configs: Mutex::new((0..nodes).map(config).collect()),
            round_interval: None,
            wake_nemesis: Notify::new(),
            disturbed_at_ms: AtomicU64::new(0),
            disturbed: Notify::new(),
            volumes: (0..nodes).map(|_| Arc::default()).collect(),
            objects: Mutex::default(),
            goals: Goals::default(),
            rng: SimRng::stream(seed, "outside services"),
            store,
            db,
            bootstrap_nodes,
            nodes: (0..nodes).map(|_| Mutex::default()).collect(),
            ids: Mutex::new((1..=nodes as NodeId).collect()),
            exits: Mutex::default(),
            down_until: Mutex::default(),
        }
    }

    /// Returns the id of the node with this index.
    pub fn id(&self, node: usize) -> NodeId {
        self.ids.lock()[node]
    }

    /// Returns the index of a node, or `None` if its store has been replaced.
    pub fn machine_of(&self, id: NodeId) -> Option<usize> {
        self.ids.lock().iter().position(|other| *other == id)
    }

    /// Records the id of a starting node. A new id inherits the machine's links.
    pub(super) fn set_id(&self, node: usize, id: NodeId) {
        let mut ids = self.ids.lock();
        let former = std::mem::replace(&mut ids[node], id);
        for &other in ids.iter().filter(|other| former != id && **other != id) {
            self.network.set_link(id, other, self.network.link(former, other));
            self.network.set_link(other, id, self.network.link(other, former));
        }
    }

    /// Returns the virtual time.
    pub fn now_ms(&self) -> u64 {
        self.harness.clock.now_nanos() / 1_000_000
    }

    /// Sleeps in virtual time.
    pub async fn sleep(&self, ms: u64) {
        self.harness.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    /// Wakes the clients, because a fault is about to begin or end, or a lease has changed.
    pub(super) fn disturb(&self) {
        self.disturbed_at_ms.store(self.now_ms(), Ordering::SeqCst);
        self.disturbed.notify_waiters();
    }

    /// Slows a client down between disturbances. Transactions take most of the CPU time of a run,
    /// and those in a steady state mostly repeat each other.
    pub(super) async fn pause_while_calm(&self, rng: &SimRng) {
        if self.now_ms() > self.disturbed_at_ms.load(Ordering::SeqCst) + BUSY_MS {
            tokio::select! {
                biased;
                () = self.disturbed.notified() => {}
                () = self.sleep(rng.below(MAX_CALM_PAUSE_MS)) => {}
            }
        }
    }

    /// Runs the simulation until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> Result<T, Stopped> {
        let envs: Vec<&Env> = self.machines.iter().map(|machine| &machine.env).collect();
        self.harness.run_cluster(&envs, |node| self.on_crash(node), future)
    }

    /// Frees the nodes and all tasks, which refer to each other and to the cluster.
    pub fn shut_down(&self) {
        for node in 0..self.machines.len() {
            self.erase(node);
            self.crash(node);
        }
        self.harness.crash();
    }

    /// Deletes a machine's log and engine.
    pub(super) fn erase(&self, node: usize) {
        self.machines[node].env.disk.erase();
        self.machines[node].engine.erase();
    }

    /// Starts the bootstrap nodes and the operator. The first node creates the cluster, and the
    /// others join it. Waits until the first shard has all its voters.
    pub async fn bootstrap(self: &Arc<SimCluster>) -> Result<(), String> {
        self.start_in_order(0..self.bootstrap_nodes).await?;
        self.harness.executor.runtime().spawn("operator", Box::pin(Arc::clone(self).run_operator()));
        let has_voters = |node: usize| {
            let shard = self.store(node).and_then(|store| store.descriptor(FIRST_SHARD));
            shard.is_some_and(|shard| {
                shard.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count()
                    == self.voters()
            })
        };
        let first = self.state(0).ok_or("the first node has stopped")?;
        let is_replicated = || {
            // The reconciler would wait for a whole round after each step.
            first.wake_reconciler.notify_one();
            (0..self.bootstrap_nodes).filter(|node| has_voters(*node)).count() >= self.voters()
        };
        self.wait_for_start(0, is_replicated).await
    }

    /// Starts the remaining nodes, and waits until they serve SQL.
    pub async fn start_spares(self: &Arc<SimCluster>) -> Result<(), String> {
        self.start_in_order(self.bootstrap_nodes..self.machines.len()).await
    }

    /// Stops a node gracefully, starts it again and waits until it serves SQL.
    pub async fn restart(self: &Arc<SimCluster>, node: usize) -> Result<(), String> {
        self.stop(node);
        self.wait_for_start(node, || !self.is_started(node)).await?;
        self.start_in_order(node..node + 1).await
    }

    async fn start_in_order(self: &Arc<SimCluster>, nodes: Range<usize>) -> Result<(), String> {
        for node in nodes.clone() {
            self.start(node);
            // The next node must get the next id.
            self.wait_for_start(node, || self.state(node).is_some_and(|state| state.storage().is_some()))
                .await?;
        }
        for node in nodes {
            self.wait_for_start(node, || self.is_serving(node)).await?;
        }
        Ok(())
    }

    async fn wait_for_start(&self, node: usize, is_done: impl Fn() -> bool) -> Result<(), String> {
        let start_ms = self.now_ms();
        while !is_done() {
            if let Some((node, reason)) = self.find_open_error() {
                return Err(format!("node {node} does not open: {reason}"));
            }
            let elapsed_ms = self.now_ms() - start_ms;
            if elapsed_ms > START_TIMEOUT_MS {
                return Err(format!(
                    "the start has stalled: {}{}",
                    self.describe_node(node),
                    self.describe_placement()
                ));
            }
            self.sleep(1 + elapsed_ms / 20).await;
        }
        Ok(())
    }

    /// Starts a node, unless it is running or must stay down.
    pub fn start(self: &Arc<SimCluster>, node: usize) {
        if self.must_stay_down(node) || self.is_started(node) {
            return;
        }
        let (world, process) = (Arc::clone(self), Process::new(self, node));
        self.slot(node).process = Some(Arc::clone(&process));
        let task = async move {
            let outcome = process.run().await;
            world.on_exit(node, outcome.err().map(|error| error.to_string()));
        };
        self.machines[node].env.executor.runtime().spawn("node", Box::pin(task));
    }

    /// Makes a node shut down gracefully, if it is running.
    pub fn stop(&self, node: usize) {
        if let Some(process) = self.process(node) {
            self.slot(node).is_stopping = true;
            process.stop.notify_one();
        }
    }

    /// Ends a process that has stopped by itself, or records its error if no fault explains that.
    fn on_exit(&self, node: usize, error: Option<String>) {
        let reason = error.as_deref().unwrap_or("shut down");
        self.harness.trace.note("nemesis", || format!("node {} stopped: {reason}", self.id(node)));
        self.exits.lock().insert(node, reason.to_owned());
        let is_expected = error.is_none()
            || self.volumes[node].is_corrupt()
            || [NO_SPACE, CORRUPT_BLOCK, "has been decommissioned"]
                .iter()
                .any(|cause| reason.contains(cause));
        if self.store(node).is_some_and(|store| store.failure().is_some()) {
            // The cause may be a clock that is beyond the maximum offset.
            self.set_clock(node, 0);
        } else if !is_expected {
            self.slot(node).open_error = error;
            return;
        }
        // Even after a graceful exit, only what the node has synced is certain to survive.
        self.machines[node].env.crash_after_polls(0);
    }

    /// Sets a machine's wall clock relative to the true time.
    pub fn set_clock(&self, node: usize, ahead_micros: u64) {
        let clock = &self.machines[node].env.clock;
        let ahead = clock.wall_micros() as i64 - self.harness.clock.wall_micros() as i64;
        clock.jump(ahead_micros as i64 - ahead);
    }

    /// Simulates a power failure of the node.
    pub fn crash(&self, node: usize) {
        self.machines[node].env.crash();
        self.on_crash(node);
    }

    fn on_crash(&self, node: usize) {
        self.crashes.fetch_add(1, Ordering::SeqCst);
        let slot = std::mem::take(&mut *self.slot(node));
        drop(slot);
        self.wake_nemesis.notify_one();
    }

    /// Returns true if nodes join, leave and are replaced in this run.
    pub fn has_dynamic_membership(&self) -> bool {
        self.machines.len() > self.bootstrap_nodes
    }

    /// Returns the target number of voters.
    fn voters(&self) -> usize {
        if self.machines.len() < REPLICATION_FACTOR { 1 } else { self.configs.lock()[0].replication_factor }
    }

    /// Crashes the node and keeps it down until `until_ms`.
    pub fn crash_until(&self, node: usize, until_ms: u64) {
        self.down_until.lock().insert(node, until_ms);
        self.crash(node);
    }

    /// Returns true if the node must not start yet.
    pub fn must_stay_down(&self, node: usize) -> bool {
        self.down_until.lock().get(&node).is_some_and(|until| self.now_ms() < *until)
    }

    /// Returns true if the node is permanently dead.
    pub fn is_dead(&self, node: usize) -> bool {
        self.down_until.lock().get(&node) == Some(&u64::MAX)
    }

    /// Returns the nodes that are not permanently dead.
    pub fn living(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|node| !self.is_dead(*node)).collect()
    }

    /// Returns true if the store with this id will never return, or is about to be replaced.
    fn is_lost(&self, id: NodeId) -> bool {
        self.machine_of(id).is_none_or(|node| self.is_dead(node) || self.volumes[node].is_corrupt())
    }

    /// Returns true if no store has been corrupted yet. The loss of a second one could be fatal.
    fn is_intact(&self) -> bool {
        !self.volumes.iter().any(|volume| volume.is_corrupt() || volume.has_quarantine())
    }

    /// Returns true if the cluster is certain to survive the corruption of one store.
    pub fn can_repair(&self) -> bool {
        self.voters() > 1 && self.is_intact() && self.living().len() == self.machines.len()
    }

    /// Allows all nodes that are not permanently dead to restart, and cancels all decommissioning.
    pub fn end_outages(&self) {
        self.down_until.lock().retain(|_, until| *until == u64::MAX);
        self.goals.leaving.lock().clear();
    }

    /// Returns the descriptor of a shard, as known to its leaseholder.
    fn descriptor(&self, shard_id: ShardId) -> Option<Arc<ShardDescriptor>> {
        self.store(self.leaseholder(shard_id)?)?.descriptor(shard_id)
    }

    /// Returns true if every shard keeps its quorums without this node and the dead ones, including
    /// both quorums of a joint change, and enough nodes remain for all voters.
    pub fn can_spare(&self, node: usize) -> bool {
        let shard_ids = self.shard_ids();
        self.is_intact()
            && !shard_ids.is_empty()
            && shard_ids.into_iter().all(|shard_id| self.shard_can_spare(shard_id, node))
    }

    fn shard_can_spare(&self, shard_id: ShardId, node: usize) -> bool {
        let Some(descriptor) = self.descriptor(shard_id) else { return false };
        let stays = |id: &NodeId| *id != self.id(node) && !self.is_lost(*id);
        let quorum = |voters: Vec<NodeId>| voters.iter().filter(|id| stays(id)).count() > voters.len() / 2;
        let with_roles = |roles: &[ReplicaRole]| {
            let voters = descriptor.replicas.iter().filter(|replica| roles.contains(&replica.role()));
            voters.map(|replica| replica.store).collect::<Vec<_>>()
        };
        use ReplicaRole::{LearnerNext, Voter, VoterIncoming, VoterOutgoing};
        let others = (0..self.machines.len()).filter(|other| stays(&self.id(*other))).count();
        quorum(with_roles(&[Voter, VoterIncoming]))
            && quorum(with_roles(&[Voter, VoterOutgoing, LearnerNext]))
            && others >= self.voters()
    }

    /// Describes a range whose replicas are not yet where they belong. Returns `None` if there is
    /// none.
    pub fn find_misplaced_range(&self) -> Option<String> {
        let living = self.living().len();
        let is_placed = |range: &RangeDescriptor| {
            let voters = range.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count();
            let dead = range.replicas.iter().any(|replica| self.is_lost(replica.store));
            let replicas = if range.shard == FIRST_SHARD || living < REPLICATION_FACTOR {
                living.min(MAX_REPLICAS)
            } else {
                self.voters()
            };
            voters == self.voters() && range.replicas.len() == replicas && !dead
        };
        self.shard_ids().into_iter().find_map(|shard_id| {
            let Some(store) = self.leaseholder(shard_id).and_then(|node| self.store(node)) else {
                return Some(format!("no leaseholder for range {shard_id}{}", self.describe_placement()));
            };
            let ranges = store.ranges();
            let misplaced = ranges.iter().find(|range| range.shard == shard_id && !is_placed(range))?;
            Some(format!("range {} with {living} nodes alive{}", misplaced.range, self.describe_placement()))
        })
    }

    /// Returns the number of replicas of a range according to its leaseholder, or `None` if it has
    /// none.
    pub fn replicas_of(&self, range: ShardId) -> Option<usize> {
        self.shard_ids().into_iter().find_map(|shard_id| {
            let found = self.store(self.leaseholder(shard_id)?)?.ranges().get(range).cloned()?;
            (found.shard == shard_id).then_some(found.replicas.len())
        })
    }

    /// Returns true if the node serves SQL and has replicas of some shards, but not of all.
    pub fn lacks_shards(&self, node: usize) -> bool {
        let ranges = self.layers(node).map(|layers| layers.store.ranges());
        ranges.is_some_and(|ranges| (1..self.shard_ids().len()).contains(&ranges.shard_ids().len()))
    }

    /// Describes each node's view of the replicas and leaders of its ranges.
    fn describe_placement(&self) -> String {
        let mut text = String::new();
        for store in (0..self.machines.len()).filter_map(|node| self.store(node)) {
            text += &format!("\nnode {}:", store.identity().store);
            for range in store.ranges().iter().filter(|range| range.starts_shard()) {
                let replicas =
                    range.replicas.iter().map(|replica| format!("{} {:?}", replica.store, replica.role()));
                let replicas = replicas.collect::<Vec<_>>().join(", ");
                text += &format!(
                    " shard {} of {replicas}, led by {:?};",
                    range.range,
                    store.leaseholder_hint(range.range)
                );
            }
        }
        text
    }

    /// Describes the state of a node's process.
    pub(super) fn describe_node(&self, node: usize) -> String {
        let state =
            self.state(node).map(|state| (state.stage(), state.sessions.phase(), state.sessions.count()));
        let (is_corrupt, exit) = (self.volumes[node].is_corrupt(), self.exits.lock().get(&node).cloned());
        format!("node {} is {state:?}, corrupt: {is_corrupt}, last exit: {exit:?}", self.id(node))
    }

    pub(super) fn slot(&self, node: usize) -> MutexGuard<'_, NodeSlot> {
        self.nodes[node].lock()
    }

    pub(super) fn process(&self, node: usize) -> Option<Arc<Process>> {
        self.slot(node).process.clone()
    }

    /// Returns the state of a running node.
    pub fn state(&self, node: usize) -> Option<Arc<NodeState>> {
        self.slot(node).state.clone()
    }

    /// Returns true if the node accepts clients and has not been asked to stop.
    pub fn is_serving(&self, node: usize) -> bool {
        let slot = self.slot(node);
        let accepts = |state: &Arc<NodeState>| {
            matches!(state.stage(), NodeStage::Serving(_)) && state.sessions.phase() == ShutdownPhase::Serving
        };
        !slot.is_stopping && slot.state.as_ref().is_some_and(accepts)
    }

    /// Returns a random node that accepts clients.
    pub(super) fn choose_serving(&self) -> Option<usize> {
        let serving: Vec<usize> = (0..self.machines.len()).filter(|node| self.is_serving(*node)).collect();
        serving.get(self.rng.below(serving.len() as u64) as usize).copied()
    }

    /// Returns the node's store once it is open.
    pub fn store(&self, node: usize) -> Option<Arc<Store>> {
        self.slot(node).store.clone()
    }

    /// Returns the node's layers once it serves SQL.
    pub fn layers(&self, node: usize) -> Option<Arc<Layers>> {
        self.slot(node).layers.clone()
    }

    /// Returns true if the node was started and has not crashed since.
    pub fn is_started(&self, node: usize) -> bool {
        self.slot(node).process.is_some()
    }

    /// Returns a node that has failed or found damage without an injected cause, with its error.
    pub fn find_open_error(&self) -> Option<(usize, String)> {
        self.volumes.iter().enumerate().find_map(|(node, volume)| {
            Some((node, volume.unexpected_damage().or_else(|| self.slot(node).open_error.clone())?))
        })
    }

    /// Updates `view`, and returns whether a range or a lease has changed at any node.
    pub(super) fn has_changed(&self, view: &mut PlacementView) -> bool {
        let before = std::mem::take(view);
        for node in 0..self.machines.len() {
            let Some(store) = self.store(node) else { continue };
            let (ranges, now) = (store.ranges(), store.hlc().reading());
            for &shard_id in ranges.shard_ids() {
                if let Some(lease) = store.lease(shard_id)
                    && store.can_serve(shard_id, lease, now)
                {
                    view.leases.push((node, shard_id, lease.sequence));
                }
            }
            view.ranges.extend([ranges, store.cached_ranges()]);
        }
        view.leases != before.leases
            || view.ranges.iter().map(Arc::as_ptr).ne(before.ranges.iter().map(Arc::as_ptr))
    }

    /// Returns the nodes that would serve a read of the first shard at their current clock time,
    /// each with its lease sequence number.
    pub fn serving(&self) -> Vec<(usize, u64)> {
        self.serving_for(FIRST_SHARD)
    }

    /// Like [`SimCluster::serving`], for the given shard.
    pub fn serving_for(&self, shard_id: ShardId) -> Vec<(usize, u64)> {
        let serves = |node: usize| {
            let store = self.store(node)?;
            let lease = store.lease(shard_id)?;
            store.can_serve(shard_id, lease, store.hlc().reading()).then_some((node, lease.sequence))
        };
        (0..self.machines.len()).filter_map(serves).collect()
    }

    /// Returns the clocks of all leases that are valid now.
    pub(super) fn lease_clocks(&self) -> Vec<LeaseClock> {
        let mut clocks = Vec::new();
        for store in (0..self.machines.len()).filter_map(|node| self.store(node)) {
            let now = store.hlc().reading();
            for shard in store.leased_shards() {
                if store.lease(shard).is_some_and(|lease| store.can_serve(shard, lease, now)) {
                    clocks.push(LeaseClock { now, shard, ranges: store.ranges() });
                }
            }
        }
        clocks
    }

    /// Returns the node that serves a shard.
    pub fn leaseholder(&self, shard_id: ShardId) -> Option<usize> {
        self.serving_for(shard_id).first().map(|(node, _)| *node)
    }

    /// Starts a transfer of a shard's lease to node `to`.
    pub fn transfer_lease(&self, shard_id: ShardId, to: usize) {
        let Some(layers) = self.leaseholder(shard_id).and_then(|node| self.layers(node)) else {
            return self.transfer_leadership(shard_id, to, || {});
        };
        let (runtime, to) = (Arc::clone(&layers.store.env().runtime), self.id(to));
        runtime.spawn(
            "lease transfer",
            Box::pin(async move { drop(layers.db.transfer_lease(shard_id, to).await) }),
        );
    }

    /// Like [`Self::transfer_lease`], but does not wait for the commits in progress, as a transfer
    /// does after its timeout. Calls `then` only if it succeeds.
    pub fn transfer_leadership(&self, shard_id: ShardId, to: usize, then: impl FnOnce() + Send + 'static) {
        let Some(store) = self.leaseholder(shard_id).and_then(|node| self.store(node)) else { return };
        let (runtime, to) = (Arc::clone(&store.env().runtime), self.id(to));
        let transfer = async move {
            if store.transfer_leadership(shard_id, to).await.is_ok() {
                then();
            }
        };
        runtime.spawn("leadership transfer", Box::pin(transfer));
    }

    /// Starts to replace a random voter of a shard by one of its learners, if it has any and no
    /// store is lost.
    pub(super) fn swap_voter(&self, shard_id: ShardId) {
        let layers = self.leaseholder(shard_id).and_then(|node| self.layers(node));
        let (Some(layers), Some(shard)) = (layers, self.descriptor(shard_id)) else { return };
        let [mut voters, learners] = [ReplicaRole::Voter, ReplicaRole::Learner].map(|role| {
            let replicas = shard.replicas.iter().filter(|replica| replica.role() == role);
            replicas.map(|replica| replica.store).collect::<Vec<NodeId>>()
        });
        if voters.len() == self.voters() && !learners.is_empty() && self.can_repair() {
            voters[self.rng.below(self.voters() as u64) as usize] = *self.rng.choose(&learners);
            let runtime = Arc::clone(&layers.store.env().runtime);
            // May fail if the learner lags.
            let change = async move { drop(layers.db.change_voters(shard_id, &voters).await) };
            runtime.spawn("voter change", Box::pin(change));
        }
    }

    /// Describes leftover transaction state in the memory or the engine of any running node.
    pub fn find_unfinished_txn(&self) -> cairn_kv::Result<Option<String>> {
        let records = local_keys::txn_record_prefix();
        let spans = [
            ("an intent", Cf::Lock, Vec::new(), Vec::new()),
            ("a record", Cf::Local, records.to_vec(), prefix_end(&records)),
        ];
        for (node, machine) in self.machines.iter().enumerate() {
            let Some(layers) = self.layers(node) else { continue };
            let in_memory = layers.db.describe_unfinished();
            if !in_memory.is_empty() {
                return Ok(Some(format!("node {} has {in_memory}", self.id(node))));
            }
            for (kind, cf, start, end) in &spans {
                let mut iter = machine.engine.iter(*cf, start, end)?;
                iter.seek_to_first();
                if let Some((key, _)) = iter.entry() {
                    return Ok(Some(format!("node {} has {kind} at {}", self.id(node), key.escape_ascii())));
                }
                iter.status()?;
            }
        }
        Ok(None)
    }

    /// Returns the ids of all shards of which any running node has a replica.
    pub fn shard_ids(&self) -> BTreeSet<ShardId> {
        let stores = (0..self.machines.len()).filter_map(|node| self.store(node));
        stores.flat_map(|store| store.ranges().shard_ids().to_vec()).collect()
    }

    /// Returns two shards that are currently served with overlapping keys, on any nodes.
    pub fn find_overlapping_shards(&self) -> Option<[ShardId; 2]> {
        let mut served: Vec<(Bytes, Bytes, ShardId)> = Vec::new();
        for shard_id in self.shard_ids() {
            for (node, _) in self.serving_for(shard_id) {
                let spans = self.store(node)?.ranges().shard_spans(shard_id);
                served.extend(spans.into_iter().map(|(start, end)| (start, end, shard_id)));
            }
        }
        served.sort();
        let overlaps = |pair: &&[(Bytes, Bytes, ShardId)]| pair[0].1.is_empty() || pair[0].1 > pair[1].0;
        served.windows(2).find(overlaps).map(|pair| [pair[0].2, pair[1].2])
    }

    /// Returns a node that has replicas of two overlapping ranges, and those ranges.
    pub fn find_overlapping_replicas(&self) -> Option<(usize, [ShardId; 2])> {
        (0..self.machines.len()).find_map(|node| {
            let ranges = self.store(node)?.ranges();
            let mut neighbors = ranges.iter().zip(ranges.iter().skip(1));
            let (a, b) = neighbors.find(|(a, b)| a.end.is_empty() || a.end > b.start)?;
            Some((node, [a.range, b.range]))
        })
    }
}
