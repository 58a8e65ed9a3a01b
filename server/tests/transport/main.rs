//! Tests the contract of `Transport` on both the simulated network and TCP, and the connection
//! handling of the TCP transport.

mod revocation;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{Channel, NodeId, Runtime, Transport};
use cairn_kv::sim::{Env, SimNetwork};
use cairn_server::node::env::PeerTransport;
use cairn_server::tls::{Keyring, create, provider};
use cairn_server::transport::{NodeConnector, NodeIdentity, TcpTransport};
use cairn_txn::cluster_version::VersionRange;
use futures_util::future::{Either, select};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

type SleepFuture = Pin<Box<dyn Future<Output = ()>>>;

const CLUSTER: [u8; 16] = [7; 16];

/// Resends `frame` until a copy arrives, and returns it with its sender. A transport may drop
/// frames, so delivery is guaranteed only with retries.
async fn send_until_received(
    from: &dyn Transport,
    to: (NodeId, &dyn Transport),
    channel: Channel,
    frame: Bytes,
    sleep: &dyn Fn(u64) -> SleepFuture,
) -> (NodeId, Bytes) {
    send_ignoring_earlier(&[], from, to, channel, frame, sleep).await
}

/// Like [`send_until_received`], but skips late copies of the `earlier` frames on the channel.
async fn send_ignoring_earlier(
    earlier: &[Bytes],
    from: &dyn Transport,
    to: (NodeId, &dyn Transport),
    channel: Channel,
    frame: Bytes,
    sleep: &dyn Fn(u64) -> SleepFuture,
) -> (NodeId, Bytes) {
    for _ in 0..500 {
        from.send(to.0, channel, frame.clone());
        while let Either::Left((received, _)) = select(to.1.receive(channel), sleep(20)).await {
            if !earlier.contains(&received.1) {
                return received;
            }
        }
    }
    panic!("no frame arrived");
}

async fn check_contract(
    one: Arc<dyn Transport>,
    two: Arc<dyn Transport>,
    sleep: &dyn Fn(u64) -> SleepFuture,
) {
    // Each channel delivers in both directions and reports the sender's id.
    let small = |channel: Channel| Bytes::from(vec![channel as u8; 10]);
    for channel in Channel::ALL {
        let frame = small(channel);
        let forward = send_until_received(&*one, (2, &*two), channel, frame.clone(), sleep).await;
        assert_eq!(forward, (1, frame.clone()));
        let back = send_until_received(&*two, (1, &*one), channel, frame.clone(), sleep).await;
        assert_eq!(back, (2, frame));
    }
    // Large frames, and empty ones.
    let mut earlier = vec![small(Channel::Raft)];
    for size in [5 << 20, 0] {
        let frame = Bytes::from(vec![9; size]);
        let forward =
            send_ignoring_earlier(&earlier, &*one, (2, &*two), Channel::Raft, frame.clone(), sleep).await;
        assert!(forward.1 == frame);
        earlier.push(frame);
        // Extra copies of the frame must not arrive on another channel.
        while let Either::Left(_) = select(two.receive(Channel::Raft), sleep(300)).await {}
        while let Either::Left(((_, copy), _)) = select(two.receive(Channel::Request), sleep(50)).await {
            assert!(copy == small(Channel::Request));
        }
    }
    // Sending to an unknown node has no effect.
    one.send(77, Channel::Raft, Bytes::from_static(b"lost"));
    // Dropping a pending `receive` loses no frame.
    let abandoned = select(two.receive(Channel::Request), sleep(1)).await;
    assert!(matches!(abandoned, Either::Right(_)));
    drop(abandoned);
    let frame = Bytes::from_static(b"kept");
    assert_eq!(
        send_until_received(&*one, (2, &*two), Channel::Request, frame.clone(), sleep).await,
        (1, frame)
    );
}

#[test]
fn simulated_network_meets_the_contract() {
    for seed in 0..10 {
        let outside = Env::new(seed);
        let (one, two) = (outside.add_machine(), outside.add_machine());
        let network = SimNetwork::new(&outside);
        let runtime = outside.executor.runtime();
        let sleep = |ms| -> SleepFuture { runtime.sleep(Duration::from_millis(ms)) };
        outside.block_on(check_contract(network.endpoint(1, &one), network.endpoint(2, &two), &sleep));
    }
}

fn sleep(ms: u64) -> SleepFuture {
    Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
}

/// Timeout for events that must happen. It is generous, for slow machines.
const TIMEOUT: Duration = Duration::from_secs(20);

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            sleep(5).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll).await.expect(description);
}

/// Returns whether the transport has a reachable peer.
fn has_reachable_peer(transport: &TcpTransport) -> bool {
    transport.peers().iter().any(|(_, _, is_reached)| *is_reached)
}

async fn listener() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

fn identity(node: NodeId) -> NodeIdentity {
    NodeIdentity { cluster: CLUSTER, node }
}

