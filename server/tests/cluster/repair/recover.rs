//! `cairn recover`, and the salvage of a damaged log.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::*;
use crate::process::{cairn, connect, free_port, run};

/// Runs `cairn recover apply`. Returns whether it succeeded, and all of its output.
fn apply(survivors: &[&Node], into: &Path, options: &[&str]) -> (bool, String) {
    let mut args = vec!["recover", "apply", "--old-cluster-is-stopped", "--into", into.to_str().unwrap()];
    args.extend(survivors.iter().map(|node| node.store.to_str().unwrap()).chain(options.iter().copied()));
    let (success, output, error) = run(&args);
    (success, output + &error)
}

#[tokio::test]
#[ignore = "long"]
async fn shards_go_back_to_one_time_in_a_cluster_that_excludes_the_old_one() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, _) = start_three(root.path(), &[]);
    let client = cluster.nodes[0].connect().await;
    let backup = format!("BACKUP INTO 'file://{}'", root.path().join("backups").display());
    execute(&client, &[
        "CREATE TABLE t (a serial PRIMARY KEY, b text UNIQUE); INSERT INTO t (b) VALUES ('a'), ('b'), ('c')",
        "CREATE SEQUENCE small AS smallint INCREMENT -1",
        &backup,
        "ALTER TABLE t SPLIT AT VALUES (2) WITH NEW SHARD",
    ]).await;
    // The survivor saves the timestamps once a second, and they trail by 3 s.
    let closed = cluster.nodes[0].store.join("log/closed");
    let mut saved = Vec::new();
    for _ in 0..3 {
        wait_until("closed timestamps are saved", async || fs::read(&closed).is_ok_and(|now| now != saved))
            .await;
        saved = fs::read(&closed).unwrap();
    }
    let change =
        "UPDATE t SET b = 'new' WHERE a = 1; DELETE FROM t WHERE a = 2; INSERT INTO t VALUES (4, 'd')";
    execute(&client, &[change]).await;
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let [survivor, second, lost] = &mut cluster.nodes[..] else { unreachable!() };
    let contents = || ["", "log", "data"].map(|name| read_files(&survivor.store.join(name)));
    let (before, rows) = (contents(), "SELECT string_agg(a || b, ' ' ORDER BY a) FROM t");

    let (success, output) = apply(&[survivor, second], &root.path().join("complete"), &[]);
    assert!(success && output.contains("No commit is lost"), "{output}");
    let (complete, _) = start(&root.path().join("complete"), &[], &[]);
    assert_eq!(query(&complete.connect().await, rows).await, "1new 3c 4d");

    let into = root.path().join("recovered");
    assert!(apply(&[survivor, survivor], &into, &[]).1.contains("name different stores"));
    fs::write(second.store.join("DAMAGED"), "outvoted").unwrap();
    assert!(apply(&[second], &into, &[]).1.contains("is damaged: omit it"));
    let (success, plan, error) = run(&["recover", "plan", survivor.store.to_str().unwrap()]);
    assert!(success && plan.contains("All 2 shards go back to"), "{plan}{error}");
    let (success, output) = apply(&[survivor], &into, &[]);
    assert!(success && output.starts_with(&plan), "{output}");
    assert!(apply(&[survivor], &into, &[]).1.contains("exists"));
    assert!(contents() == before, "the survivor has changed");
    let discarded = fs::read_to_string(into.join("discarded.jsonl")).unwrap();
    assert!(discarded.contains("new") && discarded.contains("\"delete\""), "{discarded}");

    let node = Node::launch(&into, survivor.sql_port, survivor.rpc_port, &[]);
    node.wait_until_serving();
    let client = node.connect().await;
    assert_eq!(query(&client, rows).await, "1a 2b 3c");
    assert_eq!(query(&client, "INSERT INTO t (b) VALUES ('b')").await, "23505");
    assert_eq!(
        query(&client, "INSERT INTO t (b) VALUES ('d') RETURNING a > 1000000, nextval('small')").await,
        "t|-16384"
    );
    assert_eq!(query(&client, &backup).await, "55000");
    lost.relaunch(&[node.rpc_port]);
    assert!(!lost.wait_for_exit() && lost.log().contains("belongs to cluster"));
    start(&root.path().join("n4"), &[node.rpc_port], &[]);
}

