//! Tests of creating and merging shards, both on request and automatically, and of the transactions
//! that run during these changes.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::env::{Clock, Runtime};
use cairn_kv::sim::SimRng;
use cairn_kv::{Timestamp, encoding, local_keys, mvcc, thresholds};
use cairn_raft::store::FIRST_SHARD;
use cairn_raft::{FaultPoint, SplitReason, Store};
use cairn_txn::{CancelToken, Db, DbConfig, LockStrength, SplitPolicy, TestingKnobs, TxnError, TxnOptions};

use super::auto_split_merge::{CHECK_INTERVAL_MS, config, rows, write};
use super::client::{key, seeds};
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id, is_retryable};
use super::shards::on_fault_point;
use super::{bytes, get, put_with_retry, run_nemesis_with};

/// Returns the keys at which the owning shard changes, as known to `node`.
pub fn shard_bounds(cluster: &Cluster, node: usize) -> Vec<String> {
    let ranges = cluster.db(node).expect("node is running").store().ranges();
    let others = ranges.iter().zip(ranges.iter().skip(1)).filter(|(a, b)| a.shard != b.shard);
    others.map(|(_, range)| range.start.escape_ascii().to_string()).collect()
}

/// Runs an operation on the database of `node`, and panics if it fails.
pub async fn run_ok<T: Send + 'static, F: Future<Output = Result<T, TxnError>> + Send + 'static>(
    cluster: &Cluster,
    node: usize,
    operation: impl FnOnce(Arc<Db>) -> F,
) -> T {
    let outcome = cluster
        .run_on(node, operation(cluster.db(node).expect("node is running")))
        .await
        .expect("node is running");
    outcome.unwrap_or_else(|error| panic!("seed {}: {error}", cluster.outside.seed))
}

async fn create_shard(cluster: &Cluster, node: usize, at: &'static str, end: &'static str) {
    let never = CancelToken::default();
    run_ok(cluster, node, |db| async move { db.create_shard(&bytes(at), &bytes(end), &never).await }).await;
}

async fn merge(cluster: &Cluster, node: usize, at: &'static str) {
    run_ok(cluster, node, |db| async move { db.merge(&bytes(at)).await }).await;
}

#[test]
fn merge_leaves_the_lease_in_place_while_a_replica_is_down() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let first = cluster.start_all().await;
        let (second, third) = ((first + 1) % NODES, (first + 2) % NODES);
        cluster.split_new_shard(&bytes("m"), second).await;
        cluster.crash(third);
        cluster.sleep_ms(2_000).await;
        let db = cluster.db(first).expect("node is running");
        let merged = cluster.run_on(first, async move { db.merge(&bytes("m")).await }).await;
        assert!(matches!(merged, Some(Err(TxnError::Unavailable(_)))), "{merged:?}");
        assert_eq!(cluster.wait_for_leaseholder(b"m", 1_000).await, second);
    });
}

#[test]
fn shards_merge_wherever_their_leases_are_and_from_any_node() {
    for seed in 0..9 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            cluster.start_all().await;
            let node = seed as usize % NODES;
            let mut round = 0;
            let mut check_bounds = async |expected: &[&str]| {
                assert_eq!(shard_bounds(&cluster, node), expected, "seed {seed}");
                for (number, key) in ["a", "g", "l", "q", "z"].into_iter().enumerate() {
                    cluster
                        .transfer_lease_of(key.as_bytes(), (number * (seed as usize / 3) + round) % NODES)
                        .await;
                    cluster.sleep_ms(50).await;
                    let found =
                        run_ok(&cluster, round % NODES, |db| async move { get(&db, key).await }).await;
                    assert_eq!(found, (round > 0).then(|| bytes(&round.to_string())), "seed {seed}: {key}");
                    let value = (round + 1).to_string();
                    run_ok(
                        &cluster,
                        number % NODES,
                        |db| async move { put_with_retry(&db, key, &value).await },
                    )
                    .await;
                }
                round += 1;
            };
            create_shard(&cluster, node, "f", "t").await;
            check_bounds(&["f", "t"]).await;
            create_shard(&cluster, node, "k", "p").await;
            check_bounds(&["f", "k", "p", "t"]).await;
            // The new shard starts where another one ends.
            create_shard(&cluster, node, "t", "x").await;
            check_bounds(&["f", "k", "p", "t", "x"]).await;
            // Merge a shard of two ranges that surround another shard.
            merge(&cluster, node, "f").await;
            check_bounds(&["k", "p", "t", "x"]).await;
            // Merge a shard into the one that follows it.
            merge(&cluster, node, "p").await;
            check_bounds(&["t", "x"]).await;
            merge(&cluster, node, "t").await;
            check_bounds(&[]).await;
            // A shard starts at this key for the second time.
            create_shard(&cluster, node, "k", "x").await;
            check_bounds(&["k", "x"]).await;
        });
    }
}

