//! Assembles a node's storage, transaction and SQL layers on top of an environment. Production and
//! the simulator share this code and differ only in the environment.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::SharedEngine;
use cairn_kv::env::Env;
use cairn_raft::{Store, StoreConfig, StoreError};
use cairn_sql::session::{SqlNode, may_have_intact_replica};
use cairn_sql::{SqlError, SqlState};
use cairn_sql_catalog::descriptor::tablespace::TABLESPACE_BYTES;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_sql_catalog::rowenc::{EXISTENCE_LOCK, key, large_object};
use cairn_txn::{Db, DbConfig, TxnError};

/// The layers of a node below the wire protocol.
pub struct Layers {
    /// Raft log, replicas and storage engine.
    pub store: Arc<Store>,
    /// Transaction layer.
    pub db: Arc<Db>,
    /// SQL state shared by all sessions.
    pub sql: Arc<SqlNode>,
}

/// Identifies the layer that failed to open.
#[derive(Debug, thiserror::Error)]
pub enum LayersError {
    #[error("the store does not open: {0}")]
    Store(#[from] StoreError),
    #[error("the database does not open: {0}")]
    Db(#[from] TxnError),
    #[error("the catalog does not load: {0}")]
    Sql(#[from] SqlError),
}

impl Layers {
    /// Recovers the store and opens the layers above it, from the bottom up.
    pub async fn open(
        env: Env,
        engine: SharedEngine,
        store: StoreConfig,
        db: DbConfig,
    ) -> Result<Layers, LayersError> {
        let store = Store::open(env, engine, store).await?;
        let db = Db::open(Arc::clone(&store), db).await?;
        let sql = open_sql(&db).await?;
        start_maintenance(&sql);
        Ok(Layers { store, db, sql })
    }
}

/// Returns the transaction layer configuration that the SQL layer requires.
pub fn db_config() -> DbConfig {
    DbConfig {
        object_keys_start: SqlNode::object_lock_start(),
        catalog_locks: Some(SqlNode::object_lock_span()),
        catalog_span: Some(SqlNode::catalog_span()),
        partial_change_key: Some(SqlNode::partial_change_key()),
        subscribed_span: Some(SqlNode::notification_span()),
        history_pin_span: Some(SqlNode::history_pin_span()),
        buckets: BUCKET_BYTES,
        tablespaces: TABLESPACE_BYTES,
        existence_lock_prefix: Some(EXISTENCE_LOCK),
        // The large objects of the built-in databases precede all tables.
        user_data_start: Some(key::index_prefix(large_object::storage_index_id(0)).to_vec().into()),
        contention_wait_micros: 500_000,
        relays_requests: true,
        // The buffer counts against the budget, and must leave room for statements.
        change_buffer_bytes: DbConfig::default()
            .change_buffer_bytes
            .min(cairn_sql_types::memory::budget() / 8),
        ..DbConfig::default()
    }
}

/// Opens the SQL layer, waiting until the database is available.
pub async fn open_sql(db: &Arc<Db>) -> Result<Arc<SqlNode>, SqlError> {
    let sql = retry_until_available(db, || SqlNode::open(Arc::clone(db))).await?;
    // Other nodes are reachable by now. Run one round of range gossip so that the first statements
    // know the leaseholders of their keys.
    db.refresh_range_cache().await;
    Ok(sql)
}

/// Starts the automatic maintenance of tables. It is supervised once the node runs jobs.
pub fn start_maintenance(sql: &SqlNode) {
    cairn_sql_exec::statistics::worker::start(sql.env());
    cairn_sql_exec::vector_index::worker::start(sql.env());
}

const STARTUP_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Number of retries after which the node logs that it is waiting.
const RETRIES_BEFORE_LOGGING: u32 = 40;

/// Runs a startup step, retrying while its range is unavailable because there is no leader or this
/// node has not found it yet. `work` must be idempotent.
///
/// It also retries while the leaseholder's store is damaged. This node may be the only one that can
/// take the lease, and so must keep running.
pub async fn retry_until_available<T, F: Future<Output = Result<T, SqlError>>>(
    db: &Db,
    work: impl Fn() -> F,
) -> Result<T, SqlError> {
    let mut retries = 0;
    loop {
        let error = match work().await {
            Err(error) if is_transient(&error) || may_have_intact_replica(db, &error) => error,
            done => return done,
        };
        retries += 1;
        if retries == RETRIES_BEFORE_LOGGING {
            tracing::info!(%error, "data is not available yet; waiting for other nodes");
        }
        db.store().env().runtime.sleep(STARTUP_RETRY_INTERVAL).await;
    }
}

fn is_transient(error: &SqlError) -> bool {
    let transient = [SqlState::CANNOT_CONNECT_NOW, SqlState::COMPLETION_UNKNOWN];
    error.fields().retryable || transient.contains(&error.state())
}
