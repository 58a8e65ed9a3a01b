//! Tests of locking and conflicts among sessions on two nodes: a job queue with SKIP LOCKED, lock
//! waits in the system views, automatic transaction retries, deadlock reports, and concurrent DDL.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_sql::SqlState;
use cairn_sql::session::{Session, SqlNode};
use cairn_sql_planner::check::check_tables;

use crate::nodes::{session, with_nodes};
use crate::sink::BigintSink;
use crate::world::{RpcFault, SeededRng, TestRuntime};

const JOBS: i64 = 30;
const WORKERS: u64 = 6;

async fn sql(session: &mut Session, text: &str) -> Vec<Vec<i64>> {
    let mut rows = BigintSink::default();
    let done = session.simple_query(text, &mut rows).await;
    done.unwrap_or_else(|error| panic!("{text}: {error:?}"));
    rows.rows
}

/// Processes jobs until none are left, and returns their ids. Panics if any statement fails.
async fn run_worker(node: Arc<SqlNode>, number: u64, rng: SeededRng, runtime: TestRuntime) -> Vec<i64> {
    let (mut session, mut done) = (session(&node, 10 + number as u32), Vec::new());
    loop {
        let level = ["READ COMMITTED", "REPEATABLE READ"][rng.below(2) as usize];
        sql(&mut session, &format!("BEGIN ISOLATION LEVEL {level}")).await;
        // The first column list allows an index-only scan. The second fetches rows from the table.
        let columns = ["id", "id, tries"][rng.below(2) as usize];
        let take = format!(
            "SELECT {columns} FROM jobs WHERE state = 0 ORDER BY priority, id LIMIT 1 FOR UPDATE SKIP LOCKED"
        );
        let Some(job) = sql(&mut session, &take).await.pop() else {
            sql(&mut session, "COMMIT").await;
            if sql(&mut session, "SELECT count(*) FROM jobs WHERE state = 0").await == [[0]] {
                session.close().await;
                return done;
            }
            runtime.sleep(Duration::from_millis(1)).await;
            continue;
        };
        runtime.sleep(Duration::from_micros(rng.below(3_000))).await;
        if rng.below(5) == 0 {
            sql(&mut session, "ROLLBACK").await;
            continue;
        }
        let job = job[0];
        if rng.below(5) == 0 {
            sql(&mut session, &format!("UPDATE jobs SET tries = tries + 1 WHERE id = {job}; COMMIT")).await;
            continue;
        }
        sql(&mut session, &format!("UPDATE jobs SET state = 1 WHERE id = {job}")).await;
        sql(&mut session, &format!("INSERT INTO done VALUES ({job}, {number})")).await;
        sql(&mut session, "COMMIT").await;
        done.push(job);
    }
}

#[test]
fn skip_locked_workers_process_each_job_once() {
    for seed in 0..8 {
        with_nodes(seed, move |world, nodes| async move {
            let mut client = session(&nodes[0], 1);
            let columns = "id bigint PRIMARY KEY, priority bigint, state bigint, tries bigint";
            sql(&mut client, &format!("CREATE TABLE jobs ({columns})")).await;
            sql(&mut client, "CREATE INDEX ON jobs (state, priority, id)").await;
            sql(&mut client, "CREATE TABLE done (job bigint, worker bigint)").await;
            sql(
                &mut client,
                &format!("INSERT INTO jobs SELECT g, g % 3, 0, 0 FROM generate_series(1, {JOBS}) g"),
            )
            .await;
            let (sender, mut results) = tokio::sync::mpsc::unbounded_channel();
            for number in 0..WORKERS {
                let (node, sender) = (Arc::clone(&nodes[number as usize % 2]), sender.clone());
                let runtime = TestRuntime(Arc::clone(&world.executor));
                let task = async move {
                    let done = run_worker(node, number, SeededRng::new(seed * 100 + number), runtime).await;
                    let _ = sender.send(done);
                };
                TestRuntime(Arc::clone(&world.executor)).spawn("worker", Box::pin(task));
            }
            let mut all = Vec::new();
            for _ in 0..WORKERS {
                all.append(&mut results.recv().await.expect("all workers finish"));
            }
            all.sort_unstable();
            assert_eq!(all, (1..=JOBS).collect::<Vec<_>>(), "seed {seed}: each job is done once");
            assert_eq!(sql(&mut client, "SELECT count(*), count(DISTINCT job) FROM done").await, [[JOBS; 2]]);
            client.close().await;
        });
    }
}

#[test]
fn system_views_show_waiters_and_blockers() {
    with_nodes(1, |world, [local, remote]| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut holder = session(&local, 1);
        sql(&mut holder, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut holder, "INSERT INTO t VALUES (1, 1)").await;
        let waits = [
            ("UPDATE t SET b = 2 WHERE a = 1", "UPDATE t SET b = 3 WHERE a = 1", "transactionid"),
            ("LOCK TABLE t IN ACCESS EXCLUSIVE MODE", "SELECT b FROM t", "relation"),
            (
                "SELECT 1::bigint FROM pg_advisory_xact_lock(5)",
                "SELECT 1::bigint FROM pg_advisory_lock(5)",
                "advisory",
            ),
        ];
        for (first, second, kind) in waits {
            for (waiter, observer_node) in [(&remote, &local), (&local, &remote)] {
                // Reads from a remote gateway take no table locks.
                if kind == "relation" && Arc::ptr_eq(waiter, &remote) {
                    continue;
                }
                sql(&mut holder, "BEGIN").await;
                sql(&mut holder, first).await;
                let mut waiting = session(waiter, 2);
                let cancel = waiting.cancel_token();
                let (sender, ended) = tokio::sync::oneshot::channel();
                let task = async move {
                    let outcome = waiting.simple_query(second, &mut BigintSink::default()).await;
                    waiting.close().await;
                    let _ = sender.send(outcome.is_err());
                };
                runtime.spawn("waiter", Box::pin(task));
                runtime.sleep(Duration::from_millis(20)).await;
                let mut observer = session(observer_node, 3);
                let blockers = "SELECT unnest(pg_blocking_pids(2))::bigint";
                assert_eq!(sql(&mut observer, blockers).await, [[1]], "{second}");
                let locks_query = format!(
                    "SELECT pid::bigint FROM pg_locks WHERE NOT granted AND locktype = '{kind}' \
                     AND pg_isolation_test_session_is_blocked(pid, '{{1, 7}}')"
                );
                assert_eq!(sql(&mut observer, &locks_query).await, [[2]], "{second}");
                let active = format!(
                    "SELECT pid::bigint FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND wait_event = '{kind}'"
                );
                let expected: &[[i64; 1]] = if Arc::ptr_eq(waiter, observer_node) { &[[2]] } else { &[] };
                assert_eq!(
                    sql(&mut observer, &active).await,
                    expected,
                    "sessions of the other node are not listed"
                );
                observer.close().await;
                cancel.cancel();
                assert!(ended.await.expect("task finishes"), "{second} was canceled while it waited");
                sql(&mut holder, "ROLLBACK").await;
            }
        }
        holder.close().await;
    });
}

