//! Tests on five nodes where each node lacks the replicas of some shard. They cover routing without
//! a local replica, gateways that miss the creation or end of a shard, and shards that are
//! unavailable.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::env::{MAX_FRAME_BYTES, NodeId};
use cairn_kv::sim::Link;
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_SHARD;
use cairn_txn::{
    CancelToken, Db, DbConfig, Isolation, LockStrength, Read, Scan, TestingKnobs, TxnError, TxnOptions,
};

use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, id, is_retryable};
use super::{bytes, longest_commit_gap, open_loop, put, put_with_retry};

/// One key in each shard, and the nodes that have its replicas. The first shard also holds the keys
/// from "w" on.
const SHARDS: [(&str, [usize; 3]); 3] = [("a", [0, 1, 2]), ("k", [2, 3, 4]), ("t", [0, 1, 3])];

const LEVELS: [Isolation; 3] = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable];

fn five_node_cluster(seed: u64) -> Cluster {
    five_node_cluster_with(seed, DbConfig::default())
}

fn five_node_cluster_with(seed: u64, config: DbConfig) -> Cluster {
    let initial_voters = vec![id(0), id(1), id(2)];
    let voters_by_node = (0..5).map(|node| if node < 3 { initial_voters.clone() } else { Vec::new() });
    Cluster::with_initial_voters(seed, config, voters_by_node.collect())
}

/// Runs an operation on the database of `node` and returns its result.
async fn run_at<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    cluster: &Cluster,
    node: usize,
    operation: impl FnOnce(Arc<Db>) -> F,
) -> T {
    cluster
        .run_on(node, operation(cluster.db(node).expect("node is running")))
        .await
        .expect("node is running")
}

/// Creates the shards and places their replicas as [`SHARDS`] specifies.
async fn place_shards(cluster: &Cluster) {
    let first = cluster.start_all().await;
    run_at(cluster, first, |db| async move { db.split(&bytes("w")).await }).await.expect("split");
    for key in ["t", "k"] {
        cluster.split_new_shard(&bytes(key), 0).await;
    }
    for (key, nodes) in &SHARDS[1..] {
        place_shard(cluster, key, *nodes).await;
    }
    cluster.sleep_ms(1_500).await;
    for node in 0..5 {
        let ranges = cluster.db(node).expect("node is running").store().ranges();
        for (key, nodes) in SHARDS {
            assert_eq!(ranges.find(key.as_bytes()).is_some(), nodes.contains(&node), "{key} on {node}");
        }
    }
}

/// Moves the replicas of the shard that contains `key` to exactly these nodes.
async fn place_shard(cluster: &Cluster, key: &'static str, nodes: [usize; 3]) {
    let (target, start_ms) = (nodes.map(id), cluster.now_ms());
    loop {
        let step = move |db: Arc<Db>| async move {
            let store = db.store();
            let range = store.ranges().find(key.as_bytes()).cloned().expect("node is the leaseholder");
            let role = |node: &NodeId| range.replicas.iter().find(|of| of.store == *node).map(|of| of.role());
            // Ignore errors: the loop retries.
            if let Some(node) = target.iter().find(|node| role(node).is_none()) {
                drop(store.add_learner(range.shard, *node).await);
            } else if target.iter().any(|node| role(node) != Some(ReplicaRole::Voter)) {
                drop(store.begin_voter_change(range.shard, &target).await);
            } else if let Some(other) = range.replicas.iter().find(|of| !target.contains(&of.store)) {
                drop(store.remove_replica(range.shard, other.store).await);
            } else {
                return true;
            }
            false
        };
        if run_at(cluster, cluster.wait_for_leaseholder(key.as_bytes(), 3_000).await, step).await {
            return;
        }
        assert!(cluster.now_ms() < start_ms + 10_000, "{key} was not moved to {nodes:?}");
        cluster.sleep_ms(50).await;
    }
}

async fn put_all(db: Arc<Db>, isolation: Isolation, value: String) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    for key in ["a", "k", "t", "x"] {
        txn.get_for_update(key.as_bytes()).await?;
        txn.put(bytes(key), bytes(&value)).await?;
    }
    txn.commit().await.map(|_| ())
}

async fn get_all(db: Arc<Db>, isolation: Isolation, keys: &[&str]) -> Result<Vec<Option<Bytes>>, TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    let mut found = Vec::new();
    for key in keys {
        found.push(txn.get(key.as_bytes()).await?);
    }
    txn.commit().await.map(|_| found)
}

