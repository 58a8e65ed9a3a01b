//! The round trips of short statements at a node without leases.

use super::{LEVELS, Nodes, start};
use crate::cluster::{Cluster, NODES, delayed, id};
use crate::nodes::{Client, config};

const RTT_MS: u64 = 10;

const SCHEMA: &str = "
    CREATE TABLE a (id int PRIMARY KEY, v int);
    CREATE TABLE b (id int PRIMARY KEY, v int);
    INSERT INTO a VALUES (1, 0), (2, 0), (11, 0), (12, 0);
    INSERT INTO b TABLE a";

/// Runs `test` with a READ COMMITTED client of the gateway, and one of the first leaseholder.
fn with_clients(splits: &[(&str, u32)], test: impl AsyncFnOnce(&Cluster, Client, Client)) {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let Nodes { leaseholder, gateway, gateway_index } = start(&cluster, SCHEMA, splits).await;
        (0..NODES).for_each(|to| cluster.network.set_link(id(gateway_index), id(to), delayed(RTT_MS)));
        let mut client = Client::new(&gateway, 2);
        client.sql("SET default_transaction_isolation = 'read committed'; SET enable_seqscan = off").await;
        test(&cluster, client, Client::new(&leaseholder, 3)).await;
    });
}

/// Returns the round trips of each statement, when they all run for the second time.
async fn trips(cluster: &Cluster, client: &mut Client, statements: &[&str]) -> Vec<u64> {
    let mut trips = Vec::new();
    for sql in statements.iter().chain(statements) {
        let start_ms = cluster.now_ms();
        client.sql(sql).await;
        trips.push((cluster.now_ms() - start_ms) / RTT_MS);
    }
    trips.split_off(statements.len())
}

#[test]
fn the_first_read_of_a_table_carries_its_lock() {
    for splits in [&[][..], &[("a", 10)]] {
        with_clients(splits, async |cluster, mut client, mut other| {
            for condition in ["= 11", "IN (11, 12)", "BETWEEN 11 AND 15"] {
                let [a, b] = ["a", "b"].map(|table| format!("SELECT v FROM {table} WHERE id {condition}"));
                let found = trips(cluster, &mut client, &["BEGIN", &a, &b, "COMMIT"]).await;
                // After the split, `b` is read at one shard, and locked at that of `a`.
                let second = if splits.is_empty() { 1 } else { 2 };
                assert_eq!(found, [0, 1, second, 1], "{condition}, {splits:?}");
                client.sql(&format!("BEGIN; {a}")).await;
                let refused = other.run("BEGIN; LOCK a NOWAIT").await.unwrap_err();
                assert_eq!(refused.state().as_str(), "55P03");
                futures_util::join!(client.sql("COMMIT"), other.sql("ROLLBACK"));
            }
        });
    }
}

#[test]
fn a_read_at_another_shard_adds_nothing_to_the_commit() {
    with_clients(&[("a", 10)], async |cluster, mut client, _| {
        let (update, read) = ("UPDATE a SET v = 1 WHERE id = 11", "SELECT v FROM b WHERE id = 1");
        let without = trips(cluster, &mut client, &["BEGIN", update, "COMMIT"]).await;
        let with = trips(cluster, &mut client, &["BEGIN", update, read, "COMMIT"]).await;
        assert_eq!(with[3], without[2]);
    });
}

#[test]
fn a_read_sees_the_commit_that_its_table_lock_has_waited_for() {
    for splits in [&[][..], &[("a", 10)]] {
        with_clients(splits, async |_, mut client, mut other| {
            for level in LEVELS {
                for query in ["SELECT v FROM a WHERE id = 11", "SELECT max(v) FROM a"] {
                    for change in ["LOCK a", "ALTER TABLE a ALTER v TYPE int USING v + 1"] {
                        client.sql(query).await;
                        client.sql(&format!("BEGIN ISOLATION LEVEL {level}")).await;
                        other.sql(&format!("BEGIN; {change}")).await;
                        let finish = "SELECT pg_sleep(0.1); UPDATE a SET v = v + 1; COMMIT";
                        let (seen, _) = futures_util::join!(client.sql(query), other.sql(finish));
                        assert_eq!(seen, other.sql(query).await, "{level}: {query} after {change}");
                        client.sql("COMMIT").await;
                    }
                }
            }
        });
    }
}

