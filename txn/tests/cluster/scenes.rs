//! What becomes of single transactions when the lease moves or a node dies, and what gateways are told of one another.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::Load;
use cairn_kv::engine::{Cf, WriteBatch};
use cairn_kv::seam::Runtime;
use cairn_kv::sim::{Link, SimRng};
use cairn_txn::{
    CancelToken, Db, DbConfig, Faults, Isolation, LockStrength, Scan, Txn, TxnError, TxnOptions, Watch,
};
use futures_util::FutureExt;

use super::client::assert_nothing_is_left;
use super::cluster::{Cluster, MOST_OFF_MICROS, NODES, delayed, id};
use super::{bytes, get, put, put_again};

fn options(isolation: Isolation) -> TxnOptions {
    TxnOptions { isolation, ..TxnOptions::default() }
}

/// Keys before `x` are rows; by default all are objects.
fn with_rows() -> DbConfig {
    DbConfig { objects: bytes("x"), ..DbConfig::default() }
}

/// Moves the lease away from `leader`, and waits until the next node has it.
async fn move_lease(cluster: &Cluster, leader: usize) -> usize {
    let to = (leader + 1) % NODES;
    // It may have to catch up first.
    while !cluster.cede(leader, to).await {
        cluster.sleep_ms(5).await;
    }
    let next = cluster.leader(1_000).await;
    assert_eq!(next, to);
    next
}

#[test]
fn a_transaction_belongs_to_a_tenure_from_its_first_operation_on() {
    for seed in 0..5 {
        for isolation in [Isolation::ReadCommitted, Isolation::Serializable] {
            let cluster = Cluster::new(seed, DbConfig::default());
            cluster.run(async {
                let leader = cluster.up().await;
                let db = cluster.db(leader).expect("it runs");
                // Where the lease is, and where it will be.
                let other = cluster.db((leader + 1) % NODES).expect("it runs");
                let (mut idle, mut awaited) = (db.begin(options(isolation)), other.begin(options(isolation)));
                let (mut reads, mut locks) = (db.begin(options(isolation)), db.begin(options(isolation)));
                assert_eq!(reads.get(b"a").await.expect("get"), None);
                assert_eq!(locks.get_for_update(b"b").await.expect("get"), None);
                let mut elsewhere = other.begin(options(isolation));
                assert_eq!(elsewhere.get(b"a").await.expect("get"), None);
                move_lease(&cluster, leader).await;
                put_again(&other, "a", "1").await.expect("put");
                for txn in [&mut idle, &mut awaited] {
                    txn.begin_statement().await.expect("it has done nothing");
                    assert_eq!(txn.get(b"a").await.expect("get"), Some(bytes("1")));
                    txn.put(bytes("c"), bytes("1")).await.expect("put");
                    txn.commit().await.expect("commit");
                }
                for txn in [&mut reads, &mut locks] {
                    let found = txn.get(b"a").await;
                    assert!(matches!(found, Err(TxnError::Retry { .. })), "{found:?}");
                    assert!(txn.restart_statement().await.is_err(), "only as a whole");
                    txn.rollback().await;
                }
                // Only looks, and nothing but a snapshot: the next leaseholder serves it as well.
                elsewhere.begin_statement().await.expect("begins");
                let expected = (isolation == Isolation::ReadCommitted).then(|| bytes("1"));
                assert_eq!(elsewhere.get(b"a").await.expect("get"), expected, "seed {seed}");
                elsewhere.commit().await.expect("commit");
            });
        }
    }
}

/// What becomes of the old leaseholder.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Leaves {
    Cedes,
    Dies,
}

/// The next node with the lease, once it has left the one that has it.
async fn leave(cluster: &Cluster, leader: usize, how: Leaves) -> usize {
    match how {
        Leaves::Cedes => move_lease(cluster, leader).await,
        Leaves::Dies => {
            cluster.crash(leader);
            cluster.leader(2_000).await
        }
    }
}

#[test]
fn a_transaction_of_another_node_outlives_the_lease() {
    for (seed, how) in (0..12).flat_map(|seed| [(seed, Leaves::Cedes), (seed, Leaves::Dies)]) {
        for isolation in [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable] {
            // In every other pair of worlds its first writes are intents by then, that of its last key among them.
            let max_buffer_bytes = if seed % 4 < 2 { 1 } else { DbConfig::default().max_buffer_bytes };
            let cluster = Cluster::new(seed, DbConfig { max_buffer_bytes, ..DbConfig::default() });
            cluster.run(async {
                let leader = cluster.up().await;
                // Where the lease will be, or neither there.
                let node = (leader + 1 + seed as usize % 2) % NODES;
                let db = cluster.db(node).expect("it runs");
                put_again(&db, "b", "1").await.expect("put");
                let mut txn = db.begin(options(isolation));
                txn.lock(b"o", LockStrength::Share).await.expect("free");
                txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
                assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
                assert_eq!(txn.get_for_update(b"b").await.expect("free"), Some(bytes("1")));
                assert_eq!(txn.get(b"c").await.expect("get"), None);
                for key in ["a", "f", "e"] {
                    txn.put(bytes(key), bytes("1")).await.expect("put");
                }
                // Somebody waits for its lock, and goes on waiting.
                let waits = async {
                    let mut waiter = db.begin(options(Isolation::ReadCommitted));
                    let found = waiter.get_for_update(b"a").await.expect("granted");
                    waiter.rollback().await;
                    found
                };
                let goes_on = async {
                    cluster.sleep_ms(50).await;
                    let next = leave(&cluster, leader, how).await;
                    assert_eq!(
                        cluster.db(next).expect("it leads").resumed_sessions(),
                        1,
                        "seed {seed} {how:?}"
                    );
                    cluster.sleep_ms(seed * 200).await;
                    txn.begin_statement().await.expect("begins");
                    assert_eq!(txn.get(b"a").await.expect("it is its own"), Some(bytes("1")));
                    assert_eq!(txn.get_for_update(b"d").await.expect("free"), None);
                    txn.put(bytes("d"), bytes("1")).await.expect("put");
                    txn.commit().await.expect("it goes on");
                };
                let (found, ()) = futures_util::join!(waits, goes_on);
                assert_eq!(found, Some(bytes("1")), "seed {seed} {how:?}: its lock was kept");
                for key in ["a", "d", "e", "f"] {
                    let found = get(&db, key).await.expect("get");
                    assert_eq!(found, Some(bytes("1")), "seed {seed} {how:?}: {key}");
                }
            });
        }
    }
}

/// Nor does one that waits for a lock take any step.
#[test]
fn a_transaction_that_takes_no_step_outlives_many_leases() {
    for seed in 0..6 {
        // In every other world it has intents.
        let max_buffer_bytes = if seed % 2 == 0 { 1 } else { DbConfig::default().max_buffer_bytes };
        let cluster = Cluster::new(seed, DbConfig { max_buffer_bytes, ..DbConfig::default() });
        cluster.run(async {
            let mut leader = cluster.up().await;
            let db = cluster.db((leader + 2) % NODES).expect("it runs");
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
                txn.commit().await.expect("it goes on");
            };
            let (found, ()) = futures_util::join!(waits, idles);
            assert_eq!(found, Some(bytes("1")), "seed {seed}: its lock was kept");
            assert_eq!(get(&db, "f").await.expect("get"), Some(bytes("1")), "seed {seed}");
        });
    }
}