#[test]
fn no_task_outlives_its_shard() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let check_tasks = async |shards: usize| {
            cluster.sleep_ms(2_000).await;
            assert_eq!(cluster.running_tasks("lease_lifecycle"), shards);
            assert_eq!(cluster.running_tasks("gateway heartbeats"), shards * NODES);
        };
        check_tasks(1).await;
        // The shard starts at the same key each time.
        for end in ["m", "p"] {
            create_shard(&cluster, leader, "k", end).await;
            check_tasks(2).await;
            merge(&cluster, leader, end).await;
            check_tasks(1).await;
        }
    });
}

#[test]
fn new_shard_takes_all_ranges_up_to_the_next_manual_split() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let db = cluster.db(leader).expect("node is running");
        db.split(&bytes("x")).await.expect("split");
        db.store().split_with_reason(&bytes("m"), SplitReason::Size).await.expect("split");
        cluster.split_new_shard(&bytes("f"), leader).await;
        assert_eq!(shard_bounds(&cluster, leader), ["f", "x"]);
    });
}

/// The reader acquired its snapshot on a node whose clock is behind that of the shard that held the
/// key.
#[test]
fn reader_sees_writes_acknowledged_by_a_dissolved_shard() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let first = cluster.start_all().await;
            let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
            cluster.split_new_shard(&bytes("m"), other).await;
            cluster.sleep_ms(100).await;
            // Keep the first shard from seeing the other shard's clock.
            cluster.network.set_link(
                id(other),
                id(first),
                cairn_kv::sim::Link { cut: true, ..Default::default() },
            );
            cluster.set_clock_offset(other, MAX_CLOCK_SKEW_MICROS);
            let mut txn = cluster.db(gateway).expect("node is running").begin(TxnOptions::default());
            txn.get(b"a").await.expect("readable");
            run_ok(&cluster, other, |db| async move { put_with_retry(&db, "t", "1").await }).await;
            cluster.network.heal();
            merge(&cluster, gateway, "m").await;
            assert_eq!(txn.get(b"t").await.expect("readable"), Some(bytes("1")), "seed {seed}");
        });
    }
}

/// Starts the nodes with two shards: the first is split at `f`, and the second starts at `m` and
/// has one row. Returns the node that holds both leases.
async fn start_with_two_shards(cluster: &Cluster) -> usize {
    let node = cluster.start_all().await;
    run_ok(cluster, node, |db| async move { db.split(&bytes("f")).await }).await;
    cluster.split_new_shard(&bytes("m"), node).await;
    run_ok(cluster, node, |db| async move { put_with_retry(&db, "z", "1").await }).await;
    cluster.sleep_ms(100).await;
    node
}

/// Merges the second shard into the first immediately, bypassing the transaction layer.
async fn merge_shards_now(store: &Store) {
    let shard_id = store.ranges().find(b"m").expect("range exists").range;
    let lease = store.lease(shard_id).expect("node is the leader");
    store.merge_shards(shard_id, lease, FIRST_SHARD).await.expect("node holds both leases");
}

async fn commit(db: Arc<Db>, keys: &[&str]) -> Result<Timestamp, TxnError> {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys {
        txn.put(bytes(key), bytes("1")).await?;
    }
    txn.commit().await
}

fn has_version(store: &Store, key: &[u8]) -> bool {
    store.engine().get(Cf::Data, key, &mut Vec::new()).expect("readable")
}

