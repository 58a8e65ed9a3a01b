//! End-to-end tests of clusters of real `cairn` processes, through SQL connections and the command
//! line.

mod addresses;
mod auto_split;
mod decommission;
mod demo;
mod monitoring;
mod process;
mod repair;
mod shards;
mod shipping;
mod upgrade;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::{Duration, Instant};

use process::{Cluster, Node, connect, free_port, run, run_command};
use rustix::process::Signal;

async fn count(node: &Node, table: &str) -> i64 {
    node.connect().await.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await.unwrap().get(0)
}

/// Three nodes that know only each other's addresses form a cluster with one `cairn init`. A second
/// `init` is rejected.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_bootstrap_and_each_serves_sql() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::launch(root.path(), 3);
    // All nodes suggest the same host for `cairn init`. Running it on two hosts could bootstrap two
    // clusters.
    for node in &cluster.nodes {
        assert!(node.wait_for_output("cairn init").contains(&cluster.nodes[0].rpc_address()));
    }
    let waiting = connect(cluster.nodes[1].sql_port).await.map(|_| ()).unwrap_err();
    assert_eq!(waiting.code().map(|code| code.code()), Some("57P03"), "{waiting}");
    let (success, output, error) = run(&["init", "--host", &cluster.nodes[0].rpc_address()]);
    assert!(success && output.contains("is initialized"), "{output}{error}");
    for node in &cluster.nodes {
        let (success, _, error) = run(&["init", "--host", &node.rpc_address()]);
        assert!(!success && error.contains("the cluster is initialized already"), "{error}");
    }
    cluster.nodes.iter().for_each(Node::wait_until_serving);

    let mut clients = Vec::new();
    for node in &cluster.nodes {
        clients.push(node.connect().await);
    }
    // A change through one node is visible to the next statement on another.
    clients[1].batch_execute("CREATE TABLE t (a int PRIMARY KEY, b int)").await.unwrap();
    for (index, client) in clients.iter().enumerate() {
        let a = index as i32;
        assert_eq!(client.execute("INSERT INTO t VALUES ($1, 0)", &[&a]).await.unwrap(), 1);
    }
    for round in 0..20 {
        let writes = &clients[round % 3];
        writes.execute("UPDATE t SET b = b + 1 WHERE a = $1", &[&(round as i32 % 3)]).await.unwrap();
        let total = clients[(round + 1) % 3].query_one("SELECT sum(b) FROM t", &[]).await.unwrap();
        assert_eq!(total.get::<_, i64>(0), round as i64 + 1);
    }

    // One node changes the schema while another has a prepared statement.
    let prepared = clients[2].prepare("SELECT * FROM t WHERE a = 1").await.unwrap();
    assert_eq!(clients[2].query(&prepared, &[]).await.unwrap().len(), 1);
    for (index, column) in ["c", "d", "e"].into_iter().enumerate() {
        let sql = format!("ALTER TABLE t ADD COLUMN {column} int DEFAULT {index}");
        clients[index].batch_execute(&sql).await.unwrap();
        for client in &clients {
            let row = client.query_one(&format!("SELECT {column} FROM t WHERE a = 2"), &[]).await.unwrap();
            assert_eq!(row.get::<_, i32>(0), index as i32);
        }
    }
    let changed = clients[2].query(&prepared, &[]).await.unwrap_err();
    let changed = changed.as_db_error().expect("an error from the server");
    assert_eq!(
        (changed.code().code(), changed.message()),
        ("0A000", "cached plan must not change result type")
    );
    clients[0].batch_execute("TRUNCATE t").await.unwrap();
    for client in &clients {
        assert_eq!(client.query("SELECT a FROM t", &[]).await.unwrap().len(), 0);
    }
    clients[1].batch_execute("DROP TABLE t").await.unwrap();
    for client in &clients {
        let stopped = client.query("SELECT a FROM t", &[]).await.unwrap_err();
        assert_eq!(stopped.code().map(|code| code.code()), Some("42P01"), "{stopped}");
    }

    cluster.wait_for_status(|rows| rows.iter().all(|row| row.replica == "voter" && row.live == "yes"));
    let rows = cluster.status();
    let numbers: Vec<&str> = rows.iter().map(|row| &*row.node).collect();
    assert_eq!(numbers, ["1", "2", "3"]);
}