/// With all that it has got by calls of functions: locks of each kind, what it has seen and read, intents and blocks.
#[test]
fn a_transaction_that_is_made_lasting_outlives_the_leases_of_its_own_node() {
    let levels = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable];
    for (seed, isolation) in (0..12).flat_map(|seed| levels.map(|level| (seed, level))) {
        let (has_intents, moves) = (seed % 2 == 0, seed / 2 % 4);
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let mut leader = cluster.up().await;
            let db = cluster.db(leader).expect("it runs");
            let other = cluster.db((leader + 1) % NODES).expect("it runs");
            put_again(&db, "b", "1").await.expect("put");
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
            let savepoint = txn.savepoint();
            assert_eq!(txn.get_for_update(b"d").await.expect("free"), None);
            let is_free = async |key: &[u8], strength| {
                let mut rival = other.begin(options(Isolation::ReadCommitted));
                let is_free = rival.try_lock(key, strength).await.expect("asked");
                rival.rollback().await;
                is_free
            };
            let waits = async {
                let mut waiter = other.begin(options(Isolation::ReadCommitted));
                let found = waiter.get_for_update(b"b").await.expect("granted");
                waiter.rollback().await;
                found
            };
            let goes_on = async {
                cluster.sleep_ms(50).await;
                txn.make_lasting().await;
                for pause in [0, 3_000, 50].into_iter().take(moves as usize) {
                    cluster.sleep_ms(pause).await;
                    leader = move_lease(&cluster, leader).await;
                }
                assert!(is_free(b"x", LockStrength::Share).await, "seed {seed}");
                for key in [b"x", b"y", b"a", b"d"] {
                    assert!(!is_free(key, LockStrength::Exclusive).await, "seed {seed}: {key:?}");
                }
                txn.rollback_to(savepoint).await.expect("it goes on");
                assert!(is_free(b"d", LockStrength::Exclusive).await, "seed {seed}");
                txn.begin_statement().await.expect("begins");
                assert_eq!(txn.get(b"a").await.expect("it is its own"), Some(bytes("1")));
                assert_eq!(txn.get(b"table050").await.expect("get").is_some(), has_intents);
                txn.put(bytes("b"), bytes("2")).await.expect("put");
                txn.commit().await.expect("it goes on");
            };
            let (found, ()) = futures_util::join!(waits, goes_on);
            assert_eq!(found, Some(bytes("2")), "seed {seed}: its lock was kept");
            assert_eq!(get(&other, "a").await.expect("get"), Some(bytes("1")), "seed {seed}");
            assert_eq!(get(&other, "table099").await.expect("get").is_some(), has_intents, "seed {seed}");
            cluster.sleep_ms(5_000).await;
            assert_nothing_is_left(&*cluster.machines[leader].engine, &cluster.db(leader).expect("it runs"));
        });
    }
}

/// Its store loses the others' support, and with that the lease; its gateway answers all the time.
#[test]
fn a_transaction_outlives_a_sync_that_hangs_at_its_own_node() {
    for seed in 0..10 {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db(leader).expect("it runs");
            let other = cluster.db((leader + 1) % NODES).expect("it runs");
            cluster.sleep_ms(1_000 + seed * 53).await;
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            txn.put(bytes("a"), bytes("1")).await.expect("put");
            assert!(txn.make_lasting().await);
            let disk = &cluster.machines[leader].env.disk;
            disk.set_sync_nanos(1_200_000_000, 1_200_000_000);
            let recovers = async {
                cluster.sleep_ms(100).await;
                disk.set_sync_nanos(100_000, 1_000_000);
            };
            let (written, ()) = futures_util::join!(put_again(&other, "b", "1"), recovers);
            written.expect("put");
            cluster.sleep_ms(4_000).await;
            assert_ne!(cluster.leader(1_000).await, leader, "seed {seed}");
            txn.commit().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        });
    }
}

/// Its snapshot stays readable, under this lease and the next, and what it has read still has to hold when it commits.
#[test]
fn a_transaction_that_is_made_lasting_keeps_its_snapshot_and_its_reads() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let db = cluster.db(leader).expect("it runs");
        // Nothing is collected at the beginning of a lease.
        cluster.sleep_ms(4_000).await;
        put_again(&db, "a", "1").await.expect("put");
        let mut txn = db.begin(TxnOptions::default());
        assert_eq!(txn.get(b"b").await.expect("get"), None);
        put_again(&db, "a", "2").await.expect("put");
        txn.make_lasting().await;
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        let next = cluster.db(move_lease(&cluster, leader).await).expect("it runs");
        assert_eq!(get(&next, "c").await.expect("get"), None);
        put_again(&next, "b", "1").await.expect("put");
        cluster.sleep_ms(4_000).await;
        next.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        assert_eq!(txn.get(b"a").await.expect("get"), Some(bytes("1")));
        txn.put(bytes("c"), bytes("1")).await.expect("put");
        let committed = txn.commit().await;
        assert!(matches!(committed, Err(TxnError::Retry { key: Some(_), .. })), "{committed:?}");
    });
}

#[test]
fn a_transaction_that_is_made_lasting_still_reads_beside_itself_and_foresees() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let db = cluster.db(cluster.up().await).expect("it runs");
        let (mut one, mut other) = (db.begin(TxnOptions::default()), db.begin(TxnOptions::default()));
        assert_eq!(one.get(b"a").await.expect("get"), None);
        assert!(one.make_lasting().await);
        let scan = Scan { start: bytes("m"), end: bytes("n"), reverse: false };
        assert!(one.read_apart(&scan).await.expect("admitted").is_some());
        other.put(bytes("m1"), bytes("1")).await.expect("put");
        other.commit().await.expect("commit");
        assert_eq!(get(&db, "b").await.expect("get"), None);
        one.put(bytes("b"), bytes("1")).await.expect("put");
        let foreseen = one.foresee().await;
        assert!(matches!(foreseen, Err(TxnError::Retry { .. })), "{foreseen:?}");
    });
}

/// It goes on as it was, and keeps its locks.
#[test]
fn a_transaction_with_more_locks_than_a_session_keeps_is_not_made_lasting() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.up().await;
        let db = cluster.db(leader).expect("it runs");
        let mut txn = db.begin(TxnOptions::default());
        for row in 0..200 {
            txn.get_for_update(format!("{row:01000}").as_bytes()).await.expect("free");
        }
        assert!(txn.make_lasting().await, "another try would not help");
        assert!(!txn.locks_later(), "it is not asked by messages");
        txn.put(bytes("a"), bytes("1")).await.expect("put");
        txn.commit().await.expect("commit");
        assert_nothing_is_left(&*cluster.machines[leader].engine, &db);
    });
}

