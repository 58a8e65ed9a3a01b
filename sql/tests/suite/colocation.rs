//! Joins, aggregations and sorts of distributed tables that run at the leaseholders of their
//! buckets.

use std::sync::Arc;

use cairn_kv::probe;
use cairn_sql::SqlState;

use crate::buckets::InjectedBug;
use crate::cluster::{Cluster, NODES, delayed, id};
use crate::distribution::{cluster, connect, outcome};
use crate::nodes::Client;

/// Some tenants have only orders or only lines. `log` has no primary key, and its rows have moved
/// away from the buckets of their tenants. `region` is not distributed.
const SCHEMA: &str = "
    CREATE TABLE orders (t int, id int, region int, note text, PRIMARY KEY (t, id));
    CREATE INDEX ON orders (region);
    CREATE TABLE line (t bigint, id int, n int, amount numeric, PRIMARY KEY (t, id, n));
    CREATE INDEX ON line (t DESC, n);
    CREATE UNIQUE INDEX ON orders ((t * 10 + id));
    CREATE TABLE region (id int PRIMARY KEY, name text);
    CREATE TABLE log (t int, n int);
    CREATE TABLE named (name text PRIMARY KEY, n int);
    CREATE TABLE sorted (name text COLLATE unicode PRIMARY KEY, n int);
    INSERT INTO orders SELECT t, id, (t + id) % 7, 'o' || id
        FROM generate_series(1, 200) t, generate_series(1, 5) id;
    INSERT INTO line SELECT t, id, n, t * n / 4.0
        FROM generate_series(20, 220) t, generate_series(2, 6) id, generate_series(1, 3) n;
    INSERT INTO region SELECT g, 'r' || g FROM generate_series(1, 9) g;
    INSERT INTO log SELECT g % 150, g FROM generate_series(1, 600) g;
    INSERT INTO named SELECT 'n' || g, g FROM generate_series(1, 300) g;
    INSERT INTO sorted SELECT * FROM named";

const DISTRIBUTE: &str = "
    SELECT create_distributed_table('orders', 't'), create_distributed_table('line', 't'),
        create_distributed_table('log', 't'), create_distributed_table('named', 'name'),
        create_distributed_table('sorted', 'name')";

const JOINED: &str = "SELECT count(*), sum(amount) FROM orders JOIN line USING (t, id)";

/// Each query with whether its top runs at the leaseholders, if it is planned with hash joins.
const QUERIES: &[(&str, bool)] = &[
    (JOINED, true),
    ("SELECT t, count(*), avg(amount) FROM line GROUP BY t ORDER BY t DESC", true),
    ("SELECT t, id, max(n) FROM line GROUP BY t, id ORDER BY t, id DESC", true),
    ("SELECT t, n, count(*) FROM line GROUP BY t, n ORDER BY t DESC, n", true),
    ("SELECT t, id, n FROM line ORDER BY amount DESC, t, id LIMIT 7 OFFSET 2", true),
    ("SELECT o.region, sum(l.amount), min(note) FROM orders o JOIN line l USING (t, id) GROUP BY 1", true),
    ("SELECT count(*), count(o.t), count(l.t) FROM orders o FULL JOIN line l USING (t, id)", true),
    ("SELECT count(*), count(l.t) FROM orders o LEFT JOIN line l USING (t, id) WHERE o.region < 3", true),
    ("SELECT count(*), count(o.t) FROM line l LEFT JOIN orders o USING (t, id) WHERE l.t > 100", true),
    ("SELECT count(*) FROM orders o WHERE EXISTS (SELECT FROM line l WHERE l.t = o.t AND l.id = o.id)", true),
    (
        "SELECT count(*) FROM line l WHERE NOT EXISTS (SELECT FROM orders o WHERE (o.t, o.id) = (l.t, l.id))",
        true,
    ),
    (
        "SELECT name, sum(amount) FROM orders o JOIN line USING (t, id) JOIN region r ON r.id = region GROUP BY 1",
        true,
    ),
    ("SELECT count(*), count(name) FROM orders o LEFT JOIN region r ON r.id = region", true),
    ("SELECT t, id, n, note FROM orders JOIN line USING (t, id) WHERE amount + region > 145", true),
    ("SELECT t, id, n FROM orders JOIN line USING (t, id) ORDER BY amount + region, t, id, n LIMIT 5", true),
    ("SELECT sum(a.n + b.n) FROM named a JOIN named b USING (name)", true),
    ("SELECT count(*), sum(n) FROM orders JOIN log USING (t)", true),
    // Unmatched regions would be returned for each bucket.
    ("SELECT name, count(o.t) FROM region r LEFT JOIN orders o ON r.id = region GROUP BY 1", false),
    // Matching rows are in different buckets.
    ("SELECT count(*) FROM orders o JOIN line l ON l.t = o.t + 1 AND l.id = o.id", false),
    ("SELECT count(*) FROM orders o JOIN line l ON l.n = o.t", false),
    ("SELECT count(*) FROM named a JOIN sorted b USING (name)", false),
    ("SELECT count(*), count(l.t) FROM orders o FULL JOIN line l USING (t, id) WHERE o.t IN (3, 30)", false),
];

