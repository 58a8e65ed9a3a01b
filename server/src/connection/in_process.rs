//! SQL connections for clients inside the server process, such as the web console.
//!
//! The client speaks the wire protocol over an in-memory pipe, so its session is like any other: it
//! has a thread and a slot, obeys timeouts and connection limits, and can be terminated.

use std::sync::Arc;

use cairn_sql::session::{ClientInfo, audit};
use cairn_sql::{Result, SqlError, SqlState};
use tokio::io::{AsyncWriteExt, DuplexStream};

use super::backend::SessionFactory;
use super::listener::serve;
use super::output::encode_fatal;
use super::reader::{MessageBudget, Reader};
use super::readiness::Readiness;
use super::registry::SessionRegistry;
use super::startup::{StartupRequest, read_request};
use super::thread::ConnectionThreads;

const PIPE_BYTES: usize = 16 << 10;

/// Opens in-process connections.
pub struct InProcessConnector {
    sql: Readiness,
    registry: Arc<SessionRegistry>,
    threads: ConnectionThreads,
}

impl InProcessConnector {
    pub fn new(sql: Readiness, registry: Arc<SessionRegistry>) -> InProcessConnector {
        InProcessConnector { sql, registry, threads: ConnectionThreads::default() }
    }

    /// Returns the client's end of a connection for `client`, whom the caller has authenticated.
    /// `client` replaces the contents of the startup message. Fails if no session slot is free.
    pub fn connect(&self, client: ClientInfo, is_superuser: bool) -> Result<DuplexStream> {
        let registration = self.registry.register(is_superuser).inspect_err(|error| {
            audit::login_rejected(&client.user, &client.database, client.connection.as_deref(), error);
        })?;
        let sql = self.sql.clone();
        let (client_end, mut stream) = tokio::io::duplex(PIPE_BYTES);
        let connection = async move {
            let Ok(StartupRequest::Session(mut params)) = read_request(&mut stream, false).await else {
                return;
            };
            params.client = client.clone();
            let handle = registration.handle();
            match sql.connect(handle.id(), client) {
                Ok(session) => {
                    let (read, write) = tokio::io::split(stream);
                    // The budget is only for messages over 1 MiB, which these clients do not send.
                    serve(session, params, Reader::new(read, MessageBudget::new(0)), write, None, handle)
                        .await;
                }
                Err(error) => drop(stream.write_all(&encode_fatal(&error)).await),
            }
        };
        let ended = self.threads.start(Box::pin(connection)).map_err(|error| {
            SqlError::new(SqlState::TOO_MANY_CONNECTIONS, format!("cannot start a session thread: {error}"))
        })?;
        tokio::spawn(ended);
        Ok(client_end)
    }
}
