//! Tests of transactions that span shards with leaseholders on different nodes: two-phase
//! commit, recovery after crashes and lease changes, snapshot consistency, distributed
//! deadlock detection, and delayed duplicate requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::sim::Link;
use cairn_raft::FaultPoint;
use cairn_txn::{
    CancelToken, Db, DbConfig, ExpectedLock, Isolation, LockKind, LockStrength, TestingKnobs, Txn, TxnError,
    TxnOptions, View,
};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::sync::Notify;

use super::bytes;
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, delayed, id, is_retryable};

/// One key in each shard.
const KEYS: [&str; 3] = ["a", "m", "t"];

/// Creates the three shards, each with its leaseholder on a different node.
pub async fn setup_shards(cluster: &Cluster) {
    let first = cluster.start_all().await;
    for (number, key) in KEYS.iter().enumerate().skip(1) {
        cluster.split_new_shard(&bytes(key), (first + number) % NODES).await;
    }
    for (number, key) in KEYS.iter().enumerate() {
        assert_eq!(cluster.wait_for_leaseholder(key.as_bytes(), 1_000).await, (first + number) % NODES);
    }
}

async fn put_all(db: &Arc<Db>, isolation: Isolation, value: &str) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    for key in KEYS {
        txn.get_for_update(key.as_bytes()).await?;
        txn.put(bytes(key), bytes(value)).await?;
    }
    txn.commit().await.map(|_| ())
}

async fn get_all(db: &Arc<Db>, isolation: Isolation) -> Result<Vec<Option<Bytes>>, TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    let mut found = Vec::new();
    for key in KEYS {
        found.push(txn.get(key.as_bytes()).await?);
    }
    txn.commit().await?;
    Ok(found)
}

/// Reads all keys, retrying on retryable errors.
pub async fn get_all_with_retry(db: &Arc<Db>) -> Vec<Option<Bytes>> {
    loop {
        let outcome = get_all(db, Isolation::Serializable).await;
        if !is_retryable(&outcome) {
            return outcome.expect("readable");
        }
    }
}

#[test]
fn a_commit_at_three_leaseholders_is_seen_by_every_gateway() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            for (round, isolation) in
                [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable]
                    .into_iter()
                    .enumerate()
            {
                for writer in 0..NODES {
                    let (db, value) =
                        (cluster.db(writer).expect("node is running"), format!("{round} {writer}"));
                    let written = value.clone();
                    let done =
                        cluster.run_on(writer, async move { put_all(&db, isolation, &written).await }).await;
                    done.expect("node is running").expect("no conflict");
                    for reader in 0..NODES {
                        let db = cluster.db(reader).expect("node is running");
                        let found =
                            cluster.run_on(reader, async move { get_all(&db, isolation).await }).await;
                        let expected = vec![Some(bytes(&value)); KEYS.len()];
                        assert_eq!(
                            found.expect("node is running").expect("readable"),
                            expected,
                            "seed {seed}: {reader}"
                        );
                    }
                }
            }
        });
    }
}

/// Crashes a node at some point while a gateway, possibly on that node, writes to all shards.
/// Checks that all keys have the same value, and that it is no older than the last acknowledged
/// write.
fn run_with_crash(seed: u64) {
    let mut config = DbConfig::default();
    if seed % 2 == 1 {
        // Each write flushes the previous one as an intent.
        config.max_buffer_bytes = 8;
    }
    let cluster = Cluster::new(seed, config);
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, victim) = (seed as usize % NODES, seed as usize / NODES % NODES);
        let acknowledged = Arc::new(AtomicU64::new(0));
        let (db, shared) = (cluster.db(gateway).expect("node is running"), Arc::clone(&acknowledged));
        cluster.spawn(gateway, async move {
            for number in 1..20_u64 {
                if put_all(&db, Isolation::Serializable, &number.to_string()).await.is_ok() {
                    shared.store(number, Ordering::SeqCst);
                }
            }
        });
        cluster.machines[victim].env.crash_after_polls(seed / 9 * 7);
        cluster.sleep_ms(3_000).await;
        if cluster.db(victim).is_none() {
            cluster.start(victim).await;
        }
        cluster.sleep_ms(3_000).await;
        let db = cluster.db((victim + 1) % NODES).expect("node is running");
        let found = get_all_with_retry(&db).await;
        assert!(found.iter().all(|value| *value == found[0]), "seed {seed}: {found:?}");
        let number = found[0]
            .as_ref()
            .map_or(0, |value| std::str::from_utf8(value).expect("text").parse().expect("one"));
        let acknowledged = acknowledged.load(Ordering::SeqCst);
        assert!(number >= acknowledged, "seed {seed}: {number} of {acknowledged}");
    });
}

#[test]
#[ignore = "long"]
fn multi_shard_commit_is_atomic_whichever_node_crashes() {
    for seed in 0..90 {
        run_with_crash(seed);
    }
}

/// Commits blind writes to `keys`.
async fn put_blindly(db: Arc<Db>, keys: &[&'static str]) -> Result<cairn_kv::Timestamp, TxnError> {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys {
        txn.put(bytes(key), bytes("new")).await?;
    }
    txn.commit().await
}

/// Returns the number of network round trips that a commit of all three keys takes, from the
/// leaseholder of the first key.
fn commit_round_trips(propose_commit_ts: bool, multi_shard: bool) -> u64 {
    const ONE_WAY_MS: u64 = 20;
    let cluster = Cluster::new(1, DbConfig { propose_commit_ts, ..DbConfig::default() });
    cluster.run(async {
        if multi_shard {
            setup_shards(&cluster).await;
        } else {
            let first = cluster.start_all().await;
            for key in &KEYS[1..] {
                let db = cluster.db(first).expect("node is running");
                cluster
                    .run_on(first, async move { db.split(&bytes(key)).await })
                    .await
                    .expect("node is running")
                    .expect("split");
            }
        }
        for (from, to) in
            (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))).filter(|(from, to)| from != to)
        {
            cluster.network.set_link(id(from), id(to), delayed(ONE_WAY_MS));
        }
        let gateway = cluster.wait_for_leaseholder(b"a", 0).await;
        let mut elapsed = Vec::new();
        for _ in 0..5 {
            cluster.sleep_ms(500).await;
            let (db, start_ms) = (cluster.db(gateway).expect("node is running"), cluster.now_ms());
            cluster
                .run_on(gateway, put_blindly(db, &KEYS))
                .await
                .expect("node is running")
                .expect("no conflict");
            elapsed.push(cluster.now_ms() - start_ms);
        }
        elapsed.sort_unstable();
        elapsed[2] / (2 * ONE_WAY_MS)
    })
}

#[test]
fn a_proposed_timestamp_saves_a_round_trip() {
    // One to negotiate, one to request the votes, and one to replicate them.
    assert_eq!((commit_round_trips(false, true), commit_round_trips(true, true)), (3, 2));
}

/// The delay of every link in [`setup_distant_shards`].
const DISTANT_MS: u64 = 20;

/// Like [`setup_shards`], with delayed links. Returns the leaseholder of each key.
async fn setup_distant_shards(cluster: &Cluster) -> [Arc<Db>; 3] {
    setup_shards(cluster).await;
    for from in 0..NODES {
        for to in (0..NODES).filter(|to| *to != from) {
            cluster.network.set_link(id(from), id(to), delayed(DISTANT_MS));
        }
    }
    // The nodes measure their distances.
    cluster.sleep_ms(3_000).await;
    let first = cluster.wait_for_leaseholder(b"a", 0).await;
    [0, 1, 2].map(|number| cluster.db((first + number) % NODES).expect("node is running"))
}