/// Runs a test with a session for ordinary tables and one for distributed ones with the same rows.
fn with_tables(test: impl AsyncFnOnce(&Cluster, usize, [Client; 2])) {
    let cluster = cluster(1);
    cluster.run(async {
        let node = (cluster.start_all().await + 1) % NODES;
        let mut clients = [connect(&cluster, node, 1).await, connect(&cluster, node, 2).await];
        for other in (0..NODES).filter(|other| *other != node) {
            let mut client = connect(&cluster, other, 3).await;
            // The node must outlive the test to run fragments.
            cluster.spawn(other, async move {
                client.sql("SELECT 1").await;
                std::future::pending().await
            });
        }
        for (client, schema) in clients.iter_mut().zip(["plain", "distributed"]) {
            client.sql(&format!("CREATE SCHEMA {schema}; SET search_path = {schema}; {SCHEMA}")).await;
        }
        clients[1].sql(DISTRIBUTE).await;
        for client in &mut clients {
            client.sql("UPDATE log SET t = t + 1").await;
            client.sql("ANALYZE").await;
        }
        test(&cluster, node, clients).await;
    });
}

async fn compare([plain, distributed]: &mut [Client; 2], sql: &str) {
    let expected = outcome(plain, sql).await;
    assert_eq!(expected.is_err(), sql.ends_with("-- fails"), "{sql}: {expected:?}");
    assert_eq!(outcome(distributed, sql).await, expected, "{sql}");
}

#[test]
#[ignore = "long"]
fn colocated_work_runs_at_the_data_and_has_the_same_results() {
    with_tables(async |_, _, mut clients| {
        let mut misplaced = Vec::new();
        for (level, disabled) in
            [("read committed", "nestloop"), ("serializable", "hashjoin"), ("repeatable read", "hashjoin")]
        {
            let settings = format!(
                "RESET enable_nestloop; SET enable_{disabled} = off; SET default_transaction_isolation = '{level}'"
            );
            compare(&mut clients, &settings).await;
            for (query, is_sent) in QUERIES {
                compare(&mut clients, query).await;
                let plan = clients[1].sql(&format!("EXPLAIN (ANALYZE, TIMING OFF) {query}")).await;
                if disabled == "nestloop" && plan.iter().any(|line| line.contains("fragments=")) != *is_sent {
                    misplaced.push(format!("{query}\n{}", plan.join("\n")));
                }
            }
        }
        assert!(misplaced.is_empty(), "{}", misplaced.join("\n\n"));
    });
}

#[test]
fn all_shards_work_at_once_and_return_only_results() {
    with_tables(async |cluster, node, [_, mut client]| {
        client.sql("SET default_transaction_isolation = 'read committed'").await;
        (0..NODES).for_each(|to| cluster.network.set_link(id(node), id(to), delayed(20)));
        let (start, bytes) = (cluster.now_ms(), *cluster.rpc_bytes.lock());
        client.sql(JOINED).await;
        // One round for the snapshot and one for the fragments.
        assert!(cluster.now_ms() - start < 70, "{} ms", cluster.now_ms() - start);
        let kb = (*cluster.rpc_bytes.lock() - bytes) / 1000;
        assert!(kb < 30, "{kb} kB");
    });
}

#[test]
fn a_join_on_a_busy_node_goes_beyond_its_first_bucket() {
    with_tables(async |_, _, [_, mut client]| {
        client.sql("SET default_transaction_isolation = 'read committed'; SET enable_nestloop = off").await;
        probe::install(Some(Arc::new(InjectedBug("TARGET_NANOS"))));
        let plan =
            client.sql("EXPLAIN ANALYZE SELECT note, n FROM orders JOIN line USING (t, id)").await.join("\n");
        probe::install(None);
        let digits = plan.split_once("fragments=").and_then(|(_, rest)| rest.split([' ', ')']).next());
        assert!(
            digits.and_then(|digits| digits.parse::<u32>().ok()).is_some_and(|count| count < 40),
            "{plan}"
        );
    });
}

