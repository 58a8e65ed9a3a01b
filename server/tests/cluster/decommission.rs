//! End-to-end tests of removing nodes: replacement of a dead node, drain and decommission.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::process::{Cluster, Node, NodeStatus, connect, free_port, run};

/// A client that continuously inserts single rows.
struct InsertWorkload {
    stop: Arc<AtomicBool>,
    writer: JoinHandle<(i64, Duration)>,
}

impl InsertWorkload {
    async fn start(node: &Node) -> InsertWorkload {
        let client = node.connect().await;
        client.batch_execute("CREATE TABLE load (a int)").await.unwrap();
        let is_over = Arc::new(AtomicBool::new(false));
        let stop = Arc::clone(&is_over);
        let writer = tokio::spawn(async move {
            let (mut rows, mut longest) = (0, Duration::ZERO);
            while !stop.load(Ordering::Relaxed) {
                let started_at = Instant::now();
                client.execute("INSERT INTO load VALUES (1)", &[]).await.unwrap();
                longest = longest.max(started_at.elapsed());
                rows += 1;
            }
            (rows, longest)
        });
        InsertWorkload { stop: is_over, writer }
    }

    /// Stops the client. Checks that every row exists and that no insert took 3 s or more.
    async fn stop_and_check(self, node: &Node) {
        self.stop.store(true, Ordering::Relaxed);
        let (rows, longest) = self.writer.await.unwrap();
        println!("{rows} rows, the slowest took {longest:?}");
        assert!(longest < Duration::from_secs(3), "{longest:?}");
        let found = node.connect().await.query_one("SELECT count(*) FROM load", &[]).await.unwrap();
        assert_eq!(found.get::<_, i64>(0), rows);
    }
}

/// Returns the index in `cluster.nodes` of the node whose id is `number`.
fn node_index(cluster: &Cluster, number: &str) -> usize {
    let rows = cluster.status();
    let row = rows.iter().find(|row| row.node == number).expect("node is listed");
    cluster
        .nodes
        .iter()
        .position(|node| node.rpc_address() == row.address)
        .expect("address belongs to a test node")
}

/// Returns the ids of the nodes whose replica has the role `replica`, excluding the leaseholder.
fn nodes_with_role(rows: &[NodeStatus], replica: &str) -> Vec<String> {
    let found = rows.iter().filter(|row| row.replica == replica && row.lease == "no");
    found.map(|row| row.node.clone()).collect()
}

/// Returns the leaseholder's node id. Panics if there is no leaseholder.
fn leader_of(rows: &[NodeStatus]) -> String {
    rows.iter().find(|row| row.lease == "yes").expect("there is a leaseholder").node.clone()
}

