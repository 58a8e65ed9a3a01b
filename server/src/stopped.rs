//! `cairn debug open`: the store of a stopped node answers SQL, and stays as it is to the last byte.
//!
//! Three things lie on one another:
//!
//! | | |
//! |---|---|
//! | RocksDB, opened for reading | what the node had flushed |
//! | a layer in memory | what its log has beyond that: the state that it would come back with (`cairn_raft::stopped`). `cairn_internal` shows this one |
//! | another layer | a store that is founded anew over that state, as its only replica, with a log among the temporary files |
//!
//! Over the last one run the layers of any node, so that sessions are served by what serves them in production; that
//! they only read is SQL's to see to. What a start does with a store, such as to end transactions that were cut off,
//! happens there and is forgotten.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::{Cf, Engine, LayerEngine, RocksEngine, RocksOptions, SharedEngine, WriteBatch};
use cairn_kv::seam::{Clock, Disk, Env, NoPeers};
use cairn_kv::{Timestamp, encoding, local_keys};
use cairn_raft::log_reader::{self, ReplicaInfo};
use cairn_raft::stopped::{Stopped, replay};
use cairn_raft::{Store, StoreConfig};
use cairn_sql::catalog::system::inspect::Inspected;
use cairn_sql::session::SqlNode;
use cairn_sql::types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql::types::{Datum, TextContext, Type, TypeKind, text_of};
use cairn_sql::{SqlError, SqlState};
use cairn_txn::{Db, DbConfig};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::connection::Budget;
use crate::connection::door::Door;
use crate::connection::gate::Gate;
use crate::connection::listener::Listener;
use crate::connection::registry::Registry;
use crate::connection::thread::Threads;
use crate::disk::DirectoryDisk;
use crate::error::{Error, Result, reason};
use crate::folder::Folder;
use crate::layers::db_config;
use crate::node::{Reach, address_of, bind, store_error};
use crate::seams::{SystemClock, SystemRng, TokioRuntime};
use crate::store_directory::StoreDirectory;

/// Memory for messages above a mebibyte, of all connections together.
const MESSAGE_BUDGET: usize = 64 << 20;

/// Sessions at a time.
const MAX_CONNECTIONS: usize = 100;

/// Bytes of the block cache.
const CACHE_BYTES: usize = 128 << 20;

/// Why only this machine may reach it: it is neither encrypted nor asks for a password.
const IN_THE_OPEN: &str = "would show what is there to anyone who reaches this machine: use a loopback address, or say \
    --insecure if the network is yours alone";

/// Bytes of the file system that temporary files leave free.
const FREE_SPACE: u64 = 256 << 20;

/// What a stopped store holds: its engine with its log applied in memory.
pub struct StoppedStore {
    /// The state that the node would come back with.
    pub engine: SharedEngine,
    /// Its log, open for reading.
    pub log: Arc<dyn Disk>,
    stopped: Stopped,
    /// Keeps nodes from starting on it.
    directory: StoreDirectory,
}

impl StoppedStore {
    /// Reads the store in a directory, without changing anything there.
    pub fn open(path: &Path) -> Result<StoppedStore> {
        let directory = StoreDirectory::open_stopped(path)?;
        let options = RocksOptions { cache_bytes: CACHE_BYTES, ..RocksOptions::default() };
        let flushed = RocksEngine::open_read_only(&directory.data(), &options)
            .map_err(|error| store_error(path, &error.into()))?;
        let log = DirectoryDisk::open_read_only(&directory.log()).map_err(|error| {
            Error::new(format!("cannot open {}: {}", directory.log().display(), reason(&error)))
        })?;
        let engine = LayerEngine::over(Arc::new(flushed));
        let stopped = replay(&log, &engine, Arc::new(SystemClock::default()));
        let stopped = stopped.map_err(|error| store_error(path, &error))?;
        Ok(StoppedStore { engine: Arc::new(engine), log: Arc::new(log), stopped, directory })
    }

