//! The log entries of sessions, and the cluster settings that control them.

use serde_json::Value;

use super::*;

/// Returns one field of all entries with this message.
fn logged(node: &Node, message: &str, field: &str) -> Vec<Value> {
    let log = complete_log(node);
    let lines = log.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let entries = lines.map(|line| serde_json::from_str::<Value>(line).expect("each line is JSON"));
    entries.filter(|entry| entry["message"] == message).map(|entry| entry[field].clone()).collect()
}

#[tokio::test]
async fn settings_select_what_is_logged_and_only_superusers_change_them() {
    let root = tempfile::tempdir().unwrap();
    let (node, _) = start(&root.path().join("n1"), &[], &[]);
    let admin = node.connect().await;
    execute(
        &admin,
        &[
            "SET log_statement = none; CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app",
            "ALTER SYSTEM SET log_connections = on",
            "ALTER SYSTEM SET log_disconnections = on",
        ],
    )
    .await;
    let app = connect_as(&node, "user=app").await.unwrap();
    assert_eq!(logged(&node, "connection authorized", "user"), ["app"]);

    for name in ["log_statement", "log_lock_waits", "log_min_duration_statement", "cairn.trace_sample_rate"] {
        for change in ["SET", "ALTER ROLE app SET", "ALTER SYSTEM SET"] {
            assert_eq!(query(&app, &format!("{change} {name} = 0")).await, "42501", "{change} {name}");
        }
    }
    assert!(connect_as(&node, "user=app options=-clog_connections=off").await.is_err());
    assert!(connect_as(&node, "user=nobody").await.is_err());
    assert_eq!(logged(&node, "rejected a client", "sqlstate"), ["55P02", "28000"]);

    execute(&admin, &["ALTER SYSTEM SET log_statement = ddl", "GRANT pg_read_all_stats TO app"]).await;
    execute(&app, &["SHOW JOBS", "SHOW SCHEDULES"]).await;
    let nested = "DO $$ BEGIN EXECUTE 'CREATE INDEX ON t (a)'; END $$";
    execute(&app, &["RESET ALL", "SELECT 1; CREATE TABLE t (a int)", "INSERT INTO t VALUES (1)", nested])
        .await;
    execute(&admin, &["ALTER SYSTEM SET log_statement = mod"]).await;
    let with = "WITH d AS (DELETE FROM t RETURNING a) SELECT count(*) FROM d";
    app.execute(with, &[]).await.unwrap();
    execute(&app, &["SELECT * FROM t", "INSERT INTO t VALUES (2)"]).await;
    assert_eq!(
        logged(&node, "statement started", "statement"),
        ["CREATE TABLE t (a int)", "CREATE INDEX ON t (a)", with, "INSERT INTO t VALUES (2)"]
    );

    execute(&admin, &["ALTER SYSTEM SET log_min_duration_statement = '1h'", "SELECT pg_sleep(0.03)"]).await;
    execute(&admin, &["ALTER SYSTEM SET log_min_duration_statement = 10", "SELECT pg_sleep(0.02)"]).await;
    assert_eq!(logged(&node, "slow statement finished", "statement"), ["SELECT pg_sleep(0.02)"]);

    assert_eq!(query(&app, "SELEC\n1").await, "42601");
    assert!(app.execute("SELECT 1 / $1", &[&0_i32]).await.is_err());
    assert!(app.prepare("SELECT missing").await.is_err());
    assert_eq!(logged(&node, "reported an error", "sqlstate")[12..], ["42601", "22012", "42703"]);
    assert_eq!(
        logged(&node, "reported an error", "statement")[12..],
        ["SELEC\n1", "SELECT 1 / $1", "SELECT missing"]
    );
    drop(app);
    wait_until("the session ends", async || logged(&node, "session ended", "user") == ["app"]).await;
}

