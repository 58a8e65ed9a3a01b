//! Statements over many rows beside other writers: the number of attempts, and that no change is
//! lost. `server/tests/scripts/sql/recheck.sql` compares single rechecks with PostgreSQL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_raft::store::FIRST_SHARD;
use cairn_sql::session::SqlNode;
use cairn_sql::{Result, SqlState};
use cairn_txn::cluster_version::ROW_FORWARDING;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::future::join;

use crate::cluster::{Cluster, NODES, id};
use crate::nodes::{Client, config};
use crate::world::SeededRng;

const ROWS: u64 = 600;

/// A condition that lets the neighbor commit between the snapshot and the first write.
const PAUSE: &str = "(SELECT pg_sleep(0.05)::text) = ''";

/// A session, and a neighbor on another node, whose retries therefore do not count.
struct Sessions {
    node: Arc<SqlNode>,
    client: Client,
    neighbor: Client,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Layout {
    Local,
    Remote,
    TwoShards,
}

impl Sessions {
    async fn start(cluster: &Cluster, layout: Layout) -> Sessions {
        let first = cluster.start_all().await;
        let db = |number: usize| cluster.db((first + number) % NODES).expect("node is running");
        let node = SqlNode::open(db(usize::from(layout != Layout::Local))).await.expect("opens");
        let mut client = Client::new(&node, 1);
        let mut neighbor = Client::new(&SqlNode::open(db(2)).await.expect("opens"), 2);
        client.sql("CREATE TABLE t (id int PRIMARY KEY, own int, other int)").await;
        client.sql("CREATE INDEX ON t (own, other)").await;
        if layout == Layout::TwoShards {
            client.sql("ALTER TABLE t SPLIT AT VALUES (300) WITH NEW SHARD").await;
            let shard_id = db(1).store().ranges().shard_ids().iter().copied().find(|id| *id != FIRST_SHARD);
            let (shard_id, target) = (shard_id.expect("a second shard exists"), id((first + 1) % NODES));
            db(1).relocate_lease(shard_id, target, &Default::default()).await.expect("moves");
        }
        for session in [&mut client, &mut neighbor] {
            session.sql("SET default_transaction_isolation = 'read committed'").await;
        }
        Sessions { node, client, neighbor }
    }

    async fn refill(&mut self) {
        self.client.sql("DELETE FROM t").await;
        self.client.sql(&format!("INSERT INTO t SELECT g, 0, 0 FROM generate_series(1, {ROWS}) g")).await;
    }

    /// Runs `sql` while the neighbor runs `step(0)`, `step(1)` and so on. Returns the result, the
    /// number of attempts, and the number of rows that the neighbor has received.
    async fn run_beside(
        &mut self,
        cluster: &Cluster,
        sql: &str,
        step: impl Fn(u64) -> String,
    ) -> (Result<Vec<String>>, u64, usize) {
        let metrics = self.node.metrics();
        let retries = || metrics.statement_retries.get() + metrics.txn_retries.get();
        let (before, is_done) = (retries(), AtomicBool::new(false));
        let statement = async {
            let result = self.client.run(sql).await;
            is_done.store(true, Ordering::Relaxed);
            result
        };
        let neighbor = async {
            let mut rows = 0;
            for number in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                assert!(number < 5000, "{sql} does not finish");
                cluster.sleep_ms(5).await;
                rows += self.neighbor.sql(&step(number)).await.len();
            }
            rows
        };
        let (result, rows) = join(statement, neighbor).await;
        (result, 1 + retries() - before, rows)
    }
}

/// In turn increments an old row, inserts a row, and increments that one.
fn increments(seed: u64) -> impl Fn(u64) -> String {
    let rng = SeededRng::new(seed);
    move |number| match (number % 3, 1000 + number / 3) {
        (0, _) => format!("UPDATE t SET other = other + 1 WHERE id = {} RETURNING 1", 1 + rng.below(ROWS)),
        (1, new) => format!("INSERT INTO t VALUES ({new}, 0, 0)"),
        (_, new) => format!("UPDATE t SET other = other + 1 WHERE id = {new} RETURNING 1"),
    }
}

/// Updates the last row and inserts another, so that the locks of an earlier attempt do not help.
fn appends(number: u64) -> String {
    let last = ROWS + number;
    format!(
        "SELECT pg_sleep(0.01); UPDATE t SET other = 1 WHERE id = {last}; INSERT INTO t VALUES ({last} + 1)"
    )
}

fn bulk_config() -> DbConfig {
    DbConfig { bulk_threshold_rows: 50, ..config() }
}

