//! The simulated cluster: its machines, their network and the nodes that run on them. Also provides
//! the global view of all nodes that the invariant checks need.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::encoding::prefix_end;
use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::{NodeId, Runtime};
use cairn_kv::sim::{Env, Machine, SimNetwork, Stopped, Timeline};
use cairn_kv::thresholds::{self, FilterThresholds, Thresholds};
use cairn_kv::version;
use cairn_kv::{gc, local_keys, mvcc};
use cairn_raft::command::{
    RangeDescriptor, ReplicaRole, ShardDescriptor, decode_descriptor, decode_shard_state,
};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{BootstrapConfig, ShardId, Store, StoreConfig};
use cairn_server::cluster::allocator::placement;
use cairn_server::cluster::allocator::reconciler::{ReplicaReconciler, leased_shards};
use cairn_server::cluster::message::{Member, Peer};
use cairn_server::cluster::registry;
use cairn_server::node::layers::{self, Layers};
use cairn_txn::{Db, DbConfig};
use parking_lot::Mutex;

use super::fault_points::{self, FaultPoints};
use super::targeted::CommitInterceptor;

/// Downtime after which a node's replicas are replaced.
const DEAD_NODE_TIMEOUT: Duration = Duration::from_millis(800);

/// Interval between reconciliation rounds.
const RECONCILE_INTERVAL_MS: u64 = 100;

pub struct SimCluster {
    /// The environment of the clients and the nemesis. It never crashes.
    pub harness: Env,
    pub machines: Vec<Machine>,
    pub network: SimNetwork,
    /// The next session id.
    pub next_session_id: AtomicU32,
    /// Number of crashes so far.
    pub crashes: AtomicU64,
    /// Injects targeted faults into multi-shard commits.
    pub interceptor: Arc<CommitInterceptor>,
    pub fault_points: FaultPoints,
    store: StoreConfig,
    db: DbConfig,
    /// Number of nodes that bootstrap the cluster. Any further nodes join it, and in that case dead
    /// nodes are replaced.
    bootstrap_nodes: usize,
    nodes: Mutex<Vec<NodeSlot>>,
    /// Virtual time in milliseconds before which a node must not restart. `u64::MAX` means never.
    down_until: Mutex<BTreeMap<usize, u64>>,
    /// Nodes that the simulated operator wants decommissioned.
    leaving: Mutex<BTreeSet<NodeId>>,
}