fn has_records(store: &Store) -> bool {
    let prefix = local_keys::txn_record_prefix();
    let mut records =
        store.engine().iter(Cf::Local, &prefix, &encoding::prefix_end(&prefix)).expect("readable");
    records.seek_to_first();
    records.valid()
}

/// A split copies the thresholds. Later, each shard raises its own, also when it clears a span.
#[test]
fn new_shard_has_its_own_thresholds() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let node = cluster.start_all().await;
        let (db, never) = (cluster.db(node).expect("node is running"), CancelToken::default());
        let gc =
            |start: &[u8]| thresholds::read_for_shard(&**db.store().engine(), start).expect("readable").gc;
        commit(Arc::clone(&db), &["a", "m"]).await.expect("committed");
        cluster.sleep_ms(4_000).await;
        db.collect_all_garbage(&never).await.expect("collects");
        let superseded_at = commit(Arc::clone(&db), &["m"]).await.expect("committed");
        cluster.split_new_shard(&bytes("m"), node).await;
        assert!(gc(b"m") == gc(b"") && !gc(b"m").is_zero());

        cluster.sleep_ms(4_000).await;
        db.collect_all_garbage(&never).await.expect("collects");
        assert!(gc(b"m") > superseded_at);

        commit(Arc::clone(&db), &["a"]).await.expect("committed");
        cluster.sleep_ms(4_000).await;
        db.collect_garbage(&[(bytes("a"), bytes("b"))], &never).await.expect("collects");
        assert!(gc(b"m") < gc(b""));
        db.clear_spans(&[(bytes("m"), bytes("n"))]).await.expect("clears");
        assert!(gc(b"m") >= gc(b""));
    });
}

/// A range boundary may lie within an intent block, but a shard boundary must not.
#[test]
fn shard_split_divides_intent_blocks() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).expect("node is running");
        let (store, key) = (db.store(), |number: u32| bytes(&format!("table{number:04}")));
        let mut txn = db.begin(TxnOptions::default());
        txn.insert_new((0..100).map(|at| (key(at), bytes("1"))).collect()).await.expect("inserted");
        let last_keys = || {
            let (mut found, mut blocks) =
                (Vec::new(), store.engine().iter(Cf::Lock, b"", b"").expect("readable"));
            blocks.seek_to_first();
            while let Some((stored, value)) = blocks.entry() {
                found.push(mvcc::block::last_key(stored, &value.to_vec().into()).expect("a block"));
                blocks.next();
            }
            found
        };
        db.split(&key(70)).await.expect("split");
        assert_eq!(last_keys(), [key(99)]);
        let lease = store.lease(FIRST_SHARD).expect("node is the leader");
        store.split_into_new_shard(&key(30), SplitReason::Manual, lease).await.expect("split");
        assert_eq!(last_keys(), [29, 69, 99].map(key));
    });
}

/// The next leaseholder finds the record together with the other shard's intents, and may crash at
/// any moment.
#[test]
fn record_survives_a_merge_with_its_intents() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let node = start_with_two_shards(&cluster).await;
        let db = cluster.db(node).expect("node is running");
        let (store, weak_store) = (Arc::clone(db.store()), Arc::downgrade(db.store()));
        on_fault_point(&db, FaultPoint::VotesCollected, move || {
            let store = weak_store.upgrade().expect("node is running");
            async move {
                merge_shards_now(&store).await;
            }
        });
        let watch = async {
            let (mut has_voted, mut merged_while_pending) = (false, false);
            for _ in 0..10_000 {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20)).await;
                has_voted |= has_records(&store);
                let is_pending = has_voted && !(has_version(&store, b"a") && has_version(&store, b"t"));
                assert!(
                    !is_pending || has_records(&store),
                    "the record is gone while writes are still pending"
                );
                merged_while_pending |= is_pending && shard_bounds(&cluster, node).is_empty();
            }
            assert!(merged_while_pending);
        };
        futures_util::join!(run_ok(&cluster, node, |db| commit(db, &["a", "g", "t"])), watch);
        assert!(has_version(&store, b"g") && has_version(&store, b"t") && !has_records(&store));
    });
}

