//! What many rows are read and changed by: helpers of a scan, changes in bulk, tables filled by the transaction that made
//! them.

use crate::cluster::{Cluster, NODES, delayed, id};
use crate::nodes::{Client, config, with_node, with_nodes};
use crate::sink::Texts;
use cairn_raft::store::FIRST_RANGE;
use cairn_sql::session::SqlNode;
use cairn_sql::{Result, SqlState};
use tokio::sync::oneshot;

impl Client {
    /// COPY of lines with two numbers.
    async fn copy(&mut self, table: &str, rows: impl Iterator<Item = (i64, i64)>) -> Result<()> {
        self.sql(&format!("COPY {table} FROM STDIN")).await;
        for (a, b) in rows {
            self.0.copy_data(format!("{a}\t{b}\n").as_bytes()).await?;
        }
        self.0.copy_done(&mut Texts::default()).await.map(|_| ())
    }
}

#[test]
fn a_copy_by_execute_is_committed_with_its_pipeline() {
    with_node(1, |_, node| async move {
        let (mut client, mut sink) = (Client::new(&node, 1), Texts::default());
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
fn a_table_without_keys_is_filled_at_another_node() {
    with_nodes(1, |_, [near, far]| async move {
        let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 1));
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
    let db = cluster.db(cluster.leader(1_000).await).expect("it leads");
    db.relocate(FIRST_RANGE, id(to), &Default::default()).await.expect("moves");
    assert_eq!(cluster.leader(1_000).await, to);
}

#[test]
fn a_table_is_filled_while_the_lease_comes_to_its_node_and_leaves() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let gateway = (first + 1) % NODES;
        let node = SqlNode::open(cluster.db(gateway).expect("it runs")).await.expect("opens");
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

/// It cannot commit, and nothing keeps its table from being collected: what came behind that would stay.
#[test]
fn who_has_lost_his_locks_loads_no_more() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let node = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        let mut client = Client::new(&node, 1);
        client.sql("BEGIN; CREATE TABLE t (k int)").await;
        client.sql("COPY t FROM STDIN").await;
        client.0.copy_data("1\n".repeat(1100).as_bytes()).await.expect("they wait for more");
        move_lease(&cluster, (first + 1) % NODES).await;
        let failed = client.0.copy_done(&mut Texts::default()).await.err().map(|error| error.state());
        assert_eq!(failed, Some(SqlState::SERIALIZATION_FAILURE));
    });
}

/// By itself it met the same wherever its commit had to lie above its snapshot.
#[test]
fn analyze_does_not_fail_for_rows_that_others_change() {
    with_node(1, |_, node| async move {
        let (mut client, mut rival) = (Client::new(&node, 1), Client::new(&node, 2));
        client.sql("CREATE TABLE t (v int); CREATE TABLE u (id int PRIMARY KEY, v int)").await;
        client.sql("INSERT INTO t VALUES (0); INSERT INTO u VALUES (1, 0)").await;
        client.sql("BEGIN; ANALYZE t").await;
        rival.sql("UPDATE t SET v = 1; UPDATE u SET v = 1").await;
        // Its snapshot has to move.
        client.sql("UPDATE u SET v = v + 1 WHERE id = 1; COMMIT").await;
        client.0.close().await;
        rival.0.close().await;
    });
}

#[test]
fn helpers_read_each_row_once_and_in_order() {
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

/// At the leaseholder's node they read under its lease, at another one that node's replicas for as long as these stay as they are.
#[test]
fn a_scan_goes_on_without_helpers_that_have_lost_what_they_read() {
    for (away, splits) in [(0, false), (1, true), (1, false)] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let first = cluster.up().await;
            let db = cluster.db((first + away) % NODES).expect("it runs");
            let node = SqlNode::open(db.clone()).await.expect("opens");
            let (mut client, mut rival) = (Client::new(&node, 1), Client::new(&node, 2));
            client.sql("CREATE TABLE t (k int PRIMARY KEY); CREATE TABLE u (k int PRIMARY KEY)").await;
            client.sql("INSERT INTO t SELECT generate_series(1, 40000)").await;
            // Until all of it is resolved, and the replicas' past is complete.
            cluster.sleep_ms(8_000).await;
            client.sql("BEGIN; DECLARE c CURSOR FOR SELECT k FROM t WHERE k % 7 <> 0").await;
            assert!(client.0.heed_pause().await);
            let mut found = client.sql("FETCH 15000 FROM c").await;
            assert!(cluster.spawned.lock().contains(&"parallel scan"), "{away}");
            assert!(away == 0 || db.follower_reads() > 0);
            // Neither is seen.
            client.sql("DELETE FROM t WHERE k = 39000").await;
            rival.sql("INSERT INTO u VALUES (1)").await;
            if splits {
                rival.sql("ALTER TABLE u SPLIT AT VALUES (5)").await;
                cluster.sleep_ms(200).await;
            } else if away == 0 {
                move_lease(&cluster, (first + 1) % NODES).await;
            } else {
                // Who is not heard does not know that its snapshot is kept.
                cluster.network.set_link(id(first), id((first + away) % NODES), delayed(1_900));
                cluster.sleep_ms(1_900).await;
                cluster.network.heal();
            }
            found.extend(client.sql("FETCH ALL FROM c").await);
            let wanted: Vec<String> = (1..=40_000).filter(|k| k % 7 != 0).map(|k| k.to_string()).collect();
            assert!(found == wanted, "{away}, {splits}: {} rows", found.len());
        });
    }
}

