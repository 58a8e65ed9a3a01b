//! The change feed, and bulk loads, while nodes fail and shards split and merge.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::Timestamp;
use cairn_kv::changes::{Change, ChangeQuery};
use cairn_kv::effects::BulkLoad;
use cairn_kv::sim::SimRng;
use cairn_raft::store::FIRST_SHARD;
use cairn_txn::{CancelToken, Db, DbConfig, TxnError, TxnOptions};

use super::client::seeds;
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id};

const KEYS: u64 = 12;

fn key(number: u64) -> Bytes {
    format!("row/{number:03}").into()
}

/// Increments counters, so that the versions of each key are 1, 2, 3 and so on.
async fn increment(db: Arc<Db>, keys: Vec<u64>) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys.into_iter().map(key) {
        txn.begin_statement().await?;
        let next = counter(txn.get_for_update(&key).await?.as_deref()) + 1;
        txn.put(key, next.to_be_bytes().repeat(30).into()).await?;
    }
    txn.commit().await.map(drop)
}

fn counter(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| u64::from_be_bytes(*value.first_chunk().unwrap()))
}

/// A consumer that checks that it sees each version once.
struct Consumer {
    checkpoint: Timestamp,
    counters: BTreeMap<Vec<u8>, u64>,
}

impl Consumer {
    async fn start(cluster: &Cluster) -> Consumer {
        let dbs: Vec<_> = (0..cluster.machines.len()).filter_map(|node| cluster.db(node)).collect();
        cluster.run_on(0, dbs[0].buffer_changes()).await;
        let checkpoint = dbs.iter().map(|db| db.store().hlc().reading()).max().unwrap();
        cluster.sleep_ms(300).await;
        Consumer { checkpoint, counters: BTreeMap::new() }
    }

    /// Reads the next interval through `node`, unless that crashes.
    async fn poll(&mut self, cluster: &Cluster, node: usize) -> Option<Result<(), TxnError>> {
        let (db, after) = (cluster.db(node)?, self.checkpoint);
        let read = async move {
            let upto = db.next_resolved_timestamp().await?.max(after);
            let mut reader = db.read_changes(ChangeQuery { after, upto, ..ChangeQuery::default() });
            let mut changes = Vec::new();
            while let Some(page) = reader.next_page(&CancelToken::default()).await? {
                changes.extend_from_slice(&page);
            }
            Ok::<_, TxnError>((upto, changes))
        };
        Some(cluster.run_on(node, read).await?.map(|(upto, changes)| {
            let mut rest = &changes[..];
            let changes: Vec<_> = std::iter::from_fn(|| Change::take(&mut rest).unwrap()).collect();
            for change in changes.iter().rev() {
                let expected = self.counters.entry(change.key.to_vec()).or_default();
                *expected += 1;
                assert_eq!(
                    counter(change.value),
                    *expected,
                    "{} at {}",
                    change.key.escape_ascii(),
                    change.ts
                );
            }
            self.checkpoint = upto;
        }))
    }

    /// Catches up with an idle cluster, and returns the number of versions delivered so far.
    async fn catch_up(&mut self, cluster: &Cluster, node: usize) -> u64 {
        cluster.sleep_ms(400).await;
        self.poll(cluster, node).await.unwrap().unwrap();
        for key in (0..KEYS).map(key) {
            let (db, delivered) = (cluster.db(node).unwrap(), self.counters.get(&key[..]).copied());
            let stored =
                cluster.run_on(node, async move { db.begin(TxnOptions::default()).get(&key).await }).await;
            assert_eq!(delivered.unwrap_or(0), counter(stored.unwrap().unwrap().as_deref()));
        }
        self.counters.values().sum()
    }
}

async fn inject_fault(cluster: &Cluster, rng: &SimRng) {
    let (node, at) = (rng.below(NODES as u64) as usize, key(4 * rng.between(1, 2)));
    let db = cluster.db(node).expect("node is running");
    match rng.below(8) {
        0 | 1 => {
            cluster.crash(node);
            cluster.sleep_ms(rng.below(1500)).await;
            cluster.start(node).await;
        }
        2 => {
            cluster.isolate(node);
            cluster.sleep_ms(rng.below(1500)).await;
            cluster.network.heal();
        }
        3 => cluster.set_clock_offset(node, rng.below(MAX_CLOCK_SKEW_MICROS)),
        4 => cluster.spawn(node, async move { drop(db.split_with_new_shard(&at).await) }),
        5 => cluster.spawn(node, async move { drop(db.merge(&at).await) }),
        _ => _ = cluster.transfer_lease_of(&at, node).await,
    }
}

