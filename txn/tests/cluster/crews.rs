//! Transactions over crews that different nodes lead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::sim::Link;
use cairn_txn::{
    CancelToken, Db, DbConfig, Faults, Isolation, LockStrength, Progress, Txn, TxnError, TxnOptions,
};
use tokio::sync::Notify;

use super::bytes;
use super::cluster::{Cluster, MOST_OFF_MICROS, NODES, delayed, id, is_retried};

/// A key of each crew.
const KEYS: [&str; 3] = ["a", "m", "t"];

/// Has each node lead one of them.
async fn lead_apart(cluster: &Cluster) {
    let first = cluster.up().await;
    for (number, key) in KEYS.iter().enumerate().skip(1) {
        cluster.split_apart(&bytes(key), (first + number) % NODES).await;
    }
    for (number, key) in KEYS.iter().enumerate() {
        assert_eq!(cluster.server_of(key.as_bytes(), 1_000).await, (first + number) % NODES);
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

/// The same until nobody is in its way.
async fn get_all_again(db: &Arc<Db>) -> Vec<Option<Bytes>> {
    loop {
        let outcome = get_all(db, Isolation::Serializable).await;
        if !is_retried(&outcome) {
            return outcome.expect("readable");
        }
    }
}

#[test]
fn a_commit_at_three_leaseholders_is_seen_by_every_gateway() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            for (turn, isolation) in
                [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable]
                    .into_iter()
                    .enumerate()
            {
                for writer in 0..NODES {
                    let (db, value) = (cluster.db(writer).expect("it runs"), format!("{turn} {writer}"));
                    let written = value.clone();
                    let done =
                        cluster.on(writer, async move { put_all(&db, isolation, &written).await }).await;
                    done.expect("it runs").expect("nobody is in its way");
                    for reader in 0..NODES {
                        let db = cluster.db(reader).expect("it runs");
                        let found = cluster.on(reader, async move { get_all(&db, isolation).await }).await;
                        let expected = vec![Some(bytes(&value)); KEYS.len()];
                        assert_eq!(
                            found.expect("it runs").expect("readable"),
                            expected,
                            "seed {seed}: {reader}"
                        );
                    }
                }
            }
        });
    }
}

/// A node dies somewhere while another one, or itself, writes to all crews. What was written last, and what was acknowledged.
fn killed(seed: u64) {
    let mut config = DbConfig::default();
    if seed % 2 == 1 {
        // Each write goes out as an intent when the next one comes.
        config.max_buffer_bytes = 8;
    }
    let cluster = Cluster::new(seed, config);
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, dies) = (seed as usize % NODES, seed as usize / NODES % NODES);
        let acknowledged = Arc::new(AtomicU64::new(0));
        let (db, told) = (cluster.db(gateway).expect("it runs"), Arc::clone(&acknowledged));
        cluster.spawn(gateway, async move {
            for number in 1..20_u64 {
                if put_all(&db, Isolation::Serializable, &number.to_string()).await.is_ok() {
                    told.store(number, Ordering::SeqCst);
                }
            }
        });
        cluster.machines[dies].env.crash_after_polls(seed / 9 * 7);
        cluster.sleep_ms(3_000).await;
        if cluster.db(dies).is_none() {
            cluster.start(dies).await;
        }
        cluster.sleep_ms(3_000).await;
        let db = cluster.db((dies + 1) % NODES).expect("it runs");
        let found = get_all_again(&db).await;
        assert!(found.iter().all(|value| *value == found[0]), "seed {seed}: {found:?}");
        let number = found[0]
            .as_ref()
            .map_or(0, |value| std::str::from_utf8(value).expect("text").parse().expect("one"));
        let acknowledged = acknowledged.load(Ordering::SeqCst);
        assert!(number >= acknowledged, "seed {seed}: {number} of {acknowledged}");
    });
}

#[test]
fn a_commit_over_crews_is_whole_whoever_dies() {
    for seed in 0..90 {
        killed(seed);
    }
}

/// Commits a value at some keys, and nothing else.
async fn put_blindly(db: Arc<Db>, keys: &[&'static str]) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys {
        txn.put(bytes(key), bytes("new")).await?;
    }
    txn.commit().await.map(|_| ())
}

/// Round trips between nodes that a commit of all three keys takes, at the node that leads the first.
fn round_trips(parallel_commit: bool, is_apart: bool) -> u64 {
    const ONE_WAY_MS: u64 = 20;
    let cluster = Cluster::new(1, DbConfig { parallel_commit, ..DbConfig::default() });
    cluster.run(async {
        if is_apart {
            lead_apart(&cluster).await;
        } else {
            let first = cluster.up().await;
            for key in &KEYS[1..] {
                let db = cluster.db(first).expect("it runs");
                cluster
                    .on(first, async move { db.split(&bytes(key)).await })
                    .await
                    .expect("it runs")
                    .expect("split");
            }
        }
        for (from, to) in
            (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))).filter(|(from, to)| from != to)
        {
            cluster.network.set_link(id(from), id(to), delayed(ONE_WAY_MS));
        }
        let gateway = cluster.server_of(b"a", 0).await;
        let mut took = Vec::new();
        for _ in 0..5 {
            cluster.sleep_ms(500).await;
            let (db, begun) = (cluster.db(gateway).expect("it runs"), cluster.now_ms());
            cluster
                .on(gateway, put_blindly(db, &KEYS))
                .await
                .expect("it runs")
                .expect("nobody is in its way");
            took.push(cluster.now_ms() - begun);
        }
        took.sort_unstable();
        took[2] / (2 * ONE_WAY_MS)
    })
}

#[test]
fn a_parallel_commit_saves_two_round_trips() {
    // The other leaseholders prepare and settle, and intents and record are replicated: one after the other, or both together.
    assert_eq!((round_trips(false, true), round_trips(true, true)), (4, 2));
}

