//! Transactions survive lease transfers, splits and merges, and keep their locks meanwhile.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use cairn_raft::FaultPoint;
use cairn_txn::{
    CancelToken, Db, DbConfig, Isolation, LockStrength, Scan, TestingKnobs, Txn, TxnError, TxnOptions,
};
use futures_util::future::{join, join_all};

use super::bytes;
use super::nodes::{Cluster, MAX_CLOCK_SKEW_MICROS, NODES, delayed, id};
use super::shards::on_fault_point;

#[derive(Clone, Copy, Debug)]
enum Move {
    Transfer,
    Split,
    Merge,
}

/// The boundary that the moves add and remove.
const MIDDLE: &str = "m";

/// Performs a move of the shard that owns [`MIDDLE`].
async fn perform(cluster: &Cluster, db: &Db, kind: Move) {
    let (at, cancel) = (bytes(MIDDLE), CancelToken::default());
    let outcome = match kind {
        Move::Transfer => {
            let from = cluster.wait_for_leaseholder(&at, 5_000).await;
            let shard = cluster.db(from).unwrap().store().ranges().find(&at).expect("a range").shard;
            db.relocate_lease(shard, id((from + 1) % NODES), &cancel).await
        }
        Move::Split => db.create_shard(&at, &bytes("w"), &cancel).await,
        Move::Merge => db.merge(&at).await,
    };
    outcome.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
}

fn begin(db: &Arc<Db>, isolation: Isolation) -> Txn {
    db.begin(TxnOptions { isolation, ..TxnOptions::default() })
}