fn is_fully_replicated(rows: &[NodeStatus], replicas: usize) -> bool {
    rows.iter().filter(|row| row.replica == "voter").count() == 3
        && rows.iter().filter(|row| row.replica != "-" && row.lag != "snapshot").count() == replicas
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn dead_voter_is_replaced_and_rejoins_as_a_spare() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 4);
    let rows = cluster.wait_for_status(|rows| is_fully_replicated(rows, 4));
    let (voters, spare) = (nodes_with_role(&rows, "voter"), nodes_with_role(&rows, "learner"));
    let leader = node_index(&cluster, &leader_of(&rows));
    let load = InsertWorkload::start(&cluster.nodes[leader]).await;
    let (first, second) = (node_index(&cluster, &voters[0]), node_index(&cluster, &voters[1]));
    cluster.nodes[first].kill();
    cluster.wait_for_status(|rows| {
        let status = |number: &str| rows.iter().find(|row| row.node == number).expect("node is listed");
        status(&spare[0]).replica == "voter"
            && status(&voters[0]).replica == "-"
            && status(&voters[0]).live == "no"
    });
    // Before the replacement, a second failure would have lost the quorum.
    cluster.nodes[second].kill();
    // The first node learns that its replica was removed, gets a new one, and replaces the second
    // node.
    cluster.nodes[first].relaunch(&[]);
    cluster.nodes[first].wait_until_serving();
    cluster.wait_for_status(|rows| {
        let status = |number: &str| rows.iter().find(|row| row.node == number).expect("node is listed");
        status(&voters[0]).replica == "voter" && status(&voters[1]).replica == "-"
    });
    load.stop_and_check(&cluster.nodes[first]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn nodes_are_decommissioned_under_load() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 5);
    let rows = cluster.wait_for_status(|rows| is_fully_replicated(rows, 5));
    let leader = leader_of(&rows);
    let (voters, spares) = (nodes_with_role(&rows, "voter"), nodes_with_role(&rows, "learner"));
    let remaining = node_index(&cluster, &spares[0]);
    let host = cluster.nodes[remaining].rpc_address();
    let load = InsertWorkload::start(&cluster.nodes[remaining]).await;

    let rejected = |nodes: &[&str], message: &str| {
        let args = [&["node", "decommission", "--host", &host], nodes].concat();
        let (success, output, error) = run(&args);
        assert!(!success && error.contains(message), "{output}{error}");
    };
    rejected(&["9"], "there is no node 9");
    rejected(&[&leader, &voters[0], &voters[1]], "2 nodes would remain");
    // Decommission the leaseholder and a dead node in one command.
    let (leaving, dead) = (node_index(&cluster, &leader), node_index(&cluster, &voters[0]));
    cluster.nodes[dead].kill();
    let (success, output, error) = run(&["node", "decommission", "--host", &host, &leader, &voters[0]]);
    assert!(success, "{output}{error}");
    for node in [&leader, &voters[0]] {
        assert!(output.contains(&format!("node {node}: decommissioned")), "{output}");
    }
    assert!(cluster.nodes[leaving].wait_for_exit());
    cluster.wait_for_status(|rows| {
        let left = rows.iter().filter(|row| row.membership == "decommissioned" && row.live == "no");
        left.count() == 2 && is_fully_replicated(rows, 3)
    });
    rejected(&[&voters[1]], "2 nodes would remain");
    // Decommissioning is idempotent.
    let (success, output, error) = run(&["node", "decommission", "--host", &host, &leader]);
    assert!(success && output.contains("decommissioned"), "{output}{error}");

    // A decommissioned node cannot rejoin until it is recommissioned.
    cluster.nodes[leaving].relaunch(&[]);
    assert!(!cluster.nodes[leaving].wait_for_exit());
    let log = cluster.nodes[leaving].log();
    assert!(log.contains("has been decommissioned"), "{log}");
    let (success, output, error) = run(&["node", "recommission", "--host", &host, &leader]);
    assert!(success && output.contains("stays"), "{output}{error}");
    cluster.nodes[leaving].relaunch(&[]);
    cluster.nodes[leaving].wait_until_serving();
    cluster.wait_for_status(|rows| is_fully_replicated(rows, 4));
    load.stop_and_check(&cluster.nodes[leaving]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_node_keeps_its_vote_but_refuses_clients() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let number = &leader_of(&cluster.wait_for_status(|rows| is_fully_replicated(rows, 3)));
    let leader = node_index(&cluster, number);
    let load = InsertWorkload::start(&cluster.nodes[(leader + 1) % 3]).await;
    let idle = cluster.nodes[leader].connect().await;
    let host = cluster.nodes[(leader + 2) % 3].rpc_address();
    let (success, output, error) = run(&["node", "drain", "--host", &host, number]);
    assert!(success && output.contains("is drained"), "{output}{error}");
    assert!(idle.execute("SELECT 1", &[]).await.is_err());
    let rejected = connect(cluster.nodes[leader].sql_port).await.map(|_| ()).unwrap_err();
    assert_eq!(rejected.code().map(|code| code.code()), Some("57P03"), "{rejected}");
    cluster.wait_for_status(|rows| {
        let status = rows.iter().find(|row| row.node == *number).expect("node is listed");
        status.membership == "draining"
            && status.replica == "voter"
            && status.lease == "no"
            && status.live == "yes"
    });
    // Draining is idempotent.
    let (success, output, error) = run(&["node", "drain", "--host", &host, number]);
    assert!(success && output.contains("is drained"), "{output}{error}");
    let (success, output, error) = run(&["node", "recommission", "--host", &host, number]);
    assert!(success && output.contains("drained until it is started again"), "{output}{error}");
    cluster.nodes[leader].stop();
    cluster.nodes[leader].relaunch(&[]);
    cluster.nodes[leader].wait_until_serving();
    load.stop_and_check(&cluster.nodes[leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_is_refused_if_stopping_the_node_would_lose_quorum() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let followers = nodes_with_role(&cluster.wait_for_status(|rows| is_fully_replicated(rows, 3)), "voter");
    let (gone, needed) = (node_index(&cluster, &followers[0]), node_index(&cluster, &followers[1]));
    let host = cluster.nodes[needed].rpc_address();
    let (success, output, error) = run(&["node", "drain", "--host", &host, &followers[0]]);
    assert!(success, "{output}{error}");
    let rejected = || {
        let (success, output, error) = run(&["node", "drain", "--host", &host, &followers[1]]);
        assert!(!success && error.contains(&format!("node {} is", followers[0])), "{output}{error}");
    };
    rejected();
    cluster.nodes[gone].kill();
    rejected();
    cluster.nodes[needed].connect().await.batch_execute("CREATE TABLE t (a int)").await.unwrap();
}

#[test]
fn the_last_node_is_neither_drained_nor_decommissioned() {
    let root = tempfile::tempdir().unwrap();
    let (sql, rpc) = (crate::process::free_port(), crate::process::free_port());
    let node = Node::launch(&root.path().join("n0"), sql, rpc, &[]);
    node.wait_until_serving();
    for (command, message) in
        [("drain", "no other node can take the lease"), ("decommission", "0 nodes would remain")]
    {
        let (success, output, error) = run(&["node", command, "--host", &node.rpc_address(), "1"]);
        assert!(!success && error.contains(message), "{output}{error}");
    }
}

#[test]
fn node_with_another_maximum_clock_offset_stops() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let (store, join) = (root.path().join("other"), [cluster.nodes[0].rpc_port]);
    let options = ["--max-clock-offset", "250ms"];
    assert!(!Node::launch_with_options(&store, free_port(), free_port(), &join, &options).wait_for_exit());
}