#[test]
fn a_commit_over_ranges_of_one_crew_takes_one_round_trip() {
    assert_eq!(round_trips(true, false), 1);
}

/// Round trips that the `last` thing takes which a transaction does, at the node that leads the first key.
fn round_trips_of(isolation: Isolation, first: impl AsyncFn(&mut Txn), last: impl AsyncFn(&mut Txn)) -> u64 {
    const ONE_WAY_MS: u64 = 20;
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let gateway = cluster.server_of(b"a", 0).await;
        for other in (0..NODES).filter(|other| *other != gateway) {
            cluster.network.set_link(id(gateway), id(other), delayed(ONE_WAY_MS));
            cluster.network.set_link(id(other), id(gateway), delayed(ONE_WAY_MS));
        }
        let db = cluster.db(gateway).expect("it runs");
        let mut took = Vec::new();
        for _ in 0..5 {
            cluster.sleep_ms(500).await;
            let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
            first(&mut txn).await;
            let begun = cluster.now_ms();
            last(&mut txn).await;
            took.push(cluster.now_ms() - begun);
        }
        took.sort_unstable();
        took[2] / (2 * ONE_WAY_MS)
    })
}

#[test]
fn a_snapshot_moves_at_all_leaseholders_at_once() {
    let reads = async |txn: &mut Txn| {
        for key in &KEYS[1..] {
            txn.get(key.as_bytes()).await.expect("readable");
        }
    };
    let reads_on = async |txn: &mut Txn| {
        txn.get(b"a").await.expect("readable");
    };
    assert_eq!(round_trips_of(Isolation::Serializable, reads, reads_on), 1);
}

#[test]
fn who_has_written_nothing_ends_at_all_leaseholders_at_once() {
    let locks = async |txn: &mut Txn| {
        for key in &KEYS[1..] {
            txn.get_for_update(key.as_bytes()).await.expect("free");
        }
    };
    let commits = async |txn: &mut Txn| {
        txn.commit().await.expect("nobody is in its way");
    };
    assert_eq!(round_trips_of(Isolation::ReadCommitted, locks, commits), 1);
}

/// The gateway's words are slow to reach the leaseholder of one key, which gets the other one, too, some time into a commit. Whether what the
/// client is told is what has become of the keys.
fn is_told_the_truth([slow, moved]: [&[u8]; 2], moves_after_ms: u64, faults: Faults) -> bool {
    let cluster = Cluster::new(moves_after_ms, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, far) = (cluster.server_of(b"a", 0).await, cluster.server_of(slow, 0).await);
        cluster.network.set_link(id(gateway), id(far), delayed(200));
        let db = cluster.db(gateway).expect("it runs");
        let moves = async {
            cluster.sleep_ms(moves_after_ms).await;
            cluster.cede_key(moved, far).await;
        };
        let (outcome, ()) = futures_util::join!(cluster.on(gateway, put_blindly(db, &KEYS[1..])), moves);
        let outcome = outcome.expect("it runs");
        assert!(outcome.is_ok() || is_retried(&outcome), "after {moves_after_ms} ms: {outcome:?}");
        cluster.network.heal();
        let found = get_all_again(&cluster.db(gateway).expect("it runs")).await;
        found[1..].iter().all(|value| value.is_some() == outcome.is_ok())
    })
}

#[test]
fn a_staging_transaction_is_judged_as_its_client_was_told() {
    let is_lied_to = |keys, faults| (0..500).step_by(25).find(|ms| !is_told_the_truth(keys, *ms, faults));
    let (late_intent, late_record): ([&[u8]; 2], [&[u8]; 2]) = ([b"t", b"m"], [b"m", b"t"]);
    for keys in [late_intent, late_record] {
        assert_eq!(is_lied_to(keys, Faults::default()), None, "{keys:?}");
        let faults = Faults { late_intents: true, ..Faults::default() };
        assert!(is_lied_to(keys, faults).is_some(), "{keys:?}: what comes late was not noticed");
    }
}

/// What there is of a commit whose gateway has reached the anchor's leaseholder alone, and died.
fn left_by_half_a_commit(faults: Faults) -> usize {
    let cluster = Cluster::new(0, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, far) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
        cluster.network.set_link(id(gateway), id(far), Link { lost_per_mille: 1_000, ..Link::default() });
        let db = cluster.db(gateway).expect("it runs");
        cluster.spawn(gateway, async move { drop(put_blindly(db, &KEYS[1..]).await) });
        cluster.sleep_ms(50).await;
        cluster.crash(gateway);
        cluster.sleep_ms(3_000).await;
        get_all_again(&cluster.db(far).expect("it runs")).await.iter().flatten().count()
    })
}

#[test]
fn a_staging_record_without_all_its_intents_commits_nothing() {
    assert_eq!(left_by_half_a_commit(Faults::default()), 0);
    let faults = Faults { commit_unasked: true, ..Faults::default() };
    assert_eq!(left_by_half_a_commit(faults), 1, "a verdict without a look was not noticed");
}