/// Returns the result of `work`, and the number of round trips that it takes.
async fn with_round_trips<T>(cluster: &Cluster, work: impl Future<Output = T>) -> (T, u64) {
    let start_ms = cluster.now_ms();
    (work.await, (cluster.now_ms() - start_ms) / (2 * DISTANT_MS))
}

#[test]
fn the_next_transaction_does_not_wait_for_the_resolution_of_a_commit() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let [db, ..] = setup_distant_shards(&cluster).await;
        // The next writer is in one shard or two, and locks its key or not.
        let writers =
            [(&KEYS[..1], true, 1), (&KEYS[..1], false, 1), (&KEYS[..2], true, 2), (&KEYS[..2], false, 2)];
        for isolation in [Isolation::ReadCommitted, Isolation::Serializable] {
            for (keys, locks, commit_trips) in writers {
                let case = format!("{isolation:?}, {keys:?}, locks: {locks}");
                cluster.sleep_ms(500).await;
                let mut first = db.begin(TxnOptions::default());
                for key in ["a", "t"] {
                    first.put(bytes(key), bytes(&case)).await.expect("put");
                }
                let first_ts = first.commit().await.expect("no conflict");
                let mut next = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
                let read = async {
                    next.begin_statement().await.expect("begin");
                    next.snapshot.expect_one_shard(&next.options);
                    if locks { next.get_for_update(b"a").await } else { next.get(b"a").await }
                };
                let (found, trips) = with_round_trips(&cluster, read).await;
                assert_eq!((found.expect("readable"), trips), (Some(bytes(&case)), 0), "{case}");
                for key in keys {
                    next.put(bytes(key), bytes("next")).await.expect("put");
                }
                let (next_ts, trips) = with_round_trips(&cluster, next.commit()).await;
                assert_eq!(trips, commit_trips, "{case}");
                cluster.sleep_ms(500).await;
                for (ts, value) in [(first_ts, &case[..]), (next_ts.expect("no conflict"), "next")] {
                    for node in 0..NODES {
                        let (db, mut stored) = (cluster.db(node).expect("node is running"), Vec::new());
                        cairn_kv::mvcc::get(&**db.store().engine(), b"a", ts, &mut stored).expect("readable");
                        assert_eq!(stored, value.as_bytes(), "{case}: node {node}");
                    }
                }
            }
        }
    });
}

#[test]
fn a_lock_that_was_granted_before_the_resolution_survives_a_lease_change() {
    for (seed, reads_first) in (0..8).zip([true, false].into_iter().cycle()) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            let holder = cluster.wait_for_leaseholder(b"m", 0).await;
            let (anchor, gateway) = ((holder + NODES - 1) % NODES, (holder + 1) % NODES);
            let db = cluster.db(gateway).expect("node is running");
            put_blindly(Arc::clone(&db), &KEYS[..2]).await.expect("no conflict");
            let mut next =
                db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
            next.begin_statement().await.expect("begin");
            if reads_first {
                assert_eq!(next.get_for_update(b"m").await.expect("free"), Some(bytes("new")));
            } else {
                next.lock_row(b"m", LockStrength::Exclusive).await.expect("free");
            }
            // The next leaseholder learns the outcome late.
            cluster.network.set_link(id(gateway), id(anchor), delayed(40));
            assert!(cluster.transfer_lease_of(b"m", gateway).await);
            assert_eq!(next.get_for_update(b"m").await.expect("held"), Some(bytes("new")), "seed {seed}");
            next.put(bytes("m"), bytes("next")).await.expect("put");
            next.commit().await.expect("no conflict");
            assert_eq!(get_all_with_retry(&db).await[1], Some(bytes("next")), "seed {seed}");
        });
    }
}

#[test]
fn a_reader_costs_only_the_first_commit_at_its_shard_more_round_trips() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let [db, busy, _] = setup_distant_shards(&cluster).await;
        let reader = async {
            loop {
                let mut txn =
                    busy.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
                txn.begin_statement().await.expect("begin");
                txn.snapshot.expect_one_shard(&txn.options);
                txn.get(b"m").await.expect("readable");
                txn.rollback().await;
                // No clock is ahead of the wall clocks, which are equal.
                let wall_micros = busy.store().env().clock.wall_micros();
                assert!(busy.store().hlc().last().micros() <= wall_micros + 1);
                cluster.sleep_ms(1).await;
            }
        };
        let writer = async {
            let mut trips = Vec::new();
            for keys in [["a", "m"], ["a", "m"], ["a", "t"], ["a", "m"]] {
                cluster.sleep_ms(500).await;
                let (outcome, count) = with_round_trips(&cluster, put_blindly(Arc::clone(&db), &keys)).await;
                trips.push(outcome.map(|_| count).expect("no conflict"));
            }
            trips
        };
        let trips = tokio::select! { biased; trips = writer => trips, trips = reader => trips };
        assert!(trips[0] > 2 && trips[1..] == [2, 2, 2], "{trips:?}");
    });
}

#[test]
fn a_commit_over_ranges_of_one_shard_takes_one_round_trip() {
    assert_eq!(commit_round_trips(true, false), 1);
}

/// Runs `first` and then `last` in a transaction on the leaseholder of the first key. Returns the
/// number of round trips that `last` takes.
fn round_trips_of(isolation: Isolation, first: impl AsyncFn(&mut Txn), last: impl AsyncFn(&mut Txn)) -> u64 {
    const ONE_WAY_MS: u64 = 20;
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let gateway = cluster.wait_for_leaseholder(b"a", 0).await;
        for other in (0..NODES).filter(|other| *other != gateway) {
            cluster.network.set_link(id(gateway), id(other), delayed(ONE_WAY_MS));
            cluster.network.set_link(id(other), id(gateway), delayed(ONE_WAY_MS));
        }
        let db = cluster.db(gateway).expect("node is running");
        let mut elapsed = Vec::new();
        for _ in 0..5 {
            cluster.sleep_ms(500).await;
            let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
            first(&mut txn).await;
            let start_ms = cluster.now_ms();
            last(&mut txn).await;
            elapsed.push(cluster.now_ms() - start_ms);
        }
        elapsed.sort_unstable();
        elapsed[2] / (2 * ONE_WAY_MS)
    })
}

#[test]
fn refresh_contacts_all_leaseholders_in_parallel() {
    let reads = async |txn: &mut Txn| {
        for key in &KEYS[1..] {
            txn.get(key.as_bytes()).await.expect("readable");
        }
    };
    let read_more = async |txn: &mut Txn| {
        txn.get(b"a").await.expect("readable");
    };
    assert_eq!(round_trips_of(Isolation::Serializable, reads, read_more), 1);
}

#[test]
fn commit_without_writes_contacts_all_leaseholders_in_parallel() {
    let locks = async |txn: &mut Txn| {
        for key in &KEYS[1..] {
            txn.get_for_update(key.as_bytes()).await.expect("free");
        }
    };
    let commits = async |txn: &mut Txn| {
        txn.commit().await.expect("no conflict");
    };
    assert_eq!(round_trips_of(Isolation::ReadCommitted, locks, commits), 1);
}