#[tokio::test]
async fn credentials_are_not_logged() {
    let root = tempfile::tempdir().unwrap();
    let (node, _) = start(&root.path().join("n1"), &[], &[]);
    let admin = node.connect().await;
    execute(&admin, &["SET log_statement = 'all'; SET log_min_duration_statement = 0"]).await;
    let padded = format!("SELECT 1;{} ALTER ROLE ann PASSWORD hunter2", " ".repeat(20_000));
    for sql in [
        "CREATE ROLE ann PASSWORD 'hunter2'",
        "alter user ann with encrypted password E'it\\'s hunter2' /* was hunter2 */ login",
        "ALTER ROLE nobody PASSWORD $x$hunter2$x$",
        "ALTER ROLE ann PASSWORD hunter2",
        "ALTER ROLE ann PASSWORD \"hunter2\"",
        "ALTER ROLE ann PASSWORD 'hunter2",
        "ALTER ROLE ann PASWORD 'hunter2'",
        "DO $$ BEGIN EXECUTE format('ALTER ROLE nobody PASSWORD %L', 'hunter2'); END $$",
        "BACKUP INTO 'nosuch://key:hunter2@bucket'",
        "RESTORE FROM nosuch://key:hunter2@bucket",
        "SELECT 's3://bucket?key=hunter2'::int",
        &padded,
    ] {
        let _ = admin.batch_execute(sql).await;
        let _ = admin.execute(sql, &[]).await;
        assert!(!complete_log(&node).contains("hunter2"), "{sql}");
    }
    assert_eq!(logged(&node, "statement started", "statement")[1], "CREATE ROLE ann PASSWORD ***");
}

#[tokio::test]
async fn open_session_on_another_node_follows_alter_system_and_logs_its_lock_wait() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let (second, _) = start(&root.path().join("n2"), &[first.rpc_port], &[]);
    let holder = first.connect().await;
    let waiter = connect_as(&second, "user=postgres options=-cwork_mem=64MB").await.unwrap();
    execute(&waiter, &["SET lock_timeout = 0", "BEGIN; SET deadlock_timeout = '1h'; ROLLBACK"]).await;
    for change in ["work_mem = '2MB'", "lock_timeout = '1h'", "deadlock_timeout = 50", "log_lock_waits = on"]
    {
        execute(&holder, &[&format!("ALTER SYSTEM SET {change}")]).await;
    }
    wait_until("the setting arrives", async || query(&waiter, "SHOW log_lock_waits").await == "on").await;
    let show = "SHOW work_mem; SHOW lock_timeout; SHOW deadlock_timeout";
    assert_eq!(query(&waiter, show).await, "64MB\n0\n50ms", "startup options and SET take precedence");
    assert_eq!(query(&waiter, "RESET lock_timeout; SHOW lock_timeout").await, "1h");
    execute(&holder, &["ALTER SYSTEM RESET lock_timeout"]).await;
    wait_until("the default returns", async || query(&waiter, "SHOW lock_timeout").await == "0").await;

    execute(&holder, &["CREATE TABLE t (a int PRIMARY KEY); INSERT INTO t VALUES (7)"]).await;
    execute(&waiter, &["SELECT * FROM t"]).await;
    let pid = query(&holder, "BEGIN; DELETE FROM t; SELECT pg_backend_pid()").await;
    let release = async {
        let entries = |field| logged(&second, "still waiting for a lock", field);
        wait_until("the wait is logged", async || !entries("pid").is_empty()).await;
        assert_eq!(entries("blocked_by"), [format!("[{pid}]")]);
        assert_eq!(entries("object"), ["key (a)=(7) of table \"t\""]);
        assert_eq!(metric(http, "cairn_lock_waiters"), Some(1.0));
        execute(&holder, &["ROLLBACK"]).await;
    };
    tokio::join!(execute(&waiter, &["DELETE FROM t WHERE a = 7"]), release);
    assert_eq!(logged(&second, "lock wait ended", "pid").len(), 1);
    assert_eq!(metric(http, "cairn_lock_waiters"), Some(0.0));
    assert!(metric(http, "cairn_lock_wait_seconds_total") > Some(0.0));
}
