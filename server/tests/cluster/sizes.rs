//! Ranges that split and merge by themselves.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use crate::process::{Cluster, Node, free_port};

/// Why the ranges of the table `t` begin where they do, as soon as that is as wanted.
async fn boundaries(client: &Client, wanted: impl Fn(&[String]) -> bool) -> Vec<String> {
    let start = Instant::now();
    loop {
        let rows = client.query("SHOW RANGES FROM TABLE t", &[]).await.unwrap();
        let found: Vec<String> =
            rows.iter().filter_map(|row| row.get::<_, Option<String>>("boundary")).collect();
        if wanted(&found) {
            return found;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "{found:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_grows_splits_is_emptied_and_merges_while_others_write() {
    let root = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| (free_port(), free_port()));
    let join = ports.map(|(_, rpc)| rpc);
    let launch = |(at, (sql, rpc)): (usize, (u16, u16))| {
        Node::launch_with_options(
            &root.path().join(format!("n{at}")),
            sql,
            rpc,
            &join,
            &["--range-max-size", "256KiB"],
        )
    };
    let cluster = Cluster { nodes: ports.into_iter().enumerate().map(launch).collect() };
    cluster.nodes[0].ask(&["init"]).unwrap();
    cluster.nodes.iter().for_each(Node::serves);
    cluster.until(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    let (client, other) = (cluster.nodes[0].connect().await, cluster.nodes[1].connect().await);
    let tables = "CREATE TABLE t (id int PRIMARY KEY, n int, filler text);
        CREATE TABLE counted (id int PRIMARY KEY, n int);
        INSERT INTO t VALUES (0, 0, ''); INSERT INTO counted VALUES (0, 0)";
    client.batch_execute(tables).await.unwrap();

    let is_over = AtomicBool::new(false);
    // In the first range and the last one.
    let writes = async {
        let mut count = 0;
        while !is_over.load(Ordering::SeqCst) {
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
        let found = boundaries(&client, |found| found.len() >= 5).await;
        assert!(found.len() < 12 && found.iter().all(|reason| reason == "size"), "{found:?}");
        assert_eq!(client.execute("UPDATE t SET n = 1 WHERE id > 0", &[]).await.unwrap(), 6000);
        client.batch_execute("ALTER TABLE t SPLIT AT VALUES (3000)").await.unwrap();
        assert_eq!(client.execute("DELETE FROM t WHERE id > 0 AND n = 1", &[]).await.unwrap(), 6000);
        boundaries(&client, |found| found == ["asked"]).await;
        // Through a node that has to ask the leaseholder.
        let away = cluster.nodes[2].connect().await;
        away.batch_execute("ALTER TABLE t MERGE AT VALUES (3000)").await.unwrap();
        boundaries(&away, <[String]>::is_empty).await;
        is_over.store(true, Ordering::SeqCst);
    };
    let (count, ()) = tokio::join!(writes, changes);
    for node in &cluster.nodes {
        let row = node.connect().await.query_one("SELECT t.n, counted.n FROM t, counted", &[]).await.unwrap();
        assert_eq!((row.get::<_, i32>(0), row.get::<_, i32>(1)), (count, count));
    }
}

/// With threads, unlike in the simulator, a proposer goes on while the driver does: the new bounds must be there by then.
#[tokio::test(flavor = "multi_thread")]
async fn ranges_follow_their_captain_when_a_large_crew_becomes_two() {
    let root = tempfile::tempdir().unwrap();
    let ports = [(); 4].map(|()| (free_port(), free_port()));
    let join = ports.map(|(_, rpc)| rpc);
    let launch = |(at, (sql, rpc)): (usize, (u16, u16))| {
        let options = ["--range-max-size", "128KiB", "--crew-max-size", "1MiB"];
        Node::launch_with_options(&root.path().join(format!("n{at}")), sql, rpc, &join, &options)
    };
    let cluster = Cluster { nodes: ports.into_iter().enumerate().map(launch).collect() };
    cluster.nodes[0].ask(&["init"]).unwrap();
    cluster.nodes.iter().for_each(Node::serves);
    cluster.until(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    let client = cluster.nodes[0].connect().await;
    client.batch_execute("CREATE TABLE t (id int PRIMARY KEY, filler text)").await.unwrap();
    let fill = "INSERT INTO t SELECT i, repeat(md5(i::text), 6) FROM generate_series(1, 8000) i";
    client.batch_execute(fill).await.unwrap();
    let start = Instant::now();
    loop {
        let rows = client.query("SHOW RANGES FROM TABLE t", &[]).await.unwrap();
        let crews: Vec<i64> = rows.iter().map(|row| row.get("crew")).collect();
        if crews.windows(2).any(|two| two[0] != 1 && two[0] == two[1]) {
            return;
        }
        assert!(start.elapsed() < Duration::from_secs(60), "{crews:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
