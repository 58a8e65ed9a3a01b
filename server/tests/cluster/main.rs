//! Clusters of real processes, as their users see them.

mod crews;
mod departure;
mod process;
mod sizes;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::{Duration, Instant};

use process::{Cluster, Node, ask, connect, free_port, run};

async fn count(node: &Node, table: &str) -> i64 {
    node.connect().await.query_one(&format!("SELECT count(*) FROM {table}"), &[]).await.unwrap().get(0)
}

/// Three nodes that know nothing but one another's addresses become a cluster by one word, once.
#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_become_a_cluster_and_each_takes_sql() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::launch(root.path(), 3);
    // All name the same one: two might found two clusters.
    for node in &cluster.nodes {
        assert!(node.says("cairn init").contains(&cluster.nodes[0].rpc_address()));
    }
    let waiting = connect(cluster.nodes[1].sql).await.map(|_| ()).unwrap_err();
    assert_eq!(waiting.code().map(|code| code.code()), Some("57P03"), "{waiting}");
    let (success, said, error) = run(&["init", "--host", &cluster.nodes[0].rpc_address()]);
    assert!(success && said.contains("is initialized"), "{said}{error}");
    for node in &cluster.nodes {
        let (success, _, error) = run(&["init", "--host", &node.rpc_address()]);
        assert!(!success && error.contains("the cluster is initialized already"), "{error}");
    }
    cluster.nodes.iter().for_each(Node::serves);

    let mut clients = Vec::new();
    for node in &cluster.nodes {
        clients.push(node.connect().await);
    }
    // What one node has made is there for the next statement of another.
    clients[1].batch_execute("CREATE TABLE t (a int PRIMARY KEY, b int)").await.unwrap();
    for (at, client) in clients.iter().enumerate() {
        let a = at as i32;
        assert_eq!(client.execute("INSERT INTO t VALUES ($1, 0)", &[&a]).await.unwrap(), 1);
    }
    for round in 0..20 {
        let writes = &clients[round % 3];
        writes.execute("UPDATE t SET b = b + 1 WHERE a = $1", &[&(round as i32 % 3)]).await.unwrap();
        let total = clients[(round + 1) % 3].query_one("SELECT sum(b) FROM t", &[]).await.unwrap();
        assert_eq!(total.get::<_, i64>(0), round as i64 + 1);
    }

    // A schema changes on one node under statements that others have prepared.
    let prepared = clients[2].prepare("SELECT * FROM t WHERE a = 1").await.unwrap();
    assert_eq!(clients[2].query(&prepared, &[]).await.unwrap().len(), 1);
    for (at, column) in ["c", "d", "e"].into_iter().enumerate() {
        let sql = format!("ALTER TABLE t ADD COLUMN {column} int DEFAULT {at}");
        clients[at].batch_execute(&sql).await.unwrap();
        for client in &clients {
            let row = client.query_one(&format!("SELECT {column} FROM t WHERE a = 2"), &[]).await.unwrap();
            assert_eq!(row.get::<_, i32>(0), at as i32);
        }
    }
    let changed = clients[2].query(&prepared, &[]).await.unwrap_err();
    let changed = changed.as_db_error().expect("an answer of the server");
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
        let gone = client.query("SELECT a FROM t", &[]).await.unwrap_err();
        assert_eq!(gone.code().map(|code| code.code()), Some("42P01"), "{gone}");
    }

    cluster.until(|rows| rows.iter().all(|row| row.replica == "voter" && row.live == "yes"));
    let rows = cluster.status();
    let numbers: Vec<&str> = rows.iter().map(|row| &*row.node).collect();
    assert_eq!(numbers, ["1", "2", "3"]);
}

