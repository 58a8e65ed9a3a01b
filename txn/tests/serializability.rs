//! Concurrent transactions drawn from a seed are strictly serializable: a random search for
//! anomalies, over points, ranges, inserts, deletes, locking reads, savepoints, intents, canceled
//! and abandoned transactions, reads in the past and garbage collection.
//!
//! The clients' gateway is on the leaseholder's node, on another one, or on both; on the way between
//! them requests and answers are lost, late and doubled. That it can find an anomaly is shown by switching
//! off refresh, timestamp cache and validation.
//! `CAIRN_SEEDS=5000` searches longer than the suite does, `CAIRN_FIRST_SEED` elsewhere.

#[path = "support/client.rs"]
mod client;
#[path = "support/history.rs"]
mod history;
mod support;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use cairn_kv::seam::{Rng, Runtime};
use cairn_txn::{CancelToken, Db, DbConfig, Faults};
use client::{Client, Log, Weather, assert_nothing_is_left, judge, seeds};
use history::Violation;
use support::{Executor, Seeded, Tasks, World};

const CLIENTS: u64 = 5;

/// Where the clients are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    /// At the leaseholder's node.
    Local,
    /// At another node.
    Remote,
    /// Some here, some there.
    Mixed,
}

/// Runs one seed; returns how many transactions committed.
fn run(seed: u64, place: Place, faults: Faults) -> Result<usize, Violation> {
    let world = World::new(seed);
    let rng = Seeded::new(seed ^ 0x5eed);
    let weather = Arc::new(Weather::of(&rng));
    let Weather { max_buffer_bytes, max_locks, .. } = *weather;
    // Others, above all those of another node, seldom come between a commit and the end of its resolution by themselves.
    let resolve_lag_micros = if seed.is_multiple_of(4) { 2_000 } else { 0 };
    let config = DbConfig {
        max_buffer_bytes,
        max_locks,
        resolve_lag_micros,
        // There are few keys.
        gap_keys: 1,
        gap_lag_micros: 0,
        faults,
        ..DbConfig::default()
    };
    let db = world.open(config.clone());
    let remote = (place != Place::Local).then(|| {
        let world = world.clone();
        let executor = Arc::clone(&world.executor);
        executor.run(async move { world.open_gateway(2, config).await })
    });
    world.line.set_bad(weather.bad_messages);
    let log = Arc::new(Log::default());
    let runtime = Arc::new(Tasks(Arc::clone(&world.executor)));
    let clients: Vec<Client> = (0..CLIENTS)
        .map(|number| Client {
            db: match &remote {
                Some(remote) if place == Place::Remote || number % 2 == 0 => Arc::clone(remote),
                _ => Arc::clone(&db),
            },
            rng: Arc::new(Seeded::new(rng.next_u64())),
            runtime: Arc::clone(&runtime) as Arc<dyn Runtime>,
            log: Arc::clone(&log),
            weather: Arc::clone(&weather),
            endures: false,
        })
        .collect();
    let splits = rng.below(2) == 0;
    if splits {
        let (db, middle) = (Arc::clone(&db), client::key(client::ROWS / 2));
        world.executor.run(async move { db.split(&middle).await }).expect("it is alone");
    }
    if splits {
        let (db, runtime) = (Arc::clone(&db), Arc::clone(&runtime));
        let rng = Seeded::new(rng.next_u64());
        let split = async move {
            for _ in 0..4 {
                runtime.sleep(Duration::from_micros(rng.below(3_000))).await;
                db.split(&client::key(rng.below(client::ROWS.into()) as u32)).await.expect("it is alone");
            }
        };
        Tasks(Arc::clone(&world.executor)).spawn("splits", Box::pin(split));
    }
    // Whoever collects garbage is on either node.
    let collector = remote.as_ref().filter(|_| rng.below(2) == 0).unwrap_or(&db);
    world.executor.run(drive(clients, Arc::clone(&world.executor), Arc::clone(collector), weather.collects));
    assert_nothing_is_left(&*world.engine, &db);
    judge(&log, &*world.engine, weather.collects)
}

async fn drive(clients: Vec<Client>, executor: Arc<Executor>, db: Arc<Db>, collects: bool) {
    let runtime = Tasks(executor);
    let waiting: Vec<_> = clients
        .into_iter()
        .map(|client| {
            let (sender, done) = tokio::sync::oneshot::channel();
            let task = async move {
                client.run().await;
                sender.send(()).expect("awaited");
            };
            runtime.spawn("client", Box::pin(task));
            done
        })
        .collect();
    for done in waiting {
        if collects {
            db.collect_all_garbage(&CancelToken::default()).await.expect("collect");
        }
        done.await.expect("a client ends");
    }
    // Enough for what abandoned transactions left to do.
    runtime.sleep(Duration::from_secs(5)).await;
}

