//! A table that other nodes lead than the catalog: what statements cost, and schema changes beside them whatever happens.
//!
//! `CAIRN_SEEDS=100` searches longer than the suite does.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::engine::{Cf, Engine};
use cairn_kv::seam::{Clock, Rng, Runtime};
use cairn_kv::sim::Link;
use cairn_raft::store::FIRST_RANGE;
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, Faults};
use futures_util::future::join_all;
use parking_lot::Mutex;

use crate::cluster::{Cluster, MOST_OFF_MICROS, NODES, id};
use crate::nodes::{Client, config};
use crate::sink::Texts;
use crate::world::Seeded;

const ROWS: u64 = 12;

/// Starts all nodes, with a table whose rows have a lease of their own. Returns the nodes that lead the catalog and the table, and the third one.
async fn lead_apart(cluster: &Cluster) -> [usize; NODES] {
    let first = cluster.up().await;
    let nodes = [0, 1, 2].map(|number| (first + number) % NODES);
    let db = cluster.db(first).expect("it runs");
    let mut client = Client::new(&SqlNode::open(Arc::clone(&db)).await.expect("opens"), 1);
    client.sql("CREATE TABLE t (id int PRIMARY KEY, width int, v int)").await;
    client.sql(&format!("INSERT INTO t SELECT g, 3, 0 FROM generate_series(1, {ROWS}) g")).await;
    client.sql("ALTER TABLE t SPLIT AT VALUES (0) APART").await;
    let captain = db.store().ranges().captains().iter().copied().find(|captain| *captain != FIRST_RANGE);
    db.relocate(captain.expect("a second one"), id(nodes[1]), &Default::default()).await.expect("moves");
    assert_eq!(cluster.leader(1_000).await, first);
    nodes
}

async fn connect(cluster: &Cluster, node: usize) -> Client {
    let sql = SqlNode::open(cluster.db(node).expect("it runs")).await.expect("opens");
    Client::new(&sql, 2 + node as u32)
}

#[test]
fn statements_ask_the_leaseholder_of_their_table_alone() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [_, leads, other] = lead_apart(&cluster).await;
        for (gateway, is_far) in [(leads, false), (other, true)] {
            let mut client = connect(&cluster, gateway).await;
            for level in ["serializable", "read committed"] {
                client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
                for (sql, requests) in [
                    ("SELECT v FROM t WHERE id = 3", 1),
                    ("UPDATE t SET v = v + 1 WHERE id = 3", 2),
                    ("BEGIN; UPDATE t SET v = 1 WHERE id = 3; UPDATE t SET v = 2 WHERE id = 4; COMMIT", 3),
                ] {
                    let mut expected = [0; NODES];
                    expected[leads] = if is_far { requests } else { 0 };
                    let sent = cluster.requests(gateway, async || drop(client.sql(sql).await)).await;
                    assert_eq!(sent, expected, "{level}: {sql}");
                }
            }
        }
    });
}

/// Under a new lease of the first crew a node reads its catalog again, and all its sessions wait for that.
#[test]
fn sessions_do_not_catch_up_with_a_new_lease_one_after_the_other() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let node = SqlNode::open(cluster.db(other).expect("it runs")).await.expect("opens");
        let mut clients: Vec<Client> = (2..102).map(|number| Client::new(&node, number)).collect();
        clients[0].sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        let db = cluster.db(first).expect("it runs");
        db.relocate(FIRST_RANGE, id(leads), &Default::default()).await.expect("moves");
        cluster.sleep_ms(200).await;
        assert_eq!(cluster.leader(1_000).await, leads);
        let far = Link { delay_nanos: (10_000_000, 10_000_000), ..Link::default() };
        cluster.network.set_link(id(other), id(leads), far);
        let begun = cluster.now_ms();
        join_all(clients.iter_mut().map(|client| client.sql("SELECT id FROM u WHERE id = 1"))).await;
        let round_trips = (cluster.now_ms() - begun) / 10;
        assert!(round_trips < 30, "{round_trips} round trips");
    });
}

/// As those of a pool do whose node has died.
#[test]
fn sessions_do_not_begin_to_listen_one_after_the_other() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let node = SqlNode::open(cluster.db(other).expect("it runs")).await.expect("opens");
        let mut clients: Vec<Client> = (2..102).map(|number| Client::new(&node, number)).collect();
        let far = Link { delay_nanos: (10_000_000, 10_000_000), ..Link::default() };
        cluster.network.set_link(id(other), id(first), far);
        let begun = cluster.now_ms();
        join_all(clients.iter_mut().map(|client| client.sql("LISTEN news"))).await;
        let round_trips = (cluster.now_ms() - begun) / 10;
        assert!(round_trips < 30, "{round_trips} round trips");
    });
}

