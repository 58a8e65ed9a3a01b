//! The plan cache: the choice between cached plans, their invalidation and their eviction.

use std::sync::Arc;

use cairn_sql::session::SqlNode;

use crate::nodes::{Client, with_node, with_nodes};

/// Runs a test on a table in which 4 of 2,000 rows are open. The order of a query's rows reveals
/// its plan, because the index on `at` returns descending ids and all others ascending ones.
fn with_payments<F: Future<Output = ()> + Send + 'static>(test: fn(Arc<SqlNode>, Client) -> F) {
    with_node(1, move |_, node| async move {
        let mut client = Client::new(&node, 1);
        let setup = "CREATE TABLE pays (id int PRIMARY KEY, who int, at int, state text);
            INSERT INTO pays SELECT g, g % 200, 2001 - g, CASE WHEN g % 500 = 0 THEN 'open' ELSE 'paid' END
            FROM generate_series(1, 2000) g;
            CREATE INDEX by_at ON pays (at); CREATE INDEX by_state ON pays (state);
            CREATE INDEX by_who ON pays (who)";
        client.sql(setup).await;
        client.sql("ANALYZE pays").await;
        test(node, client).await;
    });
}

async fn assert_plan(client: &mut Client, sql: &str, expected: &str) {
    let plan = client.sql(&format!("EXPLAIN {sql}")).await.join("\n");
    assert!(plan.contains(expected), "{sql} lacks {expected}:\n{plan}");
}

#[test]
fn plans_follow_selectivity_and_are_reused_for_similar_values() {
    with_payments(|node, mut client| async move {
        let literal = |state, from, to| {
            format!("SELECT id FROM pays WHERE state = '{state}' AND at BETWEEN {from} AND {to}")
        };
        let function = "CREATE FUNCTION f(s text, a int, b int) RETURNS SETOF int LANGUAGE plpgsql AS
            'BEGIN RETURN QUERY SELECT id FROM pays WHERE state = s AND at BETWEEN a AND b; END'";
        client.sql(function).await;
        client.sql("PREPARE p AS SELECT id FROM pays WHERE state = $1 AND at BETWEEN $2 AND $3").await;
        client.sql("PREPARE q AS SELECT f($1, $2, $3)").await;
        let mut plans = Vec::new();
        for n in 2..10 {
            for (state, from, to, first) in
                [("paid", n * 10, n * 10 + 2, 2001 - n * 10), ("open", n, 1900, 500)]
            {
                let execute = |name| format!("EXECUTE {name}('{state}', {from}, {to})");
                for sql in [literal(state, from, to), execute("p"), execute("q")] {
                    assert_eq!(client.sql(&sql).await[0], first.to_string(), "{sql}");
                }
            }
            plans.push(node.metrics().plans.get());
        }
        assert_eq!(plans.first(), plans.last());
    });
}

#[test]
fn plan_cache_mode_overrides_the_choice() {
    with_payments(|node, mut client| async move {
        let query = "SELECT * FROM pays WHERE at BETWEEN $1 AND $2";
        client.sql(&format!("PREPARE p AS {query}")).await;
        assert_plan(&mut client, "EXECUTE p(1, 2000)", "Seq Scan").await;
        assert!(
            client.run_prepared(&format!("EXPLAIN {query}"), &[], &["1", "2000"]).await[0]
                .contains("Seq Scan")
        );
        client.sql("SET plan_cache_mode = force_generic_plan").await;
        assert_plan(&mut client, "EXECUTE p(1, 2000)", "by_at").await;
        assert_eq!(client.sql("SELECT id, who FROM pays WHERE at BETWEEN 1 AND 2000").await[0], "1|1");
        client.sql("SET plan_cache_mode = force_custom_plan").await;
        let before = node.metrics().plans.get();
        client.sql("EXECUTE p(1, 9); EXECUTE p(1, 9)").await;
        assert_eq!(node.metrics().plans.get(), before + 2);
        assert_eq!(
            client.sql("SELECT generic_plans, custom_plans FROM pg_prepared_statements").await,
            ["1|3"]
        );
    });
}

