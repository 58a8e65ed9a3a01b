//! Where the implicit transaction of a pipeline ends.

use crate::nodes::{Client, with_node};
use crate::sink::Texts;

/// Parse, Bind and Execute of a statement that must not fail; no Sync.
async fn send(client: &mut Client, sql: &str) {
    client.0.parse("", sql, &[]).await.expect(sql);
    client.0.bind("", "", &[], &[], &[]).await.expect(sql);
    client.0.execute("", 0, &mut Texts::default()).await.expect(sql);
}

/// Sync behind an error.
async fn fail(client: &mut Client) {
    client.0.sync(true, &mut Texts::default()).await.expect("ended");
}

#[test]
fn what_stands_alone_is_not_taken_back_with_its_pipeline() {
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
            fail(&mut client).await;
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
        fail(&mut client).await;
        assert_eq!(client.sql("SELECT count(*) FROM t").await, ["1"]);
        client.0.close().await;
    });
}

#[test]
fn a_procedure_commits_behind_others_of_a_pipeline() {
    const BLOCK: &str = "DO $$BEGIN INSERT INTO t VALUES (2); COMMIT; INSERT INTO t VALUES (3); END$$";
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t (n int)").await;
        send(&mut client, "INSERT INTO t VALUES (1)").await;
        send(&mut client, BLOCK).await;
        fail(&mut client).await;
        // A string of several statements is a block.
        let several = format!("INSERT INTO t VALUES (4); {BLOCK}");
        assert!(client.run(&several).await.is_err());
        assert_eq!(client.sql("SELECT n FROM t ORDER BY n").await, ["1", "2"]);
        client.0.close().await;
    });
}
