//! Accepting connections.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use cairn_sql::session::ClientInfo;
use cairn_sql::{SqlError, SqlState};
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::backend::{Backend, Connect};
use super::door::{Door, refuse};
use super::notice_relay::NoticeRelay;
use super::output::Output;
use super::reader::{Budget, Reader};
use super::registry::{Handle, Phase, Registration, Registry};
use super::startup::{self, Hello};
use super::thread::Threads;
use super::{Connection, Ending};
use crate::tls::Detached;
use crate::unauthenticated::{SocketPool, SocketSlot};

/// For all that comes before a session, as PostgreSQL's `authentication_timeout`.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a client that does not read may delay its connection's end.
pub(super) const FAREWELL_TIMEOUT: Duration = Duration::from_secs(1);

/// How long statements may take to notice that the node ends.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A silent peer is asked for a sign of life after this time, then again, and given up after three.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// Serves SQL clients on an address.
pub struct Listener<C> {
    sql: C,
    registry: Arc<Registry>,
    budget: Arc<Budget>,
    door: Door,
    threads: Threads,
}

impl<C: Connect + Clone> Listener<C> {
    /// A listener whose sessions come from `sql`.
    pub fn new(sql: C, registry: Arc<Registry>, budget: Arc<Budget>, door: Door) -> Listener<C> {
        Listener { sql, registry, budget, door, threads: Threads::default() }
    }

    /// Accepts until `stop`, then ends the connections: sessions outside a transaction at once, the
    /// others within `drain`.
    pub async fn serve(self, listener: TcpListener, stop: oneshot::Receiver<Duration>) {
        let mut connections = JoinSet::new();
        let mut pool = SocketPool::for_sql(self.registry.limit());
        let registry = Arc::clone(&self.registry);
        let shared = Arc::new(self);
        let mut stop = std::pin::pin!(stop);
        let drain = loop {
            tokio::select! {
                biased;
                drain = &mut stop => break drain.unwrap_or_default(),
                Some(_) = connections.join_next(), if !connections.is_empty() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, peer)) => {
                        let slot = pool.admit(peer.ip()).await;
                        connections.spawn(Arc::clone(&shared).connection(stream, peer, slot));
                    }
                    // Out of file descriptors, mostly: those in use will come free.
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        sleep(Duration::from_millis(100)).await;
                    }
                },
            }
        };
        drop(listener);
        registry.enter(Phase::Draining);
        if timeout(drain, all(&mut connections)).await.is_ok() {
            return;
        }
        tracing::info!(sessions = registry.count(), "ending transactions that are still open");
        registry.enter(Phase::Killed);
        if timeout(KILL_TIMEOUT, all(&mut connections)).await.is_err() {
            tracing::warn!(sessions = registry.count(), "sessions did not end in time: dropped");
        }
    }

    /// Authenticates a client, then serves its session on a new thread. Until it has a session, a
    /// client costs one file descriptor and can be evicted.
    async fn connection(self: Arc<Self>, stream: TcpStream, peer: SocketAddr, slot: SocketSlot) {
        if let Err(error) = tune(&stream) {
            tracing::debug!(%error, "cannot set socket options");
        }
        let login = Box::pin(self.door.let_in(stream, peer, &self.sql, &self.registry));
        let (stream, hello, registration) = match slot.run(timeout(STARTUP_TIMEOUT, login)).await {
            Some(Ok(Some(admitted))) => admitted,
            Some(Ok(None)) | None => return,
            Some(Err(_)) => return tracing::debug!(%peer, "authentication timed out"),
        };
        let session = stream.detach().map(|stream| Box::pin(self.session(stream, hello, registration)));
        match session.and_then(|session| self.threads.start(session)) {
            Ok(ended) => ended.await,
            Err(error) => tracing::warn!(%peer, %error, "cannot start a session thread"),
        }
    }

    fn session(
        &self,
        stream: Detached,
        hello: Hello,
        registration: Registration,
    ) -> impl Future<Output = ()> + Send + use<C> {
        let (sql, budget) = (self.sql.clone(), Arc::clone(&self.budget));
        async move {
            let stream = match stream.attach() {
                Ok(stream) => stream,
                Err(error) => return tracing::warn!(%error, "cannot move a socket to its session thread"),
            };
            let handle = registration.handle();
            let session = match sql.connect(handle.id(), ClientInfo::clone(&hello.client)) {
                Ok(session) => session,
                Err(error) => return refuse(stream, &error).await,
            };
            // Whether it is encrypted or not, so that there is one copy of what serves it.
            let (read, write) = tokio::io::split(stream);
            serve(session, hello, Reader::new(read, budget), write, handle).await;
        }
    }
}

/// Serves a session to its end.
async fn serve<B, R, W>(mut session: B, hello: Hello, reader: Reader<R>, write: W, handle: &Arc<Handle>)
where
    B: Backend,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send + 'static,
{
    let relay = NoticeRelay::new(write);
    session.observe_notices(relay.clone());
    let relay_task = tokio::spawn(Arc::clone(&relay).run());
    let mut output = Output::new(relay, Arc::clone(handle));
    startup::welcome(&mut output, &hello, handle, &session);
    let mut connection = Connection::new(session, reader, output, Arc::clone(handle));
    // A broken assertion in one session must not take the others along.
    let ending = AssertUnwindSafe(connection.serve()).catch_unwind().await;
    relay_task.abort();
    let Connection { mut session, mut output, reader, .. } = connection;
    let ending = match ending {
        Ok(ending) => ending,
        Err(_) => {
            tracing::error!(session = handle.id(), "a session panicked: its connection ends");
            // The last message may be half written.
            output.clear();
            // The session is told that it ends, as far as it still can listen.
            let close = AssertUnwindSafe(session.close()).catch_unwind();
            let _ = timeout(FAREWELL_TIMEOUT, close).await;
            Ending::Fatal(SqlError::new(SqlState::INTERNAL, "internal error: this session has failed"))
        }
    };
    // After a panic, even dropping a session may fail.
    let _ = std::panic::catch_unwind(AssertUnwindSafe(|| drop(session)));
    if let Ending::Fatal(error) = ending {
        output.error("FATAL", &error, "");
    }
    let _ = timeout(FAREWELL_TIMEOUT, async {
        let _ = output.send().await;
        output.shutdown().await;
    })
    .await;
    drop(reader);
}

/// Waits until all connections have ended.
async fn all(connections: &mut JoinSet<()>) {
    while connections.join_next().await.is_some() {}
}

/// Small answers go out at once, and a peer that vanished without a word is found out.
fn tune(stream: &TcpStream) -> io::Result<()> {
    use rustix::net::sockopt;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepcnt(stream, 3)?;
    Ok(())
}
