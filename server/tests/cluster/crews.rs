//! Ranges that different nodes lead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;
use tokio_postgres::Client;

use crate::process::{self, Cluster, Node, Row, connect, free_port, run};

const ACCOUNTS: i32 = 30;

/// Accounts 0 to 9 go with the catalog, at node 1; nodes 2 and 3 lead ten each.
async fn open_bank(node: &Node) -> Client {
    let client = node.connect().await;
    for sql in [
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int NOT NULL)",
        "CREATE INDEX by_balance ON accounts (balance)",
        "INSERT INTO accounts SELECT g, 100 FROM generate_series(0, 29) g",
        "ALTER TABLE accounts SPLIT AT VALUES (10), (20) APART",
        "CREATE TABLE transfers (id int PRIMARY KEY, account int REFERENCES accounts)",
    ] {
        client.batch_execute(sql).await.unwrap();
    }
    // An election may take one away while the next is given.
    let begun = Instant::now();
    while holders(&client).await != [1, 2, 3] {
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", ranges(&client, "accounts").await);
        for ((range, ..), node) in ranges(&client, "accounts").await.into_iter().zip(1..) {
            client.batch_execute(&format!("ALTER RANGE {range} RELOCATE LEASE TO {node}")).await.unwrap();
        }
    }
    client
}

/// A table's ranges, with their crews and leaseholders.
async fn ranges(client: &Client, table: &str) -> Vec<(i64, i64, i64)> {
    let rows = client.query(&format!("SHOW RANGES FROM TABLE {table}"), &[]).await.unwrap();
    let holder = |row: &tokio_postgres::Row| row.get::<_, Option<i64>>("lease_holder").unwrap_or(0);
    rows.iter().map(|row| (row.get("range_id"), row.get("crew"), holder(row))).collect()
}

async fn holders(client: &Client) -> Vec<i64> {
    ranges(client, "accounts").await.into_iter().map(|(.., holder)| holder).collect()
}

/// The SQLSTATE that a statement fails with; empty: it does not.
async fn state(client: &Client, sql: &str) -> String {
    let Err(error) = client.batch_execute(sql).await else { return String::new() };
    error.code().unwrap_or_else(|| panic!("{sql}: {error}")).code().to_owned()
}

async fn number(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.unwrap_or_else(|error| panic!("{sql}: {error:?}")).get(0)
}