    /// The directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// A stopped node that answers SQL.
pub struct StoppedNode {
    store: StoppedStore,
    notice: SqlError,
    sql_addr: SocketAddr,
    stop_sql: oneshot::Sender<Duration>,
    listener: JoinHandle<()>,
    runtime: Arc<TokioRuntime>,
    /// Log and temporary files of the store in memory.
    _folder: Folder,
}

impl StoppedNode {
    /// Opens the store in a directory and begins to serve.
    pub async fn start(path: PathBuf, sql_addr: &str, insecure: bool) -> Result<StoppedNode> {
        let reach = if insecure { Reach::Everywhere } else { Reach::Here(IN_THE_OPEN) };
        let socket = bind("SQL", "--sql-addr", sql_addr, reach).await?;
        let sql_addr = address_of(&socket)?;
        let opened = tokio::task::spawn_blocking(move || {
            let store = StoppedStore::open(&path)?;
            let replicas = log_reader::replicas(Arc::clone(&store.log), &*store.engine);
            let replicas = replicas.map_err(|error| store_error(&path, &error.into()))?;
            let has = |key: &[u8]| replicas.values().any(|of| of.descriptor.start == key);
            let is_whole = has(b"") && replicas.values().all(|of| has(&of.descriptor.end));
            // What one of them lacks is told of all.
            Ok((
                store,
                replicas.len(),
                is_whole,
                replicas.into_values().min_by_key(ReplicaInfo::complete_until),
            ))
        });
        let (store, ranges, is_whole, replica) =
            opened.await.map_err(|_| Error::new("opening the store panicked"))??;
        let path = store.path().to_owned();
        let Some(replica) = replica.filter(|_| store.stopped.has_replica) else {
            return Err(Error::new(format!(
                "the store in {} holds no data: its node has not been given a replica yet",
                path.display()
            )));
        };
        let notice = notice(&replica, ranges, is_whole);
        let folder = Folder::create("debug")?;
        let runtime = TokioRuntime::current();
        let sql = open_sql(&store, &folder, &runtime, notice.clone()).await;
        let sql =
            sql.map_err(|why| Error::new(format!("cannot serve the store in {}: {why}", path.display())))?;
        let gate = Gate::default();
        gate.open(sql);
        let registry = Registry::new(MAX_CONNECTIONS.min(Threads::most()), Arc::new(SystemRng));
        let door = Door { keyring: None, insecure };
        let listener = Listener::new(gate, registry, Budget::new(MESSAGE_BUDGET), door);
        let (stop_sql, stopped) = oneshot::channel();
        let listener = tokio::spawn(listener.serve(socket, stopped));
        Ok(StoppedNode { store, notice, sql_addr, stop_sql, listener, runtime, _folder: folder })
    }

    /// The store's directory.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Where SQL clients connect.
    pub fn sql_addr(&self) -> SocketAddr {
        self.sql_addr
    }

    /// What clients are told of the store.
    pub fn notice(&self) -> &SqlError {
        &self.notice
    }