/// Delays the gateway's requests to the leaseholder of `slow`, which acquires the lease of `moved`
/// during the commit. Returns true if the outcome reported to the client matches the stored data.
fn is_reported_outcome_correct([slow, moved]: [&[u8]; 2], moves_after_ms: u64, faults: TestingKnobs) -> bool {
    let cluster = Cluster::new(moves_after_ms, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, remote) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(slow, 0).await);
        cluster.network.set_link(id(gateway), id(remote), delayed(200));
        let db = cluster.db(gateway).expect("node is running");
        let moves = async {
            cluster.sleep_ms(moves_after_ms).await;
            cluster.transfer_lease_of(moved, remote).await;
        };
        let (outcome, ()) = futures_util::join!(cluster.run_on(gateway, put_blindly(db, &KEYS[1..])), moves);
        let outcome = outcome.expect("node is running");
        assert!(outcome.is_ok() || is_retryable(&outcome), "after {moves_after_ms} ms: {outcome:?}");
        cluster.network.heal();
        let found = get_all_with_retry(&cluster.db(gateway).expect("node is running")).await;
        // The gateway repeats an attempt that it believes to have aborted.
        let mut was_repeated = false;
        if let Ok(commit_ts) = outcome {
            let options = TxnOptions { as_of: Some(commit_ts.prev()), ..TxnOptions::default() };
            let mut before = cluster.db(gateway).expect("node is running").begin(options);
            for key in &KEYS[1..] {
                was_repeated |= before.get(key.as_bytes()).await.expect("readable").is_some();
            }
        }
        found[1..].iter().all(|value| value.is_some() == outcome.is_ok()) && !was_repeated
    })
}

#[test]
#[ignore = "long"]
fn recovery_of_a_staging_transaction_matches_the_reported_outcome() {
    let find_wrong_outcome =
        |keys, faults| (0..500).step_by(25).find(|ms| !is_reported_outcome_correct(keys, *ms, faults));
    let (late_intent, late_record): ([&[u8]; 2], [&[u8]; 2]) = ([b"t", b"m"], [b"m", b"t"]);
    for keys in [late_intent, late_record] {
        assert_eq!(find_wrong_outcome(keys, TestingKnobs::default()), None, "{keys:?}");
        let faults = TestingKnobs { late_votes: true, ..TestingKnobs::default() };
        assert!(find_wrong_outcome(keys, faults).is_some(), "{keys:?}: the injected bug was not detected");
    }
}

/// Crashes a gateway whose commit has reached only the anchor's leaseholder. Returns the number of
/// keys that end up written.
fn writes_after_partial_commit(faults: TestingKnobs) -> usize {
    let cluster = Cluster::new(0, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, remote) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        cluster.network.set_link(id(gateway), id(remote), Link { lost_per_mille: 1_000, ..Link::default() });
        let db = cluster.db(gateway).expect("node is running");
        cluster.spawn(gateway, async move { drop(put_blindly(db, &KEYS[1..]).await) });
        cluster.sleep_ms(50).await;
        cluster.crash(gateway);
        cluster.sleep_ms(3_000).await;
        get_all_with_retry(&cluster.db(remote).expect("node is running")).await.iter().flatten().count()
    })
}

#[test]
fn a_staging_record_without_all_its_intents_commits_nothing() {
    assert_eq!(writes_after_partial_commit(TestingKnobs::default()), 0);
    let faults = TestingKnobs { presume_commit: true, ..TestingKnobs::default() };
    assert_eq!(writes_after_partial_commit(faults), 1, "the injected bug was not detected");
}

#[test]
fn commit_is_pushed_above_accesses_after_its_timestamp_was_chosen() {
    for (seed, (key, writes)) in (0..).zip(KEYS.into_iter().flat_map(|key| [(key, false), (key, true)])) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            let db = cluster.db(seed as usize % NODES).expect("node is running");
            let (other, between) = (cluster.db(1).expect("node is running"), Arc::new(AtomicU64::new(0)));
            let (other, shared) = (Arc::downgrade(&other), Arc::clone(&between));
            on_fault_point(&db, FaultPoint::TimestampChosen, move || {
                let (other, shared) = (other.upgrade().expect("node is running"), Arc::clone(&shared));
                async move {
                    if shared.load(Ordering::SeqCst) == 0 {
                        other.store().env().runtime.sleep(Duration::from_millis(5)).await;
                        let mut txn = other.begin(TxnOptions::default());
                        if writes {
                            txn.put(bytes(key), bytes("old")).await.expect("put");
                        } else {
                            assert_eq!(txn.get(key.as_bytes()).await.expect("readable"), None);
                        }
                        shared.store(txn.commit().await.expect("commit").0, Ordering::SeqCst);
                    }
                }
            });
            let mut txn = db.begin(TxnOptions::default());
            for key in KEYS {
                txn.put(bytes(key), bytes("new")).await.expect("put");
            }
            let committed = txn.commit().await.expect("falls back to negotiation");
            assert!(committed.0 > between.load(Ordering::SeqCst), "{key}, {writes}");
            assert_eq!(get_all_with_retry(&db).await, vec![Some(bytes("new")); KEYS.len()]);
        });
    }
}

#[test]
fn multi_shard_commit_is_ordered_before_a_later_writer_of_its_reads() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            let db = cluster.db(seed as usize % NODES).expect("node is running");
            let mut txn = db.begin(TxnOptions::default());
            for key in ["t", "m", "n"] {
                assert_eq!(txn.get(key.as_bytes()).await.expect("readable"), None);
            }
            put_blindly(Arc::clone(&db), &["n"]).await.expect("no conflict");
            for key in ["m", "t"] {
                txn.put(bytes(key), bytes("new")).await.expect("put");
            }
            txn.commit().await.expect("no read pushes the commit");
            assert_eq!(get_all_with_retry(&db).await, [None, Some(bytes("new")), Some(bytes("new"))]);
        });
    }
}

/// Returns true if a reader misses a write that was acknowledged before it began. The writer's
/// leaseholder has a clock that is ahead of the node where the reader starts.
fn misses_acknowledged_write(seed: u64, faults: TestingKnobs) -> bool {
    let cluster = Cluster::new(seed, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (reader, writer) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        cluster.set_clock_offset(writer, MAX_CLOCK_SKEW_MICROS);
        // Without this delay, the Raft entry itself would usually advance the reader's clock in
        // time.
        cluster.network.set_link(id(writer), id(reader), delayed(10));
        let (writes, reads) =
            (cluster.db(writer).expect("node is running"), cluster.db(reader).expect("node is running"));
        for number in 0..20 {
            let (writes, reads, value) =
                (Arc::clone(&writes), Arc::clone(&reads), bytes(&number.to_string()));
            let written = value.clone();
            let write = async move {
                let mut txn = writes.begin(TxnOptions::default());
                txn.put(bytes("t"), written).await.expect("put");
                txn.commit().await.expect("commit");
            };
            cluster.run_on(writer, write).await.expect("node is running");
            let read = async move { get_all(&reads, Isolation::Serializable).await };
            if cluster.run_on(reader, read).await.expect("node is running").expect("readable")[2]
                != Some(value)
            {
                return true;
            }
            cluster.sleep_ms(7).await;
        }
        false
    })
}

