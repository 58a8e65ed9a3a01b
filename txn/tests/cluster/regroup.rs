//! Crews that come and go, on request and by themselves.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_kv::engine::Cf;
use cairn_kv::seam::{Clock, Runtime};
use cairn_kv::sim::SimRng;
use cairn_kv::{Timestamp, encoding, local_keys};
use cairn_raft::store::FIRST_RANGE;
use cairn_raft::{Boundary, Store};
use cairn_txn::{CancelToken, Db, DbConfig, Faults, LockStrength, Progress, Sizing, TxnError, TxnOptions};
use futures_util::FutureExt as _;

use super::client::{key, seeds};
use super::cluster::{Cluster, MOST_OFF_MICROS, NODES, id, is_retried};
use super::sizing::{LOOK_MS, config, rows, write};
use super::{bytes, get, misfortune_with, put_again};

/// Where the crews begin behind the first one, and where that goes on, as a node knows.
fn bounds(cluster: &Cluster, node: usize) -> Vec<String> {
    let ranges = cluster.db(node).expect("it runs").store().ranges();
    let others = ranges.iter().zip(ranges.iter().skip(1)).filter(|(a, b)| a.captain() != b.captain());
    others.map(|(_, range)| range.start.escape_ascii().to_string()).collect()
}

/// Does something at a node that has to succeed.
async fn done<T: Send + 'static, F: Future<Output = Result<T, TxnError>> + Send + 'static>(
    cluster: &Cluster,
    node: usize,
    does: impl FnOnce(Arc<Db>) -> F,
) -> T {
    let outcome = cluster.on(node, does(cluster.db(node).expect("it runs"))).await.expect("it runs");
    outcome.unwrap_or_else(|error| panic!("seed {}: {error}", cluster.outside.seed))
}

async fn lead_apart(cluster: &Cluster, node: usize, at: &'static str, end: &'static str) {
    let never = CancelToken::default();
    done(cluster, node, |db| async move { db.lead_apart(&bytes(at), &bytes(end), &never).await }).await;
}

async fn merge(cluster: &Cluster, node: usize, at: &'static str) {
    done(cluster, node, |db| async move { db.merge(&bytes(at)).await }).await;
}

#[test]
fn crews_become_one_wherever_they_are_led_and_whoever_asks() {
    for seed in 0..9 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            cluster.up().await;
            let node = seed as usize % NODES;
            let mut turn = 0;
            let mut is_as = async |expected: &[&str]| {
                assert_eq!(bounds(&cluster, node), expected, "seed {seed}");
                for (number, key) in ["a", "g", "l", "q", "z"].into_iter().enumerate() {
                    cluster.cede_key(key.as_bytes(), (number * (seed as usize / 3) + turn) % NODES).await;
                    cluster.sleep_ms(50).await;
                    let found = done(&cluster, turn % NODES, |db| async move { get(&db, key).await }).await;
                    assert_eq!(found, (turn > 0).then(|| bytes(&turn.to_string())), "seed {seed}: {key}");
                    let value = (turn + 1).to_string();
                    done(&cluster, number % NODES, |db| async move { put_again(&db, key, &value).await })
                        .await;
                }
                turn += 1;
            };
            lead_apart(&cluster, node, "f", "t").await;
            is_as(&["f", "t"]).await;
            lead_apart(&cluster, node, "k", "p").await;
            is_as(&["f", "k", "p", "t"]).await;
            // It begins where another one ends.
            lead_apart(&cluster, node, "t", "x").await;
            is_as(&["f", "k", "p", "t", "x"]).await;
            // Of two ranges, around another crew.
            merge(&cluster, node, "f").await;
            is_as(&["k", "p", "t", "x"]).await;
            // Into the one behind it.
            merge(&cluster, node, "p").await;
            is_as(&["t", "x"]).await;
            merge(&cluster, node, "t").await;
            is_as(&[]).await;
            // A captain for the second time.
            lead_apart(&cluster, node, "k", "x").await;
            is_as(&["k", "x"]).await;
        });
    }
}