#[test]
fn a_commit_lies_above_what_came_between_its_timestamp_and_its_try() {
    for (seed, (key, writes)) in (0..).zip(KEYS.into_iter().flat_map(|key| [(key, false), (key, true)])) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            let db = cluster.db(seed as usize % NODES).expect("it runs");
            let (other, between) = (cluster.db(1).expect("it runs"), Arc::new(AtomicU64::new(0)));
            let (other, told) = (Arc::downgrade(&other), Arc::clone(&between));
            db.on_progress(Box::new(move |_, _| {
                let (other, told) = (other.upgrade().expect("it runs"), Arc::clone(&told));
                Box::pin(async move {
                    if told.load(Ordering::SeqCst) == 0 {
                        other.store().env().runtime.sleep(Duration::from_millis(5)).await;
                        let mut txn = other.begin(TxnOptions::default());
                        if writes {
                            txn.put(bytes(key), bytes("old")).await.expect("put");
                        } else {
                            assert_eq!(txn.get(key.as_bytes()).await.expect("readable"), None);
                        }
                        told.store(txn.commit().await.expect("commit").0, Ordering::SeqCst);
                    }
                })
            }));
            let mut txn = db.begin(TxnOptions::default());
            for key in KEYS {
                txn.put(bytes(key), bytes("new")).await.expect("put");
            }
            let committed = txn.commit().await.expect("it takes two rounds then");
            assert!(committed.0 > between.load(Ordering::SeqCst), "{key}, {writes}");
            assert_eq!(get_all_again(&db).await, vec![Some(bytes("new")); KEYS.len()]);
        });
    }
}

#[test]
fn a_commit_over_crews_comes_before_who_has_changed_what_it_read() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            let db = cluster.db(seed as usize % NODES).expect("it runs");
            let mut txn = db.begin(TxnOptions::default());
            for key in ["t", "m", "n"] {
                assert_eq!(txn.get(key.as_bytes()).await.expect("readable"), None);
            }
            put_blindly(Arc::clone(&db), &["n"]).await.expect("nobody is in its way");
            for key in ["m", "t"] {
                txn.put(bytes(key), bytes("new")).await.expect("put");
            }
            txn.commit().await.expect("nobody has read its keys");
            assert_eq!(get_all_again(&db).await, [None, Some(bytes("new")), Some(bytes("new"))]);
        });
    }
}

/// Whether somebody misses what was acknowledged before he began, by a leaseholder whose clock is ahead of where he reads first.
fn misses_what_was_acknowledged(seed: u64, faults: Faults) -> bool {
    let cluster = Cluster::new(seed, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (reader, writer) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
        cluster.set_ahead(writer, MOST_OFF_MICROS);
        // Else the entry itself mostly brings that clock before the reader begins.
        cluster.network.set_link(id(writer), id(reader), delayed(10));
        let (writes, reads) = (cluster.db(writer).expect("it runs"), cluster.db(reader).expect("it runs"));
        for number in 0..20 {
            let (writes, reads, value) =
                (Arc::clone(&writes), Arc::clone(&reads), bytes(&number.to_string()));
            let written = value.clone();
            let write = async move {
                let mut txn = writes.begin(TxnOptions::default());
                txn.put(bytes("t"), written).await.expect("put");
                txn.commit().await.expect("commit");
            };
            cluster.on(writer, write).await.expect("it runs");
            let read = async move { get_all(&reads, Isolation::Serializable).await };
            if cluster.on(reader, read).await.expect("it runs").expect("readable")[2] != Some(value) {
                return true;
            }
            cluster.sleep_ms(7).await;
        }
        false
    })
}

#[test]
fn a_snapshot_has_what_any_leaseholder_acknowledged_before() {
    for seed in 0..5 {
        assert!(!misses_what_was_acknowledged(seed, Faults::default()), "seed {seed}");
    }
    let faults = Faults { one_clock: true, ..Faults::default() };
    assert!((0..5).any(|seed| misses_what_was_acknowledged(seed, faults)), "a planted bug was not noticed");
}

#[test]
fn of_two_that_wait_for_one_another_at_two_leaseholders_the_younger_fails() {
    for seed in 0..10 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            // However many others there are to ask, and not next door.
            if seed == 0 {
                for crew in 0..24 {
                    cluster.split_apart(&bytes(&format!("u{crew:02}")), crew % NODES).await;
                }
                for (from, to) in (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))) {
                    if from != to {
                        cluster.network.set_link(id(from), id(to), delayed(3));
                    }
                }
                cluster.sleep_ms(1_000).await;
            }
            let locks = async |session: u64, first: &str, second: &str| {
                let db = cluster.db((seed + session) as usize % NODES).expect("it runs");
                let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
                txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
                cluster.sleep_ms(10).await;
                let begun = cluster.now_ms();
                let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
                txn.rollback().await;
                (outcome, cluster.now_ms() - begun)
            };
            let ((older, _), (younger, took)) = futures_util::join!(locks(1, "a", "t"), locks(2, "t", "a"));
            older.expect("it waits for the other one");
            assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "seed {seed}: {younger:?}");
            assert!(took <= 200, "seed {seed}: after {took} ms");
        });
    }
}

/// It is in the registry until somebody removes it, and silent to nobody, as nobody shares a range with it.
#[test]
fn a_dead_node_that_was_replaced_keeps_no_circle_from_being_broken() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let db = cluster.db(0).expect("it runs");
        db.set_contacts((1..=NODES).map(id).collect());
        let locks = async |session: u64, first: &str, second: &str| {
            let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
            txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
            cluster.sleep_ms(10).await;
            let begun = cluster.now_ms();
            let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
            txn.rollback().await;
            (outcome, cluster.now_ms() - begun)
        };
        let ((older, _), (younger, took)) = futures_util::join!(locks(1, "a", "t"), locks(2, "t", "a"));
        older.expect("it waits for the other one");
        assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "{younger:?}");
        assert!(took <= 200, "after {took} ms");
    });
}

#[test]
fn a_circle_is_broken_soon_however_long_the_younger_has_waited() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            let locks = async |session: u64, [first, second]: [&str; 2], after_ms: u64| {
                let db = cluster.db((seed + session) as usize % NODES).expect("it runs");
                let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
                txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
                cluster.sleep_ms(after_ms).await;
                let begun = cluster.now_ms();
                let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
                txn.rollback().await;
                (outcome, cluster.now_ms() - begun)
            };
            let ((older, took), (younger, _)) =
                futures_util::join!(locks(1, ["a", "t"], 1_000), locks(2, ["t", "a"], 10));
            assert!(took <= 200, "seed {seed}: after {took} ms");
            assert!(matches!(older, Err(TxnError::Deadlock { .. })), "seed {seed}: {older:?}");
            younger.expect("it waits for the other one");
        });
    }
}

