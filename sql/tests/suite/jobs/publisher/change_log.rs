//! The change log: when it is written, what it costs, and that it survives faults in order.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use std::cell::{Cell, RefCell};

use cairn_kv::encoding::{Direction, put_i64};
use cairn_kv::engine::Cf;
use cairn_kv::version::{header, parse_history_key};
use cairn_sql::replication::pgoutput::Lsn;
use cairn_sql::session::SqlNode;
use cairn_sql_catalog::rowenc::key::index_prefix;
use cairn_txn::DbConfig;
use cairn_txn::cluster_version::ROW_FORWARDING;
use futures_util::future::join;

use super::CREATE_SLOT;
use super::consumer::Consumer;
use crate::cluster::{Cluster, NODES};
use crate::jobs::faults::{collect_garbage, open_node, seeds};
use crate::jobs::storage::MemoryStorage;
use crate::jobs::{connect, sleep_ms, with_cluster, with_configured_cluster};
use crate::nodes::config;
use crate::world::SeededRng;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, n int); CREATE PUBLICATION p FOR TABLE t";

/// Returns the keys of the log entries in a node's store.
fn log_keys(node: &SqlNode) -> Vec<Vec<u8>> {
    let (mut history, mut keys) =
        (node.db().store().engine().iter(Cf::History, &[], &[]).unwrap(), Vec::new());
    history.seek_to_first();
    while let Some((stored, value)) = history.entry() {
        let (key, ts) = parse_history_key(stored).unwrap();
        if header(key, value).unwrap().ts == ts {
            keys.push(key.to_vec());
        }
        history.next();
    }
    keys
}

#[test]
fn only_tables_that_a_slot_can_decode_are_logged() {
    let config = DbConfig { gc_ttl_micros: 0, ..config() };
    with_configured_cluster(1, config, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.sql(&format!("{TABLE}; CREATE TABLE other (id int); CREATE UNLOGGED TABLE u (id int)")).await;
        admin.sql("CREATE DATABASE d").await;
        let mut elsewhere = connect(&node, "postgres", "d");
        elsewhere.sql(TABLE).await;
        admin.sql("PREPARE published AS INSERT INTO t VALUES ($1); PREPARE other AS INSERT INTO other VALUES (1)").await;
        // Each step is followed by the number of entries that it adds.
        for (sql, added) in [
            ("EXECUTE published (1); EXECUTE other; TRUNCATE t", 0),
            (CREATE_SLOT, 0),
            ("EXECUTE other", 0),
            ("EXECUTE published (1); EXECUTE published (2)", 1),
            ("SELECT pg_create_logical_replication_slot('x', 'test_decoding')", 0),
            ("EXECUTE other", 1),
            ("INSERT INTO u VALUES (1)", 0),
            ("SELECT pg_drop_replication_slot('x')", 0),
            ("EXECUTE other", 0),
            ("EXECUTE published (3)", 1),
            ("SELECT pg_drop_replication_slot('s')", 0),
            ("EXECUTE published (4)", 0),
        ] {
            let before = log_keys(&node);
            admin.sql(sql).await;
            elsewhere.sql("INSERT INTO t VALUES (1); DELETE FROM t").await;
            assert_eq!(log_keys(&node).iter().filter(|key| !before.contains(key)).count(), added, "{sql}");
        }
        sleep_ms(&node, 5000).await;
        collect_garbage(&node).await;
        admin.sql("VACUUM FULL").await;
        node.db().store().engine().compact(Cf::History, &[], &[]).unwrap();
        assert_eq!(log_keys(&node), Vec::<Vec<u8>>::new());
    });
}

