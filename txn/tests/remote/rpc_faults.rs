//! Tests of remote transactions when requests to the leaseholder are lost, delayed or duplicated,
//! when the leaseholder restarts, and when the gateway dies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::engine::Cf;
use cairn_kv::env::Runtime;
use cairn_txn::{CancelToken, Db, DbConfig, Read, Scan, Txn, TxnError, TxnOptions};

use super::support::{RESEND_DELAY, RpcFault, TestRuntime, World};

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn tiny_buffer_config() -> DbConfig {
    DbConfig { max_buffer_bytes: 1, ..DbConfig::default() }
}

async fn get(db: &Arc<Db>, key: &str) -> Option<Bytes> {
    db.begin(TxnOptions::default()).get(key.as_bytes()).await.expect("get")
}

async fn put(txn: &mut Txn, key: &str, value: &str) {
    txn.put(bytes(key), bytes(value)).await.expect("put");
}

fn has_intents(world: &World) -> bool {
    let mut iter = world.engine.iter(Cf::Lock, b"", b"").expect("an iterator");
    iter.seek_to_first();
    iter.valid()
}

/// The response to a commit never arrives, and the leaseholder restarts. The commit marker, or its
/// absence, tells the new leaseholder whether the commit took effect.
#[test]
fn a_lost_commit_is_found_by_its_marker() {
    for config in [DbConfig::default(), tiny_buffer_config()] {
        for is_executed in [true, false] {
            let world = World::new(21);
            let db = world.open(config.clone());
            let (restarted, config) = (world.clone(), config.clone());
            world.executor.run(async move {
                let runtime = TestRuntime(Arc::clone(&restarted.executor));
                let mut txn = db.begin(TxnOptions::default());
                assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
                put(&mut txn, "a", "1").await;
                put(&mut txn, "b", "1").await;
                if config.max_buffer_bytes == 1 {
                    // Let through the request that flushes the rest of the buffer before the
                    // commit.
                    restarted.rpc.queue_faults(&[RpcFault::Delivered]);
                }
                restarted.rpc.queue_faults(&[if is_executed {
                    RpcFault::ResponseLost
                } else {
                    RpcFault::RequestLost
                }]);
                restarted.rpc.set_default_fault(Some(RpcFault::NotSent));
                let (sender, committed) = tokio::sync::oneshot::channel();
                runtime.spawn(
                    "commit",
                    Box::pin(async move { sender.send(txn.commit().await).expect("awaited") }),
                );
                runtime.sleep(Duration::from_millis(50)).await;
                restarted.open_leaseholder(config).await;
                restarted.rpc.set_default_fault(None);
                let committed = committed.await.expect("task completes");
                let found = (get(&db, "a").await, get(&db, "b").await);
                if is_executed {
                    committed.expect("the marker is found");
                    assert_eq!(found, (Some(bytes("1")), Some(bytes("1"))));
                } else {
                    assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
                    assert_eq!(found, (None, None));
                }
            });
            assert!(!has_intents(&world));
        }
    }
}

/// A transaction that holds no state on the leaseholder is unaffected by its restart.
#[test]
fn commit_without_locks_survives_a_leaseholder_restart() {
    for fault in [RpcFault::ResponseLost, RpcFault::RequestLost, RpcFault::Late] {
        let world = World::new(28);
        let db = world.open(DbConfig::default());
        let (restarted, executor) = (world.clone(), Arc::clone(&world.executor));
        let committed = world.executor.run(async move {
            let runtime = TestRuntime(executor);
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get(b"b").await.expect("get"), None);
            put(&mut txn, "a", "1").await;
            restarted.rpc.queue_faults(&[fault]);
            restarted.rpc.set_default_fault(Some(RpcFault::NotSent));
            let (sender, committed) = tokio::sync::oneshot::channel();
            runtime
                .spawn("commit", Box::pin(async move { sender.send(txn.commit().await).expect("awaited") }));
            runtime.sleep(Duration::from_millis(50)).await;
            restarted.open_leaseholder(DbConfig::default()).await;
            restarted.rpc.set_default_fault(None);
            let committed = committed.await.expect("task completes").expect("commit");
            assert_eq!(get(&db, "a").await, Some(bytes("1")));
            committed
        });
        // The commit took effect exactly once.
        let mut iter = world.engine.iter(Cf::History, b"", b"").expect("an iterator");
        iter.seek_to_first();
        assert!(!iter.valid(), "{fault:?}: it was written again");
        assert_eq!(cairn_kv::mvcc::newest(&*world.engine, b"a").expect("reads").0, committed);
    }
}

