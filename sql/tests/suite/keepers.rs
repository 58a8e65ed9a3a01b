//! Locks that a session keeps between its transactions, advisory ones and that of its temporary tables, while leaseholders change.

use std::sync::Arc;
use std::task::Poll;

use cairn_sql::SqlState;
use cairn_sql::ddl::garbage;
use cairn_sql::session::SqlNode;

use crate::cluster::{Cluster, NODES, delayed, id};
use crate::many_rows::move_lease;
use crate::nodes::{Client, config};

/// The leaseholder forgets what the node behind it has: it gives that one up, or the lease goes to the third node, which hears of it too late, and comes back.
async fn forget(cluster: &Cluster, first: usize, is_given_up: bool) {
    if is_given_up {
        let gateway = cluster.db((first + 1) % NODES).expect("it runs").gateway().expect("it is remote");
        cluster.db(first).expect("it runs").gateway_gone(gateway);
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
fn a_session_does_not_go_on_without_its_advisory_locks() {
    for is_given_up in [true, false] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let first = cluster.up().await;
            let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
            let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
            let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 2));
            client.sql("SELECT pg_advisory_lock(1)").await;
            forget(&cluster, first, is_given_up).await;
            assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["1"]);
            let outcome = client.run("SELECT 1").await.map_err(|error| error.state());
            assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN), "given up: {is_given_up}");
        });
    }
}

#[test]
fn a_session_at_work_keeps_its_advisory_locks_while_the_lease_moves() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
        let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        for to in [(first + 2) % NODES, first] {
            move_lease(&cluster, to).await;
            client.sql("SELECT 1").await;
        }
        assert_eq!(other.sql("SELECT pg_try_advisory_lock(1)::int").await, ["0"]);
    });
}

#[test]
fn an_idle_session_keeps_its_advisory_locks_while_the_lease_moves() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
        let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 2));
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
fn a_session_of_the_leaseholders_own_node_keeps_its_advisory_locks_while_the_lease_moves() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
        let (mut client, mut other) = (Client::new(&near, 1), Client::new(&far, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        // Longer than a gateway may be silent.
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
fn a_session_of_a_leaseholder_that_was_cut_off_does_not_go_on_without_its_advisory_locks() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
        let (mut client, mut other) = (Client::new(&near, 1), Client::new(&far, 2));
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
fn a_temporary_table_that_was_collected_is_not_taken_for_empty() {
    for is_given_up in [true, false] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let first = cluster.up().await;
            let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
            let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
            let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 2));
            other.sql("CREATE TABLE t (n int)").await;
            client.sql("CREATE TEMPORARY TABLE mine (n int)").await;
            client.sql("INSERT INTO mine VALUES (1)").await;
            forget(&cluster, first, is_given_up).await;
            // Nothing is collected before there is a threshold.
            other.sql("VACUUM t").await;
            garbage::collect(near.env()).await.expect("collects");
            let outcome = client.run("SELECT n FROM mine").await.map_err(|error| error.state());
            assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN), "given up: {is_given_up}");
        });
    }
}

/// The node with the lease, and a session at another one that has run `makes`, and whose lock is forgotten.
async fn forgotten(cluster: &Cluster, makes: &str) -> (Arc<SqlNode>, Client) {
    let first = cluster.up().await;
    let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
    let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
    let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 2));
    other.sql("CREATE TABLE t (n int)").await;
    // Nothing is collected before there is a threshold, which a new leaseholder does not raise at once.
    cluster.sleep_ms(4_000).await;
    other.sql("VACUUM t").await;
    client.sql(makes).await;
    forget(cluster, first, true).await;
    (near, client)
}

const TABLE: &str = "CREATE TEMPORARY TABLE mine (n int); INSERT INTO mine VALUES (1)";

#[test]
fn nothing_goes_on_with_temporary_relations_that_were_collected() {
    for (makes, uses) in [
        (TABLE, "ALTER TABLE mine ALTER n TYPE bigint"),
        (TABLE, "COPY mine FROM STDIN"),
        ("CREATE TEMPORARY SEQUENCE s; SELECT nextval('s')", "SELECT nextval('s')"),
    ] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let (near, mut client) = forgotten(&cluster, makes).await;
            garbage::collect(near.env()).await.expect("collects");
            let outcome = client.run(uses).await.map_err(|error| error.state());
            assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN), "{uses}");
        });
    }
}