/// Runs a query string that may fail. Formats an error as its SQLSTATE, message and detail.
async fn try_sql(session: &mut Session, text: &str) -> Result<Vec<Vec<i64>>, String> {
    let mut rows = BigintSink::default();
    match session.simple_query(text, &mut rows).await {
        Ok(_) => Ok(rows.rows),
        Err(error) => {
            let detail = error.fields().detail.clone().unwrap_or_default();
            Err(format!("{error}; {detail}"))
        }
    }
}

/// A retry must reproduce everything that the client has seen, including sequence values, errors
/// that the transaction recovered from, and clock values.
#[test]
fn conflict_that_changes_no_result_is_retried_transparently() {
    with_nodes(1, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint PRIMARY KEY, name bigint, b bigint, at timestamptz)").await;
        sql(&mut other, "CREATE TABLE log (id bigserial PRIMARY KEY, b bigint)").await;
        sql(&mut other, "INSERT INTO t VALUES (1, 11, 0), (2, 22, 0)").await;
        for (number, node) in nodes.iter().enumerate() {
            for level in ["SERIALIZABLE", "REPEATABLE READ"] {
                let mut client = session(node, 10 + number as u32);
                let retries = node.metrics().txn_retries.get();
                sql(&mut client, "SET default_transaction_read_only = on").await;
                sql(&mut client, &format!("BEGIN ISOLATION LEVEL {level}, READ WRITE")).await;
                assert_eq!(sql(&mut client, "SELECT name FROM t WHERE a = 1").await, [[11]]);
                let id =
                    sql(&mut client, "INSERT INTO log (b) SELECT b FROM t WHERE a = 1 RETURNING id").await;
                sql(&mut client, "UPDATE t SET at = clock_timestamp() WHERE a = 2").await;
                if level == "SERIALIZABLE" {
                    sql(&mut client, "SAVEPOINT s").await;
                    let taken = try_sql(&mut client, "INSERT INTO t VALUES (1, 0, 0)").await;
                    assert!(taken.expect_err("taken").starts_with("23505"));
                    sql(&mut client, "ROLLBACK TO s").await;
                }
                sql(&mut other, "UPDATE t SET b = b + 1 WHERE a = 1").await;
                sql(&mut client, "UPDATE t SET b = b + 100 WHERE a = 1").await;
                assert_eq!(node.metrics().txn_retries.get(), retries + 1, "{level}");
                sql(&mut client, "COMMIT").await;
                // The retry read the row again and logged it under the id that the client had
                // already received.
                let logged = "SELECT log.id FROM log, t WHERE t.a = 1 AND log.b = t.b - 100";
                assert_eq!(sql(&mut other, logged).await, id);
                client.close().await;
            }
        }
        assert_eq!(sql(&mut other, "SELECT b FROM t WHERE a = 1").await, [[404]]);
        other.close().await;
    });
}

/// Creates the table that [`provoke_conflict`] uses.
const CONFLICT_SETUP: &str =
    "CREATE TABLE t (a bigint PRIMARY KEY, name bigint, b bigint); INSERT INTO t VALUES (1, 11, 0)";

/// Makes the open transaction of `client` hit a write conflict that changes none of its earlier
/// results. `before` is sent in the same query string as the conflicting statement.
async fn provoke_conflict(client: &mut Session, other: &mut Session, before: &str) -> Result<(), String> {
    sql(client, "SELECT name FROM t WHERE a = 1").await;
    sql(other, "UPDATE t SET b = b + 1 WHERE a = 1").await;
    try_sql(client, &format!("{before} UPDATE t SET b = b + 100 WHERE a = 1")).await.map(|_| ())
}

#[test]
fn table_lock_is_held_across_a_retry() {
    with_nodes(1, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let (mut other, mut waiter) = (session(&nodes[0], 1), session(&nodes[0], 3));
        sql(&mut other, CONFLICT_SETUP).await;
        sql(&mut other, "CREATE TABLE aside ()").await;
        for node in &nodes {
            let mut client = session(node, 2);
            sql(&mut other, "UPDATE t SET b = 0").await;
            sql(&mut client, "BEGIN; LOCK aside NOWAIT").await;
            let holder_task = async {
                runtime.sleep(Duration::from_millis(100)).await;
                provoke_conflict(&mut client, &mut other, "").await.expect("retry succeeds");
                runtime.sleep(Duration::from_millis(100)).await;
                sql(&mut client, "COMMIT").await;
            };
            let waits = sql(&mut waiter, "BEGIN; LOCK aside; SELECT b FROM t; COMMIT");
            assert_eq!(futures_util::join!(waits, holder_task).0, [[101]]);
            client.close().await;
        }
    });
}

#[test]
fn retry_does_not_execute_a_redefined_prepared_statement() {
    with_nodes(1, |_, nodes| async move {
        let (mut other, mut client) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, CONFLICT_SETUP).await;
        sql(&mut other, "CREATE TABLE log (v bigint)").await;
        for (closed, is_retried) in [("spare", true), ("logs", false)] {
            sql(&mut client, "DEALLOCATE ALL; PREPARE logs AS INSERT INTO log VALUES (1)").await;
            sql(&mut client, "BEGIN; EXECUTE logs").await;
            client.close_statement(closed);
            client.parse(closed, "INSERT INTO log VALUES (2)", &[]).await.expect("the name is free");
            assert_eq!(provoke_conflict(&mut client, &mut other, "").await.is_ok(), is_retried, "{closed}");
            sql(&mut client, "COMMIT").await;
            assert_eq!(sql(&mut other, "TABLE log").await, [[1]], "{closed}");
        }
    });
}

