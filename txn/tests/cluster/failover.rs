//! Scenario tests of individual transactions during lease transfers and node failures: resuming
//! transactions and their locks, bulk loads, snapshots, unresponsive gateways, canceled commits,
//! and catalog version checks between gateways.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::engine::{Cf, WriteBatch};
use cairn_kv::env::{BoxFuture, NodeId, Runtime};
use cairn_kv::sim::{Link, SimRng};
use cairn_txn::rpc::{CallError, RpcClient};
use cairn_txn::{
    CancelToken, CatalogVersion, Db, DbConfig, Isolation, LockStrength, Scan, TestingKnobs, Txn, TxnError,
    TxnOptions,
};
use futures_util::FutureExt;
use parking_lot::Mutex;

use super::client::assert_nothing_is_left;
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, delayed, id};
use super::{bytes, get, put, put_with_retry};

fn options(isolation: Isolation) -> TxnOptions {
    TxnOptions { isolation, ..TxnOptions::default() }
}

/// Returns a configuration in which keys before `x` are rows. By default all keys are objects.
fn with_rows() -> DbConfig {
    DbConfig { object_keys_start: bytes("x"), ..DbConfig::default() }
}

/// Transfers the lease from `leader` to the next node, waits until that node holds it, and returns
/// the node.
async fn move_lease(cluster: &Cluster, leader: usize) -> usize {
    let to = (leader + 1) % NODES;
    // The target may have to catch up first.
    while !cluster.transfer_lease(leader, to).await {
        cluster.sleep_ms(5).await;
    }
    let next = cluster.wait_for_leader(1_000).await;
    assert_eq!(next, to);
    next
}

#[test]
fn only_locks_bind_a_transaction_to_a_lease() {
    for seed in 0..5 {
        for isolation in [Isolation::ReadCommitted, Isolation::Serializable] {
            let cluster = Cluster::new(seed, super::without_handovers(DbConfig::default()));
            cluster.run(async {
                let leader = cluster.start_all().await;
                let db = cluster.db(leader).expect("node is running");
                // `db` is on the current leaseholder, and `other` on the next one.
                let other = cluster.db((leader + 1) % NODES).expect("node is running");
                let (mut idle, mut awaited) = (db.begin(options(isolation)), other.begin(options(isolation)));
                let (mut reads, mut locks) = (db.begin(options(isolation)), db.begin(options(isolation)));
                assert_eq!(reads.get(b"a").await.expect("get"), None);
                assert_eq!(locks.get_for_update(b"b").await.expect("get"), None);
                let mut elsewhere = other.begin(options(isolation));
                assert_eq!(elsewhere.get(b"a").await.expect("get"), None);
                move_lease(&cluster, leader).await;
                put_with_retry(&other, "a", "1").await.expect("put");
                for txn in [&mut idle, &mut awaited] {
                    txn.begin_statement().await.expect("it has done nothing");
                    assert_eq!(txn.get(b"a").await.expect("get"), Some(bytes("1")));
                    txn.put(bytes("c"), bytes("1")).await.expect("put");
                    txn.commit().await.expect("commit");
                }
                let found = locks.get(b"a").await;
                assert!(matches!(found, Err(TxnError::Retry { .. })), "{found:?}");
                assert!(
                    locks.restart_statement().await.is_err(),
                    "only the whole transaction can be retried"
                );
                locks.rollback().await;
                // These have only a snapshot, so the next leaseholder can serve them.
                for txn in [&mut reads, &mut elsewhere] {
                    txn.begin_statement().await.expect("begins");
                    let expected = (isolation == Isolation::ReadCommitted).then(|| bytes("1"));
                    assert_eq!(txn.get(b"a").await.expect("get"), expected, "seed {seed}");
                    txn.commit().await.expect("commit");
                }
            });
        }
    }
}

/// How the old leaseholder loses its lease.
#[derive(Clone, Copy, Debug, PartialEq)]
enum LeaseLoss {
    Transfer,
    Crash,
}

/// Takes the lease away from `leader` and returns the next leaseholder.
async fn lose_lease(cluster: &Cluster, leader: usize, how: LeaseLoss) -> usize {
    match how {
        LeaseLoss::Transfer => move_lease(cluster, leader).await,
        LeaseLoss::Crash => {
            cluster.crash(leader);
            cluster.wait_for_leader(2_000).await
        }
    }
}

#[test]
fn remote_transaction_survives_a_lease_change() {
    for (seed, how) in (0..12).flat_map(|seed| [(seed, LeaseLoss::Transfer), (seed, LeaseLoss::Crash)]) {
        for isolation in [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable] {
            // For half of the seeds, the first writes are already intents, including the one for
            // the highest key.
            let max_buffer_bytes = if seed % 4 < 2 { 1 } else { DbConfig::default().max_buffer_bytes };
            let cluster = Cluster::new(seed, DbConfig { max_buffer_bytes, ..DbConfig::default() });
            cluster.run(async {
                let leader = cluster.start_all().await;
                // The gateway is on the next leaseholder or on the third node.
                let node = (leader + 1 + seed as usize % 2) % NODES;
                let db = cluster.db(node).expect("node is running");
                put_with_retry(&db, "b", "1").await.expect("put");
                let mut txn = db.begin(options(isolation));
                txn.lock(b"o", LockStrength::Share).await.expect("free");
                txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
                assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
                assert_eq!(txn.get_for_update(b"b").await.expect("free"), Some(bytes("1")));
                assert_eq!(txn.get(b"c").await.expect("get"), None);
                for key in ["a", "f", "e"] {
                    txn.put(bytes(key), bytes("1")).await.expect("put");
                }
                // Another transaction waits for the lock, and keeps waiting across the lease
                // change.
                let waits = async {
                    let mut waiter = db.begin(options(Isolation::ReadCommitted));
                    let found = waiter.get_for_update(b"a").await.expect("granted");
                    waiter.rollback().await;
                    found
                };
                let continue_txn = async {
                    cluster.sleep_ms(50).await;
                    let next = lose_lease(&cluster, leader, how).await;
                    assert_eq!(
                        cluster.db(next).expect("node is the leader").resumed_txn_count(),
                        1,
                        "seed {seed} {how:?}"
                    );
                    cluster.sleep_ms(seed * 200).await;
                    txn.begin_statement().await.expect("begins");
                    assert_eq!(txn.get(b"a").await.expect("reads its own write"), Some(bytes("1")));
                    assert_eq!(txn.get_for_update(b"d").await.expect("free"), None);
                    txn.put(bytes("d"), bytes("1")).await.expect("put");
                    txn.commit().await.expect("transaction is resumed");
                };
                let (found, ()) = futures_util::join!(waits, continue_txn);
                assert_eq!(found, Some(bytes("1")), "seed {seed} {how:?}: its lock was kept");
                for key in ["a", "d", "e", "f"] {
                    let found = get(&db, key).await.expect("get");
                    assert_eq!(found, Some(bytes("1")), "seed {seed} {how:?}: {key}");
                }
            });
        }
    }
}

/// A transaction that is waiting for a lock sends no new requests either.
#[test]
fn idle_transaction_survives_many_lease_changes() {
    for seed in 0..6 {
        // For even seeds, the transaction has intents.
        let max_buffer_bytes = if seed % 2 == 0 { 1 } else { DbConfig::default().max_buffer_bytes };
        let cluster = Cluster::new(seed, DbConfig { max_buffer_bytes, ..DbConfig::default() });
        cluster.run(async {
            let mut leader = cluster.start_all().await;
            let db = cluster.db((leader + 2) % NODES).expect("node is running");
            let mut txn = db.begin(options(Isolation::Serializable));
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            for key in ["a", "f", "e"] {
                txn.put(bytes(key), bytes("1")).await.expect("put");
            }
            let waits = async {
                let mut waiter = db.begin(options(Isolation::ReadCommitted));
                waiter.lock(b"x", LockStrength::Exclusive).await.expect("free");
                let found = waiter.get_for_update(b"a").await.expect("granted");
                waiter.rollback().await;
                found
            };
            let idles = async {
                for pause in [50, 50, 3_000, 50, 50] {
                    cluster.sleep_ms(pause).await;
                    leader = move_lease(&cluster, leader).await;
                }
                txn.commit().await.expect("transaction is resumed");
            };
            let (found, ()) = futures_util::join!(waits, idles);
            assert_eq!(found, Some(bytes("1")), "seed {seed}: its lock was kept");
            assert_eq!(get(&db, "f").await.expect("get"), Some(bytes("1")), "seed {seed}");
        });
    }
}