#[test]
fn no_task_outlives_its_crew() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let are_for = async |crews: usize| {
            cluster.sleep_ms(2_000).await;
            for name in ["tenures", "announcements"] {
                assert_eq!(cluster.running(name), crews * NODES, "{name}");
            }
        };
        are_for(1).await;
        // The same range is the captain each time.
        for end in ["m", "p"] {
            lead_apart(&cluster, leader, "k", end).await;
            are_for(2).await;
            merge(&cluster, leader, end).await;
            are_for(1).await;
        }
    });
}

#[test]
fn a_crew_that_was_left_half_made_is_finished_by_who_asks_again() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let leader = cluster.up().await;
        let db = cluster.db(leader).expect("it runs");
        db.split(&bytes("x")).await.expect("split");
        db.store().split_for(&bytes("m"), Boundary::Size).await.expect("split");
        cluster.split_apart(&bytes("f"), leader).await;
        assert_eq!(bounds(&cluster, leader), ["f", "m"]);
        lead_apart(&cluster, leader, "f", "x").await;
        assert_eq!(bounds(&cluster, leader), ["f", "x"]);
    });
}

/// Its snapshot was drawn where the clock is behind that of the crew which had the key.
#[test]
fn nobody_misses_what_a_crew_that_has_ended_had_acknowledged() {
    for seed in 0..3 {
        let cluster = Cluster::new(seed, DbConfig::default());
        cluster.run(async {
            let first = cluster.up().await;
            let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
            cluster.split_apart(&bytes("m"), other).await;
            cluster.sleep_ms(100).await;
            // The others do not hear of its clock.
            cluster.network.set_link(
                id(other),
                id(first),
                cairn_kv::sim::Link { cut: true, ..Default::default() },
            );
            cluster.set_ahead(other, MOST_OFF_MICROS);
            let mut txn = cluster.db(gateway).expect("it runs").begin(TxnOptions::default());
            txn.get(b"a").await.expect("readable");
            done(&cluster, other, |db| async move { put_again(&db, "t", "1").await }).await;
            cluster.network.heal();
            merge(&cluster, gateway, "m").await;
            assert_eq!(txn.get(b"t").await.expect("readable"), Some(bytes("1")), "seed {seed}");
        });
    }
}

/// Starts the nodes. One leads the first crew, which is split at `f`, and another one from `m` on, which has a row.
async fn up_with_two_crews(cluster: &Cluster) -> usize {
    let node = cluster.up().await;
    done(cluster, node, |db| async move { db.split(&bytes("f")).await }).await;
    cluster.split_apart(&bytes("m"), node).await;
    done(cluster, node, |db| async move { put_again(&db, "z", "1").await }).await;
    cluster.sleep_ms(100).await;
    node
}

/// Has these two become one at this very moment.
async fn join(store: &Store) {
    let captain = store.ranges().find(b"m").expect("it is here").range;
    let lease = store.lease(captain).expect("it leads");
    store.regroup(vec![captain], lease, FIRST_RANGE).await.expect("it has both leases");
}

async fn commit(db: Arc<Db>, keys: &[&str]) -> Result<Timestamp, TxnError> {
    let mut txn = db.begin(TxnOptions::default());
    for key in keys {
        txn.put(bytes(key), bytes("1")).await?;
    }
    txn.commit().await
}

fn has_version(store: &Store, key: &[u8]) -> bool {
    store.engine().get(Cf::Data, key, &mut Vec::new()).expect("readable")
}

fn has_records(store: &Store) -> bool {
    let prefix = local_keys::txn_records();
    let mut records =
        store.engine().iter(Cf::Local, &prefix, &encoding::prefix_end(&prefix)).expect("readable");
    records.seek_to_first();
    records.valid()
}

#[test]
fn what_is_owed_is_paid_though_a_crew_that_joins_has_collected_beyond_it() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let node = up_with_two_crews(&cluster).await;
        let owe_and_join = |db: Arc<Db>| async move {
            let commit_ts = commit(Arc::clone(&db), &["a", "g"]).await?;
            db.collect_garbage(&[(bytes("m"), bytes(""))], &CancelToken::default()).await?;
            assert!(db.store().thresholds().tombstone > commit_ts && !has_version(db.store(), b"g"));
            join(db.store()).await;
            Ok::<(), TxnError>(())
        };
        done(&cluster, node, owe_and_join).await;
        cluster.sleep_ms(200).await;
        assert_eq!(done(&cluster, node, |db| async move { get(&db, "g").await }).await, Some(bytes("1")));
    });
}

