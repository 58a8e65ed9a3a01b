//! Tests of table locks and catalog version checks when a table's rows are in other shards than the
//! catalog, with leaseholders on other nodes.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::Link;
use cairn_raft::FaultPoint;
use cairn_txn::LockStrength::{AccessShare, RowExclusive, SchemaChange, Share, ShareUpdateExclusive};
use cairn_txn::{
    CancelToken, CatalogVersion, Db, DbConfig, Isolation, LockStrength, TestingKnobs, Txn, TxnError,
    TxnOptions, View,
};

use super::bytes;
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, id};
use super::shards::on_fault_point;

/// The lock keys of two tables. The catalog is at key `a`, and rows are at `m` and `t`.
const TABLE: &str = "x1";
const OTHER: &str = "x2";

fn config(faults: TestingKnobs) -> DbConfig {
    let (catalog_locks, catalog_span) = (Some((bytes("x"), bytes("y"))), Some((bytes("a"), bytes("b"))));
    DbConfig { object_keys_start: bytes("x"), catalog_locks, catalog_span, faults, ..DbConfig::default() }
}

/// Puts `a`, `m` and `t` in three shards on three nodes. Returns the leaseholders and their
/// databases in that order.
async fn setup_shards(cluster: &Cluster) -> ([usize; 3], [Arc<Db>; 3]) {
    let first = cluster.start_all().await;
    let nodes = [0, 1, 2].map(|number| (first + number) % NODES);
    cluster.split_new_shard(&bytes("m"), nodes[1]).await;
    cluster.split_new_shard(&bytes("t"), nodes[2]).await;
    cluster.sleep_ms(100).await;
    (nodes, nodes.map(|node| cluster.db(node).expect("node is running")))
}

fn begin(db: &Arc<Db>, session: u64) -> Txn {
    db.begin(TxnOptions { session, ..TxnOptions::default() })
}

/// Locks `table` at the shard that contains `row`.
async fn lock_at(txn: &mut Txn, row: &str, table: &str, strength: LockStrength) -> Result<(), TxnError> {
    txn.prefer_shard_of(row.as_bytes())?;
    txn.lock(table.as_bytes(), strength).await
}

/// Prepares a schema change and returns its transaction, ready to commit.
async fn begin_schema_change(db: &Arc<Db>, strength: Option<LockStrength>) -> Result<Txn, TxnError> {
    let mut txn = begin(db, 9);
    if let Some(strength) = strength {
        txn.lock(TABLE.as_bytes(), strength).await?;
    }
    txn.put(bytes("a"), bytes("changed")).await?;
    txn.put(bytes("a2"), bytes("changed")).await?;
    Ok(txn)
}

/// Reads a row as SQL does, with a plan built at catalog version `plan_version`.
async fn select(db: &Arc<Db>, isolation: Isolation, plan_version: CatalogVersion) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    txn.snapshot.expect_catalog_version(plan_version);
    txn.begin_statement().await?;
    txn.snapshot.expect_one_shard(&txn.options);
    txn.get(b"m").await?;
    txn.commit().await.map(|_| ())
}

/// Updates a row as SQL does, with a plan built at catalog version `plan_version`.
async fn update(db: &Arc<Db>, isolation: Isolation, plan_version: CatalogVersion) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    txn.defer_locks([(bytes(TABLE), RowExclusive)], plan_version);
    txn.begin_statement().await?;
    txn.snapshot.expect_one_shard(&txn.options);
    txn.get_for_update(b"m").await?;
    txn.put(bytes("m"), bytes("1")).await?;
    txn.take_deferred_locks(true).await?;
    txn.commit().await.map(|_| ())
}

/// Returns the catalog version, after making sure that the gateway has contacted the row's
/// leaseholder.
async fn current_version(db: &Arc<Db>) -> CatalogVersion {
    begin(db, 0).get(b"m").await.expect("readable");
    db.fetch_catalog_version().await.expect("catalog version")
}

#[test]
fn weak_lock_request_that_a_move_interrupts_still_waits_for_a_strong_lock() {
    interrupt_weak_lock_request(None, LockStrength::AccessExclusive, None);
    interrupt_weak_lock_request(None, LockStrength::AccessExclusive, Some(AccessShare));
}

/// The claim of the lock that was held before must not keep the strength that was refused.
#[test]
fn upgrade_that_a_move_interrupts_does_not_let_the_next_one_pass_a_strong_lock() {
    interrupt_weak_lock_request(Some(AccessShare), LockStrength::Exclusive, Some(LockStrength::RowShare));
}

