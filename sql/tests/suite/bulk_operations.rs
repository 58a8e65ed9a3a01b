//! Tests of the paths that read or write many rows: parallel scans, scan prefilters, bulk updates,
//! index builds, and bulk loads into a table that the same transaction created or truncated.

use crate::cluster::{Cluster, NODES, delayed, id};
use crate::nodes::{Client, config, with_configured_nodes, with_node, with_nodes};
use crate::sink::TextSink;
use cairn_kv::engine::Cf;
use cairn_kv::gc;
use cairn_raft::store::FIRST_SHARD;
use cairn_sql::session::SqlNode;
use cairn_sql::{Result, SqlState};
use cairn_txn::DbConfig;
use futures_util::future::join;
use tokio::sync::oneshot;

impl Client {
    /// Loads rows of two integers into `table` with COPY FROM STDIN.
    async fn copy(&mut self, table: &str, rows: impl Iterator<Item = (i64, i64)>) -> Result<()> {
        self.sql(&format!("COPY {table} FROM STDIN")).await;
        for (a, b) in rows {
            self.0.copy_data(format!("{a}\t{b}\n").as_bytes()).await?;
        }
        self.0.copy_done(&mut TextSink::default()).await.map(|_| ())
    }
}

#[test]
fn few_rows_with_many_terms_are_inserted_in_bulk() {
    let config = DbConfig { resolve_lag_micros: 1_000_000, ..config() };
    with_configured_nodes(1, config, |_, nodes| async move {
        let mut client = Client::new(&nodes[0], 1);
        let schema = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p VALUES (1)
            CREATE TABLE t (id int PRIMARY KEY, p int NOT NULL REFERENCES p, terms int[])
            CREATE INDEX ON t USING gin (terms)
            SET enable_seqscan = off; SET default_transaction_isolation = 'read committed'";
        client.script(schema).await;
        let insert = |first: u32, parent: u32, terms: u32| {
            let terms = format!("ARRAY(SELECT generate_series(g, g + {terms} - 1))");
            format!("INSERT INTO t SELECT g, {parent}, {terms} FROM generate_series({first}, {first} + 99) g")
        };
        for (first, terms, has_intents) in [(1000, 10, false), (2000, 50, true)] {
            client.sql(&insert(first, 1, terms)).await;
            assert_eq!(nodes[0].db().has_unresolved_commit(b"", b""), has_intents);
            let (duplicate, orphans) = (insert(first - 99, 1, terms), insert(first + 100, 2, terms));
            // The first row that fails decides the error.
            let both =
                insert(first + 99, 1, terms).replace(", 1, ", &format!(", nullif({first} + 150, g), "));
            assert_eq!(client.run(&both).await.unwrap_err().state(), SqlState::UNIQUE_VIOLATION);
            let count = format!("SELECT count(*) FROM t WHERE terms @> ARRAY[{first} + 99]");
            client.script(&format!("{duplicate} => 23505\n{orphans} => 23503\n{count} => {terms}")).await;
        }
    });
}

#[test]
fn copy_has_the_same_outcome_with_and_without_workers() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE DOMAIN positive AS int CHECK (VALUE > 0)").await;
        // The options, the text of line 6000, the end of the input, and the rows or the SQLSTATE.
        let cases = [
            ("", "6000,\"a,\n\"\"b\"\r", "7001,no terminator", Ok(7001)),
            (", ON_ERROR ignore", "x,a", "-1,a\n7001,a\n", Ok(7000)),
            ("", "x,a", "7001,\"open", Err(SqlState::INVALID_TEXT)),
            ("", "6000,a,b", "", Err(SqlState::BAD_COPY_FORMAT)),
            ("", "6000,", "", Err(SqlState::NOT_NULL_VIOLATION)),
            ("", "0,a", "", Err(SqlState::CHECK_VIOLATION)),
            ("", "5000,a", "", Err(SqlState::UNIQUE_VIOLATION)),
        ];
        for (options, special, end, expected) in cases {
            let line = |n| if n == 6000 { format!("{special}\n") } else { format!("{n},v{n}\n") };
            let input = (1..=7000).map(line).collect::<String>() + end;
            let mut outcomes = Vec::new();
            for workers in [0, 2] {
                client.sql(&format!("SET max_parallel_workers = {workers}")).await;
                let columns = "n positive UNIQUE, s text NOT NULL, d int DEFAULT 7, g int GENERATED ALWAYS AS (n + d) STORED";
                client.sql(&format!("DROP TABLE IF EXISTS t; CREATE TABLE t ({columns})")).await;
                let tasks = node.env().workers.submitted_tasks();
                client.sql(&format!("COPY t (n, s) FROM STDIN (FORMAT csv{options})")).await;
                let copy = async {
                    for chunk in input.as_bytes().chunks(777) {
                        client.0.copy_data(chunk).await?;
                    }
                    client.0.copy_done(&mut TextSink::default()).await
                };
                let error = copy.await.err();
                assert_eq!(node.env().workers.submitted_tasks() > tasks, workers > 0);
                let rows = client.sql("SELECT * FROM t").await;
                assert_eq!(
                    error.as_ref().map_or(Ok(rows.len()), |error| Err(error.state())),
                    expected,
                    "{special}"
                );
                let context = error.map(|error| error.fields().context.clone().expect("has a line"));
                assert!(context.as_ref().is_none_or(|text| text.contains("line 6000")), "{context:?}");
                outcomes.push((rows, context));
            }
            assert!(outcomes[0] == outcomes[1], "{special}");
        }
    });
}

