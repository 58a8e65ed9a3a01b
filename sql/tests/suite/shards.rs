//! SQL on a simulated three-node cluster in which a table and the catalog are in different shards,
//! with different leaseholders.
//!
//! The tests cover the number of requests per statement, table locks and privileges across shards,
//! serializability when a snapshot advances on reaching another shard, and concurrent schema
//! changes under fault injection.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::{Cf, Engine};
use cairn_kv::env::{Clock, Rng, Runtime};
use cairn_kv::sim::Link;
use cairn_raft::store::FIRST_SHARD;
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::cluster::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id};
use crate::nodes::{Client, config};
use crate::sink::TextSink;
use crate::world::SeededRng;

const ROWS: u64 = 12;

/// Starts the cluster and creates table `t` in a shard of its own. Returns the catalog's
/// leaseholder, the table's leaseholder and the remaining node.
async fn start_with_table_shard(cluster: &Cluster) -> [usize; NODES] {
    let catalog_node = cluster.start_all().await;
    let nodes = [0, 1, 2].map(|number| (catalog_node + number) % NODES);
    let db = cluster.db(catalog_node).expect("node is running");
    let mut client = Client::new(&SqlNode::open(Arc::clone(&db)).await.expect("opens"), 1);
    client.sql("CREATE TABLE t (id int PRIMARY KEY, width int, v int)").await;
    client.sql(&format!("INSERT INTO t SELECT g, 3, 0 FROM generate_series(1, {ROWS}) g")).await;
    client.sql("ALTER TABLE t SPLIT AT VALUES (0) WITH NEW SHARD").await;
    let shard_id = db.store().ranges().shard_ids().iter().copied().find(|shard_id| *shard_id != FIRST_SHARD);
    db.relocate_lease(shard_id.expect("a second shard exists"), id(nodes[1]), &Default::default())
        .await
        .expect("lease transfer succeeds");
    assert_eq!(cluster.wait_for_leader(1_000).await, catalog_node);
    nodes
}

async fn connect(cluster: &Cluster, node: usize) -> Client {
    let sql = SqlNode::open(cluster.db(node).expect("node is running")).await.expect("opens");
    Client::new(&sql, 2 + node as u32)
}

#[test]
fn statements_contact_only_their_tables_leaseholder() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [_, table_node, third_node] = start_with_table_shard(&cluster).await;
        for (gateway, is_remote) in [(table_node, false), (third_node, true)] {
            let mut client = connect(&cluster, gateway).await;
            for level in ["serializable", "read committed"] {
                client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
                for (sql, requests) in [
                    ("SELECT v FROM t WHERE id = 3", 1),
                    ("UPDATE t SET v = v + 1 WHERE id = 3", 2),
                    ("BEGIN; UPDATE t SET v = 1 WHERE id = 3; UPDATE t SET v = 2 WHERE id = 4; COMMIT", 3),
                ] {
                    let mut expected = [0; NODES];
                    expected[table_node] = if is_remote { requests } else { 0 };
                    let sent = cluster.count_requests(gateway, async || drop(client.sql(sql).await)).await;
                    assert_eq!(sent, expected, "{level}: {sql}");
                }
            }
        }
    });
}

/// When the catalog's shard gets a new lease, a node reloads its catalog, and all its sessions wait
/// for the reload. They must not pay for it one after another.
#[test]
fn sessions_share_catalog_reload_after_lease_transfer() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let node = SqlNode::open(cluster.db(third_node).expect("node is running")).await.expect("opens");
        let mut clients: Vec<Client> = (2..102).map(|number| Client::new(&node, number)).collect();
        clients[0].sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        let db = cluster.db(catalog_node).expect("node is running");
        db.relocate_lease(FIRST_SHARD, id(table_node), &Default::default()).await.expect("moves");
        cluster.sleep_ms(200).await;
        assert_eq!(cluster.wait_for_leader(1_000).await, table_node);
        let slow_link = Link { delay_nanos: (10_000_000, 10_000_000), ..Link::default() };
        cluster.network.set_link(id(third_node), id(table_node), slow_link);
        let start_ms = cluster.now_ms();
        join_all(clients.iter_mut().map(|client| client.sql("SELECT id FROM u WHERE id = 1"))).await;
        let round_trips = (cluster.now_ms() - start_ms) / 10;
        assert!(round_trips < 30, "{round_trips} round trips");
    });
}

/// Many sessions run LISTEN at once when a connection pool reconnects after its node has died.
#[test]
fn concurrent_listen_statements_do_not_serialize() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let node = SqlNode::open(cluster.db(third_node).expect("node is running")).await.expect("opens");
        let mut clients: Vec<Client> = (2..102).map(|number| Client::new(&node, number)).collect();
        let slow_link = Link { delay_nanos: (10_000_000, 10_000_000), ..Link::default() };
        cluster.network.set_link(id(third_node), id(catalog_node), slow_link);
        let start_ms = cluster.now_ms();
        join_all(clients.iter_mut().map(|client| client.sql("LISTEN news"))).await;
        let round_trips = (cluster.now_ms() - start_ms) / 10;
        assert!(round_trips < 30, "{round_trips} round trips");
    });
}

