//! Tests that hostile SQL text cannot overflow the stack or cause a panic. The inputs are deep
//! nesting, long operator chains and random tokens.

use cairn_sql::SqlState;
use cairn_sql_expr::{EvalContext, Program};
use cairn_sql_parser::parse::{fingerprint, parse};
use cairn_sql_planner::plan::physical::{Node, Op};
use cairn_sql_planner::plan::{PlanSettings, PlannedStatement, plan};
use cairn_sql_types::Datum;
use proptest::prelude::*;

use crate::support::TestCatalog;

/// Parses, plans and compiles `sql` on an 8 MiB stack, the size of a connection thread's. Returns
/// the SQLSTATE of the first error, if any.
fn first_error(sql: String) -> Option<SqlState> {
    let run = move || {
        let catalog = TestCatalog::default();
        let settings = PlanSettings::default();
        fingerprint(&sql);
        match parse(&sql) {
            Err(error) => Some(error.state()),
            Ok(statements) => {
                statements.iter().find_map(|s| match plan(&s.statement, &catalog, &[], &settings) {
                    Err(error) => Some(error.state()),
                    Ok(PlannedStatement::Query(query)) => {
                        evaluate(&query.root, query.parameter_types.len());
                        None
                    }
                    Ok(PlannedStatement::Utility(_)) => None,
                })
            }
        }
    };
    let thread = std::thread::Builder::new().stack_size(8 << 20).spawn(run).expect("a thread starts");
    thread.join().expect("no panic")
}

/// Compiles and evaluates the expressions of a plan that is a single VALUES row.
fn evaluate(node: &Node, params: usize) {
    if let Op::Values { rows } = &node.op
        && let [row] = rows.as_slice()
    {
        let mut context = EvalContext::constant();
        context.params = vec![Datum::Int4(1); params].into();
        for value in row {
            let program = Program::compile(value).expect("planned expression compiles");
            let _ = program.eval_row(&context, &[]);
        }
    }
}

fn nested(open: &str, middle: &str, close: &str, depth: usize) -> String {
    format!("SELECT {}{middle}{}", open.repeat(depth), close.repeat(depth))
}

/// This also applies to constant folding during planning, which abandons a long evaluation.
#[test]
fn long_running_function_can_be_canceled() {
    cairn_sql_system::install();
    for call in [
        "repeat('a', 61) ~ '^(a+)(a+)(a+)(a+)(a+)\\1\\2\\3\\4\\5$'",
        "crypt('secret', '$2a$31$abcdefghijklmnopqrstuu')",
        "jsonb_path_exists((repeat('[', 200) || repeat(']', 200))::jsonb, '$.**.**.**.**.** ? (@ == 1)')",
    ] {
        let statements = parse(&format!("SELECT {call}")).expect("it is SQL");
        let planned = plan(&statements[0].statement, &TestCatalog::default(), &[], &PlanSettings::default());
        let Ok(PlannedStatement::Query(query)) = planned else { panic!("{call}: {planned:?}") };
        let Op::Values { rows } = &query.root.op else { panic!("{call} has a plan: {:?}", query.root.op) };
        let program = Program::compile(&rows[0][0]).expect("compiles");
        let error = program.eval_row(&EvalContext::planning(), &[]).expect_err(call);
        assert_eq!(error.state(), SqlState::QUERY_CANCELED, "{call}: {error:?}");
    }
}

#[test]
fn deep_nesting_succeeds_or_fails_with_54001() {
    cairn_sql_system::install();
    let shapes = [
        ("(", "1", ")"),
        ("-", "1", ""),
        ("- ", "1", ""),
        ("NOT ", "true", ""),
        ("(SELECT ", "1", ")"),
        ("abs(", "1", ")"),
        ("CASE WHEN true THEN ", "1", " END"),
        ("coalesce(1, ", "1", ")"),
        ("ARRAY[", "1", "]"),
        ("", "1", "::int"),
        ("", "1", " COLLATE \"C\""),
        ("", "'a'", " AT TIME ZONE 'UTC'"),
        ("1 IN (", "1", ")"),
        ("1 + (", "1", ")"),
        ("exists(SELECT * FROM (SELECT 1) q WHERE ", "true", ")"),
    ];
    for (open, middle, close) in shapes {
        for depth in [40, 120, 250, 600, 10_000] {
            let state = first_error(nested(open, middle, close, depth));
            if depth == 10_000 && !matches!(open, "-") {
                assert_eq!(state, Some(SqlState::STATEMENT_TOO_COMPLEX), "{open} × {depth}");
            }
        }
    }
    // Nested chains of casts, and a chain whose operators are separated by ANY.
    for depth in [5, 50, 200] {
        let casts = format!("){}", "::int".repeat(200));
        assert_eq!(first_error(nested("(", "1", &casts, depth)), Some(SqlState::STATEMENT_TOO_COMPLEX));
    }
    let any = format!("SELECT 1{}", " + ANY ('{1}'::int[])".repeat(100_000));
    assert_eq!(first_error(any), Some(SqlState::STATEMENT_TOO_COMPLEX));
    for from in ["(", "(SELECT * FROM "] {
        let sql = format!("SELECT * FROM {}(SELECT 1) a{}", from.repeat(10_000), ") b".repeat(10_000));
        assert_eq!(first_error(sql), Some(SqlState::STATEMENT_TOO_COMPLEX));
    }
}

