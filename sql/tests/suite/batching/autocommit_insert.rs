//! A single-row INSERT that runs and commits in one request.

use std::cell::Cell;

use cairn_kv::sim::Link;
use cairn_sql::session::SqlNode;

use super::{LEVELS, Nodes, shipping_config, start};
use crate::cluster::{Cluster, NODES, id};
use crate::nodes::Client;
use crate::sink::TextSink;

const SCHEMA: &str = "CREATE TABLE parent (id int PRIMARY KEY); INSERT INTO parent VALUES (1);
    CREATE TABLE log (v int);
    CREATE TABLE plain (id int PRIMARY KEY);
    CREATE TABLE t (id int PRIMARY KEY, code int UNIQUE, v int, parent int REFERENCES parent);
    INSERT INTO t VALUES (1, 1)";

/// Runs a test with one shard, and with `plain` and `t` in shards of their own.
fn with_nodes(test: impl AsyncFn(&Cluster, Nodes)) {
    for splits in [&[][..], &[("plain", 0), ("t", 0)]] {
        let cluster = Cluster::new(0, shipping_config());
        cluster.run(async { test(&cluster, start(&cluster, SCHEMA, splits).await).await });
    }
}

#[test]
fn needs_one_request() {
    with_nodes(async |cluster, nodes| {
        // The leaseholder of `plain` needs a SQL layer to run shipped statements.
        let third = cluster.db((nodes.gateway_index + 2) % NODES).expect("node is running");
        let _third = SqlNode::open(third).await.expect("opens");
        let (mut client, last_key) = (Client::new(&nodes.gateway, 2), Cell::new(1));
        let with_new_key =
            |sql: &str| sql.replace('?', &(last_key.replace(last_key.get() + 1) + 1).to_string());
        for level in LEVELS.into_iter().filter(|level| *level != "repeatable read") {
            client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            for sql in ["INSERT INTO plain VALUES (?) RETURNING id", "INSERT INTO log VALUES (?)"] {
                let simple = async || drop(client.sql(&with_new_key(sql)).await);
                let sent = cluster.count_requests(nodes.gateway_index, simple).await;
                assert_eq!(sent.iter().sum::<u64>(), 1, "{level}: {sql}");
                let extended = async || {
                    let (session, sink) = (&mut client.0, &mut TextSink::default());
                    session.parse("", &with_new_key(sql), &[]).await.expect("parses");
                    session.bind("", "", &[], &[], &[]).await.expect("binds");
                    session.set_sync_follows(true);
                    session.execute("", 0, sink).await.expect("inserts");
                    session.sync(false, sink).await.expect("commits");
                    assert_eq!(sink.tag, "INSERT 0 1");
                };
                let sent = cluster.count_requests(nodes.gateway_index, extended).await;
                assert_eq!(sent.iter().sum::<u64>(), 1, "{level}, extended protocol: {sql}");
            }
        }
    });
}

#[test]
fn reports_the_same_errors_as_an_insert_in_a_block() {
    with_nodes(async |_, nodes| {
        let mut client = Client::new(&nodes.gateway, 2);
        for values in [
            "(1, 1) RETURNING id",
            "(2, 1)",
            "(1, 2, 0, 1)",
            "(2, 1, 0, 99)",
            "(2, 2, 0, 99)",
            "(1, 2, 0) RETURNING 1 / v",
            "(2, 2, 0) RETURNING 1 / v",
            "(1) RETURNING pg_notify('channel', '')",
        ] {
            let (sql, mut sink) = (format!("INSERT INTO t VALUES {values}"), TextSink::default());
            let expected = client.run(&format!("SELECT; {sql}")).await.expect_err("fails");
            let error = client.0.simple_query(&sql, &mut sink).await.expect_err("fails");
            assert_eq!(
                (error.message(), &error.fields().detail),
                (expected.message(), &expected.fields().detail)
            );
            assert!(sink.rows.is_empty() && sink.tag.is_empty(), "{sql}");
        }
        assert_eq!(client.sql("SELECT id FROM t").await, ["1"]);
    });
}