#[test]
fn copy_ends_csv_at_a_backslash_and_dot_only_in_the_last_line() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (s varchar(2)); SET max_parallel_workers = 2").await;
        // The long value makes the leader read a group of lines again.
        let long = "\\.\n".repeat(6000) + "long\n\\.\n\\.\n";
        for (format, input, rows) in [
            ("csv", "a\n\\.\nb\n", "3"),
            ("csv", "a\n\\.\n", "1"),
            ("csv", "\\.\r\n\\.\r\n", "1"),
            ("csv", "a\n\"\\.\"\n", "2"),
            ("csv", "a\n\\.", "2"),
            ("csv, ON_ERROR ignore", long.as_str(), "6001"),
            ("text", "a\n\\.\nb\n", "1"),
        ] {
            for chunk_bytes in [1, 1000] {
                client.sql("TRUNCATE t").await;
                client.sql(&format!("COPY t FROM STDIN (FORMAT {format})")).await;
                for chunk in input.as_bytes().chunks(chunk_bytes) {
                    client.0.copy_data(chunk).await.expect("valid data");
                }
                client.0.copy_done(&mut TextSink::default()).await.expect("copied");
                assert_eq!(client.sql("SELECT count(*) FROM t").await, [rows], "{input:.20}");
            }
        }
    });
}

#[test]
fn copy_keeps_an_escaped_carriage_return_at_the_end_of_a_line() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (s text)").await;
        for line in ["a\\\r\n", "b\\\\\r\n"] {
            client.sql("COPY t FROM STDIN").await;
            client.0.copy_data(line.as_bytes()).await.expect("a row");
            client.0.copy_done(&mut TextSink::default()).await.expect("copied");
        }
        assert_eq!(client.sql("SELECT s FROM t ORDER BY s").await, ["a\r", "b\\"]);
    });
}

#[test]
fn index_larger_than_its_memory_is_merged_from_a_temporary_file() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let rows = "SELECT g, repeat(md5((g % 9000)::text), 12) AS s FROM generate_series(1, 30000) g";
        client.sql(&format!("CREATE TABLE t AS {rows}")).await;
        let digest = "SELECT md5(string_agg(s, '')), sum(g) FROM (SELECT * FROM t WHERE s > '' ORDER BY s) r";
        let expected = client.sql(digest).await;
        client.sql("SET maintenance_work_mem = '1MB'; SET temp_file_limit = '1MB'").await;
        let error = client.run("CREATE INDEX i ON t (s)").await.err();
        assert_eq!(error.map(|error| error.state()), Some(SqlState::CONFIGURATION_LIMIT));
        client.sql("RESET temp_file_limit; SET enable_seqscan = off").await;
        for level in ["READ COMMITTED", "REPEATABLE READ"] {
            client.sql(&format!("BEGIN ISOLATION LEVEL {level}; SELECT FROM t LIMIT 1")).await;
            client.sql("CREATE INDEX i ON t (s); COMMIT").await;
            assert!(client.sql(&format!("EXPLAIN {digest}")).await.concat().contains("using i"));
            assert_eq!(client.sql(digest).await, expected, "{level}");
            client.sql("DROP INDEX i").await;
        }
        // The two rows are in different runs.
        let error =
            client.run("CREATE UNIQUE INDEX i ON t ((g % 27000), s) WHERE g < 27002").await.unwrap_err();
        assert!(format!("{error:?}").contains(")=(1, c4ca"), "{error:?}");
    });
}

#[test]
fn lookup_joins_for_exists_skip_deleted_first_entries() {
    with_nodes(1, |_, nodes| async move {
        let mut client = Client::new(&nodes[0], 1);
        let schema = "CREATE TABLE p AS SELECT generate_series(0, 59) AS k;
            CREATE TABLE c AS SELECT g, g % 50 AS k FROM generate_series(0, 9999) g";
        client.sql(schema).await;
        client.sql("CREATE INDEX ON c (k); ANALYZE").await;
        client.sql("DELETE FROM c WHERE g < 100 OR k < 5").await;
        for node in &nodes {
            let mut client = Client::new(node, 2);
            client.sql("SET enable_hashjoin = off").await;
            for (test, expected) in [("EXISTS", "45|1215"), ("NOT EXISTS", "15|555")] {
                let query =
                    format!("SELECT count(*), sum(k) FROM p WHERE {test} (SELECT FROM c WHERE k = p.k)");
                let plan = client.sql(&format!("EXPLAIN {query}")).await.concat();
                assert!(plan.contains("Lookup"), "{plan}");
                assert_eq!(client.sql(&query).await, [expected]);
            }
        }
    });
}

