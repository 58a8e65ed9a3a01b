//! Behavior while a node's free disk space is below its reserve.

use super::*;

#[tokio::test]
async fn full_node_stops_writes_on_all_nodes_but_not_reads_or_drops() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let client = first.connect().await;
    execute(&client, &[
        "CREATE TABLE t (a int PRIMARY KEY, b int); INSERT INTO t VALUES (1, 1); CREATE TABLE old AS TABLE t",
        "CREATE DATABASE other",
        "CREATE ROLE app LOGIN",
    ]).await;
    let before = format!("SELECT a FROM old AS OF SYSTEM TIME '{}'", query(&client, "SELECT now()").await);

    let (mut full, _) = start(&root.path().join("n2"), &[first.rpc_port], &["--disk-reserve=100000000GiB"]);
    wait_until("writes are refused", async || metric(http, "cairn_writes_refused") == Some(1.0)).await;
    for client in [&client, &full.connect().await] {
        for sql in [
            "INSERT INTO t VALUES (2, 2)",
            "INSERT INTO t SELECT g, g FROM generate_series(2, 5000) g",
            "UPDATE t SET b = 2",
            "DELETE FROM t",
            "CREATE INDEX ON t (b)",
            "CREATE TABLE copy AS TABLE t",
            "SELECT lo_from_bytea(0, 'x')",
        ] {
            assert_eq!(query(client, sql).await, "53100", "{sql}");
        }
        assert_eq!(query(client, "TABLE t").await, "1|1");
    }
    assert_eq!(get(http, "/ready").0, 200);
    execute(&client, &["TRUNCATE t", "DROP TABLE old", "DROP DATABASE other", "VACUUM"]).await;

    assert_eq!(
        query(&connect_as(&first, "user=app").await.unwrap(), "VACUUM (PURGE_HISTORY)").await,
        "42501"
    );
    assert_eq!(query(&client, &before).await, "1");
    // The other node reports with a delay that it no longer uses old snapshots.
    let is_purged = async || {
        execute(&client, &["VACUUM (PURGE_HISTORY)"]).await;
        query(&client, &before).await == "72000"
    };
    wait_until("the history is purged", is_purged).await;

    full.stop();
    let _restarted = start(&full.store, &[first.rpc_port], &[]);
    wait_until("writes resume", async || query(&client, "INSERT INTO t VALUES (2, 2)").await.is_empty())
        .await;
}