/// It keeps all the state that it acquired through local calls: locks of each kind, observed
/// values, reads, intents and blocks.
#[test]
fn resumable_local_transaction_survives_lease_changes() {
    let levels = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable];
    for (seed, isolation) in (0..12).flat_map(|seed| levels.map(|level| (seed, level))) {
        let (has_intents, moves) = (seed % 2 == 0, seed / 2 % 4);
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let mut leader = cluster.start_all().await;
            let db = cluster.db(leader).expect("node is running");
            let other = cluster.db((leader + 1) % NODES).expect("node is running");
            put_with_retry(&db, "b", "1").await.expect("put");
            let mut txn = db.begin(options(isolation));
            txn.lock(b"x", LockStrength::Share).await.expect("free");
            txn.lock(b"y", LockStrength::Exclusive).await.expect("free");
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            assert_eq!(txn.get(b"c").await.expect("get"), None);
            txn.put(bytes("a"), bytes("1")).await.expect("put");
            if has_intents {
                let rows = (0..100).map(|at| (bytes(&format!("table{at:03}")), bytes("1")));
                txn.insert_new(rows.collect()).await.expect("new");
            }
            assert_eq!(txn.get_for_update(b"b").await.expect("free"), Some(bytes("1")));
            let savepoint = txn.writes.savepoint();
            assert_eq!(txn.get_for_update(b"d").await.expect("free"), None);
            let is_free = async |key: &[u8], strength| {
                let mut rival = other.begin(options(Isolation::ReadCommitted));
                let is_free = rival.try_lock(key, strength).await.expect("request succeeds");
                rival.rollback().await;
                is_free
            };
            let waits = async {
                let mut waiter = other.begin(options(Isolation::ReadCommitted));
                let found = waiter.get_for_update(b"b").await.expect("granted");
                waiter.rollback().await;
                found
            };
            let continue_txn = async {
                cluster.sleep_ms(50).await;
                txn.make_resumable().await;
                for pause in [0, 3_000, 50].into_iter().take(moves as usize) {
                    cluster.sleep_ms(pause).await;
                    leader = move_lease(&cluster, leader).await;
                }
                assert!(is_free(b"x", LockStrength::Share).await, "seed {seed}");
                for key in [b"x", b"y", b"a", b"d"] {
                    assert!(!is_free(key, LockStrength::Exclusive).await, "seed {seed}: {key:?}");
                }
                txn.rollback_to(savepoint).await.expect("transaction is resumed");
                assert!(is_free(b"d", LockStrength::Exclusive).await, "seed {seed}");
                txn.begin_statement().await.expect("begins");
                assert_eq!(txn.get(b"a").await.expect("reads its own write"), Some(bytes("1")));
                assert_eq!(txn.get(b"table050").await.expect("get").is_some(), has_intents);
                txn.put(bytes("b"), bytes("2")).await.expect("put");
                txn.commit().await.expect("transaction is resumed");
            };
            let (found, ()) = futures_util::join!(waits, continue_txn);
            assert_eq!(found, Some(bytes("2")), "seed {seed}: its lock was kept");
            assert_eq!(get(&other, "a").await.expect("get"), Some(bytes("1")), "seed {seed}");
            assert_eq!(get(&other, "table099").await.expect("get").is_some(), has_intents, "seed {seed}");
            cluster.sleep_ms(5_000).await;
            assert_nothing_is_left(
                &*cluster.machines[leader].engine,
                &cluster.db(leader).expect("node is running"),
            );
        });
    }
}

/// The node's store loses its liveness support and therefore the lease, but its gateway stays
/// responsive.
#[test]
fn transaction_survives_a_hung_sync_on_its_own_node() {
    for seed in 0..10 {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db(leader).expect("node is running");
            let other = cluster.db((leader + 1) % NODES).expect("node is running");
            cluster.sleep_ms(1_000 + seed * 53).await;
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            txn.put(bytes("a"), bytes("1")).await.expect("put");
            assert!(txn.make_resumable().await);
            cluster.machines[leader].env.disk.stall_until((cluster.now_ms() + 1_200) * 1_000_000);
            put_with_retry(&other, "b", "1").await.expect("put");
            cluster.sleep_ms(4_000).await;
            assert!(!db.has_lease(), "seed {seed}");
            assert_ne!(cluster.wait_for_leader(1_000).await, leader, "seed {seed}");
            txn.commit().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        });
    }
}

/// The peers of a node with a hung disk lose their links to it at different times, so one can still
/// relay a ping for the other. That route is useless once the relay has withdrawn its support, and
/// the next leaseholder must not wait for a response through it.
#[test]
fn a_relay_does_not_prolong_the_failover_after_a_hung_sync() {
    let outage_ms = |seed: u64| {
        let cluster = Cluster::new(seed, DbConfig { relays_requests: true, ..with_rows() });
        cluster.run(async {
            let leader = cluster.start_all().await;
            let other = cluster.db((leader + 1) % NODES).expect("node is running");
            cluster.sleep_ms(1_000 + seed * 7).await;
            cluster.machines[leader].env.disk.set_sync_nanos(5_000_000_000, 5_000_000_000);
            let began = cluster.now_ms();
            put_with_retry(&other, "a", "1").await.expect("put");
            cluster.now_ms() - began
        })
    };
    // The node requests support for another 200 ms, and the support lasts 500 ms. That leaves
    // 100 ms for the election and the commit.
    let outages: Vec<u64> = (0..100).map(outage_ms).collect();
    assert!(outages.iter().all(|ms| *ms < 800), "{outages:?}");
}

/// The snapshot stays readable under this lease and the next, and the reads are still validated at
/// commit.
#[test]
fn resumable_transaction_keeps_its_snapshot_and_reads() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let db = cluster.db(leader).expect("node is running");
        // Wait out the start of the lease, during which nothing is collected.
        cluster.sleep_ms(4_000).await;
        put_with_retry(&db, "a", "1").await.expect("put");
        let mut txn = db.begin(TxnOptions::default());
        assert_eq!(txn.get(b"b").await.expect("get"), None);
        put_with_retry(&db, "a", "2").await.expect("put");
        txn.make_resumable().await;
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        let next = cluster.db(move_lease(&cluster, leader).await).expect("node is running");
        assert_eq!(get(&next, "c").await.expect("get"), None);
        put_with_retry(&next, "b", "1").await.expect("put");
        cluster.sleep_ms(4_000).await;
        next.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        assert_eq!(txn.get(b"a").await.expect("get"), Some(bytes("1")));
        txn.put(bytes("c"), bytes("1")).await.expect("put");
        let committed = txn.commit().await;
        assert!(matches!(committed, Err(TxnError::Retry { key: Some(_), .. })), "{committed:?}");
    });
}

#[test]
fn resumable_transaction_keeps_parallel_reads_and_early_conflict_checks() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).expect("node is running");
        let (mut one, mut other) = (db.begin(TxnOptions::default()), db.begin(TxnOptions::default()));
        assert_eq!(one.get(b"a").await.expect("get"), None);
        assert!(one.make_resumable().await);
        let scan = Scan { start: bytes("m"), end: bytes("n"), reverse: false };
        assert!(one.span_reader(&scan).await.expect("admitted").is_some());
        other.put(bytes("m1"), bytes("1")).await.expect("put");
        other.commit().await.expect("commit");
        assert_eq!(get(&db, "b").await.expect("get"), None);
        one.put(bytes("b"), bytes("1")).await.expect("put");
        let early_check = one.check_early_conflict().await;
        assert!(matches!(early_check, Err(TxnError::Retry { .. })), "{early_check:?}");
    });
}

#[test]
fn transaction_with_5000_row_locks_survives_a_failover() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let mut txn = cluster.db((leader + 1) % NODES).expect("node is running").begin(TxnOptions::default());
        let keys: Vec<_> = (0..5_000).map(|row| bytes(&format!("k{row:015}"))).collect();
        let locked = txn.lock_skip_locked(&keys, LockStrength::Exclusive, usize::MAX, None).await;
        assert_eq!(locked.expect("free").len(), keys.len());
        cluster.crash(leader);
        txn.put(keys[0].clone(), bytes("1")).await.expect("put");
        txn.commit().await.expect("the next leaseholder has resumed it");
    });
}

/// The transaction continues as a local one and keeps its locks.
#[test]
fn transaction_with_too_many_locks_is_not_made_resumable() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let db = cluster.db(leader).expect("node is running");
        let mut txn = db.begin(TxnOptions::default());
        for row in 0..200 {
            txn.get_for_update(format!("{row:08000}").as_bytes()).await.expect("free");
        }
        assert!(txn.make_resumable().await, "another try would not help");
        assert!(!txn.should_defer_locks(), "the transaction is still local");
        txn.put(bytes("a"), bytes("1")).await.expect("put");
        txn.commit().await.expect("commit");
        assert_nothing_is_left(&*cluster.machines[leader].engine, &db);
    });
}

/// Other transactions may have held its locks since, whether or not its node knows that the lease
/// has ended.
#[test]
fn transaction_is_not_made_resumable_after_its_lease_ended() {
    for is_cut_off in [false, true] {
        let cluster = Cluster::new(1, super::without_handovers(DbConfig::default()));
        cluster.run(async {
            let leader = cluster.start_all().await;
            let mut txn =
                cluster.db(leader).expect("node is running").begin(options(Isolation::ReadCommitted));
            txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
            if is_cut_off {
                cluster.isolate(leader);
                cluster.sleep_ms(1_000).await;
            } else {
                move_lease(&cluster, leader).await;
            }
            let began = cluster.now_ms();
            txn.make_resumable().await;
            assert_eq!(cluster.now_ms(), began, "nothing is waited for");
            cluster.network.heal();
            cluster.sleep_ms(1_000).await;
            let lock_check = txn.check_locks(false).await;
            assert!(matches!(lock_check, Err(TxnError::Retry { .. })), "{lock_check:?}");
        });
    }
}

