//! Behavior while a node's free disk space is below its reserve.

use std::fs::{self, File};
use std::io;
use std::process::{Child, Command, Stdio};

use cairn_kv::env::Disk;
use cairn_server::env::ballast::Ballast;
use cairn_server::env::disk::DirectoryDisk;

use super::*;
use crate::process::{Cluster, run};

/// A tmpfs of 64 MiB. It is mounted in the namespaces of a child process, which needs no
/// privileges, and disappears with that process.
struct SmallFileSystem(Child);

impl SmallFileSystem {
    /// Makes `link` a symbolic link to a new file system. Panics if the system forbids user
    /// namespaces, as many container runtimes do.
    fn mount(link: &Path) -> SmallFileSystem {
        let script = "mount -t tmpfs -o size=64m tmpfs /tmp && echo && read line";
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--mount", "sh", "-c", script]);
        let mut mounted =
            SmallFileSystem(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        mounted.0.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("user namespaces are allowed");
        std::os::unix::fs::symlink(format!("/proc/{}/root/tmp", mounted.0.id()), link).unwrap();
        mounted
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        // This closes the child's standard input, which ends it.
        let _ = self.0.wait();
    }
}

/// Writes to a new file until its file system has no space left.
fn fill_disk(path: &Path) {
    let error = io::copy(&mut io::repeat(0), &mut File::create(path).unwrap()).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

#[test]
#[ignore = "needs unshare and user namespaces"]
fn a_log_file_grows_into_the_ballast() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("n1");
    let _mounted = SmallFileSystem::mount(&store);
    let ballast = Ballast::new(&store);
    ballast.allocate(1 << 20).unwrap();
    let disk = DirectoryDisk::open(&store).unwrap().with_ballast(ballast.into());
    let file = disk.open("segment", true).unwrap();
    fill_disk(&store.join("filler"));
    file.write_at(0, &vec![1; 512 << 10]).unwrap();
    assert!(matches!(file.write_at(0, &vec![1; 2 << 20]), Err(cairn_kv::Error::DiskFull(_))));
}

#[tokio::test]
#[ignore = "needs unshare and user namespaces"]
async fn node_runs_and_starts_when_another_program_has_filled_the_disk() {
    let root = tempfile::tempdir().unwrap();
    let store = root.path().join("n1");
    let _mounted = SmallFileSystem::mount(&store);
    let (ballast, filler) = (Ballast::new(&store), store.join("filler"));
    let (mut node, http) = start(&store, &[], &[]);
    let client = node.connect().await;
    execute(
        &client,
        &["CREATE TABLE t AS SELECT 0 AS a", "CREATE TABLE old AS TABLE t", "UPDATE t SET a = 1"],
    )
    .await;
    wait_until("the ballast is allocated", async || ballast.allocated_bytes() >= 8 << 20).await;

    fill_disk(&filler);
    wait_until("writes are refused", async || metric(http, "cairn_writes_refused") == Some(1.0)).await;
    assert_eq!(query(&client, "INSERT INTO t VALUES (2)").await, "53100");
    execute(&client, &["DROP TABLE old", "VACUUM (PURGE_HISTORY)"]).await;
    assert_eq!(query(&client, "TABLE t").await, "1");

    fs::remove_file(&filler).unwrap();
    wait_until("writes resume", async || query(&client, "INSERT INTO t VALUES (2)").await.is_empty()).await;
    wait_until("the ballast is allocated again", async || ballast.allocated_bytes() >= 8 << 20).await;

    node.kill();
    fill_disk(&filler);
    let (node, _) = start(&store, &[], &[]);
    assert_eq!(query(&node.connect().await, "SELECT sum(a) FROM t").await, "3");
}

#[tokio::test]
async fn only_a_full_quorum_stops_writes_but_not_reads_or_drops() {
    let root = tempfile::tempdir().unwrap();
    let (first, http) = start(&root.path().join("n1"), &[], &[]);
    let client = first.connect().await;
    execute(&client, &[
        "CREATE TABLE t (a int PRIMARY KEY, b int); INSERT INTO t VALUES (1, 1); CREATE TABLE old AS TABLE t",
        "CREATE DATABASE other",
        "CREATE ROLE app LOGIN",
    ]).await;
    let before = format!("SELECT a FROM old AS OF SYSTEM TIME '{}'", query(&client, "SELECT now()").await);

    let [second, third] = ["n2", "n3"].map(|name| start(&root.path().join(name), &[first.rpc_port], &[]).0);
    let mut cluster = Cluster { nodes: vec![first, second, third] };
    cluster.wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    let [first, full, third] = &mut cluster.nodes[..] else { unreachable!("there are three nodes") };
    let restart = |node: &mut Node, options: &[&'static str]| {
        node.stop();
        *node = start(&node.store, &[first.rpc_port], options).0;
    };

    restart(full, &["--disk-reserve=100000000GiB"]);
    let is_reported = async || {
        let (success, table, _) = run(&["node", "status", "--host", &first.rpc_address()]);
        !success && table.contains("disk-full")
    };
    wait_until("the status reports the disk", is_reported).await;
    for client in [&client, &full.connect().await] {
        wait_until("a write succeeds", async || query(client, "UPDATE t SET b = 1").await.is_empty()).await;
    }

    restart(third, &["--disk-reserve=100000000GiB"]);
    wait_until("writes are refused", async || metric(http, "cairn_writes_refused") == Some(1.0)).await;
    for client in [&client, &full.connect().await] {
        wait_until("the gateway refuses", async || query(client, "UPDATE t SET b = 1").await == "53100")
            .await;
        for sql in [
            "INSERT INTO t VALUES (2, 2)",
            "INSERT INTO t SELECT g, g FROM generate_series(2, 5000) g",
            "UPDATE t SET b = 2",
            "DELETE FROM t",
            "CREATE INDEX ON t (b)",
            "CREATE TABLE copy AS TABLE t",
            "SELECT lo_from_bytea(0, 'x')",
        ] {
            assert_eq!(query(client, sql).await, "53100", "{sql}");
        }
        assert_eq!(query(client, "TABLE t").await, "1|1");
    }
    assert_eq!(get(http, "/ready").0, 200);
    execute(&client, &["TRUNCATE t", "DROP TABLE old", "DROP DATABASE other", "VACUUM"]).await;

    assert_eq!(query(&connect_as(first, "user=app").await.unwrap(), "VACUUM (PURGE_HISTORY)").await, "42501");
    assert_eq!(query(&client, &before).await, "1");
    // The other nodes report with a delay that they no longer use old snapshots.
    let is_purged = async || {
        execute(&client, &["VACUUM (PURGE_HISTORY)"]).await;
        query(&client, &before).await == "72000"
    };
    wait_until("the history is purged", is_purged).await;

    restart(full, &[]);
    wait_until("writes resume", async || query(&client, "INSERT INTO t VALUES (2, 2)").await.is_empty())
        .await;
}