#[test]
fn vacuum_and_analyze_outlive_the_lease_of_their_node() {
    for sql in ["VACUUM t", "VACUUM ANALYZE t", "ANALYZE t"] {
        let cluster = Cluster::new(0, config());
        cluster.run(async {
            let [first, leads, other] = lead_apart(&cluster).await;
            let (mut tender, mut holder) = (connect(&cluster, first).await, connect(&cluster, other).await);
            holder.sql("BEGIN; LOCK TABLE t IN SHARE MODE").await;
            let moves = async {
                cluster.sleep_ms(20).await;
                let db = cluster.db(first).expect("it runs");
                db.relocate(FIRST_RANGE, id(leads), &Default::default()).await.expect("moves");
                holder.sql("ROLLBACK").await;
            };
            futures_util::join!(tender.sql(sql), moves);
        });
    }
}

/// What is under way for one key is not cut short. If that is the last one, the statement has succeeded.
#[test]
fn who_is_told_that_a_split_or_merge_was_canceled_has_not_done_all() {
    const RANGES: &str = "SELECT count(*) FROM cairn_internal.ranges";
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let first = cluster.up().await;
        let mut client = connect(&cluster, first).await;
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

/// Followers apply an entry later than its leader answers.
#[test]
fn a_node_shows_the_ranges_that_it_has_just_split_or_merged() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let first = cluster.up().await;
        let mut client = connect(&cluster, (first + 1) % NODES).await;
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
fn locks_are_shown_with_a_warning_where_a_leaseholder_is_not_reached() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let (mut holder, mut looks) = (connect(&cluster, first).await, connect(&cluster, other).await);
        holder.sql("SELECT pg_advisory_lock(7)").await;
        let sql = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
        for is_cut in [false, true] {
            for (from, to) in [(leads, other), (other, leads)] {
                cluster.network.set_link(id(from), id(to), Link { cut: is_cut, ..Link::default() });
            }
            let mut answers = Texts::default();
            looks.0.simple_query(sql, &mut answers).await.expect("shown");
            assert_eq!(answers.rows, ["1"]);
            assert_eq!(answers.notices.len(), usize::from(is_cut), "{:?}", answers.notices);
        }
    });
}

#[test]
fn rights_and_table_locks_hold_at_the_leaseholder_of_the_table() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let mut owner = connect(&cluster, first).await;
        owner.sql("CREATE ROLE clerk").await;
        for gateway in [leads, other] {
            let mut clerk = connect(&cluster, gateway).await;
            clerk.sql("SET ROLE clerk; SET lock_timeout = 50").await;
            let (read, write) = ("SELECT v FROM t WHERE id = 3", "UPDATE t SET v = 1 WHERE id = 3");
            for sql in [read, write] {
                owner.sql("GRANT SELECT, UPDATE ON t TO clerk").await;
                clerk.sql(sql).await;
                clerk.sql(sql).await;
                owner.sql("BEGIN; LOCK TABLE t IN SHARE MODE").await;
                let locked = clerk.run(sql).await.err().map(|error| error.state());
                assert_eq!(locked, (sql == write).then_some(SqlState::LOCK_NOT_AVAILABLE));
                owner.sql("COMMIT; REVOKE ALL ON t FROM clerk").await;
                let refused = clerk.run(sql).await.expect_err("it may not");
                assert_eq!(refused.state(), SqlState(*b"42501"), "{sql}");
            }
        }
    });
}

#[test]
fn a_table_that_a_failed_statement_has_not_got_is_locked_by_the_next_one() {
    let cluster = Cluster::new(2, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let mut owner = connect(&cluster, first).await;
        for gateway in [leads, other] {
            let (mut clerk, write) = (connect(&cluster, gateway).await, "UPDATE t SET v = 1 WHERE id = 3");
            clerk.sql("SET lock_timeout = 50").await;
            clerk.sql(write).await;
            owner.sql("BEGIN; LOCK TABLE t IN SHARE MODE").await;
            clerk.sql("BEGIN; SAVEPOINT s").await;
            for sql in [write, "LOCK TABLE t IN ROW EXCLUSIVE MODE", "COPY t FROM STDIN"] {
                let locked = clerk.run(sql).await.err().map(|error| error.state());
                assert_eq!(locked, Some(SqlState::LOCK_NOT_AVAILABLE), "{sql}");
                clerk.sql("ROLLBACK TO s").await;
            }
            clerk.sql("ROLLBACK").await;
            owner.sql("COMMIT").await;
        }
    });
}

