//! What a transaction of TPC-B costs at a gateway that has none of its rows: requests, and entries of the logs.

use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine, WriteBatch};
use cairn_txn::LockStrength::{Exclusive, RowExclusive};
use cairn_txn::wire::{Body, Draw, MAX_MESSAGE_BYTES, Request};
use cairn_txn::{CancelToken, Db, DbConfig, Isolation, Txn, TxnOptions};
use futures_util::future::join_all;
use prost::Message;

use super::bytes;
use super::client::assert_nothing_is_left;
use super::cluster::{Cluster, NODES};

const LEVELS: [Isolation; 2] = [Isolation::Serializable, Isolation::ReadCommitted];

/// The nodes that lead branches, tellers and history; the accounts; and nothing.
struct Nodes {
    first: usize,
    accounts: usize,
    gateway: usize,
}

fn cluster() -> Cluster {
    let catalog_locks = Some((bytes("x"), bytes("y")));
    Cluster::new(1, DbConfig { objects: bytes("x"), catalog_locks, ..DbConfig::default() })
}

async fn lay_out(cluster: &Cluster, is_apart: bool) -> (Nodes, Arc<Db>) {
    let first = cluster.up().await;
    let nodes = Nodes { first, accounts: (first + 1) % NODES, gateway: (first + 2) % NODES };
    if is_apart {
        cluster.split_apart(&bytes("m"), nodes.accounts).await;
    }
    cluster.sleep_ms(100).await;
    let db = cluster.db(nodes.gateway).expect("it runs");
    // The gateway meets the leaseholders.
    for key in [b"b", b"m"] {
        db.begin(TxnOptions::default()).get(key).await.expect("readable");
    }
    db.ask_watch().await.expect("watch");
    (nodes, db)
}

/// As SQL changes a row of a table that is not locked yet.
async fn update(db: &Db, txn: &mut Txn, table: &str, row: usize) {
    let key = bytes(&format!("{table}{row}"));
    txn.lock_later([(bytes(&format!("x{table}")), RowExclusive)], db.watch());
    txn.begin_statement().await.expect("it runs");
    txn.works_on_one_row();
    txn.get_for_update(&key).await.expect("free");
    txn.put(key, bytes("1")).await.expect("put");
    txn.lock_now(true).await.expect("current");
}

/// The statements of TPC-B, on rows of one number; `meanwhile` comes behind the first.
async fn transfer(db: &Arc<Db>, isolation: Isolation, row: usize, meanwhile: impl Future<Output = ()>) {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    update(db, &mut txn, "m", row).await;
    meanwhile.await;
    txn.begin_statement().await.expect("it runs");
    txn.works_on_one_row();
    txn.get(format!("m{row}").as_bytes()).await.expect("its own");
    update(db, &mut txn, "c", row).await;
    update(db, &mut txn, "b", row).await;
    txn.lock(b"xh", RowExclusive).await.expect("free");
    txn.begin_statement().await.expect("it runs");
    txn.works_on_one_row();
    txn.put(bytes(&format!("h{row}")), bytes("1")).await.expect("put");
    txn.commit().await.expect("nobody is in its way");
}

/// Entries of all logs so far.
fn entries(cluster: &Cluster, node: usize) -> u64 {
    let db = cluster.db(node).expect("it runs");
    let applied = |range| db.store().applied(range).expect("readable").expect("it has a replica");
    db.store().ranges().iter().map(|range| applied(range.range)).sum()
}

#[test]
fn a_gateway_asks_once_for_each_row_and_once_for_the_commit() {
    // Three rows, the lock of the history, and the commit; over crews both sessions are ended behind the answer.
    for (is_apart, at_first, at_accounts) in [(false, 5, 0), (true, 5, 3)] {
        let cluster = cluster();
        cluster.run(async {
            let (nodes, db) = lay_out(&cluster, is_apart).await;
            let mut expected = [0; NODES];
            (expected[nodes.first], expected[nodes.accounts]) = (at_first, at_accounts);
            for isolation in LEVELS {
                // The branch is newer than the snapshot.
                let overtake = async || {
                    super::put(&cluster.db(nodes.first).expect("it runs"), "b0", "2").await.expect("free");
                };
                let transfers = async || transfer(&db, isolation, 0, overtake()).await;
                let requests = cluster.requests(nodes.gateway, transfers).await;
                assert_eq!(requests, expected, "{isolation:?}, apart: {is_apart}");
            }
        });
    }
}