#[test]
fn a_log_adds_no_shard_and_no_read_sees_it() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        cluster.start_all().await;
        let node = open_node(&cluster, 0, &MemoryStorage::default()).await;
        let mut admin = connect(&node, "postgres", "postgres");
        let split = |at: u32| format!("ALTER TABLE t SPLIT AT VALUES ({at}) WITH NEW SHARD");
        admin.script(&format!("{TABLE}\n{}\n{}\n{CREATE_SLOT}", split(0), split(5))).await;
        admin
            .sql("SELECT pg_logical_emit_message(true, 'a', 'b'); INSERT INTO t VALUES (2, 0), (1, 0)")
            .await;
        sleep_ms(&node, 1000).await;
        let index = node.catalog().tables().find(|table| table.name == "t").unwrap().indexes[0].id;
        let mut row = index_prefix(index).to_vec();
        put_i64(&mut row, 2, Direction::Asc);
        let ranges = node.db().store().cached_ranges();
        let shard_of = |key: &Vec<u8>| ranges.find(key).unwrap().shard;
        assert_eq!(Vec::from_iter(log_keys(&node).iter().map(shard_of)), [shard_of(&row)]);
        // Below the tombstone threshold, reads also search the history.
        let time = admin.time(&node).await;
        admin.sql("DELETE FROM t WHERE id = 2").await;
        sleep_ms(&node, 30_000).await;
        let read = format!("SELECT id FROM t AS OF SYSTEM TIME '{time}'");
        let script =
            format!("{read} ORDER BY id => 1,2\n{read} ORDER BY id DESC => 2,1\n{read} WHERE id = 2 => 2");
        admin.script(&script).await;
    });
}

#[test]
fn a_new_slot_waits_for_open_writers() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(&format!("{TABLE}\nINSERT INTO t VALUES (0); {CREATE_SLOT} => 25001")).await;
        let [mut early, mut late, mut reader] = [(); 3].map(|()| connect(&node, "postgres", "postgres"));
        reader.script("CREATE TEMP TABLE own (id int)\nBEGIN; TABLE t").await;
        early.sql("BEGIN; INSERT INTO t VALUES (1, 0)").await;
        let writers = async {
            sleep_ms(&node, 1000).await;
            // The wait blocks nobody, and does not include later transactions.
            late.sql("BEGIN; INSERT INTO t VALUES (3, 0)").await;
            early.sql("INSERT INTO t VALUES (2, 0); COMMIT").await;
        };
        join(admin.sql(CREATE_SLOT), writers).await;
        late.sql("COMMIT").await;
        reader.sql("INSERT INTO t VALUES (4, 0); COMMIT").await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert t 3|0 / insert t 4|0");
    });
}

#[test]
fn the_wait_of_a_new_slot_is_a_lock_wait() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        cluster.start_all().await;
        let (storage, mut sessions) = (MemoryStorage::default(), Vec::new());
        for node in 0..NODES {
            sessions.push(connect(&open_node(&cluster, node, &storage).await, "postgres", "postgres"));
        }
        let [first, second, observer] = &mut sessions[..] else { unreachable!("there are three nodes") };
        first.sql(&format!("{TABLE}; CREATE TABLE unpublished (id int)")).await;
        first.script("ALTER TABLE t SPLIT AT VALUES (5) WITH NEW SHARD\nSELECT pg_advisory_lock(1)").await;
        second.sql("BEGIN; INSERT INTO t VALUES (7, 0)").await;
        first.script(&format!("SET lock_timeout = 500\n{CREATE_SLOT} => 55P03\nRESET lock_timeout")).await;
        let create = format!("{CREATE_SLOT} => 40P01\nSELECT pg_advisory_unlock(1)");
        let close_cycle = async {
            cluster.sleep_ms(5000).await;
            let waiting = "SELECT wait_event_type, wait_event FROM pg_stat_activity WHERE query ~ '_slot[(]'";
            observer.script(&format!("{waiting} => Lock|transactionid")).await;
            second.sql("SELECT pg_advisory_xact_lock(1); COMMIT").await;
        };
        join(first.script(&create), close_cycle).await;
        observer.script("SELECT count(*) FROM pg_replication_slots => 0").await;

        // Two new slots wait for each other, and no lock table has a waiter.
        for session in [&mut *first, &mut *second] {
            session.sql("BEGIN; LOCK unpublished IN ROW EXCLUSIVE MODE").await;
        }
        let other = format!("{} => 40P01\nROLLBACK", CREATE_SLOT.replace("'s'", "'other'"));
        let later = async {
            cluster.sleep_ms(1).await;
            first.sql(CREATE_SLOT).await;
        };
        join(second.script(&other), later).await;
        observer.script("SELECT slot_name FROM pg_replication_slots => s").await;
    });
}