#[test]
fn moderate_nesting_succeeds() {
    cairn_sql_system::install();
    assert_eq!(first_error(nested("(", "1", ")", 100)), None);
    assert_eq!(first_error(nested("abs(", "$1::int", ")", 100)), None);
    assert_eq!(first_error(nested("(SELECT ", "1", ")", 60)), None);
    // Planning time must not double with each level.
    assert_eq!(first_error(nested("($1 = 1) IN ($1 = 2, ", "true", ")", 60)), None);
    let within = |open: &str, close: &str| format!("{}SELECT 1{}", open.repeat(30), close.repeat(30));
    assert_eq!(first_error(within("WITH a AS (", ") SELECT 1")), None);
    assert_eq!(first_error(within("SELECT 1 FROM ((", ") a CROSS JOIN (SELECT 1) b)")), None);
}

#[test]
#[ignore = "long"]
fn long_chains_succeed_or_fail_with_54001() {
    cairn_sql_system::install();
    let n = 100_000;
    let accepted = [
        format!("SELECT 1{}", " + 0".repeat(n)),
        format!("SELECT true{}", " OR $1 = 1".repeat(n)),
        format!("SELECT true{}", " AND $1 = 1".repeat(n)),
        format!("SELECT $1 IN (1{})", ", 2".repeat(n)),
        format!("SELECT 1{}", ", 1".repeat(n)),
        format!("VALUES (1){}", ", (1)".repeat(n)),
    ];
    for sql in accepted {
        assert_eq!(first_error(sql.clone()), None, "{}", &sql[..40]);
    }
    let rejected =
        [format!("SELECT $1::int{}", " + $1".repeat(n)), format!("SELECT 'a' || $1{}", " || 'b'".repeat(n))];
    for sql in rejected {
        assert_eq!(first_error(sql.clone()), Some(SqlState::STATEMENT_TOO_COMPLEX), "{}", &sql[..40]);
    }
    // Set operations, joins and subqueries also form chains.
    assert_eq!(first_error(format!("SELECT 1{}", " UNION ALL SELECT 1".repeat(3_000))), None);
    assert_eq!(first_error(format!("SELECT 1{}", " UNION SELECT 1".repeat(3_000))), None);
    let cross = |n: usize| {
        let joins: String = (0..n).map(|i| format!(" CROSS JOIN (SELECT 1) b{i}")).collect();
        format!("SELECT * FROM (SELECT 1) a{joins}")
    };
    let many = |n: usize| {
        vec![
            format!("SELECT 1{}", " EXCEPT SELECT 1".repeat(n)),
            cross(n),
            format!("SELECT true{}", " AND exists(SELECT $1 = 1)".repeat(n)),
            format!("SELECT 1 WHERE true{}", " AND exists(SELECT $1 = 1)".repeat(n)),
        ]
    };
    for sql in many(190) {
        assert_eq!(first_error(sql.clone()), None, "{}", &sql[..40]);
    }
    for sql in many(20_000) {
        assert_eq!(first_error(sql.clone()), Some(SqlState::STATEMENT_TOO_COMPLEX), "{}", &sql[..40]);
    }
}

fn random_tokens() -> impl Strategy<Value = String> {
    let pieces = prop::sample::select(vec![
        "SELECT",
        "FROM",
        "WHERE",
        "GROUP BY",
        "ORDER BY",
        "HAVING",
        "LIMIT",
        "(",
        ")",
        ",",
        "*",
        "+",
        "-",
        "=",
        "<",
        "::",
        "int",
        "text",
        "'a'",
        "'1'",
        "1",
        "2.5",
        "1e9",
        "$1",
        "$2",
        "a",
        "b",
        "t",
        "t.a",
        "\"q\"",
        "AND",
        "OR",
        "NOT",
        "IN",
        "BETWEEN",
        "LIKE",
        "IS NULL",
        "CASE WHEN",
        "THEN",
        "ELSE",
        "END",
        "count",
        "sum",
        "EXISTS",
        "JOIN",
        "LEFT JOIN",
        "ON",
        "USING",
        "UNION",
        "ALL",
        "DISTINCT",
        "VALUES",
        "INSERT INTO",
        "UPDATE",
        "SET",
        "DELETE FROM",
        "RETURNING",
        "CREATE TABLE",
        "PRIMARY KEY",
        "DEFAULT",
        "AS",
        "WITH",
        "LATERAL",
        "[",
        "]",
        ":",
        ";",
        "$$",
        "/*",
        "*/",
        "--",
        "E'\\n'",
        "ARRAY",
        "ANY",
        "generate_series",
        "NULL",
        "true",
        "COPY",
        "STDIN",
        "INTERVAL",
        "CAST",
        "EXTRACT",
        "é",
        ".",
        "AS OF SYSTEM TIME",
        "FOR UPDATE",
        "COALESCE",
        "ROW",
        "@",
        "!~~",
    ]);
    prop::collection::vec(pieces, 0..40).prop_map(|words| words.join(" "))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3000))]

    #[test]
    fn noise_never_panics(head in prop::sample::select(vec!["", "SELECT ", "SELECT a FROM t WHERE ", "INSERT INTO t VALUES "]), tail in random_tokens()) {
        let sql = format!("{head}{tail}");
        let catalog = crate::support::with_tables(&["CREATE TABLE t (a int PRIMARY KEY, b text)"]);
        fingerprint(&sql);
        if let Ok(statements) = parse(&sql) {
            for s in statements {
                let _ = plan(&s.statement, &catalog, &[], &PlanSettings::default());
            }
        }
    }

    #[test]
    fn bytes_never_panic(sql in ".{0,60}") {
        fingerprint(&sql);
        let _ = parse(&sql);
    }
}