/// The state of the node on one machine.
#[derive(Clone, Default)]
struct NodeSlot {
    store: Option<Arc<Store>>,
    layers: Option<Arc<Layers>>,
    /// True if the node was started and has not crashed since.
    is_started: bool,
    /// The error, if the node failed to open.
    open_error: Option<String>,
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
        SimCluster {
            machines: (0..nodes).map(|_| Machine::add_to(&harness)).collect(),
            network: SimNetwork::new(&harness),
            harness,
            next_session_id: AtomicU32::new(1),
            crashes: AtomicU64::new(0),
            interceptor: Arc::default(),
            fault_points: FaultPoints::default(),
            store,
            db,
            bootstrap_nodes,
            nodes: Mutex::new(vec![NodeSlot::default(); nodes]),
            down_until: Mutex::default(),
            leaving: Mutex::default(),
        }
    }

    /// Returns the id of the node with this index.
    pub fn id(&self, node: usize) -> NodeId {
        node as NodeId + 1
    }

    /// Returns the virtual time.
    pub fn now_ms(&self) -> u64 {
        self.harness.clock.now_nanos() / 1_000_000
    }

    /// Sleeps in virtual time.
    pub async fn sleep(&self, ms: u64) {
        self.harness.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    /// Runs the simulation until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> Result<T, Stopped> {
        let envs: Vec<&Env> = self.machines.iter().map(|machine| &machine.env).collect();
        self.harness.run_cluster(&envs, |node| self.on_crash(node), future)
    }

    /// Starts a node, unless it is running or must stay down.
    pub fn start(self: &Arc<SimCluster>, node: usize) {
        if self.must_stay_down(node) || std::mem::replace(&mut self.nodes.lock()[node].is_started, true) {
            return;
        }
        let (world, env) = (Arc::clone(self), &self.machines[node].env);
        let task = async move {
            let opened = world.open(node).await;
            let reconciler_db = opened
                .as_ref()
                .ok()
                .filter(|_| world.has_dynamic_membership())
                .map(|layers| Arc::clone(&layers.db));
            let slot = &mut world.nodes.lock()[node];
            match opened {
                Ok(layers) => slot.layers = Some(Arc::new(layers)),
                Err(reason) => slot.open_error = Some(reason),
            }
            if let Some(db) = reconciler_db {
                world.machines[node]
                    .env
                    .executor
                    .runtime()
                    .spawn("replication", Box::pin(run_reconciler(Arc::downgrade(&world), db)));
            }
        };
        env.executor.runtime().spawn("node", Box::pin(task));
    }

    async fn open(self: &Arc<SimCluster>, node: usize) -> Result<Layers, String> {
        let machine = &self.machines[node];
        let env = machine.env.env_with_transport(self.network.endpoint(self.id(node), &machine.env));
        let bootstrap_nodes = (0..self.bootstrap_nodes).filter(|_| node < self.bootstrap_nodes);
        let voters = bootstrap_nodes.map(|node| self.id(node)).collect();
        let bootstrap_config = BootstrapConfig { cluster: Some([7; 16]), store: self.id(node), voters };
        let store =
            Store::open_or_bootstrap(env, machine.traced_engine(), self.store.clone(), bootstrap_config)
                .await;
        let store = store.map_err(|error| format!("the store does not open: {error}"))?;
        self.nodes.lock()[node].store = Some(Arc::clone(&store));
        fault_points::attach(self, node, &store);
        let db = Db::open(Arc::clone(&store), self.db.clone()).await.map_err(|error| error.to_string())?;
        db.set_peers((0..self.machines.len()).filter(|other| *other != node).map(|n| self.id(n)).collect());
        let sql = layers::open_sql(&db).await.map_err(|error| error.to_string())?;
        layers::start_maintenance(&sql);
        if self.has_dynamic_membership() {
            let peer = Peer { node: self.id(node), ..Peer::default() };
            let member = Member { peer, token: vec![node as u8].into() };
            let announced =
                layers::retry_until_available(&db, || registry::register_self(&db, &member)).await;
            announced
                .map_err(|error| error.to_string())?
                .ok_or("the node id is registered to another directory")?;
        }
        Ok(Layers { store, db, sql })
    }

    /// Simulates a power failure of the node.
    pub fn crash(&self, node: usize) {
        self.machines[node].env.crash();
        self.on_crash(node);
    }

    fn on_crash(&self, node: usize) {
        self.crashes.fetch_add(1, Ordering::SeqCst);
        let slot = std::mem::take(&mut self.nodes.lock()[node]);
        drop(slot);
    }

    /// Returns true if nodes join, leave and are replaced in this run.
    pub fn has_dynamic_membership(&self) -> bool {
        self.machines.len() > self.bootstrap_nodes
    }

    /// Returns the target number of voters.
    fn voters(&self) -> usize {
        self.bootstrap_nodes.max(placement::REPLICATION_FACTOR)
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

    /// Requests that a node be decommissioned, if that is allowed, or recommissioned.
    pub fn set_leaving(&self, node: usize, is_leaving: bool) {
        let mut leaving = self.leaving.lock();
        if is_leaving {
            leaving.insert(self.id(node))
        } else {
            leaving.remove(&self.id(node))
        };
    }

    /// Allows all nodes that are not permanently dead to restart, and cancels all decommissioning.
    pub fn end_outages(&self) {
        self.down_until.lock().retain(|_, until| *until == u64::MAX);
        self.leaving.lock().clear();
    }

    /// Returns the descriptor of a shard, as known to its leaseholder.
    fn descriptor(&self, shard_id: ShardId) -> Option<Arc<ShardDescriptor>> {
        self.store(self.leaseholder(shard_id)?)?.descriptor(shard_id)
    }

    /// Returns true if every shard keeps its quorums without this node and the dead ones, including
    /// both quorums of a joint change, and enough nodes remain for all voters.
    pub fn can_spare(&self, node: usize) -> bool {
        let shard_ids = self.shard_ids();
        !shard_ids.is_empty() && shard_ids.into_iter().all(|shard_id| self.shard_can_spare(shard_id, node))
    }

    fn shard_can_spare(&self, shard_id: ShardId, node: usize) -> bool {
        let Some(descriptor) = self.descriptor(shard_id) else { return false };
        let stays = |id: &NodeId| *id != self.id(node) && !self.is_dead(*id as usize - 1);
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
        if !self.has_dynamic_membership() {
            return None;
        }
        let living = (0..self.machines.len()).filter(|node| !self.is_dead(*node)).count();
        let is_placed = |range: &RangeDescriptor| {
            let voters = range.replicas.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count();
            let dead = range.replicas.iter().any(|replica| self.is_dead(replica.store as usize - 1));
            let replicas = if range.shard == FIRST_SHARD {
                living.min(placement::MAX_REPLICAS.max(self.voters()))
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

    /// Returns the node's store once it is open.
    pub fn store(&self, node: usize) -> Option<Arc<Store>> {
        self.nodes.lock()[node].store.clone()
    }

    /// Returns the node's layers once it serves SQL.
    pub fn layers(&self, node: usize) -> Option<Arc<Layers>> {
        self.nodes.lock()[node].layers.clone()
    }

    /// Returns true if the node was started and has not crashed since.
    pub fn is_started(&self, node: usize) -> bool {
        self.nodes.lock()[node].is_started
    }

    /// Returns a node that failed to open, with its error.
    pub fn find_open_error(&self) -> Option<(usize, String)> {
        let nodes = self.nodes.lock();
        nodes.iter().enumerate().find_map(|(node, slot)| Some((node, slot.open_error.clone()?)))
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

    /// Reads the content of each replica on a machine.
    pub fn content(&self, node: usize) -> cairn_kv::Result<BTreeMap<ShardId, ReplicaContent>> {
        let engine = &*self.machines[node].engine;
        let mut content = BTreeMap::new();
        let mut shards = Vec::new();
        let prefix = local_keys::shard_descriptor_prefix();
        let mut iter = engine.iter(Cf::Local, &prefix, &prefix_end(&prefix))?;
        iter.seek_to_first();
        while let Some((_, value)) = iter.entry() {
            let shard = decode_descriptor(value)?;
            let mut state = Vec::new();
            engine.get(Cf::Local, &local_keys::shard_state(shard.shard), &mut state)?;
            let index = decode_shard_state(shard.shard, &state)?.index;
            let thresholds = thresholds::read_for_shard(engine, &shard.start)?;
            content.insert(shard.shard, ReplicaContent { index, thresholds, entries: Vec::new() });
            shards.push(shard);
            iter.next();
        }
        let shard_of =
            |key: &[u8]| shards.iter().find(|shard| shard.position(key).is_some()).map(|shard| shard.shard);
        for cf in [Cf::Lock, Cf::Data, Cf::History, Cf::Local] {
            let mut iter = engine.iter(cf, &[], &[])?;
            iter.seek_to_first();
            while let Some((key, value)) = iter.entry() {
                let shard = match cf {
                    Cf::Lock => shard_of(mvcc::parse_lock_key(key)?.0),
                    Cf::Data => shard_of(key),
                    Cf::History => shard_of(version::parse_history_key(key)?.0),
                    Cf::Local if [local_keys::STORE_FORMAT_KEY, &local_keys::ident()].contains(&key) => None,
                    Cf::Local if key.starts_with(&local_keys::replica_tombstone_prefix()) => None,
                    Cf::Local if key.starts_with(&prefix) => Some(decode_descriptor(value)?.shard),
                    Cf::Local if key.starts_with(&local_keys::shard_state_prefix()) => {
                        Some(local_keys::parse_shard_state(key)?)
                    }
                    Cf::Local if key.starts_with(&local_keys::thresholds_prefix()) => {
                        shard_of(&local_keys::parse_thresholds(key)?)
                    }
                    Cf::Local => shard_of(&local_keys::parse_anchor(key)?),
                };
                if let Some(content) = shard.and_then(|shard| content.get_mut(&shard)) {
                    content.entries.push((cf, key.to_vec(), value.to_vec()));
                }
                iter.next();
            }
            iter.status()?;
        }
        Ok(content)
    }
}

/// The stored state of one replica.
pub struct ReplicaContent {
    /// Index of the last applied entry.
    pub index: u64,
    entries: Vec<EngineEntry>,
    /// The replica's garbage collection thresholds.
    thresholds: Thresholds,
}

impl ReplicaContent {
    /// Describes the first difference between two replicas at the same applied index. Ignores
    /// entries that are garbage on either, because each machine collects garbage independently.
    pub fn difference(&self, other: &ReplicaContent) -> Option<String> {
        let thresholds = FilterThresholds::from(self.thresholds.max(other.thresholds));
        let live_entries = |content: &ReplicaContent| {
            let entries = content.entries.iter();
            let entries = entries.filter(|(cf, key, value)| !gc::is_garbage(*cf, key, value, &thresholds));
            entries.cloned().collect::<Vec<_>>()
        };
        let (a, b) = (live_entries(self), live_entries(other));
        if a == b {
            return None;
        }
        let first = a.iter().zip(&b).find(|(a, b)| a != b);
        Some(format!("{} and {} entries, {first:?}", a.len(), b.len()))
    }
}

/// Runs the replica reconciler, as the binary does. On the leaseholder, also acts as the operator
/// who decommissions and recommissions nodes.
async fn run_reconciler(world: Weak<SimCluster>, db: Arc<Db>) {
    let store = Arc::clone(db.store());
    let Some((voters, nodes)) = world.upgrade().map(|world| (world.voters(), world.machines.len())) else {
        return;
    };
    let mut reconciler = ReplicaReconciler::new(Arc::clone(&db), DEAD_NODE_TIMEOUT, voters);
    let mut members = Vec::new();
    loop {
        store.env().runtime.sleep(Duration::from_millis(RECONCILE_INTERVAL_MS)).await;
        let leads = !leased_shards(&store).is_empty();
        if (leads || members.len() < nodes)
            && let Ok(known) = registry::members(&db).await
        {
            members = known.into_iter().map(|member| member.peer).collect();
        }
        let Some((running, leaving)) = world.upgrade().map(|world| {
            let started = (0..world.machines.len()).filter(|node| world.is_started(*node));
            (started.map(|node| world.id(node)).collect::<Vec<_>>(), world.leaving.lock().clone())
        }) else {
            return;
        };
        reconciler.observe_liveness(&members, &running);
        if !leads {
            continue;
        }
        let is_due = |peer: &&Peer| db.has_lease() && peer.is_leaving != leaving.contains(&peer.node);
        for peer in members.iter().filter(is_due) {
            let (live, voters) = (running.iter().copied().collect(), placement::REPLICATION_FACTOR);
            let check = |members: &[Peer]| match peer.is_leaving {
                true => Ok(()),
                false => placement::check_can_decommission(&[peer.node], members, &live, voters),
            };
            // Ignore a refusal or an error: the next round tries again.
            let _ = registry::set_decommissioning(&db, &[peer.node], !peer.is_leaving, check).await;
        }
        // A failed change is retried in the next round.
        let _ = reconciler.reconcile(&members).await;
    }
}

/// A column family, a key and a value.
pub type EngineEntry = (Cf, Vec<u8>, Vec<u8>);
