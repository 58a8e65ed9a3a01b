//! The requests and round trips of statements at a node without leases.

use super::{LEVELS, Nodes, shipping_config, start};
use crate::cluster::{Cluster, NODES, delayed, id};
use crate::nodes::{Client, config};
use crate::sink::TextSink;

const RTT_MS: u64 = 10;

/// The tables have the even keys below 400.
const SCHEMA: &str = "
    CREATE TABLE parent (id int PRIMARY KEY, code int UNIQUE, v int);
    CREATE TABLE child (id int PRIMARY KEY, v int,
        parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE INDEX ON child (parent);
    CREATE TABLE note (id int PRIMARY KEY, child int REFERENCES child, rank int UNIQUE DEFERRABLE);
    CREATE INDEX ON note (child);
    CREATE TABLE plain (id int PRIMARY KEY, v int);
    CREATE TABLE stamped (id int PRIMARY KEY, v int);
    CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.v := 7; RETURN NEW; END';
    CREATE TRIGGER stamp BEFORE INSERT OR UPDATE ON stamped FOR EACH ROW EXECUTE FUNCTION stamp();
    CREATE TABLE parted (id int PRIMARY KEY, v int) PARTITION BY RANGE (id);
    CREATE TABLE low PARTITION OF parted FOR VALUES FROM (0) TO (200);
    CREATE TABLE high PARTITION OF parted DEFAULT;
    INSERT INTO parent SELECT g, g, 0 FROM generate_series(0, 398, 2) g;
    INSERT INTO child SELECT id, 0, id FROM parent;
    INSERT INTO plain SELECT id, 0 FROM parent;
    INSERT INTO stamped TABLE plain;
    INSERT INTO parted TABLE plain";

/// Statements with their maximum number of requests in a single shard under READ COMMITTED,
/// including table locks but not the commit. `KEYS` is a list of existing keys, `OLD` has a row for
/// each, and `NEW` has rows with new keys.
const STATEMENTS: &[(&str, u64)] = &[
    ("INSERT INTO plain VALUES NEW", 1),
    ("INSERT INTO parent VALUES NEW", 1),
    ("INSERT INTO child (id, parent) VALUES NEW", 2),
    ("INSERT INTO note (id, rank) VALUES NEW", 3),
    ("INSERT INTO stamped VALUES NEW", 2),
    ("INSERT INTO parted VALUES NEW", 1),
    ("INSERT INTO plain SELECT id + 1 FROM plain WHERE id IN (KEYS)", 3),
    ("INSERT INTO plain VALUES OLD, NEW ON CONFLICT (id) DO UPDATE SET v = 1", 1),
    ("INSERT INTO plain VALUES OLD, NEW ON CONFLICT DO NOTHING", 2),
    ("INSERT INTO parent (code, id) VALUES OLD ON CONFLICT (code) DO UPDATE SET v = 1", 2),
    ("COPY plain (id) FROM STDIN", 4),
    ("UPDATE plain SET v = 1 WHERE id IN (KEYS)", 3),
    ("UPDATE plain SET id = id + 1 WHERE id IN (KEYS) RETURNING v", 3),
    ("UPDATE stamped SET v = 1 WHERE id IN (KEYS)", 3),
    ("UPDATE parted SET v = 1 WHERE id IN (KEYS)", 5),
    ("UPDATE parent SET id = id + 1 WHERE id IN (KEYS)", 6),
    ("DELETE FROM child WHERE id IN (KEYS)", 4),
    ("DELETE FROM parent WHERE id IN (KEYS)", 7),
    (
        "MERGE INTO plain USING (VALUES OLD, NEW) s (k, w) ON id = k
         WHEN MATCHED THEN UPDATE SET v = w WHEN NOT MATCHED THEN INSERT VALUES (k, w)",
        3,
    ),
    ("SELECT FROM parent WHERE id IN (KEYS) FOR UPDATE", 3),
    ("SELECT FROM parent WHERE id IN (KEYS) FOR UPDATE SKIP LOCKED", 4),
    ("SELECT FROM parent WHERE id IN (KEYS) FOR KEY SHARE", 4),
    ("SELECT FROM parent WHERE id IN (KEYS) FOR KEY SHARE SKIP LOCKED", 5),
    ("SELECT v FROM child WHERE parent IN (KEYS)", 3),
    ("SELECT v FROM (VALUES OLD) s (k, w) JOIN child ON id = k", 2),
    ("SELECT v FROM (VALUES OLD) s (k, w) JOIN child ON parent = k", 3),
    ("SELECT (SELECT v FROM child WHERE parent = k) FROM (VALUES OLD) s (k, w)", 3),
    ("SELECT v FROM (VALUES OLD) s (k, w), LATERAL (SELECT v FROM child WHERE parent = k LIMIT 1) c", 3),
];

#[derive(Clone, Copy, Debug)]
struct Cost {
    requests: u64,
    round_trips: u64,
}

/// Runs a statement on `rows` keys that alternate between the halves of a table, and rolls it back.
/// Returns the lower cost of 2 runs, because one may include heartbeats.
async fn measure(cluster: &Cluster, nodes: &Nodes, client: &mut Client, template: &str, rows: u64) -> Cost {
    let list = |item: &dyn Fn(u64) -> String, separator: &str| {
        (0..rows).map(|n| item(n % 2 * 200 + n / 2 * 2)).collect::<Vec<_>>().join(separator)
    };
    // A foreign key must exist, and a unique key must not.
    let offset = u64::from(!template.contains("child"));
    let sql = template
        .replace("KEYS", &list(&|key| key.to_string(), ", "))
        .replace("OLD", &list(&|key| format!("({key}, {key})"), ", "))
        .replace("NEW", &list(&|key| format!("({}, {})", key + 1, key + offset), ", "));
    let sent = || (0..NODES).map(|to| cluster.frames(nodes.gateway_index, to)).sum::<u64>();
    let mut cost = Cost { requests: u64::MAX, round_trips: u64::MAX };
    for _ in 0..2 {
        client.sql("BEGIN").await;
        let (sent_before, start_ms) = (sent(), cluster.now_ms());
        client.sql(&sql).await;
        if sql.starts_with("COPY") {
            client
                .0
                .copy_data(list(&|key| format!("{}\n", key + 1), "").as_bytes())
                .await
                .expect("valid rows");
            client.0.copy_done(&mut TextSink::default()).await.expect("new keys");
        }
        cost.requests = cost.requests.min(sent() - sent_before);
        cost.round_trips = cost.round_trips.min((cluster.now_ms() - start_ms) / RTT_MS);
        client.sql("ROLLBACK").await;
    }
    cost
}

/// Calls `check` with the level, the budget and the costs for 4 and for 60 rows of each statement.
fn check_costs(splits: &[(&str, u32)], check: impl Fn(&str, u64, [Cost; 2]) -> bool) {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let nodes = start(&cluster, SCHEMA, splits).await;
        for to in 0..NODES {
            cluster.network.set_link(id(nodes.gateway_index), id(to), delayed(RTT_MS));
        }
        let (mut client, mut failures) = (Client::new(&nodes.gateway, 2), Vec::new());
        client.sql("SET enable_seqscan = off; SET enable_hashjoin = off").await;
        for level in LEVELS {
            client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            for (sql, budget) in STATEMENTS {
                let few = measure(&cluster, &nodes, &mut client, sql, 4).await;
                let many = measure(&cluster, &nodes, &mut client, sql, 60).await;
                let line = format!("{level}: {sql}: {few:?}, {many:?}");
                println!("{line}");
                if !check(level, *budget, [few, many]) {
                    failures.push(line);
                }
            }
        }
        assert!(failures.is_empty(), "{failures:#?}");
    });
}

