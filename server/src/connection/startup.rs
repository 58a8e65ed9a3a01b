//! The startup phase of the wire protocol: SSLRequest, GSSENCRequest, CancelRequest and
//! StartupMessage, and the server's response after authentication. See "Message Flow: Start-up" in
//! the PostgreSQL manual.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use cairn_sql::session::{ClientInfo, ResultSink as _, Severity};
use cairn_sql::{Result, SqlError, SqlState};
use cairn_sql_types::encoding::Encoding;
use pgwire::messages::cancel::CancelRequest;
use pgwire::messages::response::SslResponse;
use pgwire::messages::startup::{
    Authentication, BackendKeyData, GssEncRequest, NegotiateProtocolVersion, ParameterStatus, SecretKey,
    SslRequest, Startup,
};
use pgwire::messages::{DecodeContext, Message, ProtocolVersion};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::backend::Backend;
use super::frontend::protocol_violation;
use super::output::Output;
use super::registry::{ConnectionHandle, SECRET_BYTES};

/// The same limit as in PostgreSQL.
const MAX_STARTUP_BYTES: usize = 10_000;

/// Newest supported minor version of protocol 3.
const NEWEST_MINOR: u16 = 2;

/// The request in a client's startup packet.
#[derive(Debug)]
pub enum StartupRequest {
    /// A StartupMessage.
    Session(StartupParams),
    /// A CancelRequest for another session's statement.
    Cancel {
        /// Session id, which clients know as the process id.
        id: u32,
        /// Cancel key.
        secret: Bytes,
    },
    /// An SSLRequest that was accepted. The TLS handshake follows.
    StartTls,
    /// The client disconnected or sent a packet of invalid length.
    Disconnected,
}

/// A decoded StartupMessage.
#[derive(Debug)]
pub struct StartupParams {
    pub client: ClientInfo,
    /// Negotiated minor protocol version.
    minor: u16,
    /// True if NegotiateProtocolVersion must be sent, because the client asked for an unsupported
    /// version or option.
    negotiate: bool,
    /// Unrecognized protocol options (`_pq_.…`).
    unsupported: Vec<String>,
}

/// Reads packets until a StartupMessage, a CancelRequest or an accepted SSLRequest. Other
/// encryption requests are declined.
pub async fn read_request<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    allow_tls: bool,
) -> Result<StartupRequest> {
    let mut declined = 0;
    loop {
        let Some(packet) = read_packet(stream).await? else { return Ok(StartupRequest::Disconnected) };
        let code = i32::from_be_bytes(packet[4..8].try_into().expect("four bytes"));
        match code {
            // Nothing beyond this packet has been read, so a man in the middle cannot inject
            // plaintext ahead of the TLS handshake.
            SslRequest::BODY_MAGIC_NUMBER if packet.len() == 8 && allow_tls => {
                let is_sent = stream.write_all(&[SslResponse::BYTE_ACCEPT]).await.is_ok();
                return Ok(if is_sent { StartupRequest::StartTls } else { StartupRequest::Disconnected });
            }
            // A legitimate client sends each of the two at most once.
            SslRequest::BODY_MAGIC_NUMBER | GssEncRequest::BODY_MAGIC_NUMBER
                if packet.len() == 8 && declined < 2 =>
            {
                declined += 1;
                if stream.write_all(&[SslResponse::BYTE_REFUSE]).await.is_err()
                    || stream.flush().await.is_err()
                {
                    return Ok(StartupRequest::Disconnected);
                }
            }
            _ if CancelRequest::is_cancel_request_packet(&packet) => return decode_cancel(packet),
            _ => return decode_startup(packet).map(StartupRequest::Session),
        }
    }
}

/// Appends the response to an accepted StartupMessage, from AuthenticationOk to ReadyForQuery.
pub fn write_response<W: AsyncWrite + Unpin + Send>(
    output: &mut Output<W>,
    params: &StartupParams,
    handle: &ConnectionHandle,
    session: &impl Backend,
) {
    if params.negotiate {
        let newest = (3 << 16) | i32::from(params.minor);
        output.put_message(&NegotiateProtocolVersion::new(newest, params.unsupported.clone()));
    }
    output.put_message(&Authentication::Ok);
    for (name, value) in session.reported_settings() {
        if name == "client_encoding" {
            output.set_client_encoding(Encoding::from_name(&value).unwrap_or_default());
        }
        output.put_message(&ParameterStatus::new(name, value));
    }
    let secret = match params.minor {
        0 => {
            let short = handle.secret(4).try_into().expect("four bytes");
            SecretKey::I32(i32::from_be_bytes(short))
        }
        _ => SecretKey::Bytes(Bytes::copy_from_slice(handle.secret(SECRET_BYTES))),
    };
    output.put_message(&BackendKeyData::new(handle.id() as i32, secret));
    if let Some(notice) = session.notice() {
        output.notice(Severity::Notice, &notice);
    }
    output.ready_for_query(session.status());
}

/// Reads a whole packet, including its length. Returns `None` if the client disconnects or the
/// length is invalid.
async fn read_packet<S: AsyncRead + Unpin>(stream: &mut S) -> Result<Option<BytesMut>> {
    // Read only the length first. A Terminate message is shorter than any startup packet, and its
    // sender may be waiting for us to close.
    let mut packet = BytesMut::zeroed(4);
    if stream.read_exact(&mut packet[..]).await.is_err() {
        return Ok(None);
    }
    let length = u32::from_be_bytes(packet[..4].try_into().expect("four bytes")) as usize;
    if !(8..=MAX_STARTUP_BYTES).contains(&length) {
        // The client speaks another protocol or is already leaving, so only log this.
        tracing::info!("invalid length of startup packet");
        return Ok(None);
    }
    packet.resize(length, 0);
    if stream.read_exact(&mut packet[4..]).await.is_err() {
        return Ok(None);
    }
    Ok(Some(packet))
}

