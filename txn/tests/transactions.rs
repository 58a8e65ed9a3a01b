//! Tests of the transaction API on a real store with an in-memory engine: visibility, isolation
//! levels, locks, savepoints, large transactions, historical reads, garbage collection and foreign
//! key checks.
//!
//! `remote.rs` runs the same tests through a remote gateway.

#[path = "transactions/queue.rs"]
mod queue;
#[path = "transactions/read_batches.rs"]
mod read_batches;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_kv::effects::BulkLoad;
use cairn_kv::engine::Cf;
use cairn_kv::mvcc;
use cairn_txn::strength::StrengthSet;
use cairn_txn::{
    CancelToken, Db, DbConfig, Isolation, LockStrength, Locking, Scan, TestingKnobs, Txn, TxnError,
    TxnOptions, View,
};

use super::support::{self, World};

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn options(isolation: Isolation, session: u64) -> TxnOptions {
    TxnOptions { isolation, session, ..TxnOptions::default() }
}

fn begin(db: &Arc<Db>) -> Txn {
    db.begin(TxnOptions::default())
}

async fn put(txn: &mut Txn, key: &str, value: &str) {
    txn.put(bytes(key), bytes(value)).await.expect("put");
}

async fn get(txn: &mut Txn, key: &str) -> Option<String> {
    let value = txn.get(key.as_bytes()).await.expect("get");
    value.map(|value| String::from_utf8(value.to_vec()).expect("text"))
}

/// Scans a whole span in chunks of at most `limit` rows, and formats the result.
async fn scan(txn: &mut Txn, start: &str, end: &str, reverse: bool, limit: usize) -> String {
    let mut span = Scan { start: bytes(start), end: bytes(end), reverse };
    let mut text = String::new();
    loop {
        let mut rows = 0;
        let mut row = |key: &[u8], value: &[u8]| {
            text.push_str(&format!("{}={} ", key.escape_ascii(), value.escape_ascii()));
            rows += 1;
            rows < limit
        };
        match txn.scan(&span, &mut row).await.expect("scan") {
            None => return text,
            Some(at) if reverse => span.end = at,
            Some(at) => span.start = at,
        }
    }
}

async fn set(db: &Arc<Db>, rows: &[(&str, &str)]) {
    let mut txn = begin(db);
    for (key, value) in rows {
        put(&mut txn, key, value).await;
    }
    txn.commit().await.expect("commit");
}

fn small_buffer_config() -> DbConfig {
    DbConfig { max_buffer_bytes: 256, ..DbConfig::default() }
}

#[test]
fn writes_are_seen_after_the_commit_and_survive_a_restart() {
    let world = World::new(1);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        let mut writer = begin(&db);
        put(&mut writer, "a", "1").await;
        put(&mut writer, "b", "2").await;
        let mut reader = begin(&db);
        assert_eq!(get(&mut reader, "a").await, None);
        let commit_ts = writer.commit().await.expect("commit");
        assert_eq!(get(&mut reader, "a").await, None, "its snapshot is older");
        let mut later = begin(&db);
        assert_eq!(get(&mut later, "a").await.as_deref(), Some("1"));
        assert!(later.read_ts().await.expect("read_ts") > commit_ts);
        later.delete(bytes("a")).await.expect("delete");
        later.rollback().await;
        let mut last = begin(&db);
        assert_eq!(scan(&mut last, "a", "z", false, 10).await, "a=1 b=2 ");
    });
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        assert_eq!(scan(&mut begin(&db), "a", "z", true, 10).await, "b=2 a=1 ");
    });
}

/// The committing client is acknowledged before the post-commit work is done. Later readers and
/// writers of the same keys wait for that work.
#[test]
fn acknowledged_commit_is_visible_after_post_commit_work() {
    let world = World::new(2);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        for value in ["1", "2", "3"] {
            let mut writer = begin(&db);
            writer.lock(&bytes("k"), LockStrength::Exclusive).await.expect("free");
            put(&mut writer, "k", value).await;
            let post_commit = writer.try_commit(true).await.expect("commit");
            // A remote leaseholder finishes the whole commit before it responds.
            assert_eq!(post_commit.is_none(), support::IS_REMOTE);
            drop(writer);
            let (mut reader, mut next) = (begin(&db), begin(&db));
            let read = get(&mut reader, "k");
            let locked = async {
                let key = bytes("k");
                next.get_for_update(&key).await.expect("granted")
            };
            let post_commit = async {
                match (value, post_commit) {
                    // The work must complete even if its owner drops it.
                    ("2", post_commit) => drop(post_commit),
                    (_, Some(post_commit)) => post_commit.await,
                    (_, None) => {}
                }
            };
            let (read, locked, ()) = futures_util::future::join3(read, locked, post_commit).await;
            assert_eq!(read.as_deref(), Some(value));
            assert_eq!(locked, Some(bytes(value)));
        }
    });
}

#[test]
fn statements_see_earlier_writes_and_savepoints_undo_them() {
    for config in [DbConfig::default(), DbConfig { max_buffer_bytes: 1, ..DbConfig::default() }] {
        let world = World::new(2);
        let db = world.open(config);
        world.executor.run(async move {
            set(&db, &[("a", "0"), ("b", "0"), ("d", "0"), ("f", "0")]).await;
            let mut txn = begin(&db);
            txn.begin_statement().await.expect("begin");
            put(&mut txn, "a", "1").await;
            put(&mut txn, "c", "1").await;
            assert_eq!(get(&mut txn, "a").await.as_deref(), Some("0"), "not its own writes");
            txn.begin_statement().await.expect("begin");
            assert_eq!(get(&mut txn, "a").await.as_deref(), Some("1"));
            let savepoint = txn.writes.savepoint();
            txn.begin_statement().await.expect("begin");
            txn.delete(bytes("b")).await.expect("delete");
            put(&mut txn, "a", "2").await;
            put(&mut txn, "e", "2").await;
            txn.writes.advance_command();
            for limit in [1, 2, 100] {
                assert_eq!(scan(&mut txn, "a", "z", false, limit).await, "a=2 c=1 d=0 e=2 f=0 ");
                assert_eq!(scan(&mut txn, "a", "z", true, limit).await, "f=0 e=2 d=0 c=1 a=2 ");
                assert_eq!(scan(&mut txn, "b", "e", true, limit).await, "d=0 c=1 ");
            }
            txn.rollback_to(savepoint).await.expect("rollback to savepoint");
            txn.begin_statement().await.expect("begin");
            assert_eq!(scan(&mut txn, "a", "z", false, 100).await, "a=1 b=0 c=1 d=0 f=0 ");
            put(&mut txn, "f", "3").await;
            txn.commit().await.expect("commit");
            assert_eq!(scan(&mut begin(&db), "a", "z", false, 100).await, "a=1 b=0 c=1 d=0 f=3 ");
        });
    }
}

#[test]
fn read_view_keeps_the_snapshot_of_its_statement() {
    for max_buffer_bytes in [DbConfig::default().max_buffer_bytes, 1] {
        for isolation in [Isolation::Serializable, Isolation::RepeatableRead, Isolation::ReadCommitted] {
            let world = World::new(3);
            let db = world.open(DbConfig { max_buffer_bytes, ..DbConfig::default() });
            world.executor.run(async move {
                set(&db, &[("a", "0"), ("b", "0"), ("c", "0")]).await;
                let mut txn = db.begin(options(isolation, 1));
                txn.begin_statement().await.expect("begin");
                put(&mut txn, "a", "1").await;
                txn.begin_statement().await.expect("begin");
                assert_eq!(scan(&mut txn, "a", "d", false, 100).await, "a=1 b=0 c=0 ");
                let view = txn.view().await.expect("view");
                txn.begin_statement().await.expect("begin");
                put(&mut txn, "a", "2").await;
                txn.delete(bytes("b")).await.expect("delete");
                put(&mut txn, "bb", "2").await;
                if isolation == Isolation::ReadCommitted {
                    set(&db, &[("c", "other")]).await;
                    db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
                }
                for _ in 0..2 {
                    let left = txn.enter(View::Cursor(&view));
                    assert_eq!(scan(&mut txn, "a", "d", false, 1).await, "a=1 b=0 c=0 ");
                    assert_eq!(scan(&mut txn, "a", "d", true, 2).await, "c=0 b=0 a=1 ");
                    assert_eq!(get(&mut txn, "b").await.as_deref(), Some("0"));
                    txn.leave(left);
                    txn.begin_statement().await.expect("begin");
                    let now = scan(&mut txn, "a", "d", false, 100).await;
                    let c = if isolation == Isolation::ReadCommitted { "other" } else { "0" };
                    assert_eq!(now, format!("a=2 bb=2 c={c} "));
                    let savepoint = txn.writes.savepoint();
                    txn.begin_statement().await.expect("begin");
                    put(&mut txn, "a", "3").await;
                    txn.rollback_to(savepoint).await.expect("rollback to savepoint");
                }
                txn.commit().await.expect("commit");
                let after = scan(&mut begin(&db), "a", "d", false, 100).await;
                assert!(after.starts_with("a=2 bb=2 c="), "{after}");
            });
        }
    }
}

