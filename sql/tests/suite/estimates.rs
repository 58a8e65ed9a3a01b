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
