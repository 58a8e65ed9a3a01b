//! A cut link, a full quorum or a drained node affects only what depends on it.

use std::sync::Arc;

use cairn_kv::sim::Link;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::system::NodeEntry;
use cairn_txn::cluster_version::RELAYED_FRAMES;
use cairn_txn::{DbConfig, TestingKnobs};
use futures_util::future::join;

use crate::cluster::{Cluster, NODES, id};
use crate::nodes::{Client, config};

/// Returns the nodes, starting with the leaseholder of the catalog and of the table `near`. The
/// second leads the shard of `far` and of all later tables.
async fn start(cluster: &Cluster) -> Vec<Arc<SqlNode>> {
    let (first, mut nodes) = (cluster.start_all().await, Vec::new());
    for n in 0..NODES {
        nodes.push(SqlNode::open(cluster.db((first + n) % NODES).unwrap()).await.unwrap());
    }
    let tables = "CREATE TABLE near (id int PRIMARY KEY, v int); CREATE TABLE far (LIKE near INCLUDING ALL);
        INSERT INTO far SELECT g, 0 FROM generate_series(1, 300) g";
    Client::new(&nodes[0], 1).sql(tables).await;
    let far = nodes[0].catalog().tables().find(|table| table.name == "far").unwrap().row_storage();
    cluster.split_new_shard(&far.bounds().0, (first + 1) % NODES).await;
    cluster.sleep_ms(500).await;
    nodes
}

/// Cuts `links` while the third node has a transaction that blocks another. Returns whether it
/// commits.
fn survives_cut(seed: u64, config: DbConfig, links: &[(usize, usize)]) -> bool {
    let cluster = Cluster::new(seed, DbConfig { relays_requests: true, ..config });
    cluster.run(async {
        let nodes = start(&cluster).await;
        let (mut holder, mut waiter) = (Client::new(&nodes[2], 2), Client::new(&nodes[0], 3));
        holder
            .sql("BEGIN; INSERT INTO near VALUES (1); UPDATE far SET v = v + 1 WHERE id = 1 RETURNING v")
            .await;
        for &(from, to) in links {
            let cut = Link { cut: true, ..Link::default() };
            cluster.network.set_link(nodes[from].db().node(), nodes[to].db().node(), cut);
        }
        let commit = async {
            cluster.sleep_ms(3_000).await;
            holder.run("COMMIT").await
        };
        if join(commit, waiter.sql("UPDATE far SET v = v + 10 WHERE id = 1")).await.0.is_err() {
            return false;
        }
        let began = cluster.now_ms();
        holder
            .script("UPDATE far SET v = v + 1\nALTER TABLE far ADD w int\nSELECT sum(v) FROM far => 311")
            .await;
        assert!(cluster.now_ms() - began < 400, "{links:?}: {} ms", cluster.now_ms() - began);
        cluster.network.heal();
        cluster.sleep_ms(1_000).await;
        assert!((0..NODES).all(|node| nodes[2].db().store().relay_routes().relay_for(id(node)).is_none()));
        true
    })
}

#[test]
fn requests_are_relayed_around_a_cut_link() {
    let cuts: [&[(usize, usize)]; 4] = [&[(1, 2), (2, 1)], &[(1, 2)], &[(2, 1)], &[(0, 2), (2, 0)]];
    for (seed, links) in cuts.into_iter().enumerate() {
        assert!(survives_cut(seed as u64, config(), links), "{links:?}");
    }
    let faults = TestingKnobs { fence_relayed_gateway: true, ..TestingKnobs::default() };
    assert!(!survives_cut(0, DbConfig { faults, ..config() }, cuts[0]));
    assert!(!survives_cut(0, DbConfig { cluster_version: RELAYED_FRAMES - 1, ..config() }, cuts[0]));
}

#[test]
fn a_full_quorum_stops_only_the_writes_to_its_shard() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let nodes = start(&cluster).await;
        let mut client = Client::new(&nodes[2], 2);
        for (leader, script) in [
            (
                1,
                "INSERT INTO near VALUES (0)
                 DELETE FROM far WHERE id = 1 => 53100
                 CREATE INDEX ON far (v) => 53100
                 ALTER TABLE far SPLIT AT VALUES (100) WITH NEW SHARD
                 INSERT INTO far SELECT generate_series(1000, 2500) => 53100",
            ),
            (
                0,
                "DELETE FROM far WHERE id = 1
                 CREATE INDEX ON far (v)
                 DELETE FROM near => 53100
                 DROP TABLE near",
            ),
        ] {
            let shard = nodes[leader].db().store().leased_shards()[0];
            nodes[leader].report_disk_full(&[(shard, id(0))]).await;
            client.script(script).await;
            cluster.sleep_ms(3_000).await;
        }
    });
}

#[test]
fn a_drained_node_is_not_listed() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        cluster.start_all().await;
        let node = SqlNode::open(cluster.db(0).unwrap()).await.unwrap();
        let member = |n: usize| NodeEntry {
            id: id(n),
            cluster_id: String::new(),
            sql_address: format!("n{n}:5432"),
            locality: String::new(),
            is_leaving: false,
        };
        assert!(node.members.set(Box::new(move || (0..NODES).map(member).collect())).is_ok());
        let mut client = Client::new(&node, 1);
        // Some drivers read the columns by position.
        let first = client.sql("SELECT * FROM yb_servers() LIMIT 1").await;
        assert!(first[0].starts_with("n0|5432|0|primary|default|default|default|n0|"), "{first:?}");
        for (drained, hosts) in [(1, "n0,n2"), (0, "n2")] {
            cluster.db(drained).unwrap().set_drained();
            cluster.sleep_ms(200).await;
            client.script(&format!("SELECT host FROM yb_servers() => {hosts}")).await;
        }
    });
}
