//! End-to-end tests of a table whose shards have different leaseholders: lease placement,
//! cross-shard transactions, distributed deadlocks and replica movement. Most use a bank workload
//! whose total balance must stay constant.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio_postgres::Client;

use crate::process::{self, Cluster, Node, NodeStatus, connect, free_port, run};

const ACCOUNTS: i32 = 30;

/// Creates the bank's tables. Accounts 0 to 9 are in the catalog's shard on node 1. Nodes 2 and 3
/// each hold the lease of a shard with 10 more.
async fn create_bank(node: &Node) -> Client {
    let client = node.connect().await;
    for sql in [
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)",
        "CREATE INDEX by_balance ON accounts (balance)",
        "INSERT INTO accounts SELECT g, 100 FROM generate_series(0, 29) g",
        "ALTER TABLE accounts SPLIT AT VALUES (10), (20) WITH NEW SHARD",
        "CREATE TABLE transfers (id int PRIMARY KEY, account int REFERENCES accounts)",
    ] {
        client.batch_execute(sql).await.unwrap();
    }
    // Repeat, because an election may move one lease while the next is being transferred.
    let started_at = Instant::now();
    while leaseholders(&client).await != [1, 2, 3] {
        assert!(started_at.elapsed() < Duration::from_secs(20), "{:?}", ranges(&client, "accounts").await);
        for ((range, ..), node) in ranges(&client, "accounts").await.into_iter().zip(1..) {
            client.batch_execute(&format!("ALTER RANGE {range} RELOCATE LEASE TO {node}")).await.unwrap();
        }
    }
    client
}

/// Returns the range id, shard id and leaseholder (0 if unknown) of each of a table's ranges.
async fn ranges(client: &Client, table: &str) -> Vec<(i64, i64, i64)> {
    let rows = client.query(&format!("SHOW RANGES FROM TABLE {table}"), &[]).await.unwrap();
    let holder = |row: &tokio_postgres::Row| row.get::<_, Option<i64>>("lease_holder").unwrap_or(0);
    rows.iter().map(|row| (row.get("range_id"), row.get("shard_id"), holder(row))).collect()
}

async fn leaseholders(client: &Client) -> Vec<i64> {
    ranges(client, "accounts").await.into_iter().map(|(.., holder)| holder).collect()
}

/// Returns the SQLSTATE with which `sql` fails, or an empty string if it succeeds.
async fn sqlstate(client: &Client, sql: &str) -> String {
    let Err(error) = client.batch_execute(sql).await else { return String::new() };
    error.code().unwrap_or_else(|| panic!("{sql}: {error}")).code().to_owned()
}

async fn query_i64(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap_or_else(|error| panic!("{sql}: {error:?}")).get(0)
}

