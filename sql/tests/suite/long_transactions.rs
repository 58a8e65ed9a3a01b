//! Tests that a transaction keeps its snapshot and its locks when it stays open for longer than the
//! MVCC retention period.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::env::Runtime;
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;

use crate::nodes::{Client, config};
use crate::world::{TestRuntime, World};

/// Exceeds the retention period of 10 minutes.
const MINUTES: u64 = 11;

#[test]
fn transaction_open_beyond_retention_period_commits() {
    let world = World::new(1);
    let executor = Arc::clone(&world.executor);
    let (nodes, mut other, mut readers, mut writers) = executor.run(async move {
        let local = world.open_leaseholder(config()).await;
        let remote = world.open_gateway(2, config()).await;
        let nodes = [SqlNode::open(local).await.expect("opens"), SqlNode::open(remote).await.expect("opens")];
        let mut other = Client::new(&nodes[0], 1);
        other.sql("CREATE TABLE own (k int PRIMARY KEY, v int); CREATE TABLE busy (k int PRIMARY KEY)").await;
        other.sql("INSERT INTO own SELECT g, 0 FROM generate_series(0, 3) g").await;
        // Create garbage that is older than all snapshots.
        other.sql("INSERT INTO busy VALUES (-1)").await;
        other.sql("UPDATE busy SET k = 0").await;
        let (mut readers, mut writers) = (Vec::new(), Vec::new());
        for node in &nodes {
            for level in ["SERIALIZABLE", "REPEATABLE READ"] {
                let k = writers.len() as u32;
                let (mut reader, mut writer) = (Client::new(node, 10 + k), Client::new(node, 20 + k));
                assert_eq!(reader.sql(&format!("BEGIN ISOLATION LEVEL {level}; TABLE busy")).await, ["0"]);
                writer.sql(&format!("BEGIN ISOLATION LEVEL {level}; SELECT v FROM own WHERE k = {k}")).await;
                writer.sql(&format!("UPDATE own SET v = v + 1 WHERE k = {k}")).await;
                readers.push(reader);
                writers.push(writer);
            }
        }
        (nodes, other, readers, writers)
    });
    let retries = |node: &Arc<SqlNode>| node.metrics().txn_retries.get();
    let before = nodes.each_ref().map(retries);
    // Use a separate run for each minute, because the executor treats a run of 10 minutes as a
    // hang.
    for minute in 1..=MINUTES {
        let runtime = TestRuntime(Arc::clone(&executor));
        other = executor.run(async move {
            other.sql(&format!("UPDATE busy SET k = {minute}; INSERT INTO own VALUES (100, 0)")).await;
            other.sql("DELETE FROM own WHERE k = 100").await;
            runtime.sleep(Duration::from_secs(60)).await;
            other.sql("VACUUM busy, own").await;
            other
        });
    }
    executor.run(async move {
        assert!(!nodes[0].db().store().thresholds().gc.is_zero(), "garbage was collected");
        for reader in &mut readers {
            assert_eq!(reader.sql("TABLE busy").await, ["0"], "its snapshot is kept");
            reader.sql("COMMIT").await;
        }
        for (k, writer) in writers.iter_mut().enumerate() {
            let refused = other.run(&format!("SELECT v FROM own WHERE k = {k} FOR UPDATE NOWAIT")).await;
            assert_eq!(refused.expect_err("its lock is kept").state(), SqlState::LOCK_NOT_AVAILABLE);
            writer.sql(&format!("UPDATE own SET v = v + 1 WHERE k = {k}")).await;
            writer.sql("COMMIT").await;
        }
        assert_eq!(other.sql("SELECT v FROM own").await, ["2"; 4]);
        assert_eq!(nodes.each_ref().map(retries), before, "no transaction was retried");
    });
}