/// No leaseholder tells a node of its own changes.
#[test]
fn a_snapshot_moves_past_no_schema_change_of_its_own_node() {
    let cluster = Cluster::new(3, config());
    cluster.run(async {
        let [.., other] = lead_apart(&cluster).await;
        let node = SqlNode::open(cluster.db(other).expect("it runs")).await.expect("opens");
        let (mut reader, mut owner) = (Client::new(&node, 2), Client::new(&node, 3));
        owner.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1)").await;
        let mut answers = Texts::default();
        reader.0.parse("", "SELECT 3 FROM u UNION ALL SELECT width FROM t", &[]).await.expect("parsed");
        reader.0.bind("", "", &[], &[], &[]).await.expect("bound");
        reader.0.execute("", 1, &mut answers).await.expect("the first row");
        owner.sql(TIGHTEN).await;
        match reader.0.execute("", 0, &mut answers).await {
            Ok(_) => assert!(answers.rows.iter().all(|width| width == "3"), "{:?}", answers.rows),
            Err(error) => assert_eq!(error.state(), SqlState::SERIALIZATION_FAILURE),
        }
    });
}

/// The search reads the index in the catalog's crew, and the snapshot moves on where it meets the table's.
#[test]
fn a_job_that_was_done_since_the_search_found_it_is_not_taken() {
    let cluster = Cluster::new(4, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let mut rival = connect(&cluster, first).await;
        rival.sql("CREATE TABLE u (id int PRIMARY KEY); CREATE INDEX by_v ON t (v, id)").await;
        let mut done = 0;
        for gateway in [leads, other] {
            let mut worker = connect(&cluster, gateway).await;
            worker.sql("SET enable_seqscan = off").await;
            // The index has all that the first one asks for, and leads the second one to rows.
            for column in ["id", "id * width / 3"] {
                worker.sql("BEGIN; SELECT id FROM u").await;
                done += 1;
                rival.sql(&format!("UPDATE t SET v = 1 WHERE id = {done}")).await;
                let take =
                    format!("SELECT {column} FROM t WHERE v = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED");
                assert_eq!(worker.sql(&take).await, [(done + 1).to_string()], "{take}");
                worker.sql("COMMIT").await;
            }
        }
    });
}

/// That lock lets others change the row.
#[test]
fn what_is_read_for_key_share_among_free_rows_counts_as_read() {
    let cluster = Cluster::new(5, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut rival, mut reader) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE u (id int PRIMARY KEY); CREATE INDEX by_v ON t (v, id)").await;
        reader.sql("SET enable_seqscan = off").await;
        reader.sql("BEGIN; SELECT id FROM u").await;
        rival.sql("UPDATE t SET v = 1 WHERE id = 1").await;
        let read = "SELECT v, width FROM t WHERE v = 0 ORDER BY id LIMIT 1 FOR KEY SHARE SKIP LOCKED";
        assert_eq!(reader.sql(read).await, ["0|3"]);
        reader.sql("COMMIT").await;

        // Each changes what the other one has read.
        reader.sql("BEGIN; SELECT width FROM t WHERE id >= 5 AND id < 6 FOR KEY SHARE SKIP LOCKED").await;
        rival
            .sql("BEGIN; SELECT width FROM t WHERE id = 6; UPDATE t SET width = 9 WHERE id = 5; COMMIT")
            .await;
        let skewed = reader.run("UPDATE t SET width = 9 WHERE id = 6; COMMIT").await;
        assert_eq!(skewed.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
    });
}

/// Who catches the error goes on by what it says.
#[test]
fn a_key_that_a_foreign_key_has_missed_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut rival, mut clerk) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE child (id int REFERENCES t); CREATE TABLE orphans (id int)").await;
        clerk.sql("BEGIN; SAVEPOINT s").await;
        let missed = clerk.run("INSERT INTO child VALUES (99)").await;
        assert_eq!(missed.err().map(|error| error.state()), Some(SqlState::FOREIGN_KEY_VIOLATION));
        clerk.sql("ROLLBACK TO s").await;
        rival.sql("BEGIN; SELECT id FROM orphans; INSERT INTO t VALUES (99, 3, 0); COMMIT").await;
        let skewed = clerk.run("INSERT INTO orphans VALUES (99); COMMIT").await;
        assert_eq!(skewed.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
        clerk.sql("ROLLBACK").await;

        // Nor is one missing that the transaction has seen.
        clerk.sql("BEGIN; SELECT id FROM t WHERE id = 99").await;
        rival.sql("DELETE FROM t WHERE id = 99").await;
        let gone = clerk.run("INSERT INTO child VALUES (99)").await;
        assert_eq!(gone.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
    });
}