#[test]
fn every_node_serves_every_key_even_right_after_a_restart() {
    for seed in 0..3 {
        let cluster = five_node_cluster(seed);
        cluster.run(async {
            place_shards(&cluster).await;
            for writer in 0..5 {
                cluster.crash(writer);
                cluster.start(writer).await;
                cluster.sleep_ms(2_000).await;
                for isolation in LEVELS {
                    let value = format!("{writer} {isolation:?}");
                    run_at(&cluster, writer, |db| put_all(db, isolation, value.clone()))
                        .await
                        .expect("written");
                    for reader in 0..5 {
                        let found =
                            run_at(&cluster, reader, |db| get_all(db, isolation, &["a", "k", "t", "x"]));
                        let expected = vec![Some(bytes(&value)); 4];
                        assert_eq!(found.await.expect("read"), expected, "seed {seed}: {reader}");
                    }
                }
            }
            cluster.sleep_ms(500).await;
            for node in 0..5 {
                assert_eq!(
                    cluster.db(node).expect("node is running").describe_unfinished(),
                    "",
                    "seed {seed}"
                );
            }
        });
    }
}

#[test]
#[ignore = "long"]
fn gateway_without_a_replica_follows_lease_transfer_and_failover() {
    for seed in 0..6 {
        let cluster = five_node_cluster(seed);
        cluster.run(async {
            place_shards(&cluster).await;
            while cluster.wait_for_leaseholder(b"k", 1_000).await != 3 {
                cluster.transfer_lease_of(b"k", 3).await;
                cluster.sleep_ms(5).await;
            }
            let transfer = async {
                cluster.sleep_ms(200).await;
                assert!(cluster.transfer_lease_of(b"k", 4).await);
            };
            let results = open_loop(&cluster, 0, 400, transfer).await;
            assert!(
                results.failures.is_empty() && longest_commit_gap(&results) <= 100,
                "seed {seed}: {} ms",
                longest_commit_gap(&results)
            );
            assert_eq!(cluster.wait_for_leaseholder(b"k", 1).await, 4);
            let kill = async {
                cluster.sleep_ms(200 + seed * 37 % 100).await;
                cluster.crash(4);
            };
            let results = open_loop(&cluster, 0, 1_500, kill).await;
            println!("seed {seed}: {} ms", longest_commit_gap(&results));
            assert!(
                results.failures.is_empty() && longest_commit_gap(&results) < 1_000,
                "seed {seed}: {} ms",
                longest_commit_gap(&results)
            );
        });
    }
}

#[test]
fn gateway_with_a_stale_replica_keeps_using_the_new_leaseholder() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        place_shards(&cluster).await;
        while cluster.wait_for_leaseholder(b"k", 1_000).await != 4 {
            cluster.transfer_lease_of(b"k", 4).await;
            cluster.sleep_ms(5).await;
        }
        let gateway = cluster.db(0).expect("node is running");
        let range = gateway.store().cached_ranges().find(b"k").expect("range is cached").range;
        run_at(&cluster, 4, |db| async move { db.store().add_learner(range, id(0)).await })
            .await
            .expect("added");
        cluster.sleep_ms(1_000).await;
        // Node 0 does not learn that its replica was removed, and the next leader sends it nothing.
        for node in 2..5 {
            cluster.network.set_link(id(node), id(0), Link { cut: true, ..Link::default() });
        }
        let removed = run_at(&cluster, 4, |db| async move { db.store().remove_replica(range, id(0)).await });
        removed.await.expect("removed");
        cluster.sleep_ms(100).await;
        cluster.crash(4);
        cluster.network.heal();
        let server = cluster.db(cluster.wait_for_leaseholder(b"k", 3_000).await).expect("node is running");
        cluster.sleep_ms(200).await;

        let mut holder = server.begin(TxnOptions::default());
        holder.get_for_update(b"k").await.expect("locked");
        let release_lock = async {
            cluster.sleep_ms(20).await;
            // While its request waits, the gateway learns that another lease has moved.
            let next = (cluster.wait_for_leaseholder(b"t", 1_000).await + 1) % 2;
            while !cluster.transfer_lease_of(b"t", next).await {
                cluster.sleep_ms(5).await;
            }
            cluster.sleep_ms(20).await;
            holder.commit().await.expect("committed");
            cluster.now_ms()
        };
        let writes = run_at(&cluster, 0, |db| async move { put_with_retry(&db, "k", "new").await });
        let (written, freed) = futures_util::join!(writes, release_lock);
        written.expect("written");
        let waited = cluster.now_ms() - freed;
        assert!(waited < 200, "{waited} ms");
    });
}