/// Sessions of different nodes exclude one another by advisory locks, which go with whoever has them.
#[tokio::test(flavor = "multi_thread")]
async fn advisory_locks_hold_between_nodes() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let (one, other) = (cluster.nodes[0].connect().await, cluster.nodes[1].connect().await);
    let third = cluster.nodes[2].connect().await;
    async fn gets(client: &tokio_postgres::Client, of_transaction: bool) -> bool {
        let name = if of_transaction { "pg_try_advisory_xact_lock" } else { "pg_try_advisory_lock" };
        client.query_one(&format!("SELECT {name}(7)"), &[]).await.unwrap().get(0)
    }
    assert!(gets(&one, false).await);
    assert!(!gets(&other, false).await && !gets(&third, true).await);
    let waits = tokio::spawn(async move {
        other.batch_execute("SELECT pg_advisory_lock(7)").await.unwrap();
        other
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!waits.is_finished());
    one.batch_execute("SELECT pg_advisory_unlock(7)").await.unwrap();
    let other = waits.await.unwrap();
    assert!(!gets(&one, false).await);
    drop(other);
    let since = Instant::now();
    while !gets(&one, false).await {
        assert!(since.elapsed() < Duration::from_secs(10), "a session's locks outlive it");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    one.batch_execute("SELECT pg_advisory_unlock_all(); BEGIN").await.unwrap();
    assert!(gets(&one, true).await && !gets(&third, false).await);
    one.batch_execute("ROLLBACK").await.unwrap();
    assert!(gets(&third, false).await);
}

/// A change of one row locks its table together with the row, on another node: where an index has come since it was
/// planned, by whichever node, it enters there too.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_row_that_was_planned_before_an_index_enters_into_it() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let away = cluster.nodes[(leader + 1) % 3].connect().await;
    away.batch_execute("CREATE TABLE t (a int PRIMARY KEY, b int); INSERT INTO t VALUES (1, 0), (2, 0)")
        .await
        .unwrap();
    let update = away.prepare("UPDATE t SET b = $1 WHERE a = $2").await.unwrap();
    let insert = away.prepare("INSERT INTO t VALUES ($2, $1)").await.unwrap();
    let mut value = 0;
    for round in 0..12 {
        // Its own node, the leaseholder's, a third one.
        let elsewhere = cluster.nodes[(leader + 1 + round % 3) % 3].connect().await;
        let in_block = round / 3 % 2 == 1;
        let (change, rows) = if round < 6 { (&update, [1, 2]) } else { (&insert, [2, 3]) };
        for row in rows {
            let a = if round < 6 { row } else { 10 * round as i32 + row };
            value += 1;
            if in_block {
                // What has read does not begin anew.
                away.batch_execute("BEGIN").await.unwrap();
                away.query("SELECT count(*) FROM pg_catalog.pg_class", &[]).await.unwrap();
            }
            if row == rows[0] {
                elsewhere.batch_execute("DROP INDEX IF EXISTS i").await.unwrap();
                elsewhere.batch_execute("CREATE INDEX i ON t (b)").await.unwrap();
            }
            assert_eq!(away.execute(change, &[&value, &a]).await.unwrap(), 1);
            if in_block {
                away.batch_execute("COMMIT").await.unwrap();
            }
            let found = "SELECT a FROM t WHERE b = $1";
            let found = elsewhere.query(found, &[&value]).await.unwrap();
            assert_eq!(found.len(), 1, "round {round}, row {a}");
            assert_eq!(found[0].get::<_, i32>(0), a);
        }
    }
}

/// A change of one row that waits for a schema change, of its own node or of another one, far from the leaseholder,
/// fails for nothing that is true of the schema before.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_a_row_that_waits_for_a_schema_change_goes_by_the_new_schema() {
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
                // By now it waits. Where it comes later, this finds nothing.
                tokio::time::sleep(Duration::from_millis(100)).await;
                changes.batch_execute("COMMIT").await
            };
            let (changed, committed) = tokio::join!(changing, committing);
            committed.unwrap();
            assert_eq!(changed.unwrap(), 1, "{change}");
        }
    }
}