/// If the leaseholder stays unreachable, the outcome of a commit that was sent is unknown.
#[test]
fn commit_without_a_response_is_ambiguous() {
    for (first, is_known) in
        [(RpcFault::ResponseLost, false), (RpcFault::RequestLost, false), (RpcFault::NotSent, true)]
    {
        let world = World::new(22);
        let db = world.open(DbConfig::default());
        let rpc = Arc::clone(&world.rpc);
        world.executor.run(async move {
            let mut txn = db.begin(TxnOptions::default());
            txn.read_ts().await.expect("a snapshot");
            put(&mut txn, "a", "1").await;
            rpc.queue_faults(&[first]);
            rpc.set_default_fault(Some(RpcFault::NotSent));
            match txn.commit().await {
                Err(TxnError::Ambiguous(_)) => assert!(!is_known),
                Err(TxnError::Unavailable(_)) => assert!(is_known),
                other => panic!("{other:?}"),
            }
        });
    }
}

#[test]
fn a_gateway_that_dies_leaves_nothing_behind() {
    for config in [DbConfig::default(), tiny_buffer_config()] {
        let world = World::new(23);
        let db = world.open(config.clone());
        let (rpc, other) = (Arc::clone(&world.rpc), world.clone());
        world.executor.run(async move {
            let runtime = TestRuntime(Arc::clone(&other.executor));
            let mut txn = db.begin(TxnOptions::default());
            assert_eq!(txn.get_for_update(b"a").await.expect("free"), None);
            put(&mut txn, "a", "1").await;
            put(&mut txn, "b", "1").await;
            // Two transactions wait for the lock: one on another node and one on the same gateway.
            let survivor = other.open_gateway(3, config).await;
            let (sender, done) = tokio::sync::oneshot::channel();
            let waiting = async move {
                let mut txn = survivor.begin(TxnOptions::default());
                let found = txn.get_for_update(b"a").await;
                txn.rollback().await;
                sender.send(found).expect("awaited");
            };
            runtime.spawn("survivor", Box::pin(waiting));
            let dying = Arc::clone(&db);
            let own = async move {
                let mut txn = dying.begin(TxnOptions::default());
                assert!(txn.get_for_update(b"a").await.is_err(), "the leaseholder dropped the transaction");
            };
            runtime.spawn("own", Box::pin(own));
            while rpc.leaseholder().describe_locks().matches("0=X").count() < 3 {
                runtime.sleep(Duration::from_millis(1)).await;
            }
            rpc.leaseholder().remove_gateway(db.gateway().expect("gateway is remote"));
            assert_eq!(done.await.expect("task completes").expect("granted"), None);
            runtime.sleep(Duration::from_millis(100)).await;
            assert_eq!(rpc.leaseholder().describe_locks(), "");
            // The gateway was in fact alive. Its open transactions are lost, but it can run new
            // ones.
            assert!(matches!(txn.commit().await, Err(TxnError::Retry { .. })));
            let mut again = db.begin(TxnOptions::default());
            put(&mut again, "a", "2").await;
            again.commit().await.expect("commit");
            assert_eq!(get(&db, "a").await, Some(bytes("2")));
            assert_eq!(get(&db, "b").await, None);
        });
        assert!(!has_intents(&world));
    }
}

/// The error must be retryable, not a cancellation, because the client canceled nothing.
#[test]
fn waiter_can_retry_after_its_gateway_is_declared_dead() {
    let world = World::new(23);
    let db = world.open(DbConfig::default());
    let (rpc, runtime) = (Arc::clone(&world.rpc), TestRuntime(Arc::clone(&world.executor)));
    world.executor.run(async move {
        let local = rpc.leaseholder();
        let (mut holder, mut txn) = (local.begin(TxnOptions::default()), db.begin(TxnOptions::default()));
        holder.get_for_update(b"a").await.expect("free");
        let expire_gateway = async {
            runtime.sleep(Duration::from_millis(100)).await;
            local.remove_gateway(db.gateway().expect("gateway is remote"));
        };
        let (found, ()) = futures_util::join!(txn.get_for_update(b"a"), expire_gateway);
        assert!(matches!(found, Err(TxnError::Retry { .. })), "{found:?}");
    });
}