#[tokio::test]
async fn inconsistent_recovery_reports_wrong_indexes_and_foreign_keys() {
    let root = tempfile::tempdir().unwrap();
    let (mut cluster, _) = start_three(root.path(), &[]);
    execute(
        &cluster.nodes[0].connect().await,
        &[
            "CREATE TABLE lease (a int4range, b int4range, PRIMARY KEY (a, b WITHOUT OVERLAPS))",
            "CREATE TABLE visit (LIKE lease, FOREIGN KEY (a, PERIOD b) REFERENCES lease)",
            "INSERT INTO lease VALUES ('[1,1]', '[1,5)'); INSERT INTO visit VALUES ('[1,1]', '[2,3)')",
            "CREATE TABLE parent (a int PRIMARY KEY, b int UNIQUE); INSERT INTO parent VALUES (1, 1), (2, 2)",
            "CREATE TABLE child (a int REFERENCES parent); INSERT INTO child VALUES (1), (2), (2), (NULL)",
            "ALTER TABLE parent SPLIT AT VALUES (2) WITH NEW SHARD",
        ],
    )
    .await;
    cluster.nodes[0].stop();
    drop_first_row_of_last_shard(&cluster.nodes[0].store);

    let into = root.path().join("recovered");
    let (success, output) = apply(&[&cluster.nodes[0]], &into, &["--allow-inconsistent"]);
    assert!(!success && output.contains("an entry without its row"), "{output}");
    assert!(output.contains("2 rows violate foreign key child_a_fkey of table public.child"), "{output}");
    assert!(!output.contains("of table public.visit"), "{output}");
    let (node, _) = start(&into, &[], &[]);
    execute(&node.connect().await, &["REINDEX TABLE parent", "INSERT INTO parent VALUES (2, 2)"]).await;
}

/// Makes a stopped store look as if one shard had missed a commit.
fn drop_first_row_of_last_shard(store: &Path) {
    use cairn_kv::engine::{Cf, Engine, WriteBatch};
    use cairn_kv_rocks::{RocksEngine, RocksOptions};
    let engine = RocksEngine::open(&store.join("data"), &RocksOptions::default()).unwrap();
    let prefix = cairn_kv::local_keys::shard_descriptor_prefix();
    let mut shards = engine.iter(Cf::Local, &prefix, &cairn_kv::encoding::prefix_end(&prefix)).unwrap();
    shards.seek_to_last();
    let mut batch = WriteBatch::default();
    batch.delete(Cf::Data, cairn_raft::command::decode_descriptor(shards.value()).unwrap().start);
    engine.write(&batch).and_then(|()| engine.flush()).unwrap();
}

#[tokio::test]
async fn store_is_salvaged_up_to_a_damaged_log_record() {
    let root = tempfile::tempdir().unwrap();
    let (mut node, _) = start(&root.path().join("n1"), &[], &[]);
    execute(&node.connect().await, &["CREATE TABLE t (a text)", "INSERT INTO t VALUES ('flushed')"]).await;
    node.stop();
    restart(&mut node);
    for value in ["logged", "mangled", "next"] {
        execute(&node.connect().await, &[&format!("INSERT INTO t VALUES ('{value}')")]).await;
    }
    node.kill();

    // In the second round, the engine is ahead of the readable log.
    for (damaged, rows) in [("mangled", "flushed\nlogged"), ("flushed", "flushed")] {
        corrupt_log(&node.store, damaged);
        let port = free_port();
        let mut open = cairn(&["debug", "open", "--salvage", "--sql-addr", &format!("127.0.0.1:{port}")]);
        let mut server = open.arg(&node.store).stdout(Stdio::piped()).spawn().unwrap();
        let banner = BufReader::new(server.stdout.take().unwrap()).lines().nth(2).unwrap().unwrap();
        let found = query(&connect(port).await.unwrap(), "TABLE t ORDER BY a").await;
        server.kill().unwrap();
        server.wait().unwrap();
        assert!(banner.contains("salvaged up to a damaged record"), "{banner}");
        assert_eq!(found, rows);
    }
    let into = root.path().join("recovered");
    assert!(apply(&[&node], &into, &[]).1.contains("is damaged"));
    let (success, output) = apply(&[&node], &into, &["--salvage"]);
    assert!(success && output.contains("are LOST"), "{output}");
    let (recovered, _) = start(&into, &[], &[]);
    let rows = query(&recovered.connect().await, "INSERT INTO t VALUES ('new'); TABLE t ORDER BY a").await;
    assert_eq!(rows, "flushed\nnew");
}
