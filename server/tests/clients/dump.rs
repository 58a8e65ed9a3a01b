//! Tests that a database survives `pg_dump` followed by `pg_restore` or `psql`. A dump of the
//! restored database must equal the original dump.

use std::path::Path;
use std::process::Command;

use crate::process::Node;

/// Runs a PostgreSQL client program against `node` and returns its stdout. Panics if it fails or
/// writes to stderr.
fn run(node: &Node, program: &str, args: &[&str]) -> String {
    let port = node.port.to_string();
    let server = [("PGHOST", "127.0.0.1"), ("PGPORT", &port), ("PGUSER", "postgres")];
    let output = Command::new(program).args(args).envs(server).output().unwrap();
    let (stdout, stderr) =
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stderr.is_empty(), "{program} {args:?}: {stderr}");
    stdout
}

/// Returns a plain-text dump without the `\restrict` lines, which differ in every dump.
fn dump(node: &Node, database: &str) -> String {
    let text = run(node, "pg_dump", &[database]);
    let is_restrict_line = |line: &&str| line.starts_with("\\restrict") || line.starts_with("\\unrestrict");
    text.lines().filter(|line| !is_restrict_line(line)).collect::<Vec<_>>().join("\n")
}

#[test]
#[ignore = "needs pg_dump 18"]
fn dump_and_restore_preserves_the_database() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(&root.path().join("store"), &[]);
    let file = |name: &str| root.path().join(name).to_str().unwrap().to_owned();
    let script = Path::new("tests/clients/dumped.sql").to_str().unwrap();
    run(&node, "psql", &["-Xq", "-v", "ON_ERROR_STOP=1", "-f", script, "postgres"]);
    let first = dump(&node, "postgres");
    std::fs::write(file("plain"), &first).unwrap();
    run(&node, "pg_dump", &["-Fc", "-f", &file("custom"), "postgres"]);

    run(&node, "psql", &["-Xqc", "CREATE DATABASE restored", "postgres"]);
    run(&node, "pg_restore", &["-j", "2", "-d", "restored", &file("custom")]);
    assert_same(&first, &dump(&node, "restored"));
    run(&node, "pg_restore", &["--clean", "--if-exists", "-d", "restored", &file("custom")]);
    assert_same(&first, &dump(&node, "restored"));

    run(&node, "psql", &["-Xqc", "CREATE DATABASE read", "postgres"]);
    run(&node, "psql", &["-Xq", "-v", "ON_ERROR_STOP=1", "-f", &file("plain"), "read"]);
    assert_same(&first, &dump(&node, "read"));
    // Call the restored functions, because comparing dumps cannot reveal something that every dump
    // omits.
    assert_eq!(run(&node, "psql", &["-XAtc", "SELECT doubled(2), tallied()", "read"]), "4|1\n");
    node.stop();
}

/// Fails with the first line that differs.
fn assert_same(first: &str, second: &str) {
    let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
    assert!(differs.is_none() && first.len() == second.len(), "{differs:?}");
}
