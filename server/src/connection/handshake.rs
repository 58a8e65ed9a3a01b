//! The connection handshake that precedes a session: TLS negotiation, the startup message (or a
//! cancel request), authentication, and taking a session slot.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_expr::ConnectionInfo;
use cairn_sql_types::network::Inet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::auth::hba::HostRules;
use super::auth::{AuthMethod, LoginAttempt, authenticate, reject_login};
use super::backend::SessionFactory;
use super::listener::CLOSE_TIMEOUT;
use super::output;
use super::registry::{Registration, SessionRegistry};
use super::startup::{self, StartupParams, StartupRequest};
use crate::tls::{Certificates, Keyring, Stream};

/// First byte of a TLS handshake record. It identifies a direct TLS connection, without SSLRequest.
pub(crate) const TLS_HANDSHAKE_RECORD: u8 = 0x16;

/// The security configuration for accepting clients.
#[derive(Clone, Default)]
pub struct Handshake {
    /// `None` disables TLS.
    pub keyring: Option<Arc<Keyring>>,
    /// Every client may connect unencrypted, and roles without a password need not authenticate.
    pub insecure: bool,
    /// If set, only these rules decide who may log in, and by which method.
    pub host_rules: Option<Arc<HostRules>>,
}

impl Handshake {
    /// Reloads the certificates and the host rules. Keeps those whose files cannot be used.
    pub fn reload(&self) {
        self.keyring.iter().for_each(|keyring| keyring.reload());
        self.host_rules.iter().for_each(|rules| rules.reload());
    }

    /// Chooses how a client authenticates. Fails with 28000 if the host rules refuse it.
    pub(crate) fn method_for(&self, attempt: &LoginAttempt<'_>) -> Result<AuthMethod> {
        let is_trusted =
            self.insecure || self.keyring.is_none() && attempt.peer.ip().to_canonical().is_loopback();
        match &self.host_rules {
            Some(rules) => rules.method_for(attempt),
            None if attempt.certificate_role() == Some(attempt.user) => Ok(AuthMethod::Certificate),
            None if is_trusted && !attempt.credentials.has_password => Ok(AuthMethod::Trust),
            None => Ok(AuthMethod::Password),
        }
    }

    /// Whether a client at `peer` may connect without TLS.
    pub(crate) fn allows_plaintext(&self, peer: SocketAddr) -> bool {
        self.insecure || peer.ip().to_canonical().is_loopback()
    }

    /// Fails with 28000 if the client presented a revoked certificate.
    pub(crate) fn check_revocation(&self, stream: &Stream) -> Result<()> {
        if self.keyring.as_ref().is_some_and(|keyring| keyring.is_peer_revoked(stream)) {
            return Err(SqlError::new(
                SqlState::INVALID_AUTHORIZATION,
                "the client certificate has been revoked",
            ));
        }
        Ok(())
    }

    /// Performs the handshake. Returns `None` if no session results: the client was rejected,
    /// disconnected or only sent a cancel request.
    pub async fn accept<C: SessionFactory>(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        sql: &C,
        registry: &Arc<SessionRegistry>,
    ) -> Option<(Stream, StartupParams, Registration)> {
        let server = to_inet_and_port(stream.local_addr().ok()?);
        // Use the same certificates for TLS and for SCRAM channel binding, even if they are
        // reloaded in between.
        let certificates = self.keyring.as_ref().map(|keyring| keyring.current());
        let certificates = certificates.as_deref();
        let (mut stream, packet) = match read_startup(stream, certificates).await {
            Ok(greeted) => greeted,
            Err(error) => {
                tracing::info!(%peer, %error, "TLS negotiation failed");
                return None;
            }
        };
        let mut startup_params = match packet {
            Ok(StartupRequest::Session(startup_params)) => startup_params,
            Ok(StartupRequest::Cancel { id, secret }) => {
                registry.cancel(id, &secret);
                // The client waits for the connection to close. Over TLS, it treats a close without
                // `close_notify` as a failure.
                close_with(stream, &[]).await;
                return None;
            }
            Ok(StartupRequest::Disconnected | StartupRequest::StartTls) => return None,
            Err(error) => {
                refuse(stream, peer, &error).await;
                return None;
            }
        };
        let (client, encryption) = (to_inet_and_port(peer), stream.encryption().cloned());
        let connection = ConnectionInfo { client, server, encryption, system_user: None };
        let admitted = self.admit(&mut stream, &startup_params, peer, certificates, sql, registry).await;
        match admitted {
            Ok(admitted) => {
                let (registration, system_user) = admitted?;
                startup_params.client.connection =
                    Some(Arc::new(ConnectionInfo { system_user, ..connection }));
                Some((stream, startup_params, registration))
            }
            Err(error) => {
                let client = &startup_params.client;
                reject_login(&client.user, &client.database, &connection, &error).await;
                refuse(stream, peer, &error).await;
                None
            }
        }
    }

