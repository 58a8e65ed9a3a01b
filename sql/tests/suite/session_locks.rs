//! Tests of session-level locks across lease transfers and network partitions.
//!
//! A session holds its advisory locks between transactions. They must survive a lease transfer. If
//! one is lost, the session must be terminated (57P01) before it can rely on it. Temporary tables
//! depend on no lock.

use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_sql_ddl::garbage;
use cairn_txn::{DbConfig, TestingKnobs};

use crate::bulk_operations::move_lease;
use crate::cluster::{Cluster, NODES, delayed, id};
use crate::nodes::{Client, config};

/// Makes a lease transfer lose the lock table, as a failure does.
pub fn without_handovers() -> DbConfig {
    DbConfig { faults: TestingKnobs { lose_handovers: true, ..TestingKnobs::default() }, ..config() }
}

/// Makes the leaseholder `first` lose the locks of the gateway on the next node. With
/// `expire_gateway`, the leaseholder treats that gateway as dead. Otherwise the lease moves to the
/// third node, which hears from the gateway too late to recover its locks, and then moves back.
async fn lose_gateway_locks(cluster: &Cluster, first: usize, expire_gateway: bool) {
    if expire_gateway {
        let gateway = cluster
            .db((first + 1) % NODES)
            .expect("node is running")
            .gateway()
            .expect("node is a remote gateway");
        cluster.db(first).expect("node is running").remove_gateway(gateway);
    } else {
        let (gateway, third) = ((first + 1) % NODES, (first + 2) % NODES);
        cluster.network.set_link(id(gateway), id(third), delayed(200));
        move_lease(cluster, third).await;
        cluster.network.heal();
        move_lease(cluster, first).await;
    }
    cluster.sleep_ms(4_000).await;
}

#[test]
fn session_terminates_after_losing_advisory_lock() {
    for expire_gateway in [true, false] {
        let cluster = Cluster::new(1, without_handovers());
        cluster.run(async {
            let first = cluster.start_all().await;
            let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
            let remote = SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running"))
                .await
                .expect("opens");
            let (mut other, mut client) = (Client::new(&local, 1), Client::new(&remote, 2));
            client.sql("SELECT pg_advisory_lock(1)").await;
            lose_gateway_locks(&cluster, first, expire_gateway).await;
            assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["1"]);
            let outcome = client.run("SELECT 1").await.map_err(|error| error.state());
            assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN), "gateway expired: {expire_gateway}");
        });
    }
}

#[test]
fn active_session_keeps_advisory_lock_across_lease_transfers() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let remote =
            SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running")).await.expect("opens");
        let (mut other, mut client) = (Client::new(&local, 1), Client::new(&remote, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        for to in [(first + 2) % NODES, first] {
            move_lease(&cluster, to).await;
            client.sql("SELECT 1").await;
        }
        assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["0"]);
    });
}

#[test]
fn idle_session_keeps_advisory_lock_across_lease_transfers() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let remote =
            SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running")).await.expect("opens");
        let (mut other, mut client) = (Client::new(&local, 1), Client::new(&remote, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        for to in [2, 0, 1, 2, 0] {
            move_lease(&cluster, (first + to) % NODES).await;
            cluster.sleep_ms(50).await;
            assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["0"]);
        }
        assert_eq!(client.sql("SELECT pg_advisory_unlock(1)::int").await, ["1"]);
        assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["1"]);
    });
}

#[test]
fn local_session_keeps_advisory_lock_across_lease_transfers() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let remote =
            SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running")).await.expect("opens");
        let (mut client, mut other) = (Client::new(&local, 1), Client::new(&remote, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        // Wait longer than the timeout for an unresponsive gateway.
        cluster.sleep_ms(3_000).await;
        for to in [2, 0, 1] {
            move_lease(&cluster, (first + to) % NODES).await;
            cluster.sleep_ms(50).await;
            assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["0"]);
        }
        assert_eq!(client.sql("SELECT pg_advisory_unlock(1)::int").await, ["1"]);
        assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["1"]);
    });
}

#[test]
fn session_on_partitioned_leaseholder_terminates() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let remote =
            SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running")).await.expect("opens");
        let (mut client, mut other) = (Client::new(&local, 1), Client::new(&remote, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        cluster.isolate(first);
        cluster.sleep_ms(3_000).await;
        assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["1"]);
        cluster.network.heal();
        let outcome = client.run("SELECT 1").await.map_err(|error| error.state());
        assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN));
    });
}

#[test]
fn temporary_relations_survive_the_loss_of_all_locks() {
    for expire_gateway in [true, false] {
        let cluster = Cluster::new(1, without_handovers());
        cluster.run(async {
            let first = cluster.start_all().await;
            let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
            let remote = SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running"))
                .await
                .expect("opens");
            let (mut other, mut client) = (Client::new(&local, 1), Client::new(&remote, 2));
            other.sql("CREATE TABLE t (n int); CREATE ROLE ann").await;
            client
                .sql("SET ROLE ann; CREATE TEMP TABLE mine (n serial); INSERT INTO mine DEFAULT VALUES")
                .await;
            lose_gateway_locks(&cluster, first, expire_gateway).await;
            // Garbage collection does nothing until VACUUM has set a GC threshold.
            other.sql("VACUUM t").await;
            garbage::collect(local.env()).await.expect("collects");
            assert_eq!(client.sql("INSERT INTO mine DEFAULT VALUES; TABLE mine").await, ["1", "2"]);
            assert_eq!(other.run("DROP ROLE ann").await.unwrap_err().state(), SqlState::DEPENDENT_OBJECTS);
        });
    }
}

#[test]
fn session_on_partitioned_node_cannot_use_advisory_locks() {
    for offset in [0, 1] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let first = cluster.start_all().await;
            let isolated = (first + offset) % NODES;
            let third = SqlNode::open(cluster.db((first + 2) % NODES).expect("node is running"))
                .await
                .expect("opens");
            let node = SqlNode::open(cluster.db(isolated).expect("node is running")).await.expect("opens");
            let (mut other, mut client) = (Client::new(&third, 1), Client::new(&node, 2));
            client.sql("SELECT pg_advisory_lock(1)").await;
            cluster.isolate(isolated);
            cluster.sleep_ms(5_000).await;
            assert_eq!(
                other.sql("SELECT pg_try_advisory_lock(1)::int, pg_try_advisory_lock(2)::int").await,
                ["1|1"]
            );
            assert!(client.run("SELECT 1").await.is_err(), "node at offset {offset} from the leaseholder");
            let mut late = Client::new(&node, 3);
            late.sql("BEGIN").await;
            assert!(
                late.run("SELECT pg_advisory_lock(2)").await.is_err(),
                "node at offset {offset} from the leaseholder"
            );
        });
    }
}

#[test]
fn advisory_lock_loss_is_reported_immediately() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.start_all().await;
        let local = SqlNode::open(cluster.db(first).expect("node is running")).await.expect("opens");
        let remote =
            SqlNode::open(cluster.db((first + 1) % NODES).expect("node is running")).await.expect("opens");
        let (mut other, mut client) = (Client::new(&local, 1), Client::new(&remote, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        local.db().remove_gateway(remote.db().gateway().expect("node is a remote gateway"));
        other.sql("SELECT pg_advisory_lock(1)").await;
        let outcome = client.run("SELECT 1").await.map_err(|error| error.state());
        assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN));
    });
}
