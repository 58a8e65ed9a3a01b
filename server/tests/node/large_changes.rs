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
#[ignore = "long"]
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
async fn a_logged_table_refuses_only_rows_that_no_message_can_carry() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &BUDGET);
    let client = connect(&node).await;
    // The text at each level has twice the quotes of the one before: 1 GiB at level 28.
    execute(&client, "CREATE TYPE r0 AS (v text)").await;
    let mut nested = vec!["ROW(' ')::r0".to_owned()];
    for level in 1..=29 {
        execute(&client, &format!("CREATE TYPE r{level} AS (v r{})", level - 1)).await;
        nested.push(format!("ROW({})::r{level}", nested[level - 1]));
    }
    execute(&client, "CREATE TABLE t (c27 r27, c28 r28, c29 r29); CREATE PUBLICATION p FOR TABLE t").await;
    // JSON doubles the quotes once more.
    for (plugin, deepest) in [("pgoutput", 28), ("wal2json", 27)] {
        execute(&client, &format!("SELECT pg_create_logical_replication_slot('{plugin}', '{plugin}')")).await;
        for (level, expected) in [(deepest, ""), (deepest + 1, "ERROR 54000")] {
            let insert = format!("INSERT INTO t (c{level}) VALUES ({})", nested[level]);
            assert_eq!(response(&client, &insert).await, expected, "{plugin}, level {level}");
        }
    }
    // An update has the old row as well.
    execute(&client, "ALTER TABLE t REPLICA IDENTITY FULL").await;
    assert_eq!(response(&client, "UPDATE t SET c29 = NULL WHERE c27 IS NOT NULL").await, "ERROR 54000");
    node.stop();
}

#[tokio::test]
#[ignore = "long"]
async fn values_that_are_printed_in_pieces_have_their_usual_text() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &BUDGET);
    let client = connect(&node).await;
    let schema = "CREATE TYPE span AS RANGE (subtype = jsonb);
        CREATE TYPE item AS (j jsonb[], word text, blank text, absent int, spans span_multirange);
        CREATE TABLE t (j jsonb, items item[], numbers numeric[], b bytea);
        CREATE PUBLICATION p FOR TABLE t";
    execute(&client, schema).await;
    for (slot, plugin) in
        [("text", "pgoutput"), ("binary", "pgoutput"), ("line", "test_decoding"), ("json", "wal2json")]
    {
        execute(&client, &format!("SELECT pg_create_logical_replication_slot('{slot}', '{plugin}')")).await;
    }
    let insert = r#"INSERT INTO t SELECT j,
            array_fill((ARRAY[j, 'null', NULL, '1'], 'null', '', NULL, span_multirange(span(j, NULL)))::item, '{2,1}', '{0,1}'),
            array_fill(1e-16000, '{550}'), repeat('ab', 1100000)::bytea
        FROM jsonb_build_object('k"', repeat(E'é\\"''\n', 12000), 'list', '[1e-9, null, {}, ""]'::jsonb) j"#;
    execute(&client, insert).await;
    let end = response(&client, "SELECT pg_current_wal_lsn()").await;
    let row =
        client.query_one("SELECT j::text, items::text, numbers::text, b::text FROM t", &[]).await.unwrap();
    let texts: [&str; 4] = [0_usize, 1, 2, 3].map(|column| row.get(column));
    let counted = |tag: &[u8], data: &[u8]| [tag, &(data.len() as u32).to_be_bytes()[..], data].concat();
    let [j, items, numbers, b] = texts.map(|text| text.replace('\'', "''"));
    let line =
        format!("'{j}' items[public.item[]]:'{items}' numbers[numeric[]]:'{numbers}' b[bytea]:'{b}'\n");
    let strings = texts.map(|text| text.trim_start_matches("\\x").replace('\\', "\\\\").replace('"', "\\\""));
    let options = [("proto_version", "1"), ("publication_names", "p"), ("binary", "on")];
    for (slot, options, expected) in [
        ("text", &options[..2], texts.map(|text| counted(b"t", text.as_bytes())).concat()),
        ("binary", &options[..], counted(b"b", format!("\x01{}", texts[0]).as_bytes())),
        ("line", &options[..0], line.into_bytes()),
        ("json", &options[..0], format!("[\"{}\"]}}]}}\n", strings.join("\",\"")).into_bytes()),
    ] {
        let output = receive(&node, slot, &end, options);
        assert!(output.windows(expected.len()).any(|window| window == expected), "{slot}");
    }
    node.stop();
}

#[tokio::test]
#[ignore = "long"]
async fn text_beyond_the_hard_limit_stops_no_reader() {
    let root = tempfile::tempdir().unwrap();
    // A cache that exceeds the machine's memory leaves the lowest hard limit, 192 MiB.
    let node = Node::start(root.path(), &["--max-sql-memory", "64MiB", "--cache-size", "4096GiB"]);
    let client = connect(&node).await;
    execute(&client, "CREATE TABLE t (v jsonb[]); CREATE PUBLICATION p FOR TABLE t").await;
    execute(&client, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')").await;
    execute(&client, "INSERT INTO t VALUES (array_fill('1e-16000'::jsonb, '{13000}'))").await;
    let end = response(&client, "SELECT pg_current_wal_lsn()").await;
    let peek = "SELECT max(length(data)) / 1000000 FROM pg_logical_slot_peek_binary_changes('s', NULL, NULL,
        'proto_version', '1', 'publication_names', 'p', 'binary', 'on')";
    assert_eq!(response(&client, peek).await, "208");
    let options = [("proto_version", "1"), ("publication_names", "p"), ("binary", "on")];
    assert_eq!(receive(&node, "s", &end, &options).len() / 1_000_000, 208);
    node.stop();
}
