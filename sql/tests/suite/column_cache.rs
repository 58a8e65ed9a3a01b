//! Scans that use the column cache must return the rows of scans that do not. The tests run on a
//! simulated cluster, whose engines have the cache. A session without workers bypasses it.

use std::cell::Cell;
use std::sync::Arc;

use cairn_sql::session::SqlNode;
use cairn_txn::{DbConfig, TestingKnobs};

use crate::cluster::{Cluster, NODES};
use crate::nodes::{Client, config};

/// A session that may use the cache, and one that may not, on the same node.
struct Sessions {
    node: Arc<SqlNode>,
    cached: Client,
    uncached: Client,
}

impl Sessions {
    async fn open(cluster: &Cluster, node: usize) -> Sessions {
        let node = SqlNode::open(cluster.db(node).expect("node is running")).await.expect("opens");
        let (cached, mut uncached) = (Client::new(&node, 1), Client::new(&node, 2));
        uncached.sql("SET max_parallel_workers_per_gather = 0").await;
        Sessions { node, cached, uncached }
    }

    fn hits(&self) -> u64 {
        self.node.env().db().store().engine().column_cache().expect("the engine has one").hits()
    }

    /// Runs `query` often enough to fill the cache and to read it. Returns whether it was read.
    async fn repeat(&mut self, query: &str, expected: &[String]) -> bool {
        let before = self.hits();
        for run in 1..=3 {
            assert!(self.cached.sql(query).await == expected, "run {run} of {query} differs");
        }
        self.hits() > before
    }

    async fn compare(&mut self, query: &str) -> bool {
        let expected = self.uncached.sql(query).await;
        self.repeat(query, &expected).await
    }
}

#[test]
fn cached_columns_have_the_stored_values() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let mut sessions = Sessions::open(&cluster, cluster.start_all().await).await;
        let setup = "CREATE TABLE t (id int PRIMARY KEY, small int2, huge int8, price numeric(9,2), mixed numeric,
                day date, tag text, code char(3), name text, ratio float8, flag bool, nothing int);
            INSERT INTO t SELECT g, nullif(g % 300 - 150, 7), (ARRAY[-9223372036854775808, 9223372036854775807, g])[g % 4],
                g % 1000 * 0.01 - 5, (ARRAY[g, g * 0.5, CASE WHEN g > 13000 THEN 'NaN'::numeric END])[g % 4],
                date '2020-01-01' + g / 9, (ARRAY['', 'a', 'a string of more than 16 bytes'])[g % 4], g % 20,
                'name ' || g, 1 / g::float8, nullif(g % 3, 0) = 1 FROM generate_series(1, 14000) g";
        sessions.cached.sql(setup).await;
        cluster.sleep_ms(1000).await;
        let queries = [
            "SELECT count(*) FROM t",
            "SELECT id, small, huge, price, mixed, day FROM t WHERE id % 7 < 2",
            "SELECT tag, code, name, ratio, flag, nothing FROM t WHERE small <= -100 AND small <> -120",
            "SELECT count(*), sum(id) FROM t WHERE price > -1.005 AND price <= 2.0149",
            "SELECT count(*), sum(id) FROM t WHERE price >= -1.005 AND price < 2 AND huge >= 9000",
            "SELECT count(*) FROM t WHERE price = 1.5 AND huge < 9223372036854775807",
            "SELECT count(*) FROM t WHERE day > timestamp '2023-09-01 12:00' AND mixed > 100",
            "SELECT count(*), sum(id) FROM t WHERE (tag IS NULL OR tag LIKE '%string%') AND code IN ('3', '8 ')",
            "SELECT count(*), sum(octet_length(name)) FROM t WHERE tag IS NULL",
            // The cast would fail for values in the dictionary.
            "SELECT count(*) FROM t WHERE tag = '' AND (tag || '1')::int = 1",
            "SELECT id FROM t ORDER BY day DESC, id LIMIT 12",
            "SELECT id FROM t ORDER BY small DESC, id DESC LIMIT 60",
            "SELECT count(*), sum(id) FROM t JOIN (VALUES (3), (-9), (NULL)) v (small) USING (small)",
        ];
        for query in queries {
            assert!(sessions.compare(query).await, "{query} did not use the cache");
        }
        // The values of the first change fit in the packed columns, and those of the second do not.
        for (change, queries) in [
            (
                "UPDATE t SET small = -130, price = 9.99, day = day + 700, tag = 'new string', code = NULL
                    WHERE id IN (9002, 13006);
                UPDATE t SET small = NULL, price = NULL WHERE id = 9009;
                UPDATE t SET id = id + 7000 WHERE id IN (9003, 14000)",
                &queries[..],
            ),
            (
                "UPDATE t SET small = -999, price = 99999, mixed = 0.125, nothing = 1 WHERE id IN (9016, 13013)",
                &queries[1..5],
            ),
        ] {
            sessions.cached.sql(change).await;
            for query in queries {
                let (expected, hits) = (sessions.uncached.sql(query).await, sessions.hits());
                assert!(sessions.cached.sql(query).await == expected, "{query} differs after {change}");
                assert!(sessions.hits() > hits, "{query} did not use the cache after {change}");
            }
        }
        sessions.compare("SELECT sum(price) FROM t WHERE id BETWEEN 1234 AND 13500").await;
        for default in [1, 2] {
            sessions.cached.sql(&format!("BEGIN; ALTER TABLE t ADD added int DEFAULT {default}")).await;
            assert!(sessions.repeat("SELECT sum(added) FROM t", &[(14000 * default).to_string()]).await);
            sessions.cached.sql("ROLLBACK").await;
        }
        sessions.cached.sql("ALTER TABLE t ADD wide text DEFAULT repeat('x', 3000)").await;
        let query = "SELECT wide FROM t WHERE small = 9";
        assert!(!sessions.compare(query).await, "the default was copied for every row");
        sessions.cached.sql("CREATE INDEX ON t (day, small); SET enable_seqscan = off").await;
        assert!(sessions.compare("SELECT sum(small * id), max(day) FROM t WHERE day > '2020-02-01'").await);
    });
}