/// Two nodes without the lease insert again and again into a table without a key while that changes, from any node: what
/// was inserted is there, in all indexes, and nobody fails, nor is a change kept waiting for anything but transactions.
#[tokio::test(flavor = "multi_thread")]
async fn a_table_changes_under_nodes_that_insert_into_it() {
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let changes = [0, 1, 2].map(|at| &cluster.nodes[(leader + at) % 3]);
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
            // Both go on between any two changes, however slow the machine is.
            let wanted = 9 * (round as i32 + 1);
            while inserted.iter().any(|rows| rows.load(Ordering::Relaxed) < wanted) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            let sql = match round % 4 {
                0 => "CREATE INDEX i ON t (a)",
                1 => "ALTER TABLE t ADD COLUMN c int NOT NULL DEFAULT 7",
                2 => "ALTER TABLE t DROP COLUMN c",
                _ => "DROP INDEX i",
            };
            let begun = Instant::now();
            clients[round % 3].batch_execute(sql).await.unwrap();
            longest = longest.max(begun.elapsed());
            if round % 4 == 0 {
                // What goes into the index from now on, and what was there before.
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

    // A transaction that has inserted keeps a change waiting, and nothing else does.
    let away = changes[1].connect().await;
    for _ in 0..20 {
        away.execute("INSERT INTO t (a) VALUES (1)", &[]).await.unwrap();
    }
    away.batch_execute("BEGIN; INSERT INTO t (a) VALUES (1)").await.unwrap();
    let mut changing = std::pin::pin!(clients[2].batch_execute("ALTER TABLE t ADD COLUMN d int"));
    let early = tokio::time::timeout(Duration::from_millis(700), &mut changing).await;
    assert!(early.is_err(), "it does not wait: {early:?}");
    away.batch_execute("COMMIT").await.unwrap();
    let committed = Instant::now();
    changing.await.unwrap();
    assert!(committed.elapsed() < Duration::from_millis(1_300), "{:?}", committed.elapsed());
    away.execute("INSERT INTO t (a, d) VALUES (1, 2)", &[]).await.unwrap();
}

/// A follower that was killed has what it missed when it is back.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_killed_comes_back_and_catches_up() {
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
    // Its peers are in its file.
    cluster.nodes[victim].relaunch(&[]);
    cluster.nodes[victim].serves();
    assert_eq!(count(&cluster.nodes[victim], "t").await, 50);
    cluster.until(|rows| rows.iter().all(|row| row.live == "yes" && row.behind == "0"));

    // Without its log it knows its number, and must not use it.
    cluster.nodes[victim].kill();
    std::fs::remove_dir_all(cluster.nodes[victim].store.join("log")).unwrap();
    std::fs::create_dir(cluster.nodes[victim].store.join("log")).unwrap();
    cluster.nodes[victim].relaunch(&[]);
    assert!(!cluster.nodes[victim].ends());
    let log = cluster.nodes[victim].log();
    assert!(log.contains("its log is lost"), "{log}");
}

/// Writes go on through the surviving nodes when the leader dies.
#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_when_the_leader_dies() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let port = cluster.nodes[(leader + 1) % 3].sql;
    let client = connect(port).await.unwrap();
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    // Open loop: each write has its time, whatever became of those before.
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
    let mut ends = Vec::new();
    for write in writes {
        ends.push(write.await.unwrap().1);
    }
    ends.sort_unstable();
    let gap = ends.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap();
    println!("longest gap when the leader was killed: {gap:?}");
    // A second is wanted, and measured where the machine is not shared with other tests.
    assert!(gap < Duration::from_secs(5), "{gap:?}");
    assert_eq!(count(&cluster.nodes[(leader + 2) % 3], "t").await, 300);
}

/// SIGTERM on the leader: the lease goes on to another node, whose clients notice next to nothing.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_stopped_hands_its_lease_over() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let client = cluster.nodes[(leader + 1) % 3].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    let writer = tokio::spawn(async move {
        let mut ends = Vec::new();
        for a in 0..2_000_i32 {
            client.execute("INSERT INTO t VALUES ($1)", &[&a]).await.unwrap();
            ends.push(Instant::now());
        }
        ends
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    let told = Instant::now();
    cluster.nodes[leader].stop();
    let gone = Instant::now();
    let ends = writer.await.unwrap();
    // Any other says how the machine is.
    let gaps = ends.windows(2).filter(|pair| pair[1] >= told && pair[0] <= gone);
    let gap = gaps.map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    println!("longest gap when the leader was stopped: {gap:?}");
    assert!(gap < Duration::from_secs(2), "{gap:?}");
    assert_ne!(cluster.leader(), leader);
    assert_eq!(count(&cluster.nodes[(leader + 2) % 3], "t").await, 2_000);
}

