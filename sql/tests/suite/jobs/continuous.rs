//! Continuous backup, point-in-time restore, and the limits on history pins.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use std::cell::Cell;
use std::sync::Arc;

use cairn_sql::backup::archive_lag;
use cairn_sql::session::SqlNode;
use cairn_txn::DbConfig;
use cairn_txn::cluster_version::ARCHIVE_COMPACTION;
use futures_util::future::join;

use super::faults::{collect_garbage, open_node, seeds};
use super::storage::MemoryStorage;
use super::{column, connect, sleep_ms, with_cluster, with_configured_cluster};
use crate::cluster::{Cluster, NODES};
use crate::nodes::{Client, config};
use crate::world::SeededRng;

/// Returns the current time, which lies between two statements of the same archive record.
async fn now(node: &SqlNode, client: &mut Client) -> String {
    sleep_ms(node, 5).await;
    let now = client.sql("SELECT now()").await.remove(0);
    sleep_ms(node, 5).await;
    now
}

/// Restores the database `postgres` under a new name, and connects to it.
async fn restore(node: &Arc<SqlNode>, admin: &mut Client, time: &str) -> Client {
    admin
        .sql(&format!(
            "RESTORE DATABASE postgres FROM 'b' AS OF SYSTEM TIME '{time}' WITH (new_name = '{time}')"
        ))
        .await;
    connect(node, "postgres", time)
}

async fn first_job(admin: &mut Client) -> String {
    admin.sql("SHOW JOBS").await.pop().unwrap()
}

