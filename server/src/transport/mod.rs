//! The production [`Transport`]: TCP streams of frames between nodes.
//!
//! Streams are unidirectional. Each node opens one stream per channel to every peer and sends on
//! it; it receives on the streams that the peers open. The two directions therefore fail
//! independently, and urgent frames do not queue behind large ones. Frames are dropped when a queue
//! is full or a stream breaks, and senders must tolerate that. One extra stream per peer carries
//! the transport's keepalive probes. If any stream to a peer breaks, all of them are reopened.
//!
//! A stream starts with a hello that names the sender, its address, the intended receiver and the
//! cluster ([`wire`]). Any other receiver rejects the stream. The intended one dials back, so a new
//! node only needs to know one peer to be reachable by it. The port opens before the node has an
//! identity, because a joining node gets that from other nodes; until then it rejects all streams.
//! The hello also has the sender's cluster versions, which must overlap with the receiver's.
//!
//! We use our own framing instead of gRPC. A commit takes 6 frames on 3 nodes, and with gRPC each
//! cost about 20 µs of CPU time in HTTP/2 and task wakeups. Here the sender writes to the socket
//! itself if nothing is queued ([`outgoing`]), and the receiver reads the socket itself
//! ([`incoming`]), so a frame wakes only one thread.
//!
//! The gRPC service of [`crate::cluster::admin`] shares the port; a stream's first byte cannot
//! start an HTTP request. With certificates, all traffic is encrypted and only nodes are accepted
//! ([`link`]).

mod incoming;
mod link;
mod outgoing;
mod wire;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::boxed;
use cairn_kv::env::{BoxFuture, Channel, NodeId, Transport};
use cairn_txn::cluster_version::{BINARY_VERSIONS, VersionRange};
use futures_util::future::{select_all, try_join, try_join_all};
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, RwLock};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::{Endpoint, Server, Uri};

use crate::cluster::admin::AdminServer;
use crate::connection::unauthenticated::{SocketPool, SocketSlot};
use crate::error::describe_io_error;
use crate::node::env::{FormerPeer, PeerTransport};
use crate::tls::{NodeProtocol, Stream};
use incoming::IncomingChannel;
use link::FrameWriter;
use outgoing::OutgoingChannel;
use wire::Hello;

pub use link::NodeConnector;
pub use wire::take_frame;

/// Capacity of each send queue. Frames that do not fit are dropped.
const QUEUE_BYTES: usize = 64 << 20;

/// A TCP connect that takes this long gets a second attempt beside it. Its first packet may be
/// lost, which the kernel notices only after a second, or the peer may be distant.
const REDIAL_DELAY: Duration = Duration::from_millis(250);

/// Time limit for a TCP connect with all its attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

/// Initial and maximum time limit for establishing the streams to a peer; see
/// [`handshake_timeouts`].
const HANDSHAKE_TIMEOUTS: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// Minimum and maximum delay between attempts to connect to a peer.
const RECONNECT_BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));

/// A peer that cannot reach this node dials it at least once in this time: the redial delay and
/// the longest backoff, with a margin.
const REDIAL_WINDOW: Duration = Duration::from_millis(600);

/// Interval between keepalive probes, and the time limit for each response in addition to the round
/// trip. Without probes, TCP's exponential backoff would delay recovery after a partition heals.
const PROBE_INTERVAL: Duration = Duration::from_millis(300);

/// A peer that sends no probe for this long is considered gone. Also the keepalive timeout of Admin
/// connections, whose requests are not retried.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long shutdown waits for requests in flight.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of accepted sockets that may queue for the gRPC server.
const ADMIN_BACKLOG: usize = 16;

/// The cluster id and node id of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    pub cluster: [u8; 16],
    pub node: NodeId,
}

/// The streams to and from the other nodes. Runs until [`TcpTransport::stop`] is called.
pub struct TcpTransport {
    shared: Arc<TransportState>,
    /// The tasks of the listener and the gRPC server.
    servers: Mutex<Vec<JoinHandle<()>>>,
    stopping: watch::Sender<bool>,
}

