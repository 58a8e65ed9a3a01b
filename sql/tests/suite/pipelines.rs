//! Tests of where the implicit transaction of an extended-protocol pipeline ends.

use crate::nodes::{Client, with_node};
use crate::sink::TextSink;

/// Sends Parse, Bind and Execute without Sync. Panics on an error.
async fn send(client: &mut Client, sql: &str) {
    client.0.parse("", sql, &[]).await.expect(sql);
    client.0.bind("", "", &[], &[], &[]).await.expect(sql);
    client.0.execute("", 0, &mut TextSink::default()).await.expect(sql);
}

/// Sends Sync as if after an error, which rolls back the implicit transaction.
async fn sync_after_error(client: &mut Client) {
    client.0.sync(true, &mut TextSink::default()).await.expect("ended");
}

#[test]
fn standalone_statement_is_not_rolled_back_with_its_pipeline() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (n int); CREATE INDEX i ON t (n); INSERT INTO t VALUES (1)").await;
        client.sql("SET application_name = 'before'").await;
        for (sql, query, count) in [
            ("CREATE DATABASE d", "SELECT count(*) FROM pg_database WHERE datname = 'd'", "1"),
            ("DROP DATABASE d", "SELECT count(*) FROM pg_database WHERE datname = 'd'", "0"),
            ("REINDEX INDEX CONCURRENTLY i", "SELECT count(*) FROM pg_index WHERE NOT indisvalid", "0"),
            (
                "DISCARD ALL",
                "SELECT count(*) FROM t WHERE current_setting('application_name') = 'before'",
                "0",
            ),
        ] {
            send(&mut client, sql).await;
            sync_after_error(&mut client).await;
            assert_eq!(client.sql(query).await, [count], "{sql}");
        }
        client.0.close().await;
    });
}

#[test]
fn an_empty_query_commits_a_pipeline_without_sync() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (n int)").await;
        send(&mut client, "INSERT INTO t VALUES (1)").await;
        client.sql(";").await;
        sync_after_error(&mut client).await;
        assert_eq!(client.sql("SELECT count(*) FROM t").await, ["1"]);
        client.0.close().await;
    });
}

#[test]
fn procedure_can_commit_after_other_statements_of_a_pipeline() {
    const BLOCK: &str = "DO $$BEGIN INSERT INTO t VALUES (2); COMMIT; INSERT INTO t VALUES (3); END$$";
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (n int)").await;
        send(&mut client, "INSERT INTO t VALUES (1)").await;
        send(&mut client, BLOCK).await;
        sync_after_error(&mut client).await;
        // A query string with several statements is an implicit transaction block, in which a
        // procedure cannot commit.
        let several = format!("INSERT INTO t VALUES (4); {BLOCK}");
        assert!(client.run(&several).await.is_err());
        assert_eq!(client.sql("SELECT n FROM t ORDER BY n").await, ["1", "2"]);
        client.0.close().await;
    });
}

#[test]
fn holdable_cursor_survives_unrelated_ddl_before_its_commit() {
    with_node(1, |_, node| async move {
        let (mut client, mut other) = (Client::new(&node, 1), Client::new(&node, 2));
        client.sql("CREATE TABLE t (n int); INSERT INTO t VALUES (1)").await;
        send(&mut client, "DECLARE c CURSOR WITH HOLD FOR SELECT n FROM t").await;
        other.sql("CREATE TABLE unrelated (n int)").await;
        client.0.sync(false, &mut TextSink::default()).await.expect("the commit succeeds");
        assert_eq!(client.sql("FETCH ALL FROM c").await, ["1"]);
        client.0.close().await;
    });
}