#[test]
#[ignore = "long"]
fn every_statement_can_be_restored() {
    const STATEMENTS: &[&str] = &[
        "INSERT INTO t (v) VALUES (2), (3)",
        "UPDATE t SET v = v + 10; DELETE FROM t WHERE id = 1; SELECT lo_put(7, 0, 'new')",
        "INSERT INTO t VALUES (1, 5); CREATE INDEX ON t (v)",
        "BEGIN; TRUNCATE t; INSERT INTO t SELECT g, g FROM generate_series(1, 2500) g; ROLLBACK",
        "TRUNCATE t; INSERT INTO t (v) SELECT generate_series(1, 5000); DELETE FROM t WHERE v % 100 = 0",
        "UPDATE t SET v = -v; CREATE TEMP TABLE scratch AS SELECT 1",
        "DELETE FROM t WHERE v < -20; ALTER TABLE t ALTER v TYPE bigint, ADD w text DEFAULT 'w'",
        "SELECT create_distributed_table('t', 'id'); INSERT INTO t (v) SELECT generate_series(1, 3000)",
        "UPDATE t SET v = v + 1, w = repeat('x', 400); DELETE FROM t WHERE v % 3 = 0",
        "ALTER SEQUENCE t_id_seq RESTART 90000; INSERT INTO t (v) VALUES (4)",
        "DROP TABLE t; CREATE TABLE t (id serial, v int); INSERT INTO t (v) VALUES (1), (2)",
    ];
    const STATE: &str = "SELECT count(*), md5(string_agg(t::text, ',' ORDER BY id)), lo_get(7) FROM t;
        SELECT v FROM t ORDER BY v LIMIT 3; SELECT count(*) FROM pg_indexes WHERE tablename = 't'";
    // After a pause with a small buffer, the job finds the same changes with catch-up scans.
    for pauses in [false, true] {
        let config = DbConfig { change_buffer_bytes: if pauses { 2000 } else { 8 << 20 }, ..config() };
        with_configured_cluster(1, config, &MemoryStorage::default(), async move |node, mut admin, _| {
            // The updated rows do not fit in this memory.
            admin.script("ALTER SYSTEM SET maintenance_work_mem = '1MB'
                 CREATE TABLE t (id serial PRIMARY KEY, v int); INSERT INTO t (v) VALUES (1); SELECT lo_create(7)").await;
            assert!(admin.sql("BACKUP INTO 'b' WITH (continuous)").await[0].starts_with("1|running|"));
            if pauses {
                admin.sql("PAUSE JOB 1").await;
                sleep_ms(&node, 3000).await;
            }
            let mut points = Vec::new();
            for statement in STATEMENTS {
                admin.sql(statement).await;
                points.push((statement, now(&node, &mut admin).await, admin.sql(STATE).await));
            }
            collect_garbage(&node).await;
            admin.sql("RESUME JOB 1").await;
            sleep_ms(&node, 5000).await;
            assert_eq!(node.db().store().change_buffer().catch_up_pages() > 0, pauses);
            admin.sql("CANCEL JOB 1").await;
            for (statement, time, expected) in points {
                let mut restored = restore(&node, &mut admin, &time).await;
                assert_eq!(restored.sql(STATE).await, expected, "after {statement}");
                restored.script("SELECT max(id) < nextval('t_id_seq') FROM t => t").await;
            }
        });
    }
}

#[test]
fn a_destroyed_cluster_is_restored_with_its_new_roles_and_databases() {
    let storage = MemoryStorage::default();
    with_cluster(1, &storage, async |node, mut admin, _| {
        admin
            .script(
                "CREATE ROLE gone
             BACKUP INTO 'b' WITH (continuous)
             BACKUP INTO 'b' WITH (continuous) => 55006
             DROP ROLE gone; CREATE ROLE app LOGIN
             CREATE DATABASE shop OWNER app
             ALTER SYSTEM SET work_mem = '7MB'",
            )
            .await;
        connect(&node, "app", "shop")
            .script(
                "CREATE TABLE t AS SELECT 1 AS v
             INSERT INTO t VALUES (2)
             BACKUP DATABASE shop INTO 'c' WITH (continuous) => 42501",
            )
            .await;
        // The statement waits until the archive has reached its time.
        let time = now(&node, &mut admin).await;
        let sql =
            format!("RESTORE DATABASE shop FROM 'b' AS OF SYSTEM TIME '{time}' WITH (new_name = 'copy')");
        assert!(admin.sql(&sql).await[0].contains(&format!("|{time}|2|")));
        sleep_ms(&node, 2000).await;
    });
    with_cluster(2, &storage, async |node, mut admin, _| {
        admin.script("RESTORE FROM 'b'\nDROP ROLE gone => 42704").await;
        for database in ["shop", "copy"] {
            connect(&node, "app", database)
                .script("INSERT INTO t VALUES (3); TABLE t => 1,2,3\nSHOW work_mem => 7MB")
                .await;
        }
    });
}

#[test]
fn the_archive_of_a_database_has_nothing_else_and_ends_with_it() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin
            .script(
                "CREATE DATABASE shop
             BACKUP DATABASE shop INTO 'b' WITH (continuous)
             CREATE ROLE app PASSWORD 'p'; CREATE TABLE unrelated (v text)
             INSERT INTO unrelated VALUES ('unrelated')",
            )
            .await;
        let mut shop = connect(&node, "postgres", "shop");
        shop.script("CREATE SCHEMA s; CREATE TABLE s.t (v text)\nINSERT INTO s.t VALUES ('archived')").await;
        shop.0.close().await;
        admin.script("DROP DATABASE shop\nCREATE DATABASE shop").await;
        sleep_ms(&node, 5000).await;
        assert!(first_job(&mut admin).await.contains("|failed|"));
        let is_stored =
            |text| storage.state().objects.values().any(|data| String::from_utf8_lossy(data).contains(text));
        assert!(is_stored("archived") && !is_stored("unrelated") && !is_stored("SCRAM"));
        admin
            .script(
                "RESTORE DATABASE shop FROM 'b' AS OF SYSTEM TIME '-1s' WITH (new_name = 'r') => 22023
             RESTORE DATABASE shop FROM 'b' WITH (new_name = 'r')",
            )
            .await;
        connect(&node, "postgres", "r").script("TABLE s.t => archived").await;
    });
}

#[test]
fn the_archive_advances_to_a_commit_whose_intents_are_unresolved() {
    // An idle archive gets a record at every third poll.
    for polls in 0..3 {
        let config = DbConfig { resolve_lag_micros: 20_000_000, ..config() };
        with_configured_cluster(1, config, &MemoryStorage::default(), async move |node, mut admin, _| {
            admin.script("CREATE TABLE t (id int PRIMARY KEY)\nBACKUP INTO 'b' WITH (continuous)").await;
            sleep_ms(&node, 5500 + 1000 * polls).await;
            admin.sql("INSERT INTO t SELECT generate_series(1, 5000)").await;
            sleep_ms(&node, 8000).await;
            let lag_ms = archive_lag(&node).unwrap().as_millis();
            assert!((7900..9500).contains(&lag_ms), "{lag_ms} ms after {polls} polls");
        });
    }
}