#[test]
fn snapshot_includes_writes_acknowledged_by_any_leaseholder() {
    for seed in 0..5 {
        assert!(!misses_acknowledged_write(seed, TestingKnobs::default()), "seed {seed}");
    }
    let faults = TestingKnobs { ignore_clock_skew: true, ..TestingKnobs::default() };
    assert!((0..5).any(|seed| misses_acknowledged_write(seed, faults)), "the injected bug was not detected");
}

#[test]
fn concurrent_global_snapshots_share_their_requests() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, other) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        let db = cluster.db(gateway).expect("node is running");
        put_all(&db, Isolation::Serializable, "new").await.expect("commit");
        get_all(&db, Isolation::RepeatableRead).await.expect("readable");
        cluster.network.set_link(id(gateway), id(other), delayed(5));
        let read = async || {
            let mut txn =
                db.begin(TxnOptions { isolation: Isolation::RepeatableRead, ..TxnOptions::default() });
            assert_eq!(txn.get(b"a").await.expect("readable"), Some(bytes("new")));
            txn.rollback().await;
        };
        let (before, start_ms) = (cluster.frames(gateway, other), cluster.now_ms());
        join_all((0..50).map(|_| read())).await;
        let (frames, elapsed) = (cluster.frames(gateway, other) - before, cluster.now_ms() - start_ms);
        assert!(frames <= 5 && elapsed < 10, "{frames} frames in {elapsed} ms");
        // The others do not depend on the one that would have sent their round.
        let mut reads = Vec::from_iter((0..5).map(|_| Box::pin(read())));
        assert!(reads.iter_mut().all(|read| read.now_or_never().is_none()));
        drop(reads.remove(2));
        let start_ms = cluster.now_ms();
        join_all(reads).await;
        assert!(cluster.now_ms() - start_ms < 10);
    });
}

#[test]
fn distributed_deadlock_aborts_the_younger_transaction() {
    for seed in 0..10 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            // The time limit must also hold with many shards to query and with network latency.
            if seed == 0 {
                for shard in 0..24 {
                    cluster.split_new_shard(&bytes(&format!("u{shard:02}")), shard % NODES).await;
                }
                for (from, to) in (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))) {
                    if from != to {
                        cluster.network.set_link(id(from), id(to), delayed(3));
                    }
                }
                cluster.sleep_ms(1_000).await;
            }
            let locks = async |session: u64, first: &str, second: &str| {
                let db = cluster.db((seed + session) as usize % NODES).expect("node is running");
                let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
                txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
                cluster.sleep_ms(10).await;
                let start_ms = cluster.now_ms();
                let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
                txn.rollback().await;
                (outcome, cluster.now_ms() - start_ms)
            };
            let ((older, _), (younger, elapsed)) =
                futures_util::join!(locks(1, "a", "t"), locks(2, "t", "a"));
            older.expect("the surviving transaction gets the lock");
            assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "seed {seed}: {younger:?}");
            assert!(elapsed <= 200, "seed {seed}: after {elapsed} ms");
        });
    }
}

/// The dead node stays registered until it is removed. No store reports it as unresponsive, because
/// none shares a range with it.
#[test]
fn replaced_dead_node_does_not_block_deadlock_detection() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let db = cluster.db(0).expect("node is running");
        db.set_peers((1..=NODES).map(id).collect());
        let locks = async |session: u64, first: &str, second: &str| {
            let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
            txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
            cluster.sleep_ms(10).await;
            let start_ms = cluster.now_ms();
            let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
            txn.rollback().await;
            (outcome, cluster.now_ms() - start_ms)
        };
        let ((older, _), (younger, elapsed)) = futures_util::join!(locks(1, "a", "t"), locks(2, "t", "a"));
        older.expect("the surviving transaction gets the lock");
        assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "{younger:?}");
        assert!(elapsed <= 200, "after {elapsed} ms");
    });
}

#[test]
fn deadlock_is_broken_quickly_after_a_long_wait() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            let locks = async |session: u64, [first, second]: [&str; 2], after_ms: u64| {
                let db = cluster.db((seed + session) as usize % NODES).expect("node is running");
                let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
                txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
                cluster.sleep_ms(after_ms).await;
                let start_ms = cluster.now_ms();
                let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
                txn.rollback().await;
                (outcome, cluster.now_ms() - start_ms)
            };
            let ((older, elapsed), (younger, _)) =
                futures_util::join!(locks(1, ["a", "t"], 1_000), locks(2, ["t", "a"], 10));
            assert!(elapsed <= 200, "seed {seed}: after {elapsed} ms");
            assert!(matches!(older, Err(TxnError::Deadlock { .. })), "seed {seed}: {older:?}");
            younger.expect("the surviving transaction gets the lock");
        });
    }
}

#[test]
fn deadlock_on_intents_without_locks_is_broken() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let writes = async |session: u64, first: &'static str, second: &'static str| {
            let mut txn = cluster
                .db(0)
                .expect("node is running")
                .begin(TxnOptions { session, ..TxnOptions::default() });
            txn.insert_new(vec![(bytes(first), bytes("new"))]).await.expect("free");
            cluster.sleep_ms(10).await;
            let outcome = txn.insert_new(vec![(bytes(second), bytes("new"))]).await;
            txn.rollback().await;
            outcome
        };
        let both = async { futures_util::join!(writes(1, "a", "t"), writes(2, "t", "a")) };
        let (older, younger) = tokio::select! {
            biased;
            outcomes = both => outcomes,
            () = cluster.sleep_ms(1_000) => panic!("the deadlock was not broken"),
        };
        assert!(older.is_ok() && matches!(younger, Err(TxnError::Deadlock { .. })), "{older:?}, {younger:?}");
    });
}

#[test]
fn snapshot_advanced_during_a_latest_read_does_not_move_back() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let (reader, writer) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        let mut txn = cluster.db(reader).expect("node is running").begin(TxnOptions::default());
        txn.get(b"a").await.expect("readable");
        let now = txn.latest_timestamp(None).await.expect("nothing has changed");
        put_blindly(cluster.db(writer).expect("node is running"), &["t"]).await.expect("no conflict");
        let left = txn.enter(View::Checked(now));
        let latest_value = txn.get(b"t").await.expect("readable");
        txn.leave(left);
        assert_eq!(txn.get(b"t").await.expect("readable"), latest_value);
    });
}

#[test]
fn duplicate_insert_keeps_an_earlier_lock_on_the_key() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let db = cluster.db(0).expect("node is running");
        put_blindly(Arc::clone(&db), &["t"]).await.expect("no conflict");
        let mut txn = db.begin(TxnOptions::default());
        txn.get_for_update(b"t").await.expect("free");
        txn.get(b"a").await.expect("readable");
        assert!(txn.get_to_insert(b"t").await.expect("held by this transaction").is_some());
        let mut other = db.begin(TxnOptions { lock_timeout: Some(Duration::ZERO), ..TxnOptions::default() });
        assert!(matches!(other.get_for_update(b"t").await, Err(TxnError::LockTimeout)));
    });
}