#[test]
fn a_skip_locked_search_that_finds_nothing_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [_, leads, other] = lead_apart(&cluster).await;
        let mut workers = [connect(&cluster, leads).await, connect(&cluster, other).await];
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
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut admin, mut holder) = (connect(&cluster, first).await, connect(&cluster, other).await);
        admin.sql("CREATE TABLE u (v int); INSERT INTO u VALUES (0); SET lock_timeout = 500").await;
        for change in ["ALTER TABLE t SPLIT AT VALUES (6) APART", "ALTER TABLE t MERGE AT VALUES (6)"] {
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
fn what_a_search_has_failed_on_counts_as_read() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let mut rival = connect(&cluster, first).await;
        rival.sql("CREATE TABLE u (id int); CREATE INDEX by_v ON t (v, id)").await;
        for (job, gateway) in [(1, leads), (2, other)] {
            let mut worker = connect(&cluster, gateway).await;
            worker.sql("SET enable_seqscan = off").await;
            let take = |among: &str| {
                format!("SELECT id FROM t WHERE {among} AND 3 / width = 1 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED")
            };
            // Rows are scanned, or an index leads to them.
            for among in ["id > 0", "v = 0"] {
                rival.sql(&format!("UPDATE t SET width = 0 WHERE id = {job}")).await;
                worker.sql("BEGIN; SAVEPOINT s").await;
                let failed = worker.run(&take(among)).await;
                assert_eq!(failed.err().map(|error| error.state()), Some(SqlState::DIVISION_BY_ZERO));
                worker.sql("ROLLBACK TO s").await;
                rival.sql("BEGIN; SELECT id FROM u; UPDATE t SET width = 3; COMMIT").await;
                let skewed = worker.run("INSERT INTO u VALUES (1); COMMIT").await;
                let state = skewed.err().map(|error| error.state());
                assert_eq!(state, Some(SqlState::SERIALIZATION_FAILURE), "{among}");
                worker.sql("ROLLBACK").await;
            }

            // The entry as it was and the row as it is, behind the move to its crew, make an error that no snapshot has.
            worker.sql("BEGIN; SELECT id FROM u").await;
            rival.sql(&format!("UPDATE t SET v = 1, width = 0 WHERE id = {job}")).await;
            assert_eq!(worker.sql(&take("v = 0")).await, [(job + 1).to_string()]);
            worker.sql("COMMIT").await;
        }
    });
}

/// Behind its first thousand rows a statement neither locks nor reads their keys.
#[test]
fn a_key_that_rows_in_bulk_have_met_has_to_stay() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let mut rival = connect(&cluster, first).await;
        rival.sql("CREATE TABLE refused (id int)").await;
        for (gateway, taken) in [(leads, ROWS), (other, ROWS - 1)] {
            let mut clerk = connect(&cluster, gateway).await;
            clerk.sql("BEGIN; SAVEPOINT s").await;
            // The first one meets a row of its own, which it does not see.
            for ids in ["2000 + g % 1050", "1100 - g"] {
                let insert =
                    format!("INSERT INTO t SELECT {ids}, 3, 0 FROM generate_series(0, 1100 - {taken}) g");
                let met = clerk.run(&insert).await;
                assert_eq!(met.err().map(|error| error.state()), Some(SqlState::UNIQUE_VIOLATION), "{ids}");
                clerk.sql("ROLLBACK TO s").await;
            }
            rival
                .sql(&format!("BEGIN; SELECT id FROM refused; DELETE FROM t WHERE id = {taken}; COMMIT"))
                .await;
            let skewed = clerk.run("INSERT INTO refused VALUES (1); COMMIT").await;
            assert_eq!(skewed.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
            clerk.sql("ROLLBACK").await;
        }
    });
}

/// A reference is looked up among what is committed now, and a transaction without writes ends at its snapshot.
#[test]
fn a_reference_that_is_taken_back_has_found_no_key_behind_the_snapshot() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let first = cluster.up().await;
        let mut rival = connect(&cluster, first).await;
        let mut clerk = connect(&cluster, (first + 1) % NODES).await;
        rival
            .sql("CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent)")
            .await;
        rival.sql("INSERT INTO parent VALUES (1)").await;
        // The first one was there before.
        for (key, failure) in [(1, None), (3, Some(SqlState::SERIALIZATION_FAILURE))] {
            clerk.sql("BEGIN; SELECT count(*) FROM parent").await;
            rival.sql("INSERT INTO parent SELECT max(id) + 1 FROM parent").await;
            clerk.sql(&format!("SAVEPOINT s; INSERT INTO child VALUES ({key}); ROLLBACK TO s")).await;
            let ended = clerk.run("COMMIT").await;
            assert_eq!(ended.err().map(|error| error.state()), failure, "{key}");
        }
    });
}

