//! Nodes die for good, are drained, and leave.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::process::{Cluster, Node, Row, connect, run};

/// A client that inserts one row after the other.
struct Load {
    is_over: Arc<AtomicBool>,
    writer: JoinHandle<(i64, Duration)>,
}

impl Load {
    async fn begin(node: &Node) -> Load {
        let client = node.connect().await;
        client.batch_execute("CREATE TABLE load (a int)").await.unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_over);
        let writer = tokio::spawn(async move {
            let (mut rows, mut longest) = (0, Duration::ZERO);
            while !stop.load(Ordering::Relaxed) {
                let begun = Instant::now();
                client.execute("INSERT INTO load VALUES (1)", &[]).await.unwrap();
                longest = longest.max(begun.elapsed());
                rows += 1;
            }
            (rows, longest)
        });
        Load { is_over, writer }
    }

    /// Every row is there, and none took long.
    async fn end(self, node: &Node) {
        self.is_over.store(true, Ordering::Relaxed);
        let (rows, longest) = self.writer.await.unwrap();
        println!("{rows} rows, the slowest took {longest:?}");
        assert!(longest < Duration::from_secs(3), "{longest:?}");
        let found = node.connect().await.query_one("SELECT count(*) FROM load", &[]).await.unwrap();
        assert_eq!(found.get::<_, i64>(0), rows);
    }
}

/// Which of `nodes` has that number.
fn at(cluster: &Cluster, number: &str) -> usize {
    let rows = cluster.status();
    let row = rows.iter().find(|row| row.node == number).expect("it is listed");
    cluster.nodes.iter().position(|node| node.rpc_address() == row.address).expect("one of them")
}

/// The numbers of nodes whose replica has that part, without the leaseholder.
fn with(rows: &[Row], replica: &str) -> Vec<String> {
    let found = rows.iter().filter(|row| row.replica == replica && row.lease == "no");
    found.map(|row| row.node.clone()).collect()
}

/// The leaseholder's number, where all is settled.
fn leader_of(rows: &[Row]) -> String {
    rows.iter().find(|row| row.lease == "yes").expect("it is settled").node.clone()
}

