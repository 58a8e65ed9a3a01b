//! Statement shipping on a simulated cluster. The SQL scripts and the simulator compare its results
//! with those of a single node.

mod advisory;
mod failures;
mod large;
mod round_trips;
mod state;

use std::sync::Arc;

use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, ShippingMode, TestingKnobs};

use crate::cluster::{Cluster, NODES, id};
use crate::nodes::{Client, config};

const SCHEMA: &str = "
    CREATE TABLE kind (id int PRIMARY KEY);
    CREATE TABLE account (id int PRIMARY KEY, boss int, balance int, kind int REFERENCES kind);
    CREATE TABLE audit (id serial PRIMARY KEY, account int);
    CREATE TABLE note (n int);
    INSERT INTO kind VALUES (1), (2);
    INSERT INTO account SELECT g, g / 2, 0, 1 FROM generate_series(1, 20) g;
    CREATE FUNCTION pay(who int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE b int; BEGIN
        UPDATE account SET balance = balance + 1 WHERE id = who RETURNING balance INTO b;
        RETURN b; END $$";

struct Fixture<'a> {
    cluster: &'a Cluster,
    nodes: Vec<Arc<SqlNode>>,
    /// The indexes of the first leaseholder, of a node without a lease, and of another replica.
    leaseholder: usize,
    gateway: usize,
    third: usize,
}

/// Runs a test with a session at the gateway that ships all that it can, and one at the third node
/// that ships nothing.
fn with_cluster(size: usize, config: DbConfig, test: impl AsyncFnOnce(&Fixture<'_>, Client, Client)) {
    let config = DbConfig { shipping: ShippingMode::Auto, ..config };
    let mut voters = vec![(0..NODES).map(id).collect(); NODES];
    voters.resize(size, Vec::new());
    let cluster = Cluster::with_initial_voters(1, config, voters);
    cluster.run(async {
        let leaseholder = cluster.start_all().await;
        let mut nodes = Vec::new();
        for node in 0..size {
            nodes.push(SqlNode::open(cluster.db(node).unwrap()).await.unwrap());
        }
        Client::new(&nodes[leaseholder], 1).sql(SCHEMA).await;
        cluster.sleep_ms(200).await;
        let gateway = if size > NODES { size - 1 } else { (leaseholder + 1) % NODES };
        let fixture =
            Fixture { cluster: &cluster, nodes, leaseholder, gateway, third: (leaseholder + 2) % NODES };
        let (client, other) =
            (fixture.client(gateway, 2, "force").await, fixture.client(fixture.third, 3, "off").await);
        test(&fixture, client, other).await;
    });
}

fn with_faults(faults: TestingKnobs, test: impl AsyncFnOnce(&Fixture<'_>, Client, Client)) {
    with_cluster(NODES, DbConfig { faults, ..config() }, test);
}

fn with_fixture(test: impl AsyncFnOnce(&Fixture<'_>, Client, Client)) {
    with_faults(TestingKnobs::default(), test);
}

impl Fixture<'_> {
    async fn client(&self, node: usize, session: u32, mode: &str) -> Client {
        let mut client = Client::new(&self.nodes[node], session);
        client.sql(&format!("SET cairn.statement_shipping = {mode}")).await;
        client.sql("SET default_transaction_isolation = 'read committed'").await;
        client
    }

    /// Runs a statement at the gateway, and returns its rows and why it was not shipped.
    async fn run(&self, client: &mut Client, sql: &str) -> (Vec<String>, Option<&'static str>) {
        let stats = &self.nodes[self.gateway].statement_stats;
        stats.reset(|_| true, None);
        let rows = client.sql(sql).await;
        let [(_, counters)] = &stats.snapshot()[..] else { panic!("{sql} is not one statement") };
        (rows, (counters.shipped_calls == 0).then(|| counters.not_shipped.unwrap_or("local")))
    }

    async fn shipped(&self, client: &mut Client, sql: &str) -> Vec<String> {
        let (rows, reason) = self.run(client, sql).await;
        assert_eq!(reason, None, "{sql}");
        rows
    }

    /// Moves the rows of `account` to a shard of their own at the third node.
    async fn split(&self, client: &mut Client) {
        client.sql("ALTER TABLE account SPLIT AT VALUES (0) WITH NEW SHARD").await;
        let db = self.nodes[self.leaseholder].db();
        let shard = *db.store().ranges().shard_ids().iter().max().unwrap();
        db.relocate_lease(shard, id(self.third), &Default::default()).await.unwrap();
        self.cluster.sleep_ms(200).await;
    }
}

async fn error_of(client: &mut Client, sql: &str) -> String {
    client.run(sql).await.expect_err(sql).state().as_str().to_owned()
}