#[test]
fn temporary_relations_that_nobody_has_collected_outlive_their_lock() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let makes = format!("{TABLE}; CREATE TEMPORARY SEQUENCE s; ALTER SEQUENCE s RESTART 7");
        let (_near, mut client) = forgotten(&cluster, &makes).await;
        client.sql("ALTER TABLE mine ALTER n TYPE bigint").await;
        assert_eq!(client.sql("SELECT n, nextval('s') FROM mine").await, ["1|7"]);
    });
}

#[test]
fn a_collector_that_is_cut_short_leaves_no_temporary_table_that_passes_for_whole() {
    for polls in 1..200 {
        let cluster = Cluster::new(1, config());
        let is_through = cluster.run(async {
            let (near, mut client) = forgotten(&cluster, TABLE).await;
            // It goes at each place where it waits, as with its node or its lease.
            let (mut collects, mut left) = (Box::pin(garbage::collect(near.env())), polls);
            let is_through = std::future::poll_fn(|context| {
                left -= 1;
                let is_through = collects.as_mut().poll(context).is_ready();
                if is_through || left == 0 { Poll::Ready(is_through) } else { Poll::Pending }
            })
            .await;
            drop(collects);
            cluster.sleep_ms(100).await;
            match client.run("SELECT n FROM mine").await {
                Ok(rows) => assert_eq!(rows, ["1"], "after {polls} polls"),
                Err(error) => assert_eq!(error.state(), SqlState::ADMIN_SHUTDOWN, "after {polls} polls"),
            }
            is_through
        });
        if is_through {
            return;
        }
    }
    panic!("the collector does not come to an end");
}

#[test]
fn a_session_at_a_node_that_is_cut_off_does_not_go_on_with_advisory_locks() {
    for behind in [0, 1] {
        let cluster = Cluster::new(1, config());
        cluster.run(async {
            let first = cluster.up().await;
            let lonely = (first + behind) % NODES;
            let third =
                SqlNode::open(cluster.db((first + 2) % NODES).expect("it runs")).await.expect("opens");
            let node = SqlNode::open(cluster.db(lonely).expect("it runs")).await.expect("opens");
            let (mut other, mut client) = (Client::new(&third, 1), Client::new(&node, 2));
            client.sql("SELECT pg_advisory_lock(1)").await;
            cluster.isolate(lonely);
            cluster.sleep_ms(5_000).await;
            assert_eq!(
                other.sql("SELECT pg_try_advisory_lock(1)::int, pg_try_advisory_lock(2)::int").await,
                ["1|1"]
            );
            assert!(client.run("SELECT 1").await.is_err(), "{behind} behind the leaseholder");
            let mut late = Client::new(&node, 3);
            late.sql("BEGIN").await;
            assert!(late.run("SELECT pg_advisory_lock(2)").await.is_err(), "{behind} behind the leaseholder");
        });
    }
}

#[test]
fn the_loss_of_an_advisory_lock_is_reported_at_once() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let first = cluster.up().await;
        let near = SqlNode::open(cluster.db(first).expect("it runs")).await.expect("opens");
        let far = SqlNode::open(cluster.db((first + 1) % NODES).expect("it runs")).await.expect("opens");
        let (mut other, mut client) = (Client::new(&near, 1), Client::new(&far, 2));
        client.sql("SELECT pg_advisory_lock(1)").await;
        near.db().gateway_gone(far.db().gateway().expect("it is remote"));
        other.sql("SELECT pg_advisory_lock(1)").await;
        let outcome = client.run("SELECT 1").await.map_err(|error| error.state());
        assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN));
    });
}

#[test]
fn a_cursor_over_a_collected_temporary_table_fails() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let makes = format!("BEGIN; {TABLE}; COMMIT; BEGIN; DECLARE c CURSOR FOR TABLE mine");
        let (near, mut client) = forgotten(&cluster, &makes).await;
        garbage::collect(near.env()).await.expect("collects");
        let outcome = client.run("FETCH ALL FROM c").await.map_err(|error| error.state());
        assert_eq!(outcome, Err(SqlState::ADMIN_SHUTDOWN));
    });
}
