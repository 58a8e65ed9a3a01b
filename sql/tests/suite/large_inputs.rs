//! Plans and operators that are chosen only for large inputs.

use crate::nodes::{Client, with_node};

const SETUP: &str = "CREATE TABLE lines (sale int, line int, item int, note text, PRIMARY KEY (sale, line));
    INSERT INTO lines SELECT g, 1, nullif(g % 20000, 0), 'n' || g % 10 FROM generate_series(1, 60000) g;
    INSERT INTO lines VALUES (4096, 2, -1, NULL), (50000, 2, -1, NULL);
    CREATE TABLE items AS SELECT nullif(g * 3, 3) AS id FROM generate_series(1, 9000) g;
    SET default_statistics_target = 5; ANALYZE";

async fn explain(client: &mut Client, query: &str) -> String {
    client.sql(&format!("EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {query}")).await.join("\n")
}

#[test]
fn a_semi_join_hashes_only_the_rows_that_may_match() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(SETUP).await;
        let query = |prefix| {
            format!("SELECT count(*) FROM items WHERE {prefix} EXISTS (SELECT FROM lines WHERE item = id)")
        };
        let plan = explain(&mut client, &query("id = 6 AND")).await;
        assert!(plan.contains("on lines (actual rows=3 "), "{plan}");
        let plan = explain(&mut client, &query("id BETWEEN 6 AND 9 AND NOT")).await;
        assert!(plan.contains("on lines (actual rows=6 "), "{plan}");
        let plan = explain(&mut client, &query("id < 0 AND")).await;
        assert!(plan.contains("on lines (never executed)"), "{plan}");
        // Both sides fit in memory, then only the left one, then neither.
        for memory in ["4MB", "256kB", "64kB"] {
            client.sql(&format!("SET work_mem = '{memory}'")).await;
            assert_eq!(client.sql(&query("")).await, ["6665"], "{memory}");
            assert_eq!(client.sql(&query("NOT")).await, ["2335"], "{memory}");
        }
    });
}

#[test]
fn large_scans_filter_and_group_without_losing_rows() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(SETUP).await;
        let groups = "SELECT sale FROM lines GROUP BY sale HAVING count(*) > 1";
        assert!(explain(&mut client, groups).await.contains("GroupAggregate"));
        assert_eq!(client.sql(groups).await, ["4096", "50000"]);
        // Each group fits in memory, but the groups of one batch together do not.
        client.sql("SET work_mem = '64kB'").await;
        let wide = format!("{groups} AND string_agg(repeat(note, 100), '') <> ''");
        assert_eq!(client.sql(&wide).await, ["4096", "50000"]);
        client.sql("RESET work_mem").await;
        for (condition, count) in [
            ("note IN ('n1', 'n2') AND item <= 100", "60"),
            ("note NOT IN ('n1', 'n2') AND item <= 100", "240"),
            ("note NOT IN ('n1', NULL)", "0"),
            ("note LIKE '%n%1%' AND item > 100 AND item <= 200", "30"),
            ("note LIKE 'n1%1'", "0"),
            ("item > 1 AND line = 1", "59994"),
        ] {
            assert_eq!(
                client.sql(&format!("SELECT count(*) FROM lines WHERE {condition}")).await,
                [count],
                "{condition}"
            );
        }
        // All rows tie in the first sort key, so an incremental sort could not stop early.
        client.sql("CREATE INDEX ON items (id)").await;
        let ties =
            "SELECT * FROM lines LEFT JOIN items ON id = sale WHERE note = 'n1' ORDER BY note, id LIMIT 1";
        let plan = explain(&mut client, ties).await;
        assert_eq!(plan.matches("Limit").count(), 1, "{plan}");
    });
}

#[test]
fn membership_in_a_parameter_list_has_three_values() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t AS SELECT nullif(g, 1) AS v FROM generate_series(1, 100) g").await;
        client.sql("SET plan_cache_mode = force_generic_plan").await;
        for (test, args, true_false_null) in [
            ("v IN ($1, $2)", "9, 5", "2|97|1"),
            ("v IN ($1, $2)", "9, NULL", "1|0|99"),
            ("v = ANY ($1::int8[])", "'{9,5,9,5000000000}'", "2|97|1"),
            ("v = ANY ($1)", "'{}'", "0|100|0"),
            ("v <> ALL ($1)", "'{9,NULL}'", "0|1|99"),
            ("v::text <> ALL ($1)", "'{9,10}'", "97|2|1"),
        ] {
            let counts =
                ["TRUE", "FALSE", "NULL"].map(|value| format!("count(*) FILTER (WHERE ({test}) IS {value})"));
            client.sql(&format!("DEALLOCATE ALL; PREPARE p AS SELECT {} FROM t", counts.join(", "))).await;
            assert_eq!(
                client.sql(&format!("EXECUTE p({args})")).await,
                [true_false_null],
                "{test} with {args}"
            );
        }
    });
}