/// Transactions of several statements at the other nodes go on when the leader is stopped, idle ones and those that wait
/// for one another's locks: no client there sees an error.
#[tokio::test(flavor = "multi_thread")]
async fn transactions_of_other_nodes_go_on_when_the_leader_is_stopped() {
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
    let (is_over, turns) = (Arc::new(AtomicBool::new(false)), Arc::new([0; 6].map(AtomicI32::new)));
    let mut clients = Vec::new();
    for number in 0..6_i32 {
        let (is_over, turns) = (Arc::clone(&is_over), Arc::clone(&turns));
        let mut client = cluster.nodes[others[number as usize % 2]].connect().await;
        clients.push(tokio::spawn(async move {
            let done = &turns[number as usize];
            while !is_over.load(Ordering::SeqCst) {
                let turn = done.load(Ordering::SeqCst);
                let txn = client.transaction().await.unwrap();
                let (first, second) = (turn % 2, 2 + (turn + number) % 5);
                for id in [first, second] {
                    let sql = "UPDATE accounts SET balance = balance + 1 WHERE id = $1";
                    txn.execute(sql, &[&id]).await.unwrap();
                }
                txn.execute("INSERT INTO log VALUES ($1, $2)", &[&number, &turn]).await.unwrap();
                txn.commit().await.unwrap();
                done.fetch_add(1, Ordering::SeqCst);
            }
        }));
    }
    let done = || turns.iter().map(|done| done.load(Ordering::SeqCst));
    let each_goes_on = async || {
        let (before, begun): (Vec<i32>, _) = (done().collect(), Instant::now());
        while done().zip(&before).any(|(now, before)| now < before + 20) {
            assert!(begun.elapsed() < Duration::from_secs(20), "{turns:?} after {before:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    each_goes_on().await;
    cluster.nodes[leader].stop();
    assert_ne!(cluster.leader(), leader);
    open.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 8", &[]).await.unwrap();
    open.commit().await.unwrap();
    // No longer: some are at the leaseholder now, and fail if a slow disk costs that its lease.
    each_goes_on().await;
    is_over.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.unwrap();
    }
    let all = i64::from(done().sum::<i32>());
    let row =
        idle.query_one("SELECT sum(balance), (SELECT count(*) FROM log) FROM accounts", &[]).await.unwrap();
    assert_eq!((row.get::<_, i64>(0), row.get::<_, i64>(1)), (all * 2 + 2, all));
}

/// A node that was alone has company, and keeps its data.
#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_grows_into_three() {
    let root = tempfile::tempdir().unwrap();
    let first = Node::launch(&root.path().join("n0"), free_port(), free_port(), &[]);
    first.serves();
    let client = first.connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY, b text)").await.unwrap();
    let insert = "INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(1, 2000) AS g(i)";
    client.batch_execute(insert).await.unwrap();
    let mut cluster = Cluster { nodes: vec![first] };
    for at in 1..3 {
        let join = [cluster.nodes[0].rpc];
        let node = Node::launch(&root.path().join(format!("n{at}")), free_port(), free_port(), &join);
        node.serves();
        assert_eq!(count(&node, "t").await, 2_000);
        cluster.nodes.push(node);
    }
    cluster.until(|rows| rows.iter().all(|row| row.replica == "voter" && row.behind == "0"));
    // With it another one hears that the change of voters is over.
    client.batch_execute("INSERT INTO t VALUES (0, 'when there were three')").await.unwrap();
    // It is not needed any more.
    cluster.nodes[0].kill();
    assert_eq!(count(&cluster.nodes[1], "t").await, 2_001);
}

#[test]
fn a_store_of_another_cluster_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let mut stranger = Node::launch(&root.path().join("s"), free_port(), free_port(), &[]);
    stranger.serves();
    stranger.stop();
    let mut cluster =
        Cluster { nodes: vec![Node::launch(&root.path().join("n0"), free_port(), free_port(), &[])] };
    cluster.nodes[0].serves();
    stranger.relaunch(&[cluster.nodes[0].rpc]);
    assert!(!stranger.ends());
    let log = stranger.log();
    assert!(log.contains("belongs to cluster") && log.contains("start on an empty directory"), "{log}");
    // A copy of a directory is not another node.
    let copy = root.path().join("copy");
    cluster.nodes[0].stop();
    let copied = std::process::Command::new("cp").arg("-r").arg(&cluster.nodes[0].store).arg(&copy).status();
    assert!(copied.unwrap().success());
    std::fs::remove_file(copy.join("NODE")).unwrap();
    let mut copy = Node::launch(&copy, free_port(), free_port(), &[]);
    assert!(!copy.ends());
    assert!(copy.log().contains("has another directory"), "{}", copy.log());
}

/// For longer than its peers would.
#[test]
fn a_command_waits_for_a_node_that_stands_still() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::launch(&root.path().join("n0"), free_port(), free_port(), &[]);
    node.serves();
    node.signal("-STOP");
    let rpc = node.rpc;
    let asking = std::thread::spawn(move || ask(rpc, None, &["node", "status"]));
    std::thread::sleep(Duration::from_millis(800));
    node.signal("-CONT");
    assert_eq!(asking.join().unwrap().unwrap().lines().count(), 2);
}