/// The next tenure may not have paid yet what is owed, which thresholds of another range would pass for paid.
#[test]
fn who_stands_still_in_a_merge_merges_nothing_under_the_next_lease() {
    let cluster = Cluster::new(1, DbConfig::default());
    cluster.run(async {
        let node = cluster.up().await;
        let (db, at) = (cluster.db(node).expect("it runs"), bytes("f"));
        let is_split = || db.store().ranges().find(&at).is_some_and(|range| range.start == at);
        db.split(&at).await.expect("split");
        let mut merges = Box::pin(db.merge(&at));
        while is_split() {
            assert!(merges.as_mut().now_or_never().is_none());
            cluster.sleep_ms(100).await;
        }
        db.split(&at).await.expect("split");
        cluster.split_apart(&bytes("m"), node).await;
        assert_eq!(cluster.server_of(&at, 3_000).await, node);
        cluster.sleep_ms(100).await;
        let outcome = merges.await;
        assert!(is_split(), "{outcome:?}");
    });
}

/// The next leaseholder finds the record beside the intents that the other crew had, and may crash at any moment.
#[test]
fn a_record_stays_while_it_owes_though_a_crew_joins_with_its_intents() {
    let cluster = Cluster::new(1, DbConfig { parallel_commit: false, ..DbConfig::default() });
    cluster.run(async {
        let node = up_with_two_crews(&cluster).await;
        let db = cluster.db(node).expect("it runs");
        let (store, joins) = (Arc::clone(db.store()), Arc::clone(db.store()));
        db.on_progress(Box::new(move |progress, _| {
            if progress == Progress::Settled {
                let store = Arc::clone(&joins);
                let behind_decision = async move {
                    store.env().runtime.sleep(Duration::from_micros(10)).await;
                    join(&store).await;
                };
                joins.env().runtime.spawn("client", Box::pin(behind_decision));
            }
            Box::pin(async {})
        }));
        let watch = async {
            let mut has_joined_owing = false;
            for _ in 0..5_000 {
                cluster.outside.executor.runtime().sleep(Duration::from_micros(20)).await;
                let owes = has_version(&store, b"a") && !has_version(&store, b"g");
                assert!(!owes || has_records(&store), "nothing tells of the rest of the commit");
                has_joined_owing |= owes && !has_version(&store, b"t") && bounds(&cluster, node).is_empty();
            }
            assert!(has_joined_owing);
        };
        futures_util::join!(done(&cluster, node, |db| commit(db, &["a", "g", "t"])), watch);
        assert!(has_version(&store, b"g") && has_version(&store, b"t") && !has_records(&store));
    });
}

/// Its leaseholder would ask itself how the transaction has ended, and wait for its own part to end.
#[test]
fn a_crew_that_gains_the_anchor_before_it_prepares_keeps_no_key_latched() {
    let cluster = Cluster::new(1, DbConfig { parallel_commit: false, ..DbConfig::default() });
    cluster.run(async {
        let first = cluster.up().await;
        let (other, gateway) = ((first + 1) % NODES, (first + 2) % NODES);
        let db = cluster.db(first).expect("it runs");
        db.split(&bytes("x")).await.expect("split");
        db.store().split_for(&bytes("m"), Boundary::Size).await.expect("split");
        cluster.split_apart(&bytes("f"), other).await;
        cluster.sleep_ms(100).await;
        assert_eq!(bounds(&cluster, gateway), ["f", "m"]);
        // The first crew prepares the anchor, `n`; the other one is not reached yet.
        let cut = cairn_kv::sim::Link { cut: true, ..Default::default() };
        cluster.network.set_link(id(gateway), id(other), cut);
        let mut commits = Box::pin(commit(cluster.db(gateway).expect("it runs"), &["g", "n"]));
        tokio::select! {
            biased;
            outcome = &mut commits => panic!("it needs both: {outcome:?}"),
            () = cluster.sleep_ms(30) => {}
        }
        cluster.network.heal();
        lead_apart(&cluster, other, "f", "x").await;
        assert_eq!(bounds(&cluster, other), ["f", "x"]);
        commits.await.expect_err("nobody is left to decide");
        tokio::select! {
            biased;
            found = done(&cluster, other, |db| async move { get(&db, "g").await }) => assert_eq!(found, None),
            () = cluster.sleep_ms(3_000) => panic!("it waits for ever"),
        }
    });
}