    /// Ends all sessions.
    pub async fn stop(self) {
        // An error: the listener has ended by itself.
        let _ = self.stop_sql.send(Duration::ZERO);
        let _ = self.listener.await;
        self.runtime.stop().await;
    }
}

/// Founds a store over the state of the stopped one and opens SQL over it; an error is why that does not go.
async fn open_sql(
    stopped: &StoppedStore,
    folder: &Folder,
    runtime: &Arc<TokioRuntime>,
    notice: SqlError,
) -> Result<Arc<SqlNode>, String> {
    let disk = |name: &str| {
        let path = folder.path().join(name);
        DirectoryDisk::open(&path)
            .map_err(|error| format!("cannot open {}: {}", path.display(), reason(&error)))
    };
    let env = Env {
        clock: Arc::new(LaterClock::after(stopped.stopped.after)),
        rng: Arc::new(SystemRng),
        runtime: Arc::clone(runtime) as _,
        disk: Arc::new(disk("log")?),
        temporary: Arc::new(disk("tmp")?.leaving(FREE_SPACE)),
        transport: Arc::new(NoPeers),
    };
    let engine = LayerEngine::over(Arc::clone(&stopped.engine));
    let mut anew = WriteBatch::default();
    anew.delete(Cf::Local, local_keys::ident());
    for prefix in [local_keys::range_descriptors(), local_keys::range_states()] {
        let end = encoding::prefix_end(&prefix);
        anew.delete_range(Cf::Local, prefix, end);
    }
    engine.write(&anew).map_err(|error| error.to_string())?;
    // All that the store has kept stays readable, however long it is looked at.
    let never = Timestamp::MAX.micros();
    let config = DbConfig {
        gc_ttl_micros: never,
        tombstone_lag_micros: never,
        marker_lag_micros: never,
        ..db_config()
    };
    let store = Store::open(env, Arc::new(engine), StoreConfig::default()).await;
    let db = Db::open(store.map_err(|error| error.to_string())?, config).await;
    let (engine, log) = (Arc::clone(&stopped.engine), Arc::clone(&stopped.log));
    let inspected = Inspected { engine, log, live: None };
    let sql = SqlNode::open_stopped(db.map_err(|error| error.to_string())?, inspected, notice).await;
    sql.map_err(|error| error.message().to_string())
}

/// What sessions are told: how much of the truth this store has, of whose `ranges` that of `replica` has least. `is_whole`: they
/// have all keys.
fn notice(replica: &ReplicaInfo, ranges: usize, is_whole: bool) -> SqlError {
    let what = |mut detail: String| {
        if !is_whole {
            detail.insert_str(0, "Some ranges are on other nodes only: their rows are MISSING here. ");
        }
        let message =
            format!("this is the store of node {}, which is stopped: it can only be read", replica.store);
        SqlError::new(SqlState::SUCCESS, message)
            .detail(detail)
            .hint("SELECT * FROM cairn_internal.tables shows what else there is to see.")
    };
    let index = replica.state.index;
    let until = match replica.complete_until() {
        Timestamp::MAX => {
            return what(format!("It has all that was ever committed, up to log entry {index}."));
        }
        Timestamp::ZERO => "Other nodes may have committed more, at any time.".to_owned(),
        until => {
            let until = time_of(until);
            format!("All that was committed until {until} is here, what is newer may be missing.")
        }
    };
    if ranges > 1 {
        // Their logs are in no order to one another. That of an idle one does not say that nothing has been missed.
        return what(format!(
            "It has {ranges} ranges. {until} Of such a transaction some ranges may have their part. That goes by the \
             range of which least is known, often an idle one: cairn_internal.ranges has complete_until for each."
        ));
    }
    let unknown = match replica.log.last.saturating_sub(index) {
        0 => String::new(),
        count => format!(" {count} more in its log may be committed or not."),
    };
    what(format!("It has applied the log up to entry {index}.{unknown} {until}"))
}

/// A time as SQL shows it.
pub fn time_of(ts: Timestamp) -> String {
    let micros = ts.micros() as i64 - EPOCH_UNIX_MICROS;
    let time = Type::new(TypeKind::TimestampTz);
    text_of(&Datum::Timestamp(micros), time, &TextContext::default()).unwrap_or_default().to_string()
}

/// The system's clocks, where these are ahead of all that the store has seen; else as far ahead as they have to be.
struct LaterClock {
    clock: SystemClock,
    ahead_micros: u64,
}

impl LaterClock {
    fn after(ts: Timestamp) -> LaterClock {
        let clock = SystemClock::default();
        let ahead_micros = (ts.micros() + 1).saturating_sub(clock.wall_micros());
        LaterClock { clock, ahead_micros }
    }
}

impl Clock for LaterClock {
    fn wall_micros(&self) -> u64 {
        self.clock.wall_micros() + self.ahead_micros
    }

    fn monotonic_nanos(&self) -> u64 {
        self.clock.monotonic_nanos()
    }
}