#[test]
fn gateway_restart_ends_its_earlier_transactions() {
    let world = World::new(24);
    let db = world.open(DbConfig::default());
    let (rpc, other) = (Arc::clone(&world.rpc), world.clone());
    world.executor.run(async move {
        let runtime = TestRuntime(Arc::clone(&other.executor));
        let mut txn = db.begin(TxnOptions::default());
        txn.get_for_update(b"a").await.expect("free");
        assert_ne!(rpc.leaseholder().describe_locks(), "");
        let again = other.open_gateway(2, DbConfig::default()).await;
        get(&again, "a").await;
        runtime.sleep(Duration::from_millis(10)).await;
        assert_eq!(rpc.leaseholder().describe_locks(), "");
        std::mem::forget(txn);
    });
}

#[test]
fn lock_wait_can_be_canceled() {
    let world = World::new(25);
    let db = world.open(DbConfig::default());
    let (rpc, executor) = (Arc::clone(&world.rpc), Arc::clone(&world.executor));
    world.executor.run(async move {
        let runtime = TestRuntime(executor);
        let mut first = db.begin(TxnOptions { session: 1, ..TxnOptions::default() });
        first.get_for_update(b"a").await.expect("free");
        let cancel = CancelToken::default();
        let options = TxnOptions { session: 2, cancel: cancel.clone(), ..TxnOptions::default() };
        let mut second = db.begin(options);
        let (sender, done) = tokio::sync::oneshot::channel();
        let waiting = async move {
            let result = second.get_for_update(b"a").await;
            sender.send((result, second)).unwrap_or_else(|_| panic!("awaited"));
        };
        runtime.spawn("second", Box::pin(waiting));
        while !rpc.leaseholder().describe_locks().contains("<- 2=X") {
            runtime.yield_now().await;
        }
        // The first cancel request is lost.
        rpc.queue_faults(&[RpcFault::RequestLost]);
        cancel.cancel();
        let (result, mut second) = done.await.expect("task completes");
        assert!(matches!(result, Err(TxnError::Canceled)), "{result:?}");
        assert_eq!(rpc.leaseholder().describe_locks(), "a: 1=X\n");
        second.rollback().await;
        first.rollback().await;
        assert_eq!(rpc.leaseholder().describe_locks(), "");
    });
}

/// The gateway considers the transaction ended by its commit, but an older open transaction keeps
/// it from reporting that to the leaseholder.
#[test]
fn first_request_arriving_after_the_commit_starts_nothing() {
    for faults in [&[RpcFault::Held][..], &[RpcFault::ResponseLost, RpcFault::Held][..]] {
        let world = World::new(37);
        let db = world.open(DbConfig::default());
        let (rpc, executor, faults) = (Arc::clone(&world.rpc), Arc::clone(&world.executor), faults.to_vec());
        world.executor.run(async move {
            let runtime = TestRuntime(executor);
            let mut older = db.begin(TxnOptions { session: 1, ..TxnOptions::default() });
            older.get_for_update(b"c").await.expect("free");
            let cancel = CancelToken::default();
            let mut txn =
                db.begin(TxnOptions { session: 2, cancel: cancel.clone(), ..TxnOptions::default() });
            rpc.queue_faults(&faults);
            let cancels = async {
                runtime.sleep(Duration::from_millis(50)).await;
                cancel.cancel();
            };
            let (locked, ()) = futures_util::join!(txn.get_for_update(b"a"), cancels);
            assert!(matches!(locked, Err(TxnError::Canceled)), "{locked:?}");
            cancel.reset();
            put(&mut txn, "b", "1").await;
            let committed = txn.commit().await;
            assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
            rpc.deliver();
            runtime.sleep(Duration::from_millis(50)).await;
            assert_eq!(rpc.leaseholder().describe_locks(), "c: 1=X\n", "{faults:?}");
            older.rollback().await;
        });
    }
}