#[test]
fn extended_protocol_copy_commits_with_its_pipeline() {
    with_node(1, |_, node| async move {
        let (mut client, mut sink) = (Client::new(&node, 1), TextSink::default());
        client.sql("CREATE TABLE t (n int)").await;
        for (fails, count) in [(true, "0"), (false, "1")] {
            client.0.parse("", "COPY t FROM STDIN", &[]).await.expect("parsed");
            client.0.bind("", "", &[], &[], &[]).await.expect("bound");
            client.0.execute("", 0, &mut sink).await.expect("begun");
            client.0.copy_data(b"1\n").await.expect("a row");
            client.0.copy_done(&mut sink).await.expect("copied");
            client.0.sync(fails, &mut sink).await.expect("ended");
            assert_eq!(client.sql("SELECT count(*) FROM t").await, [count]);
        }
        client.0.close().await;
    });
}

#[test]
fn table_without_primary_key_loads_from_remote_gateway() {
    with_nodes(1, |_, [local, remote]| async move {
        let (mut other, mut client) = (Client::new(&local, 1), Client::new(&remote, 1));
        client.sql("CREATE TABLE t (k int, n int); CREATE INDEX ON t (n)").await;
        for level in ["READ COMMITTED", "SERIALIZABLE"] {
            for (end, first) in [("COMMIT", 0), ("ROLLBACK", 10_000)] {
                client.sql(&format!("BEGIN ISOLATION LEVEL {level}; TRUNCATE t")).await;
                for (from, count) in [(first, "3000"), (first + 3000, "6000")] {
                    client.copy("t", (from..from + 3000).map(|k| (k, k % 10))).await.expect("copied");
                    assert_eq!(client.sql("SELECT count(*) FROM t").await, [count], "{level}");
                }
                client.sql("DELETE FROM t WHERE n = 3").await;
                client.sql(end).await;
                assert_eq!(other.sql("SELECT count(*), max(k) FROM t").await, ["5400|5999"], "{level} {end}");
            }
        }
        client.0.close().await;
        other.0.close().await;
    });
}

pub async fn move_lease(cluster: &Cluster, to: usize) {
    let db = cluster.db(cluster.wait_for_leader(1_000).await).expect("leaseholder is running");
    db.relocate_lease(FIRST_SHARD, id(to), &Default::default()).await.expect("moves");
    assert_eq!(cluster.wait_for_leader(1_000).await, to);
}

#[test]
fn bulk_load_survives_lease_transfers_to_and_from_gateway() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let gateway = (first + 1) % NODES;
        let node = SqlNode::open(cluster.db(gateway).expect("node is running")).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client.sql("BEGIN; CREATE TABLE t (k int, n int)").await;
        for to in [gateway, first] {
            client.copy("t", (0..1100).map(|k| (k, k))).await.expect("copied");
            move_lease(&cluster, to).await;
        }
        client.sql("COMMIT").await;
        assert_eq!(client.sql("SELECT count(*) FROM t").await, ["2200"]);
    });
}

/// A transaction that has lost its locks cannot commit, and its new table may be garbage collected
/// at any time. Rows loaded after that collection would never be removed.
#[test]
fn bulk_load_stops_after_losing_locks() {
    let cluster = Cluster::new(1, crate::session_locks::without_handovers());
    cluster.run(async {
        let first = cluster.start_all().await;
        let node = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client.sql("BEGIN; CREATE TABLE t (k int)").await;
        client.sql("COPY t FROM STDIN").await;
        client.0.copy_data("1\n".repeat(1100).as_bytes()).await.expect("rows are buffered");
        move_lease(&cluster, (first + 1) % NODES).await;
        let failed = client.0.copy_done(&mut TextSink::default()).await.err().map(|error| error.state());
        assert_eq!(failed, Some(SqlState::SERIALIZATION_FAILURE));
    });
}

/// Regression test. A standalone ANALYZE failed in the same way whenever it had to commit above its
/// snapshot.
#[test]
fn analyze_does_not_conflict_with_concurrent_updates() {
    with_node(1, |_, node| async move {
        let (mut client, mut competitor) = (Client::new(&node, 1), Client::new(&node, 2));
        client.sql("CREATE TABLE t (v int); CREATE TABLE u (id int PRIMARY KEY, v int)").await;
        client.sql("INSERT INTO t VALUES (0); INSERT INTO u VALUES (1, 0)").await;
        client.sql("BEGIN; ANALYZE t").await;
        competitor.sql("UPDATE t SET v = 1; UPDATE u SET v = 1").await;
        // This update forces the snapshot to advance.
        client.sql("UPDATE u SET v = v + 1 WHERE id = 1; COMMIT").await;
        client.0.close().await;
        competitor.0.close().await;
    });
}