#[test]
fn vacuum_and_analyze_survive_lease_transfer() {
    for sql in ["VACUUM t", "VACUUM ANALYZE t", "ANALYZE t"] {
        let cluster = Cluster::new(0, config());
        cluster.run(async {
            let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
            let (mut maintainer, mut holder) =
                (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
            holder.sql("BEGIN; LOCK TABLE t IN SHARE MODE").await;
            let transfer_lease = async {
                cluster.sleep_ms(20).await;
                let db = cluster.db(catalog_node).expect("node is running");
                db.relocate_lease(FIRST_SHARD, id(table_node), &Default::default()).await.expect("moves");
                holder.sql("ROLLBACK").await;
            };
            futures_util::join!(maintainer.sql(sql), transfer_lease);
        });
    }
}

/// Cancellation does not interrupt the split or merge in progress. If that one is for the last key,
/// the statement succeeds.
#[test]
fn split_or_merge_reports_cancel_only_if_incomplete() {
    const RANGES: &str = "SELECT count(*) FROM cairn_internal.ranges";
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let mut client = connect(&cluster, catalog_node).await;
        client.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        for (verb, keys) in [("SPLIT", 1), ("MERGE", 1), ("SPLIT", 5), ("MERGE", 5)] {
            let values = (0..keys).map(|key| format!("({key})")).collect::<Vec<_>>().join(", ");
            let (sql, cancel) = (format!("ALTER TABLE u {verb} AT VALUES {values}"), client.0.cancel_token());
            let (outcome, ()) = futures_util::join!(client.run(&sql), async { cancel.cancel() });
            let ranges = client.sql(RANGES).await;
            client.sql(&sql).await;
            assert_eq!(outcome.is_ok(), ranges == client.sql(RANGES).await, "{sql}: {outcome:?}");
            assert!(keys == 1 || outcome.is_err(), "{sql}");
        }
    });
}

/// The gateway is a follower, which applies a log entry after the leader has responded.
#[test]
fn show_ranges_reflects_own_splits_and_merges() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let mut client = connect(&cluster, (catalog_node + 1) % NODES).await;
        client.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        for (change, ranges) in [
            ("SPLIT AT VALUES (1)", 2),
            ("SPLIT AT VALUES (2), (3)", 4),
            ("MERGE AT VALUES (1), (2)", 2),
            ("MERGE AT VALUES (3)", 1),
        ] {
            client.sql(&format!("ALTER TABLE u {change}")).await;
            assert_eq!(client.sql("SHOW RANGES FROM TABLE u").await.len(), ranges, "{change}");
        }
    });
}

#[test]
fn pg_locks_warns_about_unreachable_leaseholder() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let (mut holder, mut observer) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        holder.sql("SELECT pg_advisory_lock(7)").await;
        let sql = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
        for is_cut in [false, true] {
            for (from, to) in [(table_node, third_node), (third_node, table_node)] {
                cluster.network.set_link(id(from), id(to), Link { cut: is_cut, ..Link::default() });
            }
            let mut output = TextSink::default();
            observer.0.simple_query(sql, &mut output).await.expect("shown");
            assert_eq!(output.rows, ["1"]);
            assert_eq!(output.notices.len(), usize::from(is_cut), "{:?}", output.notices);
        }
    });
}

#[test]
fn privileges_and_table_locks_apply_across_shards() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut owner = connect(&cluster, catalog_node).await;
        owner.sql("CREATE ROLE clerk").await;
        for gateway in [table_node, third_node] {
            let mut client = connect(&cluster, gateway).await;
            client.sql("SET ROLE clerk; SET lock_timeout = 50").await;
            let (read, write) = ("SELECT v FROM t WHERE id = 3", "UPDATE t SET v = 1 WHERE id = 3");
            for sql in [read, write] {
                owner.sql("GRANT SELECT, UPDATE ON t TO clerk").await;
                client.sql(sql).await;
                client.sql(sql).await;
                owner.sql("BEGIN; LOCK TABLE t IN SHARE MODE").await;
                let locked = client.run(sql).await.err().map(|error| error.state());
                assert_eq!(locked, (sql == write).then_some(SqlState::LOCK_NOT_AVAILABLE));
                owner.sql("COMMIT; REVOKE ALL ON t FROM clerk").await;
                let refused = client.run(sql).await.expect_err("privileges were revoked");
                assert_eq!(refused.state(), SqlState(*b"42501"), "{sql}");
            }
        }
    });
}

#[test]
fn failed_table_lock_is_requested_again_by_next_statement() {
    let cluster = Cluster::new(2, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut owner = connect(&cluster, catalog_node).await;
        for gateway in [table_node, third_node] {
            let (mut client, write) = (connect(&cluster, gateway).await, "UPDATE t SET v = 1 WHERE id = 3");
            client.sql("SET lock_timeout = 50").await;
            client.sql(write).await;
            owner.sql("BEGIN; LOCK TABLE t IN SHARE MODE").await;
            client.sql("BEGIN; SAVEPOINT s").await;
            for sql in [write, "LOCK TABLE t IN ROW EXCLUSIVE MODE", "COPY t FROM STDIN"] {
                let locked = client.run(sql).await.err().map(|error| error.state());
                assert_eq!(locked, Some(SqlState::LOCK_NOT_AVAILABLE), "{sql}");
                client.sql("ROLLBACK TO s").await;
            }
            client.sql("ROLLBACK").await;
            owner.sql("COMMIT").await;
        }
    });
}

/// Leaseholders do not notify a node of the schema changes that it made itself.
#[test]
fn snapshot_does_not_advance_past_local_schema_change() {
    let cluster = Cluster::new(3, config());
    cluster.run(async {
        let [.., third_node] = start_with_table_shard(&cluster).await;
        let node = SqlNode::open(cluster.db(third_node).expect("node is running")).await.expect("opens");
        let (mut reader, mut owner) = (Client::new(&node, 2), Client::new(&node, 3));
        owner.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1)").await;
        let mut output = TextSink::default();
        reader.0.parse("", "SELECT 3 FROM u UNION ALL SELECT width FROM t", &[]).await.expect("parsed");
        reader.0.bind("", "", &[], &[], &[]).await.expect("bound");
        reader.0.execute("", 1, &mut output).await.expect("the first row");
        owner.sql(EXTEND_SCHEMA).await;
        match reader.0.execute("", 0, &mut output).await {
            Ok(_) => assert!(output.rows.iter().all(|width| width == "3"), "{:?}", output.rows),
            Err(error) => assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE),
        }
    });
}

