//! Lower bounds of a commit timestamp, as historical reads observe them.

use crate::nodes::{Client, with_nodes};

/// Runs `write` on each node. It reads, sleeps for 0.2 s and then inserts into `t`: a historical
/// read from the middle of the sleep must not see the row.
fn assert_commits_after_sleep(setup: &'static str, write: &'static str) {
    for node_index in [0, 1] {
        with_nodes(1, move |_, nodes| async move {
            let (mut reader, mut writer) = (Client::new(&nodes[0], 1), Client::new(&nodes[node_index], 2));
            reader.sql("CREATE TABLE source (n int PRIMARY KEY); INSERT INTO source VALUES (1)").await;
            reader.sql(setup).await;
            writer.sql("SET default_transaction_isolation = serializable").await;
            let clock = reader.sql("SELECT clock_timestamp() FROM pg_sleep(0.1)");
            let (_, middle) = futures_util::join!(writer.sql(write), clock);
            let historical = format!("SELECT count(*) FROM t AS OF SYSTEM TIME '{}'", middle[0]);
            assert_eq!(reader.sql(&historical).await, ["0"], "node {node_index}: {write}");
            assert_eq!(reader.sql("SELECT count(*) FROM t").await, ["1"]);
        });
    }
}

#[test]
fn a_commit_is_no_earlier_than_its_last_writing_statement() {
    for write in [
        "BEGIN; TABLE source; SELECT pg_sleep(0.2); INSERT INTO t VALUES (1); COMMIT",
        "DO $$BEGIN PERFORM FROM source; PERFORM pg_sleep(0.2); INSERT INTO t VALUES (1); END$$",
    ] {
        assert_commits_after_sleep("CREATE TABLE t (n int PRIMARY KEY)", write);
    }
}

#[test]
fn a_commit_is_no_earlier_than_its_sequence_values_and_row_ids() {
    for setup in ["CREATE TABLE t (id serial PRIMARY KEY, n int)", "CREATE TABLE t (n int)"] {
        assert_commits_after_sleep(
            setup,
            "INSERT INTO t (n) SELECT n FROM source, LATERAL pg_sleep(n * 0.2)",
        );
    }
}