/// State shared by the transport and its tasks.
struct TransportState {
    /// The runtime for the transport's tasks, which must not queue behind the node's other work.
    handle: Handle,
    identity: OnceLock<NodeIdentity>,
    /// The cluster versions that this node can still run at.
    versions: Arc<Mutex<VersionRange>>,
    links: NodeConnector,
    /// This node's advertised address.
    address: String,
    incoming: [IncomingChannel; Channel::ALL.len()],
    /// `None` once the transport has stopped. Senders share the lock, so that a heartbeat does not
    /// wait for a session that was preempted while sending.
    peers: RwLock<Option<BTreeMap<NodeId, PeerConnection>>>,
    /// Notified when a peer is added or changes its address.
    peers_changed: Notify,
    /// The latest hello that arrived before this node had an identity.
    early_hello: watch::Sender<Hello>,
}

struct PeerConnection {
    address: String,
    /// When the peer was last registered or last opened a stream to this node.
    last_seen: Instant,
    streams: Arc<PeerStreams>,
    task: JoinHandle<()>,
}

/// The outgoing streams to one peer.
#[derive(Default)]
struct PeerStreams {
    channels: [OutgoingChannel; Channel::ALL.len()],
    /// True while the peer has accepted all streams.
    are_connected: AtomicBool,
}

impl TcpTransport {
    /// Starts the transport on `listener`, which other nodes reach at `address`. The same port
    /// serves `admin`. All tasks run on the current runtime.
    pub fn listen(
        listener: TcpListener,
        address: String,
        links: NodeConnector,
        admin: Option<AdminServer>,
    ) -> Arc<TcpTransport> {
        let shared = Arc::new(TransportState {
            handle: Handle::current(),
            identity: OnceLock::new(),
            versions: Arc::new(Mutex::new(BINARY_VERSIONS)),
            links,
            address,
            incoming: Default::default(),
            peers: RwLock::new(Some(BTreeMap::new())),
            peers_changed: Notify::new(),
            early_hello: watch::Sender::default(),
        });
        let (stopping, stop) = watch::channel(false);
        let (for_admin, sockets) = mpsc::channel(ADMIN_BACKLOG);
        let mut servers =
            vec![shared.handle.spawn(listen(Arc::clone(&shared), listener, for_admin, stop.clone()))];
        if let Some(admin) = admin {
            let mut server = Server::builder()
                .http2_keepalive_interval(Some(PROBE_INTERVAL))
                .http2_keepalive_timeout(Some(PEER_TIMEOUT));
            let serve = server
                .add_service(admin)
                .serve_with_incoming_shutdown(ReceiverStream::new(sockets), stopped(stop));
            servers.push(shared.handle.spawn(async move {
                if let Err(error) = serve.await {
                    tracing::error!(%error, "the Admin service failed");
                }
            }));
        }
        Arc::new(TcpTransport { shared, servers: Mutex::new(servers), stopping })
    }

    /// Adds or updates the peer `node` at `address` (`HOST:PORT`). Broken streams are reopened
    /// indefinitely.
    pub fn connect(&self, node: NodeId, address: &str) {
        let identity = *self.shared.identity.get().expect("the identity is set before peers are added");
        self.shared.connect(identity, node, address);
    }

    /// Closes all streams and stops the servers.
    pub async fn stop(&self) {
        for (_, peer) in self.shared.peers.write().take().into_iter().flatten() {
            peer.task.abort();
        }
        self.stopping.send_replace(true);
        self.shared.incoming.iter().for_each(IncomingChannel::close);
        let servers = std::mem::take(&mut *self.servers.lock());
        for mut server in servers {
            if timeout(STOP_TIMEOUT, &mut server).await.is_err() {
                server.abort();
            }
        }
    }
}