/// An older open transaction keeps the gateway from reporting that this one has ended.
#[test]
fn final_request_rejected_up_front_leaves_nothing_behind() {
    for commits in [true, false] {
        let world = World::new(38);
        let db = world.open(tiny_buffer_config());
        let (rpc, inside) = (Arc::clone(&world.rpc), world.clone());
        world.executor.run(async move {
            let mut older = db.begin(TxnOptions { session: 1, ..TxnOptions::default() });
            older.get_for_update(b"c").await.expect("free");
            let mut txn = db.begin(TxnOptions { session: 2, ..TxnOptions::default() });
            txn.get_for_update(b"d").await.expect("free");
            put(&mut txn, "a", "1").await;
            put(&mut txn, "b", "1").await;
            if commits {
                // Let through the request that flushes the rest of the buffer before the commit.
                rpc.queue_faults(&[RpcFault::Delivered]);
            }
            // Reject the final request and the first attempts to end the transaction after it.
            rpc.queue_faults(&[RpcFault::Rejected; 3]);
            if commits {
                let committed = txn.commit().await;
                assert!(matches!(committed, Err(TxnError::Unavailable(_))), "{committed:?}");
            } else {
                txn.rollback().await;
            }
            TestRuntime(Arc::clone(&inside.executor)).sleep(Duration::from_millis(300)).await;
            assert_eq!(rpc.leaseholder().describe_locks(), "c: 1=X\n", "{commits}");
            assert!(!has_intents(&inside), "{commits}");
            older.rollback().await;
        });
    }
}

/// The read set does not fit in the commit request.
#[test]
fn large_read_set_is_sent_ahead_of_the_commit() {
    for is_changed in [false, true] {
        let world = World::new(26);
        let db = world.open(DbConfig::default());
        world.executor.run(async move {
            let mut txn = db.begin(TxnOptions::default());
            let long = "k".repeat(1_000);
            let keys: Vec<Bytes> = (0..2_000).map(|number| bytes(&format!("{long}{number:04}"))).collect();
            let mut found = 0;
            let mut count = |_: usize, value: Option<&[u8]>| {
                found += usize::from(value.is_some());
                true
            };
            assert_eq!(txn.get_many(&keys, Read::PLAIN, &mut count).await.expect("get"), keys.len());
            assert_eq!(found, 0);
            if is_changed {
                let mut other = db.begin(TxnOptions::default());
                other.put(keys[7].clone(), bytes("1")).await.expect("put");
                other.commit().await.expect("commit");
                // This reader sees `other`'s write but not the write below, so `txn` cannot be
                // serialized before `other`.
                assert_eq!(db.begin(TxnOptions::default()).get(b"z").await.expect("get"), None);
            }
            put(&mut txn, "z", "1").await;
            let committed = txn.commit().await;
            assert_eq!(committed.is_ok(), !is_changed, "{committed:?}");
        });
    }
}

/// Garbage collection runs after the snapshot is acquired but before its first read.
#[test]
fn snapshot_is_protected_from_gc_once_acquired() {
    let world = World::new(27);
    let db = world.open(DbConfig::default());
    let (rpc, executor) = (Arc::clone(&world.rpc), Arc::clone(&world.executor));
    world.executor.run(async move {
        for value in ["1", "2"] {
            let mut txn = db.begin(TxnOptions::default());
            put(&mut txn, "a", value).await;
            txn.commit().await.expect("commit");
            if value == "1" {
                // Wait until the leaseholder learns that the gateway has no open snapshots.
                TestRuntime(Arc::clone(&executor)).sleep(Duration::from_secs(2)).await;
                let mut early = db.begin(TxnOptions::default());
                let snapshot_ts = early.read_ts().await.expect("a snapshot");
                let mut other = rpc.leaseholder().begin(TxnOptions::default());
                other.put(bytes("a"), bytes("3")).await.expect("put");
                other.commit().await.expect("commit");
                rpc.leaseholder().collect_all_garbage(&CancelToken::default()).await.expect("collect");
                assert_eq!(early.get(b"a").await.expect("get"), Some(bytes("1")));
                assert_eq!(early.read_ts().await.expect("a snapshot"), snapshot_ts);
            }
        }
    });
}

#[test]
fn non_leaseholder_redirects_to_the_leaseholder() {
    let world = World::new(29);
    let third = world.open(DbConfig::default());
    world.rpc.register(3, third);
    let other = world.clone();
    world.executor.run(async move {
        let db = other.open_gateway_to(4, 3, DbConfig::default()).await;
        let mut txn = db.begin(TxnOptions::default());
        put(&mut txn, "a", "1").await;
        txn.commit().await.expect("commit");
        assert_eq!(get(&db, "a").await, Some(bytes("1")));
    });
}