#[test]
fn duplicate_entry_stays_a_read_when_an_upsert_releases_it() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        // Only locks in remote shards are batched.
        let db = cluster.db(cluster.wait_for_leaseholder(b"a", 0).await).expect("node is running");
        put_blindly(Arc::clone(&db), &["t", "u"]).await.expect("no conflict");
        let mut deleter = db.begin(TxnOptions::default());
        deleter.get_for_update(b"u").await.expect("free");

        let (isolation, lock_timeout) = (Isolation::Serializable, Some(Duration::ZERO));
        let mut txn = db.begin(TxnOptions { isolation, lock_timeout, ..TxnOptions::default() });
        let (strength, kind) = (LockStrength::Exclusive, LockKind::RowWithValue);
        txn.expect_locks(["t", "v"].map(|key| ExpectedLock { key: bytes(key), strength, kind }).into());
        assert!(txn.get_to_insert(b"t").await.expect("free").is_some());
        // The entry is released before the wait for its row.
        let found = txn.get_entry_to_update(b"t", &|_: &[u8]| bytes("u"), strength).await;
        assert!(matches!(found, Err(TxnError::LockTimeout)));
        txn.finish_expected_locks().await.expect("nothing has changed");

        deleter.get_for_update(b"t").await.expect("released");
        deleter.delete(bytes("t")).await.expect("locked");
        deleter.commit().await.expect("no conflict");
        let outcome = async {
            assert!(txn.get_for_update(b"t").await?.is_none());
            txn.put(bytes("w"), bytes("value")).await?;
            txn.commit().await
        };
        assert!(matches!(outcome.await, Err(TxnError::Retry { .. })));
    });
}

/// As in a `DO` block, only a nested statement has had a snapshot.
#[test]
fn intents_commit_beside_a_lock_without_an_outer_snapshot() {
    for gateway in 0..NODES {
        let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            setup_shards(&cluster).await;
            let db = cluster.db(gateway).expect("node is running");
            let mut txn =
                db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
            let outer = txn.enter(View::Nested);
            txn.begin_statement().await.expect("begin");
            txn.get_for_update(b"t").await.expect("free");
            txn.insert_new(vec![(bytes("a"), vec![0; 2_000].into())]).await.expect("absent");
            txn.leave(outer);
            tokio::select! {
                biased;
                outcome = txn.commit() => assert!(outcome.is_ok(), "{outcome:?}"),
                () = cluster.sleep_ms(1_000) => panic!("the commit at gateway {gateway} does not end"),
            }
        });
    }
}

#[test]
fn blocks_over_in_doubt_intents_are_resolved_after_them() {
    let cluster = Cluster::new(1, DbConfig { resolve_lag_micros: 1_000_000, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (anchor, below, next) = (
            cluster.wait_for_leaseholder(b"a", 0).await,
            cluster.wait_for_leaseholder(b"m", 0).await,
            cluster.wait_for_leaseholder(b"t", 0).await,
        );
        let keys: Vec<Bytes> = (0..4).map(|number| bytes(&format!("m/rows/of/one/table/{number}"))).collect();
        let db = cluster.db(below).expect("node is running");
        let mut first = db.begin(TxnOptions::default());
        let rows = std::iter::once(bytes("a")).chain(keys.clone()).map(|key| (key, bytes("first")));
        first.insert_new(rows.collect()).await.expect("free");
        first.commit().await.expect("no conflict");
        cluster.sleep_ms(10).await;
        let mut second = db.begin(TxnOptions::default());
        second
            .update_unchanged(keys.iter().map(|key| (key.clone(), Some(bytes("second")))).collect())
            .await
            .expect("the rows are unchanged");
        second.commit().await.expect("no conflict");
        cluster.network.set_link(id(next), id(anchor), delayed(100));
        // Retry, because the follower outside the commit's quorum lags briefly.
        while !cluster.transfer_lease_of(b"m", next).await {
            cluster.sleep_ms(1).await;
        }
        cluster.sleep_ms(4_000).await;
        let mut txn = db.begin(TxnOptions::default());
        for key in &keys {
            assert_eq!(txn.get(key).await.expect("readable"), Some(bytes("second")));
        }
    });
}

#[test]
fn keys_can_be_read_within_a_second_of_their_coordinators_death() {
    for (seed, step) in
        (0..8).zip([FaultPoint::TimestampChosen, FaultPoint::VotesCollected].into_iter().cycle())
    {
        let cluster = Cluster::new(seed, DbConfig { propose_commit_ts: seed < 4, ..DbConfig::default() });
        cluster.run(async {
            setup_shards(&cluster).await;
            cluster.sleep_ms(seed * 60).await;
            let (gateway, reader) =
                (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"m", 0).await);
            let (db, reached) = (cluster.db(gateway).expect("node is running"), Arc::new(Notify::new()));
            let shared = Arc::clone(&reached);
            on_fault_point(&db, step, move || {
                shared.notify_one();
                std::future::pending()
            });
            cluster.spawn(gateway, async move { drop(put_blindly(db, &KEYS).await) });
            reached.notified().await;
            cluster.crash(gateway);
            let died = cluster.now_ms();
            let found = get_all_with_retry(&cluster.db(reader).expect("node is running")).await;
            let has_committed = step == FaultPoint::VotesCollected;
            assert!(found.iter().all(|value| value.is_some() == has_committed), "seed {seed}: {found:?}");
            assert!(cluster.now_ms() - died < 1_000, "seed {seed}: after {} ms", cluster.now_ms() - died);
        });
    }
}

#[test]
fn session_does_not_deadlock_with_its_own_finishing_commit() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, remote) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        // Requests are reordered, and some are delayed long enough to trigger a distributed
        // deadlock check.
        let uneven = Link { delay_nanos: (30_000, 3_000_000), lost_per_mille: 100, ..Link::default() };
        cluster.network.set_link(id(gateway), id(remote), uneven);
        let db = cluster.db(gateway).expect("node is running");
        let client = async |session: u64| {
            for round in 0..40 {
                let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
                for key in ["m", "t"] {
                    let locked = txn.get_for_update(key.as_bytes()).await;
                    locked.unwrap_or_else(|error| panic!("session {session}, turn {round}: {error:?}"));
                    txn.put(bytes(key), bytes("new")).await.expect("put");
                }
                txn.commit().await.expect("all lock in one order");
            }
        };
        client(1).await;
        futures_util::join!(client(1), client(2));
    });
}

/// Pauses a gateway's next multi-shard commit after a given phase.
#[derive(Default)]
struct CommitPause {
    reached: Notify,
    resume: Notify,
}

/// Makes every task of a node that reaches `point` wait for `action`.
pub fn on_fault_point<F: Future<Output = ()> + Send + 'static>(
    db: &Db,
    point: FaultPoint,
    action: impl Fn() -> F + Send + Sync + 'static,
) {
    db.store().set_fault_hook(Box::new(
        move |reached, _| if reached == point { Some(Box::pin(action())) } else { None },
    ));
}

fn pause_commit(db: &Db, step: FaultPoint) -> Arc<CommitPause> {
    let (hold, is_first) = (Arc::new(CommitPause::default()), AtomicBool::new(true));
    let pause = Arc::clone(&hold);
    on_fault_point(db, step, move || {
        let pause = is_first.swap(false, Ordering::SeqCst).then(|| Arc::clone(&pause));
        async move {
            if let Some(pause) = pause {
                pause.reached.notify_one();
                pause.resume.notified().await;
            }
        }
    });
    hold
}

pub async fn within_a_second<T>(cluster: &Cluster, future: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        output = future => output,
        () = cluster.sleep_ms(1_000) => panic!("seed {}: timed out", cluster.outside.seed),
    }
}