#[test]
fn first_scan_of_a_bulk_span_caches_narrow_columns() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let mut sessions = Sessions::open(&cluster, cluster.start_all().await).await;
        let setup = "CREATE TABLE t (id int PRIMARY KEY, a int, day date, huge int8, tag text, memo text);
            INSERT INTO t SELECT g, g % 7, nullif(date '2020-01-01' + g % 9, '2020-01-03'), -g, g % 3,
                repeat(md5(g::text), 6) FROM generate_series(1, 20000) g";
        sessions.cached.sql(setup).await;
        cluster.sleep_ms(1000).await;
        for (query, is_cached) in [
            ("SELECT sum(id) FROM t WHERE a = 3", false),
            ("SELECT a, count(day), max(day), sum(huge) FROM t GROUP BY 1 ORDER BY 1", true),
            ("SELECT sum(huge) FROM t WHERE tag = '1'", false),
            ("SELECT sum(a) FROM t WHERE tag = '2'", true),
        ] {
            let (expected, hits) = (sessions.uncached.sql(query).await, sessions.hits());
            assert_eq!(sessions.cached.sql(query).await, expected, "{query}");
            assert_eq!(sessions.hits() > hits, is_cached, "{query}");
            let change = "UPDATE t SET a = a + 1, day = NULL, huge = 5 WHERE id = 15000";
            sessions.cached.sql(change).await;
        }
    });
}

const ACCOUNTS: &str = "CREATE TABLE t (id int PRIMARY KEY, v int);
    INSERT INTO t SELECT 2 * g, 1 FROM generate_series(1, 18000) g";
const SUMMARY: &str = "SELECT count(*), sum(v), sum(v * id) FROM t";

#[test]
fn each_snapshot_sees_its_own_rows() {
    scan_between_writes(TestingKnobs::default());
}

