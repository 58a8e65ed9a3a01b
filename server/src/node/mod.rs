//! A production node: binds the SQL, RPC and HTTP listeners, opens the store, and shuts both down.
//!
//! The listeners start first, so a node that is still joining its cluster, or whose cluster has no
//! leader, can report to clients that it is starting up. The rest of the startup sequence runs in
//! the background; see [`startup`].

pub mod env;
pub(crate) mod file_blocks;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) mod huge_pages;
pub mod layers;
pub mod memory;
pub mod startup;
pub mod store_directory;
pub(crate) mod thread_cache;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::Engine;
use cairn_kv::env::{Clock, Disk, Runtime as _, Transport};
use cairn_raft::{Store, StoreConfig, StoreError};
use cairn_sql_types::collation;
use cairn_txn::cluster_version::{BINARY_VERSIONS, VersionRange};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::cluster::{NodeStage, NodeState, admin};
use crate::connection::MessageBudget;
use crate::connection::auth::hba::HostRules;
use crate::connection::handshake::Handshake;
use crate::connection::listener::Listener;
use crate::connection::readiness::Readiness;
use crate::connection::registry::SessionRegistry;
use crate::connection::thread::{ConnectionThreads, STACK_BYTES};
use crate::env::jobs::SystemJobEnv;
use crate::env::volume::DirectoryVolume;
use crate::env::{SystemClock, SystemRng, TokioRuntime};
use crate::error::{Error, Result, describe_io_error};
use crate::http;
use crate::http::metrics::Metrics;
use crate::monitoring::{self, health};
use crate::tls::Keyring;
use crate::transport::{NodeConnector, NodeIdentity, TcpTransport};
use env::NodeEnv;
use startup::{NodeStartup, apply_hook};
use store_directory::StoreDirectory;

/// Memory budget for protocol messages larger than 1 MiB, shared by all connections. It is a
/// quarter of the SQL memory budget if that is more.
const MIN_MESSAGE_BUDGET: usize = 512 << 20;

/// Default of `superuser_reserved_connections`, as in PostgreSQL.
const DEFAULT_RESERVED_CONNECTIONS: usize = 3;

#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Directory of the store.
    pub store: PathBuf,
    /// The cluster versions of the binary. Tests change this to act as another release.
    pub supported_versions: VersionRange,
    /// Listen address for SQL clients, as `HOST:PORT`.
    pub sql_addr: String,
    /// Listen address for other nodes, as `HOST:PORT`.
    pub rpc_addr: String,
    /// Address that other nodes use to reach this one, as `HOST:PORT`. Defaults to the listen
    /// address.
    pub advertise_addr: Option<String>,
    /// RPC addresses of the cluster that a new node joins. If empty, the node bootstraps a cluster.
    pub join: Vec<String>,
    /// Locality tiers as `KEY=VALUE,…`, broadest first. May be empty.
    pub locality: String,
    /// Listen address for health and metrics, as `HOST:PORT`. `None` disables the listener.
    pub http_addr: Option<String>,
    /// Certificate directory. `None` disables TLS.
    pub certs_dir: Option<PathBuf>,
    /// File of host rules in the syntax of `pg_hba.conf`.
    pub hba_file: Option<PathBuf>,
    /// Whether every client may connect unencrypted, and log in as a role that has no password.
    pub insecure: bool,
    /// Names and values of the cluster settings of a new cluster. An existing cluster ignores them.
    pub bootstrap_settings: Vec<(String, String)>,
    /// Combined size of the block, row and catalog caches.
    pub cache_bytes: usize,
    /// Maximum number of concurrent sessions.
    pub max_connections: usize,
    /// Session slots that only superusers may take; must be less than `max_connections`. `None`
    /// means 3, or fewer if that would leave no slot for other roles.
    pub superuser_reserved_connections: Option<usize>,
    /// Downtime after which another node's replicas are replaced, in shards whose lease this node
    /// holds.
    pub dead_node_timeout: Duration,
    /// Number of voters of the shards that this node leads: 3 or 5.
    pub replication_factor: usize,
    /// Maximum offset between the clocks of two nodes. Must be the same on all nodes.
    pub max_clock_offset: Duration,
    /// Whether the node transfers leases and splits shards to balance load.
    pub lease_rebalancing: bool,
    /// Split threshold for the ranges that this node leads. `None` uses the default of
    /// [`cairn_txn::SplitPolicy`] and disables splits in a single-node cluster.
    pub range_max_bytes: Option<usize>,
    /// Split threshold for the shards that this node leads. `None` uses the default of
    /// [`cairn_txn::SplitPolicy`].
    pub shard_max_bytes: Option<usize>,
    /// Reads and commits per second above which a shard that this node leads may be split.
    pub shard_max_load: u64,
    /// Free disk space below which the disk counts as full. `None` chooses it from the size of
    /// the file system.
    pub disk_reserve_bytes: Option<usize>,
    /// Time between two consistency checks by this node. Zero disables them.
    pub consistency_check_interval: Duration,
    /// How long garbage collection and VACUUM keep old row versions.
    pub history_retention: Duration,
}

