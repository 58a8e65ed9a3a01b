//! `/health`, `/ready` and `cairn node status`.

use serde_json::Value;

use super::*;
use crate::process::{Cluster, run};

fn status(node: &Node) -> (bool, Value) {
    let (success, output, _) = run(&["node", "status", "--format=json", "--host", &node.rpc_address()]);
    (success, serde_json::from_str(&output).unwrap())
}

#[tokio::test]
#[ignore = "long"]
async fn node_without_a_quorum_is_live_but_not_ready() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let [second, third] = ["n2", "n3"].map(|name| start(&root.path().join(name), &[first.rpc_port], &[]).0);
    let mut cluster = Cluster { nodes: vec![first, second, third] };
    cluster.wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    assert_eq!(get(http, "/ready"), (200, "ok\n".into()));
    let (success, nodes) = status(&cluster.nodes[0]);
    assert!(success && nodes[0]["ready"] == true && nodes[2]["node"] == 3, "{nodes}");

    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    wait_until("the node is unready", async || get(http, "/ready").0 == 503).await;
    assert_eq!(get(http, "/ready").1, "no quorum for the catalog\n");
    assert_eq!(get(http, "/health").0, 200);
    // A login that had waited for the shard would get that request's error instead.
    let refusal = crate::process::connect(cluster.nodes[0].sql_port).await.map(drop).unwrap_err();
    let refusal = refusal.as_db_error().map(|error| (error.code().code(), error.message()));
    assert_eq!(refusal, Some(("57P03", "the database system is not accepting connections")));
    assert_eq!(metric(http, "cairn_ready"), Some(0.0));
    let (success, nodes) = status(&cluster.nodes[0]);
    assert!(!success && nodes[0]["ready"] == false && nodes[1]["unready_reason"] == "unreachable", "{nodes}");
    wait_until("the shard is counted", async || metric(http, "cairn_shards_unavailable") == Some(1.0)).await;

    cluster.nodes[1].relaunch(&[]);
    wait_until("the node is ready", async || get(http, "/ready").0 == 200).await;
    cluster.nodes[0].connect().await;
    assert!(status(&cluster.nodes[0]).0, "a dead peer does not make this node unready");
}