/// The gateway reported the transaction too late for that leaseholder, but still gets responses
/// under its lease.
#[test]
fn transaction_not_resumed_by_one_leaseholder_is_not_resumed_by_the_next() {
    let cluster = Cluster::new(1, super::without_handovers(DbConfig::default()));
    cluster.run(async {
        let leader = cluster.start_all().await;
        let (next, remote_node) = ((leader + 1) % NODES, (leader + 2) % NODES);
        let mut txn =
            cluster.db(remote_node).expect("node is running").begin(options(Isolation::ReadCommitted));
        txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
        cluster.network.set_link(id(remote_node), id(next), delayed(200));
        move_lease(&cluster, leader).await;
        cluster.network.heal();
        let mut between =
            cluster.db(next).expect("node is the leader").begin(options(Isolation::ReadCommitted));
        assert!(between.try_lock(b"x", LockStrength::Exclusive).await.expect("request succeeds"));
        between.rollback().await;
        cluster.sleep_ms(1_000).await;
        move_lease(&cluster, next).await;
        let lock_check = txn.check_locks(false).await;
        assert!(matches!(lock_check, Err(TxnError::Retry { .. })), "{lock_check:?}");
    });
}

/// The node learns neither of a new lease nor that it was declared dead.
#[test]
fn lock_check_fails_on_an_isolated_node() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let remote_node = (leader + 1) % NODES;
        let mut txn = cluster.db(remote_node).expect("node is running").begin(TxnOptions::default());
        txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
        cluster.isolate(remote_node);
        cluster.sleep_ms(3_500).await;
        assert_eq!(
            cluster.db(leader).expect("node is running").describe_locks(),
            "",
            "the gateway was declared dead"
        );
        assert!(txn.check_locks(false).await.is_err());
    });
}

/// Bulk inserts continue across the lease change. A batch whose response was lost is resent and
/// must not conflict with itself.
#[test]
#[ignore = "long"]
fn bulk_inserts_survive_a_lease_change() {
    for (seed, how) in (0..12).flat_map(|seed| [(seed, LeaseLoss::Transfer), (seed, LeaseLoss::Crash)]) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("node is running");
            let loads = async {
                let mut txn = db.begin(TxnOptions::default());
                txn.lock(b"o", LockStrength::Share).await.expect("free");
                for part in 0..100 {
                    let rows = (0..3).map(|row| (bytes(&format!("m{part:03}{row}")), bytes("1")));
                    txn.insert_new(rows.collect()).await.expect("no duplicate keys");
                }
                let savepoint = txn.writes.savepoint();
                let again = txn.insert_new(vec![(bytes("m0000"), bytes("2"))]).await;
                assert!(matches!(again, Err(TxnError::Exists { .. })), "seed {seed} {how:?}: {again:?}");
                txn.rollback_to(savepoint).await.expect("nothing was locked");
                txn.commit().await.expect("transaction is resumed");
            };
            let fail_over = async {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20_000 + seed * 333)).await;
                lose_lease(&cluster, leader, how).await;
            };
            futures_util::join!(loads, fail_over);
            let (mut rows, mut txn) = (0, db.begin(TxnOptions::default()));
            let mut row = |_: &[u8], value: &[u8]| {
                rows += u32::from(value == b"1");
                true
            };
            let mut resume_key = Some(bytes("m"));
            while let Some(start) = resume_key {
                let scan = Scan { start, end: bytes("n"), reverse: false };
                resume_key = txn.scan(&scan, &mut row).await.expect("scan");
            }
            assert_eq!(rows, 300, "seed {seed} {how:?}");
        });
    }
}

/// Bulk inserts from a remote gateway use blocks too, so they add little log overhead to the rows
/// themselves.
#[test]
fn bulk_inserts_use_intent_blocks_from_any_node() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let leaseholder = cluster.db(leader).expect("node is running");
        for node in 0..NODES {
            let mut txn = cluster.db(node).expect("node is running").begin(TxnOptions::default());
            let rows = (0..1000).map(|row| (bytes(&format!("table{node}{row:03}")), bytes("1")));
            txn.insert_new(rows.collect()).await.expect("no duplicate keys");
            let (first, end) = (format!("table{node}"), format!("table{}", node + 1));
            let mut locks =
                leaseholder.store().engine().iter(Cf::Lock, first.as_bytes(), end.as_bytes()).expect("iter");
            let mut entries = 0;
            locks.seek_to_first();
            while locks.valid() {
                entries += 1;
                locks.next();
            }
            assert_eq!(entries, 2, "from node {node}");
            txn.commit().await.expect("commit");
        }
    });
}

/// The next leaseholder knows the blocks of a resumed transaction, and accepts no block over keys
/// that the transaction wrote individually.
#[test]
fn intent_blocks_survive_a_lease_change() {
    for (seed, how) in (0..4).flat_map(|seed| [(seed, LeaseLoss::Transfer), (seed, LeaseLoss::Crash)]) {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("node is running");
            let row = |table: &str, row: u32| (bytes(&format!("{table}{row:03}")), bytes("1"));
            let mut txn = db.begin(TxnOptions::default());
            txn.put(row("loose", 7).0, bytes("1")).await.expect("put");
            txn.insert_new((0..100).map(|at| row("table", at)).collect()).await.expect("new");
            lose_lease(&cluster, leader, how).await;
            txn.begin_statement().await.expect("transaction is resumed");
            assert_eq!(txn.get(b"table050").await.expect("get"), Some(bytes("1")), "seed {seed} {how:?}");
            for again in [row("loose", 7), row("table", 50)] {
                let savepoint = txn.writes.savepoint();
                let again = txn.insert_new(vec![again]).await;
                assert!(matches!(again, Err(TxnError::Exists { .. })), "seed {seed} {how:?}: {again:?}");
                txn.rollback_to(savepoint).await.expect("nothing was locked");
            }
            let mut other = db
                .begin(TxnOptions { lock_timeout: Some(Duration::from_millis(20)), ..TxnOptions::default() });
            let locked = other.get_for_update(b"table060").await;
            assert!(matches!(locked, Err(TxnError::LockTimeout)), "seed {seed} {how:?}: {locked:?}");
            drop(other);
            db.split(&bytes("table070")).await.expect("split");
            txn.commit().await.expect("transaction is resumed");
            cluster.sleep_ms(1_000).await;
            for key in ["loose007", "table000", "table069", "table070", "table099"] {
                assert_eq!(get(&db, key).await.expect("get"), Some(bytes("1")), "seed {seed} {how:?}: {key}");
            }
        });
    }
}

/// Returns a transaction that has written 4 MB in about 100 intent blocks over two tables, plus one
/// individual intent on a key of a block.
async fn write_many_blocks(db: &Arc<Db>) -> Txn {
    let mut txn = db.begin(TxnOptions::default());
    for table in ["first", "table"] {
        for part in 0..50 {
            let row = |at: u32| (bytes(&format!("{table}{part:02}{at:02}")), Bytes::from(vec![b'v'; 2_000]));
            txn.insert_new((0..20).map(row).collect()).await.expect("no duplicate keys");
        }
        if table == "first" {
            txn.put(bytes("first2503"), bytes("again")).await.expect("put");
        }
    }
    txn
}

/// Reading all rows would lengthen the outage in proportion to the size of the transaction.
#[test]
fn a_new_leaseholder_finds_blocks_without_reading_their_rows() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let db = cluster.db((leader + 2) % NODES).expect("node is running");
        let mut txn = write_many_blocks(&db).await;
        let engine = &cluster.machines[(leader + 1) % NODES].engine;
        let before = engine.value_bytes_read();
        let next = move_lease(&cluster, leader).await;
        assert_eq!(get(&db, "a").await.expect("get"), None);
        let read = engine.value_bytes_read() - before;
        assert!(read < 400_000, "{read} bytes");
        // The transaction's keys are locked up to the last one of each table. Keys between its
        // blocks are not.
        let impatient =
            || TxnOptions { lock_timeout: Some(Duration::from_millis(20)), ..TxnOptions::default() };
        for key in ["first0000", "first2503", "first2506", "first4919", "table1019", "table4919"] {
            let locked = db.begin(impatient()).get_for_update(key.as_bytes()).await;
            assert!(matches!(locked, Err(TxnError::LockTimeout)), "{key}: {locked:?}");
        }
        put(&db, "table1050", "between").await.expect("it is free");
        txn.commit().await.expect("transaction is resumed");
        cluster.sleep_ms(3_000).await;
        assert_nothing_is_left(&**engine, &cluster.db(next).expect("node is running"));
        for (key, len) in [("first2503", 5), ("first4919", 2_000), ("table1050", 7), ("table4919", 2_000)] {
            assert_eq!(get(&db, key).await.expect("get").map(|value| value.len()), Some(len), "{key}");
        }
    });
}