#[test]
fn parallel_scan_returns_each_row_once_in_order() {
    for (seed, keys) in
        ["g", "g * 1000", "-g", "g % 7 * 100000 + g", "(g::bigint * g * 1000003)"].into_iter().enumerate()
    {
        with_node(seed as u64, move |_, node| async move {
            let mut client = Client::new(&node, 1);
            client.sql("CREATE TABLE t (k bigint PRIMARY KEY, n int)").await;
            client.sql(&format!("INSERT INTO t SELECT {keys}, g FROM generate_series(1, 50000) g")).await;
            client.sql("DELETE FROM t WHERE n BETWEEN 20000 AND 29999").await;
            let found = client.run("SELECT k, n FROM t WHERE n % 3 <> 0").await.expect("reads");
            client.sql("SET max_parallel_workers_per_gather = 0").await;
            assert_eq!(
                client.run("SELECT k, n FROM t WHERE n % 3 <> 0").await.expect("reads"),
                found,
                "{keys}"
            );
            assert_eq!(client.sql("SELECT count(*), sum(n) FROM t").await, ["40000|1000030000"], "{keys}");
            client.0.close().await;
        });
    }
}

/// On the leaseholder, parallel workers read under its lease. On another node, they read the local
/// replicas as long as those do not change. The scan must continue without the workers when they
/// can no longer read.
#[test]
#[ignore = "long"]
fn scan_continues_after_parallel_workers_lose_their_source() {
    for (node_offset, splits) in [(0, false), (1, true), (1, false)] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let first = cluster.start_all().await;
            let db = cluster.db((first + node_offset) % NODES).expect("node is running");
            let node = SqlNode::open(db.clone()).await.expect("opens");
            let (mut client, mut competitor) = (Client::new(&node, 1), Client::new(&node, 2));
            client.sql("CREATE TABLE t (k int PRIMARY KEY); CREATE TABLE u (k int PRIMARY KEY)").await;
            client.sql("INSERT INTO t SELECT generate_series(1, 40000)").await;
            // Wait until all intents are resolved and the replicas' closed timestamp has passed the
            // insert.
            cluster.sleep_ms(8_000).await;
            client.sql("BEGIN; DECLARE c CURSOR FOR SELECT k FROM t WHERE k % 7 <> 0").await;
            assert!(client.0.on_idle_in_transaction().await);
            let mut found = client.sql("FETCH 15000 FROM c").await;
            assert!(cluster.spawned.lock().contains(&"parallel scan"), "{node_offset}");
            assert!(node_offset == 0 || db.follower_reads() > 0);
            // The cursor must see neither of these changes.
            client.sql("DELETE FROM t WHERE k = 39000").await;
            competitor.sql("INSERT INTO u VALUES (1)").await;
            if splits {
                competitor.sql("ALTER TABLE u SPLIT AT VALUES (5)").await;
                cluster.sleep_ms(200).await;
            } else if node_offset == 0 {
                move_lease(&cluster, (first + 1) % NODES).await;
            } else {
                // A gateway that cannot reach the leaseholder cannot be sure that its snapshot is
                // still protected from garbage collection.
                cluster.network.set_link(id(first), id((first + node_offset) % NODES), delayed(1_900));
                cluster.sleep_ms(1_900).await;
                cluster.network.heal();
            }
            found.extend(client.sql("FETCH ALL FROM c").await);
            let expected: Vec<String> = (1..=40_000).filter(|k| k % 7 != 0).map(|k| k.to_string()).collect();
            assert!(found == expected, "{node_offset}, {splits}: {} rows", found.len());
        });
    }
}

