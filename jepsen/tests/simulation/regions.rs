//! Tablespaces on nine nodes in three regions that are 70 ms apart. Node `n` is in region `n % 3`.
//! `CAIRN_SEED` selects another seed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_kv::sim::Link;
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_SHARD;
use cairn_server::monitoring::health::unready_reason;
use cairn_sql::SqlError;
use cairn_sql_catalog::descriptor::tablespace::key_byte;
use cairn_sql_catalog::rowenc::bucket::BUCKET_BYTES;
use parking_lot::Mutex;

const ROUND_TRIP_MS: u64 = 70;

/// Longer than the outages of the tests, unless they wait for a repair.
const DEAD_NODE_SECS: u64 = 20;

const SCHEMA: &str = "CREATE TABLESPACE home WITH (regions = '1')
    CREATE TABLESPACE away WITH (regions = '0')
    CREATE TABLESPACE world WITH (regions = '1,2,0', survive = 'region')
    CREATE TABLE plans (id int PRIMARY KEY, price int); INSERT INTO plans VALUES (1, 20)
    CREATE TABLE users (region text DEFAULT cairn_region(), id int, plan int REFERENCES plans, n int DEFAULT 0, PRIMARY KEY (region, id)) PARTITION BY LIST (region)
    CREATE TABLE users_0 PARTITION OF users FOR VALUES IN ('0') TABLESPACE away
    CREATE TABLE users_1 PARTITION OF users FOR VALUES IN ('1') TABLESPACE home
    CREATE TABLE notes (id int PRIMARY KEY, position serial) TABLESPACE home
    CREATE TABLE payments (id int PRIMARY KEY, plan int REFERENCES plans) TABLESPACE world";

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
    ("INSERT INTO payments VALUES (#, 1)", 1),
];

/// A client that inserts consecutive ids into a table.
#[derive(Default)]
struct Writer {
    /// The id and the time of each acknowledgement.
    commits: Mutex<Vec<(usize, u64)>>,
    errors: Mutex<Vec<(usize, SqlError)>>,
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
                    Ok(_) => own.commits.lock().push((id, world.now_ms())),
                    Err(error) => own.errors.lock().push((id, error)),
                }
                world.sleep(50).await;
            }
        });
        writer
    }

    /// Returns just after an acknowledgement, when a commit is most at risk.
    async fn wait_for_commit(&self, cluster: &ScaleCluster) {
        let (count, deadline) = (self.commits.lock().len(), cluster.now_ms() + 10_000);
        while self.commits.lock().len() == count {
            assert!(cluster.now_ms() < deadline, "{:?}", self.errors.lock());
            cluster.sleep(1).await;
        }
    }

    /// Requires that it has seen no error. Returns the number of commits, and the longest time
    /// between two.
    async fn stop(&self, cluster: &ScaleCluster) -> (usize, u64) {
        let stopped_at = cluster.now_ms();
        self.is_stopping.store(true, Ordering::Relaxed);
        cluster.sleep(1_000).await;
        assert!(self.errors.lock().is_empty(), "{:?}", self.errors.lock());
        let times: Vec<u64> = self.commits.lock().iter().map(|(_, ms)| *ms).chain([stopped_at]).collect();
        (
            times.len() - 1,
            times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().expect("it has committed"),
        )
    }

    /// Checks at `node` that `payments` has the acknowledged ids, and none that certainly failed.
    async fn check_payments(&self, cluster: &ScaleCluster, node: usize) {
        let (commits, errors) = (self.commits.lock().clone(), self.errors.lock().clone());
        let rows = cluster.sql(node, "SELECT id FROM payments").await;
        let stored: BTreeSet<usize> = rows.iter().map(|id| id.parse().unwrap()).collect();
        for (id, _) in commits {
            assert!(stored.contains(&id), "{id} was acknowledged");
        }
        for (id, error) in errors {
            assert!(error.state().as_str() == "40003" || !stored.contains(&id), "{id}: {error}");
        }
    }
}

