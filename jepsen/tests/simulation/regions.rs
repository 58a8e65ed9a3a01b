//! Tablespaces on nine nodes in three regions that are 70 ms apart. Node `n` is in region `n % 3`.
//! `CAIRN_SEED` selects another seed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_kv::sim::Link;
use parking_lot::Mutex;

const ROUND_TRIP_MS: u64 = 70;

const SCHEMA: &str = "CREATE TABLESPACE home WITH (regions = '1')
    CREATE TABLESPACE away WITH (regions = '0')
    CREATE TABLESPACE world WITH (regions = '1,2,0', survive = 'region')
    CREATE TABLE plans (id int PRIMARY KEY, price int); INSERT INTO plans VALUES (1, 20)
    CREATE TABLE users (region text DEFAULT cairn_region(), id int, plan int REFERENCES plans, n int DEFAULT 0, PRIMARY KEY (region, id)) PARTITION BY LIST (region)
    CREATE TABLE users_0 PARTITION OF users FOR VALUES IN ('0') TABLESPACE away
    CREATE TABLE users_1 PARTITION OF users FOR VALUES IN ('1') TABLESPACE home
    CREATE TABLE notes (id int PRIMARY KEY, position serial) TABLESPACE home
    CREATE TABLE payments (id int PRIMARY KEY) TABLESPACE world";

/// Transactions in region 1, with their trips to other regions. `#` stands for a new number.
const TRANSACTIONS: &[(&str, u64)] = &[
    ("SELECT 1", 0),
    ("SELECT price FROM plans WHERE id = 1", 0),
    ("INSERT INTO notes VALUES (#)", 0),
    ("INSERT INTO users (id, plan) VALUES (#, 1)", 0),
    ("INSERT INTO users VALUES ('1', -#, 1)", 0),
    ("SELECT n FROM users WHERE region = cairn_region() AND id = #", 0),
    ("SELECT sum(price) FROM users JOIN plans p ON p.id = plan WHERE region = '1'", 0),
    (
        "BEGIN; SELECT * FROM plans; UPDATE users SET n = n + 1 WHERE region = '1' AND id = #; DELETE FROM notes WHERE id = #; COMMIT",
        0,
    ),
    ("DELETE FROM users WHERE region = '1' AND id = #", 0),
    ("INSERT INTO payments VALUES (#)", 1),
    ("SELECT * FROM payments WHERE id = #", 0),
    ("BEGIN; DELETE FROM payments WHERE id = #; INSERT INTO payments VALUES (-#); COMMIT", 1),
];

/// A client that inserts consecutive ids into a table, and must see no error.
#[derive(Default)]
struct Writer {
    /// The time of each acknowledgement.
    commits: Mutex<Vec<u64>>,
    errors: Mutex<Vec<String>>,
    is_stopping: AtomicBool,
}

impl Writer {
    fn start(cluster: &Arc<ScaleCluster>, node: usize, table: &'static str) -> Arc<Writer> {
        let writer = Arc::new(Writer::default());
        let (own, world, mut session) = (Arc::clone(&writer), Arc::clone(cluster), cluster.connect(node));
        cluster.spawn(node, async move {
            let mut id = node * 100_000;
            while !own.is_stopping.load(Ordering::Relaxed) {
                id += 1;
                match session.query(&format!("INSERT INTO {table} VALUES ({id})")).await {
                    Ok(_) => own.commits.lock().push(world.now_ms()),
                    Err(error) => own.errors.lock().push(error.to_string()),
                }
                world.sleep(50).await;
            }
        });
        writer
    }

    /// Returns the number of commits, and the longest time between two.
    async fn stop(&self, cluster: &ScaleCluster) -> (usize, u64) {
        let stopped_at = cluster.now_ms();
        self.is_stopping.store(true, Ordering::Relaxed);
        cluster.sleep(1_000).await;
        assert_eq!(*self.errors.lock(), Vec::<String>::new());
        let times = [&self.commits.lock()[..], &[stopped_at]].concat();
        (
            times.len() - 1,
            times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().expect("it has committed"),
        )
    }
}