#[test]
fn explain_shows_the_cached_plan_that_runs() {
    with_payments(|_, mut client| async move {
        // Near the point where the best plan changes, a plan for a narrower range is reused.
        let mut shows_parameters = false;
        for end in (30..330).step_by(15) {
            let query = format!("SELECT id, who FROM pays WHERE at <= {end}");
            let plan = client.sql(&format!("EXPLAIN (COSTS OFF) {query}")).await.concat();
            assert_eq!(plan.contains("by_at"), client.sql(&query).await[0] == "2000|0", "{query}: {plan}");
            shows_parameters |= plan.contains("$1");
        }
        assert!(shows_parameters);
    });
}

#[test]
fn plans_that_rely_on_a_value_are_not_used_for_others() {
    with_payments(|_, mut client| async move {
        for filter in [
            "$1 IS NULL OR who = $1",
            "who = coalesce($1, who)",
            "CASE WHEN $1 IS NULL THEN true ELSE who = $1 END",
        ] {
            client
                .sql(&format!("DEALLOCATE ALL; PREPARE p(int) AS SELECT count(at) FROM pays WHERE {filter}"))
                .await;
            assert_plan(&mut client, "EXECUTE p(7)", "by_who").await;
            let counts = client.sql("EXECUTE p(7); EXECUTE p(NULL); EXECUTE p(-1); EXECUTE p(8)").await;
            assert_eq!(counts, ["10", "2000", "0", "10"], "{filter}");
        }
        client.sql("DROP INDEX by_who; CREATE INDEX sevens ON pays (at) WHERE who = 7").await;
        client.sql("PREPARE q AS SELECT sum(who) FROM pays WHERE who = $1").await;
        assert_plan(&mut client, "EXECUTE q(7)", "sevens").await;
        assert_eq!(client.sql("EXECUTE q(7); EXECUTE q(8); EXECUTE q(7)").await, ["70", "80", "70"]);
    });
}

#[test]
fn arguments_of_execute_cannot_put_another_table_into_a_shared_plan() {
    with_payments(|_, mut client| async move {
        client.sql("CREATE SCHEMA other; CREATE TABLE other.pays (LIKE pays)").await;
        client.sql("PREPARE p(text) AS SELECT count(*) FROM pays WHERE $1 IS NOT NULL").await;
        client.sql("EXECUTE p(set_config('search_path', 'other', true))").await;
        assert_eq!(client.sql("EXECUTE p('x')").await, ["2000"]);
    });
}