/// The new leaseholder assumes that a block extends to the next one. A transaction that writes many
/// keys in between must not rescan them all for each further key.
#[test]
fn rows_between_recovered_blocks_are_not_rescanned() {
    for is_own in [false, true] {
        let cluster = Cluster::new(1, with_rows());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 2) % NODES).expect("node is running");
            let rows = |from: u32| {
                (from..from + 200).map(|at| (bytes(&format!("table{at:04}")), bytes("1"))).collect::<Vec<_>>()
            };
            let mut txn = db.begin(TxnOptions::default());
            for from in [0, 9_000] {
                txn.insert_new(rows(from)).await.expect("no duplicate keys");
            }
            let next = move_lease(&cluster, leader).await;
            db.split(&bytes("table0100")).await.expect("split");
            let engine = &cluster.machines[next].engine;
            let (before, mut other) = (engine.value_bytes_read(), db.begin(TxnOptions::default()));
            let writer = if is_own { &mut txn } else { &mut other };
            for from in [1_000, 2_000, 3_000] {
                writer.insert_new(rows(from)).await.expect("no duplicate keys");
            }
            let read = engine.value_bytes_read() - before;
            assert!(read < 400_000, "own: {is_own}: {read} bytes");
            other.commit().await.expect("commit");
            // Both halves of the split block are still known.
            txn.begin_statement().await.expect("transaction is resumed");
            for key in ["table0099", "table0199"] {
                assert_eq!(txn.get(key.as_bytes()).await.expect("get"), Some(bytes("1")), "{key}");
            }
            txn.commit().await.expect("transaction is resumed");
            cluster.sleep_ms(3_000).await;
            assert_nothing_is_left(&**engine, &cluster.db(next).expect("node is running"));
            for key in ["table0000", "table0199", "table2000", "table9199"] {
                assert_eq!(get(&db, key).await.expect("get"), Some(bytes("1")), "{key}");
            }
        });
    }
}

/// The new leaseholder does not wait for the cleanup of a transaction that was lost with the lease.
/// Only requests for that transaction's keys wait.
#[test]
fn a_new_leaseholder_serves_while_it_aborts_a_large_transaction() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let _lost = write_many_blocks(&cluster.db(leader).expect("node is running")).await;
        cluster.crash(leader);
        let next = cluster.wait_for_leader(2_000).await;
        let db = cluster.db(next).expect("node is running");
        assert_eq!(db.intent_holder_count(), 1);
        assert_eq!(get(&db, "table4919").await.expect("get"), None);
        put(&db, "table4918", "new").await.expect("it is free then");
        cluster.sleep_ms(3_000).await;
        assert_nothing_is_left(&*cluster.machines[next].engine, &db);
        assert_eq!(get(&db, "first0000").await.expect("get"), None);
        assert_eq!(get(&db, "table4918").await.expect("get"), Some(bytes("new")));
    });
}

fn entries(keys: impl IntoIterator<Item = String>) -> Bytes {
    let mut entries = Vec::new();
    keys.into_iter().for_each(|key| BulkLoad::pack(&mut entries, key.as_bytes(), b"1"));
    entries.into()
}

/// A load whose response was lost with the lease is resent and must not conflict with itself.
#[test]
fn loads_survive_a_lease_change() {
    for (seed, how) in (0..12).flat_map(|seed| [(seed, LeaseLoss::Transfer), (seed, LeaseLoss::Crash)]) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("node is running");
            let loads = async {
                for part in 0..100 {
                    let part = entries((0..3).map(|row| format!("index{row}{part:02}")));
                    db.load(part, true, None).await.expect("no duplicate keys");
                }
            };
            let fail_over = async {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20_000 + seed * 333)).await;
                lose_lease(&cluster, leader, how).await;
            };
            futures_util::join!(loads, fail_over);
            for part in 0..100 {
                let key = format!("index1{part:02}");
                assert_eq!(get(&db, &key).await.expect("get"), Some(bytes("1")), "seed {seed} {how:?}");
                let again = db.load(entries([key]), true, None).await;
                assert!(matches!(again, Err(TxnError::Exists { .. })), "seed {seed} {how:?}: {again:?}");
            }
        });
    }
}

/// The load's transaction may have started before this node acquired the lease, and may then
/// continue after it.
#[test]
fn loads_on_the_leaseholder_survive_a_lease_change() {
    for seed in 0..12 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db(leader).expect("node is running");
            let loads = async {
                for part in 0..100 {
                    let part = entries([format!("index{part:02}")]);
                    db.load(part, true, None).await.expect("no duplicate key");
                }
            };
            let fail_over = async {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20_000 + seed * 333)).await;
                move_lease(&cluster, leader).await;
            };
            futures_util::join!(loads, fail_over);
            for part in 0..100 {
                let found = get(&db, &format!("index{part:02}")).await.expect("get");
                assert_eq!(found, Some(bytes("1")), "seed {seed}: {part}");
            }
        });
    }
}

/// By the time the duplicate arrives, the loaded keys are in normal use.
#[test]
fn late_duplicate_of_a_load_does_not_undo_a_later_write() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let gateway = (leader + 1) % NODES;
        let db = cluster.db(gateway).expect("node is running");
        // While this transaction is open, the gateway does not report later ones as ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"n").await.expect("free");
        let late = Link { delay_nanos: (1_500_000_000, 1_500_000_000), ..Link::default() };
        cluster.network.set_link(id(gateway), id(leader), late);
        let heal_for_resend = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(db.load(entries(["index".into()]), false, None), heal_for_resend)
            .0
            .expect("loads");
        put(&db, "index", "2").await.expect("written");
        // Start a new lease on the same node.
        cluster.split_new_shard(&bytes("x"), leader).await;
        cluster.sleep_ms(2_000).await;
        older.rollback().await;
        assert_eq!(get(&db, "index").await.expect("get"), Some(bytes("2")));
    });
}

/// This also holds if the lease changes during the load.
#[test]
fn remote_transaction_sees_entries_loaded_for_it() {
    for (seed, how) in (0..6).flat_map(|seed| [(seed, LeaseLoss::Transfer), (seed, LeaseLoss::Crash)]) {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("node is running");
            let mut txn = db.begin(options(Isolation::Serializable));
            txn.participants.prepare_bulk_load();
            let at = txn.read_ts().await.expect("a snapshot");
            let loads = async {
                for part in 0..100 {
                    db.load(entries([format!("table{part:02}")]), false, Some(at)).await.expect("loads");
                }
            };
            let fail_over = async {
                cluster.sleep_ms(20 + seed).await;
                lose_lease(&cluster, leader, how).await;
            };
            futures_util::join!(loads, fail_over);
            for part in 0..100 {
                let found = txn.get(format!("table{part:02}").as_bytes()).await.expect("get");
                assert_eq!(found, Some(bytes("1")), "seed {seed} {how:?}: {part}");
            }
        });
    }
}

/// A load would not see the transaction's intents. The check must work on every node, because a
/// node may have acquired the lease after the transaction began.
#[test]
fn keys_with_own_intents_are_excluded_from_loads_on_any_node() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        cluster.start_all().await;
        for node in 0..NODES {
            let mut txn = cluster.db(node).expect("node is running").begin(TxnOptions::default());
            let key = |row: u32| bytes(&format!("table{node}{row:03}"));
            txn.insert_new((0..100).map(|row| (key(row), bytes("1"))).collect()).await.expect("new");
            let taken = key(50);
            assert!(txn.may_have_touched(std::iter::once(&taken[..])), "at node {node}");
            txn.commit().await.expect("commit");
        }
    });
}

#[test]
fn a_load_goes_to_the_shards_that_have_its_keys() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.start_all().await;
        cluster.split_new_shard(&bytes("index5"), (leader + 1) % NODES).await;
        cluster.sleep_ms(100).await;
        for node in 0..NODES {
            let db = cluster.db(node).expect("node is running");
            let keys = || (0..10).map(|row| format!("index{row}{node}"));
            db.load(entries(keys()), true, None).await.expect("no duplicate keys");
            for key in keys() {
                assert_eq!(get(&db, &key).await.expect("get"), Some(bytes("1")), "{key}");
            }
        }
    });
}

/// Increments a counter in 200 consecutive transactions on one node while another node loses the
/// lease. Returns the final value and the number of failed commits.
fn run_counter(seed: u64) -> (Option<Bytes>, u32) {
    let how = if seed.is_multiple_of(2) { LeaseLoss::Transfer } else { LeaseLoss::Crash };
    let cluster = Cluster::new(seed, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let db = cluster.db((leader + 1) % NODES).expect("node is running");
        put_with_retry(&db, "a", "0").await.expect("put");
        let counts = async {
            let mut failed = 0;
            for _ in 0..200 {
                let mut txn = db.begin(TxnOptions::default());
                let found = txn.get_for_update(b"a").await.expect("free").expect("it is there");
                let count: u64 = std::str::from_utf8(&found).expect("text").parse().expect("a number");
                txn.put(bytes("a"), bytes(&(count + 1).to_string())).await.expect("put");
                failed += u32::from(txn.commit().await.is_err());
            }
            failed
        };
        let fail_over = async {
            cluster.sleep_ms(20 + seed).await;
            lose_lease(&cluster, leader, how).await;
        };
        let (failed, ()) = futures_util::join!(counts, fail_over);
        (get(&db, "a").await.expect("get"), failed)
    })
}

