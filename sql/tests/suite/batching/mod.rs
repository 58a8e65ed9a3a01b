//! Request batching on a simulated cluster: its costs, and the behavior that it must preserve.
//! The simulator's random SQL workload compares the results of batched statements with those of a
//! single node.

mod autocommit_insert;
mod local_reads;
mod locks;
mod request_counts;
mod round_trips;
mod single_shard;

use std::sync::Arc;

use cairn_raft::store::FIRST_SHARD;
use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, ShippingMode};

use crate::cluster::{Cluster, NODES, id};
use crate::nodes::{Client, config};

const LEVELS: [&str; 3] = ["read committed", "repeatable read", "serializable"];

/// A cluster in which one node, the gateway, holds no lease.
struct Nodes {
    /// The leaseholder of the first shard.
    leaseholder: Arc<SqlNode>,
    gateway: Arc<SqlNode>,
    gateway_index: usize,
}

fn shipping_config() -> DbConfig {
    DbConfig { shipping: ShippingMode::Auto, ..config() }
}

/// Starts the cluster, runs `schema`, and starts a new shard at each table and key in `splits`.
async fn start(cluster: &Cluster, schema: &str, splits: &[(&str, u32)]) -> Nodes {
    let first = cluster.start_all().await;
    let db = cluster.db(first).expect("node is running");
    let leaseholder = SqlNode::open(Arc::clone(&db)).await.expect("opens");
    let mut client = Client::new(&leaseholder, 1);
    client.sql(schema).await;
    for (table, key) in splits {
        client.sql(&format!("ALTER TABLE {table} SPLIT AT VALUES ({key}) WITH NEW SHARD")).await;
    }
    let ranges = db.store().ranges();
    for (number, shard_id) in
        ranges.shard_ids().iter().filter(|shard_id| **shard_id != FIRST_SHARD).enumerate()
    {
        let to = id((first + (number + 1) % 2) % NODES);
        db.relocate_lease(*shard_id, to, &Default::default()).await.expect("lease transfer succeeds");
    }
    cluster.sleep_ms(200).await;
    let gateway_index = (first + 2) % NODES;
    let gateway = SqlNode::open(cluster.db(gateway_index).expect("node is running")).await.expect("opens");
    Nodes { leaseholder, gateway, gateway_index }
}