#[test]
fn what_follows_the_answer_to_commits_over_crews_is_shared() {
    const CLIENTS: usize = 4;
    const EACH: usize = 25;
    let cluster = cluster();
    cluster.run(async {
        let (nodes, db) = lay_out(&cluster, true).await;
        let between = || cluster.frames(nodes.first, nodes.accounts);
        let answered = || cluster.frames(nodes.accounts, nodes.gateway);
        let before = (entries(&cluster, nodes.first), between(), answered());
        cluster.spawned.lock().clear();
        let client = async |client: usize| {
            for turn in 0..EACH {
                transfer(&db, Isolation::Serializable, client * EACH + turn, async {}).await;
            }
        };
        join_all((0..CLIENTS).map(client)).await;
        cluster.sleep_ms(200).await;
        let (entries, between) = (entries(&cluster, nodes.first) - before.0, between() - before.1);
        println!("{entries} entries, {between} requests between leaseholders");
        // Intents at both crews, and little else.
        let commits = (CLIENTS * EACH) as u64;
        assert!((2 * commits..2 * commits + commits / 3).contains(&entries), "{entries} entries");
        assert!(between <= commits / 10, "{between} requests between leaseholders");
        let mut spawned = cluster.spawned.lock().clone();
        spawned.retain(|name| *name != "log spare");
        assert!(spawned.len() as u64 <= commits / 10, "workers are woken for {spawned:?}");
        // The lock and the commit are answered at once, the end of the session with one of the next.
        let answers = answered() - before.2;
        assert!(answers <= 2 * commits + commits / 10, "{answers} frames with answers");
        for node in 0..NODES {
            let db = cluster.db(node).expect("it runs");
            assert_nothing_is_left(&**db.store().engine(), &db);
        }
    });
}

/// So many wait for one row: many do where the cluster has too much to do already.
const WAITING: u64 = 20;

/// The frames that their gateway sends to a node in 160 ms of that. Only those with a `session` look for circles, twice each.
async fn frames_of_waiting(cluster: &Cluster, nodes: &Nodes, to: usize, session: fn(u64) -> u64) -> u64 {
    let db = cluster.db(nodes.gateway).expect("it runs");
    let locks = async |number: u64, for_ms: u64| {
        let mut txn = db.begin(TxnOptions { session: session(number), ..TxnOptions::default() });
        txn.get_for_update(b"b").await.expect("it is free in the end");
        cluster.sleep_ms(for_ms).await;
        txn.rollback().await;
    };
    let others = async {
        cluster.sleep_ms(10).await;
        join_all((0..WAITING).map(|number| locks(number + 2, 0))).await;
    };
    let counts = async {
        cluster.sleep_ms(30).await;
        let before = cluster.frames(nodes.gateway, to);
        cluster.sleep_ms(160).await;
        cluster.frames(nodes.gateway, to) - before
    };
    let ((), (), frames) = futures_util::join!(locks(1, 200), others, counts);
    frames
}

#[test]
fn those_who_wait_ask_after_their_calls_together() {
    let cluster = cluster();
    cluster.run(async {
        let (nodes, _) = lay_out(&cluster, true).await;
        cluster.sleep_ms(1_000).await;
        let frames = frames_of_waiting(&cluster, &nodes, nodes.first, |_| 0).await;
        assert!((1..WAITING).contains(&frames), "{frames} frames");
    });
}

