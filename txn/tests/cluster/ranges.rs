//! Tests of the cost of multi-range commits, and of the cleanup after them.

use std::sync::Arc;

use cairn_kv::effects::BulkLoad;
use cairn_txn::{Db, DbConfig, TxnError, TxnOptions};
use futures_util::FutureExt;

use super::bytes;
use super::client::assert_nothing_is_left;
use super::nodes::{Cluster, NODES};

/// Starts the nodes and splits at `m`. Returns the leaseholder and its database.
async fn start_and_split(cluster: &Cluster) -> (usize, Arc<Db>) {
    let node = cluster.start_all().await;
    let db = cluster.db(node).expect("node is running");
    let splits = Arc::clone(&db);
    cluster.run_on(node, async move { splits.split(&bytes("m")).await.expect("node is the leader") }).await;
    cluster.sleep_ms(100).await;
    (node, db)
}

/// Commits a transaction that writes the keys `a` and `other`.
async fn commit(db: &Arc<Db>, other: &str) {
    let mut txn = db.begin(TxnOptions::default());
    for key in ["a", other] {
        txn.get_for_update(key.as_bytes()).await.expect("locked");
        txn.put(bytes(key), bytes(other)).await.expect("buffered");
    }
    txn.commit().await.expect("no conflict");
}

#[test]
fn multi_range_commit_is_one_log_entry() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let (node, db) = start_and_split(&cluster).await;
        // Log entries, syncs on all nodes, and elapsed milliseconds.
        let counters = || {
            let syncs =
                (0..NODES).map(|node| cluster.db(node).expect("node is running").store().stats().syncs);
            [db.store().stats().commits, syncs.sum(), cluster.now_ms()]
        };
        let mut costs = Vec::new();
        for range in ['b', 'n'] {
            let (before, db) = (counters(), Arc::clone(&db));
            let commits = async move {
                for number in 0..200 {
                    commit(&db, &format!("{range}{number}")).await;
                }
            };
            cluster.run_on(node, commits).await.expect("node is running");
            cluster.sleep_ms(50).await;
            let after = counters();
            costs.push([0, 1, 2].map(|at| after[at] - before[at]));
        }
        println!("entries, syncs, ms, in one range and over two: {costs:?}");
        assert_eq!([costs[0][0], costs[1][0]], [200, 200]);
        assert!((0..3).all(|at| costs[1][at] * 4 <= costs[0][at] * 5), "{costs:?}");
        assert_eq!(db.describe_unfinished(), "");
    });
}

#[test]
fn two_shard_commit_needs_a_third_entry_if_the_next_commit_needs_its_key() {
    let cluster = Cluster::new(3, DbConfig::default());
    cluster.run(async {
        let node = cluster.start_all().await;
        cluster.split_new_shard(&bytes("m"), (node + 1) % NODES).await;
        cluster.sleep_ms(100).await;
        let db = cluster.db(node).expect("node is running");
        let (before, writes) = (db.store().stats().commits, Arc::clone(&db));
        let commits = async move {
            for number in 0..100 {
                commit(&writes, &format!("n{number}")).await;
            }
        };
        cluster.run_on(node, commits).await.expect("node is running");
        cluster.sleep_ms(100).await;
        // All other cleanup is batched.
        let entries = db.store().stats().commits - before;
        println!("{entries} entries");
        assert!(entries <= 325, "{entries}");
    });
}

/// The transaction is dropped while its intents are still being replicated.
#[test]
fn abandoned_intent_write_is_ordered_before_its_cleanup() {
    for seed in 0..8 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let (_, db) = start_and_split(&cluster).await;
            let mut txn = db.begin(TxnOptions::default());
            txn.read_ts().await.expect("snapshot acquired");
            // Long keys are written as blocks, short ones as individual intents.
            let prefix = if seed % 2 == 0 { "m/rows/of/one/table/" } else { "m" };
            let rows = (0..4).map(|number| (bytes(&format!("{prefix}{number}")), bytes("1")));
            assert!(txn.insert_new(rows.collect()).now_or_never().is_none(), "seed {seed}");
            drop(txn);
            cluster.sleep_ms(2_000).await;
            assert_nothing_is_left(&**db.store().engine(), &db);
        });
    }
}

/// Bulk-loads `keys`. `may_exist` says whether the span may already contain entries.
async fn load(db: &Arc<Db>, keys: &[&str], may_exist: bool) -> Result<(), TxnError> {
    let mut entries = Vec::new();
    keys.iter().for_each(|key| BulkLoad::pack(&mut entries, key.as_bytes(), b"1"));
    db.load(entries.into(), may_exist, None).await
}

/// Entries that span two shards are loaded by a transaction, which is acknowledged while they are
/// still intents.
#[test]
fn load_detects_a_duplicate_of_a_recent_multi_shard_load() {
    for again in ["a", "n"] {
        let cluster = Cluster::new(4, DbConfig::default());
        cluster.run(async {
            let first = cluster.start_all().await;
            cluster.split_new_shard(&bytes("m"), (first + 1) % NODES).await;
            cluster.sleep_ms(100).await;
            let node = cluster.wait_for_leaseholder(again.as_bytes(), 3_000).await;
            let db = cluster.db(node).expect("node is running");
            let loads = async move {
                load(&db, &["a", "n"], false).await.expect("no duplicate keys");
                load(&db, &[again], true).await
            };
            let outcome = cluster.run_on(node, loads).await.expect("node is running");
            assert!(matches!(outcome, Err(TxnError::Exists { .. })), "{again}: {outcome:?}");
        });
    }
}