#[test]
fn a_circle_is_broken_of_those_who_lay_intents_without_locks() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let writes = async |session: u64, first: &'static str, second: &'static str| {
            let mut txn =
                cluster.db(0).expect("it runs").begin(TxnOptions { session, ..TxnOptions::default() });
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
            () = cluster.sleep_ms(1_000) => panic!("they wait for ever"),
        };
        assert!(older.is_ok() && matches!(younger, Err(TxnError::Deadlock { .. })), "{older:?}, {younger:?}");
    });
}

#[test]
fn a_snapshot_that_has_moved_in_a_look_stays_there() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let (reader, writer) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
        let mut txn = cluster.db(reader).expect("it runs").begin(TxnOptions::default());
        txn.get(b"a").await.expect("readable");
        let now = txn.newest().await.expect("nothing has changed");
        put_blindly(cluster.db(writer).expect("it runs"), &["t"]).await.expect("nobody is in its way");
        let left = txn.look_at(now, true);
        let looked = txn.get(b"t").await.expect("readable");
        txn.look_back(left);
        assert_eq!(txn.get(b"t").await.expect("readable"), looked);
    });
}

#[test]
fn an_insertion_that_finds_its_key_taken_keeps_an_earlier_lock_on_it() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let db = cluster.db(0).expect("it runs");
        put_blindly(Arc::clone(&db), &["t"]).await.expect("nobody is in its way");
        let mut txn = db.begin(TxnOptions::default());
        txn.get_for_update(b"t").await.expect("free");
        txn.get(b"a").await.expect("readable");
        assert!(txn.get_to_insert(b"t").await.expect("its own").is_some());
        let mut other = db.begin(TxnOptions { lock_timeout: Some(Duration::ZERO), ..TxnOptions::default() });
        assert!(matches!(other.get_for_update(b"t").await, Err(TxnError::LockTimeout)));
    });
}

#[test]
fn blocks_that_lie_on_intents_in_doubt_are_resolved_behind_them() {
    let cluster = Cluster::new(1, DbConfig { resolve_lag_micros: 1_000_000, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (anchor, below, next) = (
            cluster.server_of(b"a", 0).await,
            cluster.server_of(b"m", 0).await,
            cluster.server_of(b"t", 0).await,
        );
        let keys: Vec<Bytes> = (0..4).map(|number| bytes(&format!("m/rows/of/one/table/{number}"))).collect();
        let db = cluster.db(below).expect("it runs");
        let mut first = db.begin(TxnOptions::default());
        let rows = std::iter::once(bytes("a")).chain(keys.clone()).map(|key| (key, bytes("first")));
        first.insert_new(rows.collect()).await.expect("free");
        first.commit().await.expect("nobody is in its way");
        cluster.sleep_ms(10).await;
        let mut second = db.begin(TxnOptions::default());
        second
            .change_seen(keys.iter().map(|key| (key.clone(), Some(bytes("second")))).collect())
            .await
            .expect("as seen");
        second.commit().await.expect("nobody is in its way");
        cluster.network.set_link(id(next), id(anchor), delayed(100));
        // The follower that the commit has not waited for is a moment behind.
        while !cluster.cede_key(b"m", next).await {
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
    for (seed, step) in (0..8).zip([Progress::Prepared, Progress::Settled].into_iter().cycle()) {
        let cluster = Cluster::new(seed, DbConfig { parallel_commit: seed < 4, ..DbConfig::default() });
        cluster.run(async {
            lead_apart(&cluster).await;
            cluster.sleep_ms(seed * 60).await;
            let (gateway, reader) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"m", 0).await);
            let (db, has_come) = (cluster.db(gateway).expect("it runs"), Arc::new(Notify::new()));
            let told = Arc::clone(&has_come);
            db.on_progress(Box::new(move |progress, _| {
                if progress != step {
                    return Box::pin(async {});
                }
                told.notify_one();
                Box::pin(std::future::pending())
            }));
            cluster.spawn(gateway, async move { drop(put_blindly(db, &KEYS).await) });
            has_come.notified().await;
            cluster.crash(gateway);
            let died = cluster.now_ms();
            let found = get_all_again(&cluster.db(reader).expect("it runs")).await;
            let has_committed = seed < 4 && step == Progress::Settled;
            assert!(found.iter().all(|value| value.is_some() == has_committed), "seed {seed}: {found:?}");
            assert!(cluster.now_ms() - died < 1_000, "seed {seed}: after {} ms", cluster.now_ms() - died);
        });
    }
}

#[test]
fn a_session_is_in_no_circle_with_its_last_commit_whose_end_is_on_its_way() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, far) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
        // Requests overtake one another, and some are late enough for a look at all lock tables.
        let uneven = Link { delay_nanos: (30_000, 3_000_000), lost_per_mille: 100, ..Link::default() };
        cluster.network.set_link(id(gateway), id(far), uneven);
        let db = cluster.db(gateway).expect("it runs");
        let client = async |session: u64| {
            for turn in 0..40 {
                let mut txn = db.begin(TxnOptions { session, ..TxnOptions::default() });
                for key in ["m", "t"] {
                    let locked = txn.get_for_update(key.as_bytes()).await;
                    locked.unwrap_or_else(|error| panic!("session {session}, turn {turn}: {error:?}"));
                    txn.put(bytes(key), bytes("new")).await.expect("put");
                }
                txn.commit().await.expect("all lock in one order");
            }
        };
        client(1).await;
        futures_util::join!(client(1), client(2));
    });
}