#[test]
fn statements_need_one_attempt_beside_a_writer() {
    let small = DbConfig { max_buffer_bytes: 4000, max_locks: 100, ..bulk_config() };
    let layouts = [Layout::Local, Layout::Remote, Layout::TwoShards];
    for (seed, layout) in (0..6).zip(layouts.into_iter().cycle()) {
        let cluster = Cluster::new(seed, if seed < 3 { bulk_config() } else { small.clone() });
        cluster.run(async {
            let mut sessions = Sessions::start(&cluster, layout).await;
            for sql in [
                format!("UPDATE t SET own = own + 1 WHERE {PAUSE}"),
                format!("UPDATE t SET own = t.own + 1 FROM t u WHERE u.id = t.id AND {PAUSE} RETURNING 1"),
                format!("UPDATE t SET own = own + 1 WHERE id IN (SELECT id FROM t WHERE {PAUSE} FOR UPDATE)"),
                format!("MERGE INTO t USING (SELECT id FROM t WHERE {PAUSE}) u ON u.id = t.id WHEN MATCHED THEN UPDATE SET own = own + 1"),
                format!("INSERT INTO t SELECT * FROM t WHERE {PAUSE} ON CONFLICT (id) DO UPDATE SET own = t.own + 1"),
                format!("DELETE FROM t WHERE other = 0 AND {PAUSE}"),
            ] {
                sessions.refill().await;
                let (result, attempts, added) = sessions.run_beside(&cluster, &sql, increments(seed)).await;
                assert_eq!((result.map(drop).map_err(|error| error.state()), attempts), (Ok(()), 1), "{layout:?}: {sql}");
                assert!(added > 1, "the neighbor has proceeded");
                let client = &mut sessions.client;
                let missed = if sql.starts_with("DELETE") { "other = 0" } else { "own <> 1" };
                let totals = format!("SELECT sum(other), count(*) FILTER (WHERE id <= {ROWS} AND {missed}) FROM t");
                assert_eq!(client.sql(&totals).await, [format!("{added}|0")], "{layout:?}: {sql}");
                let by_index = "BEGIN; SET LOCAL enable_seqscan = off; SELECT * FROM t WHERE own >= 0 ORDER BY own, other, id; END";
                assert_eq!(client.sql(by_index).await, client.sql("SELECT * FROM t ORDER BY own + 0, other, id").await);
            }
        });
    }
}

/// Returns whether an UPDATE changes each row once while the neighbor changes primary keys.
fn follows_new_keys(layout: Layout, faults: TestingKnobs) -> bool {
    let cluster = Cluster::new(1, DbConfig { faults, ..bulk_config() });
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, layout).await;
        sessions.refill().await;
        let sql = format!("UPDATE t SET own = own + 1 WHERE {PAUSE}");
        let step = |number| format!("UPDATE t SET id = id + 1000 WHERE id = {}", 200 + 1000 * number);
        let (result, attempts, _) = sessions.run_beside(&cluster, &sql, step).await;
        assert!(result.is_ok() && attempts == 1, "{result:?} after {attempts} attempts");
        sessions.client.sql("SELECT own + 0, count(*) FROM t GROUP BY 1").await == [format!("1|{ROWS}")]
    })
}

#[test]
fn rows_are_followed_to_their_new_keys() {
    assert!(follows_new_keys(Layout::Remote, TestingKnobs::default()));
    assert!(follows_new_keys(Layout::TwoShards, TestingKnobs::default()));
    assert!(!follows_new_keys(
        Layout::Local,
        TestingKnobs { no_forwarding: true, ..TestingKnobs::default() }
    ));
    assert!(!follows_new_keys(Layout::Local, TestingKnobs { no_recheck: true, ..TestingKnobs::default() }));
}

#[test]
fn statements_restart_while_gateways_may_not_forward_rows() {
    let faults = TestingKnobs { no_forwarding: true, ..TestingKnobs::default() };
    let cluster = Cluster::new(7, DbConfig { faults, cluster_version: ROW_FORWARDING - 1, ..bulk_config() });
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::Local).await;
        sessions.refill().await;
        let sql = format!("UPDATE t SET own = own + 1 WHERE {PAUSE}");
        let step = |number| format!("UPDATE t SET id = id + 1000 WHERE id = {}", 200 + 1000 * number);
        let (result, attempts, _) = sessions.run_beside(&cluster, &sql, step).await;
        assert!(result.is_ok() && attempts == 3, "{result:?} after {attempts} attempts");
        assert_eq!(
            sessions.client.sql("SELECT own, count(*) FROM t GROUP BY 1").await,
            [format!("1|{ROWS}")]
        );
    });
}