#[test]
fn gateway_that_missed_a_new_shard_sees_its_commits() {
    for (seed, isolation) in (0..).zip(LEVELS) {
        let cluster = five_node_cluster(seed);
        cluster.run(async {
            place_shards(&cluster).await;
            for key in ["a", "t"] {
                while cluster.wait_for_leaseholder(key.as_bytes(), 1_000).await != 1 {
                    cluster.transfer_lease_of(key.as_bytes(), 1).await;
                    cluster.sleep_ms(5).await;
                }
            }
            cluster.isolate(0);
            cluster.split_new_shard(&bytes("p"), 4).await;
            while cluster.wait_for_leaseholder(b"k", 1_000).await != 2 {
                cluster.transfer_lease_of(b"k", 2).await;
                cluster.sleep_ms(5).await;
            }
            cluster.set_clock_offset(4, MAX_CLOCK_SKEW_MICROS);
            run_at(&cluster, 4, |db| async move { put_with_retry(&db, "q", "new").await })
                .await
                .expect("written");
            let known = || cluster.db(0).expect("node is running").store().cached_ranges().shard_ids().len();
            assert_eq!(known(), 3);
            cluster.network.heal();
            let mut found = run_at(&cluster, 0, |db| get_all(db, isolation, &["a", "q"])).await;
            assert_eq!(known(), 4, "the rejection names the shard that owns the keys");
            if isolation == Isolation::Serializable && found.is_err() {
                found = run_at(&cluster, 0, |db| get_all(db, isolation, &["a", "q"])).await;
            }
            assert_eq!(found.expect("read"), [None, Some(bytes("new"))], "{isolation:?}");
        });
    }
}

/// Tests a read by a gateway that missed the creation of a shard.
///
/// While the gateway is isolated, "t" moves to a new shard whose clock is ahead, and is written.
/// The gateway then reads another key, followed by "t". Before the second read it either learns of
/// the shard or, with `ends`, the shard is merged away without its knowledge. Returns the value
/// read, or the retry error.
fn read_after_missed_shard(
    isolation: Isolation,
    knows_another: bool,
    ends: bool,
) -> Result<Option<Bytes>, TxnError> {
    const GATEWAY: usize = 3;
    let cluster = five_node_cluster(0);
    cluster.run(async {
        let first = cluster.start_all().await;
        let (other, db) = ((first + 1) % 3, cluster.db(GATEWAY).expect("node is running"));
        if knows_another {
            cluster.split_new_shard(&bytes("x"), first).await;
        }
        // Let the gateway find the leaseholder now. A redirect later would advance its clock to
        // another node's.
        cluster.sleep_ms(300).await;
        get_all(Arc::clone(&db), isolation, &["a"]).await.expect("read");
        cluster.sleep_ms(1_200).await;
        cluster.isolate(GATEWAY);
        cluster.split_new_shard(&bytes("m"), other).await;
        cluster.sleep_ms(3_000).await;
        // Keep the first shard from seeing the new shard's clock.
        cluster.network.set_link(id(other), id(first), Link { cut: true, ..Link::default() });
        cluster.set_clock_offset(other, MAX_CLOCK_SKEW_MICROS);
        run_at(&cluster, other, |db| async move { put(&db, "t", "new").await }).await.expect("written");
        cluster.network.heal();
        assert_eq!(db.store().cached_ranges().shard_ids().len(), 1 + usize::from(knows_another));
        let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
        if txn.get(b"a").await.is_err() {
            txn.restart_statement().await.expect("nothing was read");
            txn.get(b"a").await.expect("once is enough");
        }
        if ends {
            cluster.isolate(GATEWAY);
            run_at(&cluster, first, |db| async move { db.merge(&bytes("m")).await }).await.expect("merged");
            cluster.sleep_ms(3_000).await;
            cluster.network.heal();
        } else {
            db.refresh_range_cache().await;
        }
        txn.get(b"t").await
    })
}