/// Adds 1 to each of `keys`, in one statement per key.
async fn increment(txn: &mut Txn, keys: &[Bytes]) -> Result<(), TxnError> {
    for key in keys {
        loop {
            txn.begin_statement().await?;
            match txn.get_for_update(key).await {
                Ok(value) => {
                    let next = value.as_deref().map_or(0, number) + 1;
                    break txn.put(key.clone(), next.to_be_bytes().to_vec().into()).await?;
                }
                // A session restarts a statement in this way.
                Err(TxnError::Retry { .. }) => txn.restart_statement().await?,
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

fn number(value: &[u8]) -> u64 {
    u64::from_be_bytes(value.try_into().expect("a counter"))
}

/// Returns the sum of the counters before [`MIDDLE`], and that of the others.
async fn sums(txn: &mut Txn) -> Result<[u64; 2], TxnError> {
    let (mut sums, mut next) = ([0; 2], Some(bytes("b")));
    txn.begin_statement().await?;
    while let Some(start) = next {
        let mut add = |key: &[u8], value: &[u8]| {
            sums[usize::from(key >= MIDDLE.as_bytes())] += number(value);
            false
        };
        next = txn.scan(&Scan { start, end: bytes("w"), reverse: false }, &mut add).await?;
    }
    Ok(sums)
}

/// Returns `count` keys on each side of [`MIDDLE`].
fn keys(name: &str, count: usize) -> Vec<Bytes> {
    let side = |side| (0..count).map(move |n| bytes(&format!("{side}{name}{n:05}")));
    side("c").chain(side("p")).collect()
}

async fn is_locked(db: &Arc<Db>, key: &[u8]) -> bool {
    let mut other = db.begin(TxnOptions { lock_timeout: Some(Duration::ZERO), ..TxnOptions::default() });
    match other.get_for_update(key).await {
        Err(TxnError::LockTimeout) => true,
        outcome => outcome.map(|_| false).expect("the key is readable"),
    }
}

/// Updates `count` keys on each side, with the gateway `offset` nodes after the leaseholder, and
/// performs `moves` before the commit. Returns whether the keys stayed locked.
fn update_across(config: DbConfig, offset: usize, count: usize, moves: &[Move]) -> bool {
    let cluster = Cluster::new(offset as u64, config);
    cluster.run(async {
        let first = cluster.start_all().await;
        let (db, other) =
            (cluster.db((first + offset) % NODES).unwrap(), cluster.db((first + 2) % NODES).unwrap());
        if matches!(moves[0], Move::Merge) {
            perform(&cluster, &other, Move::Split).await;
        }
        let (keys, mut txn) = (keys("", count), begin(&db, Isolation::Serializable));
        assert_eq!(txn.get(b"q").await.unwrap(), None);
        increment(&mut txn, &keys).await.unwrap();
        for kind in moves {
            perform(&cluster, &other, *kind).await;
            cluster.sleep_ms(300).await;
            if !is_locked(&other, &keys[0]).await || !is_locked(&other, &keys[keys.len() - 1]).await {
                return false;
            }
        }
        let case = format!("{moves:?}, {count} keys, gateway {offset}");
        increment(&mut txn, &keys).await.expect(&case);
        txn.commit().await.expect(&case);
        assert_eq!(
            sums(&mut begin(&other, Isolation::Serializable)).await.unwrap(),
            [2 * count as u64; 2],
            "{case}"
        );
        true
    })
}

const SEQUENCES: [&[Move]; 4] = [
    &[Move::Transfer],
    &[Move::Split],
    &[Move::Merge],
    &[Move::Split, Move::Transfer, Move::Merge, Move::Transfer, Move::Split],
];

#[test]
fn locks_follow_their_keys() {
    for (moves, offset) in SEQUENCES.into_iter().flat_map(|moves| [(moves, 0), (moves, 1)]) {
        assert!(update_across(DbConfig::default(), offset, 2, moves), "{moves:?}, gateway {offset}");
    }
}

#[test]
fn intents_follow_their_keys() {
    for (moves, offset) in SEQUENCES.into_iter().flat_map(|moves| [(moves, 0), (moves, 1)]) {
        let config = DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() };
        assert!(update_across(config, offset, 40, moves), "{moves:?}, gateway {offset}");
    }
}

/// The keys move after a request has entered the lock table, and before it has looked for intents.
#[test]
fn lock_request_that_a_move_interrupts_still_waits_for_an_intent() {
    let kinds = [Move::Transfer, Move::Split, Move::Merge];
    for (kind, offset) in kinds.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            let first = cluster.start_all().await;
            let (db, other) =
                (cluster.db((first + offset) % NODES).unwrap(), cluster.db((first + 2) % NODES).unwrap());
            if matches!(kind, Move::Merge) {
                perform(&cluster, &other, Move::Split).await;
            }
            let case = format!("{kind:?}, gateway {offset}");
            let mut writer = begin(&other, Isolation::ReadCommitted);
            writer.begin_statement().await.unwrap();
            writer.put(bytes("p"), 1u64.to_be_bytes().to_vec().into()).await.unwrap();
            writer.put(bytes("q"), vec![0; 2_000].into()).await.unwrap();
            writer.put(bytes("r"), bytes("1")).await.expect("the full buffer is written as intents");
            slow_down(&cluster, FaultPoint::LockGranted, 500);
            let waiter = async {
                let mut txn = begin(&db, Isolation::ReadCommitted);
                increment(&mut txn, &[bytes("p")]).await.expect(&case);
                txn.commit().await.expect(&case);
            };
            let mover = async {
                cluster.sleep_ms(50).await;
                perform(&cluster, &other, kind).await;
                cluster.sleep_ms(1_500).await;
                writer.commit().await.expect(&case);
            };
            join(waiter, mover).await;
            let value = begin(&db, Isolation::Serializable).get(b"p").await.unwrap();
            assert_eq!(value.as_deref().map(number), Some(2), "{case}");
        });
    }
}

#[test]
fn more_locks_than_a_gateway_tracks_survive_a_transfer() {
    assert!(update_across(DbConfig::default(), 1, 2_500, &[Move::Transfer]));
}

#[test]
fn a_handover_without_locks_is_noticed() {
    let faults = TestingKnobs { handover_without_locks: true, ..TestingKnobs::default() };
    assert!(!update_across(DbConfig { faults, ..DbConfig::default() }, 0, 2, &[Move::Split]));
}

