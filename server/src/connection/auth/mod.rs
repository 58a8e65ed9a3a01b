//! Client authentication.
//!
//! A client certificate authenticates the role that it names. Any other client must prove with
//! SCRAM that it knows the role's password. A role without a password can log in only on a trusted
//! connection: any connection with `--insecure`, or a loopback connection to a node without
//! certificates. An unknown user gets the same exchange, error and delay as a known one.
//!
//! If the node has host rules ([`hba`]), they choose the method instead.

pub(crate) mod hba;
pub(crate) mod scram;

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_kv::env::Rng;
use cairn_sql::session::{Credentials, audit};
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_expr::{ConnectionInfo, TlsInfo};
use pgwire::messages::startup::Authentication;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::sleep;

use self::scram::{SCRAM, SCRAM_PLUS, ScramExchange};
use super::frontend::protocol_violation;
use super::output::encode_message;
use crate::tls::NODE_COMMON_NAME;

/// Maximum size of a SASL message. PostgreSQL's clients send about 200 bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// Delay after a wrong password, to slow down guessing.
const FAILURE_DELAY: Duration = Duration::from_millis(500);

/// What is known about a client before it has authenticated.
pub struct LoginAttempt<'a> {
    pub user: &'a str,
    pub database: &'a str,
    pub peer: SocketAddr,
    /// `None` if the connection is not encrypted.
    pub tls: Option<&'a TlsInfo>,
    /// The credentials of `user`.
    pub credentials: &'a Credentials,
}

impl LoginAttempt<'_> {
    /// Returns the role that the client's verified certificate names.
    pub fn certificate_role(&self) -> Option<&str> {
        self.tls?.client.as_deref().filter(|name| *name != NODE_COMMON_NAME)
    }
}

/// How a client proves its identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthMethod {
    Trust,
    /// Its certificate has already proved it.
    Certificate,
    /// It has yet to prove that it knows the password.
    Password,
}

impl AuthMethod {
    /// Returns the value of SYSTEM_USER for a client that has authenticated as `user`.
    pub fn system_user(self, user: &str) -> Option<String> {
        match self {
            AuthMethod::Trust => None,
            AuthMethod::Certificate => Some(format!("cert:CN={user}")),
            AuthMethod::Password => Some(format!("scram-sha-256:{user}")),
        }
    }
}

/// Authenticates the client as `user` by password. `channel_binding` is the hash of the server
/// certificate (`tls-server-end-point`, RFC 5929), if the connection uses TLS. Returns false if the
/// client disconnected, and an error for [`reject_login`] if authentication failed.
pub async fn authenticate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    user: &str,
    channel_binding: Option<&[u8]>,
    credentials: Credentials,
    rng: &dyn Rng,
) -> Result<bool> {
    let Some(proof) = run_scram(stream, channel_binding, credentials, rng).await? else { return Ok(false) };
    let Some(server_message) = proof else {
        return Err(wrong_password(user));
    };
    Ok(send(stream, &Authentication::SASLFinal(server_message.into())).await)
}

/// Records a failed authentication in the audit log, and then delays the response to a wrong
/// password. In the other order, a client could avoid the entry by leaving during the delay.
pub async fn reject_login(user: &str, database: &str, connection: &ConnectionInfo, error: &SqlError) {
    audit::login_rejected(user, database, Some(connection), error);
    if error.state() == SqlState::INVALID_PASSWORD {
        sleep(FAILURE_DELAY).await;
    }
}

pub fn wrong_password(user: &str) -> SqlError {
    SqlError::new(SqlState::INVALID_PASSWORD, format!("password authentication failed for user \"{user}\""))
}

/// Runs the SCRAM exchange. Returns `None` if the client disconnected, `Some(None)` if its proof is
/// wrong, and otherwise the server-final-message.
async fn run_scram<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    channel_binding: Option<&[u8]>,
    credentials: Credentials,
    rng: &dyn Rng,
) -> Result<Option<Option<String>>> {
    let mechanisms = match channel_binding {
        Some(_) => vec![SCRAM_PLUS.to_owned(), SCRAM.to_owned()],
        None => vec![SCRAM.to_owned()],
    };
    if !send(stream, &Authentication::SASL(mechanisms)).await {
        return Ok(None);
    }
    let Some(initial) = receive(stream).await? else { return Ok(None) };
    let (mechanism, first) = decode_initial(&initial)?;
    let nonce: Vec<u8> = (0..3).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    let (exchange, server_message) =
        ScramExchange::begin(mechanism, first, channel_binding, credentials.verifier, &BASE64.encode(nonce))?;
    if !send(stream, &Authentication::SASLContinue(server_message.into())).await {
        return Ok(None);
    }
    let Some(last) = receive(stream).await? else { return Ok(None) };
    exchange.finish(&last).map(Some)
}

/// Decodes a SASLInitialResponse into the chosen mechanism and the client-first-message.
/// pgwire's decoder is not used, because it panics if the message is shorter than it claims.
fn decode_initial(initial: &[u8]) -> Result<(&str, &[u8])> {
    let parts = || {
        let end = initial.iter().position(|&byte| byte == 0)?;
        let mechanism = std::str::from_utf8(&initial[..end]).ok()?;
        let (length, first) = initial[end + 1..].split_first_chunk()?;
        (i32::from_be_bytes(*length) as usize == first.len()).then_some((mechanism, first))
    };
    let (mechanism, first) =
        parts().ok_or_else(|| protocol_violation("invalid SASLInitialResponse message"))?;
    if ![SCRAM, SCRAM_PLUS].contains(&mechanism) {
        return Err(protocol_violation("client selected an invalid SASL authentication mechanism"));
    }
    Ok((mechanism, first))
}

/// Sends an authentication request. Returns false if the client disconnected.
async fn send<S: AsyncWrite + Unpin>(stream: &mut S, request: &Authentication) -> bool {
    let mut message = Vec::new();
    encode_message(&mut message, request);
    let sent = async {
        stream.write_all(&message).await?;
        stream.flush().await
    };
    sent.await.is_ok()
}

/// Reads the body of the next SASL response. Returns `None` if the client disconnected.
async fn receive<S: AsyncRead + Unpin>(stream: &mut S) -> Result<Option<Vec<u8>>> {
    let mut header = [0; 5];
    if stream.read_exact(&mut header).await.is_err() {
        return Ok(None);
    }
    let [kind, length @ ..] = header;
    if kind != b'p' {
        return Err(protocol_violation(format!("expected SASL response, got message type {kind}")));
    }
    let length = u32::from_be_bytes(length) as usize;
    if !(4..=MAX_MESSAGE_BYTES).contains(&length) {
        return Err(protocol_violation("invalid message length"));
    }
    let mut body = vec![0; length - 4];
    Ok(stream.read_exact(&mut body).await.is_ok().then_some(body))
}
