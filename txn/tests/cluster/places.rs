//! Five nodes of which each lacks the replicas of some crew.

use std::sync::Arc;

use bytes::Bytes;
use cairn_kv::seam::NodeId;
use cairn_kv::sim::Link;
use cairn_raft::command::ReplicaRole;
use cairn_raft::store::FIRST_RANGE;
use cairn_txn::{CancelToken, Db, DbConfig, Isolation, LockStrength, Scan, TxnError, TxnOptions};

use super::cluster::{Cluster, MOST_OFF_MICROS, id, is_retried};
use super::{bytes, gap, open_loop, put, put_again};

/// A key of each crew, and the nodes that have it. The first crew has the keys from "w" on, too.
const CREWS: [(&str, [usize; 3]); 3] = [("a", [0, 1, 2]), ("k", [2, 3, 4]), ("t", [0, 1, 3])];

const LEVELS: [Isolation; 3] = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable];

fn five(seed: u64) -> Cluster {
    let founders = vec![id(0), id(1), id(2)];
    let founded_with = (0..5).map(|node| if node < 3 { founders.clone() } else { Vec::new() });
    Cluster::founded(seed, DbConfig::default(), founded_with.collect())
}

/// What something comes to that a node's database does.
async fn at<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    cluster: &Cluster,
    node: usize,
    does: impl FnOnce(Arc<Db>) -> F,
) -> T {
    cluster.on(node, does(cluster.db(node).expect("it runs"))).await.expect("it runs")
}

/// Has the crews where [`CREWS`] says.
async fn seat_all(cluster: &Cluster) {
    let first = cluster.up().await;
    at(cluster, first, |db| async move { db.split(&bytes("w")).await }).await.expect("split");
    for key in ["t", "k"] {
        cluster.split_apart(&bytes(key), 0).await;
    }
    for (key, nodes) in &CREWS[1..] {
        seat(cluster, key, *nodes).await;
    }
    cluster.sleep_ms(1_500).await;
    for node in 0..5 {
        let ranges = cluster.db(node).expect("it runs").store().ranges();
        for (key, nodes) in CREWS {
            assert_eq!(ranges.find(key.as_bytes()).is_some(), nodes.contains(&node), "{key} on {node}");
        }
    }
}

