//! The production side of [`Transport`]: streams of frames between nodes.
//!
//! Each node keeps a stream for each channel to every peer, on which it sends; what it receives comes on the peer's
//! streams to it. So whoever has something to say dials, and a direction that is cut is cut alone; and what is urgent
//! does not wait behind what is large. Frames are lost when a queue is full or a stream breaks: whoever sent them is
//! prepared for that. One more stream is for signs of life, which the transport itself gives; where one of a peer's
//! streams breaks, all of them are opened anew.
//!
//! A stream begins with who sends, from where, to whom, in which cluster ([`wire`]). A node that is not meant refuses
//! it; one that is dials back, so that nobody needs to be told of a node that knows somebody. The port is open before
//! the node knows who it is, as a node that joins learns that from others: until then it takes no stream.
//!
//! Streams are TCP with frames of our own, and not gRPC: a commit costs six frames over three nodes, and each took some
//! 20 µs of a core in HTTP/2 and for the tasks that it woke (ARCHITECTURE.md, "Ways not taken"). Here
//! whoever sends writes to the socket itself when nothing waits ([`outgoing`]), and whoever receives reads from it
//! ([`incoming`]), so that a frame wakes one thread. The gRPC service of [`crate::cluster::admin`] is served on the
//! same port: what begins as a stream does cannot be HTTP. Where there are certificates all of it is encrypted, and only
//! nodes are heard ([`link`]).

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
use cairn_kv::seam::{BoxFuture, Channel, NodeId, Transport};
use futures_util::future::{select_all, try_join, try_join_all};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::transport::{Endpoint, Server, Uri};

use crate::cluster::admin::AdminServer;
use crate::error::reason;
use crate::tls::{Purpose, Stream};
use crate::unauthenticated::{SocketPool, SocketSlot};
use incoming::Incoming;
pub use link::Links;
use link::Outlet;
use outgoing::Outgoing;
use wire::Hello;
pub use wire::take_frame;

/// Largest frame.
const MAX_FRAME_BYTES: usize = 16 << 20;

/// Bytes that wait in each queue; what comes on top is dropped.
const QUEUE_BYTES: usize = 64 << 20;

/// A machine that does not answer is dialed anew after this.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the beginning of a connection may take first, and at most; see [`patience`].
const PATIENCE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));

/// Shortest and longest pause between attempts to reach a peer.
const RETRY: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(250));

/// A stream is probed this often, and given up when no answer comes until the next time: TCP alone would repeat what
/// a cut link has swallowed ever more seldom, and be late when the link is whole again.
const PROBE: Duration = Duration::from_millis(300);

/// Who asks for no sign of life for so long is gone; and so is who gives none on a connection for administration, where
/// nobody repeats what was under way.
const SILENCE: Duration = Duration::from_secs(5);

/// Requests under way may delay the transport's end this long.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Sockets that wait for the gRPC server to take them.
const SOCKETS: usize = 16;

/// Who a node is to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Me {
    /// Its cluster.
    pub cluster: [u8; 16],
    /// Its number there.
    pub node: NodeId,
}

/// The streams to and from the other nodes. Ends with [`TcpTransport::stop`].
pub struct TcpTransport {
    shared: Arc<Shared>,
    /// The listener's task, and that of the gRPC server.
    servers: Mutex<Vec<JoinHandle<()>>>,
    stopping: watch::Sender<bool>,
}

/// What the transport and the streams to it share.
struct Shared {
    /// Where its tasks run: they must not wait behind what a node does else.
    handle: Handle,
    me: OnceLock<Me>,
    links: Links,
    /// Where others reach this node.
    address: String,
    incoming: [Incoming; Channel::ALL.len()],
    /// None: the transport has ended.
    peers: Mutex<Option<BTreeMap<NodeId, Peer>>>,
    /// A peer came, or moved to another address.
    met: Notify,
}

struct Peer {
    address: String,
    /// When this node was told of it last, or greeted by it.
    since: Instant,
    streams: Arc<Streams>,
    task: JoinHandle<()>,
}

