//! The service Admin on the port for other nodes, and its clients.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tonic::{Code, Request, Response, Status};

use super::message::{
    DecommissionAnswer, DecommissionRequest, DrainAnswer, DrainRequest, InitAnswer, InitRequest, JoinAnswer,
    JoinRequest, NodeStatus, Peer, StatusAnswer, StatusRequest,
};
use super::{Place, Stage, cluster_name, placement, registry, replication, status};
use crate::connection::registry::Phase;
use crate::transport::{Links, dial};

/// The service, generated.
#[allow(missing_docs, clippy::all, reason = "generated")]
mod service {
    include!(concat!(env!("OUT_DIR"), "/cairn.v1.Admin.rs"));
}

use service::admin_client::AdminClient;
use service::admin_server;

/// The service of a node.
pub type AdminServer = admin_server::AdminServer<Service>;

/// How long a node that was told to found the cluster may take to serve.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(30);

/// Transactions may go on this long when a node is drained, or told to end.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often it is looked whether clients have gone.
const DRAIN_PAUSE: Duration = Duration::from_millis(50);

/// Answers for a node.
pub struct Service(Arc<Place>);

/// The service of the node at `place`.
pub fn server(place: Arc<Place>) -> AdminServer {
    AdminServer::new(Service(place))
}