/// Others may have had its locks since, whether its node has heard of that or not.
#[test]
fn a_transaction_is_not_made_lasting_behind_its_lease() {
    for is_cut_off in [false, true] {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let mut txn = cluster.db(leader).expect("it runs").begin(options(Isolation::ReadCommitted));
            txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
            if is_cut_off {
                cluster.isolate(leader);
                cluster.sleep_ms(1_000).await;
            } else {
                move_lease(&cluster, leader).await;
            }
            let began = cluster.now_ms();
            txn.make_lasting().await;
            assert_eq!(cluster.now_ms(), began, "nothing is waited for");
            cluster.network.heal();
            cluster.sleep_ms(1_000).await;
            let kept = txn.keep_locks().await;
            assert!(matches!(kept, Err(TxnError::Retry { .. })), "{kept:?}");
        });
    }
}

/// Its gateway has told of it, and is answered under that lease.
#[test]
fn a_transaction_that_one_leaseholder_has_not_taken_up_does_not_go_on_at_the_next() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let (next, far) = ((leader + 1) % NODES, (leader + 2) % NODES);
        let mut txn = cluster.db(far).expect("it runs").begin(options(Isolation::ReadCommitted));
        txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
        cluster.network.set_link(id(far), id(next), delayed(200));
        move_lease(&cluster, leader).await;
        cluster.network.heal();
        let mut between = cluster.db(next).expect("it leads").begin(options(Isolation::ReadCommitted));
        assert!(between.try_lock(b"x", LockStrength::Exclusive).await.expect("asked"));
        between.rollback().await;
        cluster.sleep_ms(1_000).await;
        move_lease(&cluster, next).await;
        let kept = txn.keep_locks().await;
        assert!(matches!(kept, Err(TxnError::Retry { .. })), "{kept:?}");
    });
}

/// It hears neither of a new lease nor that it was given up.
#[test]
fn a_node_that_is_cut_off_does_not_say_that_it_has_its_locks() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let far = (leader + 1) % NODES;
        let mut txn = cluster.db(far).expect("it runs").begin(TxnOptions::default());
        txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
        cluster.isolate(far);
        cluster.sleep_ms(3_500).await;
        assert_eq!(cluster.db(leader).expect("it runs").describe_locks(), "", "it was taken for dead");
        assert!(txn.keep_locks().await.is_err());
    });
}

/// Rows go on coming in bulk. Those whose answer was lost with the lease come again, and are not in their own way.
#[test]
fn rows_in_bulk_outlive_the_lease() {
    for (seed, how) in (0..12).flat_map(|seed| [(seed, Leaves::Cedes), (seed, Leaves::Dies)]) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("it runs");
            let loads = async {
                let mut txn = db.begin(TxnOptions::default());
                txn.lock(b"o", LockStrength::Share).await.expect("free");
                for part in 0..100 {
                    let rows = (0..3).map(|row| (bytes(&format!("m{part:03}{row}")), bytes("1")));
                    txn.insert_new(rows.collect()).await.expect("none of them is there");
                }
                let savepoint = txn.savepoint();
                let again = txn.insert_new(vec![(bytes("m0000"), bytes("2"))]).await;
                assert!(matches!(again, Err(TxnError::Exists { .. })), "seed {seed} {how:?}: {again:?}");
                txn.rollback_to(savepoint).await.expect("nothing was locked");
                txn.commit().await.expect("it goes on");
            };
            let leaves = async {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20_000 + seed * 333)).await;
                leave(&cluster, leader, how).await;
            };
            futures_util::join!(loads, leaves);
            let (mut rows, mut txn) = (0, db.begin(TxnOptions::default()));
            let mut row = |_: &[u8], value: &[u8]| {
                rows += u32::from(value == b"1");
                true
            };
            let mut rest = Some(bytes("m"));
            while let Some(start) = rest {
                let scan = Scan { start, end: bytes("n"), reverse: false };
                rest = txn.scan(&scan, &mut row).await.expect("scan");
            }
            assert_eq!(rows, 300, "seed {seed} {how:?}");
        });
    }
}

/// Rows in bulk from another node take little more of the log than they have themselves.
#[test]
fn rows_in_bulk_go_in_blocks_from_any_node() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let leads = cluster.db(leader).expect("it runs");
        for node in 0..NODES {
            let mut txn = cluster.db(node).expect("it runs").begin(TxnOptions::default());
            let rows = (0..1000).map(|row| (bytes(&format!("table{node}{row:03}")), bytes("1")));
            txn.insert_new(rows.collect()).await.expect("none of them is there");
            let (first, end) = (format!("table{node}"), format!("table{}", node + 1));
            let mut locks =
                leads.store().engine().iter(Cf::Lock, first.as_bytes(), end.as_bytes()).expect("iter");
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

/// The next leaseholder knows the blocks of a transaction that goes on, and takes none over what that has written key by key.
#[test]
fn blocks_outlive_the_lease() {
    for (seed, how) in (0..4).flat_map(|seed| [(seed, Leaves::Cedes), (seed, Leaves::Dies)]) {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("it runs");
            let row = |table: &str, row: u32| (bytes(&format!("{table}{row:03}")), bytes("1"));
            let mut txn = db.begin(TxnOptions::default());
            txn.put(row("loose", 7).0, bytes("1")).await.expect("put");
            txn.insert_new((0..100).map(|at| row("table", at)).collect()).await.expect("new");
            leave(&cluster, leader, how).await;
            txn.begin_statement().await.expect("it goes on");
            assert_eq!(txn.get(b"table050").await.expect("get"), Some(bytes("1")), "seed {seed} {how:?}");
            for again in [row("loose", 7), row("table", 50)] {
                let savepoint = txn.savepoint();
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
            txn.commit().await.expect("it goes on");
            cluster.sleep_ms(1_000).await;
            for key in ["loose007", "table000", "table069", "table070", "table099"] {
                assert_eq!(get(&db, key).await.expect("get"), Some(bytes("1")), "seed {seed} {how:?}: {key}");
            }
        });
    }
}

/// Lays 4 MB in some hundred blocks, in two tables, and an intent beside one of them.
async fn lay_much(db: &Arc<Db>) -> Txn {
    let mut txn = db.begin(TxnOptions::default());
    for table in ["first", "table"] {
        for part in 0..50 {
            let row = |at: u32| (bytes(&format!("{table}{part:02}{at:02}")), Bytes::from(vec![b'v'; 2_000]));
            txn.insert_new((0..20).map(row).collect()).await.expect("none of them is there");
        }
        if table == "first" {
            txn.put(bytes("first2503"), bytes("again")).await.expect("put");
        }
    }
    txn
}

/// To read them all would add to the outage, the more the larger the transaction is.
#[test]
fn a_new_leaseholder_finds_blocks_without_reading_their_rows() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.up().await;
        let db = cluster.db((leader + 2) % NODES).expect("it runs");
        let mut txn = lay_much(&db).await;
        let engine = &cluster.machines[(leader + 1) % NODES].engine;
        let before = engine.bytes_shown();
        let next = move_lease(&cluster, leader).await;
        assert_eq!(get(&db, "a").await.expect("get"), None);
        let read = engine.bytes_shown() - before;
        assert!(read < 400_000, "{read} bytes");
        // Its keys are locked up to the last one of each table; what lies between its blocks is not.
        let impatient =
            || TxnOptions { lock_timeout: Some(Duration::from_millis(20)), ..TxnOptions::default() };
        for key in ["first0000", "first2503", "first2506", "first4919", "table1019", "table4919"] {
            let locked = db.begin(impatient()).get_for_update(key.as_bytes()).await;
            assert!(matches!(locked, Err(TxnError::LockTimeout)), "{key}: {locked:?}");
        }
        put(&db, "table1050", "between").await.expect("it is free");
        txn.commit().await.expect("it goes on");
        cluster.sleep_ms(3_000).await;
        assert_nothing_is_left(&**engine, &cluster.db(next).expect("it runs"));
        for (key, len) in [("first2503", 5), ("first4919", 2_000), ("table1050", 7), ("table4919", 2_000)] {
            assert_eq!(get(&db, key).await.expect("get").map(|value| value.len()), Some(len), "{key}");
        }
    });
}

