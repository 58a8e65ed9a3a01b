//! Replication slots: privileges, ownership, snapshots, invalidation and failover.
//!
//! Set `CAIRN_SEEDS=100` to run the randomized test with more seeds.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use cairn_sql::replication::pgoutput::Lsn;
use cairn_txn::DbConfig;
use futures_util::future::{join3, select};

use super::CREATE_SLOT;
use super::consumer::{self, Consumer};
use crate::cluster::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES};
use crate::jobs::faults::{collect_garbage, open_node, seeds};
use crate::jobs::storage::MemoryStorage;
use crate::jobs::{column, connect, sleep_ms, with_cluster, with_configured_cluster};
use crate::nodes::config;
use crate::sink::TextSink;
use crate::world::SeededRng;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY); CREATE PUBLICATION p FOR TABLE t";

#[test]
fn slots_need_the_replication_attribute() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(&format!("CREATE ROLE r LOGIN REPLICATION; CREATE ROLE u LOGIN IN ROLE r\n{CREATE_SLOT}"))
            .await;
        assert_eq!(consumer::connect(&node, "u").err().unwrap().state().as_str(), "42501");
        let script = "SELECT pg_create_logical_replication_slot('x', 'pgoutput') => 42501
            SELECT pg_drop_replication_slot('s') => 42501
            SELECT pg_replication_slot_advance('s', pg_current_wal_lsn()) => 42501
            SELECT * FROM pg_logical_slot_peek_changes('s', NULL, NULL) => 42501
            SELECT slot_name FROM cairn_internal.replication_slots => s
            DROP_REPLICATION_SLOT s => 42601";
        connect(&node, "u", "postgres").script(script).await;
        let mut sender = consumer::connect(&node, "r").unwrap();
        let script = "IDENTIFY_SYSTEM
            CREATE_REPLICATION_SLOT s LOGICAL pgoutput => 42710
            CREATE_REPLICATION_SLOT \"X\" LOGICAL pgoutput => 42602
            CREATE_REPLICATION_SLOT x LOGICAL decoderbufs => 0A000
            CREATE_REPLICATION_SLOT x PHYSICAL => 0A000
            START_REPLICATION SLOT s LOGICAL FFFFFFFF/0 (proto_version '1', publication_names 'p') => 22023";
        sender.script(script).await;
        admin.script("SELECT backend_type FROM pg_stat_activity WHERE usename = 'r' => walsender").await;
        admin.sql("ALTER ROLE r NOREPLICATION").await;
        sender.script("DROP_REPLICATION_SLOT s => 42501").await;
    });
}

#[test]
fn a_snapshot_and_its_stream_have_each_commit_once() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin
            .script(&format!(
                "{TABLE}; CREATE ROLE r LOGIN REPLICATION; GRANT SELECT ON t TO r\nINSERT INTO t VALUES (1)"
            ))
            .await;
        let [mut exporter, mut user] = [(); 2].map(|()| consumer::connect(&node, "r").unwrap());
        let slot = exporter.sql("CREATE_REPLICATION_SLOT s LOGICAL pgoutput").await.remove(0);
        let begin = "BEGIN ISOLATION LEVEL REPEATABLE READ";
        user.script(&format!(
            "{begin}\nCREATE_REPLICATION_SLOT x TEMPORARY LOGICAL pgoutput (SNAPSHOT 'use')"
        ))
        .await;
        admin.sql("INSERT INTO t VALUES (2)").await;
        sleep_ms(&node, 30_000).await;
        let import = format!("{begin}; SET TRANSACTION SNAPSHOT '{}'", column(&slot, 2));
        user.script(&format!("TABLE t => 1\nCOMMIT\n{import}\nTABLE t => 1")).await;
        admin.script("SELECT pg_drop_replication_slot('x') => 55006").await;
        user.0.close().await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert t 2");
        admin.script("SELECT slot_name, active, sync_state FROM pg_replication_slots, pg_stat_replication => s|t|async").await;
        exporter.script("DROP_REPLICATION_SLOT s => 55006").await;
        // Neither a position that was not sent nor a lower one may move the slot.
        admin.sql("INSERT INTO t VALUES (3)").await;
        consumer.confirm(Lsn(u64::MAX)).await;
        consumer.confirm(Lsn(1)).await;
        consumer.client.0.close().await;
        let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
        assert_eq!(consumer.catch_up(&mut admin).await, "insert t 3");
        admin.sql("DROP PUBLICATION p").await;
        assert_eq!(failure(&mut consumer).await, "42704");
        exporter.sql("DROP_REPLICATION_SLOT s WAIT").await;
    });
}