/// Has the range of a key on these nodes, and on no others.
async fn seat(cluster: &Cluster, key: &'static str, nodes: [usize; 3]) {
    let (wanted, begun) = (nodes.map(id), cluster.now_ms());
    loop {
        let step = move |db: Arc<Db>| async move {
            let store = db.store();
            let range = store.ranges().find(key.as_bytes()).cloned().expect("it serves");
            let role = |node: &NodeId| range.replicas.iter().find(|of| of.store == *node).map(|of| of.role());
            // What is refused is tried again.
            if let Some(node) = wanted.iter().find(|node| role(node).is_none()) {
                drop(store.add_learner(range.range, *node).await);
            } else if wanted.iter().any(|node| role(node) != Some(ReplicaRole::Voter)) {
                drop(store.begin_to_change_voters(range.range, &wanted).await);
            } else if let Some(other) = range.replicas.iter().find(|of| !wanted.contains(&of.store)) {
                drop(store.remove_replica(range.range, other.store).await);
            } else {
                return true;
            }
            false
        };
        if at(cluster, cluster.server_of(key.as_bytes(), 3_000).await, step).await {
            return;
        }
        assert!(cluster.now_ms() < begun + 10_000, "{key} does not come to {nodes:?}");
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
fn every_node_serves_every_key_also_when_it_has_just_started() {
    for seed in 0..3 {
        let cluster = five(seed);
        cluster.run(async {
            seat_all(&cluster).await;
            for writer in 0..5 {
                cluster.crash(writer);
                cluster.start(writer).await;
                cluster.sleep_ms(2_000).await;
                for isolation in LEVELS {
                    let value = format!("{writer} {isolation:?}");
                    at(&cluster, writer, |db| put_all(db, isolation, value.clone())).await.expect("written");
                    for reader in 0..5 {
                        let found = at(&cluster, reader, |db| get_all(db, isolation, &["a", "k", "t", "x"]));
                        let expected = vec![Some(bytes(&value)); 4];
                        assert_eq!(found.await.expect("read"), expected, "seed {seed}: {reader}");
                    }
                }
            }
            cluster.sleep_ms(500).await;
            for node in 0..5 {
                assert_eq!(cluster.db(node).expect("it runs").describe_unfinished(), "", "seed {seed}");
            }
        });
    }
}

#[test]
fn a_gateway_without_a_replica_follows_a_lease_that_is_ceded_or_whose_holder_dies() {
    for seed in 0..6 {
        let cluster = five(seed);
        cluster.run(async {
            seat_all(&cluster).await;
            while cluster.server_of(b"k", 1_000).await != 3 {
                cluster.cede_key(b"k", 3).await;
                cluster.sleep_ms(5).await;
            }
            let cede = async {
                cluster.sleep_ms(200).await;
                assert!(cluster.cede_key(b"k", 4).await);
            };
            let met = open_loop(&cluster, 0, 400, cede).await;
            assert!(met.failures.is_empty() && gap(&met) <= 100, "seed {seed}: {} ms", gap(&met));
            assert_eq!(cluster.server_of(b"k", 1).await, 4);
            let kill = async {
                cluster.sleep_ms(200 + seed * 37 % 100).await;
                cluster.crash(4);
            };
            let met = open_loop(&cluster, 0, 1_500, kill).await;
            println!("seed {seed}: {} ms", gap(&met));
            assert!(met.failures.is_empty() && gap(&met) < 1_000, "seed {seed}: {} ms", gap(&met));
        });
    }
}

#[test]
fn a_gateway_whose_replica_believes_in_a_dead_leader_stays_with_the_new_one() {
    let cluster = five(0);
    cluster.run(async {
        seat_all(&cluster).await;
        while cluster.server_of(b"k", 1_000).await != 4 {
            cluster.cede_key(b"k", 4).await;
            cluster.sleep_ms(5).await;
        }
        let gateway = cluster.db(0).expect("it runs");
        let range = gateway.store().known().find(b"k").expect("it is known").range;
        at(&cluster, 4, |db| async move { db.store().add_learner(range, id(0)).await }).await.expect("added");
        cluster.sleep_ms(1_000).await;
        // It does not hear that it is removed, and the next leader has nothing to say to it.
        for node in 2..5 {
            cluster.network.set_link(id(node), id(0), Link { cut: true, ..Link::default() });
        }
        let removed = at(&cluster, 4, |db| async move { db.store().remove_replica(range, id(0)).await });
        removed.await.expect("removed");
        cluster.sleep_ms(100).await;
        cluster.crash(4);
        cluster.network.heal();
        let server = cluster.db(cluster.server_of(b"k", 3_000).await).expect("it runs");
        cluster.sleep_ms(200).await;

        let mut holder = server.begin(TxnOptions::default());
        holder.get_for_update(b"k").await.expect("locked");
        let frees = async {
            cluster.sleep_ms(20).await;
            // While its request waits, the gateway hears that another lease has moved.
            let next = (cluster.server_of(b"t", 1_000).await + 1) % 2;
            while !cluster.cede_key(b"t", next).await {
                cluster.sleep_ms(5).await;
            }
            cluster.sleep_ms(20).await;
            holder.commit().await.expect("committed");
            cluster.now_ms()
        };
        let writes = at(&cluster, 0, |db| async move { put_again(&db, "k", "new").await });
        let (written, freed) = futures_util::join!(writes, frees);
        written.expect("written");
        let waited = cluster.now_ms() - freed;
        assert!(waited < 200, "{waited} ms");
    });
}

#[test]
fn a_gateway_that_has_missed_the_birth_of_a_crew_sees_what_was_committed_there() {
    for (seed, isolation) in (0..).zip(LEVELS) {
        let cluster = five(seed);
        cluster.run(async {
            seat_all(&cluster).await;
            for key in ["a", "t"] {
                while cluster.server_of(key.as_bytes(), 1_000).await != 1 {
                    cluster.cede_key(key.as_bytes(), 1).await;
                    cluster.sleep_ms(5).await;
                }
            }
            cluster.isolate(0);
            cluster.split_apart(&bytes("p"), 4).await;
            while cluster.server_of(b"k", 1_000).await != 2 {
                cluster.cede_key(b"k", 2).await;
                cluster.sleep_ms(5).await;
            }
            cluster.set_ahead(4, MOST_OFF_MICROS);
            at(&cluster, 4, |db| async move { put_again(&db, "q", "new").await }).await.expect("written");
            let known = || cluster.db(0).expect("it runs").store().known().captains().len();
            assert_eq!(known(), 3);
            cluster.network.heal();
            let mut found = at(&cluster, 0, |db| get_all(db, isolation, &["a", "q"])).await;
            assert_eq!(known(), 4, "who refuses says whose the keys are");
            if isolation == Isolation::Serializable && found.is_err() {
                found = at(&cluster, 0, |db| get_all(db, isolation, &["a", "q"])).await;
            }
            assert_eq!(found.expect("read"), [None, Some(bytes("new"))], "{isolation:?}");
        });
    }
}

/// While a gateway hears nothing, the key "t" gets a crew of its own, whose clock is ahead, and a value. Then the gateway reads another key,
/// and that one: when it has heard of the crew, or when that has ended without its hearing of it. What it finds, or that it has to begin anew.
fn read_behind_a_missed_crew(
    isolation: Isolation,
    knows_another: bool,
    ends: bool,
) -> Result<Option<Bytes>, TxnError> {
    const GATEWAY: usize = 3;
    let cluster = five(0);
    cluster.run(async {
        let first = cluster.up().await;
        let (other, db) = ((first + 1) % 3, cluster.db(GATEWAY).expect("it runs"));
        if knows_another {
            cluster.split_apart(&bytes("x"), first).await;
        }
        // It knows whom to ask: a refusal would bring it another node's clock.
        cluster.sleep_ms(300).await;
        get_all(Arc::clone(&db), isolation, &["a"]).await.expect("read");
        cluster.sleep_ms(1_200).await;
        cluster.isolate(GATEWAY);
        cluster.split_apart(&bytes("m"), other).await;
        cluster.sleep_ms(3_000).await;
        // The first crew does not hear of its clock.
        cluster.network.set_link(id(other), id(first), Link { cut: true, ..Link::default() });
        cluster.set_ahead(other, MOST_OFF_MICROS);
        at(&cluster, other, |db| async move { put(&db, "t", "new").await }).await.expect("written");
        cluster.network.heal();
        assert_eq!(db.store().known().captains().len(), 1 + usize::from(knows_another));
        let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
        if txn.get(b"a").await.is_err() {
            txn.restart_statement().await.expect("nothing was read");
            txn.get(b"a").await.expect("once is enough");
        }
        if ends {
            cluster.isolate(GATEWAY);
            at(&cluster, first, |db| async move { db.merge(&bytes("m")).await }).await.expect("merged");
            cluster.sleep_ms(3_000).await;
            cluster.network.heal();
        } else {
            db.survey().await;
        }
        txn.get(b"t").await
    })
}

#[test]
fn a_gateway_that_has_missed_the_first_crew_to_be_split_apart_reads_nothing_stale() {
    for isolation in LEVELS {
        let found = read_behind_a_missed_crew(isolation, false, false);
        assert_eq!(found.expect("read"), Some(bytes("new")), "{isolation:?}");
    }
}

#[test]
fn a_gateway_that_never_hears_of_a_crew_which_comes_and_goes_reads_nothing_stale() {
    for isolation in LEVELS {
        for knows_another in [false, true] {
            let found = read_behind_a_missed_crew(isolation, knows_another, true);
            let is_new = matches!(&found, Ok(Some(value)) if value == "new");
            assert!(is_new || is_retried(&found), "{isolation:?}, {knows_another}: {found:?}");
        }
    }
}

#[test]
fn no_statement_runs_again_and_again_for_locks_that_it_has_put_off_at_a_crew_which_has_ended() {
    const GATEWAY: usize = 3;
    let cluster = five(0);
    cluster.run(async {
        let first = cluster.up().await;
        let db = cluster.db(GATEWAY).expect("it runs");
        cluster.split_apart(&bytes("m"), first).await;
        cluster.sleep_ms(1_500).await;
        get_all(Arc::clone(&db), Isolation::Serializable, &["a", "t"]).await.expect("read");
        let mut txn = db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
        txn.lock_later([(bytes("table"), LockStrength::RowExclusive)], db.ask_watch().await.expect("told"));
        cluster.isolate(GATEWAY);
        let ends = async {
            at(&cluster, first, |db| async move { db.merge(&bytes("m")).await }).await.expect("merged");
            cluster.network.heal();
        };
        let (locked, ()) = futures_util::join!(txn.get_for_update(b"t"), ends);
        assert!(is_retried(&locked), "{locked:?}");
        let mut is_in_vain =
            async || txn.restart_statement().await.is_ok() && txn.lock_now(false).await.is_err();
        // The locks may not have been asked for yet.
        assert!(!(is_in_vain().await && is_in_vain().await));
    });
}

#[test]
fn a_leaseholder_that_has_missed_its_own_end_draws_no_stale_snapshot() {
    let cluster = Cluster::new(0, DbConfig::default());
    cluster.run(async {
        let old = cluster.up().await;
        let (next, db) = ((old + 1) % 3, cluster.db(old).expect("it runs"));
        let mut txn = db.begin(TxnOptions { isolation: Isolation::RepeatableRead, ..TxnOptions::default() });
        cluster.isolate(old);
        while (0..3).all(|node| node == old || !cluster.db(node).expect("it runs").has_lease()) {
            cluster.sleep_ms(1).await;
        }
        let leader = if cluster.db(next).expect("it runs").has_lease() { next } else { (old + 2) % 3 };
        at(&cluster, leader, |db| async move { db.split_apart(&bytes("m")).await }).await.expect("split");
        cluster.sleep_ms(50).await;
        cluster.set_ahead(leader, MOST_OFF_MICROS);
        at(&cluster, leader, |db| async move { put(&db, "t", "new").await }).await.expect("written");
        assert!(db.has_lease(), "it has not noticed yet");
        cluster.network.heal();
        if txn.read_ts().await.is_ok() {
            cluster.sleep_ms(1_000).await;
            assert_eq!(txn.get(b"t").await.expect("read"), Some(bytes("new")));
        }
    });
}

#[test]
fn a_crew_whose_nodes_stay_down_stops_no_other_after_all_were() {
    let cluster = five(0);
    cluster.run(async {
        seat_all(&cluster).await;
        let write_all = |db| put_all(db, Isolation::Serializable, "1".into());
        at(&cluster, 0, write_all).await.expect("written");
        cluster.sleep_ms(500).await;
        for node in 0..5 {
            at(&cluster, node, |db| async move { db.store().flush().await }).await.expect("flushes");
            cluster.crash(node);
        }
        for node in 0..2 {
            cluster.start(node).await;
        }
        for key in ["a", "t", "x"] {
            cluster.server_of(key.as_bytes(), 3_000).await;
        }
        for node in 0..2 {
            for isolation in LEVELS {
                let found = at(&cluster, node, |db| get_all(db, isolation, &["a", "t", "x"])).await;
                assert_eq!(found.expect("read"), vec![Some(bytes("1")); 3], "{isolation:?}");
            }
            at(&cluster, node, |db| async move { put(&db, "b", "2").await }).await.expect("written");
            let lost = at(&cluster, node, |db| get_all(db, Isolation::Serializable, &["k"])).await;
            assert!(lost.is_err(), "{lost:?}");
        }
        for node in 2..5 {
            cluster.start(node).await;
        }
        cluster.sleep_ms(2_000).await;
        let found = at(&cluster, 0, |db| get_all(db, Isolation::RepeatableRead, &["b", "k"])).await;
        assert_eq!(found.expect("read"), [Some(bytes("2")), Some(bytes("1"))]);
    });
}

#[test]
fn a_crew_without_a_quorum_stops_nobody_who_does_not_touch_it() {
    let cluster = five(0);
    cluster.run(async {
        seat_all(&cluster).await;
        at(&cluster, 0, |db| put_all(db, Isolation::Serializable, "1".into())).await.expect("written");
        // Its leaseholder stays, and can confirm nothing.
        for (key, node) in [(b"k", 2), (b"t", 0)] {
            while cluster.server_of(key, 1_000).await != node {
                cluster.cede_key(key, node).await;
                cluster.sleep_ms(5).await;
            }
        }
        cluster.sleep_ms(500).await;
        cluster.crash(3);
        cluster.crash(4);
        cluster.sleep_ms(1_000).await;
        for (node, isolation) in (0..3).flat_map(|node| LEVELS.map(|isolation| (node, isolation))) {
            let begun = cluster.now_ms();
            let refers = move |db: Arc<Db>| async move {
                let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
                let found = [txn.get(b"a").await?, txn.get(b"t").await?];
                assert_eq!(found, [Some(bytes("1")), Some(bytes("1"))]);
                let exist = txn.refer_to(&[bytes("t"), bytes("u"), bytes("x")], Vec::new()).await?;
                assert_eq!(exist, [true, false, true]);
                txn.put(bytes("b"), bytes("2")).await?;
                txn.commit().await
            };
            at(&cluster, node, refers).await.unwrap_or_else(|error| panic!("{node}, {isolation:?}: {error}"));
            let took = cluster.now_ms() - begun;
            let most = if isolation == Isolation::Serializable { 50 } else { 150 };
            assert!(took <= most, "{node}, {isolation:?}: {took} ms");
        }
        // Nor does it hide a circle among the others.
        let locks = async |session: u64, first: &str, second: &str| {
            let mut txn =
                cluster.db(0).expect("it runs").begin(TxnOptions { session, ..TxnOptions::default() });
            txn.lock_row(first.as_bytes(), LockStrength::Exclusive).await.expect("free");
            cluster.sleep_ms(10).await;
            let outcome = txn.lock_row(second.as_bytes(), LockStrength::Exclusive).await;
            txn.rollback().await;
            outcome
        };
        let (older, younger) = tokio::select! {
            biased;
            outcomes = async { futures_util::join!(locks(1, "a", "t"), locks(2, "t", "a")) } => outcomes,
            () = cluster.sleep_ms(500) => panic!("they wait for ever"),
        };
        assert!(older.is_ok() && matches!(younger, Err(TxnError::Deadlock { .. })), "{older:?}, {younger:?}");
        let lost = at(&cluster, 0, |db| get_all(db, Isolation::RepeatableRead, &["a", "k"])).await;
        assert!(matches!(lost, Err(TxnError::Unavailable(_))), "{lost:?}");
    });
}

#[test]
fn a_snapshot_that_a_leaseholder_had_no_say_in_has_what_that_acknowledged_before() {
    for (seed, isolation) in (0..).zip([Isolation::ReadCommitted, Isolation::RepeatableRead]) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let reader = cluster.up().await;
            let (writer, db) = ((reader + 1) % 3, cluster.db(reader).expect("it runs"));
            cluster.split_apart(&bytes("m"), writer).await;
            cluster.sleep_ms(1_000).await;
            // The reader does not hear of its clock.
            for node in [writer, (reader + 2) % 3] {
                cluster.network.set_link(id(node), id(reader), Link { cut: true, ..Link::default() });
            }
            cluster.set_ahead(writer, MOST_OFF_MICROS);
            at(&cluster, writer, |db| async move { put(&db, "t", "new").await }).await.expect("written");
            let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
            txn.get(b"a").await.expect("read");
            cluster.network.heal();
            assert_eq!(txn.get(b"t").await.expect("read"), Some(bytes("new")), "{isolation:?}");
        });
    }
}

