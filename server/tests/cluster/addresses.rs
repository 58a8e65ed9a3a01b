//! Nodes that come back with new addresses, or without their stores.

use std::time::{Duration, Instant};

use crate::count;
use crate::process::{Cluster, Node, free_port, run};

/// The only `--join` address belongs to the node that starts last, so the other two must keep
/// asking it, and must learn about each other from it.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_restarts_after_all_addresses_changed() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    cluster.nodes[0].connect().await.batch_execute("CREATE TABLE t AS SELECT 1 AS a").await.unwrap();
    for node in &mut cluster.nodes {
        node.kill();
        (node.sql_port, node.rpc_port) = (free_port(), free_port());
    }
    let join = [cluster.nodes[2].rpc_port];
    for node in &mut cluster.nodes {
        node.relaunch(&join);
        let is_member = |table: String| table.contains("starting") || table.contains("yes");
        let deadline = Instant::now() + Duration::from_secs(20);
        while !is_member(run(&["node", "status", "--host", &node.rpc_address()]).1) {
            assert!(Instant::now() < deadline, "the node did not open its store");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    cluster.nodes.iter().for_each(Node::wait_until_serving);
    cluster.wait_for_status(|rows| rows.len() == 3 && rows.iter().all(|row| row.live == "yes"));
    cluster.nodes[2].kill();
    assert_eq!(count(&cluster.nodes[0], "t").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn wiped_node_does_not_bootstrap_a_second_cluster() {
    const REFUSAL: &str = "expects node 1 at this address";
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    cluster.nodes[0].connect().await.batch_execute("CREATE TABLE t AS SELECT 1 AS a").await.unwrap();
    let all: Vec<u16> = cluster.nodes.iter().map(|node| node.rpc_port).collect();
    let wiped = &mut cluster.nodes[0];
    wiped.kill();
    std::fs::remove_dir_all(&wiped.store).unwrap();

    wiped.relaunch(&[]);
    assert!(!wiped.wait_for_exit());
    assert!(wiped.log().contains(REFUSAL), "{}", wiped.log());

    // A join list of only the node itself says nothing about the cluster either.
    wiped.relaunch(&all[..1]);
    assert!(wiped.wait_for_output("is waiting").contains(REFUSAL));
    assert!(wiped.run_command(&["init"]).unwrap_err().contains(REFUSAL));
    wiped.kill();

    wiped.relaunch(&all);
    wiped.wait_for_output("4 of cluster");
    assert_eq!(count(wiped, "t").await, 1);
}

#[test]
fn waiting_node_logs_each_unreachable_address_once() {
    let root = tempfile::tempdir().unwrap();
    // Nothing listens on these privileged ports, and no other test can be assigned them.
    let node = Node::launch(&root.path().join("n"), free_port(), free_port(), &[1, 2]);
    let entries = || node.log().matches("not in a cluster yet").count();
    let deadline = Instant::now() + Duration::from_secs(20);
    while entries() < 2 {
        assert!(Instant::now() < deadline, "{}", node.log());
        std::thread::sleep(Duration::from_millis(20));
    }
    // The node tries both addresses again every 200 ms.
    std::thread::sleep(Duration::from_millis(600));
    assert_eq!(entries(), 2, "{}", node.log());
}
