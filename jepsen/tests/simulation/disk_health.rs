//! A node with a full or slow disk loses its leases and then its replicas, and serves SQL
//! meanwhile.

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use tokio::sync::oneshot;

async fn wait_until(cluster: &ScaleCluster, seconds: u64, what: &str, condition: impl Fn() -> bool) {
    let deadline = cluster.now_ms() + seconds * 1_000;
    while !condition() {
        assert!(cluster.now_ms() < deadline, "timed out waiting until {what}");
        cluster.sleep(200).await;
    }
}

#[test]
#[ignore = "long"]
fn leaseholder_with_an_unhealthy_disk_is_replaced() {
    for is_full in [true, false] {
        let topology = Topology { rebalances_leases: false, ..Topology::local(4) };
        ScaleCluster::run(1, topology, async |cluster| {
            cluster.start_spare_nodes().await;
            cluster.sql(0, "CREATE TABLE t (a int PRIMARY KEY)").await;
            let node = (0..3).find(|node| cluster.db(*node).has_lease()).unwrap();
            let (db, other) = (cluster.db(node), (node + 1) % 3);
            if is_full {
                cluster.set_free_space(node, Some(1 << 20));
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

/// Exhausts the disk of a follower, and then inserts over 128 KiB into the table `t`. Returns the
/// leaseholder, that follower and the other one.
async fn write_past_a_paused_follower(cluster: &ScaleCluster) -> [usize; 3] {
    cluster.sql(0, "CREATE TABLE t (a int PRIMARY KEY, b text)").await;
    let leader = (0..3).find(|node| cluster.db(*node).has_lease()).unwrap();
    let paused = (leader + 1) % 3;
    cluster.set_free_space(paused, Some(1 << 20));
    cluster.sleep(3_000).await;
    // The pause begins with the follower's next response.
    cluster.sql(leader, "INSERT INTO t VALUES (0, '')").await;
    cluster.sleep(1_000).await;
    cluster.sql(leader, "INSERT INTO t SELECT a, md5(a::text) FROM generate_series(1, 4096) a").await;
    cluster.sleep(1_000).await;
    [leader, paused, (leader + 2) % 3]
}

#[test]
fn clients_learn_that_a_needed_follower_lacks_space() {
    for loses_leader in [false, true] {
        ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
            let [leader, paused, other] = write_past_a_paused_follower(cluster).await;
            let (lost, survivor) = if loses_leader { (leader, other) } else { (other, leader) };
            let (mut session, (sender, outcome)) = (cluster.connect(survivor), oneshot::channel());
            cluster.crash(lost);
            cluster.sleep(5_000).await;
            cluster.spawn(survivor, async move {
                drop(sender.send(session.query("DELETE FROM t WHERE a = 0").await.map(drop)));
            });
            let error = outcome.await.unwrap().unwrap_err();
            let expected = match loses_leader {
                true => format!("node {} lacks the disk space", cluster.id(paused)),
                // The leaseholder refuses the write before it would wait for a quorum.
                false => format!("free disk space on node {} is below its reserve", cluster.id(paused)),
            };
            assert!(error.message().contains(&expected), "{error}");

            cluster.set_free_space(paused, None);
            cluster.sleep(5_000).await;
            assert_eq!(cluster.sql(survivor, "DELETE FROM t WHERE a = 0 RETURNING a").await, ["0"]);
        });
    }
}

#[test]
fn paused_node_reports_the_current_size_of_a_table() {
    ScaleCluster::run(1, Topology { rebalances_leases: false, ..Topology::local(3) }, async |cluster| {
        cluster.sql(0, "CREATE TABLE earlier AS SELECT generate_series(1, 500) AS a").await;
        let [leader, paused, _] = write_past_a_paused_follower(cluster).await;
        cluster.sleep(10_000).await;
        assert_eq!(cluster.sql(paused, "SELECT pg_relation_size('t') >= 65536").await, ["t"]);
        // The paused copy does not count in addition to the leaseholder's.
        let size = "SELECT pg_relation_size('earlier')";
        let expected: f64 = cluster.sql(leader, size).await[0].parse().unwrap();
        let actual: f64 = cluster.sql(paused, size).await[0].parse().unwrap();
        assert!((0.5..1.5).contains(&(actual / expected)), "{actual} and {expected}");
    });
}