#[test]
fn gateway_that_missed_the_first_shard_split_reads_nothing_stale() {
    for isolation in LEVELS {
        let found = read_after_missed_shard(isolation, false, false);
        assert_eq!(found.expect("read"), Some(bytes("new")), "{isolation:?}");
    }
}

#[test]
fn gateway_that_missed_a_short_lived_shard_reads_nothing_stale() {
    for isolation in LEVELS {
        for knows_another in [false, true] {
            let found = read_after_missed_shard(isolation, knows_another, true);
            let is_new = matches!(&found, Ok(Some(value)) if value == "new");
            assert!(is_new || is_retryable(&found), "{isolation:?}, {knows_another}: {found:?}");
        }
    }
}

#[test]
fn deferred_locks_at_a_dissolved_shard_do_not_cause_endless_restarts() {
    const GATEWAY: usize = 3;
    let cluster = five_node_cluster(0);
    cluster.run(async {
        let first = cluster.start_all().await;
        let db = cluster.db(GATEWAY).expect("node is running");
        cluster.split_new_shard(&bytes("m"), first).await;
        cluster.sleep_ms(1_500).await;
        get_all(Arc::clone(&db), Isolation::Serializable, &["a", "t"]).await.expect("read");
        let mut txn = db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
        txn.defer_locks(
            [(bytes("table"), LockStrength::RowExclusive)],
            db.fetch_catalog_version().await.expect("catalog version"),
        );
        cluster.isolate(GATEWAY);
        let ends = async {
            run_at(&cluster, first, |db| async move { db.merge(&bytes("m")).await }).await.expect("merged");
            cluster.network.heal();
        };
        let (locked, ()) = futures_util::join!(txn.get_for_update(b"t"), ends);
        assert!(matches!(locked, Err(TxnError::StaleCatalog)), "the statement is planned again: {locked:?}");
        let mut restart_is_futile =
            async || txn.restart_statement().await.is_ok() && txn.take_deferred_locks(false).await.is_err();
        // One futile restart is allowed, because the locks may not have been requested yet.
        assert!(!(restart_is_futile().await && restart_is_futile().await));
    });
}

#[test]
fn deposed_leaseholder_acquires_no_stale_snapshot() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let old = cluster.start_all().await;
        let (next, db) = ((old + 1) % 3, cluster.db(old).expect("node is running"));
        let mut txn = db.begin(TxnOptions { isolation: Isolation::RepeatableRead, ..TxnOptions::default() });
        cluster.isolate(old);
        while (0..3).all(|node| node == old || !cluster.db(node).expect("node is running").has_lease()) {
            cluster.sleep_ms(1).await;
        }
        let leader =
            if cluster.db(next).expect("node is running").has_lease() { next } else { (old + 2) % 3 };
        run_at(&cluster, leader, |db| async move { db.split_with_new_shard(&bytes("m")).await })
            .await
            .expect("split");
        cluster.sleep_ms(50).await;
        cluster.set_clock_offset(leader, MAX_CLOCK_SKEW_MICROS);
        run_at(&cluster, leader, |db| async move { put(&db, "t", "new").await }).await.expect("written");
        assert!(db.has_lease(), "it has not noticed yet");
        cluster.network.heal();
        if txn.read_ts().await.is_ok() {
            cluster.sleep_ms(1_000).await;
            assert_eq!(txn.get(b"t").await.expect("read"), Some(bytes("new")));
        }
    });
}

#[test]
fn shard_that_stays_down_after_a_full_restart_does_not_block_others() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        place_shards(&cluster).await;
        let write_all = |db| put_all(db, Isolation::Serializable, "1".into());
        run_at(&cluster, 0, write_all).await.expect("written");
        cluster.sleep_ms(500).await;
        for node in 0..5 {
            run_at(&cluster, node, |db| async move { db.store().flush().await }).await.expect("flushes");
            cluster.crash(node);
        }
        for node in 0..2 {
            cluster.start(node).await;
        }
        for key in ["a", "t", "x"] {
            cluster.wait_for_leaseholder(key.as_bytes(), 3_000).await;
        }
        for node in 0..2 {
            for isolation in LEVELS {
                let found = run_at(&cluster, node, |db| get_all(db, isolation, &["a", "t", "x"])).await;
                assert_eq!(found.expect("read"), vec![Some(bytes("1")); 3], "{isolation:?}");
            }
            run_at(&cluster, node, |db| async move { put(&db, "b", "2").await }).await.expect("written");
            let lost = run_at(&cluster, node, |db| get_all(db, Isolation::Serializable, &["k"])).await;
            assert!(lost.is_err(), "{lost:?}");
        }
        for node in 2..5 {
            cluster.start(node).await;
        }
        cluster.sleep_ms(2_000).await;
        let found = run_at(&cluster, 0, |db| get_all(db, Isolation::RepeatableRead, &["b", "k"])).await;
        assert_eq!(found.expect("read"), [Some(bytes("2")), Some(bytes("1"))]);
    });
}

