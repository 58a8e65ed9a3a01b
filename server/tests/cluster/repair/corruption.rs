//! Detection and replacement of damaged stores in clusters without a spare node.

use std::os::unix::fs::FileExt;

use cairn_kv::engine::{Cf, Engine, WriteBatch};
use cairn_kv_rocks::{RocksEngine, RocksOptions};

use super::*;
use crate::process::run;

/// Starts a cluster with the table, and returns its digest too. No background task reads the rows.
async fn start_with_table(root: &Path, options: &[&'static str]) -> (Cluster, Vec<u16>, String) {
    let (cluster, http) = start_three(root, options);
    let client = cluster.nodes[0].connect().await;
    execute(&client, &["ALTER SYSTEM SET autovacuum = off", CREATE_TABLE]).await;
    let digest = query(&client, DIGEST).await;
    // Followers have applied the rows once they have a later entry.
    execute(&client, &["CREATE TABLE later (a text)"]).await;
    wait_for_voters(&cluster, ["1", "2", "3"]);
    (cluster, http, digest)
}

/// Flips a bit in the middle of the SST file with the table's rows.
fn corrupt_rows(store: &Path) {
    let files = read_files(&store.join("data")).into_iter();
    let tables = files.filter(|(path, _)| path.extension().is_some_and(|extension| extension == "sst"));
    let (path, bytes) = tables.max_by_key(|(_, bytes)| bytes.len()).unwrap();
    let (file, at) = (fs::File::options().write(true).open(path).unwrap(), bytes.len() / 2);
    file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
}

/// Restarts a node with `bits` inverted in a byte of the last row, under a valid checksum.
fn falsify_a_row(node: &mut Node, bits: u8) {
    node.stop();
    {
        let engine = RocksEngine::open(&node.store.join("data"), &RocksOptions::default()).unwrap();
        let (mut rows, mut batch) = (engine.iter(Cf::Data, &[], &[]).unwrap(), WriteBatch::default());
        rows.seek_to_last();
        let mut value = rows.value().to_vec();
        value[100] ^= bits;
        batch.put(Cf::Data, rows.key().to_vec(), value);
        engine.write(&batch).and_then(|()| engine.flush()).unwrap();
    }
    restart(node);
}

async fn move_lease(cluster: &Cluster, node: u64) {
    execute(&cluster.nodes[2].connect().await, &[&format!("ALTER RANGE 1 RELOCATE LEASE TO {node}")]).await;
}

fn check(node: &Node) -> (bool, String) {
    let (success, output, _) = run(&["node", "check", "--host", &node.rpc_address()]);
    (success, output)
}

/// Waits until the first node has become node 4, and checks that its new replica is right.
async fn assert_first_node_is_replaced(cluster: &Cluster, digest: &str) {
    cluster.nodes[0].wait_for_output("node     4");
    wait_for_voters(cluster, ["2", "3", "4"]);
    move_lease(cluster, 4).await;
    assert_eq!(query(&cluster.nodes[0].connect().await, DIGEST).await, digest);
    let (success, output) = check(&cluster.nodes[1]);
    assert!(success && output.contains("3 of 3 replicas agree"), "{output}");
}

#[tokio::test]
#[ignore = "long"]
async fn query_that_meets_a_corrupt_block_succeeds_and_the_store_is_replaced() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, http, digest) = start_with_table(root.path(), &[]).await;
    cluster.nodes[0].stop();
    restart(&mut cluster.nodes[0]);
    move_lease(&cluster, 1).await;
    let client = cluster.nodes[0].connect().await;
    corrupt_rows(&cluster.nodes[0].store);
    assert_eq!(query(&client, DIGEST).await, digest);
    drop(client);

    assert_first_node_is_replaced(&cluster, &digest).await;
    assert!(cluster.nodes[0].log().contains("found damage in the store"));
    assert_eq!(metric(http[0], "cairn_store_damaged"), Some(0.0));
    assert_eq!(metric(http[0], "cairn_store_quarantined"), Some(1.0));
    let (_, output, error) =
        run(&["debug", "check", cluster.nodes[0].store.join("quarantine").to_str().unwrap()]);
    assert!(output.contains("checksum mismatch"), "{output}{error}");
}

