//! Cluster membership, and the placement of replicas and leases.
//!
//! A node's identity is its node id, which is recorded permanently in its log. Before requesting an
//! id, a new node writes a random token to its directory ([`node_file`]). A transaction on the
//! [`registry`], the table of all nodes, then assigns an id to that token. However often the
//! request or the response is lost, each directory gets exactly one id and no id is reused. A
//! directory that was initialized with an id and has since lost its log is rejected, because the
//! node has forgotten the votes and acknowledgements that it gave under that id.
//!
//! - [`join`] is the first step of a node started with `--join`.
//! - [`discovery`] finds peers whose addresses have changed.
//! - [`version`] agrees on the cluster version during a rolling upgrade.
//! - [`admin`] is the RPC service behind joining, `cairn init` and `cairn node`.
//! - [`allocator::placement`] and [`allocator`] choose the nodes for replicas, and
//!   [`allocator::lease_rebalancer`] those for leases.
//! - [`allocator::reconciler`] executes their decisions as nodes join, leave or die.
//!
//! All of them share the node's [`NodeState`].

pub mod admin;
pub mod allocator;
pub(crate) mod backup;
pub mod discovery;
pub mod join;
pub mod message;
pub mod node_file;
pub mod registry;
pub mod status;
pub mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_kv::env::{NodeId, Rng};
use cairn_raft::{ShardId, Store};
use cairn_sql::session::SqlMetrics;
use cairn_txn::Db;
use cairn_txn::cluster_version::VersionRange;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tonic::Status;

use crate::connection::registry::SessionRegistry;
use crate::monitoring::health::Health;
use crate::monitoring::history::History;
use crate::node::NodeConfig;
use crate::node::env::{NodeEnv, PeerTransport};
use crate::repair::RepairState;
use crate::tls::Keyring;
use crate::transport::NodeIdentity;
use message::{Peer, ShardWeight};
use node_file::NodeFile;

/// The first shard, which holds the catalog. It has at most 5 replicas.
pub const SYSTEM_SHARD: ShardId = cairn_raft::store::FIRST_SHARD;

/// Id of the node that bootstraps a cluster.
pub const FIRST_NODE: NodeId = cairn_raft::store::FIRST_STORE;

/// A node's identity, lifecycle stage and view of the cluster, shared by its components.
pub struct NodeState {
    pub env: NodeEnv,
    pub file: NodeFile,
    pub supported_versions: VersionRange,
    /// Address advertised to other nodes.
    pub rpc_address: String,
    /// Address advertised to SQL clients.
    pub sql_address: String,
    /// See [`Peer::locality`].
    pub locality: String,
    /// The certificates of a node with TLS, for its HTTP server.
    pub(crate) keyring: OnceLock<Arc<Keyring>>,
    /// Monotonic time at which the node started.
    started: Duration,
    /// The node's SQL sessions.
    pub sessions: Arc<SessionRegistry>,
    /// Downtime after which another node's replicas are replaced.
    pub dead_node_timeout: Duration,
    /// Number of voters per shard, if there are enough nodes.
    pub replication_factor: usize,
    /// Whether the node transfers leases and splits shards to balance load.
    pub lease_rebalancing: bool,
    /// Load of each shard whose lease this node holds, in operations per second.
    pub loads: Mutex<BTreeMap<ShardId, u64>>,
    /// The nodes to which this node is moving leases.
    pub lease_targets: Mutex<BTreeMap<ShardId, NodeId>>,
    /// Latest known weight of each shard.
    pub weights: Mutex<Vec<ShardWeight>>,
    /// Starts the next round of [`allocator::reconciler`] immediately.
    pub wake_reconciler: Notify,
    pub health: Arc<Health>,
    pub repair: RepairState,
    pub(crate) history: Mutex<History>,
    stage: watch::Sender<NodeStage>,
    /// Forwards `cairn init` to the startup task while it waits for a cluster.
    init: mpsc::Sender<InitCommand>,
    transport: OnceLock<Arc<dyn PeerTransport>>,
    storage: OnceLock<NodeStorage>,
    /// Set once the SQL layer is open.
    pub sql_metrics: OnceLock<SqlMetrics>,
    /// The SQL layer, once it runs jobs.
    pub job_node: OnceLock<std::sync::Weak<cairn_sql::session::SqlNode>>,
    peers: Mutex<Vec<Peer>>,
    is_decommissioning: AtomicBool,
    lease_transfer_lock: tokio::sync::Mutex<()>,
}