/// Only the nodes 0 and 1 start again. Nobody is there to tell of the crew of "k": its keys pass for the first one's, whose leaseholder
/// lacks them. Returns the node of that.
async fn forget_a_crew(cluster: &Cluster) -> usize {
    seat_all(cluster).await;
    at(cluster, 0, |db| put_all(db, Isolation::Serializable, "1".into())).await.expect("written");
    cluster.sleep_ms(500).await;
    for node in 0..5 {
        at(cluster, node, |db| async move { db.store().flush().await }).await.expect("flushes");
        cluster.crash(node);
    }
    for node in 0..2 {
        cluster.start(node).await;
    }
    cluster.server_of(b"a", 3_000).await
}

/// It has gone back to a savepoint, but its record would still have to be where that key is.
#[test]
fn a_large_transaction_whose_first_key_was_refused_has_to_run_again() {
    let cluster = five(0);
    cluster.run(async {
        let here = forget_a_crew(&cluster).await;
        let there = 1 - here;
        cluster.server_of(b"t", 3_000).await;
        for (node, written) in [(there, None), (there, Some("a")), (here, Some("a")), (here, Some("t"))] {
            let mut txn = cluster.db(node).expect("it runs").begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), Some(bytes("1")));
            let savepoint = txn.savepoint();
            assert!(is_retried(&txn.insert_new(vec![(bytes("l"), bytes("2"))]).await));
            txn.rollback_to(savepoint).await.expect("it has its session");
            if let Some(key) = written {
                txn.put(bytes(key), bytes("2")).await.expect("buffered");
            }
            let outcome = txn.commit().await;
            assert!(is_retried(&outcome), "{node}, {written:?}: {outcome:?}");
        }
    });
}