/// A transaction that has `held` requests `refused`, which times out, and then ROW EXCLUSIVE, while
/// another has `blocking`. The lease moves after the first of these requests has entered the lock
/// table, and before it has looked for strong locks.
fn interrupt_weak_lock_request(
    held: Option<LockStrength>,
    blocking: LockStrength,
    refused: Option<LockStrength>,
) {
    for gateway in 0..NODES {
        let cluster = Cluster::new(1, config(TestingKnobs::default()));
        cluster.run(async {
            let (nodes, dbs) = setup_shards(&cluster).await;
            current_version(&dbs[gateway]).await;
            let (mut weak, mut strong) = (begin(&dbs[gateway], 1), begin(&dbs[0], 9));
            if let Some(held) = held {
                lock_at(&mut weak, "m", TABLE, held).await.expect("free");
            }
            strong.lock(TABLE.as_bytes(), blocking).await.expect("free");
            let runtime = Arc::clone(&dbs[1].store().env().runtime);
            let pause = move || runtime.sleep(Duration::from_millis(500));
            on_fault_point(&dbs[1], FaultPoint::LockGranted, pause);
            let is_released = std::cell::Cell::new(false);
            let waiter = async {
                if let Some(refused) = refused {
                    weak.options.lock_timeout = Some(Duration::from_millis(100));
                    let outcome = lock_at(&mut weak, "m", TABLE, refused).await;
                    assert!(matches!(outcome, Err(TxnError::LockTimeout)), "gateway {gateway}");
                    weak.options.lock_timeout = None;
                }
                lock_at(&mut weak, "m", TABLE, RowExclusive).await.expect("granted");
                assert!(is_released.get(), "gateway {gateway}, refused: {refused:?}");
            };
            let mover = async {
                cluster.sleep_ms(50).await;
                assert!(cluster.transfer_lease_of(b"m", nodes[2]).await);
                cluster.sleep_ms(1_500).await;
                is_released.set(true);
                strong.commit().await.expect("commit");
            };
            futures_util::future::join(waiter, mover).await;
        });
    }
}

#[test]
fn single_row_statements_contact_only_the_rows_leaseholder() {
    let cluster = Cluster::new(1, config(TestingKnobs::default()));
    cluster.run(async {
        let (nodes, dbs) = setup_shards(&cluster).await;
        for isolation in [Isolation::Serializable, Isolation::ReadCommitted] {
            for (gateway, remote_requests) in [(0, 1), (1, 0), (2, 1)] {
                let (db, mut expected) = (&dbs[gateway], [0; NODES]);
                let plan_version = current_version(db).await;
                let reads = async || select(db, isolation, plan_version).await.expect("current");
                expected[nodes[1]] = remote_requests;
                assert_eq!(cluster.count_requests(nodes[gateway], reads).await, expected, "{isolation:?}");
                let writes = async || update(db, isolation, plan_version).await.expect("current");
                expected[nodes[1]] = 2 * remote_requests;
                assert_eq!(cluster.count_requests(nodes[gateway], writes).await, expected, "{isolation:?}");
            }
        }
    });
}

/// Returns true if every way of using a plan detects every schema change made on another node, with
/// or without a table lock.
fn are_changes_detected(faults: TestingKnobs, max_buffer_bytes: usize) -> bool {
    let cluster = Cluster::new(2, DbConfig { max_buffer_bytes, ..config(faults) });
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let mut all_detected = true;
        for (changer, user) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 1)] {
            for strength in [None, Some(SchemaChange)] {
                let db = &dbs[user];
                let plan_version = current_version(db).await;
                begin_schema_change(&dbs[changer], strength)
                    .await
                    .expect("free")
                    .commit()
                    .await
                    .expect("commit");
                for isolation in [Isolation::Serializable, Isolation::ReadCommitted] {
                    all_detected &=
                        matches!(select(db, isolation, plan_version).await, Err(TxnError::StaleCatalog));
                    all_detected &=
                        matches!(update(db, isolation, plan_version).await, Err(TxnError::StaleCatalog));
                }
                let mut txn = begin(db, 1);
                lock_at(&mut txn, "m", TABLE, AccessShare).await.expect("free");
                all_detected &= txn.participants.catalog_version(&txn.db) != plan_version;
                let now = db.fetch_catalog_version().await.expect("catalog version");
                assert!(now > plan_version && txn.participants.catalog_version(&txn.db) == now);
                txn.rollback().await;
                update(db, Isolation::Serializable, now).await.expect("current");
            }
        }
        all_detected
    })
}