/// Follows the backfill of Zero 1.11.3. If a table has a file node, Zero requires ascending `ctid`s
/// and resumes after the last one, which here would skip the keys that follow the negative ones.
#[test]
fn a_backfill_reads_all_rows_after_its_slot_is_gone() {
    for key in ["int", "text"] {
        with_cluster(1, &MemoryStorage::default(), async move |node, mut admin, _| {
            let setup = format!(
                "CREATE TABLE t (id {key} PRIMARY KEY, n int)
                INSERT INTO t SELECT g - 3, g FROM generate_series(1, 5) g
                CREATE ROLE r LOGIN REPLICATION; GRANT SELECT ON t TO r"
            );
            admin.script(&setup).await;
            let mut exporter = consumer::connect(&node, "r").unwrap();
            let slot = exporter.sql("CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput").await.remove(0);
            let mut reader = connect(&node, "r", "postgres");
            reader.sql("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY").await;
            reader.sql("SET LOCAL statement_timeout = 0").await;
            reader.sql(&format!("SET TRANSACTION SNAPSHOT '{}'", column(&slot, 2))).await;
            exporter.0.close().await;
            admin.sql("DELETE FROM t WHERE n > 3").await;
            let script = "LOCK TABLE t IN ACCESS SHARE MODE
                SELECT relkind, pg_relation_filenode(oid) IS NULL FROM pg_class WHERE oid = to_regclass('t') => r|t
                SELECT count(*), sum(pg_column_size(n)) FROM t => 5|20
                SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0
                SET LOCAL enable_indexscan = off; SET LOCAL enable_indexonlyscan = off
                SET LOCAL enable_bitmapscan = off";
            reader.script(script).await;
            let mut output = TextSink::default();
            reader.0.simple_query("COPY (SELECT n, ctid::text FROM t) TO STDOUT", &mut output).await.unwrap();
            let rows = String::from_utf8(output.copy_data.concat()).unwrap();
            let mut numbers: Vec<_> = rows.lines().map(|row| row.split_once("\t(").unwrap().0).collect();
            numbers.sort_unstable();
            assert_eq!(numbers, ["1", "2", "3", "4", "5"], "{key}");
        });
    }
}

/// Returns the SQLSTATE with which a stream ends.
async fn failure(consumer: &mut Consumer) -> String {
    loop {
        if let Err(error) = consumer.poll().await {
            return error.state().as_str().to_owned();
        }
    }
}

