//! Locks and conflicts of several sessions at two nodes: a queue whose workers pass one another, who is shown to wait for
//! whom, and which conflicts a client hears of.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::nodes::{session, with_nodes};
use crate::sink::Rows;
use crate::world::{Fate, Seeded, Tasks};
use cairn_kv::seam::Runtime;
use cairn_sql::SqlState;
use cairn_sql::check::check_tables;
use cairn_sql::session::{Session, SqlNode};

const JOBS: i64 = 30;
const WORKERS: u64 = 6;

async fn sql(session: &mut Session, text: &str) -> Vec<Vec<i64>> {
    let mut rows = Rows::default();
    let done = session.simple_query(text, &mut rows).await;
    done.unwrap_or_else(|error| panic!("{text}: {error:?}"));
    rows.rows
}

/// Does jobs until there are none left; returns which. No statement of it may fail.
async fn work(node: Arc<SqlNode>, number: u64, rng: Seeded, runtime: Tasks) -> Vec<i64> {
    let (mut session, mut done) = (session(&node, 10 + number as u32), Vec::new());
    loop {
        let level = ["READ COMMITTED", "REPEATABLE READ"][rng.below(2) as usize];
        sql(&mut session, &format!("BEGIN ISOLATION LEVEL {level}")).await;
        // The index has all that the first one asks for, and leads the second one to rows.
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
fn workers_take_jobs_from_a_queue_without_disturbing_one_another() {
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
                let runtime = Tasks(Arc::clone(&world.executor));
                let task = async move {
                    let done = work(node, number, Seeded::new(seed * 100 + number), runtime).await;
                    let _ = sender.send(done);
                };
                Tasks(Arc::clone(&world.executor)).spawn("worker", Box::pin(task));
            }
            let mut all = Vec::new();
            for _ in 0..WORKERS {
                all.append(&mut results.recv().await.expect("all workers end"));
            }
            all.sort_unstable();
            assert_eq!(all, (1..=JOBS).collect::<Vec<_>>(), "seed {seed}: each job is done once");
            assert_eq!(sql(&mut client, "SELECT count(*), count(DISTINCT job) FROM done").await, [[JOBS; 2]]);
            client.close().await;
        });
    }
}

#[test]
fn who_waits_is_shown_with_whom_it_waits_for() {
    with_nodes(1, |world, [near, far]| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let mut holder = session(&near, 1);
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
            for (waiter, asker) in [(&far, &near), (&near, &far)] {
                // Reads from another node go without locks.
                if kind == "relation" && Arc::ptr_eq(waiter, &far) {
                    continue;
                }
                sql(&mut holder, "BEGIN").await;
                sql(&mut holder, first).await;
                let mut waiting = session(waiter, 2);
                let cancel = waiting.cancel_token();
                let (sender, ended) = tokio::sync::oneshot::channel();
                let task = async move {
                    let outcome = waiting.simple_query(second, &mut Rows::default()).await;
                    waiting.close().await;
                    let _ = sender.send(outcome.is_err());
                };
                runtime.spawn("waiter", Box::pin(task));
                runtime.sleep(Duration::from_millis(20)).await;
                let mut looking = session(asker, 3);
                let blockers = "SELECT unnest(pg_blocking_pids(2))::bigint";
                assert_eq!(sql(&mut looking, blockers).await, [[1]], "{second}");
                let shown = format!(
                    "SELECT pid::bigint FROM pg_locks WHERE NOT granted AND locktype = '{kind}' \
                     AND pg_isolation_test_session_is_blocked(pid, '{{1, 7}}')"
                );
                assert_eq!(sql(&mut looking, &shown).await, [[2]], "{second}");
                let active = format!(
                    "SELECT pid::bigint FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND wait_event = '{kind}'"
                );
                let expected: &[[i64; 1]] = if Arc::ptr_eq(waiter, asker) { &[[2]] } else { &[] };
                assert_eq!(
                    sql(&mut looking, &active).await,
                    expected,
                    "sessions of the other node are not listed"
                );
                looking.close().await;
                cancel.cancel();
                assert!(ended.await.expect("it ends"), "{second} was canceled while it waited");
                sql(&mut holder, "ROLLBACK").await;
            }
        }
        holder.close().await;
    });
}

/// Runs a string that may fail; an error is its state, message and detail.
async fn attempt(session: &mut Session, text: &str) -> Result<Vec<Vec<i64>>, String> {
    let mut rows = Rows::default();
    match session.simple_query(text, &mut rows).await {
        Ok(_) => Ok(rows.rows),
        Err(error) => {
            let detail = error.fields().detail.clone().unwrap_or_default();
            Err(format!("{error}; {detail}"))
        }
    }
}

