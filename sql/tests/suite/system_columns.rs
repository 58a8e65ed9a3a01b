//! `ctid` and `cairn_commit_timestamp` across transactions, sessions and nodes.

use std::cell::Cell;
use std::collections::BTreeMap;

use cairn_sql::SqlState;

use crate::cluster::NODES;
use crate::distribution::{cluster, connect};
use crate::nodes::{Client, with_nodes};

#[test]
fn a_ctid_from_elsewhere_selects_no_other_row() {
    with_nodes(1, |_, nodes| async move {
        let (mut local, mut remote) = (Client::new(&nodes[0], 1), Client::new(&nodes[1], 2));
        local.sql("CREATE TABLE t (id text PRIMARY KEY, n int)").await;
        local.sql("INSERT INTO t SELECT repeat('x', 1000) || g, g FROM generate_series(1, 1200) g").await;
        let find = |ctid: &str| format!("SELECT n FROM t WHERE ctid = '{ctid}'");
        let (seventh, unknown) = ("SELECT ctid FROM t WHERE n = 7", Err(SqlState::FEATURE_NOT_SUPPORTED));
        // A few ctids outlast their transaction, but only in their session.
        let ctid = remote.sql(seventh).await.remove(0);
        assert_eq!(remote.sql(&find(&ctid)).await, ["7"]);
        local.sql("BEGIN; SELECT ctid FROM t").await;
        assert_eq!(local.run(&find(&ctid)).await.map_err(|error| error.state()), unknown);
        local.sql("ROLLBACK").await;
        // Many are freed with their transaction.
        remote.sql("BEGIN; SELECT ctid FROM t").await;
        assert_eq!(remote.sql(&find(&ctid)).await, ["7"]);
        remote.sql("COMMIT").await;
        remote.sql("BEGIN; SELECT ctid FROM t WHERE n <> 7").await;
        assert_eq!(remote.run(&find(&ctid)).await.map_err(|error| error.state()), unknown);
        let ctid = local.sql("SELECT ctid FROM t").await.remove(0);
        assert_eq!(local.run(&find(&ctid)).await.map_err(|error| error.state()), unknown);
    });
}

/// Otherwise a user could find out which keys a filter has numbered before it hid their rows.
#[test]
fn a_ctid_does_not_show_when_it_was_assigned() {
    with_nodes(1, |_, nodes| async move {
        let mut client = Client::new(&nodes[0], 1);
        client.sql("CREATE TABLE t (id text PRIMARY KEY)").await;
        client.sql("INSERT INTO t SELECT generate_series(1, 50)").await;
        let blocks = "SELECT count(DISTINCT split_part(ctid::text, ',', 1)) FROM t";
        assert_eq!(client.sql(blocks).await, ["50"]);
    });
}

#[test]
fn an_array_of_ctids_from_a_query_is_looked_up_by_the_whole_key() {
    with_nodes(1, |_, nodes| async move {
        let mut client = Client::new(&nodes[0], 1);
        client.sql("CREATE TABLE t (a int, b text, PRIMARY KEY (a, b))").await;
        let by_array =
            client.sql("EXPLAIN DELETE FROM t WHERE ctid = ANY (ARRAY(SELECT ctid FROM t LIMIT 9))").await;
        assert_eq!(
            by_array,
            client.sql("EXPLAIN DELETE FROM t WHERE ctid IN (SELECT ctid FROM t LIMIT 9)").await
        );
    });
}

/// Follows the recipe of `docs/user/system-columns.md` while transactions of different lengths
/// commit in one shard or in several, so that they end in another order than they begin.
#[test]
fn incremental_reads_miss_no_commit() {
    for (seed, level) in [(0, "read committed"), (1, "repeatable read"), (2, "serializable")] {
        let cluster = cluster(seed);
        cluster.run(async {
            let leaseholder = cluster.start_all().await;
            let mut reader = connect(&cluster, (leaseholder + seed as usize) % NODES, 1).await;
            reader.sql("CREATE TABLE t (id int PRIMARY KEY, v int)").await;
            reader.sql("INSERT INTO t SELECT g, 0 FROM generate_series(0, 59) g").await;
            reader.sql("ALTER TABLE t SPLIT AT VALUES (30) WITH NEW SHARD").await;
            reader.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            let running = Cell::new(NODES);
            let write = async |node: usize| {
                let mut writer = connect(&cluster, node, 2 + node as u32).await;
                // Each row is written once, so no later write makes up for a missed one.
                for round in 0..10 {
                    let (id, pause) = (NODES * round + node, 0.007 * (node + 1) as f64);
                    let ids = if round % 2 == 0 { format!("{id}, {id} + 30") } else { id.to_string() };
                    let update = format!("UPDATE t SET v = 1 WHERE id IN ({ids})");
                    writer.sql(&format!("BEGIN; {update}; SELECT pg_sleep({pause}); COMMIT")).await;
                }
                running.set(running.get() - 1);
            };
            let read = async {
                let (mut copy, mut position, mut received) = (BTreeMap::new(), 0_i64, 0);
                loop {
                    let is_last = running.get() == 0;
                    let changes =
                        format!("SELECT id, v, cairn_commit_timestamp FROM t WHERE cairn_commit_timestamp > {position}");
                    for row in reader.sql(&changes).await {
                        let values: Vec<i64> = row.split('|').map(|value| value.parse().unwrap()).collect();
                        copy.insert(values[0], values[1]);
                        position = position.max(values[2]);
                        received += values[1];
                    }
                    if is_last {
                        return (copy, received);
                    }
                    cluster.sleep_ms(3).await;
                }
            };
            let ((copy, received), ..) = futures_util::join!(read, write(0), write(1), write(2));
            let copy: Vec<String> = copy.iter().map(|(id, v)| format!("{id}|{v}")).collect();
            assert_eq!(copy, reader.sql("SELECT id, v FROM t ORDER BY id").await, "{level}");
            assert_eq!(received, 45, "{level}: each update arrives once");
        });
    }
}

#[test]
fn the_commit_timestamp_is_that_of_the_version_read() {
    with_nodes(1, |_, nodes| async move {
        for (number, node) in nodes.iter().enumerate() {
            let (mut reader, mut writer) = (Client::new(node, 1), Client::new(&nodes[0], 2));
            let stamps =
                format!("SELECT count(cairn_commit_timestamp), max(cairn_commit_timestamp) FROM t{number}");
            writer.sql(&format!("CREATE TABLE t{number} (id int PRIMARY KEY, v int)")).await;
            writer.sql(&format!("INSERT INTO t{number} SELECT generate_series(1, 3000)")).await;
            reader.sql("BEGIN ISOLATION LEVEL REPEATABLE READ").await;
            let first = reader.sql(&stamps).await;
            writer.sql(&format!("UPDATE t{number} SET v = 1 WHERE id <= 10")).await;
            assert_eq!(reader.sql(&stamps).await, first);
            reader.sql(&format!("UPDATE t{number} SET v = 2 WHERE id > 1000")).await;
            assert_eq!(reader.sql(&stamps).await, [first[0].replace("3000|", "1000|")]);
            reader.sql("COMMIT").await;
            let distinct = format!("SELECT count(DISTINCT cairn_commit_timestamp) FROM t{number}");
            assert_eq!(writer.sql(&distinct).await, ["3"]);
        }
    });
}
