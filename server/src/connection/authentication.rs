//! Who a client is.
//!
//! A client's certificate speaks for the role that it names. Everybody else shows by SCRAM that they know the role's
//! password. A role without a password needs none only on a trusted connection: any connection with
//! `--insecure`, or a loopback connection to a node without certificates. An unknown user gets the
//! same exchange, error and delay as a known one.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_kv::seam::Rng;
use cairn_sql::session::Credentials;
use cairn_sql::{Result, SqlError, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::sleep;

use super::frontend::violation;
use super::scram::{Exchange, SCRAM, SCRAM_PLUS};

/// Largest message of an exchange; PostgreSQL's clients send some 200 bytes.
const MAX_MESSAGE_BYTES: usize = 1024;

/// What a wrong password costs, so that trying many takes long.
const FAILURE_DELAY: Duration = Duration::from_millis(500);

/// How far a connection can be trusted.
#[derive(Clone, Debug, Default)]
pub struct Way {
    /// A role without a password needs none.
    pub is_trusted: bool,
    /// The hash of the server's certificate (RFC 5929), where the connection is encrypted.
    pub end_point: Option<Vec<u8>>,
    /// The role that the client's certificate names.
    pub certified: Option<String>,
}

/// Finds out whether the client is `user`. False: it has left.
pub async fn authenticate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    user: &str,
    way: &Way,
    credentials: Credentials,
    rng: &dyn Rng,
) -> Result<bool> {
    if way.certified.as_deref() == Some(user) || way.is_trusted && !credentials.has_password {
        return Ok(true);
    }
    let Some(proof) = exchange(stream, way, credentials, rng).await? else { return Ok(false) };
    let Some(answer) = proof else {
        sleep(FAILURE_DELAY).await;
        let message = format!("password authentication failed for user \"{user}\"");
        return Err(SqlError::new(SqlState::INVALID_PASSWORD, message));
    };
    Ok(send(stream, Request::Final, answer.as_bytes()).await)
}

/// AuthenticationSASL and its followers.
#[derive(Clone, Copy)]
enum Request {
    Mechanisms = 10,
    Continue = 11,
    Final = 12,
}

/// Has the client prove that it knows the password: the answer to its proof, if that is right. `None`: it has left.
async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    way: &Way,
    credentials: Credentials,
    rng: &dyn Rng,
) -> Result<Option<Option<String>>> {
    let mechanisms = match way.end_point {
        Some(_) => format!("{SCRAM_PLUS}\0{SCRAM}\0\0"),
        None => format!("{SCRAM}\0\0"),
    };
    if !send(stream, Request::Mechanisms, mechanisms.as_bytes()).await {
        return Ok(None);
    }
    let Some(initial) = receive(stream).await? else { return Ok(None) };
    let (mechanism, first) = decode_initial(&initial)?;
    let nonce: Vec<u8> = (0..3).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
    let end_point = way.end_point.as_deref();
    let (exchange, answer) =
        Exchange::begin(mechanism, first, end_point, credentials.verifier, &BASE64.encode(nonce))?;
    if !send(stream, Request::Continue, answer.as_bytes()).await {
        return Ok(None);
    }
    let Some(last) = receive(stream).await? else { return Ok(None) };
    exchange.finish(&last).map(Some)
}

/// The mechanism that the client has chosen, and its first message.
fn decode_initial(initial: &[u8]) -> Result<(&str, &[u8])> {
    let parts = || {
        let end = initial.iter().position(|&byte| byte == 0)?;
        let mechanism = std::str::from_utf8(&initial[..end]).ok()?;
        let (length, first) = initial[end + 1..].split_first_chunk()?;
        (i32::from_be_bytes(*length) as usize == first.len()).then_some((mechanism, first))
    };
    let (mechanism, first) = parts().ok_or_else(|| violation("invalid SASLInitialResponse message"))?;
    if ![SCRAM, SCRAM_PLUS].contains(&mechanism) {
        return Err(violation("client selected an invalid SASL authentication mechanism"));
    }
    Ok((mechanism, first))
}

/// False: the client has left.
async fn send<S: AsyncWrite + Unpin>(stream: &mut S, request: Request, body: &[u8]) -> bool {
    let mut message = vec![b'R'];
    message.extend((body.len() as u32 + 8).to_be_bytes());
    message.extend((request as u32).to_be_bytes());
    message.extend(body);
    let sent = async {
        stream.write_all(&message).await?;
        stream.flush().await
    };
    sent.await.is_ok()
}

/// The body of the client's next message; `None`: it has left.
async fn receive<S: AsyncRead + Unpin>(stream: &mut S) -> Result<Option<Vec<u8>>> {
    let mut header = [0; 5];
    if stream.read_exact(&mut header).await.is_err() {
        return Ok(None);
    }
    let [kind, length @ ..] = header;
    if kind != b'p' {
        return Err(violation(format!("expected SASL response, got message type {kind}")));
    }
    let length = u32::from_be_bytes(length) as usize;
    if !(4..=MAX_MESSAGE_BYTES).contains(&length) {
        return Err(violation("invalid message length"));
    }
    let mut body = vec![0; length - 4];
    Ok(stream.read_exact(&mut body).await.is_ok().then_some(body))
}
