//! Checks that optimizer rules reduce the rows that a query processes, without changing its result.
//!
//! `scripts/row_counts.sql` has a setup, followed by cases that start with `--! RULE MAX_ROWS`.

use crate::process::Node;
use crate::session::Session;

/// EXPLAIN does not count the rows that a scan's filter or a runtime filter rejects, so such a full
/// scan is counted as this many. No table of the script is smaller.
const FILTERED_SCAN_ROWS: f64 = 500.0;

#[test]
fn rules_reduce_processed_rows() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let mut session = Session::connect(([127, 0, 0, 1], node.port).into(), "postgres");
    let mut run = |sql: &str| {
        let response = session.query(sql);
        assert!(!response.contains("ERROR"), "{sql}: {response}");
        response
    };
    let script = std::fs::read_to_string("tests/scripts/row_counts.sql").unwrap();
    let mut cases = script.split("\n--! ");
    run(cases.next().unwrap());
    let mut failures = Vec::new();
    for case in cases {
        let (header, sql) = case.split_once('\n').unwrap();
        let (rule, max_rows) = header.split_once(' ').unwrap();
        let [with, without] = ["", rule].map(|disabled| {
            run(&format!("SET cairn.disabled_optimizer_rules = '{disabled}'"));
            (run(sql), run(&format!("EXPLAIN (ANALYZE, COSTS OFF, TIMING OFF) {sql}")))
        });
        assert_eq!(with.0, without.0, "{sql}");
        let rows = processed_rows(&with.1)..processed_rows(&without.1);
        if !rows.contains(&max_rows.parse::<f64>().unwrap()) {
            failures.push(format!("{case}\nrows with and without the rule: {rows:?}\n{}", with.1));
        }
    }
    node.stop();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Sums the rows of all operators except projections in the output of EXPLAIN ANALYZE.
fn processed_rows(plan: &str) -> f64 {
    let rows_of = |operator: &str| {
        let number = |label| operator.split_once(label)?.1.split([' ', ')']).next()?.parse::<f64>().ok();
        let is_filtered_scan =
            operator.contains("Seq Scan") && (operator.contains("Filter:") || plan.contains("Hash Cond"));
        Some(
            number("loops=")? * number("rows=")?.max(if is_filtered_scan { FILTERED_SCAN_ROWS } else { 1.0 }),
        )
    };
    plan.split("->").filter(|operator| !operator.contains("Project")).filter_map(rows_of).sum()
}