#[test]
fn retry_preserves_prepare_and_deallocate() {
    with_nodes(1, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        sql(&mut other, CONFLICT_SETUP).await;
        sql(&mut other, "CREATE TABLE log (v bigint)").await;
        let redefine = "DEALLOCATE logs; PREPARE logs AS INSERT INTO log VALUES (2)";
        let counts = "INSERT INTO log SELECT count(*) FROM pg_prepared_statements";
        // Each case has the statements whose results the client has received, those sent together
        // with the conflicting statement, and the value logged if the transaction commits.
        let cases = [
            (format!("{redefine}; EXECUTE logs"), "", Some(2)),
            ("EXECUTE logs; DEALLOCATE spare; PREPARE more AS SELECT 1".to_owned(), "", Some(1)),
            ("INSERT INTO log VALUES (3); DEALLOCATE ALL".to_owned(), "", Some(3)),
            (format!("EXECUTE logs; {redefine}"), "", None),
            ("EXECUTE logs; DEALLOCATE ALL".to_owned(), "", None),
            (format!("{counts}; DEALLOCATE spare"), "", None),
            ("EXECUTE logs".to_owned(), "DEALLOCATE spare;", None),
        ];
        for node in &nodes {
            for (expected_text, pending, logged) in &cases {
                let mut client = session(node, 2);
                sql(&mut other, "DELETE FROM log").await;
                sql(&mut client, "PREPARE logs AS INSERT INTO log VALUES (1); PREPARE spare AS SELECT 1")
                    .await;
                sql(&mut client, &format!("BEGIN; {expected_text}")).await;
                let outcome = provoke_conflict(&mut client, &mut other, pending).await;
                sql(&mut client, "COMMIT").await;
                match *logged {
                    Some(v) => {
                        assert_eq!(sql(&mut other, "TABLE log").await, [[v]], "{expected_text}: {outcome:?}")
                    }
                    None => {
                        assert!(outcome.expect_err(expected_text).starts_with("40001"), "{expected_text}")
                    }
                }
                client.close().await;
            }
        }
    });
}

/// The snapshot must advance past the TRUNCATE when the table is locked, before the statement
/// starts to read.
#[test]
fn statement_retry_does_not_affect_the_previous_statement() {
    with_nodes(3, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        for table in ["written", "seen", "emptied"] {
            sql(&mut other, &format!("CREATE TABLE {table} (k bigint PRIMARY KEY, v bigint)")).await;
            sql(&mut other, &format!("INSERT INTO {table} VALUES (1, 0)")).await;
        }
        for node in &nodes {
            // Only SERIALIZABLE must write the value that it would have computed after the other
            // transaction.
            for (level, expected) in [("READ COMMITTED", 11), ("SERIALIZABLE", 12)] {
                sql(&mut other, "UPDATE seen SET v = 1; UPDATE written SET v = 0").await;
                let mut client = session(node, 2);
                sql(&mut client, &format!("BEGIN ISOLATION LEVEL {level}")).await;
                sql(&mut client, "UPDATE written SET v = 10 + (SELECT v FROM seen)").await;
                sql(&mut other, "UPDATE seen SET v = 2").await;
                sql(&mut other, "TRUNCATE emptied").await;
                assert_eq!(sql(&mut client, "SELECT count(*) FROM emptied").await, [[0]]);
                sql(&mut client, "COMMIT").await;
                assert_eq!(sql(&mut other, "SELECT v FROM written").await, [[expected]], "{level}");
                client.close().await;
            }
        }
        other.close().await;
    });
}

/// Runs `text` while `other` has an uncommitted update of `busy`, so that the statement waits and
/// must then be retried.
async fn run_with_conflict(
    other: &mut Session,
    runtime: &TestRuntime,
    client: &mut Session,
    text: &str,
) -> Result<Vec<Vec<i64>>, String> {
    sql(other, "BEGIN; UPDATE busy SET v = v + 1").await;
    let commits = async {
        runtime.sleep(Duration::from_millis(100)).await;
        sql(other, "COMMIT").await;
    };
    futures_util::join!(try_sql(client, text), commits).0
}

#[test]
fn retry_of_first_statement_preserves_earlier_transaction_state() {
    const CHANGE: &str = "UPDATE busy SET v = v + 1 WHERE v >= 0";
    with_nodes(1, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let (mut other, mut client) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, "CREATE TABLE busy (k bigint PRIMARY KEY, v bigint); INSERT INTO busy VALUES (1, 0)")
            .await;
        sql(&mut other, "CREATE TABLE aside (k bigint); CREATE SEQUENCE numbers").await;

        sql(&mut client, "BEGIN; SAVEPOINT a; SAVEPOINT b; SAVEPOINT c").await;
        run_with_conflict(&mut other, &runtime, &mut client, CHANGE).await.expect("retry succeeds");
        sql(&mut client, "ROLLBACK TO c; COMMIT").await;
        assert_eq!(sql(&mut other, "SELECT v FROM busy").await, [[1]]);

        sql(&mut client, "BEGIN; LOCK aside").await;
        run_with_conflict(&mut other, &runtime, &mut client, CHANGE).await.expect("retry succeeds");
        let refused = try_sql(&mut other, "BEGIN; LOCK aside NOWAIT").await;
        assert!(refused.expect_err("table is locked").starts_with("55P03"));
        sql(&mut other, "ROLLBACK").await;
        sql(&mut client, "COMMIT").await;

        sql(&mut client, "CREATE TEMPORARY TABLE mine (k bigint)").await;
        sql(&mut client, "BEGIN; DISCARD TEMP").await;
        run_with_conflict(&mut other, &runtime, &mut client, CHANGE).await.expect("retry succeeds");
        sql(&mut client, "COMMIT").await;
        assert!(
            try_sql(&mut client, "TABLE mine").await.expect_err("table was discarded").starts_with("42P01")
        );

        sql(&mut client, "BEGIN; DECLARE sets CURSOR FOR SELECT setval('numbers', 100 * g) FROM generate_series(1, 1) AS g").await;
        sql(&mut client, "FETCH sets").await;
        run_with_conflict(&mut other, &runtime, &mut client, CHANGE).await.expect("retry succeeds");
        sql(&mut client, "COMMIT").await;
        assert_eq!(sql(&mut other, "SELECT nextval('numbers')").await, [[101]]);

        // A statement that has moved a cursor cannot be retried, because the cursor cannot be
        // rewound.
        sql(&mut client, "BEGIN; DECLARE counts CURSOR FOR SELECT generate_series(1, 9)").await;
        let moves = format!("DO $$ DECLARE c refcursor := 'counts'; BEGIN MOVE c; {CHANGE}; END $$");
        assert!(
            run_with_conflict(&mut other, &runtime, &mut client, &moves)
                .await
                .expect_err("told")
                .starts_with("40001")
        );
        client.close().await;
        other.close().await;
    });
}