#[test]
fn a_look_for_circles_asks_a_node_once_for_all_of_its_crews() {
    let cluster = cluster();
    cluster.run(async {
        let (nodes, db) = lay_out(&cluster, true).await;
        for crew in 1..6 {
            cluster.split_apart(&bytes(&format!("m{crew}")), nodes.accounts).await;
        }
        // The gateway meets the leaseholders.
        db.all_locks(&CancelToken::default()).await.expect("all are there");
        cluster.sleep_ms(1_000).await;
        let frames = frames_of_waiting(&cluster, &nodes, nodes.accounts, |number| number).await;
        assert!(frames < 3 * WAITING, "{frames} frames");
    });
}

/// A transport stops its node for a frame that is much longer.
#[test]
fn what_a_node_tells_of_its_queues_fits_a_message() {
    const KEY_BYTES: usize = 60 << 10;
    let cluster = cluster();
    cluster.run(async {
        let first = cluster.up().await;
        // The queues of each crew would fit.
        cluster.split_apart(&bytes("Z"), first).await;
        cluster.sleep_ms(100).await;
        let db = cluster.db(first).expect("it runs");
        let locks = async |number: u8| {
            let key = vec![b'A' + number / 2; KEY_BYTES];
            let mut txn = db.begin(TxnOptions::default());
            txn.lock_row(&key, Exclusive).await.expect("it is free in the end");
            cluster.sleep_ms(100).await;
            txn.rollback().await;
        };
        let asks = async {
            cluster.sleep_ms(50).await;
            let request = Request { body: Some(Body::AskQueues(Draw {})), ..Request::default() };
            db.serve(request.encode_to_vec().into()).await.len()
        };
        let (_, told) = futures_util::join!(join_all((0..100).map(locks)), asks);
        assert!((KEY_BYTES..=MAX_MESSAGE_BYTES).contains(&told), "{told} bytes");
    });
}

#[test]
fn who_wants_a_key_does_not_wait_for_others_to_share_its_end() {
    let cluster = cluster();
    cluster.run(async {
        let (_, db) = lay_out(&cluster, true).await;
        for (row, table) in ["b", "m"].into_iter().enumerate() {
            cluster.sleep_ms(300).await;
            transfer(&db, Isolation::Serializable, row, async {}).await;
            let begun = cluster.now_ms();
            let found = super::get(&db, &format!("{table}{row}")).await.expect("readable");
            assert_eq!(found, Some(bytes("1")));
            assert!(cluster.now_ms() - begun < 15, "{table}: after {} ms", cluster.now_ms() - begun);
        }
    });
}

/// As a node that restarts leaves one, and one that hears no answers two each second.
#[test]
fn a_question_for_followed_commits_is_not_kept_for_ever() {
    let cluster = cluster();
    cluster.run(async {
        let (_, db) = lay_out(&cluster, false).await;
        let known = db.follow(Default::default()).await.expect("a lease is news");
        tokio::select! {
            biased;
            told = db.follow(known) => panic!("nothing was committed: {told:?}"),
            () = cluster.sleep_ms(1_000) => assert_eq!(cluster.running("request"), 1),
        }
        cluster.sleep_ms(30_000).await;
        assert_eq!(cluster.running("request"), 0);
    });
}

/// The engine keeps the intents of past commits for a while, and to pass them adds to an outage.
#[test]
fn a_new_leaseholder_does_not_go_through_the_locks_of_other_crews() {
    let cluster = cluster();
    cluster.run(async {
        let (nodes, _) = lay_out(&cluster, true).await;
        // Whoever comes across it fails.
        let mut unreadable = WriteBatch::default();
        unreadable.put(Cf::Lock, bytes("n"), bytes(""));
        cluster.machines[nodes.gateway].engine.write(&unreadable).expect("written");
        while !cluster.cede(nodes.first, nodes.gateway).await {
            cluster.sleep_ms(5).await;
        }
        cluster.sleep_ms(200).await;
        assert_eq!(cluster.leader(1_000).await, nodes.gateway);
    });
}