#[test]
fn an_advisory_lock_costs_one_trip_and_a_commit_releases_it() {
    with_clients(&[], async |cluster, mut client, mut other| {
        let (lock, update) = ("SELECT pg_advisory_xact_lock(1)", "UPDATE a SET v = 1 WHERE id = 1");
        assert_eq!(trips(cluster, &mut client, &[lock]).await, [2]);
        let without = trips(cluster, &mut client, &["BEGIN", update, "COMMIT"]).await;
        let with = trips(cluster, &mut client, &["BEGIN", lock, update, "COMMIT"]).await;
        assert_eq!(with, [0, 1, without[1], without[2]]);
        assert_eq!(other.sql("SELECT pg_try_advisory_xact_lock(1)::int").await, ["1"]);
        // Each statement under a session-level lock confirms it first.
        let session = ["SELECT pg_advisory_lock(1)", "SELECT pg_advisory_unlock(1)"];
        assert_eq!(trips(cluster, &mut client, &session).await, [1, 2]);
    });
}

#[test]
fn a_loop_doubles_its_sequence_reservations() {
    with_clients(&[], async |cluster, mut client, mut other| {
        client.sql("CREATE SEQUENCE s").await;
        let block = "DO 'BEGIN FOR i IN 1..500 LOOP PERFORM nextval(''s''); END LOOP; END'";
        let found = trips(cluster, &mut client, &[block]).await;
        assert!(found[0] <= 30, "{found:?}");
        assert_eq!(other.sql("SELECT nextval('s')").await, ["1001"], "unused values are returned");
        client.sql("ALTER SEQUENCE s RESTART CACHE 10").await;
        client.sql(block).await;
        assert_eq!(other.sql("SELECT nextval('s')").await, ["501"], "a session caches at most 10 values");
    });
}

#[test]
fn a_setting_makes_read_only_transactions_follower_reads() {
    with_clients(&[], async |cluster, mut client, _| {
        let query = "SELECT v FROM a WHERE id = 1";
        client.sql(&format!("CREATE PROCEDURE peek(OUT seen int) LANGUAGE sql AS '{query}'")).await;
        cluster.sleep_ms(6_000).await;
        client.sql("SET cairn.follower_reads = on; UPDATE a SET v = 1").await;
        assert_eq!(client.sql(query).await, ["1"]);
        assert_eq!(trips(cluster, &mut client, &["BEGIN READ ONLY", query, "COMMIT"]).await, [0, 0, 0]);
        client.sql("SET default_transaction_read_only = on").await;
        assert_eq!(client.sql(query).await, ["0"]);
        assert_eq!(client.sql("CALL peek(NULL)").await, ["0"]);
        client.sql(&format!("DO 'BEGIN ASSERT ({query}) = 0; END'")).await;
        client.sql("BEGIN; COPY (SELECT 1 / (v - 1) FROM a WHERE id = 1) TO STDOUT; COMMIT").await;
        cluster.sleep_ms(5_100).await;
        assert_eq!(client.sql(query).await, ["1"]);
    });
}