#[test]
#[ignore = "long"]
fn scan_filters_drop_no_matching_rows() {
    with_node(5, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client
            .sql("CREATE TABLE t (k int PRIMARY KEY, a smallint, b int, c bigint, d date, e timestamp)")
            .await;
        client
            .sql("ALTER TABLE t ADD f numeric(9, 2), ADD g numeric, ADD h text, ADD i char(5), ADD j float8")
            .await;
        let nullable = |value: &str| format!("CASE WHEN g % 7 > 0 THEN {value} END");
        let values = [
            "g % 300",
            "g",
            "g::bigint * 1000000",
            "date '2000-01-01' + g % 1000",
            "timestamp '2000-01-01' + g * interval '1 hour'",
            "g % 100 / 100.0",
            "(g % 50)::numeric / CASE g % 3 WHEN 0 THEN 1 ELSE 10 END",
            "'t' || g % 20",
            "'i' || g % 20",
            "CASE g % 11 WHEN 0 THEN 'NaN' ELSE g / 8.0 END",
        ];
        let values = values.map(nullable).join(", ");
        client.sql(&format!("INSERT INTO t SELECT g, {values} FROM generate_series(1, 9000) g")).await;
        // Rows that predate a column take the default with which it was added.
        client.sql("ALTER TABLE t ADD l int DEFAULT 5").await;
        client
            .sql(&format!("INSERT INTO t SELECT g, {values}, g % 9 FROM generate_series(9001, 15000) g"))
            .await;
        for condition in [
            "k > 14000 AND a < 10",
            "a = 7",
            "a <> 7::bigint",
            "b <= 12000.5",
            "12000.5 < b",
            "b < 3000000000",
            "b = 9500.5",
            "c >= 1e10::float8",
            "d < '2000-03-01'",
            "d < date '2000-01-01' + interval '36 hours'",
            "d = timestamp '2000-01-02'",
            "e BETWEEN '2001-01-01' AND '2001-03-01'",
            "f BETWEEN 0.05 AND 0.07 AND g < 24",
            "f = 0.5",
            "g >= 1.50",
            "g > 100000000000000000000",
            "h = 't7'",
            "h > 't7' AND i < 'i7'",
            "i = 'i7  '",
            "i <> 'i7'",
            "j > 1000.25",
            "j <> 'NaN'",
            "l = 5",
            "l < 5 AND b > 10",
            "l > NULL",
        ] {
            let found = client.sql(&format!("SELECT count(*), sum(k) FROM t WHERE {condition}")).await;
            let unfiltered = format!("SELECT count(*), sum(k) FROM t WHERE coalesce({condition}, false)");
            assert_eq!(found, client.sql(&unfiltered).await, "{condition}");
        }
        for (order, rows) in [
            ("a", "t"),
            ("b DESC", "t"),
            ("b DESC NULLS LAST", "t WHERE b > 4000"),
            ("d DESC NULLS LAST", "t WHERE b % 3 = 1"),
            ("f", "t"),
            ("g DESC NULLS LAST", "t"),
            ("h", "t"),
            ("i DESC NULLS LAST", "t"),
            ("j", "t"),
            ("l DESC", "t"),
        ] {
            // A sort pushes no top-N bound into its scan if the limit is not known in advance.
            let [found, unfiltered] = ["30", "(SELECT 30)"]
                .map(|limit| format!("SELECT k FROM {rows} ORDER BY {order}, k DESC LIMIT {limit}"));
            let found = client.sql(&found).await;
            assert_eq!(found, client.sql(&unfiltered).await, "{order} of {rows}");
        }
        client.sql("CREATE TABLE u AS SELECT g * 1000 AS k FROM generate_series(1, 20) g; ANALYZE").await;
        for (key, rows) in [("k", ["15|120000"]), ("b", ["13|99000"]), ("c / 1000000", ["13|99000"])] {
            let join = format!("SELECT count(*), sum(t.k) FROM t JOIN u ON t.{key} = u.k");
            assert_eq!(client.sql(&join).await, rows, "{key}");
        }
        client.0.close().await;
    });
}

#[test]
fn bulk_update_does_not_lose_concurrent_update() {
    for (seed, level) in ["READ COMMITTED", "SERIALIZABLE"].into_iter().enumerate() {
        with_node(seed as u64, move |_, node| async move {
            let mut client = Client::new(&node, 1);
            client.sql("CREATE TABLE t (k int PRIMARY KEY, n int)").await;
            client.sql("INSERT INTO t SELECT g, 0 FROM generate_series(1, 12000) g").await;
            let mut other = Client::new(&node, 2);
            client.sql("BEGIN").await;
            client.sql("UPDATE t SET n = 100 WHERE k IN (5000, 11000)").await;
            let (sender, done) = oneshot::channel();
            let runtime = node.db().store().env().runtime.clone();
            let change = async move {
                other.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
                other.sql("UPDATE t SET n = n + 1").await;
                other.0.close().await;
                let _ = sender.send(());
            };
            runtime.spawn("other client", Box::pin(change));
            runtime.sleep(std::time::Duration::from_millis(200)).await;
            client.sql("COMMIT").await;
            done.await.expect("task finishes");
            let found = client.sql("SELECT count(*), sum(n), max(n) FROM t").await;
            assert_eq!(found, ["12000|12200|101"], "{level}");
            client.0.close().await;
        });
    }
}