#[test]
fn a_statement_that_changes_a_logged_table_cannot_create_a_slot() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        let source = "SELECT 1 FROM pg_create_logical_replication_slot('s', 'pgoutput')";
        let script = format!(
            "{TABLE}; CREATE TABLE unpublished (id int)
             INSERT INTO t {source} => 25001
             BEGIN; LOCK t; INSERT INTO t {source} => 25001
             ROLLBACK
             SELECT count(*) FROM pg_replication_slots => 0
             INSERT INTO unpublished {source}"
        );
        admin.script(&script).await;
    });
}

#[test]
fn a_restore_warns_of_rows_that_a_slot_misses() {
    with_cluster(1, &MemoryStorage::default(), async |_, mut admin, _| {
        admin.script(&format!("{TABLE}\n{CREATE_SLOT}\nBACKUP INTO 'b'")).await;
        admin.sql("RESTORE TABLE t FROM 'b' WITH (new_name = 'unpublished')").await;
        assert!(!admin.last_job().await.contains("replication slots"));
        admin.sql("CREATE PUBLICATION everything FOR ALL TABLES").await;
        admin.sql("RESTORE TABLE t FROM 'b' WITH (new_name = 'r')").await;
        let job = admin.last_job().await;
        assert!(job.contains("replication slots do not get the rows of table \"r\""), "{job}");
    });
}

#[test]
fn a_restore_keeps_the_log_level_of_its_target() {
    let storage = MemoryStorage::default();
    let create_slot = "SELECT pg_create_logical_replication_slot('s', 'test_decoding')";
    with_cluster(1, &storage, async move |node, mut admin, _| {
        admin
            .script(&format!("CREATE TABLE t (id int)\nBACKUP INTO 'a'\n{create_slot}\nBACKUP INTO 'b'"))
            .await;
        admin.sql("RESTORE DATABASE postgres FROM 'b' WITH (new_name = 'r')").await;
        let before = log_keys(&node);
        connect(&node, "postgres", "r").sql("INSERT INTO t VALUES (1)").await;
        assert_eq!(log_keys(&node), before);
    });
    with_cluster(2, &storage, async move |_, mut admin, _| {
        let script = format!(
            "{create_slot}
             RESTORE FROM 'a'
             INSERT INTO t VALUES (2)
             SELECT data FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data ~ ':' \
             => table public.t: INSERT: id[integer]:2"
        );
        admin.script(&script).await;
    });
}

#[test]
fn a_bulk_update_logs_only_the_rechecked_version_of_a_row() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.sql("CREATE TABLE u (id int PRIMARY KEY, n int)").await;
        admin.sql("INSERT INTO u SELECT g, 0 FROM generate_series(1, 1100) g").await;
        admin.sql("SELECT pg_create_logical_replication_slot('s', 'test_decoding')").await;
        let mut holder = connect(&node, "postgres", "postgres");
        holder.sql("BEGIN; UPDATE u SET id = 0, n = 7 WHERE id = 500; DELETE FROM u WHERE id = 900").await;
        let commit = async {
            sleep_ms(&node, 100).await;
            holder.sql("COMMIT").await;
        };
        join(admin.sql("UPDATE u SET n = n + 1"), commit).await;
        let counts = "SELECT right(data, 1), count(*) FROM pg_logical_slot_get_changes('s', NULL, NULL) \
                      WHERE data ~ 'UPDATE' GROUP BY 1 ORDER BY 1";
        assert_eq!(admin.sql(counts).await, ["1|1098", "7|1", "8|1"]);
    });
}