/// Inserts rows with blind writes on one node and deletes them on another, while the third node
/// loses the lease. Returns the number of rows consumed and the number inserted.
fn run_producer_consumer(seed: u64, faults: TestingKnobs) -> (u32, u32) {
    const ROWS: u32 = 200;
    let how = if seed.is_multiple_of(2) { LeaseLoss::Transfer } else { LeaseLoss::Crash };
    let cluster = Cluster::new(seed, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        let leader = cluster.start_all().await;
        let db = cluster.db((leader + 1) % NODES).expect("node is running");
        let other = cluster.db((leader + 2) % NODES).expect("node is running");
        put_with_retry(&db, "a", "0").await.expect("put");
        let done = std::cell::Cell::new(false);
        let puts = async {
            for row in 0..ROWS {
                let mut txn = db.begin(TxnOptions::default());
                txn.lock(b"o", LockStrength::Share).await.expect("free");
                txn.put(bytes(&format!("m{row:03}")), bytes("1")).await.expect("put");
                txn.commit().await.expect("no conflict");
            }
            done.set(true);
        };
        let takes = async {
            let mut taken = 0;
            'takes: loop {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(100)).await;
                let was_done = done.get();
                let mut txn = other.begin(options(Isolation::ReadCommitted));
                let mut found = Vec::new();
                let mut row = |key: &[u8], _: &[u8]| {
                    found.push(Bytes::copy_from_slice(key));
                    true
                };
                let mut resume_key = Some(bytes("m"));
                while let Some(start) = resume_key {
                    let scan = Scan { start, end: bytes("n"), reverse: false };
                    resume_key = txn.scan(&scan, &mut row).await.expect("scan");
                }
                for key in &found {
                    match txn.get_for_update(key).await {
                        // The row was inserted a second time before it could be deleted.
                        Err(TxnError::Retry { key: Some(_), .. }) => {
                            taken += 1;
                            continue 'takes;
                        }
                        found => assert!(found.expect("free").is_some()),
                    }
                    txn.delete(key.clone()).await.expect("delete");
                }
                txn.commit().await.expect("there is only one consumer");
                taken += found.len() as u32;
                if was_done && found.is_empty() {
                    return taken;
                }
            }
        };
        let fail_over = async {
            cluster.sleep_ms(20 + seed).await;
            lose_lease(&cluster, leader, how).await;
        };
        let ((), taken, ()) = futures_util::join!(puts, takes, fail_over);
        (taken, ROWS)
    })
}

/// A commit that is in flight during a lease change takes effect exactly once.
#[test]
#[ignore = "long"]
fn resumed_transaction_commits_exactly_once() {
    for seed in 0..60 {
        assert_eq!(run_counter(seed), (Some(bytes("200")), 0), "seed {seed}");
        let (taken, put) = run_producer_consumer(seed, TestingKnobs::default());
        assert_eq!(taken, put, "seed {seed}");
    }
    let bug = TestingKnobs { resume_without_outcome: true, ..TestingKnobs::default() };
    let is_detected = |seed: &u64| {
        let (taken, put) = run_producer_consumer(*seed, bug);
        taken != put
    };
    assert!((0..200).find(is_detected).is_some(), "the injected bug was not detected");
}

/// Isolates a gateway until it is declared dead and other transactions have held its locks, then
/// moves the lease before the gateway learns of that. Returns the keys written by those of its
/// transactions that still commit.
///
/// With `is_contended`, a waiter takes the locks so early that the gateway still considers them
/// certain.
fn writes_after_lost_locks(seed: u64, is_contended: bool, faults: TestingKnobs) -> Vec<&'static str> {
    let cluster = Cluster::new(seed, DbConfig { faults, ..with_rows() });
    cluster.run(async {
        let leader = cluster.start_all().await;
        let remote_node = (leader + 2) % NODES;
        let db = cluster.db(leader).expect("node is running");
        let remote = cluster.db(remote_node).expect("node is running");
        let mut changes = remote.begin(options(Isolation::ReadCommitted));
        assert_eq!(changes.get_for_update(b"a").await.expect("free"), None);
        let mut excludes = remote.begin(options(Isolation::ReadCommitted));
        excludes.lock(b"x", LockStrength::Exclusive).await.expect("free");
        cluster.isolate(remote_node);
        if !is_contended {
            cluster.sleep_ms(1_500).await;
            assert_eq!(db.describe_locks().lines().count(), 2, "uncontended locks are kept for now");
            cluster.sleep_ms(2_000).await;
            assert_eq!(db.describe_locks(), "", "the gateway was declared dead");
        }
        let mut between = db.begin(options(Isolation::ReadCommitted));
        assert_eq!(between.get_for_update(b"a").await.expect("granted"), None);
        between.lock(b"x", LockStrength::Exclusive).await.expect("free");
        between.commit().await.expect("commit");
        // The gateway stays cut off from the leaseholder that declared it dead.
        let next = (leader + 1) % NODES;
        for (from, to) in [(next, remote_node), (remote_node, next)] {
            cluster.network.set_link(id(from), id(to), Link::default());
        }
        cluster.sleep_ms(300).await;
        move_lease(&cluster, leader).await;
        cluster.network.heal();
        let mut written = Vec::new();
        for (txn, key) in [(&mut changes, "a"), (&mut excludes, "c")] {
            txn.put(bytes(key), bytes("1")).await.expect("put");
            match txn.commit().await {
                Ok(_) => written.push(key),
                Err(TxnError::Retry { .. }) => {}
                Err(other) => panic!("seed {seed} {key}: {other}"),
            }
        }
        cluster.sleep_ms(1_000).await;
        assert_eq!(cluster.db(next).expect("node is the leader").describe_locks(), "");
        written
    })
}

#[test]
fn transaction_that_lost_its_locks_is_not_resumed() {
    for is_contended in [false, true] {
        for seed in 0..10 {
            assert_eq!(
                writes_after_lost_locks(seed, is_contended, TestingKnobs::default()),
                [""; 0],
                "seed {seed}"
            );
        }
        let bug = TestingKnobs { resume_with_lost_locks: true, ..TestingKnobs::default() };
        let is_detected = |seed| !writes_after_lost_locks(seed, is_contended, bug).is_empty();
        assert!((0..10).any(is_detected), "the injected bug was not detected");
    }
}

/// When the lease ends, local and remote waiters continue at the next leaseholder.
#[test]
fn lock_waits_do_not_continue_under_an_ended_lease() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, super::without_handovers(DbConfig::default()));
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db(leader).expect("node is running");
            let other = cluster.db((leader + 2) % NODES).expect("node is running");
            let mut holder = db.begin(TxnOptions::default());
            holder.get_for_update(b"a").await.expect("free");
            let waits = async |db: &Arc<Db>| {
                let mut txn = db.begin(TxnOptions::default());
                let found = txn.get_for_update(b"a").await;
                txn.rollback().await;
                found
            };
            let moves = async {
                cluster.sleep_ms(200).await;
                assert_eq!(db.describe_locks().lines().count(), 1);
                move_lease(&cluster, leader).await;
            };
            let start_ms = cluster.now_ms();
            let (local_result, remote_result, ()) = futures_util::join!(waits(&db), waits(&other), moves);
            assert_eq!(local_result.expect("it is free there"), None);
            assert_eq!(remote_result.expect("it is free there"), None);
            assert!(cluster.now_ms() - start_ms < 500, "seed {seed}");
            assert!(holder.commit().await.is_err(), "its lock is gone");
        });
    }
}

/// Calls survive lost frames, and a loss delays them only until the next probe.
#[test]
fn lock_wait_succeeds_over_a_lossy_network() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let remote_node = (leader + 1) % NODES;
            let (db, remote) = (
                cluster.db(leader).expect("node is running"),
                cluster.db(remote_node).expect("node is running"),
            );
            let mut holder = db.begin(TxnOptions::default());
            holder.get_for_update(b"a").await.expect("free");
            let bad = Link { lost_per_mille: 200, repeated_per_mille: 300, ..Link::default() };
            for (from, to) in [(leader, remote_node), (remote_node, leader)] {
                cluster.network.set_link(id(from), id(to), bad);
            }
            let waits = async {
                let mut txn = remote.begin(TxnOptions::default());
                assert_eq!(txn.get_for_update(b"a").await.expect("granted"), Some(bytes("1")));
                let waited = cluster.now_ms();
                txn.commit().await.expect("commit");
                waited
            };
            let holds = async {
                cluster.sleep_ms(5_000).await;
                holder.put(bytes("a"), bytes("1")).await.expect("put");
                holder.commit().await.expect("commit");
                cluster.now_ms()
            };
            let (granted, released) = futures_util::join!(waits, holds);
            assert!(granted - released < 500, "seed {seed}: {} ms", granted - released);
        });
    }
}

