//! A workload client that connects to a real node with `tokio-postgres`.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::SinkExt;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::SimpleQueryMessage;

use crate::client::{Client, Op, OpError, OpResult};
use crate::sql_text;

use super::cluster;

/// A statement without a response after this time is abandoned, and its outcome is unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub struct SocketClient {
    address: SocketAddr,
    client: tokio_postgres::Client,
    /// Drives the connection's I/O.
    io_task: JoinHandle<()>,
    /// A request timed out and its response is still outstanding, so the connection is unusable.
    timed_out: bool,
    /// In a historical transaction, whose time may precede the creation of the tables.
    is_historical: bool,
}

impl Drop for SocketClient {
    fn drop(&mut self) {
        self.io_task.abort();
    }
}

impl SocketClient {
    pub async fn open(address: SocketAddr) -> Result<SocketClient, String> {
        match timeout(CONNECT_TIMEOUT, cluster::connect(address)).await {
            Ok(Ok((client, connection))) => {
                // Ignore the task's error: if the node dies, the next statement fails too.
                let io_task = tokio::spawn(async move { drop(connection.await) });
                Ok(SocketClient { address, client, io_task, timed_out: false, is_historical: false })
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err(format!("no connection within {CONNECT_TIMEOUT:?}")),
        }
    }

    /// Returns true if statements can be sent.
    pub fn is_open(&self) -> bool {
        !self.timed_out && !self.client.is_closed()
    }

    /// Runs a query string. Returns the rows of all its statements and the row count of the last
    /// one.
    pub async fn run(&mut self, sql: &str) -> Result<(Vec<Vec<Option<String>>>, u64), OpError> {
        let messages = self.with_timeout(self.client.simple_query(sql)).await;
        let messages = self.resolve_response(messages, sql)?;
        let mut rows = Vec::new();
        let mut changed = 0;
        for message in messages {
            match message {
                SimpleQueryMessage::Row(row) => {
                    rows.push((0..row.len()).map(|column| row.get(column).map(str::to_owned)).collect());
                }
                SimpleQueryMessage::CommandComplete(count) => changed = count,
                _ => {}
            }
        }
        Ok((rows, changed))
    }

    /// Runs COPY FROM STDIN and returns the row count.
    async fn copy(&mut self, sql: &str, data: String) -> Result<u64, OpError> {
        let copied = self
            .with_timeout(async {
                let mut sink = std::pin::pin!(self.client.copy_in::<_, Bytes>(sql).await?);
                sink.send(data.into()).await?;
                sink.finish().await
            })
            .await;
        self.resolve_response(copied, sql)
    }

    async fn with_timeout<T>(
        &self,
        response: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Option<Result<T, tokio_postgres::Error>> {
        if self.timed_out {
            return None;
        }
        timeout(RESPONSE_TIMEOUT, response).await.ok()
    }

    fn resolve_response<T>(
        &mut self,
        response: Option<Result<T, tokio_postgres::Error>>,
        sql: &str,
    ) -> Result<T, OpError> {
        let Some(response) = response else {
            self.timed_out = true;
            return Err(OpError::Unknown(format!("no response within {RESPONSE_TIMEOUT:?} ({sql})")));
        };
        response.map_err(|error| classify_pg_error(&error, sql, self.is_historical))
    }
}

/// Classifies the error that `sql` failed with. `is_historical` is true in a historical
/// transaction.
pub fn classify_pg_error(error: &tokio_postgres::Error, sql: &str, is_historical: bool) -> OpError {
    match error.as_db_error() {
        None => OpError::Unknown(format!("{error} ({sql})")),
        Some(error) => sql_text::classify_error(error.code().code(), error.message(), sql, is_historical),
    }
}

fn slices(rows: &[Vec<Option<String>>]) -> Vec<&[Option<String>]> {
    rows.iter().map(|row| &row[..]).collect()
}

impl Client for SocketClient {
    fn gateway(&self) -> u64 {
        self.address.port().into()
    }

    async fn create_tables(&mut self) -> Result<(), OpError> {
        for sql in sql_text::create_tables() {
            self.run(&sql).await?;
        }
        Ok(())
    }

    async fn begin(&mut self) -> Result<(), OpError> {
        self.run("BEGIN").await.map(|_| ())
    }

    async fn begin_read_committed(&mut self) -> Result<(), OpError> {
        self.run("BEGIN ISOLATION LEVEL READ COMMITTED").await.map(|_| ())
    }

    async fn begin_as_of(&mut self, time: &str) -> Result<(), OpError> {
        self.is_historical = true;
        self.run(&format!("BEGIN AS OF SYSTEM TIME '{time}'")).await.map(|_| ())
    }

    async fn current_time(&mut self) -> Result<String, OpError> {
        let (rows, _) = self.run("SELECT clock_timestamp()").await?;
        sql_text::parse_time(&slices(&rows))
    }

    async fn execute(&mut self, op: &Op) -> Result<OpResult, OpError> {
        let sql = sql_text::to_sql(op);
        let (rows, changed) = match *op {
            Op::Load { first, count, value, .. } => {
                (Vec::new(), self.copy(&sql, sql_text::copy_data(first, count, value)).await?)
            }
            _ => self.run(&sql).await?,
        };
        sql_text::parse_result(op, &slices(&rows), changed)
    }

    async fn commit(&mut self) -> Result<(), OpError> {
        let result = self.run("COMMIT").await;
        self.is_historical = false;
        result.map(|_| ())
    }

    async fn rollback(&mut self) {
        self.is_historical = false;
        // Outside a transaction, ROLLBACK only warns. It fails only if the connection is broken,
        // which the next statement will detect.
        let _ = self.run("ROLLBACK").await;
    }
}
