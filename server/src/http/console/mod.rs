//! The web console: static files embedded in the binary, and a JSON API.
//!
//! Signing in opens a SQL session under the rules of the SQL port ([`login`]). The pages are fixed
//! queries in that session ([`views`]), so the SQL layer decides what a role sees. Only
//! [`cluster`], [`history`] and [`statements`] read from elsewhere, after they have checked the
//! role's privileges in SQL. [`guard`] protects against other web sites that are open in the same
//! browser.

mod assets;
mod cluster;
mod error;
mod guard;
mod history;
mod login;
mod session;
mod statements;
mod views;

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::DefaultBodyLimit;
use axum::routing::{get, post};
use axum::{Extension, Router, middleware};
use cairn_sql::session::{Credentials, audit};
use cairn_sql_expr::ConnectionInfo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use self::session::ConsoleSession;
use crate::cluster::NodeState;
use crate::connection::auth::{AuthMethod, LoginAttempt};
use crate::connection::backend::SessionFactory;
use crate::connection::handshake::{Handshake, TLS_HANDSHAKE_RECORD, to_inet_and_port};
use crate::connection::in_process::InProcessConnector;
use crate::connection::readiness::Readiness;
use crate::tls::Stream;

/// Maximum size of a request body. The largest is a login.
const MAX_BODY_BYTES: usize = 4 << 10;

/// The console of one node.
pub struct Console {
    state: Arc<NodeState>,
    sql: Readiness,
    security: Handshake,
    connector: InProcessConnector,
    /// Signed-in sessions by the SHA-256 hash of their token. `max_connections` bounds their
    /// number.
    sessions: Mutex<HashMap<Vec<u8>, Arc<ConsoleSession>>>,
    /// Allows one password check at a time, so that guessing occupies at most one core.
    password_checks: Arc<Semaphore>,
}

/// The connection on which a request arrived.
#[derive(Clone)]
pub(super) struct HttpClient {
    address: SocketAddr,
    connection: Arc<ConnectionInfo>,
}

impl Console {
    /// Creates a console that opens sessions of `sql`. `security` is that of the SQL port.
    pub fn new(state: Arc<NodeState>, sql: Readiness, security: Handshake) -> Arc<Console> {
        let connector = InProcessConnector::new(sql.clone(), Arc::clone(&state.sessions));
        let password_checks = Arc::new(Semaphore::new(1));
        Arc::new(Console { state, sql, security, connector, sessions: Mutex::default(), password_checks })
    }

    /// Returns the console's routes. Requests must carry the extension from [`Console::accept`].
    pub(super) fn router(self: &Arc<Self>) -> Router {
        assets::router()
            .route("/api/login", post(login::log_in))
            .route("/api/logout", post(login::log_out))
            .route("/api/cluster", get(cluster::get_cluster))
            .route("/api/unreachable", get(cluster::get_unreachable))
            .route("/api/views/{name}", get(views::get_view))
            .route("/api/signal", post(views::signal_backend))
            .route("/api/history", get(history::get_history))
            .route("/api/events", get(history::get_events))
            .route("/api/statements", get(statements::get_statements))
            .route("/api/plan", get(statements::get_plan))
            .route_layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
            .route_layer(middleware::from_fn_with_state(Arc::clone(self), guard::guard))
            .with_state(Arc::clone(self))
    }

    /// Performs the TLS handshake if the client starts one. The port also accepts plain HTTP, so
    /// that probes need no certificates.
    pub(super) async fn accept(&self, socket: TcpStream) -> io::Result<(Stream, Extension<HttpClient>)> {
        let (address, server) = (socket.peer_addr()?, socket.local_addr()?);
        let mut first = [0];
        socket.peek(&mut first).await?;
        let stream = match &self.security.keyring {
            Some(keyring) if first[0] == TLS_HANDSHAKE_RECORD => {
                keyring.current().accept_http(socket).await?
            }
            _ => Stream::plain(socket),
        };
        let connection = Arc::new(ConnectionInfo {
            client: to_inet_and_port(address),
            server: to_inet_and_port(server),
            encryption: stream.encryption().cloned(),
            system_user: None,
        });
        if let Err(error) = self.security.check_revocation(&stream) {
            audit::login_rejected(stream.peer_name().unwrap_or_default(), "", Some(&*connection), &error);
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Ok((stream, Extension(HttpClient { address, connection })))
    }

    /// Chooses how `client` authenticates as `user`. Fails with 28000 if the host rules refuse it.
    async fn method_for(
        &self,
        client: &HttpClient,
        user: &str,
        database: &str,
    ) -> cairn_sql::Result<(AuthMethod, Credentials)> {
        let credentials = self.sql.credentials(user).await?;
        let (peer, tls) = (client.address, client.connection.encryption.as_ref());
        let attempt = LoginAttempt { user, database, peer, tls, credentials: &credentials };
        let method = self.security.method_for(&attempt)?;
        Ok((method, credentials))
    }
}

#[cfg(test)]
impl Console {
    /// Returns the console of a node in `directory` that never finishes starting.
    pub(super) fn for_tests(directory: &std::path::Path) -> Arc<Console> {
        let state = NodeState::for_tests(directory, Vec::new());
        Console::new(state, Readiness::default(), Handshake::default())
    }
}