#[test]
fn shard_without_a_quorum_blocks_only_transactions_that_use_it() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        place_shards(&cluster).await;
        run_at(&cluster, 0, |db| put_all(db, Isolation::Serializable, "1".into())).await.expect("written");
        // The shard's leaseholder stays up but cannot confirm its lease.
        for (key, node) in [(b"k", 2), (b"t", 0)] {
            while cluster.wait_for_leaseholder(key, 1_000).await != node {
                cluster.transfer_lease_of(key, node).await;
                cluster.sleep_ms(5).await;
            }
        }
        cluster.sleep_ms(500).await;
        cluster.crash(3);
        cluster.crash(4);
        cluster.sleep_ms(1_000).await;
        for (node, isolation) in (0..3).flat_map(|node| LEVELS.map(|isolation| (node, isolation))) {
            let start_ms = cluster.now_ms();
            let refers = move |db: Arc<Db>| async move {
                let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
                let found = [txn.get(b"a").await?, txn.get(b"t").await?];
                assert_eq!(found, [Some(bytes("1")), Some(bytes("1"))]);
                let exist = txn.check_references(&[bytes("t"), bytes("u"), bytes("x")], Vec::new()).await?;
                assert_eq!(exist, [true, false, true]);
                txn.put(bytes("b"), bytes("2")).await?;
                txn.commit().await
            };
            run_at(&cluster, node, refers)
                .await
                .unwrap_or_else(|error| panic!("{node}, {isolation:?}: {error}"));
            let elapsed = cluster.now_ms() - start_ms;
            let limit_ms = if isolation == Isolation::Serializable { 50 } else { 150 };
            assert!(elapsed <= limit_ms, "{node}, {isolation:?}: {elapsed} ms");
        }
        // Deadlock detection among the other shards still works.
        let locks = async |session: u64, first: &str, second: &str| {
            let mut txn = cluster
                .db(0)
                .expect("node is running")
                .begin(TxnOptions { session, ..TxnOptions::default() });
            txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
            cluster.sleep_ms(10).await;
            let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
            txn.rollback().await;
            outcome
        };
        let (older, younger) = tokio::select! {
            biased;
            outcomes = async { futures_util::join!(locks(1, "a", "t"), locks(2, "t", "a")) } => outcomes,
            () = cluster.sleep_ms(500) => panic!("the deadlock was not broken"),
        };
        assert!(older.is_ok() && matches!(younger, Err(TxnError::Deadlock { .. })), "{older:?}, {younger:?}");
        let lost = run_at(&cluster, 0, |db| get_all(db, Isolation::RepeatableRead, &["a", "k"])).await;
        assert!(matches!(lost, Err(TxnError::Unavailable(_))), "{lost:?}");
    });
}

#[test]
fn snapshot_includes_writes_of_a_leaseholder_it_did_not_consult() {
    for (seed, isolation) in (0..).zip([Isolation::ReadCommitted, Isolation::RepeatableRead]) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let reader = cluster.start_all().await;
            let (writer, db) = ((reader + 1) % 3, cluster.db(reader).expect("node is running"));
            cluster.split_new_shard(&bytes("m"), writer).await;
            cluster.sleep_ms(1_000).await;
            // Keep the reader from seeing the writer's clock.
            for node in [writer, (reader + 2) % 3] {
                cluster.network.set_link(id(node), id(reader), Link { cut: true, ..Link::default() });
            }
            cluster.set_clock_offset(writer, MAX_CLOCK_SKEW_MICROS);
            run_at(&cluster, writer, |db| async move { put(&db, "t", "new").await }).await.expect("written");
            let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
            txn.get(b"a").await.expect("read");
            cluster.network.heal();
            assert_eq!(txn.get(b"t").await.expect("read"), Some(bytes("new")), "{isolation:?}");
        });
    }
}

