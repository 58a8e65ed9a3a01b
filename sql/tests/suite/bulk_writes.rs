//! Statements that write many scattered keys must use intent blocks, and keep their indexes right.

use std::sync::Arc;

use cairn_kv::mvcc::{self, Strength};
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, TestingKnobs};

use crate::cluster::Cluster;
use crate::nodes::{Client, config};

/// Runs `test` with a table whose primary key is in another order than the index on `n`.
fn with_table(faults: TestingKnobs, test: impl AsyncFnOnce(&Arc<SqlNode>, &mut Client)) {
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

fn count_locks(node: &SqlNode, strength: Strength) -> usize {
    let locks = mvcc::locks(&**node.env().db().store().engine(), b"", b"", usize::MAX).expect("reads");
    locks.iter().filter(|lock| lock.strength == strength).count()
}

#[test]
fn scattered_keys_are_written_in_blocks() {
    write_scattered_keys("64MB");
}

#[test]
#[ignore = "long"]
fn scattered_keys_beyond_work_mem_are_written_in_blocks() {
    write_scattered_keys("64kB");
}

fn write_scattered_keys(work_mem: &str) {
    with_table(TestingKnobs::default(), async |node, client| {
        client.sql(&format!("SET work_mem = '{work_mem}'")).await;
        // Each statement finds the intents of the previous one unresolved.
        for (statement, expected) in [
            (&*insert(1, 2100), "2100|6300"),
            (&*insert(2101, 2800), "2800|8400"),
            ("UPDATE t SET v = v + 1 WHERE n > 700", "2800|10500"),
            ("DELETE FROM t WHERE n <= 2100", "700|2800"),
        ] {
            client.sql(statement).await;
            assert!(count_locks(node, Strength::Intent) < 100, "individual intents after {statement}");
            for column in ["id", "v"] {
                let query = format!("SELECT count(*), sum(v) FROM t WHERE {column} >= 0");
                assert_eq!(client.sql(&query).await, [expected], "{query} after {statement}");
            }
        }
    });
}

#[test]
fn concurrent_loads_are_written_in_blocks() {
    with_table(TestingKnobs::default(), async |node, client| {
        let mut other = Client::new(node, 2);
        client.sql("BEGIN").await;
        client.sql(&insert(1, 100)).await;
        other.sql(&insert(101, 200)).await;
        assert!(count_locks(node, Strength::Intent) < 100);
        other.sql("SET lock_timeout = '10ms'").await;
        let statement = format!("{} UNION ALL SELECT 50 * 7919 % 10007, 0, 0, ''", insert(201, 300));
        other.run(&statement).await.expect_err("the key is in an uncommitted block");
        client.sql("COMMIT").await;
        assert_eq!(client.sql("SELECT count(*), sum(n) FROM t").await, ["200|20100"]);
    });
}

#[test]
fn partitions_with_foreign_keys_are_changed_in_blocks() {
    with_table(TestingKnobs::default(), async |node, client| {
        for statement in [
            "CREATE TABLE parent (id int PRIMARY KEY)",
            "CREATE TABLE p (id int PRIMARY KEY, r int REFERENCES parent) PARTITION BY RANGE (id)",
            "CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (50)",
            "CREATE TABLE p2 PARTITION OF p DEFAULT",
            "CREATE INDEX ON p2 (r)",
            "INSERT INTO parent SELECT generate_series(0, 100)",
            "INSERT INTO p SELECT g, g FROM generate_series(0, 99) g",
            "SELECT pg_sleep(3)",
            "UPDATE p SET r = r + 1",
        ] {
            client.sql(statement).await;
        }
        assert!(count_locks(node, Strength::Block) >= 3);
        for statement in ["UPDATE p SET r = r + 1", "DELETE FROM parent"] {
            let error = client.run(statement).await.expect_err("a parent is missing");
            assert_eq!(error.state(), SqlState::FOREIGN_KEY_VIOLATION);
        }
        client.sql("UPDATE p SET id = id + id % 2 * 1000").await;
        client.sql("DELETE FROM p WHERE id < 1000").await;
        assert_eq!(client.sql("SELECT count(*), sum(r) FROM p2 WHERE r > 0").await, ["50|2550"]);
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

fn find_duplicate_in_pipeline(faults: TestingKnobs) {
    with_table(faults, async |_, client| {
        // A command holds about 170 of these rows, so this key is in the second.
        client.sql("INSERT INTO t VALUES (270, 0, 0, '')").await;
        let statement = "INSERT INTO t SELECT g, g, g, repeat('x', 1500) FROM generate_series(1, 400) g";
        let error = client.run(statement).await.expect_err("duplicate was accepted");
        assert_eq!(error.state(), SqlState::UNIQUE_VIOLATION);
    });
}

#[test]
fn pipeline_stops_at_a_duplicate() {
    find_duplicate_in_pipeline(TestingKnobs::default());
}

#[test]
#[should_panic(expected = "duplicate was accepted")]
fn pipeline_that_skips_a_command_is_detected() {
    find_duplicate_in_pipeline(TestingKnobs { skip_rejected_blocks: true, ..TestingKnobs::default() });
}

fn read_replaced_entries(faults: TestingKnobs) {
    with_table(faults, async |node, client| {
        let (mut old, query) = (Client::new(node, 2), "SELECT count(*), sum(n) FROM t WHERE n > 0");
        client.sql(&insert(1, 40)).await;
        old.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; SET enable_seqscan = off").await;
        assert_eq!(old.sql(query).await, ["40|820"]);
        for statement in [&*insert(41, 80), "DELETE FROM t", &*insert(21, 60), "SELECT pg_sleep(3)"] {
            client.sql(statement).await;
        }
        assert_eq!(count_locks(node, Strength::Block), 0);
        assert_eq!(old.sql(query).await, ["40|820"]);
        assert_eq!(client.sql(query).await, ["40|1620"]);
    });
}

#[test]
fn deleted_index_entries_keep_their_history() {
    read_replaced_entries(TestingKnobs::default());
}

#[test]
#[should_panic(expected = "superseded version is not the newest")]
fn misplaced_superseded_ages_are_detected() {
    read_replaced_entries(TestingKnobs { misplaced_superseded_ages: true, ..TestingKnobs::default() });
}

#[test]
fn key_share_waits_only_for_intents_that_may_change_the_key() {
    with_table(TestingKnobs::default(), async |node, client| {
        let mut other = Client::new(node, 2);
        other.sql("SET lock_timeout = '10ms'").await;
        client.sql("INSERT INTO t SELECT g, g, 0, '' FROM generate_series(1, 100) g").await;
        client.sql("SELECT pg_sleep(3)").await;
        client.sql("BEGIN; SET LOCAL lock_timeout = '10ms'; SELECT FROM t WHERE id = 1 FOR UPDATE").await;
        client.sql("UPDATE t SET v = 1 WHERE id <= 2; DELETE FROM t WHERE id = 3").await;
        client.sql("UPDATE t SET v = 1 WHERE id BETWEEN 10 AND 50; DELETE FROM t WHERE id > 50").await;
        other.run("SELECT FROM t WHERE id = 30 FOR SHARE").await.expect_err("the row is being updated");
        for (id, waits) in [(1, true), (2, false), (3, true), (30, false), (31, false), (70, true)] {
            let query = format!("SELECT v FROM t WHERE id = {id} FOR KEY SHARE");
            assert_eq!(other.run(&query).await.is_err(), waits, "row {id}");
            assert_eq!(other.sql(&format!("{query} SKIP LOCKED")).await.is_empty(), waits, "row {id}");
        }
        other.sql("BEGIN").await;
        assert_eq!(other.sql("SELECT v FROM t WHERE id = 31 FOR KEY SHARE").await, ["0"]);
        client.sql("SAVEPOINT s").await;
        for statement in ["DELETE FROM t", "UPDATE t SET id = id + 1000"] {
            let error = client.run(statement).await.expect_err("a key is locked");
            assert_eq!(error.state(), SqlState::LOCK_NOT_AVAILABLE);
            client.sql("ROLLBACK TO s").await;
        }
    });
}

#[test]
fn resolution_yields_to_bulk_changes_for_a_bounded_time() {
    with_table(TestingKnobs::default(), async |node, client| {
        // Only the first rows of this statement get individual intents.
        client.sql("INSERT INTO t SELECT g, g, 0, '' FROM generate_series(1, 40) g").await;
        client.sql("SELECT pg_sleep(1.9)").await;
        for round in 0..22 {
            client.sql("UPDATE t SET pad = 'x'").await;
            client.sql("SELECT pg_sleep(0.12)").await;
            assert!(round > 3 || count_locks(node, Strength::Intent) > 0, "round {round}");
        }
        assert_eq!(count_locks(node, Strength::Intent), 0);
    });
}

/// The snapshot must pass the deletion. Otherwise the old index entries lead to the new rows.
#[test]
fn serializable_insert_replaces_rows_that_were_deleted_after_its_snapshot() {
    with_table(TestingKnobs::default(), async |node, client| {
        let mut other = Client::new(node, 2);
        let insert = |v: u32| format!("INSERT INTO t SELECT g, g, {v} FROM generate_series(1, 50) g");
        client.sql(&format!("CREATE TABLE unrelated (n int); {}", insert(1))).await;
        client.sql("BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM unrelated").await;
        other.sql("DELETE FROM t WHERE id <= 20").await;
        other.sql("DELETE FROM t").await;
        client.sql(&insert(2)).await;
        assert_eq!(client.sql("SELECT count(id + n) FROM t WHERE v = 1").await, ["0"]);
        assert_eq!(client.sql("DELETE FROM t WHERE v IN (1, 2) RETURNING id").await.len(), 50);
        client.sql("COMMIT").await;
    });
}
