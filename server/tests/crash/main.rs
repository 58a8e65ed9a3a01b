//! Crash tests with real processes. A node is repeatedly killed with SIGKILL under load and
//! restarted on the same store. After each crash, every acknowledged transaction must be present,
//! and no transaction may be partially applied.
//!
//! The operating system keeps everything that a killed process wrote, synced or not. The remaining
//! tests therefore simulate a power failure ([`lossy`]): the log reverts to its synced bytes, with
//! or without a torn tail, and RocksDB reverts to its last flush. One test runs a store that never
//! syncs, to show that such a loss would be detected.
//!
//! `CAIRN_CRASH_ROUNDS` sets the number of rounds. `make crash` runs 1,000.

mod lossy;
#[path = "../node/process.rs"]
#[allow(dead_code, reason = "shared with tests that need more of it")]
mod process;
mod workload;

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{env, fs};

use cairn_raft::{StoreConfig, StoreTestingKnobs};
use cairn_server::node::{Node, NodeConfig, TestHooks};
use lossy::{MirrorDisk, SnapshotEngine, TornWrite};
use workload::Workload;

/// Returns the path of the `cairn` binary.
fn cairn() -> &'static str {
    env!("CARGO_BIN_EXE_cairn")
}

fn rounds(default: u32) -> u32 {
    env::var("CAIRN_CRASH_ROUNDS").map_or(default, |rounds| rounds.parse().expect("a number of rounds"))
}

#[test]
#[ignore = "long"]
fn acknowledged_transactions_survive_kill_9() {
    let root = tempfile::tempdir().unwrap();
    let mut load = Workload::new(1);
    for _ in 0..rounds(50) {
        let node = process::Node::start(root.path(), &[]);
        load.check(node.port).unwrap();
        load.run_and_kill(node.port, || node.kill());
    }
    let node = process::Node::start(root.path(), &[]);
    load.check(node.port).unwrap();
    node.stop();
    // After the final flush, the indexes must match the rows.
    let check = Command::new(cairn()).args(["debug", "check"]).arg(root.path()).output().unwrap();
    assert!(check.status.success(), "{}", String::from_utf8_lossy(&check.stdout));
}

#[test]
fn acknowledged_transactions_survive_loss_of_unsynced_data() {
    let root = tempfile::tempdir().unwrap();
    let mut load = Workload::new(2);
    for round in 0..rounds(25) {
        let node = LossyNode::start(root.path(), false);
        load.check(node.port).unwrap();
        load.run_and_kill(node.port, || node.kill());
        lossy::lose_unsynced(
            root.path(),
            if round % 2 == 0 { TornWrite::No } else { TornWrite::Partial(load.random()) },
        );
    }
    let node = LossyNode::start(root.path(), false);
    load.check(node.port).unwrap();
    node.kill();
}

#[test]
fn detects_a_store_that_does_not_sync() {
    let root = tempfile::tempdir().unwrap();
    let mut load = Workload::new(3);
    // Create the store with syncs enabled, so that the later crash loses transactions rather than
    // the whole store.
    let node = LossyNode::start(root.path(), false);
    load.check(node.port).unwrap();
    node.kill();
    lossy::lose_unsynced(root.path(), TornWrite::No);
    let node = LossyNode::start(root.path(), true);
    load.check(node.port).unwrap();
    load.run_and_kill(node.port, || node.kill());
    lossy::lose_unsynced(root.path(), TornWrite::No);
    let node = LossyNode::start(root.path(), false);
    let lost = load.check(node.port).unwrap_err();
    assert!(lost.contains("acknowledged"), "{lost}");
    node.kill();
}

/// A node in a child process, whose disk and engine record what has been synced.
struct LossyNode {
    child: Child,
    port: u16,
}

/// Environment variable that passes the test directory to the process of a [`LossyNode`].
const DIRECTORY_VAR: &str = "CAIRN_CRASH_FOLDER";
/// Environment variable that makes the store skip log syncs.
const SKIP_SYNC_VAR: &str = "CAIRN_CRASH_SKIP_SYNC";

impl LossyNode {
    fn start(root: &Path, skip_sync: bool) -> LossyNode {
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "node_in_its_own_process", "--nocapture"]).env(DIRECTORY_VAR, root);
        if skip_sync {
            command.env(SKIP_SYNC_VAR, "1");
        }
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let port = lines.map_while(Result::ok).find_map(|line| line.strip_prefix("port ")?.parse().ok());
        LossyNode { child, port: port.expect("node prints its port") }
    }

    fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for LossyNode {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Entry point of the process of a [`LossyNode`]. Does nothing when run as an ordinary test.
#[test]
fn node_in_its_own_process() {
    let Some(root) = env::var_os(DIRECTORY_VAR).map(PathBuf::from) else { return };
    let store = root.join(lossy::STORE);
    let config = NodeConfig {
        store: store.clone(),
        sql_addr: "127.0.0.1:0".into(),
        rpc_addr: "127.0.0.1:0".into(),
        http_addr: None,
        bootstrap_settings: vec![("default_transaction_isolation".into(), "serializable".into())],
        ..NodeConfig::default()
    };
    // Use small sizes, so that each round flushes the engine, truncates the log and recycles
    // segments.
    let store_config = StoreConfig {
        segment_bytes: 1 << 20,
        flush_log_bytes: 256 << 10,
        faults: StoreTestingKnobs {
            skip_sync: env::var_os(SKIP_SYNC_VAR).is_some(),
            ..StoreTestingKnobs::default()
        },
        ..StoreConfig::default()
    };
    let mirror = root.join(lossy::SYNCED_LOG);
    let snapshots = root.join(lossy::FLUSHED_DATA);
    fs::create_dir_all(&mirror).unwrap();
    fs::create_dir_all(&snapshots).unwrap();
    let hooks = TestHooks {
        disk: Some(Box::new(move |disk| MirrorDisk::wrap(disk, mirror))),
        engine: Some(Box::new(move |engine| SnapshotEngine::wrap(engine, store.join("data"), snapshots))),
        store: store_config,
        ..TestHooks::default()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let node = Node::start_with(&config, hooks).await.unwrap();
        println!("\nport {}", node.sql_addr().port());
        panic!("the node has failed: {}", node.wait_for_failure().await);
    });
}
