//! A transaction whose rows are in one shard involves no other, even if it reads a lookup table.

use bytes::Bytes;
use cairn_raft::store::FIRST_SHARD;
use cairn_txn::DbConfig;

use super::{Nodes, start};
use crate::cluster::{Cluster, NODES};
use crate::nodes::{Client, config};

/// The second shard has the accounts of tenant 2, and the first shard everything else.
const SCHEMA: &str = "
    CREATE TABLE product (id int PRIMARY KEY, price int);
    CREATE TABLE account (tenant int, id int, balance int, product int REFERENCES product,
        PRIMARY KEY (tenant, id));
    INSERT INTO product SELECT g, g FROM generate_series(1, 50) g;
    INSERT INTO account SELECT t, a, 0 FROM generate_series(1, 2) t, generate_series(1, 10) a;
    ANALYZE";

const TRANSFER: &[&str] = &[
    "BEGIN",
    "SELECT balance FROM account WHERE tenant = 2 AND id = 1",
    "UPDATE account SET balance = balance - 1 WHERE tenant = 2 AND id = 1",
    "UPDATE account SET balance = balance + 1 WHERE tenant = 2 AND id = 2",
    "SELECT sum(balance) FROM account WHERE tenant = 2",
    "COMMIT",
];

const PURCHASE: &[&str] = &[
    "BEGIN",
    "DELETE FROM account WHERE tenant = 2 AND id = 11",
    "SELECT price FROM product WHERE id = 7",
    "INSERT INTO account VALUES (2, 11, 0, 7)",
    "SELECT price FROM account a JOIN product p ON p.id = product WHERE tenant = 2 AND a.id > 9",
    "COMMIT",
];

fn with_two_shards(test: impl AsyncFnOnce(&Cluster, &Nodes, &mut Client)) {
    // Only tables are leased.
    let user_data_start = Some(Bytes::copy_from_slice(&cairn_sql_catalog::rowenc::key::index_prefix(
        cairn_sql_catalog::rowenc::large_object::storage_index_id(0),
    )));
    let cluster = Cluster::new(0, DbConfig { user_data_start, ..config() });
    cluster.run(async {
        let nodes = start(&cluster, SCHEMA, &[("account", 2)]).await;
        test(&cluster, &nodes, &mut Client::new(&nodes.gateway, 2)).await;
    });
}

async fn run(client: &mut Client, statements: &[&str]) {
    for statement in statements {
        client.sql(statement).await;
    }
}

/// Returns the requests to the first shard's leaseholder, and the log entries of all shards.
async fn cost(cluster: &Cluster, nodes: &Nodes, client: &mut Client, statements: &[&str]) -> (u64, u64) {
    let store = nodes.leaseholder.db().store();
    let entries = || {
        store.ranges().shard_ids().iter().map(|shard| store.applied(*shard).unwrap().unwrap()).sum::<u64>()
    };
    cluster.sleep_ms(100).await;
    let before = entries();
    let requests = cluster.count_requests(nodes.gateway_index, async || run(client, statements).await).await;
    cluster.sleep_ms(100).await;
    assert!(store.lease(FIRST_SHARD).is_some());
    (requests[(nodes.gateway_index + 1) % NODES], (entries() - before) / 7)
}

#[test]
fn a_transaction_within_a_shard_needs_one_leaseholder_and_one_log_entry() {
    with_two_shards(async |cluster, nodes, client| {
        assert_eq!(cost(cluster, nodes, client, TRANSFER).await, (0, 1));
    });
}

#[test]
fn a_lookup_table_adds_no_request_and_is_never_stale() {
    with_two_shards(async |cluster, nodes, client| {
        for _ in 0..20 {
            run(client, PURCHASE).await;
            cluster.sleep_ms(200).await;
        }
        assert_eq!(cost(cluster, nodes, client, PURCHASE).await, (0, 1));

        let mut other = Client::new(&nodes.leaseholder, 3);
        client.sql("BEGIN; INSERT INTO account VALUES (2, 12, 0, 8)").await;
        let blocked = other.run("SET lock_timeout = '1s'; DELETE FROM product WHERE id = 8").await;
        assert_eq!(
            blocked.expect_err("the key is referenced").message(),
            "canceling statement due to lock timeout"
        );
        other.sql("UPDATE product SET price = 70 WHERE id = 7").await;
        assert_eq!(client.sql("SELECT price FROM product WHERE id = 7").await, ["70"]);
        client.sql("COMMIT").await;
    });
}
