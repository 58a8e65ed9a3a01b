//! Object storage in memory, with latency, lost requests, lost responses and late writes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::{BoxFuture, Env};
use cairn_sql::backup::{ObjectStorage, StorageError};
use cairn_sql::jobs::{self, JobEnv};
use cairn_sql::session::SqlNode;
use cairn_txn::CancelToken;
use parking_lot::{Mutex, MutexGuard};

/// Objects by location and name, such as `b/repository`.
pub type Objects = BTreeMap<String, Bytes>;

/// The storage service. It outlives nodes and clusters.
#[derive(Clone, Default)]
pub struct MemoryStorage(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    pub objects: Objects,
    /// Latency of the reads and writes of data objects that start from now on.
    pub data_latency_ms: u64,
    /// Further latency of those that belong to the archive.
    pub change_latency_ms: u64,
    /// Percentage of requests that fail.
    pub failure_percent: u64,
    /// Failed requests that will still take effect.
    late: Vec<LateRequest>,
}

type LateRequest = Box<dyn FnOnce(&mut Objects) + Send>;

impl MemoryStorage {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn names(&self, prefix: &str) -> Vec<String> {
        self.state().objects.keys().filter(|name| name.starts_with(prefix)).cloned().collect()
    }

    pub fn start_jobs(&self, node: &Arc<SqlNode>) {
        let env = node.db().store().env().clone();
        jobs::start(node, Arc::new(Connection { service: self.clone(), env, location: String::new() }));
    }
}

/// One node's access to the service.
#[derive(Clone)]
struct Connection {
    service: MemoryStorage,
    env: Env,
    location: String,
}

impl JobEnv for Connection {
    fn open_storage(&self, url: &str) -> cairn_sql::Result<Arc<dyn ObjectStorage>> {
        let location = url.split_once('?').map_or(url, |(location, _)| location).to_owned();
        Ok(Arc::new(Connection { location, ..self.clone() }))
    }

    fn publisher(
        &self,
        _: &str,
    ) -> cairn_sql::Result<Box<dyn cairn_sql::replication::subscriber::PublisherConnector>> {
        Err(cairn_sql::SqlError::unsupported("a publisher in a simulation"))
    }

    fn run_session(
        &self,
        _: CancelToken,
        session: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, cairn_sql::Result<()>> {
        Box::pin(async move {
            session.await;
            Ok(())
        })
    }
}

impl Connection {
    /// Sends a request that calls `execute` with the objects and the key of `name`.
    fn request<T: Send + 'static>(
        &self,
        name: &str,
        execute: impl FnOnce(&mut Objects, String) -> T + Send + 'static,
    ) -> BoxFuture<'static, Result<T, StorageError>> {
        let (Connection { service, env, location }, is_data) =
            (self.clone(), name.starts_with("data/") || name.starts_with("changes/"));
        let key = format!("{location}/{name}");
        let latency = if is_data { service.state().data_latency_ms } else { 0 };
        let latency =
            latency + if name.starts_with("changes/") { service.state().change_latency_ms } else { 0 };
        Box::pin(async move {
            env.runtime.sleep(Duration::from_millis(latency + 1 + env.rng.next_u64() % 3)).await;
            let state = &mut *service.state();
            if env.rng.next_u64().is_multiple_of(8)
                && let Some(late) = state.late.pop()
            {
                late(&mut state.objects);
            }
            if env.rng.next_u64() % 100 >= state.failure_percent {
                return Ok(execute(&mut state.objects, key));
            }
            match env.rng.next_u64() % 3 {
                0 => drop(execute(&mut state.objects, key)),
                1 => state.late.push(Box::new(move |objects| drop(execute(objects, key)))),
                _ => {}
            }
            Err(StorageError::Unavailable("injected failure".into()))
        })
    }
}

impl ObjectStorage for Connection {
    fn location(&self) -> &str {
        &self.location
    }

    fn get(&self, name: &str) -> BoxFuture<'static, Result<Option<Bytes>, StorageError>> {
        self.request(name, |objects, key| objects.get(&key).cloned())
    }

    fn put(&self, name: &str, data: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request(name, move |objects, key| drop(objects.insert(key, data)))
    }

    fn put_if_absent(&self, name: &str, data: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request(name, move |objects, key| {
            objects.entry(key).or_insert(data);
        })
    }

    fn list(&self, directory: &str) -> BoxFuture<'static, Result<Vec<String>, StorageError>> {
        let directory = format!("{directory}/");
        self.request("", move |objects, root| {
            let names = objects.keys().rev().filter_map(|key| key.strip_prefix(&root));
            names.filter(|name| name.starts_with(&directory)).map(str::to_owned).collect()
        })
    }

    fn delete(&self, names: Vec<String>) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request("", move |objects, root| {
            names.iter().for_each(|name| drop(objects.remove(&format!("{root}{name}"))))
        })
    }
}
