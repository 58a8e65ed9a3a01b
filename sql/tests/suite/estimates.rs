//! Row estimates, and plans that must stay cheap if an estimate is wrong.

use crate::nodes::{Client, with_node};

const SETUP: &str = "CREATE TABLE t (id int PRIMARY KEY, at int, state text, mail text);
    INSERT INTO t SELECT g, g, (ARRAY['a', 'b', 'c', 'd'])[g % 4 + 1], 'M' || g FROM generate_series(1, 8000) g;
    CREATE INDEX ON t (at);
    CREATE INDEX ON t (lower(mail));
    ANALYZE t";

#[test]
fn related_conditions_are_not_treated_as_independent() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(SETUP).await;
        for (condition, expected) in [
            ("state = 'a' AND state <> 'b'", 1990..2010),
            ("state IN ('a', 'b') AND state IN ('c', 'd')", 1..2),
            ("state = 'new' AND state <> 'b'", 10..200),
            ("at >= 4000 AND (at, id) < (4100, 7)", 90..110),
            ("lower(mail) = 'm7'", 1..2),
        ] {
            let plan = client.sql(&format!("EXPLAIN SELECT * FROM t WHERE {condition}")).await;
            let rows: u32 =
                plan[0].split_once("rows=").unwrap().1.split(' ').next().unwrap().parse().unwrap();
            assert!(expected.contains(&rows), "{plan:#?}");
        }
    });
}

#[test]
fn a_delete_of_a_tenth_fetches_its_rows_in_key_order() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let schema = "CREATE TABLE t (id int PRIMARY KEY, at int, memo text); CREATE INDEX ON t (at)
            INSERT INTO t SELECT g, g * 7919 % 20000, md5(g::text) FROM generate_series(1, 20000) g
            ANALYZE t";
        client.script(schema).await;
        for (statement, scan) in [
            ("DELETE FROM t WHERE at < 2000", "Index Scan"),
            ("DELETE FROM t WHERE at < 2000 RETURNING id", "Seq Scan"),
            ("DELETE FROM t WHERE at < 19000", "Seq Scan"),
        ] {
            let plan = client.sql(&format!("EXPLAIN {statement}")).await.concat();
            assert!(plan.contains(scan), "{statement}: {plan}");
        }
    });
}

#[test]
fn an_exists_under_an_ordered_limit_hashes_its_keys() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let schema = "CREATE TABLE t (id int PRIMARY KEY, k int); CREATE TABLE u (k int, n int)
            INSERT INTO t SELECT g, nullif(g % 9, 4) FROM generate_series(1, 20000) g
            INSERT INTO u SELECT nullif(g % 6, 0), g FROM generate_series(1, 600) g
            ANALYZE";
        client.script(schema).await;
        let exists = "EXISTS (SELECT FROM u WHERE u.k = t.k AND n > 5)";
        for (query, expected) in [
            (format!("SELECT id FROM t WHERE id = 7 OR {exists}"), "1 2 3 5 7 10"),
            (format!("SELECT id FROM t WHERE id = 2 OR NOT {exists}"), "2 4 6 7 8 9"),
            (format!("SELECT id FROM t WHERE ({exists} OR id = 6) <> {exists} OR id < 6"), "1 2 3 4 5 6"),
            (format!("SELECT id FROM t WHERE {exists} IS NOT TRUE"), "4 6 7 8 9 13"),
        ] {
            let query = format!("{query} ORDER BY id LIMIT 6");
            let plan = client.sql(&format!("EXPLAIN {query}")).await.concat();
            assert!(plan.contains("COALESCE") && !plan.contains("Sort"), "{query}: {plan}");
            assert_eq!(client.sql(&query).await.join(" "), expected, "{query}");
        }
    });
}

#[test]
fn cheap_probes_under_a_limit_are_compared_with_a_hash_table() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let query = "SELECT id FROM t WHERE id = 7 OR EXISTS (SELECT FROM u WHERE u.k = t.k AND n > 1) \
                     ORDER BY id LIMIT 1";
        let schema = "CREATE TABLE t (id int PRIMARY KEY, k int); CREATE TABLE u (k int PRIMARY KEY, n int)
            INSERT INTO t SELECT g, g % 9 FROM generate_series(1, 200) g
            INSERT INTO u SELECT g, g FROM generate_series(1, 5) g
            ANALYZE";
        client.script(&format!("{schema}\n{query} => 2")).await;
        let plan = client.sql(&format!("EXPLAIN {query}")).await.concat();
        assert!(plan.contains("HashAggregate"), "{plan}");
    });
}

