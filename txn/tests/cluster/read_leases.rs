//! A node reads a rarely written table of another shard from a copy, which is never stale.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::env::Rng;
use cairn_kv::sim::SimRng;
use cairn_txn::{
    CancelToken, Db, DbConfig, Isolation, LockStrength, Scan, TestingKnobs, Txn, TxnError, TxnOptions,
};
use futures_util::future::{join, join_all};

use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id, is_retryable};
use super::{bytes, put, put_with_retry, seeds};

/// The lookup table has the prefix `mlook`, and is in the second shard.
const PARENT: &str = "mlook1";

fn config() -> DbConfig {
    DbConfig { user_data_start: Some(bytes("a")), existence_lock_prefix: Some(b'~'), ..DbConfig::default() }
}

fn begin(db: &Arc<Db>, isolation: Isolation) -> Txn {
    db.begin(TxnOptions { isolation, ..TxnOptions::default() })
}

fn existence_lock(key: &str) -> Bytes {
    bytes(&format!("~{key}"))
}

/// Returns the leaseholders of the first shard and of the lookup table.
async fn start(cluster: &Cluster) -> (usize, usize) {
    let near = cluster.start_all().await;
    let far = (near + 1) % NODES;
    cluster.split_new_shard(&bytes("m"), far).await;
    put(&cluster.db(far).unwrap(), PARENT, "0").await.unwrap();
    (near, far)
}

/// Writes `child` in the first shard, and returns the value of [`PARENT`].
async fn write_and_look_up(txn: &mut Txn, child: &str) -> Result<Option<Bytes>, TxnError> {
    txn.get_for_update(child.as_bytes()).await?;
    txn.put(bytes(child), bytes("1")).await?;
    txn.get(PARENT.as_bytes()).await
}

/// Writes `child` in the first shard if `parent` exists.
async fn insert_child(txn: &mut Txn, child: &str, parent: &str) -> Result<bool, TxnError> {
    txn.get_for_update(child.as_bytes()).await?;
    let exists = txn.check_references(&[bytes(parent)], vec![existence_lock(parent)]).await?[0];
    if exists {
        txn.put(bytes(child), bytes(parent)).await?;
    }
    Ok(exists)
}

async fn acquire_lease(cluster: &Cluster, db: &Arc<Db>) {
    let start = cluster.now_ms();
    while !db.has_read_lease(PARENT.as_bytes()) {
        write_and_look_up(&mut begin(db, Isolation::Serializable), "child").await.unwrap();
        cluster.sleep_ms(50).await;
        assert!(cluster.now_ms() - start < 30_000, "no lease was granted");
    }
}

#[test]
fn a_transaction_with_a_lookup_stays_at_its_shard() {
    let cluster = Cluster::new(1, config());
    cluster.run(async {
        let (near, _) = start(&cluster).await;
        let db = cluster.db(near).unwrap();
        acquire_lease(&cluster, &db).await;
        // Longer than a promise.
        cluster.sleep_ms(3_000).await;
        let transaction = async || {
            let mut txn = begin(&db, Isolation::ReadCommitted);
            txn.begin_statement().await.unwrap();
            assert!(txn.snapshot.expect_one_shard(&txn.options));
            assert!(insert_child(&mut txn, "child", PARENT).await.unwrap());
            assert!(!insert_child(&mut txn, "child", "mlook2").await.unwrap());
            let (scan, mut rows) = (Scan { start: bytes("mlook"), end: bytes("mlool"), reverse: true }, 0);
            let mut count = |_: &[u8], _: &[u8]| {
                rows += 1;
                true
            };
            assert_eq!(txn.scan(&scan, &mut count).await.unwrap(), None);
            assert_eq!(rows, 1);
            txn.commit().await.unwrap();
        };
        assert_eq!(cluster.count_requests(near, transaction).await, [0; NODES]);
    });
}

/// Returns whether a holder reads a write that has just been acknowledged.
fn sees_write(config: DbConfig) -> bool {
    let cluster = Cluster::new(2, config);
    cluster.run(async {
        let (near, far) = start(&cluster).await;
        cluster.set_clock_offset(far, MAX_CLOCK_SKEW_MICROS);
        let db = cluster.db(near).unwrap();
        acquire_lease(&cluster, &db).await;
        let start = cluster.now_ms();
        put(&cluster.db(far).unwrap(), PARENT, "1").await.unwrap();
        assert!(cluster.now_ms() - start < 50, "a recall takes a round trip");
        write_and_look_up(&mut begin(&db, Isolation::Serializable), "child").await.unwrap()
            == Some(bytes("1"))
    })
}

#[test]
fn a_write_recalls_the_lease() {
    assert!(sees_write(config()));
    let faults = TestingKnobs { no_read_lease_recall: true, ..TestingKnobs::default() };
    assert!(!sees_write(DbConfig { faults, ..config() }));
}