#[test]
fn lost_update_is_rejected_above_read_committed() {
    for isolation in [Isolation::Serializable, Isolation::RepeatableRead] {
        let world = World::new(3);
        let db = world.open(DbConfig::default());
        world.executor.run(async move {
            set(&db, &[("a", "0")]).await;
            let mut first = db.begin(options(isolation, 1));
            let mut second = db.begin(options(isolation, 2));
            get(&mut first, "a").await;
            get(&mut second, "a").await;
            put(&mut first, "a", "1").await;
            put(&mut second, "a", "2").await;
            first.commit().await.expect("the first wins");
            assert!(matches!(second.commit().await, Err(TxnError::Retry { .. })));
            assert_eq!(get(&mut begin(&db), "a").await.as_deref(), Some("1"));
        });
    }
}

#[test]
fn write_skew_is_rejected() {
    let world = World::new(4);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "1"), ("b", "1")]).await;
        let mut first = begin(&db);
        let mut second = begin(&db);
        scan(&mut first, "a", "c", false, 10).await;
        scan(&mut second, "a", "c", false, 10).await;
        put(&mut first, "a", "0").await;
        put(&mut second, "b", "0").await;
        first.commit().await.expect("the first wins");
        assert!(matches!(second.commit().await, Err(TxnError::Retry { .. })));
    });
}

/// A read that returns an old version of a key written since the snapshot is not valid at any later
/// timestamp, even if the key has not changed since the read.
#[test]
fn a_read_below_a_newer_version_cannot_be_refreshed() {
    let world = World::new(4);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        for variant in 0..3 {
            set(&db, &[("a", "0"), ("b", "0"), ("c", "0")]).await;
            let mut txn = begin(&db);
            assert_eq!(get(&mut txn, "a").await.as_deref(), Some("0"));
            set(&db, &[("b", "1")]).await;
            assert_eq!(get(&mut txn, "b").await.as_deref(), Some("0"), "its snapshot is older");
            let result = match variant {
                // Case 0: lost update with a locking read. Case 1: lost update with a blind write.
                // Case 2: write skew, where another reader sees one write but not the other.
                0 => txn.get_for_update(b"b").await.map(|_| ()),
                1 => {
                    put(&mut txn, "b", "lost").await;
                    txn.commit().await.map(|_| ())
                }
                _ => {
                    assert_eq!(get(&mut begin(&db), "c").await.as_deref(), Some("0"));
                    put(&mut txn, "c", "skewed").await;
                    txn.commit().await.map(|_| ())
                }
            };
            assert!(matches!(result, Err(TxnError::Retry { .. })), "way {variant}: {result:?}");
        }
    });
}

#[test]
fn a_locking_read_moves_the_snapshot_or_asks_for_a_retry() {
    let world = World::new(5);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "0"), ("b", "0")]).await;
        let mut txn = begin(&db);
        txn.begin_statement().await.expect("begin");
        get(&mut txn, "b").await;
        set(&db, &[("a", "1")]).await;
        // Nothing that the transaction read has changed, so the snapshot advances.
        assert_eq!(txn.get_for_update(b"a").await.expect("moves").as_deref(), Some(&b"1"[..]));
        txn.begin_statement().await.expect("begin");
        get(&mut txn, "c").await;
        set(&db, &[("c", "1"), ("d", "1")]).await;
        // This statement read `c`, which has changed. After a statement restart it sees the new
        // value.
        assert!(matches!(txn.get_for_update(b"d").await, Err(TxnError::Retry { .. })));
        txn.restart_statement().await.expect("earlier statements still hold");
        assert_eq!(get(&mut txn, "c").await.as_deref(), Some("1"));
        assert!(txn.get_for_update(b"d").await.expect("now").is_some());
        set(&db, &[("b", "1"), ("e", "1")]).await;
        // An earlier statement read `b`, so only a retry of the whole transaction helps.
        assert!(matches!(txn.get_for_update(b"e").await, Err(TxnError::Retry { .. })));
        assert!(txn.restart_statement().await.is_err());
        txn.rollback().await;

        let mut txn = db.begin(options(Isolation::RepeatableRead, 7));
        get(&mut txn, "b").await;
        set(&db, &[("a", "2")]).await;
        assert!(matches!(txn.get_for_update(b"a").await, Err(TxnError::Retry { .. })));
        txn.rollback().await;

        let mut txn = db.begin(options(Isolation::ReadCommitted, 8));
        txn.begin_statement().await.expect("begin");
        assert_eq!(get(&mut txn, "a").await.as_deref(), Some("2"));
        set(&db, &[("a", "3")]).await;
        assert_eq!(get(&mut txn, "a").await.as_deref(), Some("2"), "one snapshot per statement");
        txn.begin_statement().await.expect("begin");
        set(&db, &[("a", "4")]).await;
        assert_eq!(txn.get_for_update(b"a").await.expect("first read").as_deref(), Some(&b"4"[..]));
        txn.commit().await.expect("commit");
    });
}

#[test]
fn locks_queue_time_out_and_break_deadlocks() {
    let world = World::new(6);
    let db = world.open(DbConfig::default());
    let rpc = Arc::clone(&world.rpc);
    let executor = Arc::clone(&world.executor);
    world.executor.run(async move {
        let mut first = db.begin(options(Isolation::Serializable, 1));
        first.get_for_update(b"a").await.expect("free");
        let mut impatient = db.begin(TxnOptions {
            lock_timeout: Some(Duration::from_millis(5)),
            session: 2,
            ..TxnOptions::default()
        });
        assert!(matches!(impatient.get_for_update(b"a").await, Err(TxnError::LockTimeout)));
        impatient.rollback().await;

        let (sender, receiver) = tokio::sync::oneshot::channel();
        let other = Arc::clone(&db);
        let runtime = support::TestRuntime(executor);
        let task = async move {
            let mut second = other.begin(options(Isolation::Serializable, 3));
            second.get_for_update(b"b").await.expect("free");
            // Waits for `first`.
            let result = second.get_for_update(b"a").await;
            assert_eq!(result.expect("granted").as_deref(), Some(&b"1"[..]));
            second.rollback().await;
            sender.send(()).expect("awaited");
        };
        use cairn_kv::env::Runtime;
        runtime.spawn("second", Box::pin(task));
        while !rpc.leaseholder().describe_locks().contains("<-") {
            runtime.yield_now().await;
        }
        assert_eq!(rpc.leaseholder().describe_locks(), "a: 1=X <- 3=X\nb: 3=X\n");
        let Err(TxnError::Deadlock { cycle }) = first.get_for_update(b"b").await else {
            panic!("a deadlock")
        };
        assert_eq!(
            cycle.to_string(),
            "Process 1 waits for ExclusiveLock on key b; blocked by process 3.\n\
             Process 3 waits for ExclusiveLock on key a; blocked by process 1."
        );
        put(&mut first, "a", "1").await;
        first.commit().await.expect("commit");
        receiver.await.expect("the second transaction continues");
        assert_eq!(rpc.leaseholder().describe_locks(), "");
    });
}

/// Each of two sessions holds a lock in one transaction and waits for the other session's lock in a
/// second transaction.
#[test]
fn deadlock_detection_treats_a_session_as_one_waiter() {
    let world = World::new(11);
    let db = world.open(DbConfig::default());
    let rpc = Arc::clone(&world.rpc);
    let executor = Arc::clone(&world.executor);
    world.executor.run(async move {
        let begin = |db: &Arc<Db>, session| db.begin(options(Isolation::Serializable, session));
        let mut first_holder = begin(&db, 1);
        first_holder.lock(b"a", LockStrength::Exclusive).await.expect("free");
        let (other, runtime) = (Arc::clone(&db), support::TestRuntime(executor));
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let task = async move {
            let mut second_holder = begin(&other, 2);
            second_holder.lock(b"b", LockStrength::Exclusive).await.expect("free");
            begin(&other, 2).lock(b"a", LockStrength::Share).await.expect("granted in the end");
            sender.send(()).expect("awaited");
        };
        use cairn_kv::env::Runtime;
        runtime.spawn("second", Box::pin(task));
        while !rpc.leaseholder().describe_locks().contains("a: 1=X <-") {
            runtime.yield_now().await;
        }
        let mut first = begin(&db, 1);
        let outcome = first.lock(b"b", LockStrength::Exclusive).await;
        assert!(matches!(outcome, Err(TxnError::Deadlock { .. })), "{outcome:?}");
        assert!(!begin(&db, 3).try_lock(b"b", LockStrength::Share).await.expect("request succeeds"));
        assert!(!first_holder.has_lost_locks());
        first_holder.unlock(b"a", StrengthSet::of(LockStrength::Share)).await.expect("unlock");
        receiver.await.expect("the second transaction continues");
    });
}