/// The streams to a peer.
#[derive(Default)]
struct Streams {
    channels: [Outgoing; Channel::ALL.len()],
    /// The peer has taken all of them.
    are_connected: AtomicBool,
}

impl TcpTransport {
    /// Listens on `listener`, which others reach at `address`; there the node answers as `admin` too. All of its tasks
    /// run on the present runtime.
    pub fn listen(
        listener: TcpListener,
        address: String,
        links: Links,
        admin: Option<AdminServer>,
    ) -> Arc<TcpTransport> {
        let shared = Arc::new(Shared {
            handle: Handle::current(),
            me: OnceLock::new(),
            links,
            address,
            incoming: Default::default(),
            peers: Mutex::new(Some(BTreeMap::new())),
            met: Notify::new(),
        });
        let (stopping, stop) = watch::channel(false);
        let (for_admin, sockets) = mpsc::channel(SOCKETS);
        let mut servers =
            vec![shared.handle.spawn(listen(Arc::clone(&shared), listener, for_admin, stop.clone()))];
        if let Some(admin) = admin {
            let mut server = Server::builder()
                .http2_keepalive_interval(Some(PROBE))
                .http2_keepalive_timeout(Some(SILENCE));
            let serve = server
                .add_service(admin)
                .serve_with_incoming_shutdown(ReceiverStream::new(sockets), stopped(stop));
            servers.push(shared.handle.spawn(async move {
                if let Err(error) = serve.await {
                    tracing::error!(%error, "the service for administration has ended");
                }
            }));
        }
        Arc::new(TcpTransport { shared, servers: Mutex::new(servers), stopping })
    }

    /// Says who this node is. Once, and before it is told of peers.
    pub fn identify(&self, me: Me) {
        assert_eq!(*self.shared.me.get_or_init(|| me), me, "a node does not become another one");
    }

    /// Sends to `node` at `address` (`HOST:PORT`) from now on, however often the stream breaks.
    pub fn connect(&self, node: NodeId, address: &str) {
        let me = *self.shared.me.get().expect("who knows of peers knows who it is");
        self.shared.connect(me, node, address);
    }

    /// Sends nothing more to `node`, unless it comes again. Where it has come just now, it is still to be answered:
    /// then this does nothing.
    pub fn forget(&self, node: NodeId) {
        let mut peers = self.shared.peers.lock();
        let Some(peers) = peers.as_mut() else { return };
        if peers.get(&node).is_some_and(|peer| peer.since.elapsed() > SILENCE)
            && let Some(peer) = peers.remove(&node)
        {
            peer.task.abort();
        }
    }

    /// The peers, where they are, and whether they are reached now.
    pub fn peers(&self) -> Vec<(NodeId, String, bool)> {
        let peers = self.shared.peers.lock();
        let peer = |(node, peer): (&NodeId, &Peer)| {
            (*node, peer.address.clone(), peer.streams.are_connected.load(Ordering::Relaxed))
        };
        peers.iter().flatten().map(peer).collect()
    }

    /// Completes when a peer has come, or has moved, since the last time.
    pub async fn met(&self) {
        self.shared.met.notified().await;
    }

    /// Sends and receives no more.
    pub async fn stop(&self) {
        for (_, peer) in self.shared.peers.lock().take().into_iter().flatten() {
            peer.task.abort();
        }
        self.stopping.send_replace(true);
        self.shared.incoming.iter().for_each(Incoming::end);
        let servers = std::mem::take(&mut *self.servers.lock());
        for mut server in servers {
            if timeout(STOP_TIMEOUT, &mut server).await.is_err() {
                server.abort();
            }
        }
    }
}