#[test]
fn every_leaseholder_reports_a_schema_change() {
    let default_buffer = DbConfig::default().max_buffer_bytes;
    assert!(
        are_changes_detected(TestingKnobs::default(), default_buffer)
            && are_changes_detected(TestingKnobs::default(), 1)
    );
    assert!(!are_changes_detected(
        TestingKnobs { no_catalog_notice: true, ..TestingKnobs::default() },
        default_buffer
    ));
}

#[test]
fn schema_change_commits_above_reads_with_older_plans() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, config(TestingKnobs::default()));
        cluster.run(async {
            let (nodes, dbs) = setup_shards(&cluster).await;
            let plan_version = current_version(&dbs[1]).await;
            cluster.set_clock_offset(nodes[1], MAX_CLOCK_SKEW_MICROS);
            let mut reader = begin(&dbs[1], 1);
            reader.snapshot.expect_catalog_version(plan_version);
            reader.get(b"m").await.expect("current");
            let changed =
                begin_schema_change(&dbs[0], None).await.expect("free").commit().await.expect("commit");
            assert!(reader.snapshot.current().is_some_and(|read| read < changed), "seed {seed}");
        });
    }
}

#[test]
fn lease_transfer_costs_a_version_check_but_fails_no_running_read() {
    let cluster = Cluster::new(3, config(TestingKnobs::default()));
    cluster.run(async {
        let (nodes, dbs) = setup_shards(&cluster).await;
        let plan_version = current_version(&dbs[0]).await;
        assert!(cluster.transfer_lease_of(b"m", nodes[2]).await);
        cluster.sleep_ms(100).await;
        assert!(matches!(
            select(&dbs[0], Isolation::Serializable, plan_version).await,
            Err(TxnError::StaleCatalog)
        ));
        assert_eq!(dbs[0].fetch_catalog_version().await.expect("catalog version"), plan_version);
        let mut txn = begin(&dbs[0], 1);
        txn.snapshot.expect_catalog_version(plan_version);
        txn.get(b"m").await.expect("covered");
        txn.get(b"t").await.expect("first contact with this shard, and the catalog is unchanged");
    });
}

#[test]
fn table_lock_at_a_dissolved_shard_stays_held() {
    let cluster = Cluster::new(1, config(TestingKnobs::default()));
    cluster.run(async {
        let (nodes, dbs) = setup_shards(&cluster).await;
        let options = TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() };
        let mut txn = dbs[0].begin(options);
        lock_at(&mut txn, "t", TABLE, RowExclusive).await.expect("lock is free");
        let db = Arc::clone(&dbs[0]);
        let merged = cluster.run_on(nodes[0], async move { db.merge(&bytes("t")).await }).await;
        merged.expect("node is running").expect("merged");
        cluster.sleep_ms(100).await;
        lock_at(&mut txn, "t", OTHER, RowExclusive).await.expect("lock is free");
        assert!(!begin(&dbs[1], 2).try_lock(TABLE.as_bytes(), SchemaChange).await.expect("answered"));
        txn.commit().await.expect("commits");
    });
}

#[test]
fn table_locks_conflict_across_shards() {
    let cluster = Cluster::new(4, config(TestingKnobs::default()));
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let all = (0..).map_while(LockStrength::from_wire);
        for (held, requested) in
            all.clone().flat_map(|held| all.clone().map(move |requested| (held, requested)))
        {
            let (mut holder, mut other) = (begin(&dbs[0], 1), begin(&dbs[1], 2));
            lock_at(&mut holder, "t", TABLE, held).await.expect("free");
            other.prefer_shard_of(b"m").expect("known");
            let is_granted = other.try_lock(TABLE.as_bytes(), requested).await.expect("request succeeds");
            assert_eq!(is_granted, !held.conflicts().contains(requested), "{held:?} {requested:?}");
            // A denied request holds no lock on any shard. A lock held on all shards is listed
            // once.
            let reported = dbs[2].all_locks(&Default::default()).await.expect("locks");
            let held_count: usize = dbs
                .iter()
                .map(|db| db.local_locks().iter().filter(|l| l.requester.session == 2).count())
                .sum();
            assert_eq!(
                (reported.len(), held_count > 0),
                (1 + usize::from(is_granted), is_granted),
                "{held:?} {requested:?}"
            );
            holder.rollback().await;
            other.rollback().await;
        }
    });
}