/// A strict transaction's foreign keys go by its snapshot, but for those to a partitioned table.
#[test]
fn a_strict_reference_finds_no_key_of_a_partition_behind_the_snapshot() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let first = cluster.up().await;
        let mut rival = connect(&cluster, first).await;
        let mut clerk = connect(&cluster, (first + 1) % NODES).await;
        rival.sql("CREATE TABLE parent (id int PRIMARY KEY) PARTITION BY RANGE (id)").await;
        rival.sql("CREATE TABLE part PARTITION OF parent DEFAULT").await;
        rival.sql("CREATE TABLE child (id int REFERENCES parent)").await;
        clerk.sql("SET cairn.retry_conflicts = off").await;
        clerk.sql("BEGIN; SELECT count(*) FROM parent").await;
        rival.sql("INSERT INTO parent VALUES (1)").await;
        let ended = clerk.run("SAVEPOINT s; INSERT INTO child VALUES (1); ROLLBACK TO s; COMMIT").await;
        assert_eq!(ended.err().map(|error| error.state()), Some(SqlState::SERIALIZATION_FAILURE));
    });
}

/// At another level nothing would be left of what the error has told.
#[test]
fn the_isolation_level_stays_behind_an_error_that_was_caught() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let first = cluster.up().await;
        let mut clerk = connect(&cluster, first).await;
        clerk.sql("CREATE TABLE u (id int PRIMARY KEY); INSERT INTO u VALUES (1)").await;
        clerk.sql("BEGIN ISOLATION LEVEL READ COMMITTED; SAVEPOINT s").await;
        let taken = clerk.run("INSERT INTO u VALUES (1)").await;
        assert_eq!(taken.err().map(|error| error.state()), Some(SqlState::UNIQUE_VIOLATION));
        clerk.sql("ROLLBACK TO s; RELEASE s").await;
        let set = clerk.run("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE").await;
        assert_eq!(set.err().map(|error| error.state()), Some(SqlState::ACTIVE_TRANSACTION));
    });
}

/// No commit looks at the key, and the snapshot moves on at the other table's crew.
#[test]
fn who_has_inserted_nothing_for_a_key_does_not_find_it_gone() {
    let cluster = Cluster::new(7, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut rival, mut clerk) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 0)").await;
        for (change, failure) in
            [("UPDATE u SET v = 1", None), ("DELETE FROM u", Some(SqlState::SERIALIZATION_FAILURE))]
        {
            clerk.sql("BEGIN; INSERT INTO u VALUES (1, 0) ON CONFLICT DO NOTHING RETURNING id").await;
            rival.sql(change).await;
            clerk.sql("SELECT v FROM t WHERE id = 1").await;
            let ended = clerk.run("SELECT id FROM u; COMMIT").await;
            assert_eq!(ended.err().map(|error| error.state()), failure, "{change}");
        }
    });
}

#[test]
fn a_snapshot_that_is_exported_does_not_move() {
    let cluster = Cluster::new(8, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut rival, mut exporter) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        for begin in ["BEGIN", "BEGIN; SELECT id FROM u"] {
            exporter.sql(begin).await;
            let name = exporter.sql("SELECT pg_export_snapshot()").await.remove(0);
            rival.sql("UPDATE t SET v = v + 1").await;
            rival.sql(&format!("BEGIN; SET TRANSACTION SNAPSHOT '{name}'")).await;
            let sum = "SELECT sum(v) FROM t; COMMIT";
            assert_eq!(exporter.sql(sum).await, rival.sql(sum).await, "{begin}");
        }
    });
}

/// As `pg_dump --serializable-deferrable` reads.
#[test]
fn a_deferrable_reader_does_not_fail_at_a_further_crew() {
    let cluster = Cluster::new(9, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut rival, mut reader) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE u (id int PRIMARY KEY)").await;
        reader.sql("BEGIN READ ONLY, DEFERRABLE; SELECT id FROM u").await;
        rival.sql("INSERT INTO u VALUES (1); UPDATE t SET v = 1").await;
        assert_eq!(reader.sql("SELECT sum(v) FROM t; COMMIT").await, ["0"]);
    });
}

#[test]
fn a_transaction_that_is_declared_read_only_does_not_fail_at_a_further_crew() {
    let cluster = Cluster::new(9, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let (mut rival, mut reader) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 0)").await;
        let (read, write) =
            ("SELECT v FROM t WHERE id = 1", "UPDATE u SET v = v + 1; UPDATE t SET v = v + 1");
        for begin in [
            "BEGIN READ ONLY",
            "BEGIN; SET TRANSACTION READ ONLY",
            "BEGIN READ ONLY; DO 'BEGIN PERFORM v FROM u; END'",
        ] {
            reader.sql(begin).await;
            let before = reader.sql("SELECT v FROM u WHERE id = 1").await;
            rival.sql(write).await;
            assert_eq!(reader.sql(read).await, before, "{begin}");
            reader.sql("COMMIT").await;
        }

        // One row by itself meets no further crew, and costs no more for it.
        reader.sql("SET default_transaction_read_only = on").await;
        let mut expected = [0; NODES];
        expected[leads] = 1;
        assert_eq!(cluster.requests(other, async || drop(reader.sql(read).await)).await, expected);
    });
}