#[test]
fn a_gateway_that_does_not_know_whose_keys_are_is_refused_by_its_own_leaseholder() {
    let cluster = five(0);
    cluster.run(async {
        let db = cluster.db(forget_a_crew(&cluster).await).expect("it runs");
        assert_eq!(db.store().known().find(b"k").map(|range| range.captain()), Some(FIRST_RANGE));
        let begin = || db.begin(TxnOptions::default());
        assert!(is_retried(&begin().get(b"k").await));
        assert!(is_retried(&begin().get_for_update(b"k").await));
        assert!(is_retried(&begin().lock_row(b"k", LockStrength::Share).await));
        assert!(is_retried(&begin().lock_some(&[bytes("k")], LockStrength::Exclusive, 1).await));
        for searches in [false, true] {
            let (mut txn, scan) = (begin(), Scan { start: bytes("k"), end: bytes("l"), reverse: false });
            txn.pass_over(searches);
            assert!(is_retried(&txn.scan(&scan, &mut |_, _| true).await), "{searches}");
        }
        let mut txn = begin();
        txn.put(bytes("k"), bytes("2")).await.expect("buffered");
        assert!(is_retried(&txn.commit().await));
    });
}

#[test]
fn ranges_are_split_and_leases_moved_from_a_node_that_has_none_of_them() {
    let cluster = five(0);
    cluster.run(async {
        seat_all(&cluster).await;
        let asks = |db: Arc<Db>| async move {
            let never = CancelToken::default();
            db.lead_apart(&bytes("m"), &bytes("p"), &never).await?;
            let captain = db.store().known().find(b"m").expect("known").range;
            db.relocate(captain, id(4), &never).await?;
            db.split(&bytes("r")).await?;
            db.survey().await;
            put(&db, "n", "1").await.map(|()| db.store().known().firsts().to_vec())
        };
        let firsts = at(&cluster, 0, asks).await.expect("done");
        assert_eq!(firsts, ["", "k", "m", "p", "r", "t", "w"].map(bytes));
        assert_eq!(cluster.server_of(b"n", 1).await, 4);
    });
}