/// Where a gateway's next commit over crews waits behind a step.
#[derive(Default)]
struct Hold {
    has_come: Notify,
    goes_on: Notify,
}

fn hold(db: &Db, step: Progress) -> Arc<Hold> {
    let (hold, is_first) = (Arc::new(Hold::default()), AtomicBool::new(true));
    let held = Arc::clone(&hold);
    db.on_progress(Box::new(move |progress, _| {
        let held = (progress == step && is_first.swap(false, Ordering::SeqCst)).then(|| Arc::clone(&held));
        Box::pin(async move {
            if let Some(held) = held {
                held.has_come.notify_one();
                held.goes_on.notified().await;
            }
        })
    }));
    hold
}

async fn within_a_second<T>(cluster: &Cluster, future: impl Future<Output = T>) -> T {
    tokio::select! {
        biased;
        output = future => output,
        () = cluster.sleep_ms(1_000) => panic!("seed {}: it waits for ever", cluster.outside.seed),
    }
}

/// After a refusal in one round it has to be told that it has not committed.
#[test]
fn a_transaction_that_is_older_than_markers_are_kept_commits_beside_a_reader() {
    let cluster = Cluster::new(1, DbConfig { marker_lag_micros: 1_000_000, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let db = cluster.db(0).expect("it runs");
        let mut txn = db.begin(TxnOptions::default());
        for key in KEYS {
            txn.get_for_update(key.as_bytes()).await.expect("free");
            txn.put(bytes(key), bytes("new")).await.expect("put");
        }
        put_blindly(Arc::clone(&db), &["b"]).await.expect("nobody is in its way");
        cluster.sleep_ms(3_000).await;
        db.collect_all_garbage(&CancelToken::default()).await.expect("collected");
        let held = hold(&db, Progress::Prepared);
        let reader = async {
            held.has_come.notified().await;
            let mut reader = db.begin(TxnOptions::default());
            // It waits for what is latched by now.
            let goes_on = async {
                cluster.sleep_ms(10).await;
                held.goes_on.notify_one();
            };
            futures_util::join!(reader.get(b"m"), goes_on).0.expect("readable");
        };
        futures_util::join!(txn.commit(), reader).0.expect("nothing has changed");
    });
}

/// The verdict on its try waits for the other one's latch at the anchor, and that one for the intent that the try has laid elsewhere.
#[test]
fn a_refused_try_is_in_no_circle_with_who_has_its_anchor_latched() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let [tries, reads] = [0, 1].map(|node| cluster.db(node).expect("it runs"));
        let (tried, other) = (hold(&tries, Progress::Prepared), hold(&reads, Progress::Prepared));
        let mut txn = reads.begin(TxnOptions::default());
        for key in [b"a", b"t"] {
            txn.get(key).await.expect("readable");
        }
        txn.put(bytes("a"), bytes("other")).await.expect("put");
        cluster.sleep_ms(10).await;
        let commits = async {
            tried.has_come.notified().await;
            // So it commits above the try, and has to know what becomes of that.
            cluster.sleep_ms(10).await;
            reads.begin(TxnOptions::default()).get(b"a").await.expect("readable");
            txn.commit().await
        };
        let meet = async {
            other.has_come.notified().await;
            tried.goes_on.notify_one();
            cluster.sleep_ms(10).await;
            other.goes_on.notify_one();
        };
        let all = async { futures_util::join!(put_blindly(Arc::clone(&tries), &["a", "t"]), commits, meet) };
        let (blind, reading, ()) = within_a_second(&cluster, all).await;
        blind.expect("it takes two rounds then");
        reading.expect("nothing has come of the try");
        assert_eq!(get_all_again(&tries).await, [Some(bytes("new")), None, Some(bytes("new"))]);
    });
}

/// Its next steps would be taken by the session that a late copy of its first one begins, which has none of its intents.
#[test]
fn a_transaction_whose_session_was_lost_commits_nothing_behind_a_savepoint() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        let first = cluster.up().await;
        let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
        let mut txn = cluster.db(gateway).expect("it runs").begin(TxnOptions::default());
        txn.read_ts().await.expect("drawn");
        cluster.network.set_link(id(gateway), id(first), delayed(1_500));
        let is_sent_again = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.get_for_update(b"a"), is_sent_again).0.expect("free");
        txn.put(bytes("a"), bytes("new")).await.expect("buffered");
        txn.put(bytes("m"), bytes("new")).await.expect("the first is laid");
        // The leaseholder in between hears of it too late.
        cluster.network.set_link(id(gateway), id(other), delayed(200));
        for to in [other, first] {
            while cluster.server_of(b"a", 1_000).await != to {
                cluster.cede_key(b"a", to).await;
                cluster.sleep_ms(5).await;
            }
        }
        cluster.network.heal();
        let savepoint = txn.savepoint();
        assert!(is_retried(&txn.put(bytes("t"), bytes("new")).await));
        txn.rollback_to(savepoint).await.expect("it has locked nothing since");
        cluster.sleep_ms(2_000).await;
        let outcome = txn.commit().await;
        assert!(is_retried(&outcome), "{outcome:?}");
    });
}

/// Nobody would raise them to the commit's timestamp, so that the anchor could wait for who waits for them.
#[test]
fn intents_that_a_new_leaseholder_finds_have_their_anchor_give_up() {
    let cluster = Cluster::new(1, DbConfig { parallel_commit: false, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, next) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"m", 0).await);
        let db = cluster.db(gateway).expect("it runs");
        let held = hold(&db, Progress::Settled);
        let moves = async {
            held.has_come.notified().await;
            while cluster.server_of(b"t", 1_000).await != next {
                cluster.cede_key(b"t", next).await;
                cluster.sleep_ms(5).await;
            }
            let found = within_a_second(&cluster, get_all_again(&db)).await;
            held.goes_on.notify_one();
            found
        };
        let (outcome, found) = futures_util::join!(put_blindly(Arc::clone(&db), &["a", "t"]), moves);
        assert!(is_retried(&outcome), "{outcome:?}");
        assert_eq!((found, get_all_again(&db).await), (vec![None; 3], vec![None; 3]));
    });
}