impl Default for NodeConfig {
    fn default() -> NodeConfig {
        NodeConfig {
            store: PathBuf::from("cairn-data"),
            supported_versions: BINARY_VERSIONS,
            sql_addr: "127.0.0.1:26432".into(),
            rpc_addr: "127.0.0.1:26433".into(),
            advertise_addr: None,
            join: Vec::new(),
            locality: String::new(),
            http_addr: Some("127.0.0.1:26434".into()),
            certs_dir: None,
            hba_file: None,
            insecure: false,
            bootstrap_settings: Vec::new(),
            cache_bytes: 256 << 20,
            max_connections: 1000,
            superuser_reserved_connections: None,
            dead_node_timeout: Duration::from_secs(300),
            replication_factor: crate::cluster::allocator::placement::REPLICATION_FACTOR,
            max_clock_offset: Duration::from_micros(
                cairn_raft::StoreConfig::default().liveness.max_offset_micros,
            ),
            lease_rebalancing: true,
            range_max_bytes: None,
            shard_max_bytes: None,
            shard_max_load: cairn_txn::SplitPolicy::default().busy_operations_per_sec,
            disk_reserve_bytes: None,
            consistency_check_interval: Duration::from_secs(86_400),
            history_retention: Duration::from_micros(cairn_txn::DbConfig::default().gc_ttl_micros),
        }
    }
}

/// Test hooks that wrap a node's environment, for example to discard unsynced writes, flush often
/// or corrupt the store. Production uses the default, which changes nothing.
#[derive(Default)]
pub struct TestHooks {
    /// Wraps the disk of the Raft log.
    pub disk: Option<Wrapper<dyn Disk>>,
    pub engine: Option<Wrapper<dyn Engine>>,
    pub clock: Option<Wrapper<dyn Clock>>,
    /// Wraps the transport between nodes.
    pub transport: Option<Wrapper<dyn Transport>>,
    /// Flush settings and injected bugs of the store.
    pub store: StoreConfig,
    /// Injected bugs of the transaction layer.
    pub txn_knobs: cairn_txn::TestingKnobs,
    /// Replaces `txn_knobs` and the configuration of the transaction layer, except for its cluster
    /// version.
    pub db: Option<cairn_txn::DbConfig>,
    /// Replaces the interval of the reconciler, by which leases also cool down and are rebalanced.
    pub round_interval: Option<Duration>,
    /// Receives the store before any other layer does.
    pub opened_store: Option<Wrapper<Store>>,
}

/// Decorates one component of the environment.
pub type Wrapper<T> = Box<dyn FnOnce(Arc<T>) -> Arc<T> + Send>;

/// A running node.
pub struct Node {
    sql_addr: SocketAddr,
    http_addr: Option<SocketAddr>,
    handshake: Handshake,
    state: Arc<NodeState>,
    transport: Arc<TcpTransport>,
    runtime: Arc<TokioRuntime>,
    startup_task: JoinHandle<()>,
    /// Result of the startup task; `None` while it is running.
    startup_result: watch::Receiver<Option<Result<()>>>,
    stop_sql: oneshot::Sender<Duration>,
    sql_listener: JoinHandle<()>,
    http_listener: Option<JoinHandle<()>>,
    /// Holds the store's lock until everything else has been dropped.
    directory: StoreDirectory,
    /// Runs the RPC transport.
    _rpc_thread: DedicatedRuntime,
    /// Runs TLS handshakes and authentication, so that a flood of logins cannot delay other tasks.
    _login_thread: DedicatedRuntime,
    /// Runs the HTTP server, which has TLS handshakes and logins too.
    _http_thread: DedicatedRuntime,
}