/// That one goes on answering it, as it hears of no other.
#[test]
fn a_node_that_is_cut_off_with_the_leaseholder_does_not_say_that_it_has_its_locks() {
    let cluster = five(0);
    cluster.run(async {
        let first = cluster.up().await;
        let begin = |node: usize| cluster.db(node).expect("it runs").begin(TxnOptions::default());
        let mut txn = begin(3);
        txn.lock(b"x", LockStrength::Exclusive).await.expect("free");
        txn.keep_locks().await.expect("it has them");
        cluster.isolate(first);
        cluster.isolate(3);
        for (from, to) in [(first, 3), (3, first)] {
            cluster.network.set_link(id(from), id(to), Link::default());
        }
        cluster.sleep_ms(3_000).await;
        let mut other = begin((first + 1) % 3);
        assert!(other.try_lock(b"x", LockStrength::Exclusive).await.expect("asked"));
        assert!(txn.keep_locks().await.is_err());
    });
}

/// As one that was replaced: no store misses it.
#[test]
fn a_dead_node_without_replicas_is_waited_for_once() {
    let cluster = five(0);
    cluster.run(async {
        cluster.up().await;
        let db = |node: usize| cluster.db(node).expect("it runs");
        (0..5).for_each(|node| db(node).on_question(Box::new(|question| question)));
        cluster.sleep_ms(1_000).await;
        cluster.crash(4);
        assert_eq!(db(0).ask_others(bytes("?")).await.len(), 3);
        db(3).survey().await;
        let begun = cluster.now_ms();
        assert_eq!(db(0).ask_others(bytes("?")).await.len(), 3);
        db(3).survey().await;
        assert!(cluster.now_ms() < begun + 100, "{} ms", cluster.now_ms() - begun);
        cluster.sleep_ms(1_000).await;
        // It is back, and far away: the answer that comes too late has the next one waited for.
        cluster.start(4).await;
        db(4).on_question(Box::new(|question| question));
        let far = Link { delay_nanos: (30_000_000, 31_000_000), ..Link::default() };
        cluster.network.set_link(id(4), id(0), far);
        db(0).ask_others(bytes("?")).await;
        cluster.sleep_ms(100).await;
        assert_eq!(db(0).ask_others(bytes("?")).await.len(), 4);
    });
}