/// Otherwise its leaseholder would query itself for the transaction's outcome, and wait for its own
/// participant to end.
#[test]
fn shard_that_gains_the_anchor_before_preparing_keeps_no_latch() {
    let cluster = Cluster::new(1, DbConfig { propose_commit_ts: false, ..DbConfig::default() });
    cluster.run(async {
        let first = cluster.start_all().await;
        let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
        cluster.split_new_shard(&bytes("m"), first).await;
        cluster.split_new_shard(&bytes("f"), other).await;
        cluster.sleep_ms(100).await;
        assert_eq!(shard_bounds(&cluster, gateway), ["f", "m"]);
        // The first shard prepares the anchor, `n`. The other shard is not reachable yet.
        let cut = cairn_kv::sim::Link { cut: true, ..Default::default() };
        cluster.network.set_link(id(gateway), id(other), cut);
        let mut commits = Box::pin(commit(cluster.db(gateway).expect("node is running"), &["g", "n"]));
        tokio::select! {
            biased;
            outcome = &mut commits => panic!("the commit needs both shards: {outcome:?}"),
            () = cluster.sleep_ms(30) => {}
        }
        cluster.network.heal();
        merge(&cluster, other, "m").await;
        assert_eq!(shard_bounds(&cluster, other), ["f"]);
        commits.await.expect("it is repeated where the anchor has moved");
        tokio::select! {
            biased;
            found = run_ok(&cluster, other, |db| async move { get(&db, "g").await }) => assert!(found.is_some()),
            () = cluster.sleep_ms(3_000) => panic!("timed out"),
        }
    });
}

/// A shard that was created and dissolved in the meantime did not know about the lock.
#[test]
fn reported_locks_are_not_resumed_when_a_shard_gains_keys() {
    let config = DbConfig {
        object_keys_start: bytes("z"),
        catalog_locks: Some((bytes("z"), bytes("zz"))),
        ..DbConfig::default()
    };
    let cluster = Cluster::new(1, super::without_handovers(config));
    cluster.run(async {
        let gateway = (cluster.start_all().await + 1) % NODES;
        let mut txn = cluster.db(gateway).expect("node is running").begin(TxnOptions::default());
        txn.lock(b"z1", LockStrength::Exclusive).await.expect("lock is free");
        create_shard(&cluster, gateway, "m", "n").await;
        txn.get_for_update(b"a").await.expect("the transaction survives a split");
        merge(&cluster, gateway, "m").await;
        let outcome = async {
            txn.put(bytes("a"), bytes("1")).await?;
            txn.commit().await
        };
        assert!(is_retryable(&outcome.await));
    });
}

#[test]
fn shard_of_a_dropped_table_is_dissolved_while_locks_are_held() {
    let cluster = Cluster::new(1, config(SplitPolicy::default()));
    cluster.run(async {
        let first = cluster.start_all().await;
        let (other, db) = ((first + 1) % NODES, cluster.db(first).expect("node is running"));
        for (at, end) in [("m0", "n"), ("p0", "q")] {
            create_shard(&cluster, first, at, end).await;
        }
        run_ok(&cluster, first, |db| async move { db.split(&bytes("m0005")).await }).await;
        cluster
            .run_on(first, write(Arc::clone(&db), rows('m', 10), Some("1")))
            .await
            .expect("node is running");
        cluster.sleep_ms(100).await;
        assert!(cluster.transfer_lease_of(b"m0", other).await);
        let mut txn = cluster.db(other).expect("node is running").begin(TxnOptions::default());
        txn.get_for_update(b"a").await.expect("lock is free");
        cluster.sleep_ms(4_000).await;
        let drop_table = |db: Arc<Db>| async move {
            db.collect_all_garbage(&CancelToken::default()).await?;
            db.clear_spans(&[(bytes("m"), bytes("n"))]).await
        };
        run_ok(&cluster, first, drop_table).await;
        cluster.sleep_ms(50 * CHECK_INTERVAL_MS).await;
        txn.put(bytes("a"), bytes("1")).await.expect("it has the lock");
        assert_eq!(
            shard_bounds(&cluster, first),
            ["p0", "q"],
            "a manually created shard stays even if empty"
        );
        txn.commit().await.expect("it was handed over");
        cluster.sleep_ms(20 * CHECK_INTERVAL_MS).await;
        assert_eq!(db.store().ranges().start_keys(), ["", "p0", "q"].map(bytes));
    });
}