/// What a transaction has said before is the same when it is run again: also values of sequences, errors behind which it has
/// gone on, and the time.
#[test]
fn a_conflict_that_changes_no_answer_is_nobodys_business() {
    with_nodes(1, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint PRIMARY KEY, name bigint, b bigint, at timestamptz)").await;
        sql(&mut other, "CREATE TABLE log (id bigserial PRIMARY KEY, b bigint)").await;
        sql(&mut other, "INSERT INTO t VALUES (1, 11, 0), (2, 22, 0)").await;
        for (number, node) in nodes.iter().enumerate() {
            for level in ["SERIALIZABLE", "REPEATABLE READ"] {
                let mut one = session(node, 10 + number as u32);
                let replays = node.metrics().replays.get();
                sql(&mut one, "SET default_transaction_read_only = on").await;
                sql(&mut one, &format!("BEGIN ISOLATION LEVEL {level}, READ WRITE")).await;
                assert_eq!(sql(&mut one, "SELECT name FROM t WHERE a = 1").await, [[11]]);
                let id = sql(&mut one, "INSERT INTO log (b) SELECT b FROM t WHERE a = 1 RETURNING id").await;
                sql(&mut one, "UPDATE t SET at = clock_timestamp() WHERE a = 2").await;
                if level == "SERIALIZABLE" {
                    sql(&mut one, "SAVEPOINT s").await;
                    let taken = attempt(&mut one, "INSERT INTO t VALUES (1, 0, 0)").await;
                    assert!(taken.expect_err("taken").starts_with("23505"));
                    sql(&mut one, "ROLLBACK TO s").await;
                }
                sql(&mut other, "UPDATE t SET b = b + 1 WHERE a = 1").await;
                sql(&mut one, "UPDATE t SET b = b + 100 WHERE a = 1").await;
                assert_eq!(node.metrics().replays.get(), replays + 1, "{level}");
                sql(&mut one, "COMMIT").await;
                // The row was read again, and is logged under the number that was told.
                let logged = "SELECT log.id FROM log, t WHERE t.a = 1 AND log.b = t.b - 100";
                assert_eq!(sql(&mut other, logged).await, id);
                one.close().await;
            }
        }
        assert_eq!(sql(&mut other, "SELECT b FROM t WHERE a = 1").await, [[404]]);
        other.close().await;
    });
}

/// What [`too_late`] needs.
const NAMED: &str =
    "CREATE TABLE t (a bigint PRIMARY KEY, name bigint, b bigint); INSERT INTO t VALUES (1, 11, 0)";

/// The open transaction meets a conflict that changes none of its answers. `before` is sent with the statement that does.
async fn too_late(one: &mut Session, other: &mut Session, before: &str) -> Result<(), String> {
    sql(one, "SELECT name FROM t WHERE a = 1").await;
    sql(other, "UPDATE t SET b = b + 1 WHERE a = 1").await;
    attempt(one, &format!("{before} UPDATE t SET b = b + 100 WHERE a = 1")).await.map(|_| ())
}

#[test]
fn who_has_locked_a_table_runs_again_and_lets_nobody_in() {
    with_nodes(1, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let (mut other, mut waiter) = (session(&nodes[0], 1), session(&nodes[0], 3));
        sql(&mut other, NAMED).await;
        sql(&mut other, "CREATE TABLE aside ()").await;
        for node in &nodes {
            let mut one = session(node, 2);
            sql(&mut other, "UPDATE t SET b = 0").await;
            sql(&mut one, "BEGIN; LOCK aside NOWAIT").await;
            let goes_on = async {
                runtime.sleep(Duration::from_millis(100)).await;
                too_late(&mut one, &mut other, "").await.expect("it runs again");
                runtime.sleep(Duration::from_millis(100)).await;
                sql(&mut one, "COMMIT").await;
            };
            let waits = sql(&mut waiter, "BEGIN; LOCK aside; SELECT b FROM t; COMMIT");
            assert_eq!(futures_util::join!(waits, goes_on).0, [[101]]);
            one.close().await;
        }
    });
}

#[test]
fn execute_does_not_run_again_as_another_statement_of_the_same_name() {
    with_nodes(1, |_, nodes| async move {
        let (mut other, mut one) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, NAMED).await;
        sql(&mut other, "CREATE TABLE log (v bigint)").await;
        for (closed, runs_again) in [("spare", true), ("logs", false)] {
            sql(&mut one, "DEALLOCATE ALL; PREPARE logs AS INSERT INTO log VALUES (1)").await;
            sql(&mut one, "BEGIN; EXECUTE logs").await;
            one.close_statement(closed);
            one.parse(closed, "INSERT INTO log VALUES (2)", &[]).await.expect("the name is free");
            assert_eq!(too_late(&mut one, &mut other, "").await.is_ok(), runs_again, "{closed}");
            sql(&mut one, "COMMIT").await;
            assert_eq!(sql(&mut other, "TABLE log").await, [[1]], "{closed}");
        }
    });
}