#[test]
fn a_rollback_or_a_dead_gateway_releases_what_was_handed_over() {
    for crashes in [false, true] {
        let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            let first = cluster.start_all().await;
            let (db, other) = (cluster.db((first + 1) % NODES).unwrap(), cluster.db(first).unwrap());
            let (keys, mut txn) = (keys("", 40), begin(&db, Isolation::ReadCommitted));
            increment(&mut txn, &keys).await.unwrap();
            perform(&cluster, &other, Move::Split).await;
            if crashes {
                cluster.crash((first + 1) % NODES);
            } else {
                txn.rollback().await;
            }
            let (start, mut next) = (cluster.now_ms(), begin(&other, Isolation::ReadCommitted));
            increment(&mut next, &keys).await.unwrap();
            next.commit().await.unwrap();
            assert!(cluster.now_ms() - start < 1_500, "{} ms", cluster.now_ms() - start);
            assert_eq!(sums(&mut begin(&other, Isolation::Serializable)).await.unwrap(), [40, 40]);
        });
    }
}

#[test]
fn a_read_that_has_moved_is_still_validated() {
    let cluster = Cluster::new(2, DbConfig::default());
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).unwrap();
        let (mut reader, mut writer) =
            (begin(&db, Isolation::Serializable), begin(&db, Isolation::Serializable));
        assert_eq!(reader.get(b"p").await.unwrap(), None);
        perform(&cluster, &db, Move::Split).await;
        assert_eq!(writer.get(b"c").await.unwrap(), None);
        writer.put(bytes("p"), bytes("1")).await.unwrap();
        writer.commit().await.unwrap();
        reader.put(bytes("c"), bytes("1")).await.unwrap();
        assert!(matches!(reader.commit().await, Err(TxnError::Retry { .. })), "write skew");
    });
}

/// Each node runs contended small transactions, large ones and long scans. None may fail.
#[test]
#[ignore = "long"]
fn moves_under_load_abort_nothing() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            cluster.start_all().await;
            cluster.set_clock_offset(seed as usize, MAX_CLOCK_SKEW_MICROS / 2);
            let (is_done, written) = (&Cell::new(false), &Cell::new(0));
            let client = async |number: usize| {
                let db = cluster.db(number % NODES).unwrap();
                let keys = if number < NODES { keys("small", 2) } else { keys("large", 25) };
                while !is_done.get() {
                    let mut txn = begin(&db, Isolation::ReadCommitted);
                    if number % 4 != 3 {
                        increment(&mut txn, &keys).await.expect("a statement succeeds");
                        written.set(written.get() + keys.len() as u64 / 2);
                    }
                    let [before, after] = sums(&mut txn).await.expect("a scan succeeds");
                    assert_eq!(before, after, "seed {seed}");
                    txn.commit().await.expect("a commit succeeds");
                    cluster.sleep_ms(5).await;
                }
            };
            let mover = async {
                let cycle = [Move::Split, Move::Transfer, Move::Merge, Move::Transfer];
                for (round, kind) in cycle.into_iter().cycle().take(40).enumerate() {
                    perform(&cluster, &cluster.db(round % NODES).unwrap(), kind).await;
                    cluster.sleep_ms(7 * (round as u64 % 5)).await;
                }
                is_done.set(true);
            };
            join(join_all((0..2 * NODES).map(client)), mover).await;
            let mut last = begin(&cluster.db(0).unwrap(), Isolation::Serializable);
            assert_eq!(sums(&mut last).await.unwrap(), [written.get(); 2], "seed {seed}");
        });
    }
}