#[test]
#[ignore = "long"]
fn own_writes_errors_and_large_results_are_those_of_a_local_plan() {
    with_tables(async |_, _, mut clients| {
        for sql in [
            "SELECT sum(1 / (amount - 50)) FROM orders JOIN line USING (t, id) -- fails",
            &format!("BEGIN; DELETE FROM line WHERE t = 30; {JOINED}; ROLLBACK"),
            &format!("BEGIN; INSERT INTO orders VALUES (210, 2); {JOINED}; ROLLBACK"),
            // The first response ends early.
            "SELECT t, id, n, length(max(repeat(n::text, 9000))) FROM line GROUP BY 1, 2, 3",
            // The leaseholders decline these.
            "SELECT length(max(repeat(note, CASE t WHEN 90 THEN 2000000 END))) FROM orders JOIN line USING (t, id)",
            "UPDATE orders SET note = repeat(md5(t::text), 9000) WHERE t % 40 = 0",
            "SELECT sum(length(note)) FROM orders JOIN line USING (t, id)",
            "UPDATE line l SET amount = region FROM orders o WHERE (o.t, o.id) = (l.t, l.id) AND region = 2",
            JOINED,
        ] {
            compare(&mut clients, sql).await;
        }
    });
}

#[test]
fn wide_results_take_more_requests_and_a_limit_takes_none() {
    with_tables(async |_, _, [_, mut client]| {
        let mut fragments = async |query: &str| -> u32 {
            let plan =
                client.sql(&format!("SET enable_nestloop = off; EXPLAIN ANALYZE {query}")).await.join(" ");
            let count = plan.split_once("fragments=").and_then(|(_, rest)| rest.split([' ', ')']).next());
            count.map_or(0, |count| count.parse().unwrap())
        };
        // The 17 MB of results do not fit in one response per node.
        let wide = fragments("SELECT repeat(note, 4000) FROM orders JOIN line USING (t, id)").await;
        assert!(wide >= 6, "{wide}");
        // For most of the 201 groups, fragments are cheaper than a merge of the buckets.
        for (limit, expected) in [(60, 0), (150, 3)] {
            let query = format!("SELECT t, count(*) FROM line GROUP BY t ORDER BY t LIMIT {limit}");
            assert_eq!(fragments(&query).await, expected, "{query}");
        }
    });
}

#[test]
fn a_join_reads_the_snapshot_and_conflicts_on_each_of_its_tables() {
    with_tables(async |cluster, node, [_, mut reader]| {
        let mut writer = connect(cluster, (node + 1) % NODES, 4).await;
        writer.sql("SET search_path = distributed").await;
        let query = "SELECT count(*) FROM orders o JOIN line USING (t, id) JOIN region r ON r.id = region";
        let plan = reader.sql(&format!("SET enable_nestloop = off; EXPLAIN ANALYZE {query}")).await;
        assert!(plan[0].contains("fragments="), "{plan:#?}");
        for change in [
            "INSERT INTO orders VALUES (210, 2, 1)",
            "INSERT INTO line VALUES (8, 1, 1)",
            "INSERT INTO region VALUES (0)",
        ] {
            let before = reader.sql(&format!("BEGIN ISOLATION LEVEL SERIALIZABLE; {query}")).await;
            writer.sql(&format!("BEGIN ISOLATION LEVEL SERIALIZABLE; TABLE named; {change}; COMMIT")).await;
            assert_eq!(reader.sql(query).await, before, "{change}");
            let write_skew = reader.run("UPDATE named SET n = 0 WHERE name = 'n1'; COMMIT").await;
            assert_eq!(
                write_skew.map_err(|error| error.state()),
                Err(SqlState::SERIALIZATION_FAILURE),
                "{change}"
            );
            assert_ne!(reader.sql(&format!("ROLLBACK; {query}")).await, before, "{change}");
        }
    });
}

#[test]
fn a_join_survives_lease_moves() {
    with_tables(async |cluster, _, [mut plain, mut client]| {
        let expected = plain.sql(JOINED).await;
        let moves = async {
            for step in 0..24 {
                cluster.transfer_lease_of(&[0x40 + (step * 37 % 128) as u8, 1], step % NODES).await;
            }
        };
        let queries = async {
            for _ in 0..40 {
                assert_eq!(client.sql(JOINED).await, expected);
                cluster.sleep_ms(3).await;
            }
        };
        futures_util::join!(moves, queries);
    });
}
