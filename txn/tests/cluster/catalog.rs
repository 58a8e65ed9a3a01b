//! Locks on objects of a catalog, and the watch, where its tables are led by other nodes than itself.

use std::sync::Arc;
use std::time::Duration;

use cairn_kv::sim::Link;
use cairn_txn::LockStrength::{AccessShare, RowExclusive, SchemaChange, Share, ShareUpdateExclusive};
use cairn_txn::{
    CancelToken, Db, DbConfig, Faults, Isolation, LockStrength, Progress, Txn, TxnError, TxnOptions, Watch,
};

use super::bytes;
use super::cluster::{Cluster, MOST_OFF_MICROS, NODES, id};

/// Stand for two tables. The catalog is `a`; rows are `m` and `t`.
const TABLE: &str = "x1";
const OTHER: &str = "x2";

fn config(faults: Faults) -> DbConfig {
    let (catalog_locks, watched) = (Some((bytes("x"), bytes("y"))), Some((bytes("a"), bytes("b"))));
    DbConfig { objects: bytes("x"), catalog_locks, watched, faults, ..DbConfig::default() }
}

/// The nodes that lead `a`, `m` and `t`, and their databases.
async fn lead_apart(cluster: &Cluster) -> ([usize; 3], [Arc<Db>; 3]) {
    let first = cluster.up().await;
    let nodes = [0, 1, 2].map(|number| (first + number) % NODES);
    cluster.split_apart(&bytes("m"), nodes[1]).await;
    cluster.split_apart(&bytes("t"), nodes[2]).await;
    cluster.sleep_ms(100).await;
    (nodes, nodes.map(|node| cluster.db(node).expect("it runs")))
}

fn begin(db: &Arc<Db>, session: u64) -> Txn {
    db.begin(TxnOptions { session, ..TxnOptions::default() })
}

/// Locks a table where a row is.
async fn lock_at(txn: &mut Txn, row: &str, table: &str, strength: LockStrength) -> Result<(), TxnError> {
    txn.approach(|| Some(bytes(row)))?;
    txn.lock(table.as_bytes(), strength).await
}

/// A schema change that is all but committed.
async fn change(db: &Arc<Db>, strength: Option<LockStrength>) -> Result<Txn, TxnError> {
    let mut txn = begin(db, 9);
    if let Some(strength) = strength {
        txn.lock(TABLE.as_bytes(), strength).await?;
    }
    txn.put(bytes("a"), bytes("changed")).await?;
    txn.put(bytes("a2"), bytes("changed")).await?;
    Ok(txn)
}

/// As SQL reads a row by a plan from under a watch.
async fn select(db: &Arc<Db>, isolation: Isolation, planned: Watch) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    txn.expect(planned);
    txn.begin_statement().await?;
    txn.works_on_one_row();
    txn.get(b"m").await?;
    txn.commit().await.map(|_| ())
}

/// And as it changes one.
async fn update(db: &Arc<Db>, isolation: Isolation, planned: Watch) -> Result<(), TxnError> {
    let mut txn = db.begin(TxnOptions { isolation, ..TxnOptions::default() });
    txn.lock_later([(bytes(TABLE), RowExclusive)], planned);
    txn.begin_statement().await?;
    txn.works_on_one_row();
    txn.get_for_update(b"m").await?;
    txn.put(bytes("m"), bytes("1")).await?;
    txn.lock_now(true).await?;
    txn.commit().await.map(|_| ())
}

/// The watch, when the gateway has met the leaseholder of the row.
async fn current(db: &Arc<Db>) -> Watch {
    begin(db, 0).get(b"m").await.expect("readable");
    db.ask_watch().await.expect("watch")
}