/// It would lay its intents once more, and with them a pending record in the place of the one that the other crew has yet to hear of.
#[test]
fn a_late_copy_of_a_first_step_takes_no_commit_back() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, anchor, other) = (
            cluster.server_of(b"a", 0).await,
            cluster.server_of(b"m", 0).await,
            cluster.server_of(b"t", 0).await,
        );
        let db = cluster.db(gateway).expect("it runs");
        // While it is open, the gateway does not say of later ones that they have ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"n").await.expect("free");
        let mut txn = db.begin(TxnOptions::default());
        txn.put(bytes("m"), bytes("new")).await.expect("buffered");
        txn.read_ts().await.expect("drawn");
        cluster.network.set_link(id(gateway), id(anchor), delayed(1_500));
        let is_sent_again = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.put(bytes("t"), bytes("new")), is_sent_again).0.expect("the first is laid");
        for (from, to) in [(anchor, other), (other, anchor)] {
            cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
        }
        // It has committed, and its gateway tells nobody.
        let held = hold(&db, Progress::Decided);
        tokio::select! {
            biased;
            outcome = txn.commit() => panic!("the gateway reaches both: {outcome:?}"),
            () = held.has_come.notified() => {}
        }
        drop(txn);
        // Another tenure begins on the same node.
        cluster.split_apart(&bytes("p"), anchor).await;
        cluster.sleep_ms(2_000).await;
        older.rollback().await;
        cluster.sleep_ms(1_000).await;
        cluster.network.heal();
        assert_eq!(get_all_again(&db).await, [None, Some(bytes("new")), Some(bytes("new"))]);
    });
}

/// It would lay intents that are resolved already, and the next leaseholder would hear from the anchor that they have committed.
#[test]
fn a_late_copy_of_a_first_step_is_not_committed_once_more() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, anchor, other) = (
            cluster.server_of(b"a", 0).await,
            cluster.server_of(b"m", 0).await,
            cluster.server_of(b"t", 0).await,
        );
        let db = cluster.db(gateway).expect("it runs");
        // While it is open, the gateway does not say of later ones that they have ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"u").await.expect("free");
        let mut txn = db.begin(TxnOptions::default());
        txn.put(bytes("m"), bytes("new")).await.expect("buffered");
        txn.put(bytes("t"), bytes("new")).await.expect("the first is laid");
        txn.get(b"v").await.expect("its snapshot can be read there");
        cluster.network.set_link(id(gateway), id(other), delayed(1_500));
        let is_sent_again = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.put(bytes("w"), bytes("new")), is_sent_again).0.expect("the second is laid");
        // So the record stays.
        for (from, to) in [(anchor, other), (other, anchor)] {
            cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
        }
        txn.commit().await.expect("the gateway reaches both");
        drop(txn);
        // Another tenure begins on the same node.
        cluster.split_apart(&bytes("x"), other).await;
        cluster.sleep_ms(2_000).await;
        cluster.crash(other);
        cluster.sleep_ms(2_000).await;
        older.rollback().await;
        assert_eq!(get_all_again(&db).await, [None, Some(bytes("new")), Some(bytes("new"))]);
    });
}

/// The next leaseholder ends what a first step has laid whose answer was lost, by the span that it lies in, once the anchor answers.
#[test]
fn what_is_left_of_a_first_step_takes_no_later_intents_with_it() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, anchor, other) = (
            cluster.server_of(b"a", 0).await,
            cluster.server_of(b"m", 0).await,
            cluster.server_of(b"t", 0).await,
        );
        let db = cluster.db(gateway).expect("it runs");
        // Keys so short have intents of their own.
        let row = |key: &str| (bytes(key), bytes("new"));
        let mut txn = db.begin(TxnOptions::default());
        let cancel = txn.cancel_token().clone();
        txn.insert_new(vec![row("m")]).await.expect("free");
        txn.get(b"t").await.expect("its snapshot can be read there");
        let savepoint = txn.savepoint();
        {
            cluster.network.set_link(id(other), id(gateway), delayed(20));
            let mut first = Box::pin(txn.insert_new(vec![row("u"), row("w")]));
            tokio::select! {
                biased;
                outcome = &mut first => panic!("its answer is late: {outcome:?}"),
                () = cluster.sleep_ms(10) => {}
            }
            cluster.network.heal();
            cluster.sleep_ms(50).await;
            for (from, to) in [(anchor, gateway), (gateway, anchor)] {
                cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
            }
            while !cluster.cede_key(b"t", gateway).await {
                cluster.sleep_ms(1).await;
            }
            cluster.sleep_ms(200).await;
            assert_eq!(cluster.server_of(b"t", 500).await, gateway);
            // Its answer counts for nothing by now, and it is sent again.
            let is_canceled = async {
                cluster.sleep_ms(50).await;
                cancel.cancel();
            };
            let (outcome, ()) = futures_util::join!(first, is_canceled);
            assert!(outcome.is_err(), "its keys are latched");
        }
        cancel.reset();
        txn.rollback_to(savepoint).await.expect("nothing was locked");
        let savepoint = txn.savepoint();
        let between = txn.insert_new(vec![row("v")]).await;
        cluster.network.heal();
        cluster.sleep_ms(1_500).await;
        if is_retried(&between) {
            txn.rollback_to(savepoint).await.expect("nothing was locked");
            txn.insert_new(vec![row("v")]).await.expect("the anchor has answered");
        } else {
            between.expect("free");
        }
        txn.commit().await.expect("nobody is in its way");
        cluster.sleep_ms(1_000).await;
        let mut reader = db.begin(TxnOptions::default());
        for (key, is_there) in [("m", true), ("u", false), ("v", true), ("w", false)] {
            assert_eq!(reader.get(key.as_bytes()).await.expect("readable").is_some(), is_there, "{key}");
        }
    });
}