#[test]
fn a_commit_that_is_canceled_rolls_back() {
    for flushed in [false, true] {
        let world = World::new(9);
        let db = world.open(if flushed { small_buffer_config() } else { DbConfig::default() });
        let rpc = Arc::clone(&world.rpc);
        world.executor.run(async move {
            let options = TxnOptions::default();
            let cancel = options.cancel.clone();
            let mut txn = db.begin(options);
            for i in 0..if flushed { 200 } else { 1 } {
                txn.get_for_update(format!("k{i:03}").as_bytes()).await.expect("free");
                put(&mut txn, &format!("k{i:03}"), "a value of some length").await;
            }
            cancel.cancel();
            assert!(matches!(txn.commit().await, Err(TxnError::Canceled)));
            assert_eq!(
                rpc.leaseholder().describe_locks(),
                "",
                "the locks are released while the handle lives"
            );
            let mut other = begin(&db);
            assert_eq!(other.get_for_update(b"k000").await.expect("free"), None);
            other.rollback().await;
            drop(txn);
        });
    }
}

#[test]
fn shared_locks_coexist_and_dropping_releases() {
    let world = World::new(7);
    let db = world.open(DbConfig::default());
    let rpc = Arc::clone(&world.rpc);
    world.executor.run(async move {
        let mut first = db.begin(options(Isolation::Serializable, 1));
        let mut second = db.begin(options(Isolation::Serializable, 2));
        first.lock(b"t", LockStrength::Share).await.expect("shared");
        second.lock(b"t", LockStrength::Share).await.expect("shared");
        assert_eq!(rpc.leaseholder().describe_locks(), "t: 1=S 2=S\n");
        drop(first);
        second.lock(b"t", LockStrength::Exclusive).await.expect("upgrade");
        assert_eq!(rpc.leaseholder().describe_locks(), "t: 2=X\n");
        drop(second);
        // With a remote gateway, the release is asynchronous.
        while !rpc.leaseholder().describe_locks().is_empty() {
            db.store().env().runtime.yield_now().await;
        }
    });
}

#[test]
fn large_transactions_commit_abort_and_are_recovered() {
    let world = World::new(8);
    let db = world.open(small_buffer_config());
    let rpc = Arc::clone(&world.rpc);
    let executor = Arc::clone(&world.executor);
    let value = "v".repeat(100);
    let expected: String = (0..50).map(|number| format!("k{number:03}={value} ")).collect();
    let (large, all) = (value.clone(), expected.clone());
    world.executor.run(async move {
        let mut txn = begin(&db);
        for number in 0..50 {
            let key = format!("k{number:03}");
            assert!(txn.get_for_update(key.as_bytes()).await.expect("free").is_none());
            put(&mut txn, &key, &large).await;
        }
        txn.writes.advance_command();
        assert!(
            rpc.leaseholder().describe_locks().lines().count() < 10,
            "flushed keys need no lock in memory"
        );
        assert_eq!(scan(&mut txn, "k", "l", false, 7).await, all);
        let mut reader = begin(&db);
        assert_eq!(scan(&mut reader, "k", "l", false, 100).await, "", "intents do not block readers");
        // A writer of a flushed key waits.
        let (other, value) = (Arc::clone(&db), large.clone());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        use cairn_kv::env::Runtime;
        let runtime = support::TestRuntime(executor);
        runtime.spawn(
            "writer",
            Box::pin(async move {
                let mut writer = begin(&other);
                let found = writer.get_for_update(b"k000").await.expect("granted");
                assert_eq!(found.as_deref(), Some(value.as_bytes()));
                sender.send(()).expect("awaited");
            }),
        );
        for _ in 0..50 {
            runtime.yield_now().await;
        }
        assert!(
            rpc.leaseholder().describe_locks().contains("k000: 0=X <- 0=X"),
            "{}",
            rpc.leaseholder().describe_locks()
        );
        txn.commit().await.expect("commit");
        receiver.await.expect("the writer continues");
        assert_eq!(scan(&mut begin(&db), "k", "l", true, 100).await.len(), all.len());
        assert_eq!(scan(&mut reader, "k", "l", false, 100).await, "", "its snapshot is older");
        let mut aborted = begin(&db);
        for number in 0..20 {
            aborted.delete(bytes(&format!("k{number:03}"))).await.expect("delete");
        }
        aborted.rollback().await;
        assert_eq!(rpc.leaseholder().describe_locks(), "");
        // Abandon a transaction, as if the node stopped before it ended.
        let mut left = begin(&db);
        for number in 0..20 {
            left.delete(bytes(&format!("k{number:03}"))).await.expect("delete");
        }
        std::mem::forget(left);
    });
    let db = world.open(small_buffer_config());
    world.executor.run(async move {
        assert_eq!(scan(&mut begin(&db), "k", "l", false, 100).await, expected);
    });
}

#[test]
fn historical_reads_are_stable_until_gc() {
    let world = World::new(9);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "1"), ("b", "1")]).await;
        let past = db.now().await.expect("now");
        let mut txn = begin(&db);
        txn.delete(bytes("b")).await.expect("delete");
        put(&mut txn, "a", "2").await;
        txn.commit().await.expect("commit");
        let as_of = || TxnOptions { as_of: Some(past), ..TxnOptions::default() };
        let mut pinned = db.begin(as_of());
        assert_eq!(scan(&mut pinned, "a", "z", false, 10).await, "a=1 b=1 ");
        assert!(matches!(pinned.put(bytes("a"), bytes("3")).await, Err(TxnError::ReadOnly)));
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        assert_eq!(scan(&mut pinned, "a", "z", false, 10).await, "a=1 b=1 ", "it is pinned");
        drop(pinned);
        // A pause applies to the node's own leases.
        if !support::IS_REMOTE {
            db.pause_gc(true);
            db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            assert_eq!(scan(&mut db.begin(as_of()), "a", "z", false, 10).await, "a=1 b=1 ", "GC is paused");
            db.pause_gc(false);
        }
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        let mut late = db.begin(as_of());
        assert!(matches!(late.get(b"a").await, Err(TxnError::SnapshotTooOld { .. })));
        assert_eq!(scan(&mut begin(&db), "a", "z", false, 10).await, "a=2 ");
    });
}

#[test]
fn unpinned_historical_read_does_not_hold_back_garbage_collection() {
    let world = World::new(9);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "1")]).await;
        let as_of = Some(db.now().await.expect("now"));
        set(&db, &[("a", "2")]).await;
        let mut txn = db.begin(TxnOptions { as_of, is_unpinned: true, ..TxnOptions::default() });
        assert_eq!(get(&mut txn, "a").await.as_deref(), Some("1"));
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        assert!(matches!(txn.get(b"a").await, Err(TxnError::SnapshotTooOld { .. })));
    });
}

#[test]
fn restarted_historical_statement_keeps_its_timestamp() {
    for isolation in [Isolation::Serializable, Isolation::RepeatableRead, Isolation::ReadCommitted] {
        let world = World::new(9);
        let db = world.open(DbConfig::default());
        world.executor.run(async move {
            set(&db, &[("a", "1")]).await;
            let past = db.now().await.expect("now");
            set(&db, &[("a", "2")]).await;
            let mut txn = db.begin(TxnOptions { as_of: Some(past), ..options(isolation, 1) });
            assert_eq!(scan(&mut txn, "a", "z", false, 10).await, "a=1 ");
            txn.restart_statement().await.expect("a historical read cannot conflict");
            assert_eq!(scan(&mut txn, "a", "z", false, 10).await, "a=1 ", "{isolation:?}");
            drop(txn);
            db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            assert!(db.gc_threshold() > past, "{isolation:?}: nothing is pinned any more");
        });
    }
}

#[test]
fn historical_cursor_with_nested_statements_unpins_its_snapshot() {
    let world = World::new(9);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "1")]).await;
        let past = db.now().await.expect("now");
        set(&db, &[("a", "2")]).await;
        let mut txn = db.begin(TxnOptions { as_of: Some(past), ..options(Isolation::ReadCommitted, 1) });
        let view = txn.view().await.expect("view");
        let left = txn.enter(View::Cursor(&view));
        assert_eq!(scan(&mut txn, "a", "z", false, 10).await, "a=1 ");
        let outer = txn.enter(View::Nested);
        txn.leave(outer);
        txn.leave(left);
        assert_eq!(scan(&mut txn, "a", "z", false, 10).await, "a=1 ");
        drop(txn);
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        assert!(db.gc_threshold() > past);
    });
}