fn search(place: Place, suite: u64) {
    let mut committed = 0;
    let seeds = seeds(suite);
    for seed in seeds.clone() {
        let result = catch_unwind(AssertUnwindSafe(|| run(seed, place, Faults::default())));
        match result {
            Ok(Ok(count)) => committed += count,
            Ok(Err(violation)) => panic!("seed {seed}: {violation}"),
            Err(_) => panic!("seed {seed} panicked"),
        }
    }
    println!("{committed} transactions of {} seeds", seeds.end - seeds.start);
    assert!(committed as u64 > (seeds.end - seeds.start) * 10, "only {committed} committed");
}

#[test]
fn random_transactions_are_strictly_serializable() {
    search(Place::Local, 400);
}

#[test]
fn random_transactions_of_another_node_are_strictly_serializable() {
    search(Place::Remote, 300);
}

#[test]
fn random_transactions_of_two_nodes_are_strictly_serializable() {
    search(Place::Mixed, 300);
}

/// Seeds in which a planted fault has to show.
const SEEDS_TO_FIND: u64 = 1_000;

/// What a planted fault has to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sign {
    /// A circle of dependencies.
    Circle,
    /// That, or rows that no order of the transactions explains, or an assertion.
    Any,
}

/// Searches until a planted fault has shown three times. The rarest does so in one seed of a hundred.
fn finds(places: &[Place], sign: Sign, faults: Faults) {
    for place in places {
        let mut shown = 0;
        let took = (1..=SEEDS_TO_FIND).find(|seed| {
            let shows = match catch_unwind(AssertUnwindSafe(|| run(*seed, *place, faults))) {
                Ok(Ok(_)) => false,
                Ok(Err(Violation::Cycle(_) | Violation::Stale(_))) => true,
                Ok(Err(Violation::Read(_))) | Err(_) => sign == Sign::Any,
            };
            shown += u32::from(shows);
            shown == 3
        });
        println!("{place:?}: shown {shown} times, the last in seed {took:?}");
        assert!(took.is_some(), "{place:?}: shown {shown} times in {SEEDS_TO_FIND} seeds");
    }
}

const EVERYWHERE: &[Place] = &[Place::Local, Place::Remote, Place::Mixed];

#[test]
fn finds_that_reads_are_not_refreshed() {
    finds(EVERYWHERE, Sign::Circle, Faults { no_refresh: true, ..Faults::default() });
}

#[test]
fn finds_that_last_writes_are_forgotten() {
    finds(EVERYWHERE, Sign::Circle, Faults { forget_writes: true, ..Faults::default() });
}

#[test]
fn finds_that_reads_are_not_recorded() {
    finds(EVERYWHERE, Sign::Circle, Faults { no_timestamp_cache: true, ..Faults::default() });
}

#[test]
fn finds_that_writes_are_not_validated() {
    finds(EVERYWHERE, Sign::Circle, Faults { no_validation: true, ..Faults::default() });
}

#[test]
fn finds_that_what_is_not_resolved_is_not_read() {
    finds(EVERYWHERE, Sign::Any, Faults { blind_to_unresolved: true, ..Faults::default() });
}

#[test]
fn finds_that_gaps_are_not_told_of_writes() {
    finds(EVERYWHERE, Sign::Any, Faults { deaf_gaps: true, ..Faults::default() });
}

#[test]
fn finds_that_commits_over_ranges_are_halves() {
    finds(&[Place::Local], Sign::Any, Faults { half_commits: true, ..Faults::default() });
}

#[test]
fn finds_that_a_split_forgets_reads() {
    finds(&[Place::Local], Sign::Circle, Faults { forget_reads_at_split: true, ..Faults::default() });
}

#[test]
fn finds_that_released_reads_are_forgotten() {
    finds(EVERYWHERE, Sign::Circle, Faults { forget_released: true, ..Faults::default() });
}

/// The writer's node has died before it could answer, so that it stands last in the history.
#[test]
fn who_has_read_a_version_may_commit_at_its_timestamp_and_not_before() {
    use history::{Committed, Contents, Event, Predicate};
    let write = |row, version| Event::Write { row, contents: Some(Contents { version, attribute: 0 }) };
    let at = |commit_ts, events| Committed { name: String::new(), began: 0, ended: None, commit_ts, events };
    let read = Event::Read { row: 1, predicate: Predicate::Exists, found: Some(1) };
    for (commit_ts, is_right) in [(7, true), (6, false)] {
        let both = [at(commit_ts, vec![read.clone(), write(2, 2)]), at(7, vec![write(1, 1)])];
        assert_eq!(history::check(&Default::default(), &both).is_ok(), is_right, "at {commit_ts}");
    }
}