    /// Authenticates the client and takes a session slot. Also returns the value of SYSTEM_USER.
    /// Returns `None` if the client disconnected.
    async fn admit<C: SessionFactory>(
        &self,
        stream: &mut Stream,
        startup_params: &StartupParams,
        peer: SocketAddr,
        certificates: Option<&Certificates>,
        sql: &C,
        registry: &Arc<SessionRegistry>,
    ) -> Result<Option<(Registration, Option<String>)>> {
        self.check_revocation(stream)?;
        if !self.allows_plaintext(peer) && stream.encryption().is_none() {
            let message = format!("a connection from {} must be encrypted", peer.ip());
            let error = SqlError::new(SqlState::INVALID_AUTHORIZATION, message);
            return Err(error.hint("Connect with sslmode=verify-full, or at least sslmode=require."));
        }
        let binding_certs = certificates.filter(|_| stream.encryption().is_some());
        let binding = binding_certs.and_then(Certificates::binding_hash);
        let (user, database) = (&startup_params.client.user, &startup_params.client.database);
        let credentials = sql.credentials(user).await?;
        let is_superuser = credentials.is_superuser;
        let tls = stream.encryption();
        let method =
            self.method_for(&LoginAttempt { user, database, peer, tls, credentials: &credentials })?;
        let system_user = method.system_user(user);
        if method == AuthMethod::Password
            && !authenticate(stream, user, binding, credentials, registry.rng()).await?
        {
            return Ok(None);
        }
        Ok(Some((registry.register(is_superuser)?, system_user)))
    }
}

/// Reads the client's startup packet, after setting up TLS if the client requests it.
async fn read_startup(
    mut stream: TcpStream,
    certificates: Option<&Certificates>,
) -> io::Result<(Stream, Result<StartupRequest>)> {
    let encrypted = match certificates {
        None => None,
        Some(certificates) => {
            let mut first = [0];
            stream.peek(&mut first).await?;
            let is_direct_tls = first[0] == TLS_HANDSHAKE_RECORD;
            let packet = match is_direct_tls {
                true => Ok(StartupRequest::StartTls),
                false => startup::read_request(&mut stream, true).await,
            };
            if !matches!(packet, Ok(StartupRequest::StartTls)) {
                return Ok((Stream::plain(stream), packet));
            }
            Some((certificates, is_direct_tls))
        }
    };
    let mut stream = match encrypted {
        Some((certificates, is_direct_tls)) => certificates.accept_client(stream, is_direct_tls).await?,
        None => Stream::plain(stream),
    };
    let packet = startup::read_request(&mut stream, false).await;
    Ok((stream, packet))
}

/// Converts a socket address to a SQL `inet` and a port.
pub(crate) fn to_inet_and_port(address: SocketAddr) -> (Inet, u16) {
    let inet = match address.ip().to_canonical() {
        IpAddr::V4(v4) => Inet::new(false, 32, v4.to_bits().into()),
        IpAddr::V6(v6) => Inet::new(true, 128, v6.to_bits()),
    };
    (inet, address.port())
}

/// Logs and sends a FATAL error to a client that gets no session, and closes the connection.
pub async fn refuse(stream: Stream, peer: SocketAddr, error: &SqlError) {
    // The message contains names from the client. As a string field, it is escaped.
    tracing::info!(target: "sql", %peer, sqlstate = error.state().as_str(), error = error.message(), "rejected a client");
    close_with(stream, &output::encode_fatal(error)).await;
}

/// Sends a last message and closes the connection gracefully.
async fn close_with(mut stream: Stream, message: &[u8]) {
    let _ = timeout(CLOSE_TIMEOUT, async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        // Closing with unread input would reset the connection, and the message might be lost.
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    })
    .await;
}