/// The error reveals what the statement read, just as result rows would.
#[test]
fn failed_first_statement_counts_as_read() {
    with_nodes(1, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let (mut other, mut client) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, "CREATE TABLE busy (k bigint PRIMARY KEY, v bigint); INSERT INTO busy VALUES (1, 0)")
            .await;
        for level in ["SERIALIZABLE", "REPEATABLE READ"] {
            sql(&mut other, "UPDATE busy SET v = 0").await;
            sql(&mut client, &format!("BEGIN ISOLATION LEVEL {level}; SAVEPOINT a")).await;
            assert!(
                try_sql(&mut client, "SELECT 1 / v FROM busy").await.expect_err("zero").starts_with("22012")
            );
            sql(&mut client, "ROLLBACK TO a").await;
            let failure = run_with_conflict(
                &mut other,
                &runtime,
                &mut client,
                "UPDATE busy SET v = v + 1 WHERE v >= 0",
            )
            .await;
            assert!(
                failure.expect_err("the value that caused the error has changed").starts_with("40001"),
                "{level}"
            );
            sql(&mut client, "ROLLBACK").await;
        }
    });
}

#[test]
fn deadlock_is_reported_instead_of_releasing_a_table_lock() {
    with_nodes(1, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let (mut other, mut client) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, "CREATE TABLE mine (k bigint); CREATE TABLE theirs (k bigint)").await;
        for locks in ["BEGIN; LOCK mine", "BEGIN; DO $$ BEGIN LOCK mine; END $$"] {
            sql(&mut client, locks).await;
            sql(&mut other, "BEGIN; LOCK theirs").await;
            let complete_cycle = async {
                runtime.sleep(Duration::from_millis(100)).await;
                try_sql(&mut client, "TABLE theirs").await
            };
            let (first, second) =
                futures_util::join!(try_sql(&mut other, "TABLE mine; COMMIT"), complete_cycle);
            assert!(
                first.and(second).expect_err("one transaction is the deadlock victim").starts_with("40P01")
            );
            sql(&mut client, "ROLLBACK").await;
            sql(&mut other, "ROLLBACK").await;
        }
    });
}

#[test]
fn a_table_stays_locked_when_the_isolation_level_is_set() {
    with_nodes(1, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE locked (); CREATE TABLE t (v bigint); INSERT INTO t VALUES (0)").await;
        for node in &nodes {
            for (level, sees) in [("READ COMMITTED", 2), ("REPEATABLE READ", 1)] {
                let mut client = session(node, 2);
                sql(&mut client, &format!("BEGIN; LOCK locked; SET TRANSACTION ISOLATION LEVEL {level}"))
                    .await;
                sql(&mut other, "UPDATE t SET v = 1").await;
                assert_eq!(sql(&mut client, "TABLE t").await, [[1]]);
                sql(&mut other, "UPDATE t SET v = 2").await;
                assert_eq!(sql(&mut client, "TABLE t").await, [[sees]], "{level}");
                let refused = try_sql(&mut other, "BEGIN; LOCK locked NOWAIT").await;
                assert!(refused.expect_err("table is locked").starts_with("55P03"));
                sql(&mut other, "ROLLBACK").await;
                client.close().await;
            }
        }
    });
}

/// The first attempt deadlocks before the procedure's COMMIT, and the second attempt after it.
#[test]
fn procedure_is_not_retried_after_committing_in_a_retry() {
    with_nodes(1, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let [mut client, mut early, mut late] = [1, 2, 3].map(|id| session(&nodes[0], id));
        sql(&mut client, "CREATE TABLE a (); CREATE TABLE b (); CREATE TABLE c (); CREATE TABLE d ()").await;
        let steps = "LOCK a; PERFORM pg_sleep(1); LOCK b; INSERT INTO paid VALUES (1); COMMIT; \
                     LOCK c; PERFORM pg_sleep(10); LOCK d;";
        sql(&mut client, "CREATE TABLE paid (v bigint)").await;
        sql(&mut client, &format!("CREATE PROCEDURE p() LANGUAGE plpgsql AS $$ BEGIN {steps} END $$")).await;
        sql(&mut early, "BEGIN; LOCK b").await;
        sql(&mut late, "BEGIN; LOCK d").await;
        let cause_deadlocks = async {
            runtime.sleep(Duration::from_millis(500)).await;
            sql(&mut early, "LOCK a; COMMIT").await;
            runtime.sleep(Duration::from_secs(5)).await;
            sql(&mut late, "LOCK c; COMMIT").await;
        };
        let (failure, ()) = futures_util::join!(try_sql(&mut client, "CALL p()"), cause_deadlocks);
        assert_eq!(sql(&mut client, "SELECT v FROM paid").await, [[1]]);
        assert!(failure.expect_err("procedure cannot be retried").starts_with("40P01"));
    });
}

#[test]
fn conflict_that_changes_a_result_is_reported_in_detail() {
    with_nodes(2, |_, nodes| async move {
        // A session's current statement is known only on its own node.
        nodes[1].db().set_peers(vec![1]);
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint, b bigint, c bigint, PRIMARY KEY (a, b))").await;
        sql(&mut other, "INSERT INTO t VALUES (1, 2, 0)").await;
        let begins = ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ"];
        for (node, begin) in nodes.iter().flat_map(|node| begins.map(|begin| (node, begin))) {
            let mut client = session(node, 2);
            sql(&mut client, begin).await;
            sql(&mut client, "SELECT c FROM t WHERE a = 1 AND b = 2").await;
            sql(&mut client, "SAVEPOINT s").await;
            sql(&mut other, "UPDATE t SET c = c + 1 WHERE a = 1 AND b = 2").await;
            let failure = try_sql(&mut client, "UPDATE t SET c = 5 WHERE a = 1 AND b = 2")
                .await
                .expect_err("update conflicts");
            let expected_text = "40001: could not serialize access due to concurrent update; \
                        Key (a, b)=(1, 2) of table \"t\" was changed by session 1";
            assert!(failure.starts_with(expected_text), "{failure}");
            assert!(failure.contains("whose statement was: UPDATE t SET c = c + "), "{failure}");
            if begin == "BEGIN" {
                // The whole transaction depends on the changed row, so rolling back to a savepoint
                // cannot recover it.
                assert!(try_sql(&mut client, "ROLLBACK TO s").await.expect_err("lost").starts_with("40001"));
            }
            assert!(try_sql(&mut client, "SELECT 1").await.expect_err("lost").starts_with("25P02"));
            sql(&mut client, "ROLLBACK").await;
            assert_eq!(sql(&mut client, "SELECT count(*) FROM t").await, [[1]]);
            client.close().await;
        }
        other.close().await;
    });
}

