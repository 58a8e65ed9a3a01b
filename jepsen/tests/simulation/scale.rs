//! Growth without manual placement, and clusters on slow networks.

use std::sync::Arc;
use std::time::Duration;

use cairn_jepsen::sim::scale::cluster::{ScaleCluster, Topology};
use cairn_jepsen::sim::scale::{self, Clients};
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_SHARD;
use cairn_server::node::layers::db_config;
use cairn_txn::{CancelToken, SplitPolicy, TxnOptions};

/// Returns a cluster that checks for splits 10 times as often as usual.
fn eager(nodes: usize, busy_operations_per_sec: u64) -> Topology {
    let check_interval = Duration::from_millis(100);
    let split_policy = SplitPolicy { check_interval, busy_operations_per_sec, ..SplitPolicy::default() };
    Topology { split_policy, ..Topology::local(nodes) }
}

/// Returns the start key and the id of each shard of a table or index.
async fn shards_of(cluster: &ScaleCluster, node: usize, object: &str) -> Vec<(String, u64)> {
    let parse = |row: &String| {
        let columns: Vec<&str> = row.split('|').collect();
        (columns[0].to_owned(), columns[3].parse().unwrap())
    };
    let mut shards: Vec<_> =
        cluster.sql(node, &format!("SHOW RANGES FROM {object}")).await.iter().map(parse).collect();
    shards.dedup_by_key(|(_, shard)| *shard);
    shards
}

/// Returns the number of voters and of all replicas of each shard.
fn replica_counts(cluster: &ScaleCluster) -> Vec<(usize, usize)> {
    let known = cluster.db(0).store().cached_ranges();
    let shards = known.iter().filter(|range| range.starts_shard()).map(|range| &range.replicas);
    shards
        .map(|all| (all.iter().filter(|replica| replica.role() == ReplicaRole::Voter).count(), all.len()))
        .collect()
}

#[test]
#[ignore = "long"]
fn shards_spread_evenly_and_messages_do_not_grow_with_them() {
    let (few, many) = (scale::balance(1, 6, 12), scale::balance(1, 6, 70));
    let [replicas, leases] = many.imbalance[many.converged_secs];
    assert!(replicas < 1.1 && leases < 1.3, "{replicas} {leases}");
    for (index, (name, _)) in scale::STATEMENTS.iter().enumerate() {
        assert!(
            many.messages[index] <= 1.3 * few.messages[index],
            "{name}: {:?} {:?}",
            few.messages,
            many.messages
        );
    }
}

