//! One run of a node's process on a simulated machine.
//!
//! The node is started by [`NodeStartup`], as in the server. [`Process`] is its environment:
//! `volume` has its files, `peers` its connections, and `jobs` its object storage and publisher.

mod jobs;
mod peers;
pub(super) mod volume;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use cairn_kv::env::{NodeId, Transport};
use cairn_kv::sim::SimRuntime;
use cairn_raft::Store;
use cairn_server::cluster::{NodeStage, NodeState};
use cairn_server::connection::registry::{SessionRegistry, ShutdownPhase};
use cairn_server::node::TestHooks;
use cairn_server::node::env::NodeEnv;
use cairn_server::node::layers::Layers;
use cairn_server::node::startup::{self, NodeStartup};
use cairn_sql::session::SqlNode;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::volume::SimVolume;
use super::fault_points;
use super::world::SimCluster;

/// Grace period for open transactions when a node stops. It is short, so that some are cut off.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Process {
    /// Requests a graceful shutdown, like SIGTERM.
    pub stop: Notify,
    world: Weak<SimCluster>,
    /// Index of the machine.
    node: usize,
    runtime: SimRuntime,
    volume: Arc<SimVolume>,
    /// Set once the node has an identity.
    endpoint: OnceLock<(NodeId, Arc<dyn Transport>)>,
    /// The machine on which the node expects each peer.
    peers: Mutex<BTreeMap<NodeId, usize>>,
    peers_changed: Notify,
}

/// Returns the RPC address of a machine.
pub(super) fn address(node: usize) -> String {
    format!("machine:{}", node + 1)
}

fn machine_at(address: &str) -> usize {
    let number = address.strip_prefix("machine:").and_then(|number| number.parse::<usize>().ok());
    number.expect("a node learns only the addresses of machines") - 1
}

impl Process {
    pub fn new(world: &Arc<SimCluster>, node: usize) -> Arc<Process> {
        Arc::new(Process {
            stop: Notify::new(),
            world: Arc::downgrade(world),
            node,
            runtime: world.machines[node].env.executor.runtime(),
            volume: Arc::clone(&world.volumes[node]),
            endpoint: OnceLock::new(),
            peers: Mutex::default(),
            peers_changed: Notify::new(),
        })
    }

    /// Runs the node until its process would exit.
    pub async fn run(self: Arc<Process>) -> cairn_server::Result<()> {
        let (world, node) = (self.world(), self.node);
        let startup = self.prepare()?;
        let state = Arc::clone(&startup.state);
        world.slot(node).state = Some(Arc::clone(&state));
        let admit_clients = move |sql: Arc<SqlNode>| {
            let (store, db) = (Arc::clone(sql.db().store()), Arc::clone(sql.db()));
            world.slot(node).layers = Some(Arc::new(Layers { store, db, sql }));
        };
        let started = startup.start(self.clone(), self.clone(), Box::new(admit_clients));
        let serve = async {
            started.await?;
            state.wait_for_stage(|stage| matches!(stage, NodeStage::Decommissioned(_))).await;
            Ok::<(), cairn_server::Error>(())
        };
        tokio::select! {
            biased;
            () = self.stop.notified() => {}
            error = startup::wait_for_store_failure(&state) => return Err(error),
            outcome = serve => outcome?,
        }
        end_sessions(&state).await;
        startup::close(&state).await
    }

    fn prepare(self: &Arc<Process>) -> cairn_server::Result<NodeStartup> {
        let (world, node) = (self.world(), self.node);
        let cairn_kv::env::Env { clock, rng, runtime, .. } = world.machines[node].env.env();
        let config = world.configs.lock()[node].clone();
        let sessions = SessionRegistry::new(config.max_connections, Arc::clone(&rng));
        let env = NodeEnv { clock, rng, runtime, volume: self.clone(), admin: self.clone() };
        let hooks = TestHooks {
            store: world.store.clone(),
            db: Some(world.db.clone()),
            round_interval: world.round_interval,
            opened_store: Some(Box::new(move |store: Arc<Store>| {
                world.slot(node).store = Some(Arc::clone(&store));
                fault_points::attach(&world, node, &store);
                store
            })),
            ..TestHooks::default()
        };
        NodeStartup::new(env, config, hooks, address(node), address(node), sessions)
    }

    fn world(&self) -> Arc<SimCluster> {
        self.world.upgrade().expect("the cluster outlives its nodes")
    }
}

/// Ends all sessions, as the SQL listener does when it stops.
async fn end_sessions(state: &NodeState) {
    state.sessions.advance_phase(ShutdownPhase::Draining);
    let deadline = state.env.now() + DRAIN_TIMEOUT;
    while state.sessions.count() > 0 {
        state.env.sleep(DRAIN_TIMEOUT / 10).await;
        if state.env.now() >= deadline {
            state.sessions.advance_phase(ShutdownPhase::Killed);
            let sql = state.job_node.get().and_then(Weak::upgrade);
            for (_, session) in sql.iter().flat_map(|sql| sql.sessions()) {
                session.cancel.cancel();
            }
        }
    }
}
