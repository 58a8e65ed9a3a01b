//! Deeply nested input fails with an error instead of overflowing a stack.

use crate::connect;
use crate::process::Node;

/// Runs each statement on one connection and checks its SQLSTATE.
async fn assert_errors(cases: &[(&str, &str)]) {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let client = connect(&node).await;
    for (sql, state) in cases {
        let error = client.batch_execute(sql).await.err().unwrap_or_else(|| panic!("{sql:.200}: no error"));
        assert_eq!(error.code().map(|code| code.code()), Some(*state), "{sql:.200}: {error:?}");
    }
}

#[tokio::test]
async fn regular_expressions_are_bounded() {
    assert_errors(&[
        ("SELECT 'a' ~ repeat('(', 30000)", "2201B"),
        ("SELECT 'a' SIMILAR TO repeat('(', 30000)", "2201B"),
        (r"SELECT 'a' ~ (repeat('()', 2000) || '\1')", "2201B"),
        (r"SELECT 'a' ~ ('(a)' || string_agg('(\' || i || ')', '')) FROM generate_series(1, 600) i", "2201B"),
    ])
    .await;
}

#[tokio::test]
async fn lists_that_become_deep_trees_are_bounded() {
    let select = |list: String| format!("SELECT {list} FROM generate_series(1, 2) x");
    let row = format!("(x{})", ", x".repeat(30_000));
    let windows: Vec<_> = (0..1000).map(|i| format!("sum(x) OVER (ORDER BY x + {i})")).collect();
    assert_errors(&[(&select(format!("{row} < {row}")), "54001"), (&select(windows.join(",")), "54001")])
        .await;
}

#[tokio::test]
async fn nesting_of_values_is_bounded() {
    let repeated = |step: &str| {
        format!("DO $$ DECLARE r record := ROW(1); BEGIN FOR i IN 1..400 LOOP {step}; END LOOP; END $$")
    };
    assert_errors(&[
        (&repeated("r := ROW(r)"), "54001"),
        (&repeated("r := ROW(ARRAY[r])"), "54001"),
        (&repeated("SELECT r AS a, 1 AS b INTO r"), "54001"),
    ])
    .await;
}

#[tokio::test]
async fn nesting_of_types_is_bounded() {
    let chain = |step: &str| {
        format!(
            "CREATE TYPE t0 AS (a int);
             DO $$ BEGIN FOR i IN 1..101 LOOP EXECUTE format('{step}', i, i - 1); END LOOP; END $$"
        )
    };
    assert_errors(&[
        (&chain("CREATE TYPE t%s AS (a t%s)"), "54001"),
        (&chain("CREATE DOMAIN t%s AS t%s"), "54001"),
        (&chain("CREATE TYPE t%s AS (a int); ALTER TYPE t%s ADD ATTRIBUTE b t%1$s"), "54001"),
        ("CREATE VIEW v AS SELECT 1 a; CREATE OR REPLACE VIEW v AS SELECT 1 a, NULL::v b", "42P16"),
        ("CREATE TYPE c AS (a int); CREATE TABLE t (c c); ALTER TYPE c ADD ATTRIBUTE t t", "42P16"),
    ])
    .await;
}

#[tokio::test]
#[ignore = "long"]
async fn a_deep_plan_runs_at_any_depth_of_calls() {
    let windows: Vec<_> = (0..295).map(|i| format!("sum(x) OVER (ORDER BY x + {i})")).collect();
    let sql = format!(
        "CREATE FUNCTION f(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
             IF n % 4 = 0 THEN PERFORM {} FROM generate_series(1, 1) x; END IF;
             RETURN f(n + 1);
         END $$;
         SELECT f(0)",
        windows.join(",")
    );
    assert_errors(&[(&sql, "54001")]).await;
}