#[test]
fn value_read_under_a_lock_survives_gc_when_the_snapshot_advances() {
    for isolation in [Isolation::Serializable, Isolation::ReadCommitted] {
        let world = World::new(10);
        let db = world.open(small_buffer_config());
        world.executor.run(async move {
            let mut txn = db.begin(options(isolation, 1));
            txn.begin_statement().await.expect("begin");
            assert_eq!(txn.get_for_update(b"b").await.expect("free"), None);
            put(&mut txn, "b", "1").await;
            // This commit is large enough to change every slot version.
            let value = "v".repeat(200);
            set(&db, &[("c", &value), ("d", &value), ("e", &value)]).await;
            txn.begin_statement().await.expect("begin");
            assert!(txn.get_for_update(b"c").await.expect("the snapshot moves").is_some());
            db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
            txn.commit().await.expect("nothing has changed");
        });
    }
}

#[test]
fn locking_read_detects_a_deletion_after_tombstone_gc() {
    let world = World::new(11);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "1")]).await;
        let mut txn = begin(&db);
        assert_eq!(get(&mut txn, "a").await.as_deref(), Some("1"));
        let mut other = begin(&db);
        other.delete(bytes("a")).await.expect("delete");
        other.commit().await.expect("commit");
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        assert!(
            matches!(txn.get_for_update(b"a").await, Err(TxnError::Retry { .. })),
            "the transaction read the deleted key"
        );
    });
}

#[test]
fn a_locking_read_whose_intent_is_rolled_back_still_counts_as_read() {
    let world = World::new(12);
    let db = world.open(DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
    world.executor.run(async move {
        set(&db, &[("a", "0"), ("b", "0")]).await;
        let mut writer = begin(&db);
        writer.read_ts().await.expect("a snapshot");
        let mut reader = begin(&db);
        reader.begin_statement().await.expect("begin");
        let savepoint = reader.writes.savepoint();
        assert_eq!(reader.get_for_update(b"a").await.expect("free").as_deref(), Some(&b"0"[..]));
        put(&mut reader, "a", "1").await;
        // This flushes `a` as an intent and releases its in-memory lock.
        put(&mut reader, "c", "1").await;
        reader.rollback_to(savepoint).await.expect("rollback to savepoint");
        put(&mut reader, "b", "1").await;
        reader.commit().await.expect("commit");
        // Each transaction has read a key that the other writes.
        assert!(writer.get_for_update(b"a").await.expect("free").is_some());
        put(&mut writer, "a", "2").await;
        assert_eq!(get(&mut writer, "b").await.as_deref(), Some("0"), "its snapshot is older");
        assert!(matches!(writer.commit().await, Err(TxnError::Retry { .. })));
    });
}

#[test]
fn rollback_to_savepoint_releases_later_row_locks() {
    for isolation in [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable] {
        let world = World::new(16);
        let db = world.open(DbConfig::default());
        let rpc = Arc::clone(&world.rpc);
        let executor = Arc::clone(&world.executor);
        world.executor.run(async move {
            set(&db, &[("a", "0"), ("b", "0"), ("c", "0")]).await;
            let mut txn = db.begin(options(isolation, 1));
            txn.begin_statement().await.expect("begin");
            txn.get_for_update(b"a").await.expect("free");
            put(&mut txn, "a", "1").await;
            txn.lock_row(b"b", LockStrength::Share).await.expect("free");
            let savepoint = txn.writes.savepoint();
            txn.begin_statement().await.expect("begin");
            txn.lock(b"t", LockStrength::Exclusive).await.expect("an object lock, which is kept");
            for key in ["a", "b", "c"] {
                txn.get_for_update(key.as_bytes()).await.expect("free");
                put(&mut txn, key, "taken back").await;
            }
            let (sender, done) = tokio::sync::oneshot::channel();
            let other = Arc::clone(&db);
            let task = async move {
                let mut second = other.begin(options(Isolation::ReadCommitted, 2));
                assert_eq!(second.get_for_update(b"c").await.expect("granted").as_deref(), Some(&b"0"[..]));
                put(&mut second, "c", "2").await;
                second.commit().await.expect("commit");
                sender.send(()).expect("awaited");
            };
            use cairn_kv::env::Runtime;
            let runtime = support::TestRuntime(executor);
            runtime.spawn("second", Box::pin(task));
            while !rpc.leaseholder().describe_locks().contains("c: 1=X <- 2=X") {
                runtime.yield_now().await;
            }
            txn.rollback_to(savepoint).await.expect("rollback to savepoint");
            done.await.expect("the second transaction continues");
            assert_eq!(rpc.leaseholder().describe_locks(), "a: 1=X\nb: 1=S\nt: 1=X\n");
            txn.commit().await.expect("it has written nothing that others have seen");
            assert_eq!(rpc.leaseholder().describe_locks(), "");
            assert_eq!(scan(&mut begin(&db), "a", "z", false, 10).await, "a=1 b=0 c=2 ");
        });
    }
}

#[test]
fn snapshot_advanced_in_a_nested_statement_does_not_move_back() {
    let world = World::new(31);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "0"), ("b", "0")]).await;
        let mut txn = begin(&db);
        txn.begin_statement().await.expect("begin");
        txn.read_ts().await.expect("a snapshot");
        set(&db, &[("a", "1"), ("b", "1")]).await;
        let outer = txn.enter(View::Nested);
        txn.begin_statement().await.expect("begin");
        let view = txn.view().await.expect("a view");
        let left = txn.enter(View::Cursor(&view));
        assert_eq!(txn.get_for_update(b"a").await.expect("free").as_deref(), Some(&b"1"[..]));
        txn.leave(left);
        assert_eq!(get(&mut txn, "b").await.as_deref(), Some("1"), "b was committed together with a");
        txn.leave(outer);
        txn.commit().await.expect("commit");
    });
}

/// Two transactions each read, under a lock that they then release, a key that the other one
/// writes.
#[test]
fn read_under_a_released_lock_still_counts_as_read() {
    for forget_released in [false, true] {
        let world = World::new(17);
        let faults = TestingKnobs { forget_released, ..TestingKnobs::default() };
        let db = world.open(DbConfig { faults, ..DbConfig::default() });
        world.executor.run(async move {
            set(&db, &[("a", "0"), ("b", "0")]).await;
            let mut both = [begin(&db), begin(&db)];
            for (txn, sees) in both.iter_mut().zip(["a", "b"]) {
                txn.begin_statement().await.expect("begin");
                let savepoint = txn.writes.savepoint();
                assert_eq!(
                    txn.get_for_update(sees.as_bytes()).await.expect("free").as_deref(),
                    Some(&b"0"[..])
                );
                txn.rollback_to(savepoint).await.expect("rollback to savepoint");
            }
            let [first, second] = &mut both;
            put(first, "b", "1").await;
            put(second, "a", "1").await;
            first.commit().await.expect("the first wins");
            let lost = second.commit().await;
            assert_eq!(lost.is_ok(), forget_released, "{lost:?}");
        });
    }
}

/// A transaction overwrites its own intents in one statement that still sees the old values. The
/// intents must keep both values, so they no longer fit in commands sized for the new values alone.
#[test]
fn large_intents_can_be_rewritten_repeatedly() {
    let world = World::new(18);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        let value = |round: u32, row: u32| format!("{round} {row} {}", "v".repeat(100 << 10));
        let mut txn = begin(&db);
        let savepoint = txn.writes.savepoint();
        for round in 0..5 {
            txn.begin_statement().await.expect("begin");
            for row in 0..60 {
                let key = format!("k{row:02}");
                let before = (round > 0).then(|| value(round - 1, row));
                assert_eq!(txn.get_for_update(key.as_bytes()).await.expect("free"), before.map(Bytes::from));
                put(&mut txn, &key, &value(round, row)).await;
            }
            if round == 2 {
                txn.rollback_to(savepoint).await.expect("rollback to savepoint");
                txn.begin_statement().await.expect("begin");
                assert_eq!(get(&mut txn, "k07").await, None);
                for row in 0..60 {
                    put(&mut txn, &format!("k{row:02}"), &value(round, row)).await;
                }
            }
        }
        txn.commit().await.expect("commit");
        assert_eq!(get(&mut begin(&db), "k59").await, Some(value(4, 59)));
    });
}