#[test]
fn requests_do_not_grow_with_rows() {
    check_costs(&[], |level, budget, [few, many]| {
        many.round_trips <= few.round_trips && (level != "read committed" || many.requests <= budget)
    });
}

#[test]
fn requests_do_not_grow_with_rows_across_shards() {
    let splits = ["parent", "child", "plain"].map(|table| (table, 200));
    check_costs(&splits, |_, _, [few, many]| {
        // Each of the 4 shards may get a heartbeat during either run.
        many.round_trips <= few.round_trips && many.requests <= few.requests + 4
    });
}

#[test]
fn batches_for_different_shards_are_sent_in_parallel() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let splits = [10, 20, 30, 40, 200, 210, 220].map(|key| ("plain", key));
        let nodes = start(&cluster, SCHEMA, &splits).await;
        for to in 0..NODES {
            cluster.network.set_link(id(nodes.gateway_index), id(to), delayed(RTT_MS));
        }
        let mut client = Client::new(&nodes.gateway, 2);
        client.sql("SET enable_seqscan = off; SET default_transaction_isolation = 'read committed'").await;
        let cost =
            measure(&cluster, &nodes, &mut client, "UPDATE plain SET v = 1 WHERE id IN (KEYS)", 60).await;
        // The table lock, the snapshot, the rows and their locks.
        assert_eq!(cost.round_trips, 4, "{cost:?}");
    });
}

