//! A simulated cluster of stores that share one deterministic executor, virtual time and network.
//!
//! Nodes are addressed by index. Operations on a store run as tasks of its machine, so that a crash
//! cancels them without affecting the test itself.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{Clock, NodeId, Runtime};
use cairn_kv::sim::{Env, Link, Machine, SimNetwork};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{BootstrapConfig, ProposeError, ReplicaProgress, Store, StoreConfig, StoreTestingKnobs};

use super::stall::Stalls;
use super::{lease_for, small_config};

/// The largest clock offset that tests inject. Stores tolerate up to 100 ms.
pub const MAX_CLOCK_SKEW_MICROS: u64 = 80_000;

/// Held while a key is being written.
type Latch = Arc<tokio::sync::Mutex<()>>;

/// The simulated machines, their network and the stores that run on them.
pub struct World {
    /// The environment of the test itself. It never crashes.
    pub outside: Env,
    /// Node IDs, by node index.
    pub ids: Vec<NodeId>,
    /// The voters of the first shard with which each node is bootstrapped.
    initial_voters: Vec<Vec<NodeId>>,
    pub machines: Vec<Machine>,
    pub stalls: Vec<Stalls>,
    pub network: SimNetwork,
    stores: RefCell<Vec<Option<Arc<Store>>>>,
    /// Latches by node, incarnation and key. They serialize writes to a key, like the leaseholder's
    /// latches. Otherwise a write could apply after a later write.
    latches: RefCell<BTreeMap<(usize, u64, String), Latch>>,
    pub config: StoreConfig,
    /// Whether the nemesis workload splits ranges.
    pub splits: bool,
    /// Whether some of those splits create a new shard.
    pub shard_splits: bool,
    /// Whether the workload creates and merges shards.
    pub shard_merges: bool,
    /// Whether the workload removes and adds replicas of all shards.
    pub shard_moves: bool,
    /// Whether the workload merges ranges.
    pub merges: bool,
    pub crashes: Cell<u32>,
    /// Called after each scheduled crash to describe the machine's durable state.
    pub describe_crash: Option<fn(&Machine) -> String>,
    /// The results of `describe_crash`, in order.
    pub crash_descriptions: RefCell<Vec<String>>,
}

impl World {
    /// Creates three nodes with one replica each.
    pub fn new(seed: u64, faults: StoreTestingKnobs) -> World {
        World::with_nodes(seed, faults, 3)
    }

    /// Creates a cluster in which only the first node has a replica. The others join empty.
    pub fn joining(seed: u64, faults: StoreTestingKnobs, nodes: usize) -> World {
        let mut initial_voters = vec![vec![]; nodes];
        initial_voters[0] = vec![1];
        World::with_initial_voters(seed, faults, initial_voters)
    }

    /// Creates `nodes` nodes with one replica each.
    pub fn with_nodes(seed: u64, faults: StoreTestingKnobs, nodes: usize) -> World {
        World::with_initial_voters(seed, faults, vec![(1..=nodes as NodeId).collect(); nodes])
    }

    fn with_initial_voters(seed: u64, faults: StoreTestingKnobs, initial_voters: Vec<Vec<NodeId>>) -> World {
        let outside = Env::new(seed);
        World {
            ids: (1..).take(initial_voters.len()).collect(),
            machines: initial_voters.iter().map(|_| Machine::add_to(&outside)).collect(),
            stalls: initial_voters.iter().map(|_| Stalls::default()).collect(),
            network: SimNetwork::new(&outside),
            outside,
            stores: RefCell::new(vec![None; initial_voters.len()]),
            latches: RefCell::default(),
            initial_voters,
            config: StoreConfig { faults, ..small_config() },
            splits: false,
            shard_splits: false,
            shard_merges: false,
            shard_moves: false,
            merges: false,
            crashes: Cell::new(0),
            describe_crash: None,
            crash_descriptions: RefCell::default(),
        }
    }

