//! The environment of a simulated node's jobs: object storage in memory, and replication
//! connections to the database `postgres` of the same cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Runtime};
use cairn_kv::sim::SimRuntime;
use cairn_server::connection::registry::{Registration, ShutdownPhase};
use cairn_sql::backup::{ObjectStorage, StorageError};
use cairn_sql::jobs::JobEnv;
use cairn_sql::replication::subscriber::{
    CONNECTION_FAILURE, PublisherConnection, PublisherConnector, TextRow,
};
use cairn_sql::session::{ClientInfo, Outcome, Session};
use cairn_sql::{Result, SqlError};
use cairn_txn::CancelToken;
use tokio::sync::mpsc;

use super::Process;
use crate::sim::cluster::client::wait_for_phase;
use crate::sim::cluster::world::SimCluster;
use crate::sim::sql_client::{OutputMessage, TextSink};

/// One in this many storage requests fails, half of them after taking effect.
const STORAGE_FAILURE_RATIO: u64 = 60;

type Objects = BTreeMap<String, Bytes>;
type StorageCall<T> = BoxFuture<'static, std::result::Result<T, StorageError>>;

struct Storage {
    world: Arc<SimCluster>,
    location: String,
}

struct Connector {
    world: Arc<SimCluster>,
    node: usize,
}

/// The subscriber's end of a replication connection.
struct Connection {
    world: Arc<SimCluster>,
    /// The machines of the subscriber and the publisher.
    route: (usize, usize),
    /// Query strings, and CopyData messages once a stream has started.
    requests: mpsc::UnboundedSender<Bytes>,
    responses: mpsc::UnboundedReceiver<Result<Vec<OutputMessage>>>,
    /// The data of a COPY that has not been received yet. `None` during a stream.
    copied: Option<Vec<Bytes>>,
}

/// The publisher's end of a replication connection.
struct Walsender {
    session: Session,
    registration: Registration,
    runtime: SimRuntime,
    requests: mpsc::UnboundedReceiver<Bytes>,
    responses: mpsc::UnboundedSender<Result<Vec<OutputMessage>>>,
}

impl JobEnv for Process {
    fn open_storage(&self, url: &str) -> Result<Arc<dyn ObjectStorage>> {
        Ok(Arc::new(Storage { world: self.world(), location: url.into() }))
    }

    fn publisher(&self, _connection: &str) -> Result<Box<dyn PublisherConnector>> {
        Ok(Box::new(Connector { world: self.world(), node: self.node }))
    }

    fn run_session(&self, _: CancelToken, session: BoxFuture<'static, ()>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            session.await;
            Ok(())
        })
    }
}

impl Storage {
    fn request<T: Send + 'static>(
        &self,
        execute: impl FnOnce(&mut Objects) -> T + Send + 'static,
    ) -> StorageCall<T> {
        let (world, location) = (Arc::clone(&self.world), self.location.clone());
        Box::pin(async move {
            world.sleep(world.rng.between(1, 10)).await;
            let fate = world.rng.below(2 * STORAGE_FAILURE_RATIO);
            let result = (fate > 0).then(|| execute(world.objects.lock().entry(location).or_default()));
            result.filter(|_| fate > 1).ok_or_else(|| StorageError::Unavailable("injected failure".into()))
        })
    }
}

impl ObjectStorage for Storage {
    fn location(&self) -> &str {
        &self.location
    }

    fn get(&self, name: &str) -> StorageCall<Option<Bytes>> {
        let name = name.to_owned();
        self.request(move |objects| objects.get(&name).cloned())
    }

    fn put(&self, name: &str, data: Bytes) -> StorageCall<()> {
        let name = name.to_owned();
        self.request(move |objects| drop(objects.insert(name, data)))
    }

    fn put_if_absent(&self, name: &str, data: Bytes) -> StorageCall<()> {
        let name = name.to_owned();
        self.request(move |objects| {
            objects.entry(name).or_insert(data);
        })
    }

    fn list(&self, directory: &str) -> StorageCall<Vec<String>> {
        let prefix = format!("{directory}/");
        self.request(move |objects| {
            objects.keys().filter(|name| name.starts_with(&prefix)).cloned().collect()
        })
    }

    fn delete(&self, names: Vec<String>) -> StorageCall<()> {
        self.request(move |objects| objects.retain(|name, _| !names.contains(name)))
    }
}