/// A transaction that locks many rows keeps only a few locks in memory. The other locks must still
/// exclude other transactions and protect the values read under them.
#[test]
fn locks_beyond_the_memory_limit_still_hold() {
    for isolation in [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable] {
        let world = World::new(19);
        let db = world.open(DbConfig { max_locks: 10, ..DbConfig::default() });
        let rpc = Arc::clone(&world.rpc);
        let executor = Arc::clone(&world.executor);
        world.executor.run(async move {
            set(&db, &[("k003", "0"), ("k077", "0")]).await;
            let mut txn = db.begin(options(isolation, 1));
            txn.begin_statement().await.expect("begin");
            for row in 0..100 {
                txn.get_for_update(format!("k{row:03}").as_bytes()).await.expect("free");
                assert!(rpc.leaseholder().describe_locks().lines().count() <= 10);
            }
            assert_eq!(txn.get_for_update(b"k003").await.expect("still").as_deref(), Some(&b"0"[..]));
            let (sender, done) = tokio::sync::oneshot::channel();
            let other = Arc::clone(&db);
            let task = async move {
                let mut second = other.begin(options(Isolation::ReadCommitted, 2));
                let found = second.get_for_update(b"k077").await.expect("granted");
                second.rollback().await;
                sender.send(found).expect("awaited");
            };
            use cairn_kv::env::Runtime;
            let runtime = support::TestRuntime(executor);
            runtime.spawn("second", Box::pin(task));
            while !rpc.leaseholder().describe_locks().contains("k077: 1=X <- 2=X") {
                runtime.yield_now().await;
            }
            put(&mut txn, "k077", "1").await;
            txn.commit().await.expect("commit");
            assert_eq!(done.await.expect("the second transaction continues").as_deref(), Some(&b"1"[..]));
            runtime.sleep(Duration::from_secs(1)).await;
            assert_eq!(scan(&mut begin(&db), "k", "l", false, 200).await, "k003=0 k077=1 ");
            assert_eq!(rpc.leaseholder().describe_locks(), "");
        });
    }
}

#[test]
fn a_blind_write_that_waited_keeps_no_lock() {
    for config in [DbConfig::default(), DbConfig { max_buffer_bytes: 1, ..DbConfig::default() }] {
        let world = World::new(13);
        let db = world.open(config);
        let rpc = Arc::clone(&world.rpc);
        let executor = Arc::clone(&world.executor);
        world.executor.run(async move {
            let mut first = db.begin(options(Isolation::Serializable, 1));
            first.get_for_update(b"a").await.expect("free");
            let (sender, done) = tokio::sync::oneshot::channel();
            let other = Arc::clone(&db);
            let task = async move {
                let mut second = other.begin(options(Isolation::Serializable, 2));
                put(&mut second, "a", "2").await;
                put(&mut second, "b", "2").await;
                second.commit().await.expect("granted in the end");
                sender.send(()).expect("awaited");
            };
            use cairn_kv::env::Runtime;
            let runtime = support::TestRuntime(executor);
            runtime.spawn("second", Box::pin(task));
            while !rpc.leaseholder().describe_locks().contains("<- 2=") {
                runtime.yield_now().await;
            }
            first.rollback().await;
            done.await.expect("the second ends");
            assert_eq!(rpc.leaseholder().describe_locks(), "");
        });
    }
}

/// The future of a statement can be dropped at any await point. A flush that it started must be
/// undone or completed in the background, and must not block others.
#[test]
fn a_flush_may_be_dropped_at_any_await() {
    for polls in 0..12 {
        let world = World::new(14);
        let db = world.open(DbConfig { max_buffer_bytes: 1, ..DbConfig::default() });
        let rpc = Arc::clone(&world.rpc);
        let executor = Arc::clone(&world.executor);
        world.executor.run(async move {
            use cairn_kv::env::Runtime;
            let runtime = support::TestRuntime(executor);
            let mut txn = begin(&db);
            txn.get_for_update(b"a").await.expect("free");
            put(&mut txn, "a", "1").await;
            {
                let mut flush = Box::pin(txn.put(bytes("b"), bytes("1")));
                for _ in 0..polls {
                    let done = std::future::poll_fn(|context| {
                        std::task::Poll::Ready(flush.as_mut().poll(context).is_ready())
                    });
                    if done.await {
                        break;
                    }
                    runtime.yield_now().await;
                }
            }
            drop(txn);
            let mut other = begin(&db);
            assert_eq!(other.get_for_update(b"a").await.expect("free in the end"), None, "{polls} polls");
            other.rollback().await;
            runtime.sleep(Duration::from_millis(10)).await;
            assert_eq!(rpc.leaseholder().describe_locks(), "", "{polls} polls");
        });
        let mut iter = world.engine.iter(Cf::Lock, b"", b"").expect("an iterator");
        iter.seek_to_first();
        assert!(!iter.valid(), "{polls} polls: an intent is left");
    }
}

#[test]
fn commit_detects_conflict_with_a_partly_resolved_transaction() {
    let world = World::new(15);
    let db = world.open(DbConfig::default());
    let (executor, engine) = (Arc::clone(&world.executor), Arc::clone(&world.engine));
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let runtime = support::TestRuntime(executor);
        let large = Arc::clone(&db);
        let (sender, done) = tokio::sync::oneshot::channel();
        let task = async move {
            let value = "v".repeat(140 << 10);
            let mut txn = begin(&large);
            for number in 0..70 {
                put(&mut txn, &format!("k{number:03}"), &value).await;
            }
            txn.commit().await.expect("commit");
            sender.send(()).expect("awaited");
        };
        runtime.spawn("large", Box::pin(task));
        // Read the key after its intent is written, because that write changes the slot version.
        // Write the key after the intent is resolved.
        while mvcc::locks(&*engine, b"k000", b"k001", 1).expect("reads").is_empty() {
            runtime.yield_now().await;
        }
        let mut txn = begin(&db);
        assert_eq!(get(&mut txn, "k000").await, None);
        while mvcc::newest(&*engine, b"k000").expect("reads").0.is_zero() {
            runtime.yield_now().await;
        }
        assert!(mvcc::newest(&*engine, b"k069").expect("reads").0.is_zero(), "it is not resolved yet");
        put(&mut txn, "k000", "lost").await;
        assert!(matches!(txn.commit().await, Err(TxnError::Retry { .. })));
        done.await.expect("the large one ends");
    });
}

/// This includes a transaction that started waiting before the commit, and one that refreshes its
/// reads across the commit.
#[test]
fn access_to_one_key_does_not_wait_for_full_intent_resolution() {
    let world = World::new(15);
    let db = world.open(DbConfig::default());
    let (executor, engine) = (Arc::clone(&world.executor), Arc::clone(&world.engine));
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let runtime = support::TestRuntime(executor);
        let left = || mvcc::locks(&*engine, b"k", b"l", 1000).expect("reads").len();
        let (mut large, value) = (begin(&db), "v".repeat(70 << 10));
        for number in 0..300 {
            put(&mut large, &format!("k{number:03}"), &value).await;
        }
        assert!(!mvcc::locks(&*engine, b"k200", b"k201", 1).expect("reads").is_empty());
        let (mut right, mut wrong) = (begin(&db), begin(&db));
        assert_eq!(get(&mut right, "k280x").await, None);
        assert_eq!(get(&mut wrong, "k270").await, None);
        let mut early = db.begin(options(Isolation::ReadCommitted, 1));
        let writes_early = async {
            put(&mut early, "k200", "early").await;
            early.commit().await.expect("commit");
        };
        let commits = async {
            runtime.sleep(Duration::from_millis(1)).await;
            large.commit().await.expect("commit");
        };
        tokio::join!(biased; writes_early, commits);
        set(&db, &[("k290", "late")]).await;
        // This read pushes the commit timestamps of both transactions.
        assert_eq!(scan(&mut begin(&db), "x", "z", false, 9).await, "");
        put(&mut right, "x", "right").await;
        right.commit().await.expect("commit");
        put(&mut wrong, "y", "wrong").await;
        assert!(matches!(wrong.commit().await, Err(TxnError::Retry { .. })));
        assert!(left() > 150, "{} intents are left", left());
        while left() > 0 {
            runtime.sleep(Duration::from_millis(1)).await;
        }
        let mut txn = begin(&db);
        for (key, expected) in [("k199", &*value), ("k200", "early"), ("k290", "late"), ("k299", &value)] {
            assert!(get(&mut txn, key).await.as_deref() == Some(expected), "{key}");
        }
    });
}

#[test]
fn only_the_commits_of_sessions_slow_down_intent_resolution() {
    let world = World::new(15);
    let db = world.open(DbConfig::default());
    let (runtime, engine) = (support::TestRuntime(Arc::clone(&world.executor)), Arc::clone(&world.engine));
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let mut waits_micros = [0, 0];
        for (session, wait_micros) in (0..).zip(&mut waits_micros) {
            let (mut large, value) = (begin(&db), "v".repeat(70 << 10));
            for number in 0..200 {
                put(&mut large, &format!("k{session}{number:03}"), &value).await;
            }
            large.commit().await.expect("commit");
            let mut small = db.begin(options(Isolation::ReadCommitted, session));
            put(&mut small, "a", "1").await;
            small.commit().await.expect("commit");
            while !mvcc::locks(&*engine, b"k", b"l", 1).expect("reads").is_empty() {
                runtime.sleep(Duration::from_micros(20)).await;
                *wait_micros += 20;
            }
        }
        assert!(2 * waits_micros[0] < waits_micros[1], "{waits_micros:?}");
    });
}