#[test]
#[ignore = "long"]
fn bulk_load_into_table_created_or_truncated_in_same_transaction() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let rows = |from: i64, to: i64| (from..to).map(|k| (k, 7 * k));
        client.sql("CREATE TABLE old (k int PRIMARY KEY, n int UNIQUE)").await;
        client.copy("old", rows(0, 3000)).await.expect("copies");
        for end in ["ROLLBACK", "COMMIT"] {
            client.sql("BEGIN; TRUNCATE old; CREATE TABLE new (k int PRIMARY KEY, n int)").await;
            for table in ["old", "new"] {
                client.copy(table, rows(0, 60000)).await.expect("copies");
                client.copy(table, rows(60000, 70000)).await.expect("copies");
                let found = client.sql(&format!("SELECT count(*), sum(k), max(n) FROM {table}")).await;
                assert_eq!(found, ["70000|2449965000|489993"], "{table}");
            }
            client.sql("UPDATE old SET n = -n WHERE k < 5000; DELETE FROM old WHERE k >= 40000").await;
            client.sql("SAVEPOINT s").await;
            client.copy("old", rows(40000, 50000)).await.expect("copies");
            assert_eq!(client.sql("SELECT count(*) FROM old").await, ["50000"]);
            client.sql("ROLLBACK TO s").await;
            assert_eq!(client.sql("SELECT count(*), min(n) FROM old").await, ["40000|-34993"]);
            client.sql(end).await;
            let found = client.sql("SELECT count(*), min(n) FROM old").await;
            assert_eq!(found, if end == "COMMIT" { ["40000|-34993"] } else { ["3000|0"] });
            assert_eq!(client.run("SELECT count(*) FROM new").await.is_ok(), end == "COMMIT");
        }
        // Duplicate a key from the first rows, from later rows, and from an earlier COPY.
        for (first, second) in [(500, 1), (30000, 1), (69999, 69999)] {
            client.sql("BEGIN; TRUNCATE old").await;
            let repeated = rows(0, 70000).chain([(first, -1)]);
            let error = match second {
                1 => client.copy("old", repeated).await,
                _ => {
                    client.copy("old", rows(0, 70000)).await.expect("copies");
                    client.copy("old", rows(69999, 80000)).await
                }
            };
            assert_eq!(error.expect_err("duplicate key").state(), SqlState::UNIQUE_VIOLATION, "{first}");
            client.sql("ROLLBACK").await;
        }
        assert_eq!(client.sql("SELECT count(*), min(n) FROM old").await, ["40000|-34993"]);
        client.sql("CREATE INDEX ON old (n, k); CREATE UNIQUE INDEX ON new (n)").await;
        assert_eq!(client.sql("SELECT k FROM old WHERE n = 70000").await, ["10000"]);
        let duplicate = client.run("INSERT INTO new VALUES (-1, 70)").await;
        assert_eq!(duplicate.expect_err("duplicate key").state(), SqlState::UNIQUE_VIOLATION);
        client.0.close().await;
    });
}

#[test]
fn key_locked_while_absent_can_be_bulk_loaded_and_changed() {
    with_node(4, |_, node| async move {
        let mut client = Client::new(&node, 1);
        for isolation in ["READ COMMITTED", "SERIALIZABLE"] {
            client.sql(&format!("BEGIN ISOLATION LEVEL {isolation}")).await;
            client.sql("CREATE TABLE t (k int PRIMARY KEY, n int)").await;
            client.sql("UPDATE t SET n = 2 WHERE k = 5").await;
            client.sql("DELETE FROM t WHERE k = 6").await;
            client.copy("t", (0..3000).map(|k| (k, 1))).await.expect("copies");
            client.sql("DELETE FROM t WHERE k = 5").await;
            client.sql("UPDATE t SET n = 7 WHERE k = 6").await;
            client.sql("COMMIT").await;
            assert_eq!(client.sql("SELECT count(*), sum(n) FROM t").await, ["2999|3005"], "{isolation}");
            client.sql("DROP TABLE t").await;
        }
        client.0.close().await;
    });
}

#[test]
fn bulk_load_lists_each_new_index_as_garbage_once() {
    with_node(2, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let rows = || (10_000..15_000).map(|k| (k, k));
        // COPY finds one index already marked as being built and the other not. By then, the write
        // that removed the first from the garbage list is an intent, so listing it again would wait
        // for this transaction.
        client.sql("BEGIN; CREATE TABLE t (k int PRIMARY KEY, n int); CREATE INDEX ON t (n)").await;
        client.sql("INSERT INTO t SELECT g, g FROM generate_series(1, 5000) g").await;
        client.copy("t", rows()).await.expect("copies");
        client.sql("COMMIT").await;
        assert_eq!(client.sql("SELECT count(*), max(n) FROM t").await, ["10000|14999"]);
        client.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; TRUNCATE t").await;
        client.copy("t", rows()).await.expect("copies");
        client.sql("COMMIT").await;
        assert_eq!(client.sql("SELECT count(*), max(n) FROM t").await, ["5000|14999"]);
        client.0.close().await;
    });
}