#[test]
fn a_row_is_read_and_changed_by_requests_to_its_leaseholder_alone() {
    let cluster = Cluster::new(1, config(Faults::default()));
    cluster.run(async {
        let (nodes, dbs) = lead_apart(&cluster).await;
        for isolation in [Isolation::Serializable, Isolation::ReadCommitted] {
            for (gateway, far) in [(0, 1), (1, 0), (2, 1)] {
                let (db, mut expected) = (&dbs[gateway], [0; NODES]);
                let planned = current(db).await;
                let reads = async || select(db, isolation, planned).await.expect("current");
                expected[nodes[1]] = far;
                assert_eq!(cluster.requests(nodes[gateway], reads).await, expected, "{isolation:?}");
                let writes = async || update(db, isolation, planned).await.expect("current");
                expected[nodes[1]] = 2 * far;
                assert_eq!(cluster.requests(nodes[gateway], writes).await, expected, "{isolation:?}");
            }
        }
    });
}

/// Whether each way to use a plan finds out of each change by another node, with and without locks, small and large.
fn are_changes_told(faults: Faults, max_buffer_bytes: usize) -> bool {
    let cluster = Cluster::new(2, DbConfig { max_buffer_bytes, ..config(faults) });
    cluster.run(async {
        let (_, dbs) = lead_apart(&cluster).await;
        let mut are_told = true;
        for (changer, user) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 1)] {
            for strength in [None, Some(SchemaChange)] {
                let db = &dbs[user];
                let planned = current(db).await;
                change(&dbs[changer], strength).await.expect("free").commit().await.expect("commit");
                for isolation in [Isolation::Serializable, Isolation::ReadCommitted] {
                    are_told &= matches!(select(db, isolation, planned).await, Err(TxnError::Stale));
                    are_told &= matches!(update(db, isolation, planned).await, Err(TxnError::Stale));
                }
                let mut txn = begin(db, 1);
                lock_at(&mut txn, "m", TABLE, AccessShare).await.expect("free");
                are_told &= txn.watch() != planned;
                let now = db.ask_watch().await.expect("watch");
                assert!(now > planned && txn.watch() == now);
                txn.rollback().await;
                update(db, Isolation::Serializable, now).await.expect("current");
            }
        }
        are_told
    })
}

#[test]
fn every_leaseholder_tells_of_a_schema_change() {
    let usual = DbConfig::default().max_buffer_bytes;
    assert!(are_changes_told(Faults::default(), usual) && are_changes_told(Faults::default(), 1));
    assert!(!are_changes_told(Faults { unwarned_crews: true, ..Faults::default() }, usual));
}

#[test]
fn a_schema_change_lies_above_what_was_read_by_older_plans() {
    for seed in 0..5 {
        let cluster = Cluster::new(seed, config(Faults::default()));
        cluster.run(async {
            let (nodes, dbs) = lead_apart(&cluster).await;
            let planned = current(&dbs[1]).await;
            cluster.set_ahead(nodes[1], MOST_OFF_MICROS);
            let mut reader = begin(&dbs[1], 1);
            reader.expect(planned);
            reader.get(b"m").await.expect("current");
            let changed = change(&dbs[0], None).await.expect("free").commit().await.expect("commit");
            assert!(reader.drawn().is_some_and(|read| read < changed), "seed {seed}");
        });
    }
}

#[test]
fn a_lease_that_moves_costs_a_question_and_fails_no_read_under_way() {
    let cluster = Cluster::new(3, config(Faults::default()));
    cluster.run(async {
        let (nodes, dbs) = lead_apart(&cluster).await;
        let planned = current(&dbs[0]).await;
        assert!(cluster.cede_key(b"m", nodes[2]).await);
        cluster.sleep_ms(100).await;
        assert!(matches!(select(&dbs[0], Isolation::Serializable, planned).await, Err(TxnError::Stale)));
        assert_eq!(dbs[0].ask_watch().await.expect("watch"), planned);
        let mut txn = begin(&dbs[0], 1);
        txn.expect(planned);
        txn.get(b"m").await.expect("covered");
        txn.get(b"t").await.expect("not met before, and nothing has changed");
    });
}

