//! Cost regression tests: the requests, log entries and tasks that a TPC-B transaction needs on a
//! gateway that holds none of its rows, and the cost of lock waits.

use std::sync::Arc;

use cairn_kv::engine::{Cf, Engine, WriteBatch};
use cairn_txn::LockStrength::{Exclusive, RowExclusive};
use cairn_txn::rpc::{EmptyRequest, MAX_MESSAGE_BYTES, Request, RequestBody};
use cairn_txn::{CancelToken, Db, DbConfig, Isolation, Txn, TxnOptions};
use futures_util::future::join_all;
use prost::Message;

use super::bytes;
use super::client::assert_nothing_is_left;
use super::nodes::{Cluster, NODES};

const LEVELS: [Isolation; 2] = [Isolation::Serializable, Isolation::ReadCommitted];

/// The node roles: the leaseholder of branches, tellers and history; the leaseholder of accounts;
/// and a gateway without leases.
struct Nodes {
    first: usize,
    accounts: usize,
    gateway: usize,
}

fn cluster() -> Cluster {
    let catalog_locks = Some((bytes("x"), bytes("y")));
    Cluster::new(1, DbConfig { object_keys_start: bytes("x"), catalog_locks, ..DbConfig::default() })
}

async fn setup_shards(cluster: &Cluster, multi_shard: bool) -> (Nodes, Arc<Db>) {
    let first = cluster.start_all().await;
    let nodes = Nodes { first, accounts: (first + 1) % NODES, gateway: (first + 2) % NODES };
    if multi_shard {
        cluster.split_new_shard(&bytes("m"), nodes.accounts).await;
    }
    cluster.sleep_ms(100).await;
    let db = cluster.db(nodes.gateway).expect("node is running");
    // Let the gateway contact both leaseholders first.
    for key in [b"b", b"m"] {
        db.begin(TxnOptions::default()).get(key).await.expect("readable");
    }
    db.fetch_catalog_version().await.expect("catalog version");
    (nodes, db)
}

/// Updates a row as SQL does when the table is not locked yet.
async fn update(db: &Db, txn: &mut Txn, table: &str, row: usize) {
    let key = bytes(&format!("{table}{row}"));
    txn.defer_locks([(bytes(&format!("x{table}")), RowExclusive)], db.catalog_version());
    txn.begin_statement().await.expect("begin");
    txn.snapshot.expect_one_shard(&txn.options);
    txn.get_for_update(&key).await.expect("free");
    txn.put(key, bytes("1")).await.expect("put");
    txn.take_deferred_locks(true).await.expect("current");
}

/// Runs the TPC-B statements on row number `row` of each table. Runs `meanwhile` after the first
/// statement.
async fn transfer(db: &Arc<Db>, isolation: Isolation, row: usize, meanwhile: impl Future<Output = ()>) {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    update(db, &mut txn, "m", row).await;
    meanwhile.await;
    txn.begin_statement().await.expect("begin");
    txn.snapshot.expect_one_shard(&txn.options);
    txn.get(format!("m{row}").as_bytes()).await.expect("held by this transaction");
    update(db, &mut txn, "c", row).await;
    update(db, &mut txn, "b", row).await;
    txn.lock(b"xh", RowExclusive).await.expect("free");
    txn.begin_statement().await.expect("begin");
    txn.snapshot.expect_one_shard(&txn.options);
    txn.put(bytes(&format!("h{row}")), bytes("1")).await.expect("put");
    txn.commit().await.expect("no conflict");
}

/// Returns the total number of log entries that `node` has applied, over all ranges.
fn entries(cluster: &Cluster, node: usize) -> u64 {
    let db = cluster.db(node).expect("node is running");
    let applied = |range| db.store().applied(range).expect("readable").expect("it has a replica");
    db.store().ranges().shard_ids().iter().map(|shard| applied(*shard)).sum()
}

