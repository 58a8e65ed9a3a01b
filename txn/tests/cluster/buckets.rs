//! Tests of the shards of hash-distributed data and of tablespaces.

use std::sync::Arc;

use cairn_txn::{CancelToken, DbConfig, LockStrength, SplitPolicy, TxnError, TxnOptions};
use futures_util::future::{join, join_all};

use super::auto_split_merge::{CHECK_INTERVAL_MS, rows, write};
use super::nodes::{Cluster, NODES};
use super::shard_changes::{declare_spare_nodes, run_ok, shard_bounds};
use super::{bytes, get};

/// The 12 buckets are `m` to `x`, and other user data starts at `e`.
fn config(policy: SplitPolicy) -> DbConfig {
    DbConfig {
        buckets: b'm'..b'y',
        user_data_start: Some(bytes("e")),
        object_keys_start: bytes("~"),
        catalog_locks: Some((bytes("~t"), bytes("~u"))),
        ..super::auto_split_merge::config(policy)
    }
}

async fn spread(cluster: &Cluster, node: usize) {
    run_ok(cluster, node, |db| async move { db.spread_buckets(&CancelToken::default()).await }).await;
}

/// Sets the number of nodes, and returns the shard boundaries once the policy has reacted.
async fn resize(cluster: &Cluster, count: usize) -> String {
    (0..NODES).for_each(|node| cluster.db(node).unwrap().set_node_count(count));
    cluster.sleep_ms(60 * CHECK_INTERVAL_MS).await;
    shard_bounds(cluster, 0).concat()
}

#[test]
fn all_nodes_can_spread_empty_buckets_at_once() {
    for seed in 0..4 {
        let cluster = Cluster::new(seed, config(SplitPolicy::default()));
        cluster.run(async {
            cluster.start_all().await;
            let start = cluster.now_ms();
            join_all((0..NODES).map(|node| spread(&cluster, node))).await;
            assert!(cluster.now_ms() - start < 500, "{} ms", cluster.now_ms() - start);
            assert!((0..NODES).all(|node| shard_bounds(&cluster, node).concat() == "mquy"));
            let db = cluster.db(0).unwrap();
            let shares = db.bucket_shares();
            assert_eq!(Vec::from_iter(shares.values().copied()), [100; 3]);
            spread(&cluster, 0).await;
            assert_eq!(resize(&cluster, 3).await, "mquy");
            cluster.sleep_ms(700 * CHECK_INTERVAL_MS).await;
            assert_eq!(db.bucket_shares(), shares, "empty and idle shards stay");
        });
    }
}

#[test]
fn caller_keeps_its_strong_lock_and_its_intents() {
    for offset in 0..2 {
        let cluster = Cluster::new(1, config(SplitPolicy::default()));
        cluster.run(async {
            let node = (cluster.start_all().await + offset) % NODES;
            let (db, other) = (cluster.db(node).unwrap(), cluster.db((node + 1) % NODES).unwrap());
            let mut txn = db.begin(TxnOptions::default());
            txn.lock(b"~table", LockStrength::AccessExclusive).await.unwrap();
            txn.put(bytes("c1"), bytes("1")).await.unwrap();
            txn.insert_new(vec![(bytes("f"), bytes("1")), (bytes("w"), bytes("1"))]).await.unwrap();
            db.set_node_count(12);
            spread(&cluster, node).await;
            assert_eq!(shard_bounds(&cluster, node).concat(), "mnopqrstuvwxy");
            let mut writer = other.begin(TxnOptions::default());
            writer.get_for_update(b"n").await.unwrap();
            assert!(!writer.try_lock(b"~table", LockStrength::RowExclusive).await.unwrap());
            writer.rollback().await;
            txn.insert_new(["m", "r", "x"].map(|key| (bytes(key), bytes("1"))).to_vec()).await.unwrap();
            txn.commit().await.unwrap();
            for key in ["f", "m", "w", "x"] {
                assert_eq!(get(&other, key).await.unwrap(), Some(bytes("1")));
            }
        });
    }
}