#[test]
fn dead_node_keeps_no_locks() {
    for max_buffer_bytes in [1, DbConfig::default().max_buffer_bytes] {
        let cluster = Cluster::new(3, DbConfig { max_buffer_bytes, ..with_rows() });
        cluster.run(async {
            let leader = cluster.start_all().await;
            let (dying, other) = ((leader + 1) % NODES, leader);
            let db = cluster.db(dying).expect("node is running");
            let locks = async move {
                let mut txn = db.begin(TxnOptions::default());
                txn.get_for_update(b"a").await.expect("free");
                txn.put(bytes("a"), bytes("1")).await.expect("put");
                txn.put(bytes("b"), bytes("1")).await.expect("put");
                // The gateway keeps sending heartbeats during this sleep.
                db.store().env().runtime.sleep(std::time::Duration::from_secs(5)).await;
                std::mem::forget(txn);
            };
            cluster.run_on(dying, locks).await.expect("node is running");
            let db = cluster.db(other).expect("node is running");
            let lock_timeout = Some(std::time::Duration::from_millis(20));
            let mut impatient = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
            let found = impatient.get_for_update(b"a").await;
            assert!(matches!(found, Err(TxnError::LockTimeout)), "a live gateway keeps its locks: {found:?}");
            impatient.rollback().await;
            cluster.crash(dying);
            let start_ms = cluster.now_ms();
            put_with_retry(&db, "a", "2").await.expect("put");
            put_with_retry(&db, "b", "2").await.expect("put");
            assert!(cluster.now_ms() - start_ms < 800, "{} ms", cluster.now_ms() - start_ms);
        });
    }
}

/// The node keeps resending its requests, so it looks alive, but it will never learn that it was
/// granted the lock.
#[test]
fn node_that_cannot_receive_does_not_block_row_locks() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let deaf = (leader + 1) % NODES;
            let (db, remote) =
                (cluster.db(leader).expect("node is running"), cluster.db(deaf).expect("node is running"));
            let mut txn = remote.begin(TxnOptions::default());
            txn.get_for_update(b"a").await.expect("free");
            for from in [leader, (leader + 2) % NODES] {
                cluster.network.set_link(id(from), id(deaf), Link { cut: true, ..Link::default() });
            }
            let waits = async {
                let start_ms = cluster.now_ms();
                let lock_timeout = Some(Duration::from_secs(5));
                let mut other = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
                other.get_for_update(b"a").await.expect("granted");
                other.rollback().await;
                cluster.network.heal();
                cluster.now_ms() - start_ms
            };
            let (locked, waited) = futures_util::join!(txn.get_for_update(b"b"), waits);
            assert!(matches!(locked, Err(TxnError::Retry { .. })), "expected a retryable error: {locked:?}");
            assert!(waited < 1_200, "seed {seed}: {waited} ms");
            put_with_retry(&remote, "a", "2").await.expect("the gateway continues under a new identity");
        });
    }
}

/// A new leaseholder does not yet know the snapshots of other gateways, so it collects no garbage
/// until it does.
#[test]
fn snapshot_survives_a_lease_transfer_and_a_vacuum() {
    for pause_ms in [0, 1_000, 4_000] {
        let cluster = Cluster::new(pause_ms, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 2) % NODES).expect("node is running");
            put_with_retry(&db, "a", "1").await.expect("put");
            let mut reader = db.begin(TxnOptions::default());
            assert_eq!(reader.get(b"b").await.expect("get"), None);
            put_with_retry(&db, "a", "2").await.expect("put");
            let next = move_lease(&cluster, leader).await;
            put_with_retry(&db, "a", "3").await.expect("put");
            cluster.sleep_ms(pause_ms).await;
            let leaseholder = cluster.db(next).expect("node is running");
            leaseholder.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            assert_eq!(reader.get(b"a").await.expect("get"), Some(bytes("1")), "after {pause_ms} ms");
            reader.commit().await.expect("commit");
            cluster.sleep_ms(4_000).await;
            leaseholder.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            assert!(leaseholder.gc_threshold().micros() > 0, "GC proceeds once the reader has ended");
        });
    }
}

#[test]
fn vacuum_reports_corruption_even_after_losing_the_lease() {
    const DAMAGED: usize = 1 << 20;
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let (db, machine) = (cluster.db(leader).expect("node is running"), &cluster.machines[leader]);
        let mut damage = WriteBatch::default();
        damage.put(Cf::Data, bytes("k"), vec![0_u8; DAMAGED]);
        machine.traced_engine().write(&damage).expect("written");
        let (never, before) = (CancelToken::default(), machine.engine.value_bytes_read());
        let mut vacuum = db.collect_all_garbage(&never);
        // Stop polling the vacuum once the damaged value has been read, until the lease has moved.
        while machine.engine.value_bytes_read() < before + DAMAGED as u64 {
            assert!(vacuum.as_mut().now_or_never().is_none());
            cluster.sleep_ms(1).await;
        }
        move_lease(&cluster, leader).await;
        cluster.sleep_ms(100).await;
        assert!(!db.has_lease());
        let outcome = vacuum.await;
        assert!(matches!(outcome, Err(TxnError::Storage(cairn_kv::Error::Corruption(_)))), "{outcome:?}");
    });
}

/// The leaseholder serves the first rows of a scan. The gateway's own replica serves the rest once
/// it has caught up.
#[test]
fn long_scan_continues_as_a_follower_read() {
    const ROWS: usize = 1_000;
    for seed in 0..10 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let (leaseholder, db) =
                (cluster.db(leader).expect("node is running"), cluster.db((leader + 1) % NODES));
            let db = db.expect("node is running");
            let mut txn = leaseholder.begin(TxnOptions::default());
            for row in 0..ROWS {
                txn.put(bytes(&format!("k{row:04}")), bytes("0")).await.expect("put");
            }
            txn.commit().await.expect("commit");
            // Wait until the gateway's replica has a closed timestamp.
            cluster.sleep_ms(6_000).await;
            let mut parallel_scans = 0;
            for round in 1..20 {
                let last = round.to_string();
                put_with_retry(&leaseholder, &format!("k{:04}", ROWS - 1), &last).await.expect("put");
                // Right after a commit, the followers may not have applied it yet.
                cluster.sleep_ms(round % 4 * 15).await;
                let reverse = round % 3 == 0;
                let (mut scan, mut found) =
                    (Scan { start: bytes("k"), end: bytes("l"), reverse }, Vec::new());
                let mut txn = db.begin(TxnOptions::default());
                let mut row = |_: &[u8], value: &[u8]| {
                    found.push(Bytes::copy_from_slice(value));
                    true
                };
                while let Some(at) = txn.scan(&scan, &mut row).await.expect("scanned") {
                    if reverse {
                        scan.end = at;
                        continue;
                    }
                    scan.start = at;
                    // Use the span reader, as parallel workers would.
                    if let Some(reader) = txn.span_reader(&scan).await.expect("it may be read") {
                        while let Some(at) = reader.scan(&scan.start, &scan.end, &mut row).expect("read") {
                            scan.start = at;
                        }
                        assert!(
                            reader.confirm().await.expect("request succeeds"),
                            "nothing has happened to the replica"
                        );
                        parallel_scans += 1;
                        break;
                    }
                }
                txn.commit().await.expect("it has only read");
                let newest = if reverse { found.first() } else { found.last() };
                assert_eq!((found.len(), newest), (ROWS, Some(&bytes(&last))), "seed {seed}, {round}");
            }
            assert!(db.follower_reads() > 3, "seed {seed}: {} parts", db.follower_reads());
            assert!(parallel_scans > 3, "seed {seed}: {parallel_scans} scans used a span reader");
        });
    }
}

/// For example, a node that has just joined the cluster.
#[test]
fn a_node_without_a_replica_is_a_gateway() {
    for seed in 0..5 {
        let mut initial_voters = vec![vec![]; NODES];
        initial_voters[0] = vec![1];
        let cluster = Cluster::with_initial_voters(seed, DbConfig::default(), initial_voters);
        cluster.run(async {
            for node in 0..NODES {
                cluster.set_clock_offset(
                    node,
                    SimRng::stream(seed, &format!("off {node}")).below(MAX_CLOCK_SKEW_MICROS),
                );
            }
            assert_eq!(cluster.start_all().await, 0);
            for node in 0..NODES {
                let db = cluster.db(node).expect("node is running");
                put(&db, "a", &node.to_string()).await.expect("put");
                for reader in 0..NODES {
                    let db = cluster.db(reader).expect("node is running");
                    assert_eq!(get(&db, "a").await.expect("get"), Some(bytes(&node.to_string())));
                }
            }
        });
    }
}