/// Deletes and inserts the same rows in bulk, as `DELETE` and `COPY` do, through each node in turn.
#[test]
fn moves_abort_no_bulk_write() {
    for seed in super::seeds(3) {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            cluster.start_all().await;
            let (is_done, keys) = (&Cell::new(false), keys("bulk", 20));
            let client = async {
                for round in (0..).take_while(|_| !is_done.get()) {
                    let case = format!("seed {seed}, round {round}");
                    let mut txn = begin(&cluster.db(round % NODES).unwrap(), Isolation::ReadCommitted);
                    txn.begin_statement().await.expect(&case);
                    txn.lock(b"a", LockStrength::Share).await.expect(&case);
                    if round > 0 {
                        sums(&mut txn).await.expect(&case);
                        txn.update_unchanged(keys.iter().map(|key| (key.clone(), None)).collect())
                            .await
                            .expect(&case);
                    }
                    txn.begin_statement().await.expect(&case);
                    cluster.sleep_ms(round as u64 * 13 % 150).await;
                    let row = |key: &Bytes| (key.clone(), 1_u64.to_be_bytes().to_vec().into());
                    txn.insert_new(keys.iter().map(row).collect()).await.expect(&case);
                    txn.commit().await.expect(&case);
                }
            };
            let mover = async {
                let cycle = [Move::Split, Move::Transfer, Move::Merge, Move::Transfer];
                for (round, kind) in cycle.into_iter().cycle().take(100).enumerate() {
                    perform(&cluster, &cluster.db(round % NODES).unwrap(), kind).await;
                    cluster.sleep_ms(5 * ((round as u64 + seed) % 7)).await;
                }
                is_done.set(true);
            };
            join(client, mover).await;
            assert_eq!(
                sums(&mut begin(&cluster.db(0).unwrap(), Isolation::Serializable)).await.unwrap(),
                [20; 2]
            );
        });
    }
}

/// Performs `count` moves through `db`, or fewer if `is_done` is set first. Returns their number.
async fn move_until(cluster: &Cluster, db: &Db, count: u64, pause_ms: u64, is_done: &Cell<bool>) -> u64 {
    let cycle = [Move::Split, Move::Transfer, Move::Merge, Move::Transfer];
    for (round, kind) in (0..count).zip(cycle.into_iter().cycle()) {
        if is_done.get() {
            return round;
        }
        perform(cluster, db, kind).await;
        cluster.sleep_ms(pause_ms).await;
    }
    count
}

/// Makes `point` take `ms` on every node.
fn slow_down(cluster: &Cluster, point: FaultPoint, ms: u64) {
    for db in (0..NODES).filter_map(|node| cluster.db(node)) {
        let runtime = Arc::clone(&db.store().env().runtime);
        on_fault_point(&db, point, move || runtime.sleep(Duration::from_millis(ms)));
    }
}

/// A move waits for the shorter batch. The longer one is interrupted by every move.
#[test]
fn slow_batch_of_intents_outlasts_any_number_of_moves() {
    for (batch_ms, max_moves) in [(300, 12), (2_500, 60)] {
        let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            let db = cluster.db(cluster.start_all().await).unwrap();
            slow_down(&cluster, FaultPoint::IntentsValidated, batch_ms);
            let is_done = Cell::new(false);
            let client = async {
                let mut txn = begin(&db, Isolation::ReadCommitted);
                txn.begin_statement().await.unwrap();
                txn.put(bytes("p"), vec![0; 2_000].into()).await.unwrap();
                txn.put(bytes("q"), bytes("1")).await.expect("the full buffer is written as intents");
                txn.commit().await.expect("it commits");
                is_done.set(true);
            };
            let ((), moves) = join(client, move_until(&cluster, &db, 60, 20, &is_done)).await;
            assert!(moves <= max_moves, "{moves} moves");
        });
    }
}

/// The gateway is so far away that a lease often ends before a claim arrives or is answered.
/// The flush routes by the ranges from before the split, and reaches the leaseholder from after it.
#[test]
fn flush_survives_the_split_of_a_shard_that_it_has_not_reached() {
    for offset in [0, 1] {
        let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            let first = cluster.start_all().await;
            let db = cluster.db((first + offset) % NODES).unwrap();
            db.create_shard(&bytes("h"), &bytes("w"), &CancelToken::default()).await.unwrap();
            cluster.sleep_ms(300).await;
            slow_down(&cluster, FaultPoint::IntentsWritten, 400);
            let mut txn = begin(&db, Isolation::Serializable);
            txn.begin_statement().await.unwrap();
            for key in ["c", "k", "p"] {
                txn.put(bytes(key), bytes("1")).await.unwrap();
            }
            let split = async {
                cluster.sleep_ms(50).await;
                perform(&cluster, &db, Move::Split).await;
            };
            let (flushed, ()) = join(txn.put(bytes("q"), vec![0; 1_000].into()), split).await;
            flushed.and(txn.commit().await).unwrap_or_else(|error| panic!("gateway {offset}: {error}"));
            cluster.sleep_ms(2_000).await;
            for db in (0..NODES).filter_map(|node| cluster.db(node)) {
                assert_eq!(db.describe_unfinished(), "", "gateway {offset}");
            }
        });
    }
}

