//! Simulated machines, three as a rule, with a store and a database each.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::{BoxFuture, Channel, Clock, NodeId, Runtime, Transport};
use cairn_kv::sim::{Env, Link, Machine, SimNetwork};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Founding, Store, StoreConfig};
use cairn_txn::{Db, DbConfig, TxnError};
use parking_lot::Mutex;

/// Clocks may be off from each other by at most 100 ms.
pub const MOST_OFF_MICROS: u64 = 80_000;

pub const NODES: usize = 3;

pub fn delayed(ms: u64) -> Link {
    Link { delay_nanos: (ms * 1_000_000, ms * 1_000_000), ..Link::default() }
}

pub struct Cluster {
    /// Stands for the world outside: it does not crash.
    pub outside: Env,
    pub machines: Vec<Machine>,
    pub network: SimNetwork,
    /// The first range's voters by each node's founding.
    founded_with: Vec<Vec<NodeId>>,
    dbs: RefCell<Vec<Option<Arc<Db>>>>,
    config: DbConfig,
    pub crashes: Cell<u32>,
    /// Frames of requests and their answers that each node has sent to each.
    sent: Vec<Arc<Mutex<[u64; NODES]>>>,
    /// The names of the tasks that the nodes have given their workers.
    pub spawned: Names,
    /// Those of the tasks that have come to their end.
    ended: Names,
}

type Names = Arc<Mutex<Vec<&'static str>>>;

/// A node's runtime, which notes both.
struct Noting(Arc<dyn Runtime>, Names, Names);

impl Runtime for Noting {
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.1.lock().push(name);
        let ended = Arc::clone(&self.2);
        let noted = async move {
            task.await;
            ended.lock().push(name);
        };
        self.0.spawn(name, Box::pin(noted));
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }

    fn yield_now(&self) -> BoxFuture<'static, ()> {
        self.0.yield_now()
    }

    fn blocking(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        self.0.blocking(name, work)
    }
}

/// A node's transport, which counts them.
struct Counting(Arc<dyn Transport>, Arc<Mutex<[u64; NODES]>>);

impl Transport for Counting {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        if let (Channel::Request, Some(node)) = (channel, (0..NODES).find(|node| id(*node) == to)) {
            self.1.lock()[node] += 1;
        }
        self.0.send(to, channel, frame);
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        self.0.receive(channel)
    }
}

impl Cluster {
    /// Three nodes with a replica each.
    pub fn new(seed: u64, config: DbConfig) -> Cluster {
        Cluster::founded(seed, config, vec![(0..NODES).map(id).collect(); NODES])
    }

    pub fn founded(seed: u64, config: DbConfig, founded_with: Vec<Vec<NodeId>>) -> Cluster {
        let (outside, nodes) = (Env::new(seed), founded_with.len());
        Cluster {
            machines: (0..nodes).map(|_| Machine::beside(&outside)).collect(),
            network: SimNetwork::new(&outside),
            outside,
            founded_with,
            dbs: RefCell::new(vec![None; nodes]),
            config,
            crashes: Cell::new(0),
            sent: (0..nodes).map(|_| Arc::default()).collect(),
            spawned: Arc::default(),
            ended: Arc::default(),
        }
    }

    fn nodes(&self) -> std::ops::Range<usize> {
        0..self.machines.len()
    }

    /// Drives the world until `future` completes.
    pub fn run<T>(&self, future: impl Future<Output = T>) -> T {
        let envs: Vec<&Env> = self.machines.iter().map(|machine| &machine.env).collect();
        let crashed = |node: usize| {
            self.crashes.set(self.crashes.get() + 1);
            self.dbs.borrow_mut()[node] = None;
        };
        match self.outside.run_beside(&envs, crashed, future) {
            Ok(output) => output,
            Err(stopped) => panic!("seed {}: {stopped:?}", self.outside.seed),
        }
    }