#[test]
fn what_was_prepared_and_deallocated_stays_so_when_its_transaction_runs_again() {
    with_nodes(1, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        sql(&mut other, NAMED).await;
        sql(&mut other, "CREATE TABLE log (v bigint)").await;
        let anew = "DEALLOCATE logs; PREPARE logs AS INSERT INTO log VALUES (2)";
        let counts = "INSERT INTO log SELECT count(*) FROM pg_prepared_statements";
        // What the client has the answers of, and what it sends with the conflict; what is logged, if it gets through.
        let cases = [
            (format!("{anew}; EXECUTE logs"), "", Some(2)),
            ("EXECUTE logs; DEALLOCATE spare; PREPARE more AS SELECT 1".to_owned(), "", Some(1)),
            ("INSERT INTO log VALUES (3); DEALLOCATE ALL".to_owned(), "", Some(3)),
            (format!("EXECUTE logs; {anew}"), "", None),
            ("EXECUTE logs; DEALLOCATE ALL".to_owned(), "", None),
            (format!("{counts}; DEALLOCATE spare"), "", None),
            ("EXECUTE logs".to_owned(), "DEALLOCATE spare;", None),
        ];
        for node in &nodes {
            for (told, untold, logged) in &cases {
                let mut one = session(node, 2);
                sql(&mut other, "DELETE FROM log").await;
                sql(&mut one, "PREPARE logs AS INSERT INTO log VALUES (1); PREPARE spare AS SELECT 1").await;
                sql(&mut one, &format!("BEGIN; {told}")).await;
                let outcome = too_late(&mut one, &mut other, untold).await;
                sql(&mut one, "COMMIT").await;
                match *logged {
                    Some(v) => assert_eq!(sql(&mut other, "TABLE log").await, [[v]], "{told}: {outcome:?}"),
                    None => assert!(outcome.expect_err(told).starts_with("40001"), "{told}"),
                }
                one.close().await;
            }
        }
    });
}

/// The snapshot has to move past the TRUNCATE while the table is locked, before the statement has begun to read.
#[test]
fn a_statement_that_runs_again_leaves_the_one_before_it_alone() {
    with_nodes(3, |_, nodes| async move {
        let mut other = session(&nodes[0], 1);
        for table in ["written", "seen", "emptied"] {
            sql(&mut other, &format!("CREATE TABLE {table} (k bigint PRIMARY KEY, v bigint)")).await;
            sql(&mut other, &format!("INSERT INTO {table} VALUES (1, 0)")).await;
        }
        for node in &nodes {
            // Only SERIALIZABLE has to write what it would have behind the other one.
            for (level, expected) in [("READ COMMITTED", 11), ("SERIALIZABLE", 12)] {
                sql(&mut other, "UPDATE seen SET v = 1; UPDATE written SET v = 0").await;
                let mut one = session(node, 2);
                sql(&mut one, &format!("BEGIN ISOLATION LEVEL {level}")).await;
                sql(&mut one, "UPDATE written SET v = 10 + (SELECT v FROM seen)").await;
                sql(&mut other, "UPDATE seen SET v = 2").await;
                sql(&mut other, "TRUNCATE emptied").await;
                assert_eq!(sql(&mut one, "SELECT count(*) FROM emptied").await, [[0]]);
                sql(&mut one, "COMMIT").await;
                assert_eq!(sql(&mut other, "SELECT v FROM written").await, [[expected]], "{level}");
                one.close().await;
            }
        }
        other.close().await;
    });
}

/// Runs a statement that waits for another session's change of `busy`, and so has to run again.
async fn against(
    other: &mut Session,
    runtime: &Tasks,
    one: &mut Session,
    text: &str,
) -> Result<Vec<Vec<i64>>, String> {
    sql(other, "BEGIN; UPDATE busy SET v = v + 1").await;
    let commits = async {
        runtime.sleep(Duration::from_millis(100)).await;
        sql(other, "COMMIT").await;
    };
    futures_util::join!(attempt(one, text), commits).0
}

#[test]
fn a_first_statement_that_runs_again_keeps_what_came_before_it() {
    const CHANGE: &str = "UPDATE busy SET v = v + 1 WHERE v >= 0";
    with_nodes(1, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let (mut other, mut one) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, "CREATE TABLE busy (k bigint PRIMARY KEY, v bigint); INSERT INTO busy VALUES (1, 0)")
            .await;
        sql(&mut other, "CREATE TABLE aside (k bigint); CREATE SEQUENCE numbers").await;

        sql(&mut one, "BEGIN; SAVEPOINT a; SAVEPOINT b; SAVEPOINT c").await;
        against(&mut other, &runtime, &mut one, CHANGE).await.expect("it runs again");
        sql(&mut one, "ROLLBACK TO c; COMMIT").await;
        assert_eq!(sql(&mut other, "SELECT v FROM busy").await, [[1]]);

        sql(&mut one, "BEGIN; LOCK aside").await;
        against(&mut other, &runtime, &mut one, CHANGE).await.expect("it runs again");
        let refused = attempt(&mut other, "BEGIN; LOCK aside NOWAIT").await;
        assert!(refused.expect_err("it is locked").starts_with("55P03"));
        sql(&mut other, "ROLLBACK").await;
        sql(&mut one, "COMMIT").await;

        sql(&mut one, "CREATE TEMPORARY TABLE mine (k bigint)").await;
        sql(&mut one, "BEGIN; DISCARD TEMP").await;
        against(&mut other, &runtime, &mut one, CHANGE).await.expect("it runs again");
        sql(&mut one, "COMMIT").await;
        assert!(attempt(&mut one, "TABLE mine").await.expect_err("it is gone").starts_with("42P01"));

        sql(&mut one, "BEGIN; DECLARE sets CURSOR FOR SELECT setval('numbers', 100 * g) FROM generate_series(1, 1) AS g").await;
        sql(&mut one, "FETCH sets").await;
        against(&mut other, &runtime, &mut one, CHANGE).await.expect("it runs again");
        sql(&mut one, "COMMIT").await;
        assert_eq!(sql(&mut other, "SELECT nextval('numbers')").await, [[101]]);

        // A cursor cannot be moved back for it.
        sql(&mut one, "BEGIN; DECLARE counts CURSOR FOR SELECT generate_series(1, 9)").await;
        let moves = format!("DO $$ DECLARE c refcursor := 'counts'; BEGIN MOVE c; {CHANGE}; END $$");
        assert!(
            against(&mut other, &runtime, &mut one, &moves).await.expect_err("told").starts_with("40001")
        );
        one.close().await;
        other.close().await;
    });
}