#[test]
fn locks_exclude_one_another_wherever_they_are_asked_for() {
    let cluster = Cluster::new(4, config(Faults::default()));
    cluster.run(async {
        let (_, dbs) = lead_apart(&cluster).await;
        let all = (0..).map_while(LockStrength::from_number);
        for (held, wanted) in all.clone().flat_map(|held| all.clone().map(move |wanted| (held, wanted))) {
            let (mut holder, mut other) = (begin(&dbs[0], 1), begin(&dbs[1], 2));
            lock_at(&mut holder, "t", TABLE, held).await.expect("free");
            other.approach(|| Some(bytes("m"))).expect("known");
            let is_granted = other.try_lock(TABLE.as_bytes(), wanted).await.expect("an answer");
            assert_eq!(is_granted, !held.excluded().contain(wanted), "{held:?} {wanted:?}");
            // Who was refused has nothing, and who has it everywhere is shown once.
            let shown = dbs[2].all_locks(&Default::default()).await.expect("locks");
            let kept: usize =
                dbs.iter().map(|db| db.locks().iter().filter(|l| l.who.session == 2).count()).sum();
            assert_eq!(
                (shown.len(), kept > 0),
                (1 + usize::from(is_granted), is_granted),
                "{held:?} {wanted:?}"
            );
            holder.rollback().await;
            other.rollback().await;
        }
    });
}

#[test]
fn nobody_counts_on_a_lock_whose_release_was_not_answered() {
    let cluster = Cluster::new(10, config(Faults::default()));
    cluster.run(async {
        let (nodes, dbs) = lead_apart(&cluster).await;
        let mut reader = begin(&dbs[1], 1);
        lock_at(&mut reader, "m", TABLE, AccessShare).await.expect("free");
        let cancel = CancelToken::default();
        let mut changer =
            dbs[1].begin(TxnOptions { session: 2, cancel: cancel.clone(), ..TxnOptions::default() });
        let cancels = async {
            // It has the lock at the first crew, which hears that it lets go, and is not heard.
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
        // As from a savepoint.
        let again = changer.try_lock(TABLE.as_bytes(), SchemaChange).await;
        assert!(!matches!(again, Ok(true)), "both have the table");
    });
}

#[test]
fn who_has_read_a_table_writes_to_it_ahead_of_a_schema_change_that_waits() {
    let cluster = Cluster::new(5, config(Faults::default()));
    cluster.run(async {
        let (_, dbs) = lead_apart(&cluster).await;
        let planned = current(&dbs[0]).await;
        let mut txn = begin(&dbs[0], 1);
        lock_at(&mut txn, "t", TABLE, AccessShare).await.expect("free");
        txn.get(b"t").await.expect("readable");
        assert_eq!(dbs[0].ask_watch().await.expect("watch"), planned);
        let writes = async {
            cluster.sleep_ms(20).await;
            txn.lock_later([(bytes(TABLE), RowExclusive)], planned);
            txn.get_for_update(b"m").await?;
            txn.put(bytes("m"), bytes("1")).await?;
            txn.lock_now(true).await?;
            txn.commit().await
        };
        let changes = async { change(&dbs[1], Some(SchemaChange)).await?.commit().await };
        let (written, changed) = futures_util::join!(writes, changes);
        assert!(written.expect("it goes first") < changed.expect("it has waited"));
    });
}

#[test]
fn a_circle_over_tables_at_two_leaseholders_is_broken() {
    for seed in 0..NODES {
        let cluster = Cluster::new(seed as u64, config(Faults::default()));
        cluster.run(async {
            let (_, dbs) = lead_apart(&cluster).await;
            let locks = async |session: usize, row: &str, own: &str, other: &str| {
                let mut txn = begin(&dbs[(seed + session) % NODES], session as u64);
                lock_at(&mut txn, row, own, RowExclusive).await.expect("free");
                cluster.sleep_ms(10).await;
                let begun = cluster.now_ms();
                let outcome = txn.lock(other.as_bytes(), Share).await;
                txn.rollback().await;
                (outcome, cluster.now_ms() - begun)
            };
            let ((older, _), (younger, took)) =
                futures_util::join!(locks(1, "m", TABLE, OTHER), locks(2, "t", OTHER, TABLE));
            older.expect("it waits for the other one");
            assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "seed {seed}: {younger:?}");
            assert!(took <= 200, "seed {seed}: after {took} ms");
        });
    }
}