#[test]
#[ignore = "long"]
fn every_version_arrives_once_despite_faults() {
    for seed in seeds(6) {
        println!("seed {seed}");
        let config = DbConfig {
            // Transactions of several keys write intents, which outlast the feed's lag.
            max_buffer_bytes: if seed.is_multiple_of(2) { 1000 } else { 1 << 20 },
            resolve_lag_micros: if seed % 4 < 2 { 300_000 } else { 0 },
            change_buffer_bytes: if seed.is_multiple_of(3) { 4000 } else { 1 << 20 },
            ..DbConfig::default()
        };
        let (cluster, rng) = (Cluster::new(seed, config), SimRng::stream(seed, "feed"));
        cluster.run(async {
            let leader = cluster.start_all().await;
            cluster.split_new_shard(&key(4), (leader + 1) % NODES).await;
            let (mut consumer, is_done) = (Consumer::start(&cluster).await, Cell::new(false));
            let write = async || {
                while !is_done.get() {
                    let (node, keys) =
                        (rng.below(NODES as u64) as usize, (0..KEYS).filter(|_| rng.one_in(4)));
                    if let Some(db) = cluster.db(node) {
                        cluster.run_on(node, increment(db, keys.collect())).await;
                    }
                    cluster.sleep_ms(rng.below(100)).await;
                }
            };
            let consume = async {
                while !is_done.get() {
                    consumer.poll(&cluster, rng.below(NODES as u64) as usize).await;
                    cluster.sleep_ms(rng.below(200)).await;
                }
            };
            let faults = async {
                for _ in 0..12 {
                    cluster.sleep_ms(rng.below(800)).await;
                    inject_fault(&cluster, &rng).await;
                }
                is_done.set(true);
            };
            futures_util::join!(write(), write(), consume, faults);
            cluster.sleep_ms(16_000).await;
            assert!(consumer.catch_up(&cluster, 0).await > 10);
        });
    }
}

#[test]
fn splits_and_failover_need_no_scan_and_lost_history_is_reported() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let node = (leader + 1) % NODES;
        let (db, mut consumer) = (cluster.db(node).unwrap(), Consumer::start(&cluster).await);
        let write = async || cluster.run_on(node, increment(db.clone(), vec![1, 9])).await.unwrap().unwrap();
        write().await;
        cluster.split_new_shard(&key(4), leader).await;
        cluster.crash(leader);
        cluster.sleep_ms(2000).await;
        write().await;
        assert_eq!(consumer.catch_up(&cluster, node).await, 4);
        for db in (0..NODES).filter_map(|node| cluster.db(node)) {
            assert_eq!(db.store().change_buffer().catch_up_pages(), 0);
        }

        write().await;
        cluster.sleep_ms(20_000).await;
        cluster.run_on(node, async move { db.collect_all_garbage(&CancelToken::default()).await }).await;
        assert!(matches!(consumer.poll(&cluster, node).await, Some(Err(TxnError::SnapshotTooOld { .. }))));
    });
}

#[test]
fn a_raft_snapshot_does_not_hide_changes() {
    let voters = (0..4).map(|node| if node < 3 { vec![id(0), id(1), id(2)] } else { Vec::new() });
    let cluster = Cluster::with_initial_voters(0, DbConfig::default(), voters.collect());
    cluster.run(async {
        let leader = cluster.start_all().await;
        let (db, mut consumer) = (cluster.db(leader).unwrap(), Consumer::start(&cluster).await);
        cluster.run_on(leader, increment(db.clone(), vec![1, 9])).await.unwrap().unwrap();
        // Node 3 is already recording when it gets its replica.
        while !cluster.db(3).unwrap().has_lease() {
            let store = db.store().clone();
            let add_voter = async move {
                drop(store.add_learner(FIRST_SHARD, id(3)).await);
                drop(store.begin_voter_change(FIRST_SHARD, &[0, 1, 2, 3].map(id)).await);
            };
            cluster.run_on(leader, add_voter).await;
            cluster.sleep_ms(200).await;
            cluster.transfer_lease(leader, 3).await;
            cluster.sleep_ms(200).await;
        }
        assert_eq!(consumer.catch_up(&cluster, 3).await, 2);
    });
}

#[test]
fn bulk_loads_follow_splits_and_merges() {
    for node in 0..NODES {
        let cluster = Cluster::new(0, DbConfig::default());
        cluster.run(async {
            let (leader, is_done) = (cluster.start_all().await, Cell::new(false));
            let db = || cluster.db(node).unwrap();
            let keys = |round: u32| ["a", "z"].map(|prefix| format!("{prefix}{round:07}"));
            let load = async {
                let mut rounds = 0;
                while !is_done.get() {
                    let (db, mut entries) = (db(), Vec::new());
                    keys(rounds).iter().for_each(|key| BulkLoad::pack(&mut entries, key.as_bytes(), b"v"));
                    cluster
                        .run_on(node, async move { db.load(entries.into(), true, None).await })
                        .await
                        .unwrap()
                        .unwrap();
                    rounds += 1;
                }
                rounds
            };
            let change = async {
                cluster.split_new_shard(&key(0), leader).await;
                cluster.sleep_ms(100).await;
                let db = db();
                cluster.run_on(node, async move { db.merge(&key(0)).await }).await.unwrap().unwrap();
                is_done.set(true);
            };
            let (rounds, ()) = futures_util::join!(load, change);
            cluster.sleep_ms(1000).await;
            for key in (0..rounds).flat_map(keys) {
                let db = db();
                let found = cluster
                    .run_on(node, async move { db.begin(TxnOptions::default()).get(key.as_bytes()).await });
                assert!(found.await.unwrap().unwrap().is_some());
            }
        });
    }
}