#[test]
fn write_over_two_large_transactions_resolves_only_nearby_intents() {
    let world = World::new(15);
    let db = world.open(DbConfig::default());
    let (executor, engine) = (Arc::clone(&world.executor), Arc::clone(&world.engine));
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let runtime = support::TestRuntime(executor);
        let key = |number: u32| format!("table{number:04}");
        let [old, new] = ["o", "n"].map(|letter| letter.repeat(2 << 10));
        // An open reader keeps background intent resolution slow.
        let mut reader = begin(&db);
        assert_eq!(get(&mut reader, "a").await, None);
        let mut first = begin(&db);
        first.insert_new((0..8000).map(|at| (key(at).into(), bytes(&old))).collect()).await.expect("insert");
        let first_ts = first.commit().await.expect("commit");
        let mut second = begin(&db);
        assert!(get(&mut second, &key(7000)).await == Some(old.clone()));
        let rows = (7000..8000).map(|at| (key(at).into(), Some(bytes(&new))));
        second.update_unchanged(rows.collect()).await.expect("change");
        let second_ts = second.commit().await.expect("commit");
        set(&db, &[(&key(7900), "third")]).await;
        for at in [6000, 7100] {
            assert!(
                mvcc::newest(&*engine, key(at).as_bytes()).expect("reads").0.is_zero(),
                "{at} is resolved"
            );
        }
        while db.intent_holder_count() > 0 {
            runtime.sleep(Duration::from_millis(1)).await;
        }
        let (mut value, now) = (Vec::new(), db.now().await.expect("now"));
        for (ts, expected) in [(first_ts, &*old), (second_ts, &*new), (now, "third")] {
            assert!(mvcc::get(&*engine, key(7900).as_bytes(), ts, &mut value).expect("reads").exists);
            assert!(value == expected.as_bytes(), "at {ts}");
        }
        reader.rollback().await;
    });
}

#[test]
fn a_bulk_deletion_from_a_queue_does_not_read_the_earlier_ones() {
    let engine = Arc::new(cairn_kv::engine::MemEngine::default());
    let mut world = World::new(34);
    world.engine = engine.clone();
    let config = DbConfig { tombstone_span_min_keys: 1, tombstone_span_lag_micros: 0, ..DbConfig::default() };
    let db = world.open(DbConfig { max_buffer_bytes: 256, ..config });
    let executor = Arc::clone(&world.executor);
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let (runtime, key) = (support::TestRuntime(executor), |number: usize| format!("k{number:04}"));
        let mut txn = begin(&db);
        for number in 0..2_001 {
            put(&mut txn, &key(number), "job").await;
        }
        txn.commit().await.expect("commit");
        let (span, mut costs) = (Scan { start: bytes("k"), end: bytes("l"), reverse: false }, Vec::new());
        for end in (100..=2_000).step_by(100) {
            let mut txn = begin(&db);
            // Like the row of an index entry, this key widens the spans that are resolved.
            txn.delete(bytes(&format!("a{end}"))).await.expect("delete");
            for number in end - 100..end {
                txn.delete(bytes(&key(number))).await.expect("delete");
            }
            txn.commit().await.expect("commit");
            let before = engine.value_bytes_read();
            // Once with unresolved intents, and once without.
            for _ in 0..2 {
                let mut first = Vec::new();
                let mut row = |key: &[u8], _: &[u8]| {
                    first = key.to_vec();
                    false
                };
                begin(&db).scan(&span, &mut row).await.expect("scan");
                assert_eq!(first, key(end).as_bytes());
                runtime.sleep(Duration::from_millis(100)).await;
            }
            costs.push(engine.value_bytes_read() - before);
        }
        assert!(costs[19] <= costs[1] + costs[1] / 4, "{costs:?}");
    });
}

/// Also covers a span in which all keys were deleted, which scans cache and skip.
#[test]
fn committed_writes_stay_visible_during_intent_resolution() {
    let world = World::new(33);
    let db = world.open(DbConfig {
        tombstone_span_min_keys: 1,
        tombstone_span_lag_micros: 0,
        ..DbConfig::default()
    });
    let (executor, engine) = (Arc::clone(&world.executor), Arc::clone(&world.engine));
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let runtime = support::TestRuntime(executor);
        let keys: Vec<String> = (0..70).map(|number| format!("k{number:03}")).collect();
        for is_there in [true, false] {
            let mut txn = begin(&db);
            for key in &keys {
                match is_there {
                    true => put(&mut txn, key, "old").await,
                    false => txn.delete(bytes(key)).await.expect("delete"),
                }
            }
            txn.commit().await.expect("commit");
        }
        // An open transaction keeps background intent resolution slow.
        let mut other = begin(&db);
        assert_eq!(get(&mut other, "a").await, None);
        let large = Arc::clone(&db);
        let (sender, done) = tokio::sync::oneshot::channel();
        let task = async move {
            let value = "v".repeat(140 << 10);
            let mut txn = begin(&large);
            for key in &keys {
                put(&mut txn, key, &value).await;
            }
            txn.commit().await.expect("commit");
            sender.send(()).expect("awaited");
        };
        runtime.spawn("large", Box::pin(task));
        let (span, mut was_there) = (Scan { start: bytes("k"), end: bytes("l"), reverse: false }, false);
        while !mvcc::newest(&*engine, b"k069").expect("reads").1 {
            let mut first = None;
            let mut row = |key: &[u8], _: &[u8]| {
                first = Some(key.to_vec());
                false
            };
            begin(&db).scan(&span, &mut row).await.expect("scan");
            let is_there = first.as_deref() == Some(&b"k000"[..]);
            assert!(is_there || first.is_none() && !was_there, "{first:?} comes first");
            was_there = is_there;
            // Resolution proceeds only while other tasks are idle, so sleep once the commit is
            // visible. Until then, scan at every step.
            if is_there {
                runtime.sleep(Duration::from_micros(10)).await;
            } else {
                runtime.yield_now().await;
            }
        }
        done.await.expect("the large one ends");
        other.rollback().await;
    });
}

#[test]
fn scan_over_many_tombstones_triggers_compaction() {
    const ROWS: u32 = 12_000;
    let (mut world, engine) = (World::new(15), Arc::new(cairn_kv::engine::MemEngine::new()));
    world.engine = engine.clone();
    let db = world.open(DbConfig::default());
    let stored = Arc::clone(&world.engine);
    let stored_entries = move || {
        let mut iter = stored.iter(Cf::Data, b"k", b"l").expect("an iterator");
        let mut entries = 0;
        iter.seek_to_first();
        while iter.valid() {
            entries += 1;
            iter.next();
        }
        entries
    };
    world.executor.run(async move {
        let runtime = Arc::clone(&db.store().env().runtime);
        insert_and_delete(&db, ROWS).await;
        assert_eq!(scan(&mut begin(&db), "k", "l", false, 100).await, "");
        runtime.sleep(Duration::from_secs(1)).await;
        assert_eq!(stored_entries(), ROWS, "tombstones are kept for a while");
        // GC thresholds advance only while the node is active.
        for _ in 0..20 {
            runtime.sleep(Duration::from_secs(1)).await;
            set(&db, &[("a", "1")]).await;
        }
        assert_eq!(stored_entries(), ROWS, "no scan has triggered a compaction");
        assert_eq!(scan(&mut begin(&db), "k", "l", false, 100).await, "");
        runtime.sleep(Duration::from_secs(1)).await;
        assert_eq!(stored_entries(), 0);
        assert_eq!(engine.compactions(Cf::History), 0, "no old version has expired");
    });
}

#[test]
fn scan_over_many_tombstones_removes_expired_versions() {
    let world = World::new(15);
    let db = world.open(DbConfig { gc_ttl_micros: 5_000_000, ..DbConfig::default() });
    let engine = Arc::clone(&world.engine);
    let has_history = move || {
        let mut iter = engine.iter(Cf::History, b"k", b"l").expect("an iterator");
        iter.seek_to_first();
        iter.valid()
    };
    world.executor.run(async move {
        let runtime = Arc::clone(&db.store().env().runtime);
        insert_and_delete(&db, 12_000).await;
        runtime.sleep(Duration::from_secs(20)).await;
        assert!(has_history(), "no scan has triggered a compaction");
        assert_eq!(scan(&mut begin(&db), "k", "l", false, 100).await, "");
        runtime.sleep(Duration::from_secs(1)).await;
        assert!(!has_history());
    });
}

/// Leaves a tombstone and an old version for each of `rows` keys that start with `k`.
async fn insert_and_delete(db: &Arc<Db>, rows: u32) {
    for value in [Some("1"), None] {
        let mut txn = begin(db);
        for row in 0..rows {
            let key = format!("k{row:05}");
            match value {
                Some(value) => put(&mut txn, &key, value).await,
                None => txn.delete(bytes(&key)).await.expect("delete"),
            }
        }
        txn.commit().await.expect("commit");
    }
}