/// It takes a block to reach up to the next one. Who writes much in between must not pass all of that for each further key.
#[test]
fn rows_between_blocks_of_an_earlier_lease_are_not_read_again_and_again() {
    for is_own in [false, true] {
        let cluster = Cluster::new(1, with_rows());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 2) % NODES).expect("it runs");
            let rows = |from: u32| {
                (from..from + 200).map(|at| (bytes(&format!("table{at:04}")), bytes("1"))).collect::<Vec<_>>()
            };
            let mut txn = db.begin(TxnOptions::default());
            for from in [0, 9_000] {
                txn.insert_new(rows(from)).await.expect("none of them is there");
            }
            let next = move_lease(&cluster, leader).await;
            db.split(&bytes("table0100")).await.expect("split");
            let engine = &cluster.machines[next].engine;
            let (before, mut other) = (engine.bytes_shown(), db.begin(TxnOptions::default()));
            let writer = if is_own { &mut txn } else { &mut other };
            for from in [1_000, 2_000, 3_000] {
                writer.insert_new(rows(from)).await.expect("none of them is there");
            }
            let read = engine.bytes_shown() - before;
            assert!(read < 400_000, "own: {is_own}: {read} bytes");
            other.commit().await.expect("commit");
            // Both halves of the block are still known.
            txn.begin_statement().await.expect("it goes on");
            for key in ["table0099", "table0199"] {
                assert_eq!(txn.get(key.as_bytes()).await.expect("get"), Some(bytes("1")), "{key}");
            }
            txn.commit().await.expect("it goes on");
            cluster.sleep_ms(3_000).await;
            assert_nothing_is_left(&**engine, &cluster.db(next).expect("it runs"));
            for key in ["table0000", "table0199", "table2000", "table9199"] {
                assert_eq!(get(&db, key).await.expect("get"), Some(bytes("1")), "{key}");
            }
        });
    }
}

/// Nor does it wait until those of a transaction are gone that was lost with the lease: only who wants their keys does.
#[test]
fn a_new_leaseholder_serves_while_it_aborts_a_large_transaction() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.up().await;
        let _lost = lay_much(&cluster.db(leader).expect("it runs")).await;
        let next = move_lease(&cluster, leader).await;
        let db = cluster.db(next).expect("it runs");
        assert_eq!(db.intent_holders(), 1);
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
    keys.into_iter().for_each(|key| Load::pack(&mut entries, key.as_bytes(), b"1"));
    entries.into()
}

/// A load whose answer was lost with the lease comes again, and is not in its own way.
#[test]
fn loads_outlive_the_lease() {
    for (seed, how) in (0..12).flat_map(|seed| [(seed, Leaves::Cedes), (seed, Leaves::Dies)]) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("it runs");
            let loads = async {
                for part in 0..100 {
                    let part = entries((0..3).map(|row| format!("index{row}{part:02}")));
                    db.load(part, true, None).await.expect("none of them is there");
                }
            };
            let leaves = async {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20_000 + seed * 333)).await;
                leave(&cluster, leader, how).await;
            };
            futures_util::join!(loads, leaves);
            for part in 0..100 {
                let key = format!("index1{part:02}");
                assert_eq!(get(&db, &key).await.expect("get"), Some(bytes("1")), "seed {seed} {how:?}");
                let again = db.load(entries([key]), true, None).await;
                assert!(matches!(again, Err(TxnError::Exists { .. })), "seed {seed} {how:?}: {again:?}");
            }
        });
    }
}

/// Its transaction may have begun before the lease came, and go on.
#[test]
fn loads_outlive_the_lease_of_their_own_node() {
    for seed in 0..12 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db(leader).expect("it runs");
            let loads = async {
                for part in 0..100 {
                    let part = entries([format!("index{part:02}")]);
                    db.load(part, true, None).await.expect("it is not there");
                }
            };
            let leaves = async {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20_000 + seed * 333)).await;
                move_lease(&cluster, leader).await;
            };
            futures_util::join!(loads, leaves);
            for part in 0..100 {
                let found = get(&db, &format!("index{part:02}")).await.expect("get");
                assert_eq!(found, Some(bytes("1")), "seed {seed}: {part}");
            }
        });
    }
}

/// By then its keys are read and written like any.
#[test]
fn a_late_copy_of_a_load_takes_no_later_write_back() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let gateway = (leader + 1) % NODES;
        let db = cluster.db(gateway).expect("it runs");
        // While it is open, the gateway does not say of later ones that they have ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"n").await.expect("free");
        let late = Link { delay_nanos: (1_500_000_000, 1_500_000_000), ..Link::default() };
        cluster.network.set_link(id(gateway), id(leader), late);
        let is_sent_again = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(db.load(entries(["index".into()]), false, None), is_sent_again).0.expect("loads");
        put(&db, "index", "2").await.expect("written");
        // Another tenure begins on the same node.
        cluster.split_apart(&bytes("x"), leader).await;
        cluster.sleep_ms(2_000).await;
        older.rollback().await;
        assert_eq!(get(&db, "index").await.expect("get"), Some(bytes("2")));
    });
}

/// Also where the lease leaves meanwhile.
#[test]
fn a_transaction_sees_what_is_loaded_for_it_at_another_node() {
    for (seed, how) in (0..6).flat_map(|seed| [(seed, Leaves::Cedes), (seed, Leaves::Dies)]) {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 1 + seed as usize % 2) % NODES).expect("it runs");
            let mut txn = db.begin(options(Isolation::Serializable));
            txn.expect_loads();
            let at = txn.read_ts().await.expect("a snapshot");
            let loads = async {
                for part in 0..100 {
                    db.load(entries([format!("table{part:02}")]), false, Some(at)).await.expect("loads");
                }
            };
            let leaves = async {
                cluster.sleep_ms(20 + seed).await;
                leave(&cluster, leader, how).await;
            };
            futures_util::join!(loads, leaves);
            for part in 0..100 {
                let found = txn.get(format!("table{part:02}").as_bytes()).await.expect("get");
                assert_eq!(found, Some(bytes("1")), "seed {seed} {how:?}: {part}");
            }
        });
    }
}

/// A load would not see them. Its node may have got the lease since the transaction began.
#[test]
fn keys_with_own_intents_are_not_for_a_load_at_any_node() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        cluster.up().await;
        for node in 0..NODES {
            let mut txn = cluster.db(node).expect("it runs").begin(TxnOptions::default());
            let key = |row: u32| bytes(&format!("table{node}{row:03}"));
            txn.insert_new((0..100).map(|row| (key(row), bytes("1"))).collect()).await.expect("new");
            let taken = key(50);
            assert!(txn.may_have_touched(std::iter::once(&taken[..])), "at node {node}");
            txn.commit().await.expect("commit");
        }
    });
}