#[test]
fn automatic_split_waits_for_a_strong_lock_only_while_its_holder_is_active() {
    let config = DbConfig {
        user_data_start: Some(bytes("m")),
        object_keys_start: bytes("~"),
        catalog_locks: Some((bytes("~t"), bytes("~u"))),
        ..config(SplitPolicy::default())
    };
    let cluster = Cluster::new(1, config);
    cluster.run(async {
        let first = cluster.start_all().await;
        let db = cluster.db((first + 1) % NODES).expect("node is running");
        let mut holder = db.begin(TxnOptions::default());
        holder.lock(b"~table", LockStrength::AccessExclusive).await.expect("lock is free");
        assert!(holder.make_resumable().await);
        holder.get(b"a").await.expect("readable");
        declare_spare_nodes(&cluster);
        cluster.sleep_ms(110 * CHECK_INTERVAL_MS).await;
        assert!(shard_bounds(&cluster, first).is_empty());

        assert!(holder.make_resumable().await);
        cluster.sleep_ms(80 * CHECK_INTERVAL_MS).await;
        assert_eq!(shard_bounds(&cluster, first), ["m"]);
        let mut other = db.begin(TxnOptions::default());
        other.get_for_update(b"n").await.expect("lock is free");
        assert!(!other.try_lock(b"~table", LockStrength::RowExclusive).await.expect("no error"));
        holder.put(bytes("a"), bytes("1")).await.expect("put");
        holder.commit().await.expect("it has kept its lock");
    });
}

/// The range after the table belongs to another shard.
#[test]
fn dropped_table_with_its_own_shard_leaves_no_range() {
    for offset in 0..2 {
        let cluster = Cluster::new(1, config(SplitPolicy::default()));
        cluster.run(async {
            let first = cluster.start_all().await;
            let db = cluster.db(first).expect("node is running");
            cluster
                .run_on(first, write(Arc::clone(&db), rows('m', 10), Some("1")))
                .await
                .expect("node is running");
            create_shard(&cluster, first, "m0005", "n").await;
            cluster.sleep_ms(4_000).await;
            let drop_table = |db: Arc<Db>| async move {
                db.collect_all_garbage(&CancelToken::default()).await?;
                db.clear_spans(&[(bytes("m"), bytes("n"))]).await
            };
            run_ok(&cluster, (first + offset) % NODES, drop_table).await;
            cluster.sleep_ms(60 * CHECK_INTERVAL_MS).await;
            assert_eq!(db.store().ranges().start_keys(), [bytes("")], "{offset}");
        });
    }
}

#[test]
fn small_shard_from_a_split_by_size_is_merged() {
    let cluster = Cluster::new(1, config(SplitPolicy::default()));
    cluster.run(async {
        let node = cluster.start_all().await;
        let db = cluster.db(node).expect("node is running");
        cluster
            .run_on(node, write(Arc::clone(&db), rows('m', 10), Some("1")))
            .await
            .expect("node is running");
        let (store, at) = (db.store(), bytes("m0003"));
        store.split_with_reason(&bytes("m0006"), SplitReason::Size).await.expect("split");
        store
            .split_shard(
                (&at, &bytes("m0006")),
                SplitReason::Size,
                store.lease(FIRST_SHARD).expect("node is the leader"),
            )
            .await
            .expect("split");
        cluster.sleep_ms(20 * CHECK_INTERVAL_MS).await;
        assert_eq!(shard_bounds(&cluster, node), ["m0003", "m0006"], "its size is not known yet");
        cluster.sleep_ms(30 * CHECK_INTERVAL_MS).await;
        assert_eq!(shard_bounds(&cluster, node), [""; 0]);
        let found = run_ok(&cluster, node, |db| async move { get(&db, "m0004").await }).await;
        assert_eq!(found, Some(bytes("1")));
    });
}

