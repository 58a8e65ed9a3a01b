//! Connects with a connection string, and passes it on to `pg_dump` and to the subscription.

use std::io;
use std::pin::Pin;
use std::process::Command;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres::{Client, Config, Socket, config};

use super::connection::{APPLICATION_NAME, describe};
use crate::env::publisher::conninfo::ConnectionString;
use crate::error::{Error, Result};
use crate::tls::client::{ClientTls, SslMode};

/// A connection string. It has no `Debug` or `Display` form, because it contains the password.
pub struct Dsn {
    text: String,
    parsed: ConnectionString,
}

impl Dsn {
    /// Parses the value of a command-line option. Errors name the option but omit the value.
    pub fn parse(option: &str, text: &str) -> Result<Dsn> {
        let parsed = ConnectionString::parse(text);
        let parsed = parsed.map_err(|error| Error::new(format!("{option}: {}", error.message())))?;
        Ok(Dsn { text: text.to_owned(), parsed })
    }

    pub(super) fn with_password(&self) -> &str {
        &self.text
    }

    pub(crate) async fn connect(&self) -> Result<Client, String> {
        let (parsed, mut config) = (&self.parsed, Config::new());
        for (host, port) in &parsed.hosts {
            config.host(host).port(*port);
        }
        config.user(&parsed.user).dbname(&parsed.database).application_name(APPLICATION_NAME);
        if let Some(password) = &parsed.password {
            config.password(password);
        }
        if let Some(options) = &parsed.options {
            config.options(options);
        }
        config.connect_timeout(parsed.timeout).ssl_mode(match parsed.tls.mode {
            SslMode::Disable => config::SslMode::Disable,
            SslMode::Allow | SslMode::Prefer => config::SslMode::Prefer,
            _ => config::SslMode::Require,
        });
        config.channel_binding(match parsed.channel_binding {
            Some(true) => config::ChannelBinding::Require,
            Some(false) => config::ChannelBinding::Disable,
            None => config::ChannelBinding::Prefer,
        });
        let connector = Connector { tls: parsed.tls.clone(), host: String::new() };
        let (client, connection) = config.connect(connector).await.map_err(|error| describe(&error))?;
        tokio::spawn(connection);
        Ok(client)
    }

    /// Gives the parameters to a libpq program through its environment.
    pub(super) fn pass_to(&self, command: &mut Command) {
        // Inherited variables could lead the program to another server.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"PG")) {
            command.env_remove(name);
        }
        let parsed = &self.parsed;
        let (hosts, ports): (Vec<&str>, Vec<String>) =
            parsed.hosts.iter().map(|(host, port)| (host.as_str(), port.to_string())).unzip();
        let mode = match parsed.tls.mode {
            SslMode::Disable => "disable",
            SslMode::Allow | SslMode::Prefer => "prefer",
            SslMode::Require => "require",
            SslMode::VerifyCa => "verify-ca",
            SslMode::VerifyFull => "verify-full",
        };
        let binding =
            parsed.channel_binding.map(|is_required| if is_required { "require" } else { "disable" });
        command.env("PGHOST", hosts.join(",")).env("PGPORT", ports.join(",")).env("PGSSLMODE", mode);
        command
            .env("PGUSER", &parsed.user)
            .env("PGDATABASE", &parsed.database)
            .env("PGAPPNAME", APPLICATION_NAME);
        command.envs(binding.map(|binding| ("PGCHANNELBINDING", binding)));
        command.envs(parsed.password.iter().map(|password| ("PGPASSWORD", password)));
        command.envs(parsed.options.iter().map(|options| ("PGOPTIONS", options)));
        command.envs(parsed.tls.roots.iter().map(|roots| ("PGSSLROOTCERT", roots)));
        if let Some((certificate, key)) = &parsed.tls.identity {
            command.env("PGSSLCERT", certificate).env("PGSSLKEY", key);
        }
    }
}

/// Adapts [`ClientTls`] to `tokio_postgres`.
struct Connector {
    tls: ClientTls,
    host: String,
}

struct Stream {
    inner: tokio_rustls::client::TlsStream<Socket>,
    binding: Option<Vec<u8>>,
}

impl MakeTlsConnect<Socket> for Connector {
    type Stream = Stream;
    type TlsConnect = Connector;
    type Error = io::Error;

    fn make_tls_connect(&mut self, host: &str) -> io::Result<Connector> {
        Ok(Connector { tls: self.tls.clone(), host: host.to_owned() })
    }
}

impl TlsConnect<Socket> for Connector {
    type Stream = Stream;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Stream>>;

    fn connect(self, socket: Socket) -> Self::Future {
        Box::pin(async move {
            let (inner, binding) = self.tls.connect(socket, &self.host).await?;
            Ok(Stream { inner, binding })
        })
    }
}

impl TlsStream for Stream {
    fn channel_binding(&self) -> ChannelBinding {
        self.binding.clone().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