#[test]
fn a_load_goes_to_the_crews_that_have_its_keys() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.up().await;
        cluster.split_apart(&bytes("index5"), (leader + 1) % NODES).await;
        cluster.sleep_ms(100).await;
        for node in 0..NODES {
            let db = cluster.db(node).expect("it runs");
            let keys = || (0..10).map(|row| format!("index{row}{node}"));
            db.load(entries(keys()), true, None).await.expect("none of them is there");
            for key in keys() {
                assert_eq!(get(&db, &key).await.expect("get"), Some(bytes("1")), "{key}");
            }
        }
    });
}

/// Counts in a row at one node, by one transaction after the other, while the lease leaves another one. What the row has in
/// the end, and how many transactions failed.
fn counted(seed: u64) -> (Option<Bytes>, u32) {
    let how = if seed.is_multiple_of(2) { Leaves::Cedes } else { Leaves::Dies };
    let cluster = Cluster::new(seed, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let db = cluster.db((leader + 1) % NODES).expect("it runs");
        put_again(&db, "a", "0").await.expect("put");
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
        let leaves = async {
            cluster.sleep_ms(20 + seed).await;
            leave(&cluster, leader, how).await;
        };
        let (failed, ()) = futures_util::join!(counts, leaves);
        (get(&db, "a").await.expect("get"), failed)
    })
}

/// Puts rows at one node, without having looked, and takes them out at another, while the lease leaves the third. How
/// many were taken out of how many.
fn taken_out(seed: u64, faults: Faults) -> (u32, u32) {
    const ROWS: u32 = 200;
    let how = if seed.is_multiple_of(2) { Leaves::Cedes } else { Leaves::Dies };
    let cluster = Cluster::new(seed, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        let leader = cluster.up().await;
        let db = cluster.db((leader + 1) % NODES).expect("it runs");
        let other = cluster.db((leader + 2) % NODES).expect("it runs");
        put_again(&db, "a", "0").await.expect("put");
        let done = std::cell::Cell::new(false);
        let puts = async {
            for row in 0..ROWS {
                let mut txn = db.begin(TxnOptions::default());
                txn.lock(b"o", LockStrength::Share).await.expect("free");
                txn.put(bytes(&format!("m{row:03}")), bytes("1")).await.expect("put");
                txn.commit().await.expect("nobody is in its way");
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
                let mut rest = Some(bytes("m"));
                while let Some(start) = rest {
                    let scan = Scan { start, end: bytes("n"), reverse: false };
                    rest = txn.scan(&scan, &mut row).await.expect("scan");
                }
                for key in &found {
                    match txn.get_for_update(key).await {
                        // It was put once more before it could be taken out.
                        Err(TxnError::Retry { key: Some(_), .. }) => {
                            taken += 1;
                            continue 'takes;
                        }
                        found => assert!(found.expect("free").is_some()),
                    }
                    txn.delete(key.clone()).await.expect("delete");
                }
                txn.commit().await.expect("nobody else takes them");
                taken += found.len() as u32;
                if was_done && found.is_empty() {
                    return taken;
                }
            }
        };
        let leaves = async {
            cluster.sleep_ms(20 + seed).await;
            leave(&cluster, leader, how).await;
        };
        let ((), taken, ()) = futures_util::join!(puts, takes, leaves);
        (taken, ROWS)
    })
}

/// A commit that is on its way when the lease goes takes effect once.
#[test]
fn a_commit_of_a_transaction_that_outlives_the_lease_happens_once() {
    for seed in 0..60 {
        assert_eq!(counted(seed), (Some(bytes("200")), 0), "seed {seed}");
        let (taken, put) = taken_out(seed, Faults::default());
        assert_eq!(taken, put, "seed {seed}");
    }
    let unasked = Faults { resume_unasked: true, ..Faults::default() };
    let is_found = |seed: &u64| {
        let (taken, put) = taken_out(*seed, unasked);
        taken != put
    };
    assert!((0..200).find(is_found).is_some(), "a commit that is not looked for can be told");
}

/// What becomes of transactions of a gateway that was taken for dead, and does not know it when the lease moves: others have
/// had its locks meanwhile. The keys that are written by those that go on. Where it `is_awaited` that is so soon that it is certain of them.
fn written_after_silence(seed: u64, is_awaited: bool, faults: Faults) -> Vec<&'static str> {
    let cluster = Cluster::new(seed, DbConfig { faults, ..with_rows() });
    cluster.run(async {
        let leader = cluster.up().await;
        let far = (leader + 2) % NODES;
        let db = cluster.db(leader).expect("it runs");
        let remote = cluster.db(far).expect("it runs");
        let mut changes = remote.begin(options(Isolation::ReadCommitted));
        assert_eq!(changes.get_for_update(b"a").await.expect("free"), None);
        let mut excludes = remote.begin(options(Isolation::ReadCommitted));
        excludes.lock(b"x", LockStrength::Exclusive).await.expect("free");
        cluster.isolate(far);
        if !is_awaited {
            cluster.sleep_ms(1_500).await;
            assert_eq!(db.describe_locks().lines().count(), 2, "it is in nobody's way");
            cluster.sleep_ms(2_000).await;
            assert_eq!(db.describe_locks(), "", "it was taken for dead");
        }
        let mut between = db.begin(options(Isolation::ReadCommitted));
        assert_eq!(between.get_for_update(b"a").await.expect("granted"), None);
        between.lock(b"x", LockStrength::Exclusive).await.expect("free");
        between.commit().await.expect("commit");
        // It hears nothing of it from who has done it.
        let next = (leader + 1) % NODES;
        for (from, to) in [(next, far), (far, next)] {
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
        assert_eq!(cluster.db(next).expect("it leads").describe_locks(), "");
        written
    })
}

#[test]
fn what_rests_on_a_lock_that_others_have_had_does_not_outlive_the_lease() {
    for is_awaited in [false, true] {
        for seed in 0..10 {
            assert_eq!(written_after_silence(seed, is_awaited, Faults::default()), [""; 0], "seed {seed}");
        }
        let unsure = Faults { resume_unsure: true, ..Faults::default() };
        let is_found = |seed| !written_after_silence(seed, is_awaited, unsure).is_empty();
        assert!((0..10).any(is_found), "it can be told");
    }
}

/// Who waits at a leaseholder when the lease goes is told, or waits on at the next one.
#[test]
fn nobody_waits_under_a_lease_that_is_over() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db(leader).expect("it runs");
            let other = cluster.db((leader + 2) % NODES).expect("it runs");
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
            let begun = cluster.now_ms();
            let (here, there, ()) = futures_util::join!(waits(&db), waits(&other), moves);
            assert!(matches!(here, Err(TxnError::Retry { .. })), "{here:?}");
            assert_eq!(there.expect("it is free there"), None);
            assert!(cluster.now_ms() - begun < 500, "seed {seed}");
            assert!(holder.commit().await.is_err(), "its lock is gone");
        });
    }
}