#[test]
fn lock_is_not_assumed_held_after_an_unacknowledged_release() {
    let cluster = Cluster::new(10, config(TestingKnobs::default()));
    cluster.run(async {
        let (nodes, dbs) = setup_shards(&cluster).await;
        let mut reader = begin(&dbs[1], 1);
        lock_at(&mut reader, "m", TABLE, AccessShare).await.expect("free");
        let cancel = CancelToken::default();
        let mut changer =
            dbs[1].begin(TxnOptions { session: 2, cancel: cancel.clone(), ..TxnOptions::default() });
        let cancels = async {
            // The changer holds the lock at the first shard. That shard receives the release, but
            // its response is lost.
            cluster.sleep_ms(20).await;
            cluster.network.set_link(id(nodes[0]), id(nodes[1]), Link { cut: true, ..Link::default() });
            cancel.cancel();
        };
        let (locked, ()) = futures_util::join!(changer.lock(TABLE.as_bytes(), SchemaChange), cancels);
        assert!(matches!(locked, Err(TxnError::Canceled)), "{locked:?}");
        cluster.network.heal();
        cancel.reset();
        reader.rollback().await;
        cluster.sleep_ms(100).await;
        let mut writer = begin(&dbs[0], 3);
        lock_at(&mut writer, "b", TABLE, RowExclusive).await.expect("free");
        // Try again, as after a rollback to a savepoint.
        let again = changer.try_lock(TABLE.as_bytes(), SchemaChange).await;
        assert!(!matches!(again, Ok(true)), "conflicting locks were both granted");
    });
}

#[test]
fn reader_upgrades_its_lock_ahead_of_a_waiting_schema_change() {
    let cluster = Cluster::new(5, config(TestingKnobs::default()));
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let plan_version = current_version(&dbs[0]).await;
        let mut txn = begin(&dbs[0], 1);
        lock_at(&mut txn, "t", TABLE, AccessShare).await.expect("free");
        txn.get(b"t").await.expect("readable");
        assert_eq!(dbs[0].fetch_catalog_version().await.expect("catalog version"), plan_version);
        let writes = async {
            cluster.sleep_ms(20).await;
            txn.defer_locks([(bytes(TABLE), RowExclusive)], plan_version);
            txn.get_for_update(b"m").await?;
            txn.put(bytes("m"), bytes("1")).await?;
            txn.take_deferred_locks(true).await?;
            txn.commit().await
        };
        let changes = async { begin_schema_change(&dbs[1], Some(SchemaChange)).await?.commit().await };
        let (written, changed) = futures_util::join!(writes, changes);
        assert!(written.expect("it goes first") < changed.expect("it has waited"));
    });
}

#[test]
fn table_lock_deadlock_across_leaseholders_is_broken() {
    for seed in 0..NODES {
        let cluster = Cluster::new(seed as u64, config(TestingKnobs::default()));
        cluster.run(async {
            let (_, dbs) = setup_shards(&cluster).await;
            let locks = async |session: usize, row: &str, own: &str, other: &str| {
                let mut txn = begin(&dbs[(seed + session) % NODES], session as u64);
                lock_at(&mut txn, row, own, RowExclusive).await.expect("free");
                cluster.sleep_ms(10).await;
                let start_ms = cluster.now_ms();
                let outcome = txn.lock(other.as_bytes(), Share).await;
                txn.rollback().await;
                (outcome, cluster.now_ms() - start_ms)
            };
            let ((older, _), (younger, elapsed)) =
                futures_util::join!(locks(1, "m", TABLE, OTHER), locks(2, "t", OTHER, TABLE));
            older.expect("the surviving transaction gets the lock");
            assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "seed {seed}: {younger:?}");
            assert!(elapsed <= 200, "seed {seed}: after {elapsed} ms");
        });
    }
}

