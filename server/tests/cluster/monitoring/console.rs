//! What the web console collects from several nodes.

use std::process::Command;

use serde_json::{Value, json};

use super::*;
use crate::process::Cluster;

/// A login of `postgres`.
struct Console {
    port: u16,
    token: String,
}

impl Console {
    fn sign_in(port: u16) -> Console {
        let login = r#"{"user": "postgres", "database": "postgres"}"#;
        let response = request(port, "login", &["-H", "Content-Type: application/json", "-d", login]);
        Console { port, token: response["token"].as_str().expect("the login succeeds").to_owned() }
    }

    fn get(&self, path: &str) -> Value {
        request(self.port, path, &["-H", &format!("Authorization: Bearer {}", self.token)])
    }

    fn count_events(&self, search: &str) -> usize {
        self.get(&format!("events?search={search}"))["events"].as_array().map_or(0, Vec::len)
    }

    /// Returns the time of the first CPU sample of the `index`th node that responds.
    fn first_sample_time(&self, index: usize) -> Option<u64> {
        let history = self.get("history?seconds=3600");
        let cpu =
            history["nodes"][index]["series"].as_array()?.iter().find(|series| series["name"] == "cpu")?;
        cpu["times"][0].as_u64()
    }
}

/// Returns null if the request times out.
fn request(port: u16, path: &str, options: &[&str]) -> Value {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*"]).args(options).arg(format!("http://127.0.0.1:{port}/api/{path}"));
    serde_json::from_slice(&curl.output().unwrap().stdout).unwrap_or_default()
}

#[tokio::test]
#[ignore = "long"]
async fn history_needs_no_quorum_and_survives_a_crash() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let [second, third] = ["n2", "n3"].map(|name| start(&root.path().join(name), &[first.rpc_port], &[]).0);
    let mut cluster = Cluster { nodes: vec![first, second, third] };
    cluster.wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    let console = Console::sign_in(http);
    wait_until("all nodes have samples", async || {
        (0..3).all(|index| console.first_sample_time(index).is_some())
    })
    .await;
    let first_time = console.first_sample_time(0).unwrap();

    cluster.nodes[1..].iter_mut().for_each(|node| node.kill());
    wait_until("the loss is an event", async || console.count_events("no+quorum") > 0).await;
    assert_eq!(console.get("history?seconds=60")["missing"], json!([2, 3]));
    assert_eq!(console.get("unreachable"), json!([2, 3]));
    wait_until("each lost node is a warning", async || {
        console.count_events("stopped+responding&warnings=true") >= 2
    })
    .await;
    // After a second sample, a restarted node cannot take one with the time of the first.
    let saved = || std::fs::read_to_string(root.path().join("n1/history/samples.jsonl")).unwrap_or_default();
    wait_until("two samples are saved", async || saved().lines().count() >= 2).await;

    cluster.nodes[0].kill();
    cluster.nodes[..2].iter_mut().for_each(|node| node.relaunch(&[]));
    cluster.nodes[0].wait_until_serving();
    let console = Console::sign_in(http);
    wait_until("the samples are loaded", async || console.first_sample_time(0) == Some(first_time)).await;
    wait_until("earlier starts are listed", async || console.count_events("started+the+node") > 2).await;
}

#[tokio::test]
async fn statements_cover_all_nodes_and_count_cross_shard_calls() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let (second, _) = start(&root.path().join("n2"), &[first.rpc_port], &[]);
    let (local, remote) = (first.connect().await, second.connect().await);
    let setup = [
        "CREATE TABLE t (id int PRIMARY KEY, v int)",
        "INSERT INTO t VALUES (1, 0), (11, 0), (12, 0)",
        "ALTER TABLE t SPLIT AT VALUES (10) WITH NEW SHARD",
        "SELECT sum(v) FROM t",
    ];
    execute(&local, &setup).await;
    // The second node learns of the split.
    execute(&remote, &["SELECT max(v) FROM t"]).await;
    execute(
        &remote,
        &["SELECT v AS one FROM t WHERE id = 11", "SELECT v AS two FROM t WHERE id IN (11, 12)"],
    )
    .await;
    execute(&local, &["SELECT v AS two FROM t WHERE id IN (1, 12)"]).await;
    execute(&local, &["BEGIN", "UPDATE t SET v = 1 WHERE id = 11", "DELETE FROM t WHERE id = 1", "COMMIT"])
        .await;

    let console = Console::sign_in(http);
    for (filter, expected) in [
        ("search=as+ONE", json!([1, 0, [2]])),
        ("search=as+one&cross_shard=true", json!([null, null, null])),
        ("search=as+two&cross_shard=true", json!([2, 1, [1, 2]])),
        ("search=sum(v)", json!([1, 1, [1]])),
        ("search=update+t", json!([1, 0, [1]])),
        ("search=delete+from+t", json!([1, 1, [1]])),
    ] {
        wait_until(filter, async || {
            let response = console.get(&format!("statements?{filter}"));
            let row = &response["statements"][0];
            let actual = json!([row["calls"], row["cross_shard_calls"], row["nodes"]]);
            response["missing"] == json!([]) && actual == expected
        })
        .await;
    }
}

#[tokio::test]
async fn the_age_of_a_lock_wait_is_reported_until_it_ends() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let (second, _) = start(&root.path().join("n2"), &[first.rpc_port], &[]);
    let (holder, waiter) = (first.connect().await, second.connect().await);
    execute(&holder, &["CREATE TABLE t AS SELECT 1 AS a", "BEGIN", "UPDATE t SET a = 2"]).await;
    let console = Console::sign_in(http);
    let seconds = || console.get("cluster")["nodes"][0]["lock_wait_seconds"].as_u64();
    let blocked = tokio::spawn(async move { waiter.batch_execute("UPDATE t SET a = 3").await });
    wait_until("the wait is reported", async || seconds() >= Some(2)).await;
    execute(&holder, &["ROLLBACK"]).await;
    blocked.await.unwrap().unwrap();
    wait_until("no wait is reported", async || seconds() == Some(0)).await;
    wait_until("all nodes respond", async || console.get("unreachable") == json!([])).await;
}

#[tokio::test]
#[ignore = "long"]
async fn large_scans_count_for_each_shard() {
    let root = tempfile::tempdir().unwrap();
    let (node, http) = start(&root.path().join("n1"), &[], &[]);
    let _second = start(&root.path().join("n2"), &[node.rpc_port], &[]);
    let client = node.connect().await;
    // The session reads the first shard itself, and leaves the second to parallel workers.
    let setup = [
        "CREATE TABLE t (id int PRIMARY KEY)",
        "INSERT INTO t SELECT generate_series(1, 10000)",
        "ALTER TABLE t SPLIT AT VALUES (9000) WITH NEW SHARD",
    ];
    execute(&client, &setup).await;
    let console = Console::sign_in(http);
    wait_until("both shards report scans", async || {
        execute(&client, &["SELECT id FROM t WHERE id % 7 = 8"]).await;
        let history = console.get("history?seconds=60");
        let all = history["nodes"][0]["series"].as_array().cloned().unwrap_or_default();
        let active = all.iter().filter(|series| series["latest"].as_f64() > Some(0.0));
        active
            .filter_map(|series| series["name"].as_str())
            .filter(|name| name.starts_with("shard_scans:"))
            .count()
            == 2
    })
    .await;
}