#[test]
fn merged_index_build_and_delete_with_partial_decoding() {
    with_node(3, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (k int PRIMARY KEY, n int, f float8, c text)").await;
        let rows = "SELECT g, g * 7919 % 10007, g / 4.0, CASE WHEN g % 10 > 0 THEN 'name ' || g % 100 END";
        client.sql(&format!("INSERT INTO t {rows} FROM generate_series(1, 70000) g")).await;
        client.sql("CREATE INDEX ON t (n); CREATE INDEX ON t (c, f)").await;
        let found = client.sql("SELECT count(*), min(k), max(k) FROM t WHERE n = 5").await;
        assert_eq!(client.sql("SELECT count(*), min(k), max(k) FROM t WHERE n + 0 = 5").await, found);
        // The parts of the index build find a duplicate key, which the error message names.
        let error = client.run("CREATE UNIQUE INDEX ON t (n)").await.expect_err("duplicate key");
        assert_eq!(error.state(), SqlState::UNIQUE_VIOLATION);
        // The DELETE decodes only the indexed columns and those in its condition.
        client.sql("DROP INDEX t_c_f_idx").await;
        client.sql("DELETE FROM t WHERE f < 15000 AND c IS NOT NULL AND k % 2 = 0").await;
        assert_eq!(client.sql("SELECT count(*), sum(k) FROM t").await, ["46000|1730035000"]);
        assert_eq!(client.sql("SELECT count(*) FROM t WHERE n BETWEEN 0 AND 20000").await, ["46000"]);
        client.sql("ALTER TABLE t ALTER n TYPE bigint USING n * 2, ADD d int NOT NULL DEFAULT 3").await;
        assert_eq!(client.sql("SELECT count(*), sum(d) FROM t WHERE n % 2 = 0").await, ["46000|138000"]);
        client.0.close().await;
    });
}

/// The rows beyond the bulk threshold are too few to pay for intents.
#[test]
fn medium_insert_writes_no_intents_and_checks_its_keys() {
    let config = DbConfig { locks_per_intent: DbConfig::default().locks_per_intent, ..config() };
    with_configured_nodes(1, config, |_, [local, remote]| async move {
        for (table, node) in [("a", &local), ("b", &remote)] {
            let mut client = Client::new(node, 1);
            client.sql(&format!("CREATE TABLE {table} (k int PRIMARY KEY, u int UNIQUE, n int)")).await;
            client.sql(&format!("CREATE INDEX ON {table} (n); INSERT INTO {table} VALUES (0, 0, 0)")).await;
            let insert = |key: &str, unique: &str, rows: usize| {
                format!("INSERT INTO {table} SELECT {key}, {unique}, g % 7 FROM generate_series(1, {rows}) g")
            };
            // The duplicate is committed, among the first rows, or among the others.
            for duplicate in ["g % 1500", "1 + g % 1500", "least(g, 1500)"] {
                for (key, unique, suffix) in [(duplicate, "g", "pkey"), ("g", duplicate, "u_key")] {
                    let error = client.run(&insert(key, unique, 2_000)).await.expect_err("a duplicate");
                    assert_eq!(error.fields().constraint, Some(format!("{table}_{suffix}")), "{error:?}");
                }
            }
            for (rows, has_intents, end) in [(8_000, true, "ROLLBACK"), (2_000, false, "COMMIT")] {
                client.sql(&format!("BEGIN; {}", insert("g", "nullif(g, 1500)", rows))).await;
                let mut locks = local.db().store().engine().iter(Cf::Lock, &[], &[]).expect("opens");
                locks.seek_to_first();
                assert_eq!(locks.valid(), has_intents, "{rows} rows");
                drop(locks);
                client.sql(end).await;
                // The intents are removed in the background.
                client.sql("SELECT pg_sleep(1)").await;
            }
            let count =
                format!("SET enable_seqscan = off; SELECT count(*), count(u) FROM {table} WHERE n >= 0");
            assert_eq!(client.sql(&count).await, ["2001|2000"]);
        }
    });
}

/// COPY cannot be restarted. The key is among the rows that are written one by one, among those
/// that are buffered later, or among those that are written in bulk.
#[test]
fn copy_waits_for_a_change_of_one_of_its_keys_and_continues() {
    copy_during_changes("CREATE TABLE t (k int PRIMARY KEY, n int)");
}

/// A stable function reads at the snapshot of the COPY, which then cannot move.
#[test]
fn copy_that_reads_rows_waits_for_a_change_of_one_of_its_keys() {
    copy_during_changes(
        "CREATE TABLE limits (n int); INSERT INTO limits VALUES (5);
         CREATE FUNCTION highest() RETURNS int STABLE LANGUAGE sql AS 'SELECT max(n) FROM limits';
         CREATE TABLE t (k int PRIMARY KEY, n int CHECK (k > 1 OR n < highest()))",
    );
}