impl Node {
    /// Starts a node and waits until it serves clients.
    pub async fn start(config: &NodeConfig) -> Result<Node> {
        Node::start_with(config, TestHooks::default()).await
    }

    /// Like [`Node::start`], with test hooks.
    pub async fn start_with(config: &NodeConfig, hooks: TestHooks) -> Result<Node> {
        let node = Node::launch(config, hooks).await?;
        match node.wait_until_serving().await {
            Ok(()) => Ok(node),
            Err(error) => {
                // A shutdown error would only be a consequence of the startup error.
                let _ = node.stop(Duration::ZERO).await;
                Err(error)
            }
        }
    }

    /// Binds the listeners and opens the store in the background. [`Node::wait_until_serving`]
    /// waits for startup to finish, which may require other nodes to be started.
    pub async fn launch(config: &NodeConfig, mut hooks: TestHooks) -> Result<Node> {
        // Do the cheap checks first, because recovery may take a second.
        check_collation_data()?;
        let keyring = config.certs_dir.as_deref().map(Keyring::load).transpose()?.map(Arc::new);
        let host_rules = config.hba_file.as_deref().map(HostRules::load).transpose()?.map(Arc::new);
        let registry = session_registry(config)?;
        let links = NodeConnector(keyring.clone());
        let is_safe = config.insecure || keyring.is_some();
        let access_policy = if is_safe {
            BindPolicy::AnyAddress
        } else {
            BindPolicy::LoopbackOnly(UNAUTHENTICATED_ACCESS_ERROR)
        };
        let http_policy =
            if is_safe { BindPolicy::AnyAddress } else { BindPolicy::LoopbackOnly(EXPOSED_METRICS_ERROR) };
        let sql_socket = bind("SQL", "--sql-addr", &config.sql_addr, access_policy).await?;
        let rpc_socket = bind("RPC", "--rpc-addr", &config.rpc_addr, access_policy).await?;
        let http_socket = match &config.http_addr {
            Some(addr) => Some(bind("HTTP", "--http-addr", addr, http_policy).await?),
            None => None,
        };
        let (sql_addr, rpc_addr) = (local_addr_of(&sql_socket)?, local_addr_of(&rpc_socket)?);
        let http_addr = http_socket.as_ref().map(local_addr_of).transpose()?;
        let rpc_address = match &config.advertise_addr {
            Some(address) => address.clone(),
            None if rpc_addr.ip().is_unspecified() => {
                return Err(Error::new(format!(
                    "--rpc-addr {rpc_addr} is not an address that other nodes can connect to: also specify --advertise-addr"
                )));
            }
            None => rpc_addr.to_string(),
        };
        let sql_address = match rpc_address.rsplit_once(':') {
            Some((host, _)) if sql_addr.ip().is_unspecified() => format!("{host}:{}", sql_addr.port()),
            _ => sql_addr.to_string(),
        };
        let directory = StoreDirectory::open_or_create(&config.store)?;
        let (runtime, volume) = (TokioRuntime::current(), DirectoryVolume::new(config));
        let env = NodeEnv {
            clock: apply_hook(hooks.clock.take(), Arc::new(SystemClock::default()) as Arc<dyn Clock>),
            rng: Arc::new(SystemRng),
            runtime: Arc::clone(&runtime) as _,
            volume: Arc::clone(&volume) as _,
            admin: Arc::new(links.clone()),
        };
        let startup = NodeStartup::new(
            env,
            config.clone(),
            hooks,
            rpc_address.clone(),
            sql_address,
            Arc::clone(&registry),
        )?;
        let state = Arc::clone(&startup.state);
        let rpc_thread = DedicatedRuntime::start("cairn-rpc")?;
        let login_thread = DedicatedRuntime::start("cairn-login")?;
        let http_thread = DedicatedRuntime::start("cairn-http")?;
        let transport = {
            let _entered = rpc_thread.enter();
            // Heartbeats and Raft messages depend on this thread to connect and to send backlogs.
            tokio::spawn(async { drop(crate::env::priority::raise()) });
            let socket = rpc_socket.into_std().and_then(TcpListener::from_std);
            let socket = socket
                .map_err(|error| Error::new(format!("cannot listen: {}", describe_io_error(&error))))?;
            TcpTransport::listen(socket, rpc_address, links, Some(admin::server(Arc::clone(&state))))
        };
        let readiness = Readiness::new(Arc::clone(&state.health));
        if let Some(keyring) = keyring.clone() {
            let _ = state.keyring.set(Arc::clone(&keyring));
            runtime.spawn("certificates", Box::pin(async move { keyring.watch().await }));
        }
        let handshake = Handshake { keyring, insecure: config.insecure, host_rules };
        let console = http::console::Console::new(Arc::clone(&state), readiness.clone(), handshake.clone());
        let listener = Listener::new(
            readiness.clone(),
            Arc::clone(&registry),
            MessageBudget::new(MIN_MESSAGE_BUDGET.max(cairn_sql_types::memory::budget() / 4)),
            handshake.clone(),
        );
        let (stop_sql, stopped) = oneshot::channel();
        let sql_listener = {
            let _entered = login_thread.enter();
            tokio::spawn(listener.serve(sql_socket, stopped))
        };
        let status = HttpStatus { state: Arc::clone(&state), registry, volume };
        let status: Arc<dyn http::StatusProvider> = Arc::new(status);
        let history =
            monitoring::history::record(Arc::clone(&state), Arc::clone(&status), directory.history_dir());
        runtime.spawn("history", Box::pin(history));
        let http_listener = http_socket.map(|socket| {
            let _entered = http_thread.enter();
            tokio::spawn(http::serve(socket, status, console))
        });
        let reloaded = handshake.clone();
        let admit_clients = move |sql: Arc<cairn_sql::session::SqlNode>| {
            sql.on_reload(Box::new(move || reloaded.reload()));
            readiness.set_ready(sql);
        };
        let started =
            startup.start(Arc::clone(&transport) as _, SystemJobEnv::current(), Box::new(admit_clients));
        let (outcome, startup_result) = watch::channel(None);
        let startup_task = tokio::spawn(async move {
            outcome.send_replace(Some(started.await));
        });
        Ok(Node {
            sql_addr,
            http_addr,
            handshake,
            state,
            transport,
            runtime,
            startup_task,
            startup_result,
            stop_sql,
            sql_listener,
            http_listener,
            directory,
            _rpc_thread: rpc_thread,
            _login_thread: login_thread,
            _http_thread: http_thread,
        })
    }