/// Returns a configuration in which a statement restarts instead of rechecking a changed row.
fn restarting_config() -> DbConfig {
    DbConfig { cluster_version: ROW_FORWARDING - 1, ..config() }
}

#[test]
fn a_retried_statement_repeats_no_effect_outside_its_transaction() {
    with_configured_cluster(1, restarting_config(), &MemoryStorage::default(), async |node, mut admin, _| {
        let create = |name: &str| format!("pg_create_logical_replication_slot('{name}', 'test_decoding')");
        admin
            .sql("CREATE UNLOGGED TABLE u (id int PRIMARY KEY, n bigint); INSERT INTO u VALUES (1, 0)")
            .await;
        admin.sql(&format!("SELECT {}, {}, {}", create("s"), create("old"), create("moved"))).await;
        let mut holder = connect(&node, "postgres", "postgres");
        let update = |calls: &str| {
            format!(
                "WITH called AS MATERIALIZED (SELECT {calls}) \
                 UPDATE u SET n = n + added FROM (SELECT least(count(*), 1) AS added FROM called) c"
            )
        };
        let low = admin.sql("SELECT pg_current_wal_lsn()").await.remove(0);
        sleep_ms(&node, 10).await;
        let high = admin.sql("SELECT pg_current_wal_lsn()").await.remove(0);
        let message = "pg_logical_emit_message(false, 'p', 'same')";
        let advance = |lsn: &str| format!("pg_replication_slot_advance('moved', '{lsn}')");
        for sql in [
            update(&create("new")),
            update("pg_drop_replication_slot('old')"),
            update(&create("listed")),
            update("pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name ~ 'list'"),
            update(&format!("{} AS a, {} AS b", advance(&low), advance(&high))),
            update(&format!("{message} FROM generate_series(1, 2)")),
            // Only the nested statement is retried.
            format!("DO $$BEGIN PERFORM {message}; {}; PERFORM {message}; END$$", update(message)),
        ] {
            let retries = node.metrics().statement_retries.get();
            holder.sql("BEGIN; SELECT FROM u FOR UPDATE").await;
            let conflict = async {
                sleep_ms(&node, 1000).await;
                holder.sql("UPDATE u SET n = 100; COMMIT").await;
                sleep_ms(&node, 1).await;
            };
            join(admin.sql(&sql), conflict).await;
            admin.script("SELECT n FROM u => 101").await;
            assert!(node.metrics().statement_retries.get() > retries, "{sql}");
        }
        let script = "SELECT slot_name FROM pg_replication_slots ORDER BY 1 => moved,new,s
            SELECT count(*) FROM pg_logical_slot_get_changes('s', NULL, NULL) => 5";
        admin.script(script).await;
    });
}

#[test]
fn a_retried_statement_gets_the_consumed_changes_again() {
    with_configured_cluster(1, restarting_config(), &MemoryStorage::default(), async |node, mut admin, _| {
        let changes = "pg_logical_slot_get_changes('s', NULL, 1)";
        let setup = "CREATE TABLE t (id int); CREATE UNLOGGED TABLE total (id int PRIMARY KEY, n bigint)
            INSERT INTO total VALUES (1, 0)
            SELECT pg_create_logical_replication_slot('s', 'test_decoding')";
        admin.script(setup).await;
        let mut holder = connect(&node, "postgres", "postgres");
        let update = format!(
            "WITH found AS MATERIALIZED (SELECT count(*) AS added FROM {changes})
             UPDATE total SET n = n + added FROM found"
        );
        for sql in [update.clone(), format!("DO $$BEGIN {update}; END$$")] {
            admin
                .script("UPDATE total SET n = 0\nINSERT INTO t VALUES (1)\nINSERT INTO t VALUES (2), (3)")
                .await;
            holder.sql("BEGIN; UPDATE total SET n = 100").await;
            let commit = async {
                sleep_ms(&node, 1000).await;
                holder.sql("COMMIT").await;
                sleep_ms(&node, 1).await;
            };
            join(admin.sql(&sql), commit).await;
            admin.script(&format!("SELECT n FROM total => 103\nSELECT count(*) FROM {changes} => 4")).await;
        }
    });
}

