//! A simulated node's table of peers, and its requests to their Admin services.
//!
//! As with TCP, a node sends frames only to the peers in its table. An Admin request calls the
//! production service on the other machine, and has the delays and losses of both links.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Channel, NodeId, Runtime, Transport};
use cairn_server::cluster::admin::{Admin, AdminService};
use cairn_server::cluster::message::{
    AddressesRequest, AddressesResponse, ChecksumRequest, JoinRequest, JoinResponse, MarkDamagedRequest,
    NodeStatus, StatusRequest,
};
use cairn_server::node::env::{AdminCall, FormerPeer, PeerAdmin, PeerTransport};
use cairn_server::repair::consistency::ChecksumStream;
use cairn_server::transport::NodeIdentity;
use cairn_txn::cluster_version::VersionRange;
use futures_util::{StreamExt, TryFutureExt, stream};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::{Process, address, machine_at};
use crate::sim::cluster::world::SimCluster;

/// Time after which a request or a response that was lost is reported.
const LOSS_TIMEOUT: Duration = Duration::from_millis(700);

/// Calls one method of the Admin service.
pub type AdminMethod<R, T> = for<'a> fn(&'a AdminService, Request<R>) -> AdminCall<'a, Response<T>>;

impl SimCluster {
    /// Sends a request to the Admin service of a node from outside the cluster. Fails with
    /// UNAVAILABLE if the node is down or crashes.
    pub fn admin<R: Send + 'static, T: Send + 'static>(
        &self,
        node: usize,
        request: R,
        method: AdminMethod<R, T>,
    ) -> AdminCall<'static, T> {
        let state = self.state(node);
        let respond = async move {
            let service = AdminService(state.ok_or_else(|| Status::unavailable("connection refused"))?);
            method(&service, Request::new(request)).await.map(Response::into_inner)
        };
        self.respond_on(node, Box::pin(respond))
    }

    /// Runs `respond` on a machine, until that crashes or the caller drops the result.
    fn respond_on<T: Send + 'static>(
        &self,
        node: usize,
        respond: AdminCall<'static, T>,
    ) -> AdminCall<'static, T> {
        let (mut sender, response) = oneshot::channel::<Result<T, Status>>();
        let runtime = self.machines[node].env.executor.runtime();
        let task = async move {
            let outcome = tokio::select! {
                biased;
                outcome = respond => outcome,
                () = sender.closed() => return,
            };
            if runtime.is_running() {
                drop(sender.send(outcome));
            }
        };
        self.machines[node].env.executor.runtime().spawn("admin", Box::pin(task));
        Box::pin(async move { response.await.map_err(|_| Status::unavailable("connection reset"))? })
    }

    /// Waits for as long as a message takes between two machines. Fails if it is lost.
    pub(super) async fn travel(&self, from: usize, to: usize) -> Result<(), Status> {
        let (link, runtime) =
            (self.network.link(self.id(from), self.id(to)), self.harness.executor.runtime());
        if link.cut || self.rng.below(1_000) < link.lost_per_mille {
            runtime.sleep(LOSS_TIMEOUT).await;
            return Err(Status::unavailable("timed out"));
        }
        runtime.timer(self.rng.between(link.delay_nanos.0, link.delay_nanos.1)).await;
        Ok(())
    }
}

impl Process {
    fn id(&self) -> Option<NodeId> {
        self.endpoint.get().map(|(id, _)| *id)
    }

    fn add_peer(&self, id: NodeId, machine: usize) {
        if self.peers.lock().insert(id, machine) != Some(machine) {
            self.peers_changed.notify_one();
        }
    }

    /// Returns the process on `machine` if it has this id.
    fn peer(&self, id: NodeId, machine: usize) -> Option<Arc<Process>> {
        self.world().process(machine).filter(|peer| peer.id() == Some(id))
    }

    /// Returns the running nodes that dial this machine, once for each id that they expect here.
    fn callers(&self) -> Vec<FormerPeer> {
        let (world, mut callers) = (self.world(), Vec::new());
        for other in (0..world.machines.len()).filter_map(|node| world.process(node)) {
            let Some(node) = other.id() else { continue };
            for (&expected, _) in other.peers.lock().iter().filter(|(_, machine)| **machine == self.node) {
                callers.push(FormerPeer { node, address: address(other.node), expected });
            }
        }
        callers
    }

    fn call<R: Send + 'static, T: Send + 'static>(
        &self,
        address: &str,
        request: R,
        method: AdminMethod<R, T>,
    ) -> AdminCall<'static, T> {
        let (world, from, to) = (self.world(), self.node, machine_at(address));
        Box::pin(async move {
            world.travel(from, to).await?;
            let response = world.admin(to, request, method).await;
            world.travel(to, from).await?;
            response
        })
    }

    fn status(&self, address: &str, local_only: bool) -> AdminCall<'static, Vec<NodeStatus>> {
        let call = self.call(address, StatusRequest { local_only }, |admin, request| admin.status(request));
        Box::pin(call.map_ok(|response| response.nodes))
    }
}

