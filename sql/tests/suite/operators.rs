//! Compares every binary operator, for every pair of operand types, with PostgreSQL 18: operator
//! resolution, result type and value. The expected results are in `scripts/operators`, which
//! `regenerate.py` in that directory produces.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_sql_expr::EvalContext;
use cairn_sql_expr::program::evaluate_constant;
use cairn_sql_parser::parse::parse;
use cairn_sql_planner::plan::physical::Op;
use cairn_sql_planner::plan::{PlanSettings, PlannedStatement, plan};
use cairn_sql_types::{TextContext, timezone};

use crate::support::TestCatalog;

/// Evaluates a SELECT without FROM and returns its row.
fn select(sql: &str, settings: &PlanSettings) -> cairn_sql::Result<Vec<String>> {
    let statement = &parse(sql)?[0].statement;
    let PlannedStatement::Query(query) = plan(statement, &TestCatalog::default(), &[], settings)? else {
        panic!("{sql} is not a query")
    };
    let Op::Values { rows } = &query.root.op else { panic!("{sql} is not planned as VALUES") };
    let context = EvalContext { text: settings.text.clone(), ..EvalContext::constant() };
    rows[0]
        .iter()
        .map(|s| Ok(evaluate_constant(s, &context)?.as_str().unwrap_or("NULL").to_owned()))
        .collect()
}

#[test]
#[ignore = "long"]
fn binary_operators_match_postgresql() {
    cairn_sql_system::install();
    let text =
        TextContext { time_zone: timezone::by_name("America/New_York").unwrap(), ..TextContext::default() };
    let settings = PlanSettings { text: Arc::new(text), ..PlanSettings::default() };
    let file = std::fs::read_to_string("tests/scripts/operators/binary.txt").unwrap();
    let (mut operands, mut expected) = (BTreeMap::new(), BTreeMap::new());
    for line in file.lines() {
        match line.split('\t').collect::<Vec<_>>()[..] {
            [name, literal] => {
                operands.insert(name, literal);
            }
            [left, operator, right, kind, ref value @ ..] => {
                expected.insert((left, operator, right), format!("{kind}\t{}", value.join("\t")));
            }
            _ => panic!("{line}"),
        }
    }
    let operators: BTreeSet<&str> = expected.keys().map(|(_, operator, _)| *operator).collect();
    let mut differences = Vec::new();
    for operator in operators.into_iter() {
        for (left, l) in &operands {
            for (right, r) in &operands {
                // Ignore which error is raised, because that depends on types that Cairn lacks.
                let expected = expected.get(&(*left, operator, *right)).map_or("ERROR", String::as_str);
                let expected = if expected.starts_with("ERROR") { "ERROR" } else { expected };
                let e = format!("({l} {operator} {r})");
                let found = match select(&format!("SELECT pg_typeof({e})::text, {e}::text"), &settings) {
                    Ok(found) => found.join("\t"),
                    Err(_) => "ERROR".to_owned(),
                };
                if found != expected {
                    differences.push(format!("{e}: {found}, not {expected}").replace('\t', " "));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{} differ:\n{}", differences.len(), differences.join("\n"));
}