/// Crashes all nodes and restarts only nodes 0 and 1, neither of which knows the shard of "k". Its
/// keys then appear to belong to the first shard, whose leaseholder does not have them. Returns
/// that leaseholder.
async fn forget_a_shard(cluster: &Cluster) -> usize {
    place_shards(cluster).await;
    run_at(cluster, 0, |db| put_all(db, Isolation::Serializable, "1".into())).await.expect("written");
    cluster.sleep_ms(500).await;
    for node in 0..5 {
        run_at(cluster, node, |db| async move { db.store().flush().await }).await.expect("flushes");
        cluster.crash(node);
    }
    for node in 0..2 {
        cluster.start(node).await;
    }
    cluster.wait_for_leaseholder(b"a", 3_000).await
}

/// Even after a rollback to a savepoint, the transaction's record would have to be anchored at the
/// rejected key. A local leaseholder rejects the key before it becomes the anchor.
#[test]
fn large_transaction_is_not_anchored_at_a_rejected_key() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        let leaseholder = forget_a_shard(&cluster).await;
        let remote = 1 - leaseholder;
        cluster.wait_for_leaseholder(b"t", 3_000).await;
        for (node, written) in
            [(remote, None), (remote, Some("a")), (leaseholder, Some("t")), (leaseholder, Some("a"))]
        {
            let db = cluster.db(node).expect("node is running");
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), Some(bytes("1")));
            let savepoint = txn.writes.savepoint();
            assert!(is_retryable(&txn.insert_new(vec![(bytes("l"), bytes("2"))]).await));
            txn.rollback_to(savepoint).await.expect("the transaction is still open");
            if let Some(key) = written {
                txn.put(bytes(key), bytes("2")).await.expect("buffered");
            }
            let outcome = txn.commit().await;
            if let Some(key) = written.filter(|_| node == leaseholder) {
                outcome.expect(key);
                let read = db.begin(TxnOptions::default()).get(key.as_bytes()).await;
                assert_eq!(read.expect(key), Some(bytes("2")));
            } else {
                assert!(is_retryable(&outcome), "{node}, {written:?}: {outcome:?}");
            }
        }
    });
}

#[test]
fn detects_leaseholder_serving_keys_of_another_shard() {
    let read = |serve_unowned_keys| {
        let faults = TestingKnobs { serve_unowned_keys, ..TestingKnobs::default() };
        let cluster = five_node_cluster_with(0, DbConfig { faults, ..DbConfig::default() });
        cluster.run(async {
            let remote = cluster.db(1 - forget_a_shard(&cluster).await).expect("node is running");
            remote.begin(TxnOptions::default()).get(b"k").await
        })
    };
    assert!(is_retryable(&read(false)));
    assert_eq!(read(true).expect("it is served"), None, "the row is missed");
}

#[test]
fn local_leaseholder_rejects_keys_of_an_unknown_shard() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        let db = cluster.db(forget_a_shard(&cluster).await).expect("node is running");
        assert_eq!(db.store().cached_ranges().find(b"k").map(|range| range.shard), Some(FIRST_SHARD));
        let begin = || db.begin(TxnOptions::default());
        assert!(is_retryable(&begin().get(b"k").await));
        assert!(is_retryable(&begin().get_for_update(b"k").await));
        assert!(is_retryable(&begin().lock_row(b"k", LockStrength::Share).await));
        assert!(is_retryable(
            &begin().lock_skip_locked(&[bytes("k")], LockStrength::Exclusive, 1, None).await
        ));
        for skip_locked in [false, true] {
            let (mut txn, scan) = (begin(), Scan { start: bytes("k"), end: bytes("l"), reverse: false });
            let read = Read { skips_locked: skip_locked, ..Read::PLAIN };
            assert!(is_retryable(&txn.read_span(&scan, read, &mut |_, _| true).await), "{skip_locked}");
        }
        let mut txn = begin();
        txn.put(bytes("k"), bytes("2")).await.expect("buffered");
        assert!(is_retryable(&txn.commit().await));
    });
}