#[test]
fn a_damaged_archive_is_never_skipped() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin
            .script("BACKUP INTO 'b' WITH (continuous)\nCREATE TABLE t AS SELECT 1 AS v\nUPDATE t SET v = 2")
            .await;
        sleep_ms(&node, 6000).await;
        admin.sql("CANCEL JOB 1").await;
        sleep_ms(&node, 3000).await;
        let (mut names, intact) = (storage.names("b/log/"), storage.state().objects.clone());
        let last = intact[&names.pop().unwrap()].clone();
        names.extend(storage.names("b/changes/"));
        assert!(names.len() >= 4, "{names:?}");
        let restore = "RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r')";
        for name in names {
            storage.state().objects.insert(name.clone(), last.clone());
            admin.script(&format!("{restore} => XX001")).await;
            storage.state().objects.remove(&name);
            admin.script(&format!("{restore} => 58P01")).await;
            storage.state().objects = intact.clone();
        }
        admin.sql(restore).await;
    });
}

#[test]
fn compaction_keeps_every_point_and_a_running_restore() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin.script("BACKUP DATABASE postgres INTO 'b' WITH (continuous)\nCREATE TABLE t (v int)").await;
        let mut times = Vec::new();
        for value in 1..=10 {
            admin.sql(&format!("INSERT INTO t VALUES ({value})")).await;
            times.push(now(&node, &mut admin).await);
            sleep_ms(&node, 1500).await;
        }
        let (records, files) = (storage.names("b/log/"), storage.names("b/changes/"));
        assert!(files.len() >= 9, "{files:?}");
        // The restore chooses these files, and its reads arrive after their deletion.
        storage.state().change_latency_ms = 260_000;
        let end_delay = async {
            sleep_ms(&node, 1000).await;
            storage.state().change_latency_ms = 0;
        };
        let (mut restored, ()) = join(restore(&node, &mut admin, &times[7]), end_delay).await;
        restored.script("SELECT sum(v) FROM t => 36").await;
        assert!(storage.names("b/changes/").len() <= 3, "{:?}", storage.names("b/changes/"));
        assert!(!storage.names("b/log/").contains(&records[5]));
        restore(&node, &mut admin, &times[2]).await.script("SELECT sum(v) FROM t => 6").await;
    });
}

#[test]
fn compaction_awaits_finalization_and_survives_storage_faults() {
    let config = DbConfig { cluster_version: ARCHIVE_COMPACTION - 1, ..config() };
    with_configured_cluster(1, config, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin.script("BACKUP DATABASE postgres INTO 'b' WITH (continuous)\nCREATE TABLE t (v int)").await;
        let mut points = Vec::new();
        for count in 1..=50 {
            admin.sql("INSERT INTO t VALUES (1)").await;
            points.push((count, now(&node, &mut admin).await));
            sleep_ms(&node, 10_000).await;
            if count == 13 {
                let is_merged = |name: &String| name[name.len() - 16..].starts_with("00000000");
                assert!(!storage.names("b/log/").iter().any(is_merged), "compacted before the finalization");
                node.db().activate_cluster_version(ARCHIVE_COMPACTION);
                storage.state().failure_percent = 15;
            }
        }
        storage.state().failure_percent = 0;
        assert!(storage.names("b/changes/").len() < 40, "{:?}", storage.names("b/changes/"));
        for (count, time) in points.into_iter().step_by(11) {
            restore(&node, &mut admin, &time).await.script(&format!("SELECT sum(v) FROM t => {count}")).await;
        }
    });
}

#[test]
fn a_slow_interval_delays_later_records_but_not_their_export() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin.sql("BACKUP INTO 'b' WITH (continuous)").await;
        storage.state().data_latency_ms = 20_000;
        admin.sql("CREATE TABLE t AS SELECT 0 AS v").await;
        sleep_ms(&node, 2000).await;
        storage.state().data_latency_ms = 0;
        let records = storage.names("b/log/");
        for _ in 0..6 {
            admin.sql("UPDATE t SET v = v + 1").await;
            sleep_ms(&node, 2000).await;
        }
        assert_eq!((storage.names("b/log/"), storage.names("b/changes/").len()), (records, 6));
        // Expiry removes objects of intervals that will share a record with later ones.
        admin.script("BACKUP INTO 'b'\nSELECT pg_sleep(2)\nUPDATE t SET v = v + 1").await;
        let after_backup = now(&node, &mut admin).await;
        admin.sql("BACKUP INTO 'b' WITH (retention = '1s')").await;
        sleep_ms(&node, 10_000).await;
        restore(&node, &mut admin, &after_backup).await.script("TABLE t => 7").await;
    });
}