#[test]
fn a_schema_change_that_is_given_up_while_another_crew_decides_is_told_to_who_gets_its_locks() {
    let cluster = Cluster::new(7, DbConfig { max_buffer_bytes: 1, ..config(Faults::default()) });
    cluster.run(async {
        let (_, dbs) = lead_apart(&cluster).await;
        let planned = current(&dbs[2]).await;
        let mut txn = begin(&dbs[0], 9);
        txn.lock(TABLE.as_bytes(), SchemaChange).await.expect("free");
        // What it writes out first is its anchor.
        for key in ["m", "a"] {
            txn.put(bytes(key), bytes("changed")).await.expect("put");
        }
        dbs[0].on_progress(Box::new(|step, _| {
            Box::pin(async move {
                if step == Progress::Decided {
                    std::future::pending::<()>().await;
                }
            })
        }));
        let gives_up = async {
            tokio::select! {
                biased;
                outcome = txn.commit() => panic!("it is never told: {outcome:?}"),
                () = cluster.sleep_ms(200) => {}
            }
            drop(txn);
        };
        let mut writer = begin(&dbs[2], 1);
        let ((), locked) = futures_util::join!(gives_up, lock_at(&mut writer, "b", TABLE, RowExclusive));
        locked.expect("it has waited");
        assert_ne!(writer.watch(), planned);
        assert_eq!(writer.get(b"a").await.expect("readable"), Some(bytes("changed")));
    });
}

#[test]
fn a_circle_over_tables_that_are_locked_with_rows_held_before_is_broken() {
    let cluster = Cluster::new(8, config(Faults::default()));
    cluster.run(async {
        let (_, dbs) = lead_apart(&cluster).await;
        let locks = async |session: u64, row: &str, own: &str, other: &str| {
            let mut txn = begin(&dbs[0], session);
            txn.lock(own.as_bytes(), Share).await.expect("free");
            txn.get_for_update(row.as_bytes()).await.expect("free");
            cluster.sleep_ms(50).await;
            txn.lock_later([(bytes(other), RowExclusive)], dbs[0].ask_watch().await.expect("watch"));
            let outcome = tokio::select! {
                biased;
                outcome = txn.get_for_update(row.as_bytes()) => outcome,
                () = cluster.sleep_ms(1_000) => panic!("session {session} still waits"),
            };
            txn.rollback().await;
            outcome
        };
        let (older, younger) = futures_util::join!(locks(1, "m", TABLE, OTHER), locks(2, "t", OTHER, TABLE));
        older.expect("it waits for the other one");
        assert!(matches!(younger, Err(TxnError::Deadlock { .. })), "{younger:?}");
    });
}

#[test]
fn a_schema_change_fails_where_a_crew_is_born_under_its_lock() {
    // The third node has no replicas: it hears of crews from others, unless it is cut off.
    for (gateway, strength) in [(1, Some(SchemaChange)), (2, Some(SchemaChange)), (2, None)] {
        for max_buffer_bytes in [DbConfig::default().max_buffer_bytes, 1] {
            let config = DbConfig { max_buffer_bytes, ..config(Faults::default()) };
            let cluster = Cluster::founded(6, config, vec![vec![1, 2], vec![1, 2], vec![]]);
            cluster.run(async {
                let first = cluster.up().await;
                let db = cluster.db(if gateway == 1 { 1 - first } else { gateway }).expect("it runs");
                let mut txn = begin(&db, 1);
                match strength {
                    Some(strength) => txn.lock(TABLE.as_bytes(), strength).await.expect("free"),
                    None => cluster.isolate(gateway),
                }
                cluster.split_apart(&bytes("m"), first).await;
                cluster.sleep_ms(100).await;
                cluster.network.heal();
                if strength.is_none() {
                    txn.lock(TABLE.as_bytes(), ShareUpdateExclusive).await.expect("free");
                }
                for key in ["a", "a2"] {
                    txn.put(bytes(key), bytes("changed")).await.expect("its session goes on");
                }
                let outcome = txn.commit().await;
                assert!(
                    matches!(outcome, Err(TxnError::Retry { .. })),
                    "{gateway} {strength:?}: {outcome:?}"
                );
            });
        }
    }
}

