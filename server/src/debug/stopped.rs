//! `cairn debug open`: serves SQL from the store of a stopped node without modifying its files.
//!
//! Three engines are stacked:
//! 1. RocksDB, opened read-only, holds the data that the node had flushed.
//! 2. An in-memory overlay holds the rest of the log, replayed by `cairn_raft::stopped`. This is
//!    the state that the node would recover, and the one that `cairn_internal` shows.
//! 3. A second overlay holds a single-replica store that is bootstrapped on top of that state. Its
//!    log is in a temporary directory.
//!
//! The ordinary transaction and SQL layers run on the top overlay, so sessions use the same code as
//! in production. The SQL layer rejects writes. Changes made by startup, such as aborting
//! interrupted transactions, go to the top overlay and are discarded on exit.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::{Cf, Engine, OverlayEngine, SharedEngine, WriteBatch};
use cairn_kv::env::{Clock, Disk, Env, NoPeers};
use cairn_kv::{Timestamp, boxed, encoding, local_keys};
use cairn_kv_rocks::{RocksEngine, RocksOptions};
use cairn_raft::debug::offline::{OfflineStore, OnLogDamage, replay};
use cairn_raft::wal::reader::{self, ReplicaInfo};
use cairn_raft::{Store, StoreConfig};
use cairn_sql::session::SqlNode;
use cairn_sql::{SqlError, SqlState};
use cairn_sql_catalog::system::inspect::InspectedStore;
use cairn_sql_types::datetime::EPOCH_UNIX_MICROS;
use cairn_sql_types::{Datum, TextContext, Type, TypeKind, text_of};
use cairn_txn::cluster_version::BINARY_VERSIONS;
use cairn_txn::{Db, DbConfig};
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::cluster::node_file::NodeFile;
use crate::connection::MessageBudget;
use crate::connection::handshake::Handshake;
use crate::connection::listener::Listener;
use crate::connection::readiness::Readiness;
use crate::connection::registry::SessionRegistry;
use crate::connection::thread::ConnectionThreads;
use crate::env::disk::DirectoryDisk;
use crate::env::{SystemClock, SystemRng, TokioRuntime, create_temp_dir};
use crate::error::{Error, Result, describe_io_error};
use crate::node::layers::db_config;
use crate::node::store_directory::StoreDirectory;
use crate::node::{BindPolicy, bind, local_addr_of, store_error};

/// Memory budget for protocol messages larger than 1 MiB, shared by all connections.
const MESSAGE_BUDGET: usize = 64 << 20;

const MAX_CONNECTIONS: usize = 100;

/// Block cache size.
const CACHE_BYTES: usize = 128 << 20;

/// Error for a non-loopback address. This server has neither encryption nor passwords.
const EXPOSED_DATA_ERROR: &str = "would expose the data to anyone who reaches this machine: use a loopback address, or pass \
    --insecure if the network is trusted";

/// Bytes of disk space that temporary files must leave free.
const RESERVED_DISK_BYTES: u64 = 256 << 20;

/// A stopped node's store, with its log replayed in memory.
pub struct StoppedStore {
    /// The state that the node would recover on restart.
    pub engine: SharedEngine,
    /// The Raft log, opened read-only.
    pub log: Arc<dyn Disk>,
    pub(crate) replay: OfflineStore,
    /// Holds the lock that prevents a node from starting on this store.
    directory: StoreDirectory,
}