impl Shared {
    fn connect(&self, me: Me, node: NodeId, address: &str) {
        let mut peers = self.peers.lock();
        let Some(peers) = peers.as_mut().filter(|_| node != me.node) else { return };
        let since = Instant::now();
        if let Some(peer) = peers.get_mut(&node).filter(|peer| peer.address == address) {
            peer.since = since;
            return;
        }
        let (address, streams) = (address.to_owned(), Arc::new(Streams::default()));
        let hello = Hello::new(me, node, &self.address);
        let task = self.handle.spawn(keep_connected(
            self.links.clone(),
            hello,
            address.clone(),
            Arc::clone(&streams),
        ));
        if let Some(before) = peers.insert(node, Peer { address, since, streams, task }) {
            before.task.abort();
        }
        self.met.notify_one();
    }

    /// Where goes what comes on a stream, if it means this node and a channel that it knows; else why it is not taken.
    /// None: it is for signs of life.
    fn takes(&self, hello: &Hello) -> Result<(Me, Option<&Incoming>), String> {
        let Some(me) = self.me.get() else {
            return Err("this node does not know yet who it is".into());
        };
        if hello.cluster[..] != me.cluster {
            let mine = u128::from_be_bytes(me.cluster);
            return Err(format!("this is a node of cluster {mine:032x}"));
        }
        if hello.to != me.node {
            return Err(format!("this is node {}, not {}", me.node, hello.to));
        }
        if hello.is_for_probes() {
            return Ok((*me, None));
        }
        let incoming = self.incoming.get(hello.channel as usize);
        Ok((*me, Some(incoming.ok_or("this node does not know that channel")?)))
    }

    /// Takes a peer's stream, and dials back. One for signs of life is given back.
    async fn receive(&self, mut socket: Stream) -> io::Result<Option<Stream>> {
        let hello = wire::read_hello(&mut socket).await?;
        let taken = self.takes(&hello);
        wire::write_answer(&mut socket, taken.as_ref().err()).await?;
        let Ok((me, incoming)) = taken else { return Ok(None) };
        self.connect(me, hello.from, &hello.address);
        match incoming {
            Some(incoming) => incoming.add(hello.from, socket).map(|()| None),
            None => Ok(Some(socket)),
        }
    }
}

impl Transport for TcpTransport {
    fn send(&self, to: NodeId, channel: Channel, frame: Bytes) {
        let streams = {
            let peers = self.shared.peers.lock();
            let Some(peer) = peers.as_ref().and_then(|peers| peers.get(&to)) else { return };
            Arc::clone(&peer.streams)
        };
        streams.channels[channel as usize].send(frame);
    }

    fn receive(&self, channel: Channel) -> BoxFuture<'_, (NodeId, Bytes)> {
        Box::pin(self.shared.incoming[channel as usize].next())
    }
}

/// How long the beginning of a connection may take first, and at most: the other side may be busy, or far away. With
/// certificates it takes more round trips, and both sides compute.
fn patience(links: &Links) -> (Duration, Duration) {
    let (first, most) = PATIENCE;
    if links.0.is_some() { (first * 2, most * 2) } else { (first, most) }
}

/// Takes what comes to the port, until the transport ends.
async fn listen(
    shared: Arc<Shared>,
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
                streams.spawn(sort(Arc::clone(&shared), socket, slot, for_admin.clone()));
            }
            Err(error) => {
                // Out of files, most likely: it passes.
                tracing::warn!(%error, "a connection of another node is not accepted");
                sleep(RETRY.0).await;
            }
        }
    }
}

/// A peer's stream, or somebody who speaks gRPC?
async fn sort(
    shared: Arc<Shared>,
    socket: TcpStream,
    slot: SocketSlot,
    for_admin: mpsc::Sender<io::Result<Stream>>,
) {
    // Without it answers wait for acknowledgements. Nothing else depends on it.
    let _ = socket.set_nodelay(true);
    let (_, patience) = patience(&shared.links);
    let handshake = async {
        match timeout(patience, shared.links.accept(socket)).await?? {
            (socket, Purpose::Frames) => timeout(patience, shared.receive(socket)).await?,
            (socket, Purpose::Administration) => {
                // An error: there is no such service, or it has ended.
                drop(for_admin.send(Ok(socket)).await);
                io::Result::Ok(None)
            }
        }
    };
    match slot.run(handshake).await {
        // The peer reports the end of its probe stream.
        Some(Ok(Some(socket))) => drop(wire::answer_probes(socket).await),
        Some(Ok(None)) | None => {}
        Some(Err(error)) => tracing::debug!(%error, "rejected an RPC connection"),
    }
}

