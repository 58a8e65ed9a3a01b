//! Protobuf messages of the Admin service, and the row format of the node registry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A node's id, addresses and locality.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ::prost::Message)]
pub struct Peer {
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// Address advertised to other nodes, as `HOST:PORT`.
    #[prost(string, tag = "2")]
    pub rpc_address: String,
    /// Address advertised to SQL clients, as `HOST:PORT`.
    #[prost(string, tag = "3")]
    pub sql_address: String,
    /// True if the node is being or has been decommissioned.
    #[prost(bool, tag = "4")]
    #[serde(default)]
    pub is_leaving: bool,
    /// Locality tiers, broadest first, such as `region=eu,zone=a`. May be empty.
    #[prost(string, tag = "5")]
    #[serde(default)]
    pub locality: String,
}

/// A row of the node registry.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Member {
    #[prost(message, required, tag = "1")]
    pub peer: Peer,
    /// Random token that identifies the node's store directory.
    #[prost(bytes = "bytes", tag = "2")]
    pub token: Bytes,
}

/// Asks a waiting node to bootstrap the cluster.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct InitRequest {}

/// Sent once the cluster is bootstrapped.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct InitAnswer {
    /// Id of the new cluster.
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
}

/// Requests a node id for a new node.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct JoinRequest {
    /// Random token that identifies the new node's store directory.
    #[prost(bytes = "bytes", tag = "1")]
    pub token: Bytes,
    /// Address advertised to other nodes.
    #[prost(string, tag = "2")]
    pub rpc_address: String,
    /// Address advertised to SQL clients.
    #[prost(string, tag = "3")]
    pub sql_address: String,
    /// See [`Peer::locality`].
    #[prost(string, tag = "4")]
    pub locality: String,
}

/// The identity assigned to a new node.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct JoinAnswer {
    /// Id of the cluster.
    #[prost(bytes = "bytes", tag = "1")]
    pub cluster: Bytes,
    /// Id of the new node.
    #[prost(uint64, tag = "2")]
    pub node: u64,
    /// The other nodes.
    #[prost(message, repeated, tag = "3")]
    pub peers: Vec<Peer>,
}

/// Decommissions or recommissions nodes.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct DecommissionRequest {
    #[prost(uint64, repeated, tag = "1")]
    pub nodes: Vec<u64>,
    /// If true, recommissions the nodes.
    #[prost(bool, tag = "2")]
    pub undo: bool,
}

/// Confirms that the decision is committed. [`NodeStatus`] reports the progress.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct DecommissionAnswer {}

/// Asks a node to close its sessions and transfer its leases, but keep running.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct DrainRequest {}

/// Confirms that the drain has started.
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct DrainAnswer {}

#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct StatusRequest {
    /// If true, the node reports only itself. Otherwise it also queries all other nodes.
    #[prost(bool, tag = "1")]
    pub local_only: bool,
}

#[derive(Clone, PartialEq, ::prost::Message)]
pub struct StatusAnswer {
    /// Ordered by node id. The responding node may not have an id yet.
    #[prost(message, repeated, tag = "1")]
    pub nodes: Vec<NodeStatus>,
}

/// The status of one node.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct NodeStatus {
    /// The node id is 0 if the node belongs to no cluster yet.
    #[prost(message, required, tag = "1")]
    pub peer: Peer,
    /// True if the node responded.
    #[prost(bool, tag = "2")]
    pub is_live: bool,
    /// Random token that identifies the node's store directory.
    #[prost(bytes = "bytes", tag = "3")]
    pub token: Bytes,
    /// Id of the node's cluster; empty if it has none.
    #[prost(bytes = "bytes", tag = "4")]
    pub cluster: Bytes,
    /// True if the node is about to bootstrap a cluster, or has one and is still opening its store.
    #[prost(bool, tag = "5")]
    pub is_bootstrapping: bool,
    /// True if the node serves SQL.
    #[prost(bool, tag = "6")]
    pub is_serving: bool,
    /// True if the node holds at least one lease.
    #[prost(bool, tag = "7")]
    pub has_lease: bool,
    /// Replicas of the shards that the node leads, grouped by shard.
    #[prost(message, repeated, tag = "8")]
    pub replicas: Vec<ReplicaStatus>,
    #[prost(uint64, tag = "9")]
    pub uptime_seconds: u64,
    /// Version of the node's binary.
    #[prost(string, tag = "10")]
    pub version: String,
    /// True if the node no longer accepts clients.
    #[prost(bool, tag = "11")]
    pub is_draining: bool,
    /// Number of open SQL sessions.
    #[prost(uint64, tag = "12")]
    pub sessions: u64,
    /// Ids of the shards whose leases the node holds.
    #[prost(uint64, repeated, tag = "13")]
    pub leased_shards: Vec<u64>,
    /// Load of each shard in `leased_shards`, in log entries per second.
    #[prost(uint64, repeated, tag = "14")]
    pub loads: Vec<u64>,
    /// Lower bound on the number of shards in the cluster, as known to the node.
    #[prost(uint64, tag = "15")]
    pub shard_count: u64,
    /// Weights of the shards that the node leads.
    #[prost(message, repeated, tag = "16")]
    pub weights: Vec<ShardWeight>,
}

/// The long-term load and size of a shard; see [`super::allocator::weights`].
#[derive(Clone, Copy, PartialEq, ::prost::Message)]
pub struct ShardWeight {
    #[prost(uint64, tag = "1")]
    pub shard_id: u64,
    /// Log entries per second, averaged over many minutes.
    #[prost(double, tag = "2")]
    pub load: f64,
    /// Size of the shard in the leaseholder's files.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
}

/// The status of a shard's replica, as seen by its leader.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct ReplicaStatus {
    /// The node that holds the replica.
    #[prost(uint64, tag = "1")]
    pub node: u64,
    /// The replica's role, as display text.
    #[prost(string, tag = "2")]
    pub role: String,
    /// Index of the last log entry known to be replicated to it.
    #[prost(uint64, tag = "3")]
    pub matched: u64,
    /// Number of log entries that it lacks.
    #[prost(uint64, tag = "4")]
    pub lag: u64,
    /// True if it must catch up from a snapshot.
    #[prost(bool, tag = "5")]
    pub needs_snapshot: bool,
    #[prost(uint64, tag = "6")]
    pub shard_id: u64,
}
