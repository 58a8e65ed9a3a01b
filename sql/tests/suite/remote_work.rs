//! Fragments are visible while they run, and end with their statement.

use std::sync::Arc;

use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::join;
use tokio::sync::OwnedSemaphorePermit;

use crate::cluster::{Cluster, NODES};
use crate::nodes::{Client, config};

const JOIN: &str = "SELECT count(*) FROM t a JOIN t b USING (k)";
const WORKERS: &str = "FROM pg_stat_activity WHERE backend_type = 'parallel worker'";

struct Fixture<'a> {
    cluster: &'a Cluster,
    nodes: Vec<Arc<SqlNode>>,
}

/// Runs a test with session 7 at node 0, and a table that has a shard at each node.
fn with_fixture(faults: TestingKnobs, test: impl AsyncFnOnce(Fixture<'_>, Client)) {
    let cluster = Cluster::new(1, DbConfig { buckets: BUCKET_BYTES, faults, ..config() });
    cluster.run(async {
        cluster.start_all().await;
        let mut nodes = Vec::new();
        for node in 0..NODES {
            nodes.push(SqlNode::open(cluster.db(node).unwrap()).await.unwrap());
        }
        let mut client = Client::new(&nodes[0], 7);
        client.sql("CREATE ROLE other; CREATE TABLE t (k int PRIMARY KEY, v int)").await;
        client.sql("SELECT create_distributed_table('t', 'k')").await;
        client.sql("INSERT INTO t SELECT generate_series(1, 300), 0").await;
        client.sql("SET default_transaction_isolation = 'read committed'").await;
        let (first, last) = (BUCKET_BYTES.start, BUCKET_BYTES.end - 1);
        for (node, bucket) in [first, first.midpoint(last), last].into_iter().enumerate() {
            cluster.transfer_lease_of(&[bucket, 1], node).await;
        }
        cluster.sleep_ms(500).await;
        assert_eq!(client.sql(JOIN).await, ["300"]);
        test(Fixture { cluster: &cluster, nodes }, client).await;
    });
}

impl Fixture<'_> {
    /// Keeps the fragments at a node from finishing.
    fn occupy(&self, node: usize) -> OwnedSemaphorePermit {
        let permits = &self.nodes[node].workers.permits;
        permits.clone().try_acquire_many_owned(permits.available_permits() as u32).unwrap()
    }

    /// Returns the number of fragments at each node after a delay.
    async fn fragments_after(&self, ms: u64) -> Vec<usize> {
        self.cluster.sleep_ms(ms).await;
        self.nodes.iter().map(|node| node.workers.fragments.list().len()).collect()
    }
}

#[test]
fn fragments_are_listed_until_their_statement_is_canceled() {
    for keep_abandoned_fragments in [false, true] {
        let faults = TestingKnobs { keep_abandoned_fragments, ..TestingKnobs::default() };
        with_fixture(faults, async |fixture, mut client| {
            let _permits = [0, 1, 2].map(|node| fixture.occupy(node));
            let observe = async {
                let mut admin = Client::new(&fixture.nodes[1], 8);
                assert_eq!(fixture.fragments_after(3_000).await, [1, 1, 1]);
                // Their age shows that the probes have kept them alive.
                let list =
                    format!("SELECT leader_pid, usename, query, now() - backend_start > '2 s' {WORKERS}");
                assert_eq!(admin.sql(&list).await, vec![format!("7|postgres|{JOIN}|t"); NODES]);
                let pid = admin.sql(&format!("SELECT max(pid) {WORKERS}")).await.remove(0);
                let cancel = format!("SELECT pg_cancel_backend({pid})");
                let peek = format!("SET ROLE other; SELECT query FROM pg_stat_activity WHERE pid = {pid}");
                assert_eq!(admin.sql(&peek).await, ["<insufficient privilege>"]);
                assert_eq!(admin.run(&cancel).await.unwrap_err().state(), SqlState::INSUFFICIENT_PRIVILEGE);
                assert_eq!(admin.sql(&format!("RESET ROLE; {cancel}")).await, ["t"]);
            };
            let (outcome, ()) = join!(client.run(JOIN), observe);
            assert_eq!(outcome.unwrap_err().state(), SqlState::QUERY_CANCELED);
            assert_eq!(fixture.fragments_after(50).await, [usize::from(keep_abandoned_fragments); NODES]);
        });
    }
}

#[test]
fn fragments_end_when_their_results_are_no_longer_needed() {
    with_fixture(TestingKnobs::default(), async |fixture, mut client| {
        let (_permit, rows) = (fixture.occupy(2), "FROM t a JOIN t b USING (k)");
        let cursor = format!("DECLARE c NO SCROLL CURSOR FOR SELECT k {rows}; FETCH c");
        for (sql, left) in [
            (format!("SELECT sum(1 / a.v) {rows} -- fails"), 0),
            (format!("SELECT k {rows} LIMIT 1"), 0),
            (format!("{cursor}; CLOSE c"), 0),
            (cursor, 1),
        ] {
            let start = fixture.cluster.now_ms();
            assert_eq!(client.run(&format!("BEGIN; {sql}")).await.is_err(), sql.ends_with("fails"), "{sql}");
            assert!(fixture.cluster.now_ms() - start < 1_000, "{sql}");
            assert_eq!(fixture.fragments_after(50).await, [0, 0, left], "{sql}");
            client.sql("ROLLBACK").await;
            assert_eq!(fixture.fragments_after(50).await, [0; NODES], "{sql}");
        }
    });
}

#[test]
fn fragments_end_when_their_gateway_dies() {
    with_fixture(TestingKnobs::default(), async |fixture, mut client| {
        let _permits = [1, 2].map(|node| fixture.occupy(node));
        fixture.cluster.spawn(0, async move { drop(client.run(JOIN).await) });
        assert_eq!(fixture.fragments_after(200).await, [0, 1, 1]);
        fixture.cluster.crash(0);
        assert_eq!(fixture.fragments_after(1_200).await, [0; NODES]);
    });
}