/// Calls outlast lost frames, and take no longer for them than it takes to ask after them.
#[test]
fn a_lock_is_waited_for_over_a_bad_network() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let far = (leader + 1) % NODES;
            let (db, remote) = (cluster.db(leader).expect("it runs"), cluster.db(far).expect("it runs"));
            let mut holder = db.begin(TxnOptions::default());
            holder.get_for_update(b"a").await.expect("free");
            let bad = Link { lost_per_mille: 200, repeated_per_mille: 300, ..Link::default() };
            for (from, to) in [(leader, far), (far, leader)] {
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
fn a_node_that_dies_keeps_nothing_locked() {
    for max_buffer_bytes in [1, DbConfig::default().max_buffer_bytes] {
        let cluster = Cluster::new(3, DbConfig { max_buffer_bytes, ..with_rows() });
        cluster.run(async {
            let leader = cluster.up().await;
            let (dying, other) = ((leader + 1) % NODES, leader);
            let db = cluster.db(dying).expect("it runs");
            let locks = async move {
                let mut txn = db.begin(TxnOptions::default());
                txn.get_for_update(b"a").await.expect("free");
                txn.put(bytes("a"), bytes("1")).await.expect("put");
                txn.put(bytes("b"), bytes("1")).await.expect("put");
                // It says that it lives.
                db.store().env().runtime.sleep(std::time::Duration::from_secs(5)).await;
                std::mem::forget(txn);
            };
            cluster.on(dying, locks).await.expect("it runs");
            let db = cluster.db(other).expect("it runs");
            let lock_timeout = Some(std::time::Duration::from_millis(20));
            let mut hasty = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
            let found = hasty.get_for_update(b"a").await;
            assert!(
                matches!(found, Err(TxnError::LockTimeout)),
                "a gateway that lives keeps its locks: {found:?}"
            );
            hasty.rollback().await;
            cluster.crash(dying);
            let begun = cluster.now_ms();
            put_again(&db, "a", "2").await.expect("put");
            put_again(&db, "b", "2").await.expect("put");
            assert!(cluster.now_ms() - begun < 800, "{} ms", cluster.now_ms() - begun);
        });
    }
}

/// Its requests come, again and again, so it is not silent; but it will never hear that it has the lock.
#[test]
fn a_node_that_hears_nothing_keeps_no_row_from_others() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, with_rows());
        cluster.run(async {
            let leader = cluster.up().await;
            let deaf = (leader + 1) % NODES;
            let (db, remote) = (cluster.db(leader).expect("it runs"), cluster.db(deaf).expect("it runs"));
            let mut txn = remote.begin(TxnOptions::default());
            txn.get_for_update(b"a").await.expect("free");
            for from in [leader, (leader + 2) % NODES] {
                cluster.network.set_link(id(from), id(deaf), Link { cut: true, ..Link::default() });
            }
            let waits = async {
                let begun = cluster.now_ms();
                let lock_timeout = Some(Duration::from_secs(5));
                let mut other = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
                other.get_for_update(b"a").await.expect("granted");
                other.rollback().await;
                cluster.network.heal();
                cluster.now_ms() - begun
            };
            let (locked, waited) = futures_util::join!(txn.get_for_update(b"b"), waits);
            assert!(matches!(locked, Err(TxnError::Retry { .. })), "it may run again: {locked:?}");
            assert!(waited < 1_200, "seed {seed}: {waited} ms");
            put_again(&remote, "a", "2").await.expect("it goes on as another one");
        });
    }
}

/// A new leaseholder does not know at once what is read elsewhere: it collects nothing before it does.
#[test]
fn a_snapshot_outlives_a_move_of_the_lease_and_a_vacuum() {
    for pause_ms in [0, 1_000, 4_000] {
        let cluster = Cluster::new(pause_ms, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 2) % NODES).expect("it runs");
            put_again(&db, "a", "1").await.expect("put");
            let mut reader = db.begin(TxnOptions::default());
            assert_eq!(reader.get(b"b").await.expect("get"), None);
            put_again(&db, "a", "2").await.expect("put");
            let next = move_lease(&cluster, leader).await;
            put_again(&db, "a", "3").await.expect("put");
            cluster.sleep_ms(pause_ms).await;
            let leaseholder = cluster.db(next).expect("it runs");
            leaseholder.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            assert_eq!(reader.get(b"a").await.expect("get"), Some(bytes("1")), "after {pause_ms} ms");
            reader.commit().await.expect("commit");
            cluster.sleep_ms(4_000).await;
            leaseholder.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            assert!(leaseholder.gc_threshold().micros() > 0, "now it may");
        });
    }
}

#[test]
fn a_vacuum_tells_of_corruption_though_its_lease_has_gone() {
    const DAMAGED: usize = 1 << 20;
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let (db, machine) = (cluster.db(leader).expect("it runs"), &cluster.machines[leader]);
        let mut damage = WriteBatch::default();
        damage.put(Cf::Data, bytes("k"), vec![0_u8; DAMAGED]);
        machine.traced_engine().write(&damage).expect("written");
        let (never, before) = (CancelToken::default(), machine.engine.bytes_shown());
        let mut vacuum = Box::pin(db.collect_all_garbage(&never));
        // It stands still from when the value was read for it until the lease has moved.
        while machine.engine.bytes_shown() < before + DAMAGED as u64 {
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

/// The first rows of a scan come from the leaseholder, the rest from the gateway's own replica, once that has all of it.
#[test]
fn a_long_scan_goes_on_at_its_gateway() {
    const ROWS: usize = 1_000;
    for seed in 0..10 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let (leads, db) = (cluster.db(leader).expect("it runs"), cluster.db((leader + 1) % NODES));
            let db = db.expect("it runs");
            let mut txn = leads.begin(TxnOptions::default());
            for row in 0..ROWS {
                txn.put(bytes(&format!("k{row:04}")), bytes("0")).await.expect("put");
            }
            txn.commit().await.expect("commit");
            // Until its replica's past is complete.
            cluster.sleep_ms(6_000).await;
            let mut apart = 0;
            for turn in 1..20 {
                let last = turn.to_string();
                put_again(&leads, &format!("k{:04}", ROWS - 1), &last).await.expect("put");
                // Right behind a commit the others may not have it yet.
                cluster.sleep_ms(turn % 4 * 15).await;
                let reverse = turn % 3 == 0;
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
                    // By several tasks, as far as the scan knows.
                    if let Some(reader) = txn.read_apart(&scan).await.expect("it may be read") {
                        while let Some(at) = reader.scan(&scan.start, &scan.end, &mut row).expect("read") {
                            scan.start = at;
                        }
                        assert!(
                            reader.confirm().await.expect("asked"),
                            "nothing has happened to the replica"
                        );
                        apart += 1;
                        break;
                    }
                }
                txn.commit().await.expect("it has only read");
                let newest = if reverse { found.first() } else { found.last() };
                assert_eq!((found.len(), newest), (ROWS, Some(&bytes(&last))), "seed {seed}, {turn}");
            }
            assert!(db.follower_reads() > 3, "seed {seed}: {} parts", db.follower_reads());
            assert!(apart > 3, "seed {seed}: {apart} scans were read apart");
        });
    }
}

