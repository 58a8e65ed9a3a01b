//! The startup sequence of a node, which runs after its listeners are bound.
//!
//! The node determines its identity (from its `NODE` file, by joining a cluster, or by
//! bootstrapping one), opens the store and the layers above it, records its addresses in the node
//! registry, and finally admits SQL clients.
//!
//! The server and the simulator both start their nodes here. They differ only in the
//! [environment](super::env), and in that the server also has sockets, TLS and HTTP.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::{BoxFuture, Env, Transport};
use cairn_raft::{BootstrapConfig, Store, StoreConfig};
use cairn_sql::jobs::JobEnv;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::settings;
use cairn_txn::{Db, DbConfig, SplitPolicy};
use futures_util::future::join_all;
use tokio::sync::mpsc;

use super::env::{NodeEnv, PeerTransport};
use super::layers::{db_config, open_sql, retry_until_available, start_maintenance};
use crate::cluster::allocator::reconciler;
use crate::cluster::message::Member;
use crate::cluster::node_file::{NODE_FILE, NodeFile};
use crate::cluster::{
    FIRST_NODE, InitCommand, NodeState, NodeStorage, discovery, format_cluster_id, join, registry, version,
};
use crate::connection::registry::SessionRegistry;
use crate::error::{Error, Result};
use crate::monitoring::{disk, health};
use crate::node::{NodeConfig, TestHooks, store_error};
use crate::repair::{consistency, replace};
use crate::transport::NodeIdentity;

/// How long a node with an existing store waits for the status of each `--join` address.
const JOIN_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval at which a running node saves its closed timestamps.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Receives the SQL layer just before the node reports that it serves.
pub type AdmitClients = Box<dyn FnOnce(Arc<SqlNode>) + Send>;

/// A node that has not started yet. Its state can already serve the Admin service.
pub struct NodeStartup {
    pub state: Arc<NodeState>,
    config: NodeConfig,
    hooks: TestHooks,
    /// True if the store has no log yet.
    is_new: bool,
    init_requests: mpsc::Receiver<InitCommand>,
}

impl NodeStartup {
    /// Reads the identity of a node that advertises these addresses. Fails if this binary must not
    /// open the store, or if the store has lost its log.
    pub fn new(
        env: NodeEnv,
        mut config: NodeConfig,
        hooks: TestHooks,
        rpc_address: String,
        sql_address: String,
        sessions: Arc<SessionRegistry>,
    ) -> Result<NodeStartup> {
        env.volume.finish_quarantine()?;
        let file = NodeFile::load(Arc::clone(&env.volume), NODE_FILE, &*env.rng)?;
        let is_new = env.volume.has_no_log()?;
        if !is_new || file.identity().is_some() {
            file.check_versions(config.supported_versions)?;
        }
        if let Some(NodeIdentity { cluster, node }) =
            file.identity().filter(|_| is_new && file.has_created_store())
        {
            return Err(Error::new(format!(
                "the store in {} belongs to node {node} of cluster {}, and its log is lost: the node \
                 cannot rejoin under that id, because it has lost its votes and acknowledged entries. An empty directory can join the \
                 cluster as a new node",
                env.volume.path().display(),
                format_cluster_id(cluster)
            )));
        }
        if file.identity().is_none() {
            config.join.extend(replace::former_peers(&env)?);
        }
        let (state, init_requests) = NodeState::new(env, file, rpc_address, sql_address, sessions, &config);
        Ok(NodeStartup { state, config, hooks, is_new, init_requests })
    }

