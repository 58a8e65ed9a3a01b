//! Jobs that are paused, canceled or interrupted by crashes, and storage that fails or is damaged.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use std::cell::Cell;
use std::sync::Arc;

use cairn_kv::engine::Cf;
use cairn_sql::SqlState;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::FIRST_USER_OID;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_txn::DbConfig;
use futures_util::future::join;

use super::storage::MemoryStorage;
use super::{column, connect, sleep_ms, with_cluster};
use crate::cluster::{Cluster, NODES};
use crate::nodes::config;
use crate::world::SeededRng;

/// Creates 20 tables `t1`, `t2`, … of one row, so that a job has several checkpoints.
const TABLES: &str =
    "DO $$BEGIN FOR n IN 1..20 LOOP EXECUTE format('CREATE TABLE t%s AS SELECT 1 AS v', n); END LOOP; END$$";

pub async fn collect_garbage(node: &Arc<SqlNode>) {
    node.db().collect_all_garbage(&Default::default()).await.unwrap();
    cairn_sql_ddl::garbage::collect(node.env()).await.unwrap();
}

/// Counts the stored keys of all user indexes, published or not.
fn stored_keys(node: &SqlNode) -> usize {
    let (start, end) = (index_prefix(FIRST_USER_OID), index_prefix(u32::MAX));
    let (mut keys, mut count) = (node.db().store().engine().iter(Cf::Data, &start, &end).unwrap(), 0);
    keys.seek_to_first();
    while keys.valid() {
        count += 1;
        keys.next();
    }
    count
}

#[test]
fn a_paused_backup_keeps_its_snapshot_and_its_progress() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin.sql(TABLES).await;
        storage.state().data_latency_ms = 1000;
        admin.sql("BACKUP INTO 'b' WITH (detached)").await;
        let during = admin.time(&node).await;
        sleep_ms(&node, 500).await;
        admin.script("PAUSE JOB 1\nBACKUP INTO 'b' => 55006\nUPDATE t20 SET v = 2; DROP TABLE t19").await;
        sleep_ms(&node, 100_000).await;
        collect_garbage(&node).await;
        storage.state().data_latency_ms = 0;
        admin.script("SHOW BACKUPS IN 'b' =>\nRESUME JOB 1").await;
        assert_eq!(column(&admin.wait_for_job(&node, "succeeded").await, 9), "20");
        let objects = storage.names("b/data/");
        assert!(objects.len() == 21 && objects.iter().any(|name| name.contains("/1-")), "{objects:?}");
        admin.sql("RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r')").await;
        connect(&node, "postgres", "r").script("SELECT * FROM t1, t19, t20 => 1|1|1").await;
        collect_garbage(&node).await;
        admin.script(&format!("SELECT * FROM t20 AS OF SYSTEM TIME '{during}' => 72000")).await;
    });
}

#[test]
fn canceled_and_failed_jobs_leave_nothing() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin.sql(TABLES).await;
        admin.sql("BACKUP INTO 'b'").await;
        let objects = storage.names("");
        storage.state().data_latency_ms = 1000;
        let restore = "RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r', detached)";
        for (sql, actions) in [
            ("BACKUP INTO 'b' WITH (full, detached)", &["CANCEL"][..]),
            (restore, &["CANCEL"][..]),
            (restore, &["PAUSE", "CANCEL"][..]),
        ] {
            let job = admin.sql(sql).await.remove(0);
            for action in actions {
                sleep_ms(&node, 2500).await;
                admin.sql(&format!("{action} JOB {}", column(&job, 0))).await;
            }
            admin.wait_for_job(&node, "canceled").await;
        }
        assert_eq!(storage.names(""), objects);
        admin.sql("BACKUP INTO 'b' WITH (detached)").await;
        storage.state().failure_percent = 100;
        assert!(admin.wait_for_job(&node, "failed").await.contains("injected failure"));
        assert!(stored_keys(&node) > 20);
        collect_garbage(&node).await;
        assert_eq!(stored_keys(&node), 20);
        admin.script("DROP DATABASE r => 3D000").await;
    });
}