    /// Waits until the node serves clients. Returns the error if startup failed.
    pub async fn wait_until_serving(&self) -> Result<()> {
        let mut opened = self.startup_result.clone();
        let outcome = opened.wait_for(Option::is_some).await;
        let outcome = outcome.map_err(|_| Error::new("opening the store panicked: see the log"))?;
        outcome.clone().expect("wait_for saw a result")
    }

    /// Returns the node's certificates and host rules.
    pub fn handshake(&self) -> Handshake {
        self.handshake.clone()
    }

    /// Returns the bound address of the SQL listener.
    pub fn sql_addr(&self) -> SocketAddr {
        self.sql_addr
    }

    /// Returns the address advertised to other nodes.
    pub fn rpc_address(&self) -> &str {
        &self.state.rpc_address
    }

    /// Returns the bound address of the HTTP listener.
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.http_addr
    }

    /// Returns the cluster and node ids, or `None` if they are not assigned yet.
    pub fn identity(&self) -> Option<NodeIdentity> {
        self.state.stage().identity()
    }

    /// Returns true if the node is waiting to join a cluster or to receive `cairn init`.
    pub fn is_waiting_for_cluster(&self) -> bool {
        self.identity().is_none()
            && self.state.file.identity().is_none()
            && self.state.stage() == NodeStage::Waiting
    }

    /// See [`check_address_is_unclaimed`](crate::cluster::join::check_address_is_unclaimed).
    pub async fn check_address_is_unclaimed(&self) -> Result<(), String> {
        crate::cluster::join::check_address_is_unclaimed(&*self.transport).await
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the store once it is open. Used for measurements.
    pub fn store(&self) -> Option<&Arc<Store>> {
        self.state.storage().map(|opened| &opened.store)
    }

    /// Completes when the node has been decommissioned and can exit.
    pub async fn wait_until_decommissioned(&self) {
        self.state.wait_for_stage(|stage| matches!(stage, NodeStage::Decommissioned(_))).await;
    }

    /// Completes with the cause when the store, the startup or a background task fails, or when
    /// the process must restart ([`Error::is_restart`]).
    pub async fn wait_for_failure(&self) -> Error {
        let startup = async {
            match self.wait_until_serving().await {
                Ok(()) => std::future::pending().await,
                Err(error) => error,
            }
        };
        tokio::select! {
            biased;
            error = startup::wait_for_store_failure(&self.state) => error,
            error = startup => error,
            task = self.runtime.failed() => {
                Error::new(format!("the background task \"{task}\" has failed: see the log"))
            }
        }
    }

    /// Shuts down gracefully. Closes idle sessions and gives open transactions `drain`
    /// to finish, then transfers this node's leases and flushes the store. Clients of other nodes
    /// are served throughout.
    pub async fn stop(self, drain: Duration) -> Result<()> {
        // The receiver is gone only when the listener's task has ended, which is what we want.
        let _ = self.stop_sql.send(drain);
        let listener = self.sql_listener.await;
        if let Some(http) = self.http_listener {
            http.abort();
        }
        self.startup_task.abort();
        // Ignore the result: `wait_until_serving` reports startup errors and panics.
        let _ = self.startup_task.await;
        let closed = startup::close(&self.state).await;
        self.runtime.stop().await;
        self.transport.stop().await;
        listener.map_err(|_| Error::new("the listener panicked"))?;
        closed
    }
}

