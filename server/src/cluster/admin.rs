//! The Admin gRPC service on the RPC port, and client functions for it. It bootstraps the cluster,
//! admits new nodes, reports status, and drains and decommissions nodes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status};

use super::allocator::{placement, reconciler};
use super::message::{
    DecommissionRequest, DecommissionResponse, DrainRequest, DrainResponse, InitRequest, InitResponse,
    JoinRequest, JoinResponse, NodeStatus, Peer, StatusRequest, StatusResponse,
};
use super::version::{self, VersionRecord};
use super::{NodeStage, NodeState, discovery, format_cluster_id, registry, status};
use crate::connection::registry::ShutdownPhase;
use crate::monitoring::diagnostics;
use crate::node::env::{AdminCall, PeerAdmin};
use crate::proto::admin_client::AdminClient;
pub use crate::proto::admin_server::Admin;
use crate::proto::{
    AddressesRequest, AddressesResponse, CheckRequest, CheckResponse, ChecksumRequest, DiagnosticsRequest,
    DiagnosticsResponse, JobId, JobStatus, MarkDamagedRequest, MarkDamagedResponse, StartBackupRequest,
    StartRestoreRequest, admin_server,
};
use crate::repair::consistency::{self, ChecksumStream};
use crate::transport::{NodeConnector, dial, root_cause};

pub type AdminServer = admin_server::AdminServer<AdminService>;

/// How long `init` waits for the bootstrapping node to start serving.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Grace period for open transactions when a node is drained or shut down.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks for remaining sessions during a drain.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The [`Admin`] service of a node.
pub struct AdminService(pub Arc<NodeState>);

pub fn server(state: Arc<NodeState>) -> AdminServer {
    AdminServer::new(AdminService(state))
}

#[tonic::async_trait]
impl Admin for AdminService {
    type ChecksumStream = ChecksumStream;

    async fn init(&self, _: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let state = &self.0;
        let (response, result_rx) = oneshot::channel();
        if state.stage().identity().is_none() && state.init.send(response).await.is_ok() {
            // The sender is dropped if the node joined a cluster before it handled the request.
            if let Ok(outcome) = result_rx.await {
                outcome?;
                let serving = state.wait_for_stage(|stage| matches!(stage, NodeStage::Serving(_)));
                let stage = state.env.timeout(BOOTSTRAP_TIMEOUT, serving).await;
                let stage = stage.ok_or_else(|| Status::deadline_exceeded("the node is not serving yet"))?;
                let identity = stage.identity().expect("a serving node has an identity");
                return Ok(Response::new(InitResponse { cluster: identity.cluster.to_vec().into() }));
            }
        }
        Err(match state.stage().identity() {
            Some(identity) => Status::failed_precondition(format!(
                "the cluster is initialized already: this is node {} of {}",
                identity.node,
                format_cluster_id(identity.cluster)
            )),
            // The node is joining a cluster but has no identity yet.
            None => Status::unavailable("the node is joining a cluster"),
        })
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let (state, request) = (&self.0, request.into_inner());
        let Some(identity) = state.stage().identity() else {
            return Err(Status::unavailable("the node is itself waiting for `cairn init`"));
        };
        let Some(storage) = state.storage() else {
            return Err(Status::unavailable("the node is starting up"));
        };
        let admitted = registry::admit(&storage.db, request);
        let (node, versions) = admitted.await.map_err(version::node::to_status)?;
        // The new node serves clients before the reconciler gives it a replica.
        storage.store.enable_peers().await.map_err(|error| Status::unavailable(error.to_string()))?;
        state.wake_reconciler.notify_one();
        let members = registry::members(&storage.db);
        let members = members.await.map_err(|error| Status::unavailable(error.message().to_owned()))?;
        let peers = members.into_iter().map(|member| member.peer).filter(|peer| peer.node != node);
        let mut peers: Vec<Peer> = peers.collect();
        if !peers.iter().any(|peer| peer.node == identity.node) {
            // This node has not added itself to the registry yet.
            peers.push(state.peer());
        }
        let response = JoinResponse {
            cluster: identity.cluster.to_vec().into(),
            node,
            peers,
            active_version: versions.active,
            target_version: versions.accepted,
        };
        Ok(Response::new(response))
    }

    async fn cluster_version(
        &self,
        request: Request<crate::proto::ClusterVersionRequest>,
    ) -> Result<Response<VersionRecord>, Status> {
        version::node::respond(&self.0, request.into_inner().finalize).await.map(Response::new)
    }