impl PeerTransport for TcpTransport {
    fn set_identity(&self, identity: NodeIdentity) {
        assert_eq!(
            *self.shared.identity.get_or_init(|| identity),
            identity,
            "a node's identity cannot change"
        );
    }

    fn set_versions(&self, versions: VersionRange) {
        *self.shared.versions.lock() = versions;
        self.shared.incoming.iter().for_each(|channel| channel.close_incompatible(versions));
    }

    fn connect_if_unreachable(&self, node: NodeId, address: &str) {
        if !self.peers().iter().any(|(peer, _, is_connected)| *peer == node && *is_connected) {
            self.connect(node, address);
        }
    }

    fn wait_for_former_peer(&self) -> BoxFuture<'_, Option<FormerPeer>> {
        Box::pin(async move {
            let mut hellos = self.shared.early_hello.subscribe();
            timeout(REDIAL_WINDOW, hellos.changed()).await.ok()?.ok()?;
            let hello = hellos.borrow().clone();
            Some(FormerPeer { node: hello.from, address: hello.address, expected: hello.to })
        })
    }

    fn remove_peer(&self, node: NodeId) {
        let mut peers = self.shared.peers.write();
        let Some(peers) = peers.as_mut() else { return };
        if peers.get(&node).is_some_and(|peer| peer.last_seen.elapsed() > PEER_TIMEOUT)
            && let Some(peer) = peers.remove(&node)
        {
            peer.task.abort();
        }
    }

    fn peers(&self) -> Vec<(NodeId, String, bool)> {
        let peers = self.shared.peers.read();
        let peer = |(node, peer): (&NodeId, &PeerConnection)| {
            (*node, peer.address.clone(), peer.streams.are_connected.load(Ordering::Relaxed))
        };
        peers.iter().flatten().map(peer).collect()
    }

    fn peers_changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.peers_changed.notified())
    }
}

impl TransportState {
    fn connect(&self, identity: NodeIdentity, node: NodeId, address: &str) {
        let mut peers = self.peers.write();
        let Some(peers) = peers.as_mut().filter(|_| node != identity.node) else { return };
        let last_seen = Instant::now();
        if let Some(peer) = peers.get_mut(&node).filter(|peer| peer.address == address) {
            peer.last_seen = last_seen;
            return;
        }
        let (address, streams) = (address.to_owned(), Arc::new(PeerStreams::default()));
        let hello = Hello::new(identity, node, &self.address);
        let task = self.handle.spawn(keep_connected(
            self.links.clone(),
            hello,
            Arc::clone(&self.versions),
            address.clone(),
            Arc::clone(&streams),
        ));
        if let Some(previous) = peers.insert(node, PeerConnection { address, last_seen, streams, task }) {
            previous.task.abort();
        }
        self.peers_changed.notify_one();
    }

    /// Validates a stream's hello. Returns this node's identity and the receiving channel, which is
    /// `None` for the probe stream. An error is the reason for the rejection, to be sent to the
    /// peer.
    fn validate_hello(&self, hello: &Hello) -> Result<(NodeIdentity, Option<&IncomingChannel>), String> {
        let Some(identity) = self.identity.get() else {
            self.early_hello.send_replace(hello.clone());
            return Err("this node has no identity yet".into());
        };
        if hello.cluster[..] != identity.cluster {
            let cluster_id = u128::from_be_bytes(identity.cluster);
            return Err(format!("this is a node of cluster {cluster_id:032x}"));
        }
        if hello.to != identity.node {
            return Err(format!("this is node {}, not {}", identity.node, hello.to));
        }
        let (own, other) = (*self.versions.lock(), hello.versions());
        if !own.overlaps(other) {
            return Err(format!(
                "node {} needs cluster version {own}, and node {} needs {other}",
                hello.to, hello.from
            ));
        }
        if hello.is_for_probes() {
            return Ok((*identity, None));
        }
        let incoming = self.incoming.get(hello.channel as usize);
        Ok((*identity, Some(incoming.ok_or("this node does not know that channel")?)))
    }

