//! Rolling upgrades. The nodes run in this process and claim the versions of different releases.
//! The `upgrade` drill uses two real binaries instead.

mod simulation;

use std::time::{Duration, Instant};

use cairn_server::node::{Node, NodeConfig};
use cairn_txn::cluster_version::VersionRange;

use crate::process::{connect, free_port, run_command};

const OLD: VersionRange = VersionRange { min: 6, max: 7 };
const NEW: VersionRange = VersionRange { min: 7, max: 8 };
const NEXT: VersionRange = VersionRange { min: 8, max: 9 };

async fn sql_version(node: &Node) -> i32 {
    let client = connect(node.sql_addr().port()).await.unwrap();
    client.query_one("SELECT cairn_cluster_version()", &[]).await.unwrap().get(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollback_is_possible_until_the_upgrade_is_finalized() {
    let (root, ports) = (tempfile::tempdir().unwrap(), [free_port(), free_port(), free_port()]);
    let start = async |index: usize, supported_versions| {
        let config = NodeConfig {
            store: root.path().join(index.to_string()),
            supported_versions,
            sql_addr: "127.0.0.1:0".into(),
            rpc_addr: format!("127.0.0.1:{}", ports[index]),
            http_addr: None,
            join: Vec::from_iter((index > 0).then(|| format!("127.0.0.1:{}", ports[0]))),
            ..NodeConfig::default()
        };
        Box::pin(Node::start(&config)).await.map_err(|error| error.to_string())
    };
    let stop = async |node: Node| node.stop(Duration::ZERO).await.unwrap();
    let upgrade = |command| run_command(ports[0], None, &["upgrade", command]);

    stop(start(0, OLD).await.unwrap()).await;
    assert!(start(0, NEXT).await.err().unwrap().contains("first finalize"));
    let first = start(0, NEW).await.unwrap();
    let second = start(1, NEW).await.unwrap();
    assert!(upgrade("status").unwrap().contains("version 7: ready to finalize"));
    assert_eq!(sql_version(&second).await, 7);

    stop(second).await;
    let second = start(1, OLD).await.unwrap();
    assert!(upgrade("status").unwrap().contains("1 of 2 nodes upgraded"));
    assert!(upgrade("finalize").unwrap_err().contains("node 2 does not support cluster version 8"));

    stop(second).await;
    let second = start(1, NEW).await.unwrap();
    assert!(upgrade("finalize").unwrap().contains("version 8: no upgrade in progress"));
    let deadline = Instant::now() + Duration::from_secs(20);
    while sql_version(&first).await != 8 {
        assert!(Instant::now() < deadline, "the node did not activate the version");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(start(2, OLD).await.err().unwrap().contains("use a newer cairn"));
    stop(second).await;
    assert!(start(1, OLD).await.err().unwrap().contains("use a newer cairn"));
    stop(first).await;
}