impl Transport for Process {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        if let Some((_, endpoint)) = self.endpoint.get()
            && self.peers.lock().contains_key(&to)
        {
            endpoint.send(to, channel, frame);
        }
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        match self.endpoint.get() {
            Some((_, endpoint)) => endpoint.receive(channel),
            // The store starts its tasks shortly before the node sets its identity.
            None => Box::pin(async move {
                self.runtime.sleep(Duration::from_millis(1)).await;
                self.receive(channel).await
            }),
        }
    }
}

impl PeerTransport for Process {
    fn set_identity(&self, identity: NodeIdentity) {
        let (world, id) = (self.world(), identity.node);
        world.set_id(self.node, id);
        let endpoint = world.network.endpoint(id, &world.machines[self.node].env);
        assert!(self.endpoint.set((id, endpoint)).is_ok(), "a node's identity is set once");
        for caller in self.callers().iter().filter(|caller| caller.expected == id) {
            self.add_peer(caller.node, machine_at(&caller.address));
        }
    }

    /// The handshake is not simulated. Instead, this asserts that it would refuse no node.
    fn set_versions(&self, versions: VersionRange) {
        let world = self.world();
        for state in (0..world.machines.len()).filter_map(|node| world.state(node)) {
            let supported = state.supported_versions;
            assert!(supported.overlaps(versions), "a node needs version {versions}, and one has {supported}");
        }
    }

    fn connect_if_unreachable(&self, node: NodeId, address: &str) {
        let (own_id, machine) =
            (self.id().expect("the identity is set before peers are added"), machine_at(address));
        if node != own_id {
            self.add_peer(node, machine);
            if let Some(peer) = self.peer(node, machine) {
                peer.add_peer(own_id, self.node);
            }
        }
    }

    fn wait_for_former_peer(&self) -> BoxFuture<'_, Option<FormerPeer>> {
        Box::pin(std::future::ready(self.callers().pop()))
    }

    fn remove_peer(&self, node: NodeId) {
        // A peer that is running would connect again.
        self.peers.lock().retain(|id, machine| *id != node || self.peer(node, *machine).is_some());
    }

    fn peers(&self) -> Vec<(NodeId, String, bool)> {
        let (world, own_id, peers) = (self.world(), self.id().unwrap_or(0), self.peers.lock());
        let describe = |(&id, &machine): (&NodeId, &usize)| {
            let is_cut = world.network.link(own_id, id).cut || world.network.link(id, own_id).cut;
            (id, address(machine), !is_cut && self.peer(id, machine).is_some())
        };
        peers.iter().map(describe).collect()
    }

    fn peers_changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.peers_changed.notified())
    }
}

impl PeerAdmin for Process {
    fn join<'a>(&'a self, address: &'a str, request: JoinRequest) -> AdminCall<'a, JoinResponse> {
        self.call(address, request, |admin, request| admin.join(request))
    }

    fn addresses<'a>(&'a self, address: &'a str) -> AdminCall<'a, AddressesResponse> {
        self.call(address, AddressesRequest {}, |admin, request| admin.addresses(request))
    }

    fn node_status<'a>(&'a self, address: &'a str) -> AdminCall<'a, NodeStatus> {
        Box::pin(self.status(address, true).map_ok(|mut nodes| nodes.remove(0)))
    }

    fn cluster_status<'a>(&'a self, address: &'a str) -> AdminCall<'a, Vec<NodeStatus>> {
        self.status(address, false)
    }

    fn checksum<'a>(&'a self, address: &'a str, request: ChecksumRequest) -> AdminCall<'a, ChecksumStream> {
        let (world, machine) = (self.world(), machine_at(address));
        let runtime = world.machines[machine].env.executor.runtime();
        let call = self.call(address, request, |admin, request| admin.checksum(request));
        Box::pin(async move {
            let mut remote: ChecksumStream = call.await?;
            if !runtime.is_alive() {
                return Err(Status::unavailable("connection reset"));
            }
            let checksum = async move { remote.next().await.expect("the stream has one message") };
            Ok(Box::pin(stream::once(world.respond_on(machine, Box::pin(checksum)))) as ChecksumStream)
        })
    }

    fn mark_damaged<'a>(&'a self, address: &'a str, request: MarkDamagedRequest) -> AdminCall<'a, ()> {
        Box::pin(self.call(address, request, |admin, request| admin.mark_damaged(request)).map_ok(drop))
    }
}