/// When its proposed timestamp is rejected, the transaction must still be able to learn that it has
/// not committed.
#[test]
fn transaction_older_than_marker_retention_commits_despite_a_reader() {
    let cluster = Cluster::new(1, DbConfig { marker_lag_micros: 1_000_000, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let db = cluster.db(0).expect("node is running");
        let mut txn = db.begin(TxnOptions::default());
        for key in KEYS {
            txn.get_for_update(key.as_bytes()).await.expect("free");
            txn.put(bytes(key), bytes("new")).await.expect("put");
        }
        put_blindly(Arc::clone(&db), &["b"]).await.expect("no conflict");
        cluster.sleep_ms(3_000).await;
        db.collect_all_garbage(&CancelToken::default()).await.expect("collected");
        let pause = pause_commit(&db, FaultPoint::TimestampChosen);
        let reader = async {
            pause.reached.notified().await;
            let mut reader = db.begin(TxnOptions::default());
            // The reader waits for the latches that the commit now holds.
            let resume = async {
                cluster.sleep_ms(10).await;
                pause.resume.notify_one();
            };
            futures_util::join!(reader.get(b"m"), resume).0.expect("readable");
        };
        futures_util::join!(txn.commit(), reader).0.expect("nothing has changed");
    });
}

/// The other transaction's latch makes the anchor reject the proposal. That transaction waits for
/// an intent that the rejected attempt wrote on another shard.
#[test]
fn rejected_proposal_does_not_deadlock_on_its_anchor_latch() {
    // A commit to the subscribed span negotiates, so it holds its latches when it pauses.
    let subscribed_span = Some((bytes("b"), bytes("c")));
    let cluster = Cluster::new(1, DbConfig { subscribed_span, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let [tries, reads] = [0, 1].map(|node| cluster.db(node).expect("node is running"));
        let (tried, other) = (
            pause_commit(&tries, FaultPoint::TimestampChosen),
            pause_commit(&reads, FaultPoint::TimestampChosen),
        );
        let mut txn = reads.begin(TxnOptions::default());
        for key in [b"a", b"t"] {
            txn.get(key).await.expect("readable");
        }
        for key in ["a", "b"] {
            txn.put(bytes(key), bytes("other")).await.expect("put");
        }
        cluster.sleep_ms(10).await;
        let commits = async {
            tried.reached.notified().await;
            // This read pushes `txn` above the first attempt, so `txn` needs to know that
            // commit's outcome.
            cluster.sleep_ms(10).await;
            reads.begin(TxnOptions::default()).get(b"a").await.expect("readable");
            txn.commit().await
        };
        let meet = async {
            other.reached.notified().await;
            tried.resume.notify_one();
            cluster.sleep_ms(10).await;
            other.resume.notify_one();
        };
        let all = async { futures_util::join!(put_blindly(Arc::clone(&tries), &["a", "t"]), commits, meet) };
        let (blind, reading, ()) = within_a_second(&cluster, all).await;
        blind.expect("falls back to negotiation");
        reading.expect("the first attempt had no effect");
        assert_eq!(get_all_with_retry(&tries).await, [Some(bytes("new")), None, Some(bytes("new"))]);
    });
}

/// A delayed duplicate of the first request creates new state on the leaseholder, without the
/// transaction's intents. Later requests must not continue in that state.
#[test]
fn transaction_with_lost_state_cannot_commit_after_a_savepoint_rollback() {
    let cluster =
        Cluster::new(1, super::without_handovers(DbConfig { max_buffer_bytes: 1, ..DbConfig::default() }));
    cluster.run(async {
        let first = cluster.start_all().await;
        let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
        let mut txn = cluster.db(gateway).expect("node is running").begin(TxnOptions::default());
        txn.read_ts().await.expect("snapshot acquired");
        cluster.network.set_link(id(gateway), id(first), delayed(1_500));
        let heal_for_resend = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.get_for_update(b"a"), heal_for_resend).0.expect("free");
        txn.put(bytes("a"), bytes("new")).await.expect("buffered");
        txn.put(bytes("m"), bytes("new")).await.expect("first intent is written");
        // The intermediate leaseholder learns of the transaction too late.
        cluster.network.set_link(id(gateway), id(other), delayed(200));
        for to in [other, first] {
            while cluster.wait_for_leaseholder(b"a", 1_000).await != to {
                cluster.transfer_lease_of(b"a", to).await;
                cluster.sleep_ms(5).await;
            }
        }
        cluster.network.heal();
        let savepoint = txn.writes.savepoint();
        assert!(is_retryable(&txn.put(bytes("t"), bytes("new")).await));
        assert!(is_retryable(&txn.rollback_to(savepoint).await));
        cluster.sleep_ms(2_000).await;
        let outcome = txn.commit().await;
        assert!(is_retryable(&outcome), "{outcome:?}");
    });
}

/// Nothing would push these intents to the commit timestamp, so the anchor could end up waiting for
/// a transaction that waits for them.
#[test]
fn intents_found_by_a_new_leaseholder_make_the_anchor_abort() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, next) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"m", 0).await);
        let db = cluster.db(gateway).expect("node is running");
        let pause = pause_commit(&db, FaultPoint::TimestampChosen);
        let moves = async {
            pause.reached.notified().await;
            while cluster.wait_for_leaseholder(b"t", 1_000).await != next {
                cluster.transfer_lease_of(b"t", next).await;
                cluster.sleep_ms(5).await;
            }
            let found = within_a_second(&cluster, get_all_with_retry(&db)).await;
            pause.resume.notify_one();
            found
        };
        let (outcome, found) = futures_util::join!(put_blindly(Arc::clone(&db), &["a", "t"]), moves);
        assert!(is_retryable(&outcome), "{outcome:?}");
        assert_eq!((found, get_all_with_retry(&db).await), (vec![None; 3], vec![None; 3]));
    });
}

/// The duplicate would write its intents again, with a pending record in place of the committed one
/// that the other shard has not seen yet.
#[test]
fn late_duplicate_of_the_first_request_does_not_undo_a_commit() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, anchor, other) = (
            cluster.wait_for_leaseholder(b"a", 0).await,
            cluster.wait_for_leaseholder(b"m", 0).await,
            cluster.wait_for_leaseholder(b"t", 0).await,
        );
        let db = cluster.db(gateway).expect("node is running");
        // While this transaction is open, the gateway does not report later ones as ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"n").await.expect("free");
        let mut txn = db.begin(TxnOptions::default());
        txn.put(bytes("m"), bytes("new")).await.expect("buffered");
        txn.read_ts().await.expect("snapshot acquired");
        cluster.network.set_link(id(gateway), id(anchor), delayed(1_500));
        let heal_for_resend = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.put(bytes("t"), bytes("new")), heal_for_resend)
            .0
            .expect("first intent is written");
        // The other shard does not act on the outcome, so its next leaseholder needs the record.
        on_fault_point(
            &cluster.db(other).expect("node is running"),
            FaultPoint::OutcomeLearned,
            std::future::pending,
        );
        txn.commit().await.expect("no conflict");
        drop(txn);
        // Start a new lease on the same node.
        cluster.split_new_shard(&bytes("p"), anchor).await;
        cluster.sleep_ms(2_000).await;
        older.rollback().await;
        cluster.sleep_ms(1_000).await;
        cluster.crash(other);
        assert_eq!(get_all_with_retry(&db).await, [None, Some(bytes("new")), Some(bytes("new"))]);
    });
}