#[test]
fn abandoned_multi_shard_schema_change_is_seen_by_the_next_lock_holder() {
    let cluster = Cluster::new(7, DbConfig { max_buffer_bytes: 1, ..config(TestingKnobs::default()) });
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let plan_version = current_version(&dbs[2]).await;
        let mut txn = begin(&dbs[0], 9);
        txn.lock(TABLE.as_bytes(), SchemaChange).await.expect("free");
        // The first key flushed becomes the anchor.
        for key in ["m", "a"] {
            txn.put(bytes(key), bytes("changed")).await.expect("put");
        }
        on_fault_point(&dbs[0], FaultPoint::VotesCollected, std::future::pending);
        let abandon_commit = async {
            tokio::select! {
                biased;
                outcome = txn.commit() => panic!("the commit must not return: {outcome:?}"),
                () = cluster.sleep_ms(200) => {}
            }
            drop(txn);
        };
        let mut writer = begin(&dbs[2], 1);
        let ((), locked) =
            futures_util::join!(abandon_commit, lock_at(&mut writer, "b", TABLE, RowExclusive));
        locked.expect("it has waited");
        assert_ne!(writer.participants.catalog_version(&writer.db), plan_version);
        assert_eq!(writer.get(b"a").await.expect("readable"), Some(bytes("changed")));
    });
}

/// A remote leaseholder lists the locks of a validated commit without their session.
#[test]
fn lock_holder_is_awaited_until_its_multi_shard_commit_ends() {
    let cluster = Cluster::new(7, config(TestingKnobs::default()));
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let (mut writer, cancel) = (begin(&dbs[0], 1), CancelToken::default());
        lock_at(&mut writer, "m", TABLE, RowExclusive).await.expect("free");
        for key in ["m", "t"] {
            writer.get_for_update(key.as_bytes()).await.expect("free");
            writer.put(bytes(key), bytes("new")).await.expect("put");
        }
        let mut awaited = dbs[2].lock_holders((bytes("x"), bytes("y")), &cancel).await.expect("listed");
        let runtime = Arc::clone(&dbs[0].store().env().runtime);
        on_fault_point(&dbs[0], FaultPoint::VotesCollected, move || runtime.sleep(Duration::from_millis(60)));
        let mut awaited_sessions = async |after_ms| {
            cluster.sleep_ms(after_ms).await;
            dbs[2].remove_released(&mut awaited, &cancel).await.expect("listed");
            Vec::from_iter(awaited.locks.iter().map(|lock| lock.requester.session))
        };
        assert_eq!(awaited_sessions(0).await, [1]);
        let (committed, during) = futures_util::join!(writer.commit(), awaited_sessions(30));
        committed.expect("no conflict");
        assert_eq!(during, [0]);
        // The session's next transaction is not awaited.
        let mut next = begin(&dbs[0], 1);
        lock_at(&mut next, "m", TABLE, RowExclusive).await.expect("free");
        assert!(awaited_sessions(200).await.is_empty());
    });
}

#[test]
fn deadlock_on_deferred_table_locks_is_broken() {
    let cluster = Cluster::new(8, config(TestingKnobs::default()));
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let locks = async |session: u64, row: &str, own: &str, other: &str| {
            let mut txn = begin(&dbs[0], session);
            txn.lock(own.as_bytes(), Share).await.expect("free");
            txn.get_for_update(row.as_bytes()).await.expect("free");
            cluster.sleep_ms(50).await;
            txn.defer_locks(
                [(bytes(other), RowExclusive)],
                dbs[0].fetch_catalog_version().await.expect("catalog version"),
            );
            let outcome = tokio::select! {
                biased;
                outcome = txn.get_for_update(row.as_bytes()) => outcome,
                () = cluster.sleep_ms(1_000) => panic!("session {session} still waits"),
            };
            txn.rollback().await;
            outcome
        };
        let (older, younger) = futures_util::join!(locks(1, "m", TABLE, OTHER), locks(2, "t", OTHER, TABLE));
        older.expect("the surviving transaction gets the lock");
        assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "{younger:?}");
    });
}