#[test]
fn unnamed_portal_continues_with_the_current_role() {
    let cluster = Cluster::new(3, config());
    cluster.run(async {
        let [.., third_node] = start_with_table_shard(&cluster).await;
        let mut client = connect(&cluster, third_node).await;
        client.sql("CREATE ROLE ann; CREATE ROLE bob").await;
        client.sql("BEGIN; SET ROLE ann").await;
        let mut output = TextSink::default();
        for (name, sql) in [("", "SELECT current_user FROM generate_series(1, 2)"), ("set", "SET ROLE bob")] {
            client.0.parse(name, sql, &[]).await.expect("parsed");
            client.0.bind(name, name, &[], &[], &[]).await.expect("bound");
            client.0.execute(name, 1, &mut output).await.expect("executed");
        }
        client.0.execute("", 0, &mut output).await.expect("resumed");
        assert_eq!(output.rows, ["ann", "bob"]);
    });
}

/// The scan reads the index in the catalog's shard. The snapshot then advances when the scan
/// reaches the table's shard.
#[test]
fn skip_locked_ignores_job_completed_after_index_scan() {
    let cluster = Cluster::new(4, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut competitor = connect(&cluster, catalog_node).await;
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY); CREATE INDEX by_v ON t (v, id)").await;
        let mut done = 0;
        for gateway in [table_node, third_node] {
            let mut worker = connect(&cluster, gateway).await;
            worker.sql("SET enable_seqscan = off").await;
            // The first query is an index-only scan. The second fetches rows from the table.
            for column in ["id", "id * width / 3"] {
                worker.sql("BEGIN; SELECT id FROM u").await;
                done += 1;
                competitor.sql(&format!("UPDATE t SET v = 1 WHERE id = {done}")).await;
                let take =
                    format!("SELECT {column} FROM t WHERE v = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED");
                assert_eq!(worker.sql(&take).await, [(done + 1).to_string()], "{take}");
                worker.sql("COMMIT").await;
            }
        }
    });
}

/// A FOR KEY SHARE lock does not prevent other transactions from updating the row, so the read must
/// be validated.
#[test]
fn key_share_skip_locked_counts_as_read() {
    let cluster = Cluster::new(5, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut reader) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY); CREATE INDEX by_v ON t (v, id)").await;
        reader.sql("SET enable_seqscan = off").await;
        reader.sql("BEGIN; SELECT id FROM u").await;
        competitor.sql("UPDATE t SET v = 1 WHERE id = 1").await;
        let read = "SELECT v, width FROM t WHERE v = 0 ORDER BY id LIMIT 1 FOR KEY SHARE SKIP LOCKED";
        assert_eq!(reader.sql(read).await, ["0|3"]);
        reader.sql("COMMIT").await;

        // Write skew: each transaction changes a row that the other has read.
        reader.sql("BEGIN; SELECT width FROM t WHERE id >= 5 AND id < 6 FOR KEY SHARE SKIP LOCKED").await;
        competitor
            .sql("BEGIN; SELECT width FROM t WHERE id = 6; UPDATE t SET width = 9 WHERE id = 5; COMMIT")
            .await;
        let skewed = reader.run("UPDATE t SET width = 9 WHERE id = 6; COMMIT").await;
        assert_eq!(skewed.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
    });
}

/// A client that catches the error can act on the knowledge that the key is missing.
#[test]
fn failed_foreign_key_lookup_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut client) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE child (id int REFERENCES t); CREATE TABLE orphans (id int)").await;
        client.sql("BEGIN; SAVEPOINT s").await;
        let missed = client.run("INSERT INTO child VALUES (99)").await;
        assert_eq!(missed.err().map(|error| error.state()), Some(SqlState::FOREIGN_KEY_VIOLATION));
        client.sql("ROLLBACK TO s").await;
        competitor.sql("BEGIN; SELECT id FROM orphans; INSERT INTO t VALUES (99, 3, 0); COMMIT").await;
        let skewed = client.run("INSERT INTO orphans VALUES (99); COMMIT").await;
        assert_eq!(skewed.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
        client.sql("ROLLBACK").await;

        // A key that the transaction has already seen must not be reported as missing.
        client.sql("BEGIN; SELECT id FROM t WHERE id = 99").await;
        competitor.sql("DELETE FROM t WHERE id = 99").await;
        let gone = client.run("INSERT INTO child VALUES (99)").await;
        assert_eq!(gone.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
    });
}

#[test]
fn a_skip_locked_search_that_finds_nothing_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [_, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut workers = [connect(&cluster, table_node).await, connect(&cluster, third_node).await];
        for worker in &mut workers {
            worker.sql("BEGIN ISOLATION LEVEL SERIALIZABLE").await;
            assert!(worker.sql("SELECT id FROM t WHERE v = 1 FOR UPDATE SKIP LOCKED").await.is_empty());
        }
        workers[0].sql("INSERT INTO t VALUES (98, 3, 1); COMMIT").await;
        let skewed = workers[1].run("INSERT INTO t VALUES (99, 3, 1); COMMIT").await;
        assert_eq!(skewed.map_err(|error| error.state()), Err(SqlState::SERIALIZATION_FAILURE));
    });
}

#[test]
fn splitting_and_merging_shards_waits_for_lock_table() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut admin, mut holder) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        admin.sql("CREATE TABLE u (v int); INSERT INTO u VALUES (0); SET lock_timeout = 500").await;
        for change in
            ["ALTER TABLE t SPLIT AT VALUES (6) WITH NEW SHARD", "ALTER TABLE t MERGE AT VALUES (6)"]
        {
            for table in ["t", "u"] {
                holder.sql(&format!("BEGIN; LOCK TABLE {table} IN EXCLUSIVE MODE")).await;
                let waited = admin.run(change).await.map_err(|error| error.state());
                assert_eq!(waited, Err(SqlState::LOCK_NOT_AVAILABLE), "{change}, {table}");
                holder.sql(&format!("UPDATE {table} SET v = v + 1; COMMIT")).await;
            }
            admin.sql(change).await;
            cluster.sleep_ms(500).await;
        }
    });
}