/// Starts one node per locality, in sequence, so that the node ids follow that order.
fn start_cluster(root: &std::path::Path, localities: &[&'static str]) -> Cluster {
    let mut cluster = Cluster { nodes: Vec::new() };
    for locality in localities {
        add_node(&mut cluster, root, locality);
    }
    cluster.wait_for_status(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    cluster
}

fn add_node(cluster: &mut Cluster, root: &std::path::Path, locality: &'static str) {
    let others: Vec<u16> = cluster.nodes.iter().map(|node| node.rpc_port).collect();
    let node = Node::launch_in_locality(&root.join(format!("n{}", others.len())), locality, &others);
    node.wait_until_serving();
    cluster.nodes.push(node);
}

fn roles(rows: &[NodeStatus]) -> Vec<&str> {
    rows.iter().map(|row| &*row.replica).collect()
}

/// Clients that transfer money between shards and check the total balance.
struct BankWorkload {
    stop: Arc<AtomicBool>,
    completed: Arc<AtomicI32>,
    /// Each task returns the ids of its acknowledged transfers and of its rejected ones.
    tasks: Vec<JoinHandle<[Vec<i32>; 2]>>,
}

impl BankWorkload {
    async fn start(nodes: &[&Node]) -> BankWorkload {
        let mut workload =
            BankWorkload { stop: Arc::default(), completed: Arc::default(), tasks: Vec::new() };
        for (node, client_id) in nodes.iter().zip(0..) {
            let (stop, done) = (Arc::clone(&workload.stop), Arc::clone(&workload.completed));
            workload.tasks.push(tokio::spawn(run_transfers(node.connect().await, client_id, stop, done)));
        }
        workload.wait_for_progress().await;
        workload
    }

    /// Waits for 20 more transfers to commit.
    async fn wait_for_progress(&self) {
        let (expected, started_at) = (self.completed.load(Ordering::SeqCst) + 20, Instant::now());
        while self.completed.load(Ordering::SeqCst) < expected {
            assert!(started_at.elapsed() < Duration::from_secs(20), "the workload made no progress");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Stops the clients. Checks the total balance, that every acknowledged transfer exists, and
    /// that no rejected one does.
    async fn stop_and_check(self, node: &Node) {
        self.wait_for_progress().await;
        self.stop.store(true, Ordering::SeqCst);
        let mut outcomes = Vec::new();
        for task in self.tasks {
            outcomes.push(task.await.unwrap());
        }
        let client = node.connect().await;
        assert_eq!(query_i64(&client, "SELECT sum(balance) FROM accounts").await, 3_000);
        let rows = client.query("SELECT id FROM transfers", &[]).await.unwrap();
        let stored: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
        for [acknowledged, rejected] in outcomes {
            assert_eq!(
                acknowledged.iter().find(|id| !stored.contains(id)),
                None,
                "an acknowledged transfer is missing"
            );
            assert_eq!(
                rejected.iter().find(|id| stored.contains(id)),
                None,
                "a rejected transfer was committed"
            );
        }
    }
}

async fn run_transfers(
    client: Client,
    client_id: i32,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicI32>,
) -> [Vec<i32>; 2] {
    let (mut acknowledged, mut rejected) = (Vec::new(), Vec::new());
    let mut id = client_id * 1_000_000;
    while !stop.load(Ordering::SeqCst) {
        id += 1;
        let from = id * 7 % ACCOUNTS;
        let to = (from + 10 + id % 11) % ACCOUNTS;
        let transfer = format!(
            "UPDATE accounts SET balance = balance - 3 WHERE id = {from};
             UPDATE accounts SET balance = balance + 3 WHERE id = {to}; INSERT INTO transfers VALUES ({id}, {to})"
        );
        match client
            .batch_execute(&transfer)
            .await
            .as_ref()
            .map_err(|error| error.code().map(|code| code.code()))
        {
            Ok(()) => {
                acknowledged.push(id);
                done.fetch_add(1, Ordering::SeqCst);
            }
            Err(Some("40001" | "40P01")) => rejected.push(id),
            // The client's node has died.
            Err(None) => break,
            Err(Some(other)) => panic!("transfer {id} fails with {other}"),
        }
        if let Ok(row) = client.query_one("SELECT sum(balance) FROM accounts", &[]).await {
            assert_eq!(row.get::<_, i64>(0), 3_000);
        }
    }
    [acknowledged, rejected]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn leases_can_be_relocated_and_leave_stopping_nodes() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(root.path(), &["z=a", "z=b", "z=c"]);
    let client = create_bank(&cluster.nodes[1]).await;
    cluster.wait_for_status(|rows| rows.iter().all(|row| row.lease == "1" && row.replica == "voter"));
    let accounts = ranges(&client, "accounts").await;
    assert!(accounts.iter().all(|(range, shard, _)| range == shard), "{accounts:?}");
    assert_eq!(query_i64(&client, "SELECT count(DISTINCT shard_id) FROM cairn_internal.ranges").await, 3);
    let (_, shard, holder) = ranges(&client, "transfers").await[0];
    assert_eq!((shard, holder), (1, 1), "a new table is in the catalog's shard");
    client.batch_execute("ALTER TABLE accounts SPLIT AT VALUES (20) WITH NEW SHARD").await.unwrap();
    assert_eq!(ranges(&client, "accounts").await, accounts, "repeating the split changes nothing");

    let relocate =
        |index: usize, node: i64| format!("ALTER RANGE {} RELOCATE LEASE TO {node}", accounts[index].0);
    assert_eq!(sqlstate(&client, &relocate(1, 4)).await, "55000");
    client.batch_execute("CREATE ROLE ann; SET ROLE ann").await.unwrap();
    assert_eq!(sqlstate(&client, "ALTER TABLE accounts SPLIT AT VALUES (5) WITH NEW SHARD").await, "42501");
    assert_eq!(sqlstate(&client, &relocate(1, 3)).await, "42501");
    client.batch_execute("RESET ROLE; ALTER TABLE accounts OWNER TO ann; SET ROLE ann").await.unwrap();
    assert_eq!(sqlstate(&client, &relocate(0, 3)).await, "42501", "the role does not own the catalog");
    assert_eq!(sqlstate(&client, &relocate(1, 3)).await, "42501", "ownership is not enough");
    client.batch_execute("RESET ROLE; GRANT pg_manage_ranges TO ann; SET ROLE ann").await.unwrap();
    assert_eq!(sqlstate(&client, &relocate(1, 3)).await, "");
    client.batch_execute("RESET ROLE").await.unwrap();
    assert_eq!(leaseholders(&client).await, [1, 3, 3]);

    // Operations that span all shards of a table.
    client.batch_execute("BEGIN; SELECT FROM accounts WHERE id IN (5, 15, 25) FOR UPDATE").await.unwrap();
    let other = cluster.nodes[0].connect().await;
    let with_rows = "SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid'";
    assert_eq!(query_i64(&other, with_rows).await, 1);
    assert_eq!(
        query_i64(&other, "SELECT count(*) FROM (SELECT FROM accounts FOR UPDATE SKIP LOCKED) s").await,
        27
    );
    for sql in
        ["COMMIT", "CREATE UNIQUE INDEX CONCURRENTLY ON accounts (balance, id)", "VACUUM ANALYZE accounts"]
    {
        client.batch_execute(sql).await.unwrap();
    }

    let host = cluster.nodes[1].rpc_address();
    let workload = BankWorkload::start(&[&cluster.nodes[1]]).await;
    let (success, output, error) = run(&["node", "drain", "--host", &host, "3"]);
    assert!(success && output.contains("is drained"), "{output}{error}");
    workload.wait_for_progress().await;
    assert!(!leaseholders(&client).await.contains(&3));
    assert_eq!(sqlstate(&client, &relocate(1, 3)).await, "55000", "a drained node must not receive a lease");
    for index in 0..3 {
        assert_eq!(sqlstate(&client, &relocate(index, 1)).await, "");
    }
    let transfer_count = |node: &Node| node.log().matches("transferred a lease").count();
    let before = transfer_count(&cluster.nodes[0]);
    drop(other);
    cluster.nodes[0].stop();
    assert_eq!(transfer_count(&cluster.nodes[0]) - before, 3);
    workload.stop_and_check(&cluster.nodes[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_local_transaction_survives_lease_transfers() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start_cluster(root.path(), &["z=a", "z=b", "z=c"]);
    let client = create_bank(&cluster.nodes[1]).await;
    let (catalog, ..) = ranges(&client, "accounts").await[0];
    let local = cluster.nodes[0].connect().await;
    for sql in [
        "BEGIN; SELECT pg_advisory_xact_lock(1)",
        "UPDATE accounts SET balance = balance + 7 WHERE id IN (5, 15)",
        "INSERT INTO transfers SELECT g, 5 FROM generate_series(1, 20000) g",
    ] {
        local.batch_execute(sql).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    // If the machine stalls, a new leaseholder may time out before the gateway reports the
    // transaction.
    let machine_stalled = || {
        let signs =
            ["withdrew liveness support", "timed out waiting for a gateway's", "an unresponsive gateway"];
        cluster.nodes.iter().any(|node| signs.iter().any(|sign| node.log().contains(sign)))
    };
    for node in [2, 3] {
        client.batch_execute(&format!("ALTER RANGE {catalog} RELOCATE LEASE TO {node}")).await.unwrap();
        let is_free = query_i64(&client, "SELECT pg_try_advisory_xact_lock(1)::int::int8").await == 1;
        let locked = sqlstate(&client, "SELECT FROM accounts WHERE id = 5 FOR UPDATE NOWAIT").await;
        assert!(!is_free && locked == "55P03" || machine_stalled(), "{is_free} {locked}");
        // Give the gateway time to learn that the new leaseholder has recovered the transaction.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    match local.batch_execute("UPDATE accounts SET balance = balance - 14 WHERE id = 6; COMMIT").await {
        Ok(()) => assert_eq!(query_i64(&client, "SELECT count(*) FROM transfers").await, 20_000),
        Err(error) => assert!(machine_stalled(), "{error:?}"),
    }
    assert_eq!(query_i64(&client, "SELECT sum(balance) FROM accounts").await, 3_000);
}

/// A transaction on the leaseholder's own node whose client is never idle does not become
/// resumable, so a lease transfer would abort it. A transaction on another node survives the
/// transfer, and the rebalancer does not wait for it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn lease_rebalancing_waits_for_busy_local_transaction() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster { nodes: Vec::new() };
    for number in 0..3 {
        let others: Vec<u16> = cluster.nodes.iter().map(|node| node.rpc_port).collect();
        let store = root.path().join(format!("n{number}"));
        cluster.nodes.push(Node::launch_with_options(&store, free_port(), free_port(), &others, &[]));
        cluster.nodes[number].wait_until_serving();
    }
    cluster.wait_for_status(|rows| roles(rows) == ["voter"; 3]);
    let client = create_bank(&cluster.nodes[1]).await;
    let (shard, ..) = ranges(&client, "accounts").await[1];
    client.batch_execute(&format!("ALTER RANGE {shard} RELOCATE LEASE TO 1")).await.unwrap();
    let (local, other) = (cluster.nodes[0].connect().await, cluster.nodes[2].connect().await);
    // The rebalancer does not wait for session-level locks either.
    let session_lock_holder = cluster.nodes[0].connect().await;
    session_lock_holder
        .batch_execute("CREATE TEMP TABLE kept (a int); SELECT pg_advisory_lock(1)")
        .await
        .unwrap();
    other.batch_execute("BEGIN; UPDATE accounts SET balance = 1 WHERE id = 16").await.unwrap();
    local.batch_execute("BEGIN; UPDATE accounts SET balance = 1 WHERE id = 15").await.unwrap();
    // If the machine stalls for 500 ms, leases move by election, which waits for no transaction.
    let machine_stalled =
        || cluster.nodes.iter().any(|node| node.log().contains("withdrew liveness support"));
    // A lease stays in place for at least 20 s, and the rebalancer checks it every 3 s.
    assert!(sqlstate(&local, "SELECT pg_sleep(26)").await.is_empty() || machine_stalled());
    assert!(sqlstate(&local, "COMMIT").await.is_empty() || machine_stalled());
    let started_at = Instant::now();
    while leaseholders(&client).await != [1, 2, 3] && !machine_stalled() {
        assert!(started_at.elapsed() < Duration::from_secs(20), "{:?}", ranges(&client, "accounts").await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(sqlstate(&other, "COMMIT").await.is_empty() || machine_stalled());
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_ranges_can_become_separate_shards() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start_cluster(root.path(), &["z=a", "z=b", "z=c"]);
    let client = cluster.nodes[2].connect().await;
    for sql in [
        "CREATE TABLE t AS SELECT generate_series(0, 39) AS id; ALTER TABLE t ADD PRIMARY KEY (id)",
        "ALTER TABLE t SPLIT AT VALUES (10), (20), (30)",
        "ALTER TABLE t SPLIT AT VALUES (10), (20) WITH NEW SHARD",
    ] {
        client.batch_execute(sql).await.unwrap();
    }
    let has_own_shard =
        ranges(&client, "t").await.into_iter().map(|(range, shard, _)| range == shard && shard != 1);
    assert_eq!(has_own_shard.collect::<Vec<_>>(), [false, true, true, false]);
    for (sql, expected) in [
        ("ALTER TABLE t SPLIT AT VALUES (30) WITH NEW SHARD", vec![false, true, true, true]),
        ("ALTER TABLE t MERGE AT VALUES (20)", vec![false, true, true]),
        ("ALTER TABLE t MERGE AT VALUES (10)", vec![false, true]),
    ] {
        client.batch_execute(sql).await.unwrap();
        // This node may lag behind the leaseholder.
        let started_at = Instant::now();
        loop {
            let has_own_shard: Vec<bool> =
                ranges(&client, "t").await.into_iter().map(|(_, shard, _)| shard != 1).collect();
            if has_own_shard == expected {
                break;
            }
            assert!(started_at.elapsed() < Duration::from_secs(20), "{sql}: {has_own_shard:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    assert_eq!(query_i64(&client, "SELECT sum(id) FROM t").await, 780);
    client.batch_execute("TRUNCATE t; INSERT INTO t VALUES (15)").await.unwrap();
    assert_eq!(query_i64(&client, "SELECT sum(id) FROM t").await, 15);
}

#[tokio::test(flavor = "multi_thread")]
async fn bank_over_three_shards_survives_killed_nodes() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(root.path(), &["z=a", "z=b", "z=c"]);
    create_bank(&cluster.nodes[0]).await;
    let workload = BankWorkload::start(&cluster.nodes.iter().collect::<Vec<_>>()).await;
    cluster.nodes[1].kill();
    workload.wait_for_progress().await;

    // The killed node's store contains unfinished commits, but is not corrupt.
    let store = cluster.nodes[1].store.to_str().unwrap().to_owned();
    let (success, output, error) = run(&["debug", "check", &store]);
    assert!(success && output.contains("in 3 shards"), "{output}{error}");
    let sql = free_port();
    let mut command = process::cairn(&["debug", "open", "--sql-addr", &format!("127.0.0.1:{sql}"), &store]);
    let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let output: String = lines.map(Result::unwrap).take(4).collect();
    let counts_result = async {
        let debug_client = connect(sql).await?;
        let counts =
            "SELECT count(*), (SELECT count(DISTINCT shard_id) FROM cairn_internal.ranges) FROM accounts";
        debug_client.query_one(counts, &[]).await.map(|row| (row.get::<_, i64>(0), row.get::<_, i64>(1)))
    };
    let counts_result = counts_result.await;
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(output.contains("may be present in some shards only"), "{output}");
    assert_eq!(counts_result.unwrap(), (30, 3));

    cluster.nodes[1].relaunch(&[]);
    cluster.nodes[1].wait_until_serving();
    workload.wait_for_progress().await;
    // Kill the catalog's leaseholder.
    cluster.nodes[0].kill();
    workload.stop_and_check(&cluster.nodes[1]).await;
}

/// Each of two sessions holds a lock and requests the other's. The locks are on rows whose
/// leaseholder is the session's own node, or at the catalog's leaseholder.
#[tokio::test(flavor = "multi_thread")]
async fn distributed_deadlock_is_broken_within_200_ms() {
    let root = tempfile::tempdir().unwrap();
    let cluster = start_cluster(root.path(), &["z=a", "z=b", "z=c"]);
    create_bank(&cluster.nodes[0]).await;
    let clients = [cluster.nodes[1].connect().await, cluster.nodes[2].connect().await];
    let row = "SELECT FROM accounts WHERE id = 15 FOR UPDATE";
    let others = [
        "SELECT FROM accounts WHERE id = 25 FOR UPDATE",
        "SELECT pg_advisory_xact_lock(7)",
        "LOCK TABLE transfers",
    ];
    for other in others {
        let mut fastest = Duration::MAX;
        // Each session in turn completes the cycle, after the other has waited for a while.
        for last in 0..2 {
            let (first, second) = (&clients[1 - last], &clients[last]);
            first.batch_execute(&format!("BEGIN; {row}")).await.unwrap();
            second.batch_execute(&format!("BEGIN; {other}")).await.unwrap();
            let request_lock = async |client: &Client, sql: &str, after: Duration| {
                tokio::time::sleep(after).await;
                let started_at = Instant::now();
                let state = sqlstate(client, sql).await;
                let took = started_at.elapsed();
                client.batch_execute("ROLLBACK").await.unwrap();
                (state, took)
            };
            let ((one, _), (another, took)) = tokio::join!(
                request_lock(first, other, Duration::ZERO),
                request_lock(second, row, Duration::from_millis(400))
            );
            // Neither session writes, so 40001 means that an election dropped the locks. There was
            // no cycle, and the other round has to provide the measurement.
            if one == "40001" || another == "40001" {
                continue;
            }
            assert_eq!(one + &another, "40P01", "{other}");
            println!("{other}: {took:?}");
            fastest = fastest.min(took);
        }
        // Use the faster round, because the machine may be busy. A simulation in `cairn-txn` checks
        // the bound for both orders.
        assert!(fastest <= Duration::from_millis(200), "{other}: {fastest:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn voters_move_in_all_shards_as_nodes_join_die_and_leave() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(root.path(), &["z=a", "z=b", "z=b"]);
    create_bank(&cluster.nodes[0]).await;
    let workload = BankWorkload::start(&[&cluster.nodes[0]]).await;

    add_node(&mut cluster, root.path(), "z=c");
    let new = cluster.nodes[3].connect().await;
    assert_eq!(query_i64(&new, "SELECT count(*) FROM accounts").await, 30);
    // In each shard, only one of the two nodes in the same locality remains a voter.
    cluster.wait_for_status(|rows| [0, 3].iter().all(|index| rows[*index].replica == "voter"));
    let table = cluster.nodes[0].run_command(&["node", "status"]).unwrap();
    assert!(table.trim_end().ends_with("z=c"), "{table}");
    workload.wait_for_progress().await;

    cluster.nodes[1].kill();
    cluster.wait_for_status(|rows| roles(rows) == ["voter", "-", "voter", "voter"]);
    workload.wait_for_progress().await;

    for (range, ..) in &ranges(&new, "accounts").await[1..] {
        new.batch_execute(&format!("ALTER RANGE {range} RELOCATE LEASE TO 3")).await.unwrap();
    }
    add_node(&mut cluster, root.path(), "z=b");
    let (success, output, error) =
        run(&["node", "decommission", "--host", &cluster.nodes[0].rpc_address(), "3"]);
    assert!(success && output.contains("node 3: decommissioned"), "{output}{error}");
    assert!(cluster.nodes[2].wait_for_exit());
    cluster.wait_for_status(|rows| roles(rows) == ["voter", "-", "-", "voter", "voter"]);
    workload.stop_and_check(&cluster.nodes[4]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn five_nodes_share_the_shards_and_each_serves_all_rows() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = start_cluster(root.path(), &["z=a"; 3]);
    let client = create_bank(&cluster.nodes[0]).await;
    let workload = BankWorkload::start(&[&cluster.nodes[0]]).await;
    for _ in 0..2 {
        add_node(&mut cluster, root.path(), "z=a");
    }
    // Waits until the replica sets of the two shards other than the catalog's satisfy a condition.
    let wait_for_replicas = async |expected: fn(&[String]) -> bool| {
        let started_at = Instant::now();
        loop {
            let rows = client.query("SHOW RANGES FROM TABLE accounts", &[]).await.unwrap();
            let replica_sets: Vec<String> = rows[1..].iter().map(|row| row.get("replicas")).collect();
            if replica_sets.iter().all(|nodes| nodes.split(',').count() == 3) && expected(&replica_sets) {
                return;
            }
            assert!(started_at.elapsed() < Duration::from_secs(40), "{replica_sets:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    wait_for_replicas(|replica_sets| "12345".chars().all(|node| replica_sets.concat().contains(node))).await;
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        let client = node.connect().await;
        assert_eq!(query_i64(&client, "SELECT count(*) FROM accounts").await, 30);
        let historical = "SELECT sum(balance) FROM accounts AS OF SYSTEM TIME '-10ms'";
        assert_eq!(query_i64(&client, historical).await, 3_000);
        clients.push(client);
    }
    // All nodes must agree on the leaseholders, whether or not they have a replica. The
    // leaseholders may have changed, because a stalled node loses its lease.
    let started_at = Instant::now();
    loop {
        let mut known = Vec::new();
        for client in &clients {
            known.push(leaseholders(client).await);
        }
        if known.iter().all(|holders| *holders == known[0] && !holders.contains(&0)) {
            break;
        }
        assert!(started_at.elapsed() < Duration::from_secs(20), "{known:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // A node learns of its replica's removal later than the others do.
    let (shards, started_at) = ("SELECT count(DISTINCT shard_id) FROM cairn_internal.ranges", Instant::now());
    loop {
        let mut lacking = 0;
        for client in &clients {
            lacking += usize::from(query_i64(client, shards).await < 3);
        }
        if lacking >= 3 {
            break;
        }
        assert!(started_at.elapsed() < Duration::from_secs(20), "only {lacking} nodes lack a shard");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    cluster.nodes[1].kill();
    workload.wait_for_progress().await;
    wait_for_replicas(|replica_sets| !replica_sets.concat().contains('2')).await;
    workload.stop_and_check(&cluster.nodes[4]).await;
}