/// VACUUM of a large table takes a long time, so it must be cancelable.
#[test]
fn garbage_collection_can_be_canceled() {
    let world = World::new(31);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        let mut txn = begin(&db);
        put(&mut txn, "k", "v").await;
        txn.commit().await.expect("commit");
        let cancel = CancelToken::default();
        cancel.cancel();
        assert!(matches!(db.collect_all_garbage(&cancel).await, Err(TxnError::Canceled)));
        db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
    });
}

#[test]
fn bulk_writes_are_throttled_when_compaction_lags() {
    let (mut world, engine) = (World::new(15), Arc::new(cairn_kv::engine::MemEngine::new()));
    world.engine = engine.clone();
    let db = world.open(DbConfig::default());
    let executor = Arc::clone(&world.executor);
    world.executor.run(async move {
        let millis = || cairn_kv::env::Clock::monotonic_nanos(&*executor) / 1_000_000;
        let mut elapsed = Vec::new();
        for tables in [20, 70, 120] {
            engine.set_l0_files(tables);
            let (mut txn, start_ms) = (begin(&db), millis());
            let row = |at: u32| (format!("table{tables}.{at:04}").into(), Bytes::from(vec![b'v'; 2 << 10]));
            txn.insert_new((0..1000).map(row).collect()).await.expect("insert");
            txn.commit().await.expect("commit");
            elapsed.push(millis() - start_ms);
            let start_ms = millis();
            set(&db, &[("small", "write")]).await;
            assert!(millis() - start_ms < 50, "a small write was throttled with {tables} L0 files");
        }
        // Each command is delayed by 1 ms per L0 file beyond 20, and 2 ms more beyond 64.
        assert!(
            elapsed[0] < 50 && elapsed[1] >= elapsed[0] + 50 && elapsed[2] >= elapsed[1] + 150,
            "{elapsed:?}"
        );
    });
}

/// A waiter on a key in an intent block registers the block's transaction as the lock holder. That
/// transaction then holds the lock without ever having waited for the intents below it.
#[test]
fn row_locked_by_an_intent_block_sees_unresolved_commits_below() {
    let world = World::new(15);
    let db = world.open(DbConfig { resolve_lag_micros: 1_000_000, ..DbConfig::default() });
    let runtime = support::TestRuntime(Arc::clone(&world.executor));
    world.executor.run(async move {
        use cairn_kv::env::Runtime;
        let mut below = begin(&db);
        let rows = vec![(bytes("table0"), bytes("1")), (bytes("table1"), bytes("1"))];
        below.insert_new(rows).await.expect("insert");
        below.commit().await.expect("commit");
        let mut above = db.begin(options(Isolation::ReadCommitted, 1));
        assert_eq!(get(&mut above, "table1").await.as_deref(), Some("1"));
        let savepoint = above.writes.savepoint();
        above.update_unchanged(vec![(bytes("table1"), None)]).await.expect("change");
        above.rollback_to(savepoint).await.expect("nothing was locked");
        let mut waiter = db.begin(options(Isolation::ReadCommitted, 2));
        let continue_txn = async {
            runtime.sleep(Duration::from_millis(100)).await;
            above.begin_statement().await.expect("begins");
            assert_eq!(
                above.get_for_update(b"table1").await.expect("held by this transaction"),
                Some(bytes("1"))
            );
            above.rollback().await;
        };
        let (found, ()) = futures_util::join!(waiter.get_for_update(b"table1"), continue_txn);
        assert_eq!(found.expect("granted"), Some(bytes("1")));
    });
}

/// If there is nothing to collect, the stored thresholds are not raised.
#[test]
fn read_at_the_gc_threshold_succeeds_after_repeated_gc() {
    let world = World::new(36);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("a", "1")]).await;
        for _ in 0..2 {
            db.collect_all_garbage(&CancelToken::default()).await.expect("collects");
            let mut txn = db.begin(TxnOptions { as_of: Some(db.gc_threshold()), ..TxnOptions::default() });
            assert_eq!(get(&mut txn, "a").await.as_deref(), Some("1"));
        }
    });
}

/// This test retains old versions, tombstones and commit markers for at most 1 s.
#[test]
fn long_transaction_survives_concurrent_gc() {
    let lags = DbConfig {
        gc_ttl_micros: 1_000_000,
        tombstone_lag_micros: 500_000,
        marker_lag_micros: 1_000_000,
        ..DbConfig::default()
    };
    for config in [lags.clone(), DbConfig { max_buffer_bytes: 1, ..lags }] {
        let world = World::new(41);
        let db = world.open(config);
        let runtime = support::TestRuntime(Arc::clone(&world.executor));
        world.executor.run(async move {
            use cairn_kv::env::Runtime;
            set(&db, &[("a", "1"), ("b", "1")]).await;
            let (mut long, mut reader) = (begin(&db), begin(&db));
            assert_eq!(get(&mut long, "a").await.as_deref(), Some("1"));
            put(&mut long, "c", "1").await;
            put(&mut long, "d", "1").await;
            assert_eq!(get(&mut reader, "b").await.as_deref(), Some("1"));
            for round in 0..20 {
                set(&db, &[("b", &round.to_string())]).await;
                runtime.sleep(Duration::from_secs(1)).await;
                db.collect_all_garbage(&CancelToken::default()).await.expect("collects");
            }
            assert_eq!(get(&mut reader, "b").await.as_deref(), Some("1"), "its snapshot is kept");
            assert_eq!(get(&mut long, "a").await.as_deref(), Some("1"));
            put(&mut long, "e", "1").await;
            long.commit().await.expect("nothing that it has read has changed");
            assert_eq!(scan(&mut begin(&db), "a", "z", false, 10).await, "a=1 b=19 c=1 d=1 e=1 ");
        });
    }
}

const LEVELS: [Isolation; 3] = [Isolation::ReadCommitted, Isolation::RepeatableRead, Isolation::Serializable];

#[test]
fn garbage_among_loaded_entries_is_collected() {
    let world = World::new(23);
    let db = world.open(DbConfig::default());
    let engine = Arc::clone(&world.engine);
    world.executor.run(async move {
        let mut entries = Vec::new();
        (0..100).for_each(|n| BulkLoad::pack(&mut entries, format!("table{n:03}").as_bytes(), b"1"));
        db.load(entries.into(), false, None).await.expect("loads");
        let span = [(bytes("table"), bytes("tablf"))];
        let never = CancelToken::default();
        let stored = || {
            let mut iter = engine.iter(Cf::Data, b"table", b"tablf").expect("readable");
            iter.seek_to_first();
            let mut count = 0;
            while iter.valid() {
                count += 1;
                iter.next();
            }
            count
        };
        db.collect_garbage(&span, &never).await.expect("nothing to collect");
        let mut txn = begin(&db);
        for n in 20..40 {
            txn.delete(bytes(&format!("table{n:03}"))).await.expect("deleted");
        }
        txn.commit().await.expect("commit");
        assert_eq!(stored(), 100);
        db.collect_garbage(&span, &never).await.expect("collects");
        assert_eq!(stored(), 80);
    });
}

/// Checks `keys` as foreign key references of `txn`, and returns whether each one exists.
async fn check_references(txn: &mut Txn, keys: &[&str]) -> Vec<bool> {
    let locks = keys.iter().map(|key| bytes(&format!("exists {key}"))).collect();
    let keys: Vec<Bytes> = keys.iter().map(|key| bytes(key)).collect();
    txn.check_references(&keys, locks).await.expect("looked up")
}

#[test]
fn referenced_key_may_be_updated_but_not_deleted() {
    for (isolation, config) in
        LEVELS.into_iter().flat_map(|level| [(level, DbConfig::default()), (level, small_buffer_config())])
    {
        let world = World::new(19);
        let db = world.open(config);
        world.executor.run(async move {
            set(&db, &[("a", "0"), ("z", "0")]).await;
            for deletes in [false, true] {
                let mut txn = db.begin(options(isolation, 1));
                txn.begin_statement().await.expect("begin");
                get(&mut txn, "z").await;
                // Newer than the snapshot.
                set(&db, &[("b", "0")]).await;
                assert_eq!(check_references(&mut txn, &["a", "b", "c"]).await, [true, true, deletes]);
                put(&mut txn, "c", "own").await;
                txn.writes.advance_command();
                assert_eq!(check_references(&mut txn, &["c"]).await, [true]);
                put(&mut txn, "row", &"refers ".repeat(50)).await;
                // Write without locking, which simulates a lost lock.
                let mut other = begin(&db);
                if deletes {
                    other.delete(bytes("a")).await.expect("deleted");
                } else {
                    put(&mut other, "a", "1").await;
                }
                other.commit().await.expect("committed");
                let committed = txn.commit().await;
                assert_eq!(committed.is_ok(), !deletes, "{committed:?}");
                assert!(!deletes || matches!(committed, Err(TxnError::Retry { .. })));
            }
        });
    }
}

