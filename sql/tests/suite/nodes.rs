//! Test helpers that start SQL nodes in a deterministic simulation and open sessions on them.

use std::sync::Arc;

use crate::sink::TextSink;
use crate::world::World;
use cairn_sql::Result;
use cairn_sql::session::{ClientInfo, Session, SqlNode};
use cairn_txn::{DbConfig, ShippingMode};

/// Opens a superuser session whose default isolation level is SERIALIZABLE.
pub fn session(node: &Arc<SqlNode>, id: u32) -> Session {
    let settings = vec![("default_transaction_isolation".into(), "serializable".into())];
    let info = ClientInfo {
        user: "postgres".into(),
        database: "postgres".into(),
        settings,
        ..ClientInfo::default()
    };
    Session::new(node, id, info).expect("a session")
}

/// Returns the configuration with which the server opens the transaction layer.
pub fn config() -> DbConfig {
    let (catalog_span, subscribed_span) = (Some(SqlNode::catalog_span()), Some(SqlNode::notification_span()));
    let (object_keys_start, catalog_locks) =
        (SqlNode::object_lock_start(), Some(SqlNode::object_lock_span()));
    DbConfig {
        object_keys_start,
        catalog_locks,
        catalog_span,
        partial_change_key: Some(SqlNode::partial_change_key()),
        subscribed_span,
        history_pin_span: Some(SqlNode::history_pin_span()),
        existence_lock_prefix: Some(cairn_sql_catalog::rowenc::EXISTENCE_LOCK),
        contention_wait_micros: 500_000,
        locks_per_intent: 0,
        // Most tests are about the gateway's own requests, and many count them.
        shipping: std::env::var_os("CAIRN_FORCE_SHIPPING").map_or(ShippingMode::Off, |_| ShippingMode::Force),
        ..DbConfig::default()
    }
}

/// Runs a test with a new node.
pub fn with_node<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    test: impl FnOnce(World, Arc<SqlNode>) -> F + Send + 'static,
) {
    let world = World::new(seed);
    let (db, executor) = (world.open(config()), Arc::clone(&world.executor));
    executor.run(async move { test(world, SqlNode::open(db).await.expect("opens")).await });
}

/// Runs a test with two nodes: the leaseholder and a remote gateway.
pub fn with_nodes<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    test: impl FnOnce(World, [Arc<SqlNode>; 2]) -> F + Send + 'static,
) {
    with_configured_nodes(seed, config(), test);
}

/// Like [`with_nodes`], with another configuration.
pub fn with_configured_nodes<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    config: DbConfig,
    test: impl FnOnce(World, [Arc<SqlNode>; 2]) -> F + Send + 'static,
) {
    let world = World::new(seed);
    let executor = Arc::clone(&world.executor);
    executor.run(async move {
        let local = world.open_leaseholder(config.clone()).await;
        let remote = world.open_gateway(2, config).await;
        let local = SqlNode::open(local).await.expect("opens");
        let remote = SqlNode::open(remote).await.expect("opens");
        test(world, [local, remote]).await;
    });
}

/// A session whose results are returned as text.
pub struct Client(pub Session);

impl Client {
    pub fn new(node: &Arc<SqlNode>, id: u32) -> Client {
        Client(session(node, id))
    }

    /// Runs a simple query and returns its rows.
    pub async fn run(&mut self, sql: &str) -> Result<Vec<String>> {
        let mut output = TextSink::default();
        self.0.simple_query(sql, &mut output).await?;
        Ok(output.rows)
    }

    /// Like [`Self::run`], but panics on an error.
    pub async fn sql(&mut self, sql: &str) -> Vec<String> {
        self.run(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
    }
}
