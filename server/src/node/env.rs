//! The environment of a node (invariant `injected-environment`).
//!
//! [`startup`](super::startup) and the background tasks reach clocks, files and other nodes only
//! through these traits. [`crate::env`] and [`crate::transport`] implement them for the server, and
//! the simulator implements them in memory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::damage::DamageFlag;
use cairn_kv::engine::SharedEngine;
use cairn_kv::env::{BoxFuture, Clock, Disk, NodeId, Rng, Runtime, Transport};
use cairn_txn::cluster_version::VersionRange;
use tonic::Status;

use crate::cluster::message::{
    AddressesResponse, ChecksumRequest, JoinRequest, JoinResponse, MarkDamagedRequest, NodeStatus,
};
use crate::error::Result;
use crate::monitoring::disk::DiskSpace;
use crate::repair::consistency::ChecksumStream;
use crate::transport::NodeIdentity;

/// What a node has from the start of its process, before its store is open.
#[derive(Clone)]
pub struct NodeEnv {
    pub clock: Arc<dyn Clock>,
    pub rng: Arc<dyn Rng>,
    pub runtime: Arc<dyn Runtime>,
    pub volume: Arc<dyn StoreVolume>,
    pub admin: Arc<dyn PeerAdmin>,
}

/// The files of a store, and the file system that holds them.
pub trait StoreVolume: Send + Sync {
    /// Returns the store's directory, for messages.
    fn path(&self) -> &Path;
    /// Reads a small file by its relative path. Returns `None` if it does not exist.
    fn read(&self, name: &str) -> io::Result<Option<String>>;
    /// Replaces a small file atomically and durably.
    fn write(&self, name: &str, text: &str) -> io::Result<()>;
    /// Returns true if the store is new, or its log was lost.
    fn has_no_log(&self) -> Result<bool>;
    /// Returns true if the engine was written before stores recorded their cluster version.
    fn predates_versions(&self) -> bool;
    /// Opens the engine and the directories. The engine reports checksum errors to `damage`.
    fn open(&self, damage: DamageFlag) -> BoxFuture<'_, Result<StoreFiles>>;
    /// Measures the file system.
    fn space(&self) -> io::Result<DiskSpace>;
    /// Returns the space that the ballast holds ([`crate::env::ballast`]).
    fn ballast_bytes(&self) -> u64;
    /// Makes the ballast hold `bytes`. May block.
    fn allocate_ballast(&self, bytes: u64) -> io::Result<()>;
    /// Verifies the checksums of all files of the engine, if that is open. Blocks.
    fn verify_files(&self) -> cairn_kv::Result<()>;
    /// Stops the automatic compactions of the engine, if that is open. Blocks.
    fn suspend_compactions(&self) -> cairn_kv::Result<()>;
    /// Returns why the store is marked as damaged, if it is.
    fn damage(&self) -> Option<String>;
    /// Durably marks the store as damaged.
    fn mark_damaged(&self, reason: &str) -> io::Result<()>;
    /// Returns the size of the files that a quarantine would keep.
    fn size_bytes(&self) -> io::Result<u64>;
    /// Returns whether the volume has a quarantined store ([`crate::repair::quarantine`]).
    fn has_quarantine(&self) -> bool;
    /// Durably decides that the next start quarantines the store.
    fn begin_quarantine(&self) -> io::Result<()>;
    /// Completes a quarantine if one has begun. The store is empty afterwards.
    fn finish_quarantine(&self) -> Result<()>;
}

/// The result of [`StoreVolume::open`].
pub struct StoreFiles {
    pub engine: SharedEngine,
    /// The directory of the Raft log.
    pub log: Arc<dyn Disk>,
    /// The directory of spill files.
    pub temporary: Arc<dyn Disk>,
}

/// The response to a [`PeerAdmin`] request. Dropping the future cancels the request.
pub type AdminCall<'a, T> = BoxFuture<'a, Result<T, Status>>;

/// The requests that a node sends to the Admin service at another node's RPC `address`. They are
/// described in `proto/admin.proto`. An unreachable node causes an error, but a slow one does not.
pub trait PeerAdmin: Send + Sync {
    fn join<'a>(&'a self, address: &'a str, request: JoinRequest) -> AdminCall<'a, JoinResponse>;
    fn addresses<'a>(&'a self, address: &'a str) -> AdminCall<'a, AddressesResponse>;
    fn node_status<'a>(&'a self, address: &'a str) -> AdminCall<'a, NodeStatus>;
    fn cluster_status<'a>(&'a self, address: &'a str) -> AdminCall<'a, Vec<NodeStatus>>;
    fn checksum<'a>(&'a self, address: &'a str, request: ChecksumRequest) -> AdminCall<'a, ChecksumStream>;
    fn mark_damaged<'a>(&'a self, address: &'a str, request: MarkDamagedRequest) -> AdminCall<'a, ()>;
}

/// A [`Transport`] with its table of peers. A node that is dialed adds the caller to its own table.
pub trait PeerTransport: Transport {
    /// Sets this node's identity, once and before any peer is added.
    fn set_identity(&self, identity: NodeIdentity);
    /// Sets the cluster versions of this node. Once this returns, no further frame is read from a
    /// peer that supports none of them.
    fn set_versions(&self, versions: VersionRange);
    /// Adds or updates a peer at an address that may be stale: keeps a working connection.
    fn connect_if_unreachable(&self, node: NodeId, address: &str);
    /// On a node without an identity, waits briefly for another node to dial it.
    fn wait_for_former_peer(&self) -> BoxFuture<'_, Option<FormerPeer>>;
    /// Removes a peer until it connects again. Does nothing if it connected recently, because it
    /// may still be waiting for responses.
    fn remove_peer(&self, node: NodeId);
    /// Returns each peer's id and address, and whether it is currently connected.
    fn peers(&self) -> Vec<(NodeId, String, bool)>;
    /// Completes when a peer has been added or has changed its address since the last call.
    fn peers_changed(&self) -> BoxFuture<'_, ()>;
}

/// A node whose cluster has a member that used to listen on this node's address.
pub struct FormerPeer {
    pub node: NodeId,
    pub address: String,
    /// The id of the member that it expects here.
    pub expected: NodeId,
}

impl NodeEnv {
    /// Returns the monotonic time since an arbitrary origin.
    pub fn now(&self) -> Duration {
        Duration::from_nanos(self.clock.monotonic_nanos())
    }

    pub fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.runtime.sleep(duration)
    }

    /// Runs `work` for at most `limit`. If that elapses, drops `work` and returns `None`.
    pub async fn timeout<F: Future>(&self, limit: Duration, work: F) -> Option<F::Output> {
        tokio::select! {
            biased;
            output = work => Some(output),
            () = self.sleep(limit) => None,
        }
    }
}
