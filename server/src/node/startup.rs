//! The startup sequence of a node, which runs after its listeners are bound.
//!
//! The node determines its identity (from its `NODE` file, by joining a cluster, or by
//! bootstrapping one), opens the store and the layers above it, records its addresses in the node
//! registry, and finally admits SQL clients.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_kv::damage::DamageFlag;
use cairn_kv::env::Env;
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use cairn_raft::{BootstrapConfig, Store, StoreConfig};
use cairn_sql_catalog::settings;
use cairn_txn::{Db, DbConfig, SplitPolicy};
use futures_util::future::join_all;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::layers::{db_config, open_sql, retry_until_available, start_maintenance};
use crate::cluster::allocator::reconciler;
use crate::cluster::message::Member;
use crate::cluster::version;
use crate::cluster::{
    FIRST_NODE, InitCommand, NodeState, NodeStorage, admin, discovery, format_cluster_id, join, registry,
};
use crate::connection::handshake::Handshake;
use crate::connection::readiness::Readiness;
use crate::env::ballast::Ballast;
use crate::env::disk::DirectoryDisk;
use crate::env::{SystemClock, SystemRng, TokioRuntime};
use crate::error::{Error, Result, describe_io_error};
use crate::monitoring::disk::{self, DiskSpace};
use crate::monitoring::health;
use crate::node::{NodeConfig, TestHooks, store_error};
use crate::recover::save_closed_timestamps;
use crate::repair::{consistency, quarantine};
use crate::transport::{NodeConnector, NodeIdentity, TcpTransport};

/// How long a node with an existing store waits for the status of each `--join` address.
const JOIN_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of concurrent flushes and compactions, which share one disk with the log.
const MAX_BACKGROUND_JOBS: usize = 8;

/// The inputs of the startup sequence.
pub struct NodeStartup {
    pub config: NodeConfig,
    pub hooks: TestHooks,
    /// True if the store has no log yet.
    pub is_new: bool,
    /// RocksDB's directory.
    pub data_dir: PathBuf,
    pub log_dir: PathBuf,
    pub temp_dir: PathBuf,
    pub state: Arc<NodeState>,
    pub transport: Arc<TcpTransport>,
    /// Runs the node's background tasks.
    pub runtime: Arc<TokioRuntime>,
    /// Set once the engine is open, for metrics.
    pub engine: Arc<OnceLock<Arc<RocksEngine>>>,
    /// Marked ready when startup completes.
    pub readiness: Readiness,
    /// Reloaded by `pg_reload_conf`.
    pub handshake: Handshake,
}

