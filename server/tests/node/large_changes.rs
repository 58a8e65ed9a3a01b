//! Logical replication delivers whatever has committed, however small the memory budget is.

use std::process::Command;
use std::time::{Duration, Instant};

use crate::process::{Node, output_of};
use crate::{connect, execute, response};

const BUDGET: [&str; 2] = ["--max-sql-memory", "64MiB"];
const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v text)";

/// Streams a slot up to `end` with pg_recvlogical, and returns the messages.
fn receive(node: &Node, slot: &str, end: &str, options: &[(&str, &str)]) -> Vec<u8> {
    let (file, mut command) = (tempfile::NamedTempFile::new().unwrap(), Command::new("pg_recvlogical"));
    let database = format!("host=127.0.0.1 port={} user=postgres dbname=postgres", node.port);
    command
        .args(["--start", "--no-loop", "-F0", "-d", &database, "-S", slot, "-E", end, "-f"])
        .arg(file.path());
    output_of(command.args(options.iter().map(|(name, value)| format!("--option={name}={value}"))));
    std::fs::read(file.path()).unwrap()
}

#[tokio::test]
#[ignore = "long"]
async fn every_plugin_decodes_a_transaction_that_exceeds_the_budget() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &BUDGET);
    let client = connect(&node).await;
    execute(&client, &format!("{TABLE}; CREATE PUBLICATION p FOR TABLE t")).await;
    let plugins: [(&str, &[(&str, &str)]); 3] = [
        ("pgoutput", &[("proto_version", "1"), ("publication_names", "p"), ("messages", "on")]),
        ("test_decoding", &[]),
        ("wal2json", &[("pretty-print", "on")]),
    ];
    for (plugin, _) in plugins {
        execute(&client, &format!("SELECT pg_create_logical_replication_slot('{plugin}', '{plugin}')")).await;
    }
    let changes = "SELECT pg_logical_emit_message(true, 'm', repeat('x', n)) FROM generate_series(16000000, 16000000) n;
        DO $$ BEGIN FOR i IN 1..13 LOOP INSERT INTO t VALUES (i, repeat('y', 4000000 + i)); END LOOP; END $$";
    execute(&client, changes).await;
    let end = response(&client, "SELECT pg_current_wal_lsn()").await;
    for (plugin, options) in plugins {
        let args: Vec<&str> = options.iter().flat_map(|(name, value)| [*name, *value]).collect();
        let peek =
            "SELECT data FROM pg_logical_slot_peek_binary_changes($1, NULL, NULL, VARIADIC $2::text[])";
        let mut peeked = Vec::new();
        for row in connect(&node).await.query(peek, &[&plugin, &args]).await.unwrap() {
            peeked.extend_from_slice(row.get(0));
            peeked.push(b'\n');
        }
        assert!((68_000_000..68_010_000).contains(&peeked.len()), "{plugin}: {}", peeked.len());
        assert!(receive(&node, plugin, &end, options) == peeked, "{plugin}");
    }
    // Reading a slot does not free a session from the budget.
    execute(&client, "INSERT INTO t VALUES (0)").await;
    assert_eq!(
        response(&client, "SELECT count(*) FROM pg_logical_slot_get_changes('wal2json', NULL, NULL)").await,
        "1"
    );
    assert_eq!(response(&client, "SELECT length(repeat('x', 300000000))").await, "ERROR 53200");
    node.stop();
}

#[tokio::test]
async fn a_subscription_copies_and_applies_rows_that_exceed_its_budget() {
    let roots = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let nodes = [
        Node::start(roots[0].path(), &["--max-sql-memory", "128MiB"]),
        Node::start(roots[1].path(), &BUDGET),
    ];
    let (publisher, subscriber) = (connect(&nodes[0]).await, connect(&nodes[1]).await);
    execute(&publisher, &format!("{TABLE}; CREATE PUBLICATION p FOR TABLE t")).await;
    execute(&subscriber, TABLE).await;
    for id in 1..=2 {
        execute(&publisher, &format!("INSERT INTO t VALUES ({id}, repeat('x', 25000000))")).await;
        if id == 1 {
            let source = format!("host=127.0.0.1 port={} user=postgres dbname=postgres", nodes[0].port);
            execute(&subscriber, &format!("CREATE SUBSCRIPTION s CONNECTION '{source}' PUBLICATION p")).await;
        }
        let (length, start) = (format!("SELECT octet_length(v) FROM t WHERE id = {id}"), Instant::now());
        while response(&subscriber, "SELECT count(*) FROM t").await != id.to_string() {
            assert!(
                start.elapsed() < Duration::from_secs(60),
                "{}",
                response(&subscriber, "SHOW JOBS").await
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(response(&subscriber, &length).await, "25000000");
    }
}

#[tokio::test]
async fn a_logged_table_refuses_small_values_that_cannot_be_printed() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &BUDGET);
    let client = connect(&node).await;
    execute(&client, "CREATE TYPE r0 AS (v text)").await;
    let mut nested = "ROW(' ')".to_owned();
    for level in 1..=32 {
        execute(&client, &format!("CREATE TYPE r{level} AS (v r{})", level - 1)).await;
        nested = format!("ROW({nested}::r{})", level - 1);
    }
    execute(&client, "CREATE TABLE t (a numeric[], j jsonb, r r32)").await;
    execute(&client, "SELECT pg_create_logical_replication_slot('s', 'test_decoding')").await;
    for (column, value, expected) in [
        ("a", "array_fill(1e-16000, '{10}')", ""),
        ("a", "array_fill(1e-16000, '{70000}')", "ERROR 53200"),
        ("j", "('[' || repeat('1e-16000,', 70000) || '0]')::jsonb", "ERROR 53200"),
        ("r", &nested, "ERROR 53200"),
    ] {
        assert_eq!(
            response(&client, &format!("INSERT INTO t ({column}) VALUES ({value})")).await,
            expected,
            "{value}"
        );
    }
    assert_eq!(
        response(&client, "SELECT count(*) FROM pg_logical_slot_get_changes('s', NULL, NULL)").await,
        "3"
    );
    node.stop();
}