/// The trigger's statement runs again on its own, and the effects of its first attempt are undone.
#[test]
fn copy_waits_for_a_change_of_a_row_that_its_trigger_updates() {
    with_nodes(1, |_, [local, remote]| async move {
        let mut other = Client::new(&local, 1);
        let schema = "CREATE TABLE t (k int PRIMARY KEY, n int);
            CREATE TABLE totals (k int PRIMARY KEY, n int); INSERT INTO totals VALUES (1, 0), (2, 0);
            CREATE FUNCTION add() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN UPDATE totals SET n = n + 1 WHERE k <= NEW.n; RETURN NEW; END'";
        other.sql(schema).await;
        for node in [&local, &remote] {
            let mut client = Client::new(node, 2);
            client.sql("SET default_transaction_isolation = 'read committed'").await;
            for timing in ["BEFORE", "AFTER"] {
                let reset = format!(
                    "TRUNCATE t; UPDATE totals SET n = 0;
                    CREATE OR REPLACE TRIGGER add {timing} INSERT ON t FOR EACH ROW EXECUTE FUNCTION add()"
                );
                other.sql(&reset).await;
                other.sql("BEGIN; UPDATE totals SET n = 100 WHERE k = 2").await;
                let copy = client.copy("t", [(1, 1), (2, 2), (3, 2)].into_iter());
                let (copied, _) = join(copy, other.sql("SELECT pg_sleep(1); COMMIT")).await;
                copied.expect("COPY succeeds");
                assert_eq!(other.sql("SELECT n FROM totals ORDER BY k").await, ["3", "102"]);
                assert_eq!(other.sql("SELECT count(*) FROM t").await, ["3"]);
            }
            client.0.close().await;
        }
    });
}

fn copy_during_changes(schema: &'static str) {
    let config = DbConfig { locks_per_intent: DbConfig::default().locks_per_intent, ..config() };
    with_configured_nodes(1, config, move |_, [local, remote]| async move {
        let mut other = Client::new(&local, 1);
        other.sql(schema).await;
        for node in [&local, &remote] {
            let mut client = Client::new(node, 2);
            client.sql("SET default_transaction_isolation = 'read committed'").await;
            for (key, rows) in [(50, 100), (1_200, 1_500), (5_500, 6_000)] {
                for is_deleted in [true, false] {
                    let insert = format!("INSERT INTO t VALUES ({key})");
                    other.sql("TRUNCATE t").await;
                    if is_deleted {
                        other.sql(&insert).await;
                    }
                    other
                        .sql(&format!("BEGIN; {}", if is_deleted { "DELETE FROM t" } else { &insert }))
                        .await;
                    let copy = client.copy("t", (1..=rows).map(|k| (k, 0)));
                    let (copied, _) = join(copy, other.sql("SELECT pg_sleep(1); COMMIT")).await;
                    let expected = (!is_deleted).then_some(SqlState::UNIQUE_VIOLATION);
                    assert_eq!(copied.err().map(|error| error.state()), expected, "key {key}");
                    let count = if is_deleted { rows } else { 1 };
                    assert_eq!(other.sql("SELECT count(*) FROM t").await, [count.to_string()]);
                }
            }
            client.0.close().await;
        }
    });
}

#[test]
fn vacuum_follows_the_history_and_vacuum_full_finds_all_tombstones() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (k int PRIMARY KEY)").await;
        client.sql("INSERT INTO t SELECT generate_series(1, 6000)").await;
        let mut has_tombstones_after = async |statements: &[&str]| {
            for statement in statements {
                client.sql(statement).await;
                // Intents are resolved in the background.
                client.sql("SELECT pg_sleep(0.5)").await;
            }
            let (start, end) = node.catalog().tables().next().expect("a table").row_storage().bounds();
            let usage = gc::usage(&**node.db().store().engine(), &start, &end, &Default::default());
            let mut entries = node.db().store().engine().iter(Cf::Data, &start, &end).expect("opens");
            entries.seek_to_first();
            let keys = std::iter::from_fn(|| entries.valid().then(|| entries.next())).count();
            keys as u64 > usage.expect("reads").live_rows
        };
        // These rows leave no history, and lie beyond the keys that are always examined.
        let transient = "INSERT INTO t SELECT generate_series(6001, 6900); DELETE FROM t WHERE k > 6000";
        assert!(has_tombstones_after(&[transient, "VACUUM t"]).await);
        assert!(!has_tombstones_after(&["VACUUM FULL t"]).await);
        assert!(!has_tombstones_after(&["DELETE FROM t WHERE k > 5500", "VACUUM t"]).await);
    });
}

#[test]
fn other_nodes_see_the_progress_of_a_copy() {
    with_nodes(1, |_, nodes| async move {
        nodes[1].db().set_peers(vec![1]);
        let (mut loader, mut observer) = (Client::new(&nodes[0], 1), Client::new(&nodes[1], 2));
        loader.sql("CREATE TABLE t (a int); CREATE ROLE plain").await;
        loader.sql("COPY t FROM STDIN").await;
        loader.0.copy_data(b"1\n2\n").await.unwrap();
        let query = "SELECT concat_ws(' ', pid, relid::regclass, command, bytes_processed) FROM pg_stat_progress_copy";
        assert_eq!(observer.sql(query).await, ["1 t COPY FROM 4"]);
        observer.sql("SET ROLE plain").await;
        assert_eq!(observer.sql(query).await, ["1"]);
        loader.0.copy_fail("canceled").await;
        assert!(observer.sql(query).await.is_empty());
    });
}