#[test]
fn gateway_sends_one_request_per_row_and_one_to_commit() {
    // Three rows, the lock on the history table, and the commit. With two shards, each participant
    // also gets an end request after the commit is acknowledged.
    for (multi_shard, at_first, at_accounts) in [(false, 5, 0), (true, 5, 3)] {
        let cluster = cluster();
        cluster.run(async {
            let (nodes, db) = setup_shards(&cluster, multi_shard).await;
            let mut expected = [0; NODES];
            (expected[nodes.first], expected[nodes.accounts]) = (at_first, at_accounts);
            for isolation in LEVELS {
                // Make the branch row newer than the snapshot.
                let overtake = async || {
                    super::put(&cluster.db(nodes.first).expect("node is running"), "b0", "2")
                        .await
                        .expect("free");
                };
                let transfers = async || transfer(&db, isolation, 0, overtake()).await;
                let requests = cluster.count_requests(nodes.gateway, transfers).await;
                assert_eq!(requests, expected, "{isolation:?}, multi-shard: {multi_shard}");
            }
        });
    }
}

#[test]
fn cleanup_of_multi_shard_commits_is_batched() {
    const CLIENTS: usize = 4;
    const TXNS_PER_CLIENT: usize = 25;
    let cluster = cluster();
    cluster.run(async {
        let (nodes, db) = setup_shards(&cluster, true).await;
        let peer_frames = || cluster.frames(nodes.first, nodes.accounts);
        let response_frames = || cluster.frames(nodes.accounts, nodes.gateway);
        let before = (entries(&cluster, nodes.first), peer_frames(), response_frames());
        cluster.spawned.lock().clear();
        let client = async |client: usize| {
            for round in 0..TXNS_PER_CLIENT {
                transfer(&db, Isolation::Serializable, client * TXNS_PER_CLIENT + round, async {}).await;
            }
        };
        join_all((0..CLIENTS).map(client)).await;
        cluster.sleep_ms(200).await;
        let (entries, peer_frames) = (entries(&cluster, nodes.first) - before.0, peer_frames() - before.1);
        println!("{entries} entries, {peer_frames} requests between leaseholders");
        // Each commit needs one entry with intents per shard. The cleanup joins those entries.
        let commits = (CLIENTS * TXNS_PER_CLIENT) as u64;
        assert!((2 * commits..2 * commits + commits / 10).contains(&entries), "{entries} entries");
        assert!(peer_frames <= commits / 10, "{peer_frames} requests between leaseholders");
        let mut spawned = cluster.spawned.lock().clone();
        spawned.retain(|name| *name != "log spare");
        assert!(spawned.len() as u64 <= commits / 10, "workers are woken for {spawned:?}");
        // The lock and the commit get immediate responses. The response to the end request shares a
        // frame with a later one.
        let responses = response_frames() - before.2;
        assert!(responses <= 2 * commits + commits / 10, "{responses} frames with responses");
        // A busy shard waits longer for a vote that the last cleanup could join.
        cluster.sleep_ms(400).await;
        for node in 0..NODES {
            let db = cluster.db(node).expect("node is running");
            assert_nothing_is_left(&**db.store().engine(), &db);
        }
    });
}

/// The number of transactions that wait for one row. Long queues occur when the cluster is already
/// overloaded.
const WAITERS: u64 = 20;