#[test]
fn strong_lock_applies_to_a_shard_that_is_created_under_it() {
    // The third node has no replicas. It learns of shards from the other nodes, unless it is
    // isolated.
    for (gateway, strength) in [(1, Some(SchemaChange)), (2, Some(SchemaChange)), (2, None)] {
        for max_buffer_bytes in [DbConfig::default().max_buffer_bytes, 1] {
            let config = DbConfig { max_buffer_bytes, ..config(TestingKnobs::default()) };
            let cluster = Cluster::with_initial_voters(6, config, vec![vec![1, 2], vec![1, 2], vec![]]);
            cluster.run(async {
                let first = cluster.start_all().await;
                let db = cluster.db(if gateway == 1 { 1 - first } else { gateway }).expect("node is running");
                let mut txn = begin(&db, 1);
                match strength {
                    Some(strength) => txn.lock(TABLE.as_bytes(), strength).await.expect("free"),
                    None => cluster.isolate(gateway),
                }
                cluster.split_new_shard(&bytes("m"), first).await;
                cluster.sleep_ms(100).await;
                cluster.network.heal();
                if strength.is_none() {
                    txn.lock(TABLE.as_bytes(), ShareUpdateExclusive).await.expect("free");
                }
                for key in ["a", "a2"] {
                    txn.put(bytes(key), bytes("changed")).await.expect("the transaction is still open");
                }
                let other = cluster.db(first).expect("node is running");
                let (plan_version, mut writer) = (current_version(&other).await, begin(&other, 2));
                writer.prefer_shard_of(b"m").expect("known");
                let is_granted = writer.try_lock(TABLE.as_bytes(), RowExclusive).await.expect("available");
                assert_eq!(is_granted, strength.is_none());
                match txn.commit().await {
                    // The gateway did not know that it has to notify another shard.
                    Err(TxnError::Retry { .. }) if strength.is_none() => return,
                    outcome => outcome.expect("commit"),
                };
                writer.lock(TABLE.as_bytes(), RowExclusive).await.expect("released");
                assert_ne!(writer.participants.catalog_version(&writer.db), plan_version);
            });
        }
    }
}

#[test]
fn a_schema_change_waits_for_a_dead_leaseholder_less_than_a_second() {
    for seed in 0..6 {
        let cluster = Cluster::new(seed, config(TestingKnobs::default()));
        cluster.run(async {
            let (nodes, dbs) = setup_shards(&cluster).await;
            let plan_version = current_version(&dbs[1]).await;
            let mut writer = begin(&dbs[1], 1);
            lock_at(&mut writer, "m", TABLE, RowExclusive).await.expect("free");
            writer.put(bytes("t"), bytes("by the old plan")).await.expect("put");
            // The isolated node keeps running, but its lock is no longer valid.
            cluster.isolate(nodes[1]);
            let start_ms = cluster.now_ms();
            begin_schema_change(&dbs[0], Some(SchemaChange))
                .await
                .expect("free")
                .commit()
                .await
                .expect("commit");
            let elapsed = cluster.now_ms() - start_ms;
            assert!(elapsed < 1_000, "seed {seed}: after {elapsed} ms");
            cluster.network.heal();
            assert!(matches!(writer.commit().await, Err(TxnError::Retry { .. })), "seed {seed}");
            cluster.sleep_ms(500).await;
            assert!(matches!(
                select(&dbs[1], Isolation::Serializable, plan_version).await,
                Err(TxnError::StaleCatalog)
            ));
        });
    }
}

/// Returns how long a request for `requested` waits after the node that holds `held` on the table
/// becomes unresponsive.
///
/// With `drops_incoming_only` only the node's incoming messages are dropped. With `is_queued` its
/// request is still waiting in the queue.
fn wait_behind_unresponsive(
    drops_incoming_only: bool,
    (held, is_queued): (LockStrength, bool),
    requested: LockStrength,
) -> u64 {
    let cluster = Cluster::new(3, config(TestingKnobs::default()));
    cluster.run(async {
        let leader = cluster.start_all().await;
        let unresponsive = (leader + 1) % NODES;
        let (db, remote) = (
            cluster.db(leader).expect("node is running"),
            cluster.db(unresponsive).expect("node is running"),
        );
        let (mut before, mut txn) = (begin(&db, 1), begin(&remote, 2));
        if is_queued {
            before.lock(TABLE.as_bytes(), requested).await.expect("free");
        }
        let waits = async {
            cluster.sleep_ms(300).await;
            if drops_incoming_only {
                for from in [leader, (leader + 2) % NODES] {
                    cluster.network.set_link(
                        id(from),
                        id(unresponsive),
                        Link { cut: true, ..Link::default() },
                    );
                }
            } else {
                cluster.isolate(unresponsive);
            }
            let (start_ms, lock_timeout) = (cluster.now_ms(), Some(Duration::from_secs(5)));
            let mut other = db.begin(TxnOptions { session: 3, lock_timeout, ..TxnOptions::default() });
            other.lock(TABLE.as_bytes(), requested).await.expect("granted");
            other.rollback().await;
            before.rollback().await;
            cluster.network.heal();
            cluster.now_ms() - start_ms
        };
        let (locked, waited) = futures_util::join!(txn.lock(TABLE.as_bytes(), held), waits);
        // A request that has lost its place in the queue is repeated.
        locked.expect("granted");
        let continue_txn = async {
            txn.put(bytes("m"), bytes("1")).await?;
            txn.commit().await
        };
        let outcome = continue_txn.await;
        let was_lost = matches!(outcome, Err(TxnError::Retry { .. }));
        assert!(if is_queued { outcome.is_ok() } else { was_lost }, "{outcome:?}");
        waited
    })
}