/// Each gateway learns of the commits that other gateways make in the catalog span.
#[test]
fn gateway_learns_of_catalog_commits_by_others() {
    let span = (Bytes::from_static(b"m"), Bytes::from_static(b"n"));
    let config = DbConfig { catalog_span: Some(span), ..DbConfig::default() };
    for seed in 0..5 {
        let cluster = Cluster::new(seed, config.clone());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let dbs: Vec<Arc<Db>> =
                (0..NODES).map(|node| cluster.db(node).expect("node is running")).collect();
            let (local, remote) = (&dbs[leader], &dbs[(leader + 1) % NODES]);
            let before = local.fetch_catalog_version().await.expect("catalog version");
            assert_eq!(remote.fetch_catalog_version().await.expect("catalog version"), before);
            for (db, other) in [(local, remote), (remote, local)] {
                let known = [
                    db.fetch_catalog_version().await.expect("catalog version"),
                    other.fetch_catalog_version().await.expect("catalog version"),
                ];
                put(db, "a", "1").await.expect("outside");
                assert_eq!(db.fetch_catalog_version().await.expect("catalog version"), known[0]);
                assert_eq!(other.fetch_catalog_version().await.expect("catalog version"), known[1]);
                put(db, "m", "1").await.expect("inside");
                assert_eq!(
                    db.fetch_catalog_version().await.expect("catalog version"),
                    known[0],
                    "a gateway's own commits do not count"
                );
                // A transaction whose snapshot is above the commit learns of it, whatever its first
                // request is.
                let reads = async |expected: CatalogVersion, how: u64| {
                    let mut txn = other.begin(TxnOptions::default());
                    txn.snapshot.expect_catalog_version(expected);
                    match how {
                        0 => txn.get(b"a").await.map(|_| ()),
                        1 => txn.get_for_update(b"a").await.map(|_| ()),
                        2 => txn.read_ts().await.map(|_| ()),
                        _ => {
                            txn.lock(b"o", LockStrength::Share).await.expect("free");
                            let reported = txn.participants.catalog_version(&txn.db);
                            assert_eq!(reported, CatalogVersion { count: known[1].count + 1, ..known[1] });
                            txn.get(b"a").await.map(|_| ())
                        }
                    }
                };
                let now = other.fetch_catalog_version().await.expect("catalog version");
                assert_eq!(now, CatalogVersion { count: known[1].count + 1, ..known[1] });
                assert_eq!(other.catalog_version(), now);
                for how in 0..4 {
                    let stale = reads(known[1], how).await;
                    assert!(matches!(stale, Err(TxnError::StaleCatalog)), "{how}: {stale:?}");
                    reads(now, how).await.expect("as expected");
                }
                // At READ COMMITTED, each new statement acquires a snapshot and is checked again.
                let mut txn = other.begin(options(Isolation::ReadCommitted));
                txn.snapshot.expect_catalog_version(now);
                txn.get(b"a").await.expect("as expected");
                put(db, "m", "2").await.expect("inside");
                txn.get(b"a").await.expect("it has its snapshot");
                txn.begin_statement().await.expect("begins");
                assert!(matches!(txn.get(b"a").await, Err(TxnError::StaleCatalog)));
            }
            // A new leaseholder restarts the count.
            let known = remote.fetch_catalog_version().await.expect("catalog version");
            move_lease(&cluster, leader).await;
            assert!(remote.fetch_catalog_version().await.expect("catalog version").lease > known.lease);
            let mut txn = remote.begin(TxnOptions::default());
            txn.snapshot.expect_catalog_version(known);
            assert!(matches!(txn.get(b"a").await, Err(TxnError::StaleCatalog)));
        });
    }
}

/// Both a large transaction and one that is committing count as in flight.
#[test]
fn catalog_version_check_waits_for_in_flight_commits() {
    let span = (Bytes::from_static(b"m"), Bytes::new());
    let config = DbConfig { catalog_span: Some(span), max_buffer_bytes: 1, ..DbConfig::default() };
    for seed in 0..20 {
        let cluster = Cluster::new(seed, config.clone());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let (writer, reader) = (cluster.db(leader), cluster.db((leader + 1) % NODES));
            let (writer, reader) = (writer.expect("node is running"), reader.expect("node is running"));
            let known = reader.fetch_catalog_version().await.expect("catalog version");
            let writes = async {
                for value in ["1", "2", "3"] {
                    let mut txn = writer.begin(TxnOptions::default());
                    for key in ["k", "m"] {
                        txn.put(bytes(key), bytes(value)).await.expect("put");
                    }
                    txn.commit().await.expect("commit");
                }
            };
            // A value read at some catalog version must match every snapshot that accepts that
            // version.
            let reads = async {
                let mut known = known;
                let mut seen = get(&reader, "m").await.expect("get");
                while seen != Some(bytes("3")) {
                    let mut txn = reader.begin(TxnOptions::default());
                    txn.snapshot.expect_catalog_version(known);
                    match txn.get(b"m").await {
                        Ok(found) => assert_eq!(found, seen, "seed {seed}: {known:?}"),
                        Err(TxnError::StaleCatalog) => {
                            known = reader.fetch_catalog_version().await.expect("catalog version");
                            let mut catch_up = reader.begin(TxnOptions::default());
                            catch_up.snapshot.expect_catalog_version(known);
                            match catch_up.get(b"m").await {
                                Ok(found) => seen = found,
                                Err(_) => known = CatalogVersion::default(),
                            }
                        }
                        Err(other) => panic!("{other}"),
                    }
                }
            };
            futures_util::join!(writes, reads);
        });
    }
}

/// Where a commit is blocked when it is canceled.
#[derive(Clone, Copy, Debug, PartialEq)]
enum BlockedCommit {
    /// On the leaseholder's own node, which is cut off from the other replica.
    Leaseholder,
    /// On a remote gateway that can still reach that leaseholder.
    RemoteGateway,
    /// On a gateway that is isolated from all nodes.
    IsolatedGateway,
}

/// Replicas can be partitioned indefinitely. A client that waits for a commit must be able to
/// cancel it, and then gets an ambiguous result.
#[test]
fn commit_without_a_quorum_waits_until_it_is_canceled() {
    for (seed, waits) in (0..6).flat_map(|seed| {
        [BlockedCommit::Leaseholder, BlockedCommit::RemoteGateway, BlockedCommit::IsolatedGateway]
            .map(|w| (seed, w))
    }) {
        for max_buffer_bytes in [1, DbConfig::default().max_buffer_bytes] {
            // The last node has no replica.
            let config = DbConfig { max_buffer_bytes, ..DbConfig::default() };
            let cluster = Cluster::with_initial_voters(seed, config, vec![vec![1, 2], vec![1, 2], vec![]]);
            cluster.run(async {
                let leader = cluster.start_all().await;
                let node = if waits == BlockedCommit::Leaseholder { leader } else { 2 };
                let db = cluster.db(node).expect("node is running");
                let cancel = CancelToken::default();
                let mut txn = db.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
                assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
                txn.put(bytes("a"), bytes("1")).await.expect("put");
                let start_ms = cluster.now_ms();
                if waits == BlockedCommit::IsolatedGateway {
                    cluster.isolate(node);
                } else {
                    for (from, to) in [(0, 1), (1, 0)] {
                        cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
                    }
                }
                let cancels = async {
                    cluster.sleep_ms(300).await;
                    cancel.cancel();
                };
                let (outcome, ()) = futures_util::join!(txn.commit(), cancels);
                let reported = cluster.now_ms() - start_ms;
                assert!(reported < 1_500, "seed {seed} {waits:?}: returned after {reported} ms");
                match outcome {
                    Err(TxnError::Ambiguous(_)) => {}
                    // The intents had not been written yet, so the transaction is certainly not
                    // committed.
                    Err(TxnError::Canceled) if max_buffer_bytes == 1 => {}
                    other => panic!("seed {seed} {waits:?}: {other:?}"),
                }
                cluster.network.heal();
                cluster.sleep_ms(5_000).await;
                // The canceled commit blocks nothing afterwards.
                put_with_retry(&db, "a", "2").await.expect("put");
                assert_eq!(get(&db, "a").await.expect("get"), Some(bytes("2")));
            });
        }
    }
}

/// A client that cancels an in-flight commit does not have to wait for it. If the next holder of
/// its lock sees an unchanged catalog version, the commit must never take effect.
#[test]
fn canceled_catalog_commit_is_reported_to_the_next_lock_holder() {
    let mut waited = 0;
    for (seed, is_local) in (0..10).flat_map(|seed| [true, false].map(|is_local| (seed, is_local))) {
        for max_buffer_bytes in [1, DbConfig::default().max_buffer_bytes] {
            let catalog_span = Some((Bytes::from_static(b"m"), Bytes::new()));
            let config = DbConfig { catalog_span, max_buffer_bytes, ..DbConfig::default() };
            let cluster = Cluster::with_initial_voters(seed, config, vec![vec![1, 2], vec![1, 2], vec![]]);
            cluster.run(async {
                let leader = cluster.start_all().await;
                let (writer, other) = if is_local { (leader, 2) } else { (2, leader) };
                let (writer, other) = (
                    cluster.db(writer).expect("node is running"),
                    cluster.db(other).expect("node is running"),
                );
                let known = other.fetch_catalog_version().await.expect("catalog version");
                let cancel = CancelToken::default();
                let mut txn = writer.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
                txn.lock(b"o", LockStrength::Exclusive).await.expect("free");
                txn.put(bytes("m"), bytes("1")).await.expect("put");
                let link = |cut| {
                    for (from, to) in [(0, 1), (1, 0)] {
                        cluster.network.set_link(id(from), id(to), Link { cut, ..Link::default() });
                    }
                };
                link(true);
                let commits = async {
                    let start_ms = cluster.now_ms();
                    let outcome = txn.commit().await;
                    let reported = cluster.now_ms() - start_ms;
                    assert!(
                        reported < 1_500,
                        "seed {seed}, {is_local}, {max_buffer_bytes}: returned after {reported} ms"
                    );
                    drop(txn);
                    outcome
                };
                let cancels = async {
                    cluster.sleep_ms(10).await;
                    cancel.cancel();
                    cluster.sleep_ms(if seed % 2 == 0 { 700 } else { 3_000 }).await;
                    link(false);
                };
                let waits = async {
                    cluster.sleep_ms(10).await;
                    let mut txn = other.begin(TxnOptions::default());
                    let is_notified = match txn.lock(b"o", LockStrength::Share).await {
                        Ok(()) => txn.participants.catalog_version(&txn.db) != known,
                        Err(_) => true,
                    };
                    txn.rollback().await;
                    is_notified
                };
                let (outcome, (), is_notified) = futures_util::join!(commits, cancels, waits);
                cluster.sleep_ms(5_000).await;
                let is_there = get(&other, "m").await.expect("get").is_some();
                assert!(is_notified || !is_there, "seed {seed}, {is_local}, {max_buffer_bytes}: {outcome:?}");
                waited += u32::from(is_there);
            });
        }
    }
    assert!(waited > 0, "no canceled commit took effect");
}