/// Its error tells of what it has read, as rows would.
#[test]
fn a_first_statement_that_has_failed_has_read_all_the_same() {
    with_nodes(1, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let (mut other, mut one) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, "CREATE TABLE busy (k bigint PRIMARY KEY, v bigint); INSERT INTO busy VALUES (1, 0)")
            .await;
        for level in ["SERIALIZABLE", "REPEATABLE READ"] {
            sql(&mut other, "UPDATE busy SET v = 0").await;
            sql(&mut one, &format!("BEGIN ISOLATION LEVEL {level}; SAVEPOINT a")).await;
            assert!(
                attempt(&mut one, "SELECT 1 / v FROM busy").await.expect_err("zero").starts_with("22012")
            );
            sql(&mut one, "ROLLBACK TO a").await;
            let lost =
                against(&mut other, &runtime, &mut one, "UPDATE busy SET v = v + 1 WHERE v >= 0").await;
            assert!(lost.expect_err("it is not zero any more").starts_with("40001"), "{level}");
            sql(&mut one, "ROLLBACK").await;
        }
    });
}

#[test]
fn a_table_that_was_locked_is_not_let_go_of_in_silence() {
    with_nodes(1, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let (mut other, mut one) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut other, "CREATE TABLE mine (k bigint); CREATE TABLE theirs (k bigint)").await;
        for locks in ["BEGIN; LOCK mine", "BEGIN; DO $$ BEGIN LOCK mine; END $$"] {
            sql(&mut one, locks).await;
            sql(&mut other, "BEGIN; LOCK theirs").await;
            let closes_circle = async {
                runtime.sleep(Duration::from_millis(100)).await;
                attempt(&mut one, "TABLE theirs").await
            };
            let (first, second) =
                futures_util::join!(attempt(&mut other, "TABLE mine; COMMIT"), closes_circle);
            assert!(first.and(second).expect_err("one of them has lost its lock").starts_with("40P01"));
            sql(&mut one, "ROLLBACK").await;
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
                let mut one = session(node, 2);
                sql(&mut one, &format!("BEGIN; LOCK locked; SET TRANSACTION ISOLATION LEVEL {level}")).await;
                sql(&mut other, "UPDATE t SET v = 1").await;
                assert_eq!(sql(&mut one, "TABLE t").await, [[1]]);
                sql(&mut other, "UPDATE t SET v = 2").await;
                assert_eq!(sql(&mut one, "TABLE t").await, [[sees]], "{level}");
                let refused = attempt(&mut other, "BEGIN; LOCK locked NOWAIT").await;
                assert!(refused.expect_err("it is locked").starts_with("55P03"));
                sql(&mut other, "ROLLBACK").await;
                one.close().await;
            }
        }
    });
}

/// The first run ends in a deadlock before the COMMIT, the second one behind it.
#[test]
fn what_a_procedure_has_committed_in_its_second_run_is_not_done_in_a_third() {
    with_nodes(1, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let [mut one, mut early, mut late] = [1, 2, 3].map(|id| session(&nodes[0], id));
        sql(&mut one, "CREATE TABLE a (); CREATE TABLE b (); CREATE TABLE c (); CREATE TABLE d ()").await;
        let steps = "LOCK a; PERFORM pg_sleep(1); LOCK b; INSERT INTO paid VALUES (1); COMMIT; \
                     LOCK c; PERFORM pg_sleep(10); LOCK d;";
        sql(&mut one, "CREATE TABLE paid (v bigint)").await;
        sql(&mut one, &format!("CREATE PROCEDURE p() LANGUAGE plpgsql AS $$ BEGIN {steps} END $$")).await;
        sql(&mut early, "BEGIN; LOCK b").await;
        sql(&mut late, "BEGIN; LOCK d").await;
        let crosses = async {
            runtime.sleep(Duration::from_millis(500)).await;
            sql(&mut early, "LOCK a; COMMIT").await;
            runtime.sleep(Duration::from_secs(5)).await;
            sql(&mut late, "LOCK c; COMMIT").await;
        };
        let (lost, ()) = futures_util::join!(attempt(&mut one, "CALL p()"), crosses);
        assert_eq!(sql(&mut one, "SELECT v FROM paid").await, [[1]]);
        assert!(lost.expect_err("it cannot run again").starts_with("40P01"));
    });
}