#[test]
#[should_panic(expected = "differs")]
fn unmerged_changes_are_detected() {
    scan_between_writes(TestingKnobs { unmerged_row_groups: true, ..TestingKnobs::default() });
}

fn scan_between_writes(faults: TestingKnobs) {
    let cluster = Cluster::new(0, DbConfig { faults, ..config() });
    cluster.run(async {
        let mut sessions = Sessions::open(&cluster, cluster.start_all().await).await;
        let mut old = Client::new(&sessions.node, 3);
        old.sql(ACCOUNTS).await;
        for write in [
            "UPDATE t SET v = 5 WHERE id = 30000",
            "DELETE FROM t WHERE id = 20000",
            "INSERT INTO t VALUES (25001, 3), (90000, 3)",
            "UPDATE t SET v = v + 1 WHERE id > 32000",
            "INSERT INTO t SELECT g, 2 FROM generate_series(40000, 46000) g",
        ] {
            cluster.sleep_ms(1000).await;
            assert!(sessions.compare(SUMMARY).await, "the cache is not used before {write}");
            let before = old.sql(&format!("BEGIN ISOLATION LEVEL REPEATABLE READ; {SUMMARY}")).await;
            let after = sessions.cached.sql(&format!("BEGIN; {write}; {SUMMARY}; COMMIT")).await;
            assert_ne!(before, after, "{write}");
            // The old snapshot must neither fill the cache for the new one, nor read its columns.
            for _ in 0..2 {
                assert_eq!(old.sql(SUMMARY).await, before, "{write}");
                assert_eq!(old.sql(SUMMARY).await, before, "{write}");
                sessions.repeat(SUMMARY, &after).await;
            }
            old.sql("COMMIT").await;
        }
    });
}

#[test]
#[ignore = "long"]
fn scans_are_consistent_during_writes_moves_and_crashes() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let mut sessions = Sessions::open(&cluster, first).await;
        let mut writer = Client::new(&sessions.node, 3);
        writer.sql(ACCOUNTS).await;
        writer.sql("SET default_transaction_isolation = 'read committed'").await;
        let (other, is_done) = ((first + 1) % NODES, Cell::new(false));
        let change = async {
            for step in 0..24 {
                let (from, to) = (2 + step * 7919 % 18000 * 2, 36000 - step * 2);
                writer
                    .sql(&format!("UPDATE t SET v = v + sign(id - {from} - 0.5) WHERE id IN ({from}, {to})"))
                    .await;
                match step {
                    4 | 12 => {
                        assert!(cluster.transfer_lease(cluster.wait_for_leader(5000).await, other).await)
                    }
                    8 => assert!(cluster.transfer_lease(other, first).await),
                    15 => {
                        cluster.crash(other);
                        cluster.wait_for_leader(5000).await;
                    }
                    17 => cluster.start(other).await,
                    20 => drop(writer.sql("ALTER TABLE t SPLIT AT VALUES (3000) WITH NEW SHARD").await),
                    _ => {}
                }
                cluster.sleep_ms(50).await;
            }
            is_done.set(true);
        };
        let read = async {
            while !is_done.get() {
                sessions.repeat("SELECT count(*), sum(v) FROM t", &["18000|18000".into()]).await;
                cluster.sleep_ms(40).await;
            }
        };
        futures_util::join!(change, read);
        assert!(sessions.hits() > 0);
        // A follower scans its replica only once the new shard has a closed timestamp.
        cluster.sleep_ms(4000).await;
        for node in 0..NODES {
            // This cannot be pushed down, so a follower reads its own replica.
            let query = "SELECT md5(string_agg(v::text, ',')) FROM t WHERE id > 3000";
            let mut sessions = Sessions::open(&cluster, node).await;
            assert!(sessions.compare(query).await, "node {node} did not use its cache");
            writer.sql("UPDATE t SET v = v + 1 WHERE id = 30000").await;
            sessions.compare(query).await;
            // A follower that has not applied the write yet reads from the leaseholder instead.
            cluster.sleep_ms(1000).await;
            assert!(sessions.compare(query).await, "node {node} did not use its cache after a write");
        }
    });
}
