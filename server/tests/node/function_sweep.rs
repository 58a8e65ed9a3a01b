//! Calls every built-in function with extreme arguments. Any result or SQL error is acceptable. A
//! panic, an abort, or a call that ignores `statement_timeout` is not.
//!
//! `CAIRN_SWEEP_CALLS` sets the number of argument combinations per function, for a longer run.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::time::Duration;

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::connect;
use crate::process::Node;

const DEFAULT_CALLS: u64 = 8;

/// Far above the statement timeout, so that a busy machine does not fail the test.
const HANG: Duration = Duration::from_secs(20);

/// A prime larger than any list of values: its multiples visit each combination once.
const STRIDE: u64 = 1_000_000_007;

#[tokio::test]
#[ignore = "long"]
async fn no_builtin_function_panics_aborts_or_hangs() {
    let calls = std::env::var("CAIRN_SWEEP_CALLS").map_or(DEFAULT_CALLS, |calls| calls.parse().unwrap());
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &["--max-sql-memory", "128MiB", "--log-level", "error"]);
    let admin = connect(&node).await;
    admin.batch_execute("CREATE ROLE sweeper; CREATE TYPE sweep_enum AS ENUM ('a')").await.unwrap();
    for extension in admin.query("SELECT name FROM pg_available_extensions", &[]).await.unwrap() {
        let create = format!("CREATE EXTENSION IF NOT EXISTS \"{}\" CASCADE", extension.get::<_, &str>(0));
        admin.batch_execute(&create).await.unwrap();
    }
    let values = values_by_type();
    let signatures =
        admin.query(&read_to_string("tests/node/function_sweep.sql").unwrap(), &[]).await.unwrap();
    let mut client = unprivileged_session(&node).await;
    let (mut failures, mut successes) = (Vec::new(), 0);
    for signature in signatures {
        let types: Vec<&str> = signature.get(1);
        let Some(lists) = types.iter().map(|name| values.get(*name)).collect::<Option<Vec<_>>>() else {
            continue;
        };
        let combinations: u64 = lists.iter().map(|list| list.len() as u64).product();
        for call in 0..combinations.min(calls) {
            let (mut sql, mut choice) = (signature.get::<_, String>(0), call * STRIDE);
            for (list, position) in lists.iter().zip(1..) {
                sql = sql.replace(&format!("?{position}"), &list[(choice % list.len() as u64) as usize]);
                choice /= list.len() as u64;
            }
            let outcome = tokio::time::timeout(HANG, client.batch_execute(&sql)).await;
            let Err(error) = outcome.unwrap_or_else(|_| panic!("hangs: {sql}")) else {
                successes += 1;
                continue;
            };
            // A panic is FATAL. Like PostgreSQL, a few functions reject bad input with ERROR XX000.
            if error.as_db_error().is_none_or(|error| error.severity() != "ERROR") {
                println!("{sql}: {error:?}");
                failures.push(sql);
                client = unprivileged_session(&node).await;
                break;
            }
            // The catalog also lists PostgreSQL's internal functions, which cannot be called.
            let is_polymorphic = types.iter().any(|name| name.contains("any"));
            if error.code() == Some(&SqlState::UNDEFINED_FUNCTION) && !is_polymorphic {
                break;
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
    assert!(successes > 3000, "only {successes} calls reached their function");
    node.stop();
}

async fn unprivileged_session(node: &Node) -> Client {
    let client = connect(node).await;
    client.batch_execute("SET ROLE sweeper; SET statement_timeout = 50").await.unwrap();
    client
}

/// Returns SQL expressions by type name.
fn values_by_type() -> BTreeMap<String, Vec<String>> {
    let file = read_to_string("tests/node/function_sweep.txt").unwrap();
    let (mut values, mut types) = (BTreeMap::<String, Vec<String>>::new(), "");
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        if !line.starts_with(' ') {
            types = line;
            continue;
        }
        for name in types.split(", ") {
            let typed = line.trim().split(" ; ").map(|value| format!("({value}){}", cast_to(name)));
            values.entry(name.to_owned()).or_default().extend(typed);
        }
    }
    for (name, list) in &mut values {
        list.push(format!("NULL{}", cast_to(name)));
    }
    values
}

fn cast_to(name: &str) -> String {
    match name {
        // The SQL names imply a length of 1.
        "character" => "::bpchar".to_owned(),
        "bit" => "::\"bit\"".to_owned(),
        _ if name == "record" || name.contains("any") => String::new(),
        _ => format!("::{name}"),
    }
}