fn with_regions(scenario: impl AsyncFnOnce(&Arc<ScaleCluster>) + Send) {
    let seed = std::env::var("CAIRN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let topology = Topology {
        regions: 3,
        round_trip_ms: ROUND_TRIP_MS,
        dead_node_timeout: Duration::from_secs(DEAD_NODE_SECS),
        ..Topology::local(9)
    };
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

/// Returns the leaseholder of the shard that has `key`, and its voters.
fn placement_of(cluster: &ScaleCluster, key: &[u8]) -> (usize, Vec<usize>) {
    let shard = cluster.db(2).store().cached_ranges().find(key).unwrap().shard;
    let leaseholder = cluster.leaseholder(shard).unwrap();
    let members = cluster.db(leaseholder).store().descriptor(shard).unwrap().members();
    let voters = members.into_iter().filter(|(_, role)| *role == ReplicaRole::Voter);
    (leaseholder, voters.map(|(id, _)| cluster.machine_of(id).unwrap()).collect())
}

/// Cuts or restores the links between `nodes` and all others.
fn cut_off(cluster: &ScaleCluster, nodes: &[usize], cut: bool) {
    for from in 0..cluster.machines.len() {
        for to in (0..cluster.machines.len()).filter(|to| nodes.contains(to) != nodes.contains(&from)) {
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
        let catalog = cluster.layers(0).unwrap().sql.catalog();
        let plans = catalog.tables().find(|table| table.name == "plans").unwrap().row_storage().bounds().0;
        let mut wrong = Vec::new();
        for node in [1, 4, 7] {
            // The first rounds obtain the read lease. The others span several of its renewals.
            for round in 0..29 {
                for (text, trips) in TRANSACTIONS {
                    let start = cluster.now_ms();
                    cluster.sql(node, &text.replace('#', &(100 * node + round).to_string())).await;
                    let ms = cluster.now_ms() - start;
                    if round >= 9 && ms / ROUND_TRIP_MS != *trips {
                        wrong.push(format!("node {node}, round {round}: {ms} ms: {text}"));
                    }
                }
                let leaseholders =
                    [cluster.leaseholder(FIRST_SHARD).unwrap(), placement_of(cluster, &plans).0];
                assert!(leaseholders.iter().all(|node| node % 3 != 1), "{leaseholders:?} are not distant");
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
        let isolated = Writer::start(cluster, 7, "payments");
        cluster.sleep(3_000).await;
        isolated.wait_for_commit(cluster).await;
        cut_off(cluster, &[1, 4, 7], true);
        cluster.sleep(5_000).await;
        isolated.check_payments(cluster, 2).await;
        assert!(log_in(cluster, 7).await.1 < ROUND_TRIP_MS);
        assert_eq!(problems(cluster, 2).await[0], "home|region \"1\" has 0 of 3 required live nodes");
        let (notes, pause_ms) = inside.stop(cluster).await;
        assert!(pause_ms < 1_000, "the region's own table paused for {pause_ms} ms");
        cluster.sql(2, "ALTER ROLE ann NOLOGIN PASSWORD NULL").await;
        for node in [0, 2, 3, 5, 6, 8] {
            assert!(!has_password(node).await, "node {node}");
        }
        cut_off(cluster, &[1, 4, 7], false);
        wait_for_placement(cluster, 2).await;
        isolated.wait_for_commit(cluster).await;
        isolated.is_stopping.store(true, Ordering::Relaxed);
        // The region learns of the change in the next round of its reconcilers.
        cluster.sleep(3_000).await;
        for node in [1, 4, 7] {
            assert!(!has_password(node).await, "node {node}");
        }
        assert_eq!(cluster.sql(2, "SELECT count(*) FROM notes").await, [notes.to_string()]);

        // Region 0 has the lease of the catalog, and now gets that of the table too.
        cluster.sql(2, "ALTER TABLESPACE world SET (regions = '0,2,1')").await;
        wait_for_placement(cluster, 2).await;
        let destroyed = Writer::start(cluster, 3, "payments");
        cluster.sleep(1_000).await;
        destroyed.wait_for_commit(cluster).await;
        for node in [0, 3, 6] {
            cluster.crash(node);
        }
        cluster.sleep(5_000).await;
        let (payments, pause_ms) = outside.stop(cluster).await;
        println!("longest pause: {pause_ms} ms");
        assert!(pause_ms < 2_000, "writes paused for {pause_ms} ms");
        assert_eq!(
            cluster.sql(1, "SELECT count(*) FROM payments WHERE id < 300000").await,
            [payments.to_string()]
        );
        for writer in [outside, isolated, destroyed] {
            writer.check_payments(cluster, 1).await;
        }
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

#[test]
#[ignore = "long"]
fn a_cut_off_node_is_ready_if_it_accepts_logins_and_accepts_no_dropped_role() {
    with_regions(async |cluster| {
        let unready = |node: usize| unready_reason(&cluster.state(node).unwrap());
        cluster.sql(0, "CREATE ROLE ann LOGIN").await;
        cluster.sleep(2_000).await;

        // Region 1 can confirm logins with the shard of `home`, so the role cannot be dropped.
        cut_off(cluster, &[1, 4, 7], true);
        for _ in 0..20 {
            cluster.sleep(250).await;
            assert_eq!([1, 4, 7].map(unready), [None; 3]);
        }
        let error = cluster.connect(2).query("DROP ROLE ann").await.unwrap_err();
        assert_eq!(error.state().as_str(), "57P03", "{error}");
        for node in 0..9 {
            assert!(log_in(cluster, node).await.0 && unready(node).is_none(), "node {node}");
        }
        cut_off(cluster, &[1, 4, 7], false);
        wait_for_placement(cluster, 2).await;

        // On its own, the leaseholder of that shard can confirm nothing.
        let node = placement_of(cluster, &[key_byte(1)]).0;
        assert!(log_in(cluster, node).await.0);
        cut_off(cluster, &[node], true);
        cluster.sql(2, "DROP ROLE ann").await;
        assert!(cluster.layers(node).unwrap().sql.credentials("ann").await.is_err());
        assert_eq!(unready(node), Some("no quorum for the catalog"));
        cut_off(cluster, &[node], false);
        assert!(!log_in(cluster, node).await.0);
    });
}

/// Region 1 has a spare node for `world`, whose repair shows that the node has been given up, but
/// none for `home`.
#[test]
#[ignore = "long"]
fn a_full_dead_or_leaving_node_is_not_replaced_in_another_region() {
    for (fault, lacking) in
        [("full", "voters with free disk space"), ("dead", "live nodes"), ("leaving", "live nodes")]
    {
        with_regions(async |cluster| {
            let node = placement_of(cluster, &[key_byte(3)]).0;
            match fault {
                "full" => cluster.set_free_space(node, Some(1 << 20)),
                "dead" => cluster.crash(node),
                _ => cluster.set_leaving(node, true),
            }
            cluster.sleep((DEAD_NODE_SECS + 15) * 1_000).await;
            let (_, world) = placement_of(cluster, &[key_byte(3)]);
            assert!(!world.contains(&node), "{fault}: {world:?}");
            let problem = format!("home|region \"1\" has 2 of 3 required {lacking}");
            assert_eq!(problems(cluster, 2).await, [problem], "{fault}");
            assert_eq!(placement_of(cluster, &[key_byte(1)]).1, [1, 4, 7], "{fault}");
            for other in [0, 2, 3, 5, 6, 8] {
                assert!(
                    cluster.db(other).store().ranges().find(&[key_byte(1)]).is_none(),
                    "{fault}: {other}"
                );
            }
            cluster.sql(2, "INSERT INTO notes VALUES (1)").await;
        });
    }
}

#[test]
#[ignore = "long"]
fn the_regions_of_pg_default_place_the_buckets_and_never_confine_the_catalog() {
    with_regions(async |cluster| {
        cluster.sql(0, "CREATE TABLE events (id int PRIMARY KEY) WITH (distribution_column = id)").await;
        cluster.sql(0, "INSERT INTO events SELECT generate_series(1, 100)").await;
        // Returns the region of the lease, and the number of voters in each region.
        let regions_of = |first_byte: u8| {
            let (leaseholder, voters) = placement_of(cluster, &[first_byte]);
            (
                leaseholder % 3,
                [0, 1, 2].map(|region| voters.iter().filter(|node| *node % 3 == region).count()),
            )
        };
        cluster.sql(0, "ALTER TABLESPACE pg_default SET (regions = '2,1,0', survive = 'region')").await;
        wait_for_placement(cluster, 0).await;
        for first_byte in BUCKET_BYTES.chain([0]) {
            assert_eq!(regions_of(first_byte), (2, [1, 2, 2]), "{first_byte}");
        }
        cluster.sql(0, "ALTER TABLESPACE pg_default SET (regions = '1', survive = 'zone')").await;
        wait_for_placement(cluster, 0).await;
        for first_byte in BUCKET_BYTES {
            assert_eq!(regions_of(first_byte), (1, [0, 3, 0]), "{first_byte}");
        }
        assert!(!regions_of(0).1.contains(&0), "{:?}", regions_of(0));
        assert_eq!(cluster.sql(0, "SELECT sum(id) FROM events").await, ["5050"]);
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
            let outage = async {
                cluster.sleep(delay_ms).await;
                cut_off(cluster, &[node], true);
                cluster.sleep(3_000).await;
                cut_off(cluster, &[node], false);
            };
            let mut session = cluster.connect(node);
            let create = session.query("CREATE TABLESPACE second WITH (regions = '1')");
            let (created, ()) = futures_util::future::join(create, outage).await;
            assert!(created.is_ok(), "after {delay_ms} ms: {created:?}");
        });
    }
}