#[test]
fn claim_outlasts_any_number_of_moves() {
    for pause_ms in [0, 10, 20, 30, 40] {
        let cluster = Cluster::new(pause_ms, DbConfig::default());
        cluster.run(async {
            let first = cluster.start_all().await;
            let (near, far) = (cluster.db(first).unwrap(), (first + 1) % NODES);
            for other in [first, (first + 2) % NODES] {
                cluster.network.set_link(id(far), id(other), delayed(15));
                cluster.network.set_link(id(other), id(far), delayed(15));
            }
            cluster.sleep_ms(2_000).await;
            let (keys, is_done) = (keys("", 1), Cell::new(false));
            let mut txn = begin(&cluster.db(far).unwrap(), Isolation::ReadCommitted);
            increment(&mut txn, &keys).await.unwrap();
            let client = async {
                while !is_done.get() {
                    txn.check_locks(true).await.unwrap_or_else(|error| panic!("{pause_ms} ms: {error}"));
                }
                txn.commit().await.unwrap_or_else(|error| panic!("{pause_ms} ms: {error}"));
            };
            let mover = async {
                for kind in [Move::Split, Move::Merge].into_iter().cycle().take(40) {
                    perform(&cluster, &near, kind).await;
                    cluster.sleep_ms(pause_ms).await;
                }
                is_done.set(true);
            };
            join(client, mover).await;
        });
    }
}

/// A large transaction cannot repeat its commit once a participant has voted.
#[test]
fn move_waits_for_the_votes_of_a_large_commit() {
    // The shard that moves has intents, or only a lock.
    for written in [&["c", "p"][..], &["c"]] {
        let cluster = Cluster::new(1, DbConfig::default());
        cluster.run(async {
            let db = cluster.db(cluster.start_all().await).unwrap();
            perform(&cluster, &db, Move::Split).await;
            slow_down(&cluster, FaultPoint::TimestampChosen, 500);
            let mut txn = begin(&db, Isolation::ReadCommitted);
            txn.begin_statement().await.unwrap();
            txn.get_for_update(b"q").await.unwrap();
            txn.insert_new(written.iter().map(|key| (bytes(key), bytes("1"))).collect()).await.unwrap();
            let mover = async {
                cluster.sleep_ms(50).await;
                perform(&cluster, &db, Move::Transfer).await;
            };
            join(txn.commit(), mover).await.0.unwrap_or_else(|error| panic!("{written:?}: {error}"));
        });
    }
}

/// A transaction has no session in the lock table while it votes. Deadlock detection needs the
/// session again if the commit fails and the transaction continues.
#[test]
fn locks_regain_their_session_after_a_move_interrupts_a_vote() {
    for offset in 0..NODES {
        let cluster = Cluster::new(1, DbConfig { propose_commit_ts: false, ..DbConfig::default() });
        cluster.run(async {
            let first = cluster.start_all().await;
            perform(&cluster, &cluster.db(first).unwrap(), Move::Split).await;
            let (db, next) = (cluster.db((first + offset) % NODES).unwrap(), (first + 1) % NODES);
            let mut txn = db.begin(TxnOptions { session: 7, ..TxnOptions::default() });
            increment(&mut txn, &[bytes("c"), bytes("p")]).await.unwrap();
            assert!(txn.make_resumable().await);
            // The lease moves during the vote. The locks are listed before the commit is repeated.
            for db in (0..NODES).filter_map(|node| cluster.db(node)) {
                let runtime = Arc::clone(&db.store().env().runtime);
                db.store().set_fault_hook(Box::new(move |point, _| match point {
                    FaultPoint::CommitRouted => Some(runtime.sleep(Duration::from_millis(300))),
                    FaultPoint::VoteValidated => Some(runtime.sleep(Duration::from_millis(100))),
                    _ => None,
                }));
            }
            let observe = async {
                cluster.sleep_ms(350).await;
                assert!(cluster.transfer_lease_of(b"p", next).await);
                cluster.sleep_ms(250).await;
                let locks = cluster.db(next).unwrap().local_locks();
                Vec::from_iter(locks.into_iter().map(|lock| (lock.key, lock.requester.session)))
            };
            let (committed, locks) = join(txn.commit(), observe).await;
            committed.unwrap();
            assert_eq!(locks, [(bytes("p"), 7)], "gateway {offset}");
        });
    }
}