fn with_regions(scenario: impl AsyncFnOnce(&Arc<ScaleCluster>) + Send) {
    let seed = std::env::var("CAIRN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let topology = Topology { regions: 3, round_trip_ms: ROUND_TRIP_MS, ..Topology::local(9) };
    ScaleCluster::run(seed, topology, async move |cluster| {
        cluster.start_spare_nodes().await;
        for statement in SCHEMA.lines() {
            cluster.sql(0, statement).await;
        }
        wait_for_placement(cluster, 0).await;
        scenario(cluster).await;
    });
}

async fn problems(cluster: &ScaleCluster, node: usize) -> Vec<String> {
    cluster
        .sql(node, "SELECT tablespace, problem FROM cairn_internal.placement WHERE problem IS NOT NULL")
        .await
}

async fn wait_for_placement(cluster: &ScaleCluster, node: usize) {
    for _ in 0..60 {
        cluster.sleep(1_000).await;
        if problems(cluster, node).await.is_empty() {
            return;
        }
    }
    panic!("{:#?}", cluster.sql(node, "TABLE cairn_internal.placement").await);
}

/// Counts the stores of each region that have keys of the tablespace with this number.
fn replicas_by_region(cluster: &ScaleCluster, number: u8) -> [usize; 3] {
    let has_replica = |node: &usize| cluster.db(*node).store().ranges().find(&[0x20 + number]).is_some();
    [0, 1, 2].map(|region: usize| (region..9).step_by(3).filter(has_replica).count())
}

fn cut_off(cluster: &ScaleCluster, region: usize, cut: bool) {
    for from in 0..9_usize {
        for to in (0..9_usize).filter(|to| (to % 3 == region) != (from % 3 == region)) {
            let (from, to) = (cluster.id(from), cluster.id(to));
            cluster.network.set_link(from, to, Link { cut, ..cluster.network.link(from, to) });
        }
    }
}

/// Returns whether a login at `node` finds the role `ann`, and the milliseconds that this took.
async fn log_in(cluster: &ScaleCluster, node: usize) -> (bool, u64) {
    let start = cluster.now_ms();
    let credentials = cluster.layers(node).unwrap().sql.credentials("ann").await.unwrap();
    (!credentials.member_of.is_empty(), cluster.now_ms() - start)
}

#[test]
#[ignore = "long"]
fn logins_and_transactions_stay_in_their_region() {
    with_regions(async |cluster| {
        let mut wrong = Vec::new();
        for node in [1, 4, 7] {
            // The first rounds obtain the read lease.
            for round in 0..12 {
                for (text, trips) in TRANSACTIONS {
                    let start = cluster.now_ms();
                    cluster.sql(node, &text.replace('#', &(100 * node + round).to_string())).await;
                    let ms = cluster.now_ms() - start;
                    if round >= 9 && ms / ROUND_TRIP_MS != *trips {
                        wrong.push(format!("node {node}: {ms} ms: {text}"));
                    }
                }
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert_eq!(
            [1, 2, 3].map(|number| replicas_by_region(cluster, number)),
            [[0, 3, 0], [3, 0, 0], [1, 2, 2]]
        );
        cluster.sql(0, "UPDATE plans SET price = 30").await;
        assert_eq!(cluster.sql(7, "SELECT price FROM plans WHERE id = 1").await, ["30"]);
        for (change, exists) in [("CREATE ROLE ann", true), ("DROP ROLE ann", false)] {
            cluster.sql(0, change).await;
            assert_eq!(log_in(cluster, 4).await.0, exists);
            assert!(log_in(cluster, 4).await.1 < ROUND_TRIP_MS);
        }
    });
}

#[test]
#[ignore = "long"]
fn a_region_is_cut_off_and_another_is_destroyed() {
    with_regions(async |cluster| {
        cluster.sql(0, "CREATE ROLE ann LOGIN PASSWORD 'stolen'").await;
        let has_password = async |node: usize| {
            cluster.layers(node).unwrap().sql.credentials("ann").await.unwrap().has_password
        };
        let (outside, inside) = (Writer::start(cluster, 2, "payments"), Writer::start(cluster, 4, "notes"));
        cluster.sleep(3_000).await;
        cut_off(cluster, 1, true);
        cluster.sleep(5_000).await;
        assert!(log_in(cluster, 7).await.1 < ROUND_TRIP_MS);
        assert_eq!(problems(cluster, 2).await[0], "home|region \"1\" has 0 of 3 required live nodes");
        let (notes, pause_ms) = inside.stop(cluster).await;
        assert!(pause_ms < 1_000, "the region's own table paused for {pause_ms} ms");
        cluster.sql(2, "ALTER ROLE ann NOLOGIN PASSWORD NULL").await;
        for node in [0, 2, 3, 5, 6, 8] {
            assert!(!has_password(node).await, "node {node}");
        }
        cut_off(cluster, 1, false);
        wait_for_placement(cluster, 2).await;
        // The region learns of the change in the next round of its reconcilers.
        cluster.sleep(3_000).await;
        for node in [1, 4, 7] {
            assert!(!has_password(node).await, "node {node}");
        }
        assert_eq!(cluster.sql(2, "SELECT count(*) FROM notes").await, [notes.to_string()]);

        // Region 0 has the lease of the catalog, and now gets that of the table too.
        cluster.sql(2, "ALTER TABLESPACE world SET (regions = '0,2,1')").await;
        wait_for_placement(cluster, 2).await;
        for node in [0, 3, 6] {
            cluster.crash(node);
        }
        cluster.sleep(5_000).await;
        let (payments, pause_ms) = outside.stop(cluster).await;
        println!("longest pause: {pause_ms} ms");
        assert!(pause_ms < 2_000, "writes paused for {pause_ms} ms");
        assert_eq!(cluster.sql(1, "SELECT count(*) FROM payments").await, [payments.to_string()]);
        let error = cluster.connect(2).query("ALTER ROLE ann LOGIN CREATEDB").await.err();
        assert!(error.is_some(), "a change of privileges needs all shards");
        cluster.sql(2, "ALTER TABLESPACE world SET (regions = '2', survive = 'zone')").await;
        cluster.sleep(8_000).await;
        assert_eq!(problems(cluster, 2).await, ["away|region \"0\" has 0 of 3 required live nodes"]);
    });
}

#[test]
#[ignore = "long"]
fn a_tablespace_moves_under_load_and_only_into_its_regions() {
    with_regions(async |cluster| {
        let writers = [1, 2].map(|node| Writer::start(cluster, node, "notes"));
        for (options, replicas) in
            [("regions = '2'", [0, 0, 3]), ("regions = '0,1,2', survive = 'region'", [2, 2, 1])]
        {
            cluster.sql(0, &format!("ALTER TABLESPACE home SET ({options})")).await;
            wait_for_placement(cluster, 0).await;
            cluster.sleep(1_000).await;
            assert_eq!(replicas_by_region(cluster, 1), replicas);
        }
        cluster.sql(0, "ALTER TABLESPACE away SET (regions = 'moon')").await;
        let count = writers[0].stop(cluster).await.0 + writers[1].stop(cluster).await.0;
        assert_eq!(cluster.sql(0, "SELECT count(DISTINCT position) FROM notes").await, [count.to_string()]);
        assert_eq!(problems(cluster, 0).await, ["away|region \"moon\" has 0 of 3 required live nodes"]);
        assert_eq!(replicas_by_region(cluster, 2), [3, 0, 0]);
    });
}

/// The node loses its lease at a later step of the statement each time.
#[test]
fn creating_a_tablespace_survives_a_lost_lease() {
    for delay_ms in (0..600).step_by(60) {
        let topology = Topology { regions: 3, round_trip_ms: ROUND_TRIP_MS, ..Topology::local(3) };
        ScaleCluster::run(1, topology, async |cluster| {
            cluster.sql(0, "CREATE TABLESPACE first WITH (regions = '0')").await;
            let node = (0..3).find(|node| cluster.db(*node).has_lease()).unwrap();
            let set_cut = |cut: bool| {
                for other in (0..3).filter(|other| *other != node) {
                    let (a, b) = (cluster.id(node), cluster.id(other));
                    for (from, to) in [(a, b), (b, a)] {
                        cluster.network.set_link(from, to, Link { cut, ..cluster.network.link(from, to) });
                    }
                }
            };
            let outage = async {
                cluster.sleep(delay_ms).await;
                set_cut(true);
                cluster.sleep(3_000).await;
                set_cut(false);
            };
            let mut session = cluster.connect(node);
            let create = session.query("CREATE TABLESPACE second WITH (regions = '1')");
            let (created, ()) = futures_util::future::join(create, outage).await;
            assert!(created.is_ok(), "after {delay_ms} ms: {created:?}");
        });
    }
}