#[test]
fn retention_expires_the_archive_and_the_pin_follows_it() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, storage| {
        admin
            .script("CREATE TABLE t AS SELECT 0 AS v\nBACKUP INTO 'b' WITH (continuous, retention = '1 min')")
            .await;
        let mut times = Vec::new();
        for _ in 0..25 {
            times.push(now(&node, &mut admin).await);
            admin.sql("UPDATE t SET v = v + 1").await;
            sleep_ms(&node, 10_000).await;
        }
        let backups = admin.sql("SHOW BACKUPS IN 'b'").await;
        assert!(backups.len() == 2 && column(&backups[0], 6) > times[24].as_str(), "{backups:?}");
        assert!(storage.names("b/changes/").len() <= 13 && storage.names("b/log/").len() <= 60);
        restore(&node, &mut admin, &times[19]).await.script("TABLE t => 19").await;
        collect_garbage(&node).await;
        admin
            .script(&format!(
                "RESTORE TABLE t FROM 'b' AS OF SYSTEM TIME '{}' WITH (new_name = 'u') => 42704
             SELECT * FROM t AS OF SYSTEM TIME '{}' => 72000",
                times[5], times[24]
            ))
            .await;
    });
}

#[test]
fn an_expired_pin_fails_its_job_and_releases_the_history() {
    for (setting, reason) in [
        ("max_history_pin_age = '70s'", "max_history_pin_age"),
        ("max_history_pin_size = '1kB'", "max_history_pin_size"),
        ("max_history_pin_size = -1", "a disk was full"),
    ] {
        let config = DbConfig { gc_ttl_micros: 70_000_000, ..config() };
        with_configured_cluster(
            1,
            config,
            &MemoryStorage::default(),
            async move |node, mut admin, storage| {
                admin.script(&format!("ALTER SYSTEM SET {setting}\nCREATE TABLE t AS SELECT 1 AS v\nBACKUP INTO 'b' WITH (continuous)")).await;
                storage.state().failure_percent = 100;
                let read = format!("SELECT * FROM t AS OF SYSTEM TIME '{}'", now(&node, &mut admin).await);
                admin.sql("UPDATE t SET v = 2").await;
                sleep_ms(&node, 65_000).await;
                assert!((65..70).contains(&archive_lag(&node).unwrap().as_secs()));
                admin.script(&format!("VACUUM (PURGE_HISTORY)\n{read} => 1")).await;
                for _ in 0..12 {
                    if reason.contains("disk") {
                        node.report_disk_full(&[(cairn_raft::store::FIRST_SHARD, node.db().node())]).await;
                    }
                    sleep_ms(&node, 2000).await;
                }
                let job = first_job(&mut admin).await;
                assert!(job.contains("|failed|") && job.contains(reason), "{job}");
                assert_eq!(archive_lag(&node), None);
                admin.script(&format!("VACUUM (PURGE_HISTORY)\n{read} => 72000")).await;
            },
        );
    }
}

#[test]
#[ignore = "long"]
fn any_time_can_be_restored_despite_faults() {
    for seed in seeds(2) {
        println!("seed {seed}");
        let change_buffer_bytes = if seed % 3 == 1 { 5000 } else { 1 << 20 };
        // Only the job's pin keeps the history.
        let cluster = Cluster::new(seed, DbConfig { gc_ttl_micros: 0, change_buffer_bytes, ..config() });
        cluster.run(check_bank(&cluster, SeededRng::new(seed)));
    }
}

