//! A node whose standard error is a pipe that nothing reads.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use tokio_postgres::NoTls;

use crate::process::{free_port, output_of};

#[tokio::test]
async fn a_blocked_log_does_not_prevent_serving_or_stopping() {
    let root = tempfile::tempdir().unwrap();
    let (port, http) = (free_port(), format!("127.0.0.1:{}", free_port()));
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
    command.args(["start", "--rpc-addr=127.0.0.1:0", "--http-addr", &http, "--store"]).arg(root.path());
    command.arg(format!("--sql-addr=127.0.0.1:{port}")).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut node = scopeguard::guard(command.spawn().unwrap(), |mut node| {
        let _ = node.kill();
        let _ = node.wait();
    });
    let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("connect ")), "the node starts");

    let scenario = async {
        let config = format!("host=127.0.0.1 port={port} user=postgres options=-clog_statement=all");
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        tokio::spawn(connection);
        let statement = format!("SELECT length('{}')", "x".repeat(256 << 10));
        for _ in 0..24 {
            client.batch_execute(&statement).await.unwrap();
        }
        let metrics = output_of(
            Command::new("curl").args(["-sS", "--noproxy", "*"]).arg(format!("http://{http}/metrics")),
        );
        let dropped = metrics.lines().find_map(|line| line.strip_prefix("cairn_log_entries_dropped_total "));
        assert_ne!(dropped.unwrap(), "0");
        output_of(Command::new("kill").arg(node.id().to_string()));
        while node.try_wait().unwrap().is_none() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(120), scenario).await.expect("the node hangs");
    assert!(node.wait().unwrap().success());
}