#[test]
fn buckets_with_data_follow_the_number_of_nodes() {
    let cluster = Cluster::new(1, config(SplitPolicy::default()));
    cluster.run(async {
        let node = cluster.start_all().await;
        let db = cluster.db(node).unwrap();
        assert_eq!(resize(&cluster, 3).await, "", "the buckets are unused");
        cluster.run_on(node, write(Arc::clone(&db), rows('w', 5), Some("1"))).await.unwrap();
        assert_eq!(resize(&cluster, 3).await, "mquy");
        assert_eq!(resize(&cluster, 6).await, "moqsuwy");
        assert_eq!(resize(&cluster, 4).await, "mpsvy");

        declare_spare_nodes(&cluster);
        assert_eq!(resize(&cluster, 4).await, "empsvy");
        (0..NODES).for_each(|node| cluster.db(node).unwrap().set_has_spare_nodes(false));
        assert_eq!(resize(&cluster, 3).await, "mquy");

        assert_eq!(get(&db, "w0004").await.unwrap(), Some(bytes("1")));
        cluster.sleep_ms(4_000).await;
        db.collect_all_garbage(&CancelToken::default()).await.unwrap();
        db.clear_spans(&[(bytes("p0"), bytes("q")), (bytes("u"), bytes("x"))]).await.unwrap();
        assert_eq!(resize(&cluster, 3).await, "mquy", "a dropped table takes no boundary with it");
    });
}

#[test]
fn large_bucket_shard_is_split_within_a_bucket_only_if_that_is_too_large() {
    let cluster =
        Cluster::new(1, config(SplitPolicy { max_bytes: 500, shard_bytes: 4_000, ..SplitPolicy::default() }));
    cluster.run(async {
        let node = cluster.start_all().await;
        spread(&cluster, node).await;
        // Each row takes 20 bytes.
        for (bucket, count) in [('m', 150), ('n', 150), ('u', 300)] {
            cluster
                .run_on(node, write(cluster.db(node).unwrap(), rows(bucket, count), Some("1234567")))
                .await
                .unwrap();
        }
        declare_spare_nodes(&cluster);
        let (bounds, shares) = (resize(&cluster, 3).await, cluster.db(node).unwrap().bucket_shares());
        assert!(bounds.starts_with("emnquu01") && bounds.ends_with("vy"), "{bounds}");
        assert_eq!(resize(&cluster, 3).await, bounds);
        assert_eq!(cluster.db(node).unwrap().bucket_shares(), shares, "no shard was merged and split again");
    });
}

#[test]
fn balance_needs_the_report_of_the_leaseholder_for_the_current_placement() {
    let cluster = Cluster::new(1, config(SplitPolicy::default()));
    cluster.run(async {
        let first = cluster.start_all().await;
        let (leaseholder, waiter) = (cluster.db(first).unwrap(), cluster.db((first + 1) % NODES).unwrap());
        let (start, never) = (cluster.now_ms(), CancelToken::default());
        leaseholder.set_settled_placement(Some(leaseholder.bucket_placement()));
        let allocator = async {
            cluster.sleep_ms(2_000).await;
            leaseholder.set_settled_placement(Some(leaseholder.bucket_placement()));
        };
        let waited = async { waiter.wait_for_balance(&never).await.map(|()| cluster.now_ms() - start) };
        assert!((2_000..2_500).contains(&join(waited, allocator).await.0.unwrap()));
    });
}

#[test]
fn balance_is_refused_without_lease_rebalancing() {
    let cluster = Cluster::new(1, config(SplitPolicy { split_busy_shards: false, ..SplitPolicy::default() }));
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).unwrap();
        assert!(matches!(db.wait_for_balance(&CancelToken::default()).await, Err(TxnError::Unsupported(_))));
    });
}

#[test]
fn shards_of_different_tablespaces_are_never_merged() {
    let cluster = Cluster::new(1, DbConfig { tablespaces: b'i'..b'm', ..config(SplitPolicy::default()) });
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).unwrap();
        for number in [1, 2] {
            db.isolate_tablespace(number, &CancelToken::default()).await.unwrap();
        }
        for at in ["j", "k", "l"] {
            let merged = db.merge(&bytes(at)).await;
            assert!(matches!(merged, Err(TxnError::Unsupported(_))), "{at}: {merged:?}");
        }
        // During a schema change, the policy would have the replicas of an empty shard moved to
        // those of its neighbor.
        let mut txn = db.begin(TxnOptions::default());
        txn.lock(b"~table", LockStrength::AccessExclusive).await.unwrap();
        cluster.sleep_ms(20 * CHECK_INTERVAL_MS).await;
        for &shard in db.store().cached_ranges().shard_ids() {
            assert!((0..NODES).all(|node| cluster.db(node).unwrap().pending_merge_target(shard).is_none()));
        }
        txn.rollback().await;
        assert_eq!(resize(&cluster, 3).await, "jkl");
    });
}