#[test]
fn bulk_update_commits_if_all_rows_of_a_shard_are_gone() {
    let cluster = Cluster::new(2, bulk_config());
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::TwoShards).await;
        sessions.client.sql("DROP INDEX t_own_other_idx").await;
        for (gone, left) in [("id < 300", "301"), ("id >= 300", "299"), ("true", "0")] {
            sessions.refill().await;
            let sql = format!("UPDATE t SET own = 1 WHERE {PAUSE}");
            let (result, attempts, _) =
                sessions.run_beside(&cluster, &sql, |_| format!("DELETE FROM t WHERE {gone}")).await;
            assert!(result.is_ok() && attempts == 1, "{gone}: {result:?} after {attempts} attempts");
            assert_eq!(sessions.client.sql("SELECT count(*) FROM t WHERE own = 1").await, [left]);
        }
    });
}

#[test]
fn bulk_update_does_not_deadlock_with_a_writer_in_key_order() {
    let cluster = Cluster::new(3, bulk_config());
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::Remote).await;
        sessions.refill().await;
        sessions.neighbor.sql("BEGIN; UPDATE t SET other = 1 WHERE id = 400").await;
        let step = |_| format!("SELECT {PAUSE}; UPDATE t SET other = 1 WHERE id = 401; COMMIT");
        let (result, attempts, _) = sessions.run_beside(&cluster, "UPDATE t SET own = 1", step).await;
        assert!(result.is_ok() && attempts == 1, "{result:?} after {attempts} attempts");
        assert_eq!(sessions.client.sql("SELECT sum(own), sum(other) FROM t").await, ["600|2"]);
    });
}

#[test]
fn commit_timestamp_is_rechecked() {
    let cluster = Cluster::new(4, config());
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::Remote).await;
        sessions.refill().await;
        let seen = sessions.client.sql("SELECT max(cairn_commit_timestamp) FROM t").await.remove(0);
        let sql = format!(
            "DELETE FROM t WHERE id < 3 AND cairn_commit_timestamp = {seen} AND {PAUSE} RETURNING id"
        );
        let (result, attempts, _) =
            sessions.run_beside(&cluster, &sql, |_| "UPDATE t SET other = 1 WHERE id = 1".into()).await;
        assert_eq!((result.expect("succeeds"), attempts), (vec!["2".to_owned()], 1));
    });
}

#[test]
fn row_with_a_new_enum_label_restarts_the_statement() {
    let cluster = Cluster::new(8, config());
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::Local).await;
        sessions.client.sql("CREATE TYPE hue AS ENUM (); CREATE TABLE pot (id int PRIMARY KEY, hues hue[], name text)").await;
        sessions.client.sql("INSERT INTO pot VALUES (1)").await;
        let pause = "(SELECT pg_sleep(1)::text) = ''";
        let update = format!("UPDATE pot SET name = hues[1]::text WHERE {pause}");
        for (label, sql) in [
            ("red", format!("{update} RETURNING name")),
            ("tan", format!("BEGIN; DELETE FROM t; DO $$ BEGIN {update}; END $$; END; SELECT name FROM pot")),
            ("blue", format!("SELECT hues[1]::text FROM pot WHERE {pause} FOR UPDATE")),
            ("gray", format!("INSERT INTO pot SELECT 1 WHERE {pause} ON CONFLICT (id) DO UPDATE SET name = pot.hues[1]::text RETURNING name")),
        ] {
            let step = |number: u64| match number {
                10 => format!("ALTER TYPE hue ADD VALUE '{label}'"),
                11 => format!("UPDATE pot SET hues = '{{{label}}}'"),
                _ => "SELECT 1".to_owned(),
            };
            let (result, attempts, _) = sessions.run_beside(&cluster, &sql, step).await;
            assert_eq!((result.expect("succeeds"), attempts), (vec![label.to_owned()], 2), "{sql}");
        }
    });
}

