//! Tests of the votes of multi-shard commits: their latency, the order in which they are removed,
//! and the recovery of commits that were stored without prepare records.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::effects::{EFFECTS_FORMAT, Effects, RawWrite};
use cairn_kv::env::Clock;
use cairn_kv::mvcc::{self, LOCK_FORMAT, LockValue, ProvisionalValue, Strength};
use cairn_kv::sim::Link;
use cairn_raft::FaultPoint;
use cairn_txn::leaseholder::commit::record::{RecordSpan, RecordStatus, TxnRecord};
use cairn_txn::{CancelToken, Db, DbConfig, Isolation, TestingKnobs, Txn, TxnOptions};
use prost::Message;

use super::bytes;
use super::client::assert_nothing_is_left;
use super::nodes::{Cluster, NODES, delayed, id};
use super::shards::{get_all_with_retry, setup_shards, within_a_second};

/// Returns the leaseholders of `a`, `m` and `t`, and the database of the first.
async fn start(cluster: &Cluster) -> ([usize; 3], Arc<Db>) {
    setup_shards(cluster).await;
    cluster.sleep_ms(200).await;
    let first = cluster.wait_for_leaseholder(b"a", 0).await;
    ([0, 1, 2].map(|offset| (first + offset) % NODES), cluster.db(first).expect("node is running"))
}

async fn begin(db: &Arc<Db>, isolation: Isolation, read: &[&str], written: &[&str]) -> Txn {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    for key in read {
        txn.get(key.as_bytes()).await.expect("readable");
    }
    for key in written {
        txn.get_for_update(key.as_bytes()).await.expect("free");
        txn.put(bytes(key), bytes("new")).await.expect("put");
    }
    txn
}

fn cut(cluster: &Cluster, from: usize, to: usize) {
    cluster.network.set_link(id(from), id(to), Link { cut: true, ..Link::default() });
}

#[test]
fn commit_over_two_remote_shards_is_almost_as_fast_as_over_one() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let (nodes, db) = start(&cluster).await;
        for from in nodes {
            for to in nodes.into_iter().filter(|to| *to != from) {
                cluster.network.set_link(id(from), id(to), delayed(5));
            }
        }
        let mean_micros = async |isolation, read: &[&str], written: &[&str]| {
            let mut nanos = 0;
            for _ in 0..10 {
                let mut txn = begin(&db, isolation, read, written).await;
                let started = cluster.outside.clock.monotonic_nanos();
                txn.commit().await.expect("no conflict");
                nanos += cluster.outside.clock.monotonic_nanos() - started;
            }
            nanos / 10_000
        };
        for isolation in [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable] {
            let one = mean_micros(isolation, &[], &["m", "n"]).await;
            for (read, written) in [(&[][..], &["m", "t"][..]), (&["n", "t"], &["m", "t"]), (&["t"], &["m"])]
            {
                let two = mean_micros(isolation, read, written).await;
                println!("{isolation:?}, reads {read:?}, writes {written:?}: {two} µs against {one} µs");
                assert!(two * 10 <= one * 13);
            }
        }
    });
}

/// Kills the anchor before it learns of a commit that the other participant has already resolved.
/// Returns the number of keys that end up written.
fn writes_after_losing_the_anchor(faults: TestingKnobs) -> usize {
    let cluster = Cluster::new(1, DbConfig { faults, ..DbConfig::default() });
    cluster.run(async {
        let ([_, anchor, _], db) = start(&cluster).await;
        begin(&db, Isolation::Serializable, &[], &["m", "t"]).await.commit().await.expect("no conflict");
        cluster.crash(anchor);
        let crashed_ms = cluster.now_ms();
        assert_eq!(super::get(&db, "t").await.expect("readable"), Some(bytes("new")));
        assert!(cluster.now_ms() - crashed_ms < 100, "the reader has waited for the anchor");
        get_all_with_retry(&db).await.iter().flatten().count()
    })
}

#[test]
fn vote_outlives_the_intents_until_the_outcome_is_stored() {
    assert_eq!(writes_after_losing_the_anchor(TestingKnobs::default()), 2);
    let faults = TestingKnobs { forget_vote: true, ..TestingKnobs::default() };
    assert_eq!(writes_after_losing_the_anchor(faults), 1, "the injected bug was not detected");
}

#[test]
fn recovery_needs_the_vote_of_a_shard_that_was_only_read() {
    for has_voted in [false, true] {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            let ([gateway, anchor, other], db) = start(&cluster).await;
            let mut txn = begin(&db, Isolation::Serializable, &["t"], &["m"]).await;
            // Lose either the response or the request.
            let (from, to) = if has_voted { (other, gateway) } else { (gateway, other) };
            cut(&cluster, from, to);
            cluster.spawn(gateway, async move { drop(txn.commit().await) });
            cluster.sleep_ms(50).await;
            cluster.crash(gateway);
            let db = cluster.db(anchor).expect("node is running");
            assert_eq!(within_a_second(&cluster, get_all_with_retry(&db)).await[1].is_some(), has_voted);
            cluster.sleep_ms(3_000).await;
            assert_nothing_is_left(&**db.store().engine(), &db);
        });
    }
}