#[test]
fn a_schema_change_waits_for_a_dead_leaseholder_less_than_a_second() {
    for seed in 0..6 {
        let cluster = Cluster::new(seed, config(Faults::default()));
        cluster.run(async {
            let (nodes, dbs) = lead_apart(&cluster).await;
            let planned = current(&dbs[1]).await;
            let mut writer = begin(&dbs[1], 1);
            lock_at(&mut writer, "m", TABLE, RowExclusive).await.expect("free");
            writer.put(bytes("t"), bytes("by the old plan")).await.expect("put");
            // It goes on, with a lock that is worth nothing.
            cluster.isolate(nodes[1]);
            let begun = cluster.now_ms();
            change(&dbs[0], Some(SchemaChange)).await.expect("free").commit().await.expect("commit");
            let took = cluster.now_ms() - begun;
            assert!(took < 1_000, "seed {seed}: after {took} ms");
            cluster.network.heal();
            assert!(matches!(writer.commit().await, Err(TxnError::Retry { .. })), "seed {seed}");
            cluster.sleep_ms(500).await;
            assert!(matches!(select(&dbs[1], Isolation::Serializable, planned).await, Err(TxnError::Stale)));
        });
    }
}

/// For how long a table is waited for that a node `has` locked when it is cut off, or goes deaf; if it `is_queued` it has only asked.
fn wait_for_silent(is_deaf: bool, (has, is_queued): (LockStrength, bool), wanted: LockStrength) -> u64 {
    let cluster = Cluster::new(3, config(Faults::default()));
    cluster.run(async {
        let leader = cluster.up().await;
        let silent = (leader + 1) % NODES;
        let (db, remote) = (cluster.db(leader).expect("it runs"), cluster.db(silent).expect("it runs"));
        let (mut before, mut txn) = (begin(&db, 1), begin(&remote, 2));
        if is_queued {
            before.lock(TABLE.as_bytes(), wanted).await.expect("free");
        }
        let waits = async {
            cluster.sleep_ms(300).await;
            if is_deaf {
                for from in [leader, (leader + 2) % NODES] {
                    cluster.network.set_link(id(from), id(silent), Link { cut: true, ..Link::default() });
                }
            } else {
                cluster.isolate(silent);
            }
            let (begun, lock_timeout) = (cluster.now_ms(), Some(Duration::from_secs(5)));
            let mut other = db.begin(TxnOptions { session: 3, lock_timeout, ..TxnOptions::default() });
            other.lock(TABLE.as_bytes(), wanted).await.expect("granted");
            other.rollback().await;
            cluster.network.heal();
            cluster.now_ms() - begun
        };
        let (locked, waited) = futures_util::join!(txn.lock(TABLE.as_bytes(), has), waits);
        assert_eq!(locked.is_err(), is_queued, "{locked:?}");
        let goes_on = async {
            locked?;
            txn.put(bytes("m"), bytes("1")).await?;
            txn.commit().await
        };
        let outcome = goes_on.await;
        assert!(matches!(outcome, Err(TxnError::Retry { .. })), "others have had the table: {outcome:?}");
        waited
    })
}