/// Slot versions restart from zero with the leaseholder, so an old one can wrongly suggest that
/// nothing was written.
#[test]
fn slot_version_from_an_earlier_lease_is_ignored() {
    let world = World::new(30);
    let db = world.open(DbConfig::default());
    let restarted = world.clone();
    world.executor.run(async move {
        let mut first = db.begin(TxnOptions::default());
        put(&mut first, "a", "0").await;
        first.commit().await.expect("commit");
        let mut txn = db.begin(TxnOptions::default());
        assert_eq!(txn.get(b"a").await.expect("get"), Some(bytes("0")));
        restarted.open_leaseholder(DbConfig::default()).await;
        let mut other = db.begin(TxnOptions::default());
        put(&mut other, "a", "1").await;
        other.commit().await.expect("commit");
        put(&mut txn, "a", "2").await;
        let committed = txn.commit().await;
        assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
    });
}

/// A gateway hangs after sending a commit and is declared dead. It must still determine the
/// outcome, even if the commit was the transaction's first request to the leaseholder.
#[test]
fn commit_outcome_is_found_after_the_gateway_is_declared_dead() {
    for (config, fault, locks) in [
        (DbConfig::default(), RpcFault::ResponseLostThenResent, false),
        (DbConfig::default(), RpcFault::ResponseLostThenResent, true),
        (tiny_buffer_config(), RpcFault::ResponseLostThenResent, true),
        (DbConfig::default(), RpcFault::RequestLostThenResent, false),
        (DbConfig::default(), RpcFault::RequestLostThenResent, true),
        (tiny_buffer_config(), RpcFault::RequestLostThenResent, true),
    ] {
        let world = World::new(35);
        let db = world.open(config.clone());
        let (rpc, executor) = (Arc::clone(&world.rpc), Arc::clone(&world.executor));
        world.executor.run(async move {
            let runtime = TestRuntime(executor);
            let mut txn = db.begin(TxnOptions::default());
            txn.read_ts().await.expect("a snapshot");
            if locks {
                txn.get_for_update(b"a").await.expect("free");
            }
            put(&mut txn, "a", "1").await;
            put(&mut txn, "b", "1").await;
            if config.max_buffer_bytes == 1 {
                // Let through the request that flushes the rest of the buffer before the commit.
                rpc.queue_faults(&[RpcFault::Delivered]);
            }
            rpc.queue_faults(&[fault]);
            let (sender, committed) = tokio::sync::oneshot::channel();
            runtime
                .spawn("commit", Box::pin(async move { sender.send(txn.commit().await).expect("awaited") }));
            runtime.sleep(RESEND_DELAY / 2).await;
            rpc.leaseholder().remove_gateway(db.gateway().expect("gateway is remote"));
            let committed = committed.await.expect("task completes");
            let found = (get(&db, "a").await, get(&db, "b").await);
            if fault == RpcFault::ResponseLostThenResent || !locks {
                committed.expect("the commit took effect or can be resent");
                assert_eq!(found, (Some(bytes("1")), Some(bytes("1"))));
            } else {
                assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
                assert_eq!(found, (None, None));
            }
        });
        let mut iter = world.engine.iter(Cf::History, b"", b"").expect("an iterator");
        iter.seek_to_first();
        assert!(!iter.valid(), "it was written again");
        assert!(!has_intents(&world));
    }
}

/// The clocks of two nodes issue the same timestamp, one to a commit and the other to a snapshot.
#[test]
fn snapshot_includes_a_commit_at_its_exact_timestamp() {
    let world = World::new(36);
    let db = world.open(DbConfig::default());
    let rpc = Arc::clone(&world.rpc);
    world.executor.run(async move {
        let local = rpc.leaseholder();
        let mut txn = db.begin(TxnOptions::default());
        txn.read_ts().await.expect("a snapshot");
        // The leaseholder's clock runs ahead of the gateway's.
        local.store().hlc().observe(local.now().await.expect("now").add_micros(50_000));
        let mut other = local.begin(TxnOptions::default());
        put(&mut other, "a", "1").await;
        let commit_ts = other.commit().await.expect("commit");
        txn.refresh_to(commit_ts.prev()).await.expect("it has read nothing");
        assert_eq!(txn.read_ts().await.expect("a snapshot"), commit_ts);
        assert_eq!(txn.get_for_update(b"a").await.expect("free"), Some(bytes("1")));
        put(&mut txn, "a", "2").await;
        assert!(txn.commit().await.expect("commit") > commit_ts);
        assert_eq!(get(&db, "a").await, Some(bytes("2")));
    });
}

