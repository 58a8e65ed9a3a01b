//! A simulated client outside the cluster. It talks over a channel to a session task on one node,
//! so it survives that node's crash and sees it as a lost connection.

use std::future::poll_fn;
use std::task::Poll;

use cairn_kv::env::Runtime;
use cairn_server::connection::registry::{Registration, ShutdownPhase};
use cairn_sql::{SqlError, SqlState};
use cairn_txn::txn::SerialPosition;
use tokio::sync::{mpsc, oneshot};

use crate::client::{Client, Op, OpError, OpResult};
use crate::sim::sql_client::{SqlClient, TextResponse};

use super::process::volume::CORRUPT_BLOCK;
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
        SimConnection::open_database(world, node, "postgres")
    }

    /// Like [`SimConnection::open`]. Also returns `None` if the node does not know the database
    /// yet.
    pub fn open_database(world: &SimCluster, node: usize, database: &str) -> Option<SimConnection> {
        let layers = world.layers(node)?;
        let registration = world.state(node)?.sessions.register(true).ok()?;
        let client =
            SqlClient::open(&layers.sql, registration.handle().id(), database, "serializable").ok()?;
        let executor = world.machines[node].env.executor.clone();
        let (calls, requests) = mpsc::unbounded_channel();
        let runtime = executor.runtime();
        let is_running = {
            let runtime = runtime.clone();
            // A response produced after the node lost power must not reach the client.
            move || runtime.is_running()
        };
        runtime.spawn("session", Box::pin(serve(client, registration, requests, is_running)));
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

/// Completes once the node's SQL service has reached `phase`.
pub(super) async fn wait_for_phase(registration: &Registration, phase: ShutdownPhase) {
    let handle = registration.handle();
    poll_fn(|context| {
        handle.register_waker(context.waker());
        if handle.phase() >= phase { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

/// Returns whether a request has failed because it read a block that the nemesis has corrupted.
fn hit_corruption(response: &Result<SessionResponse, OpError>) -> bool {
    match response {
        Ok(SessionResponse::Queried(Err(error), ..)) => error.message().contains(CORRUPT_BLOCK),
        Err(OpError::Unexpected(message)) => message.contains(CORRUPT_BLOCK),
        _ => false,
    }
}

/// Executes requests on the node until the client disconnects, or the node drains or crashes.
async fn serve(
    mut client: SqlClient,
    registration: Registration,
    mut requests: mpsc::UnboundedReceiver<SessionCall>,
    is_running: impl Fn() -> bool,
) {
    loop {
        let last_phase = if client.is_idle() { ShutdownPhase::Draining } else { ShutdownPhase::Killed };
        let call = tokio::select! {
            biased;
            call = requests.recv() => call,
            () = wait_for_phase(&registration, last_phase) => break,
        };
        let Some((request, reply)) = call else { return };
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
        if hit_corruption(&response) {
            // The workloads treat internal errors as violations, but can handle a lost connection.
            break;
        }
        // The client may have disconnected.
        let _ = reply.send(response);
    }
    drop(requests);
    client.close().await;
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