    /// Starts the node and all its background tasks. Completes when it serves clients, which may
    /// require other nodes to be started. After an error, the process must exit.
    pub fn start(
        self,
        transport: Arc<dyn PeerTransport>,
        jobs: Arc<dyn JobEnv>,
        admit_clients: AdmitClients,
    ) -> BoxFuture<'static, Result<()>> {
        let state = Arc::clone(&self.state);
        let replacement = replace::run(Arc::clone(&state), self.config.join.clone());
        state.env.runtime.spawn("store replacement", Box::pin(replacement));
        Box::pin(async move {
            match self.open(transport, jobs).await {
                Ok(sql) => admit_clients(sql),
                Err(error) => return Err(replace::handle_failure(&state, error).await),
            }
            state.mark_serving();
            Ok(())
        })
    }

    async fn open(self, transport: Arc<dyn PeerTransport>, jobs: Arc<dyn JobEnv>) -> Result<Arc<SqlNode>> {
        let (state, mut init_requests) = (self.state, self.init_requests);
        let bootstrap_config = match state.file.identity() {
            Some(node_identity) => bootstrap_params(node_identity),
            None if !self.is_new => BootstrapConfig::default(),
            None if self.config.join.is_empty() => {
                // No cluster can know a port that the system has just chosen.
                if !self.config.rpc_addr.ends_with(":0") {
                    join::check_address_is_unclaimed(&*transport).await.map_err(Error::new)?;
                }
                state.store_bootstrap_version()?;
                BootstrapConfig::default()
            }
            None => {
                let (node_identity, peers) =
                    join::join(&state, &*transport, &self.config.join, &mut init_requests).await?;
                state.file.set_peers(peers);
                bootstrap_params(node_identity)
            }
        };
        // From here on, `cairn init` is rejected.
        drop(init_requests);
        let recorded_identity = state.file.identity();
        let (files, join_check) = tokio::join!(
            state.env.volume.open(state.repair.damage.clone()),
            check_join_addresses(&self.config, &state.env, recorded_identity)
        );
        let files = files?;
        join_check?;
        let path = self.config.store.clone();
        let space = state.env.volume.space().map_err(|error| Error::cannot("open", &path, &error))?;
        let env = Env {
            clock: Arc::clone(&state.env.clock),
            rng: Arc::clone(&state.env.rng),
            runtime: Arc::clone(&state.env.runtime),
            disk: apply_hook(self.hooks.disk, files.log),
            temporary: files.temporary,
            transport: apply_hook(self.hooks.transport, transport.clone() as Arc<dyn Transport>),
        };
        let engine = apply_hook(self.hooks.engine, files.engine);
        let liveness = self.hooks.store.liveness.with_max_offset(self.config.max_clock_offset);
        let store_config = StoreConfig { liveness, damage: state.repair.damage.clone(), ..self.hooks.store };
        let store = Store::open_or_bootstrap(env.clone(), engine, store_config, bootstrap_config).await;
        let store = apply_hook(self.hooks.opened_store, store.map_err(|error| store_error(&path, &error))?);
        // Before the peers connect: they take an unmeasured disk for healthy, and would resume its
        // paused replicas.
        store.set_disk_space(space.available, space.reserve);
        let identity = store.identity();
        let node_identity = NodeIdentity { cluster: identity.cluster, node: identity.store };
        if recorded_identity.is_some_and(|recorded_identity| recorded_identity != node_identity) {
            return Err(Error::new(format!(
                "the store in {} is inconsistent: its log belongs to {identity}, but its NODE file names \
                 another node",
                path.display()
            )));
        }
        state.file.mark_store_created(node_identity)?;
        state.become_member(node_identity, transport);
        env.runtime
            .spawn("discovery", Box::pin(discovery::run(Arc::clone(&state), self.config.join.clone())));

        let open_error = |error: &dyn std::fmt::Display| {
            Error::new(format!("cannot open the database in {}: {error}", path.display()))
        };
        let sizing = match self.config.range_max_bytes {
            Some(bytes) => {
                SplitPolicy { max_bytes: bytes as u64, split_on_single_node: true, ..SplitPolicy::default() }
            }
            None => SplitPolicy::default(),
        };
        let shard_bytes = self.config.shard_max_bytes.map_or(sizing.shard_bytes, |bytes| bytes as u64);
        // Splitting a busy shard only helps if one of the leases can then move to another node.
        let sizing = SplitPolicy {
            shard_bytes,
            busy_operations_per_sec: self.config.shard_max_load,
            split_busy_shards: self.config.lease_rebalancing,
            ..sizing
        };
        let config = DbConfig {
            gc_ttl_micros: self.config.history_retention.as_micros() as u64,
            sizing: Some(sizing),
            faults: self.hooks.txn_knobs,
            ..db_config()
        };
        let config =
            DbConfig { cluster_version: state.file.versions().active, ..self.hooks.db.unwrap_or(config) };
        let db = Db::open(Arc::clone(&store), config).await.map_err(|error| open_error(&error))?;
        // The health probes resume it once they have reached all shards.
        db.pause_gc(!store.is_alone());
        env.runtime.spawn("closed timestamps", Box::pin(save_closed_timestamps(Arc::clone(&store))));
        let measure_disk = disk::measure(Arc::clone(&state), Arc::clone(&store));
        env.runtime.spawn("disk measurement", Box::pin(measure_disk));
        state.set_storage(NodeStorage { store, db: Arc::clone(&db) });
        let round_interval = self.hooks.round_interval.unwrap_or(reconciler::ROUND_INTERVAL);
        env.runtime.spawn("replication", Box::pin(reconciler::run(Arc::clone(&state), round_interval)));
        let synchronized = retry_until_available(&db, || version::synchronize(&db, &*state));
        synchronized.await.map_err(|error| open_error(&error.message()))?;
        let follow_version = version::node::follow(Arc::clone(&state), Arc::clone(&db));
        env.runtime.spawn("cluster version", Box::pin(follow_version));
        let bootstrap =
            retry_until_available(&db, || settings::bootstrap(&db, &self.config.bootstrap_settings));
        bootstrap.await.map_err(|error| open_error(&error.message()))?;
        let sql = open_sql(&db).await.map_err(|error| open_error(&error.message()))?;
        let _ = state.sql_metrics.set(sql.metrics().clone());
        let directory = std::path::absolute(&path).unwrap_or_else(|_| path.clone());
        let _ = sql.data_directory.set(directory.display().to_string());
        let watch_disk = disk::watch(Arc::clone(&state), Arc::clone(&sql));
        env.runtime.spawn("disk space", Box::pin(watch_disk));
        env.runtime.spawn("health", Box::pin(health::run(Arc::clone(&state), Arc::clone(&sql))));
        let member = Member { peer: state.peer(), token: state.file.token().to_vec().into() };
        let announced = retry_until_available(&db, || registry::register_self(&db, &member)).await;
        let (node, cluster) = (node_identity.node, format_cluster_id(node_identity.cluster));
        let rejection = match announced.map_err(|error| open_error(&error.message()))? {
            None => format!("in cluster {cluster}, node {node} is registered with another store directory"),
            Some(member) if member.peer.is_leaving && reconciler::has_no_replicas(db.store()) => format!(
                "node {node} has been decommissioned. `cairn node recommission {node}` takes it back into cluster \
                 {cluster}, and an empty directory can join as a new node"
            ),
            Some(_) => String::new(),
        };
        if !rejection.is_empty() {
            return Err(Error::new(format!("the store in {} cannot be used: {rejection}", path.display())));
        }
        replace::decommission_former_id(&state, &db).await?;
        let checks =
            consistency::run_periodically(Arc::clone(&state), self.config.consistency_check_interval);
        env.runtime.spawn("consistency checks", Box::pin(checks));
        state.sessions.set_node_id(node_identity.node);
        let _ = sql.max_connections.set(state.sessions.limit());
        let _ = sql.reserved_connections.set(state.sessions.reserved());
        let cluster = Arc::downgrade(&state);
        let _ = sql
            .members
            .set(Box::new(move || cluster.upgrade().map_or_else(Vec::new, |state| state.sql_members())));
        cairn_sql::jobs::start(&sql, jobs);
        start_maintenance(&sql);
        let _ = state.job_node.set(Arc::downgrade(&sql));
        let clients = Arc::clone(&state.sessions);
        sql.on_cancel(Box::new(move |session, key| clients.cancel_local(session, key)));
        let weak_sql = Arc::downgrade(&sql);
        state.sessions.set_cancel_forwarder(Box::new(move |session, key| {
            weak_sql.upgrade().iter().for_each(|sql| sql.forward_cancel(session, key));
        }));
        Ok(sql)
    }
}