/// The next leaseholder resumes the transaction, and the gateway repeats the commit if necessary.
#[test]
fn a_two_phase_commit_survives_the_crash_of_a_participant() {
    let cases = [true, false].into_iter().flat_map(|proposes| [(proposes, 0), (proposes, 1_500)]);
    for ((propose_commit_ts, other_vote_ms), crash_ms) in
        cases.flat_map(|case| (2..40).step_by(5).map(move |crash_ms| (case, crash_ms)))
    {
        let cluster = Cluster::new(1, DbConfig { propose_commit_ts, ..DbConfig::default() });
        cluster.run(async {
            let first = cluster.start_all().await;
            let (victim, db) = ((first + 1) % NODES, cluster.db((first + 2) % NODES).unwrap());
            perform(&cluster, &db, Move::Split).await;
            assert!(cluster.transfer_lease_of(b"p", victim).await);
            for (from, to) in (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to))) {
                cluster.network.set_link(id(from), id(to), delayed(5));
            }
            let (mut txn, keys) = (begin(&db, Isolation::ReadCommitted), [bytes("c"), bytes("p")]);
            increment(&mut txn, &keys).await.unwrap();
            // With a slow vote, the transaction is resumed before its outcome is known.
            let other = cluster.db(first).unwrap();
            let runtime = Arc::clone(&other.store().env().runtime);
            other.store().set_fault_hook(Box::new(move |point, _| {
                (point == FaultPoint::VoteReplicated)
                    .then(|| runtime.sleep(Duration::from_millis(other_vote_ms)))
            }));
            let crash = async {
                cluster.sleep_ms(crash_ms).await;
                cluster.crash(victim);
            };
            let case =
                format!("proposed: {propose_commit_ts}, {other_vote_ms} ms, crash after {crash_ms} ms");
            join(txn.commit(), crash).await.0.expect(&case);
            let next = cluster.db(cluster.wait_for_leaseholder(b"p", 5_000).await).unwrap();
            let mut reader = begin(&next, Isolation::ReadCommitted);
            assert!(reader.try_lock(b"p", LockStrength::Exclusive).await.unwrap(), "{case}");
            for key in &keys {
                reader.begin_statement().await.unwrap();
                assert_eq!(reader.get(key).await.unwrap().as_deref().map(number), Some(1), "{case}");
            }
        });
    }
}

/// The source cannot move until its intents are resolved.
#[test]
fn waiting_merge_does_not_hold_back_its_target() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).unwrap();
        perform(&cluster, &db, Move::Split).await;
        slow_down(&cluster, FaultPoint::LargeCommitDecided, 2_000);
        let insert_after = async |key: &str, delay_ms| {
            cluster.sleep_ms(delay_ms).await;
            let (mut txn, start_ms) = (begin(&db, Isolation::ReadCommitted), cluster.now_ms());
            txn.begin_statement().await.unwrap();
            txn.insert_new(vec![(bytes(key), bytes("1"))]).await.unwrap();
            txn.commit().await.unwrap();
            cluster.now_ms() - start_ms
        };
        insert_after("p", 0).await;
        let (elapsed_ms, ()) = join(insert_after("c", 800), perform(&cluster, &db, Move::Merge)).await;
        assert!(elapsed_ms < 100, "it was held back for {elapsed_ms} ms");
    });
}