#[test]
fn unresponsive_node_does_not_block_table_locks() {
    for drops_incoming_only in [false, true] {
        for (held, is_queued, requested) in [
            (RowExclusive, false, SchemaChange),
            (SchemaChange, false, RowExclusive),
            (SchemaChange, true, RowExclusive),
        ] {
            let waited = wait_behind_unresponsive(drops_incoming_only, (held, is_queued), requested);
            assert!((300..800).contains(&waited), "{drops_incoming_only} {held:?} {is_queued}: {waited} ms");
        }
    }
}

/// An advisory lock may protect work outside the database, where no commit would detect the loss of
/// the lock.
#[test]
fn unresponsive_node_keeps_advisory_locks_until_declared_dead() {
    let cluster = Cluster::new(3, config(TestingKnobs::default()));
    cluster.run(async {
        let leader = cluster.start_all().await;
        let unresponsive = (leader + 1) % NODES;
        let (db, remote) = (
            cluster.db(leader).expect("node is running"),
            cluster.db(unresponsive).expect("node is running"),
        );
        let (mut holder, mut other) = (begin(&remote, 1), begin(&db, 2));
        holder.lock(b"y", LockStrength::Exclusive).await.expect("free");
        cluster.isolate(unresponsive);
        let start_ms = cluster.now_ms();
        other.lock(b"y", LockStrength::Exclusive).await.expect("granted");
        let waited = cluster.now_ms() - start_ms;
        assert!(waited > 1_800, "{waited} ms");
    });
}