#[test]
fn an_abandoned_slot_is_invalidated_and_releases_the_history() {
    for (setting, reason) in [
        ("max_history_pin_age = '70s'", "max_history_pin_age"),
        ("max_history_pin_size = '1kB'", "max_history_pin_size"),
        ("max_history_pin_size = -1", "disk"),
    ] {
        let config = DbConfig { gc_ttl_micros: 0, ..config() };
        with_configured_cluster(1, config, &MemoryStorage::default(), async move |node, mut admin, _| {
            admin
                .script(&format!(
                    "ALTER SYSTEM SET {setting}\n{TABLE}\n{CREATE_SLOT}\nINSERT INTO t VALUES (1)"
                ))
                .await;
            node.is_disk_low.store(reason == "disk", Ordering::Relaxed);
            let read = format!("SELECT * FROM t AS OF SYSTEM TIME '{}'", admin.time(&node).await);
            admin.sql("TRUNCATE t; ALTER ROLE postgres SET wal_sender_timeout = '2s'").await;
            admin.script("CREATE TABLE other AS SELECT repeat('x', 5000)\nDELETE FROM other").await;
            sleep_ms(&node, 40_000).await;
            collect_garbage(&node).await;
            let mut consumer = Consumer::start(&node, "p", Lsn(0)).await.unwrap();
            assert_eq!(consumer.catch_up(&mut admin).await, "insert t 1 / truncate t");
            assert_eq!(failure(&mut consumer).await, "57P01");
            sleep_ms(&node, 40_000).await;
            collect_garbage(&node).await;
            admin
                .script(&format!(
                    "SELECT wal_status, restart_lsn FROM pg_replication_slots => lost|NULL\n{read} => 72000"
                ))
                .await;
            let error = Consumer::start(&node, "p", Lsn(0)).await.err().unwrap();
            assert!(error.fields().detail.as_ref().unwrap().contains(reason), "{error:?}");
            admin.script(&format!("SELECT pg_drop_replication_slot('s')\n{CREATE_SLOT}")).await;
        });
    }
}

#[test]
fn copies_of_a_database_have_its_publications_but_not_its_slots() {
    with_cluster(1, &MemoryStorage::default(), async |node, mut admin, _| {
        admin.sql("CREATE DATABASE d").await;
        let mut other = connect(&node, "postgres", "d");
        other
            .script(&format!(
                "{TABLE} WHERE (id > 1); CREATE PUBLICATION q FOR TABLES IN SCHEMA public\n{CREATE_SLOT}"
            ))
            .await;
        other.0.close().await;
        assert_eq!(Consumer::start(&node, "p", Lsn(0)).await.err().unwrap().state().as_str(), "55000");
        let script = "CREATE DATABASE copy TEMPLATE d
            BACKUP DATABASE d INTO 'b'
            DROP DATABASE d
            RESTORE DATABASE d FROM 'b'
            TABLE pg_replication_slots =>";
        admin.script(&format!("{script}\n{CREATE_SLOT}")).await;
        for database in ["copy", "d"] {
            let query =
                "SELECT pubname, tablename, rowfilter FROM pg_publication_tables => p|t|(id > 1),q|t|NULL";
            connect(&node, "postgres", database).script(query).await;
        }
    });
}

#[test]
fn a_subscriber_sees_the_right_total_despite_faults() {
    for seed in seeds(2) {
        println!("seed {seed}");
        let change_buffer_bytes = if seed % 3 == 1 { 5000 } else { 1 << 20 };
        // Only the slot's pin keeps the history.
        let cluster = Cluster::new(seed, DbConfig { gc_ttl_micros: 0, change_buffer_bytes, ..config() });
        cluster.run(check_bank(&cluster, SeededRng::new(seed)));
    }
}