/// The client can catch the error and act on it.
#[test]
fn row_that_raises_error_in_skip_locked_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut competitor = connect(&cluster, catalog_node).await;
        competitor.sql("CREATE TABLE u (id int); CREATE INDEX by_v ON t (v, id)").await;
        for (job, gateway) in [(1, table_node), (2, third_node)] {
            let mut worker = connect(&cluster, gateway).await;
            worker.sql("SET enable_seqscan = off").await;
            let take = |predicate: &str| {
                format!("SELECT id FROM t WHERE {predicate} AND 3 / width = 1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
            };
            // The first predicate scans the table, and the second uses the index.
            for predicate in ["id > 0", "v = 0"] {
                competitor.sql(&format!("UPDATE t SET width = 0 WHERE id = {job}")).await;
                worker.sql("BEGIN; SAVEPOINT s").await;
                let failed = worker.run(&take(predicate)).await;
                assert_eq!(failed.err().map(|error| error.state()), Some(SqlState::DIVISION_BY_ZERO));
                worker.sql("ROLLBACK TO s").await;
                competitor.sql("BEGIN; SELECT id FROM u; UPDATE t SET width = 3; COMMIT").await;
                let skewed = worker.run("INSERT INTO u VALUES (1); COMMIT").await;
                let state = skewed.err().map(|error| error.state());
                assert_eq!(state, Some(SqlState::SERIALIZATION_FAILURE), "{predicate}");
                worker.sql("ROLLBACK").await;
            }

            // The scan reads the old index entry and, after the snapshot advances at the table's
            // shard, the new row. Together they would raise an error that no single snapshot
            // produces.
            worker.sql("BEGIN; SELECT id FROM u").await;
            competitor.sql(&format!("UPDATE t SET v = 1, width = 0 WHERE id = {job}")).await;
            assert_eq!(worker.sql(&take("v = 0")).await, [(job + 1).to_string()]);
            worker.sql("COMMIT").await;
        }
    });
}

/// After its first 1,000 rows, an INSERT no longer locks or reads each key. A duplicate key that it
/// reports must still be validated at commit.
#[test]
fn bulk_insert_duplicate_key_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut competitor = connect(&cluster, catalog_node).await;
        competitor.sql("CREATE TABLE refused (id int)").await;
        for (gateway, taken) in [(table_node, ROWS), (third_node, ROWS - 1)] {
            let mut client = connect(&cluster, gateway).await;
            client.sql("BEGIN; SAVEPOINT s").await;
            // The first statement collides with one of its own rows, which is not visible to it.
            for ids in ["2000 + g % 1050", "1100 - g"] {
                let insert =
                    format!("INSERT INTO t SELECT {ids}, 3, 0 FROM generate_series(0, 1100 - {taken}) g");
                let stats = client.run(&insert).await;
                assert_eq!(stats.err().map(|error| error.state()), Some(SqlState::UNIQUE_VIOLATION), "{ids}");
                client.sql("ROLLBACK TO s").await;
            }
            competitor
                .sql(&format!("BEGIN; SELECT id FROM refused; DELETE FROM t WHERE id = {taken}; COMMIT"))
                .await;
            let skewed = client.run("INSERT INTO refused VALUES (1); COMMIT").await;
            assert_eq!(skewed.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
            client.sql("ROLLBACK").await;
        }
    });
}

/// A foreign key check reads the latest committed data, but a transaction without writes is
/// serialized at its snapshot. It must therefore fail if the check found a newer key, even if the
/// insert was rolled back.
#[test]
fn rolled_back_fk_check_fails_on_key_newer_than_snapshot() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let mut competitor = connect(&cluster, catalog_node).await;
        let mut client = connect(&cluster, (catalog_node + 1) % NODES).await;
        competitor
            .sql("CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent)")
            .await;
        competitor.sql("INSERT INTO parent VALUES (1)").await;
        // Key 1 predates the snapshot. Key 3 does not.
        for (key, failure) in [(1, None), (3, Some(SqlState::SERIALIZATION_FAILURE))] {
            client.sql("BEGIN; SELECT count(*) FROM parent").await;
            competitor.sql("INSERT INTO parent SELECT max(id) + 1 FROM parent").await;
            client.sql(&format!("SAVEPOINT s; INSERT INTO child VALUES ({key}); ROLLBACK TO s")).await;
            let result = client.run("COMMIT").await;
            assert_eq!(result.err().map(|error| error.state()), failure, "{key}");
        }
    });
}

/// With `cairn.retry_conflicts` off, foreign key checks read at the transaction's snapshot, except
/// those that reference a partitioned table.
#[test]
fn strict_fk_check_fails_on_partition_key_newer_than_snapshot() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let mut competitor = connect(&cluster, catalog_node).await;
        let mut client = connect(&cluster, (catalog_node + 1) % NODES).await;
        competitor.sql("CREATE TABLE parent (id int PRIMARY KEY) PARTITION BY RANGE (id)").await;
        competitor.sql("CREATE TABLE part PARTITION OF parent DEFAULT").await;
        competitor.sql("CREATE TABLE child (id int REFERENCES parent)").await;
        client.sql("SET cairn.retry_conflicts = off").await;
        client.sql("BEGIN; SELECT count(*) FROM parent").await;
        competitor.sql("INSERT INTO parent VALUES (1)").await;
        let result = client.run("SAVEPOINT s; INSERT INTO child VALUES (1); ROLLBACK TO s; COMMIT").await;
        assert_eq!(result.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
    });
}

/// The error revealed that the key exists. That read would not be validated if the isolation level
/// could still change.
#[test]
fn isolation_level_is_fixed_after_caught_error() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let mut client = connect(&cluster, catalog_node).await;
        client.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1)").await;
        client.sql("BEGIN ISOLATION LEVEL READ COMMITTED; SAVEPOINT s").await;
        let taken = client.run("INSERT INTO u VALUES (1)").await;
        assert_eq!(taken.err().map(|error| error.state()), Some(SqlState::UNIQUE_VIOLATION));
        client.sql("ROLLBACK TO s; RELEASE s").await;
        let set = client.run("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE").await;
        assert_eq!(set.err().map(|error| error.state()), Some(SqlState::ACTIVE_TRANSACTION));
    });
}