/// Advisory locks exclude sessions on different nodes, and are released when their session or
/// transaction ends.
#[tokio::test(flavor = "multi_thread")]
async fn advisory_locks_hold_between_nodes() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let (one, other) = (cluster.nodes[0].connect().await, cluster.nodes[1].connect().await);
    let third = cluster.nodes[2].connect().await;
    async fn try_lock(client: &tokio_postgres::Client, xact_level: bool) -> bool {
        let name = if xact_level { "pg_try_advisory_xact_lock" } else { "pg_try_advisory_lock" };
        client.query_one(&format!("SELECT {name}(7)"), &[]).await.unwrap().get(0)
    }
    assert!(try_lock(&one, false).await);
    assert!(!try_lock(&other, false).await && !try_lock(&third, true).await);
    let waits = tokio::spawn(async move {
        other.batch_execute("SELECT pg_advisory_lock(7)").await.unwrap();
        other
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!waits.is_finished());
    one.batch_execute("SELECT pg_advisory_unlock(7)").await.unwrap();
    let other = waits.await.unwrap();
    assert!(!try_lock(&one, false).await);
    drop(other);
    let since = Instant::now();
    while !try_lock(&one, false).await {
        assert!(since.elapsed() < Duration::from_secs(10), "a session's locks outlive it");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    one.batch_execute("SELECT pg_advisory_unlock_all(); BEGIN").await.unwrap();
    assert!(try_lock(&one, true).await && !try_lock(&third, false).await);
    one.batch_execute("ROLLBACK").await.unwrap();
    assert!(try_lock(&third, false).await);
}

/// On a remote gateway, a single-row write locks its table in the same request as the row. If any
/// node has created an index since the statement was planned, the write must update that index too.
#[tokio::test(flavor = "multi_thread")]
async fn single_row_write_updates_index_created_after_planning() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let remote_client = cluster.nodes[(leader + 1) % 3].connect().await;
    remote_client
        .batch_execute("CREATE TABLE t (a int PRIMARY KEY, b int); INSERT INTO t VALUES (1, 0), (2, 0)")
        .await
        .unwrap();
    let update = remote_client.prepare("UPDATE t SET b = $1 WHERE a = $2").await.unwrap();
    let insert = remote_client.prepare("INSERT INTO t VALUES ($2, $1)").await.unwrap();
    let mut value = 0;
    for round in 0..12 {
        // Run the DDL on the writer's node, the leaseholder and the third node in turn.
        let ddl_client = cluster.nodes[(leader + 1 + round % 3) % 3].connect().await;
        let in_block = round / 3 % 2 == 1;
        let (change, rows) = if round < 6 { (&update, [1, 2]) } else { (&insert, [2, 3]) };
        for row in rows {
            let a = if round < 6 { row } else { 10 * round as i32 + row };
            value += 1;
            if in_block {
                // A transaction that has already read cannot simply restart.
                remote_client.batch_execute("BEGIN").await.unwrap();
                remote_client.query("SELECT count(*) FROM pg_catalog.pg_class", &[]).await.unwrap();
            }
            if row == rows[0] {
                ddl_client.batch_execute("DROP INDEX IF EXISTS i").await.unwrap();
                ddl_client.batch_execute("CREATE INDEX i ON t (b)").await.unwrap();
            }
            assert_eq!(remote_client.execute(change, &[&value, &a]).await.unwrap(), 1);
            if in_block {
                remote_client.batch_execute("COMMIT").await.unwrap();
            }
            let found = "SELECT a FROM t WHERE b = $1";
            let found = ddl_client.query(found, &[&value]).await.unwrap();
            assert_eq!(found.len(), 1, "round {round}, row {a}");
            assert_eq!(found[0].get::<_, i32>(0), a);
        }
    }
}

