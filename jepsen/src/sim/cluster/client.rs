//! A simulated client outside the cluster. It talks over a channel to a session task on one node,
//! so it survives that node's crash and sees it as a lost connection.

use std::sync::atomic::Ordering;

use cairn_kv::env::Runtime;
use cairn_sql::{SqlError, SqlState};
use cairn_txn::txn::SerialPosition;
use tokio::sync::{mpsc, oneshot};

use crate::client::{Client, Op, OpError, OpResult};
use crate::sim::sql_client::{SqlClient, TextResponse};

use super::world::SimCluster;

enum SessionRequest {
    CreateTables,
    Begin,
    BeginReadCommitted,
    BeginAsOf(String),
    CurrentTime,
    Execute(Op),
    Commit,
    Rollback,
    Query(String),
    Close,
}

enum SessionResponse {
    Done,
    Time(String),
    Executed(OpResult),
    /// Also has the session's last commit.
    Queried(TextResponse, Option<SerialPosition>),
}

type SessionCall = (SessionRequest, oneshot::Sender<Result<SessionResponse, OpError>>);

/// A connection to a simulated node. It is lost when the node crashes.
pub struct SimConnection {
    node: usize,
    calls: mpsc::UnboundedSender<SessionCall>,
    /// Inside a transaction, a statement cannot take effect before COMMIT is sent.
    in_transaction: bool,
    is_lost: bool,
    last_commit: Option<SerialPosition>,
}

impl SimConnection {
    /// Connects to a node. Returns `None` if the node does not serve SQL.
    pub fn open(world: &SimCluster, node: usize) -> Option<SimConnection> {
        let layers = world.layers(node)?;
        let id = world.next_session_id.fetch_add(1, Ordering::SeqCst);
        let client = SqlClient::new(&layers.sql, id).ok()?;
        let executor = world.machines[node].env.executor.clone();
        let (calls, requests) = mpsc::unbounded_channel();
        let runtime = executor.runtime();
        let is_running = {
            let runtime = runtime.clone();
            // A response produced after the node lost power must not reach the client.
            move || runtime.is_running()
        };
        runtime.spawn("session", Box::pin(serve(client, requests, is_running)));
        Some(SimConnection { node, calls, in_transaction: false, is_lost: false, last_commit: None })
    }

    /// Returns true if the node has crashed.
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Calls [`SqlClient::query_text`]. If the node has crashed, fails with 08003 if the statement
    /// was not sent, and otherwise with 08006.
    pub async fn query_text(&mut self, sql: &str) -> TextResponse {
        match self.request(SessionRequest::Query(sql.into())).await {
            Ok(SessionResponse::Queried(response, last_commit)) => {
                self.last_commit = last_commit;
                response
            }
            Ok(_) => unreachable!("a query has its own type of response"),
            Err(OpError::Retry(message)) => Err(SqlError::new(SqlState(*b"08003"), message)),
            Err(error) => Err(SqlError::new(SqlState(*b"08006"), error.to_string())),
        }
    }

    /// Returns the place in the serial order of the last transaction that
    /// [`SimConnection::query_text`] has committed.
    pub fn last_commit(&self) -> Option<SerialPosition> {
        self.last_commit
    }

    /// Ends the session.
    pub async fn close(mut self) {
        // If the node has crashed, the session ended with it.
        let _ = self.request_unit(SessionRequest::Close).await;
    }

    async fn request(&mut self, request: SessionRequest) -> Result<SessionResponse, OpError> {
        let has_no_effect = match &request {
            SessionRequest::Execute(op) => self.in_transaction || op.is_read(),
            SessionRequest::Commit | SessionRequest::CreateTables | SessionRequest::Query(_) => false,
            _ => true,
        };
        let (reply, response) = oneshot::channel();
        let sent = self.calls.send((request, reply)).is_ok();
        match response.await {
            Ok(response) => response,
            Err(_) => {
                self.is_lost = true;
                let message = String::from("the node crashed");
                Err(if has_no_effect || !sent { OpError::Retry(message) } else { OpError::Unknown(message) })
            }
        }
    }

    async fn request_unit(&mut self, request: SessionRequest) -> Result<(), OpError> {
        self.request(request).await.map(|_| ())
    }
}

/// Executes requests on the node until the client disconnects or the node crashes.
async fn serve(
    mut client: SqlClient,
    mut requests: mpsc::UnboundedReceiver<SessionCall>,
    is_running: impl Fn() -> bool,
) {
    while let Some((request, reply)) = requests.recv().await {
        let response = match request {
            SessionRequest::CreateTables => client.create_tables().await.map(|()| SessionResponse::Done),
            SessionRequest::Begin => client.begin().await.map(|()| SessionResponse::Done),
            SessionRequest::BeginReadCommitted => {
                client.begin_read_committed().await.map(|()| SessionResponse::Done)
            }
            SessionRequest::BeginAsOf(time) => {
                client.begin_as_of(&time).await.map(|()| SessionResponse::Done)
            }
            SessionRequest::CurrentTime => client.current_time().await.map(SessionResponse::Time),
            SessionRequest::Execute(op) => client.execute(&op).await.map(SessionResponse::Executed),
            SessionRequest::Commit => client.commit().await.map(|()| SessionResponse::Done),
            SessionRequest::Rollback => {
                client.rollback().await;
                Ok(SessionResponse::Done)
            }
            SessionRequest::Query(sql) => {
                Ok(SessionResponse::Queried(client.query_text(&sql).await, client.last_commit()))
            }
            SessionRequest::Close => {
                client.close().await;
                Ok(SessionResponse::Done)
            }
        };
        if !is_running() {
            return;
        }
        // The client may have disconnected.
        let _ = reply.send(response);
    }
}

impl Client for SimConnection {
    fn gateway(&self) -> u64 {
        self.node as u64
    }

    async fn create_tables(&mut self) -> Result<(), OpError> {
        self.request_unit(SessionRequest::CreateTables).await
    }

    async fn begin(&mut self) -> Result<(), OpError> {
        self.in_transaction = true;
        self.request_unit(SessionRequest::Begin).await
    }

    async fn begin_read_committed(&mut self) -> Result<(), OpError> {
        self.in_transaction = true;
        self.request_unit(SessionRequest::BeginReadCommitted).await
    }

    async fn begin_as_of(&mut self, time: &str) -> Result<(), OpError> {
        self.in_transaction = true;
        self.request_unit(SessionRequest::BeginAsOf(time.into())).await
    }

    async fn current_time(&mut self) -> Result<String, OpError> {
        match self.request(SessionRequest::CurrentTime).await? {
            SessionResponse::Time(time) => Ok(time),
            _ => Err(OpError::Unexpected("unexpected response type".into())),
        }
    }

    async fn execute(&mut self, op: &Op) -> Result<OpResult, OpError> {
        match self.request(SessionRequest::Execute(op.clone())).await? {
            SessionResponse::Executed(result) => Ok(result),
            _ => Err(OpError::Unexpected("unexpected response type".into())),
        }
    }

    async fn commit(&mut self) -> Result<(), OpError> {
        let result = self.request_unit(SessionRequest::Commit).await;
        self.in_transaction = false;
        result
    }

    async fn rollback(&mut self) {
        self.in_transaction = false;
        // If the node has crashed, the transaction ended with it.
        let _ = self.request_unit(SessionRequest::Rollback).await;
    }
}