/// The log rejects a proposal that waited for a sync longer than liveness support lasts, even
/// before any node knows of a new lease.
#[test]
fn commit_rejected_after_a_long_sync_is_retryable() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let (db, disk) = (cluster.db(leader).expect("node is running"), &cluster.machines[leader].env.disk);
        put(&db, "a", "1").await.expect("free");
        disk.set_sync_nanos(2_000_000_000, 2_000_000_000);
        let (first, second) = (Arc::clone(&db), Arc::clone(&db));
        cluster.spawn(leader, async move { drop(put(&first, "a", "2").await) });
        cluster.sleep_ms(5).await;
        disk.set_sync_nanos(20_000, 400_000);
        let outcome = cluster
            .run_on(leader, async move { put(&second, "b", "1").await })
            .await
            .expect("node is running");
        assert!(matches!(outcome, Err(TxnError::Retry { .. })), "{outcome:?}");
        assert_eq!(
            get(&cluster.db((leader + 1) % NODES).expect("node is running"), "b").await.expect("readable"),
            None
        );
    });
}

/// A rejected proposal does not imply that the lease has ended. If support returns, there is no
/// next leaseholder to clean up.
#[test]
fn intents_are_resolved_after_a_rejection_if_the_lease_continues() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let (db, machine) = (cluster.db(leader).expect("node is running"), &cluster.machines[leader]);
        let mut txn = db.begin(TxnOptions::default());
        txn.insert_new(vec![(bytes("b"), bytes("1"))]).await.expect("no duplicate key");
        cluster.sleep_ms(50).await;
        (1..NODES).for_each(|offset| cluster.crash((leader + offset) % NODES));
        machine.env.disk.set_sync_nanos(2_000_000_000, 2_000_000_000);
        let writer = Arc::clone(&db);
        cluster.spawn(leader, async move { drop(put(&writer, "a", "1").await) });
        cluster.sleep_ms(5).await;
        machine.env.disk.set_sync_nanos(20_000, 400_000);
        cluster.spawn(leader, async move { txn.rollback().await });
        cluster.sleep_ms(2_500).await;
        // The restarted node lacks a log entry, so it cannot be elected.
        cluster.start((leader + 1) % NODES).await;
        cluster.sleep_ms(3_000).await;
        assert_nothing_is_left(&*machine.engine, &db);
    });
}

/// The next leaseholder can tell whether the transaction committed under the previous lease, even
/// though markers from when it began would have been collected.
#[test]
fn an_old_transaction_commits_while_the_leaseholder_dies() {
    for is_sent in [false, true] {
        let cluster = Cluster::new(1, DbConfig { marker_lag_micros: 4_000_000, ..DbConfig::default() });
        cluster.run(async {
            let leader = cluster.start_all().await;
            let db = cluster.db((leader + 1) % NODES).expect("node is running");
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            txn.put(bytes("a"), bytes("1")).await.expect("put");
            let began = db.now().await.expect("now");
            for _ in 0..10 {
                put_with_retry(&db, "b", "1").await.expect("put");
                cluster.sleep_ms(1_000).await;
            }
            assert!(db.store().thresholds().marker > began);
            // Delay responses, so that the response is lost if the commit does get replicated.
            cluster.network.set_link(id(leader), id((leader + 1) % NODES), delayed(10_000));
            let dies = async {
                if is_sent {
                    cluster.sleep_ms(30).await;
                }
                cluster.crash(leader);
            };
            futures_util::join!(dies, txn.commit()).1.expect("the commit is resumed or its marker is found");
            assert_eq!(get(&db, "a").await.expect("get"), Some(bytes("1")));
        });
    }
}

/// An unresponsive gateway's transactions expire after 2 s. Dropping its snapshots that early would
/// let a short stall fail a read that has run for hours.
#[test]
fn snapshot_of_an_unresponsive_gateway_is_kept_for_a_minute() {
    for (isolated_ms, is_kept) in [(5_000, true), (65_000, false)] {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            let leader = cluster.start_all().await;
            let [leaseholder, db] =
                [0, 1].map(|offset| cluster.db((leader + offset) % NODES).expect("node is running"));
            put_with_retry(&leaseholder, "a", "1").await.expect("put");
            let mut reader = db.begin(TxnOptions::default());
            assert_eq!(reader.get(b"b").await.expect("get"), None);
            put_with_retry(&leaseholder, "a", "2").await.expect("put");
            cluster.isolate((leader + 1) % NODES);
            cluster.sleep_ms(isolated_ms).await;
            leaseholder.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            cluster.network.heal();
            cluster.sleep_ms(2_000).await;
            match reader.get(b"a").await {
                Ok(found) => assert!(is_kept && found == Some(bytes("1"))),
                Err(error) => {
                    assert!(!is_kept && matches!(error, TxnError::SnapshotTooOld { .. }), "{error}")
                }
            }
        });
    }
}

/// An RPC client that fails every call and records its target.
#[derive(Default)]
struct FailingRpc {
    targets: Mutex<BTreeSet<NodeId>>,
}

impl RpcClient for FailingRpc {
    fn call(&self, node: NodeId, _request: Bytes) -> BoxFuture<'_, Result<Bytes, CallError>> {
        self.targets.lock().insert(node);
        Box::pin(std::future::ready(Err(CallError::NotSent("connection refused".into()))))
    }
}

#[test]
fn search_for_the_leaseholder_skips_dead_nodes() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        cluster.start_all().await;
        cluster.crash(1);
        cluster.sleep_ms(3_000).await;
        let store = Arc::clone(cluster.db(0).expect("node is running").store());
        assert!(store.is_unresponsive(id(1)));

        // This gateway takes liveness from the store, but no leader hints, so it tries its peers.
        let rpc = Arc::new(FailingRpc::default());
        let remote = Arc::clone(&rpc) as Arc<dyn RpcClient>;
        let gateway = Db::open_remote(store, remote, id(NODES), id(0), DbConfig::default())
            .await
            .expect("the database opens");
        gateway.set_peers((0..NODES).map(id).collect());
        tokio::select! {
            biased;
            outcome = get(&gateway, "a") => panic!("the read was not retried: {outcome:?}"),
            () = cluster.sleep_ms(200) => {}
        }
        assert_eq!(*rpc.targets.lock(), BTreeSet::from([id(0), id(2)]));
    });
}

/// A transaction keeps its snapshot when it follows the lease, so a node must not issue one under a
/// lease that has expired without its knowledge.
#[test]
fn read_that_begins_at_a_deposed_leaseholder_is_not_stale() {
    for isolation in [Isolation::Serializable, Isolation::ReadCommitted, Isolation::RepeatableRead] {
        let cluster = Cluster::new(0, DbConfig::default());
        cluster.run(async {
            let old = cluster.start_all().await;
            let others = [1, 2].map(|step| (old + step) % NODES);
            let [deposed, connected] = [old, others[0]].map(|node| cluster.db(node).expect("it runs"));
            let write = async |value: &'static str| {
                let mut txn = connected.begin(options(isolation));
                txn.put(bytes("k"), bytes(value)).await.expect("writes");
                txn.commit().await.expect("commits");
            };
            write("old").await;
            cluster.isolate(old);
            others.iter().for_each(|node| cluster.set_clock_offset(*node, MAX_CLOCK_SKEW_MICROS));
            cluster.set_clock_offset(old, 0);
            write("new").await;
            let mut reader = deposed.begin(options(isolation));
            let heal = async {
                cluster.sleep_ms(10).await;
                cluster.network.heal();
            };
            let (found, ()) = futures_util::join!(reader.get(b"k"), heal);
            assert_eq!(found.expect("follows the lease"), Some(bytes("new")), "{isolation:?}");
        });
    }
}