/// A crew that has come and gone meanwhile knew nothing of the lock.
#[test]
fn no_lock_outlives_a_gain_of_keys() {
    let config = DbConfig {
        objects: bytes("z"),
        catalog_locks: Some((bytes("z"), bytes("zz"))),
        ..DbConfig::default()
    };
    let cluster = Cluster::new(1, config);
    cluster.run(async {
        let gateway = (cluster.up().await + 1) % NODES;
        let mut txn = cluster.db(gateway).expect("it runs").begin(TxnOptions::default());
        txn.lock(b"z1", LockStrength::Exclusive).await.expect("nobody has it");
        lead_apart(&cluster, gateway, "m", "n").await;
        txn.get_for_update(b"a").await.expect("it goes on behind a split");
        merge(&cluster, gateway, "m").await;
        let outcome = async {
            txn.put(bytes("a"), bytes("1")).await?;
            txn.commit().await
        };
        assert!(is_retried(&outcome.await));
    });
}

#[test]
fn a_crew_ends_behind_its_table_once_nobody_has_a_lock() {
    let cluster = Cluster::new(1, config(Sizing::default()));
    cluster.run(async {
        let first = cluster.up().await;
        let (other, db) = ((first + 1) % NODES, cluster.db(first).expect("it runs"));
        for (at, end) in [("m0", "n"), ("p0", "q")] {
            lead_apart(&cluster, first, at, end).await;
        }
        done(&cluster, first, |db| async move { db.split(&bytes("m0005")).await }).await;
        cluster.on(first, write(Arc::clone(&db), rows('m', 10), Some("1"))).await.expect("it runs");
        cluster.sleep_ms(100).await;
        assert!(cluster.cede_key(b"m0", other).await);
        let mut txn = cluster.db(other).expect("it runs").begin(TxnOptions::default());
        txn.get_for_update(b"a").await.expect("nobody has it");
        cluster.sleep_ms(4_000).await;
        let drop_table = |db: Arc<Db>| async move {
            db.collect_all_garbage(&CancelToken::default()).await?;
            db.clear_spans(&[(bytes("m"), bytes("n"))]).await
        };
        done(&cluster, first, drop_table).await;
        let empty = db.store().ranges().find(b"m0").expect("it is here").range;
        for _ in 0..5 {
            cluster.sleep_ms(50 * LOOK_MS).await;
            assert_eq!(bounds(&cluster, first), ["m0", "n", "p0", "q"]);
            let joins = cluster.db(other).expect("it runs").joins(empty);
            assert_eq!(joins, Some(FIRST_RANGE), "it waits on that one's nodes, and does not come and go");
        }
        txn.put(bytes("a"), bytes("1")).await.expect("it has the lock");
        txn.commit().await.expect("it was waited for");
        cluster.sleep_ms(20 * LOOK_MS).await;
        assert_eq!(bounds(&cluster, first), ["p0", "q"], "what was asked for stays, though it is empty");
        cluster.sleep_ms(20 * LOOK_MS).await;
        assert_eq!(db.store().ranges().firsts(), ["", "p0", "q"].map(bytes));
    });
}

/// The range that begins behind it is another crew's.
#[test]
fn no_range_is_left_of_a_table_that_was_led_apart() {
    for away in 0..2 {
        let cluster = Cluster::new(1, config(Sizing::default()));
        cluster.run(async {
            let first = cluster.up().await;
            let db = cluster.db(first).expect("it runs");
            cluster.on(first, write(Arc::clone(&db), rows('m', 10), Some("1"))).await.expect("it runs");
            lead_apart(&cluster, first, "m0005", "n").await;
            cluster.sleep_ms(4_000).await;
            let drop_table = |db: Arc<Db>| async move {
                db.collect_all_garbage(&CancelToken::default()).await?;
                db.clear_spans(&[(bytes("m"), bytes("n"))]).await
            };
            done(&cluster, (first + away) % NODES, drop_table).await;
            cluster.sleep_ms(60 * LOOK_MS).await;
            assert_eq!(db.store().ranges().firsts(), [bytes("")], "{away}");
        });
    }
}