#[test]
fn a_table_is_published_from_the_next_statement_of_an_open_transaction() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(&format!("CREATE TABLE t (id int); CREATE PUBLICATION p\n{CREATE_SLOT}")).await;
        let mut writer = connect(&node, "postgres", "postgres");
        writer.sql("BEGIN; INSERT INTO t VALUES (1)").await;
        admin.sql("ALTER PUBLICATION p ADD TABLE t").await;
        writer.sql("INSERT INTO t VALUES (2); COMMIT").await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert t 2");
    });
}

#[test]
fn a_retried_statement_is_logged_once() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.script(&format!("{TABLE}; INSERT INTO t VALUES (1, 0), (2, 0)\n{CREATE_SLOT}")).await;
        let mut holder = connect(&node, "postgres", "postgres");
        holder.sql("BEGIN; UPDATE t SET n = 10 WHERE id = 2").await;
        let commit = async {
            sleep_ms(&node, 1000).await;
            holder.sql("COMMIT").await;
            sleep_ms(&node, 1).await;
        };
        join(
            admin.sql("INSERT INTO t VALUES (0, 0); UPDATE t SET n = n + 1 WHERE id > 0 RETURNING n"),
            commit,
        )
        .await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        let changes = consumer.catch_up(&mut admin).await.replace(" /", ";");
        assert_eq!(changes, "update t 2|10; insert t 0|0; update t 1|1; update t 2|11");
    });
}

#[test]
fn logs_stay_whole_and_ordered_despite_moves_and_crashes() {
    for seed in seeds(2) {
        println!("seed {seed}");
        // A log that fills the write buffer is written as intents.
        let max_buffer_bytes = if seed % 2 == 0 { 1 << 20 } else { 2000 };
        let change_buffer_bytes = if seed % 3 == 1 { 5000 } else { 1 << 20 };
        let cluster = Cluster::new(seed, DbConfig { max_buffer_bytes, change_buffer_bytes, ..config() });
        cluster.run(check_logs(&cluster, SeededRng::new(seed)));
    }
}