#[test]
fn a_demo_is_a_cluster() {
    let mut demo = process::cairn(&["demo", "--nodes", "3"]);
    let mut child = demo.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let said: Vec<String> = lines.by_ref().map(Result::unwrap).take(5).collect();
    assert_eq!(said.iter().filter(|line| line.contains("psql -h 127.0.0.1 -p ")).count(), 3, "{said:#?}");
    let host = said.iter().find_map(|line| line.split("--host ").nth(1)).expect("how to ask for the status");
    let (success, table, error) = run(&["node", "status", "--host", host]);
    assert!(success && table.lines().count() == 4, "{table}{error}");
    let id = child.id().to_string();
    assert!(std::process::Command::new("kill").args(["-INT", &id]).status().unwrap().success());
    assert!(child.wait().unwrap().success());
    let left = std::fs::read_dir(std::env::temp_dir()).unwrap();
    let left = left.map(|entry| entry.unwrap().file_name().into_string().unwrap_or_default());
    assert_eq!(left.filter(|name| name.starts_with(&format!("cairn-demo-{id}-"))).count(), 0);
}

/// The store of a follower that died has what it knew to be committed, and says until when that is all.
#[tokio::test(flavor = "multi_thread")]
async fn the_store_of_a_dead_follower_says_what_it_may_lack() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(root.path(), 3);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let client = cluster.nodes[leader].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY)").await.unwrap();
    for a in 1..=2 {
        client.execute("INSERT INTO t VALUES ($1)", &[&a]).await.unwrap();
        // So that it hears with the second that the first is committed.
        cluster.until(|rows| rows.iter().all(|row| row.behind == "0"));
    }
    cluster.nodes[follower].kill();
    client.execute("INSERT INTO t VALUES (3)", &[]).await.unwrap();

    let sql = free_port();
    let mut command = process::cairn(&["debug", "open", "--sql-addr", &format!("127.0.0.1:{sql}")]);
    command.arg(&cluster.nodes[follower].store).stdout(std::process::Stdio::piped());
    let mut child = command.spawn().unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let said: Vec<String> = lines.map(Result::unwrap).take(4).collect();
    assert!(said.iter().any(|line| line.contains("may be missing") || line.contains("have committed more")));
    let looking = connect(sql).await.unwrap();
    let rows = looking.query("SELECT a FROM t ORDER BY a", &[]).await.unwrap();
    let rows: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
    assert!(rows == [1] || rows == [1, 2], "{rows:?}");
    let written =
        "SELECT DISTINCT key, state FROM cairn_internal.log_writes WHERE table_name = 't' ORDER BY key";
    let written = looking.query(written, &[]).await.unwrap();
    let written: Vec<(&str, &str)> = written.iter().map(|row| (row.get(0), row.get(1))).collect();
    let second = if rows.len() == 2 { "committed" } else { "unknown" };
    assert_eq!(written, [("1", "committed"), ("2", second)]);
    let complete = "SELECT complete_until < now() FROM cairn_internal.ranges";
    assert!(looking.query_one(complete, &[]).await.unwrap().get::<_, bool>(0));
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Nodes with certificates speak with such as have certificates of the same authority, and with nobody else.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_know_one_another_by_certificate() {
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

    let mut cluster = Cluster::start_with(root.path(), 3, Some(&folder("certs")));
    let client = cluster.nodes[1].connect().await;
    client.batch_execute("CREATE TABLE t (a int PRIMARY KEY, b text)").await.unwrap();
    // More than a frame's worth at a time, to followers and back.
    let fill = "INSERT INTO t SELECT g, repeat('x', 1000) FROM generate_series(1, 20000) g";
    client.batch_execute(fill).await.unwrap();
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let (one, two) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(count(&cluster.nodes[one], "t").await, 20_000);
    cluster.nodes[two].connect().await.batch_execute("INSERT INTO t VALUES (0, 'y')").await.unwrap();
    assert_eq!(count(&cluster.nodes[one], "t").await, 20_001);

    let peer = cluster.nodes[one].rpc;
    for (name, certs) in [("plain", None), ("stranger", Some(folder("foreign")))] {
        let stranger = Node::launch_with(&folder(name), free_port(), free_port(), &[peer], certs.clone());
        stranger.says("waits for its cluster");
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(connect(stranger.sql).await.is_err(), "{name}");
        let refused = ask(peer, certs.as_deref(), &["node", "status"]).unwrap_err();
        assert!(certs.is_some() || refused.contains("--certs-dir has to name some"), "{refused}");
    }
    assert_eq!(cluster.status().len(), 3);
}