/// The duplicate would rewrite intents that are already resolved, and the anchor would tell the
/// next leaseholder that they are committed.
#[test]
fn late_duplicate_of_the_first_request_is_not_committed_again() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, anchor, other) = (
            cluster.wait_for_leaseholder(b"a", 0).await,
            cluster.wait_for_leaseholder(b"m", 0).await,
            cluster.wait_for_leaseholder(b"t", 0).await,
        );
        let db = cluster.db(gateway).expect("node is running");
        // While this transaction is open, the gateway does not report later ones as ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"u").await.expect("free");
        let mut txn = db.begin(TxnOptions::default());
        txn.put(bytes("m"), bytes("new")).await.expect("buffered");
        txn.put(bytes("t"), bytes("new")).await.expect("first intent is written");
        txn.get(b"v").await.expect("its snapshot can be read there");
        cluster.network.set_link(id(gateway), id(other), delayed(1_500));
        let heal_for_resend = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.put(bytes("w"), bytes("new")), heal_for_resend)
            .0
            .expect("second intent is written");
        // Cut the link so that the record is not cleaned up.
        for (from, to) in [(anchor, other), (other, anchor)] {
            cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
        }
        txn.commit().await.expect("the gateway reaches both");
        drop(txn);
        // Start a new lease on the same node.
        cluster.split_new_shard(&bytes("x"), other).await;
        cluster.sleep_ms(2_000).await;
        cluster.crash(other);
        cluster.sleep_ms(2_000).await;
        older.rollback().await;
        assert_eq!(get_all_with_retry(&db).await, [None, Some(bytes("new")), Some(bytes("new"))]);
    });
}

/// The response to a first request is lost. Its intents must neither make the repeated request
/// fail, nor be removed together with later intents in the same span.
#[test]
fn cleanup_of_a_lost_first_request_spares_later_intents() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, anchor, other) = (
            cluster.wait_for_leaseholder(b"a", 0).await,
            cluster.wait_for_leaseholder(b"m", 0).await,
            cluster.wait_for_leaseholder(b"t", 0).await,
        );
        let db = cluster.db(gateway).expect("node is running");
        // Keys this short get individual intents instead of a block.
        let row = |key: &str| (bytes(key), bytes("new"));
        let mut txn = db.begin(TxnOptions::default());
        let cancel = txn.options.cancel.clone();
        txn.insert_new(vec![row("m")]).await.expect("free");
        txn.get(b"t").await.expect("its snapshot can be read there");
        let savepoint = txn.writes.savepoint();
        {
            cluster.network.set_link(id(other), id(gateway), delayed(20));
            let mut first = txn.insert_new(vec![row("u"), row("w")]);
            tokio::select! {
                biased;
                outcome = &mut first => panic!("the response should be delayed: {outcome:?}"),
                () = cluster.sleep_ms(10) => {}
            }
            cluster.network.heal();
            cluster.sleep_ms(50).await;
            for (from, to) in [(anchor, gateway), (gateway, anchor)] {
                cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
            }
            while !cluster.transfer_lease_of(b"t", gateway).await {
                cluster.sleep_ms(1).await;
            }
            cluster.sleep_ms(200).await;
            assert_eq!(cluster.wait_for_leaseholder(b"t", 500).await, gateway);
            // The lease change has invalidated the response, so the request is resent.
            let is_canceled = async {
                cluster.sleep_ms(50).await;
                cancel.cancel();
            };
            let (outcome, ()) = futures_util::join!(first, is_canceled);
            outcome.expect("it continues the intents that were handed over");
        }
        cancel.reset();
        txn.rollback_to(savepoint).await.expect("nothing was locked");
        txn.insert_new(vec![row("v")]).await.expect("free");
        cluster.network.heal();
        cluster.sleep_ms(1_500).await;
        txn.commit().await.expect("no conflict");
        cluster.sleep_ms(1_000).await;
        let mut reader = db.begin(TxnOptions::default());
        for (key, is_there) in [("m", true), ("u", false), ("v", true), ("w", false)] {
            assert_eq!(reader.get(key.as_bytes()).await.expect("readable").is_some(), is_there, "{key}");
        }
    });
}

/// The state that the duplicate creates would not be cleaned up until all older transactions of its
/// gateway end, and those may be waiting for its locks.
#[test]
fn late_duplicate_of_the_first_request_takes_no_lock() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, other) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        let db = cluster.db(gateway).expect("node is running");
        // While this transaction is open, the gateway does not report later ones as ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"u").await.expect("free");
        let mut txn = db.begin(TxnOptions::default());
        txn.get(b"v").await.expect("its snapshot can be read there");
        cluster.network.set_link(id(gateway), id(other), delayed(1_500));
        let heal_for_resend = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.get_for_update(b"t"), heal_for_resend).0.expect("free");
        txn.put(bytes("t"), bytes("new")).await.expect("buffered");
        txn.commit().await.expect("no conflict");
        drop(txn);
        // Start a new lease on the same node.
        cluster.split_new_shard(&bytes("x"), other).await;
        cluster.sleep_ms(2_000).await;
        let lock_timeout = Some(Duration::from_secs(5));
        let mut later = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
        assert_eq!(later.get_for_update(b"t").await.expect("free"), Some(bytes("new")));
        later.rollback().await;
        older.rollback().await;
    });
}

/// Otherwise a snapshot between the two commits would contain the referencing row without the
/// referenced key.
#[test]
fn commit_is_above_a_referenced_key_on_a_shard_it_does_not_write() {
    for gateway in 0..NODES {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            cluster.sleep_ms(100).await;
            let db = cluster.db(gateway).expect("node is running");
            let mut child = db.begin(TxnOptions::default());
            child.get_for_update(b"a").await.expect("it is free");
            let mut parent = db.begin(TxnOptions::default());
            parent.put(bytes("m"), bytes("1")).await.expect("writable");
            let parent_ts = parent.commit().await.expect("no conflict");
            assert_eq!(child.check_references(&[bytes("m")], Vec::new()).await.expect("readable"), [true]);
            child.put(bytes("a"), bytes("m")).await.expect("writable");
            assert!(child.commit().await.expect("no conflict") > parent_ts, "gateway {gateway}");
        });
    }
}

/// Returns a transaction that has locked and written the keys outside the first shard.
async fn about_to_commit(db: &Arc<Db>) -> Txn {
    let mut txn = db.begin(TxnOptions::default());
    for key in ["m", "t"] {
        txn.get_for_update(key.as_bytes()).await.expect("free");
        txn.put(bytes(key), bytes("new")).await.expect("put");
    }
    txn
}

/// Returns true if the last key can be locked with SKIP LOCKED (if `skip_locked` is set) or NOWAIT.
async fn can_lock_without_waiting(db: &Arc<Db>, skip_locked: bool) -> bool {
    let mut txn = db.begin(TxnOptions::default());
    if skip_locked {
        let keys = [bytes("t")];
        return txn
            .lock_skip_locked(&keys, LockStrength::Exclusive, 1, None)
            .await
            .expect("request succeeds")
            == [0];
    }
    txn.try_lock(b"t", LockStrength::Exclusive).await.expect("request succeeds")
}