#[test]
fn a_conflict_that_changes_an_answer_is_told_with_all_that_is_known() {
    with_nodes(2, |_, nodes| async move {
        // Statements of sessions are known at their own nodes.
        nodes[1].db().set_contacts(vec![1]);
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint, b bigint, c bigint, PRIMARY KEY (a, b))").await;
        sql(&mut other, "INSERT INTO t VALUES (1, 2, 0)").await;
        let begins = ["BEGIN", "BEGIN ISOLATION LEVEL REPEATABLE READ"];
        for (node, begin) in nodes.iter().flat_map(|node| begins.map(|begin| (node, begin))) {
            let mut one = session(node, 2);
            sql(&mut one, begin).await;
            sql(&mut one, "SELECT c FROM t WHERE a = 1 AND b = 2").await;
            sql(&mut one, "SAVEPOINT s").await;
            sql(&mut other, "UPDATE t SET c = c + 1 WHERE a = 1 AND b = 2").await;
            let lost =
                attempt(&mut one, "UPDATE t SET c = 5 WHERE a = 1 AND b = 2").await.expect_err("too late");
            let told = "40001: could not serialize access due to concurrent update; \
                        Key (a, b)=(1, 2) of table \"t\" was changed by session 1";
            assert!(lost.starts_with(told), "{lost}");
            assert!(lost.contains("whose statement was: UPDATE t SET c = c + "), "{lost}");
            if begin == "BEGIN" {
                // It rests as a whole on what has changed.
                assert!(attempt(&mut one, "ROLLBACK TO s").await.expect_err("lost").starts_with("40001"));
            }
            assert!(attempt(&mut one, "SELECT 1").await.expect_err("lost").starts_with("25P02"));
            sql(&mut one, "ROLLBACK").await;
            assert_eq!(sql(&mut one, "SELECT count(*) FROM t").await, [[1]]);
            one.close().await;
        }
        other.close().await;
    });
}

#[test]
fn a_deadlock_names_what_is_waited_for_as_far_as_the_role_may_know() {
    with_nodes(2, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint); INSERT INTO t VALUES (7, 0)").await;
        sql(&mut other, "CREATE TABLE u (); CREATE ROLE clerk; GRANT UPDATE ON t, u TO clerk").await;
        let (update, lock) = ("UPDATE t SET b = 1", "LOCK u");
        let by_number = "SELECT 1::bigint FROM pg_advisory_xact_lock(-5)";
        let by_pair = "SELECT 1::bigint FROM pg_advisory_xact_lock(1, 2)";
        // What the loser has, and what it wants; what it is told of each.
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
            for (role, (has, held), (wants, wanted)) in cases {
                let mut one = session(node, 2);
                sql(&mut one, "SET cairn.retry_conflicts = off").await;
                sql(&mut one, &format!("SET ROLE {role}")).await;
                sql(&mut one, &format!("BEGIN; {has}")).await;
                sql(&mut other, &format!("BEGIN; {wants}")).await;
                let closes_circle = async {
                    runtime.sleep(Duration::from_millis(100)).await;
                    attempt(&mut one, wants).await
                };
                let (_, lost) = futures_util::join!(sql(&mut other, has), closes_circle);
                let told = format!(
                    "40P01: deadlock detected; Process 2 waits for {wanted}; blocked by process 1.\n\
                     Process 1 waits for {held}; blocked by process 2."
                );
                assert_eq!(lost, Err(told));
                sql(&mut other, "ROLLBACK").await;
                one.close().await;
            }
        }
    });
}

/// Adds one to both rows as object mappers do, which compute the new value themselves. No statement may fail.
async fn add_one(session: &mut Session, runtime: &Tasks) {
    sql(session, "BEGIN").await;
    for a in [1, 2] {
        let seen = sql(session, &format!("SELECT b FROM t WHERE a = {a} LIMIT 21")).await;
        runtime.sleep(Duration::from_millis(1)).await;
        sql(session, &format!("UPDATE t SET b = {} WHERE a = {a}", seen[0][0] + 1)).await;
    }
    sql(session, "COMMIT").await;
}

#[test]
fn who_writes_back_what_it_has_read_waits_for_its_turn() {
    const CLIENTS: u32 = 8;
    with_nodes(5, |world, nodes| async move {
        let mut first = session(&nodes[0], 1);
        sql(&mut first, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut first, "INSERT INTO t VALUES (1, 0), (2, 0)").await;
        for (node, sum) in nodes.iter().zip([25, 50]) {
            // It shows what these reads are for.
            let mut alone = session(node, 2);
            add_one(&mut alone, &Tasks(Arc::clone(&world.executor))).await;
            alone.close().await;
            let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel();
            for id in 0..CLIENTS {
                let (mut client, sender) = (session(node, 10 + id), sender.clone());
                let runtime = Tasks(Arc::clone(&world.executor));
                let task = async move {
                    for _ in 0..3 {
                        add_one(&mut client, &runtime).await;
                    }
                    client.close().await;
                    let _ = sender.send(());
                };
                Tasks(Arc::clone(&world.executor)).spawn("client", Box::pin(task));
            }
            for _ in 0..CLIENTS {
                ended.recv().await.expect("all clients end");
            }
            assert_eq!(sql(&mut first, "SELECT b FROM t ORDER BY a").await, [[sum], [sum]]);
        }
        first.close().await;
    });
}