/// Stops every task that reaches `point` in one of the shards that `is_selected` accepts.
fn stall(
    cluster: &Cluster,
    point: FaultPoint,
    is_selected: impl Fn(u64) -> bool + Copy + Send + Sync + 'static,
) {
    for db in (0..NODES).filter_map(|node| cluster.db(node)) {
        db.store().set_fault_hook(Box::new(move |reached, shards| {
            if reached == point && is_selected(shards[0]) {
                Some(Box::pin(std::future::pending()))
            } else {
                None
            }
        }));
    }
}

fn shard_of(db: &Db, key: &str) -> u64 {
    db.store().ranges().find(key.as_bytes()).expect("it has a replica").shard
}

#[test]
fn cleanup_does_not_need_a_shard_between_the_written_keys() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let (_, db) = start(&cluster).await;
        db.create_shard(&bytes("u"), &bytes("v"), &CancelToken::default()).await.expect("created");
        cluster.sleep_ms(200).await;
        let between = shard_of(&db, "u");
        assert_eq!(shard_of(&db, "t"), shard_of(&db, "w"));
        stall(&cluster, FaultPoint::RequestAccepted, move |shard| shard == between);
        begin(&db, Isolation::Serializable, &[], &["a", "t", "w"]).await.commit().await.expect("no conflict");
        cluster.sleep_ms(500).await;
        assert_nothing_is_left(&**db.store().engine(), &db);
    });
}

#[test]
fn record_outlives_intents_that_a_split_separates_from_their_vote() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let ([_, _, other], db) = start(&cluster).await;
        let voters = [shard_of(&db, "a"), shard_of(&db, "t")];
        stall(&cluster, FaultPoint::OpenTxnsCollected, move |shard| !voters.contains(&shard));
        begin(&db, Isolation::Serializable, &[], &["a", "t", "w"]).await.commit().await.expect("no conflict");
        let splits = cluster.db(other).expect("node is running");
        cluster.spawn(other, async move { drop(splits.split_with_new_shard(&bytes("v")).await) });
        cluster.sleep_ms(1_000).await;
        let intents = mvcc::locks(&**db.store().engine(), b"t", b"x", 9).expect("readable");
        assert_eq!(intents.len(), 1, "only the new shard still has its intent");
        drop(db);
        (0..NODES).for_each(|node| cluster.crash(node));
        let db = cluster.db(cluster.start_all().await).expect("node is running");
        cluster.sleep_ms(2_000).await;
        assert_eq!(super::get(&db, "w").await.expect("readable"), Some(bytes("new")));
    });
}

/// Writes the records and intents of formats 1 and 2, and has new leaseholders recover them.
#[test]
fn commits_stored_without_prepare_records_are_resolved() {
    use RecordStatus::{Committed, Pending, Staging};
    const TXN_ID: [u8; 16] = [7; 16];
    for (status, with_intents, is_committed) in [
        (Some(Staging), &["m", "t"][..], true),
        (Some(Staging), &["m"], false),
        (Some(Staging), &["t"], false),
        (Some(Committed), &["m", "t"], true),
        (Some(Pending), &["m", "t"], false),
        (None, &["t"], false),
    ] {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            let ([_, anchor, other], db) = start(&cluster).await;
            let ts = db.now().await.expect("now").0;
            let record = status.map(|status| TxnRecord {
                format: if status == Staging { 2 } else { 1 },
                status: status.into(),
                start_ts: ts,
                commit_ts: ts,
                spans: ["m", "t"]
                    .map(|key| RecordSpan { start: bytes(key), end: format!("{key}\0").into() })
                    .into(),
                keys: if status == Staging { vec![bytes("m"), bytes("t")] } else { Vec::new() },
                ..TxnRecord::default()
            });
            let intent = LockValue {
                format: LOCK_FORMAT,
                anchor: bytes("m"),
                start_ts: ts,
                write_ts: ts,
                values: vec![ProvisionalValue { seq: 1, value: Some(bytes("old")), log_entry: None }],
                ..LockValue::default()
            };
            for (node, key, record) in [(anchor, "m", record), (other, "t", None)] {
                let lock = with_intents.contains(&key).then(|| RawWrite {
                    key: mvcc::lock_key(key.as_bytes(), Strength::Intent, &TXN_ID),
                    value: Some(Bytes::from(intent.encode_to_vec())),
                });
                let local = record.iter().map(|record| record.to_write_at(b"m", &TXN_ID)).collect();
                let effects = Effects {
                    format: EFFECTS_FORMAT,
                    locks: lock.into_iter().collect(),
                    local,
                    ..Effects::default()
                };
                let store = Arc::clone(cluster.db(node).expect("node is running").store());
                let shard = shard_of(&db, key);
                store.propose(shard, store.lease(shard).expect("it leads"), effects).await.expect("applied");
            }
            drop(db);
            (0..NODES).for_each(|node| cluster.crash(node));
            let db = cluster.db(cluster.start_all().await).expect("node is running");
            let expected = is_committed.then(|| bytes("old"));
            assert_eq!(
                get_all_with_retry(&db).await,
                [None, expected.clone(), expected],
                "{status:?}, {with_intents:?}"
            );
            cluster.sleep_ms(1_000).await;
            assert_nothing_is_left(&**db.store().engine(), &db);
        });
    }
}