#[test]
fn deadlock_detail_names_locks_as_far_as_privileges_allow() {
    with_nodes(2, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint); INSERT INTO t VALUES (7, 0)").await;
        sql(&mut other, "CREATE TABLE u (); CREATE ROLE clerk; GRANT UPDATE ON t, u TO clerk").await;
        let (update, lock) = ("UPDATE t SET b = 1", "LOCK u");
        let by_number = "SELECT 1::bigint FROM pg_advisory_xact_lock(-5)";
        let by_pair = "SELECT 1::bigint FROM pg_advisory_xact_lock(1, 2)";
        // Each case has the victim's role, the lock that it holds and the lock that it requests.
        // Each lock is given as a statement and its expected description.
        let cases = [
            (
                "postgres",
                (update, "ShareRowExclusiveLock on key (a)=(7) of table \"t\""),
                (by_number, "ExclusiveLock on advisory lock -5"),
            ),
            (
                "clerk",
                (update, "ShareRowExclusiveLock on a row of table \"t\""),
                (by_pair, "ExclusiveLock on advisory lock (1, 2)"),
            ),
            (
                "clerk",
                (by_pair, "ExclusiveLock on advisory lock (1, 2)"),
                (lock, "AccessExclusiveLock on relation \"u\""),
            ),
        ];
        for node in &nodes {
            for (role, (hold_sql, held), (request_sql, requested)) in cases {
                let mut client = session(node, 2);
                sql(&mut client, "SET cairn.retry_conflicts = off").await;
                sql(&mut client, &format!("SET ROLE {role}")).await;
                sql(&mut client, &format!("BEGIN; {hold_sql}")).await;
                sql(&mut other, &format!("BEGIN; {request_sql}")).await;
                let complete_cycle = async {
                    runtime.sleep(Duration::from_millis(100)).await;
                    try_sql(&mut client, request_sql).await
                };
                let (_, failure) = futures_util::join!(sql(&mut other, hold_sql), complete_cycle);
                let expected_text = format!(
                    "40P01: deadlock detected; Process 2 waits for {requested}; blocked by process 1.\n\
                     Process 1 waits for {held}; blocked by process 2."
                );
                assert_eq!(failure, Err(expected_text));
                sql(&mut other, "ROLLBACK").await;
                client.close().await;
            }
        }
    });
}

/// Increments both rows like an ORM: reads the value and writes back one computed by the client.
/// Panics if any statement fails.
async fn add_one(session: &mut Session, runtime: &TestRuntime) {
    sql(session, "BEGIN").await;
    for a in [1, 2] {
        let seen = sql(session, &format!("SELECT b FROM t WHERE a = {a} LIMIT 21")).await;
        runtime.sleep(Duration::from_millis(1)).await;
        sql(session, &format!("UPDATE t SET b = {} WHERE a = {a}", seen[0][0] + 1)).await;
    }
    sql(session, "COMMIT").await;
}

#[test]
fn read_modify_write_transactions_queue_instead_of_failing() {
    const CLIENTS: u32 = 8;
    with_nodes(5, |world, nodes| async move {
        let mut first = session(&nodes[0], 1);
        sql(&mut first, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut first, "INSERT INTO t VALUES (1, 0), (2, 0)").await;
        for (node, sum) in nodes.iter().zip([25, 50]) {
            // An uncontended run teaches the write predictor that these reads are followed by
            // writes.
            let mut alone = session(node, 2);
            add_one(&mut alone, &TestRuntime(Arc::clone(&world.executor))).await;
            alone.close().await;
            let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel();
            for id in 0..CLIENTS {
                let (mut client, sender) = (session(node, 10 + id), sender.clone());
                let runtime = TestRuntime(Arc::clone(&world.executor));
                let task = async move {
                    for _ in 0..3 {
                        add_one(&mut client, &runtime).await;
                    }
                    client.close().await;
                    let _ = sender.send(());
                };
                TestRuntime(Arc::clone(&world.executor)).spawn("client", Box::pin(task));
            }
            for _ in 0..CLIENTS {
                ended.recv().await.expect("all clients finish");
            }
            assert_eq!(sql(&mut first, "SELECT b FROM t ORDER BY a").await, [[sum], [sum]]);
        }
        first.close().await;
    });
}

#[test]
fn procedure_is_not_retried_after_it_has_committed() {
    with_nodes(3, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut other, "CREATE TABLE log (b bigint)").await;
        sql(&mut other, "INSERT INTO t VALUES (1, 0), (2, 0)").await;
        let steps = "INSERT INTO log VALUES (1); COMMIT; \
                     INSERT INTO log SELECT b FROM t WHERE a = 2; UPDATE t SET b = b + 1 WHERE a = 1;";
        sql(&mut other, &format!("CREATE PROCEDURE p() LANGUAGE plpgsql AS $$ BEGIN {steps} END $$")).await;
        sql(&mut other, "BEGIN").await;
        sql(&mut other, "UPDATE t SET b = 5").await;
        let mut client = session(&nodes[0], 2);
        let (sender, ended) = tokio::sync::oneshot::channel();
        let task = async move {
            let outcome = try_sql(&mut client, "CALL p()").await;
            client.close().await;
            let _ = sender.send(outcome);
        };
        runtime.spawn("caller", Box::pin(task));
        runtime.sleep(Duration::from_millis(20)).await;
        sql(&mut other, "COMMIT").await;
        let failure =
            ended.await.expect("task finishes").expect_err("a row that the procedure read has changed");
        assert!(failure.starts_with("40001"), "{failure}");
        assert_eq!(sql(&mut other, "SELECT b FROM log").await, [[1]]);
        other.close().await;
    });
}