/// The commit does not validate the conflicting key, and the snapshot advances when the transaction
/// reaches the other table's shard. The key must not disappear at that point.
#[test]
fn on_conflict_do_nothing_fails_if_conflicting_key_is_deleted() {
    let cluster = Cluster::new(7, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut client) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 0)").await;
        for (change, failure) in
            [("UPDATE u SET v = 1", None), ("DELETE FROM u", Some(SqlState::SERIALIZATION_FAILURE))]
        {
            client.sql("BEGIN; INSERT INTO u VALUES (1, 0) ON CONFLICT DO NOTHING RETURNING id").await;
            competitor.sql(change).await;
            client.sql("SELECT v FROM t WHERE id = 1").await;
            let result = client.run("SELECT id FROM u; COMMIT").await;
            assert_eq!(result.err().map(|error| error.state()), failure, "{change}");
        }
    });
}

#[test]
fn exported_snapshot_does_not_advance() {
    let cluster = Cluster::new(8, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut exporter) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        for begin in ["BEGIN", "BEGIN; SELECT id FROM u"] {
            exporter.sql(begin).await;
            let name = exporter.sql("SELECT pg_export_snapshot()").await.remove(0);
            competitor.sql("UPDATE t SET v = v + 1").await;
            competitor.sql(&format!("BEGIN; SET TRANSACTION SNAPSHOT '{name}'")).await;
            let sum = "SELECT sum(v) FROM t; COMMIT";
            assert_eq!(exporter.sql(sum).await, competitor.sql(sum).await, "{begin}");
        }
    });
}

#[test]
fn transaction_with_an_imported_snapshot_can_write() {
    let cluster = Cluster::new(8, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let mut exporter = connect(&cluster, catalog_node).await;
        let mut importer = connect(&cluster, third_node).await;
        importer.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        for (id, level) in ["REPEATABLE READ", "SERIALIZABLE"].into_iter().enumerate() {
            let begin = format!("BEGIN ISOLATION LEVEL {level}");
            let name = exporter.sql(&format!("{begin}; SELECT pg_export_snapshot()")).await.remove(0);
            let sum = exporter.sql("SELECT sum(v) FROM t").await.remove(0);
            let import = format!("{begin}; SET TRANSACTION SNAPSHOT '{name}'");
            importer
                .script(&format!(
                    "UPDATE t SET v = v + 1
                 {import}
                 CREATE TEMP TABLE filter (id int); INSERT INTO filter VALUES (1)
                 SELECT sum(v) FROM t, filter => {sum}
                 ROLLBACK
                 {import}
                 UPDATE t SET v = 0 => 40001
                 ROLLBACK
                 {import}
                 UPDATE t SET v = 0 WHERE id = 1 => 40001
                 ROLLBACK
                 INSERT INTO u VALUES (-1)
                 {import}; ALTER TABLE u ADD CHECK (id < 9)
                 SELECT sum(v) FROM t => {sum}
                 ALTER TABLE u ADD CHECK (id >= 0) => 23514
                 ROLLBACK
                 DELETE FROM u WHERE id = -1
                 {import}; INSERT INTO u VALUES ({id}); COMMIT
                 SELECT max(id) FROM u => {id}"
                ))
                .await;
            exporter.sql("COMMIT; SELECT pg_sleep(1)").await;
            importer.script(&format!("{import}; DELETE FROM u => 25006\nROLLBACK")).await;
        }
    });
}

#[test]
fn schema_changes_keep_an_imported_snapshot() {
    let cluster = Cluster::new(8, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let mut exporter = connect(&cluster, catalog_node).await;
        let mut importer = connect(&cluster, third_node).await;
        for level in ["REPEATABLE READ", "SERIALIZABLE"] {
            let begin = format!("BEGIN ISOLATION LEVEL {level}");
            // The importer's node learns of these tables only after the export.
            exporter.sql("CREATE TABLE u (v int); CREATE TABLE w (v int); INSERT INTO u VALUES (1)").await;
            let name = exporter.sql(&format!("{begin}; SELECT pg_export_snapshot()")).await.remove(0);
            let import = format!("{begin}; SET TRANSACTION SNAPSHOT '{name}'");
            importer
                .script(&format!(
                    "INSERT INTO u VALUES (2); COMMENT ON TABLE w IS 'later'
                     {import}; CREATE INDEX ON u (v); ALTER TABLE u ADD x int DEFAULT 7
                     SELECT v, x FROM u WHERE v > 0 => 1|7
                     ROLLBACK
                     {import}; CREATE UNIQUE INDEX ON u (v); COMMIT
                     INSERT INTO u VALUES (2) => 23505
                     {import}; ALTER TABLE w ADD x int; CREATE INDEX ON w (x); INSERT INTO w VALUES (1, 2); COMMIT
                     SELECT x, obj_description('w'::regclass) FROM w => 2|later
                     {import}; CREATE INDEX ON w (v); COMMIT
                     {import}; DROP TABLE u, w; COMMIT"
                ))
                .await;
            exporter.sql("COMMIT").await;
        }
    });
}

#[test]
fn imported_snapshot_reads_newer_tables() {
    let cluster = Cluster::new(8, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let mut exporter = connect(&cluster, catalog_node).await;
        let mut importer = connect(&cluster, third_node).await;
        for level in ["REPEATABLE READ", "SERIALIZABLE"] {
            let begin = format!("BEGIN ISOLATION LEVEL {level}");
            exporter.sql("CREATE TABLE u (a int UNIQUE, v int); INSERT INTO u VALUES (0, 1)").await;
            let name = exporter.sql(&format!("{begin}; SELECT pg_export_snapshot()")).await.remove(0);
            let import = format!("{begin}; SET TRANSACTION SNAPSHOT '{name}'");
            let script = format!(
                "UPDATE u SET v = 2; ALTER TABLE u DROP a, ADD x int DEFAULT 7, ADD UNIQUE (v)
                 CREATE TABLE w (v int UNIQUE); INSERT INTO w VALUES (1)
                 {import}; SELECT * FROM u WHERE v = 1 => 1|7
                 SELECT count(*) FROM w WHERE v = 1 => 0
                 COMMIT
                 ALTER TABLE u ALTER v TYPE text
                 {import}; SELECT * FROM u => 40001
                 ROLLBACK
                 DROP TABLE u, w"
            );
            importer.script(&script).await;
            exporter.sql("COMMIT").await;
        }
    });
}

