//! Lower bounds of a commit timestamp, as historical reads and an outbox observe them.

use std::cell::Cell;

use futures_util::future::{join, join_all};

use crate::cluster::{Cluster, NODES, id};
use crate::distribution::connect;
use crate::nodes::{Client, config, with_nodes};

/// Runs `write` on each node. It reads, sleeps for 0.2 s and then inserts into `t`: a historical
/// read from the middle of the sleep must not see the row.
fn assert_commits_after_sleep(setup: &'static str, write: &'static str) {
    for node_index in [0, 1] {
        with_nodes(1, move |_, nodes| async move {
            let (mut reader, mut writer) = (Client::new(&nodes[0], 1), Client::new(&nodes[node_index], 2));
            reader.sql("CREATE TABLE source (n int PRIMARY KEY); INSERT INTO source VALUES (1)").await;
            reader.sql(setup).await;
            writer.sql("SET default_transaction_isolation = serializable").await;
            let clock = reader.sql("SELECT clock_timestamp() FROM pg_sleep(0.1)");
            let (_, middle) = futures_util::join!(writer.sql(write), clock);
            let historical = format!("SELECT count(*) FROM t AS OF SYSTEM TIME '{}'", middle[0]);
            assert_eq!(reader.sql(&historical).await, ["0"], "node {node_index}: {write}");
            assert_eq!(reader.sql("SELECT count(*) FROM t").await, ["1"]);
        });
    }
}

#[test]
fn a_commit_is_no_earlier_than_its_last_writing_statement() {
    for write in [
        "BEGIN; TABLE source; SELECT pg_sleep(0.2); INSERT INTO t VALUES (1); COMMIT",
        "DO $$BEGIN PERFORM FROM source; PERFORM pg_sleep(0.2); INSERT INTO t VALUES (1); END$$",
    ] {
        assert_commits_after_sleep("CREATE TABLE t (n int PRIMARY KEY)", write);
    }
}

#[test]
fn a_commit_is_no_earlier_than_its_sequence_values_and_row_ids() {
    for setup in ["CREATE TABLE t (id serial PRIMARY KEY, n int)", "CREATE TABLE t (n int)"] {
        assert_commits_after_sleep(
            setup,
            "INSERT INTO t (n) SELECT n FROM source, LATERAL pg_sleep(n * 0.2)",
        );
    }
}

/// Uses the definitions of the guide. Negative ids are in one shard, and positive ones in another.
#[test]
fn an_outbox_delivers_each_message_once() {
    let guide = include_str!("../../../docs/user/system-columns.md");
    let schema = guide
        .split("```")
        .find_map(|block| block.strip_prefix("sql\n").filter(|sql| sql.contains("TABLE outbox")));
    let insert = |id: i64| format!("INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES ({id}, '{id}')");
    for (seed, level) in [(1, "READ COMMITTED"), (2, "REPEATABLE READ"), (3, "SERIALIZABLE")] {
        let cluster = Cluster::new(seed, config());
        cluster.run(async {
            let first = cluster.start_all().await;
            let (mut relay, mut slow) = (connect(&cluster, 0, 1).await, connect(&cluster, 1, 2).await);
            relay.sql(schema.expect("the guide has an outbox")).await;
            relay.sql("ALTER TABLE outbox SPLIT AT VALUES (0) WITH NEW SHARD").await;
            let ranges = relay.sql("SHOW RANGES FROM TABLE outbox").await;
            let (range, other) = (ranges[1].split('|').nth(2).unwrap(), id((first + 1) % NODES));
            relay.sql(&format!("ALTER RANGE {range} RELOCATE LEASE TO {other}")).await;
            relay.sql("SET default_transaction_isolation = 'read committed'").await;
            slow.sql(&format!("BEGIN ISOLATION LEVEL {level}; {}", insert(-1))).await;

            let running = Cell::new(NODES);
            let write = async |node: usize| {
                let mut writer = connect(&cluster, node, 10 + node as u32).await;
                writer.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
                for id in (2..62).filter(|id| *id as usize % NODES == node) {
                    let both = [insert(id), insert(-id)];
                    writer.sql(&both.join(if id % 2 == 0 { ";" } else { "; COMMIT;" })).await;
                    cluster.sleep_ms(id as u64 % 7).await;
                }
                running.set(running.get() - 1);
            };
            let (mut delivered, mut batches) = (Vec::new(), 0);
            let mut poll = async || {
                let messages = relay.sql("SELECT next_messages('mail')").await;
                batches += usize::from(!messages.is_empty());
                delivered.extend(messages.iter().map(|id| id.parse::<i64>().unwrap()));
            };
            let poll_while_running = async {
                while running.get() > 0 {
                    poll().await;
                    cluster.sleep_ms(1).await;
                }
            };
            join(join_all((0..NODES).map(&write)), poll_while_running).await;
            poll().await;
            slow.sql("COMMIT").await;
            poll().await;
            assert!(batches > 5 && delivered.last() == Some(&-1), "{level}: {batches}: {delivered:?}");
            delivered.sort_unstable();
            assert_eq!(delivered, Vec::from_iter((-61..0).chain(2..62)), "{level}");
        });
    }
}