/// A node without a replica of the range, as one that has just joined.
#[test]
fn a_node_without_a_replica_is_a_gateway() {
    for seed in 0..5 {
        let mut founded_with = vec![vec![]; NODES];
        founded_with[0] = vec![1];
        let cluster = Cluster::founded(seed, DbConfig::default(), founded_with);
        cluster.run(async {
            for node in 0..NODES {
                cluster.set_ahead(node, SimRng::stream(seed, &format!("off {node}")).below(MOST_OFF_MICROS));
            }
            assert_eq!(cluster.up().await, 0);
            for node in 0..NODES {
                let db = cluster.db(node).expect("it runs");
                put(&db, "a", &node.to_string()).await.expect("put");
                for reader in 0..NODES {
                    let db = cluster.db(reader).expect("it runs");
                    assert_eq!(get(&db, "a").await.expect("get"), Some(bytes(&node.to_string())));
                }
            }
        });
    }
}

/// Of a span that is watched each gateway knows what the others have committed there.
#[test]
fn a_gateway_is_told_what_others_have_committed() {
    let span = (Bytes::from_static(b"m"), Bytes::from_static(b"n"));
    let config = DbConfig { watched: Some(span), ..DbConfig::default() };
    for seed in 0..5 {
        let cluster = Cluster::new(seed, config.clone());
        cluster.run(async {
            let leader = cluster.up().await;
            let dbs: Vec<Arc<Db>> = (0..NODES).map(|node| cluster.db(node).expect("it runs")).collect();
            let (local, remote) = (&dbs[leader], &dbs[(leader + 1) % NODES]);
            let before = local.ask_watch().await.expect("watch");
            assert_eq!(remote.ask_watch().await.expect("watch"), before);
            for (db, other) in [(local, remote), (remote, local)] {
                let known = [db.ask_watch().await.expect("watch"), other.ask_watch().await.expect("watch")];
                put(db, "a", "1").await.expect("outside");
                assert_eq!(db.ask_watch().await.expect("watch"), known[0]);
                assert_eq!(other.ask_watch().await.expect("watch"), known[1]);
                put(db, "m", "1").await.expect("inside");
                assert_eq!(db.ask_watch().await.expect("watch"), known[0], "its own");
                // Whoever draws a snapshot above it, whatever it asks for first, is told.
                let reads = async |expected: Watch, how: u64| {
                    let mut txn = other.begin(TxnOptions::default());
                    txn.expect(expected);
                    match how {
                        0 => txn.get(b"a").await.map(|_| ()),
                        1 => txn.get_for_update(b"a").await.map(|_| ()),
                        2 => txn.read_ts().await.map(|_| ()),
                        _ => {
                            txn.lock(b"o", LockStrength::Share).await.expect("free");
                            let told = txn.watch();
                            assert_eq!(told, Watch { count: known[1].count + 1, ..known[1] });
                            txn.get(b"a").await.map(|_| ())
                        }
                    }
                };
                let now = other.ask_watch().await.expect("watch");
                assert_eq!(now, Watch { count: known[1].count + 1, ..known[1] });
                assert_eq!(other.watch(), now);
                for how in 0..4 {
                    let stale = reads(known[1], how).await;
                    assert!(matches!(stale, Err(TxnError::Stale)), "{how}: {stale:?}");
                    reads(now, how).await.expect("as expected");
                }
                // A statement of its own draws one, too.
                let mut txn = other.begin(options(Isolation::ReadCommitted));
                txn.expect(now);
                txn.get(b"a").await.expect("as expected");
                put(db, "m", "2").await.expect("inside");
                txn.get(b"a").await.expect("it has its snapshot");
                txn.begin_statement().await.expect("begins");
                assert!(matches!(txn.get(b"a").await, Err(TxnError::Stale)));
            }
            // Another leaseholder counts anew.
            let known = remote.ask_watch().await.expect("watch");
            move_lease(&cluster, leader).await;
            assert!(remote.ask_watch().await.expect("watch").lease > known.lease);
            let mut txn = remote.begin(TxnOptions::default());
            txn.expect(known);
            assert!(matches!(txn.get(b"a").await, Err(TxnError::Stale)));
        });
    }
}