/// The outcome of a commit must also be found if another transaction is the first to learn that the
/// gateway was declared dead.
#[test]
fn commit_is_not_attributed_to_another_gateway() {
    let world = World::new(31);
    let db = world.open(DbConfig::default());
    let (rpc, executor) = (Arc::clone(&world.rpc), Arc::clone(&world.executor));
    world.executor.run(async move {
        let runtime = TestRuntime(executor);
        let mut txn = db.begin(TxnOptions::default());
        txn.read_ts().await.expect("a snapshot");
        put(&mut txn, "a", "1").await;
        rpc.queue_faults(&[RpcFault::ResponseLost]);
        rpc.set_default_fault(Some(RpcFault::NotSent));
        let (sender, committed) = tokio::sync::oneshot::channel();
        runtime.spawn("commit", Box::pin(async move { sender.send(txn.commit().await).expect("awaited") }));
        runtime.sleep(Duration::from_millis(50)).await;
        rpc.leaseholder().remove_gateway(db.gateway().expect("gateway is remote"));
        // Another transaction learns first that the gateway was declared dead.
        rpc.queue_faults(&[RpcFault::Delivered, RpcFault::Delivered]);
        get(&db, "b").await;
        rpc.set_default_fault(None);
        committed.await.expect("task completes").expect("the commit was executed");
    });
    let mut iter = world.engine.iter(Cf::History, b"", b"").expect("an iterator");
    iter.seek_to_first();
    assert!(!iter.valid(), "it was written again");
}

/// A gateway's clock runs ahead, and so do its snapshots. The next lease must still start above
/// them.
#[test]
fn new_lease_starts_above_reads_from_a_fast_clock() {
    let world = World::new(32);
    let db = world.open(DbConfig::default());
    let restarted = world.clone();
    world.executor.run(async move {
        db.store().hlc().observe(db.now().await.expect("now").add_micros(3_000_000));
        let mut txn = db.begin(TxnOptions::default());
        assert_eq!(txn.get(b"a").await.expect("get"), None);
        let read_ts = txn.read_ts().await.expect("a snapshot");
        let local = restarted.open_leaseholder(DbConfig::default()).await;
        let mut writer = local.begin(TxnOptions::default());
        put(&mut writer, "a", "1").await;
        assert!(writer.commit().await.expect("commit") > read_ts);
        assert_eq!(txn.get(b"a").await.expect("get"), None);
    });
}

/// Counts the requests of the simplest transactions. The snapshot timestamp comes with the first
/// read and needs no request of its own.
#[test]
fn a_transaction_takes_no_more_requests_than_operations() {
    let world = World::new(33);
    let db = world.open(DbConfig::default());
    let rpc = Arc::clone(&world.rpc);
    world.executor.run(async move {
        let request_count = || rpc.served();
        let before = request_count();
        assert_eq!(get(&db, "a").await, None);
        assert_eq!(request_count() - before, 1, "a point read");
        let before = request_count();
        let mut txn = db.begin(TxnOptions::default());
        txn.get_for_update(b"a").await.expect("free");
        put(&mut txn, "a", "1").await;
        txn.commit().await.expect("commit");
        assert_eq!(request_count() - before, 2, "a locking read and the commit");
        let before = request_count();
        let mut txn = db.begin(TxnOptions::default());
        let scan = Scan { start: bytes("a"), end: bytes("z"), reverse: false };
        assert_eq!(txn.scan(&scan, &mut |_, _| true).await.expect("scan"), None);
        txn.commit().await.expect("commit");
        assert_eq!(request_count() - before, 1, "a scan");
        let before = request_count();
        let mut txn = db.begin(TxnOptions::default());
        for key in ["a", "b", "a"] {
            let exists = txn
                .check_references(&[bytes(key)], vec![bytes(&format!("exists {key}"))])
                .await
                .expect("found");
            assert_eq!(exists, [key == "a"]);
        }
        assert_eq!(request_count() - before, 2, "one request locks and reads each distinct referenced key");
    });
}