#[test]
fn a_former_owner_cannot_write_into_a_restored_table() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin.script("CREATE TABLE t AS SELECT 'restored' AS v\nBACKUP INTO 'b'\nDROP TABLE t").await;
        storage.state().data_latency_ms = 20_000;
        admin.sql("RESTORE TABLE t FROM 'b' WITH (detached)").await;
        // The job has read the contents, and is waiting for the table's segment.
        sleep_ms(&node, 22_000).await;
        storage.state().data_latency_ms = 0;
        admin.script("PAUSE JOB 2\nRESUME JOB 2").await;
        admin.wait_for_job(&node, "succeeded").await;
        admin.sql("UPDATE t SET v = 'updated'").await;
        let before = stored_keys(&node);
        sleep_ms(&node, 30_000).await;
        assert_eq!(stored_keys(&node), before + 1, "the former owner has loaded its segment");
        collect_garbage(&node).await;
        admin.script("TABLE t => updated").await;
        assert_eq!(stored_keys(&node), 1);
    });
}

#[test]
fn an_interrupted_restore_gives_up_the_original_oids_of_unfinished_indexes() {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |_, mut admin, _| {
        admin.script(
            "CREATE TABLE t (id int PRIMARY KEY, r regclass, v text); INSERT INTO t VALUES (1, 't_pkey', 'restored')
             BACKUP INTO 'b'",
        ).await;
    });
    with_cluster(2, &storage, async |node, mut admin, storage| {
        storage.state().data_latency_ms = 20_000;
        admin.sql("RESTORE FROM 'b' WITH (detached)").await;
        // The job has read the contents, and is waiting for the table's segment.
        sleep_ms(&node, 22_000).await;
        storage.state().data_latency_ms = 0;
        admin.script("PAUSE JOB 1\nRESUME JOB 1").await;
        admin.wait_for_job(&node, "succeeded").await;
        admin.sql("UPDATE t SET v = 'updated'").await;
        let before = stored_keys(&node);
        sleep_ms(&node, 30_000).await;
        assert_eq!(stored_keys(&node), before + 1, "the former owner has loaded its segment");
        collect_garbage(&node).await;
        admin.script("SELECT r::text, v FROM t => t_pkey|updated").await;
        assert_eq!(stored_keys(&node), 1);
    });
}

#[test]
fn damage_to_any_object_publishes_nothing() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin
            .script(
                "CREATE TABLE t (id int PRIMARY KEY, v int UNIQUE); SELECT lo_from_bytea(0, 'blob')
             INSERT INTO t SELECT g, g FROM generate_series(1, 20) g
             BACKUP INTO 'b'",
            )
            .await;
        let (intact, keys) = (storage.state().objects.clone(), stored_keys(&node));
        let restore = "RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r')";
        for (name, object) in intact.clone() {
            let mut flipped = object.to_vec();
            flipped[object.len() / 2] ^= 1;
            let other = intact.values().find(|other| **other != object).cloned();
            for damaged in [Some(flipped.into()), Some(object.slice(..9)), other, None] {
                storage.state().objects = intact.clone();
                let expected = match damaged {
                    Some(damaged) => storage.state().objects.insert(name.clone(), damaged).map(|_| "XX001"),
                    None if name.contains("manifests") => {
                        storage.state().objects.remove(&name).map(|_| "42704")
                    }
                    None => storage.state().objects.remove(&name).map(|_| "58P01"),
                };
                let error = admin.run(restore).await.unwrap_err();
                assert_eq!(Some(error.state().as_str()), expected, "{name}: {error}");
                admin.script("DROP DATABASE r => 3D000").await;
            }
        }
        collect_garbage(&node).await;
        assert_eq!(stored_keys(&node), keys);
        // The next backup does not depend on a missing object.
        for name in intact.clone().into_keys() {
            if name.contains("data") {
                storage.state().objects = intact.clone();
                storage.state().objects.remove(&name);
                admin.script(&format!("BACKUP INTO 'b'\n{restore}\nDROP DATABASE r")).await;
            }
        }
    });
}

/// Opens the SQL layer on a node that has just started.
pub async fn open_node(cluster: &Cluster, node: usize, storage: &MemoryStorage) -> Arc<SqlNode> {
    loop {
        if let Ok(sql) = SqlNode::open(cluster.db(node).expect("node is running")).await {
            storage.start_jobs(&sql);
            return sql;
        }
        cluster.sleep_ms(100).await;
    }
}