#[test]
fn nowait_and_skip_locked_get_the_lock_of_an_acknowledged_commit() {
    // With the second configuration, each write flushes the previous one as an intent.
    for config in [DbConfig::default(), DbConfig { max_buffer_bytes: 1, ..DbConfig::default() }] {
        let (is_large, cluster) = (config.max_buffer_bytes == 1, Cluster::new(1, config));
        cluster.run(async {
            setup_shards(&cluster).await;
            let (gateway, remote) =
                (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
            let [db, worker] = [gateway, remote].map(|node| cluster.db(node).expect("node is running"));
            for skip_locked in [true, false] {
                about_to_commit(&db).await.commit().await.expect("no conflict");
                // Delay the request that ends the transaction, which has not been sent yet.
                cluster.network.set_link(id(gateway), id(remote), delayed(100));
                let found = within_a_second(&cluster, can_lock_without_waiting(&worker, skip_locked)).await;
                assert!(found, "large: {is_large}, skips: {skip_locked}");
                cluster.network.heal();
                cluster.sleep_ms(500).await;
            }
        });
    }
}

#[test]
fn skip_locked_gets_the_lock_of_a_commit_whose_gateway_died_after_the_ack() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, remote) =
            (cluster.wait_for_leaseholder(b"a", 0).await, cluster.wait_for_leaseholder(b"t", 0).await);
        let db = cluster.db(gateway).expect("node is running");
        about_to_commit(&db).await.commit().await.expect("no conflict");
        drop(db);
        cluster.crash(gateway);
        let died = cluster.now_ms();
        assert!(can_lock_without_waiting(&cluster.db(remote).expect("node is running"), true).await);
        assert!(cluster.now_ms() - died < 1_500, "after {} ms", cluster.now_ms() - died);
    });
}

/// The failed transaction keeps its locks for a restart.
#[test]
fn nowait_does_not_wait_beyond_a_failed_commit() {
    let cluster = Cluster::new(1, DbConfig { propose_commit_ts: false, ..DbConfig::default() });
    cluster.run(async {
        setup_shards(&cluster).await;
        let (gateway, slow, remote) = (
            cluster.wait_for_leaseholder(b"a", 0).await,
            cluster.wait_for_leaseholder(b"m", 0).await,
            cluster.wait_for_leaseholder(b"t", 0).await,
        );
        let [db, worker] = [gateway, remote].map(|node| cluster.db(node).expect("node is running"));
        let mut txn = about_to_commit(&db).await;
        txn.get(b"n").await.expect("readable");
        put_blindly(Arc::clone(&db), &["n"]).await.expect("no conflict");
        // This read keeps `txn` from being serialized before that write.
        db.begin(TxnOptions::default()).get(b"t").await.expect("readable");
        let pause = pause_commit(&db, FaultPoint::TimestampChosen);
        let tries = async {
            pause.reached.notified().await;
            cluster.network.set_link(id(slow), id(gateway), delayed(100));
            pause.resume.notify_one();
            cluster.sleep_ms(20).await;
            can_lock_without_waiting(&worker, false).await
        };
        let both = async { futures_util::join!(txn.try_commit(false), tries) };
        let (outcome, found) = within_a_second(&cluster, both).await;
        let outcome = outcome.map(drop);
        assert!(is_retryable(&outcome) && !found, "{outcome:?}, {found}");
    });
}

/// The anchor's response is lost together with its lease, so the gateway abandons the commit on all
/// shards before it learns that it has committed.
#[test]
fn commit_confirmed_by_recovery_leaves_no_locks_after_the_ack() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        setup_shards(&cluster).await;
        cluster.sleep_ms(500).await;
        let (gateway, anchor, remote) = (
            cluster.wait_for_leaseholder(b"a", 0).await,
            cluster.wait_for_leaseholder(b"m", 0).await,
            cluster.wait_for_leaseholder(b"t", 0).await,
        );
        let [db, worker] = [gateway, remote].map(|node| cluster.db(node).expect("node is running"));
        let mut txn = about_to_commit(&db).await;
        cluster.network.set_link(id(anchor), id(gateway), Link { cut: true, ..Link::default() });
        let moves = async {
            cluster.sleep_ms(50).await;
            while cluster.wait_for_leaseholder(b"m", 1_000).await != remote {
                cluster.transfer_lease_of(b"m", remote).await;
                cluster.sleep_ms(5).await;
            }
        };
        futures_util::join!(txn.commit(), moves).0.expect("all its intents are there");
        cluster.network.set_link(id(gateway), id(remote), delayed(100));
        assert!(can_lock_without_waiting(&worker, true).await);
    });
}

/// A store checks reads against the highest GC threshold of all its ranges, and so does a new
/// leaseholder on that store.
#[test]
fn snapshot_survives_vacuum_of_a_shard_it_has_not_read() {
    for (gateway, moves) in (0..NODES).flat_map(|node| [(node, false), (node, true)]) {
        let cluster = Cluster::new(gateway as u64, DbConfig::default());
        cluster.run(async {
            setup_shards(&cluster).await;
            let db = cluster.db(gateway).expect("node is running");
            let vacuum = async || {
                super::put_with_retry(&db, "m", "1").await.expect("put");
                db.collect_garbage(&[(bytes("m"), bytes("n"))], &CancelToken::default()).await.expect("done");
                cluster.sleep_ms(100).await;
            };
            // Wait out the start of the lease, during which nothing is collected.
            cluster.sleep_ms(4_000).await;
            for key in ["a", "m"] {
                super::put_with_retry(&db, key, "1").await.expect("put");
            }
            let mut reader = db.begin(TxnOptions::default());
            assert_eq!(reader.get(b"b").await.expect("get"), None);
            let began = db.now().await.expect("now");
            super::put_with_retry(&db, "a", "2").await.expect("put");
            for pause_ms in [900, 100, 3_000] {
                cluster.sleep_ms(pause_ms).await;
                vacuum().await;
            }
            if moves {
                reader.make_resumable().await;
                let next = (cluster.wait_for_leaseholder(b"a", 1_000).await + 1) % NODES;
                assert!(cluster.transfer_lease_of(b"a", next).await);
                cluster.sleep_ms(100).await;
            }
            assert_eq!(reader.get(b"a").await.expect("get"), Some(bytes("1")), "at node {gateway}");
            reader.commit().await.expect("it has only read");
            cluster.sleep_ms(5_000).await;
            vacuum().await;
            assert!(db.store().thresholds().gc > began, "nothing holds it back any more");
        });
    }
}

/// A gateway that is waiting for a response from one leaseholder counts as alive for all
/// leaseholders on that node.
#[test]
fn lost_snapshot_release_is_reported_again() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.start_all().await;
        cluster.split_new_shard(&bytes("m"), leader).await;
        let [leaseholder, db] =
            [0, 1].map(|offset| cluster.db((leader + offset) % NODES).expect("node is running"));
        put_all(&leaseholder, Isolation::ReadCommitted, "1").await.expect("commit");
        let mut reader = db.begin(TxnOptions::default());
        reader.get(b"m").await.expect("get");
        let read = db.now().await.expect("now");
        put_all(&leaseholder, Isolation::ReadCommitted, "2").await.expect("commit");
        cluster.sleep_ms(1_000).await;
        cluster.isolate((leader + 1) % NODES);
        drop(reader);
        cluster.sleep_ms(30_000).await;
        cluster.network.heal();
        cluster.sleep_ms(15_000).await;
        leaseholder
            .collect_garbage(&[(bytes("m"), bytes("n"))], &CancelToken::default())
            .await
            .expect("collect");
        assert!(
            leaseholder.gc_threshold() > read,
            "the release must not rely on the 60 s timeout, which any frame resets"
        );
    });
}
