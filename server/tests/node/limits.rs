//! The memory budget, and interruption of statements that compute without yielding.

use std::fs::{create_dir_all, read_to_string, write};
use std::time::Duration;

use cairn_server::node::memory::lowest_cgroup_limit;
use futures_util::future::join_all;
use tokio_postgres::Client;

use crate::connect;
use crate::process::Node;

const SUCCESS: &str = "00000";

/// Returns the SQLSTATE of a statement. The time limit is generous, for busy machines.
async fn state_of(client: &Client, sql: &str) -> String {
    match tokio::time::timeout(Duration::from_secs(20), client.batch_execute(sql)).await {
        Ok(Ok(())) => SUCCESS.to_owned(),
        Ok(Err(error)) => error.code().unwrap_or_else(|| panic!("{sql}: {error:?}")).code().to_owned(),
        Err(_) => panic!("still running: {sql}"),
    }
}

async fn assert_each_fails(client: &Client, path: &str, state: &str) {
    for sql in read_to_string(path).unwrap().lines().filter(|line| !line.starts_with("--")) {
        assert_eq!(state_of(client, sql).await, state, "{sql}");
    }
}

#[tokio::test]
async fn a_statement_over_the_memory_budget_fails_and_frees_its_memory() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &["--max-sql-memory", "64MiB"]);
    let client = connect(&node).await;
    client.batch_execute("SET work_mem = '100GB'").await.unwrap();
    assert_each_fails(&client, "tests/node/limits_memory.sql", "53200").await;
    // The plan cache must not fill the budget with folded constants.
    for n in 0..40 {
        client.prepare(&format!("SELECT repeat('x', 3000000) AS c{n}")).await.unwrap();
    }
    assert_eq!(state_of(&client, "SELECT length(repeat('x', 10000000))").await, SUCCESS);
    assert!(node.memory_peak_kb() < 768 << 10, "{} KiB", node.memory_peak_kb());
    node.stop();
}

#[tokio::test]
async fn sessions_share_the_memory_budget() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &["--max-sql-memory", "64MiB"]);
    let clients = join_all((0..8).map(|_| connect(&node))).await;
    let mut failures = Vec::new();
    // Each session tries to keep 20 MB.
    for client in &clients {
        for n in 0..100 {
            let state = state_of(client, &format!("PREPARE p{n} AS SELECT '{}'", "x".repeat(70_000))).await;
            if state != SUCCESS {
                failures.push(state);
                break;
            }
        }
    }
    assert!(
        (1..8).contains(&failures.len()) && failures.iter().all(|state| state == "53200"),
        "{failures:?}"
    );
    let (admin, large) = (connect(&node).await, "SELECT length(repeat('x', 10000000))");
    assert_eq!(state_of(&admin, "SELECT pid FROM pg_stat_activity").await, SUCCESS);
    assert_eq!(state_of(&admin, large).await, "53200");
    for client in clients.iter().rev() {
        assert_eq!(state_of(client, "DEALLOCATE ALL").await, SUCCESS);
    }
    assert_eq!(state_of(&admin, large).await, SUCCESS);
    node.stop();
}

#[tokio::test]
#[ignore = "long"]
async fn statement_timeout_counts_across_transaction_retries() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let (client, other) = (connect(&node).await, connect(&node).await);
    client.batch_execute("CREATE TABLE t AS SELECT 1 v; SET statement_timeout = '1s'").await.unwrap();
    // Each attempt of the UPDATE is shorter than the timeout, and the first one loses a conflict.
    other.batch_execute("BEGIN; UPDATE t SET v = 2").await.unwrap();
    let sql = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM t; UPDATE t SET v = 3 FROM pg_sleep(0.7)";
    let commit = async {
        let has_read = "SELECT FROM pg_locks WHERE relation = 't'::regclass \
                        AND mode = 'RowExclusiveLock' AND pid <> pg_backend_pid()";
        while other.query(has_read, &[]).await.unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        other.batch_execute("COMMIT").await.unwrap();
        std::future::pending().await
    };
    let state = tokio::select! { state = state_of(&client, sql) => state, never = commit => never };
    assert_eq!(state, "57014");
    node.stop();
}

#[tokio::test]
#[ignore = "long"]
async fn transaction_timeout_ends_the_session() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let set = "SET transaction_timeout = '1s'";
    for sql in [
        "SELECT pg_sleep(60)",
        "DO 'BEGIN LOOP END LOOP; END'",
        "DO 'BEGIN LOOP END LOOP; EXCEPTION WHEN query_canceled OR others THEN END'",
        "DO 'BEGIN PERFORM pg_sleep(60); EXCEPTION WHEN query_canceled THEN END'",
        // The statement timeout is the shorter setting, but would expire later.
        "SET statement_timeout = 900; SELECT pg_sleep(0.5); SELECT pg_sleep(60)",
    ] {
        let client = connect(&node).await;
        client.batch_execute(set).await.unwrap();
        assert_eq!(state_of(&client, sql).await, "25P04", "{sql}");
    }

    // Each transaction has its own limit, which includes the time between statements.
    let (client, other) = (connect(&node).await, connect(&node).await);
    client.batch_execute("CREATE TABLE t ()").await.unwrap();
    client.batch_execute(set).await.unwrap();
    for _ in 0..6 {
        assert_eq!(state_of(&client, "SELECT pg_sleep(0.2)").await, SUCCESS);
    }
    assert_eq!(state_of(&client, "BEGIN; LOCK t").await, SUCCESS);
    assert_eq!(state_of(&other, "BEGIN; LOCK t").await, SUCCESS);
    assert!(client.batch_execute("COMMIT").await.is_err());
    node.stop();
}