/// A `cairn init` request, represented by the channel for its result.
pub type InitCommand = oneshot::Sender<Result<(), Status>>;

/// A node's lifecycle stage. Stages only advance, except that [`NodeStage::Bootstrapping`] may
/// return to [`NodeStage::Waiting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStage {
    /// Not yet a member of any cluster.
    Waiting,
    /// Received `cairn init` and is checking that no other node is bootstrapping. Also the initial
    /// stage without `--join`, in which the node bootstraps a cluster unless its store already
    /// belongs to one.
    Bootstrapping,
    /// A member of a cluster that does not serve SQL yet.
    Member(NodeIdentity),
    /// Serving SQL.
    Serving(NodeIdentity),
    /// Removed from the cluster; the process can exit.
    Decommissioned(NodeIdentity),
}

impl NodeStage {
    /// Returns the cluster and node ids, or `None` before the node is a member.
    pub fn identity(self) -> Option<NodeIdentity> {
        match self {
            NodeStage::Waiting | NodeStage::Bootstrapping => None,
            NodeStage::Member(identity)
            | NodeStage::Serving(identity)
            | NodeStage::Decommissioned(identity) => Some(identity),
        }
    }
}

/// The layers that exist once the store is open.
pub struct NodeStorage {
    pub store: Arc<Store>,
    pub db: Arc<Db>,
}

impl NodeState {
    /// Creates the state of a starting node, and the receiver for `cairn init` requests.
    pub(crate) fn new(
        env: NodeEnv,
        file: NodeFile,
        rpc_address: String,
        sql_address: String,
        sessions: Arc<SessionRegistry>,
        config: &NodeConfig,
    ) -> (Arc<NodeState>, mpsc::Receiver<InitCommand>) {
        let (init, init_requests) = mpsc::channel(4);
        let state = NodeState {
            file,
            supported_versions: config.supported_versions,
            rpc_address,
            sql_address,
            keyring: OnceLock::new(),
            started: env.now(),
            sessions,
            locality: config.locality.clone(),
            dead_node_timeout: config.dead_node_timeout,
            replication_factor: config.replication_factor,
            lease_rebalancing: config.lease_rebalancing,
            loads: Mutex::default(),
            lease_targets: Mutex::default(),
            weights: Mutex::default(),
            wake_reconciler: Notify::new(),
            health: Arc::default(),
            repair: RepairState::new(Arc::clone(&env.volume)),
            history: Mutex::default(),
            stage: watch::Sender::new(if config.join.is_empty() {
                NodeStage::Bootstrapping
            } else {
                NodeStage::Waiting
            }),
            init,
            transport: OnceLock::new(),
            storage: OnceLock::new(),
            sql_metrics: OnceLock::new(),
            job_node: OnceLock::new(),
            peers: Mutex::default(),
            is_decommissioning: AtomicBool::new(false),
            lease_transfer_lock: tokio::sync::Mutex::default(),
            env,
        };
        (Arc::new(state), init_requests)
    }

    /// Returns the time since the node started.
    pub fn uptime(&self) -> Duration {
        self.env.now() - self.started
    }

    /// Returns this node's descriptor as advertised to other nodes.
    pub fn peer(&self) -> Peer {
        Peer {
            node: self.stage().identity().map_or(0, |identity| identity.node),
            rpc_address: self.rpc_address.clone(),
            sql_address: self.sql_address.clone(),
            is_leaving: self.is_decommissioning(),
            locality: self.locality.clone(),
        }
    }

    pub fn stage(&self) -> NodeStage {
        *self.stage.borrow()
    }

    /// Waits until the stage satisfies the predicate, and returns that stage.
    pub async fn wait_for_stage(&self, predicate: impl FnMut(&NodeStage) -> bool) -> NodeStage {
        let mut stage = self.stage.subscribe();
        *stage.wait_for(predicate).await.expect("the sender lives as long as `self`")
    }

    fn set_stage(&self, stage: NodeStage) {
        self.stage.send_replace(stage);
    }

    /// Records the node's identity and connects to the peers listed in its `NODE` file.
    pub fn become_member(&self, identity: NodeIdentity, transport: Arc<dyn PeerTransport>) {
        transport.set_versions(self.handshake_versions());
        transport.set_identity(identity);
        let _ = self.transport.set(transport);
        self.set_stage(NodeStage::Member(identity));
        self.update_peers(self.file.peers());
    }

    /// Publishes the opened store and transaction layer.
    pub fn set_storage(&self, storage: NodeStorage) {
        let _ = self.storage.set(storage);
        // The wait for a failure of the store begins now, not only when the node serves.
        self.stage.send_modify(|_| {});
        self.update_gateway_contacts();
    }