    /// Starts a node; returns when it has, or has crashed.
    pub async fn start(&self, node: usize) {
        let machine = &self.machines[node];
        let transport = Counting(self.network.endpoint(id(node), &machine.env), Arc::clone(&self.sent[node]));
        let mut env = machine.env.seams_with(Arc::new(transport));
        env.runtime = Arc::new(Noting(env.runtime, Arc::clone(&self.spawned), Arc::clone(&self.ended)));
        let voters = self.founded_with[node].clone();
        let founding = Founding { cluster: Some([7; 16]), store: id(node), voters };
        let store =
            StoreConfig { segment_bytes: 64 << 10, hlc_lead_micros: 50_000, ..StoreConfig::default() };
        let (engine, config) = (machine.traced_engine(), self.config.clone());
        let others = self.nodes().filter(|other| *other != node).map(id).collect();
        let opened = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&opened);
        let open = async move {
            let store = Store::open_or_found(env, engine, store, founding).await.expect("the store opens");
            let db = Db::open(store, config).await.expect("the database opens");
            db.set_contacts(others);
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

    /// Starts all nodes; returns the one with the lease.
    pub async fn up(&self) -> usize {
        for node in self.nodes() {
            self.start(node).await;
        }
        self.leader(3_000).await
    }

    pub fn crash(&self, node: usize) {
        self.dbs.borrow_mut()[node] = None;
        self.machines[node].env.crash();
        self.crashes.set(self.crashes.get() + 1);
    }

    pub fn db(&self, node: usize) -> Option<Arc<Db>> {
        self.dbs.borrow()[node].clone()
    }

    /// The node with the lease, as soon as there is one.
    pub async fn leader(&self, limit_ms: u64) -> usize {
        let begun = self.now_ms();
        loop {
            let leads = |node: &usize| self.db(*node).is_some_and(|db| db.has_lease());
            if let Some(leader) = self.nodes().find(leads) {
                return leader;
            }
            let seed = self.outside.seed;
            assert!(self.now_ms() - begun < limit_ms, "seed {seed}: nobody leads after {limit_ms} ms");
            self.sleep_ms(1).await;
        }
    }

    /// The node that serves a key, as soon as there is one.
    pub async fn server_of(&self, key: &[u8], limit_ms: u64) -> usize {
        let begun = self.now_ms();
        loop {
            let serves = |node: &usize| self.db(*node).is_some_and(|db| db.serves(key));
            if let Some(server) = self.nodes().find(serves) {
                return server;
            }
            let seed = self.outside.seed;
            assert!(self.now_ms() - begun < limit_ms, "seed {seed}: nobody serves {key:?}");
            self.sleep_ms(1).await;
        }
    }

    /// Has keys led apart from `at` on, by node `to`.
    pub async fn split_apart(&self, at: &Bytes, to: usize) {
        loop {
            let server = self.server_of(at, 3_000).await;
            let (db, at) = (self.db(server).expect("it serves"), at.clone());
            match self.on(server, async move { db.split_apart(&at).await }).await {
                Some(Ok(())) => break,
                // The lease is about to move.
                outcome => assert!(outcome.is_none_or(|done| done.is_err())),
            }
            self.sleep_ms(5).await;
        }
        while self.server_of(at, 3_000).await != to {
            self.cede_key(at, to).await;
            self.sleep_ms(5).await;
        }
    }

    /// Gives what has a key to another node; false: that cannot be done now.
    pub async fn cede_key(&self, key: &[u8], to: usize) -> bool {
        let serves = |node: &usize| self.db(*node).is_some_and(|db| db.serves(key));
        let Some(server) = self.nodes().find(serves) else { return false };
        let db = self.db(server).expect("it serves");
        let captain = db.store().ranges().find(key).map_or(FIRST_RANGE, |range| range.captain());
        self.on(server, async move { db.store().cede(captain, id(to)).await.is_ok() }).await == Some(true)
    }

    /// Moves the lease from one node to another; false: it cannot be moved now.
    pub async fn cede(&self, from: usize, to: usize) -> bool {
        let Some(db) = self.db(from) else { return false };
        let ceded = self.on(from, async move { db.store().cede(FIRST_RANGE, id(to)).await.is_ok() }).await;
        ceded == Some(true)
    }

    /// Runs something as a task of the node, so that it shares its fate.
    pub fn spawn(&self, node: usize, task: impl Future<Output = ()> + Send + 'static) {
        self.machines[node].env.executor.runtime().spawn("client", Box::pin(task));
    }

    /// What something comes to that runs as a task of the node; `None`: that has crashed.
    pub async fn on<T: Send + 'static>(
        &self,
        node: usize,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, outcome) = tokio::sync::oneshot::channel();
        let task = async move {
            // The world may have ended.
            let _ = sender.send(task.await);
        };
        self.spawn(node, task);
        outcome.await.ok()
    }

    /// The requests that a node sends to each other one for something that it does again and again: what comes now and then by
    /// itself is left out.
    pub async fn requests(&self, node: usize, mut does: impl AsyncFnMut()) -> [u64; NODES] {
        let mut counts = Vec::new();
        for _ in 0..7 {
            *self.sent[node].lock() = [0; NODES];
            does().await;
            // Some are sent behind its back.
            self.sleep_ms(2).await;
            counts.push(*self.sent[node].lock());
        }
        counts.sort_unstable_by_key(|sent| sent.iter().sum::<u64>());
        counts[counts.len() / 2]
    }

    /// Frames of requests and answers that one node has sent to another since [`Cluster::requests`] has last counted its own.
    pub fn frames(&self, from: usize, to: usize) -> u64 {
        self.sent[from].lock()[to]
    }

    /// How many tasks of a name there are on all nodes, none of which has crashed.
    pub fn running(&self, name: &str) -> usize {
        let count = |names: &Names| names.lock().iter().filter(|noted| **noted == name).count();
        count(&self.spawned) - count(&self.ended)
    }

    pub async fn sleep_ms(&self, ms: u64) {
        self.outside.executor.runtime().sleep(Duration::from_millis(ms)).await;
    }

    pub fn now_ms(&self) -> u64 {
        self.outside.clock.monotonic_nanos() / 1_000_000
    }

    /// Sets the wall clock of a node ahead of the world's.
    pub fn set_ahead(&self, node: usize, micros: u64) {
        let clock = &self.machines[node].env.clock;
        let ahead = clock.wall_micros() as i64 - self.outside.clock.wall_micros() as i64;
        clock.jump(micros as i64 - ahead);
    }

    /// Nothing passes between the node and the others any more.
    pub fn isolate(&self, node: usize) {
        for other in self.nodes().filter(|other| *other != node) {
            let cut = Link { cut: true, ..Link::default() };
            self.network.set_link(id(node), id(other), cut);
            self.network.set_link(id(other), id(node), cut);
        }
    }
}

/// The number of a node.
pub fn id(node: usize) -> NodeId {
    node as NodeId + 1
}

/// A failure that a client gets past by doing the same again, as SQL does for it.
pub fn is_retried<T>(outcome: &Result<T, TxnError>) -> bool {
    matches!(outcome, Err(TxnError::Retry { .. } | TxnError::Deadlock { .. }))
}