fn is_settled(rows: &[Row], replicas: usize) -> bool {
    rows.iter().filter(|row| row.replica == "voter").count() == 3
        && rows.iter().filter(|row| row.replica != "-" && row.behind != "snapshot").count() == replicas
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_voter_is_replaced_and_comes_back_as_a_spare() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 4);
    let rows = cluster.until(|rows| is_settled(rows, 4));
    let (voters, spare) = (with(&rows, "voter"), with(&rows, "learner"));
    let leader = at(&cluster, &leader_of(&rows));
    let load = Load::begin(&cluster.nodes[leader]).await;
    let (first, second) = (at(&cluster, &voters[0]), at(&cluster, &voters[1]));
    cluster.nodes[first].kill();
    cluster.until(|rows| {
        let of = |number: &str| rows.iter().find(|row| row.node == number).expect("it is listed");
        of(&spare[0]).replica == "voter" && of(&voters[0]).replica == "-" && of(&voters[0]).live == "no"
    });
    // Before, two dead would have been one too many.
    cluster.nodes[second].kill();
    // It is told that it has no replica any more, gets another, and takes the place of the second one.
    cluster.nodes[first].relaunch(&[]);
    cluster.nodes[first].serves();
    cluster.until(|rows| {
        let of = |number: &str| rows.iter().find(|row| row.node == number).expect("it is listed");
        of(&voters[0]).replica == "voter" && of(&voters[1]).replica == "-"
    });
    load.end(&cluster.nodes[first]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_decommissioned_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 5);
    let rows = cluster.until(|rows| is_settled(rows, 5));
    let leader = leader_of(&rows);
    let (voters, spares) = (with(&rows, "voter"), with(&rows, "learner"));
    let stays = at(&cluster, &spares[0]);
    let host = cluster.nodes[stays].rpc_address();
    let load = Load::begin(&cluster.nodes[stays]).await;

    let refused = |nodes: &[&str], why: &str| {
        let args = [&["node", "decommission", "--host", &host], nodes].concat();
        let (success, said, error) = run(&args);
        assert!(!success && error.contains(why), "{said}{error}");
    };
    refused(&["9"], "there is no node 9");
    refused(&[&leader, &voters[0], &voters[1]], "2 nodes would remain");
    // The leaseholder and a dead one at once.
    let (leaving, dead) = (at(&cluster, &leader), at(&cluster, &voters[0]));
    cluster.nodes[dead].kill();
    let (success, said, error) = run(&["node", "decommission", "--host", &host, &leader, &voters[0]]);
    assert!(success, "{said}{error}");
    for node in [&leader, &voters[0]] {
        assert!(said.contains(&format!("node {node}: decommissioned")), "{said}");
    }
    assert!(cluster.nodes[leaving].ends());
    cluster.until(|rows| {
        let left = rows.iter().filter(|row| row.membership == "decommissioned" && row.live == "no");
        left.count() == 2 && is_settled(rows, 3)
    });
    refused(&[&voters[1]], "2 nodes would remain");
    // Again: it is so already.
    let (success, said, error) = run(&["node", "decommission", "--host", &host, &leader]);
    assert!(success && said.contains("decommissioned"), "{said}{error}");

    // It does not come back unasked.
    cluster.nodes[leaving].relaunch(&[]);
    assert!(!cluster.nodes[leaving].ends());
    let log = cluster.nodes[leaving].log();
    assert!(log.contains("has been decommissioned"), "{log}");
    let (success, said, error) = run(&["node", "recommission", "--host", &host, &leader]);
    assert!(success && said.contains("stays"), "{said}{error}");
    cluster.nodes[leaving].relaunch(&[]);
    cluster.nodes[leaving].serves();
    cluster.until(|rows| is_settled(rows, 4));
    load.end(&cluster.nodes[leaving]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_drained_and_goes_on_without_clients() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let number = &leader_of(&cluster.until(|rows| is_settled(rows, 3)));
    let leader = at(&cluster, number);
    let load = Load::begin(&cluster.nodes[(leader + 1) % 3]).await;
    let idle = cluster.nodes[leader].connect().await;
    let host = cluster.nodes[(leader + 2) % 3].rpc_address();
    let (success, said, error) = run(&["node", "drain", "--host", &host, number]);
    assert!(success && said.contains("is drained"), "{said}{error}");
    assert!(idle.execute("SELECT 1", &[]).await.is_err());
    let refused = connect(cluster.nodes[leader].sql).await.map(|_| ()).unwrap_err();
    assert_eq!(refused.code().map(|code| code.code()), Some("57P03"), "{refused}");
    cluster.until(|rows| {
        let of = rows.iter().find(|row| row.node == *number).expect("it is listed");
        of.membership == "draining" && of.replica == "voter" && of.lease == "no" && of.live == "yes"
    });
    // Twice.
    let (success, said, error) = run(&["node", "drain", "--host", &host, number]);
    assert!(success && said.contains("is drained"), "{said}{error}");
    let (success, said, error) = run(&["node", "recommission", "--host", &host, number]);
    assert!(success && said.contains("drained until it is started again"), "{said}{error}");
    cluster.nodes[leader].stop();
    cluster.nodes[leader].relaunch(&[]);
    cluster.nodes[leader].serves();
    load.end(&cluster.nodes[leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_not_drained_that_could_not_be_stopped() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let followers = with(&cluster.until(|rows| is_settled(rows, 3)), "voter");
    let (gone, needed) = (at(&cluster, &followers[0]), at(&cluster, &followers[1]));
    let host = cluster.nodes[needed].rpc_address();
    let (success, said, error) = run(&["node", "drain", "--host", &host, &followers[0]]);
    assert!(success, "{said}{error}");
    let refused = || {
        let (success, said, error) = run(&["node", "drain", "--host", &host, &followers[1]]);
        assert!(!success && error.contains(&format!("node {} is", followers[0])), "{said}{error}");
    };
    refused();
    cluster.nodes[gone].kill();
    refused();
    cluster.nodes[needed].connect().await.batch_execute("CREATE TABLE t (a int)").await.unwrap();
}

#[test]
fn the_last_node_is_neither_drained_nor_decommissioned() {
    let root = tempfile::tempdir().unwrap();
    let (sql, rpc) = (crate::process::free_port(), crate::process::free_port());
    let node = Node::launch(&root.path().join("n0"), sql, rpc, &[]);
    node.serves();
    for (command, why) in
        [("drain", "no other node can take the lease"), ("decommission", "0 nodes would remain")]
    {
        let (success, said, error) = run(&["node", command, "--host", &node.rpc_address(), "1"]);
        assert!(!success && error.contains(why), "{said}{error}");
    }
}