#[test]
fn schema_changes_are_retried_after_losing_their_locks() {
    let faults = TestingKnobs { lose_handovers: true, ..TestingKnobs::default() };
    let cluster = Cluster::new(8, DbConfig { faults, ..config() });
    cluster.run(async {
        let first = cluster.start_all().await;
        let mut holders = [first, (first + 1) % NODES];
        let mut client = connect(&cluster, (first + 2) % NODES).await;
        for change in ["CREATE ROLE r", "CREATE SCHEMA s", "CREATE VIEW v AS SELECT 1", "DROP VIEW v"] {
            let sql = format!("{change}; SELECT pg_sleep(1)");
            let transfer = async {
                cluster.sleep_ms(300).await;
                assert!(cluster.transfer_lease(holders[0], holders[1]).await);
            };
            futures_util::future::join(client.sql(&sql), transfer).await;
            holders.reverse();
        }
    });
}

/// `pg_dump --serializable-deferrable` uses this mode.
#[test]
fn deferrable_transaction_does_not_fail_at_second_shard() {
    let cluster = Cluster::new(9, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut reader) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        reader.sql("BEGIN READ ONLY, DEFERRABLE; SELECT id FROM u").await;
        competitor.sql("INSERT INTO u VALUES (1); UPDATE t SET v = 1").await;
        assert_eq!(reader.sql("SELECT sum(v) FROM t; COMMIT").await, ["0"]);
    });
}

#[test]
fn read_only_transaction_does_not_fail_at_second_shard() {
    let cluster = Cluster::new(9, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut reader) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 0)").await;
        let (read, write) =
            ("SELECT v FROM t WHERE id = 1", "UPDATE u SET v = v + 1; UPDATE t SET v = v + 1");
        for begin in [
            "BEGIN READ ONLY",
            "BEGIN; SET TRANSACTION READ ONLY",
            "BEGIN READ ONLY; DO 'BEGIN PERFORM v FROM u; END'",
        ] {
            reader.sql(begin).await;
            let before = reader.sql("SELECT v FROM u WHERE id = 1").await;
            competitor.sql(write).await;
            assert_eq!(reader.sql(read).await, before, "{begin}");
            reader.sql("COMMIT").await;
        }

        // A single-row read touches only one shard, so it needs no extra request.
        reader.sql("SET default_transaction_read_only = on").await;
        let mut expected = [0; NODES];
        expected[table_node] = 1;
        assert_eq!(cluster.count_requests(third_node, async || drop(reader.sql(read).await)).await, expected);
    });
}

/// With continuous writers, the rows that the query has read have always changed by the time it
/// reaches the second shard.
#[test]
fn long_query_does_not_fail_or_starve_at_second_shard() {
    const QUERY: &str =
        "SELECT v FROM u UNION ALL SELECT -1 FROM pg_sleep(0.2) UNION ALL SELECT v FROM t WHERE id = 1";
    let cluster = Cluster::new(9, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut competitor, mut reader) =
            (connect(&cluster, catalog_node).await, connect(&cluster, third_node).await);
        competitor.sql("CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 0)").await;
        reader.sql(QUERY).await;
        for (sql, streams, rows) in [
            (QUERY.to_owned(), false, 3),
            (QUERY.to_owned(), true, 3),
            (format!("COPY ({QUERY}) TO STDOUT"), false, 0),
            (format!("DECLARE held CURSOR WITH HOLD FOR {QUERY}"), false, 0),
            (format!("BEGIN; DECLARE c CURSOR FOR {QUERY}; FETCH ALL FROM c; COMMIT"), false, 3),
        ] {
            let (mut output, until_ms) = (TextSink::with_streaming(streams), cluster.now_ms() + 1_000);
            let writes = async {
                while cluster.now_ms() < until_ms {
                    cluster.sleep_ms(50).await;
                    competitor.sql("UPDATE u SET v = v + 1; UPDATE t SET v = v + 1 WHERE id = 1").await;
                }
            };
            let reads = async {
                let outcome = reader.0.simple_query(&sql, &mut output).await;
                assert_eq!(outcome.err().map(|error| error.state()), None, "{sql}");
                assert!(cluster.now_ms() < until_ms, "{sql} waited for the writers to finish");
            };
            futures_util::join!(writes, reads);
            assert_eq!(output.rows.len(), rows, "{sql}");
            assert_eq!(output.rows.first(), output.rows.last(), "{sql}");
        }
    });
}

/// A later statement of the same transaction locks the updated row at a newer snapshot than the
/// cursor's.
#[test]
fn skip_locked_cursor_ignores_job_completed_after_declare() {
    let cluster = Cluster::new(10, config());
    cluster.run(async {
        let [catalog_node, table_node, third_node] = start_with_table_shard(&cluster).await;
        let mut competitor = connect(&cluster, catalog_node).await;
        for (done, gateway) in [(1, table_node), (2, third_node)] {
            let mut worker = connect(&cluster, gateway).await;
            worker.sql("BEGIN ISOLATION LEVEL READ COMMITTED").await;
            worker.sql("DECLARE jobs CURSOR FOR SELECT id FROM t WHERE v = 0 FOR UPDATE SKIP LOCKED").await;
            // This read forces the following commit to a later timestamp, regardless of clock
            // offsets.
            worker.sql(&format!("SELECT v FROM t WHERE id = {done}")).await;
            competitor.sql(&format!("UPDATE t SET v = 1 WHERE id = {done}")).await;
            worker.sql(&format!("SELECT v FROM t WHERE id = {done} FOR UPDATE")).await;
            assert_eq!(worker.sql("FETCH 1 FROM jobs").await, [(done + 1).to_string()]);
            worker.sql("COMMIT").await;
        }
    });
}

