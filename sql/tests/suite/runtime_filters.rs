//! The Bloom filter of a hash join reaches the probe scan and does not change the result.

use crate::nodes::{Client, with_node};

const SETUP: &str = "CREATE TABLE big (id int PRIMARY KEY, k int, v int);
    INSERT INTO big SELECT g, g % 2000, nullif(g % 7, 3) FROM generate_series(1, 40000) g;
    CREATE TABLE small AS SELECT g * 100 AS k, g * 100 % 7 AS v FROM generate_series(1, 10) g";

/// Returns the number of rows that the scan of `big` passes on.
async fn scanned_rows(client: &mut Client, query: &str) -> usize {
    let plan = client.sql(&format!("EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {query}")).await;
    let scan =
        plan.iter().find(|line| line.contains("Seq Scan on big")).unwrap_or_else(|| panic!("{plan:#?}"));
    scan.split_once("rows=").unwrap().1.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn join_filters_pass_aggregates_and_subqueries() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql(SETUP).await;
        client.sql("SET default_statistics_target = 5; ANALYZE").await;
        client.sql("SET cairn.disabled_optimizer_rules = 'parameterized_join'").await;
        for (query, expected) in [
            ("SELECT count(*) FROM big JOIN small USING (k, v)", "27"),
            ("SELECT sum(n) FROM (SELECT k, count(*) n FROM big GROUP BY k) g JOIN small USING (k)", "200"),
            (
                "SELECT count(*) FROM (SELECT k FROM big WHERE id > (SELECT s.k FROM small s WHERE s.k = big.k LIMIT 1)
                 GROUP BY k) g JOIN small USING (k)",
                "10",
            ),
        ] {
            assert_eq!(client.sql(query).await, [expected], "{query}");
            assert!(scanned_rows(&mut client, query).await < 1000, "{query}");
        }

        // The scan stops using this filter, which rejects few rows. An incomplete group would cause
        // a division by zero.
        client.sql("CREATE TABLE most AS SELECT generate_series(100, 1999) AS k; ANALYZE most").await;
        let query = "SELECT sum(one) FROM (SELECT k, 1 / (count(*) / 20) one FROM big GROUP BY k, id % 1) g
            JOIN most USING (k)";
        assert_eq!(client.sql(query).await, ["1900"]);
        // So would an incomplete NULL group, if the build side's NULL let its first rows through.
        let query = "SELECT sum(one) FROM (SELECT v, 1 / (count(*) / 5000) one FROM big GROUP BY v, id % 1) g
            JOIN (VALUES (1), (NULL)) w (v) USING (v)";
        assert_eq!(client.sql(query).await, ["1"]);
    });
}

#[test]
fn few_join_keys_replace_a_sequential_scan() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("SET default_statistics_target = 5; SET enable_nestloop = off").await;
        client.sql("CREATE TABLE wanted AS SELECT generate_series(-5, 19999) AS k").await;
        client.sql("INSERT INTO wanted VALUES (9000), (NULL); ANALYZE wanted").await;
        // The planner cannot estimate the conditions. Each key has 3 rows, and the scan turns out
        // to be large within those of 2730.
        let keys = "(SELECT k FROM wanted WHERE coalesce(k % 3000 = 0 OR k IN (-1, 2730), true)
            OR k + 0 > 50000 OR k + 1 > 50000) w";
        for (table, key, first, expected) in [
            ("numbers", "g / 3", "w.k", "18"),
            ("dates", "date '2000-01-01' + g / 3", "date '2000-01-01' + w.k", "18"),
            ("names", "lpad((g / 3)::text, 5)", "lpad(w.k::text, 5)", "18"),
        ] {
            let rows = format!("SELECT {key} AS k, g % 3 AS line FROM generate_series(0, 29999) g");
            client.sql(&format!("CREATE TABLE {table} AS {rows}")).await;
            client.sql(&format!("ALTER TABLE {table} ADD PRIMARY KEY (k, line); ANALYZE {table}")).await;
            let query = format!("SELECT count(*) FROM {table} t JOIN {keys} ON t.k = {first}");
            assert_eq!(client.sql(&query).await, [expected], "{query}");
            let read = format!("SELECT seq_tup_read FROM pg_stat_user_tables WHERE relname = '{table}'");
            let before: usize = client.sql(&read).await[0].parse().unwrap();
            let plan = client.sql(&format!("EXPLAIN ANALYZE {query}")).await;
            let rows = client.sql(&read).await[0].parse::<usize>().unwrap() - before;
            assert!((8000..15_000).contains(&rows), "{rows} rows read by {plan:#?}");
        }
    });
}