/// Keeps the streams to a peer.
async fn keep_connected(links: Links, hello: Hello, address: String, streams: Arc<Streams>) {
    let node = hello.to;
    let (mut patience, most) = patience(&links);
    let mut pause = RETRY.0;
    let mut complained = false;
    loop {
        let error = match timeout(patience, open(&links, &hello, &address)).await {
            Ok(Ok(opened)) => {
                tracing::debug!(node, address, "streams to a node");
                let began = Instant::now();
                let error = deliver(opened, &streams).await;
                if began.elapsed() > RETRY.1 * 2 {
                    (pause, complained) = (RETRY.0, false);
                }
                error
            }
            Ok(Err(error)) => error,
            // To begin anew with as little patience would only give it more to do.
            Err(_) => {
                patience = (patience * 2).min(most);
                io::Error::new(io::ErrorKind::TimedOut, "no answer")
            }
        };
        let error = reason(&error);
        streams.are_connected.store(false, Ordering::Relaxed);
        streams.channels.iter().for_each(Outgoing::disconnect);
        if !complained {
            tracing::info!(node, address, %error, "no stream to a node");
            complained = true;
        }
        sleep(pause).await;
        pause = (pause * 2).min(RETRY.1);
    }
}

/// Opens the stream for signs of life, and that of each channel.
async fn open(links: &Links, hello: &Hello, address: &str) -> io::Result<(Stream, Vec<Stream>)> {
    let each = Channel::ALL.map(|channel| wire::connect(links, address, hello.on(channel)));
    try_join(wire::connect(links, address, hello.for_probes()), try_join_all(each)).await
}

/// Sends until a stream breaks; why it did.
async fn deliver((probed, sockets): (Stream, Vec<Stream>), streams: &Streams) -> io::Error {
    let sockets = sockets.into_iter().map(Outlet::new);
    let connect = |(stream, outlet): (&'_ Outgoing, Outlet)| {
        let socket = Arc::clone(outlet.socket());
        stream.connect(outlet);
        socket
    };
    let sockets: Vec<_> = streams.channels.iter().zip(sockets).map(connect).collect();
    streams.are_connected.store(true, Ordering::Relaxed);
    let writing = streams.channels.iter().zip(&sockets);
    let writing = writing.map(|(stream, socket)| Box::pin(stream.write_what_waits(socket)));
    tokio::select! {
        biased;
        error = wire::probe(probed) => error,
        (error, ..) = select_all(writing) => error,
    }
}

/// A connection to the service for administration of a node.
pub(crate) async fn dial(links: &Links, address: &str) -> Result<tonic::transport::Channel, Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|_| Status::invalid_argument(format!("{address} is not an address: HOST:PORT is expected")))?
        .connect_timeout(patience(links).1)
        .http2_keep_alive_interval(PROBE)
        .keep_alive_timeout(SILENCE)
        .keep_alive_while_idle(true);
    let (links, address) = (links.clone(), address.to_owned());
    let connector = tower::service_fn(move |_: Uri| {
        let (links, address) = (links.clone(), address.clone());
        async move { links.connect(&address, Purpose::Administration).await.map(TokioIo::new) }
    });
    endpoint.connect_with_connector(connector).await.map_err(|error| Status::unavailable(innermost(&error)))
}

/// The innermost cause, which says what the operating system said.
fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.downcast_ref::<io::Error>().map_or_else(|| error.to_string(), |error| reason(error).into_owned())
}

/// Completes when the transport ends.
async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error: the transport is gone.
    let _ = stop.wait_for(|stop| *stop).await;
}