/// A single-row write on a remote gateway waits for a schema change from the same or another node.
/// It must not fail on a constraint that only the old schema had.
#[tokio::test(flavor = "multi_thread")]
async fn single_row_write_uses_schema_committed_during_lock_wait() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let node = &cluster.nodes[(leader + 1) % 3];
    let writes = node.connect().await;
    let tables =
        "CREATE TABLE t (a int PRIMARY KEY, b int); CREATE TABLE u (b int); INSERT INTO t VALUES (1, 0)";
    writes.batch_execute(tables).await.unwrap();
    for changes in [node.connect().await, cluster.nodes[(leader + 2) % 3].connect().await] {
        for (table, change) in [
            ("t", "UPDATE t SET b = NULL WHERE a = 1"),
            ("t", "INSERT INTO t VALUES (2, NULL)"),
            ("u", "INSERT INTO u VALUES (NULL)"),
        ] {
            let set = format!(
                "DELETE FROM t WHERE a > 1; DELETE FROM u; UPDATE t SET b = 0; ALTER TABLE {table} ALTER COLUMN b SET NOT NULL"
            );
            changes.batch_execute(&set).await.unwrap();
            let refused = writes.execute(change, &[]).await.unwrap_err();
            assert_eq!(refused.code().map(|code| code.code()), Some("23502"), "{refused}");
            let drop = format!("BEGIN; ALTER TABLE {table} ALTER COLUMN b DROP NOT NULL");
            changes.batch_execute(&drop).await.unwrap();
            let changing = writes.execute(change, &[]);
            let committing = async {
                // The write should be waiting by now. If it arrives later, the test passes without
                // checking anything.
                tokio::time::sleep(Duration::from_millis(100)).await;
                changes.batch_execute("COMMIT").await
            };
            let (changed, committed) = tokio::join!(changing, committing);
            committed.unwrap();
            assert_eq!(changed.unwrap(), 1, "{change}");
        }
    }
}