impl NodeStartup {
    /// Runs the startup sequence until the node serves clients.
    pub async fn run(self, mut init_requests: mpsc::Receiver<InitCommand>) -> Result<()> {
        let state = Arc::clone(&self.state);
        let bootstrap_config = match state.file.identity() {
            Some(node_identity) => bootstrap_params(node_identity),
            None if !self.is_new => BootstrapConfig::default(),
            None if self.config.join.is_empty() => {
                // No cluster can know a port that the system has just chosen.
                if !self.config.rpc_addr.ends_with(":0") {
                    join::check_address_is_unclaimed(&self.transport).await.map_err(Error::new)?;
                }
                state.store_bootstrap_version()?;
                BootstrapConfig::default()
            }
            None => {
                let (node_identity, peers) =
                    join::join(&state, &self.transport, &self.config.join, &mut init_requests).await?;
                state.file.set_peers(peers);
                bootstrap_params(node_identity)
            }
        };
        // From here on, `cairn init` is rejected.
        drop(init_requests);
        let recorded_identity = state.file.identity();
        let ballast = Arc::new(Ballast::new(&self.config.store));
        let (engine, join_check) = tokio::join!(
            open_engine(&self.config, self.data_dir, state.repair.damage.clone(), Arc::clone(&ballast)),
            check_join_addresses(&self.config, &self.state.links, recorded_identity)
        );
        let engine = engine?;
        join_check?;
        let _ = self.engine.set(Arc::clone(&engine));
        let path = self.config.store.clone();
        let cannot_open = |path: &Path, error| {
            Error::new(format!("cannot open {}: {}", path.display(), describe_io_error(&error)))
        };
        let disk = DirectoryDisk::open(&self.log_dir)
            .map_err(|error| cannot_open(&self.log_dir, error))?
            .with_ballast(Arc::clone(&ballast))
            .with_direct_io();
        let reserve = self.config.disk_reserve_bytes.map(|bytes| bytes as u64);
        let space = DiskSpace::measure(&path, reserve).map_err(|error| cannot_open(&path, error))?;
        let temporary = DirectoryDisk::open(&self.temp_dir)
            .map_err(|error| cannot_open(&self.temp_dir, error))?
            .with_reserved_space(space.temp_file_reserve());
        super::file_blocks::enable(self.temp_dir.clone(), space.temp_file_reserve());
        let env = Env {
            clock: apply_hook(self.hooks.clock, Arc::new(SystemClock::default())),
            rng: Arc::new(SystemRng),
            runtime: Arc::clone(&self.runtime) as _,
            disk: apply_hook(self.hooks.disk, Arc::new(disk)),
            temporary: Arc::new(temporary),
            transport: apply_hook(self.hooks.transport, Arc::clone(&self.transport) as _),
        };
        let engine = apply_hook(self.hooks.engine, engine);
        let liveness = self.hooks.store.liveness.with_max_offset(self.config.max_clock_offset);
        let store_config = StoreConfig { liveness, damage: state.repair.damage.clone(), ..self.hooks.store };
        let store = Store::open_or_bootstrap(env.clone(), engine, store_config, bootstrap_config).await;
        let store = store.map_err(|error| store_error(&path, &error))?;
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
        state.become_member(node_identity, Arc::clone(&self.transport));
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
            cluster_version: state.file.versions().active,
            gc_ttl_micros: self.config.history_retention.as_micros() as u64,
            sizing: Some(sizing),
            faults: self.hooks.txn_knobs,
            ..db_config()
        };
        let db = Db::open(Arc::clone(&store), config).await.map_err(|error| open_error(&error))?;
        // The health probes resume it once they have reached all shards.
        db.pause_gc(!store.is_alone());
        env.runtime.spawn("closed timestamps", Box::pin(save_closed_timestamps(Arc::clone(&store))));
        let measure_disk = disk::measure(Arc::clone(&state), Arc::clone(&store), path.clone(), reserve);
        env.runtime.spawn("disk measurement", Box::pin(measure_disk));
        state.set_storage(NodeStorage { store, db: Arc::clone(&db) });
        env.runtime.spawn("replication", Box::pin(reconciler::run(Arc::clone(&state))));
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
        let watch_disk = disk::watch(Arc::clone(&state), Arc::clone(&sql), ballast);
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
        quarantine::decommission_former_id(&state, &db).await?;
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
        let handshake = self.handshake.clone();
        sql.on_reload(Box::new(move || handshake.reload()));
        cairn_sql::jobs::start(&sql, crate::env::jobs::SystemJobEnv::current());
        start_maintenance(&sql);
        let _ = state.job_node.set(Arc::downgrade(&sql));
        let clients = Arc::clone(&state.sessions);
        sql.on_cancel(Box::new(move |session, key| clients.cancel_local(session, key)));
        let weak_sql = Arc::downgrade(&sql);
        state.sessions.set_cancel_forwarder(Box::new(move |session, key| {
            weak_sql.upgrade().iter().for_each(|sql| sql.forward_cancel(session, key));
        }));
        self.readiness.set_ready(sql);
        state.mark_serving();
        Ok(())
    }
}

async fn open_engine(
    config: &NodeConfig,
    data: PathBuf,
    damage: DamageFlag,
    ballast: Arc<Ballast>,
) -> Result<Arc<RocksEngine>> {
    // This count respects the affinity mask and the CPU quota of the control group. With 2 jobs, a
    // flush need not wait for a compaction.
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    let background_jobs = (cores / 2).clamp(2, MAX_BACKGROUND_JOBS) as i32;
    tracing::debug!(cores, background_jobs, cache_mib = config.cache_bytes >> 20, "sized the storage engine");
    let reserve = config.disk_reserve_bytes.map(|bytes| bytes as u64);
    let space = disk::EngineSpace { path: config.store.clone(), reserve, ballast };
    let options = RocksOptions {
        cache_bytes: config.cache_bytes,
        damage,
        background_jobs,
        reserve: Some(Arc::new(space)),
        ..RocksOptions::default()
    };
    let engine = tokio::task::spawn_blocking(move || RocksEngine::open(&data, &options))
        .await
        .map_err(|_| Error::new("opening the store panicked"))?
        .map_err(|error| store_error(&config.store, &error.into()))?;
    Ok(Arc::new(engine))
}

/// Fails if a node at one of the `--join` addresses belongs to a different cluster than this node.
async fn check_join_addresses(
    config: &NodeConfig,
    links: &NodeConnector,
    node_identity: Option<NodeIdentity>,
) -> Result<()> {
    let Some(node_identity) = node_identity else { return Ok(()) };
    let probe = async |address: &String| match timeout(JOIN_PROBE_TIMEOUT, admin::node_status(links, address))
        .await
    {
        Ok(Ok(node)) => Some((address.clone(), node)),
        _ => None,
    };
    for (address, node) in join_all(config.join.iter().map(probe)).await.into_iter().flatten() {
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
fn apply_hook<T: ?Sized>(wrap: Option<crate::node::Wrapper<T>>, component: Arc<T>) -> Arc<T> {
    match wrap {
        Some(wrap) => wrap(component),
        None => component,
    }
}
