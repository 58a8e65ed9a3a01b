//! End-to-end tests of automatic, size-based splits and merges of ranges and shards.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use crate::process::{Cluster, Node, free_port};

/// Waits until the split reasons of the ranges of `t` satisfy `condition`, and returns them.
async fn wait_for_split_reasons(client: &Client, condition: impl Fn(&[String]) -> bool) -> Vec<String> {
    let start = Instant::now();
    loop {
        let rows = client.query("SHOW RANGES FROM TABLE t", &[]).await.unwrap();
        let found: Vec<String> =
            rows.iter().filter_map(|row| row.get::<_, Option<String>>("split_reason")).collect();
        if condition(&found) {
            return found;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "{found:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn table_splits_and_merges_by_size_under_concurrent_writes() {
    let root = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| (free_port(), free_port()));
    let join = ports.map(|(_, rpc)| rpc);
    let launch = |(index, (sql, rpc)): (usize, (u16, u16))| {
        Node::launch_with_options(
            &root.path().join(format!("n{index}")),
            sql,
            rpc,
            &join,
            &["--range-max-size", "256KiB"],
        )
    };
    let cluster = Cluster { nodes: ports.into_iter().enumerate().map(launch).collect() };
    cluster.nodes[0].run_command(&["init"]).unwrap();
    cluster.nodes.iter().for_each(Node::wait_until_serving);
    cluster.wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    let (client, other) = (cluster.nodes[0].connect().await, cluster.nodes[1].connect().await);
    let tables = "CREATE TABLE t (id int PRIMARY KEY, n int, filler text);
        CREATE TABLE counted (id int PRIMARY KEY, n int);
        INSERT INTO t VALUES (0, 0, ''); INSERT INTO counted VALUES (0, 0)";
    client.batch_execute(tables).await.unwrap();

    let stop = AtomicBool::new(false);
    // Each transaction writes to the first range and the last one.
    let writes = async {
        let mut count = 0;
        while !stop.load(Ordering::SeqCst) {
            let both = "UPDATE t SET n = n + 1 WHERE id = 0; UPDATE counted SET n = n + 1 WHERE id = 0";
            other.batch_execute(both).await.unwrap();
            count += 1;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        count
    };
    let changes = async {
        let fill = "INSERT INTO t SELECT i, 0, repeat('x', 200) FROM generate_series(1, 6000) i";
        client.batch_execute(fill).await.unwrap();
        let found = wait_for_split_reasons(&client, |found| found.len() >= 5).await;
        assert!(found.len() < 12 && found.iter().all(|reason| reason == "size"), "{found:?}");
        assert_eq!(client.execute("UPDATE t SET n = 1 WHERE id > 0", &[]).await.unwrap(), 6000);
        client.batch_execute("ALTER TABLE t SPLIT AT VALUES (3000)").await.unwrap();
        assert_eq!(client.execute("DELETE FROM t WHERE id > 0 AND n = 1", &[]).await.unwrap(), 6000);
        wait_for_split_reasons(&client, |found| found == ["manual"]).await;
        // Merge through a node that must forward the request to the leaseholder.
        let remote = cluster.nodes[2].connect().await;
        remote.batch_execute("ALTER TABLE t MERGE AT VALUES (3000)").await.unwrap();
        wait_for_split_reasons(&remote, <[String]>::is_empty).await;
        stop.store(true, Ordering::SeqCst);
    };
    let (count, ()) = tokio::join!(writes, changes);
    for node in &cluster.nodes {
        let row = node.connect().await.query_one("SELECT t.n, counted.n FROM t, counted", &[]).await.unwrap();
        assert_eq!((row.get::<_, i32>(0), row.get::<_, i32>(1)), (count, count));
    }
}

/// With real threads, unlike in the simulator, the proposer runs concurrently with the Raft loop.
/// The new range bounds must be visible by the time it resumes.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn ranges_move_to_the_new_shard_when_a_large_shard_splits() {
    let root = tempfile::tempdir().unwrap();
    let ports = [(); 4].map(|()| (free_port(), free_port()));
    let join = ports.map(|(_, rpc)| rpc);
    let launch = |(index, (sql, rpc)): (usize, (u16, u16))| {
        let options = ["--range-max-size", "128KiB", "--shard-max-size", "1MiB"];
        Node::launch_with_options(&root.path().join(format!("n{index}")), sql, rpc, &join, &options)
    };
    let cluster = Cluster { nodes: ports.into_iter().enumerate().map(launch).collect() };
    cluster.nodes[0].run_command(&["init"]).unwrap();
    cluster.nodes.iter().for_each(Node::wait_until_serving);
    cluster.wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    let client = cluster.nodes[0].connect().await;
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY, filler text)").await.unwrap();
    let fill = "INSERT INTO t SELECT i, repeat(md5(i::text), 6) FROM generate_series(1, 8000) i";
    client.batch_execute(fill).await.unwrap();
    let start = Instant::now();
    loop {
        let rows = client.query("SHOW RANGES FROM TABLE t", &[]).await.unwrap();
        let shards: Vec<i64> = rows.iter().map(|row| row.get("shard_id")).collect();
        if shards.windows(2).any(|pair| pair[0] != 1 && pair[0] == pair[1]) {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "{shards:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