#[test]
fn read_only_transaction_fails_after_losing_its_table_lock() {
    for multi_shard in [false, true] {
        let cluster = Cluster::new(9, config(TestingKnobs::default()));
        cluster.run(async {
            let first = cluster.start_all().await;
            let (next, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
            if multi_shard {
                cluster.split_new_shard(&bytes("m"), first).await;
            }
            cluster.sleep_ms(100).await;
            let mut reader = begin(&cluster.db(gateway).expect("node is running"), 1);
            lock_at(&mut reader, "m", TABLE, AccessShare).await.expect("free");
            // Keep the next leaseholder from learning of the reader's lock.
            cluster.isolate(gateway);
            while cluster.wait_for_leaseholder(b"m", 3_000).await != next {
                cluster.transfer_lease_of(b"m", next).await;
                cluster.sleep_ms(5).await;
            }
            cluster.sleep_ms(100).await;
            let db = cluster.db(next).expect("node is running");
            let mut changes = begin_schema_change(&db, Some(SchemaChange)).await.expect("free");
            changes.put(bytes("m"), bytes("for the new plan")).await.expect("put");
            changes.commit().await.expect("commit");
            cluster.network.heal();
            cluster.sleep_ms(100).await;
            let outcome = match reader.get(b"m").await {
                Ok(_) => reader.commit().await,
                Err(error) => Err(error),
            };
            assert!(matches!(outcome, Err(TxnError::Retry { .. })), "{multi_shard}: {outcome:?}");
        });
    }
}

/// A transaction that reads no row, such as an `INSERT` whose trigger skips all rows, still relies
/// on the table's definition at its snapshot.
#[test]
fn table_lock_is_validated_if_only_a_snapshot_was_acquired() {
    let cluster = Cluster::new(1, config(TestingKnobs::default()));
    cluster.run(async {
        let first = cluster.start_all().await;
        cluster.split_new_shard(&bytes("m"), (first + 1) % NODES).await;
        let db = cluster.db(first).expect("node is running");
        let mut txn = db.begin(TxnOptions { isolation: Isolation::Serializable, ..TxnOptions::default() });
        txn.lock(TABLE.as_bytes(), RowExclusive).await.expect("free");
        // The next leaseholder gets no handover.
        cluster.isolate(first);
        cluster.sleep_ms(1_500).await;
        cluster.network.heal();
        cluster.sleep_ms(200).await;
        txn.read_ts().await.expect("the next leaseholder issues a snapshot");
        let committed = txn.commit().await;
        assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
    });
}

/// At READ COMMITTED, `SELECT f()` has no snapshot of its own. Only the statements inside the
/// function have one.
#[test]
fn table_lock_is_validated_if_only_a_nested_statement_has_read() {
    let catalog_locks = Some((bytes("x"), bytes("y")));
    let cluster =
        Cluster::new(1, DbConfig { object_keys_start: bytes("x"), catalog_locks, ..DbConfig::default() });
    cluster.run(async {
        let first = cluster.start_all().await;
        cluster.split_new_shard(&bytes("m"), (first + 1) % NODES).await;
        let db = cluster.db(first).expect("node is running");
        let mut txn = db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
        txn.begin_statement().await.expect("begins");
        let outer = txn.enter(View::Nested);
        txn.lock(TABLE.as_bytes(), AccessShare).await.expect("free");
        txn.begin_statement().await.expect("begins");
        // The next leaseholder gets no handover.
        cluster.isolate(first);
        cluster.sleep_ms(1_500).await;
        cluster.network.heal();
        cluster.sleep_ms(200).await;
        txn.snapshot.expect_one_shard(&txn.options);
        assert_eq!(txn.get(b"m").await.expect("get"), None);
        txn.leave(outer);
        let committed = txn.commit().await;
        assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
    });
}

#[test]
fn strong_lock_is_taken_only_where_it_has_to_wait() {
    let cluster = Cluster::new(11, config(TestingKnobs::default()));
    cluster.run(async {
        let (nodes, dbs) = setup_shards(&cluster).await;
        let (mut changer, mut writer) = (begin(&dbs[0], 1), begin(&dbs[0], 2));
        changer.lock(TABLE.as_bytes(), SchemaChange).await.expect("free");
        assert!(dbs[1].local_locks().is_empty() && dbs[2].local_locks().is_empty());
        // A node that has missed the announcement takes over.
        cluster.crash(nodes[2]);
        cluster.start(nodes[2]).await;
        while cluster.wait_for_leaseholder(b"t", 3_000).await != nodes[2] {
            cluster.transfer_lease_of(b"t", nodes[2]).await;
            cluster.sleep_ms(50).await;
        }
        writer.get_for_update(b"t").await.expect("free");
        let waits = async {
            let outcome = writer.lock(TABLE.as_bytes(), RowExclusive).await;
            writer.rollback().await;
            outcome
        };
        let (victim, survivor) = futures_util::join!(waits, changer.get_for_update(b"t"));
        assert!(
            matches!(victim, Err(TxnError::Deadlock { .. })) && survivor.is_ok(),
            "{victim:?} {survivor:?}"
        );
    });
}

#[test]
fn waiter_at_another_shard_fences_the_dead_holder_of_a_strong_lock() {
    let cluster = Cluster::new(12, config(TestingKnobs::default()));
    cluster.run(async {
        let (nodes, dbs) = setup_shards(&cluster).await;
        let mut changer = begin(&dbs[2], 1);
        changer.lock(TABLE.as_bytes(), SchemaChange).await.expect("free");
        cluster.isolate(nodes[2]);
        let start_ms = cluster.now_ms();
        lock_at(&mut begin(&dbs[1], 2), "m", TABLE, RowExclusive).await.expect("granted");
        assert!((300..800).contains(&(cluster.now_ms() - start_ms)));
    });
}

#[test]
fn consecutive_strong_locks_do_not_starve_a_weak_lock_at_another_shard() {
    let cluster = Cluster::new(13, config(TestingKnobs::default()));
    cluster.run(async {
        let (_, dbs) = setup_shards(&cluster).await;
        let rounds = std::cell::Cell::new(0);
        let change = async |session| {
            for _ in 0..10 {
                let mut changer = begin(&dbs[0], session);
                changer.lock(TABLE.as_bytes(), SchemaChange).await.expect("granted");
                cluster.sleep_ms(20).await;
                changer.rollback().await;
                rounds.set(rounds.get() + 1);
            }
        };
        let write = async {
            cluster.sleep_ms(10).await;
            let mut writer = begin(&dbs[1], 3);
            lock_at(&mut writer, "m", TABLE, RowExclusive).await.expect("granted");
            let granted_in = rounds.get();
            cluster.sleep_ms(100).await;
            assert!(granted_in <= 3 && rounds.get() == granted_in, "{granted_in} {rounds:?}");
            writer.rollback().await;
        };
        futures_util::join!(change(1), change(2), write);
    });
}