/// Fails if this binary would compute other index keys than its collation version stands for
/// (invariant `collation-version`).
pub(crate) fn check_collation_data() -> Result<()> {
    if collation::fingerprint() == collation::FINGERPRINT {
        return Ok(());
    }
    Err(Error::new(format!(
        "this cairn was built with ICU4X data that differs from collation version {}, and would corrupt \
         indexes: build it again with Cargo's option --locked",
        collation::VERSION
    )))
}

/// Creates the session registry. Lowers `max_connections` to what the file descriptor limit allows,
/// because otherwise the descriptors would run out before the reserved slots are reached.
fn session_registry(config: &NodeConfig) -> Result<Arc<SessionRegistry>> {
    let limit = config.max_connections.min(ConnectionThreads::max_sessions());
    if limit < config.max_connections {
        tracing::warn!(
            requested = config.max_connections,
            limit,
            "lowered max_connections to fit the open file limit (ulimit -n)"
        );
    }
    let default = DEFAULT_RESERVED_CONNECTIONS.min(limit.saturating_sub(1));
    let reserved = config.superuser_reserved_connections.unwrap_or(default);
    if reserved >= limit {
        return Err(Error::new(format!(
            "--superuser-reserved-connections ({reserved}) must be less than --max-connections ({limit})"
        )));
    }
    Ok(SessionRegistry::with_reserved(limit, reserved, Arc::new(SystemRng)))
}

/// A single-threaded runtime for work that must not queue behind syncs, scans and compactions. For
/// example, other nodes consider this one dead if its heartbeats are late.
struct DedicatedRuntime(Option<tokio::runtime::Runtime>);

impl DedicatedRuntime {
    fn start(name: &str) -> Result<DedicatedRuntime> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(name)
            // A login may load the catalog, which needs as much stack as a statement.
            .thread_stack_size(STACK_BYTES)
            .enable_all()
            .build()
            .map_err(|error| Error::new(format!("cannot start threads: {}", describe_io_error(&error))))?;
        Ok(DedicatedRuntime(Some(runtime)))
    }

    fn enter(&self) -> tokio::runtime::EnterGuard<'_> {
        self.0.as_ref().expect("the runtime is only taken on drop").enter()
    }
}

