//! A node with a full or slow disk loses its leases and then its replicas, and serves SQL meanwhile.

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};

async fn wait_until(cluster: &ScaleCluster, seconds: u64, what: &str, condition: impl Fn() -> bool) {
    let deadline = cluster.now_ms() + seconds * 1_000;
    while !condition() {
        assert!(cluster.now_ms() < deadline, "timed out waiting until {what}");
        cluster.sleep(200).await;
    }
}

#[test]
fn leaseholder_with_an_unhealthy_disk_is_replaced() {
    for is_full in [true, false] {
        let topology = Topology { rebalances_leases: false, ..Topology::local(4) };
        ScaleCluster::run(1, topology, async |cluster| {
            cluster.start_spare_nodes().await;
            cluster.sql(0, "CREATE TABLE t (a int PRIMARY KEY)").await;
            let node = (0..3).find(|node| cluster.db(*node).has_lease()).unwrap();
            let (db, other) = (cluster.db(node), (node + 1) % 3);
            if is_full {
                db.store().set_disk_space(1 << 20, 1 << 30);
            } else {
                cluster.set_sync_latency(node, 120);
            }
            wait_until(cluster, 60, "the lease leaves", || db.store().leased_shards().is_empty()).await;
            cluster.sleep(2_000).await;

            // A paused replica does not learn of the split.
            cluster.sql(other, "INSERT INTO t SELECT generate_series(1, 100)").await;
            cluster.sql(other, "ALTER TABLE t SPLIT AT VALUES (50) WITH NEW SHARD").await;
            cluster.sql(node, "INSERT INTO t VALUES (0), (101)").await;
            assert_eq!(cluster.sql(node, "SELECT count(*) FROM t").await, ["102"]);

            wait_until(cluster, 400, "the replicas leave", || db.store().ranges().shard_ids().is_empty())
                .await;
            cluster.crash(other);
            cluster.sleep(5_000).await;
            assert_eq!(cluster.sql(3, "SELECT count(*) FROM t").await, ["102"]);
        });
    }
}