/// Beside steady writers all that it has read has changed whenever it comes to a further crew.
#[test]
fn a_long_query_neither_fails_nor_starves_at_a_further_crew() {
    const QUERY: &str =
        "SELECT v FROM u UNION ALL SELECT -1 FROM pg_sleep(0.2) UNION ALL SELECT v FROM t WHERE id = 1";
    let cluster = Cluster::new(9, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut rival, mut reader) = (connect(&cluster, first).await, connect(&cluster, other).await);
        rival.sql("CREATE TABLE u (id int PRIMARY KEY, v int); INSERT INTO u VALUES (1, 0)").await;
        reader.sql(QUERY).await;
        for (sql, sends, rows) in [
            (QUERY.to_owned(), false, 3),
            (QUERY.to_owned(), true, 3),
            (format!("COPY ({QUERY}) TO STDOUT"), false, 0),
            (format!("DECLARE held CURSOR WITH HOLD FOR {QUERY}"), false, 0),
            (format!("BEGIN; DECLARE c CURSOR FOR {QUERY}; FETCH ALL FROM c; COMMIT"), false, 3),
        ] {
            let (mut answers, until_ms) = (Texts::sending(sends), cluster.now_ms() + 1_000);
            let writes = async {
                while cluster.now_ms() < until_ms {
                    cluster.sleep_ms(50).await;
                    rival.sql("UPDATE u SET v = v + 1; UPDATE t SET v = v + 1 WHERE id = 1").await;
                }
            };
            let reads = async {
                let outcome = reader.0.simple_query(&sql, &mut answers).await;
                assert_eq!(outcome.err().map(|error| error.state()), None, "{sql}");
                assert!(cluster.now_ms() < until_ms, "{sql} has waited for the writers to end");
            };
            futures_util::join!(writes, reads);
            assert_eq!(answers.rows.len(), rows, "{sql}");
            assert_eq!(answers.rows.first(), answers.rows.last(), "{sql}");
        }
    });
}

/// A later statement has locked it, at a snapshot of its own.
#[test]
fn a_cursor_takes_no_job_that_was_done_since_it_was_declared() {
    let cluster = Cluster::new(10, config());
    cluster.run(async {
        let [first, leads, other] = lead_apart(&cluster).await;
        let mut rival = connect(&cluster, first).await;
        for (done, gateway) in [(1, leads), (2, other)] {
            let mut worker = connect(&cluster, gateway).await;
            worker.sql("BEGIN ISOLATION LEVEL READ COMMITTED").await;
            worker.sql("DECLARE jobs CURSOR FOR SELECT id FROM t WHERE v = 0 FOR UPDATE SKIP LOCKED").await;
            // The commit lies above this read, whatever the clocks say.
            worker.sql(&format!("SELECT v FROM t WHERE id = {done}")).await;
            rival.sql(&format!("UPDATE t SET v = 1 WHERE id = {done}")).await;
            worker.sql(&format!("SELECT v FROM t WHERE id = {done} FOR UPDATE")).await;
            assert_eq!(worker.sql("FETCH 1 FROM jobs").await, [(done + 1).to_string()]);
            worker.sql("COMMIT").await;
        }
    });
}

/// Its lock on the table is at another leaseholder than the row, which does not know that it was lost.
#[test]
fn who_has_lost_his_table_to_a_schema_change_is_not_told_of_corruption() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let [first, _, other] = lead_apart(&cluster).await;
        let (mut client, mut changes) = (connect(&cluster, other).await, connect(&cluster, first).await);
        changes.sql("ALTER TABLE t SPLIT AT VALUES (6) APART").await;
        cluster.sleep_ms(500).await;
        client.sql("BEGIN ISOLATION LEVEL READ COMMITTED; UPDATE t SET v = 1 WHERE id = 1").await;
        cluster.isolate(other);
        changes.sql(TIGHTEN).await;
        let heals = async {
            cluster.sleep_ms(50).await;
            cluster.network.heal();
        };
        let (outcome, ()) = futures_util::join!(client.run("UPDATE t SET v = 1 WHERE id = 12"), heals);
        assert_eq!(outcome.map_err(|error| error.state()), Err(SqlState::SERIALIZATION_FAILURE));
    });
}