async fn check_bank(cluster: &Cluster, rng: SeededRng) {
    const STATE: &str = "TABLE accounts ORDER BY id; TABLE transfers ORDER BY id";
    let (storage, mut nodes) = (MemoryStorage::default(), Vec::new());
    cluster.start_all().await;
    for node in 0..NODES {
        nodes.push(open_node(cluster, node, &storage).await);
    }
    let [mut client, mut admin] = [(); 2].map(|()| connect(&nodes[0], "postgres", "postgres"));
    client
        .script(
            "CREATE TABLE transfers (id serial PRIMARY KEY, amount int)
         CREATE TABLE accounts (id int PRIMARY KEY, balance int); INSERT INTO accounts VALUES (1, 0), (2, 0)
         ALTER TABLE accounts SPLIT AT VALUES (2) WITH NEW SHARD",
        )
        .await;
    connect(&nodes[1], "postgres", "postgres").sql("BACKUP INTO 'b' WITH (continuous)").await;
    let (is_done, mut points) = (Cell::new(false), Vec::new());
    let workload = async {
        while !is_done.get() {
            let sql = match rng.below(40) {
                0 => "TRUNCATE transfers".to_owned(),
                1 => "REINDEX TABLE transfers".to_owned(),
                2 => "ALTER TABLE accounts MERGE AT VALUES (2)".to_owned(),
                3..6 => "ALTER TABLE accounts SPLIT AT VALUES (2) WITH NEW SHARD".to_owned(),
                6..10 => "DELETE FROM transfers WHERE amount % 3 = 0".to_owned(),
                amount => format!(
                    "UPDATE accounts SET balance = balance + {amount} * (3 - 2 * id);
                     INSERT INTO transfers (amount) VALUES ({amount})"
                ),
            };
            if let Err(error) = client.run(&sql).await {
                assert!(!["XX000", "42601"].contains(&error.state().as_str()), "{sql}: {error}");
            }
            cluster.sleep_ms(rng.below(400)).await;
        }
    };
    let faults = async {
        for _ in 0..6 {
            storage.state().failure_percent = [0, 15, 60][rng.below(3) as usize];
            cluster.sleep_ms(rng.below(3000)).await;
            let (victim, crashes) = (1 + rng.below(2) as usize, rng.below(2) == 0);
            if crashes {
                cluster.crash(victim)
            } else {
                cluster.isolate(victim)
            }
            cluster.sleep_ms(rng.below(5000)).await;
            if let Ok(time) = admin.run("SELECT now()").await {
                let state = admin.run(&format!("BEGIN AS OF SYSTEM TIME '{}'; {STATE}", time[0])).await;
                admin.sql("ROLLBACK").await;
                points.extend(state.map(|state| (time[0].clone(), state)));
            }
            cluster.network.heal();
            if crashes {
                cluster.start(victim).await;
                nodes[victim] = open_node(cluster, victim, &storage).await;
            }
        }
        storage.state().failure_percent = 0;
        cluster.sleep_ms(10_000).await;
        is_done.set(true);
    };
    join(workload, faults).await;
    for node in &nodes {
        assert!(archive_lag(node).is_some_and(|lag| lag.as_secs() < 5), "{}", first_job(&mut admin).await);
    }
    assert!(points.len() >= 3);
    for (time, expected) in points {
        assert_eq!(restore(&nodes[0], &mut admin, &time).await.sql(STATE).await, expected, "at {time}");
    }
}

#[test]
fn a_distributed_schema_is_restored_with_its_sequences() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script("CREATE SCHEMA s; CREATE TABLE s.t (id serial PRIMARY KEY, v int UNIQUE); INSERT INTO s.t (v) VALUES (0)
             BACKUP INTO 'b' WITH (continuous)").await;
        let before = now(&node, &mut admin).await;
        admin
            .script(
                "SELECT citus_schema_distribute('s')
             INSERT INTO s.t (v) SELECT generate_series(1, 99); SELECT max(id) FROM s.t => 100",
            )
            .await;
        let time = now(&node, &mut admin).await;
        restore(&node, &mut admin, &time).await.script("SELECT nextval('s.t_id_seq') > 100 => t").await;
        admin
            .script(&format!(
                "RESTORE TABLE s.t FROM 'b' AS OF SYSTEM TIME '{before}' WITH (new_name = 'inward')
             SELECT count(*), count(DISTINCT shardid) FROM citus_shards => 2|1
             INSERT INTO s.inward (v) VALUES (0) => 23505
             SELECT citus_schema_undistribute('s')
             RESTORE TABLE s.t FROM 'b' AS OF SYSTEM TIME '{time}' WITH (new_name = 'outward')
             SELECT count(*), nextval('s.t_id_seq') FROM citus_shards => 0|101
             INSERT INTO s.outward (v) VALUES (-1); SELECT count(*) FROM s.outward => 101"
            ))
            .await;
    });
}