/// The table lock and the row are at different leaseholders, and the row's leaseholder does not
/// know that the table lock was lost.
#[test]
fn lost_table_lock_gives_serialization_failure_not_corruption() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let [catalog_node, _, third_node] = start_with_table_shard(&cluster).await;
        let (mut client, mut changes) =
            (connect(&cluster, third_node).await, connect(&cluster, catalog_node).await);
        changes.sql("ALTER TABLE t SPLIT AT VALUES (6) WITH NEW SHARD").await;
        cluster.sleep_ms(500).await;
        client.sql("BEGIN ISOLATION LEVEL READ COMMITTED; UPDATE t SET v = 1 WHERE id = 1").await;
        cluster.isolate(third_node);
        changes.sql(EXTEND_SCHEMA).await;
        let heal_network = async {
            cluster.sleep_ms(50).await;
            cluster.network.heal();
        };
        let (outcome, ()) = futures_util::join!(client.run("UPDATE t SET v = 1 WHERE id = 12"), heal_network);
        assert_eq!(outcome.map_err(|error| error.state()), Err(SqlState::SERIALIZATION_FAILURE));
    });
}

/// Adds a fourth column, a constraint and an index to `t`, which `REVERT_SCHEMA` removes again.
/// Each row stores the current number of columns in `width`.
const EXTEND_SCHEMA: &str = "ALTER TABLE t ADD COLUMN x int NOT NULL DEFAULT 7; UPDATE t SET width = 4, v = 0; \
    ALTER TABLE t ADD CONSTRAINT natural_v CHECK (v >= 0); CREATE INDEX by_v ON t (v)";
const REVERT_SCHEMA: &str = "SET LOCAL enable_seqscan = off; ALTER TABLE t DROP CONSTRAINT natural_v; \
    SELECT count(*) FROM t WHERE v + 0 < 0 OR x <> 7; SELECT sum(id) FROM t WHERE v IN (0, 1, 2); \
    DROP INDEX by_v; ALTER TABLE t DROP COLUMN x; UPDATE t SET width = 3";

/// Results collected by the clients of one randomized run.
#[derive(Default)]
struct RunStats {
    statements: u64,
    schema_changes: u64,
    violations: Vec<String>,
}

/// Runs one random transaction and checks its result.
async fn run_random_transaction(
    client: &mut Client,
    rng: &SeededRng,
    changes: bool,
    stats: &Mutex<RunStats>,
) {
    let (row, v) = (1 + rng.below(ROWS), rng.below(4) as i64 - 1);
    let sql = match rng.below(6) {
        0..3 if changes => EXTEND_SCHEMA.to_owned(),
        _ if changes => REVERT_SCHEMA.to_owned(),
        0 | 1 => format!("SELECT * FROM t WHERE id = {row}"),
        2 => format!("SELECT * FROM t WHERE id >= {row}"),
        3 => {
            format!("SELECT * FROM t WHERE id = {row}; UPDATE t SET v = {v} WHERE id IN ({row}, 13 - {row})")
        }
        _ => format!("UPDATE t SET v = {v} WHERE id = {row} RETURNING *"),
    };
    let outcome = client.run(&sql).await;
    let mut stats = stats.lock();
    let is_valid = match &outcome {
        Err(error) => !error.state().0.starts_with(b"XX"),
        Ok(rows) if changes => {
            stats.schema_changes += 1;
            sql == EXTEND_SCHEMA || *rows == ["0".to_owned(), (1..=ROWS).sum::<u64>().to_string()]
        }
        Ok(rows) => {
            stats.statements += 1;
            let width = |row: &str| row.split('|').nth(1)?.parse::<usize>().ok();
            let has_width = |row: &String| width(row) == Some(row.split('|').count());
            !rows.is_empty() && rows.iter().all(has_width)
        }
    };
    if !is_valid {
        stats.violations.push(format!("{sql}: {outcome:?}"));
    }
}

/// Starts three clients on `node` that run until `until_ms`. One changes the schema, and two read
/// and write rows.
fn spawn_clients(cluster: &Cluster, node: usize, (seed, until_ms): (u64, u64), stats: &Arc<Mutex<RunStats>>) {
    let Some(db) = cluster.db(node) else { return };
    let (stats, clock) = (Arc::clone(stats), Arc::clone(&cluster.outside.clock));
    let runtime = cluster.machines[node].env.executor.runtime();
    let before_deadline = move || clock.monotonic_nanos() < until_ms * 1_000_000;
    cluster.spawn(node, async move {
        let sql = loop {
            match SqlNode::open(Arc::clone(&db)).await {
                Ok(sql) => break sql,
                Err(_) => runtime.sleep(Duration::from_millis(20)).await,
            }
        };
        for number in 0..3 {
            let mut client = Client::new(&sql, (seed % 1_000_000) as u32 * 4 + number + 2);
            let (rng, changes) = (SeededRng::new(seed ^ u64::from(number)), number == 0);
            let (stats, before_deadline, sleeps) =
                (Arc::clone(&stats), before_deadline.clone(), runtime.clone());
            let task = async move {
                if number == 2 {
                    client.sql("SET default_transaction_isolation = 'read committed'").await;
                }
                while before_deadline() {
                    sleeps.sleep(Duration::from_millis(rng.below(if changes { 400 } else { 60 }))).await;
                    run_random_transaction(&mut client, &rng, changes, &stats).await;
                }
            };
            runtime.spawn("client", Box::pin(task));
        }
    });
}