/// The table has a fourth column, a constraint and an index from this to the next one. Each row says how many columns there are.
const TIGHTEN: &str = "ALTER TABLE t ADD COLUMN x int NOT NULL DEFAULT 7; UPDATE t SET width = 4, v = 0; \
    ALTER TABLE t ADD CONSTRAINT natural_v CHECK (v >= 0); CREATE INDEX by_v ON t (v)";
const LOOSEN: &str = "SET LOCAL enable_seqscan = off; ALTER TABLE t DROP CONSTRAINT natural_v; \
    SELECT count(*) FROM t WHERE v + 0 < 0 OR x <> 7; SELECT sum(id) FROM t WHERE v IN (0, 1, 2); \
    DROP INDEX by_v; ALTER TABLE t DROP COLUMN x; UPDATE t SET width = 3";

/// What the clients of a search have met with.
#[derive(Default)]
struct Met {
    statements: u64,
    changes: u64,
    wrong: Vec<String>,
}

/// Runs some transaction, and looks at what it is told.
async fn run_one(client: &mut Client, rng: &Seeded, changes: bool, met: &Mutex<Met>) {
    let (row, v) = (1 + rng.below(ROWS), rng.below(4) as i64 - 1);
    let sql = match rng.below(6) {
        0..3 if changes => TIGHTEN.to_owned(),
        _ if changes => LOOSEN.to_owned(),
        0 | 1 => format!("SELECT * FROM t WHERE id = {row}"),
        2 => format!("SELECT * FROM t WHERE id >= {row}"),
        3 => {
            format!("SELECT * FROM t WHERE id = {row}; UPDATE t SET v = {v} WHERE id IN ({row}, 13 - {row})")
        }
        _ => format!("UPDATE t SET v = {v} WHERE id = {row} RETURNING *"),
    };
    let outcome = client.run(&sql).await;
    let mut met = met.lock();
    let is_right = match &outcome {
        Err(error) => !error.state().0.starts_with(b"XX"),
        Ok(rows) if changes => {
            met.changes += 1;
            sql == TIGHTEN || *rows == ["0".to_owned(), (1..=ROWS).sum::<u64>().to_string()]
        }
        Ok(rows) => {
            met.statements += 1;
            let width = |row: &str| row.split('|').nth(1)?.parse::<usize>().ok();
            let has_width = |row: &String| width(row) == Some(row.split('|').count());
            !rows.is_empty() && rows.iter().all(has_width)
        }
    };
    if !is_right {
        met.wrong.push(format!("{sql}: {outcome:?}"));
    }
}

/// Clients at a node until a time: one changes the schema, two work with rows.
fn spawn_clients(cluster: &Cluster, node: usize, (seed, until_ms): (u64, u64), met: &Arc<Mutex<Met>>) {
    let Some(db) = cluster.db(node) else { return };
    let (met, clock) = (Arc::clone(met), Arc::clone(&cluster.outside.clock));
    let runtime = cluster.machines[node].env.executor.runtime();
    let goes_on = move || clock.monotonic_nanos() < until_ms * 1_000_000;
    cluster.spawn(node, async move {
        let sql = loop {
            match SqlNode::open(Arc::clone(&db)).await {
                Ok(sql) => break sql,
                Err(_) => runtime.sleep(Duration::from_millis(20)).await,
            }
        };
        for number in 0..3 {
            let mut client = Client::new(&sql, (seed % 1_000_000) as u32 * 4 + number + 2);
            let (rng, changes) = (Seeded::new(seed ^ u64::from(number)), number == 0);
            let (met, goes_on, sleeps) = (Arc::clone(&met), goes_on.clone(), runtime.clone());
            let task = async move {
                if number == 2 {
                    client.sql("SET default_transaction_isolation = 'read committed'").await;
                }
                while goes_on() {
                    sleeps.sleep(Duration::from_millis(rng.below(if changes { 400 } else { 60 }))).await;
                    run_one(&mut client, &rng, changes, &met).await;
                }
            };
            runtime.spawn("client", Box::pin(task));
        }
    });
}

