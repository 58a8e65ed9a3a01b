//! Nodes in a world of their own, and sessions there.

use std::sync::Arc;

use crate::sink::Texts;
use crate::world::World;
use cairn_sql::Result;
use cairn_sql::session::{ClientInfo, Session, SqlNode};
use cairn_txn::DbConfig;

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

/// As a server opens the layer below.
pub fn config() -> DbConfig {
    let (watched, followed) = (Some(SqlNode::watched()), Some(SqlNode::followed()));
    let (objects, catalog_locks) = (SqlNode::objects(), Some(SqlNode::catalog_locks()));
    DbConfig { objects, catalog_locks, watched, followed, turn_micros: 500_000, ..DbConfig::default() }
}

/// Runs a test with a new node.
pub fn with_node<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    then: impl FnOnce(World, Arc<SqlNode>) -> F + Send + 'static,
) {
    let world = World::new(seed);
    let (db, executor) = (world.open(config()), Arc::clone(&world.executor));
    executor.run(async move { then(world, SqlNode::open(db).await.expect("opens")).await });
}

/// Runs a test with the node that has the lease, and one without.
pub fn with_nodes<F: Future<Output = ()> + Send + 'static>(
    seed: u64,
    then: impl FnOnce(World, [Arc<SqlNode>; 2]) -> F + Send + 'static,
) {
    let world = World::new(seed);
    let executor = Arc::clone(&world.executor);
    executor.run(async move {
        let near = world.open_leaseholder(config()).await;
        let far = world.open_gateway(2, config()).await;
        let near = SqlNode::open(near).await.expect("opens");
        let far = SqlNode::open(far).await.expect("opens");
        then(world, [near, far]).await;
    });
}

/// A client that is answered in text.
pub struct Client(pub Session);

impl Client {
    pub fn new(node: &Arc<SqlNode>, id: u32) -> Client {
        Client(session(node, id))
    }

    /// The rows of a simple query.
    pub async fn run(&mut self, sql: &str) -> Result<Vec<String>> {
        let mut answers = Texts::default();
        self.0.simple_query(sql, &mut answers).await?;
        Ok(answers.rows)
    }

    /// The same of one that must not fail.
    pub async fn sql(&mut self, sql: &str) -> Vec<String> {
        self.run(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"))
    }
}