    async fn addresses(&self, _: Request<AddressesRequest>) -> Result<Response<AddressesResponse>, Status> {
        Ok(Response::new(discovery::known_addresses(&self.0)))
    }

    async fn diagnostics(
        &self,
        request: Request<DiagnosticsRequest>,
    ) -> Result<Response<DiagnosticsResponse>, Status> {
        diagnostics::respond(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let nodes = if request.into_inner().local_only {
            vec![status::local_status(&self.0).await]
        } else {
            status::collect_statuses(&self.0).await
        };
        Ok(Response::new(StatusResponse { nodes }))
    }

    async fn decommission(
        &self,
        request: Request<DecommissionRequest>,
    ) -> Result<Response<DecommissionResponse>, Status> {
        let (state, DecommissionRequest { nodes, undo }) = (&self.0, request.into_inner());
        let Some(storage) = state.storage() else {
            return Err(Status::unavailable("the node is starting up"));
        };
        let statuses = status::collect_statuses(state).await;
        let live = statuses.iter().filter(|node| node.is_live).map(|node| node.peer.node).collect();
        let voters = status::max_voter_count(&statuses).ok_or_else(|| {
            Status::unavailable(
                "no node has the lease: an election is in progress, or too few nodes are live",
            )
        })?;
        let check = |members: &[Peer]| match undo {
            true => Ok(()),
            false => placement::check_can_decommission(&nodes, members, &live, voters),
        };
        let result = registry::set_decommissioning(&storage.db, &nodes, !undo, check).await;
        let result = result.map_err(|error| Status::unavailable(error.message().to_owned()))?;
        result.map_err(Status::failed_precondition)?;
        state.wake_reconciler.notify_one();
        Ok(Response::new(DecommissionResponse {}))
    }

    async fn start_backup(&self, request: Request<StartBackupRequest>) -> Result<Response<JobId>, Status> {
        super::backup::start_backup(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn start_restore(&self, request: Request<StartRestoreRequest>) -> Result<Response<JobId>, Status> {
        super::backup::start_restore(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn get_job(&self, request: Request<JobId>) -> Result<Response<JobStatus>, Status> {
        super::backup::job_status(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn check(&self, request: Request<CheckRequest>) -> Result<Response<CheckResponse>, Status> {
        consistency::check(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn checksum(
        &self,
        request: Request<ChecksumRequest>,
    ) -> Result<Response<Self::ChecksumStream>, Status> {
        consistency::start_checksum(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn mark_damaged(
        &self,
        request: Request<MarkDamagedRequest>,
    ) -> Result<Response<MarkDamagedResponse>, Status> {
        consistency::mark_damaged(&self.0, request.get_ref()).map(|()| Response::new(MarkDamagedResponse {}))
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Result<Response<DrainResponse>, Status> {
        let state = &self.0;
        if !reconciler::can_drain(state).await {
            return Err(Status::failed_precondition("no other node can take the lease"));
        }
        // Check before draining, because only a restart undoes a drain.
        if let Some(unavailable) =
            status::find_drain_blocker(state.peer().node, &status::collect_statuses(state).await)
        {
            return Err(Status::failed_precondition(format!(
                "node {unavailable} is drained, damaged or unreachable, or has an unhealthy disk: \
                 without this one, too, no quorum would be left"
            )));
        }
        if state.sessions.phase() == ShutdownPhase::Serving {
            state.sessions.advance_phase(ShutdownPhase::Draining);
            if let Some(storage) = state.storage() {
                storage.db.set_drained();
            }
            tracing::info!("started draining this node");
            state.env.runtime.spawn("drain", Box::pin(finish_drain(Arc::clone(state))));
        }
        Ok(Response::new(DrainResponse {}))
    }
}

/// Waits for the sessions of a draining node, and ends those that outlast the grace period.
async fn finish_drain(state: Arc<NodeState>) {
    let deadline = state.env.now() + DRAIN_TIMEOUT;
    while state.sessions.count() > 0 {
        if state.env.now() >= deadline {
            state.sessions.advance_phase(ShutdownPhase::Killed);
        }
        state.env.sleep(DRAIN_POLL_INTERVAL).await;
    }
    // Transfer the leases last, so that the transfer aborts no transaction.
    state.wake_reconciler.notify_one();
}

impl PeerAdmin for NodeConnector {
    fn join<'a>(&'a self, address: &'a str, request: JoinRequest) -> AdminCall<'a, JoinResponse> {
        Box::pin(async move {
            let response = AdminClient::new(dial(self, address).await?).join(request).await;
            Ok(response.map_err(|status| explain_transport_error(self, status))?.into_inner())
        })
    }

    fn addresses<'a>(&'a self, address: &'a str) -> AdminCall<'a, AddressesResponse> {
        Box::pin(async move {
            let mut client = AdminClient::new(dial(self, address).await?);
            client.addresses(AddressesRequest {}).await.map(Response::into_inner)
        })
    }

    fn node_status<'a>(&'a self, address: &'a str) -> AdminCall<'a, NodeStatus> {
        Box::pin(node_status(self, address))
    }

    fn cluster_status<'a>(&'a self, address: &'a str) -> AdminCall<'a, Vec<NodeStatus>> {
        Box::pin(cluster_status(self, address))
    }

    fn checksum<'a>(&'a self, address: &'a str, request: ChecksumRequest) -> AdminCall<'a, ChecksumStream> {
        Box::pin(async move {
            let mut client = AdminClient::new(dial(self, address).await?);
            let response = client.checksum(request).await?;
            Ok(Box::pin(response.into_inner()) as ChecksumStream)
        })
    }

    fn mark_damaged<'a>(&'a self, address: &'a str, request: MarkDamagedRequest) -> AdminCall<'a, ()> {
        Box::pin(async move {
            let mut client = AdminClient::new(dial(self, address).await?);
            client.mark_damaged(request).await.map(drop)
        })
    }
}

/// Asks the node at `address` to bootstrap the cluster, and returns the cluster id.
pub async fn init(links: &NodeConnector, address: &str) -> Result<[u8; 16], Status> {
    let response = AdminClient::new(dial(links, address).await?).init(InitRequest {}).await;
    let response = response.map_err(|status| explain_transport_error(links, status))?.into_inner();
    response.cluster[..].try_into().map_err(|_| Status::internal("the response has no cluster id"))
}

/// Asks the node at `address` to decommission `nodes`, or to recommission them if `undo` is set.
pub async fn decommission(
    links: &NodeConnector,
    address: &str,
    nodes: &[u64],
    undo: bool,
) -> Result<(), Status> {
    let request = DecommissionRequest { nodes: nodes.to_vec(), undo };
    AdminClient::new(dial(links, address).await?)
        .decommission(request)
        .await
        .map(|_| ())
        .map_err(|status| explain_transport_error(links, status))
}

/// Asks the node at `address` to close its sessions and transfer its leases.
pub async fn drain(links: &NodeConnector, address: &str) -> Result<(), Status> {
    AdminClient::new(dial(links, address).await?)
        .drain(DrainRequest {})
        .await
        .map(|_| ())
        .map_err(|status| explain_transport_error(links, status))
}

/// Fetches the status of the node at `address`.
pub async fn node_status(links: &NodeConnector, address: &str) -> Result<NodeStatus, Status> {
    let request = StatusRequest { local_only: true };
    let response = AdminClient::new(dial(links, address).await?).status(request).await;
    let response = response.map_err(|status| explain_transport_error(links, status))?.into_inner();
    response.nodes.into_iter().next().ok_or_else(|| Status::internal("the response has no node status"))
}

/// Fetches the status of all nodes from the node at `address`.
pub async fn cluster_status(links: &NodeConnector, address: &str) -> Result<Vec<NodeStatus>, Status> {
    let request = StatusRequest { local_only: false };
    let response = AdminClient::new(dial(links, address).await?).status(request).await;
    Ok(response.map_err(|status| explain_transport_error(links, status))?.into_inner().nodes)
}

/// Replaces the unhelpful message of a transport error (a status that has a source) with a likely
/// cause. If this side has no certificates, the usual cause is that the other side requires them.
pub(crate) fn explain_transport_error(links: &NodeConnector, status: Status) -> Status {
    if std::error::Error::source(&status).is_none() {
        return status;
    }
    let message = match links.0 {
        Some(_) if root_cause(&status).contains("timed out") => "the node did not respond in time",
        // A node checks for revocation after the TLS handshake, so it sends no alert.
        Some(_) => "the node closed the connection: it has stopped, or node.crt in --certs-dir is revoked",
        None => {
            "invalid response: if the cluster has certificates, pass them with --certs-dir; also check that the address \
             is the node's RPC address"
        }
    };
    Status::new(status.code(), message)
}

/// Returns true if a retry may succeed.
pub fn is_retryable(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}
