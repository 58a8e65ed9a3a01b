//! The counters of the `pg_stat_*` views.

use super::*;

#[tokio::test]
async fn scans_and_transactions_are_counted() {
    let root = tempfile::tempdir().unwrap();
    let (first, _) = start(&root.path().join("n1"), &[], &[]);
    let admin = first.connect().await;
    execute(&admin, &["CREATE DATABASE shop"]).await;
    let client = connect_as(&first, "user=postgres dbname=shop").await.unwrap();
    execute(&client, &[
        "CREATE TABLE t (a int PRIMARY KEY, b int, c int, d int); CREATE INDEX used ON t (b); CREATE INDEX unused ON t (c)",
        // Enough rows for a parallel scan.
        "INSERT INTO t SELECT g, g / 3, g, g FROM generate_series(1, 12000) g",
        "SELECT * FROM t WHERE d % 2 = 0",
        "SELECT * FROM t WHERE a = 1",
        "SELECT * FROM t WHERE a = -1",
        "SELECT * FROM t WHERE b = 5",
        "UPDATE t SET d = 0 WHERE a = 2",
        "BEGIN; DELETE FROM t WHERE a = 3; ROLLBACK",
    ]).await;
    let database = async |columns: &str| {
        query(&admin, &format!("SELECT {columns} FROM pg_stat_database WHERE datname = 'shop'")).await
    };
    assert_eq!(database("xact_commit, xact_rollback, sessions, temp_files").await, "7|1|1|0");
    assert_eq!(
        database("tup_returned, tup_fetched, tup_inserted, tup_updated, tup_deleted").await,
        "12006|6|12000|1|0"
    );
    let tables = "SELECT seq_scan, seq_tup_read, idx_scan, idx_tup_fetch FROM pg_stat_user_tables";
    assert_eq!(query(&client, tables).await, "1|12000|5|6");
    let indexes = "SELECT indexrelname, idx_scan, idx_tup_read FROM pg_stat_user_indexes ORDER BY 1";
    assert_eq!(query(&client, indexes).await, "t_pkey|4|3\nunused|0|0\nused|1|3");

    execute(
        &client,
        &[
            "BEGIN; SET LOCAL work_mem = 64",
            "DECLARE c CURSOR FOR SELECT g FROM generate_series(1, 20000) g ORDER BY -g; FETCH c",
        ],
    )
    .await;
    assert_eq!(query(&admin, "SELECT sum(size) > 0 FROM pg_ls_tmpdir()").await, "t");
    execute(&client, &["COMMIT"]).await;
    assert_eq!(database("temp_files > 0, temp_bytes > 0, idle_in_transaction_time > 0").await, "t|t|t");

    // The counters of tables add up over the nodes.
    execute(&admin, &["ALTER SYSTEM SET autovacuum_naptime = 1"]).await;
    let (second, _) = start(&root.path().join("n2"), &[first.rpc_port], &[]);
    let remote = connect_as(&second, "user=postgres dbname=shop").await.unwrap();
    execute(&remote, &["SELECT * FROM t WHERE a = 1"]).await;
    for client in [&client, &remote] {
        wait_until("the counters are exchanged", async || query(client, tables).await == "1|12000|6|7").await;
    }
}

#[tokio::test]
async fn files_of_the_node_are_shown_only_to_monitoring_roles() {
    let root = tempfile::tempdir().unwrap();
    let (node, _) = start(&root.path().join("n1"), &[], &[]);
    execute(&node.connect().await, &["CREATE ROLE app LOGIN; CREATE ROLE monitor LOGIN IN ROLE pg_monitor"])
        .await;
    for (user, directory, files) in
        [("user=app", "", "42501"), ("user=monitor", node.store.to_str().unwrap(), "0")]
    {
        let client = connect_as(&node, user).await.unwrap();
        assert_eq!(query(&client, "SHOW data_directory").await, directory);
        assert_eq!(query(&client, "SELECT count(*) FROM pg_ls_tmpdir()").await, files);
    }
}
