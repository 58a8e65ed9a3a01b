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

#[test]
#[ignore = "needs pg_dumpall 18"]
fn a_cluster_dump_keeps_tablespaces_and_the_placement_of_tables() {
    let root = tempfile::tempdir().unwrap();
    let [source, target] = ["source", "target"].map(|name| Node::start(&root.path().join(name), &[]));
    // One node cannot satisfy a placement, which causes a warning.
    let psql = |node: &Node, sql: &str| {
        run(
            node,
            "psql",
            &["-XAtq", "-v", "ON_ERROR_STOP=1", "-c", "SET client_min_messages = error", "-c", sql],
        )
    };
    for sql in [
        "CREATE TABLESPACE eu WITH (regions = 'eu')",
        "CREATE TABLESPACE us WITH (regions = 'us,eu,ap', survive = 'region')",
        "CREATE DATABASE european TABLESPACE eu",
        "CREATE TABLE plain (id int PRIMARY KEY);
        CREATE TABLE orders (id serial PRIMARY KEY, code text UNIQUE) TABLESPACE us;
        CREATE TABLE users (region text PRIMARY KEY) PARTITION BY LIST (region);
        CREATE TABLE users_eu PARTITION OF users FOR VALUES IN ('eu') TABLESPACE eu;
        INSERT INTO users VALUES ('eu')",
        "CREATE TABLE tickets (id int PRIMARY KEY, tenant int) WITH (distribution_column = tenant);
        CREATE SCHEMA acme; CREATE SCHEMA empty; CREATE TABLE acme.notes (id serial PRIMARY KEY);
        INSERT INTO tickets VALUES (1, 7); INSERT INTO acme.notes DEFAULT VALUES",
        "SELECT citus_schema_distribute('acme'), citus_schema_distribute('empty')",
    ] {
        psql(&source, sql);
    }
    let script = run(&source, "pg_dumpall", &[])
        .replace("CREATE ROLE postgres;", "")
        .replace("SET client_min_messages = warning;", "");
    let file = root.path().join("cluster.sql").to_str().unwrap().to_owned();
    std::fs::write(&file, script).unwrap();
    let quiet = "options=-cclient_min_messages=error";
    run(&target, "psql", &["-Xq", "-v", "ON_ERROR_STOP=1", "-f", &file, quiet]);

    let placement = "
        SELECT spcname, array_to_string(spcoptions, ' ') FROM pg_tablespace WHERE spcoptions IS NOT NULL
        UNION ALL SELECT datname, spcname FROM pg_database JOIN pg_tablespace t ON t.oid = dattablespace
            WHERE spcname <> 'pg_default'
        UNION ALL SELECT relname, spcname FROM pg_class JOIN pg_tablespace t ON t.oid = reltablespace
            WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')
        ORDER BY 1";
    let expected = [
        "eu|regions='eu' survive=zone",
        "european|eu",
        "orders|us",
        "orders_code_key|us",
        "orders_pkey|us",
        "us|regions='us,eu,ap' survive=region",
        "users_eu|eu",
        "users_eu_pkey|eu",
    ];
    assert_eq!(psql(&target, placement).lines().collect::<Vec<_>>(), expected);
    assert_eq!(psql(&target, "TABLE users_eu"), "eu\n");
    let distribution = "
        SELECT table_name::text, distribution_column FROM citus_tables
        UNION ALL SELECT schema_name::text, 'schema' FROM citus_schemas ORDER BY 1";
    assert_eq!(psql(&target, distribution), "acme|schema\nacme.notes|<none>\nempty|schema\ntickets|tenant\n");
    let rows =
        "INSERT INTO acme.notes DEFAULT VALUES; SELECT n.id FROM acme.notes n, tickets WHERE tenant = 7";
    assert_eq!(psql(&target, rows), "1\n2\n");
    source.stop();
    target.stop();
}

/// Fails with the first line that differs.
fn assert_same(first: &str, second: &str) {
    let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
    assert!(differs.is_none() && first.len() == second.len(), "{differs:?}");
}