#[test]
fn merge_with_a_full_join_restarts_only_before_the_upgrade() {
    for (cluster_version, expected) in [(ROW_FORWARDING - 1, 3), (ROW_FORWARDING, 1)] {
        let cluster = Cluster::new(5, DbConfig { cluster_version, ..config() });
        cluster.run(async {
            let mut sessions = Sessions::start(&cluster, Layout::Local).await;
            for (begin, end) in [("", ""), ("BEGIN; SELECT 1;", "; END"), ("DO $$ BEGIN", "; END $$")] {
                sessions.refill().await;
                let sql = format!(
                    "{begin} MERGE INTO t USING (SELECT id FROM t WHERE {PAUSE}) u \
                 ON u.id = t.id AND (SELECT u.id + t.id) > 0 WHEN MATCHED THEN UPDATE SET own = 1 \
                 WHEN NOT MATCHED THEN INSERT VALUES (u.id) WHEN NOT MATCHED BY SOURCE THEN DELETE {end}"
                );
                let (result, attempts, _) = sessions.run_beside(&cluster, &sql, appends).await;
                assert!(
                    result.is_ok() && attempts == expected,
                    "{begin}: {result:?} after {attempts} attempts"
                );
            }
        });
    }
}

#[test]
fn restart_does_not_deadlock_with_a_writer_that_waits_for_the_transaction() {
    let cluster = Cluster::new(9, DbConfig { cluster_version: ROW_FORWARDING - 1, ..config() });
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::Local).await;
        sessions.refill().await;
        sessions
            .client
            .sql("SET cairn.retry_conflicts = off; BEGIN; UPDATE t SET own = 1 WHERE id = 1")
            .await;
        let sql = "UPDATE t SET own = 1 WHERE id IN (2, 3) AND (SELECT pg_sleep(1)::text) = ''; COMMIT";
        // The first two updates each fail an attempt, and the third waits for the commit.
        let step = |number: u64| match number {
            0 => "SELECT pg_sleep(0.2); UPDATE t SET other = 1 WHERE id = 2".to_owned(),
            1 => "SELECT pg_sleep(1); UPDATE t SET other = 1 WHERE id = 3".to_owned(),
            _ => "UPDATE t SET other = 1 WHERE id = 1".to_owned(),
        };
        let (result, attempts, _) = sessions.run_beside(&cluster, sql, step).await;
        assert!(result.is_ok() && attempts == 3, "{result:?} after {attempts} attempts");
        assert_eq!(sessions.client.sql("SELECT sum(own), sum(other) FROM t").await, ["3|3"]);
    });
}

#[test]
fn locking_clauses_tell_changed_rows_from_replaced_ones() {
    for layout in [Layout::Remote, Layout::TwoShards] {
        let cluster = Cluster::new(10, config());
        cluster.run(async {
            let mut sessions = Sessions::start(&cluster, layout).await;
            let steps = [
                "SELECT pg_sleep(0.2)",
                "DELETE FROM t WHERE id IN (1, 2); INSERT INTO t VALUES (1, 9, 9)",
                "INSERT INTO t VALUES (2, 9, 9)",
                "UPDATE t SET id = 400 WHERE id = 3; INSERT INTO t VALUES (3, 9, 9)",
                "UPDATE t SET other = 1 WHERE id = 4",
                "SELECT pg_sleep(1)",
            ];
            for (clause, updated) in
                [("UPDATE", "4|1"), ("UPDATE SKIP LOCKED", "4|1"), ("KEY SHARE SKIP LOCKED", "4|0")]
            {
                sessions
                    .client
                    .sql("DELETE FROM t; INSERT INTO t SELECT g, 0, 0 FROM generate_series(1, 4) g")
                    .await;
                let sql = format!(
                    "SELECT id, other FROM t WHERE (SELECT pg_sleep(1)::text) = '' ORDER BY id FOR {clause}"
                );
                let step = |number: u64| steps[number.min(5) as usize].to_owned();
                let (result, attempts, _) = sessions.run_beside(&cluster, &sql, step).await;
                assert_eq!(result.expect("succeeds"), ["400|0", updated], "{layout:?}: {clause}");
                assert_eq!(attempts, 1);
            }
        });
    }
}

#[test]
#[ignore = "long"]
fn retries_of_the_other_levels_are_bounded() {
    let cluster = Cluster::new(6, config());
    cluster.run(async {
        let mut sessions = Sessions::start(&cluster, Layout::Local).await;
        for level in ["repeatable read", "serializable"] {
            sessions.refill().await;
            sessions.client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            let sql = format!("UPDATE t SET own = 1 WHERE id = (SELECT max(id) FROM t) AND {PAUSE}");
            let (result, attempts, _) = sessions.run_beside(&cluster, &sql, appends).await;
            assert_eq!(
                result.map_err(|error| error.state()),
                Err(SqlState::SERIALIZATION_FAILURE),
                "{level}"
            );
            assert!((40..=160).contains(&attempts), "{level}: {attempts} attempts");
        }
    });
}
