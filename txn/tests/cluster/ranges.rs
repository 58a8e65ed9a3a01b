//! What commits over several ranges cost, and what they leave behind.

use std::sync::Arc;

use cairn_kv::effects::Load;
use cairn_txn::{Db, DbConfig, TxnError, TxnOptions};
use futures_util::FutureExt;

use super::client::assert_nothing_is_left;
use super::cluster::{Cluster, NODES, id};
use super::{bytes, get};

/// Starts the nodes, with a range that begins at `m`; returns the one with the lease.
async fn up(cluster: &Cluster) -> (usize, Arc<Db>) {
    let node = cluster.up().await;
    let db = cluster.db(node).expect("it runs");
    let splits = Arc::clone(&db);
    cluster.on(node, async move { splits.split(&bytes("m")).await.expect("it leads") }).await;
    cluster.sleep_ms(100).await;
    (node, db)
}

/// Changes the key `a`, and another one.
async fn commit(db: &Arc<Db>, other: &str) {
    let mut txn = db.begin(TxnOptions::default());
    for key in ["a", other] {
        txn.get_for_update(key.as_bytes()).await.expect("locked");
        txn.put(bytes(key), bytes(other)).await.expect("buffered");
    }
    txn.commit().await.expect("nobody else writes");
}

#[test]
fn a_commit_over_ranges_costs_little_more_than_one_in_a_range() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let (node, db) = up(&cluster).await;
        // Entries, syncs of all nodes, and milliseconds.
        let so_far = || {
            let syncs = (0..NODES).map(|node| cluster.db(node).expect("it runs").store().stats().syncs);
            [db.store().stats().commits, syncs.sum(), cluster.now_ms()]
        };
        let mut costs = Vec::new();
        for range in ['b', 'n'] {
            let (before, db) = (so_far(), Arc::clone(&db));
            let commits = async move {
                for number in 0..200 {
                    commit(&db, &format!("{range}{number}")).await;
                }
            };
            cluster.on(node, commits).await.expect("it runs");
            cluster.sleep_ms(50).await;
            let after = so_far();
            costs.push([0, 1, 2].map(|at| after[at] - before[at]));
        }
        println!("entries, syncs, ms, in one range and over two: {costs:?}");
        assert!((0..3).all(|at| costs[1][at] * 4 <= costs[0][at] * 5), "{costs:?}");
        assert_eq!(db.describe_unfinished(), "");
    });
}

#[test]
fn who_wants_a_key_that_is_owed_has_it_paid_at_once() {
    let cluster = Cluster::new(2, DbConfig::default());
    cluster.run(async {
        let (node, db) = up(&cluster).await;
        let writes = Arc::clone(&db);
        cluster.on(node, async move { commit(&writes, "n").await }).await.expect("it runs");
        let begun = cluster.now_ms();
        let found = cluster.on(node, async move { get(&db, "n").await.expect("readable") }).await;
        assert_eq!(found, Some(Some(bytes("n"))));
        let took = cluster.now_ms() - begun;
        assert!(took < 10, "{took} ms");
    });
}

#[test]
fn a_commit_over_two_crews_takes_a_third_entry_where_the_next_one_wants_its_key() {
    let cluster = Cluster::new(3, DbConfig::default());
    cluster.run(async {
        let node = cluster.up().await;
        cluster.split_apart(&bytes("m"), (node + 1) % NODES).await;
        cluster.sleep_ms(100).await;
        let db = cluster.db(node).expect("it runs");
        let (before, writes) = (db.store().stats().commits, Arc::clone(&db));
        let commits = async move {
            for number in 0..100 {
                commit(&writes, &format!("n{number}")).await;
            }
        };
        cluster.on(node, commits).await.expect("it runs");
        cluster.sleep_ms(100).await;
        // All else goes together.
        let entries = db.store().stats().commits - before;
        println!("{entries} entries");
        assert!(entries <= 325, "{entries}");
    });
}

/// The intents and what removes them both wait for the range, and the log has them in the order in which they wake up.
#[test]
fn intents_that_nobody_waits_for_are_laid_before_their_transaction_is_ended() {
    for seed in 0..8 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let (node, db) = up(&cluster).await;
            let range = db.store().ranges().find(b"m").expect("it has all keys").range;
            let mut txn = db.begin(TxnOptions::default());
            txn.read_ts().await.expect("drawn");
            db.store().cede(range, id((node + 1) % NODES)).await.expect("nobody is behind");
            // In blocks, or key by key.
            let prefix = if seed % 2 == 0 { "m/rows/of/one/table/" } else { "m" };
            let rows = (0..4).map(|number| (bytes(&format!("{prefix}{number}")), bytes("1")));
            assert!(txn.insert_new(rows.collect()).now_or_never().is_none(), "seed {seed}");
            drop(txn);
            cluster.sleep_ms(2_000).await;
            assert_nothing_is_left(&**db.store().engine(), &db);
        });
    }
}

/// Loads entries; `others` may be there.
async fn load(db: &Arc<Db>, keys: &[&str], others: bool) -> Result<(), TxnError> {
    let mut entries = Vec::new();
    keys.iter().for_each(|key| Load::pack(&mut entries, key.as_bytes(), b"1"));
    db.load(entries.into(), others, None).await
}

/// Entries of two crews go as a transaction, which is answered while they are intents.
#[test]
fn a_load_finds_a_key_taken_that_was_just_loaded_over_crews() {
    for again in ["a", "n"] {
        let cluster = Cluster::new(4, DbConfig::default());
        cluster.run(async {
            let first = cluster.up().await;
            cluster.split_apart(&bytes("m"), (first + 1) % NODES).await;
            cluster.sleep_ms(100).await;
            let node = cluster.server_of(again.as_bytes(), 3_000).await;
            let db = cluster.db(node).expect("it runs");
            let loads = async move {
                load(&db, &["a", "n"], false).await.expect("nothing is there");
                load(&db, &[again], true).await
            };
            let outcome = cluster.on(node, loads).await.expect("it runs");
            assert!(matches!(outcome, Err(TxnError::Exists { .. })), "{again}: {outcome:?}");
        });
    }
}