/// Two remote gateways continuously insert into a table without a primary key while all nodes take
/// turns altering it. Every row must be present in the table and its indexes, no statement may
/// fail, and a schema change may wait only for open transactions.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn schema_changes_run_concurrently_with_remote_inserts() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let changes = [0, 1, 2].map(|index| &cluster.nodes[(leader + index) % 3]);
    let mut clients = Vec::new();
    for node in changes {
        clients.push(node.connect().await);
    }
    clients[0].batch_execute("CREATE TABLE t (a int, b int DEFAULT 5)").await.unwrap();
    let stop = AtomicBool::new(false);
    let inserted = [AtomicI32::new(0), AtomicI32::new(0)];
    let insert = async |node: &Node, by: i32| {
        let client = node.connect().await;
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            number += 1;
            let in_block = number % 3 == 0;
            if in_block {
                client.batch_execute("BEGIN").await.unwrap();
            }
            let value = by * 100_000 + number;
            assert_eq!(client.execute("INSERT INTO t (a) VALUES ($1)", &[&value]).await.unwrap(), 1);
            if in_block {
                client.batch_execute("COMMIT").await.unwrap();
            }
            inserted[by as usize - 1].store(number, Ordering::Relaxed);
        }
        number
    };
    let change = async {
        let mut longest = Duration::ZERO;
        for round in 0..24 {
            // Make sure that both inserters progress between any two schema changes, however slow
            // the machine is.
            let min_rows = 9 * (round as i32 + 1);
            while inserted.iter().any(|rows| rows.load(Ordering::Relaxed) < min_rows) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let sql = match round % 4 {
                0 => "CREATE INDEX i ON t (a)",
                1 => "ALTER TABLE t ADD COLUMN c int NOT NULL DEFAULT 7",
                2 => "ALTER TABLE t DROP COLUMN c",
                _ => "DROP INDEX i",
            };
            let started_at = Instant::now();
            clients[round % 3].batch_execute(sql).await.unwrap();
            longest = longest.max(started_at.elapsed());
            if round % 4 == 0 {
                // The index must contain both the existing rows and those inserted after its
                // creation.
                tokio::time::sleep(Duration::from_millis(20)).await;
                let (all, indexed) = ("SELECT count(*) FROM t", "SELECT count(*) FROM t WHERE a > 0");
                let sql = format!(
                    "BEGIN ISOLATION LEVEL REPEATABLE READ; {all}; SET LOCAL enable_seqscan = off; {indexed}; COMMIT"
                );
                let found = clients[(round + 1) % 3].simple_query(&sql).await.unwrap();
                let counts: Vec<_> = found
                    .iter()
                    .filter_map(|m| match m {
                        tokio_postgres::SimpleQueryMessage::Row(row) => row.get(0),
                        _ => None,
                    })
                    .collect();
                assert_eq!(counts[0], counts[1], "round {round}");
            }
        }
        stop.store(true, Ordering::Relaxed);
        longest
    };
    let (first, second, longest) = tokio::join!(insert(changes[1], 1), insert(changes[2], 2), change);
    assert!(longest < Duration::from_secs(5), "a change took {longest:?}");
    assert_eq!(count(changes[0], "t").await, i64::from(first + second));

    // An open transaction that has inserted blocks a schema change. Earlier, finished inserts do
    // not.
    let remote_client = changes[1].connect().await;
    for _ in 0..20 {
        remote_client.execute("INSERT INTO t (a) VALUES (1)", &[]).await.unwrap();
    }
    remote_client.batch_execute("BEGIN; INSERT INTO t (a) VALUES (1)").await.unwrap();
    let mut changing = std::pin::pin!(clients[2].batch_execute("ALTER TABLE t ADD COLUMN d int"));
    let early = tokio::time::timeout(Duration::from_millis(700), &mut changing).await;
    assert!(early.is_err(), "schema change did not wait: {early:?}");
    remote_client.batch_execute("COMMIT").await.unwrap();
    let committed = Instant::now();
    changing.await.unwrap();
    assert!(committed.elapsed() < Duration::from_millis(1_300), "{:?}", committed.elapsed());
    remote_client.execute("INSERT INTO t (a, d) VALUES (1, 2)", &[]).await.unwrap();
}

/// A killed follower catches up on the writes that it missed.
#[tokio::test(flavor = "multi_thread")]
async fn killed_node_restarts_and_catches_up() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let client = cluster.nodes[0].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    let leader = cluster.leader();
    let victim = (leader + 1) % 3;
    cluster.nodes[victim].kill();
    let survivor = cluster.nodes[leader].connect().await;
    for a in 0..50 {
        survivor.execute("INSERT INTO t VALUES ($1)", &[&a]).await.unwrap();
    }
    // No `--join` is needed, because the node has stored its peers' addresses.
    cluster.nodes[victim].relaunch(&[]);
    cluster.nodes[victim].wait_until_serving();
    assert_eq!(count(&cluster.nodes[victim], "t").await, 50);
    cluster.wait_for_status(|rows| rows.iter().all(|row| row.live == "yes" && row.lag == "0"));

    // A node that has lost its log still knows its id, and must refuse to use it.
    cluster.nodes[victim].kill();
    std::fs::remove_dir_all(cluster.nodes[victim].store.join("log")).unwrap();
    std::fs::create_dir(cluster.nodes[victim].store.join("log")).unwrap();
    cluster.nodes[victim].relaunch(&[]);
    assert!(!cluster.nodes[victim].wait_for_exit());
    let log = cluster.nodes[victim].log();
    assert!(log.contains("its log is lost"), "{log}");
}