#[test]
fn a_cut_that_was_left_half_made_is_undone() {
    let cluster = Cluster::new(1, config(Sizing::default()));
    cluster.run(async {
        let node = cluster.up().await;
        let db = cluster.db(node).expect("it runs");
        cluster.on(node, write(Arc::clone(&db), rows('m', 10), Some("1"))).await.expect("it runs");
        // As a large crew begins it: the ranges behind the captain were to follow.
        let (store, at) = (db.store(), bytes("m0003"));
        store.split_for(&bytes("m0006"), Boundary::Size).await.expect("split");
        store
            .split_apart(&at, Boundary::Size, store.lease(FIRST_RANGE).expect("it leads"))
            .await
            .expect("split");
        cluster.sleep_ms(20 * LOOK_MS).await;
        assert_eq!(bounds(&cluster, node), ["m0003", "m0006"], "they may still come");
        cluster.sleep_ms(30 * LOOK_MS).await;
        assert_eq!(bounds(&cluster, node), [""; 0]);
        let found = done(&cluster, node, |db| async move { get(&db, "m0004").await }).await;
        assert_eq!(found, Some(bytes("1")));
    });
}

#[test]
fn a_cut_for_load_is_undone_once_its_crew_has_long_had_little_to_do() {
    let cluster = Cluster::new(1, config(Sizing { busy: 16, parts_busy: false, ..Sizing::default() }));
    cluster.run(async {
        let node = cluster.up().await;
        let db = cluster.db(node).expect("it runs");
        cluster.on(node, write(Arc::clone(&db), rows('m', 10), Some("1"))).await.expect("it runs");
        let (store, at) = (db.store(), bytes("m0003"));
        store.split_for(&bytes("m0006"), Boundary::Load).await.expect("split");
        let lease = store.lease(FIRST_RANGE).expect("it leads");
        store.split_apart(&at, Boundary::Load, lease).await.expect("split");
        let writes = async |key: &'static str, looks: u64| {
            for _ in 0..looks / 10 {
                cluster.sleep_ms(10 * LOOK_MS).await;
                done(&cluster, node, |db| async move { put_again(&db, key, "2").await }).await;
            }
        };
        writes("a", 400).await;
        writes("m0004", 10).await;
        writes("a", 400).await;
        assert_eq!(bounds(&cluster, node), ["m0003", "m0006"], "pauses do not add up");
        writes("a", 300).await;
        assert_eq!(bounds(&cluster, node), [""; 0]);
        let found = done(&cluster, node, |db| async move { get(&db, "m0004").await }).await;
        assert_eq!(found, Some(bytes("2")));
    });
}

fn hear_of_fourth_node(cluster: &Cluster) {
    for node in 0..NODES {
        let others = (0..=NODES).filter(|other| *other != node).map(id);
        cluster.db(node).expect("it runs").set_contacts(others.collect());
    }
}

/// What busy clients do.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Load {
    /// Each writes one row, at any node.
    Rows,
    /// The same where there are three nodes only.
    OnThree,
    /// The same at the leaseholder.
    Near,
    /// They read another one before.
    Reading,
    /// Somebody has a lock all the while.
    BesideLock,
}

