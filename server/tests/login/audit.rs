//! The audit log.

use std::path::Path;

use serde_json::Value;

use crate::log_in;
use crate::process::Node;

/// Starts a node whose server log is nearly off, which must not affect the audit log.
fn start(file: &Path) -> Node {
    Node::start(&file.with_file_name("store"), &["--log-level=error", "--audit-log", file.to_str().unwrap()])
}

fn entries(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap();
    assert!(!text.contains("hunter"), "{text}");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn fields(entry: &Value, names: &[&str]) -> String {
    names.iter().filter_map(|name| entry[*name].as_str()).collect::<Vec<_>>().join("|")
}

#[tokio::test]
async fn logins_are_recorded_across_a_rotation() {
    let root = tempfile::tempdir().unwrap();
    let (file, rotated) = (root.path().join("audit"), root.path().join("audit.1"));
    let node = start(&file);
    std::fs::rename(&file, &rotated).unwrap();
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    admin.batch_execute("CREATE USER ann PASSWORD 'hunter2'; CREATE ROLE idle").await.unwrap();
    log_in(node.port, "ann", Some("hunter2")).await.unwrap();
    assert!(log_in(node.port, "x\"}\n{", Some("hunter3")).await.is_err());
    assert!(log_in(node.port, "idle", None).await.is_err());
    node.stop();
    let logins: Vec<String> = entries(&file)
        .iter()
        .filter(|entry| entry["host"] == "127.0.0.1")
        .map(|entry| fields(entry, &["message", "user", "identity", "sqlstate"]))
        .collect();
    let expected = [
        "login accepted|postgres",
        "login accepted|ann|scram-sha-256:ann",
        "login rejected|x\"}\n{|28P01",
        "login rejected|idle|28000",
    ];
    assert_eq!(logins, expected);
    assert!(entries(&rotated).is_empty());
}

#[tokio::test]
async fn statements_are_recorded_with_their_role_and_outcome() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("audit");
    let node = start(&file);
    let admin = log_in(node.port, "postgres", None).await.unwrap();
    admin.execute("CREATE ROLE ann PASSWORD 'hunter2'", &[]).await.unwrap();
    assert!(admin.batch_execute("CREATE ROLE ann").await.is_err());
    for sql in [
        "SELECT 1 AS a INTO t",
        "INSERT INTO t VALUES (2)",
        "BEGIN; DROP TABLE t; ROLLBACK",
        "DO $$ BEGIN
            CREATE TABLE u AS SELECT 1;
            BEGIN TRUNCATE t; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN NULL; END;
        END $$",
        "CREATE FUNCTION f() RETURNS void LANGUAGE sql SECURITY DEFINER AS 'DROP TABLE u'",
        "SET ROLE ann",
        "SELECT f()",
        "DO $$ BEGIN EXECUTE format('ALTER ROLE ann PASS' || 'WORD %L', 'hunter3'); END $$",
    ] {
        admin.batch_execute(sql).await.expect(sql);
    }
    node.stop();
    let entries = entries(&file);
    let mut recorded: Vec<(String, String)> = Vec::new();
    for entry in entries.iter().filter(|entry| entry["message"] == "statement started") {
        let end = entries.iter().rfind(|other| other["statement_id"] == entry["statement_id"]).unwrap();
        let statement = fields(entry, &["class", "role", "statement"]);
        // Keep only the last attempt of a statement that the server has retried.
        recorded.retain(|(earlier, _)| *earlier != statement);
        recorded.push((statement, fields(end, &["outcome", "sqlstate"])));
    }
    let expected = [
        ("role|postgres|CREATE ROLE ann PASSWORD ***", "committed"),
        ("role|postgres|CREATE ROLE ann", "failed|42710"),
        ("ddl|postgres|SELECT 1 AS a INTO t", "committed"),
        ("ddl|postgres|DROP TABLE t", "rolled back"),
        ("ddl|postgres|CREATE TABLE u AS", "committed"),
        ("ddl|postgres|TRUNCATE t", "rolled back"),
        ("ddl|postgres|CREATE FUNCTION f()", "committed"),
        ("ddl|postgres|DROP TABLE u", "committed"),
        ("role|ann|ALTER ROLE ann PASSWORD ***", "committed"),
    ];
    assert_eq!(recorded.len(), expected.len(), "{recorded:#?}");
    for (actual, (prefix, outcome)) in recorded.iter().zip(expected) {
        assert!(actual.0.starts_with(prefix) && actual.1 == outcome, "{actual:?}");
    }
}
