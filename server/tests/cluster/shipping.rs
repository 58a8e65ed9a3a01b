//! What work from another node needs from its process: interrupts, the memory budget, admission
//! control and the early delivery of notices.

use std::future::poll_fn;
use std::time::Duration;

use tokio_postgres::error::SqlState;
use tokio_postgres::{AsyncMessage, Client, NoTls};

use crate::monitoring::{self, metric, wait_until};
use crate::process::{Node, free_port};

async fn explain(client: &Client, sql: &str) -> String {
    let rows = client.query(&format!("EXPLAIN ANALYZE {sql}"), &[]).await.unwrap();
    rows.iter().map(|row| row.get::<_, String>(0)).collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn a_worker_forwards_notices_and_obeys_timeouts_and_the_memory_budget() {
    let root = tempfile::tempdir().unwrap();
    let start = |name: &str, join: &[u16], options: &'static [&'static str]| {
        let node =
            Node::launch_with_options(&root.path().join(name), free_port(), free_port(), join, options);
        node.wait_until_serving();
        node
    };
    let leaseholder = start("a", &[], &["--lease-rebalancing=off", "--max-sql-memory=64MiB"]);
    let gateway = start("b", &[leaseholder.rpc_port], &["--lease-rebalancing=off"]);
    let address = format!("host=127.0.0.1 port={} user=postgres", gateway.sql_port);
    let (client, mut connection) = tokio_postgres::connect(&address, NoTls).await.unwrap();
    let (sender, mut notices) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Some(Ok(AsyncMessage::Notice(notice))) = poll_fn(|cx| connection.poll_message(cx)).await {
            sender.send(notice.message().to_owned()).unwrap();
        }
    });
    let other = leaseholder.connect().await;
    let schema = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0);
        CREATE FUNCTION run(spins bool, size int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
            RAISE NOTICE 'before'; UPDATE t SET v = v + 1; RAISE NOTICE 'after';
            WHILE spins LOOP END LOOP; RETURN length(repeat('x', size)); END $$";
    client.batch_execute(schema).await.unwrap();

    other.batch_execute("BEGIN; SELECT FROM t FOR UPDATE").await.unwrap();
    let (plan, ()) = tokio::join!(explain(&client, "SELECT run(false, 1)"), async {
        let first = tokio::time::timeout(Duration::from_secs(20), notices.recv()).await;
        assert_eq!(first.unwrap().unwrap(), "before");
        other.batch_execute("COMMIT").await.unwrap();
    });
    assert!(plan.contains("(leaseholder)"), "{plan}");
    assert_eq!(notices.recv().await.unwrap(), "after");

    client.batch_execute("SET statement_timeout = 200").await.unwrap();
    let error = client.batch_execute("SELECT run(true, 1)").await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
    other.batch_execute("SELECT FROM t FOR UPDATE NOWAIT").await.unwrap();

    // Only the gateway has enough memory.
    let plan = explain(&gateway.connect().await, "SELECT run(false, 70000000)").await;
    assert!(plan.contains("Not Shipped: failed at the leaseholder"), "{plan}");
    assert_eq!(other.query_one("SELECT v FROM t", &[]).await.unwrap().get::<_, i32>(0), 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn fragments_obey_the_memory_budget() {
    let root = tempfile::tempdir().unwrap();
    let start = |name: &str, join: &[u16]| {
        let options = &["--lease-rebalancing=off", "--max-sql-memory=64MiB"];
        let node =
            Node::launch_with_options(&root.path().join(name), free_port(), free_port(), join, options);
        node.wait_until_serving();
        node
    };
    let leaseholder = start("a", &[]);
    let gateway = start("b", &[leaseholder.rpc_port]);
    let client = gateway.connect().await;
    let schema = "SET cairn.statement_shipping = off;
        CREATE TABLE t (id int PRIMARY KEY, size int) WITH (distribution_column = id);
        INSERT INTO t SELECT generate_series(1, 3000), 1; ANALYZE t";
    client.batch_execute(schema).await.unwrap();
    let query = "SELECT max(length(repeat('x', a.size))) FROM t a JOIN t b USING (id)";
    let plan = explain(&client, query).await;
    assert!(plan.contains("fragments="), "{plan}");

    // Without a budget, the leaseholder would return a number, for which the gateway has room.
    client.batch_execute("UPDATE t SET size = 70000000 WHERE id = 7").await.unwrap();
    let error = client.batch_execute(query).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::OUT_OF_MEMORY));
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long"]
async fn workers_take_part_in_admission_control() {
    let root = tempfile::tempdir().unwrap();
    let (leaseholder, http) = monitoring::start(&root.path().join("a"), &[], &[]);
    let (gateway, _) = monitoring::start(&root.path().join("b"), &[leaseholder.rpc_port], &[]);
    gateway.connect().await.batch_execute("CREATE TABLE t (id int PRIMARY KEY)").await.unwrap();
    let mut clients = Vec::new();
    for _ in 0..(12 * std::thread::available_parallelism().unwrap().get()).min(90) {
        let client = gateway.connect().await;
        client.batch_execute("SET cairn.statement_shipping = force").await.unwrap();
        clients.push(client);
    }
    for client in clients {
        tokio::spawn(async move { while client.batch_execute(&"TABLE t;".repeat(100)).await.is_ok() {} });
    }
    // The leaseholder has no clients, so only its workers can report a delay. Whether the reports
    // add up to an overload depends on the share of the CPUs that other processes leave it.
    let reported = || metric(http, "cairn_scheduling_delay_seconds_total");
    wait_until("a worker's report", async || reported() > Some(0.0)).await;
}