#[test]
fn load_based_shard_split_is_undone_after_a_long_idle_period() {
    let cluster = Cluster::new(
        1,
        config(SplitPolicy {
            busy_operations_per_sec: 16,
            split_busy_shards: false,
            ..SplitPolicy::default()
        }),
    );
    cluster.run(async {
        let node = cluster.start_all().await;
        let db = cluster.db(node).expect("node is running");
        cluster
            .run_on(node, write(Arc::clone(&db), rows('m', 10), Some("1")))
            .await
            .expect("node is running");
        let (store, at) = (db.store(), bytes("m0003"));
        store.split_with_reason(&bytes("m0006"), SplitReason::Load).await.expect("split");
        let lease = store.lease(FIRST_SHARD).expect("node is the leader");
        store.split_shard((&at, &bytes("m0006")), SplitReason::Load, lease).await.expect("split");
        let writes = async |key: &'static str, intervals: u64| {
            for _ in 0..intervals / 10 {
                cluster.sleep_ms(10 * CHECK_INTERVAL_MS).await;
                run_ok(&cluster, node, |db| async move { put_with_retry(&db, key, "2").await }).await;
            }
        };
        writes("a", 400).await;
        writes("m0004", 10).await;
        writes("a", 400).await;
        assert_eq!(
            shard_bounds(&cluster, node),
            ["m0003", "m0006"],
            "separate idle periods do not accumulate"
        );
        writes("a", 300).await;
        assert_eq!(shard_bounds(&cluster, node), [""; 0]);
        let found = run_ok(&cluster, node, |db| async move { get(&db, "m0004").await }).await;
        assert_eq!(found, Some(bytes("2")));
    });
}

pub fn declare_spare_nodes(cluster: &Cluster) {
    for node in 0..NODES {
        cluster.db(node).expect("node is running").set_has_spare_nodes(true);
    }
}

/// The workload of the busy clients.
#[derive(Clone, Copy, Debug, PartialEq)]
enum LoadPattern {
    /// Each transaction writes one row, from any node.
    SingleRow,
    /// Like `SingleRow`, but the cluster has only three nodes.
    ThreeNodes,
    /// Like `SingleRow`, but all clients are on the leaseholder.
    OnLeaseholder,
    /// Each transaction first reads another row.
    ReadThenWrite,
    /// Like `SingleRow`, while another transaction holds a lock throughout.
    WithHeldLock,
}

#[test]
#[ignore = "long"]
fn busy_shard_splits_only_if_that_helps_and_does_no_harm() {
    for load in [
        LoadPattern::SingleRow,
        LoadPattern::ThreeNodes,
        LoadPattern::OnLeaseholder,
        LoadPattern::ReadThenWrite,
        LoadPattern::WithHeldLock,
    ] {
        let cluster =
            Cluster::new(2, config(SplitPolicy { busy_operations_per_sec: 600, ..SplitPolicy::default() }));
        cluster.run(async {
            let first = cluster.start_all().await;
            if load != LoadPattern::ThreeNodes {
                declare_spare_nodes(&cluster);
            }
            let mut long =
                cluster.db((first + 1) % NODES).expect("node is running").begin(TxnOptions::default());
            if load == LoadPattern::WithHeldLock {
                long.get_for_update(b"m.rows999x").await.expect("lock is free");
            }
            let (end, retries) =
                ((cluster.now_ms() + 70 * CHECK_INTERVAL_MS) * 1_000_000, Arc::new(AtomicU64::new(0)));
            let client = |client: usize| {
                let node = if load == LoadPattern::OnLeaseholder { first } else { client % NODES };
                let (db, rng) =
                    (cluster.db(node).expect("node is running"), SimRng::stream(client as u64, "keys"));
                let (clock, retries) = (Arc::clone(&cluster.outside.clock), Arc::clone(&retries));
                cluster.run_on(node, async move {
                    let row = || bytes(&format!("m.rows{:03}.{client:02}", rng.below(1_000)));
                    while clock.monotonic_nanos() < end {
                        let mut txn = db.begin(TxnOptions::default());
                        let outcome = async {
                            if load == LoadPattern::ReadThenWrite {
                                txn.get(&row()).await?;
                            }
                            txn.put(row(), bytes("1")).await?;
                            txn.commit().await
                        };
                        let outcome = outcome.await;
                        assert!(outcome.is_ok() || is_retryable(&outcome), "{load:?}: {outcome:?}");
                        retries.fetch_add(u64::from(outcome.is_err()), Ordering::SeqCst);
                        db.store().env().runtime.sleep(Duration::from_millis(10)).await;
                    }
                })
            };
            futures_util::future::join_all((0..12).map(client)).await;
            let found = shard_bounds(&cluster, first);
            if matches!(load, LoadPattern::SingleRow | LoadPattern::WithHeldLock) {
                let [middle, end] = &found[..] else { panic!("{found:?}") };
                assert!(("m.rows350".."m.rows650").contains(&middle.as_str()) && end == "m.rox", "{found:?}");
                assert_eq!(retries.load(Ordering::SeqCst), 0, "{load:?}");
            } else {
                assert_eq!((found, retries.load(Ordering::SeqCst)), (Vec::new(), 0), "{load:?}");
            }
            long.commit().await.expect("it still has its lock");
        });
    }
}