/// Starts a job on node 1, and crashes and restarts its owners until it ends. Node 0 stays up.
async fn run_with_crashes(
    cluster: &Cluster,
    nodes: &mut [Arc<SqlNode>],
    storage: &MemoryStorage,
    rng: &SeededRng,
    sql: &str,
) {
    let job = connect(&nodes[1], "postgres", "postgres").sql(sql).await.remove(0);
    let id = column(&job, 0).parse().unwrap();
    storage.state().failure_percent = 15;
    for round in 0..200 {
        cluster.sleep_ms(rng.below(4000)).await;
        let Ok(job) = cairn_sql::jobs::find(&nodes[0], id).await else { continue };
        if let Some(outcome) = job.outcome() {
            storage.state().failure_percent = 0;
            return outcome.unwrap();
        }
        if round < 3 {
            let victim = if job.owner > 1 { job.owner as usize - 1 } else { 1 + rng.below(2) as usize };
            cluster.crash(victim);
            cluster.sleep_ms(rng.below(12_000)).await;
            cluster.start(victim).await;
            nodes[victim] = open_node(cluster, victim, storage).await;
        }
    }
    panic!("{sql} did not finish");
}

pub fn seeds(default_count: u64) -> impl Iterator<Item = u64> {
    let variable = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    (variable("CAIRN_FIRST_SEED", 0)..).take(variable("CAIRN_SEEDS", default_count) as usize)
}

#[test]
#[ignore = "long"]
fn backups_under_load_are_consistent_despite_crashes() {
    for seed in seeds(3) {
        println!("seed {seed}");
        // Only the job's pin keeps the snapshot.
        let cluster = Cluster::new(seed, DbConfig { gc_ttl_micros: 0, ..config() });
        cluster.run(check_bank(&cluster, SeededRng::new(seed)));
    }
}

async fn check_bank(cluster: &Cluster, rng: SeededRng) {
    let (storage, mut nodes) = (MemoryStorage::default(), Vec::new());
    cluster.start_all().await;
    for node in 0..NODES {
        nodes.push(open_node(cluster, node, &storage).await);
    }
    let mut client = connect(&nodes[0], "postgres", "postgres");
    // The other tables lie between the two, which the job therefore reads at different times.
    client
        .script(&format!(
            "CREATE TABLE transfers (id serial PRIMARY KEY, amount int); {TABLES}
         CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (1, 0), (2, 0)
         ALTER TABLE accounts SPLIT AT VALUES (2) WITH NEW SHARD"
        ))
        .await;
    storage.state().data_latency_ms = 700;
    let (acknowledged, is_done) = (Cell::new(0), Cell::new(false));
    let workload = async {
        while !is_done.get() {
            let amount = rng.below(100);
            let transfer = format!(
                "UPDATE accounts SET balance = balance - {amount} WHERE id = 1;
                 UPDATE accounts SET balance = balance + {amount} WHERE id = 2;
                 INSERT INTO transfers (amount) VALUES ({amount})"
            );
            match client.run(&transfer).await {
                Ok(_) => acknowledged.set(acknowledged.get() + 1),
                Err(error) => assert_ne!(error.state(), SqlState::INTERNAL, "{error}"),
            }
            cluster.sleep_ms(rng.below(400)).await;
        }
    };
    let backups = async {
        let mut before = 0;
        for _ in 0..2 {
            cluster.sleep_ms(1000).await;
            before = acknowledged.get();
            run_with_crashes(
                cluster,
                &mut nodes,
                &storage,
                &rng,
                "BACKUP INTO 'b' WITH (detached, retention = '1s')",
            )
            .await;
        }
        is_done.set(true);
        before
    };
    let ((), before) = join(workload, backups).await;
    let restore = "RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r', detached)";
    run_with_crashes(cluster, &mut nodes, &storage, &rng, restore).await;
    nodes[0].refresh_catalog(&Default::default()).await.unwrap();
    let all: Vec<String> = (1..=20).map(|n| format!("TABLE t{n}")).collect();
    connect(&nodes[0], "postgres", "r")
        .script(&format!(
            "SELECT sum(balance), max(balance) = (SELECT sum(amount) FROM transfers) FROM accounts => 0|t
         SELECT count(*) >= {before}, max(id) < nextval('transfers_id_seq') FROM transfers => t|t
         SELECT count(*) FROM ({}) s => 20",
            all.join(" UNION ALL ")
        ))
        .await;
}
