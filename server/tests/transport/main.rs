//! What every transport promises, on both of them.

#[path = "../node/port.rs"]
mod port;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::seam::{Channel, NodeId, Runtime, Transport};
use cairn_kv::sim::{Env, SimNetwork};
use cairn_server::tls::{Keyring, create, provider};
use cairn_server::transport::{Links, Me, TcpTransport};
use futures_util::future::{Either, select};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

type Pause = Pin<Box<dyn Future<Output = ()>>>;

const CLUSTER: [u8; 16] = [7; 16];

/// Whatever is promised of delivery is promised of frames that are sent again until one arrives.
async fn until_received(
    from: &dyn Transport,
    to: (NodeId, &dyn Transport),
    channel: Channel,
    frame: Bytes,
    sleep: &dyn Fn(u64) -> Pause,
) -> (NodeId, Bytes) {
    received_behind(&[], from, to, channel, frame, sleep).await
}

/// The same where copies may still come of `earlier` frames of that channel.
async fn received_behind(
    earlier: &[Bytes],
    from: &dyn Transport,
    to: (NodeId, &dyn Transport),
    channel: Channel,
    frame: Bytes,
    sleep: &dyn Fn(u64) -> Pause,
) -> (NodeId, Bytes) {
    for _ in 0..500 {
        from.send(to.0, channel, frame.clone());
        while let Either::Left((received, _)) = select(to.1.receive(channel), sleep(20)).await {
            if !earlier.contains(&received.1) {
                return received;
            }
        }
    }
    panic!("nothing arrives");
}

async fn contract(one: Arc<dyn Transport>, two: Arc<dyn Transport>, sleep: &dyn Fn(u64) -> Pause) {
    // Each channel by itself, with the sender's number, both ways.
    let small = |channel: Channel| Bytes::from(vec![channel as u8; 10]);
    for channel in Channel::ALL {
        let frame = small(channel);
        let there = until_received(&*one, (2, &*two), channel, frame.clone(), sleep).await;
        assert_eq!(there, (1, frame.clone()));
        let back = until_received(&*two, (1, &*one), channel, frame.clone(), sleep).await;
        assert_eq!(back, (2, frame));
    }
    // Large frames, and empty ones.
    let mut earlier = vec![small(Channel::Raft)];
    for size in [5 << 20, 0] {
        let frame = Bytes::from(vec![9; size]);
        let there = received_behind(&earlier, &*one, (2, &*two), Channel::Raft, frame.clone(), sleep).await;
        assert!(there.1 == frame);
        earlier.push(frame);
        // What else was sent of it does not come on another channel.
        while let Either::Left(_) = select(two.receive(Channel::Raft), sleep(300)).await {}
        while let Either::Left(((_, copy), _)) = select(two.receive(Channel::Request), sleep(50)).await {
            assert!(copy == small(Channel::Request));
        }
    }
    // To a node that does not exist: nothing happens.
    one.send(77, Channel::Raft, Bytes::from_static(b"lost"));
    // A receiver that gives up waiting loses nothing.
    let given_up = select(two.receive(Channel::Request), sleep(1)).await;
    assert!(matches!(given_up, Either::Right(_)));
    drop(given_up);
    let frame = Bytes::from_static(b"kept");
    assert_eq!(until_received(&*one, (2, &*two), Channel::Request, frame.clone(), sleep).await, (1, frame));
}

#[test]
fn the_simulated_network() {
    for seed in 0..10 {
        let outside = Env::new(seed);
        let (one, two) = (outside.beside(), outside.beside());
        let network = SimNetwork::new(&outside);
        let runtime = outside.executor.runtime();
        let sleep = |ms| -> Pause { runtime.sleep(Duration::from_millis(ms)) };
        outside.block_on(contract(network.endpoint(1, &one), network.endpoint(2, &two), &sleep));
    }
}

fn sleep(ms: u64) -> Pause {
    Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
}

/// For what must come about, however slow the machine is.
const PATIENCE: Duration = Duration::from_secs(20);

