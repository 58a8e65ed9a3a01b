//! Runs a typical application workload against the real binary with unmodified drivers: psycopg,
//! asyncpg, node-postgres and tokio-postgres. `make clients_dir` tests many more.

mod dump;
#[path = "../node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;

use std::path::Path;
use std::process::Command;

use futures_util::{StreamExt, pin_mut};
use process::Node;
use tokio_postgres::binary_copy::{BinaryCopyInWriter, BinaryCopyOutStream};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;
use tokio_postgres::{Config, NoTls};

/// Returns the path of the `cairn` binary.
fn cairn() -> &'static str {
    env!("CARGO_BIN_EXE_cairn")
}

/// Returns the directory in which the drivers are installed.
fn clients_dir() -> String {
    let output = Command::new("../.ci/clients").arg("suite").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// Runs a driver's test script against a new node.
fn run_script(program: &str, script: &str) {
    let clients = clients_dir();
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let mut command = Command::new(program.replace("CLIENTS", &clients));
    command.env("NODE_PATH", format!("{clients}/node/node_modules"));
    let output = command.arg(Path::new("tests/clients").join(script)).arg(node.port.to_string()).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && stdout == "done\n", "{stdout}{stderr}");
    node.stop();
}

#[test]
#[ignore = "needs the drivers of .ci/clients"]
fn psycopg_workload() {
    run_script("CLIENTS/py/bin/python", "day_psycopg.py");
}

#[test]
#[ignore = "needs the drivers of .ci/clients"]
fn asyncpg_workload() {
    run_script("CLIENTS/py/bin/python", "day_asyncpg.py");
}

#[test]
#[ignore = "needs the drivers of .ci/clients"]
fn node_postgres_workload() {
    run_script("node", "day_node_postgres.mjs");
}

#[tokio::test]
async fn tokio_postgres_workload() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::start(root.path(), &[]);
    let mut config = Config::new();
    config.host("127.0.0.1").port(node.port).user("postgres").application_name("a day's work");
    let (mut client, connection) = config.connect(NoTls).await.unwrap();
    tokio::spawn(connection);

    client.batch_execute("CREATE TABLE stock (item int PRIMARY KEY, name text, count int8)").await.unwrap();
    let sink = client.copy_in("COPY stock FROM STDIN BINARY").await.unwrap();
    let writer = BinaryCopyInWriter::new(sink, &[Type::INT4, Type::TEXT, Type::INT8]);
    pin_mut!(writer);
    for item in 0..3000 {
        let name = (item % 3 > 0).then(|| format!("item {item}"));
        writer.as_mut().write(&[&item, &name, &i64::from(item * 2)]).await.unwrap();
    }
    assert_eq!(writer.finish().await.unwrap(), 3000);

    let rows = client.copy_out("COPY (SELECT count, name FROM stock ORDER BY item) TO STDOUT BINARY").await;
    let rows = BinaryCopyOutStream::new(rows.unwrap(), &[Type::INT8, Type::TEXT]);
    pin_mut!(rows);
    let mut item = 0;
    while let Some(row) = rows.next().await {
        let row = row.unwrap();
        assert_eq!(row.get::<i64>(0), item * 2);
        assert_eq!(row.get::<Option<&str>>(1).is_some(), item % 3 > 0);
        item += 1;
    }
    assert_eq!(item, 3000);

    // Fetch from a portal in batches, interleaved with other statements.
    let transaction = client.transaction().await.unwrap();
    let portal =
        transaction.bind("SELECT item FROM stock WHERE count < $1 ORDER BY 1", &[&100i64]).await.unwrap();
    let mut seen: Vec<i32> = Vec::new();
    loop {
        let rows = transaction.query_portal(&portal, 7).await.unwrap();
        transaction.execute("UPDATE stock SET count = 0 WHERE item = 49", &[]).await.unwrap();
        seen.extend(rows.iter().map(|row| row.get::<_, i32>(0)));
        if rows.len() < 7 {
            break;
        }
    }
    assert_eq!(seen, (0..50).collect::<Vec<_>>());
    transaction.rollback().await.unwrap();

    let duplicate = client.execute("INSERT INTO stock VALUES (1, 'again', 1)", &[]).await.unwrap_err();
    assert_eq!(duplicate.code(), Some(&SqlState::UNIQUE_VIOLATION));
    let both = futures_util::future::join(
        client.query_one("SELECT sum(count)::int8 FROM stock", &[]),
        client.query_one("SELECT array_agg(item ORDER BY item DESC) FROM stock WHERE item < 3", &[]),
    );
    let (sum, items) = both.await;
    assert_eq!(sum.unwrap().get::<_, i64>(0), 2999 * 3000);
    assert_eq!(items.unwrap().get::<_, Vec<i32>>(0), [2, 1, 0]);
    drop(client);
    node.stop();
}
