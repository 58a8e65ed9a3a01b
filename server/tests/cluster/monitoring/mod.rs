//! Readiness, logs, statistics, traces and full disks, observed from outside the nodes.

mod console;
mod disk_full;
mod log;
mod readiness;
mod statistics;
mod tools;
mod trace;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::process::{Node, free_port};

/// Starts a node with a JSON log, and returns it with its HTTP port.
pub(crate) fn start(store: &Path, join: &[u16], options: &[&'static str]) -> (Node, u16) {
    let http = free_port();
    let address: &str = format!("--http-addr=127.0.0.1:{http}").leak();
    let options = [&[address, "--log-format=json", "--lease-rebalancing=off"], options].concat();
    let node = Node::launch_with_options(store, free_port(), free_port(), join, &options);
    node.wait_until_serving();
    (node, http)
}

async fn connect_as(node: &Node, options: &str) -> Result<Client, tokio_postgres::Error> {
    let config = format!("host=127.0.0.1 port={} dbname=postgres {options}", node.sql_port);
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await?;
    tokio::spawn(connection);
    Ok(client)
}

/// Runs a simple query. Returns one line per row with `|` between the values, or the SQLSTATE.
pub(crate) async fn query(client: &Client, sql: &str) -> String {
    let messages = match client.simple_query(sql).await {
        Ok(messages) => messages,
        Err(error) => return error.code().expect("an error from the server").code().to_owned(),
    };
    let rows = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => {
            Some((0..row.len()).map(|i| row.get(i).unwrap_or("")).collect::<Vec<_>>().join("|"))
        }
        _ => None,
    });
    rows.collect::<Vec<_>>().join("\n")
}

/// Runs each statement as a query of its own. All must succeed.
pub(crate) async fn execute(client: &Client, statements: &[&str]) {
    for sql in statements {
        client.batch_execute(sql).await.unwrap_or_else(|error| panic!("{sql}: {error:?}"));
    }
}

/// Returns the log with all entries that the node has queued so far. It writes them in order, so
/// this causes one more entry and waits for it.
fn complete_log(node: &Node) -> String {
    let markers = || node.log().matches("invalid length of startup packet").count();
    let (before, start) = (markers(), Instant::now());
    let mut stream = TcpStream::connect(("127.0.0.1", node.sql_port)).unwrap();
    stream.write_all(&[0; 4]).unwrap();
    while markers() == before {
        assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting for the log");
        std::thread::sleep(Duration::from_millis(2));
    }
    node.log()
}

/// Returns the status and the body of the response.
fn get(port: u16, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

pub(crate) fn metric(port: u16, series: &str) -> Option<f64> {
    get(port, "/metrics")
        .1
        .lines()
        .find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

/// Waits up to 30 s for a condition.
pub(crate) async fn wait_until(what: &str, condition: impl AsyncFn() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