async fn until(what: &str, is_so: impl Fn() -> bool) {
    let comes = async {
        while !is_so() {
            sleep(5).await;
        }
    };
    tokio::time::timeout(PATIENCE, comes).await.expect(what);
}

/// Whether it has a peer, and reaches that.
fn is_reached(transport: &TcpTransport) -> bool {
    transport.peers().iter().any(|(_, _, is_reached)| *is_reached)
}

async fn listener() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

fn me(node: NodeId) -> Me {
    Me { cluster: CLUSTER, node }
}

fn start(me: Me, listener: TcpListener) -> Arc<TcpTransport> {
    start_with(me, listener, Links::default())
}

fn start_with(me: Me, listener: TcpListener, links: Links) -> Arc<TcpTransport> {
    let address = listener.local_addr().unwrap().to_string();
    let transport = TcpTransport::listen(listener, address, links, None);
    transport.identify(me);
    transport
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp() {
    let ((first, first_address), (second, second_address)) = (listener().await, listener().await);
    let (one, two) = (start(me(1), first), start(me(2), second));
    one.connect(2, &second_address);
    two.connect(1, &first_address);
    contract(Arc::clone(&one) as _, Arc::clone(&two) as _, &sleep).await;
    one.stop().await;
    two.stop().await;
}

/// Encrypted it keeps the same contract; and who is no node is not heard, though the authority knows it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_with_certificates() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path();
    create::authority(folder).unwrap();
    create::node(folder, &[]).unwrap();
    create::client(folder, "ann").unwrap();
    let links = Links(Some(Arc::new(Keyring::load(folder).unwrap())));
    let ((first, first_address), (second, second_address)) = (listener().await, listener().await);
    let (one, two) = (start_with(me(1), first, links.clone()), start_with(me(2), second, links));
    one.connect(2, &second_address);
    two.connect(1, &first_address);
    contract(Arc::clone(&one) as _, Arc::clone(&two) as _, &sleep).await;

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(folder.join("ca.crt")).unwrap()).unwrap();
    let config = |who: &str| {
        let config = ClientConfig::builder_with_provider(provider());
        let certificate = CertificateDer::from_pem_file(folder.join(format!("{who}.crt"))).unwrap();
        let key = PrivateKeyDer::from_pem_file(folder.join(format!("{who}.key"))).unwrap();
        let config =
            config.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots.clone());
        let mut config = config.with_client_auth_cert(vec![certificate], key).unwrap();
        config.alpn_protocols = vec![b"cairn".to_vec()];
        TlsConnector::from(Arc::new(config))
    };
    for (who, is_taken) in [("node", true), ("client.ann", false)] {
        let socket = TcpStream::connect(&second_address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        let mut stream = config(who).connect(name, socket).await.unwrap();
        let _ = stream.write_all(b"\xCAirn\x63").await;
        // A node is told that it speaks another version.
        let heard = stream.read_u16_le().await;
        assert_eq!(heard.is_ok_and(|length| length > 0), is_taken, "{who}");
    }
    one.stop().await;
    two.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_broke_is_opened_again() {
    let address = format!("127.0.0.1:{}", port::free_port());
    let one = start(me(1), listener().await.0);
    let two = start(me(2), TcpListener::bind(&address).await.unwrap());
    one.connect(2, &address);
    let frame = Bytes::from_static(b"x");
    until_received(&*one, (2, &*two), Channel::Raft, frame.clone(), &sleep).await;
    two.stop().await;
    drop(two);
    for _ in 0..20 {
        one.send(2, Channel::Raft, Bytes::from_static(b"to nobody"));
        sleep(5).await;
    }
    let two = start(me(2), TcpListener::bind(&address).await.unwrap());
    until_received(&*one, (2, &*two), Channel::Raft, frame, &sleep).await;
    two.stop().await;
    one.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_not_meant_refuses() {
    let (listening, address) = listener().await;
    let two = start(me(2), listening);
    let other_cluster = Me { cluster: [8; 16], node: 1 };
    for (me, node) in [(other_cluster, 2), (me(1), 3)] {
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

/// It is to be answered first.
#[tokio::test]
async fn who_has_come_just_now_is_not_forgotten() {
    let one = start(me(1), listener().await.0);
    one.connect(2, "127.0.0.1:1");
    one.forget(2);
    assert_eq!(one.peers().len(), 1);
    one.stop().await;
}

/// What is no stream of a node's, or does not go on as one, disturbs nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn strangers_are_not_taken() {
    let ((first, _), (second, address)) = (listener().await, listener().await);
    let (one, two) = (start(me(1), first), start(me(2), second));
    let greetings: [&[u8]; 6] = [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        b"\xCAirn",
        b"\xCAirn\x01\xff\xff and nothing more",
        b"\xCAirn\x01\x03\x00\xff\xff\xff",
        b"\xCAirn\x63\x00\x00",
    ];
    let mut strangers = Vec::new();
    for greeting in greetings {
        let mut stranger = TcpStream::connect(&address).await.unwrap();
        stranger.write_all(greeting).await.unwrap();
        strangers.push(stranger);
    }
    one.connect(2, &address);
    let frame = Bytes::from_static(b"x");
    until_received(&*one, (2, &*two), Channel::Raft, frame, &sleep).await;
    for mut stranger in strangers {
        let closed =
            tokio::time::timeout(Duration::from_secs(10), stranger.read_to_end(&mut Vec::new())).await;
        // Reset counts: what was sent was not read.
        drop(closed.expect("it is closed soon"));
    }
    one.stop().await;
    two.stop().await;
}

/// A peer that takes the streams and then gives no sign of life is not reached, and dialed again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_says_nothing_is_given_up() {
    let (peer, address) = listener().await;
    let one = start(me(1), listener().await.0);
    one.connect(2, &address);
    let (tell, mut unanswered) = tokio::sync::mpsc::unbounded_channel();
    let taking = tokio::spawn(async move {
        while let Ok((mut socket, _)) = peer.accept().await {
            let tell = tell.clone();
            tokio::spawn(async move {
                // Magic and version, then who it is.
                socket.read_exact(&mut [0; 5]).await?;
                let length = socket.read_u16_le().await?;
                socket.read_exact(&mut vec![0; length.into()]).await?;
                socket.write_all(&[0, 0]).await?;
                // No frames are sent: whatever comes asks for a sign of life.
                let mut asked = Vec::new();
                socket.read_to_end(&mut asked).await?;
                if !asked.is_empty() {
                    let _ = tell.send(asked.len());
                }
                std::io::Result::Ok(())
            });
        }
    });
    for _ in 0..2 {
        until("it is reached", || is_reached(&one)).await;
        let asked = tokio::time::timeout(PATIENCE, unanswered.recv()).await.expect("it is given up");
        assert_eq!(asked, Some(1), "by the first question that it does not answer");
        until("it is not reached", || !is_reached(&one)).await;
    }
    taking.abort();
    one.stop().await;
}

/// A peer that has much to do is given more time each time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_answers_late_is_reached() {
    let (peer, address) = listener().await;
    let one = start(me(1), listener().await.0);
    one.connect(2, &address);
    let answering = tokio::spawn(async move {
        while let Ok((mut socket, _)) = peer.accept().await {
            tokio::spawn(async move {
                socket.read_exact(&mut [0; 8]).await?;
                tokio::time::sleep(Duration::from_millis(600)).await;
                socket.write_all(&[0, 0]).await?;
                socket.read_to_end(&mut Vec::new()).await
            });
        }
    });
    until("it is reached", || is_reached(&one)).await;
    answering.abort();
    one.stop().await;
}

/// A peer that reads nothing yet, as its store is not open, is reached all the while.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_whose_store_is_not_open_is_reached() {
    let ((first, _), (second, address)) = (listener().await, listener().await);
    let (one, two) = (start(me(1), first), start(me(2), second));
    one.connect(2, &address);
    until("they reach one another", || is_reached(&one) && is_reached(&two)).await;
    for _ in 0..75 {
        assert!(is_reached(&one) && is_reached(&two));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    one.stop().await;
    two.stop().await;
}