#[test]
fn the_first_look_leaves_out_no_row_that_is_wanted() {
    with_node(5, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client
            .sql("CREATE TABLE t (k int PRIMARY KEY, a smallint, b int, c bigint, d date, e timestamp)")
            .await;
        client
            .sql("ALTER TABLE t ADD f numeric(9, 2), ADD g numeric, ADD h text, ADD i char(5), ADD j float8")
            .await;
        let some = |value: &str| format!("CASE WHEN g % 7 > 0 THEN {value} END");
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
        let values = values.map(some).join(", ");
        client.sql(&format!("INSERT INTO t SELECT g, {values} FROM generate_series(1, 9000) g")).await;
        // Rows that are older than a column have the value that it began with.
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
            let whole = format!("SELECT count(*), sum(k) FROM t WHERE coalesce({condition}, false)");
            assert_eq!(found, client.sql(&whole).await, "{condition}");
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
            // Of a limit that is not known before, a sort does not tell its input.
            let [found, whole] = ["30", "(SELECT 30)"]
                .map(|limit| format!("SELECT k FROM {rows} ORDER BY {order}, k DESC LIMIT {limit}"));
            let found = client.sql(&found).await;
            assert_eq!(found, client.sql(&whole).await, "{order} of {rows}");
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
fn changes_in_bulk_lose_no_other_change() {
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
            done.await.expect("it ends");
            let found = client.sql("SELECT count(*), sum(n), max(n) FROM t").await;
            assert_eq!(found, ["12000|12200|101"], "{level}");
            client.0.close().await;
        });
    }
}

#[test]
fn a_table_is_filled_by_the_transaction_that_made_it() {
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
        // Taken keys: of the first rows, of others, of another COPY.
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
            assert_eq!(error.expect_err("a key is taken").state(), SqlState::UNIQUE_VIOLATION, "{first}");
            client.sql("ROLLBACK").await;
        }
        assert_eq!(client.sql("SELECT count(*), min(n) FROM old").await, ["40000|-34993"]);
        client.sql("CREATE INDEX ON old (n, k); CREATE UNIQUE INDEX ON new (n)").await;
        assert_eq!(client.sql("SELECT k FROM old WHERE n = 70000").await, ["10000"]);
        let taken = client.run("INSERT INTO new VALUES (-1, 70)").await;
        assert_eq!(taken.expect_err("another row has it").state(), SqlState::UNIQUE_VIOLATION);
        client.0.close().await;
    });
}

#[test]
fn a_key_that_was_locked_while_absent_is_copied_into_a_new_table_and_changed() {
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
fn indexes_of_a_new_table_are_marked_once() {
    with_node(2, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let rows = || (10_000..15_000).map(|k| (k, k));
        // COPY finds one index marked and the other not; what took the first one off the list is an intent by then.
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
fn an_index_is_merged_of_parts_and_rows_are_deleted_by_what_they_have() {
    with_node(3, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (k int PRIMARY KEY, n int, f float8, c text)").await;
        let rows = "SELECT g, g * 7919 % 10007, g / 4.0, CASE WHEN g % 10 > 0 THEN 'name ' || g % 100 END";
        client.sql(&format!("INSERT INTO t {rows} FROM generate_series(1, 70000) g")).await;
        client.sql("CREATE INDEX ON t (n); CREATE INDEX ON t (c, f)").await;
        let found = client.sql("SELECT count(*), min(k), max(k) FROM t WHERE n = 5").await;
        assert_eq!(client.sql("SELECT count(*), min(k), max(k) FROM t WHERE n + 0 = 5").await, found);
        // Parts meet a key that is there twice, and the message tells which.
        let error = client.run("CREATE UNIQUE INDEX ON t (n)").await.expect_err("many rows have it");
        assert_eq!(error.state(), SqlState::UNIQUE_VIOLATION);
        // Of the rows only what the indexes have is looked at, and what the condition asks for.
        client.sql("DROP INDEX t_c_f_idx").await;
        client.sql("DELETE FROM t WHERE f < 15000 AND c IS NOT NULL AND k % 2 = 0").await;
        assert_eq!(client.sql("SELECT count(*), sum(k) FROM t").await, ["46000|1730035000"]);
        assert_eq!(client.sql("SELECT count(*) FROM t WHERE n BETWEEN 0 AND 20000").await, ["46000"]);
        client.sql("ALTER TABLE t ALTER n TYPE bigint USING n * 2, ADD d int NOT NULL DEFAULT 3").await;
        assert_eq!(client.sql("SELECT count(*), sum(d) FROM t WHERE n % 2 = 0").await, ["46000|138000"]);
        client.0.close().await;
    });
}
