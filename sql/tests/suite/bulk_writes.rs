//! Statements that write many scattered keys must use intent blocks, and keep their indexes right.

use cairn_kv::mvcc::{self, Strength};
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, TestingKnobs};

use crate::cluster::Cluster;
use crate::nodes::{Client, config};

/// Runs `test` with a table whose primary key is in another order than the index on `n`.
fn with_table(faults: TestingKnobs, test: impl AsyncFnOnce(&SqlNode, &mut Client)) {
    let config = DbConfig { resolve_lag_micros: 2_000_000, bulk_threshold_rows: 10, faults, ..config() };
    let cluster = Cluster::new(0, config);
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).expect("node is running");
        let node = SqlNode::open(db).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (id int PRIMARY KEY, n int, v int, pad text)").await;
        client.sql("CREATE INDEX ON t (n); CREATE INDEX ON t (v); SET enable_seqscan = off").await;
        test(&node, &mut client).await;
    });
}

fn insert(first: u32, last: u32) -> String {
    format!(
        "INSERT INTO t SELECT g * 7919 % 10007, g, g % 7, repeat('x', 1500) FROM generate_series({first}, {last}) g"
    )
}

#[test]
fn scattered_keys_are_written_in_blocks() {
    with_table(TestingKnobs::default(), async |node, client| {
        let singles = || {
            let locks =
                mvcc::locks(&**node.env().db().store().engine(), b"", b"", usize::MAX).expect("reads");
            locks.iter().filter(|lock| lock.strength == Strength::Intent).count()
        };
        // Each statement finds the intents of the previous one unresolved.
        for (statement, expected) in [
            (&*insert(1, 2100), "2100|6300"),
            (&*insert(2101, 2800), "2800|8400"),
            ("UPDATE t SET v = v + 1 WHERE n > 700", "2800|10500"),
            ("DELETE FROM t WHERE n <= 2100", "700|2800"),
        ] {
            client.sql(statement).await;
            assert!(singles() < 100, "{} individual intents after {statement}", singles());
            for column in ["id", "v"] {
                let query = format!("SELECT count(*), sum(v) FROM t WHERE {column} >= 0");
                assert_eq!(client.sql(&query).await, [expected], "{query} after {statement}");
            }
        }
    });
}

fn find_duplicates(faults: TestingKnobs) {
    with_table(faults, async |_, client| {
        client.sql(&insert(1, 100)).await;
        // The duplicate is a committed intent, a key in a committed block, or an own intent.
        for n in [1, 50, 201] {
            let statement = format!("{} UNION ALL SELECT {n} * 7919 % 10007, 0, 0, ''", insert(201, 300));
            let error = client.run(&statement).await.expect_err("duplicate was accepted");
            assert_eq!(error.state(), SqlState::UNIQUE_VIOLATION);
        }
    });
}

#[test]
fn blocks_find_duplicates_among_intents() {
    find_duplicates(TestingKnobs::default());
}

#[test]
#[should_panic(expected = "duplicate was accepted")]
fn blocks_that_ignore_intents_are_detected() {
    find_duplicates(TestingKnobs { blocks_ignore_intents: true, ..TestingKnobs::default() });
}