#[test]
fn unrelated_changes_keep_plans_and_related_ones_replace_them() {
    const SETUP: &str = "CREATE ROLE app LOGIN; CREATE ROLE readers; GRANT readers TO app;
        CREATE SCHEMA early; GRANT USAGE ON SCHEMA early TO app;
        CREATE TABLE t (k int, v int); INSERT INTO t VALUES (1, 1), (2, 2); GRANT SELECT ON t TO readers;
        CREATE VIEW w AS SELECT k, v FROM t; GRANT SELECT ON w TO app; CREATE TABLE named ();
        CREATE DOMAIN d AS int; CREATE FUNCTION f(bigint) RETURNS bigint LANGUAGE sql AS 'SELECT $1'";
    const QUERY: &str =
        "SELECT sum(f(t.v::d) + w.v), 'named'::regclass::text FROM t JOIN w USING (k) WHERE k > $1";
    // Each change, with the sum or the SQLSTATE that the query must return afterwards.
    const CHANGES: &[(&str, &str)] = &[
        ("REVOKE SELECT ON t FROM readers", "42501"),
        ("GRANT SELECT ON t TO readers", "6"),
        ("REVOKE readers FROM app", "42501"),
        ("GRANT readers TO app", "6"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "NULL"),
        ("CREATE POLICY p ON t USING (k = 1)", "2"),
        ("ALTER POLICY p ON t USING (k = 2)", "4"),
        ("ALTER ROLE app BYPASSRLS", "6"),
        ("CREATE OR REPLACE VIEW w AS SELECT k, 0 AS v FROM t", "3"),
        ("CREATE OR REPLACE FUNCTION f(bigint) RETURNS bigint LANGUAGE sql AS 'SELECT $1 * 10'", "30"),
        ("REVOKE EXECUTE ON FUNCTION f FROM PUBLIC", "42501"),
        ("GRANT EXECUTE ON FUNCTION f TO app", "30"),
        ("CREATE FUNCTION f(int) RETURNS bigint LANGUAGE sql AS 'SELECT $1 * 100'", "300"),
        ("ALTER DOMAIN d ADD CONSTRAINT small CHECK (VALUE < 2)", "23514"),
        ("ALTER DOMAIN d DROP CONSTRAINT small", "300"),
        ("DROP TABLE named; CREATE TABLE named ()", "300"),
        ("CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (3, 3)", "600"),
        ("CREATE TABLE grandchild () INHERITS (child); INSERT INTO grandchild VALUES (4, 4)", "1000"),
        ("TRUNCATE grandchild", "600"),
        ("CREATE TABLE early.t AS SELECT 1 AS k, 7 AS v; GRANT SELECT ON early.t TO app", "700"),
        ("REVOKE USAGE ON SCHEMA early FROM app", "600"),
    ];
    for gateway in 0..2 {
        with_nodes(1, move |_, nodes| async move {
            let (mut admin, mut user) = (Client::new(&nodes[0], 1), Client::new(&nodes[gateway], 2));
            admin.sql(SETUP).await;
            user.sql(&format!("SET ROLE app; SET search_path = early, public; PREPARE q AS {QUERY}")).await;
            user.sql("EXECUTE q(0)").await;
            let before = nodes[gateway].metrics().plans.get();
            admin.sql("CREATE TABLE unrelated (a int); CREATE TYPE early.mood AS ENUM ()").await;
            assert_eq!(user.sql("EXECUTE q(0)").await, ["6|named"]);
            assert_eq!(nodes[gateway].metrics().plans.get(), before);
            for (change, expected) in CHANGES {
                admin.sql(change).await;
                for sql in ["EXECUTE q(0)", &QUERY.replace("$1", "0")] {
                    let found = match user.run(sql).await {
                        Ok(rows) => rows[0].replace("|named", ""),
                        Err(error) => String::from_utf8_lossy(&error.state().0).into_owned(),
                    };
                    assert_eq!(found, *expected, "{sql} on node {gateway} after {change}");
                }
            }
        });
    }
}

#[test]
fn plans_for_rolled_back_definitions_are_not_reused() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE VIEW v AS SELECT 0 AS n").await;
        for n in ["1", "2"] {
            client.sql(&format!("BEGIN; CREATE OR REPLACE VIEW v AS SELECT {n} AS n")).await;
            assert_eq!(client.sql("SELECT n FROM v WHERE n > 0").await, [n]);
            client.sql("ROLLBACK").await;
        }
    });
}

#[test]
fn full_cache_evicts_the_least_recently_used_statement() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        let before = node.metrics().plans.get();
        // Statement 0 is in constant use, and statement 1 returns after 4,200 others.
        for n in (1..=4200).flat_map(|n| [n, 0]).chain([1]) {
            client.0.parse("", &format!("SELECT {n}"), &[]).await.unwrap();
        }
        assert_eq!(node.metrics().plans.get() - before, 4202);
    });
}