/// Returns the number of frames that the waiters' gateway sends to node `to` during 160 ms of
/// waiting. Only waiters with a nonzero `session` check for deadlocks, twice each.
async fn frames_while_waiting(cluster: &Cluster, nodes: &Nodes, to: usize, session: fn(u64) -> u64) -> u64 {
    let db = cluster.db(nodes.gateway).expect("node is running");
    let locks = async |number: u64, for_ms: u64| {
        let mut txn = db.begin(TxnOptions { session: session(number), ..TxnOptions::default() });
        txn.get_for_update(b"b").await.expect("it is free in the end");
        cluster.sleep_ms(for_ms).await;
        txn.rollback().await;
    };
    let others = async {
        cluster.sleep_ms(10).await;
        join_all((0..WAITERS).map(|number| locks(number + 2, 0))).await;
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
fn probes_of_waiting_requests_are_batched() {
    let cluster = cluster();
    cluster.run(async {
        let (nodes, _) = setup_shards(&cluster, true).await;
        cluster.sleep_ms(1_000).await;
        let frames = frames_while_waiting(&cluster, &nodes, nodes.first, |_| 0).await;
        assert!((1..WAITERS).contains(&frames), "{frames} frames");
    });
}

#[test]
fn deadlock_check_sends_one_request_per_node() {
    let cluster = cluster();
    cluster.run(async {
        let (nodes, db) = setup_shards(&cluster, true).await;
        for shard in 1..6 {
            cluster.split_new_shard(&bytes(&format!("m{shard}")), nodes.accounts).await;
        }
        // Let the gateway contact all leaseholders first.
        db.all_locks(&CancelToken::default()).await.expect("all are there");
        cluster.sleep_ms(1_000).await;
        let frames = frames_while_waiting(&cluster, &nodes, nodes.accounts, |number| number).await;
        assert!(frames < 3 * WAITERS, "{frames} frames");
    });
}

/// The transport stops the node if a frame is far above the size limit.
#[test]
fn wait_queue_report_fits_in_one_message() {
    const KEY_BYTES: usize = 60 << 10;
    let cluster = cluster();
    cluster.run(async {
        let first = cluster.start_all().await;
        // The queues of each shard alone would fit.
        cluster.split_new_shard(&bytes("Z"), first).await;
        cluster.sleep_ms(100).await;
        let db = cluster.db(first).expect("node is running");
        let locks = async |number: u8| {
            let key = vec![b'A' + number / 2; KEY_BYTES];
            let mut txn = db.begin(TxnOptions::default());
            txn.lock_row(&key, Exclusive).await.expect("it is free in the end");
            cluster.sleep_ms(100).await;
            txn.rollback().await;
        };
        let query_queues = async {
            cluster.sleep_ms(50).await;
            let request =
                Request { body: Some(RequestBody::ListWaitQueues(EmptyRequest {})), ..Request::default() };
            db.serve(request.encode_to_vec().into()).await.len()
        };
        let (_, response) = futures_util::join!(join_all((0..100).map(locks)), query_queues);
        assert!((KEY_BYTES..=MAX_MESSAGE_BYTES).contains(&response), "{response} bytes");
    });
}

#[test]
fn reader_does_not_wait_for_the_intent_resolution_batch() {
    let cluster = cluster();
    cluster.run(async {
        let (_, db) = setup_shards(&cluster, true).await;
        for (row, table) in ["b", "m"].into_iter().enumerate() {
            cluster.sleep_ms(300).await;
            transfer(&db, Isolation::Serializable, row, async {}).await;
            let start_ms = cluster.now_ms();
            let found = super::get(&db, &format!("{table}{row}")).await.expect("readable");
            assert_eq!(found, Some(bytes("1")));
            assert!(cluster.now_ms() - start_ms < 15, "{table}: after {} ms", cluster.now_ms() - start_ms);
        }
    });
}

/// A restarting node abandons one such request, and a node that receives no responses abandons two
/// per second.
#[test]
fn span_subscription_request_expires() {
    let cluster = cluster();
    cluster.run(async {
        let (_, db) = setup_shards(&cluster, false).await;
        let version =
            db.wait_for_span_commit(Default::default()).await.expect("the first call returns at once");
        tokio::select! {
            biased;
            response = db.wait_for_span_commit(version) => panic!("nothing was committed: {response:?}"),
            () = cluster.sleep_ms(1_000) => assert_eq!(cluster.running_tasks("request"), 1),
        }
        cluster.sleep_ms(30_000).await;
        assert_eq!(cluster.running_tasks("request"), 0);
    });
}

/// The engine keeps the deleted intents of past commits for a while, and scanning over them would
/// lengthen the outage.
#[test]
fn new_leaseholder_does_not_scan_locks_of_other_shards() {
    let cluster = cluster();
    cluster.run(async {
        let (nodes, _) = setup_shards(&cluster, true).await;
        // Any scan that reaches this malformed entry fails.
        let mut unreadable = WriteBatch::default();
        unreadable.put(Cf::Lock, bytes("n"), bytes(""));
        cluster.machines[nodes.gateway].engine.write(&unreadable).expect("written");
        while !cluster.transfer_lease(nodes.first, nodes.gateway).await {
            cluster.sleep_ms(5).await;
        }
        cluster.sleep_ms(200).await;
        assert_eq!(cluster.wait_for_leader(1_000).await, nodes.gateway);
    });
}