#[test]
fn a_busy_crew_becomes_two_only_where_that_helps_and_hurts_nobody() {
    for load in [Load::Rows, Load::OnThree, Load::Near, Load::Reading, Load::BesideLock] {
        let cluster = Cluster::new(2, config(Sizing { busy: 400, ..Sizing::default() }));
        cluster.run(async {
            let first = cluster.up().await;
            if load != Load::OnThree {
                hear_of_fourth_node(&cluster);
            }
            let mut long = cluster.db((first + 1) % NODES).expect("it runs").begin(TxnOptions::default());
            if load == Load::BesideLock {
                long.get_for_update(b"m.rows999x").await.expect("nobody has it");
            }
            let (end, retries) = ((cluster.now_ms() + 70 * LOOK_MS) * 1_000_000, Arc::new(AtomicU64::new(0)));
            let client = |client: usize| {
                let node = if load == Load::Near { first } else { client % NODES };
                let (db, rng) = (cluster.db(node).expect("it runs"), SimRng::stream(client as u64, "keys"));
                let (clock, retries) = (Arc::clone(&cluster.outside.clock), Arc::clone(&retries));
                cluster.on(node, async move {
                    let row = || bytes(&format!("m.rows{:03}.{client:02}", rng.below(1_000)));
                    while clock.monotonic_nanos() < end {
                        let mut txn = db.begin(TxnOptions::default());
                        let outcome = async {
                            if load == Load::Reading {
                                txn.get(&row()).await?;
                            }
                            txn.put(row(), bytes("1")).await?;
                            txn.commit().await
                        };
                        let outcome = outcome.await;
                        assert!(outcome.is_ok() || is_retried(&outcome), "{load:?}: {outcome:?}");
                        retries.fetch_add(u64::from(outcome.is_err()), Ordering::SeqCst);
                        db.store().env().runtime.sleep(Duration::from_millis(10)).await;
                    }
                })
            };
            futures_util::future::join_all((0..12).map(client)).await;
            let found = bounds(&cluster, first);
            if load == Load::Rows {
                let [middle, end] = &found[..] else { panic!("{found:?}") };
                assert!(("m.rows350".."m.rows650").contains(&middle.as_str()) && end == "m.rox", "{found:?}");
                assert!(retries.load(Ordering::SeqCst) <= 24, "{retries:?}");
            } else {
                assert_eq!((found, retries.load(Ordering::SeqCst)), (Vec::new(), 0), "{load:?}");
            }
            long.commit().await.expect("nothing has happened to it");
        });
    }
}

#[test]
fn a_large_crew_becomes_several_where_there_are_more_than_three_nodes() {
    let cluster =
        Cluster::new(1, config(Sizing { max_bytes: 1_000, crew_bytes: 4_000, ..Sizing::default() }));
    cluster.run(async {
        let node = cluster.up().await;
        let db = cluster.db(node).expect("it runs");
        // Twenty bytes a row.
        cluster.on(node, write(Arc::clone(&db), rows('m', 600), Some("1234567"))).await.expect("it runs");
        cluster.sleep_ms(40 * LOOK_MS).await;
        assert_eq!(bounds(&cluster, node), [""; 0]);
        hear_of_fourth_node(&cluster);
        cluster.on(node, write(Arc::clone(&db), rows('a', 1), Some("1"))).await.expect("it runs");
        cluster.sleep_ms(60 * LOOK_MS).await;
        let found = bounds(&cluster, node);
        assert!((3..9).contains(&db.store().ranges().captains().len()), "{found:?}");
        cluster.sleep_ms(150 * LOOK_MS).await;
        assert_eq!(bounds(&cluster, node), found, "it is at rest");
        assert!(db.has_lease_of(b"n", b""), "new tables begin with the catalog");
    });
}

#[test]
fn transactions_are_serializable_while_crews_come_and_go() {
    let (mut committed, changes, seeds) = (0, Arc::new(AtomicU64::new(0)), seeds(20));
    for seed in seeds.clone() {
        let (rng, turn) = (SimRng::stream(seed, "crews"), Cell::new(0));
        let between = async |cluster: &Cluster| {
            // Crews change only where most nodes are well.
            if turn.replace(turn.get() + 1) % 3 == 0 {
                cluster.network.heal();
            }
            let (node, at) = (rng.below(NODES as u64) as usize, key(*rng.choose(&[2, 4, 5])));
            let Some(db) = cluster.db(node) else { return };
            let changes = Arc::clone(&changes);
            cluster.spawn(node, async move {
                let is_captain = db
                    .store()
                    .ranges()
                    .find(&at)
                    .is_some_and(|range| range.start == at && range.is_captain());
                let outcome = if is_captain { db.merge(&at).await } else { db.split_apart(&at).await };
                changes.fetch_add(u64::from(is_captain && outcome.is_ok()), Ordering::SeqCst);
            });
        };
        match catch_unwind(AssertUnwindSafe(|| misfortune_with(seed, Faults::default(), true, between))) {
            Ok(Ok((count, _))) => committed += count as u64,
            Ok(Err(violation)) => panic!("seed {seed}: {violation}"),
            Err(_) => panic!("seed {seed} panicked"),
        }
    }
    let (count, changes) = (seeds.end - seeds.start, changes.load(Ordering::SeqCst));
    println!("{committed} transactions of {count} seeds, {changes} merges of crews");
    assert!(committed >= 20 * count && changes >= count, "{committed} transactions, {changes} merges");
}
