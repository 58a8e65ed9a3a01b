//! A read-only SQL session on behalf of a console user.

use std::sync::Arc;

use cairn_sql::SqlState;
use cairn_sql::session::ClientInfo;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage};

use super::error::{ApiError, ApiResult};
use super::{Console, HttpClient};

const SETTINGS: [(&str, &str); 8] = [
    ("application_name", "cairn console"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO"),
    ("TimeZone", "UTC"),
    ("default_transaction_isolation", "read committed"),
    ("default_transaction_read_only", "on"),
    // Shorter than the time limit of an HTTP request.
    ("statement_timeout", "5s"),
    // Signs the user out after the browser has stopped polling.
    ("idle_session_timeout", "10min"),
];

/// The session ends when this is dropped.
pub(super) struct ConsoleSession {
    /// The role that the session logged in as.
    pub user: String,
    /// The value of `SYSTEM_USER`, which tells how the role authenticated.
    pub system_user: Option<String>,
    client: Client,
    /// Held while a query runs, so that abandoned requests cannot pile up in the client's queue.
    running: Arc<Mutex<()>>,
}

/// The result of a query, with values in PostgreSQL's text format.
#[derive(Default, Serialize)]
pub(super) struct QueryResult {
    pub columns: Vec<String>,
    pub rows: Vec<Vec<Option<String>>>,
}

impl ConsoleSession {
    /// Opens a session as `user`, with one more `setting`. The caller must have checked that the
    /// client may act as that role. Fails like a SQL login, for example without `CONNECT`.
    pub async fn open(
        console: &Console,
        client: &HttpClient,
        user: &str,
        database: &str,
        is_superuser: bool,
        setting: (&str, &str),
    ) -> ApiResult<Arc<ConsoleSession>> {
        let mut settings = vec![(setting.0.to_owned(), setting.1.to_owned())];
        settings.extend(SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let system_user = client.connection.system_user.clone();
        let connection = Some(Arc::clone(&client.connection));
        let info = ClientInfo {
            user: user.into(),
            database: database.into(),
            connection,
            settings,
            is_replication: false,
        };
        let pipe = console.connector.connect(info, is_superuser)?;
        let (client, connection) =
            Config::new().user(user).ssl_mode(SslMode::Disable).connect_raw(pipe, NoTls).await?;
        tokio::spawn(connection);
        Ok(Arc::new(ConsoleSession { user: user.to_owned(), system_user, client, running: Arc::default() }))
    }

    pub fn is_closed(&self) -> bool {
        self.client.is_closed()
    }

    /// Executes `sql`, and fails without executing anything if it has several statements.
    pub async fn execute_one(&self, sql: &str) -> ApiResult<()> {
        self.client.execute(sql, &[]).await?;
        Ok(())
    }

    /// Runs a query that contains no untrusted text.
    pub async fn query(self: &Arc<Self>, sql: &str) -> ApiResult<QueryResult> {
        let running = Arc::clone(&self.running).lock_owned().await;
        let (session, sql) = (Arc::clone(self), sql.to_owned());
        let query = tokio::spawn(async move {
            let _running = running;
            session.client.simple_query(&sql).await
        });
        let messages =
            query.await.map_err(|error| ApiError::new(SqlState::INTERNAL, error.to_string()))??;
        let mut result = QueryResult::default();
        for message in messages {
            match message {
                SimpleQueryMessage::RowDescription(columns) => {
                    result.columns = columns.iter().map(|column| column.name().to_owned()).collect();
                }
                SimpleQueryMessage::Row(row) => {
                    result.rows.push((0..row.len()).map(|index| row.get(index).map(str::to_owned)).collect());
                }
                _ => {}
            }
        }
        Ok(result)
    }
}