#[test]
fn update_that_keeps_the_key_does_not_block_key_share() {
    with_nodes(4, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE whole (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut other, "CREATE TABLE parts (b bigint, a bigint PRIMARY KEY) PARTITION BY RANGE (a)").await;
        sql(&mut other, "CREATE TABLE part (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut other, "ALTER TABLE parts ATTACH PARTITION part FOR VALUES FROM (0) TO (10)").await;
        for (node, table) in
            [(&nodes[0], "whole"), (&nodes[0], "parts"), (&nodes[1], "whole"), (&nodes[1], "parts")]
        {
            sql(&mut other, &format!("DELETE FROM {table}; INSERT INTO {table} (a, b) VALUES (1, 1)")).await;
            let mut client = session(node, 2);
            let upsert = format!("INSERT INTO {table} (a, b) VALUES (1, 2) ON CONFLICT (a) DO UPDATE");
            let changes = [
                (format!("{upsert} SET b = excluded.b"), true),
                (format!("UPDATE {table} SET b = 3 WHERE a = 1"), true),
                (format!("{upsert} SET a = 2"), false),
                (format!("UPDATE {table} SET a = 2 WHERE a = 1"), false),
                (format!("DELETE FROM {table} WHERE a = 1"), false),
            ];
            for (change, keeps_key) in changes {
                sql(&mut client, "BEGIN").await;
                sql(&mut client, &change).await;
                let refer = format!("SELECT a FROM {table} WHERE a = 1 FOR KEY SHARE NOWAIT");
                let referred = try_sql(&mut other, &refer).await;
                assert_eq!(referred.is_ok(), keeps_key, "{change}: {referred:?}");
                sql(&mut client, "ROLLBACK").await;
            }
            client.close().await;
        }
        // A generated column can also be a key.
        let create = "CREATE TABLE made (a bigint PRIMARY KEY, b bigint, c bigint UNIQUE GENERATED ALWAYS AS (b) STORED)";
        sql(&mut other, create).await;
        sql(&mut other, "INSERT INTO made VALUES (1, 1)").await;
        let mut client = session(&nodes[0], 2);
        for change in [
            "UPDATE made SET b = 2 WHERE a = 1",
            "INSERT INTO made VALUES (1, 2) ON CONFLICT (a) DO UPDATE SET b = excluded.b",
        ] {
            sql(&mut client, "BEGIN").await;
            sql(&mut client, change).await;
            let referred = try_sql(&mut other, "SELECT a FROM made WHERE a = 1 FOR KEY SHARE NOWAIT").await;
            assert!(referred.is_err(), "{change}");
            sql(&mut client, "ROLLBACK").await;
        }
        client.close().await;
        other.close().await;
    });
}

#[test]
fn concurrent_ddl_does_not_block_writers() {
    with_nodes(5, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let mut reader = session(&nodes[0], 1);
        sql(&mut reader, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint) PARTITION BY RANGE (a)").await;
        sql(&mut reader, "CREATE TABLE p PARTITION OF t FOR VALUES FROM (0) TO (10)").await;
        sql(&mut reader, "INSERT INTO t VALUES (1, 0)").await;
        let mut writer = session(&nodes[0], 2);
        let clock = Arc::clone(&nodes[0].db().store().env().clock);
        let changes = [
            ("SELECT b FROM t", "ALTER TABLE t DETACH PARTITION p CONCURRENTLY"),
            ("SELECT b FROM p", "CREATE INDEX CONCURRENTLY i ON p (b)"),
            ("SELECT b FROM p", "REINDEX INDEX CONCURRENTLY i"),
            ("SELECT b FROM p", "DROP INDEX CONCURRENTLY i"),
        ];
        for (read, change) in changes {
            sql(&mut reader, "BEGIN").await;
            sql(&mut reader, read).await;
            let mut changing = session(&nodes[0], 3);
            let (sender, mut ended) = tokio::sync::oneshot::channel();
            let task = async move {
                let outcome = try_sql(&mut changing, change).await;
                changing.close().await;
                let _ = sender.send(outcome);
            };
            runtime.spawn("change", Box::pin(task));
            for _ in 0..50 {
                runtime.sleep(Duration::from_millis(7)).await;
                let start = clock.monotonic_nanos();
                sql(&mut writer, "UPDATE p SET b = b + 1 WHERE a = 1").await;
                let waited = Duration::from_nanos(clock.monotonic_nanos() - start);
                assert!(waited < Duration::from_millis(30), "{change} blocked a writer for {waited:?}");
                assert_eq!(sql(&mut writer, "SELECT count(*) FROM pg_locks WHERE NOT granted").await, [[0]]);
            }
            assert_eq!(
                sql(&mut writer, "SELECT unnest(pg_blocking_pids(3))::bigint").await,
                [[1]],
                "{change}"
            );
            assert!(ended.try_recv().is_err(), "{change} must wait for the reader");
            sql(&mut reader, "COMMIT").await;
            ended.await.expect("task finishes").expect(change);
        }
        assert_eq!(sql(&mut writer, "SELECT b FROM p").await, [[200]]);
        writer.close().await;
        reader.close().await;
    });
}

#[test]
fn concurrent_ddl_fails_on_lock_timeout_and_deadlock() {
    with_nodes(5, |world, nodes| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let (mut reader, mut changer) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut reader, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint); CREATE INDEX i ON t (b)").await;
        sql(&mut reader, "BEGIN; SELECT b FROM t").await;
        sql(&mut changer, "SET lock_timeout = '300ms'").await;
        let drop = "DROP INDEX CONCURRENTLY i";
        assert!(try_sql(&mut changer, drop).await.expect_err("index is in use").starts_with("55P03"));
        sql(&mut changer, "RESET lock_timeout; SELECT 1::bigint FROM pg_advisory_lock(5)").await;
        let changes = async {
            let outcome = try_sql(&mut changer, drop).await;
            changer.close().await;
            outcome
        };
        let locks = async {
            runtime.sleep(Duration::from_millis(100)).await;
            sql(&mut reader, "SELECT 1::bigint FROM pg_advisory_xact_lock(5); COMMIT").await
        };
        let (changed, _) = futures_util::join!(changes, locks);
        assert!(changed.expect_err("the sessions deadlock").starts_with("40P01"));
    });
}