/// Creates the slot while transactions run. Each inserts rows in a random order, deletes them again
/// and increments a counter, so the stream must continue the slot's snapshot without a gap.
async fn check_logs(cluster: &Cluster, rng: SeededRng) {
    let (storage, mut nodes) = (MemoryStorage::default(), Vec::new());
    cluster.start_all().await;
    for node in 0..NODES {
        nodes.push(open_node(cluster, node, &storage).await);
    }
    let [mut admin, mut writer, mut mover] = [(); 3].map(|()| connect(&nodes[0], "postgres", "postgres"));
    let setup =
        "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE TABLE counter (id int PRIMARY KEY, n int)
        INSERT INTO counter VALUES (0, 0); CREATE PUBLICATION p FOR TABLE t, counter
        ALTER TABLE t SPLIT AT VALUES (50) WITH NEW SHARD";
    admin.script(setup).await;
    // The changes of the last attempt to write each value of the counter.
    let (attempts, is_done) = (RefCell::new(vec![String::new()]), Cell::new(false));
    let workload = async {
        while !is_done.get() {
            let Ok(rows) = writer.run("SELECT n + 1 FROM counter FOR UPDATE").await else { continue };
            let next: usize = rows[0].parse().unwrap();
            let ids = [0, 25, 50, 75].map(|low| (low + 25 * (next as u64 % 4)) % 100 + rng.below(25));
            let value = "v".repeat(if rng.below(4) == 0 { 100_000 } else { 1 });
            let (mut steps, mut changes) = (vec!["BEGIN".to_owned()], Vec::new());
            for id in ids {
                steps.push(format!("INSERT INTO t VALUES ({id}, '{value}')"));
                changes.push(format!("insert t {id}|{value}"));
                steps.push("SAVEPOINT s; UPDATE t SET v = v || 'undone'; ROLLBACK TO s".to_owned());
            }
            for id in ids.into_iter().rev() {
                steps.push(format!("DELETE FROM t WHERE id = {id}"));
                changes.push(format!("delete t {id}|NULL"));
            }
            steps.push(format!("UPDATE counter SET n = {next}; COMMIT"));
            changes.push(format!("update counter 0|{next}"));
            attempts.borrow_mut().truncate(next);
            attempts.borrow_mut().push(changes.join("; "));
            for step in steps {
                cluster.sleep_ms(rng.below(40)).await;
                if let Err(error) = writer.run(&step).await {
                    assert!(!error.state().as_str().starts_with("XX"), "{step:.100}: {error}");
                    writer.sql("ROLLBACK").await;
                    break;
                }
            }
        }
    };
    let faults = async {
        for _ in 0..10 {
            cluster.sleep_ms(rng.below(1000)).await;
            let (node, at) = (rng.below(NODES as u64) as usize, 25 * (1 + rng.below(3)));
            match rng.below(5) {
                0 => drop(mover.run(&format!("ALTER TABLE t SPLIT AT VALUES ({at}) WITH NEW SHARD")).await),
                1 => drop(mover.run(&format!("ALTER TABLE t MERGE AT VALUES ({at})")).await),
                2 if node > 0 => {
                    cluster.crash(node);
                    cluster.sleep_ms(rng.below(3000)).await;
                    cluster.start(node).await;
                    open_node(cluster, node, &storage).await;
                }
                _ => {
                    let shards = nodes[0].db().store().cached_ranges().shard_ids().to_vec();
                    let shard = shards[rng.below(shards.len() as u64) as usize];
                    drop(nodes[0].db().relocate_lease(shard, node as u64 + 1, &Default::default()).await);
                }
            }
        }
    };
    let create_slot = async {
        cluster.sleep_ms(rng.below(2000)).await;
        let mut creator = super::consumer::connect(&nodes[0], "postgres").unwrap();
        creator.sql("BEGIN ISOLATION LEVEL REPEATABLE READ").await;
        creator.sql("CREATE_REPLICATION_SLOT s LOGICAL pgoutput (SNAPSHOT 'use')").await;
        creator
    };
    let finish = async {
        let (creator, ()) = join(create_slot, faults).await;
        cluster.sleep_ms(2000).await;
        is_done.set(true);
        creator
    };
    let (mut creator, ()) = join(finish, workload).await;
    let first: usize = creator.sql("SELECT n + 1 FROM counter").await[0].parse().unwrap();
    let last: usize = admin.sql("SELECT n FROM counter").await[0].parse().unwrap();
    let mut consumer = Consumer::start(&nodes[0], "p", Lsn(0)).await.unwrap();
    let (changes, expected) =
        (consumer.catch_up(&mut admin).await, attempts.borrow()[first..=last].join(" / "));
    assert!(first <= last && changes == expected, "{first} to {last}: {}", changes.replace("vv", ""));
}

/// Returns node 0 and a session there. The table `far` has a shard that node 1 leads.
async fn with_far_table(cluster: &Cluster) -> (std::sync::Arc<SqlNode>, crate::nodes::Client) {
    let first = cluster.start_all().await;
    assert!(first == 0 || cluster.transfer_lease(first, 0).await);
    let node = open_node(cluster, 0, &MemoryStorage::default()).await;
    let mut admin = connect(&node, "postgres", "postgres");
    admin.script(&format!("{TABLE}\nCREATE TABLE far (id int)\n{CREATE_SLOT}")).await;
    let far = node.catalog().tables().find(|table| table.name == "far").unwrap().row_storage();
    cluster.split_new_shard(&far.bounds().0, 1).await;
    (node, admin)
}