    /// Accepts a peer's stream and dials back. Returns the stream if it is the probe stream.
    async fn accept_stream(&self, mut socket: Stream) -> io::Result<Option<Stream>> {
        let hello = wire::read_hello(&mut socket).await?;
        let validated = self.validate_hello(&hello);
        wire::write_hello_response(&mut socket, validated.as_ref().err()).await?;
        let Ok((identity, incoming)) = validated else { return Ok(None) };
        self.connect(identity, hello.from, &hello.address);
        match incoming {
            Some(incoming) => {
                // The versions may have changed while the response was written.
                let own = self.versions.lock();
                if own.overlaps(hello.versions()) {
                    incoming.add(hello.from, hello.versions(), socket)?;
                }
                Ok(None)
            }
            None => Ok(Some(socket)),
        }
    }
}

impl Transport for TcpTransport {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        let streams = {
            let peers = self.shared.peers.read();
            let Some(peer) = peers.as_ref().and_then(|peers| peers.get(&to)) else { return };
            Arc::clone(&peer.streams)
        };
        streams.channels[channel as usize].send(frame);
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        Box::pin(self.shared.incoming[channel as usize].next())
    }
}

/// Returns the initial and maximum handshake timeouts; the peer may be busy or distant. TLS doubles
/// them, because it takes more round trips and CPU time on both sides.
fn handshake_timeouts(links: &NodeConnector) -> (Duration, Duration) {
    let (initial, max_timeout) = HANDSHAKE_TIMEOUTS;
    if links.0.is_some() { (initial * 2, max_timeout * 2) } else { (initial, max_timeout) }
}

/// Accepts connections until the transport stops.
async fn listen(
    shared: Arc<TransportState>,
    listener: TcpListener,
    for_admin: mpsc::Sender<io::Result<Stream>>,
    stop: watch::Receiver<bool>,
) {
    let mut streams = JoinSet::new();
    let mut pool = SocketPool::for_rpc();
    let mut stop = std::pin::pin!(stopped(stop));
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut stop => return,
            Some(_) = streams.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((socket, peer)) => {
                let slot = pool.admit(peer.ip()).await;
                streams.spawn(route_connection(Arc::clone(&shared), socket, slot, for_admin.clone()));
            }
            Err(error) => {
                // Usually out of file descriptors, which is transient.
                tracing::warn!(%error, "failed to accept an RPC connection");
                sleep(RECONNECT_BACKOFF.0).await;
            }
        }
    }
}

/// Routes a new connection to the frame transport or to the gRPC server.
async fn route_connection(
    shared: Arc<TransportState>,
    socket: TcpStream,
    slot: SocketSlot,
    for_admin: mpsc::Sender<io::Result<Stream>>,
) {
    // Disable Nagle's algorithm so that responses do not wait for ACKs. A failure only costs
    // latency.
    let _ = socket.set_nodelay(true);
    let (_, time_limit) = handshake_timeouts(&shared.links);
    let handshake = async {
        match timeout(time_limit, shared.links.accept(socket)).await?? {
            (socket, NodeProtocol::Frames) => timeout(time_limit, shared.accept_stream(socket)).await?,
            (socket, NodeProtocol::Admin) => {
                // Fails if there is no Admin service or it has stopped.
                drop(for_admin.send(Ok(socket)).await);
                io::Result::Ok(None)
            }
        }
    };
    match slot.run(handshake).await {
        // The peer reports the end of its probe stream.
        Some(Ok(Some(socket))) => drop(wire::echo_probes(socket).await),
        Some(Ok(None)) | None => {}
        Some(Err(error)) => tracing::debug!(%error, "rejected an RPC connection"),
    }
}