#[test]
fn no_action_checks_share_the_requests_of_a_cascade() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let nodes = start(&cluster, SCHEMA, &[]).await;
        let (mut client, sql) = (Client::new(&nodes.gateway, 2), "DELETE FROM parent WHERE id IN (KEYS)");
        client.sql("DROP TABLE note; SET enable_seqscan = off; SET default_transaction_isolation = 'read committed'").await;
        let without = measure(&cluster, &nodes, &mut client, sql, 60).await;
        client.sql("CREATE TABLE card (parent int REFERENCES parent); CREATE INDEX ON card (parent)").await;
        assert_eq!(measure(&cluster, &nodes, &mut client, sql, 60).await.requests, without.requests);
        client.sql("INSERT INTO card VALUES (4)").await;
        assert_eq!(client.run("DELETE FROM parent WHERE id < 9").await.unwrap_err().state().as_str(), "23503");
    });
}

/// Rows 1 to 600 form a chain, with a branch back to row -1. Rows 601 to 610 form another.
const CHAINS: &str = "
    CREATE TABLE reply (id int PRIMARY KEY, upon int REFERENCES reply ON DELETE CASCADE);
    CREATE INDEX ON reply (upon);
    INSERT INTO reply SELECT g, CASE WHEN g % 600 <> 1 THEN g - 1 END FROM generate_series(1, 610) g;
    INSERT INTO reply VALUES (-1, 500)";

#[test]
fn a_long_cascade_needs_no_requests_per_level() {
    for level in LEVELS {
        let cluster = Cluster::new(0, shipping_config());
        cluster.run(async {
            let nodes = start(&cluster, CHAINS, &[]).await;
            let (mut other, mut client) =
                (Client::new(&nodes.leaseholder, 3), Client::new(&nodes.gateway, 2));
            client.sql(&format!("SET default_transaction_isolation = '{level}'")).await;
            let delete = "DELETE FROM reply WHERE id = 3";
            let cost = measure(&cluster, &nodes, &mut client, delete, 0).await;
            assert_eq!(cost.requests, 1, "{level}: {cost:?}");
            assert_eq!(
                client.sql(&format!("BEGIN; {delete}; SELECT count(*) FROM reply; ROLLBACK")).await,
                ["12"]
            );

            // The chain is cut while the cascade waits.
            other.sql("BEGIN; UPDATE reply SET upon = NULL WHERE id = 301").await;
            futures_util::join!(client.sql(delete), other.sql("SELECT pg_sleep(0.5); COMMIT"));
            assert_eq!(client.sql("SELECT count(*) FROM reply").await, ["313"], "{level}");
        });
    }
}

#[test]
fn a_temporary_table_needs_no_log_entries() {
    let cluster = Cluster::new(0, config());
    cluster.run(async {
        let nodes = start(&cluster, SCHEMA, &[]).await;
        let (mut client, store) = (Client::new(&nodes.gateway, 2), nodes.leaseholder.db().store());
        let applied = || store.applied(cairn_raft::store::FIRST_SHARD).unwrap().unwrap();
        // The first one also allocates OIDs and row ids.
        client.sql("CREATE TEMP TABLE first AS TABLE plain").await;
        cluster.sleep_ms(100).await;
        let before = applied();
        client.sql("CREATE TEMP TABLE second AS TABLE plain; UPDATE second SET v = 1").await;
        cluster.sleep_ms(100).await;
        assert_eq!(applied(), before);
        assert_eq!(client.sql("SELECT sum(v) FROM second").await, ["200"]);
    });
}