    /// Enters the serving stage, unless the node has been decommissioned in the meantime.
    pub fn mark_serving(&self) {
        if let NodeStage::Member(identity) = self.stage() {
            self.set_stage(NodeStage::Serving(identity));
        }
    }

    fn mark_decommissioned(&self) {
        if let Some(identity) = self.stage().identity() {
            self.set_stage(NodeStage::Decommissioned(identity));
        }
    }

    /// Returns `None` until the store is open.
    pub fn storage(&self) -> Option<&NodeStorage> {
        self.storage.get()
    }

    /// Returns `None` until the node is a member of a cluster.
    pub fn transport(&self) -> Option<&Arc<dyn PeerTransport>> {
        self.transport.get()
    }

    /// Returns the other nodes known to this node.
    pub fn peers(&self) -> Vec<Peer> {
        self.peers.lock().clone()
    }

    /// Describes this node and its peers for the system views.
    pub fn sql_members(&self) -> Vec<cairn_sql_catalog::system::NodeEntry> {
        let cluster_id =
            self.stage().identity().map(|own| format_cluster_id(own.cluster)).unwrap_or_default();
        let entry = |peer: Peer| cairn_sql_catalog::system::NodeEntry {
            id: peer.node,
            cluster_id: cluster_id.clone(),
            sql_address: peer.sql_address,
            locality: peer.locality,
            is_leaving: peer.is_leaving,
        };
        let own = Peer { is_leaving: self.is_decommissioning(), ..self.peer() };
        std::iter::once(own).chain(self.peers()).map(entry).collect()
    }

    /// Returns true if this node has learned that it is being decommissioned.
    pub fn is_decommissioning(&self) -> bool {
        self.is_decommissioning.load(Ordering::Relaxed)
    }

    /// Replaces the peer list with one read from the registry or the `NODE` file.
    ///
    /// Only new or changed entries are dialed. For the others, an incoming stream from the peer is
    /// a more recent source of its address.
    pub fn update_peers(&self, nodes: Vec<Peer>) {
        let (Some(identity), Some(transport)) = (self.stage().identity(), self.transport()) else { return };
        let (mine, nodes): (Vec<Peer>, Vec<Peer>) =
            nodes.into_iter().partition(|peer| peer.node == identity.node);
        self.is_decommissioning.store(mine.iter().any(|peer| peer.is_leaving), Ordering::Relaxed);
        let before = std::mem::replace(&mut *self.peers.lock(), nodes.clone());
        if before == nodes {
            return;
        }
        for peer in nodes.iter().filter(|peer| !before.contains(peer)) {
            transport.connect_if_unreachable(peer.node, &peer.rpc_address);
        }
        self.file.set_peers(nodes);
        self.update_gateway_contacts();
    }

    /// Gives the gateway the nodes that it may ask for a lease. This includes connected nodes that
    /// have not been read from the registry yet.
    pub fn update_gateway_contacts(&self) {
        let (Some(storage), Some(transport)) = (self.storage(), self.transport()) else { return };
        let mut nodes: BTreeSet<NodeId> = self.peers.lock().iter().map(|peer| peer.node).collect();
        nodes.extend(transport.peers().into_iter().map(|(node, ..)| node));
        storage.db.set_peers(nodes.into_iter().collect());
    }
}

/// Formats a cluster id as hexadecimal.
pub fn format_cluster_id(cluster: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(cluster))
}

/// Draws a cluster id or a token.
fn random_id(rng: &dyn Rng) -> [u8; 16] {
    ((u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64())).to_be_bytes()
}

#[cfg(test)]
impl NodeState {
    /// Returns the state of a node in `directory` that never starts. Its timers never fire.
    pub(crate) fn for_tests(directory: &std::path::Path, join: Vec<String>) -> Arc<NodeState> {
        let config = NodeConfig { store: directory.to_owned(), join, ..NodeConfig::default() };
        let cairn_kv::env::Env { clock, rng, runtime, .. } = cairn_kv::sim::Env::new(1).env();
        let sessions = SessionRegistry::new(1, Arc::clone(&rng));
        let volume = crate::env::volume::DirectoryVolume::new(&config);
        let env =
            NodeEnv { clock, rng, runtime, volume, admin: Arc::new(crate::transport::NodeConnector(None)) };
        let file = NodeFile::open(directory).unwrap();
        NodeState::new(env, file, "a:1".into(), "a:2".into(), sessions, &config).0
    }
}