#[tokio::test]
#[ignore = "long"]
async fn leaseholder_with_a_wrong_row_is_outvoted_only_by_two_equal_replicas() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, http, digest) = start_with_table(root.path(), &[]).await;
    falsify_a_row(&mut cluster.nodes[0], 1);
    falsify_a_row(&mut cluster.nodes[1], 2);
    let (success, output) = check(&cluster.nodes[0]);
    assert!(!success && output.contains("no majority agrees"), "{output}");
    let total = |name| http.iter().filter_map(|port| metric(*port, name)).sum::<f64>();
    assert_eq!((total("cairn_shards_inconsistent"), total("cairn_store_damaged")), (1.0, 0.0));

    // This restores the row.
    falsify_a_row(&mut cluster.nodes[1], 2);
    move_lease(&cluster, 1).await;
    assert_ne!(query(&cluster.nodes[0].connect().await, DIGEST).await, digest);
    let (success, output) = check(&cluster.nodes[1]);
    assert!(!success && output.contains("node 1 differs from the majority"), "{output}");
    assert_first_node_is_replaced(&cluster, &digest).await;
}

#[tokio::test]
#[ignore = "long"]
async fn node_with_a_damaged_log_is_replaced_at_startup() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, _, digest) = start_with_table(root.path(), &[]).await;
    cluster.nodes[0].kill();
    let text = query(&cluster.nodes[1].connect().await, "SELECT md5('1.1')").await;
    corrupt_log(&cluster.nodes[0].store, &text);
    cluster.nodes[0].relaunch(&[]);
    assert_first_node_is_replaced(&cluster, &digest).await;
}

#[tokio::test]
#[ignore = "long"]
async fn damaged_store_keeps_voting_until_the_others_have_a_majority() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, http, digest) =
        start_with_table(root.path(), &["--consistency-check-interval=500ms"]).await;
    cluster.nodes[0].stop();
    restart(&mut cluster.nodes[0]);
    move_lease(&cluster, 1).await;
    cluster.nodes[2].kill();
    corrupt_rows(&cluster.nodes[0].store);
    wait_until("the background check finds it", async || {
        cluster.nodes[0].log().contains("no majority of intact")
    })
    .await;
    cluster.wait_for_status(|rows| rows[0].membership == "damaged" && rows[1].lease == "yes");
    assert_eq!(metric(http[0], "cairn_store_damaged"), Some(1.0));
    let client = cluster.nodes[0].connect().await;
    execute(&client, &["INSERT INTO later VALUES ('needs the damaged voter')"]).await;
    assert_eq!(query(&client, DIGEST).await, digest);
    assert!(!cluster.nodes[0].store.join("quarantine").exists());
    drop(client);

    restart(&mut cluster.nodes[2]);
    assert_first_node_is_replaced(&cluster, &digest).await;
}

#[tokio::test]
#[ignore = "long"]
async fn single_node_serves_its_intact_data_after_a_failed_compaction() {
    let root = tempfile::tempdir().unwrap();
    let (mut node, http) = start(&root.path().join("n1"), &[], &[]);
    execute(&node.connect().await, &[CREATE_TABLE]).await;
    node.stop();
    corrupt_rows(&node.store);
    {
        let config = cairn_server::node::NodeConfig { store: node.store.clone(), ..Default::default() };
        let volume = cairn_server::env::volume::DirectoryVolume::new(&config);
        let damage = cairn_server::repair::RepairState::new(volume).damage;
        let engine =
            RocksEngine::open(&node.store.join("data"), &RocksOptions { damage, ..Default::default() });
        let compacted = engine.unwrap().compact(Cf::Data, &[], &[]);
        assert!(matches!(compacted, Err(cairn_kv::Error::Corruption(_))), "{compacted:?}");
    }
    // Each stop writes a file that overlaps the corrupt one. Four would start a compaction.
    for round in 1..=6 {
        restart(&mut node);
        assert_eq!(metric(http, "cairn_store_damaged"), Some(1.0));
        let client = node.connect().await;
        execute(&client, &[&format!("INSERT INTO t VALUES (-{round}), (1000 + {round})")]).await;
        assert_eq!(query(&client, DIGEST).await, "XX001");
        drop(client);
        node.stop();
    }
}