/// Runs the workload for 4 s of simulated time while leases move, shards split, and nodes crash or
/// are partitioned. Then checks that no locks remain.
fn run_with_faults(seed: u64, faults: TestingKnobs) -> RunStats {
    let (rng, stats) = (SeededRng::new(seed), Arc::new(Mutex::new(RunStats::default())));
    let cluster = Cluster::new(seed, DbConfig { faults, ..config() });
    cluster.run(async {
        start_with_table_shard(&cluster).await;
        let until_ms = cluster.now_ms() + 4_000;
        (0..NODES).for_each(|node| spawn_clients(&cluster, node, (rng.next_u64(), until_ms), &stats));
        while cluster.now_ms() < until_ms {
            cluster.sleep_ms(1 + rng.below(300)).await;
            let (one, third_node) = (rng.below(NODES as u64) as usize, rng.below(NODES as u64) as usize);
            let Some(db) = cluster.db(one) else { continue };
            let ranges = db.store().ranges();
            let shard_id = ranges.shard_ids()[rng.below(ranges.shard_ids().len() as u64) as usize];
            match rng.below(12) {
                0 => {
                    cluster.crash(one);
                    cluster.start(one).await;
                    spawn_clients(&cluster, one, (rng.next_u64(), until_ms), &stats);
                }
                1 => {
                    cluster.isolate(one);
                    cluster.sleep_ms(rng.below(900)).await;
                    cluster.network.heal();
                }
                2 => {
                    let delay_nanos = (10_000, 10_000_000);
                    let link =
                        Link { lost_per_mille: 50, repeated_per_mille: 200, delay_nanos, ..Link::default() };
                    cluster.network.set_link(id(one), id(third_node), link);
                }
                3 | 4 => cluster.network.heal(),
                5 => cluster.set_clock_offset(one, rng.below(MAX_CLOCK_SKEW_MICROS)),
                6 | 7 => {
                    let split =
                        format!("ALTER TABLE t SPLIT AT VALUES ({}) WITH NEW SHARD", 3 * rng.below(4) + 2);
                    // Splits and lease transfers are allowed to fail.
                    cluster.spawn(one, async move {
                        if let Ok(sql) = SqlNode::open(db).await {
                            drop(Client::new(&sql, 1).run(&split).await);
                        }
                    });
                }
                _ => cluster.spawn(one, async move {
                    drop(db.relocate_lease(shard_id, id(third_node), &Default::default()).await);
                }),
            }
        }
        cluster.network.heal();
        // Allow enough time for waiters to finish and for the transactions of crashed nodes to be
        // cleaned up.
        let mut locks = Vec::new();
        for _ in 0..12 {
            cluster.sleep_ms(1_000).await;
            locks.push([0, 1, 2].map(|node| cluster.db(node).expect("node is running").describe_locks()));
        }
        assert!(locks[locks.len() - 1].iter().all(String::is_empty), "seed {seed}: {locks:#?}");
    });
    std::mem::take(&mut *stats.lock())
}

#[test]
#[ignore = "long"]
fn schema_changes_stay_serializable_under_faults() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(4, |seeds| seeds.parse().expect("a number"));
    let (mut statements, mut changes) = (0, 0);
    for seed in 0..seeds {
        let stats = run_with_faults(seed, TestingKnobs::default());
        assert!(stats.violations.is_empty(), "seed {seed}: {:#?}", stats.violations);
        (statements, changes) = (statements + stats.statements, changes + stats.schema_changes);
    }
    println!("{statements} statements concurrent with {changes} schema changes in {seeds} seeds");
    assert!(statements >= 50 * seeds && changes >= 2 * seeds, "only {statements} and {changes}");
}

#[test]
fn detects_schema_change_not_announced_to_other_shards() {
    let faults = TestingKnobs { no_catalog_notice: true, ..TestingKnobs::default() };
    let found = (0..200).find_map(|seed| Some((seed, run_with_faults(seed, faults).violations.pop()?)));
    println!("{found:?}");
    assert!(found.is_some());
}

/// A login reads the catalog in a transaction, which may find that the node's lease has ended.
#[test]
fn login_survives_lease_loss() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let node = SqlNode::open(cluster.db(catalog_node).expect("node is running")).await.expect("opens");
        cluster.isolate(catalog_node);
        cluster.sleep_ms(1_000).await;
        let heal_network = async {
            cluster.sleep_ms(1_000).await;
            cluster.network.heal();
        };
        let (credentials, ()) = futures_util::join!(node.credentials("postgres"), heal_network);
        credentials.expect("login retries at the new leaseholder");
    });
}

/// The list of dropped objects is fetched with a historical read, whose timestamp is bounded by the
/// highest GC threshold among the store's ranges.
#[test]
fn dropped_data_is_removed_while_another_shard_is_vacuumed() {
    let cluster = Cluster::new(1, DbConfig { gc_ttl_micros: 8_000_000, ..config() });
    cluster.run(async {
        let catalog_node = cluster.start_all().await;
        let mut client = connect(&cluster, catalog_node).await;
        client.sql("CREATE TABLE gone (v text); INSERT INTO gone VALUES ('to be removed')").await;
        client.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)").await;
        client.sql("ALTER TABLE t SPLIT AT VALUES (0) WITH NEW SHARD").await;
        client.sql("DROP TABLE gone").await;
        let is_stored = || {
            let mut iter = cluster.machines[catalog_node].engine.iter(Cf::Data, b"", b"").expect("readable");
            iter.seek_to_first();
            let has_marker = |value: &[u8]| value.windows(13).any(|part| part == b"to be removed");
            while iter.entry().is_some_and(|(_, value)| !has_marker(value)) {
                iter.next();
            }
            iter.valid()
        };
        assert!(is_stored());
        let db = cluster.db(catalog_node).expect("node is running");
        let ranges = db.store().ranges();
        let shard = ranges.iter().find(|range| range.shard != FIRST_SHARD).expect("a second shard");
        let spans = [(shard.start.clone(), shard.end.clone())];
        for _ in 0..40 {
            client.sql("UPDATE t SET v = v + 1").await;
            // Bypass retention, so that this shard's threshold stays well ahead of the catalog's.
            db.collect_garbage(&spans, &Default::default()).await.expect("collects");
            client.sql("VACUUM t").await;
            cluster.sleep_ms(1_000).await;
        }
        assert!(!is_stored());
    });
}