fn decode_cancel(mut packet: BytesMut) -> Result<StartupRequest> {
    // Decode as protocol 3.2, in which a 3.0 key is simply a 4-byte key.
    let context = DecodeContext::new(ProtocolVersion::PROTOCOL3_2);
    match CancelRequest::decode(&mut packet, &context) {
        Ok(Some(CancelRequest { pid, secret_key: SecretKey::Bytes(secret), .. })) => {
            Ok(StartupRequest::Cancel { id: pid as u32, secret })
        }
        _ => Err(protocol_violation("invalid length of cancel request packet")),
    }
}

fn decode_startup(mut packet: BytesMut) -> Result<StartupParams> {
    let (major, minor) = ((&packet[4..6]).get_u16(), (&packet[6..8]).get_u16());
    if major != 3 {
        let message =
            format!("unsupported frontend protocol {major}.{minor}: server supports 3.0 to 3.{NEWEST_MINOR}");
        return Err(SqlError::new(SqlState::FEATURE_NOT_SUPPORTED, message));
    }
    // pgwire stops at the first empty name, so check that the terminator is the packet's last byte.
    if packet.len() < 9 || packet[packet.len() - 1] != 0 {
        return Err(protocol_violation("invalid startup packet layout: expected terminator as last byte"));
    }
    if std::str::from_utf8(&packet[8..]).is_err() {
        let message = "invalid byte sequence for encoding \"UTF8\" in the startup packet";
        return Err(SqlError::new(SqlState::CHARACTER_NOT_IN_REPERTOIRE, message));
    }
    let context = DecodeContext::new(ProtocolVersion::PROTOCOL3_2);
    let mut parameters = match Startup::decode(&mut packet, &context) {
        Ok(Some(startup)) if packet.is_empty() => startup.parameters,
        _ => return Err(protocol_violation("invalid startup packet layout")),
    };
    // Version 3.1 was never released. PostgreSQL uses 3.0 with clients that request it.
    let negotiated_minor = if minor >= NEWEST_MINOR { NEWEST_MINOR } else { 0 };
    let unsupported: Vec<String> =
        parameters.keys().filter(|name| name.starts_with("_pq_.")).cloned().collect();
    parameters.retain(|name, _| !name.starts_with("_pq_."));
    let negotiate = negotiated_minor != minor || !unsupported.is_empty();
    Ok(StartupParams { client: client_info(parameters)?, minor: negotiated_minor, negotiate, unsupported })
}

fn client_info(mut parameters: BTreeMap<String, String>) -> Result<ClientInfo> {
    let Some(user) = parameters.remove("user").filter(|user| !user.is_empty()) else {
        let message = "no PostgreSQL user name specified in startup packet";
        return Err(SqlError::new(SqlState::INVALID_AUTHORIZATION, message));
    };
    let database =
        parameters.remove("database").filter(|name| !name.is_empty()).unwrap_or_else(|| user.clone());
    let is_replication = match parameters.remove("replication").as_deref() {
        None | Some("false" | "off" | "no" | "0") => false,
        Some("database") => true,
        Some(_) => return Err(SqlError::unsupported("physical replication")),
    };
    let mut settings = Vec::new();
    if let Some(options) = parameters.remove("options") {
        settings = parse_options(&options)?;
    }
    settings.extend(parameters);
    Ok(ClientInfo { user, database, connection: None, settings, is_replication })
}

/// Parses the settings in the `options` parameter: `-c name=value`, `-cname=value` or
/// `--name=value`. A backslash escapes the next character.
fn parse_options(options: &str) -> Result<Vec<(String, String)>> {
    let mut words: Vec<String> = Vec::new();
    let mut word: Option<String> = None;
    let mut characters = options.chars();
    while let Some(character) = characters.next() {
        if character.is_ascii_whitespace() {
            words.extend(word.take());
        } else {
            let literal = if character == '\\' { characters.next() } else { Some(character) };
            word.get_or_insert_default().extend(literal);
        }
    }
    words.extend(word);
    let invalid = |word: &str| {
        let message = format!("invalid command-line argument for server process: {word}");
        SqlError::new(SqlState::SYNTAX_ERROR, message)
    };
    let mut settings = Vec::new();
    let mut words = words.into_iter();
    while let Some(word) = words.next() {
        let setting = if word == "-c" {
            words.next().ok_or_else(|| invalid(&word))?
        } else if let Some(setting) = word.strip_prefix("--").or_else(|| word.strip_prefix("-c")) {
            setting.to_owned()
        } else {
            return Err(invalid(&word));
        };
        let (name, value) = setting.split_once('=').ok_or_else(|| invalid(&word))?;
        settings.push((name.replace('-', "_"), value.to_owned()));
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_split_like_a_command_line() {
        let settings = parse_options(r"-c a=b  --search-path=x\ y\\ -cc=").unwrap();
        let expected = [("a", "b"), ("search_path", r"x y\"), ("c", "")];
        assert_eq!(settings, expected.map(|(name, value)| (name.to_owned(), value.to_owned())));
        for bad in ["-c", "-c a", "-x", "--a"] {
            assert!(parse_options(bad).is_err(), "{bad}");
        }
    }
}
