//! Third-party monitoring tools, and the files in `tools/deploy/monitoring`. `.ci/setup` installs
//! the tools.

use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};

use super::*;

const DIRECTORY: &str = "../tools/deploy/monitoring";

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn promtool(args: &[&str]) {
    let output =
        Command::new("promtool").args(args).current_dir(DIRECTORY).output().expect("promtool is installed");
    assert!(output.status.success(), "{output:?}");
}

#[test]
#[ignore = "needs promtool"]
fn alerts_and_dashboard_are_valid_and_use_existing_metrics() {
    let root = tempfile::tempdir().unwrap();
    promtool(&["check", "config", "prometheus.yml"]);
    promtool(&["test", "rules", "alerts_test.yml"]);

    // promtool parses expressions only in rules, so turn the panels into recording rules.
    let read = |name| std::fs::read_to_string(Path::new(DIRECTORY).join(name)).unwrap();
    let dashboard: Value =
        serde_json::from_str(&read("dashboard.json").replace("$__rate_interval", "1m")).unwrap();
    let targets = dashboard["panels"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|panel| panel["targets"].as_array())
        .flatten();
    let rules: Value = targets
        .zip(0..)
        .map(|(target, n)| json!({"record": format!("panel{n}"), "expr": target["expr"]}))
        .collect();
    let file = root.path().join("panels.yml");
    std::fs::write(&file, json!({"groups": [{"name": "panels", "rules": rules}]}).to_string()).unwrap();
    promtool(&["check", "rules", file.to_str().unwrap()]);

    let (_node, http) = start(&root.path().join("n1"), &[], &[]);
    let (exported, text) = (get(http, "/metrics").1, read("alerts.yml") + &read("dashboard.json"));
    let names =
        text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| word.starts_with("cairn_"));
    let is_missing = |name: &&str| !exported.lines().any(|line| line.split([' ', '{']).next() == Some(*name));
    assert_eq!(names.filter(is_missing).collect::<Vec<_>>(), [""; 0]);
}

#[tokio::test]
#[ignore = "needs postgres_exporter"]
async fn postgres_exporter_scrapes_without_error() {
    let root = tempfile::tempdir().unwrap();
    let ((node, _), port) = (start(&root.path().join("n1"), &[], &[]), free_port());
    execute(&node.connect().await, &["CREATE ROLE monitor LOGIN IN ROLE pg_monitor"]).await;
    let mut exporter = Command::new("prometheus-postgres-exporter");
    exporter.arg(format!("--web.listen-address=127.0.0.1:{port}")).stdin(Stdio::null());
    // Debian's version reads columns of `pg_stat_bgwriter` that PostgreSQL 17 removed.
    exporter.arg("--no-collector.bgwriter");
    exporter.env(
        "DATA_SOURCE_NAME",
        format!("postgresql://monitor@127.0.0.1:{}/postgres?sslmode=disable", node.sql_port),
    );
    let _exporter = KillOnDrop(exporter.spawn().expect("prometheus-postgres-exporter is installed"));
    wait_until("the exporter listens", async || TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    let metrics = get(port, "/metrics").1;
    for line in ["\npg_up 1\n", "\npg_exporter_last_scrape_error 0\n", "\npg_stat_database_xact_commit{"] {
        assert!(metrics.contains(line), "{line}");
    }
    assert!(!complete_log(&node).contains("reported an error"));
}