#[test]
fn a_prepared_follower_read_follows_the_time_and_the_privileges() {
    with_clients(&[], async |cluster, mut client, mut other| {
        other.sql("CREATE ROLE reader; GRANT SELECT ON a TO reader").await;
        cluster.sleep_ms(6_000).await;
        client.sql("UPDATE a SET v = 1; SET ROLE reader; PREPARE q AS SELECT v FROM a WHERE id = 1").await;
        client.sql("SET cairn.follower_reads = on; SET default_transaction_read_only = on").await;
        for (delay_ms, value) in [(0, "0"), (0, "0"), (5_100, "1"), (0, "1")] {
            cluster.sleep_ms(delay_ms).await;
            assert_eq!(client.sql("EXECUTE q").await, [value]);
        }
        other.sql("REVOKE SELECT ON a FROM reader").await;
        assert_eq!(client.run("EXECUTE q").await.unwrap_err().state().as_str(), "42501");
    });
}

#[test]
fn a_rollback_to_a_savepoint_withdraws_the_lock_that_timed_out() {
    for splits in [&[][..], &[("a", 10)]] {
        with_clients(splits, async |_, mut client, mut other| {
            for statement in ["UPDATE a SET v = 1 WHERE id = 11", "SELECT v FROM a WHERE id = 11"] {
                client.sql(statement).await;
                other.sql("BEGIN; LOCK a").await;
                client.sql("BEGIN; SET LOCAL lock_timeout = 50; SAVEPOINT s").await;
                assert_eq!(client.run(statement).await.unwrap_err().state().as_str(), "55P03");
                client.sql("ROLLBACK TO s; UPDATE b SET v = 1 WHERE id = 1").await;
                other.sql("ROLLBACK").await;
                client.sql(statement).await;
                assert_eq!(other.run("BEGIN; LOCK a NOWAIT").await.unwrap_err().state().as_str(), "55P03");
                futures_util::join!(client.sql("COMMIT"), other.sql("ROLLBACK"));
            }
        });
    }
}

#[test]
fn temporary_rows_cost_no_trips() {
    // DDL checks for new privileges and event triggers.
    let (statements, expected): (Vec<&str>, Vec<u64>) = [
        ("CREATE TEMP TABLE own (id serial PRIMARY KEY, v int UNIQUE)", 1),
        ("INSERT INTO own (v) VALUES (0)", 0),
        ("INSERT INTO own (v) SELECT generate_series(1, 1500)", 0),
        ("UPDATE own SET v = -v WHERE id > 10", 0),
        ("SELECT v FROM own WHERE id = 1", 0),
        ("SELECT count(*) FROM own", 0),
        ("DELETE FROM own WHERE v = 5", 0),
        ("DROP TABLE own", 1),
    ]
    .into_iter()
    .unzip();
    for splits in [&[][..], &[("a", 10)]] {
        with_clients(splits, async |cluster, mut client, _| {
            assert_eq!(trips(cluster, &mut client, &statements).await, expected);
            client.sql("BEGIN; UPDATE a SET v = 1 WHERE id = 11").await;
            assert_eq!(trips(cluster, &mut client, &statements).await, expected);
        });
    }
}

#[test]
fn a_temporary_table_fixes_a_repeatable_read_snapshot() {
    with_clients(&[], async |_, mut client, mut other| {
        client.sql("CREATE TEMP TABLE own (v int)").await;
        client.sql("BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE own").await;
        other.sql("UPDATE a SET v = 1").await;
        assert_eq!(client.sql("SELECT v FROM a WHERE id = 1").await, ["0"]);
    });
}

#[test]
fn an_unknown_outcome_ends_a_session_that_wrote_temporary_rows() {
    with_clients(&[], async |cluster, mut client, _| {
        client.sql("CREATE TEMP TABLE own (v int)").await;
        client.sql("BEGIN; INSERT INTO own VALUES (1); UPDATE a SET v = 1 WHERE id = 1").await;
        cluster.isolate((cluster.wait_for_leader(100).await + 2) % NODES);
        assert_eq!(client.run("COMMIT").await.unwrap_err().state().as_str(), "40003");
        assert_eq!(client.run("TABLE own").await.unwrap_err().state().as_str(), "57P01");
    });
}