#[test]
fn what_a_procedure_has_committed_is_not_done_again_after_a_conflict() {
    with_nodes(3, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let mut other = session(&nodes[0], 1);
        sql(&mut other, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint)").await;
        sql(&mut other, "CREATE TABLE log (b bigint)").await;
        sql(&mut other, "INSERT INTO t VALUES (1, 0), (2, 0)").await;
        let steps = "INSERT INTO log VALUES (1); COMMIT; \
                     INSERT INTO log SELECT b FROM t WHERE a = 2; UPDATE t SET b = b + 1 WHERE a = 1;";
        sql(&mut other, &format!("CREATE PROCEDURE p() LANGUAGE plpgsql AS $$ BEGIN {steps} END $$")).await;
        sql(&mut other, "BEGIN").await;
        sql(&mut other, "UPDATE t SET b = 5").await;
        let mut one = session(&nodes[0], 2);
        let (sender, ended) = tokio::sync::oneshot::channel();
        let task = async move {
            let outcome = attempt(&mut one, "CALL p()").await;
            one.close().await;
            let _ = sender.send(outcome);
        };
        runtime.spawn("caller", Box::pin(task));
        runtime.sleep(Duration::from_millis(20)).await;
        sql(&mut other, "COMMIT").await;
        let lost = ended.await.expect("it ends").expect_err("what it has read was changed");
        assert!(lost.starts_with("40001"), "{lost}");
        assert_eq!(sql(&mut other, "SELECT b FROM log").await, [[1]]);
        other.close().await;
    });
}

#[test]
fn a_row_that_keeps_its_key_is_left_to_who_refers_to_it() {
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
            let mut one = session(node, 2);
            let upsert = format!("INSERT INTO {table} (a, b) VALUES (1, 2) ON CONFLICT (a) DO UPDATE");
            let changes = [
                (format!("{upsert} SET b = excluded.b"), true),
                (format!("UPDATE {table} SET b = 3 WHERE a = 1"), true),
                (format!("{upsert} SET a = 2"), false),
                (format!("UPDATE {table} SET a = 2 WHERE a = 1"), false),
                (format!("DELETE FROM {table} WHERE a = 1"), false),
            ];
            for (change, leaves_key) in changes {
                sql(&mut one, "BEGIN").await;
                sql(&mut one, &change).await;
                let refer = format!("SELECT a FROM {table} WHERE a = 1 FOR KEY SHARE NOWAIT");
                let referred = attempt(&mut other, &refer).await;
                assert_eq!(referred.is_ok(), leaves_key, "{change}: {referred:?}");
                sql(&mut one, "ROLLBACK").await;
            }
            one.close().await;
        }
        // What is generated may be a key, too.
        let made = "CREATE TABLE made (a bigint PRIMARY KEY, b bigint, c bigint UNIQUE GENERATED ALWAYS AS (b) STORED)";
        sql(&mut other, made).await;
        sql(&mut other, "INSERT INTO made VALUES (1, 1)").await;
        let mut one = session(&nodes[0], 2);
        for change in [
            "UPDATE made SET b = 2 WHERE a = 1",
            "INSERT INTO made VALUES (1, 2) ON CONFLICT (a) DO UPDATE SET b = excluded.b",
        ] {
            sql(&mut one, "BEGIN").await;
            sql(&mut one, change).await;
            let referred = attempt(&mut other, "SELECT a FROM made WHERE a = 1 FOR KEY SHARE NOWAIT").await;
            assert!(referred.is_err(), "{change}");
            sql(&mut one, "ROLLBACK").await;
        }
        one.close().await;
        other.close().await;
    });
}

#[test]
fn nobody_waits_behind_what_is_done_concurrently() {
    with_nodes(5, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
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
                let outcome = attempt(&mut changing, change).await;
                changing.close().await;
                let _ = sender.send(outcome);
            };
            runtime.spawn("change", Box::pin(task));
            for _ in 0..50 {
                runtime.sleep(Duration::from_millis(7)).await;
                let start = clock.monotonic_nanos();
                sql(&mut writer, "UPDATE p SET b = b + 1 WHERE a = 1").await;
                let waited = Duration::from_nanos(clock.monotonic_nanos() - start);
                assert!(waited < Duration::from_millis(30), "{change} was waited for, {waited:?}");
                assert_eq!(sql(&mut writer, "SELECT count(*) FROM pg_locks WHERE NOT granted").await, [[0]]);
            }
            assert_eq!(
                sql(&mut writer, "SELECT unnest(pg_blocking_pids(3))::bigint").await,
                [[1]],
                "{change}"
            );
            assert!(ended.try_recv().is_err(), "{change} waits for who reads");
            sql(&mut reader, "COMMIT").await;
            ended.await.expect("it ends").expect(change);
        }
        assert_eq!(sql(&mut writer, "SELECT b FROM p").await, [[200]]);
        writer.close().await;
        reader.close().await;
    });
}

