//! Opens a connection to a publisher: the socket, TLS, the startup message and authentication.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use cairn_kv::env::BoxFuture;
use cairn_sql::replication::subscriber::{CONNECTION_FAILURE, PublisherConnection, PublisherConnector};
use cairn_sql::{Result, SqlError};
use fallible_iterator::FallibleIterator;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{
    ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256,
};
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};

use super::conninfo::ConnectionString;
use super::{Connection, Socket, remote_error};
use crate::tls::client::SslMode;

/// Time between TCP keepalives. They detect a dead publisher during a query or a copy.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The hash of the server's certificate, if SCRAM can bind to it.
type BindingHash = Option<Vec<u8>>;

impl PublisherConnector for ConnectionString {
    fn connect<'a>(&'a self, application: &'a str) -> BoxFuture<'a, Result<Box<dyn PublisherConnection>>> {
        Box::pin(async move {
            let attempts: &[bool] = match self.tls.mode {
                SslMode::Disable => &[false],
                SslMode::Allow => &[false, true],
                SslMode::Prefer => &[true, false],
                SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => &[true],
            };
            let mut causes = Vec::new();
            for (host, port) in &self.hosts {
                let connect = async {
                    for uses_tls in attempts {
                        match self.start(host, *port, *uses_tls, application).await {
                            Ok(connection) => return Some(connection),
                            Err(error) => causes.push(format!("{host}:{port}: {}", error.message())),
                        }
                    }
                    None
                };
                let outcome = tokio::time::timeout(self.timeout, connect).await;
                match outcome {
                    Ok(Some(connection)) => return Ok(Box::new(connection) as Box<dyn PublisherConnection>),
                    Ok(None) => {}
                    Err(_) => causes.push(format!("{host}:{port}: timeout expired")),
                }
            }
            causes.dedup();
            Err(failure(format!("could not connect to the publisher: {}", causes.join("; "))))
        })
    }
}

impl ConnectionString {
    async fn start(&self, host: &str, port: u16, uses_tls: bool, application: &str) -> Result<Connection> {
        let (socket, binding) = self.open_socket(host, port, uses_tls).await.map_err(failure)?;
        let mut connection = Connection { socket, input: BytesMut::new(), output: BytesMut::new() };
        let mut parameters = vec![
            ("user", self.user.as_str()),
            ("database", self.database.as_str()),
            ("replication", "database"),
            ("client_encoding", "UTF8"),
            ("application_name", self.application.as_deref().unwrap_or(application)),
        ];
        parameters.extend(self.options.as_deref().map(|options| ("options", options)));
        frontend::startup_message(parameters, &mut connection.output).map_err(failure)?;
        self.authenticate(&mut connection, binding.filter(|_| self.channel_binding != Some(false))).await?;
        while !matches!(exchange(&mut connection).await?, Message::ReadyForQuery(_)) {}
        Ok(connection)
    }

    async fn open_socket(
        &self,
        host: &str,
        port: u16,
        uses_tls: bool,
    ) -> io::Result<(Box<dyn Socket>, BindingHash)> {
        if host.starts_with('/') {
            let socket = UnixStream::connect(format!("{host}/.s.PGSQL.{port}")).await?;
            return Ok((Box::new(socket), None));
        }
        let mut socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
        if uses_tls {
            let mut request = BytesMut::new();
            frontend::ssl_request(&mut request);
            socket.write_all(&request).await?;
            // Read exactly one byte, so that no unencrypted input passes for encrypted.
            match socket.read_u8().await? {
                b'S' => {
                    let (stream, binding) = self.tls.connect(socket, host).await?;
                    return Ok((Box::new(stream), binding));
                }
                b'N' if self.tls.mode < SslMode::Require => {}
                _ => return Err(io::Error::other("server does not support SSL, but SSL was required")),
            }
        }
        Ok((Box::new(socket), None))
    }

    async fn authenticate(&self, connection: &mut Connection, binding: BindingHash) -> Result<()> {
        let password =
            || self.password.as_deref().map(str::as_bytes).ok_or_else(|| failure("no password supplied"));
        let request = exchange(connection).await?;
        let can_bind = binding.is_some()
            && matches!(&request, Message::AuthenticationSasl(body)
                if body.mechanisms().any(|name| Ok(name == SCRAM_SHA_256_PLUS)).unwrap_or(false));
        if self.channel_binding == Some(true) && !can_bind {
            return Err(failure("channel binding is required, but the server did not offer it"));
        }
        match request {
            Message::AuthenticationOk => Ok(()),
            Message::AuthenticationCleartextPassword => {
                frontend::password_message(password()?, &mut connection.output).map_err(failure)
            }
            Message::AuthenticationMd5Password(body) => {
                let hash = md5_hash(self.user.as_bytes(), password()?, body.salt());
                frontend::password_message(hash.as_bytes(), &mut connection.output).map_err(failure)
            }
            Message::AuthenticationSasl(_) => {
                let (mechanism, binding) = match binding {
                    Some(hash) if can_bind => {
                        (SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))
                    }
                    Some(_) => (SCRAM_SHA_256, ChannelBinding::unrequested()),
                    None => (SCRAM_SHA_256, ChannelBinding::unsupported()),
                };
                run_scram(connection, mechanism, ScramSha256::new(password()?, binding)).await
            }
            _ => Err(failure("the server requested an unsupported authentication method")),
        }
    }
}

/// Runs SCRAM to its end, where the server proves that it also knows the password.
async fn run_scram(connection: &mut Connection, mechanism: &str, mut scram: ScramSha256) -> Result<()> {
    let incomplete = || Err(failure("the server did not complete SCRAM"));
    frontend::sasl_initial_response(mechanism, scram.message(), &mut connection.output).map_err(failure)?;
    let Message::AuthenticationSaslContinue(body) = exchange(connection).await? else { return incomplete() };
    scram.update(body.data()).map_err(failure)?;
    frontend::sasl_response(scram.message(), &mut connection.output).map_err(failure)?;
    let Message::AuthenticationSaslFinal(body) = exchange(connection).await? else { return incomplete() };
    scram.finish(body.data()).map_err(failure)
}

/// Sends the pending output and reads the next message.
async fn exchange(connection: &mut Connection) -> Result<Message> {
    connection.flush().await?;
    match connection.read().await? {
        Message::ErrorResponse(body) => Err(remote_error(body.fields())),
        message => Ok(message),
    }
}

fn failure(cause: impl Display) -> SqlError {
    SqlError::new(CONNECTION_FAILURE, cause.to_string())
}