/// Some virtual seconds in which leases move, crews are born, and nodes die or are cut off.
fn misfortune(seed: u64, faults: Faults) -> Met {
    let (rng, met) = (Seeded::new(seed), Arc::new(Mutex::new(Met::default())));
    let cluster = Cluster::new(seed, DbConfig { faults, ..config() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let until_ms = cluster.now_ms() + 4_000;
        (0..NODES).for_each(|node| spawn_clients(&cluster, node, (rng.next_u64(), until_ms), &met));
        while cluster.now_ms() < until_ms {
            cluster.sleep_ms(1 + rng.below(300)).await;
            let (one, other) = (rng.below(NODES as u64) as usize, rng.below(NODES as u64) as usize);
            let Some(db) = cluster.db(one) else { continue };
            let ranges = db.store().ranges();
            let captain = ranges.captains()[rng.below(ranges.captains().len() as u64) as usize];
            match rng.below(12) {
                0 => {
                    cluster.crash(one);
                    cluster.start(one).await;
                    spawn_clients(&cluster, one, (rng.next_u64(), until_ms), &met);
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
                    cluster.network.set_link(id(one), id(other), link);
                }
                3 | 4 => cluster.network.heal(),
                5 => cluster.set_ahead(one, rng.below(MOST_OFF_MICROS)),
                6 | 7 => {
                    let split = format!("ALTER TABLE t SPLIT AT VALUES ({}) APART", 3 * rng.below(4) + 2);
                    // These are done, or not.
                    cluster.spawn(one, async move {
                        if let Ok(sql) = SqlNode::open(db).await {
                            drop(Client::new(&sql, 1).run(&split).await);
                        }
                    });
                }
                _ => cluster.spawn(one, async move {
                    drop(db.relocate(captain, id(other), &Default::default()).await);
                }),
            }
        }
        cluster.network.heal();
        // Enough for whoever waits, and for what the dead have left to be ended.
        let mut locks = Vec::new();
        for _ in 0..12 {
            cluster.sleep_ms(1_000).await;
            locks.push([0, 1, 2].map(|node| cluster.db(node).expect("it runs").describe_locks()));
        }
        assert!(locks[locks.len() - 1].iter().all(String::is_empty), "seed {seed}: {locks:#?}");
    });
    std::mem::take(&mut *met.lock())
}

#[test]
fn schema_changes_are_one_after_the_other_with_statements_whatever_happens() {
    let seeds = std::env::var("CAIRN_SEEDS").map_or(4, |seeds| seeds.parse().expect("a number"));
    let (mut statements, mut changes) = (0, 0);
    for seed in 0..seeds {
        let met = misfortune(seed, Faults::default());
        assert!(met.wrong.is_empty(), "seed {seed}: {:#?}", met.wrong);
        (statements, changes) = (statements + met.statements, changes + met.changes);
    }
    println!("{statements} statements beside {changes} schema changes in {seeds} seeds");
    assert!(statements >= 50 * seeds && changes >= 2 * seeds, "only {statements} and {changes}");
}

#[test]
fn finds_a_schema_change_that_other_crews_are_not_told_of() {
    let faults = Faults { unwarned_crews: true, ..Faults::default() };
    let found = (0..10).find_map(|seed| Some((seed, misfortune(seed, faults).wrong.pop()?)));
    println!("{found:?}");
    assert!(found.is_some());
}

/// The catalog is read in a transaction, which may meet a tenure that is over.
#[test]
fn a_login_outlasts_the_lease_of_its_node() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let first = cluster.up().await;
        let node = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        cluster.isolate(first);
        cluster.sleep_ms(1_000).await;
        let heals = async {
            cluster.sleep_ms(1_000).await;
            cluster.network.heal();
        };
        let (credentials, ()) = futures_util::join!(node.credentials("postgres"), heals);
        credentials.expect("the next leaseholder is asked");
    });
}

/// The list of what is dropped is read in the past, which the highest threshold of a store's ranges bounds.
#[test]
fn what_is_dropped_is_removed_though_another_crew_is_vacuumed_all_the_time() {
    let cluster = Cluster::new(1, DbConfig { gc_ttl_micros: 8_000_000, ..config() });
    cluster.run(async {
        let first = cluster.up().await;
        let mut client = connect(&cluster, first).await;
        client.sql("CREATE TABLE gone (v text); INSERT INTO gone VALUES ('to be removed')").await;
        client.sql("CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)").await;
        client.sql("ALTER TABLE t SPLIT AT VALUES (0) APART").await;
        client.sql("DROP TABLE gone").await;
        let is_there = || {
            let mut iter = cluster.machines[first].engine.iter(Cf::Data, b"", b"").expect("readable");
            iter.seek_to_first();
            let has_it = |value: &[u8]| value.windows(13).any(|part| part == b"to be removed");
            while iter.entry().is_some_and(|(_, value)| !has_it(value)) {
                iter.next();
            }
            iter.valid()
        };
        assert!(is_there());
        let db = cluster.db(first).expect("it runs");
        let ranges = db.store().ranges();
        let shard = ranges.iter().find(|range| range.captain() != FIRST_RANGE).expect("a second shard");
        let spans = [(shard.start.clone(), shard.end.clone())];
        for _ in 0..40 {
            client.sql("UPDATE t SET v = v + 1").await;
            // Bypass retention, so that this shard's threshold stays well ahead of the catalog's.
            db.collect_garbage(&spans, &Default::default()).await.expect("collects");
            client.sql("VACUUM t").await;
            cluster.sleep_ms(1_000).await;
        }
        assert!(!is_there());
    });
}
