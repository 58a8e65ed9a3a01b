//! Parallel hash joins, aggregation and sorts must return the rows of serial execution, in the same
//! order.

use cairn_sql::SqlState;

use crate::nodes::{Client, with_node};

const SETUP: &str = "CREATE TABLE big (id int PRIMARY KEY, k int, n numeric, f float8);
    INSERT INTO big SELECT g, nullif(g * 7919 % 1009, 5), g % 97 * 0.25, 1 / g::float8
    FROM generate_series(1, 52000) g;
    CREATE TABLE small AS SELECT g AS id, g % 700 * 2 AS k, repeat('x', 300) AS wide FROM generate_series(1, 1000) g";

const QUERIES: &[&str] = &[
    "SELECT k % 7, count(*), sum(n), avg(id), sum(f), min(n), count(DISTINCT k), max(id) FILTER (WHERE k = 3) FROM big GROUP BY 1",
    "SELECT k + id / 30000 * 500, sum(id), array_agg(id) FROM big GROUP BY 1",
    "SELECT sum(n), count(k), sum(f) FILTER (WHERE id > 40000), sum(n) FILTER (WHERE id < 0) FROM big",
    // The arguments are too large for workers, so the leader takes over.
    "SELECT count(DISTINCT repeat(k::text, 50)) FROM big",
    "SELECT id FROM big ORDER BY k % 3 DESC",
    "SELECT b.id, s.id FROM big b FULL JOIN small s ON b.k = s.k AND b.id > s.id * 50",
    // The output of a morsel exceeds its limit.
    "SELECT b.id, s.id, octet_length(wide) + b.id FROM big b JOIN small s USING (k)",
    "SELECT id FROM big b WHERE NOT EXISTS (SELECT FROM small s WHERE s.k = b.k)",
];

#[test]
fn parallel_results_equal_serial_results() {
    with_node(1, |_, node| async move {
        let (mut parallel, mut serial) = (Client::new(&node, 1), Client::new(&node, 2));
        parallel.sql(SETUP).await;
        parallel.sql("SET default_statistics_target = 5; ANALYZE").await;
        serial.sql("SET max_parallel_workers_per_gather = 0").await;
        let tasks = || node.env().workers.submitted_tasks();
        for query in QUERIES {
            let before = tasks();
            let expected = serial.sql(query).await;
            assert_eq!(tasks(), before, "{query} used workers");
            assert!(parallel.sql(query).await == expected, "{query} differs");
            assert!(tasks() > before, "{query} used no workers");
        }
        assert!(node.env().workers.completed_tasks() > 0);
        let error = parallel.run("SELECT sum(1 / (id - 45000)) FROM big").await.unwrap_err();
        assert_eq!(error.state(), SqlState::DIVISION_BY_ZERO);

        // The groups start to spill while morsels are pending.
        let spills =
            "SELECT count(*), sum(c), sum(s), count(a + b + d + e) FROM (SELECT count(*) c, sum(id) s,
            max(n) a, min(n) b, avg(n) d, sum(n) e FROM big GROUP BY greatest(id, 17000)) groups";
        parallel.sql("SET work_mem = '4MB'").await;
        assert_eq!(parallel.sql(spills).await, ["35001|52000|1352026000|35001"]);
    });
}

#[test]
fn a_worker_loads_the_rows_of_large_fetches() {
    // The engines of a simulated cluster have row caches.
    let cluster = crate::cluster::Cluster::new(0, crate::nodes::config());
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).expect("node is running");
        let node = cairn_sql::session::SqlNode::open(db).await.expect("opens");
        let mut client = Client::new(&node, 1);
        let setup = "CREATE TABLE item (id int PRIMARY KEY, k int, v int); CREATE INDEX ON item (k);
            INSERT INTO item SELECT g, g * 7 % 900, g FROM generate_series(1, 900) g;
            SET enable_seqscan = off; SET enable_hashjoin = off; SET enable_mergejoin = off";
        client.sql(setup).await;
        let tasks = || node.env().workers.submitted_tasks();
        for (query, expected, uses_worker) in [
            ("SELECT sum(v) FROM item WHERE k >= 0", "405450", true),
            ("SELECT sum(v) FROM generate_series(1, 900) g JOIN item ON id = g", "405450", true),
            ("SELECT count(v) FROM item WHERE k < 100", "100", false),
            ("SELECT count(v) FROM generate_series(1001, 1900) g JOIN item ON id = g", "0", false),
            ("SET max_parallel_workers = 0; SELECT sum(v) FROM item WHERE k >= 0", "405450", false),
        ] {
            // The workers of the previous query must have returned their permits.
            cluster.sleep_ms(10).await;
            let before = tasks();
            assert_eq!(client.sql(query).await, [expected], "{query}");
            assert_eq!(tasks() > before, uses_worker, "{query}");
        }
    });
}

/// The probe side is small, so all tasks belong to the build.
#[test]
fn parallel_hash_builds_equal_serial_builds() {
    with_node(1, |_, node| async move {
        let (mut parallel, mut serial) = (Client::new(&node, 1), Client::new(&node, 2));
        serial.sql("SET max_parallel_workers_per_gather = 0").await;
        // The planner expects 1,000 rows from a function whose argument it does not know.
        let join = |key: &str, rows: usize| {
            let side =
                |rows| format!("(SELECT g, {key} AS k FROM generate_series(1, (SELECT {rows})) g OFFSET 0)");
            format!("SELECT a.g, b.g FROM {} a FULL JOIN {} b USING (k)", side(9), side(rows))
        };
        let tasks = || node.env().workers.submitted_tasks();
        for key in ["g", "nullif(g % 5000, 3)", "(g % 40000)::text", "g / 9", "ROW(g % 9000, 1.0 * (g % 2))"]
        {
            let (query, before) = (join(key, 66_000), tasks());
            let expected = serial.sql(&query).await;
            assert_eq!(tasks(), before, "{query} used workers");
            assert!(parallel.sql(&query).await == expected, "{query} differs");
            // 5 runs of rows, and 4 partitions.
            assert_eq!(tasks() - before, 9, "{query}");
        }

        // All rows of a spilled partition have one key, and each pass builds a table.
        let skewed = format!("SELECT count(*), sum(b) FROM ({}) j (a, b)", join("least(g, 9)", 140_000));
        parallel.sql("SET work_mem = '2MB'").await;
        let before = tasks();
        assert_eq!(parallel.sql(&skewed).await, ["140000|9800070000"]);
        assert!(tasks() > before);
    });
}