#[test]
fn a_stream_does_not_need_a_shard_without_published_tables() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let (node, mut admin) = with_far_table(&cluster).await;
        cluster.network.set_link(1, 2, cairn_kv::sim::Link { cut: true, ..Default::default() });
        admin.script("TABLE far => 57P03\nINSERT INTO t VALUES (1, 1)").await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert t 1|1");
        consumer.confirm(consumer.position).await;
        admin.script("SELECT pg_sleep(1)\nDELETE FROM t").await;
        assert_eq!(consumer.catch_up(&mut admin).await, "delete t 1|NULL");
    });
}

#[test]
fn a_stream_waits_for_a_shard_with_a_published_table() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let (node, mut admin) = with_far_table(&cluster).await;
        admin.script("ALTER PUBLICATION p ADD TABLE far\nINSERT INTO far VALUES (1)").await;
        let set_cut = |cut| cluster.network.set_link(1, 2, cairn_kv::sim::Link { cut, ..Default::default() });
        set_cut(true);
        admin.sql("INSERT INTO t VALUES (1, 1)").await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        let end_ms = cluster.now_ms() + 60_000;
        let error = loop {
            assert!(cluster.now_ms() < end_ms, "the stream must not wait forever");
            match consumer.poll().await {
                Ok(transactions) => assert!(transactions.is_empty(), "{transactions:?}"),
                Err(error) => break error,
            }
        };
        assert_eq!(error.state().as_str(), "57P03");
        consumer.client.0.close().await;
        drop(consumer);
        set_cut(false);
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert far 1 / insert t 1|1");
    });
}

#[test]
fn a_log_is_found_beside_a_dropped_table() {
    for (shrink_log_scope, expected) in [(false, "insert t 1|1"), (true, "")] {
        let faults = cairn_txn::TestingKnobs { shrink_log_scope, ..Default::default() };
        let cluster = Cluster::new(1, DbConfig { faults, ..config() });
        cluster.run(async {
            let (node, mut admin) = with_far_table(&cluster).await;
            let script = "CREATE PUBLICATION q FOR TABLE far
                SELECT pg_replication_slot_advance('s', pg_current_wal_lsn())
                INSERT INTO far VALUES (1); INSERT INTO t VALUES (1, 1)
                DROP TABLE far";
            admin.script(script).await;
            cluster.sleep_ms(5000).await;
            collect_garbage(&node).await;
            let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
            assert_eq!(consumer.catch_up(&mut admin).await, expected);
        });
    }
}

#[test]
fn a_log_is_found_beside_a_table_that_is_no_longer_published() {
    for (shrink_log_scope, expected) in [(false, "insert t 1|1"), (true, "")] {
        let faults = cairn_txn::TestingKnobs { shrink_log_scope, ..Default::default() };
        let cluster = Cluster::new(1, DbConfig { faults, ..config() });
        cluster.run(async {
            let (node, mut admin) = with_far_table(&cluster).await;
            let mut writer = connect(&node, "postgres", "postgres");
            admin.sql("CREATE PUBLICATION q FOR TABLE far").await;
            writer.sql("BEGIN; INSERT INTO far VALUES (1)").await;
            admin
                .script("DROP PUBLICATION q\nSELECT pg_replication_slot_advance('s', pg_current_wal_lsn())")
                .await;
            writer.sql("INSERT INTO t VALUES (1, 1); COMMIT").await;
            let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
            assert_eq!(consumer.catch_up(&mut admin).await, expected);
        });
    }
}

#[test]
fn a_stream_follows_a_table_through_a_tablespace() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        let script = format!(
            "CREATE TABLESPACE eu WITH (regions = 'eu')\n{TABLE}\n{CREATE_SLOT}
             ALTER TABLE t SET TABLESPACE eu
             INSERT INTO t VALUES (1, 1)
             ALTER TABLE t SET TABLESPACE pg_default"
        );
        admin.script(&script).await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert t 1|1");
    });
}