#[test]
fn node_without_replicas_can_split_ranges_and_move_leases() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        place_shards(&cluster).await;
        let admin_requests = |db: Arc<Db>| async move {
            let never = CancelToken::default();
            db.create_shard(&bytes("m"), &bytes("p"), &never).await?;
            let shard_id = db.store().cached_ranges().find(b"m").expect("known").range;
            db.relocate_lease(shard_id, id(4), &never).await?;
            db.split(&bytes("r")).await?;
            db.refresh_range_cache().await;
            put(&db, "n", "1").await.map(|()| db.store().cached_ranges().start_keys().to_vec())
        };
        let start_keys = run_at(&cluster, 0, admin_requests).await.expect("done");
        assert_eq!(start_keys, ["", "k", "m", "p", "r", "t", "w"].map(bytes));
        assert_eq!(cluster.wait_for_leaseholder(b"n", 1).await, 4);
    });
}

/// The old leaseholder keeps responding to the node, because it does not learn of its successor.
#[test]
fn lock_check_fails_on_a_node_isolated_with_the_leaseholder() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        let first = cluster.start_all().await;
        let begin = |node: usize| cluster.db(node).expect("node is running").begin(TxnOptions::default());
        let mut txn = begin(3);
        txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
        txn.check_locks(false).await.expect("locks are held");
        cluster.isolate(first);
        cluster.isolate(3);
        for (from, to) in [(first, 3), (3, first)] {
            cluster.network.set_link(id(from), id(to), Link::default());
        }
        cluster.sleep_ms(3_000).await;
        let mut other = begin((first + 1) % 3);
        assert!(other.try_lock(b"x", LockStrength::Exclusive).await.expect("request succeeds"));
        assert!(txn.check_locks(false).await.is_err());
    });
}

/// Like a node that was replaced, it shares no range with any store, so none reports it as
/// unresponsive.
#[test]
fn a_dead_node_without_replicas_is_waited_for_once() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        cluster.start_all().await;
        let db = |node: usize| cluster.db(node).expect("node is running");
        (0..5).for_each(|node| db(node).set_broadcast_handler(Box::new(|question| question)));
        cluster.sleep_ms(1_000).await;
        cluster.crash(4);
        assert_eq!(db(0).broadcast(bytes("?")).await.len(), 3);
        db(3).refresh_range_cache().await;
        let start_ms = cluster.now_ms();
        assert_eq!(db(0).broadcast(bytes("?")).await.len(), 3);
        db(3).refresh_range_cache().await;
        assert!(cluster.now_ms() < start_ms + 100, "{} ms", cluster.now_ms() - start_ms);
        cluster.sleep_ms(1_000).await;
        // The node is back, with high latency. Its late response makes the next broadcast wait for
        // it again.
        cluster.start(4).await;
        db(4).set_broadcast_handler(Box::new(|question| question));
        let far = Link { delay_nanos: (30_000_000, 31_000_000), ..Link::default() };
        cluster.network.set_link(id(4), id(0), far);
        db(0).broadcast(bytes("?")).await;
        cluster.sleep_ms(100).await;
        assert_eq!(db(0).broadcast(bytes("?")).await.len(), 4);
    });
}

#[test]
fn shard_merge_waits_while_replicas_are_being_copied() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        place_shards(&cluster).await;
        let merge = || run_at(&cluster, 0, |db| async move { db.merge(&bytes("k")).await });
        let cancel = CancelToken::default();
        cancel.cancel();
        let outcome =
            run_at(&cluster, 0, |db| async move { db.merge_cancelable(&bytes("k"), &cancel).await }).await;
        assert!(matches!(outcome, Err(TxnError::Canceled)), "{outcome:?}");
        let start_ms = cluster.now_ms();
        let outcome = merge().await;
        assert!(outcome.is_err() && cluster.now_ms() < start_ms + 25_000, "nothing is copied: {outcome:?}");
        let copies = async {
            for nodes in [[0, 2, 3], [0, 1, 3], [0, 1, 2]] {
                cluster.sleep_ms(8_000).await;
                place_shard(&cluster, "k", nodes).await;
            }
        };
        let (outcome, ()) = futures_util::join!(merge(), copies);
        outcome.expect("merged");
    });
}

