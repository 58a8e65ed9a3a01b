//! Transactions that stay open for longer than history is kept.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::seam::Runtime;
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;

use crate::nodes::{Client, config};
use crate::world::{Tasks, World};

/// More than the ten minutes for which history is kept.
const MINUTES: u64 = 11;

#[test]
fn a_transaction_that_is_open_for_ten_minutes_commits() {
    let world = World::new(1);
    let executor = Arc::clone(&world.executor);
    let (nodes, mut other, mut readers, mut writers) = executor.run(async move {
        let near = world.open_leaseholder(config()).await;
        let far = world.open_gateway(2, config()).await;
        let nodes = [SqlNode::open(near).await.expect("opens"), SqlNode::open(far).await.expect("opens")];
        let mut other = Client::new(&nodes[0], 1);
        other.sql("CREATE TABLE own (k int PRIMARY KEY, v int); CREATE TABLE busy (k int PRIMARY KEY)").await;
        other.sql("INSERT INTO own SELECT g, 0 FROM generate_series(0, 3) g").await;
        // There is something to collect below all snapshots.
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
    let replays = |node: &Arc<SqlNode>| node.metrics().replays.get();
    let before = nodes.each_ref().map(replays);
    // A run each: the executor takes one of ten minutes for a hang.
    for minute in 1..=MINUTES {
        let runtime = Tasks(Arc::clone(&executor));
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
        assert_eq!(nodes.each_ref().map(replays), before, "none had to run again");
    });
}