/// Keeps the streams to a peer open, reconnecting with backoff.
async fn keep_connected(
    links: NodeConnector,
    hello: Hello,
    versions: Arc<Mutex<VersionRange>>,
    address: String,
    streams: Arc<PeerStreams>,
) {
    let node = hello.to;
    let (mut time_limit, max_timeout) = handshake_timeouts(&links);
    let mut backoff = RECONNECT_BACKOFF.0;
    let mut has_logged = false;
    loop {
        let dialed_at = Instant::now();
        let hello = hello.with_versions(*versions.lock());
        let error = match timeout(time_limit, open_streams(&links, &hello, &address)).await {
            Ok(Ok(opened)) => {
                tracing::debug!(node, address, "connected to peer");
                let connected_at = Instant::now();
                let error = send_until_broken(opened, &streams, connected_at - dialed_at).await;
                if connected_at.elapsed() > RECONNECT_BACKOFF.1 * 2 {
                    (backoff, has_logged) = (RECONNECT_BACKOFF.0, false);
                }
                error
            }
            Ok(Err(error)) => error,
            // Retrying with the same timeout would only add load to a slow peer.
            Err(_) => {
                time_limit = (time_limit * 2).min(max_timeout);
                io::Error::new(io::ErrorKind::TimedOut, "handshake timed out")
            }
        };
        let error = describe_io_error(&error);
        streams.are_connected.store(false, Ordering::Relaxed);
        streams.channels.iter().for_each(OutgoingChannel::disconnect);
        if !has_logged {
            tracing::info!(node, address, %error, "peer connection failed");
            has_logged = true;
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(RECONNECT_BACKOFF.1);
    }
}

/// Opens the probe stream and one stream per channel.
async fn open_streams(
    links: &NodeConnector,
    hello: &Hello,
    address: &str,
) -> io::Result<(Stream, Vec<Stream>)> {
    let connects = Channel::ALL.map(|channel| wire::connect(links, address, hello.for_channel(channel)));
    try_join(wire::connect(links, address, hello.for_probes()), try_join_all(connects)).await
}

/// Sends frames until a stream breaks, and returns the error. `handshake` is the time that it took
/// to open the streams.
async fn send_until_broken(
    (probe_stream, sockets): (Stream, Vec<Stream>),
    streams: &PeerStreams,
    handshake: Duration,
) -> io::Error {
    let sockets = sockets.into_iter().map(FrameWriter::new);
    let connect = |(stream, writer): (&'_ OutgoingChannel, FrameWriter)| {
        let socket = Arc::clone(writer.socket());
        stream.connect(writer);
        socket
    };
    let sockets: Vec<_> = streams.channels.iter().zip(sockets).map(connect).collect();
    streams.are_connected.store(true, Ordering::Relaxed);
    let writing = streams.channels.iter().zip(&sockets);
    let writing = writing.map(|(stream, socket)| Box::pin(stream.run_writer(socket)));
    tokio::select! {
        biased;
        error = wire::probe(probe_stream, handshake) => error,
        (error, ..) = select_all(writing) => error,
    }
}

/// Connects to the Admin service of the node at `address`.
#[boxed]
pub(crate) async fn dial(links: &NodeConnector, address: &str) -> Result<tonic::transport::Channel, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Status::invalid_argument(format!("{address} is not an address: HOST:PORT is expected")))?
        .connect_timeout(handshake_timeouts(links).1)
        .http2_keep_alive_interval(PROBE_INTERVAL)
        .keep_alive_timeout(PEER_TIMEOUT)
        .keep_alive_while_idle(true);
    let (links, address) = (links.clone(), address.to_owned());
    let connector = tower::service_fn(move |_: Uri| {
        let (links, address) = (links.clone(), address.clone());
        async move { links.connect(&address, NodeProtocol::Admin).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await.map_err(|error| Status::unavailable(root_cause(&error)))
}

/// Returns the message of the root cause, which is usually the operating system's error.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error
        .downcast_ref::<io::Error>()
        .map_or_else(|| error.to_string(), |error| describe_io_error(error).into_owned())
}

/// Completes when the transport stops.
async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the transport was dropped.
    let _ = stop.wait_for(|stop| *stop).await;
}