#[test]
fn a_merge_of_crews_waits_for_as_long_as_replicas_are_copied() {
    let cluster = five(0);
    cluster.run(async {
        seat_all(&cluster).await;
        let merge = || at(&cluster, 0, |db| async move { db.merge(&bytes("k")).await });
        let cancel = CancelToken::default();
        cancel.cancel();
        let outcome = at(&cluster, 0, |db| async move { db.merge_until(&bytes("k"), &cancel).await }).await;
        assert!(matches!(outcome, Err(TxnError::Canceled)), "{outcome:?}");
        let begun = cluster.now_ms();
        let outcome = merge().await;
        assert!(outcome.is_err() && cluster.now_ms() < begun + 25_000, "nothing is copied: {outcome:?}");
        let copies = async {
            for nodes in [[0, 2, 3], [0, 1, 3], [0, 1, 2]] {
                cluster.sleep_ms(8_000).await;
                seat(&cluster, "k", nodes).await;
            }
        };
        let (outcome, ()) = futures_util::join!(merge(), copies);
        outcome.expect("merged");
    });
}

#[test]
fn nobody_serves_a_crew_who_lacks_one_of_its_ranges() {
    let cluster = five(0);
    cluster.run(async {
        seat_all(&cluster).await;
        // It has the first range, and nothing of the keys behind the other crews.
        seat(&cluster, "a", [0, 1, 4]).await;
        while !cluster.cede_key(b"a", 4).await {
            cluster.sleep_ms(5).await;
        }
        for _ in 0..1_000 {
            assert!(!cluster.db(4).expect("it runs").has_lease());
            cluster.sleep_ms(1).await;
        }
        cluster.leader(3_000).await;
    });
}