#[test]
fn what_is_done_concurrently_gives_up_at_its_timeout_and_in_a_circle() {
    with_nodes(5, |world, nodes| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
        let (mut reader, mut changer) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut reader, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint); CREATE INDEX i ON t (b)").await;
        sql(&mut reader, "BEGIN; SELECT b FROM t").await;
        sql(&mut changer, "SET lock_timeout = '300ms'").await;
        let drop = "DROP INDEX CONCURRENTLY i";
        assert!(attempt(&mut changer, drop).await.expect_err("it is in use").starts_with("55P03"));
        sql(&mut changer, "RESET lock_timeout; SELECT 1::bigint FROM pg_advisory_lock(5)").await;
        let changes = async {
            let outcome = attempt(&mut changer, drop).await;
            changer.close().await;
            outcome
        };
        let locks = async {
            runtime.sleep(Duration::from_millis(100)).await;
            sql(&mut reader, "SELECT 1::bigint FROM pg_advisory_xact_lock(5); COMMIT").await
        };
        let (changed, _) = futures_util::join!(changes, locks);
        assert!(changed.expect_err("each waits for the other").starts_with("40P01"));
    });
}

#[test]
fn a_deferrable_reader_waits_for_the_writer_that_it_would_make_fail() {
    with_nodes(5, |world, [node, _]| async move {
        let runtime = Tasks(Arc::clone(&world.executor));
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
            // Who begins later is not waited for.
            sql(&mut other, "BEGIN; SELECT b FROM t WHERE a = 2").await;
            sql(&mut slow, "COMMIT AND CHAIN; SELECT b FROM t").await;
        };
        assert_eq!(futures_util::join!(reads, writes).0, [[-11], [20]]);
    });
}