#[tokio::test]
async fn timeout_cancel_and_terminate_interrupt_functions() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let (client, admin) = (connect(&node).await, connect(&node).await);
    let setup = "CREATE EXTENSION pgcrypto; CREATE TABLE numbers AS SELECT generate_series(1, 60010) n";
    client.batch_execute(setup).await.unwrap();
    let pid: i32 = client.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
    client.batch_execute("SET statement_timeout = 200").await.unwrap();
    assert_each_fails(&client, "tests/node/limits_time.sql", "57014").await;
    client.batch_execute("RESET statement_timeout").await.unwrap();
    for (function, expected) in [("pg_cancel_backend", "57014"), ("pg_terminate_backend", "57P01")] {
        let signal = async {
            let sql = format!(
                "SELECT {function}(pid) FROM pg_stat_activity WHERE pid = {pid} AND state = 'active'"
            );
            while admin.query(&sql, &[]).await.unwrap().is_empty() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let slow = state_of(&client, "SELECT translate(repeat('a', 1000000), repeat('b', 1000000), '')");
        assert_eq!(tokio::join!(slow, signal).0, expected);
    }
    node.stop();
}

#[tokio::test]
async fn a_session_that_signals_itself_does_not_complete_the_statement() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    client.batch_execute("CREATE TABLE t (is_signaled bool)").await.unwrap();
    for (function, expected) in [("pg_cancel_backend", "57014"), ("pg_terminate_backend", "57P01")] {
        let select = format!("SELECT {function}(pg_backend_pid())");
        for sql in [format!("INSERT INTO t {select}"), select] {
            assert_eq!(state_of(&connect(&node).await, &sql).await, expected, "{sql}");
        }
    }
    assert!(client.query("TABLE t", &[]).await.unwrap().is_empty());
    node.stop();
}

/// A string is refused only where its collation can be interrupted, so this needs no timing.
#[tokio::test]
async fn operators_and_keys_can_stop_within_a_collated_string() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    let setup = "CREATE COLLATION c (provider = icu, locale = 'und-u-kn', deterministic = false);
        CREATE TABLE t AS SELECT (repeat('7', 9000000) || g) COLLATE c AS v FROM generate_series(1, 2) g;
        CREATE TABLE keyed (a text COLLATE c PRIMARY KEY, b text COLLATE c UNIQUE);
        CREATE TABLE child (a text COLLATE c REFERENCES keyed);
        CREATE TABLE parted (a text COLLATE c) PARTITION BY RANGE (a); SET enable_seqscan = off";
    client.batch_execute(setup).await.unwrap();
    for sql in [
        "SELECT FROM t WHERE v < 'a'",
        "SELECT FROM t ORDER BY v",
        "SELECT FROM t GROUP BY v",
        "SELECT count(DISTINCT v) FROM t",
        "TABLE t INTERSECT TABLE t",
        "SELECT FROM t JOIN t u USING (v)",
        "SELECT 'a' NOT IN (TABLE t)",
        "SELECT FROM keyed WHERE a = repeat('7', 9000000)",
        "SELECT FROM keyed WHERE b > repeat('7', 9000000)",
        "INSERT INTO keyed SELECT v FROM t",
        "INSERT INTO keyed SELECT right(v, 1), v FROM t",
        "INSERT INTO child TABLE t",
        "INSERT INTO parted TABLE t",
    ] {
        let error = client.batch_execute(sql).await.expect_err(sql);
        assert_eq!(error.as_db_error().unwrap().message(), "string cannot be collated", "{sql}");
    }
}

#[test]
fn the_lowest_cgroup_limit_applies() {
    let mount = tempfile::tempdir().unwrap();
    assert_eq!(lowest_cgroup_limit("0::/a/b\n", mount.path()), None);
    for (file, limit) in [
        ("memory.max", "3000\n"),
        ("a/memory.max", "2000\n"),
        ("a/b/memory.max", "max\n"),
        ("memory/memory.limit_in_bytes", "1000\n"),
    ] {
        let path = mount.path().join(file);
        create_dir_all(path.parent().unwrap()).unwrap();
        write(path, limit).unwrap();
    }
    assert_eq!(lowest_cgroup_limit("0::/a/b\n", mount.path()), Some(2000));
    assert_eq!(lowest_cgroup_limit("5:cpu:/a\n4:memory:/docker/x\n", mount.path()), Some(1000));
}