/// Completes with the cause when the store fails, or when the process must restart to replace it
/// ([`Error::is_restart`]).
pub async fn wait_for_store_failure(state: &NodeState) -> Error {
    let store = async {
        state.wait_for_stage(|_| state.storage().is_some()).await;
        state.storage().expect("the store is open").store.failed().await
    };
    tokio::select! {
        biased;
        failure = store => {
            let message = format!("the store in {} has failed: {failure}", state.env.volume.path().display());
            replace::handle_failure(state, Error::new(message)).await
        }
        restart = replace::wait_for_restart(state) => restart,
    }
}

/// Transfers the node's leases, and flushes and closes its store. The sessions and the startup
/// must have ended.
pub fn close(state: &NodeState) -> BoxFuture<'_, Result<()>> {
    Box::pin(async move {
        reconciler::transfer_leases_on_shutdown(state).await;
        let Some(opened) = state.storage() else { return Ok(()) };
        opened.store.close().await.map_err(|error| store_error(state.env.volume.path(), &error))
    })
}

/// Saves the closed timestamps of a running node's store while the cluster has several shards.
/// [`crate::recover`] needs them. Never returns.
async fn save_closed_timestamps(store: Arc<Store>) {
    loop {
        store.env().runtime.sleep(SAVE_INTERVAL).await;
        if store.cached_ranges().shard_ids().len() > 1
            && let Err(error) = store.save_closed_timestamps().await
        {
            tracing::warn!(%error, "could not save the closed timestamps");
        }
    }
}

