//! A simulated cluster, usually of three machines, each with a store and a database. Nodes are
//! addressed by index.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Channel, Clock, NodeId, Runtime, Transport};
use cairn_kv::sim::{Env, Link, Machine, SimNetwork};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{BootstrapConfig, Store, StoreConfig};
use cairn_txn::{Db, DbConfig, TxnError};
use parking_lot::Mutex;

/// The largest clock offset that tests inject. Stores tolerate up to 100 ms.
pub const MAX_CLOCK_SKEW_MICROS: u64 = 80_000;

pub const NODES: usize = 3;

pub fn delayed(ms: u64) -> Link {
    Link { delay_nanos: (ms * 1_000_000, ms * 1_000_000), ..Link::default() }
}

pub struct Cluster {
    /// The environment of the test itself. It never crashes.
    pub outside: Env,
    pub machines: Vec<Machine>,
    pub network: SimNetwork,
    /// The voters of the first shard with which each node is bootstrapped.
    initial_voters: Vec<Vec<NodeId>>,
    dbs: RefCell<Vec<Option<Arc<Db>>>>,
    config: DbConfig,
    pub crashes: Cell<u32>,
    /// The number of request and response frames sent, by sender and receiver.
    sent: Vec<Arc<Mutex<[u64; NODES]>>>,
    /// The total size of the request and response frames of all nodes.
    pub rpc_bytes: Arc<Mutex<usize>>,
    /// The names of all tasks that the nodes have spawned.
    pub spawned: TaskNames,
    /// The names of the spawned tasks that have finished.
    ended: TaskNames,
}

thread_local! {
    /// The virtual time that the computation before a yield takes in the task being polled.
    pub static YIELD_TIME: Cell<Option<Duration>> = const { Cell::new(None) };
}

type TaskNames = Arc<Mutex<Vec<&'static str>>>;

/// A runtime that records the names of spawned and finished tasks.
struct TrackingRuntime(Arc<dyn Runtime>, TaskNames, TaskNames);

impl Runtime for TrackingRuntime {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.1.lock().push(name);
        let ended = Arc::clone(&self.2);
        let tracked = async move {
            task.await;
            ended.lock().push(name);
        };
        self.0.spawn(name, Box::pin(tracked));
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        YIELD_TIME.get().map_or_else(|| self.0.yield_now(), |time| self.0.sleep(time))
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.0.blocking(name, work)
    }
}

/// A transport that counts request and response frames per receiver.
struct CountingTransport(Arc<dyn Transport>, Arc<Mutex<[u64; NODES]>>, Arc<Mutex<usize>>);

impl Transport for CountingTransport {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        if let (Channel::Request, Some(node)) = (channel, (0..NODES).find(|node| id(*node) == to)) {
            self.1.lock()[node] += 1;
            *self.2.lock() += frame.len();
        }
        self.0.send(to, channel, frame);
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        self.0.receive(channel)
    }
}

impl Cluster {
    /// Creates three nodes with one replica each.
    pub fn new(seed: u64, config: DbConfig) -> Cluster {
        Cluster::with_initial_voters(seed, config, vec![(0..NODES).map(id).collect(); NODES])
    }

    pub fn with_initial_voters(seed: u64, config: DbConfig, initial_voters: Vec<Vec<NodeId>>) -> Cluster {
        let (outside, nodes) = (Env::new(seed), initial_voters.len());
        Cluster {
            machines: (0..nodes).map(|_| Machine::add_to(&outside)).collect(),
            network: SimNetwork::new(&outside),
            outside,
            initial_voters,
            dbs: RefCell::new(vec![None; nodes]),
            config,
            crashes: Cell::new(0),
            sent: (0..nodes).map(|_| Arc::default()).collect(),
            rpc_bytes: Arc::default(),
            spawned: Arc::default(),
            ended: Arc::default(),
        }
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// Runs the simulation until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let envs: Vec<&Env> = self.machines.iter().map(|machine| &machine.env).collect();
        let crashed = |node: usize| {
            self.crashes.set(self.crashes.get() + 1);
            self.dbs.borrow_mut()[node] = None;
        };
        match self.outside.run_cluster(&envs, crashed, future) {
            Ok(output) => output,
            Err(stopped) => panic!("seed {}: {stopped:?}", self.outside.seed),
        }
    }

