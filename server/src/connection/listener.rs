//! The SQL listener: accepts connections, runs the handshake, moves each session to its own thread,
//! and drains the sessions on shutdown.

use std::future::Future;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use cairn_sql::session::{ClientInfo, ResultSink};
use cairn_sql::{SqlError, SqlState};
use cairn_sql_catalog::settings::TcpOptions;
use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::backend::{Backend, SessionFactory};
use super::handshake::{Handshake, refuse};
use super::notice_relay::NoticeRelay;
use super::output::Output;
use super::reader::{MAX_BLOCKING_WAIT, MessageBudget, Reader};
use super::registry::{ConnectionHandle, Registration, SessionRegistry, ShutdownPhase};
use super::startup::{self, StartupParams};
use super::tcp::{self, ClientSocket};
use super::thread::ConnectionThreads;
use super::unauthenticated::{SocketPool, SocketSlot};
use super::{CloseReason, Connection};
use crate::tls::DetachedStream;

/// Time limit for the whole handshake, like PostgreSQL's `authentication_timeout`.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a client that does not read may delay the closing of its connection.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long to wait for sessions to exit after they were killed at shutdown.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// Accepts and serves SQL clients.
pub struct Listener<C> {
    sql: C,
    registry: Arc<SessionRegistry>,
    budget: Arc<MessageBudget>,
    handshake: Handshake,
    threads: ConnectionThreads,
}

impl<C: SessionFactory + Clone> Listener<C> {
    /// Creates a listener whose sessions come from `sql`.
    pub fn new(
        sql: C,
        registry: Arc<SessionRegistry>,
        budget: Arc<MessageBudget>,
        handshake: Handshake,
    ) -> Listener<C> {
        Listener { sql, registry, budget, handshake, threads: ConnectionThreads::default() }
    }

    /// Accepts connections until `stop` delivers a grace period. Then closes idle sessions, and
    /// sessions in a transaction after it ends or when the grace period expires.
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
                        connections.spawn(Arc::clone(&shared).handle_connection(stream, peer, slot));
                    }
                    // Usually out of file descriptors. Wait for some to be released.
                    Err(error) => {
                        tracing::warn!(%error, "cannot accept a connection");
                        sleep(Duration::from_millis(100)).await;
                    }
                },
            }
        };
        drop(listener);
        registry.advance_phase(ShutdownPhase::Draining);
        if timeout(drain, join_connections(&mut connections)).await.is_ok() {
            return;
        }
        tracing::info!(sessions = registry.count(), "drain timed out; aborting open transactions");
        registry.advance_phase(ShutdownPhase::Killed);
        if timeout(KILL_TIMEOUT, join_connections(&mut connections)).await.is_err() {
            tracing::warn!(sessions = registry.count(), "dropped sessions that did not exit in time");
        }
    }

    /// Authenticates a client, then serves its session on a new thread. Until it has a session, a
    /// client costs one file descriptor and can be evicted.
    async fn handle_connection(self: Arc<Self>, stream: TcpStream, peer: SocketAddr, slot: SocketSlot) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot disable Nagle's algorithm");
        }
        tcp::set_options(&stream, TcpOptions::DEFAULT);
        let login = Box::pin(self.handshake.accept(stream, peer, &self.sql, &self.registry));
        let (stream, startup_params, registration) = match slot.run(timeout(STARTUP_TIMEOUT, login)).await {
            Some(Ok(Some(admitted))) => admitted,
            Some(Ok(None)) | None => return,
            Some(Err(_)) => return tracing::debug!(%peer, "authentication timed out"),
        };
        let session = stream
            .detach()
            .map(|stream| Box::pin(self.run_session(stream, peer, startup_params, registration)));
        match session.and_then(|session| self.threads.start(session)) {
            Ok(ended) => ended.await,
            Err(error) => tracing::warn!(%peer, %error, "cannot start a session thread"),
        }
    }

    fn run_session(
        &self,
        stream: DetachedStream,
        peer: SocketAddr,
        startup_params: StartupParams,
        registration: Registration,
    ) -> impl Future<Output = ()> + Send + use<C> {
        let (sql, budget) = (self.sql.clone(), Arc::clone(&self.budget));
        async move {
            let descriptor = stream.as_raw_fd();
            let mut stream = match stream.attach() {
                Ok(stream) => stream,
                Err(error) => return tracing::warn!(%error, "cannot move a socket to its session thread"),
            };
            let handle = registration.handle();
            let session = match sql.connect(handle.id(), ClientInfo::clone(&startup_params.client)) {
                Ok(session) => session,
                Err(error) => return refuse(stream, peer, &error).await,
            };
            // Without blocking reads, the connection always waits in its event loop.
            let blocking = stream.enable_blocking_reads(MAX_BLOCKING_WAIT).ok();
            // One stream type for TLS and plaintext, so that the message loop is instantiated only
            // once.
            let (read, write) = tokio::io::split(stream);
            // SAFETY: `serve` uses it only through the `Output` that owns `write`.
            let socket = Some(unsafe { ClientSocket::new(descriptor) });
            let mut reader = Reader::new(read, budget);
            reader.set_blocking(blocking);
            serve(session, startup_params, reader, write, socket, handle).await;
        }
    }
}

/// Serves a session until its connection closes.
pub(super) async fn serve<B, R, W>(
    mut session: B,
    startup_params: StartupParams,
    reader: Reader<R>,
    write: W,
    socket: Option<ClientSocket>,
    handle: &Arc<ConnectionHandle>,
) where
    B: Backend,
    R: AsyncRead + Unpin + Send,
    W: AsyncWrite + Unpin + Send + 'static,
{
    let relay = NoticeRelay::new(write);
    session.observe_notices(relay.clone());
    let relay_task = tokio::spawn(Arc::clone(&relay).run());
    let mut output = Output::new(relay, Arc::clone(handle));
    output.socket = socket;
    output.set_tcp_options(session.tcp_options());
    startup::write_response(&mut output, &startup_params, handle, &session);
    let mut connection = Connection::new(session, reader, output, Arc::clone(handle));
    // A panic in one session must not affect the others.
    let close_reason = AssertUnwindSafe(connection.serve()).catch_unwind().await;
    relay_task.abort();
    let Connection { mut session, mut output, reader, .. } = connection;
    let close_reason = match close_reason {
        Ok(close_reason) => close_reason,
        Err(_) => {
            tracing::error!(session = handle.id(), "session panicked; closing its connection");
            // The last message may be half written.
            output.clear();
            // Try to close the session cleanly, although it may be inconsistent.
            let close = AssertUnwindSafe(session.close()).catch_unwind();
            let _ = timeout(CLOSE_TIMEOUT, close).await;
            CloseReason::Fatal(SqlError::new(SqlState::INTERNAL, "internal error: this session has failed"))
        }
    };
    // After a panic, even dropping a session may fail.
    let _ = std::panic::catch_unwind(AssertUnwindSafe(|| drop(session)));
    if let CloseReason::Fatal(error) = close_reason {
        output.error("FATAL", &error, "");
    }
    let _ = timeout(CLOSE_TIMEOUT, async {
        let _ = output.send().await;
        output.shutdown().await;
    })
    .await;
    drop(reader);
}

async fn join_connections(connections: &mut JoinSet<()>) {
    while connections.join_next().await.is_some() {}
}