/// Nobody would end the session that it begins before all older transactions of its gateway have ended, and those may wait for it.
#[test]
fn a_late_copy_of_a_first_step_locks_nothing() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, other) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
        let db = cluster.db(gateway).expect("it runs");
        // While it is open, the gateway does not say of later ones that they have ended.
        let mut older = db.begin(TxnOptions::default());
        older.get_for_update(b"u").await.expect("free");
        let mut txn = db.begin(TxnOptions::default());
        txn.get(b"v").await.expect("its snapshot can be read there");
        cluster.network.set_link(id(gateway), id(other), delayed(1_500));
        let is_sent_again = async {
            cluster.sleep_ms(5).await;
            cluster.network.heal();
        };
        futures_util::join!(txn.get_for_update(b"t"), is_sent_again).0.expect("free");
        txn.put(bytes("t"), bytes("new")).await.expect("buffered");
        txn.commit().await.expect("nobody is in its way");
        drop(txn);
        // Another tenure begins on the same node.
        cluster.split_apart(&bytes("x"), other).await;
        cluster.sleep_ms(2_000).await;
        let lock_timeout = Some(Duration::from_secs(5));
        let mut later = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
        assert_eq!(later.get_for_update(b"t").await.expect("free"), Some(bytes("new")));
        later.rollback().await;
        older.rollback().await;
    });
}

/// Else a snapshot in between has the row that refers, without the key that it refers to.
#[test]
fn a_commit_lies_above_a_key_that_it_refers_to_where_it_does_not_write() {
    for gateway in 0..NODES {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            cluster.sleep_ms(100).await;
            let db = cluster.db(gateway).expect("it runs");
            let mut child = db.begin(TxnOptions::default());
            child.get_for_update(b"a").await.expect("it is free");
            let mut parent = db.begin(TxnOptions::default());
            parent.put(bytes("m"), bytes("1")).await.expect("writable");
            let parent_ts = parent.commit().await.expect("nobody is in its way");
            assert_eq!(child.refer_to(&[bytes("m")], Vec::new()).await.expect("readable"), [true]);
            child.put(bytes("a"), bytes("m")).await.expect("writable");
            assert!(child.commit().await.expect("nobody is in its way") > parent_ts, "gateway {gateway}");
        });
    }
}

/// Nobody else would end its session before all older transactions of its gateway have ended, and those may wait for it.
#[test]
fn a_commit_that_is_refused_for_keys_of_another_crew_leaves_no_intents() {
    let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    cluster.run(async {
        let first = cluster.up().await;
        let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
        let db = cluster.db(gateway).expect("it runs");
        let mut txn = db.begin(TxnOptions { isolation: Isolation::Serializable, ..TxnOptions::default() });
        txn.get(b"t").await.expect("readable");
        cluster.split_apart(&bytes("m"), other).await;
        cluster.sleep_ms(100).await;
        // Its session begins before the other one's.
        let lock_timeout = Some(Duration::from_secs(5));
        let mut older = db.begin(TxnOptions { lock_timeout, ..TxnOptions::default() });
        older.get_for_update(b"c").await.expect("free");
        txn.put(bytes("a"), bytes("new")).await.expect("buffered");
        txn.put(bytes("b"), bytes("new")).await.expect("the first is laid");
        let outcome = txn.commit().await;
        assert!(is_retried(&outcome), "what it has read is another crew's: {outcome:?}");
        assert_eq!(older.get_for_update(b"a").await.expect("free"), None);
        older.rollback().await;
    });
}

/// Has locked and written the keys that the first crew lacks.
async fn about_to_commit(db: &Arc<Db>) -> Txn {
    let mut txn = db.begin(TxnOptions::default());
    for key in ["m", "t"] {
        txn.get_for_update(key.as_bytes()).await.expect("free");
        txn.put(bytes(key), bytes("new")).await.expect("put");
    }
    txn
}

/// Whether the last key is locked by who `skips` what others have, or else fails for it.
async fn is_free(db: &Arc<Db>, skips: bool) -> bool {
    let mut txn = db.begin(TxnOptions::default());
    if skips {
        let keys = [bytes("t")];
        return txn.lock_some(&keys, LockStrength::Exclusive, 1).await.expect("an answer") == [0];
    }
    txn.try_lock(b"t", LockStrength::Exclusive).await.expect("an answer")
}

#[test]
fn who_waits_for_no_lock_gets_that_of_a_commit_which_was_acknowledged() {
    // With the second, each write goes out as an intent when the next one comes.
    for config in [DbConfig::default(), DbConfig { max_buffer_bytes: 1, ..DbConfig::default() }] {
        let (is_large, cluster) = (config.max_buffer_bytes == 1, Cluster::new(1, config));
        cluster.run(async {
            lead_apart(&cluster).await;
            let (gateway, far) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
            let [db, worker] = [gateway, far].map(|node| cluster.db(node).expect("it runs"));
            for skips in [true, false] {
                about_to_commit(&db).await.commit().await.expect("nobody is in its way");
                // The end of its session is not sent yet.
                cluster.network.set_link(id(gateway), id(far), delayed(100));
                let found = within_a_second(&cluster, is_free(&worker, skips)).await;
                assert!(found, "large: {is_large}, skips: {skips}");
                cluster.network.heal();
                cluster.sleep_ms(500).await;
            }
        });
    }
}

