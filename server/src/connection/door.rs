//! Everything before a session: encryption, what the client wants, and who it is.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use cairn_sql::expr::ConnectionInfo;
use cairn_sql::types::network::Inet;
use cairn_sql::{Result, SqlError, SqlState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::authentication::{Way, authenticate};
use super::backend::Connect;
use super::listener::FAREWELL_TIMEOUT;
use super::output;
use super::registry::{Registration, Registry};
use super::startup::{self, Greeting, Hello};
use crate::tls::{Certificates, Keyring, NODE, Stream};

/// How TLS begins: a handshake.
const HANDSHAKE: u8 = 0x16;

/// Who is let in, and how.
#[derive(Clone, Default)]
pub struct Door {
    /// None: nothing can be encrypted.
    pub keyring: Option<Arc<Keyring>>,
    /// Every client may connect unencrypted, and roles without a password need not authenticate.
    pub insecure: bool,
}

impl Door {
    /// Whether a client at `peer` may log in as a role that has no password without authenticating.
    fn trusts(&self, peer: SocketAddr) -> bool {
        self.insecure || self.keyring.is_none() && peer.ip().to_canonical().is_loopback()
    }

    /// Whether a client at `peer` may connect without TLS.
    fn allows_plaintext(&self, peer: SocketAddr) -> bool {
        self.insecure || peer.ip().to_canonical().is_loopback()
    }

    /// Lets a client in that wants a session and may have one.
    pub async fn let_in<C: Connect>(
        &self,
        stream: TcpStream,
        peer: SocketAddr,
        sql: &C,
        registry: &Arc<Registry>,
    ) -> Option<(Stream, Hello, Registration)> {
        let server = stream.local_addr();
        // The same for the exchange that is bound to them, whatever replaces them meanwhile.
        let certificates = self.keyring.as_ref().map(|keyring| keyring.current());
        let certificates = certificates.as_deref();
        let (mut stream, greeting) = match greet(stream, certificates).await {
            Ok(greeted) => greeted,
            Err(error) => {
                tracing::info!(%peer, %error, "a connection cannot be encrypted");
                return None;
            }
        };
        let admitted = match greeting {
            Ok(Greeting::Session(hello)) => {
                self.admit(&mut stream, hello, peer, certificates, sql, registry).await
            }
            Ok(Greeting::Cancel { id, secret }) => {
                registry.cancel(id, &secret);
                // Whoever asks waits for the end, and over TLS takes one that is not announced for a failure.
                part(stream, &[]).await;
                return None;
            }
            Ok(Greeting::Nothing | Greeting::Encryption) => return None,
            Err(error) => Err(error),
        };
        match admitted {
            Ok(admitted) => {
                let (mut hello, registration) = admitted?;
                hello.client.connection = server.ok().map(|server| {
                    let (client, server, encryption) = (end(peer), end(server), stream.encryption().cloned());
                    Arc::new(ConnectionInfo { client, server, encryption })
                });
                Some((stream, hello, registration))
            }
            Err(error) => {
                tracing::info!(%peer, %error, "a client is not let in");
                refuse(stream, &error).await;
                None
            }
        }
    }

    /// Authenticates the client and takes a session slot. Returns `None` if the client disconnected.
    async fn admit<C: Connect>(
        &self,
        stream: &mut Stream,
        hello: Hello,
        peer: SocketAddr,
        certificates: Option<&Certificates>,
        sql: &C,
        registry: &Arc<Registry>,
    ) -> Result<Option<(Hello, Registration)>> {
        let is_trusted = self.trusts(peer);
        if !self.allows_plaintext(peer) && stream.encryption().is_none() {
            let message = format!("a connection from {} must be encrypted", peer.ip());
            let error = SqlError::new(SqlState::INVALID_AUTHORIZATION, message);
            return Err(error.hint("Connect with sslmode=verify-full, or at least sslmode=require."));
        }
        let end_point = certificates.filter(|_| stream.encryption().is_some());
        let way = Way {
            is_trusted,
            end_point: end_point.and_then(|certificates| certificates.end_point()).map(<[u8]>::to_vec),
            certified: stream.peer_name().filter(|name| *name != NODE).map(str::to_owned),
        };
        let user = &hello.client.user;
        let credentials = sql.credentials(user).await?;
        let is_superuser = credentials.is_superuser;
        if !authenticate(stream, user, &way, credentials, registry.rng()).await? {
            return Ok(None);
        }
        Ok(Some((hello, registry.register(is_superuser)?)))
    }
}

/// Hears what the client wants, encrypted where it asks for that.
async fn greet(
    mut stream: TcpStream,
    certificates: Option<&Certificates>,
) -> io::Result<(Stream, Result<Greeting>)> {
    let encrypted = match certificates {
        None => None,
        Some(certificates) => {
            let mut first = [0];
            stream.peek(&mut first).await?;
            let at_once = first[0] == HANDSHAKE;
            let greeting = match at_once {
                true => Ok(Greeting::Encryption),
                false => startup::greet(&mut stream, true).await,
            };
            if !matches!(greeting, Ok(Greeting::Encryption)) {
                return Ok((Stream::plain(stream), greeting));
            }
            Some((certificates, at_once))
        }
    };
    let mut stream = match encrypted {
        Some((certificates, at_once)) => certificates.accept_client(stream, at_once).await?,
        None => Stream::plain(stream),
    };
    let greeting = startup::greet(&mut stream, false).await;
    Ok((stream, greeting))
}

/// An address and a port as SQL has them.
fn end(address: SocketAddr) -> (Inet, u16) {
    let shown = match address.ip().to_canonical() {
        IpAddr::V4(v4) => Inet::new(false, 32, v4.to_bits().into()),
        IpAddr::V6(v6) => Inet::new(true, 128, v6.to_bits()),
    };
    (shown, address.port())
}

/// Answers a client that gets no session.
pub async fn refuse(stream: Stream, error: &SqlError) {
    part(stream, &output::fatal(error)).await;
}

/// Ends a connection with a last message.
async fn part(mut stream: Stream, message: &[u8]) {
    let _ = timeout(FAREWELL_TIMEOUT, async {
        stream.write_all(message).await?;
        stream.shutdown().await?;
        // Closing with unread input would reset the connection, and the answer might be lost.
        let mut rest = [0; 1024];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    })
    .await;
}