/// Starts nodes one after the other, so that they are numbered in that order.
fn cluster_of(root: &std::path::Path, localities: &[&'static str]) -> Cluster {
    let mut cluster = Cluster { nodes: Vec::new() };
    for locality in localities {
        join(&mut cluster, root, locality);
    }
    cluster.until(|rows| rows.iter().filter(|row| row.replica == "voter").count() == 3);
    cluster
}

fn join(cluster: &mut Cluster, root: &std::path::Path, locality: &'static str) {
    let others: Vec<u16> = cluster.nodes.iter().map(|node| node.rpc).collect();
    let node = Node::launch_in(&root.join(format!("n{}", others.len())), locality, &others);
    node.serves();
    cluster.nodes.push(node);
}

fn roles(rows: &[Row]) -> Vec<&str> {
    rows.iter().map(|row| &*row.replica).collect()
}

/// Clients that move money between crews, and look at the sum.
struct Tellers {
    is_over: Arc<AtomicBool>,
    done: Arc<AtomicI32>,
    /// Each gives the transfers that were acknowledged, and those that were refused.
    tasks: Vec<JoinHandle<[Vec<i32>; 2]>>,
}

impl Tellers {
    async fn begin(nodes: &[&Node]) -> Tellers {
        let mut tellers = Tellers { is_over: Arc::default(), done: Arc::default(), tasks: Vec::new() };
        for (node, teller) in nodes.iter().zip(0..) {
            let (is_over, done) = (Arc::clone(&tellers.is_over), Arc::clone(&tellers.done));
            tellers.tasks.push(tokio::spawn(work(node.connect().await, teller, is_over, done)));
        }
        tellers.go_on().await;
        tellers
    }

    /// Waits for some more transfers.
    async fn go_on(&self) {
        let (wanted, begun) = (self.done.load(Ordering::SeqCst) + 20, Instant::now());
        while self.done.load(Ordering::SeqCst) < wanted {
            assert!(begun.elapsed() < Duration::from_secs(20), "the bank stands still");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// All money is there, and the transfers are as they were answered.
    async fn end(self, node: &Node) {
        self.go_on().await;
        self.is_over.store(true, Ordering::SeqCst);
        let mut answered = Vec::new();
        for task in self.tasks {
            answered.push(task.await.unwrap());
        }
        let client = node.connect().await;
        assert_eq!(number(&client, "SELECT sum(balance) FROM accounts").await, 3_000);
        let rows = client.query("SELECT id FROM transfers", &[]).await.unwrap();
        let there: Vec<i32> = rows.iter().map(|row| row.get(0)).collect();
        for [acknowledged, refused] in answered {
            assert_eq!(acknowledged.iter().find(|id| !there.contains(id)), None, "it is lost");
            assert_eq!(refused.iter().find(|id| there.contains(id)), None, "it was refused");
        }
    }
}

async fn work(client: Client, teller: i32, is_over: Arc<AtomicBool>, done: Arc<AtomicI32>) -> [Vec<i32>; 2] {
    let (mut acknowledged, mut refused) = (Vec::new(), Vec::new());
    let mut id = teller * 1_000_000;
    while !is_over.load(Ordering::SeqCst) {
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
            Err(Some("40001" | "40P01")) => refused.push(id),
            // Its node has died.
            Err(None) => break,
            Err(Some(other)) => panic!("transfer {id} fails with {other}"),
        }
        if let Ok(row) = client.query_one("SELECT sum(balance) FROM accounts", &[]).await {
            assert_eq!(row.get::<_, i64>(0), 3_000);
        }
    }
    [acknowledged, refused]
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_go_where_they_are_told_and_leave_nodes_that_end() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = cluster_of(root.path(), &["z=a", "z=b", "z=c"]);
    let client = open_bank(&cluster.nodes[1]).await;
    cluster.until(|rows| rows.iter().all(|row| row.lease == "1" && row.replica == "voter"));
    let accounts = ranges(&client, "accounts").await;
    assert!(accounts.iter().all(|(range, crew, _)| range == crew), "{accounts:?}");
    assert_eq!(number(&client, "SELECT count(DISTINCT crew) FROM cairn_internal.ranges").await, 3);
    let (_, crew, holder) = ranges(&client, "transfers").await[0];
    assert_eq!((crew, holder), (1, 1), "a later table goes with the catalog");
    client.batch_execute("ALTER TABLE accounts SPLIT AT VALUES (20) APART").await.unwrap();
    assert_eq!(ranges(&client, "accounts").await, accounts, "it is so already");

    let relocate = |at: usize, node: i64| format!("ALTER RANGE {} RELOCATE LEASE TO {node}", accounts[at].0);
    assert_eq!(state(&client, &relocate(1, 4)).await, "55000");
    client.batch_execute("CREATE ROLE ann; SET ROLE ann").await.unwrap();
    assert_eq!(state(&client, "ALTER TABLE accounts SPLIT AT VALUES (5) APART").await, "42501");
    assert_eq!(state(&client, &relocate(1, 3)).await, "42501");
    client.batch_execute("RESET ROLE; ALTER TABLE accounts OWNER TO ann; SET ROLE ann").await.unwrap();
    assert_eq!(state(&client, &relocate(0, 3)).await, "42501", "the catalog is not hers");
    assert_eq!(state(&client, &relocate(1, 3)).await, "42501", "ownership is not enough");
    client.batch_execute("RESET ROLE; GRANT pg_manage_ranges TO ann; SET ROLE ann").await.unwrap();
    assert_eq!(state(&client, &relocate(1, 3)).await, "");
    client.batch_execute("RESET ROLE").await.unwrap();
    assert_eq!(holders(&client).await, [1, 3, 3]);

    // What goes over all of a table.
    client.batch_execute("BEGIN; SELECT FROM accounts WHERE id IN (5, 15, 25) FOR UPDATE").await.unwrap();
    let other = cluster.nodes[0].connect().await;
    let with_rows = "SELECT count(*) FROM pg_locks WHERE locktype = 'transactionid'";
    assert_eq!(number(&other, with_rows).await, 1);
    assert_eq!(
        number(&other, "SELECT count(*) FROM (SELECT FROM accounts FOR UPDATE SKIP LOCKED) s").await,
        27
    );
    for sql in
        ["COMMIT", "CREATE UNIQUE INDEX CONCURRENTLY ON accounts (balance, id)", "VACUUM ANALYZE accounts"]
    {
        client.batch_execute(sql).await.unwrap();
    }

    let host = cluster.nodes[1].rpc_address();
    let tellers = Tellers::begin(&[&cluster.nodes[1]]).await;
    let (success, said, error) = run(&["node", "drain", "--host", &host, "3"]);
    assert!(success && said.contains("is drained"), "{said}{error}");
    tellers.go_on().await;
    assert!(!holders(&client).await.contains(&3));
    assert_eq!(state(&client, &relocate(1, 3)).await, "55000", "it would give the lease away again");
    for at in 0..3 {
        assert_eq!(state(&client, &relocate(at, 1)).await, "");
    }
    let handed = |node: &Node| node.log().matches("the lease is handed over").count();
    let before = handed(&cluster.nodes[0]);
    drop(other);
    cluster.nodes[0].stop();
    assert_eq!(handed(&cluster.nodes[0]) - before, 3);
    tellers.end(&cluster.nodes[1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_whose_client_pauses_outlives_the_leases_of_its_own_node() {
    let root = tempfile::tempdir().unwrap();
    let cluster = cluster_of(root.path(), &["z=a", "z=b", "z=c"]);
    let client = open_bank(&cluster.nodes[1]).await;
    let (catalog, ..) = ranges(&client, "accounts").await[0];
    let own = cluster.nodes[0].connect().await;
    for sql in [
        "BEGIN; SELECT pg_advisory_xact_lock(1)",
        "UPDATE accounts SET balance = balance + 7 WHERE id IN (5, 15)",
        "INSERT INTO transfers SELECT g, 5 FROM generate_series(1, 20000) g",
    ] {
        own.batch_execute(sql).await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    // Where the machine stands still a new leaseholder may not wait long enough to hear of it.
    let has_stood = || {
        let signs = ["supported no more", "has not told of its transactions in time", "has fallen silent"];
        cluster.nodes.iter().any(|node| signs.iter().any(|sign| node.log().contains(sign)))
    };
    for node in [2, 3] {
        client.batch_execute(&format!("ALTER RANGE {catalog} RELOCATE LEASE TO {node}")).await.unwrap();
        let is_free = number(&client, "SELECT pg_try_advisory_xact_lock(1)::int::int8").await == 1;
        let locked = state(&client, "SELECT FROM accounts WHERE id = 5 FOR UPDATE NOWAIT").await;
        assert!(!is_free && locked == "55P03" || has_stood(), "{is_free} {locked}");
        // Its gateway has to hear that this leaseholder has taken it up.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    match own.batch_execute("UPDATE accounts SET balance = balance - 14 WHERE id = 6; COMMIT").await {
        Ok(()) => assert_eq!(number(&client, "SELECT count(*) FROM transfers").await, 20_000),
        Err(error) => assert!(has_stood(), "{error:?}"),
    }
    assert_eq!(number(&client, "SELECT sum(balance) FROM accounts").await, 3_000);
}

/// It would end with the lease, as its client never pauses. One of another node outlives that, and is not waited for.
#[tokio::test(flavor = "multi_thread")]
async fn a_lease_goes_for_balance_only_when_a_busy_transaction_of_its_own_node_is_through() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster { nodes: Vec::new() };
    for number in 0..3 {
        let others: Vec<u16> = cluster.nodes.iter().map(|node| node.rpc).collect();
        let store = root.path().join(format!("n{number}"));
        cluster.nodes.push(Node::launch_with_options(&store, free_port(), free_port(), &others, &[]));
        cluster.nodes[number].serves();
    }
    cluster.until(|rows| roles(rows) == ["voter"; 3]);
    let client = open_bank(&cluster.nodes[1]).await;
    let (crew, ..) = ranges(&client, "accounts").await[1];
    client.batch_execute(&format!("ALTER RANGE {crew} RELOCATE LEASE TO 1")).await.unwrap();
    let (own, other) = (cluster.nodes[0].connect().await, cluster.nodes[2].connect().await);
    // Nor is what a session keeps beside its transactions.
    let keeps = cluster.nodes[0].connect().await;
    keeps.batch_execute("CREATE TEMP TABLE kept (a int); SELECT pg_advisory_lock(1)").await.unwrap();
    other.batch_execute("BEGIN; UPDATE accounts SET balance = 1 WHERE id = 16").await.unwrap();
    own.batch_execute("BEGIN; UPDATE accounts SET balance = 1 WHERE id = 15").await.unwrap();
    // Where the machine stands still for half a second leases go by election, and wait for nobody.
    let has_stood = || cluster.nodes.iter().any(|node| node.log().contains("supported no more"));
    // A lease rests for 20 s, and is looked at every third second.
    assert!(state(&own, "SELECT pg_sleep(26)").await.is_empty() || has_stood());
    assert!(state(&own, "COMMIT").await.is_empty() || has_stood());
    let begun = Instant::now();
    while holders(&client).await != [1, 2, 3] && !has_stood() {
        assert!(begun.elapsed() < Duration::from_secs(20), "{:?}", ranges(&client, "accounts").await);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(state(&other, "COMMIT").await.is_empty() || has_stood());
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_that_are_there_already_are_led_apart() {
    let root = tempfile::tempdir().unwrap();
    let cluster = cluster_of(root.path(), &["z=a", "z=b", "z=c"]);
    let client = cluster.nodes[2].connect().await;
    for sql in [
        "CREATE TABLE t AS SELECT generate_series(0, 39) AS id; ALTER TABLE t ADD PRIMARY KEY (id)",
        "ALTER TABLE t SPLIT AT VALUES (10), (20), (30)",
        "ALTER TABLE t SPLIT AT VALUES (10), (20) APART",
    ] {
        client.batch_execute(sql).await.unwrap();
    }
    let is_apart = ranges(&client, "t").await.into_iter().map(|(range, crew, _)| range == crew && crew != 1);
    assert_eq!(is_apart.collect::<Vec<_>>(), [false, true, true, false]);
    for (sql, expected) in [
        ("ALTER TABLE t SPLIT AT VALUES (30) APART", vec![false, true, true, true]),
        ("ALTER TABLE t MERGE AT VALUES (20)", vec![false, true, true]),
        ("ALTER TABLE t MERGE AT VALUES (10)", vec![false, true]),
    ] {
        client.batch_execute(sql).await.unwrap();
        // The leaseholder may be ahead of this node.
        let begun = Instant::now();
        loop {
            let is_apart: Vec<bool> =
                ranges(&client, "t").await.into_iter().map(|(_, crew, _)| crew != 1).collect();
            if is_apart == expected {
                break;
            }
            assert!(begun.elapsed() < Duration::from_secs(20), "{sql}: {is_apart:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    assert_eq!(number(&client, "SELECT sum(id) FROM t").await, 780);
    client.batch_execute("TRUNCATE t; INSERT INTO t VALUES (15)").await.unwrap();
    assert_eq!(number(&client, "SELECT sum(id) FROM t").await, 15);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bank_over_three_crews_loses_nothing_when_nodes_are_killed() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = cluster_of(root.path(), &["z=a", "z=b", "z=c"]);
    open_bank(&cluster.nodes[0]).await;
    let tellers = Tellers::begin(&cluster.nodes.iter().collect::<Vec<_>>()).await;
    cluster.nodes[1].kill();
    tellers.go_on().await;

    // What it leaves is in the midst of commits, and not damaged.
    let store = cluster.nodes[1].store.to_str().unwrap().to_owned();
    let (success, said, error) = run(&["debug", "check", &store]);
    assert!(success && said.contains("in 3 crews"), "{said}{error}");
    let sql = free_port();
    let mut command = process::cairn(&["debug", "open", "--sql-addr", &format!("127.0.0.1:{sql}"), &store]);
    let mut child = command.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let lines = std::io::BufRead::lines(std::io::BufReader::new(child.stdout.take().unwrap()));
    let said: String = lines.map(Result::unwrap).take(4).collect();
    let looked = async {
        let looking = connect(sql).await?;
        let counts =
            "SELECT count(*), (SELECT count(DISTINCT crew) FROM cairn_internal.ranges) FROM accounts";
        looking.query_one(counts, &[]).await.map(|row| (row.get::<_, i64>(0), row.get::<_, i64>(1)))
    };
    let looked = looked.await;
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(said.contains("some ranges may have their part"), "{said}");
    assert_eq!(looked.unwrap(), (30, 3));

    cluster.nodes[1].relaunch(&[]);
    cluster.nodes[1].serves();
    tellers.go_on().await;
    // The one with the catalog.
    cluster.nodes[0].kill();
    tellers.end(&cluster.nodes[1]).await;
}

/// Each of two sessions has a row that its own node leads, or a lock of the catalog's node, and wants what the other one has.
#[tokio::test(flavor = "multi_thread")]
async fn a_deadlock_between_nodes_is_broken_within_a_fifth_of_a_second() {
    let root = tempfile::tempdir().unwrap();
    let cluster = cluster_of(root.path(), &["z=a", "z=b", "z=c"]);
    open_bank(&cluster.nodes[0]).await;
    let clients = [cluster.nodes[1].connect().await, cluster.nodes[2].connect().await];
    let row = "SELECT FROM accounts WHERE id = 15 FOR UPDATE";
    let others = [
        "SELECT FROM accounts WHERE id = 25 FOR UPDATE",
        "SELECT pg_advisory_xact_lock(7)",
        "LOCK TABLE transfers",
    ];
    for other in others {
        let mut fastest = Duration::MAX;
        // Either closes the circle, when the other one has waited for a while.
        for closes in 0..2 {
            let (first, second) = (&clients[1 - closes], &clients[closes]);
            first.batch_execute(&format!("BEGIN; {row}")).await.unwrap();
            second.batch_execute(&format!("BEGIN; {other}")).await.unwrap();
            let wants = async |client: &Client, sql: &str, after: Duration| {
                tokio::time::sleep(after).await;
                let begun = Instant::now();
                let state = state(client, sql).await;
                let took = begun.elapsed();
                client.batch_execute("ROLLBACK").await.unwrap();
                (state, took)
            };
            let ((one, _), (another, took)) = tokio::join!(
                wants(first, other, Duration::ZERO),
                wants(second, row, Duration::from_millis(400))
            );
            // Nobody writes, so that says that an election has taken the locks: there was no circle, and the other round has to tell.
            if one == "40001" || another == "40001" {
                continue;
            }
            assert_eq!(one + &another, "40P01", "{other}");
            println!("{other}: {took:?}");
            fastest = fastest.min(took);
        }
        // Of a machine that has other things to do. That it holds for both is simulated, in cairn-txn.
        assert!(fastest <= Duration::from_millis(200), "{other}: {fastest:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn votes_move_in_all_crews_when_nodes_come_die_and_leave() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = cluster_of(root.path(), &["z=a", "z=b", "z=b"]);
    open_bank(&cluster.nodes[0]).await;
    let tellers = Tellers::begin(&[&cluster.nodes[0]]).await;

    join(&mut cluster, root.path(), "z=c");
    let new = cluster.nodes[3].connect().await;
    assert_eq!(number(&new, "SELECT count(*) FROM accounts").await, 30);
    // The two that are close to one another share a vote in each crew.
    cluster.until(|rows| [0, 3].iter().all(|at| rows[*at].replica == "voter"));
    let table = cluster.nodes[0].ask(&["node", "status"]).unwrap();
    assert!(table.trim_end().ends_with("z=c"), "{table}");
    tellers.go_on().await;

    cluster.nodes[1].kill();
    cluster.until(|rows| roles(rows) == ["voter", "-", "voter", "voter"]);
    tellers.go_on().await;

    for (range, ..) in &ranges(&new, "accounts").await[1..] {
        new.batch_execute(&format!("ALTER RANGE {range} RELOCATE LEASE TO 3")).await.unwrap();
    }
    join(&mut cluster, root.path(), "z=b");
    let (success, said, error) =
        run(&["node", "decommission", "--host", &cluster.nodes[0].rpc_address(), "3"]);
    assert!(success && said.contains("node 3: decommissioned"), "{said}{error}");
    assert!(cluster.nodes[2].ends());
    cluster.until(|rows| roles(rows) == ["voter", "-", "-", "voter", "voter"]);
    tellers.end(&cluster.nodes[4]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn five_nodes_share_the_crews_and_each_serves_all_rows() {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = cluster_of(root.path(), &["z=a"; 3]);
    let client = open_bank(&cluster.nodes[0]).await;
    let tellers = Tellers::begin(&[&cluster.nodes[0]]).await;
    for _ in 0..2 {
        join(&mut cluster, root.path(), "z=a");
    }
    // The nodes of the two crews that are not the catalog's.
    let seated = async |wanted: fn(&[String]) -> bool| {
        let begun = Instant::now();
        loop {
            let rows = client.query("SHOW RANGES FROM TABLE accounts", &[]).await.unwrap();
            let seats: Vec<String> = rows[1..].iter().map(|row| row.get("replicas")).collect();
            if seats.iter().all(|nodes| nodes.split(',').count() == 3) && wanted(&seats) {
                return;
            }
            assert!(begun.elapsed() < Duration::from_secs(40), "{seats:?}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    seated(|seats| "12345".chars().all(|node| seats.concat().contains(node))).await;
    let mut clients = Vec::new();
    for node in &cluster.nodes {
        let client = node.connect().await;
        assert_eq!(number(&client, "SELECT count(*) FROM accounts").await, 30);
        let past = "SELECT sum(balance) FROM accounts AS OF SYSTEM TIME '-10ms'";
        assert_eq!(number(&client, past).await, 3_000);
        clients.push(client);
    }
    // All know who leads, with a replica or without. That need not be who did: a node that stands still loses its lease.
    let begun = Instant::now();
    loop {
        let mut known = Vec::new();
        for client in &clients {
            known.push(holders(client).await);
        }
        if known.iter().all(|holders| *holders == known[0] && !holders.contains(&0)) {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(20), "{known:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // A node learns after the others that it has lost its seat.
    let (crews, begun) = ("SELECT count(DISTINCT crew) FROM cairn_internal.ranges", Instant::now());
    loop {
        let mut lacking = 0;
        for client in &clients {
            lacking += usize::from(number(client, crews).await < 3);
        }
        if lacking >= 3 {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(20), "only {lacking} nodes lack a crew");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    cluster.nodes[1].kill();
    tellers.go_on().await;
    seated(|seats| !seats.concat().contains('2')).await;
    tellers.end(&cluster.nodes[4]).await;
}