impl StoppedStore {
    /// Opens the store read-only and replays its log in memory.
    pub fn open(path: &Path, on_damage: OnLogDamage) -> Result<StoppedStore> {
        crate::node::check_collation_data()?;
        let directory = StoreDirectory::open_stopped(path)?;
        NodeFile::open(path)?.check_versions(BINARY_VERSIONS)?;
        let options = RocksOptions { cache_bytes: CACHE_BYTES, ..RocksOptions::default() };
        let flushed = RocksEngine::open_read_only(&directory.data_dir(), &options)
            .map_err(|error| store_error(path, &error.into()))?;
        let log = DirectoryDisk::open_read_only(&directory.log_dir()).map_err(|error| {
            Error::new(format!(
                "cannot open {}: {}",
                directory.log_dir().display(),
                describe_io_error(&error)
            ))
        })?;
        let engine: SharedEngine = Arc::new(OverlayEngine::new(Arc::new(flushed)));
        let stopped = replay(&log, &engine, Arc::new(SystemClock::default()), on_damage);
        let stopped = stopped.map_err(|error| store_error(path, &error))?;
        Ok(StoppedStore { engine, log: Arc::new(log), replay: stopped, directory })
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

/// A read-only SQL server for a [`StoppedStore`].
pub struct StoppedNode {
    store: StoppedStore,
    notice: SqlError,
    sql_addr: SocketAddr,
    stop_sql: oneshot::Sender<Duration>,
    listener: JoinHandle<()>,
    runtime: Arc<TokioRuntime>,
    /// Holds the log and the temporary files of the overlay store.
    _temp_dir: TempDir,
}

impl StoppedNode {
    /// Opens the store in `path` and starts serving SQL.
    #[boxed]
    pub async fn start(
        path: PathBuf,
        sql_addr: &str,
        insecure: bool,
        on_damage: OnLogDamage,
    ) -> Result<StoppedNode> {
        let policy =
            if insecure { BindPolicy::AnyAddress } else { BindPolicy::LoopbackOnly(EXPOSED_DATA_ERROR) };
        let socket = bind("SQL", "--sql-addr", sql_addr, policy).await?;
        let sql_addr = local_addr_of(&socket)?;
        let opened = tokio::task::spawn_blocking(move || {
            let store = StoppedStore::open(&path, on_damage)?;
            let replicas = reader::replicas(Arc::clone(&store.log), &*store.engine);
            let replicas = replicas.map_err(|error| store_error(&path, &error.into()))?;
            let spans: Vec<_> = replicas.values().flat_map(|replica| replica.descriptor.spans()).collect();
            let starts_span = |key: &[u8]| spans.iter().any(|(start, _)| start == key);
            let covers_all_keys = starts_span(b"") && spans.iter().all(|(_, end)| starts_span(end));
            // The notice describes the replica with the oldest closed timestamp.
            Ok((
                store,
                replicas.len(),
                covers_all_keys,
                replicas.into_values().min_by_key(ReplicaInfo::closed_timestamp),
            ))
        });
        let (store, shards, covers_all_keys, replica) =
            opened.await.map_err(|_| Error::new("opening the store panicked"))??;
        let path = store.path().to_owned();
        let Some(replica) = replica.filter(|_| store.replay.has_replica) else {
            return Err(Error::new(format!(
                "the store in {} holds no data: its node has not been given a replica yet",
                path.display()
            )));
        };
        let notice = build_notice(&replica, shards, covers_all_keys, store.replay.log_damage.as_deref());
        let temp_dir = create_temp_dir("debug")?;
        let runtime = TokioRuntime::current();
        let sql = open_sql(&store, &temp_dir, &runtime, notice.clone()).await;
        let sql = sql
            .map_err(|cause| Error::new(format!("cannot serve the store in {}: {cause}", path.display())))?;
        let readiness = Readiness::default();
        readiness.set_ready(sql);
        let registry =
            SessionRegistry::new(MAX_CONNECTIONS.min(ConnectionThreads::max_sessions()), Arc::new(SystemRng));
        let handshake = Handshake { insecure, ..Handshake::default() };
        let listener = Listener::new(readiness, registry, MessageBudget::new(MESSAGE_BUDGET), handshake);
        let (stop_sql, stopped) = oneshot::channel();
        let listener = tokio::spawn(listener.serve(socket, stopped));
        Ok(StoppedNode { store, notice, sql_addr, stop_sql, listener, runtime, _temp_dir: temp_dir })
    }

    /// Returns the store's directory.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Returns the bound address of the SQL listener.
    pub fn sql_addr(&self) -> SocketAddr {
        self.sql_addr
    }

    /// Returns the notice that describes the store to each client.
    pub fn notice(&self) -> &SqlError {
        &self.notice
    }

    /// Closes all sessions and stops the server.
    pub async fn stop(self) {
        // Fails only if the listener has already exited.
        let _ = self.stop_sql.send(Duration::ZERO);
        let _ = self.listener.await;
        self.runtime.stop().await;
    }
}

/// Bootstraps a single-replica store on an overlay of the stopped store, and opens SQL on it.
pub(crate) async fn open_sql(
    stopped: &StoppedStore,
    temp_dir: &TempDir,
    runtime: &Arc<TokioRuntime>,
    notice: SqlError,
) -> Result<Arc<SqlNode>, String> {
    let disk = |name: &str| {
        let path = temp_dir.path().join(name);
        DirectoryDisk::open(&path)
            .map_err(|error| format!("cannot open {}: {}", path.display(), describe_io_error(&error)))
    };
    let env = Env {
        clock: Arc::new(OffsetClock::after(stopped.replay.max_timestamp)),
        rng: Arc::new(SystemRng),
        runtime: Arc::clone(runtime) as _,
        disk: Arc::new(disk("log")?),
        temporary: Arc::new(disk("tmp")?.with_reserved_space(RESERVED_DISK_BYTES)),
        transport: Arc::new(NoPeers),
    };
    let engine = OverlayEngine::new(Arc::clone(&stopped.engine));
    let mut reset_batch = WriteBatch::default();
    reset_batch.delete(Cf::Local, local_keys::ident());
    for prefix in [local_keys::shard_descriptor_prefix(), local_keys::shard_state_prefix()] {
        let end = encoding::prefix_end(&prefix);
        reset_batch.delete_range(Cf::Local, prefix, end);
    }
    engine.write(&reset_batch).map_err(|error| error.to_string())?;
    // Disable garbage collection, so that all retained history stays readable.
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
    let inspected = InspectedStore { engine, log, live: None };
    let sql = SqlNode::open_stopped(db.map_err(|error| error.to_string())?, inspected, notice).await;
    sql.map_err(|error| error.message().to_string())
}

/// Builds the notice that tells sessions how up to date the store is. `replica` has the oldest
/// closed timestamp of the store's `shards` replicas. `covers_all_keys` is true if they cover the
/// whole key space.
fn build_notice(
    replica: &ReplicaInfo,
    shards: usize,
    covers_all_keys: bool,
    log_damage: Option<&str>,
) -> SqlError {
    let with_detail = |mut detail: String| {
        if !covers_all_keys {
            detail.insert_str(0, "Some ranges are on other nodes only: their rows are MISSING here. ");
        }
        let message =
            format!("this is the store of node {}, which is stopped: it can only be read", replica.store);
        SqlError::new(SqlState::SUCCESS, message)
            .detail(detail)
            .hint("SELECT * FROM cairn_internal.tables lists the available debug tables.")
    };
    if let Some(damage) = log_damage {
        return with_detail(format!(
            "Its log was salvaged up to a damaged record ({damage}). Later commits may be MISSING, and large or \
             multi-shard ones may be present in part."
        ));
    }
    let index = replica.state.index;
    let until = match replica.closed_timestamp() {
        Timestamp::MAX => {
            return with_detail(format!("It has all that was ever committed, up to log entry {index}."));
        }
        Timestamp::ZERO => "Other nodes may have committed more, at any time.".to_owned(),
        until => {
            let until = format_timestamp(until);
            format!("All commits up to {until} are present; later ones may be missing.")
        }
    };
    if shards > 1 {
        // The shards' logs are not ordered relative to each other, and the log of an idle shard
        // does not prove that the replica has missed nothing.
        return with_detail(format!(
            "It has {shards} shards. {until} A later transaction may be present in some shards only. This bound comes from the \
             least up-to-date shard, often an idle one: cairn_internal.ranges has closed_timestamp for each."
        ));
    }
    let unknown = match replica.log.last.saturating_sub(index) {
        0 => String::new(),
        count => format!(" {count} more entries in its log may or may not be committed."),
    };
    with_detail(format!("It has applied the log up to entry {index}.{unknown} {until}"))
}

/// Formats a timestamp as SQL displays a `timestamptz`.
pub fn format_timestamp(ts: Timestamp) -> String {
    let micros = ts.micros() as i64 - EPOCH_UNIX_MICROS;
    let time = Type::new(TypeKind::TimestampTz);
    text_of(&Datum::Timestamp(micros), time, &TextContext::default()).unwrap_or_default().to_string()
}

/// The system clock, shifted forward if necessary so that it is later than every timestamp in the
/// store.
struct OffsetClock {
    clock: SystemClock,
    offset_micros: u64,
}

impl OffsetClock {
    fn after(ts: Timestamp) -> OffsetClock {
        let clock = SystemClock::default();
        let offset_micros = (ts.micros() + 1).saturating_sub(clock.wall_micros());
        OffsetClock { clock, offset_micros }
    }
}

impl Clock for OffsetClock {
    fn wall_micros(&self) -> u64 {
        self.clock.wall_micros() + self.offset_micros
    }

    fn monotonic_nanos(&self) -> u64 {
        self.clock.monotonic_nanos()
    }
}