#[test]
fn deferrable_reader_waits_for_a_safe_snapshot() {
    with_nodes(5, |world, [node, _]| async move {
        let runtime = TestRuntime(Arc::clone(&world.executor));
        let (mut slow, mut other, mut reader) = (session(&node, 1), session(&node, 2), session(&node, 3));
        sql(
            &mut other,
            "CREATE TABLE t (a bigint PRIMARY KEY, b bigint); INSERT INTO t VALUES (1, 0), (2, 0)",
        )
        .await;
        sql(&mut slow, "BEGIN; SELECT sum(b)::bigint FROM t; UPDATE t SET b = -11 WHERE a = 1").await;
        sql(&mut other, "UPDATE t SET b = 20 WHERE a = 2").await;
        let reads = sql(&mut reader, "BEGIN READ ONLY DEFERRABLE; SELECT b FROM t ORDER BY a");
        let writes = async {
            runtime.sleep(Duration::from_millis(100)).await;
            let waiting = "SELECT pid::bigint FROM pg_stat_activity \
                           WHERE wait_event = 'SafeSnapshot' AND pg_isolation_test_session_is_blocked(pid, '{1}')";
            assert_eq!(sql(&mut other, waiting).await, [[3]]);
            // The reader does not wait for transactions that begin after it.
            sql(&mut other, "BEGIN; SELECT b FROM t WHERE a = 2").await;
            sql(&mut slow, "COMMIT AND CHAIN; SELECT b FROM t").await;
        };
        assert_eq!(futures_util::join!(reads, writes).0, [[-11], [20]]);
    });
}

/// Modifies random rows until `stop` is set.
async fn change_rows(
    node: Arc<SqlNode>,
    number: u32,
    rng: SeededRng,
    runtime: TestRuntime,
    stop: Arc<AtomicBool>,
) {
    let mut session = session(&node, 10 + number);
    while !stop.load(Ordering::SeqCst) {
        let (a, b) = (rng.below(2_500), rng.below(40));
        let c = a * 1000 + rng.below(1000);
        let change = match rng.below(4) {
            0 => format!("DELETE FROM t WHERE a = {a}"),
            1 => format!("INSERT INTO t VALUES ({a}, {b}, {c}) ON CONFLICT (a) DO UPDATE SET b = excluded.b"),
            2 => format!("UPDATE t SET b = {b} WHERE a BETWEEN {a} AND {a} + 3"),
            _ => format!("UPDATE t SET b = b + 1, c = {c} WHERE a = {a}"),
        };
        sql(&mut session, &change).await;
        runtime.sleep(Duration::from_micros(rng.below(300))).await;
    }
    session.close().await;
}

#[test]
fn concurrent_index_build_is_consistent_under_writes() {
    for seed in 0..4 {
        with_nodes(seed, move |world, nodes| async move {
            let mut client = session(&nodes[0], 1);
            sql(&mut client, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint, c bigint)").await;
            sql(&mut client, "INSERT INTO t SELECT g, g % 40, g * 1000 FROM generate_series(1, 2500) g")
                .await;
            let stop = Arc::new(AtomicBool::new(false));
            let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel::<()>();
            for number in 0..3 {
                let (node, sender, stop) = (nodes[number as usize % 2].clone(), sender.clone(), stop.clone());
                let (rng, runtime) =
                    (SeededRng::new(seed * 10 + number), TestRuntime(Arc::clone(&world.executor)));
                let task = async move {
                    change_rows(node, number as u32, rng, runtime, stop).await;
                    drop(sender);
                };
                TestRuntime(Arc::clone(&world.executor)).spawn("writer", Box::pin(task));
            }
            drop(sender);
            sql(&mut client, "CREATE INDEX CONCURRENTLY ON t (b)").await;
            sql(&mut client, "CREATE UNIQUE INDEX CONCURRENTLY ON t (c)").await;
            sql(&mut client, "REINDEX TABLE CONCURRENTLY t").await;
            stop.store(true, Ordering::SeqCst);
            assert!(ended.recv().await.is_none());
            let taken = try_sql(&mut client, "CREATE UNIQUE INDEX CONCURRENTLY again ON t (b)").await;
            let taken = taken.expect_err("there are fewer values than rows");
            assert!(
                taken.starts_with("23505: could not create unique index \"again\"; Key (b)=("),
                "{taken}"
            );
            let invalid = "SELECT count(*) FROM pg_index WHERE NOT indisvalid";
            assert_eq!(sql(&mut client, invalid).await, [[1]], "the invalid index remains, as in PostgreSQL");
            sql(&mut client, "DROP INDEX again").await;
            let checked = check_tables(&**nodes[0].db().store().engine(), &|_| Ok(false), &mut |problem| {
                panic!("{problem}")
            });
            let checked = checked.expect("reads");
            let table = checked.iter().find(|table| table.name == "t").expect("table exists");
            assert!(table.rows > 1_000 && table.entries == 2 * table.rows, "{table:?}");
            client.close().await;
        });
    }
}

#[test]
fn failed_concurrent_unique_index_still_enforces_new_entries() {
    with_nodes(6, |_, nodes| async move {
        let (mut client, mut other) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut client, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint NOT NULL)").await;
        sql(&mut client, "INSERT INTO t VALUES (1, 1), (2, 1), (3, 2)").await;
        let refused = try_sql(&mut client, "CREATE UNIQUE INDEX CONCURRENTLY u ON t (b)").await;
        let refused = refused.expect_err("two rows have the same key");
        assert!(
            refused.starts_with("23505: could not create unique index \"u\"; Key (b)=(1) is"),
            "{refused}"
        );
        // The invalid index remains, without entries for the existing rows. New rows get entries,
        // which must survive changes to the old rows.
        sql(&mut client, "INSERT INTO t VALUES (4, 2)").await;
        for (change, state) in [
            ("UPDATE t SET a = 5 WHERE a = 3", "23505"),
            ("DELETE FROM t WHERE a = 3", ""),
            ("INSERT INTO t VALUES (6, 2)", "23505"),
            ("ALTER TABLE t ADD UNIQUE USING INDEX u", "55000: index \"u\" is not valid"),
            ("UPDATE t SET b = 3 WHERE a = 2", ""),
            ("REINDEX INDEX u", ""),
            ("ALTER TABLE t ADD UNIQUE USING INDEX u", ""),
        ] {
            let error = try_sql(&mut client, change).await.err().unwrap_or_default();
            assert!(error.starts_with(state) && error.is_empty() == state.is_empty(), "{change}: {error}");
        }
        // The new index lacks rows that were deleted after the snapshot, so the snapshot must not
        // use it.
        sql(&mut other, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        assert_eq!(sql(&mut other, "SELECT count(*) FROM t").await, [[3]]);
        sql(&mut client, "DELETE FROM t").await;
        sql(&mut other, "CREATE INDEX ON t (b, a)").await;
        sql(&mut other, "ALTER TABLE t DROP CONSTRAINT u; SET enable_seqscan = off").await;
        assert_eq!(sql(&mut other, "SELECT a FROM t WHERE b = 3").await, [[2]]);
        sql(&mut other, "ROLLBACK").await;
        other.close().await;
        client.close().await;
    });
}