    /// Runs the simulation until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let envs: Vec<&Env> = self.machines.iter().map(|m| &m.env).collect();
        let crashed = |node: usize| {
            self.crashes.set(self.crashes.get() + 1);
            self.stores.borrow_mut()[node] = None;
            if let Some(describe) = self.describe_crash {
                self.crash_descriptions.borrow_mut().push(describe(&self.machines[node]));
            }
        };
        match self.outside.run_cluster(&envs, crashed, future) {
            Ok(output) => output,
            Err(stopped) => panic!("seed {}: {stopped:?}", self.outside.seed),
        }
    }

    pub async fn start(&self, node: usize) {
        let machine = &self.machines[node];
        let id = self.ids[node];
        let env =
            self.stalls[node].wrap(machine.env.env_with_transport(self.network.endpoint(id, &machine.env)));
        let bootstrap =
            BootstrapConfig { cluster: Some([7; 16]), store: id, voters: self.initial_voters[node].clone() };
        // Open the store in a task of the node, so that a crash cancels only that task.
        let opened = Arc::new(parking_lot::Mutex::new(None));
        let slot = Arc::clone(&opened);
        let (engine, config) = (machine.traced_engine(), self.config.clone());
        let runtime = Arc::clone(&env.runtime);
        let open = async move {
            let store = Store::open_or_bootstrap(env, engine, config, bootstrap).await;
            *slot.lock() = Some(store);
        };
        runtime.spawn("open", Box::pin(open));
        let incarnation = machine.env.executor.incarnation();
        loop {
            self.sleep(1).await;
            if machine.env.executor.incarnation() != incarnation {
                return;
            }
            if let Some(store) = opened.lock().take() {
                let store = store.unwrap_or_else(|e| panic!("seed {}: {id}: {e}", self.outside.seed));
                self.stores.borrow_mut()[node] = Some(store);
                return;
            }
        }
    }

    pub fn crash(&self, node: usize) {
        self.stores.borrow_mut()[node] = None;
        self.machines[node].env.crash();
        self.crashes.set(self.crashes.get() + 1);
    }

    pub fn store(&self, node: usize) -> Option<Arc<Store>> {
        self.stores.borrow()[node].clone()
    }

    pub async fn sleep(&self, ms: u64) {
        self.outside.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    pub fn now_ms(&self) -> u64 {
        self.outside.clock.monotonic_nanos() / 1_000_000
    }

    /// Returns the nodes that may serve a read in the first shard at their current clock reading.
    pub fn serving(&self) -> Vec<usize> {
        let stores = self.stores.borrow();
        let serves = |node: &usize| {
            stores[*node].as_ref().is_some_and(|store| {
                let lease = store.lease(FIRST_SHARD);
                lease.is_some_and(|l| store.can_serve(FIRST_SHARD, l, store.hlc().reading()))
            })
        };
        (0..self.ids.len()).filter(serves).collect()
    }

    /// Returns the nodes that may serve a read of `key` at their current clock reading.
    pub fn serving_key(&self, key: &str) -> Vec<usize> {
        let stores = self.stores.borrow();
        let serves = |node: &usize| {
            stores[*node].as_ref().is_some_and(|store| {
                let lease = lease_for(store, key);
                lease.is_some_and(|(shard_id, lease)| store.can_serve(shard_id, lease, store.hlc().reading()))
            })
        };
        (0..self.ids.len()).filter(serves).collect()
    }

    /// Waits until a node serves `key`, and returns it. Panics after `limit_ms`.
    pub async fn wait_for_leaseholder(&self, key: &str, limit_ms: u64) -> usize {
        let start_ms = self.now_ms();
        loop {
            if let Some(node) = self.serving_key(key).first() {
                return *node;
            }
            let seed = self.outside.seed;
            assert!(
                self.now_ms() - start_ms < limit_ms,
                "seed {seed}: no node serves {key} after {limit_ms} ms"
            );
            self.sleep(1).await;
        }
    }

    /// Waits until a node serves the first shard. Returns the node and the elapsed milliseconds.
    /// Panics after `limit_ms`.
    pub async fn wait_for_leader(&self, limit_ms: u64) -> (usize, u64) {
        let start_ms = self.now_ms();
        loop {
            if let Some(node) = self.serving().first() {
                return (*node, self.now_ms() - start_ms);
            }
            assert!(
                self.now_ms() - start_ms < limit_ms,
                "seed {}: no node serves after {limit_ms} ms",
                self.outside.seed
            );
            self.sleep(1).await;
        }
    }

    /// Starts all nodes and returns the leader once there is one.
    pub async fn start_all(&self) -> usize {
        for node in 0..self.ids.len() {
            self.start(node).await;
        }
        self.wait_for_leader(2_000).await.0
    }

    /// Waits until a node other than `old` serves, and returns it. Panics after `limit_ms`.
    pub async fn wait_for_new_leader(&self, old: usize, limit_ms: u64) -> usize {
        let start_ms = self.now_ms();
        loop {
            let serving = self.serving();
            if let Some(next) = serving.first().filter(|node| **node != old) {
                return *next;
            }
            assert!(self.now_ms() - start_ms < limit_ms, "seed {}: {serving:?} serve", self.outside.seed);
            self.sleep(1).await;
        }
    }

    /// Splits at `keys` through `node`. Returns true if all splits succeeded.
    pub async fn split(&self, node: usize, keys: &[&str]) -> bool {
        self.run_splits(node, keys, false).await
    }

    /// Like [`World::split`], but each new range starts a new shard. Waits briefly for the new
    /// leases.
    pub async fn split_new_shard(&self, node: usize, keys: &[&str]) -> bool {
        for key in keys {
            let Some((parent, _)) = self.store(node).and_then(|store| lease_for(&store, key)) else {
                return false;
            };
            if !self.run_splits(node, &[key], true).await {
                return false;
            }
            let lacks_lease =
                |store: Arc<Store>| store.lease(parent).is_none() || lease_for(&store, key).is_none();
            let until = self.now_ms() + 100;
            while self.store(node).is_some_and(lacks_lease) && self.now_ms() < until {
                self.sleep(1).await;
            }
        }
        true
    }

    /// Merges the range that starts at `key` into its left neighbour, through `node`. Returns true
    /// on success.
    pub async fn merge(&self, node: usize, key: &str) -> bool {
        let Some(store) = self.store(node) else { return false };
        let (at, outcome) =
            (bytes::Bytes::copy_from_slice(key.as_bytes()), Arc::new(parking_lot::Mutex::new(None)));
        let slot = Arc::clone(&outcome);
        self.spawn(node, async move { *slot.lock() = Some(super::merge(&store, &at).await.is_ok()) });
        for _ in 0..2_000 {
            self.sleep(1).await;
            if let Some(outcome) = outcome.lock().take() {
                return outcome;
            }
        }
        false
    }

    /// Merges the shard that contains `key` into the shard that contains `to`, through `node`.
    /// Returns true on success.
    ///
    /// If another node holds the target shard's lease, transfers the source shard's lease to that
    /// node instead and returns false.
    pub async fn merge_shards(&self, node: usize, key: &str, to: &str) -> bool {
        let Some(store) = self.store(node) else { return false };
        let ranges = store.ranges();
        let (Some(to), Some((from, lease))) = (ranges.find(to.as_bytes()), lease_for(&store, key)) else {
            return false;
        };
        let (shard_id, outcome) = (to.shard, Arc::new(parking_lot::Mutex::new(None)));
        let slot = Arc::clone(&outcome);
        self.spawn(node, async move {
            let is_done =
                match store.leaseholder_hint(shard_id).filter(|other| *other != store.identity().store) {
                    Some(other) => store.transfer_leadership(from, other).await.is_ok_and(|()| false),
                    None => store.merge_shards(from, lease, shard_id).await.is_ok(),
                };
            *slot.lock() = Some(is_done);
        });
        for _ in 0..500 {
            self.sleep(1).await;
            if let Some(outcome) = outcome.lock().take() {
                return outcome;
            }
        }
        false
    }

    async fn run_splits(&self, node: usize, keys: &[&str], new_shard: bool) -> bool {
        let Some(store) = self.store(node) else { return false };
        let outcome = Arc::new(parking_lot::Mutex::new(None));
        let slot = Arc::clone(&outcome);
        let keys: Vec<bytes::Bytes> =
            keys.iter().map(|key| bytes::Bytes::copy_from_slice(key.as_bytes())).collect();
        let split = async move {
            for key in keys {
                let done = if new_shard {
                    let found = lease_for(&store, std::str::from_utf8(&key).expect("valid UTF-8"));
                    match found {
                        Some((_, lease)) => store
                            .split_into_new_shard(&key, cairn_raft::SplitReason::Manual, lease)
                            .await
                            .is_ok(),
                        None => false,
                    }
                } else {
                    store.split(&key).await.is_ok()
                };
                if !done {
                    *slot.lock() = Some(false);
                    return;
                }
            }
            *slot.lock() = Some(true);
        };
        self.spawn(node, split);
        for _ in 0..2_000 {
            self.sleep(1).await;
            if let Some(outcome) = outcome.lock().take() {
                return outcome;
            }
        }
        false
    }

    /// Drops all messages from `from` to `to`.
    pub fn cut(&self, from: usize, to: usize) {
        self.network.set_link(self.ids[from], self.ids[to], Link { cut: true, ..Link::default() });
    }

    /// Drops all messages between `node` and the other nodes.
    pub fn isolate(&self, node: usize) {
        for other in (0..self.ids.len()).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Heals the network and cancels scheduled crashes.
    pub fn clear_faults(&self) {
        self.network.heal();
        for machine in &self.machines {
            machine.env.crash_after_polls(u64::from(u32::MAX));
            machine.env.crash_after_operations(u32::MAX);
        }
    }

    /// Spawns a task on `node`. A crash of the node cancels it.
    pub fn spawn(&self, node: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.machines[node].env.executor.runtime().spawn("client", Box::pin(task));
    }

    /// Writes the key `k` through `node`, and asserts that the write succeeds.
    pub async fn write(&self, node: usize, value: &str) {
        let done = self.put(node, "k", value, 1_000).await;
        assert!(matches!(done, Some(Ok(()))), "seed {}: {done:?}", self.outside.seed);
    }

    /// Returns true if two nodes serve at the same time during the next `ms` of simulated time.
    pub async fn leases_overlap(&self, ms: u64) -> bool {
        let start_ms = self.now_ms();
        while self.now_ms() - start_ms < ms {
            if self.serving().len() > 1 {
                return true;
            }
            self.sleep(1).await;
        }
        false
    }

    /// Returns the progress of the first shard's replicas as seen by `node`. Returns `None` if the
    /// node is not the leader, has crashed or does not respond.
    pub async fn progress(&self, node: usize) -> Option<Vec<ReplicaProgress>> {
        let store = self.store(node)?;
        let outcome = Arc::new(parking_lot::Mutex::new(None));
        let slot = Arc::clone(&outcome);
        self.spawn(node, async move { *slot.lock() = Some(store.progress(FIRST_SHARD).await) });
        for _ in 0..1_000 {
            if let Some(progress) = outcome.lock().take() {
                return progress;
            }
            self.sleep(1).await;
        }
        None
    }

    /// Writes through `node`. Returns `None` if the node crashed or there was no result within
    /// `limit_ms`.
    pub async fn put(
        &self,
        node: usize,
        key: &str,
        value: &str,
        limit_ms: u64,
    ) -> Option<Result<(), ProposeError>> {
        let store = self.store(node)?;
        let env = &self.machines[node].env;
        let incarnation = env.executor.incarnation();
        let outcome = Arc::new(parking_lot::Mutex::new(None));
        let slot = Arc::clone(&outcome);
        let (key, value) = (key.to_owned(), value.to_owned());
        let latch = (node, incarnation, key.clone());
        let latch = Arc::clone(self.latches.borrow_mut().entry(latch).or_default());
        let proposal = async move {
            let _latched = latch.lock().await;
            *slot.lock() = Some(super::put(&store, &key, &value).await.map(|_| ()));
        };
        env.executor.runtime().spawn("client", Box::pin(proposal));
        let until = self.now_ms() + limit_ms;
        while self.now_ms() < until && env.executor.incarnation() == incarnation {
            self.sleep(1).await;
            if let Some(outcome) = outcome.lock().take() {
                // A response produced after the power failure, or seen only after the crash, does
                // not count.
                let is_alive = env.executor.is_powered() && env.executor.incarnation() == incarnation;
                return is_alive.then_some(outcome);
            }
        }
        None
    }
}