/// A large transaction, and one whose commit is on its way, are in flight.
#[test]
fn a_commit_into_a_watched_span_is_waited_for() {
    let span = (Bytes::from_static(b"m"), Bytes::new());
    let config = DbConfig { watched: Some(span), max_buffer_bytes: 1, ..DbConfig::default() };
    for seed in 0..20 {
        let cluster = Cluster::new(seed, config.clone());
        cluster.run(async {
            let leader = cluster.up().await;
            let (writer, reader) = (cluster.db(leader), cluster.db((leader + 1) % NODES));
            let (writer, reader) = (writer.expect("it runs"), reader.expect("it runs"));
            let known = reader.ask_watch().await.expect("watch");
            let writes = async {
                for value in ["1", "2", "3"] {
                    let mut txn = writer.begin(TxnOptions::default());
                    for key in ["k", "m"] {
                        txn.put(bytes(key), bytes(value)).await.expect("put");
                    }
                    txn.commit().await.expect("commit");
                }
            };
            // What was read at a watch, outside of any snapshot, is what every snapshot shows that expects it.
            let reads = async {
                let mut known = known;
                let mut seen = get(&reader, "m").await.expect("get");
                while seen != Some(bytes("3")) {
                    let mut txn = reader.begin(TxnOptions::default());
                    txn.expect(known);
                    match txn.get(b"m").await {
                        Ok(found) => assert_eq!(found, seen, "seed {seed}: {known:?}"),
                        Err(TxnError::Stale) => {
                            known = reader.ask_watch().await.expect("watch");
                            let mut catch_up = reader.begin(TxnOptions::default());
                            catch_up.expect(known);
                            match catch_up.get(b"m").await {
                                Ok(found) => seen = found,
                                Err(_) => known = Watch::default(),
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

/// Where a commit waits that is canceled.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Waits {
    /// At a leaseholder that is cut off from the other replicas, on its node.
    Here,
    /// At such a leaseholder, on a node that still reaches it.
    There,
    /// On a node that reaches nobody.
    Nowhere,
}

/// Replicas may be cut off for as long as they like: whoever waits for a commit there can give up, and is told that nobody
/// knows whether it takes effect.
#[test]
fn a_commit_that_nobody_can_decide_is_waited_for_until_it_is_canceled() {
    for (seed, waits) in
        (0..6).flat_map(|seed| [Waits::Here, Waits::There, Waits::Nowhere].map(|w| (seed, w)))
    {
        for max_buffer_bytes in [1, DbConfig::default().max_buffer_bytes] {
            // The last node has no replica.
            let config = DbConfig { max_buffer_bytes, ..DbConfig::default() };
            let cluster = Cluster::founded(seed, config, vec![vec![1, 2], vec![1, 2], vec![]]);
            cluster.run(async {
                let leader = cluster.up().await;
                let node = if waits == Waits::Here { leader } else { 2 };
                let db = cluster.db(node).expect("it runs");
                let cancel = CancelToken::default();
                let mut txn = db.begin(TxnOptions { cancel: cancel.clone(), ..TxnOptions::default() });
                assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
                txn.put(bytes("a"), bytes("1")).await.expect("put");
                let begun = cluster.now_ms();
                if waits == Waits::Nowhere {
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
                let told = cluster.now_ms() - begun;
                assert!(told < 1_500, "seed {seed} {waits:?}: told after {told} ms");
                match outcome {
                    Err(TxnError::Ambiguous(_)) => {}
                    // Its intents were not there yet, so that it certainly is not committed.
                    Err(TxnError::Canceled) if max_buffer_bytes == 1 => {}
                    other => panic!("seed {seed} {waits:?}: {other:?}"),
                }
                cluster.network.heal();
                cluster.sleep_ms(5_000).await;
                // Nothing of it is in anybody's way.
                put_again(&db, "a", "2").await.expect("put");
                assert_eq!(get(&db, "a").await.expect("get"), Some(bytes("2")));
            });
        }
    }
}

/// Whoever cancels a commit on its way need not wait for it. Who gets its lock, and is told that nothing has changed, may rely on that.
#[test]
fn a_canceled_commit_into_a_watched_span_is_told_to_who_gets_its_locks() {
    let mut waited = 0;
    for (seed, is_local) in (0..10).flat_map(|seed| [true, false].map(|is_local| (seed, is_local))) {
        for max_buffer_bytes in [1, DbConfig::default().max_buffer_bytes] {
            let watched = Some((Bytes::from_static(b"m"), Bytes::new()));
            let config = DbConfig { watched, max_buffer_bytes, ..DbConfig::default() };
            let cluster = Cluster::founded(seed, config, vec![vec![1, 2], vec![1, 2], vec![]]);
            cluster.run(async {
                let leader = cluster.up().await;
                let (writer, other) = if is_local { (leader, 2) } else { (2, leader) };
                let (writer, other) =
                    (cluster.db(writer).expect("it runs"), cluster.db(other).expect("it runs"));
                let known = other.ask_watch().await.expect("watch");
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
                    let begun = cluster.now_ms();
                    let outcome = txn.commit().await;
                    let told = cluster.now_ms() - begun;
                    assert!(
                        told < 1_500,
                        "seed {seed}, {is_local}, {max_buffer_bytes}: told after {told} ms"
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
                    let is_told = match txn.lock(b"o", LockStrength::Share).await {
                        Ok(()) => txn.watch() != known,
                        Err(_) => true,
                    };
                    txn.rollback().await;
                    is_told
                };
                let (outcome, (), is_told) = futures_util::join!(commits, cancels, waits);
                cluster.sleep_ms(5_000).await;
                let is_there = get(&other, "m").await.expect("get").is_some();
                assert!(is_told || !is_there, "seed {seed}, {is_local}, {max_buffer_bytes}: {outcome:?}");
                waited += u32::from(is_there);
            });
        }
    }
    assert!(waited > 0, "some took effect");
}

/// The log refuses what has waited behind a sync for longer than support lasts, before anybody has heard of another lease.
#[test]
fn a_commit_that_is_refused_behind_a_long_sync_can_be_tried_again() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let (db, disk) = (cluster.db(leader).expect("it runs"), &cluster.machines[leader].env.disk);
        put(&db, "a", "1").await.expect("free");
        disk.set_sync_nanos(2_000_000_000, 2_000_000_000);
        let (first, second) = (Arc::clone(&db), Arc::clone(&db));
        cluster.spawn(leader, async move { drop(put(&first, "a", "2").await) });
        cluster.sleep_ms(5).await;
        disk.set_sync_nanos(20_000, 400_000);
        let outcome = cluster.on(leader, async move { put(&second, "b", "1").await }).await.expect("it runs");
        assert!(matches!(outcome, Err(TxnError::Retry { .. })), "{outcome:?}");
        assert_eq!(
            get(&cluster.db((leader + 1) % NODES).expect("it runs"), "b").await.expect("readable"),
            None
        );
    });
}

/// A refusal does not say that the tenure is over: where the support comes back, no next leaseholder tidies up.
#[test]
fn intents_are_resolved_after_a_refusal_under_a_lease_that_goes_on() {
    let cluster = Cluster::new(1, with_rows());
    cluster.run(async {
        let leader = cluster.up().await;
        let (db, machine) = (cluster.db(leader).expect("it runs"), &cluster.machines[leader]);
        let mut txn = db.begin(TxnOptions::default());
        txn.insert_new(vec![(bytes("b"), bytes("1"))]).await.expect("it is not there");
        cluster.sleep_ms(50).await;
        (1..NODES).for_each(|behind| cluster.crash((leader + behind) % NODES));
        machine.env.disk.set_sync_nanos(2_000_000_000, 2_000_000_000);
        let writer = Arc::clone(&db);
        cluster.spawn(leader, async move { drop(put(&writer, "a", "1").await) });
        cluster.sleep_ms(5).await;
        machine.env.disk.set_sync_nanos(20_000, 400_000);
        cluster.spawn(leader, async move { txn.rollback().await });
        cluster.sleep_ms(2_500).await;
        // It lacks an entry, so it is not elected.
        cluster.start((leader + 1) % NODES).await;
        cluster.sleep_ms(3_000).await;
        assert_nothing_is_left(&*machine.engine, &db);
    });
}

/// That it has not committed under the lease before can be told, though the markers of its first minutes would be gone.
#[test]
fn an_old_transaction_commits_while_the_leaseholder_dies() {
    for is_sent in [false, true] {
        let cluster = Cluster::new(1, DbConfig { marker_lag_micros: 4_000_000, ..DbConfig::default() });
        cluster.run(async {
            let leader = cluster.up().await;
            let db = cluster.db((leader + 1) % NODES).expect("it runs");
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            txn.put(bytes("a"), bytes("1")).await.expect("put");
            let began = db.now().await.expect("now");
            for _ in 0..10 {
                put_again(&db, "b", "1").await.expect("put");
                cluster.sleep_ms(1_000).await;
            }
            assert!(db.store().thresholds().marker > began);
            // Where it is replicated the answer is lost.
            cluster.network.set_link(id(leader), id((leader + 1) % NODES), delayed(10_000));
            let dies = async {
                if is_sent {
                    cluster.sleep_ms(30).await;
                }
                cluster.crash(leader);
            };
            futures_util::join!(dies, txn.commit()).1.expect("it goes on, or is found");
            assert_eq!(get(&db, "a").await.expect("get"), Some(bytes("1")));
        });
    }
}

/// Its sessions are over after two seconds. To forget its snapshots as soon would fail a reader of hours for a short stall.
#[test]
fn the_snapshot_of_a_silent_gateway_is_kept_for_a_minute() {
    for (silent_ms, is_kept) in [(5_000, true), (65_000, false)] {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            let leader = cluster.up().await;
            let [leads, db] = [0, 1].map(|away| cluster.db((leader + away) % NODES).expect("it runs"));
            put_again(&leads, "a", "1").await.expect("put");
            let mut reader = db.begin(TxnOptions::default());
            assert_eq!(reader.get(b"b").await.expect("get"), None);
            put_again(&leads, "a", "2").await.expect("put");
            cluster.isolate((leader + 1) % NODES);
            cluster.sleep_ms(silent_ms).await;
            leads.collect_all_garbage(&CancelToken::default()).await.expect("collect");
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