async fn check_bank(cluster: &Cluster, rng: SeededRng) {
    let (storage, mut nodes) = (MemoryStorage::default(), Vec::new());
    cluster.set_clock_offset(rng.below(NODES as u64) as usize, rng.below(MAX_CLOCK_SKEW_MICROS / 2));
    cluster.start_all().await;
    for node in 0..NODES {
        nodes.push(open_node(cluster, node, &storage).await);
    }
    let mut client = connect(&nodes[0], "postgres", "postgres");
    let setup = "CREATE TABLE accounts (id int PRIMARY KEY, balance int, version int)
        INSERT INTO accounts SELECT generate_series(0, 3), 0, 0
        ALTER TABLE accounts SPLIT AT VALUES (2) WITH NEW SHARD";
    client.script(&format!("CREATE PUBLICATION p FOR ALL TABLES\n{CREATE_SLOT}\n{setup}")).await;
    let (nodes, is_done, end) = (RefCell::new(nodes), Cell::new(false), Cell::new(Lsn(u64::MAX)));
    let crashed = Cell::new(None);
    let workload = async {
        while !is_done.get() {
            let (from, to) = (rng.below(2), 2 + rng.below(2));
            let sql = match rng.below(40) {
                0 => "ALTER TABLE accounts ALTER balance TYPE bigint USING balance + 0".to_owned(),
                1 => "ALTER TABLE accounts MERGE AT VALUES (2)".to_owned(),
                2..5 => "ALTER TABLE accounts SPLIT AT VALUES (2) WITH NEW SHARD".to_owned(),
                5..7 => "VACUUM accounts".to_owned(),
                amount => format!(
                    "UPDATE accounts SET balance = balance + {amount} * (id / 2 * 2 - 1), version = version + 1
                     WHERE id IN ({from}, {to})"
                ),
            };
            if let Err(error) = client.run(&sql).await {
                assert!(!["XX000", "42601"].contains(&error.state().as_str()), "{sql}: {error}");
            }
            cluster.sleep_ms(rng.below(300)).await;
        }
        end.set(client.sql("SELECT pg_current_wal_lsn()").await[0].parse().unwrap());
    };
    let faults = async {
        for _ in 0..5 {
            cluster.sleep_ms(rng.below(2000)).await;
            let victim = rng.below(NODES as u64) as usize;
            if victim == 0 || rng.below(3) == 0 {
                cluster.isolate(victim);
            } else {
                crashed.set(Some(victim));
                cluster.crash(victim);
            }
            cluster.sleep_ms(100 + rng.below(3000)).await;
            cluster.network.heal();
            if crashed.get().is_some() {
                cluster.start(victim).await;
                let node = open_node(cluster, victim, &storage).await;
                nodes.borrow_mut()[victim] = node;
                crashed.set(None);
            }
        }
        cluster.sleep_ms(3000).await;
        is_done.set(true);
    };
    let mut replica = Replica::default();
    let subscriber = async {
        for _ in 0..1000 {
            let gateway = rng.below(NODES as u64) as usize;
            let node = nodes.borrow()[gateway].clone();
            let crash = async {
                while crashed.get() != Some(gateway) {
                    cluster.sleep_ms(20).await;
                }
            };
            let session = async {
                let Ok(mut consumer) = Consumer::start(&node, "p", replica.position).await else { return };
                while let Ok(transactions) = consumer.poll().await
                    && rng.below(50) != 0
                {
                    transactions.iter().for_each(|changes| replica.apply(changes));
                    replica.position = consumer.position;
                    consumer.confirm(replica.position).await;
                }
                consumer.client.0.close().await;
            };
            drop(select(Box::pin(crash), Box::pin(session)).await);
            if replica.position >= end.get() {
                return;
            }
            cluster.sleep_ms(rng.below(500)).await;
        }
        panic!("the subscriber did not catch up");
    };
    join3(workload, faults, subscriber).await;
    let rows = replica.accounts.iter().map(|(id, (balance, version))| format!("{id}|{balance}|{version}"));
    assert_eq!(Vec::from_iter(rows), client.sql("TABLE accounts ORDER BY id").await);
    assert!(replica.accounts[&0].1 > 0);
}

/// A subscriber's durable state.
#[derive(Default)]
struct Replica {
    /// The balance and the number of updates.
    accounts: BTreeMap<i64, (i64, i64)>,
    position: Lsn,
}

impl Replica {
    fn apply(&mut self, changes: &[String]) {
        for change in changes {
            let row = change.rsplit(' ').next().unwrap();
            let [id, balance, version] = [0, 1, 2].map(|position| column(row, position).parse().unwrap());
            let previous = self.accounts.insert(id, (balance, version)).map_or(-1, |(_, version)| version);
            assert_eq!(version, previous + 1, "a change was lost or repeated before {change}");
        }
        assert_eq!(self.accounts.values().map(|(balance, _)| balance).sum::<i64>(), 0, "{changes:?}");
    }
}