impl Drop for DedicatedRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            // Drop may run in an async context, where blocking is not allowed.
            runtime.shutdown_background();
        }
    }
}

/// Supplies `/health`, `/ready` and `/metrics` for a node.
struct HttpStatus {
    state: Arc<NodeState>,
    registry: Arc<SessionRegistry>,
    volume: Arc<DirectoryVolume>,
}

impl http::StatusProvider for HttpStatus {
    fn unavailable_reason(&self) -> Option<&'static str> {
        health::unready_reason(&self.state)
    }

    fn has_failed(&self) -> bool {
        health::has_failed(&self.state)
    }

    fn metrics(&self) -> String {
        let mut metrics = Metrics::new();
        monitoring::metrics::register(&self.state, &mut metrics);
        metrics.gauge("uptime_seconds", "Seconds since the node was started", self.state.uptime().as_secs());
        metrics.gauge("sessions", "Open SQL sessions", self.registry.count() as u64);
        metrics.gauge(
            "sql_memory_bytes",
            "Heap that counts against the SQL memory budget",
            cairn_sql_types::memory::used() as u64,
        );
        metrics.gauge(
            "sql_memory_budget_bytes",
            "The SQL memory budget",
            cairn_sql_types::memory::budget() as u64,
        );
        if let Some(transport) = self.state.transport() {
            let peers = transport.peers();
            let reached = peers.iter().filter(|(_, _, is_connected)| *is_connected).count();
            metrics.gauge("peers", "Other nodes known to this node", peers.len() as u64);
            metrics.gauge("peers_reached", "Other nodes that this node is connected to", reached as u64);
        }
        if let (Some(opened), Some(cache)) = (self.state.storage(), self.volume.engine()) {
            let (store, engine) = (opened.store.stats(), cache.stats());
            let leases = crate::cluster::allocator::reconciler::leased_shards(&opened.store).len() as u64;
            metrics.gauge("leases", "Shard leases held by this node", leases);
            let shards = opened.store.cached_ranges().shard_ids().len() as u64;
            metrics.gauge("shards", "Shards in the cluster", shards);
            metrics.counter("commits", "Log entries applied", store.commits);
            metrics.counter("log_syncs", "Syncs of the log", store.syncs);
            metrics.counter("log_bytes", "Bytes written to the log", store.log_bytes);
            metrics.counter("flushes", "Flushes of the engine", store.flushes);
            metrics.counter(
                "follower_reads",
                "Historical reads served by this node without the lease",
                opened.db.follower_reads(),
            );
            metrics.counter(
                "transactions_resumed",
                "Transactions of other nodes that were resumed after this node acquired the lease",
                opened.db.resumed_txn_count(),
            );
            metrics.gauge(
                "transactions_with_intents",
                "Large transactions under this node's leases that are open, or have ended and await intent resolution",
                opened.db.intent_holder_count(),
            );
            metrics.gauge("unmerged_tables", "SST files awaiting compaction", engine.l0_files);
            metrics.gauge("memtable_bytes", "Bytes in memtables", engine.memtable_bytes);
            metrics.gauge("table_bytes", "Bytes of live SST files", engine.table_bytes);
            metrics.gauge("block_cache_bytes", "Bytes in the block cache", cache.cache_usage() as u64);
            metrics.gauge("row_cache_bytes", "Bytes in the row cache", cache.row_cache_usage() as u64);
            if let Some(columns) = cache.column_cache() {
                metrics.gauge("column_cache_bytes", "Bytes in the column cache", columns.bytes() as u64);
                metrics.counter("column_cache_hits", "Row groups read from the column cache", columns.hits());
            }
            if let Some(filters) = cache.prefix_filters() {
                metrics.gauge(
                    "prefix_filter_bytes",
                    "Bytes in the filters of buckets",
                    filters.bytes() as u64,
                );
            }
            let catalog_bytes = cache.cache_budget().used() as u64;
            metrics.gauge("catalog_cache_bytes", "Bytes in the caches of catalog data", catalog_bytes);
            opened.store.metrics().register(metrics.registry());
            if let Some(sql) = self.state.sql_metrics.get() {
                sql.register(metrics.registry());
            }
        }
        metrics.text()
    }
}