impl PublisherConnector for Connector {
    /// Connects to a random node that serves clients, as a load balancer would.
    fn connect<'a>(&'a self, _application: &'a str) -> BoxFuture<'a, Result<Box<dyn PublisherConnection>>> {
        Box::pin(async move {
            let world = Arc::clone(&self.world);
            let publisher = world.choose_serving().ok_or_else(lost)?;
            let (layers, state) = world.layers(publisher).zip(world.state(publisher)).ok_or_else(lost)?;
            let registration = state.sessions.register(true)?;
            let (user, database) = ("postgres".to_owned(), "postgres".to_owned());
            let client = ClientInfo { user, database, is_replication: true, ..ClientInfo::default() };
            let session = Session::new(&layers.sql, registration.handle().id(), client)?;
            let (requests, responses) = (mpsc::unbounded_channel(), mpsc::unbounded_channel());
            let runtime = world.machines[publisher].env.executor.runtime();
            let walsender = Walsender {
                session,
                registration,
                runtime: runtime.clone(),
                requests: requests.1,
                responses: responses.0,
            };
            runtime.spawn("walsender", Box::pin(walsender.run()));
            let route = (self.node, publisher);
            let connection =
                Connection { world, route, requests: requests.0, responses: responses.1, copied: None };
            Ok(Box::new(connection) as Box<dyn PublisherConnection>)
        })
    }
}

impl PublisherConnection for Connection {
    fn query<'a>(&'a mut self, sql: &'a str) -> BoxFuture<'a, Result<Vec<TextRow>>> {
        Box::pin(async move {
            self.send(sql.as_bytes()).await?;
            let (rows, copied) = split_output(self.responses.recv().await.ok_or_else(lost)??);
            self.copied = sql.starts_with("COPY").then_some(copied);
            Ok(rows)
        })
    }

    fn receive(&mut self) -> BoxFuture<'_, Result<Vec<Bytes>>> {
        Box::pin(async move {
            if let Some(copied) = &mut self.copied {
                return Ok(std::mem::take(copied));
            }
            loop {
                let (_, batch) = split_output(self.responses.recv().await.ok_or_else(lost)??);
                if !batch.is_empty() {
                    return Ok(batch);
                }
            }
        })
    }

    fn send<'a>(&'a mut self, data: &'a [u8]) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.world.travel(self.route.0, self.route.1).await.map_err(|_| lost())?;
            self.requests.send(Bytes::copy_from_slice(data)).map_err(|_| lost())
        })
    }
}

impl Walsender {
    /// Serves queries, and then one stream, until either side closes the connection.
    async fn run(mut self) {
        let mut sink = TextSink::default();
        loop {
            let request = tokio::select! {
                biased;
                () = wait_for_phase(&self.registration, ShutdownPhase::Draining) => None,
                request = self.requests.recv() => request,
            };
            let Some(request) = request else { break };
            let outcome = self.session.simple_query(&String::from_utf8_lossy(&request), &mut sink).await;
            let is_stream = matches!(outcome, Ok(Outcome::CopyBoth));
            self.respond(outcome.map(drop), &mut sink);
            if is_stream {
                let outcome = self.stream(&mut sink).await;
                self.respond(outcome, &mut sink);
                break;
            }
        }
        self.session.close().await;
    }

    async fn stream(&mut self, sink: &mut TextSink) -> Result<()> {
        while !self.responses.is_closed() && self.registration.handle().phase() == ShutdownPhase::Serving {
            self.session.stream_changes(sink).await?;
            self.respond(Ok(()), sink);
            while let Ok(data) = self.requests.try_recv() {
                self.session.copy_data(&data).await?;
            }
        }
        Ok(())
    }

    fn respond(&self, outcome: Result<()>, sink: &mut TextSink) {
        let messages = std::mem::take(&mut sink.messages);
        if self.runtime.is_running() {
            // The subscriber may have disconnected.
            let _ = self.responses.send(outcome.map(|()| messages));
        }
    }
}

/// Returns the rows and the CopyData messages of a session's output.
fn split_output(messages: Vec<OutputMessage>) -> (Vec<TextRow>, Vec<Bytes>) {
    let (mut rows, mut copied) = (Vec::new(), Vec::new());
    for message in messages {
        match message {
            OutputMessage::Row(row) => rows.push(row),
            OutputMessage::CopyData(data) => copied.push(Bytes::from(data)),
            _ => {}
        }
    }
    (rows, copied)
}

fn lost() -> SqlError {
    SqlError::new(CONNECTION_FAILURE, "lost the connection to the publisher")
}