/// INSERT ... ON CONFLICT DO NOTHING waits for a lock holder only if the holder inserts or deletes
/// the conflicting row.
#[test]
fn on_conflict_do_nothing_does_not_wait_for_locked_or_updated_row() {
    with_nodes(7, |_, nodes| async move {
        let mut holder = session(&nodes[0], 1);
        sql(&mut holder, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut holder, "INSERT INTO t VALUES (1, 0)").await;
        for node in &nodes {
            let mut other = session(node, 2);
            sql(&mut other, "SET lock_timeout = '20ms'").await;
            for (held, waits) in [
                ("SELECT b FROM t WHERE a = 1 FOR SHARE", false),
                ("UPDATE t SET b = b + 1 WHERE a = 1", false),
                ("DELETE FROM t WHERE a = 1", true),
                ("INSERT INTO t VALUES (3, 0)", true),
            ] {
                sql(&mut holder, &format!("BEGIN; {held}")).await;
                let insert = "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3) ON CONFLICT DO NOTHING RETURNING a";
                let inserted = try_sql(&mut other, insert).await;
                match waits {
                    true => assert!(
                        inserted.expect_err("insert waits for the lock").starts_with("55P03"),
                        "{held}"
                    ),
                    false => assert_eq!(inserted, Ok(vec![vec![2], vec![3]]), "{held}"),
                }
                sql(&mut holder, "ROLLBACK").await;
                sql(&mut other, "DELETE FROM t WHERE a > 1").await;
            }
            other.close().await;
        }
        holder.close().await;
    });
}

/// A gateway is not notified of its own schema changes, and it has stopped waiting for the outcome
/// of this one.
#[test]
fn gateway_sees_own_schema_change_that_commits_after_cancel() {
    let arrived = Arc::new(AtomicBool::new(false));
    for seed in 0..4 {
        let arrived = Arc::clone(&arrived);
        with_nodes(seed, move |world, [local, remote]| async move {
            let runtime = TestRuntime(Arc::clone(&world.executor));
            let (mut changer, mut older) = (session(&remote, 1), session(&remote, 2));
            sql(&mut changer, "CREATE TABLE t (a bigint PRIMARY KEY); INSERT INTO t VALUES (1)").await;
            // While this older transaction is open, the leaseholder learns that the other one has
            // ended only from an explicit end request.
            sql(&mut older, "CREATE TABLE other ()").await;
            sql(&mut older, "BEGIN; LOCK other").await;
            sql(&mut changer, "BEGIN; ALTER TABLE t ADD b bigint DEFAULT 7").await;
            // The commit follows a lock request.
            world.rpc.queue_faults(&[RpcFault::Delivered, RpcFault::Held]);
            world.rpc.set_default_fault(Some(RpcFault::RequestLost));
            let (cancel, mut rows) = (changer.cancel_token(), BigintSink::default());
            let cancels = async {
                runtime.sleep(Duration::from_millis(10)).await;
                cancel.cancel();
            };
            let (outcome, ()) = futures_util::join!(changer.simple_query("COMMIT", &mut rows), cancels);
            assert_eq!(outcome.err().map(|error| error.state()), Some(SqlState::COMPLETION_UNKNOWN));
            runtime.sleep(Duration::from_millis(10)).await;
            world.rpc.set_default_fault(None);
            let arrives = async {
                // The end request is resent after 5 ms. The seeds deliver the commit before it, at
                // the same time, and after it.
                runtime.sleep(Duration::from_millis(1 + 2 * seed)).await;
                world.rpc.deliver();
            };
            futures_util::join!(sql(&mut changer, "SELECT * FROM t"), arrives);
            runtime.sleep(Duration::from_secs(1)).await;
            let committed = sql(&mut session(&local, 1), "SELECT * FROM t").await;
            arrived.fetch_or(committed == [[1, 7]], Ordering::SeqCst);
            assert_eq!(sql(&mut changer, "SELECT * FROM t").await, committed, "seed {seed}");
        });
    }
    assert!(arrived.load(Ordering::SeqCst));
}

#[test]
fn dynamic_execute_keeps_parameters_after_remote_schema_change() {
    with_nodes(1, |world, [local, remote]| async move {
        let (mut caller, mut changer) = (session(&remote, 1), session(&local, 1));
        sql(&mut caller, "CREATE TABLE t (a bigint PRIMARY KEY); INSERT INTO t VALUES (1)").await;
        let body = "DECLARE n bigint; BEGIN PERFORM pg_sleep(1); EXECUTE 'SELECT a + length($1) FROM t' INTO n USING 'abc'::text; RETURN n; END";
        sql(&mut caller, &format!("CREATE FUNCTION f() RETURNS bigint LANGUAGE plpgsql AS $${body}$$")).await;
        let changes = async {
            TestRuntime(Arc::clone(&world.executor)).sleep(Duration::from_millis(500)).await;
            sql(&mut changer, "ALTER TABLE t ADD b int").await;
        };
        assert_eq!(futures_util::join!(sql(&mut caller, "SELECT f()"), changes).0, [[4]]);
    });
}

#[test]
fn concurrent_sessions_take_consecutive_sequence_values() {
    with_nodes(1, |_, [local, remote]| async move {
        let mut other = session(&local, 1);
        sql(&mut other, "CREATE SEQUENCE alone; CREATE SEQUENCE shared; CREATE SEQUENCE few MAXVALUE 30000")
            .await;
        for (sequence, sessions) in [("alone", 1), ("shared", 8), ("few", 8)] {
            let next = format!("SELECT nextval('{sequence}')");
            let (remote, next) = (&remote, &next);
            let tasks = (1..=sessions).map(|id| async move {
                let (mut client, mut values) = (session(remote, id), Vec::new());
                for _ in 0..400 / sessions {
                    values.push(sql(&mut client, next).await[0][0]);
                }
                values
            });
            let mut values = futures_util::future::join_all(tasks).await.concat();
            values.sort_unstable();
            assert_eq!(values, (1..=400).collect::<Vec<i64>>(), "{sequence}");
            let next_value = sql(&mut other, next).await[0][0];
            assert_eq!(next_value, 401, "{sequence}");
        }
    });
}