/// Restricts the addresses that a listener may bind to.
#[derive(Clone, Copy)]
pub(crate) enum BindPolicy {
    /// Loopback addresses only. The text is the error message for any other address.
    LoopbackOnly(&'static str),
    AnyAddress,
}

const UNAUTHENTICATED_ACCESS_ERROR: &str = "would let anyone in who reaches this machine: make certificates for it \
    (`cairn cert create-ca`, then `cairn cert create-node HOST`) and pass their directory as --certs-dir, use a \
    loopback address, or pass --insecure if the network is trusted";

const EXPOSED_METRICS_ERROR: &str = "would expose the node's metrics and console to anyone who reaches this machine: pass --certs-dir, \
    use a loopback address, or pass --insecure if the network is trusted";

/// Length of the accept queue. When a node dies, its clients' connection pools all reconnect at
/// once. A client that does not fit in the usual queue of 128 retries only after 1 s.
const BACKLOG: i32 = 4096;

/// Binds a listener to `addr`. Fails if the address violates the bind policy.
pub(crate) async fn bind(
    description: &str,
    flag: &str,
    addr: &str,
    policy: BindPolicy,
) -> Result<TcpListener> {
    let resolved: Vec<SocketAddr> = tokio::net::lookup_host(addr)
        .await
        .map_err(|_| Error::new(format!("{flag} {addr} is not an address: HOST:PORT is expected")))?
        .collect();
    if let BindPolicy::LoopbackOnly(why) = policy
        && let Some(open) = resolved.iter().find(|addr| !addr.ip().is_loopback())
    {
        return Err(Error::new(format!("{flag} {open} {why}")));
    }
    let failed = |error: std::io::Error| {
        Error::new(format!("cannot listen for {description} on {addr}: {}", describe_io_error(&error)))
    };
    let socket = TcpListener::bind(&resolved[..]).await.map_err(failed)?;
    rustix::net::listen(&socket, BACKLOG).map_err(|errno| failed(errno.into()))?;
    Ok(socket)
}

pub(crate) fn local_addr_of(socket: &TcpListener) -> Result<SocketAddr> {
    socket.local_addr().map_err(|error| Error::new(format!("cannot listen: {}", describe_io_error(&error))))
}

/// Converts a store error to a message that names the store's directory.
pub fn store_error(path: &Path, error: &StoreError) -> Error {
    let path = path.display();
    Error::new(match error {
        StoreError::Kv(cairn_kv::Error::Corruption(description)) => {
            return Error::damage(format!("the store in {path} is damaged: {description}"));
        }
        StoreError::Kv(cairn_kv::Error::NewerFormat { found, supported }) => format!(
            "the store in {path} has format {found}, and this cairn knows formats up to {supported}: use a \
             newer cairn"
        ),
        StoreError::Kv(error) => {
            format!("cannot open the store in {path}: {}", strip_error_decoration(&error.to_string()))
        }
        StoreError::LogPerRange => format!("cannot open the store in {path}: {error}"),
        StoreError::Mismatch(description) => format!("the store in {path} is inconsistent: {description}"),
    })
}

/// Strips the "storage failure: " prefix and the "(os error N)" suffix from an error message.
fn strip_error_decoration(text: &str) -> String {
    let text = text.strip_prefix("storage failure: ").unwrap_or(text);
    match text.rsplit_once(" (os error ") {
        Some((text, number)) if number.ends_with(')') => text.to_owned(),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel drops connection attempts that overflow the backlog, which delays them by 1 s.
    #[tokio::test]
    async fn backlog_holds_a_connection_pool() {
        let socket =
            bind("SQL", "--sql-addr", "127.0.0.1:0", BindPolicy::LoopbackOnly("")).await.expect("listens");
        let addr = local_addr_of(&socket).expect("the socket is bound");
        let connect = |_| std::net::TcpStream::connect_timeout(&addr, Duration::from_secs(5));
        let pool: std::io::Result<Vec<_>> = (0..200).map(connect).collect();
        pool.expect("all connections fit in the backlog");
    }
}