    /// Starts a node. Returns once it has started or crashed.
    pub async fn start(&self, node: usize) {
        let machine = &self.machines[node];
        let transport = CountingTransport(
            self.network.endpoint(id(node), &machine.env),
            Arc::clone(&self.sent[node]),
            Arc::clone(&self.rpc_bytes),
        );
        let mut env = machine.env.env_with_transport(Arc::new(transport));
        env.runtime =
            Arc::new(TrackingRuntime(env.runtime, Arc::clone(&self.spawned), Arc::clone(&self.ended)));
        let voters = self.initial_voters[node].clone();
        let bootstrap = BootstrapConfig { cluster: Some([7; 16]), store: id(node), voters };
        let mut store =
            StoreConfig { segment_bytes: 64 << 10, hlc_lead_micros: 50_000, ..StoreConfig::default() };
        store.faults.fault_points = true;
        let (engine, config) = (machine.traced_engine(), self.config.clone());
        let others = self.nodes().filter(|other| *other != node).map(id).collect();
        let opened = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&opened);
        let open = async move {
            let store =
                Store::open_or_bootstrap(env, engine, store, bootstrap).await.expect("the store opens");
            let db = Db::open(store, config).await.expect("the database opens");
            db.set_peers(others);
            *slot.lock() = Some(db);
        };
        self.spawn(node, open);
        let incarnation = machine.env.executor.incarnation();
        while machine.env.executor.incarnation() == incarnation {
            self.sleep_ms(1).await;
            if let Some(db) = opened.lock().take() {
                self.dbs.borrow_mut()[node] = Some(db);
                return;
            }
        }
    }

    /// Starts all nodes and returns the leaseholder of the first shard.
    pub async fn start_all(&self) -> usize {
        for node in self.nodes() {
            self.start(node).await;
        }
        self.wait_for_leader(3_000).await
    }

    pub fn crash(&self, node: usize) {
        self.dbs.borrow_mut()[node] = None;
        self.machines[node].env.crash();
        self.crashes.set(self.crashes.get() + 1);
    }

    pub fn db(&self, node: usize) -> Option<Arc<Db>> {
        self.dbs.borrow()[node].clone()
    }

    /// Waits until a node holds the first shard's lease, and returns it. Panics after `limit_ms`.
    pub async fn wait_for_leader(&self, limit_ms: u64) -> usize {
        let start_ms = self.now_ms();
        loop {
            let leads = |node: &usize| self.db(*node).is_some_and(|db| db.has_lease());
            if let Some(leader) = self.nodes().find(leads) {
                return leader;
            }
            let seed = self.outside.seed;
            assert!(self.now_ms() - start_ms < limit_ms, "seed {seed}: no leaseholder after {limit_ms} ms");
            self.sleep_ms(1).await;
        }
    }

    /// Waits until a node serves `key`, and returns it. Panics after `limit_ms`.
    pub async fn wait_for_leaseholder(&self, key: &[u8], limit_ms: u64) -> usize {
        let start_ms = self.now_ms();
        loop {
            let serves = |node: &usize| self.db(*node).is_some_and(|db| db.serves(key));
            if let Some(leaseholder) = self.nodes().find(serves) {
                return leaseholder;
            }
            let seed = self.outside.seed;
            assert!(self.now_ms() - start_ms < limit_ms, "seed {seed}: no node serves {key:?}");
            self.sleep_ms(1).await;
        }
    }

    /// Starts a new shard at `at` and moves its lease to node `to`.
    pub async fn split_new_shard(&self, at: &Bytes, to: usize) {
        loop {
            let leaseholder = self.wait_for_leaseholder(at, 3_000).await;
            let (db, at) = (self.db(leaseholder).expect("node is the leaseholder"), at.clone());
            match self.run_on(leaseholder, async move { db.split_with_new_shard(&at).await }).await {
                Some(Ok(())) => break,
                // The lease is about to move, so retry.
                outcome => assert!(outcome.is_none_or(|done| done.is_err())),
            }
            self.sleep_ms(5).await;
        }
        while self.wait_for_leaseholder(at, 3_000).await != to {
            self.transfer_lease_of(at, to).await;
            self.sleep_ms(5).await;
        }
    }

    /// Transfers the lease of the shard that contains `key` to node `to`. Returns false if that is
    /// not possible right now.
    pub async fn transfer_lease_of(&self, key: &[u8], to: usize) -> bool {
        let serves = |node: &usize| self.db(*node).is_some_and(|db| db.serves(key));
        let Some(leaseholder) = self.nodes().find(serves) else { return false };
        let db = self.db(leaseholder).expect("node is the leaseholder");
        let shard_id = db.store().ranges().find(key).map_or(FIRST_SHARD, |range| range.shard);
        self.run_on(
            leaseholder,
            async move { db.store().transfer_leadership(shard_id, id(to)).await.is_ok() },
        )
        .await
            == Some(true)
    }

    /// Transfers the first shard's lease. Returns false if that is not possible right now.
    pub async fn transfer_lease(&self, from: usize, to: usize) -> bool {
        let Some(db) = self.db(from) else { return false };
        let transferred = self
            .run_on(from, async move { db.store().transfer_leadership(FIRST_SHARD, id(to)).await.is_ok() })
            .await;
        transferred == Some(true)
    }

    /// Spawns a task on `node`. A crash of the node cancels it.
    pub fn spawn(&self, node: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.machines[node].env.executor.runtime().spawn("client", Box::pin(task));
    }

    /// Runs `task` on `node` and returns its output, or `None` if the node crashed.
    pub async fn run_on<T: Send + 'static>(
        &self,
        node: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        let task = async move {
            // The receiver may be gone if the test has ended.
            let _ = sender.send(task.await);
        };
        self.spawn(node, task);
        outcome.await.ok()
    }

    /// Returns how many requests `node` sends to each node for one run of `operation`. Takes the
    /// median of 7 runs to exclude occasional background requests.
    pub async fn count_requests(&self, node: usize, mut operation: impl AsyncFnMut()) -> [u64; NODES] {
        let mut counts = Vec::new();
        for _ in 0..7 {
            *self.sent[node].lock() = [0; NODES];
            operation().await;
            // Wait for requests that are sent asynchronously after the operation returns.
            self.sleep_ms(2).await;
            counts.push(*self.sent[node].lock());
        }
        counts.sort_unstable_by_key(|sent| sent.iter().sum::<u64>());
        counts[counts.len() / 2]
    }

    /// Returns the number of request and response frames sent from `from` to `to` since
    /// [`Cluster::count_requests`] last reset the counters of `from`.
    pub fn frames(&self, from: usize, to: usize) -> u64 {
        self.sent[from].lock()[to]
    }

    /// Returns the number of unfinished tasks called `name` on all nodes. Valid only if no node has
    /// crashed.
    pub fn running_tasks(&self, name: &str) -> usize {
        let count = |names: &TaskNames| names.lock().iter().filter(|tracked| **tracked == name).count();
        count(&self.spawned) - count(&self.ended)
    }

    pub async fn sleep_ms(&self, ms: u64) {
        self.outside.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    pub fn now_ms(&self) -> u64 {
        self.outside.clock.monotonic_nanos() / 1_000_000
    }

    /// Sets the wall clock of `node` to `micros` ahead of the reference clock.
    pub fn set_clock_offset(&self, node: usize, micros: u64) {
        let clock = &self.machines[node].env.clock;
        let ahead = clock.wall_micros() as i64 - self.outside.clock.wall_micros() as i64;
        clock.jump(micros as i64 - ahead);
    }

    /// Drops all messages between `node` and the other nodes.
    pub fn isolate(&self, node: usize) {
        for other in self.nodes().filter(|other| *other != node) {
            let cut = Link { cut: true, ..Link::default() };
            self.network.set_link(id(node), id(other), cut);
            self.network.set_link(id(other), id(node), cut);
        }
    }
}

/// Converts a node index to its node ID.
pub fn id(node: usize) -> NodeId {
    node as NodeId + 1
}

/// Returns true for errors that a retry can overcome. The SQL layer retries these automatically.
pub fn is_retryable<T>(outcome: &Result<T, TxnError>) -> bool {
    matches!(outcome, Err(TxnError::Retry { .. } | TxnError::Deadlock { .. }))
}
