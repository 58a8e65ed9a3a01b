//! `cairn demo`. The examples in the README and the quickstart also query its sample data.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use tokio_postgres::Client;

use crate::process::{cairn, connect, free_port, run};

/// A demo process, which is killed on drop.
struct DemoProcess {
    child: Child,
    /// The lines before that of the console.
    banner: Vec<String>,
}

impl DemoProcess {
    async fn start(options: &[&str]) -> (DemoProcess, Client) {
        let port = free_port();
        let mut command = cairn(&["demo", "--port", &port.to_string()]);
        command.args(options).stdout(Stdio::piped());
        let mut demo = DemoProcess { child: command.spawn().unwrap(), banner: Vec::new() };
        let lines = BufReader::new(demo.child.stdout.take().unwrap()).lines().map(Result::unwrap);
        demo.banner = lines.take_while(|line| !line.starts_with("  console ")).collect();
        (demo, connect(port).await.unwrap())
    }

    /// Interrupts the demo, which must succeed and delete its stores.
    fn stop(mut self) {
        let id = self.child.id().to_string();
        assert!(Command::new("kill").args(["-INT", &id]).status().unwrap().success());
        assert!(self.child.wait().unwrap().success());
        let left = std::fs::read_dir(std::env::temp_dir()).unwrap();
        let left = left.map(|entry| entry.unwrap().file_name().into_string().unwrap_or_default());
        assert_eq!(left.filter(|name| name.starts_with(&format!("cairn-demo-{id}-"))).count(), 0);
    }
}

impl Drop for DemoProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_demo_starts_a_cluster_and_cleans_up() {
    let (demo, client) = DemoProcess::start(&["--empty"]).await;
    let banner = &demo.banner;
    assert_eq!(banner.iter().filter(|line| line.contains("psql -h 127.0.0.1 -p ")).count(), 3, "{banner:#?}");
    let host = banner.iter().find_map(|line| line.split("--host ").nth(1)).expect("a status command");
    let (success, table, error) = run(&["node", "status", "--host", host]);
    assert!(success && table.lines().count() == 4, "{table}{error}");
    let error = client.batch_execute("TABLE orders").await.unwrap_err();
    assert_eq!(error.code().map(|code| code.code()), Some("42P01"));
    demo.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_load_continues_after_its_session_is_terminated() {
    let (demo, client) = DemoProcess::start(&["--nodes", "1", "--load"]).await;
    wait_for_new_orders(&client).await;
    let terminate =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'cairn demo'";
    assert!(!client.query(terminate, &[]).await.unwrap().is_empty());
    wait_for_new_orders(&client).await;
    demo.stop();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_demo_of_regions_places_its_tables() {
    let (demo, client) = DemoProcess::start(&["--regions"]).await;
    let query = "
        SELECT (SELECT string_agg(region, ',' ORDER BY region) FROM users),
            count(DISTINCT tablespace) FILTER (WHERE tablespace IN ('eu', 'us', 'ap', 'world')), count(problem)
        FROM cairn_internal.placement";
    let row = client.query_one(query, &[]).await.unwrap();
    assert_eq!((row.get(0), row.get(1), row.get(2)), ("ap,eu,us", 4_i64, 0_i64));
    demo.stop();
}

/// Waits for 2 orders, because one may have been in flight.
async fn wait_for_new_orders(client: &Client) {
    let (before, start) = (count_orders(client).await, Instant::now());
    while count_orders(client).await < before + 2 {
        assert!(start.elapsed() < Duration::from_secs(120), "the load places no orders");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn count_orders(client: &Client) -> i64 {
    client.query_one("SELECT count(*) FROM orders", &[]).await.unwrap().get(0)
}