/// A batch of intents waits for a lock whose holder must write intents, early or late in a move.
#[test]
fn move_does_not_hold_back_the_transaction_that_it_waits_for() {
    for idle_ms in [40, 800] {
        let cluster = Cluster::new(1, DbConfig { max_buffer_bytes: 1_000, ..DbConfig::default() });
        cluster.run(async {
            let db = cluster.db(cluster.start_all().await).unwrap();
            let write = async |txn: &mut Txn| {
                txn.put(bytes("p"), vec![0; 2_000].into()).await?;
                txn.put(bytes("q"), bytes("1")).await
            };
            let [mut holder, mut waiter] = [(); 2].map(|()| begin(&db, Isolation::ReadCommitted));
            holder.begin_statement().await.unwrap();
            holder.get_for_update(b"p").await.unwrap();
            waiter.begin_statement().await.unwrap();
            let waiter = async {
                let _ = write(&mut waiter).await;
                drop(waiter);
            };
            let mover = async {
                cluster.sleep_ms(20).await;
                perform(&cluster, &db, Move::Transfer).await;
            };
            let holder = async {
                cluster.sleep_ms(idle_ms).await;
                let start_ms = cluster.now_ms();
                write(&mut holder).await.unwrap();
                holder.commit().await.unwrap();
                cluster.now_ms() - start_ms
            };
            let (elapsed_ms, _) = join(holder, join(waiter, mover)).await;
            assert!(elapsed_ms < 400, "it was held back for {elapsed_ms} ms");
        });
    }
}

/// The commit is prepared at one shard, where it blocks readers, and meets a move at the other.
#[test]
fn move_does_not_block_the_readers_of_another_shard() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let db = cluster.db(cluster.start_all().await).unwrap();
        perform(&cluster, &db, Move::Split).await;
        let insert = async |keys: &[&str]| {
            let mut txn = begin(&db, Isolation::ReadCommitted);
            txn.begin_statement().await.unwrap();
            txn.insert_new(keys.iter().map(|key| (bytes(key), bytes("1"))).collect()).await.unwrap();
            txn
        };
        let (mut both, mut slow) = (insert(&["c", "e", "p"]).await, insert(&["s", "x"]).await);
        // Only the first commit is slow. The move waits for it with the gate closed.
        let is_first = Arc::new(AtomicBool::new(true));
        for db in (0..NODES).filter_map(|node| cluster.db(node)) {
            let (runtime, is_first) = (Arc::clone(&db.store().env().runtime), Arc::clone(&is_first));
            on_fault_point(&db, FaultPoint::TimestampChosen, move || {
                let ms = if is_first.swap(false, Ordering::SeqCst) { 1_900 } else { 0 };
                runtime.sleep(Duration::from_millis(ms))
            });
        }
        let mover = async {
            cluster.sleep_ms(20).await;
            perform(&cluster, &db, Move::Transfer).await;
        };
        let writer = async {
            cluster.sleep_ms(800).await;
            both.commit().await.unwrap();
        };
        let reader = async {
            cluster.sleep_ms(900).await;
            let start_ms = cluster.now_ms();
            assert_eq!(begin(&db, Isolation::Serializable).get(b"d").await.unwrap(), None);
            cluster.now_ms() - start_ms
        };
        let (elapsed_ms, _) = join(reader, join(join(slow.commit(), mover), writer)).await;
        assert!(elapsed_ms < 100, "the read took {elapsed_ms} ms");
    });
}

#[test]
fn shard_stays_in_place_just_after_a_failover() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        cluster.crash(cluster.start_all().await);
        let db = cluster.db(cluster.wait_for_leader(3_000).await).unwrap();
        let mut elapsed_ms = Vec::new();
        for at in ["m", "t"] {
            let start_ms = cluster.now_ms();
            db.create_shard(&bytes(at), &bytes("w"), &CancelToken::default()).await.unwrap();
            elapsed_ms.push(cluster.now_ms() - start_ms);
        }
        assert!(elapsed_ms[0] > 500 && elapsed_ms[1] < 300, "{elapsed_ms:?}");
    });
}