#[test]
fn an_existence_test_stops_probing_if_its_limit_comes_late() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let schema = "SET default_transaction_isolation = 'read committed'
            CREATE TABLE t (id int PRIMARY KEY, k int); CREATE TABLE u (id int, k int) PARTITION BY RANGE (id)
            CREATE TABLE u0 PARTITION OF u FOR VALUES FROM (0) TO (10000)
            CREATE TABLE u1 PARTITION OF u DEFAULT; CREATE INDEX ON u (k)
            INSERT INTO t SELECT g, nullif(g, 19000) FROM generate_series(1, 20000) g
            INSERT INTO u SELECT g, nullif(g, 19500) FROM generate_series(4, 20000) g
            ANALYZE";
        client.script(schema).await;
        let query = "SELECT id FROM t WHERE NOT EXISTS (SELECT FROM u WHERE u.k = t.k) ORDER BY id LIMIT 5";
        for (work_mem, is_hashed) in [("4MB", true), ("64kB", false)] {
            client.script(&format!("SET work_mem = '{work_mem}'\n{query} => 1,2,3,19000,19500")).await;
            let plan = client.sql(&format!("EXPLAIN ANALYZE {query}")).await;
            let subplan = plan.iter().find(|line| line.contains("SubPlan")).expect("it probes");
            let loops = subplan.rsplit("loops=").next().expect("it has run").trim_end_matches(')');
            assert_eq!(loops.parse::<u32>().expect("a number") < 2000, is_hashed, "{plan:?}");
        }
        // No outer row refers to the row on which the filter fails.
        let failing = query.replace("t.k)", "t.k AND 100000 / u.id > 0)");
        let script = "RESET work_mem; INSERT INTO u VALUES (0, -1)";
        client.script(&format!("{script}\n{failing} => 1,2,3,19000,19500")).await;
    });
}

#[test]
fn rare_values_are_counted_over_all_partitions() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let schema = "CREATE TABLE t (id int, parent int, kind int) PARTITION BY RANGE (id)
            CREATE TABLE t0 PARTITION OF t FOR VALUES FROM (0) TO (1000)
            CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (1000) TO (2000)
            INSERT INTO t SELECT g, g / 2, g % 7 FROM generate_series(0, 1999) g
            ANALYZE";
        client.script(schema).await;
        for (column, groups) in [("parent", 1000), ("kind", 7)] {
            let plan = client.sql(&format!("EXPLAIN SELECT {column} FROM t GROUP BY 1")).await;
            assert!(plan[0].contains(&format!("rows={groups} ")), "{plan:?}");
        }
    });
}

#[test]
fn plans_do_not_scan_the_table_for_few_matches() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(SETUP).await;
        for (query, expected) in [
            ("SELECT * FROM t WHERE at BETWEEN 7001 AND 7050 ORDER BY id LIMIT 1", "t_at_idx"),
            ("SELECT * FROM t WHERE state = 'a' ORDER BY id LIMIT 1", "Seq Scan"),
            ("SELECT * FROM t, t u WHERE u.id = 0 AND u.state < t.state", "never executed"),
        ] {
            let plan = client.sql(&format!("EXPLAIN ANALYZE {query}")).await.join("\n");
            assert!(plan.contains(expected), "{plan}");
        }
    });
}

/// With this target, ANALYZE reads about a fifth of the table.
#[test]
fn analyze_estimates_a_large_table_from_a_part_of_it() {
    crate::nodes::with_node(1, |_, node| async move {
        let mut client = crate::nodes::Client::new(&node, 1);
        client.sql("CREATE TABLE wide (k int PRIMARY KEY, early bool, pad text)").await;
        // The rows of the second half are three times as large.
        let rows = "SELECT g, nullif(g <= 6001, false), repeat('x', 500 + 1000 * (g > 6001)::int) FROM generate_series(1, 12001) g";
        client.sql(&format!("INSERT INTO wide {rows}")).await;
        client.sql("SELECT pg_sleep(2); SET default_statistics_target = 1").await;
        let mut counts = std::collections::BTreeSet::new();
        for _ in 0..4 {
            client.sql("ANALYZE wide").await;
            let table = node.catalog().tables().next().expect("a table").clone();
            let stats = table.stats.as_ref().expect("analyzed");
            assert!((10_000.0..14_000.0).contains(&stats.rows), "{} rows", stats.rows);
            let nulls = stats.columns[1].null_fraction;
            assert!((0.35..0.65).contains(&nulls), "{nulls}");
            counts.insert(stats.rows as u64);
        }
        assert!(counts.len() > 1, "a full scan would always give {counts:?}");
        client.sql("DELETE FROM wide WHERE k NOT BETWEEN 3001 AND 3100; SELECT pg_sleep(2)").await;
        client.sql("ANALYZE wide").await;
        assert_eq!(client.sql("SELECT reltuples FROM pg_class WHERE relname = 'wide'").await, ["100"]);
    });
}