/// Writes continue through the surviving nodes when the leader dies.
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_when_the_leader_dies() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let port = cluster.nodes[(leader + 1) % 3].sql_port;
    let client = connect(port).await.unwrap();
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    // Open-loop load: each write starts on schedule, whether or not earlier ones have finished.
    let (start, mut writes) = (Instant::now(), Vec::new());
    for a in 0..300_i32 {
        tokio::time::sleep_until((start + Duration::from_millis(10) * a as u32).into()).await;
        if a == 50 {
            cluster.nodes[leader].kill();
        }
        writes.push(tokio::spawn(async move {
            let client = connect(port).await.unwrap();
            let mut attempts = 0;
            loop {
                attempts += 1;
                match client.execute("INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING", &[&a]).await {
                    Ok(_) => return (a, Instant::now()),
                    Err(error) if attempts < 200 => {
                        assert!(!client.is_closed(), "{error}");
                        tokio::time::sleep(Duration::from_millis(10)).await;
                    }
                    Err(error) => panic!("write {a}: {error}"),
                }
            }
        }));
    }
    let mut completions = Vec::new();
    for write in writes {
        completions.push(write.await.unwrap().1);
    }
    completions.sort_unstable();
    let gap = completions.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    println!("longest gap when the leader was killed: {gap:?}");
    // The target is 1 s. It is measured elsewhere, on a machine that is not shared with other
    // tests.
    assert!(gap < Duration::from_secs(5), "{gap:?}");
    assert_eq!(count(&cluster.nodes[(leader + 2) % 3], "t").await, 300);
}

/// On SIGTERM, the leader transfers its lease. Clients of other nodes see no errors and only a
/// short pause.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn graceful_shutdown_transfers_the_lease() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let client = cluster.nodes[(leader + 1) % 3].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    let writer = tokio::spawn(async move {
        let mut completions = Vec::new();
        for a in 0..2_000_i32 {
            client.execute("INSERT INTO t VALUES ($1)", &[&a]).await.unwrap();
            completions.push(Instant::now());
        }
        completions
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    let stop_sent = Instant::now();
    cluster.nodes[leader].stop();
    let stopped = Instant::now();
    let completions = writer.await.unwrap();
    // Consider only gaps that overlap the shutdown. Others merely reflect the load on the machine.
    let gaps = completions.windows(2).filter(|pair| pair[1] >= stop_sent && pair[0] <= stopped);
    let gap = gaps.map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    println!("longest gap when the leader was stopped: {gap:?}");
    assert!(gap < Duration::from_secs(2), "{gap:?}");
    assert_ne!(cluster.leader(), leader);
    assert_eq!(count(&cluster.nodes[(leader + 2) % 3], "t").await, 2_000);
}