#[test]
fn waits_for_a_concurrent_insert_of_its_key() {
    with_nodes(async |cluster, nodes| {
        let (mut client, mut other) = (Client::new(&nodes.gateway, 2), Client::new(&nodes.leaseholder, 3));
        for (key, end, expected) in [(2, "ROLLBACK", None), (3, "COMMIT", Some(*b"23505"))] {
            let sql = format!("INSERT INTO t VALUES ({key})");
            other.sql(&format!("BEGIN; {sql}")).await;
            client.sql("SET lock_timeout = 5").await;
            assert_eq!(client.run(&sql).await.expect_err("times out").state().0, *b"55P03");
            client.sql("RESET lock_timeout").await;
            let (outcome, _) = futures_util::join!(client.run(&sql), async {
                cluster.sleep_ms(30).await;
                other.sql(end).await
            });
            assert_eq!(outcome.err().map(|error| error.state().0), expected);
        }
    });
}

#[test]
fn maintains_an_index_that_was_created_while_it_waited() {
    with_nodes(async |cluster, nodes| {
        let mut client = Client::new(&nodes.gateway, 2);
        client.sql("SET enable_seqscan = off").await;
        for (key, node) in [(2, &nodes.gateway), (3, &nodes.leaseholder)] {
            client.sql(&format!("INSERT INTO t (id, v) VALUES (1{key}, 0)")).await;
            let (mut other, sql) =
                (Client::new(node, 3), format!("INSERT INTO t (id, v) VALUES ({key}, {key})"));
            other.sql("BEGIN; CREATE INDEX by_v ON t (v)").await;
            futures_util::join!(client.sql(&sql), async {
                cluster.sleep_ms(30).await;
                other.sql("COMMIT").await
            });
            assert_eq!(client.sql(&format!("SELECT count(*) FROM t WHERE v = {key}")).await, ["1"]);
            client.sql("DROP INDEX by_v").await;
        }
    });
}

#[test]
fn obeys_a_revocation_at_another_node() {
    with_nodes(async |_, nodes| {
        let (mut client, mut owner) = (Client::new(&nodes.gateway, 2), Client::new(&nodes.leaseholder, 3));
        owner.sql("CREATE ROLE visitor LOGIN").await;
        client.sql("SET ROLE visitor").await;
        for (key, values) in [(10, "(1)"), (11, "(2)"), (12, "(1), (2)"), (13, "(2), (3)")] {
            owner.sql("GRANT INSERT ON t TO visitor").await;
            client.sql(&format!("INSERT INTO t VALUES ({key})")).await;
            owner.sql("REVOKE INSERT ON t FROM visitor").await;
            let error = client.run(&format!("INSERT INTO t VALUES {values}")).await.expect_err("revoked");
            assert_eq!(error.state().0, *b"42501", "{values}");
        }
    });
}

#[test]
fn a_resent_commit_does_not_find_its_own_row() {
    let cluster = Cluster::new(0, shipping_config());
    cluster.run(async {
        let nodes = start(&cluster, SCHEMA, &[]).await;
        let (mut client, first) = (Client::new(&nodes.gateway, 2), (nodes.gateway_index + 1) % NODES);
        client.sql("INSERT INTO t VALUES (2)").await;
        cluster.network.set_link(id(first), id(nodes.gateway_index), Link { cut: true, ..Link::default() });
        futures_util::join!(client.sql("INSERT INTO t VALUES (3)"), async {
            cluster.sleep_ms(30).await;
            assert_eq!(Client::new(&nodes.leaseholder, 3).sql("SELECT max(id) FROM t").await, ["3"]);
            assert!(cluster.transfer_lease(first, (first + 1) % NODES).await);
        });
    });
}
