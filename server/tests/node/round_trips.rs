//! The shortcuts that short statements take must not change what a client observes.

use std::time::{Duration, Instant};

use crate::process::Node;
use crate::{connect, execute, response};

/// The connection of a prompt client waits in blocking reads, during which no timer fires.
#[tokio::test]
async fn a_prompt_client_is_subject_to_timeouts_and_termination() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let (admin, client) = (connect(&node).await, connect(&node).await);
    execute(&client, "SET transaction_timeout = 300; BEGIN").await;
    let deadline = Instant::now() + Duration::from_secs(20);
    while client.batch_execute("SELECT 1").await.is_ok() {
        assert!(Instant::now() < deadline, "the transaction is still open");
    }
    for _ in 0..10 {
        let client = connect(&node).await;
        let terminate =
            format!("SELECT pg_terminate_backend({})", response(&client, "SELECT pg_backend_pid()").await);
        for _ in 0..5 {
            execute(&client, "SELECT 1").await;
        }
        execute(&admin, &terminate).await;
        assert!(client.batch_execute("SELECT 1").await.is_err());
    }
    node.stop();
}

/// The retry journal has copies of a transaction's first responses, and hashes of the later ones.
#[tokio::test]
async fn a_retry_compares_copied_and_hashed_responses() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let (client, other) = (connect(&node).await, connect(&node).await);
    execute(&other, "CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)").await;
    for earlier_responses in [0, 40] {
        for (increment, expected) in [(1, ""), (10, "ERROR 40001")] {
            execute(&other, "UPDATE t SET v = 0").await;
            execute(&client, "BEGIN ISOLATION LEVEL SERIALIZABLE").await;
            for _ in 0..earlier_responses {
                execute(&client, "SELECT repeat('x', 4000)").await;
            }
            execute(&client, "SELECT repeat('x', 4000) || v / 10 FROM t").await;
            execute(&other, &format!("UPDATE t SET v = v + {increment}")).await;
            let outcome = response(&client, "UPDATE t SET v = v + 100; COMMIT").await;
            assert_eq!(outcome, expected, "after {earlier_responses} responses");
            execute(&client, "ROLLBACK").await;
        }
    }
    node.stop();
}
