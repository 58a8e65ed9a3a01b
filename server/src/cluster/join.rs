//! The join protocol of a node that is started with `--join` and has no store yet. The node asks
//! the listed nodes for a node id until one assigns it, or until `cairn init` makes this node
//! bootstrap the cluster.
//!
//! Two waiting nodes must not bootstrap two clusters. A node that receives `cairn init` therefore
//! first queries all listed nodes: every one must respond, and none may belong to a cluster or be
//! bootstrapping one. A node that has lost its store must not bootstrap one either, whatever its
//! `--join` list says; see [`check_address_is_unclaimed`].

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tonic::{Code, Status};

use super::message::{JoinRequest, Peer};
use super::version::StoredVersions;
use super::{FIRST_NODE, InitCommand, NodeStage, NodeState, format_cluster_id, random_id};
use crate::error::{Error, Result};
use crate::node::env::PeerTransport;
use crate::transport::NodeIdentity;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const RPC_TIMEOUT: Duration = Duration::from_secs(5);

/// Joins or bootstraps a cluster. Returns the node's identity, which is already durable, and the
/// known peers.
pub async fn join(
    state: &NodeState,
    transport: &dyn PeerTransport,
    addresses: &[String],
    init_requests: &mut mpsc::Receiver<InitCommand>,
) -> Result<(NodeIdentity, Vec<Peer>)> {
    state.file.persist_token()?;
    let mut last_messages: BTreeMap<&str, String> = BTreeMap::new();
    loop {
        for address in addresses.iter().filter(|address| **address != state.rpc_address) {
            match request_join(state, address).await {
                Ok((identity, peers, versions)) => {
                    state.file.set_versions(versions)?;
                    state.file.set_identity(identity)?;
                    let cluster = format_cluster_id(identity.cluster);
                    tracing::info!(node = identity.node, cluster, "joined a cluster");
                    return Ok((identity, peers));
                }
                Err(status) if status.code() == Code::FailedPrecondition => {
                    return Err(Error::new(format!("cannot join {address}: {}", status.message())));
                }
                Err(status) => {
                    let message = format!("{address}: {}", status.message());
                    if last_messages.get(address.as_str()) != Some(&message) {
                        tracing::info!("not in a cluster yet: {message}");
                        last_messages.insert(address.as_str(), message);
                    }
                }
            }
        }
        let init = tokio::select! {
            biased;
            init_requests = init_requests.recv() => init_requests,
            () = state.env.sleep(RETRY_INTERVAL) => None,
        };
        let Some(response) = init else { continue };
        state.set_stage(NodeStage::Bootstrapping);
        match check_can_bootstrap(state, transport, addresses).await {
            Ok(()) => {
                let identity = NodeIdentity { cluster: random_id(&*state.env.rng), node: FIRST_NODE };
                state.store_bootstrap_version()?;
                state.file.set_identity(identity)?;
                let cluster = format_cluster_id(identity.cluster);
                tracing::info!(node = identity.node, cluster, "started bootstrapping a cluster");
                // Proceed even if the client has disconnected; it will find the cluster
                // initialized.
                let _ = response.send(Ok(()));
                return Ok((identity, Vec::new()));
            }
            Err(status) => {
                state.set_stage(NodeStage::Waiting);
                let _ = response.send(Err(status));
            }
        }
    }
}

/// Fails if a running cluster has a member at the address of this node, which has no identity.
///
/// An empty directory does not show whether the node is new or has lost its store, but in the
/// second case its former peers keep dialing it. The check cannot see peers that are down or cut
/// off.
pub async fn check_address_is_unclaimed(transport: &dyn PeerTransport) -> Result<(), String> {
    let Some(peer) = transport.wait_for_former_peer().await else { return Ok(()) };
    Err(format!(
        "node {} of an existing cluster expects node {} at this address, but the store is empty: check \
         --store, or start with --join {} to join that cluster as a new node",
        peer.node, peer.expected, peer.address
    ))
}

async fn request_join(
    state: &NodeState,
    address: &str,
) -> Result<(NodeIdentity, Vec<Peer>, StoredVersions), Status> {
    let request = JoinRequest {
        token: state.file.token().to_vec().into(),
        rpc_address: state.rpc_address.clone(),
        sql_address: state.sql_address.clone(),
        locality: state.locality.clone(),
        min_version: state.supported_versions.min,
        max_version: state.supported_versions.max,
    };
    let request_future = state.env.timeout(RPC_TIMEOUT, state.env.admin.join(address, request));
    let response = request_future.await.ok_or_else(|| Status::deadline_exceeded("no response"))??;
    let cluster =
        response.cluster[..].try_into().map_err(|_| Status::internal("the response has no cluster id"))?;
    let versions = StoredVersions { active: response.active_version, accepted: response.target_version };
    Ok((NodeIdentity { cluster, node: response.node }, response.peers, versions))
}

/// Checks that no other node has bootstrapped the cluster or is about to.
async fn check_can_bootstrap(
    state: &NodeState,
    transport: &dyn PeerTransport,
    addresses: &[String],
) -> Result<(), Status> {
    for address in addresses {
        let Some(Ok(other)) = state.env.timeout(RPC_TIMEOUT, state.env.admin.node_status(address)).await
        else {
            return Err(Status::unavailable(format!("no answer from {address}, which --join names")));
        };
        if other.token[..] == state.file.token() {
            continue;
        }
        if let Ok(cluster) = other.cluster[..].try_into() {
            return Err(Status::failed_precondition(format!(
                "the cluster is initialized already: {address} is a node of {}",
                format_cluster_id(cluster)
            )));
        }
        if other.is_bootstrapping {
            return Err(Status::unavailable(format!(
                "{address} is about to bootstrap the cluster, or is starting up"
            )));
        }
    }
    check_address_is_unclaimed(transport).await.map_err(Status::failed_precondition)
}