#[test]
fn a_silent_node_keeps_no_table_from_others() {
    for is_deaf in [false, true] {
        for (has, is_queued, wanted) in [
            (RowExclusive, false, SchemaChange),
            (SchemaChange, false, RowExclusive),
            (SchemaChange, true, RowExclusive),
        ] {
            let waited = wait_for_silent(is_deaf, (has, is_queued), wanted);
            assert!((300..800).contains(&waited), "{is_deaf} {has:?} {is_queued}: {waited} ms");
        }
    }
}

/// What is done under an advisory lock may lie outside the database, where no commit finds out that it was lost.
#[test]
fn a_silent_node_keeps_other_objects_until_it_is_taken_for_dead() {
    let cluster = Cluster::new(3, config(Faults::default()));
    cluster.run(async {
        let leader = cluster.up().await;
        let silent = (leader + 1) % NODES;
        let (db, remote) = (cluster.db(leader).expect("it runs"), cluster.db(silent).expect("it runs"));
        let (mut holder, mut other) = (begin(&remote, 1), begin(&db, 2));
        holder.lock(b"y", LockStrength::Exclusive).await.expect("free");
        cluster.isolate(silent);
        let begun = cluster.now_ms();
        other.lock(b"y", LockStrength::Exclusive).await.expect("granted");
        let waited = cluster.now_ms() - begun;
        assert!(waited > 1_800, "{waited} ms");
    });
}

#[test]
fn who_has_only_read_does_not_commit_without_the_lock_on_his_table() {
    for is_apart in [false, true] {
        let cluster = Cluster::new(9, config(Faults::default()));
        cluster.run(async {
            let first = cluster.up().await;
            let (next, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
            if is_apart {
                cluster.split_apart(&bytes("m"), first).await;
            }
            cluster.sleep_ms(100).await;
            let mut reader = begin(&cluster.db(gateway).expect("it runs"), 1);
            lock_at(&mut reader, "m", TABLE, AccessShare).await.expect("free");
            // The next leaseholder does not hear of its lock.
            cluster.isolate(gateway);
            while cluster.server_of(b"m", 3_000).await != next {
                cluster.cede_key(b"m", next).await;
                cluster.sleep_ms(5).await;
            }
            cluster.sleep_ms(100).await;
            let db = cluster.db(next).expect("it runs");
            let mut changes = change(&db, Some(SchemaChange)).await.expect("free");
            changes.put(bytes("m"), bytes("for the new plan")).await.expect("put");
            changes.commit().await.expect("commit");
            cluster.network.heal();
            cluster.sleep_ms(100).await;
            let outcome = match reader.get(b"m").await {
                Ok(_) => reader.commit().await,
                Err(error) => Err(error),
            };
            assert!(matches!(outcome, Err(TxnError::Retry { .. })), "{is_apart}: {outcome:?}");
        });
    }
}

/// As `SELECT f()` has none at READ COMMITTED: only the statements of its function have snapshots.
#[test]
fn a_lock_on_a_table_is_confirmed_where_only_an_inner_statement_has_read() {
    let catalog_locks = Some((bytes("x"), bytes("y")));
    let cluster = Cluster::new(1, DbConfig { objects: bytes("x"), catalog_locks, ..DbConfig::default() });
    cluster.run(async {
        let first = cluster.up().await;
        cluster.split_apart(&bytes("m"), (first + 1) % NODES).await;
        let db = cluster.db(first).expect("it runs");
        let mut txn = db.begin(TxnOptions { isolation: Isolation::ReadCommitted, ..TxnOptions::default() });
        txn.begin_statement().await.expect("begins");
        let around = txn.enter_statement(false);
        txn.lock(TABLE.as_bytes(), AccessShare).await.expect("free");
        txn.begin_statement().await.expect("begins");
        assert!(cluster.cede_key(b"a", (first + 2) % NODES).await);
        cluster.sleep_ms(200).await;
        txn.works_on_one_row();
        assert_eq!(txn.get(b"m").await.expect("get"), None);
        txn.leave_statement(around);
        let committed = txn.commit().await;
        assert!(matches!(committed, Err(TxnError::Retry { .. })), "{committed:?}");
    });
}