/// Fails if a node at one of the `--join` addresses belongs to a different cluster than this node.
async fn check_join_addresses(
    config: &NodeConfig,
    env: &NodeEnv,
    node_identity: Option<NodeIdentity>,
) -> Result<()> {
    let Some(node_identity) = node_identity else { return Ok(()) };
    let mut probes = Vec::new();
    for address in &config.join {
        probes.push(env.timeout(JOIN_PROBE_TIMEOUT, env.admin.node_status(address)));
    }
    for (response, address) in join_all(probes).await.into_iter().zip(&config.join) {
        let Some(Ok(node)) = response else { continue };
        let Ok(cluster) = node.cluster[..].try_into() else { continue };
        if cluster != node_identity.cluster {
            return Err(Error::new(format!(
                "the store in {} belongs to cluster {}, and {address}, which --join names, to cluster {}: to \
                     join that one, start on an empty directory",
                config.store.display(),
                format_cluster_id(node_identity.cluster),
                format_cluster_id(cluster)
            )));
        }
    }
    Ok(())
}

/// Returns the bootstrap parameters of a node's store. The first node creates the first replica;
/// other nodes start empty and receive theirs later.
fn bootstrap_params(node_identity: NodeIdentity) -> BootstrapConfig {
    let voters = if node_identity.node == FIRST_NODE { vec![FIRST_NODE] } else { Vec::new() };
    BootstrapConfig { cluster: Some(node_identity.cluster), store: node_identity.node, voters }
}

/// Applies a test hook, if there is one, to a component of the environment.
pub(super) fn apply_hook<T: ?Sized>(wrap: Option<crate::node::Wrapper<T>>, component: Arc<T>) -> Arc<T> {
    match wrap {
        Some(wrap) => wrap(component),
        None => component,
    }
}