/// Changes rows until it is told to stop.
async fn change_rows(node: Arc<SqlNode>, number: u32, rng: Seeded, runtime: Tasks, stops: Arc<AtomicBool>) {
    let mut session = session(&node, 10 + number);
    while !stops.load(Ordering::SeqCst) {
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
fn an_index_is_filled_while_its_table_changes() {
    for seed in 0..4 {
        with_nodes(seed, move |world, nodes| async move {
            let mut client = session(&nodes[0], 1);
            sql(&mut client, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint, c bigint)").await;
            sql(&mut client, "INSERT INTO t SELECT g, g % 40, g * 1000 FROM generate_series(1, 2500) g")
                .await;
            let stops = Arc::new(AtomicBool::new(false));
            let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel::<()>();
            for number in 0..3 {
                let (node, sender, stops) =
                    (nodes[number as usize % 2].clone(), sender.clone(), stops.clone());
                let (rng, runtime) = (Seeded::new(seed * 10 + number), Tasks(Arc::clone(&world.executor)));
                let task = async move {
                    change_rows(node, number as u32, rng, runtime, stops).await;
                    drop(sender);
                };
                Tasks(Arc::clone(&world.executor)).spawn("writer", Box::pin(task));
            }
            drop(sender);
            sql(&mut client, "CREATE INDEX CONCURRENTLY ON t (b)").await;
            sql(&mut client, "CREATE UNIQUE INDEX CONCURRENTLY ON t (c)").await;
            sql(&mut client, "REINDEX TABLE CONCURRENTLY t").await;
            stops.store(true, Ordering::SeqCst);
            assert!(ended.recv().await.is_none());
            let taken = attempt(&mut client, "CREATE UNIQUE INDEX CONCURRENTLY again ON t (b)").await;
            let taken = taken.expect_err("there are fewer values than rows");
            assert!(
                taken.starts_with("23505: could not create unique index \"again\"; Key (b)=("),
                "{taken}"
            );
            let invalid = "SELECT count(*) FROM pg_index WHERE NOT indisvalid";
            assert_eq!(sql(&mut client, invalid).await, [[1]], "as in PostgreSQL it stays, and is not used");
            sql(&mut client, "DROP INDEX again").await;
            let checked = check_tables(&**nodes[0].db().store().engine(), &|_| Ok(false), &mut |problem| {
                panic!("{problem}")
            });
            let checked = checked.expect("reads");
            let table = checked.iter().find(|table| table.name == "t").expect("it is there");
            assert!(table.rows > 1_000 && table.entries == 2 * table.rows, "{table:?}");
            client.close().await;
        });
    }
}

#[test]
fn a_unique_index_that_is_filled_has_one_row_for_each_key() {
    with_nodes(6, |_, nodes| async move {
        let (mut client, mut other) = (session(&nodes[0], 1), session(&nodes[0], 2));
        sql(&mut client, "CREATE TABLE t (a bigint PRIMARY KEY, b bigint NOT NULL)").await;
        sql(&mut client, "INSERT INTO t VALUES (1, 1), (2, 1), (3, 2)").await;
        let refused = attempt(&mut client, "CREATE UNIQUE INDEX CONCURRENTLY u ON t (b)").await;
        let refused = refused.expect_err("two rows have the same key");
        assert!(
            refused.starts_with("23505: could not create unique index \"u\"; Key (b)=(1) is"),
            "{refused}"
        );
        // It stays, without entries of the rows from before. Others have theirs, whatever becomes of those.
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
            let error = attempt(&mut client, change).await.err().unwrap_or_default();
            assert!(error.starts_with(state) && error.is_empty() == state.is_empty(), "{change}: {error}");
        }
        // The new index lacks rows that were deleted after the snapshot, so the snapshot must not use it.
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

/// INSERT … ON CONFLICT DO NOTHING has nothing to wait for where the row stays, whoever has it.
#[test]
fn a_row_that_stays_is_in_the_way_at_once() {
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
                let inserted = attempt(&mut other, insert).await;
                match waits {
                    true => assert!(inserted.expect_err("it waits").starts_with("55P03"), "{held}"),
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

/// A gateway is not told of its own changes of the schema, and this one it has given up.
#[test]
fn a_schema_change_that_arrives_after_it_was_given_up_is_seen_where_it_came_from() {
    let arrived = Arc::new(AtomicBool::new(false));
    for seed in 0..4 {
        let arrived = Arc::clone(&arrived);
        with_nodes(seed, move |world, [near, far]| async move {
            let runtime = Tasks(Arc::clone(&world.executor));
            let (mut changer, mut older) = (session(&far, 1), session(&far, 2));
            sql(&mut changer, "CREATE TABLE t (a bigint PRIMARY KEY); INSERT INTO t VALUES (1)").await;
            // While this one is open, only the end of the other one tells the leaseholder that it is over.
            sql(&mut older, "CREATE TABLE other ()").await;
            sql(&mut older, "BEGIN; LOCK other").await;
            sql(&mut changer, "BEGIN; ALTER TABLE t ADD b bigint DEFAULT 7").await;
            world.line.set_fates(&[Fate::Held]);
            world.line.set_always(Some(Fate::Lost));
            let (cancel, mut rows) = (changer.cancel_token(), Rows::default());
            let cancels = async {
                runtime.sleep(Duration::from_millis(10)).await;
                cancel.cancel();
            };
            let (outcome, ()) = futures_util::join!(changer.simple_query("COMMIT", &mut rows), cancels);
            assert_eq!(outcome.err().map(|error| error.state()), Some(SqlState::COMPLETION_UNKNOWN));
            runtime.sleep(Duration::from_millis(10)).await;
            world.line.set_always(None);
            let arrives = async {
                // The end of its session is sent again after 5 ms: before that, with it, and behind it.
                runtime.sleep(Duration::from_millis(1 + 2 * seed)).await;
                world.line.deliver();
            };
            futures_util::join!(sql(&mut changer, "SELECT * FROM t"), arrives);
            runtime.sleep(Duration::from_secs(1)).await;
            let committed = sql(&mut session(&near, 1), "SELECT * FROM t").await;
            arrived.fetch_or(committed == [[1, 7]], Ordering::SeqCst);
            assert_eq!(sql(&mut changer, "SELECT * FROM t").await, committed, "seed {seed}");
        });
    }
    assert!(arrived.load(Ordering::SeqCst));
}

#[test]
fn a_statement_of_execute_keeps_its_parameters_where_another_node_has_changed_its_table() {
    with_nodes(1, |world, [near, far]| async move {
        let (mut caller, mut changer) = (session(&far, 1), session(&near, 1));
        sql(&mut caller, "CREATE TABLE t (a bigint PRIMARY KEY); INSERT INTO t VALUES (1)").await;
        let body = "DECLARE n bigint; BEGIN PERFORM pg_sleep(1); EXECUTE 'SELECT a + length($1) FROM t' INTO n USING 'abc'::text; RETURN n; END";
        sql(&mut caller, &format!("CREATE FUNCTION f() RETURNS bigint LANGUAGE plpgsql AS $${body}$$")).await;
        let changes = async {
            Tasks(Arc::clone(&world.executor)).sleep(Duration::from_millis(500)).await;
            sql(&mut changer, "ALTER TABLE t ADD b int").await;
        };
        assert_eq!(futures_util::join!(sql(&mut caller, "SELECT f()"), changes).0, [[4]]);
    });
}

#[test]
fn concurrent_sessions_take_consecutive_sequence_values() {
    with_nodes(1, |_, [near, far]| async move {
        let mut other = session(&near, 1);
        sql(&mut other, "CREATE SEQUENCE alone; CREATE SEQUENCE shared; CREATE SEQUENCE few MAXVALUE 30000")
            .await;
        for (sequence, sessions) in [("alone", 1), ("shared", 8), ("few", 8)] {
            let next = format!("SELECT nextval('{sequence}')");
            let (far, next) = (&far, &next);
            let draws = (1..=sessions).map(|id| async move {
                let (mut own, mut values) = (session(far, id), Vec::new());
                for _ in 0..400 / sessions {
                    values.push(sql(&mut own, next).await[0][0]);
                }
                values
            });
            let mut values = futures_util::future::join_all(draws).await.concat();
            values.sort_unstable();
            assert_eq!(values, (1..=400).collect::<Vec<i64>>(), "{sequence}");
            let behind = sql(&mut other, next).await[0][0];
            assert_eq!(behind, 401, "{sequence}");
        }
    });
}