#[test]
fn who_skips_locks_gets_that_of_a_commit_whose_gateway_has_died_behind_the_answer() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, far) = (cluster.server_of(b"a", 0).await, cluster.server_of(b"t", 0).await);
        let db = cluster.db(gateway).expect("it runs");
        about_to_commit(&db).await.commit().await.expect("nobody is in its way");
        drop(db);
        cluster.crash(gateway);
        let died = cluster.now_ms();
        assert!(is_free(&cluster.db(far).expect("it runs"), true).await);
        assert!(cluster.now_ms() - died < 1_500, "after {} ms", cluster.now_ms() - died);
    });
}

/// It keeps its locks, to start over.
#[test]
fn who_waits_for_no_lock_does_not_outlast_a_commit_that_fails() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        let (gateway, slow, far) = (
            cluster.server_of(b"a", 0).await,
            cluster.server_of(b"m", 0).await,
            cluster.server_of(b"t", 0).await,
        );
        let [db, worker] = [gateway, far].map(|node| cluster.db(node).expect("it runs"));
        let mut txn = about_to_commit(&db).await;
        txn.get(b"n").await.expect("readable");
        put_blindly(Arc::clone(&db), &["n"]).await.expect("nobody is in its way");
        // So it cannot come before that.
        db.begin(TxnOptions::default()).get(b"t").await.expect("readable");
        let held = hold(&db, Progress::Prepared);
        let tries = async {
            held.has_come.notified().await;
            cluster.network.set_link(id(slow), id(gateway), delayed(100));
            held.goes_on.notify_one();
            cluster.sleep_ms(20).await;
            is_free(&worker, false).await
        };
        let both = async { futures_util::join!(txn.try_commit(), tries) };
        let (outcome, found) = within_a_second(&cluster, both).await;
        assert!(is_retried(&outcome) && !found, "{outcome:?}, {found}");
    });
}

/// The anchor's answer is lost with its lease, so that the gateway gives up everywhere before it learns that it has committed.
#[test]
fn a_commit_that_is_known_by_a_verdict_leaves_no_lock_behind_its_answer() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        lead_apart(&cluster).await;
        cluster.sleep_ms(500).await;
        let (gateway, anchor, far) = (
            cluster.server_of(b"a", 0).await,
            cluster.server_of(b"m", 0).await,
            cluster.server_of(b"t", 0).await,
        );
        let [db, worker] = [gateway, far].map(|node| cluster.db(node).expect("it runs"));
        let mut txn = about_to_commit(&db).await;
        cluster.network.set_link(id(anchor), id(gateway), Link { cut: true, ..Link::default() });
        let moves = async {
            cluster.sleep_ms(50).await;
            while cluster.server_of(b"m", 1_000).await != far {
                cluster.cede_key(b"m", far).await;
                cluster.sleep_ms(5).await;
            }
        };
        futures_util::join!(txn.commit(), moves).0.expect("all its intents are there");
        cluster.network.set_link(id(gateway), id(far), delayed(100));
        assert!(is_free(&worker, true).await);
    });
}

/// A store holds reads against the highest threshold of all its ranges, and so does a leaseholder that begins there.
#[test]
fn a_snapshot_outlives_a_vacuum_in_a_crew_that_it_is_not_read_in() {
    for (gateway, moves) in (0..NODES).flat_map(|node| [(node, false), (node, true)]) {
        let cluster = Cluster::new(gateway as u64, DbConfig::default());
        cluster.run(async {
            lead_apart(&cluster).await;
            let db = cluster.db(gateway).expect("it runs");
            let vacuum = async || {
                super::put_again(&db, "m", "1").await.expect("put");
                db.collect_garbage(&[(bytes("m"), bytes("n"))], &CancelToken::default()).await.expect("done");
                cluster.sleep_ms(100).await;
            };
            // Nothing is collected at the beginning of a lease.
            cluster.sleep_ms(4_000).await;
            for key in ["a", "m"] {
                super::put_again(&db, key, "1").await.expect("put");
            }
            let mut reader = db.begin(TxnOptions::default());
            assert_eq!(reader.get(b"b").await.expect("get"), None);
            let began = db.now().await.expect("now");
            super::put_again(&db, "a", "2").await.expect("put");
            for pause_ms in [900, 100, 3_000] {
                cluster.sleep_ms(pause_ms).await;
                vacuum().await;
            }
            if moves {
                reader.make_lasting().await;
                let next = (cluster.server_of(b"a", 1_000).await + 1) % NODES;
                assert!(cluster.cede_key(b"a", next).await);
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

/// A gateway that waits for an answer at one leaseholder counts as alive at all of that node.
#[test]
fn the_end_of_a_snapshot_is_told_again_where_nobody_has_heard_of_it() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        cluster.split_apart(&bytes("m"), leader).await;
        let [leads, db] = [0, 1].map(|away| cluster.db((leader + away) % NODES).expect("it runs"));
        put_all(&leads, Isolation::ReadCommitted, "1").await.expect("commit");
        let mut reader = db.begin(TxnOptions::default());
        reader.get(b"m").await.expect("get");
        let read = db.now().await.expect("now");
        put_all(&leads, Isolation::ReadCommitted, "2").await.expect("commit");
        cluster.sleep_ms(1_000).await;
        cluster.isolate((leader + 1) % NODES);
        drop(reader);
        cluster.sleep_ms(30_000).await;
        cluster.network.heal();
        cluster.sleep_ms(15_000).await;
        leads.collect_garbage(&[(bytes("m"), bytes("n"))], &CancelToken::default()).await.expect("collect");
        assert!(leads.gc_threshold() > read, "it is not left to the minute of silence, which any frame ends");
    });
}