/// Mimics a restarted `INSERT ... ON CONFLICT DO NOTHING`, which still holds its earlier lock.
#[test]
fn value_of_a_key_that_must_only_exist_may_change() {
    let world = World::new(7);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("key", "1")]).await;
        for isolation in [Isolation::ReadCommitted, Isolation::Serializable] {
            let mut txn = db.begin(options(isolation, 1));
            txn.begin_statement().await.expect("begin");
            txn.lock_row(b"key", LockStrength::KEY_SHARE).await.expect("free");
            let mut other = db.begin(options(Isolation::ReadCommitted, 2));
            other.get_locked(b"key", Locking::UPSERT).await.expect("KEY SHARE does not block an update");
            put(&mut other, "key", "2").await;
            assert!(txn.get_to_insert(b"key").await.expect("does not wait").is_some());
            other.commit().await.expect("commit");
            put(&mut txn, "beside", "1").await;
            txn.commit().await.expect("the key is still there");
        }
    });
}

/// The insert shares its lock with a transaction that changes the value, so it records no value
/// under that lock, and the lock may be released early. The commit must still detect that the key
/// was deleted.
#[test]
fn key_that_prevented_a_large_transactions_insert_must_remain() {
    let world = World::new(7);
    let db = world.open(small_buffer_config());
    world.executor.run(async move {
        set(&db, &[("key", "1")]).await;
        let (mut txn, mut other) = (begin(&db), begin(&db));
        for key in ["a", "b"] {
            put(&mut txn, key, &"x".repeat(200)).await;
        }
        let savepoint = txn.writes.savepoint();
        other.get_locked(b"key", Locking::UPSERT).await.expect("free");
        assert!(txn.get_to_insert(b"key").await.expect("does not wait").is_some());
        txn.rollback_to(savepoint).await.expect("rollback to savepoint");
        assert_eq!(get(&mut other, "seen").await, None);
        other.get_for_update(b"key").await.expect("the shared lock was released");
        other.delete(bytes("key")).await.expect("deleted");
        other.commit().await.expect("commit");
        put(&mut txn, "seen", "1").await;
        assert!(matches!(txn.commit().await, Err(TxnError::Retry { .. })));
    });
}

#[test]
fn reference_is_rechecked_if_the_key_may_have_been_deleted() {
    for config in [DbConfig::default(), small_buffer_config()] {
        let world = World::new(22);
        let db = world.open(config);
        world.executor.run(async move {
            set(&db, &[("a", "0")]).await;
            let mut txn = begin(&db);
            assert_eq!(check_references(&mut txn, &["a"]).await, [true]);
            txn.get_for_update(b"a").await.expect("free");
            txn.delete(bytes("a")).await.expect("deleted");
            assert_eq!(check_references(&mut txn, &["a"]).await, [true], "the statement sees it still");
            txn.writes.advance_command();
            assert_eq!(check_references(&mut txn, &["a"]).await, [false]);
            let savepoint = txn.writes.savepoint();
            put(&mut txn, "b", "0").await;
            txn.writes.advance_command();
            assert_eq!(check_references(&mut txn, &["a", "b"]).await, [false, true]);
            txn.rollback_to(savepoint).await.expect("rollback to savepoint");
            txn.writes.advance_command();
            assert_eq!(check_references(&mut txn, &["a", "b"]).await, [false, false]);
        });
    }
}

#[test]
fn checked_span_must_not_change_before_the_commit() {
    for (isolation, inserts_child) in LEVELS.into_iter().flat_map(|level| [(level, false), (level, true)]) {
        let world = World::new(20);
        let db = world.open(DbConfig::default());
        world.executor.run(async move {
            set(&db, &[("a", "0"), ("r", "0"), ("s", "0")]).await;
            let mut txn = db.begin(options(isolation, 1));
            txn.begin_statement().await.expect("begin");
            assert_eq!(txn.get_for_update(b"a").await.expect("free").as_deref(), Some(&b"0"[..]));
            txn.delete(bytes("a")).await.expect("deleted");
            let mut other = begin(&db);
            other.delete(bytes("r")).await.expect("deleted");
            other.commit().await.expect("committed");
            // `r` was deleted after the snapshot.
            let now = txn.latest_timestamp(None).await.expect("nothing that was read has changed");
            let left = txn.enter(View::Checked(now));
            assert_eq!(scan(&mut txn, "r", "s", false, 10).await, "");
            txn.leave(left);
            if inserts_child {
                // Simulate a lost lock.
                let mut child = begin(&db);
                assert_eq!(check_references(&mut child, &["a"]).await, [true]);
                put(&mut child, "r1", "refers to a").await;
                child.commit().await.expect("it is still there");
            }
            let committed = txn.commit().await;
            assert_eq!(committed.is_ok(), !inserts_child, "{committed:?}");
        });
    }
}

#[test]
fn rollback_restores_deferred_items() {
    let world = World::new(21);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        let mut txn = begin(&db);
        let notes = |txn: &Txn| -> Vec<u32> {
            txn.writes.deferred_items().map(|note| *note.downcast_ref::<u32>().expect("a number")).collect()
        };
        txn.begin_statement().await.expect("begin");
        txn.writes.defer(Arc::new(1_u32));
        let savepoint = txn.writes.savepoint();
        txn.writes.defer(Arc::new(2_u32));
        txn.writes.mark_deferred_done(|note| note.downcast_ref() == Some(&1_u32));
        assert_eq!(notes(&txn), [2]);
        txn.rollback_to(savepoint).await.expect("rollback to savepoint");
        assert_eq!(notes(&txn), [1]);
        txn.begin_statement().await.expect("begin");
        txn.writes.defer(Arc::new(3_u32));
        txn.restart_statement().await.expect("nothing was read");
        assert_eq!(notes(&txn), [1]);
        txn.rollback().await;
    });
}

/// Applies to both SERIALIZABLE and REPEATABLE READ, and also if only the commit finds the
/// conflict.
#[test]
fn restarted_transaction_keeps_its_locks() {
    let world = World::new(22);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        for (isolation, commits) in [
            (Isolation::Serializable, false),
            (Isolation::Serializable, true),
            (Isolation::RepeatableRead, false),
        ] {
            set(&db, &[("a", "0"), ("b", "0"), ("c", "0")]).await;
            let mut txn = db.begin(options(isolation, 7));
            txn.begin_statement().await.expect("begin");
            assert_eq!(get(&mut txn, "a").await.as_deref(), Some("0"));
            assert!(txn.get_for_update(b"b").await.expect("free").is_some());
            put(&mut txn, "b", "never").await;
            set(&db, &[("a", "1"), ("c", "1")]).await;
            let lost = if commits {
                // A blind write, as for an index entry. It forces the commit above the existing
                // version.
                put(&mut txn, "c", "never").await;
                txn.try_commit(false).await.map(|_| ())
            } else {
                txn.get_for_update(b"c").await.map(|_| ())
            };
            assert!(matches!(lost, Err(TxnError::Retry { .. })), "{lost:?}");
            assert!(txn.restart());
            let mut other = db.begin(TxnOptions {
                lock_timeout: Some(Duration::ZERO),
                ..options(Isolation::ReadCommitted, 8)
            });
            let blocked = other.get_for_update(b"b").await;
            assert!(matches!(blocked, Err(TxnError::LockTimeout)), "{blocked:?}");
            other.rollback().await;
            txn.begin_statement().await.expect("begin");
            assert_eq!(get(&mut txn, "a").await.as_deref(), Some("1"));
            assert_eq!(
                txn.get_for_update(b"b").await.expect("held by this transaction").as_deref(),
                Some(&b"0"[..])
            );
            put(&mut txn, "b", "1").await;
            txn.commit().await.expect("nothing has changed since");
            assert_eq!(get(&mut begin(&db), "b").await.as_deref(), Some("1"));
        }
    });
}

/// Such an end key occurs, for example, when an integer range ends at 256.
#[test]
fn scan_whose_end_key_ends_in_a_zero_byte_stays_in_bounds() {
    let world = World::new(1);
    let db = world.open(DbConfig::default());
    world.executor.run(async move {
        set(&db, &[("k1\0", "behind")]).await;
        let mut txn = begin(&db);
        // The first row fills a whole chunk.
        let rows =
            vec![(bytes("k0z"), Bytes::from(vec![b'v'; 200 << 10])), (bytes("k1z"), bytes("far behind"))];
        for row in rows {
            txn.insert_new(vec![row]).await.expect("free");
        }
        txn.begin_statement().await.expect("begin");
        let shown = scan(&mut txn, "k0", "k1\0", false, 10).await;
        assert!(shown.starts_with("k0z=") && !shown.contains("behind"));
    });
}