#[test]
fn snapshot_copies_all_spans_of_a_shard_and_spares_those_between() {
    let cluster = five_node_cluster(0);
    cluster.run(async {
        place_shards(&cluster).await;
        run_at(&cluster, 0, |db| put_all(db, Isolation::Serializable, "1".into())).await.expect("written");
        cluster.sleep_ms(500).await;
        // Node 4 already has the shard of "k", which lies between the first shard's spans.
        place_shard(&cluster, "a", [0, 1, 4]).await;
        for key in [b"a", b"k"] {
            while cluster.wait_for_leaseholder(key, 1_000).await != 4 {
                cluster.transfer_lease_of(key, 4).await;
                cluster.sleep_ms(5).await;
            }
        }
        let found = run_at(&cluster, 4, |db| get_all(db, Isolation::Serializable, &["a", "k", "x"])).await;
        assert_eq!(found.expect("read"), vec![Some(bytes("1")); 3]);
    });
}

/// Returns a key of nearly the maximum size.
fn long_key(prefix: &str) -> Bytes {
    [prefix.as_bytes(), &[b'x'; 60_000]].concat().into()
}

/// Splits at long keys that start with `prefix` until that is refused. Returns how many succeeded.
async fn split_until_refused(cluster: &Cluster, node: usize, prefix: &str) -> usize {
    for count in 0..200 {
        let at = long_key(&format!("{prefix}{count:03}"));
        match run_at(cluster, node, |db| async move { db.split(&at).await }).await {
            Ok(()) => {}
            Err(TxnError::TooLarge(_)) => return count,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("no split was refused");
}

#[test]
fn a_shard_keeps_its_list_of_ranges_small() {
    let cluster = five_node_cluster(1);
    cluster.run(async {
        let first = cluster.start_all().await;
        assert_eq!(split_until_refused(&cluster, 4, "m").await, 4);
        // Short keys still fit. A new shard has room again, but the two can then not be merged.
        cluster.split_new_shard(&bytes("z"), first).await;
        assert_eq!(split_until_refused(&cluster, 4, "z").await, 4);
        let merged = run_at(&cluster, first, |db| async move { db.merge(&bytes("z")).await }).await;
        assert!(matches!(merged, Err(TxnError::TooLarge(_))), "{merged:?}");
        // A new leaseholder sends the list to all nodes.
        assert!(cluster.transfer_lease_of(b"a", (first + 1) % 3).await);
        run_at(&cluster, 4, |db| put_all(db, Isolation::ReadCommitted, "1".into())).await.expect("written");
    });
}

#[test]
fn a_node_learns_more_descriptors_than_fit_in_a_frame() {
    let cluster = five_node_cluster(2);
    cluster.run(async {
        let first = cluster.start_all().await;
        cluster.crash(4);
        let prefixes: Vec<String> = (0..40).map(|shard| format!("m{shard:02}")).collect();
        for prefix in prefixes.iter().rev() {
            cluster.split_new_shard(&bytes(prefix), first).await;
            split_until_refused(&cluster, first, prefix).await;
        }
        cluster.start(4).await;
        cluster.sleep_ms(2_000).await;
        let write = |db: Arc<Db>| async move {
            let mut txn = db.begin(TxnOptions::default());
            for prefix in prefixes {
                txn.put(bytes(&prefix), bytes("1")).await?;
            }
            txn.commit().await
        };
        run_at(&cluster, 4, write).await.expect("written");
        cluster.sleep_ms(30_000).await;
        let known = |node| cluster.db(node).expect("node is running").store().cached_ranges();
        assert_eq!(known(4).start_keys().len(), known(first).start_keys().len());
    });
}

#[test]
fn a_call_that_does_not_fit_in_a_frame_fails_at_once() {
    let cluster = five_node_cluster(3);
    cluster.run(async {
        cluster.start_all().await;
        let huge = || Bytes::from(vec![0; MAX_FRAME_BYTES]);
        for node in 0..5 {
            let respond = move |question: Bytes| if question == "huge" { huge() } else { question };
            cluster.db(node).expect("node is running").set_broadcast_handler(Box::new(respond));
        }
        let responses = async |question: Bytes| {
            let start_ms = cluster.now_ms();
            let count = run_at(&cluster, 0, |db| async move { db.broadcast(question).await.len() }).await;
            assert!(cluster.now_ms() < start_ms + 50, "the call was repeated");
            count
        };
        let others = responses(bytes("?")).await;
        assert!(others > 0);
        assert_eq!(responses(bytes("huge")).await, 0);
        assert_eq!(responses(huge()).await, 0);
        assert_eq!(responses(bytes("?")).await, others);
    });
}