/// Multi-statement transactions on other nodes survive a graceful shutdown of the leader, whether
/// they are idle or waiting for each other's locks. No client of those nodes sees an error.
#[tokio::test(flavor = "multi_thread")]
async fn remote_transactions_survive_graceful_leader_shutdown() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let mut idle = cluster.nodes[others[0]].connect().await;
    idle.batch_execute(
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL);
         INSERT INTO accounts SELECT i, 0 FROM generate_series(0, 9) AS i;
         CREATE TABLE log (client int, turn int)",
    )
    .await
    .unwrap();
    let open = idle.transaction().await.unwrap();
    open.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 9", &[]).await.unwrap();
    let (stop, iterations) = (Arc::new(AtomicBool::new(false)), Arc::new([0; 6].map(AtomicI32::new)));
    let mut clients = Vec::new();
    for number in 0..6_i32 {
        let (stop, iterations) = (Arc::clone(&stop), Arc::clone(&iterations));
        let mut client = cluster.nodes[others[number as usize % 2]].connect().await;
        clients.push(tokio::spawn(async move {
            let done = &iterations[number as usize];
            while !stop.load(Ordering::SeqCst) {
                let iteration = done.load(Ordering::SeqCst);
                let txn = client.transaction().await.unwrap();
                let (first, second) = (iteration % 2, 2 + (iteration + number) % 5);
                for id in [first, second] {
                    let sql = "UPDATE accounts SET balance = balance + 1 WHERE id = $1";
                    txn.execute(sql, &[&id]).await.unwrap();
                }
                txn.execute("INSERT INTO log VALUES ($1, $2)", &[&number, &iteration]).await.unwrap();
                txn.commit().await.unwrap();
                done.fetch_add(1, Ordering::SeqCst);
            }
        }));
    }
    let done = || iterations.iter().map(|done| done.load(Ordering::SeqCst));
    let wait_for_progress = async || {
        let (before, started_at): (Vec<i32>, _) = (done().collect(), Instant::now());
        while done().zip(&before).any(|(now, before)| now < before + 20) {
            assert!(started_at.elapsed() < Duration::from_secs(20), "{iterations:?} after {before:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    wait_for_progress().await;
    cluster.nodes[leader].stop();
    assert_ne!(cluster.leader(), leader);
    open.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 8", &[]).await.unwrap();
    open.commit().await.unwrap();
    // Stop soon. Some clients are now on the leaseholder, and would fail if a slow disk made it
    // lose its lease.
    wait_for_progress().await;
    stop.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
    let all = i64::from(done().sum::<i32>());
    let row =
        idle.query_one("SELECT sum(balance), (SELECT count(*) FROM log) FROM accounts", &[]).await.unwrap();
    assert_eq!((row.get::<_, i64>(0), row.get::<_, i64>(1)), (all * 2 + 2, all));
}

/// A single node keeps its data when two more nodes join it.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_grows_into_three() {
    let root = tempfile::tempdir().unwrap();
    let first = Node::launch(&root.path().join("n0"), free_port(), free_port(), &[]);
    first.wait_until_serving();
    let client = first.connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY, b text)").await.unwrap();
    let insert = "INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(1, 2000) AS g(i)";
    client.batch_execute(insert).await.unwrap();
    let mut cluster = Cluster { nodes: vec![first] };
    for index in 1..3 {
        let join = [cluster.nodes[0].rpc_port];
        let node = Node::launch(&root.path().join(format!("n{index}")), free_port(), free_port(), &join);
        node.wait_until_serving();
        assert_eq!(count(&node, "t").await, 2_000);
        cluster.nodes.push(node);
    }
    cluster.wait_for_status(|rows| rows.iter().all(|row| row.replica == "voter" && row.lag == "0"));
    // This write tells another node that the membership change is complete.
    client.batch_execute("INSERT INTO t VALUES (0, 'when there were three')").await.unwrap();
    // The cluster no longer needs the original node.
    cluster.nodes[0].kill();
    assert_eq!(count(&cluster.nodes[1], "t").await, 2_001);
}

#[test]
fn store_of_another_cluster_is_rejected() {
    let root = tempfile::tempdir().unwrap();
    let mut foreign_node = Node::launch(&root.path().join("s"), free_port(), free_port(), &[]);
    foreign_node.wait_until_serving();
    foreign_node.stop();
    let mut cluster =
        Cluster { nodes: vec![Node::launch(&root.path().join("n0"), free_port(), free_port(), &[])] };
    cluster.nodes[0].wait_until_serving();
    foreign_node.relaunch(&[cluster.nodes[0].rpc_port]);
    assert!(!foreign_node.wait_for_exit());
    let log = foreign_node.log();
    assert!(log.contains("belongs to cluster") && log.contains("start on an empty directory"), "{log}");
    // A copy of a store directory cannot be used as a new node.
    let copy = root.path().join("copy");
    cluster.nodes[0].stop();
    let copied = std::process::Command::new("cp").arg("-r").arg(&cluster.nodes[0].store).arg(&copy).status();
    assert!(copied.unwrap().success());
    std::fs::remove_file(copy.join("NODE")).unwrap();
    let mut copy = Node::launch(&copy, free_port(), free_port(), &[]);
    assert!(!copy.wait_for_exit());
    assert!(copy.log().contains("is registered with another store directory"), "{}", copy.log());
}

/// The node is paused for longer than its peers would wait for it.
#[test]
fn cli_command_waits_for_a_paused_node() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::launch(&root.path().join("n0"), free_port(), free_port(), &[]);
    node.wait_until_serving();
    node.signal(Signal::STOP).unwrap();
    let rpc = node.rpc_port;
    let command = std::thread::spawn(move || run_command(rpc, None, &["node", "status"]));
    std::thread::sleep(Duration::from_millis(800));
    node.signal(Signal::CONT).unwrap();
    assert_eq!(command.join().unwrap().unwrap().lines().count(), 2);
}