#[test]
fn a_dead_holder_delays_a_write_by_less_than_a_second() {
    let cluster = Cluster::new(3, config());
    cluster.run(async {
        let (_, far) = start(&cluster).await;
        let holder = (far + 1) % NODES;
        acquire_lease(&cluster, &cluster.db(holder).unwrap()).await;
        cluster.crash(holder);
        let start = cluster.now_ms();
        put(&cluster.db(far).unwrap(), PARENT, "1").await.unwrap();
        assert!(cluster.now_ms() - start < 1_000, "{} ms", cluster.now_ms() - start);
    });
}

#[test]
fn a_read_of_a_copy_is_validated_after_a_recall() {
    let cluster = Cluster::new(4, config());
    cluster.run(async {
        let db = cluster.db(start(&cluster).await.0).unwrap();
        acquire_lease(&cluster, &db).await;
        let (mut reader, mut writer) =
            (begin(&db, Isolation::Serializable), begin(&db, Isolation::Serializable));
        assert_eq!(writer.get(b"child").await.unwrap(), None);
        assert_eq!(write_and_look_up(&mut reader, "child").await.unwrap(), Some(bytes("0")));
        writer.put(bytes(PARENT), bytes("1")).await.unwrap();
        writer.commit().await.unwrap();
        assert!(matches!(reader.commit().await, Err(TxnError::Retry { .. })), "write skew");
    });
}

#[test]
fn a_lock_under_a_lease_survives_a_recall_and_a_move() {
    for moves in [false, true] {
        let cluster = Cluster::new(5, config());
        cluster.run(async {
            let (near, far) = start(&cluster).await;
            let (db, other) = (cluster.db(near).unwrap(), cluster.db(far).unwrap());
            acquire_lease(&cluster, &db).await;
            let mut child = begin(&db, Isolation::ReadCommitted);
            assert!(insert_child(&mut child, "child", PARENT).await.unwrap());
            if moves {
                let shard = db.store().ranges().find(PARENT.as_bytes()).unwrap().shard;
                db.relocate_lease(shard, id((far + 1) % NODES), &CancelToken::default()).await.unwrap();
            }
            let lock_parent = async || {
                let options =
                    TxnOptions { lock_timeout: Some(Duration::from_millis(700)), ..TxnOptions::default() };
                other.begin(options).lock_row(&existence_lock(PARENT), LockStrength::Exclusive).await
            };
            assert!(matches!(lock_parent().await, Err(TxnError::LockTimeout)), "moves: {moves}");
            child.commit().await.unwrap();
            lock_parent().await.unwrap();
        });
    }
}

/// Every node reads the table without pause. A write follows a fault, whenever there are leases.
#[test]
fn no_fault_makes_a_copy_stale() {
    for seed in seeds(2) {
        let (cluster, rng) = (Cluster::new(seed, config()), SimRng::new(seed));
        cluster.run(async {
            start(&cluster).await;
            let (acknowledged, is_done) = (&Cell::new(0), &Cell::new(false));
            let reader = async |node: usize| {
                while !is_done.get() {
                    cluster.sleep_ms(40).await;
                    let Some(db) = cluster.db(node) else { continue };
                    let at_least = acknowledged.get();
                    let read = async move {
                        let mut txn = begin(&db, Isolation::ReadCommitted);
                        txn.begin_statement().await?;
                        // Without a lease, the first attempt is too narrow.
                        if db.has_read_lease(PARENT.as_bytes()) {
                            txn.snapshot.expect_one_shard(&txn.options);
                        }
                        write_and_look_up(&mut txn, &format!("child{node}")).await
                    };
                    match cluster.run_on(node, read).await {
                        Some(Ok(value)) => {
                            assert!(value >= Some(bytes(&at_least.to_string())), "seed {seed}")
                        }
                        Some(outcome) => assert!(is_retryable(&outcome), "seed {seed}: {outcome:?}"),
                        None => {}
                    }
                }
            };
            let writer = async {
                for round in 1..=4 {
                    let has_lease =
                        |node| cluster.db(node).is_some_and(|db| db.has_read_lease(PARENT.as_bytes()));
                    while (0..NODES).filter(|node| has_lease(*node)).count() < 2 {
                        cluster.sleep_ms(100).await;
                    }
                    let (victim, fault) = (rng.next_u64() as usize % NODES, (seed + round) % 3);
                    let db = cluster.db((victim + 1) % NODES).unwrap();
                    cluster.set_clock_offset(rng.next_u64() as usize % NODES, MAX_CLOCK_SKEW_MICROS);
                    match fault {
                        0 => cluster.crash(victim),
                        1 => cluster.isolate(victim),
                        _ => {
                            let shard = db.store().ranges().find(PARENT.as_bytes()).unwrap().shard;
                            db.relocate_lease(shard, id(victim), &CancelToken::default()).await.unwrap();
                        }
                    }
                    put_with_retry(&db, PARENT, &round.to_string()).await.unwrap();
                    acknowledged.set(round);
                    cluster.sleep_ms(700).await;
                    cluster.network.heal();
                    if fault == 0 {
                        cluster.start(victim).await;
                    }
                }
                is_done.set(true);
            };
            join(join_all((0..NODES).map(reader)), writer).await;
        });
    }
}