#[test]
fn prepare_statement_is_not_mistaken_for_its_query() {
    with_node(1, |_, node| async move {
        for id in 1..3 {
            let mut client = Client::new(&node, id);
            assert!(client.run_prepared("PREPARE p AS SELECT 7", &[], &[]).await.is_empty());
            assert_eq!(client.sql("EXECUTE p").await, ["7"]);
            client.sql("DO $$BEGIN PREPARE a AS SELECT 1; PREPARE b AS SELECT 2; END$$").await;
            assert_eq!(client.sql("EXECUTE a; EXECUTE b").await, ["1", "2"]);
        }
    });
}

#[test]
fn estimates_do_not_match_patterns_against_hidden_rows() {
    with_payments(|_, mut client| async move {
        let setup =
            "CREATE ROLE eve; GRANT SELECT ON pays TO eve; ALTER TABLE pays ENABLE ROW LEVEL SECURITY;
            CREATE POLICY own ON pays USING (id % 500 = 0); SET ROLE eve";
        client.sql(setup).await;
        let hit = client.sql("EXPLAIN SELECT * FROM pays WHERE state ~ '^.aid'").await.join("\n");
        let miss = client.sql("EXPLAIN SELECT * FROM pays WHERE state ~ '^.xyz'").await.join("\n");
        assert_eq!(hit, miss.replace("xyz", "aid"));
    });
}

#[test]
fn a_guarded_stable_function_is_not_called() {
    with_payments(|_, mut client| async move {
        client
            .sql("CREATE FUNCTION f(x int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1/x; END'")
            .await;
        assert_eq!(client.sql("SELECT count(*) FROM pays WHERE 0 = 0 OR id = f(0)").await, ["2000"]);
        assert_eq!(client.sql("SELECT count(*) FROM pays WHERE false AND id = f(0)").await, ["0"]);
    });
}

#[test]
fn a_plan_that_factors_equal_parameters_is_not_used_for_different_ones() {
    with_payments(|_, mut client| async move {
        client.sql("PREPARE p AS SELECT id FROM pays WHERE who = $1 AND id < 100 OR who = $2 AND id > 1800 ORDER BY 1").await;
        assert_plan(&mut client, "EXECUTE p(7, 7)", "Index Cond: (who = $1)").await;
        for _ in 0..7 {
            assert_eq!(client.sql("EXECUTE p(7, 7)").await, ["7", "1807"]);
        }
        assert_eq!(client.sql("EXECUTE p(7, 8)").await, ["7", "1808"]);
        assert_eq!(client.sql("EXECUTE p(NULL, 8)").await, ["1808"]);
    });
}

#[test]
fn a_limit_parameter_bounds_the_sort_only_for_similar_values() {
    with_node(1, |_, node| async move {
        let mut client = Client::new(&node, 1);
        client.sql("CREATE TABLE t AS SELECT g * 7 % 1000 AS v FROM generate_series(1, 1000) g").await;
        client.sql("PREPARE p (int, int) AS SELECT v FROM t ORDER BY v LIMIT $1 OFFSET $2").await;
        client.sql("CREATE FUNCTION f(n int) RETURNS SETOF int LANGUAGE plpgsql AS 'BEGIN RETURN QUERY SELECT v FROM t ORDER BY v LIMIT n; END'").await;
        let plan = client.sql("EXPLAIN EXECUTE p(3, 0)").await;
        assert!(plan.iter().any(|line| line.contains("Top-N Sort")), "{plan:?}");
        for limit in [1, 8, 9, 30, 100, 400] {
            for offset in [0, 8, 9, 30, 100, 400] {
                let expected: Vec<String> = (offset..offset + limit).map(|v: i32| v.to_string()).collect();
                assert_eq!(client.sql(&format!("EXECUTE p({limit}, {offset})")).await, expected);
            }
            assert_eq!(client.sql(&format!("SELECT count(*) FROM f({limit})")).await, [limit.to_string()]);
        }
        assert_eq!(client.sql("EXECUTE p(NULL, NULL)").await.len(), 1000);
    });
}