fn start(me: NodeIdentity, listener: TcpListener) -> Arc<TcpTransport> {
    start_with(me, listener, NodeConnector::default())
}

fn start_with(me: NodeIdentity, listener: TcpListener, links: NodeConnector) -> Arc<TcpTransport> {
    let address = listener.local_addr().unwrap().to_string();
    let transport = TcpTransport::listen(listener, address, links, None);
    transport.set_identity(me);
    transport
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_meets_the_contract() {
    let ((first, first_address), (second, second_address)) = (listener().await, listener().await);
    let (one, two) = (start(identity(1), first), start(identity(2), second));
    one.connect(2, &second_address);
    two.connect(1, &first_address);
    check_contract(Arc::clone(&one) as _, Arc::clone(&two) as _, &sleep).await;
    one.stop().await;
    two.stop().await;
}

/// TLS satisfies the same contract. A client certificate is rejected even though it comes from the
/// same authority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_meets_the_contract_and_accepts_only_nodes() {
    let root = tempfile::tempdir().unwrap();
    let certs_dir = root.path();
    create::authority(certs_dir).unwrap();
    create::node(certs_dir, &[]).unwrap();
    create::client(certs_dir, "ann").unwrap();
    let links = NodeConnector(Some(Arc::new(Keyring::load(certs_dir).unwrap())));
    let ((first, first_address), (second, second_address)) = (listener().await, listener().await);
    let (one, two) = (start_with(identity(1), first, links.clone()), start_with(identity(2), second, links));
    one.connect(2, &second_address);
    two.connect(1, &first_address);
    check_contract(Arc::clone(&one) as _, Arc::clone(&two) as _, &sleep).await;

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certs_dir.join("ca.crt")).unwrap()).unwrap();
    let config = |name_prefix: &str| {
        let config = ClientConfig::builder_with_provider(provider());
        let certificate =
            CertificateDer::from_pem_file(certs_dir.join(format!("{name_prefix}.crt"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(certs_dir.join(format!("{name_prefix}.key"))).unwrap();
        let config =
            config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots.clone());
        let mut config = config.with_client_auth_cert(vec![certificate], key).unwrap();
        config.alpn_protocols = vec![b"cairn".to_vec()];
        TlsConnector::from(Arc::new(config))
    };
    for (name_prefix, is_accepted) in [("node", true), ("client.ann", false)] {
        let socket = TcpStream::connect(&second_address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let mut stream = config(name_prefix).connect(name, socket).await.unwrap();
        let _ = stream.write_all(b"\xCAirn\x63").await;
        // An accepted node receives an error about its protocol version.
        let response = stream.read_u16_le().await;
        assert_eq!(response.is_ok_and(|length| length > 0), is_accepted, "{name_prefix}");
    }
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_connection_is_reopened() {
    let address = format!("127.0.0.1:{}", cairn_server::cli::launcher::free_port());
    let one = start(identity(1), listener().await.0);
    let two = start(identity(2), TcpListener::bind(&address).await.unwrap());
    one.connect(2, &address);
    let frame = Bytes::from_static(b"x");
    send_until_received(&*one, (2, &*two), Channel::Raft, frame.clone(), &sleep).await;
    two.stop().await;
    drop(two);
    for _ in 0..20 {
        one.send(2, Channel::Raft, Bytes::from_static(b"to nobody"));
        sleep(5).await;
    }
    let two = start(identity(2), TcpListener::bind(&address).await.unwrap());
    send_until_received(&*one, (2, &*two), Channel::Raft, frame, &sleep).await;
    two.stop().await;
    one.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_to_wrong_cluster_or_node_is_rejected() {
    let (listening, address) = listener().await;
    let two = start(identity(2), listening);
    let other_cluster = NodeIdentity { cluster: [8; 16], node: 1 };
    for (me, node) in [(other_cluster, 2), (identity(1), 3)] {
        let one = start(me, listener().await.0);
        one.connect(node, &address);
        for _ in 0..20 {
            one.send(node, Channel::Raft, Bytes::from_static(b"x"));
            sleep(10).await;
        }
        assert!(matches!(select(two.receive(Channel::Raft), sleep(10)).await, Either::Right(_)));
        one.stop().await;
    }
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_without_a_common_cluster_version_is_cut_off() {
    let (listening, address) = listener().await;
    let (old, new) = (start(identity(1), listener().await.0), start(identity(2), listening));
    old.set_versions(VersionRange { min: 6, max: 7 });
    new.set_versions(VersionRange { min: 7, max: 8 });
    old.connect(2, &address);
    let frame = Bytes::from_static(b"x");
    send_until_received(&*old, (2, &*new), Channel::Raft, frame.clone(), &sleep).await;
    new.set_versions(VersionRange { min: 8, max: 8 });
    for _ in 0..30 {
        old.send(2, Channel::Raft, frame.clone());
        assert!(matches!(select(new.receive(Channel::Raft), sleep(10)).await, Either::Right(_)));
    }
    old.set_versions(VersionRange { min: 7, max: 8 });
    send_until_received(&*old, (2, &*new), Channel::Raft, frame, &sleep).await;
    old.stop().await;
    new.stop().await;
}

/// A peer that was just added must stay known for long enough to receive a response.
#[tokio::test]
async fn recently_added_peer_is_not_forgotten() {
    let one = start(identity(1), listener().await.0);
    one.connect(2, "127.0.0.1:1");
    one.remove_peer(2);
    assert_eq!(one.peers().len(), 1);
    one.stop().await;
}

/// Connections with an invalid or incomplete handshake are closed, and do not affect other
/// connections.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_handshakes_are_rejected() {
    let ((first, _), (second, address)) = (listener().await, listener().await);
    let (one, two) = (start(identity(1), first), start(identity(2), second));
    let handshakes: [&[u8]; 6] = [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\xCAirn",
        b"\xCAirn\x02\xff\xff and nothing more",
        b"\xCAirn\x02\x03\x00\xff\xff\xff",
        b"\xCAirn\x63\x00\x00",
    ];
    let mut sockets = Vec::new();
    for handshake in handshakes {
        let mut socket = TcpStream::connect(&address).await.unwrap();
        socket.write_all(handshake).await.unwrap();
        sockets.push(socket);
    }
    one.connect(2, &address);
    let frame = Bytes::from_static(b"x");
    send_until_received(&*one, (2, &*two), Channel::Raft, frame, &sleep).await;
    for mut socket in sockets {
        let closed = tokio::time::timeout(Duration::from_secs(10), socket.read_to_end(&mut Vec::new())).await;
        // A connection reset also counts as closed. It means that the node did not read everything
        // sent.
        drop(closed.expect("connection is closed in time"));
    }
    one.stop().await;
    two.stop().await;
}

/// A peer that accepts connections but does not respond to pings is marked unreachable and dialed
/// again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_peer_is_disconnected_and_redialed() {
    let (peer, address) = listener().await;
    let one = start(identity(1), listener().await.0);
    one.connect(2, &address);
    let (report, mut unanswered) = tokio::sync::mpsc::unbounded_channel();
    let acceptor = tokio::spawn(async move {
        while let Ok((mut socket, _)) = peer.accept().await {
            let report = report.clone();
            tokio::spawn(async move {
                // Read the magic number and version, then the sender's identity.
                socket.read_exact(&mut [0; 5]).await?;
                let length = socket.read_u16_le().await?;
                socket.read_exact(&mut vec![0; length.into()]).await?;
                socket.write_all(&[0, 0]).await?;
                // The test sends no frames, so any further bytes are pings.
                let mut pings = Vec::new();
                socket.read_to_end(&mut pings).await?;
                if !pings.is_empty() {
                    let _ = report.send(pings.len());
                }
                std::io::Result::Ok(())
            });
        }
    });
    for _ in 0..2 {
        wait_until("peer is reachable", || has_reachable_peer(&one)).await;
        let pings = tokio::time::timeout(TIMEOUT, unanswered.recv()).await.expect("connection is dropped");
        let expected = if cfg!(target_os = "linux") { 8 } else { 1 };
        assert_eq!(pings, Some(expected), "the peer counts as busy while its kernel acknowledges pings");
        wait_until("peer is unreachable", || !has_reachable_peer(&one)).await;
    }
    acceptor.abort();
    one.stop().await;
}

/// The handshake timeout grows with each attempt, so a busy peer is eventually reached.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_peer_becomes_reachable() {
    let (peer, address) = listener().await;
    let one = start(identity(1), listener().await.0);
    one.connect(2, &address);
    let responder = tokio::spawn(async move {
        while let Ok((mut socket, _)) = peer.accept().await {
            tokio::spawn(async move {
                socket.read_exact(&mut [0; 8]).await?;
                tokio::time::sleep(Duration::from_millis(600)).await;
                socket.write_all(&[0, 0]).await?;
                socket.read_to_end(&mut Vec::new()).await
            });
        }
    });
    wait_until("peer is reachable", || has_reachable_peer(&one)).await;
    responder.abort();
    one.stop().await;
}

/// A peer stays reachable while it consumes no frames because its store is not open yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_is_reachable_before_its_store_opens() {
    let ((first, _), (second, address)) = (listener().await, listener().await);
    let (one, two) = (start(identity(1), first), start(identity(2), second));
    one.connect(2, &address);
    wait_until("both peers are reachable", || has_reachable_peer(&one) && has_reachable_peer(&two)).await;
    for _ in 0..75 {
        assert!(has_reachable_peer(&one) && has_reachable_peer(&two));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    one.stop().await;
    two.stop().await;
}