#[test]
fn user_data_leaves_the_first_shard_while_there_are_spare_nodes() {
    ScaleCluster::run(1, eager(7, 10_000), async |cluster| {
        cluster.create_tables(1, 1).await;
        let mut holders = [0, 1, 2].map(|node| cluster.connect(node));
        for holder in &mut holders {
            holder.query("SELECT pg_advisory_lock_shared(1)").await.unwrap();
        }
        cluster.sleep(5_000).await;
        assert_eq!(replica_counts(cluster), [(3, 3)]);

        cluster.start_spare_nodes().await;
        cluster.sleep(20_000).await;
        assert_eq!(replica_counts(cluster), [(3, 5), (3, 3)]);
        assert_eq!(cluster.sql(6, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'").await, ["3"]);
        assert!(cluster.db(6).store().descriptor(FIRST_SHARD).is_none());
        cluster
            .sql(6, "CREATE TABLE new AS SELECT generate_series(1, 3000) id; CREATE INDEX by_id ON new (id)")
            .await;
        assert_eq!(cluster.sql(5, "SELECT count(*) FROM new").await, ["3000"]);
        let shards = shards_of(cluster, 6, "TABLE t").await;
        assert!(shards[0].1 != FIRST_SHARD && shards == shards_of(cluster, 6, "INDEX by_id").await);

        // The two tables share a range, of which most nodes have no replica.
        cluster.sleep(8_000).await;
        let sizes = "SELECT pg_relation_size('t'), pg_relation_size('new')";
        let expected = cluster.sql(0, sizes).await;
        for node in 1..7 {
            assert_eq!(cluster.sql(node, sizes).await, expected, "node {node}");
        }

        for holder in &mut holders {
            holder.query("SELECT pg_advisory_unlock_all()").await.unwrap();
        }
        (3..7).for_each(|node| cluster.set_leaving(node, true));
        cluster.sleep(20_000).await;
        assert_eq!(replica_counts(cluster), [(3, 3)]);
    });
}

/// Waits for balance at `node`, checks that each of `nodes` nodes leads one bucket shard and has
/// three replicas, and returns the seconds waited.
async fn balance_buckets(cluster: &ScaleCluster, node: usize, nodes: usize) -> u64 {
    let (db, start) = (cluster.db(node), cluster.now_ms());
    db.wait_for_balance(&CancelToken::default()).await.unwrap();
    let (shards, known) = (db.bucket_shares(), db.store().cached_ranges());
    for other in 0..nodes {
        let store = Arc::clone(cluster.db(other).store());
        let led = Vec::from_iter(shards.keys().filter(|shard| store.lease(**shard).is_some()));
        assert!(led.len() == 1 && db.store().leaseholder_hint(*led[0]) == Some(other as u64 + 1), "{led:?}");
        let has_replica =
            |shard: &&u64| known.get(**shard).unwrap().members().contains_key(&(other as u64 + 1));
        assert_eq!(shards.keys().filter(has_replica).count(), 3, "node {other}");
    }
    (cluster.now_ms() - start) / 1_000
}

#[test]
#[ignore = "long"]
fn buckets_spread_quickly_and_stay_under_a_light_load() {
    ScaleCluster::run(1, Topology::local(9), async |cluster| {
        cluster.start_spare_nodes().await;
        cluster.sleep(2_000).await;
        let secs = balance_buckets(cluster, 7, 9).await;
        println!("balanced after {secs} s");
        assert!(secs < 30, "{secs} s");
        let (placement, start) = (cluster.db(7).bucket_placement(), cluster.now_ms());
        for node in 0..9 {
            let (db, world) = (cluster.db(node), Arc::clone(cluster));
            cluster.spawn(node, async move {
                loop {
                    // First any node uses any bucket, and then only those that it leads.
                    let is_local = world.now_ms() > start + 30_000;
                    let mut keys = Vec::from_iter(db_config().buckets.map(|bucket| vec![bucket, node as u8]));
                    keys.retain(|key| !is_local || db.serves(key));
                    let key = keys.swap_remove(db.store().env().rng.next_u64() as usize % keys.len());
                    let mut txn = db.begin(TxnOptions::default());
                    txn.get_for_update(&key).await.unwrap();
                    txn.put(key.into(), "1".into()).await.unwrap();
                    txn.commit().await.unwrap();
                    world.sleep(100).await;
                }
            });
        }
        for _ in 0..50 {
            cluster.sleep(1_000).await;
            assert_eq!(cluster.db(7).bucket_placement(), placement);
        }
    });
}

#[test]
#[ignore = "long"]
fn buckets_spread_over_new_nodes_in_three_regions() {
    ScaleCluster::run(2, Topology { regions: 3, ..Topology::local(9) }, async |cluster| {
        let first = balance_buckets(cluster, 1, 3).await;
        cluster.start_spare_nodes().await;
        cluster.sleep(2_000).await;
        let secs = balance_buckets(cluster, 8, 9).await;
        println!("balanced after {first} s and {secs} s");
        assert!(first < 10 && secs < 60, "{first} s, {secs} s");
    });
}

#[test]
fn shards_follow_the_replication_factor() {
    ScaleCluster::run(2, eager(6, 10_000), async |cluster| {
        cluster.start_spare_nodes().await;
        for (factor, expected) in [(5, [(5, 5), (5, 5)]), (3, [(3, 5), (3, 3)])] {
            for node in 0..6 {
                cluster.configs.lock()[node].replication_factor = factor;
                cluster.restart(node).await.unwrap();
            }
            cluster.sleep(18_000).await;
            assert_eq!(replica_counts(cluster), expected);
        }
    });
}

#[test]
#[ignore = "long"]
fn reads_split_tables_with_a_common_leading_key_at_the_same_value() {
    ScaleCluster::run(3, eager(4, 1_000), async |cluster| {
        let tables = "CREATE TABLE tenants (id int PRIMARY KEY);
            CREATE TABLE items (tenant int, id int, PRIMARY KEY (tenant, id));
            INSERT INTO tenants SELECT generate_series(1, 2);
            INSERT INTO items SELECT id, generate_series(1, 3) FROM tenants";
        cluster.sql(0, tables).await;
        cluster.start_spare_nodes().await;
        cluster.sleep(6_000).await;
        for client in 0..8 {
            let (mut session, world, tenant) =
                (cluster.connect(client / 2), Arc::clone(cluster), 1 + client % 2);
            let reads = format!(
                "SELECT FROM tenants WHERE id = {tenant}; SELECT FROM items WHERE tenant = {tenant} AND id = 2"
            );
            cluster.spawn(client / 2, async move {
                loop {
                    session.query(&reads).await.unwrap();
                    world.sleep(10).await;
                }
            });
        }
        cluster.sleep(4_000).await;
        let (tenants, items) =
            (shards_of(cluster, 0, "TABLE tenants").await, shards_of(cluster, 0, "TABLE items").await);
        assert!(tenants.len() == 2 && items.len() == 2, "{tenants:?} {items:?}");
        assert!(
            tenants[1].0 == "2" && items[1].0.starts_with('2') && tenants[1].1 == items[1].1,
            "{tenants:?} {items:?}"
        );
    });
}

#[test]
#[ignore = "long"]
fn tenants_spread_over_all_nodes_and_their_lookup_table_stays_whole() {
    const SCHEMA: &str = "CREATE TABLE products (id int PRIMARY KEY, price int);
        CREATE TABLE customers (tenant int, id int, spent int, PRIMARY KEY (tenant, id));
        CREATE TABLE orders (tenant int, id bigint, customer int, product int REFERENCES products,
            PRIMARY KEY (tenant, id), FOREIGN KEY (tenant, customer) REFERENCES customers);
        CREATE INDEX by_customer ON orders (tenant, customer);
        INSERT INTO products SELECT p, p FROM generate_series(0, 299) p;
        INSERT INTO customers SELECT t, c, 0 FROM generate_series(0, 299) t, generate_series(0, 1) c;
        INSERT INTO orders SELECT tenant, id - 2, id, 1 FROM customers";
    let split_policy = SplitPolicy { busy_operations_per_sec: 100, ..SplitPolicy::default() };
    ScaleCluster::run(8, Topology { split_policy, ..Topology::local(6) }, async |cluster| {
        cluster.start_spare_nodes().await;
        cluster.sql(0, SCHEMA).await;
        cluster.sleep(30_000).await;
        for node in 0..6 {
            let (mut session, world) = (cluster.connect(node), Arc::clone(cluster));
            cluster.spawn(node, async move {
                loop {
                    let order = world.db(node).store().env().rng.next_u64() >> 1;
                    let (tenant, customer, product) = (order % 300, order / 300 % 2, order / 600 % 300);
                    let key = format!("tenant = {tenant} AND id = {customer}");
                    let purchase = format!(
                        "BEGIN; SELECT spent FROM customers WHERE {key};
                        SELECT price FROM products WHERE id = {product};
                        INSERT INTO orders VALUES ({tenant}, {order}, {customer}, {product});
                        UPDATE customers SET spent = spent + 1 WHERE {key}; COMMIT"
                    );
                    session.query(&purchase).await.unwrap();
                    world.sleep(60).await;
                }
            });
        }
        cluster.sleep(45_000).await;
        let customers = shards_of(cluster, 0, "TABLE customers").await;
        assert_eq!(shards_of(cluster, 0, "TABLE products").await.len(), 1);
        assert_eq!(shards_of(cluster, 0, "TABLE orders").await, customers);
        assert_eq!(shards_of(cluster, 0, "INDEX by_customer").await, customers);
        for node in 0..6 {
            let led = customers.iter().filter(|(_, shard)| cluster.db(node).store().lease(*shard).is_some());
            assert_eq!(led.count(), 1, "node {node}: {customers:?}");
        }
    });
}

#[test]
fn lease_follows_its_clients() {
    ScaleCluster::run(4, Topology::local(3), async |cluster| {
        cluster.create_tables(1, 1).await;
        let (node, clients) = (usize::from(cluster.db(0).has_lease()), Arc::new(Clients::default()));
        cluster.sleep(15_000).await;
        clients.spawn(cluster, node, 0);
        cluster.sleep(10_000).await;
        assert!(cluster.db(node).has_lease());
        clients.stop_and_check(cluster, node).await;
    });
}

#[test]
fn remote_transactions_survive_a_lease_transfer_on_a_slow_network() {
    for round_trip_ms in [70, 300] {
        let topology = Topology { regions: 3, round_trip_ms, rebalances_leases: false, ..Topology::local(3) };
        ScaleCluster::run(5, topology, async |cluster| {
            cluster.create_tables(1, 1).await;
            let from = (0..3).find(|node| cluster.db(*node).has_lease()).unwrap();
            let (to, mut session) = ((from + 1) % 3, cluster.connect((from + 2) % 3));
            session.query("BEGIN; UPDATE t SET n = 1 WHERE id = 0").await.unwrap();
            // A gateway reports transactions only within 1.8 s of its last contact, and the
            // transfer takes nearly that long. The phase of its heartbeats must not matter.
            let contact = async {
                cluster.sleep(round_trip_ms / 6).await;
                session.query("SELECT n FROM t WHERE id = 1").await.unwrap();
            };
            let relocate = format!("ALTER RANGE 1 RELOCATE LEASE TO {}", to + 1);
            futures_util::future::join(cluster.sql(from, &relocate), contact).await;
            assert_eq!(cluster.db(to).resumed_txn_count(), 1, "{round_trip_ms} ms");
            session.query("COMMIT").await.unwrap();
            cluster.crash(to);
            assert_eq!(cluster.sql(from, "UPDATE t SET n = n + 1 WHERE id = 0 RETURNING n").await, ["2"]);
        });
    }
}

/// Commands of this size are applied on the pool, while the log syncs other entries.
#[test]
fn large_commits_in_several_shards_apply_in_order_on_all_replicas() {
    ScaleCluster::run(6, Topology::local(3), async |cluster| {
        cluster.create_tables(3, 1).await;
        // A composite value stays inline, and so is not compressed.
        cluster.sql(0, "CREATE TYPE padding AS (a text)").await;
        cluster.sql(0, "ALTER TABLE t ADD filler padding").await;
        let writer = async |id: u64| {
            for _ in 0..10 {
                let sql =
                    format!("UPDATE t SET n = n + 1, filler.a = repeat(n::text, 40000) WHERE id = {id}");
                cluster.sql(id as usize % 3, &sql).await;
            }
        };
        futures_util::future::join_all([0, 1, 8, 9, 16, 17].map(writer)).await;
        let leaseholder = (0..3).find(|node| cluster.db(*node).has_lease()).unwrap();
        cluster.crash(leaseholder);
        let complete = "SELECT count(*) FROM t WHERE n = 10 AND (filler).a = repeat('9', 40000)";
        assert_eq!(cluster.sql((leaseholder + 1) % 3, complete).await, ["6"]);
    });
}

/// Each row's vector and large value are functions of its update count `n`. A large value has two
/// chunks, which are in another shard than the row.
#[test]
fn large_values_and_vector_index_survive_a_failover() {
    const SETUP: [&str; 3] = [
        "CREATE EXTENSION vector;
         CREATE TABLE t (id int PRIMARY KEY, n int, body text, v vector(2));
         INSERT INTO t SELECT i, 0, '', ARRAY[i, 0]::vector FROM generate_series(1, 40) i",
        "CREATE INDEX ON t USING hnsw (v vector_l2_ops)",
        "ALTER TABLE t SPLIT AT VALUES (20) WITH NEW SHARD",
    ];
    const UPDATE: &str = "UPDATE t
        SET n = n + 1, body = repeat(id || ':' || n + 1, 100000), v = ARRAY[id, n + 1]::vector";
    const INTACT: &str = "SELECT n FROM t WHERE id <= 3 AND body = repeat(id || ':' || n, 100000)";
    const NEAREST: &str = "SELECT v FROM t ORDER BY v <-> '[0,4]' LIMIT 4";
    // One run per node, so that the leaseholder of each shard crashes in some run.
    for crashed in 0..3 {
        ScaleCluster::run(7, Topology::local(3), async |cluster| {
            for sql in SETUP {
                cluster.sql(0, sql).await;
            }
            let survivors = [(crashed + 1) % 3, (crashed + 2) % 3];
            let writer = async |id: usize| {
                for round in 0..4 {
                    // The other writers have statements in flight.
                    if (id, round) == (1, 2) {
                        cluster.crash(crashed);
                    }
                    cluster.sql(survivors[id % 2], &format!("{UPDATE} WHERE id = {id}")).await;
                }
            };
            futures_util::future::join_all([1, 2, 3].map(writer)).await;
            for node in survivors {
                assert_eq!(cluster.sql(node, INTACT).await, ["4"; 3], "node {crashed} crashed");
                let plan = cluster.sql(node, &format!("SET enable_seqscan = off; EXPLAIN {NEAREST}")).await;
                assert!(plan.concat().contains("Order By"), "{plan:?}");
                let nearest = cluster.sql(node, &format!("SET enable_seqscan = off; {NEAREST}")).await;
                assert_eq!(nearest, ["[1,4]", "[2,4]", "[3,4]", "[4,0]"], "node {crashed} crashed");
            }
        });
    }
}