#[tonic::async_trait]
impl admin_server::Admin for Service {
    async fn init(&self, _: Request<InitRequest>) -> Result<Response<InitAnswer>, Status> {
        let place = &self.0;
        let (answer, told) = oneshot::channel();
        if place.stage().me().is_none() && place.init.send(answer).await.is_ok() {
            // An error: it has come into a cluster before it could hear.
            if let Ok(outcome) = told.await {
                outcome?;
                let serving = place.reached(|stage| matches!(stage, Stage::Serving(_)));
                let stage = tokio::time::timeout(FOUNDING_TIMEOUT, serving).await;
                let stage = stage.map_err(|_| Status::deadline_exceeded("the node does not serve yet"))?;
                let me = stage.me().expect("who serves is somebody");
                return Ok(Response::new(InitAnswer { cluster: me.cluster.to_vec().into() }));
            }
        }
        Err(match place.stage().me() {
            Some(me) => Status::failed_precondition(format!(
                "the cluster is initialized already: this is node {} of {}",
                me.node,
                cluster_name(me.cluster)
            )),
            // Into its cluster.
            None => Status::unavailable("it is on its way"),
        })
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinAnswer>, Status> {
        let (place, request) = (&self.0, request.into_inner());
        let Some(me) = place.stage().me() else {
            return Err(Status::unavailable("it waits itself, until `cairn init` has it begin"));
        };
        let Some(opened) = place.opened() else { return Err(Status::unavailable("it is starting up")) };
        let admitted = registry::admit(&opened.db, request);
        let node = admitted.await.map_err(|error| Status::unavailable(error.message().to_owned()))?;
        place.changed.notify_one();
        let members = registry::members(&opened.db);
        let members = members.await.map_err(|error| Status::unavailable(error.message().to_owned()))?;
        let peers = members.into_iter().map(|member| member.peer).filter(|peer| peer.node != node);
        let mut peers: Vec<Peer> = peers.collect();
        if !peers.iter().any(|peer| peer.node == me.node) {
            // It has not entered itself yet.
            peers.push(place.peer());
        }
        let answer = JoinAnswer { cluster: me.cluster.to_vec().into(), node, peers };
        Ok(Response::new(answer))
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusAnswer>, Status> {
        let nodes = if request.into_inner().only_here {
            vec![status::of_this(&self.0).await]
        } else {
            status::of_all(&self.0).await
        };
        Ok(Response::new(StatusAnswer { nodes }))
    }

    async fn decommission(
        &self,
        request: Request<DecommissionRequest>,
    ) -> Result<Response<DecommissionAnswer>, Status> {
        let (place, DecommissionRequest { nodes, undo }) = (&self.0, request.into_inner());
        let Some(opened) = place.opened() else { return Err(Status::unavailable("it is starting up")) };
        let statuses = status::of_all(place).await;
        let live = statuses.iter().filter(|node| node.is_live).map(|node| node.peer.node).collect();
        let voters = status::voters(&statuses)
            .ok_or_else(|| Status::unavailable("no node has the lease: not now, or too few are there"))?;
        let check = |members: &[Peer]| match undo {
            true => Ok(()),
            false => placement::may_leave(&nodes, members, &live, voters),
        };
        let decided = registry::set_leaving(&opened.db, &nodes, !undo, check).await;
        let decided = decided.map_err(|error| Status::unavailable(error.message().to_owned()))?;
        decided.map_err(Status::failed_precondition)?;
        place.changed.notify_one();
        Ok(Response::new(DecommissionAnswer {}))
    }

    async fn drain(&self, _: Request<DrainRequest>) -> Result<Response<DrainAnswer>, Status> {
        let place = &self.0;
        if !replication::may_drain(place).await {
            return Err(Status::failed_precondition("no other node can take the lease"));
        }
        // Beforehand: it would take clients again only after it was stopped.
        if let Some(missed) = status::missed_without(place.peer().node, &status::of_all(place).await) {
            return Err(Status::failed_precondition(format!(
                "node {missed} is drained or cannot be reached: without this one, too, no quorum would be left"
            )));
        }
        if place.clients.phase() == Phase::Serving {
            place.clients.enter(Phase::Draining);
            if let Some(opened) = place.opened() {
                opened.db.set_drained();
            }
            tracing::info!("this node is drained");
            let place = Arc::clone(place);
            tokio::spawn(async move {
                let gone = async {
                    while place.clients.count() > 0 {
                        tokio::time::sleep(DRAIN_PAUSE).await;
                    }
                };
                let mut gone = std::pin::pin!(gone);
                if tokio::time::timeout(DRAIN_TIMEOUT, &mut gone).await.is_err() {
                    place.clients.enter(Phase::Killed);
                    gone.await;
                }
                // The lease goes last, so that no transaction ends with it.
                place.changed.notify_one();
            });
        }
        Ok(Response::new(DrainAnswer {}))
    }
}

/// Asks the node at `address` to found the cluster; waits for others that are about to start.
pub async fn init(links: &Links, address: &str) -> Result<[u8; 16], Status> {
    let answer = AdminClient::new(dial(links, address).await?).init(InitRequest {}).await;
    let answer = answer.map_err(|status| explained(links, status))?.into_inner();
    answer.cluster[..].try_into().map_err(|_| Status::internal("the answer names no cluster"))
}

/// Asks the node at `address` for a place in its cluster.
pub async fn join(links: &Links, address: &str, request: JoinRequest) -> Result<JoinAnswer, Status> {
    let answer = AdminClient::new(dial(links, address).await?).join(request).await;
    Ok(answer.map_err(|status| explained(links, status))?.into_inner())
}

/// Asks the node at `address` to have nodes leave the cluster, or stay if `undo`.
pub async fn decommission(links: &Links, address: &str, nodes: &[u64], undo: bool) -> Result<(), Status> {
    let request = DecommissionRequest { nodes: nodes.to_vec(), undo };
    AdminClient::new(dial(links, address).await?)
        .decommission(request)
        .await
        .map(|_| ())
        .map_err(|status| explained(links, status))
}

/// Asks the node at `address` to send its clients away and give up its lease.
pub async fn drain(links: &Links, address: &str) -> Result<(), Status> {
    AdminClient::new(dial(links, address).await?)
        .drain(DrainRequest {})
        .await
        .map(|_| ())
        .map_err(|status| explained(links, status))
}

/// How the node at `address` is.
pub async fn status_of(links: &Links, address: &str) -> Result<NodeStatus, Status> {
    let request = StatusRequest { only_here: true };
    let answer = AdminClient::new(dial(links, address).await?).status(request).await;
    let answer = answer.map_err(|status| explained(links, status))?.into_inner();
    answer.nodes.into_iter().next().ok_or_else(|| Status::internal("the answer names no node"))
}

/// How all nodes are, as the one at `address` knows.
pub async fn status_of_all(links: &Links, address: &str) -> Result<Vec<NodeStatus>, Status> {
    let request = StatusRequest { only_here: false };
    let answer = AdminClient::new(dial(links, address).await?).status(request).await;
    Ok(answer.map_err(|status| explained(links, status))?.into_inner().nodes)
}

/// What does not come from the service has a source, which says nothing to people: where this side has no certificates, mostly
/// that the other one has some.
fn explained(links: &Links, status: Status) -> Status {
    if std::error::Error::source(&status).is_none() {
        return status;
    }
    let message = match links.0 {
        Some(_) => "it did not answer in time, or has ended",
        None => {
            "no answer that makes sense: if the cluster has certificates, --certs-dir has to name some, and the address \
             has to be that for other nodes"
        }
    };
    Status::new(status.code(), message)
}

/// Whether asking again may help.
pub fn is_temporary(status: &Status) -> bool {
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded)
}