#[test]
fn large_shard_splits_if_there_are_more_than_three_nodes() {
    let cluster = Cluster::new(
        1,
        config(SplitPolicy { max_bytes: 1_000, shard_bytes: 4_000, ..SplitPolicy::default() }),
    );
    cluster.run(async {
        let node = cluster.start_all().await;
        let db = cluster.db(node).expect("node is running");
        // Each row takes 20 bytes.
        cluster
            .run_on(node, write(Arc::clone(&db), rows('m', 600), Some("1234567")))
            .await
            .expect("node is running");
        cluster.sleep_ms(40 * CHECK_INTERVAL_MS).await;
        assert_eq!(shard_bounds(&cluster, node), [""; 0]);
        declare_spare_nodes(&cluster);
        cluster.run_on(node, write(Arc::clone(&db), rows('a', 1), Some("1"))).await.expect("node is running");
        cluster.sleep_ms(60 * CHECK_INTERVAL_MS).await;
        let found = shard_bounds(&cluster, node);
        assert!((3..9).contains(&db.store().ranges().shard_ids().len()), "{found:?}");
        cluster.sleep_ms(150 * CHECK_INTERVAL_MS).await;
        assert_eq!(shard_bounds(&cluster, node), found, "the shards are stable");
        assert!(db.has_lease_of(b"n", b""), "new tables start in the catalog's shard");
    });
}

#[test]
#[ignore = "long"]
fn transactions_are_serializable_during_shard_changes() {
    let (mut committed, changes, seeds) = (0, Arc::new(AtomicU64::new(0)), seeds(20));
    for seed in seeds.clone() {
        let (rng, round) = (SimRng::stream(seed, "shards"), Cell::new(0));
        let between = async |cluster: &Cluster| {
            // Shards change only while most nodes are healthy.
            if round.replace(round.get() + 1) % 3 == 0 {
                cluster.network.heal();
            }
            let (node, at) = (rng.below(NODES as u64) as usize, key(*rng.choose(&[2, 4, 5])));
            let Some(db) = cluster.db(node) else { return };
            let changes = Arc::clone(&changes);
            cluster.spawn(node, async move {
                let starts_shard = db
                    .store()
                    .ranges()
                    .find(&at)
                    .is_some_and(|range| range.start == at && range.starts_shard());
                let outcome =
                    if starts_shard { db.merge(&at).await } else { db.split_with_new_shard(&at).await };
                changes.fetch_add(u64::from(starts_shard && outcome.is_ok()), Ordering::SeqCst);
            });
        };
        match catch_unwind(AssertUnwindSafe(|| {
            run_nemesis_with(seed, TestingKnobs::default(), true, between)
        })) {
            Ok(Ok((count, _))) => committed += count as u64,
            Ok(Err(violation)) => panic!("seed {seed}: {violation}"),
            Err(_) => panic!("seed {seed} panicked"),
        }
    }
    let (count, changes) = (seeds.end - seeds.start, changes.load(Ordering::SeqCst));
    println!("{committed} transactions of {count} seeds, {changes} merges of shards");
    assert!(committed >= 20 * count && changes >= count, "{committed} transactions, {changes} merges");
}