/// A dead follower's store contains what it knew to be committed, and reports the timestamp up to
/// which it is complete.
#[tokio::test(flavor = "multi_thread")]
async fn dead_followers_store_reports_possibly_missing_commits() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let client = cluster.nodes[leader].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    for a in 1..=2 {
        client.execute("INSERT INTO t VALUES ($1)", &[&a]).await.unwrap();
        // Wait for replication, so that the follower learns with the second insert that the first
        // is committed.
        cluster.wait_for_status(|rows| rows.iter().all(|row| row.lag == "0"));
    }
    cluster.nodes[follower].kill();
    client.execute("INSERT INTO t VALUES (3)", &[]).await.unwrap();

    let sql = free_port();
    let mut command = process::cairn(&["debug", "open", "--sql-addr", &format!("127.0.0.1:{sql}")]);
    command.arg(&cluster.nodes[follower].store).stdout(std::process::Stdio::piped());
    let mut child = command.spawn().unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let output: Vec<String> = lines.map(Result::unwrap).take(4).collect();
    assert!(
        output.iter().any(|line| line.contains("may be missing") || line.contains("have committed more"))
    );
    let debug_client = connect(sql).await.unwrap();
    let rows = debug_client.query("SELECT a FROM t ORDER BY a", &[]).await.unwrap();
    let rows: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
    assert!(rows == [1] || rows == [1, 2], "{rows:?}");
    let written =
        "SELECT DISTINCT key, state FROM cairn_internal.log_writes WHERE table_name = 't' ORDER BY key";
    let written = debug_client.query(written, &[]).await.unwrap();
    let written: Vec<(&str, &str)> = written.iter().map(|row| (row.get(0), row.get(1))).collect();
    let second = if rows.len() == 2 { "committed" } else { "unknown" };
    assert_eq!(written, [("1", "committed"), ("2", second)]);
    let complete = "SELECT closed_timestamp < now() FROM cairn_internal.ranges";
    assert!(debug_client.query_one(complete, &[]).await.unwrap().get::<_, bool>(0));
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Nodes with certificates accept only peers whose certificates come from the same certificate
/// authority.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn nodes_authenticate_each_other_by_certificate() {
    let root = tempfile::tempdir().unwrap();
    let folder = |name: &str| root.path().join(name);
    let cert = |folder: &str, args: &[&str]| {
        let (success, _, error) =
            run(&[&["cert"], args, &["--certs-dir", root.path().join(folder).to_str().unwrap()]].concat());
        assert!(success, "{error}");
    };
    for authority in ["certs", "foreign"] {
        cert(authority, &["create-ca"]);
        cert(authority, &["create-node", "127.0.0.1"]);
    }

    let mut cluster = Cluster::start_with_certs(root.path(), 3, Some(&folder("certs")));
    let client = cluster.nodes[1].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY, b text)").await.unwrap();
    // Send more than one frame of data to the followers and back.
    let fill = "INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(1, 20000) g";
    client.batch_execute(fill).await.unwrap();
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(count(&cluster.nodes[one], "t").await, 20_000);
    cluster.nodes[two].connect().await.batch_execute("INSERT INTO t VALUES (0, 'y')").await.unwrap();
    assert_eq!(count(&cluster.nodes[one], "t").await, 20_001);

    let peer = cluster.nodes[one].rpc_port;
    for (name, certs) in [("plain", None), ("stranger", Some(folder("foreign")))] {
        let foreign_node =
            Node::launch_with_certs(&folder(name), free_port(), free_port(), &[peer], certs.clone());
        foreign_node.wait_for_output("is waiting for its cluster");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(connect(foreign_node.sql_port).await.is_err(), "{name}");
        let refused = run_command(peer, certs.as_deref(), &["node", "status"]).unwrap_err();
        assert!(certs.is_some() || refused.contains("pass them with --certs-dir"), "{refused}");
    }
    assert_eq!(cluster.status().len(), 3);
}
